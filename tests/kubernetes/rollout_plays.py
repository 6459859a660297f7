"""Good and bad rollouts, and what canary must report about them."""

import time
from collections.abc import Sequence
from dataclasses import dataclass

from tests.deploy.rollout_figures import Figures, Message, Pod, calm_end, figures_of, pages_of
from tests.kubernetes.installing import AGENT_PODS, CHAT_PODS, Chat
from tests.kubernetes.node import WAIT_S, eventually
from tests.kubernetes.outcomes import RESULTS, Outcome, after, unmet
from tests.kubernetes.sandbox import Sandbox
from tests.kubernetes.stage import CALM_S, Stage, new_stage, stage_without_agent

FAULTS = {"memory": "CENTRIFUGO_ENGINE_TYPE=memory", "prefix": "CENTRIFUGO_ENGINE_REDIS_PREFIX=v2"}
"""With `memory`, no new pod reaches any other. With `prefix`, only new and old pods miss each other."""

RECOVERING_S_MAX = {"api": 60, "dns": 90}
PAGE_MEDIAN_S_MAX = 20
CUT_OFF_S_MAX = 15
STATUS_OK_S = 60
SERVED_S = 20
"""A rollout is undone only when a bad pod has served so long. A StatefulSet first waits for `preStop`."""
DELETION_NOISE_S = 5
"""How much the time to delete a pod varies on a busy node. A pod that waited for canary would take 60 s."""


@dataclass(frozen=True, slots=True)
class BadRollout:
    """A bad setting is rolled out and undone. When that is resolved, a pod is cut off from Redis."""

    mode: str
    fault: str
    has_pre_stop: bool
    undo_after_s: int

    @property
    def name(self) -> str:
        return f"{self.mode}-{self.fault}-{'prestop' if self.has_pre_stop else 'plain'}-{self.undo_after_s}"

    def play(self, node: Sandbox) -> Outcome:
        with new_stage(node, RESULTS / self.name, self.mode, Chat(has_pre_stop=self.has_pre_stop)) as stage:
            healthy = _roll_out_and_undo(stage, self.fault, self.undo_after_s)
            stage.wait_messages(_are_all_over, 2 * WAIT_S)
            figures = figures_of(stage.messages(), stage.pods(), healthy, self.mode)
            cut_off_s = _cut_off(stage)
        misses = figures.misses(RECOVERING_S_MAX[self.mode])
        if cut_off_s is None or cut_off_s > CUT_OFF_S_MAX:
            misses.append("no page in time for the pod that was cut off")
        return Outcome(misses, f"{_measured(figures)}; for a cut-off pod {after(cut_off_s)}", figures)


@dataclass(frozen=True, slots=True)
class BadStatefulUpdate:
    """The pods of a StatefulSet get the memory engine one by one, and that is undone."""

    has_pre_stop: bool
    undo_after_s: int
    mode: str = "api"

    @property
    def name(self) -> str:
        return f"{self.mode}-statefulset-{'prestop' if self.has_pre_stop else 'plain'}-{self.undo_after_s}"

    def play(self, node: Sandbox) -> Outcome:
        with new_stage(node, RESULTS / self.name, self.mode, Chat("StatefulSet", self.has_pre_stop)) as stage:
            healthy = _roll_out_and_undo(stage, "memory", self.undo_after_s)
            stage.wait_messages(calm_end, WAIT_S)
            messages, pods = stage.messages(), stage.pods()
        figures = figures_of(messages, pods, healthy, self.mode)
        repaired_at = max(pod.exited_at for pod in pods if pod.revision != healthy and pod.ready_at)
        early = [m for m in messages if m.word in ("RECOVERING", "RESOLVED") and m.at < repaired_at]
        demands = {"not one page": figures.pages == 1, "RECOVERING before the repair": not early}
        return Outcome(figures.misses(RECOVERING_S_MAX[self.mode]) + unmet(demands), _measured(figures))


@dataclass(frozen=True, slots=True)
class HealthyChanges:
    """Five restarts, and scaling to 2 and to 6 pods: no alert, and `status` is OK a minute after each.

    No pod takes longer to exit than in a restart before canary was installed.
    """

    mode: str
    chat: Chat

    @property
    def name(self) -> str:
        return f"{self.mode}-healthy-{self.chat.kind.lower()}"

    def play(self, node: Sandbox) -> Outcome:
        restart = ("rollout", "restart", self.chat.workload)
        scalings = [("scale", self.chat.workload, f"--replicas={count}") for count in (2, 6)]
        with stage_without_agent(node, RESULTS / self.name, self.chat) as stage:
            stage.change(*restart)
            stage.wait_rolled_out()
            stage.start_agent(self.mode)
            began_at = time.time()
            misses = _change_healthily(stage, "chat", self.chat.kind, [*5 * [restart], *scalings])
            users = stage.note_users(began_at)
            deleted = [pod for pod in stage.pods() if pod.exited_at]
        alone_s = _longest_deletion_s([pod for pod in deleted if pod.deleted_at < began_at])
        watched_s = _longest_deletion_s([pod for pod in deleted if pod.deleted_at >= began_at])
        if watched_s > alone_s + DELETION_NOISE_S:
            misses.append("the deletion of a pod took longer")
        deletions = f"deleting a pod took up to {watched_s:.0f} s, and {alone_s:.0f} s without canary"
        return Outcome(misses, f"{deletions}; users: {users}")


@dataclass(frozen=True, slots=True)
class IngressRestarts:
    """An ingress with two replicas is restarted three times: no alert, and `status` is OK after each."""

    mode: str

    @property
    def name(self) -> str:
        return f"{self.mode}-healthy-ingress"

    def play(self, node: Sandbox) -> Outcome:
        with new_stage(node, RESULTS / self.name, self.mode, Chat(ingresses=2)) as stage:
            began_at = time.time()
            restarts = 3 * [("rollout", "restart", "deployment/ingress")]
            misses = _change_healthily(stage, "ingress", "Deployment", restarts)
            return Outcome(misses, f"users: {stage.note_users(began_at)}")


@dataclass(frozen=True, slots=True)
class AgentDeleted:
    """Canary's pod is deleted in an incident: its successor neither crashes nor pages, and sees the end."""

    mode: str

    @property
    def name(self) -> str:
        return f"{self.mode}-agent-deleted"

    def play(self, node: Sandbox) -> Outcome:
        with new_stage(node, RESULTS / self.name, self.mode) as stage:
            healthy = roll_out(stage, "memory")
            time.sleep(90)  # the failure has its full size, and so no reason to page again
            before = stage.messages()
            stage.change("delete", "pod", f"--selector={AGENT_PODS}")
            stage.namespace.wait_rolled_out("canary")
            time.sleep(60)
            undo(stage, healthy)
            stage.wait_messages(calm_end, WAIT_S)
            after = stage.messages()[len(before) :]
            (successor,) = stage.namespace.get("pods", AGENT_PODS)
        demands = {
            "no page before the deletion": pages_of(before),
            "the successor has crashed": successor["status"]["containerStatuses"][0]["restartCount"] == 0,
            "a second page": not pages_of(after),
            "not RECOVERING": calm_end(after),
        }
        return Outcome(unmet(demands))


def roll_out(stage: Stage, fault: str) -> str:
    """Begin a bad rollout after some calm, and return the healthy revision."""
    time.sleep(CALM_S)
    (healthy,) = {pod.revision for pod in stage.pods()}
    stage.change("set", "env", stage.chat.workload, FAULTS[fault])
    return healthy


def undo(stage: Stage, healthy: str) -> None:
    """Undo the rollout, and wait until the bad pods have exited."""
    stage.change("rollout", "undo", stage.chat.workload)
    stage.wait_rolled_out()
    eventually(lambda: all(pod.exited_at for pod in stage.pods() if pod.revision != healthy and pod.ready_at))


def _roll_out_and_undo(stage: Stage, fault: str, undo_after_s: int) -> str:
    healthy = roll_out(stage, fault)
    began_at = time.time()
    time.sleep(undo_after_s)
    eventually(lambda: any(_has_served(pod) for pod in stage.pods() if pod.revision != healthy))
    undo(stage, healthy)
    stage.note_users(began_at)
    time.sleep(CALM_S)  # an incident may yet open
    return healthy


def _has_served(pod: Pod) -> bool:
    return pod.ready_at is not None and time.time() >= pod.ready_at + SERVED_S


def _measured(figures: Figures) -> str:
    return f"page {after(figures.page_s)}, {figures.pages} in all; RECOVERING {after(figures.recovering_s)}"


def _change_healthily(stage: Stage, name: str, kind: str, changes: Sequence[Sequence[str]]) -> list[str]:
    """Make the changes to a workload one after the other, and return the misses."""
    misses = []
    time.sleep(CALM_S)
    for number, words in enumerate(changes, 1):
        stage.change(*words)
        stage.namespace.wait_rolled_out(name, kind)
        time.sleep(STATUS_OK_S)
        status = stage.status()
        headline = (status.stdout or status.stderr).partition("\n")[0]
        stage.note(f"canary status: {headline}")
        if not headline.startswith("OK "):  # SUSPECT exits with 0 too
            misses.append(f"not OK after change {number}: {headline}")
    return misses + [f"an alert: {message.data['summary']}" for message in stage.messages()]


def _longest_deletion_s(pods: Sequence[Pod]) -> float:
    return max(pod.exited_at - pod.deleted_at for pod in pods)


def _are_all_over(messages: list[Message]) -> bool:
    last_words = {message.data["subject"]: message.body["type"] for message in messages}
    return all(word.endswith(".resolved") for word in last_words.values())


def _cut_off(stage: Stage) -> float | None:
    *_, pod = stage.namespace.get("pods", CHAT_PODS)
    began_at = time.time()
    with stage.cut_off_from_redis(pod["status"]["podIP"]):
        page = stage.wait_page(began_at, 6 * CUT_OFF_S_MAX)
    return page and page.at - began_at
