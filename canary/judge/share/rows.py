"""Makes a row from single tests.

A *row* has the results of one activity: connect, send, receive or history. It is failing or slow if the
detector has an alarm for that, or if `NOTABLE_SHARE` of its tests are so. In both states it *hurts*.

`row_of` makes a row, for an agent and for a spot check alike. `sums.py` adds rows up. A *path* is the pair
of the sender's and the receiver's node.

`Kind.LATE` has two meanings. As the kind of a failed test, the message came after its deadline. As the kind
of an alarm, it is a *slowdown*: messages take far longer than usual, even if they meet the deadline.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set
from statistics import median
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import (
    ASPECTS,
    GRAVITY,
    UNKNOWN,
    WAY_IN,
    Activity,
    Aspect,
    CanaryName,
    ErrorCode,
    FailureRecord,
    Kind,
    Rate,
    ResultRow,
    RowAlarm,
    RowState,
)
from canary.judge.place.evident import Path, common_node
from canary.judge.record.outline import Outline
from canary.judge.record.rates import rates_of
from canary.judge.share.leading import IRREVERSIBLE, harm_within_row

EXACT_ROUNDS = 4
"""A share is exact if the same routes were affected in at least so many rounds."""


class Result(NamedTuple):
    """One test."""

    due_at: float
    """When the heartbeat was due to be sent, or the call began."""
    at: float
    """When its result was first known."""
    canary: CanaryName
    """The canary that has made the call, or had to receive the heartbeat."""
    failed: Kind | None = None
    """None if it has succeeded, even slowly."""
    latency_s: float | None = None
    is_slow: bool = False
    code: ErrorCode | None = None
    reason: str = ""
    sender_node: str = UNKNOWN
    receiver_node: str = UNKNOWN
    sender: str = ""
    """The canary that has sent the heartbeat."""

    @property
    def is_affected(self) -> bool:
        """True if it has failed or was slow."""
        return self.failed is not None or self.is_slow

    @property
    def is_through_way_in(self) -> bool:
        return WAY_IN in (self.sender_node, self.receiver_node)


def median_s(results: Iterable[Result]) -> float | None:
    latencies_s = [result.latency_s for result in results if result.latency_s is not None]
    return median(latencies_s) if latencies_s else None


def count_affected(results: Iterable[Result]) -> int:
    return sum(result.is_affected for result in results)


def is_exact(results: Iterable[Result]) -> bool:
    """Return True if chance has no part in the share: the same routes were affected in each whole round."""
    counts = Counter((result.sender, result.canary, result.is_affected) for result in results)
    routes = {(sender, receiver) for sender, receiver, _ in counts}
    has_mixed_route = len(counts) > len(routes)
    tests_per_route = set(counts.values())
    return not has_mixed_route and len(tests_per_route) == 1 and min(tests_per_route) >= EXACT_ROUNDS


def send_share(deliveries: Iterable[Result], sends: Iterable[Result]) -> float | None:
    """Return the share of the slow deliveries' time that passed before the chat had confirmed their sends."""
    sends_s = {(send.sender, send.due_at): send.latency_s for send in sends}
    in_sends_s = total_s = 0.0
    for delivery in deliveries:
        send_s = sends_s.get((delivery.sender, delivery.due_at))
        if delivery.is_slow and delivery.latency_s and send_s is not None:
            in_sends_s += min(send_s, delivery.latency_s)
            total_s += delivery.latency_s
    return in_sends_s / total_s if total_s else None


NOTABLE_SHARE = 0.1
"""From this share on, a row is failing or slow although the detector has no alarm for it."""

NODE_PAIRS_MAX = 32

NOT_IN_TIME = frozenset({Kind.UNDELIVERED, Kind.LATE})
"""A share counts these together, because a message is missing until it arrives late."""

_KINDS = {
    Activity.CONNECT: (Kind.DETACHED, Kind.UNCONNECTABLE),
    Activity.SEND: (Kind.REJECTED, Kind.UNACKED),
    Activity.RECEIVE: (
        Kind.UNDELIVERED,
        Kind.LATE,
        Kind.MISDELIVERED,
        Kind.CORRUPTED,
        Kind.DUPLICATED,
        Kind.REORDERED,
        Kind.UNMEASURED,
    ),
    Activity.HISTORY: (Kind.UNREADABLE, Kind.LOST, Kind.UNREPLAYED, Kind.STALE),
}
ACTIVITIES = {kind: activity for activity, kinds in _KINDS.items() for kind in kinds}
"""The row in which each kind of failure is shown."""


class Alarms(NamedTuple):
    """The present kinds of failure on a shard: those of the incident, and those of other incidents."""

    own: Set[Kind] = frozenset()
    other: Set[Kind] = frozenset()

    def of(self, kind: Kind) -> RowAlarm:
        """Return which incident has an alarm for the row of this kind.

        An alarm for any kind of that row counts. Only a slowdown is kept apart from the other kinds.
        """
        alike = {Kind.LATE} if kind is Kind.LATE else set(_KINDS[ACTIVITIES[kind]]) - {Kind.LATE}
        if alike & self.own:
            return RowAlarm.OWN
        return RowAlarm.OTHER if alike & self.other else RowAlarm.NONE


def counted_kinds(row: ResultRow) -> Set[Kind]:
    """Return the kinds of failure that count for a row's share, as in `22% of messages do not arrive`.

    That share must not include doubled messages, for example. A slow row has no such kinds.
    """
    if row.state is RowState.SLOW or row.kind is None:
        return frozenset()
    if row.activity is not Activity.RECEIVE:
        return frozenset(Kind)
    return NOT_IN_TIME if row.kind in NOT_IN_TIME else {row.kind}


def alarmed_kinds(incident: FailureRecord | Outline) -> set[Kind]:
    """Return the kinds of failure of an incident for which a measured row has the alarm.

    Kinds that lookups find (`Aspect.LOOK`), such as `LOST`, are left out: the incident has its own counts for
    them. `incident.stored` counts only the lookups of messages that did not arrive. If it has any, the row
    for receive shows these messages as missing, and has the alarm instead.
    """
    kinds = {kind for kind in (incident.kind, *incident.also) if ASPECTS[kind] is not Aspect.LOOK}
    has_missing_messages = incident.kind in (Kind.LOST, Kind.UNREPLAYED) and incident.stored.total > 0
    if has_missing_messages:
        kinds.add(Kind.UNDELIVERED)
    return kinds


def row_of(
    activity: Activity, results: Sequence[Result], alarms: Alarms, locating: Sequence[Result] = ()
) -> ResultRow:
    """Return the row of these tests, which are in the order of time. It has no times and no usual latency.

    The row's nodes are found from the tests `locating`, or else from `results`. An agent leaves some tests
    out of `results`, so that all nodes weigh the same, and passes all of them as `locating`.
    """
    if not results:
        return ResultRow(activity, RowState.UNTESTED)
    locating, results = locating or results, _affected_side(results)
    failed = [result for result in results if result.failed]
    slow = [result for result in results if result.is_slow and not result.failed]
    counts = Counter(result.failed for result in failed if result.failed)
    kinds = kinds_in_order(counts, len(results), alarms.own)
    code, reason = _main_error(failed)
    as_ok = ResultRow(activity, RowState.OK, len(results), len(failed), len(slow), kinds, code, reason)
    # The same counts may justify several states. The one that hurts most is shown.
    row = max([as_ok, *_hurting_forms(as_ok, alarms)], key=row_priority)

    late = [result for result in failed if result.failed is Kind.LATE]
    if row.state is RowState.SLOW:
        timed = slow
    elif row.state is RowState.FAILING and late:
        timed = late
    else:
        timed = [result for result in results if not result.failed]
    rates = path_rates(row, locating)
    return replace(
        row,
        is_exact=is_exact(results),
        latency_s=median_s(timed),
        node=common_node(rates),
        node_pairs=_affected_paths(rates),
    )


def _affected_side(results: Sequence[Result]) -> Sequence[Result]:
    """Return only the tests through the way in, or only those of the nodes, if the others are not affected.

    Every user passes both, so the side that works must not lower the share.
    """
    sides = {result.is_through_way_in for result in results if result.is_affected}
    return [result for result in results if result.is_through_way_in in sides] if sides else results


def kinds_in_order(counts: Counter[Kind], tests: int, alarmed: Set[Kind]) -> tuple[tuple[Kind, int], ...]:
    """Return the counts with the gravest kind first. A kind that is rare and has no alarm comes last."""

    def rank(kind: Kind) -> tuple[bool, bool, int]:
        is_rare = kind not in alarmed and counts[kind] < NOTABLE_SHARE * tests
        return kind not in IRREVERSIBLE, is_rare, GRAVITY.index(kind)

    return tuple((kind, counts[kind]) for kind in sorted(counts, key=rank))


def _hurting_forms(row: ResultRow, alarms: Alarms) -> list[ResultRow]:
    """Return the row in the states failing and slow, each only if it has an alarm or a notable share."""
    forms = []
    if row.kind:
        # A late message was missing at its deadline, so the alarm for missing messages covers it. The alarm
        # for a slowdown covers it too, if the late messages are at least as many as the merely slow ones.
        alarm = alarms.of(Kind.UNDELIVERED if row.kind is Kind.LATE else row.kind)
        if row.kind is Kind.LATE and Kind.LATE in alarms.own and row.failed >= row.slow:
            alarm = RowAlarm.OWN
        forms.append(replace(row, state=RowState.FAILING, alarm=alarm))
    if row.slow:
        # Slow reads raise the same alarm as failed ones.
        slow_kind = Kind.UNREADABLE if row.activity is Activity.HISTORY else Kind.LATE
        alarm = alarms.of(slow_kind)
        if row.activity in (Activity.CONNECT, Activity.SEND) and alarm is RowAlarm.OWN:
            alarm = RowAlarm.NONE  # the alarm is for slow deliveries, so this row needs a notable share
        forms.append(replace(row, state=RowState.SLOW, alarm=alarm))
    return [form for form in forms if form.alarm is not RowAlarm.NONE or form.share >= NOTABLE_SHARE]


def row_priority(row: ResultRow) -> tuple[object, ...]:
    """Return a key that is higher for the row that is shown, among several of one activity."""
    # Reads have one alarm for errors and for slow answers, so the alarm does not decide between the two. When
    # the history slows down, the first reads time out and count as failed. So the state slow wins as soon as
    # a third of the reads are slow.
    is_slow_history = row.activity is Activity.HISTORY and row.state is RowState.SLOW and row.share >= 1 / 3
    return row.hurts, row.alarm is not RowAlarm.OTHER, is_slow_history, harm_within_row(row)


def _main_error(failed: Sequence[Result]) -> tuple[ErrorCode | None, str]:
    """Return the most frequent class of error, and its latest text."""
    latest_first = [result for result in reversed(failed) if result.code or result.reason]
    if not latest_first:
        return None, ""
    [(code, _)] = Counter(result.code for result in latest_first).most_common(1)
    for result in latest_first:
        if result.code == code and result.reason:
            return code, result.reason
    return code, ""


def path_rates(row: ResultRow, results: Iterable[Result]) -> dict[Path, Rate]:
    """Return for each path how many of a row's tests are affected. Empty if the row does not hurt."""
    if not row.hurts:
        return {}
    tests = []
    for result in results:
        is_affected = result.is_slow if row.state is RowState.SLOW else bool(result.failed)
        tests.append(((result.sender_node, result.receiver_node), is_affected))
    return rates_of(tests)


def _affected_paths(rates: Mapping[Path, Rate]) -> tuple[Path, ...]:
    """Return the paths between named nodes on which tests keep failing or being slow."""
    paths = []
    for path, rate in rates.items():
        if UNKNOWN not in path and rate.missed >= 2 and rate.share >= NOTABLE_SHARE:
            paths.append(path)
    return tuple(sorted(paths))[:NODE_PAIRS_MAX]
