"""Each combination of facts about a missing heartbeat leads to its verdict."""

from canary.events import (
    Aspect,
    Kind,
    Live,
    Looked,
    Oracle,
    Unanswered,
    Verdict,
)
from canary.judge.ledger.lookups import AUDIT_EVERY_S, LAST_ANSWER_S
from tests.judge.ledger_rig import ANSWER_S, DEADLINE, FAR, PATIENCE, SENDER, Rig
from tests.support.golden import assert_golden


def test_a_missing_heartbeat_that_is_stored_and_replayed_is_undelivered():
    rig = Rig()
    beat = rig.send()
    rig.until(DEADLINE)
    [settled] = rig.settled(beat)
    assert (settled.verdict, settled.stored, settled.replayed) == (Verdict.UNDELIVERED, True, True)
    assert settled.at == DEADLINE
    assert rig.lives(beat) == [Live.EXPECTED, Live.OVERDUE, Live.MISSED]


def test_a_missing_heartbeat_that_is_stored_and_not_replayed_is_unreplayed():
    rig = Rig(replay=False)
    beat = rig.send()
    rig.until(PATIENCE)
    assert rig.verdicts(beat) == []
    rig.until(PATIENCE + ANSWER_S)
    assert rig.verdicts(beat) == [Verdict.UNREPLAYED]


def test_the_reason_of_a_loss_mentions_that_the_replay_has_the_heartbeat():
    rig = Rig(store=False, replay=True)
    beat = rig.send()
    rig.until(PATIENCE + 1)
    assert_golden("judge", "verdict: lost, and in the replay", rig.settled(beat)[0].reason)


def test_a_store_that_lags_for_less_than_the_audit_window_has_lost_nothing():
    rig = Rig(store=False)
    beat = rig.send()
    rig.until(PATIENCE - 2)
    rig.store = True
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]


def test_a_no_before_the_end_of_the_audit_window_is_not_final():
    rig = Rig(store=False, replay=False)
    beat = rig.send()
    rig.until(PATIENCE - 3)
    rig.store = rig.replay = None
    rig.until(60)
    [settled] = rig.settled(beat)
    assert (settled.verdict, settled.stored) == (Verdict.UNDELIVERED, None)
    assert_golden("judge", "verdict: store without an answer", settled.reason)
    assert settled.at == PATIENCE + LAST_ANSWER_S


def test_a_no_is_not_final_if_its_question_was_asked_before_the_end_of_the_audit_window():
    rig = Rig(store=None, replay=True)
    beat = rig.send()
    rig.until(PATIENCE + 0.2)
    rig.observe(Looked(beat.id, Oracle.STORED, False, PATIENCE - 0.1, PATIENCE + 0.2, "node-2", FAR))
    rig.until(60)
    assert [(one.verdict, one.stored) for one in rig.settled(beat)] == [(Verdict.UNDELIVERED, None)]


def test_a_stall_of_the_agent_does_not_shorten_the_time_for_the_store():
    rig = Rig(store=False, replay=False)
    beat = rig.send()
    rig.until(DEADLINE + 1)
    rig.answers.clear()
    rig.stall(60)
    assert rig.verdicts(beat) == []
    rig.store = rig.replay = True
    rig.answers.clear()
    rig.until(rig.now + AUDIT_EVERY_S + ANSWER_S)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]


def test_an_accepted_heartbeat_that_is_not_stored_is_lost_after_the_audit_window_until_a_later_yes():
    rig = Rig(store=False, replay=False)
    beat = rig.send()
    rig.until(20)
    [settled] = rig.settled(beat)
    assert (settled.verdict, settled.stored, settled.replayed) == (Verdict.LOST, False, False)
    assert settled.at == PATIENCE + ANSWER_S
    assert [(one.failed, one.heartbeat) for one in rig.trials(Aspect.LOOK)] == [(Kind.LOST, beat.id)], (
        "not stale"
    )
    assert len(rig.records(beat)) == 1
    rig.look(beat, Oracle.STORED, True)
    assert rig.verdicts(beat) == [Verdict.LOST, Verdict.UNREPLAYED]
    assert rig.settled(beat)[-1].upgrades is Verdict.LOST


def test_a_receiver_that_lost_its_session_before_the_answer_was_missed_is_detached():
    """A node dies while it delivers a heartbeat: the heartbeat is stored, has no answer, and arrives at one
    receiver.
    """
    rig = Rig(receivers=(SENDER, FAR))
    beat = rig.send(answered=False)
    rig.observe(Unanswered(beat.id, rig.now, "the connection broke"))
    rig.detach(FAR)
    rig.receive(beat, SENDER)
    rig.until(DEADLINE)
    assert rig.verdicts(beat) == [Verdict.DETACHED]


def test_a_heartbeat_that_first_arrives_after_the_stores_final_no_is_not_lost():
    """There was no answer, and a cut link delayed the heartbeat for longer than the audit window.

    It may have been stored as late.
    """
    rig = Rig(receivers=(SENDER, FAR), store=False, replay=False)
    beat = rig.send(answered=False)
    rig.until(PATIENCE + 5)
    assert rig.verdicts(beat) == [Verdict.REJECTED]
    rig.receive(beat, SENDER)
    assert rig.verdicts(beat) == [Verdict.REJECTED, Verdict.UNDELIVERED]
    reason = rig.settled(beat)[-1].reason
    assert_golden("judge", "verdict: store asked too early", reason)


def test_a_chat_without_a_replay_is_not_asked_for_it():
    rig = Rig(oracles=(Oracle.STORED,))
    beat = rig.send()
    rig.until(DEADLINE)
    settled = rig.settled(beat)[0]
    assert settled.verdict is Verdict.UNDELIVERED
    assert_golden("judge", "verdict: chat without a replay", settled.reason)
    assert {oracle for question in rig.questions() for oracle in question.oracles} == {Oracle.STORED}


def test_without_store_and_replay_a_missing_heartbeat_is_undelivered():
    rig = Rig(oracles=())
    beat = rig.send()
    rig.until(DEADLINE)
    settled = rig.settled(beat)[0]
    assert settled.verdict is Verdict.UNDELIVERED
    assert_golden("judge", "verdict: chat without a store", settled.reason)
    assert not rig.questions()
    assert not rig.ledger.unsettled


def test_a_missing_heartbeat_is_undelivered_if_it_is_stored_and_the_replay_does_not_answer():
    rig = Rig(replay=None)
    beat = rig.send()
    rig.until(60)
    assert_golden("judge", "verdict: replay without an answer", rig.settled(beat)[0].reason)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]
