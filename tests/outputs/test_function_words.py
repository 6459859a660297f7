"""What people read about a function that fails: briefings, alerts and the log."""

import json
import re

import pytest
from msgspec.structs import replace

from canary.events import Alive, Change, Excuse, Kind, ProbeFact, Rate, Scope
from canary.functions import FUNCTIONS
from canary.judge.probes.function import PROBE_WEIGHTS
from canary.outputs.alerts.fleet.answers import PeerAnswers
from canary.outputs.alerts.notifications import Notification, headline_of, notification_of
from canary.outputs.alerts.peers import first_keys
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of
from canary.outputs.alerts.receivers.mail import mail_of
from canary.outputs.alerts.receivers.pagerduty import pagerduty_event
from canary.outputs.alerts.receivers.webhook import webhook_body
from canary.outputs.console.changes import write_changes
from canary.outputs.console.incidents import incident_text
from canary.outputs.feed import Feed
from canary.outputs.log.entries import LogBuilder
from canary.outputs.log.lines import json_line
from tests.outputs.alerts.notices import AT, HERE, told
from tests.outputs.probes import NODES, PROBERS, function_incident, probed, refused, skipped
from tests.support.golden import assert_golden


def notice(function: str) -> Notification:
    return notification_of(function_incident(function), HERE)


def logged(*events: object) -> list[str]:
    log = LogBuilder(0.0)
    return [entry.text for event in events for entry in log.observe(event)] + [
        one.text for one in log.flush()
    ]


@pytest.mark.parametrize("change", [Change.OPENED, Change.RESOLVED])
def test_no_text_about_a_function_speaks_of_heartbeats_or_lookups(change):
    kinds = [Kind.LATE, Kind.UNMEASURED, *(kind for kind, weight in PROBE_WEIGHTS.items() if weight)]
    for function in FUNCTIONS:
        incident = function_incident(function, change=change).incident
        for kind in kinds:
            unknown = replace(incident, kind=kind, scope=Scope((), Rate(0, 0)))
            for one in (unknown, replace(incident, kind=kind)):
                assert not re.search(
                    r"heartbeat|stored|replay|fan-out|[\[|]", incident_text(one, "", details=True)
                )


@pytest.mark.parametrize(("function", "is_ticket"), [("edit", False), ("typing", True)])
def test_each_receiver_shows_the_function_and_whether_it_is_a_ticket(function, is_ticket):
    sent = notice(function)
    assert sent.runbook == "https://wiki.example.com/canary/functions"
    (alert,) = alerts_of(sent, None, AT, 240.0, {"function": "of the operator"})
    assert (alert["labels"]["function"], alert["labels"]["severity"]) == (
        function,
        "ticket" if is_ticket else "page",
    )
    payload = pagerduty_event(sent, "critical")["payload"]
    assert (payload["component"], payload["severity"]) == (function, "warning" if is_ticket else "critical")
    data = json.loads(webhook_body(sent, "opened"))["data"]
    assert (data["function"], data["is_ticket"], data["reach"]) == (function, is_ticket, None)
    mail = mail_of(sent, "opened", "a@example.com", "b@example.com")
    assert (mail["Subject"].split()[0], mail["Importance"]) == (
        ("TICKET", "low") if is_ticket else ("PAGE", None)
    )
    assert headline_of(sent, "resolved") == ("TICKET RESOLVED" if is_ticket else "RESOLVED")


async def test_agents_that_cannot_ask_each_other_choose_one_key_for_each_function():
    incidents = [told().incident, function_incident("edit").incident, function_incident("typing").incident]
    keys = [next(first_keys(incident, PeerAnswers(), "")) for incident in 2 * incidents]
    assert keys[:3] == keys[3:]
    assert len(set(keys)) == 3


def test_the_log_shows_failed_probes_and_no_others():
    fact = ProbeFact("edit", Alive(PROBERS[NODES[0]], 100.0), 100.0)
    assert not logged(fact, probed(), skipped(probed()))
    entries = logged(probed(broken=NODES[1:2]), refused(probed("login")))
    assert len(entries) == 2
    assert_golden("log", "failed probes", "\n".join(entries))
    assert json.loads(json_line(fact, 0.0))["of"] == "alive"


def test_the_log_says_once_why_a_function_is_not_tested():
    times = (100.0, 200.0, 300.0, 400.0)
    (untested,) = logged(*(skipped(probed(due_at=at)) for at in times))
    (switched_off,) = logged(*(skipped(probed(due_at=at), "permit edits") for at in times))
    assert_golden("log", "functions that are not tested", f"{untested}\n{switched_off}")


def test_the_log_leaves_out_a_function_that_is_not_tested_because_text_fails():
    probes = [skipped(probed(due_at=at)) for at in (100.0, 400.0)]
    excused = (replace(probes[0].observations[0], cause=Excuse.TEXT_FAILS),)
    assert not logged(*(replace(probe, observations=excused) for probe in probes))


async def test_the_changes_have_failed_probes_and_the_first_remedy(autojump_clock):
    feed, lines, off = Feed(), [], skipped(probed("search"), "permit searches")
    for event in (probed(), skipped(probed()), off, refused(probed("login")), off):
        feed.put(event)
    feed.close()
    await write_changes(feed, lines.append, 0.0)
    assert [json.loads(line)["function"] for line in lines] == ["search", "login"]
