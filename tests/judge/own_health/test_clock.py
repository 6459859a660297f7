"""A machine whose clock is wrong by seconds is named, and one whose clock agrees with another is not."""

from dataclasses import dataclass, field
from math import floor

import pytest

from canary.events import CanaryName, ClockWrong, Discovered, HeartbeatId, SenderReport
from canary.judge.own_health.clock import AGENT_FRESH_S, AGENTS_MAX, CALM_S, ClockCheck
from tests.support.golden import assert_golden

HERE, THERE, ELSEWHERE = "aa", "bb", "cc"
REGIONS = {CanaryName("far-1"): "far", CanaryName("other-1"): "other"}
ALARM_S = 5.0
DELIVERY_S = 0.1


@dataclass
class Rig:
    """The machine of an agent, whose clock is ahead of the true time by `ahead_s`.

    The true time is that of the chat servers.
    """

    ahead_s: float = 0.0
    found: list[ClockWrong] = field(default_factory=list)
    now: float = 1000.0
    error_s: float | None = None
    """The error of the clock as the kernel of this machine estimates it."""

    def __post_init__(self) -> None:
        self.check = ClockCheck(ALARM_S, HERE, REGIONS)

    def server(self, name: str = "n1", wrong_s: float = 0.0, took_s: float = 0.1, age_s: float = 0.0) -> None:
        """Let a chat server answer a request that takes `took_s`. Its clock is wrong by `wrong_s`."""
        date = floor(self.now - took_s / 2 + wrong_s - age_s)
        self.check.compare(
            name, self.now, self.now - took_s + self.ahead_s - date, self.now + self.ahead_s - date
        )

    def agent(
        self,
        machine: str = THERE,
        sender: str = "far-1",
        ahead_s: float = 0.0,
        early_s: float = 0.0,
        took_s: float = DELIVERY_S,
        error_s: float | None = None,
    ) -> None:
        """Let a heartbeat arrive from an agent whose clock is ahead of the true time by `ahead_s`."""
        early = ((HERE, early_s),) if early_s else ()
        report = SenderReport(machine, 0.0, error_s, 0.0, "n1", "good-1", (), early)
        due_at = self.now - took_s + ahead_s - self.ahead_s  # by the two clocks
        name = HeartbeatId(f"a1.{sender}.1")
        self.check.observe(Discovered(name, "far", 1, self.now, due_at, due_at, 1.0, report))

    def run(self, seconds: float, *each: object) -> list[ClockWrong]:
        """Let time pass. Call the functions in `each` once a second."""
        new = []
        for _ in range(round(seconds)):
            self.now += 1.0
            for call in each:
                call()
            new += self.check.advance(self.now, error_s=self.error_s)
        self.found += new
        return new


@pytest.mark.parametrize("ahead_s", [3.0, -3.0, 3600.0, -3600.0])
@pytest.mark.parametrize("phase_s", [0.0, 0.3, 0.6, 0.9])
def test_a_clock_that_differs_from_all_chat_servers_is_reported_once(ahead_s: float, phase_s: float):
    rig = Rig(ahead_s, now=1000.0 + phase_s)
    (wrong,) = rig.run(30, rig.server, lambda: rig.server("n2", took_s=0.02))
    assert (wrong.over, wrong.at - wrong.since_at) == (False, ALARM_S)
    assert wrong.ahead_s == pytest.approx(ahead_s, abs=0.6)
    assert_golden("judge", f"clock: {ahead_s:+g} s from two servers", wrong.reason)


@pytest.mark.parametrize("ahead_s", [0.0, 0.4, -0.4])
@pytest.mark.parametrize("age_s", [0.0, 1.0])
@pytest.mark.parametrize("phase_s", [0.0, 0.3, 0.6, 0.9])
def test_a_date_of_whole_seconds_is_no_difference(ahead_s: float, age_s: float, phase_s: float):
    """Some servers renew their `Date` only once a second, so it can be nearly two seconds old."""
    rig = Rig(ahead_s, now=1000.0 + phase_s)
    assert rig.run(30, lambda: rig.server(age_s=age_s)) == []


def test_a_slow_answer_is_no_difference():
    rig = Rig()
    assert rig.run(30, lambda: rig.server(took_s=4.0)) == []


@pytest.mark.parametrize("wrong_s", [9.0, -9.0])
def test_one_server_with_the_same_time_is_enough_to_trust_the_clock(wrong_s: float):
    rig = Rig()
    assert rig.run(30, lambda: rig.server("wrong", wrong_s=wrong_s), lambda: rig.server("right")) == []


def test_another_agent_with_the_same_time_shows_that_the_servers_are_wrong():
    rig = Rig()
    assert rig.run(30, lambda: rig.server(wrong_s=9.0), rig.agent) == []
    (wrong,) = rig.run(AGENT_FRESH_S + ALARM_S + 2, lambda: rig.server(wrong_s=9.0))
    assert_golden("judge", "clock: behind one server", wrong.reason)


def test_an_agent_on_the_same_machine_has_the_same_clock_and_proves_nothing():
    rig = Rig(3.0)
    assert len(rig.run(30, rig.server, lambda: rig.agent(HERE, ahead_s=3.0))) == 1


def test_the_clock_is_right_again_after_a_while_without_a_difference():
    rig = Rig(3.0)
    (wrong,) = rig.run(20, rig.server)
    rig.ahead_s = 0.0
    (right,) = rig.run(30, rig.server)
    assert (right.over, right.since_at, right.reason) == (True, wrong.since_at, wrong.reason)
    assert right.at - (wrong.since_at + 19) == CALM_S


def test_a_short_difference_is_not_reported():
    rig = Rig(3.0)
    rig.run(ALARM_S - 1, rig.server)
    rig.ahead_s = 0.0
    assert rig.run(30, rig.server) == rig.found == []


def test_a_clock_that_is_set_during_the_run_is_noticed_without_a_new_answer():
    rig = Rig()
    rig.run(1, rig.server)
    found = [event for second in range(20) for event in rig.check.advance(rig.now + second, step_s=30.0)]
    assert [event.ahead_s for event in found] == [pytest.approx(30.0, abs=0.6)]


def test_without_any_comparison_no_clock_is_reported_as_wrong():
    assert Rig(3.0).run(30) == []


@pytest.mark.parametrize(("servers", "reports"), [(("n1",), 0), (("n1", "n2"), 1)])
def test_a_synchronised_clock_is_trusted_more_than_that_of_a_single_server(
    servers: tuple[str, ...], reports: int
):
    rig = Rig(3.0, error_s=0.02)
    assert len(rig.run(30, lambda: [rig.server(name) for name in servers])) == reports


# --- two agents without a third clock -----------------------------------------------------------------------


def test_a_heartbeat_that_arrives_before_it_was_sent_names_both_clocks():
    rig = Rig(-3.0)
    (wrong,) = rig.run(30, rig.agent)
    assert_golden("judge", "clock: behind an agent", wrong.reason)
    assert rig.check.early(rig.now) == ((THERE, pytest.approx(2.9)),)
    assert rig.check.early(rig.now + AGENT_FRESH_S) == ()


def test_a_clock_that_is_ahead_is_detected_by_the_report_of_the_other_agent():
    """The measurement of this agent alone cannot distinguish a clock that is ahead from slow deliveries."""
    rig = Rig(3.0)
    assert rig.run(30, rig.agent) == []
    (wrong,) = rig.run(30, lambda: rig.agent(early_s=2.9))
    assert_golden("judge", "clock: ahead of an agent", wrong.reason)


@pytest.mark.parametrize(
    ("here_s", "there_s", "reports"), [(0.02, None, 0), (None, 0.02, 1), (0.02, 0.02, 1)]
)
def test_the_kernels_decide_which_of_two_clocks_is_wrong_if_only_one_is_synchronised(
    here_s, there_s, reports
):
    rig = Rig(-3.0, error_s=here_s)
    assert len(rig.run(30, lambda: rig.agent(error_s=there_s))) == reports


def test_a_single_report_without_the_difference_does_not_delay_the_alarm():
    """The other agent sends one after a heartbeat of this one came late."""
    rig = Rig(3.0)
    rig.run(ALARM_S - 1, lambda: rig.agent(early_s=2.9))
    rig.run(1, rig.agent)
    assert len(rig.run(1, lambda: rig.agent(early_s=2.9))) == 1


def test_chat_servers_decide_which_of_two_agents_has_the_wrong_clock():
    right, wrong = Rig(), Rig(3.0)
    assert right.run(30, right.server, lambda: right.agent(ahead_s=3.0)) == []
    assert len(wrong.run(30, wrong.server, lambda: wrong.agent(early_s=2.9))) == 1


def test_a_third_agent_with_the_same_time_decides_too():
    rig = Rig()
    calls = lambda: rig.agent(ahead_s=3.0), lambda: rig.agent(ELSEWHERE, "other-1")
    assert rig.run(30, *calls) == []


def test_slow_deliveries_between_agents_are_no_wrong_clock():
    rig = Rig()
    assert rig.run(30, lambda: rig.agent(took_s=8.0)) == []


def test_heartbeats_of_unknown_senders_and_of_older_versions_are_ignored():
    rig = Rig(-3.0)
    old = Discovered(HeartbeatId("a1.far-1.1"), "far", 1, 1000.0, 1003.0, 1003.0, 1.0)
    assert rig.run(30, lambda: rig.agent(sender="stranger"), lambda: rig.check.observe(old)) == []


def test_the_number_of_compared_machines_is_bounded():
    rig = Rig(-3.0)
    for number in range(3 * AGENTS_MAX):
        rig.agent(f"{number:x}")
    assert len(rig.check.early(rig.now)) == AGENTS_MAX


def test_a_clock_that_was_set_counts_as_corrected_unless_a_server_contradicts_it():
    rig = Rig(ahead_s=-600.0)
    assert [rig.check.is_corrected(rig.now, step_s) for step_s in (1.5, 600.0, -3.0)] == [False, True, True]
    rig.server()
    assert [rig.check.is_corrected(rig.now, step_s) for step_s in (0.0, 600.0, 3600.0)] == [
        False,
        True,
        False,
    ]


def test_the_alarm_of_the_run_before_lasts_until_a_clock_agrees():
    check = ClockCheck(ALARM_S, HERE, REGIONS, ClockWrong(0.0, -50.0, "it is wrong", over=False))
    assert [one.over for now in range(100) for one in check.advance(now)] == [False]
    check.compare("n1", 100.0, 0.1, 0.2)
    assert check.advance(100.0) == [ClockWrong(100.0, -50.0, "it is wrong", over=True)]
