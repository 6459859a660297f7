"""Decides whether a gate behind one address has tested the delivery between the candidate and other nodes.

The load balancer may send all canaries to one node. A build that delivers only to its own clients then loses
nothing.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from canary.events import UNKNOWN, Labels, NodesReached
from canary.judge.coverage import NAMED_MAX, NAMING_HINT, NO_CROSSING, must_cross
from canary.judge.crossings import crosses_nodes
from canary.lists import first_names_text


class Untested(NamedTuple):
    text: str
    """What is not tested, with the remedy."""
    holds: bool
    """True if it holds the rollout back. False if it is only mentioned: the configuration accepts it."""


class DeclaredNodes(NamedTuple):
    """What the operator's file states about a shard behind a load balancer."""

    name: str
    """The gate runs several copies of the shard. A crossing in one of them is enough."""
    min_nodes: int = 0
    unnamed_nodes: bool = False


def untested_crossing(
    candidate: str,
    routes: Collection[Labels],
    balanced: Mapping[str, DeclaredNodes],
    reached: Mapping[str, NodesReached],
) -> Untested | None:
    """Return what is not tested between the candidate and other nodes. What holds the rollout comes first.

    `routes` has the latest labels of each route. `balanced` has each shard behind a load balancer, and
    `reached` the fleet's latest event of each shard.
    """
    shards = {route.shard for route in routes if candidate in (route.sender.build, route.receiver.build)}
    found = [untested_nodes(reached.values())]
    with_false_names = {shard for shard, event in reached.items() if event.has_false_names}
    crossing = [route for route in routes if route.shard in shards and crosses_nodes(route)]
    for declared in sorted({balanced[shard] for shard in shards & balanced.keys()}):
        copies = {shard for shard in balanced if balanced[shard] == declared}
        has_false_names = bool(copies & with_false_names)
        own = [route for route in routes if route.shard in copies and not has_false_names]
        if any(map(crosses_nodes, own)):
            found.append(_untested_direction(candidate, crossing))
        else:
            has_names = any(route.receiver.node != UNKNOWN for route in own)
            found.append(_on_one_node(declared, has_names))
    return max(filter(None, found), key=lambda untested: untested.holds, default=None)


def _untested_direction(candidate: str, crossing: Collection[Labels]) -> Untested | None:
    if not any(route.sender.build == candidate for route in crossing):
        path = f"from {candidate} to another node"
    elif not any(route.receiver.build == candidate for route in crossing):
        path = f"from another node to {candidate}"
    else:
        return None
    return Untested(f"the load balancer led no test message {path}: raise `canaries`", holds=True)


def untested_nodes(shards: Collection[NodesReached]) -> Untested | None:
    """Return what is missing if canaries have met a node, and no heartbeat has crossed to or from it.

    Such a node may run the candidate. A node that several shards share needs a test in only one of them.
    """
    tested, untested = set[str](), set[str]()
    for shard in shards:
        if not shard.has_false_names:  # else each session reports another name
            tested.update(node for node in shard.nodes if node not in shard.untested)
            untested.update(shard.untested)
    never_tested = sorted(untested - tested)
    if never_tested:
        return Untested(f"nodes not tested: {first_names_text(never_tested, NAMED_MAX)}", holds=True)
    return None


def _on_one_node(declared: DeclaredNodes, has_names: bool) -> Untested | None:
    """Return what it means that no heartbeat is known to have crossed between the nodes of a shard."""
    if has_names:
        gap = f"{NO_CROSSING} on {declared.name}, because the test messages have stayed on one node"
        several = "let the load balancer spread the test clients, or set `source_addresses`"
    else:
        gap = f"{NO_CROSSING} on {declared.name}, because the chat does not name its nodes"
        several = f"{NAMING_HINT}; or write `unnamed_nodes = true` to do without this test"
    if must_cross(declared.min_nodes, declared.unnamed_nodes, has_names):
        remedy = f"if the chat has only one node, write `min_nodes = 1`; if it has several, {several}"
        return Untested(f"{gap}: {remedy}", holds=True)
    return None if declared.min_nodes == 1 else Untested(gap, holds=False)
