"""Decides at which node and build the trial of a send counts.

A failed send names no node, so it counts at that of the sender's session. But a load balancer may give an
HTTP request to any node, and the accepted sends show whether it does. The sends of such a shard count at an
unknown node. That includes the accepted ones, or "unknown" would look like a node at which every send fails.
"""

from canary.events import End
from canary.judge.ledger.sessions import Presence

FOLLOWING_MIN = 100
"""Sends follow their sessions again after so many in a row were accepted at the node of their session."""


class SendPlaces:
    """Pass the result of each send of this agent to `note_accepted` or `note_failed`."""

    def __init__(self) -> None:
        self._lacking: dict[str, int] = {}
        """For each shard, how many of `FOLLOWING_MIN` it still needs."""

    def note_accepted(self, sender: Presence, session_node: str, accepting_node: str) -> None:
        """`session_node` is that of the time of sending. The session may have been renewed since."""
        shard = sender.canary.shard
        if accepting_node not in (session_node, sender.end.node) and sender.canary.is_balanced:
            self._lacking[shard] = FOLLOWING_MIN
        elif self._lacking.get(shard):
            self._lacking[shard] -= 1

    def note_failed(self, sender: Presence) -> None:
        # The sends that reach other nodes may be exactly those that fail.
        if self._lacking.get(sender.canary.shard):
            self._lacking[sender.canary.shard] = FOLLOWING_MIN

    def place(self, sender: Presence, end: End) -> End:
        """Return `end`, or one without node and build if the sends of this canary may reach any node."""
        return sender.nowhere if self._lacking.get(sender.canary.shard) and sender.canary.is_balanced else end
