"""Removes the rooms and files of probes, as far as Matrix allows.

A user can only leave and forget a room, and cannot delete a file. With the shard's `admin_token`, Synapse's
admin API deletes both. Any user can copy the mark by which a sweep finds a room. So a room is deleted only if
the user created it and no other user wrote in it.
"""

from urllib.parse import quote

import msgspec

from canary.drivers.matrix.actions import FILE_NAME, MatrixRequest, in_room, media_path
from canary.drivers.matrix.functions import ADMIN_TOKEN
from canary.drivers.matrix.homeserver import Account
from canary.drivers.matrix.requests import send
from canary.drivers.probes import FIELD

ADMIN = "/_synapse/admin"

EVENTS_MAX = 100
"""The number of events that are read of a room before it is deleted.

The room of a probe has about a dozen.
"""


class _RoomEvent(msgspec.Struct):
    type: str
    sender: str
    state_key: str = ""


class _RoomEvents(msgspec.Struct):
    chunk: list[_RoomEvent]


class _File(msgspec.Struct):
    media_id: str
    created_ts: int
    upload_name: str | None = None


class _Files(msgspec.Struct):
    media: list[_File]


def has_admin(account: Account) -> bool:
    return ADMIN_TOKEN in account.shard.secrets


async def remove_room(account: Account, room: str) -> None:
    """Delete a room for all its members if there is an administrator.

    Else leave and forget it, which is one event of the user.
    """
    if has_admin(account):
        # 400: its deletion is under way.
        await send(account, as_admin(account, "DELETE", f"/v2/rooms/{quote(room, safe='')}"), allowed=[400])
    else:
        await send(account, MatrixRequest("POST", in_room(room, "leave"), {}))
        await send(account, MatrixRequest("POST", in_room(room, "forget"), {}, is_routed=True))


async def remove_file(account: Account, file: str) -> None:
    """Delete a file if there is an administrator."""
    if has_admin(account):
        await send(account, as_admin(account, "DELETE", f"/v1/media/{media_path(file)}"), allowed=[404])


async def old_rooms(account: Account, before_wall: float) -> list[str]:
    """Return the user's rooms that `CreateChannel` has created before a Unix time.

    `remove_room` may be called for them.
    """
    rooms = []
    for room in await account.joined_rooms():
        if room in account.rooms.values() or not await _has_old_mark(account, room, before_wall):
            continue
        # Without an administrator the user only leaves, which deletes nothing.
        if not has_admin(account) or await _is_only_author(account, room):
            rooms.append(room)
    return rooms


async def _has_old_mark(account: Account, room: str, before_wall: float) -> bool:
    creation = await send(account, MatrixRequest("GET", in_room(room, "state", "m.room.create")))
    created_wall = creation.decoded(dict).get(FIELD)
    return isinstance(created_wall, int) and created_wall < before_wall


async def _is_only_author(account: Account, room: str) -> bool:
    """Return True if the user has created the room, and other users have at most joined and left it."""
    call = MatrixRequest("GET", in_room(room, "messages"), query={"dir": "b", "limit": str(EVENTS_MAX)})
    events = (await send(account, call)).decoded(_RoomEvents).chunk
    # The creation is the first event, so a page that has it has all. Its `sender` is the creator in every
    # room version.
    creators = {event.sender for event in events if event.type == "m.room.create"}
    authors = {event.sender for event in events if event.type != "m.room.member"}
    return creators == authors == {account.name}


async def invited_to(account: Account, room: str) -> list[str]:
    """Return the users whom this user has invited to a room, and who have not answered.

    With an administrator the result is empty, because the deletion of the room ends its invitations.
    """
    if has_admin(account):
        return []
    call = MatrixRequest("GET", in_room(room, "members"), query={"membership": "invite"})
    invitations = (await send(account, call)).decoded(_RoomEvents).chunk
    return [invitation.state_key for invitation in invitations if invitation.sender == account.name]


async def old_files(account: Account, before_wall: float) -> list[str]:
    """Return up to 100 files that the user's probes uploaded before a Unix time.

    None are known without an administrator.
    """
    if not has_admin(account):
        return []
    call = as_admin(account, "GET", f"/v1/users/{quote(account.name, safe='')}/media")
    return [
        f"mxc://{account.server}/{file.media_id}"
        for file in (await send(account, call)).decoded(_Files).media
        if file.upload_name == FILE_NAME and file.created_ts < before_wall * 1000
    ]


def as_admin(account: Account, method: str, path: str) -> MatrixRequest:
    body: dict[str, str] | None = {} if method == "DELETE" else None
    return MatrixRequest(method, ADMIN + path, body, token=account.shard.secrets[ADMIN_TOKEN].reveal())
