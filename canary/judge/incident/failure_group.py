"""The failures of one open incident: which belong to it, when it pages again, and its joint record.

The `FailureJoiner` has one `FailureGroup` for each open incident, with at most one failure of each function.
The heartbeats count as the function `TEXT`. One failure *leads*: it gives the alert its kind and place. A
failure of text is *replaced* by one with `users` if it turns out to follow certain accounts.

A *fault* is a failure in the form that `cause/rule.py` compares. A *recount* is an event without news, which
only updates the counts.
"""

from collections.abc import Mapping, Sequence
from math import inf

from msgspec.structs import replace

from canary.events import (
    FailureRecord,
    FunctionPart,
    Incident,
    IncidentId,
    Kind,
    Rate,
)
from canary.functions import TEXT, Function
from canary.judge.incident.cause.faults import fault_of
from canary.judge.incident.cause.rule import begin_together, follows_accounts, have_one_cause
from canary.judge.incident.changes import RECOUNTED
from canary.judge.incident.combine_records import first_deploys
from canary.judge.incident.course.phases import with_course
from canary.judge.incident.escalation import Harm, is_escalation
from canary.judge.place.network import is_same_network_fault


class NextEvent:
    """What is still to be reported about an incident, and when."""

    def __init__(self) -> None:
        self.news: list[str] = []
        """What has changed since the last event."""
        self.due_at = inf
        """inf: there is nothing to report. -inf: at once."""
        self.recount_at = -inf
        """The earliest time of the next recount."""

    def request(self, at: float) -> None:
        """Make the event due at this time, unless it is due earlier."""
        self.due_at = min(self.due_at, at)

    def take_reason(self, next_recount_at: float) -> str:
        """Return the news as the reason of an event, and begin to collect for the next one."""
        reason = "; ".join(dict.fromkeys(self.news)) or RECOUNTED
        self.news = []
        self.due_at = inf
        self.recount_at = next_recount_at
        return reason


class FailureGroup:
    """Pass each state of its failures to `add`. `functions` are the probed ones, by shard and name."""

    def __init__(
        self,
        name: IncidentId,
        failures: Sequence[FailureRecord],
        functions: Mapping[str, Mapping[str, Function]],
        reported: Incident | None = None,
    ) -> None:
        self.id = name
        self.failures = {failure.id: failure for failure in failures}
        self.reported = reported
        """The incident in the last event; None before the first."""
        self.next_event = NextEvent()
        self._functions = functions
        self._escalations = reported.escalations if reported else 0
        self._paged_share = reported.worst.share if reported else 0.0
        """The share that failed at the last page."""
        self._replaced: FailureRecord | None = None
        """The failure of text that turned out to be one of accounts."""

    @property
    def is_ticket(self) -> bool:
        return all(failure.is_ticket for failure in self.failures.values())

    @property
    def open_failures(self) -> list[FailureRecord]:
        return [failure for failure in self.failures.values() if failure.resolved_wall is None]

    @property
    def has_failing_function(self) -> bool:
        return any(failure.function != TEXT and failure.is_failing for failure in self.failures.values())

    @property
    def has_later_failure(self) -> bool:
        """True if a test has failed after the last one that an event has reported."""
        if self.reported is None:
            return False
        last_wall = max(failure.last_failure_wall or 0.0 for failure in self.failures.values())
        return last_wall > (self.reported.last_failure_wall or 0.0)

    # --- its failures

    def has_cause_of(self, failure: FailureRecord) -> bool:
        """Return True if `failure` has the cause of these failures."""
        functions = self._functions.get(failure.shards[0], {})
        members = self.failures.values()
        fault = fault_of(failure, functions)
        for member in members:
            if member.shards != failure.shards:
                return False
            if member.function == failure.function and member.resolved_wall is None:
                # Two open failures of one function have two causes: their judge has separated them, from all
                # trials. The exception is a failure of accounts, which replaces the one that it explains.
                return failure.is_failing and follows_accounts(fault_of(member), fault)
        # A failure of text shares no incident with one of a function.
        known_faults = [fault_of(member, functions) for member in members if member.function != TEXT]
        overlaps = any(failure.onset_wall <= (member.ended_wall or inf) for member in members)
        if not overlaps:
            # A failure that begins after all others have stopped is new, also at the same place.
            known_faults = [known for known in known_faults if begin_together(fault, known)]
        return any(have_one_cause(fault, known) for known in known_faults)

    def add(self, failure: FailureRecord, news: str, opens_at: float) -> list[FailureRecord]:
        """Store the present state of a failure, and return the open failures that it replaces.

        `news` and `opens_at` are as for `FailureJoiner.report`.
        """
        if self.reported is None:
            self._paged_share = failure.current.share
        elif self._has_escalated(failure):
            self._escalations += 1
            self._paged_share = failure.current.share
        replaced = self._remove_predecessors(failure)
        before = self.failures.get(failure.id)
        self.failures[failure.id] = failure
        if news:
            self.next_event.news.append(news if len(self.failures) == 1 else f"{failure.function}: {news}")
        # New test results are published at once. Their judge has limited how often it reports them, and a
        # second wait would only make them old.
        has_new_rows = before is None or failure.measured != before.measured
        if self.reported is None:
            self.next_event.request(opens_at)
        elif news or has_new_rows:
            self.next_event.request(-inf)
        else:
            self.next_event.request(self.next_event.recount_at)
        return replaced

    def _remove_predecessors(self, failure: FailureRecord) -> list[FailureRecord]:
        """Remove the earlier failures of the same function, and return those that were still open."""
        replaced = []
        for known in list(self.failures.values()):
            if known.function == failure.function and known.id != failure.id:
                del self.failures[known.id]
                if known.resolved_wall is None:
                    self._replaced = known
                    replaced.append(known)
        return replaced

    def take_outlasting_tickets(self) -> list[FailureRecord]:
        """Remove and return the failing tickets, once all failures that have paged are resolved.

        The page can then be resolved, and the tickets go on as a new incident.
        """
        if self.is_ticket:
            return []
        left = self.open_failures
        if all(failure.is_ticket for failure in left) and any(failure.is_failing for failure in left):
            return [self.failures.pop(failure.id) for failure in left]
        return []

    # --- whether it pages again

    def _has_escalated(self, failure: FailureRecord) -> bool:
        """Return True if this new state of a failure must page again. Call it before the state is stored."""
        is_only_failure = self.failures.keys() == {failure.id}
        if is_only_failure and not failure.users:  # its judge has measured all the harm
            return failure.escalations > self.failures[failure.id].escalations
        if self.reported and is_same_network_fault(self.reported.path, failure.path):
            return False
        return is_escalation(self._paged_harm(), self._added_harm(failure))

    def _paged_harm(self) -> Harm:
        severities = (failure.severity for failure in self.failures.values() if not failure.is_ticket)
        return Harm(max(severities, default=0), share=self._paged_share)

    def _added_harm(self, failure: FailureRecord) -> Harm:
        """Return the harm of `failure` that the page of its incident does not cover.

        For accounts, that is their share. For a function, it is its severity if it began or escalated later.
        """
        if failure.users:
            return Harm(share=failure.current.share)
        if failure.is_ticket or self.is_ticket:
            return Harm()
        before = self.failures.get(failure.id)
        if before is None:
            is_added = self._has_begun_later(failure)
        else:
            is_added = failure.escalations > before.escalations
        return Harm(failure.severity) if is_added else Harm()

    def _has_begun_later(self, failure: FailureRecord) -> bool:
        """Return True if a function that joins an incident has certainly begun to fail after the others."""
        functions = self._functions.get(failure.shards[0], {})
        members = self.failures.values()
        function = functions.get(failure.function)
        if function is None:
            return False
        fault = fault_of(failure, functions)
        is_later = not any(begin_together(fault, fault_of(member, functions)) for member in members)
        # A result that comes after the deadline looks missing at first, so this function may only be late
        # like another one.
        late_s = max(member.late_s or 0.0 for member in members)
        may_be_late = failure.kind is Kind.UNDELIVERED and late_s > function.deadline_s
        return is_later and not may_be_late

    # --- the joint record

    def incident(self, wall: float) -> Incident:
        """Return its state at the present Unix time `wall`."""
        leader = self._leader()
        incident = Incident.of(leader)
        if len(self.failures) > 1:
            parts = (leader, *(failure for failure in self.failures.values() if failure is not leader))
            incident = with_course(incident, parts)
            incident = replace(
                incident, parts=tuple(map(FunctionPart.of, parts)), deploys=first_deploys(parts)
            )
        if self._replaced:
            incident = replace(incident, earlier=(self._replaced.scope,), deploys=self._replaced.deploys)
        if self.reported and (incident.parts or self._replaced):  # its first failure may have been replaced
            incident = replace(incident, onset_wall=min(incident.onset_wall, self.reported.onset_wall))
        return replace(
            incident,
            id=self.id,
            opened_wall=self.reported.opened_wall if self.reported else wall,
            current=incident.current if incident.is_failing else Rate(0, 0),
            escalations=self._escalations,
        )

    def _leader(self) -> FailureRecord:
        """Return the failure that leads.

        A page comes before a ticket, an open failure before a resolved one, then the last leader, and then
        the most severe. The leader gives an alert its labels, so it stays while functions recover one by one.
        """
        has_failing = any(failure.is_failing for failure in self.failures.values())
        led_by = self.reported.function if self.reported else None

        def rank(failure: FailureRecord) -> tuple[bool, bool, bool, int]:  # the lowest leads
            is_left_behind = has_failing and failure.resolved_wall is not None
            return failure.is_ticket, is_left_behind, failure.function != led_by, -failure.severity

        return min(self.failures.values(), key=rank)
