"""A spot check of a simulated chat whose load balancer chooses at random."""

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from math import inf
from random import Random

import pytest
import trio

from canary.api.spot_check import SpotCheck, beats_for
from canary.drivers import AttachError, SendRefused
from canary.events import UNKNOWN
from canary.fleet import Fleet, run_fleet
from canary.judge.spotcheck import Health
from canary.judge.watch import watch_of
from canary.outputs.console.summary import Summary
from canary.plan import make_plan
from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.chat import Chat, World
from tests.simulation.clock import VirtualClock
from tests.simulation.play import run_seeded
from tests.support.one_address import one_address


class BalancedWorld(World):
    """A canary's calls go to the node of its newest open session."""

    def __init__(self, config, random: Random, clock: VirtualClock, builds: list[Build]) -> None:
        super().__init__(config, random, clock)
        for build in builds:
            self.start_node("chat", build)
        self.backends = [node for name, node in self.nodes.items() if name.startswith("pod")]
        self.session_nodes = {}

    def node_of(self, canary):
        return (self.session_nodes.get(canary.name) or self.backends)[-1]


class BalancedChat(Chat):
    sessions_max = inf
    names_nodes = True
    """None: each session reports another name."""

    async def add_users(self, users, creator):
        await self.prepare(users)

    async def close_user(self, user):
        await trio.lowlevel.checkpoint()

    def free_connections(self):
        return self.sessions_max - sum(map(len, self._world.session_nodes.values()))

    async def send(self, canary, heartbeat):
        if self.free_connections() < 2:  # a read may have the last one
            raise SendRefused("HTTP 503")
        return await super().send(canary, heartbeat)

    async def admit(self, canary):
        await trio.sleep(0.05)
        if self.free_connections() < 1:
            raise AttachError("HTTP 503")
        return self._world.random.choice(self._world.backends)

    @asynccontextmanager
    async def attach(self, canary):
        async with super().attach(canary) as session:
            nodes = self._world.session_nodes.setdefault(canary.name, [])
            nodes.append(node := self._world.nodes[session.node])
            session.node = {True: session.node, False: UNKNOWN, None: session.connection}[self.names_nodes]
            try:
                yield session
            finally:
                nodes.remove(node)


class RoundRobinChat(BalancedChat):
    """Sessions and sends share one rotation, and another call follows each send."""

    turn = 0

    def next_node(self, calls):
        self.turn += calls
        return self._world.backends[self.turn % len(self._world.backends)]

    async def admit(self, canary):
        await trio.sleep(0.05)
        return self.next_node(1)

    async def send(self, canary, heartbeat):
        return replace(await super().send(canary, heartbeat), node=self.next_node(2).name)


def check(
    builds: list[Build],
    line: str,
    seed: int = 1,
    names_nodes: bool | None = True,
    sessions_max: float = inf,
    kind: type[BalancedChat] = BalancedChat,
) -> Summary:
    config = one_address(line)
    plan = replace(make_plan(config, Random(seed)), probe_rounds=1)  # as `SpotCheck` runs it
    clock, events = VirtualClock(), []
    spot = SpotCheck(plan, "canary check", beats_for(plan, ()))

    async def main() -> None:
        world = BalancedWorld(config, Random(seed), clock, builds)
        chat = world.chats["chat"] = kind(world, config.shards[0])
        chat.sessions_max = sessions_max
        chat.names_nodes, offset_s = names_nodes, world.wall() - trio.current_time()
        watch, outputs = watch_of(plan, offset_s, str), [events.append]
        await run_fleet(
            Fleet(plan, world.chats, watch, outputs, Random(1), "e1", offset_s, world, beats=spot.beats)
        )

    run_seeded(seed, clock, main)
    return spot.summary(events, {}, None)


@pytest.mark.parametrize(("nodes", "limit"), [(3, ""), (10, ""), (6, "canaries = 3")])
@pytest.mark.parametrize("seed", range(3))
def test_a_check_tests_each_node(nodes, limit, seed):
    line = f"min_nodes = 3\n{limit}"
    healthy = check([GOOD] * nodes, line, seed)
    assert (healthy.health, healthy.warnings) == (Health.HEALTHY, [])
    pairs = {(cell.sender_node, cell.receiver_node) for cell in healthy.cells}
    assert max(Counter(sender for sender, receiver in pairs if (receiver, sender) in pairs).values()) == nodes
    for faulty in (LOCAL_FANOUT, Build(deaf=1.0)):
        assert check([faulty, *[GOOD] * (nodes - 1)], line, seed).health is Health.FAILING


@pytest.mark.parametrize(
    ("nodes", "line", "names_nodes", "health", "words"),
    [
        (1, "min_nodes = 3", True, Health.INCONCLUSIVE, "Delivery between nodes is not tested on chat"),
        (4, "min_nodes = 5", True, Health.INCONCLUSIVE, "Only 4 of at least 5 nodes"),
        (3, "min_nodes = 3", False, Health.INCONCLUSIVE, "Delivery between nodes is not shown on chat"),
        (3, "min_nodes = 3", None, Health.INCONCLUSIVE, "Delivery between nodes is not shown on chat"),
        (1, "", True, Health.INCONCLUSIVE, "Delivery between nodes is not tested on chat"),
        (3, "", False, Health.INCONCLUSIVE, "Delivery between nodes is not shown on chat"),
        (3, "", None, Health.INCONCLUSIVE, "Delivery between nodes is not shown on chat"),
        (3, "", True, Health.HEALTHY, "Every delivery was in time"),
        (3, "unnamed_nodes = true", False, Health.HEALTHY, "Delivery between nodes is not shown."),
        (3, "unnamed_nodes = true", None, Health.HEALTHY, "Delivery between nodes is not shown."),
        (3, "unnamed_nodes = true\nmin_nodes = 3", False, Health.HEALTHY, "Delivery between nodes is not"),
        (1, "unnamed_nodes = true", True, Health.INCONCLUSIVE, "Delivery between nodes is not tested on"),
        (1, "min_nodes = 1", False, Health.HEALTHY, "Every delivery was in time"),
        (1, "min_nodes = 1", True, Health.HEALTHY, "Every delivery was in time"),
    ],
)
def test_the_verdict_begins_with_what_is_not_covered(nodes, line, names_nodes, health, words):
    summary = check([GOOD] * nodes, line, names_nodes=names_nodes)
    assert summary.health is health
    assert summary.diagnosis.startswith(words)
    if health is Health.INCONCLUSIVE and words.startswith("Delivery"):
        assert "`min_nodes = 1`" in summary.next_step


@pytest.mark.slow
def test_a_check_stays_below_a_limit_with_the_key():
    assert check([GOOD] * 8, "min_nodes = 3\ncanaries = 3", sessions_max=10).health is Health.HEALTHY


def test_a_check_sends_through_each_node_although_its_calls_are_in_step_with_round_robin():
    assert check([GOOD] * 4, "min_nodes = 3", kind=RoundRobinChat).health is Health.HEALTHY
