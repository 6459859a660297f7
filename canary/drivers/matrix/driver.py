"""Sends, receives and looks up heartbeats on Matrix."""

import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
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
    Found,
    LookFailed,
    LookImpossible,
    Receipt,
    SendRefused,
    Unauthorized,
)
from canary.drivers.calls import Calls, decode_acknowledgement
from canary.drivers.channels import channel_of
from canary.drivers.logins import LoginPolicy
from canary.drivers.matrix.address import find_homeserver
from canary.drivers.matrix.errors import CHAT, problem_of
from canary.drivers.matrix.homeserver import Account, MatrixEvent, NewEvents, build_of, unique_ms
from canary.drivers.matrix.limits import EVENTS, Allowance
from canary.drivers.matrix.probes import MatrixProbes
from canary.drivers.matrix.rooms import RoomPlan, at_once, in_turn
from canary.drivers.text import clean_name
from canary.drivers.tokens import IssuedTokens
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Stamp

FEW_ROOMS = 2
"""Without probes, so many rooms are simply joined at each start. More need `Rooms`, which keeps within the rate limits."""
ACCEPTED_MAX = 4096
"""The number of heartbeats whose event id is kept: as many as the judges keep open."""
SEARCH_PAGE = 20
"""Messages in one page of a search. It reads the messages of one sender, and the heartbeat is among the newest of them."""

States = dict[HeartbeatId, bool | None]
"""Whether each heartbeat is there. None: the answer does not prove it either way."""


class MatrixDriver(MatrixProbes):
    """The `canary.drivers.Driver` for the Matrix homeservers of one shard. Create it with `open_driver`."""

    def __init__(
        self,
        shard: Shard,
        fleet: str,
        period_s: float,
        calls: Calls,
        issued: IssuedTokens | None = None,
        wall: Callable[[], float] = time.time,
        accepted_max: int = ACCEPTED_MAX,
    ) -> None:
        # Heartbeats at a shorter period show that the operator has raised the limits.
        allowance = Allowance(shard.options["sessions"], wall, is_raised=period_s < EVENTS.interval_s)
        super().__init__(shard, self._logged_in, allowance, wall)
        self._has_few_calls = len(shard.channels) <= FEW_ROOMS and not shard.functions
        # Logins that an earlier command has used up are missing to the probes of a later one.
        self._counts_logins = bool(shard.functions or (shard.options["sessions"] and not allowance.is_raised))
        self._issued = issued
        self._policy = LoginPolicy(shard)
        self._fleet = fleet
        self._period_s = period_s
        self._calls = calls
        self._accepted_max = accepted_max
        self._accounts: dict[CanaryName, Account] = {}
        self._addresses: dict[str, str] = {}
        """Configured address -> address of the homeserver there."""
        self._accepted: dict[HeartbeatId, str] = {}
        """Heartbeat -> the event id that the homeserver gave it."""

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        """Create the users and rooms. Canaries whose server does not answer are skipped: `attach` prepares them later.

        Raises AttachError if no server answers, OwnFault if this machine could not connect, and Unauthorized or
        WrongProtocol if a server rejects a canary or is no homeserver.
        """
        if self._has_few_calls:
            await in_turn(canaries, self._log_in_and_join)
        else:
            await at_once(await in_turn(canaries, self._logged_in), self._log_in_and_join)

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator["MatrixSession"]:
        account = await self._log_in_and_join(canary)
        with self._policy.limited(f"session of {canary.name}", canary.url):
            first = await account.begin()  # the answer must contain every room
        if not canary.member:
            self._require_outside(account, first)
        connection = f"{clean_name(account.name)}/{next(self._sessions)}"
        yield MatrixSession(account, first, connection, self._fleet)

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        with suppress(LookFailed):  # the send reports it
            await self._calls.connect_ahead(self._account(canary).canary, needed_at)

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        try:
            account = self._account(canary)
            room = self._room_id(account, heartbeat)
        except LookFailed as error:
            raise SendRefused(str(error)) from None
        path = f"/rooms/{quote(room)}/send/m.room.message/{quote(heartbeat.id)}"
        request = account.request("PUT", path, body=_event_content(heartbeat, self._fleet, self._period_s))
        request.headers["traceparent"] = heartbeat.traceparent
        token = account.token
        response, at = await self._calls.send(canary, request)
        if not response.is_success and (refused := await account.refused_sender(response, token)):
            raise refused
        self._accepted[heartbeat.id] = _accepted_event_id(response)
        if len(self._accepted) > self._accepted_max:
            del self._accepted[next(iter(self._accepted))]
        return Accepted(at, account.node_of(response), build_of(response))

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        """Return which of these heartbeats the homeservers have stored. Raises LookFailed if there is no usable answer.

        A heartbeat is requested by the event id that it got when it was accepted. Without one, it is searched for among the
        messages of its sender. One that another homeserver accepted is looked up there, because it is not lost while it is
        on its way between the servers.
        """
        states: States = {}
        try:
            for account, room, asked in self._by_sender_and_room(asker, heartbeats):
                for heartbeat in asked:
                    if (event_id := self._accepted.get(heartbeat.id)) is not None:
                        states[heartbeat.id] = _is_there(await account.event(room, event_id))
                if others := [heartbeat for heartbeat in asked if heartbeat.id not in states]:
                    states |= await self._search(account, room, others)
        except LookFailed:
            if not states:
                raise
        return _found(heartbeats, states, self._account(asker).node)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        """Return which of these heartbeats a client gets when it reconnects. Raises LookFailed if there is no usable answer.

        `since_wall` is ignored, because Matrix takes a position in the event stream and no time. The request has the last
        position that was recorded before the oldest heartbeat.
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
        return [heartbeat for heartbeat in seen if heartbeat is not None]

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
            await account.log_in()
        return account

    async def _log_in_and_join(self, canary: Canary) -> Account:
        account = await self._logged_in(canary)
        channels = [channel for channel in self._shard.channels if channel not in account.rooms]
        if canary.member and channels:
            await self._join(account, channels)
        return account

    async def _join(self, account: Account, channels: Sequence[str]) -> None:
        home = self._server_of_rooms(account)
        with self._policy.limited(f"join of {account.canary.name}", account.canary.url):
            if self._has_few_calls:
                for channel in channels:
                    await account.join(channel, home)
            else:
                await self._rooms.enter(account, [RoomPlan(channel, account, home) for channel in channels])

    def _require_outside(self, outsider: Account, first: NewEvents) -> None:
        # Possible if the tokens come from the operator. Every heartbeat would look like a leak.
        if any(first.events.keys() & account.rooms.values() for account in self._accounts.values()):
            raise Unauthorized(
                f"{outsider.name} is a member of the canaries' rooms, and must be outside",
                f"give {outsider.canary.name} a user of its own",
            )

    async def _open_account(self, canary: Canary) -> Account:
        if canary.name in self._accounts:
            return self._accounts[canary.name]
        if canary.url not in self._addresses:
            self._addresses[canary.url] = await find_homeserver(canary, self._calls)
        there = replace(canary, url=self._addresses[canary.url])
        account = Account(
            there,
            self._calls,
            self._shard,
            issued=self._issued,
            policy=self._policy,
            allowance=self._allowance if self._counts_logins else None,
        )
        return self._accounts.setdefault(canary.name, account)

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
        return self._accounts[canary.name]

    def _room_id(self, account: Account, heartbeat: Heartbeat) -> str:
        channel = channel_of(heartbeat, self._shard)
        if channel not in account.rooms:
            raise LookImpossible(f"{account.canary.name} is not in the room of {channel}")
        return account.rooms[channel]

    def _by_sender_and_room(
        self, asker: Canary, heartbeats: Sequence[Heartbeat]
    ) -> Iterator[tuple[Account, str, list[Heartbeat]]]:
        groups: dict[tuple[str, str], list[Heartbeat]] = {}
        for heartbeat in heartbeats:
            groups.setdefault((heartbeat.sender, heartbeat.shape.channel), []).append(heartbeat)
        for asked in groups.values():
            account, sender = self._account(asker), self._accounts.get(asked[0].sender)
            witness = account if sender is None or sender.server == account.server else sender
            yield witness, self._room_id(witness, asked[0]), asked

    def _user_ids(self, heartbeats: Iterable[Heartbeat]) -> list[str]:
        senders = {heartbeat.sender for heartbeat in heartbeats}
        known = [self._accounts[sender].name for sender in senders if sender in self._accounts]
        # An empty filter selects all users. It is needed if a sender is not one of this driver's.
        return known if len(known) == len(senders) else []


class MatrixSession:
    """A `canary.drivers.Session` on Matrix: a position in the event stream that moves on with every `/sync`."""

    def __init__(self, account: Account, first: NewEvents, connection: str, fleet: str) -> None:
        self.node = account.node
        self.build = first.build
        self.connection = connection
        self.alive_at = first.at
        self._account = account
        self._position = first.position
        self._fleet = fleet
        self._receipts: deque[Receipt] = deque()

    def receipts(self) -> AsyncIterator[Receipt]:
        return self

    def __aiter__(self) -> "MatrixSession":
        return self

    async def __anext__(self) -> Receipt:
        while not self._receipts:
            await self._poll()
        return self._receipts.popleft()

    async def _poll(self) -> None:
        if (news := await self._account.poll(self._position)) is None:
            return
        self._position, self.alive_at = news.position, news.at
        for event in chain.from_iterable(news.events.values()):
            message = _message_in(event)
            if message is not None and (seen := wire.recognise(message, self._fleet)) is not None:
                self._receipts.append(Receipt(seen.id, news.at, Stamp.USER, seen.intact, "", seen.body))


class _Sent(msgspec.Struct):
    event_id: str


def _accepted_event_id(response: httpx.Response) -> str:
    return decode_acknowledgement(response, _Sent, CHAT, lambda response: problem_of(response).text).event_id


# --- a heartbeat inside an event -------------------------------------------------------------------------------------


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
    except (AttributeError, KeyError, TypeError, ValueError):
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
        return False if _due_ns(heartbeat) < self._newest_ns.get(heartbeat.sender, 0) else None


def _is_there(event: MatrixEvent | None) -> bool:
    if event is not None and _heartbeat_in(event) is None:
        raise LookFailed("the event exists, but does not contain the heartbeat")
    return event is not None


def _found(heartbeats: Iterable[Heartbeat], states: States, node: str) -> Found:
    return Found(
        ids=frozenset(heartbeat.id for heartbeat in heartbeats if states.get(heartbeat.id)),
        node=node,
        unknown=frozenset(heartbeat.id for heartbeat in heartbeats if states.get(heartbeat.id) is None),
    )
