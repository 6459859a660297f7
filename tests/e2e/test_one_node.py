"""Behind one address, a command passes only if messages have crossed between two nodes, or need not."""

import signal

import pytest

from canary import api
from tests.support.proving import canary, canary_running, cluster_running, wait_until

pytestmark = pytest.mark.e2e

NET = 230
AGENT = f"127.{NET + 1}.0.200:9464"


@pytest.mark.parametrize(
    ("balancer", "line", "code"), [("source", "", 3), ("source", "min_nodes = 1", 0), ("round-robin", "", 0)]
)
def test_all_commands_agree(tmp_path, balancer, line, code):
    def require_verdict(done) -> None:
        said = " ".join((done.stdout + done.stderr).split())
        assert (done.code, "`min_nodes = 1`" in said) == (code, code == 3), done
        assert code == 0 or "all is well" not in said.lower()

    def settled_status():
        done = canary("status", f"http://{AGENT}")
        return done if done.code == 0 or "Not everything can be judged" in done.stdout else None

    config = tmp_path / "regions.toml"
    with cluster_running(
        tmp_path / "cluster", NET, "--regions", "us-east", "--balancer", balancer
    ) as cluster:
        config.write_text(
            f'[shards.chat]\nurl = "{cluster.ready["balancers"]["us-east"]}"\nperiod = "1s"\n{line}\n'
            f'api_key = "{cluster.ready["api_key"]}"\nsecret_file = "{cluster.ready["secret_file"]}"\n'
        )
        require_verdict(canary("check", cwd=tmp_path))
        assert api.check(config).health.value == code
        require_verdict(canary("run", "--for", "8s", "--json", cwd=tmp_path))
        with canary_running("run", "--listen", AGENT, out=tmp_path / "out", cwd=tmp_path) as agent:
            require_verdict(wait_until(settled_status))
            assert agent.end(signal.SIGTERM) == 0
