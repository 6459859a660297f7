"""Plays several faults of the catalogue at once on the simulated chat, in virtual time, and compares the
incidents with the catalogue.

The faults, the builds and what must be reported are those of `scenarios/catalogue/faults.toml`. There each
fault is at `us-east-2`; here it is at any node or shard. Faults that need a learned latency or a rollout
without a fault are left out.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from typing import Any

import trio

from canary.config import Config
from canary.drivers import Found
from canary.events import Canary, Event, Heartbeat, Incident, IncidentChanged, IncidentId, Kind
from canary.fleet import Fleet, run_fleet
from canary.judge.watch import Watch
from canary.plan import make_plan
from canary.rehearsal.catalogue import Catalogue, InjectedFault, parse_catalogue
from canary.rehearsal.score import explanations
from canary.testing.memory import GOOD, Build
from tests.simulation import disruptions
from tests.simulation.chat import Chat, DirectSession, Node, World
from tests.simulation.clock import VirtualClock
from tests.simulation.disruptions import GOING_AWAY, Stage
from tests.simulation.play import run_seeded
from tests.support.simulated import demo_config

CATALOGUE = Path(__file__).parents[2] / "scenarios" / "catalogue" / "faults.toml"
WELL_S, ALONE_S = 20.0, 40.0
"""Time without a fault, and with the second fault alone."""
CHECKS_MISSED_S = 12.0
"""When the driver is sure that a node sends no health checks, with the intervals of the proving ground."""
ENDS_WITHIN_S = 900.0
"""Limit from the end of a fault to that of its incident: to refute a loss of 5 % takes some hundred
messages.
"""


# --- the faults of the catalogue ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Deployed(Build):
    """A build with faults of the node to which the receiver is connected."""

    loses: float = 0.0
    """Share of live deliveries that are lost, those of the node's own messages included."""
    deaf_user: str = ""
    deaf_channel: str = ""
    forgets: bool = False
    """The replay of this node is empty."""
    behind_s: float = 0.0
    """The store of this node shows messages this much later."""


class CatalogueChat(Chat):
    """Alters, doubles and delays messages at the receiver's node, as the builds of the proving ground do."""

    def _hand(self, build: Build, session: DirectSession, body: dict[str, Any], at: float) -> None:
        super()._hand(self._world.nodes[session.node].build, session, body, at)

    def _withholds(self, origin: Node, node: Node, session: DirectSession, body: dict[str, Any]) -> Any:
        yield from super()._withholds(origin, node, session, body)
        build = node.build
        if isinstance(build, Deployed):
            heartbeat = self._world.truth.messages[body["id"]].heartbeat
            if build.loses and self._world.random.random() < build.loses:
                yield "lost"
            if session.canary.name == build.deaf_user or heartbeat.shape.channel == build.deaf_channel:
                yield "deaf"

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        return self._seen_from(asker, await super().stored(asker, heartbeats))

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        found = self._seen_from(asker, await super().replayed(asker, heartbeats, since_wall))
        build = self._world.by_url[asker.url].build
        return replace(found, ids=frozenset()) if isinstance(build, Deployed) and build.forgets else found

    async def has_all(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> str | None:
        node = await super().has_all(asker, heartbeats)
        asked = Found(frozenset(heartbeat.id for heartbeat in heartbeats), "")
        build = self._world.by_url[asker.url].build
        forgets = isinstance(build, Deployed) and build.forgets
        return node if not forgets and self._seen_from(asker, asked) == asked else None

    def _seen_from(self, asker: Canary, found: Found) -> Found:
        build = self._world.by_url[asker.url].build
        if not isinstance(build, Deployed) or not build.behind_s:
            return found
        until_at = trio.current_time() - build.behind_s
        messages = self._world.truth.messages
        ids = (name for name in found.ids if (messages[name].committed_at or inf) <= until_at)
        return replace(found, ids=frozenset(ids))


BUILDS = {
    "local-fanout": Build("local-fanout", local_fanout=True),
    "swapped": Build("swapped", swapped=True),
    "drop-5": Deployed("drop-5", loses=0.05),
    "drop-20": Deployed("drop-20", loses=0.2),
    "late-8s": Build("late-8s", delay_s=(8.0, 8.0)),
    "twice": Build("twice", duplicated=1.0),
    "altered": Build("altered", corrupted=1.0),
    "leak": Build("leak", leaks=True),
    "one-user": Deployed("one-user"),
    "one-channel": Deployed("one-channel:heartbeats-2", deaf_channel="canary:heartbeats-2"),
    "large": Build("large", deaf_to_large=True),
    "non-ascii": Build("non-ascii", deaf_to_unicode=True),
    "old-connections": Build("old-connections", deaf_after_s=60.0),
    "deaf": Deployed("deaf", loses=1.0),
    "no-hello": Build("no-hello", helloless=True),
    "no-health-check": Build("no-health-check", checkless=True),
    "unstored": Build("unstored", unstored=1.0),
    "lost": Build("lost", unstored=1.0, dropped=1.0),
    "unreplayed": Deployed("unreplayed", forgets=True),
    "lagging-replica": Deployed("lagging-replica", behind_s=3.0),
    "lost-ack": Build("lost-ack", failed=1.0),
    "too-many": Build("too-many", refused=0.5),
}
"""By the name of a build in the catalogue, without its argument."""

OUTSIDE: dict[str, Callable[[Stage, Node, float], Awaitable[None]]] = {
    "half-open": disruptions.fall_silent,
    "close-1000": disruptions.send_away,
    "token-expired": disruptions.distrust,
    "node-killed": disruptions.be_down,
    "node-paused": disruptions.pause,
}
"""Faults of one node that the simulated chat has in another form than a build."""

OF_A_SHARD = {"quorum-lost": disruptions.lose_quorum}
OF_A_LINK = {"link-cut": disruptions.cut}


@dataclass(frozen=True, slots=True)
class Placed:
    """A fault of the catalogue at one place, with what must be reported for it."""

    fault: InjectedFault
    shard: str
    node: str
    """Empty: the whole shard."""

    def __str__(self) -> str:
        return f"{self.fault.name} at {self.node or self.shard}"

    def here(self, text: str) -> str:
        """Return a scope of the catalogue with the names of this place."""
        if self.node:
            user = f"{self.shard}-at-{self.node}"
            return text.replace("us-east-at-us-east-2", user).replace("us-east-2", self.node)
        if self.fault.name in OF_A_LINK and self.shard == "us-east":
            return (
                text.replace("singapore", "us")
                .replace("us-east", "singapore")
                .replace("shard=us", "shard=us-east")
            )
        return text

    def is_reported_by(self, incident: Incident) -> bool:
        """Return True if the incident has the kind, the shard and the scope of this fault, and no other
        shard.
        """
        expected, said = self.fault.scope, explanations(incident.scope)
        fits = True
        if expected is not None:
            options = [expected.exactly or expected.among, *expected.any_of, *expected.all_of]
            wanted = {self.here(one) for one in options if one}
            # In a fleet of two shards a fault of a whole shard has the shard in its scope.
            wanted |= {
                f"shard={self.shard}" if one == "everywhere" else f"{one}, shard={self.shard}"
                for one in wanted
            }
            fits = any(set(one.split(", ")) in [set(other.split(", ")) for other in wanted] for one in said)
        kind = incident.kind
        # An overtaken message waits for a whole period, so it is late too, and that is graver. A rehearsal
        # begins the fault before the agent has learned what is slow.
        if self.fault.name == "swapped" and (kind, incident.also) == (Kind.LATE, (Kind.REORDERED,)):
            kind = Kind.REORDERED
        return kind.value == self.fault.kind and incident.shards == (self.shard,) and fits


def simulated(catalogue: Catalogue) -> list[InjectedFault]:
    """Return the single faults of the catalogue that the simulated chat can have."""
    return [
        fault
        for fault in catalogue.faults
        if not fault.beside and (_build_of(fault) or fault.name in {**OUTSIDE, **OF_A_SHARD, **OF_A_LINK})
    ]


def _build_of(fault: InjectedFault) -> Build | None:
    name = fault.steps[0].build.partition(":")[0]
    return None if fault.name in OUTSIDE else BUILDS.get(name)


def place(fault: InjectedFault, shard: str, node: str) -> Placed:
    """Put a fault at this node, or in the whole shard if the catalogue has it there."""
    is_of_node = re.search(r"-\d$", fault.steps[0].node or fault.steps[0].target) or fault.name == "one-user"
    return Placed(fault, shard, node if is_of_node else "")


def draw_pair(random: Random, faults: Sequence[InjectedFault]) -> tuple[Placed, Placed]:
    """Draw two different faults at different places. A fault of a whole shard has the shard for itself."""
    while True:
        places = [(shard, f"{shard}-{number}") for shard in ("us-east", "singapore") for number in (1, 2, 3)]
        (one, other) = (
            place(fault, *where)
            for fault, where in zip(random.sample(faults, 2), random.sample(places, 2), strict=True)
        )
        if one.shard != other.shard or (one.node and other.node):
            return one, other


# --- playing ------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Played:
    """What the fleet reported while several faults were active, and afterwards."""

    changes: list[IncidentChanged] = field(default_factory=list)
    pages: dict[str, list[Incident]] = field(default_factory=dict)
    """The open incidents at the end of each phase."""

    def record(self, event: Event) -> None:
        if isinstance(event, IncidentChanged):
            self.changes.append(event)

    def open(self) -> list[Incident]:
        last = {change.incident.id: change.incident for change in self.changes}
        return [incident for incident in last.values() if incident.resolved_wall is None]

    def opened(self) -> int:
        return len({change.incident.id for change in self.changes})


def play(faults: Sequence[Placed], seed: int, catalogue: Catalogue) -> Played:
    """Play faults that begin within a second and end one after the other."""
    clock, played = VirtualClock(), Played()
    run_seeded(seed, clock, _play, faults, seed, catalogue.times.fit(demo_config()), clock, played)
    return played


async def _play(
    faults: Sequence[Placed], seed: int, config: Config, clock: VirtualClock, played: Played
) -> None:
    chance, stop = Random(seed), trio.Event()
    async with trio.open_nursery() as nursery:
        world = World(config, Random(chance.random()), clock, CHECKS_MISSED_S)
        world.chats = {shard.name: CatalogueChat(world, shard) for shard in config.shards}
        plan = make_plan(config, Random(seed), outsiders=True)
        offset_s = world.wall() - trio.current_time()
        numbers = count(1)
        watch = Watch(
            config,
            plan.canaries,
            plan.routes,
            offset_s,
            lambda wall: IncidentId(f"{wall:.0f}-{next(numbers)}"),
        )
        fleet = Fleet(
            plan=plan,
            drivers=world.chats,
            watch=watch,
            outputs=[played.record],
            random=chance,
            epoch="e1",
            wall_offset_s=offset_s,
            network=world,
            stop=stop,
        )
        lasting_s = max(placed.fault.lasts_s for placed in faults)
        stage = Stage(world, chance, 1.0, 1.0, True, lambda _: None, _no_kill)
        nursery.start_soon(run_fleet, fleet)
        await trio.sleep(WELL_S)
        async with trio.open_nursery() as active:
            for number, placed in enumerate(faults):
                active.start_soon(_break, stage, placed, lasting_s + number * ALONE_S)
                await trio.sleep(chance.random())
            await trio.sleep(lasting_s - 2 * len(faults))
            played.pages["all"] = played.open()
            await trio.sleep(ALONE_S)
            played.pages["later"] = played.open()
        with trio.move_on_after(ENDS_WITHIN_S):
            while played.open():  # noqa: ASYNC110 - there is no event to wait for
                await trio.sleep(1)
        played.pages["end"] = played.open()
        stop.set()
        nursery.cancel_scope.cancel()


async def _no_kill(down_s: float) -> None:
    raise AssertionError("the agent is not killed here")


async def _break(stage: Stage, placed: Placed, lasting_s: float) -> None:
    world, fault = stage.world, placed.fault
    if fault.name in OUTSIDE:
        await OUTSIDE[fault.name](stage, world.nodes[placed.node], lasting_s)
    elif fault.name in OF_A_SHARD:
        await OF_A_SHARD[fault.name](stage, placed.shard, lasting_s)
    elif fault.name in OF_A_LINK:
        far = next(
            region for region, shard in world.links if shard == placed.shard and region != placed.shard
        )
        await OF_A_LINK[fault.name](stage, world.links[far, placed.shard], lasting_s)
    else:
        build = _build_of(fault)
        assert build is not None
        if isinstance(build, Deployed) and fault.name == "one-user":
            user = f"{placed.shard}-at-{placed.node}"
            build = replace(build, name=f"one-user:{user}", deaf_user=user)
        nodes = (
            [placed.node]
            if placed.node and fault.name != "one-user"
            else [node.name for node in world.nodes_of(placed.shard)]
        )
        await _deploy(world, nodes, build)
        await trio.sleep(lasting_s)
        await _deploy(world, nodes, GOOD)


async def _deploy(world: World, nodes: Sequence[str], build: Build) -> None:
    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(partial(world.restart, world.nodes[node], 0.4, build, GOING_AWAY))


def catalogue() -> Catalogue:
    return parse_catalogue(CATALOGUE.read_text())


def report(faults: Sequence[Placed], played: Played) -> str:
    """Return an empty string if each fault has one incident with its kind and scope, or what was reported
    instead.
    """
    said = played.pages["all"]
    found = [[incident for incident in said if placed.is_reported_by(incident)] for placed in faults]
    if len(said) == len(faults) and all(len(each) == 1 for each in found):
        return ""
    return (
        "; ".join(
            (
                f"{incident.kind.value} on {','.join(incident.shards)} "
                f"[{' | '.join(explanations(incident.scope))[:150]}]"
            )
            + (f" also {','.join(kind.value for kind in incident.also)}" if incident.also else "")
            for incident in said
        )
        or "nothing"
    )
