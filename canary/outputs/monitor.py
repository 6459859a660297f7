"""Collects an agent's metrics, serves them and the live page over HTTP, and pushes them to a collector.

Besides the agent's events it measures how late the event loop wakes, the backlog of the journal's readers,
and the CPU time and memory of the process.
"""

import gc
import os
import resource
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from canary.events import (
    EVENT_NAMES,
    Canary,
    Event,
    EventHandlers,
    Heartbeat,
    Kind,
    Route,
)
from canary.http.server import HttpResponse
from canary.journal import Follower
from canary.journal.polling import polling
from canary.judge.batches import Deliveries, Successes
from canary.outputs.functions import LatestProbes
from canary.outputs.live import IGNORED, LiveState
from canary.outputs.metrics.alerts import alert_families
from canary.outputs.metrics.definitions import Family
from canary.outputs.metrics.endpoint import AgentHealth, health_page
from canary.outputs.metrics.exposition import exposition
from canary.outputs.metrics.functions import FunctionMetrics
from canary.outputs.metrics.metrics import AgentMetrics, MeasuredValues
from canary.outputs.metrics.nodes import NodeMetrics
from canary.outputs.page.process import PeerSettings
from canary.outputs.page.site import PART as PAGE_PART
from canary.outputs.page.site import PageSite
from canary.outputs.status.agent_status import AgentFacts, AgentStatus, Coordination, agent_status
from canary.outputs.traces.sampling import is_sampled
from canary.outputs.web.http_server import EndpointError, Page, serve_pages
from canary.outputs.web.ports import AgentPorts
from canary.outputs.web.rebinding import OwnNames
from canary.outputs.web.web_config import WebAccess, WebConfigError
from canary.probe_plan import ProbeGroup
from canary.supervision import current_supervisor, keep_running

PART, PUSH_PART = "metrics", "push of metrics"
"""For the supervisor."""

LOOP_CHECK_S = 1.0
"""Pause between two measurements of how late the event loop wakes."""
JOURNAL_CHECK_S = 5.0
"""Pause between two measurements of the journal."""


@dataclass(frozen=True, slots=True)
class PushConfig:
    """The OTLP collector to which metrics are pushed, and the interval in seconds.

    `endpoint` is the collector's base URL; None takes it from the variables OTEL_EXPORTER_OTLP_*. `protocol`
    is `http/protobuf` or `grpc`.
    """

    endpoint: str | None
    protocol: str
    interval_s: float


@dataclass(frozen=True, slots=True)
class MonitorConfig:
    """The settings with which an agent publishes its metrics, such as the address of its HTTP endpoint."""

    fleet: str
    agent: str
    version: str
    canaries: Sequence[Canary]
    routes: Sequence[Route]
    period_s: float
    wall_offset_s: float
    journal: Path
    evidence: Callable[[], Mapping[str, Mapping[Kind, float]]]
    """Returns the detector's evidence by shard and kind of failure."""
    say: Callable[[str], None]
    listen: str = ""
    """The address of the HTTP endpoints, as in `[metrics] listen`; empty: none."""
    push: PushConfig | None = None
    successes: float | None = None
    """The share of delivered heartbeats whose traces are exported, as in `[traces] successes`.

    None: no traces are exported.
    """
    web_config: Path | None = None
    """The web configuration file, as in `[metrics] web_config_file`."""
    trace_view: Callable[[], str] = str
    """Returns the URL of a trace, as in `[traces] view`. Empty while no collector receives traces."""
    runbook: str = ""
    """The URL of the runbook, as in `[alerts] runbook`."""
    remote_senders: Sequence[Canary] = ()
    """Canaries of other agents from which there are routes."""
    instance: str = ""
    """The name of the agent if its regions have several."""
    instance_id: str = ""
    """The `service.instance.id` of pushed metrics. By default it is `agent`."""
    reload_problem: Callable[[], str] = str
    """Returns why the last reload of the configuration failed, or an empty text."""
    coordination: Callable[[], Coordination] = Coordination
    """Returns what the agent has in common with its peers."""
    peers: tuple[str, ...] = ()
    """The URLs of the agents that the live page shows, as in `[agent] peers`."""
    external_url: str = ""
    """The URL of the live page, as in `[metrics] external_url`."""
    probes: Sequence[ProbeGroup] = ()
    homes: Mapping[str, str] = field(default_factory=dict)
    """The own region of each shard."""
    only_shards: tuple[str, ...] = ()
    """The agent's shards, if its regions watch further ones."""
    on_listening: Callable[[str, int], None] = lambda host, port: None
    has_one_account: bool = False
    untested_logins: Sequence[str] = ()
    untested_ways_in: Sequence[str] = ()
    reserve: Sequence[Canary] = ()
    port_fallback: bool = False
    """As in `[metrics]`."""
    longest_period_s: float = 0.0
    runbook_link: Callable[[], str] = str
    """Returns `runbook`, or else the runbook on the live page. Needs a valid `listen`."""
    ports: AgentPorts = field(default_factory=AgentPorts)
    stop: trio.Event = field(default_factory=trio.Event)
    end_text: str = ""
    """This and `stop` are as in `PageSite`."""

    @property
    def constant_labels(self) -> dict[str, str]:
        """The labels that every sample has, whether it is scraped or pushed."""
        return {"fleet": self.fleet}


@asynccontextmanager
async def monitoring(monitor: MonitorConfig) -> AsyncIterator[Callable[[Event], None]]:
    """Publish the agent's metrics while the `with` block runs.

    Yields a function that must be called with every event. Raises EndpointError if the agent cannot listen at
    the configured address, or if the web configuration file is invalid.
    """
    try:
        access = WebAccess(monitor.web_config if monitor.listen else None, monitor.say)
    except WebConfigError as error:
        raise EndpointError(str(error)) from None
    listener = None
    if monitor.listen:
        listener = monitor.ports.listener(monitor.listen, monitor.port_fallback, monitor.say)
    measuring = _Measuring(monitor)
    with listener or nullcontext():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, PART, measuring.measure_loop)
            nursery.start_soon(keep_running, PART, measuring.measure_journal)
            if listener is not None:
                monitor.on_listening(*listener.getsockname()[:2])
                peers = PeerSettings(monitor.fleet, monitor.peers, str(monitor.web_config or ""))
                site = PageSite(
                    measuring.status,
                    monitor.journal,
                    monitor.say,
                    peers if peers.urls else None,
                    stop=monitor.stop,
                    end_text=monitor.end_text,
                )
                nursery.start_soon(keep_running, PAGE_PART, site.run)
                names = OwnNames(monitor.listen, monitor.external_url, monitor.peers)
                pages = measuring.pages()
                nursery.start_soon(serve_pages, listener, pages, monitor.say, access, site.answer, names)
            if monitor.push is not None:
                nursery.start_soon(keep_running, PUSH_PART, _push, monitor, monitor.push, measuring)
            gc.callbacks.append(measuring.time_collection)
            try:
                yield measuring.handlers()
            finally:
                gc.callbacks.remove(measuring.time_collection)
            nursery.cancel_scope.cancel()


@dataclass(slots=True)
class _Measuring:
    """Collects the metrics and the health of an agent while it runs, and serves them as web pages."""

    monitor: MonitorConfig
    started_at: float = field(init=False)
    _metrics: AgentMetrics = field(init=False)
    _functions: FunctionMetrics = field(init=False)
    _nodes: NodeMetrics = field(init=False)
    _health: AgentHealth = field(init=False)
    _live: LiveState = field(init=False)
    _about: AgentFacts = field(init=False)
    _journal: tuple[Mapping[str, int], Mapping[str, int], int] = ({}, {}, 0)
    """The journal's backlogs, its deleted or lost rows, and its size in bytes, as in `MeasuredValues`."""
    _collecting_since: float = 0.0

    def __post_init__(self) -> None:
        monitor, now = self.monitor, trio.current_time()
        self.started_at = now
        self._metrics = AgentMetrics(
            (*monitor.canaries, *monitor.reserve),
            monitor.routes,
            monitor.wall_offset_s,
            now,
            monitor.version,
            self._is_traced,
            monitor.remote_senders,
        )
        is_sending = any(canary.sends for canary in monitor.canaries)
        self._health = AgentHealth(now, monitor.period_s, is_sending)
        self._live = LiveState(
            monitor.fleet,
            monitor.wall_offset_s,
            probes=LatestProbes(monitor.probes),
            has_one_account=monitor.has_one_account,
        )
        self._functions = FunctionMetrics(monitor.probes)
        self._nodes = NodeMetrics(monitor.longest_period_s)
        self._about = AgentFacts(
            monitor.fleet,
            monitor.agent,
            monitor.version,
            now + monitor.wall_offset_s,
            monitor.canaries,
            monitor.routes,
            runbook=monitor.runbook,
            remote_senders=monitor.remote_senders,
            instance=monitor.instance,
            external_url=monitor.external_url,
            homes=monitor.homes,
            only_shards=monitor.only_shards,
            untested_logins=monitor.untested_logins,
            untested_ways_in=monitor.untested_ways_in,
            config=os.fsencode(monitor.ports.config or "").decode(errors="replace"),
        )

    def handlers(self) -> EventHandlers:
        handlers = EventHandlers(self._metrics.handlers)
        _add(handlers, self._health.events, self._health.observe)
        for part in (self._functions, self._nodes):
            _add(handlers, part.handlers, part.handlers)
        if self.monitor.listen:
            _add(handlers, EVENT_NAMES.keys() - IGNORED, self._live.observe)
            _add(handlers, [Deliveries], self._live.observe_deliveries)
            _add(handlers, [Successes], self._live.observe_successes)
        return handlers

    def status(self) -> AgentStatus:
        now = trio.current_time()
        is_healthy, why = self._health.healthy(now)
        supervisor = current_supervisor()
        about = replace(
            self._about,
            added_routes=self._metrics.route_count - len(self.monitor.routes),
            trace_view=self.monitor.trace_view(),
            reload_problem=self.monitor.reload_problem(),
            coordination=self.monitor.coordination(),
            failing_parts=() if supervisor is None else tuple(supervisor.failing_parts()),
        )
        return agent_status(about, self._live, now + self.monitor.wall_offset_s, "" if is_healthy else why)

    def _is_traced(self, heartbeat: Heartbeat) -> bool:
        successes = self.monitor.successes
        return successes is not None and is_sampled(heartbeat.trace_id, successes)

    def families(self) -> list[Family]:
        waiting, dropped, journal_bytes = self._journal
        supervisor = current_supervisor()
        outside = MeasuredValues(
            evidence=self.monitor.evidence(),
            waiting=waiting,
            dropped=dropped,
            journal_bytes=journal_bytes,
            has_reload_failed=bool(self.monitor.reload_problem()),
            bugs={} if supervisor is None else supervisor.bugs,
            cpu_s=time.process_time(),
            memory_bytes=_resident_bytes(),
        )
        now, open_incidents = trio.current_time(), self._metrics.open_incidents
        return [
            *self._metrics.families(now, outside),
            *self._functions.families(now, open_incidents),
            *self._nodes.families(now),
            *alert_families(open_incidents, self.monitor.runbook_link()),
        ]

    def pages(self) -> dict[str, Page]:
        return {
            "/metrics": self._metrics_page,
            "/healthz": health_page(lambda: self._health.healthy(trio.current_time())),
            "/readyz": health_page(lambda: self._health.ready(trio.current_time())),
        }

    def _metrics_page(self, accept: str) -> HttpResponse:
        return HttpResponse(200, *exposition(self.families(), self.monitor.constant_labels, accept))

    async def measure_loop(self) -> None:
        while True:
            due_at = trio.current_time() + LOOP_CHECK_S
            await trio.sleep_until(due_at)
            self._metrics.loop_lag.observe(max(0.0, trio.current_time() - due_at))

    def time_collection(self, phase: str, _: dict[str, int]) -> None:
        """Measure a garbage collection. Python calls this before and after each one."""
        if phase == "start":
            self._collecting_since = time.perf_counter()
        else:
            self._metrics.collection_pauses.observe(time.perf_counter() - self._collecting_since)

    async def measure_journal(self) -> None:
        path = self.monitor.journal
        files = path, path.with_name(path.name + "-wal")

        def measure(journal: Follower) -> tuple[Mapping[str, int], Mapping[str, int], int]:
            size = sum(file.stat().st_size for file in files if file.exists())
            return journal.waiting(), journal.dropped(), size

        with polling(path) as poller:
            while True:
                self._journal = await poller.read(measure, self._journal)
                await trio.sleep(JOURNAL_CHECK_S)


def _add(handlers: EventHandlers, events: Iterable[type[Any]], observe: Callable[[Any], None]) -> None:
    """Register the function `observe` in `handlers` for each event type in `events`.

    `handlers` maps event types to functions. If a type has a function already, both are called, `observe`
    last.
    """

    def both(event: Any, first: Callable[[Any], None]) -> None:
        try:
            first(event)
        finally:
            observe(event)  # a bug in the metrics must not hide an incident from the status

    for event in events:
        first = handlers.get(event)
        handlers[event] = observe if first is None else partial(both, first=first)


async def _push(monitor: MonitorConfig, to: PushConfig, measuring: _Measuring) -> None:
    from opentelemetry.sdk.resources import Resource  # imported only when pushing: it takes 10 MB

    from canary.outputs.metrics.push import keep_pushing, open_exporter

    attributes = {
        "service.name": "canary",
        "service.namespace": monitor.fleet,
        "service.instance.id": monitor.instance_id or monitor.agent,
        "service.version": monitor.version,
    }
    started_wall = time.time() - (trio.current_time() - measuring.started_at)
    exporter = open_exporter(to.endpoint, to.protocol)
    try:
        await keep_pushing(
            measuring.families,
            exporter,
            Resource.create(attributes),
            to.interval_s,
            time.time,
            monitor.say,
            monitor.constant_labels,
            started_wall,
        )
    finally:
        exporter.shutdown()  # otherwise each reload would leave a connection of gRPC open


def _resident_bytes() -> int | None:
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except OSError:  # not Linux, or no file descriptor is left
        return None
    return pages * resource.getpagesize()
