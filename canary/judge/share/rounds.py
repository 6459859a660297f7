"""Counts the tests of one row from the onset on, round by round, and finds their worst stretch.

In a *round*, each sender sends once. A *stretch* is a series of rounds whose shares differ only by chance.
Each round has a `Tally`. The latest rounds are counted again at each evaluation, because their results may
still change. Older ones are *final*. The meter reads the mean and the worst share of an incident from here.

For example, with 9 tests in a round:

    failed in each round   3 3 3 3 9 9 9 9 3 3 3 3
    stretches              33 %    100 %   33 %      the worst is 100 %, and the mean is 56 %

A *run* is one run of the agent. An incident may outlast it, and then only its worst stretch is *carried*
into the next run. Times are monotonic.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from itertools import pairwise
from math import floor, inf
from statistics import median
from typing import NamedTuple

from canary.events import Kind, Rate
from canary.judge.record.rates import FAILURES_MIN, Sample, stretches
from canary.judge.share.leading import is_about_equal
from canary.judge.share.rows import Result, median_s

ROUNDS_KEPT = 200
"""Beyond this, the older half is summed up by its stretches."""


class Tally(NamedTuple):
    """The tests that were due between two times."""

    from_at: float
    until_at: float
    tests: int
    kinds: Counter[Kind]
    """The number of failed tests of each kind."""
    slow: int = 0
    failures: int = FAILURES_MIN
    """The number of heartbeats with a failed or slow test. One heartbeat has a test at each receiver. A
    carried tally has no such count. Its default is just enough for `stretches` to accept it as a peak."""
    routes: int = 0
    """The weight in the mean. A route counts once in a round, however many extra heartbeats it has."""
    failed_routes: float = 0.0
    """`routes`, multiplied by the share of the tests that have failed."""
    slow_s: float | None = None
    """The median latency of the slow tests."""
    late_s: float | None = None
    """The median latency of the messages that arrived after their deadline."""

    def rate(self, kinds: Collection[Kind]) -> Rate:
        """Return the share that has failed with one of `kinds`. Without kinds, return the slow share."""
        if not kinds:
            return Rate(self.slow, self.tests)
        return Rate(sum(count for kind, count in self.kinds.items() if kind in kinds), self.tests)


class Worst(NamedTuple):
    """The worst stretch."""

    tally: Tally
    is_whole: bool
    """True if it lasts from the onset to the last failure."""
    is_steady: bool
    """True if the whole failure has had about this share."""


class Rounds:
    """The counts of one row on one shard. They are kept after `history.py` has dropped the single tests.

    At each evaluation, call `take_back`, then `count` with the tests since `final_at`, and then read `mean`
    and `worst`. `carried` is the worst stretch of earlier runs.
    """

    def __init__(self, carried: Tally | None = None) -> None:
        self._tallies = [carried] if carried and carried.tests else []
        self._carried_count = len(self._tallies)
        """The number of tallies from earlier runs, 0 or 1. These are never dropped."""
        self.final_at = -inf
        """The rounds up to this time are not counted again."""

    def count(
        self, results: Sequence[Result], from_at: float, until_at: float, final_at: float, round_s: float
    ) -> None:
        """Count the whole rounds from `from_at` to `until_at`, in place of all rounds that are not final.

        The rounds that end by `final_at` become final.
        """
        self._drop_after(self.final_at)
        whole_rounds = floor((until_at - from_at) / round_s)
        by_round = defaultdict[int, list[Result]](list)
        for result in results:
            by_round[floor((result.due_at - from_at) / round_s)].append(result)
        for number in sorted(by_round):
            if 0 <= number < whole_rounds:
                begin_at = from_at + number * round_s
                end_at = from_at + (number + 1) * round_s
                self._tallies.append(_tally_of(by_round[number], begin_at, end_at))
        final_rounds = min(whole_rounds, floor((final_at - from_at) / round_s))
        if final_rounds > 0:
            self.final_at = from_at + final_rounds * round_s
        self._sum_up_old_rounds()

    def take_back(self, after_at: float) -> None:
        """Drop the rounds after this time, even final ones.

        The caller passes the end of the round of the last failure. That time moves back if what seemed to be
        a relapse turns out to belong to another incident.
        """
        if self._drop_after(after_at):
            self.final_at = min(self.final_at, after_at)

    @property
    def mean(self) -> Rate:
        """The share that has failed in this run, weighted by time."""
        routes = sum(tally.routes for tally in self._tallies)
        return Rate(round(sum(tally.failed_routes for tally in self._tallies)), routes)

    def worst(self, kinds: Collection[Kind]) -> Worst | None:
        """Return the stretch with the highest `Tally.rate`. None if too few rounds have failed."""
        tallies = self._failing_span(kinds)
        if not tallies:
            return None
        parts = [_sum_of(tallies[part]) for part in _stretches_of(tallies, kinds)]
        worst = max(parts, key=lambda part: part.rate(kinds).share)
        whole = Rate.sum_of(part.rate(kinds) for part in parts)
        # `tallies` lacks the last failing round, and the clean rounds at both ends. A single stretch still
        # stands for the whole failure if these are at most two in all.
        is_whole = len(parts) == 1 and len(self._tallies) <= len(tallies) + 2
        return Worst(worst, is_whole, is_about_equal(worst.rate(kinds).share, whole.share))

    def _failing_span(self, kinds: Collection[Kind]) -> list[Tally]:
        """Return the rounds from the first failing one up to the last, which is left out.

        Its share is biased: it may have tests from after the repair, and it was chosen for having a failure.
        """
        failing = [number for number, tally in enumerate(self._tallies) if tally.rate(kinds).missed]
        if not failing:
            return []
        stop = max(
            failing[-1], self._carried_count
        )  # the carried tally stays, even if it is the last that fails
        return self._tallies[failing[0] : stop]

    def _drop_after(self, at: float) -> bool:
        """Drop the rounds that end after this time, and return True if there were any."""
        count = len(self._tallies)
        while len(self._tallies) > self._carried_count and self._tallies[-1].until_at > at:
            self._tallies.pop()
        return len(self._tallies) < count

    def _sum_up_old_rounds(self) -> None:
        """Bound the memory: replace the oldest final rounds by one tally for each of their stretches."""
        old = self._tallies[: ROUNDS_KEPT // 2]
        if len(self._tallies) <= ROUNDS_KEPT or old[-1].until_at > self.final_at:
            return
        of_failures = _stretches_of(old, set(Kind))
        of_slow_tests = _stretches_of(old, ())
        ends = sorted({stretch.stop for stretch in (*of_failures, *of_slow_tests)})
        # The old tallies must shrink to half at least. With more stretches, the oldest ones become one.
        ends = ends[-len(old) // 2 :]
        self._tallies[: len(old)] = [_sum_of(old[start:stop]) for start, stop in pairwise([0, *ends])]


def _stretches_of(tallies: Sequence[Tally], kinds: Collection[Kind]) -> list[slice]:
    return stretches([Sample(tally.rate(kinds), tally.failures) for tally in tallies])


def _tally_of(results: Sequence[Result], from_at: float, until_at: float) -> Tally:
    kinds = Counter(result.failed for result in results if result.failed)
    slow = [result for result in results if result.is_slow and not result.failed]
    routes = len({(result.sender, result.canary) for result in results})
    return Tally(
        from_at,
        until_at,
        len(results),
        kinds,
        len(slow),
        failures=len({(result.sender, result.due_at) for result in results if result.is_affected}),
        routes=routes,
        failed_routes=routes * kinds.total() / len(results),
        slow_s=median_s(slow),
        late_s=median_s(result for result in results if result.failed is Kind.LATE),
    )


def _sum_of(tallies: Sequence[Tally]) -> Tally:
    kinds = Counter[Kind]()
    for tally in tallies:
        kinds.update(tally.kinds)
    slow_s = [tally.slow_s for tally in tallies if tally.slow_s]
    late_s = [tally.late_s for tally in tallies if tally.late_s]
    return Tally(
        tallies[0].from_at,
        tallies[-1].until_at,
        sum(tally.tests for tally in tallies),
        kinds,
        slow=sum(tally.slow for tally in tallies),
        failures=sum(tally.failures for tally in tallies),
        routes=sum(tally.routes for tally in tallies),
        failed_routes=sum(tally.failed_routes for tally in tallies),
        slow_s=median(slow_s) if slow_s else None,
        late_s=median(late_s) if late_s else None,
    )
