"""Tests whether a failure is over."""

from canary.config import Detection
from canary.events import Alarm, Kind

ODDS_TO_RESOLVE = 1000.0
"""A failure is over when its clean messages are this many times likelier without it than with it."""

LATE_TOLERATED = 0.02
"""Share of late arrivals in health: 1 % exceed the learned q99 by definition, and normal latency may drift to twice that."""

TRIALS_TOLERATED = 0.001
"""Share of all other trials that may fail in health. For kinds that never fail in health, the exact share makes no difference."""


def tolerated_share(alarm: Kind, detection: Detection) -> float:
    """Return the share of trials, 0 to 1, that show this kind of failure on a healthy shard."""
    if alarm is Kind.UNDELIVERED:
        return detection.tolerated_loss
    return LATE_TOLERATED if alarm is Kind.LATE else TRIALS_TOLERATED


class Recovery:
    """A sequential test of whether a failure is over.

    It weighs "trials fail as rarely as on a healthy shard" against "they still fail at the rate `lossy`". Pass each result to
    `bet` and the time of each failure to `fail`, and ask `quiet_s`.
    """

    def __init__(self, tolerated: float, loss: float, strict: bool) -> None:
        # `tolerated` is the failure rate of a healthy shard, `loss` the rate during the failure. With `strict`, every
        # failed check restarts the time without a failure. Without it, as for kinds that also occur on a healthy shard,
        # a failed check does so only if it takes away all evidence of the recovery.
        self.clean = 0
        """Number of good trials since the last failed one."""
        self._tolerated = tolerated
        self._loss = loss
        self._strict = strict
        self._odds = 1.0
        self._failed_at: float | None = None

    @property
    def lossy(self) -> float:
        """The failure rate that must be ruled out before the failure counts as over."""
        # A quarter of the original rate, because the failure may have become smaller without being over.
        return max(self._loss / 4, 5 * self._tolerated)

    @property
    def loss(self) -> float:
        """The failure rate during the failure, 0 to 1."""
        return self._loss

    def begin(self, alarm: Alarm) -> None:
        """Start the test again, because the failure has raised an alarm on a further shard."""
        self._loss = max(self._loss, alarm.loss)
        self._odds, self.clean, self._failed_at = 1.0, 0, alarm.at

    def bet(self, failed: bool) -> None:
        if failed:
            self._odds = max(1.0, self._odds * self._tolerated / self.lossy)
            self.clean = 0
        else:
            self._odds = min(self._odds * (1 - self._tolerated) / (1 - self.lossy), ODDS_TO_RESOLVE)
            self.clean += 1

    def fail(self, at: float) -> None:
        """Restart the time that must pass without a failure."""
        if self._strict or self._odds == 1.0:
            self._failed_at = max(at, self._failed_at or at)

    def quiet_s(self, now: float, hold_s: float) -> float | None:
        """Return the seconds since the last failed trial if the failure is over, or else None.

        It is over after at least `hold_s` seconds, once the likelihood ratio has reached `ODDS_TO_RESOLVE`.
        """
        if self._failed_at is None:
            self._failed_at = now
        quiet_s = now - self._failed_at
        return quiet_s if self._odds >= ODDS_TO_RESOLVE and quiet_s >= hold_s else None
