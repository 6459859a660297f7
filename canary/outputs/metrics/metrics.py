"""Computes the metrics of `definitions.py` from the events of an agent.

`AgentMetrics.observe` gets every event and takes one or two microseconds for those it counts.
`AgentMetrics.families` returns the current values, which `exposition.py` writes for Prometheus and `push.py`
sends to an OTLP collector. The OpenTelemetry SDK's instruments are not used, only its exporter: they take 11
us per count and 15 us per latency, which is more than the judges take.

This module reads no clock: events carry their time, and `families` gets the current one.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from msgspec.structs import asdict

from canary.events import (
    ACCEPTED,
    FAILED,
    Acked,
    Alarm,
    Attached,
    Availability,
    Blind,
    Canary,
    Change,
    ClockWrong,
    Closed,
    Detached,
    Event,
    EventHandlers,
    Heartbeat,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    MaintenanceChanged,
    Measured,
    NodesListed,
    Outcome,
    PathMeasured,
    Refused,
    Route,
    Sent,
    SentElsewhere,
    Settled,
    Skipped,
    Stalled,
    Tier,
    Trial,
    Unanswered,
    Verdict,
    Withdrawn,
    sender_of,
)
from canary.events import Live as LivePath
from canary.functions import TEXT
from canary.judge.availability import by_shard
from canary.judge.batches import Completed, Deliveries, Expected, Successes, ignore
from canary.judge.incident.across_agents import all_recover
from canary.judge.incident.maintenance import CurrentMaintenance
from canary.judge.roster import Roster
from canary.outputs.availability import RunningAvailability, WatchedShards
from canary.outputs.metrics.definitions import (
    ANSWERED,
    AVAILABILITY,
    BLIND,
    BUGS,
    BUILD,
    CLOCK_WRONG,
    COLLECTION_PAUSE,
    CPU,
    DELIVERIES,
    DROPPED,
    DUE,
    EVIDENCE,
    EXERCISED,
    INCIDENTS,
    INCIDENTS_OPEN,
    JOURNAL_SIZE,
    JOURNAL_WAITING,
    LATENCY,
    LATENCY_ERROR,
    LOOP_LAG,
    MAINTENANCE,
    MEMORY,
    NODES_LISTED,
    PACKETS,
    PACKETS_RESENT,
    REACH,
    RECOVERING,
    RELOAD_FAILED,
    ROUND_TRIP,
    ROUTES,
    SEND_DURATION,
    SEND_LAG,
    SENT,
    SESSIONS,
    SESSIONS_ENDED,
    SKIPPED,
    SLOW_TICKETS,
    STALLED_TIME,
    STALLS,
    STARTED,
    TIER,
    TRIALS,
    UPGRADES,
    Family,
    Instrument,
    LabelValues,
)
from canary.outputs.metrics.histogram import Exemplar, Histogram
from canary.outputs.sender_clocks import SenderClocks

SERVICE_LEVEL_VERDICTS = tuple(
    verdict for verdict in Verdict if verdict is Verdict.DELIVERED or verdict in FAILED
)
"""The verdicts that are published from the start: delivered, and those that are a failure to deliver."""

ARRIVED, MISSED, DELIVERED = LivePath.ARRIVED, LivePath.MISSED, Verdict.DELIVERED
"""Constants, because looking a member up in its class for each event costs measurable time."""

REACH_S = 60.0
"""`canary.reach` covers the heartbeats that were due in the last 60 s."""

COUNT_EVERY = 1_000
"""The values of the histograms are counted after the results of this many heartbeats, or when the metrics are
read.
"""


class MeasuredValues(NamedTuple):
    """The values that are measured when the metrics are read, such as the memory of the process.

    All other metrics are computed from events.
    """

    evidence: Mapping[str, Mapping[Kind, float]]
    """Shard -> kind of failure -> evidence, as in `canary.evidence`."""
    waiting: Mapping[str, int]
    """Backlog of each reader of the journal, in rows."""
    dropped: Mapping[str, int]
    """Rows deleted or lost, by cause, as in `canary.journal.dropped`."""
    journal_bytes: int
    cpu_s: float
    memory_bytes: int | None
    has_reload_failed: bool = False
    bugs: Mapping[str, int] = {}
    """The bugs so far, by the part of the agent that they have interrupted."""


@dataclass(slots=True)
class _RouteCounts:
    """The number of heartbeats on one route by result, and the latency histogram of its pair of regions."""

    labels: LabelValues
    latency: Histogram
    delivered: int = 0
    others: Counter[Verdict] | None = None
    """The counts of all other verdicts. Most routes never have one."""
    exercised_at: float | None = None


class AgentMetrics:
    """Computes the metrics of one agent. Pass every event to `observe`, and call `families` at any time.

    `is_traced` returns True if the trace of a heartbeat is exported. The latency histograms then have
    exemplars with its trace id. `remote_senders` run in other agents, which count what they send.
    """

    def __init__(
        self,
        canaries: Iterable[Canary],
        routes: Iterable[Route],
        wall_offset_s: float,
        started_at: float,
        version: str,
        is_traced: Callable[[Heartbeat], bool] = lambda _: False,
        remote_senders: Iterable[Canary] = (),
    ) -> None:
        self._canaries = {canary.name: canary for canary in canaries}
        self._remote_senders = {canary.name: canary for canary in remote_senders}
        self._offset_s = wall_offset_s
        self._version = version
        self._is_traced = is_traced
        self.started_wall = started_at + wall_offset_s
        self._counts: dict[Instrument, Counter[Hashable]] = defaultdict(Counter)
        self._latencies: dict[LabelValues, Histogram] = defaultdict(Histogram)
        self._routes = {route: self._route_counts(route) for route in routes}
        self._counts_by_routes: dict[tuple[Route, ...], list[_RouteCounts | None]] = {}
        """The same counts, for all routes of each sender."""
        self._sender_clocks = SenderClocks()
        self._latency_errors: dict[str, float | None] = {}
        """By shard. None: unknown."""
        self._lags: dict[str, Histogram] = defaultdict(Histogram)
        self._durations: dict[tuple[str, str], Histogram] = defaultdict(Histogram)
        self._recent, self._last_minute = RunningAvailability(), RunningAvailability(REACH_S)
        # Each pair of regions is there from the start, for the same reason as in `_deliveries`.
        self._due = defaultdict(Availability, dict.fromkeys(self._latencies, Availability()))
        self._attached = {name: False for name, canary in self._canaries.items() if not canary.is_reserve}
        self._roster = Roster([*self._canaries.values()], [*self._remote_senders.values()])
        self._tiers = {canary.shard: Tier.OK for canary in self._canaries.values()}
        self._open: dict[IncidentId, Incident] = {}
        self._maintenance = CurrentMaintenance()
        self._blind = self._is_clock_wrong = False
        self._stalled_s = 0.0
        self._round_trips_s: dict[LabelValues, float] = {}
        self._listed: dict[LabelValues, int] = {}
        self._closed_since_counted = 0
        """Number of results since the values of the histograms were last counted."""
        self.loop_lag = Histogram()
        """`monitor.py` records here how late the event loop wakes."""
        self.collection_pauses = Histogram()
        """`monitor.py` records here how long each garbage collection takes."""
        # Attributes, because a look-up of the counter for each event would hash all texts of its instrument.
        self._sends, self._answers = self._counts[SENT], self._counts[ANSWERED]
        self._tried = self._counts[TRIALS]
        self.handlers = self._event_handlers()

    def _event_handlers(self) -> EventHandlers:
        return EventHandlers(
            {
                Sent: self._sent,
                SentElsewhere: self._sent_elsewhere,
                Skipped: self._skipped,
                Acked: self._acked,
                Refused: self._refused,
                Unanswered: self._unanswered,
                Outcome: self._outcome,
                Trial: self._trial,
                Settled: self._settled,
                Expected: ignore,
                Deliveries: self._delivered,
                Successes: self._succeeded,
                Closed: self._closed,
                Completed: self._completed,
                Measured: self._measured,
                Attached: self._attach,
                Detached: self._detach,
                Withdrawn: self._withdraw,
                NodesListed: self._nodes_listed,
                PathMeasured: self._path_measured,
                Alarm: self._alarm,
                IncidentChanged: self._incident,
                MaintenanceChanged: self._maintenance.observe,
                Blind: self._blinded,
                ClockWrong: self._clock_changed,
                Stalled: self._stalled,
            }
        )

    def observe(self, event: Event) -> None:
        self.handlers(event)

    @property
    def route_count(self) -> int:
        """With the routes of the reserve that is in service."""
        return len(self._routes)

    @property
    def open_incidents(self) -> list[Incident]:
        """All of them, also those about functions and nodes."""
        return list(self._open.values())

    def _route_counts(self, route: Route) -> _RouteCounts:
        sender = self._remote_senders.get(route.sender) or self._canaries[route.sender]
        receiver = self._canaries[route.receiver]
        labels = sender.shard, sender.name, receiver.name, sender.region, receiver.region
        return _RouteCounts(labels, self._latencies[sender.shard, sender.region, receiver.region])

    # --- the events

    def _sent(self, event: Sent) -> None:
        heartbeat = event.heartbeat
        self._sends[sender_of(heartbeat.id)] += 1
        self._lags[heartbeat.shard].waiting.append(event.at - heartbeat.due_at)

    def _sent_elsewhere(self, event: SentElsewhere) -> None:
        shard = event.heartbeat.shard
        self._sender_clocks.observe(event)
        self._latency_errors[shard] = self._sender_clocks.largest_error_s(shard)

    def _skipped(self, event: Skipped) -> None:
        self._counts[SKIPPED][event.sender] += 1

    def _acked(self, event: Acked) -> None:
        self._answers[sender_of(event.heartbeat), ACCEPTED] += 1

    def _refused(self, event: Refused) -> None:
        self._answers[sender_of(event.heartbeat), "refused"] += 1

    def _unanswered(self, event: Unanswered) -> None:
        self._answers[sender_of(event.heartbeat), "unanswered"] += 1

    def _outcome(self, event: Outcome) -> None:
        live, at = event.live, event.at
        if (live is ARRIVED or live is MISSED) and (counts := self._routes.get(event.route)) is not None:
            counts.exercised_at = at

    def _measured(self, event: Measured) -> None:
        self._recent.observe(event)
        self._last_minute.observe(event)
        for counted in event.final:
            group = counted.group
            self._due[group.shard, group.sender_region, group.receiver_region] += counted.deliveries

    def _trial(self, event: Trial) -> None:
        self._tried[event.labels.shard, event.aspect, event.failed] += 1

    def _succeeded(self, event: Successes) -> None:
        self._tried[event.labels[0].shard, event.aspect, None] += len(event.routes)

    def _settled(self, event: Settled) -> None:
        if event.upgrades is not None:
            self._counts[UPGRADES][event.labels.shard, event.upgrades, event.verdict] += 1
            return
        counts = self._routes.get(event.route)
        if counts is None:
            return  # a heartbeat of an earlier run, whose plan had this route
        verdict = event.verdict
        if verdict is not DELIVERED:
            counts.others = counts.others or Counter()
            counts.others[verdict] += 1
            return
        counts.delivered += 1
        if event.latency_s is not None:
            counts.latency.waiting.append(event.latency_s)

    def _delivered(self, event: Deliveries) -> None:
        table = event.arrivals
        if (by_place := self._counts_by_routes.get(table.routes)) is None:
            by_place = self._counts_by_routes[table.routes] = [*map(self._routes.get, table.routes)]
        due_at, settled_at, received_at = table.heartbeat.due_at, table.settled_at, table.received_at
        for place in event.places:
            if (counts := by_place[place]) is not None:
                counts.exercised_at = settled_at[place]
                counts.delivered += 1
                counts.latency.waiting.append(received_at[place] - due_at)

    def _completed(self, event: Completed) -> None:
        if self._is_traced(event.heartbeat):
            self._closed(event.closed())
        else:
            self._count_result(event)

    def _closed(self, event: Closed) -> None:
        durations, heartbeat = self._count_result(event), event.heartbeat
        if not self._is_traced(heartbeat):
            return
        trace_id, span_id = heartbeat.trace_id, heartbeat.send_span_id
        if durations is not None and (answered_at := event.answered_at) is not None:
            duration_s = answered_at - event.sent_at
            durations.add_exemplar(Exemplar(duration_s, trace_id, answered_at + self._offset_s, span_id))
        for settled in event.settled:
            counts = self._routes.get(settled.route)
            if counts is not None and settled.verdict is DELIVERED and settled.latency_s is not None:
                wall = heartbeat.due_wall + settled.latency_s
                counts.latency.add_exemplar(Exemplar(settled.latency_s, trace_id, wall, span_id))

    def _count_result(self, event: Closed | Completed) -> Histogram | None:
        # Returns the histogram that got the duration of the send, if there is one.
        self._closed_since_counted += 1
        if self._closed_since_counted >= COUNT_EVERY:
            self._count_waiting()
        sender = self._canaries.get(event.heartbeat.sender)
        if event.answered_at is None or sender is None:
            return None
        durations = self._durations[sender.shard, sender.region]
        durations.waiting.append(event.answered_at - event.sent_at)
        return durations

    def _attach(self, event: Attached) -> None:
        self._attached[event.canary] = True
        self._follow_roster(event)

    def _withdraw(self, event: Withdrawn) -> None:
        self._attached.pop(event.canary, None)
        self._follow_roster(event)

    def _follow_roster(self, event: Attached | Withdrawn) -> None:
        if shard := self._roster.observe(event):
            before = self._routes
            self._routes = {route: counts for route, counts in before.items() if counts.labels[0] != shard}
            for route in self._roster.routes(shard):
                self._routes[route] = before.get(route) or self._route_counts(route)
            self._counts_by_routes.clear()

    def _detach(self, event: Detached) -> None:
        canary = self._canaries[event.canary]
        if self._attached[event.canary]:
            self._counts[SESSIONS_ENDED][canary.shard, canary.region, event.violation] += 1
        self._attached[event.canary] = False

    def _alarm(self, event: Alarm) -> None:
        self._tiers[event.shard] = event.tier

    def _incident(self, event: IncidentChanged) -> None:
        incident = event.incident
        if event.change is Change.OPENED and _is_of_heartbeats(incident):
            self._counts[INCIDENTS][incident.kind] += 1
        if event.change is Change.RESOLVED:
            self._open.pop(incident.id, None)
        else:
            self._open[incident.id] = incident

    def _nodes_listed(self, event: NodesListed) -> None:
        self._listed[event.shard,] = event.addresses

    def _path_measured(self, event: PathMeasured) -> None:
        labels = (event.shard,)
        self._counts[PACKETS][labels] += sum(address.packets for address in event.addresses)
        self._counts[PACKETS_RESENT][labels] += sum(address.resent for address in event.addresses)
        self._round_trips_s.pop(labels, None)
        if (round_trip_s := event.round_trip_s) is not None:
            self._round_trips_s[labels] = round_trip_s

    def _blinded(self, event: Blind) -> None:
        self._blind = self._recent.is_blind = self._last_minute.is_blind = not event.over

    def _clock_changed(self, event: ClockWrong) -> None:
        self._is_clock_wrong = not event.over

    def _stalled(self, event: Stalled) -> None:
        self._counts[STALLS][()] += 1
        self._stalled_s += event.lasted_s

    def _count_waiting(self) -> None:
        self._closed_since_counted = 0
        for histograms in (self._latencies, self._lags, self._durations):
            for histogram in histograms.values():
                histogram.count_waiting()

    # --- the current values

    def families(self, now: float, outside: MeasuredValues) -> list[Family]:
        """Return all metrics with their current values. `now` is on the agent's monotonic clock."""
        self._count_waiting()
        return [Family(instrument, list(points)) for instrument, points in self._points(now, outside).items()]

    def _points(
        self, now: float, outside: MeasuredValues
    ) -> dict[Instrument, Iterable[tuple[LabelValues, float | Histogram]]]:
        return {
            SENT: self._by_sender(SENT),
            SKIPPED: self._by_sender(SKIPPED),
            ANSWERED: self._answered(),
            DELIVERIES: self._deliveries(),
            DUE: (
                ((*pair, result), count)
                for pair, deliveries in self._due.items()
                for result, count in asdict(deliveries).items()
            ),
            UPGRADES: self._counted(UPGRADES),
            TRIALS: self._counted(TRIALS),
            LATENCY: self._latencies.items(),
            LATENCY_ERROR: (
                ((shard,), error_s) for shard, error_s in self._latency_errors.items() if error_s is not None
            ),
            SEND_LAG: (((shard,), lags) for shard, lags in self._lags.items()),
            SEND_DURATION: self._durations.items(),
            AVAILABILITY: _shares(self._recent, now),
            REACH: _shares(self._last_minute, now),
            EXERCISED: self._last_exercised(),
            SESSIONS: self._session_states(),
            NODES_LISTED: self._listed.items(),
            ROUND_TRIP: self._round_trips_s.items(),
            PACKETS: self._counted(PACKETS),
            PACKETS_RESENT: self._counted(PACKETS_RESENT),
            SESSIONS_ENDED: self._counted(SESSIONS_ENDED),
            EVIDENCE: (
                ((shard, kind.value), rounds)
                for shard, kinds in outside.evidence.items()
                for kind, rounds in kinds.items()
            ),
            TIER: (((shard,), list(Tier).index(self._tier(shard))) for shard in self._tiers),
            INCIDENTS: (((kind.value,), self._counts[INCIDENTS][kind]) for kind in Kind),
            INCIDENTS_OPEN: self._open_pages(),
            SLOW_TICKETS: (((shard,), self._tickets_on(shard)) for shard in self._tiers),
            RECOVERING: (((shard,), int(self._is_recovering(shard))) for shard in self._tiers),
            MAINTENANCE: (((shard,), int(self._maintenance.covers(shard))) for shard in self._tiers),
            BLIND: [((), int(self._blind))],
            CLOCK_WRONG: [((), int(self._is_clock_wrong))],
            STALLS: [((), self._counts[STALLS][()])],
            STALLED_TIME: [((), self._stalled_s)],
            LOOP_LAG: [((), self.loop_lag)],
            COLLECTION_PAUSE: [((), self.collection_pauses)],
            ROUTES: Counter((counts.labels[0],) for counts in self._routes.values()).items(),
            JOURNAL_WAITING: (((name,), rows) for name, rows in outside.waiting.items()),
            DROPPED: (((what,), rows) for what, rows in outside.dropped.items()),
            JOURNAL_SIZE: [((), outside.journal_bytes)] if outside.journal_bytes else [],
            RELOAD_FAILED: [((), int(outside.has_reload_failed))],
            BUGS: (((part,), count) for part, count in outside.bugs.items()),
            BUILD: [((self._version,), 1)],
            CPU: [((), outside.cpu_s)],
            MEMORY: [] if outside.memory_bytes is None else [((), outside.memory_bytes)],
            STARTED: [((), self.started_wall)],
        }

    def _by_sender(self, instrument: Instrument) -> Iterator[tuple[LabelValues, float]]:
        """Yield the count of a metric for every sender, with its labels.

        Counts of 0 are included, because Prometheus needs a first value to compute a rate.
        """
        for canary in self._canaries.values():
            if canary.sends and not canary.is_reserve:
                yield (canary.shard, canary.name), self._counts[instrument][canary.name]

    def _answered(self) -> Iterator[tuple[LabelValues, float]]:
        for canary in self._canaries.values():
            for answer in (
                (ACCEPTED, "refused", "unanswered") if canary.sends and not canary.is_reserve else ()
            ):
                yield (canary.shard, canary.name, answer), self._counts[ANSWERED][canary.name, answer]

    def _deliveries(self) -> Iterator[tuple[LabelValues, float]]:
        # Yields how often each verdict was given for each route, with the labels. The verdicts in
        # SERVICE_LEVEL_VERDICTS are published as 0 before they first occur: Prometheus sees no increase in a
        # counter whose first value is 1, and would miss the first failure.
        zeros = dict.fromkeys(SERVICE_LEVEL_VERDICTS, 0)
        for counts in self._routes.values():
            verdicts = {**zeros, DELIVERED: counts.delivered, **(counts.others or {})}
            for verdict, count in verdicts.items():
                yield (*counts.labels, verdict.value), count

    def _counted(self, instrument: Instrument) -> Iterator[tuple[LabelValues, float]]:
        for labels, count in self._counts[instrument].items():
            assert isinstance(labels, tuple)
            yield tuple(_label(value) for value in labels), count

    def _last_exercised(self) -> Iterator[tuple[LabelValues, float]]:
        for counts in self._routes.values():
            at = counts.exercised_at
            yield counts.labels[:3], 0.0 if at is None else at + self._offset_s

    def _session_states(self) -> Iterator[tuple[LabelValues, float]]:
        places = {(canary.shard, canary.region) for canary in self._canaries.values()}
        states = Counter(
            (self._canaries[name].shard, self._canaries[name].region, attached)
            for name, attached in self._attached.items()
        )
        for shard, region in sorted(places):
            yield (shard, region, "attached"), states[shard, region, True]
            yield (shard, region, "detached"), states[shard, region, False]

    def _tier(self, shard: str) -> Tier:
        # An incident of an earlier run pages although this run has raised no alarm.
        if incidents := self._open_on(shard):
            return Tier.SUSPECT if all(one.is_ticket for one in incidents) else Tier.PAGE
        return self._tiers[shard]

    def _open_on(self, shard: str) -> list[Incident]:
        return [one for one in self._open.values() if shard in one.shards and _is_of_heartbeats(one)]

    def _tickets_on(self, shard: str) -> int:
        return sum(incident.is_ticket for incident in self._open_on(shard))

    def _is_recovering(self, shard: str) -> bool:
        return all_recover(self._open_on(shard))

    def _open_pages(self) -> Iterator[tuple[LabelValues, float]]:
        pages = (one for one in self._open.values() if _is_of_heartbeats(one) and not one.is_ticket)
        incidents = Counter((shard, one.kind) for one in pages for shard in one.shards)
        for shard in self._tiers:
            for kind in Kind:
                yield (shard, kind.value), incidents[shard, kind]


def _is_of_heartbeats(incident: Incident) -> bool:
    # The rules page for the metrics of this module, so these must not count the other incidents.
    return incident.function == TEXT and not incident.node_ticket


def _shares(availability: RunningAvailability, now: float) -> Iterator[tuple[LabelValues, float]]:
    recent = availability.recent(now)
    watched = WatchedShards(recent)
    for shard, deliveries in by_shard(recent).items():
        if deliveries.share is not None and shard in watched:
            yield (shard,), deliveries.share


def _label(value: object) -> str:
    match value:
        case None:
            return "ok"
        case bool():
            return "yes" if value else "no"
        case Enum():
            return str(value.value)
        case _:
            return str(value)
