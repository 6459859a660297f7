"""The calls about read markers and unread counts."""

from cluster.protocol import bad_input
from cluster.rest.call import Call, Document


async def mark_read(call: Call) -> Document:
    """Mark a channel as read up to `message_id`, or up to its newest message."""
    await call.node.catch_up()
    view = call.node.view
    channel = call.channel()
    user = call.user()
    last_id = call.body.get("message_id") or next(reversed(channel.messages), None)
    if not isinstance(last_id, str | None):
        raise bad_input("message_id must be a string")
    fields = {"user": view.user_document(user), "last_read_message_id": last_id}
    event = await call.change(channel, "message.read", **fields)
    await call.notify(user, channel, "mark_read", **fields, **view.unread_fields(user))
    return {"event": event}


async def mark_delivered(call: Call) -> Document:
    """Accept a delivery receipt and ignore it. Official clients send these by themselves."""
    call.user()  # raises ApiError if the request has no valid user
    return {}


async def unread_counts(call: Call) -> Document:
    """Return a user's number of unread messages, in all and for each channel that has some."""
    user = call.user()
    await call.node.catch_up()
    counts = call.node.view.unread(user)
    return {
        "total_unread_count": sum(counts.values()),
        "total_unread_threads_count": 0,
        "channels": [{"channel_id": cid, "unread_count": count} for cid, count in counts.items()],
        "channel_type": [],
        "threads": [],
    }
