"""Counts the tests of one row from the onset on, round by round, and finds their worst stretch.

In a *round*, each sender sends once. A *stretch* is a series of rounds whose shares differ only by chance.
Each round has a `Tally`. The latest rounds are counted again at each evaluation, because their results may
still change. Older ones are *final*. The mean and the worst share of an incident come from here.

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
from canary.judge.share.reading import Reading
from canary.judge.share.rows import Result, median_s
from canary.judge.share.window import ROUNDING_S, decided_at

FINAL_S = 15.0
"""So long after its deadline, a delivery is not counted again for the worst and the mean share.

Lost sessions have their alarm by then, which decides whether the deliveries that they prevent count."""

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
    """The total of the mean. A route counts once in a round, however many extra heartbeats it has."""
    counted_s: float = 0.0
    """The weight in the mean: the length of its rounds."""
    failed_s: float = 0.0
    """The sum of each round's length, multiplied by the share of its tests that have failed."""
    slow_s: float | None = None
    """The median latency of the slow tests."""
    late_s: float | None = None
    """The median latency of the messages that arrived after their deadline."""

    def rate(self, kinds: Collection[Kind]) -> Rate:
        """Return the share that has failed with one of `kinds`. Without kinds: the slow share of the rest."""
        if not kinds:
            return Rate(self.slow, self.tests - self.kinds.total())
        return Rate(sum(count for kind, count in self.kinds.items() if kind in kinds), self.tests)


class Worst(NamedTuple):
    """The worst stretch."""

    tally: Tally
    is_whole: bool
    """True if it lasts from the onset to the last failure."""
    is_steady: bool
    """True if the whole failure has had about this share."""


class Rounds(NamedTuple):
    """The counts of one row on one shard. They are kept after `history.py` has dropped the single tests."""

    tallies: tuple[Tally, ...] = ()
    carried_count: int = 0
    """1 if the first tally is the worst stretch of earlier runs, else 0."""
    final_at: float = -inf
    """The rounds up to this time are not counted again."""

    @staticmethod
    def after(carried: Tally | None) -> Rounds:
        return Rounds((carried,), 1) if carried and carried.tests else Rounds()

    def next_due_at(self, reading: Reading) -> float | None:
        """Return the due time from which `counted` needs the tests. None if it needs none any more."""
        from_at = max(reading.onset_at - ROUNDING_S, self.final_at)
        return None if reading.failure.has_stopped and reading.last_failure_at < from_at else from_at

    def counted(self, reading: Reading, results: Sequence[Result], from_at: float) -> Rounds:
        """Return these with the whole rounds from `from_at` on, in place of those that are not final.

        They end with the last failure, or where some tests still lack their result.
        """
        round_s, deadline_s = reading.round_s, reading.tests.deadline_s
        until_at = min(reading.last_failure_at + round_s, decided_at(results, reading.now, deadline_s))
        whole_rounds = floor((until_at - from_at) / round_s)
        by_round = defaultdict[int, list[Result]](list)
        for result in reading.evenly(results):
            by_round[floor((result.due_at - from_at) / round_s)].append(result)
        tallies = list(self._until(self.final_at).tallies)
        for number in sorted(by_round):
            if 0 <= number < whole_rounds:
                begin_at, end_at = from_at + number * round_s, from_at + (number + 1) * round_s
                tallies.append(_tally_of(by_round[number], begin_at, end_at))
        # Rounds must be final before the record drops their tests for lack of room. If it holds only the last
        # 30 s, those older than 15 s become final. This time is -inf while the record is not full.
        half_kept_at = (reading.tests.history.complete_from_at + reading.now) / 2
        settled_at = max(reading.now - deadline_s - FINAL_S, half_kept_at)
        final_rounds = min(whole_rounds, floor((settled_at - from_at) / round_s))
        final_at = from_at + final_rounds * round_s if final_rounds > 0 else self.final_at
        return Rounds(_with_old_rounds_summed(tallies, final_at), self.carried_count, final_at)

    def until_last_failure(self, reading: Reading) -> Rounds:
        """Return the rounds that describe the failure. Later ones may have failures of another incident."""
        return self._until(reading.last_failure_at + reading.round_s)

    def _until(self, at: float) -> Rounds:
        count = len(self.tallies)
        while count > self.carried_count and self.tallies[count - 1].until_at > at:
            count -= 1
        return self._replace(tallies=self.tallies[:count])

    @property
    def mean(self) -> Rate:
        """The share that has failed in this run, weighted by time.

        Weighting by tests would lower it: the heartbeats of other agents are unknown during an outage.
        """
        routes = sum(tally.routes for tally in self.tallies)
        counted_s = sum(tally.counted_s for tally in self.tallies)
        failed_s = sum(tally.failed_s for tally in self.tallies)
        return Rate(round(routes * failed_s / counted_s), routes) if routes else Rate(0, 0)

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
        is_whole = len(parts) == 1 and len(self.tallies) <= len(tallies) + 2
        return Worst(worst, is_whole, is_about_equal(worst.rate(kinds).share, whole.share))

    def _failing_span(self, kinds: Collection[Kind]) -> Sequence[Tally]:
        """Return the rounds from the first failing one up to the last, which is left out.

        Its share is biased: it may have tests from after the repair, and it was chosen for having a failure.
        """
        failing = [number for number, tally in enumerate(self.tallies) if tally.rate(kinds).missed]
        if not failing:
            return []
        stop = max(failing[-1], self.carried_count)  # the carried tally stays, even if it is the last
        return self.tallies[failing[0] : stop]


def _with_old_rounds_summed(tallies: Sequence[Tally], final_at: float) -> tuple[Tally, ...]:
    """Bound the memory: replace the oldest final rounds by one tally for each of their stretches."""
    old, recent = tallies[: ROUNDS_KEPT // 2], tallies[ROUNDS_KEPT // 2 :]
    if len(tallies) <= ROUNDS_KEPT or old[-1].until_at > final_at:
        return tuple(tallies)
    ends = sorted({stretch.stop for kinds in (set(Kind), ()) for stretch in _stretches_of(old, kinds)})
    # The old tallies must shrink to half at least. With more stretches, the oldest ones become one.
    ends = ends[-len(old) // 2 :]
    return *(_sum_of(old[start:stop]) for start, stop in pairwise([0, *ends])), *recent


def _stretches_of(tallies: Sequence[Tally], kinds: Collection[Kind]) -> list[slice]:
    rates = [tally.rate(kinds) for tally in tallies]
    # A round in which all tests have failed has none that could be slow.
    counted = (rate if rate.total else Rate(0, 1) for rate in rates)
    return stretches([Sample(rate, tally.failures) for rate, tally in zip(counted, tallies, strict=True)])


def _tally_of(results: Sequence[Result], from_at: float, until_at: float) -> Tally:
    kinds = Counter(result.failed for result in results if result.failed)
    slow = [result for result in results if result.is_slow and not result.failed]
    return Tally(
        from_at,
        until_at,
        len(results),
        kinds,
        len(slow),
        failures=len({(result.sender, result.due_at) for result in results if result.is_affected}),
        routes=len({(result.sender, result.canary) for result in results}),
        counted_s=until_at - from_at,
        failed_s=(until_at - from_at) * kinds.total() / len(results),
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
        counted_s=sum(tally.counted_s for tally in tallies),
        failed_s=sum(tally.failed_s for tally in tallies),
        slow_s=median(slow_s) if slow_s else None,
        late_s=median(late_s) if late_s else None,
    )
