"""How a driver reports the people in the rooms of its heartbeats. `canary.fleet.people` acts on that."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple, Protocol, runtime_checkable

from canary.events import Canary


class HeartbeatRooms(NamedTuple):
    """The rooms of a shard's heartbeats, and what a heartbeat does to the people in them."""

    names: Sequence[str] = ()
    """They stay the same from run to run."""
    read_every_s: float = inf
    """The time between two calls of `RoomMembers.people`. Infinite if the chat does not list members."""
    notifies: bool = False
    """Whether a heartbeat alerts the listed members, or counts as unread for them."""
    cost: str = ""
    """What the heartbeats cause for people on this chat, in sentences."""


@runtime_checkable
class RoomMembers(Protocol):
    """Optional interface of a driver whose chat lists the members of a room."""

    def heartbeat_rooms(self) -> HeartbeatRooms: ...

    async def people(self, asker: Canary) -> Mapping[str, Sequence[str]]:
        """Return the names of the members who are no canaries, by room.

        `asker` has a session. Raises DriverError.
        """
        ...
