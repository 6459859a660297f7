"""A real Kubernetes node in a sandbox: control plane, kubelet, containerd, kube-proxy, CoreDNS."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trustme
import yaml

from tests.kubernetes.images import USR, load_canary, load_programs
from tests.kubernetes.sandbox import LIB, Sandbox, new_sandbox
from tests.support.proving import ROOT, Json
from tools.reference.chart import helm

HERE = Path(__file__).parent
LOGS = ROOT / "build/kubernetes/node"
ADDRESS = "10.244.0.1"
"""Where pods reach the node, and the servers that tests start in `Sandbox.network`."""

WAIT_S = 300
"""The bound of a wait for Kubernetes, which may have many pods to start."""

NETWORK = f"""
hostname node
ip link set lo up
ip link add pods address 02:00:00:00:00:01 type bridge
ip address add {ADDRESS}/16 dev pods
ip link set pods up
ip route add 10.96.0.0/16 dev pods
"""
SETTINGS = LIB / "settings"
KUBECONFIG = f"--kubeconfig={SETTINGS}/kubeconfig"
API_SERVER = (
    "--etcd-servers=http://127.0.0.1:2379",
    f"--advertise-address={ADDRESS}",
    "--service-cluster-ip-range=10.96.0.0/16",
    f"--tls-cert-file={SETTINGS}/server.pem",
    f"--tls-private-key-file={SETTINGS}/server.pem",
    f"--token-auth-file={SETTINGS}/tokens.csv",
    "--authorization-mode=RBAC",
    "--service-account-issuer=https://kubernetes.default.svc",
    f"--service-account-key-file={SETTINGS}/accounts.pem",
    f"--service-account-signing-key-file={SETTINGS}/accounts.pem",
    "--kubelet-preferred-address-types=InternalIP",
)
ONLY_ONE = (KUBECONFIG, "--leader-elect=false", "--secure-port=0")
CONTROLLER_MANAGER = (
    *ONLY_ONE,
    f"--root-ca-file={SETTINGS}/authority.pem",
    f"--flex-volume-plugin-dir={LIB}/plugins",
)
KUBELET = (KUBECONFIG, f"--config={SETTINGS}/kubelet.yaml", f"--node-ip={ADDRESS}")
# The kubelet needs to read the cgroups. containerd and the containers see none.
CONTAINERD = f"mount -t tmpfs none /sys/fs/cgroup && exec containerd --config={SETTINGS}/containerd.toml"

# As the user of the tests, who can read their files.
CLIENT = """#!/bin/sh
exec nsenter --target={pid} --net env HOME={lib} KUBECONFIG={lib}/settings/kubeconfig {program} "$@"
"""


@dataclass(frozen=True, slots=True)
class Namespace:
    """A namespace of the cluster."""

    sandbox: Sandbox
    name: str

    @property
    def program(self) -> Path:
        """A `kubectl` for this cluster. Its folder also has a `helm`, and nothing else."""
        return self.sandbox.lib / "bin/kubectl"

    def command(self, *words: object) -> list[str]:
        return [str(self.program), f"--namespace={self.name}", *map(str, words)]

    def attempt(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(*words), input=stdin, capture_output=True, text=True)

    def kubectl(self, *words: object, stdin: str = "") -> str:
        """Run kubectl, which must succeed, and return its standard output."""
        done = self.attempt(*words, stdin=stdin)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}\n{self.attempt('events').stdout}"
        return done.stdout

    def helm(self, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [self.program.with_name("helm"), f"--namespace={self.name}", *map(str, words)]
        return subprocess.run(
            command, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def apply(self, *objects: Json) -> None:
        self.kubectl("apply", "--filename=-", stdin=yaml.dump_all(objects))

    def get(self, kind: str, selector: str = "") -> list[Json]:
        return json.loads(self.kubectl("get", kind, f"--selector={selector}", "--output=json"))["items"]

    def wait_rolled_out(self, name: str, kind: str = "deployment") -> None:
        self.kubectl("rollout", "status", f"{kind}/{name}", f"--timeout={WAIT_S}s")

    def address_of(self, service: str) -> str:
        return self.kubectl("get", f"service/{service}", "--output=jsonpath={.spec.clusterIP}")

    def add_volume(self, claim: str) -> Path:
        """Provide a volume for a claim of this namespace, as a provisioner would. Return its folder."""
        name = f"{self.name}-{claim}"
        self.sandbox.run("mkdir", "-p", LIB / "volumes" / name)
        on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["node"]}
        spec = {
            "storageClassName": "standard",
            "claimRef": {"namespace": self.name, "name": claim},
            "capacity": {"storage": "2Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(LIB / "volumes" / name)},  # the kubelet applies no `fsGroup` to a hostPath
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        }
        self.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
        return self.sandbox.lib / "volumes" / name


@contextmanager
def new_namespace(node: Sandbox, name: str) -> Iterator[Namespace]:
    """Create a namespace. After the block, its pods are ended without the time to stop in order."""
    namespace = Namespace(node, name)
    namespace.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
    try:
        yield namespace
    finally:
        owners = "deployments,replicasets,statefulsets,cronjobs,jobs"
        namespace.attempt("delete", owners, "--all", "--cascade=orphan")
        namespace.attempt("delete", "pods", "--all", "--now")


def eventually(condition: Callable[[], Any]) -> Any:
    """Wait until the value of a condition is true, and return it. Asks seldom, because kubectl is costly."""
    give_up_at = time.monotonic() + WAIT_S
    while not (value := condition()):
        assert time.monotonic() < give_up_at, f"not within {WAIT_S} s"
        time.sleep(2)
    return value


def obstacle() -> str:
    """Return why this machine cannot run the node, or an empty text."""
    if os.geteuid() != 0:
        return "it needs root"
    if not (shutil.which("micromamba") or (USR / "bin/kubelet").exists()):
        return "its programs are missing; `make tools-kubernetes` says how to get them"
    return ""


@contextmanager
def node_running() -> Iterator[Sandbox]:
    """Install and start the node, with an image of this tree. Its logs are kept in LOGS."""
    subprocess.run([sys.executable, ROOT / "tools/kubernetes.py"], check=True)
    with new_sandbox(USR) as node:
        try:
            _write_settings(node)
            _start(node)
            yield node
        finally:
            LOGS.mkdir(parents=True, exist_ok=True)
            for log in (node.lib / "log").glob("*.log"):
                shutil.copy(log, LOGS)


def _write_settings(node: Sandbox) -> None:
    with TemporaryDirectory() as folder:
        settings = shutil.copytree(HERE / "settings", Path(folder, "settings"))
        authority = trustme.CA()
        authority.cert_pem.write_to_path(settings / "authority.pem")
        server = authority.issue_cert("127.0.0.1", "10.96.0.1", "kubernetes.default.svc")
        server.private_key_and_cert_chain_pem.write_to_path(settings / "server.pem")
        trustme.CA().private_key_pem.write_to_path(settings / "accounts.pem")
        node.hand_over(settings, SETTINGS.name)
    (node.lib / "bin").mkdir()
    for program in (node.lib / "../usr/bin/kubectl", helm()):
        client = node.lib / "bin" / program.name
        client.write_text(CLIENT.format(pid=node.pid, lib=node.lib, program=program))
        client.chmod(0o755)


def _start(node: Sandbox) -> None:
    system = Namespace(node, "kube-system")
    node.run("sh", "-ec", NETWORK)
    node.start("etcd", "etcd", f"--data-dir={LIB}/etcd")
    node.start("kube-apiserver", "kube-apiserver", *API_SERVER)
    node.start("containerd", "unshare", "--mount", "--propagation=unchanged", "sh", "-c", CONTAINERD)
    load_programs(node)
    eventually(lambda: system.attempt("get", "--raw=/readyz").returncode == 0)
    node.start("kube-controller-manager", "kube-controller-manager", *CONTROLLER_MANAGER)
    node.start("kube-scheduler", "kube-scheduler", *ONLY_ONE)
    node.start("kubelet", "kubelet", *KUBELET)
    node.start("kube-proxy", "kube-proxy", f"--config={SETTINGS}/kube-proxy.yaml")
    system.kubectl("apply", "--filename", HERE / "cluster.yaml")
    load_canary(node)
    system.wait_rolled_out("coredns")
