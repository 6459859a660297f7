"""Silence proves nothing without a session, or while the agent itself is at fault."""

from canary.events import (
    End,
    Heartbeat,
    HeartbeatId,
    Live,
    Received,
    Refused,
    Route,
    Sent,
    Stamp,
    Unanswered,
    Verdict,
)
from canary.judge.ledger import Ledger
from tests.judge.ledger_rig import DEADLINE, FAR, SENDER, SESSION_DOWN_S, TIMES, Rig, canary


def test_silence_of_a_receiver_without_a_session_is_excused():
    rig = Rig()
    rig.detach(FAR)
    beat = rig.send()
    assert rig.lives(beat) == [Live.EXPECTED, Live.EXCUSED]
    assert rig.outcomes(beat)[0].labels.receiver == End("us-east", "unknown", "unknown", FAR)
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.DETACHED]
    assert rig.settled(beat)[0].replayed is True


def test_a_receiver_that_never_attached_is_detached_with_unknown_labels():
    rig = Rig(receivers=(SENDER,))
    rig.ledger = Ledger([canary(SENDER, True), canary(FAR)], [Route(SENDER, FAR)], TIMES, SESSION_DOWN_S)
    beat = rig.send()
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.DETACHED]
    assert rig.settled(beat)[0].labels.receiver == End("us-east", "unknown", "unknown", FAR)


def test_a_session_that_ends_before_the_deadline_excuses_silence():
    rig = Rig()
    beat = rig.send()
    rig.detach(FAR)
    rig.attach(FAR, "node-3")
    rig.until(60)
    assert rig.lives(beat) == [Live.EXPECTED, Live.EXCUSED]
    assert rig.verdicts(beat) == [Verdict.DETACHED]
    assert rig.settled(beat)[0].reason == "the node went away"


def test_a_session_that_ends_after_the_deadline_excuses_nothing():
    rig = Rig(replay=None)
    beat = rig.send()
    rig.until(DEADLINE + 1)
    rig.detach(FAR)
    rig.until(60)
    assert rig.lives(beat)[-1] is Live.MISSED
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]


def test_an_accepted_heartbeat_that_is_not_stored_is_lost_even_if_the_receiver_was_detached():
    rig = Rig(store=False, replay=False)
    rig.detach(FAR)
    beat = rig.send()
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.LOST]


def test_a_heartbeat_that_arrives_on_the_next_session_is_delivered_at_the_node_of_that_session():
    rig = Rig()
    beat = rig.send()
    rig.detach(FAR)
    rig.attach(FAR, "node-3", "good-2")
    rig.until(1)
    rig.receive(beat, FAR)
    assert rig.verdicts(beat) == [Verdict.DELIVERED]
    assert rig.settled(beat)[0].labels.receiver == End("us-east", "node-3", "good-2", FAR)


def test_a_heartbeat_that_is_missing_during_a_stall_of_the_agent_is_void():
    rig = Rig()
    beat = rig.send()
    rig.receive(beat, SENDER)
    rig.until(1)
    rig.stall(3, reason="the loop stood still for 3.0 s")
    rig.until(60)
    assert rig.settled(beat)[0].reason == "the loop stood still for 3.0 s"
    assert rig.lives(beat, SENDER) == [Live.EXPECTED, Live.ARRIVED]
    assert rig.lives(beat) == [Live.EXPECTED, Live.EXCUSED]
    assert rig.verdicts(beat) == [Verdict.VOID]


def test_an_arrival_during_a_stall_counts_at_the_time_given_by_the_kernel():
    rig = Rig()
    beat = rig.send()
    rig.stall(30)
    rig.observe(Received(beat.id, FAR, 0.1, Stamp.KERNEL, True))
    assert rig.verdicts(beat) == [Verdict.DELIVERED]
    assert rig.settled(beat)[0].latency_s == 0.1


def test_a_verdict_contains_the_servers_span_of_the_first_arrival():
    rig = Rig()
    beat = rig.send()
    for span_id, began in (("00f067aa0ba902b7", 7.5), ("53995c3f42cd8ad8", 8.0)):
        rig.observe(Received(beat.id, FAR, 0.1, Stamp.KERNEL, True, span_id, began))
    assert {(one.fan_out_span_id, one.fan_out_wall) for one in rig.settled(beat)} == {
        ("00f067aa0ba902b7", 7.5)
    }


def test_a_stall_replaces_the_excuses_of_an_ended_session_and_a_missing_answer():
    rig = Rig(store=False, replay=False)
    beats = [rig.send(answered=False) for _ in range(2)]
    rig.until(1)
    rig.detach(FAR)
    rig.observe(Unanswered(beats[1].id, 1, "no answer"))
    rig.until(4)
    rig.stall(0.5, reason="own network is down")
    rig.stall(0.2, reason="no route")
    rig.until(60)
    for beat in beats:
        assert rig.verdicts(beat) == [Verdict.VOID]
        assert rig.settled(beat)[0].reason == "own network is down"


def test_a_heartbeat_sent_during_a_stall_is_void_even_if_the_stall_is_observed_first():
    rig = Rig()
    rig.detach(FAR)
    rig.stall(DEADLINE + 3, reason="stood still")
    beat = Heartbeat(HeartbeatId(f"e.{SENDER}.0"), SENDER, "us-east", 0, 1.0, 1.0)
    rig.observe(Sent(beat, 1.0))
    rig.ack(beat)
    rig.observe(Received(beat.id, SENDER, 2 * DEADLINE, Stamp.USER, True))
    rig.until(60)
    assert rig.verdicts(beat) == rig.verdicts(beat, SENDER) == [Verdict.VOID]
    assert {one.reason for one in (*rig.settled(beat), *rig.settled(beat, SENDER))} == {"stood still"}
    assert Live.MISSED not in rig.lives(beat, SENDER)


def test_a_stall_that_ends_after_the_deadline_does_not_replace_an_earlier_excuse():
    rig = Rig(store=True, replay=True)
    beat = rig.send()
    rig.until(1)
    rig.detach(FAR)
    rig.answers.clear()
    rig.stall(DEADLINE)
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.DETACHED]


def test_a_send_that_fails_during_a_stall_is_void_and_not_rejected():
    rig = Rig(store=False, replay=False)
    refused, beat = rig.send(answered=False), rig.send(answered=False)
    rig.observe(Refused(refused.id, rig.now, "429"))
    rig.until(1)
    rig.stall(3)
    rig.observe(Refused(beat.id, rig.now, "no connection within 3.5 s"))
    rig.until(60)
    assert rig.verdicts(refused) == [Verdict.REJECTED]
    assert rig.verdicts(beat) == [Verdict.VOID]


def test_a_late_arrival_is_void_if_the_agent_stalled_during_the_send():
    rig = Rig()
    beat = rig.send()
    rig.stall(DEADLINE + 3)
    rig.observe(Received(beat.id, FAR, DEADLINE + 1, Stamp.KERNEL, True))
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.VOID]


def test_heartbeats_sent_after_a_stall_and_a_reconnect_are_expected():
    rig = Rig()
    rig.detach(FAR)
    rig.stall(3)
    rig.attach(FAR, "node-2")
    beat = rig.send()
    rig.until(rig.now + DEADLINE)
    assert rig.lives(beat)[-1] is Live.MISSED
