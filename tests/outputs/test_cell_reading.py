"""What a cell of the matrix shows, and when it is slow."""

import pytest
from msgspec.structs import replace

from canary.events import Kind, Live, RowState, SlowArrival
from canary.outputs.cell_reading import CellReading
from canary.outputs.live import LiveState
from canary.outputs.route_latencies import KEPT, RouteLatencies
from tests.outputs.console.live_events import outcome
from tests.outputs.records import WALL_OFFSET_S, incident

USUAL = [0.02] * 30


class Reported(float):
    """A latency that the detector reports as slow."""


def reading_after(*results: float | Live, has_alarm: bool = False) -> CellReading:
    state = LiveState("demo", WALL_OFFSET_S)
    if has_alarm:
        state.incidents = {incident().id: replace(incident(), kind=Kind.LATE)}
    for seq, result in enumerate(results):
        one = outcome(seq, result) if isinstance(result, Live) else replace(outcome(seq), latency_s=result)
        state.observe(one)
        if isinstance(result, Reported):
            state.observe(SlowArrival(one.heartbeat, one.route, one.at, result, one.labels))
    (reading,) = state.readings().values()
    return reading


@pytest.mark.parametrize(
    ("reading", "state", "text"),
    [
        (CellReading(), RowState.UNTESTED, "?"),
        (CellReading(1.0), RowState.OK, "100%"),
        (CellReading(1.0, 0.02), RowState.OK, "20 ms"),
        (CellReading(1.0, 3.0, 0.02, is_slow=True), RowState.SLOW, "slow 3.0 s"),
        (CellReading(0.6, 3.0, 0.02, is_slow=True), RowState.FAILING, "✕ 60%"),
        (CellReading(0.0), RowState.FAILING, "✕ 0%"),
    ],
)
def test_each_state_can_be_read_without_its_colour(reading, state, text):
    assert (reading.state, reading.text) == (state, text)


@pytest.mark.parametrize("count", [2, 100])
def test_a_slow_cell_keeps_the_latency_from_before_the_slowdown(count):
    assert reading_after(*USUAL, *[Reported(3.0)] * count) == CellReading(1.0, 3.0, 0.02, is_slow=True)


def test_of_heartbeats_that_arrive_together_only_the_slow_ones_are_marked():
    route = RouteLatencies()
    for latency_s in (0.25, 2.0, 1.0, 0.125):
        route.add(latency_s)
    route.mark_slow(2.0)
    route.mark_slow(1.0)
    assert (route.slow(3), route.slow(1), route.usual_s) == ([2.0, 1.0], [], 0.25)


def test_one_slow_heartbeat_marks_a_cell_only_during_a_slowdown():
    assert reading_after(*USUAL, Reported(3.0)) == CellReading(1.0, 0.02)
    assert reading_after(*USUAL, Reported(3.0), has_alarm=True).is_slow


def test_a_latency_that_the_detector_accepts_is_not_slow():
    assert reading_after(*USUAL, Reported(3.0), *[3.0] * KEPT) == CellReading(1.0, 3.0)


def test_a_cell_recovers_with_its_last_five_heartbeats():
    assert reading_after(*USUAL, *[Reported(3.0)] * 9, *USUAL[:5], has_alarm=True) == CellReading(1.0, 0.02)


def test_a_route_that_was_never_fast_has_no_usual_latency():
    assert reading_after(*[Reported(3.0)] * 9) == CellReading(1.0, 3.0, None, is_slow=True)


def test_on_a_slow_route_a_heartbeat_is_missing_only_at_its_deadline():
    slow = *USUAL, *[Reported(3.0)] * 5
    assert reading_after(*slow, Live.OVERDUE).state is RowState.SLOW
    assert reading_after(*slow, Live.MISSED).state is RowState.FAILING


def test_a_total_loss_has_no_latency():
    assert reading_after(*USUAL, *[Live.MISSED] * 5) == CellReading(0.0)
