"""Proposes turns: the canaries move from node to node if they cannot occupy all nodes at once."""

from collections.abc import Iterator
from functools import partial

from canary.fleet.client import Client
from canary.fleet.placement.goals import Candidate, Goal
from canary.fleet.placement.occupancy import Occupancy
from canary.fleet.placement.search_pace import SearchPace
from canary.judge.turns import TURN_TRIES


class TurnTaking:
    """For one region on one shard. It keeps no state of its own."""

    def __init__(self, occupancy: Occupancy, pace: SearchPace) -> None:
        self._occupancy = occupancy
        self._pace = pace

    def propose(self, client: Client, now: float) -> Iterator[Candidate]:
        """Yield a candidate of this canary, if it is time for its turn."""
        occupancy = self._occupancy
        # `every_s` spaces the moves of all members, and `has_stayed` those of this one.
        is_time = now >= max(occupancy.arrived_at.values()) + occupancy.turns.every_s
        if is_time and self.is_needed() and occupancy.has_stayed(client):
            yield Candidate(Goal.TURN, client, partial(self._may_turn_to, client))

    def is_needed(self) -> bool:
        """Return whether the canaries must move from node to node, to test them all."""
        occupancy = self._occupancy
        if not occupancy.permits_turns:
            return False
        has_names = not occupancy.met.has_false_names and bool(occupancy.occupied())
        if not has_names:  # canary cannot see which nodes it has tested, so it must keep moving
            return occupancy.shard.min_nodes > 1 and not occupancy.keeps_sessions
        if occupancy.can_add_canary:
            return False  # the vacant nodes get canaries of their own
        if occupancy.keeps_sessions:  # it leaves a node only for one that is not tested yet
            return any(node not in occupancy.visited for node in occupancy.vacant())
        return occupancy.node_count > len(occupancy.members)

    def _may_turn_to(self, client: Client, node: str) -> bool:
        """Return whether a turn may end on this node. The first tries decline the recently visited ones."""
        occupancy = self._occupancy
        if occupancy.keeps_sessions:
            return node not in occupancy.visited
        if not occupancy.loses_nothing(client, node):
            return False
        return self._pace.tries[Goal.TURN] >= TURN_TRIES or node not in self._recently_visited()

    def _recently_visited(self) -> list[str]:
        """Return the nodes of the latest arrivals: usually the occupied nodes, and half of the vacant ones.

        With 7 nodes and 3 members, those are 3 + 2 nodes.
        """
        occupancy = self._occupancy
        members = len(occupancy.members)
        count = members + (occupancy.node_count - members) // 2
        return list(occupancy.visited)[-count:]
