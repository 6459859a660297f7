"""The gate: which builds it promotes, rolls back or holds, how soon, and how often it is wrong."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import mean, quantiles

import pytest

from canary.config import Detection, Heartbeats
from canary.events import (
    UNKNOWN,
    Aspect,
    Attached,
    CanaryName,
    Detached,
    End,
    Flag,
    HeartbeatId,
    Kind,
    Labels,
    Live,
    Outcome,
    Rate,
    Route,
    Settled,
    Stalled,
    Trial,
    Verdict,
)
from canary.judge.gate import Decision, Gate, GateAnswer, Reason, stratum_text
from tests.judge.gate.rollouts import FIVE_PER_CENT, NEW, OLD, Fleet, Lost, heartbeats_to_answer, new_gate
from tests.support.golden import assert_golden


def local_fanout(labels: Labels) -> float:
    return float(labels.sender.build == NEW and labels.sender.node != labels.receiver.node)


def past(build: str, share: float = 1.0) -> Lost:
    return lambda labels: share if build in (labels.sender.build, labels.receiver.build) else 0.0


def everywhere(share: float) -> Lost:
    return lambda labels: share


# --- promote ------------------------------------------------------------------------------------------------


def test_each_answer_has_the_documented_exit_code():
    assert {one.name: one.value for one in GateAnswer} == {"PROMOTE": 0, "ROLL_BACK": 1, "INCONCLUSIVE": 3}


def test_a_good_build_on_one_node_of_three_is_promoted_within_a_minute():
    decision = Fleet().run()
    assert (decision.answer, decision.reason) == (GateAnswer.PROMOTE, Reason.LOSS_EXCLUDED)
    assert_golden("judge", "gate: loss excluded", decision.text)
    assert decision.at < 40
    assert decision.others == (OLD,)


def test_each_path_needs_enough_clean_messages_of_its_own():
    decision = Fleet(builds=(NEW, NEW, OLD)).run()
    paths = {(one.stratum.accepted, one.stratum.received, one.stratum.same_node) for one in decision.strata}
    assert paths == {(NEW, NEW, True), (NEW, NEW, False), (NEW, "baseline", False), ("baseline", NEW, False)}
    assert all(one.clean >= 138 and one.missed == one.clean_needed == 0 for one in decision.strata)


def test_a_good_build_that_runs_on_all_nodes_is_promoted():
    decision = Fleet(builds=(NEW, NEW)).run()
    assert decision.answer is GateAnswer.PROMOTE
    assert decision.messages_beside.total == 0


def test_after_a_single_miss_a_path_needs_more_clean_messages_and_the_build_is_promoted():
    lost_once = iter([1.0])

    def one(labels: Labels) -> float:
        return next(lost_once, 0.0) if local_fanout(labels) else 0.0

    decision = Fleet((NEW, OLD), one).run()
    assert decision.answer is GateAnswer.PROMOTE
    assert sum(path.missed for path in decision.strata) == 1
    assert max(path.clean for path in decision.strata if path.missed) >= 138 + 77


def test_a_build_with_the_loss_to_exclude_is_not_promoted_although_arrivals_are_known_before_misses():
    """5 % of all messages are lost. An arrival settles at once, a loss five seconds later."""
    lost = past(NEW, FIVE_PER_CENT)
    answers = [Fleet(lost=lost, seed=seed, by_message=True).run(120).answer for seed in range(12)]
    assert GateAnswer.PROMOTE not in answers


# --- roll back ----------------------------------------------------------------------------------------------


def test_a_build_that_delivers_only_to_its_own_node_is_rolled_back_within_six_seconds():
    decisions = [Fleet(lost=local_fanout, seed=seed).run() for seed in range(20)]
    assert {decision.reason for decision in decisions} == {Reason.CANDIDATE_LOSES}
    assert max(decision.at for decision in decisions) < 6
    assert all(decision.examples and decision.evidence >= 1000 for decision in decisions)


def test_a_candidate_whose_clients_receive_nothing_is_rolled_back():
    decision = Fleet(lost=lambda labels: float(labels.receiver.build == NEW)).run()
    assert decision.reason is Reason.CANDIDATE_LOSES
    assert_golden("judge", "gate: candidate loses", decision.text)


def test_a_bad_build_that_runs_on_all_nodes_is_rolled_back_without_a_comparison():
    decision = Fleet(builds=(NEW, NEW, NEW), lost=local_fanout).run()
    assert (decision.answer, decision.reason) == (GateAnswer.ROLL_BACK, Reason.CANDIDATE_LOSES_ALONE)
    assert_golden("judge", "gate: candidate loses alone", decision.text)


def settled(number: int, verdict: Verdict, flags: frozenset[Flag] = frozenset()) -> Settled:
    node = End("us", "n0", NEW)
    route = Route(CanaryName("s"), CanaryName("r"))
    labels = Labels("shard", node, node)
    name = HeartbeatId(f"e.s.{number}")
    return Settled(name, route, verdict, "", number, None, None, None, None, None, flags, labels)


@pytest.mark.parametrize(
    ("verdict", "flags", "kind"),
    [
        (Verdict.REJECTED, frozenset(), "not accepted"),
        (Verdict.UNACKED, frozenset(), "not accepted"),
        (Verdict.DELIVERED, frozenset({Flag.CORRUPTED}), "corrupted"),
        (Verdict.DELIVERED, frozenset({Flag.DUPLICATED}), "duplicated"),
        (Verdict.DELIVERED, frozenset({Flag.REORDERED}), "reordered"),
        (Verdict.DELIVERED, frozenset({Flag.CORRUPTED, Flag.REORDERED}), "reordered"),
    ],
)
def test_a_message_that_is_refused_or_delivered_wrongly_counts_as_missing(verdict, flags, kind):
    gate = new_gate()
    gate.observe(settled(0, verdict, flags))
    gate.observe(settled(0, verdict, flags))
    assert gate.advance(1.0) is None
    gate.observe(settled(1, verdict, flags))
    decision = gate.advance(2.0)
    assert decision is not None
    assert decision.answer is GateAnswer.ROLL_BACK
    assert decision.messages.missed == 2
    assert decision.wrong == {kind: 2}
    assert decision.examples == (HeartbeatId("e.s.0"), HeartbeatId("e.s.1"))
    gate.observe(settled(2, verdict, flags))
    assert gate.advance(9.0) is decision  # the first decision is final


@pytest.mark.parametrize("is_open", [True, False], ids=["before its other receiver has it", "afterwards"])
def test_a_duplicate_counts_once_and_is_not_called_lost(is_open):
    gate = new_gate()
    for number in range(6):
        twice = settled(number, Verdict.DELIVERED, frozenset({Flag.DUPLICATED}))
        routes = twice.route, Route(CanaryName("s"), CanaryName("other"))
        events = [
            Outcome(twice.heartbeat, route, live, number, number, None, twice.labels)
            for live in (Live.EXPECTED, Live.ARRIVED)
            for route in routes
        ]
        events.insert(3 if is_open else 4, twice)
        for event in events:
            gate.observe(event)
    decision = gate.advance(7.0)
    assert (decision.messages, decision.wrong) == (Rate(6, 6), {"duplicated": 6})
    assert decision.text.startswith(f"{NEW} repeats messages")


def failed_send(name: HeartbeatId, at: float, end: End) -> Trial:
    route = Route(CanaryName("s"), CanaryName("s"))
    return Trial(Aspect.SEND, Kind.REJECTED, route, at, at, Labels("shard", end, end), name, "HTTP 500")


@pytest.mark.parametrize(("build", "answer"), [(NEW, GateAnswer.ROLL_BACK), (OLD, None), (UNKNOWN, None)])
def test_a_refused_send_counts_against_the_build_of_the_sending_node_only(build, answer):
    gate = new_gate()
    other = OLD if build == NEW else NEW
    labels = Labels("shard", End("us", "n2", other), End("us", "n1", other))  # those of the sessions
    route = Route(CanaryName("s"), CanaryName("r"))
    for number in range(3):
        name = HeartbeatId(f"e.s.{number}")
        gate.observe(Outcome(name, route, Live.EXPECTED, number, number, None, labels))
        gate.observe(failed_send(name, number, End("us", "n0", build)))
        gate.observe(Outcome(name, route, Live.EXCUSED, number, number, None, labels))
    decision = gate.advance(4.0)
    assert (decision.answer if decision else None) is answer
    assert decision is None or decision.wrong == {"not accepted": 3}


@pytest.mark.parametrize(
    ("times", "answer"), [((10, 20, 30), GateAnswer.ROLL_BACK), ((10,), GateAnswer.PROMOTE)]
)
def test_a_build_is_rolled_back_if_it_ends_its_sessions_every_ten_seconds_and_not_for_one(times, answer):
    name = CanaryName("c")
    events = {
        at: [Attached(name, 0.0, "n0", NEW, "connection"), Detached(name, at, "closed")] for at in times
    }
    decision = Fleet((NEW, OLD), each_second=lambda second: events.get(second, ())).run()
    assert decision.answer is answer
    assert decision.at < 32 or answer is GateAnswer.PROMOTE


def sessions_end(build: str, times: Sequence[float], nodes: Sequence[str] = ("n0",)) -> Decision | None:
    gate = new_gate()
    for at in times:
        for number in range(4):
            node = nodes[number % len(nodes)]
            gate.observe(Attached(CanaryName(f"c{number}"), at - 1, node, build, "connection"))
        for number in range(4):
            gate.observe(Detached(CanaryName(f"c{number}"), at, "closed with 1000"))
    return gate.advance(100.0)


def test_sessions_that_end_together_count_once_and_only_against_their_own_build():
    assert sessions_end(NEW, [10]) is None
    assert sessions_end(NEW, [10, 10.9, 11.8]) is None
    for times in ([10, 11], [10, 20]):
        decision = sessions_end(NEW, times)
        assert (decision.answer, decision.wrong) == (GateAnswer.ROLL_BACK, {"sessions ended": 2})
    assert sessions_end(OLD, [10, 20, 30]) is None


def test_sessions_that_end_together_on_two_nodes_count_for_each_node():
    decision = sessions_end(NEW, [10], nodes=["n0", "n1"])
    assert decision is not None
    assert decision.wrong == {"sessions ended": 2}


def test_sessions_of_a_third_build_are_ignored_if_a_baseline_is_named():
    gate = new_gate(OLD)
    for at in (10.0, 20.0, 30.0):
        gate.observe(Attached(CanaryName("c"), at - 1, "n2", "older", "connection"))
        gate.observe(Detached(CanaryName("c"), at, "closed with 1000"))
    assert gate.give_up(100.0).evidence_beside == pytest.approx(1.0)


def test_sessions_that_end_on_all_builds_hold_the_rollout():
    """The nodes deliver one message each second, and end their sessions twice in half a minute."""
    script = Script()
    for number in range(31):
        for node in (NEW_NODE, OLD_NODE):
            script.tell(number, *ARRIVED, sender=node, receiver=node)
            if number in (10, 30):
                name = CanaryName(node.node)
                script.gate.observe(Attached(name, number - 1, node.node, node.build, "connection"))
                script.gate.observe(Detached(name, number, "closed with 1000"))
    assert script.gate.advance(30.0) is None
    decision = script.gate.advance(31.0)
    assert decision is not None
    assert (decision.reason, decision.wrong) == (Reason.ENVIRONMENT, {"sessions ended": 2})


def test_a_slot_of_the_schedule_counts_once_for_each_node_however_many_extra_heartbeats_are_sent_in_it():
    script = Script(new_gate(heartbeats=Heartbeats(period_s=5.0)))
    for number in range(20):
        for sender in (NEW_NODE, End("us", "n2", NEW), OLD_NODE):
            script.tell(number, *ARRIVED, sender=sender)
    tests = script.gate._session_ends.on_candidate, script.gate._session_ends.on_baseline
    assert [test.messages for test in tests] == [8, 4]


def test_an_overdue_heartbeat_that_arrives_before_the_deadline_is_clean():
    gate = Gate(NEW, None, FIVE_PER_CENT, Heartbeats(), Detection())
    labels = Labels("shard", End("us", "n0", NEW), End("us", "n0", NEW))
    route = Route(CanaryName("s"), CanaryName("r"))
    for live, at in ((Live.EXPECTED, 0.0), (Live.OVERDUE, 3.0), (Live.ARRIVED, 4.0)):
        gate.observe(Outcome(HeartbeatId("e.s.0"), route, live, 0.0, at, None, labels))
    (path,) = gate.coverage()
    assert (path.clean, path.missed) == (1, 0)


def test_the_examples_of_a_decision_are_messages_that_were_lost():
    gate = Gate(NEW, None, FIVE_PER_CENT, Heartbeats(), Detection())
    labels = Labels("shard", End("us", "n0", NEW), End("us", "n1", OLD))
    route = Route(CanaryName("s"), CanaryName("r"))
    for number in range(6):
        name = HeartbeatId(f"e.s.{number}")
        became = (Live.OVERDUE, Live.MISSED) if number == 4 else (Live.ARRIVED,)
        for live in (Live.EXPECTED, *became):
            gate.observe(Outcome(name, route, live, number, number, None, labels))
    assert gate.give_up(10.0).examples == (HeartbeatId("e.s.4"),)


@pytest.mark.parametrize(
    ("build", "bug", "wrong"), [(NEW, False, {"sessions ended": 1}), (NEW, True, {}), (OLD, False, {})]
)
def test_only_sessions_that_the_candidate_ends_are_listed_and_no_failed_attempts(build, bug, wrong):
    gate = new_gate()
    gate.observe(Attached(CanaryName("c"), 1.0, "n0", build, "connection"))
    gate.observe(Detached(CanaryName("c"), 10.0, "closed with 1000", bug=bug))
    for at in (20.0, 30.0):
        gate.observe(Detached(CanaryName("c"), at, "connection refused"))
    assert gate.give_up(100.0).wrong == wrong


# --- hold ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("share", "builds"), [(1.0, (NEW, OLD, OLD)), (0.3, (NEW, NEW, OLD)), (0.2, (NEW, OLD, OLD))]
)
def test_a_loss_on_all_builds_is_inconclusive(share, builds):
    decisions = [Fleet(builds, everywhere(share), seed).run() for seed in range(6)]
    assert {decision.reason for decision in decisions} == {Reason.ENVIRONMENT}
    assert decisions[0].answer is GateAnswer.INCONCLUSIVE
    assert_golden("judge", "gate: environment", decisions[0].text)


def test_a_candidate_that_loses_everything_is_rolled_back_although_the_baseline_loses_a_little():
    def lost(labels: Labels) -> float:
        return 1.0 if NEW in (labels.sender.build, labels.receiver.build) else 0.02

    reasons = [Fleet(lost=lost, seed=seed).run().reason for seed in range(20)]
    assert reasons.count(Reason.CANDIDATE_LOSES) >= 18


def test_a_gate_is_inconclusive_if_no_node_runs_the_candidate():
    decision = Fleet(builds=(OLD, OLD, OLD)).run(10)
    assert (decision.answer, decision.reason) == (GateAnswer.INCONCLUSIVE, Reason.NO_CANDIDATE)
    assert NEW in decision.text


@pytest.mark.parametrize(
    ("builds", "reason"), [((OLD, OLD), Reason.NO_CANDIDATE), ((NEW, OLD), Reason.NOT_COVERED)]
)
@pytest.mark.parametrize("is_back", [False, True])
def test_a_gate_names_the_node_that_it_cannot_reach(builds, reason, is_back):
    fleet, canary = Fleet(builds=builds), CanaryName("at-dead")
    fleet.gate.observe(Detached(canary, 0.0, "HTTP 503", node="dead"))
    if is_back:
        fleet.gate.observe(Attached(canary, 0.1, "dead", OLD, "c"))
    decision = fleet.run(10)
    assert decision.reason is reason
    assert ("connect to dead (HTTP 503)" in decision.text) is not is_back
    assert is_back or "check the name" not in decision.text


def test_a_gate_is_inconclusive_if_the_time_was_too_short():
    decision = Fleet().run(20)
    assert (decision.answer, decision.reason) == (GateAnswer.INCONCLUSIVE, Reason.NOT_COVERED)
    assert decision.strata[0].clean_needed > 0


def test_a_path_without_sessions_keeps_the_gate_inconclusive():
    decision = Fleet(builds=(NEW, NEW, OLD), silent={"n2"}).run(100)
    assert decision.reason is Reason.NOT_COVERED
    assert decision.strata[0].stratum.received == "baseline"
    assert decision.strata[0].clean == 0


def test_a_node_whose_build_is_unknown_holds_the_rollout_and_its_losses_count_against_no_build():
    decision = Fleet((NEW, OLD, UNKNOWN), past(UNKNOWN)).run(45)
    assert (decision.answer, decision.reason) == (GateAnswer.INCONCLUSIVE, Reason.NOT_COVERED)
    assert {path.clean_needed for path in decision.strata} == {0}
    assert (decision.messages.missed, decision.messages_beside.missed, decision.others) == (0, 0, (OLD,))
    assert_golden("judge", "gate: unknown build", decision.text)


@pytest.mark.parametrize(
    ("stalls", "reason", "text"),
    [
        ([Stalled(1.0, 2.0)], Reason.VOID, "this agent stalled"),
        ([], Reason.NO_CANDIDATE, "no heartbeat passed a node that runs new"),
    ],
)
def test_a_gate_whose_agent_stalled_and_received_nothing_is_inconclusive(stalls, reason, text):
    fleet = Fleet(silent={"n0", "n1", "n2"})
    for stall in stalls:
        fleet.gate.observe(stall)
    decision = fleet.run(10)
    assert (decision.answer, decision.reason) == (GateAnswer.INCONCLUSIVE, reason)
    assert decision.text.startswith(text)


def test_losses_of_a_third_build_are_ignored_if_a_baseline_is_named():
    fleet = Fleet((NEW, OLD, "older"), past("older"), gate=new_gate(OLD))
    decision = fleet.run()
    assert decision.answer is GateAnswer.PROMOTE
    assert decision.others == (OLD,)
    assert {path.stratum.received for path in decision.strata} == {NEW, OLD}


# --- one message after the other ----------------------------------------------------------------------------

NEW_NODE, OLD_NODE = End("us", "n0", NEW), End("us", "n1", OLD)


@dataclass
class Script:
    """A gate that gets messages one by one. Message `number` is due at that second."""

    gate: Gate = field(default_factory=new_gate)

    def tell(
        self,
        number: int,
        *lives: Live,
        sender: End = NEW_NODE,
        receiver: End = NEW_NODE,
        receivers: int = 1,
    ) -> HeartbeatId:
        name = HeartbeatId(f"e.{sender.canary or sender.node}.{number}")
        for live in lives:
            for index in range(receivers):
                route = Route(
                    CanaryName(sender.canary or sender.node), CanaryName(f"{receiver.node}-{index}")
                )
                labels = Labels("shard", sender, receiver)
                self.gate.observe(Outcome(name, route, live, number, number, None, labels))
        return name


ARRIVED, LATE, LOST = (
    (Live.EXPECTED, Live.ARRIVED),
    (Live.EXPECTED, Live.OVERDUE),
    (Live.EXPECTED, Live.OVERDUE, Live.MISSED),
)


def test_a_decision_contains_what_was_counted_also_of_messages_behind_an_open_one():
    script = Script()
    missed = script.tell(0, *LATE)
    for number in range(1, 4):
        script.tell(number, *ARRIVED)
        script.tell(number, *ARRIVED, sender=OLD_NODE, receiver=OLD_NODE)
    decision = script.gate.give_up(4.0)
    assert (decision.messages, decision.messages_beside) == (Rate(1, 4), Rate(0, 3))
    assert decision.evidence > 1 > decision.evidence_beside
    assert (decision.candidate, decision.others, decision.excluded_loss) == (NEW, (OLD,), FIVE_PER_CENT)
    assert (decision.examples, decision.wrong, decision.at) == ((missed,), {}, 4.0)
    (path,) = decision.strata
    assert (path.clean, path.missed) == (3, 1)
    assert script.gate.coverage() == decision.strata
    assert (decision.answer, decision.reason) == (GateAnswer.INCONCLUSIVE, Reason.NOT_COVERED)
    assert_golden("judge", "gate: not covered", decision.text)
    script.tell(0, Live.ARRIVED)
    (path,) = script.gate.coverage()
    assert (path.clean, path.clean_needed) == (4, 138 - 4), "it is clean, and those behind it count now"
    assert path.missed == 0


def test_a_loss_speaks_against_the_candidate_the_more_the_smaller_its_share_of_the_traffic_is():
    script = Script()
    for number in range(4):
        script.tell(number, *(LOST if number < 2 else ARRIVED))
        script.tell(number, *ARRIVED, sender=OLD_NODE, receiver=OLD_NODE, receivers=3)
    expected = [(ratio / (ratio * 0.25 + 0.75)) ** 2 for ratio in (3.0, 10.0, 50.0, 300.0)]
    assert script.gate._losses._two_sample_evidence([]) == pytest.approx(sum(expected) / 4)
    for number in range(4, 1000):
        script.tell(number, *LOST)
    assert script.gate._losses._two_sample_evidence([]) > 1000, "without an overflow"


def test_all_builds_beside_the_candidate_are_named():
    script = Script()
    for name in ("old", "older"):
        node = End("us", name, name)
        script.tell(0, *ARRIVED, sender=node, receiver=node)
    assert script.gate.give_up(1.0).others == ("old", "older")


def test_the_examples_are_the_first_five_messages_that_the_candidate_lost():
    script = Script()
    for number in range(8):
        script.tell(number, *LOST, receivers=2)
        script.tell(number, *LOST, sender=OLD_NODE, receiver=OLD_NODE)
    assert script.gate.give_up(9.0).examples == tuple(f"e.n0.{number}" for number in range(5))


@pytest.mark.parametrize(("receiver", "missed", "missed_beside"), [(NEW_NODE, 3, 0), (OLD_NODE, 0, 3)])
def test_refused_sends_count_on_the_side_of_their_node(receiver, missed, missed_beside):
    script = Script()
    for number in range(3):
        name = script.tell(number, Live.EXPECTED, sender=receiver, receiver=receiver)
        script.gate.observe(failed_send(name, number, receiver))
        script.tell(number, Live.EXCUSED, sender=receiver, receiver=receiver)
    decision = script.gate.give_up(4.0)
    assert (decision.messages.missed, decision.messages_beside.missed) == (missed, missed_beside)


def test_a_refused_message_counts_on_each_path_to_its_receivers():
    script = Script()
    for receiver in (NEW_NODE, OLD_NODE):
        name = script.tell(0, Live.EXPECTED, receiver=receiver)
    script.gate.observe(failed_send(name, 0.0, NEW_NODE))
    assert [(path.clean, path.missed) for path in script.gate.coverage()] == [(0, 1), (0, 1)]


def test_a_receiver_that_is_expected_after_the_others_have_the_message_counts():
    script = Script()
    script.tell(0, *ARRIVED)
    script.tell(0, *LOST, receiver=OLD_NODE)
    assert [path.missed for path in script.gate.coverage()] == [1, 0]


def test_a_refused_message_is_as_strong_evidence_as_a_message_that_all_receivers_miss():
    refused, silent = Script(), Script()
    for script in (refused, silent):
        script.tell(0, *ARRIVED, sender=End("us", "n2", NEW), receiver=End("us", "n2", NEW))
    refused.gate.observe(failed_send(refused.tell(1, Live.EXPECTED, receivers=6), 1.0, NEW_NODE))
    refused.tell(1, Live.EXCUSED, receivers=6)
    silent.tell(1, *LOST, receivers=6)
    evidence = [script.gate.give_up(2.0).evidence for script in (refused, silent)]
    assert evidence[0] == pytest.approx(evidence[1])


def test_messages_of_a_node_that_changed_its_build_meanwhile_do_not_count():
    script = Script()
    for number in range(3):
        script.tell(number, *LOST, sender=End("us", "n0", OLD))
    decision = script.gate.give_up(9.0)
    assert (decision.messages.total, decision.messages_beside.total) == (0, 0)


def test_a_build_that_is_known_only_after_the_first_answer_does_not_hold_the_gate():
    script, unknown = Script(), End("us", UNKNOWN, UNKNOWN, NEW_NODE.node)
    decisions = []
    for number in range(0, 290, 2):
        script.tell(number, Live.EXPECTED, sender=unknown)
        script.tell(number, Live.ARRIVED)
        script.tell(number + 1, Live.EXPECTED, Live.EXCUSED, sender=unknown)
        decisions.append(script.gate.advance(number))
    assert decisions[-1] is not None
    assert decisions[-1].answer is GateAnswer.PROMOTE


def test_a_build_that_is_known_before_the_first_answer_has_a_path():
    script, unknown = Script(), End("us", UNKNOWN, UNKNOWN, NEW_NODE.node)
    for number, sender in enumerate((unknown, NEW_NODE)):
        script.tell(number, Live.EXPECTED, Live.EXCUSED, sender=sender)
    assert [stratum_text(path.stratum) for path in script.gate.coverage()] == ["new -> new, same node"]


def test_the_first_five_canaries_whose_node_is_unknown_are_named():
    script = Script()
    for number in range(140):
        script.tell(number, *ARRIVED)
    for name in ("c7", "c2", "c3", "c4", "c5", "c6"):
        script.tell(140, *ARRIVED, sender=End("us", UNKNOWN, UNKNOWN, CanaryName(name)))
    assert_golden("judge", "gate: many unknown builds", script.gate.give_up(141.0).text)


@pytest.mark.parametrize("lost", [LATE, LOST])
def test_the_candidate_is_blamed_after_the_baseline_had_time_to_miss_messages_of_the_same_period(lost):
    heartbeats = Heartbeats(period_s=2.0, deadline_s=9.0, pause_allowance_s=4.0)
    script = Script(new_gate(heartbeats=heartbeats))
    script.tell(0, *ARRIVED, sender=OLD_NODE, receiver=OLD_NODE, receivers=10)
    for number in (1, 2):
        script.tell(number, *lost)
    assert [script.gate.advance(now) for now in (6.0, 7.9)] == [None, None]
    decision = script.gate.advance(8.0)
    assert decision is not None
    assert decision.reason is Reason.CANDIDATE_LOSES


@pytest.mark.parametrize(
    ("beside", "reason"),
    [(ARRIVED, Reason.CANDIDATE_LOSES), (LOST, Reason.ENVIRONMENT), (LATE, Reason.ENVIRONMENT)],
)
def test_a_gate_that_ends_before_the_baseline_had_time_to_fail_decides_on_the_present_evidence(
    beside, reason
):
    script = Script()
    for number in range(3):
        script.tell(number, *LOST)
    script.tell(2, *beside, sender=OLD_NODE, receiver=OLD_NODE)
    assert script.gate.advance(3.0) is None
    assert script.gate.give_up(3.5).reason is reason


def test_a_gate_waits_while_it_is_unclear_whether_the_baseline_loses_messages_too():
    script = Script()
    for number in range(3):
        script.tell(number, *LOST)
    script.tell(2, *LOST, sender=OLD_NODE, receiver=OLD_NODE)
    assert [script.gate.advance(now) for now in (10.0, 20.0, 30.0)] == [None] * 3
    assert script.gate.give_up(40.0).reason is Reason.ENVIRONMENT


def test_the_weights_of_the_evidence_add_up_to_one():
    """Otherwise a healthy build would be rolled back more often than in one gate of a thousand."""
    script, other = Script(), End("us", "n2", NEW)
    for sender, receiver in (
        (NEW_NODE, NEW_NODE),
        (NEW_NODE, other),
        (NEW_NODE, OLD_NODE),
        (OLD_NODE, NEW_NODE),
    ):
        script.tell(0, Live.EXPECTED, sender=sender, receiver=receiver)
    decision = script.gate.give_up(0.0)
    assert [stratum_text(one.stratum) for one in decision.strata] == [
        "baseline -> new, other node",
        "new -> baseline, other node",
        "new -> new, other node",
        "new -> new, same node",
    ]
    assert (decision.evidence, decision.evidence_beside) == (pytest.approx(1.0), pytest.approx(1.0))


def test_overdue_messages_that_arrive_are_no_evidence_against_the_candidate():
    script = Script()
    script.tell(0, *ARRIVED, sender=OLD_NODE, receiver=OLD_NODE)
    for number in range(3):
        script.tell(number, *LATE)
    assert script.gate.advance(3.0) is None
    for number in range(3):
        script.tell(number, Live.ARRIVED)
    assert script.gate.advance(3.5) is None
    assert script.gate.give_up(4.0).reason is Reason.NOT_COVERED


def test_a_gate_that_ends_reads_the_newest_messages_once_more():
    script = Script()
    assert script.gate.advance(1.0) is None
    for number in range(2):
        script.tell(number, *LOST)
    assert script.gate.advance(1.05) is None, "the evidence is evaluated ten times a second"
    assert script.gate.give_up(1.0).reason is Reason.CANDIDATE_LOSES_ALONE


def test_a_short_stall_does_not_void_a_gate_that_observed_enough():
    script = Script()
    script.gate.observe(Stalled(1.0, 2.0))
    script.tell(0, *LATE)
    script.tell(0, Live.EXPECTED, Live.EXCUSED, receiver=OLD_NODE, receivers=6)
    for number in range(1, 4):
        script.tell(number, *ARRIVED, receivers=6)
        script.tell(number, Live.EXPECTED, Live.EXCUSED, sender=OLD_NODE, receiver=OLD_NODE, receivers=6)
    assert script.gate.give_up(9.0).reason is Reason.NOT_COVERED


# --- how soon, and how often wrong: bar 16, on one route ----------------------------------------------------


def measured(loss: float, gates: int, answer: GateAnswer) -> tuple[float, float]:
    """Return mean and p99 of the heartbeats until this answer. At least 99.5 % of the gates must give it."""
    answers = [heartbeats_to_answer(loss, seed) for seed in range(gates)]
    took = [number for said, number in answers if said is answer]
    assert len(took) >= gates * 0.995
    print(
        f"loss {loss:g}: {answer.name} after {mean(took):.1f} / {quantiles(took, n=100)[98]:.0f} heartbeats"
    )
    return mean(took), quantiles(took, n=100)[98]


def test_a_loss_of_two_thirds_is_rejected_in_four_heartbeats_on_average_and_nine_at_p99():
    average, slow = measured(0.66, 1000, GateAnswer.ROLL_BACK)
    assert (average <= 4, slow <= 9) == (True, True)


def test_a_build_that_loses_everything_is_rejected_in_two_heartbeats():
    assert heartbeats_to_answer(1.0, 1) == (GateAnswer.ROLL_BACK, 2)


@pytest.mark.slow
def test_a_clean_build_passes_in_160_heartbeats_on_average_and_300_at_p99():
    average, slow = measured(1e-4, 300, GateAnswer.PROMOTE)
    assert (average <= 160, slow <= 300) == (True, True)


def test_a_build_with_the_loss_to_exclude_is_rejected_in_80_heartbeats_on_average():
    average, _ = measured(0.05, 200, GateAnswer.ROLL_BACK)
    assert average <= 80


@pytest.mark.parametrize("receivers", [1, 6])
def test_a_build_with_the_tolerated_loss_is_rejected_in_one_gate_of_a_thousand_at_most(receivers):
    """Allows three standard errors. Holds also when six receivers miss the same messages."""
    gates = 120 // receivers
    wrong = sum(
        heartbeats_to_answer(0.001, seed, receivers)[0] is GateAnswer.ROLL_BACK for seed in range(gates)
    )
    print(f"{wrong} of {gates} gates wrong")
    assert wrong <= gates / 1000 + 3 * (gates / 1000) ** 0.5


@pytest.mark.parametrize(("failures", "is_promoted"), [(0, True), (20, False)])
def test_sends_that_fail_on_an_unknown_build_hold_the_rollout_and_blame_no_build(failures, is_promoted):
    script = Script()
    for number in range(200):
        if number < failures:
            name = script.tell(number, Live.EXPECTED)
            script.gate.observe(failed_send(name, number, End("us", UNKNOWN, UNKNOWN)))
            script.tell(number, Live.EXCUSED)
        else:
            script.tell(number, *ARRIVED)
    decision = script.gate.give_up(201.0)
    assert ("20 sends have failed at an unknown node" not in decision.text) is is_promoted
    assert decision.answer is (GateAnswer.PROMOTE if is_promoted else GateAnswer.INCONCLUSIVE)
    assert decision.messages.missed == decision.messages_beside.missed == 0
