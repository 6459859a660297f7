"""Traces of every kind of failure, in the rows in which Jaeger's pages show them.

They are read over the query API of a real Jaeger.
"""

import json
import re
import subprocess
import sys
import time
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from canary.events import GRAVITY, Closed, Flag, Kind, Refused, Verdict
from canary.journal import Author, open_journal
from canary.outputs.traces.builder import spans_of, spans_since
from tests.judge.ledger_rig import FAR, OUTSIDER, PATIENCE, SENDER, Rig, sample, unanswered
from tests.outputs.records import FAR as FAR_AWAY
from tests.outputs.records import closed, complete_record, heartbeat, labels, settled
from tests.support.jaeger import Jaeger
from tests.support.jaeger_pages import open_page
from tests.support.proving import HANG_S, ROOT, wait_until

pytestmark = pytest.mark.e2e

FLEET = "rows"
RELOADS = 10
WITHOUT_TRACE = (Kind.DETACHED, Kind.UNCONNECTABLE, Kind.UNREADABLE, Kind.UNMEASURED)
KINDS = [kind for kind in GRAVITY if kind not in WITHOUT_TRACE]
"""All kinds that a heartbeat can show. The others are failures of a session and of a whole shard."""

VERDICTS = {verdict.value for verdict in Verdict}


class Row(NamedTuple):
    """A row of Jaeger's page for a trace."""

    name: str
    node: str
    """What the page shows behind the arrow."""
    is_red: bool


def judged(kind: Kind, number: int) -> list[Closed]:
    """Return the results of a heartbeat that fails in this way, in the order in which the real ledger reports
    them.
    """
    rig = Rig(outsiders=(OUTSIDER,), sent=100 * number)
    match kind:
        case Kind.REJECTED:
            beat = rig.send(answered=False)
            rig.until(0.02)
            rig.observe(Refused(beat.id, rig.now, "HTTP 403"))
        case Kind.UNACKED:
            rig.store = rig.replay = None
            beat = unanswered(rig)
        case Kind.LOST | Kind.STALE:  # it arrives everywhere, and only the look-ups show the failure
            rig.store, rig.replay = False, kind is Kind.STALE
            beat = sample(rig)
            rig.until(4)
            rig.store = kind is Kind.STALE
        case Kind.REORDERED:
            beat = rig.send()
            rig.until(1)
            rig.receive(rig.send(), FAR)
            rig.receive(beat, SENDER, FAR)
        case _:
            rig.replay = kind is not Kind.UNREPLAYED
            beat = rig.send(answered=False)
            rig.until(0.01)
            rig.ack(beat)
            rig.until(0.02)
            arrive(rig, kind, beat)
    rig.until(PATIENCE + 5)
    return rig.records(beat)


def arrive(rig: Rig, kind: Kind, beat) -> None:
    rig.receive(beat, SENDER)
    match kind:
        case Kind.LATE:
            rig.until(7)
            rig.receive(beat, FAR)
        case Kind.MISDELIVERED:
            rig.receive(beat, OUTSIDER, FAR)
        case Kind.CORRUPTED:
            rig.receive(beat, FAR, intact=False)
        case Kind.DUPLICATED:
            rig.receive(beat, FAR, FAR)


def export(journal: Path, jaeger: Jaeger, *flags: str) -> None:
    words = ["--journal", journal, "--endpoint", jaeger.otlp_url, "--successes", "1", "--until-drained"]
    done = subprocess.run(
        [sys.executable, "-m", "canary.outputs.traces.exporter", *words, *flags],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=HANG_S,
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.fixture(scope="module")
def failures(jaeger, tmp_path_factory: pytest.TempPathFactory) -> dict[Kind, list[Closed]]:
    return exported_failures(jaeger, tmp_path_factory.mktemp("rows") / "journal.sqlite")


def exported_failures(jaeger: Jaeger, path: Path) -> dict[Kind, list[Closed]]:
    """Export a heartbeat of each kind of failure, and return their results."""
    found = {kind: judged(kind, number) for number, kind in enumerate(KINDS)}
    with open_journal(path, FLEET, time.time() - 60) as journal:
        for results in found.values():
            journal.append(results)
    export(path, jaeger)
    return found


def whole_trace(jaeger: Jaeger, results: list[Closed]) -> dict:
    """Return the trace when Jaeger has all its spans, which it takes in over some time."""
    author = Author(FLEET)
    spans = spans_of(results[0], author)
    for before, after in pairwise(results):
        spans += spans_since(after, before, author)

    def trace() -> dict | None:
        found = jaeger.trace(results[0].heartbeat.trace_id)
        return found if found and len(found["spans"]) == len(spans) else None

    return wait_until(trace, HANG_S)


def rows(trace: dict) -> list[Row]:
    """Return the rows as Jaeger's pages order them: below their parent, by start (`getTraceSpanIdsAsTree` in
    jaeger-ui).
    """
    below: dict[str, list[dict]] = {}
    for span in trace["spans"]:
        below.setdefault(span["references"][0]["spanID"] if span["references"] else "", []).append(span)

    def walk(parent: str) -> list[Row]:
        found = []
        for span in sorted(below.get(parent, ()), key=lambda span: span["startTime"]):
            tags = {tag["key"]: tag["value"] for tag in span["tags"]}
            has_arrow = tags["span.kind"] == "client" and span["spanID"] not in below
            node = tags.get("peer.service", "") if has_arrow else ""
            found += [Row(span["operationName"], node, tags.get("error", False)), *walk(span["spanID"])]
        return found

    return walk("")


RED = {
    Kind.LOST: [("send (lost)", "node-1")],
    Kind.UNDELIVERED: [("receive", "node-2")],
    Kind.UNREPLAYED: [("receive", "node-2"), ("audit replayed", "node-2")],
    Kind.LATE: [("heartbeat (late)", ""), ("receive (late)", "node-2"), ("receive", "node-2")],
    Kind.MISDELIVERED: [("leak", "")],
    Kind.CORRUPTED: [("receive", "node-2")],
    Kind.REJECTED: [("send", ""), ("receive", "node-1"), ("receive", "node-2")],
    Kind.UNACKED: [("send", ""), ("receive", "node-1"), ("receive", "node-2")],
    Kind.STALE: [("audit stored", "node-1")],
    Kind.REORDERED: [("receive", "node-2")],
    Kind.DUPLICATED: [("receive (delivered, duplicated)", "node-2")],
}
"""The red rows below the first one, with their nodes."""


@pytest.mark.parametrize("kind", KINDS)
def test_the_first_row_of_a_failed_heartbeat_is_red_and_a_further_one_shows_the_node(kind, jaeger, failures):
    trace = whole_trace(jaeger, failures[kind])
    assert [span["warnings"] for span in trace["spans"] if span["warnings"]] == []
    shown = rows(trace)
    has_second_root = len(failures[kind]) > 1 and kind is not Kind.LATE
    assert shown[0] == Row(f"heartbeat ({kind.value})" if has_second_root else "heartbeat", "", True)
    names = [row.name for row in shown if not row.name.endswith("(late)")]
    assert names[names.index("heartbeat") + 1] == "send"
    assert [(row.name, row.node) for row in shown[1:] if row.is_red] == RED[kind]
    for _ in range(RELOADS):
        assert rows(jaeger.trace(trace["traceID"])) == shown
    name = f"heartbeat ({kind.value})" if len(failures[kind]) > 1 else "heartbeat"
    (latest,) = (span for span in trace["spans"] if span["operationName"] == name)
    tags = {tag["key"]: tag["value"] for tag in latest["tags"]}
    assert (tags["canary.kind"], tags["canary.failed"]) == (kind.value, True)
    assert tags["canary.verdict"] == (kind.value if kind.value in VERDICTS else "delivered")


SHOWN = """[...document.querySelectorAll(".span-row")].map(row => [
    row.querySelector(".endpoint-name").innerText,
    (row.querySelector(".SpanBarRow--rpcColorMarker")?.parentElement.innerText ?? "").trim(),
    row.querySelector(".SpanBarRow--errorIcon") !== null,
])"""
"""JavaScript that returns the rows of Jaeger's page for a trace, each as a list of the fields of `Row`."""


@pytest.mark.long
def test_the_web_page_of_a_trace_has_the_rows_that_the_other_tests_expect(
    jaeger_with_pages, chromium, tmp_path
):
    jaeger = jaeger_with_pages
    for kind, results in exported_failures(jaeger, tmp_path / "journal.sqlite").items():
        trace = whole_trace(jaeger, results)
        open_page(chromium, f"{jaeger.query_url}/trace/{trace['traceID']}", ".span-row", height=2000)
        assert chromium.evaluate(SHOWN) == [list(row) for row in rows(trace)], kind


CUT_NAMES = """[...document.querySelectorAll(".span-row")].filter(row =>
    row.querySelector(".endpoint-name").getBoundingClientRect().left + 50
    > row.querySelector(".span-name-column").getBoundingClientRect().right
).map(row => row.innerText)"""
"""JavaScript that returns the rows with less room for the span's name than `receive` needs."""


@pytest.mark.long
def test_long_pod_names_leave_room_for_the_names_of_the_spans(jaeger_with_pages, chromium, tmp_path):
    pod = "chat-gateway-7d9f8b6c5d-x2k4p"
    result = judged(Kind.UNDELIVERED, 50)[0]
    routes = tuple(replace(route, labels=labels(pod, sender_node=pod)) for route in result.settled)
    looks = tuple(replace(look, node=pod) for look in result.looks)
    result = replace(result, node=pod, settled=routes, looks=looks)
    with open_journal(tmp_path / "journal.sqlite", FLEET, time.time() - 60) as journal:
        journal.append([result])
    export(tmp_path / "journal.sqlite", jaeger_with_pages, "--short-names")
    trace = whole_trace(jaeger_with_pages, [result])
    open_page(chromium, f"{jaeger_with_pages.query_url}/trace/{trace['traceID']}", ".span-row")
    chromium.picture(tmp_path / "page.png", whole=False)
    assert {"send", "receive", "audit stored"} <= {name for name, _, _ in chromium.evaluate(SHOWN)}
    assert chromium.evaluate(CUT_NAMES) == []


@pytest.mark.parametrize("kind", KINDS)
def test_the_search_of_a_runbook_finds_its_kind_of_failure(kind, jaeger, failures):
    [(key, value)] = re.findall(
        r"the tag `(\S+)=(\S+)`", (ROOT / f"docs/runbooks/{kind.value}.md").read_text()
    )
    trace = whole_trace(jaeger, failures[kind])
    service = trace["processes"]["p1"]["serviceName"]
    found = jaeger.wait_traces(service, tags=json.dumps({key: value, "canary.fleet": FLEET}), limit="1000")
    assert trace["traceID"] in {one["traceID"] for one in found}
    assert all(any(row.is_red for row in rows(one)) for one in found)


@pytest.mark.parametrize("verdict", [Verdict.DELIVERED, Verdict.UNDELIVERED])
def test_the_spans_of_two_agents_are_one_trace_without_warnings(verdict, jaeger, tmp_path):
    """The agent that sent the heartbeat exports the root span, which lacks the failures that only the other
    agent detected.
    """
    is_missing = verdict is Verdict.UNDELIVERED
    beat = heartbeat(700 + is_missing)
    there = settled(beat, FAR_AWAY, verdict, None if is_missing else 0.004)
    there = replace(there, labels=labels("us-east-2", receiver_region="singapore"))
    records = [closed(beat, settled(beat)), replace(closed(beat, there), remote=True)]
    offset_s = time.time() - 200
    for number, record in enumerate(records):
        with open_journal(tmp_path / f"{number}.sqlite", FLEET, offset_s) as journal:
            journal.append([record])
        export(tmp_path / f"{number}.sqlite", jaeger)
    wait_until(lambda: len((jaeger.trace(beat.trace_id) or {"spans": []})["spans"]) == 4 + is_missing)
    trace = jaeger.trace(beat.trace_id)
    assert [span["warnings"] for span in trace["spans"] if span["warnings"]] == []
    seen_here = [
        Row("heartbeat", "", False),
        Row("send", "us-east-1", False),
        Row("receive", "us-east-1", False),
    ]
    seen_there = [Row("receive", "us-east-2", is_missing)]
    if is_missing:
        assert rows(trace) == [Row("heartbeat (undelivered)", "", True), *seen_there, *seen_here]
    else:
        assert rows(trace)[:2] == seen_here[:2]
        assert set(rows(trace)[2:]) == {seen_here[2], *seen_there}


HEARTBEAT_ATTRIBUTES = """
canary.answer canary.asker canary.build canary.channel canary.failed canary.flags canary.fleet canary.found
canary.heartbeat canary.kind canary.latency_s canary.live canary.node canary.oracle canary.reach
canary.reason canary.region canary.replayed canary.route.receiver canary.route.receiver.build
canary.route.receiver.node canary.route.receiver.region canary.route.same_node canary.route.same_region
canary.route.sender canary.route.sender.build canary.route.sender.node canary.route.sender.region
canary.send_lag_s canary.sequence canary.session canary.shard canary.size canary.stamp canary.stored
canary.text canary.upgrades canary.verdict error.type messaging.client.id messaging.destination.name
messaging.message.id messaging.operation.name messaging.operation.type messaging.system service.instance.id
service.namespace service.version
"""


def test_a_search_finds_every_attribute_of_a_heartbeat(jaeger, tmp_path):
    """Also those of the resource."""
    path, offset_s = tmp_path / "journal.sqlite", time.time() - 200
    record = complete_record()
    late = settled(heartbeat(), FAR_AWAY, Verdict.LATE, 8.0, upgrades=Verdict.UNDELIVERED)
    late = replace(late, flags=frozenset({Flag.DUPLICATED}))
    record = replace(record, settled=(record.settled[0], late))
    with open_journal(path, "searched", offset_s, agent="laptop", version="1.0") as journal:
        journal.append([record])
    export(path, jaeger)
    trace = whole_trace(jaeger, [record])
    missing = set(HEARTBEAT_ATTRIBUTES.split())
    for span in trace["spans"]:
        process = trace["processes"][span["processID"]]
        for tag in [*process["tags"], *span["tags"]]:
            if tag["key"] in missing:
                query = json.dumps({tag["key"]: as_text(tag["value"])})
                found = jaeger.wait_traces(process["serviceName"], tags=query, limit="1000")
                assert trace["traceID"] in {one["traceID"] for one in found}, query
                missing.remove(tag["key"])
    assert missing == set()


def as_text(value: object) -> str:
    """Return a value as Jaeger compares it with the text of a search."""
    if isinstance(value, float):
        return f"{Decimal(repr(value)):f}"
    return value if isinstance(value, str) else json.dumps(value)
