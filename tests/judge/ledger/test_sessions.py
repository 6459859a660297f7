"""Each period reports a trial of every session, except where a stall of the agent may have spoilt it."""

from dataclasses import dataclass, field

import pytest

from canary.events import (
    Aspect,
    Attached,
    Canary,
    CanaryName,
    Detached,
    End,
    Kind,
    Labels,
    Route,
    Stalled,
    Trial,
)
from canary.judge.ledger.sessions import AFTERMATH_S, Sessions

NEAR, FAR = CanaryName("near"), CanaryName("far")
DOWN_S = 10.0


@dataclass
class Rig:
    """The sessions of two canaries, with a period of one second.

    Only the near canary has a session from the start.
    """

    now: float = 0.0
    far_node: str = ""
    tried: list[Trial] = field(default_factory=list)

    def __post_init__(self) -> None:
        canaries = [
            Canary(name, "us-east", "s", f"http://{name}", sends=False, node=node)
            for name, node in ((NEAR, ""), (FAR, self.far_node))
        ]
        self.sessions = Sessions(canaries, period_s=1.0, down_s=DOWN_S)
        self.attach(NEAR)

    def attach(self, name: CanaryName, node: str = "node-1") -> None:
        self.sessions.observe(Attached(name, self.now, node, "good-1", "c"))

    def detach(
        self, name: CanaryName, reason: str = "the node went away", violation: bool = False, bug: bool = False
    ) -> None:
        self.sessions.observe(Detached(name, self.now, reason, violation, bug))

    def stall(self, lasted_s: float) -> None:
        self.now += lasted_s
        self.sessions.observe(Stalled(self.now, lasted_s))
        self.tried += self.sessions.advance(self.now)

    def until(self, at: float) -> None:
        while self.sessions.period_ends_at <= at:
            self.tried += self.sessions.advance(self.sessions.period_ends_at)
        self.now = at

    def of(self, name: CanaryName = NEAR) -> list[tuple[float, Kind | None]]:
        return [(one.at, one.failed) for one in self.tried if one.route == Route(name, name)]

    def failed(self, name: CanaryName = NEAR) -> list[Trial]:
        return [one for one in self.tried if one.failed and one.route == Route(name, name)]


def test_each_period_reports_one_trial_of_a_session_at_its_node():
    rig = Rig()
    rig.until(3)
    end = End("us-east", "node-1", "good-1", NEAR)
    labels = Labels("s", end, end)
    assert rig.tried == [Trial(Aspect.SESSION, None, Route(NEAR, NEAR), at, at, labels) for at in (1, 2, 3)]


def test_no_period_begins_before_the_first_fact_about_a_session():
    sessions = Sessions([Canary(NEAR, "us-east", "s", "http://near", sends=False)], 1.0, DOWN_S)
    assert sessions.period_ends_at == float("inf")


def test_a_session_that_ends_fails_once_if_the_canary_is_back_soon():
    rig = Rig()
    rig.until(0.5)
    rig.detach(NEAR)
    rig.until(10)
    rig.attach(NEAR, "node-2")
    rig.until(12)
    assert rig.of() == [(1, Kind.DETACHED), (11, None), (12, None)]
    [failed] = rig.failed()
    assert (failed.reason, failed.violation) == ("the node went away", False)
    assert failed.labels.sender == failed.labels.receiver == End("us-east", "node-1", "good-1", NEAR)


def test_a_session_that_ends_fails_even_if_a_new_one_begins_in_the_same_period():
    rig = Rig()
    rig.until(0.5)
    rig.detach(NEAR)
    rig.attach(NEAR)
    rig.until(2)
    assert rig.of() == [(1, Kind.DETACHED), (2, None)]


def test_a_session_that_is_replaced_by_a_new_one_has_not_failed():
    rig = Rig()
    rig.until(0.5)
    rig.attach(NEAR, "node-2")
    rig.until(2)
    assert rig.of() == [(1, None), (2, None)]


def test_a_canary_without_a_session_for_too_long_fails_in_every_period():
    rig = Rig()
    rig.until(0.5)
    rig.detach(NEAR)
    rig.until(10.6)
    rig.detach(NEAR, "connection refused")
    rig.until(12)
    rig.attach(NEAR)
    rig.until(13)
    assert rig.of() == [(1, Kind.DETACHED), (11, Kind.DETACHED), (12, Kind.DETACHED), (13, None)]
    assert [one.reason for one in rig.failed()] == ["the node went away", *["connection refused"] * 2]


@pytest.mark.parametrize(("configured", "node"), [("", "unknown"), ("us-east-2", "us-east-2")])
def test_a_canary_that_never_had_a_session_is_down_at_its_configured_node_or_an_unknown_one(configured, node):
    rig = Rig(far_node=configured)
    rig.until(DOWN_S)
    assert rig.of(FAR) == []
    rig.detach(FAR, "connection refused")
    rig.until(DOWN_S + 1)
    [trial] = rig.failed(FAR)
    assert trial.labels.sender == trial.labels.receiver == End("us-east", node, "unknown", FAR)
    assert trial.reason == "connection refused"


@pytest.mark.parametrize(
    ("nodes", "down", "first_at"),
    [("12", (NEAR, FAR), 6), ("12", (NEAR,), 11), ("11", (NEAR, FAR), 11)],
    ids=["all of two nodes", "one of two nodes", "the only node"],
)
def test_nodes_that_are_all_down_together_fail_after_half_the_time(nodes, down, first_at):
    canaries = [
        Canary(name, "us-east", "s", f"http://{name}", sends=False, node=node)
        for name, node in zip((NEAR, FAR), nodes, strict=True)
    ]
    sessions = Sessions(canaries, period_s=1.0, down_s=DOWN_S)
    for canary in canaries:
        sessions.observe(Attached(canary.name, 0.0, canary.node, "good-1", "c"))
    for name in down:
        sessions.observe(Detached(name, 0.5, "connection refused"))
    sessions.advance(1.0)  # the end of a session fails its own period
    failed = [trial for at in range(2, 13) for trial in sessions.advance(at) if trial.failed]
    assert [trial.route.receiver for trial in failed if trial.at <= first_at] == [*down]
    assert failed[0].at == first_at


def test_a_protocol_violation_takes_precedence_over_an_ordinary_end():
    rig = Rig()
    rig.attach(FAR)
    rig.detach(NEAR, "closed with 1000", violation=True)
    rig.detach(NEAR, "connection refused")
    rig.detach(FAR)
    rig.detach(FAR, "no hello", violation=True)
    rig.detach(FAR, "no pong", violation=True)
    rig.until(2)
    assert [(one.reason, one.violation) for one in rig.tried if one.failed] == [
        ("closed with 1000", True),
        ("no hello", True),
    ]


def test_a_protocol_violation_counts_even_if_no_session_was_open():
    rig = Rig()
    rig.detach(FAR, "no hello", violation=True)
    rig.until(2)
    assert rig.of(FAR) == [(1, Kind.DETACHED)]


def test_a_session_that_ends_during_a_stall_or_soon_after_is_not_judged():
    rig = Rig()
    rig.until(0.5)
    rig.detach(NEAR)
    rig.attach(NEAR)
    rig.stall(3)
    rig.until(5)
    rig.detach(NEAR)
    rig.attach(NEAR)
    rig.until(7)
    assert rig.of() == []
    rig.until(3.5 + AFTERMATH_S + 0.01)
    rig.detach(NEAR)
    rig.until(14)
    assert rig.of() == [(14, Kind.DETACHED)]


def test_a_missing_session_is_not_judged_soon_after_a_stall():
    rig = Rig()
    rig.detach(NEAR)
    rig.until(9.5)
    rig.stall(1)
    rig.until(20)
    assert rig.of() == [(1, Kind.DETACHED)]
    rig.until(21)
    assert rig.of() == [(1, Kind.DETACHED), (21, Kind.DETACHED)]


def test_periods_during_a_stall_and_soon_after_have_no_trials():
    rig = Rig()
    rig.until(1)
    rig.stall(5.5)
    rig.until(18)
    assert rig.of() == [(1, None), (17, None), (18, None)]


def test_a_fact_about_an_unknown_canary_is_ignored():
    rig = Rig()
    rig.attach(CanaryName("stranger"))
    rig.until(1)
    assert [one.route.sender for one in rig.tried] == [NEAR]


def test_a_session_that_a_bug_of_the_agent_ended_is_no_trial():
    rig = Rig()
    rig.until(0.5)
    rig.detach(NEAR, bug=True)
    rig.attach(NEAR)
    rig.until(2)
    assert rig.of() == [(2, None)]
    rig.detach(NEAR)
    rig.attach(NEAR)
    rig.detach(NEAR, bug=True)
    rig.until(40)
    assert rig.of() == [(2, None), (3, Kind.DETACHED)]


def test_the_time_without_a_session_because_of_a_bug_does_not_count():
    rig = Rig()
    rig.until(0.5)
    rig.detach(NEAR, bug=True)
    rig.until(30)
    rig.detach(NEAR, "refused")
    rig.until(30 + DOWN_S)
    assert rig.of() == []
    rig.until(32 + DOWN_S)
    assert {trial.reason for trial in rig.failed()} == {"refused"}
