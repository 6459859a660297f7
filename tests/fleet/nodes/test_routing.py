"""Calls and sessions of a routed driver on real sockets.

The system cannot resolve `chat.example`, so only a pin leads to a server.
"""

import ssl
from dataclasses import replace
from random import Random

import pytest
import trio

from canary.config import Secret
from canary.drivers import Accepted, AttachError, EarlyConnection, QuickLookup
from canary.drivers.calls import Calls
from canary.drivers.net.pinning import PIN, Pin, pinned
from canary.drivers.network import Sockets
from canary.drivers.websocket import open_websocket
from canary.events import UNKNOWN, Canary, CanaryName
from canary.fleet.nodes.name import NodeName
from canary.fleet.nodes.routing import RoutedDriver
from canary.fleet.nodes.seat import Seat
from canary.fleet.nodes.seats import Seating, Stays
from canary.fleet.nodes.sessions import Occupants
from tests.drivers.https_server import HttpsServer
from tests.support.forward_proxy import ForwardProxy
from tests.support.simulated import one_shard

HOST = "chat.example"


def canary_at(url: str) -> Canary:
    return Canary(CanaryName("c"), "here", "chat", url, sends=True, entry="door-1")


@pytest.mark.parametrize("has_proxy", [False, True])
async def test_calls_and_websockets_go_to_the_address_and_keep_the_name_for_host_and_tls(nursery, has_proxy):
    server, proxy = HttpsServer(), ForwardProxy()
    tls = ssl.create_default_context(cadata=server.use().decode())
    await nursery.start(server.serve)
    await nursery.start(proxy.serve)
    network = Sockets(tls, replace(one_shard().shards[0], proxy=Secret(proxy.url)) if has_proxy else None)
    canary, calls = canary_at(f"https://{HOST}:{server.port}"), Calls(network, "a chat")
    PIN.set(Pin(HOST, "127.0.0.1"))
    await calls.attach(canary, calls.request(canary, "GET", "/"))
    with pytest.raises(AttachError, match="404"):
        async with open_websocket(
            network, canary.url, "/", "a chat", lambda status, _: AttachError(str(status))
        ):
            pass
    await calls.aclose()
    assert [f"Host: {HOST}:{server.port}\r\n" in head for head in server.asked] == [True, True]
    assert proxy.asked == [f"127.0.0.1:{server.port}"] * 2 * has_proxy


class Resolver(Sockets):
    addresses = ("127.0.0.1",)

    async def resolve(self, host: str) -> tuple[str, ...]:
        return self.addresses


class NamelessDriver:
    """Sends over HTTP to a chat that does not name its nodes."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    async def send(self, canary: Canary, heartbeat: None) -> Accepted:
        _, at = await self._calls.send(canary, self._calls.request(canary, "POST", "/"))
        return Accepted(at, UNKNOWN, UNKNOWN)

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        await self._calls.connect_ahead(canary, needed_at)


async def test_a_canary_that_changes_its_node_keeps_its_cookies_and_closes_its_connection(nursery):
    requests, closed = list[tuple[str, bool]](), trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        async for request in stream:
            requests.append((stream.socket.getsockname()[0], b"login=1" in request))
            await stream.send_all(b"HTTP/1.1 200 OK\r\nSet-Cookie: login=1\r\nContent-Length: 0\r\n\r\n")
        closed.set()

    (first,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = first.socket.getsockname()[1]
    (second,) = await trio.open_tcp_listeners(port, host="127.0.0.2")
    await nursery.start(trio.serve_listeners, serve, [first, second])
    network, canary, seat = Resolver(), canary_at(f"http://{HOST}:{port}"), Seat()
    name, calls = NodeName("nodes.example", network, print), Calls(network, "a chat")
    occupants = Occupants(seat, Seating([seat], Stays(180.0), Random(1)))
    driver = RoutedDriver(NamelessDriver(calls), name, {(canary.region, canary.entry): occupants}, HOST)
    assert isinstance(driver, EarlyConnection)
    assert not isinstance(driver, QuickLookup)
    nursery.start_soon(name.keep_current)

    assert (await driver.send(canary, None)).node == "127.0.0.1"
    network.addresses = name.addresses = ("127.0.0.2",)
    assert (await driver.send(canary, None)).node == "127.0.0.2"
    await closed.wait()
    await calls.aclose()
    assert requests == [("127.0.0.1", False), ("127.0.0.2", True)]


async def test_a_pin_holds_only_for_its_host_however_that_is_written():
    PIN.set(Pin("xn--bcher-kva.example", "10.0.0.1"))
    assert [pinned("bücher.example"), pinned("files.example")] == ["10.0.0.1", "files.example"]
