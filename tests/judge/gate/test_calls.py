"""The gate does not promote a build on which new sessions, reads or lookups fail."""

from collections.abc import Callable

import pytest

from canary.events import (
    Aspect,
    Attached,
    CanaryName,
    Delayed,
    Detached,
    End,
    Event,
    Kind,
    Labels,
    Route,
    Trial,
    Tried,
)
from canary.judge.gate import Decision, GateAnswer, Reason
from tests.judge.gate.rollouts import NEW, OLD, Fleet, new_gate
from tests.support.golden import assert_golden

Step = Callable[[str, float, bool], Event]
"""Returns the event of a call on this build at this time, which failed or not."""


def read(build: str, at: float, fails: bool) -> Event:
    return Tried(CanaryName(build), Aspect.READ, at, at, "503" * fails)


def renew(build: str, at: float, fails: bool) -> Event:
    name = CanaryName(build)
    return Tried(name, Aspect.CONNECT, at, at, "503") if fails else Attached(name, at, build, build, "c")


def connect(build: str, at: float, fails: bool) -> Event:
    return Detached(CanaryName(f"to-{build}"), at, "503") if fails else renew(build, at, fails)


def look(build: str, at: float, fails: bool) -> Event:
    end, name = End("us", build, build), CanaryName(build)
    return Trial(
        Aspect.LOOK, Kind.LOST if fails else None, Route(name, name), at, at, Labels("shard", end, end)
    )


def decide(step: Step, fails: Callable[[str, int], bool], until: float = 120.0) -> Decision:
    builds = NEW, OLD
    gate = new_gate(nodes={CanaryName(f"to-{build}"): build for build in builds})
    fleet = Fleet(builds, gate=gate, each_second=lambda at: [step(one, at, fails(one, at)) for one in builds])
    for build in builds:
        gate.observe(renew(build, 0.0, fails=False))
    return fleet.run(until)


STEPS = pytest.mark.parametrize("step", [read, renew, connect, look])


@STEPS
@pytest.mark.parametrize("each", [1, 4])
def test_a_build_whose_calls_fail_is_rolled_back(step: Step, each: int):
    decision = decide(step, lambda build, second: build == NEW and second % each == 0)
    assert (decision.answer, decision.reason) == (GateAnswer.ROLL_BACK, Reason.CANDIDATE_CALLS_FAIL)
    (failing,) = [calls for calls in decision.calls if calls.failed.missed]
    assert failing.failed_beside.missed == 0
    assert failing.error in decision.text


@STEPS
def test_calls_that_fail_on_all_builds_hold_the_rollout(step: Step):
    assert decide(step, lambda build, second: True).reason is Reason.CALLS_FAIL_EVERYWHERE


@STEPS
def test_failures_in_the_first_seconds_of_a_node_do_not_delay_its_promotion(step: Step):
    decision = decide(step, lambda build, second: build == NEW and second < 4)
    assert (decision.answer, decision.at < 40) == (GateAnswer.PROMOTE, True)


def test_a_read_that_no_build_permits_is_an_error_of_the_configuration():
    def forbidden(build: str, at: float, _: bool) -> Event:
        return Tried(CanaryName(build), Aspect.READ, at, at, "403", remedy="permit it")

    decision = decide(forbidden, lambda build, second: True)
    assert (decision.reason, decision.text) == (Reason.NOT_PERMITTED, "403; permit it")


def test_a_build_without_a_session_is_not_promoted():
    class BehindBalancer(Fleet):
        def deliver(self, name, route, labels, at, draw):
            if labels.receiver.build != NEW:
                super().deliver(name, route, labels, at, draw)

    decision = BehindBalancer((NEW, OLD)).run(until=45)
    assert decision.answer is GateAnswer.INCONCLUSIVE
    assert_golden("judge", "gate: no session on the candidate", decision.text)


def test_the_candidate_is_not_blamed_while_the_baseline_has_made_too_few_calls_to_fail():
    def rare_on_old(build: str, at: float, fails: bool) -> Event:
        return read(build, at, fails) if build == NEW or at % 10 == 0 else Delayed(at, 0.0)

    decision = decide(
        rare_on_old,
        lambda build, second: second % 4 == (1 if build == NEW else 2) and (build == NEW or second > 20),
    )
    assert decision.answer is GateAnswer.INCONCLUSIVE
