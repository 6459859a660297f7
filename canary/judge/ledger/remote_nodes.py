"""Names the node that has accepted a heartbeat of another agent, in the form of an `Acked`.

A heartbeat is written before it is sent. If the sender's address has several nodes, the heartbeat can thus
name only the node that its sender *assumes*. The report in a later heartbeat names the real one.
"""

from collections.abc import Iterator
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.events import UNKNOWN, Acked, Attached, Canary, HeartbeatId

NODE_WITHIN_S = 2.0
"""How long after a send the report of the real node is awaited. After that, the assumed node counts."""

NODES_PER_RECEIVER = 16
"""Nodes whose build is remembered, for each receiver. Each deploy may bring new names."""


class AssumedNode(NamedTuple):
    """The node that probably accepted a heartbeat. A later one may report the real node by `until_at`."""

    until_at: float
    node: str
    build: str


class AcceptingNodes:
    def __init__(self, receiver_count: int) -> None:
        self.assumed: dict[HeartbeatId, AssumedNode] = {}
        """The expected heartbeats that have no `Acked` yet."""
        self._builds: dict[str, str] = {}
        """The build of each node, from this agent's sessions. The least recently seen node is first."""
        self._builds_max = NODES_PER_RECEIVER * receiver_count

    def note_build(self, session: Attached) -> None:
        self._builds.pop(session.node, None)  # so that it becomes the newest key
        put_bounded(self._builds, session.node, session.build, self._builds_max)

    def acked(self, sender: Canary, heartbeat: HeartbeatId, at: float, node: str, build: str) -> Acked:
        """Return the `Acked` for a reported node and build. What this agent knows replaces an empty one."""
        node = node or sender.node or UNKNOWN
        return Acked(heartbeat, at, node, build or self._builds.get(node, UNKNOWN))

    def expire(self, now: float) -> Iterator[Acked]:
        """End the waits that are over, and yield an `Acked` with the assumed node for each."""
        for heartbeat, assumed in list(self.assumed.items()):
            if assumed.until_at <= now:
                del self.assumed[heartbeat]
                yield Acked(heartbeat, now, assumed.node, assumed.build)
