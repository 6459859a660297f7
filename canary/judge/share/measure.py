"""Measures how much of the chat a failure affects. `measure` is the entry, and `Share` its answer.

The shares count all deliveries that were *due*, also those that a failed send or a lost session has
prevented. A `Reading` is one shard at one moment.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from statistics import median
from types import MappingProxyType

from msgspec import Struct
from msgspec.structs import replace

from canary.config import Heartbeats
from canary.events import (
    Activity,
    Aspect,
    FailingDelivery,
    FailureRecord,
    Kind,
    Live,
    Rate,
    RowState,
    ShardResults,
)
from canary.judge.record.history import TrialHistory
from canary.judge.record.outline import Outline
from canary.judge.share.heartbeats import (
    PROBE_ROUND_S,
    HeartbeatTests,
    Measuring,
    due_deliveries,
    knows_all_due,
    probe_results,
)
from canary.judge.share.present_rows import shard_results
from canary.judge.share.reading import Reading
from canary.judge.share.rounds import Rounds
from canary.judge.share.rows import Alarms, alarmed_kinds
from canary.judge.share.totals import (
    DueCounts,
    count_due,
    count_row,
    due_shares,
    first_due_counts,
    first_row_counts,
    with_worst_stretch,
)
from canary.judge.share.window import LATE_MARGIN, ROUNDING_S
from canary.judge.timeline import Timeline

FAULTY_BUILDS_KEPT = 20


@dataclass(frozen=True, slots=True)
class ShareSources:
    """What `measure` reads, for all failures of the heartbeats or of one function."""

    history: TrialHistory
    timeline: Timeline
    heartbeats: Heartbeats
    tolerated_latency_s: float
    measuring: Measuring
    faulty_builds: defaultdict[str, deque[str]] = field(
        default_factory=lambda: defaultdict(lambda: deque(maxlen=FAULTY_BUILDS_KEPT))
    )
    """By shard, the builds whose removal has ended a failure."""

    def note_gone_builds(self, failure: Outline) -> None:
        """Remember the builds with whose removal a failure has stopped. Later failures list them too."""
        gone = failure.recovering.gone_builds if failure.recovering else ()
        for shard in failure.shards:
            known = self.faulty_builds[shard]
            known.extend([build for build in gone if build not in known])

    def tests(self, shard: str) -> HeartbeatTests:
        return HeartbeatTests(self.history, self.timeline, shard, self.heartbeats.of(shard), self.measuring)


class Share(Struct, frozen=True, kw_only=True):
    """The figures of one failure. The first five fields are those of `FailureRecord`."""

    measured: tuple[ShardResults, ...] = ()
    """For each shard, the *rows* of an alert: connect, send, receive and history. Empty for probes."""
    current: Rate = Rate(0, 0)
    worst: Rate = Rate(0, 0)
    deliveries: Rate = Rate(0, 0)
    late_s: float | None = None

    # The other fields serve only the next call of `measure`.
    carried: FailureRecord | None = None
    """The record that an earlier run has left open. Its counts are continued."""
    due: Mapping[str, DueCounts] = MappingProxyType({})
    rows: Mapping[tuple[str, Activity], Rounds] = MappingProxyType({})


def first_share(carried: FailureRecord | None) -> Share:
    """Return the share of a new failure, or of one that an earlier run has left open."""
    if carried is None:
        return Share()
    return Share(
        measured=carried.measured,
        current=carried.current,
        worst=carried.worst,
        deliveries=carried.deliveries,
        late_s=carried.late_s,
        carried=carried,
    )


def measure(
    sources: ShareSources,
    failure: Outline,
    others: Sequence[Outline],
    before: Share,
    changed_at: float,
    now: float,
) -> Share:
    """Return the figures of a failure. No argument is changed.

    `others` are the other open failures. `changed_at` is when its share or place last changed.
    """
    readings = [_reading(sources, failure, others, shard, changed_at, now) for shard in failure.shards]
    is_of_probes = sources.measuring.is_of_probes
    due = {}
    for reading in readings:
        read = partial(probe_results if is_of_probes else due_deliveries, reading.tests, failure)
        counts = before.due.get(reading.shard) or first_due_counts(before.carried, reading.shard)
        due[reading.shard] = count_due(reading, read, counts)
    current, worst, mean = due_shares(
        due.values(), before.carried.deliveries if before.carried else Rate(0, 0)
    )
    share = replace(before, current=current, worst=worst, deliveries=mean, due=due)
    if is_of_probes:
        return replace(share, late_s=_late_probes_s(sources, failure, before.late_s, now))
    if not all(knows_all_due(reading.tests, failure) for reading in readings):
        share = replace(share, worst=Rate(0, 0), deliveries=Rate(0, 0))
    share = _with_rows(sources, readings, share)
    return replace(share, late_s=_slow_read_s(failure, share.measured))


def rows_beside(
    sources: ShareSources,
    failure: Outline,
    others: Sequence[Outline],
    before: Sequence[ShardResults],
    now: float,
) -> tuple[ShardResults, ...]:
    """Return the next rows of the heartbeats for a failure of something else, such as a function."""
    readings = [_reading(sources, failure, others, shard, -inf, now) for shard in failure.shards]
    return _with_rows(sources, readings, Share(measured=tuple(before))).measured


def with_retested_nodes(sources: ShareSources, share: Share, ended_at: float) -> Share:
    """Add the nodes on which heartbeats have arrived since the failure ended."""
    measured = (
        replace(results, retested_nodes=sources.tests(results.shard).tested_nodes(ended_at))
        for results in share.measured
    )
    return replace(share, measured=tuple(measured))


def _with_rows(sources: ShareSources, readings: Sequence[Reading], before: Share) -> Share:
    """Return `before` with the next rows. A failure that has stopped keeps its last present ones."""
    last_results = {results.shard: results for results in before.measured}
    measured, counts = [], {}
    for reading in readings:
        shard, results = reading.shard, last_results.get(reading.shard)
        if not reading.failure.has_stopped:
            last = results or ShardResults(shard, (), ())
            results = shard_results(reading, last, shard in sources.measuring.shards_with_history)
            builds = {*sources.faulty_builds.get(shard, ()), *last.faulty_builds}
            results = replace(results, faulty_builds=tuple(sorted(builds)))
        if results is None:
            continue
        worst = {row.activity: row for row in results.worst}
        for row in results.recent:
            if row.activity in (Activity.SEND, Activity.RECEIVE):
                key = shard, row.activity
                rounds = before.rows.get(key) or first_row_counts(before.carried, reading, row.activity)
                counts[key] = count_row(reading, row, rounds)
                if row.activity in worst:
                    worst[row.activity] = with_worst_stretch(reading, worst[row.activity], counts[key])
        measured.append(replace(results, worst=tuple(worst.values())))
    return replace(before, measured=tuple(measured), rows=counts)


def _reading(
    sources: ShareSources,
    failure: Outline,
    others: Sequence[Outline],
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
            # The last failed tests of another incident would otherwise seem to belong to this one. A window
            # begins `ROUNDING_S` before `changed_at`, so twice that leaves them out.
            stopped_at = neighbour.last_failure_wall - sources.timeline.wall_offset_s
            changed_at = max(changed_at, stopped_at + 2 * ROUNDING_S)
    alarms = Alarms(_alarms_of(failure), other_kinds)
    return Reading(sources.tests(shard), failure, alarms, sources.tolerated_latency_s, changed_at, now)


def _alarms_of(failure: Outline) -> set[Kind]:
    return alarmed_kinds(failure) if isinstance(failure.subject, FailingDelivery) else set()


def _late_probes_s(sources: ShareSources, failure: Outline, last_s: float | None, now: float) -> float | None:
    """Return the median latency of the late probes, or None if the function is not merely slow.

    A probe that has missed its deadline is one of these:

        late        its result has come after all, so its record has a `latency_s`
        missing     it has no result, and is older than `LATE_MARGIN` times the median
        undecided   it has no result, and is younger

    The function is merely slow if no more are missing than late. If the history has no late probe, the
    last median (`last_s`) is used.
    """
    from_at = failure.onset_wall - sources.timeline.wall_offset_s - PROBE_ROUND_S
    missed = [record for record in sources.history.since(Aspect.LIVE, from_at) if record.live is Live.MISSED]
    late_s = [record.latency_s for record in missed if record.latency_s is not None]
    median_s = median(late_s) if late_s else last_s
    if median_s is None or failure.kind not in (Kind.UNDELIVERED, Kind.LATE):
        return None
    too_old_at = now - LATE_MARGIN * median_s
    missing = [record for record in missed if record.latency_s is None and record.due_at < too_old_at]
    return median_s if len(late_s) >= len(missing) else None


def _slow_read_s(failure: Outline, measured: Iterable[ShardResults]) -> float | None:
    """Return the latency of reads, if the failure is that they are slow."""
    if failure.kind is not Kind.UNREADABLE:
        return None
    latency_s = None
    for results in measured:
        for row in results.worst:
            if row.activity is Activity.HISTORY and row.state is RowState.SLOW:
                latency_s = row.latency_s
    return latency_s
