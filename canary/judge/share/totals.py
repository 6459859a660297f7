"""The counts of one failure since its onset, and the shares and worst rows that follow from them.

`TrialHistory` holds only the last minutes, so these counts are passed from one evaluation to the next. A
delivery is *due* if it should have been made, even if a failed send or a lost session has prevented it. An
alert's row "receive" counts only those that went over the wire. `rounds.py` has the other terms.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import Activity, FailureRecord, Kind, Rate, ResultRow, RowAlarm, RowState
from canary.judge.share.reading import Reading
from canary.judge.share.rounds import Rounds, Tally
from canary.judge.share.rows import Result, count_affected, counted_kinds, kinds_in_order
from canary.judge.share.window import Window

# --- the deliveries that were due ---


class PresentShare(NamedTuple):
    """The failure rate of a window, and the window's limits. The defaults mean that there is none."""

    rate: Rate = Rate(0, 0)
    from_wall: float = 0.0
    until_wall: float = 0.0


class DueCounts(NamedTuple):
    """One failure on one shard."""

    rounds: Rounds
    present: PresentShare = PresentShare()
    worst: Rate = Rate(0, 0)
    mean: Rate = Rate(0, 0)
    """Of this run of the agent."""


def first_due_counts(carried: FailureRecord | None, shard: str) -> DueCounts:
    """Return counts that have only the shard's part of `worst` from the earlier runs, if there were any.

    The record has only the sum of all its shards. So each gets an equal part, and these add up to the same
    share. The record does not say when that share was measured, so the times are -inf.
    """
    if carried is None or shard not in carried.shards:
        return DueCounts(Rounds())
    failed = carried.worst.missed // len(carried.shards)
    tests = carried.worst.total // len(carried.shards)
    return DueCounts(Rounds.after(Tally(-inf, -inf, tests, Counter({carried.kind: failed}))))


def count_due(reading: Reading, read: Callable[[float], list[Result]], before: DueCounts) -> DueCounts:
    """Return the next counts. `read` returns the deliveries that were due from a time on."""
    rounds, present = before.rounds, before.present
    if reading.failure.has_stopped:
        present = PresentShare(from_wall=present.from_wall)  # that time still limits `read`
    if (from_at := rounds.next_due_at(reading)) is not None:
        results = read(min(from_at, reading.read_from_at(present.from_wall)))
        rounds = rounds.counted(reading, results, from_at)
        if not reading.failure.has_stopped:
            present = _next_share(reading, results, present)
    failing, all_kinds = rounds.until_last_failure(reading), set(Kind)
    worst = failing.worst(all_kinds)
    if worst is None:  # too few rounds have failed
        return DueCounts(rounds, present, failing.mean, failing.mean)
    # A steady failure has one share. The mean would differ a little, because it weighs each round by its
    # length, and includes the last failing round.
    rate = worst.tally.rate(all_kinds)
    return DueCounts(
        rounds, present, rate, rate if worst.is_whole and not rounds.carried_count else failing.mean
    )


def due_shares(of_shards: Iterable[DueCounts], carried_mean: Rate) -> tuple[Rate, Rate, Rate]:
    """Return the present, the worst and the mean share of all shards together."""
    counts = list(of_shards)
    current = Rate.sum_of(one.present.rate for one in counts)
    # Without a result from each shard, the share of the others would be stated for all.
    if not current.missed or not all(one.present.rate.total for one in counts):
        current = Rate(0, 0)  # the record then states no present share, and not one of 0 %
    mean = Rate.sum_of([carried_mean, *(one.mean for one in counts)])
    if current.missed and not mean.missed:  # no round is complete yet
        mean = current
    worst = Rate.sum_of(one.worst for one in counts)
    return current, max(worst, mean, current, key=lambda rate: rate.share), mean


def _next_share(reading: Reading, results: list[Result], last: PresentShare) -> PresentShare:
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


# --- the rows send and receive ---


def first_row_counts(carried: FailureRecord | None, reading: Reading, activity: Activity) -> Rounds:
    """Return counts that have only the worst row of the earlier runs, if there were any."""
    for results in carried.measured if carried else ():
        for row in results.worst:
            if results.shard == reading.shard and row.activity is activity and row.hurts:
                return Rounds.after(_tally_of(row, reading.offset_s))
    return Rounds()


def count_row(reading: Reading, row: ResultRow, before: Rounds) -> Rounds:
    """Return the next counts of the present `row`. None are added if another incident has its alarm."""
    from_at = before.next_due_at(reading)
    if from_at is None:
        return before
    if row.alarm is RowAlarm.OTHER:
        return before.counted(reading, [], from_at)
    return before.counted(reading, reading.heartbeat_tests(row.activity, from_at, row.usual_s), from_at)


def with_worst_stretch(reading: Reading, row: ResultRow, rounds: Rounds) -> ResultRow:
    """Return a failing or slow row with the figures of its worst stretch. Other rows are unchanged."""
    worst = rounds.until_last_failure(reading).worst(counted_kinds(row)) if row.hurts else None
    if worst is None:
        return row
    tally = worst.tally
    latency_s = tally.slow_s if row.state is RowState.SLOW else tally.late_s
    return replace(
        row,
        tests=tally.tests,
        failed=tally.kinds.total(),
        slow=tally.slow,
        kinds=kinds_in_order(tally.kinds, tally.tests, {row.kind} if row.kind else set()),
        latency_s=latency_s or row.latency_s,
        from_wall=tally.from_at + reading.offset_s,
        until_wall=tally.until_at + reading.offset_s,
        # Only the worst stretch of earlier runs is known. So after a restart of the agent, a failure is
        # steady only if its row was so before.
        is_steady=worst.is_steady and (row.is_steady or not reading.failure.spans_runs),
    )


def _tally_of(row: ResultRow, wall_offset_s: float) -> Tally:
    from_at = row.from_wall - wall_offset_s
    until_at = row.until_wall - wall_offset_s
    tally = Tally(from_at, until_at, row.tests, Counter(dict(row.kinds)), row.slow)
    # A row's `latency_s` is that of its slow tests or of its late ones. A tally has a field for each.
    if row.state is RowState.SLOW:
        return tally._replace(slow_s=row.latency_s)
    if Kind.LATE in tally.kinds:
        return tally._replace(late_s=row.latency_s)
    return tally
