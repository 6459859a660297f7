"""Two real agents share an address, whose connections nginx limits. The chat is healthy."""

import signal
import time
from functools import partial
from string import Template

import pytest

from canary.fleet.placement.headroom import QUIET_MIN_S
from tests.servers.balancers import NGINX, THREE_NAMED, Nginx
from tests.servers.nights import Night
from tests.servers.on_call import watched
from tests.servers.sites import behind
from tests.support.proving import canary_running

pytestmark = [pytest.mark.servers, pytest.mark.long]

NETWORK = "127.0.143"
NODES = 8
"""The first agent then has eleven sessions. The second begins with six."""
LIMITS = {"too few": (16, 503), "one is left": (18, 503), "429": (16, 429), "two to spare": (14, 503)}
"""The connections, and the status of a refusal."""


def nginx_with_limit(connections: int, status: int) -> type[Nginx]:
    limit = f"limit_conn_zone $binary_remote_addr zone=address:1m; limit_conn address {connections};"
    limit += f" limit_conn_status {status};"

    class LimitingNginx(Nginx):
        _template = Template(NGINX.template.replace("access_log off;", f"access_log off; {limit}"))

    return LimitingNginx


@pytest.mark.parametrize("limit", LIMITS.values(), ids=LIMITS)
def test_a_second_agent_causes_no_alert(limit, tmp_path):
    site = partial(behind, nginx_with_limit(*limit), keys=THREE_NAMED, network=NETWORK, nodes=NODES)
    with watched(Night(site, []), tmp_path) as on_call:
        time.sleep(QUIET_MIN_S + 15)  # until the first agent no longer suspects its added clients
        (place := tmp_path / "second").mkdir()
        (place / "regions.toml").write_text('fleet = "second"\n' + (tmp_path / "regions.toml").read_text())
        environ = {**on_call.site.environ, "KEY": "a2V5" * 11}
        command = "run", "--json", "--listen", "none"
        with canary_running(*command, out=place / "events", cwd=place, environ=environ) as second:
            time.sleep(3 * QUIET_MIN_S)
            second.end(signal.SIGTERM)
    assert on_call.messages() == []
    assert "seems to limit the connections" in on_call.agent.err.read_text()
    assert any(event["verdict"] == "delivered" for event in second.events("settled"))
