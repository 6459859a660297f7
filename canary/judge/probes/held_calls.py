"""Delays a refused call of a probe, until it is known whether its node was about to restart.

A node may *drain*: refuse calls before it ends its sessions. Only the end of the sessions shows the restart.
A call is a `Trial` of `Aspect.SEND`, and a *prober* is a user that makes probes.
"""

from collections import deque
from collections.abc import Iterator
from math import inf

from canary.events import CanaryName, HeartbeatId, Trial

REPEATED_WITHIN_PERIODS = 1.5
"""A failed call repeats a prober's earlier one if it is due within so many periods after it. That includes
the next round, and no later one."""


class HeldCalls:
    """The calls of one function. Pass each to `add`, and call `take_due` then and at `due_at`.

    A failed call waits for `drain_s`. `period_s` is the period of the function.
    """

    def __init__(self, drain_s: float, period_s: float) -> None:
        self._drain_s, self._period_s = drain_s, period_s
        self._calls: dict[CanaryName, deque[Trial]] = {}
        """For each prober, a failed call that waits, and its later calls, so that they keep their order."""
        self._failed_at: dict[CanaryName, float] = {}
        """When each prober's last failure that counted was due."""

    @property
    def due_at(self) -> float:
        """When the first wait ends. Infinite if no call waits."""
        first_calls = [calls[0] for calls in self._calls.values() if calls]
        return min([call.at + self._drain_s for call in first_calls], default=inf)

    def add(self, call: Trial) -> None:
        self._calls.setdefault(call.route.sender, deque()).append(call)

    def take_due(self, now: float) -> Iterator[Trial]:
        """Remove and yield the calls whose wait is over."""
        for calls in self._calls.values():
            while calls and not self._must_wait(calls[0], now):
                yield calls.popleft()

    def note_counted_failure(self, call: Trial) -> None:
        """Record that a failed call from `take_due` was not excused. Do so before you take the next one."""
        self._failed_at[call.route.sender] = call.due_at

    def failed_probes(self) -> set[HeartbeatId | None]:
        """Return the ids of the probes with a failed call that waits."""
        probe_ids = set[HeartbeatId | None]()
        for calls in self._calls.values():
            probe_ids.update(call.heartbeat for call in calls if call.failed)
        return probe_ids

    def _must_wait(self, call: Trial, now: float) -> bool:
        if call.failed is None or now >= call.at + self._drain_s:
            return False
        # Only a prober's first failure waits, and one that repeats it counts at once. A page needs several
        # failures, so the last of them does not wait.
        failed_at = self._failed_at.get(call.route.sender, -inf)
        is_repeated = call.due_at <= failed_at + REPEATED_WITHIN_PERIODS * self._period_s
        return not is_repeated
