"""Records when each named node has joined, was replaced, restarted or left, for `rollouts.py`.

A node that canary meets for the first time may have been there all along. Whether it has joined depends on
how canary finds the nodes of the shard:

    from a list, as in DNS      it has joined if the list reports that (`note_list`)
    each at its own address     it has joined if the chat had closed the last session there (`note_session`)
    behind a load balancer      it has joined if so many earlier connections have missed it that
                                chance does not explain that (`count_sample`)

A node has restarted if it runs again after it had stopped. A closed session is not always a stop: see
`note_closed` and `note_failed_attempt`. It was replaced if a list reports a new node with its name.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from math import inf

from canary.bounded import put_bounded
from canary.events import NodeChange, NodeEvent, NodesListed

NODES_KEPT = 1000
"""A shard may report new node names without end."""

REPLACEMENTS_KEPT = 4

MISSED_CHANCE = 0.001
"""The nodes behind one address are known if a further one would have been missed with at most this chance."""

ROLLOUT_S = 600.0
"""The longest pause between two steps of a rollout."""


@dataclass(slots=True)
class _Life:
    """What is known of one node. An infinite time means that this has not happened."""

    met_at: float = inf
    """When a canary first reached the node, or tried to."""
    listed_at: float = inf
    """When it was first in a list."""
    was_listed: bool = False
    has_joined: bool = False
    has_joined_earlier: bool = False
    """True if it may have joined well before `seen_at`."""
    replacements: tuple[NodeChange, ...] = ()
    """The latest times at which a new node has taken over the name."""
    restarted_at: float = -inf
    closed_at: float = inf
    """When it ended its last session, if it has not opened one since."""
    has_stopped: bool = False
    """True if the node seems to have stopped at `closed_at`, and not only to have closed a connection."""
    last_closed_at: float = -inf
    """As `closed_at`, but a new session does not reset it."""
    unlisted_at: float = inf
    """When it left the list of nodes, if it has not been listed since."""
    has_left_earlier: bool = False
    """True if it may have left well before `unlisted_at`."""

    @property
    def seen_at(self) -> float:
        return min(self.met_at, self.listed_at)

    @property
    def was_in_first_list(self) -> bool:
        """That may be the last list of the run before, whose other nodes are reported only as left."""
        return not self.has_joined and (self.was_listed or self.unlisted_at < inf)


class NodeLives:
    """`Timeline` and `FailureFinder` call the `note_` methods. Only a `NodeChange` has Unix times."""

    def __init__(self, wall_offset_s: float) -> None:
        self._wall_offset_s = wall_offset_s
        self._lives = defaultdict[str, dict[str, _Life]](dict)
        """By shard and node."""
        self._listed: dict[str, set[str]] = {}
        """The present list of each shard that has one."""
        self.with_pods: set[str] = set()
        """The shards whose nodes have the names of their pods."""
        self._samples = Counter[str]()
        """How often the load balancer of each shard has chosen a node. Other shards are not in it."""
        self._known_shards: set[str] = set()
        """The shards behind one address whose nodes are all known."""

    def note_list(self, listing: NodesListed) -> None:
        shard, lives = listing.shard, self._lives[listing.shard]
        if listing.are_pods:
            self.with_pods.add(shard)
        dropped = self._listed.get(shard, set()).difference(listing.listed)
        # With DNS, a node is listed by its address until it reports a name. The address is no further node.
        # Such an address disappears from the list without being reported as `left`.
        for node in dropped.difference(listing.left) & lives.keys():
            if lives[node].met_at == inf:
                del lives[node]
        self._listed[shard] = set(listing.listed)
        for node in listing.listed:
            self._note_listed(node, listing)
        for node in sorted({*(dropped & lives.keys()), *listing.left}):
            life = self._life(shard, node)
            if life.unlisted_at == inf:
                life.unlisted_at, life.has_left_earlier = listing.at, listing.is_late

    def _note_listed(self, node: str, listing: NodesListed) -> None:
        life = self._life(listing.shard, node)
        if node in listing.replaced:
            wall = listing.at + self._wall_offset_s
            change = NodeChange(listing.shard, node, NodeEvent.REPLACED, wall, listing.is_late)
            life.replacements = (*life.replacements, change)[-REPLACEMENTS_KEPT:]
            # The stop was that of the node before.
            life.has_stopped, life.restarted_at = False, -inf
        elif node in listing.joined and not life.was_listed:
            life.has_joined, life.has_joined_earlier = True, listing.is_late
        life.was_listed = True
        life.listed_at = min(life.listed_at, listing.at)
        life.unlisted_at = inf

    def listed(self, shard: str) -> Collection[str]:
        """Return the nodes in the shard's list. There are none if it has no list."""
        return self._listed.get(shard, ())

    def is_unlisted(self, shard: str, node: str) -> bool:
        """Return True if the node was in the shard's list, and has left it."""
        return node in self._lives[shard] and self._lives[shard][node].unlisted_at < inf

    def note_answer(self, shard: str, node: str, at: float) -> None:
        """Record that this node has answered a call or opened a session behind a load balancer."""
        self._samples.setdefault(shard, 0)
        self._note_running(self._meet(shard, node, at, is_new=shard in self._known_shards), at)

    def count_sample(self, shard: str) -> None:
        """Count the last answer as a new choice of the load balancer.

        Suppose that 3 nodes are known, and that there are 4. Each choice misses a certain one with the chance
        3/4, and it can be any of the 4. After 29 choices, the chance that one was missed is below
        `MISSED_CHANCE`. A node that is first met after that has joined.
        """
        self._samples[shard] += 1
        nodes = len(self._lives[shard]) + 1
        chance_to_miss_any = nodes * (1 - 1 / nodes) ** self._samples[shard]
        if chance_to_miss_any <= MISSED_CHANCE:
            self._known_shards.add(shard)

    def note_session(self, shard: str, node: str, at: float, follows_close: bool) -> None:
        """Record a session at a node's own address.

        `follows_close` is True if the chat has closed the canary's previous session.
        """
        is_new = follows_close and shard not in self._listed
        self._note_running(self._meet(shard, node, at, is_new), at)

    def note_closed(self, shard: str, node: str, at: float, is_orderly: bool) -> None:
        """Record that a node has ended the last session that a canary had there."""
        life = self._life(shard, node)
        # After a close that was not orderly, a failed attempt must confirm the stop. Behind a load balancer,
        # no attempt chooses its node, so the close alone must do.
        may_stop = is_orderly or self._is_balanced(shard)
        # Some chats end sessions regularly. So a close that soon follows another one is no stop.
        is_regular = at < life.last_closed_at + ROLLOUT_S
        life.has_stopped = may_stop and not is_regular
        life.closed_at = life.last_closed_at = at

    def note_failed_attempt(self, shard: str, node: str, at: float) -> None:
        """Record that a node was not reached at its own address. After a close, that shows a stop."""
        life = self._meet(shard, node, at, is_new=False)
        if life.closed_at < inf:
            life.has_stopped = True

    def forget(self, before_at: float, in_use: Collection[str]) -> None:
        """Drop the nodes that had left by this time."""
        for lives in self._lives.values():
            for node, life in list(lives.items()):
                if node not in in_use and min(life.closed_at, life.unlisted_at) < before_at:
                    del lives[node]

    def has_gone(self, shard: str, node: str) -> bool:
        """Return True if a node without a session is not listed, or has closed its sessions for good."""
        if shard in self._listed:
            return node not in self._listed[shard]
        return node in self._lives[shard] and self._lives[shard][node].closed_at < inf

    def older_nodes(self, shard: str, before_wall: float) -> list[str]:
        """Return the nodes that were there before this time, or before canary."""
        return [
            node
            for node, life in self._lives[shard].items()
            if life.was_in_first_list or life.seen_at + self._wall_offset_s < before_wall
        ]

    def changes(self, shard: str) -> Iterator[NodeChange]:
        """Yield the replacements of each node, and its last change of each other kind, in no order."""
        offset_s = self._wall_offset_s
        for node, life in self._lives[shard].items():
            if life.has_joined:
                yield NodeChange(
                    shard, node, NodeEvent.JOINED, life.seen_at + offset_s, life.has_joined_earlier
                )
            yield from life.replacements
            if life.restarted_at > -inf:
                yield NodeChange(shard, node, NodeEvent.RESTARTED, life.restarted_at + offset_s)
            if (left_at := self._left_at(shard, life)) < inf:
                is_late = life.has_left_earlier and left_at == life.unlisted_at
                yield NodeChange(shard, node, NodeEvent.LEFT, left_at + offset_s, is_late)

    def _left_at(self, shard: str, life: _Life) -> float:
        if life.unlisted_at < inf:
            return min(life.closed_at, life.unlisted_at)  # DNS lists a node for some time after its end
        # Behind a load balancer, a node that has stopped counts as gone until it answers again.
        if life.has_stopped and self._is_balanced(shard):
            return life.closed_at
        return inf

    def _is_balanced(self, shard: str) -> bool:
        return shard in self._samples

    def _note_running(self, life: _Life, at: float) -> None:
        if life.has_stopped:
            life.restarted_at = at
        life.has_stopped = False
        life.closed_at = inf

    def _meet(self, shard: str, node: str, at: float, is_new: bool) -> _Life:
        life = self._life(shard, node)
        if life.met_at == inf:
            life.met_at = at
            life.has_joined |= is_new
        return life

    def _life(self, shard: str, node: str) -> _Life:
        life = self._lives[shard].pop(node, None) or _Life()
        put_bounded(self._lives[shard], node, life, NODES_KEPT)
        return life
