"""Learned bounds are upper bounds: a healthy route rarely exceeds them."""

from random import Random

import msgspec
import pytest

from canary.events import Route
from canary.judge.detector.baseline import RouteBaseline
from canary.judge.detector.latencies import EXCEEDED, JUDGE_FROM, LEARN_FROM, Latencies
from canary.judge.detector.losses import MARGIN, SETTLED_MIN, Losses
from canary.judge.detector.silences import Silences


def latency_s(random: Random) -> float:
    return random.lognormvariate(-2.8, 0.6)


# --- latencies ----------------------------------------------------------------------------------------------

ROUTE = Route("sender", "receiver")


@pytest.mark.parametrize("samples", [LEARN_FROM, 1_000, 10_000])
def test_a_healthy_route_exceeds_its_quantiles_no_more_often_than_assumed(samples: int) -> None:
    shares = []
    for seed in range(6):
        random, latencies = Random(seed), Latencies(floor_s=0.0)
        for _ in range(samples):
            latencies.learn(latency_s(random))
        beyond = [latencies.exceeded(latency_s(random)) for _ in range(4_000)]
        shares.append([sum(column) / len(beyond) for column in zip(*beyond, strict=True)])
    for column, allowed in zip(zip(*shares, strict=True), EXCEEDED, strict=True):
        assert max(column) <= allowed * (1.7 if samples == LEARN_FROM else 1.0)
        assert sum(column) / len(column) <= allowed
        assert sum(column) / len(column) >= allowed / 5


def learned(*latencies_s: float, floor_s: float = 0.5) -> Latencies:
    latencies = Latencies(floor_s)
    for one_s in latencies_s:
        latencies.learn(one_s)
    return latencies


@pytest.mark.parametrize(
    ("earlier_s", "normal_s", "late_s"),
    [
        ([0.01] * JUDGE_FROM, 0.99, 1.01),
        ([0.8, 0.7, 0.9], 1.7, 1.9),
        ([3.0, 0.01, 0.01, 0.01, 0.01], 0.99, 1.01),
        ([0.01] * 20 + [3.0, 2.0] + [0.01] * 6, 0.99, 1.01),
        ([0.01] * LEARN_FROM, 0.49, 0.51),
    ],
    ids=["fast", "slow", "cold start", "a pause", "enough for quantiles"],
)
def test_latency_is_judged_from_the_first_arrivals(earlier_s, normal_s, late_s) -> None:
    assert learned(*earlier_s).exceeded(normal_s) == (False, False)
    assert learned(*earlier_s).exceeded(late_s) == (True, True)
    assert learned(*earlier_s[: JUDGE_FROM - 1]).exceeded(10.0) == (False, False)


@pytest.mark.parametrize("before", [JUDGE_FROM, LEARN_FROM - 2, LEARN_FROM + 98])
def test_a_slowdown_is_not_learned_while_it_lasts_or_after_it_has_paged(before: int) -> None:
    latencies = learned(*[0.01] * before, *[2.0] * 30)
    assert latencies.exceeded(2.0) == (True, True)
    latencies.discard_held()
    latencies.learn(0.01)
    assert latencies.baseline(ROUTE) == RouteBaseline(ROUTE, before + 1, {}, fast_mean_s=0.01)


def test_slow_arrivals_between_normal_ones_are_learned() -> None:
    assert learned(*[0.01, 0.01, 0.01, 2.0] * 10).exceeded(2.0) == (False, False)


@pytest.mark.parametrize(("floor_s", "late_s"), [(0.5, 0.51), (3.0, 3.01), (0.1, 1.01)])
def test_a_later_run_continues_with_its_own_floor(floor_s: float, late_s: float) -> None:
    latencies = Latencies(floor_s)
    latencies.resume(learned(*[0.3] * 1000).baseline(ROUTE), floor_s=0.5)
    assert latencies.exceeded(0.3) == (False, False)
    assert latencies.exceeded(late_s) == (True, True)


def after_runs(*runs: list[float]) -> Latencies:
    """Return what a route has learned from these latencies, one a second."""
    latencies = Latencies(0.5)
    for run in runs:
        stored = msgspec.json.decode(msgspec.json.encode(latencies.baseline(ROUTE)), type=RouteBaseline)
        latencies = Latencies(0.5)
        latencies.resume(stored, 0.5)
        for at, seconds in enumerate(run):
            latencies.learn(seconds, at)
    return latencies


@pytest.mark.parametrize(
    "runs",
    [
        pytest.param([[3.0] * 12 + [0.01] * 40], id="one run"),
        pytest.param([[3.0] * 12 + [0.7] * 60], id="always above the floor"),
        pytest.param([[3.0] * 600 + [0.01] * 1800], id="ten minutes"),
        pytest.param([[3.0] * 30] * 2 + [[0.01] * 30] * 6, id="scheduled runs"),
    ],
)
def test_a_slow_start_hides_no_later_slowdown(runs) -> None:
    assert after_runs(*runs).exceeded(2.0) == (True, True)


@pytest.mark.parametrize(
    "runs",
    [
        pytest.param([[3.0] * 3600 + [0.01] * 15_000], id="one run"),
        pytest.param([[3.0] * 30] * 5 + [[0.01] * 30] * 19, id="hourly runs"),
    ],
)
def test_a_start_in_the_daily_peak_stays_normal(runs) -> None:
    assert after_runs(*runs).exceeded(3.0) == (False, False)


def test_old_latencies_are_forgotten() -> None:
    latencies = Latencies(floor_s=0.0)
    for _ in range(20_000):
        latencies.learn(1.0)
    assert not any(latencies.exceeded(1.0))
    for _ in range(200_000):
        latencies.learn(0.01)
    assert latencies.exceeded(1.0) == (True, True)


# --- silences -----------------------------------------------------------------------------------------------


def test_a_route_and_its_shard_forget_old_silences() -> None:
    shard = Silences(prior=None)
    route = Silences(prior=shard)
    for silence_s in [1.0] * 20_000 + [0.01] * 40_000:
        route.learn(silence_s)
    assert max(route.survival(0.5), shard.survival(0.5)) < 0.1  # a third of all took longer


def test_the_longer_a_silence_the_less_likely_it_is_in_health() -> None:
    random, silences = Random(1), Silences(prior=None)
    for _ in range(5_000):
        silences.learn(latency_s(random))
    ages = [0.0, 0.01, 0.06, 0.2, 0.5, 1.0, 3.0]
    survivals = [silences.survival(age_s) for age_s in ages]
    assert survivals == sorted(survivals, reverse=True)
    assert survivals[0] == 1.0
    assert 1e-5 < survivals[-1] < 1e-3  # bounded below by the heavy tail and the size of the sample


def test_a_route_without_samples_uses_those_of_the_whole_shard() -> None:
    pooled = Silences(prior=None)
    old, new = Silences(pooled), Silences(pooled)
    for _ in range(1000):
        old.learn(0.05)
    assert new.survival(1.0) < 0.02
    assert Silences(Silences(None)).survival(1.0) == 1.0


# --- losses -------------------------------------------------------------------------------------------------


def test_the_tolerated_loss_is_at_least_the_floor_and_not_learned_from_few_heartbeats() -> None:
    losses = Losses(0.001)
    assert not losses.learn(SETTLED_MIN - 1, 500)
    assert losses.tolerated == 0.001
    clean = Losses(0.001)
    assert not clean.learn(10 * SETTLED_MIN, 0)
    assert clean.tolerated == 0.001


def test_the_tolerated_loss_is_three_times_the_learned_one() -> None:
    losses = Losses(0.001)
    assert losses.learn(1_000_000, 2_000)
    assert MARGIN * 0.002 < losses.tolerated < MARGIN * 0.0022
    before = losses.tolerated
    assert not losses.learn(1_000, 2)  # no notable change
    assert losses.tolerated == before


def test_after_a_repair_the_tolerated_loss_returns_to_the_floor() -> None:
    losses = Losses(0.001)
    losses.learn(1_000_000, 5_000)
    changes = sum(losses.learn(1_000_000, 0) for _ in range(200))
    assert changes
    assert losses.tolerated == 0.001


def test_no_more_than_five_per_cent_of_loss_is_ever_tolerated() -> None:
    losses = Losses(0.001)
    losses.learn(1_000_000, 500_000)
    assert losses.tolerated == 0.05


@pytest.mark.parametrize(("fast_in_shard", "is_slow"), [(20, False), (60, True)])
def test_the_heartbeats_of_other_senders_show_that_a_partial_slowdown_is_new(fast_in_shard, is_slow) -> None:
    latencies = learned(*[0.01] * 20)
    for one_s in [3.0, 0.01, 0.01] * 6:
        latencies.learn(one_s, fast_in_shard=fast_in_shard)
    assert latencies.exceeded(3.0) == (is_slow, is_slow)
