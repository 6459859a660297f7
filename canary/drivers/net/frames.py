"""Takes complete messages out of the bytes of a websocket, and leaves everything else to the library.

Nearly every frame is a message of its own, and its end is easy to find. The library's parser would cost as
much as the rest of the way to the judge. It gets the handshake, control frames, messages in several frames,
and all that breaks the protocol. The tests compare the result with the library's own client.
"""

import re

from websockets.client import ClientProtocol
from websockets.protocol import Event, State

from canary.drivers.net.http1 import HEAD_BYTES_MAX

WHOLE = (0x81, 0x82)
"""The first byte of a text or binary message in one frame: RFC 6455, section 5.2."""
VALID = frozenset(fin | opcode for fin in (0, 0x80) for opcode in (0, 1, 2, 8, 9, 10))
"""The first bytes of all frames that the RFC defines."""
CONTROL = 0x08
"""The bit that control frames have in their first byte."""
HEAD_END = re.compile(rb"\n\r?\n")
FOLD = re.compile(rb"\r?\n[ \t]+")
"""Continues a header on the next line. Browsers read it as a space, and the library refuses it."""
SKIPPED_BYTES_MAX = 100 * 2**20
"""A message up to this size is skipped if it is too large to read, because the chat's own clients accept it.
It is the default limit of `ws`, their websocket library in Node.js. A larger one ends the connection."""


class SkippedFrame(bytes):
    """Precedes a frame whose data was dropped. The message of that frame must be discarded."""

    __slots__ = ()


class Binary(bytes):
    """A message that the server sent as binary data and not as text."""

    __slots__ = ()


class FrameReader:
    """Splits the bytes received on one websocket into messages.

    `protocol` is the object in which the package `websockets` keeps the state of the connection. Messages
    that consist of several frames, and frames that are no messages, such as pings, are parsed by that
    package. `bytes_max` is the `max_size` that `protocol` was given: the data of a larger message is dropped,
    see `SkippedFrame`.
    """

    __slots__ = (
        "_bytes_max",
        "_has_head",
        "_is_in_message",
        "_is_left_to_library",
        "_message_bytes",
        "_missing",
        "_more",
        "_protocol",
        "_rest",
        "_to_drop",
    )

    def __init__(self, protocol: ClientProtocol, bytes_max: int = 2**20) -> None:
        self._protocol = protocol
        self._bytes_max = bytes_max
        self._rest = b""
        """The beginning of a frame."""
        self._more = bytearray()
        """What arrived of this frame later. At first, the unfinished head of the handshake's answer."""
        self._has_head = False
        self._missing = 0
        """The number of bytes that this frame still needs. 0 if that is not known."""
        self._is_in_message = False
        """True between the frames of one message."""
        self._message_bytes = 0
        """The size of its frames so far."""
        self._to_drop = 0
        """The number of bytes that are still to come of a skipped frame."""
        self._is_left_to_library = False
        """True after an invalid or compressed frame has begun. The library gets everything that follows."""

    def feed(self, data: bytes) -> list[bytes | Event]:
        """Parse received bytes, and return the messages and other frames that are complete now, in order.

        A message is returned as bytes, a binary one as `Binary`. Any other frame, such as a ping or one part
        of a divided message, is returned as an event of the package `websockets`.
        """
        if self._missing > len(data):
            self._missing -= len(data)
            self._more += data
            return []
        if self._protocol.state is State.CONNECTING:
            return self._feed_handshake(data)
        if self._rest:
            data = b"".join((self._rest, self._more, data))
            self._rest, self._missing = b"", 0
            self._more.clear()
        return self._split(data)

    def end(self) -> list[bytes | Event]:
        """Record the end of the connection, and return what `feed` has not returned yet.

        The package `websockets` then determines how the websocket was closed.
        """
        if self._rest or self._more:
            self._protocol.receive_data(b"".join((self._rest, self._more)))
        self._rest = b""
        self._protocol.receive_eof()
        return [*self._protocol.events_received()]

    def _split(self, data: bytes) -> list[bytes | Event]:
        found: list[bytes | Event] = []
        place, length = self._to_drop, len(data)
        while place < length:
            if self._is_left_to_library or self._protocol.state is not State.OPEN:
                found += self._feed_library(data[place:])
                break
            start = place + 2
            if length < start:
                self._rest = data[place:]
                break
            first, size = data[place], data[place + 1]
            if size == 126 or size == 127:
                start += 2 if size == 126 else 8
                if length < start:
                    self._rest = data[place:]
                    break
                size = int.from_bytes(data[place + 2 : start])
            elif size > 127:  # masked, which no server may do
                size = SKIPPED_BYTES_MAX + 1
            total = size if first & CONTROL else size + self._message_bytes
            if first not in VALID or total > (self._bytes_max if first & CONTROL else SKIPPED_BYTES_MAX):
                self._is_left_to_library = True
                continue
            end = start + size
            if total > self._bytes_max:
                found += [SkippedFrame(), *self._feed_frame(bytes([first, 0]), total)]
            elif length < end:
                self._rest, self._missing = data[place:], end - length
                break
            elif first in WHOLE and not self._is_in_message:
                found.append(data[start:end] if first == WHOLE[0] else Binary(data[start:end]))
            else:
                found += self._feed_frame(data[place:end], total)
            place = end
        self._to_drop = place - length if place > length else 0
        return found

    def _feed_frame(self, frame: bytes, message_bytes: int) -> list[bytes | Event]:
        if not frame[0] & CONTROL:
            self._is_in_message = frame[0] < 0x80
            self._message_bytes = message_bytes if self._is_in_message else 0
        return self._feed_library(frame)

    def _feed_handshake(self, data: bytes) -> list[bytes | Event]:
        # Frames may follow the answer in the same read.
        if self._has_head:
            return self._feed_library(data)
        self._more += data
        end = HEAD_END.search(self._more, max(0, len(self._more) - len(data) - 3))
        if end is None and b"HTTP/".startswith(self._more[:5]) and len(self._more) <= HEAD_BYTES_MAX:
            return []
        received, head_bytes = bytes(self._more), end.end() if end else len(self._more)
        self._has_head = True
        self._more.clear()
        return self._feed_library(FOLD.sub(b" ", received[:head_bytes])) + self._split(received[head_bytes:])

    def _feed_library(self, data: bytes) -> list[bytes | Event]:
        self._protocol.receive_data(data)
        return [*self._protocol.events_received()]
