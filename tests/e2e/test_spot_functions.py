"""`canary check` and `canary gate` name a function that one node has broken, with the file that `canary init`
writes.
"""

import pytest

from tests.support.proving import canary, cluster_running

pytestmark = pytest.mark.e2e

NET = 156
BUILD = "broken:attachment"


def test_a_check_and_a_gate_name_the_function_that_a_new_build_breaks(tmp_path):
    with cluster_running(tmp_path / "cluster", NET, "--regions", "us-east", "--nodes", 3) as cluster:
        nodes = [f"{name}={node['url']}" for name, node in cluster.nodes("us-east").items()]
        key = ("--api-key", cluster.ready["api_key"], "--secret-file", cluster.ready["secret_file"])
        assert canary("init", *nodes, *key, "--functions", "edit,attachment", cwd=tmp_path).code == 0
        cluster.order("deploy", "--build", BUILD, "--node", "us-east-2")
        checked = canary("check", "--only", "edit,attachment", "--json", cwd=tmp_path)
        gated = canary("gate", "--candidate", BUILD, "--json", cwd=tmp_path, within_s=120)
    edit, attachment = checked.json["functions"]
    assert (checked.code, edit["state"], attachment["kind"]) == (1, "ok", "corrupted"), checked.stdout
    assert attachment["nodes"] == {"us-east-1": "ok", "us-east-2": "failed", "us-east-3": "ok"}
    assert (gated.code, gated.json["reason"]) == (1, "candidate-breaks-function"), gated.stdout
    assert "`attachment`" in gated.json["text"]
