"""Finds out whether calls fail only because they use HTTP/2.

A front door can break HTTP/2 alone. Every browser then fails, while `curl --http1.1`, websockets and health
checks work. A failed call is never repeated, so harmless requests to its address compare the two versions.
"""

import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf

import httpx
import trio
from msgspec import structs

from canary.drivers.codes import CLOSED, TIMEOUT, CodedError, http_code
from canary.drivers.net.background import BackgroundTasks
from canary.drivers.net.http_connection import HTTP_VERSION, PORTS, HttpConnection
from canary.drivers.net.pinning import PIN, Pin
from canary.drivers.net.reuse import FOREIGN, Dial
from canary.drivers.net.stream import BROKEN
from canary.drivers.net.tracing import untraced
from canary.supervision import isolated

PART = "comparison of HTTP versions"
COMPARE_EVERY_S = 15.0
"""How often the versions are compared while calls to an address fail. A result holds twice as long."""
ASK_S = 2.0
STEPS = (("h2", False), ("http/1.1", True), ("http/1.1", True), ("http/1.1", True), ("h2", False))
"""The protocol of each request, and whether it must work.

One of each would blame HTTP/2 for a bad node behind a load balancer, or for an outage that has just ended.
"""


class Http2Fails(httpx.TransportError, CodedError):
    """Raised in place of the result of a call that has failed at an address where only HTTP/2 fails."""

    def __init__(self, result: httpx.Response | Exception) -> None:
        if isinstance(result, httpx.Response):
            code, how = http_code(result.status_code), f"HTTP {result.status_code}"
        else:
            code, how = (
                (TIMEOUT, "no answer") if isinstance(result, trio.TooSlowError) else (CLOSED, str(result))
            )
        super().__init__(f"it fails over HTTP/2, which browsers use ({how}), and works over HTTP/1.1")
        self.error_code = structs.replace(code or CLOSED, only_http2=True)


@dataclass(slots=True)
class _Comparison:
    began_at: float = -inf
    holds_until_at: float = -inf
    """Until when it shows that only HTTP/2 fails."""


class Http2Check:
    """Follows the calls to one shard. `headers()` returns the headers that each request needs."""

    def __init__(self, dial: Dial, tls: ssl.SSLContext, headers: Callable[[], Mapping[str, str]]) -> None:
        self._dial = dial
        self._tls = tls
        self._headers = headers
        self._comparisons: dict[tuple[bytes, Pin | None], _Comparison] = {}

    def note(self, request: httpx.Request, result: httpx.Response | Exception) -> None:
        """Record the result of a call. Raises Http2Fails if it has failed, and HTTP/2 is the known cause."""
        if request.extensions.get(HTTP_VERSION) != "2" or request.extensions.get(FOREIGN):
            return
        key, now = (request.url.netloc, PIN.get()), trio.current_time()
        if isinstance(result, httpx.Response) and _works(result):
            if key in self._comparisons:
                self._comparisons[key].holds_until_at = -inf
            return
        comparison = self._comparisons.setdefault(key, _Comparison())
        if now >= comparison.began_at + COMPARE_EVERY_S:
            comparison.began_at = now
            self._comparisons = {
                known: one
                for known, one in self._comparisons.items()
                if one.began_at > now - 3 * COMPARE_EVERY_S
            }
            url = request.url.copy_with(query=None)
            BackgroundTasks().start(partial(self._compare, url, comparison), _report_bug)
        if now < comparison.holds_until_at:
            raise Http2Fails(result)

    async def _compare(self, url: httpx.URL, comparison: _Comparison) -> None:
        with untraced():
            for protocol, must_work in STEPS:
                if await self._is_answered(url, protocol) is not must_work:
                    comparison.holds_until_at = -inf
                    return
        comparison.holds_until_at = trio.current_time() + 2 * COMPARE_EVERY_S

    async def _is_answered(self, url: httpx.URL, protocol: str) -> bool | None:
        """Return whether a request on a new connection works. None if there is no such connection."""
        works = None
        with trio.move_on_after(ASK_S), suppress(httpx.TransportError, *BROKEN):
            dialled = await self._dial(url.host, url.port or PORTS["https"])
            connection = await HttpConnection.over(dialled, url, lambda: self._tls, (protocol,))
            try:
                if connection.stream.is_http2 == (protocol == "h2"):
                    works = False
                    answer = await connection.ask(httpx.Request("OPTIONS", url, headers=self._headers()))
                    works = _works(answer)
                    await answer.aclose()
            finally:
                await connection.aclose()
        return works


def _works(answer: httpx.Response) -> bool:
    """Any answer of the chat itself counts, also that it does not know the method (501)."""
    return answer.status_code == 501 or (answer.status_code < 500 and answer.status_code != 421)


def _report_bug(bug: Exception) -> None:
    with suppress(Exception), isolated(PART):  # without an agent, the call only lacks its explanation
        raise bug
