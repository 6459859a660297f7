"""The positions of everything that a report draws over 100 s from 22:13:20."""

import re

import pytest
from msgspec.structs import replace

from canary.journal.sums import LatencyQuantiles
from canary.outputs.report.charts import (
    Bar,
    Scale,
    build_looks,
    draw_heartbeat,
    draw_lane,
    latency_charts,
    time_axis,
    verdict_chart,
)
from canary.outputs.report.page import render_page
from canary.outputs.report.steps import ChartStep
from canary.outputs.report.timeline import Segment, TimelineLane, TimeSpan
from canary.outputs.traces.waterfall import heartbeat_text, result_text
from tests.outputs.records import FAR, NEAR, closed, failed, heartbeat
from tests.outputs.report.outages import attached, built


def test_a_line_of_latencies_is_interrupted_where_none_is_known():
    page = render_page(built(*(closed(heartbeat(seq, float(seq))) for seq in (0, 1, 50))))
    (path,) = re.findall(r'<path class="line p50" d="(M0.0.*?)"', page)
    assert re.sub(r" \d+\.\d", "", path) == "M0.0L5.0L15.0L20.0M500.0L505.0L510.0"
    (height,) = set(re.findall(r" (\d+\.\d)", path))
    assert float(height) == pytest.approx(40, abs=2)  # 4 ms between 1 ms and 10 ms, on a logarithmic scale
    assert '<span class="y" style="top:0.0%">10 ms</span>' in page
    assert "across regions" not in page


def test_builds_have_styles_in_the_order_in_which_they_appeared():
    builds = ["b", "c", "a", "e", "d"]
    events = [attached(NEAR, 10.0 * number, f"node-{build}", build) for number, build in enumerate(builds)]
    found = re.findall(r'class="segment build-(\d)"[^>]*><span>(\w)<', render_page(built(*events)))
    assert sorted(found) == [("0", "b"), ("1", "c"), ("2", "a"), ("3", "d"), ("3", "e")]


def test_the_first_build_is_the_one_that_any_node_ran_first():
    nodes = [
        TimelineLane(node, tuple(Segment(begin, begin + 1.0, build, "build") for begin, build in found))
        for node, found in (("n1", [(1.0, "old")]), ("n2", [(5.0, "new"), (9.0, "old")]))
    ]
    assert build_looks(nodes) == {"old": 0, "new": 1}


def test_a_segment_has_its_position_and_a_text_with_its_times():
    day, minute, later = 864_000.0, 864_060.0, 864_120.0
    lane = TimelineLane(
        "n1", (Segment(day, minute, "good", "build"), Segment(minute, later, "better", "build"))
    )
    first, second = draw_lane(lane, Scale(TimeSpan(day, day + 240.0)), [lane]).segments
    assert (first.bar, second.bar) == (Bar(0.0, 25.0), Bar(25.0, 25.0))
    assert (second.look, second.title) == ("build-1", "00:01:00 UTC to 00:02:00 UTC: better")


def test_the_scale_of_latencies_has_room_for_the_slowest():
    span = TimeSpan(0.0, 100.0)
    steps = [
        ChartStep(0.0, {}, None, LatencyQuantiles(9, 0.2, 0.2, 0.2)),
        ChartStep(10.0, {}, None, LatencyQuantiles(9, 0.02, 0.2, 2.0)),
        ChartStep(40.0, {}, None, LatencyQuantiles(9, 0.2, 0.2, 0.2)),
    ]
    (chart,) = latency_charts(steps, 10.0, [TimeSpan(20.0, 40.0)], Scale(span))
    assert (chart.title, chart.grid) == (
        "across regions",
        [(100.0, "10 ms"), (66.67, "100 ms"), (33.33, "1 s"), (0.0, "10 s")],
    )
    assert [(line.name, line.path) for line in chart.lines] == [
        (name, f"M0.0 56.6L50.0 56.6L150.0 {y}L200.0 {y}M400.0 56.6L450.0 56.6L500.0 56.6")
        for name, y in (("p50", 90.0), ("p95", 56.6), ("p99", 23.3))
    ]


def test_as_shares_every_step_has_the_full_height():
    report = built(closed(heartbeat(1, 0.0)), failed(heartbeat(2, 50.0)), failed(heartbeat(3, 50.1)))
    chart = verdict_chart(report.steps, report.step_s, Scale(report.shown))
    assert [block.height for block in chart.blocks] == [50.0, 50.0, 50.0]
    chart = verdict_chart(report.steps, report.step_s, Scale(report.shown), as_shares=True)
    assert (chart.most, chart.totals) == (4, {"undelivered": 2, "delivered": 4})
    assert chart.blocks == [
        (Bar(0.0, 1.0), 0.0, 100.0, "delivered", "22:13:20 UTC delivered 2"),
        (Bar(50.0, 1.0), 50.0, 50.0, "delivered", "22:14:10 UTC delivered 2"),
        (Bar(50.0, 1.0), 0.0, 50.0, "undelivered", "22:14:10 UTC undelivered 2"),
    ]


def test_a_heartbeat_has_a_bar_for_each_step_on_its_way_and_its_result():
    of = replace(failed(heartbeat()), looks=(), leaks=(FAR,))
    drawn = draw_heartbeat(of, "http://jaeger")
    assert drawn.link == (heartbeat().id, heartbeat().trace_id, "http://jaeger", True)
    assert drawn.fate == result_text(of)
    assert drawn.about == heartbeat_text(of)
    assert [(row.name, bar) for bar, row in drawn.rows] == [
        ("heartbeat", Bar(0.0, 100.0)),
        ("send", Bar(0.02, 0.04)),
        ("receive", Bar(0.02, 0.06)),
        ("leak", Bar(0.02, 99.98)),
        ("receive", Bar(0.06, 99.94)),
    ]
    assert not draw_heartbeat(closed(heartbeat()), "").link.failed


def test_the_time_axis_marks_silences_the_incident_and_the_page():
    quiet = [TimeSpan(120.0, 140.0), TimeSpan(160.0, 170.0)]
    axis = time_axis(TimeSpan(100.0, 300.0), quiet, TimeSpan(200.0, 400.0), 220.0)
    silences = [Bar(10.0, 10.0), Bar(30.0, 5.0)]
    assert (axis.silences, axis.band, axis.paged) == (silences, Bar(50.0, 50.0), 60.0)
    assert time_axis(TimeSpan(100.0, 300.0), [])[2:] == ([], None, None)


def test_each_step_stacks_its_verdicts_with_the_worst_on_top():
    page = render_page(built(closed(heartbeat(1, 0.0)), failed(heartbeat(2, 50.0))))
    blocks = re.findall(r'<rect x="(.+?)%" y="(.+?)%" width="1.0%" height="(.+?)%" class="v-(\w+)"', page)
    assert blocks == [
        ("0.0", "0.0", "100.0", "delivered"),
        ("50.0", "50.0", "50.0", "delivered"),
        ("50.0", "0.0", "50.0", "undelivered"),
    ]


@pytest.mark.parametrize(
    ("lasted_s", "first", "second"),
    [
        (100, ("10.0", "22:13:30"), ("40.0", "22:14:00")),
        (3600, ("2.778", "22:15"), ("27.778", "22:30")),
        (86400 * 2, ("3.704", "11-15"), ("28.704", "12:00")),
        (86400 * 20, ("0.37", "2023-11-15"), ("20.37", "2023-11-19")),
    ],
)
def test_the_time_axis_has_a_few_round_times(lasted_s, first, second):
    page = render_page(built(closed(heartbeat(1, 1.0)), shown=lasted_s, counted=(0, lasted_s)))
    axis = page[page.index("<time class=") :].partition("</div>")[0]
    ticks = re.findall(r'<time class="\w*" style="left:(.+?)%">(.+?)</time>', axis)
    assert ticks[:2] == [first, second]
    assert len(ticks) <= 5
