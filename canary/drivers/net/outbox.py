"""Lets a function that must not wait send a message."""

from collections.abc import Awaitable, Callable

import trio
from trio.lowlevel import ParkingLot

UNSENT_BYTES_MAX = 16 * 2**20
"""A server that asks for answers and reads none would otherwise fill the memory."""
ENTRY_BYTES = 256
"""About the memory that a message takes in the queue, without its data."""

Send = Callable[[], Awaitable[object]]


class Outbox:
    """The messages of one connection that wait to be sent. One task sends them in order, in `run`.

    A sender that is cancelled therefore cannot leave half a message on the connection.
    """

    __slots__ = ("_emptied", "_filled", "_scope", "_unsent", "_unsent_bytes")

    def __init__(self) -> None:
        self._unsent: list[tuple[Send, int]] = []
        self._unsent_bytes = 0
        self._scope = trio.CancelScope()
        self._filled, self._emptied = ParkingLot(), ParkingLot()

    def put(self, send: Send, size: int = 0) -> None:
        """Queue a function that sends a message of `size` bytes. If the queue is full, `run` returns."""
        if self._unsent_bytes > UNSENT_BYTES_MAX:
            self._scope.cancel()
        if not self._scope.cancel_called:
            self._unsent.append((send, size + ENTRY_BYTES))
            self._unsent_bytes += size + ENTRY_BYTES
            self._filled.unpark()

    async def wait_sent(self) -> None:
        """Wait until the queue is empty, or `run` has ended."""
        while self._unsent:
            await self._emptied.park()

    def end_within(self, limit_s: float) -> None:
        """Make `run` return after this time at the latest."""
        self._scope.deadline = min(self._scope.deadline, trio.current_time() + limit_s)

    async def run(self) -> None:
        """Send the messages, and raise what that raises. The caller must then close the connection."""
        try:
            with self._scope:
                while True:
                    while not self._unsent:
                        self._emptied.unpark_all()
                        await self._filled.park()
                    send, size = self._unsent[0]
                    await send()
                    del self._unsent[0], send
                    self._unsent_bytes -= size
        finally:
            self._scope.cancel()
            self._unsent.clear()
            self._emptied.unpark_all()
