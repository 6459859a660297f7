"""The stream that the library `websockets` reads and writes.

The library returns a message without the time at which it arrived. This stream keeps the time of a read until
the messages of that read were taken.
"""

import re
from collections.abc import Callable
from contextlib import suppress

import trio

from canary.drivers.net.arrival import Arrival
from canary.drivers.net.stream import BROKEN, MeasuredStream

HEAD_BYTES_MAX = 100 * 1024
"""A longer answer to the handshake is passed on unchanged. It is the limit of HTTP calls too."""
HEAD_END = re.compile(rb"\n\r?\n")
LINE_END = re.compile(rb"\r?\n")
FOLD = re.compile(rb"\r?\n[ \t]+")
"""Continues a header on the next line. Browsers read it as a space, and the library refuses it."""


class WebsocketStream(trio.abc.Stream):
    """Wraps `stream`, which is `measured` or TLS above it.

    Give the library `max_queue=0`, so that it reads nothing while a message is queued, and call `recv` again
    without a pause. `take_arrival` then dates the message that `recv` has just returned.

    It has no `send_eof`, so after an invalid handshake the library does not wait for the server to close it.
    """

    def __init__(self, stream: trio.abc.Stream, measured: MeasuredStream) -> None:
        self.measured = measured
        self.on_sent: Callable[[], None] | None = None
        """Called after each write."""
        self.failure: Exception | None = None
        """What a read has raised. The library reports only that the connection ended."""
        self.last_read = measured.arrival
        self._stream = stream
        self._has_head = self._is_reading = self._is_taken = False

    def take_arrival(self) -> Arrival:
        """Return only an upper bound if the library has stopped reading, as it does for several messages."""
        self._is_taken = True
        return self.last_read if self._is_reading else self.last_read.coalesced()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        self._is_reading = True
        try:
            data = await (self._stream.receive_some(max_bytes) if self._has_head else self._receive_head())
        except Exception as error:
            self.failure = error
            raise
        if not self._is_taken:
            # A message for a waiting `recv` is not queued. That task must run before `last_read` changes.
            await trio.lowlevel.cancel_shielded_checkpoint()
        self._is_reading = self._is_taken = False
        if data:
            self.last_read = self.measured.arrival
        return bytes(data)

    async def _receive_head(self) -> bytes:
        """Return the head of the answer to the handshake with plain lines, and what has arrived with it."""
        self._has_head, received = True, bytearray()
        while data := await self._stream.receive_some():
            received += data
            if end := HEAD_END.search(received, max(0, len(received) - len(data) - 2)):
                return LINE_END.sub(b"\r\n", FOLD.sub(b" ", received[: end.end()])) + received[end.end() :]
            if len(received) > HEAD_BYTES_MAX or not b"HTTP/".startswith(received[:5]):
                break
        return bytes(received)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        # After a failed write the library would drop the last messages. The next read has the reason.
        with suppress(*BROKEN):
            await self._stream.send_all(data)
        if self.on_sent is not None:
            self.on_sent()

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self.measured.aclose()
