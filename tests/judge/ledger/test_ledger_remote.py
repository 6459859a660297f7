"""Heartbeats of another agent get the verdicts that the agent itself would give, although they become known
only after they were sent.
"""

import pytest

from canary.events import Aspect, Flag, Heartbeat, HeartbeatId, Kind, Live, Route, SentElsewhere, Verdict
from canary.judge.batches import flat
from canary.judge.ledger import Ledger
from tests.judge.ledger_rig import AFAR, FAR, NODES, SENDER, SESSION_DOWN_S, TIMES, Rig, canary


class RemoteRig(Rig):
    """An agent with two receivers, which have had a session for 90 s at the time 0.

    The sender runs in another agent.
    """

    def __post_init__(self) -> None:
        self.now, self.receivers = -90.0, (FAR, AFAR)
        routes = [Route(SENDER, FAR), Route(SENDER, AFAR)]
        receivers, senders = [canary(FAR), canary(AFAR)], [canary(SENDER, sends=True)]
        self.ledger = Ledger(receivers, routes, TIMES, SESSION_DOWN_S, {}, senders, copying=self.copying)
        for name in self.receivers:
            self.attach(name, NODES[name])
        self.until(-1.0)

    def expect(self, seq: int = 0, at: float = 0.1, sent_at: float = 0.0, error_s: float = 0.0) -> Heartbeat:
        """Report at the time `at` that the shard has accepted the heartbeat that was due at the time
        `seq`.
        """
        self.until(at)
        heartbeat = Heartbeat(HeartbeatId(f"e.{SENDER}.{seq}"), SENDER, "us-east", seq, seq, seq)
        self.take(flat(self.ledger.expect_remote(SentElsewhere(heartbeat, at, sent_at, error_s))))
        self.ack(heartbeat, build="good-2")
        return heartbeat

    def final_verdicts(self, heartbeat: Heartbeat) -> tuple[Verdict, ...]:
        self.until(30)
        return tuple(self.verdicts(heartbeat, receiver)[-1] for receiver in self.receivers)


def test_a_heartbeat_that_arrives_at_one_receiver_counts_as_missing_at_the_other():
    rig = RemoteRig()
    heartbeat = rig.expect()
    rig.receive(heartbeat, FAR)
    assert rig.final_verdicts(heartbeat) == (Verdict.DELIVERED, Verdict.UNDELIVERED)
    assert rig.lives(heartbeat, AFAR) == [Live.EXPECTED, Live.OVERDUE, Live.MISSED]
    overdue = rig.outcomes(heartbeat, AFAR)[1]
    assert overdue.at == TIMES.pause_allowance_s
    assert (overdue.labels.sender.node, overdue.labels.sender.build) == ("node-1", "good-2")


def test_a_heartbeat_of_another_agent_is_recorded_as_such_and_has_no_trial_of_the_send():
    rig = RemoteRig()
    heartbeat = rig.expect(error_s=0.02)
    rig.receive(heartbeat, FAR, AFAR)
    rig.until(30)
    record = rig.records(heartbeat)[-1]
    assert (record.remote, record.latency_error_s, record.answer) == (True, 0.02, "accepted")
    assert rig.trials(Aspect.SEND) == []


@pytest.mark.parametrize(("is_reported", "verdict"), [(True, Verdict.LOST), (False, Verdict.UNDELIVERED)])
def test_a_copy_is_lost_only_if_its_sender_has_reported_that_the_shard_accepted_it(is_reported, verdict):
    rig = RemoteRig(store=False, replay=False, copying=("us-east",))
    heartbeat = rig.expect()
    rig.receive(heartbeat, FAR)
    rig.until(1.1)
    if is_reported:
        rig.ledger.date_acceptance(heartbeat.id, 0.05)
    assert rig.final_verdicts(heartbeat) == (Verdict.DELIVERED, verdict)
    assert any(trial.failed for trial in rig.trials(Aspect.LOOK)) == is_reported


def test_the_sender_needs_no_session_in_this_agent():
    trials = RemoteRig().trials(Aspect.SESSION)
    assert {(one.route.receiver, one.failed) for one in trials} == {(FAR, None), (AFAR, None)}


@pytest.mark.parametrize(("was_away", "verdict"), [(True, Verdict.DETACHED), (False, Verdict.UNDELIVERED)])
def test_a_session_that_began_after_the_send_is_an_excuse_unless_it_replaced_another(was_away, verdict):
    rig = RemoteRig()
    if was_away:
        rig.detach(AFAR)
    rig.until(0.5)
    rig.attach(AFAR, NODES[AFAR])
    assert rig.final_verdicts(rig.expect(at=1.6)) == (Verdict.UNDELIVERED, verdict)


def test_a_stall_of_this_agent_before_the_heartbeat_was_known_excuses_all_receivers():
    rig = RemoteRig()
    rig.until(0.0)
    rig.stall(1.0)
    assert rig.final_verdicts(rig.expect(at=1.6)) == (Verdict.VOID, Verdict.VOID)


@pytest.mark.parametrize(("sent_at", "verdict"), [(0.0, Verdict.LATE), (0.2, Verdict.DELIVERED)])
def test_a_heartbeat_is_late_only_beyond_the_error_of_the_clocks(sent_at: float, verdict: Verdict):
    """`sent_at` is the latest time at which it can have been sent."""
    rig = RemoteRig()
    heartbeat = rig.expect(sent_at=sent_at, error_s=sent_at)
    rig.until(TIMES.deadline_s + 0.1)
    rig.receive(heartbeat, FAR)
    assert rig.final_verdicts(heartbeat)[0] is verdict


@pytest.mark.parametrize("is_reported", [True, False])
def test_an_overtaken_heartbeat_is_reordered_only_if_it_was_accepted_before_the_next_was_sent(
    is_reported: bool,
):
    rig = RemoteRig()
    first, second = rig.expect(0, at=1.1), rig.expect(1, at=1.1, sent_at=1.0)
    if is_reported:
        rig.ledger.date_acceptance(first.id, 0.05)
    rig.receive(second, FAR)
    rig.until(1.2)
    rig.receive(first, FAR)
    assert [one.flags for one in rig.settled(first)] == [frozenset({Flag.REORDERED} if is_reported else ())]
    assert rig.failed(Aspect.ARRIVAL) == [Kind.REORDERED] * is_reported
