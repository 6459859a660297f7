"""Runs `canary run` on a simulated machine, again and again, as a service manager would, and records what its
agents report.
"""

import shutil
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from random import Random
from traceback import format_exception

import trio

from canary.agent import Agent, wall_offset_s
from canary.cli.actions.run import _RunResult
from canary.cli.reload import AgentRunner
from canary.cli.systemd import SystemdNotifier
from canary.errors import innermost_errors
from canary.events import (
    Attached,
    Blind,
    Canary,
    Change,
    EventHandlers,
    FailureHandler,
    IncidentChanged,
    Measured,
    Outcome,
    Settled,
    Verdict,
    Withdrawn,
)
from canary.judge.batches import ignore
from canary.judge.spotcheck import Health
from canary.plan import Plan, make_plan
from canary.supervision import Supervisor, supervising
from tests.simulation.chat import Gate
from tests.simulation.whole.deployment import Deployment
from tests.simulation.whole.machine import PROCESS, Machine, Process

GREEN_EVERY_S = 20.0
START_S = 30.0
"""For this long, or until it is green, the status of a new agent is read after each delivery."""


@dataclass
class Life:
    """One agent, from a start or a reload to its end."""

    plan: Plan
    clock_error_s: float
    """At its start. The agent keeps that time."""
    from_at: float
    until_at: float = inf
    changes: list[tuple[float, IncidentChanged]] = field(default_factory=list)
    blindness: list[Blind] = field(default_factory=list)
    voids: list[Settled] = field(default_factory=list)
    green_at: list[float] = field(default_factory=list)
    """Times at which all shards were ok, or `canary run --for` would have exited with 0 but for incidents."""
    sessions: list[Attached | Withdrawn] = field(default_factory=list)
    """Those of the reserve."""

    def members_at(self, at: float) -> list[Canary]:
        last = {event.canary: event for event in self.sessions if event.at <= at}
        serving = [one for one in self.plan.reserve if isinstance(last.get(one.name), Attached)]
        return [one for one in self.plan.canaries if one.member] + serving

    def note_session(self, event: Attached | Withdrawn) -> None:
        if any(one.name == event.canary for one in self.plan.reserve):
            self.sessions.append(event)

    def green_outputs(self, machine: Machine) -> list[EventHandlers]:
        result = _RunResult(replace(self.plan, probes=()))

        def are_shards_ok() -> bool:
            shards = machine.site.__self__.status().shards if machine.site else ()
            return {shard.state for shard in shards} == {"ok"}

        def sample(event: Measured) -> None:
            result.incident = False
            is_due = event.at >= max(self.green_at[-1:], default=-inf) + GREEN_EVERY_S
            if is_due and (result.health is Health.HEALTHY or are_shards_ok()):
                self.green_at.append(event.at)

        def sample_start(at: float) -> None:
            if not self.green_at and at < self.from_at + START_S and are_shards_ok():
                self.green_at.append(at)

        samples = EventHandlers({Measured: sample, Outcome: FailureHandler(ignore, sample_start)})
        return [result.handlers, samples]

    def note_verdict(self, settled: Settled) -> None:
        if settled.verdict is Verdict.VOID:
            self.voids.append(settled)


class Host:
    """The agents on one machine. `number` is their place in `Deployment.regions`."""

    def __init__(self, number: int, machine: Machine, deployment: Deployment) -> None:
        self.machine = machine
        self.journal = machine.folder / "0" / "canary.sqlite"
        self.journal_lost_at: list[float] = []
        self.lives: list[Life] = []
        self.said: list[tuple[float, str]] = []
        self.crashes: list[str] = []
        """Why a process ended unasked."""
        self.supervisor: Supervisor | None = None
        self.task: trio.lowlevel.Task | None = None
        """The root of the tasks of the running process."""
        self._number, self._deployment = number, deployment
        self._runner: AgentRunner | None = None
        self._process = Process(machine)
        self._running = trio.CancelScope()
        self._is_asked_to_end = False
        self._ended = trio.Event()

    async def run(self, for_s: float | None = None) -> None:
        """Run one process until it ends. `for_s` is its option `--for`."""
        self._process, self._ended, self._is_asked_to_end = Process(self.machine), trio.Event(), bool(for_s)
        self.task = trio.lowlevel.current_task()
        PROCESS.set(self._process)
        random = Random(self.machine.random.random())
        systemd = SystemdNotifier("", inf, self._say)
        self._runner = AgentRunner(
            self._make_agent,
            self._read_plan,
            systemd,
            for_s,
            say=self._say,
            random=random,
            reads_in_thread=False,
        )
        try:
            with trio.CancelScope() as self._running, supervising(self._say, random) as self.supervisor:
                await self._runner.run_without_signals(self._read_plan())
            if not self._is_asked_to_end:
                self.crashes.append(f"at {trio.current_time():.0f} s without an error")
        except Exception as error:  # noqa: BLE001 - a check reports it
            traceback = "".join(format_exception(innermost_errors(error)[0], limit=-4, chain=False))
            self.crashes.append(f"at {trio.current_time():.0f} s: {traceback}")
        self._end_life()
        self._runner = None
        self._ended.set()

    @property
    def is_running(self) -> bool:
        return self._runner is not None

    def reload(self) -> None:
        if self._runner is not None:
            self._runner.request_reload()

    def stop(self) -> None:
        """Send SIGTERM. The second one ends the process at once."""
        self._is_asked_to_end = True
        if self._runner is not None:
            self._runner.request_stop()

    def kill(self) -> None:
        """Send SIGKILL: the next process finds the files as they are now."""
        self._is_asked_to_end = self._process.is_killed = True
        self._end_life()
        self.machine.site = None
        folder = self._next_folder()
        shutil.copytree(self.journal.parent, folder, ignore=shutil.ignore_patterns("*-shm"))
        self.journal = folder / self.journal.name
        self._running.cancel()

    def lose_journal(self) -> None:
        """Let the next process begin without any file, as a job in CI does."""
        self.journal = self._next_folder() / self.journal.name
        self.journal_lost_at.append(trio.current_time())

    def copy_journal(self) -> Path:
        """Return a folder with the present files, for `restore_journal`."""
        return shutil.copytree(self.journal.parent, self.machine.folder / f"at-{trio.current_time():.0f}")

    def restore_journal(self, copy: Path) -> None:
        """Let the next process begin with older files, as a cache does that only good jobs save."""
        self.lose_journal()
        shutil.copytree(copy, self.journal.parent)

    def _next_folder(self) -> Path:
        return self.machine.folder / str(int(self.journal.parent.name) + 1)

    async def wait_ended(self) -> None:
        await self._ended.wait()

    def open_incidents(self) -> list[str]:
        """Return the ids of the incidents that the present agent has reported as open."""
        last = {event.incident.id: event.change for _, event in self.lives[-1].changes}
        return [name for name, change in last.items() if change is not Change.RESOLVED]

    def _say(self, line: str) -> None:
        self.said.append((self.machine.world.clock.current_time(), line))

    def _read_plan(self) -> Plan:
        config, regions = self._deployment.config(), tuple(self._deployment.regions[self._number])
        world = self.machine.world
        for (
            shard
        ) in world.chats:  # all regions of a machine have its link, also one that is added while that is cut
            link = world.links.setdefault((f"r{self._number}", shard), Gate())
            world.links |= {(region, shard): link for region in regions}
        return make_plan(config, Random(self.machine.random.random()), regions)

    def _end_life(self) -> None:
        if self.lives:
            self.lives[-1].until_at = min(self.lives[-1].until_at, trio.current_time())

    def _make_agent(self, plan: Plan, stop: trio.Event) -> Agent:
        self._end_life()
        life, runner = Life(plan, self.machine.clock_error_s, trio.current_time()), self._runner
        self.lives.append(life)
        record = {IncidentChanged: lambda event: life.changes.append((trio.current_time(), event))}
        record |= {Blind: life.blindness.append, Settled: FailureHandler(life.note_verdict)}
        record |= dict.fromkeys((Attached, Withdrawn), life.note_session)
        return Agent(
            runner.scheduled.able_to_resolve(plan) if runner.scheduled else plan,
            Random(self.machine.random.random()),
            wall_offset_s(),
            self._say,
            journal=self.journal,
            listen="" if runner.scheduled else ":9464",
            scheduled=runner.scheduled,
            is_unattended=True,
            outputs=[EventHandlers(record), *life.green_outputs(self.machine)],
            stop=stop,
            patient=True,
            network=self.machine,
            reload_problem=lambda: runner.problem,
            clock_corrected=runner.follow_clock,
            correction=runner.correction,
        )
