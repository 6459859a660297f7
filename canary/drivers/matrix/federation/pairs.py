"""A room for each pair of homeservers.

In a room of three homeservers, the third can pass events on and so hide a broken pair. With `rooms = "pairs"`
each channel is therefore a room for each pair of nodes, and a heartbeat is sent as one copy into each room of
its sender's node. Canaries on that node get all copies, and count only the first.
"""

from typing import NamedTuple

from canary.config import Shard

COPY_OF = "canary_copy_of"
"""The key in the content of each copy but the first. Its value is the sender's node."""


class PairRoom(NamedTuple):
    """The room of one channel for two nodes."""

    name: str
    """Takes the place of the channel, as in `Account.rooms` and in the room's alias."""
    creator: str
    """The node on whose homeserver it is created."""


def pair_room(channel: str, node: str, other: str) -> PairRoom:
    first, second = sorted((node, other))
    return PairRoom(f"{channel}.{first}.{second}", first)  # the name of a node has no dot


def rooms_of_node(shard: Shard, channel: str, node: str) -> list[PairRoom]:
    """Return the rooms of a channel that the canaries on `node` are in. The first one gets the first copy."""
    others = sorted(entry.node for entry in shard.entries if entry.node != node)
    return [pair_room(channel, node, other) for other in others]


def room_between(shard: Shard, channel: str, sender: str, receiver: str) -> PairRoom:
    """Return the room in which a heartbeat gets from the node `sender` to the node `receiver`."""
    if sender == receiver:
        return rooms_of_node(shard, channel, sender)[0]
    return pair_room(channel, sender, receiver)


def node_of_sender(shard: Shard, sender: str) -> str:
    """Return the node of a canary of any agent, from its name `REGION-at-ENTRY`. Empty if it has none."""
    entries = [entry for entry in shard.entries if sender.endswith(f"-at-{entry.name}")]
    return max(entries, key=lambda entry: len(entry.name)).node if entries else ""
