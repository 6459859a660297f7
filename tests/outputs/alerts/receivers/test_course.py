"""One incident at every kind of receiver: page, second page, recovery, relapse, recovery, end."""

import json
import re
import time
from collections import defaultdict
from dataclasses import replace as changed
from random import Random
from urllib.parse import unquote_plus

import pytest
import requests
import trio
from msgspec.structs import replace

from canary.config import Alerts, Destination, Secret
from canary.events import Change, IncidentChanged, Kind, Recovering, Unobserved
from canary.outputs.alerts.notifications import iso_time
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.queue import UPDATE_EVERY_S
from canary.outputs.alerts.receivers import RECEIVERS
from canary.outputs.alerts.receivers.apprise_services import ID_PARAMETERS
from tests.journal.journals import opened
from tests.outputs.alerts.notices import AT, HERE, QUICK, configured
from tests.outputs.mailbox import Mailbox
from tests.outputs.receiver import Receiver
from tests.outputs.records import incident
from tests.support.proving import HANG_S

pytestmark = [pytest.mark.filterwarnings("ignore:.imghdr. is deprecated"), pytest.mark.slow]

PAGERS = {
    "firehydrant": ("{}", '"status": "CLOSED"', '"low"'),
    "goalert": ("{}/00000000-0000-4000-8000-000000000000", '"action": "close"', ""),
    "ilert": ("{}", '"eventType": "RESOLVE"', '"LOW"'),
    "incidentio": ("source/{}", '"status": "resolved"', ""),
    "jira": ("{}", "/close?", '"P5"'),
    "opsgenie": ("{}", "/close?", '"P5"'),
    "opsimate": ("{}@host", '"status": "resolved"', '"warning"'),
    "pagertree": ("int_{}", '"event_type": "resolve"', '"low"'),
    "signl4": ("{}", '"X-S4-Status": "resolved"', ""),
    "splunk": ("route@{}", '"RECOVERY"', '"WARNING"'),
    "squadcast": ("{}", '"status": "resolve"', '"P5"'),
}
"""Apprise's scheme -> the rest of its URL, what a request has that closes an alert, and one that wakes no
one.
"""
NOTES = ("/notes?", '"message_type": "INFO"')

WORSE = replace(incident(), escalations=1)
COURSE = (
    incident(),
    WORSE,
    replace(WORSE, kind=Kind.LOST, recovering=Recovering(AT, AT + 120)),
    replace(WORSE, kind=Kind.LATE, last_failure_wall=AT + 60),
    replace(WORSE, recovering=Recovering(AT + 60, AT + 180)),
    replace(WORSE, kind=Kind.LOST, resolved_wall=AT + 180),
)
WORDS = ["PAGE", "PAGE", "RECOVERING", "UPDATE", "RESOLVED"]


@pytest.fixture
def by_apprise(monkeypatch) -> dict[str, list[str]]:
    """The requests of the real Apprise, by scheme.

    Most services have a fixed host, so they end at the transport.
    """
    sent = defaultdict(list)

    def send(_, request, **__):
        text = f"{request.method} {request.url} {request.headers} {unquote_plus(str(request.body))}"
        sent[re.search(r"x0(\w+?)x0", text)[1]].append(text)
        answer = requests.Response()
        answer.status_code, answer._content = 200, b'{"requestId": "r1"}'
        return answer

    monkeypatch.setattr(requests.Session, "send", send)
    return sent


def pager(scheme: str, **keys) -> Destination:
    url = f"{scheme}://{PAGERS[scheme][0].format(f'x0{scheme}x0')}"
    return changed(configured("apprise", {"URL": url}, url_env="URL", **keys), name=scheme)


async def play(path, clock, destinations, states) -> None:
    times, alerts = changed(QUICK, refresh_s=3600.0), Alerts(tuple(destinations))
    with opened(path) as journal:
        async with alert_notifier(path, alerts, HERE, Random(1), pytest.fail, times=times):
            for position, state in enumerate(states, 1):
                if state is not WORSE:  # the second page must not need the pause between updates
                    clock.jump(UPDATE_EVERY_S)
                journal.append([IncidentChanged(state, Change.UPDATED, "", 104.0 + position)])
                with trio.fail_after(HANG_S):
                    while any(journal.cursor(f"alerts.{one.name}") < position for one in destinations):  # noqa: ASYNC110
                        await trio.sleep(0.02)


def outcome(events) -> tuple[int, set]:
    """Return how often a service wakes a person, and what stays open.

    Each event is a key, and whether it closes.
    """
    woken, open_keys = 0, set()
    for key, closes in events:
        woken += not closes and key not in open_keys
        (open_keys.discard if closes else open_keys.add)(key)
    return woken, open_keys


async def test_each_service_wakes_a_person_twice_and_nothing_stays_open(tmp_path, clock, by_apprise):
    kinds = ("alertmanager", "pagerduty", "slack", "webhook")
    assert {*kinds, "apprise", "email", "heartbeat"} == set(RECEIVERS)
    assert {*PAGERS, "goalerts", "opsimates", "victorops"} == set(ID_PARAMETERS)
    with Receiver() as server, Mailbox() as mailbox:
        own = [Destination(kind, kind, (Secret(f"{server.url}/{kind}"),), Secret("0" * 32)) for kind in kinds]
        mail = Destination(
            "mail", "email", (), server=mailbox.address, to=("a@b.c",), tls="none", sender="c@b.c"
        )
        await play(tmp_path / "journal", clock, [*own, mail, *map(pager, PAGERS)], COURSE)
    got = {kind: [one.json for one in server.requests if kind in one.path] for kind in kinds}
    alerts = [alert for body in got["alertmanager"] for alert in body]
    events = {
        "pagerduty": [(one["dedup_key"], one["event_action"] == "resolve") for one in got["pagerduty"]],
        "alertmanager": [
            (json.dumps(one["labels"]), one["endsAt"] <= iso_time(time.time())) for one in alerts
        ],
    }
    for scheme, (_, closing, _) in PAGERS.items():
        texts = [text for text in by_apprise[scheme] if not any(note in text for note in NOTES)]
        assert not any("RECOVERING" in text for text in texts), (
            "it would open an alert that was closed by hand"
        )
        events[scheme] = [(re.search("canary-[0-9a-f]{32}", text)[0], closing in text) for text in texts]
    assert {name: outcome(its) for name, its in events.items()} == dict.fromkeys(events, (2, set()))
    assert got["alertmanager"][1][1]["annotations"]["summary"].startswith("continues as")
    assert [one["text"].split("*")[1] for one in got["slack"]] == WORDS
    assert [message["Subject"].split()[0] for message in mailbox.messages] == WORDS
    stages = [one["type"].removeprefix("incident.") for one in got["webhook"]]
    assert stages == ["opened", "opened", "updated", "updated", "resolved"]


async def test_closed_leaves_the_alert_open_wakes_no_one_and_the_next_incident_pages(
    tmp_path, clock, by_apprise
):
    closed = replace(incident(), resolved_wall=AT + 60, unobserved=Unobserved.RESTARTED)
    second = incident(name="i2")
    states = incident(), closed, second, replace(second, resolved_wall=AT + 180)
    await play(tmp_path / "journal", clock, list(map(pager, PAGERS)), states)
    for scheme, (_, closing, _) in PAGERS.items():
        texts = [text for text in by_apprise[scheme] if not any(note in text for note in NOTES)]
        keys = [re.search("canary-[0-9a-f]{32}", text)[0] for text in texts]
        assert [closing in text for text in texts] == [False, False, True], scheme
        assert keys[0] != keys[1] == keys[2], scheme


async def test_a_ticket_has_a_low_priority_or_is_left_out_until_it_pages(tmp_path, clock, by_apprise):
    destinations = [pager(scheme) for scheme in PAGERS]
    await play(tmp_path / "journal", clock, destinations, [replace(incident(), is_ticket=True), incident()])
    for scheme, (_, closing, low) in PAGERS.items():
        *tickets, page = [text.lower() for text in by_apprise[scheme] if closing not in text]
        assert [low.lower() in text for text in (*tickets, page)] == ([True, False] if low else [True]), (
            scheme
        )
