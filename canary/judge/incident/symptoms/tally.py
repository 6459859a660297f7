"""The record of the tests for one kind of alarm of an open failure.

A `AlarmTally` counts each trial twice:

    counts     by route and labels (`counts.py`). The place and the name of the symptom follow from these
    recovery   as a success or a failure (`recovery.py`), if it is *deciding*: made where the failure was

What counts as one result for the recovery depends on the alarm:

    `UndeliveredTally`   `undelivered`   a heartbeat on all its deciding routes
    `UnmeasuredTally`    `unmeasured`    a trial that could be judged. A time without one fails (`count.py`)
    `AlarmTally`              all others      each deciding trial

After each pass, `deciding` and `recovery` are set to those of its answer. Trials are dated by when they were
due, and a time is -inf until it is known.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from canary.bounded import put_bounded
from canary.config import Detection
from canary.events import (
    ASPECTS,
    Alarm,
    Aspect,
    CanaryName,
    Conjunction,
    HeartbeatId,
    Kind,
    Labels,
    Oracle,
    Route,
)
from canary.judge.incident.symptoms.counts import CELLS_MAX, TrialCounts
from canary.judge.incident.symptoms.recovery import Recovery, tolerated_share
from canary.judge.place.pod_paths import PodPath
from canary.judge.record.trial_record import (
    ARRIVED,
    EXCUSED,
    EXPECTED,
    MISSED,
    OVERDUE,
    TrialRecord,
    source_of,
)

NOUNS = {
    Aspect.LIVE: "outcomes",
    Aspect.ARRIVAL: "arrivals",
    Aspect.SEND: "sends",
    Aspect.LOOK: "lookups",
    Aspect.SESSION: "session checks",
    Aspect.LEAK: "leak checks",
    Aspect.CONNECT: "attempts to connect",
    Aspect.READ: "reads",
}
"""What the trials of an aspect are called in reasons."""

STALE_MAX = 50
"""Stale lookups that are kept. Those of one audit window are needed."""

PLACES_MAX = 100
"""Places that are kept for a failure that spreads. A shard may report new node names without end."""

CUT_SHORT_S = 6.0
"""An excused heartbeat that was due up to this long after the last failure extends the failure's duration.

A rollback ends the sessions of a node before the deadline of its last heartbeats. These are then excused,
although they were missing too. They count in no rate."""

OVERTAKEN_S = 1.0
"""A heartbeat may be missing if one that was due this much later has arrived."""


class DecidingTrials(Struct, frozen=True, gc=False):
    """Selects the trials that decide whether one kind of failure is over.

    If node b has stopped delivering, arrivals from node a prove nothing. So usually only the trials on the
    `routes` decide that have failed inside the scope. The other fields are the exceptions.
    """

    shards: frozenset[str] = frozenset()
    routes: frozenset[Route] = frozenset()
    are_balanced_calls: bool = False
    """Behind a load balancer all calls decide, because any of them may reach the faulty node."""
    paths: Mapping[str, Sequence[PodPath]] = {}
    """By shard, the ways between pods that have failed. If any have, only successes on them count."""
    senders: frozenset[CanaryName] = frozenset()
    receivers: frozenset[CanaryName] = frozenset()
    """For a failure of lookups, all routes of these senders and receivers decide as well."""

    def include(self, trial: TrialRecord, is_success: bool) -> bool:
        if self.are_balanced_calls:
            return trial.labels.shard in self.shards
        if paths := self.paths.get(trial.labels.shard):
            if any(path.is_taken_by(trial.labels) for path in paths):
                return True
            if is_success:  # a success between other pods proves nothing
                return False
        route = trial.route
        if route in self.routes or route.sender in self.senders or route.receiver in self.receivers:
            return True
        # If no single route is affected, all trials of the shard count.
        return not self.routes and trial.labels.shard in self.shards


class AlarmTally:
    """Counts the trials from `since` on, which is -inf for a failure of an earlier run.

    `loss` is the failure rate that such a run has found. Pass each new or changed trial to `note`.
    """

    def __init__(self, alarm: Kind, detection: Detection, since: float, loss: float = 0.0) -> None:
        self.alarm = alarm
        self.source = source_of(ASPECTS[alarm])
        """Which trials test it, such as the deliveries, the sends or the lookups."""
        self.tolerated = tolerated_share(alarm, detection)
        """Share of trials, 0 to 1, that fail on a healthy shard."""
        self.counts = TrialCounts(alarm, since)
        self.has_news = False
        """True if the count of failed trials has changed since the symptom was last located."""

        # The alarms
        self.shards = set[str]()
        self.onset_at = -inf if since == -inf else inf
        """The earliest onset of an alarm. -inf if it was in an earlier run."""
        self.began_at = inf
        """The first failure in this run that belongs to this incident."""
        self.paged_at = -inf
        self.taken_over = deque[Conjunction](maxlen=PLACES_MAX)
        """The places of the faults that other incidents have handed over."""
        self.ceded_at = -inf
        """The onset of the last fault that it has handed over to another incident."""

        # The end
        self.deciding = DecidingTrials()
        # Some messages are late on a healthy shard too. A heartbeat is looked up in store and replay.
        per_message = len(Oracle) if self.source is Aspect.LOOK else 1
        self.recovery = Recovery(self.tolerated, loss, alarm is not Kind.LATE, per_message)
        self.is_tested_elsewhere = False
        """True while successes do not count, because the place of the failure is about to be tested."""
        self.worked_at: dict[Labels, float] = {}
        """For each combination of labels, the last deciding trial that has succeeded."""
        self.lasted_until_at = -inf
        """The last excused heartbeat that extends the duration."""
        self.stale_lookups = deque[TrialRecord](maxlen=STALE_MAX)
        """Lookups that found nothing at first. They extend the duration too. After a repair they find their
        messages, and so never count as `lost` or `unreplayed`."""

    def add_alarm(self, alarm: Alarm, began_at: float, since: float, past: Iterable[TrialRecord]) -> None:
        """Record that this failure has raised an alarm on a shard.

        `past` are the recent trials of all shards. Those of this shard count from `since` on, so that earlier
        successes do not lower the failure rate.
        """
        self.counts.begin_on(alarm.shard, since, past)
        self.shards.add(alarm.shard)
        self.onset_at = min(self.onset_at, alarm.onset_at)
        self.began_at = min(self.began_at, began_at)
        self.paged_at = alarm.at
        self.deciding = replace(self.deciding, routes=self.deciding.routes.union(alarm.routes))
        self.recovery = self.recovery.after_alarm(alarm)

    def recall(self, past: Iterable[TrialRecord]) -> None:
        """Count the trials that were made before this tally was created."""
        for trial in past:
            self.counts.count(trial, +1)
            self._note_if_stale(trial)

    def note(self, before: TrialRecord | None, after: TrialRecord) -> None:
        """Count the new record of a trial. `before` is its previous record, or None if the trial is new."""
        # Both are None while the trial shows neither a failure nor a success.
        had_failed = before.shows(self.alarm) if before else None
        failed = after.shows(self.alarm)
        # A changed result, or changed labels such as the accepting node, moves the trial between the counts.
        if before is None or had_failed is not failed or before.labels != after.labels:
            if before and had_failed is not None:
                self.counts.count(before, -1)
            if failed is not None:
                self.counts.count(after, +1)
        self._note_result(after, had_failed, failed)

    def is_deciding(self, trial: TrialRecord, deciding: DecidingTrials) -> bool:
        # At the place of another incident, a failure may have that cause. A success there counts for both.
        failed = trial.shows(self.alarm)
        return not (failed and self.counts.is_shared(trial)) and deciding.include(trial, failed is False)

    def last_failure_at(self, deciding: DecidingTrials, until_at: float = inf) -> float:
        """Return when the last failed deciding trial up to `until_at` was due, or -inf."""
        for trial in sorted(self.counts.failures, key=attrgetter("due_at"), reverse=True):
            if trial.due_at <= until_at and self.is_deciding(trial, deciding):
                return trial.due_at
        return -inf

    @property
    def is_awaited(self) -> bool:
        """True while a trial has probably failed, but has no final result yet."""
        return False

    def _note_result(self, trial: TrialRecord, had_failed: bool | None, failed: bool | None) -> None:
        if failed is None or failed is had_failed:  # no new result
            if not self.recovery.clean:  # the failure goes on
                self._note_if_stale(trial)
        elif not self.is_deciding(trial, self.deciding):
            return
        elif failed:  # a message may arrive first, and then be found to be altered
            self.recovery = self.recovery.after_failure(was_clean=had_failed is False).quiet_from(
                trial.due_at
            )
        else:
            self.recovery = self.recovery.after_success()
            self._note_success(trial)

    def _note_success(self, trial: TrialRecord) -> None:
        if trial.due_at > self.worked_at.get(trial.labels, -inf):
            put_bounded(self.worked_at, trial.labels, trial.due_at, CELLS_MAX)

    def _note_if_stale(self, trial: TrialRecord) -> None:
        if self.source is Aspect.LOOK and Kind.STALE in trial.failed:
            self.stale_lookups.append(trial)


class UnmeasuredTally(AlarmTally):
    """For the alarm `unmeasured`, whose failure is that no trial can be judged."""

    measured_at = -inf
    """When a trial could last be judged."""

    def _note_result(self, trial: TrialRecord, had_failed: bool | None, failed: bool | None) -> None:
        is_newly_judged = failed is False and had_failed is not False
        if is_newly_judged and trial.labels.shard in self.shards:
            self.measured_at = trial.due_at
            self.recovery = self.recovery.after_success()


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


class UndeliveredTally(AlarmTally):
    """For the alarm `undelivered`. Each heartbeat counts once for the recovery.

    For example, one heartbeat goes to three receivers on deciding routes. Each delivery is `EXPECTED` at
    first. Two arrive. The third becomes `OVERDUE`, which restarts the time without a failure at once, and
    later `MISSED`. Only now does the heartbeat count, as one failed trial. If all three are `EXCUSED`, it
    does not count.
    """

    def __init__(self, alarm: Kind, detection: Detection, since: float, loss: float = 0.0) -> None:
        super().__init__(alarm, detection, since, loss)
        self._under_way: dict[HeartbeatId, _AwaitedHeartbeat] = {}
        self._arrived_at = -inf
        """When the last heartbeat that has arrived on a deciding route was due."""

    @property
    def is_awaited(self) -> bool:
        # A heartbeat is probably missing if a later one has arrived already. One that another incident may
        # have delayed is left out.
        own = (heartbeat for heartbeat in self._under_way.values() if not heartbeat.is_shared)
        return any(heartbeat.due_at < self._arrived_at - OVERTAKEN_S for heartbeat in own)

    def _note_result(self, trial: TrialRecord, had_failed: bool | None, failed: bool | None) -> None:
        assert trial.heartbeat is not None
        is_deciding = self.is_deciding(trial, self.deciding)
        if is_deciding:  # update the times at once
            if trial.live in (OVERDUE, MISSED):
                # The quiet time begins when the last missing heartbeat was due: all later ones arrived, or
                # may still arrive.
                self.recovery = self.recovery.quiet_from(trial.due_at)
            elif trial.live is ARRIVED:
                self._arrived_at = max(self._arrived_at, trial.due_at)
                self._note_success(trial)
            elif trial.live is EXCUSED:
                self._note_excused(trial.due_at)

        # Count the heartbeat when the last of its deliveries has a result.
        heartbeat = self._under_way.get(trial.heartbeat)
        if is_deciding and trial.live is EXPECTED:
            if heartbeat is None:
                heartbeat = self._under_way[trial.heartbeat] = _AwaitedHeartbeat(trial.due_at)
            heartbeat.pending.add(trial.route)
            heartbeat.is_shared |= self.counts.is_shared(trial)
        elif heartbeat and trial.over:  # this delivery has arrived, was missed or is excused
            heartbeat.settle(trial, is_deciding)
            if not heartbeat.pending:
                del self._under_way[trial.heartbeat]
                if heartbeat.missed:
                    self.recovery = self.recovery.after_failure()
                elif heartbeat.arrived:
                    self.recovery = self.recovery.after_success()

    def _note_excused(self, due_at: float) -> None:
        """Extend the duration to an excused delivery, if it was due soon after the last failure."""
        if due_at > self.recovery.quiet_from_at + CUT_SHORT_S:
            return
        last_at = self.last_failure_at(self.deciding)
        has_arrived_since = self._arrived_at >= last_at
        if not has_arrived_since and due_at <= last_at + CUT_SHORT_S:
            self.lasted_until_at = max(self.lasted_until_at, due_at)


def new_tally(alarm: Kind, detection: Detection, since: float, loss: float = 0.0) -> AlarmTally:
    tally_of = {Kind.UNDELIVERED: UndeliveredTally, Kind.UNMEASURED: UnmeasuredTally}.get(alarm, AlarmTally)
    return tally_of(alarm, detection, since, loss)
