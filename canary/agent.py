"""Runs one agent: opens journal, drivers, judge, fleet and outputs in order, and closes them in reverse order.

`canary run`, `canary check`, `canary gate` and rehearsals all run their agent through `run_agent`.
"""

import gc
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from socket import gethostname

import trio
from msgspec.structs import replace

import canary as package
from canary.drivers.network import Network, Sockets
from canary.drivers.plugins import Drivers
from canary.events import (
    Attached,
    Blind,
    CanaryName,
    Change,
    ClockWrong,
    Closed,
    Event,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
)
from canary.fleet import Fleet, Output, run_fleet
from canary.journal import Journal, open_journal, write_journal
from canary.journal.availability import record_plan
from canary.journal.maintenance import MaintenanceReporter, agent_notes, read_windows
from canary.journal.sums.probes import periods_note
from canary.judge.availability import DeliveryPlan
from canary.judge.incident.maintenance import AlertHold
from canary.judge.incident.restart import NOT_PLANNED, STILL_OPEN, can_continue
from canary.judge.probes import watch_of
from canary.judge.watch import Watch
from canary.outputs.alerts.notifications import NotificationOrigin
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.peers import Peers
from canary.outputs.feed import Feed, SelectiveView
from canary.outputs.monitor import MonitorConfig, PushConfig, monitoring
from canary.outputs.slo.stored import objectives_note
from canary.outputs.traces.collected import NOT_TRIED
from canary.outputs.traces.process import TraceExport, exporter_process
from canary.outputs.traces.view import CollectorState
from canary.outputs.web.address import page_url
from canary.outputs.web.web_config import tls_for_peers
from canary.plan import Plan
from canary.supervision import supervising

FAILED_BACK_S, FAILED_BACK_MAX = 60.0, 100
"""A restarted agent reports again the heartbeats that failed in this time before its start, and at most so many."""

View = Callable[[AsyncIterable[Event]], Awaitable[None]]
"""An async function that reads every event of a run, in order. Its argument ends when the run ends. A `SelectiveView` gets only the
events that it needs."""


def wall_offset_s() -> float:
    """Return the difference between the Unix time and trio's monotonic clock, in seconds.

    Add it to a value of `trio.current_time()` to get the Unix time.
    """
    return time.time() - trio.current_time()


@dataclass(frozen=True, slots=True)
class ClockCorrection:
    """A change of the wall clock, because of which an agent replaces another one of the same process."""

    step_s: float = 0.0
    """Positive: it was set forward."""
    since_at: float = 0.0
    """When the process began to use the wrong clock, in monotonic time."""


@dataclass(slots=True)
class Agent:
    """The settings for one run of an agent, such as its plan, its duration and its journal."""

    plan: Plan
    random: Random
    wall_offset_s: float
    say: Callable[[str], None]
    """Called with one line of text when the agent itself has a problem that its operator should know."""
    journal: Path | None = None
    """The file for all results. It is created if it does not exist.

    Traces and alerts are made from this file. None: no result is kept after the run, and neither traces nor alerts are sent."""
    traces: bool = True
    """False: send neither traces nor metrics to the collectors of the configuration."""
    listen: str = ""
    """The address on which the agent serves the live page, /metrics, /healthz and /readyz, as in `[metrics] listen`. Empty: it
    serves nothing."""
    views: Sequence[View] = ()
    outputs: Sequence[Output] = ()
    """Functions that get every event at once. They must not block. An `EventHandlers` gets only the events that it needs."""
    beats: int | None = None
    """The number of heartbeats that each sender sends before the run ends. None: send until `stop` is set."""
    stop: trio.Event = field(default_factory=trio.Event)
    """Set this event to end the run. Heartbeats that are under way are settled first."""
    patient: bool = False
    """True for a service: if a shard that worked before rejects the credentials at the start, keep trying.

    A shard that never worked, by the journal, still raises the error: it is probably a mistake in the configuration."""
    network: Network = field(default_factory=Sockets)
    reload_problem: Callable[[], str] = str
    """Returns why the last reload of the configuration failed, or an empty text. Metrics and the status show it."""
    clock_corrected: Callable[[float], None] | None = None
    """Called each second after the machine's clock has been corrected, with the seconds by which it was set forward.

    An agent keeps its `wall_offset_s`, so only a new one has the right time."""
    correction: ClockCorrection = ClockCorrection()
    """What to correct in the times of the open incidents and own faults that this agent takes over."""


async def run_agent(agent: Agent) -> dict[CanaryName, str]:
    """Run an agent until `agent.stop` is set, or until each sender has sent `agent.beats` heartbeats.

    Returns the canaries that have no session at the end, each with the reason.

    Raises:
        JournalError: if the journal cannot be opened.
        EndpointError: if no server can listen at `agent.listen`.
        Unauthorized: if a shard rejects the credentials. Raised inside an exception group.
        WrongProtocol: if a server speaks another protocol than configured. Raised inside an exception group.
    """
    config = agent.plan.config
    installed = Drivers()
    async with AsyncExitStack() as stack:
        stack.enter_context(supervising(agent.say, agent.random))
        journal = _open_journal(stack, agent)
        drivers = {
            load.shard: await stack.enter_async_context(
                installed.open(
                    config.shard(load.shard), config.fleet, config.heartbeat.period_s, agent.network
                )
            )
            for load in agent.plan.loads
        }
        if agent.journal is not None and agent.traces and (to := config.traces).endpoint is not None:
            await stack.enter_async_context(
                exporter_process(
                    TraceExport(agent.journal, to.endpoint, to.protocol, to.successes), agent.say
                )
            )
        carried = _carried(agent, journal) if journal else []
        watch = _watch(agent, journal, carried)
        resumed = _resumed(journal) if journal else []
        worked_before = journal is not None and _worked_before(journal)
        trace_view = await stack.enter_async_context(_trace_view(agent))
        peers = _peers(agent.plan)
        notifiers = await _notifiers(stack, agent, trace_view, peers)
        outputs = await stack.enter_async_context(_outputs(agent, watch, journal, carried, trace_view, peers))
        fleet = Fleet(
            plan=agent.plan,
            drivers=drivers,
            watch=watch,
            outputs=[*outputs, *notifiers, *agent.outputs],
            random=agent.random,
            epoch=f"{round((agent.wall_offset_s + trio.current_time()) * 1000):x}",
            wall_offset_s=agent.wall_offset_s,
            network=agent.network,
            resumed=resumed,
            failed=_failed_lately(agent, journal) if journal else (),
            beats=agent.beats,
            stop=agent.stop,
            patient=agent.patient and worked_before,
            say=agent.say,
            sources=_sources(agent, journal),
            clock_corrected=agent.clock_corrected,
        )
        stack.enter_context(frozen_heap())
        return await run_fleet(fleet)


@contextmanager
def frozen_heap() -> Iterator[None]:
    """Exclude all objects that exist now from garbage collection while the `with` block runs.

    Otherwise each full collection would pause the agent for 20 to 100 ms, thirty times as long. Enter it when modules,
    configuration and judges exist, which live as long as the agent, and before sessions are opened: these are renewed, so their
    objects must be collected.
    """
    gc.collect()
    gc.freeze()
    try:
        yield
    finally:
        gc.unfreeze()


def origin(plan: Plan, listen: str | None = None) -> NotificationOrigin:
    """Return the data about the sender that every alert contains, such as the regions of this agent.

    `listen` is the address of its live page if that is not `[metrics] listen`. Empty: it serves none.
    """
    regions = ", ".join(sorted({canary.region for canary in plan.canaries}))
    agent = f"{regions} ({plan.instance})" if plan.instance else regions
    traces = plan.config.traces
    view = "" if traces.endpoint is None else traces.view
    page = "" if listen == "" else page_url(plan.config.metrics, listen or plan.config.metrics.listen)
    return NotificationOrigin(
        plan.config.fleet, agent, view, plan.config.alerts.runbook, _is_alone(plan), page
    )


def _instance_id(plan: Plan) -> str:
    # Several agents may run on one host, and OpenTelemetry requires an id for each.
    regions = () if _is_alone(plan) else sorted({canary.region for canary in plan.canaries})
    return "/".join([gethostname(), *regions, *filter(None, [plan.instance])])


def _is_alone(plan: Plan) -> bool:
    # Agents of other regions, and further ones of this region, may see the same failures.
    here = {canary.region for canary in plan.canaries}
    return not plan.instance and all(
        region.name in here and not region.instances for region in plan.config.regions if region.watches
    )


def _sources(agent: Agent, journal: Journal | None) -> list[Callable[..., Awaitable[None]]]:
    if agent.journal is None or journal is None:
        return []
    wall = agent.network.wall
    return [MaintenanceReporter(agent.journal, wall, read_windows(journal, wall())).run]


@asynccontextmanager
async def _trace_view(agent: Agent) -> AsyncIterator[Callable[[], str]]:
    # Yields a function that returns the URL template for links to traces, or an empty string while the collector accepts none.
    traces = agent.plan.config.traces
    if not agent.traces or traces.endpoint is None or agent.journal is None:
        yield str
        return
    collector = CollectorState(agent.journal)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(collector.keep_reading)
        yield lambda: traces.view if collector.accepts else ""
        nursery.cancel_scope.cancel()


def _peers(plan: Plan) -> Peers:
    # Trusts what `canary status` trusts. The authorities are read now, because that takes too long while the agent measures.
    config = plan.config
    tls = (
        tls_for_peers(config.agent.peers, config.metrics.web_config_file)
        if config.alerts.destinations
        else None
    )
    return Peers(config.fleet, config.agent.peers, tls=tls)


async def _notifiers(
    stack: AsyncExitStack, agent: Agent, view: Callable[[], str], peers: Peers
) -> list[Output]:
    alerts = agent.plan.config.alerts
    if agent.journal is None or not alerts.destinations:
        return []
    notifier = alert_notifier(
        agent.journal,
        alerts,
        origin(agent.plan, agent.listen),
        agent.random,
        agent.say,
        agent.wall_offset_s,
        lambda: bool(view()),
        peers,
    )
    return [await stack.enter_async_context(notifier)]


def _open_journal(stack: AsyncExitStack, agent: Agent) -> Journal | None:
    if agent.journal is None:
        return None
    config = agent.plan.config
    return stack.enter_context(
        open_journal(
            agent.journal,
            config.fleet,
            agent.wall_offset_s,
            gethostname(),
            package.__version__,
            config.traces.view,
            wait_for_disk=agent.patient,
            trace_successes=config.traces.successes,
            notes={
                **agent_notes(config.maintenance, [shard.name for shard in config.shards]),
                **objectives_note(config.objectives),
                **periods_note(agent.plan.probes),
                **NOT_TRIED,
            },
            instance_id=_instance_id(agent.plan),
        )
    )


def _watch(agent: Agent, journal: Journal | None, carried: Sequence[Incident]) -> Watch:
    plan = agent.plan
    if journal:
        _end_own_faults(journal, agent.wall_offset_s - agent.correction.step_s)
        due = DeliveryPlan.of(plan.config, plan.canaries, plan.remote_senders)
        record_plan(journal, due, journal.on_wall(trio.current_time()))
    return watch_of(plan, agent.wall_offset_s, _incident_id, carried)


def _worked_before(journal: Journal) -> bool:
    """Return True if the journal shows that an earlier run has connected to the chat service."""
    return journal.last_transition(Attached, journal.newest_transition()) is not None


def _resumed(journal: Journal) -> list[Heartbeat]:
    # Their verdicts are still to come.
    # If the wall clock was set back since, the heartbeats seem to be due in the future. They count as due now, so that
    # the ledger does not wait for that time.
    now = trio.current_time()
    return [replace(left.heartbeat, due_at=min(left.heartbeat.due_at, now)) for left in journal.unsettled()]


def _failed_lately(agent: Agent, journal: Journal) -> list[HeartbeatId]:
    # The last run may have ended before it could report these to other agents.
    since_wall = trio.current_time() + agent.wall_offset_s - FAILED_BACK_S
    none: list[tuple[int, Closed]] = []
    rows = journal.read_sound(
        lambda: journal.heartbeats_before(journal.last_heartbeat() + 1, FAILED_BACK_MAX, Closed, failed=True),
        otherwise=none,
    )
    return [closed.heartbeat.id for _, closed in rows if closed.heartbeat.due_wall >= since_wall]


def _carried(agent: Agent, journal: Journal) -> list[Incident]:
    # The incidents that this run continues. All other open incidents are resolved in the journal.
    left = [_on_corrected_clock(incident, agent) for incident in journal.incidents(open_only=True)]
    carried = [incident for incident in left if can_continue(incident, agent.plan)]
    now, hold = trio.current_time(), AlertHold(left, agent.wall_offset_s)
    journal.append_or_postpone(
        [
            hold.mark(
                IncidentChanged(
                    replace(incident, resolved_wall=now + agent.wall_offset_s),
                    Change.RESOLVED,
                    NOT_PLANNED,
                    now,
                )
            )
            for incident in left
            if incident not in carried
        ]
    )
    return carried


def _on_corrected_clock(incident: Incident, agent: Agent) -> Incident:
    step_s = agent.correction.step_s
    opened_at = incident.opened_wall + step_s - agent.wall_offset_s
    if not step_s or not agent.correction.since_at <= opened_at <= trio.current_time():
        return incident  # another process opened it, by another clock
    times = ("onset_wall", "opened_wall", "counted_wall", "paged_wall")
    return replace(incident, **{name: wall + step_s for name in times if (wall := getattr(incident, name))})


def _end_own_faults(journal: Journal, wall_offset_s: float) -> None:
    # A run that stopped while it was blind, or while its clock was wrong, could not record the end of that state. The new
    # run measures anew and records a state of its own.
    for kind in (Blind, ClockWrong):
        last = journal.last_transition(kind, journal.newest_transition())
        if last is not None and isinstance(last.event, Blind | ClockWrong) and not last.event.over:
            since_at = last.event.since_at - wall_offset_s
            journal.append_or_postpone(
                [kind(trio.current_time(), since_at, "the agent was started again", over=True)]
            )


def _incident_id(opened_wall: float) -> IncidentId:
    """Return the id of an incident that opened at this Unix time, such as `20201209T112803Z`."""
    # Unique, since the judge asks for no two ids with times less than a second apart.
    return IncidentId(time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(opened_wall)))


@asynccontextmanager
async def _outputs(
    agent: Agent,
    watch: Watch,
    journal: Journal | None,
    carried: Sequence[Incident],
    trace_view: Callable[[], str],
    peers: Peers,
) -> AsyncIterator[Sequence[Output]]:
    # On exit each output first reads what is left.
    feeds = [Feed[Event]() for _ in agent.views]
    async with trio.open_nursery() as nursery:
        for view, feed in zip(agent.views, feeds, strict=True):
            nursery.start_soon(view, feed)
        async with AsyncExitStack() as stack:
            for feed in feeds:
                stack.callback(feed.close)
            showing: list[Output] = [
                view.output(feed.put) if isinstance(view, SelectiveView) else feed.put
                for view, feed in zip(agent.views, feeds, strict=True)
            ]
            keeping: list[Output] = []
            if journal is not None:
                keep = agent.plan.config.journal
                writing = write_journal(journal, agent.say, keep.keep_s, keep.bytes_max)
                keeping.append(await stack.enter_async_context(writing))
            if (monitor := _monitor(agent, watch, trace_view, peers)) is not None:
                showing.append(await stack.enter_async_context(monitoring(monitor)))
            # The journal has these incidents already. A second entry there would send a second alert.
            now = trio.current_time()
            for incident in carried:
                for show in showing:
                    show(IncidentChanged(incident, Change.UPDATED, STILL_OPEN, now))
            yield [*showing, *keeping]


def _monitor(agent: Agent, watch: Watch, view: Callable[[], str], peers: Peers) -> MonitorConfig | None:
    plan, metrics, traces = agent.plan, agent.plan.config.metrics, agent.plan.config.traces
    pushes = agent.traces and metrics.endpoint is not None
    exports = agent.traces and traces.endpoint is not None
    if agent.journal is None or not (agent.listen or pushes):
        # The agent neither serves nor pushes metrics, as in a spot check.
        return None
    return MonitorConfig(
        fleet=plan.config.fleet,
        agent=gethostname(),
        version=package.__version__,
        canaries=plan.canaries,
        routes=plan.routes,
        remote_senders=plan.remote_senders,
        period_s=plan.config.heartbeat.period_s,
        wall_offset_s=agent.wall_offset_s,
        journal=agent.journal,
        evidence=watch.evidence,
        say=agent.say,
        listen=agent.listen,
        web_config=Path(metrics.web_config_file) if metrics.web_config_file else None,
        push=PushConfig(metrics.endpoint or None, metrics.protocol, metrics.interval_s) if pushes else None,
        successes=traces.successes if exports else None,
        trace_view=view,
        runbook=plan.config.alerts.runbook,
        instance=plan.instance,
        reload_problem=agent.reload_problem,
        alerts=peers.published,
        peers=plan.config.agent.peers,
        external_url=metrics.external_url,
        instance_id=_instance_id(plan),
        probes=plan.probes,
    )
