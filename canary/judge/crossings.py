"""Decides which nodes are tested: those to which and from which a heartbeat has crossed.

A *crossing* is a delivery whose sender and receiver are on different nodes. The caller chooses how old it may
be: `recent_s` for a shard's state or an exit code, and the time since the last failure for an incident's end.
"""

from collections.abc import Collection
from enum import Enum
from math import inf

from canary.bounded import put_bounded
from canary.events import UNKNOWN, HeartbeatId, Labels

RECENT_MIN_S, RECENT_PERIODS = 600.0, 30
"""A crossing is recent for the longer of these times, in which canaries that take turns usually return."""

LATEST_MIN_S, LATEST_PERIODS = 60.0, 5
"""The latest deliveries of a shard are those within the longer of these times before the last one."""

NAMES_MAX = 500


class Way(Enum):
    """The direction of a delivery, seen from a node. The value is the label of that node in a scope."""

    FROM = "sender.node"
    TO = "receiver.node"


BOTH_WAYS = Way.FROM, Way.TO


def recent_s(period_s: float) -> float:
    return max(RECENT_MIN_S, RECENT_PERIODS * period_s)


def crosses_nodes(delivery: Labels) -> bool:
    """Return True if the two ends of a delivery are known to be different nodes."""
    sender, receiver = delivery.sender, delivery.receiver
    if UNKNOWN not in (sender.node, receiver.node):
        return sender.node != receiver.node
    # Nodes without names differ if their builds do.
    return UNKNOWN not in (sender.build, receiver.build) and sender.build != receiver.build


class LatestCrossing:
    """Finds out whether a shard's latest deliveries have a crossing. Pass each that has arrived to `note`."""

    def __init__(self, period_s: float) -> None:
        self._latest_s = max(LATEST_MIN_S, LATEST_PERIODS * period_s)
        self._delivered_at = self._crossed_at = -inf
        self._first_arrivals: dict[str, tuple[HeartbeatId, str]] = {}
        """By sender, its latest heartbeat and the first named node that has delivered it."""

    def note(self, heartbeat: HeartbeatId, delivery: Labels, at: float) -> None:
        self._delivered_at = at
        if crosses_nodes(delivery) or self._is_second_node(heartbeat, delivery):
            self._crossed_at = at

    @property
    def has_crossed(self) -> bool:
        return self._crossed_at > self._delivered_at - self._latest_s

    def _is_second_node(self, heartbeat: HeartbeatId, delivery: Labels) -> bool:
        # A heartbeat that two nodes deliver has crossed, even if the node that accepted it has no name.
        sender, node = delivery.sender.canary, delivery.receiver.node
        if node == UNKNOWN:
            return False
        first = self._first_arrivals.get(sender)
        if first is not None and first[0] == heartbeat:
            return first[1] != node
        put_bounded(self._first_arrivals, sender, (heartbeat, node), NAMES_MAX)
        return False


class Crossings:
    """The deliveries between the nodes of one shard. Pass the nodes of each that has arrived to `note`."""

    def __init__(self) -> None:
        self._from_at: dict[str, float] = {}
        self._to_at: dict[str, float] = {}
        """For each node, the time of the last crossing from it and to it."""
        self._names_senders = False
        """Whether the chat has ever named the node that accepted a send."""

    def note(self, sender: str, receiver: str, at: float, must_cross: bool = True) -> None:
        """Record a delivery between two nodes. Without `must_cross`, one within a node counts too."""
        self._names_senders |= sender != UNKNOWN
        # An unknown node may be the receiver's own. It counts only on a chat whose sends never name one.
        may_be_same_node = sender == receiver or (sender == UNKNOWN and self._names_senders)
        if must_cross and may_be_same_node:
            return
        put_bounded(self._from_at, sender, at, NAMES_MAX)
        put_bounded(self._to_at, receiver, at, NAMES_MAX)

    def is_tested(self, node: str, after_at: float, ways: Collection[Way]) -> bool:
        """Return True if the node has had a crossing after `after_at` in each of `ways`."""
        for way in ways:
            crossed_at = self._from_at if way is Way.FROM else self._to_at
            if crossed_at.get(node, -inf) <= after_at:
                return False
        return True

    def untested(self, nodes: Collection[str], after_at: float, sends_through_them: bool) -> tuple[str, ...]:
        """Return those of `nodes` that are not tested, sorted. A single node needs no crossing.

        Without `sends_through_them`, the way to a node is enough: another agent sends, or other servers
        accept the messages.
        """
        if len(nodes) <= 1:
            return ()
        ways = BOTH_WAYS if sends_through_them else (Way.TO,)
        return tuple(sorted(node for node in nodes if not self.is_tested(node, after_at, ways)))
