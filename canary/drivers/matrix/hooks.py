"""Reads what a homeserver sends to the agent.

These are push notifications, and the transactions of an application service as webhooks.
"""

import hmac
from typing import Any

import msgspec

from canary.drivers.calls import JUNK
from canary.drivers.lenient_json import read_json
from canary.drivers.matrix.signals import Events, at_path, probe_id
from canary.drivers.probes import FIELD, HookAnswer, HookRequest, Notice, Signal
from canary.http.body import text_fields

PUSH_PATH = "/_matrix/push/v1/notify"
"""Synapse accepts no other path for a pusher."""
TRANSACTIONS_PATH = "/_matrix/app/v1/transactions/"
PING_PATH = "/_matrix/client/v1/appservice/canary/ping"
SECRET = "canary_secret"
"""The key in a pusher's `data` that stands in for a signature.

The homeserver returns `data` in each notification.
"""

PUSH_BYTES_MAX = 128 * 1024
"""A larger push notification is ignored.

Its secret can be checked only after it is parsed. An event of Matrix has at most 64 KiB.
"""
UNVERIFIED_MAX = 100
"""The most ids that are taken from a transaction with a wrong token.

Synapse puts up to 100 events into one.
"""


class _Notification(msgspec.Struct):
    event_id: Any = None
    content: Any = None
    devices: list[Any] = []


class _Push(msgspec.Struct):
    notification: _Notification


def read_push(request: HookRequest, secret: str) -> HookAnswer:
    """Return the signals of a push notification. `secret` is what the driver has put into its pushers."""
    notification = _notification_in(request.body)
    event_id = notification.event_id if isinstance(notification.event_id, str) else ""
    signals = []
    for device in notification.devices:
        pusher_data = at_path(device, "data")
        post = probe_id(pusher_data)
        # A pusher gets every message to its user. A homeserver may leave out the content, and the probe then
        # compares the event id.
        is_about_post = probe_id(notification.content) == post if notification.content else bool(event_id)
        if post and is_about_post:
            is_intact = _equal(pusher_data.get(SECRET), secret)
            signals.append(Signal(Notice.PUSH, post, request.at, intact=is_intact, ref=event_id))
    return HookAnswer(tuple(signals), b'{"rejected":[]}')


def _notification_in(body: bytes) -> _Notification:
    """Parse a push notification.

    The result is empty if the body is too large, is invalid, or names no probe.
    """
    if len(body) > PUSH_BYTES_MAX or not text_fields(body, FIELD, 1):
        return _Notification()
    try:
        return read_json(body, _Push).notification
    except JUNK:
        return _Notification()


def read_transaction(request: HookRequest, hs_token: str) -> HookAnswer:
    """Return the signals of a transaction of the application service with this `hs_token`.

    One with another token is not parsed.
    """
    is_intact = _equal(request.headers.get("authorization"), f"Bearer {hs_token}")
    posts = _posts_in(request.body) if is_intact else text_fields(request.body, FIELD, UNVERIFIED_MAX)
    return HookAnswer(tuple(Signal(Notice.WEBHOOK, post, request.at, intact=is_intact) for post in posts))


def _posts_in(transaction: bytes) -> list[str]:
    try:
        events = read_json(transaction, Events).events
    except JUNK:
        return []
    ids = [probe_id(event.content) for event in events]
    return [post for post in ids if post]


def _equal(given: object, secret: str) -> bool:
    return isinstance(given, str) and hmac.compare_digest(given.encode(), secret.encode())
