"""The agent restarts during a fault, and cannot get onto the faulty node again."""

from contextlib import asynccontextmanager
from contextvars import ContextVar
from random import Random

import pytest
import trio

from tests.simulation.clock import VirtualClock
from tests.simulation.incidents import chat as simulated
from tests.simulation.incidents.play import CONFIGURATION, POLL_S, Played, running_agent
from tests.simulation.incidents.rules import TIME_ERROR_S
from tests.simulation.play import UNHURRIED, run_seeded, unit_of_time
from tests.simulation.whole.machine import simulated_system

pytestmark = pytest.mark.slow

NODES = 'nodes = { a = "https://n1.example", b = "https://n2.example", c = "https://n3.example" }'
URL = ContextVar[str]("url")


class Chat(simulated.Chat):
    """Each node has its own address."""

    @asynccontextmanager
    async def attach(self, canary):
        URL.set(canary.url)
        async with super().attach(canary) as session:
            yield session

    async def send(self, canary, heartbeat):
        URL.set(canary.url)
        return await super().send(canary, heartbeat)

    async def stored(self, asker, heartbeats):
        URL.set(asker.url)
        return await super().stored(asker, heartbeats)

    def choose_node(self) -> simulated.Node:
        return next(node for node in self.nodes if node.name in URL.get())


@pytest.mark.parametrize("refusal", ["timed out", "refused"])
def test_it_stays_one_incident_with_the_whole_duration(refusal, tmp_path):
    played, clock, random = Played(None), VirtualClock(), Random(1)
    chat = Chat(3, random, clock)
    configuration = CONFIGURATION.partition('url = "https://chat')[0] + NODES

    async def script() -> None:
        async with running_agent(played, chat, random, tmp_path / "canary.sqlite", configuration):
            await trio.sleep_until(30)
            chat.nodes[1].defects = dict.fromkeys(("send", "history"), ("refused", 1.0))
            chat.nodes[1].defects |= {"receive": ("lost", 1.0), "login": (refusal, 1.0)}
            await trio.sleep_until(100)
        async with running_agent(played, chat, random, tmp_path / "canary.sqlite", configuration):
            await trio.sleep_until(180)
            chat.nodes[1].defects = {}
            await trio.sleep_until(260)

    with simulated_system(clock.current_time, POLL_S), unit_of_time(1.0, UNHURRIED):
        run_seeded(1, clock, script)
    last = played.messages[-1]
    assert len({message.subject for message in played.messages}) == 1
    assert last.stage == "RESOLVED"
    assert not any("stay connected" in f"{one.headline} {one.data['description']}" for one in played.messages)
    assert last.wall("last_failure") - last.wall("onset") == pytest.approx(150, abs=TIME_ERROR_S)
