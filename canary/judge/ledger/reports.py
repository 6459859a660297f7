"""Makes the findings about a heartbeat, and collects them for the caller of the ledger.

A `LedgerEntry` has all that is known about one heartbeat. Each of its routes first has live states
(`Expected`, `Outcome`), and then a verdict (`Settled`), which a later one may replace.

A *trial* is any other check: of a send, of a lookup in the history, of an arrival, or of a *leak*. That is an
arrival at an *outsider*, a canary in no channel. A heartbeat of an earlier run of the agent (`resumed`) has
no trials.

The `Labels` of a finding are used to locate a failure. They have an `End` for the sender and one for the
receiver, each with region, node and build.
"""

from canary.events import (
    UNKNOWN,
    Aspect,
    End,
    ErrorCode,
    Finding,
    Flag,
    Kind,
    Labels,
    Looked,
    Outcome,
    Route,
    Settled,
    Trial,
    Verdict,
)
from canary.judge.batches import Batch, Expected, Successes
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.route_state import RouteState
from canary.judge.ledger.sessions import Sessions

FLAG_KINDS = {
    Flag.CORRUPTED: Kind.CORRUPTED,
    Flag.DUPLICATED: Kind.DUPLICATED,
    Flag.REORDERED: Kind.REORDERED,
}
"""The kind of failure that each flag shows, in the order in which they are reported."""


class HeartbeatReports:
    """Each method appends the findings that it is named after to `out`."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self.out: list[Finding | Batch] = []
        """The findings that the ledger will return. Each of its public methods begins a new list."""

    # --- routes

    def expected(self, entry: LedgerEntry, at: float) -> None:
        if (table := entry.arrivals) is not None:
            self.out.append(Expected(entry.heartbeat, at, table.routes, table.labels))

    def outcome(
        self, entry: LedgerEntry, state: RouteState, at: float, latency_s: float | None = None
    ) -> None:
        """Report the live state of a route, such as arrived or overdue."""
        heartbeat_id, due_at = entry.heartbeat.id, entry.heartbeat.due_at
        self.out.append(
            Outcome(heartbeat_id, state.route, state.live, due_at, at, latency_s, state.labels, state.excuse)
        )

    def verdict(
        self, entry: LedgerEntry, state: RouteState, verdict: Verdict, reason: str, at: float
    ) -> None:
        """Give a route its first verdict or another one, and report that."""
        receipt = state.receipt
        replaced_verdict = None
        if state.settled is None:
            entry.undecided -= 1
        else:
            replaced_verdict = state.settled.verdict
        state.settled = Settled(
            entry.heartbeat.id,
            state.route,
            verdict,
            reason,
            at,
            receipt.at if receipt else None,
            receipt.at - entry.heartbeat.due_at if receipt else None,
            receipt.stamp if receipt else None,
            entry.lookups.stored.found,
            entry.lookups.replayed.found,
            state.flags,
            state.labels,
            replaced_verdict,
            receipt.fan_out_span_id if receipt else "",
            receipt.fan_out_wall if receipt else None,
        )
        self.out.append(state.settled)

    # --- trials

    def send(
        self, entry: LedgerEntry, at: float, failed: Kind | None, reason: str, code: ErrorCode | None = None
    ) -> None:
        """Report the trial of a send, once. `failed` is None for a success."""
        if entry.is_send_tried or entry.sender is None:
            return
        entry.is_send_tried = True
        heartbeat, sender = entry.heartbeat, entry.sender
        if failed is not None:
            labels = Labels(heartbeat.shard, entry.sender_end, entry.sender_end, heartbeat.shape)
            self._trial(entry, Aspect.SEND, failed, sender.presence.route, labels, at, reason, code)
            return
        if entry.resumed:
            return
        own_labels = entry.current_labels(sender, self._sessions.changes).own
        took_s = max(at - entry.began_at, 0.0)
        self.out.append(
            Successes(
                Aspect.SEND,
                heartbeat.due_at,
                at,
                heartbeat.id,
                sender.own,
                own_labels,
                heartbeat.shape,
                took_s,
            )
        )

    def arrival_faults(
        self, entry: LedgerEntry, state: RouteState, flags: frozenset[Flag], at: float
    ) -> None:
        for flag, kind in FLAG_KINDS.items():
            if flag in flags:
                self._trial(entry, Aspect.ARRIVAL, kind, state.route, state.labels, at)

    def leak(self, entry: LedgerEntry, outsider: Presence, at: float) -> None:
        if entry.sender is not None:
            route = Route(entry.heartbeat.sender, outsider.canary.name)
            self._trial(entry, Aspect.LEAK, Kind.MISDELIVERED, route, entry.labels(outsider), at)

    def no_leaks(self, entry: LedgerEntry, at: float) -> None:
        """Report a success for each outsider that has not received the heartbeat."""
        if entry.sender is None or entry.acked is None or entry.resumed:
            return
        labelled = entry.current_labels(entry.sender, self._sessions.changes)
        routes, labels = labelled.outsiders, labelled.outsider_labels
        if entry.leaks:
            clean = [index for index, route in enumerate(routes) if route.receiver not in entry.leaks]
            routes = tuple([routes[index] for index in clean])
            labels = tuple([labels[index] for index in clean])
        if routes:
            heartbeat = entry.heartbeat
            self.out.append(
                Successes(Aspect.LEAK, heartbeat.due_at, at, heartbeat.id, routes, labels, heartbeat.shape)
            )

    def lookup(self, entry: LedgerEntry, answer: Looked, failed: Kind | None, at: float) -> None:
        if failed is not None:
            entry.is_record_due = True  # `Closed` must be reported again, with this failure
        asker = self._sessions.presences[answer.asker]
        end = asker.end
        if end.node != answer.node:  # the read did not go to the session's node, so the build is unknown
            end = End(asker.canary.region, answer.node, UNKNOWN, answer.asker)
        labels = Labels(entry.heartbeat.shard, entry.sender_end, end, entry.heartbeat.shape)
        if entry.sender:
            route = entry.sender.route_to(answer.asker)
        else:
            route = Route(entry.heartbeat.sender, answer.asker)
        self._trial(entry, Aspect.LOOK, failed, route, labels, at)

    def _trial(
        self,
        entry: LedgerEntry,
        aspect: Aspect,
        failed: Kind | None,
        route: Route,
        labels: Labels,
        at: float,
        reason: str = "",
        code: ErrorCode | None = None,
    ) -> None:
        if entry.resumed:
            return
        heartbeat = entry.heartbeat
        trial = Trial(aspect, failed, route, heartbeat.due_at, at, labels, heartbeat.id, reason, code=code)
        self.out.append(trial)
