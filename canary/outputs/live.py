"""Keeps the present state of the chat, as far as an agent's events show it, for the live screen and page.

Every event of the agent passes through `LiveState.observe`, so that it must cost microseconds.
"""

import math
from array import array
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import chain, groupby, islice, repeat
from statistics import median

from canary.events import (
    EVENT_NAMES,
    UNKNOWN,
    Acked,
    Alarm,
    Alive,
    Aspect,
    Attached,
    AuditDue,
    Blind,
    CanaryName,
    ClockWrong,
    Closed,
    Delayed,
    Detached,
    Event,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Labels,
    Live,
    Looked,
    MaintenanceChanged,
    Measured,
    NodesReached,
    Outcome,
    PathMeasured,
    Probed,
    ProbeFact,
    Rate,
    Received,
    Route,
    Sent,
    SentElsewhere,
    Settled,
    SlowArrival,
    Tier,
    Tolerated,
    Trial,
    UsersRefused,
    Verdict,
    Withdrawn,
)
from canary.functions import TEXT
from canary.judge.availability import total
from canary.judge.batches import Arrivals, Deliveries, Successes
from canary.judge.incident.maintenance import CurrentMaintenance
from canary.judge.spotcheck import MatrixPlace, place_of
from canary.outputs.availability import RunningAvailability
from canary.outputs.cell_reading import CellReading
from canary.outputs.functions import FunctionStatus, LatestProbes
from canary.outputs.route_latencies import RouteLatencies
from canary.outputs.sender_clocks import SenderClocks
from canary.outputs.trend import RatioWindow

HEARTBEATS_SHOWN = 5
"""A cell shows the last heartbeats of each route: enough to average out a single loss, few enough to be
current.
"""
HEARTBEATS_KNOWN = 64
"""The most heartbeats of a route that are remembered while one of them is missing. A missing heartbeat is
reported when it is overdue and again at its deadline. A suspect shard gets so many heartbeats that dozens of
others are reported in between.
"""
REACH_S = 10.0
"""Seconds over which leaks are measured."""
REACH_STEP_S = 0.5
"""Messages that were due within this time are counted together."""
TREND_S = 600.0
"""Seconds over which the availability and the latencies of each shard are kept."""
TREND_STEP_S = 10.0
"""One bar of a trend stands for this many seconds."""
FORGOTTEN_S = 120.0
"""A route without a heartbeat for this many seconds is removed from the matrix, unless one of its nodes is
down.
"""
NODE_KEPT_S = 3600.0
"""The build of a node that serves no canary is forgotten after this time.

A deploy may give every node a new name.
"""
STARTING_S = 30.0
"""For this long after the first event, a result that is still missing is no sign of trouble."""
RESENT_S = 60.0
"""Seconds over which resent packets are counted."""
LATENCIES_MAX = 400
"""Latencies kept for each shard: about a minute of the demonstration fleet."""

IGNORED = frozenset({Alive, AuditDue, Closed, Delayed, Looked, ProbeFact, Received})
"""Frequent events that change nothing here."""
LiveBatch = Deliveries | Successes
OBSERVED = (*EVENT_NAMES.keys() - IGNORED, Deliveries, Successes)
"""The types for `observe` and `observe_batch`. Batches cost far less than an event for each delivery."""


def _recent() -> RatioWindow:
    return RatioWindow(REACH_S, REACH_STEP_S)


@dataclass(slots=True)
class _RouteHistory:
    """Whether each of the last heartbeats on one route arrived in time.

    A canary that changes its node gets a new history.
    """

    sender_node: str
    receiver_node: str
    receiver_region: str
    pair_latencies: array[float]
    """The latencies of its pair of regions."""
    latencies: array[float]
    """The latencies of the shard to which new ones are added."""
    latency_trend: RatioWindow
    """The trend of the shard to which new results are added."""
    own_latencies: RouteLatencies = field(default_factory=RouteLatencies, compare=False)
    at: float = 0.0
    streak: int = 0
    """The number of messages that arrived after those in `_arrived`.

    Their results are final, so they need no ids.
    """
    late: Settled | None = None
    """The last arrival after the deadline."""
    _arrived: dict[object, bool] = field(default_factory=dict)
    """By the id of the message."""

    def is_at(self, labels: Labels) -> bool:
        """Return True if both canaries are still on the same nodes."""
        return self.sender_node == labels.sender.node and self.receiver_node == labels.receiver.node

    def note(self, heartbeat: HeartbeatId, arrived: bool, at: float) -> None:
        """Store whether a message has arrived. This replaces an earlier result."""
        self._results()
        self._add(heartbeat, arrived)
        self.at = at

    def forget(self, heartbeat: HeartbeatId) -> None:
        self._results().pop(heartbeat, None)

    def latest(self) -> list[bool]:
        """Return whether each of the last five messages has arrived, the newest first."""
        results = chain(repeat(True, self.streak), reversed(self._arrived.values()))
        return [*islice(results, HEARTBEATS_SHOWN)]

    def _results(self) -> dict[object, bool]:
        streak, self.streak = self.streak, 0
        for _ in range(min(streak, HEARTBEATS_KNOWN)):
            self._add(object(), True)
        return self._arrived

    def _add(self, key: object, arrived: bool) -> None:
        known = self._arrived
        known[key] = arrived
        while len(known) > HEARTBEATS_SHOWN:
            oldest = next(iter(known))
            if not known[oldest] and len(known) <= HEARTBEATS_KNOWN:
                break
            del known[oldest]

    def add_latencies(self, due_at: float, latencies_s: list[float]) -> None:
        for kept in (self.latencies, self.pair_latencies):
            kept.fromlist(latencies_s)
            del kept[:-LATENCIES_MAX]
        self.latency_trend.put(due_at, sum(latencies_s), len(latencies_s))


def _rate(tracks: list[_RouteHistory]) -> Rate | None:
    arrived = [result for track in tracks for result in track.latest()]
    return Rate(arrived.count(False), len(arrived)) if arrived else None


def _reading(tracks: list[_RouteHistory], has_alarm: bool, recent_at: float) -> CellReading:
    if (rate := _rate(tracks)) is None:
        return CellReading()
    reach = (rate.total - rate.missed) / rate.total
    late = [track.late for track in tracks if track.late and track.late.at >= recent_at]
    late_s = _median_s([one.latency_s for one in late if one.latency_s]) if rate.missed else None
    arrivals = [(track.own_latencies, sum(track.latest())) for track in tracks]
    slow = [one for route, count in arrivals for one in route.slow(count)]
    # A single slow heartbeat is no slowdown: one in a hundred is slow on a healthy route.
    if len(slow) > (0 if has_alarm else len(tracks)):
        usual = [route.usual_s for route, _ in arrivals if route.usual_s]
        return CellReading(reach, _median_s(slow), _median_s(usual), is_slow=True, late_s=late_s)
    latest = [one for route, count in arrivals for one in route.latest(count)]
    return CellReading(reach, _median_s(latest), late_s=late_s)


def _median_s(latencies_s: list[float]) -> float | None:
    return round(median(latencies_s), 4) if latencies_s else None


@dataclass(slots=True)
class LiveState:
    """The current state of all shards, such as latencies and open incidents.

    Pass every event to `observe`, in order.
    """

    fleet: str
    wall_offset_s: float
    trace_view: str = ""
    """URL of a trace's page, with `{trace_id}` in it."""
    now: float = -math.inf
    """The latest time of an event on the agent's monotonic clock; minus infinity before the first event."""
    sent: int = 0
    tiers: dict[str, Tier] = field(default_factory=dict)
    tolerated: dict[str, float] = field(default_factory=dict)
    """The loss, 0..1, that is normal for a shard, if the agent learned a higher one than the configured."""
    builds: dict[str, str] = field(default_factory=dict)
    build_changed_at: dict[str, float] = field(default_factory=dict)
    sessions: dict[CanaryName, str | None] = field(default_factory=dict)
    """The node with which each canary has a session; None if it has none."""
    last_nodes: dict[CanaryName, str] = field(default_factory=dict)
    """The node with which each canary has, or had, its latest session."""
    incidents: dict[IncidentId, Incident] = field(default_factory=dict)
    """The open incidents, of all functions."""
    last_unobserved: Incident | None = None
    """The last incident that has ended although no test has shown a repair."""
    homes: dict[str, str] = field(default_factory=dict)
    """A region whose canaries send, by shard."""
    latencies: dict[tuple[str, bool], array[float]] = field(default_factory=dict)
    """Recent latencies in seconds, by shard and by whether sender and receiver are in the same region."""
    reach_trends: dict[str, RatioWindow] = field(default_factory=dict)
    """By shard, the deliveries of the last ten minutes that arrived in time and those that were due, in
    thousandths.
    """
    latency_trends: dict[tuple[str, bool], RatioWindow] = field(default_factory=dict)
    """The sum of the latencies and their number, by the same keys as `latencies`."""
    latency_errors: dict[str, float | None] = field(default_factory=dict)
    """The largest error of the latencies in seconds, by shard, if its senders run in other agents: two
    machines have two clocks. None: unknown. The latencies of this shard then count from the fastest delivery.
    """
    blind: Blind | None = None
    """The event that reported this agent as blind; None while it can judge."""
    maintenance: CurrentMaintenance = field(default_factory=CurrentMaintenance)
    clock: ClockWrong | None = None
    """The event that reported the clock of this machine as wrong; None while it is right."""
    outsiders: dict[str, set[CanaryName]] = field(default_factory=dict)
    """By shard, the canaries that belong to no channel. A heartbeat that reaches one was leaked."""
    probes: LatestProbes = field(default_factory=LatestProbes)
    refused_users: dict[str, UsersRefused] = field(default_factory=dict)
    """The latest event of each shard."""
    reached: dict[str, NodesReached] = field(default_factory=dict)
    """The latest event of each shard with one `url`."""
    pair_latencies: dict[tuple[str, str, str], array[float]] = field(default_factory=dict)
    """Recent latencies in seconds, by shard, sending region and receiving region."""
    sender_clocks: SenderClocks = field(default_factory=SenderClocks, compare=False)
    round_trips_s: dict[str, float | None] = field(default_factory=dict)
    """TCP's round trip to each shard."""
    resent: dict[str, RatioWindow] = field(default_factory=dict)
    """By shard, the packets of the last minute that were resent or out of order, and all packets."""
    delivered_at: dict[str, float] = field(default_factory=dict)
    """By shard, the due time of the last heartbeat that has arrived in time."""
    _starting_until: float = math.inf
    has_one_account: bool = field(default=False, kw_only=True)
    """As in `Plan`."""
    _is_node_to_blame: dict[CanaryName, bool] = field(default_factory=dict)
    """Whether the latest session of each canary that ended or did not open may show that its node is down."""
    _tracks: dict[tuple[MatrixPlace, Route], _RouteHistory] = field(default_factory=dict)
    _latest: dict[Route, _RouteHistory] = field(default_factory=dict)
    """The present track of each route."""
    _by_sender: dict[CanaryName, tuple[tuple[Labels, ...], list[_RouteHistory]]] = field(default_factory=dict)
    """The labels of the routes of each sender at its last heartbeat, and the tracks that belong to them."""
    _reach: RunningAvailability = field(default_factory=RunningAvailability, compare=False)
    _leaks: dict[str, RatioWindow] = field(default_factory=lambda: defaultdict(_recent))
    _clock_doubts: dict[str, float] = field(default_factory=dict)
    """By sender, the time that outcomes leave out of the latencies because of the error of the clocks."""
    _node_seen_at: dict[str, float] = field(default_factory=dict)
    """When each node of `builds` was last named."""
    _tracks_max: int = 100
    """When there are more tracks than this, the forgotten ones are removed, so that new nodes do not fill the
    memory.
    """

    def observe(self, event: Event) -> None:
        if event.at > self.now:
            self.now = event.at
        if type(event) in IGNORED:
            return
        # Most of the others are of these three types, and `isinstance` is faster than a pattern.
        if isinstance(event, Outcome):
            self._observe_outcome(event)
            return
        if isinstance(event, Trial):
            if event.aspect is Aspect.LEAK:
                self._observe_outsider(event)
            return
        if isinstance(event, Settled):
            self._observe_verdict(event)
            return
        self._starting_until = min(self._starting_until, event.at + STARTING_S)
        match event:
            case Sent():
                self.sent += 1
            case SlowArrival():
                self._observe_slow(event)
            case Measured():
                self._observe_counts(event)
            case Attached():
                self.sessions[event.canary] = self.last_nodes[event.canary] = event.node
                self._note_build(event.node, event.build, event.at)
            case Detached():
                self._observe_detached(event)
            case Withdrawn():
                self.sessions.pop(event.canary, None)
                self.last_nodes.pop(event.canary, None)
            case Acked():
                self._note_build(event.node, event.build, event.at)
            case SentElsewhere():
                self._observe_clocks(event)
            case PathMeasured():
                self._observe_path(event)
            case Probed():
                self.probes.observe(event)
            case Alarm():
                self.tiers[event.shard] = event.tier
            case IncidentChanged():
                self._observe_incident(event.incident)
            case Tolerated():
                self.tolerated[event.shard] = event.loss
            case Blind():
                self.blind = None if event.over else event
                self.availability.is_blind = not event.over
            case MaintenanceChanged():
                self.maintenance.observe(event)
            case NodesReached():
                self.reached[event.shard] = event
            case UsersRefused():
                self.refused_users[event.shard] = event
            case ClockWrong():
                self.clock = None if event.over else event

    @property
    def availability(self) -> RunningAvailability:
        return self._reach

    @property
    def wall(self) -> float:
        return self.now + self.wall_offset_s

    @property
    def is_starting(self) -> bool:
        """Whether the agent has just begun, and no session or delivery has failed."""
        has_failure = None in self.sessions.values() or self.reach() not in (None, 1)
        return self.now < self._starting_until and not has_failure

    def awaits_first_probe(self, status: FunctionStatus) -> bool:
        """Return True if the agent is too young for this function to have a result on each node."""
        running_s = self.now - (self._starting_until - STARTING_S)
        return self.is_starting or 0 <= running_s < self.probes.first_wait_s(status)

    @property
    def tier(self) -> Tier:
        """The most severe alarm state of all shards."""
        order = list(Tier)
        return Tier.PAGE if self.incidents else max(self.tiers.values(), key=order.index, default=Tier.OK)

    def text_incidents(self, shard: str) -> list[Incident]:
        """Return the open incidents of a shard's text messages."""
        return [
            one
            for one in self.incidents.values()
            if shard in one.shards and one.function == TEXT and not one.node_ticket
        ]

    def functions(self) -> list[FunctionStatus]:
        """Return the state of each probed function, gravest first."""
        return self.probes.statuses(self.now, self.incidents.values(), set(self.last_nodes.values()))

    def gravest_incidents(self) -> list[Incident]:
        """Return the open incidents: first those of text, last the tickets."""
        return sorted(self.incidents.values(), key=lambda one: (one.is_ticket, one.function != TEXT))

    def nodes_down(self) -> list[str]:
        """Return the nodes with which no canary has a session, sorted.

        A blind agent cannot know that, and returns none.
        """
        if self.blind is not None:
            return []
        nodes = {node for canary, node in self.last_nodes.items() if self._is_node_to_blame.get(canary)}
        # A node that has never answered is named only by an incident.
        for incident in self.incidents.values():
            nodes.update(incident.down_nodes)
        return sorted(nodes - set(self.sessions.values()) - {""})

    def reach(self) -> float | None:
        """Return the availability of the last 10 s, from 0 to 1, or None if nothing was due and watched."""
        return total(self.availability.recent(self.now)).share

    def leaked(self, shard: str) -> float:
        """Return the share of the shard's heartbeats, 0 to 1, that reached an outsider in the last 10 s."""
        leaks = self._leaks.get(shard)
        return (None if leaks is None else leaks.ratio(self.now)) or 0.0

    def cells(self) -> dict[MatrixPlace, float | None]:
        """Return the share of heartbeats, 0 to 1, that arrived in time, by accepting and delivering node.

        The share is None if there is no current result, as in `rates`.
        """
        return {
            cell: None if rate is None else (rate.total - rate.missed) / rate.total
            for cell, rate in self.rates().items()
        }

    def rates(self) -> dict[MatrixPlace, Rate | None]:
        """Return the number of missing heartbeats and of all heartbeats, by accepting and delivering node.

        Only the last five heartbeats of each route are included. The value is None if the senders or the
        receivers have no session, or if their last result is stale.
        """
        return {cell: _rate(tracks) for cell, tracks in self._current_tracks().items()}

    def readings(self) -> dict[MatrixPlace, CellReading]:
        """Return what each cell of the matrix shows, from the same heartbeats as `rates`."""
        slowed = {shard for one in self.incidents.values() if Kind.LATE in one.kinds for shard in one.shards}
        cells = self._current_tracks().items()
        recent_at = self.now - self.availability.window_s
        return {cell: _reading(tracks, cell.shard in slowed, recent_at) for cell, tracks in cells}

    def _current_tracks(self) -> dict[MatrixPlace, list[_RouteHistory]]:
        """Return the tracks of each cell that have a current result, and remove the forgotten ones."""
        current: dict[MatrixPlace, list[_RouteHistory]] = {}
        forgotten_at = self.now - max(FORGOTTEN_S, self.availability.window_s)
        nodes = set(self.last_nodes.values())
        for (cell, route), track in list(self._tracks.items()):
            stretch = self.reached[cell.shard].stretch if cell.shard in self.reached else 1.0
            stale_at = self.availability.stale_at(cell.shard, 2 * stretch - 1)  # the turns are not even
            node = self.sessions.get(route.receiver, cell.receiver_node)
            is_old = track.at < (min(forgotten_at, stale_at) if stretch > 1 else forgotten_at)
            is_forgotten = is_old and not self._waits_for_a_node(cell, route)
            has_receiver_moved = self.last_nodes.get(route.receiver, cell.receiver_node) != cell.receiver_node
            is_superseded = track.at < stale_at and self._latest.get(route) is not track
            if is_forgotten or has_receiver_moved or (is_superseded and cell.sender_node not in nodes):
                del self._tracks[cell, route]
                self._by_sender.pop(route.sender, None)
                if self._latest.get(route) is track:
                    del self._latest[route]
            elif node is None or self.sessions.get(route.sender, "") is None or track.at < stale_at:
                current.setdefault(cell, [])
            elif track.latest():
                current.setdefault(cell, []).append(track)
        return current

    def _waits_for_a_node(self, cell: MatrixPlace, route: Route) -> bool:
        # A node that is down stays in the matrix until its canaries have moved to other nodes.
        last_nodes = self.last_nodes.get(route.sender, cell.sender_node), self.last_nodes.get(route.receiver)
        sessions = self.sessions.get(route.sender, ""), self.sessions.get(route.receiver, "")
        return None in sessions and last_nodes == (cell.sender_node, cell.receiver_node)

    def observe_batch(self, batch: LiveBatch) -> None:
        if isinstance(batch, Deliveries):
            self.observe_deliveries(batch)
        else:
            self.observe_successes(batch)

    def observe_deliveries(self, event: Deliveries) -> None:
        """Process the arrival of a heartbeat at several receivers, as `observe` does for one of them."""
        table, self.now = event.arrivals, max(self.now, event.at)
        if (tracks := self._tracks_of_sender(table)) is None:
            for outcome in event.outcomes():
                self._observe_outcome(outcome)
            return
        due_at, at = table.heartbeat.due_at, event.at
        self.delivered_at[table.heartbeat.shard] = due_at
        from_at = table.began_at - self._clock_doubts.get(table.heartbeat.sender, 0.0)
        # The routes to one region share their latencies.
        for _, places in groupby(event.places, key=[track.receiver_region for track in tracks].__getitem__):
            latencies_s = []
            for place in places:
                track = tracks[place]
                track.streak += 1
                track.at = at
                latencies_s.append(latency_s := table.received_at[place] - from_at)
                track.own_latencies.add(latency_s)
            track.add_latencies(due_at, latencies_s)

    def _tracks_of_sender(self, table: Arrivals) -> list[_RouteHistory] | None:
        # Returns None if one of the routes has no track yet.
        labels, tracks = self._by_sender.get(table.heartbeat.sender, ((), []))
        if labels is not table.labels:
            tracks = [*filter(None, map(self._track_at, table.routes, table.labels, strict=True))]
            if len(tracks) < len(table.routes):
                return None
            self._by_sender[table.heartbeat.sender] = table.labels, tracks
        return tracks

    def observe_successes(self, event: Successes) -> None:
        """Process several successful trials, as `observe` does for each of them."""
        self.now = max(self.now, event.at)
        if event.aspect is Aspect.LEAK:
            shard = event.labels[0].shard
            self.outsiders.setdefault(shard, set()).update([route.receiver for route in event.routes])
            self._leaks[shard].put(event.due_at, 0, len(event.routes))

    def _observe_outcome(self, outcome: Outcome) -> None:
        live, heartbeat, due_at = outcome.live, outcome.heartbeat, outcome.due_at
        if live is Live.EXPECTED:
            return
        track = self._track_at(outcome.route, outcome.labels) or self._track_of(outcome)
        if live is Live.EXCUSED:
            track.forget(heartbeat)
            return
        if live is Live.OVERDUE and track.own_latencies.slow(1):
            return  # on a slow route, it is missing only at the deadline
        arrived = live is Live.ARRIVED
        track.note(heartbeat, arrived, outcome.at)
        if arrived and outcome.latency_s is not None:
            latency_s = outcome.latency_s + self._clock_doubts.get(outcome.route.sender, 0.0)
            self.delivered_at[outcome.labels.shard] = due_at
            track.add_latencies(due_at, [latency_s])
            track.own_latencies.add(latency_s)

    def _observe_verdict(self, settled: Settled) -> None:
        track = self._track_at(settled.route, settled.labels)
        if settled.verdict is Verdict.LATE and track:
            track.late = settled
        elif settled.verdict in (Verdict.REJECTED, Verdict.UNACKED):  # their outcomes are only excused
            (track or self._track_of(settled)).note(settled.heartbeat, False, settled.at)

    def _observe_slow(self, slow: SlowArrival) -> None:
        if track := self._track_at(slow.route, slow.labels):
            track.own_latencies.mark_slow(slow.latency_s + self._clock_doubts.get(slow.route.sender, 0.0))

    def _track_at(self, route: Route, labels: Labels) -> _RouteHistory | None:
        track = self._latest.get(route)
        return track if track is not None and track.is_at(labels) else None

    def _track_of(self, outcome: Outcome | Settled) -> _RouteHistory:
        # Called for the first heartbeat on a route, and when a canary has moved to another node.
        if len(self._tracks) >= self._tracks_max:
            self._current_tracks()
            self._tracks_max = 2 * len(self._tracks) + 100
        labels, cell = outcome.labels, place_of(outcome)
        self.homes.setdefault(labels.shard, labels.sender.region)
        pair = labels.shard, labels.sender.region, labels.receiver.region
        together = labels.sender.region == labels.receiver.region
        key = (labels.shard, together)
        track = self._tracks.setdefault(
            (cell, outcome.route),
            _RouteHistory(
                cell.sender_node,
                cell.receiver_node,
                labels.receiver.region,
                self.pair_latencies.setdefault(pair, array("f")),
                self.latencies.setdefault(key, array("d")),
                self.latency_trends.setdefault(key, RatioWindow(TREND_S, TREND_STEP_S)),
            ),
        )
        self._latest[outcome.route] = track
        return track

    def _observe_counts(self, event: Measured) -> None:
        # The provisional counts of the event before are taken back.
        changes = ((self.availability.provisional, -1), (event.final, 1), (event.provisional, 1))
        for counts, sign in changes:
            for one in counts:
                if (trend := self.reach_trends.get(one.group.shard)) is None:
                    trend = self.reach_trends[one.group.shard] = RatioWindow(TREND_S, TREND_STEP_S)
                # In whole thousandths, so that what is taken back leaves no rounding error.
                arrived, due = round(1000 * one.deliveries.arrived), round(1000 * one.deliveries.due)
                trend.put(one.due_at, sign * arrived, sign * due)
        self.availability.observe(event)

    def _observe_path(self, event: PathMeasured) -> None:
        self.round_trips_s[event.shard] = event.round_trip_s
        resent = self.resent.setdefault(event.shard, RatioWindow(RESENT_S, TREND_STEP_S))
        for address in event.addresses:
            resent.put(event.at, address.resent, address.packets)

    def _observe_detached(self, event: Detached) -> None:
        self.sessions[event.canary] = None
        if event.node:
            self.last_nodes[event.canary] = event.node
        self._is_node_to_blame[event.canary] = not event.bug and not event.is_remote

    def _observe_clocks(self, sent: SentElsewhere) -> None:
        heartbeat = sent.heartbeat
        self.sender_clocks.observe(sent)
        self.latency_errors[heartbeat.shard] = self.sender_clocks.largest_error_s(heartbeat.shard)
        # The latency of an outcome counts from the latest time at which the heartbeat can have been sent.
        self._clock_doubts[heartbeat.sender] = max(sent.sent_at - heartbeat.due_at, 0.0)

    def _observe_outsider(self, trial: Trial) -> None:
        shard = trial.labels.shard
        self.outsiders.setdefault(shard, set()).add(trial.route.receiver)
        self._leaks[shard].put(trial.due_at, trial.failed is not None, 1)

    def _observe_incident(self, incident: Incident) -> None:
        if incident.resolved_wall is None:
            self.incidents[incident.id] = incident
        else:
            self.incidents.pop(incident.id, None)
            if incident.unobserved:
                self.last_unobserved = incident

    def _note_build(self, node: str, build: str, at: float) -> None:
        known_build = self.builds.get(node)
        if known_build is None:
            self._forget_nodes(at - NODE_KEPT_S)
        elif build == UNKNOWN:  # the chat may name it only to subscribers
            build = known_build
        elif known_build not in (build, UNKNOWN):
            self.build_changed_at[node] = at
        self.builds[node] = build
        self._node_seen_at[node] = at

    def _forget_nodes(self, before_at: float) -> None:
        serving = set(self.last_nodes.values())
        for node, seen_at in list(self._node_seen_at.items()):
            if seen_at < before_at and node not in serving:
                del self._node_seen_at[node], self.builds[node]
                self.build_changed_at.pop(node, None)
