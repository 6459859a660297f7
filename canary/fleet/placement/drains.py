"""Finds the nodes that a load balancer gives no new connections, from the nodes that new sessions reach.

A deploy may wait until such a *drained* node has no connections, so the canaries must leave it. A session
*misses* each node on which it does not land. A node passes four states while sessions keep missing it. "The
chance" is that of so many misses in a row behind an even balancer.

1. In doubt: the chance is below `DRAIN_DOUBT`. If a canary is there, candidates follow without a pause.
2. Suspected: the chance is below `DRAIN_SUSPICION`. The outsiders leave the node.
3. Bypassed: since it was suspected, sessions have reached enough other nodes.
4. Drained: the chance is below `DRAIN_CHANCE`, sessions have kept missing the node since it was bypassed,
   and its last new session is at least `avoided_min_s` old.

A *candidate* is a new session that opens beside a canary's old one. An *outsider* is a canary in no channel.

Example with three nodes, of which `c` gets no more sessions: `c` is in doubt after 7 misses, and suspected
after 15. It is bypassed when `a` and `b` have each got a session since. It is drained after 26 misses at the
earliest, of which 7 must follow the bypass.

Misses alone prove nothing, because they have three other causes:

* The node refuses sessions. So a failed attempt restarts the count for all nodes.
* With least connections, a quiet chat gives all sessions to one node for a minute, and then to the next.
  State 3 therefore needs several other nodes, which may be reached one after another.
* With least connections, a new and empty node gets all sessions until it has filled. Then the old nodes get
  sessions again. State 4 therefore needs further misses.

With the key `leave_after`, there are no such states. Only the time since a node's last new session decides.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX
from canary.judge.turns import DRAIN_CHANCE, DRAIN_DOUBT, DRAIN_SUSPICION, avoided_min_s, sessions_to_rule_out

LAST_SEARCH_S = 60.0
"""With `leave_after`, a node is in doubt for the second half of that time, but no longer than this."""


@dataclass(slots=True)
class _Misses:
    """The series of misses that follows the latest session on a node. Sessions are numbered from 1.

    A name that ends in `_in` holds the number of the session with which something happened.
    """

    reached_at: float
    reached_in: int
    """The time and the number of that latest session."""
    counted_from: int
    """The sessions after this one count as having missed the node."""
    suspected_in: int | None = None
    bypassed_in: int | None = None
    """Each is None until the node gets into that state."""


class _Findings(NamedTuple):
    drained: list[str]
    doubted: list[str]
    """The nodes that are in doubt. It may include drained ones."""


class Drains:
    """For one region on one shard. `leave_after_s` (0 if not set) and `renew_s` are those of `Turns`."""

    def __init__(self, min_nodes: int, leave_after_s: float, renew_s: float) -> None:
        self._min_nodes = min_nodes
        self._leave_after_s = leave_after_s
        self._renew_s = renew_s
        self.drained: dict[str, float] = {}
        """When each drained node was found. It is removed when a session reaches it again."""
        self.is_in_doubt = False
        """True while further sessions must show whether the node of a canary is drained."""
        self._reached: dict[str, _Misses] = {}
        """For each node that is not drained. The latest is last."""
        self._sessions = 0
        self._moved_in = 0
        """The latest session that has taken an account to another node."""
        self._joined_in = 0
        """The first session on the newest node."""

    def suspects(self, node: str) -> bool:
        return node in self._reached and self._reached[node].suspected_in is not None

    def note_failed_attempt(self) -> None:
        self.is_in_doubt = False
        for node, misses in self._reached.items():
            self._reached[node] = _Misses(misses.reached_at, misses.reached_in, counted_from=self._sessions)

    def note_session(self, node: str, at: float, has_moved: bool, occupied: Collection[str]) -> list[str]:
        """Count a new session, and return the nodes that it shows to be drained.

        `has_moved` is True if its account was on another node before. `occupied` are the canaries' nodes.
        """
        self._sessions += 1
        if has_moved:
            self._moved_in = self._sessions
        self.drained.pop(node, None)
        # A node that was drained and returns counts as the newest too.
        if self._reached.pop(node, None) is None:
            self._joined_in = self._sessions
        put_bounded(self._reached, node, _Misses(at, self._sessions, counted_from=self._sessions), NODES_MAX)
        if self._leave_after_s:
            drained, doubted = self._judge_by_time(at)
        else:
            drained, doubted = self._judge_by_chance(at, occupied)
        for drained_node in drained:
            del self._reached[drained_node]
            put_bounded(self.drained, drained_node, at, NODES_MAX)
        undecided = [name for name in doubted if name not in drained]
        self.is_in_doubt = any(name in occupied for name in undecided)
        return drained

    def _avoided(self) -> dict[str, _Misses]:
        """Return the nodes that may be drained, the latest last.

        Those are the nodes since whose last session some account has changed its node. Without such a move,
        the balancer may pin accounts to nodes. A node then gets no session just because its own accounts
        open none.
        """
        return {node: misses for node, misses in self._reached.items() if misses.reached_in < self._moved_in}

    def _judge_by_time(self, now: float) -> _Findings:
        due_at = {node: misses.reached_at + self._leave_after_s for node, misses in self._avoided().items()}
        search_s = min(self._leave_after_s / 2, LAST_SEARCH_S)
        drained = [node for node, at in due_at.items() if now >= at]
        doubted = [node for node, at in due_at.items() if now >= at - search_s]
        return _Findings(drained, doubted)

    def _judge_by_chance(self, now: float, occupied: Collection[str]) -> _Findings:
        avoided = self._avoided()
        counted_from = {node: misses.counted_from for node, misses in avoided.items()}
        for node in self._missed(counted_from, DRAIN_SUSPICION):
            self._suspect(avoided[node], occupied)
        bypassed_in = self._bypassed_in(avoided, occupied)
        missed_since_bypass = self._missed(bypassed_in, DRAIN_DOUBT)
        ruled_out = self._missed(counted_from, DRAIN_CHANCE)
        # These have all the misses for state 4, and may lack only the age.
        proven = [node for node in ruled_out if node in missed_since_bypass]
        drained = [node for node in proven if now >= self._earliest_drain_at(avoided[node], occupied)]
        # Quick candidates supply only misses. They would hasten neither the bypass of a node, nor the age of
        # a proven one, so these are not in doubt.
        awaiting_bypass = [node for node in ruled_out if node not in bypassed_in]
        needs_no_misses = {*awaiting_bypass, *proven}
        doubted = [node for node in self._missed(counted_from, DRAIN_DOUBT) if node not in needs_no_misses]
        return _Findings(drained, doubted)

    def _bypassed_in(self, avoided: Mapping[str, _Misses], occupied: Collection[str]) -> dict[str, int]:
        """Return the nodes that count as bypassed now, each with the session that completed the bypass."""
        if not self._have_reached_enough(self._joined_in, occupied):
            # The newest node may still be filling. A canary that left an old node could not return to it.
            return {}
        return {node: misses.bypassed_in for node, misses in avoided.items() if misses.bypassed_in}

    def _earliest_drain_at(self, avoided: _Misses, occupied: Collection[str]) -> float:
        """Return when a node's last session is old enough for state 4.

        The time grows with the number of nodes: this one, and the occupied ones that have had sessions since.
        """
        reached_since = self._reached_from(avoided.reached_in + 1)
        other_nodes = len(reached_since.intersection(occupied))
        return avoided.reached_at + avoided_min_s(self._renew_s, 1 + other_nodes)

    def _reached_from(self, first: int) -> set[str]:
        """Return the nodes of the sessions from number `first` on."""
        return {node for node, misses in self._reached.items() if misses.reached_in >= first}

    def _suspect(self, suspected: _Misses, occupied: Collection[str]) -> None:
        """Record that a node is suspected, and whether it is bypassed now."""
        if suspected.suspected_in is None:
            suspected.suspected_in = self._sessions
        if suspected.bypassed_in is None and self._have_reached_enough(suspected.suspected_in, occupied):
            suspected.bypassed_in = self._sessions

    def _have_reached_enough(self, first: int, occupied: Collection[str]) -> bool:
        """Return whether the sessions from number `first` on have reached enough nodes to leave the rest.

        That takes one for each occupied node that they have missed, up to `min_nodes`, and always two. For
        example, with `min_nodes = 3` and canaries on four missed nodes, they must have reached three others.
        """
        reached = self._reached_from(first)
        not_reached = self._reached.keys() - reached
        to_leave = len(not_reached.intersection(occupied))
        return len(reached) >= max(2, min(to_leave, self._min_nodes))

    def _missed(self, counted_from: Mapping[str, int], chance: float) -> list[str]:
        """Return the nodes that an even balancer would miss for so long with no more than this chance.

        `counted_from` gives for each node the session after which its misses count. The last node has the
        fewest misses. So if it has enough, all nodes before it have too.
        """
        missed = list(counted_from)
        while missed:
            # The nodes that are not in `missed` are taken as those that have shared these sessions. Each
            # `pop` adds one to them, and then it takes more sessions to rule out chance.
            sessions = self._sessions - counted_from[missed[-1]]
            if sessions >= sessions_to_rule_out(len(self._reached) - len(missed), chance):
                break
            missed.pop()
        return missed
