"""Selects the tests that an alert's rows "connect" and "history" count. `present_rows.py` makes the rows.

A *call* (`Tried`) is an attempt to open a session, or a read of the store or the replay. Calls are rare and
irregular, so their plain share would mislead. `call_tests` selects among those since the failure began:

| the shard has    | its row has no alarm                    | its row has an alarm                          |
| ---------------- | --------------------------------------- | --------------------------------------------- |
| a load balancer  | the calls of the last `RECENT_S`        | all calls up to the last failed one           |
| named addresses  | for each canary, its latest call        | the same, or a call that failed just before   |

Behind a load balancer, `_samples` narrows them further. The row "connect" may instead count the canaries that
have lost their sessions (`session_tests`).
"""

from collections.abc import Sequence
from math import inf
from operator import attrgetter

from canary.events import UNKNOWN, Aspect, Kind, LostNode, Tried
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.ledger.reached import answering_node
from canary.judge.record.history import TrialHistory, is_rate_limited
from canary.judge.record.rates import last_stretch, since_last_node_change
from canary.judge.share.leading import SAMPLES_MIN
from canary.judge.share.rows import Result, count_affected
from canary.judge.share.window import ROUNDING_S
from canary.judge.timeline import Timeline, restarts

RECENT_S = 30.0
"""Without an alarm, a call behind a load balancer counts for this long."""

RETEST_S = RECENT_S - 5.0
"""For the fleet: during an alarm it repeats its calls after this time, so that the rows have recent ones."""

RETESTED_MIN = 3
"""For the fleet: it repeats them with as many canaries as the shard has senders, but at least so many."""

FAILURE_KEPT_S = 10.0
"""During an alarm, a canary counts as failed if a call of it failed within this time before the shard's last
call, even if a later one has worked."""


def call_tests(
    calls: Sequence[Tried], timeline: Timeline, shard: str, since_at: float, has_alarm: bool, now: float
) -> list[Result]:
    """Return the tests among the new sessions or the reads of a shard, in the order of time.

    `calls` are all of one of these two sorts, oldest first. `since_at` is a round before the failure began.
    Only the calls of *members* of the channels count. Any other canary opens no channel, so it may connect
    where no user can.
    """
    from_at = since_at if has_alarm else max(since_at, now - RECENT_S)
    calls = [call for call in calls if timeline.canaries[call.canary].member]
    # After a rate limit, canary makes no call for as long as the chat has asked. So that refusal is still the
    # present result, although it is old.
    if calls and is_rate_limited(calls[-1]) and calls[-1].at < from_at:
        counted: Sequence[Tried] = calls[-1:]
    elif shard in timeline.balanced:
        samples = sorted((call for call in calls if call.at >= from_at), key=attrgetter("began_at"))
        counted = _samples(_until_last_failure(samples) if has_alarm else samples)
    else:
        counted = _one_per_canary([call for call in calls if call.at >= since_at], has_alarm)
    return [call_result(call, _node_of(call, timeline, shard)) for call in counted]


def _until_last_failure(calls: Sequence[Tried]) -> Sequence[Tried]:
    """Leave out the calls that began after the last failed one, if there is one.

    Only their successes are known yet, because a timeout takes longer. They may also follow the repair.
    """
    failed = [number for number, call in enumerate(calls) if call.error]
    return calls[: failed[-1] + 1] if failed else calls


def after_first_failure(results: list[Result]) -> list[Result]:
    """Return the tests after the first affected one, if their share will be stated.

    During an alarm, a sample begins with a failure by construction. That would raise a share of a third by
    three points in 25 calls.
    """
    if len(results) < SAMPLES_MIN or count_affected(results) == len(results):
        return results
    first_at = next(result.due_at for result in results if result.is_affected)
    later = [result for result in results if result.due_at > first_at + ROUNDING_S]
    return later if count_affected(later) else results


def _samples(calls: Sequence[Tried]) -> Sequence[Tried]:
    """Return the calls since their failure rate last changed, for a shard behind a load balancer.

    There, each call may reach any node, so several calls of one canary are separate samples.
    """
    # If only the store fails, the reads of the replay would dilute its share, and the other way round.
    # Attempts to connect all have the oracle None, so all of them stay.
    failing_oracles = {call.oracle for call in calls if call.error}
    if failing_oracles:
        calls = [call for call in calls if call.oracle in failing_oracles]
    return since_last_node_change(last_stretch(calls))


def _one_per_canary(calls: Sequence[Tried], has_alarm: bool) -> list[Tried]:
    """Return one call for each canary, for a shard in which each canary stays on its node.

    A failing canary calls far more often than the others, so a share of all calls would be too high. The
    candidates of a canary are its latest call to each oracle, and during an alarm also its calls within
    `FAILURE_KEPT_S`. The latest failed candidate is chosen, or else the latest one.
    """
    latest = {(call.canary, call.oracle): call for call in calls}
    candidates = list(latest.values())
    if has_alarm:
        candidates += [call for call in calls if call.at > calls[-1].at - FAILURE_KEPT_S]
    # The dict keeps the last candidate of each canary, so the failed ones are sorted to the end.
    candidates.sort(key=lambda call: (bool(call.error), call.at))
    by_canary = {call.canary: call for call in candidates}
    return sorted(by_canary.values(), key=lambda call: call.at)


def session_tests(
    timeline: Timeline, shard: str, from_at: float, has_alarm: bool, now: float
) -> list[Result]:
    """Return a failed test for each member that counts as disconnected, and a success for each connected one.

    `from_at` is when the failure began, as far as it still counts. `has_alarm` is True if lost sessions have
    an alarm: a session that was dropped since `from_at` may then count although its canary is back.
    """
    lost = restarts.disconnected_clients(timeline, shard, from_at, has_alarm, now)
    results = []
    for canary in timeline.members(shard):
        node = UNKNOWN if canary.is_balanced else timeline.last_node_of(canary.name)
        result = Result(now, now, canary.name, sender_node=node, receiver_node=node)
        if end := lost.get(canary.name):
            results.append(result._replace(failed=Kind.DETACHED, code=end.code, reason=end.reason))
        elif timeline.session(canary.name):
            results.append(result)
    return results


def suspect_nodes(
    lost: Sequence[LostNode], history: TrialHistory, timeline: Timeline, shard: str, since_at: float
) -> tuple[LostNode, ...]:
    """Return those of the `lost` nodes that may explain the failed attempts to connect since `since_at`.

    A node is lost if its sessions broke, and no canary has reached it since. If each failed attempt names the
    node that has answered it, only these nodes are suspects. Otherwise all lost nodes are, unless a new node
    has appeared since: that may have replaced them, and be the faulty one.
    """
    attempts = history.calls[shard, Aspect.CONNECT]
    answering = {answering_node(call, ()) for call in attempts if call.error and call.at >= since_at}
    if answering and UNKNOWN not in answering:
        return tuple(node for node in lost if node.name in answering)
    if not lost:
        return ()
    first_seen_at: dict[str, float] = {}
    calls = [
        (call.at, call.node) for call in (*attempts, *history.calls[shard, Aspect.READ]) if not call.error
    ]
    placements = timeline.placements[shard].oldest_first
    seats = [(placement.from_at, node) for placement in placements for node in placement.node_of.values()]
    for at, name in sorted([*calls, *seats]):
        if name != UNKNOWN:
            first_seen_at.setdefault(name, at)
    newest_wall = max(first_seen_at.values(), default=-inf) + timeline.wall_offset_s
    return tuple(node for node in lost if node.wall > newest_wall)


def _node_of(call: Tried, timeline: Timeline, shard: str) -> str:
    if shard not in timeline.balanced:
        return timeline.last_node_of(call.canary)
    return answering_node(call, timeline.nodes[shard])


def call_result(call: Tried, node: str = UNKNOWN) -> Result:
    """Return a call as a test. A call that has only taken too long has an `error` too, but counts as slow.

    A call without a duration has no latency.
    """
    result = Result(call.began_at, call.at, call.canary, sender_node=node, receiver_node=node)
    if call.error and not call.is_slow:
        return result._replace(failed=CALL_RULES[call.aspect].kind, code=call.code, reason=call.error)
    latency_s = call.at - call.began_at
    return result._replace(latency_s=latency_s or None, is_slow=call.is_slow)
