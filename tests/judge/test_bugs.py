"""A bug in the incident code or in the judge of a function is confined: text still pages, and nothing looks
healthy.
"""

from collections.abc import Callable
from math import inf

import pytest
from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    Acked,
    Alarm,
    Aspect,
    Attached,
    CanaryName,
    Change,
    Detached,
    Heartbeat,
    HeartbeatId,
    Kind,
    MaintenanceChanged,
    MaintenanceWindow,
    ProbeFact,
    Rate,
    Rule,
    Scope,
    Sent,
    Skipped,
    Tier,
    Tried,
    Unanswered,
)
from canary.functions import TEXT
from canary.judge.bugs import RETRY_AFTER_S
from canary.judge.incident.diagnosis import Diagnosis
from canary.judge.incident.open_failure import OpenFailure
from canary.judge.probes.function import FunctionWatch
from canary.judge.share.reading import Reading
from tests.judge.probed_fleet import Fault, ProbedFleet, fails, healthy, plan_with

HOLD_S = 10.0
DETECTION = Detection(resolve_hold_s=HOLD_S)


class BuggyFleet(ProbedFleet):
    """A fleet that records the parts in which its judge had a bug."""

    def __init__(self, *arguments, **options) -> None:
        self.bugs: list[str] = []
        super().__init__(*arguments, on_bug=lambda part, error: self.bugs.append(part), **options)

    def history(self) -> list[Change]:
        return [event.change for event in self.changes if event.change is not Change.UPDATED]


def text_fleet(fault: Fault, shards: int = 1, **options) -> BuggyFleet:
    return BuggyFleet(plan_with([], nodes=2, shards=shards, detection=DETECTION), fault, **options)


def edit_fleet(fault: Fault) -> BuggyFleet:
    """Return a fleet that probes edits and typing, and sends no heartbeats."""
    return BuggyFleet(plan_with(["edit", "typing"], period_s=1e5, detection=DETECTION), fault, silent=[TEXT])


@pytest.fixture
def plant(monkeypatch) -> Callable[..., None]:
    """Return a function that makes a method raise between two times of a fleet."""

    def plant(fleet, owner, name, begin=-inf, end=inf, where=lambda instance: True):
        method = getattr(owner, name)

        def buggy(instance, *arguments):
            if begin <= fleet.now < end and where(instance):
                raise KeyError("planted")
            return method(instance, *arguments)

        monkeypatch.setattr(owner, name, buggy)

    return plant


def is_edit(watch: FunctionWatch) -> bool:
    return watch._group.function.name == "edit"


# --- incidents


@pytest.mark.parametrize(
    ("owner", "name", "begin"),
    [
        (Diagnosis, "observe", 0),
        (Diagnosis, "observe_all", 25),
        (Reading, "window", 0),
        (Diagnosis, "advance", 0),
        (Diagnosis, "advance", 25),
        (Diagnosis, "recount", 25),
        (OpenFailure, "run_pass", 0),
    ],
)
def test_a_failure_pages_once_and_is_resolved_whichever_method_has_a_bug(plant, owner, name, begin):
    fleet = text_fleet(fails(TEXT, "lost", 10, 40, "sender.node=n1"))
    plant(fleet, owner, name, begin)
    fleet.run(90)
    assert fleet.history() == [Change.OPENED, Change.RESOLVED]
    opened, resolved = fleet.changes[0], fleet.changes[-1]
    assert (opened.incident.kind, opened.incident.shards) == (Kind.UNDELIVERED, ("chat",))
    assert opened.at < 20
    assert bool(resolved.incident.scope.rules) == (begin > opened.at)
    assert resolved.incident.id == opened.incident.id
    assert 39 + HOLD_S <= resolved.at < 80
    assert [alarm.tier for alarm in fleet.findings if isinstance(alarm, Alarm)][-1] is Tier.OK
    assert set(fleet.bugs) == {"incidents"}
    assert len(fleet.bugs) <= 2 + 90 / RETRY_AFTER_S


@pytest.mark.parametrize(
    ("fate", "kind"), [("refused", Kind.REJECTED), ("unanswered", Kind.UNACKED), ("altered", Kind.CORRUPTED)]
)
def test_a_plain_incident_lasts_as_long_as_one_node_fails(plant, fate, kind):
    fleet = text_fleet(fails(TEXT, fate, 10, 45, "sender.node=n1"))
    plant(fleet, Diagnosis, "advance")
    assert fleet.run(50).history() == [Change.OPENED]
    assert fleet.opened[0].kind is kind
    assert fleet.run(105).history() == [Change.OPENED, Change.RESOLVED]


def test_a_plain_incident_about_a_shard_without_measurements_ends_when_it_is_measured(plant):
    plan = plan_with([], detection=DETECTION)
    fleet = BuggyFleet(plan)
    plant(fleet, Diagnosis, "advance")
    real_put = fleet.put

    def put(function, fact, *more, **named):
        is_session = isinstance(fact, Attached)
        if is_session or fleet.now > 60:
            real_put(function, fact, *more, **named)

    fleet.put = put
    assert [incident.kind for incident in fleet.run(60).opened] == [Kind.UNMEASURED]
    assert fleet.history() == [Change.OPENED]
    assert fleet.run(90).history() == [Change.OPENED, Change.RESOLVED]


def test_further_kinds_and_shards_join_the_plain_incident(plant):
    lost, refused = fails(TEXT, "lost", 10), fails(TEXT, "refused", 25, where="sender.node=n1")
    fleet = text_fleet(lambda *route: refused(*route) or lost(*route), shards=2)
    plant(fleet, Diagnosis, "advance")
    assert fleet.run(40).history() == [Change.OPENED]
    incident = fleet.changes[-1].incident
    assert (set(incident.shards), incident.also) == ({"chat", "chat2"}, (Kind.REJECTED,))


def test_after_a_single_bug_the_next_failure_is_located_again(plant):
    fleet = text_fleet(fails(TEXT, "lost", 10 + RETRY_AFTER_S, where="sender.node=n1"))
    plant(fleet, Diagnosis, "advance", begin=2, end=3)
    assert fleet.run(30 + RETRY_AFTER_S).changes[-1].incident.scope.rules
    assert fleet.bugs == ["incidents"]


def test_maintenance_holds_a_plain_incident_back(plant):
    fleet = text_fleet(fails(TEXT, "lost", 5))
    plant(fleet, Diagnosis, "advance")
    fleet.put(TEXT, MaintenanceChanged(MaintenanceWindow("w", 0.0, 99.0, (), "upgrade"), False, 0.0))
    assert [incident.maintenance for incident in fleet.run(15).opened] == ["upgrade"]


def test_a_carried_incident_with_an_unknown_label_in_its_scope_is_resolved():
    (incident,) = text_fleet(fails(TEXT, "lost", 1)).run(10).opened
    rule = Rule(((("zone", "a"),),), Rate(9, 10))
    carried = replace(incident, scope=Scope((rule,), Rate(0, 9)))
    fleet = text_fleet(fails(TEXT, "lost", 0, 15), carried=[carried]).run(80)
    assert fleet.history() == [Change.RESOLVED]
    assert fleet.changes[-1].incident.id == incident.id


def test_without_a_callback_a_bug_is_raised(plant):
    fleet = ProbedFleet(plan_with([]))
    plant(fleet, Diagnosis, "advance")
    with pytest.raises(KeyError, match="planted"):
        fleet.run(5)


# --- functions


@pytest.mark.parametrize("name", ["observe", "advance", "next_deadline"])
def test_a_bug_in_the_judge_of_a_function_leaves_it_unjudged_and_the_others_judged(plant, name):
    fleet = BuggyFleet(plan_with(["edit", "typing"], period_s=5.0), fails(TEXT, "lost", 130))
    plant(fleet, FunctionWatch, name, begin=30, where=is_edit)
    fleet.run(160)
    results = {"edit": [], "typing": []}
    for result in fleet.results:
        if 30 < result.due_at < 125:
            results[result.function].append(result.is_judged)
    assert results == {"edit": [False] * 6, "typing": [True] * 6}
    assert [incident.function for incident in fleet.opened] == [TEXT]
    assert set(fleet.bugs) == {"judge of edit on chat"}
    assert len(fleet.bugs) <= 1 + 130 / RETRY_AFTER_S


def test_after_a_bug_a_function_continues_its_incident_its_sessions_and_the_maintenance(plant):
    fleet = edit_fleet(fails("edit", "lost", 10, 200))
    fleet.put(TEXT, MaintenanceChanged(MaintenanceWindow("w", 0.0, 9e9, (), "upgrade"), False, 0.0))
    plant(fleet, FunctionWatch, "advance", begin=102, end=110, where=is_edit)
    fleet.run_until(Change.RESOLVED, 500)
    assert fleet.bugs == ["judge of edit on chat"]
    assert fleet.history() == [Change.OPENED, Change.RESOLVED]
    assert fleet.changes[-1].at > 200
    assert {event.incident.maintenance for event in fleet.changes} == {"upgrade"}
    edits = [result.id for result in fleet.results if result.function == "edit"]
    assert len(edits) == len(set(edits))
    assert sum(name.startswith("e.") for name in edits) == len(fleet.results) - len(edits)  # the regular ones


def test_a_function_pages_although_the_incident_code_has_a_bug(plant):
    fleet = edit_fleet(fails("typing", "lost", 10, 150))
    plant(fleet, Diagnosis, "advance")
    fleet.run_until(Change.RESOLVED, 600)
    assert fleet.history() == [Change.OPENED, Change.RESOLVED]
    assert {(event.incident.function, event.incident.is_ticket) for event in fleet.changes} == {
        ("typing", True)
    }


# --- names that the plan does not have


def test_facts_about_unknown_users_and_functions_are_ignored():
    fleet = ProbedFleet(plan_with(["edit"]), healthy)
    gone, name = CanaryName("gone"), HeartbeatId("e.gone.0")
    probe_id = HeartbeatId("e.probe-n1.99.edit")
    of_sessions = [Attached(gone, 2.0, "n9", "v1", "c"), Detached(gone, 2.0, "closed")]
    for fact in [
        *of_sessions,
        Tried(gone, Aspect.CONNECT, 2.0, 2.0, "refused"),
        Acked(name, 2.0, "n9", "v1"),
        Unanswered(name, 2.0, "a bug", bug=True),
    ]:
        fleet.put(TEXT, fact)
    for function in ("edit", "removed"):
        sent = Sent(Heartbeat(probe_id, gone, "chat", 99, 2.0, 2.0), 2.0)
        for fact in [*of_sessions, sent, Skipped(gone, 99, 2.0, 2.0, "late")]:
            fleet.put(TEXT, ProbeFact(function, fact, 2.0, probe_id))
    fleet.run(10)
    assert not fleet.changes
    assert [(result.is_judged, result.has_failed) for result in fleet.results] == [(True, False)]


@pytest.mark.parametrize("functions", [[], ["typing"]])
def test_a_carried_incident_of_a_function_that_is_not_probed_does_not_keep_text_from_paging(functions):
    (incident,) = edit_fleet(fails("edit", "lost", 10)).run(70).opened
    fleet = ProbedFleet(plan_with(functions), fails(TEXT, "lost", 1), [incident]).run(10)
    assert [opened.function for opened in fleet.opened] == [TEXT]
