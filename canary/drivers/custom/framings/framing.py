"""The interface of a framing, and the framing `json`, which wraps nothing.

A framing is what a realtime library adds around an application's messages: greeting, pings, and the pairing
of answers with requests. It does no input or output. There is one object for each connection.
"""

from collections.abc import Iterator, Mapping
from enum import Enum, auto
from math import inf
from typing import Any, ClassVar, NamedTuple

import msgspec

from canary.drivers.custom.framings.names import ASK_JOIN, ASK_SEND, ROOM, TEXT, Name
from canary.drivers.custom.templates import Values
from canary.drivers.lenient_json import read_json, read_with
from canary.drivers.silence import PATIENCE_S

HELLO, LOGIN = "hello", "login"
"""The keys of the answers in a greeting. All other keys are the numbers of requests, as text."""

OLDEST = "oldest"
"""The key of a refusal that does not name its request. It belongs to the oldest one without an answer."""

KIND = Name("type", "Field that has the kind of a frame")

OBJECTS = msgspec.json.Decoder()


class Meaning(Enum):
    EVENT = auto()
    """A message of the application. Only such a part can deliver a heartbeat."""
    ANSWER = auto()
    REFUSAL = auto()
    """An answer by which the server certainly did not carry out the request."""
    FAILURE = auto()
    """An answer that reports an error, after which the request may have been carried out."""
    PING = auto()
    """The server asks for an answer, such as a sign of life. The content is the frame to send."""
    END = auto()
    """The server has ended the connection or a subscription. The content is the reason."""


class IncomingPart(NamedTuple):
    """One message in a received websocket frame."""

    meaning: Meaning
    content: Any
    key: str = ""
    """For an answer, refusal or failure: the `OutgoingFrame.key` to which it belongs."""


class OutgoingFrame(NamedTuple):
    """A websocket message for the server."""

    frame: str | None
    """What to send. None: only wait."""
    key: str = ""
    """The key of its answer. Empty if the framing pairs no answer with it."""


class Framing:
    """Plain JSON, or plain text: a websocket message is one application message, or several JSON objects.

    The class attributes are the whole preset of the same name: its defaults, and its part of `canary init`.
    """

    name: ClassVar[str] = "json"
    path: ClassVar[str | None] = None
    """None: the description must give it."""
    query: ClassVar[Mapping[str, str]] = {}
    subprotocol: ClassVar[str] = ""
    needs: ClassVar[Mapping[str, str]] = {}
    """The entries that the description must have in `values`, each with its meaning."""
    provides: ClassVar[tuple[str, ...]] = ()
    """The placeholders that the greeting adds to `values`."""
    options: ClassVar[tuple[str, ...]] = ()
    """Further keys of `connect`. Their values are in `values`, as are those of `query` under `query.NAME`."""
    is_event_stream: ClassVar[bool] = False
    """Whether messages arrive as Server-Sent Events. A client then sends no frames."""
    can_poll: ClassVar[bool] = False
    """Whether the library's own client begins with the long polling of Engine.IO."""
    uses_secret: ClassVar[bool] = False
    has_auth: ClassVar[bool] = False
    """Whether the greeting carries `connect.auth`."""
    needs_subscription: ClassVar[bool] = False
    """Whether messages pass only through a subscription."""
    echoes: ClassVar[bool] = True
    """Whether a message is usually delivered also to the connection that sent it as a frame."""
    confirms: ClassVar[bool] = False
    """Whether a subscription usually gets an answer."""
    acknowledges: ClassVar[bool] = False
    """Whether a message usually gets an answer."""
    usual_frames: ClassVar[Mapping[str, Any]] = {
        "subscribe": {KIND: Name("join", ASK_JOIN), ROOM: "{room}"},
        "send": {KIND: Name("message", ASK_SEND), ROOM: "{room}", TEXT: "{text}"},
    }
    """For `subscribe` and `send`, the usual `frame`.

    `canary init` asks for each `Name` in it, and errors show it as an example.
    """
    usual_auth: ClassVar[Mapping[str, str]] = {}
    """The `connect.auth` that `canary init` offers if the greeting takes the password itself.

    Empty: it offers a login over HTTP.
    """
    login_refusals: ClassVar[tuple[int, ...]] = (1008, 3000, 3003, 4001, 4003, 4401, 4403)
    """The close codes by which servers reject a login."""
    protocol_refusals: ClassVar[Mapping[int, str]] = {}
    """The close codes by which a server of another protocol ends the greeting, each with its likely cause."""
    silence_max_s: float = inf
    """The session is silent if no message arrives for this long. Websocket pongs do not count, because a
    proxy may send them. `read` may change it to what the server announces."""
    patience_s: float = PATIENCE_S
    """The longest time for which the library's own client keeps a silent connection. `read` may change it."""
    client_ping_s: float = inf
    """How often the library's own client sends `ping`. `read` may change it to what the server asks for."""
    skips_invalid: ClassVar[bool] = True
    """Whether the library's own client stays connected after a message that it cannot read."""
    spans_messages: bool = False
    """Whether what `read` got last may continue in the next websocket message.

    While it is False, a session may take the heartbeat of a message from its cache, and not call `read`."""

    def __init__(self, values: dict[str, Any]) -> None:
        """`values` are the placeholders of this connection. The framing may add those of `provides`."""
        self.values = values

    @classmethod
    def accepts(cls, step: str, frame: Any) -> bool:
        """Return True if `frame` has the form that the step `subscribe` or `send` needs."""
        return True

    @classmethod
    def whole_path(cls, path: str) -> str:
        """Return the path that the library's own client requests if it is given `path`."""
        return path

    def greeting(self, auth: Any) -> list[OutgoingFrame]:
        """Return the exchanges that open the connection, in order. `auth` is `connect.auth`, or None."""
        return []

    def subscribe(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        """Wrap the `frame` of the step `subscribe`. `number` is unique on this connection."""
        return self.send(frame, room, number, wants_answer)

    def send(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        """Wrap the `frame` of the step `send`. `number` is unique on this connection."""
        return OutgoingFrame(frame if isinstance(frame, str) else to_json(frame))

    def ping(self) -> str | None:
        """Return the frame to send every few seconds, if the protocol has one."""
        return None

    def read(self, message: bytes) -> Iterator[IncomingPart]:
        """Yield the parts of a websocket message.

        Raises ValueError or RecursionError if it breaks the framing. A message that begins with `{` and is
        not valid JSON breaks the framing.
        """
        # The chat's clients cannot read a broken object, so it must not count as a delivery.
        events = (
            read_with(OBJECTS.decode_lines, message)
            if message.startswith(b"{")
            else [from_json_or_text(message)]
        )
        for event in events:
            yield IncomingPart(Meaning.EVENT, event)

    @classmethod
    def sign(cls, method: str, path: str, body: bytes, values: Values, now_wall: float) -> Mapping[str, str]:
        """Return the parameters that the query of an HTTP request needs besides those of the description."""
        return {}


def to_json(document: Any) -> str:
    return msgspec.json.encode(document).decode()


def from_json_or_text(data: bytes) -> Any:
    try:
        return read_json(data)
    except ValueError, RecursionError:
        return data.decode(errors="replace")
