"""The steps of a chart: their width, and what is counted in them."""

import pytest

from canary.events import Availability
from canary.journal.sums import LatencyHistogram
from canary.outputs.report.steps import (
    STEPS_MAX,
    ChartStep,
    StepCounts,
    WatchedTime,
    failed_shares,
    silences,
    step_width,
    whole_periods,
    without_unsettled,
)
from canary.outputs.report.timeline import TimeSpan


def test_each_width_of_a_step_is_a_time_that_people_use():
    widths = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200]
    assert [step_width(120 * width) for width in widths] == widths


def test_a_delivery_can_be_counted_and_removed_again():
    counts = StepCounts()
    for latency_s in (0.010, 0.020, 5.0):
        counts.add("delivered", latency_s, is_near=True)
    counts.add("undelivered", None, is_near=False)
    counts.add("void", None, is_near=False)
    counts.add("delivered", 5.0, is_near=True, times=-1)
    step = counts.step(60.0)
    assert (step.begin_wall, step.verdicts) == (60.0, {"delivered": 2, "undelivered": 1, "void": 1})
    assert (step.judged, step.reach) == (3, pytest.approx(2 / 3))
    assert step.cross_region is None
    assert step.same_region is not None
    assert (step.same_region.count, step.same_region.p99) == (2, pytest.approx(0.020, rel=0.05))
    counts.add("late", 7.0, is_near=False)
    away = counts.step(60.0).cross_region
    assert away is not None
    assert (away.count, away.p50) == (1, pytest.approx(7.0, rel=0.05))
    counts.add("undelivered", None, is_near=False, times=-1)
    assert counts.step(60.0).verdicts == {"delivered": 2, "void": 1, "late": 1}


def test_a_step_without_a_known_result_has_no_reach_and_a_latency_of_zero_is_counted():
    counts = StepCounts()
    counts.add("void", None, is_near=True)
    assert counts.step(0.0).reach is None
    counts.add("lost", None, is_near=True)
    assert counts.step(0.0).reach == 0
    counts.add("delivered", 0.0, is_near=True)  # the clocks of two machines can differ
    near = counts.step(0.0).same_region
    assert near is not None
    assert (near.count, near.p50) == (1, pytest.approx(1e-5, rel=0.05))


def test_only_a_longer_time_without_heartbeats_is_a_silence():
    steps = [StepCounts().step(begin_wall) for begin_wall in (100.0, 130.0, 190.0, 280.0)]
    assert silences(TimeSpan(60.0, 330.0), steps, 30.0) == [TimeSpan(60.0, 100.0), TimeSpan(220.0, 280.0)]


def test_the_quantiles_are_the_median_and_those_of_one_in_twenty_and_one_in_a_hundred():
    latencies = LatencyHistogram()
    for number in range(1, 1001):
        latencies.put(number / 1000)
    found = latencies.summary()
    assert found is not None
    assert (found.count, found.p50, found.p95, found.p99) == pytest.approx((1000, 0.5, 0.95, 0.99), rel=0.026)


@pytest.mark.parametrize("order", [1, -1], ids=["oldest first", "newest first"])
def test_only_long_pauses_and_no_time_outside_the_period_are_unwatched(order):
    watched = WatchedTime()
    for wall in (100.0, 110.0, 125.0, 141.0, 150.0)[::order]:
        watched.add(wall)
    assert len(watched._stretches) == 2  # memory grows with the pauses, not with the messages
    assert watched.within(TimeSpan(100.0, 150.0)) == 34.0  # without 125 to 141
    assert watched.within(TimeSpan(80.0, 165.0)) == 85.0 - 20.0 - 16.0
    assert watched.within(TimeSpan(142.0, 149.0)) == 7.0


@pytest.mark.parametrize(
    ("lasted_s", "width_s"),
    [(1, 1), (120, 1), (121, 2), (3600, 30), (86400, 900), (86400 * 60, 43200), (86400 * 400, 4 * 86400)],
)
def test_a_chart_has_the_shortest_round_steps_that_can_be_drawn(lasted_s, width_s):
    assert step_width(lasted_s) == width_s
    assert lasted_s / width_s <= STEPS_MAX


@pytest.mark.parametrize(
    ("step_s", "period_s", "width_s"),
    [(2, 0, 2), (2, 0.5, 2), (2, 3, 3), (5, 2, 6), (30, 90, 180), (60, 45, 180), (60, 7, 120), (60, 1, 60)],
)
def test_a_step_has_whole_periods_or_many(step_s, period_s, width_s):
    assert whole_periods(step_s, period_s) == width_s


@pytest.mark.parametrize(
    ("verdicts", "kept"),
    [("lost lost lost delivered", 3), ("late late lost delivered", 2), ("delivered delivered delivered", 1)],
)
def test_the_newest_steps_are_left_out_until_they_have_the_failure(verdicts, kept):
    steps = [
        ChartStep(wall, {verdict: 1}, None, None, Availability(failed=verdict != "delivered"))
        for wall, verdict in enumerate(verdicts.split())
    ]
    assert without_unsettled(steps, since_wall=1) == steps[:kept]


def test_a_steady_loss_is_drawn_as_steady_and_its_growth_as_a_step():
    failed = [*[9, 0, 0] * 10, *[30] * 10, 0]
    steps = [
        ChartStep(float(second), {}, None, None, Availability(30 - count, count))
        for second, count in enumerate(failed)
    ]
    shares = failed_shares(steps, TimeSpan(0.0, 40.0))
    assert list(shares.values()) == [0.1] * 30 + [1.0] * 10
