"""A bounded queue for the results of tests, which `history.py` turns into records only when they are read.

An `Outcome` is the state of one delivery, and a `Trial` is the result of any other test. `Expected`,
`Deliveries` and `Successes` are batches of these.
"""

from collections import deque
from collections.abc import Iterable

from canary.events import Outcome, Trial
from canary.judge.batches import Deliveries, Expected, Successes

Results = Outcome | Trial | Expected | Deliveries | Successes


def single_results(event: Results) -> Iterable[Outcome | Trial]:
    if isinstance(event, Outcome | Trial):
        return (event,)
    return event.events() if isinstance(event, Successes) else event.outcomes()


class PostponedEvents:
    """Keeps at least the latest `kept` results, and drops the oldest events beyond that."""

    __slots__ = ("_events", "_kept", "_sizes", "size")

    def __init__(self, kept: int) -> None:
        self._kept = kept
        self._events: deque[Results] = deque()
        self._sizes: deque[int] = deque()
        """The number of results in each event. One queue of pairs would take much more memory."""
        self.size = 0
        """The number of results in all events."""

    def add(self, event: Results, size: int) -> None:
        self._events.append(event)
        self._sizes.append(size)
        self.size += size
        while self.size - self._sizes[0] >= self._kept:
            self.size -= self._sizes.popleft()
            self._events.popleft()

    def forget(self, before_at: float) -> None:
        while self._events and self._events[0].at < before_at:
            self.size -= self._sizes.popleft()
            self._events.popleft()

    def take(self) -> list[Outcome | Trial]:
        """Remove all events and return them, with a separate event for each result."""
        taken: list[Outcome | Trial] = []
        for event in self._events:
            taken += single_results(event)
        self._events.clear()
        self._sizes.clear()
        self.size = 0
        return taken
