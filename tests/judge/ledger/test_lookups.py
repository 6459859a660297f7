"""Missing heartbeats and a sample of the others are looked up, and each answer is a trial."""

import pytest

from canary.events import (
    Aspect,
    CanaryName,
    End,
    Heartbeat,
    HeartbeatId,
    Kind,
    Live,
    Looked,
    Oracle,
    Route,
    Sent,
    Unanswered,
    Verdict,
)
from canary.judge.ledger import Ledger
from canary.judge.ledger.lookups import AUDIT_AFTER_S, AUDIT_EVERY_S, LAST_ANSWER_S
from canary.plan import shape_of
from tests.judge.ledger_rig import (
    AFAR,
    ANSWER_S,
    DEADLINE,
    FAR,
    NODES,
    PATIENCE,
    SENDER,
    SESSION_DOWN_S,
    TIMES,
    Rig,
    canary,
    sample,
)
from tests.support.golden import assert_golden

# --- trials of the look-up ----------------------------------------------------------------------------------


def look_trials(rig: Rig) -> list[tuple[Kind | None, float]]:
    return [(one.failed, one.at) for one in rig.trials(Aspect.LOOK)]


def test_a_sampled_heartbeat_is_settled_at_once_and_stays_open_until_it_is_looked_up():
    rig = Rig()
    beat = sample(rig)
    assert rig.verdicts(beat) == [Verdict.DELIVERED]
    assert len(rig.records(beat)) == 1
    assert rig.ledger.unsettled == 1
    rig.until(60)
    [question] = rig.questions()
    assert (question.heartbeat, question.at, len(question.receivers)) == (beat, AUDIT_AFTER_S, 1)
    assert look_trials(rig) == [(None, AUDIT_AFTER_S + ANSWER_S)] * 2
    assert rig.ledger.unsettled == 0
    assert (len(rig.records(beat)), rig.verdicts(beat)) == (1, [Verdict.DELIVERED])


def test_receivers_with_a_session_look_samples_up_in_turn():
    rig = Rig(receivers=(SENDER, FAR, AFAR))
    for _ in range(6):
        sample(rig)
        rig.until(rig.now + 5)
    asked = [question.receivers[0] for question in rig.questions()]
    assert [asked.count(name) for name in rig.receivers] == [2, 2, 2]
    assert len(set(asked[:3])) == 3
    rig.detach(AFAR)
    for _ in range(4):
        sample(rig)
        rig.until(rig.now + 5)
    assert {question.receivers for question in rig.questions()[6:]} == {(SENDER,), (FAR,)}


def test_between_federated_servers_a_sample_is_looked_up_by_the_receiver_that_still_waits_for_it():
    rig = Rig(receivers=(SENDER, FAR, AFAR), federated=("us-east",))
    for _ in range(3 * TIMES.audit_each):
        rig.receive(rig.send(), SENDER, AFAR)
        rig.until(rig.now + 5)
    assert {question.receivers for question in rig.questions()} == {(FAR,)}


def test_an_unanswered_heartbeat_that_reaches_the_shard_after_the_last_lookup_is_not_lost():
    rig = Rig(store=False, replay=False)
    beat = rig.send(answered=False)
    rig.until(60)
    rig.look(beat, Oracle.REPLAYED, True)
    assert Verdict.LOST not in rig.verdicts(beat)


def test_each_receiver_looks_up_heartbeats_of_every_shape():
    rig = Rig(receivers=(SENDER, FAR, AFAR))
    rota = len(rig.receivers) * 60
    for seq in range(TIMES.audit_each * rota):
        rig.receive(rig.send(shape=shape_of(SENDER, seq, ("canary:a", "canary:b"))), *rig.receivers)
        rig.until(rig.now + 1)
    assert len(rig.questions()) == rota
    seen = {(question.receivers[0], question.heartbeat.shape) for question in rig.questions()}
    assert len(seen) == len(rig.receivers) * 2 * 2 * 2


def test_two_senders_sample_different_heartbeats():
    rig = Rig()
    canaries = [canary(SENDER, True), canary(FAR, True)]
    routes = [Route(one.name, other.name) for one in canaries for other in canaries]
    rig.ledger = Ledger(canaries, routes, TIMES, SESSION_DOWN_S)
    for name in (SENDER, FAR):
        rig.attach(name, NODES[name])
    for seq in range(2 * TIMES.audit_each):
        for name in (SENDER, FAR):
            beat = Heartbeat(HeartbeatId(f"e.{name}.{seq}"), name, "us-east", seq, rig.now, rig.now)
            rig.observe(Sent(beat, rig.now))
            rig.ack(beat)
            rig.receive(beat, SENDER, FAR)
        rig.until(rig.now + 1)
    rig.until(60)
    asked = [(question.heartbeat.sender, question.heartbeat.seq) for question in rig.questions()]
    assert asked == [(FAR, 3), (SENDER, 4), (FAR, 7), (SENDER, 8)]
    assert [question.receivers for question in rig.questions()] == [(FAR,), (SENDER,), (FAR,), (FAR,)]
    assert len(rig.trials(Aspect.LOOK)) == 8


def test_the_trial_of_a_look_up_names_the_accepting_and_the_answering_node():
    rig = Rig()
    beat = sample(rig)
    rig.until(AUDIT_AFTER_S)
    rig.attach(FAR, "node-2", "good-2")
    rig.observe(Looked(beat.id, Oracle.STORED, True, rig.now, rig.now, "node-2", FAR))
    rig.observe(Looked(beat.id, Oracle.REPLAYED, True, rig.now, rig.now, "node-3", FAR))
    known, unknown = rig.trials(Aspect.LOOK)
    assert known.route == unknown.route == Route(SENDER, FAR)
    assert known.labels.sender == End("us-east", "node-1", "good-1", SENDER)
    assert known.labels.receiver == End("us-east", "node-2", "good-2", FAR)
    assert unknown.labels.receiver == End("us-east", "node-3", "unknown", FAR)


def test_a_delivered_heartbeat_that_is_stored_late_is_stale():
    rig = Rig(store=False)
    beat = sample(rig)
    rig.until(AUDIT_AFTER_S + 0.5)
    assert (Kind.STALE, AUDIT_AFTER_S + ANSWER_S) in look_trials(rig)
    rig.store = True
    rig.until(60)
    assert rig.failed(Aspect.LOOK).count(Kind.STALE) == 1
    assert rig.failed(Aspect.LOOK).count(None) == 1
    settled = rig.settled(beat)[-1]
    assert (settled.verdict, settled.stored, settled.replayed) == (Verdict.DELIVERED, True, True)
    assert settled.upgrades is Verdict.DELIVERED
    assert_golden("judge", "verdict: arrived, late in the store", settled.reason)
    assert len(rig.records(beat)) == 2
    assert [look.found for look in rig.records(beat)[-1].looks] == [False, True, True]


def test_a_delivered_heartbeat_that_is_never_stored_is_a_loss_after_the_audit_window():
    rig = Rig(store=False, replay=False)
    beat = sample(rig)
    rig.until(60)
    assert look_trials(rig) == [
        (Kind.STALE, AUDIT_AFTER_S + ANSWER_S),
        (Kind.STALE, AUDIT_AFTER_S + ANSWER_S),
        (Kind.LOST, PATIENCE + ANSWER_S),
    ]
    settled = rig.settled(beat)[-1]
    assert (settled.verdict, settled.stored, settled.replayed) == (Verdict.DELIVERED, False, False)
    assert_golden("judge", "verdict: arrived, in no oracle", settled.reason)
    assert len(rig.records(beat)) == 2
    times = [question.at for question in rig.questions()]
    assert times == [*range(1, PATIENCE + 1)]


def test_a_delivered_heartbeat_that_is_never_replayed_is_unreplayed():
    rig = Rig(replay=False)
    beat = sample(rig)
    rig.until(60)
    assert rig.failed(Aspect.LOOK) == [None, Kind.STALE, Kind.UNREPLAYED]
    assert_golden("judge", "verdict: arrived, not in the replay", rig.settled(beat)[-1].reason)


def test_a_missing_heartbeat_is_stale_once_it_is_found_after_a_first_no():
    rig = Rig(store=False, replay=False)
    rig.send()
    rig.until(4)
    assert len(rig.questions()) == 2
    assert rig.trials(Aspect.LOOK) == []
    rig.store = rig.replay = True
    rig.until(60)
    assert look_trials(rig) == [(Kind.STALE, 5 + ANSWER_S)] * 2


def test_the_trial_of_a_loss_names_the_canary_that_got_the_final_no():
    rig = Rig(receivers=(SENDER, FAR, AFAR), store=None, replay=None)
    beat = sample(rig)
    rig.until(PATIENCE - 1)
    rig.look(beat, Oracle.STORED, False, asker=FAR)
    rig.until(PATIENCE)
    rig.look(beat, Oracle.STORED, False, asker=AFAR)
    assert [(one.failed, one.route.receiver) for one in rig.trials(Aspect.LOOK)] == [
        (Kind.STALE, FAR),
        (Kind.LOST, AFAR),
    ]


def test_an_overdue_heartbeat_that_arrives_is_looked_up_until_the_answers_are_final():
    rig = Rig(store=False)
    beat = rig.send()
    rig.until(3.5)
    rig.receive(beat, *rig.receivers)
    assert rig.verdicts(beat) == [Verdict.DELIVERED]
    assert rig.ledger.unsettled == 1
    rig.until(60)
    assert rig.failed(Aspect.LOOK) == [None, Kind.LOST]
    assert_golden("judge", "verdict: arrived, not in the store", rig.settled(beat)[-1].reason)


def test_a_look_up_without_an_answer_is_no_trial_and_the_wait_for_it_ends():
    rig = Rig(store=None, replay=None)
    beat = sample(rig)
    rig.until(PATIENCE + LAST_ANSWER_S)
    assert rig.trials(Aspect.LOOK) == []
    assert rig.ledger.unsettled == 0
    assert len(rig.records(beat)) == 1


def test_a_no_too_soon_after_the_acceptance_is_no_trial():
    rig = Rig(store=None, replay=None)
    beat = sample(rig)
    rig.now = AUDIT_AFTER_S - 0.01
    rig.look(beat, Oracle.STORED, False)
    assert rig.trials(Aspect.LOOK) == []
    rig.now = AUDIT_AFTER_S
    rig.look(beat, Oracle.STORED, False)
    assert rig.failed(Aspect.LOOK) == [Kind.STALE]


def test_a_delivered_heartbeat_that_was_not_acknowledged_is_not_sampled():
    rig = Rig()
    for _ in range(TIMES.audit_each - 1):
        rig.receive(rig.send(), *rig.receivers)
    beat = rig.send(answered=False)
    rig.receive(beat, *rig.receivers)
    rig.observe(Unanswered(beat.id, 0.1, "timed out"))
    assert rig.ledger.unsettled == 0
    rig.look(beat, Oracle.STORED, True)
    rig.until(60)
    assert rig.questions() == []
    assert rig.trials(Aspect.LOOK) == []


def test_a_look_up_without_the_name_of_its_canary_is_no_trial():
    rig = Rig(store=None, replay=None)
    beat = sample(rig)
    rig.until(AUDIT_AFTER_S)
    rig.look(beat, Oracle.STORED, False, asker=CanaryName(""))
    assert rig.trials(Aspect.LOOK) == []


def test_a_look_up_during_a_stall_of_the_agent_is_a_trial():
    rig = Rig(store=None, replay=None)
    beat = sample(rig)
    rig.until(AUDIT_AFTER_S)
    rig.stall(3)
    rig.look(beat, Oracle.STORED, False)
    assert rig.failed(Aspect.LOOK) == [Kind.STALE]


def test_another_receiver_continues_the_look_up_if_the_first_one_is_detached():
    rig = Rig(store=None, replay=None)
    sample(rig)
    rig.until(AUDIT_AFTER_S)
    [first] = rig.questions()[-1].receivers
    rig.detach(first)
    rig.until(AUDIT_AFTER_S + AUDIT_EVERY_S)
    [second] = rig.questions()[-1].receivers
    assert {first, second} == set(rig.receivers)
    rig.detach(second)
    asked = len(rig.questions())
    rig.until(PATIENCE)
    assert len(rig.questions()) == asked


def test_one_receiver_asks_all_questions_about_a_sample_as_long_as_it_has_a_session():
    rig = Rig(receivers=(SENDER, FAR, AFAR), store=None, replay=None)
    rig.detach(SENDER)
    sample(rig)
    rig.until(AUDIT_AFTER_S)
    rig.attach(SENDER, "node-1")
    rig.until(3 * AUDIT_EVERY_S)
    assert len({question.receivers for question in rig.questions()}) == 1


def test_a_missing_sample_becomes_overdue_at_the_same_time_as_any_other_heartbeat():
    rig = Rig(receivers=(SENDER, FAR, AFAR), store=None, replay=None)
    rig.sent = TIMES.audit_each - 1
    beat = rig.send()
    rig.until(3.5)
    assert [len(question.receivers) for question in rig.questions()] == [1, 1, 3]
    assert [(one.live, one.at) for one in rig.outcomes(beat)] == [(Live.EXPECTED, 0), (Live.OVERDUE, 3)]


def test_a_final_no_after_the_wait_for_it_is_a_trial_and_causes_a_new_record():
    rig = Rig(store=None, replay=None)
    beat = sample(rig)
    rig.until(60)
    rig.look(beat, Oracle.STORED, False)
    assert rig.failed(Aspect.LOOK) == [Kind.STALE, Kind.LOST]
    assert_golden("judge", "verdict: arrived, not in the store", rig.settled(beat)[-1].reason)
    assert len(rig.records(beat)) == 2


# --- the audit ----------------------------------------------------------------------------------------------


def test_a_missing_heartbeat_is_looked_up_from_the_pause_allowance_on():
    rig = Rig()
    beat = rig.send()
    rig.receive(beat, SENDER)
    rig.until(3)
    [question] = rig.questions()
    assert (question.heartbeat, question.receivers, question.at) == (beat, (FAR,), 3)
    assert question.oracles == (Oracle.STORED, Oracle.REPLAYED)


def test_store_and_replay_are_asked_every_second_until_they_answer_yes():
    rig = Rig(replay=None)
    rig.send()
    rig.until(60)
    first, *later = rig.questions()
    assert first.oracles == (Oracle.STORED, Oracle.REPLAYED)
    assert {question.oracles for question in later} == {(Oracle.REPLAYED,)}
    times = [question.at for question in rig.questions()]
    assert times == [3, 4, *range(DEADLINE, PATIENCE + int(LAST_ANSWER_S))]


def test_look_ups_that_are_observed_just_before_the_deadline_do_not_hide_the_miss():
    rig = Rig(store=None, replay=None)
    beat = rig.send()
    rig.until(DEADLINE - 0.5)
    rig.now = DEADLINE + 0.001
    rig.look(beat, Oracle.STORED, True)
    rig.look(beat, Oracle.REPLAYED, True)
    rig.until(60)
    assert rig.lives(beat) == [Live.EXPECTED, Live.OVERDUE, Live.MISSED]
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]


# --- servers with stores of their own -----------------------------------------------------------------------


def find_stranded(rig: Rig, beat: Heartbeat, began_at: float) -> None:
    rig.observe(Looked(beat.id, Oracle.STORED, True, began_at, rig.now, NODES[FAR], FAR, is_stranded=True))


def test_a_heartbeat_that_only_the_sender_s_server_has_is_undelivered_and_not_lost():
    rig = Rig(store=None, replay=False)
    beat = rig.send()
    rig.receive(beat, SENDER)
    rig.until(3)
    find_stranded(rig, beat, began_at=3)
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]
    assert_golden("judge", "verdict: only on the sender's server", rig.settled(beat)[-1].reason)


@pytest.mark.parametrize(("began_at", "failure"), [(2.0, None), (4.0, Kind.STALE)])
def test_a_server_that_has_delivered_a_heartbeat_must_have_it_from_then_on(began_at, failure):
    rig = Rig(store=None, replay=None)
    beat = rig.send()
    rig.until(3)
    rig.receive(beat, FAR)
    rig.until(4)
    find_stranded(rig, beat, began_at)
    assert rig.failed(Aspect.LOOK) == [failure]
