"""What the caller of `run_fleet` passes to it.

Some parts depend on the kind of run:

    spot check    `Fleet.beats` is set, so the run ends after that many heartbeats
    gate          `beats` is not set, but `Plan.probe_rounds` is: the number of probes of each function
    agent         neither is set. It runs until `Fleet.stop`, and only it sends alerts
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from random import Random

import trio

from canary.drivers import Driver
from canary.drivers.network import Network
from canary.events import ClockWrong, Event, Heartbeat, HeartbeatId, Sent
from canary.events.fleet_memory import FleetMemory
from canary.fleet.bugs import print_to_stderr
from canary.fleet.dispatch import Output
from canary.fleet.nodes.rollout import Rollout
from canary.judge.watch import Watch
from canary.plan import Plan


@dataclass(slots=True)
class Fleet:
    """The arguments of `run_fleet`.

    `drivers` has one driver for each shard of the plan, by the shard's name.
    """

    plan: Plan
    drivers: Mapping[str, Driver]
    watch: Watch
    outputs: Sequence[Output]
    random: Random
    epoch: str
    """A part of every heartbeat's id that is different in every run."""
    wall_offset_s: float
    """Unix time minus `trio.current_time()`."""
    network: Network
    """The network that the drivers use. It provides the wall clock and the connections to control targets."""
    resumed: Sequence[Heartbeat] = ()
    """Heartbeats that an earlier run sent and did not settle.

    Their due times are on the clock of this run.
    """
    failed: Sequence[HeartbeatId] = ()
    """Heartbeats that failed shortly before the start.

    This run reports them to other agents, which export them too.
    """
    beats: int | None = None
    """The number of heartbeats that each sender sends. None: send until `stop` is set."""
    stop: trio.Event = field(default_factory=trio.Event)
    """Set this event to end the run. No further heartbeat is sent, and those under way are settled first."""
    patient: bool = False
    """True: if a shard rejects the canaries at the start, keep trying. False: raise the error."""
    say: Callable[[str], None] = print_to_stderr
    """Called with one line of text when a task of the fleet failed because of a bug."""
    sources: Sequence[Callable[..., Awaitable[None]]] = ()
    """Async functions that report facts from elsewhere, such as the begin of maintenance. Each gets the
    function that takes a fact, and the argument `task_status` of `trio.Nursery.start`. The facts that it
    reports before it calls `task_status.started()` are judged first.
    """
    clock_corrected: Callable[[float], None] | None = None
    """Called each second after the wall clock has been corrected, with the error of `wall_offset_s`."""
    wrong_clock: ClockWrong | None = None
    """The alarm about the clock that the run before has left open."""
    essential_outputs: Sequence[Output] = ()
    """Further outputs, which compute the result of the run.

    A bug in one of them ends it, so that the result cannot be wrong.
    """
    memory: FleetMemory = field(default_factory=FleetMemory)
    """What the run before has stored. This run updates it."""
    rollout: Rollout | None = None
    """For a spot check: it gets the lists of nodes, to find out later whether a rollout caused a failure."""
    keeps_sessions: bool = False
    """True: only the outsiders make regular renewals. A scheduled run that is shorter than `renew_s` sets it,
    so that the members' sessions reach the same age in every run."""
    gap_s: float = inf
    """The time between the starts of two runs that a scheduler such as cron makes. inf for any other run. A
    function whose period is longer is not probed at the start of each run."""
    before_send: Callable[[Sent], None] | None = None
    """Called for each heartbeat before the chat gets it. The outputs get the same event a little later."""

    @property
    def is_spot_check(self) -> bool:
        return self.beats is not None

    @property
    def is_gate(self) -> bool:
        return self.plan.probe_rounds is not None and not self.is_spot_check

    @property
    def sends_alerts(self) -> bool:
        return not self.is_spot_check and not self.is_gate

    def pass_on(self, event: Event) -> None:
        """Pass an event to all outputs, and not to the judge."""
        for output in (*self.outputs, *self.essential_outputs):
            output(event)
