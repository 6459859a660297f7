"""The calls that create, query, watch, truncate, hide and delete channels."""

import hashlib
import re

from cluster.hub import LiveEvent
from cluster.protocol import (
    CHANNEL_ID_CHARS_MAX,
    CHANNELS_PER_QUERY_MAX,
    MEMBERS_PER_QUERY_MAX,
    MESSAGES_PER_QUERY_MAX,
    ApiError,
    bad_input,
    not_allowed,
    parse_rfc3339,
    section,
    user_in,
    whole_number,
)
from cluster.rest.call import Call, Document
from cluster.rest.filters import visible_channels
from cluster.rest.members import announce_member, members_in
from cluster.view import REPLAYED, Channel, page

NAME = re.compile(rf"[\w!-]{{1,{CHANNEL_ID_CHARS_MAX}}}", re.ASCII)


async def query_channel(call: Call) -> Document:
    """Return the state of a channel, after creating it if it does not exist and watching it if asked to."""
    channel_id = call.path.get("id") or _distinct_id(call)
    cid = f"{call.path['type']}:{channel_id}"
    await call.node.catch_up()
    if call.node.view.channel(cid) is None:
        await _create_channel(call, cid)
    await watch_if_asked(call, [call.channel(cid).cid])
    # The websocket now watches the channel. Messages stored from here on arrive live, and earlier ones are in
    # the answer.
    await call.node.catch_up()
    return _channel_state(call, call.channel(cid), section(call.body, "messages"))


def _distinct_id(call: Call) -> str:
    """Return the id of the channel that belongs to exactly these members. It is derived from their ids."""
    members = members_in(section(call.body, "data"))
    if not members:
        raise bad_input("a channel needs an id or data.members")
    digest = hashlib.sha256(",".join(sorted(members)).encode()).hexdigest()
    return f"!members-{digest[:43]}"


async def _create_channel(call: Call, cid: str) -> None:
    channel_type, _, channel_id = cid.partition(":")
    if not (NAME.fullmatch(channel_type) and NAME.fullmatch(channel_id)):
        raise bad_input(f"channel type and id have 1 to {CHANNEL_ID_CHARS_MAX} letters, digits, or ! _ -")
    data = section(call.body, "data")
    creator = data.get("created_by_id") or user_in({"user": data.get("created_by")})
    if call.caller.is_server and not creator:
        raise bad_input(
            "either data.created_by or data.created_by_id must be provided when using server side auth."
        )
    creator = call.user(creator)
    custom = {
        key: value for key, value in data.items() if key not in ("members", "created_by", "created_by_id")
    }
    members = members_in(data)
    created_at, event_at = call.node.timestamps()
    event = {
        "type": "channel.created",
        "cid": cid,
        "channel_id": channel_id,
        "channel_type": channel_type,
        "channel": {**custom, "created_at": created_at, "updated_at": created_at},
        "members": list(members),
        "user": call.node.view.user_document(creator),
        "created_at": event_at,
    }
    await call.node.store_change(event)
    channel = call.channel(cid)
    for user, fields in members.items():
        await announce_member(call, channel, user, fields)


async def watch_if_asked(call: Call, cids: list[str]) -> None:
    """Let the caller's websocket watch these channels, if the request has the flag `watch`.

    With the flag `presence`, it also follows the presence of their members.
    """
    if not call.flag("watch"):
        return
    connection = _connection_id(call)
    for cid in cids:
        await call.node.watch(connection, call.caller.user, cid, on=True, presence=call.flag("presence"))


def _connection_id(call: Call) -> str:
    """Return the id of the caller's websocket connection. Raises ApiError if the request has none."""
    connection = call.query.get("connection_id") or call.body.get("connection_id")
    if not isinstance(connection, str):
        raise bad_input("watching needs the connection_id of an open websocket")
    return connection


def _channel_state(
    call: Call, channel: Channel, paging: Document, member_limit: int | None = None
) -> Document:
    """Return the state of a channel with the page of messages that `paging` selects."""
    limit = whole_number(paging, "limit", 25, MESSAGES_PER_QUERY_MAX)
    messages = page(channel, paging, limit) if call.flag("state") or paging else []
    watchers = call.node.hub.watcher_count(channel.cid)
    readable = [message for message in messages if call.node.is_readable(message)]
    return call.node.view.state_document(channel, call.reader(), readable, watchers, member_limit)


async def query_channels(call: Call) -> Document:
    """Return the channels that match a filter.

    Official clients restore their state with this call after a reconnect.
    """
    limit = whole_number(call.body, "limit", 10, CHANNELS_PER_QUERY_MAX)
    offset = whole_number(call.body, "offset", 0, 1000)
    await call.node.catch_up()
    newest_first = sorted(visible_channels(call), key=_last_message_at, reverse=True)
    chosen = newest_first[offset : offset + limit]
    await watch_if_asked(call, [channel.cid for channel in chosen])
    await call.node.catch_up()
    paging = {"limit": whole_number(call.body, "message_limit", 25, MESSAGES_PER_QUERY_MAX)}
    member_limit = whole_number(call.body, "member_limit", MEMBERS_PER_QUERY_MAX, MEMBERS_PER_QUERY_MAX)
    return {"channels": [_channel_state(call, channel, paging, member_limit) for channel in chosen]}


def _last_message_at(channel: Channel) -> str:
    """Return when the newest message of a channel was created, or an empty text if it has none."""
    newest = next(reversed(channel.messages.values()), {})
    return str(newest.get("created_at", ""))


async def stop_watching(call: Call) -> Document:
    await call.node.watch(_connection_id(call), call.caller.user, call.cid, on=False)
    return {}


async def delete_channel(call: Call) -> Document:
    """Delete a channel with its messages. With `hard_delete`, nothing of it remains, not even in a replay."""
    await call.node.catch_up()
    channel = call.channel()
    document = call.node.view.channel_document(channel, call.reader())
    event = call.event(channel, "channel.deleted", channel=document, hard_delete=call.flag("hard_delete"))
    await call.node.store_change(event)
    await call.node.fan_out(LiveEvent(event, tuple(channel.members)))
    return {"channel": document}


async def truncate_channel(call: Call) -> Document:
    """Remove the messages of a channel: all, or those up to the time `truncated_at`."""
    until = call.body.get("truncated_at")
    if until is not None:
        parse_rfc3339(until)  # raises ApiError if it is not a time
    await call.node.catch_up()
    channel = call.channel()
    await call.change(channel, "channel.truncated", truncated_at=until, hard_delete=call.flag("hard_delete"))
    return {"channel": call.node.view.channel_document(channel, call.reader())}


async def hide_channel(call: Call) -> Document:
    return await _set_hidden(call, "channel.hidden")


async def show_channel(call: Call) -> Document:
    return await _set_hidden(call, "channel.visible")


async def _set_hidden(call: Call, kind: str) -> Document:
    await call.node.catch_up()
    user = call.user()
    channel = call.channel()
    if user not in channel.members:
        raise not_allowed(f"{user!r} is not a member of {channel.cid}")
    await call.node.store_change(call.event(channel, kind, user=call.node.view.user_document(user)))
    return {}


async def send_event(call: Call) -> Document:
    """Send a typing indicator or a custom event to the watchers of a channel.

    It is neither stored nor replayed.
    """
    given = section(call.body, "event")
    kind = given.get("type")
    if not isinstance(kind, str) or not kind:
        raise bad_input("event.type must be a string")
    if kind in REPLAYED:
        raise ApiError(400, 18, f"only the server sends events of the type {kind}")
    user = call.user(user_in(given))
    await call.node.catch_up()
    channel = call.channel()
    event = {**given, **call.event(channel, kind, user=call.node.view.user_document(user))}
    await call.node.fan_out(LiveEvent(event))
    return {"event": event}
