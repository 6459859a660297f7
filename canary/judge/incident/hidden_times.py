"""Finds where a failure has lasted longer, or may have, than from its first failed trial to its last.

* A session that hangs is ended only after some seconds. `silent_since` finds the earlier onset.
* Nothing is tested during a stall, or on a node without a canary. `with_hidden_times` marks the record.
"""

from collections.abc import Collection
from math import inf

from msgspec.structs import replace

from canary.events import Alarm, Aspect, FailureRecord, Live
from canary.judge.incident.timing import TrialTiming
from canary.judge.record.history import TrialHistory
from canary.judge.record.stalls import hide_end, hide_onset
from canary.judge.timeline import Timeline, absences

HANGING_S = 10.0
"""The onset of lost sessions is searched this far before their end, among the heartbeats that they have
missed."""


def silent_since(alarm: Alarm, history: TrialHistory, timing: TrialTiming) -> float:
    """Return since when the canaries of an alarm `detached` have received nothing."""
    silent_times = _excused_since_last_arrival(alarm, history, timing)
    # The loss of the session may itself be the onset. The alarm has a later time, because the trial of a
    # session is due only at the end of its period, or after `session_down`.
    lost_at = last_detached_at(timing.timeline, [alarm.shard])
    if lost_at > alarm.onset_at - timing.period_s([alarm.shard]) - timing.session_down_s([alarm.shard]):
        silent_times.append(lost_at)
    return min(silent_times, default=alarm.onset_at)


def _excused_since_last_arrival(alarm: Alarm, history: TrialHistory, timing: TrialTiming) -> list[float]:
    """Return when the heartbeats were due that the lost sessions missed while they hung."""
    sessions = history.since(Aspect.SESSION, timing.before_onset(alarm))
    lost = [trial for trial in sessions if trial.failed and trial.labels.shard == alarm.shard]
    receivers = {trial.route.receiver for trial in lost}
    recent = history.since(Aspect.LIVE, alarm.onset_at - HANGING_S)
    earlier = [trial for trial in recent if trial.due_at < alarm.onset_at]
    deliveries = [trial for trial in earlier if trial.route.receiver in receivers]
    arrived_at = max((trial.due_at for trial in deliveries if trial.live is Live.ARRIVED), default=-inf)
    excused_times = [trial.due_at for trial in deliveries if trial.live is Live.EXCUSED]
    return [due_at for due_at in excused_times if due_at > arrived_at]


def last_detached_at(timeline: Timeline, shards: Collection[str]) -> float:
    """Return when the last of the canaries that have no session now lost it. -inf if all have one."""
    return max(absences.absent_since(timeline, shards).values(), default=-inf)


def with_hidden_times(
    failure: FailureRecord, history: TrialHistory, timing: TrialTiming, wall_offset_s: float
) -> FailureRecord:
    """Mark the record if it may have begun earlier or ended later, because nothing was tested then.

    A mark stays once it is set, because the history forgets old stalls. A relapse clears that of the end.
    """
    was_unwatched = hide_onset(history.stalls, failure.onset_wall - wall_offset_s)
    period_s = timing.period_s(failure.shards)
    if was_unwatched or absences.were_just_reached(timing.timeline, failure, period_s):
        failure = replace(failure, may_be_older=True)
    if failure.ended_wall is None:
        return replace(failure, may_have_ended_later=False)
    deadline_s = timing.heartbeats.slowest(failure.shards).deadline_s
    is_hidden = hide_end(history.stalls, failure.ended_wall - wall_offset_s, deadline_s)
    return replace(failure, may_have_ended_later=failure.may_have_ended_later or is_hidden)
