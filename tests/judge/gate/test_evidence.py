"""The gate's sequential tests: one message after the other, for and against a loss."""

import pytest

from canary.judge.detector.evidence import LOSSES
from canary.judge.gate.evidence import (
    BOUND,
    EVIDENCE_MAX,
    LossRange,
    LossTest,
)

HYPOTHESES = LossRange(tolerated=0.001, excluded=0.05)


def test_two_missed_messages_in_a_row_are_sufficient_evidence_of_loss():
    test = LossTest(HYPOTHESES)
    test.add(1, missed=True)
    assert test.evidence([]) < BOUND
    test.add(1, missed=True)
    assert test.evidence([]) >= BOUND


def test_the_evidence_of_a_miss_is_its_mean_over_the_possible_losses():
    test = LossTest(HYPOTHESES)
    test.add(1, missed=True)
    assert test.evidence([]) == pytest.approx(sum(1 - loss + 1000 * loss for loss in LOSSES) / len(LOSSES))


def test_a_missed_message_is_weaker_evidence_the_more_receivers_could_have_missed_it():
    one, six = LossTest(HYPOTHESES), LossTest(HYPOTHESES)
    one.add(1, missed=True)
    six.add(6, missed=True)
    assert one.evidence([]) > six.evidence([]) > 1


def test_a_miss_that_a_healthy_build_may_have_too_is_no_evidence():
    test = LossTest(HYPOTHESES)
    test.add(2000, missed=True)  # at the tolerated loss, two of so many receivers miss a message
    assert test.evidence([]) == pytest.approx(1.0)


def test_a_long_silence_does_not_overflow_the_evidence():
    test = LossTest(HYPOTHESES)
    for _ in range(300):
        test.add(1, missed=True)
    assert test.evidence([]) == pytest.approx(EVIDENCE_MAX)


def test_138_clean_messages_exclude_a_loss_of_five_per_cent_and_a_miss_costs_78_more():
    test = LossTest(HYPOTHESES)
    assert test.clean_needed() == 138
    test.add(1, missed=True)
    assert test.clean_needed() == 138 + 78
    for _ in range(138 + 78):
        test.add(1, missed=False)
    assert test.clean_needed() == 0
