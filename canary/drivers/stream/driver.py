"""Sends and looks up heartbeats on Stream Chat."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from math import ceil, inf
from typing import Any

import msgspec
import trio

from canary import wire
from canary.capabilities import Limits
from canary.config import Shard
from canary.drivers import (
    Accepted,
    Found,
)
from canary.drivers.authors import regions_of
from canary.drivers.calls import decode_acknowledgement, decode_found
from canary.drivers.channels import by_channel, channel_of
from canary.drivers.net.stopwatch import own_wait
from canary.drivers.net.tracing import default_span
from canary.drivers.network import Network
from canary.drivers.node_names import answered_by
from canary.drivers.people import HeartbeatRooms
from canary.drivers.stream.answers import ChannelStates, MessageAnswer
from canary.drivers.stream.api import (
    CHAT,
    ApiCall,
    BeyondReplay,
    Version,
    batches,
    build_of,
    channel_path,
    node_of,
    post,
    problem_of,
)
from canary.drivers.stream.cleanup import Truncation
from canary.drivers.stream.client import CHANNELS_MAX, FEW_CHANNELS, NO_MESSAGES, Hello, channels_query
from canary.drivers.stream.probes import StreamProbes
from canary.drivers.stream.session import (
    StreamSession,
    heartbeat_in,
    recogniser,
)
from canary.drivers.text import clean_name
from canary.drivers.websocket import (
    DatedConnection,
)
from canary.events import UNKNOWN, Canary, CanaryName, Heartbeat, HeartbeatId, Oracle

LIMITS = Limits(
    5,
    60,
    "Stream Chat: 5 live messages/s per client, 60 calls/min per user token and endpoint",
    sends_per_application_per_min=1000,
    calls_per_month=2_000_000,
    channels_per_call=30,
)


IDS_MAX = 50
"""The maximum number of messages in one read by id, as documented by Stream."""
FOUND_MAX = 300
"""The maximum number of messages of each channel in a query of channels, as documented by Stream."""
BURST = 8
"""The number of heartbeats that several senders may put into one of many channels at about the same time."""
READS_MAX = 3
"""The most channels of one lookup in which a user asks for missing heartbeats by id.

The agent asks again for the others.
"""
REPLAYED_MAX = 2000
"""The most events that `/sync` returns, according to Stream's SDKs."""


class StreamDriver(StreamProbes):
    """The `canary.drivers.Driver` for Stream Chat, with one websocket for each canary.

    Create it with `open_driver`.
    """

    def __init__(self, shard: Shard, fleet: str, period_s: float, network: Network) -> None:
        super().__init__(shard, network)
        self._fleet = fleet
        self._period_s = period_s
        self._recognise = recogniser(fleet)
        self._next_look_at: dict[tuple[CanaryName, Oracle | None], float] = {}
        """The time from which each canary may make the next lookup of a kind."""

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        members = [canary for canary in canaries if canary.member]
        await self._client.prepare(canaries, dict.fromkeys(self._shard.channels, members))

    async def add_users(self, users: Sequence[Canary], creator: Canary) -> None:
        """Implement `canary.drivers.FurtherUsers`."""
        await self._client.add_members(users, creator, self._shard.channels)

    def heartbeat_rooms(self) -> HeartbeatRooms:
        # The reads are rare, because Stream bills queries of channels separately.
        cost = "Each one counts as unread for them."
        return HeartbeatRooms(self._shard.channels, read_every_s=600.0, notifies=True, cost=cost)

    async def people(self, asker: Canary) -> Mapping[str, Sequence[str]]:
        """Implement `canary.drivers.people.RoomMembers` with the first 100 members of each channel."""
        found = {}
        for batch in batches(self._shard.channels, CHANNELS_MAX):
            await self._wait_turn_without_secret(asker, None)
            query = channels_query(batch) | {"state": True, "watch": False} | NO_MESSAGES
            response = await self._api.look(asker, post("/channels", query))
            for state in decode_found(response, ChannelStates, CHAT).channels:
                others = (name for name in state.member_ids if not regions_of(name))
                found[clean_name(state.channel.cid)] = [*map(clean_name, others)]
        return found

    async def close_user(self, user: Canary) -> None:
        await self._api.close_idle(user)

    def attach(self, canary: Canary) -> AbstractAsyncContextManager[StreamSession]:
        def session(websocket: DatedConnection, hello: Hello) -> StreamSession:
            return StreamSession(websocket, canary, hello.connection_id, self._fleet, self._recognise)

        # An outsider has a session after the hello: its websocket is then registered with the node, which is
        # enough to receive leaked messages.
        return self._client.connect(canary, self._shard.channels if canary.member else (), session)

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        await self._api.connect_ahead(canary, needed_at)

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        message = wire.encode(heartbeat, self._fleet, self._period_s)

        def body(version: Version) -> dict[str, Any]:
            return {"message": version.message(message), "skip_push": True, "skip_enrich_url": True}

        path = f"{channel_path(channel_of(heartbeat, self._shard))}/message"
        with default_span(heartbeat.traceparent), self._api.cleanup_pace.timing(self._period_s):
            response, at = await self._api.send(canary, ApiCall("POST", path, {}, body, canary.name))
        node, build = node_of(self._shard, canary, response), build_of(self._shard, response)
        with answered_by(node, build):
            sent = decode_acknowledgement(
                response, MessageAnswer, CHAT, lambda response: problem_of(response).text
            )
            sent.message.require_accepted(heartbeat.id, message["text"], response.status_code)
        return Accepted(at, node, build, self._api.remark(response))

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        found: set[HeartbeatId] = set()
        node, wanted = UNKNOWN, frozenset(heartbeat.id for heartbeat in heartbeats)
        channels = list(by_channel(heartbeats, self._shard))
        unknown: frozenset[HeartbeatId] = frozenset()
        if len(channels) > FEW_CHANNELS and not self._api.is_server:
            # A user has one read by id a second. So one query finds what is there, and a read by id confirms
            # an absence.
            since_wall = min(heartbeat.due_wall for heartbeat in heartbeats)
            newest, node = await self._newest(asker, [channel for channel, _ in channels], since_wall)
            found = {heartbeat.id for heartbeat in newest}
            missing = [heartbeat for heartbeat in heartbeats if heartbeat.id not in found]
            channels = list(by_channel(missing, self._shard))
            unknown = frozenset(heartbeat.id for _, asked in channels[READS_MAX:] for heartbeat in asked)
            del channels[READS_MAX:]
        for channel, asked in channels:
            for batch in batches([heartbeat.id for heartbeat in asked], IDS_MAX):
                await self._wait_turn_without_secret(asker, Oracle.STORED)
                # With the server's token if there is one, because no user is named.
                call = ApiCall("GET", f"{channel_path(channel)}/messages", {"ids": ",".join(batch)}, None)
                response = await self._api.look(asker, call)
                found |= {
                    HeartbeatId(message.id) for message in decode_found(response, _Messages, CHAT).messages
                }
                node = node_of(self._shard, asker, response)
        return Found(wanted & found, node, unknown)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        await self._wait_turn(asker, Oracle.REPLAYED)
        channels = [channel for channel, _ in by_channel(heartbeats, self._shard)]

        def body(version: Version) -> dict[str, Any]:
            return {"channel_cids": channels, "last_sync_at": version.time(since_wall)}

        asked = frozenset(heartbeat.id for heartbeat in heartbeats)
        try:
            response = await self._api.look(asker, ApiCall("POST", "/sync", {}, body, asker.name))
        except BeyondReplay:
            return Found(frozenset(), asker.node or UNKNOWN, asked)
        events = decode_found(response, _Events, CHAT).events
        found = {
            HeartbeatId(event.message.id) for event in events if event.type == "message.new" and event.message
        }
        unknown = asked - found if len(events) >= REPLAYED_MAX else frozenset()
        return Found(asked & found, node_of(self._shard, asker, response), unknown)

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[wire.Recognised]:
        """Implement `canary.drivers.HeartbeatSearch` with the newest 600 messages of the shard at most."""
        return (await self._newest(asker, self._shard.channels, since_wall))[0]

    async def _newest(
        self, asker: Canary, channels: Sequence[str], since_wall: float
    ) -> tuple[list[wire.Recognised], str]:
        """Return the heartbeats in these channels since about a Unix time, and the node that answered."""
        # The plan keeps all senders together within this limit. A channel may get twice its share, and all of
        # a short time.
        sent_max = LIMITS.live_per_client_per_s * (self._network.wall() - since_wall)
        channel_count = max(self._shard.channel_count, FEW_CHANNELS)
        share = ceil(sent_max * 2 / channel_count)
        burst = min(ceil(sent_max), BURST)
        limit = min(max(share, burst, 1), FOUND_MAX * 2 // channel_count)
        options = {"state": True, "watch": False, "presence": False, "message_limit": limit}
        heartbeats: list[wire.Recognised | None] = []
        for batch in batches(channels, CHANNELS_MAX):
            await self._wait_turn_without_secret(asker, None)
            response = await self._api.look(asker, post("/channels", channels_query(batch) | options))
            for channel in decode_found(response, ChannelStates, CHAT).channels:
                heartbeats += [heartbeat_in(bytes(message), self._fleet) for message in channel.messages]
        node = node_of(self._shard, asker, response)
        return [heartbeat for heartbeat in heartbeats if heartbeat is not None], node

    async def remove_heartbeats(self, asker: Canary, before_wall: float, others: Sequence[str] = ()) -> None:
        """Implement `canary.drivers.probes.HeartbeatRemoval`. The channels `others` need the secret."""
        removal = Truncation(self._api, asker, self._fleet, before_wall)
        await removal.run([*self._shard.channels, *(others if self._api.is_server else ())])

    async def _wait_turn_without_secret(self, asker: Canary, oracle: Oracle | None) -> None:
        # The calls of a server have no such limit.
        if not self._api.is_server:
            await self._wait_turn(asker, oracle)

    async def _wait_turn(self, asker: Canary, oracle: Oracle | None) -> None:
        # Each user may make only so many calls of a kind in a minute. One is left for a retry, and one
        # because a minute can begin and end with a call.
        with own_wait():
            await trio.sleep_until(self._next_look_at.get((asker.name, oracle), -inf))
        spacing_s = 60 / (LIMITS.calls_per_user_per_min - 2)
        self._next_look_at[asker.name, oracle] = trio.current_time() + spacing_s


# --- answers to lookups -------------------------------------------------------------------------------------


class _MessageId(msgspec.Struct, gc=False):
    id: str


class _Messages(msgspec.Struct):
    messages: list[_MessageId]


class _Replayed(msgspec.Struct, gc=False):
    type: str
    message: _MessageId | None = None


class _Events(msgspec.Struct):
    events: list[_Replayed]
