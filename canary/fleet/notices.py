"""Exchanges with other agents which heartbeats failed, so that every agent exports its part of their traces.

An agent exports only a share of the heartbeats that succeeded at its own canaries. If one of those failed at a canary of another
agent, the trace would lack its root, or some receivers. So each agent names the heartbeats that failed at its canaries in its
next heartbeats. The agent that sent a failed heartbeat names it too: its heartbeats reach every agent that received the failed one.
"""

from collections.abc import Callable, Iterable

from canary.bounded import put_bounded
from canary.events import (
    Closed,
    Discovered,
    EventHandlers,
    FailedElsewhere,
    FailureHandler,
    HeartbeatId,
    sender_of,
)
from canary.judge.failures import is_success
from canary.plan import Plan
from canary.wire import fit_failed

REPEATS = 3
"""How many accepted heartbeats of each sender name a failed one. A receiver may miss some of them."""

NAMED_MAX = 500
"""The most failed heartbeats that wait to be named. If there are more, the ones that were named most often are left out."""

KNOWN_MAX = 8192
"""The most failed heartbeats that are remembered, so that none is reported twice."""


class FailureNotices:
    """Chooses the failed heartbeats that this agent's heartbeats name, and reads those that other agents name.

    `report` gets an event for each heartbeat that failed at another agent. `failed` are heartbeats that failed at this
    agent shortly before it was restarted.
    """

    def __init__(
        self, plan: Plan, report: Callable[[FailedElsewhere], None], failed: Iterable[HeartbeatId] = ()
    ) -> None:
        self._own = frozenset(canary.name for canary in plan.canaries if canary.sends)
        self._senders = self._own.union(canary.name for canary in plan.remote_senders)
        self._report = report
        self._named: dict[HeartbeatId, int] = {}
        """How many accepted heartbeats have named each failed one, oldest first."""
        self._known: dict[HeartbeatId, None] = {}
        for name in filter(self._is_new, failed):
            self._add(name)
        self.handlers = EventHandlers(
            {Closed: FailureHandler(self._observe_result), Discovered: self._observe_report}
        )
        """The functions that must get all events of this agent."""

    def next_names(self) -> tuple[HeartbeatId, ...]:
        """Return the failed heartbeats that the next one must name. In a flood, each is named once before any is named again."""
        return fit_failed(sorted(self._named, key=self._named.__getitem__)) if self._named else ()

    def count(self, names: Iterable[HeartbeatId]) -> None:
        """Record that the chat accepted a heartbeat that names these failed ones."""
        for name in names:
            if name in self._named:
                self._named[name] += 1
                if self._named[name] >= REPEATS * len(self._own):
                    del self._named[name]

    def _observe_result(self, closed: Closed) -> None:
        if not is_success(closed) and self._is_new(closed.heartbeat.id):
            self._add(closed.heartbeat.id)

    def _observe_report(self, found: Discovered) -> None:
        if found.report is None or not found.report.failed:
            return
        for name in found.report.failed:
            sender = sender_of(name)
            if sender in self._senders and self._is_new(name):
                if sender in self._own:
                    self._add(name)
                self._report(FailedElsewhere(name, found.at))

    def _is_new(self, name: HeartbeatId) -> bool:
        if name in self._known:
            return False
        put_bounded(self._known, name, None, KNOWN_MAX)
        return True

    def _add(self, name: HeartbeatId) -> None:
        put_bounded(self._named, name, 0, NAMED_MAX)  # the oldest one was named most often
