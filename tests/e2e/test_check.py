"""Tests `canary check` on a cluster like that of the demonstration: two distant regions with three nodes
each.
"""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from canary.events import Kind
from canary.outputs.briefing import symptom_text
from tests.outputs.collector import Collector
from tests.support.proving import Cluster, canary, cluster_running, wait_until
from tests.support.terminal import terminal

pytestmark = pytest.mark.e2e

NET = 88
DEADLINE_S = 100.0
"""A deadline of heartbeats that is reached only by a check which waits for it without need."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("check") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east,singapore", "--nodes", 3) as cluster:
        yield cluster


def test_a_healthy_cluster_is_checked_on_every_route_without_waiting_for_the_deadline(cluster):
    config = cluster.config("[heartbeat]", f'deadline = "{DEADLINE_S:g}s"')
    done = canary("check", "--json", "--config", config, secret=cluster.secret)
    assert done.code == 0, done.stdout + done.stderr
    assert done.json["heartbeats"] == done.json["delivered"] == 2 * 36
    assert done.json["took_s"] < DEADLINE_S, "the check waited although all heartbeats had arrived"
    print(f"check: {done.took_s:.1f} s")


def test_a_check_can_be_limited_to_one_region_and_one_shard(cluster):
    done = canary("check", "us-east", "--shard", "us-east", "--json", "--config", cluster.config())
    assert done.code == 0, done.stdout + done.stderr
    assert done.json["heartbeats"] == 2 * 9


def test_a_check_of_a_faulty_build_fails_and_names_kind_and_scope(cluster):
    cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
    done = canary("check", "--json", "--config", cluster.config(), secret=cluster.secret)
    assert done.code == 1, done.stdout + done.stderr
    assert done.json["health"] == "failing"
    assert done.json["diagnosis"].startswith("us-east: 67% of messages do not arrive.")
    assert "build local-fanout" in done.json["diagnosis"]
    assert "us-east-3 to clients of other nodes" in done.json["diagnosis"]
    failing = [cell for cell in done.json["cells"] if cell["delivered"] < cell["heartbeats"]]
    assert {cell["shard"] for cell in failing} == {"us-east"}
    assert all(cell["sender_node"] != cell["receiver_node"] for cell in failing)


@pytest.fixture
def broken(cluster):
    """Deploy a faulty build to one region."""
    cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")


def traced(cluster, endpoint: str) -> Path:
    return cluster.config(
        "[traces]", f'endpoint = "{endpoint}"', 'view = "http://jaeger.example/trace/{trace_id}"'
    )


CHECK_US_EAST = ("check", "us-east", "--shard", "us-east")


def test_a_failed_check_links_to_traces_that_are_in_the_collector(cluster, broken, tmp_path):
    """Every failed heartbeat is exported before the check ends, and no file is left."""
    with Collector() as collector:
        config = traced(cluster, collector.endpoint)
        done = canary(*CHECK_US_EAST, "--json", "--config", config, TMPDIR=str(tmp_path))
        spans = list(collector.spans)
    assert done.code == 1, done.stdout + done.stderr
    roots = {span.trace_id for span in spans if span.name == "heartbeat" and span.failed}
    assert len(roots) == 6
    for example in done.json["examples"]:
        assert example["trace_id"] in roots
        assert example["url"] == f"http://jaeger.example/trace/{example['trace_id']}"
    assert done.json["next_step"].endswith(f"Open its trace: {done.json['examples'][0]['url']}")
    assert list(tmp_path.iterdir()) == []


def test_a_failed_check_without_a_collector_keeps_its_journal_and_prints_the_command_for_it(
    cluster, broken, tmp_path
):
    """The printed command must show the failed heartbeat."""
    config = traced(cluster, "http://127.0.0.1:1")
    done = canary(*CHECK_US_EAST, "--quiet", "--config", config, TMPDIR=str(tmp_path))
    assert done.code == 1, done.stdout + done.stderr
    assert "the collector at http://127.0.0.1:1 does not accept traces" in done.stderr
    step = next(line for line in done.stdout.splitlines() if "its trace" in line)
    _, found, command = step.partition("See its trace: canary ")
    assert found
    assert "UNDELIVERED" in canary(*shlex.split(command)).stdout


def test_a_failed_check_with_a_named_journal_keeps_it_and_still_links_to_the_trace(cluster, broken, tmp_path):
    with Collector() as collector:
        words = ["--journal", tmp_path / "kept.sqlite", "--config", traced(cluster, collector.endpoint)]
        done = canary(*CHECK_US_EAST, *words)
    assert done.code == 1
    assert "Open its trace: http://jaeger.example/trace/" in done.stdout
    assert "UNDELIVERED" in canary("trace", "--last-failed", "--journal", tmp_path / "kept.sqlite").stdout


def test_the_traces_of_a_failed_check_are_in_the_real_jaeger(cluster, broken, jaeger):
    done = canary(*CHECK_US_EAST, "--json", "--config", traced(cluster, jaeger.otlp_url))
    example = done.json["examples"][0]
    (trace,) = jaeger.wait_traces(
        "canary-us-east", tags=json.dumps({"canary.heartbeat": example["heartbeat"]})
    )
    assert trace["traceID"] == example["trace_id"]


@pytest.mark.parametrize(
    ("build", "kind"),
    [
        ("twice", "DUPLICATED"),
        ("altered", "CORRUPTED"),
        ("leak", "MISDELIVERED"),
        ("unstored", "LOST"),
        ("unreplayed", "UNREPLAYED"),
        ("lagging-replica", "STALE"),
    ],
)
def test_a_check_detects_faults_although_every_heartbeat_arrives_in_time(cluster, build, kind):
    """The faults show in duplicates, in changed texts, at clients outside the channel, in the store and in
    the replay.
    """
    cluster.order("deploy", "--build", build, "--region", "us-east", "--pause", "0s")
    done = canary("check", "us-east", "--shard", "us-east", "--json", "--config", cluster.config())
    assert done.code == 1, done.stdout + done.stderr
    assert symptom_text(Kind[kind]) in done.json["diagnosis"]


def test_an_interrupted_check_names_the_trace_of_a_failure(cluster, broken, tmp_path):
    words = [*CHECK_US_EAST, "--heartbeats", 1000, "--config", cluster.config()]
    with terminal(*words, TMPDIR=str(tmp_path)) as shown:
        wait_until(lambda: "✕ 0%" in shown.text)
        shown.press_ctrl_c()
        assert shown.wait_ended() == 130
        named = r"canary (trace \S+ --journal \S+\.sqlite)"
        command = wait_until(lambda: re.search(named, shown.text))[1]
    assert "UNDELIVERED" in canary(*shlex.split(command)).stdout
