"""The watch turns facts into verdicts, alarms and incidents, and passes findings between its parts."""

from collections.abc import Sequence
from functools import cache

import pytest
from msgspec.structs import replace

from canary.config import Detection
from canary.events import (
    FAILED,
    Alarm,
    Attached,
    AuditDue,
    Change,
    Detached,
    Fact,
    Finding,
    Kind,
    Looked,
    Oracle,
    Outcome,
    Received,
    Settled,
    Tier,
    Trial,
    Tried,
)
from canary.functions import TEXT
from canary.judge.batches import Batch, flat
from canary.judge.finder import FailureFinder
from tests.judge.probed_fleet import ProbedFleet, fails, plan_with

PLAN = plan_with([], detection=Detection(resolve_hold_s=5.0), oracles=tuple(Oracle))


class AuditedFleet(ProbedFleet):
    """Keeps all findings. Each heartbeat is stored and replayed, and arrives `delay_s` later than usual."""

    delay_s = 0.0

    def put(self, function: str, fact: Fact, *more, **named) -> None:
        if isinstance(fact, Received):
            fact = replace(fact, at=fact.at + self.delay_s)
        super().put(function, fact, *more, **named)

    def _keep(self, findings: Sequence[Finding | Batch]) -> None:
        for finding in flat(findings):
            self.findings.append(finding)
            for oracle in finding.oracles if isinstance(finding, AuditDue) else ():
                self.put(TEXT, Looked(finding.heartbeat.id, oracle, True, self.now, self.now + 0.05, "n1"))

    def of(self, kind: type) -> list:
        return [finding for finding in self.findings if isinstance(finding, kind)]


def local_fanout(begin: float, end: float):
    return fails(TEXT, "lost", begin, end, "same_node=no")


@cache
def broken_twice() -> AuditedFleet:
    """Messages between nodes are lost from 10 s to 25 s, and again from 70 s. Tests share the result."""
    fleet = AuditedFleet(PLAN, local_fanout(10, 25))
    fleet.run(70).fault = local_fanout(70, 85)
    return fleet.run(80)


def test_a_fault_raises_suspect_then_page_and_one_incident_that_resolves_and_the_next_fault_opens_another():
    fleet = broken_twice()
    assert [alarm.tier for alarm in fleet.of(Alarm)] == [
        Tier.SUSPECT,
        Tier.PAGE,
        Tier.OK,
        Tier.SUSPECT,
        Tier.PAGE,
    ]
    history = [one.change for one in fleet.changes if one.change is not Change.UPDATED]
    assert history == [Change.OPENED, Change.RESOLVED, Change.OPENED]
    assert len({one.incident.id for one in fleet.changes}) == 2


def test_the_page_comes_within_seven_seconds_opens_the_incident_at_once_and_has_the_onset_of_the_fault():
    fleet = broken_twice()
    page, opened = fleet.of(Alarm)[1], fleet.changes[0]
    assert opened.at == page.at <= 10 + 7
    assert fleet.findings.index(page) < fleet.findings.index(opened)
    assert (page.onset_at, opened.incident.onset_wall) == pytest.approx((10, 10), abs=1)


def test_the_incident_contains_the_look_ups_and_the_scope_of_the_loss():
    (incident,) = (one.incident for one in broken_twice().changes if one.change is Change.RESOLVED)
    assert incident.kind is Kind.UNDELIVERED
    assert (incident.stored.missed, incident.replayed.missed) == (0, 0)
    assert incident.stored.total > 0
    assert [rule.conjunctions for rule in incident.scope.rules] == [((("same_node", "no"),),)]
    assert incident.resolved_wall is not None


def test_an_incident_of_an_earlier_run_continues_under_its_id():
    left = broken_twice().changes[-1].incident.shifted(-85)
    after = AuditedFleet(PLAN, local_fanout(0, 15), [left]).run(60)
    assert not after.opened
    assert after.changes[-1].change is Change.RESOLVED
    assert {one.incident.id for one in after.changes} == {left.id}


def test_late_heartbeats_open_an_incident_that_resolves_when_they_are_in_time_again():
    fleet = AuditedFleet(PLAN)
    fleet.run(30).delay_s = 1.5
    (incident,) = fleet.run(50).opened
    assert incident.kind is Kind.LATE
    assert [(rule.conjunctions, rule.inside.share) for rule in incident.scope.rules] == [(((),), 1.0)]
    trials = [one for one in fleet.of(Trial) if one.failed is Kind.LATE]
    assert incident.examples[0] == trials[0].heartbeat
    assert {trial.route for trial in trials} == set(incident.routes) == set(PLAN.routes)
    fleet.delay_s = 0.0
    assert fleet.run(90).changes[-1].change is Change.RESOLVED
    assert fleet.of(Alarm)[-1].tier is Tier.OK


def test_look_ups_reach_the_incident_before_the_verdicts_do():
    fleet = broken_twice()
    before = fleet.findings[: fleet.findings.index(fleet.changes[0])]
    judged = {one.heartbeat for one in before if isinstance(one, Settled) and one.verdict in FAILED}
    assert fleet.opened[0].stored.total > len(judged)


def test_every_outcome_is_returned_once():
    outcomes = [(one.heartbeat, one.route, one.live) for one in broken_twice().of(Outcome)]
    assert len(set(outcomes)) == len(outcomes) > 0


def test_the_same_facts_at_the_same_times_give_the_same_findings():
    assert broken_twice.__wrapped__().findings == broken_twice().findings


def test_a_session_that_is_reported_again_after_a_gap_is_no_new_connection(monkeypatch):
    fleet, observed, observe = AuditedFleet(PLAN).run(10), [], FailureFinder.observe
    monkeypatch.setattr(
        FailureFinder, "observe", lambda finder, fact: (observed.append(fact), observe(finder, fact))
    )
    canary = PLAN.canaries[0].name
    for connection in ("first", "first", "second"):
        fleet.put(TEXT, Detached(canary, fleet.now, "closed early", bug=True))
        fleet.put(TEXT, Attached(canary, fleet.now, "n1", "b", connection))
        fleet.run(fleet.now + 1)
    assert sum(isinstance(fact, Tried) for fact in observed) == 2
