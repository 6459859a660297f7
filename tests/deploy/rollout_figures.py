"""Rates canary's alerts about a bad rollout against what Kubernetes has recorded about the pods."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import takewhile

from tests.support.proving import Json

RESOLVE_HOLD_S = 120
"""The default of `resolve_hold`, by which RESOLVED follows RECOVERING."""


@dataclass(frozen=True, slots=True)
class Pod:
    """A pod of the chat. Its times are Unix times, which Kubernetes rounds down to seconds."""

    name: str
    revision: str
    """The name of its ReplicaSet, or of its StatefulSet's ControllerRevision."""
    address: str = ""
    ready_at: float | None = None
    deleted_at: float | None = None
    exited_at: float | None = None
    is_stateful: bool = False


def pods_of(watched: str) -> list[Pod]:
    """Return the pods in the output of `kubectl get pods --watch --output=json`, which may be unfinished."""
    facts: dict[str, Json] = {}
    for text in re.findall(r"^\{$.*?^\}$", watched, re.MULTILINE | re.DOTALL):
        state = json.loads(text)
        metadata, status = state["metadata"], state["status"]
        known = facts.setdefault(metadata["uid"], {"name": metadata["name"]})
        for owner in metadata.get("ownerReferences", ()):
            known["is_stateful"] = owner["kind"] == "StatefulSet"
            known["revision"] = metadata["labels"].get("controller-revision-hash", owner["name"])
        if "podIP" in status:
            known["address"] = status["podIP"]
        for condition in status.get("conditions", ()):
            if (condition["type"], condition["status"]) == ("Ready", "True"):
                known.setdefault("ready_at", _unix_time(condition["lastTransitionTime"]))
        if "deletionTimestamp" in metadata:  # the end of the grace period
            asked_at = _unix_time(metadata["deletionTimestamp"]) - metadata["deletionGracePeriodSeconds"]
            known.setdefault("deleted_at", asked_at)
            for container in status.get("containerStatuses", ()):
                if finished := container["state"].get("terminated", {}).get("finishedAt"):
                    known["exited_at"] = _unix_time(finished)
    return [Pod(**known) for known in facts.values()]


def _unix_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


@dataclass(frozen=True, slots=True)
class Message:
    """The body of a webhook request, with the Unix time of its arrival."""

    at: float
    body: Json

    @property
    def data(self) -> Json:
        return self.body["data"]

    @property
    def word(self) -> str:
        """The first word of this message in a chat, or the type of one that is about no incident."""
        if self.body["type"] == "incident.opened":
            return "TICKET" if self.data.get("is_ticket") else "PAGE"
        if self.body["type"] == "incident.updated":
            return "RECOVERING" if self.data.get("is_recovering") else "UPDATE"
        if self.body["type"] == "incident.resolved":
            return "CLOSED" if self.data.get("unobserved") else "RESOLVED"
        return self.body["type"]

    @property
    def next_step(self) -> str:
        """The advice that the reader sees."""
        step = self.data.get("briefing", {}).get("next_step", "")
        return step if step in self.data["description"] else ""

    @property
    def text(self) -> str:
        lines = re.split(r" (?=(?:Where|Changed|Next|Example): )", self.data["description"])
        return "\n    ".join([f"{self.word} {self.data['summary']}", *filter(None, lines)])


def pages_of(messages: Sequence[Message]) -> list[Message]:
    return [message for message in messages if message.word == "PAGE"]


@dataclass(frozen=True, slots=True)
class Figures:
    """How canary has reported one bad rollout and its undoing."""

    incidents: int
    pages: int
    is_escalation: bool
    """Each further page has another kind of failure, or fewer messages that arrive."""
    names_rollout: bool
    """The first page says what has changed, and advises to undo it."""
    page_s: float | None
    """From the readiness of the first bad pod to the first page."""
    wrong_advice: tuple[str, ...]
    """The next steps that name a healthy or deleted pod, or the healthy ReplicaSet."""
    recovering_s: float | None
    """From the exit of the last bad pod to the RECOVERING after which no failure was reported.

    An incident has only one RECOVERING. If that came in a pause, this is the time to RESOLVED, less the hold.
    """

    def misses(self, recovering_s_max: float) -> list[str]:
        """Return each way in which the report was not as it must be."""
        is_in_time = self.recovering_s is not None and self.recovering_s <= recovering_s_max
        demands = {
            "not one incident": self.incidents == 1,
            "a further page that is no escalation": self.pages <= 2 and self.is_escalation,
            "no page names the rollout": self.names_rollout,
            "advice about a healthy or deleted pod": not self.wrong_advice,
            "not RECOVERING in time": is_in_time,
        }
        return [miss for miss, is_met in demands.items() if not is_met]


def figures_of(messages: Sequence[Message], pods: Sequence[Pod], healthy: str, mode: str) -> Figures:
    """Rate the messages. All pods that are not of the revision `healthy` are bad."""
    bad = [pod for pod in pods if pod.revision != healthy and pod.ready_at is not None]
    pages = pages_of(messages)
    page_s = recovering_s = None
    if pages:
        page_s = pages[0].at - min(pod.ready_at for pod in bad)
    if calm := calm_end(messages):
        repaired_at = max(pod.exited_at for pod in bad if pod.exited_at is not None)
        recovering_s = calm[0].at - repaired_at
        has_paused = any(message.word == "RECOVERING" and message.at < repaired_at for message in messages)
        if calm[0].word == "RESOLVED" and has_paused:
            recovering_s -= RESOLVE_HOLD_S
    return Figures(
        incidents=len({message.data["subject"] for message in messages}),
        pages=len(pages),
        is_escalation=all(_is_worse(page, pages[0]) for page in pages[1:]),
        names_rollout=bool(pages) and _names_rollout(pages[0], bad, mode),
        page_s=page_s,
        wrong_advice=tuple(
            message.next_step for message in messages if _advises_wrongly(message, pods, healthy)
        ),
        recovering_s=recovering_s,
    )


def calm_end(messages: Sequence[Message]) -> list[Message]:
    """Return the last messages that report no failure."""
    return list(takewhile(lambda message: message.word in ("RECOVERING", "RESOLVED"), messages[::-1]))[::-1]


def _is_worse(page: Message, first: Message) -> bool:
    if page.data["kind"] != first.data["kind"]:
        return True
    return None not in (page.data["reach"], first.data["reach"]) and page.data["reach"] < first.data["reach"]


def _names_rollout(page: Message, bad: Sequence[Pod], mode: str) -> bool:
    briefing = page.data["briefing"]
    if (briefing["advice"] or {}).get("action") != "undo-rollout" or "undo" not in page.next_step:
        return False
    if mode == "dns":
        return any(has_name(briefing["changed"], pod.address) for pod in bad)
    if bad[0].is_stateful:
        return any(has_name(briefing["changed"], pod.name) for pod in bad)
    return all(has_name(line, bad[0].revision) for line in (briefing["changed"], page.next_step))


def _advises_wrongly(message: Message, pods: Sequence[Pod], healthy: str) -> bool:
    names = {healthy, *(name for pod in pods for name in (pod.name, pod.address) if name)}
    for pod in pods:  # the pods of a StatefulSet take over each other's names
        is_deleted = pod.deleted_at is not None and pod.deleted_at < message.at
        if pod.revision != healthy and not is_deleted and (pod.ready_at or 0) <= message.at:
            names -= {pod.name, pod.address}
    return any(has_name(message.next_step, name) for name in names)


def has_name(text: str, name: str) -> bool:
    return bool(re.search(rf"(?<![\w.-]){re.escape(name)}(?![\w-])", text))
