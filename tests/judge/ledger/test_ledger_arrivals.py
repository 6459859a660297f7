"""Duplicate, corrupted, reordered and leaked heartbeats are flagged and reported as failed trials."""

import pytest

from canary.events import (
    Alive,
    Aspect,
    End,
    Flag,
    Heartbeat,
    HeartbeatId,
    Kind,
    Refused,
    Resumed,
    Route,
    Shape,
    Verdict,
)
from tests.judge.ledger_rig import DEADLINE, FAR, OUTSIDER, SENDER, Rig, flags

# --- flags --------------------------------------------------------------------------------------------------


def test_a_duplicate_is_flagged_once_and_does_not_change_the_verdict():
    rig = Rig(receivers=(FAR,))
    beat = rig.send()
    for _ in range(3):
        rig.receive(beat, FAR)
    assert flags(rig, beat) == {Flag.DUPLICATED}
    assert rig.verdicts(beat) == [Verdict.DELIVERED, Verdict.DELIVERED]
    assert rig.settled(beat)[-1].upgrades is Verdict.DELIVERED
    assert len(rig.records(beat)) == 2
    assert rig.records(beat)[-1].settled[0].flags == {Flag.DUPLICATED}


def test_a_corrupted_heartbeat_is_flagged_even_if_only_its_second_copy_is_corrupted():
    rig = Rig()
    first, second = rig.send(), rig.send()
    rig.receive(first, FAR, intact=False)
    rig.receive(second, FAR)
    rig.receive(second, FAR, intact=False)
    assert flags(rig, first) == {Flag.CORRUPTED}
    assert flags(rig, second) == {Flag.DUPLICATED, Flag.CORRUPTED}


def test_a_reordered_heartbeat_is_flagged_only_on_the_route_where_it_was_overtaken():
    rig = Rig()
    first = rig.send()
    rig.until(1)
    second = rig.send()
    rig.receive(second, FAR)
    rig.receive(first, SENDER, FAR)
    rig.receive(second, SENDER)
    assert flags(rig, first) == {Flag.REORDERED}
    assert flags(rig, second) == frozenset()
    assert rig.settled(first, SENDER)[-1].flags == frozenset()


def test_a_heartbeat_that_was_kept_for_a_detached_receiver_is_not_reordered():
    rig = Rig()
    rig.detach(FAR)
    first = rig.send()
    rig.until(1)
    rig.attach(FAR, "node-2")
    second = rig.send()
    rig.receive(second, FAR)
    rig.receive(first, FAR)
    assert flags(rig, first) == frozenset()
    assert rig.failed(Aspect.ARRIVAL) == []


def test_two_heartbeats_under_way_at_the_same_time_may_arrive_in_any_order():
    rig = Rig()
    first = rig.send(answered=False)
    rig.until(1)
    second = rig.send()
    rig.receive(second, FAR)
    rig.ack(first)
    rig.receive(first, FAR)
    assert flags(rig, first) == frozenset()


def test_a_sequence_that_restarts_with_the_agent_is_no_reordering():
    rig = Rig()
    left = Heartbeat(HeartbeatId("old.one.900"), SENDER, "us-east", 900, due_at=-1, due_wall=-1)
    rig.observe(Resumed(left, 0))
    rig.receive(left, FAR)
    beat = rig.send()
    rig.receive(beat, FAR)
    assert flags(rig, beat) == frozenset()


# --- trials of arrivals -------------------------------------------------------------------------------------


def test_each_flag_is_one_failed_trial_on_its_route():
    rig = Rig()
    beat = rig.send()
    rig.until(1)
    rig.receive(rig.send(), FAR)
    for _ in range(3):
        rig.receive(beat, FAR, intact=False)
    assert rig.failed(Aspect.ARRIVAL) == [Kind.CORRUPTED, Kind.REORDERED, Kind.DUPLICATED]
    assert {one.route for one in rig.trials(Aspect.ARRIVAL)} == {Route(SENDER, FAR)}
    assert {one.heartbeat for one in rig.trials(Aspect.ARRIVAL)} == {beat.id}


@pytest.mark.parametrize(("copies", "kind"), [(1, Kind.CORRUPTED), (2, Kind.DUPLICATED)])
def test_a_flag_from_before_the_answer_is_reported_with_the_accepting_node(copies, kind):
    rig = Rig()
    beat = rig.send(answered=False)
    rig.receive(beat, *[FAR] * copies, intact=kind is not Kind.CORRUPTED)
    assert rig.trials(Aspect.ARRIVAL) == []
    rig.ack(beat, node="node-3")
    assert [(one.failed, one.labels.sender.node) for one in rig.trials(Aspect.ARRIVAL)] == [(kind, "node-3")]


def test_a_flag_without_an_answer_is_reported_at_the_deadline():
    rig = Rig()
    rig.receive(rig.send(answered=False), FAR, intact=False)
    rig.until(DEADLINE)
    assert rig.failed(Aspect.ARRIVAL) == [Kind.CORRUPTED]


def test_a_heartbeat_is_reordered_only_by_one_of_the_same_channel():
    rig = Rig()
    first, second = (rig.send(shape=Shape(channel)) for channel in ("canary:a", "canary:b"))
    rig.until(1)
    rig.receive(rig.send(shape=Shape("canary:b")), FAR)
    rig.receive(first, FAR)
    assert rig.trials(Aspect.ARRIVAL) == []
    rig.receive(second, FAR)
    assert rig.failed(Aspect.ARRIVAL) == [Kind.REORDERED]


# --- leaks --------------------------------------------------------------------------------------------------


def test_a_heartbeat_that_arrives_at_an_outsider_is_a_leak():
    rig = Rig(outsiders=(OUTSIDER,))
    beat = rig.send()
    for _ in range(2):
        rig.receive(beat, OUTSIDER)
    rig.receive(beat, SENDER, FAR)
    [trial] = rig.trials(Aspect.LEAK)
    assert (trial.failed, trial.route) == (Kind.MISDELIVERED, Route(SENDER, OUTSIDER))
    assert trial.labels.receiver == End("us-east", "node-3", "good-1", OUTSIDER)
    assert trial.labels.sender == End("us-east", "node-1", "good-1", SENDER)
    [record] = rig.records(beat)
    assert record.leaks == (OUTSIDER,)
    assert rig.settled(beat, OUTSIDER) == []


def test_a_closed_heartbeat_without_a_leak_is_a_good_trial():
    rig = Rig(outsiders=(OUTSIDER,))
    beat = rig.send()
    rig.receive(beat, SENDER)
    assert rig.trials(Aspect.LEAK) == []
    rig.receive(beat, FAR)
    assert rig.failed(Aspect.LEAK) == [None]
    rig.until(60)
    assert rig.failed(Aspect.LEAK) == [None]


def test_there_is_no_leak_trial_for_a_detached_outsider_or_a_refused_heartbeat():
    rig = Rig(outsiders=(OUTSIDER,))
    rig.observe(Refused(rig.send(answered=False).id, 0, "429"))
    rig.detach(OUTSIDER)
    rig.receive(rig.send(), SENDER, FAR)
    assert rig.trials(Aspect.LEAK) == []


def test_a_leak_after_the_record_is_written_causes_a_new_record():
    rig = Rig(outsiders=(OUTSIDER,))
    beat = rig.send()
    rig.receive(beat, SENDER, FAR, OUTSIDER)
    assert rig.failed(Aspect.LEAK) == [None, Kind.MISDELIVERED]
    assert [record.leaks for record in rig.records(beat)] == [(), (OUTSIDER,)]


def test_a_leak_before_the_answer_is_reported_with_the_accepting_node():
    rig = Rig(outsiders=(OUTSIDER,))
    beat = rig.send(answered=False)
    rig.receive(beat, OUTSIDER)
    assert rig.trials(Aspect.LEAK) == []
    rig.ack(beat, node="node-2")
    assert [one.labels.sender.node for one in rig.trials(Aspect.LEAK)] == ["node-2"]


@pytest.mark.parametrize("arrives", [True, False])
def test_a_heartbeat_counts_at_the_node_of_the_first_poll_that_had_to_deliver_it(arrives):
    rig = Rig(receivers=(FAR,))
    beat = rig.send()
    for node in ("deaf", "unknown", "healthy"):
        rig.observe(Alive(FAR, rig.now, node))
    if arrives:
        rig.receive(beat, FAR)
    rig.until(4 * DEADLINE)
    assert rig.settled(beat)[-1].labels.receiver.node == "deaf"
