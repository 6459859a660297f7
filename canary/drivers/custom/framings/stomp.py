"""STOMP 1.2 over a websocket, as RabbitMQ and Spring serve it.

A `frame` of the description has the headers of the STOMP frame, and for `send` also `body`.

Source: https://stomp.github.io/stomp-specification-1.2.html
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, ClassVar, NamedTuple

from canary.drivers.calls import ANSWER_BYTES_MAX, SKIPPED_BYTES_MAX
from canary.drivers.custom.framings.framing import (
    LOGIN,
    Framing,
    IncomingPart,
    Meaning,
    OutgoingFrame,
    from_json_or_text,
    to_json,
)
from canary.drivers.custom.framings.names import TEXT, Name

HEART_BEAT_MS = 2000
"""How often the server is asked to send a sign of life."""
SILENCE_MAX_S = 12.0
"""The silence that is tolerated, unless the server promises a sign of life less often."""
CLIENT_PATIENCE_S = 30.0
"""By default, stompjs checks every 10 s whether the server has been silent for 20 s."""
OFFER_MIN_MS = 5000
"""The shortest interval of signs of life that canary promises. A session sends one every 4 s."""

HEAD_BYTES_MAX = 2**20
"""The maximum size of the command and the headers of a frame. Brokers pass on the headers of a user, up to
limits of their own. A body over `ANSWER_BYTES_MAX` is dropped."""

SIGNS_OF_LIFE = re.compile(rb"[\r\n]*")
COMMAND_START = re.compile(rb"[A-Z]{0,11}(\r?\n|\r?\Z)")
"""A command, or as much of it as has arrived."""
HEAD_END = re.compile(rb"\r?\n\r?\n")
ESCAPES = str.maketrans({"\\": r"\\", "\r": r"\r", "\n": r"\n", ":": r"\c"})
UNESCAPED = {escape: chr(letter) for letter, escape in ESCAPES.items()}
LINE_ENDS = str.maketrans("", "", "\r\n")


class Stomp(Framing):
    name = "stomp"
    path = "/ws"
    subprotocol = "v12.stomp"
    spans_messages = has_auth = needs_subscription = confirms = acknowledges = True
    skips_invalid = False  # the beginning of the next frame is not known
    usual_auth: ClassVar[Mapping[str, str]] = {"login": "{user}", "passcode": "{secret}"}
    usual_frames: ClassVar[Mapping[str, Any]] = {
        "subscribe": {
            "destination": Name("/topic/{room}", "Destination of a room, with {room} for its name")
        },
        "send": {
            "destination": Name("/topic/{room}", "Destination of a new message"),
            "body": {TEXT: "{text}"},
        },
    }

    def __init__(self, values: dict[str, Any]) -> None:
        super().__init__(values)
        self._frames = _FrameReader()
        self._is_connected = False

    @classmethod
    def accepts(cls, step: str, frame: Any) -> bool:
        return isinstance(frame, dict) and "destination" in frame and ("body" in frame) == (step == "send")

    def greeting(self, auth: Any) -> list[OutgoingFrame]:
        headers = {"accept-version": "1.2", "host": "/", "heart-beat": f"0,{HEART_BEAT_MS}", **(auth or {})}
        headers["heart-beat"] = _with_feasible_offer(str(headers["heart-beat"]))
        return [OutgoingFrame(_frame("CONNECT", headers, "", LINE_ENDS), LOGIN)]  # this frame has no escapes

    def subscribe(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        return _request("SUBSCRIBE", {"id": number, **frame}, "", str(number) if wants_answer else "")

    def send(self, frame: Any, room: str, number: int, wants_answer: bool) -> OutgoingFrame:
        headers = dict(frame)
        body = headers.pop("body")
        headers.setdefault("content-type", "text/plain" if isinstance(body, str) else "application/json")
        text = body if isinstance(body, str) else to_json(body)
        return _request("SEND", headers, text, str(number) if wants_answer else "")

    def ping(self) -> str | None:
        # Also if none was promised: some brokers close every connection that is silent for a minute.
        return "\n" if self._is_connected else None

    def read(self, message: bytes) -> Iterator[IncomingPart]:
        for (command, headers), body in self._frames.feed(message):
            if command == "MESSAGE":
                yield IncomingPart(Meaning.EVENT, {**headers, "body": from_json_or_text(body)})
            elif command == "RECEIPT":
                yield IncomingPart(Meaning.ANSWER, headers, headers.get("receipt-id", ""))
            elif command == "CONNECTED":
                self._is_connected = True
                promised, _, wanted = headers.get("heart-beat", "0").partition(",")
                if wanted.strip("0 ") or promised.strip("0 "):  # the server has heart-beating switched on
                    self.client_ping_s = OFFER_MIN_MS / 1000
                if every_ms := int(promised[:9]):  # more digits might not fit into a float
                    self.silence_max_s = max(SILENCE_MAX_S, 3 * every_ms / 1000)
                    self.patience_s = max(CLIENT_PATIENCE_S, self.silence_max_s)
                yield IncomingPart(Meaning.ANSWER, headers, LOGIN)
            elif command == "ERROR":
                reason = f"{headers.get('message', '')}: {body.decode(errors='replace')}"
                if not self._is_connected:
                    yield IncomingPart(Meaning.REFUSAL, reason, LOGIN)
                yield IncomingPart(Meaning.END, f"the server sent ERROR: {reason}")
            elif not self._is_connected:
                raise ValueError("no STOMP frame")


class _Head(NamedTuple):
    command: str
    headers: dict[str, str]


class _FrameReader:
    """Finds the frames in the received bytes. A websocket message may have many frames, or a part of one.

    Each byte is searched once, so the cost is linear in both cases.
    """

    def __init__(self) -> None:
        self._unread = bytearray()  # removing its beginning copies nothing
        self._searched = 0
        """The number of unread bytes in which the end of the head, or of the body, cannot begin."""
        self._head: _Head | None = None
        """The head of the frame whose body is awaited."""
        self._dropped = 0
        """The number of bytes that were dropped of this body, because it is too large."""

    def feed(self, data: bytes) -> Iterator[tuple[_Head, bytes]]:
        """Yield the head and body of each frame that is complete now.

        Raises ValueError for invalid data and beyond a limit.
        """
        self._unread += data
        while True:
            head = self._head = self._head or self._take_head()
            if head is None or (body := self._take_body(head)) is None:
                return
            self._head = None
            yield head, body

    def _take_head(self) -> _Head | None:
        if self._unread.startswith((b"\r", b"\n")) and (line_ends := SIGNS_OF_LIFE.match(self._unread)):
            self._take(line_ends.end())
        if not COMMAND_START.match(self._unread):
            raise ValueError("no STOMP frame")
        end = HEAD_END.search(self._unread, self._searched, HEAD_BYTES_MAX)
        if end is None:
            if len(self._unread) >= HEAD_BYTES_MAX:
                raise ValueError("the head of a frame is too large")
            self._searched = max(len(self._unread) - len(b"\r\n\r"), 0)
            return None
        head_bytes = self._take(end.end())[: end.start()]
        command, *lines = re.split(r"\r?\n", head_bytes.decode(errors="replace"))
        headers: dict[str, str] = {}
        for line in lines:
            name, _, value = line.partition(":")
            if "\\" in line and command != "CONNECTED":  # that frame has no escapes
                name, value = _unescaped(name), _unescaped(value)
            headers.setdefault(name, value)  # of a repeated header the first counts
        return _Head(command, headers)

    def _take_body(self, head: _Head) -> bytes | None:
        announced = head.headers.get("content-length", "")
        if announced.isdecimal():
            length = int(announced) - self._dropped
        elif (length := self._unread.find(b"\0", self._searched)) < 0:
            length = self._searched = len(self._unread)  # at least
        if self._dropped + length > SKIPPED_BYTES_MAX:
            raise ValueError("a frame is too large")
        if self._dropped + length > ANSWER_BYTES_MAX:
            count = len(self._take(length))
            self._dropped += count
            length -= count
        if length >= len(self._unread):
            return None
        if self._unread[length] != 0:
            raise ValueError("a frame is longer than its content-length")
        self._dropped = 0
        return self._take(length + 1)[:length]

    def _take(self, count: int) -> bytes:
        taken = bytes(self._unread[:count])
        del self._unread[:count]
        self._searched = 0
        return taken


def _unescaped(text: str) -> str:
    return re.sub(r"\\[\\rnc]", lambda escape: UNESCAPED[escape[0]], text)


def _with_feasible_offer(heart_beat: str) -> str:
    """Return the header `heart-beat` without a promise that canary cannot keep.

    The broker would close the connection.
    """
    offered, _, wanted = heart_beat.partition(",")
    if offered.strip().isdecimal() and 0 < int(offered) < OFFER_MIN_MS:
        return f"{OFFER_MIN_MS},{wanted}"
    return heart_beat


def _request(command: str, headers: Mapping[str, Any], body: str, receipt: str) -> OutgoingFrame:
    if receipt:
        headers = {**headers, "receipt": receipt}
    return OutgoingFrame(_frame(command, headers, body, ESCAPES), receipt)


def _frame(
    command: str, headers: Mapping[str, Any], body: str, escapes: Mapping[int, str | int | None]
) -> str:
    lines = [f"{name.translate(escapes)}:{str(value).translate(escapes)}" for name, value in headers.items()]
    return "\n".join([command, *lines, "", body]) + "\0"
