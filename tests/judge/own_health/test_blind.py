"""An agent that stalls for too long is reported as blind once, and once more when it can observe again."""

from random import Random

import pytest
from msgspec.structs import replace

from canary.events import (
    NO_CPU,
    Acked,
    Attached,
    Blind,
    CanaryName,
    Detached,
    HeartbeatId,
    IncidentId,
    Received,
    StallCause,
    Stalled,
    Stamp,
    Unanswered,
)
from canary.judge.own_health.blind import CALM_S, BlindDetector
from canary.judge.watch import watch_of
from canary.plan import make_plan
from tests.support.golden import assert_golden
from tests.support.simulated import one_shard


def stall(
    detector: BlindDetector, *times: float, lasted_s: float = 0.0, reason: str = "no network"
) -> list[Blind]:
    return [finding for at in times for finding in detector.observe(Stalled(at, lasted_s, reason))]


def test_repeated_stalls_raise_one_alarm_which_ends_after_a_while_without_stalls():
    detector = BlindDetector(60.0)
    assert stall(detector, *range(100, 160)) == []
    assert detector.next_deadline() is None
    assert stall(detector, 160.0) == [Blind(160.0, 100.0, "no network", over=False)]
    assert stall(detector, 161.0, 162.0) == []
    assert detector.next_deadline() == 162.0 + CALM_S
    assert detector.advance(162.0 + CALM_S - 0.001) == []
    assert detector.advance(162.0 + CALM_S) == [Blind(162.0 + CALM_S, 100.0, "no network", over=True)]
    assert detector.next_deadline() is None
    assert detector.advance(1000.0) == []


@pytest.mark.parametrize("is_stopping", [False, True])
def test_an_agent_that_stops_trying_does_not_resolve_its_alert(is_stopping):
    watch = watch_of(make_plan(one_shard(), Random(1)), 0.0, lambda wall: IncidentId(f"{wall:.0f}"))
    findings = [finding for at in range(100, 170) for finding in watch.observe(Stalled(at, 0.0, "no ports"))]
    if is_stopping:
        watch.close_remote()
    findings += watch.advance(170 + 3 * CALM_S)
    ends = [finding.over for finding in findings if isinstance(finding, Blind)]
    assert ends == ([False] if is_stopping else [False, True])


def test_stalls_that_are_far_apart_do_not_make_an_agent_blind():
    detector = BlindDetector(60.0)
    assert stall(detector, *(100.0 + n * 2 * CALM_S for n in range(200))) == []


def test_short_stalls_add_up_to_one_alarm_if_they_leave_less_than_half_of_the_time_watched():
    detector = BlindDetector(60.0)
    found = stall(detector, *(100.0 + n * 12 for n in range(50)), lasted_s=1.5)
    assert found == [Blind(172.0, 98.5, "no network", over=False)]
    assert detector.next_deadline() == 688.0 + 2 * CALM_S
    assert [one.over for one in detector.advance(709.0)] == [True]


def test_watched_time_makes_up_for_earlier_faults():
    detector = BlindDetector(60.0)
    assert stall(detector, 150.0, 280.0, lasted_s=50.0) == []
    assert stall(detector, 345.0, lasted_s=50.0) == [Blind(345.0, 230.0, "no network", over=False)]


def test_the_alarm_gives_the_reason_of_the_latest_stall():
    detector = BlindDetector(5.0)
    stall(detector, 100.0, reason="the wall clock stepped")
    (blind,) = stall(detector, 105.0)
    assert (blind.since_at, blind.reason) == (100.0, "no network")


def test_one_long_stall_alone_raises_the_alarm():
    detector = BlindDetector(60.0)
    assert stall(detector, 200.0, lasted_s=90.0) == [Blind(200.0, 110.0, "no network", over=False)]


def test_a_stall_after_the_end_of_an_alarm_starts_a_new_one():
    detector = BlindDetector(5.0)
    stall(detector, 100.0, 105.0)
    (over,) = stall(detector, 130.0)
    assert over.over
    (again,) = stall(detector, 135.0)
    assert (again.since_at, again.over) == (130.0, False)


# --- bugs of the agent --------------------------------------------------------------------------------------

ANN, BEN = CanaryName("ann"), CanaryName("ben")


def attach(at: float, canary: CanaryName = ANN) -> Attached:
    return Attached(canary, at, "node-1", "good-1", "c1")


def test_a_canary_that_a_bug_keeps_away_raises_the_alarm_although_the_bug_is_reported_once():
    detector = BlindDetector(60.0)
    assert detector.observe_attempt(Detached(ANN, 100.0, "a bug: KeyError", bug=True)) == []
    assert detector.disabled == {ANN}
    assert detector.next_deadline() == 160.0
    assert detector.advance(159.9) == []
    reason = "test client ann cannot connect: a bug: KeyError"
    assert detector.advance(160.0) == [Blind(160.0, 100.0, reason, over=False)]
    assert detector.next_deadline() is None
    assert detector.advance(500.0) == []
    assert detector.observe_attempt(attach(600.0, BEN)) == []
    assert detector.observe_attempt(attach(600.0)) == []
    assert detector.disabled == set()
    assert detector.next_deadline() == 600.0 + CALM_S
    assert detector.advance(600.0 + CALM_S) == [Blind(610.0, 100.0, reason, over=True)]


def test_a_canary_whose_sends_fail_by_a_bug_is_disabled_until_a_send_works():
    detector = BlindDetector(5.0)
    detector.observe_attempt(Unanswered(HeartbeatId("e.ann.1"), 100.0, "a bug", bug=True))
    detector.observe_attempt(Unanswered(HeartbeatId("e.ann.2"), 101.0, "a bug", bug=True))
    assert detector.observe_attempt(attach(101.0)) == []
    assert detector.disabled == {ANN}
    (blind,) = detector.advance(105.0)
    assert_golden("judge", "blind: a bug in a send", blind.reason)
    detector.observe_attempt(Acked(HeartbeatId("e.ann.3"), 106.0, "node-1", "good-1"))
    assert detector.disabled == set()


def test_a_bug_that_ends_one_session_raises_no_alarm():
    detector = BlindDetector(5.0)
    for at in (100.0, 120.0, 140.0):
        assert detector.observe_attempt(Detached(ANN, at, "a bug", bug=True)) == []
        assert detector.observe_attempt(attach(at + 0.1)) == []
    assert detector.advance(160.0) == []


def test_a_chat_that_refuses_the_canary_is_no_fault_of_the_agent():
    detector = BlindDetector(5.0)
    assert detector.observe_attempt(Detached(ANN, 100.0, "refused")) == []
    assert detector.next_deadline() is None
    detector.observe_attempt(Detached(ANN, 101.0, "a bug", bug=True))
    detector.observe_attempt(Detached(ANN, 102.0, "refused"))
    assert detector.disabled == set()


def test_one_void_send_raises_no_alarm_however_late_the_next_one_is_due():
    detector = BlindDetector(60.0, spoilt_s=300.0)
    assert detector.observe_attempt(Unanswered(HeartbeatId("e.ann.1"), 100.0, "expired", bug=True)) == []
    assert detector.observe_attempt(Unanswered(HeartbeatId("e.ben.1"), 250.0, "expired", bug=True)) == []
    assert detector.advance(399.0) == []
    assert detector.observe_attempt(Acked(HeartbeatId("e.ann.2"), 400.0, "node-1", "good-1")) == []
    (blind,) = detector.observe_attempt(Unanswered(HeartbeatId("e.ben.2"), 550.0, "held", bug=True))
    assert blind.since_at == 250.0


@pytest.mark.parametrize(("canaries", "alarms"), [(1, 1), (30, 0)])
def test_short_faults_add_up_only_for_the_same_canary(canaries, alarms):
    detector, found = BlindDetector(60.0), []
    for number in range(100):
        canary, at = CanaryName(f"bird{number % canaries}"), 6.0 * number
        found += detector.observe_attempt(Detached(canary, at, "the login has expired", bug=True))
        found += detector.observe_attempt(attach(at + 0.2, canary))
    assert len(found) == alarms


def test_one_alarm_lasts_until_the_last_of_its_reasons_has_ended():
    detector = BlindDetector(5.0)
    for canary in (ANN, BEN):
        detector.observe_attempt(Detached(canary, 100.0, "held", bug=True))
    assert len(detector.advance(105.0)) == 1
    assert detector.observe_attempt(attach(110.0)) + detector.advance(200.0) == []
    assert detector.observe_attempt(attach(200.0, BEN)) + stall(detector, 208.0, lasted_s=6.0) == []
    assert detector.advance(217.0) == []
    assert detector.advance(218.0) == [Blind(218.0, 100.0, "no network", over=True)]


# --- a restart, a silent chat, and a lack of CPU ------------------------------------------------------------

OPEN = Blind(50.0, 10.0, "no network", over=False)


def of_two_shards() -> BlindDetector:
    return BlindDetector(60.0, shard_of={ANN: "a", BEN: "b"})


def arrive(detector: BlindDetector, canary: CanaryName, at: float) -> list[Blind]:
    assert detector.is_attentive
    return detector.observe_frequent([Received(HeartbeatId("e.ann.1"), canary, at, Stamp.USER, True)])


def ends(findings: list[Blind]) -> list[float]:
    return [one.at for one in findings if one.over]


def test_the_alarm_of_the_run_before_ends_only_after_a_result_on_each_shard():
    detector = of_two_shards()
    assert detector.resume(OPEN, 100.0) == [replace(OPEN, at=100.0)]
    detector.observe_attempt(attach(101.0, BEN))
    assert ends(arrive(detector, ANN, 102.0) + detector.advance(500.0)) == []
    detector.observe_attempt(Detached(BEN, 500.0, "the chat refuses it"))
    assert ends(detector.advance(519.0)) == []
    assert detector.advance(520.0) == [Blind(520.0, 10.0, "no network", over=True)]


def test_a_fault_that_has_outlasted_a_restart_continues_the_alarm_at_once():
    detector = of_two_shards()
    detector.resume(OPEN, 100.0)
    found = arrive(detector, ANN, 101.0) + arrive(detector, BEN, 101.0)
    found += detector.observe_attempt(Detached(BEN, 105.0, "a bug", bug=True))
    found += [one for at in range(106, 300) for one in detector.advance(at)]
    assert ends(found) == []
    assert ends(detector.observe_attempt(attach(300.0, BEN)) + detector.advance(310.0)) == [310.0]


@pytest.mark.parametrize("has_stall", [False, True])
def test_a_short_run_ends_the_alarm_of_the_run_before_unless_it_has_had_a_fault(has_stall):
    detector = of_two_shards()
    detector.resume(OPEN, 100.0)
    found = (
        arrive(detector, ANN, 101.0) + arrive(detector, BEN, 101.0) + stall(detector, *[102.0] * has_stall)
    )
    detector.is_stopping = True
    assert ends(found + detector.advance(105.0)) == ([] if has_stall else [105.0])


def test_the_alarm_names_each_shard_on_which_heartbeats_stop_arriving():
    detector, found = of_two_shards(), []
    for at in range(100, 300):
        found += stall(detector, at) + (arrive(detector, ANN, at) if at <= 200 or at > 250 else [])
    assert [(one.at, one.silent_shards) for one in found] == [(160, ("b",)), (220, ("a", "b"))]


def test_bursts_without_cpu_are_one_alarm_and_a_relapse_is_held_for_longer():
    detector, found = BlindDetector(60.0), []
    for at in range(3000):
        # Bursts of 80 s, with pauses of 100 s at first, and then of 220 s.
        is_starved = at % 180 < 80 if at < 900 else at % 300 < 80 and at >= 1200
        found += detector.advance(at)
        if is_starved and at % 5 == 4:
            found += detector.observe(Stalled(at, 4.0, NO_CPU, StallCause.BUSY))
    assert [one.over for one in found] == [False, True, False]
    assert ends(found) == [799 + 120]


def test_a_shard_on_which_no_agent_sends_is_an_alarm_unless_that_is_explained():
    detector, idle = of_two_shards(), {"a": "none is sent"}
    detector.observe_idle(idle, set(), 0.0)
    assert detector.observe_idle(idle, {"a"}, 170.0) + detector.advance(500.0) == []
    detector.observe_idle(idle, set(), 500.0)
    assert detector.advance(679.0) == []
    assert [(one.since_at, one.reason) for one in detector.advance(680.0)] == [(500.0, "none is sent")]
    assert detector.observe_idle(idle, {"a"}, 690.0) + detector.advance(800.0) == []
    assert ends(detector.observe_idle({}, set(), 800.0) + detector.advance(810.0)) == [810.0]
