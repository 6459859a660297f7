"""Remembers which nodes behind a load balancer need a canary: those that had a session, and still answer.

A node is *met* when a session opens on it. The answers to sends and reads name nodes too. But a name that
only such answers have is a *hint*: it may belong to a server that takes calls and has no sessions. Canaries
look for a hinted node. The hint ends when a session reaches it, or when enough sessions have missed it.
"""

from collections.abc import Iterable
from math import inf

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX
from canary.judge.turns import sessions_to_rule_out

KEPT_S = 300.0
"""A node without a canary is forgotten this long after its last answer."""

UNIQUE_MAX = 32
"""If so many sessions have all reported different names, these are names of sessions and not of nodes."""

OVERLOOKED = 0.01
"""The chance that the search at the start misses a node that gets an equal share of new sessions."""


class MetNodes:
    """The named nodes of one shard."""

    def __init__(self) -> None:
        self.sampled_at = -inf
        """When the latest session opened whose account is not pinned to a node. `Occupancy` sets it."""
        self.has_repeated_name = False
        """Whether two sessions have reported the same name, which shows that it is the name of a node."""
        self.accept_sends = False
        """Whether a node with sessions has accepted a heartbeat. Some chats have other servers for sends."""
        self._answer_reads = False
        """Whether a node with sessions has answered a read."""
        self._session_nodes: dict[str, None] = {}
        """The names that sessions have reported."""
        self._answered_at: dict[str, float] = {}
        """When each node last had a session, or answered a call."""
        self._sessions = 0
        self._hinted_until: dict[str, int] = {}
        """For each hint, the value of `_sessions` at which it ends."""
        self._repeats = 0
        """The sessions since the last new name."""

    def note_session(self, node: str, at: float) -> None:
        if node in self._session_nodes:
            self.has_repeated_name = True
            self._repeats += 1
        else:
            self._repeats = 0
        self._sessions += 1
        self._hinted_until.pop(node, None)
        put_bounded(self._session_nodes, node, None, NODES_MAX)
        self.note_alive([node], at)

    def note_probe(self, node: str, at: float) -> None:
        """Record the node of a probe's session. The same session may be reported again and again."""
        if node not in self._session_nodes:
            self.note_session(node, at)

    def note_answer(self, node: str, at: float, is_of_send: bool) -> None:
        """Record the name on the answer to a call, unless calls go to other servers than sessions do."""
        if node in self._session_nodes:
            if is_of_send:
                self.accept_sends = True
            else:
                self._answer_reads = True
            self.note_alive([node], at)
            return
        calls_reach_session_nodes = self.accept_sends if is_of_send else self._answer_reads
        if calls_reach_session_nodes and node not in self._hinted_until:
            sessions = sessions_to_rule_out(max(len(self.nodes(at)), 1), OVERLOOKED)
            put_bounded(self._hinted_until, node, self._sessions + sessions, NODES_MAX)

    def note_alive(self, nodes: Iterable[str], at: float) -> None:
        for node in nodes:
            put_bounded(self._answered_at, node, at, NODES_MAX)

    def note_end(self, node: str) -> None:
        """Forget a node that has ended a session, until it answers again."""
        self._answered_at.pop(node, None)

    def note_drain(self, node: str) -> None:
        """Let a node expire after `KEPT_S`, although it may still answer calls on old connections."""
        self._session_nodes.pop(node, None)

    @property
    def hints(self) -> set[str]:
        return {node for node, sessions in self._hinted_until.items() if self._sessions < sessions}

    def nodes(self, now: float) -> set[str]:
        """Return the nodes that have answered within `KEPT_S`, without the hints."""
        if self.has_false_names:
            return set()
        return {node for node, at in self._answered_at.items() if now < at + KEPT_S}

    @property
    def has_false_names(self) -> bool:
        """Whether the names seem to be those of sessions, and not of nodes."""
        return not self.has_repeated_name and len(self._session_nodes) >= UNIQUE_MAX

    @property
    def may_be_more(self) -> bool:
        """False once so many sessions have brought no new name that a further node is improbable."""
        if self.has_false_names:
            return False
        known = len(self._session_nodes)
        # If there were one more node, this is the chance that all these sessions have missed it.
        chance_to_miss = (known / (known + 1)) ** self._repeats
        return chance_to_miss > OVERLOOKED
