"""Tests the score of a scenario: reports that match the cluster's log pass, and each difference is named."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import pytest
from msgspec.structs import replace

from canary.events import (
    NO_CPU,
    Alarm,
    CanaryName,
    Change,
    Closed,
    Conjunction,
    End,
    Event,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Labels,
    Rate,
    Route,
    Rule,
    Scope,
    Settled,
    StallCause,
    Stalled,
    Tier,
    Verdict,
)
from canary.rehearsal.scenario import parse_scenario
from canary.rehearsal.score import Score, make_score
from canary.rehearsal.truth import ClusterNodeEvent, DeliveryOutcome, GroundTruth, OwedDelivery

OFFSET_S = 1000.0
"""Wall clock minus monotonic clock, in seconds. Times below are monotonic unless their name has `wall`."""
NEAR, FAR = CanaryName("near"), CanaryName("far")
BAD = (("sender.build", "bad"), ("same_node", "no"))
BAD_TEXT = "sender.build=bad, same_node=no"
EXPECT = f"""
kind = "undelivered"
stored = true
replayed = true
suspect_within = "4s"
page_within = "7s"
onset_within = "1.5s"
reach = {{ at = 0.5, give = 0.01 }}
scope_stage_1 = {{ among = "{BAD_TEXT}" }}
scope_stage_2 = {{ exactly = "{BAD_TEXT}" }}
"""


def scenario_text(expect: str) -> str:
    return f"""
title = "t"
cluster = {{ regions = ["east"], nodes = 2, build = "good-1" }}
[[step]]
do = "deploy"
build = "bad"
[[step]]
do = "rollback"
[expect]{expect}"""


LIFE = (
    *((1, 1, "good-1", "ready"), (1, 2, "good-1", "ready")),
    *((9, 1, "good-1", "drain"), (10, 1, "bad", "ready"), (19, 2, "good-1", "drain")),
    *((20, 2, "bad", "ready"), (30, 1, "bad", "drain"), (30.5, 1, "good-1", "ready")),
    *((33, 2, "bad", "drain"), (33.5, 2, "good-1", "ready"), (60, 1, "good-1", "stop")),
)
"""Time, number of the node, build, and the new state of the node."""


@dataclass
class Rehearsal:
    """A rehearsal with two nodes and one sender on `east-1`.

    The first node runs the faulty build from 10 to 30, the second from 20 to 33.
    """

    expect: str = EXPECT
    events: list[Event] = field(default_factory=list)
    deliveries: list[OwedDelivery] = field(default_factory=list)
    routes: int = 2
    life: Sequence[tuple[float, int, str, str]] = LIFE

    def beat(
        self,
        due_at: float,
        far: DeliveryOutcome = DeliveryOutcome.HANDED,
        said: Verdict | None = Verdict.DELIVERED,
        near: Verdict = Verdict.DELIVERED,
    ) -> None:
        """Add a heartbeat to the receivers NEAR and FAR.

        `far` is what the cluster did with the delivery to FAR. `said` is the verdict of the fleet on it,
        `near` the one on the delivery to NEAR.
        """
        name = HeartbeatId(f"e.near.{due_at:g}")
        for receiver, deed in ((NEAR, DeliveryOutcome.HANDED), (FAR, far)):
            self.deliveries.append(OwedDelivery(name, receiver, "east-1", "bad", due_at + OFFSET_S, deed))
        if said is None:
            return
        heartbeat = Heartbeat(name, NEAR, "east", int(due_at), due_at, due_at + OFFSET_S)
        settled = (self.settled(heartbeat, NEAR, near), self.settled(heartbeat, FAR, said))
        self.events.append(
            Closed(heartbeat, due_at, due_at, "accepted", "east-1", "bad", (), settled, due_at + 5)
        )

    def settled(self, heartbeat: Heartbeat, receiver: CanaryName, verdict: Verdict) -> Settled:
        labels = Labels("east", End("east", "east-1", "bad"), End("east", "east-2", "bad"))
        return Settled(
            heartbeat.id, Route(NEAR, receiver), verdict, "", heartbeat.due_at + 5, None, None, None,
            None, None, frozenset(), labels,
        )  # fmt: skip

    def alarm(self, at: float, tier: Tier, onset_at: float) -> None:
        self.events.append(Alarm("east", tier, Tier.OK, at, 1e6, 1.0, onset_at, (Route(NEAR, FAR),)))

    def incident(
        self, at: float, change: Change, *conjunctions: Conjunction, kind: Kind = Kind.UNDELIVERED
    ) -> None:
        scope = Scope((Rule(conjunctions, Rate(9, 9)),), Rate(0, 9))
        incident = Incident(
            IncidentId("i"), kind, ("east",), scope, (), 10 + OFFSET_S, at + OFFSET_S,
            at + OFFSET_S if change is Change.RESOLVED else None, Rate(0, 9), Rate(0, 9), (), (),
        )  # fmt: skip
        self.events.append(IncidentChanged(incident, change, "", at))

    def score(self) -> Score:
        truth = GroundTruth(tuple(self.deliveries), tuple(self.nodes()))
        scenario = parse_scenario("x", scenario_text(self.expect))
        return make_score(scenario, 7, self.events, truth, ["east"], self.routes, OFFSET_S, OFFSET_S)

    def nodes(self) -> Iterable[ClusterNodeEvent]:
        return [
            ClusterNodeEvent(at + OFFSET_S, f"east-{node}", build, what)
            for at, node, build, what in self.life
        ]


def ninth_of_december() -> Rehearsal:
    """Return a rehearsal in which every report is correct."""
    rehearsal = Rehearsal()
    for second in range(2, 9):
        rehearsal.beat(second)
    for second in range(11, 30):
        rehearsal.beat(second, DeliveryOutcome.WITHHELD, Verdict.UNDELIVERED)
    for second in range(31, 40):
        rehearsal.beat(second)
    rehearsal.alarm(14.0, Tier.SUSPECT, 11.0)
    rehearsal.alarm(16.5, Tier.PAGE, 11.5)
    rehearsal.incident(16.5, Change.OPENED, (("receiver.node", "east-2"),), BAD)
    rehearsal.incident(25.0, Change.UPDATED, BAD)
    rehearsal.incident(45.0, Change.RESOLVED, BAD)
    return rehearsal


def without(rehearsal: Rehearsal, kind: type[Event]) -> None:
    rehearsal.events = [event for event in rehearsal.events if not isinstance(event, kind)]


def test_reports_that_match_the_clusters_log_pass():
    score = ninth_of_december().score()
    assert score.failures == []
    assert score.ok
    assert (score.scenario, score.seed) == ("x", 7)
    assert (score.pages, score.false_pages, score.withheld, score.missed, score.invented) == (1, 0, 19, 0, 0)
    assert (score.heartbeats, score.routes, score.routes_covered) == (35, 2, 2)
    assert score.verdicts == {"delivered": 51, "undelivered": 19}


def test_times_count_from_the_first_withheld_delivery():
    east = ninth_of_december().score().regions["east"]
    assert east.first_withheld_at == 11.0
    assert (east.suspect_after_s, east.page_after_s, east.onset_error_s) == (3.0, 5.5, 0.5)
    assert east.resolved_after_s == 12.0  # counted from 33, when the last faulty node was drained


def test_the_scope_of_a_stage_is_the_one_reported_at_its_end():
    east = ninth_of_december().score().regions["east"]
    assert east.scope_stage_1 == ["receiver.node=east-2", BAD_TEXT]
    assert east.scope_stage_2 == [BAD_TEXT]
    assert east.scope_stage_3 == []


def test_reach_counts_only_heartbeats_with_a_verdict_for_every_receiver():
    rehearsal = ninth_of_december()
    rehearsal.beat(29.5, DeliveryOutcome.INTERRUPTED, Verdict.DETACHED)
    assert rehearsal.score().regions["east"].reach_full_exposure == 0.5


# --- a fleet that is wrong ----------------------------------------------------------------------------------


def failures(rehearsal: Rehearsal) -> list[str]:
    score = rehearsal.score()
    assert score.ok is not bool(score.failures)
    return score.failures


@pytest.mark.parametrize(
    "said", [None, Verdict.DELIVERED, Verdict.LATE, Verdict.DETACHED, Verdict.VOID, Verdict.REJECTED]
)
def test_a_withheld_delivery_without_the_verdict_of_a_loss_is_missed(said: Verdict | None):
    rehearsal = ninth_of_december()
    rehearsal.beat(12.5, DeliveryOutcome.WITHHELD, said)
    assert failures(rehearsal) == [
        (
            "compared with the cluster's log: 1 withheld deliveries missed, "
            "0 failures reported that did not happen"
        )
    ]


@pytest.mark.parametrize("said", [Verdict.UNDELIVERED, Verdict.LATE, Verdict.UNREPLAYED])
def test_a_failure_that_is_not_in_the_clusters_log_is_invented(said: Verdict):
    rehearsal = ninth_of_december()
    rehearsal.beat(35.5, DeliveryOutcome.HANDED, said)
    assert failures(rehearsal) == [
        (
            "compared with the cluster's log: 0 withheld deliveries missed, "
            "1 failures reported that did not happen"
        )
    ]


def test_any_verdict_is_accepted_for_an_interrupted_delivery():
    rehearsal = ninth_of_december()
    for at, said in ((34.1, Verdict.UNDELIVERED), (34.2, Verdict.DETACHED), (34.3, Verdict.DELIVERED)):
        rehearsal.beat(at, DeliveryOutcome.INTERRUPTED, said)
    assert failures(rehearsal) == []
    assert rehearsal.score().interrupted == 3


def test_the_last_verdict_on_a_heartbeat_counts():
    rehearsal = ninth_of_december()
    rehearsal.beat(35.5, DeliveryOutcome.HANDED, Verdict.UNDELIVERED)
    first = rehearsal.events[-1]
    assert isinstance(first, Closed)
    corrected = tuple(replace(one, verdict=Verdict.DELIVERED) for one in first.settled)
    rehearsal.events.append(replace(first, settled=corrected))
    assert failures(rehearsal) == []


def test_missing_alarms_are_failures():
    rehearsal = ninth_of_december()
    without(rehearsal, Alarm)
    assert failures(rehearsal) == [
        "east: SUSPECT: none; the limit is 4 s",
        "east: PAGE: none; the limit is 7 s",
        "east: onset error: none; the limit is 1.5 s",
    ]


def test_late_alarms_and_a_wrong_onset_are_failures():
    rehearsal = ninth_of_december()
    without(rehearsal, Alarm)
    rehearsal.alarm(15.5, Tier.SUSPECT, 11.0)
    rehearsal.alarm(19.0, Tier.PAGE, 9.0)
    assert failures(rehearsal) == [
        "east: SUSPECT: 4.50 s; the limit is 4 s",
        "east: PAGE: 8.00 s; the limit is 7 s",
        "east: onset error: -2.00 s; the limit is 1.5 s",
    ]


def test_an_alarm_from_before_the_fault_does_not_count_as_its_detection():
    rehearsal = ninth_of_december()
    rehearsal.events.insert(0, Alarm("east", Tier.SUSPECT, Tier.OK, 3.0, 1, 0.1, 3.0, ()))
    assert rehearsal.score().regions["east"].suspect_after_s == 3.0


def test_a_page_without_an_earlier_suspicion_counts_as_the_suspicion_too():
    rehearsal = ninth_of_december()
    without(rehearsal, Alarm)
    rehearsal.alarm(14.5, Tier.PAGE, 11.0)
    east = rehearsal.score().regions["east"]
    assert (east.suspect_after_s, east.page_after_s) == (3.5, 3.5)


def test_a_wrong_kind_and_a_wrong_scope_are_failures():
    rehearsal = ninth_of_december()
    without(rehearsal, IncidentChanged)
    rehearsal.incident(16.5, Change.OPENED, (("receiver.node", "east-2"),), kind=Kind.LOST)
    assert failures(rehearsal) == [
        "east: kind is lost; expected undelivered",
        f"east: scope at stage 1 is ['receiver.node=east-2']; expected {BAD_TEXT}",
        f"east: scope at stage 2 is ['receiver.node=east-2']; expected {BAD_TEXT}",
    ]


def test_a_second_reported_scope_fails_where_exactly_one_is_expected():
    rehearsal = ninth_of_december()
    rehearsal.incident(26.0, Change.UPDATED, BAD, (("sender.region", "east"),))
    assert failures(rehearsal) == [
        f"east: scope at stage 2 is {[BAD_TEXT, 'sender.region=east']}; expected {BAD_TEXT}"
    ]


def test_a_page_before_the_first_withheld_delivery_is_false():
    rehearsal = ninth_of_december()
    rehearsal.incident(5.0, Change.OPENED)
    assert "1 false pages" in failures(rehearsal)


def test_an_incident_fails_a_scenario_that_expects_no_page():
    rehearsal = Rehearsal(expect="\npages = 0\n")
    rehearsal.beat(5)
    assert failures(rehearsal) == []
    rehearsal.incident(5.0, Change.OPENED)
    assert failures(rehearsal) == ["1 false pages", "1 incidents paged; expected 0"]


def test_fewer_pages_than_expected_are_a_failure():
    rehearsal = ninth_of_december()
    rehearsal.expect = "\npages = 2\n"
    assert failures(rehearsal) == ["1 incidents paged; expected 2"]


def test_a_reach_outside_the_expected_range_is_a_failure():
    rehearsal = ninth_of_december()
    for tenth in range(1, 6):
        rehearsal.beat(24 + tenth / 10)
    assert failures(rehearsal) == ["east: reach at full exposure is 0.6667; expected 0.5 +- 0.01"]


@pytest.mark.parametrize(
    ("reason", "cause", "said"),
    [
        (
            NO_CPU,
            StallCause.BUSY,
            "this machine was too busy: canary could not work for 2.5 s (the agent got too little CPU)",
        ),
        ("the wall clock stepped by +9 s", None, ""),
    ],
)
def test_a_route_without_a_verdict_is_a_failure_and_inconclusive_on_a_machine_that_was_too_busy(
    reason, cause, said
):
    rehearsal = ninth_of_december()
    rehearsal.events.append(Stalled(12.0, 2.5, reason, cause))
    assert rehearsal.score().ok
    assert rehearsal.score().inconclusive == ""
    rehearsal.routes = 3
    score = rehearsal.score()
    assert (score.ok, score.inconclusive) == (False, said)
    assert score.failures == ["only 2 of 3 routes were measured"]


def test_a_lost_verdict_is_a_failure_unless_the_scenario_expects_losses():
    rehearsal = ninth_of_december()
    rehearsal.beat(12.5, DeliveryOutcome.WITHHELD, Verdict.LOST)
    assert failures(rehearsal) == ["1 deliveries reported as lost; this scenario loses none"]
    rehearsal.expect = '\nkind = "lost"\n'
    assert failures(rehearsal) == ["east: kind is undelivered; expected lost"]


def test_exposure_lasts_from_the_first_node_ready_to_the_last_one_drained():
    """The nodes are ready at 10 and 20 and drained at 30 and 33.

    The second one was drained for the build at 19.
    """
    score = ninth_of_december().score()
    assert (score.exposed, score.exposed_s) == (["east-1", "east-2"], 23.0)
    assert score.promoted_s == [9.0]


def test_exposure_lasts_to_the_end_of_the_log_if_a_node_keeps_the_build():
    rehearsal = Rehearsal(expect="")
    rehearsal.beat(50)
    left = [(1, 1, "good-1", "ready"), (9, 1, "good-1", "drain"), (10, 1, "bad", "ready")]
    rehearsal.life = left
    score = rehearsal.score()
    assert (score.exposed, score.exposed_s, score.promoted_s) == (["east-1"], 40.0, [])


@pytest.mark.parametrize(
    ("expect", "failure"),
    [
        ("exposed_nodes = 1", "number of nodes exposed is 2; expected 1"),
        ('exposed_at_most = "15s"', "exposure: 23.00 s; the limit is 15 s"),
        ('promoted_within = "8s"', "promotion: 9.00 s; the limit is 8 s"),
    ],
)
def test_too_much_exposure_or_a_slow_promotion_is_a_failure(expect: str, failure: str):
    rehearsal = ninth_of_december()
    rehearsal.expect = f"\n{expect}\n"
    assert rehearsal.score().failures == [failure]
