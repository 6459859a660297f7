"""A stream of Server-Sent Events, with the methods of a websocket that a session needs."""

import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing

import httpx
import trio
from websockets.exceptions import ConnectionClosed

from canary.drivers import SessionEnded, Unreachable, WrongProtocol
from canary.drivers.calls import ANSWER_BYTES_MAX, InvalidRequest
from canary.drivers.custom.accounts import CHAT
from canary.drivers.custom.framings.sse import EventReader
from canary.drivers.logins import limit_in
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.http1 import AnswerReader, Head, request_bytes
from canary.drivers.net.reactor import BROKEN, Link, TlsLink, reactor_running
from canary.drivers.net.tracing import stage, trace_headers
from canary.drivers.net.waiting import WaitingTasks
from canary.drivers.network import Network, address_of, dial, headers_of, no_answer, redirect_text
from canary.drivers.text import READ_CHARS_MAX
from canary.drivers.websocket import HELLO_S, REDIRECTS, UNREAD_MAX, OnMessage, Refusal, raise_if_bug

CONTENT_TYPE = "text/event-stream"
HEADERS = {"Accept": CONTENT_TYPE, "Accept-Encoding": "gzip", "Cache-Control": "no-cache"}
"""Browsers accept gzip too, and a proxy may buffer only the streams that it compresses."""

BUFFERED = "a proxy may buffer it"

CUT_CHECKS = 5
"""A stream is buffered if all that arrived during so many checks of its session ended within an event."""


class StreamClosed(ConnectionClosed):
    """The end of an event stream. `violation` is as in `DriverError`."""

    def __init__(self, text: str, violation: bool = False) -> None:
        super().__init__(None, None)
        self.text = text
        self.violation = violation


@asynccontextmanager
async def open_event_stream(
    network: Network, url: str, request: httpx.Request, refusal: Refusal
) -> AsyncIterator["EventStream"]:
    """Send a request to the node at `url`, and yield the stream that answers it. Raises as `open_websocket`."""
    host, port = address_of(url)
    async with reactor_running() as reactor:
        link = reactor.link(await dial(network, url))
        if url.startswith("https:"):
            link = TlsLink(link, network.tls(), host)
        with closing(EventStream(link)) as stream:
            try:
                with trio.fail_after(HELLO_S):
                    if isinstance(link, TlsLink):
                        with stage("tls", host, port):
                            await link.handshake()
                    with stage("handshake", host, port, "GET") as reached:
                        request.headers.update({**HEADERS, **trace_headers(), **headers_of(network)})
                        head, body = await stream.ask(request)
                        reached.status = head.status
            except trio.TooSlowError:
                silence = f"{url} accepts connections, but began no event stream within {HELLO_S:g} s"
                causes = f"{BUFFERED}, or the server may hang, or send its headers only with the first event"
                raise Unreachable(f"{silence}; {causes}") from None
            except httpx.LocalProtocolError as error:
                raise InvalidRequest(str(error)) from None
            except (*BROKEN, httpx.RemoteProtocolError) as error:
                raise no_answer(error, url, CHAT) from error
            _require_stream(head, body, url, refusal)
            yield stream


def _is_stream(head: Head) -> bool:
    kind = head.by_name.get("content-type", "").partition(";")[0]
    return head.status == 200 and kind.strip().lower() == CONTENT_TYPE


def _require_stream(head: Head, body: bytes, url: str, refusal: Refusal) -> None:
    if head.status in REDIRECTS and "location" in head.by_name:
        raise WrongProtocol(redirect_text(url, head.by_name["location"]))
    if head.status != 200:
        error = refusal(head.status, body)
        raise limit_in(head.status, head.by_name, str(error)) or error
    if not _is_stream(head):
        raise WrongProtocol(f"step `connect` got no `{CONTENT_TYPE}`; check `preset` and `connect.path`")


class EventStream:
    """Implements `canary.drivers.live.LiveConnection`, except that it sends nothing after its request."""

    def __init__(self, link: Link) -> None:
        self.headers = httpx.Headers()
        self.received_at = trio.current_time()
        """When data last arrived, also a comment."""
        self._link = link
        self._answer = AnswerReader()
        self._gzip = zlib.decompressobj(zlib.MAX_WBITS | 16)
        self._other_body = b""
        """The beginning of an answer that is no stream."""
        self._events = EventReader()
        self._cut_checks = 0
        self._end: Exception | None = None
        self._unread: list[tuple[bytes, Arrival]] = []
        self._on_message: OnMessage = self._keep
        self._changed = WaitingTasks()
        self._on_end: Callable[[], None] = self._changed.wake
        link.receive = self._receive

    async def ask(self, request: httpx.Request) -> tuple[Head, bytes]:
        """Return the head of the answer and, unless it begins a stream, the beginning of its body."""
        self._link.write(request_bytes(request, b""))
        answer = self._answer
        while self.is_open and (answer.head is None or answer.head.status != 200):
            await self._changed.wait()
        if answer.head is None:
            assert self._end is not None
            raise self._link.failure or self._end
        self.headers = httpx.Headers(answer.head.headers)
        return answer.head, self._other_body

    def _receive(self, data: bytes, arrival: Arrival) -> None:
        answer, events = self._answer, list[bytes]()
        self.received_at = arrival.at
        try:
            answer.feed(data)
            if answer.head is not None and (part := self._take_body(answer.head)):
                if _is_stream(answer.head):
                    events.extend(self._events.feed(part))
                else:
                    self._other_body += part
                if not self._events.is_within_event:
                    self._cut_checks = 0
            if answer.is_complete or self._gzip.eof or len(self._other_body) > READ_CHARS_MAX:
                self._end = StreamClosed("the chat ended the event stream")
        except httpx.RemoteProtocolError as error:
            self._end = error
        except (ValueError, zlib.error) as error:
            self._end = StreamClosed(str(error), violation=True)
        for number, event in enumerate(events, 1):
            self._on_message(event, arrival if number == len(events) else arrival.coalesced())
        if not self.is_open:
            self._link.close()
            self._on_end()
        self._changed.wake()

    def _take_body(self, head: Head) -> bytes:
        """Remove what has arrived of the body, and return it decompressed. Raises ValueError and zlib.error."""
        part = bytes(self._answer.body)
        self._answer.body.clear()
        if head.by_name.get("content-encoding", "").lower() == "gzip":
            part = self._gzip.decompress(part, ANSWER_BYTES_MAX)
            if self._gzip.unconsumed_tail:
                raise ValueError(f"a part of the event stream expands to over {ANSWER_BYTES_MAX >> 20} MiB")
        return part

    def check_buffering(self) -> None:
        """Raise SessionEnded if a proxy passes on only full buffers. Call it at each check of the session.

        Each heartbeat then pushes earlier ones through before their deadline, while a user in a quiet room would wait without end.
        """
        if self._events.is_within_event:
            self._cut_checks += 1
        if self._cut_checks > CUT_CHECKS:
            raise SessionEnded(
                f"the event stream keeps stopping in the middle of an event; {BUFFERED}", violation=True
            )

    def _keep(self, event: bytes, arrival: Arrival) -> None:
        self._unread.append((event, arrival))
        if len(self._unread) >= UNREAD_MAX:
            self._link.pause()

    @property
    def is_open(self) -> bool:
        return self._end is None

    @property
    def alive_at(self) -> float:
        """An open stream counts as alive, as it does for a browser.

        It has no pings. If silence excused a missing heartbeat, a proxy that holds back all events would never cause a page.
        """
        return trio.current_time() if self.is_open else self.received_at

    def listen(self, on_message: OnMessage, on_end: Callable[[], None]) -> None:
        self._on_message, self._on_end = on_message, on_end
        unread, self._unread = self._unread, []
        for event, arrival in unread:
            on_message(event, arrival)
        if self.is_open:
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
        raise_if_bug(self._link)
        return self._end if isinstance(self._end, StreamClosed) else StreamClosed("the connection broke")

    def close(self) -> None:
        self._end = self._end or StreamClosed("canary closed the event stream")
        self._link.close()
        self._answer.close()
        self._on_end()
        # The session refers to this object, and garbage collection is rare in an agent.
        self._on_message, self._on_end = lambda event, arrival: None, self._changed.wake
