"""The gate's sequential tests: one message after the other, for and against a loss."""

import pytest

from canary.events import CanaryName, End, HeartbeatId, Labels, Live, Outcome, Rate, Route
from canary.judge.detector.evidence import LOSSES
from canary.judge.gate.evidence import (
    BOUND,
    EVIDENCE_MAX,
    LossRange,
    LossTest,
    MessageResult,
    OpenMessage,
)

HYPOTHESES = LossRange(tolerated=0.001, excluded=0.05)


def result(*states: Live) -> MessageResult:
    made = MessageResult()
    for live in states:
        made.count(live)
    return made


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


@pytest.mark.parametrize(
    ("states", "known", "missing"),
    [
        ((Live.ARRIVED, Live.ARRIVED), True, False),
        ((Live.ARRIVED, Live.EXPECTED), False, False),
        ((Live.EXPECTED, Live.ARRIVED), False, False),
        ((Live.OVERDUE, Live.EXPECTED), True, True),
        ((Live.MISSED, Live.ARRIVED), True, True),
    ],
)
def test_a_message_counts_once_one_receiver_misses_it_or_all_have_it(
    states: tuple[Live, ...], known: bool, missing: bool
):
    assert (result(*states).is_known, result(*states).missing) == (known, missing)


def test_open_messages_count_while_they_are_read_and_leave_the_test_unchanged():
    test = LossTest(HYPOTHESES)
    open_ = [
        {test: result(Live.OVERDUE)},
        {test: result(Live.EXPECTED)},
        {LossTest(HYPOTHESES): result(Live.OVERDUE)},
    ]
    assert test.evidence(open_) == test.evidence(open_[:1]) > test.evidence([]) == 1
    rate = test.rate(open_)
    assert (rate.missed, rate.total) == (1, 1)
    assert test.messages == 0
    test.add(3, missed=True)
    test.add(2, missed=False)
    assert test.rate(open_) == Rate(2, 3)
    assert test.receivers == 5


@pytest.mark.parametrize(
    ("states", "settled", "missing"),
    [
        ((Live.ARRIVED, Live.EXPECTED), False, False),
        ((Live.ARRIVED, Live.OVERDUE), False, True),
        ((Live.MISSED, Live.ARRIVED), True, True),
        ((Live.EXCUSED, Live.ARRIVED), True, False),
    ],
)
def test_a_message_is_open_until_its_state_at_each_receiver_is_final(states, settled: bool, missing: bool):
    message, end = OpenMessage(HeartbeatId("e.s.0"), 0.0), End("us", "n", "b")
    for number, last in enumerate(states):
        route = Route(CanaryName("s"), CanaryName(f"r{number}"))
        for live in (Live.EXPECTED, last):
            message.results = {}
            message.update(Outcome(message.id, route, live, 0.0, 1.0, None, Labels("shard", end, end)))
            assert message.results is None, "it is computed again"
    assert (message.is_settled, message.is_missing) == (settled, missing)
