"""Finds the id of a room that the operator gives by its name, with the step `room_list`."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from canary.config.table import suggestion
from canary.drivers.custom.accounts import Accounts, SubscriptionRefused
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import DescribedStep, RoomList
from canary.drivers.custom.history import list_in, read_list
from canary.drivers.custom.templates import Values, matches
from canary.drivers.lenient_json import pick
from canary.drivers.text import clean_name
from canary.events import Canary

ANSWER = "answer to room_list"
"""No description can give a placeholder this name."""


class RoomIds:
    """Keeps each id for the whole run, so that renaming a room interrupts nothing."""

    def __init__(self, room_list: RoomList | None, accounts: Accounts) -> None:
        self._list = room_list
        self._accounts = accounts
        self._ids: dict[Room, Room] = {}
        self.unlisted: dict[Room, str] = {}
        """The rooms that were not found, each with a sentence for the operator if there was a list."""

    async def find(self, canary: Canary, room: Room) -> Room:
        """Return the value of `{room}`, after the request of `room_list` if that is needed.

        Raises AttachError, LoginHeld and OwnFault. Without `id_pattern`, an unlisted room is taken as an id,
        because an account may have access without being a member.
        """
        if (room_list := self._list_for(room)) and room_list.rooms.step.method:
            login = await self._accounts.values(canary)
            self._search(room, await read_list(self._accounts, room_list.rooms, canary, login), room_list)
        return self._ids.get(room, room)

    async def find_by_frame(self, room: Room, run: Callable[[DescribedStep], Awaitable[Values]]) -> Room:
        """As `find`, if `room_list` is a frame. `run` sends it, and returns what it takes."""
        if (room_list := self._list_for(room)) and not room_list.rooms.step.method:
            results = await run(replace(room_list.rooms.step, take={ANSWER: "."}))
            self._search(room, list_in(results[ANSWER], room_list.rooms), room_list)
        return self._ids.get(room, room)

    def _list_for(self, room: Room) -> RoomList | None:
        """Return the list in which a room must be searched, or None if no search is needed."""
        if self._list is None or room in self._ids or room in self.unlisted:
            return None
        return None if matches(self._list.id_pattern, str(room)) else self._list

    def forget_unlisted(self) -> None:
        """Search again next time, because the operator may add the account to the room."""
        self.unlisted.clear()

    def _search(self, room: Room, listed: list[Any] | None, room_list: RoomList) -> None:
        wanted, names = str(room).casefold(), _names_by_id(listed or [], room_list)
        found = [room] if room in names else [room_id for room_id in names if wanted in names[room_id]]
        if len(found) > 1:
            raise SubscriptionRefused(f"the account is in {len(found)} rooms named `{room}`", "give the ID")
        if found:
            self._ids[room] = found[0]
            return
        similar = suggestion(wanted, (clean_name(name) for some in names.values() for name in some))
        if room_list.id_pattern:
            remedy = room_list.rooms.step.remedy or "give the ID"
            raise SubscriptionRefused(f"the account is in no room named `{room}`{similar}", remedy)
        advice = f"The account is in no room with the name or ID `{room}`{similar or '.'}"
        self.unlisted[room] = "" if listed is None else advice


def _names_by_id(rooms: list[Any], room_list: RoomList) -> dict[Room, set[str]]:
    return {
        room_id: {str(name).casefold() for path in room_list.names if (name := pick(room, path))}
        for room in rooms
        if isinstance(room_id := pick(room, room_list.id), str | int)
        and matches(room_list.id_pattern or "*", str(room_id))  # the list may have conversations with people
    }
