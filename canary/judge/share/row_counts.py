"""Counts the tests of an alert's row "send" or "receive" since the onset, to find the row's worst stretch."""

from collections import Counter

from msgspec.structs import replace

from canary.events import Kind, ResultRow, RowAlarm, RowState
from canary.judge.share.reading import Reading
from canary.judge.share.rounds import Rounds, Tally
from canary.judge.share.rows import counted_kinds, kinds_in_order
from canary.judge.share.since_onset import count_rounds, rewind


class RowCounts:
    """One row of one failure on one shard. `carried` is its worst row from earlier runs of the agent."""

    def __init__(self, carried: ResultRow | None, wall_offset_s: float) -> None:
        self._rounds = Rounds(_tally_of(carried, wall_offset_s) if carried and carried.hurts else None)

    def add(self, reading: Reading, row: ResultRow) -> None:
        """Count the latest tests of the present `row`. None count if another incident has its alarm."""
        from_at = rewind(reading, self._rounds)
        if from_at is None:
            return
        results = reading.heartbeat_tests(row.activity, from_at, row.usual_s)
        count_rounds(reading, self._rounds, [] if row.alarm is RowAlarm.OTHER else results, from_at)

    def with_worst_stretch(self, reading: Reading, row: ResultRow) -> ResultRow:
        """Return a failing or slow row with the figures of its worst stretch. Other rows are unchanged."""
        if not row.hurts:
            return row
        worst = self._rounds.worst(counted_kinds(row))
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
