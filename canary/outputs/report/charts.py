"""Positions everything that is drawn over time.

That is the axis, lanes, verdicts, latencies and the spans of one heartbeat.
Positions are percentages of the width, so the same drawing fits every screen and all charts share one time
axis. `charts.html.jinja` contains the markup.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby
from math import ceil, floor, log10
from operator import itemgetter
from typing import NamedTuple

from canary.events import Attempted, Availability, Closed, Probed, round_of, trace_id
from canary.journal.sums import LatencyQuantiles
from canary.judge.failures import failures
from canary.outputs.availability import availability_text
from canary.outputs.report.steps import STEP_WIDTHS_S, ChartStep, failed_shares
from canary.outputs.report.timeline import Segment, TimelineLane, TimeSpan
from canary.outputs.text import DAY_S, moment_text, time_text
from canary.outputs.traces.spans import WORST_FIRST
from canary.outputs.traces.waterfall import (
    Row,
    attempt_result_text,
    attempt_text,
    attempt_waterfall,
    heartbeat_text,
    result_text,
    round_result_text,
    round_text,
    round_waterfall,
    waterfall_of,
)

TICKS_MAX = 5
"""Times of day below a chart: as many as fit on a phone."""


# --- time as a width ----------------------------------------------------------------------------------------


class Scale(NamedTuple):
    """Converts Unix times within a period to positions in a chart."""

    span: TimeSpan

    def share(self, wall: float) -> float:
        return min(1.0, max(0.0, (wall - self.span.begin_wall) / self.span.lasted_s))

    def percent(self, wall: float) -> float:
        return round(100 * self.share(wall), 3)


class Bar(NamedTuple):
    """The position of a bar in a chart: its left edge and its width, in per cent of the chart's width."""

    left: float
    width: float

    @classmethod
    def between(cls, scale: Scale, begin_wall: float, end_wall: float) -> Bar:
        left = scale.percent(begin_wall)
        return cls(left, round(scale.percent(end_wall) - left, 3))


class Tick(NamedTuple):
    """A label on the time axis: its position in per cent of the width, and its text."""

    left: float
    text: str


def ticks(shown: TimeSpan) -> Iterator[Tick]:
    """Yield the labels of the time axis for the period `shown`.

    They are round times of day, such as `12:30`, or dates if it is long.
    If the period lasts a day or more and the labels are times of day, midnight has the date instead.
    """
    scale, lasted_s = Scale(shown), shown.lasted_s
    widths = sorted((*STEP_WIDTHS_S, 180, 10800, 86400))  # none is more than 2.5 times the one before
    width_s = next(
        (one for one in widths if lasted_s / one <= TICKS_MAX), ceil(lasted_s / TICKS_MAX / 86400) * 86400
    )
    for number in range(ceil(shown.begin_wall / width_s), floor(shown.end_wall / width_s) + 1):
        wall = number * width_s
        moment = moment_text(wall)
        text = moment[:10] if width_s >= DAY_S else moment[11:19] if width_s < 60 else moment[11:16]
        if width_s < DAY_S <= lasted_s and wall % DAY_S == 0:
            text = moment[5:10]
        yield Tick(scale.percent(wall), text)


class Axis(NamedTuple):
    """The background of a chart: its time axis, and marks for times without messages and for an incident."""

    scale: Scale
    ticks: list[Tick]
    silences: list[Bar]
    """The times without heartbeats, which are hatched."""
    band: Bar | None = None
    """The time of the incident, which is tinted."""
    paged: float | None = None
    """When the incident was reported: a dashed line."""


def time_axis(
    shown: TimeSpan,
    silences: Sequence[TimeSpan],
    incident: TimeSpan | None = None,
    paged: float | None = None,
) -> Axis:
    """Return the time axis for charts of the period `shown`.

    The returned object also has the marked times, as bars.
    """
    scale = Scale(shown)
    return Axis(
        scale,
        list(ticks(shown)),
        [Bar.between(scale, one.begin_wall, one.end_wall) for one in silences],
        Bar.between(scale, incident.begin_wall, incident.end_wall) if incident else None,
        None if paged is None else scale.percent(paged),
    )


# --- lanes --------------------------------------------------------------------------------------------------


class DrawnSegment(NamedTuple):
    """A bar in a row of a timeline, with its text and its style. `title` is the text of its tooltip."""

    bar: Bar
    text: str
    look: str
    title: str
    href: str = ""
    """The page to which it links, if any."""


class DrawnLane(NamedTuple):
    """A row of a timeline: its name and its bars."""

    name: str
    segments: list[DrawnSegment]


def draw_lane(lane: TimelineLane, scale: Scale, nodes: Sequence[TimelineLane]) -> DrawnLane:
    """Return a lane with the position of each bar.

    `nodes` are the lanes of all nodes, which determine the colour of each build.
    """
    return DrawnLane(lane.name, [_segment(segment, scale, nodes) for segment in lane.segments])


def _segment(segment: Segment, scale: Scale, nodes: Sequence[TimelineLane]) -> DrawnSegment:
    look = segment.look
    if look == "build":
        look = f"build-{build_looks(nodes)[segment.text]}"
    begin, end = (time_text(wall, scale.span.lasted_s) for wall in (segment.begin_wall, segment.end_wall))
    return DrawnSegment(
        Bar.between(scale, segment.begin_wall, segment.end_wall),
        segment.text,
        look,
        f"{begin} to {end}: {segment.text}",
    )


BUILD_LOOKS = 4
"""The number of styles for builds in the template. Further builds share the last one."""


def build_looks(nodes: Sequence[TimelineLane]) -> dict[str, int]:
    """Return a bar style, 0 to 3, for each build in the lanes `nodes`, in the order of appearance.

    Later builds share style 3.
    """
    first: dict[str, float] = {}
    for lane in nodes:
        for segment in lane.segments:
            first[segment.text] = min(segment.begin_wall, first.get(segment.text, segment.begin_wall))
    ordered = sorted(first, key=lambda build: (first[build], build))
    return {build: min(number, BUILD_LOOKS - 1) for number, build in enumerate(ordered)}


# --- verdicts over time -------------------------------------------------------------------------------------


class VerdictBlock(NamedTuple):
    """A rectangle of a stacked chart: all deliveries with one verdict in one time step."""

    bar: Bar
    top: float
    height: float
    """Per cent of the chart's height."""
    verdict: str
    title: str


class VerdictChart(NamedTuple):
    """A stacked chart of verdicts over time."""

    blocks: list[VerdictBlock]
    totals: dict[str, int]
    most: int
    """Of one step: the height of the chart."""


def verdict_chart(
    steps: Sequence[ChartStep], step_s: float, scale: Scale, as_shares: bool = False
) -> VerdictChart:
    """Return a stacked chart of the verdicts, with a column for each step.

    With `as_shares`, every column has the full height.
    """
    most = max((sum(step.verdicts.values()) for step in steps), default=0)
    totals = {
        verdict.value: total
        for verdict in WORST_FIRST
        if (total := sum(step.verdicts.get(verdict.value, 0) for step in steps))
    }
    blocks = [
        block
        for step in steps
        for block in _stack(step, step_s, sum(step.verdicts.values()) if as_shares else most, scale)
    ]
    return VerdictChart(blocks, totals, most)


def availability_chart(
    steps: Sequence[ChartStep], step_s: float, scale: Scale, incident: TimeSpan | None = None
) -> VerdictChart:
    """Return a stacked chart of the due deliveries: those in time, the failed, and the unwatched.

    During an `incident`, the columns have the `failed_shares`. Their titles have their own counts.
    """
    blocks, shares = [], failed_shares(steps, incident) if incident else {}
    for step in steps:
        found, below = step.deliveries, 0.0
        bar = Bar.between(scale, step.begin_wall, step.begin_wall + step_s)
        title = f"{time_text(step.begin_wall, scale.span.lasted_s)} {availability_text(found)}"
        if (share := shares.get(step.begin_wall)) is not None:
            found = Availability((1 - share) * found.due, share * found.due, unwatched=found.unwatched)
        for name, count in _ways(found).items():
            height = 100 * count / (found.due + found.unwatched)
            below += height
            blocks.append(VerdictBlock(bar, round(100 - below, 2), round(height, 2), name, title))
    totals = _ways(sum((step.deliveries for step in steps), Availability()))
    return VerdictChart(blocks, {name: max(round(count), 1) for name, count in totals.items()}, 100)


def _ways(found: Availability) -> dict[str, float]:
    ways = {"arrived": found.arrived, "failed": found.failed, "unwatched": found.unwatched}
    return {name: count for name, count in ways.items() if count}


def _stack(step: ChartStep, step_s: float, most: int, scale: Scale) -> Iterator[VerdictBlock]:
    # One block for each verdict that occurred, with the worst on top. `most` is the number of verdicts that
    # fills the height of the chart.
    bar = Bar.between(scale, step.begin_wall, step.begin_wall + step_s)
    below = 0
    for verdict in reversed(WORST_FIRST):
        count = step.verdicts.get(verdict.value, 0)
        if count:
            below += count
            title = f"{time_text(step.begin_wall, scale.span.lasted_s)} {verdict.value} {count}"
            yield VerdictBlock(
                bar, round(100 - 100 * below / most, 2), round(100 * count / most, 2), verdict.value, title
            )


# --- latencies over time ------------------------------------------------------------------------------------


class _Curve(NamedTuple):
    name: str
    path: str
    """Of an SVG 1000 wide and 100 high that is stretched over the chart."""


class LatencyChart(NamedTuple):
    """A chart of latencies over time, with lines for the median and for the 95th and 99th percentiles."""

    title: str
    lines: list[_Curve]
    grid: list[tuple[float, str]]
    """Per cent from the top, and how long that is."""


def latency_charts(
    steps: Sequence[ChartStep], step_s: float, silences: Sequence[TimeSpan], scale: Scale
) -> Iterator[LatencyChart]:
    """Yield a chart of the latencies within a region and one of those between regions.

    Both have the same logarithmic scale.
    A chart without any latency is left out. The lines are interrupted during `silences`.
    """
    kinds = {
        "within a region": [(step.begin_wall, step.same_region) for step in steps],
        "across regions": [(step.begin_wall, step.cross_region) for step in steps],
    }
    known = [latency for points in kinds.values() for _, latency in points if latency]
    if not known:
        return
    low = floor(log10(min(latency.p50 for latency in known)))
    high = max(low + 1, ceil(log10(max(latency.p99 for latency in known))))
    grid = [
        (round(100 * (high - power) / (high - low), 2), _latency_label(10.0**power))
        for power in range(low, high + 1)
    ]
    gaps = [(silence.begin_wall, None) for silence in silences]
    for title, points in kinds.items():
        if any(latency for _, latency in points):
            parts = groupby(sorted([*points, *gaps], key=itemgetter(0)), key=lambda point: point[1] is None)
            runs = [[(wall, latency) for wall, latency in part if latency] for _, part in parts]
            placed = [_placed(run, step_s, scale) for run in runs if run]
            lines = [
                _Curve(name, "".join(_path(run, name, low, high) for run in placed))
                for name in ("p50", "p95", "p99")
            ]
            yield LatencyChart(title, lines, grid)


_Points = Sequence[tuple[float, LatencyQuantiles]]


def _placed(steps: _Points, step_s: float, scale: Scale) -> _Points:
    """Return the middle of each step, and both ends of all, so that even a single step is a line."""
    middles = [(wall + step_s / 2, latency) for wall, latency in steps]
    last_wall, last = steps[-1]
    points = [steps[0], *middles, (last_wall + step_s, last)]
    return [(1000 * scale.share(wall), latency) for wall, latency in points]


def _path(points: _Points, name: str, low: int, high: int) -> str:
    """Return the SVG path of the quantile `name` (`p50`, `p95` or `p99`), in a chart 1000 wide and 100 high.

    The chart reaches from 10**`low` to 10**`high` seconds.
    """
    shares = ((x, (high - log10(getattr(latency, name))) / (high - low)) for x, latency in points)
    return "M" + "L".join(f"{x:.1f} {100 * share:.1f}" for x, share in shares)


def _latency_label(seconds: float) -> str:
    return f"{seconds:g} s" if seconds >= 1 else f"{1000 * seconds:g} ms"


# --- one heartbeat ------------------------------------------------------------------------------------------


class TraceLink(NamedTuple):
    """A heartbeat, the id of its trace, and the URL that shows the trace, which is empty if there is none."""

    heartbeat: str
    trace: str
    url: str
    failed: bool


class DrawnHeartbeat(NamedTuple):
    """A chart of one heartbeat: a bar for each step on its way, and its result as a sentence."""

    link: TraceLink
    fate: str
    about: str
    rows: list[tuple[Bar, Row]]


def draw_heartbeat(closed: Closed, url: str) -> DrawnHeartbeat:
    """Return the chart of a heartbeat. `url` is the page that shows its trace, or empty."""
    heartbeat = closed.heartbeat
    link = TraceLink(heartbeat.id, heartbeat.trace_id, url, bool(failures(closed) or closed.slower_at))
    return DrawnHeartbeat(
        link, result_text(closed), heartbeat_text(closed), _with_bars(waterfall_of(closed).rows)
    )


def draw_round(probes: Sequence[Probed], url: str, name: str = "") -> DrawnHeartbeat:
    """Return the same chart for a round of probes.

    The probe with the id `name` is shown with its steps, as are all that failed.
    """
    link = TraceLink(
        round_of(probes[0].id), trace_id(probes[0].id), url, any(one.has_failed for one in probes)
    )
    rows = _with_bars(round_waterfall(probes, name).rows)
    return DrawnHeartbeat(link, round_result_text(probes, name), round_text(probes), rows)


def draw_attempt(attempt: Attempted, url: str) -> DrawnHeartbeat:
    """Return the same chart for an attempt."""
    link = TraceLink(attempt.id, trace_id(attempt.id), url, bool(attempt.error))
    rows = _with_bars(attempt_waterfall(attempt).rows)
    return DrawnHeartbeat(link, attempt_result_text(attempt), attempt_text(attempt), rows)


def _with_bars(rows: Sequence[Row]) -> list[tuple[Bar, Row]]:
    return [(Bar(round(100 * row.begin, 2), round(100 * (row.end - row.begin), 2)), row) for row in rows]
