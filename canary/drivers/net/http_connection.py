"""One HTTP connection: it passes the requests of httpx to httpcore, which speaks HTTP/1.1 or HTTP/2."""

import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Self

import httpcore
import httpx
import trio
from h2.events import ConnectionTerminated, StreamReset
from h2.exceptions import H2Error

from canary.drivers.net.backend import BackendStream, OneStreamBackend
from canary.drivers.net.stream import MeasuredStream
from canary.drivers.net.tracing import record_http_version

PORTS = {"http": 80, "https": 443}
PROTOCOLS = ("h2", "http/1.1")
"""What browsers offer in the TLS handshake. Without TLS they use HTTP/1.1."""
HTTP_VERSION = "canary.http_version"
"""The key of a request's extensions that has `1.1` or `2` once the request has a connection."""

_UNUSED_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""Without one, httpcore would read the certificate authorities for each connection."""
_FAILURES = (httpcore.NetworkError, httpcore.ProtocolError, httpcore.TimeoutException, H2Error)
_FORBIDDEN = re.compile(rb"[\0\r\n]")
"""h2 would send these in a header, and the chat would be blamed for refusing it."""

OnClosed = Callable[[], Awaitable[None]]


class _Prepared(Exception):
    pass


class HttpConnection:
    """Carries one request at a time, also with HTTP/2. Its owner must call `aclose`.

    A load balancer may choose a node for each connection. If all calls shared one, they would test one node.
    """

    def __init__(self, stream: BackendStream) -> None:
        self.stream = stream
        backend = OneStreamBackend(stream)
        self._pool = httpcore.AsyncConnectionPool(_UNUSED_TLS, http2=True, network_backend=backend)

    @classmethod
    async def over(
        cls,
        dialled: trio.abc.Stream,
        url: httpx.URL,
        tls: Callable[[], ssl.SSLContext],
        protocols: tuple[str, ...] = PROTOCOLS,
    ) -> Self:
        """Return a connection over a stream to the host of `url`, with TLS if the address demands it.

        Raises trio.BrokenResourceError if TLS fails. The stream is then closed.
        """
        measured = MeasuredStream(dialled)
        if url.scheme != "https":
            return cls(BackendStream(measured, measured))
        try:
            secure = await measured.start_tls(tls(), url.host, url.port or PORTS["https"], *protocols)
        except BaseException:
            await trio.aclose_forcefully(measured)
            raise
        return cls(BackendStream(secure, measured))

    async def prepare(self, url: httpx.URL) -> None:
        """Send the preface of HTTP/2 on a new connection, so that the first request need not wait for that.

        httpcore takes a hundred turns of the event loop for it, and does it only within a request. So this
        begins one, and stops it before its first byte.
        """

        async def stop(event: str, _: object) -> None:
            if event.endswith("send_request_headers.started"):
                raise _Prepared

        if self.stream.is_http2:
            try:
                with suppress(_Prepared):
                    await self._pool.request("OPTIONS", _url_of(url), extensions={"trace": stop})
                await self.stream.flush()
            except BaseException:
                await self.aclose()
                raise

    async def ask(self, request: httpx.Request, on_closed: OnClosed | None = None) -> httpx.Response:
        """Send a request once, and return the answer before its body is read.

        `on_closed` is called when the answer is closed. This method and the body raise httpx.TransportError.
        A failure, a cancellation and an unread rest of the body close the connection.
        """
        headers = request.headers.raw
        request.extensions[HTTP_VERSION] = version = "2" if self.stream.is_http2 else "1.1"
        record_http_version(version)
        self.stream.begin_request()
        try:
            if self.stream.is_http2 and _FORBIDDEN.search(b"".join(map(b"".join, headers))):
                raise httpcore.LocalProtocolError
            asked = httpcore.Request(
                request.method,
                _url_of(request.url),
                headers=headers,
                content=await request.aread(),
                extensions=request.extensions,
            )
            answer = await self._pool.handle_async_request(asked)
        except BaseException as error:
            await self.aclose()
            if isinstance(error, _FAILURES):
                raise _as_httpx_error(error, self.stream) from self.stream.failure
            raise
        body = _Body(answer, self.stream, on_closed)
        response = httpx.Response(
            answer.status, headers=answer.headers, stream=body, extensions=dict(answer.extensions)
        )
        if b"".join(map(b"".join, answer.headers)).isascii():
            response.headers.encoding = "ascii"  # httpx would decode each header to find that out
        return response

    async def aclose(self) -> None:
        await self.stream.aclose()


class _Body(httpx.AsyncByteStream):
    def __init__(self, answer: httpcore.Response, stream: BackendStream, on_closed: OnClosed | None) -> None:
        self._answer = answer
        self._stream = stream
        self._on_closed = on_closed
        self._parts = answer.aiter_stream()
        self._is_reading = self._is_complete = self._is_closed = False

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if self._is_closed and not self._is_complete:
            raise httpx.ReadError("the connection was closed")
        self._is_reading = True
        try:
            return await anext(self._parts)
        except StopAsyncIteration:
            self._is_complete = not self._is_closed
            raise
        except BaseException as error:
            await self.aclose()
            if isinstance(error, _FAILURES):
                raise _as_httpx_error(error, self._stream) from self._stream.failure
            raise
        finally:
            self._is_reading = False

    async def aclose(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        if not self._is_complete:
            await self._abandon()
        await self._answer.aclose()  # httpcore shields it from cancellation
        try:
            await self._stream.flush()  # the acknowledgements of HTTP/2
        finally:
            if self._on_closed is not None:
                await self._on_closed()

    async def _abandon(self) -> None:
        with trio.CancelScope(shield=True), suppress(*_FAILURES):  # nothing here waits for the server
            await self._stream.aclose()
            # httpcore's nested generators end only by running into the closed stream.
            while not self._is_reading and await anext(self._parts, None) is not None:
                pass


def _url_of(url: httpx.URL) -> httpcore.URL:
    return httpcore.URL(scheme=url.raw_scheme, host=url.raw_host, port=url.port, target=url.raw_path)


def _as_httpx_error(error: Exception, stream: BackendStream) -> httpx.TransportError:
    """Return the error of httpx for one of httpcore. Its text quotes no header, which may be a secret."""
    if isinstance(error, httpcore.TimeoutException):
        return httpx.ReadTimeout(str(error))
    if isinstance(error, httpcore.NetworkError):
        return httpx.ReadError(str(error))
    if isinstance(error, httpcore.LocalProtocolError) and not stream.has_sent:
        return httpx.LocalProtocolError("a header of the request has a character that HTTP forbids")
    match reason := next(iter(error.args), ""):
        case StreamReset():
            text = f"it reset the request with the HTTP/2 error {_name(reason.error_code)}"
        case ConnectionTerminated():
            text = f"it disconnected with the HTTP/2 error {_name(reason.error_code)}"
        case str() if isinstance(error, httpcore.RemoteProtocolError):
            text = reason  # of httpcore itself, or of the stream
        case _ if "buffer too long" in str(reason):  # this text and the next are those of h11
            text = "its headers are larger than 100 KiB"
        case _ if "closed connection" in str(reason):
            text = "Server disconnected before the end of its response."
        case _:
            version = "HTTP/2" if stream.is_http2 else "HTTP"
            text = f"its answer is not valid {version}: {str(reason).partition(':')[0][:100]}"
    return httpx.RemoteProtocolError(text)


def _name(code: int | None) -> str:
    return getattr(code, "name", str(code))
