"""Websockets whose messages have arrival times, and whose silent failure is detected.

What the messages mean, and how a rejected handshake is reported, is left to the driver. A message of more
than `ANSWER_BYTES_MAX` bytes is skipped. After the first compressed message, such a message ends the
connection instead, and the limit applies to its inflated size.
"""

import logging
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from math import inf
from typing import Protocol, TypeVar

import httpx
import trio
from websockets.client import ClientProtocol
from websockets.exceptions import (
    ConnectionClosed,
    InvalidHandshake,
    InvalidHeaderValue,
    InvalidMessage,
    InvalidStatus,
    WebSocketException,
)
from websockets.extensions import Extension
from websockets.extensions.permessage_deflate import ClientPerMessageDeflateFactory, PerMessageDeflate
from websockets.frames import CloseCode, Frame, Opcode
from websockets.http11 import Response
from websockets.protocol import Event, State
from websockets.typing import ExtensionParameter, Subprotocol
from websockets.uri import parse_uri

from canary.drivers import AttachError, SessionEnded, Unreachable, WrongProtocol
from canary.drivers.calls import ANSWER_BYTES_MAX, InvalidRequest
from canary.drivers.codes import TIMEOUT, is_closed_by_us
from canary.drivers.front_door import challenge_in
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.frames import Binary, FrameReader, SkippedFrame
from canary.drivers.net.identity import IDENTITY
from canary.drivers.net.reactor import BROKEN, Link, StreamLink, TlsLink, reactor_running
from canary.drivers.net.tracing import record_answer, stage, trace_headers
from canary.drivers.net.waiting import WaitingTasks
from canary.drivers.network import (
    AGENT,
    Network,
    Sockets,
    address_of,
    dial,
    headers_of,
    no_answer,
    redirect_text,
)
from canary.drivers.own_fault import own_fault
from canary.drivers.silence import SessionSilent
from canary.drivers.text import client_rejection, error_text
from canary.events import Stamp
from canary.memory import count_new_websocket

HELLO_S = 5.0
"""Timeout of the websocket handshake, counted from the TCP connection. The chat's first messages, up to a
complete login, get the same time again: see `logging_in`.
"""
CLOSE_WITHIN_S = 1.0
"""Time limit for closing a websocket in good order."""
CHECK_EVERY_S, SILENT_CHECKS_MAX = 2.0, 2
"""A session that waits for data is checked every CHECK_EVERY_S seconds: it sends a ping. It is silent when
SILENT_CHECKS_MAX checks in a row find that no frame arrived since the previous check.

So a half-open connection is detected within 7 s. The pong is also the sign of life without which a missing
heartbeat does not count, so it must arrive well within the pause allowance. The limit counts checks and not
seconds, so that a stall of this program is not mistaken for silence of the chat.
"""

ASK_CHECKS, ASKS_MAX = 2, 2
"""After every ASK_CHECKS checks a session asks the chat itself for an answer, because a proxy may answer
pings alone. The session is silent when ASKS_MAX of these requests in a row are unanswered.

So a chat that no longer answers is detected within 12 s.
"""

SILENT = logging.Logger("canary.websocket", level=logging.CRITICAL + 1)
"""Discards what the websocket library logs about a broken session.

The SessionEnded error has the same information.
"""

REDIRECTS = (300, 301, 302, 303, 307, 308)
"""The HTTP status of a redirect."""

UNREAD_MAX = 16
"""The number of messages that are kept for `receive`.

While they are unread, nothing more is read from the socket.
"""


class _Deflate(ClientPerMessageDeflateFactory):
    """Also accepts `client_max_window_bits=8`, which RFC 7692 allows and the library refuses.

    The smallest window of zlib has 9 bits. It refers back at most 250 bytes (`MAX_DIST` in `deflate.h`), so a
    receiver with 8 bits can read it.
    """

    def process_response_params(
        self, params: Sequence[ExtensionParameter], accepted_extensions: Sequence[Extension]
    ) -> PerMessageDeflate:
        name = "client_max_window_bits"
        usable = [(name, "9") if param == (name, "8") else param for param in params]
        return super().process_response_params(usable, accepted_extensions)


DEFLATE = _Deflate(compress_settings={"memLevel": 1})
"""Makes the offer of browsers: `permessage-deflate; client_max_window_bits`. `memLevel` saves memory."""

OnMessage = Callable[[bytes, Arrival], None]
Message = TypeVar("Message", covariant=True)
Refusal = Callable[[int, bytes], AttachError]
"""Converts a rejected handshake, given as HTTP status and body, to the error that it means in this
protocol.
"""


@asynccontextmanager
async def open_websocket(
    network: Network,
    url: str,
    path: str,
    chat: str,
    refusal: Refusal,
    subprotocols: Sequence[str] = (),
    headers: Mapping[str, str] | None = None,
    text_only: bool = False,
    compresses: bool = False,
) -> AsyncIterator["DatedConnection"]:
    """Connect a websocket to a chat for the length of an `async with` block, and yield the open connection.

    Args:
        network: opens the connection.
        url: address of the chat, http(s).
        path: is appended to `url`. It may contain a secret, so no error message shows it.
        chat: the chat's name in error messages.
        refusal: a function that returns the error to raise if the server rejects the handshake. It gets the
            HTTP status and the body of the answer.
        subprotocols: the subprotocols to offer.
        headers: additional HTTP headers.
        text_only: discard binary messages. Set it if the chat's own clients cannot read them.
        compresses: offer compression. It costs memory and CPU time if the server accepts it.

    Raises AttachError if there is no websocket, and OwnFault if this machine could not connect.
    """
    count_new_websocket()
    async with reactor_running() as reactor:
        async with reactor.turn_to_connect():
            stream = await dial(network, url)
            link = None
            try:
                link = reactor.link(stream)
                del stream  # a connection lasts long, and `link` has the socket
                with trio.fail_after(HELLO_S):
                    websocket = await _handshake(
                        network, link, url, path, subprotocols, headers, text_only, compresses
                    )
            except BaseException as error:
                if link is not None:
                    link.close()
                    if isinstance(error, Exception):
                        raise_if_bug(link)
                if not isinstance(error, Exception):
                    raise
                # The library documents only a part of what it raises for an odd answer.
                raise own_fault(error) or _handshake_error(error, url, chat, refusal) from error
        del refusal  # a connection lasts long
        try:
            yield websocket
        except BaseException:
            await websocket.aclose(CloseCode.GOING_AWAY)  # as a closed tab; chats count 1011 as an error
            raise
        await websocket.aclose()


async def _handshake(
    network: Network,
    link: Link,
    url: str,
    path: str,
    subprotocols: Sequence[str],
    headers: Mapping[str, str] | None,
    text_only: bool,
    compresses: bool,
) -> "DatedConnection":
    secure = None
    host, port = address_of(url)
    if url.startswith("https:"):
        link = secure = TlsLink(link, network.tls(), host)
    protocol = ClientProtocol(
        parse_uri(f"{url.replace('http', 'ws', 1)}{path}"),
        subprotocols=[Subprotocol(name) for name in subprotocols] or None,
        extensions=[DEFLATE] if compresses else None,
        max_size=ANSWER_BYTES_MAX,
        logger=SILENT,
    )
    websocket = DatedConnection(None, link, protocol, text_only=text_only)
    if secure is not None:
        # After the line above, because the server may end the connection as soon as TLS is ready.
        with stage("tls", host, port):
            await secure.handshake()
    asked_at = trio.current_time()
    given = {**headers_of(network), **(headers or {})}
    identity = IDENTITY.get()
    identity.set_cookies(host, given)
    with stage("handshake", host, port, "GET") as reached:
        context = {
            name: value for name, value in trace_headers().items() if name not in map(str.lower, given)
        }
        try:
            await websocket.handshake(given | context, AGENT)
        finally:
            if websocket.response:
                reached.status = websocket.response.status_code
                record_answer(reached.status, websocket.headers)
    if identity.sticky_names:
        identity.keep_cookies(host, websocket.headers)
    if isinstance(network, Sockets) and websocket.response is not None:
        answered = {name.lower(): value for name, value in websocket.response.headers.raw_items()}
        network.dates.note(host, answered, asked_at)
    return websocket


def raise_if_bug(link: Link) -> None:
    """Raise the bug that has ended a link, if one has, so that the end does not count against the chat.

    The websocket library's own errors are no bugs of canary: only data that breaks the protocol causes them.
    """
    failure = link.failure
    if failure is not None and not isinstance(failure, (*BROKEN, WebSocketException, AssertionError)):
        raise failure


def _headers_of(response: Response) -> httpx.Headers:
    fields = response.headers.raw_items()
    return httpx.Headers([(name.encode(), value.encode(errors="replace")) for name, value in fields], "utf-8")


def _discard(message: object, arrival: Arrival) -> None:
    """Ignore a message. This replaces the function given to `listen` after the connection was closed."""


class DatedConnection:
    """A websocket connection that records when each message arrived.

    Either call `receive` for each message, or call `listen` once. All frames of one read are processed at
    once, and all but the last get an upper bound as their arrival time: `Stamp.COALESCED`. A text message
    that is not UTF-8 ends the connection, as in browsers: RFC 6455, section 8.1.

    `stream` is open, with TLS if the address demands it. A trio stream is read and written by tasks in
    `nursery`. A `canary.drivers.net.reactor.Link` takes less CPU time and needs no tasks, so `nursery` may be
    None. `max_size` is the limit of a message in bytes that `protocol` was given. `text_only` discards binary
    messages.
    """

    def __init__(
        self,
        nursery: trio.Nursery | None,
        stream: trio.abc.Stream | Link,
        protocol: ClientProtocol,
        *,
        max_size: int = ANSWER_BYTES_MAX,
        text_only: bool = False,
    ) -> None:
        if isinstance(stream, trio.abc.Stream):
            assert nursery is not None
            stream = StreamLink(nursery, stream)
        self.protocol = protocol
        self.response: Response | None = None
        """The server's answer to the handshake. None after `listen` was called."""
        self.alive_at = trio.current_time()
        self._link = stream
        self._frames = FrameReader(protocol, max_size)
        self._arrival = Arrival(0, self.alive_at, Stamp.USER)
        self._parts = bytearray()
        """The data of the frames of an unfinished message."""
        self._is_in_binary = False
        """Whether the first of these frames was binary."""
        self._is_skipping = False
        """Whether their message is too large."""
        self._text_only = text_only
        self._has_failed = False
        """True after invalid text. The messages that followed it in the same read are discarded."""
        self._messages: list[tuple[bytes, Arrival]] = []  # an empty deque takes 700 bytes
        self._on_message: OnMessage | None = None
        self._on_end: Callable[[], None] = _nothing
        self._changed = WaitingTasks()
        """Wakes the tasks that wait for a message, for the handshake or for the end."""
        stream.receive = self._receive

    @property
    def headers(self) -> httpx.Headers:
        """The headers of `response`."""
        return _headers_of(self.response) if self.response else httpx.Headers()

    async def handshake(
        self, additional_headers: Mapping[str, str] | None = None, user_agent_header: str | None = None
    ) -> None:
        """Perform the opening handshake of the websocket. Raises InvalidHandshake if it fails.

        Raises InvalidRequest if a header has a character that HTTP does not allow.
        """
        request = self.protocol.connect()
        try:
            request.headers.update(additional_headers or {})
        except InvalidHeaderValue as invalid:  # its text has the value, which may be a secret
            raise InvalidRequest(f"the header {invalid.name} has a character that HTTP forbids") from None
        if user_agent_header is not None:
            request.headers.setdefault("User-Agent", user_agent_header)
        self.protocol.send_request(request)
        self._flush()
        while self.response is None and self.protocol.handshake_exc is None:
            await self._changed.wait()
        if (error := self.protocol.handshake_exc) is not None:
            # The library reports only that the connection ended. With TLS 1.3 the reason can be the client's
            # certificate.
            cause = self._link.failure
            raise error from cause if cause is not None and client_rejection(cause) else error.__cause__

    # --- receiving: called by the reactor -------------------------------------------------------------------

    def _receive(self, data: bytes, arrival: Arrival) -> None:
        events = self._frames.feed(data) if data else self._frames.end()
        if events:
            self.alive_at = arrival.at
            if len(events) > 1:
                self._arrival = arrival.coalesced()
                for event in events[:-1]:
                    self.process_event(event)
            self._arrival = arrival
            self.process_event(events[-1])
        self._flush()
        if self.protocol.state is not State.OPEN:
            self._on_end()
            self._changed.wake()

    def process_event(self, event: bytes | Event) -> None:
        """Process one complete message, one frame, or the server's answer to the opening handshake.

        A message goes to the function given to `listen`, or is kept for `receive`. Frames of a divided
        message are collected until it is complete. Other frames are ignored, because the package `websockets`
        has answered them already. The answer to the handshake is stored in `response`.
        """
        if type(event) is SkippedFrame:
            self._is_skipping = True
        elif isinstance(event, bytes):
            self._pass_on(event)
        elif isinstance(event, Response):
            self.response = event
            self._changed.wake()
        elif isinstance(event, Frame) and event.opcode in (Opcode.TEXT, Opcode.BINARY, Opcode.CONT):
            if event.opcode is not Opcode.CONT:
                self._is_in_binary = event.opcode is Opcode.BINARY
            self._parts += event.data
            if event.fin:
                message = bytes(self._parts)
                self._parts.clear()
                if not self._is_skipping:
                    self._pass_on(Binary(message) if self._is_in_binary else message)
                self._is_skipping = False

    def _pass_on(self, message: bytes) -> None:
        if type(message) is Binary:
            if self._text_only:
                return
        elif not message.isascii():
            self._fail_unless_utf8(message)
        if self._has_failed:
            return
        if self._on_message is not None:
            self._on_message(message, self._arrival)
            return
        self._messages.append((message, self._arrival))
        if len(self._messages) >= UNREAD_MAX:
            self._link.pause()
        self._changed.wake()

    def _fail_unless_utf8(self, text: bytes) -> None:
        # A driver's JSON decoder would not notice invalid bytes in the fields that it skips.
        try:
            text.decode()
        except UnicodeDecodeError:
            self._has_failed = True
            if self.is_open:
                self.protocol.fail(CloseCode.INVALID_DATA, "the chat sent text that is not UTF-8")

    def _flush(self) -> None:
        # An empty entry stands for the end of what this side sends. The connection is closed soon after it
        # anyway.
        for data in self.protocol.data_to_send():
            if data:
                self._link.write(data)

    # --- for drivers ----------------------------------------------------------------------------------------

    @property
    def is_open(self) -> bool:
        """True while messages can be sent."""
        return self.protocol.state is State.OPEN

    def listen(self, on_message: OnMessage, on_end: Callable[[], None]) -> None:
        """Call `on_message` with each message and its arrival time, and `on_end` when the connection ends.

        These functions must not wait. If `on_message` raises an exception, later messages are discarded.
        """
        self.response = None  # its headers take more than a kilobyte
        self._on_message, self._on_end = on_message, on_end
        unread, self._messages = self._messages, []
        for message, arrival in unread:
            on_message(message, arrival)
        self._link.resume()
        if not self.is_open:
            on_end()

    async def receive(self) -> tuple[bytes, Arrival]:
        """Return the next message, and the arrival time of its last byte in monotonic seconds.

        Raises ConnectionClosed if the connection has ended.
        """
        while not self._messages:
            if not self.is_open:
                raise await self.ended()
            await self._changed.wait()
        message = self._messages.pop(0)
        if len(self._messages) < UNREAD_MAX:
            self._link.resume()
        return message

    def post(self, message: str | bytes) -> None:
        """Send a text message without waiting. It is discarded if the connection has ended."""
        if self.is_open:
            self.protocol.send_text(message.encode() if isinstance(message, str) else message)
            self._flush()

    async def send(self, message: str | bytes, *, text: bool | None = None) -> None:
        """Send a message: `str` as a text message, `bytes` as a binary one.

        With the keyword argument `text=True`, `bytes` are sent as a text message too. Raises ConnectionClosed
        if the connection has ended.
        """
        if not self.is_open:
            raise await self.ended()
        if isinstance(message, str) or text:
            self.post(message)
        else:
            self.protocol.send_binary(message)
            self._flush()
        await self._link.wait_written()

    def post_ping(self) -> None:
        """Send a ping without waiting. It is discarded if the connection has ended."""
        if self.is_open:
            self.protocol.send_ping(b"canary")
            self._flush()

    def post_close(self, code: CloseCode | int = CloseCode.NORMAL_CLOSURE, reason: str = "") -> None:
        """Begin to close the websocket, without waiting. `aclose` must follow."""
        if self.is_open:
            self.protocol.send_close(code, reason)
            self._flush()

    async def ping(self) -> None:
        """Send a ping without waiting for the answer. Raises ConnectionClosed if the connection has ended."""
        if not self.is_open:
            raise await self.ended()
        self.post_ping()

    async def ended(self) -> ConnectionClosed:
        """Wait until the other side has closed the connection, but at most 1 s, then close it on this side.

        Returns the reason for the end, as a ConnectionClosed error. If a bug has ended the connection, it is
        raised.
        """
        await self._wait_closed()
        reason = self._abort()
        raise_if_bug(self._link)
        return reason

    async def _wait_closed(self) -> None:
        with trio.move_on_after(CLOSE_WITHIN_S):
            while self.protocol.state is not State.CLOSED:
                await self._changed.wait()

    def _abort(self) -> ConnectionClosed:
        self._link.close()
        self.protocol.receive_eof()  # completes the state; it does nothing if the end was received before
        self.protocol.data_to_send()
        _break_cycles(self.protocol)
        error = self.protocol.close_exc
        if self._link.failure is not None:
            error.__cause__ = self._link.failure
        return error

    async def aclose(self, code: CloseCode | int = CloseCode.NORMAL_CLOSURE, reason: str = "") -> None:
        """Close the websocket and discard unread messages. Waits up to 1 s for the other side."""
        self._on_message, self._on_end = _discard, _nothing
        self._messages.clear()
        try:
            if self.is_open:
                self.post_close(code, reason)
                self._link.resume()
            await self._wait_closed()
        finally:
            self._abort()


def _break_cycles(protocol: ClientProtocol) -> None:
    """Let a closed protocol be freed without garbage collection, which is rare: see `canary.memory`.

    Its parser is a generator whose frame refers to it, and so does the traceback of the parser's error:
    `Protocol.parse` in `websockets/protocol.py`.
    """
    protocol.parser.close()
    if protocol.parser_exc is not None:
        protocol.parser_exc.__traceback__ = None


def _nothing() -> None:
    """Do nothing."""


class Datable(Protocol[Message]):
    """Interface of a connection whose method `receive` returns each message with its arrival time."""

    @property
    def alive_at(self) -> float:
        """Return when data of any kind last arrived, in monotonic seconds."""
        ...

    async def receive(self) -> tuple[Message, Arrival]:
        """Return the next message, and the arrival time of its last byte in monotonic seconds.

        Raises ConnectionClosed if the connection has ended.
        """
        ...

    async def ping(self) -> object:
        """Send a ping, or another request that the other side answers at once, and do not wait for that.

        Raises ConnectionClosed if the connection has ended.
        """
        ...


class Silence:
    """Detects a connection that is open but dead: two pings in a row got no answer, and no data arrived."""

    __slots__ = (
        "_checked_alive_at",
        "_silent_checks",
    )

    def __init__(self) -> None:
        self._checked_alive_at = -inf  # before the first check no ping was sent that could lack an answer
        self._silent_checks = 0

    def check(self, alive_at: float) -> None:
        """Raise SessionEnded if the last two pings were not answered, and no other data has arrived either.

        Call this method before each ping. `alive_at` is the time at which data last arrived, in monotonic
        seconds.
        """
        is_silent = alive_at == self._checked_alive_at
        self._silent_checks = self._silent_checks + 1 if is_silent else 0
        if self._silent_checks >= SILENT_CHECKS_MAX:
            raise SessionSilent("half-open: no pong and no other data", trio.current_time() - alive_at)
        self._checked_alive_at = alive_at

    def skip(self) -> None:
        """Call this in place of `check` if the connection is alive and no ping is sent.

        The next `check` then passes.
        """
        self._checked_alive_at = -inf


def _handshake_error(error: Exception, url: str, chat: str, refusal: Refusal) -> AttachError:
    if isinstance(error, InvalidRequest):
        return error
    if isinstance(error, InvalidStatus):
        response = error.response
        if response.status_code in REDIRECTS and (targets := response.headers.get_all("Location")):
            return WrongProtocol(redirect_text(url, targets[0]))
        challenge = challenge_in(url, response.status_code, _headers_of(response))
        return challenge or refusal(response.status_code, bytes(response.body or b""))
    if client_rejection(error):
        return no_answer(error, url, chat)
    if isinstance(error, trio.TooSlowError):
        return Unreachable(
            f"{url} accepts connections, but did not answer the websocket handshake within {HELLO_S:g} s"
        )
    dropped = isinstance(error, InvalidMessage) and isinstance(error.__cause__, EOFError)
    if dropped or isinstance(error, ConnectionClosed):  # reset before our request was written
        return Unreachable(f"{url} accepts connections, but closed this one without an answer")
    if isinstance(error, InvalidHandshake):
        return WrongProtocol(f"{url} does not speak {chat}'s protocol: {error}")
    if isinstance(error, OSError | trio.BrokenResourceError):
        return no_answer(error, url, chat)
    # The text of an unexpected exception is not shown: it may contain the path, and so a secret.
    return AttachError(f"{url} opened no websocket: {type(error).__name__} in the websocket library")


@contextmanager
def logging_in(url: str, failure: str = "did not complete the login") -> Iterator[None]:
    """Allow 5 s for a `with` block that logs in to the chat at `url`, then raise AttachError.

    `failure` says in the error what the chat did not do in time, such as `sent no hello`.
    """
    try:
        with trio.fail_after(HELLO_S):
            yield
    except trio.TooSlowError:
        silence = f"{url} {_opened(url)}, but {failure} within {HELLO_S:g} s"
        raise AttachError(silence, violation=True, code=TIMEOUT) from None


def _opened(url: str) -> str:
    return "opened a websocket" if url.startswith("http") else "opened a connection"


def ended_at_login(error: ConnectionClosed, url: str) -> AttachError:
    """Return the error to raise if the connection to `url` was closed before the login was complete."""
    ending = f"{url} {_opened(url)} and ended it: {how_ended(error)}"
    return AttachError(ending, violation=is_violation(error))


def session_ended(error: ConnectionClosed) -> SessionEnded:
    """Return the error to raise after the websocket of a session was closed."""
    ending = SessionEnded(how_ended(error), violation=is_violation(error))
    ending.is_orderly = chat_closed_with(error, CloseCode.GOING_AWAY, CloseCode.SERVICE_RESTART)
    return ending


def chat_closed_with(error: ConnectionClosed, *codes: CloseCode) -> bool:
    return error.rcvd is not None and error.rcvd.code in codes and not is_closed_by_us(error)


def how_ended(error: ConnectionClosed) -> str:
    """Return in a few words how a websocket ended, such as `the chat closed with 1001 (going away)`."""
    if error.sent is None and error.rcvd is None:
        fault = error.__cause__
        is_own = isinstance(fault, WebSocketException | AssertionError)
        return (
            f"the websocket library failed: {error_text(fault)}"
            if fault and is_own
            else "the connection broke"
        )
    return f"we closed with {error.sent}" if is_closed_by_us(error) else f"the chat closed with {error.rcvd}"


def is_violation(error: ConnectionClosed) -> bool:
    """Return True if the end of a websocket shows that the chat broke the protocol.

    A close from this side counts: while a session is read, it has no other reason than a violation, such as
    an unanswered ping. A close from the chat counts if its code is 1000, because official clients do not
    reconnect after that.
    """
    return is_closed_by_us(error) or chat_closed_with(error, CloseCode.NORMAL_CLOSURE)
