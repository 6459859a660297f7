"""The agent detects its own faults: a late event loop, a step of the clock, and silence on all sessions."""

import pytest

from canary.events import (
    GARBAGE,
    NO_CPU,
    OWN_WORK,
    STOOD_STILL,
    Acked,
    Alive,
    Attached,
    CanaryName,
    Delayed,
    Detached,
    Fact,
    HeartbeatId,
    Received,
    Refused,
    Skipped,
    StallCause,
    Stalled,
    Stamp,
)
from canary.judge.own_health.selfcheck import (
    DELAY_S,
    SILENT_S,
    STALL_S,
    STARVED_WINDOW_S,
    TICK_S,
    ClockReading,
    SelfCheck,
)

NAME = CanaryName("c1")
BEAT = HeartbeatId("e.c1.1")


class Rig:
    """A self-check whose clocks advance as the test sets them."""

    def __init__(self) -> None:
        self.now = ClockReading(100.0, 5000.0, 10.0, 1.0)
        self.check = SelfCheck(self.now)

    def look(
        self,
        after_s: float = TICK_S,
        step_s: float = 0.0,
        cpu_s: float = 0.0,
        gc_s: float = 0.0,
        wanted_s: float = 0.0,
    ) -> list[Stalled]:
        now = self.now
        self.now = ClockReading(
            now.at + after_s,
            now.wall + after_s + step_s,
            now.cpu_s + cpu_s,
            now.gc_s + gc_s,
            now.wanted_s + wanted_s,
        )
        return self.check.look(self.now)


def test_a_loop_that_wakes_in_time_is_no_stall():
    rig = Rig()
    assert [rig.look(after_s) for after_s in (0.0, 0.01, TICK_S, TICK_S + 0.02)] == [[], [], [], []]


@pytest.mark.parametrize(
    ("cpu_s", "gc_s", "reason"),
    [
        (0.0, 0.0, STOOD_STILL),
        (2.9, 0.0, OWN_WORK),
        (0.2, 0.0, OWN_WORK),
        (2.9, 2.9, GARBAGE),
    ],
)
def test_a_loop_that_wakes_late_is_a_stall_with_its_cause(cpu_s: float, gc_s: float, reason: str):
    rig = Rig()
    (stalled,) = rig.look(TICK_S + 3.0, cpu_s=cpu_s, gc_s=gc_s)
    assert stalled == Stalled(rig.now.at, pytest.approx(3.0), reason, StallCause.BUSY)
    assert rig.look() == []


def test_a_delay_that_the_pause_allowance_covers_is_no_stall():
    assert Rig().look(TICK_S + STALL_S - 0.01) == []


def test_repeated_small_delays_are_reported_as_too_little_cpu():
    rig = Rig()
    found = [stalled for _ in range(7) for stalled in rig.look(TICK_S + 0.35)]
    (stalled,) = found
    assert (stalled.reason, stalled.cause) == (NO_CPU, StallCause.BUSY)
    assert stalled.lasted_s == pytest.approx(6 * (TICK_S + 0.35) - TICK_S)
    assert len([one for _ in range(12) for one in rig.look(TICK_S + 0.35)]) == 2


def test_a_short_delay_is_reported_once():
    rig = Rig()
    rig.look(TICK_S + DELAY_S - 0.01)
    assert rig.check.take_delays() == []
    rig.look(TICK_S + 0.3)
    assert rig.check.take_delays() == [Delayed(rig.now.at, pytest.approx(0.3))]
    assert rig.check.take_delays() == []


def test_all_time_counts_as_delay_if_the_thread_ran_or_waited_for_most_of_it():
    """The loop wakes almost in time, but a task that needs ten passes of the loop waits ten times."""
    rig = Rig()
    rig.look(TICK_S + 0.01, wanted_s=0.05)
    assert rig.check.take_delays() == []
    rig.look(TICK_S + 0.01, wanted_s=0.09)
    assert rig.check.take_delays() == [Delayed(rig.now.at, pytest.approx(0.09))]
    rig.look(TICK_S, wanted_s=0.5)
    assert rig.check.take_delays() == [Delayed(rig.now.at, pytest.approx(TICK_S))]


def test_small_delays_that_are_far_apart_are_no_stall():
    rig = Rig()
    for _ in range(50):
        assert rig.look(TICK_S + 0.9) == []
        for _ in range(round(STARVED_WINDOW_S / 2 / TICK_S)):
            assert rig.look() == []


@pytest.mark.parametrize(("step_s", "said"), [(3600.0, "+3600"), (-3600.0, "-3600"), (1.5, "+2")])
def test_a_step_of_the_wall_clock_is_reported_once(step_s: float, said: str):
    rig = Rig()
    (stalled,) = rig.look(step_s=step_s)
    assert stalled == Stalled(rig.now.at, 0.0, f"the wall clock stepped by {said} s")
    assert rig.look() == []


def test_a_drift_of_the_wall_clock_is_not_reported():
    rig = Rig()
    assert [rig.look(step_s=0.0005) for _ in range(100)] == [[]] * 100


@pytest.mark.parametrize(
    "fact",
    [
        Received(BEAT, NAME, 107.0, Stamp.KERNEL, True),
        Alive(NAME, 107.0),
        Acked(BEAT, 107.0, "n", "b"),
        Attached(NAME, 107.0, "n", "b", "c"),
    ],
)
def test_silence_is_counted_from_the_last_sign_of_life(fact: Fact):
    check = Rig().check
    assert check.silent_from == 100.0 + SILENT_S
    check.hear(fact)
    assert check.heard_at == 107.0
    assert check.silent_from == 107.0 + SILENT_S
    check.hear(Alive(NAME, 103.0))
    assert check.heard_at == 107.0


@pytest.mark.parametrize(
    "fact",
    [Detached(NAME, 107.0, "gone"), Refused(BEAT, 107.0, "nobody"), Skipped(NAME, 1, 106.0, 107.0, "none")],
)
def test_facts_that_need_no_network_are_no_sign_of_life(fact: Fact):
    check = Rig().check
    check.hear(fact)
    assert check.heard_at == 100.0


@pytest.mark.parametrize(
    ("cpu_s", "wanted_s", "reason", "lacks_cpu"),
    [(0.3, 2.0, NO_CPU, True), (0.3, 0.3, OWN_WORK, True), (1.9, 2.0, OWN_WORK, False)],
)
def test_waiting_for_a_cpu_is_not_taken_for_too_much_work(cpu_s, wanted_s, reason, lacks_cpu):
    check = SelfCheck(ClockReading(0.0, 0.0, 0.0, 0.0))
    check.look(ClockReading(10.0, 10.0, 10.0, 0.0, 10.0))
    (stalled,) = check.look(ClockReading(12.0, 12.0, 10.0 + cpu_s, 0.0, 10.0 + wanted_s))
    assert (stalled.reason, check.lacks_cpu) == (reason, lacks_cpu)
