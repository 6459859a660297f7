"""Counts the tests of a spot check in the rows of an alert: connect, send, receive and history.

An agent counts its rows over a window of time. A check needs none, and counts each final verdict. Both make
their rows with `row_of`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import NamedTuple

from canary.events import (
    ACCEPTED,
    Activity,
    Attached,
    Canary,
    CanaryName,
    Closed,
    Detached,
    ErrorCode,
    Event,
    HeartbeatId,
    Kind,
    Looked,
    Refused,
    ResultRow,
    Scope,
    Settled,
    Unanswered,
    Verdict,
)
from canary.judge.failures import failures, route_failures
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.place.evident import REPEATS, evident_scope
from canary.judge.share.leading import leading_row
from canary.judge.share.rows import ACTIVITIES, Alarms, Result, path_rates, row_of
from canary.judge.spotcheck.collect import of_type
from canary.judge.spotcheck.result import ARRIVED, JUDGED, Health, SpotCheckResult
from canary.judge.spotcheck.slowdowns import Slowdown


class SpotRows(NamedTuple):
    shards: list[str]
    """The shards with failed tests, or else the slow ones. The rows count only these; if it is empty, all."""
    rows: list[ResultRow]
    scope: Scope
    """Where the tests of the *leading* row fail: the one that hurts most, and becomes the headline."""


def spot_rows(
    result: SpotCheckResult,
    events: Sequence[Event],
    canaries: Iterable[Canary],
    slowdowns: Sequence[Slowdown],
) -> SpotRows:
    """Return a row for each activity. A single failed test makes its row fail, as it does the check."""
    shard_of: dict[str, str] = {canary.name: canary.shard for canary in canaries}
    for settled in result.settled:
        shard_of[settled.route.sender] = settled.labels.shard
        shard_of[settled.route.receiver] = settled.labels.shard
    tests = _tests_by_activity(result, events, slowdowns)
    failed_canaries = list[str]()
    for row_tests in tests.values():
        failed_canaries += [test.canary for test in row_tests if test.failed]

    shards = {shard_of[name] for name in failed_canaries if name in shard_of}
    if not shards:
        shards = {slowdown.shard for slowdown in slowdowns}
    if shards:
        left_out = {name for name, shard in shard_of.items() if shard not in shards}
        for activity, row_tests in tests.items():
            tests[activity] = [test for test in row_tests if test.canary not in left_out]

    # A check has no detector, so it makes up the alarms. With an alarm, one affected test is enough for a row
    # to fail or be slow. `Kind.LATE` is the alarm for slow rows.
    if failed_canaries:
        # A slow row must not lead while another fails, because only a failure decides the check. A row whose
        # alarm is that of an `other` incident never leads.
        alarms = Alarms(own=set(Kind) - {Kind.LATE}, other={Kind.LATE})
    else:
        alarms = Alarms(own={Kind.LATE})
    rows = [row_of(activity, row_tests, alarms) for activity, row_tests in tests.items()]
    leading = leading_row(rows)
    rates = path_rates(leading, tests[leading.activity]) if leading else {}
    return SpotRows(sorted(shards), rows, evident_scope(rates, repeats=REPEATS))


def _tests_by_activity(
    result: SpotCheckResult, events: Sequence[Event], slowdowns: Sequence[Slowdown]
) -> dict[Activity, list[Result]]:
    codes = {event.heartbeat: event.code for event in events if isinstance(event, Refused | Unanswered)}
    tests = {
        Activity.CONNECT: _sessions(result, events),
        Activity.SEND: list(_sends(result.closed, codes, slowdowns)),
        Activity.RECEIVE: [
            _delivery(settled, slowdowns) for settled in result.settled if _is_judged(settled)
        ],
        Activity.HISTORY: list(_lookups(result.closed, events, slowdowns)),
    }
    for call in result.failed_calls:
        kind = CALL_RULES[call.aspect].kind
        tests[ACTIVITIES[kind]].append(_test(call.canary, kind, call.error, call.code))
    for closed in result.closed:
        tests[Activity.RECEIVE] += [_test(closed.heartbeat.sender, Kind.MISDELIVERED) for _ in closed.leaks]
    return tests


def _test(canary: str, failed: Kind | None = None, reason: str = "", code: ErrorCode | None = None) -> Result:
    return Result(0.0, 0.0, CanaryName(canary), failed, code=code, reason=reason)  # a check needs no times


def _sessions(result: SpotCheckResult, events: Sequence[Event]) -> list[Result]:
    """Return one test for each canary that has tried to connect."""
    attached = {event.canary for event in of_type(events, Attached)}
    codes = {event.canary: event.code for event in of_type(events, Detached)}
    tests: dict[CanaryName, Result] = {name: _test(name) for name in attached}
    for refusal in result.refusals:
        tests[refusal.canary] = _test(refusal.canary, Kind.UNCONNECTABLE, refusal.reason, refusal.code)
    # A restart ends sessions too. That counts only if the check has failed for no other reason.
    fails_by_sessions_alone = result.text_health is Health.FAILING and not result.kinds
    endings = result.endings if fails_by_sessions_alone else ()
    for ending in (*endings, *result.violations):
        tests[ending.canary] = _test(ending.canary, Kind.DETACHED, ending.reason, ending.code)
    for name, reason in result.troubles.items():
        kind = Kind.DETACHED if name in attached else Kind.UNCONNECTABLE
        tests[name] = _test(name, kind, reason, codes.get(name))
    return [test for name, test in tests.items() if name not in result.disabled]


def _sends(
    heartbeats: Iterable[Closed], codes: Mapping[HeartbeatId, ErrorCode | None], slowdowns: Sequence[Slowdown]
) -> Iterator[Result]:
    for closed in heartbeats:
        heartbeat = closed.heartbeat
        kind = _failure_of(closed, Activity.SEND)
        if kind:
            test = _test(heartbeat.sender, kind, closed.answer, codes.get(heartbeat.id))
        elif closed.answer == ACCEPTED and closed.answered_at is not None:
            took_s = closed.answered_at - closed.sent_at
            is_slow = any(_is_slow_send(closed, took_s, slowdown) for slowdown in slowdowns)
            test = _test(heartbeat.sender)._replace(latency_s=took_s, is_slow=is_slow)
        else:
            continue
        node = closed.settled[0].labels.sender.node if closed.settled else test.sender_node
        yield test._replace(sender_node=node, receiver_node=node)


def _is_slow_send(closed: Closed, took_s: float, slowdown: Slowdown) -> bool:
    return took_s > slowdown.bound_s and any(map(slowdown.includes, closed.settled))


def _is_judged(settled: Settled) -> bool:
    return settled.verdict in JUDGED or bool(settled.flags)


def _delivery(settled: Settled, slowdowns: Sequence[Slowdown]) -> Result:
    is_slow = settled.verdict is Verdict.DELIVERED and any(
        slowdown.includes(settled) for slowdown in slowdowns
    )
    return _test(settled.route.receiver, _failure_of_delivery(settled))._replace(
        latency_s=settled.latency_s,
        is_slow=is_slow,
        sender_node=settled.labels.sender.node,
        receiver_node=settled.labels.receiver.node,
    )


def _failure_of_delivery(settled: Settled) -> Kind | None:
    for failure in route_failures(settled):
        if ACTIVITIES[failure.kind] is Activity.RECEIVE:
            return failure.kind
    # A failure of another row, such as `lost`, may have kept the heartbeat from arriving too.
    return None if settled.verdict in ARRIVED else Kind.UNDELIVERED


def _lookups(
    heartbeats: Iterable[Closed], events: Sequence[Event], slowdowns: Sequence[Slowdown]
) -> Iterator[Result]:
    """Yield one test for each heartbeat that was looked up, with the latency of its last lookup."""
    lookups_s = {lookup.heartbeat: lookup.at - lookup.began_at for lookup in of_type(events, Looked)}
    bounds_s = {slowdown.shard: slowdown.bound_s for slowdown in slowdowns}
    for closed in heartbeats:
        heartbeat = closed.heartbeat
        took_s = lookups_s.get(heartbeat.id)
        if kind := _failure_of(closed, Activity.HISTORY):
            yield _test(heartbeat.sender, kind)
        elif took_s is not None:
            is_slow = took_s > bounds_s.get(heartbeat.shard, inf)
            yield _test(heartbeat.sender)._replace(latency_s=took_s, is_slow=is_slow)


def _failure_of(closed: Closed, activity: Activity) -> Kind | None:
    """Return the worst failure of a heartbeat in this row."""
    for failure in failures(closed):
        if ACTIVITIES[failure.kind] is activity:
            return failure.kind
    return None
