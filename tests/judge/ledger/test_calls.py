"""Which renewals and reads become trials."""

import pytest

from canary.events import Aspect, Attached, Canary, CanaryName, Detached, Kind, Oracle, Stalled, Trial, Tried
from canary.judge.ledger.calls import CallJudge
from canary.judge.ledger.sessions import Presence

ONE, TWO = CanaryName("one"), CanaryName("two")
"""The first is connected to a named node, the second to a load balancer."""


class Rig:
    def __init__(self) -> None:
        self.presences = {
            name: Presence.of(Canary(name, "eu", "chat", "http://chat", True, node=node))
            for name, node in ((ONE, "n1"), (TWO, ""))
        }
        for name, presence in self.presences.items():
            presence.attach(Attached(name, 0.0, "n1", "b1", name))
        self.calls = CallJudge(self.presences, down_s=10.0)

    def read(self, at: float, error: str = "HTTP 503", canary: CanaryName = ONE, **more) -> list[Trial]:
        return self.calls.observe(
            Tried(canary, Aspect.READ, at - 0.1, at, error, **{"oracle": Oracle.STORED} | more)
        )

    def live_until(self, now: float) -> list[Trial]:
        for presence in self.presences.values():
            presence.alive_at = now
        return self.calls.advance(now)


@pytest.mark.parametrize(
    ("aspect", "kind", "held_s"),
    [(Aspect.READ, Kind.UNREADABLE, 10), (Aspect.CONNECT, Kind.UNCONNECTABLE, 30)],
)
def test_a_failure_counts_once_its_session_has_outlasted_it(aspect, kind, held_s):
    rig = Rig()
    assert rig.calls.observe(Tried(ONE, aspect, 4.0, 5.0, "refused")) == []
    assert rig.live_until(4.9 + held_s) == []
    (trial,) = rig.live_until(5.0 + held_s)
    assert (trial.failed, trial.reason, trial.due_at, trial.at) == (kind, "refused", 5.0, 5.0 + held_s)


def test_a_success_counts_at_once_unless_an_earlier_failure_is_held():
    rig = Rig()
    assert [trial.failed for trial in rig.read(1.0, "")] == [None]
    assert rig.read(2.0) == rig.read(3.0, "") == []
    assert [(trial.due_at, trial.failed) for trial in rig.live_until(12.0)] == [
        (2.0, Kind.UNREADABLE),
        (3.0, None),
    ]


@pytest.mark.parametrize(
    ("fact", "counts"),
    [
        (Detached(ONE, 14.0, "restart"), False),
        (Detached(TWO, 14.0, "restart"), True),
        (Stalled(7.0, 2.0), False),
        (Stalled(14.0, 2.0), True),
    ],
)
def test_the_end_of_the_session_or_a_stall_during_the_call_excuses_a_failure(fact, counts):
    rig = Rig()
    rig.read(5.0)
    rig.calls.excuse(fact)
    assert len(rig.live_until(15.0)) == counts


def test_a_failure_is_no_trial_if_it_is_excused_never_permitted_or_on_a_silent_session():
    rig = Rig()
    rig.read(1.0, excused=True)
    rig.read(2.0, remedy="permit it")
    rig.calls.excuse(Stalled(3.95, 0.0))
    rig.read(4.0)
    assert rig.live_until(14.0) == []
    rig.read(15.0)
    assert rig.calls.advance(30.0) == []


def test_the_failures_of_a_shard_in_the_first_ten_seconds_of_a_burst_count_once():
    rig = Rig()
    for number, at in enumerate([1.0, 2.0, 10.0, 12.0, 13.0, 40.0, 41.0]):
        rig.read(at, canary=(ONE, TWO)[number % 2])
    assert [trial.due_at for trial in rig.live_until(60.0)] == [1.0, 12.0, 13.0, 40.0]


def test_a_call_through_a_load_balancer_is_not_labelled_with_the_node_of_the_session():
    rig = Rig()
    ends = [trial.labels.receiver for canary in (ONE, TWO) for trial in rig.read(1.0, "", canary)]
    assert [(end.node, end.build) for end in ends] == [("n1", "b1"), ("unknown", "unknown")]


def test_a_replay_is_no_success_while_the_history_fails():
    rig = Rig()
    rig.read(1.0)
    rig.live_until(11.0)
    assert rig.read(12.0, "", oracle=Oracle.REPLAYED) == []
    assert len(rig.read(13.0, "") + rig.read(14.0, "", oracle=Oracle.REPLAYED)) == 2
