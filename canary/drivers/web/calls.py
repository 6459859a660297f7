"""HTTP calls as a page makes them: with preflights, and without the answers that a browser withholds."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf

import httpx
import trio

from canary.bounded import put_bounded
from canary.config import Shard
from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.calls import RETURNS_REDIRECTS, STREAM_TO, Calls
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.net.tls import warn_once
from canary.drivers.network import Network
from canary.drivers.web.cors import (
    CROSS_ORIGIN,
    CorsError,
    CrossOrigin,
    PreflightError,
    origin_of,
    unsafe_names,
)
from canary.drivers.web.same_site import without_refused_cookies
from canary.events import Canary

PREFLIGHTS_MAX = 1000
"""The number of valid preflights that are remembered."""


class CorsCalls(Calls):
    """Applies the rules of `cors.py` to the requests that have a `CrossOrigin`.

    An answer with an error status is returned unchecked. The error pages of proxies lack the headers of
    CORS, and their status names the cause.
    """

    def __init__(self, network: Network, chat: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(network, chat, headers)
        self._valid_until: dict[tuple[str, httpx.URL, CrossOrigin], float] = {}

    async def send(self, canary: Canary, request: httpx.Request) -> tuple[httpx.Response, float]:
        try:
            return await super().send(canary, request)
        except PreflightError as error:
            raise SendRefused(str(error)) from error
        except CorsError as error:
            raise SendUnanswered(str(error)) from error

    async def _exchange(self, canary: Canary, request: httpx.Request) -> httpx.Response:
        rules: CrossOrigin | None = request.extensions.get(CROSS_ORIGIN)
        if rules is None:
            return await super()._exchange(canary, request)
        key = canary.name, request.url, rules
        if rules.needs_preflight and trio.current_time() >= self._valid_until.get(key, -inf):
            preflight = rules.preflight_of(request)
            preflight.extensions = {**request.extensions, RETURNS_REDIRECTS: True, STREAM_TO: None}
            answer = await super()._exchange(canary, preflight)
            if is_unavailable(answer):
                return answer
            valid_until = trio.current_time() + rules.check_preflight(answer)
            put_bounded(self._valid_until, key, valid_until, PREFLIGHTS_MAX)
        answer = await super()._exchange(canary, request)
        if not answer.is_error and not rules.is_navigation(answer):
            rules.check_answer(answer.headers)
        return answer

    def _keep_cookies(self, canary: Canary, response: httpx.Response) -> None:
        rules: CrossOrigin | None = response.request.extensions.get(CROSS_ORIGIN)
        if rules is None or rules.is_navigation(response):
            super()._keep_cookies(canary, response)
        elif rules.has_credentials:
            super()._keep_cookies(canary, without_refused_cookies(response, rules, canary.is_balanced))


@dataclass(frozen=True, slots=True)
class ClientHeader:
    """A header that the chat's official client adds to each call, and that a preflight must allow."""

    name: str
    warning: str = ""
    """If set, a preflight that does not allow it only causes this warning. Users may have another client."""


class ShardCalls(CorsCalls):
    """The calls of a built-in driver. Those that are `is_from_page` come from the shard's `origin`, if any.

    The page sets the driver's `Capabilities.headers`. It has a token, and so sends no cookies.
    """

    def __init__(
        self,
        shard: Shard,
        network: Network,
        chat: str,
        is_from_page: Callable[[httpx.URL], bool],
        headers: Mapping[str, str] | None = None,
        client_header: ClientHeader | None = None,
    ) -> None:
        super().__init__(network, chat, headers)
        self._shard = shard
        self._client_header = client_header
        self._is_from_page = is_from_page

    async def _exchange(self, canary: Canary, request: httpx.Request) -> httpx.Response:
        origin, url = self._shard.origin, request.url
        crosses = origin and origin != origin_of(url)
        if not crosses or not self._is_from_page(url) or request.extensions.get(FOREIGN):
            return await super()._exchange(canary, request)
        header = self._client_header
        try:
            return await super()._exchange(canary, self._from_page(request, header))
        except PreflightError:
            if header is None or not header.warning:
                raise
        # The request itself has not been sent. Some servers refuse a whole preflight for one header.
        answer = await super()._exchange(canary, self._from_page(request, None))
        if not is_unavailable(answer):
            warn_once(header.warning)
            self._client_header = None
        return answer

    def _from_page(self, request: httpx.Request, header: ClientHeader | None) -> httpx.Request:
        names = [*self._shard.driver.headers, *(["content-type"] if request.content else [])]
        of_page = {name: request.headers[name] for name in names if name in request.headers}
        unsafe = unsafe_names(of_page | ({header.name: ""} if header else {}))
        CrossOrigin("", self._shard.origin, False, request.method, unsafe).apply_to(request)
        return request


def is_unavailable(answer: httpx.Response) -> bool:
    """Return whether a server fails or limits its rate. That shows nothing about its settings for CORS."""
    return answer.is_server_error or answer.status_code == httpx.codes.TOO_MANY_REQUESTS
