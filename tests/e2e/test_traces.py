"""Reads the traces of a rehearsal from a real Jaeger, over its query API."""

import json
import re
import time
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from canary.events import Verdict, trace_id
from canary.journal import follow, open_journal
from canary.judge.failures import failures
from canary.outputs.traces.process import TraceExport, export_rest
from tests.e2e.jaeger_spans import Span, spans_of
from tests.monitoring.promql import DASHBOARD
from tests.outputs.probes import probed, refused
from tests.support.proving import ROOT, canary, wait_until

pytestmark = pytest.mark.e2e

NET = 84
HOW_TO = (ROOT / "docs/howto/traces.md").read_text()
SCENARIO = """\
title = "A short rollout of the faulty build in one region"

[cluster]
regions = ["us-east"]
nodes = 3
build = "good-1"

[[step]]
wait = "3s"
do = "deploy"
build = "local-fanout"
pause = "500ms"

[[step]]
wait = "6s"
do = "end"

[expect]
kind = "undelivered"
"""


@pytest.fixture(scope="module")
def rehearsed(jaeger, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Play a short rehearsal whose nodes and clients export to this Jaeger.

    Return the folder of its files.
    """
    place = tmp_path_factory.mktemp("traces")
    (place / "short.toml").write_text(SCENARIO)
    config = (ROOT / "regions.toml").read_text()
    assert "http://127.0.0.1:4318" in config
    (place / "regions.toml").write_text(config.replace("http://127.0.0.1:4318", jaeger.otlp_url))
    words = ["--config", place / "regions.toml", "--net", NET, "--keep", place / "kept"]
    done = canary("rehearse", place / "short.toml", *words, within_s=120)
    assert done.code == 0, done.stdout + done.stderr
    return place / "kept"


@pytest.fixture(scope="module")
def failed_trace(jaeger, rehearsed) -> list[Span]:
    """Return the spans of a failed heartbeat, found by the verdict in their tags."""
    traces = jaeger.wait_traces("canary-us-east", tags='{"canary.verdict":"undelivered"}', limit="200")
    whole = [spans_of(trace) for trace in traces]
    return next(spans for spans in whole if [span.name for span in spans].count("receive") == 3)


def only_span(spans: list[Span], name: str) -> Span:
    (found,) = [span for span in spans if span.name == name]
    return found


def test_a_failed_heartbeat_is_one_trace_with_a_root_and_a_send_span(failed_trace):
    root, send = only_span(failed_trace, "heartbeat"), only_span(failed_trace, "send")
    assert root.parent is None
    assert root.failed
    assert root.tags["canary.verdict"] == "undelivered"
    assert root.tags["canary.reach"] == pytest.approx(1 / 3)
    assert send.parent == root.id
    assert send.tags["canary.build"] == "local-fanout"
    assert not send.failed


def test_the_spans_of_the_accepting_node_are_children_of_the_send_span(failed_trace):
    """The node's spans are accept, store and fan out. Only the accepting node fans out on this build."""
    send = only_span(failed_trace, "send")
    accept, store, fan_out = (only_span(failed_trace, name) for name in ("accept", "store", "fan out"))
    assert accept.parent == send.id
    assert store.parent == fan_out.parent == accept.id
    for span in (accept, store, fan_out):
        assert span.service == send.tags["canary.node"]
        assert span.tags["chat.node"] == send.tags["canary.node"]
        assert span.tags["chat.build"] == "local-fanout"
    assert send.start_us <= accept.start_us <= store.start_us <= fan_out.start_us
    assert accept.end_us <= send.end_us


def test_each_route_has_a_receive_span_and_the_failed_ones_have_a_reason(failed_trace):
    root = only_span(failed_trace, "heartbeat")
    receives = [span for span in failed_trace if span.name == "receive"]
    (fan_out,) = [span for span in failed_trace if span.name == "fan out"]
    assert {span.parent for span in receives} == {root.id}
    assert {span.linked for span in receives if not span.failed} == {fan_out.id}
    assert {span.tags["canary.route.receiver.node"] for span in receives} == {
        "us-east-1",
        "us-east-2",
        "us-east-3",
    }
    failed = [span for span in receives if span.failed]
    assert len(failed) == 2
    for span in failed:
        assert span.tags["canary.verdict"] == "undelivered"
        assert span.tags["canary.reason"] == "no receipt; stored and replayed"
        assert span.tags["canary.stored"] is True
        assert span.tags["canary.replayed"] is True
        assert span.tags["canary.route.same_node"] is False
        assert span.end_us - root.start_us >= 5_000_000  # the span ends at the deadline or later
    (arrived,) = [span for span in receives if not span.failed]
    assert arrived.tags["canary.verdict"] == "delivered"
    assert arrived.tags["canary.route.same_node"] is True
    assert arrived.start_us <= fan_out.start_us <= arrived.end_us


def test_jaeger_adds_no_clock_skew_warning(jaeger, rehearsed):
    """It does so if a span begins before its parent, or ends after one that lasts longer."""
    traces = jaeger.wait_traces("canary-us-east", 20, limit="200")
    warnings = {
        (span["operationName"], warning)
        for trace in traces
        for span in trace["spans"]
        for warning in span["warnings"] or ()
        if "calculated delta" in warning
    }
    assert warnings == set()


def test_every_node_fans_out_on_a_good_build(jaeger, rehearsed):
    """A failed trace lacks the other two nodes. While a node restarts, a trace can lack that one."""
    traces = jaeger.wait_traces("us-east-1", operation="accept", tags='{"chat.build":"good-1"}', limit="200")
    fanned_out = []
    for spans in map(spans_of, traces):
        fans = [span for span in spans if span.name == "fan out"]
        assert {span.parent for span in fans} == {only_span(spans, "accept").id}
        fanned_out.append({span.tags["chat.node"] for span in fans})
    assert {"us-east-1", "us-east-2", "us-east-3"} in fanned_out


def test_the_dependency_graph_connects_canary_to_the_nodes_and_these_to_each_other(jaeger, rehearsed):
    nodes = ("us-east-1", "us-east-2", "us-east-3")
    wanted = {("canary-us-east", node) for node in nodes}
    wanted |= {(one, other) for one in nodes for other in nodes if one != other}
    asked = {"endTs": round(time.time() * 1000), "lookback": 3_600_000}
    answer = httpx.get(f"{jaeger.query_url}/api/dependencies", params=asked).raise_for_status()
    links = answer.json()["data"]
    assert wanted <= {(link["parent"], link["child"]) for link in links}


def test_jaeger_finds_the_example_traces_of_the_incident(jaeger, rehearsed):
    """`canary incidents` prints links to these traces."""
    journal = rehearsed / "journal.sqlite"
    (incident,) = canary("incidents", "--journal", journal, "--json").json
    output = canary("incidents", "--details", "--journal", journal).stdout
    named = [line.split()[1] for line in output.splitlines() if line.strip().startswith("trace ")]
    assert len(named) == 3
    found = jaeger.wait_traces(
        "canary-us-east", tags=json.dumps({"canary.heartbeat": incident["examples"][0]})
    )
    assert [f"http://127.0.0.1:16686/trace/{trace['traceID']}" for trace in found] == [named[0]]


def test_every_failed_heartbeat_is_in_jaeger(jaeger, rehearsed):
    """Failed heartbeats are exported without sampling."""
    with follow(rehearsed / "journal.sqlite") as follower:
        rows = follower.heartbeats_after(0, 100_000)
    failed = {
        row.closed.heartbeat.trace_id
        for row in rows
        if any(settled.verdict is Verdict.UNDELIVERED for settled in row.closed.settled)
    }
    due = [row.closed.heartbeat.due_wall for row in rows]  # other tests use the same Jaeger before and after
    traces = jaeger.wait_traces(
        "canary-us-east",
        len(failed),
        operation="heartbeat",
        tags='{"canary.verdict":"undelivered"}',
        limit="500",
        start=f"{min(due) * 1e6:.0f}",
        end=f"{(max(due) + 1) * 1e6:.0f}",
    )
    assert {trace["traceID"] for trace in traces} == failed


@pytest.mark.parametrize("search", re.findall(r"\| `(canary\.\w+=[^`]+)` \|", HOW_TO))
def test_a_search_of_the_manual_finds_the_failed_heartbeats_with_its_tags_and_no_other(
    jaeger, rehearsed, search
):
    with follow(rehearsed / "journal.sqlite") as follower:
        heartbeats = [*follower.heartbeats_between(0.0, time.time())]
    failed = {
        one.heartbeat.trace_id: one.heartbeat.id for one in heartbeats if failures(one) or one.slower_at
    }
    tags = dict(tag.split("=") for tag in search.replace("=ID", f"={min(failed.values())}").split())

    def has_tags(span: Span) -> bool:
        return all(str(span.tags.get(key)).lower() == value.lower() for key, value in tags.items())

    traces = jaeger.wait_traces("canary-us-east", limit="2000")
    wanted = {one["traceID"] for one in traces if any(map(has_tags, spans_of(one)))} & failed.keys()
    found = jaeger.wait_traces("canary-us-east", len(wanted), tags=json.dumps(tags), limit="2000")
    assert {one["traceID"] for one in found} & {one.heartbeat.trace_id for one in heartbeats} == wanted
    assert wanted or tags.keys() & {"canary.slow", "canary.size"}, "the rehearsal has all other failures"


def test_the_links_of_the_dashboard_find_the_failed_heartbeats(jaeger, rehearsed):
    """Jaeger's search page passes the query of its address on to the query API."""
    links = re.findall(r'"(\$\{jaeger\}/search\?.*?)"', DASHBOARD.read_text())
    assert len(links) == 2
    now_ms = round(time.time() * 1000)
    values = {
        "jaeger": jaeger.query_url,
        "region:raw": "us-east",
        "__from": now_ms - 3_600_000,
        "__to": now_ms,
    }
    for link in links:
        url = re.sub(r"\$\{(.*?)\}", lambda name: str(values[name[1]]), link)
        query = dict(parse_qsl(urlsplit(url).query, strict_parsing=True))
        for trace in jaeger.wait_traces(query.pop("service"), **query):
            assert any(span.tags.get("canary.failed") for span in spans_of(trace))


async def test_a_round_of_probes_is_one_trace_with_the_failed_step_red(jaeger, tmp_path: Path):
    path, edit = tmp_path / "probes.sqlite", probed()
    with open_journal(path, "demo", time.time() - 120.0) as journal:
        journal.append([edit, refused(probed("attachment"))])
    assert await export_rest(TraceExport(path, jaeger.otlp_url, successes=0.0), pytest.fail)
    trace = wait_until(
        lambda: (found := jaeger.trace(trace_id(edit.id))) and len(found["spans"]) == 5 and found
    )
    names = {span.id: span.name for span in spans_of(trace)}
    assert {span.name: (names.get(span.parent), span.failed) for span in spans_of(trace)} == {
        "round": (None, True),
        "probe edit": ("round", False),
        "step edit": ("probe edit", False),
        "probe attachment": ("round", True),
        "step attachment": ("probe attachment", True),
    }
    assert not any(span["warnings"] for span in trace["spans"])
