"""Sets the rows and the shares of a failure."""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from functools import partial
from math import inf
from statistics import median

from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import (
    Activity,
    Aspect,
    FailingDelivery,
    FailureRecord,
    IncidentId,
    Kind,
    Live,
    Rate,
    ResultRow,
    RowAlarm,
    RowState,
    ShardResults,
)
from canary.judge.incident.history import TrialHistory
from canary.judge.incident.measuring.deliveries import SUMS_KEPT, due_deliveries, probe_results
from canary.judge.incident.measuring.heartbeats import PROBE_ROUND_S, HeartbeatTests, Measuring
from canary.judge.incident.measuring.reading import NO_ROW, Due, Reading
from canary.judge.incident.measuring.window import LATE_MARGIN, ROUNDING_S
from canary.judge.results.leading import is_chance_peak
from canary.judge.results.rows import Alarms, alarmed_kinds
from canary.judge.timeline import Timeline

FAULTY_BUILDS_KEPT = 20


class Meter:
    """Measures the failures of one diagnosis. The counts of those in `carried` are continued."""

    def __init__(
        self,
        history: TrialHistory,
        timeline: Timeline,
        heartbeats: Heartbeats,
        detection: Detection,
        measuring: Measuring,
        carried: Sequence[FailureRecord],
    ) -> None:
        self._history, self._timeline, self._heartbeats = history, timeline, heartbeats
        self._tolerated_s, self._measuring = detection.tolerated_latency_s, measuring
        self._carried_mean = {one.id: one.deliveries for one in carried}
        self._carried_worst = {one.id: one.worst for one in carried}
        self._due = defaultdict[IncidentId, dict[str, Due]](lambda: defaultdict(Due))
        self._earlier: dict[IncidentId, deque[FailureRecord]] = {}
        self._faulty_builds = defaultdict[str, deque[str]](lambda: deque(maxlen=FAULTY_BUILDS_KEPT))

    def measure(
        self, failure: FailureRecord, others: Sequence[FailureRecord], changed_at: float, now: float
    ) -> FailureRecord:
        """Return `failure` with its rows and shares. `changed_at` is the begin of its last stretch."""
        self._earlier.setdefault(failure.id, deque(maxlen=SUMS_KEPT)).append(failure)
        is_of_probes, due = self._measuring.is_of_probes, self._due[failure.id]
        for shard in failure.shards:
            reading = self._reading(failure, others, shard, changed_at, now)
            read = partial(probe_results if is_of_probes else due_deliveries, reading.tests, failure)
            reading.count_due(due[shard], read)
        shards = [due[shard] for shard in failure.shards]
        carried_worst = self._carried_worst.get(failure.id, Rate(0, 0))
        current, worst = _rate(one.now for one in shards), _rate(one.worst for one in shards)
        mean = Rate.sum_of(
            [self._carried_mean.get(failure.id, Rate(0, 0)), *(one.mean.rate for one in shards)]
        )
        if current.missed and not mean.missed:  # no round is complete yet
            mean = current
        if is_chance_peak(_row(worst), _row(carried_worst)):  # the first rounds of a run have few tests
            worst = carried_worst
        measured = () if is_of_probes else self.rows(failure, others, changed_at, now)
        return replace(
            failure,
            measured=measured,
            current=current if current.missed and not failure.has_stopped else Rate(0, 0),
            worst=max(worst, carried_worst, mean, key=lambda rate: rate.share),
            deliveries=mean,
            late_s=self._late_result_s(failure, now) if is_of_probes else _slow_read_s(failure, measured),
        )

    def _late_result_s(self, failure: FailureRecord, now: float) -> float | None:
        """Return the usual time of late results. None if most are missing, and too old to still arrive."""
        from_at = failure.onset_wall - self._timeline.wall_offset_s - PROBE_ROUND_S
        missed = [one for one in self._history.since(Aspect.LIVE, from_at) if one.live is Live.MISSED]
        late_s = [one.latency_s for one in missed if one.latency_s is not None]
        usual_s = median(late_s) if late_s else failure.late_s
        if usual_s is None or failure.kind not in (Kind.UNDELIVERED, Kind.LATE):
            return None
        missing = sum(one.latency_s is None and one.due_at < now - LATE_MARGIN * usual_s for one in missed)
        return usual_s if len(late_s) >= missing else None

    def rows(
        self, failure: FailureRecord, others: Sequence[FailureRecord], changed_at: float, now: float
    ) -> tuple[ShardResults, ...]:
        """Return the next value of `failure.measured`. A failure that has stopped keeps its last rows."""
        results = {one.shard: one for one in failure.measured}
        gone = failure.recovering.gone_builds if failure.recovering else ()
        for shard in failure.shards:
            reading = self._reading(failure, others, shard, changed_at, now)
            faulty = self._faulty_builds[shard]
            faulty += [one for one in gone if one not in faulty]
            if not failure.has_stopped:
                before = results.get(shard, ShardResults(shard, (), ()))
                builds = tuple(sorted({*faulty, *before.faulty_builds}))
                has_history = shard in self._measuring.shards_with_history
                results[shard] = replace(reading.results(before, has_history), faulty_builds=builds)
            if shard in results:
                worst = tuple(map(reading.with_late_arrivals, results[shard].worst))
                results[shard] = replace(results[shard], worst=worst)
        return tuple(results[shard] for shard in failure.shards if shard in results)

    def with_retested_nodes(self, resolved: FailureRecord) -> FailureRecord:
        ended_at = (resolved.ended_wall or 0.0) - self._timeline.wall_offset_s
        measured = (
            replace(one, retested_nodes=self._tests(one.shard).tested_nodes(ended_at))
            for one in resolved.measured
        )
        return replace(resolved, measured=tuple(measured))

    def take_back(self, failure: FailureRecord, from_wall: float) -> FailureRecord:
        """Return `failure` with its rows from before this time, at which a fault with another cause began."""
        for due in self._due[failure.id].values():
            due.worst = NO_ROW
        for earlier in reversed(self._earlier[failure.id]):
            if earlier.measured and earlier.counted_wall <= from_wall:
                self._carried_worst[failure.id] = earlier.worst
                return replace(failure, measured=earlier.measured)
        return failure

    def drop(self, failure: IncidentId) -> None:
        self._due.pop(failure, None)
        self._earlier.pop(failure, None)
        self._carried_worst.pop(failure, None)

    def _tests(self, shard: str) -> HeartbeatTests:
        timing = self._heartbeats.of(shard)
        return HeartbeatTests(self._history, self._timeline, shard, timing, self._measuring)

    def _reading(
        self,
        failure: FailureRecord,
        others: Sequence[FailureRecord],
        shard: str,
        changed_at: float,
        now: float,
    ) -> Reading:
        beside = [one for one in others if shard in one.shards]
        alarms = Alarms(_alarms_of(failure), set[Kind]().union(*map(_alarms_of, beside)))
        # The last failed tests of another incident would otherwise seem to belong to this one.
        stopped_wall = max((one.last_failure_wall or -inf for one in beside if one.has_stopped), default=-inf)
        changed_at = max(changed_at, stopped_wall - self._timeline.wall_offset_s + 2 * ROUNDING_S)
        return Reading(self._tests(shard), failure, alarms, self._tolerated_s, changed_at, now)


def _slow_read_s(failure: FailureRecord, measured: Iterable[ShardResults]) -> float | None:
    latencies_s = {(row.activity, row.state): row.latency_s for one in measured for row in one.worst}
    return latencies_s.get((Activity.HISTORY, RowState.SLOW)) if failure.kind is Kind.UNREADABLE else None


def _alarms_of(failure: FailureRecord) -> set[Kind]:
    is_present = isinstance(failure.subject, FailingDelivery) and not failure.has_stopped
    return alarmed_kinds(failure) if is_present else set()


def _rate(rows: Iterable[ResultRow]) -> Rate:
    return Rate.sum_of(Rate(row.failed, row.tests) for row in rows)


def _row(rate: Rate) -> ResultRow:
    return ResultRow(Activity.RECEIVE, RowState.FAILING, rate.total, rate.missed, alarm=RowAlarm.OWN)
