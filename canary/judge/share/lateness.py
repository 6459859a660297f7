"""Computes `FailureRecord.late_s`: how long probes or reads take, if the failure is that they are slow."""

from collections.abc import Iterable
from statistics import median

from canary.events import Activity, Aspect, FailureRecord, Kind, Live, RowState, ShardResults
from canary.judge.record.history import TrialHistory
from canary.judge.share.heartbeats import PROBE_ROUND_S
from canary.judge.share.window import LATE_MARGIN


def late_probes_s(
    history: TrialHistory, failure: FailureRecord, wall_offset_s: float, now: float
) -> float | None:
    """Return the median latency of the late probes, or None if the function is not merely slow.

    A probe that has missed its deadline is one of these:

        late        its result has come after all, so its record has a `latency_s`
        missing     it has no result, and is older than `LATE_MARGIN` times the median
        undecided   it has no result, and is younger

    The function is merely slow if no more are missing than late. If the history has no late probe, the
    last median (`failure.late_s`) is used.
    """
    from_at = failure.onset_wall - wall_offset_s - PROBE_ROUND_S
    missed = [record for record in history.since(Aspect.LIVE, from_at) if record.live is Live.MISSED]
    late_s = [record.latency_s for record in missed if record.latency_s is not None]
    median_s = median(late_s) if late_s else failure.late_s
    if median_s is None or failure.kind not in (Kind.UNDELIVERED, Kind.LATE):
        return None
    too_old_at = now - LATE_MARGIN * median_s
    missing = [record for record in missed if record.latency_s is None and record.due_at < too_old_at]
    return median_s if len(late_s) >= len(missing) else None


def slow_read_s(failure: FailureRecord, measured: Iterable[ShardResults]) -> float | None:
    """Return the latency of reads, if the failure is that they are slow."""
    if failure.kind is not Kind.UNREADABLE:
        return None
    latency_s = None
    for results in measured:
        for row in results.worst:
            if row.activity is Activity.HISTORY and row.state is RowState.SLOW:
                latency_s = row.latency_s
    return latency_s
