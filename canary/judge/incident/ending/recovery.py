"""Decides whether one kind of failure is over, from the trials where it has failed.

Each `Symptom` of an open incident has one `Recovery`. A *trial* is the result of one test, and is *clean* if
it succeeds. *Loss* means any failure rate, from 0 to 1. The *quiet time* is the time since the last failure,
and the *hold time* is the setting `resolve_hold`.

As clean trials add up, a failure has *stopped*, which lets its incident become recovering. Later it is
*over*, which resolves the incident and needs more proof. There are two ways to be over: the usual one, and
one for *sparse* trials, such as probes, which takes more time and fewer trials.

    clean trials in a row, after a loss of     90 %    20 %     2 %    quiet time
    stopped                                       2      21     228    `STOPPED_S`, which `Course` checks
    over, in the usual way                       28     138    1722    the hold time
    over, with sparse trials                      8      44     459    the hold time and `SPARSE_WAIT_S`
"""

from math import ceil, inf, log
from typing import NamedTuple

from canary.config import Detection
from canary.events import Alarm, Kind
from canary.judge.incident.ending.trial_pace import BURST_S, TrialPace

ODDS_TO_RESOLVE = 1000.0
"""A failure is over when its clean trials are this many times likelier without it than with it."""

SPARSE_WAIT_S, SPARSE_CHANCE = 30.0, 0.01
"""The second way to be over. It needs `SPARSE_WAIT_S` more than the hold time, and a run of clean trials
whose probability would be at most `SPARSE_CHANCE` if the failure went on at half its estimated rate."""

STOPPED_CHANCE, STOPPED_S = 0.01, 5.0
"""A failure has stopped after `STOPPED_S` without a failed trial, and a run of clean trials whose probability
would be at most `STOPPED_CHANCE` if the failure went on at its estimated rate."""

RATE_MAX = 0.9
"""The highest failure rate that this test assumes, so that one clean trial is never enough."""

ALARM_TRIALS = 2
"""In the estimated rate, the rate of the alarm counts as only this number of trials. It is too high on
average, because a run of failures is what raises an alarm."""

LATE_TOLERATED = 0.02
"""Share of late arrivals in health: 1 % exceed the learned q99 by definition, and normal latency may drift to
twice that."""

TRIALS_TOLERATED = 0.001
"""Share of all other trials that may fail in health. For kinds that never fail in health, the exact share
makes no difference."""


def tolerated_share(alarm: Kind, detection: Detection) -> float:
    """Return the share of trials, 0 to 1, that show this kind of failure on a healthy shard."""
    if alarm is Kind.UNDELIVERED:
        return detection.tolerated_loss
    if alarm is Kind.LATE:
        return LATE_TOLERATED
    return TRIALS_TOLERATED


class _WayToEnd(NamedTuple):
    """The failure is over if no trial has failed for `wait_s`, and no clean trials are lacking."""

    wait_s: float
    lacking_trials: int


class _LossEstimate:
    """Estimates the failure rate up to the last failed trial, from the alarms and the results since."""

    def __init__(self, tolerated: float, loss: float) -> None:
        self._tolerated = tolerated
        self.of_alarm = loss
        """The highest rate in an alarm, or that of `override`."""
        self._prior = loss
        """Where the estimate starts: `of_alarm`, or the rate inside the scope if that is higher."""
        self._overriding: float | None = None
        """If set, it is used in place of the estimate."""
        self._failures = 0
        self.trials = 0
        """The number of trials up to the last failed one. With `Recovery.clean`, these are all trials."""

    @property
    def rate(self) -> float:
        """The estimate. It is at least the rate of a healthy shard.

        For example, an alarm at 50 % counts as 1 failure in 2 trials. With 2 more in 8, the result is 3 / 10.
        """
        if self._overriding is not None:
            return max(self._overriding, self._tolerated)
        failures = self._failures + ALARM_TRIALS * self._prior
        return max(failures / (self.trials + ALARM_TRIALS), self._tolerated)

    def note_alarm(self, loss: float) -> None:
        self._prior = self.of_alarm = max(self.of_alarm, loss)

    def note_scope(self, loss: float) -> None:
        self._prior = max(self.of_alarm, loss)

    def override(self, loss: float) -> None:
        self._overriding = self.of_alarm = loss

    def add_failure(self, clean_before: int) -> None:
        """Count a failed trial, and the clean ones since the previous failure."""
        self._failures += 1
        self.trials += clean_before + 1

    def take_back_success(self) -> None:
        self.trials = max(self.trials - 1, self._failures)


class Recovery:
    """Tests whether the clean trials are too many to be luck.

    The usual way to be over is a sequential likelihood-ratio test: "trials fail as rarely as on a healthy
    shard" against "they still fail at `rate_to_refute`". For example, with 0.1 % tolerated and an alarm at
    20 %, that rate is 5 %. A clean trial multiplies the odds by 0.999 / 0.95, so 138 bring them from 1 to
    1000. A failed one multiplies them by 0.001 / 0.05. They never fall below 1, so a long failure needs no
    more proof of its end than a short one.

    All other decisions compare the run of `clean` trials with the estimated failure rate (`_LossEstimate`).

    Args:
        tolerated: the failure rate of a healthy shard.
        loss: the failure rate during the failure.
        strict: if True, every failed trial restarts the quiet time. Use False for kinds that also occur in
            health: a failed trial then does so only if it brings the odds back to 1.
        trials_per_message: how many trials succeed together if one message arrives.
    """

    def __init__(self, tolerated: float, loss: float, strict: bool, trials_per_message: int = 1) -> None:
        self._tolerated = tolerated
        self._strict = strict
        self._trials_per_message = trials_per_message
        self.is_rolled_back = False
        """True if a rollback explains the end, and the trials are rare (`RARE_S` in `course.py`) or are
        samples. `Course` sets it. Fewer sparse trials are then needed."""
        self._loss = _LossEstimate(tolerated, loss)
        self.clean = 0
        """The number of clean trials since the last failed one."""
        self._gaps = 0
        """How often a run of clean trials has ended in a further failure."""
        self._odds = 1.0
        """The likelihood ratio for a healthy shard, from 1 to `ODDS_TO_RESOLVE`."""
        self.failed_at = inf
        """When the quiet time began. Infinite until that is known."""
        self._pace = TrialPace()

    # --- alarms and results ---

    def begin(self, alarm: Alarm) -> None:
        """Start the test again, because the failure has raised an alarm, for example on a further shard."""
        self._loss.note_alarm(alarm.loss)
        self.failed_at = alarm.at
        self.forget_clean_trials()

    def add_result(self, failed: bool) -> None:
        """Count one trial. For a failed one, then call `restart_quiet_time`."""
        if failed:
            self._odds = max(1.0, self._odds * self._tolerated / self.rate_to_refute)
            self._loss.add_failure(clean_before=self.clean)
            if self.clean:
                self._gaps += 1
            self.clean = 0
        else:
            self._odds = min(self._odds * (1 - self._tolerated) / (1 - self.rate_to_refute), ODDS_TO_RESOLVE)
            self.clean += 1

    def restart_quiet_time(self, at: float) -> None:
        """Let the quiet time begin at `at`, unless it begins later already. See `strict` for an exception.

        It is separate from `add_result`, because an overdue heartbeat restarts the time before its result is
        final.
        """
        has_evidence_of_recovery = self._odds != 1.0
        if has_evidence_of_recovery and not self._strict:
            return
        if self.failed_at == inf or at > self.failed_at:
            self.failed_at = at

    def take_back_success(self) -> None:
        """Uncount a clean trial that has turned out to fail, such as an arrival that is then duplicated.

        The odds are not corrected. Pass the failure to `add_result` next, which lowers them.
        """
        if self.clean:
            self.clean -= 1
        else:  # a later failure has moved it into the estimate already
            self._loss.take_back_success()

    # --- corrections, at an evaluation and before the decisions ---

    def forget_clean_trials(self) -> None:
        """Forget the clean trials since the last failed one."""
        self._odds = 1.0
        self.clean = 0

    def note_scope_loss(self, loss: float) -> None:
        """Record the failure rate inside the scope. The rate in an alarm may be that of a wider place."""
        self._loss.note_scope(loss)

    def override_loss(self, loss: float) -> None:
        """Use this failure rate in place of that of the alarm and of the results since."""
        self._loss.override(loss)

    # --- decisions, the weakest first ---

    @property
    def has_paused(self) -> bool:
        """True if the present run of clean trials would be unlikely if the failure went on.

        It is a weaker test than `has_stopped`: it ignores earlier gaps, and one clean trial is enough after a
        total failure. With rare trials, the second one may come much later.
        """
        return (1 - self._loss.rate) ** self.clean <= STOPPED_CHANCE

    @property
    def has_stopped(self) -> bool:
        """True if the failure probably does not go on as it did. It may return, or have become smaller."""
        # A partial loss has many gaps, and one of them may be long by chance. So the n-th gap gets only
        # 1/n^2 of the chance. The sum over all gaps then stays below three times STOPPED_CHANCE.
        needed = self.clean_needed(STOPPED_CHANCE / max(self._gaps, 1) ** 2)
        # The trials of one message succeed together, and one message may be luck.
        return self.clean > self._trials_per_message and self.clean >= needed

    def quiet_s_if_over(self, now: float, hold_s: float) -> float | None:
        """Return the quiet time if the failure is over, or else None.

        If the quiet time has not begun, this call begins it.
        """
        if self.failed_at == inf:  # no alarm or failure has set it, as after a restart of the agent
            self.failed_at = now
        quiet_s = now - self.failed_at
        for way in (self._usual_way(hold_s), self._sparse_way(hold_s)):
            if quiet_s >= way.wait_s and not way.lacking_trials:
                return quiet_s
        return None

    def _usual_way(self, hold_s: float) -> _WayToEnd:
        odds_of_clean_trial = (1 - self._tolerated) / (1 - self.rate_to_refute)
        lacking_trials = ceil(log(ODDS_TO_RESOLVE / self._odds, odds_of_clean_trial))
        return _WayToEnd(hold_s, lacking_trials)

    def _sparse_way(self, hold_s: float) -> _WayToEnd:
        if self.is_rolled_back:
            needed = self.clean_needed(SPARSE_CHANCE)
        else:
            needed = clean_needed(self._loss.rate / 2, SPARSE_CHANCE)
        return _WayToEnd(hold_s + SPARSE_WAIT_S, lacking_trials=max(needed - self.clean, 0))

    @property
    def rate_to_refute(self) -> float:
        """The failure rate that the usual way must rule out."""
        # A quarter of the original rate, because the failure may have become smaller without being over.
        # But well above the healthy rate, because two close rates take very many trials to distinguish.
        return max(self._loss.of_alarm / 4, 5 * self._tolerated)

    @property
    def is_refuted(self) -> bool:
        """True if the clean trials rule out `rate_to_refute`, with odds of `ODDS_TO_RESOLVE`."""
        return self._odds >= ODDS_TO_RESOLVE

    def clean_needed(self, chance: float) -> int:
        """Return the shortest run of clean trials that has at most this chance if the failure goes on."""
        return clean_needed(min(self._loss.rate, RATE_MAX), chance)

    # --- the forecast ---

    def note_time(self, now: float, is_regular: bool = False) -> None:
        """Measure the pace of the trials for `over_at`. Call this about once a second.

        `is_regular` is True if the incident gets no extra trials. The pace during the failure then also holds
        afterwards. Otherwise only the pace of the clean trials is measured.
        """
        if not (self.clean or is_regular):  # the measurement begins anew with the next clean trial
            self._pace = TrialPace(self._loss.trials)
            return
        # A burst is a group of trials close in time. With 0, each call that brings new trials begins one.
        burst_s = BURST_S if is_regular else 0.0
        # A success is known at once, and a failure only at its deadline. So a failure is dated by when it was
        # due. Otherwise its burst would seem to be late.
        last_trial_at = now if self.clean else min(self.failed_at, now)
        self._pace.note(self._loss.trials + self.clean, last_trial_at, burst_s)

    def over_at(self, now: float, hold_s: float, period_s: float) -> float:
        """Estimate when the failure will be over, if the trials keep the pace of their latest bursts."""
        # Without a clean trial, the failure is taken to last until now.
        quiet_at = min(self.failed_at, now) if self.clean else now
        return min(
            max(quiet_at + way.wait_s, self._pace.done_at(way.lacking_trials, period_s, now))
            for way in (self._usual_way(hold_s), self._sparse_way(hold_s))
        )


def clean_needed(loss: float, chance: float) -> int:
    """Return the fewest clean trials in a row that the failure rate `loss` gives with at most this chance."""
    return ceil(round(log(chance) / log(1 - loss), 6))
