"""The gate rolls back a build that is slower than the baseline, and promotes others as soon as without this
test.
"""

from collections.abc import Callable
from itertools import product
from math import prod
from random import Random
from statistics import fmean

import pytest

from canary.events import Labels
from canary.judge.gate import GateAnswer, Reason
from canary.judge.gate.latency import SLOW_EXCLUDED, SLOW_TOLERATED, WARM_UP_S, LatencyTest
from tests.judge.gate.rollouts import NEW, OLD, Fleet
from tests.support.golden import assert_golden

Latency = Callable[[Labels, float], float]


def plus(extra: Latency) -> Latency:
    """Return a latency of 20 ms, 250 ms to Singapore, and `extra` more through the candidate."""

    def latency(labels: Labels, at: float) -> float:
        is_new = NEW in (labels.sender.build, labels.receiver.build)
        return (0.25 if labels.receiver.region == "sg" else 0.02) + (extra(labels, at) if is_new else 0.0)

    return latency


def test_a_build_that_takes_seconds_is_rolled_back_with_both_latencies():
    decision = Fleet(latency=lambda labels, _: 1.5 if labels.sender.build == NEW else 0.02).run()
    assert (decision.answer, decision.reason) == (GateAnswer.ROLL_BACK, Reason.CANDIDATE_SLOWER)
    assert_golden("judge", "gate: slower", decision.text)
    assert decision.at < 30


@pytest.mark.parametrize("builds", [(NEW, NEW, OLD), (NEW, OLD)])
@pytest.mark.parametrize(
    "extra",
    [
        lambda labels, at: 0.15,
        lambda labels, at: 0.5 * (labels.sender.build == OLD),
        lambda labels, at: 0.5 * (not labels.same_node),
        lambda labels, at: 1.0 * (Random(at).random() < 0.3),
        lambda labels, at: 1.0 * (at > 20),
    ],
    ids=["always", "towards it", "between nodes", "three messages in ten", "after a while"],
)
def test_a_slower_build_is_rolled_back(builds: tuple[str, ...], extra: Latency):
    assert Fleet(builds, latency=plus(extra)).run().reason is Reason.CANDIDATE_SLOWER


@pytest.mark.parametrize(
    "latency",
    [
        plus(lambda labels, at: 0.09),
        plus(lambda labels, at: 2.0 * (at < 8)),
        plus(lambda labels, at: 23 - at if 21 < at < 23 else 0.0),
        lambda labels, at: 0.02 + Random(at).expovariate(1 / 0.06),
        lambda labels, at: 1.5 if labels.sender.build == OLD else 0.02,
    ],
    ids=["within the tolerance", "cold start", "one pause", "jitter", "faster"],
)
def test_a_build_that_is_not_slower_is_promoted_about_as_soon(latency: Latency):
    decision = Fleet((NEW, NEW, OLD), latency=latency).run()
    assert decision.answer is GateAnswer.PROMOTE
    assert all(one.latency and one.latency.is_within_tolerance for one in decision.strata)
    assert decision.at < 45


def test_without_a_baseline_the_latency_is_not_compared():
    decision = Fleet((NEW, NEW), latency=lambda labels, at: 0.02).run()
    assert decision.answer is GateAnswer.PROMOTE
    assert [one.latency for one in decision.strata] == [None, None]


def test_a_gate_that_ends_while_the_latency_is_in_doubt_names_the_path():
    decision = Fleet(latency=plus(lambda labels, at: 1.0 * (at > 27))).run(until=4 * WARM_UP_S)
    assert decision.reason is Reason.NOT_COVERED
    assert_golden("judge", "gate: latency in doubt", decision.text)


@pytest.mark.parametrize(
    ("share", "evidence"),
    [
        (SLOW_TOLERATED, lambda test: test.evidence_against),
        (SLOW_EXCLUDED, lambda test: fmean([*test._for_all, *test._for_warm])),
    ],
    ids=["rollback", "promotion"],
)
def test_the_evidence_for_a_wrong_answer_has_the_mean_one(share, evidence):
    """So by Ville's inequality it reaches `BOUND` in one gate of `BOUND` at most.

    The mean is over all courses of six messages.
    """
    mean = 0.0
    for course in product((False, True), repeat=6):
        test = LatencyTest(0.1)
        for slot, is_slow in enumerate(course):
            test.add([(float(is_slow), 0.0)], slot, is_warm=slot > 0)
        mean += evidence(test) * prod(share if is_slow else 1 - share for is_slow in course)
    assert mean == pytest.approx(1.0)


def test_38_messages_of_equal_speed_exclude_that_a_build_is_slower():
    test = LatencyTest(0.1)
    for slot in range(38):
        assert not test.is_within_tolerance
        test.add([(0.02, 0.02)], slot, is_warm=True)
    assert test.is_within_tolerance
