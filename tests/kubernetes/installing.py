"""Puts the chat, its ingress and canary into a namespace."""

import json
import shutil
import time
from dataclasses import dataclass
from pathlib import Path
from subprocess import CompletedProcess
from tempfile import TemporaryDirectory

import yaml

from tests.kubernetes.images import REGISTRY
from tests.kubernetes.node import HERE, WAIT_S, Namespace
from tests.support.proving import Json
from tools.reference.chart import CHART, KUBERNETES

CHAT_PODS = "app.kubernetes.io/component=chat-server"
AGENT_PODS = "app.kubernetes.io/name=canary"
CHAT_SECRET = "a-secret-that-is-made-up-for-these-tests"

PRE_STOP_S = 35
"""Longer than DNS may list a pod that stops."""

INGRESS_LAG_S = 5
"""Traefik applies changes only every 2 s. Users who came earlier would all be on the first pod."""

SMALL_CPU = "10m"
"""Many agents share the node, and the scheduler would find no room for the CPU that each requests."""


@dataclass(frozen=True, slots=True)
class Chat:
    """How the chat is deployed."""

    kind: str = "Deployment"
    has_pre_stop: bool = False
    ingresses: int = 1

    @property
    def workload(self) -> str:
        """Its name for kubectl."""
        return f"{self.kind.lower()}/chat"

    def manifest(self) -> Json:
        """Return the Deployment or StatefulSet."""
        *_, manifest = _objects("chat.yaml")
        manifest["kind"] = self.kind
        if self.has_pre_stop:
            (container,) = manifest["spec"]["template"]["spec"]["containers"]
            container["lifecycle"] = {"preStop": {"sleep": {"seconds": PRE_STOP_S}}}
        return manifest

    def start(self, namespace: Namespace) -> None:
        namespace.apply(*_objects("chat.yaml")[:-1])
        start_way_in(namespace, self.ingresses)
        namespace.wait_rolled_out("redis")  # Centrifugo exits without it
        namespace.apply(self.manifest())
        namespace.wait_rolled_out("chat", self.kind)
        time.sleep(INGRESS_LAG_S)


def start_way_in(namespace: Namespace, ingresses: int = 1) -> None:
    *others, ingress = _objects("way_in.yaml")
    ingress["spec"]["replicas"] = ingresses
    namespace.apply(*others, ingress)
    namespace.wait_rolled_out("ingress")


def _objects(name: str) -> list[Json]:
    return list(yaml.safe_load_all((HERE / name).read_text()))


def create_secret(namespace: Namespace, variables: dict[str, str]) -> None:
    literals = [f"--from-literal={name}={secret}" for name, secret in variables.items()]
    namespace.kubectl("create", "secret", "generic", "canary", *literals)


def try_chart(namespace: Namespace, values: Json, *options: str) -> CompletedProcess[str]:
    """Install or upgrade the release `canary`, with the node's image."""
    usual = {"image": {"repository": f"{REGISTRY}/canary"}, "resources": {"requests": {"cpu": SMALL_CPU}}}
    words = ["upgrade", "--install", "canary", CHART, "--values=-", f"--timeout={WAIT_S}s", *options]
    return namespace.helm(*words, stdin=yaml.dump(usual | values))


def install_chart(namespace: Namespace, values: Json, *options: str) -> None:
    done = try_chart(namespace, values, *options)
    assert done.returncode == 0, done.stdout


def apply_kustomized(namespace: Namespace, folder: str, files: dict[str, str] | None = None) -> None:
    """Apply a folder of deploy/kubernetes with the node's image. `files` replace those in /etc/canary."""
    path = "/spec/template/spec/containers/0/resources/requests/cpu"
    patch = json.dumps([{"op": "replace", "path": path, "value": SMALL_CPU}])
    overlay: Json = {
        "resources": [f"kubernetes/{folder}"],
        "images": [{"name": "registry.example.com/canary", "newName": f"{REGISTRY}/canary"}],
        "patches": [{"target": {"kind": "Deployment"}, "patch": patch}],
    }
    with TemporaryDirectory() as place:
        if files:
            overlay["configMapGenerator"] = [{"name": "canary", "behavior": "replace", "files": [*files]}]
            for name, text in files.items():
                Path(place, name).write_text(text)
        shutil.copytree(KUBERNETES, Path(place, "kubernetes"))
        Path(place, "kustomization.yaml").write_text(yaml.dump(overlay))
        namespace.kubectl("apply", "--kustomize", place)
