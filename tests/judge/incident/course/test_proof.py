"""When a failure behind a load balancer needs a search, and when its node is tested again."""

from random import Random

import pytest
from msgspec.structs import replace

from canary.events import Attached, End, Kind, Labels, Live, Rate, Route, Rule, Scope
from canary.events.fleet_memory import Trail
from canary.judge.incident.course.witnesses import Proof
from canary.judge.incident.symptoms.count import first_symptom
from canary.judge.incident.symptoms.tally import new_tally
from canary.judge.record.trial_record import TrialRecord
from canary.judge.timeline import Timeline
from canary.plan import make_plan
from tests.support.one_address import one_address

PLAN = make_plan(one_address(""), Random(0), outsiders=False)
CANARY_ON = dict(zip("abc", (one.name for one in PLAN.canaries), strict=True))


def proof_of(kind: Kind, reconnected_at: float = 0.0) -> Proof:
    sessions = Timeline(PLAN.canaries, 10.0, 0.0)
    for node, canary in CANARY_ON.items():
        sessions.observe(Attached(canary, reconnected_at, node, "v1", "c"))
    symptom = replace(first_symptom(new_tally(kind, PLAN.config.detection, 0.0)), onset_at=10.0)
    return Proof(Trail("chat", kind), symptom, sessions, PLAN.config.heartbeat, 0)


def trial(sender: str, receiver: str, at: float, live: Live | None = None) -> TrialRecord:
    labels = Labels("chat", End("here", sender, "v1"), End("here", receiver, "v1"))
    return TrialRecord(None, Route(CANARY_ON[sender], CANARY_ON[receiver]), at, labels, live)


@pytest.mark.parametrize(
    ("refusing", "read_at", "is_searching"), [("abc", 40.0, False), ("ab", 40.0, True), ("abc", 90.0, True)]
)
def test_a_failed_read_needs_no_search_if_all_sends_have_failed_meanwhile(refusing, read_at, is_searching):
    sends, reads = proof_of(Kind.REJECTED), proof_of(Kind.UNREADABLE, reconnected_at=100.0)
    for node in CANARY_ON:
        sends.note(trial(node, node, 50.0), has_failed=node in refusing)
    reads.note(trial("a", "a", read_at), has_failed=True)
    reads.advance(101.0, may_hide=not sends.explains(reads), is_failing=True, may_move=True)
    assert reads.is_searching is is_searching


@pytest.mark.parametrize(("receiver", "missed"), [("a", {"a"}), ("b", set())])
def test_a_delivery_within_a_node_is_no_test_of_it(receiver, missed):
    proof = proof_of(Kind.UNDELIVERED)
    proof.trail.missed_nodes = {"a"}
    proof.note(trial("a", receiver, 20.0, Live.ARRIVED), has_failed=False)
    proof.advance(21.0, may_hide=True, is_failing=True, may_move=True)
    assert proof.trail.missed_nodes == missed


@pytest.mark.parametrize(("sender", "receiver", "is_searching"), [("a", "b", True), ("b", "a", False)])
def test_a_node_with_a_session_needs_the_test_that_its_build_has_failed(sender, receiver, is_searching):
    proof = proof_of(Kind.UNDELIVERED)
    rule = Rule(((("receiver.build", "v1"),),), Rate(9, 9), receiver_nodes=("a",))
    location = replace(proof.symptom.location, scope=Scope((rule,), Rate(0, 9)))
    proof.set_symptom(replace(proof.symptom, location=location))
    proof.trail.lost, proof.trail.has_moved = {("b", "a"), ("c", "a")}, True
    proof.trail.sessions = {"sender": 100, "receiver": 100}
    proof.note(trial(sender, receiver, 20.0, Live.ARRIVED), has_failed=False)
    proof.advance(21.0, may_hide=True, is_failing=True, may_move=True)
    assert proof.is_searching is is_searching


@pytest.mark.parametrize(("failing_within", "left"), [("", 3), ("a", 1), ("abc", 0)])
def test_nodes_that_have_failed_by_themselves_need_not_meet_their_partners_again(failing_within, left):
    proof = proof_of(Kind.LATE)
    proof.trail.lost, proof.trail.failing_within = {("a", "b"), ("b", "c"), ("c", "a")}, set(failing_within)
    for second in range(20, 300):
        for node in CANARY_ON:
            proof.note(trial(node, node, second, Live.ARRIVED), has_failed=False)
    proof.advance(300.0, may_hide=True, is_failing=True, may_move=True)
    assert len(proof.trail.lost) == left


def test_a_node_that_fails_again_was_tested_again():
    proof = proof_of(Kind.UNDELIVERED)
    proof.trail.missed_nodes = {"a"}
    proof.note(trial("a", "b", 20.0, Live.MISSED), has_failed=True)
    assert not proof.trail.missed_nodes


def test_a_failure_is_not_quiet_while_another_agent_sends_through_its_other_nodes():
    proof, route = proof_of(Kind.UNDELIVERED), Route("far", CANARY_ON["a"])
    are_quiet = []
    for second in range(40):
        labels = Labels("chat", End("far", f"n{second % 10}", "v1"), End("here", "a", "v1"))
        proof.note(TrialRecord(None, route, 10.0 + second, labels, Live.ARRIVED), has_failed=False)
        are_quiet.append(proof.is_quiet_since(10.0))
    assert 20 < are_quiet.index(True) < 30
