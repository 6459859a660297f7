"""Socket.IO: protocol 5 inside Engine.IO 4, and for Socket.IO 2 protocol 4 inside Engine.IO 3.

A server of version 2 also serves a client that asks for Engine.IO 4. It admits the client at once, without an
id, and expects its pings.

Source: https://github.com/socketio/socket.io-protocol, and docs/engine.io-protocol/v4-current.md in
https://github.com/socketio/socket.io
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

import msgspec

from canary.drivers.custom.framings.framing import (
    HELLO,
    LOGIN,
    Framing,
    IncomingPart,
    Meaning,
    OutgoingFrame,
    to_json,
)
from canary.drivers.custom.framings.names import ASK_JOIN, ASK_SEND, ROOM, TEXT, Name
from canary.drivers.lenient_json import read_json
from canary.drivers.websocket import Binary

PACKET = re.compile(rb"4([0-6])(?:([0-9]{1,9})-)?(?:(/[^,]*),?)?([0-9]{0,18})(.*)", re.DOTALL)
"""Type, number of attachments, namespace, number of the answer, and JSON."""
CONNECT, DISCONNECT, EVENT, CONNECT_ERROR, BINARY_EVENT = b"0", b"1", b"2", b"4", b"5"
"""Types of packets of Socket.IO. The other two are answers."""
ENGINE_OPEN, ENGINE_CLOSE, ENGINE_PING, ENGINE_PONG = b"0", b"1", b"2", b"3"
ENGINE_UPGRADE, ENGINE_NOOP = b"5", b"6"
"""Types of packets of Engine.IO. The type 4 contains a packet of Socket.IO."""


class _Opened(msgspec.Struct, rename="camel"):
    ping_interval: float
    ping_timeout: float


class SocketIo(Framing):
    name = "socket.io"
    path = "/socket.io/"
    query: ClassVar[Mapping[str, str]] = {"EIO": "4", "transport": "websocket"}
    options = ("namespace",)
    can_poll = has_auth = confirms = acknowledges = True
    skips_invalid = False
    protocol_refusals: ClassVar[Mapping[int, str]] = {
        1005: (
            "the server could not read the greeting; it may use MessagePack or another parser, "
            "which this preset does not"
        ),
    }
    usual_frames: ClassVar[Mapping[str, Any]] = {
        "subscribe": [Name("join", ASK_JOIN), "{room}"],
        "send": [Name("message", ASK_SEND), {ROOM: "{room}", TEXT: "{text}"}],
    }

    def __init__(self, values: dict[str, Any]) -> None:
        super().__init__(values)
        self._namespace = "/" + str(values.get("namespace", "")).removeprefix("/")
        self._prefix = "" if self._namespace == "/" else f"{self._namespace},"
        self._is_version_2 = values.get("query.EIO") == "3"
        self._attachments = 0
        """How many of the next websocket messages are binary parts of the last packet, such as an image."""

    @classmethod
    def accepts(cls, step: str, frame: Any) -> bool:
        return isinstance(frame, list) and bool(frame) and isinstance(frame[0], str)

    @classmethod
    def whole_path(cls, path: str) -> str:
        # A server drops a request without the slash, unless it has `addTrailingSlash: false`.
        return path if "?" in path or path.endswith("/") else f"{path}/"

    def greeting(self, auth: Any) -> list[OutgoingFrame]:
        if self._is_version_2 and not self._prefix:
            return [OutgoingFrame(None, HELLO), OutgoingFrame(None, LOGIN)]
        payload = "" if auth is None else to_json(auth)
        return [OutgoingFrame(None, HELLO), OutgoingFrame(f"40{self._prefix}{payload}", LOGIN)]

    def send(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        key = str(number) if wants_answer else ""
        return OutgoingFrame(f"42{self._prefix}{key}{to_json(frame)}", key)

    def ping(self) -> str | None:
        return ENGINE_PING.decode() if self._is_version_2 else None

    def read(self, message: bytes) -> Iterator[IncomingPart]:
        if self._attachments and isinstance(message, Binary):
            self._attachments -= 1
        elif packet := PACKET.fullmatch(message):
            yield from self._read_packet(packet)
        elif message.startswith(ENGINE_OPEN):
            opened = read_json(message[1:], _Opened)
            self.silence_max_s = self.patience_s = (opened.ping_interval + opened.ping_timeout) / 1000
            self.client_ping_s = opened.ping_interval / 1000
            yield IncomingPart(Meaning.ANSWER, None, HELLO)
        elif message.startswith(ENGINE_PING):
            yield IncomingPart(Meaning.PING, "3")
        elif message == ENGINE_CLOSE:
            yield IncomingPart(Meaning.END, "the server closed the Engine.IO session")
        elif not message.startswith((ENGINE_PONG, ENGINE_UPGRADE, ENGINE_NOOP)):
            raise ValueError("no Socket.IO packet")

    def _read_packet(self, packet: re.Match[bytes]) -> Iterator[IncomingPart]:
        kind, attachments, namespace, number, payload = packet.groups()
        self._attachments = int(attachments or 0)
        self.spans_messages = self._attachments > 0
        if kind == CONNECT and not payload:
            self._is_version_2 = True
        if (namespace or b"/").decode() != self._namespace:
            return
        key = number.decode()
        part = _part(kind, key, read_json(payload or b"null"))
        yield part
        if part.meaning is Meaning.EVENT and key:
            # The server waits for the client's callback, and may deliver the event again without it.
            yield IncomingPart(Meaning.PING, f"43{self._prefix}{key}[]")


def _part(kind: bytes, key: str, content: Any) -> IncomingPart:
    if kind == CONNECT:
        return IncomingPart(Meaning.ANSWER, content, LOGIN)
    if kind == CONNECT_ERROR:
        return IncomingPart(Meaning.REFUSAL, content, LOGIN)
    if kind == DISCONNECT:
        return IncomingPart(Meaning.END, "the server disconnected the client")
    if content is None:
        content = []
    if not isinstance(content, list):
        raise ValueError("the arguments of a packet are no list")
    if kind in (EVENT, BINARY_EVENT):
        return IncomingPart(Meaning.EVENT, content)
    # The answer is the callback's argument. Several arguments stay a list.
    return IncomingPart(Meaning.ANSWER, content[0] if len(content) == 1 else content, key)
