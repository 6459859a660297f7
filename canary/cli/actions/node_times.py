"""States how soon a cut-off node is reported behind a load balancer, and on which conditions."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import ceil, inf

from canary.config import Shard
from canary.config.document import OCCUPIED_MAX
from canary.judge.detector.promise import Delay, LossExtent, Promise
from canary.judge.turns import STEP_S, TURN_S, leave_s, search_s
from canary.lists import first_names_text
from canary.outputs.text import duration_text
from canary.plan import Plan, connect_every_s
from canary.probe_plan import probe_users

ASSUMED_NODES = 10
"""The number of nodes for which the time is stated without `min_nodes`."""

SHARDS_NAMED = 3


@dataclass(frozen=True, slots=True)
class CutOffTime:
    """The time until the page if one of the `nodes` of a shard is cut off."""

    shard: str
    nodes: int
    occupied_s: float
    """The mean time if a canary is on that node."""
    within_s: float
    """The limit with the search for the node, in whole minutes. With a canary on each, for a further node."""
    has_canary_on_each: bool
    nodes_max: int
    """Up to so many nodes with names have a canary each."""
    crowded_s: float
    """`occupied_s` with so many nodes, among which the same heartbeats are shared."""


def balanced_shards(plan: Plan) -> list[Shard]:
    """Return the shards that may have several nodes behind one address."""
    names = dict.fromkeys(canary.shard for canary in plan.canaries if canary.is_balanced)
    return [shard for shard in map(plan.config.shard, names) if shard.min_nodes != 1]


def cut_off_times(plan: Plan, promised: Sequence[Promise]) -> list[CutOffTime]:
    pages = {
        shard: loss.page
        for promise in promised
        for loss in promise.flagged
        if (loss.share, loss.reach) == (1.0, LossExtent.ROUTE)
        for shard in promise.shards
    }
    shards = [shard for shard in balanced_shards(plan) if len(shard.entries) > 1]
    return [_cut_off_time(plan, shard, pages[shard.name]) for shard in shards]


def _cut_off_time(plan: Plan, shard: Shard, page: Delay) -> CutOffTime:
    nodes, planned = shard.min_nodes or ASSUMED_NODES, len(shard.entries)
    nodes_max = planned + sum(one.shard == shard.name for one in plan.reserve)
    is_on_each = shard.node_from is not None and nodes <= nodes_max

    def stretched(delay_s: float, occupied: int) -> float:
        stretch = max(min(occupied, nodes_max) / planned, 1)
        return delay_s + (stretch - 1) * (delay_s - plan.config.heartbeat.pause_allowance_s)

    if is_on_each:  # the node is met, and then sought at a quicker pace
        found_s = search_s(plan.config, shard, nodes + 1) * (1 + STEP_S / TURN_S)
        found_s *= max(shard.connect_every_s / TURN_S, 1)
        within_s = found_s + stretched(page.nine_of_ten_s, nodes + 1)
    else:
        within_s = search_s(plan.config, shard, nodes) + page.nine_of_ten_s
    occupied_s, crowded_s = stretched(page.mean_s, nodes), stretched(page.mean_s, nodes_max)
    return CutOffTime(
        shard.name, nodes, occupied_s, 60.0 * ceil(within_s / 60), is_on_each, nodes_max, crowded_s
    )


def cut_off_rows(plan: Plan, promised: Sequence[Promise]) -> dict[str, str]:
    """Return the time by failure, both in words. Of the shards that state their nodes, the slowest counts."""
    rows = {}
    unstated = {shard.name for shard in balanced_shards(plan) if not (shard.min_nodes or shard.node_from)}
    if times := [one for one in cut_off_times(plan, promised) if one.shard not in unstated]:
        slowest = max(times, key=lambda one: (not one.has_canary_on_each, one.within_s))
        if slowest.has_canary_on_each:
            delay = duration_text(slowest.occupied_s)
            if slowest.crowded_s > slowest.occupied_s:
                delay += f"; {duration_text(slowest.crowded_s)} with {slowest.nodes_max} nodes"
            rows[f"one of {slowest.nodes} nodes is cut off"] = delay
        else:
            rows[f"one of {slowest.nodes} evenly used nodes is cut off"] = (
                f"at worst {duration_text(slowest.within_s)}"
            )
    if unstated:
        rows["delivery between nodes behind one address"] = "only if the nodes have names"
    return rows


def cut_off_lines(plan: Plan, promised: Sequence[Promise]) -> Iterator[str]:
    """Yield the times of each shard with their condition, for `--details`."""
    for one in cut_off_times(plan, promised):
        yield (
            f"{one.shard}: if one of {one.nodes} nodes is cut off, the page comes after "
            f"{duration_text(one.occupied_s)} if a test client is on that node and another is not. Else it "
            f"takes up to {duration_text(one.within_s)}, provided that new connections reach all nodes alike."
        )


def sessions_max(plan: Plan) -> int:
    """Return the most sessions that this agent holds at once."""
    # Each test client may have a second session, and one spare user of each shard may be visiting.
    visits = sum(bool(load.spare_users) for load in plan.loads)
    return 2 * (len(plan.canaries) + len(plan.reserve)) + len(probe_users(plan.probes)) + visits


def session_lines(plan: Plan) -> Iterator[str]:
    """Yield the most connections that this agent holds, and how often it tests new ones, for `--details`."""
    clients, added = len(plan.canaries), len(plan.reserve)
    users = f"{clients} test clients"
    if added:
        users = f"{clients} to {clients + added} test clients (`canaries`)"
    yield f"Connections: at most {sessions_max(plan)} sessions for {users}, and one for each HTTP call."
    every_s = max(connect_every_s(plan.config, plan.config.shard(load.shard)) for load in plan.loads)
    if every_s < inf:
        yield f"Connecting is tested every {duration_text(every_s)} (`connect_every`)."


def drain_lines(plan: Plan) -> Iterator[str]:
    """Yield how long canary stays on a drained node, and its exception. The slowest shard counts."""
    config = plan.config
    shards = [shard for shard in balanced_shards(plan) if shard.expects_several_nodes]
    if not shards:
        return

    def time_text(nodes: int) -> str:
        longest_s = max(leave_s(config, shard, nodes) for shard in shards)
        return duration_text(60.0 * ceil(longest_s / 60))

    few = max(3, *(shard.min_nodes for shard in shards))
    if config.heartbeat.leave_after_s:
        yield f"Canary leaves a drained, healthy node within {time_text(few)}, if the nodes have names."
        return
    many = max(OCCUPIED_MAX, 2 * few)
    yield (
        f"Canary leaves a drained, healthy node within {time_text(few)} with {few} named nodes, and "
        f"{time_text(many)} with {many}. That takes about twice as long if most nodes are drained. "
        "It stays while new connections fail or reach only an empty node, unless you set `leave_after`."
    )


def nameless_warning(plan: Plan) -> str:
    """Return a warning about the shards whose `min_nodes` may be impossible to count, or an empty text."""
    shards = [shard.name for shard in balanced_shards(plan) if shard.min_nodes and not shard.node_from]
    if not shards:
        return ""
    return (
        f"Delivery between nodes is not shown on {first_names_text(shards, SHARDS_NAMED)} unless the chat "
        "names its nodes: all test clients may reach the same one. Set `node_from`."
    )
