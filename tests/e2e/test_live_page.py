"""The live page of a real agent in a real Chromium, before and during an incident on a real cluster."""

import re
import shlex
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from canary.outputs.page.history import History
from canary.outputs.page.views import Views
from tests.e2e.page_checks import IS_ON_SCREEN, OVERHANG, browser_errors, text_of, wait_for, wait_for_title
from tests.outputs.page.demo_fleet import SCENES
from tests.outputs.page.views_rig import page
from tests.support.browser import Browser
from tests.support.ports import free_port
from tests.support.proving import (
    Cluster,
    Running,
    canary,
    canary_running,
    cluster_running,
    invoke,
    wait_until,
)

pytestmark = pytest.mark.e2e

NET = 176
AXE = Path(__file__).parent / "axe"
SIZES = ((390, 800), (1000, 800), (2000, 1200))
MISSING = "\N{MULTIPLICATION X} 0%"
"""A pair of nodes between which no message arrives."""
SHOWN_WITHIN_S = 30.0
SOON_S = 2.0
"""The page must show an alarm within this time after the terminal.

The test prints the time and does not fail by it.
"""
NEXT_STEP_ENDS = "document.querySelector('.next').getBoundingClientRect().bottom"
CUT_OFF = """
[...document.querySelectorAll('html, .wide')]
  .filter(e => e.scrollWidth > e.clientWidth).map(e => e.innerText)
"""
VIOLATIONS = """
axe.run(document, {runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "best-practice"]})
  .then(found => found.violations.map(
    one => one.id + ": " + one.nodes.map(node => node.html.slice(0, 120)).join(" | ")))
"""


@dataclass(frozen=True)
class Watched:
    """An agent that watches a cluster of two nodes, and the address of its page."""

    cluster: Cluster
    agent: Running
    url: str


@pytest.fixture(scope="module")
def watched(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Watched]:
    place = tmp_path_factory.mktemp("page")
    port = free_port()
    with cluster_running(place / "cluster", NET, "--regions", "us-east", "--nodes", 2) as cluster:
        config = cluster.config("[detection]", 'resolve_hold = "5s"')
        words = ["run", "--json", "--config", config, "--journal", place / "canary.sqlite"]
        with canary_running(*words, "--listen", f"127.0.0.1:{port}", out=place / "agent.jsonl") as agent:
            agent.wait_event("closed")
            yield Watched(cluster, agent, f"http://127.0.0.1:{port}/")


@pytest.fixture(scope="module")
def axe() -> str:
    """Return the script of axe-core, which npm installs."""
    if shutil.which("npm") is None:
        pytest.skip("THE ACCESSIBILITY OF THE LIVE PAGE IS NOT TESTED: npm is not on PATH")
    done = subprocess.run(
        ["npm", "ci", "--ignore-scripts", "--no-audit", "--prefer-offline"],
        cwd=AXE,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    return (AXE / "node_modules/axe-core/axe.min.js").read_text()


def press(chromium: Browser, key: str) -> None:
    """Press and release a key such as `Tab`."""
    code = {"Tab": 9, "Enter": 13}[key]
    text = {"text": "\r"} if key == "Enter" else {}
    for kind in ("keyDown", "keyUp"):
        more: dict[str, Any] = text if kind == "keyDown" else {}
        chromium.ask(
            "Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=code, **more
        )


def check_accessible(chromium: Browser, axe: str) -> None:
    chromium.evaluate(f"{axe}; 0")
    assert chromium.evaluate(VIOLATIONS) == []


# The tests below run in this order: the incident begins in one of them and lasts until the end.


def test_the_page_is_live_and_loads_nothing_from_elsewhere(watched, chromium):
    chromium.events.clear()
    chromium.open(watched.url, 1000, 800)
    wait_for(chromium, "#state", "All is well: messages arrive in time.")
    wait_for(chromium, "#state .badge", "OK")
    sent = text_of(chromium, "#facts")
    wait_until(lambda: text_of(chromium, "#facts") != sent, SHOWN_WITHIN_S)
    wait_until(lambda: chromium.evaluate("document.querySelector('#stale').hidden"))
    assert browser_errors(chromium) == []
    asked = {event["request"]["url"] for event in chromium.received("Network.requestWillBeSent")}
    assert {url for url in asked if not url.startswith((watched.url, "data:"))} == set()


@pytest.mark.parametrize("dark", [False, True], ids=["light", "dark"])
def test_a_healthy_page_is_accessible_and_fits_every_screen(watched, chromium, axe, dark):
    for size in SIZES:
        chromium.open(watched.url, *size, dark)
        wait_for(chromium, "#timeline", "arrived")  # the charts end before the present
        assert chromium.evaluate("document.documentElement.scrollWidth") <= size[0]
        assert chromium.evaluate(OVERHANG) == []
        check_accessible(chromium, axe)


def test_a_hidden_tab_shows_an_incident_as_soon_as_the_terminal(watched, chromium):
    chromium.events.clear()
    chromium.open(watched.url, 1000, 800)
    wait_for(chromium, "#state .badge", "OK")
    chromium.evaluate("document.querySelector('.board a').focus()")
    told: list[float] = []

    def wait_for_terminal() -> None:
        watched.agent.wait_event("incident", within_s=60)
        told.append(time.monotonic())

    terminal = threading.Thread(target=wait_for_terminal)
    terminal.start()
    with chromium.hidden():
        watched.cluster.order("deploy", "--build", "local-fanout")
        wait_for_title(chromium, "PAGE test")
        shown = time.monotonic()
    wait_for(chromium, "#incidents", "Next:")
    terminal.join()
    print(f"\nthe page shows the incident {shown - told[0]:.1f} s after the terminal (at most {SOON_S:g} s)")
    wait_for(chromium, "#state .badge", "PAGE")
    assert "missing" in text_of(chromium, "#incidents .r-failing")
    assert re.search("between nodes|us-east-", text_of(chromium, "#incidents .where"))
    assert chromium.evaluate("document.activeElement.closest('.board') !== null"), "the focus was lost"
    assert browser_errors(chromium) == []


def test_an_incident_fits_the_first_screen(watched, chromium):
    for width, height in ((400, 700), (1400, 700)):
        chromium.open(watched.url, width, height)
        wait_for(chromium, "#incidents", "Next:")
        wait_until(lambda height=height: chromium.evaluate(NEXT_STEP_ENDS) < height)


def test_the_keyboard_leads_from_a_cell_to_the_spans_of_a_heartbeat(watched, chromium, axe):
    chromium.open(watched.url, 1000, 800)
    wait_for(chromium, ".matrix", MISSING)
    check_accessible(chromium, axe)
    for _ in range(40):
        press(chromium, "Tab")
        if MISSING in str(chromium.evaluate("document.activeElement.innerText")):
            break
    press(chromium, "Enter")
    wait_for(chromium, "h1", "Heartbeats on us-east, accepted by us-east-")
    check_accessible(chromium, axe)
    # A missing heartbeat gets its verdict after its deadline.
    wait_until(lambda: _reload(chromium) and "undelivered" in text_of(chromium, "main"), SHOWN_WITHIN_S)
    press(chromium, "Tab")  # the live page
    press(chromium, "Tab")
    press(chromium, "Enter")
    wait_for(chromium, "h1", "One heartbeat, step by step")
    assert "UNDELIVERED" in text_of(chromium, ".waterfall .fate")
    assert "audit stored" in text_of(chromium, ".waterfall")
    check_accessible(chromium, axe)


def _reload(chromium: Browser) -> bool:
    chromium.ask("Page.reload")
    time.sleep(1.0)
    return bool(wait_until(lambda: chromium.evaluate("document.readyState") == "complete", SHOWN_WITHIN_S))


def test_the_other_pages_open_and_are_accessible(watched, chromium, axe):
    chromium.open(watched.url, 1000, 800)
    wait_for(chromium, "#incidents", "Next:")
    incident = chromium.evaluate("document.querySelector('a[href^=incident]').getAttribute('href')")
    for address, title in (
        ("cell?shard=us-east&function=text", "us-east: text messages"),
        ("steps?span=hour", "The last hour"),
        ("runbook?kind=undelivered", "undelivered: messages do not arrive live"),
        (incident, "messages do not arrive"),
    ):
        chromium.events.clear()
        chromium.open(f"{watched.url}{address}", 1000, 800)
        assert title in text_of(chromium, "h1")
        assert browser_errors(chromium) == []
        check_accessible(chromium, axe)
        if address != incident:
            chromium.open(f"{watched.url}{address}", 390, 800)
            assert chromium.evaluate(CUT_OFF) == [], address


def test_the_status_command_shows_the_same_incident(watched):
    done = canary("status", watched.url, "--json")
    (answer,) = done.json
    assert (done.code, answer["status"]["state"]) == (1, "page")
    assert answer["status"]["incidents"][0]["kind"] == "undelivered"
    assert {pair["receiver_region"] for pair in answer["status"]["pairs"]} == {"us-east"}


def run_offered(chromium: Browser, selector: str, place: Path) -> None:
    """Run the command that the page shows in this element, in another folder than the agent's."""
    _, *words = shlex.split(wait_until(lambda: text_of(chromium, f"{selector} code")))
    done = invoke(*words, cwd=place)
    assert done.code == 0, done.stderr


def test_details_and_focus_outlast_an_acknowledgement_and_another_symptom(watched, chromium, tmp_path):
    chromium.open(watched.url, 1000, 800)
    wait_for(chromium, ".card summary", "Details")
    chromium.evaluate("var summary = document.querySelector('.card summary'); summary.focus()")
    press(chromium, "Enter")
    run_offered(chromium, "[data-key=Acknowledge]", tmp_path)
    wait_for(chromium, ".card .note", "investigating")

    watched.cluster.order("deploy", "--build", "lost")
    wait_for(chromium, "h1", "lost")
    wait_for(chromium, ".card .links", "Runbook")
    assert chromium.evaluate("document.querySelector('.card [data-key=Runbook] a').search") == "?kind=lost"
    assert chromium.evaluate("document.querySelectorAll('.card').length") == 1
    assert chromium.evaluate("document.activeElement === summary && summary.parentElement.open")


def test_the_commands_of_the_page_begin_and_end_maintenance(watched, chromium, axe, tmp_path):
    run_offered(chromium, "[data-key='Hold alerts']", tmp_path)
    wait_for(chromium, "#maintenance", "In effect")
    check_accessible(chromium, axe)
    run_offered(chromium, "#maintenance .commands", tmp_path)
    wait_until(lambda: not text_of(chromium, "#maintenance"))


def test_a_page_reports_that_its_agent_is_gone(watched, chromium):
    chromium.open(watched.url, 1000, 800)
    wait_for(chromium, "#state .badge", "PAGE")
    watched.agent.kill()
    wait_for_title(chromium, "NO NEWS test")
    wait_for(chromium, "#stale:not([hidden])", "No news from the agent since")
    wait_for(chromium, "#state .note", "Last known: us-east")


def test_a_page_reports_that_its_agent_is_stopping(watched, chromium, tmp_path):
    address = f"127.0.0.1:{free_port()}"
    words = ["--config", watched.cluster.config(), "--journal", tmp_path / "j", "--listen", address]
    with canary_running("run", "--json", *words, out=tmp_path / "agent.jsonl") as agent:
        agent.wait_event("closed")
        chromium.open(f"http://{address}/", 1000, 800)
        wait_for_title(chromium, "PAGE test")
        agent.process.terminate()
        stopped_at = time.monotonic()
        wait_for_title(chromium, "NO NEWS test")
        print(f"\nthe page shows the stop after {time.monotonic() - stopped_at:.1f} s (at most {SOON_S:g} s)")


# This test needs no agent.


@pytest.mark.parametrize("name", SCENES)
def test_the_first_screen_has_state_place_next_step_and_grid(chromium, axe, tmp_path, name):
    own, peer = SCENES[name]
    views = Views(tmp_path / "none", History(tmp_path / "none"), lambda: [peer])
    for file, address in (("page.css", "/page.css"), ("page.html", "/")):
        (tmp_path / file).write_text(page(views, address, own))
    wanted = ["#state .badge", "h1", ".board", ".agents"]
    if name != "healthy":
        wanted += [".where"] if name == "recovering" else [".where", ".next"]

    chromium.open(tmp_path / "page.html", 1400, 900)
    for selector in wanted:
        assert chromium.evaluate(IS_ON_SCREEN % selector), selector
    assert chromium.evaluate(
        "[...document.querySelectorAll('.wide')].every(e => e.scrollWidth <= e.clientWidth)"
    )
    if name in (
        "function incident",
        "an incident and a dead agent",
    ):  # the live tests have the other elements
        check_accessible(chromium, axe)
    chromium.open(tmp_path / "page.html", 400, 800, dark=True)
    assert chromium.evaluate("document.documentElement.scrollWidth") <= 400
