"""The `SymptomEnd` of the alarm `undelivered`, which counts each heartbeat once for the recovery.

For example, one heartbeat goes to three receivers on *deciding* routes, those where the failure was. Each
delivery is `EXPECTED` at first. Two arrive. The third becomes `OVERDUE`, which restarts the time without a
failure at once, and later `MISSED`. Only now does the heartbeat count, as one failed trial. If all three are
`EXCUSED`, it does not count.
"""

from dataclasses import dataclass, field
from math import inf

from canary.events import HeartbeatId, Kind, Route
from canary.judge.incident.ending.deciding_trials import DecidingTrials
from canary.judge.incident.ending.recovery import Recovery
from canary.judge.incident.ending.symptom_end import SymptomEnd
from canary.judge.incident.trial_counts import TrialCounts
from canary.judge.record.trial_record import ARRIVED, EXCUSED, EXPECTED, MISSED, OVERDUE, TrialRecord

CUT_SHORT_S = 6.0
"""An excused heartbeat that was due up to this long after the last failure extends the failure's duration.

A rollback ends the sessions of a node before the deadline of its last heartbeats. These are then excused,
although they were missing too. They count in no rate."""

OVERTAKEN_S = 1.0
"""A heartbeat may be missing if one that was due this much later has arrived."""


@dataclass(slots=True, eq=False)
class _AwaitedHeartbeat:
    """Collects the results of one heartbeat on its deciding routes, so that it counts once."""

    due_at: float
    pending: set[Route] = field(default_factory=set)
    """The routes without a result yet."""
    arrived: bool = False
    missed: bool = False
    is_shared: bool = False
    """True if one of these routes is at the place of another incident."""

    def settle(self, record: TrialRecord, is_deciding: bool) -> None:
        """Take the final result of one delivery. It counts only if it is still deciding."""
        if record.route not in self.pending:
            return
        self.pending.remove(record.route)
        if is_deciding and record.live is ARRIVED:
            self.arrived = True
        elif is_deciding and record.live is MISSED:
            self.missed = True


class UndeliveredEnd(SymptomEnd):
    def __init__(self, recovery: Recovery, counts: TrialCounts, deciding: DecidingTrials) -> None:
        super().__init__(Kind.UNDELIVERED, recovery, counts, deciding)
        self._under_way: dict[HeartbeatId, _AwaitedHeartbeat] = {}
        """The heartbeats that are under way on deciding routes."""
        self._arrived_at = -inf
        """When the last heartbeat that has arrived on a deciding route was due."""

    def note(self, trial: TrialRecord, had_failed: bool | None, failed: bool | None) -> None:
        assert trial.heartbeat is not None
        is_deciding = self._deciding.include(trial)
        if is_deciding:  # update the times at once
            if trial.live in (OVERDUE, MISSED):
                # The quiet time begins when the last missing heartbeat was due: all later ones arrived, or
                # may still arrive.
                self.recovery.restart_quiet_time(trial.due_at)
            elif trial.live is ARRIVED:
                self._arrived_at = max(self._arrived_at, trial.due_at)
            elif trial.live is EXCUSED:
                self._note_excused(trial.due_at)

        # Count the heartbeat when the last of its deliveries has a result.
        heartbeat = self._under_way.get(trial.heartbeat)
        if is_deciding and trial.live is EXPECTED:
            if heartbeat is None:
                heartbeat = self._under_way[trial.heartbeat] = _AwaitedHeartbeat(trial.due_at)
            heartbeat.pending.add(trial.route)
            heartbeat.is_shared |= self._counts.is_shared(trial)
        elif heartbeat and trial.over:  # this delivery has arrived, was missed or is excused
            heartbeat.settle(trial, is_deciding)
            if not heartbeat.pending:
                del self._under_way[trial.heartbeat]
                if heartbeat.missed or heartbeat.arrived:
                    self.recovery.add_result(heartbeat.missed)

    def _note_excused(self, due_at: float) -> None:
        """Extend the duration to an excused delivery, if it was due soon after the last failure."""
        if due_at > self.recovery.failed_at + CUT_SHORT_S:
            return
        last_at = self.last_failure_at()
        has_arrived_since = self._arrived_at >= last_at
        if not has_arrived_since and due_at <= last_at + CUT_SHORT_S:
            self._extended_to_at = max(self._extended_to_at, due_at)

    def _is_awaited(self) -> bool:
        # A heartbeat is probably missing if a later one has arrived already. One that another incident may
        # have delayed is left out.
        own = (heartbeat for heartbeat in self._under_way.values() if not heartbeat.is_shared)
        return any(heartbeat.due_at < self._arrived_at - OVERTAKEN_S for heartbeat in own)
