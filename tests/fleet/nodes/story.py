"""Plays a whole fleet on a shard with `address_per_node`, in virtual time, against a simulated chat."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from random import Random

import trio
import trio.lowlevel
import trio.testing

from canary.config import parse
from canary.drivers import AttachError, Unauthorized
from canary.drivers.net.pinning import PIN
from canary.drivers.plugins import Drivers
from canary.events import (
    Acked,
    Alarm,
    Attached,
    Detached,
    EventHandlers,
    Incident,
    IncidentChanged,
    IncidentId,
    Measured,
    NodesListed,
    NodesReached,
    Refused,
    UsersRefused,
)
from canary.events.fleet_memory import FleetMemory
from canary.fleet import Fleet, run_fleet
from canary.judge.watch import Watch
from canary.outputs.briefing import Briefing, briefing
from canary.plan import make_plan
from canary.testing.memory import GOOD, Build
from tests.simulation.chat import Chat, World
from tests.simulation.clock import VirtualClock
from tests.simulation.play import run_seeded
from tests.support.simulated import with_period

CONFIG = """
fleet = "test"
detection.resolve_hold = "10s"
regions.here.watches = ["chat"]
[shards.chat]
api_key = "key"
secret_env = "SECRET"
address_per_node = true
"""
RECORDED = (
    Acked,
    Alarm,
    Attached,
    Detached,
    IncidentChanged,
    Measured,
    NodesListed,
    NodesReached,
    Refused,
    UsersRefused,
)


def config_with(line: str):
    return parse(CONFIG + line, {"SECRET": "s" * 32}, str, Drivers())


class ChatWithUsers(Chat):
    """Has spare users, and refuses the sessions of one account.

    `banned` is an account or an address that gets HTTP 401.
    """

    refused = banned = ""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.connections = Counter[str]()
        """The attempts of each account."""

    def _check_ban(self, canaries) -> None:
        pin = PIN.get()
        if self.banned in (pin and pin.address, *(canary.name for canary in canaries)):
            raise Unauthorized("HTTP 401", "correct the secret")

    async def prepare(self, canaries) -> None:
        self._check_ban(canaries)
        await super().prepare(canaries)

    async def add_users(self, users, creator) -> None:
        await self.prepare(users)

    async def close_user(self, user) -> None:
        await trio.lowlevel.checkpoint()

    async def admit(self, canary):
        self.connections[canary.name] += 1
        self._check_ban([canary])
        if canary.name == self.refused:
            raise AttachError("HTTP 500")
        return await super().admit(canary)


@dataclass
class Story:
    world: World
    addresses: list[str]
    """Of the first nodes."""
    events: list = field(default_factory=list)
    said: list[str] = field(default_factory=list)

    def of(self, kind: type) -> list:
        return [event for event in self.events if type(event) is kind]

    def incident(self) -> Incident:
        """Return the last state of the only incident."""
        (incident,) = {event.incident.id: event.incident for event in self.of(IncidentChanged)}.values()
        return incident

    def briefings(self) -> list[Briefing]:
        """Return the words for each state of the only incident."""
        self.incident()
        return [briefing(event.incident) for event in self.of(IncidentChanged)]

    def node_of(self, canary: str) -> str:
        return next(event.node for event in reversed(self.of(Attached)) if event.canary == canary)

    def canaries_by_node(self) -> Counter[str]:
        sessions = (session for node in self.world.nodes.values() for session in node.sessions)
        return Counter(session.node for session in sessions if session.canary.member)

    async def until_incident(self, within_s: int) -> None:
        """Wait until five seconds after an incident has opened, or for `within_s`."""
        with trio.move_on_after(within_s):
            while not self.of(IncidentChanged):  # noqa: ASYNC110 - virtual time
                await trio.sleep(1)
            await trio.sleep(5)

    async def replace(self, address: str, build: Build = GOOD, closes_after_s: float = 0.0) -> None:
        self.world.start_node("chat", build)
        self.world.listed.remove(address)
        await trio.sleep(closes_after_s)
        self.world.stop_node(address)


def play(
    script: Callable[[Story], Awaitable[None]],
    nodes: int = 3,
    beats: int | None = None,
    dead: Sequence[str] = (),
    line: str = "",
    memory: FleetMemory | None = None,
    before: Callable[[World], None] = lambda world: None,
    period_s: float = 2.0,
    seed: int = 1,
) -> Story:
    """Run three canaries until `script` returns, which begins after 3 s, or until they have sent `beats`
    heartbeats.

    The name lists `nodes` that work, and the addresses `dead`. `line` is added to the shard's table. `before`
    is called before the start. Tests for false alarms set `period_s` to 1, since more heartbeats then meet
    each gap. A `line` that begins with `nodes` takes the place of `url` and `address_per_node`.
    """
    if not line.startswith("nodes"):
        config = config_with(f'url = "http://chat"\n{line}')
    else:
        config = parse(CONFIG.replace("address_per_node = true", line), {"SECRET": "s" * 32}, str, Drivers())
    config = with_period(config, period_s)
    clock, stories = VirtualClock(), list[Story]()

    async def main() -> None:
        world, plan = World(config, Random(seed), clock), make_plan(config, Random(seed))
        stories.append(story := Story(world, [world.start_node("chat") for _ in range(nodes)]))
        world.listed.update(dead)
        world.chats["chat"] = ChatWithUsers(world, config.shards[0])
        before(world)
        offset_s = world.wall() - trio.current_time()
        watch = Watch(
            config,
            (*plan.canaries, *plan.reserve),
            plan.routes,
            offset_s,
            lambda wall: IncidentId(f"{wall:.0f}"),
            spare_users=plan.spare_users,
        )
        record = EventHandlers(dict.fromkeys(RECORDED, story.events.append))
        fleet = Fleet(plan, world.chats, watch, [record], Random(seed), "e1", offset_s, world, beats=beats)
        fleet.say, fleet.memory = story.said.append, memory or FleetMemory()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_fleet, fleet)
            await trio.sleep(3)
            await script(story)
            if beats is None:
                nursery.cancel_scope.cancel()

    run_seeded(seed, clock, main)
    return stories[0]
