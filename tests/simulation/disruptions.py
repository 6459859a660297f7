"""The disruptions of a simulated chat and of the agent. Their durations and places follow from the seed."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from math import inf
from random import Random

import trio

from canary.events import Kind
from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.chat import Gate, Node, World

GOING_AWAY = "the chat closed with 1001 (going away) restarting"
BROKEN = "the connection broke"

Kinds = frozenset[Kind]
NOTHING: Kinds = frozenset()
GONE: Kinds = frozenset({Kind.DETACHED, Kind.REJECTED, Kind.UNACKED, Kind.UNMEASURED})
"""The kinds of failure that may be reported for a place that cannot be reached."""


@dataclass(slots=True)
class Disruption:
    """One disruption, kept for the checks after the run."""

    kind: str
    place: str
    shard: str
    """Empty: the agent itself is disrupted."""
    says: Kinds
    """The kinds of failure that may page because of it. Empty: it is harmless and must never page."""
    share: float = 0.0
    """Share of all steps at some place that surely fail while it lasts."""
    from_at: float = inf
    until_at: float = inf
    functions: frozenset[str] = frozenset()
    """The functions besides text that surely fail while it lasts."""

    @property
    def grave(self) -> bool:
        return bool(self.says)

    def touches(self, from_at: float, until_at: float) -> bool:
        return self.from_at <= until_at and self.until_at >= from_at


@dataclass(frozen=True, slots=True)
class Stage:
    """What a disruption can act on."""

    world: World
    random: Random
    period_s: float
    unit_s: float
    outsiders: bool
    """There are canaries that detect leaks."""
    jump: Callable[[float], None]
    """Stop the agent for this many seconds while everything else goes on."""
    kill: Callable[[float], Awaitable[None]]
    """Kill the agent and restart it after this many seconds."""


# --- builds: what a node does wrong while it runs one -------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Fault:
    says: Kinds
    make: Callable[[float, float], Build]
    """Builds the faulty build from the share that fails and the unit of time."""
    sure: bool = True
    """The share surely fails. Otherwise the loss depends on the messages and sessions."""


LIVE = frozenset({Kind.UNDELIVERED})
LOSING = LIVE | {Kind.LOST}
SILENT = LIVE | {Kind.LATE}
SLOW = SILENT | {Kind.REORDERED}

FAULTS = {
    "local fan-out": Fault(LIVE, lambda share, unit_s: LOCAL_FANOUT),
    "drops": Fault(LIVE, lambda share, unit_s: Build("drops", dropped=share)),
    "deaf": Fault(LIVE, lambda share, unit_s: Build("deaf", deaf=share)),
    "deaf to large": Fault(LIVE, lambda share, unit_s: Build("small-only", deaf_to_large=True), False),
    "deaf to unicode": Fault(LIVE, lambda share, unit_s: Build("ascii-only", deaf_to_unicode=True), False),
    "deaf on old sessions": Fault(
        LIVE, lambda share, unit_s: Build("tires", deaf_after_s=60 * unit_s), False
    ),
    "too late": Fault(SLOW, lambda share, unit_s: Build("too-late", delay_s=(5.5 * unit_s, 8 * unit_s))),
    "slow": Fault(SLOW, lambda share, unit_s: Build("slow", delay_s=(unit_s, 2 * unit_s))),
    "swaps": Fault(SLOW, lambda share, unit_s: Build("swaps", swapped=True)),
    "duplicates": Fault(frozenset({Kind.DUPLICATED}), lambda share, unit_s: Build("twice", duplicated=share)),
    "corrupts": Fault(frozenset({Kind.CORRUPTED}), lambda share, unit_s: Build("garbled", corrupted=share)),
    "leaks": Fault(frozenset({Kind.MISDELIVERED}), lambda share, unit_s: Build("leaky", leaks=True)),
    "refuses": Fault(frozenset({Kind.REJECTED}), lambda share, unit_s: Build("refusing", refused=share)),
    "never answers": Fault(frozenset({Kind.UNACKED}), lambda share, unit_s: Build("mute", unanswered=share)),
    "answers 500": Fault(frozenset({Kind.UNACKED}), lambda share, unit_s: Build("failing", failed=share)),
    "stores nothing": Fault(
        frozenset({Kind.LOST, Kind.UNREPLAYED, Kind.STALE}),
        lambda share, unit_s: Build("forgetful", unstored=share),
    ),
    "loses": Fault(
        LOSING | {Kind.UNREPLAYED, Kind.STALE},
        lambda share, unit_s: Build("losing", unstored=1.0, dropped=share),
    ),
    "not in the replay": Fault(
        frozenset({Kind.UNREPLAYED, Kind.STALE}), lambda share, unit_s: Build("no-replay", unreplayed=share)
    ),
    "neither live nor replayed": Fault(
        LIVE | {Kind.UNREPLAYED, Kind.STALE},
        lambda share, unit_s: Build("no-log", unreplayed=1.0, dropped=share),
    ),
    "store lags": Fault(
        frozenset({Kind.STALE}), lambda share, unit_s: Build("lagging", store_lag_s=(2 + 6 * share) * unit_s)
    ),
    "store lags too long": Fault(
        LOSING | {Kind.UNREPLAYED, Kind.STALE},
        lambda share, unit_s: Build("lagging", dropped=share, store_lag_s=(16 + 20 * share) * unit_s),
    ),
    "no hello": Fault(
        frozenset({Kind.DETACHED, Kind.UNCONNECTABLE}),
        lambda share, unit_s: Build("helloless", helloless=True),
        False,
    ),
    "no health checks": Fault(
        frozenset({Kind.DETACHED}), lambda share, unit_s: Build("checkless", checkless=True), False
    ),
}


async def run_build(stage: Stage, node: Node, build: Build, lasting_s: float) -> None:
    """Run a build on a node for a while.

    The node either switches at once, or restarts and closes its sockets.
    """
    if stage.random.random() < 0.5 and not build.helloless:
        node.build = build
        await trio.sleep(lasting_s)
        node.build = GOOD
    else:
        down_s = stage.random.uniform(0.3, 2.5) * stage.unit_s
        await stage.world.restart(node, down_s, build, GOING_AWAY)
        await trio.sleep(lasting_s)
        await stage.world.restart(node, down_s, GOOD, GOING_AWAY)


# --- from outside -------------------------------------------------------------------------------------------


async def be_down(stage: Stage, node: Node, lasting_s: float) -> None:
    await stage.world.restart(node, lasting_s, node.build, BROKEN)


async def restart(stage: Stage, node: Node, lasting_s: float) -> None:
    await stage.world.restart(
        node, stage.random.uniform(0.3, 4) * stage.unit_s, GOOD, stage.random.choice([GOING_AWAY, BROKEN])
    )


async def pause(stage: Stage, node: Node, lasting_s: float) -> None:
    await stage.world.hold([node.mouth, node.hands], lasting_s)


async def pause_a_moment(stage: Stage, node: Node, lasting_s: float) -> None:
    await stage.world.hold([node.mouth, node.hands], stage.random.uniform(0.2, 2.5) * stage.unit_s)


async def fall_silent(stage: Stage, node: Node, lasting_s: float) -> None:
    """Leave the websockets half-open: the node writes nothing to them, but still answers requests."""
    await stage.world.hold([node.mouth], lasting_s)


async def send_away(stage: Stage, node: Node, lasting_s: float) -> None:
    """Close every websocket soon after it opens with code 1000, after which official clients do not
    reconnect.
    """
    ends_at = trio.current_time() + lasting_s
    while trio.current_time() < ends_at:
        for session in list(node.sessions):
            session.end("the chat closed with 1000 (OK)", violation=True)
        await trio.sleep(stage.unit_s)


async def distrust(stage: Stage, node: Node, lasting_s: float) -> None:
    """Refuse the valid tokens of all new sessions."""
    stage.world.distrusted.add(node.name)
    for session in list(node.sessions):
        session.end(BROKEN)
    await trio.sleep(lasting_s)
    stage.world.distrusted.discard(node.name)


NODE: dict[str, tuple[Callable[[Stage, Node, float], Awaitable[None]], Kinds]] = {
    "killed": (be_down, GONE),
    "restarted": (restart, NOTHING),
    "paused": (pause, GONE | SILENT),
    "paused a moment": (pause_a_moment, NOTHING),
    "half-open": (fall_silent, GONE | SILENT),
    "sends clients away": (send_away, frozenset({Kind.DETACHED, Kind.UNMEASURED})),
    "distrusts": (distrust, frozenset({Kind.DETACHED, Kind.UNMEASURED})),
}
"""By name: the function that disrupts a node, and the kinds of failure that may be reported for it."""


async def cut(stage: Stage, link: Gate, lasting_s: float) -> None:
    await stage.world.hold([link], lasting_s)


async def lose_quorum(stage: Stage, shard: str, lasting_s: float) -> None:
    stage.world.leaderless.add(shard)
    await trio.sleep(lasting_s)
    stage.world.leaderless.discard(shard)


async def blind_oracles(stage: Stage, shard: str, lasting_s: float) -> None:
    stage.world.blind.add(shard)
    await trio.sleep(lasting_s)
    stage.world.blind.discard(shard)


async def roll(stage: Stage, shard: str, build: Build, pause_s: float) -> None:
    """Deploy a build to one node after the other."""
    for node in stage.world.nodes_of(shard):
        await stage.world.restart(node, stage.random.uniform(0.3, 2.5) * stage.unit_s, build, GOING_AWAY)
        await trio.sleep(pause_s)


async def roll_well(stage: Stage, shard: str, lasting_s: float) -> None:
    await roll(stage, shard, Build(f"good-{stage.random.randint(2, 9)}"), lasting_s / 10)


async def roll_badly(stage: Stage, shard: str, lasting_s: float) -> None:
    """Deploy the build of 9 December 2020, which delivers only to clients of its own node, and roll it
    back.
    """
    await roll(stage, shard, LOCAL_FANOUT, lasting_s / 3)
    await roll(stage, shard, GOOD, stage.period_s / 2)


SHARD: dict[str, tuple[Callable[[Stage, str, float], Awaitable[None]], Kinds]] = {
    "quorum lost": (lose_quorum, GONE),
    "oracles blind": (blind_oracles, frozenset({Kind.UNREADABLE})),
    "rollout": (roll_well, NOTHING),
    "bad rollout": (roll_badly, LIVE),
}


async def stall(stage: Stage, lasting_s: float) -> None:
    """Stop the agent. A long stop also ends some of its sessions."""
    lasting_s = stage.random.uniform(0.3, 12) * stage.unit_s
    stage.jump(lasting_s)
    if lasting_s > 4 * stage.unit_s:
        for node in stage.world.nodes.values():
            for session in list(node.sessions):
                if stage.random.random() < 0.5:
                    session.end("we closed with 1011 (internal error) keepalive ping timeout")


async def die(stage: Stage, lasting_s: float) -> None:
    await stage.kill(stage.random.uniform(0.5, 20) * stage.unit_s)


async def unplug(stage: Stage, lasting_s: float) -> None:
    """Disconnect the machine of the agent, so that it reaches neither a shard nor the control target."""
    stage.world.unplugged = True
    await stage.world.hold(list(dict.fromkeys(stage.world.links.values())), lasting_s)
    stage.world.unplugged = False


async def set_clock(stage: Stage, lasting_s: float) -> None:
    stage.world.wall_steps_s += stage.random.choice([-3600, 3600]) * stage.unit_s


AGENT: dict[str, Callable[[Stage, float], Awaitable[None]]] = {
    "stalled": stall,
    "killed and restarted": die,
    "unplugged": unplug,
    "clock set": set_clock,
}


# --- drawing ------------------------------------------------------------------------------------------------

Play = Callable[[], Awaitable[None]]


class DisruptionSource:
    """Draws disruptions at random, never two at one place at the same time."""

    def __init__(self, stage: Stage, kinds: set[str]) -> None:
        self._stage = stage
        self._kinds = kinds
        self._taken: set[str] = set()
        self.drawn: list[Disruption] = []

    async def play_one(self, lasting_s: float) -> None:
        """Play one disruption of a random kind at a random free place to its end.

        Do nothing if no place is free.
        """
        drawn = self._draw(lasting_s)
        if drawn is None:
            return
        disruption, play = drawn
        places = self._places(disruption)
        self._taken |= places
        disruption.from_at = trio.current_time()
        self.drawn.append(disruption)
        await play()
        disruption.until_at = trio.current_time()
        self._taken -= places

    def _places(self, disruption: Disruption) -> set[str]:
        """Return the places that a disruption occupies: a rollout takes all nodes of its shard, a lost
        network takes all links.
        """
        if disruption.kind == "unplugged":
            return {disruption.place, *(f"{region}-{shard}" for region, shard in self._stage.world.links)}
        if disruption.kind.endswith("rollout"):
            return {node.name for node in self._stage.world.nodes_of(disruption.shard)}
        return {disruption.place}

    def _draw(self, lasting_s: float) -> tuple[Disruption, Play] | None:
        free = [
            (disruption, play)
            for disruption, play in self._all(lasting_s)
            if not self._places(disruption) & self._taken
        ]
        kinds = sorted({disruption.kind for disruption, _ in free} & self._kinds)
        if not kinds:
            return None
        kind = self._stage.random.choice(kinds)
        return self._stage.random.choice([one for one in free if one[0].kind == kind])

    def _all(self, lasting_s: float) -> list[tuple[Disruption, Play]]:
        stage, found = self._stage, list[tuple[Disruption, Play]]()

        def add(disruption: Disruption, play: Callable[..., Awaitable[None]], *words: object) -> None:
            found.append((disruption, lambda: play(stage, *words, lasting_s)))

        for node in stage.world.nodes.values():
            for kind, fault in FAULTS.items():
                if kind == "leaks" and not stage.outsiders:
                    continue
                share = stage.random.choice([1.0, stage.random.uniform(0.2, 1.0)])
                build = fault.make(share, stage.unit_s)
                add(
                    Disruption(kind, node.name, node.shard, fault.says, share * fault.sure),
                    run_build,
                    node,
                    build,
                )
            for kind, (deed, says) in NODE.items():
                add(Disruption(kind, node.name, node.shard, says), deed, node)
        for (region, shard), link in stage.world.links.items():
            add(Disruption("link cut", f"{region}-{shard}", shard, GONE | SILENT), cut, link)
        for shard in stage.world.chats:
            for kind, (on_shard, says) in SHARD.items():
                add(Disruption(kind, shard, shard, says), on_shard, shard)
        for kind, to_agent in AGENT.items():
            add(Disruption(kind, "agent", "", NOTHING), to_agent)
        return found
