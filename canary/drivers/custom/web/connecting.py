"""Opens what carries the messages of one connection: a websocket, Socket.IO's polling or an event stream."""

from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from urllib.parse import quote, urlencode, urlsplit

import httpx
import trio
from msgspec import structs

from canary.drivers import AttachError, Unauthorized, Unreachable, WrongProtocol
from canary.drivers.codes import http_code
from canary.drivers.custom.accounts import CHAT, Accounts
from canary.drivers.custom.connections import Transport
from canary.drivers.custom.description import POLLING, WEBSOCKET, DescribedStep, Description
from canary.drivers.custom.event_stream import EventStream, open_event_stream
from canary.drivers.custom.messages import http_failure_text, log
from canary.drivers.custom.steps.transports import (
    EVENT_STREAM,
    OTHER_TRANSPORT,
    is_event_stream,
    unsupported_transport,
)
from canary.drivers.custom.templates import Values, fill_text, fill_texts, fill_url
from canary.drivers.custom.web.polling import COOKIE_WITHHELD, Polling, open_polling
from canary.drivers.net.identity import IDENTITY
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.network import Network
from canary.drivers.web.calls import is_unavailable
from canary.drivers.web.cors import CrossOrigin, origin_of
from canary.drivers.websocket import HELLO_S, DatedConnection, open_websocket
from canary.events import Canary, ErrorClass, ErrorCode

REDIRECTS_MAX = 20
"""As in the Fetch standard."""


class _TransportRefused(WrongProtocol):
    """Raised when a server of Socket.IO allows only the other transport."""


@dataclass(frozen=True, slots=True)
class Connector:
    """Opens one connection of a canary. Its methods raise AttachError and OwnFault."""

    description: Description
    network: Network
    accounts: Accounts
    canary: Canary
    values: Values
    tried_urls: set[str]
    """As `Attacher.tried_urls`."""

    @property
    def step(self) -> DescribedStep:
        connect = self.description.connect
        return DescribedStep("connect", method="GET", url=connect.path)

    async def open(self, stack: AsyncExitStack) -> tuple[Transport, httpx.Headers]:
        """Return a connection that lasts until `stack` closes, and the headers of its first answer."""
        transports = self.description.connect.transports
        if self.description.framing.is_event_stream:
            stream = await stack.enter_async_context(open_event_stream(self._begin_stream))
            return stream, stream.headers
        if POLLING not in transports:
            try:
                websocket = await self._open_only_websocket(stack)
            except _TransportRefused:
                # If websockets have worked here, the chat's clients may depend on them.
                if transports or self.canary.url in self.tried_urls or not self.description.framing.can_poll:
                    raise
            else:
                return websocket, websocket.headers
        polling = await self._open_polling(stack, upgrades=WEBSOCKET in transports)
        return polling, polling.headers

    def _path(self, **more: str) -> str:
        connect = self.description.connect
        query = urlencode({**fill_texts(connect.query, self.values), **more}, quote_via=quote)
        path = fill_url(connect.path, self.values)
        return path + ("&" if "?" in path else "?") + query if query else path

    def _headers(self) -> dict[str, str]:
        connect = self.description.connect
        headers = {name: fill_text(template, self.values) for name, template in connect.headers.items()}
        if "origin" not in map(str.lower, headers):
            own = urlsplit(self.canary.url)
            headers["Origin"] = fill_text(connect.origin, self.values) or f"{own.scheme}://{own.netloc}"
        return headers

    def _log(self, path: str) -> None:
        log(self.canary.name, ">", f"GET {self.canary.url}{path}", self.values, self.description.private)

    def _refusal(self, status: int, body: bytes) -> AttachError:
        text = http_failure_text(
            self.step, "was refused", status, body, self.values, self.description.private
        )
        if cause := unsupported_transport(body):
            return (_TransportRefused if OTHER_TRANSPORT in body else WrongProtocol)(
                f"{cause}: {text}", code=http_code(status)
            )
        text += self.accounts.withheld_cookies(
            self.canary, self.accounts.handshake(self.canary, self._path())
        )
        remedy = self.description.connect.remedy
        if status in (401, 403):
            return Unauthorized(
                text,
                remedy or "check the secret, the user, `connect.origin` and the table `login`",
                code=ErrorCode(ErrorClass.LOGIN, status),
            )
        if status >= 500 or status in (408, 429):
            return Unreachable(text, code=http_code(status))
        # Action Cable answers 404 to an origin that it does not allow.
        remedy = remedy or "check `preset`, `connect.path` and `connect.origin`"
        return WrongProtocol(f"{text}; if this has never worked, {remedy}", code=http_code(status))

    def _rules(self, request: httpx.Request, headers: Mapping[str, str]) -> CrossOrigin | None:
        return self.description.cross_origin(self.step, request, headers)

    # --- websocket ---------------------------------------------------------------------------------------

    async def _open_only_websocket(self, stack: AsyncExitStack) -> DatedConnection:
        url, path, began_at = self.canary.url, self._path(), trio.current_time()
        request = self.accounts.handshake(self.canary, path)
        try:
            websocket = await self._open_websocket(stack, path, request.headers.get("cookie"))
        except Unreachable:
            if trio.current_time() >= began_at + HELLO_S and url not in self.tried_urls:
                self.tried_urls.add(url)
                request.headers.update(self._headers())
                if await is_event_stream(self.network, request):
                    self.tried_urls.remove(url)
                    raise WrongProtocol(f"step `connect`: {EVENT_STREAM}") from None
            raise
        self.tried_urls.add(url)
        return websocket

    async def _open_websocket(self, stack: AsyncExitStack, path: str, cookie: str | None) -> DatedConnection:
        connect, canary = self.description.connect, self.canary
        subprotocols = fill_text(connect.subprotocol, self.values).split(",")
        self._log(path)
        opening = open_websocket(
            self.network,
            canary.url,
            path,
            CHAT,
            self._refusal,
            [name.strip() for name in subprotocols if name.strip()],
            ({"Cookie": cookie} if cookie else {}) | self._headers(),
            compresses=bool(connect.compression) and canary.member,  # an outsider is due no message
        )
        return await stack.enter_async_context(opening)

    # --- polling -----------------------------------------------------------------------------------------

    async def _open_polling(self, stack: AsyncExitStack, upgrades: bool) -> Polling:
        # Sessions that share an account must not overwrite each other's cookie of the load balancer.
        client = self.accounts.client(self.canary)
        calls = self.accounts.calls.separate(client)
        stack.push_async_callback(calls.aclose)
        path = self._path(transport=POLLING)
        headers = {"Content-Type": "text/plain;charset=UTF-8", **self._headers()}

        is_withheld = False

        async def call(method: str, query: str, body: bytes) -> httpx.Response:
            nonlocal is_withheld
            request = calls.request(client, method, path + query, headers=headers, body=body)
            if rules := self._rules(request, headers):
                rules.apply_to(request)
            answer = await calls.attach(client, request)
            is_withheld |= rules is not None and not rules.has_credentials and "set-cookie" in answer.headers
            answer.extensions[COOKIE_WITHHELD] = is_withheld
            return answer

        async def open_upgrade(closing: AsyncExitStack, query: str) -> DatedConnection:
            cookie = calls.request(client, "GET", path).headers.get("cookie")
            return await self._open_websocket(closing, self._path() + query, cookie)

        self._log(path)
        return await stack.enter_async_context(
            open_polling(call, self._refusal, open_upgrade if upgrades else None)
        )

    # --- event stream ------------------------------------------------------------------------------------

    async def _begin_stream(self, stream: EventStream) -> None:
        """Request the stream, and follow redirects. Another origin gets none of the configured headers."""
        calls, client = self.accounts.calls, self.accounts.client(self.canary)
        path, headers = self._path(), self._headers()
        is_foreign = hides_origin = False
        self._log(path)
        for _ in range(REDIRECTS_MAX + 1):
            request = calls.request(client, "GET", path, headers=headers)
            request.extensions[FOREIGN] = is_foreign
            if rules := self._rules(request, headers):
                rules = replace(rules, origin="null") if hides_origin else rules
                rules.apply_to(request)
                await self._preflight(client, request, rules)
            redirect = await stream.request(self.network, client.url, request, self._refusal)
            if rules is not None:
                rules.check_answer(stream.headers)
            if redirect is None:
                IDENTITY.get().keep_cookies(request.url.host, stream.headers)
                return
            calls.keep_cookies_of(client, redirect)
            target = _target_of(redirect, client.url)
            if origin_of(target) != origin_of(request.url):
                headers = {"Origin": request.headers["Origin"]}
                is_foreign, hides_origin = True, hides_origin or rules is not None
            client, path = structs.replace(client, url=origin_of(target)), target.raw_path.decode()
        raise WrongProtocol(f"{self.canary.url} redirects the event stream more than {REDIRECTS_MAX} times")

    async def _preflight(self, client: Canary, request: httpx.Request, rules: CrossOrigin) -> None:
        if rules.needs_preflight:
            preflight = rules.preflight_of(request)
            answer = await self.accounts.calls.attach(client, preflight, returns_redirects=True)
            if is_unavailable(answer):
                raise self._refusal(answer.status_code, answer.content)
            rules.check_preflight(answer)


def _target_of(redirect: httpx.Response, url: str) -> httpx.URL:
    """Return the address to which the server at `url` redirects. Raises WrongProtocol."""
    asked = redirect.request.url
    try:
        target = asked.join(redirect.headers["location"])
        if target.host and target.scheme in (asked.scheme, "https") and 0 < (target.port or 1) < 2**16:
            return target
    except httpx.InvalidURL, ValueError:
        pass
    raise WrongProtocol(f"{url} redirects the event stream to an invalid or less secure address")
