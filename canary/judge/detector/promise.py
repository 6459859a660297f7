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

from canary.config import Config, Heartbeats
from canary.events import Kind, Route
from canary.judge.detector.budget import Group, budget
from canary.judge.detector.silences import Silences
from canary.judge.detector.simulated_loss import SimulatedLoss
from canary.plan import Plan

SHARES = (1.0, 0.66, 0.2, 0.05, 0.01)
"""Loss rates for which the delay of an alarm is promised."""

RUNS = 200
"""Simulations for each loss rate, divided among the sizes of shards. The error of the mean is within a
tenth."""
RUNS_MIN = 10
"""Fewest simulations for each size of shard."""
LOSSES_MAX = 4000
"""No further simulation of one loss begins after this many lost heartbeats in all. A loss on a whole shard
reaches that after few simulations. These are enough, because their delays hardly differ."""

USUAL_LATENCY = (-2.813, 0.6)
"""Assumed latency: mean and deviation of its logarithm, in seconds. The median is 60 ms, and 1 % are above
242 ms.

If heartbeats are slower, silence becomes evidence later by the same time.
"""

AGES_S = (0.3, 0.4, 0.5, 0.6, 0.7, 0.85, 1.0, 1.5, 2.0)
"""The lengths of silence at which the simulation checks for an alarm. The real detector checks more often."""


@cache
def _silence_probabilities() -> dict[float, float]:
    """Return for each age the probability that a healthy heartbeat takes longer to arrive."""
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
class Flagged:
    """How long a simulated loss of `share` of the heartbeats takes to raise SUSPECT and PAGE."""

    share: float
    reach: LossExtent
    suspect: Delay
    page: Delay


@dataclass(frozen=True, slots=True)
class Promise:
    """The simulated delays of alarms on `shards`, for each share and extent of a loss."""

    shards: tuple[str, ...]
    routes: int
    flagged: tuple[Flagged, ...]


def promises(plan: Plan, random: Random) -> tuple[Promise, ...]:
    """Simulate losses on the shards of `plan`, and return how soon an alarm can be expected.

    Shards with the same number of canaries and the same timing share one `Promise`.
    """
    config = plan.config
    routes = {load.shard: plan.routes_of(load.shard) for load in plan.loads}
    weights = budget(Kind.UNDELIVERED, config.detection, routes)
    alike: dict[tuple[int, int, Heartbeats], list[str]] = {}
    for name, of_shard in routes.items():
        senders, receivers = {route.sender for route in of_shard}, {route.receiver for route in of_shard}
        alike.setdefault((len(senders), len(receivers), config.heartbeat.of(name)), []).append(name)
    runs = max(RUNS // len(alike), RUNS_MIN)
    simulated = []
    for (_, _, timing), names in alike.items():
        first = names[0]
        flagged = _flagged(replace(config, heartbeat=timing), routes[first], weights[first], runs, random)
        simulated.append(Promise(tuple(names), len(routes[first]), tuple(flagged)))
    return tuple(simulated)


def _flagged(
    config: Config, routes: Sequence[Route], weights: Mapping[Group, float], runs: int, random: Random
) -> Iterable[Flagged]:
    """Simulate each loss on one shard. `weights` has each group's share of the budget of false alarms."""
    of_sender = [route for route in routes if route.sender == routes[0].sender]
    extents = {LossExtent.ROUTE: routes[:1], LossExtent.SENDER: of_sender, LossExtent.SHARD: routes}
    for share in SHARES:
        # Extents with equally many routes share one simulation.
        delays_by_size: dict[int, tuple[Delay, Delay]] = {}
        for extent, faulty in extents.items():
            if len(faulty) not in delays_by_size:
                losses = SimulatedLoss(faulty, share, weights, config, _silence_probabilities())
                delays_by_size[len(faulty)] = _delays(config, losses, runs, random)
            suspect, page = delays_by_size[len(faulty)]
            yield Flagged(share, extent, suspect, page)


def _delays(config: Config, losses: SimulatedLoss, runs: int, random: Random) -> tuple[Delay, Delay]:
    delays = [losses.simulate(random)]
    while _needs_further_run(losses, len(delays), runs):
        delays.append(losses.simulate(random))
    suspect, page = zip(*delays, strict=True)
    period_s = config.heartbeat.period_s
    allowance_s = config.heartbeat.pause_allowance_s  # only a page waits for it
    return _delay(suspect, period_s, allowance_s=0.0), _delay(page, period_s, allowance_s)


def _needs_further_run(losses: SimulatedLoss, done: int, runs: int) -> bool:
    if losses.share >= 1:  # a total loss has the same result each time
        return False
    if done < RUNS_MIN:
        return True
    return done < runs and losses.lost < LOSSES_MAX


def _delay(delays_s: Sequence[float], period_s: float, allowance_s: float) -> Delay:
    # `delays_s` count from the first lost heartbeat. It is due half a period after the beginning of the loss
    # on average, and a whole period at worst.
    nine_of_ten_s = sorted(delays_s)[ceil(0.9 * len(delays_s)) - 1]
    return Delay(
        round(fmean(delays_s) + period_s / 2 + allowance_s, 3),
        round(nine_of_ten_s + period_s + allowance_s, 3),
    )
