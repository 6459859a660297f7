"""Draws a report as one HTML file without scripts or external files.

So it can be mailed, printed, and opened years later.
Some texts come from the shard. The template escapes them, and the page's Content-Security-Policy forbids
loading and running anything, in case one is missed. `page.html.jinja` holds the wording and the style.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from canary.events import Activity, Incident, Kind, Rate, RowState, trace_id
from canary.outputs.briefing.figures import incident_leading_row
from canary.outputs.node_matrix import delivery_matrix
from canary.outputs.report.builder import incomplete_text
from canary.outputs.report.charts import (
    TraceLink,
    availability_chart,
    build_looks,
    draw_attempt,
    draw_heartbeat,
    draw_lane,
    draw_round,
    latency_charts,
    time_axis,
    verdict_chart,
)
from canary.outputs.report.regions import region_matrices
from canary.outputs.report.report import (
    ExampleHeartbeat,
    Feature,
    Report,
)
from canary.outputs.report.subjects import is_slowdown
from canary.outputs.report.templates import template
from canary.outputs.text import (
    conjunction_text,
)

NODE_LANES_MAX = 60
"""The most nodes in the timeline. Where nodes come and go, a long period has hundreds."""
COLUMNS_MAX = 12
"""The most columns of a matrix: as many as fit on the page."""
SEPARATING_FACTOR, FAILURES_MIN = 3, 10
"""A value stands out if it fails so many times as often as the others, and has so many failures."""

_NO_DELIVERIES = (Activity.CONNECT, Activity.HISTORY)
"""These can fail while every message arrives."""

_IN_MILESTONES = frozenset({"suspect", "page", "ok", "incident", "recovery", "resolved", "planned"})
"""The marks of the log entries that would repeat the timeline of an incident, each with other counts."""


def render_page(report: Report, service_levels: str = "", *, is_served: bool = False) -> str:
    """Return a report as one HTML page, whose size does not grow with the length of the period.

    `service_levels` is markup that replaces its header and its lists. All else is then folded. A page that
    `is_served` by an agent links to the live page and to other incidents.
    """
    incident = report.incident
    axis = time_axis(
        report.shown,
        report.silences,
        report.counted if incident else None,
        incident.alerted_wall if incident else None,
    )
    has_failed_deliveries = incident is None or _is_about_deliveries(incident)
    latest_nodes = sorted(report.nodes, key=lambda lane: lane.segments[-1].end_wall)[-NODE_LANES_MAX:]
    nodes = sorted(latest_nodes, key=lambda lane: lane.name)
    return template("report/page.html.jinja").render(
        report=report,
        service_levels=service_levels,
        axis=axis,
        is_served=is_served,
        has_failed_deliveries=has_failed_deliveries,
        log=[entry for entry in report.story if not incident or entry.mark not in _IN_MILESTONES],
        incomplete=incomplete_text(report.incomplete_before_wall),
        is_slow=incident is not None and is_slowdown(incident),
        left_out_nodes=len(report.nodes) - len(nodes),
        lanes=[
            (title, [draw_lane(lane, axis.scale, report.nodes) for lane in lanes])
            for title, lanes in (
                ("alarms", report.alarms),
                ("nodes and builds", nodes),
                ("agents" if report.agents else "this agent", report.agent),
            )
            if lanes
        ],
        builds=build_looks(report.nodes),
        availability=availability_chart(
            report.steps, report.step_s, axis.scale, report.counted if incident else None
        ),
        verdicts=verdict_chart(report.steps, report.step_s, axis.scale),
        latencies=list(latency_charts(report.steps, report.step_s, report.silences, axis.scale)),
        matrices=[
            delivery_matrix(shard, report.cells, columns_max=COLUMNS_MAX)
            for shard in _shards_worst_first(report)
        ],
        # Service levels have a table of their own.
        region_matrices=[] if service_levels else region_matrices(report.region_pairs, report.cells),
        drawn=[
            *[draw_attempt(example.attempt, example.url) for example in report.attempts[:1]],
            *[draw_heartbeat(example.closed, example.url) for example in _pair_to_compare(report.examples)],
            *[draw_round([example.probed], example.url) for example in report.probes],
        ],
        linked=[_link(example) for example in report.examples],
        features=[] if incident else [*map(_feature, _separating(report.tried.features))],
    )


def _is_about_deliveries(incident: Incident) -> bool:
    """Return False if its failures, such as slow messages or failed reads, lower no availability."""
    if incident.node_ticket:
        return False
    row = incident_leading_row(incident)
    is_about_others = row is not None and (row.state is RowState.SLOW or row.activity in _NO_DELIVERIES)
    was_down = any(episode.down_shards for episode in incident.episodes)
    return not is_about_others or was_down or incident.deliveries.missed > 0


def _shards_worst_first(report: Report) -> list[str]:
    """Return the shards that get a matrix. One without a failure would show nothing about an incident."""
    troubled = {cell.shard for cell in report.cells if cell.failed.missed or cell.is_slow}
    shards = troubled if report.incident else {cell.shard for cell in report.cells}
    return sorted(shards, key=lambda shard: (shard not in troubled, shard))


# --- what was tried -----------------------------------------------------------------------------------------


class _DrawnRate(NamedTuple):
    text: str
    failed: Rate


def _separating(features: Sequence[Feature]) -> Iterator[Feature]:
    """Yield the values of each attribute, such as the size, whose worst value clearly stands out."""
    for _, of_attribute in groupby(features, lambda feature: feature.literal[0]):
        worst, *others = sorted(of_attribute, key=lambda feature: -feature.failed.share)
        rest = Rate.sum_of(feature.failed for feature in others)
        if worst.failed.missed >= FAILURES_MIN and worst.failed.share >= SEPARATING_FACTOR * rest.share:
            yield from (worst, *others)


def _feature(feature: Feature) -> _DrawnRate:
    return _DrawnRate(conjunction_text((feature.literal,), Kind.UNDELIVERED), feature.failed)


# --- examples -----------------------------------------------------------------------------------------------


def _link(example: ExampleHeartbeat) -> TraceLink:
    heartbeat = example.closed.heartbeat.id
    return TraceLink(heartbeat, trace_id(heartbeat), example.url, example.failed)


def _pair_to_compare(examples: Sequence[ExampleHeartbeat]) -> list[ExampleHeartbeat]:
    """Return the first message that failed or was slow, and the first healthy one, for comparison."""
    failed = [example for example in examples if example.result != "delivered"]
    delivered = [example for example in examples if example.result == "delivered"]
    return failed[:1] + delivered[:1]
