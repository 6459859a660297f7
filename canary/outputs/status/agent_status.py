"""The present state of one agent as data.

It is what `/api/status` returns, `canary status` shows and the live page draws.
Programs of others read these fields: a field may be added, with a default, and none may change its meaning.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec import Struct

from canary.events import (
    Availability,
    Canary,
    CanaryName,
    Counted,
    Incident,
    MaintenanceWindow,
    NodeCoverage,
    Rate,
    Route,
    Tier,
)
from canary.events.acknowledgements import Acknowledgement
from canary.judge.availability import by_shard, total
from canary.judge.coverage import (
    ONE_ACCOUNT,
    beside_incidents,
    forbids_green,
    gaps_clause,
    gaps_of_canaries,
    vacancy_text,
    warning_text,
    why_not_green,
)
from canary.judge.incident.across_agents import all_recover
from canary.judge.place.suspects import is_down
from canary.judge.spotcheck import MatrixPlace
from canary.outputs.availability import FAILED_MAX, RECENT_S, UNWATCHED_MAX, share_text, states_share
from canary.outputs.briefing import briefing, short_headline
from canary.outputs.cell_reading import CellReading
from canary.outputs.functions import (
    OK,
    PAGE,
    RECOVERING,
    STARTING,
    SUSPECT,
    TICKET,
    UNKNOWN_STATE,
    FunctionStatus,
    few_names_text,
    functions_text,
    incident_state,
    shown_state,
)
from canary.outputs.live import LiveState
from canary.outputs.status.coordination import MessageStatus, PeerStatus, acknowledgement_text
from canary.outputs.text import maintenance_text, one_line, percent

BLIND = "blind"
STOPPED = "stopped"

UNOBSERVED_SHOWN_S = 3600.0
"""For this long after an incident has ended without a proof, the status repeats that."""

ORDER = (PAGE, BLIND, STOPPED, TICKET, RECOVERING, SUSPECT, UNKNOWN_STATE, STARTING, OK)
"""All states of an agent, the one that needs attention first."""


class CellStatus(Struct, frozen=True):
    """The share of heartbeats that arrived in time between two nodes, of the last five on each route."""

    shard: str
    sender_node: str
    sender_build: str
    receiver_region: str
    receiver_node: str
    reach: float | None
    """The share of the last heartbeats that arrived in time, 0 to 1.

    None if there is no current result, as without a session.
    """
    latency_s: float | None = None
    """This and the next three fields are those of `CellReading`."""
    usual_s: float | None = None
    is_slow: bool = False
    late_s: float | None = None

    @property
    def reading(self) -> CellReading:
        return CellReading(self.reach, self.latency_s, self.usual_s, self.is_slow, self.late_s)


class PairStatus(Struct, frozen=True):
    """The availability of a shard for receivers in one region. `sender_region` is the shard's own."""

    shard: str
    sender_region: str
    receiver_region: str
    reach: float | None
    """The availability of the last seconds, 0 to 1. None if no delivery was due and watched."""


class LatencyStatus(Struct, frozen=True):
    """The median and two percentiles of the latencies of the last 400 deliveries, in seconds.

    A latency counts from the time at which the heartbeat was due to be sent.
    """

    p50_s: float
    p99_s: float
    error_s: float | None = 0.0
    """The largest error of both, if the senders run in other agents: their machines have clocks of their own.
    None: the clocks cannot be compared, so the latencies count from the fastest delivery.
    """
    p95_s: float | None = None


class RegionPairStatus(PairStatus, frozen=True):
    """The availability and the latency of only those heartbeats that `sender_region` sends."""

    latency: LatencyStatus | None = None
    """None while none of them arrives in time."""


class ShardStatus(Struct, frozen=True):
    """The state of a shard's text: whether heartbeats arrive, their latencies, and its usual loss."""

    name: str
    region: str
    state: str
    """`ok`, `suspect`, `ticket`, `page`, or `unknown` if nothing can be judged now."""
    text: str
    """The state as a sentence without an end."""
    same_region: LatencyStatus | None = None
    cross_region: LatencyStatus | None = None
    tolerated_loss: float | None = None
    """The share of heartbeats that this shard usually loses, if the agent has learned it."""
    leaked: float = 0.0
    """The share of the last heartbeats that reached clients outside the channel."""
    availability: float | None = None
    """The availability of the last seconds, 0 to 1. None if no delivery was due and watched."""
    is_down: bool = False
    """True if no canary has a session, so that `text` begins with the name of the shard."""
    is_recovering: bool = False
    """True if its text messages have open incidents, and the failure of each has stopped."""
    round_trip_s: float | None = None
    """TCP's round trip between this agent and the shard. None if it is not known."""
    resent_share: float | None = None
    """The share of the last minute's packets that were resent or arrived out of order."""
    delivered_wall: float | None = None
    """When the last heartbeat was due that has arrived in time. None if none has."""

    @property
    def network_share(self) -> float | None:
        """The share of the median latency within the region that the round trip explains."""
        if not self.round_trip_s or self.same_region is None:
            return None
        return self.round_trip_s / max(self.same_region.p50_s, self.round_trip_s)


class AlertStatus(Struct, frozen=True):
    """An alert that an agent may have in common with its peers."""

    id: str
    """Identifies the agent's run and its incident."""
    destination: str
    incident: str
    key: str
    """The key of the alert at the destination."""
    since_wall: float
    is_final: bool = True
    """Always True. A peer of 0.7.0 requires it, as well as `id` and `since_wall`."""


class AgentStatus(Struct, frozen=True):
    """The state of an agent: whether it works, the state of each shard, and the open incidents.

    All times are Unix times.
    """

    fleet: str
    agent: str
    """The host on which it runs."""
    version: str
    regions: tuple[str, ...]
    """The regions of its canaries."""
    started_wall: float
    wall: float
    """When this was written."""
    state: str
    """The gravest of: `page`, `blind` (a fault of its own keeps it from judging), `stopped` (it sends no
    heartbeats), `ticket` (a function fails that wakes no one), `suspect`, `unknown` (not everything can be
    judged now), `ok`.
    """
    text: str
    """The state as a sentence."""
    sent: int
    """The heartbeats that it has sent."""
    routes: int
    """The routes that it judges."""
    reach: float | None
    """The availability of the last `window_s` seconds, 0 to 1. None if no delivery was due and watched."""
    shards: tuple[ShardStatus, ...] = ()
    pairs: tuple[PairStatus, ...] = ()
    cells: tuple[CellStatus, ...] = ()
    incidents: tuple[Incident, ...] = ()
    """The open incidents, as `canary incidents --json` prints them."""
    blind_since_wall: float | None = None
    trace_view: str = ""
    """The URL of a trace, with `{trace_id}` in it. Empty if no traces are exported."""
    runbook: str = ""
    """The URL of the runbook, with `{kind}` in it. Empty if none is configured."""
    maintenance: tuple[MaintenanceWindow, ...] = ()
    """The maintenance windows that are in effect. No alert about their shards is sent."""
    instance: str = ""
    """The name of the agent if its regions have several. Empty for the first one."""
    clock: str = ""
    """By how much the clock of the agent's machine is wrong, as a clause. Empty while it is right."""
    clock_since_wall: float | None = None
    reload_problem: str = ""
    """Why the last reload of the configuration failed. Empty if it succeeded, or if there was none."""
    deliveries: Availability = Availability()
    """The counts from which `reach` is computed, and the deliveries that were not watched."""
    window_s: float = RECENT_S
    untested: tuple[str, ...] = ()
    """A warning for each shard on which delivery between nodes, or a known node, is not tested."""
    alerts: tuple[AlertStatus, ...] = ()
    """The keys of its alerts at PagerDuty, for its peers."""
    external_url: str = ""
    """The URL of its live page, as in `[metrics] external_url`. Empty if none is configured."""
    functions: tuple[FunctionStatus, ...] = ()
    """The probed functions of each shard, gravest first."""
    failing_parts: tuple[str, ...] = ()
    """The parts of the agent that a bug has interrupted in the last minute. With any, `state` is not `ok`."""
    id: str = ""
    """Distinguishes it from all other agents, also on one host.

    A restart keeps it.
    """
    only_shards: tuple[str, ...] = ()
    """The shards that it watches, if its regions watch further ones. Else empty."""
    is_recovering: bool = False
    """True if `state` is `page` or `ticket` only because of incidents whose failure has stopped."""
    acknowledgements: tuple[Acknowledgement, ...] = ()
    """The acknowledgements that are in effect, also those that were given to a peer."""
    peers: tuple[PeerStatus, ...] = ()
    """The other agents of `[agent] peers`, and whether they answer."""
    messages: tuple[MessageStatus, ...] = ()
    """What its destinations have got, for its peers."""
    ended_incidents: tuple[Incident, ...] = ()
    """Its latest resolved incidents, for its peers."""
    agent_acknowledgements: tuple[Acknowledgement, ...] = ()
    """As `acknowledgements`, for alerts about agents.

    These have no `state`.
    """
    maintenance_windows: tuple[MaintenanceWindow, ...] = ()
    """All windows in its journal, also planned and ended ones, for its peers."""
    region_pairs: tuple[RegionPairStatus, ...] = ()
    """`pairs` for each region that sends."""
    is_starting: bool = False
    """True if `state` is `unknown` only because the first tests have no result yet."""
    config: str = ""
    """The path of its configuration file."""
    lacks_nodes: bool = False
    """True if a known node or the delivery between nodes is not tested, and the configuration does not
    accept that. `state` is then not `ok`."""
    untested_logins: tuple[str, ...] = ()
    """A sentence for each shard on which logging in is not tested, with the reason."""
    untested_ways_in: tuple[str, ...] = ()
    """A sentence for each shard whose nodes are listed, and that has no `public_url`."""

    @property
    def place(self) -> str:
        """The name of the agent: see `agent_name`."""
        return agent_name(self.regions, self.instance, self.only_shards)

    @property
    def shown_state(self) -> str:
        """The state for people.

        Unlike `state`, it is not `page` or `ticket` for incidents that are recovering.
        """
        if self.is_starting and self.state == UNKNOWN_STATE:
            return STARTING
        has_failing_text = any(shard.state == PAGE and not shard.is_recovering for shard in self.shards)
        if self.state not in (PAGE, TICKET) or not self.incidents or has_failing_text:
            return self.state
        shown = shown_state(self.incidents)
        return BLIND if shown != PAGE and self.blind_since_wall is not None else shown

    @property
    def shows_availability(self) -> bool:
        return not states_share(self.incidents)

    @property
    def notes(self) -> list[str]:
        """The sentences that are shown below `text`.

        They are about maintenance, acknowledged faults of agents, and what is not tested.
        """
        acknowledged = [
            f"{acknowledgement_text(one)} [{one_line(name)}]"
            for one in self.agent_acknowledgements
            for name in one.incidents[:1]
        ]
        return [
            *map(maintenance_text, self.maintenance),
            *acknowledged,
            *self.untested,
            *self.untested_logins,
            *self.untested_ways_in,
        ]


def agent_name(regions: Iterable[str], instance: str = "", only_shards: Sequence[str] = ()) -> str:
    """Return the regions of an agent, with what distinguishes it from their other agents.

    Examples: `eu (b)`, `eu (shard chat-2)`.
    """
    details = [instance] if instance else []
    if only_shards:
        details.append(f"{'shard' if len(only_shards) == 1 else 'shards'} {few_names_text(only_shards)}")
    place = ", ".join(regions)
    return f"{place} ({', '.join(details)})" if details else place


@dataclass(frozen=True)
class Coordination:
    """The fields of `AgentStatus` with the same names, which come from the agent's link to its peers."""

    id: str = ""
    alerts: tuple[AlertStatus, ...] = ()
    acknowledgements: tuple[Acknowledgement, ...] = ()
    peers: tuple[PeerStatus, ...] = ()
    messages: tuple[MessageStatus, ...] = ()
    ended_incidents: tuple[Incident, ...] = ()
    agent_acknowledgements: tuple[Acknowledgement, ...] = ()
    maintenance_windows: tuple[MaintenanceWindow, ...] = ()


@dataclass(frozen=True, slots=True)
class AgentFacts:
    """What an agent's events do not show, such as its name and its canaries."""

    fleet: str
    agent: str
    version: str
    started_wall: float
    canaries: Sequence[Canary]
    routes: Sequence[Route]
    trace_view: str = ""
    runbook: str = ""
    remote_senders: Sequence[Canary] = ()
    """Canaries of other agents from which there are routes."""
    instance: str = ""
    reload_problem: str = ""
    coordination: Coordination = Coordination()
    external_url: str = ""
    failing_parts: tuple[str, ...] = ()
    only_shards: tuple[str, ...] = ()
    homes: Mapping[str, str] = field(default_factory=dict)
    """The own region of each shard. Needed only where several regions send."""
    config: str = ""
    added_routes: int = 0
    """Those of the reserve that is in service, which `routes` lacks."""
    untested_logins: Sequence[str] = ()
    untested_ways_in: Sequence[str] = ()


def agent_status(about: AgentFacts, state: LiveState, wall: float, problem: str) -> AgentStatus:
    """Return the state of an agent at the Unix time `wall`.

    `problem` is why it sends no heartbeats, or empty if it does.
    """
    rates, recent = state.rates(), state.availability.recent(state.now)
    deliveries = by_shard(recent)
    shown = dict.fromkeys(_planned_places(about, state), CellReading()) | state.readings()
    incidents, functions = tuple(state.gravest_incidents()), state.functions()
    senders = [canary for canary in (*about.canaries, *about.remote_senders) if canary.sends]
    homes = {canary.shard: about.homes.get(canary.shard, canary.region) for canary in senders}
    shards = tuple(
        _shard(name, homes.get(name, ""), state, rates, deliveries, _silent_nodes(about, state, name))
        for name in sorted({canary.shard for canary in about.canaries})
    )
    agent_state, text = overall_state(
        state, {shard.name: shard.state for shard in shards}, problem, functions, about.failing_parts
    )
    gaps = gaps_of_canaries((*about.canaries, *about.remote_senders), state.last_nodes, state.reached)
    agent_state, text = with_gaps(agent_state, text, gaps)
    lacks_nodes = any(map(forbids_green, gaps)) or any(map(why_not_green, state.reached.values()))
    gaps = beside_incidents(gaps, incidents)
    lasting_gaps = [gap for gap in gaps if not (gap.untested and agent_state == STARTING)]
    with_gap = {gap.shard for gap in gaps}
    vacancies = [
        f"{shard}: {vacancy_text(reached.vacant, reached.known)}"
        for shard, reached in sorted(state.reached.items())
        if reached.vacant and shard not in with_gap and agent_state != STARTING
    ]
    return AgentStatus(
        reload_problem=about.reload_problem,
        is_recovering=agent_state in (PAGE, TICKET) and all_recover(incidents),
        fleet=about.fleet,
        agent=about.agent,
        version=about.version,
        regions=tuple(sorted({canary.region for canary in about.canaries})),
        started_wall=about.started_wall,
        wall=wall,
        state=UNKNOWN_STATE if agent_state == STARTING else agent_state,
        is_starting=agent_state == STARTING,
        text=" ".join([text, *_own_problems(about, state)]),
        sent=state.sent,
        routes=len(about.routes) + about.added_routes,
        reach=state.reach(),
        shards=shards,
        pairs=tuple(_pairs(shown, recent, homes)),
        region_pairs=tuple(_region_pairs(senders, about.canaries, state, recent)),
        cells=tuple(_cell(place, reading, state) for place, reading in sorted(shown.items())),
        incidents=incidents,
        blind_since_wall=None if state.blind is None else state.blind.since_at + state.wall_offset_s,
        trace_view=about.trace_view,
        runbook=about.runbook,
        maintenance=tuple(state.maintenance.values()),
        instance=about.instance,
        config=about.config,
        only_shards=about.only_shards,
        external_url=about.external_url,
        functions=tuple(functions),
        failing_parts=about.failing_parts,
        clock="" if state.clock is None else one_line(state.clock.reason),
        clock_since_wall=None if state.clock is None else state.clock.since_at + state.wall_offset_s,
        deliveries=total(recent),
        window_s=state.availability.window_s,
        untested=(*(one_line(warning_text(gap)) for gap in lasting_gaps), *vacancies),
        lacks_nodes=lacks_nodes,
        untested_logins=(*about.untested_logins, *state.probes.untested(state.now, incidents)),
        untested_ways_in=tuple(about.untested_ways_in),
        **vars(about.coordination),
    )


def with_gaps(word: str, text: str, gaps: Sequence[NodeCoverage]) -> tuple[str, str]:
    """Return the result of `overall_state`, given the shards on which too few nodes are tested."""
    if not gaps or word != OK:
        return word, text
    clause = one_line(gaps_clause(gaps))
    sentence = f"{clause[0].upper()}{clause[1:]}."
    if any(map(forbids_green, gaps)):
        return UNKNOWN_STATE, f"{sentence} No failure is suspected on the tested nodes."
    return OK, f"{sentence} Otherwise {text[0].lower()}{text[1:]}"


def _cell(place: MatrixPlace, reading: CellReading, state: LiveState) -> CellStatus:
    return CellStatus(
        place.shard,
        place.sender_node,
        state.builds.get(place.sender_node, ""),
        place.receiver_region,
        place.receiver_node,
        reading.reach,
        reading.latency_s,
        reading.usual_s,
        reading.is_slow,
        reading.late_s,
    )


def _own_problems(about: AgentFacts, state: LiveState) -> Iterable[str]:
    """Yield a sentence for each problem of the agent that does not change its state."""
    if state.clock is not None:
        clause = one_line(state.clock.reason)
        yield f"{clause[0].upper()}{clause[1:]}."
    if about.reload_problem:
        yield f"The last reload failed, so the previous configuration is in effect: {about.reload_problem}."


def _silent_nodes(about: AgentFacts, state: LiveState, shard: str) -> list[str]:
    # The nodes with which no canary has a session now.
    nodes = {_node(canary, state) for canary in about.canaries if canary.shard == shard}
    return sorted(nodes - set(state.sessions.values()) - {""})


def _node(canary: Canary, state: LiveState) -> str:
    # The node that serves a canary, or served it last. A node that has never answered has its configured
    # name.
    return state.last_nodes.get(canary.name) or canary.node


def _planned_places(about: AgentFacts, state: LiveState) -> Iterable[MatrixPlace]:
    # A node that does not answer has a place too. So it does not vanish.
    canaries: Mapping[CanaryName, Canary] = {
        canary.name: canary for canary in (*about.canaries, *about.remote_senders)
    }
    for route in about.routes:
        sender, receiver = canaries[route.sender], canaries[route.receiver]
        accepting, delivering = _node(sender, state), _node(receiver, state)
        if accepting and delivering:
            yield MatrixPlace(sender.shard, accepting, receiver.region, delivering)


def _reach(rates: Iterable[Rate | None]) -> float | None:
    known = [rate for rate in rates if rate is not None]
    total = sum(rate.total for rate in known)
    return (total - sum(rate.missed for rate in known)) / total if total else None


def _pairs(
    cells: Iterable[MatrixPlace], recent: Iterable[Counted], homes: Mapping[str, str]
) -> Iterable[PairStatus]:
    sums = defaultdict(Availability, {(cell.shard, cell.receiver_region): Availability() for cell in cells})
    for one in recent:
        sums[one.group.shard, one.group.receiver_region] += one.deliveries
    for shard, region in sorted(sums):
        yield PairStatus(shard, homes.get(shard, ""), region, sums[shard, region].share)


def _region_pairs(
    senders: Iterable[Canary], receivers: Iterable[Canary], state: LiveState, recent: Iterable[Counted]
) -> Iterable[RegionPairStatus]:
    sums = defaultdict[tuple[str, str, str], Availability](Availability)
    for one in recent:
        sums[one.group.shard, one.group.sender_region, one.group.receiver_region] += one.deliveries
    receiving = defaultdict[str, set[str]](set)
    for receiver in receivers:
        receiving[receiver.shard].add(receiver.region)
    # The senders of a region share one clock, so any of them stands for all.
    for (shard, region), sender in sorted({(one.shard, one.region): one.name for one in senders}.items()):
        for receiver_region in sorted(receiving[shard]):
            pair = shard, region, receiver_region
            latencies = state.pair_latencies.get(pair) if sums[pair].arrived else None
            latency = _latency(latencies, state.sender_clocks.error_s(shard, sender))
            yield RegionPairStatus(*pair, sums[pair].share, latency)


def _shard(
    name: str,
    region: str,
    state: LiveState,
    rates: Mapping[MatrixPlace, Rate | None],
    deliveries: Mapping[str, Availability],
    silent: Sequence[str],
) -> ShardStatus:
    recent = deliveries.get(name, Availability())
    word, text = shard_state(name, state, rates, recent, silent)
    incidents = state.text_incidents(name)
    return ShardStatus(
        name,
        region,
        word,
        text,
        _latency(state.latencies.get((name, True)), 0.0),
        _latency(state.latencies.get((name, False)), state.latency_errors.get(name, 0.0)),
        state.tolerated.get(name),
        state.leaked(name),
        recent.share,
        is_down=bool(incidents) and incidents[0].shards == (name,) and is_down(incidents[0]),
        is_recovering=all_recover(incidents),
        round_trip_s=state.round_trips_s.get(name),
        resent_share=state.resent[name].ratio(state.now) if name in state.resent else None,
        delivered_wall=state.delivered_at[name] + state.wall_offset_s if name in state.delivered_at else None,
    )


def shard_state(
    name: str,
    state: LiveState,
    rates: Mapping[MatrixPlace, Rate | None],
    recent: Availability,
    silent: Sequence[str],
) -> tuple[str, str]:
    """Return the state of the shard `name` as one word, and as a sentence without an end.

    `rates` is the result of `state.rates()`, `recent` the shard's deliveries of the last seconds, and
    `silent` its nodes with which no canary has a session.
    """
    # An incident that an earlier run opened is still open although this run has raised no alarm.
    tier = state.tiers.get(name, Tier.OK)
    if incidents := state.text_incidents(name):
        return incident_state(incidents), "; ".join(map(short_headline, incidents))
    if tier is Tier.PAGE:
        return PAGE, "messages are not delivered as they should be"
    if tier is Tier.SUSPECT:
        return SUSPECT, "a failure is likely, but not certain yet"
    if state.blind is not None:
        return UNKNOWN_STATE, "nothing can be judged now"
    reach = _reach(rate for cell, rate in rates.items() if cell.shard == name)
    # The first counts of `recent` come some seconds after the start.
    share = reach if recent.share is None else recent.share
    doubts = [f"no session on {', '.join(silent)}"] if silent else []
    if share is not None and 1 - share > max(FAILED_MAX, state.tolerated.get(name, 0.0)):
        doubts.append(f"only {share_text(share)} of the last messages arrived in time")
    if recent.unwatched_share > UNWATCHED_MAX:
        doubts.append(f"{percent(recent.unwatched_share)} of the last messages were not watched")
    if doubts or reach is None:
        return UNKNOWN_STATE, "; ".join(doubts) or "nothing can be judged now"
    if untested := _untested_clause(name, state):
        return UNKNOWN_STATE, untested
    if share != 1:
        return OK, f"{share_text(share)} of the last messages arrived in time, and no failure is suspected"
    return OK, "all messages arrive in time"


def _untested_clause(shard: str, state: LiveState) -> str:
    return one_line(why_not_green(state.reached[shard])) if shard in state.reached else ""


def latency_quantiles(latencies: Iterable[float], *shares: float) -> list[float]:
    """Return a quantile of one or more latencies for each share, such as 0.95."""
    ordered = sorted(latencies)
    return [ordered[min(len(ordered) - 1, int(share * len(ordered)))] for share in shares]


def _latency(latencies: Sequence[float] | None, error_s: float | None) -> LatencyStatus | None:
    if not latencies:
        return None
    p50, p95, p99 = (round(one, 4) for one in latency_quantiles(latencies, 0.5, 0.95, 0.99))
    return LatencyStatus(p50, p99, None if error_s is None else round(error_s, 4), p95)


def overall_state(
    state: LiveState,
    shards: Mapping[str, str],
    problem: str = "",
    functions: Sequence[FunctionStatus] = (),
    failing_parts: Sequence[str] = (),
) -> tuple[str, str]:
    """Return the state of an agent as one word, such as `page`, and a sentence about it.

    `shards` has the state of each shard. `problem` is why the agent sends no heartbeats, or empty if it does.
    `functions` is the result of `state.functions()`, and `failing_parts` that of
    `Supervisor.failing_parts()`.
    """
    word, text = _measured_state(state, shards, problem, functions)
    if word == OK and state.has_one_account:
        text = f"{text} But {ONE_ACCOUNT}."
    if not failing_parts:
        return word, text
    bugs = f"A bug in canary has interrupted these parts of the agent: {', '.join(failing_parts)}."
    if word in (OK, STARTING):
        return UNKNOWN_STATE, f"{bugs} The other parts suspect no failure."
    return word, f"{text} {bugs}"


def _measured_state(
    state: LiveState, shards: Mapping[str, str], problem: str, functions: Sequence[FunctionStatus]
) -> tuple[str, str]:
    incidents = " ".join(f"{briefing(one).headline}." for one in state.gravest_incidents())
    if incidents and incident_state(state.incidents.values()) == PAGE:
        return PAGE, incidents

    def shards_in(wanted: str) -> str:
        return ", ".join(shard for shard, word in shards.items() if word == wanted)

    if failing := shards_in(PAGE):
        return PAGE, f"{failing}: messages are not delivered as they should be."
    if state.blind is not None:
        silent = ", ".join(state.blind.silent_shards)
        outage = f" The chat may be down: messages have stopped arriving on {silent}." if silent else ""
        return BLIND, f"This agent cannot judge the chat: {one_line(state.blind.reason)}.{outage}"
    if problem:
        return STOPPED, f"This agent does not work: {problem}."
    if incidents:
        return TICKET, incidents
    if suspected := shards_in(SUSPECT):
        return SUSPECT, f"A failure of {suspected} is likely, but not certain yet."
    if failed := [one for one in functions if one.fails]:
        return SUSPECT, f"A recent probe of {functions_text(failed)} failed. No incident is open yet."
    unmeasured = [one for one in functions if one.state != OK]
    unjudged = {shard for shard, word in shards.items() if word == UNKNOWN_STATE}
    in_first_round = {shard for shard, one in state.reached.items() if one.untested or one.is_searching}
    is_starting = state.is_starting and (unjudged - in_first_round).isdisjoint(state.delivered_at)
    if is_starting and (unjudged or not shards):
        return STARTING, "The test clients are connecting and sending their first messages."
    if unmeasured and not unjudged and all(map(state.awaits_first_probe, unmeasured)):
        tested = f"{len(functions) - len(unmeasured)} of {len(functions)}"
        return STARTING, f"Text messages arrive. Other functions tested so far: {tested}."
    if unknown := shards_in(UNKNOWN_STATE):
        clause = next(filter(None, (_untested_clause(shard, state) for shard in sorted(unjudged))), "")
        untested = f"{clause[0].upper()}{clause[1:]}. " if clause else ""
        return UNKNOWN_STATE, f"{untested}Not everything can be judged now on {unknown}."
    if unmeasured:
        return UNKNOWN_STATE, f"Text messages arrive. Not measured now: {functions_text(unmeasured)}."
    if refused := next((one for one in state.refused_users.values() if one.names), None):
        users = f"{refused.shard} refuses the test clients {few_names_text(refused.names)}"
        return UNKNOWN_STATE, one_line(
            f"Text messages arrive. Not all is tested, because {users}: {refused.reason}."
        )
    if (closed := state.last_unobserved) and state.wall < (closed.resolved_wall or 0.0) + UNOBSERVED_SHOWN_S:
        return OK, f"No test fails. {briefing(closed).headline}."
    if (share := state.reach()) is not None and share < 1:
        return OK, f"No failure is suspected: {share_text(share)} of the last messages arrived in time."
    if functions:
        return OK, "All is well: messages arrive in time, and all probed functions work."
    return OK, "All is well: messages arrive in time."
