"""Decides at which node and build the trial of a send counts.

A failed send names no node, so it normally counts at the node of the sender's session. But a load balancer
may give an HTTP request to any node. An accepted send names its node, and so shows whether that happens.

While it does, the shard's sends count at an unknown node. That includes the accepted ones, or "unknown" would
look like a node at which every send fails.
"""

from collections import defaultdict, deque

from canary.events import End
from canary.judge.ledger.presence import Presence

FOLLOWING_MIN = 100
"""Sends count at their sessions' nodes again after so many were accepted there, without a failed send."""

RECENT_SENDS, ELSEWHERE_SHARE = 30, 0.2
"""Sends count at an unknown node if more than this share of the recent ones was accepted at another node than
that of their session. A few always are: drivers send over the newest session of an account, which may be a
short extra one."""


class SendPlaces:
    """Pass the result of each send of this agent to `note_accepted` or `note_failed`."""

    def __init__(self) -> None:
        self._sends_needed: dict[str, int] = {}
        """For each shard, how many more sends must be accepted until they count at their sessions again."""
        self._were_elsewhere = defaultdict[str, deque[bool]](lambda: deque(maxlen=RECENT_SENDS))
        """For each shard, whether each recent send was accepted at another node than its session's."""

    def note_accepted(self, sender: Presence, session_node: str, accepting_node: str) -> None:
        """`session_node` had the session at the time of sending. `sender.end` has the present one."""
        if not sender.canary.is_balanced:
            return
        shard = sender.canary.shard
        is_elsewhere = accepting_node not in (session_node, sender.end.node)
        recent = self._were_elsewhere[shard]
        recent.append(is_elsewhere)
        if is_elsewhere and sum(recent) > ELSEWHERE_SHARE * len(recent):
            self._sends_needed[shard] = FOLLOWING_MIN
        elif self._sends_needed.get(shard):
            self._sends_needed[shard] -= 1

    def note_failed(self, sender: Presence) -> None:
        # The sends that reach other nodes may be exactly those that fail.
        if self._sends_needed.get(sender.canary.shard):
            self._sends_needed[sender.canary.shard] = FOLLOWING_MIN

    def place(self, sender: Presence, end: End) -> End:
        """Return `end`, or one without node and build if the sends of this canary may reach any node."""
        if self._sends_needed.get(sender.canary.shard) and sender.canary.is_balanced:
            return sender.nowhere
        return end
