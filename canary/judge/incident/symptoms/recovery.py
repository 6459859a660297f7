"""Decides whether one kind of failure is over, from the trials where it has failed.

*Loss* means any failure rate, from 0 to 1. A trial is *clean* if it succeeds. The *quiet time* is the time
since the last failure, and the *hold time* is the setting `resolve_hold`.

As clean trials add up, a failure has *stopped*, which lets its incident become recovering. Later it is
*over*, which resolves the incident and needs more proof. There are two ways to be over: the usual one, and
one for *sparse* trials, such as probes, which takes more time and fewer trials.

    clean trials in a row, after a loss of     90 %    20 %     2 %    quiet time
    stopped, if the rate is well known            2      21     228    `STOPPED_S`, which the course checks
    over, in the usual way                       28     138    1722    the hold time
    over, with sparse trials                      8      44     459    the hold time and `SPARSE_WAIT_S`
"""

from math import ceil, exp, floor, inf, lgamma, log
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.config import Detection
from canary.events import Alarm, Kind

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

FAILURES_MIN = 4
"""A rate counts as estimated from at least so many failures. That of an earlier run has no count."""

LATE_TOLERATED = 0.02
"""Share of late arrivals in health: 1 % exceed the learned q99 by definition, and normal latency may drift to
twice that."""

TRIALS_TOLERATED = 0.001
"""Share of all other trials that may fail in health. For kinds that never fail in health, the exact share
makes no difference."""

BURST_S = 20.0
"""Scheduled probes whose results come within this time form one burst."""

BURSTS_KEPT = 7
"""The pace of the trials is the mean over this number of latest bursts."""


def tolerated_share(alarm: Kind, detection: Detection) -> float:
    """Return the share of trials, 0 to 1, that show this kind of failure on a healthy shard."""
    if alarm is Kind.UNDELIVERED:
        return detection.tolerated_loss
    if alarm is Kind.LATE:
        return LATE_TOLERATED
    return TRIALS_TOLERATED


def clean_needed(loss: float, chance: float) -> int:
    """Return the fewest clean trials in a row that the failure rate `loss` gives with at most this chance."""
    return ceil(round(log(chance) / log(1 - min(loss, RATE_MAX)), 6))


def chance_of_run(clean: int, loss: float, failures: int) -> float:
    """Return the chance of so many clean trials in a row, if the rate `loss` was estimated from `failures`.

    The true rate may be lower, the more so the fewer they are. So this is the beta-binomial probability. With
    an estimate of a third, 12 clean trials have a chance of 0.8 % after many failures, and 6 % after five.
    """
    if loss >= 1:
        return 0.0
    successes = failures / loss - failures
    trials = successes + failures - 1  # the trials end with a failure by construction
    return exp(lgamma(successes + clean) - lgamma(successes) - lgamma(trials + clean) + lgamma(trials))


class _WayToEnd(NamedTuple):
    """The failure is over if no trial has failed for `wait_s`, and no clean trials are lacking."""

    wait_s: float
    lacking_trials: int


class _BurstStart(NamedTuple):
    trials_before: int
    at: float


class TrialPace(Struct, frozen=True, gc=False):
    """How fast trials are made. It predicts when a failure will be over, and decides nothing.

    Trials come in *bursts*: the probes of several nodes may come together, and the next ones minutes later.
    """

    trials: int = 0
    bursts: tuple[_BurstStart, ...] = ()

    def after(self, trials: int, at: float, burst_s: float) -> TrialPace:
        """Return the pace once `trials` were made in all, the last one at `at`.

        That one begins a new burst if the latest burst began over `burst_s` earlier.
        """
        is_burst_over = not self.bursts or at > self.bursts[-1].at + burst_s
        if trials > self.trials and is_burst_over:
            return TrialPace(trials, (*self.bursts, _BurstStart(self.trials, at))[-BURSTS_KEPT:])
        return TrialPace(trials, self.bursts)

    def done_at(self, trials: int, period_s: float, now: float) -> float:
        """Estimate when `trials` more are made. Until two bursts are known, they are `period_s` apart.

        For example, bursts of 3 trials began at 0, 60 and 120 s. 7 more need 3 bursts, and are done at 300 s.
        """
        if not trials or not self.bursts:
            return now
        first, last = self.bursts[0], self.bursts[-1]
        gaps = len(self.bursts) - 1
        gap_s = (last.at - first.at) / gaps if gaps else period_s
        trials_per_burst = max(round((self.trials - first.trials_before) / len(self.bursts)), 1)
        # Bursts that were expected since the last one, and are over BURST_S late, have brought no trials.
        skipped_bursts = max(floor((now - last.at - BURST_S) / gap_s), 0)
        needed_bursts = ceil(trials / trials_per_burst)
        return last.at + (skipped_bursts + needed_bursts) * gap_s


class Recovery(Struct, frozen=True, gc=False):
    """The state of the test whether the clean trials are too many to be luck.

    The usual way to be over is a sequential likelihood-ratio test: "trials fail as rarely as on a healthy
    shard" against "they still fail at `rate_to_refute`". For example, with 0.1 % tolerated and an alarm at
    20 %, that rate is 5 %. A clean trial multiplies the odds by 0.999 / 0.95, so 138 bring them from 1 to
    1000. A failed one multiplies them by 0.001 / 0.05. They never fall below 1, so a long failure needs no
    more proof of its end than a short one.

    All other decisions compare the run of `clean` trials with the estimated `loss`.
    """

    tolerated: float
    """The failure rate of a healthy shard."""
    alarm_loss: float
    """The highest failure rate in an alarm."""
    is_strict: bool = True
    """If True, every failed trial restarts the quiet time. False is for kinds that also occur in health: a
    failed trial then does so only if it brings the odds back to 1."""
    trials_per_message: int = 1
    """How many trials succeed together if one message arrives."""
    scope_loss: float = 0.0
    """The failure rate inside the scope. That of an alarm may be of a wider place."""
    fixed_loss: float | None = None
    """If set, it replaces the estimate."""
    known_failures: int = 0
    """The failures on which the estimate rests, also those before the alarm."""
    failures: int = 0
    trials: int = 0
    """The trials up to the last failed one. With `clean`, these are all trials."""
    clean: int = 0
    """The clean trials since the last failed one."""
    gaps: int = 0
    """How often a run of clean trials has ended in a further failure."""
    odds: float = 1.0
    """The likelihood ratio for a healthy shard, from 1 to `ODDS_TO_RESOLVE`."""
    quiet_from_at: float = inf
    """When the quiet time began. Infinite until that is known."""
    pace: TrialPace = TrialPace()

    # --- the next state

    def after_alarm(self, alarm: Alarm) -> Recovery:
        """Begin the test again, because the failure has raised an alarm, for example on a further shard."""
        return replace(self.anew(), alarm_loss=max(self.alarm_loss, alarm.loss), quiet_from_at=alarm.at)

    def after_success(self) -> Recovery:
        return replace(
            self, odds=min(self.odds * self._odds_of_success, ODDS_TO_RESOLVE), clean=self.clean + 1
        )

    def after_failure(self, was_clean: bool = False) -> Recovery:
        """Count a failed trial. `was_clean` if it has counted as a success, as an arrival that is doubled."""
        return replace(
            self,
            odds=max(1.0, self.odds * self.tolerated / self.rate_to_refute),
            failures=self.failures + 1,
            trials=max(self.trials + self.clean + (not was_clean), self.failures + 1),
            gaps=self.gaps + (self.clean > was_clean),
            clean=0,
        )

    def quiet_from(self, at: float) -> Recovery:
        """Let the quiet time begin at `at`, unless it begins later already. See `is_strict` for an exception.

        It is separate from `after_failure`, because an overdue heartbeat restarts the time before its result
        is final.
        """
        has_evidence_of_recovery = self.odds != 1.0
        if (has_evidence_of_recovery and not self.is_strict) or at <= self.quiet_from_at < inf:
            return self
        return replace(self, quiet_from_at=at)

    def anew(self) -> Recovery:
        """Return the state in which no clean trial counts yet."""
        return replace(self, odds=1.0, clean=0)

    def paced(self, now: float, is_regular: bool) -> Recovery:
        """Measure the pace of the trials for `over_at`. Call this about once a second.

        `is_regular` is True if the incident gets no extra trials. The pace during the failure then also holds
        afterwards. Otherwise only the pace of the clean trials is measured.
        """
        if not (self.clean or is_regular):  # the measurement begins anew with the next clean trial
            return replace(self, pace=TrialPace(self.trials))
        pace = self.pace
        # Failures are known only at their deadline, so they may still be counted between clean trials.
        if not is_regular and pace.bursts and pace.bursts[0].trials_before < self.trials:
            pace = TrialPace(self.trials)
        # With 0, each call that brings new trials begins a burst.
        burst_s = BURST_S if is_regular else 0.0
        # A success is known at once, and a failure only at its deadline. So a failure is dated by when it was
        # due. Otherwise its burst would seem to be late.
        last_trial_at = now if self.clean else min(self.quiet_from_at, now)
        return replace(self, pace=pace.after(self.trials + self.clean, last_trial_at, burst_s))

    # --- decisions, the weakest first

    @property
    def loss(self) -> float:
        """The estimated failure rate up to the last failed trial. It is at least that of a healthy shard.

        For example, an alarm at 50 % counts as 1 failure in 2 trials. With 2 more in 8, the result is 3 / 10.
        """
        if self.fixed_loss is not None:
            return max(self.fixed_loss, self.tolerated)
        failures = self.failures + ALARM_TRIALS * max(self.alarm_loss, self.scope_loss)
        return max(failures / (self.trials + ALARM_TRIALS), self.tolerated)

    @property
    def has_paused(self) -> bool:
        """True if the present run of clean trials would be unlikely if the failure went on.

        It is a weaker test than `has_stopped`: it ignores earlier gaps, and one clean trial is enough after a
        total failure. With rare trials, the second one may come much later.
        """
        return (1 - self.loss) ** self.clean <= STOPPED_CHANCE

    @property
    def has_stopped(self) -> bool:
        """True if the failure probably does not go on as it did. It may return, or have become smaller."""
        # A partial loss has many gaps, and one of them may be long by chance. So the n-th gap gets only
        # 1/n^2 of the chance. The sum over all gaps then stays below three times STOPPED_CHANCE.
        chance = STOPPED_CHANCE / max(self.gaps, 1) ** 2
        # Soon after an alarm, `loss` rests on few trials. The rate in the scope counts the earlier ones too.
        loss = min(self.loss, max(self.scope_loss or 1.0, self.tolerated))
        # The trials of one message succeed together, and one message may be luck.
        if self.clean <= self.trials_per_message or self.clean < clean_needed(loss, chance):
            return False
        return chance_of_run(self.clean, loss, max(self.known_failures, FAILURES_MIN)) <= STOPPED_CHANCE

    def is_over(self, now: float, hold_s: float, is_lenient: bool = False) -> bool:
        """Return True if the failure is over. With `is_lenient`, the sparse way needs fewer trials."""
        quiet_s = now - self.quiet_from_at
        return any(quiet_s >= way.wait_s and not way.lacking_trials for way in self._ways(hold_s, is_lenient))

    def over_at(self, now: float, hold_s: float, period_s: float, is_lenient: bool = False) -> float:
        """Estimate when the failure will be over, if the trials keep the pace of their latest bursts."""
        # Without a clean trial, the failure is taken to last until now.
        quiet_at = min(self.quiet_from_at, now) if self.clean else now
        return min(
            max(quiet_at + way.wait_s, self.pace.done_at(way.lacking_trials, period_s, now))
            for way in self._ways(hold_s, is_lenient)
        )

    def _ways(self, hold_s: float, is_lenient: bool) -> tuple[_WayToEnd, _WayToEnd]:
        usual = _WayToEnd(hold_s, ceil(log(ODDS_TO_RESOLVE / self.odds, self._odds_of_success)))
        needed = clean_needed(self.loss if is_lenient else self.loss / 2, SPARSE_CHANCE)
        return usual, _WayToEnd(hold_s + SPARSE_WAIT_S, max(needed - self.clean, 0))

    @property
    def rate_to_refute(self) -> float:
        """The failure rate that the usual way must rule out."""
        # A quarter of the original rate, because the failure may have become smaller without being over.
        # But well above the healthy rate, because two close rates take very many trials to distinguish.
        return max(self.alarm_loss / 4, 5 * self.tolerated)

    @property
    def _odds_of_success(self) -> float:
        return (1 - self.tolerated) / (1 - self.rate_to_refute)

    @property
    def is_refuted(self) -> bool:
        """True if the clean trials rule out `rate_to_refute`, with odds of `ODDS_TO_RESOLVE`."""
        return self.odds >= ODDS_TO_RESOLVE

    def clean_needed(self, chance: float) -> int:
        """Return the shortest run of clean trials that has at most this chance if the failure goes on."""
        return clean_needed(self.loss, chance)
