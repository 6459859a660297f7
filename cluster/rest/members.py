"""The calls that add members to a channel and remove them."""

import asyncio

from cluster.protocol import MEMBERS_PER_CALL_MAX, bad_input, not_allowed, user_in
from cluster.rest.call import Call, Document
from cluster.view import Channel


def members_in(document: Document, key: str = "members") -> dict[str, Document]:
    """Return the custom fields of each member in a list, by user id.

    A member is given as a string or an object.
    """
    given = document.get(key) or []
    if not isinstance(given, list) or len(given) > MEMBERS_PER_CALL_MAX:
        raise bad_input(f"{key} must be a list of at most {MEMBERS_PER_CALL_MAX}")
    members = {}
    for member in given:
        if isinstance(member, dict):
            user, custom = user_in(member), member
        else:
            user, custom = member, {}
        if not isinstance(user, str) or not user:
            raise bad_input(f"{key} must hold user ids, or objects with user_id")
        members[user] = custom
    return members


async def update_channel(call: Call) -> Document:
    """Add members to a channel, and remove others. A query adds members only when it creates the channel."""
    await call.node.catch_up()
    channel = call.channel()
    joining = members_in(call.body, "add_members")
    leaving = members_in(call.body, "remove_members")
    may_remove_others = call.caller.is_server or call.caller.user == channel.created_by
    if leaving.keys() - {call.caller.user} and not may_remove_others:
        raise not_allowed("only the owner of a channel may remove other members")
    newcomers = [user for user in joining if user not in channel.members]
    await asyncio.gather(*(_add(call, channel, user, joining[user]) for user in newcomers))
    await asyncio.gather(*(_remove(call, channel, user) for user in leaving if user in channel.members))
    view = call.node.view
    return {
        "channel": view.channel_document(channel, call.reader()),
        "members": [view.member_document(channel, user, at) for user, at in channel.members.items()],
    }


async def announce_member(call: Call, channel: Channel, user: str, custom: Document) -> None:
    """Notify a user that it has become a member of a channel."""
    await call.notify(user, channel, "added_to_channel", member=_member(call, channel, user, custom))


async def _add(call: Call, channel: Channel, user: str, custom: Document) -> None:
    member = _member(call, channel, user, custom)
    await call.change(channel, "member.added", members=[user], member=member, user=member["user"])
    await announce_member(call, channel, user, custom)


async def _remove(call: Call, channel: Channel, user: str) -> None:
    member = _member(call, channel, user, {})
    await call.change(channel, "member.removed", member=member, user=member["user"])
    await call.notify(user, channel, "removed_from_channel", member=member, user=member["user"])


def _member(call: Call, channel: Channel, user: str, custom: Document) -> Document:
    """Return the `member` of an event. Only events have its custom fields."""
    joined = channel.members.get(user) or call.node.timestamps()[0]
    return {**custom, **call.node.view.member_document(channel, user, joined)}
