"""Runs agents one after the other in one process.

A signal ends the agent, or replaces it after the configuration has changed.
    SIGTERM, SIGINT    stop sending, wait for the verdicts on the last heartbeats, end; a second signal ends
                       at once
    SIGHUP             read the configuration again. If the run belongs to a terminal that was closed: end as
                       with SIGTERM

The old agent runs until the new configuration has been read and tried. The new agent takes over what the old
one left in the journal: open incidents continue under their ids, and open heartbeats get their verdicts. An
agent is also replaced after the machine's clock has been corrected.
"""

import os
import signal
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from math import inf
from random import Random

import trio

from canary.agent import Agent, run_agent
from canary.cli import console
from canary.cli.held_signals import HANDLED, take_held
from canary.cli.new_secrets import CHECK_S, CheckPlan, try_new_secrets
from canary.cli.systemd import SystemdNotifier
from canary.config import ConfigError
from canary.errors import UserError, bug_text, innermost_errors
from canary.journal.resuming.takeover import ClockCorrection
from canary.outputs.text import one_line
from canary.plan import Plan
from canary.schedule import ScheduledRun
from canary.supervision import isolated, keep_running, supervising

CORRECTION_EVERY_S = 300.0
"""A clock that is set again and again replaces the agent at most this often, because each start loses the
recent evidence.
"""


@dataclass(slots=True)
class AgentRunner:
    """Runs the agent of `canary run`. On request, it reads the configuration again and replaces the agent.

    `run` takes the requests from the signals of the process. With `run_without_signals`, the caller makes
    them.
    """

    make_agent: Callable[[Plan, trio.Event], Agent]
    """Returns an agent for a plan. It must end when the event is set."""
    read_plan: Callable[[], Plan]
    """Reads the configuration again. Raises UserError."""
    systemd: SystemdNotifier
    """Reports reloads and the end of the run. `make_agent` must let it follow each agent."""
    for_s: float | None = None
    """Stop after this many seconds. None: run until a stop is requested."""
    config_path: str = ""
    """The configuration file, for error messages."""
    check_plan: CheckPlan | None = None
    """Tries a new configuration or secret before it is used."""
    say: Callable[[str], None] = field(default=console.say, kw_only=True)
    """Called with each line for the operator."""
    random: Random = field(default_factory=Random, kw_only=True)
    """For the backoff of parts that have had a bug."""
    reads_in_thread: bool = field(default=True, kw_only=True)
    """Call `read_plan` in a thread, because a secret may come from a pipe or a slow disk, and the agent
    continues meanwhile.
    """
    on_stop: Callable[[], None] = field(default=lambda: None, kw_only=True)
    """Called when the last agent begins to stop."""
    correction: ClockCorrection = field(default=ClockCorrection(), init=False)
    """For the agent that `make_agent` is asked for."""
    scheduled: ScheduledRun | None = field(default=None, init=False)
    """For that agent too. None without `for_s`."""
    is_stop_requested: bool = field(default=False, init=False)
    """True after `request_stop`. The time limit does not set it."""
    _started_at: float = field(default=0.0, init=False)
    _corrected_at: float = field(default=-inf, init=False)
    _stop: trio.Event = field(default_factory=trio.Event)
    _running: trio.CancelScope = field(default_factory=trio.CancelScope)
    _next: Plan | None = None
    """The plan of the next agent, once the present one is to be replaced."""
    _plan: Plan = field(init=False)
    """The plan of the present agent."""
    _reload_due: trio.Event = field(default_factory=trio.Event, init=False)
    _reload_problem: str = field(default="", init=False)
    _secret_problem: str = field(default="", init=False)

    @property
    def problem(self) -> str:
        """Why the last reload failed, or why a changed secret is not used, in one line.

        Empty if neither is the case.
        """
        return self._reload_problem or self._secret_problem

    async def run(self, plan: Plan) -> bool:
        """Like `run_without_signals`, but request a reload after SIGHUP, and a stop after SIGINT or SIGTERM.

        Returns False if no agent was started, because SIGINT or SIGTERM had arrived before.
        """
        has_terminal = sys.stdout.isatty()
        with trio.open_signal_receiver(*HANDLED) as signals, supervising(self.say, self.random):
            for number in take_held():
                _pass_on_signal(number, self, has_terminal)
                if self._stop.is_set():
                    self.say(f"canary: stopped by {number.name} during the start; no heartbeat was sent")
                    return False
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_running, "signals", _pass_on_signals, signals, self, has_terminal)
                await self.run_without_signals(plan)
                nursery.cancel_scope.cancel()
        return True

    async def run_without_signals(self, plan: Plan) -> None:
        """Run an agent with `plan`, and those that replace it, until one ends.

        Raises an exception group, for example with a JournalError, or with Unauthorized if a shard rejects
        the credentials at the start.
        """
        self._started_at = trio.current_time()
        with supervising(self.say, self.random):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_running, "reloads", self._keep_reloading)
                nursery.start_soon(keep_running, "systemd", self._report_until_stop)
                if self.check_plan is not None:
                    nursery.start_soon(keep_running, "secrets", self._keep_trying_secrets, self.check_plan)
                if self.for_s is not None:
                    self.scheduled = ScheduledRun(self._started_at, self.for_s)
                    nursery.start_soon(keep_running, "time limit", self._stop_at, self.scheduled.ends_at)
                await self._run_agents(plan)
                nursery.cancel_scope.cancel()

    def request_reload(self) -> None:
        """Have the configuration read again, and the agent replaced.

        All requests during a reload cause one more reload.
        """
        self._reload_due.set()

    def request_stop(self) -> None:
        """Have the agent stop sending, and end once its last heartbeats have their verdicts.

        A second request ends it at once.
        """
        self.is_stop_requested = True
        if self._stop.is_set():
            self._next = None
            self._running.cancel()
        self._stop.set()

    def follow_clock(self, step_s: float) -> None:
        """Replace the agent by one with the right time.

        The clock was set forward by `step_s` since its start.
        """
        now = trio.current_time()
        if self._stop.is_set() or now < self._corrected_at + CORRECTION_EVERY_S:
            return
        self.say(f"canary: the clock was set by {step_s:+.0f} s; the agent starts again with the new time")
        self._corrected_at = now
        self.correction = ClockCorrection(step_s, self._started_at)
        self._next = self._next or self._plan
        self._running.cancel()

    async def _run_agents(self, plan: Plan) -> None:
        fallback: Plan | None = None  # the plan before the last reload
        while True:
            self._plan = plan
            self._next = None
            try:
                with trio.CancelScope() as self._running:
                    agent = self.make_agent(plan, self._stop)
                    self.correction = ClockCorrection()
                    await run_agent(agent)
            except (UserError, BaseExceptionGroup) as error:
                if fallback is None or not _is_mistake(error):
                    raise
                self._refuse(innermost_errors(error)[0])
                plan, fallback = fallback, None
                continue
            if self._next is None:
                return
            fallback, plan = plan, self._next

    async def _keep_reloading(self) -> None:
        # A task of its own, so that a stop does not wait for a reload.
        while True:
            await self._reload_due.wait()
            self._reload_due = trio.Event()
            if self._stop.is_set():
                continue
            # No backoff: after a bug that the new configuration triggers, the corrected one is read at once.
            with isolated("reloads"):
                await self._reload()

    async def _reload(self) -> None:
        try:
            await self.systemd.report_reload()
            plan = await self._read_and_try_plan()
        except Exception as error:
            self.systemd.keep_agent()
            errors = innermost_errors(error)
            self._refuse(errors[0])
            if all(isinstance(inner, UserError) for inner in errors):
                return
            raise
        if self._stop.is_set():
            return  # the present agent settles its heartbeats
        shards = ", ".join(load.shard for load in plan.loads)
        self.say(f"canary: the configuration was read again; {len(plan.canaries)} clients on {shards}")
        for warning in plan.config.warnings:
            self.say(f"canary: {warning}")
        self._next = plan
        self._reload_problem = ""
        self._running.cancel()

    async def _read_and_try_plan(self) -> Plan:
        if self.reads_in_thread:
            plan = await trio.to_thread.run_sync(self.read_plan, abandon_on_cancel=True)
        else:
            plan = self.read_plan()
        if self.check_plan is not None:
            await self.check_plan(plan, self._plan)
        return plan

    def _refuse(self, error: BaseException) -> None:
        if isinstance(error, ConfigError):
            place = f"{self.config_path}: " if self.config_path else ""
            for problem in error.problems:
                self.say(f"canary: {place}{problem}")
            self.say("canary: the configuration has errors; the previous one stays in effect")
            self._reload_problem = one_line(f"{place}{error.problems[0]}")
        else:
            self._reload_problem = _problem_text(error)
            self.say(f"canary: {self._reload_problem}; the previous configuration stays in effect")

    async def _keep_trying_secrets(self, check: CheckPlan) -> None:
        while True:
            await trio.sleep(CHECK_S)
            errors = await try_new_secrets(self._plan, check)
            problem = _problem_text(innermost_errors(errors[0])[0]) if errors else ""
            if problem and not self._secret_problem:
                self.say(
                    f"canary: a `secret_file` has changed, but the previous secret stays in effect: {problem}"
                )
            self._secret_problem = problem

    async def _report_until_stop(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, "systemd", self.systemd.keep_reporting)
            await self._stop.wait()
            nursery.cancel_scope.cancel()
        self.on_stop()
        await self.systemd.report_stop()

    async def _stop_at(self, stop_at: float) -> None:
        await trio.sleep_until(stop_at)
        self._stop.set()


async def _pass_on_signals(signals: AsyncIterator[int], runner: AgentRunner, has_terminal: bool) -> None:
    async for number in signals:
        _pass_on_signal(number, runner, has_terminal)


def _pass_on_signal(number: int, runner: AgentRunner, has_terminal: bool) -> None:
    is_hang_up = has_terminal and _is_terminal_closed()
    if number == signal.SIGHUP and not is_hang_up:
        runner.request_reload()
    else:
        runner.request_stop()


def _is_terminal_closed() -> bool:
    try:
        return not os.isatty(sys.stdout.fileno())
    except OSError, ValueError:
        return True


def _is_mistake(error: BaseException) -> bool:
    """Return whether the user can correct the cause in the configuration, such as an address in use."""
    return all(isinstance(inner, UserError) and inner.exit_code == 2 for inner in innermost_errors(error))


def _problem_text(error: BaseException) -> str:
    # The text of another exception may contain a secret, and the live page shows this one.
    return one_line(str(error)) if isinstance(error, UserError) else f"a bug ({bug_text(error)})"
