"""The body, the headers and the documentation of webhook messages."""

import base64
import json
import os
import time
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
from standardwebhooks.webhooks import Webhook, WebhookVerificationError

from canary.config import Destination, Secret
from canary.events import Change, Kind, Rate
from canary.outputs.alerts.attempt import HttpSender
from canary.outputs.alerts.notifications import Notification, notification_of_a_test
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receivers.webhook import (
    WebhookMessage,
    webhook_body,
    webhook_headers,
    webhook_request,
)
from tests.outputs.alerts.notices import AT, HERE, TRACES, blind, told, told_widely, wrong_clock
from tests.outputs.receiver import Receiver

EXAMPLE = Path(__file__).parents[4] / "docs" / "reference" / "webhook.example.json"
SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
RETRIED = (302, 400, 401, 403, 404, 408, 429, 500, 503)


def test_the_official_library_accepts_the_signature_and_detects_changes():
    body = webhook_body(told(), "opened")
    now = time.time()
    headers = webhook_headers(body, SECRET, "demo/us-east/i1/5", now)
    said = Webhook(SECRET).verify(body, headers)
    assert said["data"]["description"] == told().description
    with pytest.raises(WebhookVerificationError):
        Webhook(SECRET).verify(body.replace(b"us-east", b"us-west"), headers)
    assert Webhook(SECRET.removeprefix("whsec_").rstrip("=")).verify(body, headers)
    padded = "whsec_" + base64.b64encode(b"a key of 25 random bytes!").decode()
    for key in (padded, padded.rstrip("=")):
        assert Webhook(padded).verify(body, webhook_headers(body, key, "demo/us-east/i1/5", now))


def test_a_ticket_about_text_is_marked_and_a_page_is_not():
    assert json.loads(webhook_body(replace(told(), is_ticket=True), "opened"))["data"]["is_ticket"]
    assert "is_ticket" not in json.loads(webhook_body(told(), "opened"))["data"]


def test_a_message_keeps_its_id_when_it_is_sent_again():
    body = webhook_body(told(), "opened")
    first, again = (webhook_headers(body, SECRET, "demo/us-east/i1/5", now) for now in (1e9, 2e9))
    other = webhook_headers(body, SECRET, "demo/us-east/i1/6", 1e9)
    assert first["webhook-id"] == again["webhook-id"] != other["webhook-id"]
    assert first["webhook-signature"] != again["webhook-signature"]
    assert first["webhook-timestamp"] == "1000000000"


def test_each_state_of_an_incident_is_a_message_of_its_own():
    """Receivers ignore a message if they have received its id before."""
    hook = Destination("hook", "webhook", (Secret("http://127.0.0.1"),), Secret(SECRET))
    requests = [
        webhook_request(hook, hook.urls[0], DueNotification(notice, "updated", None, 1))
        for notice in (told(), replace(told(), at_wall=AT + 30))
    ]
    assert len({request.headers["webhook-id"] for request in requests}) == 2
    assert [json.loads(request.body)["type"] for request in requests] == ["incident.updated"] * 2


@pytest.mark.parametrize(
    ("status", "result"), [(204, "accepted"), (410, "gone"), *((status, "retry") for status in RETRIED)]
)
async def test_only_a_receiver_that_is_gone_for_good_gets_no_further_messages(status, result):
    with Receiver(lambda number: status) as receiver:
        hook = Destination("hook", "webhook", (Secret(receiver.url),), Secret(SECRET))
        request = webhook_request(hook, hook.urls[0], DueNotification(told(), "opened", None, 1))
        assert (await HttpSender().send(request)).status == result
    assert receiver.requests[0].headers["content-type"] == "application/json"


def test_receivers_with_the_old_or_the_new_key_accept_a_message_during_a_change_of_keys():
    old, new = SECRET, "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"
    body = webhook_body(told(), "opened")
    headers = webhook_headers(body, f"{new}\n{old}", "demo/us-east/i1/5", time.time())
    assert Webhook(old).verify(body, headers) == Webhook(new).verify(body, headers) == json.loads(body)
    with pytest.raises(WebhookVerificationError):
        Webhook("whsec_" + "A" * 32).verify(body, headers)


@pytest.mark.parametrize(
    ("notice", "stage", "kind"),
    [
        (told(), "opened", "incident.opened"),
        (told(), "updated", "incident.updated"),
        (told(Change.RESOLVED), "resolved", "incident.resolved"),
        (blind(over=False), "opened", "blind.opened"),
        (blind(over=True), "resolved", "blind.resolved"),
        (wrong_clock(), "opened", "clock.opened"),
        (wrong_clock(over=True), "resolved", "clock.resolved"),
        (notification_of_a_test(HERE, AT), "opened", "test"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_every_message_matches_the_schema(notice: Notification, stage, kind: str):
    said = msgspec.json.decode(webhook_body(notice, stage), type=WebhookMessage)
    assert said.type == kind
    assert (said.data.resolved is not None) is notice.over


def test_a_message_has_all_facts_of_the_incident_and_null_for_what_is_unknown():
    over = told_widely(Change.RESOLVED)
    message = json.loads(webhook_body(replace(over, reach=0.47501), "resolved"))
    shown = message["data"].pop("briefing")
    assert [(row["name"], row["state"]) for row in shown["rows"]] == [
        ("receive", "failing"),
        ("history", "failing"),
    ]
    assert (shown["leading"], shown["where"], shown["advice"]) == ("history", over.brief.where, None)
    assert message == {
        "type": "incident.resolved",
        "timestamp": "2023-11-14T22:15:11.000Z",
        "data": {
            "fleet": "demo",
            "agent": "singapore, us-east",
            "subject": "i7",
            "kind": "lost",
            "also": ["undelivered", "stale"],
            "shards": ["eu", "us"],
            "summary": over.summary,
            "description": over.description,
            "scope": list(over.scope),
            "reach": 0.475,
            "onset": "2023-11-14T22:15:00.000Z",
            "last_failure": "2023-11-14T22:16:00.000Z",
            "resolved": "2023-11-14T22:16:00.000Z",
            "traces": list(TRACES),
            "runbook": "https://wiki.example.com/canary/lost",
            "live_page": None,
        },
    }
    test = json.loads(webhook_body(notification_of_a_test(HERE, AT), "opened"))["data"]
    assert (test["resolved"], test["reach"], test["runbook"]) == (None, None, None)


def test_the_reference_has_the_current_example():
    """To renew the file, run this test with CANARY_WRITE_DOCS=1."""
    notice = told(also=(Kind.LATE,), deliveries=Rate(16, 72), current=Rate(16, 72))
    body = json.loads(webhook_body(notice, "updated"))
    if os.environ.get("CANARY_WRITE_DOCS"):
        EXAMPLE.write_text(json.dumps(body, indent=2, ensure_ascii=False) + "\n")
    assert json.loads(EXAMPLE.read_text()) == body
