"""Joins the failures of an agent into incidents, by their causes, and emits every event about them.

Separate judges evaluate the heartbeats, each function, the accounts and the pods. The heartbeats count as the
function *text* (`TEXT`). The judges report *failures*, each as a `FailureRecord` with its own kind, place,
error, begin and end. A failure stays in the incident that it has joined first. An incident has at most one
failure of each function, and one of them *leads*: it gives the alert its kind and place.

For example, a build breaks edits and reactions. Their two judges each report a failure. The first opens an
incident, which waits a little for further functions. The second joins it, so that one alert names both.

A failure of text shares no incident with one of a function. But it can be *replaced*: if tests with further
accounts show that it follows certain accounts, their failure takes its place. That one has the field `users`.

This module finds the incident of each failure, and emits the events. `failure_group.py` has the rules for the
failures within one incident.
"""

from collections.abc import Iterator, Sequence
from math import inf

from canary.events import (
    Change,
    FailureRecord,
    Incident,
    IncidentChanged,
    MaintenanceChanged,
)
from canary.events.fleet_memory import FleetMemory
from canary.functions import TEXT, Function
from canary.judge.bugs import OnBug
from canary.judge.incident.carry_over import continued_parts
from canary.judge.incident.changes import recount_s
from canary.judge.incident.failure_group import FailureGroup
from canary.judge.incident.maintenance import AlertHold
from canary.judge.incident_ids import DistinctIds, NewId
from canary.judge.place.network import Paths
from canary.probe_plan import ProbeGroup

PART = "joining of incidents"
"""The name under which bugs are reported."""


class FailureJoiner:
    """Turns failures into incidents.

    Pass each state of a failure to `report`, and call `advance` at `next_deadline`.

    `carried` are the incidents that an earlier run left open. Their failures of functions continue only if
    `probes` still test them.
    """

    def __init__(
        self,
        carried: Sequence[Incident],
        probes: Sequence[ProbeGroup],
        wall_offset_s: float,
        new_id: NewId,
        on_bug: OnBug,
        memory: FleetMemory | None = None,
        paths: Paths | None = None,
    ) -> None:
        self.paths = paths or Paths()
        self.memory = memory or FleetMemory()
        """What earlier runs have stored."""
        carried_parts = [part for incident in carried for part in incident.parts]
        self.new_id = DistinctIds(new_id, [*carried, *carried_parts])
        """Gives the id of a new failure. An incident has the id of its first one."""
        self.wall_offset_s = wall_offset_s
        self.on_bug = on_bug
        self.is_ending = False
        """The caller sets it when the run sends no more. From then on, each further failed test causes an
        event at once."""
        self.replaced: list[FailureRecord] = []
        """The failures of text that a failure of accounts has replaced. The caller takes them from this list,
        and stops reporting them."""
        self._functions: dict[str, dict[str, Function]] = {}
        for probed in probes:
            self._functions.setdefault(probed.shard, {})[probed.function.name] = probed.function
        self._open: list[FailureGroup] = []
        for incident in carried:
            self._continue_carried(incident, probes)
        self._hold = AlertHold([group.reported for group in self._open if group.reported], wall_offset_s)

    @property
    def failures(self) -> list[FailureRecord]:
        """The open failures as they were reported last.

        A judge continues its own after a restart or a bug.
        """
        return [failure for group in self._open for failure in group.open_failures]

    @property
    def unsettled(self) -> int:
        """The number of new incidents that still wait for further functions."""
        return len([group for group in self._open if group.reported is None and group.has_failing_function])

    def observe(self, changed: MaintenanceChanged) -> None:
        self._hold.observe(changed)

    def report(self, failure: FailureRecord, news: str, opens_at: float = -inf) -> None:
        """Record the present state of a failure.

        `news` states what has changed, and is empty if only counts have. A new incident waits until the
        earliest `opens_at` of its reports, so that its first alert is complete. If its failures stop
        meanwhile, it has no event.
        """
        self.replaced += self._group_of(failure).add(failure, news, opens_at)

    def advance(self, now: float) -> list[IncidentChanged]:
        """Return the changes of incidents that are due."""
        changes: list[IncidentChanged] = []
        for group in list(self._open):
            if group.next_event.due_at <= now or (self.is_ending and group.has_later_failure):
                changes += self._changes(group, now)
        return changes + self._hold.advance(now)

    def next_deadline(self) -> float | None:
        due_times = [group.next_event.due_at for group in self._open if group.next_event.due_at < inf]
        hold_ends_at = self._hold.next_deadline()
        if hold_ends_at is not None:
            due_times.append(hold_ends_at)
        return min(due_times, default=None)

    def _continue_carried(self, incident: Incident, probes: Sequence[ProbeGroup]) -> None:
        """Open the group of an incident from an earlier run, with the failures that are still tested."""
        continued: list[FailureRecord] = [incident]
        if incident.function != TEXT:
            continued = continued_parts(incident, probes)
        if not continued:
            return
        ended = [part for part in incident.parts if part.resolved_wall is not None]
        failures = [FailureRecord.of(part) for part in (*continued, *ended)]
        group = FailureGroup(incident.id, failures, self._functions, incident)
        if len(continued) < len(incident.open_parts):
            group.next_event.news.append("a function is no longer probed")
            group.next_event.request(-inf)
        self._open.append(group)

    def _group_of(self, failure: FailureRecord) -> FailureGroup:
        """Return the group of a failure. Move it to the group of its cause, or open one, if necessary."""
        present = next((group for group in self._open if failure.id in group.failures), None)
        if present and (present.reported or len(present.failures) > 1):
            return present
        # The failure is new, or alone in a group without an event. So it may still join another incident.
        with_cause = self._other_group_for(failure, present)
        if with_cause:
            if present:
                self._open.remove(present)
                with_cause.next_event.news += present.next_event.news
            return with_cause
        if present:
            return present
        opened = FailureGroup(failure.id, (), self._functions)
        self._open.append(opened)
        return opened

    def _other_group_for(self, failure: FailureRecord, present: FailureGroup | None) -> FailureGroup | None:
        try:
            for group in self._open:
                if group is not present and group.has_cause_of(failure):
                    return group
        except Exception as error:  # noqa: BLE001 - the failure must still page
            self.on_bug(PART, error)
        return None

    def _changes(self, group: FailureGroup, now: float) -> Iterator[IncidentChanged]:
        """Yield the event of a group, and that of a new incident for the tickets that outlast it."""
        wall = now + self.wall_offset_s
        outlasting = group.take_outlasting_tickets()
        incident = group.incident(wall)
        # While this run tests an incident of an earlier run again, new counts are reported more often.
        is_retested = any(wall < retest.ends_wall for retest in self.memory.retests.values())
        next_recount_at = now + recount_s(incident, wall, is_retested)
        reason = group.next_event.take_reason(next_recount_at)
        change = Change.UPDATED if group.reported else Change.OPENED
        if incident.resolved_wall is not None:
            change = Change.RESOLVED
            self._open.remove(group)
        if group.reported or incident.is_failing:  # one that stopped before its first event has none
            changed = self._hold.mark(IncidentChanged(incident, change, reason, now))
            group.reported = changed.incident
            yield changed
        if outlasting:
            ticket = FailureGroup(self.new_id(wall), outlasting, self._functions)
            ticket.next_event.news.append(f"it outlasts the functions that paged in {group.id}")
            self._open.append(ticket)
            yield from self._changes(ticket, now)
