"""Decides whether the results that a function has missed are late or missing, and how late."""

from statistics import median

from canary.bounded import put_bounded
from canary.events import Finding, HeartbeatId, Live, Outcome, Route, Settled, Verdict

KEPT = 200
"""The number of missed results that are kept: those of some minutes."""

MARGIN = 1.2
"""A result counts as missing once it is this many times as old as the usual late one."""


class Lateness:
    """The latest results that have missed their deadline."""

    def __init__(self) -> None:
        self._missed: dict[tuple[HeartbeatId, Route], tuple[float, float | None]] = {}
        """When each was due, and the time that it took if it has arrived."""

    def observe(self, finding: Finding) -> None:
        match finding:
            case Outcome(probe, route, Live.MISSED):
                put_bounded(self._missed, (probe, route), (finding.due_at, None), KEPT)
            case Settled(probe, route, Verdict.LATE) if (probe, route) in self._missed:
                due_at, _ = self._missed[probe, route]
                self._missed[probe, route] = due_at, finding.latency_s

    def late_s(self, since_at: float, now: float, known_s: float | None) -> float | None:
        """Return the usual time that the late results since `since_at` have taken. None if most of the results are missing.

        Results that may still arrive are left out. `known_s` is the time that was last reported, perhaps by an earlier run.
        """
        missed = [(due_at, took_s) for due_at, took_s in self._missed.values() if due_at >= since_at]
        late_s = [took_s for _, took_s in missed if took_s is not None]
        usual_s = median(late_s) if late_s else known_s
        if usual_s is None:
            return None
        missing = sum(took_s is None and due_at < now - MARGIN * usual_s for due_at, took_s in missed)
        return usual_s if len(late_s) >= missing else None
