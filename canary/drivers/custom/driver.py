"""Sends and looks up heartbeats on a described chat."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from math import inf
from urllib.parse import urlsplit

import trio
from msgspec import structs

from canary import wire
from canary.bounded import put_bounded
from canary.config import Shard
from canary.drivers import (
    Accepted,
    AttachError,
    DriverError,
    Found,
    LoginHeld,
    LookImpossible,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.channels import by_channel, channel_of
from canary.drivers.custom.access import try_access
from canary.drivers.custom.accounts import Accounts, SubscriptionRefused
from canary.drivers.custom.attaching import StepUnanswered
from canary.drivers.custom.clients import Clients
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import Description
from canary.drivers.custom.history import Page, page_of
from canary.drivers.custom.limits import speedup_within
from canary.drivers.custom.members import people_in
from canary.drivers.custom.messages import masked
from canary.drivers.custom.probes import CustomProbes
from canary.drivers.custom.removal import Removal
from canary.drivers.custom.session import CustomSession
from canary.drivers.exchanges import looking
from canary.drivers.network import Network, through_first
from canary.drivers.people import HeartbeatRooms
from canary.drivers.tags import encode_text, tag_chars
from canary.drivers.text import clean_name
from canary.events import UNKNOWN, Canary, Heartbeat, HeartbeatId, ReportingHeartbeat

REPORTING_BYTES_MAX = wire.LARGE_CHARS + 100
"""The report for other agents must not make a heartbeat longer than any that a check or a trial sends."""

DELAYS_MAX = 2000
"""The slow or unanswered heartbeats that are remembered: twice the highest `limit` of a history."""


class CustomDriver(CustomProbes):
    """Implements `canary.drivers.Driver`, `EarlyConnection`, `ProbeDriver` and further interfaces."""

    def __init__(self, shard: Shard, fleet: str, period_s: float, network: Network) -> None:
        self._shard, self._fleet, self._period_s = shard, fleet, period_s
        self._description: Description = shard.driver.description
        self._rooms = {
            channel: self._description.room_of(channel, at) for at, channel in enumerate(shard.channels)
        }
        if self._description.has_one_room:
            self._rooms = dict.fromkeys(shard.channels, self._rooms[shard.channels[0]])
        # A heartbeat to persons is several messages already.
        self.speedup_max = 1 if self._description.of_recipient else inf
        super().__init__(
            shard, self._description, Clients(shard, fleet, network, [*dict.fromkeys(self._rooms.values())])
        )
        self._accounts = self._clients.accounts
        self._members: dict[str, Canary] = {}
        """The canaries that have had a session in the rooms, by name."""
        self._delays_s: dict[HeartbeatId, float] = {}
        """How long each slow heartbeat waited for its acceptance. Infinite for those that have none."""
        self._removal = Removal(
            self._description, self._clients, fleet, period_s, shard.keep_heartbeats_s or 0.0
        )

    @property
    def accounts(self) -> Accounts:
        return self._accounts

    @property
    def overlap(self) -> bool | None:
        """Whether a user may have two sessions: `connect.overlap`, unless `prepare` has found otherwise."""
        return self._clients.overlap

    @property
    def serves_newest_session(self) -> bool:
        return self._clients.serves_newest_session

    async def aclose(self) -> None:
        await self._clients.aclose()

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        """Register the users, and open one session, so that a wrong secret or description is found early."""

        async def prepare_through(door: Canary) -> None:
            await self._clients.register(canaries, door.url)
            await self._try_session(structs.replace(canaries[0], url=door.url, sends=False))
            await self._clients.register(canaries, door.url)  # the trial may have called for second accounts

        self._require_room_for_tags(canaries)
        setup = self._shard.driver.setup
        try:
            await through_first(canaries, prepare_through)
            if setup or self._description.limit_header:
                limit = await try_access(self._description, self._clients, canaries)
                allowed = speedup_within(limit, len(self._shard.all_entries), self._period_s)
                self.speedup_max = min(self.speedup_max, allowed)
        except (Unauthorized, WrongProtocol) as error:
            if (advice := self._advice(error, canaries[0].url)) not in str(error):
                error.args = (f"{error}. {advice}",)
            self._clients.room_ids.forget_unlisted()
            raise

    def _advice(self, error: AttachError, url: str) -> str:
        """Return what the operator may have got wrong, in sentences that follow an error at the start."""
        advice: list[str] = []
        if isinstance(error, SubscriptionRefused):
            advice += self._clients.room_ids.unlisted.values()
        elif urlsplit(url).path:
            shown = masked(url, {"secret": self._shard.secret.reveal()}, ["secret"])
            advice.append(f"Each path is appended to {shown}, so that must not be the address of a page.")
        if isinstance(error, Unauthorized):
            advice.append(self._shard.driver.setup)
        return " ".join(filter(None, advice))

    def _require_room_for_tags(self, canaries: Sequence[Canary]) -> None:
        name, limit = max((canary.name for canary in canaries), key=len), self._description.text_max
        if limit is not None and limit < (needed := tag_chars(name, self._fleet, self._period_s)):
            raise WrongProtocol(
                f"`text_max` is {limit}, and a heartbeat of {name} needs {needed} characters; "
                "shorten the name of the fleet, the region or the node"
            )

    async def add_users(self, users: Sequence[Canary], creator: Canary) -> None:
        """Implement `canary.drivers.FurtherUsers`.

        Each user logs in, so that a missing account is not taken for a failing one.
        """
        if self.overlap is False:
            raise Unauthorized("the chat allows a user only one connection", "remove `users`")
        for user in users:
            await self._clients.register([user], user.url)
            async with self.attach(user):
                pass
            await self.close_user(user)

    async def close_user(self, user: Canary) -> None:
        await self._accounts.close_idle(user)

    async def _try_session(self, canary: Canary) -> None:
        try:
            async with self.attach(canary) as session:
                await self._clients.try_overlap(session)
        except Unauthorized, WrongProtocol, Unreachable:
            raise
        except StepUnanswered as silence:
            if silence.seems_refused:  # further attempts would hide the reason behind a rate limit or a lock
                raise silence.as_refusal() from None
        except AttachError, LoginHeld:
            # Otherwise the chat may be failing or limit logins, which the canaries then report.
            self._accounts.require_unrefused_password(canary)

    def attach(self, canary: Canary) -> AbstractAsyncContextManager[CustomSession]:
        if canary.member:
            self._members[canary.name] = canary
        return self._clients.attach(canary, self._clients.rooms)

    def heartbeat_rooms(self) -> HeartbeatRooms:
        names, members = [str(room) for room in self._clients.rooms], self._description.members
        if members is None:
            return HeartbeatRooms(names)
        return HeartbeatRooms(names, read_every_s=30.0, notifies=True, cost=members.cost)

    async def people(self, asker: Canary) -> Mapping[str, Sequence[str]]:
        """Implement `canary.drivers.people.RoomMembers`."""
        found, canaries = {}, list(self._members.values())
        for room in self._clients.rooms:
            with self._clients.without_secrets(), looking(asker):
                found[str(room)] = await people_in(self._description, self._clients, room, asker, canaries)
        return found

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        for step in self._description.send_steps:
            if step.method and not step.once:
                await self._accounts.connect_ahead(self._accounts.sender(canary), step, needed_at)
                return

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        is_longest = isinstance(heartbeat, ReportingHeartbeat) and heartbeat.shape.size == "large"
        text_max = self._description.text_max or (REPORTING_BYTES_MAX if is_longest else None)
        return await self.send_within(canary, heartbeat, text_max)

    async def send_within(self, canary: Canary, heartbeat: Heartbeat, text_max: int | None) -> Accepted:
        """Send a heartbeat as `send` does, with another limit than the description's `text_max`."""
        room, changes = self._rooms[channel_of(heartbeat, self._shard)], self._clients.deliveries.changes
        text = encode_text(heartbeat, self._fleet, self._period_s, text_max)
        known, sent_at = self._clients.deliveries.known, trio.current_time()
        known.add(heartbeat.id)
        changes.add_sent(heartbeat.id, text)
        put_bounded(self._delays_s, heartbeat.id, inf, DELAYS_MAX)
        try:
            with self._removal.pace.timing(self._period_s):
                accepted, values = await self._clients.send_text(canary, room, text, heartbeat.id)
        except DriverError:
            self._removal.send_failed(canary)
            raise
        self._delays_s.pop(heartbeat.id, None)
        if (delay_s := accepted.at - heartbeat.due_at) > self._period_s:
            put_bounded(self._delays_s, heartbeat.id, delay_s, DELAYS_MAX)
        if self._shard.keep_heartbeats_s:
            self._removal.send_accepted(canary, room, values, heartbeat.due_wall)
        known.passed_at = max(known.passed_at, sent_at)
        self._clients.deliveries.accepted_at[room] = sent_at
        self._clients.deliveries.accepted.append((heartbeat.id, room, sent_at))
        remark, message_id = changes.take_remark(), ""
        if any("target" in step.take for step in self._description.send_steps):
            message_id = clean_name(str(values.get("target", "")))
        return replace(accepted, remark=remark, message_id=message_id) if remark or message_id else accepted

    def expect_authors(self, canaries: Sequence[Canary]) -> None:
        self._removal.possible_authors = list(canaries)

    async def remove_heartbeats(self, asker: Canary, before_wall: float, others: Sequence[str] = ()) -> None:
        await self._removal.remove(before_wall)

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        found, unknown, pages = set(), set(), dict[tuple[str, Room], Page]()
        with self._clients.without_secrets(), looking(asker):
            for channel, asked in by_channel(heartbeats, self._shard):
                for heartbeat in asked:
                    reader, room = self._reader(asker, heartbeat), self._rooms[channel]
                    if (reader.name, room) not in pages:
                        pages[reader.name, room] = await self._page(reader, room)
                    page = pages[reader.name, room]
                    if any(seen.id == heartbeat.id for seen in page.heartbeats):
                        found.add(heartbeat.id)
                    elif heartbeat.due_wall <= page.since_wall:
                        unknown.add(heartbeat.id)
        nodes = {page.node for page in pages.values()}  # a load balancer may choose one for each room
        node = nodes.pop() if len(nodes) == 1 else clean_name(asker.node) or UNKNOWN
        return Found(frozenset(found), node, frozenset(unknown))

    def _reader(self, asker: Canary, heartbeat: Heartbeat) -> Canary:
        # Only the sender is certainly a part of a conversation that has a message to a person.
        return structs.replace(asker, name=heartbeat.sender) if self._description.of_recipient else asker

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        raise LookImpossible("a described chat has no replay")

    async def _page(self, asker: Canary, room: Room) -> Page:
        answer = await self._clients.read_history(asker, room)
        assert self._description.history is not None
        page = page_of(answer.messages, self._description.history, self._fleet, self._delays_s)
        return replace(page, node=answer.node)


class SearchingDriver(CustomDriver):
    """The driver of a chat with a history. Implements `canary.drivers.HeartbeatSearch` too."""

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[wire.Recognised]:
        with self._clients.without_secrets(), looking(asker):
            pages = [await self._page(asker, room) for room in dict.fromkeys(self._rooms.values())]
        return [seen for page in pages for seen in page.heartbeats]
