"""Adds the latencies to the cells of a report.

The journal's sums have no latencies by node. So these come from a sample of the heartbeats that it still has.
"""

from array import array
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from statistics import median

from msgspec.structs import replace

from canary.events import Closed, Verdict
from canary.journal.group import JournalRecords
from canary.journal.sums.counting import is_in_doubt, positions_of
from canary.journal.sums.reading import followers
from canary.judge.share.rows import NOTABLE_SHARE
from canary.judge.spotcheck import MatrixPlace, place_of
from canary.outputs.report.report import Report, ReportCell
from canary.outputs.report.timeline import TimeSpan

SLICES, HEARTBEATS_OF_SLICE = 10, 200
"""The sample of a journal: the first heartbeats of each of several equal parts of the time."""


@dataclass(slots=True)
class _Arrivals:
    latencies_s: array[float] = field(default_factory=lambda: array("d"))
    slow_s: list[float] = field(default_factory=list)
    late_s: list[float] = field(default_factory=list)


def cells_with_latencies(journal: JournalRecords, report: Report) -> tuple[ReportCell, ...]:
    """Return the cells with the latencies of the counted time. The shown time before it is the usual."""
    during = _arrivals(journal, report.counted)
    before = _arrivals(journal, TimeSpan(report.shown.begin_wall, report.counted.begin_wall))
    cells = []
    for cell in report.cells:
        place = MatrixPlace(cell.shard, cell.sender_node, cell.receiver_region, cell.receiver_node)
        usual_s = _median_s([one for arrivals in before[place].values() for one in arrivals.latencies_s])
        cells.append(_timed(cell, during[place][cell.sender_build], usual_s))
    return tuple(cells)


def _timed(cell: ReportCell, during: _Arrivals, usual_s: float | None) -> ReportCell:
    every, slow = during.latencies_s, during.slow_s
    cell = replace(cell, late_s=_median_s(during.late_s))
    if slow and len(slow) >= NOTABLE_SHARE * len(every):
        return replace(cell, latency_s=_median_s(slow), usual_s=usual_s, is_slow=True)
    return replace(cell, latency_s=_median_s(every))


def _median_s(latencies_s: Sequence[float]) -> float | None:
    return round(median(latencies_s), 4) if latencies_s else None


def _arrivals(journal: JournalRecords, span: TimeSpan) -> dict[MatrixPlace, dict[str, _Arrivals]]:
    """Return the arrivals by their place and the build of the accepting node. Any key can be looked up."""
    by_place = defaultdict[MatrixPlace, dict[str, _Arrivals]](lambda: defaultdict(_Arrivals))
    for closed in _sample(journal, span):
        for one in () if is_in_doubt(closed.latency_error_s) else closed.settled:
            if one.latency_s is None:
                continue
            arrivals = by_place[place_of(one)][one.labels.sender.build]
            if one.verdict is Verdict.LATE:
                arrivals.late_s.append(one.latency_s)
            elif one.verdict is Verdict.DELIVERED:
                arrivals.latencies_s.append(one.latency_s)
                if one.route.receiver in (closed.slower_at or ()):
                    arrivals.slow_s.append(one.latency_s)
    return by_place


def _sample(journal: JournalRecords, span: TimeSpan) -> Iterator[Closed]:
    slice_s = span.lasted_s / SLICES
    for follower in followers(journal) if slice_s > 0 else ():
        for number in range(SLICES):
            period = span.begin_wall + number * slice_s, span.begin_wall + (number + 1) * slice_s
            records = follower.heartbeats_between(*period, positions_of(follower, *period))
            yield from islice(records, HEARTBEATS_OF_SLICE)
