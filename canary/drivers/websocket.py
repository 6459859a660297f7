"""Websockets whose messages have arrival times, and whose silent failure is detected.

The library `websockets` speaks the protocol. What the messages mean, and how a rejected handshake is
reported, is left to the driver. A message of more than `ANSWER_BYTES_MAX` bytes ends the connection.
"""

import logging
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from math import inf
from typing import Protocol, cast

import httpx
import trio
from trio.lowlevel import ParkingLot
from websockets.exceptions import (
    ConcurrencyError,
    ConnectionClosed,
    ConnectionClosedError,
    InvalidHandshake,
    InvalidHeaderValue,
    InvalidMessage,
    InvalidStatus,
    WebSocketException,
)
from websockets.extensions import Extension
from websockets.extensions.permessage_deflate import ClientPerMessageDeflateFactory, PerMessageDeflate
from websockets.frames import CloseCode
from websockets.http11 import Response
from websockets.protocol import State
from websockets.trio.client import ClientConnection, connect
from websockets.typing import ExtensionParameter, Subprotocol

from canary.drivers import AttachError, LoginExpired, SessionEnded, Unreachable, WrongProtocol
from canary.drivers.calls import ANSWER_BYTES_MAX, InvalidRequest
from canary.drivers.codes import CLOSED, TIMEOUT, is_closed_by_us
from canary.drivers.front_door import challenge_in
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.background import BackgroundTasks
from canary.drivers.net.identity import IDENTITY
from canary.drivers.net.outbox import Outbox
from canary.drivers.net.stream import BROKEN, MeasuredStream
from canary.drivers.net.tracing import record_answer, stage, trace_headers
from canary.drivers.net.turns import turn_to_connect
from canary.drivers.net.websocket_stream import WebsocketStream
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
from canary.drivers.node_names import NO_HEADERS
from canary.drivers.own_fault import own_fault
from canary.drivers.silence import SessionSilent
from canary.drivers.text import client_rejection, error_text
from canary.errors import innermost_errors

HELLO_S = 5.0
"""Timeout of the websocket handshake, counted from the TCP connection. The chat's first messages, up to a
complete login, get the same time again: see `logging_in`.
"""
CLOSE_WITHIN_S = 1.0
"""Time limit for closing a websocket in good order."""
LIBRARY_EXIT_S = 0.1
"""The library's block may take this long to end after its connection has. It hangs if it had stopped reading.

It is not cancelled at once, because it would then leave the whole connection in a reference cycle.
"""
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

PINGS_MAX = 256
"""The most pings that wait for their pong. The library keeps each, and a server may answer none."""


class Binary(bytes):
    """A message that the server sent as binary data and not as text."""

    __slots__ = ()


class MessageTooLarge(LoginExpired):
    """Raised when a message beyond canary's limit has ended a session.

    The chat's own clients may accept it, and any user may have sent it. So the chat is excused, as at the end
    of a login.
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
) -> AsyncIterator[DatedConnection]:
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
    async with turn_to_connect():
        measured = MeasuredStream(await dial(network, url))
        websocket = DatedConnection(text_only)
        try:
            with trio.fail_after(HELLO_S):
                await _handshake(websocket, measured, network, url, path, subprotocols, headers, compresses)
        except BaseException as error:
            websocket.abort()
            await trio.aclose_forcefully(measured)
            if not isinstance(error, Exception):
                raise
            raise_if_bug(websocket.failure)
            # The library documents only a part of what it raises for an odd answer.
            raise own_fault(error) or _handshake_error(error, url, chat, refusal) from error
    del refusal  # a connection lasts long
    try:
        yield websocket
    except BaseException as error:
        await websocket.aclose(CloseCode.GOING_AWAY)  # as a closed tab; chats count 1011 as an error
        # Such a message may also interrupt a login, as when a room begins with its latest messages.
        if isinstance(error, AttachError) and (too_large := _too_large(await websocket.ended())):
            raise too_large from error
        raise
    await websocket.aclose()


async def _handshake(
    websocket: DatedConnection,
    measured: MeasuredStream,
    network: Network,
    url: str,
    path: str,
    subprotocols: Sequence[str],
    headers: Mapping[str, str] | None,
    compresses: bool,
) -> None:
    host, port = address_of(url)
    scheme, _, address = url.partition("://")
    stream: trio.abc.Stream = measured
    if scheme == "https":
        stream = await measured.start_tls(network.tls(), host, port, "http/1.1")
        authority, slash, folder = address.partition("/")
        address = authority.removesuffix(":443") + slash + folder
    asked_at = trio.current_time()
    given = {**headers_of(network), **(headers or {})}
    identity = IDENTITY.get()
    identity.set_cookies(host, given)
    with stage("handshake", host, port, "GET") as reached:
        context = {
            name: value for name, value in trace_headers().items() if name not in map(str.lower, given)
        }
        try:
            await websocket.open(
                WebsocketStream(stream, measured),
                f"ws://{address}{path}",  # with `wss`, the library would add TLS once more
                given | context,
                subprotocols,
                compresses,
            )
        finally:
            if websocket.status:
                reached.status, reached.http_version = websocket.status, "1.1"
                record_answer(websocket.status, websocket.headers)
    if identity.sticky_names:
        identity.keep_cookies(host, websocket.headers)
    if isinstance(network, Sockets):
        network.dates.note(host, websocket.headers, asked_at)


def raise_if_bug(failure: Exception | None) -> None:
    """Raise what has ended a stream if it is a bug, so that the end does not count against the chat."""
    if failure is not None and not isinstance(failure, BROKEN):
        raise failure


def _headers_of(response: Response) -> httpx.Headers:
    fields = response.headers.raw_items()
    return httpx.Headers([(name.encode(), value.encode(errors="replace")) for name, value in fields], "utf-8")


def _discard(message: object, arrival: Arrival) -> None:
    """Ignore a message. This replaces the function given to `listen` after the connection was closed."""


def _nothing() -> None:
    """Do nothing."""


class DatedConnection:
    """A websocket whose messages have arrival times. Call `open` first, and `aclose` or `abort` at the end.

    Either call `receive` for each message, or call `listen` once. Messages that were read together get an
    upper bound as their arrival time: `Stamp.COALESCED`. A text message that is not UTF-8 ends the
    connection, as in browsers: RFC 6455, section 8.1. `text_only` discards binary messages.
    """

    _stream: WebsocketStream

    def __init__(self, text_only: bool = False) -> None:
        self.status = 0
        """That of the server's answer to the handshake."""
        self.headers = NO_HEADERS
        """Those of that answer. Empty after `listen` was called."""
        self.failure: Exception | None = None
        """What has broken the stream, or the bug that has ended the connection."""
        self._text_only = text_only
        self._websocket: ClientConnection | None = None
        self._tasks, self._outbox = BackgroundTasks(), Outbox()
        self._pings = 0
        self._is_closing = self._has_sent_close = self._is_over = False
        self._end: Exception | None = None
        self._messages: list[tuple[bytes, Arrival]] = []  # an empty deque takes 700 bytes
        self._on_message: OnMessage | None = None
        self._on_end: Callable[[], None] = _nothing
        self._changed = ParkingLot()
        """Wakes the tasks that wait for a message, for room in `_messages`, or for a change of state."""

    async def open(
        self,
        stream: WebsocketStream,
        uri: str,
        headers: Mapping[str, str] | None = None,
        subprotocols: Sequence[str] = (),
        compresses: bool = False,
    ) -> None:
        """Perform the opening handshake. Raises what `websockets.trio.client.connect` raises."""
        self._stream = stream
        connecting = connect(
            uri,
            stream=stream,
            subprotocols=[Subprotocol(name) for name in subprotocols] or None,
            extensions=[DEFLATE] if compresses else None,
            compression=None,
            additional_headers=headers,
            user_agent_header=AGENT,
            open_timeout=None,
            ping_interval=None,
            close_timeout=CLOSE_WITHIN_S,
            max_size=ANSWER_BYTES_MAX,
            max_queue=0,
            logger=SILENT,
        )
        self._tasks.start(partial(self._run, connecting), self._fail)
        while self._websocket is None and not self._is_over:
            await self._changed.park()
        if self._websocket is None:
            raise self._handshake_failure()

    def _handshake_failure(self) -> Exception:
        error, self._end = self._end or ConnectionResetError(), None
        # The library wraps a redirect in the error that it cannot follow it.
        if isinstance(refused := error.__cause__ or error.__context__, InvalidStatus):
            error = refused
        if isinstance(error, InvalidStatus):
            self.status, self.headers = error.response.status_code, _headers_of(error.response)
        # With TLS 1.3, the client learns only now that its certificate is rejected.
        if self.failure is not None and client_rejection(self.failure):
            error.__cause__ = self.failure
        return error

    async def _run(self, connecting: connect) -> None:
        try:
            async with connecting as websocket, trio.open_nursery() as nursery:
                assert websocket.request is not None
                assert websocket.response is not None
                self.status, self.headers = websocket.response.status_code, _headers_of(websocket.response)
                for message in (websocket.request, websocket.response):
                    message.headers.clear()  # they take 3 kB
                self._websocket, self._stream.on_sent = websocket, self._note_close_frame
                self._note_close_frame()  # one may have come with the handshake
                self._changed.unpark_all()
                nursery.start_soon(self._send_messages)
                try:
                    await self._receive_messages(websocket)
                except ConnectionClosed as end:
                    self._end = end.with_traceback(None)  # which would refer to this object
                except Exception as bug:  # noqa: BLE001 - `ended` raises it
                    self.failure = bug
                    self.abort()
                self._is_closing = True
                nursery.cancel_scope.cancel()
                self._tasks.cancel_within(LIBRARY_EXIT_S)
        except Exception as error:  # noqa: BLE001 - `open` or `ended` raises it
            self._fail(error)
        finally:
            self.failure = self.failure or self._stream.failure
            self._is_over, self._stream.on_sent = True, None
            self._changed.unpark_all()
            self._on_end()

    def _fail(self, error: Exception) -> None:
        if self._websocket is None:
            self._end = error
        else:
            self.failure = cast(Exception, innermost_errors(error)[0])

    async def _send_messages(self) -> None:
        with suppress(ConnectionClosed):
            await self._outbox.run()
        await self._stream.aclose()

    async def _receive_messages(self, websocket: ClientConnection) -> None:
        while True:
            self._pass_on(await websocket.recv())
            while len(self._messages) >= UNREAD_MAX and self.is_open:
                await self._changed.park()

    def _pass_on(self, data: str | bytes) -> None:
        arrival = self._stream.take_arrival()
        if self._text_only and not isinstance(data, str):
            return
        message = data.encode() if isinstance(data, str) else Binary(data)
        if self._on_message is not None:
            self._on_message(message, arrival)
        else:
            self._messages.append((message, arrival))
            self._changed.unpark_all()

    def _note_close_frame(self) -> None:
        # After a close frame the library waits without a limit for the server to close the connection.
        if self._websocket is not None and self._websocket.state is not State.OPEN:
            self._has_sent_close = True
            self._outbox.end_within(CLOSE_WITHIN_S)
            self._changed.unpark_all()

    @property
    def alive_at(self) -> float:
        """When data of any kind last arrived, in monotonic seconds."""
        return self._stream.last_read.at

    @property
    def is_open(self) -> bool:
        """True while messages can be sent."""
        websocket = self._websocket
        return websocket is not None and websocket.state is State.OPEN and not self._is_closing

    def listen(self, on_message: OnMessage, on_end: Callable[[], None]) -> None:
        """Call `on_message` with each message and its arrival time, and `on_end` when the connection ends.

        These functions must not wait. If `on_message` raises an exception, later messages are discarded.
        """
        self.headers = NO_HEADERS  # they take more than a kilobyte
        self._on_message, self._on_end = on_message, on_end
        self._stream.measured.is_session = True
        unread, self._messages = self._messages, []
        for message, arrival in unread:
            on_message(message, arrival)
        self._changed.unpark_all()
        if self._is_over:
            on_end()

    async def receive(self) -> tuple[bytes, Arrival]:
        """Return the next message, and the arrival time of its last byte in monotonic seconds.

        Raises ConnectionClosed if the connection has ended.
        """
        while not self._messages:
            if self._is_over:
                raise await self.ended()
            await self._changed.park()
        self._changed.unpark_all()
        return self._messages.pop(0)

    def post(self, message: str | bytes, *, text: bool = True) -> None:
        """Send a message without waiting. It is discarded if the connection has ended."""
        if self._websocket is not None and self.is_open:
            self._outbox.put(partial(self._websocket.send, message, text=text), len(message))

    async def send(self, message: str | bytes, *, text: bool | None = None) -> None:
        """Send a message: `str` as a text message, `bytes` as a binary one.

        With the keyword argument `text=True`, `bytes` are sent as a text message too. Raises ConnectionClosed
        if the connection has ended.
        """
        if not self.is_open:
            raise await self.ended()
        self.post(message, text=isinstance(message, str) or bool(text))
        await self._outbox.wait_sent()

    def post_ping(self) -> None:
        """Send a ping without waiting. It is discarded if the connection has ended."""
        if self.is_open:
            self._outbox.put(self._send_ping)

    async def _send_ping(self) -> None:
        assert self._websocket is not None
        self._pings += 1
        with suppress(ConcurrencyError):  # the last ping with this data still waits
            await self._websocket.ping(b"canary %d" % (self._pings % PINGS_MAX))

    async def ping(self) -> None:
        """Send a ping without waiting for the answer. Raises ConnectionClosed if the connection has ended."""
        if not self.is_open:
            raise await self.ended()
        self.post_ping()

    def post_close(self, code: CloseCode | int = CloseCode.NORMAL_CLOSURE, reason: str = "") -> None:
        """Begin to close the websocket, without waiting. `aclose` must follow."""
        if self._websocket is not None and self.is_open:
            self._outbox.put(partial(self._websocket.aclose, code, reason))
        self._is_closing = True
        self._outbox.end_within(CLOSE_WITHIN_S)
        self._changed.unpark_all()

    async def ended(self) -> ConnectionClosed:
        """Wait until the other side has closed the connection, but at most 1 s, then close it on this side.

        Returns the reason for the end, as a ConnectionClosed error. If a bug has ended the connection, it is
        raised.
        """
        self._is_closing = True
        self._outbox.end_within(CLOSE_WITHIN_S)
        self._changed.unpark_all()
        while not self._is_over:
            await self._changed.park()
        raise_if_bug(self.failure)
        return self._end if isinstance(self._end, ConnectionClosed) else ConnectionClosedError(None, None)

    async def aclose(self, code: CloseCode | int = CloseCode.NORMAL_CLOSURE, reason: str = "") -> None:
        """Close the websocket and discard unread messages. Waits up to 1 s for the other side."""
        self._on_message, self._on_end = _discard, _nothing
        self._messages.clear()
        self.post_close(code, reason)
        try:
            with trio.CancelScope(shield=True):  # a cancelled task sends its close frame too
                while not (self._has_sent_close or self._is_over):
                    await self._changed.park()
            while not self._is_over:
                await self._changed.park()
        finally:
            self.abort()
            await trio.aclose_forcefully(self._stream)

    def abort(self) -> None:
        """End the tasks of the connection, which close it without a close frame."""
        self._is_closing = True
        self._tasks.cancel()


class Datable[Message](Protocol):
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
    if isinstance(error, InvalidHeaderValue) and error.name != "Sec-WebSocket-Accept":
        # A header of the request. The text of the error has its value, which may be a secret.
        return InvalidRequest(f"the header {error.name} has a character that HTTP forbids")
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
    if too_large := _too_large(error):
        return too_large
    ending = SessionEnded(how_ended(error), violation=is_violation(error))
    ending.is_orderly = chat_closed_with(error, CloseCode.GOING_AWAY, CloseCode.SERVICE_RESTART)
    return ending


def _too_large(error: ConnectionClosed) -> MessageTooLarge | None:
    if error.sent is None or error.sent.code != CloseCode.MESSAGE_TOO_BIG or not is_closed_by_us(error):
        return None
    return MessageTooLarge(f"a message was too large for canary: {error.sent.reason}", code=CLOSED)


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
