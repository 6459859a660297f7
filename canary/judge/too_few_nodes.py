"""Keeps a ticket open for each shard whose canaries reach fewer nodes than `min_nodes`."""

from msgspec.structs import replace

from canary.events import Kind, NodeCoverage, NodesReached
from canary.events.fleet_memory import Shortage
from canary.judge.incident.course.phases import as_resolved
from canary.judge.incident.first_record import new_ticket
from canary.judge.incident.joiner import FailureJoiner

WAIT_S = 120.0
"""A shortage must last this long. Each node that appears begins the wait again, as in a rolling restart."""

RESTART_WAIT_S = 360.0
"""The wait if this run has reached enough nodes before, so that a restart is the likely cause."""


class TooFewNodes:
    """Pass each `NodesReached` to `observe`, and call `advance` once in each period."""

    def __init__(self, joiner: FailureJoiner) -> None:
        self._joiner = joiner
        self._tickets = {failure.shards[0]: failure for failure in joiner.failures if failure.coverage}
        self._shortages = joiner.memory.shortages
        """By shard, the nodes of its shortage and when the wait began. It is stored for the next run."""
        self._unreported: dict[str, NodeCoverage] = {}
        """By shard, the latest shortage that is in no ticket yet."""
        self._had_enough: set[str] = set()
        """The shards on which this run has reached `min_nodes`."""

    def observe(self, fact: NodesReached) -> None:
        wall = fact.at + self._joiner.wall_offset_s
        if fact.shortage:
            self._unreported[fact.shard] = fact.shortage
            before = self._shortages.get(fact.shard)
            has_new_node = before is None or not set(fact.nodes) <= set(before.nodes)
            if has_new_node:
                self._shortages[fact.shard] = Shortage(fact.nodes, wall)
        elif fact.nodes:  # an empty list means that the nodes are not known yet
            self._had_enough.add(fact.shard)
            self._unreported.pop(fact.shard, None)
            self._shortages.pop(fact.shard, None)
            if ticket := self._tickets.pop(fact.shard, None):
                ticket = replace(ticket, counted_wall=wall, last_failure_wall=wall)
                self._joiner.report(as_resolved(ticket, wall), _news(fact.nodes, fact.min_nodes))

    def advance(self, now: float) -> None:
        wall = now + self._joiner.wall_offset_s
        for shard in list(self._unreported):
            wait_s = RESTART_WAIT_S if shard in self._had_enough else WAIT_S
            if shard in self._tickets or wall >= self._shortages[shard].since_wall + wait_s:
                self._report(self._unreported.pop(shard), wall)

    def _report(self, coverage: NodeCoverage, wall: float) -> None:
        shard = coverage.shard
        onset_wall = self._shortages[shard].since_wall
        before = self._tickets.get(shard)
        if before is None:
            # `coverage` marks this ticket. Its kind has no meaning.
            before = new_ticket(self._joiner.new_id, Kind.UNCONNECTABLE, shard, onset_wall, wall)
        ticket = replace(before, coverage=coverage, counted_wall=wall, last_failure_wall=wall)
        self._tickets[coverage.shard] = ticket
        news = "" if coverage == before.coverage else _news(coverage.nodes, coverage.min_nodes)
        self._joiner.report(ticket, news)


def _news(nodes: tuple[str, ...], min_nodes: int) -> str:
    return f"nodes reached: {len(nodes)}, of at least {min_nodes}"
