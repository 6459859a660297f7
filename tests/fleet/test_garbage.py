"""A canary's session is freed when it ends. An agent may not collect garbage for hours."""

import gc
import socket
import struct
import weakref
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random

import httpx
import pytest
import trio
from msgspec import structs

from canary.drivers import centrifugo, custom, stream, xmpp
from canary.drivers.live import LiveSession
from canary.drivers.network import Sockets
from canary.events import Attached
from canary.fleet.client import Client
from tests.drivers import xmppserver
from tests.drivers.centrifugo.server import Server
from tests.drivers.conftest import SHARD, websocket_that_says
from tests.drivers.custom.chats import ONE, described
from tests.drivers.xmpp import accounts
from tests.support.proving import HANG_S

CHAT = 'connect = { path = "/" }\nsend.frame = "{text}"\n'
CLOSE_FRAME = b"\x88\x00"


async def serve_centrifugo(connection):
    await Server().serve(connection)


async def serve_xmpp(connection):
    server = xmppserver.XmppServer(nursery=None)
    server.passwords[ONE.name] = accounts.PASSWORD
    await xmppserver.Connection(server, connection, 1).serve()


CHATS = {
    "centrifugo": (centrifugo, replace(SHARD, driver=centrifugo.CAPABILITIES, options={}), serve_centrifugo),
    "custom": (custom, described(CHAT).shards[0], websocket_that_says(hello=None)),
    "stream": (stream, SHARD, websocket_that_says()),
    "xmpp": (xmpp, accounts.SHARD, serve_xmpp),
}
"""For each driver with websockets: its package, a shard, and the server's side of a connection."""


class OnlyWebsockets(Sockets):
    """Real sockets for websockets. Each HTTP call succeeds without a server."""

    def transport(self):
        return httpx.MockTransport(lambda _: httpx.Response(201, json={}))


@pytest.fixture(autouse=True)
def no_garbage_collection():
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def sessions(monkeypatch):
    """A weak reference to each session that is opened."""
    watched, init = [], LiveSession.__init__

    def watch(session, *arguments):
        init(session, *arguments)
        watched.append(weakref.ref(session))

    monkeypatch.setattr(LiveSession, "__init__", watch)
    return watched


async def require_freed(parts):
    with trio.move_on_after(HANG_S):
        while any(part() for part in parts):  # noqa: ASYNC110 - no event reports this
            await trio.sleep(0.1)
    assert [part() for part in parts] == [None] * len(parts)


@pytest.mark.parametrize("ending", ["close frame", "end of stream", "reset"])
@pytest.mark.parametrize("chat", CHATS)
async def test_a_session_that_the_chat_ends_is_freed(chat, ending, sessions, nursery):
    package, shard, handler = CHATS[chat]
    connections = []
    told, facts = trio.open_memory_channel(100)

    async def serve(connection):
        connections.append(connection)
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            await handler(connection)

    async def wait_attached():
        while not isinstance(await facts.receive(), Attached):
            pass

    (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
    canary = structs.replace(ONE, url=f"http://127.0.0.1:{listener.socket.getsockname()[1]}")
    async with (
        package.open_driver(shard, "drill", 1.0, OnlyWebsockets()) as driver,
        trio.open_nursery() as running,
    ):
        Client(canary, driver, told.send, None, Random(1), renew_s=1e6).start(running)
        await wait_attached()
        if ending == "close frame":
            await connections[0].send_all(CLOSE_FRAME)
        elif ending == "reset":
            connections[0].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await connections[0].aclose()
        await wait_attached()
        await require_freed(sessions[:1])
        running.cancel_scope.cancel()


@pytest.mark.parametrize("is_cut", [False, True])
async def test_an_xmpp_session_over_tcp_is_freed(is_cut, nursery):
    """Its `trio.SSLStream` and its XML parser have cycles of their own, and wait for a collection."""
    server = xmppserver.TcpXmppServer(nursery)
    server.passwords[ONE.name] = accounts.PASSWORD
    async with xmpp.open_driver(accounts.SHARD, "drill", 1.0, server) as driver:
        async with driver.attach(structs.replace(ONE, url="xmpp://127.0.0.1")) as session:
            connection = session._stream._websocket
            parts = [weakref.ref(part) for part in (session, connection)]
            if is_cut:
                await server.connections[0].cut()
                await connection._has_ended.wait()
        del session, connection
        await require_freed(parts)
