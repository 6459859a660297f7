"""The promised delays match those of the real detector."""

from dataclasses import replace
from random import Random
from statistics import mean

import pytest

from canary.config import Detection
from canary.events import Kind, Route, Tier
from canary.judge.detector.budget import budget
from canary.judge.detector.promise import SHARES, Delay, LossExtent, Promise, promises
from canary.judge.detector.simulated_loss import ROUTES_MAX, SimulatedLoss
from canary.plan import make_plan
from tests.support.clockwork import Clockwork, Missing, Rig, grid, independently, one_route, rounds_to_page
from tests.support.plan_configs import config, shard
from tests.support.simulated import demo_config

DEMO = make_plan(demo_config(), Random(1))
LIKE_THE_DEMO = grid(shards=2, senders=3, receivers=6)
WITHOUT_LOSS = ("shard-1",)


@pytest.fixture(scope="module")
def demo() -> Promise:
    (promise,) = promises(DEMO, Random(0))
    return promise


def page(promise: Promise, share: float, reach: LossExtent) -> Delay:
    return next(one.page for one in promise.flagged if (one.share, one.reach) == (share, reach))


def test_each_loss_rate_has_delays_for_one_route_one_sender_and_all_routes(demo: Promise) -> None:
    assert (demo.shards, demo.routes) == (("us-east", "singapore"), 18)
    assert [(one.share, one.reach) for one in demo.flagged] == [
        (s, reach) for s in SHARES for reach in LossExtent
    ]
    for one in demo.flagged:
        assert one.suspect.mean_s < one.page.mean_s < one.page.nine_of_ten_s


def test_a_sample_of_many_routes_gives_a_delay_near_that_of_all() -> None:
    def page_s(senders: int) -> float:
        routes = [Route(f"s{sender}", f"r{receiver}") for sender in range(senders) for receiver in range(101)]
        weights = budget(Kind.UNDELIVERED, DEMO.config.detection, {"a": routes})["a"]
        return SimulatedLoss(routes, 0.66, weights, DEMO.config, {1.0: 0.001}).simulate(Random(0)).page_s

    assert 99 * 101 <= ROUTES_MAX < 100 * 101
    assert page_s(100) == pytest.approx(page_s(99), abs=DEMO.config.heartbeat.period_s)


@pytest.mark.parametrize(("tolerated", "smallest"), [(0.007, 0.01), (0.009, 0.05), (0.01, 0.05), (0.05, 0.2)])
def test_a_loss_near_the_tolerated_one_has_no_delay(tolerated: float, smallest: float) -> None:
    tolerant = replace(demo_config(), detection=Detection(tolerated_loss=tolerated))
    (promise,) = promises(make_plan(tolerant, Random(1)), Random(0))
    assert min(delays.share for delays in promise.flagged) == smallest


@pytest.mark.parametrize(
    ("share", "reach", "missing", "runs"),
    [
        (0.66, LossExtent.ROUTE, one_route(0.66), 60),
        (0.05, LossExtent.SHARD, independently(0.05), 60),
    ],
    ids=["66 % of one route", "5 % of one shard"],
)
def test_the_promised_delay_matches_the_detector_in_rounds(
    demo: Promise, share: float, reach: LossExtent, missing: Missing, runs: int
) -> None:
    rounds, _ = rounds_to_page(LIKE_THE_DEMO, missing, runs, idle=WITHOUT_LOSS)
    promised = page(demo, share, reach).mean_s - DEMO.config.heartbeat.pause_allowance_s
    # half a period before the first heartbeat, and as much silence after the last
    assert promised == pytest.approx(rounds, rel=0.15)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("share", "reach", "runs"),
    [(1.0, LossExtent.ROUTE, 12), (0.66, LossExtent.SENDER, 12), (0.2, LossExtent.SENDER, 24)],
)
def test_the_promised_delay_matches_the_detector_in_seconds(
    demo: Promise, share: float, reach: LossExtent, runs: int
) -> None:
    paged = []
    for seed in range(runs):
        random = Random(seed)
        clockwork = Clockwork(Rig(LIKE_THE_DEMO, DEMO.config.heartbeat), random)
        began_at = 30 + random.random()
        clockwork.lost = lambda route, due_at, random=random, began_at=began_at: (
            due_at >= began_at
            and route.sender == "s0-0"
            and (reach is LossExtent.SENDER or route.receiver == "r0-0")
            and random.random() < share
        )
        alarms = clockwork.run(200, stop=Tier.PAGE)
        paged.append(alarms[-1].at - began_at)
    promised = page(demo, share, reach)
    assert mean(paged) == pytest.approx(promised.mean_s, rel=0.15)
    assert sum(one <= promised.nine_of_ten_s for one in paged) >= 0.8 * runs


def test_a_shard_with_one_route_has_the_same_delay_for_every_extent() -> None:
    (promise,) = promises(make_plan(config(shard("east", 1), east=("east",)), Random(1)), Random(0))
    assert promise.routes == 1
    for share in SHARES:
        assert len({page(promise, share, reach) for reach in LossExtent}) == 1


@pytest.mark.slow
def test_a_fleet_of_a_thousand_routes_needs_one_more_heartbeat_to_page_for_silence() -> None:
    small, large = (
        page(
            promises(
                make_plan(config(shard("east", nodes), east=("east",), period_s=10.0), Random(1)), Random(0)
            )[0],
            1.0,
            LossExtent.ROUTE,
        )
        for nodes in (3, 32)
    )
    assert large.mean_s == pytest.approx(small.mean_s + 10)


def test_shards_of_different_sizes_have_separate_promises() -> None:
    fleet = config(
        shard("east"), shard("west", 5), shard("north", region="east"), east=("east", "north"), west=("west",)
    )
    assert [promise.shards for promise in promises(make_plan(fleet, Random(1)), Random(0))] == [
        ("east", "north"),
        ("west",),
    ]


def test_a_smaller_budget_of_false_alarms_delays_the_page(demo: Promise) -> None:
    patient = replace(DEMO.config, detection=Detection(page_budget_s=365 * 86400.0))
    (promise,) = promises(replace(DEMO, config=patient), Random(0))
    assert page(promise, 0.05, LossExtent.ROUTE).mean_s > page(demo, 0.05, LossExtent.ROUTE).mean_s
