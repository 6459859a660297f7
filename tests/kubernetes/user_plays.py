"""Faults that users suffer while each listed pod works, and what canary must report about them."""

import json
import time
from dataclasses import dataclass

from tests.deploy.rollout_figures import Message, calm_end, has_name, pages_of
from tests.kubernetes.installing import CHAT_PODS
from tests.kubernetes.node import WAIT_S
from tests.kubernetes.outcomes import RESULTS, Outcome, after, unmet
from tests.kubernetes.sandbox import Sandbox
from tests.kubernetes.stage import CALM_S, Stage, new_stage

WAY_IN_PAGE_S_MAX = 40
SPLIT_PAGE_S_MAX = 20
LASTS_S = 60
"""How long a fault lasts at least. Canary must not report an end meanwhile."""
UNREADY_S = 20

ASK_DNS = """
import socket, sys, time
while socket.gethostbyname("chat-nodes") not in sys.argv:
    time.sleep(0.5)
print(time.time())
"""


def _patch(service: str, **spec: object) -> tuple[str, ...]:
    return ("patch", f"service/{service}", f"--patch={json.dumps({'spec': spec})}")


WAY_IN_FAULTS = {
    "ingress": [("scale", "deployment/ingress", f"--replicas={count}") for count in (0, 1)],
    "port": [_patch("chat", ports=[{"port": 80, "targetPort": port}]) for port in (8081, 8080)],
    "selector": [_patch("chat", selector={"colour": colour}) for colour in ("bleu", "blue")],
}
"""The words of kubectl that cause each fault, and those that repair it."""


@dataclass(frozen=True, slots=True)
class WayInFails:
    """The ingress is down, or the users' Service is wrong: one page, which blames the way in and no pod."""

    mode: str
    fault: str

    @property
    def name(self) -> str:
        return f"{self.mode}-way-in-{self.fault}"

    def play(self, node: Sandbox) -> Outcome:
        cause, repair = WAY_IN_FAULTS[self.fault]
        with new_stage(node, RESULTS / self.name, self.mode) as stage:
            time.sleep(CALM_S)
            began_at = time.time()
            stage.change(*cause)
            page_s, misses = _watch_fault(stage, began_at, WAY_IN_PAGE_S_MAX)
            users = stage.note_users(began_at)
            stage.change(*repair)
            stage.wait_messages(calm_end, WAIT_S)
            misses += way_in_misses(stage, stage.messages())
        demands = {"users could connect": users.refusals > users.connections}
        return Outcome(misses + unmet(demands), f"page {after(page_s)}; users: {users}")


def way_in_misses(stage: Stage, messages: list[Message]) -> list[str]:
    """Rate the messages about a fault of the way in, and its repair."""
    pages = pages_of(messages)
    names = [name for pod in stage.pods() for name in (pod.name, pod.address) if name]
    demands = {
        "not one page": len(pages) == 1,
        "the page does not blame the way in": pages and "the way in" in pages[0].text,
        "a message names a pod": not any(has_name(one.text, name) for one in messages for name in names),
        "not RECOVERING": calm_end(messages),
    }
    return unmet(demands)


@dataclass(frozen=True, slots=True)
class BlueGreen:
    """Both Services switch to pods with another Redis prefix. The old pods keep their users.

    With DNS, the time for the page counts from its first new answer, which its cache delays by up to 30 s.
    """

    mode: str

    @property
    def name(self) -> str:
        return f"{self.mode}-blue-green"

    def play(self, node: Sandbox) -> Outcome:
        with new_stage(node, RESULTS / self.name, self.mode) as stage:
            green = json.loads(json.dumps(stage.chat.manifest()).replace('"blue"', '"green"'))
            green["metadata"]["name"] = "green"
            (container,) = green["spec"]["template"]["spec"]["containers"]
            container["env"] = [{"name": "CENTRIFUGO_ENGINE_REDIS_PREFIX", "value": "v2"}]
            stage.namespace.apply(green)
            stage.namespace.wait_rolled_out("green")
            time.sleep(CALM_S)
            began_at = time.time()
            stage.change(*_patch("chat", selector={"colour": "green"}), "service/chat-nodes")
            lag_s = _wait_green_in_dns(stage) - began_at if self.mode == "dns" else 0
            page_s, misses = _watch_fault(stage, began_at, lag_s + SPLIT_PAGE_S_MAX)
            users = stage.note_users(began_at)
            stage.change("delete", "deployment/chat")
            stage.wait_messages(calm_end, WAIT_S)
            demands = {"users missed nothing": users.missing, "not RECOVERING": calm_end(stage.messages())}
        lag = f", new answer of DNS {after(lag_s)}" if lag_s else ""
        return Outcome(misses + unmet(demands), f"page {after(page_s)}{lag}; users: {users}")


def _wait_green_in_dns(stage: Stage) -> float:
    """Return the Unix time at which DNS first gives the agent's pod the address of a green pod."""
    green = [pod.address for pod in stage.pods() if pod.name.startswith("green")]
    words = ["exec", "deployment/canary", "--", "timeout", WAIT_S, "python", "-c", ASK_DNS, *green]
    return float(stage.namespace.kubectl(*words))


@dataclass(frozen=True, slots=True)
class UnreadyPod:
    """A pod turns unready and keeps its users. Then it loses Redis."""

    mode: str

    @property
    def name(self) -> str:
        return f"{self.mode}-unready"

    def play(self, node: Sandbox) -> Outcome:
        with new_stage(node, RESULTS / self.name, self.mode) as stage:
            *_, pod = stage.namespace.get("pods", CHAT_PODS)
            name, address = pod["metadata"]["name"], pod["status"]["podIP"]
            with stage.failing_probes(address):
                unready = ("wait", f"pod/{name}", "--for=condition=Ready=false", f"--timeout={WAIT_S}s")
                stage.change(*unready)
                time.sleep(UNREADY_S)
                began_at = time.time()
                with stage.cut_off_from_redis(address):
                    page_s, misses = _watch_fault(stage, began_at, SPLIT_PAGE_S_MAX)
                    users = stage.note_users(began_at)
            stage.wait_messages(calm_end, WAIT_S)
            demands = {"users missed nothing": users.missing, "not RECOVERING": calm_end(stage.messages())}
        return Outcome(misses + unmet(demands), f"page {after(page_s)}; users: {users}")


def _watch_fault(stage: Stage, began_at: float, page_s_max: float) -> tuple[float | None, list[str]]:
    """Let a fault last. Return the seconds until its page, and the misses."""
    page = stage.wait_page(began_at, 2 * LASTS_S)
    time.sleep(max(0, began_at + LASTS_S - time.time()))
    page_s, messages = page and page.at - began_at, stage.messages()
    demands = {
        "an alert before the fault": all(message.at >= began_at for message in messages),
        "no page in time": page_s is not None and page_s <= page_s_max,
        "RECOVERING before the repair": all(one.word not in ("RECOVERING", "RESOLVED") for one in messages),
    }
    return page_s, unmet(demands)
