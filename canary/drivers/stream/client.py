"""What heartbeats and probes both need of Stream Chat: users, channels, and websockets that watch them."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any
from urllib.parse import urlencode

import msgspec
import trio
from msgspec import structs
from websockets.exceptions import ConnectionClosed

from canary.config import Shard
from canary.drivers import AttachError, DriverError, WrongProtocol
from canary.drivers.calls import JUNK
from canary.drivers.lenient_json import read_json
from canary.drivers.logins.refusals import connects_elsewhere
from canary.drivers.net.tracing import stage
from canary.drivers.network import AGENT, Network, through_first
from canary.drivers.node_names import named_build, named_node
from canary.drivers.stream.answers import ChannelState, ChannelStates
from canary.drivers.stream.api import (
    CHAT,
    WRONG_SIGNATURE,
    Api,
    ApiCall,
    Error,
    ProxyRefused,
    StreamErrorResponse,
    TokenRefused,
    batches,
    channel_path,
    post,
    problem_in,
    refusal,
    refused_attach,
)
from canary.drivers.stream.pacing import PacedEndpoint
from canary.drivers.stream.session import CheckedSession
from canary.drivers.web.handshake import open_shard_websocket
from canary.drivers.websocket import DatedConnection, ended_at_login, logging_in
from canary.events import Canary

NAMES_MAX = 100
"""The maximum number of users in one upsert, and of members added to a channel at once, as documented by
Stream.
"""
QUERIED_USERS_MAX = 30
"""So many users are asked for at once. Their names are a part of the URL, which proxies limit to 8 kB."""
CHANNELS_MAX = 30
"""The maximum number of channels in one query of channels, as documented by Stream."""
FEW_CHANNELS = 2
"""So many channels are asked for one by one, and more in one query: a user may make only 60 calls of a kind
in a minute.
"""
UPDATE_EVERY_S = 0.2
"""The time between two changes of members when many channels are prepared.

The whole application may make 10 in a second.
"""
NO_MESSAGES, ONE_MEMBER = {"message_limit": 0}, {"member_limit": 1}
"""Options of a query of channels.

Without them, each channel in the answer has 25 messages and 100 members, as documented by Stream.
"""


class _LoginError(Error):
    status: int = msgspec.field(default=401, name="StatusCode")


class Hello(msgspec.Struct):
    """The first frame of a websocket."""

    connection_id: str = ""
    created_at: Any = None
    error: _LoginError | None = None
    node: Any = None
    """Replaced by the name that the shard's `node_from` finds in this frame or in the handshake."""
    build: Any = None
    """The same for `build_from`."""


class _KnownUser(msgspec.Struct):
    id: str
    teams: list[str] | None = None


class _KnownUsers(msgspec.Struct):
    users: list[_KnownUser] = []


class StreamClient:
    """Prepares and connects the users of one shard."""

    def __init__(self, shard: Shard, network: Network, api: Api) -> None:
        self._shard = shard
        self._network = network
        self._api = api

    async def prepare(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        """Create the missing users and channels, and add the missing members.

        The first member of a channel is its owner. Raises as `Driver.prepare` does.
        """
        names = {channel: [member.name for member in members] for channel, members in channels.items()}

        async def prepare_through(door: Canary) -> None:
            with self._api.logins.token(f"preparation by {door.name}", door.url):
                await self._prepare(users, names, door)

        await through_first(users, prepare_through)

    async def add_members(self, users: Sequence[Canary], creator: Canary, channels: Sequence[str]) -> None:
        """Create the missing users, and add them to channels that `creator` has prepared.

        Raises as `Driver.prepare` does.
        """
        door, members = users[0], [creator.name, *(user.name for user in users)]
        with self._api.logins.token(f"preparation by {door.name}", door.url):
            # Without the server's token each user must connect, and they do that one by one.
            for group in [users] if self._api.is_server else [[user] for user in users]:
                await self._create_users(group, door)
            await self._prepare_many(dict.fromkeys(channels, members), door)

    async def _prepare(
        self, users: Sequence[Canary], channels: Mapping[str, Sequence[str]], door: Canary
    ) -> None:
        await self._create_users(users, door)
        if len(channels) > FEW_CHANNELS:
            await self._prepare_many(channels, door)
            return
        for channel, members in channels.items():
            query = {"data": self._new_channel(members), "state": False, "watch": False}
            await self._api.attach(door, post(f"{channel_path(channel)}/query", query, self._owner(members)))
            # A query does not add members to a channel that already exists.
            await self._add(door, self._owner(members), channel, members)

    async def _prepare_many(self, channels: Mapping[str, Sequence[str]], door: Canary) -> None:
        known: dict[str, ChannelState] = {}
        for owner in dict.fromkeys(self._owner(members) for members in channels.values()):
            owned = [channel for channel, members in channels.items() if self._owner(members) == owner]
            known |= await self._query(door, owner, owned, {"state": True, "watch": False} | NO_MESSAGES)
        for channel, members in channels.items():
            owner = self._owner(members)
            if channel not in known:
                data = self._new_channel(members) | {"members": as_members(members[:NAMES_MAX])}
                query = post(
                    f"{channel_path(channel)}/query", {"data": data, "state": True, "watch": False}, owner
                )
                known[channel] = await self._api.attach_reading(door, query, ChannelState)
            present = known[channel].member_ids
            if missing := [name for name in members if name not in present]:
                await self._add(door, owner, channel, missing)
                await trio.sleep(UPDATE_EVERY_S)

    def _owner(self, members: Sequence[str]) -> str:
        # Without the server's token the first member creates a channel, and may then add members to it.
        return "" if self._api.is_server else members[0]

    def _new_channel(self, members: Sequence[str]) -> dict[str, Any]:
        return ({"created_by_id": members[0]} if self._api.is_server else {}) | team_of(self._shard)

    async def _add(self, door: Canary, owner: str, channel: str, members: Sequence[str]) -> None:
        for batch in batches(members, NAMES_MAX):
            await self._api.pacer.wait_turn(PacedEndpoint.UPDATE_CHANNEL)
            await self._api.attach(
                door, post(channel_path(channel), {"add_members": as_members(batch)}, owner)
            )

    async def _query(
        self,
        canary: Canary,
        user: str,
        channels: Sequence[str],
        options: Mapping[str, Any],
        connection: str = "",
    ) -> dict[str, ChannelState]:
        """Return those of `channels` that exist."""
        states: dict[str, ChannelState] = {}
        for batch in batches(channels, CHANNELS_MAX):
            query = {**channels_query(batch), **options}
            answer = await self._api.attach_reading(
                canary, post("/channels", query, user, connection), ChannelStates
            )
            states |= {state.channel.cid: state for state in answer.channels}
        return states

    async def _create_users(self, users: Sequence[Canary], door: Canary) -> None:
        if not self._api.is_server:
            await self._connect_all(users, door)
            return
        team = self._shard.options.get("team")
        teams = {"teams": [team]} if team else {}
        # An upsert replaces a user, with the role that the operator may have given it.
        names = [user.name for user in users]
        known = await self._known_users(names, door)
        for batch in batches([name for name in names if name not in known], NAMES_MAX):
            await self._api.attach(
                door, post("/users", {"users": {name: {"id": name, **teams} for name in batch}})
            )
        outside_team = [name for name in known if team and team not in known[name]]
        for batch in batches(outside_team, NAMES_MAX):
            await self._update_users(
                door, [{"id": name, "set": {"teams": [*known[name], team]}} for name in batch]
            )

    async def _known_users(self, names: Sequence[str], door: Canary) -> dict[str, list[str]]:
        """Return the teams of those users that exist."""
        known: dict[str, list[str]] = {}
        for batch in batches(names, QUERIED_USERS_MAX):
            query = {"filter_conditions": {"id": {"$in": batch}}, "limit": len(batch)}
            call = ApiCall("GET", "/users", {"payload": msgspec.json.encode(query).decode()}, None)
            answer = await self._api.attach_reading_if_offered(door, call, _KnownUsers)
            if answer is None:
                break
            known |= {user.id: user.teams or [] for user in answer.users if user.id in batch}
        return known

    async def _update_users(self, door: Canary, updates: Sequence[Mapping[str, Any]]) -> None:
        await self._api.attach(door, ApiCall("PATCH", "/users", {}, lambda _: {"users": updates}))

    async def _connect_all(self, users: Sequence[Canary], door: Canary) -> None:
        # The chat creates a user who connects for the first time.
        errors: list[DriverError] = []

        async def connect(canary: Canary) -> None:
            try:
                async with self._websocket(canary, await self._api.user_token(canary.name)) as websocket:
                    await _receive_hello(websocket, canary.url, self._shard)
            except DriverError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for user in users:
                nursery.start_soon(connect, structs.replace(user, url=door.url))
        if errors:
            raise errors[0]

    @asynccontextmanager
    async def connect[T: CheckedSession](
        self,
        canary: Canary,
        channels: Sequence[str],
        make_session: Callable[[DatedConnection, Hello], T],
        presence: bool = False,
    ) -> AsyncIterator[T]:
        """Open a websocket that watches `channels`, and yield the session that `make_session` makes of it.

        With `presence` it also follows the presence of their members. Raises as `Driver.attach` does.
        """
        async with AsyncExitStack() as stack:
            opening = partial(self._open, stack, canary, channels, presence)
            with self._api.logins.token(canary.name, canary.url):
                token = await self._api.user_token(canary.name)
                try:
                    websocket, hello = await opening(token)
                except TokenRefused as refused:
                    self._api.renew_token(token, refused.stream_code)
                    websocket, hello = await opening(await self._api.user_token(canary.name))
                    again = partial(self._open, canary=canary, channels=(), presence=False, token=token)
                    if refused.stream_code == WRONG_SIGNATURE and await connects_elsewhere(canary, again):
                        raise
                except ProxyRefused:
                    if not await self._api.renew_for_proxy(canary.name, token):
                        raise
                    websocket, hello = await opening(await self._api.user_token(canary.name))
                    self._api.note_accepted(canary.name)
            session = make_session(websocket, hello)
            session.node, session.build = hello.node or session.node, hello.build or session.build
            yield session

    async def _open(
        self, stack: AsyncExitStack, canary: Canary, channels: Sequence[str], presence: bool, token: str
    ) -> tuple[DatedConnection, Hello]:
        async with AsyncExitStack() as opening:
            websocket = await opening.enter_async_context(self._websocket(canary, token))
            with stage("login"):
                hello = await _receive_hello(websocket, canary.url, self._shard)
            watch = {"watch": True, "state": False} | ({"presence": True} if presence else {})
            many = channels if len(channels) > FEW_CHANNELS else ()
            # Presence may be followed only for the members in the answer.
            limits = NO_MESSAGES if presence else NO_MESSAGES | ONE_MEMBER
            with stage("subscribe"):
                watched = await self._query(canary, canary.name, many, watch | limits, hello.connection_id)
                for channel in channels:
                    if channel not in watched:  # a query of channels may not yet know a new one
                        path = f"{channel_path(channel)}/query"
                        await self._api.attach(canary, post(path, watch, canary.name, hello.connection_id))
            stack.push_async_exit(opening.pop_all())
        return websocket, hello

    def _websocket(self, canary: Canary, token: str) -> AbstractAsyncContextManager[DatedConnection]:
        # The websocket is the same in both versions of the API.
        who = {"user_id": canary.name, "user_details": {"id": canary.name}}
        query = {
            "json": msgspec.json.encode(who).decode(),
            "api_key": self._shard.options["api_key"],
            "authorization": token,
            "stream-auth-type": "jwt",
            "X-Stream-Client": AGENT,
        }

        def refused(status: int, body: bytes) -> AttachError:
            return refused_attach(problem_in(status, body), f"{canary.url}/connect", self._shard)

        path = f"/connect?{urlencode(query)}"
        return open_shard_websocket(self._shard, self._network, canary.url, path, CHAT, refused)


def team_of(shard: Shard) -> dict[str, Any]:
    """Return the field that a new channel of a multi-tenant application must have."""
    return {"team": team} if (team := shard.options.get("team")) else {}


def as_members(names: Sequence[str]) -> list[dict[str, str]]:
    """Return user ids as a list of members in a request."""
    return [{"user_id": name} for name in names]


def channels_query(channels: Sequence[str]) -> dict[str, Any]:
    """Return the body of a query for up to `CHANNELS_MAX` channels."""
    query = {"filter_conditions": {"cid": {"$in": list(channels)}}}
    return query | {"limit": len(channels)} if len(channels) > FEW_CHANNELS else query


async def _receive_hello(websocket: DatedConnection, url: str, shard: Shard) -> Hello:
    try:
        with logging_in(url, "sent no hello"):
            data, _ = await websocket.receive()
        hello = read_json(data, Hello)
    except ConnectionClosed as error:
        raise ended_at_login(error, url) from error
    except JUNK:
        raise WrongProtocol(f"{url} opened a websocket, but its first frame is not Stream Chat's") from None
    if hello.error is not None:
        raise refusal(
            StreamErrorResponse(hello.error.status, hello.error.code, hello.error.message[:200]),
            f"{url}/connect",
            shard,
        )
    if not hello.connection_id:
        raise WrongProtocol(f"{url} opened a websocket, but its first frame has no `connection_id`")
    hello.node = named_node(shard.node_place, websocket.headers, data)
    hello.build = named_build(shard.build_place, websocket.headers, data)
    return hello
