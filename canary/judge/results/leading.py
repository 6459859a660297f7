"""Chooses the row that hurts most, which becomes the headline, and the worst time of each row."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from canary.events import Activity, Kind, ResultRow, RowAlarm, RowState

TESTS_MIN = 5
"""A row with fewer tests and no alarm leads only if no other row of its rank fails."""

ALARM_LEAD = 0.1
"""A row without an alarm needs a share that is so much larger to lead. One faulty node fails the same share
of several rows, and chance would change the headline from one alert to the next."""

CHANCE_ERRORS = 2.5
"""Chance explains a share that is at most so many standard errors above the true one: 99 % of all shares."""

IRREVERSIBLE = frozenset({Kind.LOST, Kind.MISDELIVERED})


class Stretch(NamedTuple):
    """The time since a failure last changed."""

    from_wall: float
    round_s: float
    """Each sender has one turn in this time."""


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
    return row.share <= other.share + CHANCE_ERRORS * row.standard_error(other.share)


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


def row_of_alarm(row: ResultRow, before: ResultRow | None) -> ResultRow:
    """Return the earlier row of an open alarm if the new one has no failure, as after a restart of the agent.

    Only the incident decides that a failure is over.
    """
    shows_failure = row.hurts and (row.tests >= TESTS_MIN or row.alarm is not RowAlarm.NONE)
    return before if before and before.alarm is RowAlarm.OWN and not shows_failure else row


def worst_rows(
    recent: Sequence[ResultRow], before: Sequence[ResultRow], stretch: Stretch
) -> tuple[ResultRow, ...]:
    """Return the worst row of each activity.

    A failure counts if it has the incident's alarm, has led, or came with the worst row that has led. It no
    longer counts once another incident has the alarm for it.
    """
    foreign = {row.activity for row in recent if row.alarm is RowAlarm.OTHER}
    before = [
        row for row in before if not (row.activity in foreign and row.hurts and row.alarm is RowAlarm.NONE)
    ]
    leading, worst = leading_row(recent), {row.activity: row for row in before}
    is_peak = leading is not None and leading_row([leading, *before]) is leading
    has_sent_nothing = any(row.activity is Activity.SEND and 0 < row.failed == row.tests for row in before)
    for row in recent:
        known = worst.get(row.activity)
        is_beside_peak = is_peak and row.alarm is RowAlarm.NONE
        if row.hurts and (row is leading or row.alarm is RowAlarm.OWN or is_beside_peak):
            replaces = known is None or not known.hurts or is_worse(row, known, stretch)
        elif row.activity is Activity.RECEIVE and known and has_sent_nothing:
            replaces = False  # these deliveries are from after the worst time
        else:
            replaces = not row.hurts and (known is None or known.state is RowState.UNTESTED)
        if replaces:
            worst[row.activity] = row
    return tuple(worst[activity] for activity in Activity if activity in worst)


def is_worse(row: ResultRow, worst: ResultRow, stretch: Stretch) -> bool:
    """Return True if `row` is worse than `worst`, or has measured the same stretch better."""
    is_higher = (harm_within_row(row), row.affected) > (harm_within_row(worst), worst.affected)
    if row.kind is not worst.kind:
        return is_higher
    is_same_stretch = worst.until_wall >= stretch.from_wall or _is_sample(worst)
    lacks_senders = worst.until_wall < stretch.from_wall + stretch.round_s and row.affected > worst.affected
    if is_same_stretch and (lacks_senders or is_chance_peak(worst, row)):
        return True
    return is_higher and not is_chance_peak(row, worst)
