"""A whole spot check in virtual time, during which a pod stops."""

from contextlib import nullcontext
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest
import trio

from canary.agent import Agent
from canary.api.spot_check import SpotCheck, plan_check
from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.judge.spotcheck import Health
from canary.testing.memory import GOOD, LOCAL_FANOUT
from tests.simulation.chat import World
from tests.simulation.clock import VirtualClock
from tests.simulation.play import run_seeded

CONFIG = """
regions.here.watches = ["chat"]
shards.chat = { api_key = "key", secret_env = "SECRET", url = "http://chat", address_per_node = true }
"""
FIRST = "10.0.0.1"


class Pods(World):
    """The stories. `cache_s` is for how long DNS lists a pod that has stopped."""

    async def dial(self, host, port):
        if host not in self.by_address or not self.by_address[host].up:
            raise ConnectionRefusedError
        return await super().dial(host, port)

    async def replace_one(self, cache_s, addresses=(FIRST,)):
        for address in addresses:
            self.stop_node(address)
        await trio.sleep(cache_s)
        self.listed = {*self.by_address, *(self.start_node("chat") for _ in addresses)}

    async def replace_all(self, cache_s):
        await self.replace_one(cache_s, sorted(self.listed))

    async def replace_in_turn(self, cache_s):
        for address in sorted(self.listed):
            await self.replace_one(cache_s, [address])

    async def stay_dead(self, cache_s):
        self.stop_node(FIRST)

    async def crash_twice(self, cache_s):
        await self.restart(self.by_address[FIRST], 20.0, GOOD, "killed")
        await trio.sleep(4)
        await self.replace_one(0)

    async def lose_messages_and_stop(self, cache_s):
        self.by_address[FIRST].build = LOCAL_FANOUT
        await trio.sleep(1.5)
        await self.replace_one(cache_s)

    async def leave_none(self, cache_s):
        await self.replace_all(cache_s)
        self.listed.clear()


@pytest.mark.parametrize(
    ("after_s", "cache_s"), [(0, 30), (0.7, 30), pytest.param(0.7, 0, marks=pytest.mark.slow)]
)
@pytest.mark.parametrize(
    ("story", "passes"),
    [
        (Pods.replace_one, True),
        (Pods.replace_all, True),
        (Pods.replace_in_turn, True),
        (Pods.stay_dead, False),
        (Pods.crash_twice, False),
        (Pods.lose_messages_and_stop, False),
        (Pods.leave_none, False),
    ],
)
def test_a_check_passes_only_if_its_failing_pods_were_retired(story, passes, after_s, cache_s, monkeypatch):
    config, clock = parse(CONFIG, {"SECRET": "s" * 32}, str, Drivers()), VirtualClock()

    async def main() -> None:
        pods, events = Pods(config, Random(1), clock), []
        check = SpotCheck(plan_check(config, (), (), ()), "")
        for _ in range(3):
            pods.start_node("chat")
        monkeypatch.setattr(
            "canary.agent.Drivers", lambda: SimpleNamespace(open=lambda *_: nullcontext(pods.chats["chat"]))
        )
        monkeypatch.setattr("canary.api.spot_check.wall_offset_s", lambda: pods.wall_at(0.0))
        monkeypatch.setattr("canary.api.spot_check.Agent", partial(Agent, network=pods))
        monkeypatch.setattr("canary.agent.frozen_heap", nullcontext)

        async def disturb() -> None:
            await trio.sleep(after_s)
            await story(pods, cache_s)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(disturb)
            troubles = await check.send(events, None, print)
        assert (check.summary(events, troubles, None).health is Health.HEALTHY) == passes

    run_seeded(1, clock, main)
