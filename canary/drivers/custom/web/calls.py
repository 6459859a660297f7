"""HTTP calls as a page makes them: with preflights, and without the answers that a browser withholds."""

from math import inf

import httpx
import trio

from canary.bounded import put_bounded
from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.calls import RETURNS_REDIRECTS
from canary.drivers.custom.steps.cookies import NodeCalls
from canary.drivers.custom.web.cors import CROSS_ORIGIN, CorsError, CrossOrigin, PreflightError
from canary.drivers.network import Network
from canary.events import Canary

PREFLIGHTS_MAX = 1000
"""The number of valid preflights that are remembered."""


class PageCalls(NodeCalls):
    """Applies the rules of `cors.py` to the requests that have a `CrossOrigin`.

    An answer with an error status is returned unchecked. The error pages of proxies lack the headers of
    CORS, and their status names the cause.
    """

    def __init__(self, network: Network, chat: str) -> None:
        super().__init__(network, chat)
        self._valid_until: dict[tuple[str, httpx.URL, CrossOrigin], float] = {}

    def separate(self, canary: Canary) -> "PageCalls":
        """Return a client with connections of its own, and with a copy of this canary's cookies."""
        calls = PageCalls(self._network, self._chat)
        calls._cookies[canary.name] = httpx.Cookies(self._cookies.get(canary.name))
        return calls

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
            preflight.extensions = {**request.extensions, RETURNS_REDIRECTS: True}
            answer = await super()._exchange(canary, preflight)
            if is_unavailable(answer):
                return answer
            valid_until = trio.current_time() + rules.check_preflight(answer)
            put_bounded(self._valid_until, key, valid_until, PREFLIGHTS_MAX)
        answer = await super()._exchange(canary, request)
        if not answer.is_error and not rules.is_navigation(answer):
            rules.check_answer(answer.headers)
        return answer

    def keep_cookies_of(self, canary: Canary, response: httpx.Response) -> None:
        """Keep the cookies of an answer that has arrived over another connection than this client's."""
        self._keep_cookies(canary, response)

    def _keep_cookies(self, canary: Canary, response: httpx.Response) -> None:
        rules: CrossOrigin | None = response.request.extensions.get(CROSS_ORIGIN)
        if rules is None or rules.has_credentials or rules.is_navigation(response):
            super()._keep_cookies(canary, response)


def is_unavailable(answer: httpx.Response) -> bool:
    """Return whether a server fails or limits its rate. That shows nothing about its settings for CORS."""
    return answer.is_server_error or answer.status_code == httpx.codes.TOO_MANY_REQUESTS
