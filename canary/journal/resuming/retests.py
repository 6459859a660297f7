"""Decides how long a run must test before it may end the failures of earlier runs.

Some faults show only on sessions of a certain age, and every run begins with new ones. If a failure began
after 70 s of one run, the first 70 s of the next one say nothing about it.
"""

from collections.abc import Callable, Sequence
from math import inf

from canary.events import EventHandlers, FailureRecord, Incident, IncidentChanged, Kind
from canary.events.fleet_memory import FleetMemory, Retest
from canary.judge.ledger.presence import OLD_S
from canary.plan import Plan
from canary.schedule import ScheduledRun

SHOWN_S = 20.0
"""The time that a failure needs to show, once the sessions have its age."""

LAST_S = 2.0
"""A scheduled run may end a failure in these last seconds. The judge evaluates it once a second."""


class RetestPlanner:
    """Keeps `memory.retests`, which the judge follows. `run` is None for a permanent agent."""

    def __init__(
        self, plan: Plan, memory: FleetMemory, run: ScheduledRun | None, now: float, wall: float
    ) -> None:
        self._memory, self._began_wall, self._is_scheduled = memory, wall, run is not None
        self._left_s = run.ends_at - now if run else inf
        self._all_ages_s = 2 * plan.slowest.renew_s
        """After this time each canary has had a session of every age. Its first renewal comes at random."""
        self._knows_ages = run is not None and run.keeps_sessions(plan)
        """Only without renewals is the time since the start the age of the sessions."""
        self.handlers = EventHandlers({IncidentChanged: self._note_ages} if self._knows_ages else {})

    def begin(self, carried: Sequence[Incident], say: Callable[[str], None]) -> None:
        """Plan the tests of the open incidents. `say` gets a line about each that needs a longer run."""
        stored, self._memory.retests = self._memory.retests, {}
        trails, self._memory.trails = self._memory.trails, {}
        for failure in (part for incident in carried for part in _open_records(incident)):
            self._memory.trails[failure.id] = trails.get(failure.id, [])
            retest = stored.get(failure.id, Retest())
            age_s = max(retest.session_age_s or 0.0, OLD_S if _spares_new_sessions(failure) else 0.0)
            if not (self._is_scheduled or _spares_new_sessions(failure)):
                continue
            if age_s >= self._left_s:
                if not any(failure in incident.by_shard for incident in carried):
                    say(
                        f"canary: this run is too short to end incident {failure.id}, which showed on "
                        f"connections that were {age_s:.0f} s old; that needs a longer --for"
                    )
                wait_s = self._left_s + self._all_ages_s
            else:
                wait_s = min(self._left_s - LAST_S, self._all_ages_s)
            is_age_known = self._knows_ages and retest.session_age_s is not None
            retest.ends_wall = self._began_wall + wait_s
            retest.recovers_wall = self._began_wall + min(wait_s, age_s + SHOWN_S if is_age_known else inf)
            self._memory.retests[failure.id] = retest

    def _note_ages(self, changed: IncidentChanged) -> None:
        for failure in _open_records(changed.incident):
            age_s = max(failure.onset_wall - self._began_wall, 0.0)
            retest = self._memory.retests.setdefault(failure.id, Retest(age_s))
            if failure.outages or Kind.UNCONNECTABLE in failure.kinds:
                retest.session_age_s = 0.0  # new sessions fail too
            elif (failed_s := (failure.last_failure_wall or 0.0) - self._began_wall) > 0:
                retest.session_age_s = min(
                    failed_s, inf if retest.session_age_s is None else retest.session_age_s
                )


def _open_records(incident: Incident) -> list[FailureRecord]:
    """Return the failures that a judge tests for their end: that of each function, and of each shard."""
    return [*incident.open_parts, *(one for one in incident.by_shard if one.resolved_wall is None)]


def _spares_new_sessions(failure: FailureRecord) -> bool:
    return any(("session", "old") in place for place in failure.scope.places)
