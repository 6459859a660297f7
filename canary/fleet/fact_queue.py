"""The queue in which the facts of all tasks of a fleet wait for the judge. `judging.py` empties it."""

from collections import deque
from collections.abc import Callable
from itertools import islice
from math import inf

import trio

from canary.events import Attempted, Discovered, Fact, ProbeFact, Received, Resumed, Sent, Visited
from canary.judge.watch import FREQUENT_FACTS

FACTS_MAX = 10_000
"""The most facts that wait for the judge, half a second of its work.

When there are more, the canaries wait.
"""

RECEIPTS_MAX = FACTS_MAX // 2
"""A receipt is discarded if this many facts wait. The rest of the queue is kept for rarer facts, such as
sends."""

JUDGED_TOGETHER = 100
"""The most facts that are judged together, which takes about a millisecond."""


class FactQueue:
    """The facts that wait for the judge. A channel of trio costs ten times as much for each fact.

    `before_send` gets each `Sent` at once. A sender passes that fact before it calls its driver.
    """

    def __init__(self, before_send: Callable[[Sent], None] | None = None) -> None:
        self._before_send = before_send
        self._facts: deque[Fact] = deque()
        self._room = trio.lowlevel.ParkingLot()
        self.discarded_at: float | None = None
        """When the first receipt was discarded since this field was last reset."""

    def __len__(self) -> int:
        return len(self._facts)

    async def put(self, fact: Fact) -> None:
        """Add a fact. Wait while the queue is full."""
        while len(self._facts) >= FACTS_MAX:
            await self._room.park()
        if type(fact) is Sent and self._before_send is not None:
            self._before_send(fact)
        self._facts.append(fact)

    def put_receipt(self, receipt: Received | Discovered) -> None:
        """Add a receipt without waiting, or discard it if RECEIPTS_MAX facts wait.

        A discarded receipt does not count against the chat, because the agent reports its own overload.
        """
        if len(self._facts) < RECEIPTS_MAX:
            self._facts.append(receipt)
        elif self.discarded_at is None:
            self.discarded_at = trio.current_time()

    def put_probe(self, fact: ProbeFact | Visited | Attempted) -> None:
        """Add a fact about a probe, one of its users or an attempt, without waiting.

        Their sources limit their number.
        """
        self._facts.append(fact)

    def has_unsettled(self) -> bool:
        """Return True if a waiting fact may begin a heartbeat or a probe, so that the run must not end."""
        return any(type(fact) in (Sent, Resumed, ProbeFact) for fact in self._facts)

    def take(self, before: float = inf, deadline: float = inf) -> list[Fact]:
        """Remove and return the oldest facts that can be judged in one call, `JUDGED_TOGETHER` at most.

        These are several facts of the frequent types in `FREQUENT_FACTS`, or a single fact of another type.

        Args:
            before: no fact from this monotonic time or later is taken, so the result may be empty.
            deadline: when the judge's next timeout is due. A fact from then on begins a new group, so that
                the caller can advance the judge's clock first. A receipt does not: it may be judged before
                that timeout, and the judge compares its time of arrival with the heartbeat's deadline.
        """
        # One call of the judge for all of them costs less CPU time than a call for each.
        facts = self._facts
        number = 0
        for fact in islice(facts, JUDGED_TOGETHER):
            kind = type(fact)
            at = fact.at
            if at >= before:
                break
            if number > 0 and at >= deadline and kind is not Received:
                break
            if kind not in FREQUENT_FACTS:  # a rare fact is taken alone
                if number == 0:
                    number = 1
                break
            number += 1
        return [facts.popleft() for _ in range(number)]

    def make_room(self) -> None:
        """Let the tasks continue that wait in `put` because the queue was full."""
        self._room.unpark_all()
