"""Reloads and stops real agents with all functions, while the nodes of a faulty build restart without a
pause.

The agent must show no bug. A race between a signal and the end of a session is rare, so this takes many
attempts. The variable CANARY_ENDURANCE has the numbers of restarts, reloads and stops. `make endurance` sets
it to `100,50,20`.
"""

import json
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from threading import Event

import pytest

from canary.drivers.plugins import Drivers
from tests.support.proving import (
    HANG_S,
    ROOT,
    Cluster,
    Running,
    canary_running,
    check_said,
    cluster_running,
    wait_until,
)

pytestmark = pytest.mark.e2e

NET = 162
LISTENER = f"127.{NET + 1}.0.200:9465"
BUILD = "local-fanout"
RESTARTS, RELOADS, STOPS = map(int, os.environ.get("CANARY_ENDURANCE", "6,3,2").split(","))
FUNCTIONS = list(Drivers()["stream"].functions)
DEADLINE_S = 2
"""Of each probe. Most probes wait so long under this build, and are then cancelled."""


def config_with_all_functions(cluster: Cluster) -> Path:
    path = cluster.config(
        "[probes]",
        f'listen = "{LISTENER}"',
        f'url = "http://{LISTENER}"',
        *(f'{name} = {{ period = "8s", deadline = "{DEADLINE_S}s" }}' for name in FUNCTIONS),
    )
    shard = "[shards.us-east]\n"
    path.write_text(path.read_text().replace(shard, f"{shard}functions = {json.dumps(FUNCTIONS)}\n"))
    return path


class NodeRestarts:
    """Restarts one node after the other, in a thread, during a `with` block."""

    def __init__(self, cluster: Cluster) -> None:
        self.count = 0
        self._state = cluster.state
        self._block_ended = Event()
        self._thread = ThreadPoolExecutor(1)

    def __enter__(self) -> NodeRestarts:
        self._deploys = self._thread.submit(self._keep_deploying)
        return self

    def __exit__(self, *_: object) -> None:
        self._block_ended.set()
        self._thread.shutdown()
        self._deploys.result()

    def wait_for(self, count: int) -> None:
        """Wait until there have been so many restarts, or a deploy has failed."""
        wait_until(lambda: self.count >= count or self._deploys.done(), count * HANG_S)

    def _keep_deploying(self) -> None:
        command = [sys.executable, "-m", "cluster", "deploy", "--build", BUILD, "--pause", "0s"]
        command += ["--state", self._state, "--json"]
        while not self._block_ended.is_set():
            done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, timeout=HANG_S)
            steps = [json.loads(line)["event"] for line in done.stdout.splitlines()]
            assert (done.returncode, "healthy" in steps) == (0, True), done.stdout + done.stderr
            self.count += steps.count("healthy")


def wait_for_probes(agent: Running, random: Random) -> None:
    """Wait for the result of a probe, and then for a random time, so that the signals hit every phase of the
    next probes.
    """
    since_wall = time.time()
    agent.wait_event("probed", lambda event: event["wall"] > since_wall)
    time.sleep(random.uniform(0, DEADLINE_S))


def probed_functions(agent: Running) -> set[str]:
    return {event["function"] for event in agent.events("probed")}


def wait_for_most_functions(agent: Running, earlier: set[str]) -> None:
    """Wait until most functions have a result, from this agent or from the `earlier` ones."""
    wait_until(lambda: len(earlier | probed_functions(agent)) > len(FUNCTIONS) / 2)


def reload(agent: Running) -> None:
    def reloads_so_far() -> int:
        errors = agent.err.read_text()
        assert agent.process.poll() is None, errors
        return errors.count("the configuration was read again")

    before = reloads_so_far()
    agent.process.send_signal(signal.SIGHUP)
    wait_until(lambda: reloads_so_far() > before)


def test_agents_show_no_bug_through_restarts_of_nodes_reloads_and_stops(tmp_path):
    random = Random(0)
    probed: set[str] = set()
    options = ("--regions", "us-east", "--build", BUILD, "--webhook", f"http://{LISTENER}/")
    with cluster_running(tmp_path / "cluster", NET, *options) as cluster, NodeRestarts(cluster) as restarts:
        words = (
            "run",
            "--json",
            "--config",
            config_with_all_functions(cluster),
            "--journal",
            tmp_path / "journal",
        )
        for number in range(STOPS):
            with canary_running(*words, out=tmp_path / f"agent-{number}.jsonl") as agent:
                for _ in range(RELOADS)[number::STOPS]:
                    wait_for_probes(agent, random)
                    reload(agent)
                wait_for_probes(agent, random)
                if number == STOPS - 1:
                    restarts.wait_for(RESTARTS)
                    wait_for_most_functions(agent, probed)
                if (
                    number % 4 != 0
                ):  # a second signal cancels all tasks at once, and saves the wait for the last verdicts
                    agent.process.send_signal(signal.SIGINT)
                assert agent.end(signal.SIGTERM) == 0
            check_said(agent.err.read_text(), cluster.secret)
            assert [event for event in agent.events() if event.get("bug")] == []
            probed |= probed_functions(agent)
    print(f"\n{restarts.count} restarts, {RELOADS} reloads, {STOPS} stops; results of {sorted(probed)}")
    assert len(probed) > len(FUNCTIONS) / 2
