"""A namespace with a chat, its users and an agent, whose alerts and pods are recorded in a folder."""

import json
import shutil
import sqlite3
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.deploy.rollout_figures import Message, Pod, pages_of, pods_of
from tests.kubernetes.installing import CHAT_PODS, CHAT_SECRET, Chat, create_secret, install_chart
from tests.kubernetes.node import ADDRESS, Namespace, eventually, new_namespace
from tests.kubernetes.sandbox import Sandbox
from tests.kubernetes.users import Experience, Users
from tests.outputs.receiver import Receiver
from tests.support.proving import Json, stop

MODES = {"api": 'kubernetes_service = "chat-nodes"', "dns": "address_per_node = true"}
CONFIG = """
[shards.chat]
driver = "centrifugo"
secret_env = "CHAT_SECRET"
channel = "canary:heartbeats"
public_url = "http://ingress.{namespace}.svc.cluster.local."
url = "http://chat-nodes.{namespace}.svc.cluster.local.:8080"
{mode}

[alerts.hook]
kind = "webhook"
url = "{webhook}"
secret_env = "HOOK_SECRET"
"""
SECRETS = {"CHAT_SECRET": CHAT_SECRET, "HOOK_SECRET": f"whsec_{b64encode(bytes(32)).decode()}"}
PLAIN_CHAT = Chat()

CALM_S = 30
"""How long canary watches the healthy chat before a play begins."""


@dataclass(frozen=True, slots=True)
class Stage:
    """A healthy chat with its users."""

    namespace: Namespace
    chat: Chat
    users: Users
    webhook: Receiver
    folder: Path

    def values(self, mode: str) -> Json:
        """Return the values of the chart."""
        selector = self.chat.manifest()["spec"]["selector"]["matchLabels"]
        return {
            "config": CONFIG.format(
                namespace=self.namespace.name, mode=MODES[mode], webhook=self.webhook.url
            ),
            "nodeServices": {"chat-nodes": {"selector": selector, "port": 8080}},
        }

    def start_agent(self, mode: str) -> None:
        """Install the chart, and wait until the agent has found the chat healthy."""
        self.note(f"install canary, which finds the pods by {mode.upper()}")
        create_secret(self.namespace, SECRETS)
        install_chart(self.namespace, self.values(mode), "--wait")
        eventually(lambda: self.status().returncode == 0)

    def messages(self) -> list[Message]:
        """Return the agent's alerts so far. One that was sent twice counts once, as for a receiver."""
        by_id: dict[str, Message] = {}
        for request in list(self.webhook.requests):
            by_id.setdefault(request.headers["webhook-id"], Message(request.wall, request.json))
        return list(by_id.values())

    def pods(self) -> list[Pod]:
        """Return all pods that the chat has had."""
        return pods_of((self.folder / "pods.json").read_text())

    def change(self, *words: str) -> None:
        """Run a command of kubectl, and note it for the story."""
        self.note(f"kubectl {' '.join(words)}")
        self.namespace.kubectl(*words)

    def note(self, text: str) -> None:
        with (self.folder / "steps.txt").open("a") as steps:
            steps.write(f"{time.time():.3f} {text}\n")

    def status(self) -> subprocess.CompletedProcess[str]:
        """Type `canary status` in the agent's pod."""
        return self.namespace.attempt(
            "exec", "deployment/canary", "--", "canary", "status", "http://localhost:9464"
        )

    def wait_messages(self, are_enough: Callable[[list[Message]], object], within_s: float) -> None:
        """Wait for messages, but go on after `within_s`: the figures then show what is missing."""
        give_up_at = time.monotonic() + within_s
        while not are_enough(self.messages()) and time.monotonic() < give_up_at:
            time.sleep(0.5)

    def wait_page(self, since: float, within_s: float) -> Message | None:
        """Return the first page after a Unix time."""

        def first(messages: list[Message]) -> Message | None:
            return next((page for page in pages_of(messages) if page.at >= since), None)

        self.wait_messages(first, within_s)
        return first(self.messages())

    def wait_rolled_out(self) -> None:
        self.namespace.wait_rolled_out("chat", self.chat.kind)

    def note_users(self, since: float) -> Experience:
        experience = self.users.since(since)
        self.note(f"users in the last {time.time() - since:.0f} s: {experience}")
        return experience

    def cut_off_from_redis(self, address: str) -> AbstractContextManager[None]:
        self.note(f"cut {address} off from Redis")
        return self._dropping("forward", f"ip saddr {address} tcp dport 6379")

    def failing_probes(self, address: str) -> AbstractContextManager[None]:
        """Keep the kubelet from reaching a pod, which turns unready and goes on serving."""
        self.note(f"let the readiness probe of {address} fail")
        return self._dropping("output", f"ip daddr {address} tcp dport 8080")

    @contextmanager
    def _dropping(self, hook: str, packets: str) -> Iterator[None]:
        table = f"inet {self.namespace.name}-{hook}"
        chain = f"chain cut {{ type filter hook {hook} priority 0; {packets} drop; }}"
        self.namespace.sandbox.run("nft", f"table {table} {{ {chain}; }}")
        try:
            yield
        finally:
            self.namespace.sandbox.run("nft", f"delete table {table}")

    def story(self) -> str:
        """Return the steps, the changes of the pods and the messages, in the order of time."""
        steps = (line.split(" ", 1) for line in (self.folder / "steps.txt").read_text().splitlines())
        lines = [(float(at), f"$ {text}") for at, text in steps]
        lines += [(message.at, message.text) for message in self.messages()]
        for pod in self.pods():
            changes = {"is ready": pod.ready_at, "is deleted": pod.deleted_at, "exits": pod.exited_at}
            name = f"{pod.name} ({pod.address})"
            lines += [(at, f"  {name} {change}") for change, at in changes.items() if at is not None]
        return "".join(f"{time.strftime('%H:%M:%S', time.gmtime(at))} {text}\n" for at, text in sorted(lines))

    def keep(self, journal: Path) -> None:
        bodies = (json.dumps({"at": message.at, **message.body}) + "\n" for message in self.messages())
        (self.folder / "messages.jsonl").write_text("".join(bodies))
        (self.folder / "story.txt").write_text(self.story())
        (self.folder / "agent.log").write_text(self.namespace.attempt("logs", "deployment/canary").stdout)
        if journal.exists():
            with (
                closing(sqlite3.connect(f"file:{journal}?mode=ro", uri=True)) as source,
                closing(sqlite3.connect(self.folder / journal.name)) as copy,
            ):
                source.backup(copy)


@contextmanager
def stage_without_agent(node: Sandbox, folder: Path, chat: Chat) -> Iterator[Stage]:
    """Set a stage in a namespace that is named like `folder`. What was in that folder is deleted."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    with ExitStack() as stack:
        namespace = stack.enter_context(new_namespace(node, folder.name))
        chat.start(namespace)
        watch = namespace.command("get", "pods", f"--selector={CHAT_PODS}", "--watch", "--output=json")
        with (folder / "pods.json").open("w") as record:
            stack.callback(stop, subprocess.Popen(watch, stdout=record))
        with node.network():
            webhook = stack.enter_context(Receiver(host=ADDRESS))
            users = stack.enter_context(Users(namespace.address_of("ingress"), CHAT_SECRET).chatting())
        stage = Stage(namespace, chat, users, webhook, folder)
        stage.note("the users are connected")
        stack.callback(stage.keep, namespace.add_volume("canary-journal") / "canary.sqlite")
        yield stage


@contextmanager
def new_stage(node: Sandbox, folder: Path, mode: str, chat: Chat = PLAIN_CHAT) -> Iterator[Stage]:
    with stage_without_agent(node, folder, chat) as stage:
        stage.start_agent(mode)
        yield stage
