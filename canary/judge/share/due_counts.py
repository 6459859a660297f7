"""Counts the deliveries that were due on one shard: since the onset, and in the *window* of the latest tests.

Unlike an alert's row "receive", they include those that a failed send or a lost session has prevented.
"""

from collections.abc import Callable
from typing import NamedTuple

from canary.events import Rate
from canary.judge.share.reading import Reading
from canary.judge.share.rounds import Rounds, Tally
from canary.judge.share.rows import Result, count_affected
from canary.judge.share.since_onset import count_rounds, rewind
from canary.judge.share.window import Window


class PresentShare(NamedTuple):
    """The failure rate of a window, and the window's limits. The defaults mean that there is none."""

    rate: Rate = Rate(0, 0)
    from_wall: float = 0.0
    until_wall: float = 0.0


class DueCounts:
    """One failure on one shard. `carried` is its worst stretch from earlier runs of the agent."""

    def __init__(self, carried: Tally | None) -> None:
        self.rounds = Rounds(carried)
        """The counts since the onset."""
        self.present = PresentShare()

    def add(self, reading: Reading, read: Callable[[float], list[Result]]) -> None:
        """Update `rounds` and `present`. `read` returns the deliveries that were due from a time on."""
        if reading.failure.has_stopped:
            self.present = PresentShare(from_wall=self.present.from_wall)  # that time still limits `read`
        from_at = rewind(reading, self.rounds)
        if from_at is None:
            return
        results = read(min(from_at, reading.read_from_at(self.present.from_wall)))
        count_rounds(reading, self.rounds, results, from_at)
        if not reading.failure.has_stopped:
            self.present = self._next_share(reading, results)

    def _next_share(self, reading: Reading, results: list[Result]) -> PresentShare:
        last = self.present
        was_failing = last.rate.missed > 0
        has_failures = count_affected(results) > 0
        if has_failures and not was_failing:
            results = _from_first_failing_round(results, reading.round_s)
        can_keep_last = was_failing and reading.is_of_present_failure(last.until_wall)
        window = reading.window(results, has_alarm=has_failures, can_keep_last=can_keep_last)
        if window is None:
            return last
        if window.is_partial or _is_outdated(window, reading):
            return PresentShare()
        counted = reading.evenly(window.results)
        rate = Rate(count_affected(counted), len(counted))
        has_only_successes = rate.total > 0 and not rate.missed
        if was_failing and has_only_successes:
            return last  # only the incident decides that a failure is over
        return PresentShare(rate, window.from_at + reading.offset_s, window.until_at + reading.offset_s)


def _from_first_failing_round(results: list[Result], round_s: float) -> list[Result]:
    """Leave out the earlier successes, which would lower the share.

    The failure may have begun with lost sessions, long before a delivery failed.
    """
    first_at = min(result.due_at for result in results if result.is_affected)
    return [result for result in results if result.due_at > first_at - round_s]


def _is_outdated(window: Window, reading: Reading) -> bool:
    """Return True if a window ended more than twice as long ago as usual, which is a deadline and a period.

    Its share would lower that of the fleet, which combines it with those of agents that still measure.
    """
    return window.until_at < reading.now - 2 * (reading.tests.deadline_s + reading.tests.period_s)
