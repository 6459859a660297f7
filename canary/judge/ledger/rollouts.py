"""Recognises the ends of sessions that a rolling restart explains, behind a load balancer or on pods.

After each end, a canary may land on the node that restarts next, and so lose many sessions in a row. But a
rollout stops each node only once, and the next rollout stops another build. `Sessions` asks this module about
each end of a session.

An end is explained if it belongs to the *first stop* of its node and build. If the same node and build ends
sessions again later in the series, it is crashing, and those ends count.
"""

from collections.abc import Collection
from math import inf

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX
from canary.events import UNKNOWN, CanaryName
from canary.judge.timeline.lives import ROLLOUT_S
from canary.judge.timeline.restarts import STOP_S

ALWAYS_COUNTED = 2
"""The first ends of a canary's sessions always count. So few cannot page, and they date and locate a failure
that goes on."""


class Rollouts:
    """The recent ordinary ends of sessions on one shard.

    Ends form a *series* as long as less than `ROLLOUT_S` passes between two.
    """

    def __init__(self) -> None:
        self.min_nodes = 0
        """How many nodes the shard has at least. If they have no names, a rollout explains so many ends of
        each canary. The caller sets it."""
        self._ends: dict[CanaryName, tuple[int, float]] = {}
        """For each canary, the number of ends in its series, and the time of the last."""
        self._stops: dict[tuple[str, str], tuple[float, float]] = {}
        """For each node and build, the times of the first and the last end in its series."""

    def explains(self, canary: CanaryName, node: str, at: float, build: str = UNKNOWN) -> bool:
        """Record an end, and return True if it must not count against the shard."""
        ends = self._count_end(canary, at)
        if node == UNKNOWN:
            is_first_stop = ends <= self.min_nodes
        else:
            first_at = self._note_stop(node, build, at)
            is_first_stop = at < first_at + STOP_S
        return is_first_stop and ALWAYS_COUNTED < ends <= NODES_MAX

    def forget(self, nodes: Collection[str]) -> None:
        """Forget the stops of these names, which new nodes have taken over."""
        self._stops = {key: times for key, times in self._stops.items() if key[0] not in nodes}

    def _count_end(self, canary: CanaryName, at: float) -> int:
        """Add an end to the canary's series, and return the length of that."""
        ends, last_at = self._ends.get(canary, (0, -inf))
        if at >= last_at + ROLLOUT_S:
            ends = 0
        self._ends[canary] = ends + 1, at
        return ends + 1

    def _note_stop(self, node: str, build: str, at: float) -> float:
        """Add an end to the series of a node and build, and return when that began."""
        first_at, last_at = self._stops.get((node, build), (at, at))
        if at >= last_at + ROLLOUT_S:
            first_at = at
        put_bounded(self._stops, (node, build), (first_at, at), NODES_MAX)
        return first_at
