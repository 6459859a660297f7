"""Server-Sent Events, by "Interpreting an event stream" in section 9.2 of the WHATWG's HTML standard.

An event is the list `[NAME, DATA]` in patterns and paths.
"""

from codecs import BOM_UTF8
from collections.abc import Iterator

from canary.drivers.calls import ANSWER_BYTES_MAX
from canary.drivers.custom.framings.framing import Framing, IncomingPart, Meaning, from_json_or_text
from canary.drivers.lenient_json import read_json

RETRY_S = 3.0
"""The wait before a stream is resumed, unless it gives another in `retry`. It is that of Chromium."""


class EventReader:
    """Divides the body of an event stream into events. Each is its name, a line feed and its data."""

    def __init__(self, last_id: bytes = b"", retry_s: float = RETRY_S) -> None:
        self.last_id = last_id
        """The id at the end of the last complete event."""
        self.retry_s = retry_s
        self._id = last_id
        self._line = bytearray()
        self._name = b""
        self._data = bytearray()
        self._is_too_large = False
        self._is_first_line = True
        self._is_after_cr = False

    @property
    def is_within_event(self) -> bool:
        """Whether data of an event has arrived, and its end has not."""
        return bool(self._data) or self._line.startswith(b"data:")

    def feed(self, part: bytes) -> Iterator[bytes]:
        """Yield the events that this part completes. It must not be empty. A too large event is skipped."""
        rest = part.removeprefix(b"\n") if self._is_after_cr else part
        self._is_after_cr = part.endswith(b"\r")
        for piece in rest.splitlines(keepends=True):
            self._line += piece
            if len(self._line) + len(self._data) + len(self._name) > ANSWER_BYTES_MAX:
                self._is_too_large = True
                self._name, self._data = b"", bytearray()
                del self._line[1:]  # enough to distinguish it from the empty line that ends the event
            if piece.endswith((b"\n", b"\r")) and (event := self._end_line()):
                yield event

    def _end_line(self) -> bytes:
        line = bytes(self._line).rstrip(b"\r\n")
        self._line.clear()
        if self._is_first_line:
            line, self._is_first_line = line.removeprefix(BOM_UTF8), False
        field, _, value = line.partition(b":")
        if field == b"event":
            self._name = value.removeprefix(b" ")
        elif field == b"data":
            self._data += value.removeprefix(b" ") + b"\n"
        elif field == b"id" and b"\0" not in value:
            self._id = value.removeprefix(b" ")
        elif field == b"retry" and value.removeprefix(b" ").isdigit():
            self.retry_s = float(value) / 1000
        elif not line:
            self.last_id = self._id
            name, data = self._name or b"message", b"" if self._is_too_large else self._data
            self._name, self._data, self._is_too_large = b"", bytearray(), False
            return name + b"\n" + data[:-1] if data else b""
        return b""


class ServerSentEvents(Framing):
    """Reads the events of `EventReader`."""

    name = "sse"
    is_event_stream = True

    def read(self, message: bytes) -> Iterator[IncomingPart]:
        name, _, data = message.decode(errors="replace").partition("\n")
        # JSON may be spread over several lines of data. A broken object is no delivery, as with a websocket.
        content = read_json(data.encode()) if data.startswith("{") else from_json_or_text(data.encode())
        yield IncomingPart(Meaning.EVENT, [name, content])
