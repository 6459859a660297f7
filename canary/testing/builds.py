"""The faults that a node in memory can have."""

from dataclasses import dataclass
from math import inf


@dataclass(frozen=True, slots=True)
class Build:
    """The software of a node in memory: its name and its faults. A share is a probability between 0 and 1."""

    name: str = "good-1"

    # faults of the node that accepts a message
    refused: float = 0.0
    """Share of messages that the node rejects with HTTP 429 and does not store."""
    unanswered: float = 0.0
    """Share of messages that the node stores and never answers."""
    failed: float = 0.0
    """Share of messages that the node stores and answers with HTTP 500."""
    unstored: float = 0.0
    """Share of messages that the node acknowledges but neither stores nor replays."""
    unreplayed: float = 0.0
    """Share of messages that the node stores but does not replay."""
    store_lag_s: float = 0.0
    """The time until a message can be read back or replayed."""
    local_fanout: bool = False
    """Delivers live messages only to clients of this node."""
    dropped: float = 0.0
    """Share of live deliveries, counted per message and receiver, that are lost."""
    duplicated: float = 0.0
    """Share of live deliveries that arrive twice."""
    corrupted: float = 0.0
    """Share of live deliveries whose text is altered."""
    delay_s: tuple[float, float] = (0.0, 0.0)
    """The additional delay of a live delivery: minimum and maximum.

    A wide range changes the order of messages.
    """
    swapped: bool = False
    """Every second message of a sender overtakes the one before it, which is held back until then."""

    # faults of the node to which the receiver is connected
    deaf: float = 0.0
    """Share of live deliveries from other nodes that are lost."""
    deaf_to_large: bool = False
    """Loses events larger than 4096 bytes."""
    deaf_to_unicode: bool = False
    """Loses texts with non-ASCII characters."""
    deaf_after_s: float = inf
    """Loses all live deliveries to websockets older than this."""
    leaks: bool = False
    """Delivers live messages to clients outside the channel too."""
    silent: bool = False
    """Websockets stay open, but the node writes nothing to them."""
    helloless: bool = False
    """Websockets open, but the node sends no hello."""
    checkless: bool = False
    """The node does not answer health checks."""

    # faults of the node that causes another event than a new message
    local_events: frozenset[str] = frozenset()
    """The types of event that reach only clients of this node, such as `message.updated` or
    `typing.start`.
    """


GOOD = Build()
"""A build without faults."""
LOCAL_FANOUT = Build("local-fanout", local_fanout=True)
"""A build that delivers live messages only to clients of the same node."""
