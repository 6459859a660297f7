"""Computes how often canaries change their nodes behind a load balancer, and what times follow from that.

A *turn* moves one canary to another node. Turns are needed if there are more nodes than canaries, or if the
nodes have no names. A canary cannot choose its node: it opens a new session beside its old one, a
*candidate*, and the balancer decides.

So chance determines how soon a faulty node is found (`search_s`), and how soon canary leaves a *drained*
node, which still runs but gets no new connections (`leave_s`). The fleet follows these settings, and
`canary config` prints the times.

A drain shows as new sessions that keep missing a node. It is first *in doubt*, then *suspected*, and then
proven. `canary/fleet/placement/drains.py` makes these decisions, and `leave_s` predicts their duration.
"""

from dataclasses import dataclass
from math import ceil, inf, log
from typing import NamedTuple

from canary.config import Config, Shard
from canary.plan import connect_every_s

TURN_S = 10.0
"""The shortest time between two turns of a shard and region. Each opens a session, and may need a login."""

TURN_TRIES = 3
"""A turn opens up to this many sessions to reach a node that has had no canary for long. After that, it
accepts any node without a canary."""

STAY_S = 20.0
"""The shortest stay on a node."""

STEP_S = 1.0
"""The mean time between two decisions about sessions."""

SPREAD_S = 10.0
"""The first heartbeats wait at most this long for the canaries to reach different nodes."""

CHECK_TURN_S = 4.5
"""The time that a spot check allows for finding and testing one node."""

SEARCH_MISS_CHANCE = 1e-4
"""The accepted chance that a faulty node is found later than `search_s` states."""

DRAIN_DOUBT, DRAIN_SUSPICION, DRAIN_CHANCE = 0.2, 0.01, 1e-4
"""Three thresholds for the chance that an even balancer misses a node with so many new sessions in a row.

Below `DRAIN_DOUBT`, candidates follow without a pause. Below `DRAIN_SUSPICION`, a drain is suspected.
Below `DRAIN_CHANCE`, the node can count as drained."""

AVOIDED_MIN_S = 30.0
"""New sessions must miss a node for at least this long before it counts as drained; see `avoided_min_s`."""

AVOIDED_S_PER_NODE = 35.0
"""That time grows with the shard, by at most this much for each node."""

QUICK_S = 2.5
"""The time between two candidates that test for a drain, if the budget of extra traffic is empty."""

MOVE_S = 30.0
"""The time in which all sessions leave a node that is known to be drained."""


@dataclass(frozen=True, slots=True)
class Turns:
    """The timing of the turns on one shard."""

    every_s: float
    """The time from one new session of a region's canaries to the next. inf: they take no turns."""
    stay_s: float
    """A session stays at least this long, so that a fault of its node shows."""
    is_spot_check: bool = False
    """In a spot check, the turns end when each node has had a canary."""
    renew_s: float = inf
    """The age at which a session is due for renewal. inf: the run keeps its sessions if it can."""
    leave_after_s: float = 0.0
    """The key `[heartbeat] leave_after`: a node counts as drained if it gets no new session for so long.
    0: not set, so the `DRAIN_` thresholds decide."""

    @property
    def are_enabled(self) -> bool:
        return self.every_s != inf


def turns_of(config: Config, shard: Shard) -> Turns:
    timing = config.heartbeat.of(shard.name)
    stay_s = max(STAY_S, 2 * timing.period_s + timing.deadline_s)
    if shard.driver.opens_pages or not timing.extra_traffic:
        return Turns(every_s=inf, stay_s=stay_s, leave_after_s=timing.leave_after_s)
    # The moving canaries change their nodes one after the other, and each must stay for `stay_s`.
    every_s = max(TURN_S, stay_s / _moving_canaries(shard))
    return Turns(every_s, stay_s, renew_s=timing.renew_s, leave_after_s=timing.leave_after_s)


def turns_of_check(config: Config, shard: Shard) -> Turns:
    """Return the turns of a spot check, which visits each node once and without a pause."""
    overlap_s = 1.0  # the replaced session receives too for this long
    stay_s = overlap_s + 1.5 * config.heartbeat.of(shard.name).period_s
    return Turns(every_s=0.0, stay_s=stay_s, is_spot_check=True, leave_after_s=inf)


def check_limit_s(config: Config, shard: Shard, nodes: int) -> float:
    """Return for how long a spot check goes on sending while one of so many nodes is not tested."""
    return nodes * max(CHECK_TURN_S, 3 * config.heartbeat.of(shard.name).period_s)


def search_s(config: Config, shard: Shard, nodes: int) -> float:
    """Return the time within which a canary gets onto a certain one of two or more `nodes`.

    It needs no names of nodes. It assumes that the balancer gives each node an equal share of new sessions.
    """
    turns = turns_of(config, shard)
    if shard.expects_several_nodes and turns.are_enabled:
        every_s = turns.every_s + STEP_S
    else:  # only renewals open new sessions
        every_s = _renew_s(config, shard) / _moving_canaries(shard)
    # n new sessions all miss the node with the chance (1 - 1/nodes)^n. With 3 nodes, that falls below
    # `SEARCH_MISS_CHANCE` at n = 23. At one session in 11 s, the result is 253 s.
    return every_s * ceil(log(SEARCH_MISS_CHANCE) / log(1 - 1 / nodes))


def sessions_to_rule_out(reached: int, chance: float) -> int:
    """Return how many new sessions must all land on the same `reached` nodes to rule out a further node.

    An even balancer would miss one of `reached` + 1 nodes for that long with no more than this `chance`.
    For example, n sessions miss a certain one of 3 nodes with the chance (2/3)^n, and any of the three with
    at most 3 times that. This falls below 0.01 at n = 15, so the result for 2 reached nodes is 15.
    """
    nodes = reached + 1
    return ceil(log(chance / nodes) / log(reached / nodes))


def avoided_min_s(renew_s: float, nodes: int) -> float:
    """Return for how long new sessions must miss one of so many nodes before it counts as drained.

    A balancer that prefers the least connections needs this limit. It may give a healthy node no session for
    a minute or two, only because that node has a few more connections than the others. Counting the sessions
    that miss it would prove a drain within seconds.

    Behind a round-robin balancer the limit costs little, because collecting enough sessions takes about as
    long. Frequent renewals collect them sooner, so `renew_s` shortens the limit too.
    """
    return max(AVOIDED_MIN_S, nodes * min(AVOIDED_S_PER_NODE, renew_s / 2))


def shut_out_s(renew_s: float, nodes: int) -> float:
    """Return the time that replaces `avoided_min_s` if new sessions reach only one of so many nodes."""
    return avoided_min_s(renew_s, 2 * nodes)


class _DrainTimes(NamedTuple):
    usual_gap_s: float
    """The time between two new sessions before a drain is in doubt."""
    quick_gap_s: float
    """The same from then on."""
    move_s: float
    """The time from the proof until all sessions have left the node."""


def leave_s(config: Config, shard: Shard, nodes: int) -> float:
    """Return the time within which canary leaves one of so many named nodes that is drained and healthy."""
    turns = turns_of(config, shard)
    times = _drain_times(config, shard, turns)
    if turns.leave_after_s:  # that time is checked only at a new session, which may take one more gap
        return turns.leave_after_s + times.quick_gap_s + times.move_s
    # With 3 nodes, the first 7 sessions come at the usual pace, and 19 more come quickly.
    usual_sessions = sessions_to_rule_out(nodes - 1, DRAIN_DOUBT)
    quick_sessions = _sessions_to_prove_drain(nodes) - usual_sessions
    proof_s = usual_sessions * times.usual_gap_s + quick_sessions * times.quick_gap_s
    earliest_s = avoided_min_s(turns.renew_s, nodes) + times.usual_gap_s
    return max(proof_s, earliest_s) + times.move_s


def _drain_times(config: Config, shard: Shard, turns: Turns) -> _DrainTimes:
    if turns.are_enabled:
        return _DrainTimes(connect_every_s(config, shard) + STEP_S, QUICK_S, MOVE_S)
    # Only the regular renewals open new sessions.
    renew_s = _renew_s(config, shard)
    gap_s = renew_s / _moving_canaries(shard)
    return _DrainTimes(gap_s, gap_s, MOVE_S + renew_s)


def _sessions_to_prove_drain(nodes: int) -> int:
    """Return how many new sessions in a row must miss one of so many nodes. Two conditions must both hold."""
    others = nodes - 1
    # 1. The chance is below `DRAIN_CHANCE`. With 3 nodes, that takes 26 sessions.
    for_chance = sessions_to_rule_out(others, DRAIN_CHANCE)
    # 2. The node has passed the states of `drains.py`, one after the other. With 3 nodes: 15 + 1 + 7.
    to_suspect = sessions_to_rule_out(others, DRAIN_SUSPICION)
    to_reach_other_nodes = nodes // 2
    to_miss_again = sessions_to_rule_out(others, DRAIN_DOUBT)
    return max(for_chance, to_suspect + to_reach_other_nodes + to_miss_again)


def _renew_s(config: Config, shard: Shard) -> float:
    return shard.driver.renew_s or config.heartbeat.of(shard.name).renew_s


def _moving_canaries(shard: Shard) -> int:
    return max(len(shard.entries) - 1, 1)  # one may keep its session for hours
