"""Chooses the *leading* row, which hurts most and becomes the headline. `RowHarm` has the order.

An alert has a row for each activity: connect, send, receive and history. A row *hurts* if it is failing or
slow. Its `alarm` shows whether the detector has raised an alarm for it, and whether that belongs to this
incident (`OWN`) or to another one (`OTHER`).
"""

from collections.abc import Iterable
from typing import NamedTuple

from canary.events import Activity, Kind, ResultRow, RowAlarm, RowState

TESTS_MIN = 5
"""A row with fewer tests is uncertain, unless it has the incident's alarm. See `RowHarm.is_certain`."""

SAMPLES_MIN = 20
"""Fewer tests give no share if chance has chosen their nodes."""

HEARTBEATS_MIN = 3
"""Fewer sends or deliveries give no share at all. A stall of the agent may have left only one node's."""

ALARM_LEAD = 0.1
"""A row without an alarm needs a share that is so much larger to lead. One faulty node fails the same share
of several rows, and chance would change the headline from one alert to the next."""

CHANCE_ERRORS = 2.5
"""Chance explains a share that is at most so many standard errors above the true one: 99 % of all shares."""

GROWN_FACTOR = 1.2
"""Two shares are about equal unless one is this many times the other."""

IRREVERSIBLE = frozenset({Kind.LOST, Kind.MISDELIVERED})


class RowHarm(NamedTuple):
    """How much a row hurts. In a comparison, the first field that differs decides."""

    is_irreversible: bool
    is_main: bool
    """False for the history and for slow connecting, which hurt less than live traffic."""
    is_certain: bool
    """True if it has enough tests, or the incident's alarm."""
    is_failing: bool
    """False if it is only slow."""
    share: float
    """The share of affected tests, plus `ALARM_LEAD` if the row has the incident's alarm."""

    def ties_except_for_share(self, other: RowHarm) -> bool:
        return self._replace(share=other.share) == other


def is_about_equal(first_share: float, second_share: float) -> bool:
    return max(first_share, second_share) < GROWN_FACTOR * min(first_share, second_share)


def leading_row(rows: Iterable[ResultRow]) -> ResultRow | None:
    """Return the failing or slow row with the highest `harm_of`. None if there is no such row."""
    hurting = [row for row in rows if row.hurts and row.alarm is not RowAlarm.OTHER]
    candidates = [row for row in hurting if not _is_high_by_chance(row, hurting)]
    # `max` returns the first of equal rows, so their order decides a tie.
    return max(candidates, key=harm_of, default=None)


def _is_high_by_chance(row: ResultRow, rivals: Iterable[ResultRow]) -> bool:
    """Return True if only chance may have given `row` a larger share than a rival with far more tests.

    For example, one of three nodes fails, and with it 33 % of all tests. Of only five new connections, three
    or more then fail in one case of five. Their 60 % must not take the headline from the deliveries. The
    standard error of five tests is 21 points here, so chance explains up to 33 + 2.5 * 21 = 86 %.
    """
    if not is_sample(row):
        return False
    for rival in rivals:
        do_shares_decide = harm_within_row(row).ties_except_for_share(harm_within_row(rival))
        # With a smaller share, twice as many affected tests mean more than twice as many tests.
        has_far_more_tests = rival.affected >= 2 * row.affected
        if do_shares_decide and has_far_more_tests and row.share > rival.share:
            highest_by_chance = rival.share + CHANCE_ERRORS * row.standard_error(rival.share)
            if row.share <= highest_by_chance:
                return True
    return False


def is_sample(row: ResultRow) -> bool:
    """Return True if chance has chosen the nodes of the row's tests. Other tests use each node equally.

    That is so for new sessions and reads behind a load balancer, whose rows have no `node_pairs`.
    """
    is_slow_call = row.state is RowState.SLOW and row.activity in (Activity.CONNECT, Activity.HISTORY)
    return (is_slow_call or row.kind in (Kind.UNCONNECTABLE, Kind.UNREADABLE)) and not row.node_pairs


def has_share(row: ResultRow, has_vacant_nodes: bool = False) -> bool:
    """Return True if the share of a row stands for all users. Otherwise only its counts may be stated.

    `has_vacant_nodes` is True if a node may have no canary, so that the others weigh too much.
    """
    if row.tests >= SAMPLES_MIN:
        return True
    least = HEARTBEATS_MIN if row.activity in (Activity.SEND, Activity.RECEIVE) else 1
    is_whole_round = row.tests >= least and not is_sample(row) and not row.is_partial
    return is_whole_round and (row.share == 1 or not has_vacant_nodes)


def harm_of(row: ResultRow) -> RowHarm:
    is_failing = row.state is RowState.FAILING
    is_slow_connect = row.activity is Activity.CONNECT and row.state is RowState.SLOW
    has_alarm = row.alarm is RowAlarm.OWN
    return RowHarm(
        is_irreversible=is_failing and row.kind in IRREVERSIBLE,
        is_main=row.activity is not Activity.HISTORY and not is_slow_connect,
        is_certain=row.tests >= TESTS_MIN or has_alarm,
        is_failing=is_failing,
        share=row.share + ALARM_LEAD if has_alarm else row.share,
    )


def harm_within_row(row: ResultRow) -> RowHarm:
    """As `harm_of`, to compare rows of one activity. Doubled and reordered messages weigh as slow ones.

    A slowdown reorders a few messages, and they must not hide it.
    """
    harm = harm_of(row)
    if row.kind in (Kind.DUPLICATED, Kind.REORDERED):
        return harm._replace(is_failing=False)
    return harm
