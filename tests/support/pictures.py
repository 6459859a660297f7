"""Renews the pictures of the documentation: `make pictures`.

Two agents watch a real cluster of two regions, and the pages are shown by the real Chromium. Three pictures
have the README's incident, in which one node gets the build of 9 December: the live page, the live screen of
the terminal, and the report. In the fourth, a build has broken several functions, and one agent is dead. The
fifth is a failed trace in Jaeger. Afterwards, copy the alert in the README from the new live page.
"""

import base64
import io
import json
import tempfile
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

import msgspec
from rich.console import Console
from rich.terminal_theme import SVG_EXPORT_THEME

from canary.drivers.stream.probes import SUPPORT
from canary.events import EVENT_NAMES, ProbeFact
from canary.functions import FUNCTIONS
from canary.outputs.console.screen import ScreenState, render
from tests.support.browser import Browser, browser
from tests.support.jaeger_pages import FAULTY_NODE, open_page, running_with_pages, traced_incident
from tests.support.ports import free_port
from tests.support.proving import ROOT, Cluster, Running, canary, canary_running, cluster_running, wait_until

NET = 180
REGIONS = ("us-east", "singapore")
NEED_A_LISTENER = ("push", "webhook")
PERIOD_MAX_S = 60.0
"""Functions with a longer period are left out, because the pictures wait for a result of each."""
BROKEN = ("edit", "delete", "reaction", "thread", "typing")
LIVE_PAGE = ROOT / "docs" / "howto" / "live-page.png"
WIDTH, HEIGHT = 1400, 900
LIVE_SCREEN = ROOT / "docs" / "howto" / "live-screen.png"
COLUMNS, LINES = 107, 32
REPORT = ROOT / "docs" / "howto" / "report.png"
REPORT_SIZE = 1280, 1270
FLEET_PAGE = ROOT / "docs" / "howto" / "fleet-page.png"
JAEGER = ROOT / "docs" / "howto" / "jaeger.png"
TERMINAL = """\
<body style="margin: 14px; overflow: hidden; background: #0d1117; color: #e6edf3">
<pre style="margin: 0; font: 14px/19px 'DejaVu Sans Mono', monospace">{code}</pre>
"""
FAILING_S = 20.0
SHOWN_WITHIN_S = 180.0


def main() -> None:
    _pictures_of_the_fleet()
    _picture_of_jaeger()
    for picture in (LIVE_PAGE, LIVE_SCREEN, REPORT, FLEET_PAGE, JAEGER):
        print(f"written: {picture.relative_to(ROOT)}, {picture.stat().st_size / 1000:.0f} kB")


def _pictures_of_the_fleet() -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        place = Path(folder)
        addresses = {region: f"127.0.0.1:{free_port()}" for region in REGIONS}
        words = ["--regions", ",".join(REGIONS), "--nodes", 3]
        cluster = stack.enter_context(cluster_running(place / "cluster", NET, *words))
        config = _configuration(cluster, addresses.values())
        agents = {}
        for region, address in addresses.items():
            journal = place / f"{region}.sqlite"
            words = ["--config", config, "--region", region, "--journal", journal, "--listen", address]
            running = canary_running("run", "--json", *words, out=journal.with_suffix(".jsonl"))
            agents[region] = stack.enter_context(running)
        chromium = stack.enter_context(browser(place / "profile"))
        chromium.ask("Emulation.setScrollbarsHidden", hidden=True)
        for agent in agents.values():
            agent.wait_event("settled")

        url = f"http://{addresses['us-east']}/"
        _pictures_of_9_december(cluster, agents["us-east"], chromium, url, place)
        _picture_of_broken_functions(cluster, agents["singapore"], chromium, url)


def _picture_of_jaeger() -> None:
    with tempfile.TemporaryDirectory() as folder, running_with_pages(Path(folder)) as jaeger:
        url = traced_incident(jaeger, Path(folder, "canary.sqlite"), NET)["examples"][0]["url"]
        with browser(Path(folder, "profile")) as chromium:
            open_page(chromium, url, ".span-row", height=600)
            for action, x in (("Pressed", 350), ("Moved", 470), ("Released", 470)):  # widens the names
                chromium.ask("Input.dispatchMouseEvent", type=f"mouse{action}", x=x, y=230, button="left")
            chromium.ask("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)
            # The font of these icons is not loaded.
            chromium.evaluate("document.querySelectorAll('i.anticon').forEach(one => one.style.opacity = 0)")
            chromium.picture(JAEGER, whole=False)


def _configuration(cluster: Cluster, addresses: Iterable[str]) -> Path:
    peers = [f"http://{address}" for address in addresses]
    path = cluster.config("[agent]", f"peers = {peers}", "[detection]", 'resolve_hold = "20s"')
    functions = [
        name for name in SUPPORT if FUNCTIONS[name].period_s <= PERIOD_MAX_S and name not in NEED_A_LISTENER
    ]
    text = path.read_text()
    for region in REGIONS:
        text = text.replace(f"[shards.{region}]\n", f"[shards.{region}]\nfunctions = {functions}\n")
    path.write_text(text)
    return path


def _pictures_of_9_december(
    cluster: Cluster, agent: Running, chromium: Browser, url: str, place: Path
) -> None:
    chromium.open(url, WIDTH, HEIGHT)
    _wait_for(chromium, "All 2 agents answer")
    cluster.order("deploy", "--build", "local-fanout", "--node", FAULTY_NODE)
    _wait_for(chromium, "22% of messages")
    last_wall = agent.events("closed")[-1]["wall"]
    agent.wait_event("closed", lambda event: event["wall"] > last_wall + FAILING_S, within_s=SHOWN_WITHIN_S)
    _picture_of_the_board(chromium, LIVE_PAGE)
    _picture_of_the_screen(agent.out, chromium, place / "screen.html")

    chromium.open(url, WIDTH, HEIGHT)
    cluster.order("deploy", "--build", "good-1", "--node", FAULTY_NODE)
    _wait_for(chromium, "RECOVERING")
    _wait_for(chromium, "All 2 agents answer")
    report = place / "report.html"
    done = canary("report", "--journal", place / "us-east.sqlite", "-o", report)
    assert done.code == 0, done.stderr
    chromium.open(report, *REPORT_SIZE)
    chromium.picture(REPORT, whole=False)


def _picture_of_broken_functions(cluster: Cluster, peer: Running, chromium: Browser, url: str) -> None:
    chromium.open(url, WIDTH, HEIGHT, dark=True)
    cluster.order("deploy", "--build", f"broken:{'-'.join(BROKEN)}", "--node", FAULTY_NODE)
    failing = "document.querySelectorAll('.board .function .s-page, .board .function .s-ticket').length"
    wait_until(lambda: chromium.evaluate(failing) == len(BROKEN), SHOWN_WITHIN_S)
    peer.kill()
    _wait_for(chromium, "does not answer")
    wait_until(
        lambda: chromium.evaluate("!!document.querySelector('.board .text .s-unknown')"), SHOWN_WITHIN_S
    )
    _picture_of_the_board(chromium, FLEET_PAGE)


def _wait_for(chromium: Browser, text: str) -> None:
    top = "document.querySelector('#state').innerText + document.querySelector('#incidents').innerText"
    wait_until(lambda: text in chromium.evaluate(top), SHOWN_WITHIN_S)


def _picture_of_the_board(chromium: Browser, path: Path) -> None:
    """Save the live page down to the end of its grid."""
    wait_until(lambda: chromium.evaluate("document.querySelector('#stale').hidden"))
    height = chromium.evaluate("document.querySelector('#shards').getBoundingClientRect().bottom") + 12
    clip = {"x": 0, "y": 0, "width": WIDTH, "height": round(height), "scale": 1}
    path.write_bytes(
        base64.b64decode(
            chromium.ask("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]
        )
    )


def _picture_of_the_screen(log: Path, chromium: Browser, page: Path) -> None:
    """Draw the live screen after all events in `log`, the output of `canary run --json`."""
    types = {name: kind for kind, name in EVENT_NAMES.items()}
    state = None
    for line in log.read_text().split("\n")[:-1]:
        record = json.loads(line)
        if types[record["event"]] is ProbeFact:  # it cannot be decoded, and the screen ignores it
            continue
        event = msgspec.json.decode(line, type=types[record["event"]])
        state = state or ScreenState("test", record["wall"] - event.at)
        state.observe(event)
    assert state is not None
    console = Console(file=io.StringIO(), width=COLUMNS, record=True, force_terminal=True)
    console.print(render(state, COLUMNS, LINES))
    page.write_text(console.export_html(theme=SVG_EXPORT_THEME, code_format=TERMINAL, inline_styles=True))
    chromium.open(page, COLUMNS * 17 // 2 + 24, LINES * 19 + 10)
    chromium.picture(LIVE_SCREEN, whole=False)


if __name__ == "__main__":
    main()
