"""Applies the arrivals that the ledger's fast path has not taken, such as late, altered or repeated ones.

An *entry* holds all that is known about one heartbeat. A route is *settled* once it has a verdict. An entry
is *closed* once all its routes are settled and its record is reported. A later change reports it again.

An arrival is stored at once. It is *counted*, which means reported, only when the shard has answered the send
or the deadline has passed, because the answer names the accepting node. The *flags* of a route mark an
arrival as corrupted, duplicated or reordered. A *leak* is an arrival at an outsider, which is in no channel.
"""

from collections.abc import Mapping
from math import inf

from canary.events import CanaryName, Flag, Live, Received, Verdict
from canary.judge.batches import NO_FLAGS
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.entry_table import EntryTable
from canary.judge.ledger.presence import Presence
from canary.judge.ledger.reports import HeartbeatReports
from canary.judge.ledger.route_state import WAITING, RouteState
from canary.judge.ledger.sessions import AFTERMATH_S
from canary.judge.ledger.settler import EntrySettler

AWAY = (Verdict.DETACHED, Verdict.VOID)
"""The values of `RouteState.excuse` with which the receiver may have had no session for a time."""

CORRUPTED = frozenset({Flag.CORRUPTED})


class ArrivalRules:
    """Pass each arrival to `receive`. Call `count_waiting` when an entry's `is_answer_final` becomes True."""

    def __init__(
        self,
        entries: EntryTable,
        presences: Mapping[CanaryName, Presence],
        report: HeartbeatReports,
        settler: EntrySettler,
    ) -> None:
        self._entries = entries
        self._presences = presences
        self._report = report
        self._settler = settler
        self.overloaded_at = -inf
        """When the agent last stalled because more data arrived than it could judge. The ledger sets it."""

    def receive(self, fact: Received) -> None:
        entry = self._entries.find(fact.heartbeat)
        if entry is None or fact.receiver not in entry.routes:
            self._receive_off_route(entry, fact)
            return
        state = entry.routes[fact.receiver]
        receiver = state.receiver
        at = fact.at
        receiver.alive_at = max(receiver.alive_at, at)
        flags = NO_FLAGS if fact.intact else CORRUPTED
        if state.receipt is not None:
            # A second arrival is a duplicate, except soon after an overload. A canary that renews its session
            # has two, and drops the second copy itself. In an overload it may have forgotten the first.
            if at > self.overloaded_at + AFTERMATH_S:
                self._add_flags(entry, state, flags | {Flag.DUPLICATED}, at)
            return
        is_overtaken = entry.note_arrival_order(fact.receiver)
        # A receiver that was away may get new messages before those that were kept for it.
        if is_overtaken and state.excuse not in AWAY:
            flags |= {Flag.REORDERED}
        state.receipt, state.flags = fact, flags
        # The labels name the node that has delivered it. With long polls, they keep the one that should have.
        is_on_newer_session = receiver.session is not None and state.labels.receiver is not receiver.end
        if is_on_newer_session and not state.is_polled:
            state.labels = entry.labels(receiver)
        if not entry.is_answer_final:
            return  # the arrival counts when the answer is known, which names the accepting node
        self._count_arrival(entry, state, fact, at)
        is_judged_without_acceptance = entry.acked is None and (entry.deadline_passed or entry.refused)
        if is_judged_without_acceptance:
            # The arrival proves the acceptance, which may change the verdicts of the other routes too.
            self._settler.settle(entry, at)
        elif self._settler.settle_route(entry, state, at):
            self._settler.conclude(entry, at)

    def _receive_off_route(self, entry: LedgerEntry | None, fact: Received) -> None:
        """Process the arrival of a heartbeat that is unknown, or that was leaked to an outsider."""
        presence = self._presences.get(fact.receiver)
        if presence is None:
            return
        presence.alive_at = max(presence.alive_at, fact.at)
        if entry is None or presence.canary.member or fact.receiver in entry.leaks:
            return
        entry.leaks += (fact.receiver,)
        if entry.is_answer_final:
            self._report.leak(entry, presence, fact.at)
        if entry.closed:
            self._settler.close(entry, fact.at)

    def count_waiting(self, entry: LedgerEntry, at: float) -> None:
        """Count the arrivals and leaks that were observed before the shard answered the send."""
        for state in entry.routes.values():
            if state.settled is None and state.receipt is not None:
                self._count_arrival(entry, state, state.receipt, at)
        for outsider in entry.leaks:
            self._report.leak(entry, self._presences[outsider], at)

    def _count_arrival(self, entry: LedgerEntry, state: RouteState, receipt: Received, at: float) -> None:
        if state.live in WAITING and receipt.at > entry.deadline_at:
            state.live = Live.MISSED
            self._report.outcome(entry, state, at)
        elif state.live in WAITING:
            state.live = Live.ARRIVED
            self._report.outcome(entry, state, at, receipt.at - entry.began_at)
        if state.flags:
            self._report.arrival_faults(entry, state, state.flags, at)

    def _add_flags(self, entry: LedgerEntry, state: RouteState, flags: frozenset[Flag], at: float) -> None:
        new_flags = flags - state.flags
        if not new_flags:
            return
        state.flags |= new_flags
        if entry.is_answer_final:
            self._report.arrival_faults(entry, state, new_flags, at)
        if state.settled is not None:  # flags change the record, and leave the verdict as it is
            self._report.verdict(entry, state, state.settled.verdict, state.settled.reason, at)
        if entry.closed:
            self._settler.close(entry, at)
