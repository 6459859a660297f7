"""What the timeline records of the nodes of one shard: the times of each, and where the members are.

A *member* is a canary that is no outsider. Times are monotonic, and infinite if the event has not happened.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from math import inf
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.events import UNKNOWN, CanaryName
from canary.judge.timeline.lives import NODES_KEPT

UNWATCHED_S = 10.0
"""If a node has had no canary for longer, its failure may be much older than the first test that shows it."""

PLACEMENTS_KEPT = 64


@dataclass(slots=True)
class Node:
    build: str = UNKNOWN
    seen_at: float = -inf
    """When a canary last opened a session on it. Only a session that names its node and build counts."""
    closed_at: float = -inf
    """When it last ended a session, as it does when it stops."""
    watched_from_at: float = inf
    """Since when members have been on it, without a break of more than `UNWATCHED_S`."""
    tested_until_at: float = -inf
    """When the last session of a member that has tested it was ended or replaced."""


class ShardNodes(dict[str, Node]):
    """The nodes by name, the most recently used last. All nodes without a name count as one."""

    def use(self, name: str) -> Node:
        """Return a node, which may be new, and make it the last."""
        node = self.pop(name, None) or Node()
        put_bounded(self, name, node, NODES_KEPT)
        return node

    def forget(self, before_at: float, in_use: Iterable[str]) -> None:
        """Drop the nodes that are not `in_use`, and have had no session since this time."""
        for name in self.keys() - in_use:
            if max(self[name].seen_at, self[name].tested_until_at) < before_at:
                del self[name]


class Placement(NamedTuple):
    """The named nodes on which a load balancer has put the members, from one time on."""

    from_at: float
    node_of: dict[CanaryName, str]


class PlacementHistory:
    """The latest placements of one shard."""

    def __init__(self) -> None:
        self.oldest_first = deque([Placement(-inf, {})], maxlen=PLACEMENTS_KEPT)

    def note(self, member: CanaryName, node: str, at: float) -> None:
        """Add a placement if a member's node has changed. A member without a named node is in none."""
        node_of = dict(self.oldest_first[-1].node_of)
        if node_of.pop(member, UNKNOWN) == node:
            return
        if node != UNKNOWN:
            node_of[member] = node
        self.oldest_first.append(Placement(at, node_of))

    def nodes_changed_at(self, by_at: float) -> float:
        """Return when the set of the members' nodes last changed, up to `by_at`."""
        for after, before in pairwise(reversed(self.oldest_first)):
            if after.from_at <= by_at and {*after.node_of.values()} != {*before.node_of.values()}:
                return after.from_at
        return -inf
