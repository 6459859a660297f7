"""Generated incidents whose share is hard to count."""

from statistics import fmean

import pytest

from tests.simulation.incidents.oracle import findings
from tests.simulation.incidents.play import play
from tests.simulation.incidents.script import Operator, Script

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("activity", "how", "course", "seed"),
    [
        ("login", "refused", "growing", 12),  # with 10 and 11, chance sends a sixth of the logins to the node
        ("send", "timed out", "alone", 10),
        ("receive", "late", "alone", 10),
        ("connect", "timed out", "alone", 12),  # with 11, chance sends 10 of 17 attempts to the node
    ],
)
def test_a_fault_of_one_node_has_its_share_and_its_place(activity, how, course, seed):
    script = Script(activity, how, "one", course, 3, "fixed", "in place")
    assert list(findings(play(script, seed))) == []


@pytest.mark.parametrize(
    ("script", "seed"),
    [
        (Script("receive", "late", "new", "beside", 3, "fixed", "removal"), 691212),
        (Script("connect", "refused", "one", "beside", 3, "new", "removal"), 691195),
    ],
)
def test_the_removal_of_one_faulty_node_raises_the_share_of_the_other_without_a_page(script, seed):
    assert list(findings(play(script, seed))) == []


def test_the_page_for_a_total_lateness_counts_the_messages_that_are_only_overdue():
    script = Script("receive", "late", "one", "growing", 3, "new", "in place")
    assert list(findings(play(script, seed=691180))) == []


def test_logins_that_go_from_timing_out_at_times_to_always_get_an_update():
    script = Script("login", "timed out", "all", "growing", 3, "fixed", "restart")
    assert list(findings(play(script, seed=5064))) == []


class SpreadSends(Operator):
    async def play(self) -> None:
        self._chat.spreads_sends = True
        await super().play()


@pytest.mark.parametrize("seed", range(1, 5))
def test_spread_sends_recover_once_they_work_through_the_faulty_node(seed):
    played = play(Script("send", "lost", "one", "alone", 10, "fixed", "in place"), seed, SpreadSends)
    assert [one for one in findings(played) if one.aspect == "early"] == []
    assert played.messages[-1].at < played.faults[0].until_at + 100


def closing_error(seed: int) -> float:
    """Return how far the share in RESOLVED is from the share of canary's deliveries that have failed."""
    played = play(Script("send", "lost", "one", "alone", 10, "fixed", "in place"), seed, SpreadSends)
    if not played.messages:  # chance has sent too few heartbeats through the node, which counts as wrong
        return 1.0
    [fault], end = played.faults, played.messages[-1]
    assert end.stage == "RESOLVED"
    truth = fmean(is_lost for at, is_lost in played.deliveries if fault.from_at <= at <= fault.until_at)
    print(f"seed {seed}: {truth:.0%} have failed; {end.headline}")
    return abs((end.share or 0.0) - truth)


@pytest.mark.parametrize(("trials", "right"), [(3, 3), pytest.param(100, 90, marks=pytest.mark.long)])
@pytest.mark.timeout(3000)
def test_a_steady_fault_that_chance_meets_ends_with_the_share_of_all_its_tests(trials, right):
    assert sum(closing_error(seed) <= 0.04 for seed in range(1, trials + 1)) >= right


@pytest.mark.parametrize(("course", "words"), [("alone", "chat: 33% of"), ("growing", "chat: up to 100% of")])
@pytest.mark.parametrize("how", ["lost", "slow"])
def test_only_a_fault_that_has_grown_ends_with_up_to(how, course, words):
    played = play(Script("receive", how, "one", course, 3, "fixed", "in place"), seed=1)
    assert played.messages[-1].headline.startswith(words)
