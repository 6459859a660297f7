"""Short delays of the agent itself do not count against a shard."""

from random import Random

import pytest
import trio

from canary.events import Alarm, Delayed, Kind, Verdict
from canary.testing.memory import Build
from tests.support.simulated import Simulation, one_shard, simulate

LEARNED_S = 210.0
"""Seconds after which the usual latency of each route is learned."""


def delay(simulation: Simulation, delay_s: float) -> None:
    for node in simulation.network.nodes.values():
        node.build = Build("far away", delay_s=(delay_s - 0.05, delay_s + 0.05))


@pytest.mark.slow
@pytest.mark.parametrize(("late_s", "every_s"), [(0.6, 1.2), (0.3, 0.5)])
def test_an_agent_with_repeated_short_delays_raises_no_alarm(late_s: float, every_s: float):
    """The process stops for a moment again and again, as on an overloaded machine."""

    async def timeline(simulation: Simulation) -> None:
        delay(simulation, 0.3)
        await trio.sleep(LEARNED_S)
        chance, ends_at = Random(1), trio.current_time() + 120
        while trio.current_time() < ends_at:
            await trio.sleep(chance.uniform(0.7, 1.3) * every_s)
            simulation.jump(late_s * chance.uniform(0.8, 1.2))

    simulation = simulate(timeline, config=one_shard(20.0))
    assert simulation.of(Delayed)
    assert simulation.of(Alarm) == []
    assert Verdict.DELIVERED in simulation.verdicts()


@pytest.mark.slow
def test_an_agent_without_delays_pages_for_a_shard_that_becomes_slow():
    slow_at = []

    async def timeline(simulation: Simulation) -> None:
        delay(simulation, 0.3)
        await trio.sleep(LEARNED_S)
        delay(simulation, 1.2)
        slow_at.append(trio.current_time())
        await trio.sleep(10)

    simulation = simulate(timeline, config=one_shard(20.0))
    assert simulation.of(Delayed) == []
    page, *_ = simulation.pages()
    assert page.kind is Kind.LATE
    assert page.at - slow_at[0] < 8
