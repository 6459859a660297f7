"""Opens pages in a real headless Chromium, over its DevTools protocol."""

import base64
import itertools
import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
import pytest
from websockets.sync.client import ClientConnection, connect

from tests.support.proving import HANG_S, wait_until

FLAGS = (
    "--headless",
    "--no-sandbox",  # because root cannot use the sandbox
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--remote-debugging-port=0",
)


@dataclass(slots=True)
class Browser:
    """One tab of the browser. `events` are the DevTools events received so far."""

    socket: ClientConnection
    events: list[dict[str, Any]] = field(default_factory=list)
    _numbers: Iterator[int] = field(default_factory=lambda: itertools.count(1))

    def ask(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Call a DevTools method and return its result."""
        number = next(self._numbers)
        self.socket.send(json.dumps({"id": number, "method": method, "params": parameters}))
        while (message := json.loads(self.socket.recv(HANG_S))).get("id") != number:
            self.events.append(message)
        assert "error" not in message, message
        result: dict[str, Any] = message["result"]
        return result

    def open(self, page: Path | str, width: int, height: int, dark: bool = False) -> None:
        """Open a file or a URL on a screen of this size in pixels, and wait until it is loaded."""
        scheme = "dark" if dark else "light"
        self.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.ask(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=width < 600,
        )
        self.ask("Page.navigate", url=page if isinstance(page, str) else page.absolute().as_uri())
        wait_until(lambda: self.evaluate("document.readyState") == "complete", HANG_S)

    @contextmanager
    def hidden(self) -> Iterator[None]:
        """Put another tab in front of this one during the block."""
        front = self.ask("Target.createTarget", url="about:blank")["targetId"]
        try:
            wait_until(lambda: self.evaluate("document.hidden"))
            yield
        finally:
            self.ask("Target.closeTarget", targetId=front)
            self.ask("Page.bringToFront")

    def evaluate(self, expression: str) -> Any:
        """Return the value of a JavaScript expression in the page."""
        return self.ask("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)[
            "result"
        ].get("value")

    def received(self, method: str) -> list[dict[str, Any]]:
        """Return the parameters of all events of this DevTools method."""
        return [event["params"] for event in self.events if event.get("method") == method]

    def picture(self, path: Path, whole: bool = True) -> None:
        """Save a screenshot of the whole page, or only of the part that is on the screen."""
        shot = self.ask("Page.captureScreenshot", captureBeyondViewport=whole)
        path.write_bytes(base64.b64decode(shot["data"]))

    def print(self, path: Path) -> None:
        """Print the page to a PDF file on A4 paper."""
        paper = self.ask("Page.printToPDF", printBackground=False, paperWidth=8.27, paperHeight=11.69)
        path.write_bytes(base64.b64decode(paper["data"]))


@contextmanager
def browser(place: Path) -> Iterator[Browser]:
    """Run a Chromium during the block, with its files in the new directory `place`."""
    program = shutil.which("chromium")
    if program is None:
        pytest.fail("no chromium on PATH; `python tools/chromium.py` installs it")
    place.mkdir(parents=True)
    with (place / "stderr").open("wb") as stderr:
        process = subprocess.Popen(
            [program, *FLAGS, f"--user-data-dir={place}", "about:blank"], stderr=stderr
        )
    try:
        port_file = place / "DevToolsActivePort"
        port, _ = wait_until(lambda: port_file.exists() and port_file.read_text().split(), HANG_S)
        tab = _new_tab(int(port))
        with connect(tab, max_size=None, ping_interval=None, proxy=None) as socket:
            chromium = Browser(socket)
            for domain in ("Page", "Network", "Runtime", "Log"):
                chromium.ask(f"{domain}.enable")
            yield chromium
    finally:
        process.terminate()
        process.wait(HANG_S)


def _new_tab(port: int) -> str:
    """Open a tab and return the websocket URL that controls it."""
    made = httpx.put(f"http://127.0.0.1:{port}/json/new?about:blank", trust_env=False)
    return str(made.json()["webSocketDebuggerUrl"])
