"""Sends alerts to Alertmanager: `POST /api/v2/alerts`, repeatedly while they are open, as Prometheus does."""

import base64
import json
import re
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import replace
from hashlib import blake2b
from typing import ClassVar

import msgspec
import trio

from canary.config import Destination, Secret
from canary.config.alerts import read_credentials
from canary.config.records import ALERT_EXPIRES_S
from canary.config.table import Table
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest, Status, extended_url, refusal_in
from canary.outputs.alerts.notifications import Notification, clipped
from canary.outputs.alerts.occurrences import OCCURRENCE, Occurrence, common_value, own_value
from canary.outputs.alerts.queue import DueNotification, Refresh
from canary.outputs.alerts.receiver import Receiver, Surroundings, secret_keys, url_keys
from canary.outputs.alerts.receivers.alertmanager_alerts import (
    ALERT_NAMES,
    REPLACING_S,
    Alert,
    alert_of,
    alert_with_ending,
    alerts_of,
    any_alert,
    configured_labels,
    ends_shared_alert,
    own_labels,
)
from canary.outputs.alerts.shared import (
    Labels,
    ListedAlert,
    SharedAlerts,
    as_stored,
    read_open_alerts,
)

RESOLVED_FOR_S = 900.0
"""How long resolved alerts are repeated, because an Alertmanager that was restarted has forgotten them.

Prometheus does the same (`resolvedRetention` in its `rules/alerting.go`).
"""

LEFT_OPEN_S = 4 * 86400.0
"""How long an alert stays open without proof of a repair: after CLOSED, or after a lone agent has died.

It covers a long weekend. After five days Alertmanager forgets that it has notified, and would do so again
(`--data.retention`).
"""

LISTING_S = 2.0
"""How long a first alert waits for the list of open ones."""

NAME_MAX = 100
"""Longest name of one of Alertmanager's receivers that is printed."""

ANSWER_BYTES_MAX = 4 * 2**20
"""Longest list of open alerts that is read."""

NOT_READABLE: dict[int, Status] = dict.fromkeys((400, 401, 403, 404, 405), "refused")
"""HTTP statuses of a server, or of a gateway before it, that accepts alerts but does not list them."""

LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
"""The name of a label that every version of Alertmanager accepts."""

OWN_LABELS = ("alertname", "agent", "fleet", "kind", OCCURRENCE, "severity", "shard")
"""The labels of alerts that canary sets itself, by which Alertmanager recognises an alert."""


class Alertmanager(Receiver):
    about = "Canary sends alerts to Prometheus Alertmanager, through its API v2."
    keys: ClassVar = {
        **url_keys("The address of the server, without `/api/v2/alerts`."),
        "urls": (
            "In place of `url`: the addresses of all members of a cluster. Each member receives every alert."
        ),
        **secret_keys("token", "a bearer token, or the password of `user`"),
        "user": "The user name for basic authentication.",
        "labels.NAME": "A label of your own that all alerts get. It cannot replace one that canary sets.",
        "severity": 'The label `severity` of a page. Default: `"page"`.',
        "ticket_severity": 'The label `severity` of a ticket. Default: `"ticket"`.',
        "expires": "When Alertmanager resolves an alert that is not repeated. Default: four days for a lone "
        "agent, four minutes for one of several, and 49 to 124 minutes for `canary run --for`.",
    }
    is_paced = False

    def __init__(self, destination: Destination, around: Surroundings) -> None:
        super().__init__(destination, around)
        self._shared: defaultdict[Secret, SharedAlerts] = defaultdict(
            lambda: SharedAlerts(around.times.missing_s)
        )
        # An address may be a secret, and the journal stores these keys.
        self._keys = {
            url: blake2b(f"{destination.name} {url.reveal()}".encode(), digest_size=8).hexdigest()
            for url in destination.urls
        }

    @staticmethod
    def read(table: Table) -> Destination:
        secret, user = read_credentials(table, "token")
        urls = table.url_list("urls") if table.has("urls") else (table.url_or_secret("url"),)
        labels = _read_labels(table.section("labels"))
        expires_s = table.duration("expires", ALERT_EXPIRES_S)
        if expires_s < ALERT_EXPIRES_S:
            table.problem("expires", "must be at least 4m, because open alerts are repeated every minute")
        severities, chosen_s = _read_severities(table), expires_s if table.has("expires") else None
        return Destination(
            table.key, "alertmanager", urls, secret, user, labels, expires_s=chosen_s, severities=severities
        )

    def addresses(self) -> dict[str, Secret]:
        return {_alerts_url(url): url for url in self.destination.urls}

    def refresh(self) -> Refresh:
        return Refresh(self.around.times.refresh_s, RESOLVED_FOR_S, LEFT_OPEN_S)

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        notice, occurrence = due.notice, await self._occurrence(address, due)
        beside = tuple(other for other in due.beside if self._value(address, other) == occurrence.value)
        due = replace(due, beside=beside)
        if notice.is_unobserved:
            return await self._leave_open(address, due, occurrence)
        if notice.about == "incident" and not (occurrence.is_own or notice.origin.is_alone):
            return await self._send_shared(address, due, occurrence)
        alerts = self._alerts(due, occurrence, any_alert)
        # An alert with other labels, as before a change of `severity`, would stay open for days. Its end
        # is posted only once, so it must be in the past also for a server whose clock is behind.
        posted, past_wall = [as_stored(one["labels"]) for one in alerts], min(notice.opened_wall, time.time())
        others = (labels for labels in occurrence.labels if labels not in posted)
        alerts += [alert_of(notice.as_replaced(), labels, past_wall) for labels in others]
        return await self._post(address, due, occurrence, alerts)

    def continue_alert(self, address: Secret, earlier: Notification, notice: Notification) -> None:
        if (occurrence := self._known(earlier).get(self._keys[address])) and not occurrence.has_ended:
            self._known(notice)[self._keys[address]] = Occurrence(occurrence.value, occurrence.is_own)

    async def route_of_test(self, address: Secret, test: Notification) -> str:
        found, listed = await self._listed(address, test)
        (labels,) = self._labels_of(test, "")
        same = (one for one in listed or () if as_stored(one.labels | {OCCURRENCE: ""}) == labels)
        if (alert := max(same, key=lambda one: one.annotations.get("incident", ""), default=None)) is None:
            return f"but its route is unknown: {found.why or 'the server does not list the alert'}"
        names = ", ".join(json.dumps(clipped(one.name, NAME_MAX)) for one in alert.receivers)
        muted = ", but silenced or inhibited" if alert.status.state == "suppressed" else ""
        return f"routed to the receiver {names}{muted}"

    async def _send_shared(
        self, address: Secret, due: DueNotification, occurrence: Occurrence
    ) -> AttemptResult:
        """Post alerts that other agents may keep open. `shared.py` explains when their end is posted."""
        if not ends_shared_alert(due):
            return await self._post(address, due, occurrence, self._alerts(due, occurrence, any_alert))
        found, listed = await self._listed(address, due.notice)
        if found.status == "retry":
            return found
        open_labels = None if listed is None else [one.labels for one in listed]
        self._shared[address].note(open_labels, trio.current_time())
        alerts = self._alerts(due, occurrence, self._shared[address].may_end)
        if due.notice.over and not due.is_refresh:
            # They expire with the text of the end, and no agent joins them with its next incident.
            expiring = (labels for labels in self._ending(due, occurrence) if labels in (open_labels or ()))
            alerts += [alert_with_ending(due.notice, one, time.time() + REPLACING_S) for one in expiring]
        return await self._post(address, due, occurrence, alerts)

    async def _leave_open(
        self, address: Secret, due: DueNotification, occurrence: Occurrence
    ) -> AttemptResult:
        """Keep the alerts of a closed incident open, until a person or another agent has the last word."""
        notice, now_wall, kept = due.notice, time.time(), self._ending(due, occurrence)
        if due.is_refresh:
            found, listed = await self._listed(address, notice)
            if found.status == "retry":
                return found
            kept = [one.labels for one in listed or () if one.labels in kept and one.ending == "closed"]
        occurrence.has_ended = True
        until_wall = min(
            now_wall + self._holds_s(occurrence, notice), (notice.resolved_wall or 0.0) + LEFT_OPEN_S
        )
        if not kept or until_wall <= now_wall:
            return AttemptResult("unneeded")
        alerts = [alert_with_ending(notice, labels, until_wall) for labels in kept]
        return await self.around.sender.send(post_request(self.destination, address, alerts))

    async def _post(
        self, address: Secret, due: DueNotification, occurrence: Occurrence, alerts: list[Alert]
    ) -> AttemptResult:
        current = [] if due.notice.over else self._labels_of(due.notice, occurrence.value)
        # An attempt that fails may have opened them all the same.
        occurrence.labels += [labels for labels in current if labels not in occurrence.labels]
        result = await self.around.sender.send(post_request(self.destination, address, alerts))
        if result.status == "accepted":
            occurrence.labels, occurrence.has_ended = current or occurrence.labels, due.notice.over
        return result

    def _alerts(
        self, due: DueNotification, occurrence: Occurrence, may_end: Callable[[Labels], bool]
    ) -> list[Alert]:
        labels, severities = self._added_labels(occurrence.value), self.destination.severities
        now_wall, holds_s = time.time(), self._holds_s(occurrence, due.notice)
        return alerts_of(due.notice, due.before, now_wall, holds_s, labels, due.beside, may_end, severities)

    def _ending(self, due: DueNotification, occurrence: Occurrence) -> list[dict[str, str]]:
        """Return the labels of the alerts of an incident that no other open one has too."""
        needed = [labels for other in due.beside for labels in self._labels_of(other, occurrence.value)]
        return [labels for labels in occurrence.labels if labels not in needed]

    def _added_labels(self, value: str) -> dict[str, str]:
        return dict(self.destination.labels) | ({OCCURRENCE: value} if value else {})

    def _labels_of(self, notice: Notification, value: str) -> list[dict[str, str]]:
        added, severities = self._added_labels(value), self.destination.severities
        return [as_stored(configured_labels(own, added, severities)) for own in own_labels(notice)]

    def _holds_s(self, occurrence: Occurrence, notice: Notification) -> float:
        # Of a common alert, the latest expiry that any agent has posted counts, and no agent posts its end.
        is_lasting = occurrence.is_own and notice.origin.is_alone and notice.about != "test"
        return self.destination.expires_s or (LEFT_OPEN_S if is_lasting else ALERT_EXPIRES_S)

    async def _occurrence(self, address: Secret, due: DueNotification) -> Occurrence:
        """Return the occurrence that `due` belongs to. A new one is stored."""
        notice, key, known = due.notice, self._keys[address], self._known(due.notice)
        if key in known and not (known[key].has_ended and due.stage == "opened"):
            return known[key]
        # The next run, or the next start of a container, may have another journal.
        keeps_journal = self.around.standing is None and not notice.is_start_refused
        is_own = keeps_journal and (notice.origin.is_alone or notice.about not in ("incident", "agent"))
        if due.before is not None and key not in known:
            # The journal has an alert that was opened without the label. With it, it would page again.
            known[key] = Occurrence("", is_own, self._labels_of(due.before, ""))
            return known[key]
        value = own_value(notice) if is_own else await self._common_value(address, notice)
        # All members of a cluster must get the same labels.
        sibling = next((one for one in known.values() if one.value and not one.has_ended), None)
        known[key] = Occurrence(sibling.value, sibling.is_own) if sibling else Occurrence(value, is_own)
        return known[key]

    async def _common_value(self, address: Secret, notice: Notification) -> str:
        listed = None
        with trio.move_on_after(LISTING_S):
            _, listed = await self._listed(address, notice)
        earlier = (
            one for subject in self.around.memory.subjects.values() for one in subject.occurrences.values()
        )
        return common_value(notice, self._labels_of(notice, ""), listed or (), earlier)

    def _known(self, notice: Notification) -> dict[str, Occurrence]:
        remembered = self.around.memory.subjects.get(notice.subject)
        return remembered.occurrences if remembered else {}

    def _value(self, address: Secret, notice: Notification) -> str:
        occurrence = self._known(notice).get(self._keys[address])
        return occurrence.value if occurrence else ""

    async def _listed(
        self, address: Secret, notice: Notification
    ) -> tuple[AttemptResult, list[ListedAlert] | None]:
        """Ask for the open alerts with the name of this one. The list is None if the server gave none."""
        request = open_alerts_request(self.destination, address, ALERT_NAMES[notice.about])
        found = await self.around.sender.send(request)
        return found, read_open_alerts(found.answer) if found.status == "accepted" else None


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


def post_request(destination: Destination, url: Secret, alerts: list[Alert]) -> HttpRequest:
    headers = {"Content-Type": "application/json"} | _authority(destination)
    return HttpRequest(_alerts_url(url), msgspec.json.encode(alerts), headers, refusal=refusal_in)


def open_alerts_request(destination: Destination, url: Secret, name: str) -> HttpRequest:
    """Return the request that asks the Alertmanager at `url` for its open alerts with this name."""
    return HttpRequest(
        _alerts_url(url, f"filter=alertname%3D%22{name}%22"),
        headers=_authority(destination),
        method="GET",
        final=NOT_READABLE,
        answer_max=ANSWER_BYTES_MAX,
    )


def _alerts_url(url: Secret, query: str = "") -> str:
    return extended_url(url.reveal(), "/api/v2/alerts", query)


def _authority(destination: Destination) -> dict[str, str]:
    if destination.secret is None:
        return {}
    token = destination.secret.reveal()
    if not destination.user:
        return {"Authorization": f"Bearer {token}"}
    return {"Authorization": f"Basic {base64.b64encode(f'{destination.user}:{token}'.encode()).decode()}"}
