"""An HTTP transport for httpx whose connections a function of the caller opens.

So HTTP calls take the same way to the chat as websockets: with the same timeouts, through the same forward
proxy, and read by the same reactor. A call is written at once and waits for nothing but the answer, because
its time is measured as the chat's. httpx's own transport needs several times the CPU time.
"""

import select
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from math import inf

import httpx
import trio

from canary.drivers.net.arrival import Arrival
from canary.drivers.net.dates import ServerDates
from canary.drivers.net.http1 import AnswerReader, Head, request_bytes
from canary.drivers.net.identity import IDENTITY
from canary.drivers.net.pinning import PIN
from canary.drivers.net.reactor import BROKEN, Link, TlsLink, reactor_running
from canary.drivers.net.tracing import stage
from canary.drivers.net.waiting import WaitingTasks
from canary.drivers.text import error_text

Dial = Callable[[str, int], Awaitable[trio.abc.HalfCloseableStream]]
"""Opens a TCP connection to a host and port. Raises OSError."""

READ_BYTES = 65536
"""While more of an answer than this is unread, nothing more is read from its socket."""
LATE_S = 0.25
"""A connection that is kept for an announced request must last this much longer, because the request may be
late.
"""
REPEATABLE = "canary.repeatable"
"""The key of a request's extensions that is True if the request may be sent twice, as a lookup may and a
heartbeat may not.
"""
RESERVES = "canary.reserves"
"""The key of a request's extensions that is True if only such requests may use its connection afterwards."""
FOREIGN = "canary.foreign"
"""The key of a request's extensions that is True if its host is not the chat's.

The configured headers may be secrets, and are left out.
"""
REPEATABLE_IDLE_S = 50.0
"""How long an idle connection is kept for such requests.

Routers forget idle connections after a few minutes without notice.
"""
PORTS = {"http": 80, "https": 443}

Origin = tuple[str, str, int]
"""Scheme, host and port."""

SERVER_IDLE_MIN_S = 0.9
"""No server has a shorter idle timeout.

An earlier end of a connection has another cause, such as a restart.
"""
SERVER_IDLE_SHARE = 0.7
"""The part of a server's idle timeout during which a connection is used again. The rest is a margin."""
SERVER_IDLE_KEPT_S = 3600.0
"""How long an idle timeout is remembered if it is not seen again.

A restart may have been mistaken for one.
"""
SERVER_IDLE_STEP_S = 1.0
"""A server may close an idle connection this much after its timeout. gunicorn checks once a second."""
OUTLASTED_KEPT_S = 60.0
"""How long an idle connection that stayed open shows that the timeout is no shorter."""


class IdleTimeouts:
    """Learns after what time each server closes idle connections.

    A request that is written at that moment gets no answer.
    """

    def __init__(self) -> None:
        self._shortest: dict[Origin, tuple[float, float]] = {}
        """The timeout of each server, and the monotonic time at which it is forgotten."""
        self._outlasted: dict[Origin, tuple[float, float]] = {}
        """The same for the longest time after which an idle connection was still open."""

    def note_open(self, origin: Origin, idle_s: float) -> None:
        """Record that a connection is still open after it was idle for so long."""
        if idle_s > SERVER_IDLE_MIN_S + SERVER_IDLE_STEP_S and idle_s >= self._outlasted_s(origin):
            self._outlasted[origin] = idle_s, trio.current_time() + OUTLASTED_KEPT_S

    def is_too_short(self, origin: Origin, idle_s: float) -> bool:
        """Return True if a connection was idle for clearly longer, so that no timeout explains an end."""
        return idle_s + SERVER_IDLE_STEP_S < self._outlasted_s(origin)

    def _outlasted_s(self, origin: Origin) -> float:
        idle_s, forgotten_at = self._outlasted.get(origin, (0.0, inf))
        return idle_s if trio.current_time() < forgotten_at else 0.0

    def note(self, origin: Origin, idle_s: float) -> None:
        """Record that a server has closed a connection that was idle for so long."""
        known_s = self._timeout_s(origin)
        if SERVER_IDLE_MIN_S <= idle_s < known_s + SERVER_IDLE_STEP_S:  # a slightly longer time confirms it
            self._shortest[origin] = min(idle_s, known_s), trio.current_time() + SERVER_IDLE_KEPT_S

    def safe_s(self, origin: Origin) -> float:
        """Return how long a connection may have been idle when it is used again.

        Infinite if nothing is known.
        """
        return self._timeout_s(origin) * SERVER_IDLE_SHARE if self._shortest else inf

    def _timeout_s(self, origin: Origin) -> float:
        timeout_s, forgotten_at = self._shortest.get(origin, (inf, inf))
        return timeout_s if trio.current_time() < forgotten_at else inf


class DialledTransport(httpx.AsyncBaseTransport):
    """An HTTP/1.1 transport for httpx that opens its connections with the function `dial`.

    `dial(host, port)` opens a TCP connection and returns its byte stream. `headers()` returns headers that
    are added to each request. An idle connection is kept for `idle_s` seconds, or less if `timeouts` has seen
    the server close one sooner. `dates` records the `Date` of each answer.

    A request that is marked REPEATABLE also uses older connections. If the server closes one instead of
    answering, the request is sent again over a new one.
    """

    def __init__(
        self,
        dial: Dial,
        tls: ssl.SSLContext,
        headers: Callable[[], dict[str, str]],
        idle_s: float,
        dates: ServerDates | None = None,
        timeouts: IdleTimeouts | None = None,
    ) -> None:
        self._dial = dial
        self._tls = tls
        self._headers = headers
        self._idle_s = idle_s
        self._dates = dates or ServerDates()
        self._timeouts = timeouts or IdleTimeouts()
        self._idle: dict[Origin, list[_Connection]] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if not request.extensions.get(FOREIGN) and (headers := self._headers()):
            request.headers.update(headers)
        origin, timeouts = _origin_of(request.url), request.extensions.get("timeout", {})
        is_repeatable = request.extensions.get(REPEATABLE, False)
        reserves = request.extensions.get(RESERVES, False)
        if idle := await self._take_idle(origin, is_repeatable=is_repeatable, reserves=reserves):
            idle_s = trio.current_time() - idle.idle_since
            # Only after this time is it normal for a server to close a connection. An earlier failure counts.
            may_repeat = is_repeatable and idle_s >= self._safe_s(origin, idle)
            try:
                return await self._ask(idle, origin, request)
            except (httpx.ReadError, httpx.RemoteProtocolError):
                self._note_end(origin, idle, has_failed_request=True)
                if not may_repeat:
                    raise
        connection = await self._connect(origin, timeouts.get("connect"))
        return await self._ask(connection, origin, request)

    async def _ask(self, connection: "_Connection", origin: Origin, request: httpx.Request) -> httpx.Response:
        timeout = request.extensions.get("timeout", {}).get("read")
        asked_at = trio.current_time()
        connection.is_reserved = request.extensions.get(RESERVES, False)
        try:
            head = await connection.ask(request, await request.aread(), timeout)
        except BaseException:
            await connection.aclose()
            raise
        self._dates.note(origin[1], head.by_name, asked_at)
        response = httpx.Response(
            head.status,
            headers=head.headers,
            stream=_Body(self, origin, connection, timeout),
            extensions={"http_version": head.version, "reason_phrase": head.reason},
        )
        header_bytes = b"".join(map(b"".join, head.headers))
        if header_bytes.isascii():
            response.headers.encoding = "ascii"  # httpx would decode each header to find that out
        return response

    async def connect_ahead(self, url: httpx.URL, needed_at: float, reserves: bool = False) -> None:
        """Open a connection for a request to `url` at the monotonic time `needed_at`.

        None is opened if an idle one lasts until then.
        `reserves` is as RESERVES. Gives up at that time. Raises httpx.RequestError if the connection fails.
        """
        origin = _origin_of(url)
        with trio.move_on_at(needed_at):
            wait_s = needed_at + LATE_S - trio.current_time()
            idle = await self._take_idle(origin, wait_s, reserves=reserves)
            connection = idle or await self._connect(origin, None)
            connection.is_reserved = reserves
            self._idle.setdefault(origin, []).append(connection)

    async def _connect(self, origin: Origin, timeout: float | None) -> "_Connection":
        try:
            with trio.move_on_after(inf if timeout is None else timeout):
                return await self._open(*origin)
        except BROKEN as error:
            raise httpx.ConnectError(error_text(error)) from error
        raise httpx.ConnectTimeout(f"no connection within {timeout:g} s")

    async def _open(self, scheme: str, host: str, port: int) -> "_Connection":
        async with AsyncExitStack() as closing:
            reactor = await closing.enter_async_context(reactor_running())
            stream = await self._dial(host, port)
            descriptor = _descriptor_of(stream)  # first, because the link takes the socket from the stream
            link = reactor.link(stream)
            closing.callback(link.close)
            if scheme == "https":
                link = TlsLink(link, self._tls, host)
            # Before the handshake, because the server may end the connection as soon as TLS is ready.
            connection = _Connection(link, descriptor)
            if isinstance(link, TlsLink):
                with stage("tls", host, port):
                    await link.handshake()
            connection.idle_since = trio.current_time()
            connection.closing = closing.pop_all()
            return connection

    async def _take_idle(
        self, origin: Origin, wait_s: float = 0.0, is_repeatable: bool = False, reserves: bool = False
    ) -> "_Connection | None":
        """Return an open connection that can carry a request in `wait_s` seconds.

        Older ones are closed, and those to another node.
        """
        idle = self._idle.get(origin, [])
        while connection := (reserves and _pop_own_or_ended(idle, True)) or _pop_own_or_ended(idle, False):
            idle_max_s = REPEATABLE_IDLE_S if is_repeatable else self._safe_s(origin, connection)
            lasts = connection.idle_since + idle_max_s > trio.current_time() + wait_s
            is_intact = connection.pin == PIN.get() and connection.is_quiet()
            if is_intact and not lasts and reserves and not connection.is_reserved:
                idle.append(connection)  # a lookup can still use it
                break
            if is_intact and lasts:
                if connection.was_used:
                    self._timeouts.note_open(origin, trio.current_time() - connection.idle_since)
                return connection
            self._note_end(origin, connection)
            await connection.aclose()
        return None

    def _safe_s(self, origin: Origin, connection: "_Connection") -> float:
        # Servers wait longer for the first request of a connection than for the next one.
        return min(self._idle_s, self._timeouts.safe_s(origin)) if connection.was_used else self._idle_s

    def _note_end(self, origin: Origin, connection: "_Connection", has_failed_request: bool = False) -> None:
        if not connection.was_used or connection.ended_at is None:
            return
        # A restart closes idle connections too. If it passed for a timeout, each send would open a new one.
        # An end that has failed a request always counts, because the timeout may have been shortened.
        idle_s = connection.ended_at - connection.idle_since
        if has_failed_request or not self._timeouts.is_too_short(origin, idle_s):
            self._timeouts.note(origin, idle_s)

    async def put_back(self, origin: Origin, connection: "_Connection") -> None:
        """Keep a connection for the next request to `origin`, or close it if it cannot be used again."""
        if connection.is_reusable():
            self._idle.setdefault(origin, []).append(connection)
        else:
            await connection.aclose()

    async def aclose(self) -> None:
        """Close all idle connections."""
        for idle in self._idle.values():
            while idle:
                await idle.pop().aclose()


class _Connection:
    """One HTTP connection over `link`. `descriptor` is the file descriptor of its socket, if it has one."""

    def __init__(self, link: Link, descriptor: int | None) -> None:
        self.idle_since = -inf
        self.pin, self.source = PIN.get(), IDENTITY.get().source
        self.was_used = self.is_reserved = False
        self.ended_at: float | None = None
        """When the server closed the connection, if it has."""
        self.closing = AsyncExitStack()
        """Closes the link, and ends its use of the reactor."""
        self._link = link
        self._descriptor = descriptor
        self._answer = AnswerReader()
        self._unread = bytearray()
        self._has_ended = self._is_closed = False
        self._changed = WaitingTasks()
        link.receive = self._receive

    def _receive(self, data: bytes, _: Arrival) -> None:
        self._unread += data
        self._has_ended = not data
        if not data:
            self.ended_at = trio.current_time()
        if len(self._unread) > READ_BYTES:
            self._link.pause()
        self._changed.wake()

    async def ask(self, request: httpx.Request, body: bytes, timeout: float | None) -> Head:
        """Send a request with this body, and return the status and headers of the answer.

        `timeout` limits each wait for data, here and in `read`. Both raise httpx.TransportError.
        """
        self._link.write(request_bytes(request, body))
        self._answer.expect(request.method)
        while self._answer.head is None:
            await self._read_more(timeout)
        return self._answer.head

    async def read(self, timeout: float | None) -> bytes:
        """Return the next part of the response body, or empty bytes at its end."""
        answer = self._answer
        while self._is_closed or not (answer.body or answer.is_complete):
            await self._read_more(timeout)
        part = bytes(answer.body)
        answer.body.clear()
        return part

    async def _read_more(self, timeout: float | None) -> None:
        while not (self._unread or self._has_ended or self._is_closed):
            await self._wait_for_change(timeout)
        if self._is_closed:
            raise httpx.ReadError("the connection was closed")
        if not self._unread and (failure := self._link.failure) is not None:
            if isinstance(failure, BROKEN):
                raise httpx.ReadError(error_text(failure)) from failure
            raise failure
        data = bytes(self._unread)
        self._unread.clear()
        if len(data) > READ_BYTES:
            self._link.resume()
        self._answer.feed(data)

    async def _wait_for_change(self, timeout: float | None) -> None:
        if timeout is None:  # a cancel scope costs CPU time, and most callers have their own
            return await self._changed.wait()
        with trio.move_on_after(timeout):
            return await self._changed.wait()
        raise httpx.ReadTimeout(f"no data within {timeout:g} s")

    def is_reusable(self) -> bool:
        """Return whether the connection can carry another request. If so, it is idle from now on."""
        self.idle_since = trio.current_time()
        self.was_used = True
        return self._answer.keeps_alive and not self._answer.body

    def is_quiet(self) -> bool:
        """Return whether the server has sent nothing since its last answer.

        Otherwise it has closed the connection.
        """
        if self._has_ended or self._unread:
            return False
        if self._descriptor is None:
            return True
        # The end may have arrived while the reactor was busy.
        poll = select.poll()
        poll.register(self._descriptor, select.POLLIN)
        return not poll.poll(0)

    async def aclose(self) -> None:
        self._is_closed = True
        self._answer.close()
        self._changed.wake()
        await self.closing.aclose()


class _Body(httpx.AsyncByteStream):
    """The body of an HTTP response.

    If it was read to its end, `aclose` keeps the connection for the next request.
    """

    def __init__(
        self, transport: DialledTransport, origin: Origin, connection: _Connection, timeout: float | None
    ) -> None:
        self._transport = transport
        self._origin = origin
        self._connection = connection
        self._timeout = timeout
        self._is_closed = False

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while part := await self._connection.read(self._timeout):
            yield part

    async def aclose(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            await self._transport.put_back(self._origin, self._connection)


def _pop_own_or_ended(idle: list[_Connection], is_reserved: bool) -> _Connection | None:
    """Remove and return the newest connection that has ended, or that has this reservation and source.

    Those from another address or proxy stay, because canaries that share an account also share a transport.
    """
    source = IDENTITY.get().source
    for connection in reversed(idle):
        is_own = connection.source == source and connection.is_reserved == is_reserved
        if is_own or connection.ended_at is not None:
            idle.remove(connection)
            return connection
    return None


def _origin_of(url: httpx.URL) -> Origin:
    scheme = url.scheme
    if scheme not in PORTS:
        raise httpx.UnsupportedProtocol(f"the address must begin with http:// or https://, not {scheme}://")
    return scheme, url.host, url.port or PORTS[scheme]


def _descriptor_of(stream: object) -> int | None:
    while not isinstance(stream, trio.SocketStream):  # TLS to a proxy
        if isinstance(stream, trio.SSLStream):
            stream = stream.transport_stream
        elif isinstance(stream, trio.StapledStream):
            stream = stream.send_stream
        else:
            return None
    return stream.socket.fileno()
