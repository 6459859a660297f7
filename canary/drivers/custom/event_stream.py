"""A stream of Server-Sent Events, with the methods of a websocket that a session needs."""

import zlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import httpx
import trio
from trio.lowlevel import ParkingLot
from websockets.exceptions import ConnectionClosed

from canary.drivers import AttachError, SessionEnded, Unreachable, WrongProtocol
from canary.drivers.calls import ANSWER_BYTES_MAX, InvalidRequest
from canary.drivers.codes import CLOSED, CodedError, code_of
from canary.drivers.custom.accounts import CHAT
from canary.drivers.custom.framings.sse import EventReader
from canary.drivers.front_door import challenge_in
from canary.drivers.logins import limit_in
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.background import BackgroundTasks
from canary.drivers.net.http_connection import HttpConnection
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.net.stream import BROKEN
from canary.drivers.net.tracing import record_answer, stage, trace_headers
from canary.drivers.network import Network, address_of, dial, headers_of, no_answer, note_call
from canary.drivers.text import READ_CHARS_MAX
from canary.drivers.websocket import HELLO_S, REDIRECTS, UNREAD_MAX, OnMessage, Refusal
from canary.events import ErrorCode

CONTENT_TYPE = "text/event-stream"
HEADERS = {"Accept": CONTENT_TYPE, "Accept-Encoding": "gzip", "Cache-Control": "no-cache"}
"""Browsers accept gzip too, and a proxy may buffer only the streams that it compresses."""

BUFFERED = "a proxy may buffer it"
ENDED = "the chat ended the event stream"

CUT_CHECKS = 5
"""A stream is buffered if all that arrived during so many checks of its session ended within an event."""


class StreamClosed(ConnectionClosed, CodedError):
    """The end of an event stream, or of polling. `violation` and `is_orderly` are as in `SessionEnded`."""

    def __init__(
        self, text: str, violation: bool = False, is_orderly: bool = False, code: ErrorCode | None = CLOSED
    ) -> None:
        super().__init__(None, None)
        self.text = text
        self.violation = violation
        self.is_orderly = is_orderly
        self.error_code = None if violation else code

    @classmethod
    def after(cls, error: Exception, preface: str = "") -> StreamClosed:
        """Return the end that an error of the chat has caused. A fault of canary or its machine is raised."""
        if isinstance(error, AttachError):
            return cls(f"{preface}{error}", code=code_of(error))
        if isinstance(error, StreamClosed):
            return error
        raise error


Begin = Callable[["EventStream"], Awaitable[None]]
"""Calls `EventStream.request` until it begins a stream."""


@asynccontextmanager
async def open_event_stream(begin: Begin) -> AsyncIterator[EventStream]:
    """Yield a stream that has begun. Raises as `open_websocket`."""
    stream = EventStream(begin)
    try:
        await stream.begin()
        yield stream
    finally:
        await stream.aclose()


def _is_stream(answer: httpx.Response) -> bool:
    kind = answer.headers.get("content-type", "").partition(";")[0]
    return answer.status_code == 200 and bool(kind.strip().lower() == CONTENT_TYPE)


class _UnpackedBody:
    """Iterates over the parts of a body. Raises httpx.TransportError, ValueError and zlib.error."""

    def __init__(self, answer: httpx.Response) -> None:
        assert isinstance(answer.stream, httpx.AsyncByteStream)
        self._parts = aiter(answer.stream)
        is_packed = answer.headers.get("content-encoding", "").lower() == "gzip"
        self._gzip = zlib.decompressobj(zlib.MAX_WBITS | 16) if is_packed else None

    def __aiter__(self) -> _UnpackedBody:
        return self

    async def __anext__(self) -> bytes:
        if self._gzip is None:
            return await anext(self._parts)
        if self._gzip.eof:
            raise StopAsyncIteration
        part = self._gzip.decompress(await anext(self._parts), ANSWER_BYTES_MAX)
        if self._gzip.unconsumed_tail:
            raise ValueError(f"a part of the event stream expands to over {ANSWER_BYTES_MAX >> 20} MiB")
        return part


async def _beginning_of(answer: httpx.Response) -> bytes:
    """Return the beginning of the body of a refusal, as far as it can be read."""
    body = b""
    with suppress(httpx.TransportError, ValueError, zlib.error):
        async for part in _UnpackedBody(answer):
            if len(body := body + part) > READ_CHARS_MAX:
                break
    return body


class EventStream:
    """Implements `canary.drivers.live.LiveConnection`, except that it sends nothing after its request."""

    def __init__(self, begin: Begin) -> None:
        self.headers = httpx.Headers()
        self.resume: Callable[[], Awaitable[None]] | None = None
        """Runs in place of the end if the chat ends a stream with ids in order. It must call `begin`."""
        self._begin = begin
        self._tasks = BackgroundTasks()
        self._connection: HttpConnection | None = None
        self._answer: httpx.Response | None = None
        self._events = EventReader()
        self._cut_checks = 0
        self._end: Exception | None = None
        self._of_this_read: list[bytes] = []
        self._unread: list[tuple[bytes, Arrival]] = []
        self._listeners: tuple[OnMessage, Callable[[], None]] | None = None
        self._changed = ParkingLot()

    @property
    def received_at(self) -> float:
        """When data last arrived, also a comment."""
        assert self._connection is not None
        return self._connection.stream.arrival.at

    @property
    def retry_s(self) -> float:
        return self._events.retry_s

    async def begin(self) -> None:
        """Request the stream, with the id of its last event. Raises AttachError and OwnFault."""
        await self._begin(self)
        self._tasks.start(self._follow_answer, self._end_with)

    async def request(
        self, network: Network, url: str, request: httpx.Request, refusal: Refusal
    ) -> httpx.Response | None:
        """Send a request to the server at `url`. Return its answer if that is a redirect and no stream."""
        await self._close_connection()
        dialled = await dial(network, url)
        try:
            with trio.fail_after(HELLO_S):
                self._connection = await HttpConnection.over(dialled, request.url, network.tls)
                with stage("handshake", *address_of(url), "GET") as reached:
                    self._add_headers(request, network)
                    self._answer = answer = await self._connection.ask(request)
                    reached.status = answer.status_code
                    body = await _beginning_of(answer) if answer.is_error else b""
            note_call(network, request, answer)
        except trio.TooSlowError:
            silence = f"{url} accepts connections, but began no event stream within {HELLO_S:g} s"
            causes = f"{BUFFERED}, or the server may hang, or send its headers only with the first event"
            raise Unreachable(f"{silence}; {causes}") from None
        except httpx.LocalProtocolError as error:
            raise InvalidRequest(str(error)) from None
        except (*BROKEN, httpx.TransportError) as error:
            raise no_answer(error, url, CHAT) from error
        self.headers, status = answer.headers, answer.status_code
        if not request.extensions.get(FOREIGN):
            record_answer(status, self.headers, is_stream=status == 200)
        if status in REDIRECTS and "location" in self.headers:
            return httpx.Response(status, headers=self.headers, request=request)
        if challenge := challenge_in(url, status, self.headers):
            raise challenge
        if status != 200:
            refused = refusal(status, body)
            raise limit_in(status, self.headers, str(refused)) or refused
        if not _is_stream(answer):
            raise WrongProtocol(f"step `connect` got no `{CONTENT_TYPE}`; check `preset` and `connect.path`")
        return None

    def _add_headers(self, request: httpx.Request, network: Network) -> None:
        request.headers.update(HEADERS)
        if not request.extensions.get(FOREIGN):
            request.headers.update({**trace_headers(), **headers_of(network)})
        if last_id := self._events.last_id.strip():
            request.headers.update({b"Last-Event-ID": last_id})

    async def _follow_answer(self) -> None:
        """Pass on the events of the answer, and then resume the stream. Raises its end."""
        try:
            await self._read_events()
        except httpx.TransportError:
            raise StreamClosed("the connection broke") from None
        except (ValueError, zlib.error) as error:
            raise StreamClosed(str(error), violation=True) from None
        if self.resume is None or not self._events.last_id:
            raise StreamClosed(ENDED, is_orderly=True)
        await self.resume()

    async def _read_events(self) -> None:
        assert self._connection is not None
        assert self._answer is not None
        stream, answer = self._connection.stream, self._answer
        self._events, self._cut_checks = EventReader(self._events.last_id, self._events.retry_s), 0
        stream.on_drained = self._pass_on
        try:
            async for part in _UnpackedBody(answer):
                stream.measured.is_session = self._listeners is not None
                if part:
                    self._of_this_read += self._events.feed(part)
                    if not self._events.is_within_event:
                        self._cut_checks = 0
                while len(self._unread) >= UNREAD_MAX:
                    await self._changed.park()
        finally:
            stream.on_drained = None
            self._pass_on()
            await self._close_connection()

    def _pass_on(self) -> None:
        """Pass on the events of one read. All but the last may have arrived earlier."""
        assert self._connection is not None
        events, self._of_this_read, last = self._of_this_read, [], self._connection.stream.arrival
        for number, event in enumerate(events, 1):
            arrival = last if number == len(events) else last.coalesced()
            if self._listeners is None:
                self._unread.append((event, arrival))
            else:
                self._listeners[0](event, arrival)

    def _end_with(self, error: Exception) -> None:
        self._end = self._end or error
        self._tasks.cancel()
        if self._listeners is not None:
            self._listeners[1]()

    async def _close_connection(self) -> None:
        answer, self._answer = self._answer, None
        with trio.CancelScope(shield=True):  # nothing here waits for the server
            if self._connection is not None:
                await self._connection.aclose()
            if answer is not None:
                await answer.aclose()

    def check_buffering(self) -> None:
        """Raise SessionEnded if a proxy passes on only full buffers. Call it at each check of the session.

        Each heartbeat then pushes earlier ones through before their deadline, while a user in a quiet room
        would wait without end.
        """
        if self._events.is_within_event:
            self._cut_checks += 1
        if self._cut_checks > CUT_CHECKS:
            raise SessionEnded(
                f"the event stream keeps stopping in the middle of an event; {BUFFERED}", violation=True
            )

    @property
    def is_open(self) -> bool:
        return self._end is None

    @property
    def alive_at(self) -> float:
        """An open stream counts as alive, as it does for a browser.

        It has no pings. If silence excused a missing heartbeat, a proxy that holds back all events would
        never cause a page.
        """
        return trio.current_time() if self.is_open else self.received_at

    def listen(self, on_message: OnMessage, on_end: Callable[[], None]) -> None:
        self._listeners = on_message, on_end
        unread, self._unread = self._unread, []
        for event, arrival in unread:
            on_message(event, arrival)
        self._changed.unpark_all()
        if not self.is_open:
            on_end()

    def post(self, message: str | bytes) -> None:
        raise AssertionError("a description with an event stream has no frames")

    async def send(self, message: str) -> None:
        self.post(message)

    def post_ping(self) -> None:
        """Do nothing."""

    async def ended(self) -> ConnectionClosed:
        assert self._end is not None
        return StreamClosed.after(self._end, f"{ENDED}, and it could not be resumed: ")

    async def aclose(self) -> None:
        self._end_with(StreamClosed("canary closed the event stream"))
        # The session refers to this object, and garbage collection is rare in an agent.
        self.resume = self._listeners = None
        await self._close_connection()
