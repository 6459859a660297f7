"""Shards with `address_per_node`, whose name a real dnsmasq serves: rollouts on the test cluster, and a spot
check with every other driver.
"""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.servers import prosody
from tests.servers.centrifugo import AUDIENCE, ISSUER, Centrifugo
from tests.servers.custom.stacks import SocketIo
from tests.servers.dnsmasq import HOST, Dnsmasq, dnsmasq_running, in_namespaces
from tests.servers.fleet import fleet_on, watching
from tests.servers.synapse import LIMITS, installed_running
from tests.support.proving import Cluster, canary, cluster_running, stop, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

OLD, NEW = ([f"chat-{number}" for number in numbers] for numbers in ((1, 2, 3), (4, 5, 6)))


def following(driver: str, url: str, description: str = "", **options: str) -> str:
    """Return the regions.toml of a shard whose nodes have the addresses of `HOST`, and the scheme and port of
    `url`.
    """
    named = url.replace(urlsplit(url).hostname, HOST)
    config = watching(driver, {}, f"address_per_node = true\n{description}", url=named, **options)
    return config.removesuffix("[shards.chat.nodes]\n")


@dataclass
class Rollout:
    """The test cluster with six nodes, of which the name lists three."""

    cluster: Cluster
    dnsmasq: Dnsmasq
    listed: list[str]

    @property
    def environ(self) -> dict[str, str]:
        return {"CHAT_SECRET": self.cluster.secret}

    def config(self, description: str = "") -> str:
        url = self.cluster.nodes("chat")[OLD[0]]["url"]
        return following("stream", url, description, api_key=self.cluster.ready["api_key"])

    def publish(self) -> None:
        nodes = self.cluster.nodes("chat")
        self.dnsmasq.publish(urlsplit(nodes[name]["url"]).hostname for name in self.listed)

    def replace(self, old: str, new: str, build: str, closes_after_s: float) -> float:
        """List the node `new` with this build in place of `old`, which is then killed.

        Return the Unix time of the change.
        """
        self.cluster.order("deploy", "--build", build, "--node", new)
        self.listed[self.listed.index(old)] = new
        self.publish()
        changed_wall = time.time()
        time.sleep(closes_after_s)
        self.cluster.order("fault", "kill", old)
        return changed_wall


@contextmanager
def rollout_in(place: Path) -> Iterator[Rollout]:
    with (
        cluster_running(place / "cluster", 0, "--regions", "chat", "--nodes", 6) as cluster,
        dnsmasq_running(place / "dnsmasq", ["127.0.0.1"]) as dnsmasq,
    ):
        rollout = Rollout(cluster, dnsmasq, OLD.copy())
        rollout.publish()
        yield rollout


@in_namespaces
def test_a_good_build_replaces_every_node_without_an_alert_and_probes_follow(tmp_path: Path):
    probes = 'functions = ["edit"]\n[probes.edit]\nperiod = "10s"\ndeadline = "5s"'
    with (
        rollout_in(tmp_path) as rollout,
        fleet_on(tmp_path / "fleet", rollout.config(probes), rollout.environ) as fleet,
    ):
        for old, new, closes_after_s in zip(OLD, NEW, (0.0, 0.5, 5.0), strict=True):
            changed_wall = rollout.replace(old, new, "good-2", closes_after_s)
            attached = fleet.wait("attached", lambda event, new=new: event["node"] == new)
            print(f"\n{new} had a canary after {attached['wall'] - changed_wall:.1f} s")
            time.sleep(5)
        for new in NEW:
            fleet.wait("probed", lambda event, new=new: event["sender"]["node"] == new)
        stop(rollout.dnsmasq.process)
        time.sleep(15)
        assert fleet.events("incident") == []
        assert fleet.verdicts().keys() <= {"delivered", "void"}
        assert all(
            seen["failed"] is None for event in fleet.events("probed") for seen in event["observations"]
        )
        assert {event["node"] for event in fleet.events("closed")[-6:]} == set(NEW)
        assert "its last addresses stay in use" in fleet.running.err.read_text()


@pytest.mark.long
@in_namespaces
def test_a_check_with_functions_passes_although_a_node_stops_and_stays_listed_for_a_while(tmp_path: Path):
    with rollout_in(tmp_path) as rollout, ThreadPoolExecutor() as thread:
        (tmp_path / "regions.toml").write_text(rollout.config('functions = ["edit", "typing", "presence"]'))
        for old, new, after_s in zip(OLD, NEW, (0.0, 1.0, 2.0), strict=True):
            journal = tmp_path / f"{old}.sqlite"
            words = ("check", "--journal", journal)
            check = thread.submit(canary, *words, cwd=tmp_path, within_s=240, **rollout.environ)
            wait_until(journal.exists)
            time.sleep(after_s)
            rollout.cluster.order("fault", "kill", old)
            time.sleep(20)
            rollout.listed[rollout.listed.index(old)] = new
            rollout.publish()
            print(check.result().stderr)
            assert check.result().code == 0, check.result().stdout


@in_namespaces
def test_the_build_of_9_december_pages_within_45_s_and_the_gate_stops_it(tmp_path: Path):
    with (
        rollout_in(tmp_path) as rollout,
        fleet_on(tmp_path / "fleet", rollout.config(), rollout.environ) as fleet,
    ):
        changed_wall = rollout.replace(OLD[0], NEW[0], "local-fanout", 1.0)
        opened = fleet.wait("incident", within_s=45)
        print(f"\npaged after {opened['wall'] - changed_wall:.1f} s")
        assert opened["wall"] - changed_wall < 45
        deploys = [(deploy["node"], deploy["build"]) for deploy in opened["incident"]["deploys"]]
        assert deploys == [(NEW[0], "local-fanout")]
        config = tmp_path / "fleet" / "regions.toml"
        gate = canary("gate", "--config", config, "--candidate", "local-fanout", **rollout.environ)
        print(f"the gate ended after {gate.took_s:.1f} s")
        assert gate.code == 1, gate.stdout + gate.stderr


@in_namespaces
def test_init_notices_the_name_and_the_gate_finds_a_good_candidate_among_more_nodes_than_canaries(
    tmp_path: Path,
):
    with rollout_in(tmp_path) as rollout:
        rollout.cluster.order("deploy", "--build", "good-2", "--node", NEW[0])
        rollout.listed += NEW
        rollout.publish()
        secret = ("--api-key", rollout.cluster.ready["api_key"], "--secret-env", "CHAT_SECRET")
        init = canary(
            "init", f"http://{HOST}:8800", *secret, "--functions", "edit", cwd=tmp_path, **rollout.environ
        )
        assert init.code == 0, init.stderr
        assert "address_per_node = true" in (tmp_path / "regions.toml").read_text()
        gate = canary("gate", "--candidate", "good-2", cwd=tmp_path, within_s=300, **rollout.environ)
        print(f"\nthe gate ended after {gate.took_s:.1f} s")
        assert gate.code == 0, gate.stdout + gate.stderr


def assert_check_reaches(place: Path, urls: list[str], config: str, secret: str) -> None:
    """Fail unless a spot check is healthy, and calls the nodes at these URLs by their addresses."""
    addresses = {urlsplit(url).hostname for url in urls}
    (place / "regions.toml").write_text(config)
    with dnsmasq_running(place / "dnsmasq", addresses):
        done = canary("check", "--json", cwd=place, CHAT_SECRET=secret)
    assert done.code == 0, done.stdout + done.stderr
    pairs = {(cell["sender_node"], cell["receiver_node"]) for cell in done.json["cells"]}
    assert pairs == {(sender, receiver) for sender in addresses for receiver in addresses}


@in_namespaces
def test_a_check_of_a_described_chat(tmp_path: Path):
    with SocketIo(tmp_path / "chat") as chat:
        urls = list(chat.urls.values())
        assert_check_reaches(tmp_path, urls, following("custom", urls[0], chat.description), chat.secret)


@in_namespaces
def test_a_check_of_centrifugo(tmp_path: Path):
    with Centrifugo(tmp_path / "chat") as chat:
        urls = list(chat.urls.values())
        config = following("centrifugo", urls[0], audience=AUDIENCE, issuer=ISSUER)
        assert_check_reaches(tmp_path, urls, config, chat.secret)


@pytest.mark.parametrize("url", [prosody.URL, prosody.TCP_URL], ids=["websocket", "tcp"])
@in_namespaces
def test_a_check_of_xmpp(tmp_path: Path, url: str):
    with prosody.prosody_running(tmp_path / "chat"):
        assert_check_reaches(tmp_path, [url], following("xmpp", url, domain=prosody.DOMAIN), "s" * 32)


@in_namespaces
def test_a_check_of_matrix(tmp_path: Path):
    with installed_running(tmp_path / "chat", **LIMITS) as chat:
        assert_check_reaches(tmp_path, [chat.url], following("matrix", chat.url), chat.secret)
