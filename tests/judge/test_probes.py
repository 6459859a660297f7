"""The judge of an agent that probes functions, in virtual time."""

from dataclasses import replace
from functools import cache
from statistics import fmean

import pytest
from msgspec import structs

from canary.config import Detection
from canary.events import (
    Acked,
    Alarm,
    Aspect,
    Attached,
    Blind,
    Canary,
    CanaryName,
    Change,
    Detached,
    Excuse,
    Excused,
    Heartbeat,
    HeartbeatId,
    Incident,
    Kind,
    MaintenanceChanged,
    MaintenanceWindow,
    ProbeFact,
    ProbeStep,
    Received,
    Refused,
    RenewalDue,
    Sent,
    Skipped,
    Stalled,
    Stamp,
    Tier,
    Tried,
    Unanswered,
)
from canary.functions import FUNCTIONS, TEXT, Trait
from canary.judge.detector import SUSPECT_ENDS
from canary.judge.detector.evidence import HEALTHY
from canary.judge.incident.carry_over import can_continue
from canary.judge.place.scope import spell
from canary.judge.probes.budget import detection_of_function, detection_of_text
from canary.judge.probes.delays import function_delays
from tests.judge.probed_fleet import Fault, ProbedFleet, fails, healthy, plan_with

PROBERS = [CanaryName(f"probe-n{node}") for node in (1, 2, 3)]
PROBE = HeartbeatId("e.probe-n1.0.edit")
SHORT_HOLD = Detection(resolve_hold_s=10.0)


def without_text(*functions: str, fault: Fault) -> ProbedFleet:
    return ProbedFleet(plan_with(functions, period_s=1e5), fault, silent=[TEXT])


def either(first: Fault, second: Fault) -> Fault:
    return lambda *route: first(*route) or second(*route)


@cache
def open_incident() -> Incident:
    """Return an incident about edits, as an earlier run has left it."""
    fleet = without_text("edit", fault=fails("edit", "lost", 10))
    fleet.run_until(Change.OPENED, 200)
    (incident,) = fleet.opened
    return incident


def by_hand(*facts: object, until: float = 20.0, fleet: ProbedFleet | None = None) -> ProbedFleet:
    """Give the judge of `edit` only these facts, after its users have connected."""
    fleet = fleet or ProbedFleet(plan_with(["edit"]), silent=[TEXT, "edit"])
    for name in PROBERS:
        fleet.put("edit", Attached(name, fleet.now, name[-2:], "v1", "c"))
    for fact in facts:
        fleet.put(TEXT if isinstance(fact, ProbeFact | Stalled) else "edit", fact)  # type: ignore[arg-type]
    return fleet.run(until)


def sent(at: float = 1.0, name: HeartbeatId = PROBE) -> Sent:
    return Sent(Heartbeat(name, PROBERS[0], "chat", 0, at, at), at)


def worked(at: float = 1.0) -> list[object]:
    arrivals = [Received(PROBE, name, at + 0.2, Stamp.USER, True) for name in PROBERS]
    return [sent(at), Acked(PROBE, at + 0.1, "n1", "v1"), *arrivals]


def switched_off(number: int) -> list[object]:
    name, at = HeartbeatId(f"e.probe-n1.{number}.edit"), 1 + 50.0 * number
    step = ProbeStep("edit", PROBERS[0], at, at, "HTTP 403", remedy="permit edits")
    return [sent(at, name), ProbeFact("edit", step, at, name), Refused(name, at, "HTTP 403")]


def test_a_probe_that_works_is_reported_at_once_with_its_steps():
    before, after = ProbeStep("post", PROBERS[0], 0.5, 0.9), ProbeStep("wait", PROBERS[1], 1.0, 1.3)
    steps = [ProbeFact("edit", step, step.at, PROBE) for step in (before, after)]
    fleet = by_hand(*worked(), *steps, until=2.0)
    (result,) = fleet.results
    assert (result.function, result.sender.node, result.steps) == ("edit", "n1", (before, after))
    assert [(one.receiver.node, one.failed, one.latency_s) for one in result.observations] == [
        (node, None, pytest.approx(0.2)) for node in ("n1", "n2", "n3")
    ]
    assert not fleet.watch.unsettled


# --- the result of one probe


@pytest.mark.parametrize(
    ("fact", "failed", "is_judged"),
    [
        (Refused(PROBE, 1.1, "why"), Kind.REJECTED, True),
        (Unanswered(PROBE, 1.1, "why"), Kind.UNACKED, True),
        (Refused(PROBE, 1.1, "why", excused=True), None, False),
        (Unanswered(PROBE, 1.1, "why", bug=True), None, False),
        (ProbeFact("edit", Skipped(PROBERS[0], 0, 1.0, 1.1, "why"), 1.1, PROBE), None, False),
    ],
)
def test_a_call_that_fails_decides_the_probe_at_once_in_a_spot_check_and_only_once(fact, failed, is_judged):
    plan = replace(plan_with(["edit"]), probe_rounds=1)
    fleet = by_hand(sent(), fact, until=2.0, fleet=ProbedFleet(plan, silent=[TEXT, "edit"]))
    (result,) = fleet.results
    assert [(one.failed, one.is_judged, one.reason) for one in result.observations] == 3 * [
        (failed, is_judged, "why")
    ]
    assert fleet.run(60.0).results == [result]


def test_a_probe_that_was_never_sent_has_a_result_too():
    (result,) = by_hand(ProbeFact("edit", Skipped(PROBERS[0], 0, 1.0, 1.0, "why"), 1.0, PROBE)).results
    assert [one.is_judged for one in result.observations] == [False] * 3


@pytest.mark.parametrize(
    "facts",
    [
        [Skipped(PROBERS[0], 0, 1.0, 1.0, "why", Excuse.RATIONED)],
        [sent(), Refused(PROBE, 1.1, "why", excused=True, cause=Excuse.RATIONED)],
        [*worked()[:2], *(Excused(PROBE, user, 1.2, "why", Excuse.RATIONED) for user in PROBERS)],
    ],
)
def test_the_result_has_the_cause_of_an_excuse(facts):
    (result,) = by_hand(*(ProbeFact("edit", fact, fact.at, PROBE) for fact in facts)).results
    assert [observation.cause for observation in result.observations] == [Excuse.RATIONED] * 3


def test_silence_during_a_stall_of_the_agent_is_not_judged():
    (result,) = by_hand(*worked()[:3], Stalled(3.0, 1.5)).results
    assert [(one.failed, one.is_judged) for one in result.observations] == [
        (None, True),
        *2 * [(None, False)],
    ]


def test_a_probe_ends_when_the_users_that_it_addresses_have_seen_it_or_are_excused():
    addressed = ProbeFact("edit", sent(), 1.0, PROBE, (PROBERS[1], PROBERS[2]))
    excused = ProbeFact("edit", Excused(PROBE, PROBERS[2], 1.3, "why"), 1.3, PROBE)
    _, acked, _, arrival, _ = worked()
    (result,) = by_hand(addressed, acked, arrival, excused, until=2.0).results
    assert [(one.receiver.node, one.is_judged, one.reason) for one in result.observations] == [
        ("n2", True, ""),
        ("n3", False, "why"),
    ]


def test_an_answer_that_comes_after_all_receivers_were_excused_is_not_missed():
    facts = list[object]()
    for at in (1.0, 51.0, 101.0, 151.0):
        name = HeartbeatId(f"e.probe-n1.{at:.0f}.edit")
        excuses = [ProbeFact("edit", Excused(name, user, at, "why"), at, name) for user in PROBERS]
        facts += [sent(at, name), *excuses, Acked(name, at + 2, "n1", "v1")]
    assert not by_hand(*facts, until=200.0).changes


@pytest.mark.parametrize("has_worked", [False, True])
def test_a_read_that_is_switched_off_counts_only_if_the_function_has_worked(has_worked):
    facts = worked() if has_worked else []
    for at in (51.0, 101.0, 151.0):
        name = HeartbeatId(f"e.probe-n1.{at:.0f}.edit")
        step = ProbeStep("search", PROBERS[1], at, at + 1, "HTTP 403", remedy="permit searches")
        facts += [sent(at, name), Acked(name, at, "n1", "v1"), ProbeFact("edit", step, step.at, name)]
    fleet = by_hand(*facts, until=160.0)
    assert [one.kind for one in fleet.opened] == [Kind.REJECTED] * has_worked
    assert fleet.results[-1].remedy == ("" if has_worked else "permit searches")
    assert {one.is_judged for one in fleet.results[-1].observations} == {has_worked}


def test_a_leak_is_in_the_result():
    plan, guest = plan_with(["edit"]), Canary(CanaryName("guest"), "us", "chat", "", False, member=False)
    plan = replace(plan, probes=(replace(plan.probes[0], canaries=(*plan.probes[0].canaries, guest)),))
    leak = Received(PROBE, guest.name, 1.15, Stamp.USER, True)
    (result,) = by_hand(*worked(), leak, fleet=ProbedFleet(plan, silent=[TEXT, "edit"])).results
    assert [one.failed for one in result.observations] == [None, None, None, Kind.MISDELIVERED]


def test_a_function_that_is_switched_off_and_never_worked_is_no_incident_and_never_green():
    fleet = by_hand(*(fact for number in range(40) for fact in switched_off(number)), until=2000.0)
    assert [one.remedy for one in fleet.results] == ["permit edits"] * 40
    assert not any(seen.is_judged for one in fleet.results for seen in one.observations)
    assert not fleet.changes


def test_a_function_that_is_switched_off_after_it_worked_is_rejected():
    fleet = by_hand(*worked(), *(fact for number in (1, 2, 3) for fact in switched_off(number)), until=160.0)
    assert [(one.kind, one.reason) for one in fleet.opened] == [(Kind.REJECTED, "HTTP 403")]
    assert not any(one.remedy for one in fleet.results)


# --- incidents


@pytest.mark.parametrize(
    ("fate", "where", "kind"),
    [
        ("lost", "receiver.node=n2", Kind.UNDELIVERED),
        ("lost", "same_node=no", Kind.UNDELIVERED),
        ("refused", "sender.node=n1", Kind.REJECTED),
        ("unanswered", "sender.node=n1", Kind.UNACKED),
        ("altered", "sender.node=n1", Kind.CORRUPTED),
    ],
)
def test_a_function_that_stops_is_named_and_located_within_three_minutes(fate, where, kind):
    fleet = without_text(*FUNCTIONS, fault=fails("edit", fate, 51.1, where=where))
    fleet.run_until(Change.OPENED, 51.1 + 170)
    (incident,) = fleet.opened
    assert (incident.function, incident.kind, incident.is_ticket) == ("edit", kind, False)
    assert [spell(rule.conjunctions[0]) for rule in incident.scope.rules] == [where]


def test_a_restarted_agent_continues_the_incident_in_the_judge_of_its_function():
    incident = open_incident()
    plan = plan_with(["typing", "edit"], period_s=1e5, detection=SHORT_HOLD)
    assert can_continue(incident, plan)
    assert not can_continue(incident, plan_with(["typing"]))
    fleet = ProbedFleet(plan, fails("edit", "lost", 0, 60), [incident], silent=[TEXT])
    fleet.run_until(Change.RESOLVED, 750)
    assert not fleet.opened
    assert {(one.incident.id, one.incident.function) for one in fleet.changes} == {(incident.id, "edit")}
    assert fleet.changes[-1].change is Change.RESOLVED
    assert fleet.changes[-1].at > 60


def test_maintenance_holds_the_alert_of_a_function_back():
    fleet = without_text("edit", fault=fails("edit", "lost", 10))
    window = MaintenanceWindow("w", 0.0, 150.0, (), "upgrade")
    fleet.put(TEXT, MaintenanceChanged(window, False, 0.0))
    fleet.put(TEXT, MaintenanceChanged(window, True, 150.0))
    assert [one.maintenance for one in fleet.run(212).opened] == ["upgrade"]
    assert 150 <= fleet.changes[-1].incident.paged_wall <= 212


@pytest.mark.parametrize("bug", [False, True, None])
def test_a_function_whose_users_cannot_connect_is_unmeasured_and_neither_detached_nor_blind(bug):
    fleet = ProbedFleet(plan_with(["edit"], period_s=1e5), silent=[TEXT, "edit"])
    for name in () if bug is None else PROBERS:
        fleet.put("edit", Detached(name, 1.0, "no", violation=True, bug=bug))
    assert [(one.function, one.kind) for one in fleet.run(1600).opened] == [("edit", Kind.UNMEASURED)]
    assert not any(isinstance(one, Blind) for one in fleet.findings)


def test_the_rates_of_false_pages_add_up_to_the_budget_and_a_healthy_function_is_not_suspect():
    # A function that costs money uses only a part of its share.
    free = [name for name, function in FUNCTIONS.items() if Trait.COSTS_MONEY not in function.traits]
    plan = plan_with(free, shards=2, detection=Detection(suspect_budget_s=60.0))
    budgets = [detection_of_function(plan.config.detection, group, len(plan.probes)) for group in plan.probes]
    text = detection_of_text(plan.config.detection, 1.0)
    rate = sum(1 / one.page_budget_s for one in (text, *budgets))
    assert rate * plan.config.detection.page_budget_s == pytest.approx(0.998, abs=0.002)
    for group, budget in zip(plan.probes, budgets, strict=True):
        assert SUSPECT_ENDS * budget.suspect_budget_s / group.function.period_s > HEALTHY


# --- one fault pages once


@pytest.mark.parametrize("fate", ["lost", "refused"])
def test_while_text_fails_its_incident_is_the_only_one(fate):
    plan = plan_with(["edit"], period_s=5.0, detection=SHORT_HOLD)
    fleet = ProbedFleet(plan, fails("text edit", fate, 20.5, 120))
    fleet.run_until(Change.RESOLVED, 420)
    fleet.run(fleet.now + 30)
    assert [one.function for one in fleet.opened] == [TEXT]
    assert fleet.changes[-1].change is Change.RESOLVED
    during = [seen for one in fleet.results if 40 < one.due_at < 120 for seen in one.observations]
    assert {(one.is_judged, one.cause) for one in during} == {(False, Excuse.TEXT_FAILS)}


def test_a_function_that_stays_broken_pages_after_text_has_recovered():
    fault = either(fails("text", "lost", 10, 30), fails("edit", "lost", 10))
    plan = plan_with(["edit"], period_s=2.0, detection=SHORT_HOLD)
    assert [one.function for one in ProbedFleet(plan, fault).run(100).opened] == [TEXT, "edit"]


def test_a_suspicion_that_outlasts_a_short_loss_of_text_does_not_excuse_probes():
    fault = either(fails("text", "lost", 10, 15, "receiver.node=n2"), fails("edit", "lost", 20))
    fleet = ProbedFleet(plan_with(["edit"], period_s=2.0), fault).run(80)
    assert [one.tier for one in fleet.findings if isinstance(one, Alarm)] == [Tier.SUSPECT]
    assert [one.function for one in fleet.opened] == ["edit"]


def restart(fleet: ProbedFleet, canary: Canary, at: float, down_s: float = 5.0) -> None:
    fleet.put(TEXT, Detached(canary.name, at, "closed"))
    fleet.put(TEXT, Detached(canary.name, at + 0.5, "connection refused"))
    fleet.put(TEXT, Attached(canary.name, at + down_s, canary.node, "v1", "c"))


@pytest.mark.parametrize("fate", ["lost", "refused"])
def test_a_rolling_deploy_in_which_every_restart_fails_probes_pages_no_one_and_fails_no_result(fate):
    # A node drains for 25 s where calls are refused, and is then down for 5 s. The other nodes fail meanwhile
    # too.
    restarts = [(60.0 * number, f"n{number % 3 + 1}") for number in range(1, 5)]

    def fault(function: str, sender: str, receiver: str, at: float) -> str:
        drain_s = 25 if fate == "refused" else 5
        return (
            fate
            if any((-drain_s if node == sender else 0) < at - down < 8 for down, node in restarts)
            else ""
        )

    plan = plan_with(["login"], period_s=1e5)
    plan = replace(plan, probes=(replace(plan.probes[0], function=replace(FUNCTIONS["login"], period_s=10)),))
    without_restarts = ProbedFleet(plan, fault, silent=[TEXT])
    without_restarts.run_until(Change.OPENED, 330)
    assert without_restarts.opened
    fleet = ProbedFleet(plan, fault, silent=[TEXT])
    for at, node in restarts:
        restart(fleet, next(canary for canary in plan.canaries if canary.node == node), at)
    assert not fleet.run(330).changes
    assert {(seen.failed, seen.cause) for one in fleet.results for seen in one.observations} == {
        (None, None),
        (None, Excuse.RESTART),
    }


@pytest.mark.parametrize(("node", "within_s"), [(2, 75), (0, 120)])
def test_restarts_without_end_excuse_a_function_only_for_a_time_and_longer_at_their_node(node, within_s):
    def fault(function: str, sender: str, receiver: str, at: float) -> str:
        return "lost" if {sender, receiver} == {"n1", "n2"} else ""

    plan = plan_with(["edit"], period_s=1e5)
    fleet = ProbedFleet(plan, fault, silent=[TEXT])
    for at in range(0, 200, 12):
        restart(fleet, plan.canaries[node], at)
    assert [one.function for one in fleet.run(within_s).opened] == ["edit"]


def test_a_canary_that_is_back_at_once_excuses_nothing():
    plan = plan_with(["edit"], period_s=1e5)
    fleet = ProbedFleet(plan, fails("edit", "lost", 0), silent=[TEXT])
    for canary in plan.canaries:
        fleet.put(TEXT, Attached(canary.name, 0.0, canary.node, "v1", "c"))
        for at in range(6, 60, 12):
            fleet.put(TEXT, Detached(canary.name, at, "closed"))
            fleet.put(TEXT, Attached(canary.name, at + 0.5, canary.node, "v1", "c"))
    assert [one.function for one in fleet.run(45).opened] == ["edit"]


def test_text_that_fails_at_one_node_does_not_hide_a_function_that_fails_at_the_others():
    fault = either(fails("text edit", "lost", 10, where="receiver.node=n3"), fails("search", "lost", 10))
    fleet = ProbedFleet(plan_with(["edit", "search"], period_s=5.0), fault).run(90)
    assert [one.function for one in fleet.opened] == [TEXT, "search"]


def test_a_failed_connection_makes_the_canaries_try_one():
    plan = plan_with(["connect"], period_s=1e5)
    fleet = ProbedFleet(plan, fails("connect", "refused", 0), silent=[TEXT]).run(1.2)
    renewed = [one.canary for one in fleet.findings if isinstance(one, RenewalDue)]
    assert renewed == [one.name for one in plan.canaries]


def test_an_unreadable_history_excuses_only_the_functions_that_read_it():
    plan = plan_with(["edit", "history"], period_s=1e5)
    unreadable = structs.replace(open_incident(), function=TEXT, kind=Kind.UNREADABLE, routes=plan.routes[:1])
    fleet = ProbedFleet(plan, fails("edit history", "refused", 0), [unreadable], silent=[TEXT]).run(120)
    assert [one.function for one in fleet.opened] == ["edit"]
    assert all(seen.failed for one in fleet.results for seen in one.observations)


def test_a_failed_lookup_excuses_the_functions_that_read_only_until_it_could_have_paged():
    plan = plan_with(["history"], period_s=1e5)
    fleet = ProbedFleet(plan, fails("history", "lost", 0), silent=[TEXT])
    for at in range(0, 300, 10):
        fleet.put(TEXT, Tried(plan.canaries[0].name, Aspect.READ, at, at, "HTTP 503"))
    assert not fleet.run(180).opened
    assert [one.function for one in fleet.run(290).opened] == ["history"]


@pytest.mark.parametrize("function", ["edit", "typing"])
def test_the_promised_delay_of_a_function_is_the_mean_of_the_real_ones(function):
    plan, begins = plan_with([function], period_s=1e5), (54.0, 59.5, 65.0)
    fleets = [ProbedFleet(plan, fails(function, "lost", begin), silent=[TEXT]) for begin in begins]
    for fleet in fleets:
        fleet.run_until(Change.OPENED, 140)
    real_s = fmean(fleet.changes[0].at - begin for fleet, begin in zip(fleets, begins, strict=True))
    (promised,) = function_delays(plan)
    assert promised.mean_s == pytest.approx(real_s, abs=6)


def test_a_refused_function_gets_one_extra_probe_after_each_change_of_a_build():
    fault = fails("direct_message", "refused", 10, where="sender.node=n2")
    fleet = without_text("direct_message", fault=fault).run(200)
    assert len(fleet.opened) == 1

    def probes_of_n2(since):
        return [one for one in fleet.results if one.sender.node == "n2" and one.due_at > since]

    fleet.deploy("n2", "v2")
    fleet.run(280)
    assert len(probes_of_n2(200)) == 1
    fleet.fault = healthy
    fleet.deploy("n2", "v1")
    assert fleet.run(310).changes[-1].incident.recovering


def test_the_probe_after_a_change_of_a_build_is_requested_again_if_the_prober_was_busy():
    fault = fails("catch_up", "unanswered", 10, where="sender.node=n2")
    fleet = without_text("catch_up", fault=fault).run(402.5)
    assert len(fleet.opened) == 1
    fleet.fault = healthy
    fleet.deploy("n2", "v2")
    assert fleet.run(402.5 + 45).changes[-1].incident.recovering


def test_the_announced_end_of_a_rare_function_does_not_move_between_two_probes():
    fault = fails("idle_session", "lost", 10, 500, "sender.node=n2")
    fleet = without_text("idle_session", fault=fault).run(1400)
    announced = {one.incident.recovering.resolves_wall for one in fleet.changes if one.incident.recovering}
    assert fleet.changes[-1].change is Change.RESOLVED
    assert [*announced] == [pytest.approx(fleet.changes[-1].at, abs=5)]


@pytest.mark.parametrize(
    ("function", "fate", "where"),
    [("login", "altered", "sender.node=n2"), ("unread_count", "lost", "receiver.node=n2")],
)
def test_a_total_failure_at_one_node_is_recovering_within_a_minute_and_resolved_within_three(
    function, fate, where
):
    fleet = without_text(function, fault=fails(function, fate, 210, 330, where))
    assert fleet.run(330 + 45).changes[-1].incident.recovering
    assert fleet.run(330 + 180).changes[-1].change is Change.RESOLVED
