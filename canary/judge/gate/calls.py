"""Tests new sessions, reads and lookups of stored messages, on the candidate and on the baseline.

These calls are too few to rule out a share of failures in the time of a gate. So a candidate without a
failure passes. After a failure, it passes only once its results fit a good build better than a bad one.
`FAILING` defines both.
"""

from dataclasses import dataclass
from enum import Enum
from math import inf

from canary.events import Rate
from canary.judge.gate.evidence import BOUND, LossRange, LossTest

FAILING = LossRange(tolerated=0.01, excluded=0.2)
"""The share of calls that fail on a good build at most, and on a bad one at least. 14 successes make up for
one failure."""

BURST_S = 5.0
"""Failures within this time after a counted one are left out of the test, because one hitch fails all calls
that are under way."""

FAILURES_EXPECTED = 5.0
"""The baseline counts as sound only after so many calls that it would have had this many failures, if it
failed as often as the candidate. The chance of no failure at all is then below 1 %."""


class CallKind(Enum):
    """A kind of call. The value is its name for people."""

    CONNECT = "new sessions"
    READ = "reads of history or replay"
    """Fails if the chat answers with an error, or not at all."""
    LOOK = "lookups of accepted messages"
    """Fails if the answer lacks the message."""


@dataclass(frozen=True, slots=True)
class ComparedCalls:
    """How many calls of one kind failed on the candidate, and on the baseline builds."""

    call: CallKind
    failed: Rate
    failed_beside: Rate
    error: str
    """The latest error on the candidate, or an empty string."""
    is_in_doubt: bool
    """True if the failures keep the candidate from being promoted."""


class CallTest:
    """The results of one kind of call on one side: the candidate, or the baseline builds."""

    def __init__(self) -> None:
        self.rate = Rate(0, 0)
        self.error = ""
        self.remedy = ""
        """What the operator must change. Empty unless the chat has never permitted the last failed call."""
        self._test = LossTest(FAILING)
        self._counted_at = -inf

    def add(self, at: float, error: str = "", remedy: str = "") -> None:
        """Add a call that ended at the time `at`. An empty `error` means that it succeeded."""
        if not error:
            self.rate = Rate(self.rate.missed, self.rate.total + 1)
            self._test.add(1, missed=False)
            return
        self.rate = Rate(self.rate.missed + 1, self.rate.total + 1)
        self.error, self.remedy = error, remedy
        if at >= self._counted_at + BURST_S:
            self._counted_at = at
            self._test.add(1, missed=True)

    @property
    def evidence(self) -> float:
        """The e-value against the hypothesis that no more than the tolerated share fails."""
        return self._test.evidence([])

    @property
    def is_in_doubt(self) -> bool:
        return self._test.is_loss_likelier or self.evidence >= BOUND

    def is_sound_beside(self, failing: CallTest) -> bool:
        """Return True if these calls work, and are so many that the failure rate of `failing` would show."""
        expected_failures = self.rate.total * failing.rate.share
        return not self.is_in_doubt and expected_failures >= FAILURES_EXPECTED
