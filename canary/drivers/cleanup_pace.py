"""Keeps a clean-up from slowing the chat down: it works in small steps, and waits while the chat is slow."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from math import inf

import trio

from canary.drivers import DriverError
from canary.drivers.calls import waiting_up_to

SLOW_S = 1.0
"""The chat counts as slow if a heartbeat or a read of the clean-up waits longer for its answer."""
PAUSE_S = 10.0
"""How long it then counts as slow."""
WAIT_MAX_S = 600.0
"""A clean-up that has waited this long for one step ends with an error, so that the operator learns of it."""
ANSWER_S = 60.0
"""The timeout of a call in a step. A deletion goes on in the server, whether or not canary waits for it."""
REST = 2
"""After a deletion the chat is left alone for this many times as long as the deletion took."""

STEP_MIN, STEP_MAX = 250, 1000
"""The number of messages in one deletion."""
STEP_S = 0.5
"""How much longer than the fastest deletion another one should take. The fastest shows the cost that smaller
steps would only repeat: Synapse on SQLite, for example, reads its whole search index each time."""


class CleanupPace:
    """The pace of all clean-ups of one driver."""

    def __init__(self) -> None:
        self._slow_until = self._rested_at = -inf

    @contextmanager
    def timing(self, period_s: float = 0.0) -> Iterator[None]:
        """Pause the clean-ups if the call in the block is slow. `period_s` is the time to the next one."""
        began_at = trio.current_time()
        try:
            yield
        finally:
            if (now := trio.current_time()) > began_at + SLOW_S:
                self._slow_until = max(self._slow_until, now + period_s + PAUSE_S)

    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        await self.wait()
        with waiting_up_to(ANSWER_S), self.timing():
            yield

    @asynccontextmanager
    async def deleting(self, size: StepSize | None = None) -> AsyncIterator[None]:
        """Wait for the turn of the deletion in the block, and adapt `size` to the time that it takes."""
        await self.wait()
        began_at = trio.current_time()
        try:
            with waiting_up_to(ANSWER_S):
                yield
        finally:
            took_s = trio.current_time() - began_at
            self._rested_at = max(self._rested_at, trio.current_time() + REST * took_s)
        if size is not None:
            size.adapt(took_s)

    async def wait(self) -> None:
        """Wait until the chat is fast and has had its rest. Raises DriverError if that takes too long."""
        give_up_at = trio.current_time() + WAIT_MAX_S
        while (now := trio.current_time()) < (turn_at := max(self._slow_until, self._rested_at)):
            if now >= give_up_at:
                raise DriverError(
                    f"for {WAIT_MAX_S / 60:g} minutes the chat has often taken over {SLOW_S:g} s to answer, "
                    "and deleting would add to its load"
                )
            await trio.sleep_until(turn_at)


class StepSize:
    """The number of messages that the next deletion in a channel may remove."""

    def __init__(self) -> None:
        self.messages = STEP_MIN
        self._fastest_s = inf

    def adapt(self, took_s: float) -> None:
        self._fastest_s = min(self._fastest_s, took_s)
        excess_s, allowed_s = took_s - self._fastest_s, max(STEP_S, self._fastest_s / 2)
        if excess_s > allowed_s:
            self.messages = max(self.messages // 2, STEP_MIN)
        elif excess_s < allowed_s / 2:
            self.messages = min(self.messages * 3 // 2, STEP_MAX)
