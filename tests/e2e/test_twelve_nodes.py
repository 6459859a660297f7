"""Three faulty builds and a restart among twelve nodes, as the real Prometheus and Jaeger show them."""

import json
import signal
import time
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple
from urllib.parse import parse_qsl, urlsplit

import pytest

from canary.config import Traces
from canary.events import FAILED, Closed, Incident
from canary.journal import follow
from canary.outputs.traces.links import jaeger_links
from tests.e2e.plain_client import REGION, Latencies, plain_latencies
from tests.e2e.prometheus_server import Prometheus, prometheus
from tests.monitoring.promql import panels, queries
from tests.support.ports import free_port
from tests.support.proving import Json, canary_running, cluster_running, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]

NET = 188
LOSSY, RESTARTED = "us-east-1", "us-east-7"
BUILDS = {LOSSY: "deaf", "us-east-2": "slow", "us-east-3": "late-8s"}
WINDOW_S = 60.0
"""That of the dashboard's rates."""


class Fault(NamedTuple):
    tables: dict[str, list[Json]]
    """The rows of the dashboard's tables during the fault, the highest value first."""
    page: Incident
    ended_wall: float
    plain: Latencies


class Played(NamedTuple):
    faults: dict[str, Fault]
    heartbeats: list[Closed]


def rows_of(server: Prometheus, panel: Json) -> list[Json]:
    rows = [one["metric"] | {"value": float(one["value"][1])} for one in server.ask(queries(panel)[0])]
    return sorted(rows, key=lambda row: -row["value"])


@pytest.fixture(scope="module")
def played(jaeger, tmp_path_factory) -> Iterator[Played]:
    place, port, faults = tmp_path_factory.mktemp("twelve"), free_port(), {}
    journal = place / "canary.sqlite"

    def open_incidents() -> list[Incident]:
        with follow(journal) as follower:
            return follower.incidents(open_only=True)

    with cluster_running(place / "cluster", NET, "--regions", REGION, "--nodes", 12) as cluster:
        keys = "[traces]", f'endpoint = "{jaeger.otlp_url}"', "[detection]", 'resolve_hold = "5s"'
        keys += "[heartbeat]", 'period = "3s"'
        urls = {node: cluster.nodes(REGION)[node]["url"] for node in BUILDS}
        words = "--config", cluster.config(*keys), "--journal", journal, "--listen", f"127.0.0.1:{port}"
        with (
            canary_running("run", *words, out=place / "agent.log") as agent,
            prometheus(place / "prometheus", [port], native=False) as server,
        ):
            wait_until(lambda: server.ask("min(canary_heartbeats_sent_total) > 14"), 180.0)
            for node, build in BUILDS.items():
                cluster.order("deploy", "--build", build, "--node", node)
                (page,) = wait_until(open_incidents, 120.0)
                cluster.order("deploy", "--build", "good-1", "--node", RESTARTED)
                plain = {} if node == LOSSY else plain_latencies(cluster, urls, rounds=1)
                time.sleep(max(0.0, page.opened_wall + WINDOW_S - time.time()))
                tables = {one["title"]: rows_of(server, one) for one in panels() if one["type"] == "table"}
                cluster.order("deploy", "--build", "good-1", "--node", node)
                faults[node] = Fault(tables, page, time.time(), plain)
                wait_until(lambda: not open_incidents(), 240.0)
            wait_until(lambda: server.ask('canary_journal_waiting{follower="traces"} < 30'), 240.0)
            agent.end(signal.SIGTERM)
    with follow(journal) as follower:
        yield Played(faults, [*follower.heartbeats_between(0.0, time.time())])


@pytest.mark.parametrize("node", BUILDS)
def test_the_dashboard_names_the_node_and_its_build(played, node):
    tables, _, _, plain = played.faults[node]
    worst = tables["Failures by node" if node == LOSSY else "Latency by node"][0]
    end = ("sender", "receiver").index(worst["end"])
    true = 1.0 if node == LOSSY else median(took_s for path, (took_s,) in plain.items() if path[end] == node)
    print(f"\n{worst}, against {true:.2f}\n{tables['What fails']}")
    assert (worst["node"], worst["build"]) == (node, BUILDS[node])
    assert 0.5 <= worst["value"] / true <= 2
    assert [(row["nodes"], row["builds"]) for row in tables["What fails"]] == [(node, BUILDS[node])]


def search_of(page: Incident) -> dict[str, str]:
    return dict(parse_qsl(urlsplit(jaeger_links(page, Traces().view, "test").search).query))


@pytest.mark.parametrize("node", BUILDS)
def test_the_link_of_a_page_finds_its_own_traces(played, jaeger, node):
    _, page, ended_wall, _ = played.faults[node]
    own = {
        closed.heartbeat.trace_id: closed.heartbeat.due_wall
        for closed in played.heartbeats
        for one in closed.settled
        if node in (one.labels.sender.node, one.labels.receiver.node)
        and (one.verdict in FAILED or one.route.receiver in (closed.slower_at or ()))
    }
    since_page = {trace for trace, due_wall in own.items() if page.opened_wall <= due_wall <= ended_wall}
    in_its_time = {trace for trace, due_wall in own.items() if page.onset_wall - 10 <= due_wall <= ended_wall}
    found = {one["traceID"].zfill(32) for one in jaeger.wait_traces(**search_of(page) | {"limit": "5000"})}
    print(f"\n{len(found & since_page)} of {len(since_page)} own traces; {len(found - in_its_time)} others")
    assert len(found & since_page) >= 0.95 * len(since_page) > 0
    assert len(found - in_its_time) <= 0.05 * len(found)


@pytest.mark.parametrize("build", ["good-1", *BUILDS.values()])
def test_only_the_faulty_builds_are_blamed(played, jaeger, build):
    first, *_ = played.faults.values()
    search = search_of(first.page) | {"tags": json.dumps({"canary.blamed.build": build})}
    assert bool(jaeger.traces(**search)) is (build != "good-1")
