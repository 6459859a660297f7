"""Sends, receives and looks up heartbeats on Matrix."""

import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any
from urllib.parse import quote

import httpx
import msgspec
from msgspec.structs import replace

from canary import wire
from canary.config import Shard
from canary.drivers import (
    Accepted,
    AttachError,
    Found,
    LookFailed,
    LookImpossible,
    Receipt,
    RemoteRoomError,
    SendRefused,
    SessionEnded,
    Unauthorized,
    WrongProtocol,
)
from canary.drivers.authors import FirstAuthors, regions_of
from canary.drivers.calls import CALL_S, Calls, decode_acknowledgement
from canary.drivers.channels import ask_each, channel_of
from canary.drivers.codes import code_of
from canary.drivers.logins import LoginPolicy, TooManyLogins
from canary.drivers.matrix.account_names import listed_users
from canary.drivers.matrix.address import find_homeserver
from canary.drivers.matrix.admission import KEEPER, RoomPlan
from canary.drivers.matrix.errors import CHAT, problem_of
from canary.drivers.matrix.federation.keys import PAIRS
from canary.drivers.matrix.federation.pairs import COPY_OF, node_of_sender, room_between, rooms_of_node
from canary.drivers.matrix.homeserver import Account, MatrixEvent, NewEvents, unique_ms
from canary.drivers.matrix.limits import EVENTS, Allowance
from canary.drivers.matrix.login import DEVICE, Devices
from canary.drivers.matrix.probes import MatrixProbes
from canary.drivers.matrix.purge import purge_rooms
from canary.drivers.matrix.rooms import at_once, in_turn
from canary.drivers.net.tracing import default_span, stage
from canary.drivers.node_names import answered_by
from canary.drivers.people import HeartbeatRooms
from canary.drivers.polls import PolledNodes
from canary.drivers.silence import answer_or_silence
from canary.drivers.text import clean_name
from canary.drivers.tokens import IssuedTokens
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Stamp, sender_of

FEW_ROOMS = 2
"""Without probes, so many rooms are simply joined at each start.

More need `Rooms`, which keeps within the rate limits.
"""
ACCEPTED_MAX = 4096
"""The number of heartbeats whose event id is kept: as many as the judges keep open."""
SEARCH_PAGE = 20
"""Messages in one page of a search.

It reads the messages of one sender, and the heartbeat is among the newest of them.
"""

States = dict[HeartbeatId, bool | None]
"""Whether each heartbeat is there. None: the answer does not prove it either way."""


class MatrixDriver(MatrixProbes):
    """The `canary.drivers.Driver` for the Matrix homeservers of one shard. Create it with `open_driver`."""

    reads_singly = True

    def __init__(
        self,
        shard: Shard,
        fleet: str,
        period_s: float,
        calls: Calls,
        issued: IssuedTokens | None = None,
        wall: Callable[[], float] = time.time,
        accepted_max: int = ACCEPTED_MAX,
        devices: Devices | None = None,
    ) -> None:
        # Heartbeats at a shorter period show that the operator has raised the limits.
        allowance = Allowance(shard.options["sessions"], wall, is_raised=period_s < EVENTS.interval_s)
        super().__init__(shard, self._logged_in, self._log_in_apart, allowance, wall)
        self._has_few_calls = len(shard.channels) <= FEW_ROOMS and not shard.listed_functions
        # Logins that an earlier command has used up are missing to the probes of a later one.
        self._counts_logins = bool(shard.functions or (shard.options["sessions"] and not allowance.is_raised))
        self._has_pairs = shard.options.get("rooms") == PAIRS
        self._issued = issued
        self._devices = devices
        self._policy = LoginPolicy(shard)
        self._fleet = fleet
        self._authors = FirstAuthors()
        self._period_s = period_s
        self._calls = calls
        self._accepted_max = accepted_max
        self._heartbeat_members: set[CanaryName] = set()
        self._elsewhere: dict[tuple[CanaryName, str], Account] = {}
        """With `users`: the accounts as they were last used at another configured address than their
        first.
        """
        self._addresses: dict[str, str] = {}
        """Configured address -> address of the homeserver there."""
        self._accepted: dict[tuple[HeartbeatId, str], str] = {}
        """Heartbeat and room -> the event id that the homeserver gave it."""

    @property
    def starts_slowly(self) -> bool:
        """True once a login has worked. A small homeserver needs seconds for each invitation and join."""
        return any(account.token for account in self._accounts.values())

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        """Create the users and rooms.

        Canaries whose server does not answer are skipped: `attach` prepares them later. Raises AttachError if
        no server answers, OwnFault if this machine could not connect, and Unauthorized or WrongProtocol if a
        server rejects a canary or is no homeserver.
        """
        self._heartbeat_members |= {canary.name for canary in canaries if canary.member}
        logged_in = await in_turn(canaries, self._logged_in)  # so that a new room can invite them all
        if self._has_pairs:
            # In the order of the nodes, because the first node of a pair creates its rooms.
            await in_turn(sorted(logged_in, key=lambda canary: canary.node), self._log_in_and_join)
        elif self._has_few_calls:
            await in_turn(logged_in, self._log_in_and_join)
        else:
            await at_once(logged_in, self._log_in_and_join)

    async def add_users(self, users: Sequence[Canary], creator: Canary) -> None:
        """Implement `canary.drivers.FurtherUsers`."""
        for user in users:
            await self._log_in_and_join(user)
            await self.close_user(user)

    async def remove_heartbeats(self, asker: Canary, before_wall: float, others: Sequence[str] = ()) -> None:
        """Implement `HeartbeatRemoval`, also for the messages of probes.

        It needs the shard's `admin_token`.
        """
        account = await self._logged_in(asker)
        accounts = list(self._accounts.values())
        rooms = {room for member in accounts for room in member.rooms.values()}
        for channel in others:
            if room := await account.find_room(channel, account.server):
                rooms.add(room)
        own = {member.name for member in accounts}
        await purge_rooms(account, sorted(rooms), own, before_wall, self._cleanup_pace)

    def heartbeat_rooms(self) -> HeartbeatRooms:
        return HeartbeatRooms(self._shard.channels, read_every_s=60.0, notifies=False)  # they are notices

    async def people(self, asker: Canary) -> Mapping[str, Sequence[str]]:
        """Implement `canary.drivers.people.RoomMembers`."""
        account, found = self._account(asker), {}
        own = {one.name for one in self._accounts.values()}
        listed = set(listed_users(self._shard))
        for channel, room in list(account.rooms.items()):
            users = {
                user: user[1:].partition(":")[0] for user in await account.members(room) if user not in own
            }
            found[channel] = [
                clean_name(user)
                for user, name in users.items()
                if not (regions_of(name) or name.startswith(KEEPER) or name in listed)
            ]
        return found

    async def close_user(self, user: Canary) -> None:
        await self._calls.close_idle(user)

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[MatrixSession]:
        account = await self._log_in_and_join(canary)
        if self._shard.users:
            account = await self._at_address_of(canary, account)
        with self._policy.limited(f"session of {canary.name}", canary.url), stage("subscribe"):
            first = await account.begin()  # the answer must contain every room
        if not canary.member:
            self._require_outside(account, first)
        connection = f"{clean_name(account.name)}/{next(self._sessions)}"
        yield MatrixSession(account, first, connection, self._fleet, self._authors)

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        with suppress(LookFailed):  # the send reports it
            await self._calls.connect_ahead(self._account(canary).canary, needed_at)

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        try:
            account = self._account(canary)
            rooms = self._rooms_to_send_in(account, heartbeat)
        except LookFailed as error:
            raise SendRefused(str(error)) from None
        content = _event_content(heartbeat, self._fleet, self._period_s)
        if len(rooms) == 1:
            return await self._send_in(account, rooms[0], heartbeat, content)

        async def send_copy(room: str) -> Accepted:
            marked = content if room == rooms[0] else {**content, COPY_OF: canary.node}
            return await self._send_in(account, room, heartbeat, marked)

        return max(await ask_each(rooms, send_copy), key=lambda accepted: accepted.at)

    async def _send_in(
        self, account: Account, room: str, heartbeat: Heartbeat, content: Mapping[str, Any]
    ) -> Accepted:
        path = f"/rooms/{quote(room)}/send/m.room.message/{quote(heartbeat.id)}"
        request = account.request("PUT", path, body=content)
        token = account.token
        with default_span(heartbeat.traceparent), self._cleanup_pace.timing(self._period_s):
            response, at = await self._calls.send(account.canary, request)
        node, build = account.node_of(response), account.build_of(response)
        with answered_by(node, build):
            if not response.is_success and (refused := await account.refused_sender(response, token, "send")):
                raise refused
            event_id = self._accepted[heartbeat.id, room] = _accepted_event_id(response)
        if len(self._accepted) > self._accepted_max:
            del self._accepted[next(iter(self._accepted))]
        account.refusing.note_accepted(node, "send")
        return Accepted(at, node, build, message_id=clean_name(event_id))

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        """Return which of these heartbeats the homeservers have stored.

        Raises LookFailed if there is no usable answer. A heartbeat is requested by the event id that it got
        when it was accepted. Without one, it is searched for among the messages of its sender. The asker's
        homeserver is asked first. If it lacks one that another homeserver accepted, that one is asked too: a
        heartbeat that it has is not lost, but stranded.
        """
        account = self._account(asker)
        states: States = {}
        at_origin: States = {}
        try:
            for room, asked in self._by_sender_and_room(account, heartbeats):
                if (origin := self._origin(account, asked[0])) is None:
                    await self._look_up(account, room, asked, states)
                    continue
                at_asker: States = {}
                await self._look_up(account, room, asked, at_asker)
                states |= {name: True for name, is_there in at_asker.items() if is_there}
                with suppress(LookFailed):  # that is no failure of the asker's homeserver
                    missing = [heartbeat for heartbeat in asked if heartbeat.id not in states]
                    await self._look_up(origin, room, missing, at_origin)
        except LookFailed:
            if not states and not at_origin:
                raise
        stranded = frozenset(name for name, is_there in at_origin.items() if is_there)
        return _found(heartbeats, states | at_origin, account.node, stranded)

    async def _look_up(
        self, account: Account, room: str, heartbeats: Sequence[Heartbeat], states: States
    ) -> None:
        # Adds each answer to `states` at once, so that a later failure does not lose it.
        for heartbeat in heartbeats:
            if (event_id := self._accepted.get((heartbeat.id, room))) is not None:
                states[heartbeat.id] = _is_there(await account.event(room, event_id))
        if others := [heartbeat for heartbeat in heartbeats if heartbeat.id not in states]:
            states |= await self._search(account, room, others)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        """Return which of these heartbeats a client gets when it reconnects.

        Raises LookFailed if there is no usable answer. `since_wall` is ignored, because Matrix takes a
        position in the event stream and no time. The request has the last position that was recorded before
        the oldest heartbeat.
        """
        account = self._account(asker)
        position = account.position_before(min(heartbeat.due_at for heartbeat in heartbeats))
        news = await account.news(position, unique_ms(), self._user_ids(heartbeats))
        by_room = {room: _RoomHeartbeats(events) for room, events in news.events.items()}
        states: States = {}
        for heartbeat in heartbeats:
            in_room = by_room.get(self._room_id(account, heartbeat), _RoomHeartbeats([]))
            states[heartbeat.id] = in_room.has(heartbeat)
        return _found(heartbeats, states, account.node)

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[wire.Recognised]:
        """Implement `canary.drivers.HeartbeatSearch` by reading all rooms backwards."""

        def is_far_enough(event: MatrixEvent) -> bool:
            return (beat := _heartbeat_in(event)) is not None and beat.due_ns < since_wall * 1e9

        account = self._account(asker)
        events = [
            event
            for room in account.rooms.values()
            for event in await account.read_back(room, (), is_far_enough, SEARCH_PAGE)
        ]
        messages = [message for event in events if (message := _message_in(event)) is not None]
        seen = [wire.recognise(message, self._fleet) for message in messages]
        by_id = {heartbeat.id: heartbeat for heartbeat in seen if heartbeat is not None}  # one of its copies
        return list(by_id.values())

    async def _search(self, account: Account, room: str, heartbeats: Sequence[Heartbeat]) -> States:
        oldest_ns = min(map(_due_ns, heartbeats))  # the search goes back from now to the oldest heartbeat

        def is_far_enough(event: MatrixEvent) -> bool:
            return (beat := _heartbeat_in(event)) is not None and beat.due_ns <= oldest_ns

        in_room = _RoomHeartbeats(
            await account.read_back(room, self._user_ids(heartbeats), is_far_enough, SEARCH_PAGE)
        )
        return {heartbeat.id: in_room.has(heartbeat) for heartbeat in heartbeats}

    async def _logged_in(self, canary: Canary) -> Account:
        account = await self._open_account(canary)
        if not account.token:
            with stage("login"):
                await account.log_in()
        return account

    async def _log_in_and_join(self, canary: Canary) -> Account:
        account = await self._logged_in(canary)
        if canary.member and self._has_pairs:
            await self._join_pairs(account)
        elif canary.member:
            await self._join_shared(account)
        return account

    async def _join_shared(self, account: Account) -> None:
        channels = [channel for channel in self._shard.channels if channel not in account.rooms]
        if not channels:
            return
        home = self._server_of_rooms(account)
        key = self._shard.channels[0]
        plans = [RoomPlan(channel, account, home, self._heartbeat_members, key) for channel in channels]
        with self._policy.limited(f"join of {account.canary.name}", account.canary.url):
            async with _joining_on(home, account, channels):
                if self._has_few_calls:
                    for plan in plans:
                        await self._admission.join(account, plan)
                        await self._admission.make_private(account, plan)
                    return
                await self._rooms.enter(account, plans[:1])  # the others may need the key room
                if plans[1:]:
                    await self._rooms.enter(account, plans[1:])

    async def _join_pairs(self, account: Account) -> None:
        node = account.canary.node
        key_rooms = rooms_of_node(self._shard, self._shard.channels[0], node)
        rooms = [
            (room, key.name)
            for channel in self._shard.channels
            for room, key in zip(rooms_of_node(self._shard, channel, node), key_rooms, strict=True)
        ]
        if all(room.name in account.rooms for room, _ in rooms):
            return
        with self._policy.limited(f"join of {account.canary.name}", account.canary.url):
            await account.recall_rooms([room.name for room, _ in rooms])
            # Its own rooms come first: the other nodes need them, also if this one cannot join the rest.
            for room, key in sorted(rooms, key=lambda pair: pair[0].creator != node):
                plan = RoomPlan(room.name, account, account.server, self._heartbeat_members, key)
                if room.name not in account.rooms:
                    home = account.server if room.creator == node else self._server_at(room.creator)
                    async with _joining_on(home, account, [room.name]):
                        await self._admission.join(account, plan._replace(home=home))
                if room.creator == node:
                    await self._admission.make_private(account, plan)

    def _server_at(self, node: str) -> str:
        for account in self._accounts.values():
            if account.canary.node == node and account.server:
                return account.server
        raise RemoteRoomError(
            f"the rooms with {node} cannot be joined until a test client has logged in there"
        )

    def _require_outside(self, outsider: Account, first: NewEvents) -> None:
        # Possible if the tokens come from the operator. Every heartbeat would look like a leak.
        if any(first.events.keys() & account.rooms.values() for account in self._accounts.values()):
            raise Unauthorized(
                f"{outsider.name} is a member of the test clients' rooms, and must be outside",
                f"give {outsider.canary.name} a user of its own",
            )

    async def _open_account(self, canary: Canary) -> Account:
        if canary.name in self._accounts:
            return self._accounts[canary.name]
        device = self._devices.of(canary.name) if self._devices else DEVICE
        return self._accounts.setdefault(canary.name, await self._new_account(canary, device))

    async def _log_in_apart(self, user: Canary) -> Account:
        # On Dendrite, a login on the usual device would end that of the agent which runs this user.
        account = await self._new_account(user, f"{DEVICE}-rooms")
        await account.log_in()
        return account

    async def _new_account(self, canary: Canary, device: str) -> Account:
        return Account(
            await self._at_homeserver(canary),
            self._calls,
            self._shard,
            issued=self._issued,
            policy=self._policy,
            allowance=self._allowance if self._counts_logins else None,
            device=device,
        )

    async def _at_homeserver(self, canary: Canary) -> Canary:
        if canary.url not in self._addresses:
            self._addresses[canary.url] = await find_homeserver(canary, self._calls)
        return replace(canary, url=self._addresses[canary.url])

    async def _at_address_of(self, canary: Canary, account: Account) -> Account:
        """Return the account with the address of `canary`.

        A second login there would use up the homeserver's limit.
        """
        there = await self._at_homeserver(canary)
        if there.url == account.canary.url:
            return account
        await account.renew_in_time()
        moved = self._elsewhere[canary.name, canary.url] = account.at(there)
        return moved

    def _server_of_rooms(self, account: Account) -> str:
        servers = {other.server for other in self._accounts.values() if other.server}
        if self._shard.options["home"] or len(servers) == 1:
            return self._shard.options["home"] or account.server
        raise Unauthorized(
            f"there are several homeservers: {', '.join(sorted(servers))}",
            f"name the one that keeps the rooms as `home` of shard `{self._shard.name}`",
        )

    def _account(self, canary: Canary) -> Account:
        if canary.name not in self._accounts:
            raise LookImpossible(f"{canary.name} has not logged in")
        return self._elsewhere.get((canary.name, canary.url)) or self._accounts[canary.name]

    def _room_id(self, account: Account, heartbeat: Heartbeat) -> str:
        """Return the room in which this account gets the heartbeat."""
        channel = channel_of(heartbeat, self._shard)
        if self._has_pairs:
            sender = node_of_sender(self._shard, heartbeat.sender)
            channel = room_between(self._shard, channel, sender, account.canary.node).name
        return _joined_room(account, channel)

    def _rooms_to_send_in(self, account: Account, heartbeat: Heartbeat) -> list[str]:
        channel = channel_of(heartbeat, self._shard)
        if not self._has_pairs:
            return [_joined_room(account, channel)]
        rooms = rooms_of_node(self._shard, channel, account.canary.node)
        return [_joined_room(account, room.name) for room in rooms]

    def _origin(self, asker: Account, heartbeat: Heartbeat) -> Account | None:
        """Return a member's account on the homeserver that accepted the heartbeat.

        None if that is the asker's, or is not known.
        """
        origin = self._accounts.get(heartbeat.sender)
        if origin is None and (node := node_of_sender(self._shard, heartbeat.sender)):
            # The sender runs in another agent.
            members = (
                account for account in self._accounts.values() if account.rooms and account.canary.member
            )
            origin = next((account for account in members if account.canary.node == node), None)
        return origin if origin is not None and origin.server != asker.server else None

    def _by_sender_and_room(
        self, asker: Account, heartbeats: Sequence[Heartbeat]
    ) -> Iterator[tuple[str, list[Heartbeat]]]:
        groups: dict[tuple[str, str], list[Heartbeat]] = {}
        for heartbeat in heartbeats:
            groups.setdefault((heartbeat.sender, heartbeat.shape.channel), []).append(heartbeat)
        for asked in groups.values():
            yield self._room_id(asker, asked[0]), asked

    def _user_ids(self, heartbeats: Iterable[Heartbeat]) -> list[str]:
        senders = {heartbeat.sender for heartbeat in heartbeats}
        known = [self._accounts[sender].name for sender in senders if sender in self._accounts]
        # An empty filter selects all users. It is needed if a sender is not one of this driver's, or may have
        # lent its heartbeat.
        return known if len(known) == len(senders) and not self._shard.users else []


@asynccontextmanager
async def _joining_on(home: str, account: Account, channels: Sequence[str]) -> AsyncIterator[None]:
    """Handle a failure of a block that joins rooms on the homeserver `home`, if it is not the account's.

    Such a join needs federation, even if the user is in the room already. In that case the failure is
    ignored, so that an agent can start while federation is broken. Otherwise RemoteRoomError is raised, or
    AttachError if the account's own homeserver fails too.
    """
    try:
        yield
    except AttachError as error:
        if home == account.server or isinstance(error, Unauthorized | WrongProtocol | TooManyLogins):
            raise
        await account.recall_rooms(channels)
        if not account.rooms.keys() >= set(channels):
            raise RemoteRoomError(
                f"{account.server} answers, but cannot join a room on {home}: {error}"
            ) from error


def _joined_room(account: Account, channel: str) -> str:
    if channel not in account.rooms:
        raise LookImpossible(f"{account.canary.name} is not in the room of {channel}")
    return account.rooms[channel]


class MatrixSession:
    """A `canary.drivers.Session` on Matrix: a place in the event stream that advances with each `/sync`."""

    def __init__(
        self,
        account: Account,
        first: NewEvents,
        connection: str,
        fleet: str,
        authors: FirstAuthors | None = None,
    ) -> None:
        self.node = first.node
        self._polls = PolledNodes(first.node)
        self.build = first.build
        self.connection = connection
        self.alive_at = first.at
        self._account = account
        self._position = first.position
        self._fleet = fleet
        self._authors = authors or FirstAuthors()
        self._receipts: deque[Receipt] = deque()

    def receipts(self) -> AsyncIterator[Receipt]:
        return self

    def __aiter__(self) -> MatrixSession:
        return self

    async def __anext__(self) -> Receipt:
        while not self._receipts:
            await self._poll()
        return self._receipts.popleft()

    async def _poll(self) -> None:
        poll = partial(self._account.poll, self._position)
        await self._polls.before_poll()
        try:
            news = await answer_or_silence(poll, CALL_S)
        except SessionEnded as ending:
            if (code := code_of(ending)) is not None and code.status:
                await self._polls.answered_by(self._account.polled_node)
            raise
        if news is None:
            return
        self._position, self.alive_at = news.position, news.at
        for event in chain.from_iterable(news.events.values()):
            message = _message_in(event)
            if message is None or self._is_further_copy(event):
                continue
            seen = wire.recognise(message, self._fleet)
            if seen is not None and not self._authors.is_copy(seen, str(event.sender)):
                self._receipts.append(Receipt(seen.id, news.at, Stamp.USER, seen.intact, "", seen.body))
        await self._polls.answered_by(news.node)

    def _is_further_copy(self, event: MatrixEvent) -> bool:
        canary = self._account.canary
        return bool(canary.member and event.content.get(COPY_OF) == canary.node)


class _Sent(msgspec.Struct):
    event_id: str


def _accepted_event_id(response: httpx.Response) -> str:
    return decode_acknowledgement(response, _Sent, CHAT, lambda response: problem_of(response).text).event_id


# --- a heartbeat inside an event ----------------------------------------------------------------------------


def _event_content(heartbeat: Heartbeat, fleet: str, period_s: float) -> dict[str, Any]:
    message = wire.encode(heartbeat, fleet, period_s)
    # The homeserver chooses the event's id, so the heartbeat's id is in the custom field.
    beat = {"id": message["id"], **message[wire.FIELD]}
    # Clients show no notification for a notice.
    return {"msgtype": "m.notice", "body": message["text"], wire.FIELD: beat}


def _message_in(event: MatrixEvent) -> Mapping[str, Any] | None:
    content = event.content
    if not isinstance(content, dict) or not isinstance(content.get(wire.FIELD), dict):
        return None
    beat = dict(content[wire.FIELD])
    return {"id": beat.pop("id", None), "text": content.get("body"), wire.FIELD: beat}


@dataclass(frozen=True, slots=True)
class _DueHeartbeat:
    id: HeartbeatId
    sender: str
    due_ns: int


def _heartbeat_in(event: MatrixEvent) -> _DueHeartbeat | None:
    message = _message_in(event)
    if message is None:
        return None
    try:
        name = HeartbeatId(message["id"])
        _, sender, _ = name.split(".")
        return _DueHeartbeat(name, sender, int(message[wire.FIELD]["due_ns"]))
    except AttributeError, KeyError, TypeError, ValueError:
        return None  # not a heartbeat of this fleet


def _due_ns(heartbeat: Heartbeat) -> int:
    return round(heartbeat.due_wall * 1e9)  # rounded as `canary.wire` does


class _RoomHeartbeats:
    def __init__(self, events: Iterable[MatrixEvent]) -> None:
        self._there: set[HeartbeatId] = set()
        self._newest_ns: dict[str, int] = {}
        for beat in filter(None, map(_heartbeat_in, events)):
            self._there.add(beat.id)
            self._newest_ns[beat.sender] = max(beat.due_ns, self._newest_ns.get(beat.sender, 0))

    def has(self, heartbeat: Heartbeat) -> bool | None:
        if heartbeat.id in self._there:
            return True
        # It is absent only if a newer one of the same sender is there. Otherwise that cannot be known.
        return False if _due_ns(heartbeat) < self._newest_ns.get(sender_of(heartbeat.id), 0) else None


def _is_there(event: MatrixEvent | None) -> bool:
    if event is not None and _heartbeat_in(event) is None:
        raise LookFailed("the event exists, but does not contain the heartbeat")
    return event is not None


def _found(
    heartbeats: Iterable[Heartbeat], states: States, node: str, stranded: frozenset[HeartbeatId] = frozenset()
) -> Found:
    return Found(
        ids=frozenset(heartbeat.id for heartbeat in heartbeats if states.get(heartbeat.id)),
        node=node,
        unknown=frozenset(heartbeat.id for heartbeat in heartbeats if states.get(heartbeat.id) is None),
        stranded=stranded,
    )
