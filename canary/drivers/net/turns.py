"""Limits how many websockets are opened at a time.

A TLS handshake needs 45 kB, and a process keeps the memory that all of them needed together.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from canary.drivers.net.stopwatch import own_wait

CONNECTING_MAX = 8
TURN_S = 0.005
"""The longest wait of the next connection. It is short, because servers may not answer."""

_TURNS = trio.lowlevel.RunVar[tuple[trio.Semaphore, trio.Lock] | None]("turns to connect", default=None)


@asynccontextmanager
async def turn_to_connect() -> AsyncIterator[None]:
    """Delay an `async with` block that opens a connection while many others do so.

    The blocks begin in the order of the calls, and at least 200 in a second.
    """
    if (turns := _TURNS.get()) is None:
        _TURNS.set(turns := (trio.Semaphore(CONNECTING_MAX), trio.Lock()))
    connecting, is_next = turns
    with own_wait():
        async with is_next:
            with trio.move_on_after(TURN_S) as waiting:
                await connecting.acquire()
    try:
        yield
    finally:
        if not waiting.cancelled_caught:
            connecting.release()
