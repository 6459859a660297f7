"""Plays the fault catalogue: several clusters run side by side, and each gets one fault after the other.

Each fault is watched by a new fleet, so that no fault changes how the next one is judged. One play has these
steps: the fleet attaches; the cluster runs for a while without a fault; the fault is injected and stays until
the fleet has reported it correctly or the time is over; the fault is healed; the fleet resolves the incident.
A cluster that has not recovered is replaced.
"""

import os
from collections import Counter
from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path
from random import Random

import trio

from canary.agent import Agent, View, run_agent
from canary.config import Config
from canary.events import (
    Attached,
    Canary,
    CanaryName,
    Closed,
    Detached,
    Event,
    Incident,
    IncidentChanged,
    IncidentId,
    Stalled,
    Verdict,
)
from canary.plan import Plan, make_plan
from canary.rehearsal.catalogue import Catalogue, InjectedFault, deployed_regions
from canary.rehearsal.cluster_process import ClusterError, RunningCluster, cluster_running
from canary.rehearsal.confusion import (
    RESOLVED_WITHIN_S,
    FaultScore,
    PlayRecord,
    are_expected,
    last_together,
    score_play,
)
from canary.rehearsal.play import order_of
from canary.rehearsal.scenario import ClusterShape
from canary.rehearsal.score import busy_text
from canary.rehearsal.truth import read_truth

CLUSTERS_PER_CORE = 3
"""Clusters that run at the same time on each CPU core.

A cluster of three nodes with its fleet uses an eighth of a core, and a deploy uses a whole core for half a
second.
"""

HEALTHY_WITHIN_S = 30.0
"""Maximum time from the start of a fleet until every client receives from every sender.

It usually takes a tenth of this.
"""

SETTLE_S = 10.0
"""Wait after healing if no incident is open: the deadline of the last heartbeats, and as much again."""

DIAGNOSIS_STABLE_S = 2.0
"""A correct diagnosis counts once it has been unchanged for this time.

An incident may revise its diagnosis every second.
"""


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of the rehearsal of one fault.

    `state` is the present step, such as `healing`. At the end it is `over`, `said` is the last incident that
    the agent reported, and `ok` is True if the agent reported the fault correctly.
    """

    play: int
    fault: InjectedFault
    state: str
    said: Incident | None = None
    ok: bool = True


@dataclass(frozen=True, slots=True)
class CatalogueRehearsal:
    """The settings of a rehearsal of every fault in a catalogue."""

    catalogue: Catalogue
    repeat: int
    """How many times each fault is played."""
    config: Config
    seed: int
    work: Path
    """An empty directory. Each play and each cluster gets a directory in it."""
    net: int
    """Shift of the clusters' addresses, so that rehearsals can run side by side."""
    wall_offset_s: float
    """The wall clock minus the monotonic clock, in seconds."""
    say: Callable[[str], None]
    """Called with each message of an agent to its operator."""
    tell: Callable[[Progress], None]
    """Called whenever the test of a fault reaches its next state."""
    views: Callable[[Path], Sequence[View]] = lambda _: ()
    """Called for each play with its directory. Returns the views that read the events of the play."""


async def play_catalogue(programme: CatalogueRehearsal) -> list[FaultScore]:
    """Inject every fault of a catalogue, and return one result for each injection.

    Raises ClusterError if a cluster cannot be started.
    """
    queue = _PlayQueue(programme)
    lanes = min(CLUSTERS_PER_CORE * len(os.sched_getaffinity(0)), len(queue.left))
    async with trio.open_nursery() as nursery:
        for lane in range(lanes):
            nursery.start_soon(_play_lane, programme, queue, lane)
    deadline_s = programme.catalogue.times.deadline_s
    scores: list[tuple[int, FaultScore]] = []
    for log, played in queue.played:
        truth = read_truth(log, deadline_s)
        scores += [(number, score_play(record, truth)) for number, record in played]
    return [score for _, score in sorted(scores, key=lambda scored: scored[0])]


class _PlayQueue:
    """The faults that are still to be injected, and the results of those that were.

    The longest and largest ones come first, so that at the end no cluster has a long one left.
    """

    def __init__(self, rehearsal: CatalogueRehearsal) -> None:
        plays = list(enumerate(rehearsal.catalogue.faults * rehearsal.repeat))
        self.left = sorted(plays, key=lambda play: -_size(play[1]))
        self.played: list[tuple[Path, list[tuple[int, PlayRecord]]]] = []
        """For each cluster: its delivery logs, and the numbered plays on it."""
        self.clusters = 0

    def take(self, shape: ClusterShape | None = None) -> tuple[int, InjectedFault] | None:
        """Remove the next fault from the queue, and return it with its index in the list of results.

        Return None if none is left.
        If `shape` is given, only faults for a cluster of that shape are considered.
        """
        for play in self.left:
            if shape in (None, play[1].cluster):
                self.left.remove(play)
                return play
        return None


def _size(fault: InjectedFault) -> float:
    # The capacity that an injection needs: its duration in seconds, multiplied by its number of regions.
    return (fault.well_s + fault.lasts_s) * len(fault.cluster.regions)


async def _play_lane(rehearsal: CatalogueRehearsal, queue: _PlayQueue, lane: int) -> None:
    # Uses one test cluster at a time until the queue is empty. A cluster is replaced if it has not recovered,
    # or if no fault for its shape is left. Several lanes run side by side.
    # The clusters of a lane use the same addresses one after the other. Those of two lanes must not overlap.
    width = max(len(fault.cluster.regions) for fault in rehearsal.catalogue.faults)
    options = ("--net", str(rehearsal.net + lane * width))
    while play := queue.take():
        shape = play[1].cluster
        queue.clusters += 1
        work = rehearsal.work / f"cluster-{queue.clusters}"
        work.mkdir()
        rehearsal.tell(Progress(*play, "starting a cluster"))
        async with cluster_running(shape, work, options) as cluster:
            played: list[tuple[int, PlayRecord]] = []
            queue.played.append((cluster.log, played))
            next_play: tuple[int, InjectedFault] | None = play
            while next_play is not None:
                record = await _play(rehearsal, cluster, *next_play)
                played.append((next_play[0], record))
                next_play = queue.take(shape) if _has_recovered(record) else None


def _has_recovered(record: PlayRecord) -> bool:
    # A cluster can be used even if the last incident is not resolved yet, where the catalogue does not ask
    # for that. The next play then waits until all clients are healthy.
    return not record.trouble and all(
        record.fault.until == "said" or change.incident.resolved_wall is not None
        for change in {change.incident.id: change for change in record.changes}.values()
    )


def journal_path(work: Path, number: int, fault: str) -> Path:
    """Return the path in `work` of the journal for the fault with the index `number` among the results."""
    return work / f"{number:03d}-{fault}" / "journal.sqlite"


async def _play(
    rehearsal: CatalogueRehearsal, cluster: RunningCluster, number: int, fault: InjectedFault
) -> PlayRecord:
    random = Random(rehearsal.seed + number)
    config = cluster.fit(rehearsal.catalogue.times.fit(rehearsal.config))
    shards = tuple(replace(shard, users=fault.users) for shard in config.shards)
    plan = make_plan(replace(config, shards=shards), random)
    journal = journal_path(rehearsal.work, number, fault.name)
    work = journal.parent
    work.mkdir()
    fleet = _FleetState(plan)
    agent = Agent(
        plan=plan,
        random=random,
        wall_offset_s=rehearsal.wall_offset_s,
        say=rehearsal.say,
        journal=journal,
        traces=False,
        views=[fleet.read, *rehearsal.views(work)],
    )
    show = partial(_show, rehearsal, number, fault)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_agent, agent)
        play = _FaultPlay(rehearsal, cluster, fault, fleet, show)
        await play.run()
        agent.stop.set()
    record = play.record()
    last = fleet.last_incident
    is_correct = last is None if fault.kind is None else are_expected(fault, fleet.last_incidents)
    rehearsal.tell(Progress(number, fault, "over", last, is_correct and not record.trouble))
    return record


def _show(rehearsal: CatalogueRehearsal, number: int, fault: InjectedFault, state: str) -> None:
    rehearsal.tell(Progress(number, fault, state))


class _FleetState:
    """The agent's present state in the rehearsal of one fault.

    It has attached canaries, deliveries and reported incidents.
    """

    def __init__(self, plan: Plan) -> None:
        self.changes: list[IncidentChanged] = []
        self.stalls: list[Stalled] = []
        self.heartbeats = 0
        self._detached = {canary.name for canary in plan.canaries}
        self._senders: set[CanaryName] = {canary.name for canary in _senders(plan)}
        self._healthy_senders: set[CanaryName] = set()
        """Senders whose last heartbeat reached every receiver."""
        self._changed = trio.Event()

    @property
    def last_incident(self) -> Incident | None:
        return self.changes[-1].incident if self.changes else None

    @property
    def last_incidents(self) -> list[Incident]:
        """The incident that opened last, and all others that were open at that moment."""
        latest: dict[IncidentId, Incident] = {change.incident.id: change.incident for change in self.changes}
        return last_together(list(latest.values()))

    @property
    def is_healthy(self) -> bool:
        return not self._detached and self._healthy_senders == self._senders

    @property
    def has_open_incident(self) -> bool:
        return any(incident.resolved_wall is None for incident in self.last_incidents)

    async def read(self, events: AsyncIterable[Event]) -> None:
        async for event in events:
            match event:
                case IncidentChanged():
                    self.changes.append(event)
                case Stalled():
                    self.stalls.append(event)
                case Attached():
                    self._detached.discard(event.canary)
                case Detached():
                    self._detached.add(event.canary)
                case Closed():
                    self.heartbeats += 1
                    self._count(event)
                case _:
                    continue
            self._changed.set()
            self._changed = trio.Event()

    def _count(self, closed: Closed) -> None:
        sender = closed.heartbeat.sender
        if all(settled.verdict is Verdict.DELIVERED for settled in closed.settled):
            self._healthy_senders.add(sender)
        else:
            self._healthy_senders.discard(sender)

    async def wait_until(self, condition: Callable[[], bool], within_s: float) -> bool:
        """Wait until `condition()` is true. Return False if it is still not true after `within_s` seconds."""
        with trio.move_on_after(within_s):
            while not condition():
                await self._changed.wait()
        return condition()


def _senders(plan: Plan) -> Iterable[Canary]:
    return (canary for canary in plan.canaries if canary.sends)


@dataclass(slots=True)
class _FaultPlay:
    """The rehearsal of one fault. `run` carries it out and records the time of each step."""

    rehearsal: CatalogueRehearsal
    cluster: RunningCluster
    fault: InjectedFault
    fleet: _FleetState
    show: Callable[[str], None]
    """Called with each new state of the play."""
    began: float = inf
    broken: float | None = None
    healed: float | None = None
    ended: float = inf
    trouble: str = ""

    def record(self) -> PlayRecord:
        return PlayRecord(
            fault=self.fault,
            began=self.began,
            broken=self.broken,
            healed=self.healed,
            ended=self.ended,
            changes=tuple(self.fleet.changes),
            heartbeats=self.fleet.heartbeats,
            trouble=self.trouble,
            busy=busy_text(self.fleet.stalls),
            period_s=self.rehearsal.catalogue.times.fit(self.rehearsal.config).heartbeat.period_s,
        )

    async def run(self) -> None:
        self.show("attaching")
        is_healthy = await self.fleet.wait_until(lambda: self.fleet.is_healthy, HEALTHY_WITHIN_S)
        self.began = self._wall()
        if is_healthy:
            self.show("healthy")
            await trio.sleep(self.fault.well_s)
            await self._inject_and_heal()
        else:
            self.trouble = f"the fleet was not healthy within {HEALTHY_WITHIN_S:g} s, before any fault"
        self.ended = self._wall()

    async def _inject_and_heal(self) -> None:
        fault, fleet = self.fault, self.fleet
        self.show("injecting the fault")
        self.broken = self._wall()
        try:
            for step in fault.steps:
                await trio.sleep(step.wait_s)
                await self.cluster.order(*order_of(step))
            self.show("fault active")
            await self._wait_for_report()
            self.show("healing")
            self.healed = self._wall()
            for order in _healing_orders(fault):
                await self.cluster.order(*order)
        except ClusterError as error:
            self.trouble = str(error)
            return
        if fleet.has_open_incident and fault.until == "said":
            return
        self.show("waiting for the resolution")
        if not fleet.has_open_incident:
            await trio.sleep(SETTLE_S)
        await fleet.wait_until(lambda: not fleet.has_open_incident, RESOLVED_WITHIN_S)

    async def _wait_for_report(self) -> None:
        # Ends when the fault is reported correctly and the report is stable, or when the fault's time is
        # over.
        fault, fleet = self.fault, self.fleet
        if fault.kind is None:
            await trio.sleep(fault.lasts_s)
            return

        def is_correct() -> bool:
            return fleet.has_open_incident and are_expected(fault, fleet.last_incidents)

        with trio.move_on_after(fault.lasts_s):
            while not await fleet.wait_until(is_correct, inf) or await fleet.wait_until(
                lambda: not is_correct(), DIAGNOSIS_STABLE_S
            ):
                pass

    def _wall(self) -> float:
        return trio.current_time() + self.rehearsal.wall_offset_s


def _healing_orders(fault: InjectedFault) -> list[tuple[str, ...]]:
    """Return the cluster commands that undo a fault, as tuples of words, such as `("fault", "heal")`."""
    # `rollback` undoes the last deploy in each region.
    deploys = Counter(
        region for step in fault.steps for region in deployed_regions(step, fault.cluster.regions)
    )
    rollbacks = [("rollback", "--pause", "0s")] * max(deploys.values(), default=0)
    heals = [("fault", "heal")] if any(step.do == "fault" for step in fault.steps) else []
    return [*heals, *rollbacks]
