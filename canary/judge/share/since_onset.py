"""Counts the tests of a `Reading` into the `Rounds` since the onset, for `row_counts.py` and `due_counts.py`.

In a *round*, each sender sends once. The results of the latest rounds may still change, so each evaluation
counts them again until they are *final*: it calls `rewind`, reads the tests from the returned time on, and
passes them to `count_rounds`.
"""

from collections.abc import Sequence

from canary.judge.share.reading import Reading
from canary.judge.share.rounds import Rounds
from canary.judge.share.rows import Result
from canary.judge.share.window import ROUNDING_S, decided_at

FINAL_S = 15.0
"""So long after its deadline, a delivery is not counted again for the worst and the mean share.

Lost sessions have their alarm by then, which decides whether the deliveries that they prevent count."""


def rewind(reading: Reading, rounds: Rounds) -> float | None:
    """Drop the rounds after the last failure, and return the due time from which to count again.

    Return None if the failure has stopped, and all its rounds are final.
    """
    rounds.take_back(reading.last_failure_at + reading.round_s)
    from_at = max(reading.onset_at - ROUNDING_S, rounds.final_at)
    if reading.failure.has_stopped and reading.last_failure_at < from_at:
        return None
    return from_at


def count_rounds(reading: Reading, rounds: Rounds, results: Sequence[Result], from_at: float) -> None:
    """Count the rounds up to the last failure, as far as all their tests have a result."""
    deadline_s = reading.tests.deadline_s
    until_at = min(reading.last_failure_at + reading.round_s, decided_at(results, reading.now, deadline_s))
    final_at = _final_at(reading)
    rounds.count(reading.evenly(results), from_at, until_at, final_at, reading.round_s)


def _final_at(reading: Reading) -> float:
    """Return the due time up to which rounds become final."""
    # Rounds must be final before the record drops their tests for lack of room. If it holds only the last
    # 30 s, those older than 15 s become final. This time is -inf while the record is not full.
    half_kept_at = (reading.tests.history.complete_from_at + reading.now) / 2
    return max(reading.now - reading.tests.deadline_s - FINAL_S, half_kept_at)
