"""The REST calls of Stream's API, version 1, that a node serves.

Each call is a function that takes a `Call` and returns the body of the answer. `ENDPOINTS` lists them all,
and each subject has a module. `routing.py` adds what they have in common. How a live event reaches the other
nodes is decided by the build.
"""

from cluster.rest.call import Call, Document, Endpoint, EndpointSpec
from cluster.rest.channels import (
    NAME,
    delete_channel,
    hide_channel,
    query_channel,
    query_channels,
    send_event,
    show_channel,
    stop_watching,
    truncate_channel,
)
from cluster.rest.endpoints import ENDPOINTS, rate_limits
from cluster.rest.filters import matches
from cluster.rest.members import update_channel
from cluster.rest.messages import delete_message, get_message, get_messages, send_message
from cluster.rest.reads import mark_delivered, mark_read
from cluster.rest.replay import SYNC_TOO_OLD, sync
from cluster.rest.routing import RouteBuilder, application, routes
from cluster.rest.users import update_users

__all__ = [
    "ENDPOINTS",
    "NAME",
    "SYNC_TOO_OLD",
    "Call",
    "Document",
    "Endpoint",
    "EndpointSpec",
    "RouteBuilder",
    "application",
    "delete_channel",
    "delete_message",
    "get_message",
    "get_messages",
    "hide_channel",
    "mark_delivered",
    "mark_read",
    "matches",
    "query_channel",
    "query_channels",
    "rate_limits",
    "routes",
    "send_event",
    "send_message",
    "show_channel",
    "stop_watching",
    "sync",
    "truncate_channel",
    "update_channel",
    "update_users",
]
