"""The positions of everything that a report draws over 100 s from 22:13:20."""

import re

import pytest

from canary.outputs.report.charts import (
    Bar,
    Scale,
    build_looks,
    verdict_chart,
)
from canary.outputs.report.page import render_page
from canary.outputs.report.timeline import Segment, TimelineLane
from tests.outputs.records import NEAR, closed, failed, heartbeat
from tests.outputs.report.outages import attached, built


def test_a_line_of_latencies_is_interrupted_where_none_is_known():
    page = render_page(built(*(closed(heartbeat(seq, float(seq))) for seq in (0, 1, 50))))
    (path,) = re.findall(r'<path class="line p50" d="(M5.0.*?)"', page)
    assert re.sub(r" \d+\.\d", "", path) == "M5.0h.1L15.0M505.0h.1"
    (height,) = set(re.findall(r" (\d+\.\d)", path))
    assert float(height) == pytest.approx(40, abs=2)  # 4 ms between 1 ms and 10 ms, on a logarithmic scale
    assert '<span class="y" style="top:0.0%">10 ms</span>' in page
    assert "across regions" not in page


def test_builds_have_styles_in_the_order_in_which_they_appeared():
    builds = ["b", "c", "a", "e", "d"]
    events = [attached(NEAR, 10.0 * number, f"node-{build}", build) for number, build in enumerate(builds)]
    found = re.findall(r'class="segment build-(\d)"[^>]*>(\w)<', render_page(built(*events)))
    assert sorted(found) == [("0", "b"), ("1", "c"), ("2", "a"), ("3", "d"), ("3", "e")]


def test_the_first_build_is_the_one_that_any_node_ran_first():
    nodes = [
        TimelineLane(node, tuple(Segment(begin, begin + 1.0, build, "build") for begin, build in found))
        for node, found in (("n1", [(1.0, "old")]), ("n2", [(5.0, "new"), (9.0, "old")]))
    ]
    assert build_looks(nodes) == {"old": 0, "new": 1}


def test_as_shares_every_step_has_the_full_height():
    report = built(closed(heartbeat(1, 0.0)), failed(heartbeat(2, 50.0)), failed(heartbeat(3, 50.1)))
    chart = verdict_chart(report.steps, report.step_s, Scale(report.shown))
    assert [block.height for block in chart.blocks] == [50.0, 50.0, 50.0]
    chart = verdict_chart(report.steps, report.step_s, Scale(report.shown), as_shares=True)
    assert (chart.most, chart.totals) == (4, {"undelivered": 2, "delivered": 4})
    assert chart.blocks == [
        (Bar(0.0, 1.0), 0.0, 100.0, "delivered", "22:13:20Z delivered 2"),
        (Bar(50.0, 1.0), 50.0, 50.0, "delivered", "22:14:10Z delivered 2"),
        (Bar(50.0, 1.0), 0.0, 50.0, "undelivered", "22:14:10Z undelivered 2"),
    ]
