"""The HTTP calls of a described chat."""

import httpx

from canary.drivers.custom.steps.cookies import NodeCalls
from canary.drivers.web.calls import CorsCalls
from canary.events import Canary


class PageCalls(CorsCalls, NodeCalls):
    """The rules of CORS decide whether a cookie is kept, and `NodeCalls` for which address."""

    def separate(self, canary: Canary) -> PageCalls:
        """Return a client with connections of its own, and with a copy of this canary's cookies."""
        calls = PageCalls(self._network, self._chat)
        calls.ignored_cookies = self.ignored_cookies
        calls._cookies[canary.name] = httpx.Cookies(self._cookies.get(canary.name))
        return calls

    def share_cookies_with(self, other: PageCalls) -> None:
        self._cookies = other._cookies

    def keep_cookies_of(self, canary: Canary, response: httpx.Response) -> None:
        """Keep the cookies of an answer that has arrived over another connection than this client's."""
        self._keep_cookies(canary, response)
