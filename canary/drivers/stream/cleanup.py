"""Deletes what canary has left in Stream Chat, and nothing else.

Any user can copy the text and the custom fields of a message. So the author decides, and the creator of the
channel: the chat sets both.
"""

from collections.abc import Collection, Mapping, Sequence, Set
from contextlib import suppress
from email.utils import parsedate_to_datetime
from math import inf
from typing import Any

import httpx
import msgspec
import trio

from canary.drivers import DriverError
from canary.drivers.authors import is_by_canary, regions_of
from canary.drivers.calls import JUNK
from canary.drivers.cleanup_pace import StepSize
from canary.drivers.lenient_json import read_json
from canary.drivers.probes import FIELD
from canary.drivers.stream.actions import decode
from canary.drivers.stream.answers import ChannelState, ChannelStates, StreamMessage, User, wall_of
from canary.drivers.stream.api import (
    DOES_NOT_EXIST,
    Api,
    ApiCall,
    Version,
    batches,
    channel_path,
    message_path,
    post,
    problem_of,
)
from canary.drivers.stream.client import CHANNELS_MAX, channels_query
from canary.drivers.stream.pacing import PacedEndpoint
from canary.drivers.stream.session import heartbeat_in
from canary.events import Canary

MESSAGES_MAX = 300
"""The maximum number of messages of a channel in one answer, as documented by Stream."""
OFFSET_MAX = 1000
"""The maximum number of channels that a query can skip, as documented by Stream."""
CALL_EVERY_S = 1.1
"""The time before a call of which only 60 a minute are allowed: any call of a user, and the truncations of
the whole application.
"""
SERVER_READS = 10
"""The server reads this many times as often."""
SERVER_DELETIONS = 4
"""The server deletes single messages this many times as often: a fifth of the application's limit."""
PAGES_MAX = 300
"""The most pages of one channel that one run reads. It leaves the rest to the next run."""
GAP_S = 0.001
"""The distance between the time of a truncation and any message that must stay.

Stream does not say whether the time itself counts.
"""
CLOCK_AHEAD_MAX_S = 2.0
"""A time up to which canary deletes may be this much later than the `Date` of the chat's answer, which has
whole seconds.
"""

REGION_END = "-at-"
"""Separates the region from the node in the name of each canary that sends heartbeats."""


class _Replies(msgspec.Struct):
    messages: list[msgspec.Raw]


async def sweep(api: Api, users: Sequence[Canary], channels: Collection[str], before_wall: float) -> None:
    """Implement `ProbeDriver.sweep`.

    It deletes only what one of `users` has created and has the custom field of probes. A channel stays if
    another user has written in it, and a message stays if another user has replied to it. Stream cannot list
    files, so one that was uploaded and never attached stays. Of more than 300 messages in a channel, the
    older ones are left to the next sweep.
    """
    names = {user.name for user in users}
    first_failure = None
    for user in users:
        try:
            await _Sweep(api, user, names, before_wall).run(channels)
        except DriverError as error:  # the next user may have another node, and has its own rate limit
            first_failure = first_failure or error
    if first_failure is not None:
        raise first_failure


class _Sweep:
    """Deletes what the probes of one user have left. `team` has the names of all users that probe with it."""

    def __init__(self, api: Api, user: Canary, team: Set[str], before_wall: float) -> None:
        self._api = api
        self._user = user
        self._team = team
        self._before_wall = before_wall

    async def run(self, lasting_channels: Collection[str]) -> None:
        for state in await self._channels():
            channel = state.channel
            creator = _name_of(channel.created_by)
            is_direct = ":!members-" in channel.cid and state.member_ids <= self._team
            if channel.cid in lasting_channels or is_direct:
                # The creator's node may have left the configuration since. The name of each user begins with
                # its region.
                if creator in self._team or creator.startswith(f"{self._user.region}-"):
                    await self._delete_messages(state)
                continue
            is_left_over = self._is_left_over(creator, channel.field(FIELD), channel.created_at)
            if is_left_over and self._are_all_by_team(state.messages):
                await self._api.pacer.wait_turn(PacedEndpoint.DELETE_CHANNEL)
                await _delete(self._api, self._user, channel_path(channel.cid), {"hard_delete": "true"})

    async def _channels(self) -> list[ChannelState]:
        states: list[ChannelState] = []
        for offset in range(0, OFFSET_MAX, CHANNELS_MAX):
            query = {
                "filter_conditions": {"members": {"$in": [self._user.name]}},
                "limit": CHANNELS_MAX,
                "offset": offset,
                "state": True,
                "watch": False,
                "message_limit": MESSAGES_MAX,
            }
            async with self._api.cleanup_pace.reading():
                response, _ = await self._api.send(self._user, post("/channels", query))
            page = decode(response, ChannelStates).channels
            states += page
            if len(page) < CHANNELS_MAX:
                break
        return states

    async def _delete_messages(self, state: ChannelState) -> None:
        for message in map(_decoded, state.messages):
            if not self._is_left_over(_name_of(message.user), message.field(FIELD), message.created_at):
                continue
            if message.reply_count and not self._are_all_by_team(await self._replies(message)):
                continue  # the replies would be deleted with it
            for file in message.files:  # first, because only the message names the file
                await self._api.pacer.wait_turn(PacedEndpoint.DELETE_FILE)
                await _delete(self._api, self._user, f"{channel_path(state.channel.cid)}/file", {"url": file})
            await _delete(self._api, self._user, message_path(message.id), {"hard": "true"})

    def _is_left_over(self, author: str, probe_id: str, created_at: object) -> bool:
        created_wall = wall_of(created_at)
        is_old = created_wall is not None and created_wall < self._before_wall
        return author == self._user.name and bool(probe_id) and is_old

    def _are_all_by_team(self, page: Sequence[msgspec.Raw]) -> bool:
        """Return True if the team has written all messages.

        A full page proves nothing, because there may be more.
        """
        authors = {_name_of(_decoded(raw).user) for raw in page}
        return len(page) < MESSAGES_MAX and authors <= self._team

    async def _replies(self, message: StreamMessage) -> list[msgspec.Raw]:
        call = ApiCall("GET", f"{message_path(message.id)}/replies", {"limit": str(MESSAGES_MAX)}, None)
        response, _ = await self._api.send(self._user, call)
        return decode(response, _Replies).messages


async def _delete(api: Api, user: Canary, path: str, query: Mapping[str, str]) -> None:
    async with api.cleanup_pace.deleting():
        response, _ = await api.send(user, ApiCall("DELETE", path, query, None))
    is_gone_already = not response.is_success and problem_of(response).code == DOES_NOT_EXIST
    if not is_gone_already:
        decode(response, dict)  # raises if it is an error


class Truncation:
    """One run that deletes the heartbeats of `fleet` from before a Unix time.

    To truncate a channel takes one call, but deletes the messages of everyone. So each message is read first,
    the oldest first, and the channel is truncated only up to the first that no canary of the fleet has
    sent. Later heartbeats are deleted one by one, and so are those in a channel that canary has not created.
    """

    def __init__(self, api: Api, asker: Canary, fleet: str, before_wall: float) -> None:
        self._api = api
        self._asker = asker
        self._fleet = fleet
        self._before_wall = before_wall

    async def run(self, channels: Sequence[str]) -> None:
        """Truncate those of `channels` that exist. Raises the first DriverError after all have been tried."""
        first_failure = None
        for batch in batches(channels, CHANNELS_MAX):
            query = channels_query(batch) | {"state": True, "watch": False, "message_limit": 1}
            for state in (await self._ask("/channels", query, ChannelStates)).channels:
                if not state.messages or state.channel.cid not in batch:
                    continue
                try:
                    await self._truncate(state.channel.cid, _name_of(state.channel.created_by))
                except DriverError as error:
                    first_failure = first_failure or error
        if first_failure is not None:
            raise first_failure

    async def _truncate(self, channel: str, creator: str) -> None:
        is_own = creator == self._asker.name or REGION_END in creator
        if not is_own or await self._truncate_in_steps(channel):
            await self._delete_singly(channel)

    async def _delete_singly(self, channel: str) -> None:
        bound = {"created_at_after": Version.V1.time(1)}
        for _ in range(PAGES_MAX):
            if not (page := await self._page(channel, bound, MESSAGES_MAX)):
                return
            for raw in page:
                message = _decoded(raw)
                wall = wall_of(message.created_at)
                if wall is not None and wall >= self._before_wall:
                    return
                if wall is None or message.reply_count or not self._is_own_heartbeat(message, raw):
                    bound = {"id_gt": message.id}  # a deleted message cannot be the bound
                    continue
                await trio.sleep(CALL_EVERY_S / SERVER_DELETIONS if self._api.is_server else CALL_EVERY_S)
                await _delete(self._api, self._asker, message_path(message.id), {"hard": "true"})
        raise DriverError(f"the channel {channel} has more old messages than canary reads at a time")

    async def _truncate_in_steps(self, channel: str) -> str:
        """Delete the old heartbeats with which a channel begins. Return the id of a message in the way."""
        size = StepSize()
        walls: list[float] = []  # of the messages that the next step deletes

        async def truncate(kept_wall: float | None) -> None:
            if walls:
                until = Version.V1.time(_time_between(walls[-1], kept_wall))
                body = {"truncated_at": until, "hard_delete": True, "skip_push": True}
                await self._ask(f"{channel_path(channel)}/truncate", body, dict, size)
                walls.clear()

        bound = {"created_at_after": Version.V1.time(1)}
        for _ in range(PAGES_MAX):
            page = await self._page(channel, bound, MESSAGES_MAX)
            if not page:  # all messages are old, and the next one is not sent yet
                await truncate(inf)
                return ""
            for raw in page:
                message = _decoded(raw)
                wall = wall_of(message.created_at)
                is_new = wall is not None and wall >= self._before_wall
                if wall is None or is_new or message.reply_count or not self._is_own_heartbeat(message, raw):
                    await truncate(wall)
                    return "" if is_new else message.id
                if "id_gt" not in bound:
                    await self._require_oldest(channel, message)
                if len(walls) >= size.messages:
                    await truncate(wall)
                walls.append(wall)
                bound = {"id_gt": message.id}
        await truncate(None)
        return ""

    def _is_own_heartbeat(self, message: StreamMessage, raw: msgspec.Raw) -> bool:
        """Return True if the message is a heartbeat of the fleet, and its author is a canary."""
        heartbeat = heartbeat_in(bytes(raw), self._fleet)
        author = _name_of(message.user)
        if heartbeat is None:
            return False
        is_of_region = author == self._asker.name or self._asker.region in regions_of(author)
        if is_of_region and message.id.split(".")[1:-1] == [author]:
            return True  # also if the chat has changed it
        # A copy under another id is not intact.
        return heartbeat.intact and (is_of_region or is_by_canary(author, message.id))

    async def _require_oldest(self, channel: str, message: StreamMessage) -> None:
        if await self._page(channel, {"id_lt": message.id}, 1):
            raise DriverError(f"the chat does not return the oldest messages of the channel {channel}")

    async def _page(self, channel: str, bound: Mapping[str, str], limit: int) -> list[msgspec.Raw]:
        query = {"state": True, "watch": False, "messages": {**bound, "limit": limit}}
        return (await self._ask(f"{channel_path(channel)}/query", query, ChannelState)).messages

    async def _ask[T](
        self, path: str, body: Mapping[str, Any], kind: type[T], size: StepSize | None = None
    ) -> T:
        """Make a read or, with `size`, a truncation."""
        pace = self._api.cleanup_pace
        is_scarce = size is not None or not self._api.is_server
        await trio.sleep(CALL_EVERY_S if is_scarce else CALL_EVERY_S / SERVER_READS)
        async with pace.reading() if size is None else pace.deleting(size):
            response, _ = await self._api.send(self._asker, post(path, body))
        if self._before_wall > _date_of(response) + CLOCK_AHEAD_MAX_S:
            raise DriverError(
                "this machine's clock is far ahead of the chat's, so new heartbeats would count as old; "
                "correct the clock"
            )
        return decode(response, kind)


def _time_between(last_wall: float, kept_wall: float | None) -> float:
    """Return the time of a truncation that deletes the message at `last_wall`.

    As far as it can, it keeps the next one, at `kept_wall`.
    If `kept_wall` is unknown, both may have the same time.
    """
    if kept_wall is None:
        return last_wall - GAP_S
    return min(last_wall + GAP_S, kept_wall - GAP_S)


def _date_of(response: httpx.Response) -> float:
    """Return the chat's Unix time by the header `Date`, or infinity if there is no valid one."""
    with suppress(ValueError, OverflowError):
        return parsedate_to_datetime(response.headers.get("date", "")).timestamp()
    return inf


def _decoded(raw: msgspec.Raw) -> StreamMessage:
    """Decode a message. One of an unknown form has no author and no time, so it is never deleted."""
    try:
        return read_json(raw, StreamMessage)
    except JUNK:
        return StreamMessage(id="(unreadable)")


def _name_of(user: User | None) -> str:
    return "" if user is None else user.id
