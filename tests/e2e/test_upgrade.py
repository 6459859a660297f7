"""Runs an agent of a released version beside one of today, and then replaces it by today's on the same
journal.
"""

import io
import shutil
import signal
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.proving import (
    CANARY,
    ROOT,
    Cluster,
    Json,
    Running,
    canary,
    canary_running,
    cluster_running,
    wait_until,
)

pytestmark = [pytest.mark.e2e, pytest.mark.quiet]

RELEASED = "5c23049"
"""The commit of the released version. It knows no senders in other agents, and sends no reports for them."""
NET = 190
REGIONS = ("us-east", "singapore")
HEARTBEATS = 10
"""Each agent must judge so many heartbeats of a sender before the next step."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("upgrade") / "cluster"
    with cluster_running(place, NET, "--regions", ",".join(REGIONS), "--nodes", 2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with the package `canary` of the released version."""
    if shutil.which("git") is None:
        pytest.skip("git is not installed")
    archive = subprocess.run(["git", "archive", RELEASED, "canary"], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"this clone has no commit {RELEASED}; `git fetch --unshallow` gets the whole history")
    folder = tmp_path_factory.mktemp("released")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    return folder


def test_agents_can_be_upgraded_one_after_the_other_even_in_an_incident(cluster, released, tmp_path):
    config = cluster.config("[detection]", 'resolve_hold = "5s"')
    journals = {region: tmp_path / f"{region}.sqlite" for region in REGIONS}

    def run(region: str, out: str, program: tuple[object, ...] = (CANARY,), cwd: Path = ROOT) -> Running:
        words = ["run", "--json", "--region", region, "--config", config, "--journal", journals[region]]
        return stack.enter_context(canary_running(*words, out=tmp_path / out, program=program, cwd=cwd))

    with ExitStack() as stack:
        # `python -m` prefers the package in the current folder to the installed one.
        old = run("us-east", "old.jsonl", (sys.executable, "-m", "canary"), released)
        new = run("singapore", "new.jsonl")
        wait_until(
            lambda: min(delivered(old, "us-east"), *(delivered(new, one) for one in REGIONS)) >= HEARTBEATS
        )
        assert judged(old) == {("us-east", "us-east")}
        assert judged(new) == {("us-east", "singapore"), ("singapore", "singapore")}
        assert [agent.events("alarm") for agent in (old, new)] == [[], []]

        cluster.order("deploy", "--build", "local-fanout", "--node", "us-east-2")
        for agent in (old, new):
            page = agent.wait_event("alarm", lambda event: event["tier"] == "page")
            assert (page["shard"], page["kind"]) == ("us-east", "undelivered")
        assert old.end(signal.SIGTERM) == 0

        upgraded = run("us-east", "upgraded.jsonl")
        wait_until(lambda: judged(upgraded) == {("us-east", "us-east"), ("singapore", "us-east")})
        cluster.order("rollback")
        for agent in (upgraded, new):
            agent.wait_event("incident", lambda event: event["change"] == "resolved")
        assert incidents(upgraded) == incidents(old)
        assert len(incidents(new)) == 1
    (merged,) = canary(
        "incidents", "--json", *(word for one in journals.values() for word in ("--journal", one))
    ).json
    assert merged["resolved_wall"] is not None
    assert merged["shards"] == ["us-east"]


def delivered(agent: Running, region: str) -> int:
    """Return how many heartbeats from the senders of a region were delivered to all canaries of this
    agent.
    """
    found = [
        event["settled"]
        for event in agent.events("closed")
        if region_of(event["heartbeat"]["sender"]) == region
    ]
    return sum({one["verdict"] for one in settled} == {"delivered"} for settled in found)


def judged(agent: Running) -> set[tuple[str, str]]:
    """Return the regions of the sender and of the receiver, for all deliveries that the agent judged."""
    routes: list[Json] = [event["route"] for event in agent.events("settled")]
    return {(region_of(route["sender"]), region_of(route["receiver"])) for route in routes}


def region_of(name: str) -> str:
    """Return the region of a canary such as `us-east-at-singapore-1`."""
    return name.partition("-at-")[0]


def incidents(agent: Running) -> set[str]:
    return {event["incident"]["id"] for event in agent.events("incident")}
