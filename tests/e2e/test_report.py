"""Opens the report in a real Chromium: on a desktop, on a phone, in dark mode and in print."""

from pathlib import Path

import pytest

from canary.functions import FUNCTIONS
from canary.outputs.report.page import render_page
from tests.e2e.page_checks import OVERHANG, browser_errors
from tests.outputs.report.html_pages import HOSTILE
from tests.outputs.report.html_pages import hostile as hostile_report
from tests.support.proving import canary, invoke
from tests.support.rollout import write_rollout
from tests.support.simulated_month import BEGIN_WALL, MONTH_S, write_month

pytestmark = pytest.mark.e2e

DESKTOP, PHONE = (1280, 900), (390, 844)
UNFOLD = "document.querySelectorAll('details').forEach(part => part.open = true)"


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a report on five minutes of the demonstration fleet with a faulty build."""
    place = tmp_path_factory.mktemp("report")
    write_rollout(place / "canary.sqlite", 300)
    done = canary("report", "--journal", place / "canary.sqlite", "-o", place / "report.html")
    assert done.code == 0, done.stderr
    return place / "report.html"


@pytest.fixture(scope="module")
def hostile(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("hostile")
    (place / "report.html").write_text(render_page(hostile_report(place)))
    return place / "report.html"


@pytest.mark.parametrize("dark", [False, True], ids=["light", "dark"])
@pytest.mark.parametrize("size", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_the_page_fits_the_screen_and_requests_nothing_from_the_network(chromium, page, size, dark):
    chromium.events.clear()
    chromium.open(page, *size, dark)
    chromium.evaluate(UNFOLD)
    assert chromium.evaluate("document.documentElement.scrollWidth") <= size[0]
    assert chromium.evaluate(OVERHANG) == []
    assert browser_errors(chromium) == []
    asked = {event["request"]["url"] for event in chromium.received("Network.requestWillBeSent")}
    assert {url for url in asked if not url.startswith("data:")} <= {page.as_uri()}


@pytest.mark.parametrize("words", [("--month", "2026-11"), ("--since", "30d")], ids=["month", "since"])
def test_a_month_with_all_functions_is_two_screens_and_its_verdict_is_on_the_first(
    chromium, tmp_path, monkeypatch, words
):
    write_month(
        tmp_path / "canary.sqlite", ["us-east", "singapore"], ["us-east", "singapore"], list(FUNCTIONS)
    )
    (tmp_path / "regions.toml").write_text('[objectives]\navailability = "99.9%"')
    with monkeypatch.context() as patched:
        patched.setattr("time.time", lambda: BEGIN_WALL + MONTH_S)
        assert invoke("report", *words, "-o", tmp_path / "report.html", cwd=tmp_path).code == 1
    chromium.open(tmp_path / "report.html", 1400, 900)
    assert chromium.evaluate("document.documentElement.scrollHeight") <= 2 * 900
    assert chromium.evaluate("document.querySelector('.figures td').getBoundingClientRect().bottom") <= 900
    chromium.open(tmp_path / "report.html", *PHONE)
    chromium.evaluate(UNFOLD)
    assert chromium.evaluate("document.documentElement.scrollWidth") <= PHONE[0]
    cut = "[...document.querySelectorAll('.wide:has(.figures)')].filter(e => e.scrollWidth > e.clientWidth)"
    assert chromium.evaluate(f"{cut}.length") == 0


def test_the_page_draws_every_section(chromium, page):
    chromium.open(page, *DESKTOP)
    assert chromium.evaluate("document.documentElement.scrollHeight") <= 3 * DESKTOP[1]
    chromium.evaluate(UNFOLD)
    drawn = "[...document.querySelectorAll('{}')].filter(e => e.getBoundingClientRect().width > 0).length"
    assert chromium.evaluate(drawn.format(".chart rect")) > 100
    assert chromium.evaluate(drawn.format(".latency path")) == 6
    assert chromium.evaluate(drawn.format(".matrix:not(.regions) td.bad")) == 24
    assert chromium.evaluate(drawn.format(".matrix.regions td.bad")) == 4
    assert chromium.evaluate(drawn.format(".build-1.segment")) == 6
    assert chromium.evaluate(drawn.format(".waterfall.failed .span.failed .bar b")) == 5
    assert "messages did not arrive" in chromium.evaluate("document.querySelector('h1').innerText")


def test_the_page_is_dark_in_dark_mode_and_light_in_print(chromium, page):
    paper = "getComputedStyle(document.body).backgroundColor"
    chromium.open(page, *DESKTOP, dark=True)
    assert chromium.evaluate(paper) == "rgb(17, 21, 26)"
    chromium.ask("Emulation.setEmulatedMedia", media="print")
    assert chromium.evaluate(paper) == "rgb(255, 255, 255)"
    chromium.ask("Emulation.setEmulatedMedia", media="")


def test_the_page_can_be_printed(chromium, page, tmp_path):
    chromium.open(page, *DESKTOP)
    chromium.print(tmp_path / "report.pdf")
    paper = (tmp_path / "report.pdf").read_bytes()
    assert paper.startswith(b"%PDF-")
    assert 3 <= paper.count(b"/Type /Page\n") <= 12


def test_markup_in_names_is_shown_as_text(chromium, hostile):
    chromium.events.clear()
    chromium.open(hostile, *PHONE)
    assert HOSTILE in chromium.evaluate("document.querySelector('h1').innerText")
    assert chromium.evaluate("document.querySelectorAll('script, img, [onerror], [onmouseover]').length") == 0
    assert chromium.evaluate("document.documentElement.scrollWidth") <= PHONE[0]
    assert browser_errors(chromium) == []
    assert not chromium.received("Page.javascriptDialogOpening")
