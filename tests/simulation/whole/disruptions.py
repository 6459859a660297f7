"""What happens to whole agents and to the functions of the chat, besides the disruptions of
`tests.simulation.disruptions`.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

import trio

from canary.drivers.probes import Action
from canary.events import Kind
from canary.probe_plan import probe_users
from canary.testing.memory import GOOD, Build
from tests.simulation import disruptions as of_fleet
from tests.simulation.chat import Node
from tests.simulation.disruptions import (
    BROKEN,
    GOING_AWAY,
    GONE,
    LIVE,
    NOTHING,
    Disruption,
    DisruptionSource,
    Play,
    Stage,
)
from tests.simulation.whole.deployment import CHANGES, RENEW_MIN_S, Deployment, shard_in_chat
from tests.simulation.whole.destinations import Internet
from tests.simulation.whole.driver import TEXT_CALLS, Service
from tests.simulation.whole.host import Host

CALL_KINDS = {
    "attach": {Kind.UNCONNECTABLE, Kind.DETACHED, Kind.UNMEASURED},
    "send": {Kind.REJECTED},
    "read": {Kind.UNREADABLE},
    "replay": {Kind.UNREADABLE},
}
"""The kinds of failure of text that may page while a call is refused."""

CLOCK_ERRORS_S = (0.3, 4.0, 90.0, 3600.0, 366 * 86400.0)


@dataclass(frozen=True)
class Site:
    """What the disruptions of this module act on."""

    stage: Stage
    service: Service
    internet: Internet
    deployment: Deployment
    hosts: list[Host]
    nursery: trio.Nursery


# --- the chat -----------------------------------------------------------------------------------------------


async def refuse_calls(site: Site, refusing: dict[str, list[Node]], lasting_s: float) -> None:
    """Refuse one call after the other, each on its own nodes, as an outage that spreads does."""
    for call, nodes in refusing.items():
        for node in nodes:
            node.refused_calls.add(call)
        await trio.sleep(lasting_s / len(refusing) / 2)
    await trio.sleep(lasting_s)
    for call, nodes in refusing.items():
        for node in nodes:
            node.refused_calls.remove(call)


async def spread_outage(site: Site, call: str, nodes: list[Node], lasting_s: float) -> None:
    """Refuse a call on the first node.

    Its clients then overload the others, which refuse new sessions for two renewals.
    """
    nodes[0].refused_calls.add(call)
    await trio.sleep(lasting_s / 4)
    for node in nodes[1:]:
        node.refused_calls.add("attach")
    await trio.sleep(2 * RENEW_MIN_S)
    for node in nodes:
        node.refused_calls.clear()


async def break_functions(site: Site, nodes: list[Node], functions: frozenset[str], lasting_s: float) -> None:
    """Deploy a build in which these functions fail without an error, and roll it back."""
    world, random = site.stage.world, site.stage.random
    for build, broken, kept_s in (
        (Build(site.deployment.new_name("bad-")), functions, lasting_s),
        (GOOD, (), 0),
    ):
        for node in nodes:
            await world.restart(node, random.uniform(0.3, 2.5), build, GOING_AWAY)
            node.broken_functions = set(broken)
            await trio.sleep(random.uniform(0, 3))
        await trio.sleep(kept_s)


def close_sessions(site: Site, node: Node) -> None:
    site.stage.world.truth.restarts.append((trio.current_time(), node.name))
    for session in list(node.sessions):
        session.end(site.stage.random.choice([GOING_AWAY, BROKEN]))


async def close_sessions_once(site: Site, node: Node, lasting_s: float) -> None:
    await site.service.endings.park()
    close_sessions(site, node)


async def stop_all(site: Site, shard: str, lasting_s: float) -> None:
    """Stop every node, whichever fault it has."""
    nodes = site.stage.world.nodes_of(shard)
    for node in nodes:
        node.up, node.starts = False, node.starts + 1
        close_sessions(site, node)
    await trio.sleep(lasting_s)
    for node in nodes:
        node.up = True


async def replace_pod(site: Site, node: Node) -> None:
    # The address changes before the node is up. Otherwise an attempt that is under way would get a session at
    # the old one.
    world, down_s = site.stage.world, site.stage.random.uniform(0.6, 2.5)
    async with trio.open_nursery() as together:
        together.start_soon(world.restart, node, down_s, node.build, GOING_AWAY)
        await trio.sleep(down_s - 0.5)
        world.renew_address(node)


async def ban(site: Site, shard: str, lasting_s: float) -> None:
    """Refuse one of the accounts that have a session."""
    world = site.stage.world
    sessions = [
        one for node in world.nodes_of(shard) for one in node.sessions if one.chat is world.chats[shard]
    ]
    for session in site.stage.random.sample(sessions, min(1, len(sessions))):
        world.banned.add(session.canary.name)
        session.end(BROKEN)
        await trio.sleep(lasting_s)
        world.banned.remove(session.canary.name)


async def deafen(site: Site, shard: str, lasting_s: float) -> None:
    """Let a quarter of the accounts get no events of any kind, as a lost partition of the fan-out does."""
    world, names = site.stage.world, set[str]()
    for plan in (host.lives[-1].plan for host in site.hosts):
        users = (*plan.canaries, *probe_users(plan.probes))
        names |= {user.name for user in users if shard_in_chat(user.shard) == shard}
        names.update(*(spares for name, spares in plan.spare_users.items() if shard_in_chat(name) == shard))
    deaf = set(site.stage.random.sample(sorted(names), len(names) // 4))
    world.deaf_accounts |= deaf
    await trio.sleep(lasting_s)
    world.deaf_accounts -= deaf


# --- the agents ---------------------------------------------------------------------------------------------


async def at_an_ending(site: Site, act: Callable[[], None]) -> None:
    """Call `act`, which cancels tasks, a few steps of the scheduler before or after something else ends: a
    call, or all sessions of a node.
    """
    random, steps = site.stage.random, [act]
    with trio.move_on_after(5):
        await site.service.endings.park()
    if random.random() < 0.5:
        nodes = [node for node in site.stage.world.nodes.values() if node.sessions]
        steps += [partial(close_sessions, site, node) for node in random.sample(nodes, min(1, len(nodes)))]
    for step in random.sample(steps, len(steps)):
        for _ in range(random.randrange(4)):
            await trio.lowlevel.checkpoint()
        step()


async def restart_after(site: Site, host: Host, down_s: float) -> None:
    await host.wait_ended()
    await trio.sleep(down_s)
    site.nursery.start_soon(host.run)
    await trio.sleep(0.01)


async def stop(site: Site, host: Host, lasting_s: float) -> None:
    await at_an_ending(site, host.stop)
    if site.stage.random.random() < 0.3:
        await at_an_ending(site, host.stop)
    await restart_after(site, host, site.stage.random.choice([0.1, 3.0, lasting_s]))


async def kill(site: Site, host: Host, lasting_s: float) -> None:
    await at_an_ending(site, host.kill)
    await restart_after(site, host, site.stage.random.choice([0.1, 3.0, lasting_s]))


async def fill_disk(site: Site, host: Host, lasting_s: float) -> None:
    host.machine.is_disk_full = True
    await trio.sleep(lasting_s)
    host.machine.is_disk_full = False


async def set_clock_wrong(site: Site, host: Host, lasting_s: float) -> None:
    random = site.stage.random
    host.machine.clock_error_s = random.choice([-1, 1]) * random.choice(CLOCK_ERRORS_S)
    await trio.sleep(lasting_s)
    host.machine.clock_error_s = 0.0


async def isolate(site: Site, host: Host, lasting_s: float) -> None:
    host.machine.is_isolated = True
    await trio.sleep(lasting_s)
    host.machine.is_isolated = False


async def fail_destinations(site: Site, lasting_s: float) -> None:
    site.internet.are_destinations_down = True
    await trio.sleep(lasting_s)
    site.internet.are_destinations_down = False


async def reconfigure(site: Site, change: str, lasting_s: float) -> None:
    """Change the configuration, and reload one agent after the other."""
    random = site.stage.random
    CHANGES[change](site.deployment, random)
    for host in random.sample(site.hosts, len(site.hosts)):
        await at_an_ending(site, host.reload)
        await trio.sleep(random.choice([0.0, 1.0, 8.0]))


HOST = {
    "agent stopped": (stop, "process"),
    "agent killed": (kill, "process"),
    "disk full": (fill_disk, "disk"),
    "clock wrong": (set_clock_wrong, "clock"),
    "peer absent": (isolate, "peers"),
}
"""By name: the function that disrupts a host, and the part of it that no other disruption can use
meanwhile.
"""

OF_CHAT = (
    *of_fleet.FAULTS,
    *of_fleet.NODE,
    *of_fleet.SHARD,
    "link cut",
)
OF_FUNCTIONS = ("calls refused", "outage spreads", "functions broken", "sessions closed")
OF_AGENTS = (*HOST, *CHANGES, "destinations down", "stalled", "unplugged")


class WholeDisruptions(DisruptionSource):
    """Draws the disruptions of both modules, on the shards that the agents watch at the time."""

    def __init__(self, site: Site) -> None:
        super().__init__(site.stage, set())
        self._site = site

    async def play_kind(self, kind: str, lasting_s: float) -> None:
        self._kinds = {kind}
        await self.play_one(lasting_s)

    def _places(self, disruption: Disruption) -> set[str]:
        if disruption.kind == "unplugged":
            return {"agent", "links"}
        if disruption.kind == "link cut":
            return {"links"}
        if disruption.kind in OF_FUNCTIONS and disruption.place == disruption.shard:
            return {node.name for node in self._stage.world.nodes_of(disruption.shard)}
        return super()._places(disruption)

    def _all(self, lasting_s: float) -> list[tuple[Disruption, Play]]:
        shards = self._site.deployment.shards
        places = {"agent", *shards, *(node for shard in shards.values() for node in shard.nodes)}
        places |= {
            f"{region}-{shard}"
            for regions in self._site.deployment.regions
            for region in regions
            for shard in shards
        }
        known = [
            (disruption, play) for disruption, play in super()._all(lasting_s) if disruption.place in places
        ]
        return [
            *known,
            *self._of_functions(lasting_s),
            *self._of_agents(lasting_s),
            *self._of_shards(lasting_s),
        ]

    def _of_shards(self, lasting_s: float) -> Iterator[tuple[Disruption, Play]]:
        site, refused = self._site, GONE | {Kind.UNDELIVERED, Kind.UNCONNECTABLE, Kind.UNREADABLE}
        for shard in site.deployment.shards:
            yield (
                Disruption("all down", f"{shard} power", shard, GONE),
                partial(stop_all, site, shard, lasting_s),
            )
            yield (
                Disruption("user banned", f"{shard} users", shard, refused),
                partial(ban, site, shard, lasting_s),
            )
            yield (
                Disruption("accounts deaf", f"{shard} users", shard, LIVE),
                partial(deafen, site, shard, 2 * lasting_s),
            )
            for node in site.stage.world.in_service(shard):
                yield Disruption("pod replaced", node.name, shard, NOTHING), partial(replace_pod, site, node)

    def _of_functions(self, lasting_s: float) -> list[tuple[Disruption, Play]]:
        site, random, world = self._site, self._stage.random, self._stage.world
        actions = sorted(_subclasses(Action))
        drawn: list[tuple[Disruption, Play]] = []
        for shard, entry in site.deployment.shards.items():
            node = world.nodes[random.choice(sorted(entry.nodes))]
            place, nodes = random.choice([(node.name, [node]), (shard, world.nodes_of(shard))])
            calls = random.sample(TEXT_CALLS, random.choice([0, 1, 2, 3, 4]))
            calls += random.sample(actions, random.choice([0, 1, 8]) if calls else 8)
            watched = [world.nodes[name] for name in sorted(entry.nodes)]
            refusing = {call: random.sample(watched, random.randint(1, len(watched))) for call in calls}
            says = frozenset(kind for call in calls for kind in CALL_KINDS.get(call, ()))
            refusal = Disruption("calls refused", shard, shard, says, share=float(calls[0] == "send"))
            drawn.append((refusal, partial(refuse_calls, site, refusing, lasting_s)))
            call, order = random.choice(["send", "send", "read"]), random.sample(watched, len(watched))
            spreading = Disruption(
                "outage spreads", shard, shard, frozenset(CALL_KINDS[call] | CALL_KINDS["attach"])
            )
            drawn.append((spreading, partial(spread_outage, site, call, order, lasting_s)))
            functions = frozenset(name for name in sorted(entry.functions) if random.random() < 0.6)
            broken = Disruption("functions broken", place, shard, NOTHING, functions=functions)
            drawn.append((broken, partial(break_functions, site, nodes, functions, 2 * lasting_s)))
            closing = Disruption("sessions closed", node.name, shard, NOTHING)
            drawn.append((closing, partial(close_sessions_once, site, node, lasting_s)))
        return drawn

    def _of_agents(self, lasting_s: float) -> list[tuple[Disruption, Play]]:
        site = self._site
        drawn: list[tuple[Disruption, Play]] = [
            (
                Disruption("destinations down", "destinations", "", NOTHING),
                partial(fail_destinations, site, lasting_s),
            )
        ]
        for change in CHANGES:
            drawn.append(
                (
                    Disruption(change, "configuration", "", NOTHING),
                    partial(reconfigure, site, change, lasting_s),
                )
            )
        for host in site.hosts:
            for kind, (disrupt, part) in HOST.items():
                place = f"{host.machine.name} {part}"
                drawn.append((Disruption(kind, place, "", NOTHING), partial(disrupt, site, host, lasting_s)))
        return drawn


def _subclasses(base: type) -> set[str]:
    return {
        name for subclass in base.__subclasses__() for name in (subclass.__name__, *_subclasses(subclass))
    }
