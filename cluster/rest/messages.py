"""The calls that send, read, search, edit and delete messages."""

import re
import uuid
from collections.abc import Container

from cluster.hub import LiveEvent
from cluster.node import Node
from cluster.protocol import (
    MESSAGE_ID_CHARS_MAX,
    MESSAGE_TEXT_CHARS_MAX,
    MESSAGES_PER_QUERY_MAX,
    MESSAGES_PER_READ_MAX,
    ApiError,
    bad_input,
    not_allowed,
    not_found,
    parse_rfc3339,
    section,
    text_list,
    user_in,
    whole_number,
)
from cluster.rest.call import Call, Document
from cluster.rest.filters import visible_channels
from cluster.store import DuplicateEvent
from cluster.view import Channel, is_unread_for_others, page

FIXED_FIELDS = frozenset(
    {
        "id",
        "cid",
        "type",
        "html",
        "user",
        "user_id",
        "parent_id",
        "created_at",
        "updated_at",
        "deleted_at",
        "latest_reactions",
        "own_reactions",
        "reaction_counts",
        "reaction_scores",
        "reply_count",
        "shadowed",
        "pinned",
        "silent",
        "channel",
    }
)
"""The fields of a message that an edit cannot change."""


async def send_message(call: Call) -> Document:
    """Store a new message and send it to live clients."""
    given = section(call.body, "message")
    message_id = _message_id(given)
    user = call.user(user_in(given))
    local_copy = call.node.view.channel(call.cid)
    if local_copy is None or not call.may_see(local_copy) or given.get("parent_id"):
        # Another node may have stored the channel, the membership or the parent a moment ago.
        await call.node.catch_up()
    channel = call.channel()
    with call.node.spans.accept(call.headers, channel.cid, message_id):
        message = _new_message(call, channel, given, message_id, user)
        event = call.event(
            channel, "message.new", message_id=message_id, message=message, user=message["user"]
        )
        if call.flag("keep_channel_hidden"):
            event["keep_channel_hidden"] = True
        is_stored = await _store_message(call.node, event)
        stored_field = {} if is_stored else {"stored": "no"}
        call.node.log.write("accept", message=message_id, cid=channel.cid, user=user, **stored_field)
        unread = await _unread_fields(call.node, channel) if is_unread_for_others(message) else {}
        await call.node.fan_out(LiveEvent(event, tuple(channel.members), personal=unread))
    return {"message": message}


async def _unread_fields(node: Node, channel: Channel) -> dict[str, Document]:
    """Return the unread counts of each member, including the message that was just stored."""
    try:
        await node.catch_up()
    except ApiError:
        # The message is stored, so it must be delivered. Counts that may be stale are left out.
        return {}
    return {user: node.view.unread_fields(user) for user in channel.members}


def _message_id(given: Document) -> str:
    """Return the id that the client gave to the message, or a random one.

    Raises ApiError if it is invalid.
    """
    message_id = given.get("id") or str(uuid.uuid4())
    if (
        not isinstance(message_id, str)
        or len(message_id) > MESSAGE_ID_CHARS_MAX
        or set(message_id) & set(",%")
    ):
        raise bad_input(
            f"message.id must be a string of at most {MESSAGE_ID_CHARS_MAX} characters without , or %"
        )
    return message_id


def _new_message(call: Call, channel: Channel, given: Document, message_id: str, user: str) -> Document:
    """Return the JSON object of a new message. Raises ApiError if its text or its parent is invalid."""
    text = _text(given)
    if given.get("parent_id"):
        _check_parent(channel, given["parent_id"])
    at = call.node.timestamps()[0]
    custom = {key: value for key, value in given.items() if key != "user_id"}
    return {
        "attachments": [],
        "mentioned_users": [],
        "silent": False,
        "type": "reply" if given.get("parent_id") else "regular",
        **custom,
        "id": message_id,
        "text": text,
        "html": "",
        "user": call.node.view.user_document(user),
        "cid": channel.cid,
        "latest_reactions": [],
        "own_reactions": [],
        "reaction_counts": {},
        "reaction_scores": {},
        "reply_count": 0,
        "shadowed": False,
        "pinned": False,
        "created_at": at,
        "updated_at": at,
    }


def _text(given: Document) -> str:
    text = given.get("text") or ""
    if not isinstance(text, str):
        raise bad_input("message.text must be a string")
    if len(text) > MESSAGE_TEXT_CHARS_MAX:
        raise ApiError(400, 20, f"message.text is longer than {MESSAGE_TEXT_CHARS_MAX} characters")
    return text


def _check_parent(channel: Channel, parent_id: object) -> None:
    if not isinstance(parent_id, str) or parent_id not in channel.messages:
        raise bad_input(f"message.parent_id {parent_id!r} is not a message of {channel.cid}")
    if channel.messages[parent_id].get("parent_id"):
        raise ApiError(400, 21, "a reply cannot have replies")


async def _store_message(node: Node, event: Document) -> bool:
    """Store a message, and return whether the build really did so.

    Raises ApiError if a message with this id already exists.
    """
    message_id = event["message_id"]
    duplicate = bad_input(f"a message with ID {message_id} already exists")
    # JetStream detects recent duplicates, on all nodes at once. The view detects old ones.
    if message_id in node.view.messages:
        raise duplicate
    try:
        with node.spans.store(message_id):
            return await node.build.store(node, event)
    except DuplicateEvent:
        raise duplicate from None


async def get_message(call: Call) -> Document:
    await call.node.catch_up()
    _log_read(call, call.path["id"], call.node.view.messages)
    message = call.message()
    if not call.node.is_readable(message):
        raise not_found(f"message {message['id']} does not exist")
    channel = call.channel(message["cid"])
    return {"message": {**message, "channel": call.node.view.channel_document(channel, call.reader())}}


async def get_messages(call: Call) -> Document:
    ids = [message_id for message_id in call.query.get("ids", "").split(",") if message_id]
    if not 1 <= len(ids) <= MESSAGES_PER_READ_MAX:
        raise bad_input(f"ids must name 1 to {MESSAGES_PER_READ_MAX} messages")
    await call.node.catch_up()
    channel = call.channel()
    for message_id in ids:
        _log_read(call, message_id, channel.messages)
    stored = [channel.messages[message_id] for message_id in ids if message_id in channel.messages]
    return {"messages": [message for message in stored if call.node.is_readable(message)]}


def _log_read(call: Call, message_id: str, stored_ids: Container[str]) -> None:
    """Note in the delivery log that a client has asked for a message by id, and whether it is missing."""
    call.node.log.write("ask", message=message_id)
    if message_id not in stored_ids:
        call.node.log_omission(message_id, "read")


async def get_replies(call: Call) -> Document:
    """Return a page of the thread of a message."""
    limit = call.query.get("limit", "100")
    if not limit.isdecimal() or int(limit) > MESSAGES_PER_QUERY_MAX:
        raise bad_input(f"limit must be a whole number between 0 and {MESSAGES_PER_QUERY_MAX}")
    await call.node.catch_up()
    parent = call.message()
    return {"messages": page(call.channel(parent["cid"]), call.query, int(limit), parent["id"])}


async def search(call: Call) -> Document:
    """Return the messages with every word of `query` in the channels that pass a filter, newest first."""
    query = call.body.get("query")
    if not query:
        conditions = section(call.body, "message_filter_conditions")
        query = section(conditions, "text").get("$q")
    if not isinstance(query, str) or not _words(query):
        raise bad_input("a search needs words in query, or in message_filter_conditions.text.$q")
    if not section(call.body, "filter_conditions"):
        raise bad_input("a search needs filter_conditions for the channels")
    limit = whole_number(call.body, "limit", 20, 100)
    offset = whole_number(call.body, "offset", 0, 1000)
    await call.node.catch_up()
    query_words = _words(query)
    hits = [
        {**message, "channel": call.node.view.channel_document(channel, call.reader())}
        for channel in visible_channels(call)
        for message in channel.messages.values()
        if call.node.build.is_found(query_words <= _words(message["text"]))
    ]
    hits.sort(key=lambda message: parse_rfc3339(message["created_at"]), reverse=True)
    return {"results": [{"message": message} for message in hits[offset : offset + limit]]}


def _words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.casefold()))


async def update_message(call: Call) -> Document:
    """Replace the text, the attachments and all custom fields of a message."""
    given = section(call.body, "message")
    message = await _own_message(call)
    kept = {key: message[key] for key in message.keys() & FIXED_FIELDS}
    return await _edit(call, {"attachments": [], "mentioned_users": [], **given, **kept})


async def update_message_partly(call: Call) -> Document:
    """Set the fields of a message that are in `set`, and remove those in `unset`."""
    changed = section(call.body, "set")
    removed = text_list(call.body, "unset")
    if fixed := FIXED_FIELDS & {*changed, *removed}:
        raise bad_input(f"these fields of a message cannot be changed: {', '.join(sorted(fixed))}")
    message = await _own_message(call)
    edited = {**message, **changed}
    for key in removed:
        edited.pop(key, None)
    return await _edit(call, edited)


async def _edit(call: Call, message: Document) -> Document:
    if message["type"] == "deleted":
        raise bad_input(f"message {message['id']} is deleted")
    at = call.node.timestamps()[0]
    message = {**message, "text": _text(message), "updated_at": at, "message_text_updated_at": at}
    channel = call.channel(message["cid"])
    await call.change(
        channel, "message.updated", message=message, message_id=message["id"], user=message["user"]
    )
    return {"message": message}


async def delete_message(call: Call) -> Document:
    """Mark a message as deleted. With `hard`, remove it together with its replies and reactions."""
    message = await _own_message(call)
    at = call.node.timestamps()[0]
    deleted = {**message, "type": "deleted", "text": "", "deleted_at": at, "updated_at": at}
    fields = {
        "message": deleted,
        "message_id": deleted["id"],
        "hard_delete": call.flag("hard"),
        "user": deleted["user"],
    }
    await call.change(call.channel(message["cid"]), "message.deleted", **fields)
    return {"message": deleted}


async def _own_message(call: Call) -> Document:
    """Return the message in the path of the request. Raises ApiError unless the caller may change it."""
    await call.node.catch_up()
    message = call.message()
    if not call.caller.is_server and message["user"]["id"] != call.caller.user:
        raise not_allowed("only its sender may edit or delete a message")
    return message
