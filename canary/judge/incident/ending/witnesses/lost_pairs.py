"""The pairs of nodes between which a failure has lost its witnesses, and the successes between them since.

The *suspects* are the nodes that are in each lost pair, or else all nodes of these pairs. For example,
heartbeats from node b to the nodes a and c fail, and the session on b ends. The lost pairs are (b, a) and
(b, c), and b is the suspect. Successes from a to c prove nothing. Those from b to another node end the doubt.
"""

from collections import Counter
from math import inf

from canary.events.fleet_memory import NodePair, Trail
from canary.judge.incident.ending.witnesses.search import NODES_MAX
from canary.judge.incident.ending.witnesses.sightings import Sighting
from canary.judge.place.evident import ends_with


class LostPairs:
    """Counts the tests of the pairs in `trail.lost`, and removes a pair once enough have succeeded."""

    def __init__(self, trail: Trail) -> None:
        self._trail = trail
        self._clean_by_pair = Counter[NodePair]()
        """The successes between each lost pair of named nodes since its last failure."""
        self.last_at = -inf
        """When the last failure of a lost witness was due."""

    def add(self, lost: Sighting) -> None:
        if len(self._trail.lost) < NODES_MAX:
            self._trail.lost.add(lost.nodes)
        self.last_at = max(self.last_at, lost.last_failure_at)

    def note_success(self, nodes: NodePair) -> None:
        self._clean_by_pair.update(self._tested_by(nodes))

    def note_failure(self, nodes: NodePair) -> None:
        for pair in self._tested_by(nodes):
            del self._clean_by_pair[pair]

    def count_from_zero(self) -> None:
        self._clean_by_pair.clear()

    def remove_working(self, needed: int) -> None:
        """Remove the pairs with at least `needed` successes in a row."""
        self._trail.lost -= {pair for pair, clean in self._clean_by_pair.items() if clean >= needed}

    @property
    def has_each_succeeded(self) -> bool:
        """True if each pair has a success since its last failure."""
        return all(self._clean_by_pair[pair] for pair in self._trail.lost)

    def common_nodes(self) -> set[str]:
        """Return the nodes that are in each lost pair."""
        return self._all_nodes().intersection(*self._trail.lost)

    def suspects(self) -> set[str]:
        return self.common_nodes() or self._all_nodes()

    def _all_nodes(self) -> set[str]:
        return set[str]().union(*self._trail.lost)

    def _tested_by(self, nodes: NodePair) -> list[NodePair]:
        """Return the lost pairs whose test a trial between these nodes repeats."""
        sender_node, receiver_node = nodes
        common = self.common_nodes()
        if len(common) == 1:
            # One node is in all lost pairs. It must be at the same end, and any other can be its partner.
            # With the lost pairs (b, a) and (b, c), a trial from b to d tests both. One from a to b, or from
            # b to b, tests neither.
            (suspect,) = common
            ends = ends_with(suspect, nodes)
            return [pair for pair in self._trail.lost if ends_with(suspect, pair) == ends]
        if sender_node == receiver_node and sender_node in self._trail.failing_within:
            # A node that has failed by itself needs no partner.
            return [pair for pair in self._trail.lost if sender_node in pair]
        return [nodes] if nodes in self._trail.lost else []
