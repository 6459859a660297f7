"""Makes the present rows of one failure on one shard, from a `Reading`.

A *row* is one line of an alert's results: connect, send, receive or history. It *hurts* if it is failing or
slow. The rows count the *window*: the latest tests (`window.py`).

A parameter `before` is the same row at the last evaluation. A row that has an alarm keeps those figures while
the new ones would mislead, as during a repair.

These attributes of a `Reading` are easily confused:

    onset_at        when the incident began
    since_at        when its present failure began. That is later if it has recovered and failed again
    alarms.own      the kinds of failure that have an alarm in this incident
    alarmed_kinds   those of all incidents on the shard. `has_alarm` tests these for one row
    round_s         the time in which each sender sends once
"""

from collections.abc import Sequence
from math import inf

from msgspec.structs import replace

from canary.events import (
    UNKNOWN,
    WAY_IN,
    Activity,
    Aspect,
    Kind,
    LostNode,
    Rate,
    ResultRow,
    RowAlarm,
    RowState,
    ShardResults,
)
from canary.judge.ledger.reached import is_no_chance
from canary.judge.record.rates import CHANGED, DIFFERENT, contrast
from canary.judge.share.calls import (
    after_first_failure,
    call_result,
    call_tests,
    session_tests,
    suspect_nodes,
)
from canary.judge.share.leading import (
    TESTS_MIN,
    harm_within_row,
    has_share,
    is_about_equal,
    is_sample,
    leading_row,
)
from canary.judge.share.reading import FAR_ABOVE, Reading
from canary.judge.share.rows import (
    ACTIVITIES,
    NODE_PAIRS_MAX,
    Alarms,
    Result,
    count_affected,
    median_s,
    path_rates,
    row_of,
    send_share,
)
from canary.judge.share.window import ROUNDING_S, USUAL_LONGEST_S, Window
from canary.judge.timeline import absences

USUAL_S = 60.0
"""The usual latency is the median of this time before the onset, or of three rounds if that is longer."""

LOST_BEFORE_S, LOST_AFTER_S = 60.0, 10.0
"""A lost node belongs to a failure if its sessions broke at most so long before or after the failure began.
Calls are seconds apart, so the first that fails may come long after the sessions broke."""

DROPS_COUNT_S = 60.0
"""A dropped session counts in the row connect for at most this long, if its canary is back."""

EARLIER_FAILURES_MIN = 3
"""Fewer failed calls before a sample are its edge (`after_first_failure`), and no sample of their own."""

NO_ROW = ResultRow(Activity.RECEIVE, RowState.UNTESTED)
"""Stands for a row that has no tests yet."""


def shard_results(reading: Reading, before: ShardResults, has_history: bool) -> ShardResults:
    """Return the next results of the shard. With `has_history`, they have a row for that."""
    timeline, shard, since_at = reading.timeline, reading.shard, reading.since_at
    lost = _lost_nodes(reading)
    suspects = suspect_nodes(lost, reading.tests.history, timeline, shard, since_at)
    lost_at = max((node.wall - reading.offset_s for node in suspects), default=-inf)
    recent = _recent_rows(reading, before.recent, has_history, lost_at)
    kept = [_cut_at_change(reading, row, recent) for row in before.worst if not _has_moved_out(row, reading)]
    worst = worst_rows(recent, kept)
    connected = timeline.connected_nodes(shard)
    untested = sorted(_addressed_nodes(reading) - {node.name for node in connected})
    return ShardResults(
        shard, tuple(recent), worst, suspects, tuple(connected), untested_nodes=tuple(untested)
    )


def _addressed_nodes(reading: Reading) -> set[str]:
    """Return the nodes to whose own addresses the members connect, with or without success."""
    timeline = reading.timeline
    if reading.shard in timeline.balanced:
        return set()
    return {timeline.last_node_of(one.name) for one in timeline.members(reading.shard)} - {UNKNOWN, WAY_IN}


def _has_moved_out(row: ResultRow, reading: Reading) -> bool:
    """Return True if the failures of an earlier row have turned out to be those of another incident."""
    kind = Kind.LATE if row.state is RowState.SLOW else row.kind
    alarms = Alarms(reading.alarms.own | reading.failure.kinds, reading.alarms.other)
    was_counted_here = row.hurts and row.alarm is not RowAlarm.OTHER
    return was_counted_here and kind is not None and alarms.of(kind) is RowAlarm.OTHER


def _cut_at_change(reading: Reading, known: ResultRow, recent: Sequence[ResultRow]) -> ResultRow:
    """Return an earlier sample of calls without those that the present one counts.

    A sample begins anew when its failure rate has changed. That is noticed many calls later, and the earlier
    sample has been diluted by them. If hardly a failure is left, the present sample takes its place.
    """
    row = next((row for row in recent if row.activity is known.activity), known)
    do_overlap = known.from_wall < row.from_wall < known.until_wall
    if not (do_overlap and is_sample(known) and is_sample(row) and known.kind is row.kind):
        return known
    aspect = Aspect.CONNECT if row.activity is Activity.CONNECT else Aspect.READ
    earlier = _call_row(reading, row.activity, aspect, known, until_at=row.from_wall - reading.offset_s)
    return earlier if earlier.affected >= EARLIER_FAILURES_MIN else replace(row, is_steady=known.is_steady)


def _lost_nodes(reading: Reading) -> list[LostNode]:
    """Return the nodes that were lost at the onset, and later ones that chance would have reached again."""
    timeline, since_at = reading.timeline, reading.since_at
    attempts = reading.tests.history.calls[reading.shard, Aspect.CONNECT]
    lost = absences.lost_nodes(timeline, reading.shard, since_at - LOST_BEFORE_S, reading.now)
    nodes = len(lost) + len(timeline.connected_nodes(reading.shard))

    def counts(node: LostNode) -> bool:
        lost_at = node.wall - reading.offset_s
        attempts_since = sum(call.began_at > lost_at for call in attempts)
        return lost_at <= since_at + LOST_AFTER_S or is_no_chance(nodes, attempts_since)

    return list(filter(counts, lost))


def _recent_rows(
    reading: Reading, before: Sequence[ResultRow], has_history: bool, lost_at: float
) -> list[ResultRow]:
    """Return the present rows, in the order of an alert. `lost_at` is when the last node was lost."""
    earlier = {row.activity: row for row in before}
    rows = [
        _connect_row(reading, earlier.get(Activity.CONNECT), lost_at),
        _heartbeat_row(reading, Activity.SEND, earlier.get(Activity.SEND)),
        _heartbeat_row(reading, Activity.RECEIVE, earlier.get(Activity.RECEIVE)),
    ]
    if has_history:
        rows.append(_call_row(reading, Activity.HISTORY, Aspect.READ, earlier.get(Activity.HISTORY)))
    members = reading.timeline.members(reading.shard)
    has_session = any(reading.timeline.session(canary.name) for canary in members)
    own_alarmed = {ACTIVITIES[kind] for kind in reading.alarms.own - {Kind.UNMEASURED}}
    recent = []
    for row in rows:
        if not has_session and not row.hurts:  # its successes are from before the outage
            row = _untested(row)
        if row.activity in own_alarmed:  # only the incident decides that its failure is over
            row = row_of_alarm(row, earlier.get(row.activity))
        recent.append(row)
    return recent


def _untested(row: ResultRow) -> ResultRow:
    return ResultRow(row.activity, RowState.UNTESTED, usual_s=row.usual_s)


# --- connect and history ---


def _connect_row(reading: Reading, before: ResultRow | None, lost_at: float) -> ResultRow:
    """Return the share of the canaries that have lost their sessions, or else of the failed attempts."""
    has_session_alarm = Kind.DETACHED in reading.alarmed_kinds
    from_at = max(reading.since_at - reading.round_s, reading.now - DROPS_COUNT_S)
    sessions = session_tests(reading.timeline, reading.shard, from_at, has_session_alarm, reading.now)
    # Lost sessions are preferred, because the canaries without one make most attempts, which inflates the
    # share of failed attempts. But if only the attempts have an alarm, the row must show them.
    is_alarm_only_for_attempts = Kind.UNCONNECTABLE in reading.alarms.own and not has_session_alarm
    if count_affected(sessions) and not is_alarm_only_for_attempts:
        return _row_of_clients(reading, Activity.CONNECT, Window(sessions, from_at, reading.now))
    return _call_row(reading, Activity.CONNECT, Aspect.CONNECT, before, lost_at)


def _call_row(
    reading: Reading,
    activity: Activity,
    aspect: Aspect,
    before: ResultRow | None,
    changed_at: float = -inf,
    until_at: float = inf,
) -> ResultRow:
    calls = [call for call in reading.tests.history.calls[reading.shard, aspect] if call.began_at < until_at]
    since_at = max(reading.since_at - reading.round_s, changed_at)
    # A failure that a restart explains must go first, or it would be chosen instead of a later success.
    judged = [
        call for call in calls if not (call.error and reading.is_by_restart(activity, call_result(call)))
    ]
    results = call_tests(
        judged, reading.timeline, reading.shard, since_at, reading.has_alarm(activity), reading.now
    )
    if before:
        usual_s = before.usual_s
    else:
        healthy = [call for call in calls if call.at < reading.onset_at and not call.error]
        usual_s = median_s(call_result(call) for call in healthy)
    bound_s = _slow_call_bound_s(reading, usual_s)
    results = [_slow_if_above(result, bound_s) for result in results]
    ends_with_failure = (
        bool(results) and reading.shard in reading.timeline.balanced and results[-1].is_affected
    )
    if ends_with_failure and reading.has_alarm(activity):
        results = after_first_failure(results)
    from_at = min((result.due_at for result in results), default=reading.now)
    window = Window(results, from_at, results[-1].due_at + ROUNDING_S if ends_with_failure else reading.now)
    is_partial = bool(_addressed_nodes(reading) - {result.receiver_node for result in results})
    return replace(_row_of_clients(reading, activity, window), usual_s=usual_s, is_partial=is_partial)


def _slow_if_above(result: Result, bound_s: float) -> Result:
    return result._replace(is_slow=True) if (result.latency_s or 0.0) > bound_s else result


def _slow_call_bound_s(reading: Reading, usual_s: float | None) -> float:
    """Return the latency above which a call is slow. `usual_s` is None if no healthy call was measured.

    Calls are too rare to prove a mild slowdown. So the limit is the deadline, 5 s by default. If the
    incident is only that heartbeats are slow, it is `tolerated_latency`, 0.5 s by default. `REORDERED` is
    ignored there, because a slowdown may reorder a few heartbeats. The limit is at least twice the usual
    time, or twice `tolerated_latency` without one.
    """
    is_slowdown = reading.alarms.own - {Kind.REORDERED} == {Kind.LATE}
    least_s = reading.tolerated_s if is_slowdown else reading.tests.deadline_s
    return max(least_s, FAR_ABOVE * (usual_s or reading.tolerated_s))


def _row_of_clients(reading: Reading, activity: Activity, window: Window) -> ResultRow:
    """Return a row of calls or sessions. Each uses one node, which `node_pairs` lists as both ends."""
    row = reading.dated(row_of(activity, window.results, reading.alarms), window)
    # Calls behind a load balancer are too few to show each failing node.
    if not row.hurts or reading.shard in reading.timeline.balanced:
        return replace(row, node_pairs=())
    nodes = sorted(
        {node for (node, _), rate in path_rates(row, window.results).items() if rate.missed} - {UNKNOWN}
    )
    return replace(row, node_pairs=tuple((node, node) for node in nodes[:NODE_PAIRS_MAX]))


# --- send and receive ---


def _heartbeat_row(reading: Reading, activity: Activity, before: ResultRow | None) -> ResultRow:
    last = before or NO_ROW
    has_alarm = reading.has_alarm(activity)
    usual_s = before.usual_s if before else _usual_s(reading, activity)
    # A window usually begins no earlier than the last one. But the failures behind a new alarm may be older.
    is_new_alarm = has_alarm and last.alarm is RowAlarm.NONE
    from_at = reading.read_from_at(before.from_wall if before and not is_new_alarm else -inf)
    results = reading.heartbeat_tests(activity, from_at, usual_s)
    can_keep_last = last.alarm is RowAlarm.OWN and reading.is_of_present_failure(last.until_wall)
    window = reading.window(results, has_alarm or _keeps_freezing(reading), can_keep_last)
    if window is None:  # the new figures would mislead
        return last
    counted = reading.evenly(window.results)  # each node behind a load balancer gets the same weight
    row = reading.dated(row_of(activity, counted, reading.alarms, locating=window.results), window)
    if activity is Activity.RECEIVE and row.state is RowState.SLOW:
        row = replace(row, send_share=send_share(window.results, reading.tests.sends(window.from_at)))
    return replace(row, usual_s=usual_s)


def _keeps_freezing(reading: Reading) -> bool:
    """Return True if sessions go silent again and again. A short window may show only a good moment."""
    recent_at = max(reading.since_at, reading.now - USUAL_LONGEST_S)
    return len([silence for silence in reading.tests.silences if silence.until_at >= recent_at]) > 1


def _usual_s(reading: Reading, activity: Activity) -> float | None:
    results = reading.heartbeat_tests(activity, reading.onset_at - max(USUAL_S, 3 * reading.round_s), None)
    return median_s(test for test in results if test.due_at < reading.onset_at and not test.is_affected)


# --- the rows of earlier evaluations ---


def row_of_alarm(row: ResultRow, before: ResultRow | None) -> ResultRow:
    """Return the row to show for an activity with an open alarm: `row`, or else the previous one, `before`.

    `before` stays if `row` shows no failure, as after a restart of the agent. Only the incident decides that
    a failure is over.
    """
    if before is None or before.alarm is not RowAlarm.OWN:
        return row
    shows_failure = row.hurts and (row.tests >= TESTS_MIN or row.alarm is not RowAlarm.NONE)
    return row if shows_failure else before


def worst_rows(recent: Sequence[ResultRow], before: Sequence[ResultRow]) -> tuple[ResultRow, ...]:
    """Return the worst row of each activity, from the `recent` rows and the worst ones `before`.

    Together, the rows describe the time in which the incident was at its worst. For example, 90 % of the
    messages were missing, and now 20 % are. If 15 % of the sends now fail without an alarm, the row for send
    stays as it was at 90 %. With this incident's alarm for sends, the worse of the two would count.
    """
    worst = {row.activity: row for row in before}
    for row in _contenders_for_worst(recent, before):
        worst[row.activity] = _worse_of(row, worst.get(row.activity))
    peak = leading_row(worst.values())
    for row in recent:
        if not row.hurts and _fills_gap(row, worst.get(row.activity), peak):
            worst[row.activity] = row
    return tuple(worst[activity] for activity in Activity if activity in worst)


def _contenders_for_worst(recent: Sequence[ResultRow], earlier: Sequence[ResultRow]) -> list[ResultRow]:
    """Return the recent rows that hurt, and may replace the worst row of their activity.

    These are the leading row, and those with the incident's alarm. Rows without an alarm count only while the
    incident is at its worst, that is, while no earlier row would lead.
    """
    leading = leading_row(recent)
    is_worst_time = leading is not None and leading_row([leading, *earlier]) is leading
    contenders = []
    for row in recent:
        is_beside_worst = is_worst_time and row.alarm is RowAlarm.NONE
        if row.hurts and (row is leading or row.alarm is RowAlarm.OWN or is_beside_worst):
            contenders.append(row)
    return contenders


def _fills_gap(row: ResultRow, known: ResultRow | None, peak: ResultRow | None) -> bool:
    """Return True if a row that does not hurt replaces `known`. `peak` leads among the worst rows."""
    if known is None:
        return True
    is_after_peak = peak is not None and row.from_wall > peak.until_wall  # it shows nothing about that time
    return known.state is RowState.UNTESTED and not is_after_peak


def _worse_of(row: ResultRow, known: ResultRow | None) -> ResultRow:
    """Return the worse of a new row and `known`, the worst so far.

    The result `is_steady` if the share has been about the same in all rows so far.
    """
    if known is None or not known.hurts:
        return replace(row, is_steady=True)
    if row.kind is not known.kind and known.alarm is RowAlarm.OWN and not has_share(row):
        return known  # one failed call of one is not worse than a third of all clients
    # A row of calls grows with each further call: 3 of 4 may become 5 of 12. Its share varies by chance, and
    # the highest one would overstate the failure. So the row with more calls is preferred, unless the share
    # has fallen by more than chance.
    has_all_known_calls = is_sample(row) and row.kind is known.kind and row.from_wall <= known.from_wall
    if has_all_known_calls:
        if row.affected <= known.affected:  # the further calls have all worked, and may follow the repair
            return known
        if row.share >= known.share or not _has_share_changed(known, row):
            return replace(row, is_steady=known.is_steady)
    elif is_sample(row) and has_share(known) and not has_share(row) and not _differ(known, row):
        return known  # a new sample begins with a failure, as after a restart of the agent
    worse = max(known, row, key=lambda rival: (harm_within_row(rival), rival.affected))
    return replace(worse, is_steady=known.is_steady and is_about_equal(row.share, known.share))


def _differ(one: ResultRow, other: ResultRow) -> bool:
    return contrast(Rate(one.affected, one.tests), Rate(other.affected, other.tests)) >= DIFFERENT


def _has_share_changed(known: ResultRow, extended: ResultRow) -> bool:
    """Return True if the calls that `extended` adds to `known` fail at another rate, beyond chance."""
    further_failures = extended.affected - known.affected
    further_tests = max(extended.tests - known.tests, further_failures)
    return contrast(Rate(known.affected, known.tests), Rate(further_failures, further_tests)) >= CHANGED
