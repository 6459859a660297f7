"""A websocket whose reads a test dictates."""

import trio
import trio.testing
from websockets.http11 import Request
from websockets.server import ServerProtocol

from canary.drivers.net.arrival import Arrival
from canary.drivers.net.websocket_stream import WebsocketStream
from canary.drivers.websocket import DatedConnection
from canary.events import Stamp
from tests.support.fast_chat import frames_in

BINARY, CONTINUATION = 2, 0

ARRIVED = Arrival(7, 41.5, Stamp.KERNEL)
"""An arrival time that differs from the present."""


def accept(request: bytes) -> bytes:
    protocol = ServerProtocol()
    protocol.receive_data(request)
    (event,) = protocol.events_received()
    assert isinstance(event, Request)
    protocol.send_response(protocol.accept(event))
    return b"".join(protocol.data_to_send())


class ScriptedChat(trio.abc.Stream):
    """Stands for a `MeasuredStream`. It accepts the request for a websocket at once."""

    def __init__(self) -> None:
        self.arrival = ARRIVED
        self.written = bytearray()
        self._giving, self.reads = trio.open_memory_channel(float("inf"))

    def put(self, data: bytes | Exception, arrival: Arrival = ARRIVED) -> None:
        self._giving.send_nowait((data, arrival))

    async def give(self, data: bytes | Exception, arrival: Arrival = ARRIVED) -> None:
        """Let one read return this data, or raise this error, and wait until that is processed."""
        self.put(data, arrival)
        await trio.testing.wait_all_tasks_blocked()

    @property
    def unread(self) -> int:
        return self.reads.statistics().current_buffer_used

    @property
    def frames(self) -> list[tuple[int, bytes]]:
        """Those that the client has sent."""
        return list(frames_in(bytearray(self.written.partition(b"\r\n\r\n")[2])))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data, self.arrival = await self.reads.receive()
        if isinstance(data, Exception):
            raise data
        return data

    async def send_all(self, data: bytes) -> None:
        if not self.written:
            self.put(accept(data))
        self.written += data
        await trio.lowlevel.checkpoint()

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        await self.reads.aclose()


async def opened(text_only: bool = False) -> tuple[ScriptedChat, DatedConnection]:
    chat, websocket = ScriptedChat(), DatedConnection(text_only)
    await websocket.open(WebsocketStream(chat, chat), "ws://chat/")
    return chat, websocket
