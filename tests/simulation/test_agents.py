"""Several agents, one for each region, reach the verdicts of a single judge that has all events."""

from dataclasses import replace

import pytest

from canary.events import ClockWrong, FailedElsewhere, Verdict
from tests.simulation.agents import (
    Troubles,
    _last,
    failures,
    fleet_options,
    fleet_troubles,
    remote_share,
    simulate_agents,
)
from tests.simulation.play import Options, draw


def options(seed: int, *kinds: str, hours: float = 0.7) -> Options:
    drawn = replace(draw(seed), shards=2, regions=2, hours=hours, gap_rounds=5.0)
    return replace(drawn, kinds=frozenset(kinds)) if kinds else drawn


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 3, 4])
def test_two_agents_give_the_verdicts_of_a_single_judge_with_all_events(seed: int):
    runs = simulate_agents(options(seed))
    assert failures(runs) == [], runs[0].options
    assert all(0.25 < remote_share(run) < 0.75 for run in runs)  # a suspect shard gets extra heartbeats
    assert any(run.of(FailedElsewhere) for run in runs)


@pytest.mark.slow
def test_the_agents_of_one_region_do_not_receive_each_others_heartbeats():
    drawn = fleet_options(1, hours=0.2)
    runs = simulate_agents(drawn, 2, fleet_troubles(drawn, 4), instances=2)
    assert failures(runs) == []
    assert [run.plan.instance for run in runs] == ["", "", "i2", "i2"]
    users = [{canary.name for canary in run.plan.canaries} for run in runs]
    assert len(set.union(*users)) == sum(map(len, users))


@pytest.mark.slow
def test_while_one_agent_is_down_the_other_raises_no_alarm():
    runs = simulate_agents(options(1, "rollout", hours=0.1), troubles=Troubles(away_rounds=60))
    assert failures(runs) == []
    assert [run.pages() for run in runs] == [[], []]
    assert {one.verdict for run in runs for one in _last(run).values()} <= {
        Verdict.DELIVERED,
        Verdict.DETACHED,
        Verdict.VOID,
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wrong_units", "dated"),
    [
        (-3.0, True),
        (3.0, False),
        pytest.param(3.0, True, marks=pytest.mark.slow),
        pytest.param(-3.0, False, marks=pytest.mark.slow),
    ],
)
def test_a_clock_that_is_wrong_by_seconds_is_named_and_causes_no_page(wrong_units: float, dated: bool):
    """If the nodes send the time, only the agent with the wrong clock reports it.

    Otherwise both report the difference.
    """
    drawn = options(2, "rollout", hours=0.75)
    runs = simulate_agents(drawn, troubles=Troubles(wrong_s=(wrong_units * drawn.unit_s,), dated=dated))
    assert failures(runs) == []
    assert [run.pages() for run in runs] == [[], []]
    right, wrong = ([event for _, event in run.of(ClockWrong)] for run in runs)
    assert len(right) == (0 if dated else 1)
    (named,) = wrong
    assert (named.ahead_s > 0) == (wrong_units > 0)
    assert ("6 chat servers" if dated else "the agent in r0") in named.reason


@pytest.mark.slow
def test_four_agents_with_wrong_clocks_restarts_and_a_partition_give_the_verdicts_of_a_single_judge():
    """`python -m tests.simulation --seed 1 --regions 10` plays the same with ten regions."""
    drawn = fleet_options(1, hours=0.5)
    runs = simulate_agents(drawn, 4, fleet_troubles(drawn, 4))
    assert failures(runs) == []
    assert all(remote_share(run) > 0.5 for run in runs)
