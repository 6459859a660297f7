"""Sends events to PagerDuty's Events API v2: `trigger`, `acknowledge` and `resolve`.

Limits and answers are from https://developer.pagerduty.com/docs/events-api-v2-overview and
https://developer.pagerduty.com/docs/send-alert-event.
"""

import re
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any, ClassVar

import msgspec

from canary.config import Destination, Secret
from canary.config.table import Table
from canary.functions import TEXT
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest, Status, refusal_in
from canary.outputs.alerts.notifications import TEXT_MAX, Notification, headline_of, iso_time
from canary.outputs.alerts.peers import alert_key
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Receiver, ReceiverNeeds, on_this_host, secret_keys

SUMMARY_MAX = 1024
"""Longest `payload.summary`, in characters. The texts of notifications are shorter."""

MEANINGS = {400: "PagerDuty rejects the event; check the routing key"}
"""What PagerDuty means by an HTTP status.

Its documentation advises against repeating an event after a 400. But it also answers an unknown routing key
in this way, so the event is tried again with the key that is valid then.
"""

assert TEXT_MAX <= SUMMARY_MAX

PAGERDUTY_URL = "https://events.pagerduty.com/v2/enqueue"
"""Source, also of the severities: https://developer.pagerduty.com/docs/send-alert-event.

Accounts in Europe have another host.
"""

ALERTS_PATH, CHANGES_PATH = "/v2/enqueue", "/v2/change/enqueue"

PAGERDUTY_SEVERITIES = ("critical", "error", "warning", "info")

NO_CHANGE_EVENTS: dict[int, Status] = dict.fromkeys((400, 402, 403, 404), "unneeded")
"""The answers after which a change event is left out. Not every account has such events."""


@dataclass(frozen=True, slots=True)
class _PagerDutyDestination(Destination):
    gets_tickets: bool = False


class PagerDuty(Receiver):
    about = "Canary sends alerts to PagerDuty, through its Events API v2."
    keys: ClassVar = {
        **secret_keys("routing_key", "the integration key"),
        "url": f"The URL that gets the events. Default: `{PAGERDUTY_URL}`.",
        "severity": "The severity of every page: `critical` (the default), `error`, `warning` or `info`.",
        "tickets": "`true` sends tickets as alerts with the severity `warning`, for a service that sets the "
        "urgency by severity. Default: `false`, which sends them as change events.",
    }

    @staticmethod
    def read(table: Table) -> Destination:
        url = table.exact_url("url") if table.has("url") else PAGERDUTY_URL
        key = table.secret("routing_key", _checked_routing_key)
        severity = table.choice("severity", PAGERDUTY_SEVERITIES, PAGERDUTY_SEVERITIES[0])
        tickets = table.flag("tickets", False)
        return _PagerDutyDestination(
            table.key, "pagerduty", (Secret(url),), key, severity=severity, gets_tickets=tickets
        )

    def needs(self, address: Secret) -> ReceiverNeeds:
        # The status shows the keys. A routing key has 32 random characters, which so short a digest does not
        # reveal.
        digest = blake2b(self._routing_key().encode(), digest_size=4).hexdigest()
        return ReceiverNeeds(
            keys=True,
            updates_trigger=True,
            acknowledgements=True,
            common_suffix=f".{digest}",
            standing_keys=True,
        )

    def identity(self, address: Secret) -> str:
        return f"{on_this_host(address.reveal())} {self._routing_key()}"

    def _routing_key(self) -> str:
        assert self.destination.secret is not None
        return self.destination.secret.reveal()

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        notice, destination = due.notice, self.destination
        request = pagerduty_request(destination, address, due)
        gets_tickets = isinstance(destination, _PagerDutyDestination) and destination.gets_tickets
        # By default a service wakes a person for every severity. The end of a ticket is always sent, because
        # `tickets` may have been set at its beginning.
        would_wake = notice.is_mild and not notice.over and not gets_tickets
        if not (would_wake or notice.is_unobserved):
            return await self.around.sender.send(request)
        if due.stage not in ("opened", "resolved") or not request.url.endswith(ALERTS_PATH):
            return AttemptResult("unneeded")
        body = msgspec.json.encode({"routing_key": self._routing_key()} | _change_event(due))
        url = request.url.removesuffix(ALERTS_PATH) + CHANGES_PATH
        return await self.around.sender.send(replace(request, url=url, body=body, final=NO_CHANGE_EVENTS))


def _change_event(due: DueNotification) -> dict[str, Any]:
    """Return an event that PagerDuty lists with the service, and of which it notifies no person."""
    notice = due.notice
    summary = f"{headline_of(notice, due.stage)} {notice.summary}"
    details = {"description": notice.description, "incident": notice.subject, "alert": due.key}
    return {"payload": {"summary": summary, "source": "canary", "custom_details": details}}


def _checked_routing_key(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9]{32}", text):
        raise ValueError("must be 32 letters and digits: the integration key of an Events API v2 integration")
    return text


def pagerduty_request(destination: Destination, url: Secret, due: DueNotification) -> HttpRequest:
    """Return the request that sends `due` to `url`. `destination` has the routing key and the severity."""
    event = pagerduty_event(due.notice, destination.severity, due.key)
    if due.stage == "acknowledged":
        event = {"event_action": "acknowledge", "dedup_key": due.key}
    assert destination.secret is not None
    body = msgspec.json.encode({"routing_key": destination.secret.reveal()} | event)
    headers = {"Content-Type": "application/json"}
    return HttpRequest(url.reveal(), body, headers, meanings=MEANINGS, refusal=refusal_in)


def pagerduty_event(notice: Notification, severity: str, key: str = "") -> dict[str, Any]:
    """Return a notification in the format of PagerDuty's Events API, without the routing key.

    A wrong clock always has the severity `warning`, and a ticket at most that. By default `key` follows from
    the thread.
    """
    key = key or alert_key(notice.thread)
    if notice.over:
        return {"event_action": "resolve", "dedup_key": key}
    if notice.about == "clock" or (notice.is_ticket and severity != "info"):
        severity = "warning"
    payload = {
        "summary": notice.summary,
        "source": ", ".join(notice.shards)[:TEXT_MAX] or notice.origin.agent,
        "severity": severity,
        "timestamp": iso_time(notice.since_wall),
        "group": notice.origin.fleet,
        "class": notice.kind,
        "custom_details": {
            "description": notice.description,
            **{f"{number}. {row.name}": row.text for number, row in enumerate(notice.rows, 1)},
            "incident": notice.subject,
            "seen from": ", ".join(notice.seen_from) or notice.origin.agent,
        },
    }
    if notice.function != TEXT:
        payload["component"] = notice.function
    return {
        "event_action": "trigger",
        "dedup_key": key,
        "client": "canary",
        "links": [{"href": url, "text": name} for name, url in notice.links.items()],
        "payload": payload,
    }
