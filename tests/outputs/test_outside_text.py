"""Text from outside (error messages, names of nodes and builds) appears as text in every output and controls
none of them.

Each test puts hostile text into every text field of every event and sends the events through one output.
"""

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args
from xml.etree import ElementTree

import msgspec
import pytest
from click.testing import CliRunner
from hypothesis import given
from markdown_it import MarkdownIt
from prometheus_client.openmetrics.parser import text_string_to_metric_families as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from canary.cli import cli
from canary.events import (
    Blind,
    Canary,
    ClockWrong,
    Event,
    IncidentChanged,
    ProbeFact,
    Refused,
    Route,
)
from canary.judge.spotcheck import locate_losses
from canary.outputs.alerts.notifications import notification_of
from canary.outputs.alerts.receivers.slack import slack_body
from canary.outputs.console.follow_up import FollowUp
from canary.outputs.console.screen import ScreenState, render
from canary.outputs.console.spotcheck import SpotCheckView
from canary.outputs.console.summary import diagnosis_text, junit, render_summary, summarise
from canary.outputs.console.terminal import TextConsole
from canary.outputs.log.lines import json_line, run_lines
from canary.outputs.metrics.definitions import INSTRUMENTS, Family, MetricType
from canary.outputs.metrics.exposition import OPENMETRICS, TEXT, exposition
from canary.outputs.metrics.histogram import Histogram
from canary.outputs.report.page import render_page
from canary.outputs.report.postmortem import render_postmortem
from canary.outputs.report.reading import incident_report
from canary.outputs.report.report import Report
from canary.outputs.text import one_line
from tests.outputs.alerts.notices import HERE
from tests.outputs.hostile_text import (
    HOSTILE,
    SURROGATE,
    hostile_events,
    one_of_each,
    texts,
    thorough,
    with_text,
)
from tests.outputs.records import (
    FAR,
    NEAR,
    SENDER,
    WALL_OFFSET_S,
    channel_of,
    heartbeat,
)
from tests.outputs.report.html_pages import Elements
from tests.outputs.report.outages import journal_of


def test_every_type_of_event_is_tried():
    assert {type(event) for event in one_of_each()} == set(get_args(Event))


def shown(renderable: Any, width: int = 5000) -> str:
    """What a terminal receives, without colours."""
    console = TextConsole(file=io.StringIO(), width=width, color_system=None)
    console.print(renderable, soft_wrap=True)
    return console.file.getvalue()


def assert_plain(output: str) -> None:
    """Check that nothing but line ends could make a terminal do anything."""
    assert output.replace("\n", "").isprintable()


# --- the terminal -------------------------------------------------------------------------------------------


@thorough
@given(texts)
async def test_lines_for_people_stay_lines(text):
    written: list[str] = []
    async with channel_of(hostile_events(text + SURROGATE)) as events:
        await run_lines(events, written.append, False, WALL_OFFSET_S, "http://127.0.0.1/{trace_id}")
    assert all(line.endswith("\n") and line[:-1].isprintable() for line in written)
    assert any(one_line(text) in line for line in written)


def read_back(line: str, kind: type[Event]) -> Event:
    if kind is not ProbeFact:
        return msgspec.json.decode(line, type=kind)
    # msgspec cannot choose among the types of `fact`. A reader does that by the field `of`.
    record = json.loads(line)
    of = {one.__name__.lower(): one for one in get_args(ProbeFact.__annotations__["fact"])}[record["of"]]
    fact = msgspec.convert(record["fact"], of)
    return ProbeFact(record["function"], fact, record["at"], record["probe"], tuple(record["receivers"]))


@thorough
@given(texts)
def test_json_lines_stay_lines_and_keep_the_text(text):
    for event in hostile_events(text):
        line = json_line(event, WALL_OFFSET_S)
        assert line.splitlines() == [line[:-1]]
        assert line[:-1].isprintable()
        assert read_back(line, type(event)) == event


def test_a_json_line_replaces_what_json_cannot_hold():
    line = json_line(Refused(heartbeat().id, 1.0, f"a{SURROGATE}b"), WALL_OFFSET_S)
    assert json.loads(line)["reason"] == "a?b"


@thorough
@given(texts)
def test_the_live_screen_shows_text_as_text(text):
    state = ScreenState("demo", WALL_OFFSET_S, "http://127.0.0.1/{trace_id}")
    for event in hostile_events(text + SURROGATE):
        state.observe(event)
    output = shown(render(state, 5000, 60))
    assert_plain(output)
    assert len(output.splitlines()) <= 60
    assert one_line(text) in output


def canaries(text: str) -> list[Canary]:
    names = (SENDER, NEAR, FAR)
    return [
        with_text(Canary(name, "us-east", "us-east", "http://127.0.0.1:1", sends=name == SENDER), text)
        for name in names
    ]


@thorough
@given(texts)
def test_a_spot_check_shows_text_as_text(text):
    routes = [with_text(Route(SENDER, name), text) for name in (NEAR, FAR)]
    view = SpotCheckView(canaries(text), routes, beats=2)
    for event in hostile_events(text + SURROGATE):
        view.observe(event)
        assert_plain(shown(view.render(5000, 60)))


@thorough
@given(texts)
def test_the_summary_of_a_spot_check_shows_text_as_text(text):
    events = hostile_events(text + SURROGATE)
    troubles = {with_text(FAR, text): text}
    follow_up = FollowUp(journal="check.sqlite", again="canary check")
    for seen in (events, []):
        summary = summarise(seen, troubles, locate_losses(seen, 0.001), follow_up)
        output = shown(render_summary(summary))
        assert_plain(output)
        assert one_line(text) in output
        assert_plain(diagnosis_text(summary))
        brief = summary.briefing
        lines = [
            brief.headline,
            *brief.rows,
            brief.where,
            *brief.example,
            brief.next_step,
            *summary.warnings,
            seen,
        ]
        assert len(diagnosis_text(summary).splitlines()) == sum(map(bool, lines))  # `seen`: the availability
        suite = ElementTree.fromstring(junit(summary, 1.0).encode())
        assert {element.tag for element in suite.iter()} <= {
            "testsuite",
            "system-out",
            "testcase",
            "failure",
            "error",
            "skipped",
        }


# --- other programs -----------------------------------------------------------------------------------------


@thorough
@given(texts)
def test_slack_gets_text_as_text(text):
    def blocks(text: str) -> Iterator[tuple[str, str]]:
        for event in hostile_events(text):
            if isinstance(event, IncidentChanged | Blind | ClockWrong):
                message = json.loads(slack_body(notification_of(event, HERE), "opened"))
                assert "@" not in message["text"].replace("@\u200b", "")
                for block in message["blocks"]:
                    parts = block.get("fields") or [block["text"]]
                    yield from ((part["type"], part["text"]) for part in parts)

    shown = list(blocks(text + SURROGATE))
    plain = [words.replace("\u200b", "") for form, words in shown if form == "plain_text"]
    assert all(words.replace("\n", "").isprintable() for words in plain)
    assert not any("a\nb" in words for _, words in blocks("a\nb"))
    assert any(one_line(text) in words for words in plain)
    assert [block for block in shown if block[0] != "plain_text"] == [
        block for block in blocks("x") if block[0] != "plain_text"
    ]


@thorough
@given(texts)
def test_prometheus_reads_every_label_as_it_is(text):
    families = []
    for instrument in INSTRUMENTS:
        value = Histogram() if instrument.form is MetricType.HISTOGRAM else 1
        families.append(Family(instrument, [(tuple(text + label for label in instrument.labels), value)]))
    for accept, parse in ((TEXT, text_string_to_metric_families), (OPENMETRICS, openmetrics)):
        kind, body = exposition(families, {"fleet": text}, accept)
        assert kind == accept
        samples = [sample for family in parse(body.decode()) for sample in family.samples]
        assert len(samples) >= len(families)
        for sample in samples:
            labels = {name: value for name, value in sample.labels.items() if name != "le"}
            assert labels == {name: text + name * (name != "fleet") for name in labels}
            assert "fleet" in labels


# --- the journal and what is made from it -------------------------------------------------------------------


def report_of(place, events: list[Event]) -> Report:
    with journal_of(place, events) as journal:
        return incident_report(journal, journal.incidents()[-1])


@pytest.fixture(scope="module", params=HOSTILE)
def hostile(request, tmp_path_factory) -> tuple[Path, Report]:
    """Return the folder of a journal that has a hostile text in every event, and the report of its
    incident.
    """
    place = tmp_path_factory.mktemp("hostile")
    return place, report_of(place, hostile_events(request.param))


def structure_of(report: Report) -> tuple[list[tuple[str, list[str]]], list[str]]:
    """Return the elements of the page, and the tokens of the post-mortem that are no text."""
    page, postmortem = render_page(report), render_postmortem(report)
    assert_plain(page + postmortem)
    tokens = []
    for token in MarkdownIt("commonmark").enable(["table", "strikethrough"]).parse(postmortem):
        tokens += [token.type, *(child.type for child in token.children or () if child.type != "text")]
    return [(tag, sorted(attributes)) for tag, attributes in Elements(page).found], tokens


@pytest.fixture(scope="module")
def harmless(tmp_path_factory):
    events = [with_text(event, "x") for event in one_of_each()]
    return structure_of(report_of(tmp_path_factory.mktemp("harmless"), events))


def test_the_page_and_the_postmortem_of_a_report_have_the_same_structure_for_any_text(hostile, harmless):
    _, report = hostile
    assert structure_of(report) == harmless


def test_the_commands_that_look_back_print_text_as_text(hostile, monkeypatch):
    place, _ = hostile
    monkeypatch.chdir(place)
    for command in (
        ["incidents"],
        ["incidents", "--json"],
        ["report"],
        ["trace"],
        ["trace", "--last-failed"],
    ):
        done = CliRunner().invoke(cli, [*command, "--journal", "canary.sqlite"])
        assert done.exit_code == 0, (command, done.exception)
        assert_plain(done.output)
