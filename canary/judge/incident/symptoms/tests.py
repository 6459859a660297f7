"""The record of tests, which is the input of each pass.

`SharedTests` has what all open failures of the heartbeats, or of one function, read. `FailureTests` has what
belongs to one of them: a `AlarmTally` for each kind of alarm. Trials and alarms change this record, and a
pass only reads it.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from math import inf

from canary.config import Detection, Heartbeats
from canary.events import ASPECTS, Alarm, Aspect, FailureRecord, IncidentId, Kind, Live, Tried
from canary.events.fleet_memory import Retest
from canary.judge.incident.symptoms.naming import LookupResults
from canary.judge.incident.symptoms.tally import AlarmTally
from canary.judge.place.controls import SAME_TIME_S
from canary.judge.place.network import Paths
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.record.history import TrialChange, TrialHistory
from canary.judge.record.trial_record import ARRIVED
from canary.judge.share.measure import ShareSources
from canary.judge.timeline import Timeline, absences

HANGING_S = 10.0
"""The onset of lost sessions is searched this far before their end, among the heartbeats that they have
missed."""

DELIVERY_ASPECTS = (Aspect.LIVE, Aspect.SEND, Aspect.SESSION)
"""Only their failures show that a shard delivers nothing. A read can fail after a run's last heartbeat."""


@dataclass(slots=True, kw_only=True)
class SharedTests:
    """What all open failures of the heartbeats, or of one function, read. `Diagnosis` keeps it up to date."""

    heartbeats: Heartbeats
    detection: Detection
    timeline: Timeline
    fleet_timeline: Timeline
    """That of the heartbeats, also if the trials are probes. It shows rollouts."""
    history: TrialHistory
    lookups: LookupResults
    paths: Paths
    sources: ShareSources
    retests: Mapping[IncidentId, Retest]
    """How long this run must test the failures of earlier ones. See `journal/resuming/retests.py`."""
    region_of: Mapping[str, str]
    """For each remote shard, the region from which this agent connects to it."""
    is_of_probes: bool
    has_extra_trials: Callable[[], bool]
    """Returns whether further trials are made during an incident."""
    failed_calls: FailedCalls = field(init=False)

    def __post_init__(self) -> None:
        shards = {canary.shard for canary in self.timeline.canaries.values()}
        self.failed_calls = FailedCalls(self.history.calls, self.timeline, self.unjudged_s(shards))

    def period_s(self, shards: Collection[str]) -> float:
        """Return the longest time between two heartbeats through one node of these shards.

        That is more than the configured period if the canaries send in rotation: see `periods_per_send`.
        """
        return self.heartbeats.slowest(shards).period_s * self.timeline.periods_per_send(shards)

    def session_down_s(self, shards: Collection[str]) -> float:
        """Return how long a canary of these shards may be without a session before that is a failure."""
        return max((self.timeline.restart_s[shard] for shard in shards), default=0.0)

    def unjudged_s(self, shards: Collection[str]) -> float:
        """Return how long a canary without a session may raise no alarm, as its node may be restarting."""
        return self.session_down_s(shards) + 5 * self.period_s(shards)

    def before_onset(self, alarm: Alarm) -> float:
        """Return a time just before the onset, so that rounding does not exclude the first failure."""
        return alarm.onset_at - self.period_s([alarm.shard]) / 1000

    def last_call(self, shard: str, aspect: Aspect) -> Tried | None:
        """Return the last call of a member that has a session. Those of the others count as lost sessions."""
        timeline = self.timeline
        calls = reversed(self.history.calls[shard, aspect])
        return next(
            (one for one in calls if timeline.session(one.canary) and timeline.canaries[one.canary].member),
            None,
        )

    def silent_since(self, alarm: Alarm) -> float:
        """Return since when the canaries of an alarm `detached` have received nothing.

        A session that hangs is ended only after some seconds, and the heartbeats that it misses are excused.
        """
        sessions = self.history.since(Aspect.SESSION, self.before_onset(alarm))
        receivers = {one.route.receiver for one in sessions if one.failed and one.labels.shard == alarm.shard}
        recent = self.history.since(Aspect.LIVE, alarm.onset_at - HANGING_S)
        deliveries = [
            one for one in recent if one.due_at < alarm.onset_at and one.route.receiver in receivers
        ]
        arrived_at = max((one.due_at for one in deliveries if one.live is Live.ARRIVED), default=-inf)
        times_at = [one.due_at for one in deliveries if one.live is Live.EXCUSED and one.due_at > arrived_at]

        # The loss of the session may itself be the onset. The alarm has a later time, because the trial of a
        # session is due only at the end of its period, or after `session_down`.
        shards = [alarm.shard]
        lost_at = max(absences.absent_since(self.timeline, shards).values(), default=-inf)
        if lost_at > alarm.onset_at - self.period_s(shards) - self.session_down_s(shards):
            times_at.append(lost_at)
        return min([*times_at, alarm.onset_at])


class FailureTests:
    """The record of one open failure.

    Args:
        first: its record without any alarm, or the one with which an earlier run has left it open.
        doublings: how often the hold time is doubled, because the failure has returned.
    """

    def __init__(self, shared: SharedTests, first: FailureRecord, doublings: int) -> None:
        self.shared = shared
        self.first = first
        self.doublings = doublings
        self.detection = shared.detection
        self.wall_offset_s = shared.timeline.wall_offset_s
        self.carried_failure_wall = (first.last_failure_wall or first.counted_wall) if first.shards else -inf
        """The last failure of an earlier run."""
        self.tallies: dict[Kind, AlarmTally] = {}
        """By the kind of the alarm that began each."""
        self.shards = first.shards
        """The shards of the tallies, in the order of their alarms."""
        self.is_ticket = first.is_ticket
        self.period_s = shared.period_s(self.shards)
        self.delivered_at: dict[str, float] = {}
        """For each shard, when the last heartbeat that has arrived was due."""
        self.silent_from_at = -inf
        """When a shard last stopped delivering anything. A partial failure has then become total, which the
        rates of single routes would need several periods to show."""
        self._gap_s = 0.0
        """The longest time so far between two arrivals on a shard. A silence must be twice as long."""

    def add_alarm(self, alarm: Alarm) -> None:
        """Add an alarm to the tally of its kind, which must exist."""
        shared, tally = self.shared, self.tallies[alarm.kind]
        began_at = shared.silent_since(alarm) if alarm.kind is Kind.DETACHED else alarm.onset_at
        tally.add_alarm(alarm, began_at, shared.before_onset(alarm), list(shared.history.of(tally.source)))
        # `late` means slow arrivals within the deadline. One that misses it raises `undelivered`, and pages.
        self.is_ticket = alarm.kind is Kind.LATE and (self.is_ticket or not self.shards)
        self.shards = tuple(dict.fromkeys([*self.shards, alarm.shard]))

    def note(self, change: TrialChange) -> None:
        aspect, before, after = change
        if after.live is ARRIVED and (shard := after.labels.shard) in self.shards:
            last_at = self.delivered_at.get(shard, after.due_at)
            self.delivered_at[shard] = max(last_at, after.due_at)
            self._gap_s = max(self._gap_s, after.due_at - last_at)
        for tally in self.tallies.values():
            if tally.source is aspect:
                tally.note(before, after)

    def close_round(self) -> None:
        """Prepare a pass that locates the symptoms again: mark what is new since the last such pass."""
        self.period_s = self.shared.period_s(self.shards)
        for tally in self.tallies.values():
            tally.has_news = tally.counts.take_news()
        of_delivery = [tally for tally in self.tallies.values() if ASPECTS[tally.alarm] in DELIVERY_ASPECTS]
        failed_at = max((tally.counts.newest_at for tally in of_delivery), default=-inf)
        for delivered_at in self.delivered_at.values():
            if failed_at > delivered_at + max(self.period_s, 2 * self._gap_s) + SAME_TIME_S:
                self.silent_from_at = max(self.silent_from_at, delivered_at + SAME_TIME_S)

    @property
    def retest(self) -> Retest | None:
        return self.shared.retests.get(self.first.id)

    @property
    def retest_ends_at(self) -> float:
        """When this run will have repeated the failed test of an earlier one. -inf if it need not."""
        return self.retest.ends_wall - self.wall_offset_s if self.retest else -inf

    def has_young_sessions(self, now: float) -> bool:
        """Return True if the sessions of this run may still be too young to show the failure."""
        return self.retest is not None and now + self.wall_offset_s < self.retest.recovers_wall
