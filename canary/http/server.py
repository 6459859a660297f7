"""A small HTTP server in the agent's event loop, with few connections and strict limits of time and size."""

import os
import re
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from email.utils import formatdate
from math import inf
from random import Random
from typing import NamedTuple

import h11
import trio

from canary.open_files import is_kept_for_alerts
from canary.supervision import isolated, keep_running, supervising

CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX = 32, 8
"""The most open connections, in total and from one address.

That is enough for several Prometheus servers and probes, and few beside the 1024 file descriptors that a
process usually has.
"""

REQUEST_S = 5.0
"""A new connection is closed if its first request is not complete after this time."""

IDLE_S = 90.0
"""A connection is closed if the next request is not complete after this time. Prometheus usually scrapes once
a minute or more often, and then keeps its connection.
"""

RESPONSE_S = 10.0
"""A connection is closed if the client does not read a response within this time, which is Prometheus's own
default timeout.
"""

REQUEST_HEAD_BYTES_MAX, REQUEST_BODY_BYTES_MAX = 8 * 1024, 128 * 1024
"""A longer head is rejected.

A short body is read even if it is not needed, so that the client gets the response.
"""

BACKLOG = 16
"""The most connections that the kernel keeps until the agent accepts them."""


class HttpResponse(NamedTuple):
    """An HTTP response: status code, content type, body, and other headers."""

    status: int
    content_type: str
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()


class HttpStream(NamedTuple):
    """An HTTP response whose body has no end, such as a stream of events.

    The server calls the async function `next_part` for each part of the body and sends the result
    immediately, until the client closes the connection.
    """

    content_type: str
    next_part: Callable[[], Awaitable[bytes]]
    headers: tuple[tuple[str, str], ...] = ()


class ReceivedRequest(NamedTuple):
    """A request that the server has read."""

    method: str
    path: str
    query: str
    """The text after the `?` of the URL, still encoded."""
    headers: Mapping[str, str]
    """The names are in lower case. The values of a repeated header are joined with commas."""
    body: bytes
    """Empty if it is longer than `ServerLimits.kept_bytes`."""
    local_address: str
    """The IP address at which the request has arrived."""


class ServerLimits(NamedTuple):
    """The most that a server accepts."""

    connections: int = CONNECTIONS_MAX
    connections_per_address: int = CONNECTIONS_PER_ADDRESS_MAX
    kept_bytes: int = 0
    """Of a request's body, to be passed on."""
    read_bytes: int = REQUEST_BODY_BYTES_MAX
    """Of a request's body, to be read.

    A longer request is answered before its end, and its connection is closed.
    """


PageStream = trio.SocketStream | trio.SSLStream[trio.SocketStream]


def listening_socket(host: str, port: int) -> socket.socket:
    """Return a socket that listens at an address.

    An empty host stands for all, IPv4 and IPv6. Raises OSError.
    """
    if host:
        # A name may have several addresses. An IPv4 address is preferred.
        entries = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        family, _, _, _, address = min(entries, key=lambda entry: entry[0] is not socket.AF_INET)
        return socket.create_server(address, family=family, backlog=BACKLOG)
    if socket.has_dualstack_ipv6():
        return socket.create_server(
            ("::", port), family=socket.AF_INET6, backlog=BACKLOG, dualstack_ipv6=True
        )
    return socket.create_server(("", port), backlog=BACKLOG)  # the kernel runs without IPv6


def bind_failure(error: OSError) -> str:
    """Return why `listening_socket` has failed, for people."""
    # Errors of name resolution have numbers below zero, which `strerror` does not know.
    number = error.errno or 0
    return os.strerror(number) if number > 0 else str(error.strerror)


@dataclass(slots=True)
class HttpServer:
    """Serves HTTP on a limited number of connections.

    At the limit, a new connection replaces the one that has been idle longest. So idle connections can
    neither use up the agent's file descriptors nor keep other clients out.
    """

    answer: Callable[[ReceivedRequest], Awaitable[HttpResponse | HttpStream]]
    say: Callable[[str], None]
    """Gets the line about a bug, unless the caller of `run` has a supervisor."""
    limits: ServerLimits = field(default_factory=ServerLimits)
    tls: Callable[[], ssl.SSLContext | None] = lambda: None
    """Returns the TLS settings for a new connection, or None for plain HTTP."""
    headers: Callable[[], Mapping[str, str]] = dict
    """Returns the headers that every response gets."""
    part: str = "HTTP server"
    """The name under which its bugs are reported and counted."""
    interrupted_at: float = field(default=-inf, init=False)
    """When a bug last left a request without an answer, or the server last began or ceased to accept
    connections. Monotonic seconds.
    """
    streams: int = field(default=0, init=False)
    """The number of open streams. They do not count as connections."""
    _open: dict[trio.CancelScope, str] = field(default_factory=dict)
    """The client's address, by the scope that ends the connection."""
    _waiting: dict[trio.CancelScope, None] = field(default_factory=dict)
    """The connections that wait for a request, the longest wait first."""

    async def run(self, listener: socket.socket) -> None:
        """Serve the connections of a listening socket until cancelled, and close it.

        A bug ends only the connection in which it happens. After one outside a connection, the server starts
        again at the same address.
        """
        listener.setblocking(False)
        with listener, supervising(self.say, Random()):
            await keep_running(self.part, self._accept, listener)

    async def _accept(self, listener: socket.socket) -> None:
        self.interrupted_at = trio.current_time()
        try:
            # A copy, because `serve_listeners` closes its socket.
            with trio.socket.from_stdlib_socket(listener.dup()) as copy:
                await trio.serve_listeners(self._serve_isolated, [trio.SocketListener(copy)])
        finally:
            self.interrupted_at = trio.current_time()

    async def _serve_isolated(self, stream: trio.SocketStream) -> None:
        with isolated(self.part) as connection:
            await self._serve(stream)
        if connection.failed:
            self.interrupted_at = trio.current_time()

    async def _serve(self, stream: trio.SocketStream) -> None:
        """Answer the requests on one connection. The caller closes it."""
        if is_kept_for_alerts(stream.socket.fileno()):
            return
        try:
            address, local_address = stream.socket.getpeername()[0], stream.socket.getsockname()[0]
        except OSError:
            return  # the client has closed the connection
        if not self._make_room(address):
            return
        with trio.CancelScope() as scope:
            self._open[scope] = address
            try:
                await self._answer_requests(self._secured(stream), local_address, scope)
            except trio.BrokenResourceError:
                return  # the client has closed the connection
            finally:
                self._open.pop(scope, None)
                self._waiting.pop(scope, None)

    def _secured(self, stream: trio.SocketStream) -> PageStream:
        tls = self.tls()
        if tls is None:
            return stream
        return trio.SSLStream(stream, tls, server_side=True, https_compatible=True)

    def _make_room(self, address: str) -> bool:
        """Return whether a new connection from `address` may be served.

        There is one limit for all connections, and one for those from the same address. If one is reached,
        the connection that has waited longest for a request is closed. The result is False if none can be
        closed, because all are being answered.
        """
        from_address = list(self._open.values()).count(address)
        if from_address >= self.limits.connections_per_address:
            idle = [scope for scope in self._waiting if self._open[scope] == address]
        elif len(self._open) >= self.limits.connections:
            idle = list(self._waiting)
        else:
            return True
        if not idle:
            return False
        longest_idle = idle[0]
        del self._open[longest_idle], self._waiting[longest_idle]
        longest_idle.cancel()
        return True

    async def _answer_requests(self, stream: PageStream, local_address: str, scope: trio.CancelScope) -> None:
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_HEAD_BYTES_MAX)
        wait_s = REQUEST_S
        while True:
            request: ReceivedRequest | None = None
            response: HttpResponse | HttpStream | None = None
            self._waiting[scope] = None
            with trio.move_on_after(wait_s):
                try:
                    request = await _read_request(http, stream, local_address, self.limits)
                except h11.RemoteProtocolError as error:
                    response = HttpResponse(error.error_status_hint, "text/plain", b"not a valid request\n")
            self._waiting.pop(scope, None)
            if request is not None:
                response = await self.answer(request)
            if response is None:
                return
            headers = (*self.headers().items(), *response.headers)
            is_head = request is not None and request.method == "HEAD"
            if isinstance(response, HttpStream) and not is_head:
                self._open.pop(scope, None)
                await self._send_stream(http, stream, response._replace(headers=headers))
                return
            if isinstance(response, HttpStream):
                response = HttpResponse(200, response.content_type, b"")
            with trio.move_on_after(RESPONSE_S) as sending:
                await stream.send_all(_encode(http, response._replace(headers=headers), is_head))
            if sending.cancelled_caught or http.states != {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
                return
            http.start_next_cycle()
            wait_s = IDLE_S

    async def _send_stream(self, http: h11.Connection, stream: PageStream, response: HttpStream) -> None:
        # Returns when the client does not read a part in time.
        self.streams += 1
        try:
            headers = [
                ("date", formatdate(usegmt=True)),
                ("content-type", response.content_type),
                *response.headers,
            ]
            data = http.send(h11.Response(status_code=200, headers=headers)) or b""
            while True:
                with trio.move_on_after(RESPONSE_S) as sending:
                    await stream.send_all(data)
                if sending.cancelled_caught:
                    return
                data = http.send(h11.Data(data=await response.next_part())) or b""
        finally:
            self.streams -= 1


def _origin_form(target: str) -> str:
    """Return the path and query of a request target.

    A server must accept an absolute URL too (RFC 9112, section 3.2.2).
    """
    absolute = re.match(r"https?://[^/?]*/?", target, re.IGNORECASE)
    return "/" + target[absolute.end() :] if absolute else target


async def _read_request(
    http: h11.Connection, stream: PageStream, local_address: str, limits: ServerLimits
) -> ReceivedRequest | None:
    """Return the next request on a connection, or None if the client has closed it.

    Raises h11.RemoteProtocolError if the client sends anything but a valid request.
    """
    head: h11.Request | None = None
    body = bytearray()
    body_bytes = 0  # also those that are not kept
    while body_bytes <= limits.read_bytes:
        event = http.next_event()
        if event is h11.NEED_DATA:
            if http.they_are_waiting_for_100_continue:
                if not limits.kept_bytes:
                    break
                go_on = h11.InformationalResponse(status_code=100, headers=[])
                await stream.send_all(http.send(go_on) or b"")
            http.receive_data(bytes(await stream.receive_some(REQUEST_HEAD_BYTES_MAX)))
        elif isinstance(event, h11.Request):
            head = event
        elif isinstance(event, h11.Data):
            body_bytes += len(event.data)
            if body_bytes <= limits.kept_bytes:
                body += event.data
        else:
            break  # the end of the request, or of the connection
    if head is None:
        return None
    is_kept_whole = body_bytes == len(body)
    return _request(head, bytes(body) if is_kept_whole else b"", local_address)


def _request(head: h11.Request, body: bytes, local_address: str) -> ReceivedRequest:
    path, _, query = _origin_form(head.target.decode("latin-1")).partition("?")
    values: dict[str, list[str]] = {}
    for name, value in head.headers:
        values.setdefault(name.decode(), []).append(value.decode("latin-1"))
    headers = {name: ",".join(parts) for name, parts in values.items()}
    return ReceivedRequest(head.method.decode(), path, query, headers, body, local_address)


def _encode(http: h11.Connection, response: HttpResponse, is_head: bool) -> bytes:
    headers = [
        ("date", formatdate(usegmt=True)),
        ("content-type", response.content_type),
        ("content-length", str(len(response.body))),
        *response.headers,
    ]
    events = [
        h11.Response(status_code=response.status, headers=headers),
        h11.Data(data=b"" if is_head else response.body),  # the response to a HEAD request has no body
        h11.EndOfMessage(),
    ]
    return b"".join(http.send(event) or b"" for event in events)
