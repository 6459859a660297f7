"""Which arrivals are slow. Rows, cells and traces all follow this decision."""

import pytest

from canary.events import Kind, Live, SlowArrival, Trial
from canary.judge.detector.detector import Detector
from canary.judge.detector.learned import LEARN_FROM
from tests.support.clockwork import Rig, grid

ROUTES = grid(senders=1, receivers=1)
[(SHARD, [ROUTE])] = ROUTES.items()


def slow_ones(rig: Rig, *latencies_s: float, delayed_s: float = 0.0) -> list[float]:
    """Play a heartbeat with each latency, one period apart. Return the latencies of the slow ones."""
    rig.findings.clear()
    for latency_s in latencies_s:
        due_at = next(rig.rounds) * rig.heartbeats.period_s
        rig.tell(Live.EXPECTED, ROUTE, due_at, due_at)
        if delayed_s:
            rig.detector.delay(due_at + latency_s, delayed_s)
        rig.tell(Live.ARRIVED, ROUTE, due_at, due_at + latency_s)
    return [round(one.latency_s, 3) for one in rig.told(SlowArrival)]


@pytest.mark.parametrize("age", [15, LEARN_FROM + 50])
@pytest.mark.parametrize(
    ("usual_s", "now_s", "is_slow"),
    [(0.006, 0.6, True), (0.006, 0.4, False), (0.8, 0.8, False), (0.8, 2.0, True)],
)
def test_slow_is_above_the_tolerated_and_the_usual_latency(age, usual_s, now_s, is_slow):
    rig = Rig(ROUTES)
    assert slow_ones(rig, *[usual_s] * age) == []
    assert slow_ones(rig, *[now_s] * 10) == [now_s] * 10 * is_slow
    assert (rig.detector.slow_from_s(SHARD, ROUTE) < now_s) == is_slow


def test_a_slow_arrival_need_not_be_evidence_for_an_alarm():
    rig = Rig(ROUTES)
    assert slow_ones(rig, *[0.006] * 20, 0.6, 3.0) == [0.6, 3.0]
    assert [trial.failed for trial in rig.told(Trial)] == [Kind.LATE]


def test_a_later_run_has_the_usual_latency_of_an_earlier_one():
    earlier, later = Rig(ROUTES), Rig(ROUTES)
    slow_ones(earlier, *[0.4] * 20)
    later.detector.resume(earlier.detector.baselines(), 0.0)
    assert slow_ones(later, 0.6, 0.9) == [0.9]


@pytest.mark.parametrize(("paging", "slow"), [((), []), ((Kind.UNDELIVERED,), []), ((Kind.LATE,), [1.5])])
def test_a_delay_of_the_agent_excuses_an_arrival_until_a_slowdown_pages(paging, slow):
    rig = Rig(ROUTES)
    rig.detector = Detector(rig.heartbeats, rig.detection, ROUTES, {SHARD: paging} if paging else None)
    slow_ones(rig, *[0.006] * 20)
    assert slow_ones(rig, 1.5, delayed_s=1.2) == slow
