"""The example's headless Service on the real control plane of Kubernetes, behind the real CoreDNS with its cache.

A pod is a relay from an address of its own to one node of the test cluster, because Kubernetes lists no address of 127.0.0.0/8.
The test reports its state, as the kubelet would.
"""

import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import yaml

from tests.deploy.control_plane import BIN, ControlPlane, Object, control_plane_running, coredns_running
from tests.deploy.kustomize import KUBERNETES
from tests.servers.dnsmasq import in_namespaces, resolve_on_loopback
from tests.servers.fleet import fleet_on
from tests.support.proving import ROOT, Cluster, canary, cluster_running, stop, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

SERVICE = yaml.safe_load((KUBERNETES / "base/chat-nodes.example.yaml").read_text())
HOST, PORT = "chat-nodes.chat.svc.cluster.local", 8080


@pytest.fixture(autouse=True)
def installed() -> None:
    if not (shutil.which("micromamba") or (BIN / "coredns").exists()):
        pytest.skip("COREDNS IS NOT TESTED: that needs micromamba, which is not on PATH")
    subprocess.run([sys.executable, ROOT / "tools/kubernetes.py"], check=True, timeout=600)


def listed() -> set[str]:
    try:
        return set(socket.gethostbyname_ex(HOST)[2])
    except OSError:
        return set()


class Pods:
    """The pods of the chat, by their addresses."""

    def __init__(self, plane: ControlPlane, cluster: Cluster, stack: ExitStack) -> None:
        self.cluster, self._plane, self._stack = cluster, plane, stack
        self._objects: dict[str, Object] = {}
        self._relays: dict[str, subprocess.Popen[bytes]] = {}

    def add(self, name: str) -> str:
        """Start a pod with this `app.kubernetes.io/name`, and return its address."""
        number = len(self._objects) + 1
        address = f"10.1.0.{number}"
        subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
        node = urlsplit(self.cluster.nodes("chat")[f"chat-{number % 3 + 1}"]["url"])
        command = [
            sys.executable,
            Path(__file__).with_name("pod.py"),
            address,
            str(PORT),
            node.hostname,
            str(node.port),
        ]
        relay = self._relays[address] = self._stack.enter_context(
            subprocess.Popen(command, stdout=subprocess.PIPE)
        )
        self._stack.callback(stop, relay)
        relay.stdout.readline()
        labels = SERVICE["spec"]["selector"] | {"app.kubernetes.io/name": name}
        spec = {"nodeName": "node", "containers": [{"name": "chat", "image": "chat"}]}
        metadata = {"name": f"chat-{number}", "labels": labels}
        self._objects[address] = self._plane.create(
            {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
        )
        self.report(address, ready=True)
        return address

    def report(self, address: str, ready: bool) -> None:
        self._plane.run(self._objects[address], ready=ready, ip=address)

    def delete(self, address: str) -> None:
        self._plane.delete(self._objects[address], grace_s=0)
        stop(self._relays[address])


@contextmanager
def pods_in(place: Path) -> Iterator[Pods]:
    resolve_on_loopback(place)
    with ExitStack() as stack:
        cluster = stack.enter_context(
            cluster_running(place / "cluster", 0, "--regions", "chat", "--nodes", 3)
        )
        plane = stack.enter_context(control_plane_running(place)).new_namespace("chat")
        plane.create(SERVICE)
        wait_until(lambda: plane.all("v1", "ServiceAccount"))
        stack.enter_context(coredns_running(place))
        yield Pods(plane, cluster, stack)


@in_namespaces
def test_with_the_file_of_init_a_rollout_is_silent_and_a_name_without_ready_pods_pages(tmp_path: Path):
    with pods_in(tmp_path) as pods:
        old = {pods.add("chat") for _ in range(3)}
        wait_until(lambda: listed() == old, 120)
        environ = {"CHAT_SECRET": pods.cluster.secret}
        secret = ("--api-key", pods.cluster.ready["api_key"], "--secret-env", "CHAT_SECRET")
        init = canary(
            "init", f"http://{HOST}:{PORT}", *secret, "--functions", "edit", cwd=tmp_path, **environ
        )
        assert init.code == 0, init.stderr
        with fleet_on(tmp_path / "fleet", (tmp_path / "regions.toml").read_text(), environ) as fleet:
            # The worst case: all pods are replaced just after the cache was filled. The new ones are labelled as by Flagger.
            old.add(pods.add("chat"))
            wait_until(lambda: listed() == old, 120)
            new = {pods.add("chat-primary") for _ in range(3)}
            for address in old:
                pods.delete(address)
            check = canary("check", cwd=tmp_path, within_s=180, **environ)
            print(f"\nthe check took {check.took_s:.0f} s: {check.stderr}")
            assert check.code == 0, check.stdout + check.stderr
            assert listed() == new
            time.sleep(20)
            assert fleet.events("incident") == []

            fleet.begin()
            for address in new:
                pods.report(address, ready=False)
            opened = fleet.wait("incident", within_s=120)
            print(f"no ready pod: paged after {fleet.after_s(opened):.0f} s")
            assert "no node is ready" in opened["incident"]["reason"]
            for address in new:
                pods.report(address, ready=True)
            fleet.wait("incident", lambda event: event["incident"]["recovering"], within_s=120)
