"""Sets the figures of a failure at each evaluation of `incident/stages.py`: its rows, and three shares.

These are fields of the `FailureRecord`:

    measured     for each shard, the *rows* of an alert: the results of connect, send, receive and history
    current      the share of the deliveries that fail now
    worst        that share in the worst stretch of time
    deliveries   the mean share of the whole failure

The shares count all deliveries that were *due*, also those that a failed send or a lost session has
prevented. A `Reading` is one shard at one moment. `FailureCounts` has the counts since the *onset*, when
the failure began. With `is_of_probes`, the failure is that of a function, and gets no rows here.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import (
    FailingDelivery,
    FailureRecord,
    IncidentId,
    Kind,
    ShardResults,
)
from canary.judge.record.history import TrialHistory
from canary.judge.share.failure_counts import FailureCounts
from canary.judge.share.heartbeats import HeartbeatTests, Measuring, due_deliveries, probe_results
from canary.judge.share.lateness import late_probes_s, slow_read_s
from canary.judge.share.present_rows import shard_results
from canary.judge.share.reading import Reading
from canary.judge.share.rows import Alarms, alarmed_kinds
from canary.judge.share.window import ROUNDING_S
from canary.judge.timeline import Timeline

FAULTY_BUILDS_KEPT = 20

RECORDS_KEPT = 120
"""So many past states of a failure are kept for `take_back`, one for each evaluation. A fault with another
cause is recognised within fewer evaluations."""


class Meter:
    """Measures the open failures. Call `measure` at each evaluation of a failure, and `drop` at its end.

    `carried` are the failures that an earlier run has left open. Their counts are continued.
    """

    def __init__(
        self,
        history: TrialHistory,
        timeline: Timeline,
        heartbeats: Heartbeats,
        detection: Detection,
        measuring: Measuring,
        carried: Sequence[FailureRecord],
    ) -> None:
        self._history = history
        self._timeline = timeline
        self._heartbeats = heartbeats
        self._tolerated_s = detection.tolerated_latency_s
        self._measuring = measuring
        self._counts = defaultdict[IncidentId, FailureCounts](FailureCounts)
        self._counts.update({failure.id: FailureCounts(failure) for failure in carried})
        self._earlier: dict[IncidentId, deque[FailureRecord]] = {}
        """The latest records of each failure, for `take_back`."""
        self._faulty_builds = defaultdict[str, deque[str]](lambda: deque(maxlen=FAULTY_BUILDS_KEPT))
        """By shard, the builds whose removal has ended a failure."""

    def measure(
        self, failure: FailureRecord, others: Sequence[FailureRecord], changed_at: float, now: float
    ) -> FailureRecord:
        """Return `failure` with its rows and shares.

        `others` are the other open failures. `changed_at` is when its share or place last changed.
        """
        self._earlier.setdefault(failure.id, deque(maxlen=RECORDS_KEPT)).append(failure)
        is_of_probes = self._measuring.is_of_probes
        counts = self._counts[failure.id]
        for shard in failure.shards:
            reading = self._reading(failure, others, shard, changed_at, now)
            read = partial(probe_results if is_of_probes else due_deliveries, reading.tests, failure)
            counts.add_due(reading, read)
        shares = counts.shares(failure)
        measured: tuple[ShardResults, ...] = ()
        if is_of_probes:
            late_s = late_probes_s(self._history, failure, self._timeline.wall_offset_s, now)
        else:
            measured = self.rows(failure, others, changed_at, now)
            late_s = slow_read_s(failure, measured)
        return replace(
            failure,
            measured=measured,
            current=shares.current,
            worst=shares.worst,
            deliveries=shares.mean,
            late_s=late_s,
        )

    def rows(
        self, failure: FailureRecord, others: Sequence[FailureRecord], changed_at: float, now: float
    ) -> tuple[ShardResults, ...]:
        """Count the latest tests, and return the next value of `failure.measured`.

        A failure that has stopped keeps its last rows.
        """
        results = {measured.shard: measured for measured in failure.measured}
        # The suspected builds that no node runs any more. The failure has stopped with their removal.
        gone = failure.recovering.gone_builds if failure.recovering else ()
        for shard in failure.shards:
            reading = self._reading(failure, others, shard, changed_at, now)
            self._note_faulty_builds(shard, gone)
            if not failure.has_stopped:
                before = results.get(shard, ShardResults(shard, (), ()))
                builds = tuple(sorted({*self._faulty_builds[shard], *before.faulty_builds}))
                has_history = shard in self._measuring.shards_with_history
                results[shard] = replace(shard_results(reading, before, has_history), faulty_builds=builds)
            if shard in results:
                results[shard] = self._counts[failure.id].with_worst_stretches(results[shard], reading)
        return tuple(results[shard] for shard in failure.shards if shard in results)

    def _note_faulty_builds(self, shard: str, builds: Iterable[str]) -> None:
        """Remember these builds, so that the rows of later failures list them too."""
        known = self._faulty_builds[shard]
        known.extend([build for build in builds if build not in known])

    def with_retested_nodes(self, resolved: FailureRecord) -> FailureRecord:
        """Add the nodes on which heartbeats have arrived since the failure ended."""
        ended_at = (resolved.ended_wall or 0.0) - self._timeline.wall_offset_s
        measured = (
            replace(results, retested_nodes=self._tests(results.shard).tested_nodes(ended_at))
            for results in resolved.measured
        )
        return replace(resolved, measured=tuple(measured))

    def take_back(self, failure: FailureRecord, from_wall: float) -> FailureRecord:
        """Return `failure` with the rows that it had before `from_wall`.

        A fault with another cause began then, and its failed tests were counted here until that was known.
        """
        for earlier in reversed(self._earlier[failure.id]):
            if earlier.measured and earlier.counted_wall <= from_wall:
                return replace(failure, measured=earlier.measured)
        return failure

    def drop(self, failure: IncidentId) -> None:
        self._counts.pop(failure, None)
        self._earlier.pop(failure, None)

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
        """Return the reading of one shard. It leaves out the tests of other failures that have stopped."""
        other_kinds = set[Kind]()
        for neighbour in others:
            if shard not in neighbour.shards:
                continue
            if not neighbour.has_stopped:
                other_kinds |= _alarms_of(neighbour)
            elif neighbour.last_failure_wall:
                # The last failed tests of another incident would otherwise seem to belong to this one. A
                # window begins `ROUNDING_S` before `changed_at`, so twice that leaves them out.
                stopped_at = neighbour.last_failure_wall - self._timeline.wall_offset_s
                changed_at = max(changed_at, stopped_at + 2 * ROUNDING_S)
        alarms = Alarms(_alarms_of(failure), other_kinds)
        return Reading(self._tests(shard), failure, alarms, self._tolerated_s, changed_at, now)


def _alarms_of(failure: FailureRecord) -> set[Kind]:
    return alarmed_kinds(failure) if isinstance(failure.subject, FailingDelivery) else set()
