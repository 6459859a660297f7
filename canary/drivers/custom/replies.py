"""Reads the reply of a described chat's assistant, from the session or from the answer to the question."""

import codecs
import zlib
from collections import deque
from collections.abc import AsyncGenerator, Iterator
from typing import Any, cast

import httpx
import trio
from trio.lowlevel import ParkingLot

from canary.drivers.calls import ANSWER_BYTES_MAX
from canary.drivers.custom.description import DescribedReply, ReplyEvent
from canary.drivers.custom.framings.framing import from_json_or_text
from canary.drivers.custom.framings.sse import EventReader
from canary.drivers.custom.templates import Values, matches
from canary.drivers.lenient_json import pick
from canary.drivers.probes import Chunk, ReplyEnd
from canary.http.body import ZLIB_PACKINGS

EARLY_MAX = 2000
"""So many events are kept while the placeholders of their patterns are not known yet."""


class SessionReply:
    """Implements `IncomingReply` for events that are passed to `take_event`.

    They may overtake the answer to the question, whose values the patterns need. So they wait for `begin`.
    """

    def __init__(self, described: DescribedReply) -> None:
        self.asked_at = trio.current_time()
        self.expected = described.contains
        self._described = described
        self._values: Values | None = None
        self._early: list[tuple[Any, float]] = []
        self._unread: deque[Chunk | ReplyEnd] = deque()
        self._changed = ParkingLot()
        self._is_closed = False

    def begin(self, values: Values) -> None:
        """Set the placeholders of the question."""
        self._values, early, self._early = values, self._early, []
        for event, at in early:
            self.take_event(event, at)

    def take_event(self, event: Any, at: float) -> None:
        if self._is_closed:
            return
        if self._values is not None:
            self._unread.extend(self._read(event, at))
            self._changed.unpark_all()
        elif len(self._early) < EARLY_MAX and any(self._fits(one, event) for one in self._described.patterns):
            self._early.append((event, at))

    def _fits(self, pattern: Any, event: Any) -> bool:
        return pattern is None or matches(pattern, event, self._values)

    def _read(self, event: Any, at: float) -> Iterator[Chunk | ReplyEnd]:
        chunk, end, failed = self._described.chunk, self._described.end, self._described.failed
        if failed is not None and self._fits(failed, event):
            yield ReplyEnd(at, problem="the chat reported an error")
            return
        if chunk and self._fits(chunk.match, event):
            text, number = _text(chunk, event), _number(chunk, event)
            if text is not None or number is not None:
                yield Chunk(at, text or "", self._described.grows and text is not None, number)
        if end and self._fits(end.match, event):
            yield ReplyEnd(at, _text(end, event), _number(end, event))

    async def receive(self) -> Chunk | ReplyEnd:
        await trio.lowlevel.checkpoint_if_cancelled()
        while not self._unread:
            await self._wait_for_events()
        return self._unread.popleft()

    async def _wait_for_events(self) -> None:
        await self._changed.park()

    async def aclose(self) -> None:
        self._is_closed = True
        self._early.clear()
        self._unread.clear()


def _text(described: ReplyEvent, event: Any) -> str | None:
    text = pick(event, described.text) if described.text else None
    return text if isinstance(text, str) else None


def _number(described: ReplyEvent, event: Any) -> int | None:
    number = pick(event, described.number) if described.number else None
    if isinstance(number, str) and number.isdecimal() and len(number) < 10:
        return int(number)
    return number if type(number) is int else None


class AnswerReply(SessionReply):
    """Implements `IncomingReply` for the body of an HTTP answer, which `take_answer` gets.

    the body is                        an event is
    `text/event-stream`                `[NAME, DATA]`
    `application/json`                 the whole document
    any other, with `chunk.text = "."` each piece of text that arrives
    any other                          each line, as in JSON Lines
    """

    def __init__(self, described: DescribedReply) -> None:
        super().__init__(described)
        self._stream: httpx.AsyncByteStream | None = None
        self._parts: AsyncGenerator[bytes] | None = None
        self._content_type = ""
        self._unpacker: zlib._Decompress | None = None
        self._size = 0
        self._events = EventReader()
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._rest = bytearray()

    def take_answer(self, response: httpx.Response) -> None:
        assert isinstance(response.stream, httpx.AsyncByteStream)
        self._stream = response.stream
        self._parts = cast(AsyncGenerator[bytes], aiter(response.stream))
        self._content_type = response.headers.get("content-type", "").partition(";")[0].strip().lower()
        if response.headers.get("content-encoding", "").lower() in ZLIB_PACKINGS:
            self._unpacker = zlib.decompressobj(zlib.MAX_WBITS | 32)

    async def _wait_for_events(self) -> None:
        assert self._parts is not None
        try:
            part = await anext(self._parts, None)
            at = trio.current_time()
            if part and self._unpacker:
                part = self._unpacker.decompress(part, ANSWER_BYTES_MAX + 1)
        except httpx.RequestError, zlib.error:
            self._unread.append(ReplyEnd(trio.current_time(), problem="the connection broke"))
            return
        self._size += len(part or b"")
        if self._size > ANSWER_BYTES_MAX:
            self._unread.append(ReplyEnd(at, problem=f"canary reads at most {ANSWER_BYTES_MAX >> 20} MiB"))
        elif part is None:
            if self._rest:
                self.take_event(from_json_or_text(bytes(self._rest)), at)
            problem = "the answer ended without the event `end`" if self._described.end else ""
            self._unread.append(ReplyEnd(at, problem=problem))
        elif part:
            for event in self._events_in(part):
                self.take_event(event, at)

    def _events_in(self, part: bytes) -> Iterator[Any]:
        chunk = self._described.chunk
        if self._content_type == "text/event-stream":
            for event in self._events.feed(part):
                name, _, data = event.partition(b"\n")
                yield [name.decode(errors="replace"), from_json_or_text(data)]
        elif self._content_type == "application/json":
            self._rest += part
        elif chunk and chunk.text == ".":
            yield self._decoder.decode(part)
        else:
            self._rest += part
            if b"\n" in part:
                *lines, self._rest = self._rest.split(b"\n")
                yield from (from_json_or_text(bytes(line)) for line in lines if line.strip())

    async def aclose(self) -> None:
        await super().aclose()
        if self._stream is not None and self._parts is not None:
            await self._parts.aclose()
            await self._stream.aclose()
