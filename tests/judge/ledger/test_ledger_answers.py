"""What the shard answers to a send decides the verdict and the trial of that send."""

import pytest

from canary.events import (
    Aspect,
    End,
    Kind,
    Labels,
    Live,
    Refused,
    Route,
    Shape,
    Trial,
    Unanswered,
    Verdict,
)
from tests.judge.ledger_rig import DEADLINE, FAR, SENDER, Rig, unanswered
from tests.support.golden import assert_golden

# --- what the shard answered --------------------------------------------------------------------------------


def test_an_answer_is_one_trial_of_the_send_and_reports_an_earlier_arrival_with_the_accepting_node():
    rig = Rig()
    beat = rig.send(answered=False, shape=Shape(size="large"))
    rig.receive(beat, FAR)
    assert rig.lives(beat) == [Live.EXPECTED]
    rig.until(0.2)
    rig.ack(beat, node="node-3", build="good-2")
    [_, arrived] = rig.outcomes(beat)
    assert arrived.live is Live.ARRIVED
    end = End("us-east", "node-3", "good-2", SENDER)
    assert arrived.labels.sender == rig.settled(beat)[0].labels.sender == end
    labels = Labels("us-east", end, end, beat.shape)
    assert rig.trials(Aspect.SEND) == [
        Trial(Aspect.SEND, None, Route(SENDER, SENDER), 0, 0.2, labels, beat.id, latency_s=0.2)
    ]


def test_labels_name_the_accepting_node_and_not_the_node_of_the_senders_session():
    rig = Rig()
    beat = rig.send(answered=False)
    assert rig.outcomes(beat)[0].labels.sender.node == "node-1"
    rig.ack(beat, node="node-2")
    rig.until(DEADLINE)
    assert rig.outcomes(beat)[-1].labels.sender.node == "node-2"
    assert rig.settled(beat)[0].labels.sender.node == "node-2"


@pytest.mark.parametrize(
    ("excused", "verdict", "trials"), [(False, Verdict.REJECTED, [Kind.REJECTED]), (True, Verdict.VOID, [])]
)
def test_a_refused_heartbeat_is_rejected_on_every_route_at_once_unless_it_is_excused(
    excused, verdict, trials
):
    rig = Rig()
    beat = rig.send(answered=False)
    rig.observe(Refused(beat.id, 0.1, "429 too many requests", excused=excused))
    for receiver in (SENDER, FAR):
        assert rig.verdicts(beat, receiver) == [verdict]
        assert rig.lives(beat, receiver) == [Live.EXPECTED, Live.EXCUSED]
    assert rig.settled(beat)[0].reason == "429 too many requests"
    assert rig.ledger.unsettled == 0
    assert rig.questions() == []
    assert rig.failed(Aspect.SEND) == trials


def test_a_refused_heartbeat_that_arrives_is_delivered():
    rig = Rig()
    beat = rig.send(answered=False)
    rig.observe(Refused(beat.id, 0.1, "500"))
    rig.receive(beat, FAR)
    assert rig.verdicts(beat) == [Verdict.REJECTED, Verdict.DELIVERED]
    assert_golden("judge", "verdict: arrived after a refusal", rig.settled(beat)[-1].reason)


def test_a_send_without_an_answer_excuses_silence_until_store_and_replay_answer():
    rig = Rig()
    beat = unanswered(rig)
    assert rig.lives(beat) == [Live.EXPECTED, Live.EXCUSED]
    assert rig.verdicts(beat) == []
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]


def test_a_heartbeat_without_an_answer_that_is_not_stored_is_rejected_also_for_a_detached_receiver():
    rig = Rig(store=False, replay=False)
    rig.detach(SENDER)
    beat = unanswered(rig)
    rig.until(60)
    assert rig.verdicts(beat, FAR) == rig.verdicts(beat, SENDER) == [Verdict.REJECTED]
    assert_golden("judge", "verdict: unanswered and not stored", rig.settled(beat)[0].reason)


def test_a_heartbeat_without_an_answer_that_arrives_is_delivered():
    rig = Rig()
    beat = rig.send(answered=False)
    rig.receive(beat, FAR)
    rig.observe(Unanswered(beat.id, 1, "timed out"))
    assert rig.lives(beat) == [Live.EXPECTED, Live.ARRIVED]
    assert_golden("judge", "verdict: arrived without an answer", rig.settled(beat)[0].reason)


def test_a_late_arrival_at_one_receiver_changes_the_other_routes_from_unacked_to_undelivered():
    rig = Rig(store=None, replay=None)
    beat = unanswered(rig)
    rig.until(60)
    assert rig.verdicts(beat, FAR) == [Verdict.UNACKED]
    rig.receive(beat, SENDER)
    assert rig.verdicts(beat, FAR) == [Verdict.UNACKED, Verdict.UNDELIVERED]


def test_a_heartbeat_that_arrived_anywhere_and_is_not_stored_is_lost():
    rig = Rig(store=False, replay=False)
    beat = unanswered(rig)
    rig.receive(beat, SENDER)
    rig.until(60)
    assert rig.verdicts(beat, FAR) == [Verdict.LOST]


@pytest.mark.parametrize(("store", "verdict"), [(False, Verdict.REJECTED), (None, Verdict.UNACKED)])
def test_the_arrival_of_one_copy_does_not_show_that_the_shard_has_accepted_the_others(store, verdict):
    rig = Rig(store=store, replay=store, copying=("us-east",))
    beat = unanswered(rig)
    rig.receive(beat, SENDER)
    rig.until(60)
    assert rig.verdicts(beat, FAR) == [verdict]


def test_silence_does_not_count_if_the_send_has_no_answer_by_the_deadline():
    rig = Rig(store=False, replay=False)
    beat = rig.send(answered=False)
    rig.until(DEADLINE)
    assert rig.lives(beat) == [Live.EXPECTED, Live.EXCUSED]
    rig.observe(Unanswered(beat.id, DEADLINE + 0.1, "timed out"))
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.REJECTED]


def test_an_arrival_without_an_answer_counts_at_the_deadline_and_is_delivered_later():
    rig = Rig(receivers=(FAR,))
    beat = rig.send(answered=False)
    rig.receive(beat, FAR)
    rig.until(DEADLINE)
    assert rig.lives(beat) == [Live.EXPECTED, Live.ARRIVED]
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.DELIVERED]
    assert rig.questions() == []


# --- trials of the send -------------------------------------------------------------------------------------


def test_a_refusal_and_a_missing_answer_are_failed_trials_with_their_reason():
    rig = Rig()
    rig.observe(Refused(rig.send(answered=False).id, 0.1, "429 too many requests"))
    unanswered(rig)
    told = [(one.failed, one.reason, one.labels.sender.node) for one in rig.trials(Aspect.SEND)]
    assert told == [
        (Kind.REJECTED, "429 too many requests", "node-1"),
        (Kind.UNACKED, "timed out", "node-1"),
    ]


def test_no_answer_by_the_deadline_is_one_failed_trial_even_if_the_answer_comes_later():
    rig = Rig()
    beat = rig.send(answered=False)
    rig.until(DEADLINE - 0.01)
    assert rig.trials(Aspect.SEND) == []
    rig.until(DEADLINE)
    assert rig.failed(Aspect.SEND) == [Kind.UNACKED]
    rig.ack(beat)
    rig.until(60)
    assert rig.failed(Aspect.SEND) == [Kind.UNACKED]


def test_a_send_during_a_stall_of_the_agent_is_no_trial():
    rig = Rig()
    before = [rig.send(answered=False) for _ in range(3)]
    rig.stall(3)
    within = rig.send(answered=False)
    rig.ack(before[0])
    rig.observe(Refused(before[1].id, rig.now, "429"))
    rig.ack(within)
    rig.until(60)
    assert rig.trials(Aspect.SEND) == []
    rig.send()
    assert rig.failed(Aspect.SEND) == [None]
