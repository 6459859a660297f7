"""A driver whose sessions follow a plan, for the tests of one canary's connection."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import cycle
from math import inf
from random import Random

import trio

from canary.drivers import Accepted, Receipt, SendUnanswered, SessionEnded
from canary.events import Canary, CanaryName, Fact, Heartbeat, HeartbeatId, Stamp
from canary.fleet.client import Client

CANARY = Canary(CanaryName("c"), "here", "chat", "http://127.0.0.1", sends=False)
BEAT = HeartbeatId("e.c.1")
SPAN = "00f067aa0ba902b7"
ANSWER_S = 2.0


@dataclass(eq=False)
class PlannedSession:
    """Waits for `begins`, receives `BEAT` after `receipt_s`, and raises `error` after a further `lasts_s`.

    None leaves a step out.
    """

    lasts_s: float = inf
    error: Exception = field(default_factory=lambda: SessionEnded("the connection broke"))
    connection: str = "s"
    node: str = "n"
    build: str = "b"
    opens_s: float = 0.0
    closes_s: float = 0.0
    begins: trio.Event | None = None
    receipt_s: float | None = None
    silent_since_at: float | None = None
    """When the last data arrives. None: data arrives all the time."""

    @property
    def alive_at(self) -> float:
        return trio.current_time() if self.silent_since_at is None else self.silent_since_at

    async def receipts(self) -> AsyncIterator[Receipt]:
        if self.begins is not None:
            await self.begins.wait()
        if self.receipt_s is not None:
            # Shielded, since a reader gets the frame that woke it even if it is cancelled at that moment.
            with trio.CancelScope(shield=True):
                await trio.sleep(self.receipt_s)
            now = trio.current_time()
            yield Receipt(BEAT, now, Stamp.KERNEL, intact=False, fan_out_span_id=SPAN, fan_out_wall=7.5)
        await trio.sleep(self.lasts_s)
        raise self.error


class PlannedDriver:
    """Each attempt to connect gets the next error or session of `plan`, which repeats.

    Closing a session raises `closing`.
    """

    def __init__(self, *plan: Exception | PlannedSession, closing: Exception | None = None) -> None:
        self._plan, self._closing = cycle(plan), closing
        self.attempts: list[float] = []
        self.open: list[PlannedSession] = []
        self.facts: list[Fact] = []

    def client(self, renew_s: float = 1e6, canary: Canary = CANARY, admit=None, **options) -> Client:
        """Return a client of this driver that reports to `facts`.

        `options` are further arguments of `Client`.
        """
        return Client(canary, self, self.tell, admit, Random(1), renew_s, **options)

    async def tell(self, fact: Fact) -> None:
        self.facts.append(fact)

    def kinds(self) -> list[type]:
        return [type(fact) for fact in self.facts]

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[PlannedSession]:
        self.attempts.append(trio.current_time())
        outcome = next(self._plan)
        if isinstance(outcome, Exception):
            raise outcome
        if outcome.opens_s:
            await trio.sleep(outcome.opens_s)
        self.open.append(outcome)
        try:
            yield outcome
        finally:
            if outcome.closes_s:
                with trio.CancelScope(shield=True):
                    await trio.sleep(outcome.closes_s)
            self.open.remove(outcome)
        if self._closing is not None:
            raise self._closing

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        """Return the answer after `ANSWER_S`, over the session that was the newest when the send began."""
        session = self.open[-1]
        await trio.sleep(ANSWER_S)
        if session not in self.open:
            raise SendUnanswered("the session was closed")
        return Accepted(trio.current_time(), "n", "b")
