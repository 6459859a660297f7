"""Simulates many agents in virtual time, one or several for each region, and compares their verdicts with
what truly happened everywhere.

Each shard is at home in one region, and all regions watch all shards. So most routes lead from one agent to
another. The further agents of a region are its instances: those with the same name in all regions judge each
other's messages.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from random import Random
from typing import Any, get_args

import trio
from msgspec import structs

from canary.config import Config
from canary.drivers.net.dates import ServerDate
from canary.events import (
    Alarm,
    CanaryName,
    ClockWrong,
    Closed,
    EventHandlers,
    FailedElsewhere,
    HeartbeatId,
    IncidentChanged,
    Outcome,
    Received,
    Route,
    Sent,
    SentElsewhere,
    Settled,
    Verdict,
)
from canary.fleet import Fleet
from canary.judge.batches import Deliveries, Expected
from canary.judge.failures import is_success
from canary.plan import make_plan
from tests.simulation import judgement
from tests.simulation.chat import Message, Spell, World, place_of
from tests.simulation.clock import VirtualClock
from tests.simulation.disruptions import (
    AGENT,
    FAULTS,
    NODE,
    NOTHING,
    SHARD,
    Disruption,
    DisruptionSource,
    Stage,
)
from tests.simulation.play import (
    Options,
    Run,
    _Agent,
    _come_right,
    _disrupt,
    config_of,
    draw,
    run_seeded,
    sped_up,
    unit_of_time,
)
from tests.simulation.tolerances import REMOTE_SEND_ERROR_S

CALM_ROUNDS = 10
"""Number of rounds after the recovery in which no agent may page.

They are fewer than for a single agent, and there are more agents.
"""

SEEN_REMOTELY = judgement.LIVE
"""Only the agent that sends gets the answers of a shard, and has canaries outside the channel."""


RECORDED = (
    *get_args(judgement.FACTS),
    SentElsewhere,
    FailedElsewhere,
    ClockWrong,
    Expected,
    Deliveries,
    Outcome,
    Settled,
    Closed,
    Alarm,
    IncidentChanged,
)
"""The types of the events that are kept of each agent.

All events of a hundred agents would need several times the memory.
"""

NAMED_WITHIN_ROUNDS = 6
"""Within this time, the other agents must know that a heartbeat failed at one of them."""


def config_of_agents(options: Options, regions: int, instances: int = 1) -> Config:
    """Return a configuration in which each region is the home of one shard, watches all, and has so many
    agents.
    """
    config = config_of(replace(options, shards=regions, regions=regions))
    names = tuple(f"i{number}" for number in range(2, instances + 1))
    config = replace(config, regions=tuple(replace(region, instances=names) for region in config.regions))
    return _with_homes(config)


def _with_homes(config: Config) -> Config:
    regions = [region.name for region in config.regions]
    shards = []
    for home, shard in zip(regions, config.shards, strict=True):
        away = [region for region in regions if region != home]
        entries = [
            replace(entry, seen_from={far: f"{entry.url}.{far}" for far in away}) for entry in shard.entries
        ]
        shards.append(replace(shard, region=home, entries=tuple(entries)))
    return replace(config, shards=tuple(shards))


@dataclass(frozen=True, slots=True)
class Troubles:
    """What happens to the agents themselves, beside the disruptions of the chat."""

    away_rounds: float = 0.0
    """The last agent is stopped for so many rounds before the disruptions begin."""
    wrong_s: tuple[float, ...] = ()
    """For each agent from the second on, how wrong the clock of its machine is.

    The error is unknown to the agents. Agents without an entry run on the machine of the first one.
    """
    dated: bool = False
    """The nodes send the time in their answers."""
    cut_rounds: float = 0.0
    """The last agent reaches neither a shard nor the control target for so many rounds, while the disruptions
    go on.
    """
    restarts: int = 0
    """So many of the other agents are killed and restarted at some time during the disruptions."""
    waits_for_recovery: bool = True
    """Go on until every incident is resolved. After a small loss that takes hundreds of rounds.

    Otherwise no agent sends any more after the last disruption. Each still settles the heartbeats that it has
    sent.
    """
    everywhere: bool = False
    """There are about as many disruptions at a time as regions.

    Otherwise there is mostly one, and sometimes time to recover.
    """


@dataclass(frozen=True, slots=True)
class Absence:
    """A time in which the agent of `run` was killed or cut off.

    `kind` is the kind of disruption that this is for the agent itself.
    """

    run: Run
    kind: str
    spell: Spell


def fleet_options(seed: int, hours: float) -> Options:
    """Return the options for a fleet of many agents: every kind of disruption that can happen while one agent
    is cut off.
    """
    drawn = draw(seed)
    return replace(
        drawn,
        hours=hours,
        gap_rounds=5.0,
        speedup=1,
        loss=0.0,
        outsiders=False,
        kinds=frozenset({*FAULTS, *NODE, *SHARD, *AGENT} - {"unplugged"}),
    )


def fleet_troubles(options: Options, agents: int) -> Troubles:
    """Give each machine a clock that is wrong by up to two units of time.

    Restart a tenth of the agents, and cut one off for a while.
    """
    random = Random(f"machines {options.seed}")
    wrong_s = tuple(random.uniform(-2, 2) * options.unit_s for _ in range(1, agents))
    return Troubles(wrong_s=wrong_s, cut_rounds=20, restarts=max(1, agents // 10), everywhere=True)


class OtherMachine:
    """The network of an agent on a machine of its own, whose wall clock is wrong by `wrong_s`."""

    def __init__(self, world: World, machine: str, wrong_s: float) -> None:
        self._world = world
        self._wrong_s = wrong_s
        self.machine = machine
        self.is_cut = False
        """The machine reaches no control target."""

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        if self.is_cut:
            await trio.sleep_forever()
        return await self._world.dial(host, port)

    def wall(self) -> float:
        return self._world.wall() + self._wrong_s

    def __getattr__(self, name: str) -> Any:
        return getattr(self._world, name)


class NodeDates:
    """The `Date` of the nodes' answers. All nodes have the true time."""

    def __init__(self, world: World) -> None:
        self._world = world

    def take(self) -> dict[str, ServerDate]:
        now, wall = trio.current_time(), self._world.wall()
        return {name: ServerDate(wall, now, now) for name, node in self._world.nodes.items() if node.up}


class _AgentOfMany(_Agent):
    """An agent of which only the events are recorded that the checks need."""

    def _fleet(self) -> Fleet:
        fleet = super()._fleet()
        fleet.outputs = [EventHandlers(dict.fromkeys(RECORDED, self._run.record))]
        return fleet


class _AgentElsewhere(_AgentOfMany):
    """An agent on another machine."""

    def __init__(self, run: Run, network: OtherMachine) -> None:
        super().__init__(run)
        self.network = network

    def _fleet(self) -> Fleet:
        fleet = super()._fleet()
        fleet.network = self.network
        fleet.wall_offset_s += self.network.wall() - self._run.world.wall()
        fleet.epoch += f"m{self.network.machine}"  # an epoch stands for one clock
        return fleet


def simulate_agents(
    options: Options, regions: int = 2, troubles: Troubles = Troubles(), instances: int = 1
) -> list[Run]:
    """Run `instances` agents for each region until all heartbeats are settled."""
    clock, runs = VirtualClock(), list[Run]()
    config = config_of_agents(options, regions, instances)
    with unit_of_time(options.unit_s), sped_up(options.speedup):
        run_seeded(options.seed, clock, _simulate, options, clock, runs, config, troubles)
    return runs


def _agent(run: Run, number: int, troubles: Troubles) -> _Agent:
    if number == 0 or number > len(troubles.wrong_s):
        return _AgentOfMany(run)
    return _AgentElsewhere(run, OtherMachine(run.world, str(number), troubles.wrong_s[number - 1]))


async def _simulate(
    options: Options, clock: VirtualClock, runs: list[Run], config: Config, troubles: Troubles
) -> None:
    chance = Random(f"world {options.seed}")
    world = World(config, Random(chance.random()), clock)
    if troubles.dated:
        world.dates = NodeDates(world)
    world.loss = options.loss
    world.has_deliveries = False
    for instance in ("", *config.regions[0].instances):
        for region in config.regions:
            chosen = Random(options.seed + len(runs))
            plan = make_plan(config, chosen, (region.name,), options.outsiders, instance)
            runs.append(Run(options, plan.config, plan, world))
    agents = [_agent(run, number, troubles) for number, run in enumerate(runs)]

    def jump(seconds: float) -> None:
        now = trio.current_time()
        for run in runs:
            run.stalls.append(Spell(now, now + seconds))
        clock.jump(seconds)

    async def kill(down_s: float) -> None:
        await chance.choice(agents).kill(down_s)

    stage = Stage(world, chance, options.period_s, options.unit_s, options.outsiders, jump, kill)

    async def live(run: Run, agent: _Agent) -> None:
        await agent.live()
        run.ended_at = trio.current_time()

    async with trio.open_nursery() as nursery:
        for run, agent in zip(runs, agents, strict=True):
            nursery.start_soon(live, run, agent)
        source = DisruptionSource(stage, set(options.kinds))
        for run in runs:
            run.disruptions = source.drawn
        if troubles.away_rounds:
            await trio.sleep(10 * options.period_s)
            await agents[-1].kill(troubles.away_rounds * options.period_s)
            await trio.sleep((troubles.away_rounds + 20) * options.period_s)
        absences = list[Absence]()
        async with trio.open_nursery() as phase:
            if troubles.cut_rounds:
                phase.start_soon(
                    _cut_off, runs[-1], agents[-1], troubles.cut_rounds * options.period_s, absences
                )
            for number in sorted(chance.sample(range(len(runs) - 1), troubles.restarts)):
                phase.start_soon(_restart, runs[number], agents[number], chance, absences)
            if troubles.everywhere:
                for _ in runs[0].config.regions:
                    phase.start_soon(_disrupt_again_and_again, options, stage, source)
            else:
                phase.start_soon(_disrupt, runs[0], stage, source)
        for run in runs:
            concerned = [one for one in absences if one.run.plan.instance == run.plan.instance]
            run.disruptions = [*source.drawn, *(_as_disruption(one, run) for one in concerned)]
        for run in runs:
            run.healed_at = trio.current_time()
        if troubles.waits_for_recovery:
            await trio.sleep(judgement._evidence_s(runs[0]))  # until then the last disruption may still page
            for run in runs:
                await _come_right(run)
            await trio.sleep(CALM_ROUNDS * options.period_s)  # nothing may page in this time
        for run, agent in zip(runs, agents, strict=True):
            run.stopped_at = trio.current_time()
            agent.stop.set()


async def _disrupt_again_and_again(options: Options, stage: Stage, source: DisruptionSource) -> None:
    """Play one disruption after the other, so that there is about one for each region at a time."""
    chance, period_s = stage.random, options.period_s
    ends_at = trio.current_time() + options.hours * 3600
    await trio.sleep(chance.uniform(5, 15) * period_s)
    while (left_s := ends_at - trio.current_time()) > 0:
        await source.play_one(min(chance.choice([3, 15, 45]) * chance.uniform(0.5, 1.5) * period_s, left_s))
        await trio.sleep(chance.expovariate(1 / options.gap_rounds) * period_s)


async def _restart(run: Run, agent: _Agent, chance: Random, absences: list[Absence]) -> None:
    """Kill an agent at some time during the disruptions, restart it, and add the time to `absences`."""
    down_s = chance.uniform(0.5, 20) * run.options.unit_s
    await trio.sleep(chance.uniform(0, run.options.hours * 3600))
    killed_at = trio.current_time()
    await agent.kill(down_s)
    await trio.sleep(down_s)
    absences.append(Absence(run, "killed and restarted", Spell(killed_at, trio.current_time())))


async def _cut_off(run: Run, agent: _Agent, lasting_s: float, absences: list[Absence]) -> None:
    """Disconnect the machine of an agent from all shards and from the control target, and add the time to
    `absences`.
    """
    assert isinstance(agent, _AgentElsewhere), "an agent that is cut off needs a machine of its own"
    place, world = place_of(run.plan.canaries[0].region, run.plan.instance), run.world
    await trio.sleep(20 * run.options.period_s)
    from_at, agent.network.is_cut = trio.current_time(), True
    await world.hold([link for (far, _), link in world.links.items() if far == place], lasting_s)
    agent.network.is_cut = False
    absences.append(Absence(run, "unplugged", Spell(from_at, trio.current_time())))


def _as_disruption(absence: Absence, run: Run) -> Disruption:
    """Return what the absence of an agent is for the agent of `run`.

    For that agent itself it is a fault of its own machine. For all others, one shard gets no heartbeats."""
    region = absence.run.plan.canaries[0].region
    home = next(shard.name for shard in run.config.shards if shard.region == region)
    kind, shard = (absence.kind, "") if run is absence.run else ("sender away", home)
    return Disruption(kind, region, shard, NOTHING, 0.0, absence.spell.from_at, absence.spell.until_at)


# --- the judge with all events ------------------------------------------------------------------------------


def failures(runs: list[Run], has_recovered: bool = True) -> list[str]:
    """Return everything that is wrong with the verdicts and pages of the agents.

    `has_recovered`: the simulation has waited for the end of all incidents, so check that too."""
    instances = dict.fromkeys(run.plan.instance for run in runs)
    fleets = [[run for run in runs if run.plan.instance == instance] for instance in instances]
    return [text for fleet in fleets for text in _failures(fleet, has_recovered)]


def _failures(runs: list[Run], has_recovered: bool) -> list[str]:
    """Return what is wrong with agents that judge each other's heartbeats."""
    sent = {event.heartbeat.id: event for run in runs for _, event in run.of(Sent)}
    found = [f"named: {text}" for text in named(runs)]
    for run in runs:
        region = _name(run)
        checks = (
            judgement.sent_once,
            judgement.settled_once,
            judgement.judged,
            judgement.paged_with_cause,
            judgement.ended_quietly,
            judgement.bounded,
            *([judgement.came_right] if has_recovered else []),
        )
        found += [f"{region}: {check.__name__}: {text}" for check in checks for text in check(run)]
        found += [f"{region}: flagged: {text}" for text in judgement.flagged(_with_own_disruptions(run))]
        found += [f"{region}: possible: {text}" for text in possible(run, sent)]
        found += [f"{region}: complete: {text}" for text in complete(run)]
    return found


def _with_own_disruptions(run: Run) -> Run:
    homes = {canary.shard for canary in run.plan.canaries if canary.sends}

    def is_seen(disruption: Disruption) -> bool:
        return disruption.shard in homes or not disruption.shard or disruption.says <= SEEN_REMOTELY

    return replace(
        run, disruptions=[one if is_seen(one) else replace(one, share=0.0) for one in run.disruptions]
    )


def possible(run: Run, sent: dict[HeartbeatId, Sent]) -> Iterator[str]:
    """Check that each last verdict is possible, given what truly happened to the heartbeat.

    `sent` has those of all agents.
    """
    resumed = {event.heartbeat.id for _, event in run.of(judgement.Resumed)}
    heard, remote = _heard(run), {canary.name for canary in run.plan.remote_senders}
    for (name, route), settled in _last(run).items():
        if name in resumed or name not in sent:  # an agent that is killed has not reported its last heartbeat
            continue
        heard_at = heard.get((name, route.receiver), [])
        allowed = set(judgement._allowed(run, sent[name], route, heard_at))
        if settled.verdict not in allowed and route.sender in remote:
            allowed |= _excuses(run, sent[name], route, heard_at)
        if settled.verdict not in allowed:
            words = " or ".join(sorted(one.value for one in allowed))
            yield (
                f"{name} to {route.receiver}: said {settled.verdict.value} ({settled.reason}), "
                f"true is {words}"
            )


def _excuses(run: Run, sent: Sent, route: Route, heard_at: list[float]) -> set[Verdict]:
    """Return the verdicts that excuse a missing heartbeat because of what happened to the receiver shortly
    before or afterwards.

    The agent does not know exactly when another one sent the heartbeat, and so when its deadline was.
    """
    found, error_s = set[Verdict](), REMOTE_SEND_ERROR_S * run.options.unit_s
    for shift_s in (-error_s, error_s):
        heartbeat = structs.replace(sent.heartbeat, due_at=sent.heartbeat.due_at + shift_s)
        shifted = structs.replace(sent, heartbeat=heartbeat, at=sent.at + shift_s)
        found.update(judgement._allowed(run, shifted, route, heard_at))
    return found & {Verdict.VOID, Verdict.DETACHED}


def complete(run: Run) -> Iterator[str]:
    """Check that this agent judged every accepted heartbeat of the other agent on every route, while it
    could.
    """
    judged, heard = _last(run).keys(), {name for name, _ in _heard(run)}
    remote = {canary.name: canary.shard for canary in run.plan.remote_senders}
    for message in run.world.truth.messages.values():
        heartbeat = message.heartbeat
        if heartbeat.sender not in remote or not _could_judge(run, message, heartbeat.id in heard):
            continue
        for route in run.plan.routes:
            if route.sender == heartbeat.sender and (heartbeat.id, route) not in judged:
                yield f"{heartbeat.id} to {route.receiver} has no verdict"


def _could_judge(run: Run, message: Message, is_heard: bool) -> bool:
    timing, period_s = run.config.heartbeat, run.options.period_s
    due_at = message.heartbeat.due_at
    within_s = timing.deadline_s + timing.audit_window_s + 2 * period_s
    if message.committed_at is None or due_at + within_s > run.stopped_at:
        return False
    started = [life.from_at for life in run.lives]
    # An agent that has just started expects nothing from before its first session, nor what its first search
    # finds. One that dies loses what it has not written yet.
    if any(at - within_s <= due_at <= at + 20 * run.options.unit_s for at in started):
        return False
    if any(killed.touches(due_at - period_s, due_at + within_s) for killed in _absences(run)):
        return False
    # The time in a heartbeat means nothing if a clock is set while the heartbeat is on its way.
    if any(
        one.kind == "clock set" and due_at <= one.from_at <= due_at + timing.deadline_s
        for one in run.disruptions
    ):
        return False
    is_readable = message.stored and message.readable_at <= due_at + timing.deadline_s
    return is_heard or (is_readable and not _is_store_blind(run, message, within_s))


def _absences(run: Run) -> Iterator[Spell]:
    for before, after in zip(run.lives, run.lives[1:], strict=False):
        yield Spell(before.events[-1][0] if before.events else before.from_at, after.from_at)


def _is_store_blind(run: Run, message: Message, within_s: float) -> bool:
    return any(
        one.touches(message.heartbeat.due_at, message.heartbeat.due_at + within_s)
        for one in run.disruptions
        if one.kind in ("oracles blind", "quorum lost", "unplugged", "link cut", "killed", "paused")
    )


def named(runs: list[Run]) -> Iterator[str]:
    """Check that the other agents know of the heartbeats that failed at one, so that they export their part
    of the traces.
    """
    results = [{event.heartbeat.id: (at, is_success(event)) for at, event in run.of(Closed)} for run in runs]
    known = [{event.heartbeat for _, event in run.of(FailedElsewhere)} for run in runs]
    within_s = NAMED_WITHIN_ROUNDS * runs[0].options.period_s
    for run, own in zip(runs, results, strict=True):
        home = {canary.shard for canary in run.plan.canaries if canary.sends}
        troubled = [Spell(one.from_at, one.until_at) for one in run.disruptions if one.shard in {"", *home}]
        failed = {name: at for name, (at, is_good) in own.items() if not is_good}
        for other, seen, knows in zip(runs, results, known, strict=True):
            cut_off = [Spell(one.from_at, one.until_at) for one in other.disruptions if not one.shard]
            absent = [*troubled, *cut_off, *_absences(run), *_absences(other)]
            for name in (failed.keys() & seen.keys()) - knows:
                at = failed[name]
                is_late = at + within_s > run.stopped_at
                if (
                    seen[name][1]
                    and not is_late
                    and not any(one.touches(at, at + within_s) for one in absent)
                ):
                    yield f"{name} failed for {_name(run)} at {at:.0f} s, which {_name(other)} does not know"


def _name(run: Run) -> str:
    return place_of(run.plan.canaries[0].region, run.plan.instance)


def _last(run: Run) -> dict[tuple[HeartbeatId, Route], Settled]:
    return {(event.heartbeat, event.route): event for _, event in run.of(Settled)}


def _heard(run: Run) -> dict[tuple[HeartbeatId, CanaryName], list[float]]:
    heard: dict[tuple[HeartbeatId, CanaryName], list[float]] = {}
    for _, event in run.of(Received):
        heard.setdefault((event.heartbeat, event.receiver), []).append(event.at)
    return heard


def remote_share(run: Run) -> float:
    """Return the share of heartbeats that another agent sent among those that this agent judged."""
    remote = {event.heartbeat.id for _, event in run.of(SentElsewhere)}
    judged = {name for name, _ in _last(run)}
    return len(remote & judged) / len(judged)
