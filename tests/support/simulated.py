"""Runs a whole fleet against a chat in memory, in virtual time.

Minutes pass in a second, and one seed repeats a run exactly.
"""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from random import Random

import trio
from trio.testing import MockClock

from canary.config import Config, parse
from canary.drivers.plugins import Drivers
from canary.drivers.stream import open_driver
from canary.events import (
    Alarm,
    CanaryName,
    Closed,
    Event,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Settled,
    Tier,
    Verdict,
)
from canary.fleet import Fleet, run_fleet
from canary.judge.watch import Watch
from canary.plan import Plan, make_plan
from canary.testing.memory import MemoryNetwork
from canary.wire import heartbeat_id

REGIONS = Path(__file__).parents[2] / "regions.toml"


@cache
def _parsed_demo() -> Config:
    return parse(REGIONS.read_text(), {}, lambda _: "a secret as long as a shard's secrets are", Drivers())


def demo_config(**detection: float) -> Config:
    """Return the configuration of the demo cluster, with a secret for tests."""
    config = _parsed_demo()
    return replace(config, detection=replace(config.detection, **detection))


def one_shard(renew_s: float | None = None) -> Config:
    """Return the demo configuration with one shard and its own region.

    Sessions are renewed every `renew_s` seconds. A run takes half the time of one with `own_regions`.
    """
    config = demo_config()
    return replace(
        config,
        # A test that chooses `renew_s` needs the renewals of all canaries.
        heartbeat=replace(config.heartbeat, renew_s=renew_s, long_session_s=0)
        if renew_s
        else config.heartbeat,
        shards=config.shards[:1],
        regions=(replace(config.regions[0], watches=config.regions[0].watches[:1]),),
    )


def two_nodes(renew_s: float | None = None) -> Config:
    """Return `one_shard` without its third node: four routes instead of nine, for tests that need not locate
    a fault.
    """
    config = one_shard(renew_s)
    (shard,) = config.shards
    return replace(config, shards=(replace(shard, entries=shard.entries[:2]),))


def own_regions(**detection: float) -> Config:
    """Return the demo configuration without canaries in the region of the other shard.

    This halves the routes and the time of a run.
    """
    config = demo_config(**detection)
    return replace(
        config, regions=tuple(replace(region, watches=(region.name,)) for region in config.regions)
    )


def with_period(config: Config, period_s: float) -> Config:
    """Return `config` with another time between two heartbeats of a sender."""
    return replace(config, heartbeat=replace(config.heartbeat, period_s=period_s))


@dataclass(slots=True)
class Simulation:
    """The result of a run: the events of the fleet, and the deliveries of the network."""

    network: MemoryNetwork
    plan: Plan
    stop: trio.Event
    jump: Callable[[float], None]
    """Let this many seconds pass in which no task runs."""
    events: list[Event] = field(default_factory=list)
    troubles: dict[CanaryName, str] = field(default_factory=dict)
    """The canaries without a session at the end of the run, each with the reason."""
    reading_s: float = 0.0
    """Seconds that the output takes for each event. The fleet waits for it."""
    _found: dict[type, tuple[int, list]] = field(default_factory=dict)
    """By kind: how many events were searched, and the result. Timelines ask every second."""

    def of[E: Event](self, kind: type[E]) -> list[E]:
        searched, found = self._found.get(kind, (0, []))
        found += [event for event in self.events[searched:] if isinstance(event, kind)]
        self._found[kind] = len(self.events), found
        return found.copy()

    def pages(self) -> list[Alarm]:
        return [alarm for alarm in self.of(Alarm) if alarm.tier is Tier.PAGE]

    def incidents(self) -> list[IncidentChanged]:
        return self.of(IncidentChanged)

    def settled(self) -> list[Settled]:
        """Return the last verdict of every heartbeat on every route."""
        last = {(one.heartbeat, one.route): one for closed in self.of(Closed) for one in closed.settled}
        return list(last.values())

    def verdicts(self) -> dict[Verdict, int]:
        found = [one.verdict for one in self.settled()]
        return {verdict: found.count(verdict) for verdict in Verdict if verdict in found}

    def disagreements(self) -> list[tuple[str, str, Verdict, bool]]:
        """Return each verdict that contradicts the network: message, receiver, verdict, whether the message
        was written to the socket.
        """
        handed: dict[tuple[str, str], bool] = {}
        for one in self.network.deliveries:  # a canary that renews its session has two sockets for a moment
            handed[one.message, one.user] = handed.get((one.message, one.user), False) or one.handed
        return [
            (one.heartbeat, one.route.receiver, one.verdict, was)
            for one in self.settled()
            if (was := handed.get((one.heartbeat, one.route.receiver))) is not None
            and _contradicts(one.verdict, was)
        ]


def _contradicts(verdict: Verdict, handed: bool) -> bool:
    """Decide whether a verdict contradicts the delivery.

    A withheld message must be undelivered and any other must not, unless the session ended or the agent
    itself was at fault.
    """
    if verdict in (Verdict.DETACHED, Verdict.VOID):
        return False
    return handed is (verdict is Verdict.UNDELIVERED)


Timeline = Callable[[Simulation], Awaitable[None]]


def simulate(
    timeline: Timeline,
    seed: int = 1,
    config: Config | None = None,
    resume: int = 0,
    network: type[MemoryNetwork] = MemoryNetwork,
    beats: int | None = None,
) -> Simulation:
    """Run the fleet of `config` against a healthy network until `timeline` returns, then wait until all
    heartbeats are settled.

    By default there is one shard, with canaries in its own region alone.
    `resume` is the number of heartbeats that an earlier run left unsettled. They were never stored. With
    `beats`, the run ends after this number of heartbeats of each sender.
    """
    clock = MockClock(autojump_threshold=0)
    return trio.run(
        _simulate, timeline, seed, config or one_shard(), resume, network, beats, clock, clock=clock
    )


async def _simulate(
    timeline: Timeline,
    seed: int,
    config: Config,
    resume: int,
    make: type[MemoryNetwork],
    beats: int | None,
    clock: MockClock,
) -> Simulation:
    async with trio.open_nursery() as nursery:
        network = make(config.shards, seed, nursery)
        plan = make_plan(config, Random(seed))
        simulation = Simulation(network, plan, trio.Event(), clock.jump)
        nursery.start_soon(_play, timeline, simulation)
        await fleet_on(network, config, seed, simulation, resume, beats)
        nursery.cancel_scope.cancel()
    return simulation


async def fleet_on(
    network: MemoryNetwork,
    config: Config,
    seed: int = 1,
    simulation: Simulation | None = None,
    resume: int = 0,
    beats: int | None = None,
    regions: tuple[str, ...] = (),
    instance: str = "",
    failed: tuple[HeartbeatId, ...] = (),
    carried: tuple[Incident, ...] = (),
) -> None:
    """Run the fleet of `config` on a network until it ends. With `regions`, only their canaries run.

    `instance` is the name of the agent if its regions have several. `failed` are heartbeats that failed
    shortly before, and `carried` the incidents that an earlier run left open."""
    random = Random(seed)
    plan = make_plan(config, random, regions, instance=instance)
    config = plan.config
    simulation = simulation or Simulation(network, plan, trio.Event(), lambda _: None)
    offset_s = network.wall() - trio.current_time()
    watch = Watch(
        config,
        plan.canaries,
        plan.routes,
        offset_s,
        lambda wall: IncidentId(f"{wall:.0f}"),
        carried,
        remote_senders=plan.remote_senders,
        spare_users=plan.spare_users,
    )
    async with AsyncExitStack() as stack:
        drivers = {
            shard.name: await stack.enter_async_context(
                open_driver(shard, config.fleet, config.heartbeat.of(shard.name).period_s, network)
            )
            for shard in config.shards
        }
        left = [_left_open(plan, number, offset_s) for number in range(resume)]
        fleet = Fleet(
            plan,
            drivers,
            watch,
            [partial(_record, simulation)],
            random,
            f"e{seed}",
            offset_s,
            network,
            resumed=left,
            failed=failed,
            beats=beats,
            stop=simulation.stop,
        )
        simulation.troubles = await run_fleet(fleet)


def _left_open(plan: Plan, number: int, offset_s: float) -> Heartbeat:
    sender = next(canary for canary in plan.canaries if canary.sends)
    due_at = trio.current_time() - 10 + number
    name = heartbeat_id("before", sender.name, number)
    return Heartbeat(name, sender.name, sender.shard, number, due_at, due_at + offset_s)


def _record(simulation: Simulation, event: Event) -> None:
    simulation.events.append(event)
    if simulation.reading_s:
        simulation.jump(simulation.reading_s)


async def _play(timeline: Timeline, simulation: Simulation) -> None:
    await timeline(simulation)
    simulation.stop.set()
