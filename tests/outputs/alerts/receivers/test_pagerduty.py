"""Events for PagerDuty: their fields and limits, and the answers that its documentation lists."""

import json
from dataclasses import replace
from random import Random

import pytest
import trio
from msgspec import structs

from canary.config import Alerts, Destination, Secret
from canary.events import Change, Kind, Unobserved
from canary.outputs.alerts.attempt import SETTLED, HttpSender
from canary.outputs.alerts.notifications import TEXT_MAX
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Surroundings
from canary.outputs.alerts.receivers.pagerduty import SUMMARY_MAX, PagerDuty, pagerduty_event
from tests.journal.journals import opened
from tests.outputs.alerts.notices import (
    AT,
    HERE,
    QUICK,
    TRACES,
    blind,
    configured,
    told,
    told_widely,
    wrong_clock,
)
from tests.outputs.receiver import Receiver
from tests.outputs.records import incident_changed

KEY, NEW_KEY = "0" * 32, "1" * 32


def test_an_open_incident_triggers_an_alert_with_links():
    event = pagerduty_event(told_widely(), "error")
    assert event.pop("dedup_key").startswith("canary-")
    assert event == {
        "event_action": "trigger",
        "client": "canary",
        "links": [
            {"href": TRACES[0], "text": "trace 1"},
            {"href": TRACES[1], "text": "trace 2"},
            {"href": "https://wiki.example.com/canary/lost", "text": "runbook"},
        ],
        "payload": {
            "summary": told_widely().summary,
            "source": "eu, us",
            "severity": "error",
            "timestamp": "2023-11-14T22:15:00.000Z",
            "group": "demo",
            "class": "lost",
            "custom_details": {
                "description": told_widely().description,
                "1. receive": "failing",
                "2. history": '21 of 40 not stored: "no disk"',
                "incident": "i7",
                "seen from": "singapore, us-east",
            },
        },
    }


def test_an_event_without_a_runbook_links_only_to_traces():
    event = pagerduty_event(told(origin=replace(HERE, runbook="")), "critical")
    assert [link["text"] for link in event["links"]] == ["trace 1"]


def test_all_events_about_one_incident_have_the_same_key():
    begun, changed, over = (
        pagerduty_event(notice, "critical")
        for notice in (told(), replace(told(kind=Kind.LOST), at_wall=AT + 30), told(Change.RESOLVED))
    )
    assert begun["dedup_key"] == changed["dedup_key"] == over["dedup_key"]
    assert over == {"event_action": "resolve", "dedup_key": begun["dedup_key"]}
    assert pagerduty_event(told(id="i2"), "critical")["dedup_key"] != begun["dedup_key"]


def test_every_event_respects_the_limits_of_length():
    event = pagerduty_event(told(shards=("s" * 2000, "t" * 2000), id="i" * 2000), "info")
    assert len(event["payload"]["summary"]) <= SUMMARY_MAX
    assert len(event["payload"]["source"]) <= TEXT_MAX
    assert len(event["dedup_key"]) <= 255
    assert len(json.dumps(event)) < 512_000
    assert pagerduty_event(blind(over=False), "info")["payload"]["source"] == "singapore, us-east"
    assert pagerduty_event(wrong_clock(), "critical")["payload"]["severity"] == "warning"


@pytest.mark.parametrize("failure", [429, 500])
async def test_an_event_is_sent_until_pagerduty_accepts_it(tmp_path, failure: int):
    path = tmp_path / "journal"
    with Receiver(lambda number: failure if number < 2 else 202) as receiver, opened(path) as journal:
        pager = Destination(
            "pager", "pagerduty", (Secret(f"{receiver.url}/v2/enqueue"),), Secret(KEY), severity="warning"
        )
        async with alert_notifier(path, Alerts((pager,)), HERE, Random(1), print, times=QUICK):
            journal.append([incident_changed()])
            await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) == 3)
        assert journal.cursor("alerts.pager") == 1
    assert {request.json["routing_key"] for request in receiver.requests} == {KEY}
    assert receiver.requests[0].json["payload"]["severity"] == "warning"
    assert receiver.requests[0].headers["content-type"] == "application/json"
    assert len({request.body for request in receiver.requests}) == 1


async def test_an_event_that_was_refused_with_an_old_routing_key_is_sent_with_the_new_one(tmp_path):
    keys, complaints = [KEY], []
    with Receiver() as receiver, opened(tmp_path / "journal") as journal:
        receiver.answer = lambda _: 202 if receiver.arriving.json["routing_key"] == NEW_KEY else 400
        pager = Destination("pager", "pagerduty", (Secret(receiver.url),), Secret(KEY, lambda: keys[0]))
        alerts = Alerts((pager,))
        async with alert_notifier(
            tmp_path / "journal", alerts, HERE, Random(1), complaints.append, times=QUICK
        ):
            journal.append([incident_changed()])
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests)
            keys[0] = NEW_KEY
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests[-1].status == 202)
    assert "HTTP 400, PagerDuty rejects the event; check the routing key" in complaints[0]


async def sent(due: DueNotification, status: int = 202, **keys: object) -> list[tuple[str, str]]:
    """Return the path of each request, with its action or else its first word."""
    with Receiver(lambda _: status) as service:
        url = f"{service.url}/v2/enqueue"
        destination = configured("pagerduty", {"KEY": KEY}, url=url, routing_key_env="KEY", **keys)
        pager = PagerDuty(destination, Surroundings(HttpSender(), Random(0), pytest.fail))
        assert (await pager.send(Secret(url), due)).status in SETTLED
    return [
        (one.path, one.json.get("event_action") or one.json["payload"]["summary"].split()[0])
        for one in service.requests
    ]


async def test_only_an_end_with_proof_resolves_the_alert():
    end = told(Change.RESOLVED)
    assert await sent(DueNotification(end, "resolved", None, 0)) == [("/v2/enqueue", "resolve")]
    closed = replace(end, incident=structs.replace(end.incident, unobserved=Unobserved.MOVED))
    for status in (202, 403):
        found = await sent(DueNotification(closed, "resolved", None, 0), status)
        assert found == [("/v2/change/enqueue", "CLOSED")]


@pytest.mark.parametrize(("notice", "word"), [(told(is_ticket=True), "TICKET"), (wrong_clock(), "WARNING")])
async def test_a_ticket_opens_an_alert_only_with_the_key_tickets(notice, word):
    opened, updated = (DueNotification(notice, stage, None, 0) for stage in ("opened", "updated"))
    assert await sent(opened) == [("/v2/change/enqueue", word)]
    assert await sent(updated) == []
    assert await sent(opened, tickets=True) == [("/v2/enqueue", "trigger")]


async def test_the_alert_of_a_ticket_is_resolved_after_the_key_tickets_was_removed():
    end = DueNotification(told(Change.RESOLVED, is_ticket=True), "resolved", None, 0)
    assert await sent(end) == [("/v2/enqueue", "resolve")]
