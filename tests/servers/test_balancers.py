"""The drivers learn their nodes from real load balancers, and differ for those that choose by the client."""

from collections.abc import Iterator
from random import Random

import pytest
import trio

from canary.config import parse
from canary.drivers.network import Sockets
from canary.drivers.plugins import Drivers
from canary.plan import make_plan
from tests.servers import centrifugo
from tests.servers.balancers import NODE_FROM, HaProxy, Nginx, RetryingNginx
from tests.servers.custom.stacks import SocketIo
from tests.support.proving import HANG_S

pytestmark = pytest.mark.servers

NETWORK = "127.0.91"
DOOR = f"{NETWORK}.20"
SOURCES = f"source_addresses = {[f'{NETWORK}.{number}' for number in range(101, 113)]}"
STICKY = 'sticky_cookies = ["SERVERID"]'
FROM_COOKIE = 'node_from = "cookie:SERVERID"'
POLLING = 'connect.transports = ["polling", "websocket"]'
DESCRIBED = f'driver = "custom"\nsecret_env = "CHAT_SECRET"\n{SocketIo.description}'


class _SocketIo(SocketIo):
    network = NETWORK


class _Centrifugo(centrifugo.Centrifugo):
    network = "127.0.92"


@pytest.fixture(scope="module")
def chat(tmp_path_factory) -> Iterator[SocketIo]:
    with _SocketIo(tmp_path_factory.mktemp("chat") / "servers") as servers:
        yield servers


async def nodes_reached(url: str, secret: str, *lines: str, sessions: int = 12) -> set[str]:
    """Return the nodes of one canary that renews its session again and again."""
    text = "\n".join(["[shards.chat]", f'url = "{url}"', *lines])
    config = parse(text, {"CHAT_SECRET": secret}, str, Drivers())
    canary, nodes = make_plan(config, Random(1)).canaries[0], set()
    async with Drivers().open(config.shards[0], config.fleet, 1, Sockets()) as driver:
        await driver.prepare([canary])
        async with driver.attach(canary) as first:
            for _ in range(sessions - 1):
                async with driver.attach(canary) as session:
                    nodes.add(session.node)
    return nodes | {first.node}


@pytest.mark.parametrize(
    ("kind", "method", "lines", "count"),
    [
        (Nginx, "round-robin", [NODE_FROM], 3),
        (Nginx, "source", [NODE_FROM], 1),
        (Nginx, "source", [NODE_FROM, SOURCES, POLLING], 3),
        (HaProxy, "source", [NODE_FROM, SOURCES], 3),
        (HaProxy, "cookie", [NODE_FROM], 1),
        (HaProxy, "cookie", [NODE_FROM, STICKY], 3),
        (HaProxy, "cookie", [FROM_COOKIE, POLLING], 3),
    ],
)
async def test_new_sessions_reach_every_node_if_they_differ(chat, tmp_path, kind, method, lines, count):
    with kind(tmp_path / "balancer", DOOR, chat.urls, method) as balancer:
        nodes = await nodes_reached(balancer.url, chat.secret, DESCRIBED, *lines)
    assert len(nodes) == count
    assert nodes <= set(map(balancer.name_of, chat.names))


@pytest.mark.parametrize("key", [NODE_FROM, 'connect.take.node = "header:X-Node"'])
async def test_a_node_that_nginx_has_tried_in_vain_is_no_part_of_a_name(chat, tmp_path, key):
    nodes = {"down": f"http://{NETWORK}.8:8000", "n1": chat.urls["n1"]}
    with RetryingNginx(tmp_path / "balancer", DOOR, nodes) as balancer:
        assert await nodes_reached(balancer.url, chat.secret, DESCRIBED, key) == {balancer.name_of("n1")}


@pytest.mark.long
@pytest.mark.parametrize("lines", [[NODE_FROM, STICKY], [FROM_COOKIE], ['node_from = "field:sid"']])
async def test_pages_learn_their_nodes(chat, tmp_path, lines):
    """The example has no field with its node, so the id of the session stands in for one."""
    with HaProxy(tmp_path / "balancer", DOOR, chat.urls, "cookie") as balancer, trio.fail_after(5 * HANG_S):
        nodes = await nodes_reached(balancer.url, chat.secret, chat.page, *lines, sessions=3)
    assert len(nodes - {"unknown"}) == 3


async def test_centrifugo_learns_its_nodes(tmp_path):
    claims = f'audience = "{centrifugo.AUDIENCE}"\nissuer = "{centrifugo.ISSUER}"'
    lines = 'driver = "centrifugo"', 'secret_env = "CHAT_SECRET"', claims
    with _Centrifugo(tmp_path / "servers") as chat, HaProxy(tmp_path / "balancer", DOOR, chat.urls) as door:
        assert await nodes_reached(door.url, chat.secret, *lines, NODE_FROM) == set(chat.names)
        assert await nodes_reached(door.url, chat.secret, *lines, 'node_from = "field:ping"') != {"unknown"}
