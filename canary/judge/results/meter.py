"""Adds the recent test results of its shards to each change of an incident."""

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from statistics import median
from typing import NamedTuple

from msgspec.structs import replace

from canary.config import Config
from canary.events import (
    Activity,
    Aspect,
    Attached,
    Canary,
    CanaryName,
    Detached,
    Fact,
    FailingDelivery,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Refused,
    ResultRow,
    RowAlarm,
    RowState,
    ShardResults,
    Stalled,
    Tried,
    Unanswered,
    Withdrawn,
)
from canary.judge.bugs import OnBug
from canary.judge.incident.escalation import NEARLY_ALL
from canary.judge.results.calls import CallResults
from canary.judge.results.heartbeats import (
    EVENTS_KEPT_S,
    ROUNDING_S,
    WINDOW_S,
    HeartbeatResults,
    SlowBound,
    recent_window,
    with_silences,
)
from canary.judge.results.leading import TESTS_MIN, harm_within_row, is_chance_peak, leading_row
from canary.judge.results.rows import (
    ACTIVITIES,
    NODE_PAIRS_MAX,
    Alarms,
    Result,
    alarmed_kinds,
    row_of,
    send_share,
)

PART = "results of incidents"
"""The name under which bugs are reported."""

CALLS_S = (30.0, 60.0)
"""Calls and dropped sessions are rare, so they count for this long: without an alarm, and with one."""

USUAL_S = 60.0
"""The usual latency is the median of this time before the onset, or of three periods if that is longer."""

FAR_ABOVE = 2.0
"""A send or another call is slow only if it takes more than this multiple of its usual time."""

LOST_S = (60.0, 10.0)
"""A node is lost with an incident if its sessions broke at most so long before and after the onset.
Calls are seconds apart, so the first that fails may come long after the drop."""

STALLS_KEPT = FAULTY_BUILDS_KEPT = 20


class _Request(NamedTuple):
    """What to measure. The times are monotonic."""

    shard: str
    alarms: Alarms
    onset_at: float
    since_at: float
    """When the present failure began. After a relapse, that is later than the onset."""
    now: float
    has_become_total: bool
    """True if nearly all fails now, after a milder beginning. A long window would mix the two."""

    @property
    def is_slowdown(self) -> bool:
        return self.alarms.own - {Kind.REORDERED} == {Kind.LATE}  # a slowdown reorders a few messages

    def has_alarm(self, activity: Activity) -> bool:
        return any(ACTIVITIES[kind] is activity for kind in self.alarms.own | self.alarms.other)


class ResultMeter:
    """Measures the rows of all incidents of an agent.

    Pass the ledger's findings to `heartbeats.observe`, other facts to `observe`, and the changes of incidents
    to `with_results`. `carried` are the incidents that an earlier run left open.
    """

    def __init__(
        self,
        config: Config,
        canaries: Iterable[Canary],
        slow_bound_s: SlowBound,
        wall_offset_s: float,
        carried: Sequence[Incident],
        on_bug: OnBug,
    ) -> None:
        self.heartbeats = HeartbeatResults(slow_bound_s)
        self._calls = CallResults(canaries, config.detection.session_down_s)
        self._timing, self._wall_offset_s, self._on_bug = config.heartbeat, wall_offset_s, on_bug
        self._tolerated_s = config.detection.tolerated_latency_s
        self._with_history = {shard.name for shard in config.shards if shard.driver.oracles}
        self._open: dict[IncidentId, Incident] = {incident.id: incident for incident in carried}
        self._latest = {
            record.id: {one.shard: one for one in record.measured} for record in _with_records(carried)
        }
        """The latest results of each open incident and of each record in its `by_shard`, by shard."""
        self._stalls = deque[Stalled](maxlen=STALLS_KEPT)
        self._faulty_builds = defaultdict[str, deque[str]](lambda: deque(maxlen=FAULTY_BUILDS_KEPT))

    def observe(self, fact: Fact) -> None:
        if isinstance(fact, Attached | Detached | Withdrawn | Tried):
            self._calls.observe(fact)
        elif isinstance(fact, Refused | Unanswered):
            self.heartbeats.observe_answer(fact)
        elif isinstance(fact, Stalled):
            self._stalls.append(fact)

    def with_results(self, changes: Sequence[IncidentChanged]) -> list[IncidentChanged]:
        """Return the changes with `Incident.measured`. A failure that has stopped keeps its last results."""
        self._open |= {change.incident.id: change.incident for change in changes}
        measured = []
        for change in changes:
            try:
                measured.append(replace(change, incident=self._measured(change.incident, change.at)))
            except Exception as error:  # noqa: BLE001 - the failure must still page
                self._on_bug(PART, error)
                measured.append(change)
            if change.incident.resolved_wall is not None:
                self._open.pop(change.incident.id, None)
        if changes:
            kept = {record.id for record in _with_records(self._open.values())}
            self._latest = {name: results for name, results in self._latest.items() if name in kept}
        return measured

    def _measured(self, incident: Incident, now: float) -> Incident:
        gone = incident.recovering.gone_builds if incident.recovering else ()
        for shard in incident.shards:
            self._faulty_builds[shard] += [one for one in gone if one not in self._faulty_builds[shard]]
        all_records = [one for whole in self._open.values() for one in whole.by_shard]
        records = tuple(self._with_rows(one, all_records, now) for one in incident.by_shard)
        return replace(self._with_rows(incident, self._open.values(), now), by_shard=records)

    def _with_rows(self, incident: Incident, known: Collection[Incident], now: float) -> Incident:
        """`known` are the open incidents that the reader of this one gets."""
        results = self._latest.setdefault(incident.id, {})
        for shard in () if incident.has_stopped else incident.shards:
            results[shard] = self._of_shard(self._request(incident, known, shard, now), results.get(shard))
        measured = [results[shard] for shard in incident.shards if shard in results]
        if incident.resolved_wall is not None and isinstance(incident.subject, FailingDelivery):
            ended_at = (incident.ended_wall or 0.0) - self._wall_offset_s
            nodes_of = self.heartbeats.tested_nodes
            measured = [replace(one, retested_nodes=nodes_of(one.shard, ended_at)) for one in measured]
        return replace(incident, measured=tuple(measured))

    def _request(self, incident: Incident, known: Iterable[Incident], shard: str, now: float) -> _Request:
        beside = [one for one in known if one.id != incident.id and shard in one.shards]
        alarms = Alarms(_alarms_of(incident), {kind for one in beside for kind in _alarms_of(one)})
        onset_at, since_at = (one - self._wall_offset_s for one in (incident.onset_wall, incident.since_wall))
        has_become_total = incident.escalations > 0 and incident.current.share >= NEARLY_ALL
        return _Request(shard, alarms, onset_at, since_at, now, has_become_total)

    def _of_shard(self, request: _Request, before: ShardResults | None) -> ShardResults:
        shard, earlier = request.shard, {row.activity: row for row in before.recent} if before else {}
        rows = [self._connect_row(request, earlier.get(Activity.CONNECT))]
        rows += (
            self._heartbeat_row(request, one, earlier.get(one)) for one in (Activity.SEND, Activity.RECEIVE)
        )
        if shard in self._with_history:
            rows.append(self._call_row(request, Activity.HISTORY, earlier.get(Activity.HISTORY)))
        if not self._calls.has_session(shard):  # any success is from before the outage
            rows = [row if row.hurts else _untested(row) for row in rows]
        recent = tuple(_kept(row, earlier.get(row.activity), request.alarms) for row in rows)
        before_s, after_s = LOST_S
        from_at, until_at = request.since_at - before_s, request.since_at + after_s
        return ShardResults(
            shard,
            recent,
            _worst([self._at_last_failure(request, row) for row in recent], before.worst if before else ()),
            tuple(self._calls.lost_nodes(shard, from_at, until_at, self._wall_offset_s)),
            tuple(self._calls.connected_nodes(shard)),
            tuple(sorted({*self._faulty_builds[shard], *(before.faulty_builds if before else ())})),
        )

    # --- connect and history ---

    def _connect_row(self, request: _Request, before: ResultRow | None) -> ResultRow:
        """Return the row of the canaries' sessions, or else that of their attempts to open one."""
        has_alarm = Kind.DETACHED in request.alarms.own | request.alarms.other
        from_at = max(request.since_at - self._timing.of(request.shard).period_s, request.now - CALLS_S[1])
        results = self._calls.sessions(request.shard, from_at, has_alarm, request.now)
        sessions = self._row(request, Activity.CONNECT, results, from_at, request.now)
        attempts = self._call_row(request, Activity.CONNECT, before)
        if not sessions.failed:
            return attempts
        # Most attempts are made by the canaries that have no session, so their share would be too high.
        return attempts if Kind.UNCONNECTABLE in request.alarms.own and not has_alarm else sessions

    def _at_last_failure(self, request: _Request, row: ResultRow) -> ResultRow:
        """Return a row as a candidate for the worst one. Its latest reads may be from after a repair."""
        if row.activity is not Activity.HISTORY or row.alarm is not RowAlarm.OWN:
            return row
        earlier = self._call_row(request, row.activity, row, at_last_failure=True)
        return earlier if earlier.failed > row.failed else row

    def _call_row(
        self, request: _Request, activity: Activity, before: ResultRow | None, at_last_failure: bool = False
    ) -> ResultRow:
        aspect = Aspect.CONNECT if activity is Activity.CONNECT else Aspect.READ
        recent_at = request.now - CALLS_S[request.has_alarm(activity)]
        since_at = request.since_at - self._timing.of(request.shard).period_s
        results = self._calls.calls(request.shard, aspect, since_at, recent_at, at_last_failure)
        results = self._without_restarts(request, activity, results)
        from_at = min((one.due_at for one in results), default=recent_at)
        usual_s = before.usual_s if before else self._calls.usual_s(request.shard, aspect, request.onset_at)
        # Calls are too rare to show a mild slowdown by themselves.
        least_s = self._tolerated_s if request.is_slowdown else self._timing.of(request.shard).deadline_s
        bound_s = max(least_s, FAR_ABOVE * (usual_s or self._tolerated_s))
        results = [one._replace(is_slow=one.is_slow or (one.latency_s or 0.0) > bound_s) for one in results]
        return replace(self._row(request, activity, results, from_at, request.now), usual_s=usual_s)

    # --- send and receive ---

    def _heartbeat_row(self, request: _Request, activity: Activity, before: ResultRow | None) -> ResultRow:
        timing, now = self._timing.of(request.shard), request.now
        has_alarm = request.has_alarm(activity)
        since_at = max(request.since_at, self.heartbeats.complete_from_at, now - EVENTS_KEPT_S)
        # The usual latency is measured once, at the first change of the incident.
        from_at = since_at - ROUNDING_S if before else request.onset_at - max(USUAL_S, 3 * timing.period_s)
        recent_at = now - WINDOW_S[1] - timing.deadline_s - 3 * timing.period_s
        results = self._results(request, activity, max(from_at, recent_at) if before else from_at)
        if has_alarm and not any(one.failed or one.is_slow for one in results):
            results = self._results(request, activity, min(from_at, since_at))
        elif before:
            since_at = max(since_at, recent_at)
        usual_s = before.usual_s if before else _usual_s(results, request.onset_at)
        if activity is Activity.SEND and usual_s:  # the bound of a route is made for deliveries
            results = [_slow_only_above(one, FAR_ABOVE * usual_s) for one in results]
        results = self._without_stalls(self._without_restarts(request, activity, results), timing.deadline_s)

        # A success is known earlier than a failure. So the window ends where all tests have a result.
        waits_s = [one.at - one.due_at for one in results if one.due_at >= since_at]
        least_s = timing.pause_allowance_s if activity is Activity.RECEIVE else 0.0
        until_at = now - min(max([least_s, *waits_s]), timing.deadline_s)
        # A node that freezes again and again works in between, which a short window would show alone.
        is_long = has_alarm or len(self._calls.silences(request.shard, max(since_at, recent_at))) > 1
        round_s = timing.period_s * self._calls.stretch(request.shard)
        window = recent_window(results, since_at, until_at, round_s, is_long and not request.has_become_total)
        if has_alarm and not any(one.failed or one.is_slow for one in window.results):
            window = recent_window(results, since_at, now, round_s, has_alarm)
        row = self._row(request, activity, window.results, window.from_at, window.until_at)
        if activity is Activity.RECEIVE and row.state is RowState.SLOW:
            sends = self.heartbeats.sends(request.shard, window.from_at)
            row = replace(row, send_share=send_share(window.results, sends))
        return replace(row, usual_s=usual_s)

    def _results(self, request: _Request, activity: Activity, from_at: float) -> list[Result]:
        if activity is Activity.SEND:
            return self.heartbeats.sends(request.shard, from_at)
        alarms = request.alarms.own | request.alarms.other
        is_overdue_slow = Kind.LATE in alarms and Kind.UNDELIVERED not in alarms
        results = self.heartbeats.deliveries(request.shard, from_at, is_overdue_slow)
        silences = self._calls.silences(request.shard, from_at)
        return with_silences(results, silences, self._timing.of(request.shard).deadline_s)

    def _without_stalls(self, results: list[Result], deadline_s: float) -> list[Result]:
        """Leave out the times in which a stall has excused the losses, unless no failure would remain."""
        spans = [(one.at - one.lasted_s - deadline_s, one.at) for one in self._stalls]
        unbiased = [one for one in results if not any(begin <= one.due_at <= end for begin, end in spans)]
        return unbiased if any(one.failed or one.is_slow for one in unbiased) else results

    # --- all rows ---

    def _without_restarts(self, request: _Request, activity: Activity, results: list[Result]) -> list[Result]:
        """Leave out the failed calls that a restart explains. An alarm shows that it does not."""
        if request.has_alarm(activity) or activity is Activity.RECEIVE:
            return results
        is_by_restart = partial(self._calls.is_by_restart, request.shard, now=request.now)
        return [one for one in results if not (one.failed and is_by_restart(one))]

    def _row(
        self, request: _Request, activity: Activity, results: list[Result], from_at: float, until_at: float
    ) -> ResultRow:
        row = row_of(activity, results, request.alarms)
        if activity in (Activity.CONNECT, Activity.HISTORY):
            # Calls behind a load balancer are too few to show each failing node.
            failed = [one for one in results if one.failed and row.state is RowState.FAILING]
            nodes = self._calls.own_nodes(CanaryName(one.canary) for one in failed)
            row = replace(row, node_pairs=tuple((node, node) for node in nodes[:NODE_PAIRS_MAX]))
        return replace(
            row, from_wall=from_at + self._wall_offset_s, until_wall=until_at + self._wall_offset_s
        )


def _with_records(incidents: Iterable[Incident]) -> list[Incident]:
    return [record for incident in incidents for record in (incident, *incident.by_shard)]


def _alarms_of(incident: Incident) -> set[Kind]:
    is_present = isinstance(incident.subject, FailingDelivery) and not incident.has_stopped
    return alarmed_kinds(incident) if is_present else set()


def _usual_s(results: Sequence[Result], onset_at: float) -> float | None:
    healthy = (one for one in results if one.due_at < onset_at and not one.failed and not one.is_slow)
    latencies_s = [one.latency_s for one in healthy if one.latency_s is not None]
    return median(latencies_s) if latencies_s else None


def _untested(row: ResultRow) -> ResultRow:
    return ResultRow(row.activity, RowState.UNTESTED, usual_s=row.usual_s)


def _slow_only_above(result: Result, bound_s: float) -> Result:
    return result._replace(is_slow=result.is_slow and (result.latency_s or 0.0) > bound_s)


def _kept(row: ResultRow, before: ResultRow | None, alarms: Alarms) -> ResultRow:
    """Return the earlier row of an open alarm if the new one has no failure, as after a restart of the agent.

    Only the incident decides that a failure is over.
    """
    has_alarm = any(ACTIVITIES[kind] is row.activity for kind in alarms.own - {Kind.UNMEASURED})
    shows_failure = row.hurts and (row.tests >= TESTS_MIN or row.alarm is not RowAlarm.NONE)
    return before if before and has_alarm and not shows_failure and before.alarm is RowAlarm.OWN else row


def _worst(recent: Sequence[ResultRow], before: Sequence[ResultRow]) -> tuple[ResultRow, ...]:
    """Return the worst row of each activity.

    A failure counts if it has the incident's alarm, has led, or came with the worst row that has led.
    """
    leading, worst = leading_row(recent), {row.activity: row for row in before}
    is_peak = leading is not None and leading_row([leading, *before]) is leading
    has_sent_nothing = any(row.activity is Activity.SEND and 0 < row.failed == row.tests for row in before)
    for row in recent:
        known = worst.get(row.activity)
        is_beside_peak = is_peak and row.alarm is RowAlarm.NONE
        if row.hurts and (row is leading or row.alarm is RowAlarm.OWN or is_beside_peak):
            is_worse = known is None or not known.hurts or _exceeds(row, known)
        elif row.activity is Activity.RECEIVE and known and has_sent_nothing:
            is_worse = False  # these deliveries are from after the worst time
        else:
            is_worse = not row.hurts and (known is None or known.state is RowState.UNTESTED)
        if is_worse:
            worst[row.activity] = row
    return tuple(worst[activity] for activity in Activity if activity in worst)


def _exceeds(row: ResultRow, worst: ResultRow) -> bool:
    """Return True if `row` is worse than `worst`, or shows that its share was too high by chance."""
    is_worse = (harm_within_row(row), row.affected) > (harm_within_row(worst), worst.affected)
    if row.kind is not worst.kind:
        return is_worse
    # The tests of a relapse begin with a failure, so the share of the first few is too high.
    is_too_early = row.tests < TESTS_MIN <= worst.tests
    return is_chance_peak(worst, row) or (is_worse and not is_too_early and not is_chance_peak(row, worst))
