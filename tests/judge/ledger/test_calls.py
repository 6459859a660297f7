"""Which renewals and reads become trials."""

import pytest

from canary.drivers.codes import http_code
from canary.events import (
    UNKNOWN,
    Aspect,
    Attached,
    Canary,
    CanaryName,
    Detached,
    Kind,
    Oracle,
    Stalled,
    Trial,
    Tried,
)
from canary.judge.ledger.calls import CallJudge
from canary.judge.ledger.presence import Presence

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


def connect(rig: Rig, at: float, node: str, error: str = "", status: int = 0) -> list[Trial]:
    """Try a new session through the load balancer, and return the failed trials that are certain by then."""
    code = http_code(status) if status else None
    rig.calls.observe(Tried(TWO, Aspect.CONNECT, at - 0.1, at, error, code=code, node=node))
    return [trial for trial in rig.live_until(at + 0.1) if trial.failed]


@pytest.mark.parametrize(("node", "status"), [("n4", 0), ("n4", 503), ("n1", 502)])
def test_all_refusals_of_a_named_node_count_once_no_drain_explains_them(node, status):
    rig, counted_at = Rig(), 17
    early = [trial for at in range(1, counted_at, 2) for trial in connect(rig, at, node, "refused", status)]
    trials = early + connect(rig, counted_at, node, "refused", status)
    assert len(early) <= 1
    assert [(one.due_at, one.labels.receiver.node) for one in trials] == [
        (at, node) for at in range(1, counted_at + 1, 2)
    ]


@pytest.mark.parametrize(
    ("accepting", "named"), [(["n2"] * 8, "n1"), (["n2"] * 3, UNKNOWN), (["n1", "n2"] * 4, UNKNOWN)]
)
@pytest.mark.parametrize(("word", "status"), [("<NOSRV>", 503), ("upstream-group", 502)])
def test_an_unanswered_attempt_belongs_to_the_node_that_no_connection_reaches(word, status, accepting, named):
    rig = Rig()
    connect(rig, 1.0, word, "no node", status)
    for at, node in enumerate(accepting, 2):
        connect(rig, at, node)
    assert [one.labels.receiver.node for one in rig.live_until(40.0) if one.failed] == [named]


def test_an_unanswered_attempt_has_no_node_once_no_other_node_accepts_connections():
    rig = Rig()
    connect(rig, 1.0, UNKNOWN, "timeout")
    for at in range(2, 12):
        connect(rig, at, "n2")
    connect(rig, 20.0, UNKNOWN, "timeout")
    assert [one.labels.receiver.node for one in rig.live_until(60.0) if one.failed] == ["n1", UNKNOWN]


def test_a_failure_without_a_node_does_not_delay_the_refusals_of_a_named_one():
    rig = Rig()
    assert connect(rig, 1.0, UNKNOWN, "reset") == connect(rig, 2.0, "n4", "refused") == []
    assert [one.due_at for one in connect(rig, 18.0, "n4", "refused")] == [2.0, 18.0]


@pytest.mark.parametrize(("accepting", "persistent_at"), [("n2", [61, 81]), ("n4", [])])
def test_the_fourth_failure_in_a_row_at_one_node_is_persistent(accepting, persistent_at):
    rig, trials = Rig(), []
    for at in range(1, 100, 20):
        trials += connect(rig, at, "n4", "refused") + connect(rig, at + 1, accepting)
    assert [one.due_at for one in trials if one.is_persistent] == persistent_at


@pytest.mark.parametrize(("session_ends", "first_counted_at"), [(False, 33), (True, 43)])
def test_failures_that_outlast_any_drain_count_without_a_further_wait(session_ends, first_counted_at):
    rig, counted_at = Rig(), []
    for at in range(1, 50, 2):
        if session_ends and at == 25:
            rig.calls.excuse(Detached(ONE, at, "going away"))
        counted_at += [at for trial in connect(rig, at, UNKNOWN, "refused") if trial.due_at > 11]
    assert counted_at[0] == first_counted_at


@pytest.mark.parametrize("node", ["n4", UNKNOWN])
def test_the_next_run_continues_the_failures_that_have_waited(node):
    stored, first, second, third = {}, Rig(), Rig(), Rig()
    first.calls.resume(stored, wall_offset_s=0.0)
    assert [trial for at in range(1, 5) for trial in connect(first, at, node, "refused")] == []
    second.calls.resume(stored, wall_offset_s=900.0)
    assert second.calls.is_undecided("chat")
    assert [trial.is_persistent for trial in connect(second, 1.0, node, "refused")] == [True]
    third.calls.resume(stored, wall_offset_s=1800.0)
    connect(third, 1.0, "n2")
    assert stored == {}


def test_the_session_of_an_outsider_does_not_end_the_refusals_of_a_node():
    rig, outsider = Rig(), Canary(CanaryName("outsider"), "eu", "chat", "http://chat", False, member=False)
    rig.presences[outsider.name] = Presence.of(outsider)
    connect(rig, 1.0, "n4", "refused")
    rig.calls.observe(Tried(outsider.name, Aspect.CONNECT, 8.0, 8.1, node="n4"))
    assert len(connect(rig, 18.0, "n4", "refused")) == 2
