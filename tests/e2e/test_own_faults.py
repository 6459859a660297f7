"""Injects faults into a real agent while the cluster is healthy: the agent must report its own fault and send
no page.
"""

import os
import re
import resource
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from canary.journal import follow
from tests.e2e import isolated_network
from tests.support.proving import ROOT, Cluster, Json, Running, cluster_running, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.quiet]

NET = 140
FAULTY_AGENT = Path(__file__).with_name("faulty_agent.py")
NAMES = ("node-1", "node-2", "node-3", "control")
CONTROL_PORT = 9000
CONTROL = ("[agent]", f'control = ["tcp://control:{CONTROL_PORT}"]', 'void_alarm = "5s"')
SLOW_BEAT = (
    "[heartbeat]",
    'period = "2500ms"',  # longer than idle connections are kept, so that every send opens a new one
    'audit_window = "2s"',  # a `void` verdict comes at its end
)
WITHIN_S = 60.0  # sessions are renewed within seconds, and verdicts take up to 20 s; the machine may be busy


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a cluster with one region of three nodes, which is healthy all the time."""
    place = tmp_path_factory.mktemp("own") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--nodes", 3) as cluster:
        yield cluster


# --- the agent ------------------------------------------------------------------------------------


@dataclass(slots=True)
class FaultyAgent:
    """A running `canary run` into whose process a test can inject faults."""

    running: Running
    orders: Path
    journal: Path
    forwarding: subprocess.Popen[bytes] | None = None
    """The process that connects it to the nodes, if the agent runs in a network namespace."""

    @property
    def pid(self) -> int:
        return self.running.process.pid

    def inject(self, order: str) -> None:
        """Inject a fault; `faulty_agent.py` lists the orders."""
        with self.orders.open("a") as file:
            file.write(f"{order}\n")

    def now(self) -> int:
        """Return the number of events so far."""
        return len(self.running.events())

    def since(self, then: int, kind: str) -> list[Json]:
        """Return the events of this kind after the first `then` events."""
        return [event for event in self.running.events()[then:] if event["event"] == kind]

    def wait_stalled(self, then: int, *words: str) -> Json:
        """Wait until the agent reports a fault of its own whose reason contains one of `words`, and return
        the event.
        """

        def found() -> Json | None:
            stalls = self.since(then, "stalled")
            return next((one for one in stalls if any(word in one["reason"] for word in words)), None)

        stalled: Json = wait_until(found, WITHIN_S)
        return stalled

    def wait_void(self, then: int) -> Json:
        """Wait for a `void` verdict, which means that the agent could not judge a heartbeat, and return the
        event.
        """

        def found() -> Json | None:
            return next((one for one in self.since(then, "settled") if one["verdict"] == "void"), None)

        settled: Json = wait_until(found, WITHIN_S)
        return settled

    def wait_healthy(self) -> None:
        """Wait until a heartbeat that is sent from now on has reached all three receivers."""
        then = self.now()

        def healthy() -> bool:
            sent = {event["heartbeat"]["id"] for event in self.since(then, "sent")}
            outcomes = self.since(then, "outcome")
            arrived = Counter(event["heartbeat"] for event in outcomes if event["live"] == "arrived")
            return any(arrived[heartbeat] == 3 for heartbeat in sent)

        wait_until(healthy, WITHIN_S)

    def check_no_page(self) -> None:
        """Fail if the agent paged, opened an incident, or reported a delivery as failed."""
        assert [alarm for alarm in self.running.events("alarm") if alarm["tier"] == "page"] == []
        assert self.running.events("incident") == []
        verdicts = {(one["verdict"], one["reason"]) for one in self.running.events("settled")}
        assert {verdict for verdict, _ in verdicts} <= {"delivered", "void", "detached"}, verdicts

    def check_journal_is_complete(self) -> None:
        """Fail unless the journal has every heartbeat with a verdict."""
        with follow(self.journal) as follower:
            kept = {row.closed.heartbeat.id for row in follower.heartbeats_after(0, 1_000_000)}
            assert follower.dropped() == {}
        assert kept == {event["heartbeat"]["id"] for event in self.running.events("closed")}


@contextmanager
def faulty_agent(
    place: Path, config: Path, inside: Sequence[str] = (), out: Path | None = None
) -> Iterator[FaultyAgent]:
    """Run an agent during the block, with its journal in `place`.

    Its output goes to `out`, or also to `place`. `inside` is a prefix of the command, such as one that runs
    it in a namespace.
    """
    out = out or place
    orders, events, err, journal = (
        out / "orders",
        out / "run.jsonl",
        out / "run.stderr",
        place / "journal.sqlite",
    )
    orders.touch()
    words = [FAULTY_AGENT, orders, "run", "--json", "--config", config, "--journal", journal]
    with events.open("wb") as stdout, err.open("wb") as stderr:
        process = subprocess.Popen(
            [*inside, sys.executable, *map(str, words)], stdout=stdout, stderr=stderr, cwd=ROOT
        )
    agent = FaultyAgent(Running(process, events, err), orders, journal)
    try:
        agent.wait_healthy()
        yield agent
        assert agent.running.end(signal.SIGTERM, WITHIN_S) == 0
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()


# --- the surroundings of the agent --------------------------------------------------------------------------


@contextmanager
def on_the_host(cluster: Cluster, place: Path) -> Iterator[FaultyAgent]:
    with faulty_agent(place, cluster.config()) as agent:
        yield agent
    agent.check_no_page()


@contextmanager
def with_rare_heartbeats(cluster: Cluster, place: Path) -> Iterator[FaultyAgent]:
    with faulty_agent(place, cluster.config(*SLOW_BEAT)) as agent:
        yield agent
    agent.check_no_page()
    agent.check_journal_is_complete()


@contextmanager
def in_a_namespace(cluster: Cluster, place: Path) -> Iterator[FaultyAgent]:
    """Run the agent in a network namespace, where it reaches the nodes and the control target by name over
    one link.
    """
    nodes = [node["url"].removeprefix("http://") for node in cluster.nodes("us-east").values()]
    ports = {8800 + number: node for number, node in enumerate(nodes, 1)}
    config = cluster.config(*CONTROL, *SLOW_BEAT)
    text = config.read_text()
    for name, (port, node) in zip(NAMES, ports.items(), strict=False):
        text = text.replace(node, f"{name}:{port}")
    config.write_text(text)
    with (
        isolated_network.namespace(),
        isolated_network.forwarding(ports) as forwarding,
        isolated_network.forwarding({CONTROL_PORT: nodes[0]}),
    ):
        isolated_network.set_host_names(*NAMES)
        with faulty_agent(place, config, isolated_network.INSIDE) as agent:
            agent.forwarding = forwarding
            yield agent


@contextmanager
def on_a_small_disk(cluster: Cluster, place: Path) -> Iterator[FaultyAgent]:
    """Run the agent with its journal on a disk of 1 MB, and without a reachable collector for its traces."""
    config = cluster.config("[traces]", 'endpoint = "http://127.0.0.1:1"', "successes = 1.0")
    disk = place / "disk"
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(disk)]
    try:
        subprocess.run(mount, check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"THE FULL DISK IS NOT TESTED: no small disk can be mounted here: {error}")
    try:
        with faulty_agent(disk, config, out=place) as agent:
            yield agent
        agent.check_no_page()
        agent.check_journal_is_complete()
    finally:
        subprocess.run(["umount", "-l", disk], check=True)


SURROUNDINGS: dict[str, Callable[[Cluster, Path], AbstractContextManager[FaultyAgent]]] = {
    "on the host": on_the_host,
    "in a namespace": in_a_namespace,
    "in a namespace without the nodes": in_a_namespace,
    "with rare heartbeats": with_rare_heartbeats,
    "on a small disk": on_a_small_disk,
}


@pytest.fixture(scope="module")
def agent(
    request: pytest.FixtureRequest, cluster: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[FaultyAgent]:
    """Yield an agent.

    Only one runs at a time, because all use the same users, whose request rate is limited.
    """
    with SURROUNDINGS[request.param](cluster, tmp_path_factory.mktemp("own")) as agent:
        yield agent


def agent_runs(place: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("agent", [place], indirect=True)


# --- the process itself -------------------------------------------------------------------------------------


@agent_runs("on the host")
@pytest.mark.parametrize("stopped_s", [1.5, 3.0, 10.0])
def test_an_agent_reports_that_its_process_was_stopped(agent: FaultyAgent, stopped_s: float):
    then = agent.now()
    os.kill(agent.pid, signal.SIGSTOP)
    time.sleep(stopped_s)
    os.kill(agent.pid, signal.SIGCONT)
    stalled = agent.wait_stalled(then, "stood still")
    assert stalled["lasted_s"] > stopped_s - 0.5
    agent.wait_healthy()
    agent.check_no_page()


@agent_runs("on the host")
@pytest.mark.parametrize(
    ("order", "words"), [("gc 2.5", "garbage collection"), ("busy 2.5", "the agent's own work")]
)
def test_an_agent_reports_why_it_was_busy(agent: FaultyAgent, order: str, words: str):
    then = agent.now()
    agent.inject(order)
    agent.wait_stalled(then, words)
    agent.wait_healthy()
    agent.check_no_page()


@agent_runs("on the host")
def test_an_agent_reports_that_it_gets_too_little_cpu(agent: FaultyAgent):
    """The process is stopped for nine tenths of the time, as the kernel does with a container that exceeds
    its CPU quota.
    """
    then = agent.now()
    for _ in range(24):
        os.kill(agent.pid, signal.SIGSTOP)
        time.sleep(0.45)
        os.kill(agent.pid, signal.SIGCONT)
        time.sleep(0.05)
    agent.wait_stalled(then, "too little CPU", "stood still")  # on a busy machine it gets less than its tenth
    agent.wait_healthy()
    agent.check_no_page()


@agent_runs("on the host")
@pytest.mark.parametrize("wrong_s", [3600, -3600])
def test_an_agent_reports_a_step_of_the_wall_clock_and_no_verdict_changes(agent: FaultyAgent, wrong_s: int):
    for order, step_s in ((wrong_s, wrong_s), (0, -wrong_s)):
        then = agent.now()
        agent.inject(f"clock {order}")
        agent.wait_stalled(then, f"the wall clock stepped by {step_s:+d} s")
        agent.wait_healthy()
    agent.check_no_page()


# --- its network --------------------------------------------------------------------------------------------


@agent_runs("in a namespace")
def test_an_agent_without_a_network_reports_a_fault_of_its_own(agent: FaultyAgent):
    then = agent.now()
    isolated_network.cut()
    agent.wait_stalled(
        then, f"own network is down: no answer from control target tcp://control:{CONTROL_PORT}"
    )
    agent.running.wait_event("blind", lambda event: not event["over"], WITHIN_S)
    time.sleep(6.0)  # long enough to break sessions and calls too
    isolated_network.restore()
    agent.wait_healthy()
    agent.running.wait_event("blind", lambda event: event["over"], WITHIN_S)
    assert re.search("own network is down|No route to host", agent.wait_void(then)["reason"])
    agent.check_no_page()


@agent_runs("in a namespace")
def test_an_agent_that_cannot_resolve_names_reports_a_fault_of_its_own(agent: FaultyAgent):
    then = agent.now()
    isolated_network.set_host_names()
    agent.wait_stalled(then, "names do not resolve")
    assert "names do not resolve" in agent.wait_void(then)["reason"]
    isolated_network.set_host_names(*NAMES)
    agent.wait_healthy()
    agent.check_no_page()


@agent_runs("in a namespace without the nodes")
def test_an_agent_that_reaches_only_its_control_target_pages_for_the_chat_service(agent: FaultyAgent):
    """The agent must distinguish a fault of the chat service from one of its own network."""
    then = agent.now()
    assert agent.forwarding is not None
    agent.forwarding.kill()
    agent.running.wait_event("alarm", lambda event: event["tier"] == "page", WITHIN_S)
    assert [one["reason"] for one in agent.since(then, "stalled") if "network" in one["reason"]] == []


# --- its limits ---------------------------------------------------------------------------------------------


@agent_runs("with rare heartbeats")
def test_an_agent_without_file_descriptors_reports_a_fault_of_its_own_and_keeps_its_journal(
    agent: FaultyAgent,
):
    then = agent.now()
    before = resource.prlimit(agent.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(agent.pid, resource.RLIMIT_NOFILE, (3, before[1]))
    agent.wait_stalled(then, "Too many open files")
    assert "Too many open files" in agent.wait_void(then)["reason"]
    resource.prlimit(agent.pid, resource.RLIMIT_NOFILE, before)
    agent.wait_healthy()
    agent.check_no_page()


@agent_runs("on a small disk")
def test_a_full_disk_and_a_dead_collector_lose_no_verdict_and_no_event(agent: FaultyAgent):
    filler = agent.journal.with_name("filler")
    fill(filler)
    wait_until(lambda: "the journal cannot be written" in agent.running.err.read_text(), WITHIN_S)
    agent.wait_healthy()
    filler.unlink()
    wait_until(lambda: "the journal is written again" in agent.running.err.read_text(), WITHIN_S)
    agent.wait_healthy()
    agent.check_no_page()
    assert agent.running.events("stalled") == []


def fill(path: Path) -> None:
    with path.open("wb", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4096))
