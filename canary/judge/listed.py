"""Judges the nodes of shards with `address_per_node` that come and go.

A pod that crashes leaves the name, and its canary moves on, so few heartbeats fail. Its users still lose their connections each time.
So a node that returns again and again is a ticket. It is no failure of deliveries, and never joins an incident of those.
"""

from msgspec.structs import replace

from canary.events import Incident, Kind, NodesListed
from canary.judge.incident.owner import Owner
from canary.judge.incident.phases import (
    Ended,
    after_finding,
)
from canary.judge.incident.plain import blank_incident

RETURNS = 3
"""So many returns of one node open a ticket. A deploy in place and its rollback are two."""

QUIET_S = 600.0
"""After this time without a return, a node's count begins again and a ticket resolves. Kubernetes waits up to five minutes before it
restarts a container."""


class ListedNodes:
    """Pass each `NodesListed` to `observe`, and call `advance` once in each period."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._tickets = {failure.shards[0]: failure for failure in owner.failures if failure.restarting}
        self._returns: dict[tuple[str, str], list[float]] = {}
        """By shard and node, the Unix times of its last returns."""
        self._left: dict[str, tuple[str, ...]] = {}

    def observe(self, fact: NodesListed) -> None:
        self._left[fact.shard] = fact.left
        for node in fact.returned:
            self._note_return(fact.shard, node, fact.at + self._owner.wall_offset_s)

    def advance(self, now: float) -> None:
        wall = now + self._owner.wall_offset_s
        for shard in [shard for shard, one in self._tickets.items() if wall >= one.counted_wall + QUIET_S]:
            ended = self.with_left_nodes(after_finding(self._tickets.pop(shard), Ended(wall)))
            self._owner.report(ended, f"no node has dropped out and returned for {QUIET_S:.0f} s")

    def with_left_nodes(self, incident: Incident) -> Incident:
        """Add to a failure that has stopped which of its nodes have left the name."""
        left = {node for shard in incident.shards for node in self._left.get(shard, ())}
        if incident.is_failing or not left:
            return incident
        labels = (label for rule in incident.scope.rules for words in rule.conjunctions for label in words)
        nodes = {value for key, value in labels if key.endswith(".node")}
        nodes.update(incident.restarting, incident.down_nodes)
        return replace(incident, left_nodes=tuple(sorted(nodes & left)))

    def _note_return(self, shard: str, node: str, wall: float) -> None:
        before = self._tickets.get(shard)
        self._returns = {key: walls for key, walls in self._returns.items() if wall < walls[-1] + QUIET_S}
        walls = self._returns[shard, node] = [*self._returns.get((shard, node), ()), wall][-RETURNS:]
        is_known = before is not None and node in before.restarting
        if len(walls) < RETURNS and not is_known:
            return
        ticket = before or replace(
            blank_incident(self._owner.new_id(wall), Kind.DETACHED, wall),
            shards=(shard,),
            onset_wall=walls[0],
            is_ticket=True,
        )
        nodes = tuple(sorted({*ticket.restarting, node}))
        ticket = self._tickets[shard] = replace(
            ticket, restarting=nodes, counted_wall=wall, last_failure_wall=wall
        )
        self._owner.report(ticket, "" if is_known else f"{node} has dropped out and returned {RETURNS} times")
