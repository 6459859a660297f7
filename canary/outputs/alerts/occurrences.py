"""Chooses the label `occurrence`, by which Alertmanager tells the alerts of one failure from all others.

Alerts with equal labels are one alert. Without this label, the next incident or that of another installation
would wake no one, and its end would resolve both.

* A lone agent makes the value from its own id, so no other alert ever has it.
* Several agents must agree on the value, and so must scheduled runs that keep no journal. Theirs is a digest
  of the chat's addresses and a number. They join the occurrence that Alertmanager lists as failing. Otherwise
  they take the lowest number that no recent failure has, so agents that post at the same moment agree too.
"""

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from itertools import count

from msgspec import Struct

from canary.outputs.alerts.notifications import Notification
from canary.outputs.alerts.shared import Labels, ListedAlert

OCCURRENCE = "occurrence"

FAILURE_LABELS = ("alertname", "fleet", "kind", "function", "agent")
"""The labels that are equal in the alerts of all shards with one failure."""


class Occurrence(Struct):
    """The alerts about one subject in one Alertmanager server."""

    value: str
    """That of the label. Empty if the alerts were opened without it."""
    is_own: bool
    """True if no other agent, and no run with another journal, posts these alerts."""
    labels: list[dict[str, str]] = []
    """Those of each alert that may be open. After the end, of those that were open last."""
    has_ended: bool = False


def own_value(notice: Notification) -> str:
    """Return a value that no other failure of any agent gets."""
    # The faults of an agent have the same subject each time.
    name = notice.thread if notice.about == "incident" else f"{notice.thread}/{notice.opened_wall!r}"
    return blake2b(f"{name}/{sorted(notice.origin.chats.items())}".encode(), digest_size=6).hexdigest()


def common_value(
    notice: Notification, new: Sequence[Labels], listed: Iterable[ListedAlert], earlier: Iterable[Occurrence]
) -> str:
    """Return the value that other agents and runs choose for the same failure.

    Args:
        new: the labels of its alerts.
        listed: the open alerts of the server.
        earlier: the occurrences of this agent's other recent failures.
    """
    chats, failures = notice.origin.chats, set(map(_failure, new))
    similar = [alert for alert in listed if _failure(alert.labels) in failures]
    taken = {alert.labels.get(OCCURRENCE, "") for alert in similar if alert.ending}
    # The end of an earlier one may still wait in the queue, and a slower agent may still post it as failing.
    taken.update(one.value for one in earlier if failures & set(map(_failure, one.labels)))
    failing = {alert.labels.get(OCCURRENCE, "") for alert in similar} - taken
    # Agents may watch different shards, so their first ones may differ.
    digests = [chats[shard] for shard in sorted(chats)] or ["chat"]
    if joined := [value for value in failing if value.partition("-")[0] in digests]:
        return min(joined)
    return next(value for number in count(1) if (value := f"{digests[0]}-{number}") not in taken)


def _failure(labels: Labels) -> tuple[str, ...]:
    return tuple(labels.get(name, "") for name in FAILURE_LABELS)
