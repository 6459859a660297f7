"""Runs the real control plane of Kubernetes without nodes: the test plays the kubelet, and reports the state of the pods itself."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.support.proving import ROOT, wait_until

BIN = ROOT / ".kubernetes/bin"
HOST = "127.0.29.1"
API, STORE = f"https://{HOST}:6443", f"http://{HOST}:2379"
TOKEN = "control-plane-test"
CONTROLLERS = ("deployment", "replicaset", "cronjob", "job", "endpointslice", "serviceaccount")
NODE = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node"}}

Object = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ControlPlane:
    """A running control plane. Its methods use one namespace."""

    http: httpx.Client
    namespace: str = "default"

    def new_namespace(self, name: str) -> "ControlPlane":
        """Create an empty namespace, and return the control plane for it."""
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
        return ControlPlane(self.http, name)

    def create(self, thing: Object) -> Object:
        """Create an object, as `kubectl create` does."""
        return self._call("POST", self._path(thing), thing)

    def change(self, thing: Object, change: Object, part: str = "") -> Object:
        """Merge `change` into an object, or into a part of it such as `/status`."""
        return self._call("PATCH", f"{self._path(thing)}/{thing['metadata']['name']}{part}", change)

    def delete(self, thing: Object, grace_s: int | None = None) -> None:
        """Delete an object. With `grace_s=0` it is gone at once, as if the kubelet had ended the pod."""
        options = {} if grace_s is None else {"gracePeriodSeconds": grace_s}
        self._call("DELETE", f"{self._path(thing)}/{thing['metadata']['name']}", options)

    def all(self, version: str, kind: str) -> list[Object]:
        """Return all objects of a kind."""
        found = self._call("GET", self._path({"apiVersion": version, "kind": kind}))
        return [{"apiVersion": version, "kind": kind, **thing} for thing in found["items"]]

    def pods(self) -> list[Object]:
        """Return all pods, the oldest first."""
        return sorted(self.all("v1", "Pod"), key=lambda pod: str(pod["metadata"]["creationTimestamp"]))

    def run(self, pod: Object, phase: str = "Running", ready: bool = True, ip: str = "") -> None:
        """Assign a pod to the node unless it has one, and report its state."""
        name = pod["metadata"]["name"]
        if "nodeName" not in pod["spec"]:
            binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": "node"}}
            self._call("POST", f"{self._path(pod)}/{name}/binding", binding)
        condition = {"type": "Ready", "status": str(ready)}
        ip = ip or f"10.1.0.{len(self.pods())}"
        status = {"phase": phase, "conditions": [condition], "podIP": ip, "podIPs": [{"ip": ip}]}
        self.change(pod, {"status": status}, "/status")

    def _call(self, method: str, path: str, body: Object | None = None) -> Any:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        content = None if body is None else json.dumps(body)
        answer = self.http.request(method, path, content=content, headers={"content-type": kind})
        assert answer.is_success, answer.text
        return answer.json()

    def _path(self, thing: Object) -> str:
        version, kind = thing["apiVersion"], thing["kind"].lower()
        plural = f"{kind[:-1]}ies" if kind.endswith("y") else f"{kind}s"
        place = "" if kind in ("namespace", "node") else f"/namespaces/{self.namespace}"
        return f"/{'apis' if '/' in version else 'api'}/{version}{place}/{plural}"


@contextmanager
def control_plane_running(place: Path) -> Iterator[ControlPlane]:
    """Start a control plane, and stop it after the block."""
    key, public = place / "key.pem", place / "public.pem"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    subprocess.run(["openssl", "rsa", "-in", key, "-pubout", "-out", public], check=True, capture_output=True)
    (place / "tokens.csv").write_text(f'{TOKEN},admin,1,"system:masters"\n')
    access = {
        "clusters": [{"name": "test", "cluster": {"server": API, "insecure-skip-tls-verify": True}}],
        "users": [{"name": "admin", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    (place / "access.yaml").write_text(json.dumps(access))  # YAML, as all JSON is
    peers = f"http://{HOST}:2380"
    etcd = {"data-dir": place / "etcd", "listen-client-urls": STORE, "advertise-client-urls": STORE}
    etcd |= {"listen-peer-urls": peers, "initial-advertise-peer-urls": peers}
    etcd |= {"initial-cluster": f"default={peers}"}
    api = {"etcd-servers": STORE, "bind-address": HOST, "advertise-address": HOST, "secure-port": 6443}
    api |= {"cert-dir": place, "token-auth-file": place / "tokens.csv", "authorization-mode": "RBAC"}
    api |= {"service-account-issuer": API, "service-account-key-file": public}
    api |= {"service-account-signing-key-file": key, "service-cluster-ip-range": "10.0.0.0/24"}
    manager = {"kubeconfig": place / "access.yaml", "leader-elect": "false", "secure-port": 0}
    manager |= {"controllers": ",".join(f"{name}-controller" for name in CONTROLLERS)}
    with ExitStack() as stack:
        stack.enter_context(_running(place, "etcd", etcd))
        stack.enter_context(_running(place, "kube-apiserver", api))
        # The API server makes its own certificate.
        headers = {"authorization": f"Bearer {TOKEN}"}
        http = httpx.Client(base_url=API, headers=headers, verify=False, trust_env=False, timeout=30)
        plane = ControlPlane(stack.enter_context(http))
        wait_until(lambda: _is_ready(http))
        plane.create(NODE)
        stack.enter_context(_running(place, "kube-controller-manager", manager))
        yield plane


@contextmanager
def coredns_running(place: Path) -> Iterator[None]:
    """Run CoreDNS on 127.0.0.1 for the control plane in `place`. It caches answers for 30 s, and forwards nothing."""
    zone = f"kubernetes cluster.local {{\nkubeconfig {place / 'access.yaml'} test\nttl 30\n}}"
    (place / "Corefile").write_text(f".:53 {{\nbind 127.0.0.1\n{zone}\ncache 30\n}}\n")
    with _running(place, "coredns", {"conf": place / "Corefile"}):
        yield


def _is_ready(http: httpx.Client) -> bool:
    try:
        return http.get("/readyz").is_success
    except httpx.TransportError:
        return False


@contextmanager
def _running(place: Path, program: str, options: dict[str, object]) -> Iterator[None]:
    words = [f"--{name}={value}" for name, value in options.items()]
    with (place / f"{program}.log").open("wb") as log:
        process = subprocess.Popen([BIN / program, *words], stdout=log, stderr=log)
        try:
            yield
        finally:
            process.kill()
            process.wait()
