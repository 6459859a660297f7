"""The pages that an agent serves beside its metrics: the live page with its linked pages, and `/api/status`.

    /            the live page
    /events      the parts of the live page that change, as server-sent events, with pulses between them
    /api/status  the state of the agent as JSON

A process of its own renders everything but the JSON. All viewers of a page share one rendering each second.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qs

import msgspec
import trio

from canary.http.server import HttpResponse, HttpStream
from canary.outputs.page.process import PageProcess, PeerSettings
from canary.outputs.status.agent_status import AgentStatus
from canary.outputs.text import json_text
from canary.outputs.web.http_server import PageRequest
from canary.supervision import isolated, keep_running

PART = "live page"
"""For the supervisor."""

UPDATE_S = 1.0
"""Pause between two updates of the live page."""
PULSE_S = 0.5
"""The longest pause in a stream. After three times as long, `stream.js` reports the agent as silent."""
PULSE = b":\n\n"
"""An empty comment. The agent's own event loop sends it, so a slow rendering does not look like its death."""
SPANS = {"hour": 3600.0, "day": 86400.0, "month": 30 * 86400.0}
"""The periods in seconds that the timeline of the live page can show."""
PAGES = frozenset(
    {
        "/cell",
        "/heartbeats",
        "/heartbeat",
        "/incident",
        "/runbook",
        "/steps",
        "/service-levels",
        "/badge.svg",
        "/page.css",
        "/page.js",
        "/stream.js",
    }
)
"""The paths that the process answers, beside `/`."""
STREAM_HEADERS = (("cache-control", "no-store"), ("x-accel-buffering", "no"))
"""A reverse proxy must pass each event on at once. nginx reads the second header."""


class PageBug(Exception):
    """A bug in the process that renders pages.

    That process reports its place; the supervisor counts it as this exception.
    """


@dataclass(slots=True)
class PageSite:
    """The live page of an agent and the pages it links to.

    Call `run` in the background, and `answer` for each request. `status` returns the agent's present state,
    `say` gets messages for the operator, and `peers` are the other agents to show.
    `open_process` is called with `journal`, `say` and `peers`. Once `stop` is set, open pages get no more
    updates, and warn of that. If the agent is expected to end, they show `end_text` instead.
    """

    status: Callable[[], AgentStatus]
    journal: Path
    say: Callable[[str], None]
    peers: PeerSettings | None = None
    stop: trio.Event = field(default_factory=trio.Event, kw_only=True)
    end_text: str = field(default="", kw_only=True)
    update_s: float = field(default=UPDATE_S, kw_only=True)
    open_process: Callable[..., PageProcess] = field(default=PageProcess, kw_only=True)
    _process: PageProcess = field(init=False)
    _updates: Mapping[str, _Updates] = field(init=False)

    def __post_init__(self) -> None:
        self._process = self.open_process(self.journal, self.say, self.peers)
        self._updates = {span: _Updates(self._parts_of(span), self.update_s) for span in SPANS}

    async def run(self) -> None:
        """Render pages when browsers request them, and update those that browsers show, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, PART, self._process.run)
            for updates in self._updates.values():
                nursery.start_soon(keep_running, PART, updates.run)

    async def answer(self, request: PageRequest) -> HttpResponse | HttpStream | None:
        """Return the HTTP response to a request, or None if there is no page at its path."""
        match request.path:
            case "/api/status":
                body = json_text(self.status()).encode() + b"\n"
                return HttpResponse(200, "application/json", body, (("cache-control", "no-store"),))
            case "/events":
                span = parse_qs(request.query).get("span", ["hour"])[-1]
                viewer = _Viewer(self._updates.get(span, self._updates["hour"]), self.stop, self.end_text)
                return HttpStream("text/event-stream", viewer.next_data, STREAM_HEADERS)
            case path if path == "/" or path in PAGES:
                return await self._render(path, request.query)
        return None

    async def _render(self, path: str, query: str) -> HttpResponse:
        response = await self._process.ask(path, query, self.status())
        if response.status == 500:
            with isolated(PART):
                raise PageBug
        return response

    def _parts_of(self, span: str) -> Callable[[], Awaitable[dict[str, str]]]:
        async def parts() -> dict[str, str]:
            response = await self._render("/parts", f"span={span}")
            return msgspec.json.decode(response.body, type=dict[str, str]) if response.status == 200 else {}

        return parts


@dataclass(slots=True)
class _Updates:
    """The updates of the live page, which all browsers share.

    While one waits, `run` renders the changing parts once a second.
    """

    render: Callable[[], Awaitable[dict[str, str]]]
    """Returns the HTML of each part by the id of its element."""
    pause_s: float = UPDATE_S
    number: int = 0
    """Counts the updates."""
    changed: bytes = b""
    """The event with the parts that the latest update changed."""
    _parts: dict[str, str] = field(default_factory=dict)
    _updated: trio.Event = field(default_factory=trio.Event)
    _wanted: trio.Event = field(default_factory=trio.Event)
    _waiting: int = 0
    """The viewers that wait for the next update."""

    async def run(self) -> None:
        while True:
            await self._wanted.wait()
            parts = await self.render()
            if parts:
                changed = {key: html for key, html in parts.items() if self._parts.get(key) != html}
                self.changed = _event("parts", changed)
                self._parts = parts
                self.number += 1
                self._updated.set()
                self._updated = trio.Event()
            await trio.sleep(self.pause_s)
            if not self._waiting:
                self._wanted = trio.Event()

    async def wait(self, number: int) -> None:
        """Wait until there is a newer update of the web page than the one with this number."""
        self._waiting += 1
        self._wanted.set()
        try:
            while self.number == number:
                await self._updated.wait()
        finally:
            self._waiting -= 1

    def all_parts(self) -> bytes:
        """Return an update with all changing parts of the page, for a browser that has missed an update."""
        return _event("parts", self._parts)


@dataclass(slots=True)
class _Viewer:
    """A browser that shows the live page, and the number of the last update that it received."""

    updates: _Updates
    stop: trio.Event = field(default_factory=trio.Event)
    end_text: str = ""
    """Empty once it is sent."""
    _seen: int | None = None
    """The number of the update that this page shows."""
    _joined: int = field(init=False)
    """The number of the latest update when it connected. That one may be old."""

    def __post_init__(self) -> None:
        self._joined = self.updates.number

    async def next_data(self) -> bytes:
        """Return the next event, or a pulse if there is none within PULSE_S."""
        if self.end_text:
            text, self.end_text = self.end_text, ""
            return _event("end-text", text)
        if self.stop.is_set():  # it sends no more heartbeats, but may take a minute to end
            await trio.sleep(PULSE_S)
            return _event("stopping", None)
        with trio.move_on_after(PULSE_S):
            return await self.next_event()
        return PULSE

    async def next_event(self) -> bytes:
        # The first event has all parts, because the page may be older than the latest update.
        seen = self._seen
        await self.updates.wait(self._joined if seen is None else seen)
        self._seen = self.updates.number
        return self.updates.changed if seen == self._seen - 1 else self.updates.all_parts()


def _event(name: str, data: object) -> bytes:
    # JSON contains no line feed, which would end the event.
    return f"event: {name}\ndata: {json_text(data)}\n\n".encode()
