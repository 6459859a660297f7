"""One slow node of a real cluster: each surface has a plain client's latency, and Jaeger finds the traces."""

import json
import signal
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from statistics import median
from typing import NamedTuple
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from canary.events import Closed
from canary.journal import follow
from canary.judge.failures import failures
from tests.e2e.jaeger_spans import critical_child, spans_of
from tests.e2e.plain_client import REGION, Latencies, plain_latencies
from tests.support.ports import free_port
from tests.support.proving import Json, canary, canary_running, cluster_running

pytestmark = [pytest.mark.e2e, pytest.mark.long]

NET = 184
SLOW_NODE = "us-east-3"
TOLERATED_S = 0.5


class Slowdown(NamedTuple):
    plain: Latencies
    status: Json
    report: Json
    heartbeats: list[Closed]


@pytest.fixture(scope="module", params=[True, False], ids=["with the servers' spans", "without them"])
def slowdown(request, jaeger, tmp_path_factory) -> Iterator[Slowdown]:
    place: Path = tmp_path_factory.mktemp("slowdown")
    journal, address = place / "canary.sqlite", f"127.0.0.1:{free_port()}"
    otlp = ["--otlp", jaeger.otlp_url] if request.param else []
    with cluster_running(place / "cluster", NET, "--regions", REGION, "--nodes", 3, *otlp) as cluster:
        config = cluster.config("[traces]", f'endpoint = "{jaeger.otlp_url}"')
        words = ["run", "--json", "--config", config, "--journal", journal, "--listen", address]
        with canary_running(*words, out=place / "agent.jsonl") as agent:
            agent.wait_event("closed", lambda event: event["heartbeat"]["seq"] >= 15, within_s=120)
            cluster.order("deploy", "--build", "slow", "--node", SLOW_NODE)
            agent.wait_event("incident", within_s=120)
            urls = {name: node["url"] for name, node in cluster.nodes(REGION).items()}
            latencies = plain_latencies(cluster, urls, rounds=3)
            status = httpx.get(f"http://{address}/api/status").json()
            agent.end(signal.SIGTERM)
    report = canary("report", "--journal", journal, "--json").json
    with follow(journal) as follower:
        yield Slowdown(latencies, status, report, [*follower.heartbeats_between(0.0, time.time())])


def found(jaeger, slowdown: Slowdown, tags: Mapping[str, str]) -> dict[str, Json]:
    """Return the heartbeats that the incident's link finds, or else the failed ones with these tags."""
    query = dict(parse_qsl(urlsplit(slowdown.report["search_url"]).query))
    query["limit"] = "1000"
    if tags:
        query["tags"] = json.dumps({"canary.failed": "true", **tags})
    own = {closed.heartbeat.trace_id for closed in slowdown.heartbeats}
    return {one["traceID"]: one for one in jaeger.wait_traces(**query) if one["traceID"] in own}


def test_each_matrix_marks_the_slow_paths_and_has_their_latency(slowdown):
    medians = {path: median(latencies) for path, latencies in slowdown.plain.items()}
    slow = {path: latency_s for path, latency_s in medians.items() if latency_s > TOLERATED_S}
    assert len(slow) == 5
    for cells in (slowdown.status["cells"], slowdown.report["cells"]):
        shown = {
            (one["sender_node"], one["receiver_node"]): one["latency_s"] for one in cells if one["is_slow"]
        }
        print(f"\nplain client {slow}\ncanary {shown}")
        assert shown == pytest.approx(slow, rel=0.2)


def test_the_alert_has_the_latency_of_the_slow_messages(slowdown):
    slow = [one for latencies in slowdown.plain.values() for one in latencies if one > TOLERATED_S]
    rows = slowdown.status["incidents"][0]["measured"][0]["recent"]
    (row,) = [row for row in rows if row["activity"] == "receive"]
    assert (row["state"], row["latency_s"]) == ("slow", pytest.approx(median(slow), rel=0.2))


@pytest.mark.parametrize(
    "tags",
    [{}, {"canary.slow": "true"}, {"canary.node": SLOW_NODE}, {"canary.build": "slow"}],
    ids=lambda tags: "".join(tags) or "link",
)
def test_a_search_finds_the_slow_traces_and_no_healthy_one(jaeger, slowdown, tags):
    def took_s(closed: Closed) -> float:
        return max(one.latency_s or 0.0 for one in closed.settled if one.verdict.value == "delivered")

    arrived = [
        one for one in slowdown.heartbeats if any(to.verdict.value == "delivered" for to in one.settled)
    ]
    since_wall = 0.0 if tags else slowdown.report["incident"]["opened_wall"]  # no export waits for an alert
    slow = {one.heartbeat.trace_id for one in arrived if took_s(one) >= 1.5 and one.at > since_wall}
    healthy = {one.heartbeat.trace_id for one in arrived if took_s(one) < TOLERATED_S and not failures(one)}
    traces = found(jaeger, slowdown, tags).keys()
    print(f"\n{tags}: {len(slow & traces)} of {len(slow)} slow, {len(healthy & traces)} healthy")
    assert len(slow & traces) >= 0.95 * len(slow) > 0
    assert not healthy & traces


def test_a_slow_trace_has_one_red_root_and_a_slow_receive_on_its_critical_path(jaeger, slowdown):
    traces = [spans_of(trace) for trace in found(jaeger, slowdown, {"canary.slow": "true"}).values()]
    longest = []
    for spans in traces:
        (root,) = [span for span in spans if span.parent is None]
        assert root.failed
        longest.append(critical_child(spans, root).name)
    print(f"\n`receive` has most of the critical path in {longest.count('receive')} of {len(traces)} traces")
    assert longest.count("receive") >= 0.95 * len(traces) > 0
