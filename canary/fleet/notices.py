"""Exchanges with other agents which heartbeats failed, so that their traces are complete.

A heartbeat's trace has a root span from the sender's agent, and further spans from each receiver's agent.
An agent exports all heartbeats that failed at its own canaries, but only a sample of the others. So if a
heartbeat of agent A fails only at agent B, the trace would lack the spans of A and of a third agent C. To
prevent that:

1. B names the failed heartbeat in the *reports* that its own next heartbeats carry (`SenderReport.failed`).
   Such an entry is a *notice*.
2. A reads that, exports its part, and names the heartbeat too. Its reports reach every agent that has
   received the failed one.
3. C reads either report, and exports its part.

Here "failed" includes slow heartbeats and those that could not be judged. So a report also lists, as
`errors`, the heartbeats for which the reporting agent's spans show a failure. If A lists one there, its
root span shows the failure, and B and C put their spans below that root. Otherwise B adds a root of its
own.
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
    SlowArrival,
    is_sampled,
    sender_of,
    trace_id,
)
from canary.judge.failures import failures, is_success
from canary.plan import Plan
from canary.wire import fit_failed

REPEATS = 3
"""How many accepted heartbeats of each sender name a failed one. A receiver may miss some of them."""

NAMED_MAX = 500
"""The most failed heartbeats that wait to be named. Beyond that, those named most often are left out."""

KNOWN_MAX = 8192
"""The most failed heartbeats that are remembered, so that none is reported twice."""


class FailureNotices:
    """Chooses the notices that this agent's heartbeats carry, and reads those of other agents.

    The function `report` gets an event for each heartbeat that failed at another agent. `failed` are
    heartbeats that failed at this agent shortly before it was restarted.
    """

    def __init__(
        self, plan: Plan, report: Callable[[FailedElsewhere], None], failed: Iterable[HeartbeatId] = ()
    ) -> None:
        self._own_senders = frozenset(canary.name for canary in plan.canaries if canary.sends)
        self._senders = self._own_senders.union(canary.name for canary in plan.remote_senders)
        self._regions = {canary.name: canary.region for canary in plan.remote_senders}
        self._successes = plan.config.traces.successes
        self._emit = report
        self._times_named: dict[HeartbeatId, int] = {}
        """The failed heartbeats that must still be named, oldest first, and how often each has been."""
        self._is_error_here: dict[HeartbeatId, bool] = {}
        """Has an entry for each known failed heartbeat: whether this agent's spans show a failure."""
        self._with_failed_root: dict[HeartbeatId, None] = {}
        """The heartbeats of other agents whose roots show a failure."""
        for name in failed:
            self._add(name, is_error=True)
        self.handlers = EventHandlers(
            {
                Closed: FailureHandler(self._observe_result),
                SlowArrival: self._observe_slow,
                Discovered: self._observe_report,
            }
        )
        """The functions that must get all events of this agent."""

    def next_names(self) -> tuple[HeartbeatId, ...]:
        """Return the failed heartbeats that the next one must name.

        If they do not all fit, each is named once before any is named again.
        """
        if not self._times_named:
            return ()
        return fit_failed(sorted(self._times_named, key=self._times_named.__getitem__))

    def errors(self, names: Iterable[HeartbeatId]) -> tuple[HeartbeatId, ...]:
        """Return those of `names` for which this agent exports a span with a failure."""
        return tuple(filter(self._is_error_here.get, names))

    def count(self, names: Iterable[HeartbeatId]) -> None:
        """Record that the chat accepted a heartbeat that names these failed ones."""
        for name in names:
            if name in self._times_named:
                self._times_named[name] += 1
                if self._times_named[name] >= REPEATS * len(self._own_senders):
                    del self._times_named[name]

    def _observe_result(self, closed: Closed) -> None:
        if not is_success(closed):
            self._add(closed.heartbeat.id, is_error=bool(failures(closed)))

    def _observe_slow(self, slow: SlowArrival) -> None:
        if slow.route.sender in self._senders:
            self._add(slow.heartbeat, is_error=True)

    def _observe_report(self, found: Discovered) -> None:
        if found.report is None or not found.report.failed:
            return
        errors = set(found.report.errors)
        for name in found.report.failed:
            if sender_of(name) in self._own_senders:
                self._observe_own(name, found, name in errors)
            elif sender_of(name) in self._senders:
                self._observe_remote(name, found, name in errors)

    def _observe_own(self, name: HeartbeatId, found: Discovered, is_error: bool) -> None:
        """Take the notice that a heartbeat of this agent has failed at another one.

        `found` is the heartbeat with the notice, and `is_error` is whether the notice lists `name` in
        `errors`. If this agent already knows of a failure of `name`, nothing changes.
        """
        if self._is_new(name):
            # This agent's root span is to show the failure too. That is impossible if the heartbeat is in the
            # sample of successes: its root was exported at once, and cannot be changed.
            fails_root = is_error and not is_sampled(trace_id(name), self._successes)
            self._add(name, is_error=fails_root)
            # A root that shows the failure lasts until `reported_wall`, to include the other agent's spans.
            reported_wall = found.due_wall if fails_root else None
            self._emit(FailedElsewhere(name, found.at, reported_wall))

    def _observe_remote(self, name: HeartbeatId, found: Discovered, is_error: bool) -> None:
        """Take the notice that a heartbeat of another agent has failed, and let this agent export its part.

        `FailedElsewhere` is emitted if the failure is new to this agent. It is also emitted, with
        `reported_wall`, at the first notice which shows that the root has the failure. This agent's spans
        then go below that root.
        """
        # Only the agent that sent a heartbeat has its root span. So an entry in `errors` is about the root
        # only if the same agent has sent `found`, the heartbeat with the notice.
        has_failed_root = is_error and self._are_of_same_run(name, found.heartbeat)
        if has_failed_root and name not in self._with_failed_root:
            put_bounded(self._with_failed_root, name, None, KNOWN_MAX)
            self._emit(FailedElsewhere(name, found.at, reported_wall=found.due_wall))
        elif self._is_new(name):
            self._emit(FailedElsewhere(name, found.at))
        if self._is_new(name):
            put_bounded(self._is_error_here, name, False, KNOWN_MAX)

    def _are_of_same_run(self, first: HeartbeatId, second: HeartbeatId) -> bool:
        """Return True if the same run of the same agent has sent both heartbeats."""
        # An id begins with an epoch, which identifies the run. The senders' region stands for the agent.
        is_same_epoch = first.partition(".")[0] == second.partition(".")[0]
        return is_same_epoch and self._regions.get(sender_of(first)) == self._regions.get(sender_of(second))

    def _is_new(self, name: HeartbeatId) -> bool:
        return name not in self._is_error_here

    def _add(self, name: HeartbeatId, is_error: bool) -> None:
        """Queue a notice about a failed heartbeat, unless it would add nothing to an earlier one."""
        has_become_error = is_error and not self._is_error_here.get(name)
        if self._is_new(name) or has_become_error:
            put_bounded(self._is_error_here, name, is_error, KNOWN_MAX)
            put_bounded(self._times_named, name, 0, NAMED_MAX)  # the oldest one was named most often
