"""Continues the test of a failure's end from one run of the agent to the next.

A scheduled run is short. It may have too few trials to resolve an incident, and its sessions may be too young
to show the failure. So the fleet stores a `Retest` for each open incident, with the clean trials so far, and
with the times from which the present run may report a recovery and a resolution.
"""

from collections.abc import Mapping
from math import inf

from canary.events import IncidentId
from canary.events.fleet_memory import Retest
from canary.judge.incident.open_incident import OpenIncident

CLEAN_MAX = 100_000
"""More clean trials than any failure needs for its end."""


class Retests:
    """The tests of the failures that earlier runs have left open.

    `planned` is `FleetMemory.retests`, and is updated in place. `journal/resuming/retests.py` has set its
    times at the start. At each evaluation, `Stages` calls `add_up` for each incident.
    """

    def __init__(self, planned: Mapping[IncidentId, Retest], wall_offset_s: float) -> None:
        self._planned = planned
        self._wall_offset_s = wall_offset_s
        self._uncounted = {name: min(retest.clean, CLEAN_MAX) for name, retest in planned.items()}
        """The clean trials of earlier runs that this run has not added to its own yet."""

    def ends_at(self, incident: OpenIncident) -> float:
        """Return when this run will have repeated the test that has failed, or -inf if it need not."""
        retest = self._planned.get(incident.failure.id)
        return retest.ends_wall - self._wall_offset_s if retest else -inf

    def is_under_way(self, incident: OpenIncident, now: float) -> bool:
        return now < self.ends_at(incident)

    def has_young_sessions(self, incident: OpenIncident, now: float) -> bool:
        """Return True if the sessions of this run may still be too young to show the failure."""
        retest = self._planned.get(incident.failure.id)
        return retest is not None and now + self._wall_offset_s < retest.recovers_wall

    def add_up(self, incident: OpenIncident, now: float) -> None:
        """Add the clean trials of earlier runs to those of this one, and store the sum for the next run.

        The end of a small loss needs the trials of several runs. The earlier ones are added once this run has
        a clean trial of its own, and not at all if the failure has returned.
        """
        retest = self._planned.get(incident.failure.id)
        if retest is None:
            return
        endings = [symptom.ending(now) for symptom in incident.symptoms.values()]
        has_failed_in_this_run = any(ending.last_failure_at > -inf for ending in endings)
        if has_failed_in_this_run:
            retest.clean = min(ending.recovery.clean for ending in endings)
            return
        recovery = endings[0].recovery  # a run continues only one kind of failure
        if recovery.clean:
            for _ in range(self._uncounted.pop(incident.failure.id, 0)):
                recovery.add_result(failed=False)
            retest.clean = recovery.clean
