"""HTTP calls of canaries, for drivers whose chat has a REST API.

Each call has a timeout and is made once. A failure to get an answer becomes the matching error of
`canary.drivers`, whatever the HTTP library raised. Any answer that arrives in time is returned, whatever its
status: what it means is for the driver to decide.

Requests go straight to the transport. `httpx.AsyncClient` would add a third to the CPU time of a call, for
redirects and authentication that canaries do not use.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import lru_cache
from typing import Any
from urllib.parse import urlencode

import httpx
import msgspec
import trio

from canary.drivers import (
    DriverError,
    LookFailed,
    LookForbidden,
    LookImpossible,
    SendRefused,
    SendUnanswered,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.codes import TIMEOUT, http_code
from canary.drivers.front_door import Challenged, challenge_in, reject_cached
from canary.drivers.http2_check import Http2Fails
from canary.drivers.lenient_json import read_json
from canary.drivers.net.http_connection import PORTS
from canary.drivers.net.identity import IDENTITY
from canary.drivers.net.reuse import FOREIGN, REPEATABLE, RESERVES, DialledTransport
from canary.drivers.net.tracing import is_recording, record_answer, stage, trace_headers
from canary.drivers.network import AGENT, Network, no_answer, note_call, redirect_text
from canary.drivers.node_names import observe_cookies
from canary.drivers.own_fault import own_fault
from canary.drivers.text import client_rejection, error_text
from canary.events import Canary
from canary.http.body import read_body

CALL_S = 5.0
"""Timeout of one call. Stream's official SDKs give up after 3 s and 6 s, so a later answer is of no use to a
real client.
"""

ANSWER_BYTES_MAX = 8 * 2**20
"""The maximum size of an answer, unpacked. The largest that a healthy chat gives is a page of 100 Matrix
events of at most 64 KiB each. Without a limit one answer could use up this machine's memory.
"""

SKIPPED_BYTES_MAX = 100 * 2**20
"""A reader that can skip a larger message does so up to this size, because the chat's own clients accept it.
It is the default limit of `ws`, their websocket library in Node.js.
"""

COOKIES_MAX = 50
"""The most cookies that a canary keeps: as many as RFC 6265 asks a browser to keep for one domain."""

NOT_CONNECTED = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
"""The errors of httpx after which nothing was sent."""

RETURNS_REDIRECTS = "canary.returns_redirects"
"""The key of a request's extensions that is True if the caller handles redirects."""

STREAM_TO = "canary.stream_to"
"""The key of a request's extensions with a function that gets a successful answer before its body is read.

The function's owner must read and close `response.stream`. The call returns the answer with an empty body.
"""

JUNK = (ValueError, RecursionError)
"""What `msgspec` raises for bytes of an unexpected form: its own errors are ValueErrors."""
NOT_PERMITTED = (401, 403, 404, 405, 501)
"""The HTTP statuses of a call that a server forbids or does not offer."""


@dataclass(slots=True)
class _Timeout:
    limit_s: float


_TIMEOUT = ContextVar("timeout", default=_Timeout(CALL_S))  # noqa: B039 - the default is never changed


def call_limit_s() -> float:
    """Return the timeout of a call that the current task makes now."""
    return _TIMEOUT.get().limit_s


@contextmanager
def waiting_up_to(limit_s: float) -> Iterator[None]:
    """Give each call in the block this timeout, if it is longer than `CALL_S`."""
    timeout = _Timeout(max(limit_s, CALL_S))
    token = _TIMEOUT.set(timeout)
    try:
        yield
    finally:
        _TIMEOUT.reset(token)
        timeout.limit_s = CALL_S  # for tasks that were started in the block and outlast it


def slow_text(took_s: float) -> str:
    """Return the error text of a call that was answered too late."""
    return f"the answer was slow: it took {took_s:.1f} s"


class InvalidRequest(Unreachable, SendRefused, LookFailed):
    """Raised when no HTTP request can be made, because its address or a value in it is invalid.

    Nothing was sent. It has several bases because it can end an attach, a send and a lookup.
    """


class Redirected(WrongProtocol, SendRefused, LookFailed):
    """Raised when the server answers with a redirect to another address. Redirects are not followed.

    It has several bases because it can end an attach, a send and a lookup.
    """


class Calls:
    """An HTTP client for the REST API of a chat. Each canary has connections and cookies of its own.

    `chat` is the name of the protocol in error messages, such as `Matrix`. `headers` are sent with every
    request.
    """

    def __init__(self, network: Network, chat: str, headers: Mapping[str, str] | None = None) -> None:
        self._network = network
        self._chat = chat
        # A packed answer takes more time to read, and its size is not known before it is unpacked.
        self._headers = _by_name(
            {
                "Accept": "*/*",
                "Accept-Encoding": "identity",
                "Connection": "keep-alive",
                "Content-Type": "application/json",
                "User-Agent": AGENT,
                **(headers or {}),
            }
        )
        self._transports: dict[str, httpx.AsyncBaseTransport] = {}
        self._is_closed = False
        self._cookies: dict[str, httpx.Cookies] = {}
        """Those of each canary that was given any. A load balancer may choose the node by them."""

    async def aclose(self) -> None:
        """Close all HTTP connections."""
        self._is_closed = True
        while self._transports:
            await self._transports.popitem()[1].aclose()

    async def close_idle(self, canary: Canary) -> None:
        """Close the idle connections of one canary. Its cookies stay."""
        if canary.name in self._transports:
            await self._transports.pop(canary.name).aclose()

    def request(
        self,
        canary: Canary,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: Mapping[str, Any] | bytes | None = None,
    ) -> httpx.Request:
        """Build a request to `path` at `canary.url`. A mapping as `body` is sent as JSON.

        Raises InvalidRequest if the address is invalid, or if a header contains a character that HTTP does
        not allow.
        """
        try:
            url = _url(f"{canary.url}{path}", tuple((query or {}).items()))
            content = (body or b"") if isinstance(body, bytes | None) else msgspec.json.encode(body)
            fields = [("Host", url.netloc.decode()), *(self._headers | _by_name(headers or {})).values()]
            if content or method in ("POST", "PUT", "PATCH"):
                fields.append(("Content-Length", str(len(content))))
            request = httpx.Request(method, url, headers=fields, stream=httpx.ByteStream(content))
        except (httpx.InvalidURL, ValueError) as error:
            raise InvalidRequest(f"no request to {canary.url} can be made: {error_text(error)}") from error
        request.read()
        if canary.name in self._cookies:
            self._cookies[canary.name].set_cookie_header(request)
        IDENTITY.get().set_cookies(url.host, request.headers)
        return request

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        """Implement `canary.drivers.EarlyConnection` for the chat address of `canary`."""
        with suppress(httpx.RequestError, httpx.InvalidURL, ValueError):  # the send reports it
            if isinstance(transport := self._transport(canary), DialledTransport):
                await transport.connect_ahead(_url(canary.url, ()), needed_at, canary.is_balanced)

    async def attach(
        self, canary: Canary, request: httpx.Request, returns_redirects: bool = False
    ) -> httpx.Response:
        """Send a request that prepares or opens a session, and return the answer, whatever its status.

        Raises AttachError if there is no answer, and OwnFault if this machine could not connect. A redirect
        is never followed: it raises AttachError, or is returned if `returns_redirects` is set.
        """
        request.extensions[RETURNS_REDIRECTS] = returns_redirects
        where = str(request.url.copy_with(query=None))
        try:
            return await self._exchange(canary, request)
        except httpx.RequestError as error:
            raise own_fault(error) or no_answer(error, where, self._chat) from error
        except trio.TooSlowError:
            raise Unreachable(f"no answer from {where} within {call_limit_s():g} s", code=TIMEOUT) from None

    async def send(self, canary: Canary, request: httpx.Request) -> tuple[httpx.Response, float]:
        """Send a request with a heartbeat, once.

        Return the answer, whatever its status, and its monotonic arrival time. Raises SendRefused if no
        connection could be opened, SendUnanswered if the server did not answer, and OwnFault if this machine
        could not connect.
        """
        # A load balancer may choose a node for each connection. If lookups shared those of the sends, these
        # would change their node at random, and leave a faulty one before its failure is proven.
        request.extensions[RESERVES] = canary.is_balanced
        try:
            response = await self._exchange(canary, request)
            return response, trio.current_time()
        except httpx.RequestError as error:
            raise _send_error(error, canary.url) from error
        except trio.TooSlowError:
            raise SendUnanswered(f"no answer within {call_limit_s():g} s", code=TIMEOUT) from None

    async def look(self, asker: Canary, request: httpx.Request) -> httpx.Response:
        """Send the request of a lookup, and return the answer, whatever its status.

        Raises LookFailed if there is none, or only an old one from a cache.
        """
        request.extensions[REPEATABLE] = True
        try:
            response = await self._exchange(asker, request)
        except httpx.RequestError as error:
            failure = LookImpossible if own_fault(error) else LookFailed
            raise failure(f"no answer from {asker.url}: {error_text(error)}") from error
        except trio.TooSlowError:
            raise LookFailed(
                f"no answer from {asker.url} within {call_limit_s():g} s", code=TIMEOUT
            ) from None
        reject_cached(response)
        return response

    async def _exchange(self, canary: Canary, request: httpx.Request) -> httpx.Response:
        """Send a request over the canary's connections, and return the answer with its complete body.

        Raises trio.TooSlowError after `call_limit_s`, and httpx.RequestError for every other failure.
        """
        if not is_recording():
            return await self._transfer(canary, request)
        url, method = request.url, request.method
        with stage(method, url.host, url.port or PORTS.get(url.scheme, 0), method) as reached:
            response = await self._transfer(canary, request)
            reached.status = response.status_code
            if not request.extensions.get(FOREIGN):
                record_answer(response.status_code, response.headers, response.content)
            return response

    async def _transfer(self, canary: Canary, request: httpx.Request) -> httpx.Response:
        if not request.extensions.get(FOREIGN):
            for name, value in trace_headers().items():
                if name not in request.headers:
                    request.headers[name] = value
        try:
            response = await self._read_answer(canary, request)
        except (httpx.RequestError, trio.TooSlowError) as error:
            note_call(self._network, request, error)
            raise
        note_call(self._network, request, response)
        return response

    async def _read_answer(self, canary: Canary, request: httpx.Request) -> httpx.Response:
        try:
            with trio.move_on_after(call_limit_s()):
                response = await self._transport(canary).handle_async_request(request)
                response.request, stream = request, response.stream
                assert isinstance(stream, httpx.AsyncByteStream)
                stream_to = request.extensions.get(STREAM_TO) if response.is_success else None
                try:
                    if stream_to is not None:
                        stream_to(response)
                    if "set-cookie" in response.headers:
                        self._keep_cookies(canary, response)
                    _reject_redirect(response)
                    if challenge := challenge_in(canary.url, response.status_code, response.headers):
                        raise challenge
                    body = b"" if stream_to else await read_body(response, ANSWER_BYTES_MAX)
                    return _ReadResponse(response, body)
                finally:
                    if stream_to is None:
                        await stream.aclose()
        except httpx.RequestError, trio.TooSlowError, Redirected, Challenged:
            raise
        except Exception as error:  # a transport passes on whatever its libraries raise for an odd answer
            raise httpx.RemoteProtocolError(f"its answer is invalid: {error_text(error)}") from error
        raise trio.TooSlowError

    def _keep_cookies(self, canary: Canary, response: httpx.Response) -> None:
        observe_cookies(response.headers)
        IDENTITY.get().keep_cookies(response.request.url.host, response.headers)
        cookies = self._cookies.setdefault(canary.name, httpx.Cookies())
        cookies.extract_cookies(response)
        # The first ones stay, because the login has set them.
        if len(cookies) > COOKIES_MAX:
            for cookie in list(cookies.jar)[COOKIES_MAX:]:
                cookies.jar.clear(cookie.domain, cookie.path, cookie.name)

    def _transport(self, canary: Canary) -> httpx.AsyncBaseTransport:
        if self._is_closed:
            raise httpx.ConnectError("the client has been closed")
        if canary.name not in self._transports:
            self._transports[canary.name] = self._network.transport()
        return self._transports[canary.name]


@lru_cache(maxsize=1024)
def _url(address: str, query: tuple[tuple[str, str], ...]) -> httpx.URL:
    # A canary sends its heartbeats to the same few addresses, and httpx checks an address character by
    # character.
    url = httpx.URL(f"{address}?{urlencode(query)}" if query else address)
    _ = url.host  # raises ValueError for invalid Punycode
    return url


def _by_name(headers: Mapping[str, str]) -> dict[str, tuple[str, str]]:
    return {name.lower(): (name, value) for name, value in headers.items()}


def _send_error(error: httpx.RequestError, url: str) -> DriverError:
    # With TLS 1.3 the client learns only from the first answer that its certificate is rejected. Its request
    # was not read.
    if isinstance(error, NOT_CONNECTED) or client_rejection(error):
        return own_fault(error) or SendRefused(f"no connection to {url}: {error_text(error)}")
    if isinstance(error, httpx.RemoteProtocolError | Http2Fails):
        return SendUnanswered(f"no usable answer from {url}: {error_text(error)}")
    return SendUnanswered(f"the connection broke before an answer came: {error_text(error)}")


def _reject_redirect(response: httpx.Response) -> None:
    if response.has_redirect_location and not response.request.extensions.get(RETURNS_REDIRECTS):
        raise Redirected(
            redirect_text(str(response.request.url.copy_with(query=None)), response.headers["Location"]),
            code=http_code(response.status_code),
        )


class _ReadResponse(httpx.Response):
    """An answer with its unpacked body.

    `httpx.Response.read` would pass the body through three generators.
    """

    def __init__(self, head: httpx.Response, body: bytes) -> None:
        if len(body) > ANSWER_BYTES_MAX:
            raise httpx.RemoteProtocolError(f"its answer is larger than {ANSWER_BYTES_MAX >> 20} MiB")
        stream = httpx.ByteStream(body)
        super().__init__(head.status_code, stream=stream, request=head.request, extensions=head.extensions)
        self.headers, self._body = head.headers, body
        self.headers.pop("Content-Encoding", None)

    @property
    def content(self) -> bytes:
        return self._body


def decode_acknowledgement[T](
    response: httpx.Response, kind: type[T], chat: str, problem: Callable[[httpx.Response], str]
) -> T:
    """Return the JSON body of the answer to a heartbeat, decoded as `kind`, if the chat accepted it.

    Raises SendUnanswered if that is unknown: after a server error, after 408 (the chat itself gave up waiting
    for a result), and if the body is not of type `kind`. Raises SendRefused after any other status but
    success. For these errors, `chat` is the protocol's name, and `problem` turns an error answer into one
    line.
    """
    status = response.status_code
    if status >= 500 or status == 408:
        raise SendUnanswered(problem(response), code=http_code(status))
    if not response.is_success:
        raise SendRefused(problem(response), code=http_code(status))
    try:
        return read_json(response.content, kind)
    except JUNK:
        raise SendUnanswered(f"HTTP {status}, but not a {chat} answer") from None


def refused_lookup(status: int, reason: str, remedy: str) -> LookFailed:
    """Return the error for a lookup that got an answer with this HTTP status.

    `remedy` says how to permit the lookup.
    """
    if status in NOT_PERMITTED:
        return LookForbidden(
            reason,
            f"{remedy}, and let every proxy in front of the chat pass these requests",
            code=http_code(status),
        )
    return LookFailed(reason, code=http_code(status))


def decode_found[T](response: httpx.Response, kind: type[T], chat: str) -> T:
    """Return the JSON body of the answer to a lookup, decoded as `kind`.

    Raises LookFailed, which names `chat`, otherwise.
    """
    try:
        return read_json(response.content, kind)
    except JUNK as error:
        unexpected = f"HTTP {response.status_code}, but not a {chat} answer: {error}"
        raise LookFailed(unexpected, violation=True) from error
