"""The open websocket of a canary to Stream Chat, and the heartbeats in its events."""

from collections.abc import Callable
from typing import Any

import msgspec

from canary import wire
from canary.drivers import LoginExpired, Receipt, SessionEnded
from canary.drivers.calls import JUNK
from canary.drivers.codes import TIMEOUT
from canary.drivers.lenient_json import read_with
from canary.drivers.live import LiveSession, RecentHeartbeats
from canary.drivers.logins.renewal import FRESH_S
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.tracing import server_span_id
from canary.drivers.silence import SessionSilent
from canary.drivers.stream.api import TOKEN_EXPIRED, Error
from canary.drivers.text import clean_name
from canary.drivers.websocket import ASK_CHECKS, ASKS_MAX, CHECK_EVERY_S, DatedConnection
from canary.events import UNKNOWN, Canary, HeartbeatId


class CheckedSession(LiveSession):
    """Base class of the sessions with Stream Chat.

    It sends the health checks. `_handle` must pass each frame to `_note`.
    """

    _patience_s = 35.0
    _ask_checks = ASK_CHECKS
    """Every so many checks of the connection send a health check."""

    def __init__(self, websocket: DatedConnection, canary: Canary, connection: str) -> None:
        super().__init__(websocket)
        self.node, self.build = canary.node or UNKNOWN, UNKNOWN
        self.connection = clean_name(connection)
        check = {"type": "health.check", "client_id": f"{canary.name}--{connection}"}
        self._health_check = msgspec.json.encode([check])
        self._checks = 0
        self._asks = 0
        """Health checks sent since the last answer to one."""
        self._events = 0
        """Other messages received since the last of these health checks."""

    def _note(self, kind: object, error: Error | None) -> None:
        """Count a frame with this `type` and `error`.

        Raises SessionEnded if the chat ends the session with it.
        """
        if kind == "health.check":
            self._asks = 0
        elif error is not None and kind in (None, "", "connection.error"):  # a user's event has any fields
            # A token that the chat has just accepted has not expired.
            has_expired = error.code == TOKEN_EXPIRED and self._checks * CHECK_EVERY_S >= FRESH_S
            ending = LoginExpired if has_expired else SessionEnded
            raise ending(f"the chat ended the session: {error.message[:200]}")
        else:
            self._events += 1

    def _check(self) -> None:
        self._checks += 1
        if self._checks % self._ask_checks == 0:
            self._ask()
        if self._asks > ASKS_MAX:
            silent_s = (self._asks - 1) * self._ask_checks * self._check_every_s
            raise SessionSilent(f"no data from the chat, and no answer to {ASKS_MAX} health checks", silent_s)

    def _ask(self) -> None:
        # After a gap in the network, the events that were held back arrive before the answer.
        if self._asks == ASKS_MAX and self._events and not self._silent:
            raise SessionEnded("health checks stopped; events still arrive", violation=True, code=TIMEOUT)
        self._events = 0
        self._asks += 1
        self._websocket.post(self._health_check)


class StreamSession(CheckedSession):
    """The open websocket of one canary to Stream Chat. Implements `canary.drivers.Session`."""

    def __init__(
        self,
        websocket: DatedConnection,
        canary: Canary,
        connection: str,
        fleet: str,
        recognise: Recognise | None = None,
    ) -> None:
        super().__init__(websocket, canary, connection)
        self._recognise = recognise or recogniser(fleet)
        self._start()

    def _handle(self, message: bytes, arrival: Arrival) -> None:
        event = _event(message)
        self._note(event.type, event.error)
        if event.type == "message.new" and (seen := self._recognise(bytes(event.message))) is not None:
            span_id, began = ("", None) if event.traceparent is None else _fan_out(event, seen.id)
            self._add(Receipt(seen.id, arrival.at, arrival.stamp, seen.intact, span_id, seen.body, began))


class _Message(msgspec.Struct, gc=False):
    # The types are Any because a field of a wrong type is a corrupted heartbeat, not a frame to skip.
    id: Any = None
    text: Any = None
    canary: Any = None
    custom: Any = None
    """Where version 2 of the API puts custom fields.

    Stream does not document which version the websocket uses.
    """


class _Event(msgspec.Struct, gc=False):
    type: Any = None
    message: msgspec.Raw = msgspec.Raw(b"null")
    error: Error | None = None
    """Set when the chat ends the session, for example because the token was revoked.

    Clients may reconnect after that.
    """
    traceparent: Any = None
    """Not a field of Stream's.

    A chat that joins the heartbeat's trace may name the span here that delivered the event.
    """
    span_start_ns: Any = None
    """Not a field of Stream's either. When that span began, in nanoseconds since 1970."""


_decode_event = msgspec.json.Decoder(_Event).decode
_decode_message = msgspec.json.Decoder(_Message | None).decode


def _event(data: bytes) -> _Event:
    try:
        return read_with(_decode_event, data)
    except JUNK:
        return _Event()  # other traffic, of an unknown form


Recognise = Callable[[bytes], wire.Recognised | None]
"""Finds the heartbeat in a message of the chat."""


def recogniser(fleet: str) -> Recognise:
    """Return a function that finds the heartbeat of `fleet` in a chat message, given as JSON.

    It remembers recent messages, because all canaries of a channel receive the same one, each in an event of
    its own.
    """
    recent = RecentHeartbeats()

    def recognise(data: bytes) -> wire.Recognised | None:
        if (seen := recent.find(data)) is None and (seen := heartbeat_in(data, fleet)) is not None:
            recent.remember(data, seen)
        return seen

    return recognise


def heartbeat_in(data: bytes, fleet: str) -> wire.Recognised | None:
    """Return the heartbeat of `fleet` in a chat message, given as JSON, or None."""
    try:
        message = read_with(_decode_message, data)
    except JUNK:
        return None
    if message is None:
        return None
    body = message.canary
    if body is None and isinstance(message.custom, dict):
        body = message.custom.get(wire.FIELD)
    return wire.recognise({"id": message.id, "text": message.text, wire.FIELD: body}, fleet)


SPAN_START_NS_MAX = 2**63
"""A larger number is no time. It could not be converted to seconds."""


def _fan_out(event: _Event, heartbeat: HeartbeatId) -> tuple[str, float | None]:
    # Returns the id of the server's span and the Unix time of its begin. The id is empty unless the span is
    # recorded and belongs to the heartbeat's own trace.
    if not (span_id := server_span_id(event.traceparent, heartbeat)):
        return "", None
    start_ns = event.span_start_ns
    is_time = type(start_ns) is int and 0 < start_ns < SPAN_START_NS_MAX
    return span_id, start_ns / 1e9 if is_time else None
