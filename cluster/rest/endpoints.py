"""The table of all REST calls, and the two calls about the application as a whole."""

import time

from cluster.protocol import not_allowed
from cluster.rest.call import Call, Document, EndpointSpec
from cluster.rest.channels import (
    delete_channel,
    hide_channel,
    query_channel,
    query_channels,
    send_event,
    show_channel,
    stop_watching,
    truncate_channel,
)
from cluster.rest.files import delete_file, upload_file
from cluster.rest.members import update_channel
from cluster.rest.messages import (
    delete_message,
    get_message,
    get_messages,
    get_replies,
    search,
    send_message,
    update_message,
    update_message_partly,
)
from cluster.rest.reactions import delete_reaction, get_reactions, send_reaction
from cluster.rest.reads import mark_delivered, mark_read, unread_counts
from cluster.rest.replay import sync
from cluster.rest.users import query_users, update_users, update_users_partly


async def rate_limits(call: Call) -> Document:
    """Return the caller's rate limits by endpoint, under the platform that matches the kind of token."""
    wanted = [name for name in call.query.get("endpoints", "").split(",") if name]
    names = [name for name, *_ in ENDPOINTS if not wanted or name in wanted]
    platform = "server_side" if call.caller.is_server else "web"
    limits = {name: call.node.limits.peek(call.caller, name, time.time()) for name in names}
    return {platform: limits}


async def get_app(call: Call) -> Document:
    """Return the settings of the application, of which this cluster has only the webhook."""
    if not call.caller.is_server:
        raise not_allowed("only a server token may read the settings of the application")
    url = call.node.settings.webhook
    hooks = [{"hook_type": "webhook", "enabled": True, "webhook_url": url, "event_types": []}] if url else []
    return {"app": {"event_hooks": hooks}}


ENDPOINTS: tuple[EndpointSpec, ...] = (
    ("UpdateUsers", "POST", "/users", update_users),
    ("UpdateUsersPartial", "PATCH", "/users", update_users_partly),
    ("QueryUsers", "GET", "/users", query_users),
    ("QueryChannels", "POST", "/channels", query_channels),
    ("MarkDelivered", "POST", "/channels/delivered", mark_delivered),
    ("QueryChannel", "POST", "/channels/{type}/query", query_channel),
    ("QueryChannel", "POST", "/channels/{type}/{id}/query", query_channel),
    ("SendMessage", "POST", "/channels/{type}/{id}/message", send_message),
    ("GetManyMessages", "GET", "/channels/{type}/{id}/messages", get_messages),
    ("SendEvent", "POST", "/channels/{type}/{id}/event", send_event),
    ("MarkRead", "POST", "/channels/{type}/{id}/read", mark_read),
    ("StopWatchingChannel", "POST", "/channels/{type}/{id}/stop-watching", stop_watching),
    ("TruncateChannel", "POST", "/channels/{type}/{id}/truncate", truncate_channel),
    ("HideChannel", "POST", "/channels/{type}/{id}/hide", hide_channel),
    ("ShowChannel", "POST", "/channels/{type}/{id}/show", show_channel),
    ("UpdateChannel", "POST", "/channels/{type}/{id}", update_channel),
    ("DeleteChannel", "DELETE", "/channels/{type}/{id}", delete_channel),
    ("GetMessage", "GET", "/messages/{id}", get_message),
    ("DeleteMessage", "DELETE", "/messages/{id}", delete_message),
    ("UpdateMessage", "POST", "/messages/{id}", update_message),
    ("UpdateMessagePartial", "PUT", "/messages/{id}", update_message_partly),
    ("GetReplies", "GET", "/messages/{id}/replies", get_replies),
    ("SendReaction", "POST", "/messages/{id}/reaction", send_reaction),
    ("DeleteReaction", "DELETE", "/messages/{id}/reaction/{reaction}", delete_reaction),
    ("GetReactions", "GET", "/messages/{id}/reactions", get_reactions),
    ("UploadFile", "POST", "/channels/{type}/{id}/file", upload_file),
    ("DeleteFile", "DELETE", "/channels/{type}/{id}/file", delete_file),
    ("Search", "GET", "/search", search),
    ("UnreadCounts", "GET", "/unread", unread_counts),
    ("Sync", "POST", "/sync", sync),
    ("GetApp", "GET", "/app", get_app),
    ("GetRateLimits", "GET", "/rate_limits", rate_limits),
)
