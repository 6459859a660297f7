"""One canary's account on a Matrix homeserver: its rooms, their events, and calls of the client-server API.

Contains no heartbeats, and no logins: `canary.drivers.matrix.login` gets the access token.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any
from urllib.parse import quote

import httpx
import msgspec
import trio

from canary.config.records import NodeFrom
from canary.drivers import (
    AttachError,
    LoginExpired,
    LoginHeld,
    LookFailed,
    LookImpossible,
    OwnFault,
    SenderRefused,
    SessionEnded,
)
from canary.drivers.calls import decode_found, refused_lookup, waiting_up_to
from canary.drivers.codes import http_code
from canary.drivers.logins.refusals import RefusingNodes
from canary.drivers.matrix.errors import CHAT, RateLimited, decode_success, is_token_refused, problem_of
from canary.drivers.matrix.login import ANY_CALL, CLIENT, MatrixLogin
from canary.drivers.net.stopwatch import own_wait
from canary.drivers.node_names import named_build, named_node
from canary.drivers.text import clean_name
from canary.events import UNKNOWN, Canary

POLL_S = 2.0
"""How long the homeserver may hold back the answer to a `/sync` if there is no news.

The answer is also the sign of life without which a missing heartbeat does not count, so it must arrive well
within the pause allowance.
"""
POLL_PATIENCE_S = 110.0
"""How long matrix-js-sdk waits for the answer to a `/sync`."""
NEWS_MAX = 50
"""The maximum number of messages of a room in one `/sync` answer. The rest is read page by page."""
PAGE, PAGES_MAX = 100, 100
"""Messages in one page, and the maximum number of pages: together the traffic of a busy room in one hour."""
PAGE_WAIT_MAX_S = 1.0
"""A page is requested once more if a rate limit asks for no longer a wait.

Dendrite allows a user 20 pages in 0.5 s.
"""
READ_BYTES_MAX = 32 * 2**20
"""The maximum size of all pages of one search. A heartbeat has some 2 kB."""
POSITION_EVERY_S, POSITIONS_MAX = 1.0, 900
"""Positions in the event stream are kept for later lookups: one a second, for the last 15 minutes."""
KEEP_MS = 24 * 3600 * 1000
"""A homeserver with `retention` enabled deletes heartbeats after a day."""
RETENTION = {"type": "m.room.retention", "content": {"max_lifetime": KEEP_MS}}
REPEATED_S = 150.0
"""The timeout of two requests is the same only after this time.

Synapse repeats its answer to an identical request for two minutes.
"""
NO_ROOMS = '{"room":{"rooms":[]},"presence":{"types":[]},"account_data":{"types":[]}}'
"""The filter with which Synapse answers `/sync` without reading any room."""
CREATE_S = 15.0
"""The timeout for creating a room. The server stores each invitation before it answers."""
JOIN_S = 15.0
"""How long to wait for a room that others are joining: Synapse lets ten users join at once, then one a
second.
"""
LISTED_S, LISTED_EVERY_S = 5.0, 0.5
"""How long and how often to ask for a room that `/sync` omits.

Synapse lists a room of another homeserver only when it has all its state.
"""


class MatrixEvent(msgspec.Struct, frozen=True, gc=False):
    """An event in a Matrix room, such as a message.

    The fields are not validated: users can write anything in `content`, and one odd event must not hide the
    others.
    """

    content: Any = None
    type: Any = ""
    redacts: Any = None
    """Of a redaction in a room before version 11: the id of the redacted event.

    Later versions have it in `content`.
    """
    sender: Any = ""


class RoomState(msgspec.Struct):
    """A state event of a Matrix room."""

    type: str
    sender: str = ""
    state_key: str = ""
    content: dict[str, Any] = {}


class NotInvited(AttachError):
    """Raised when a room does not let a user join."""


@dataclass(frozen=True, slots=True)
class NewEvents:
    """New events in the Matrix rooms of an account, and the position from which the next request reads on."""

    position: str
    """The position after these events, from which the next call continues."""
    events: Mapping[str, Sequence[MatrixEvent]]
    """Room id -> its events, oldest first."""
    at: float
    """When the answer with these events arrived, in monotonic seconds."""
    build: str
    answer: bytes = b""
    """The JSON of the answer to `/sync`, which may have more than these events."""
    node: str = UNKNOWN


@dataclass(slots=True)
class Account(MatrixLogin):
    """The account of one canary on a homeserver: its login, its rooms and their events."""

    rooms: dict[str, str] = field(default_factory=dict)
    """Channel -> id of its room."""
    node: str = UNKNOWN
    """The node that gave the last answer."""
    _positions: deque[tuple[float, str]] = field(default_factory=lambda: deque(maxlen=POSITIONS_MAX))
    """Positions in the event stream, each with the monotonic time at which it was reached."""
    refusing: RefusingNodes = field(default_factory=RefusingNodes, kw_only=True)
    polled_node: str = UNKNOWN
    """The node that gave the last answer to a `/sync` for news, also if that was an error."""

    @property
    def server(self) -> str:
        """Return the name of the account's homeserver: `example.org` for the user `@canary:example.org`."""
        return self.name.partition(":")[2]

    def at(self, canary: Canary) -> Account:
        """Return a copy with the same token and rooms for another address of the homeserver.

        It renews the token only if it is refused.
        """
        return replace(self, canary=canary, _renew_at=inf, _positions=self._positions.copy())

    def request(
        self, method: str, path: str, query: Mapping[str, str] | None = None, body: Any = None
    ) -> httpx.Request:
        """Build a request to `path` of Matrix's client-server API, with the account's access token.

        `body` is sent as JSON.
        """
        headers = {"Authorization": f"Bearer {self.token}"}
        return self.calls.request(self.canary, method, CLIENT + path, query, headers, body)

    def node_of(self, response: httpx.Response) -> str:
        """Return the name of the server process that sent this answer, or `unknown`."""
        node_from = self.shard.node_from or NodeFrom("header", self.shard.options["node_header"])
        return named_node(node_from, response.headers, response.content) or self.canary.node or UNKNOWN

    def build_of(self, response: httpx.Response) -> str:
        """Return the build of the server process that sent this answer, or `unknown`."""
        if self.shard.build_from is None:
            return _synapse_version(response)
        return named_build(self.shard.build_from, response.headers, response.content) or UNKNOWN

    def _needs_new_token(self, response: httpx.Response, call: str = "") -> bool:
        """Return True if an answer refuses the token, and its node is not known to be at fault."""
        if not is_token_refused(response):
            return False
        return not self.refusing.blames(self.node_of(response), problem_of(response).text, call)

    # --- rooms: raises AttachError or OwnFault --------------------------------------------------------------

    async def join(
        self, channel: str, home: str, new_room: Callable[[], Awaitable[Mapping[str, Any]]] | None = None
    ) -> bool:
        """Join the room of a channel, and store its id in `rooms`. Return True if that has created it.

        The room's alias is `#CHANNEL:HOME`, with `-` for each colon in the channel. If it does not exist and
        `home` is the account's own homeserver, `new_room` returns the fields of `/createRoom`. Raises
        NotInvited, AttachError if the homeserver fails, and OwnFault if this machine could not connect.
        """
        alias = f"/join/{quote(f'#{_alias_name(channel)}:{home}')}"
        response, is_created = await self._change("POST", alias, {}), False
        if new_room and self.server == home and await self._is_unknown_room(response, channel):
            room = {"room_alias_name": _alias_name(channel), "visibility": "private", **await new_room()}
            with waiting_up_to(CREATE_S):
                response = await self._attach("POST", "/createRoom", body=room)
            is_created = problem_of(response).code != "M_ROOM_IN_USE"
            if not is_created:  # another agent has created it meanwhile
                response = await self._change("POST", alias, {})
        if not is_created and response.status_code == 403 and problem_of(response).code == "M_FORBIDDEN":
            raise NotInvited(problem_of(response).text, code=http_code(403))
        self.rooms[channel] = decode_success(response, _Room, self.shard).room_id
        return is_created

    async def invite(self, room: str, user_id: str) -> None:
        response = await self._change("POST", f"/rooms/{quote(room)}/invite", {"user_id": user_id})
        decode_success(response, dict, self.shard)

    async def is_public(self, room: str) -> bool:
        response = await self._attach("GET", f"/rooms/{quote(room)}/state/m.room.join_rules")
        if response.status_code == 404:
            return False
        return decode_success(response, dict, self.shard).get("join_rule") == "public"

    async def members(self, room: str) -> list[str]:
        response = await self._attach("GET", f"/rooms/{quote(room)}/joined_members")
        return list(decode_success(response, _Members, self.shard).joined)

    async def state(self, room: str) -> list[RoomState]:
        response = await self._attach("GET", f"/rooms/{quote(room)}/state")
        return decode_success(response, list[RoomState], self.shard)

    async def put_state(self, room: str, kind: str, content: Mapping[str, Any]) -> None:
        response = await self._change("PUT", f"/rooms/{quote(room)}/state/{kind}", content)
        decode_success(response, dict, self.shard)

    async def _is_unknown_room(self, joined: httpx.Response, channel: str) -> bool:
        if joined.status_code == 500:  # Dendrite's answer to an unknown alias
            return not await self.find_room(channel, self.server)
        return joined.status_code == 404

    async def recall_rooms(self, channels: Collection[str]) -> None:
        """Store in `rooms` those rooms of these channels that the user is in already.

        This needs no other homeserver.
        """
        by_alias = {f"#{_alias_name(channel)}": channel for channel in channels}
        for room in await self.joined_rooms():
            response = await self._attach("GET", f"/rooms/{quote(room)}/state/m.room.canonical_alias")
            if response.status_code == 404:
                continue
            alias = decode_success(response, _Alias, self.shard).alias or ""
            if channel := by_alias.get(alias.partition(":")[0]):
                self.rooms.setdefault(channel, room)

    async def find_room(self, channel: str, home: str) -> str:
        """Return the id of the room that `join` would join. Empty if it does not exist."""
        response = await self._attach("GET", f"/directory/room/{quote(f'#{_alias_name(channel)}:{home}')}")
        return "" if response.status_code == 404 else decode_success(response, _Room, self.shard).room_id

    async def joined_rooms(self) -> list[str]:
        return decode_success(
            await self._attach("GET", "/joined_rooms"), JoinedRooms, self.shard
        ).joined_rooms

    async def _change(self, method: str, path: str, body: Mapping[str, Any]) -> httpx.Response:
        """Make a call that stores an event. Repeat it after a short rate limit."""
        give_up_at = trio.current_time() + JOIN_S
        while True:
            response = await self._attach(method, path, body=body)
            problem = problem_of(response)
            if not problem.is_rate_limit or trio.current_time() + problem.again_s > give_up_at:
                return response
            with own_wait():
                await trio.sleep(problem.again_s)

    async def begin(self, is_brief: bool = False) -> NewEvents:
        """Return the newest position in the account's event stream, from which a new session reads.

        Everything that is sent from now on comes after it. The result names every room of the account,
        without events. With `is_brief` the rooms are listed by another call, because each takes the server
        milliseconds in a first `/sync`. Raises AttachError if the homeserver refuses or does not answer, or
        if the account is no longer in its rooms, and OwnFault if this machine could not connect.
        """
        expected = dict(self.rooms)  # it may join another one meanwhile
        give_up_at = trio.current_time() + LISTED_S
        while True:
            sync_filter = NO_ROOMS if is_brief else _sync_filter(1)
            query = {"timeout": unique_ms(), "filter": sync_filter, "set_presence": "offline"}
            response = await self._attach("GET", "/sync", query)
            at, answer = trio.current_time(), decode_success(response, _Sync, self.shard)
            joined = await self.joined_rooms() if is_brief else answer.rooms.join
            unlisted = {room: channel for channel, room in expected.items() if room not in joined}
            if not unlisted:
                break
            await self._require_member(unlisted, give_up_at)
            await trio.sleep(LISTED_EVERY_S)
        self._positions.append((at, answer.next_batch))
        node, build = self.node_of(response), self.build_of(response)
        if self.canary.is_balanced and node != UNKNOWN:
            node, build = await self._node_and_build_of_polls(answer.next_batch)
        return NewEvents(answer.next_batch, dict.fromkeys(joined, ()), at, build, node=node)

    async def _node_and_build_of_polls(self, since: str) -> tuple[str, str]:
        # Synapse's `docs/workers.md` advises other workers for a `/sync` without `since`.
        with trio.move_on_after(POLL_S), suppress(LookFailed):  # the first poll reports the failure
            news = await self.news(since, "0")
            return news.node, news.build
        return UNKNOWN, UNKNOWN

    async def _require_member(self, unlisted: Mapping[str, str], give_up_at: float) -> None:
        """Raise AttachError unless `/sync` may still list these rooms, given with their channels."""
        joined = await self.joined_rooms()
        for room, channel in unlisted.items():
            if room not in joined:
                self.rooms.clear()  # the next session joins them again
                raise AttachError(f"{self.name} is no longer in the room of {channel}")
            if trio.current_time() >= give_up_at:
                raise AttachError(
                    f"{self.name} has joined the room of {channel}, but `/sync` does not list it"
                )

    async def _attach(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        body: Mapping[str, Any] | None = None,
    ) -> httpx.Response:
        token = self.token
        response = await self.calls.attach(self.canary, self.request(method, path, query, body))
        if self._needs_new_token(response):
            await self.renew(token)
            response = await self.calls.attach(self.canary, self.request(method, path, query, body))
        if response.is_success:
            self.renewal.accepted(ANY_CALL)
            self.refusing.note_accepted(self.node_of(response))
        return response

    # --- reading events: raises LookFailed ------------------------------------------------------------------

    async def news(
        self, since: str, wait_ms: str, senders: Collection[str] = (), sync_filter: str = ""
    ) -> NewEvents:
        """Return the events in all rooms after the position `since`, and the position from which to read on.

        If there are none, the homeserver waits up to `wait_ms` for the first one. `senders` are the user ids
        whose messages are returned; empty for all. `sync_filter` replaces the filter that lets only messages
        pass. Raises LookFailed if there is no usable answer.
        """
        query = {
            "since": since,
            "timeout": wait_ms,
            "filter": sync_filter or _sync_filter(NEWS_MAX, senders),
            "set_presence": "offline",
        }
        response = await self._ask("/sync", query)
        at, answer = trio.current_time(), decode_found(response, _Sync, CHAT)
        if not self._positions or at >= self._positions[-1][0] + POSITION_EVERY_S:
            self._positions.append((at, answer.next_batch))
        events: dict[str, list[MatrixEvent]] = {}
        for room, joined in answer.rooms.join.items():
            timeline, gap = joined.timeline, list[MatrixEvent]()
            if timeline.limited:
                gap = await self.read_back(room, senders, start=timeline.prev_batch, end=since)
            events[room] = [*reversed(gap), *timeline.events]
        return NewEvents(
            answer.next_batch, events, at, self.build_of(response), response.content, self.node_of(response)
        )

    async def poll(self, since: str, sync_filter: str = "", wait_s: float = POLL_S) -> NewEvents | None:
        """Return the `news` for an open session, within `wait_s`.

        None after a short rate limit. Raises SessionEnded.
        """
        await self.renew_in_time()
        try:
            with waiting_up_to(POLL_PATIENCE_S):
                return await self.news(since, f"{wait_s * 1000:.0f}", sync_filter=sync_filter)
        except RateLimited as error:
            if error.again_s > POLL_S:
                raise SessionEnded(str(error)) from error
            await trio.sleep(error.again_s)
            return None
        except LoginHeld as error:
            raise LoginExpired(str(error)) from error
        except LookFailed as error:
            raise SessionEnded(str(error), violation=error.violation) from error

    async def whole_rooms(self, since: str, sync_filter: str) -> httpx.Response:
        """Return an answer to `/sync` that has every room, also those without events after `since`.

        Raises LookFailed.
        """
        query = {"since": since, "full_state": "true", "filter": sync_filter, "set_presence": "offline"}
        return await self._ask("/sync", query)

    @property
    def is_on_synapse(self) -> bool:
        """Whether the access token is one of Synapse or its authentication service.

        A proxy may hide the header `Server`.
        """
        return self.token.startswith(("syt_", "mct_", "mat_", "mpt_"))

    def position_before(self, at: float) -> str:
        """Return the last recorded position that was reached before the monotonic time `at`.

        Raises LookFailed if there is none. From this position, `news` returns all events after `at`.
        """
        for reached_at, position in reversed(self._positions):
            if reached_at <= at:
                return position
        raise LookImpossible("this test client has no position in the event stream from before the heartbeat")

    async def event(self, room: str, event_id: str) -> MatrixEvent | None:
        """Return the event with this id from a Matrix room, or None if the homeserver does not have it.

        Raises LookFailed if there is no usable answer.
        """
        response = await self._ask(f"/rooms/{quote(room)}/event/{quote(event_id)}", {}, allowed_status=404)
        return None if response.status_code == 404 else decode_found(response, MatrixEvent, CHAT)

    async def read_back(
        self,
        room: str,
        senders: Collection[str],
        is_far_enough: Callable[[MatrixEvent], bool] = lambda _: False,
        page: int = PAGE,
        start: str = "",
        end: str = "",
    ) -> list[MatrixEvent]:
        """Return messages of a Matrix room, newest first.

        Args:
            room: the room id.
            senders: user ids whose messages are returned; empty for all.
            is_far_enough: reading stops after a page with a message for which this function returns True.
            page: number of messages in each request.
            start: position to start from; by default the newest.
            end: position to stop at; by default the beginning of the room.

        Raises LookFailed if there is no usable answer, or if 100 pages or 32 MiB are not enough.
        """
        query = {"dir": "b", "limit": str(page), "filter": _encode(_message_filter(senders))}
        query |= {key: position for key, position in (("from", start), ("to", end)) if position}
        events: list[MatrixEvent] = []
        read_bytes = 0
        for _ in range(PAGES_MAX):
            response = await self._ask_for_page(room, query)
            read_bytes += len(response.content)
            if read_bytes > READ_BYTES_MAX:
                raise LookImpossible(f"there are more than {READ_BYTES_MAX >> 20} MiB of messages to search")
            answer = decode_found(response, _Page, CHAT)
            events += answer.chunk
            if not answer.end or any(map(is_far_enough, answer.chunk)):
                return events
            query["from"] = answer.end
        raise LookImpossible(f"there are more than {PAGES_MAX * page} messages to search")

    async def _ask_for_page(self, room: str, query: Mapping[str, str]) -> httpx.Response:
        path = f"/rooms/{quote(room)}/messages"
        try:
            return await self._ask(path, query)
        except RateLimited as limited:
            if limited.again_s > PAGE_WAIT_MAX_S:
                raise
            with own_wait():
                await trio.sleep(limited.again_s)
        return await self._ask(path, query)

    async def _ask(self, path: str, query: Mapping[str, str], allowed_status: int = 0) -> httpx.Response:
        token = self.token
        response = await self.calls.look(self.canary, self.request("GET", path, query))
        if self._needs_new_token(response):
            await self._renew_for_lookup(token)
            response = await self.calls.look(self.canary, self.request("GET", path, query))
        self.node = self.node_of(response)
        if path == "/sync":
            self.polled_node = self.node
        if response.is_success or response.status_code == allowed_status:
            self.renewal.accepted(ANY_CALL)
            self.refusing.note_accepted(self.node)
            return response
        problem = problem_of(response)
        if problem.is_rate_limit:
            raise RateLimited(problem.text, problem.again_s)
        raise refused_lookup(
            problem.status, problem.text, "let the test clients read the history of their rooms"
        )

    async def _renew_for_lookup(self, refused: str) -> None:
        try:
            await self.renew(refused)
        except (AttachError, OwnFault) as error:
            raise LookFailed(f"the access token of {self.name} is no longer valid: {error}") from error

    # --- a refused heartbeat --------------------------------------------------------------------------------

    async def refused_sender(
        self, response: httpx.Response, token: str, call: str = ""
    ) -> SenderRefused | None:
        """Return a SenderRefused if `response` refuses a heartbeat for a rate limit or an invalid token.

        Otherwise return None.
        `token` is the one with which the heartbeat was sent. If it is invalid, a new one is fetched for the
        next heartbeat. `call` is as in `RefusingNodes`.
        """
        problem = problem_of(response)
        if problem.is_rate_limit:
            return SenderRefused(problem.text, problem.again_s)
        if not self._needs_new_token(response, call):
            return None
        expired = f"the access token of {self.name} was no longer valid ({problem.text})"
        try:
            await self.renew(token)
        except LoginHeld as held:
            return held
        except (AttachError, OwnFault) as error:
            return SenderRefused(f"{expired}, and there is no new one: {error}")
        return SenderRefused(f"{expired}; the next heartbeat has a new one")


# --- filters and answers ------------------------------------------------------------------------------------


def unique_ms() -> str:
    """Return a timeout from 0 to 999 ms, as text, that makes a `/sync` request differ from recent ones.

    The server may answer an identical request with a copy of its previous answer. Use it only where the
    length of the timeout does not matter.
    """
    # Requests often follow each other after a whole number of seconds, so the milliseconds of the time would
    # repeat.
    return str(int(trio.current_time() / REPEATED_S * 1000) % 1000)


def _alias_name(channel: str) -> str:
    return channel.replace(":", "-")


def _message_filter(senders: Collection[str]) -> dict[str, Any]:
    return {"types": ["m.room.message"], **({"senders": sorted(senders)} if senders else {})}


def _sync_filter(messages_max: int, senders: Collection[str] = ()) -> str:
    nothing: dict[str, Any] = {"types": []}
    room = {
        "timeline": {**_message_filter(senders), "limit": messages_max},
        # The one state event that every room has. So the first answer names each room, even an empty one.
        "state": {"types": ["m.room.create"]},
        "ephemeral": nothing,
        "account_data": nothing,
    }
    return _encode({"room": room, "presence": nothing, "account_data": nothing})


def _encode(value: Mapping[str, Any]) -> str:
    return msgspec.json.encode(value).decode()


class _Timeline(msgspec.Struct, frozen=True, gc=False):
    events: list[MatrixEvent] = []
    limited: bool = False
    """True if there are more events, to be read from `prev_batch` backwards."""
    prev_batch: str = ""


class _Joined(msgspec.Struct, frozen=True, gc=False):
    timeline: _Timeline = _Timeline()


class _Rooms(msgspec.Struct, frozen=True, gc=False):
    join: dict[str, _Joined] = {}


class _Sync(msgspec.Struct, frozen=True, gc=False):
    next_batch: str
    rooms: _Rooms = _Rooms()


class _Page(msgspec.Struct):
    chunk: list[MatrixEvent]
    end: str = ""


class _Room(msgspec.Struct):
    room_id: str


class _Members(msgspec.Struct):
    joined: dict[str, msgspec.Raw]


class _Alias(msgspec.Struct):
    alias: str | None = None


class JoinedRooms(msgspec.Struct):
    joined_rooms: list[str]


def _synapse_version(response: httpx.Response) -> str:
    """Return the version of Synapse from the `Server` header.

    It is `unknown` if the header lacks it, as when a proxy puts its own name there.
    """
    server = str(response.headers.get("server", "")).partition(" ")[0]
    return clean_name(server) if server.startswith("Synapse/") else UNKNOWN
