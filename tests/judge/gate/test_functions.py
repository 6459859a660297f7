"""The gate does not promote a build that breaks a function, and blames it only if the other builds work."""

from dataclasses import replace

import pytest

from canary.events import Kind
from canary.judge.gate import Decision, GateAnswer, Reason
from canary.judge.gate.functions import Comparison, comparison_text
from canary.outputs.console.decision import decision_text, junit
from tests.judge.gate.rollouts import NEW, OLD, Fleet, new_gate
from tests.support.golden import assert_golden
from tests.support.probed import group, never, round_of, switched_off

EDIT, IDLE = (replace(group(name), shard="shard") for name in ("edit", "idle_session"))


def decide(probes, builds=(NEW, OLD)) -> Decision:
    """Return the decision of a gate that gets `probes(time)` every 15 s."""
    gate = new_gate(probes=[EDIT, IDLE])
    return Fleet(builds, gate=gate, each_second=lambda at: [] if at % 15 else probes(at)).run(50.0)


def rounds(fails=never, **more):
    return lambda at: round_of(EDIT, fails, builds={"n1": NEW}, at=at, **more)


def test_a_build_on_which_the_functions_work_is_promoted_and_those_not_checked_are_named():
    decision = decide(rounds(), (NEW, OLD, OLD))
    assert decision.answer is GateAnswer.PROMOTE
    assert {compared.function: compared.result for compared in decision.functions} == {
        "edit": Comparison.WORKS,
        "idle_session": Comparison.UNCHECKED,
    }
    assert_golden("judge", "gate: functions that work", decision_text(decision))


@pytest.mark.parametrize(
    ("fails", "kind"),
    [
        (lambda sender, receiver: receiver == "n1", Kind.UNDELIVERED),
        (lambda sender, receiver: sender == "n1" != receiver, Kind.UNDELIVERED),
        (lambda sender, receiver: sender == "n1", Kind.REJECTED),
    ],
)
def test_a_build_that_breaks_a_function_is_rolled_back(fails, kind):
    decision = decide(rounds(fails, kind=kind))
    assert (decision.answer, decision.reason) == (GateAnswer.ROLL_BACK, Reason.CANDIDATE_BREAKS_FUNCTION)
    assert decision.functions[0].result is Comparison.BROKEN
    assert kind.value in decision.functions[0].error
    assert decision.functions[0].error in decision.text
    assert '<failure type="broken"' in junit(decision, 1.0)


@pytest.mark.parametrize(
    "fails", [lambda sender, receiver: True, lambda sender, receiver: sender != receiver]
)
def test_a_function_that_fails_on_all_builds_holds_the_rollout(fails):
    decision = decide(rounds(fails))
    assert (decision.answer, decision.reason) == (GateAnswer.INCONCLUSIVE, Reason.FUNCTION_FAILS_EVERYWHERE)


def test_calls_that_an_old_node_refuses_are_not_blamed_on_the_candidate():
    assert (
        decide(rounds(lambda sender, receiver: sender == "n2", kind=Kind.REJECTED)).answer
        is GateAnswer.PROMOTE
    )


def test_one_failed_round_only_delays_the_promotion():
    decision = decide(lambda at: rounds(lambda sender, receiver: not at and receiver == "n1")(at))
    assert decision.answer is GateAnswer.PROMOTE
    assert decision.at > 44  # the third round after it


@pytest.mark.parametrize(
    "probes", [lambda at: [], rounds(unjudged=lambda sender, receiver: receiver == "n1")]
)
def test_a_function_that_was_not_measured_through_the_candidate_holds_the_rollout(probes):
    decision = decide(probes)
    assert (decision.answer, decision.reason) == (GateAnswer.INCONCLUSIVE, Reason.NOT_COVERED)
    assert decision.functions[0].result is Comparison.UNMEASURED
    assert decision.text == comparison_text(decision.functions[0], NEW)


@pytest.mark.parametrize(
    ("off", "reason"), [({OLD, NEW}, Reason.FUNCTION_OFF), ({NEW}, Reason.CANDIDATE_BREAKS_FUNCTION)]
)
def test_a_function_that_is_switched_off_is_a_configuration_error_only_on_all_builds(off, reason):
    decision = decide(
        lambda at: [switched_off(one) if one.sender.build in off else one for one in rounds()(at)]
    )
    assert decision.reason is reason
