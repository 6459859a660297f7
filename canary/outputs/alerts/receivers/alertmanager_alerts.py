"""Turns a notification into alerts for Alertmanager: their labels, annotations and times."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from canary.functions import TEXT
from canary.outputs.alerts.notifications import Notification, NotifiedPart, iso_time
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.shared import ENDING, Labels

REPLACING_S = 10.0
"""One of several agents posts a replaced or resolved alert as open for this time.

That gives it its last text, and ends it for no other agent.
"""

ALERT_NAMES = {
    "incident": "CanaryIncident",
    "agent": "CanaryAgentDown",
    "blind": "CanaryBlind",
    "clock": "CanaryClock",
    "test": "CanaryTest",
}
"""`Notification.about` -> the label `alertname`."""

Alert = dict[str, Any]
"""An alert in the form of `POST /api/v2/alerts`."""


def any_alert(_: Mapping[str, str]) -> bool:
    return True


def ends_shared_alert(due: DueNotification) -> bool:
    """Return True if this notification ends an alert that other agents may have posted too."""
    if due.notice.about != "incident":
        return False  # its labels contain the name of the agent
    current = [] if due.notice.over else own_labels(due.notice)
    return any(own not in current for own in own_labels(due.before or due.notice))


def alerts_of(
    notice: Notification,
    previous: Notification | None,
    now_wall: float,
    holds_s: float,
    labels: Mapping[str, str] | None = None,
    beside: Iterable[Notification] = (),
    may_end: Callable[[Mapping[str, str]], bool] = any_alert,
    severities: Mapping[str, str] | None = None,
) -> list[Alert]:
    """Return the alerts that a notification opens, repeats or ends.

    Args:
        previous: the previous notification about the same failure, or None. An alert that was in it and is
            not in `notice` ends when the new state began.
        holds_s: an alert ends after this time, unless it is sent again.
        labels: labels that all alerts get.
        beside: notifications about other failures that are not over. An alert that is in one of them is not
            ended: two incidents of one kind on one shard have the same labels, so their common alert ends
            with the last of them.
        may_end: is called with the labels of each alert that has ended. If it returns False, the alert is
            left out.
        severities: the values of the label `severity` in place of `page` and `ticket`.
    """
    # If the clock was set back since the end, `resolved_wall` is in the future and would keep the alert open
    # until then.
    end_wall = now_wall + holds_s if notice.resolved_wall is None else min(notice.resolved_wall, now_wall)
    current = own_labels(notice)
    states = [(own, notice, end_wall) for own in current]
    if previous is not None:
        gone_wall = min(notice.at_wall, now_wall)
        is_replaced = notice.is_urgent_after(previous)
        ended = replace(notice.as_replaced(), opened_wall=previous.opened_wall) if is_replaced else previous
        states += [(own, ended, gone_wall) for own in own_labels(previous) if own not in current]
    others = list(beside)
    alerts = []
    for own, about, until_wall in states:
        still = next((other for other in others if own in own_labels(other)), None)
        if until_wall <= now_wall and still is not None:
            about, until_wall = still, now_wall + holds_s
        alert = alert_of(about, configured_labels(own, labels or {}, severities or {}), until_wall)
        if until_wall > now_wall or may_end(alert["labels"]):
            alerts.append(alert)
        elif about.over and not notice.over and now_wall < notice.at_wall + REPLACING_S:
            alerts.append(alert_of(about, alert["labels"], now_wall + REPLACING_S))
    return alerts


def configured_labels(own: dict[str, str], added: Labels, severities: Mapping[str, str]) -> dict[str, str]:
    # `function` is not among OWN_LABELS, because configurations may have had such a label before canary did.
    function = {"function": own["function"]} if "function" in own else {}
    return own | {"severity": severities.get(own["severity"], own["severity"])} | dict(added) | function


def own_labels(notice: Notification) -> list[dict[str, str]]:
    # Two agents that see the same fault return the same labels, so Alertmanager treats their alerts as one.
    severity = "ticket" if notice.is_mild else "page"
    fleet = {"alertname": ALERT_NAMES[notice.about], "fleet": notice.origin.fleet, "severity": severity}
    if notice.about == "incident":
        if notice.escalations:
            fleet["page_number"] = str(notice.escalations + 1)
        parts = notice.paged_parts or notice.parts
        return [fleet | _part_labels(part) | {"shard": shard} for part in parts for shard in part.shards]
    if notice.peer is not None:
        return [fleet | {"agent": notice.peer.name or notice.peer.url}]
    return [fleet if notice.about == "test" else fleet | {"agent": notice.origin.agent}]


def _part_labels(part: NotifiedPart) -> dict[str, str]:
    labels = {"kind": part.kind, "severity": "ticket" if part.is_ticket else "page"}
    return labels if part.function == TEXT else labels | {"function": part.function}


def alert_with_ending(notice: Notification, labels: dict[str, str], until_wall: float) -> Alert:
    """Return an alert that has the text of an end, and is open all the same."""
    alert = alert_of(notice, labels, until_wall)
    alert["annotations"][ENDING] = "closed" if notice.is_unobserved else "resolved"
    return alert


def alert_of(notice: Notification, labels: dict[str, str], end_wall: float) -> Alert:
    annotations = {
        "summary": notice.summary,
        "description": notice.description,
        "incident": notice.subject,
        "agent": notice.origin.agent,
        "traces": " ".join(notice.traces),
        "failed_traces_url": notice.jaeger.search,
        "compare_url": notice.jaeger.compare,
        "runbook_url": notice.runbook,
        "live_page_url": notice.origin.live_page,
    }
    # Alertmanager rejects an alert that ends before it starts, which a clock that was set back could cause.
    times = {"startsAt": iso_time(min(notice.opened_wall, end_wall)), "endsAt": iso_time(end_wall)}
    source = {"generatorURL": notice.traces[0]} if notice.traces else {}
    texts = {name: text for name, text in annotations.items() if text}
    return {"labels": labels, "annotations": texts, **times, **source}
