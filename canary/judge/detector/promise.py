"""How soon a loss would raise an alarm with a given plan, for `canary config --details`.

Each loss rate is simulated many times, on one route, one sender and the whole shard (`simulated_loss.py`).
The rate of false alarms needs no simulation: its bound is proved, and is part of the configuration.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from functools import cache
from math import ceil
from random import Random
from statistics import fmean
from typing import NamedTuple

from canary.config import Config, Heartbeats
from canary.events import Kind, Route
from canary.judge.detector.budget import Group, budget
from canary.judge.detector.silences import Silences
from canary.judge.detector.simulated_loss import AlarmTimes, SimulatedLoss
from canary.plan import Plan

SHARES = (1.0, 0.66, 0.2, 0.05, 0.01)
"""Loss rates for which the delay of an alarm is promised."""
ABOVE_TOLERATED = 1.4
"""A loss rate is left out unless it is this multiple of `tolerated_loss`. A smaller one raises an alarm only
after days or never, so its simulation would not end."""

RUNS = 200
"""Simulations of each loss, divided among the `Promise`s of a plan. The error of the mean is within 10 %."""
RUNS_MIN = 10
"""Fewest simulations of each partial loss in one `Promise`."""
LOSSES_MAX = 4000
"""The simulations of a loss end early once they have lost this many heartbeats in all. That happens for a
loss on a whole shard, where few are enough because their delays hardly differ."""

USUAL_LATENCY = (-2.813, 0.6)
"""The assumed latency is log-normal, with this mean and deviation of log(seconds): the median is 60 ms, and
1 % are above 242 ms. On a slower chat, alarms come later by the additional latency."""

AGES_S = (0.3, 0.4, 0.5, 0.6, 0.7, 0.85, 1.0, 1.5, 2.0)
"""The simulation checks for an alarm when a heartbeat has been missing so long. The detector checks more
often."""


@cache
def _silence_chances() -> dict[float, float]:
    """Return for each of `AGES_S` the chance that a healthy heartbeat takes longer to arrive."""
    random = Random(0)
    silences = Silences(prior=None)
    for _ in range(2000):
        silences.learn(random.lognormvariate(*USUAL_LATENCY))
    return {age_s: silences.survival(age_s) for age_s in AGES_S}


class LossExtent(Enum):
    """The extent of a simulated loss: one receiver, all receivers of one sender, or all canaries."""

    ROUTE = "one route"
    SENDER = "one sender"
    SHARD = "all routes"


@dataclass(frozen=True, slots=True)
class Delay:
    """The time from the beginning of a failure to its alarm: the average, and the 90 % quantile."""

    mean_s: float
    nine_of_ten_s: float


@dataclass(frozen=True, slots=True)
class LossDelays:
    """How long a loss of `share` of the heartbeats takes to raise SUSPECT and PAGE."""

    share: float
    reach: LossExtent
    suspect: Delay
    page: Delay


@dataclass(frozen=True, slots=True)
class Promise:
    """The delays of alarms that can be expected on `shards`. The field names are keys of the JSON output."""

    shards: tuple[str, ...]
    routes: int
    """Number of routes of each shard."""
    flagged: tuple[LossDelays, ...]
    """One for each of `SHARES` that is well above the tolerated loss, and each `LossExtent`."""


class _ShardType(NamedTuple):
    """Shards that are equal in these fields have the same delays."""

    sender_count: int
    receiver_count: int
    timing: Heartbeats


class _AlarmDelays(NamedTuple):
    suspect: Delay
    page: Delay


def promises(plan: Plan, random: Random) -> tuple[Promise, ...]:
    """Simulate losses on the shards of `plan`, and return how soon an alarm can be expected.

    Shards with the same number of canaries and the same timing share one `Promise`.
    """
    config = plan.config
    routes_by_shard = {load.shard: plan.routes_of(load.shard) for load in plan.loads}
    weights_by_shard = budget(Kind.UNDELIVERED, config.detection, routes_by_shard)
    shards_by_type = _shards_by_type(routes_by_shard, config.heartbeat)
    runs = max(RUNS // len(shards_by_type), RUNS_MIN)
    results = []
    for shard_type, shards in shards_by_type.items():
        routes, weights = routes_by_shard[shards[0]], weights_by_shard[shards[0]]
        shard_config = replace(config, heartbeat=shard_type.timing)
        delays = _simulate_shard(shard_config, routes, weights, runs, random)
        results.append(Promise(tuple(shards), len(routes), tuple(delays)))
    return tuple(results)


def _shards_by_type(
    routes_by_shard: Mapping[str, Sequence[Route]], heartbeats: Heartbeats
) -> dict[_ShardType, list[str]]:
    shards: dict[_ShardType, list[str]] = {}
    for shard, routes in routes_by_shard.items():
        senders = {route.sender for route in routes}
        receivers = {route.receiver for route in routes}
        shards.setdefault(_ShardType(len(senders), len(receivers), heartbeats.of(shard)), []).append(shard)
    return shards


def _simulate_shard(
    config: Config, routes: Sequence[Route], weights: Mapping[Group, float], runs: int, random: Random
) -> Iterable[LossDelays]:
    """Simulate each share and extent of a loss. `weights` is the result of `budget` for the shard."""
    faulty_routes = {
        LossExtent.ROUTE: routes[:1],
        LossExtent.SENDER: [route for route in routes if route.sender == routes[0].sender],
        LossExtent.SHARD: routes,
    }
    for share in SHARES:
        if share < ABOVE_TOLERATED * config.detection.tolerated_loss:
            continue
        # Two extents may be the same routes, as on a shard with one sender. They then share their result.
        delays_by_size: dict[int, _AlarmDelays] = {}
        for extent, faulty in faulty_routes.items():
            if len(faulty) not in delays_by_size:
                loss = SimulatedLoss(faulty, share, weights, config, _silence_chances())
                delays_by_size[len(faulty)] = _alarm_delays(_repeat(loss, runs, random), config.heartbeat)
            delays = delays_by_size[len(faulty)]
            yield LossDelays(share, extent, delays.suspect, delays.page)


def _repeat(loss: SimulatedLoss, runs: int, random: Random) -> list[AlarmTimes]:
    """Simulate one loss up to `runs` times."""
    if loss.share >= 1:  # a total loss has the same result each time
        return [loss.simulate(random)]
    times = [loss.simulate(random) for _ in range(RUNS_MIN)]
    while len(times) < runs and loss.lost < LOSSES_MAX:
        times.append(loss.simulate(random))
    return times


def _alarm_delays(times: Sequence[AlarmTimes], timing: Heartbeats) -> _AlarmDelays:
    return _AlarmDelays(
        suspect=_summarize([run.suspect_s for run in times], timing.period_s, allowance_s=0.0),
        page=_summarize([run.page_s for run in times], timing.period_s, timing.pause_allowance_s),
    )


def _summarize(times_s: Sequence[float], period_s: float, allowance_s: float) -> Delay:
    # `times_s` count from the first round with the fault. That round is due half a period after the beginning
    # of the fault on average, and a whole period at worst.
    nine_of_ten_s = sorted(times_s)[ceil(0.9 * len(times_s)) - 1]
    return Delay(
        mean_s=round(fmean(times_s) + period_s / 2 + allowance_s, 3),
        nine_of_ten_s=round(nine_of_ten_s + period_s + allowance_s, 3),
    )
