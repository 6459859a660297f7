"""Counts the nodes behind a load balancer, from the nodes on which new sessions land.

`canary.fleet.coverage` reports the result, so that canary can alert if fewer than `min_nodes` are within
reach. A node is *met* when a session opens on it, or is still open there. The number of sessions so far
serves as the clock.

Example with `min_nodes = 3`: all sessions land on `a` and `b`. If the balancer had three nodes, n sessions in
a row would stay on some two of them with a chance of at most 3 * (2/3) ** n. At n = 37 that falls below
`CHANCE`, and `has_enough` becomes False.
"""

from collections.abc import Iterable
from math import comb

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX

CHANCE = 1e-6
"""A node is out of reach once the chance is below this that an even balancer misses it so often in a row."""


class Census:
    """The nodes of one shard that are within reach. Time alone never rules a node out."""

    def __init__(self, min_nodes: int) -> None:
        self._min_nodes = min_nodes
        self._sessions = 0
        self._met_in: dict[str, int] = {}
        """For each node, the value of `_sessions` when it was last met. The latest node is last."""
        self._others_met_in = 0
        """The same for all other nodes together: none of them has been met since."""
        self.has_enough: bool | None = None
        """Whether `min_nodes` are within reach. None until that is known."""

    @property
    def is_decided(self) -> bool:
        return self.has_enough is not None

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(sorted(self._met_in))

    def count(self, node: str, occupied: Iterable[str]) -> None:
        """Count a new session on `node`. The `occupied` nodes have older sessions, which are still open."""
        self._sessions += 1
        for met_node in (*occupied, node):
            self._met_in.pop(met_node, None)
            put_bounded(self._met_in, met_node, self._sessions, NODES_MAX)
        is_complete = self._drop_missed_nodes()
        if len(self._met_in) >= self._min_nodes:
            self.has_enough = True
        elif is_complete:
            self.has_enough = False

    def _drop_missed_nodes(self) -> bool:
        """Forget the nodes that the latest sessions rule out.

        Return True if these sessions also rule out every unknown node, so that `_met_in` is complete.
        """
        expected = max(self._min_nodes, len(self._met_in))
        latest_first = [*reversed(self._met_in.values()), self._others_met_in]
        for newer_nodes, met_in in enumerate(latest_first):
            # All sessions since `met_in` have landed on only `newer_nodes` of the `expected` nodes.
            sessions = self._sessions - met_in
            chance = comb(expected, newer_nodes) * (newer_nodes / expected) ** sessions
            if chance < CHANCE:
                self._met_in = dict(list(self._met_in.items())[-newer_nodes:])
                self._others_met_in = met_in
                return True
        return False
