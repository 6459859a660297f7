"""Finds the signals of probes in Stream Chat's events: on a websocket, in a replay, and in a webhook."""

import hmac
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import msgspec

from canary.config import Shard
from canary.drivers.calls import JUNK
from canary.drivers.lenient_json import read_json
from canary.drivers.net.arrival import Arrival
from canary.drivers.probes import FIELD, HookAnswer, HookRequest, Notice, Signal, StaleSetting
from canary.drivers.signals import Signals
from canary.drivers.stream.answers import Channel, Customised, StreamMessage, User, wall_of
from canary.drivers.stream.api import Error
from canary.drivers.stream.client import Hello
from canary.drivers.stream.session import CheckedSession
from canary.drivers.text import clean_name
from canary.drivers.websocket import DatedConnection
from canary.events import Canary
from canary.http.body import text_fields

EDIT_FIELD = "canary_probe_edit"
"""The custom field with the id of an `Edit`.

Stream also sends `message.updated` for other reasons, such as a reply.
"""
WRITTEN_MAX = 1000
"""So many channels and threads are remembered in which other people have written."""
SKEW_S = 5.0
"""A position lies this long before the last event, because the clocks of the chat's nodes differ."""
WEBHOOK_BYTES_MAX = 2**17
"""The largest webhook that is read, after unpacking.

One about a probe lists at most nine members, and has a few kB.
"""


class StreamEvent(msgspec.Struct):
    """An event of the chat."""

    type: str = ""
    cid: str = ""
    created_at: Any = None
    channel: Channel | None = None
    message: StreamMessage | None = None
    reaction: Customised | None = None
    user: User | None = None
    total_unread_count: int | None = None
    error: Error | None = None

    @property
    def where(self) -> str:
        """Return the channel. Some notifications name it only in `channel`."""
        return self.cid or (self.channel.cid if self.channel else "")


def member_key(channel: str, user: str) -> str:
    """Return the key of an event that cannot carry the id of its action."""
    return f"{channel} {user}"


class Matcher(NamedTuple):
    """How a notice is found in the chat's events."""

    event_types: tuple[str, ...]
    key: Callable[[StreamEvent], str]
    """Returns `Signal.key`, or an empty text if this event is no such notice."""


def _message_key(event: StreamEvent) -> str:
    return event.message.field(FIELD) if event.message else ""


def _edit_key(event: StreamEvent) -> str:
    return event.message.field(EDIT_FIELD) if event.message else ""


def _message_id(event: StreamEvent) -> str:
    return event.message.id if event.message else ""


def _reaction_key(event: StreamEvent) -> str:
    return event.reaction.field(FIELD) if event.reaction else ""


def _acting_member(event: StreamEvent) -> str:
    return member_key(event.where, event.user.id) if event.user else ""


def _counted_channel(event: StreamEvent) -> str:
    return "" if event.total_unread_count is None else event.where


def _online_user(event: StreamEvent) -> str:
    return event.user.id if event.user and event.user.online is True else ""


_NEW_MESSAGE = ("message.new", "notification.message_new")
"""The second is sent to a member that does not watch the channel."""

MATCHERS: Mapping[Notice, Matcher] = {
    Notice.MESSAGE: Matcher(_NEW_MESSAGE, _message_key),
    Notice.EDITED: Matcher(("message.updated",), _edit_key),
    Notice.DELETED: Matcher(("message.deleted",), _message_id),
    Notice.REACTED: Matcher(("reaction.new", "reaction.updated"), _reaction_key),
    Notice.READ: Matcher(("message.read",), _acting_member),
    Notice.UNREAD: Matcher((*_NEW_MESSAGE, "notification.mark_read"), _counted_channel),
    Notice.TYPING: Matcher(("typing.start",), _acting_member),
    Notice.PRESENT: Matcher(("user.presence.changed",), _online_user),
    Notice.ADDED: Matcher(("notification.added_to_channel",), lambda event: event.where),
}

NOTICES = frozenset({*MATCHERS, Notice.WEBHOOK})
"""`read_webhook` finds the one without a matcher."""


def event_in(data: bytes | msgspec.Raw) -> StreamEvent:
    """Decode an event. One of an unknown form has no type."""
    try:
        return read_json(data, StreamEvent)
    except JUNK:
        return StreamEvent()


def signals_in(event: StreamEvent, at: float) -> Iterator[Signal]:
    """Yield the signals in an event that arrived at the monotonic time `at`."""
    text, file = None, ""
    if (message := event.message) is not None:
        text = message.text if isinstance(message.text, str) else ""
        file = next(iter(message.files), "")
    for notice, matcher in MATCHERS.items():
        if event.type in matcher.event_types and (key := matcher.key(event)):
            yield Signal(notice, key, at, text, file, event.total_unread_count or 0)


class ForeignMessages:
    """Remembers the channels and threads in which events have shown a message that no probing user wrote."""

    def __init__(self) -> None:
        self.own_users: set[str] = set()
        self._places: dict[str, None] = {}
        """The ids of the channels and of the first messages of the threads, the latest last."""

    def note(self, event: StreamEvent) -> None:
        message = event.message
        if event.type not in (*_NEW_MESSAGE, "notification.thread_message_new") or message is None:
            return
        if message.user is None or message.user.id in self.own_users:
            return
        for place in (event.where, message.parent_id):
            if place and isinstance(place, str):
                self._places.pop(place, None)
                self._places[place] = None
        while len(self._places) > WRITTEN_MAX:
            del self._places[next(iter(self._places))]

    def are_in(self, place: str) -> bool:
        """Return True if another user has written in a channel, or has replied to a message."""
        return place in self._places


class SignalSession(CheckedSession):
    """The open websocket of a user of the probes. Implements `ProbeSession` and `IdleSession`.

    `wall` is the position if the chat names no time.
    """

    _check_every_s = 8.0
    _ask_checks = 3  # every 24 s, as often as Stream's own clients

    def __init__(
        self,
        websocket: DatedConnection,
        user: Canary,
        hello: Hello,
        wall: float,
        foreign: ForeignMessages | None = None,
    ) -> None:
        super().__init__(websocket, user, hello.connection_id)
        self.connection_id = hello.connection_id
        self._last_wall = wall_of(hello.created_at) or wall
        self._foreign = foreign or ForeignMessages()
        self._unread_total = 0
        """The user's unread messages in all channels, as last reported."""
        self._signals = Signals()
        self._missed: list[Signal] = []
        self._start()

    @property
    def position(self) -> float:
        """Return the `last_sync_at` of a later replay: the chat's time of the last frame, as Unix time."""
        return self._last_wall - SKEW_S

    def ping(self) -> None:
        self._websocket.post_ping()

    def put_first(self, events: Sequence[StreamEvent], at: float) -> None:
        """Put the messages of a replay before the signals that have arrived live."""
        signals = (signal for event in events for signal in signals_in(event, at))
        self._missed = [signal for signal in signals if signal.notice is Notice.MESSAGE]

    def _handle(self, message: bytes, arrival: Arrival) -> None:
        event = event_in(message)
        self._note(event.type, event.error)
        self._last_wall = wall_of(event.created_at) or self._last_wall
        self._foreign.note(event)
        for signal in signals_in(event, arrival.at):
            self._signals.add(self._for_channel(signal, event) if signal.notice is Notice.UNREAD else signal)

    def _for_channel(self, unread: Signal, event: StreamEvent) -> Signal:
        # Events have only the sum of all channels, and an announcement to all users stays unread in one of
        # them. So a channel counts as read if marking it has lowered the sum.
        is_read = event.type == "notification.mark_read" and unread.count < self._unread_total
        self._unread_total = unread.count
        return replace(unread, count=0) if is_read else unread

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        while self._missed:
            take(self._missed.pop(0))
        with self._signals.passed_to(take):
            await self.pass_receipts(lambda _: None)


def read_webhook(request: HookRequest, shard: Shard) -> HookAnswer | None:
    """Implement `ProbeDriver.read_hook`.

    Only a body with the right signature is parsed. A probe must report a wrong one, so its id is then only
    searched for.
    """
    headers, api_key = request.headers, shard.options["api_key"]
    is_webhook = request.method == "POST" and ("x-signature" in headers or "x-webhook-id" in headers)
    if not is_webhook:
        return None
    body = _unpacked(request.body)
    if len(body) > WEBHOOK_BYTES_MAX:
        return HookAnswer(())
    if (signing_key := headers.get("x-api-key", api_key)) != api_key:
        return _of_another_key(body, clean_name(signing_key), shard, request.at)
    expected = hmac.new(shard.secret.reveal().encode(), body, "sha256").hexdigest()
    if not hmac.compare_digest(expected.encode(), headers.get("x-signature", "").encode(errors="replace")):
        keys = text_fields(body, FIELD, count_max=1)
        return HookAnswer(tuple(Signal(Notice.WEBHOOK, key, request.at, intact=False) for key in keys))
    event = event_in(body)
    if event.type == "message.new" and (key := _message_key(event)):
        return HookAnswer((Signal(Notice.WEBHOOK, key, request.at),))
    return HookAnswer(())


def _of_another_key(body: bytes, signing_key: str, shard: Shard, at: float) -> HookAnswer | None:
    # If it is about a probe of this shard, the application has a newer key. A webhook of another application
    # matches no probe.
    error = StaleSetting(
        f"the webhook is signed with the secret of the API key `{signing_key}`, so it cannot be verified",
        f"give shard `{shard.name}` that `api_key` and its secret, because Stream signs with the newest key",
    )
    keys = text_fields(body, FIELD, count_max=1)
    signals = tuple(Signal(Notice.WEBHOOK, key, at, intact=False, unverifiable=error) for key in keys)
    return HookAnswer(signals) if signals else None


def _unpacked(body: bytes) -> bytes:
    """Return the bytes that Stream has signed. Unpacking stops one byte after `WEBHOOK_BYTES_MAX`."""
    # Stream's SDKs recognise gzip by the first bytes, because a proxy may drop the header.
    if not body.startswith(b"\x1f\x8b"):
        return body
    try:
        return zlib.decompressobj(zlib.MAX_WBITS | 16).decompress(body, WEBHOOK_BYTES_MAX + 1)
    except zlib.error:
        return b""
