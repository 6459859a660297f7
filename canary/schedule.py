"""What makes one `canary run --for` a part of a long watch: its times, and the settings that follow."""

from dataclasses import dataclass, replace

from canary.config import Alerts
from canary.config.records import ALERT_EXPIRES_S
from canary.events.fleet_memory import FleetMemory
from canary.plan import Plan

USUAL_GAP_S = 900.0
"""The time between two starts in the files of `deploy/`. It is assumed unless a longer one was measured."""

MISSED_RUNS_MAX = 2
"""An alert outlasts so many dropped runs in a row. GitHub Actions delays and drops runs under load."""

GAP_MAX_S = 2 * 3600.0
"""Runs that are further apart are probably started by hand, and the next one may never come."""


@dataclass(slots=True)
class ScheduledRun:
    """One run with a time limit. After a reload, the next agent gets the same object."""

    began_at: float
    for_s: float
    gap_s: float | None = None
    """The time since the start of the run before. None if the journal has none, and so may not be kept."""
    _is_noted: bool = False

    def note_start(self, memory: FleetMemory, wall: float) -> None:
        """Set `gap_s` from `memory`, and store this run there. Further calls do nothing."""
        if not self._is_noted:
            self.gap_s = None if memory.scheduled_wall is None else wall - memory.scheduled_wall
            memory.scheduled_wall, self._is_noted = wall, True

    @property
    def ends_at(self) -> float:
        return self.began_at + self.for_s

    def keeps_sessions(self, plan: Plan) -> bool:
        """Return True if the run is too short for regular renewals.

        Sessions then reach the same age in every run, so that each run repeats the test of the one before.
        """
        return self.for_s <= plan.config.heartbeat.renew_s

    def able_to_resolve(self, plan: Plan) -> Plan:
        """Return the plan with a `resolve_hold` that ends within the run."""
        detection = plan.config.detection
        shorter = replace(detection, resolve_hold_s=min(detection.resolve_hold_s, self.for_s / 2))
        return replace(plan, config=replace(plan.config, detection=shorter))

    def lasting_until_next_run(self, alerts: Alerts) -> Alerts:
        """Return the settings with a default of `expires` that outlasts the pause after this run."""
        gap_s = min((1 + MISSED_RUNS_MAX) * max(self.gap_s or 0.0, USUAL_GAP_S), GAP_MAX_S)
        destinations = tuple(
            replace(one, expires_s=gap_s + ALERT_EXPIRES_S) if one.expires_s is None else one
            for one in alerts.destinations
        )
        return replace(alerts, destinations=destinations)
