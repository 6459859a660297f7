"""The counts of one failure that are kept between evaluations, and the shares that follow from them.

`TrialHistory` holds only the last minutes, so these counts cover the time since the onset.

    due delivery   one that should have been made, even if a failed send or a lost session has prevented it
    round          the time in which each sender sends once
    stretch        consecutive rounds whose shares of failed tests differ only by chance
    row            one line of an alert's results, such as send or receive
"""

from collections import Counter
from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import Activity, FailureRecord, Kind, Rate, ResultRow, ShardResults
from canary.judge.share.due_counts import DueCounts
from canary.judge.share.reading import Reading
from canary.judge.share.rounds import Tally
from canary.judge.share.row_counts import RowCounts
from canary.judge.share.rows import Result


class DueShares(NamedTuple):
    """The shares of the due deliveries that have failed, on all shards of a failure."""

    current: Rate
    worst: Rate
    mean: Rate


class FailureCounts:
    """`carried` is the record of the same failure that an earlier run has left open. Its counts go on."""

    def __init__(self, carried: FailureRecord | None = None) -> None:
        self._carried = carried
        self._due: dict[str, DueCounts] = {}
        """The counts for `shares`, by shard."""
        self._rows: dict[tuple[str, Activity], RowCounts] = {}
        """The counts for the worst rows of send and receive, by shard and activity."""

    def add_due(self, reading: Reading, read: Callable[[float], list[Result]]) -> None:
        """Count the latest deliveries of one shard. `read` returns those that were due from a time on."""
        if reading.shard not in self._due:
            self._due[reading.shard] = DueCounts(self._carried_worst(reading.shard))
        self._due[reading.shard].add(reading, read)

    def shares(self, failure: FailureRecord) -> DueShares:
        """Call `add_due` for each shard of the failure first."""
        present = [self._due[shard].present.rate for shard in failure.shards]
        current = Rate.sum_of(present)
        # Without a result from each shard, the share of the others would be stated for all.
        if failure.has_stopped or not current.missed or not all(rate.total for rate in present):
            current = Rate(0, 0)  # the record then states no present share, and not one of 0 %
        worst, mean = self._worst_and_mean(failure.shards)
        if current.missed and not mean.missed:  # no round is complete yet
            mean = current
        return DueShares(current, max(worst, mean, current, key=lambda rate: rate.share), mean)

    def _carried_worst(self, shard: str) -> Tally | None:
        """Return one shard's part of `worst` from the earlier runs, or None.

        The record has only the sum of all its shards. So each gets an equal part, and these add up to the
        same share. The record does not say when that share was measured, so the times are -inf.
        """
        carried = self._carried
        if carried is None or shard not in carried.shards:
            return None
        failed = carried.worst.missed // len(carried.shards)
        tests = carried.worst.total // len(carried.shards)
        return Tally(from_at=-inf, until_at=-inf, tests=tests, kinds=Counter({carried.kind: failed}))

    def _worst_and_mean(self, shards: Sequence[str]) -> tuple[Rate, Rate]:
        """Return the worst and the mean share of all shards together.

        `Rounds.worst` is None while too few rounds have failed, and the mean then stands in for it. If one
        stretch covers the whole failure (`is_whole`), its share is also used as the mean. The two would
        otherwise differ for a steady failure: a stretch weighs each test alike and leaves out the last
        failing round, while the mean weighs each round by its routes.
        """
        carried = self._carried
        all_kinds = set(Kind)
        worst_rates = []
        means = [carried.deliveries] if carried else []
        for shard in shards:
            rounds = self._due[shard].rounds
            worst = rounds.worst(all_kinds)
            worst_rate = worst.tally.rate(all_kinds) if worst else rounds.mean
            worst_rates.append(worst_rate)
            has_one_share = worst is not None and worst.is_whole and not carried
            means.append(worst_rate if has_one_share else rounds.mean)
        return Rate.sum_of(worst_rates), Rate.sum_of(means)

    def with_worst_stretches(self, results: ShardResults, reading: Reading) -> ShardResults:
        """Count the latest sends and deliveries, and update their worst rows from these counts."""
        worst = {row.activity: row for row in results.worst}
        for row in results.recent:
            if row.activity not in (Activity.SEND, Activity.RECEIVE):
                continue
            key = results.shard, row.activity
            if key not in self._rows:
                self._rows[key] = RowCounts(self._carried_row(*key), reading.offset_s)
            self._rows[key].add(reading, row)
            if row.activity in worst:
                worst[row.activity] = self._rows[key].with_worst_stretch(reading, worst[row.activity])
        return replace(results, worst=tuple(worst.values()))

    def _carried_row(self, shard: str, activity: Activity) -> ResultRow | None:
        """Return the worst row of earlier runs."""
        if self._carried is None:
            return None
        for results in self._carried.measured:
            for row in results.worst:
                if results.shard == shard and row.activity is activity:
                    return row
        return None
