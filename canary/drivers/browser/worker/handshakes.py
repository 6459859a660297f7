"""Collects what may name the node and the build of a page: the first answers on its live connections.

The page itself and its other requests show nothing, because another node may have served them.
"""

from collections import Counter
from contextlib import suppress
from typing import Any

from playwright.async_api import BrowserContext, CDPSession, Error, Page, Response, WebSocket

from canary.config.records import NodeFrom
from canary.drivers.browser.messages import Visitor
from canary.drivers.node_names import GREETING_FRAMES, named_build, named_node


class Handshakes:
    def __init__(self, visitor: Visitor) -> None:
        self.node = self.build = ""
        """The values of `Visitor.node_field` and `Visitor.build_field`."""
        self._reads_frames = bool(visitor.node_field or visitor.build_field)
        self._visitor = visitor
        self._headers: dict[str, str] = {}
        self._frames = Counter[WebSocket | None]()
        """The number of received frames. None stands for polling."""

    def follow(self, page: Page, devtools: CDPSession) -> None:
        devtools.on("Network.webSocketHandshakeResponseReceived", self._on_handshake)
        page.on("response", self._on_response)
        if self._reads_frames:
            page.on("websocket", self._on_websocket)

    async def headers(self, context: BrowserContext) -> list[tuple[str, str]]:
        """Return the headers of the answers. Of the cookies, they set only the sticky ones."""
        names = self._visitor.sticky_cookies
        cookies = [cookie for cookie in await context.cookies() if cookie["name"] in names] if names else []
        return [*self._headers.items(), *(("set-cookie", f"{one['name']}={one['value']}") for one in cookies)]

    def _add(self, headers: dict[str, str]) -> None:
        # Chromium joins the values of a repeated header with line ends.
        self._headers |= {name.lower(): value.replace("\n", ", ") for name, value in headers.items()}
        self._headers.pop("set-cookie", None)

    def _on_handshake(self, event: dict[str, Any]) -> None:
        if event["response"]["status"] == 101:
            self._add(event["response"]["headers"])

    async def _on_response(self, response: Response) -> None:
        is_poll = "transport=polling" in response.url and response.request.method == "GET"
        if response.ok and (is_poll or response.request.resource_type == "eventsource"):
            self._add(response.headers)
        if response.ok and is_poll and self._reads_frames and self._frames[None] < GREETING_FRAMES:
            with suppress(Error):  # the page has closed
                for packet in (await response.body()).split(b"\x1e"):
                    self._search(None, packet)

    def _on_websocket(self, websocket: WebSocket) -> None:
        websocket.on("framereceived", lambda frame: self._search(websocket, frame))

    def _search(self, websocket: WebSocket | None, frame: str | bytes) -> None:
        self._frames[websocket] += 1
        if self._frames[websocket] <= GREETING_FRAMES:
            data = frame.encode(errors="replace") if isinstance(frame, str) else frame
            body = data.lstrip(b"0123456789")  # Socket.IO writes the type of a packet before its JSON
            if self._visitor.node_field and not self.node:
                self.node = named_node(NodeFrom("field", self._visitor.node_field), body=body)
            if self._visitor.build_field and not self.build:
                self.build = named_build(NodeFrom("field", self._visitor.build_field), body=body)
