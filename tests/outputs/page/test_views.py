"""The text and the links of the pages, and that text from outside cannot become markup in them."""

import json
import re
from html import unescape
from math import inf
from pathlib import Path
from urllib.parse import urlsplit

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from canary.events import AddressPath, Availability, Blind, MaintenanceWindow, PathMeasured, PathState
from canary.journal import follow
from canary.journal.maintenance import store_window
from canary.outputs.briefing import briefing
from canary.outputs.page import views as views_module
from canary.outputs.page.history import History, PastPeriod
from canary.outputs.page.past import PAST_SHOWN, RECENT_S
from canary.outputs.page.views import POLICY, Views, _incident_lanes, _step_links
from canary.outputs.report.charts import Axis, Bar, Scale
from canary.outputs.report.steps import ChartStep
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.status.agent_status import CellStatus
from canary.outputs.text import DAY_S, one_line, printable, statistics_lines
from canary.outputs.traces.links import jaeger_links
from tests.outputs.hostile_text import SURROGATE, hostile_events, texts, thorough
from tests.outputs.page.states import HEALTHY, attached, heard, status_of
from tests.outputs.page.views_rig import FAILING, ask, links, page
from tests.outputs.records import (
    FAR,
    NEAR,
    WALL_OFFSET_S,
    failed,
    heartbeat,
    incident,
)
from tests.outputs.report.html_pages import HOSTILE, Elements, words_of
from tests.outputs.report.outages import journal_of, outage, outage_journal

NOW = WALL_OFFSET_S + 280.0
PAGES = (
    "/",
    "/?span=month",
    "/steps",
    "/cell?shard=us-east&function=text",
    "/heartbeats",
    f"/heartbeats?begin={WALL_OFFSET_S:.0f}&end={NOW:.0f}",
    f"/heartbeat?id={heartbeat(100).id}",
    "/runbook?kind=lost",
    "/heartbeat?id=none",
)


@pytest.fixture(scope="module")
def views(tmp_path_factory):
    tmp_path = tmp_path_factory.mktemp("views")
    blind = [Blind(60.0, 50.0, "no network", over=False), Blind(70.0, 50.0, "no network", over=True)]
    with journal_of(tmp_path, [*outage(), *blind]) as journal:
        history = History(tmp_path / "canary.sqlite", lambda: NOW)
        while not history.read(journal):
            pass
    return Views(tmp_path / "canary.sqlite", history)


def test_the_live_page_shows_a_healthy_fleet(views):
    said = words_of(page(views, "/"))
    for words in (
        "fleet demo 2023-11-14 22:15:10 UTC OK All is well: messages arrive in time.",
        "This agent us-east, on the host host",
        "availability 100% arrived by the deadline, of all that was due in 10 s",
        "us-east \N{CHECK MARK} text ok",
        "us-east 4.0 / 4.0 ms",
        "us-east-1 good-1 100% 4 ms 100% 4 ms",
        "us-east: median 4 ms , p95 4 ms",
        "undelivered 50",
        "this agent blind no network",
    ):
        assert words in said
    assert "still being read" not in said
    assert re.findall('<i class="(whole|some|failed)"', page(views, "/")) == ["whole", "failed", "whole"]


def test_each_shard_has_a_matrix_whose_cells_lead_to_their_heartbeats(views):
    (shard,) = HEALTHY.shards
    away = replace(shard, name="singapore", text="all is quiet", leaked=0.25, tolerated_loss=0.01)
    cell = CellStatus("singapore", "sg-1", "good-2", "eu", "sg-2", 0.5)
    text = page(views, "/", replace(HEALTHY, shards=(shard, away), cells=(*HEALTHY.cells, cell)))
    for words in (
        "received on sent through 1 2 us-east-1 good-1 100% 4 ms 100% 4 ms",
        "received on sent through 2 sg-1 good-2 \N{MULTIPLICATION X} 50%",
        "usual loss 1.00% 25% of the last heartbeats reached clients outside the channel.",
    ):
        assert words in words_of(text)
    assert [href for href in links(text) if href.startswith("heartbeats?shard")] == [
        "heartbeats?shard=singapore&from=sg-1&region=eu&to=sg-2",
        "heartbeats?shard=us-east&from=us-east-1&region=us-east&to=us-east-1",
        "heartbeats?shard=us-east&from=us-east-1&region=us-east&to=us-east-2",
    ]


def test_a_search_has_its_conditions_as_its_title(views):
    for query, title in (
        ("region=eu", "Heartbeats in eu"),
        ("shard=s&from=a&region=eu&to=b", "Heartbeats on s, accepted by a, received on b in eu"),
        ("from=a&to=b", "Heartbeats accepted by a, received on b"),
    ):
        assert f"<h1>{title}</h1>" in page(views, f"/heartbeats?{query}")


def test_the_timeline_is_rendered_again_after_a_pause(tmp_path):
    now = [0.0]
    with follow(outage_journal(tmp_path)) as journal:
        history = History(tmp_path / "canary.sqlite", lambda: NOW)
        views = Views(tmp_path / "canary.sqlite", history, clock=lambda: now[0])
        assert "undelivered 50" not in words_of(page(views, "/"))
        while not history.read(journal):
            pass
    for second, is_new in ((9.9, False), (10.0, True)):
        now[0] = second
        assert ("undelivered 50" in words_of(page(views, "/"))) is is_new


def test_an_open_incident_has_its_scope_its_first_steps_and_its_links(views):
    text = page(views, "/", FAILING)
    said = words_of(text)
    (opened,) = FAILING.incidents
    brief = briefing(opened)
    for words in (
        f"PAGE {brief.headline}",
        *map(one_line, brief.lines),
        *map(one_line, statistics_lines(opened)),
        "Details of incident i1 Began at 2023-11-14 22:15:00 UTC, noticed 4 s later",
        "\N{MULTIPLICATION X} 0%",
    ):
        assert words in said
    assert f"heartbeat?id={heartbeat().id}" in links(text)
    assert f"http://127.0.0.1:16686/trace/{heartbeat().trace_id}" in links(text)
    assert {"incident?id=i1", "runbook?kind=undelivered"} <= set(links(text))
    own = replace(FAILING, runbook="https://example.com/{kind}", trace_view="")
    assert "https://example.com/undelivered" in links(page(views, "/", own))
    assert "Its trace" not in page(views, "/", own)


def test_a_card_links_to_the_failed_traces_and_to_their_comparison_with_a_healthy_one(views):
    opened = replace(FAILING.incidents[0], trace_region="eu", compared=("e.a.2", "e.a.1"))
    wanted = jaeger_links(opened, FAILING.trace_view, FAILING.fleet)
    assert all(wanted)
    assert set(wanted) <= set(links(page(views, "/", replace(FAILING, incidents=(opened,)))))


def test_a_cell_and_a_point_lead_to_their_heartbeats_and_these_to_their_spans(views):
    text = page(views, "/")
    cell = next(href for href in links(text) if href.startswith("heartbeats?shard") and "us-east-2" in href)
    (time, *_) = [href for href in links(text) if href.startswith("heartbeats?begin")]
    of_grid = next(href for href in links(text) if href.startswith("cell?"))
    assert "latest failure, step by step UNDELIVERED" in words_of(page(views, f"/{of_grid}"))
    for address in (cell, time, of_grid):
        found = [href for href in links(page(views, f"/{address}")) if href.startswith("heartbeat?")]
        spans = words_of(page(views, f"/{found[0]}"))
        assert "One heartbeat, step by step" in spans
        assert "receive" in spans
    spans = page(views, f"/heartbeat?id={heartbeat(100).id}")
    assert "audit replayed" in words_of(spans)
    assert f"http://127.0.0.1:16686/trace/{heartbeat(100).trace_id}" in links(spans)


def test_incidents_that_were_open_together_have_lanes_of_their_own():
    axis = Axis(Scale(TimeSpan(0.0, 100.0)), [], [])
    incidents = tuple(
        replace(incident(name=name), onset_wall=begin, last_failure_wall=end, resolved_wall=end)
        for name, begin, end in (
            ("i2", 10.0, 40.0),
            ("i1", 20.0, 50.0),
            ("i3", 45.0, None),
            ("i4", 70.0, 80.0),
        )
    )
    lanes = _incident_lanes(incidents, axis)
    what = "undelivered on us-east"
    titles = {drawn.id: briefing(drawn, DAY_S).headline for drawn in incidents}
    assert [[(*segment[:2], segment.title, segment.href) for segment in lane.segments] for lane in lanes] == [
        [
            (Bar(10.0, 30.0), what, titles["i2"], "incident?id=i2"),
            (Bar(45.0, 55.0), what, titles["i3"], "incident?id=i3"),
        ],
        [
            (Bar(20.0, 30.0), what, titles["i1"], "incident?id=i1"),
            (Bar(70.0, 10.0), what, titles["i4"], "incident?id=i4"),
        ],
    ]


def test_a_step_of_the_timeline_has_its_position_its_times_and_its_share():
    shown = TimeSpan(0.0, 120.0)
    counts = (Availability(failed=2), Availability(unwatched=1), Availability(1, 1))
    steps = tuple(ChartStep(30.0 * number, {}, None, None, one) for number, one in enumerate(counts))
    past = PastPeriod(shown, 30.0, steps, (), (), (), -inf)
    assert [link[:3] for link in _step_links(past, Axis(Scale(shown), [], []))] == [
        (
            Bar(0.0, 25.0),
            "heartbeats?begin=0&end=30",
            "1970-01-01 00:00:00 UTC to 00:00:30 UTC: availability 0%: 0 of 2 deliveries in time",
        ),
        (
            Bar(25.0, 25.0),
            "heartbeats?begin=30&end=60",
            "1970-01-01 00:00:30 UTC to 00:01:00 UTC: availability unknown: no delivery was measured",
        ),
        (
            Bar(50.0, 25.0),
            "heartbeats?begin=60&end=90",
            "1970-01-01 00:01:00 UTC to 00:01:30 UTC: availability 50%: 1 of 2 deliveries in time",
        ),
    ]


def test_the_page_of_a_runbook_has_all_its_sections(views):
    assert ">Look closer</h2>" in page(views, "/runbook?kind=lost")


def test_only_the_runbook_of_an_incident_shows_how_to_stop_its_alerts(views):
    for command in ("canary ack", "canary maintenance start", "canary maintenance end"):
        assert command in page(views, "/runbook?kind=lost")
    assert "Stop the alerts" not in page(views, "/runbook?kind=spool")


def test_past_incidents_are_a_list_of_links_and_the_last_one_is_at_the_top_for_a_while(tmp_path):
    history = History(tmp_path / "none")
    ended = [
        replace(incident(), id=f"i{number}", resolved_wall=HEALTHY.wall - 100 + number)
        for number in range(PAST_SHOWN + 2)
    ]
    history.incidents = [*ended, incident()]
    views, reports = Views(tmp_path / "none", history), [f"incident?id={one.id}" for one in reversed(ended)]
    parts = json.loads(page(views, "/parts"))
    assert links(parts["past"]) == reports[:PAST_SHOWN]
    assert "lists the other 2" in parts["past"]
    assert links(parts["incidents"]) == reports[:1]
    later = json.loads(page(views, "/parts", replace(HEALTHY, wall=HEALTHY.wall + RECENT_S)))
    assert links(later["incidents"]) == []


def test_a_planned_window_is_shown_with_the_command_that_cancels_it(tmp_path):
    window = MaintenanceWindow("w1", NOW + 3600, NOW + 7200, ("us-east",), "new disks")
    history = History(tmp_path / "canary.sqlite", lambda: NOW)
    with journal_of(tmp_path, outage()) as journal:
        store_window(journal, window, NOW)
        history.read(journal)
    shown = words_of(page(Views(tmp_path / "canary.sqlite", history), "/"))
    assert re.search("Planned from .* for 1 h, on us-east: new disks.*canary maintenance end w1", shown)


def test_the_page_of_an_incident_is_its_report(views):
    answer = ask(views, "/incident?id=i1")
    assert "PAGE undelivered" in words_of(answer.body.decode())
    assert "script-src" not in answer.policy
    assert "default-src 'none'" in answer.policy


@pytest.mark.parametrize("address", PAGES)
def test_a_page_has_no_inline_scripts_and_only_relative_addresses(views, address):
    """A reverse proxy may serve the page below any path."""
    answer = ask(views, address, FAILING)
    assert answer.policy == POLICY
    assert "'unsafe-inline'" not in POLICY.partition("style-src-attr")[0]
    for tag, attributes in Elements(answer.body.decode()).found:
        assert not [name for name in attributes if name.startswith("on")]
        for address in (attributes.get("href"), attributes.get("src")):
            parts = urlsplit(address or "")
            assert not parts.path.startswith("/") or parts.netloc == "127.0.0.1:16686", (tag, address)


def test_the_style_defines_all_colours_that_it_uses(views):
    style = ask(views, "/page.css").body.decode()
    used, defined = (set(re.findall(name, style)) for name in (r"var\((--[\w-]+)", r"(--[\w-]+):"))
    assert used - defined == {"--share", "--columns"}  # their elements set them
    assert style.endswith(Path(views_module.__file__).with_name("page.css").read_text())  # the last rule wins


@pytest.mark.parametrize(
    ("address", "status", "text"),
    [
        ("/heartbeat?id=e1.x.1", 404, "no heartbeat e1.x.1"),
        ("/incident?id=i9", 404, "no incident i9; the last ones are i1"),
        ("/runbook?kind=../x", 404, "there is no runbook ../x"),
        ("/heartbeats?begin=yesterday", 400, "begin must be a Unix time in whole seconds"),
        ("/heartbeats?end=-1", 400, "end must be a Unix time"),
        ("/heartbeats?end=%D9%A1", 400, "end must be a Unix time"),  # an Arabic digit
        ("/heartbeats?end=1000000000000", 400, "end must be a Unix time"),  # milliseconds, or the year 33658
    ],
)
def test_an_unknown_address_or_record_is_an_error_page_with_the_reason(views, address, status, text):
    answer = ask(views, address)
    assert answer.status == status
    assert text in words_of(answer.body.decode())


def test_a_missing_journal_is_an_error_page_with_the_reason(tmp_path):
    views = Views(tmp_path / "gone", History(tmp_path / "gone"))
    answer = ask(views, "/heartbeats")
    assert answer.status == 503
    assert "there is no journal at" in words_of(answer.body.decode())
    assert ask(views, "/").status == 200


def test_a_report_that_takes_too_long_is_given_up(tmp_path):
    path = outage_journal(tmp_path)
    answer = ask(Views(path, History(path), search_s=0.0), "/incident?id=i1")
    assert answer.status == 503
    assert "In a terminal, `canary report` and `canary trace` have no time limit" in words_of(
        answer.body.decode()
    )


def test_the_parts_are_those_of_the_page(views):
    parts = msgspec.json.decode(ask(views, "/parts?span=day").body, type=dict[str, str])
    text = page(views, "/?span=day")
    assert all(f'id="{name}"' in text and html in text for name, html in parts.items())


def test_each_period_has_a_timeline_of_its_own_with_steps_that_lead_to_their_heartbeats(views):
    for span, step_s in (("hour", 60), ("day", 900)):
        text = page(views, f"/?span={span}")
        assert f'aria-current="true">last {span}<' in text
        step = next(href for href in links(text) if href.startswith("heartbeats?begin"))
        begin, end = (int(number) for number in re.findall(r"=(\d+)", step))
        assert end - begin == step_s


def test_the_list_of_periods_has_the_newest_first(views):
    found = [href for href in links(page(views, "/steps")) if href.startswith("heartbeats?begin")]
    assert found == sorted(found, reverse=True)
    assert len(found) > 1


def test_a_trace_without_a_web_address_has_no_link(tmp_path):
    with journal_of(tmp_path, [failed(heartbeat(100))], view="javascript:alert(1)"):
        views = Views(tmp_path / "canary.sqlite", History(tmp_path / "canary.sqlite", lambda: NOW))
        assert "javascript:" not in page(views, f"/heartbeat?id={heartbeat(100).id}")


def test_a_period_of_the_list_has_only_its_own_heartbeats(views):
    begin = round(WALL_OFFSET_S + 100)
    found = links(page(views, f"/heartbeats?begin={begin}&end={begin + 2}"))
    assert {href for href in found if href.startswith("heartbeat?")} == {
        f"heartbeat?id={heartbeat(seq).id}" for seq in (100, 101)
    }


def assert_harmless(text: str) -> None:
    """Check that a page has no elements and no attributes but those of its templates."""
    elements = Elements(text).found
    assert not {"img", "iframe", "object", "form", "base"} & {tag for tag, _ in elements}
    assert [attributes for tag, attributes in elements if tag == "script"] in (
        [],
        [{"src": "page.js", "defer": None}],
    )
    assert not [name for _, attributes in elements for name in attributes if name.startswith("on")]
    assert printable(text) == text


@thorough
@given(texts, st.sampled_from(["/", "/heartbeats", f"/heartbeat?id={heartbeat(3).id}", "/steps"]))
def test_text_from_the_chat_and_the_configuration_stays_text(tmp_path, text, address):
    status = status_of(*hostile_events(text + SURROGATE), text=text)
    of = heartbeat(3, 102.0)
    bad = replace(failed(of), answer=text, node=text, build=text)
    with journal_of(tmp_path, [*hostile_events(text), bad]):
        views = Views(tmp_path / "canary.sqlite", History(tmp_path / "canary.sqlite", lambda: NOW))
        assert_harmless(page(views, address, status))


def test_markup_is_shown_as_it_was_written(views):
    status = status_of(*attached(), *heard(1), text=HOSTILE)
    text = page(views, "/", status)
    assert_harmless(text)
    assert f"fleet demo{HOSTILE}" in unescape(text)
    cell = next(href for href in links(text) if href.startswith("heartbeats?shard"))
    assert_harmless(page(views, f"/{cell}", status))


def test_a_heartbeat_has_a_row_for_each_receiver(views):
    text = page(views, f"/heartbeat?id={heartbeat(100).id}")
    assert [name in text for name in (NEAR, FAR)] == [True, True]
    assert words_of(text).count("not looked up") == 2


def test_the_live_page_names_a_failing_part_and_links_to_its_runbook(tmp_path):
    views = Views(tmp_path / "none", History(tmp_path / "none"))
    text = page(views, "/", replace(HEALTHY, failing_parts=("alerts to oncall",)))
    assert "alerts to oncall" in text
    assert "runbook?kind=bug" in links(text)
    assert ask(views, "/runbook?kind=bug").status == 200


def test_the_page_has_the_share_of_the_network_in_the_latency(views):
    path = PathMeasured("us-east", 102, (AddressPath("n", PathState.WORKING, 0.003, 200, 3),))
    text = words_of(page(views, "/", status_of(*attached(), *heard(1), path)))
    assert "3.0 ms, 75% of the median 1.5% of packets resent." in text
