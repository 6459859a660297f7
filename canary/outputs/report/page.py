"""Draws a report as one HTML file without scripts or external files.

So it can be mailed, printed, and opened years later.
Some texts come from the shard. The template escapes them, and the page's Content-Security-Policy forbids
loading and running anything, in case one is missed. `page.html.jinja` holds the wording and the style.
"""

from collections.abc import Sequence
from typing import NamedTuple

from canary.events import Kind, Rate, trace_id
from canary.outputs.node_matrix import delivery_matrix
from canary.outputs.report.builder import incomplete_text
from canary.outputs.report.charts import (
    TraceLink,
    availability_chart,
    build_looks,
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
    course_text,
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


def render_page(report: Report, service_levels: str = "") -> str:
    """Return a report as one HTML page, whose size does not grow with the length of the period.

    `service_levels` is markup that replaces its header and its lists. All else is then folded.
    """
    incident = report.incident
    axis = time_axis(
        report.shown,
        report.silences,
        report.counted if incident else None,
        incident.alerted_wall if incident else None,
    )
    latest_nodes = sorted(report.nodes, key=lambda lane: lane.segments[-1].end_wall)[-NODE_LANES_MAX:]
    nodes = sorted(latest_nodes, key=lambda lane: lane.name)
    return template("report/page.html.jinja").render(
        report=report,
        service_levels=service_levels,
        axis=axis,
        course_text=course_text,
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
            *[draw_heartbeat(example.closed, example.url) for example in _pair_to_compare(report.examples)],
            *[draw_round([example.probed], example.url) for example in report.probes],
        ],
        linked=[_link(example) for example in report.examples],
        features=[_feature(feature) for feature in report.tried.features],
    )


def _shards_worst_first(report: Report) -> list[str]:
    troubled = {cell.shard for cell in report.cells if cell.failed.missed or cell.is_slow}
    return sorted({cell.shard for cell in report.cells}, key=lambda shard: (shard not in troubled, shard))


# --- what was tried -----------------------------------------------------------------------------------------


class _DrawnRate(NamedTuple):
    text: str
    failed: Rate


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
