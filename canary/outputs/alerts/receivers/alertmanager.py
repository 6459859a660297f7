"""Sends alerts to Alertmanager: `POST /api/v2/alerts`, repeatedly while they are open, as Prometheus does."""

import base64
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, ClassVar

import msgspec
import trio

from canary.config import Destination, Secret
from canary.config.alerts import read_credentials
from canary.config.records import ALERT_EXPIRES_S
from canary.config.table import Table
from canary.functions import TEXT
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest, Status, extended_url, refusal_in
from canary.outputs.alerts.notifications import Notification, NotifiedPart, iso_time
from canary.outputs.alerts.queue import DueNotification, Refresh
from canary.outputs.alerts.receiver import Receiver, Surroundings, secret_keys, url_keys
from canary.outputs.alerts.shared import SharedAlerts, read_open_alerts

RESOLVED_FOR_S = 900.0
"""How long resolved alerts are repeated, because an Alertmanager that was restarted has forgotten them.

Prometheus does the same (`resolvedRetention` in its `rules/alerting.go`).
"""

REPLACING_S = 10.0
"""One of several agents posts a replaced alert as open for this time.

That gives it its last text, and ends it for no other agent.
"""

ANSWER_BYTES_MAX = 4 * 2**20
"""Longest list of open alerts that is read."""

NOT_READABLE: dict[int, Status] = dict.fromkeys((400, 401, 403, 404, 405), "refused")
"""HTTP statuses of a server, or of a gateway before it, that accepts alerts but does not list them."""

LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
"""The name of a label that every version of Alertmanager accepts."""

OWN_LABELS = ("alertname", "agent", "fleet", "kind", "severity", "shard")
"""The labels of alerts that canary sets itself, by which Alertmanager recognises an alert."""


class Alertmanager(Receiver):
    about = "Canary sends alerts to Prometheus Alertmanager, through its API v2."
    keys: ClassVar = {
        **url_keys("The address of the server, without `/api/v2/alerts`."),
        "urls": (
            "In place of `url`: the addresses of all members of a cluster. Each member receives every alert."
        ),
        **secret_keys("token", "a bearer token, or the password of `user`. Optional"),
        "user": "The user name for basic authentication. Optional.",
        "labels.NAME": "A label of your own that all alerts get. It cannot replace one that canary sets.",
        "severity": 'The label `severity` of a page. Default: `"page"`.',
        "ticket_severity": 'The label `severity` of a ticket. Default: `"ticket"`.',
        "expires": 'When Alertmanager resolves an alert that is not repeated. Default: `"4m"`. '
        "`canary run --for` adds 45 minutes to two hours to the default, to last until the next run.",
    }
    is_paced = False

    def __init__(self, destination: Destination, around: Surroundings) -> None:
        super().__init__(destination, around)
        self._shared: defaultdict[Secret, SharedAlerts] = defaultdict(
            lambda: SharedAlerts(around.times.missing_s)
        )

    @staticmethod
    def read(table: Table) -> Destination:
        secret, user = read_credentials(table, "token")
        urls = table.url_list("urls") if table.has("urls") else (table.url_or_secret("url"),)
        labels = _read_labels(table.section("labels"))
        expires_s = table.duration("expires", ALERT_EXPIRES_S)
        if expires_s < ALERT_EXPIRES_S:
            table.problem("expires", "must be at least 4m, because open alerts are repeated every minute")
        severities = _read_severities(table)
        return Destination(
            table.key, "alertmanager", urls, secret, user, labels, expires_s=expires_s, severities=severities
        )

    def addresses(self) -> dict[str, Secret]:
        return {_alerts_url(url): url for url in self.destination.urls}

    def refresh(self) -> Refresh:
        return Refresh(self.around.times.refresh_s, RESOLVED_FOR_S)

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        sender, shared = self.around.sender, self._shared[address]
        if due.notice.origin.is_alone or not ends_shared_alert(due):
            return await sender.send(alertmanager_request(self.destination, address, due))
        found = await sender.send(open_alerts_request(self.destination, address))
        if found.status == "retry":
            return found
        listed = read_open_alerts(found.answer) if found.status == "accepted" else None
        shared.note(listed, trio.current_time())
        return await sender.send(alertmanager_request(self.destination, address, due, shared.may_end))


def _read_severities(table: Table) -> dict[str, str]:
    page, ticket = table.text("severity", "page"), table.text("ticket_severity", "ticket")
    if page == ticket:
        key = "ticket_severity" if table.has("ticket_severity") else "severity"
        table.problem(key, "pages and tickets need different severities, or no route can tell them apart")
    return {own: chosen for own, chosen in (("page", page), ("ticket", ticket)) if chosen != own}


def _read_labels(table: Table) -> dict[str, str]:
    labels = {name: table.text(name) for name in table}
    for name in labels:
        if name == "severity":
            table.problem(name, "canary sets this label itself; choose its value with the key `severity`")
        elif name in OWN_LABELS:
            table.problem(name, "canary sets this label itself; use another name")
        elif not LABEL.fullmatch(name):
            table.problem(name, "a label's name is made of letters, digits and `_`, and begins with no digit")
    return labels


def _anything(_: Mapping[str, str]) -> bool:
    return True


def alertmanager_request(
    destination: Destination,
    url: Secret,
    due: DueNotification,
    may_end: Callable[[Mapping[str, str]], bool] = _anything,
) -> HttpRequest:
    """Return the request that sends a notification to the Alertmanager at `url`.

    `may_end` is as in `alertmanager_body`.
    """
    body = alertmanager_body(
        due.notice,
        due.before,
        time.time(),
        destination.expires_s,
        destination.labels,
        due.beside,
        may_end,
        destination.severities,
    )
    headers = {"Content-Type": "application/json"} | _authority(destination)
    return HttpRequest(_alerts_url(url), body, headers, refusal=refusal_in)


def open_alerts_request(destination: Destination, url: Secret) -> HttpRequest:
    """Return the request that asks the Alertmanager at `url` for its open alerts about incidents."""
    only = "filter=alertname%3D%22CanaryIncident%22"
    return HttpRequest(
        _alerts_url(url, only),
        headers=_authority(destination),
        method="GET",
        final=NOT_READABLE,
        answer_max=ANSWER_BYTES_MAX,
    )


def ends_shared_alert(due: DueNotification) -> bool:
    """Return True if this notification ends an alert that other agents may have posted too."""
    if due.notice.about != "incident":
        return False  # its labels contain the name of the agent
    current = [] if due.notice.over else _labels(due.notice)
    return any(own not in current for own in _labels(due.before or due.notice))


def _alerts_url(url: Secret, query: str = "") -> str:
    return extended_url(url.reveal(), "/api/v2/alerts", query)


def _authority(destination: Destination) -> dict[str, str]:
    if destination.secret is None:
        return {}
    token = destination.secret.reveal()
    if not destination.user:
        return {"Authorization": f"Bearer {token}"}
    return {"Authorization": f"Basic {base64.b64encode(f'{destination.user}:{token}'.encode()).decode()}"}


def alertmanager_body(
    notice: Notification,
    previous: Notification | None,
    now_wall: float,
    holds_s: float,
    labels: Mapping[str, str] | None = None,
    beside: Iterable[Notification] = (),
    may_end: Callable[[Mapping[str, str]], bool] = _anything,
    severities: Mapping[str, str] | None = None,
) -> bytes:
    """Return the JSON body of `POST /api/v2/alerts`: a list of alerts.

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
    current = _labels(notice)
    states = [(own, notice, end_wall) for own in current]
    if previous is not None:
        gone_wall = min(notice.at_wall, now_wall)
        is_replaced = notice.is_urgent_after(previous)
        ended = replace(notice.as_replaced(), opened_wall=previous.opened_wall) if is_replaced else previous
        states += [(own, ended, gone_wall) for own in _labels(previous) if own not in current]
    others = list(beside)
    alerts = []
    for own, about, until_wall in states:
        still = next((other for other in others if own in _labels(other)), None)
        if until_wall <= now_wall and still is not None:
            about, until_wall = still, now_wall + holds_s
        # `function` is not among OWN_LABELS, because configurations may have had such a label before canary
        # did.
        function = {"function": own["function"]} if "function" in own else {}
        severity = {"severity": (severities or {}).get(own["severity"], own["severity"])}
        alert = _alert(about, own | severity | dict(labels or {}) | function, until_wall)
        if until_wall > now_wall or may_end(alert["labels"]):
            alerts.append(alert)
        elif about.over and not notice.over and now_wall < notice.at_wall + REPLACING_S:
            alerts.append(_alert(about, alert["labels"], now_wall + REPLACING_S))
    return msgspec.json.encode(alerts)


def _labels(notice: Notification) -> list[dict[str, str]]:
    # Two agents that see the same fault return the same labels, so Alertmanager treats their alerts as one.
    fleet = {"fleet": notice.origin.fleet, "severity": "ticket" if notice.is_mild else "page"}
    if notice.about == "incident":
        if notice.escalations:
            fleet["page_number"] = str(notice.escalations + 1)
        parts = notice.paged_parts or notice.parts
        return [fleet | _part_labels(part) | {"shard": shard} for part in parts for shard in part.shards]
    if notice.peer is not None:
        return [{"alertname": "CanaryAgentDown", "agent": notice.peer.name or notice.peer.url} | fleet]
    if notice.about == "blind":
        return [{"alertname": "CanaryBlind", "agent": notice.origin.agent} | fleet]
    if notice.about == "clock":
        return [{"alertname": "CanaryClock", "agent": notice.origin.agent} | fleet]
    return [{"alertname": "CanaryTest"} | fleet]


def _part_labels(part: NotifiedPart) -> dict[str, str]:
    labels = {
        "alertname": "CanaryIncident",
        "kind": part.kind,
        "severity": "ticket" if part.is_ticket else "page",
    }
    return labels if part.function == TEXT else labels | {"function": part.function}


def _alert(notice: Notification, labels: dict[str, str], end_wall: float) -> dict[str, Any]:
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
