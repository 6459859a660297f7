"""The times that follow from how often the canaries of some shards make their trials."""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from canary.config import Heartbeats
from canary.events import Alarm
from canary.judge.incident.ending.course import TrialSchedule
from canary.judge.timeline import Timeline


@dataclass(frozen=True, slots=True)
class TrialTiming:
    """The timing of heartbeats, or of the probes of one function. Periods may change with the `timeline`."""

    heartbeats: Heartbeats
    timeline: Timeline
    has_extra_trials: Callable[[], bool]
    """Returns whether further trials are made during an incident."""

    def period_s(self, shards: Collection[str]) -> float:
        """Return the longest time between two heartbeats through one node of these shards.

        That is more than the configured period if the canaries send in rotation: see `periods_per_send`.
        """
        return self.heartbeats.slowest(shards).period_s * self.timeline.periods_per_send(shards)

    def session_down_s(self, shards: Collection[str]) -> float:
        """Return how long a canary of these shards may be without a session before that is a failure."""
        return max((self.timeline.restart_s[shard] for shard in shards), default=0.0)

    def schedule(self, shards: Collection[str]) -> TrialSchedule:
        return TrialSchedule(self.period_s(shards), self.has_extra_trials)

    def unjudged_s(self, shards: Collection[str]) -> float:
        """Return how long a canary without a session may raise no alarm, as its node may be restarting."""
        return self.session_down_s(shards) + 5 * self.period_s(shards)

    def before_onset(self, alarm: Alarm) -> float:
        """Return a time just before the onset, so that rounding does not exclude the first failure."""
        return alarm.onset_at - self.period_s([alarm.shard]) / 1000
