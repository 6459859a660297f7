"""Chooses the row that hurts most, which becomes the headline."""

from collections.abc import Iterable
from math import sqrt

from canary.events import Activity, Kind, ResultRow, RowAlarm, RowState

TESTS_MIN = 5
"""A row with fewer tests and no alarm leads only if no other row of its rank fails."""

ALARM_LEAD = 0.1
"""A row without an alarm needs a share that is so much larger to lead. One faulty node fails the same share
of several rows, and chance would change the headline from one alert to the next."""

CHANCE_ERRORS = 2.5
"""Chance explains a share that is at most so many standard errors above the true one: 99 % of all shares."""

IRREVERSIBLE = frozenset({Kind.LOST, Kind.MISDELIVERED})


def leading_row(rows: Iterable[ResultRow]) -> ResultRow | None:
    """Return the failing or slow row with the highest `harm_of`. None if there is no such row."""
    own = [row for row in rows if row.hurts and row.alarm is not RowAlarm.OTHER]
    own = [row for row in own if not (_is_sample(row) and any(is_chance_peak(row, one) for one in own))]
    # `max` returns the first of equal rows, so their order decides a tie.
    return max(own, key=harm_of, default=None)


def is_chance_peak(row: ResultRow, other: ResultRow) -> bool:
    """Return True if only chance may have given `row` a larger share than `other`, which has far more tests.

    If a third of all tests fail, three of five do so every fifth time.
    """
    is_comparable = harm_within_row(row)[:-1] == harm_within_row(other)[:-1]
    if not is_comparable or row.share <= other.share or other.affected < 2 * row.affected:
        return False
    if row.share == 1 and not _is_sample(row):  # a total failure, which `other` has only after its repair
        return False
    standard_error = sqrt(other.share * (1 - other.share) / row.tests)
    return row.share <= other.share + CHANCE_ERRORS * standard_error


def _is_sample(row: ResultRow) -> bool:
    """Return True for new sessions and reads behind a load balancer. Other tests use each node equally."""
    return row.kind in (Kind.UNCONNECTABLE, Kind.UNREADABLE) and not row.node_pairs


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
