"""Decides when the routes of a heartbeat get their verdicts, and when its entry is closed and finished.

settled   a route has a verdict. `verdicts.py` decides which
closed    all routes of the heartbeat are settled, and its record is reported
finished  its lookups are over too. Only a late or duplicate arrival can still change it
"""

from canary.judge.ledger.closed_record import record_of
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.entry_table import EntryTable
from canary.judge.ledger.reports import HeartbeatReports
from canary.judge.ledger.route_state import RouteState
from canary.judge.ledger.verdicts import judge


class EntrySettler:
    """Call `settle` after a fact or a time limit has changed an entry.

    If only one route has changed, `settle_route` and then `conclude` are enough.
    """

    def __init__(self, entries: EntryTable, report: HeartbeatReports) -> None:
        self._entries = entries
        self._report = report

    def settle(self, entry: LedgerEntry, at: float) -> None:
        """Report the verdicts that are new, and then close and finish the entry if that is due."""
        needs_record = not entry.undecided and not entry.closed
        # Before the deadline or a refusal, only arrivals get verdicts. Afterwards all routes are judged at
        # each call, also the settled ones, because a lookup or a late answer may change their verdicts.
        silence_decides = entry.deadline_passed or entry.refused
        if entry.undecided or silence_decides:
            for state in entry.routes.values():
                can_be_judged = silence_decides or state.receipt is not None
                if can_be_judged and self.settle_route(entry, state, at):
                    needs_record = True
        if needs_record or entry.closed:
            self.conclude(entry, at, needs_record)

    def settle_route(self, entry: LedgerEntry, state: RouteState, at: float) -> bool:
        """Report the verdict of a route and return True, if it has one that is new."""
        before = state.settled
        if before is not None and before.received_at is not None:
            return False  # the verdict of an arrival is final
        judged = judge(entry, state)
        if judged is None:
            return False
        verdict, reason = judged
        if before is not None and verdict is before.verdict:
            return False
        self._report.verdict(entry, state, verdict, reason, at)
        return True

    def conclude(self, entry: LedgerEntry, at: float, needs_record: bool = True) -> None:
        """Close the entry if all routes are settled, and finish it if its lookups are over too."""
        if needs_record and not entry.undecided:  # closed again after each change of a verdict
            self.close(entry, at)
        if entry.closed and entry.lookups.is_over:
            if entry.is_record_due:
                self._add_failed_lookups(entry, at)
            self._entries.finish(entry)

    def close(self, entry: LedgerEntry, at: float) -> None:
        """Report the record of a heartbeat. A later change reports it again."""
        is_first = entry.closed is None
        entry.closed = record_of(entry, at)
        self._report.out.append(entry.closed)
        if entry.is_record_due and entry.lookups.is_over:
            entry.is_record_due = False
        if is_first:
            self._report.no_leaks(entry, at)

    def _add_failed_lookups(self, entry: LedgerEntry, at: float) -> None:
        """Report the verdicts of arrivals and the record again, so that they state a failed lookup."""
        for state in entry.routes.values():
            if state.receipt is not None and (judged := judge(entry, state)):
                self._report.verdict(entry, state, *judged, at)
        self.close(entry, at)
