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
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX

CHANCE = 1e-6
"""A node is out of reach once the chance is below this that an even balancer misses it so often in a row."""


class _Streak(NamedTuple):
    """The latest sessions, which have all landed on the `node_count` nodes that were met last."""

    node_count: int
    length: int
    """The number of these sessions. No other node was met during them."""

    def chance(self, all_nodes: int) -> float:
        """Return an upper bound of its chance behind an even balancer with `all_nodes` nodes."""
        return comb(all_nodes, self.node_count) * (self.node_count / all_nodes) ** self.length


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
        streak = self._improbable_streak()
        if streak is not None:
            self._drop_nodes_outside(streak)
        if len(self._met_in) >= self._min_nodes:
            self.has_enough = True
        elif streak is not None:  # it rules out the unknown nodes too
            self.has_enough = False

    def _improbable_streak(self) -> _Streak | None:
        """Return the streak with the fewest nodes that is too long to be chance, if there is one."""
        all_nodes = max(self._min_nodes, len(self._met_in))
        return next((streak for streak in self._streaks() if streak.chance(all_nodes) < CHANCE), None)

    def _streaks(self) -> list[_Streak]:
        """Return the streak on the latest node, that on the latest two, and so on up to all known nodes.

        For example, the sessions `c a b a b b` end in a streak of 2 on `b`, one of 5 on `a` and `b`, and one
        of 6 on all three.
        """
        latest_first = [*reversed(self._met_in.values()), self._others_met_in]
        streaks = []
        for node_count in range(1, len(self._met_in) + 1):
            other_node_met_in = latest_first[node_count]
            streaks.append(_Streak(node_count, length=self._sessions - other_node_met_in))
        return streaks

    def _drop_nodes_outside(self, streak: _Streak) -> None:
        self._met_in = dict(list(self._met_in.items())[-streak.node_count :])
        self._others_met_in = self._sessions - streak.length
