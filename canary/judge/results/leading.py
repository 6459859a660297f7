"""Chooses the row that hurts most, which becomes the headline."""

from collections.abc import Iterable

from canary.events import Activity, Kind, ResultRow, RowAlarm, RowState

TESTS_MIN = 5
"""A row with fewer tests and no alarm leads only if no other row of its rank fails."""

ALARM_LEAD = 0.1
"""A row without an alarm needs a share that is so much larger to lead. One faulty node fails the same share
of several rows, and chance would change the headline from one alert to the next."""

IRREVERSIBLE = frozenset({Kind.LOST, Kind.MISDELIVERED})


def leading_row(rows: Iterable[ResultRow]) -> ResultRow | None:
    """Return the failing or slow row with the highest `harm_of`. None if there is no such row."""
    own = [row for row in rows if row.hurts and row.alarm is not RowAlarm.OTHER]
    # `max` returns the first of equal rows, so their order decides a tie.
    return max(own, key=harm_of, default=None)


def harm_of(row: ResultRow) -> tuple[bool, bool, bool, bool, float]:
    """Return a key that is higher for a row that hurts more."""
    is_failing = row.state is RowState.FAILING
    is_slow_connect = row.activity is Activity.CONNECT and row.state is RowState.SLOW
    return (
        is_failing and row.kind in IRREVERSIBLE,
        row.activity is not Activity.HISTORY and not is_slow_connect,
        row.tests >= TESTS_MIN or row.alarm is RowAlarm.OWN,
        is_failing,
        row.share + ALARM_LEAD * (row.alarm is RowAlarm.OWN),
    )


def harm_within_row(row: ResultRow) -> tuple[bool, bool, bool, bool, float]:
    """As `harm_of`, to compare rows of one activity. Doubled and reordered messages weigh as slow ones.

    A slowdown reorders a few messages, and they must not hide it.
    """
    is_irreversible, is_main, is_certain, is_failing, share = harm_of(row)
    is_mild = row.kind in (Kind.DUPLICATED, Kind.REORDERED)
    return is_irreversible, is_main, is_certain, is_failing and not is_mild, share
