"""Makes one attempt to send a notification over HTTP, and classifies the answer.

The reasons of failures never contain URLs, keys, or the body of an answer, because a destination may repeat
in it what it received. Only an error code of a few words is quoted.
"""

import logging
import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Literal
from urllib.parse import urlsplit

import httpx
import msgspec
import trio

import canary as package
from canary.backoff import retry_after_s
from canary.config.proxies import Proxy, UnusableProxy
from canary.http.body import read_body
from canary.outputs.proxies import httpx_proxy, proxy_to, with_proxy
from canary.outputs.web.causes import cause_text, causes

ATTEMPT_S = 15.0
"""Time limit of one request.

The Standard Webhooks specification recommends 15 to 30 s ("Request timeouts").
"""

REFUSAL_S, REFUSAL_BYTES_MAX = 2.0, 4096
"""How long and how far the body of a 2xx answer is read to find a refusal in it."""

REDIRECT = "a redirect, which is not followed; configure the address to which it leads"

ABOUT_TEXT = (400, 403, 406, 413, 415, 422)
"""The HTTP statuses with which a service, or a firewall before it, may refuse the content of a message."""

Status = Literal["accepted", "retry", "refused", "gone", "later", "unneeded", "withheld"]
"""What to do after an attempt.

`retry`: send it again later. `refused`: the destination calls its refusal final; see `refusals.py`.
`gone`: send nothing more to this address. `later`: nothing failed, but it is not to be sent before
`retry_after_s` has passed. `unneeded`: nothing was sent, because the destination has this state already or
need not get it. `withheld`: a destination with `after`, `min_regions` or `shards` is not to get this first
message now.
"""

SETTLED = ("accepted", "refused", "unneeded")
"""The results after which a notification leaves the queue."""


@dataclass(frozen=True, slots=True)
class AttemptResult:
    """The result of one attempt to send a notification: whether it was accepted, and if not, why."""

    status: Status = "accepted"
    why: str = ""
    """The reason why it was not accepted."""
    retry_after_s: float = 0.0
    """The pause that the destination asked for. It may be of any length."""
    answer: bytes = field(default=b"", repr=False)
    """The body of the answer, if `HttpRequest.answer_max` asked for it."""
    may_be_about_text: bool = field(default=False, compare=False)
    """True if the destination has refused the message, and might accept a simpler one."""
    cause: str = field(default="", compare=False)
    """`why` without the server's own words, which may differ in each attempt. Empty if it has none."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request that sends a notification, with the status codes after which it is not tried again."""

    url: str
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    method: str = "POST"
    final: Mapping[int, Status] = field(default_factory=dict)
    """HTTP status -> its result. After all others except 2xx the request is tried again."""
    meanings: Mapping[int, str] = field(default_factory=dict)
    """HTTP status -> what it means at this service, for the operator."""
    answer_max: int = 0
    """Bytes of the answer's body to read. A longer body is cut. 0: none."""
    refusal: Callable[[bytes], str] | None = None
    """Returns the reason if the body of a 2xx answer refuses the request, else an empty string.

    None: 2xx is enough.
    """


class HttpSender:
    """An HTTP client for notifications.

    Call `prepare` before the agent begins to measure: it reads the certificate authorities, which may block
    the event loop for 20 ms or more. They are read again only after TLS has failed, because an authority can
    be renewed while an agent runs.
    """

    def __init__(self) -> None:
        self._tls: ssl.SSLContext | None = None
        self._reading = trio.Lock()
        logging.getLogger("httpx").addFilter(_without_urls)

    async def prepare(self) -> None:
        """Load the certificates with which HTTPS servers are verified.

        An error is not raised here. `send` reports it.
        """
        with suppress(OSError):
            async with httpx.AsyncClient(verify=await self._tls_settings(), trust_env=False):
                pass  # the first client imports modules, which takes longer than a request

    async def send(self, request: HttpRequest) -> AttemptResult:
        """Send one HTTP request, and return whether the server accepted it.

        The request is not repeated, and redirects are not followed. It uses the forward proxy that
        environment variables such as HTTPS_PROXY select. The reason of a failure names that proxy.
        """
        try:
            proxy = proxy_to(request.url)
        except UnusableProxy as error:
            return AttemptResult("retry", str(error))
        result = await self._attempt(request, proxy)
        return result if result.status == "accepted" else replace(result, why=with_proxy(result.why, proxy))

    async def _attempt(self, request: HttpRequest, proxy: Proxy | None) -> AttemptResult:
        try:
            with trio.fail_after(ATTEMPT_S):
                return await self._send(request, proxy)
        except trio.TooSlowError, httpx.TimeoutException:
            return AttemptResult("retry", f"no answer within {ATTEMPT_S:.0f} s")
        except httpx.ConnectError as error:
            if any(isinstance(cause, ssl.SSLError) for cause in causes(error)):
                self._tls = None
            return AttemptResult("retry", f"cannot connect: {cause_text(error)}")
        except httpx.ProxyError as error:
            return AttemptResult("retry", f"the proxy answers {error}")
        except httpx.TransportError as error:
            return AttemptResult("retry", f"the connection failed: {cause_text(error)}")
        except httpx.InvalidURL:
            return AttemptResult("retry", "the URL is not valid")  # its file may be corrected
        except UnicodeError:
            return AttemptResult("retry", "a header has a character that HTTP forbids; check the token")
        except OSError as error:
            return AttemptResult("retry", f"TLS cannot be set up: {cause_text(error)}")

    async def _send(self, request: HttpRequest, proxy: Proxy | None) -> AttemptResult:
        headers = {
            "User-Agent": f"canary-fleet/{package.__version__} (alerts)",
            "Accept-Encoding": "identity",
        } | dict(request.headers)
        tls = await self._tls_settings()
        async with (
            httpx.AsyncClient(
                verify=tls, timeout=ATTEMPT_S, proxy=httpx_proxy(proxy, tls), trust_env=False
            ) as client,
            client.stream(request.method, request.url, content=request.body, headers=headers) as response,
        ):
            result = _result(response, request)
            if result.status == "accepted" and request.refusal:
                why = request.refusal(await _beginning(response))
                refusal = f"HTTP {response.status_code}, but {why}"
                return AttemptResult("retry", refusal, may_be_about_text=True) if why else result
            if not request.answer_max or result.status != "accepted":
                return result  # the body of the response is not read
            return replace(result, answer=await read_body(response, request.answer_max))

    async def _tls_settings(self) -> ssl.SSLContext:
        async with self._reading:
            if self._tls is None:
                self._tls = await trio.to_thread.run_sync(ssl.create_default_context, limiter=own_thread())
            return self._tls


def own_thread() -> trio.CapacityLimiter:
    """Return a limiter for one thread. DNS lookups that hang may occupy all threads of the shared one."""
    return trio.CapacityLimiter(1)


async def attempt_in_thread(send: Callable[[], AttemptResult], within_s: float) -> AttemptResult:
    with trio.move_on_after(within_s):
        return await trio.to_thread.run_sync(send, limiter=own_thread(), abandon_on_cancel=True)
    return AttemptResult("retry", f"not sent within {within_s:.0f} s")


async def _beginning(response: httpx.Response) -> bytes:
    # A body that cannot be read refuses nothing, and a repeated request could be shown twice.
    with trio.move_on_after(REFUSAL_S), suppress(httpx.TransportError):
        return await read_body(response, REFUSAL_BYTES_MAX)
    return b""


def refusal_in(body: bytes) -> str:
    """Return why this body of a 2xx answer is not that of an accepted request, or an empty string."""
    if re.match(rb"\s*<(!doctype html|html)", body, re.IGNORECASE):
        return "the answer is a web page, such as that of a login; check the URL"
    if re.match(rb"Webhook message delivery failed|Microsoft Teams endpoint returned HTTP error", body):
        return "the answer reports that the delivery failed"
    return json_refusal_in(body)


def json_refusal_in(body: bytes) -> str:
    """Return a reason if a JSON body reports an error, such as `{"ok": false}`, else an empty string."""
    try:
        answer = msgspec.json.decode(body, type=dict[str, object])
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return ""
    is_refused = answer.get("ok") is False or answer.get("success") is False
    if not is_refused and answer.get("status") not in ("error", "invalid event", "throttle exceeded"):
        return ""
    code = str(answer.get("error", ""))
    return "the answer reports an error" + (f': "{code}"' if re.fullmatch("[a-z_-]{1,30}", code) else "")


def extended_url(url: str, path: str, query: str = "") -> str:
    """Return `url` with `path` after its own path, and `query` after its own query.

    `path` begins with a slash.
    """
    parts = urlsplit(url)
    queries = "&".join(filter(None, (parts.query, query)))
    return parts._replace(path=parts.path.rstrip("/") + path, query=queries).geturl()


def _result(response: httpx.Response, request: HttpRequest) -> AttemptResult:
    if response.is_success:
        return AttemptResult()
    status = response.status_code
    meaning = request.meanings.get(status, REDIRECT if response.has_redirect_location else "")
    return AttemptResult(
        request.final.get(status, "retry"),
        f"HTTP {status}{meaning and f', {meaning}'}",
        retry_after_s(response.headers.get("Retry-After", "")),
        may_be_about_text=status in ABOUT_TEXT and request.final.get(status) != "unneeded",
    )


def _without_urls(record: logging.LogRecord) -> bool:
    # The URL of a chat's webhook is a secret, and httpx logs the URL of each request.
    if isinstance(record.args, tuple):
        record.args = tuple("********" if isinstance(each, httpx.URL) else each for each in record.args)
    return True
