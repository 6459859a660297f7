"""Decides whether the silence on a route counts against the shard, or is excused.

A route is *silent* while the heartbeat has not arrived on it. An *excuse* is a reason why that proves
nothing. It is stored as the verdict that the route gets if the heartbeat never arrives:

    VOID        the agent itself was at fault: it stalled, had a bug, or caused the refusal of the send
    DETACHED    the receiver had no working session
    REJECTED    the shard refused the send
    UNACKED     the shard did not answer the send
"""

from collections.abc import Collection, Mapping
from math import inf

from canary.events import CanaryName, Detached, HeartbeatId, Live, Verdict
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.reports import HeartbeatReports
from canary.judge.ledger.route_state import RouteState

SHARD_EXCUSES = (Verdict.DETACHED, Verdict.UNACKED)
"""Excuses whose cause is the shard or the connection to it."""


class SilenceRules:
    """Sets the live state of silent routes, and reports each change. It gives no verdicts."""

    def __init__(
        self,
        open_entries: Mapping[HeartbeatId, LedgerEntry],
        presences: Mapping[CanaryName, Presence],
        report: HeartbeatReports,
    ) -> None:
        self._open = open_entries
        self._presences = presences
        self._report = report
        self._stall_reason = ""
        """The reason of the latest stall of the agent."""

    def count(self, entry: LedgerEntry, live: Live, now: float) -> None:
        """Set the silent routes to `live`, which is OVERDUE or MISSED, and report that.

        Silence counts only if the shard accepted the heartbeat, and the session has received data since.
        """
        for state in entry.routes.values():
            lived = state.receiver.alive_at > entry.began_at
            if entry.acked is not None and lived and state.is_silent and state.live is not live:
                state.live = live
                self._report.outcome(entry, state, now)

    def excuse_absent(self, entry: LedgerEntry, at: float, attached_by: float = inf) -> None:
        """Excuse the receivers that have no session, or that have connected after `attached_by`.

        For a heartbeat of another agent, `attached_by` is the earliest time at which it may have been sent.
        """
        if entry.sender is None:
            return
        for receiver in entry.sender.receivers.members:
            name = receiver.canary.name
            if receiver.bug:
                self.excuse(entry, entry.routes[name], at, Verdict.VOID, receiver.bug)
            elif receiver.session is None or receiver.attached_since > attached_by:
                self.excuse(entry, entry.routes[name], at, Verdict.DETACHED, "the receiver had no session")

    def excuse_receiver(self, fact: Detached) -> None:
        """Excuse a canary that has lost its session, in the open heartbeats that this explains."""
        verdict = Verdict.VOID if fact.bug else Verdict.DETACHED
        for entry in self._open.values():
            is_receiver = entry.sender is not None and fact.canary in entry.sender.receivers.places
            if is_receiver and fact.excuses(entry.sent_at):
                state = entry.routes[fact.canary]
                # If the heartbeat turns out to be accepted, the missing session is why it did not arrive
                # here.
                self.excuse(entry, state, fact.at, verdict, fact.reason, replaces=(Verdict.UNACKED,))

    def void_all(self, at: float, reason: str) -> None:
        """Excuse all open heartbeats because of a stall of the agent."""
        self._stall_reason = reason
        for entry in self._open.values():
            entry.is_send_tried = True  # the send is no trial any more, whatever its answer
            self.void(entry, at)

    def void(self, entry: LedgerEntry, at: float) -> None:
        """Excuse all routes of a heartbeat because of the latest stall of the agent."""
        # The stall may also have caused a session to end or an answer to be missed, so it replaces those
        # excuses.
        for state in entry.routes.values():
            self.excuse(entry, state, at, Verdict.VOID, self._stall_reason, replaces=SHARD_EXCUSES)

    def excuse_routes(self, entry: LedgerEntry, at: float, verdict: Verdict, reason: str) -> None:
        for state in entry.routes.values():
            self.excuse(entry, state, at, verdict, reason)

    def excuse(
        self,
        entry: LedgerEntry,
        state: RouteState,
        at: float,
        verdict: Verdict,
        reason: str,
        replaces: Collection[Verdict] = (),
    ) -> None:
        """Excuse the silence on a route. `verdict` is what the route gets if the heartbeat never arrives.

        A route keeps its first excuse, unless that is in `replaces` and the deadline has not passed.
        """
        if state.is_silent:  # a heartbeat that was missed before stays missed
            state.live = Live.EXCUSED
            state.excuse, state.excuse_reason = verdict, reason
            if verdict is Verdict.DETACHED:
                self._presences[state.route.receiver].has_missed = True
            self._report.outcome(entry, state, at)
        elif state.excuse in replaces and not state.settled and at <= entry.deadline_at:
            state.excuse, state.excuse_reason = verdict, reason
