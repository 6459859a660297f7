"""The alerts that Alertmanager gets: their labels, annotations and times."""

import pytest
from msgspec import structs

from canary.config import ConfigError, Destination, Secret
from canary.events import Change, Kind
from canary.outputs.alerts.notifications import (
    Notification,
    NotificationOrigin,
    iso_time,
    notification_of_a_test,
)
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receivers.alertmanager import open_alerts_request
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of, ends_shared_alert
from tests.outputs.alerts.notices import (
    AT,
    HERE,
    THERE,
    TRACES,
    blind,
    configured,
    told,
    told_widely,
    wrong_clock,
)


def alerts(notice: Notification, before: Notification | None = None, now: float = AT) -> list[dict]:
    return alerts_of(notice, before, now, 240.0)


def labels(found: list[dict]) -> list[dict]:
    return [alert["labels"] for alert in found]


def test_agents_that_see_the_same_fault_send_the_same_labels():
    here, there = (
        told(shards=("us-east", "singapore")),
        told(origin=THERE, shards=("singapore", "us-east"), id="i7"),
    )
    assert sorted(labels(alerts(here)), key=str) == sorted(labels(alerts(there)), key=str)
    assert labels(alerts(here))[0] == {
        "alertname": "CanaryIncident",
        "fleet": "demo",
        "severity": "page",
        "kind": "undelivered",
        "shard": "us-east",
    }


def test_an_incident_has_an_alert_for_each_of_its_functions_until_that_is_resolved():
    edit = structs.replace(told().incident, function="edit")
    typing = structs.replace(edit, function="typing", is_ticket=True)
    before = told(function="edit", parts=(edit, typing))
    after = told(function="edit", parts=(edit, structs.replace(typing, resolved_wall=AT)))
    found = {
        (one["labels"]["function"], one["labels"]["severity"]): one["endsAt"] for one in alerts(after, before)
    }
    assert found["typing", "ticket"] == iso_time(AT) < found["edit", "page"]


def test_an_open_alert_expires_after_some_minutes_and_has_all_annotations():
    notice, found = told_widely(), alerts(told_widely(), now=AT + 9)
    assert [alert.pop("labels")["shard"] for alert in found] == ["eu", "us"]
    annotations = {
        "summary": notice.summary,
        "description": notice.description,
        "incident": "i7",
        "agent": "singapore, us-east",
        "traces": " ".join(TRACES),
        "runbook_url": "https://wiki.example.com/canary/lost",
    }
    times = {"startsAt": "2023-11-14T22:15:04.000Z", "endsAt": "2023-11-14T22:19:13.000Z"}
    assert found == [{"annotations": annotations, **times, "generatorURL": TRACES[0]}] * 2


def test_an_alert_without_links_has_no_empty_annotations():
    (alert,) = alerts(told(origin=NotificationOrigin("demo", "us-east")))
    assert set(alert["annotations"]) == {"summary", "description", "incident", "agent"}
    assert "generatorURL" not in alert


def test_an_alert_that_is_no_longer_true_ends_when_the_new_state_began():
    lost, undelivered = alerts(told(kind=Kind.LOST, at=AT + 3), told(), now=AT + 5)
    assert (lost["labels"]["kind"], lost["endsAt"]) == ("lost", "2023-11-14T22:19:09.000Z")
    assert undelivered["annotations"]["summary"] == told().summary
    assert (undelivered["labels"]["kind"], undelivered["endsAt"]) == (
        "undelivered",
        "2023-11-14T22:15:07.000Z",
    )


def test_a_resolved_incident_ends_its_alerts_when_it_ended():
    (alert,) = alerts(told(Change.RESOLVED), told(), now=AT + 500)
    assert alert["endsAt"] == "2023-11-14T22:16:00.000Z"


def test_an_alert_that_two_incidents_share_ends_with_the_last_of_them():
    other = told(id="i2", onset_wall=AT - 60, shards=("eu", "us-east"))
    over = alerts_of(told(Change.RESOLVED), told(), AT + 500, 240.0, None, [other])
    assert [alert["annotations"]["incident"] for alert in over] == ["i2"]
    assert over[0]["endsAt"] == "2023-11-14T22:27:24.000Z"
    both_open = alerts_of(told(), None, AT, 240.0, None, [other])
    assert [alert["annotations"]["incident"] for alert in both_open] == ["i1"]
    elsewhere = told(id="i2", shards=("singapore",))
    (ended,) = alerts_of(told(Change.RESOLVED), told(), AT + 500, 240.0, None, [elsewhere])
    assert (ended["annotations"]["incident"], ended["endsAt"]) == ("i1", "2023-11-14T22:16:00.000Z")


def test_a_request_leaves_out_the_end_of_an_alert_that_other_agents_may_still_see():
    asked = []
    assert alerts_of(told(Change.RESOLVED), told(), AT + 500, 240.0, {"team": "chat"}, (), asked.append) == []
    assert [(found["kind"], found["team"]) for found in asked] == [("undelivered", "chat")]


def test_an_alert_never_ends_before_it_starts_even_if_the_clock_is_set_back():
    (_, alert) = alerts(told(kind=Kind.LOST), told(), now=AT - 1000)
    assert alert["startsAt"] == alert["endsAt"] == "2023-11-14T21:58:24.000Z"
    (over,) = alerts(told(Change.RESOLVED), told(), now=AT - 1000)
    assert over["startsAt"] == over["endsAt"] == "2023-11-14T21:58:24.000Z"


def test_a_blind_agent_and_a_test_have_alerts_of_their_own():
    assert labels(alerts(blind(over=False))) == [
        {"alertname": "CanaryBlind", "agent": "singapore, us-east", "fleet": "demo", "severity": "page"}
    ]
    assert labels(alerts(wrong_clock())) == [
        {"alertname": "CanaryClock", "agent": "singapore, us-east", "fleet": "demo", "severity": "ticket"}
    ]
    assert labels(alerts(notification_of_a_test(HERE, AT))) == [
        {"alertname": "CanaryTest", "fleet": "demo", "severity": "page"}
    ]


def test_the_operators_labels_are_on_open_and_on_ended_alerts():
    both = alerts_of(told(kind=Kind.LOST), told(), AT, 240.0, {"team": "chat"})
    assert [alert["labels"]["team"] for alert in both] == ["chat", "chat"]
    assert [alert["labels"]["kind"] for alert in both] == ["lost", "undelivered"]
    (alert,) = alerts_of(told(), None, AT, 240.0, {"severity": "ticket"})
    assert alert["labels"]["severity"] == "ticket"


def test_the_open_alerts_are_requested_with_the_configured_credentials():
    """A server that never lists its alerts must be told from one that does not answer at present."""
    url = Secret("http://127.0.0.1/prefix")
    request = open_alerts_request(
        Destination("oncall", "alertmanager", (url,), Secret("token")), url, "CanaryIncident"
    )
    address = "http://127.0.0.1/prefix/api/v2/alerts?filter=alertname%3D%22CanaryIncident%22"
    assert (request.method, request.url) == ("GET", address)
    assert request.headers == {"Authorization": "Bearer token"}
    assert [request.final.get(status, "retry") for status in (403, 404, 503)] == [
        "refused",
        "refused",
        "retry",
    ]
    assert request.answer_max > 1_000_000


@pytest.mark.parametrize(
    ("notice", "before", "expected"),
    [
        (told(), None, False),
        (told(also=(Kind.LATE,)), told(), False),
        (told(kind=Kind.LOST), told(), True),
        (told(), told(shards=("us-east", "singapore")), True),
        (told(Change.RESOLVED), told(), True),
        (told(Change.RESOLVED), None, True),
        (blind(over=True), blind(over=False), False),  # only this agent posts it
    ],
)
def test_only_the_end_of_an_alert_about_an_incident_concerns_other_agents(
    notice: Notification, before: Notification | None, expected: bool
):
    assert ends_shared_alert(DueNotification(notice, "updated", before, 1)) is expected


@pytest.mark.parametrize(
    ("keys", "page", "ticket"),
    [({}, "page", "ticket"), ({"severity": "critical", "ticket_severity": "warning"}, "critical", "warning")],
)
def test_keys_choose_the_severities_of_all_alerts(keys, page, ticket):
    destination = configured("alertmanager", url="http://alertmanager:9093", **keys)

    def severity(notice: Notification) -> str:
        (alert,) = alerts_of(notice, None, AT, 240.0, severities=destination.severities)
        return alert["labels"]["severity"]

    pages = told(), told(Change.RESOLVED), blind(over=False), notification_of_a_test(HERE, AT)
    assert set(map(severity, pages)) == {page}
    assert severity(told(is_ticket=True)) == ticket


@pytest.mark.parametrize(
    ("keys", "words"),
    [({"severity": "ticket"}, "different severities"), ({"labels": {"severity": "a"}}, "the key `severity`")],
)
def test_a_wrong_severity_is_refused(keys, words):
    with pytest.raises(ConfigError, match=words):
        configured("alertmanager", url="http://alertmanager:9093", **keys)
