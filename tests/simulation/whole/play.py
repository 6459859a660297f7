"""Simulates two or three whole agents, as `canary run` runs them, on one chat.

Everything that happens follows from one seed. In it are heartbeats, probes, clean-up, journal and sums,
metrics and status, alerts, peers, and reloads. The export of traces and the rendering of the live page are
not: each has a process of its own. A run has a phase with disruptions, and then one without, in which
everything must recover.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import trio

from canary.events import ResultRow
from canary.judge.share import measure
from tests.simulation.clock import VirtualClock
from tests.simulation.disruptions import Disruption, Stage
from tests.simulation.play import UNHURRIED, run_seeded, sped_up, unit_of_time
from tests.simulation.whole.deployment import (
    PROBE_PERIOD_S,
    RENEW_MIN_S,
    ChatShape,
    Deployment,
    Sending,
    ShardEntry,
    nodes_of,
    some_functions,
)
from tests.simulation.whole.destinations import Internet
from tests.simulation.whole.disruptions import OF_AGENTS, OF_CHAT, OF_FUNCTIONS, Site, WholeDisruptions
from tests.simulation.whole.driver import Service
from tests.simulation.whole.host import Host
from tests.simulation.whole.machine import Machine, simulated_system
from tests.simulation.whole.shapes import ShapedWorld
from tests.simulation.whole.stores import Stores

WARM_UP_S = 15.0
EVIDENCE_S = 45.0
"""How long after a disruption its last evidence may come: a deadline of a probe or the audit window, and the
wait for a session.
"""
POD_EVIDENCE_S = 120.0
"""With pods, a failed probe waits this much longer for a restart that would explain it."""
RECOVERY_MAX_S = 3600.0
"""The limit from the last disruption to the end of the last alert.

It allows for the proof that a small loss is over.
"""
STOP_MAX_S = 60.0


@dataclass(frozen=True)
class Options:
    seed: int
    agents: int
    period_s: float
    renew_s: float
    speedup: int
    nodes: int
    disrupted_s: float
    """The length of the phase in which disruptions begin."""
    gap_s: float
    """The mean time between two of them."""
    kinds: tuple[str, ...]
    """Each disruption is one of these. A kind that is listed twice is twice as frequent."""
    functions: frozenset[str] | None = None
    """Those at the start. None: they are drawn."""
    probe_period_s: float = PROBE_PERIOD_S
    poll_s: float = 2.0
    """The agents look for work less often than by default, because that would take most of the time and show
    nothing here.
    """
    evaluate_s: float = 1.0
    """The time between two evaluations of an open incident, which take most of the time of a long one."""
    chat: ChatShape = field(default_factory=ChatShape)
    resolve_hold_s: float = 10.0
    turns: tuple[str, ...] = ()
    """Faults that follow each other, beside the disruptions of `kinds`."""
    sending: Sending = field(default_factory=Sending)
    has_second_shard: bool = False
    pager_keys: tuple[str, ...] = ()
    """Further lines of the table `[alerts.pager]`."""
    has_peers: bool = True
    routes_by_shard: bool = False
    """True if each shard has a webhook and a pager of its own, by the key `shards`."""
    is_scheduled: bool = False
    """True if no agent runs but those that the script starts."""
    recovery_max_s: float = RECOVERY_MAX_S

    @property
    def tick_factor(self) -> float:
        """The multiple of `TICK_S` after which the judge gets the new facts and signs of life."""
        return UNHURRIED["TICK_S"] * min(self.poll_s / Options.poll_s, 4)


def draw(seed: int) -> Options:
    random = Random(f"whole {seed}")
    # Each run has few kinds, because it then reaches rarer states than a run with all.
    kinds = (
        *random.sample(OF_CHAT, random.randint(0, 2)),
        *random.choices(OF_FUNCTIONS, weights=(3, 2, 2, 1), k=random.randint(1, 2)),
        *random.sample(OF_AGENTS, random.choice([0, 2, 3, 4, 5])),
    )
    return Options(
        seed=seed,
        agents=random.choice([2, 2, 2, 3]),
        period_s=random.choice([2.0, 5.0, 5.0]),
        renew_s=random.choice([RENEW_MIN_S, RENEW_MIN_S, 180.0]),
        speedup=random.choice([1, 1, 2]),
        nodes=random.choice([2, 3, 3]),
        disrupted_s=120.0,
        gap_s=random.choice([8.0, 15.0, 50.0]),
        kinds=kinds,
    )


def draw_with_chat(seed: int) -> Options:
    """Return the options of `draw` for a chat that the seed chooses too.

    In half of the runs, one fault turns into others.
    """
    options, random = draw(seed), Random(f"chat {seed}")
    chat = ChatShape(
        access=random.choice(["nodes", "balancer", "balancer", "pods"]),
        names_nodes=random.random() < 0.6,
        names_builds=random.random() < 0.6,
        has_history=random.random() < 0.7,
        users=random.choice([0, 0, 12]),
    )
    if chat.access == "balancer":
        chat = _with_balancer(chat, Random(f"balancer {seed}"))
    own = ("pod replaced",) * (chat.access == "pods")
    if chat.users:
        own += ("user banned" if random.random() < 0.5 else "accounts deaf",)
    options = replace(
        options, chat=chat, kinds=options.kinds + own, resolve_hold_s=random.choice([10.0, 60.0])
    )
    if random.random() < 0.5:
        return options
    first, other = random.choices([*OF_CHAT, *("killed", "local fan-out", "paused", "slow") * 4], k=2)
    turns = first, random.choice([first, other, other, "all down"])
    return replace(
        options, turns=turns, kinds=("reload", *own), gap_s=100.0, agents=random.choice([1, 2]), period_s=2.0
    )


def with_further_nodes(options: Options) -> Options:
    """Give a chat that names and counts its nodes more of them than `min_nodes` and its planned canaries."""
    chat = options.chat
    if not (chat.names_nodes and chat.states_min_nodes):
        return options
    return replace(options, nodes=4, chat=replace(chat, states_min_nodes=False, keys=("min_nodes = 2",)))


def _with_balancer(chat: ChatShape, random: Random) -> ChatShape:
    return replace(
        chat,
        policy=random.choice(["round robin", "least connections", "by source"]),
        others=random.choice([0, 20, 200]),
        states_min_nodes=random.random() < 0.7,
    )


def draw_with_sending(seed: int) -> Options:
    """Return the options of `draw_with_chat` with a period of the shard's own. Mostly, all regions send."""
    options, all_regions = draw_with_chat(seed), seed % 4 != 0
    if options.turns:
        return replace(options, agents=2, sending=Sending(all_regions, general_period_s=6.0))
    # At 5 s, added regions and nodes keep the chat's limits. The checks allow time by this longer period.
    sending = Sending(all_regions, general_period_s=2.5)
    return replace(options, period_s=5.0, sending=sending, has_second_shard=seed % 2 == 0)


@dataclass
class Run:
    """A simulation of whole agents: what they reported, and what truly happened."""

    options: Options
    site: Site
    source: WholeDisruptions
    healed_at: float = inf
    """When the last disruption ended."""
    stopped_at: float = inf
    hanging: list[str] = field(default_factory=list)
    """The machines whose agent did not end in time."""
    measured_at: dict[ResultRow, float] = field(default_factory=dict)

    @property
    def disruptions(self) -> list[Disruption]:
        return self.source.drawn

    @property
    def hosts(self) -> list[Host]:
        return self.site.hosts


Script = Callable[[Run], Awaitable[None]]


async def disrupt_at_random(run: Run) -> None:
    options, random = run.options, run.site.stage.random
    ends_at = trio.current_time() + options.disrupted_s
    async with trio.open_nursery() as together:
        if options.turns:
            together.start_soon(_turn, run)
        while trio.current_time() < ends_at:
            lasting_s = random.choice([5, 30, 80]) * random.uniform(0.5, 1.5)
            together.start_soon(run.source.play_kind, random.choice(options.kinds), lasting_s)
            await trio.sleep(min(random.expovariate(1 / options.gap_s), ends_at - trio.current_time() + 1))


async def _turn(run: Run) -> None:
    # The next fault begins during the one before, at its end, or while its incident recovers.
    random = run.site.stage.random
    async with trio.open_nursery() as together:
        for kind in run.options.turns:
            lasting_s = random.choice([40.0, 80.0, 180.0])
            together.start_soon(run.source.play_kind, kind, lasting_s)
            await trio.sleep(lasting_s + random.choice([-15.0, 0.1, 6.0, 30.0]))


@contextmanager
def simulated(options: Options, script: Script = disrupt_at_random) -> Iterator[Run]:
    """Play a run to its end, and yield it. The journals exist until the block ends."""
    clock, runs = VirtualClock(), list[Run]()
    memory = "/dev/shm" if Path("/dev/shm").is_dir() else None
    with TemporaryDirectory(prefix="canary-simulation-", dir=memory) as folder:
        with (
            simulated_system(clock.current_time, options.poll_s),
            unit_of_time(1.0, _unhurried(options) | {"EVALUATE_S": options.evaluate_s}),
            sped_up(options.speedup),
            _times_of_rows() as measured_at,
        ):
            run_seeded(options.seed, clock, _simulate, options, script, clock, Path(folder), runs)
        runs[0].measured_at = measured_at
        yield runs[0]


@contextmanager
def _times_of_rows() -> Iterator[dict[ResultRow, float]]:
    """Record when each row was last measured. An event can come later, and does not have that time."""
    measured_at, with_rows = dict[ResultRow, float](), measure._with_rows

    def timed(sources, readings, before):
        share = with_rows(sources, readings, before)
        measured_at.update((row, readings[0].now) for shard in share.measured for row in shard.recent)
        return share

    measure._with_rows = timed
    try:
        yield measured_at
    finally:
        measure._with_rows = with_rows


def _unhurried(options: Options) -> dict[str, float]:
    factor = options.poll_s / Options.poll_s
    polls = dict.fromkeys(("CHECK_S", "LOOP_CHECK_S", "JOURNAL_CHECK_S"), factor)
    ticks = {"TICK_S": options.tick_factor, "BEHIND_S": min(factor, 4)}
    return UNHURRIED | polls | ticks


async def _simulate(
    options: Options, script: Script, clock: VirtualClock, folder: Path, runs: list[Run]
) -> None:
    async with trio.open_nursery() as nursery:
        site = _site(options, clock, folder, nursery)
        runs.append(run := Run(options, site, WholeDisruptions(site)))
        if not options.is_scheduled:
            for host in site.hosts:
                nursery.start_soon(host.run)
            await trio.sleep(WARM_UP_S)
        await script(run)
        run.healed_at = trio.current_time()
        await _recover(run)
        run.stopped_at = trio.current_time()
        for host in site.hosts:
            host.stop()
        with trio.move_on_after(STOP_MAX_S):
            for host in site.hosts:
                await host.wait_ended()
        run.hanging = [host.machine.name for host in site.hosts if host.is_running]
        nursery.cancel_scope.cancel()


def _site(options: Options, clock: VirtualClock, folder: Path, nursery: trio.Nursery) -> Site:
    random = Random(f"world {options.seed}")
    world = ShapedWorld(options.period_s, options.nodes, options.chat, Random(random.random()), clock)
    shard = ShardEntry("s0", 0, nodes_of("s0", options.nodes), some_functions(random))
    if options.functions is not None:
        shard.functions = set(options.functions)
    regions = [[f"r{number}"] for number in range(options.agents)]
    deployment = world.deployment = Deployment(
        options.period_s,
        options.renew_s,
        regions,
        {"s0": shard},
        options.probe_period_s,
        options.chat,
        options.resolve_hold_s,
        options.sending,
        pager_keys=options.pager_keys,
        routes_by_shard=options.routes_by_shard,
        has_peers=options.has_peers,
    )
    if options.has_second_shard:
        deployment.shards["s1"] = ShardEntry("s1", options.agents - 1, nodes_of("s1", 2), set())
    service, internet, hosts = Service(world, Stores(world, random, nursery)), Internet(world), list[Host]()
    for number in range(options.agents):
        name = f"m{number}"
        machine = Machine(name, world, Random(random.random()), folder / name, internet, service)
        internet.machines[name] = machine
        hosts.append(Host(number, machine, deployment))
    stage = Stage(world, random, options.period_s, 1.0, False, clock.jump, None)
    return Site(stage, service, internet, deployment, hosts, nursery)


async def _recover(run: Run) -> None:
    """Wait until no incident and no alert is open.

    A check after the run decides whether that took too long.
    """
    await trio.sleep(EVIDENCE_S + (POD_EVIDENCE_S if run.options.chat.access == "pods" else 0))
    with trio.move_on_after(run.options.recovery_max_s):
        while all(host.is_running for host in run.hosts) and (
            run.site.internet.open_alerts() or any(host.open_incidents() for host in run.hosts)
        ):
            follow_ticket(run)
            await trio.sleep(5.0)


def follow_ticket(run: Run) -> None:
    """Do what an open ticket about too few nodes asks for: keep the canaries no longer on one node."""
    if any(alert.incident and alert.incident.coverage for alert in run.site.internet.open_alerts()):
        for balancer in run.site.stage.world.balancers.values():
            if balancer.policy == "by source":
                balancer.policy = "random"
