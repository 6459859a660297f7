"""Turns the results of probes into times down.

A result holds until the next probe of its prober, and for one period at most. So the quicker pace at which a
failing function is probed does not make that time weigh more. How long the latest result of a prober holds is
not known yet. These results are kept in a note, and readers count them as if they held for a whole period.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from msgspec import Struct

from canary.journal.sums.stored import whole_slots
from canary.journal.sums.sum import MINUTE, Down, Stretch, Sum, SumKey

HELD_NOTE = "probes.held"

LATE_MAX_S = 2.0 * MINUTE
"""A failure may be known this much later than the success of the next probe."""


class HeldResult(Struct, frozen=True, array_like=True, gc=False):
    """The result of one probe."""

    key: SumKey
    prober: str
    due_wall: float
    period_s: float
    failed_share: float | None
    """Of its judged observations. None if it has none."""

    @property
    def end_wall(self) -> float:
        return self.due_wall + self.period_s


class HeldResults:
    """The latest result of each prober of each function.

    Pass new ones to `add`, as far as possible in the order of their due times.
    """

    def __init__(self, results: Iterable[HeldResult]) -> None:
        self._latest = defaultdict[tuple[str, str], dict[str, HeldResult]](dict)
        for result in results:
            self._of_function(result)[result.prober] = result

    def results(self) -> list[HeldResult]:
        return [result for by_prober in self._latest.values() for result in by_prober.values()]

    def is_extra(self, result: HeldResult) -> bool:
        """Return True if the prober of a new result already has one in the same period."""
        latest = self._of_function(result).get(result.prober)
        return latest is not None and latest.due_wall // result.period_s == result.due_wall // result.period_s

    def add(self, result: HeldResult) -> list[Sum]:
        """Take the next result, and return sums with the time down that it has ended."""
        by_prober = self._of_function(result)
        latest = by_prober.get(result.prober)
        if latest is None:
            sums = []
        elif latest.due_wall <= result.due_wall:
            sums = self._down(latest, min(latest.end_wall, result.due_wall))
        elif latest.due_wall < result.due_wall + LATE_MAX_S:
            return self._down(result, min(result.end_wall, latest.due_wall))
        else:  # the clock was set back
            sums = self._down(latest, latest.end_wall)
        by_prober[result.prober] = result
        return sums

    def expire(self, now_wall: float) -> list[Sum]:
        """Remove the results of probers that have stopped, and return sums with their time down."""
        expired = [
            result
            for result in self.results()
            if abs(now_wall - result.due_wall) > 2 * result.period_s + LATE_MAX_S
        ]
        sums = self.unfinished(expired)
        for result in expired:
            del self._of_function(result)[result.prober]
        return sums

    def unfinished(self, results: Iterable[HeldResult]) -> list[Sum]:
        """Return sums with the time down of these results, if no further probe follows them."""
        return [down_sum for result in results for down_sum in self._down(result, result.end_wall)]

    def _of_function(self, result: HeldResult) -> dict[str, HeldResult]:
        return self._latest[result.key.shard, result.key.function]

    def _down(self, result: HeldResult, end_wall: float) -> list[Sum]:
        if not result.failed_share:
            return []
        probers = {result.prober}
        for other in self._of_function(result).values():
            if other.failed_share is not None and other.end_wall > result.due_wall:
                probers.add(other.prober)
        share = result.failed_share / len(probers)
        return [
            Sum(first, MINUTE, result.key, down=[Down(first, last, share)])
            for first, last in by_minute(result.due_wall, end_wall)
        ]


def by_minute(begin_wall: float, end_wall: float) -> Iterator[Stretch]:
    """Yield the part of a time that lies in each minute."""
    first_wall, last_wall = whole_slots(begin_wall, end_wall, MINUTE)
    for minute_wall in range(int(first_wall), int(last_wall), MINUTE):
        yield max(begin_wall, minute_wall), min(end_wall, minute_wall + MINUTE)
