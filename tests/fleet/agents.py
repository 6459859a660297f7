"""Several agents on one chat in memory, in virtual time."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from random import Random

import trio
from trio.testing import MockClock

from canary.config import Config
from canary.plan import make_plan
from canary.testing.memory import MemoryNetwork
from tests.support.simulated import Simulation, demo_config, fleet_on

HOME, FAR = REGIONS = ("us-east", "singapore")


def all_send() -> Config:
    """Return the demonstration fleet with one shard of two nodes, to which both regions send."""
    config = demo_config()
    shard = config.shard(HOME)
    return replace(config, shards=(replace(shard, entries=shard.entries[:2], send_from=REGIONS),))


class Agents:
    def __init__(self, network: MemoryNetwork, nursery: trio.Nursery) -> None:
        self.network, self._nursery = network, nursery
        self.started: list[Simulation] = []

    def start(
        self, config: Config, region: str, instance: str = "", **options
    ) -> Callable[[], Awaitable[None]]:
        """Start an agent, and return a function that stops it and waits for its end.

        `options` are those of `fleet_on`.
        """
        plan, ended = make_plan(config, Random(1), (region,), instance=instance), trio.Event()
        self.started.append(agent := Simulation(self.network, plan, trio.Event(), lambda _: None))

        async def run(seed: int) -> None:
            await fleet_on(self.network, config, seed, agent, regions=(region,), instance=instance, **options)
            ended.set()

        async def stop() -> None:
            agent.stop.set()
            await ended.wait()

        self._nursery.start_soon(run, len(self.started))
        return stop


def simulate_agents(config: Config, timeline: Callable[[Agents], Awaitable[None]]) -> list[Simulation]:
    """Run the agents that `timeline` starts until it returns, then wait until all heartbeats are settled."""

    async def main() -> list[Simulation]:
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as running:
                await timeline(agents := Agents(MemoryNetwork(config.shards, 1, nursery), running))
                for agent in agents.started:
                    agent.stop.set()
            nursery.cancel_scope.cancel()
        return agents.started

    return trio.run(main, clock=MockClock(autojump_threshold=0))
