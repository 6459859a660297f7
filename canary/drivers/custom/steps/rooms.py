"""Creates the rooms of a shard with the step `create`, and keeps what it takes for all canaries."""

from contextlib import suppress
from math import inf
from typing import Any

import trio

from canary.drivers.custom.accounts import Accounts, SubscriptionRefused
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import Description
from canary.drivers.custom.room_ids import RoomIds
from canary.drivers.custom.templates import Values
from canary.events import Canary

KEPT_MIN_S = 300.0
"""Rooms are created again at most this often, because a description cannot delete them."""


class CreatedRooms:
    def __init__(self, description: Description, accounts: Accounts, ids: RoomIds) -> None:
        self.ids = ids
        self._steps = description.create
        self._accounts = accounts
        self._taken: dict[Room, Values] = {}
        self._forgotten_at = -inf
        self._lock = trio.Lock()

    async def values(self, canary: Canary, login: Values, room: Room) -> dict[str, Any]:
        """Return the placeholders of a room.

        The first canary that asks creates it. Raises AttachError and OwnFault.
        """
        if self._steps and room not in self._taken:
            async with self._lock:
                if room not in self._taken:
                    self._taken[room] = await self._create(canary, {**login, "room": room})
        return {"room": await self.ids.find(canary, room), **self._taken.get(room, {})}

    def forget(self) -> None:
        """Create the rooms again for the next session, because a restarted chat may have lost them."""
        if trio.current_time() >= self._forgotten_at + KEPT_MIN_S:
            self._forgotten_at = trio.current_time()
            self._taken.clear()

    async def _create(self, canary: Canary, values: Values) -> Values:
        results: dict[str, Any] = {}
        for step in self._steps:
            # The room may exist. A later step then finds it.
            ignored = () if step.take else (SubscriptionRefused,)
            with suppress(*ignored):
                results |= await self._accounts.attach(canary, step, {**values, **results})
        return results
