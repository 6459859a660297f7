"""Deletes the old messages of canary's rooms with Synapse's admin API.

A purge deletes the messages of all users of a room. So it stops at the first message of a user who is no
canary. It never deletes state events, such as joins.

A purge is one transaction, during which a Synapse on SQLite serves no user. So each deletes few messages.
Messages are also read singly: for each one that it returns, that server may search the whole room for edits.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from email.utils import parsedate_to_datetime
from urllib.parse import quote

import msgspec
import trio

from canary import wire
from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.authors import is_by_canary, regions_of
from canary.drivers.cleanup_pace import CleanupPace, StepSize
from canary.drivers.matrix.cleanup import as_admin
from canary.drivers.matrix.homeserver import Account
from canary.drivers.matrix.requests import send
from canary.drivers.matrix.signals import at_path
from canary.drivers.probes import FIELD
from canary.drivers.text import clean_name

PURGE_MAX_S = 600.0
STATUS_AFTER_S = 0.05
"""The shortest pause between two requests for the status of a purge. It grows with the purge's duration."""
POSITION = re.compile(r"t(?P<depth>\d{1,16})(?P<rest>-.+)")
"""Synapse's form of a position in a room. Each event is one deeper than the one before it."""
CHECKED_MAX = 1000
"""The most events that are read to find out who wrote in a room."""


class _PurgeEvent(msgspec.Struct):
    event_id: str
    sender: str
    origin_server_ts: int
    content: dict[str, object]
    state_key: str | None = None
    unsigned: dict[str, object] = {}


class _PurgePage(msgspec.Struct):
    chunk: list[_PurgeEvent]
    end: str = ""


class _Purge(msgspec.Struct):
    purge_id: str


class _Progress(msgspec.Struct):
    status: str


async def purge_rooms(
    account: Account, rooms: Iterable[str], own: Collection[str], before_wall: float, pace: CleanupPace
) -> None:
    """Delete the canaries' messages from before a Unix time, in one room after the other.

    `own` are the user ids of this agent. Raises DriverError if some messages remain.
    """
    before_ms = int(await _by_server_clock(account, before_wall) * 1000)
    problems = []
    for room in rooms:
        try:
            await _PurgedRoom(account, room, pace).purge_own(own, before_ms)
        except SendRefused as error:
            problems.append(f"room {room}: {error}")
    if problems:
        raise SendRefused(problems[0])


async def _by_server_clock(account: Account, before_wall: float) -> float:
    # If this machine's clock is ahead, heartbeats that still wait for their lookup would count as old.
    answer = await send(account, as_admin(account, "GET", "/v1/server_version"))
    with suppress(KeyError, ValueError):
        server_wall = parsedate_to_datetime(answer.response.headers["date"]).timestamp()
        return min(before_wall, server_wall - (account.shard.keep_heartbeats_s or 0))
    return before_wall


class _PurgedRoom:
    """Reads and purges one room, the oldest events first."""

    def __init__(self, account: Account, room: str, pace: CleanupPace) -> None:
        self._account = account
        self._room = room
        self._pace = pace

    async def purge_own(self, own: Collection[str], before_ms: int) -> None:
        foreign, end = await self._first_foreign_message(own)
        await self._purge_whole_steps(end, before_ms)
        async with self._pace.deleting():  # less than one step is left
            if foreign is None or foreign.origin_server_ts > before_ms:
                await _purge(self._account, self._room, purge_up_to_ts=before_ms)
                return
            await _purge(self._account, self._room, purge_up_to_event_id=foreign.event_id)
        author = clean_name(foreign.sender)
        raise SendRefused(f"{author} wrote in it, and all later messages stay until you purge its history")

    async def _purge_whole_steps(self, end: str, before_ms: int) -> None:
        size, page = StepSize(), await self._page("", end, {})
        while page.end:
            page = await self._page(_further(page.end, size.messages), end, {})
            if not page.chunk or page.chunk[0].origin_server_ts > before_ms:
                return
            async with self._pace.deleting(size):
                await _purge(self._account, self._room, purge_up_to_event_id=page.chunk[0].event_id)

    async def _first_foreign_message(self, own: Collection[str]) -> tuple[_PurgeEvent | None, str]:
        """Return the oldest message of a user who is no canary, if any, and the position after it."""
        canaries, position = set[str](), ""
        for _ in range(CHECKED_MAX):
            # The server leaves out the canaries that were seen so far.
            wanted = {"not_senders": sorted(canaries), "not_types": ["m.room.member", "m.room.redaction"]}
            page = await self._page(position, "", wanted)
            for event in page.chunk:
                if event.sender in own or self._is_from_canary(event):
                    canaries.add(event.sender)
                elif event.state_key is None and not self._is_deleted_probe(event):
                    return event, page.end
            if not (position := page.end):
                return None, ""
        raise SendRefused("it has too many events of other users to check who wrote in it")

    async def _page(self, start: str, end: str, wanted: Mapping[str, list[str]]) -> _PurgePage:
        call = as_admin(self._account, "GET", f"/v1/rooms/{quote(self._room, safe='')}/messages")
        query = {"dir": "f", "limit": "1", "filter": msgspec.json.encode(wanted).decode()}
        query |= {key: position for key, position in (("from", start), ("to", end)) if position}
        async with self._pace.reading():
            return (await send(self._account, replace(call, query=query))).decoded(_PurgePage)

    def _is_from_canary(self, event: _PurgeEvent) -> bool:
        """Recognise a canary that this agent does not run: one of a check, or with an earlier name."""
        author, content = self._local_author(event), event.content
        if self._account.shard.region in regions_of(author):
            return wire.FIELD in content or FIELD in content
        return is_by_canary(author, at_path(content, wire.FIELD, "id") or content.get(FIELD))

    def _is_deleted_probe(self, event: _PurgeEvent) -> bool:
        return "redacted_because" in event.unsigned and bool(regions_of(self._local_author(event)))

    def _local_author(self, event: _PurgeEvent) -> str:
        """Return the sender's name without the server. Empty for a user of another homeserver."""
        author, _, server = event.sender.removeprefix("@").partition(":")
        return author if server == self._account.server else ""


def _further(position: str, events: int) -> str:
    """Return the position so many events later. The API has no other way to skip them unread."""
    if (parts := POSITION.fullmatch(position)) is None:
        raise SendRefused("canary cannot purge in small steps on this version of Synapse; update canary")
    return f"t{int(parts['depth']) + events}{parts['rest']}"


async def _purge(account: Account, room: str, **up_to: int | str) -> None:
    call = as_admin(account, "POST", f"/v1/purge_history/{quote(room, safe='')}")
    answer = await send(account, replace(call, body={"delete_local_events": True, **up_to}), allowed=[404])
    if not answer.response.is_success:  # no event is so old, or another agent has purged it
        return
    call = as_admin(account, "GET", f"/v1/purge_history_status/{quote(answer.decoded(_Purge).purge_id)}")
    status = "active"
    with trio.move_on_after(PURGE_MAX_S):
        while status == "active":
            await trio.sleep(max(STATUS_AFTER_S, (trio.current_time() - answer.at) / 5))
            status = (await send(account, call)).decoded(_Progress).status
    if status == "active":  # further purges would add to the load of the database
        raise SendUnanswered(f"the purge of room {room} has not ended after {PURGE_MAX_S:g} s")
    if status != "complete":
        raise SendRefused("its purge failed; the homeserver's log has the reason")
