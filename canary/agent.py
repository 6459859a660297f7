"""Runs one agent: opens journal, drivers, judge, fleet and outputs in order, and closes them in reverse.

`canary run`, `canary check`, `canary gate` and rehearsals all run their agent through `run_agent`.
"""

import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from socket import gethostname

import trio

import canary as package
from canary.drivers import Driver, Unauthorized, WrongProtocol
from canary.drivers.logins.memory import storing_logins
from canary.drivers.network import Network, Sockets
from canary.drivers.plugins import Drivers
from canary.errors import innermost_errors
from canary.events import (
    CanaryName,
    Change,
    Event,
    Incident,
    IncidentChanged,
    IncidentId,
    Occasion,
)
from canary.fleet import Fleet, Output, run_fleet
from canary.fleet.nodes.rollout import Rollout
from canary.fleet.nodes.sources import listed_pins as listed_pins
from canary.journal import Journal, open_journal, write_journal
from canary.journal.maintenance import MaintenanceReporter, agent_notes
from canary.journal.resuming.baseline import keeping_baseline
from canary.journal.resuming.fleet import keeping_memory
from canary.journal.resuming.refused_start import RefusedStart
from canary.journal.resuming.takeover import ClockCorrection, Takeover, take_over
from canary.journal.sums.probes import periods_note
from canary.journal.write_ahead import writing_ahead
from canary.judge.incident.carry_over import STILL_OPEN
from canary.judge.watch import Watch, watch_of
from canary.memory import frozen_heap
from canary.open_files import make_room
from canary.outputs.alerts.fleet.answers import PeerAnswers
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.alerts.installation import chat_digests
from canary.outputs.alerts.notifications import NotificationOrigin
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.standing import StandingKeys, first_run_warnings
from canary.outputs.feed import Feed, SelectiveView
from canary.outputs.functions import untested_logins, untested_ways_in
from canary.outputs.monitor import MonitorConfig, PushConfig, monitoring
from canary.outputs.slo.stored import objectives_note
from canary.outputs.status.agent_status import agent_name
from canary.outputs.traces.collected import NOT_TRIED
from canary.outputs.traces.process import TraceExport, exporter_process
from canary.outputs.traces.view import CollectorState
from canary.outputs.web.address import page_url, served_url
from canary.outputs.web.ports import AgentPorts
from canary.outputs.web.web_config import tls_for_peers
from canary.plan import Plan
from canary.probe_plan import probe_users
from canary.schedule import USUAL_GAP_S, ScheduledRun
from canary.supervision import isolated, supervising

FILES_PER_CLIENT = 3
"""Beside its session, a canary or prober may have a renewal and a call under way."""

View = Callable[[AsyncIterable[Event]], Awaitable[None]]
"""An async function that reads every event of a run, in order. Its argument ends when the run ends. A
`SelectiveView` gets only the events that it needs.
"""


def wall_offset_s() -> float:
    """Return the difference between the Unix time and trio's monotonic clock, in seconds.

    Add it to a value of `trio.current_time()` to get the Unix time.
    """
    return time.time() - trio.current_time()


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

    Traces and alerts are made from this file. None: no result is kept after the run, and neither traces nor
    alerts are sent.
    """
    traces: bool = True
    """False: send neither traces nor metrics to the collectors of the configuration."""
    listen: str = ""
    """The address on which the agent serves the live page, /metrics, /healthz and /readyz, as in
    `[metrics] listen`. Empty: it serves nothing.
    """
    views: Sequence[View] = ()
    outputs: Sequence[Output] = ()
    """Functions that get every event at once.

    They must not block. An `EventHandlers` gets only the events that it needs.
    """
    beats: int | None = None
    """The number of heartbeats that each sender sends before the run ends. None: send until `stop` is set."""
    stop: trio.Event = field(default_factory=trio.Event)
    """Set this event to end the run. Heartbeats that are under way are settled first."""
    patient: bool = False
    """True: if a shard that worked before rejects the credentials at the start, keep trying.

    A shard that never worked, by the journal, still raises the error: it is probably a mistake in the
    configuration.
    """
    network: Network = field(default_factory=Sockets)
    reload_problem: Callable[[], str] = str
    """Returns why the last reload of the configuration failed, or an empty text.

    Metrics and the status show it.
    """
    clock_corrected: Callable[[float], None] | None = None
    """Called each second after the machine's clock has been corrected, with the seconds by which it was set
    forward.

    An agent keeps its `wall_offset_s`, so only a new one has the right time.
    """
    correction: ClockCorrection = field(default_factory=ClockCorrection)
    """What to correct in the times of the open incidents and own faults that this agent takes over."""
    say_export: Callable[[str], None] | None = None
    """Gets the lines about the export of traces in place of `say`."""
    rollout: Rollout = field(default_factory=Rollout)
    """After a run with `beats`, it shows whether nodes were replaced meanwhile."""
    scheduled: ScheduledRun | None = None
    """Set for `canary run --for`. The caller sets `stop` at its end."""
    is_unattended: bool = False
    """True if no person reads its errors. If the chat refuses the start, the destinations get an alert."""
    on_serving: Callable[[str], None] = lambda url: None
    """Called with the URL of the live page, once it can be opened."""
    ports: AgentPorts = field(default_factory=AgentPorts)
    say_loss: Callable[[str], None] | None = None
    """Gets the lines about a journal or a destination that fails, in place of `say`."""
    end_text: str = ""
    """What an open live page shows after the end of this agent. Empty: a warning."""


async def run_agent(agent: Agent) -> dict[CanaryName, str]:
    """Run an agent until `agent.stop` is set, or until each sender has sent `agent.beats` heartbeats.

    Returns the canaries that have no session at the end, each with the reason.

    Raises:
        TooFewFiles: if the hard limit on open files is too low for the planned canaries.
        JournalError: if the journal cannot be opened.
        EndpointError: if no server can listen at `agent.listen`.
        Unauthorized: if a shard rejects the credentials. Raised inside an exception group.
        WrongProtocol: if a server speaks another protocol than configured. Raised inside an exception group.
    """
    if isinstance(agent.network, Sockets):
        agent = replace(agent, plan=_within_open_files(agent.plan, agent.say))
    async with AsyncExitStack() as stack:
        supervisor = stack.enter_context(supervising(agent.say, agent.random))
        journal = _open_journal(stack, agent)
        drivers = await _open_drivers(stack, agent)
        await _export_traces(stack, agent)
        takeover = Takeover()
        if journal is not None:
            takeover = take_over(
                journal, agent.plan, trio.current_time(), agent.correction, agent.say, agent.scheduled
            )
        carried = takeover.incidents
        watch = watch_of(
            agent.plan, agent.wall_offset_s, _incident_id, carried, supervisor.record, takeover.memory
        )
        await _continue_judging(stack, agent, watch, takeover)
        trace_view = await stack.enter_async_context(_trace_view(agent))
        link = await stack.enter_async_context(_fleet_link(agent, carried))
        notifiers = await _notifiers(stack, agent, trace_view, link)
        outputs = await stack.enter_async_context(_outputs(agent, watch, journal, carried, trace_view, link))
        fleet = Fleet(
            plan=agent.plan,
            drivers=drivers,
            watch=watch,
            outputs=[*outputs, link.handlers(), *notifiers, *takeover.outputs],
            essential_outputs=agent.outputs,
            random=agent.random,
            epoch=f"{round((agent.wall_offset_s + trio.current_time()) * 1000):x}",
            wall_offset_s=agent.wall_offset_s,
            network=agent.network,
            resumed=takeover.heartbeats,
            failed=takeover.failed,
            memory=takeover.memory,
            beats=agent.beats,
            rollout=agent.rollout,
            stop=agent.stop,
            patient=agent.patient and takeover.worked_before,
            say=agent.say,
            sources=_sources(agent, takeover),
            clock_corrected=agent.clock_corrected,
            wrong_clock=takeover.wrong_clock,
            keeps_sessions=agent.scheduled is not None and agent.scheduled.keeps_sessions(agent.plan),
            gap_s=inf if agent.scheduled is None else agent.scheduled.gap_s or USUAL_GAP_S,
            before_send=None if journal is None else stack.enter_context(writing_ahead(journal)),
        )
        stack.enter_context(frozen_heap())
        ending = await _watch(agent, fleet, RefusedStart(takeover.blind, fleet.outputs))
        if agent.listen:
            await link.let_peers_read()
    if isinstance(ending, ExceptionGroup):
        raise ending
    return ending


def _within_open_files(plan: Plan, say: Callable[[str], None]) -> Plan:
    """Raise the limit on open files, and return the plan with only as much of its reserve as fits."""
    planned = len(plan.canaries) + len(probe_users(plan.probes))
    fitting = max(make_room(len(plan.canaries)) // FILES_PER_CLIENT - planned, 0)
    if fitting >= len(plan.reserve):
        return plan
    say(
        f"canary: the hard limit on open files allows only {fitting} more test clients for further nodes; "
        "raise it with `ulimit -n`, or with `LimitNOFILE` in a systemd unit"
    )
    places = {load.shard: count() for load in plan.loads}
    kept = sorted(plan.reserve, key=lambda canary: next(places[canary.shard]))[:fitting]
    return replace(plan, reserve=tuple(canary for canary in plan.reserve if canary in kept))


async def _watch(
    agent: Agent, fleet: Fleet, refused_start: RefusedStart
) -> dict[CanaryName, str] | ExceptionGroup[Exception]:
    """Run the fleet. Return a refusal that alerts, because raising it would cancel its alerts."""
    try:
        return await run_fleet(replace(fleet, outputs=[*fleet.outputs, refused_start.handlers]))
    except ExceptionGroup as group:
        errors = innermost_errors(group)
        is_refusal = all(isinstance(error, Unauthorized | WrongProtocol) for error in errors)
        if not (is_refusal and agent.is_unattended and agent.plan.config.alerts.destinations):
            raise
        refused_start.report(str(errors[0]), trio.current_time())
        return group


async def _export_traces(stack: AsyncExitStack, agent: Agent) -> None:
    to = agent.plan.config.traces
    if agent.journal is not None and agent.traces and to.endpoint is not None:
        export = TraceExport(agent.journal, to.endpoint, to.protocol, to.successes, to.short_names)
        await stack.enter_async_context(exporter_process(export, agent.say_export or agent.say))


async def _open_drivers(stack: AsyncExitStack, agent: Agent) -> dict[str, Driver]:
    config, installed = agent.plan.config, Drivers()
    return {
        load.shard: await stack.enter_async_context(
            installed.open(
                config.shard(load.shard),
                config.fleet,
                config.heartbeat.of(load.shard).period_s,
                agent.network,
            )
        )
        for load in agent.plan.loads
    }


def origin(plan: Plan, listen: str | None = None, journal: Path | None = None) -> NotificationOrigin:
    """Return the data about the sender that every alert contains, such as the regions of this agent.

    `listen` is the address of its live page if that is not `[metrics] listen`. Empty: it serves none.
    """
    regions = tuple(sorted({canary.region for canary in plan.canaries}))
    agent = agent_name(regions, plan.instance, _only_shards(plan))
    traces = plan.config.traces
    view = "" if traces.endpoint is None else traces.view
    page = "" if listen == "" else page_url(plan.config.metrics, listen or plan.config.metrics.listen)
    runbook, path = plan.config.alerts.runbook, str(journal.absolute()) if journal else ""
    is_alone = _is_alone(plan) and not plan.config.agent.peers
    chats = chat_digests(plan.config.shards)
    return NotificationOrigin(
        plan.config.fleet, agent, view, runbook, is_alone, page, regions=regions, journal=path, chats=chats
    )


def _instance_id(plan: Plan) -> str:
    # Several agents may run on one host, and OpenTelemetry requires an id for each.
    regions = () if _is_alone(plan) else sorted({canary.region for canary in plan.canaries})
    return "/".join([gethostname(), *regions, *filter(None, [plan.instance]), *_only_shards(plan)])


def _only_shards(plan: Plan) -> tuple[str, ...]:
    # Returns the agent's shards if `--shard` has left out some that its regions watch.
    config = plan.config
    watched = {shard for canary in plan.canaries for shard in config.region(canary.region).watches}
    kept = watched & {shard.name for shard in config.shards}
    return () if kept == watched else tuple(sorted(kept))


def _is_alone(plan: Plan) -> bool:
    # Agents of other regions, and further ones of this region, may see the same failures.
    here = {canary.region for canary in plan.canaries}
    return not plan.instance and all(
        region.name in here and not region.instances for region in plan.config.regions if region.watches
    )


async def _continue_judging(stack: AsyncExitStack, agent: Agent, watch: Watch, takeover: Takeover) -> None:
    watch.resume(takeover.baseline, trio.current_time())
    if takeover.blind is not None and not takeover.blind.is_start_refused:
        watch.resume_blind(takeover.blind, trio.current_time())
    if agent.journal is not None:
        keeping = keeping_baseline(agent.journal, takeover.baseline, watch.baseline, agent.say)
        await stack.enter_async_context(keeping)
        await stack.enter_async_context(keeping_memory(agent.journal, takeover.memory))
        stack.enter_context(storing_logins(takeover.memory.passwords, agent.wall_offset_s))


def _sources(agent: Agent, takeover: Takeover) -> list[Callable[..., Awaitable[None]]]:
    if agent.journal is None:
        return []
    return [MaintenanceReporter(agent.journal, agent.network.wall, takeover.windows).run]


@asynccontextmanager
async def _trace_view(agent: Agent) -> AsyncIterator[Callable[[], str]]:
    # Yields a function that returns the URL template for links to traces, or an empty string while the
    # collector accepts none.
    traces = agent.plan.config.traces
    if not agent.traces or traces.endpoint is None or agent.journal is None:
        yield str
        return
    collector = CollectorState(agent.journal)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(collector.keep_reading)
        yield lambda: traces.view if collector.accepts else ""
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def _fleet_link(agent: Agent, carried: Sequence[Incident]) -> AsyncIterator[FleetLink]:
    config = agent.plan.config
    # An agent that neither sends alerts nor serves a status, as in a spot check, takes no part in the fleet.
    if agent.journal is None or not (config.alerts.destinations or agent.listen):
        yield FleetLink()
        return
    # Trusts what `canary status` trusts. The authorities are read now, because that takes too long while the
    # agent measures.
    tls = tls_for_peers(config.agent.peers, config.metrics.web_config_file)
    answers = PeerAnswers(config.fleet, config.agent.peers, tls=tls, wall_offset_s=agent.wall_offset_s)
    link = FleetLink(answers, carried, agent.say)
    await link.load(agent.journal, origin(agent.plan).agent)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run, agent.journal)
        yield link
        nursery.cancel_scope.cancel()


async def _notifiers(
    stack: AsyncExitStack, agent: Agent, view: Callable[[], str], link: FleetLink
) -> list[Output]:
    alerts = agent.plan.config.alerts
    if agent.journal is None or not alerts.destinations:
        return []
    sender, standing = origin(agent.plan, agent.listen, agent.journal), None
    if agent.scheduled is not None:
        alerts = agent.scheduled.lasting_until_next_run(alerts)
        standing = StandingKeys(agent.plan, sender, agent.scheduled, serves_status=bool(agent.listen))
        for warning in first_run_warnings(alerts, agent.scheduled):
            agent.say(warning)
    notifier = alert_notifier(
        agent.journal,
        alerts,
        sender,
        agent.random,
        agent.say_loss or agent.say,
        agent.wall_offset_s,
        lambda: bool(view()),
        link,
        standing,
        plan=agent.plan,
    )
    return [await stack.enter_async_context(notifier), *([standing.handlers] if standing else [])]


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
    link: FleetLink,
) -> AsyncIterator[Sequence[Output]]:
    # On exit each output first reads what is left.
    feeds = [
        Feed[Event](view.gathered_s) if isinstance(view, SelectiveView) else Feed[Event]()
        for view in agent.views
    ]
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
                writing = write_journal(journal, agent.say_loss or agent.say, keep.keep_s, keep.bytes_max)
                keeping.append(await stack.enter_async_context(writing))
            if (monitor := _monitor(agent, watch, trace_view, link)) is not None:
                showing.append(await stack.enter_async_context(monitoring(monitor)))
            # The journal has these incidents already. A second entry there would send a second alert.
            now = trio.current_time()
            for incident in carried:
                for show in showing:
                    with isolated("incidents of the run before"):
                        show(IncidentChanged(incident, Change.UPDATED, STILL_OPEN, now, Occasion.CARRIED))
            yield [*showing, *keeping]


def _monitor(agent: Agent, watch: Watch, view: Callable[[], str], link: FleetLink) -> MonitorConfig | None:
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
        homes={shard.name: shard.region for shard in plan.config.shards},
        period_s=plan.shortest_period_s,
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
        runbook_link=lambda: origin(plan, agent.listen).runbook_url("{kind}"),
        longest_period_s=max(plan.config.heartbeat.of(load.shard).period_s for load in plan.loads),
        instance=plan.instance,
        reload_problem=agent.reload_problem,
        coordination=link.published,
        only_shards=_only_shards(plan),
        has_one_account=plan.has_one_account,
        peers=plan.config.agent.peers,
        external_url=metrics.external_url,
        instance_id=_instance_id(plan),
        probes=plan.probes,
        untested_logins=untested_logins(plan.config.shard(load.shard) for load in plan.loads),
        untested_ways_in=untested_ways_in(plan.config.shard(load.shard) for load in plan.loads),
        on_listening=lambda host, port: agent.on_serving(served_url(metrics, host, port)),
        reserve=plan.reserve,
        stop=agent.stop,
        end_text=agent.end_text,
        port_fallback=metrics.port_fallback and agent.listen == metrics.listen,
        ports=agent.ports,
    )
