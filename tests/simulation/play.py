"""Simulates one fleet in virtual time. Everything that happens follows from one seed.

The fleet is the real one (clients, auditors, watch); the chat is `tests.simulation.chat`. A run has two
phases. In the first, disruptions come and go. In the second there are none, and the fleet must recover
completely.

Time has another unit here: one second in the constants of the program and in the time limits of the
configuration becomes `unit_s` seconds. So a fleet with one heartbeat a minute waits, polls and asks as often
per heartbeat as a fleet at 1 Hz.
"""

import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import blake2b
from math import inf
from random import Random
from typing import Any

import msgspec
import trio
from trio._core import (
    _run,  # there is no public way to seed the scheduler; test_seeds.py fails if this one disappears
)

import canary.plan
from canary.config import Config, Detection, Entry, Heartbeats, OwnHealth, Region, Secret, Shard, Traces
from canary.drivers.stream import CAPABILITIES
from canary.events import (
    Alarm,
    Attached,
    CanaryName,
    Change,
    Closed,
    Detached,
    Event,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Looked,
    Outcome,
    Sent,
    SentElsewhere,
    Settled,
    Tier,
)
from canary.fleet import Fleet, run_fleet
from canary.judge.batches import Deliveries, Expected
from canary.judge.watch import Watch
from canary.plan import Plan, make_plan
from tests.simulation import disruptions
from tests.simulation.chat import Spell, World
from tests.simulation.clock import VirtualClock
from tests.simulation.disruptions import Disruption, DisruptionSource, Stage

IN_UNITS = ("canary.", "tests.simulation.chat")
"""Modules whose constants in seconds are scaled to the unit of time."""

UNHURRIED = {"TICK_S": 5.0, "ALIVE_EVERY_S": 2.0}
"""Intervals that are made longer still.

At their normal length these checks would take most of the time and show nothing here.
"""

CAPACITY = 3.0
"""A shard carries this many times the usual heartbeats, and queues the rest."""

CALM_ROUNDS = 40
"""Number of rounds after the recovery in which nothing may page."""


# --- drawn from the seed ------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Options:
    seed: int
    hours: float
    """Length of the phase with disruptions."""
    period_s: float
    unit_s: float
    shards: int
    regions: int
    outsiders: bool
    speedup: int
    """A suspect shard gets at most this many times as many heartbeats."""
    loss: float
    """Share of deliveries that a healthy shard loses."""
    gap_rounds: float
    """Mean number of rounds between two disruptions."""
    crowd: float
    """Probability that another disruption joins the current one."""
    kinds: frozenset[str]


def draw(seed: int) -> Options:
    random = Random(f"options {seed}")
    kinds = [*disruptions.FAULTS, *disruptions.NODE, *disruptions.SHARD, *disruptions.AGENT, "link cut"]
    few = random.random() < 0.5  # runs with few kinds of disruptions reach rarer states than runs with all
    period_s = 60.0
    shards, regions = random.choice([(1, 1)] * 6 + [(1, 2), (2, 1)])
    return Options(
        seed=seed,
        # Scaled so that all seeds take about the same time.
        hours=round(random.uniform(20, 40) / (shards * regions), 1),
        period_s=period_s,
        unit_s=random.choice([0.5, 1.0, 1.0]) * period_s,
        shards=shards,
        regions=regions,
        outsiders=random.random() < 0.2,
        speedup=random.choice([1, 1, 1, 2, 5]),
        loss=random.choice([0.0, 0.0, 0.0002]),
        gap_rounds=random.choice([60.0, 300.0, 900.0]),
        crowd=random.choice([0.0, 0.3, 0.6]),
        kinds=frozenset(random.sample(kinds, random.randint(2, 6)) if few else kinds),
    )


def config_of(options: Options) -> Config:
    regions = [f"r{number}" for number in range(options.regions)]
    names = [f"s{number}" for number in range(options.shards)]
    period_s, unit_s = options.period_s, options.unit_s
    return Config(
        fleet="simulated",
        heartbeat=Heartbeats(
            period_s=period_s,
            deadline_s=5 * unit_s,
            pause_allowance_s=3 * unit_s,
            audit_window_s=10 * unit_s,
            renew_s=180 * unit_s,
        ),
        # The same numbers of rounds as the defaults at 1 Hz.
        detection=Detection(
            tolerated_latency_s=0.5 * unit_s,
            session_down_s=10 * unit_s,
            page_budget_s=30 * 86400 * period_s,
            suspect_budget_s=3600 * period_s,
            resolve_hold_s=4 * period_s,
        ),
        traces=Traces(),
        agent=OwnHealth(control=("http://control.example",), void_alarm_s=60 * unit_s),
        shards=tuple(
            Shard(
                name=name,
                region="r0",
                driver=CAPABILITIES,
                options={"api_key": "key"},
                secret=Secret("secret"),
                channel="canary:heartbeats",
                entries=tuple(
                    Entry(
                        f"{name}-{node}",
                        f"http://{name}-{node}",
                        {far: f"http://{name}-{node}.{far}" for far in regions[1:]},
                    )
                    for node in (1, 2, 3)
                ),
            )
            for name in names
        ),
        regions=tuple(Region(region, tuple(names)) for region in regions),
    )


# --- time and chance ----------------------------------------------------------------------------------------


@contextmanager
def unit_of_time(unit_s: float, unhurried: Mapping[str, float] = UNHURRIED) -> Iterator[None]:
    """Scale all constants named `..._S` by `unit_s`, and those in `unhurried` further, while the context is
    active.
    """
    kept = [
        (module, name, value)
        for path, module in sorted(sys.modules.items())
        if path.startswith(IN_UNITS)
        for name, value in vars(module).items()
        if name.isupper() and name.endswith("_S") and isinstance(value, float | int | list)
    ]
    assert {"TICK_S", "ALIVE_EVERY_S", "AUDIT_EVERY_S", "POLL_S", "CALL_S"} <= {name for _, name, _ in kept}
    for module, name, value in kept:
        setattr(module, name, _scaled(value, unit_s * unhurried.get(name, 1.0)))
    try:
        yield
    finally:
        for module, name, value in kept:
            setattr(module, name, value)


def _scaled(value: float | list[float], factor: float) -> float | list[float]:
    return [each * factor for each in value] if isinstance(value, list) else value * factor


@contextmanager
def sped_up(times: int) -> Iterator[None]:
    """Limit `SPEEDUP_MAX` of the plan to `times` while the context is active."""
    kept, canary.plan.SPEEDUP_MAX = canary.plan.SPEEDUP_MAX, times
    try:
        yield
    finally:
        canary.plan.SPEEDUP_MAX = kept


def run_seeded(seed: int, clock: trio.abc.Clock, main: Callable[..., Any], *words: object) -> None:
    """Run `trio.run` with an order of tasks that follows from the seed."""
    kept = _run._ALLOW_DETERMINISTIC_SCHEDULING
    _run._ALLOW_DETERMINISTIC_SCHEDULING = True
    _run._r.seed(seed)
    try:
        trio.run(main, *words, clock=clock)
    finally:
        _run._ALLOW_DETERMINISTIC_SCHEDULING = kept


# --- the history --------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Life:
    """One run of the agent from its start to its end, with its events in order."""

    from_at: float
    events: list[tuple[float, Event | Expected | Deliveries]] = field(default_factory=list)
    """A batch stands for several events, and needs less memory."""

    def of(self, *kinds: type[Any]) -> list[tuple[float, Any]]:
        """Return the events of these types in order, with separate ones for each batch."""
        if {Outcome, Settled}.isdisjoint(kinds):
            return [told for told in self.events if type(told[1]) in kinds]
        found = list[tuple[float, Any]]()
        for told in self.events:
            at, event = told
            if type(event) in kinds:
                found.append(told)
            elif type(event) is Deliveries and Outcome not in kinds:
                found += [(at, settled) for settled in map(event.arrivals.verdict, event.places)]
            elif type(event) is Deliveries or type(event) is Expected:
                found += [(at, one) for one in event.events() if isinstance(one, kinds)]
        return found


@dataclass(slots=True)
class Run:
    """The result of a simulation: the events of the fleet, and what truly happened."""

    options: Options
    config: Config
    plan: Plan
    world: World
    lives: list[Life] = field(default_factory=list)
    disruptions: list[Disruption] = field(default_factory=list)
    stalls: list[Spell] = field(default_factory=list)
    healed_at: float = inf
    """When the last disruption ended."""
    calm_at: float = inf
    """When the fleet had recovered completely."""
    stopped_at: float = inf
    ended_at: float = inf
    watch: Watch | None = None
    """The watch of the last run of the agent."""

    # Taken from the events, as a journal would keep them:
    attached: set[CanaryName] = field(default_factory=set)
    incidents: dict[IncidentId, Incident] = field(default_factory=dict)
    """The open incidents."""
    unsettled: dict[HeartbeatId, Heartbeat] = field(default_factory=dict)
    looks: dict[HeartbeatId, list[Looked]] = field(default_factory=dict)

    # An output of the fleet, called directly, because the time of each event is part of the history.

    def record(self, event: Event | Expected | Deliveries) -> None:
        self.lives[-1].events.append((trio.current_time(), event))
        match event:
            case Sent(heartbeat) | SentElsewhere(heartbeat):
                self.unsettled[heartbeat.id] = heartbeat
            case Closed(heartbeat):
                self.unsettled.pop(heartbeat.id, None)
            case Looked(name):
                self.looks.setdefault(name, []).append(event)
            case Attached(canary):
                self.attached.add(canary)
            case Detached(canary):
                self.attached.discard(canary)
            case IncidentChanged(incident, Change.RESOLVED):
                self.incidents.pop(incident.id)
            case IncidentChanged(incident):
                self.incidents[incident.id] = incident

    def of(self, *kinds: type[Any]) -> list[tuple[float, Any]]:
        return [told for life in self.lives for told in life.of(*kinds)]

    def own_faults(self) -> list[Spell]:
        """Return the periods in which the agent could not judge: it was stopped, its clock was set, or its
        machine had no network.
        """
        disruptions = [
            disruption for disruption in self.disruptions if disruption.kind in ("clock set", "unplugged")
        ]
        grace_s = self.config.heartbeat.deadline_s
        return [*self.stalls, *(Spell(one.from_at, one.until_at + grace_s) for one in disruptions)]

    def pages(self) -> list[Alarm]:
        return [alarm for _, alarm in self.of(Alarm) if alarm.tier is Tier.PAGE]

    def digest(self) -> str:
        """Return a hash of all events and their times, to compare two runs."""
        told = blake2b(digest_size=8)
        for life in self.lives:
            for at, event in life.events:
                told.update(msgspec.json.encode((at, type(event).__name__, event), order="deterministic"))
        return told.hexdigest()


# --- playing ------------------------------------------------------------------------------------------------


def simulate(options: Options) -> Run:
    clock, runs = VirtualClock(), list[Run]()
    with unit_of_time(options.unit_s), sped_up(options.speedup):
        run_seeded(options.seed, clock, _simulate, options, clock, runs)
    return runs[0]


async def _simulate(options: Options, clock: VirtualClock, runs: list[Run]) -> None:
    config, chance = config_of(options), Random(f"world {options.seed}")
    async with trio.open_nursery() as nursery:
        world = World(config, Random(chance.random()), clock)
        world.loss = options.loss
        for shard in config.shards:
            world.queues[shard.name].message_s = options.period_s / len(shard.entries) / CAPACITY
        run = Run(
            options, config, make_plan(config, Random(options.seed), outsiders=options.outsiders), world
        )
        runs.append(run)
        agent = _Agent(run)
        stage = Stage(
            world,
            chance,
            options.period_s,
            options.unit_s,
            options.outsiders,
            _Stalls(run, clock).jump,
            agent.kill,
        )
        nursery.start_soon(_play, run, stage, agent.stop)
        await agent.live()
        run.ended_at = trio.current_time()
        nursery.cancel_scope.cancel()


@dataclass(slots=True)
class _Stalls:
    run: Run
    clock: VirtualClock

    def jump(self, seconds: float) -> None:
        now = trio.current_time()
        self.run.stalls.append(Spell(now, now + seconds))
        self.clock.jump(seconds)


class _Agent:
    """Runs the fleet, and restarts it after a kill with the incident and the heartbeats that a journal would
    contain.
    """

    def __init__(self, run: Run) -> None:
        self.stop = trio.Event()
        self._run = run
        self._scope = trio.CancelScope()
        self._down_s: float | None = None

    async def kill(self, down_s: float) -> None:
        self._down_s = down_s
        self._scope.cancel()

    async def live(self) -> None:
        while True:
            with trio.CancelScope() as self._scope:
                await run_fleet(self._fleet())
            self._run.attached.clear()
            if self._down_s is None:
                return
            await trio.sleep(self._down_s)
            self._down_s = None

    def _fleet(self) -> Fleet:
        run, number = self._run, len(self._run.lives)
        offset_s = run.world.wall() - run.world.wall_steps_s - trio.current_time()
        run.watch = Watch(
            run.config,
            run.plan.canaries,
            run.plan.routes,
            offset_s,
            lambda wall: IncidentId(f"{wall:.0f}"),
            list(run.incidents.values()),
            run.plan.remote_senders,
        )
        run.lives.append(Life(trio.current_time()))
        return Fleet(
            plan=run.plan,
            drivers=run.world.chats_of(run.plan.instance),
            watch=run.watch,
            outputs=[run.record],
            random=Random(f"fleet {run.options.seed} {number}"),
            epoch=f"e{number}",
            wall_offset_s=offset_s,
            network=run.world,
            resumed=list(run.unsettled.values()),
            stop=self.stop,
        )


async def _play(run: Run, stage: Stage, stop: trio.Event) -> None:
    source = DisruptionSource(stage, set(run.options.kinds))
    run.disruptions = source.drawn
    await _disrupt(run, stage, source)
    run.healed_at = trio.current_time()
    await _come_right(run)
    await trio.sleep(CALM_ROUNDS * run.options.period_s)
    run.stopped_at = trio.current_time()
    stop.set()


async def _disrupt(run: Run, stage: Stage, source: DisruptionSource) -> None:
    """Play disruptions, alone or together, sometimes with time to recover between them."""
    chance, period_s = stage.random, run.options.period_s
    ends_at = trio.current_time() + run.options.hours * 3600
    await trio.sleep(10 * period_s)
    while trio.current_time() < ends_at:
        async with trio.open_nursery() as together:
            together.start_soon(
                source.play_one, chance.choice([3, 15, 60]) * chance.uniform(0.5, 1.5) * period_s
            )
            while chance.random() < run.options.crowd:
                await trio.sleep(chance.expovariate(1 / 5) * period_s)
                together.start_soon(
                    source.play_one, chance.choice([3, 15, 60]) * chance.uniform(0.5, 1.5) * period_s
                )
        if chance.random() < 0.5:
            await _come_right(run)
        await trio.sleep(chance.expovariate(1 / run.options.gap_rounds) * period_s)


RIGHT_AGAIN_ROUNDS = 1500
"""Limit from the last disruption to the end of the last incident.

It allows for a hold time that has doubled five times, and for the proof that a small loss is over."""


async def _come_right(run: Run) -> None:
    """Wait until no incident is open and every canary has a session.

    A check after the run decides whether that took too long.
    """
    names = {canary.name for canary in run.plan.canaries}
    with trio.move_on_after(RIGHT_AGAIN_ROUNDS * run.options.period_s):
        while run.incidents or run.attached != names:  # noqa: ASYNC110 - there is no event to wait for
            await trio.sleep(run.options.period_s)
        run.calm_at = trio.current_time()


def play_story(
    options: Options, config: Config, story: Callable[[Run], Awaitable[None]], reads_singly: bool = False
) -> Run:
    """Run the fleet of `config` until `story` returns, without drawn disruptions and with seconds as the unit
    of time.
    """
    clock, runs = VirtualClock(), list[Run]()

    async def main() -> None:
        world = World(config, Random(options.seed), clock)
        for chat in world.chats.values():
            chat.reads_singly = reads_singly
        runs.append(Run(options, config, make_plan(config, Random(options.seed)), world))
        agent = _Agent(runs[0])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.live)
            await story(runs[0])
            agent.stop.set()

    run_seeded(options.seed, clock, main)
    return runs[0]
