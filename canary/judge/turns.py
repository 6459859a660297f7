"""How often canaries change their nodes behind a load balancer, and how soon that finds a faulty node."""

from dataclasses import dataclass
from math import ceil, inf, log

from canary.config import Config, Shard

TURN_S = 10.0
"""The shortest time between two turns of a shard and region. Each opens a session, and may need a login."""

TURN_TRIES = 3
"""A turn opens up to so many sessions to find a node that has waited long. Then any free node will do."""

STAY_S = 20.0
"""The shortest stay on a node."""

STEP_S = 1.0
"""The mean time between two decisions about sessions."""

SPREAD_S = 10.0
"""The first heartbeats wait at most this long for the canaries to reach different nodes."""

CHECK_TURN_S = 4.5
"""The time that a spot check allows for finding and testing one node."""

MISSED = 1e-4
"""The share of faults that are found later than `search_s`."""


@dataclass(frozen=True, slots=True)
class Turns:
    every_s: float
    """The time from one new session of a region's canaries to the next. inf: they take no turns."""
    stay_s: float
    """A session stays at least this long, so that a fault of its node shows."""
    is_one_lap: bool = False
    """True if the turns end when each node has had a canary."""
    renew_s: float = inf
    """The age at which a session is due for renewal. inf: the run keeps its sessions if it can."""


def turns_of(config: Config, shard: Shard) -> Turns:
    timing = config.heartbeat.of(shard.name)
    stay_s = max(STAY_S, 2 * timing.period_s + timing.deadline_s)
    if shard.driver.opens_pages or not timing.extra_traffic:
        return Turns(inf, stay_s)
    return Turns(max(TURN_S, stay_s / _moving_canaries(shard)), stay_s, renew_s=timing.renew_s)


def turns_of_check(config: Config, shard: Shard) -> Turns:
    # For the first second, the replaced session receives too.
    return Turns(0.0, 1.0 + 1.5 * config.heartbeat.of(shard.name).period_s, is_one_lap=True)


def check_limit_s(config: Config, shard: Shard, nodes: int) -> float:
    """Return for how long a spot check goes on sending while one of so many nodes is not tested."""
    return nodes * max(CHECK_TURN_S, 3 * config.heartbeat.of(shard.name).period_s)


def search_s(config: Config, shard: Shard, nodes: int, missed: float = MISSED) -> float:
    """Return the time within which a canary gets onto a certain one of two or more `nodes`.

    It needs no names of nodes. It assumes that the balancer gives each node an equal share of new sessions.
    """
    every_s = turns_of(config, shard).every_s + STEP_S
    if not shard.expects_several_nodes or every_s == inf:
        every_s = (shard.driver.renew_s or config.heartbeat.of(shard.name).renew_s) / _moving_canaries(shard)
    return every_s * ceil(log(missed) / log(1 - 1 / nodes))


def _moving_canaries(shard: Shard) -> int:
    return max(len(shard.entries) - 1, 1)  # one may keep its session for hours
