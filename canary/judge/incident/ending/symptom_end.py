"""Passes the results of one kind of failure to its `Recovery`, and dates its last failure.

A *trial* is the result of one test. It is *deciding* if it was made where the failure was
(`deciding_trials.py`). `Recovery.add_result` counts one result, and `Recovery.restart_quiet_time` restarts
the time without a failure. `Recovery.clean` is the number of successes since the last failure. What counts as
one result depends on the alarm:

    `UndeliveredEnd`   `undelivered`   a heartbeat on all its deciding routes; see `undelivered_end.py`
    `UnmeasuredEnd`    `unmeasured`    a trial that could be judged succeeds, and a time without one fails
    `SymptomEnd`       all others      each deciding trial

The last failure is usually the last deciding trial that has failed. Three things may *extend the duration*
beyond it, although they count in no rate:

* failed calls, which are attempts to connect and reads;
* *stale* lookups, which did not find their heartbeat in store or replay at the first attempt;
* *excused* heartbeats, which are not judged, for example because their receiver's session has ended.

Trials are dated by when they were due, and a time is -inf until it is known.
"""

from collections import deque
from heapq import nlargest
from itertools import pairwise
from math import inf
from operator import attrgetter

from canary.events import ASPECTS, Aspect, Kind
from canary.judge.incident.ending.course import Ending
from canary.judge.incident.ending.deciding_trials import DecidingTrials
from canary.judge.incident.ending.recovery import Recovery
from canary.judge.incident.trial_counts import TrialCounts
from canary.judge.ledger.calls import GAP_MAX_S
from canary.judge.record.failed_calls import FailedCalls
from canary.judge.record.trial_record import TrialRecord, source_of

GIVEN_UP_S = 6.0
"""The agent waits for a hanging trial for at most this long. This limits `Ending.given_up_at`: a failure that
becomes known later, as by a lookup, does not show that the chat failed in the time between."""

STALE_MAX = 50
"""Stale lookups that are kept. Those of one audit window are needed."""

GAPS_KEPT = 20
"""The usual pause between two failures is read from so many of the latest."""


class SymptomEnd:
    """The end of one `Symptom`. Pass each new or changed trial to `note`."""

    def __init__(
        self, alarm: Kind, recovery: Recovery, counts: TrialCounts, deciding: DecidingTrials
    ) -> None:
        self._alarm = alarm
        self._source = source_of(ASPECTS[alarm])
        self.recovery = recovery
        self._counts = counts
        self._deciding = deciding
        self._extended_to_at = -inf
        """The last failed call or excused heartbeat that extends the duration."""
        self._stale_lookups = deque[TrialRecord](maxlen=STALE_MAX)
        """Lookups that were stale during the failure. They extend the duration too. After a repair they find
        their messages, and so never count as `lost` or `unreplayed`."""
        self._ended_at = -inf
        """The last failure, as of the latest call of `ending`."""
        self._given_up_at = -inf
        """When that failure became known."""

    def note(self, trial: TrialRecord, had_failed: bool | None, failed: bool | None) -> None:
        """Take the new record of a trial. The other arguments are what it showed before, and shows now."""
        if failed is None or failed is had_failed:  # no new result
            if not self.recovery.clean:  # the failure goes on
                self.note_if_stale(trial)
        elif self._deciding.include(trial):
            if had_failed is False:  # a message arrives first, and is then found to be altered
                self.recovery.take_back_success()
            self.recovery.add_result(failed)
            if failed:
                self.recovery.restart_quiet_time(trial.due_at)

    def note_if_stale(self, trial: TrialRecord) -> None:
        if self._source is Aspect.LOOK and Kind.STALE in trial.failed:
            self._stale_lookups.append(trial)

    def extend_to_calls(self, calls: FailedCalls, onset_at: float, is_recovering: bool) -> float:
        """Extend a failure of sessions, connecting or reading to its failed calls.

        Return when the first of them was made, or inf.

        A failed call becomes a trial only after half a minute, and is dropped if a restart follows.
        So the trials alone would end the failure too early. A *streak* is a series of failed calls of one
        canary, or for sessions its last time without one. It counts if it overlaps the time of the failed
        trials. For connecting and reading, one that begins up to `GAP_MAX_S` later counts too, until the
        incident is recovering.
        """
        if self._source not in (Aspect.SESSION, Aspect.CONNECT, Aspect.READ):
            return inf
        canaries = {route.receiver for route in self._deciding.routes}
        until_at = self.last_failure_at()
        if self._source is not Aspect.SESSION and not is_recovering:
            until_at += GAP_MAX_S
        streaks = calls.overlapping(self._source, self._deciding.shards, onset_at, until_at)
        streaks = [streak for streak in streaks if streak.canary in canaries]
        for streak in streaks:
            self._extended_to_at = max(self._extended_to_at, streak.last_at)
            self.recovery.restart_quiet_time(streak.last_at)
        return min((streak.first_at for streak in streaks), default=inf)

    def ending(self, rescoped_at: float, now: float) -> Ending:
        """Return how near the failure is to its end. Call it at each evaluation, to date `given_up_at`.

        `rescoped_at` is when the trial was due that last changed the scope.
        """
        until_at = inf
        if self._alarm is Kind.LATE:
            # A single late arrival also occurs in health. It is part of the failure only if it has restarted
            # the recovery or changed the scope.
            until_at = max(self.recovery.failed_at, rescoped_at)
        stale_at = [trial.due_at for trial in self._stale_lookups if self._deciding.include(trial)]
        last_at = max(self.last_failure_at(until_at), self._extended_to_at, *stale_at)
        if last_at != self._ended_at:
            self._ended_at = last_at
            self._given_up_at = min(now, last_at + GIVEN_UP_S)
        return Ending(
            last_failure_at=last_at,
            recovery=self.recovery,
            is_awaited=self._is_awaited(),
            gap_s=self._long_gap_s(),
            given_up_at=self._given_up_at,
            is_sampled=self._source is Aspect.LOOK,
        )

    def quiet_s_if_over(self, now: float, hold_s: float) -> float | None:
        """Return the seconds since the last failure if it is over, or else None."""
        return self.recovery.quiet_s_if_over(now, hold_s)

    def last_failure_at(self, until_at: float = inf) -> float:
        """Return when the last failed deciding trial up to `until_at` was due, or -inf."""
        for trial in sorted(self._counts.failures, key=attrgetter("due_at"), reverse=True):
            if trial.due_at <= until_at and self._deciding.include(trial):
                return trial.due_at
        return -inf

    def _is_awaited(self) -> bool:
        """Return True while a trial has probably failed, but has no final result yet."""
        return False

    def _long_gap_s(self) -> float:
        # The second longest of the latest gaps. The longest one may be the pause before a relapse.
        latest_at = self._counts.failure_times()[-GAPS_KEPT:]
        gaps_s = [later - earlier for earlier, later in pairwise(latest_at)]
        return min(nlargest(2, gaps_s), default=0.0)


class UnmeasuredEnd(SymptomEnd):
    """The end of the alarm `unmeasured`, whose failure is that no trial can be judged.

    The shard may have no trials that could fail. So `gap_max_s` without a judged trial counts as a failure.
    """

    def __init__(
        self, recovery: Recovery, counts: TrialCounts, deciding: DecidingTrials, gap_max_s: float
    ) -> None:
        super().__init__(Kind.UNMEASURED, recovery, counts, deciding)
        self._gap_max_s = gap_max_s
        self._measured_at = -inf
        """When a trial could last be judged."""
        self._unmeasured_at = -inf
        """Until when none could."""

    def note(self, trial: TrialRecord, had_failed: bool | None, failed: bool | None) -> None:
        is_newly_judged = failed is False and had_failed is not False
        if is_newly_judged and trial.labels.shard in self._deciding.shards:
            self._measured_at = trial.due_at
            self.recovery.add_result(failed=False)

    def ending(self, rescoped_at: float, now: float) -> Ending:
        if not self.recovery.clean:  # the failure lasts until a trial is judged
            self._unmeasured_at = now
        return Ending(self._unmeasured_at, self.recovery)

    def quiet_s_if_over(self, now: float, hold_s: float) -> float | None:
        if now >= self._measured_at + self._gap_max_s:
            self.recovery.add_result(failed=True)
            self.recovery.restart_quiet_time(now)
        return super().quiet_s_if_over(now, hold_s)
