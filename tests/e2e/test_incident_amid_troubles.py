"""One real incident, reported by many agents at once, each of which has another fault at the same time.

Chat connections, alert receivers, collectors, disks and credential files refuse, hang, answer in part, are
renewed or restart. Every agent must report the one incident, once, lose no page, trace or verdict, and page
for nothing else.
"""

import os
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import trustme

from canary.events import FAILED, IncidentChanged
from canary.journal import follow
from tests.e2e.failing_relay import Mode, Relay, Relays
from tests.outputs.collector import Collector
from tests.outputs.receiver import Receiver
from tests.support.proving import Cluster, Running, canary_running, cluster_running, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.busy]

NET = 160
KEYS = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"
DISK_BYTES = 4 << 20
DISK_HANGS_S = 12
WITHIN_S = 120.0


@dataclass
class Agent:
    """An agent with a region, users, channel, receivers and disk of its own, so that agents do not affect
    each other.
    """

    name: str
    folder: Path
    receiver: Receiver
    collector: Collector
    to_chat: list[Relay]
    to_receiver: Relay
    to_collector: Relay
    running: Running = field(init=False)

    @property
    def journal(self) -> Path:
        return self.folder / "disk" / "canary.sqlite"

    @property
    def secret(self) -> Path:
        return self.folder / "secret"

    @property
    def key(self) -> Path:
        return self.folder / "key"

    def fill_disk(self) -> None:
        with suppress(OSError), (self.folder / "disk" / "ballast").open("wb", buffering=0) as ballast:
            while True:  # until no space is left
                ballast.write(b"x" * 4096)

    def empty_disk(self) -> None:
        (self.folder / "disk" / "ballast").unlink()

    def freeze_disk(self) -> None:
        """Let every write to the disk wait for DISK_HANGS_S seconds, without an error."""
        # Not even SIGKILL ends a process that waits for such a disk. So a shell in the background ends the
        # pause, also if this test is killed.
        script = 'fsfreeze --freeze "$0" || exit; { sleep "$1"; fsfreeze --unfreeze "$0"; } >/dev/null 2>&1 &'
        command = ["sh", "-c", script, self.folder / "disk", str(DISK_HANGS_S)]
        subprocess.run(command, check=True, start_new_session=True)

    @property
    def environ(self) -> dict[str, str]:
        """The variables with the paths of the certificates for a collector with TLS."""
        names = {"CERTIFICATE": "ca.pem", "CLIENT_CERTIFICATE": "client.pem", "CLIENT_KEY": "client.key"}
        return {f"OTEL_EXPORTER_OTLP_{name}": str(self.folder / file) for name, file in names.items()}

    def renew_collector(self) -> None:
        """Restart the collector with new certificates. It rejects clients that have the old ones."""
        self.collector.__exit__()
        use_new_certificates(self.collector)
        self.collector.__enter__()

    def renew_certificates(self) -> None:
        """Give the agent the certificates that the collector accepts now."""
        authority = self.collector.clients
        client = authority.issue_cert("agent@example.com")
        authority.cert_pem.write_to_path(self.folder / "ca.pem")
        client.cert_chain_pems[0].write_to_path(self.folder / "client.pem")
        client.private_key_pem.write_to_path(self.folder / "client.key")


def use_new_certificates(collector: Collector) -> None:
    authority = trustme.CA()
    collector.certificate, collector.clients = authority.issue_cert("127.0.0.1"), authority


Step = Callable[[Agent], None]


@dataclass(frozen=True)
class Trouble:
    begin: Step
    """Called when the incident begins."""
    end: Step = lambda agent: None
    """Called while the incident is still open."""
    tls: bool = False
    """Whether the collector has TLS and demands a certificate from the agent."""


def through(relay: str, mode: Mode) -> Trouble:
    def change(mode: Mode) -> Step:
        def step(agent: Agent) -> None:
            relays = getattr(agent, relay)
            for each in relays if isinstance(relays, list) else [relays]:
                each.set(mode)

        return step

    return Trouble(change(mode), change(Mode.PASS))


def rewrite(name: str, text: Callable[[str], str]) -> Step:
    def step(agent: Agent) -> None:
        path: Path = getattr(agent, name)
        path.write_text(text(path.read_text()))

    return step


OF_THE_CHAT = {
    "chat resets connections": Trouble(through("to_chat", Mode.PASS).end),
    "chat hangs": through("to_chat", Mode.HANG),
    "chat answers in part": through("to_chat", Mode.CUT),
    "chat is unavailable": through("to_chat", Mode.UNREADY),
    "chat rejects the credentials": through("to_chat", Mode.UNAUTHORIZED),
}
"""Faults between this agent and the chat.

The agent may report them in the incident, beside the common fault.
"""

OF_THE_AGENT = {
    "receiver refuses": through("to_receiver", Mode.REFUSE),
    "receiver hangs": through("to_receiver", Mode.HANG),
    "receiver answers in part": through("to_receiver", Mode.CUT),
    "receiver rejects": Trouble(
        lambda agent: setattr(agent.receiver, "answer", lambda number: 404),
        lambda agent: setattr(agent.receiver, "answer", lambda number: 200),
    ),
    "signing key is renewed": Trouble(rewrite("key", lambda _: KEYS[1])),
    "collector refuses": through("to_collector", Mode.REFUSE),
    "collector hangs": through("to_collector", Mode.HANG),
    "collector answers in part": through("to_collector", Mode.CUT),
    "collector is overloaded": Trouble(
        lambda agent: setattr(agent.collector, "answer", lambda spans: 503),
        lambda agent: setattr(agent.collector, "answer", lambda spans: 200),
    ),
    "certificates of the collector are renewed": Trouble(
        Agent.renew_collector, Agent.renew_certificates, tls=True
    ),
    "disk hangs": Trouble(Agent.freeze_disk),
    "disk is full": Trouble(Agent.fill_disk, Agent.empty_disk),
    "journal is deleted": Trouble(lambda agent: agent.journal.unlink()),
    "secret file is truncated": Trouble(rewrite("secret", lambda _: "")),
    "secret file is renewed": Trouble(rewrite("secret", lambda text: f"\ufeff{text}\r\n")),
    "secret file is gone": Trouble(lambda agent: agent.secret.unlink()),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("troubles") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--nodes", 2) as cluster:
        yield cluster


@contextmanager
def agents(cluster: Cluster, folder: Path, troubles: Mapping[str, Trouble]) -> Iterator[dict[str, Agent]]:
    with ExitStack() as stack:
        relays = stack.enter_context(Relays())
        found = {}
        for number, trouble in enumerate(troubles):
            agent = make_agent(
                cluster, folder / f"a{number}", f"a{number}", relays, stack, troubles[trouble].tls
            )
            words = ["run", "--json", "--config", config(cluster, agent), "--journal", agent.journal]
            running = canary_running(*words, out=agent.folder / "out.jsonl", environ=agent.environ)
            agent.running = stack.enter_context(running)
            found[trouble] = agent
        yield found


def make_agent(
    cluster: Cluster, folder: Path, name: str, relays: Relays, stack: ExitStack, tls: bool
) -> Agent:
    make_disk(folder, stack)
    receiver, collector = stack.enter_context(Receiver()), Collector()
    if tls:
        use_new_certificates(collector)
    stack.enter_context(collector)
    nodes = [node["url"].removeprefix("http://") for node in cluster.nodes("us-east").values()]
    agent = Agent(
        name,
        folder,
        receiver,
        collector,
        [relays.to(node) for node in nodes],
        relays.to(receiver.url.removeprefix("http://")),
        relays.to(collector.endpoint.rpartition("/")[2].replace("localhost", "127.0.0.1")),
    )
    shutil.copy(cluster.ready["secret_file"], agent.secret)
    agent.key.write_text(KEYS[0])
    if tls:
        agent.renew_certificates()
    return agent


def make_disk(folder: Path, stack: ExitStack) -> None:
    """Mount a small ext4 disk, which can be frozen, unlike a tmpfs."""
    disk, image = folder / "disk", folder / "image"
    disk.mkdir(parents=True)
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-O", "^has_journal", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, disk], check=True)
    stack.callback(subprocess.run, ["umount", "-l", disk], check=True)


def config(cluster: Cluster, agent: Agent) -> Path:
    """A region, a channel and users for this agent alone: the chat limits the calls of each user."""
    nodes = "\n".join(
        f'{agent.name}-node-{number} = "http://{relay.address}"'
        for number, relay in enumerate(agent.to_chat, 1)
    )
    path = agent.folder / "regions.toml"
    path.write_text(f"""
        fleet = "{agent.name}"
        [heartbeat]
        period = "2s"
        [detection]
        resolve_hold = "5s"
        [traces]
        endpoint = "{"https" if agent.collector.certificate else "http"}://{agent.to_collector.address}"
        successes = 0.0
        [alerts.oncall]
        kind = "webhook"
        url = "http://{agent.to_receiver.address}"
        secret_file = "{agent.key}"
        [regions.{agent.name}]
        watches = ["us-east"]
        [shards.us-east]
        region = "{agent.name}"
        api_key = "{cluster.ready["api_key"]}"
        secret_file = "{agent.secret}"
        channel = "canary:{agent.name}"
        [shards.us-east.nodes]
        {nodes}
    """)
    return path


def types(agent: Agent) -> list[str]:
    """The types of the notifications that the receiver accepted, each once, in order."""
    accepted = {request.headers["webhook-id"]: request.json["type"] for request in agent.receiver.accepted}
    return list(accepted.values())


def knows_the_fault(agent: Agent) -> bool:
    """Return whether the agent's incident includes the common fault."""
    incidents = [event["incident"] for event in agent.running.events("incident")]
    return bool(incidents) and "undelivered" in (incidents[-1]["kind"], *incidents[-1]["also"])


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts small disks")
@pytest.mark.parametrize("troubles", [OF_THE_CHAT, OF_THE_AGENT], ids=["chat", "agent"])
def test_every_agent_reports_the_incident_once_in_spite_of_other_faults(
    cluster: Cluster, tmp_path: Path, troubles: Mapping[str, Trouble]
):
    with agents(cluster, tmp_path, troubles) as troubled:
        for agent in troubled.values():
            agent.running.wait_event("settled", lambda event: event["verdict"] == "delivered", WITHIN_S)
        cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
        for name, agent in troubled.items():
            troubles[name].begin(agent)
        for agent in troubled.values():
            agent.running.wait_event("alarm", lambda event: event["tier"] == "page", WITHIN_S)
        for name, agent in troubled.items():
            troubles[name].end(agent)
        for name, agent in troubled.items():
            wait_until(lambda agent=agent: "incident.opened" in types(agent), WITHIN_S)
            wait_until(lambda agent=agent: knows_the_fault(agent), WITHIN_S)
            print(f"{name}: notified")
        cluster.order("rollback", "--region", "us-east", "--pause", "0s")
        for name, agent in troubled.items():
            wait_until(lambda agent=agent: types(agent)[-1] == "incident.resolved", WITHIN_S)
            print(f"{name}: resolved")
        for agent in troubled.values():
            agent.running.process.send_signal(signal.SIGTERM)
        others = troubles is OF_THE_CHAT
        problems = {name: problem for name, agent in troubled.items() if (problem := check(agent, others))}
        assert not problems


def check(agent: Agent, others: bool) -> str:
    """Return what is wrong with this agent's account of the incident, or an empty string.

    `others`: whether the incident may also have other kinds of failure than that of the common fault."""
    code = agent.running.process.wait(WITHIN_S)
    said = agent.running.err.read_text()
    if code != 0 or "Traceback" in said:
        return f"exit {code}: {said[-600:]}"
    counts = Counter(types(agent))
    if (counts["incident.opened"], counts["incident.resolved"]) != (1, 1):
        return f"notifications: {dict(counts)}"
    with follow(agent.journal) as follower:
        changes = [row.event for row in follower.transitions_after(0, 10_000, [IncidentChanged])]
        kinds = {change.incident.kind.value for change in changes}
        closed = [row.closed for row in follower.heartbeats_after(0, 100_000)]
    failed = {
        one.heartbeat.trace_id for one in closed if any(route.verdict in FAILED for route in one.settled)
    }
    if kinds != {"undelivered"} and not others:
        return f"incidents of the kinds {kinds}"
    sent = {event["heartbeat"]["id"] for event in agent.running.events("sent")}
    if without := sent - {one.heartbeat.id for one in closed}:
        return f"{len(without)} of {len(sent)} heartbeats have no verdict"
    missing = failed - {span.trace_id for span in agent.collector.spans}
    return f"{len(missing)} of {len(failed)} failed heartbeats have no trace" if missing or not failed else ""
