"""Describes where the heartbeats of one shard have arrived in a spot check.

The summary chooses its advice by these patterns. They do not change the conclusion of the check.
"""

from enum import Enum, auto

from canary.events import FAILED, UNKNOWN, Flag, Settled
from canary.judge.spotcheck.result import ARRIVED, UNJUDGED, SpotCheckResult


class HeartbeatReach(Enum):
    """How far the heartbeats of a shard got. Only `WITHIN_NODE` is evidence of a fault between the nodes.

    This is not the *reach* of the glossary, which is a share of receivers.
    """

    NOWHERE = auto()
    NOT_WITHIN_NODE = auto()
    """Some arrived, and some are missing even on the node that accepted them."""
    SENDER = auto()
    """None is missing at its own sender. Some are missing on a route with an unnamed node, so it is unknown
    whether they had to pass between nodes."""
    WITHIN_NODE = auto()
    """None is missing on the node that accepted it, or within a group of several clients."""


def heartbeat_reach(result: SpotCheckResult, shard: str) -> HeartbeatReach:
    """Return how far the heartbeats of a shard got."""
    judged = [settled for settled in _settled_on(result, shard) if settled.verdict not in UNJUDGED]
    missing = [settled for settled in judged if settled.verdict in FAILED - ARRIVED]  # not the late ones
    if len(missing) == len(judged):
        return HeartbeatReach.NOWHERE
    if any(_is_echo(settled) or settled.labels.same_node for settled in missing):
        return HeartbeatReach.NOT_WITHIN_NODE
    # If the clients have fallen into groups, an arrival within a group counts as one within a node.
    if result.split and any(settled.verdict in ARRIVED and not _is_echo(settled) for settled in judged):
        return HeartbeatReach.WITHIN_NODE
    if any(UNKNOWN in (settled.labels.sender.node, settled.labels.receiver.node) for settled in missing):
        return HeartbeatReach.SENDER
    return HeartbeatReach.WITHIN_NODE  # each missing one had to pass between two named nodes


def is_all_repeated(result: SpotCheckResult, shard: str) -> bool:
    """Return True if heartbeats arrived on this shard, and all of them more than once.

    The copy of a sender's last heartbeat may come after the end of the check, so one repetition on each
    route is enough.
    """
    arrived = [settled for settled in _settled_on(result, shard) if settled.verdict in ARRIVED]
    repeated = {settled.route for settled in arrived if Flag.DUPLICATED in settled.flags}
    return bool(repeated) and repeated == {settled.route for settled in arrived}


def is_not_echoed(result: SpotCheckResult, shard: str) -> bool:
    """Return True if the heartbeats of this shard arrived everywhere except at their own senders."""
    deliveries = _settled_on(result, shard)
    echoes = [settled for settled in deliveries if _is_echo(settled)]
    others = [settled for settled in deliveries if not _is_echo(settled)]
    if not echoes or not others:
        return False
    if any(settled.verdict in ARRIVED for settled in echoes):
        return False
    return all(settled.verdict in ARRIVED for settled in others)


def _settled_on(result: SpotCheckResult, shard: str) -> list[Settled]:
    return [settled for settled in result.settled if settled.labels.shard == shard]


def _is_echo(settled: Settled) -> bool:
    """Return True for the delivery of a heartbeat to its own sender."""
    return settled.route.sender == settled.route.receiver
