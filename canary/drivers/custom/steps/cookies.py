"""HTTP calls whose cookies also work at the address of a single node."""

import httpx

from canary.drivers.calls import Calls
from canary.events import Canary


class NodeCalls(Calls):
    """Returns each cookie to the address that has set it.

    A node behind a proxy sets its cookies for the public address: `Secure`, and perhaps with a `Domain`. A
    browser would withhold them from the node's own address. They reveal nothing to the address from which
    they came.
    """

    ignored_cookies: tuple[str, ...] = ()

    def _keep_cookies(self, canary: Canary, response: httpx.Response) -> None:
        url = response.request.url
        cookies = [
            ("set-cookie", _for_address(cookie, url))
            for cookie in response.headers.get_list("set-cookie")
            if cookie.partition("=")[0].strip() not in self.ignored_cookies
        ]
        headers = httpx.Headers(cookies, response.headers.encoding)
        super()._keep_cookies(canary, httpx.Response(200, headers=headers, request=response.request))

    def cookie_names(self, canary: Canary) -> set[str]:
        """Return the names of all cookies that a canary has, for any address."""
        return {cookie.name for cookie in self._cookies.get(canary.name, httpx.Cookies()).jar}


def _for_address(cookie: str, url: httpx.URL) -> str:
    """Return a `Set-Cookie` without the attributes that exclude the address from which it came."""
    pair, *attributes = cookie.split(";")
    return ";".join([pair, *(attribute for attribute in attributes if not _excludes(attribute, url))])


def _excludes(attribute: str, url: httpx.URL) -> bool:
    name, _, value = attribute.strip().lower().partition("=")
    if name == "domain":
        return not f".{url.host}".endswith(f".{value.lstrip('.')}")
    return name == "secure" and url.scheme == "http"
