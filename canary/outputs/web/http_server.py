"""Serves the agent's own pages over HTTP, with TLS and passwords from `WebAccess`.

A page is a function of a path. Every other path goes to the `Site`, if there is one, which may also answer
with a stream that stays open.
"""

import socket
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from canary.config import listen_address
from canary.errors import UserError
from canary.http.server import (
    HttpResponse,
    HttpServer,
    HttpStream,
    ReceivedRequest,
    bind_failure,
    listening_socket,
)
from canary.outputs.web.rebinding import OwnNames
from canary.outputs.web.web_config import WebAccess

STREAMS_MAX = 64
"""The most open streams. They are counted apart from the other connections and have no limit for one address,
because all viewers behind a reverse proxy have the same one.
"""

HEALTH_PAGES = ("/healthz", "/readyz")
"""The pages that require no password, and are served under any host name."""

UNKNOWN_HOST = (
    b"this agent does not have that host name; set [metrics] external_url to the URL that you use\n"
)


class EndpointError(UserError):
    """Raised if the HTTP server cannot listen on the configured address.

    The error message says how to solve the problem.
    """

    exit_code = 2


class PageRequest(NamedTuple):
    """A GET request to an HTTP server: its path, its query, and its `Accept` header."""

    path: str
    query: str
    """The text after the `?` of the URL, still encoded."""
    accept: str
    """The value of the `Accept` header, or an empty string."""


Page = Callable[[str], HttpResponse]
"""Function that returns the response of one path. Its argument is the `Accept` header of the request."""

Site = Callable[[PageRequest], Awaitable[HttpResponse | HttpStream | None]]
"""Async function that returns the response of any other path, or None if there is no such page."""


def bind(listen: str) -> socket.socket:
    """Return a socket that listens at `listen`, such as `127.0.0.1:9464` or `:9464`.

    Port 0 takes any free port. Without a host, the socket accepts connections to every address of the
    machine, IPv4 and IPv6. Raises EndpointError if the address cannot be used.
    """
    try:
        return listening_socket(*listen_address(listen))
    except ValueError as error:
        raise EndpointError(str(error)) from None
    except OSError as error:
        raise EndpointError(
            f"cannot listen on {listen}: {bind_failure(error)}; if another agent uses the address, "
            "give this agent another one with --listen"
        ) from error


async def serve_pages(
    listener: socket.socket,
    pages: dict[str, Page],
    say: Callable[[str], None] = lambda _: None,
    access: WebAccess | None = None,
    site: Site | None = None,
    names: OwnNames | None = None,
) -> None:
    """Serve HTTP requests on `listener` until cancelled.

    Args:
        listener: the socket, as `bind` returns it.
        pages: maps each path to a function that gets the `Accept` header of a request and returns the
            response.
        say: is called with a line of text about a bug, unless the caller has a supervisor.
        access: the settings for TLS and passwords. By default, neither is required.
        site: an async function that gets the requests for all other paths, and returns the response, or None
            for status 404. By default, these paths get status 404.
        names: the public host names that are served through loopback. By default, only the machine's own.
    """
    await _PageServer(pages, say, access or WebAccess(), site, names or OwnNames()).http.run(listener)


class _PageServer:
    def __init__(
        self,
        pages: dict[str, Page],
        say: Callable[[str], None],
        access: WebAccess,
        site: Site | None,
        names: OwnNames,
    ) -> None:
        self._pages = pages
        self._access = access
        self._site = site
        self._names = names
        self.http = HttpServer(
            self._answer,
            say,
            tls=lambda: access.config().tls,
            headers=lambda: access.config().headers,
        )

    async def _answer(self, request: ReceivedRequest) -> HttpResponse | HttpStream:
        path, authorization = request.path, request.headers.get("authorization", "")
        if path not in HEALTH_PAGES and self._names.is_rebound(request):
            return HttpResponse(403, "text/plain", UNKNOWN_HOST)
        if path not in HEALTH_PAGES and not await self._access.admits(authorization):
            challenge = (("www-authenticate", 'Basic realm="canary", charset="UTF-8"'),)
            return HttpResponse(401, "text/plain", b"a valid user and password are required\n", challenge)
        if request.method not in ("GET", "HEAD"):
            return HttpResponse(405, "text/plain", b"only GET\n", (("allow", "GET, HEAD"),))
        accept = request.headers.get("accept", "")
        if (page := self._pages.get(path)) is not None:
            return page(accept)
        response = await self._site(PageRequest(path, request.query, accept)) if self._site else None
        if isinstance(response, HttpStream) and self.http.streams >= STREAMS_MAX:
            text = f"{STREAMS_MAX} viewers are connected, which is the limit; try again later\n"
            return HttpResponse(503, "text/plain", text.encode())
        if response is not None:
            return response
        paths = [*(["/ (the live page)"] if self._site else []), *self._pages]
        return HttpResponse(404, "text/plain", f"not found; the pages are {', '.join(paths)}\n".encode())
