"""A canary's session is freed when it ends. An agent may not collect garbage for hours."""

import gc
import socket
import struct
import weakref
from functools import partial
from random import Random

import pytest
import trio
from msgspec.structs import replace
from websockets.server import ServerProtocol

from canary.drivers.custom import open_driver
from canary.drivers.net.reactor import reactor_running
from canary.drivers.network import Sockets
from canary.drivers.websocket import DatedConnection
from canary.events import Attached
from canary.fleet.client import Client
from tests.drivers.custom.chats import ONE, described
from tests.support.proving import HANG_S

CHAT = 'connect = { path = "/" }\nsend.frame = "{text}"\n'
CLOSE_FRAME = b"\x88\x00"


@pytest.fixture
def parts_of_websockets(monkeypatch):
    """Weak references to the parts of each websocket that is opened, while no garbage is collected."""
    parts, init = [], DatedConnection.__init__

    def watch(websocket, nursery, link, protocol, **options):
        init(websocket, nursery, link, protocol, **options)
        parts.append([weakref.ref(part) for part in (websocket, protocol, link._socket)])

    monkeypatch.setattr(DatedConnection, "__init__", watch)
    gc.disable()
    yield parts
    gc.enable()


@pytest.mark.parametrize("ending", ["close frame", "end of stream", "reset"])
async def test_a_session_that_the_chat_ends_is_freed(ending, parts_of_websockets, nursery):
    streams = []
    told, facts = trio.open_memory_channel(100)

    async def serve(stream):
        streams.append(stream)
        protocol = ServerProtocol()
        protocol.receive_data(await stream.receive_some())
        protocol.send_response(protocol.accept(*protocol.events_received()))
        await stream.send_all(b"".join(protocol.data_to_send()))
        await trio.sleep_forever()

    async def wait_attached():
        while not isinstance(await facts.receive(), Attached):
            pass

    (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
    canary = replace(ONE, url=f"http://127.0.0.1:{listener.socket.getsockname()[1]}")
    async with (
        reactor_running(),
        open_driver(described(CHAT).shards[0], "drill", 1.0, Sockets()) as driver,
        trio.open_nursery() as running,
    ):
        Client(canary, driver, told.send, None, Random(1), renew_s=1e6).start(running)
        await wait_attached()
        if ending == "close frame":
            await streams[0].send_all(CLOSE_FRAME)
        elif ending == "reset":
            streams[0].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await streams[0].aclose()
        await wait_attached()
        parts = parts_of_websockets[0]
        with trio.move_on_after(HANG_S):  # the reactor keeps a session until its next check is due
            while any(part() for part in parts):  # noqa: ASYNC110 - no event reports this
                await trio.sleep(0.1)
        assert [part() for part in parts] == [None] * 3
        running.cancel_scope.cancel()
