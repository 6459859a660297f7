"""Plays 9 December on the real cluster behind one address, with an agent and with a gate."""

import pytest

from tests.e2e.rehearsing import REHEARSAL_WITHIN_S, play
from tests.support.proving import canary, cluster_running

pytestmark = [pytest.mark.e2e, pytest.mark.quiet, pytest.mark.long]

NET = 86


def test_the_incident_is_reported_with_its_build(tmp_path):
    played = play(tmp_path, "2020-12-09", NET, balancer="round-robin")
    assert (played.score["failures"], played.done.code) == ([], 0)
    for region in played.score["regions"].values():
        assert "sender.build=local-fanout, same_node=no" in region["scope_stage_3"]


def test_a_gate_stops_the_faulty_build_at_its_first_node(tmp_path):
    played = play(tmp_path, "2020-12-09-gated", NET, balancer="least-connections")
    assert (played.score["failures"], played.score["exposed"]) == ([], ["us-east-1"])


def test_a_gate_promotes_a_good_build_on_every_node(tmp_path):
    played = play(tmp_path, "2020-12-09-gated-good-build", NET, balancer="round-robin")
    assert (played.score["failures"], played.done.stdout.count(": PROMOTE: ")) == ([], 3)


def test_a_gate_holds_the_faulty_build_if_all_its_clients_get_one_node(tmp_path):
    words = "--regions", "us-east", "--build", "local-fanout", "--balancer", "source"
    with cluster_running(tmp_path / "cluster", NET, *words) as cluster:
        config = tmp_path / "regions.toml"
        config.write_text(
            f'fleet = "balanced"\nregions.us-east.watches = ["us-east"]\n[shards.us-east]\n'
            f'url = "{cluster.ready["balancers"]["us-east"]}"\n'
            f'api_key = "{cluster.ready["api_key"]}"\nsecret_file = "{cluster.ready["secret_file"]}"\n'
        )
        options = "--candidate", "local-fanout", "--exclude-loss", "20%", "--timeout", "30s"
        done = canary("gate", "--config", config, *options, "--json", within_s=REHEARSAL_WITHIN_S)
    assert done.code == 3
    assert "delivery between nodes is not shown" in done.stdout
    assert "`min_nodes = 1`" in done.stdout
