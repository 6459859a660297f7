"""Every destination gets every alert, even if it, another destination or the agent fails meanwhile."""

import logging
import sqlite3
import time
from contextlib import asynccontextmanager, closing
from dataclasses import replace as changed
from datetime import datetime
from random import Random

import pytest
import trio
import trio.testing
from msgspec.structs import replace
from standardwebhooks.webhooks import Webhook

from canary.config import Alerts, Destination, Secret
from canary.events import (
    Aspect,
    Blind,
    Change,
    ClockWrong,
    Kind,
    Stalled,
)
from canary.journal import JournalUnwritable
from canary.outputs.alerts.attempt import ATTEMPT_S
from canary.outputs.alerts.notifications import NotificationOrigin
from canary.outputs.alerts.notifier import (
    CURSOR_RETRY_S,
    ROWS_MAX,
    alert_notifier,
    send_tests,
)
from canary.outputs.alerts.receivers.heartbeat import CHECK_S
from canary.outputs.alerts.refusals import PLAIN_FROM
from canary.outputs.alerts.retries import RETRY_MAX_S
from canary.outputs.alerts.unwritten import UNWRITTEN_S
from canary.outputs.briefing import briefing
from tests.journal.journals import child, full_disk, killed, opened
from tests.outputs.alerts.notices import QUICK, TRACE, VIEW, OperatorMessages
from tests.outputs.receiver import BREAK_OFF, HANG, Receiver, loopback_tls
from tests.outputs.records import WALL_OFFSET_S, incident, incident_changed, silent, trial
from tests.support.proving import HANG_S

KEY = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
TOKEN = "a-token-that-nobody-may-see"
ORIGIN = NotificationOrigin("demo", "us-east")
OPENED, RESOLVED = incident_changed(), incident_changed(Change.RESOLVED, at=160.0)
OTHER = replace(OPENED, incident=incident(name="i2"))
WIDENED = replace(incident_changed(Change.UPDATED), incident=replace(incident(), also=(Kind.REJECTED,)))
REFRESHING = changed(QUICK, refresh_s=0.1)
HURRIED = changed(QUICK, drain_s=0.3)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "fleet.journal"


def webhook(receiver: Receiver, name: str = "hook") -> Destination:
    return Destination(name, "webhook", (Secret(f"{receiver.url}/in"),), Secret(KEY))


def alertmanager(*receivers: Receiver) -> Destination:
    return Destination("oncall", "alertmanager", tuple(Secret(receiver.url) for receiver in receivers))


def chat(receiver: Receiver) -> Destination:
    return Destination("chat", "slack", (Secret(f"{receiver.url}/services/T0/B0/hush"),))


@asynccontextmanager
async def telling(path, *destinations, say=print, **more):
    """Send alerts about what is written to the journal.

    Yield the function that also takes an event from memory.
    """
    alerts = Alerts(destinations)
    async with alert_notifier(
        path,
        alerts,
        **{"origin": ORIGIN, "random": Random(1), "say": say, "wall_offset_s": WALL_OFFSET_S, "times": QUICK}
        | more,
    ) as put:
        yield put


async def until(receiver: Receiver, count: int, within_s: float = HANG_S) -> None:
    """Wait until the receiver has accepted this many requests."""
    await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.accepted) >= count, within_s)


async def until_read(journal, cursor: str, position: int) -> None:
    """Wait until the cursor has reached this row."""
    with trio.fail_after(HANG_S):
        while journal.cursor(cursor) < position:  # noqa: ASYNC110 - a file gives no signal
            await trio.sleep(0.01)


def types(receiver: Receiver) -> list[str]:
    return [request.json["type"] for request in receiver.accepted]


# --- as long as all is well ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "start", "end"),
    [
        ("incident", OPENED, RESOLVED),
        ("blind", Blind(104.0, 40.0, "no network", over=False), Blind(120.0, 40.0, "no network", over=True)),
    ],
)
async def test_a_webhook_gets_one_signed_message_for_the_start_and_one_for_the_end(path, kind, start, end):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([start, Stalled(105.0, 0.5)])
            await until(receiver, 1)
            await until_read(journal, "alerts.hook", 1)  # at once, so that a kill repeats nothing
            journal.append([end])
            await until(receiver, 2)
        assert types(receiver) == [f"{kind}.opened", f"{kind}.resolved"]
        for request in receiver.requests:
            assert Webhook(KEY).verify(request.body, dict(request.headers)) == request.json
        assert journal.cursor("alerts.hook") == 3


async def test_each_destination_gets_links_to_traces_or_while_no_collector_runs_a_command(path):
    """Also an open alert that is repeated when the collector has ended."""
    collector = [True]
    origin = NotificationOrigin("demo", "us-east", VIEW)
    with Receiver() as hook, Receiver() as slack, Receiver() as oncall, opened(path) as journal:
        destinations = webhook(hook), chat(slack), alertmanager(oncall)
        async with telling(
            path, *destinations, origin=origin, times=REFRESHING, has_collector=lambda: collector[0]
        ):
            journal.append([OPENED])
            for receiver in (hook, slack, oncall):
                await until(receiver, 1)
            collector[0] = False
            count = len(oncall.requests)
            await until(oncall, count + 2)
            journal.append([RESOLVED])
            for receiver in (hook, slack):
                await until(receiver, 2)
    command = " Example: canary trace e1.us-east-1-a.1"
    (first, last), annotations = (
        hook.requests,
        [request.json[0]["annotations"] for request in oncall.requests],
    )
    assert (first.json["data"]["traces"], last.json["data"]["traces"]) == ([TRACE], [])
    assert command not in last.json["data"]["description"], "an end has only two lines"
    assert {request.path for request in slack.requests} == {"/services/T0/B0/hush"}
    assert slack.requests[0].json["text"].startswith(f"*PAGE* {briefing(OPENED.incident).headline}")
    assert f"<{TRACE}|trace 1>" in slack.requests[0].json["text"]
    assert "trace 1" not in slack.requests[1].json["text"]
    assert (annotations[0]["traces"], annotations[0]["description"].endswith(command)) == (TRACE, False)
    assert ("traces" in annotations[count + 1], annotations[count + 1]["description"].endswith(command)) == (
        False,
        True,
    )
    assert "generatorURL" not in oncall.requests[count + 1].json[0]


async def test_an_alert_that_was_opened_without_a_collector_gets_its_links_when_one_runs(path):
    collector, origin = [False], NotificationOrigin("demo", "us-east", VIEW)
    with Receiver() as oncall, opened(path) as journal:
        async with telling(
            path, alertmanager(oncall), origin=origin, times=REFRESHING, has_collector=lambda: collector[0]
        ):
            journal.append([OPENED])
            await until(oncall, 1)
            collector[0] = True
            await until(oncall, len(oncall.requests) + 2)
    assert ["traces" in oncall.requests[at].json[0]["annotations"] for at in (0, -1)] == [False, True]


async def test_each_alertmanager_of_a_cluster_gets_an_open_alert_again_and_again(path):
    with Receiver() as one, Receiver() as two, opened(path) as journal:
        async with telling(path, alertmanager(one, two), times=REFRESHING):
            journal.append([OPENED])
            for receiver in (one, two):
                await until(receiver, 3)
            journal.append([RESOLVED])
            for receiver in (one, two):
                await trio.to_thread.run_sync(receiver.wait, ended)
        for receiver in (one, two):
            assert {request.path for request in receiver.requests} == {"/api/v2/alerts"}
            ends = [is_end(request) for request in receiver.requests]
            assert all(ends[ends.index(True) :])  # the end is repeated too


@pytest.mark.parametrize(
    ("is_alone", "expires_s", "expected_s"),
    [(True, None, 4 * 86400), (False, None, 240), (True, 1200.0, 1200)],
)
async def test_only_a_lone_agent_posts_a_long_expiry(path, is_alone, expires_s, expected_s):
    with Receiver() as receiver, opened(path) as journal:
        oncall = changed(alertmanager(receiver), expires_s=expires_s)
        async with telling(path, oncall, origin=changed(ORIGIN, is_alone=is_alone)):
            journal.append([OPENED])
    ((alert,),) = (request.json for request in receiver.requests if request.method == "POST")
    assert (
        expected_s - HANG_S < datetime.fromisoformat(alert["endsAt"]).timestamp() - time.time() < expected_s
    )


def is_end(request) -> bool:
    return all(alert["endsAt"].startswith("2023") for alert in request.json)


def ended(receiver: Receiver) -> bool:
    return any(is_end(request) for request in receiver.accepted)


async def test_one_of_several_agents_stops_repeating_an_alert_and_posts_no_end(path):
    """Another agent may still see the failure.

    This server does not list its alerts, so the agent cannot find out.
    """
    receiver = Receiver(lambda _: 403 if receiver.arriving.method == "GET" else 200)
    origin = NotificationOrigin("demo", "us-east", is_alone=False)
    with receiver, opened(path) as journal:
        async with telling(
            path, alertmanager(receiver), origin=origin, times=changed(QUICK, refresh_s=0.05, missing_s=0.0)
        ):
            journal.append([OPENED])
            await until(receiver, 3)
            journal.append([RESOLVED])
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.accepted[-1].json == [])
            count = len(receiver.accepted)
            await until(receiver, count + 3)
    posted = [request.json for request in receiver.accepted]
    assert all(
        len(alerts) == 1 and not alerts[0]["endsAt"].startswith("2023") for alerts in posted[: count - 1]
    )
    assert posted[count:] == [[]] * len(posted[count:])


async def test_the_end_of_a_shared_alert_waits_for_a_server_that_cannot_list_its_alerts_yet(path):
    """The first alert does not wait."""
    answers = iter([503, 503, 503])
    receiver = Receiver(lambda _: next(answers, 200) if receiver.arriving.method == "GET" else 200)
    origin = NotificationOrigin("demo", "us-east", is_alone=False)
    with Receiver() as other, receiver, opened(path) as journal:
        async with telling(path, alertmanager(other, receiver), origin=origin):
            journal.append([OPENED])
            await until(other, 2)
            await until(receiver, 1)
            journal.append([RESOLVED])
            await until(other, 4)
            await until(receiver, 3)
    assert [request.method for request in other.requests] == ["GET", "POST", "GET", "POST"]
    assert [request.method for request in receiver.requests] == ["GET", "POST", "GET", "GET", "GET", "POST"]


async def test_requests_to_alertmanager_have_the_configured_credentials(path):
    with Receiver() as receiver, opened(path) as journal:
        (url,) = alertmanager(receiver).urls
        bearer = Destination("bearer", "alertmanager", (url,), Secret(TOKEN))
        basic = Destination("basic", "alertmanager", (url,), Secret("open sesame"), "Aladdin")
        async with telling(path, bearer, basic):
            journal.append([OPENED])
            await until(receiver, 2)
        said = {request.headers["authorization"] for request in receiver.requests}
        assert said == {f"Bearer {TOKEN}", "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="}


async def test_a_long_backlog_is_sent_before_the_agent_ends(path):
    """Also behind more silent changes than are read at once."""
    names = [f"i{number}" for number in range(2, 7)]
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            events = []
            for name in names:
                events += [silent(WIDENED)] * ROWS_MAX + [replace(OPENED, incident=incident(name=name))]
            journal.append([silent(OPENED), *events, silent(RESOLVED)])
        assert [request.json["data"]["subject"] for request in receiver.accepted] == names
        assert types(receiver) == ["incident.opened"] * len(names)
        assert journal.cursor("alerts.hook") == len(events) + 2


@pytest.mark.parametrize("has_event", [True, False])
async def test_the_url_of_each_heartbeat_is_requested_while_the_agent_judges(path, clock, has_event):
    with Receiver() as receiver:
        pings = [
            Destination(name, "heartbeat", (Secret(f"{receiver.url}/{name}"),)) for name in ("ping", "pong")
        ]
        async with telling(path, *pings) as put:
            success = replace(trial(None, aspect=Aspect.ARRIVAL), at=trio.current_time())
            if has_event:
                put(success)
            else:
                put[type(success)].on_success(success.at)
            clock.jump(CHECK_S)
            await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) >= 2)
        assert {request.path for request in receiver.requests} == {"/ping", "/pong"}


# --- during maintenance -------------------------------------------------------------------------------------


async def test_an_incident_within_maintenance_alerts_no_destination(path):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver), chat(receiver), alertmanager(receiver)) as put:
            for event in (silent(OPENED), silent(WIDENED), silent(RESOLVED)):
                put(event)
                journal.append([event])
            journal.append([OTHER])
            await until(receiver, 3)
        assert all(b"i2" in request.body for request in receiver.requests)
        assert journal.cursor("alerts.hook") == 4


async def test_an_incident_that_outlasts_maintenance_alerts_every_destination_at_its_end(path):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver), chat(receiver)):
            journal.append([silent(OPENED), silent(WIDENED)])
        async with telling(path, webhook(receiver), chat(receiver)):  # the agent was restarted meanwhile
            journal.append([WIDENED])
            await until(receiver, 2)
            journal.append([RESOLVED])
            await until(receiver, 4)
        kinds = [one.json["type"] for one in receiver.accepted if "type" in one.json]
        assert kinds == ["incident.opened", "incident.resolved"]
        assert any(one.json.get("text", "").startswith("*PAGE* ") for one in receiver.accepted)


@pytest.mark.parametrize("during_maintenance", [[], [silent(WIDENED)]], ids=["restart", "maintenance"])
async def test_a_destination_that_received_an_incident_gets_a_later_change_as_an_update(
    path, during_maintenance
):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([OPENED])
            await until(receiver, 1)
            journal.append(during_maintenance)
            await until_read(journal, "alerts.hook", 1 + len(during_maintenance))
        async with telling(path, webhook(receiver)):
            journal.append([replace(WIDENED, incident=replace(WIDENED.incident, shards=("eu", "us-east")))])
            await until(receiver, 2)
        assert types(receiver) == ["incident.opened", "incident.updated"]


# --- when a destination is in trouble -----------------------------------------------------------------------


@pytest.mark.parametrize("failure", [400, 503])
async def test_a_failed_request_is_retried_until_accepted_and_reported_once(path, failure: int):
    complaints = []
    with Receiver(lambda number: failure if number < 2 else 200) as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver), say=complaints.append):
            journal.append([OPENED])
            await until(receiver, 1)
        assert types(receiver) == ["incident.opened"]
        assert len({request.headers["webhook-id"] for request in receiver.requests}) == 1
        assert len({request.body for request in receiver.requests}) == 1
        assert journal.dropped() == {}
        assert journal.cursor("alerts.hook") == 1
    assert complaints == [
        f"alerts: hook did not accept a notification (HTTP {failure}); retrying until it is accepted",
        "alerts: hook accepts notifications again",
    ]


@pytest.mark.parametrize(("escalations", "ids"), [(0, 1), (1, 2)])
async def test_a_retried_page_keeps_its_id_unless_the_incident_has_become_graver(path, escalations, ids):
    later = replace(WIDENED, at=OPENED.at + 1, incident=replace(WIDENED.incident, escalations=escalations))
    with Receiver(lambda number: 503) as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([OPENED])
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests)
            journal.append([later])
            await trio.to_thread.run_sync(
                receiver.wait, lambda one: one.requests[-1].body != one.requests[0].body
            )
    assert {request.json["type"] for request in receiver.requests} == {"incident.opened"}
    assert len({request.headers["webhook-id"] for request in receiver.requests}) == ids


async def test_an_answer_that_breaks_off_is_no_acceptance(path):
    complaints = []
    with Receiver(lambda number: BREAK_OFF if number == 0 else 200) as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver), say=complaints.append):
            journal.append([OPENED])
            await until(receiver, 1)
        assert [request.status for request in receiver.requests] == [BREAK_OFF, 200]
    assert "(the connection failed: closed before the end of the answer)" in complaints[0]


async def test_retry_after_delays_the_next_attempt(path):
    with Receiver(lambda number: 429 if number == 0 else 200, {"Retry-After": "1"}) as receiver:
        with opened(path) as journal:
            async with telling(path, webhook(receiver)):
                journal.append([OPENED])
                await until(receiver, 1)
        first, second = receiver.requests
        assert second.at - first.at >= 1.0


async def test_a_destination_that_asked_for_a_pause_gets_the_alert_before_the_agent_ends(path):
    complaints = OperatorMessages()
    with Receiver(lambda number: 200 if number else 429, {"Retry-After": "600"}) as receiver:
        with opened(path) as journal:
            async with telling(path, webhook(receiver), say=complaints):
                journal.append([OPENED])
                await complaints.wait()
        assert types(receiver) == ["incident.opened"]


async def test_the_end_of_the_agent_waits_neither_for_a_destination_that_hangs_nor_for_one_that_fails(
    path,
):
    with Receiver(lambda _: HANG) as deaf, Receiver(lambda _: 503) as receiver, opened(path) as journal:
        with trio.fail_after(ATTEMPT_S * 0.9):
            async with telling(
                path, webhook(deaf, "deaf"), webhook(receiver), times=changed(QUICK, drain_s=0.5)
            ):
                journal.append([OPENED])
        assert len(receiver.requests) <= 2  # the last attempt, and perhaps one that was under way


async def test_a_message_that_a_webhook_always_rejects_does_not_hold_up_the_next_incident(path):
    with Receiver() as receiver, opened(path) as journal:
        receiver.answer = lambda number: 400 if receiver.arriving.json["data"]["subject"] == "i1" else 200
        async with telling(path, webhook(receiver)):
            journal.append([OPENED])
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests)
            journal.append([OTHER])
            await until(receiver, 1)
        assert [request.json["data"]["subject"] for request in receiver.accepted] == ["i2"]
        assert journal.cursor("alerts.hook") == 0  # the first one is tried again after a restart


async def test_a_webhook_that_is_gone_gets_nothing_more_until_its_url_changes(path):
    complaints = []
    with Receiver(lambda number: 410) as old, Receiver() as new, opened(path) as journal:
        url = [f"{old.url}/in"]
        hook = Destination("hook", "webhook", (Secret(url[0], lambda: url[0]),), Secret(KEY))
        async with telling(path, hook, say=complaints.append):
            journal.append([OPENED])
            await trio.to_thread.run_sync(old.wait, lambda one: one.requests)
            journal.append([OTHER])
            await trio.sleep(0.3)
        assert len(old.requests) == 1
        url[0] = f"{new.url}/in"
        async with telling(path, hook):
            await until(new, 2)
        assert [request.json["data"]["subject"] for request in new.accepted] == ["i1", "i2"]
    assert complaints == [
        "alerts: hook did not accept a notification (HTTP 410); "
        "nothing is sent there until the URL changes or the agent is restarted"
    ]


async def test_the_new_url_of_a_webhook_that_is_gone_is_used_without_a_restart(path, clock):
    complaints = OperatorMessages()
    with Receiver(lambda number: 410) as old, Receiver() as new, opened(path) as journal:
        url = [f"{old.url}/in"]
        hook = Destination("hook", "webhook", (Secret(url[0], lambda: url[0]),), Secret(KEY))
        async with telling(path, hook, say=complaints):
            journal.append([OPENED])
            await complaints.wait()
            clock.jump(RETRY_MAX_S)
            await trio.sleep(0.1)
            url[0] = f"{new.url}/in"
            clock.jump(RETRY_MAX_S)
            await until(new, 1)
        assert len(old.requests) == 1


async def test_a_page_that_slack_refuses_once_is_sent_again_in_full(path):
    complaints = []
    with Receiver(lambda number: 400 if number == 0 else 200) as receiver, opened(path) as journal:
        async with telling(path, chat(receiver), say=complaints.append):
            journal.append([OPENED])
            await until(receiver, 1)
        refused, accepted = receiver.requests
        assert accepted.body == refused.body
        assert (journal.dropped(), journal.cursor("alerts.chat")) == ({}, 1)
    assert complaints[0] == (
        "alerts: chat did not accept a notification (HTTP 400, Slack cannot use the message); "
        "retrying until it is accepted"
    )


@pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")
@pytest.mark.parametrize("status", [400, 403, 413])
@pytest.mark.parametrize("kind", ["slack", "webhook", "pagerduty", "alertmanager", "apprise"])
async def test_a_page_whose_text_is_always_refused_arrives_as_plain_text(path, kind: str, status: int):
    with Receiver() as receiver, opened(path) as journal:
        receiver.answer = lambda _: status if b"jaeger" in receiver.arriving.body else 200
        url = receiver.url.replace("http", "json") if kind == "apprise" else receiver.url
        destination = Destination("it", kind, (Secret(url),), Secret(KEY))
        async with telling(path, destination, origin=changed(ORIGIN, trace_view=VIEW)):
            journal.append([OPENED])
            await until(receiver, 1)
    assert [request.status for request in receiver.requests] == [status] * PLAIN_FROM + [200]
    plain = receiver.requests[-1].body
    assert (b"us-east" in plain, b"i1" in plain, b"blocks" in plain) == (True, True, False)


async def test_only_an_end_is_discarded_if_slack_refuses_everything(path):
    said = OperatorMessages()
    with Receiver(lambda _: 400) as receiver, opened(path) as journal:
        async with telling(path, chat(receiver), say=said, times=changed(QUICK, retry_first_s=1e-6)):
            journal.append([OPENED])
            await said.wait()
            journal.append([RESOLVED])
            await said.wait(2)
        assert "is discarded" in said[1]
        assert journal.dropped() == {"refused_alerts.chat": 1}


@pytest.mark.parametrize("failure", [401, 403])
async def test_a_refused_token_is_replaced_by_the_renewed_one(path, failure: int):
    tokens = ["expired"]
    with Receiver() as receiver, opened(path) as journal:
        receiver.answer = lambda number: (
            200 if receiver.arriving.headers["authorization"] == "Bearer renewed" else failure
        )
        token = Secret("expired", lambda: tokens[0])
        oncall = Destination("oncall", "alertmanager", (Secret(receiver.url),), token)
        async with telling(path, oncall):
            journal.append([OPENED])
            await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) >= 3)
            tokens[0] = "renewed"
            await until(receiver, 1)
        assert journal.dropped() == {}


async def test_a_destination_that_hangs_delays_neither_the_others_nor_the_loop(path):
    late_s = 0.0

    async def watch_the_loop():
        nonlocal late_s
        while True:
            due_at = trio.current_time() + 0.005
            await trio.sleep_until(due_at)
            late_s = max(late_s, trio.current_time() - due_at)

    with Receiver(lambda _: HANG) as deaf, Receiver() as receiver, opened(path) as journal:
        async with trio.open_nursery() as nursery:
            async with telling(
                path, webhook(deaf, "deaf"), webhook(receiver), times=changed(QUICK, drain_s=0.1)
            ):
                nursery.start_soon(watch_the_loop)
                for count, event in enumerate([OPENED, RESOLVED], 1):
                    journal.append([event])
                    await until(receiver, count, within_s=ATTEMPT_S * 0.9)
            nursery.cancel_scope.cancel()
    assert len(deaf.requests) <= 2
    assert late_s < ATTEMPT_S * 0.9


async def test_dns_lookups_that_hang_in_all_shared_threads_delay_no_alert(path):
    shared = trio.to_thread.current_default_thread_limiter()
    shared.total_tokens = 2  # `until` needs the other
    shared.acquire_on_behalf_of_nowait("a lookup that hangs")
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([OPENED])
            await until(receiver, 1)


async def test_a_destination_that_hangs_is_reported_and_tried_again(path, clock):
    complaints = []
    with Receiver(lambda _: HANG) as deaf, opened(path) as journal:
        async with telling(
            path, webhook(deaf, "deaf"), say=complaints.append, times=changed(QUICK, drain_s=0.0)
        ):
            journal.append([OPENED])
            await trio.to_thread.run_sync(deaf.wait, lambda one: one.requests)
            clock.jump(ATTEMPT_S)
            await trio.to_thread.run_sync(deaf.wait, lambda one: len(one.requests) >= 2)
    assert complaints[0] == (
        "alerts: deaf did not accept a notification (no answer within 15 s); retrying until it is accepted"
    )


async def test_a_destination_that_was_down_for_the_whole_incident_gets_only_its_end(path):
    with Receiver(lambda _: 503) as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([OPENED])
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests)
            journal.append([WIDENED, RESOLVED])
            await trio.to_thread.run_sync(receiver.wait, has_offered_the_end)
            assert journal.cursor("alerts.hook") == 0
            receiver.answer = lambda _: 200
            await until(receiver, 1)
            await trio.sleep(0.1)
        assert types(receiver) == ["incident.resolved"]


def has_offered_the_end(receiver: Receiver) -> bool:
    return receiver.requests[-1].json["type"] == "incident.resolved"


async def test_a_destination_that_is_not_running_gets_the_alert_when_it_is(path):
    with Receiver() as receiver:
        pass  # reserves a port, which is closed from now on
    complaints = OperatorMessages()
    with opened(path) as journal:
        async with telling(path, webhook(receiver), say=complaints):
            journal.append([OPENED])
            await complaints.wait()
            with receiver:
                await until(receiver, 1)
                await complaints.wait(2)
        assert types(receiver) == ["incident.opened"]
    assert complaints[0].startswith("alerts: hook did not accept a notification (cannot connect: ")
    assert complaints[1:] == ["alerts: hook accepts notifications again"]


async def test_a_server_without_a_trusted_certificate_gets_nothing(path, monkeypatch):
    authority, server = loopback_tls()
    complaints = OperatorMessages()
    with Receiver(tls=server) as receiver, opened(path) as journal:
        journal.append([OPENED])
        async with telling(path, webhook(receiver), say=complaints):
            journal.append([replace(OPENED, incident=incident(name="i2"))])
            await complaints.wait()
        assert receiver.requests == []
        assert "CERTIFICATE_VERIFY_FAILED" in complaints[0]
        with authority.cert_pem.tempfile() as trusted:
            monkeypatch.setenv("SSL_CERT_FILE", trusted)
            async with telling(path, webhook(receiver)):
                await until(receiver, 1)


async def test_alerts_are_sent_while_the_cursor_cannot_be_saved(path, clock):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([OPENED])
            with full_disk(path):
                await until(receiver, 1)
                await trio.sleep(0.1)
            assert journal.cursor("alerts.hook") == 0
            clock.jump(CURSOR_RETRY_S)
            await until_read(journal, "alerts.hook", 1)


async def test_alerts_are_sent_although_the_disk_is_full_when_the_agent_starts(path):
    with Receiver() as receiver, opened(path) as journal:
        journal.append([OPENED])
        with full_disk(path):
            async with telling(path, webhook(receiver)):
                await until(receiver, 1)


async def test_a_journal_that_cannot_be_read_is_reported_once_and_read_again(path):
    complaints = OperatorMessages()
    with Receiver() as receiver, opened(path) as journal, closing(sqlite3.connect(path)) as database:
        async with telling(path, webhook(receiver), say=complaints):
            database.execute("ALTER TABLE transitions RENAME TO hidden")
            await complaints.wait()
            await trio.sleep(0.1)
            database.execute("ALTER TABLE hidden RENAME TO transitions")
            journal.append([OPENED])
            await until(receiver, 1)
    (line,) = complaints
    assert line.startswith("alerts: ")
    assert line.endswith("; retrying")


# --- when the disk is in trouble ----------------------------------------------------------------------------


async def test_events_that_the_disk_refuses_are_sent_once_even_if_it_stores_them_later(path, clock):
    with Receiver() as receiver, opened(path) as journal:
        no_room = full_disk(path)  # measured before the notifier writes: a failed write would leave room
        async with telling(path, webhook(receiver), chat(receiver)) as put:
            with no_room:
                for count, event in enumerate((OPENED, RESOLVED, OTHER), 1):
                    put(event)
                    with pytest.raises(JournalUnwritable):
                        journal.append([event])
                    clock.jump(UNWRITTEN_S)
                    await until(receiver, 2 * count)
            journal.append([OPENED, RESOLVED, OTHER])
            for cursor in ("alerts.hook", "alerts.chat"):
                await until_read(journal, cursor, 3)
            assert journal.cursor("alerts.hook") == journal.cursor("alerts.chat") == 3
        async with telling(path, webhook(receiver), chat(receiver)):
            pass
        assert len(receiver.requests) == 6


async def test_an_alert_of_an_agent_without_a_journal_is_sent_once_and_its_cursor_saved_later(path, clock):
    with Receiver() as receiver:
        async with telling(path, webhook(receiver)) as put:
            put(OPENED)
            clock.jump(UNWRITTEN_S)
            await until(receiver, 1)
            with opened(path) as journal:
                journal.append([OPENED, RESOLVED])
                await until(receiver, 2)
        assert types(receiver) == ["incident.opened", "incident.resolved"]
        with opened(path) as journal:
            assert journal.cursor("alerts.hook") == 2


async def test_an_event_that_the_journal_stores_in_time_is_sent_once(path):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)) as put:
            put(OPENED)
            journal.append([OPENED])
            await until(receiver, 1)
        assert types(receiver) == ["incident.opened"]


async def test_an_event_that_no_disk_stored_is_sent_before_the_agent_ends(path):
    with Receiver() as receiver, opened(path):
        async with telling(path, webhook(receiver)) as put:
            put(OPENED)
        assert types(receiver) == ["incident.opened"]


async def test_a_message_has_the_same_id_from_memory_and_from_the_journal_after_a_restart(path, clock):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)) as put:
            put(OPENED)
            clock.jump(UNWRITTEN_S)
            await until(receiver, 1)
        # The disk recovered, and the agent was killed before it could save its progress.
        journal.append([OPENED])
        journal.write_notes({"alerts.memory": None})
        async with telling(path, webhook(receiver)):
            await until(receiver, 2)
        first, again = receiver.requests
        assert (first.headers["webhook-id"], first.body) == (again.headers["webhook-id"], again.body)


# --- over restarts ------------------------------------------------------------------------------------------

AGENT = f"""
import sys, trio
from pathlib import Path
from random import Random
from canary.config import Alerts, Destination, Secret
from canary.outputs.alerts.notifier import alert_notifier
from canary.journal import open_journal
from canary.outputs.alerts.notifications import NotificationOrigin
from canary.outputs.alerts.times import AlertTimes
from tests.outputs.records import WALL_OFFSET_S, incident_changed

async def main(path, url):
    hook = Destination("hook", "webhook", (Secret(url),), Secret({KEY!r}))
    with open_journal(path, "demo", {WALL_OFFSET_S}) as journal:
        origin = NotificationOrigin("demo", "us-east")
        async with alert_notifier(path, Alerts((hook,)), origin, Random(1), lambda _: None, times={QUICK!r}):
            journal.append([incident_changed()])
            await trio.sleep_forever()

trio.run(main, Path(sys.argv[1]), sys.argv[2])
"""


async def test_an_agent_killed_before_it_could_send_an_alert_sends_it_after_the_restart(path, tmp_path):
    with Receiver(lambda number: 503) as receiver:
        with opened(tmp_path / "running") as journal:
            async with telling(tmp_path / "running", webhook(receiver)):
                journal.append([OPENED])
                await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) >= 2)
                killed(tmp_path / "running", path)
        receiver.answer = lambda number: 200
        with opened(path):
            async with telling(path, webhook(receiver)):
                await until(receiver, 1)
            async with telling(path, webhook(receiver)):
                pass
        assert types(receiver) == ["incident.opened"]


@pytest.mark.slow
async def test_a_message_accepted_just_before_a_kill_is_repeated_with_the_same_id(path):
    with Receiver(lambda number: HANG if number == 0 else 200) as receiver:
        with child(AGENT, path, f"{receiver.url}/in"):
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests)
        with opened(path):
            async with telling(path, webhook(receiver)):
                await until(receiver, 1)
        first, again = receiver.requests
        assert (first.headers["webhook-id"], first.body) == (again.headers["webhook-id"], again.body)


async def test_a_restarted_alertmanager_gets_the_end_of_an_incident_again(path):
    just_resolved = incident_changed(Change.RESOLVED)
    over = replace(just_resolved.incident, resolved_wall=time.time())
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, alertmanager(receiver), times=REFRESHING):
            journal.append([OPENED, replace(just_resolved, incident=over)])
            await until(receiver, 3)
        async with telling(
            path, alertmanager(receiver), times=REFRESHING
        ):  # the agent may be restarted as well
            await until(receiver, 5)
        assert len({request.json[0]["endsAt"] for request in receiver.requests}) == 1


async def test_an_alertmanager_gets_open_alerts_at_once_after_a_restart(path):
    with Receiver() as receiver, opened(path) as journal:
        for count in (1, 2):
            async with telling(path, alertmanager(receiver)):
                if count == 1:
                    journal.append([OPENED])
                await until(receiver, count)
        first, again = (request.json[0]["labels"] for request in receiver.requests)
        assert first == again


async def test_an_alertmanager_gets_no_end_of_long_ago_after_a_restart(path):
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, alertmanager(receiver)):
            journal.append([OPENED, RESOLVED])
            await trio.to_thread.run_sync(receiver.wait, ended)
        count = len(receiver.requests)
        async with telling(path, alertmanager(receiver)):
            pass
        assert len(receiver.requests) == count


async def test_a_destination_beside_a_known_one_gets_the_open_incident(path):
    with Receiver() as receiver, Receiver() as added, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([OPENED])
            await until(receiver, 1)
        async with telling(path, webhook(receiver), webhook(added, "added")):
            await until(added, 1)
        assert (types(receiver), types(added)) == (["incident.opened"], ["incident.opened"])


@pytest.mark.parametrize(
    ("earlier", "fault", "sent"), [(ClockWrong, Blind, "blind.opened"), (Blind, ClockWrong, "clock.opened")]
)
async def test_a_new_destination_gets_the_alert_about_a_present_fault_of_the_agent_and_no_earlier_one(
    path, earlier, fault, sent
):
    with Receiver() as receiver, opened(path) as journal:
        past = [earlier(at, 10.0, "no network", over=at > 70.0) for at in (70.0, 80.0)]
        journal.append([*past, OPENED, RESOLVED, fault(170.0, 110.0, "no network", over=False)])
        async with telling(path, webhook(receiver)):
            await until(receiver, 1)
        assert types(receiver) == [sent]


async def test_a_new_destination_gets_open_incidents_and_no_earlier_ones(path):
    with Receiver() as receiver, opened(path) as journal:
        other = replace(OPENED, incident=incident(name="i2"))
        news = replace(WIDENED, incident=replace(WIDENED.incident, id="i2"))
        journal.append([OPENED, RESOLVED, Stalled(200.0, 0.5), other, news, Stalled(201.0, 0.5)])
        async with telling(path, webhook(receiver)):
            await until(receiver, 1)
        (request,) = receiver.requests
        assert (request.json["type"], request.json["data"]["subject"]) == ("incident.opened", "i2")
        assert request.json["data"]["also"] == ["rejected"]


async def test_a_destination_gets_each_of_two_incidents_once_although_the_agent_restarts_between(path):
    other = replace(OPENED, incident=incident(name="i2"))
    other_over = replace(RESOLVED, incident=replace(RESOLVED.incident, id="i2"))
    with Receiver() as receiver, opened(path) as journal:
        async with telling(path, webhook(receiver)):
            journal.append([OPENED, other])
            await until(receiver, 2)
            journal.append([other_over])
            await until(receiver, 3)
        async with telling(path, webhook(receiver)):
            journal.append([WIDENED, RESOLVED])
            await until(receiver, 4)
        told = [(one.json["data"]["subject"], one.json["type"]) for one in receiver.requests]
        assert told[:3] == [("i1", "incident.opened"), ("i2", "incident.opened"), ("i2", "incident.resolved")]
        assert told[-1] == ("i1", "incident.resolved")
        assert ("i1", "incident.opened") not in told[1:]


async def test_a_new_destination_gets_every_open_incident(path):
    other = replace(OPENED, incident=incident(name="i2"))
    other_over = replace(RESOLVED, incident=replace(RESOLVED.incident, id="i2"))
    third = replace(OPENED, incident=incident(name="i3"))
    with Receiver() as receiver, opened(path) as journal:
        journal.append([other, OPENED, third, other_over])
        async with telling(path, webhook(receiver)):
            await until(receiver, 2)
        subjects = {
            one.json["data"]["subject"] for one in receiver.requests if one.json["type"] == "incident.opened"
        }
        assert subjects == {"i1", "i3"}


# --- secrets ------------------------------------------------------------------------------------------------


async def test_urls_keys_and_tokens_are_never_printed_or_logged(path, caplog):
    caplog.set_level(logging.DEBUG)
    complaints = []
    with Receiver(lambda number: (400, 500, 200)[number % 3]) as receiver, opened(path) as journal:
        told = Destination("oncall", "alertmanager", (Secret(f"{receiver.url}/hush"),), Secret(TOKEN))
        nowhere = Destination("gone", "slack", (Secret("http://127.0.0.1:1/services/hush"),))
        nonsense = Destination("odd", "slack", (Secret("http://-/services/hush\x00"),))
        destinations = (told, nowhere, nonsense, webhook(receiver), chat(receiver))
        async with telling(path, *destinations, say=complaints.append, times=HURRIED):
            journal.append([OPENED])
            await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) >= 4)
            await trio.sleep(0.1)
    seen = [*complaints, caplog.text, repr(destinations), *(str(one) for one in destinations)]
    seen += [file.read_bytes().decode("latin-1") for file in path.parent.iterdir()]
    assert len(complaints) >= 3
    assert "HTTP Request" in caplog.text
    for secret in ("hush", TOKEN, KEY, KEY.removeprefix("whsec_")):
        assert not [text for text in seen if secret in text]


# --- a test -------------------------------------------------------------------------------------------------


async def test_each_destination_gets_a_test_and_failures_are_returned_by_name():
    with Receiver() as receiver, Receiver(lambda _: 403) as strict:
        ping = Destination("ping", "heartbeat", (Secret(f"{strict.url}/id"),), fail="/fail")
        pong = Destination("pong", "heartbeat", (Secret(f"{receiver.url}/id"),))
        answers = await send_tests(
            Alerts((alertmanager(receiver, strict), webhook(receiver), chat(receiver), ping, pong)), ORIGIN
        )
        assert answers == {
            "oncall": "",
            "oncall/2": "HTTP 403",
            "hook": "",
            "chat": "",
            "ping": "HTTP 403",
            "pong": "",
        }
        assert {request.path for request in strict.requests} == {"/api/v2/alerts", "/id"}
        said = " ".join(request.body.decode() for request in receiver.requests)
        (sent_at,) = [one.json["timestamp"] for one in receiver.requests if b'"type":"test"' in one.body]
        assert abs(datetime.fromisoformat(sent_at).timestamp() - time.time()) < HANG_S
    assert all(words in said for words in ('"CanaryTest"', '"type":"test"', "*TEST*"))


# --- reminders, and changes of the configuration ------------------------------------------------------------


async def test_each_reminder_is_a_message_of_its_own_and_none_follows_the_end(path):
    with (
        Receiver(lambda number: 500 if number == 1 else 200) as hook,
        Receiver() as slack,
        opened(path) as journal,
    ):
        async with telling(path, *(changed(one, repeat_s=0.05) for one in (webhook(hook), chat(slack)))):
            journal.append([OPENED])
            await until(hook, 3)
            await until(slack, 2)
            journal.append([RESOLVED])
            await until_read(journal, "alerts.hook", 2)
            await trio.sleep(0.1)
    first, *reminders, last = types(hook)
    assert (first, set(reminders), last) == ("incident.opened", {"incident.reminder"}, "incident.resolved")
    ids = [request.headers["webhook-id"] for request in hook.requests]
    assert ids[1] == ids[2]  # a retry
    assert len(set(ids)) == len(ids) - 1
    assert slack.requests[1].json["text"].startswith("*STILL OPEN* ")


async def test_a_restart_neither_brings_a_reminder_forward_nor_puts_it_off(path, monkeypatch):
    now = time.time
    with Receiver() as receiver, opened(path) as journal:
        journal.append([OPENED])
        for after_s, count in ((0, 1), (3000, 1), (3700, 2), (3800, 2)):
            monkeypatch.setattr(time, "time", lambda after_s=after_s: now() + after_s)
            async with telling(path, changed(webhook(receiver), repeat_s=3600.0)):
                pass
            assert len(receiver.requests) == count


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_an_incident_ends_under_the_name_that_opened_it_although_the_agent_has_another(
    path, is_upgraded
):
    with Receiver() as receiver, opened(path) as journal:
        pager = Destination("pager", "pagerduty", (Secret(receiver.url),), Secret("0" * 32))
        journal.append([OPENED])
        async with telling(path, pager):
            await until(receiver, 1)
        if is_upgraded:
            journal.write_notes({"alerts.memory": None})
            async with telling(path, pager):
                pass
        journal.append([RESOLVED])
        async with telling(path, pager, origin=NotificationOrigin("renamed", "eu-west, us-east")):
            await until(receiver, 2)
    trigger, resolve = (request.json for request in receiver.requests)
    assert resolve["event_action"] == "resolve"
    assert trigger["dedup_key"] == resolve["dedup_key"] == "canary-90b81576efd9b8c0417000da44ba0205"


# --- destinations with `after` and `shards` ---


def failing_for(lasted_s: float, event=OPENED, **fields):
    last_wall = event.incident.onset_wall + lasted_s
    return replace(event, incident=replace(event.incident, last_failure_wall=last_wall, **fields))


async def test_after_a_restart_a_withheld_failure_begins_late_and_a_short_one_never_ends(path):
    with Receiver() as hook, Receiver() as oncall, opened(path) as journal:
        keys = {"after_s": 30.0, "shards": ("us-east",)}
        destinations = changed(webhook(hook), **keys), changed(alertmanager(oncall), **keys)
        async with telling(path, *destinations):
            journal.append([failing_for(5.0), failing_for(5.0, OTHER)])
        assert journal.cursor("alerts.hook") == journal.cursor("alerts.oncall") == 2
        async with telling(path, *destinations):
            journal.append([failing_for(5.0, RESOLVED), failing_for(30.0, OTHER, shards=("us-east", "lab"))])
            await until(hook, 1)
            await until(oncall, 1)
    assert types(hook) == ["incident.opened"]
    (alert,) = [alert for request in oncall.requests for alert in request.json]
    assert (alert["annotations"]["incident"], alert["labels"]["shard"]) == ("i2", "us-east")
