"""A stream of Server-Sent Events, with the methods of a websocket that a session needs."""

import zlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing

import httpx
import trio
from websockets.exceptions import ConnectionClosed

from canary.drivers import AttachError, SessionEnded, Unreachable, WrongProtocol
from canary.drivers.calls import ANSWER_BYTES_MAX, InvalidRequest
from canary.drivers.codes import CLOSED, CodedError, code_of
from canary.drivers.custom.accounts import CHAT
from canary.drivers.custom.framings.sse import EventReader
from canary.drivers.custom.web.background import BackgroundTasks
from canary.drivers.front_door import challenge_in
from canary.drivers.logins import limit_in
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.http1 import AnswerReader, Head, request_bytes
from canary.drivers.net.reactor import BROKEN, Link, Reactor, TlsLink, reactor_running
from canary.drivers.net.tracing import record_answer, stage, trace_headers
from canary.drivers.net.transport import FOREIGN
from canary.drivers.net.waiting import WaitingTasks
from canary.drivers.network import Network, address_of, dial, headers_of, no_answer
from canary.drivers.text import READ_CHARS_MAX
from canary.drivers.websocket import HELLO_S, REDIRECTS, UNREAD_MAX, OnMessage, Refusal, raise_if_bug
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
    def after(cls, error: Exception, preface: str = "") -> "StreamClosed":
        """Return the end that an error of the chat has caused. A fault of canary or its machine is raised."""
        if isinstance(error, AttachError):
            return cls(f"{preface}{error}", code=code_of(error))
        if isinstance(error, StreamClosed):
            return error
        raise error


Begin = Callable[["EventStream"], Awaitable[None]]
"""Calls `EventStream.request` until it begins a stream."""


@asynccontextmanager
async def open_event_stream(begin: Begin) -> AsyncIterator["EventStream"]:
    """Yield a stream that has begun. Raises as `open_websocket`."""
    async with reactor_running() as reactor:
        with closing(EventStream(reactor, begin)) as stream:
            await stream.begin()
            yield stream


def _is_stream(head: Head) -> bool:
    kind = head.by_name.get("content-type", "").partition(";")[0]
    return head.status == 200 and kind.strip().lower() == CONTENT_TYPE


def _is_redirect(head: Head) -> bool:
    return head.status in REDIRECTS and "location" in head.by_name


def _require_stream(head: Head, body: bytes, refusal: Refusal) -> None:
    if head.status != 200:
        error = refusal(head.status, body)
        raise limit_in(head.status, head.by_name, str(error)) or error
    if not _is_stream(head):
        raise WrongProtocol(f"step `connect` got no `{CONTENT_TYPE}`; check `preset` and `connect.path`")


class EventStream:
    """Implements `canary.drivers.live.LiveConnection`, except that it sends nothing after its request."""

    def __init__(self, reactor: Reactor, begin: Begin) -> None:
        self.headers = httpx.Headers()
        self.received_at = trio.current_time()
        """When data last arrived, also a comment."""
        self.resume: Callable[[], Awaitable[None]] | None = None
        """Runs in place of the end if the chat ends a stream with ids in order. It must call `begin`."""
        self._reactor = reactor
        self._begin = begin
        self._tasks = BackgroundTasks(reactor)
        self._link: Link | None = None
        self._events = EventReader()
        self._is_streaming = False
        """False before `begin` has returned, and while the stream is resumed."""
        self._end: Exception | None = None
        self._unread: list[tuple[bytes, Arrival]] = []
        self._on_message: OnMessage = self._keep
        self._changed = WaitingTasks()
        self._on_end: Callable[[], None] = self._changed.wake

    @property
    def retry_s(self) -> float:
        return self._events.retry_s

    async def begin(self) -> None:
        """Request the stream, with the id of its last event. Raises AttachError and OwnFault."""
        await self._begin(self)
        self._is_streaming = True
        self._follow_answer()

    async def request(
        self, network: Network, url: str, request: httpx.Request, refusal: Refusal
    ) -> httpx.Response | None:
        """Send a request to the server at `url`. Return its answer if that is a redirect and no stream."""
        host, port = address_of(url)
        link = self._reactor.link(await dial(network, url))
        if url.startswith("https:"):
            link = TlsLink(link, network.tls(), host)
        self._read_from(link)
        try:
            with trio.fail_after(HELLO_S):
                if isinstance(link, TlsLink):
                    with stage("tls", host, port):
                        await link.handshake()
                with stage("handshake", host, port, "GET") as reached:
                    request.headers.update(HEADERS)
                    if not request.extensions.get(FOREIGN):
                        request.headers.update({**trace_headers(), **headers_of(network)})
                    head = await self._ask(link, request)
                    reached.status = head.status
        except trio.TooSlowError:
            silence = f"{url} accepts connections, but began no event stream within {HELLO_S:g} s"
            causes = f"{BUFFERED}, or the server may hang, or send its headers only with the first event"
            raise Unreachable(f"{silence}; {causes}") from None
        except httpx.LocalProtocolError as error:
            raise InvalidRequest(str(error)) from None
        except (*BROKEN, httpx.RemoteProtocolError) as error:
            raise no_answer(error, url, CHAT) from error
        self.headers = httpx.Headers(head.headers)
        if not request.extensions.get(FOREIGN):
            record_answer(head.status, self.headers, is_stream=head.status == 200)
        if _is_redirect(head):
            return httpx.Response(head.status, headers=self.headers, request=request)
        if challenge := challenge_in(url, head.status, self.headers):
            raise challenge
        _require_stream(head, self._other_body, refusal)
        return None

    def _read_from(self, link: Link) -> None:
        self._close_link()
        self._link = link
        self._answer = AnswerReader()
        self._answer_end: Exception | None = None
        self._is_complete = False
        """Whether the chat has ended the answer in order."""
        self._gzip = zlib.decompressobj(zlib.MAX_WBITS | 16)
        self._other_body = b""
        """The beginning of an answer that is no stream."""
        self._events = EventReader(self._events.last_id, self._events.retry_s)
        self._cut_checks = 0
        link.receive = self._receive

    async def _ask(self, link: Link, request: httpx.Request) -> Head:
        """Return the head of the answer. Of a refusal, wait for the beginning of the body too."""
        if last_id := self._events.last_id.strip():
            request.headers.update({b"Last-Event-ID": last_id})
        link.write(request_bytes(request, b""))
        answer = self._answer
        while self._answer_end is None and (answer.head is None or answer.head.status >= 400):
            await self._changed.wait()
        if answer.head is None:
            assert self._answer_end is not None
            raise link.failure or self._answer_end
        return answer.head

    def _receive(self, data: bytes, arrival: Arrival) -> None:
        answer, events = self._answer, list[bytes]()
        self.received_at = arrival.at
        try:
            answer.feed(data)
            if answer.head is not None and (part := self._take_body(answer.head)):
                if self._is_streaming or _is_stream(answer.head):
                    events.extend(self._events.feed(part))
                else:
                    self._other_body += part
                if not self._events.is_within_event:
                    self._cut_checks = 0
            if answer.is_complete or self._gzip.eof or len(self._other_body) > READ_CHARS_MAX:
                self._answer_end, self._is_complete = StreamClosed(ENDED), True
        except httpx.RemoteProtocolError as error:
            self._answer_end = error
        except (ValueError, zlib.error) as error:
            self._answer_end = StreamClosed(str(error), violation=True)
        for number, event in enumerate(events, 1):
            self._on_message(event, arrival if number == len(events) else arrival.coalesced())
        if self._answer_end is not None:
            self._close_link()
            self._follow_answer()
        if not self._is_streaming:
            self._changed.wake()

    def _follow_answer(self) -> None:
        """Resume or end the stream if its answer has ended."""
        if self._is_streaming and self._answer_end is not None:
            self._is_streaming = False
            assert self._link is not None
            is_orderly = self._is_complete and not self._link.failure
            if is_orderly and self.resume and self._events.last_id:
                self._tasks.start(self.resume, self._end_with)
            elif is_orderly:
                self._end_with(StreamClosed(ENDED, is_orderly=True))
            elif isinstance(self._answer_end, StreamClosed):
                self._end_with(self._answer_end)
            else:
                self._end_with(StreamClosed("the connection broke"))

    def _end_with(self, error: Exception) -> None:
        self._end = self._end or error
        self._tasks.cancel()
        self._close_link()
        self._on_end()

    def _close_link(self) -> None:
        if self._link is not None:
            self._link.close()
            self._answer.close()

    def _take_body(self, head: Head) -> bytes:
        """Remove what has arrived of the body, and return it decompressed.

        Raises ValueError and zlib.error.
        """
        part = bytes(self._answer.body)
        self._answer.body.clear()
        if head.by_name.get("content-encoding", "").lower() == "gzip":
            part = self._gzip.decompress(part, ANSWER_BYTES_MAX)
            if self._gzip.unconsumed_tail:
                raise ValueError(f"a part of the event stream expands to over {ANSWER_BYTES_MAX >> 20} MiB")
        return part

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

    def _keep(self, event: bytes, arrival: Arrival) -> None:
        self._unread.append((event, arrival))
        if len(self._unread) >= UNREAD_MAX and self._link is not None:
            self._link.pause()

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
        self._on_message, self._on_end = on_message, on_end
        unread, self._unread = self._unread, []
        for event, arrival in unread:
            on_message(event, arrival)
        if self.is_open and self._link is not None:
            self._link.resume()
        else:
            on_end()

    def post(self, message: str | bytes) -> None:
        raise AssertionError("a description with an event stream has no frames")

    async def send(self, message: str) -> None:
        self.post(message)

    def post_ping(self) -> None:
        """Do nothing."""

    async def ended(self) -> ConnectionClosed:
        assert self._link is not None
        assert self._end is not None
        raise_if_bug(self._link)
        return StreamClosed.after(self._end, f"{ENDED}, and it could not be resumed: ")

    def close(self) -> None:
        self._end_with(StreamClosed("canary closed the event stream"))
        # The session refers to this object, and garbage collection is rare in an agent.
        self.resume = None
        self._on_message, self._on_end = lambda event, arrival: None, self._changed.wake
