"""The ledger follows each heartbeat from the send to its last verdict, and then deletes it."""

import pytest

from canary.events import (
    Acked,
    Alive,
    Aspect,
    CanaryName,
    Closed,
    Excuse,
    Finding,
    Flag,
    Heartbeat,
    HeartbeatId,
    Kind,
    Live,
    Outcome,
    Received,
    Resumed,
    Sent,
    Skipped,
    StallCause,
    Stamp,
    Trial,
    Verdict,
)
from canary.judge.batches import flat
from canary.judge.ledger import Ledger, entry_table
from canary.judge.ledger.lookups import AUDIT_AFTER_S, LAST_ANSWER_S
from tests.judge.ledger_rig import (
    AFAR,
    ANSWER_S,
    DEADLINE,
    FAR,
    OUTSIDER,
    PATIENCE,
    SENDER,
    SESSION_DOWN_S,
    TIMES,
    Rig,
    canary,
    flags,
)
from tests.support.golden import assert_golden

# --- delivered and late -------------------------------------------------------------------------------------


def test_a_heartbeat_in_time_is_delivered_with_its_latency_from_the_intended_time():
    rig = Rig()
    beat = rig.send()
    rig.until(0.25)
    rig.receive(beat, SENDER, FAR)
    assert rig.lives(beat) == [Live.EXPECTED, Live.ARRIVED]
    assert rig.outcomes(beat)[-1].latency_s == 0.25
    [settled] = rig.settled(beat)
    assert (settled.verdict, settled.latency_s, settled.stamp) == (Verdict.DELIVERED, 0.25, Stamp.KERNEL)
    assert settled.stored is None
    assert rig.ledger.unsettled == 0
    rig.until(60)
    assert rig.questions() == []


def test_the_record_of_a_heartbeat_is_written_when_all_routes_have_a_verdict():
    rig = Rig()
    beat = rig.send()
    rig.receive(beat, SENDER)
    assert rig.records(beat) == []
    rig.receive(beat, FAR)
    [record] = rig.records(beat)
    assert [one.route.receiver for one in record.settled] == [SENDER, FAR]
    assert (record.answer, record.node, record.build) == ("accepted", "node-1", "good-1")


def test_silence_does_not_count_on_a_session_without_a_sign_of_life_since_the_send():
    rig = Rig(silent={FAR})
    rig.observe(Alive(FAR, rig.now))
    beat = rig.send()
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.DETACHED]
    assert rig.lives(beat) == [Live.EXPECTED, Live.EXCUSED]
    assert_golden("judge", "verdict: silent session", rig.settled(beat)[0].reason)


def test_silence_counts_from_the_first_sign_of_life_after_the_send():
    rig = Rig(silent={FAR})
    beat = rig.send()
    rig.until(3.5)
    assert rig.lives(beat) == [Live.EXPECTED]
    rig.observe(Alive(FAR, 3.5))
    rig.until(4.5)
    assert rig.lives(beat) == [Live.EXPECTED, Live.OVERDUE]
    rig.until(60)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]


def test_the_arrival_of_another_heartbeat_is_a_sign_of_life():
    rig = Rig(silent={FAR})
    lost = rig.send()
    rig.until(1)
    rig.receive(rig.send(), FAR)
    rig.until(60)
    assert rig.verdicts(lost) == [Verdict.UNDELIVERED]


def test_a_heartbeat_is_not_overdue_before_the_shard_has_accepted_it():
    rig = Rig()
    beat = rig.send(answered=False)
    rig.until(3.5)
    assert rig.lives(beat) == [Live.EXPECTED]
    rig.ack(beat)
    rig.until(4.5)
    assert rig.lives(beat) == [Live.EXPECTED, Live.OVERDUE]


def test_an_arrival_exactly_at_the_deadline_is_in_time():
    rig = Rig()
    beat = rig.send()
    rig.until(DEADLINE - 0.01)
    rig.now = DEADLINE
    rig.receive(beat, FAR)
    assert rig.verdicts(beat) == [Verdict.DELIVERED]
    assert rig.lives(beat) == [Live.EXPECTED, Live.OVERDUE, Live.ARRIVED]


def test_the_deadline_of_a_heartbeat_that_was_sent_late_counts_from_the_send():
    rig = Rig()
    heartbeat = Heartbeat(HeartbeatId("e.one.0"), SENDER, "us-east", 0, due_at=-0.4, due_wall=-0.4)
    rig.observe(Sent(heartbeat, 0.0))
    rig.ack(heartbeat)
    rig.until(4.8)
    rig.receive(heartbeat, FAR)
    assert rig.verdicts(heartbeat) == [Verdict.DELIVERED]
    assert rig.settled(heartbeat)[0].latency_s == pytest.approx(5.2)
    assert rig.outcomes(heartbeat)[-1].latency_s == pytest.approx(4.8)


def test_a_heartbeat_that_arrives_after_its_verdict_changes_from_undelivered_to_late():
    rig = Rig()
    beat = rig.send()
    rig.receive(beat, SENDER)
    rig.until(7)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED]
    rig.receive(beat, FAR)
    assert rig.verdicts(beat) == [Verdict.UNDELIVERED, Verdict.LATE]
    assert rig.settled(beat)[-1].upgrades is Verdict.UNDELIVERED
    assert rig.lives(beat) == [Live.EXPECTED, Live.OVERDUE, Live.MISSED], "the live state is final"
    first, second = rig.records(beat)
    assert [one.verdict for one in first.settled] == [Verdict.DELIVERED, Verdict.UNDELIVERED]
    assert [one.verdict for one in second.settled] == [Verdict.DELIVERED, Verdict.LATE]


def test_a_late_arrival_that_is_observed_before_the_deadline_was_handled_is_missed_once():
    rig = Rig()
    beat = rig.send()
    rig.until(4)
    rig.now = DEADLINE + 0.1
    rig.receive(beat, FAR)
    rig.until(30)
    assert rig.lives(beat) == [Live.EXPECTED, Live.OVERDUE, Live.MISSED]
    assert rig.verdicts(beat) == [Verdict.LATE]


# --- restart ------------------------------------------------------------------------------------------------


def resumed(rig: Rig, due_at: float, sender: CanaryName = SENDER) -> Heartbeat:
    beat = Heartbeat(HeartbeatId(f"old.{sender}.9"), sender, "us-east", 9, due_at, due_at)
    rig.observe(Resumed(beat, rig.now))
    return beat


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_missing_heartbeat_of_an_earlier_run_is_void_until_it_arrives_and_has_no_outcome(is_stored):
    rig = Rig(store=is_stored, replay=is_stored)
    beat = resumed(rig, due_at=-60)
    rig.until(1)
    assert rig.verdicts(beat) == [Verdict.VOID]
    assert_golden("judge", "verdict: resumed", rig.settled(beat)[0].reason)
    assert rig.lives(beat) == []
    rig.receive(beat, FAR)
    assert rig.verdicts(beat) == [Verdict.VOID, Verdict.LATE]


def test_a_heartbeat_of_an_earlier_run_causes_no_trials():
    rig = Rig(store=False, replay=False, outsiders=(OUTSIDER,))
    beat = resumed(rig, due_at=-1)
    for _ in range(2):
        rig.receive(beat, FAR, OUTSIDER, intact=False)
    rig.until(60)
    assert {one.aspect for one in rig.findings if isinstance(one, Trial)} == {Aspect.SESSION}
    assert rig.records(beat)[-1].leaks == (OUTSIDER,)


def test_after_a_quick_restart_an_arrival_is_in_time_and_the_audit_window_is_kept():
    rig = Rig(store=False, replay=False)
    beat = resumed(rig, due_at=-1)
    rig.receive(beat, SENDER)
    rig.until(PATIENCE - 1.01)
    assert rig.verdicts(beat, FAR) == []
    rig.until(60)
    assert rig.verdicts(beat, SENDER) == [Verdict.DELIVERED]
    assert rig.verdicts(beat, FAR) == [Verdict.LOST]


def test_a_heartbeat_of_a_sender_that_is_no_longer_planned_is_closed_at_once():
    rig = Rig()
    beat = resumed(rig, due_at=-60, sender=CanaryName("gone"))
    assert len(rig.records(beat)) == 1
    assert rig.ledger.unsettled == 0
    rig.until(60)
    assert rig.questions() == []


# --- sessions -------------------------------------------------------------------------------------------


def test_each_period_reports_a_trial_of_every_session():
    rig = Rig(outsiders=(OUTSIDER,))
    rig.until(0.5)
    rig.detach(FAR)
    beat = rig.send()
    rig.until(2)
    tried = [(one.route.sender, one.at, one.failed) for one in rig.trials(Aspect.SESSION)]
    assert tried == [
        (FAR, 1, Kind.DETACHED),
        (SENDER, 1, None),
        (OUTSIDER, 1, None),
        (SENDER, 2, None),
        (OUTSIDER, 2, None),
    ]
    assert rig.lives(beat) == [Live.EXPECTED, Live.EXCUSED]


# --- limits -------------------------------------------------------------------------------------------------


def test_skipped_slots_and_facts_about_unknown_heartbeats_are_ignored():
    rig = Rig()
    before = len(rig.findings)
    stranger = HeartbeatId("x.y.1")
    rig.observe(Skipped(SENDER, 1, 0, 0, "no session", Excuse.NO_SESSION))
    rig.observe(Received(stranger, FAR, 0, Stamp.USER, True))
    rig.observe(Acked(stranger, 0, "node-1", "good-1"))
    assert rig.findings[before:] == []
    rig.receive(rig.send(), AFAR)
    assert {type(one) for one in rig.findings[before:]} == {Outcome, Trial}
    assert rig.failed(Aspect.SEND) == [None]


def test_a_heartbeat_from_a_sender_without_a_route_is_an_assertion_error():
    rig = Rig()
    beat = Heartbeat(HeartbeatId("e.two.0"), FAR, "us-east", 0, 0, 0)
    with pytest.raises(AssertionError, match="two sends and has no receiver"):
        rig.observe(Sent(beat, 0))


def test_a_second_copy_that_is_observed_together_with_the_first_leaves_the_record_complete():
    rig = Rig(receivers=(FAR,))
    receipt = Received(rig.send().id, FAR, 0.05, Stamp.KERNEL, intact=True)
    findings = flat(rig.ledger.observe_all((receipt, receipt)))
    assert [len(one.settled) for one in findings if isinstance(one, Closed)] == [1, 1]


def test_a_fault_of_a_settled_heartbeat_is_reported_once():
    rig = Rig()
    beat = rig.send()
    receipt = Received(beat.id, FAR, 0.05, Stamp.KERNEL, intact=True)
    rig.receive(beat, SENDER)
    findings = flat(rig.ledger.observe_all((receipt, receipt)))
    assert [one.failed for one in findings if isinstance(one, Trial) and one.failed] == [Kind.DUPLICATED]
    assert not [one for one in rig.ledger.observe(receipt) if isinstance(one, Trial)]


def test_a_settled_heartbeat_is_restored_from_its_record(monkeypatch):
    def findings() -> list[Finding]:
        rig = Rig()
        beat = rig.send()
        rig.receive(beat, SENDER, FAR)
        rig.until(5)
        rig.receive(beat, FAR, OUTSIDER)
        assert len(rig.records(beat)) == 3
        return rig.findings

    restored = findings()
    monkeypatch.setattr(
        entry_table, "compact_replacement", lambda _: None
    )  # the ledger keeps the heartbeat as it is
    assert restored == findings()


def test_a_second_arrival_is_no_duplicate_while_the_agent_is_overloaded():
    rig = Rig()
    beat = rig.send()
    rig.receive(beat, SENDER, FAR)
    rig.stall(1.0, cause=StallCause.OVERLOAD)
    for at, found in ((11.0, set()), (11.1, {Flag.DUPLICATED})):
        rig.until(at)
        rig.receive(beat, FAR)
        assert flags(rig, beat) == found


def test_closed_heartbeats_are_kept_up_to_a_limit(monkeypatch):
    monkeypatch.setattr("canary.judge.ledger.ledger.REMEMBERED_MAX", 20)
    rig = Rig(receivers=(FAR,))
    first, *_ = beats = [rig.send() for _ in range(21)]
    for beat in beats:
        rig.receive(beat, FAR)
    rig.until(AUDIT_AFTER_S + ANSWER_S)  # the samples are looked up
    assert rig.ledger.unsettled == 0
    told = len(rig.findings)
    rig.receive(first, FAR)
    assert len(rig.findings) == told
    rig.receive(beats[1], FAR)
    assert flags(rig, beats[1]) == {Flag.DUPLICATED}


@pytest.mark.parametrize(("age_s", "found"), [(-60, {Flag.DUPLICATED}), (60, set())])
def test_closed_heartbeats_are_kept_for_an_hour(age_s, found):
    rig = Rig(receivers=(FAR,))
    beats = []
    for at in (0, entry_table.FINISHED_KEPT_S + age_s):
        rig.until(at)
        beats.append(rig.send())
        rig.receive(beats[-1], FAR)
        rig.until(at + AUDIT_AFTER_S + ANSWER_S)
    rig.receive(beats[0], FAR)
    assert flags(rig, beats[0]) == found


def test_heartbeats_are_settled_even_if_the_shard_never_answers():
    rig = Rig(store=None, replay=None)
    for second in range(5):
        rig.until(second)
        rig.send(answered=False)
    rig.until(5 + PATIENCE + LAST_ANSWER_S)
    assert rig.ledger.unsettled == 0
    told = len(rig.findings)
    rig.until(120)
    assert {one.aspect for one in rig.findings[told:] if isinstance(one, Trial)} == {Aspect.SESSION}
    assert all(isinstance(one, Trial) for one in rig.findings[told:])


def test_a_ledger_without_facts_has_no_deadline():
    assert Ledger([canary(SENDER, True)], [], TIMES, SESSION_DOWN_S).next_deadline() is None
