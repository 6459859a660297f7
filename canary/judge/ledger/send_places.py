"""Decides at which node and build a failed send counts.

That is the node that its answer names. A send without such an answer, such as a timeout, counts at the node
of the sender's session. But a load balancer may give an HTTP request to any node. An accepted send names its
node, and so shows whether that happens.

While it does, such a send counts at the only node that has stopped accepting, or else at an unknown one.
"""

from collections import defaultdict, deque
from collections.abc import Mapping
from math import inf

from canary.events import UNKNOWN, Acked, CanaryName, End, Refused, Unanswered
from canary.judge.ledger.presence import Presence, builds_by_node
from canary.judge.ledger.reached import answering_node, is_no_chance

FOLLOWING_MIN = 100
"""Sends count at their sessions' nodes again after so many were accepted there, without a failed send."""

RECENT_SENDS, ELSEWHERE_SHARE = 30, 0.2
"""Sends leave their sessions if more than this share of the recent ones was accepted at another node than
that of their session. A few always are: drivers send over the newest session of an account, which may be a
short extra one."""

SERVING_SENDS = 100
"""A node is in service if it has accepted one of so many sends. As many end a series of failures."""


class _AcceptingNodes:
    """Finds the node that has accepted no send since sends began to fail without an answer."""

    def __init__(self) -> None:
        self._latest = deque[tuple[float, str]](maxlen=10 * SERVING_SENDS)
        """The time and the node of each accepted send."""
        self._serving = set[str]()
        """The nodes that were in service at the first failure of the series."""
        self._since_failure = inf
        """How many sends were accepted since the last failure."""

    def note_accepted(self, acked: Acked) -> None:
        if acked.node != UNKNOWN:
            self._latest.append((acked.at, acked.node))
            self._since_failure += 1

    def note_failed(self, sent_at: float) -> str:
        """Return the node that has probably got a failed send, or UNKNOWN."""
        if self._since_failure >= SERVING_SENDS:
            self._serving = set([node for at, node in self._latest if at < sent_at][-SERVING_SENDS:])
        self._since_failure = 0
        if not self._latest or self._latest[-1][0] <= sent_at:
            return UNKNOWN  # the failure may have spread to all nodes
        silent, accepting = set(self._serving), set[str]()
        for count, (_, node) in enumerate(reversed(self._latest), 1):
            silent.discard(node)
            accepting.add(node)
            if len(silent) == 1 and is_no_chance(len(accepting) + 1, count):
                return silent.pop()
            if is_no_chance(len(accepting | silent), count):
                break  # none, or several, have stopped
        return UNKNOWN


class SendPlaces:
    """Pass the result of each send of this agent to `note_accepted` or `note_failed`.

    `presences` are the sessions of all canaries, which show the build of each node.
    """

    def __init__(self, presences: Mapping[CanaryName, Presence]) -> None:
        self._presences = presences
        self._sends_needed: dict[str, int] = {}
        """For each shard, how many more sends must be accepted until they count at their sessions again."""
        self._were_elsewhere = defaultdict[str, deque[bool]](lambda: deque(maxlen=RECENT_SENDS))
        """For each shard, whether each recent send was accepted at another node than its session's."""
        self._accepting = defaultdict[str, _AcceptingNodes](_AcceptingNodes)

    def note_accepted(self, sender: Presence, session: End, acked: Acked) -> None:
        """`session` is where the sender's session was at the time of sending."""
        if not sender.canary.is_balanced:
            return
        shard = sender.canary.shard
        self._accepting[shard].note_accepted(acked)
        is_elsewhere = not any(_may_be_at(end, acked) for end in (session, sender.end))
        recent = self._were_elsewhere[shard]
        recent.append(is_elsewhere)
        if is_elsewhere and sum(recent) > ELSEWHERE_SHARE * len(recent):
            self._sends_needed[shard] = FOLLOWING_MIN
        elif self._sends_needed.get(shard):
            self._sends_needed[shard] -= 1

    def note_failed(
        self, sender: Presence, session: End, sent_at: float, answer: Refused | Unanswered | None
    ) -> tuple[str, str]:
        """Return the node and the build at which a send has failed. `answer` is None at its deadline."""
        if not sender.canary.is_balanced:
            return session.node, session.build
        shard = sender.canary.shard
        leaves_session = bool(self._sends_needed.get(shard))
        if leaves_session:  # the sends that reach other nodes may be exactly those that fail
            self._sends_needed[shard] = FOLLOWING_MIN
        builds = builds_by_node(self._presences, shard)
        node, build = (answering_node(answer, builds), answer.build) if answer else (UNKNOWN, UNKNOWN)
        if node == build == UNKNOWN:
            if not leaves_session:
                return session.node, session.build
            node = self._accepting[shard].note_failed(sent_at)
        return node, builds.get(node, UNKNOWN) if build == UNKNOWN else build

    def place(self, sender: Presence, end: End) -> End:
        """Return `end`, or one without node and build if the calls of this canary may reach any node."""
        if self._sends_needed.get(sender.canary.shard) and sender.canary.is_balanced:
            return sender.nowhere
        return end


def _may_be_at(session: End, acked: Acked) -> bool:
    # Nodes without names differ only in their builds.
    return acked.node == session.node and (acked.node != UNKNOWN or acked.build == session.build)
