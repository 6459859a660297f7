"""The transport of HTTP calls: it decides which connection carries a request.

A connection must lead to the intended node, and must not be about to end: a heartbeat that is written at that
moment gets no answer, and is not sent again.
"""

import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from math import inf

import httpx
import trio

from canary.drivers.net.dates import ServerDates
from canary.drivers.net.http_connection import PORTS, HttpConnection
from canary.drivers.net.identity import IDENTITY
from canary.drivers.net.idle_timeouts import IdleTimeouts, Origin
from canary.drivers.net.pinning import PIN, Pin
from canary.drivers.net.stream import BROKEN
from canary.drivers.text import error_text

Dial = Callable[[str, int], Awaitable[trio.abc.HalfCloseableStream]]
"""Opens a TCP connection to a host and port. Raises OSError."""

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


@dataclass(slots=True, eq=False)
class _Reusable:
    http: HttpConnection
    origin: Origin
    pin: Pin | None = field(default_factory=PIN.get)
    source: int = field(default_factory=lambda: IDENTITY.get().source)
    idle_since: float = field(default_factory=trio.current_time)
    was_used: bool = False
    is_reserved: bool = False


class DialledTransport(httpx.AsyncBaseTransport):
    """A transport for httpx that opens its connections with the function `dial`.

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
        self._idle: dict[Origin, list[_Reusable]] = {}
        self._is_closed = False

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if not request.extensions.get(FOREIGN) and (headers := self._headers()):
            request.headers.update(headers)
        is_repeatable = request.extensions.get(REPEATABLE, False)
        reserves = request.extensions.get(RESERVES, False)
        if idle := await self._take_idle(_origin_of(request.url), 0.0, is_repeatable, reserves):
            # Only after this time is it normal for a server to close a connection. An earlier failure counts.
            may_repeat = is_repeatable and trio.current_time() - idle.idle_since >= self._safe_s(idle)
            try:
                return await self._ask(idle, request)
            except httpx.ReadError, httpx.RemoteProtocolError:
                self._note_end(idle, has_failed_request=True)
                if not may_repeat:
                    raise
        timeout_s = request.extensions.get("timeout", {}).get("connect")
        return await self._ask(await self._connect(request.url, timeout_s), request)

    async def _ask(self, connection: _Reusable, request: httpx.Request) -> httpx.Response:
        asked_at = trio.current_time()
        connection.is_reserved = request.extensions.get(RESERVES, False)
        response = await connection.http.ask(request, partial(self._put_back, connection))
        self._dates.note(connection.origin[1], response.headers, asked_at)
        return response

    async def connect_ahead(self, url: httpx.URL, needed_at: float, reserves: bool = False) -> None:
        """Open a connection for a request to `url` at the monotonic time `needed_at`.

        None is opened if an idle one lasts until then.
        `reserves` is as RESERVES. Gives up at that time. Raises httpx.RequestError if the connection fails.
        """
        with trio.move_on_at(needed_at):
            wait_s = needed_at + LATE_S - trio.current_time()
            if (connection := await self._take_idle(_origin_of(url), wait_s, False, reserves)) is None:
                connection = await self._connect(url, None)
                await connection.http.prepare(url)
            connection.is_reserved = reserves
            await self._keep(connection)

    async def _connect(self, url: httpx.URL, timeout_s: float | None) -> _Reusable:
        _, host, port = origin = _origin_of(url)
        try:
            with trio.move_on_after(inf if timeout_s is None else timeout_s):
                http = await HttpConnection.over(await self._dial(host, port), url, lambda: self._tls)
                return _Reusable(http, origin)
        except BROKEN as error:
            raise httpx.ConnectError(error_text(error)) from error
        raise httpx.ConnectTimeout(f"no connection within {timeout_s:g} s")

    async def _take_idle(
        self, origin: Origin, wait_s: float, is_repeatable: bool, reserves: bool
    ) -> _Reusable | None:
        """Return an open connection that can carry a request in `wait_s` seconds.

        Older ones are closed, and those to another node.
        """
        idle = self._idle.get(origin, [])
        while connection := (reserves and _pop_own_or_ended(idle, True)) or _pop_own_or_ended(idle, False):
            idle_max_s = REPEATABLE_IDLE_S if is_repeatable else self._safe_s(connection)
            lasts = connection.idle_since + idle_max_s > trio.current_time() + wait_s
            is_intact = connection.pin == PIN.get() and connection.http.stream.is_quiet()
            if is_intact and not lasts and reserves and not connection.is_reserved:
                idle.append(connection)  # a lookup can still use it
                break
            if is_intact and lasts:
                if connection.was_used:
                    self._timeouts.note_open(origin, trio.current_time() - connection.idle_since)
                return connection
            self._note_end(connection)
            await connection.http.aclose()
        return None

    def _safe_s(self, connection: _Reusable) -> float:
        # Servers wait longer for the first request of a connection than for the next one.
        if not connection.was_used:
            return self._idle_s
        return min(self._idle_s, self._timeouts.safe_s(connection.origin))

    def _note_end(self, connection: _Reusable, has_failed_request: bool = False) -> None:
        if not connection.was_used or (ended_at := connection.http.stream.ended_at) is None:
            return
        # A restart closes idle connections too. If it passed for a timeout, each send would open a new one.
        # An end that has failed a request always counts, because the timeout may have been shortened.
        idle_s = ended_at - connection.idle_since
        if has_failed_request or not self._timeouts.is_too_short(connection.origin, idle_s):
            self._timeouts.note(connection.origin, idle_s)

    async def _put_back(self, connection: _Reusable) -> None:
        connection.idle_since, connection.was_used = trio.current_time(), True
        await self._keep(connection)

    async def _keep(self, connection: _Reusable) -> None:
        if connection.http.stream.is_open and not self._is_closed:
            self._idle.setdefault(connection.origin, []).append(connection)
        else:
            await connection.http.aclose()

    async def aclose(self) -> None:
        """Close all idle connections, and each other one after its answer."""
        self._is_closed = True
        with trio.CancelScope(shield=True):
            for idle in self._idle.values():
                while idle:
                    await idle.pop().http.aclose()


def _pop_own_or_ended(idle: list[_Reusable], is_reserved: bool) -> _Reusable | None:
    """Remove and return the newest connection that has ended, or that has this reservation and source.

    Those from another address or proxy stay, because canaries that share an account also share a transport.
    """
    source = IDENTITY.get().source
    for connection in reversed(idle):
        is_own = connection.source == source and connection.is_reserved == is_reserved
        if is_own or not connection.http.stream.is_open:
            idle.remove(connection)
            return connection
    return None


def _origin_of(url: httpx.URL) -> Origin:
    scheme = url.scheme
    if scheme not in PORTS:
        raise httpx.UnsupportedProtocol(f"the address must begin with http:// or https://, not {scheme}://")
    return scheme, url.host, url.port or PORTS[scheme]
