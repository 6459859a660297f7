"""Each link of an incident opens what it promises, in Jaeger's real pages. Each test leaves a screenshot."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from canary.events import trace_id
from canary.journal import follow
from canary.judge.failures import failures
from tests.support.browser import Browser
from tests.support.jaeger_pages import FAULTY_NODE, open_page, traced_incident
from tests.support.proving import Json, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]

NET = 185


@pytest.fixture(scope="module")
def journal(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("links") / "canary.sqlite"


@pytest.fixture(scope="module")
def report(jaeger_with_pages, journal) -> Json:
    return traced_incident(jaeger_with_pages, journal, NET)


@pytest.fixture(autouse=True)
def screenshot(chromium, tmp_path) -> Iterator[None]:
    yield
    chromium.picture(tmp_path / "page.png", whole=False)


def each(chromium: Browser, selector: str, value: str = "innerText") -> list[str]:
    return chromium.evaluate(f"[...document.querySelectorAll('{selector}')].map(one => one.{value})")


def test_the_search_lists_the_failed_heartbeats_with_their_errors_and_no_other(report, journal, chromium):
    with follow(journal) as follower:
        heartbeats = {one.heartbeat.trace_id: one for one in follower.heartbeats_between(0.0, time.time())}
    open_page(chromium, report["search_url"], ".ResultItem")
    listed = {url.rpartition("/")[2].zfill(32) for url in each(chromium, ".ResultItem a", "pathname")}
    failed = {trace for trace, one in heartbeats.items() if failures(one) or one.slower_at}
    since_page = {trace for trace in failed if heartbeats[trace].at > report["incident"]["opened_wall"]}
    assert set() < since_page <= listed & heartbeats.keys() <= failed  # no export waits for an alert
    assert {trace_id(example) for example in report["incident"]["examples"]} <= listed
    assert all("Error" in text for text in each(chromium, ".ResultItem"))


def test_compare_shows_that_the_other_nodes_did_not_fan_out(report, chromium):
    open_page(chromium, report["compare_url"], ".DiffNode")
    missing = [text for text in each(chromium, ".DiffNode.is-removed") if "fan out" in text]
    assert len(missing) == 2
    assert FAULTY_NODE not in "".join(missing)


def test_an_example_has_a_red_root_with_the_deploy_and_a_link_to_the_runbook(report, chromium):
    open_page(chromium, report["examples"][0]["url"], ".span-row", height=1200)
    assert chromium.evaluate("!!document.querySelector('.span-row').querySelector('.SpanBarRow--errorIcon')")
    for selector in (".span-name", ".AccordianKeyValues--header"):
        wait_until(lambda selector=selector: each(chromium, selector))
        chromium.evaluate(f"document.querySelector('{selector}').click()")
    rows = wait_until(lambda: each(chromium, ".KeyValueTable--row"))
    tags = dict(row.split()[:2] for row in rows)
    assert (tags["canary.node"], tags["canary.build"]) == (FAULTY_NODE, "local-fanout")
    assert tags["canary.build_before"] == "good-1"
    assert next(iter(tags)) == "canary.verdict"
    assert each(chromium, "a[href*=runbook]", "search") == ["?kind=undelivered"]
