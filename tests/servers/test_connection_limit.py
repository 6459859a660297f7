"""Real agents behind nginx, which limits the connections of their address. The chat is healthy."""

import signal
import time
from functools import partial
from string import Template

import pytest

from tests.servers.balancers import NGINX, THREE_NAMED, Nginx
from tests.servers.nights import Night
from tests.servers.on_call import watched
from tests.servers.sites import behind
from tests.support.proving import canary_running

pytestmark = [pytest.mark.servers, pytest.mark.long]

NETWORK = "127.0.143"
NODES = 8
"""Without `canaries`, an agent then has eleven sessions. With `canaries = 3`, it has six."""


def nginx_with_limit(connections: int, status: int) -> type[Nginx]:
    limit = f"limit_conn_zone $binary_remote_addr zone=address:1m; limit_conn address {connections};"
    limit += f" limit_conn_status {status};"

    class LimitingNginx(Nginx):
        _template = Template(NGINX.template.replace("access_log off;", f"access_log off; {limit}"))

    return LimitingNginx


@pytest.mark.parametrize("status", [503, 429])
def test_one_agent_closes_the_clients_that_have_filled_the_limit(status, tmp_path):
    site = partial(behind, nginx_with_limit(10, status), keys=THREE_NAMED, network=NETWORK, nodes=NODES)
    with watched(Night(site, []), tmp_path) as on_call:
        time.sleep(90)
    assert on_call.messages() == []
    assert "set `canaries`" in on_call.agent.err.read_text()


@pytest.mark.parametrize("limit", [(15, 503), (16, 429)], ids=str)
def test_two_agents_with_the_key_cause_no_alert(limit, tmp_path):
    keys = f"{THREE_NAMED}\ncanaries = 3"
    site = partial(behind, nginx_with_limit(*limit), keys=keys, network=NETWORK, nodes=NODES)
    with watched(Night(site, []), tmp_path) as on_call:
        (place := tmp_path / "second").mkdir()
        (place / "regions.toml").write_text('fleet = "second"\n' + (tmp_path / "regions.toml").read_text())
        environ = {**on_call.site.environ, "KEY": "a2V5" * 11}
        command = "run", "--json", "--listen", "none"
        with canary_running(*command, out=place / "events", cwd=place, environ=environ) as second:
            time.sleep(180)
            second.end(signal.SIGTERM)
    assert on_call.messages() == []
    assert any(event["verdict"] == "delivered" for event in second.events("settled"))
