"""Combines the states of all agents of a fleet, for the live page and for `canary status`."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from msgspec import structs

from canary.events import Incident
from canary.events.acknowledgements import Acknowledgement
from canary.functions import TEXT
from canary.judge.incident.across_agents import AgentIncident, merge_incidents
from canary.outputs.briefing import briefing
from canary.outputs.functions import (
    OK,
    PAGE,
    RECOVERING,
    UNKNOWN_STATE,
    FunctionStatus,
    few_names_text,
    rank_of,
)
from canary.outputs.status.agent_status import BLIND, ORDER, STOPPED, AgentStatus, ShardStatus
from canary.outputs.status.clocks import on_one_clock
from canary.outputs.status.coordination import PeerStatus, ids_in_alerts
from canary.outputs.status.limits import NAME_MAX, comparable
from canary.outputs.status.other_regions import with_working_regions

SILENT = "silent"
"""The state of an agent that does not answer, and of what only it watches."""
GRAVEST_FIRST = (PAGE, SILENT, *ORDER[1:])


@dataclass(frozen=True)
class FleetAgent:
    """An agent as the page of one agent knows it."""

    url: str
    """Its address in `[agent] peers`. Empty for the agent that serves the page."""
    status: AgentStatus | None = None
    """Its latest answer, which is out of date if there is a `problem`. None if it has never answered."""
    problem: str = ""
    """Why it does not answer. Empty if it does, and until the first request has ended."""
    last_known: PeerStatus | None = None
    """What the agent that serves the page knows about it.

    That includes an agent that died before the page was opened.
    """

    @property
    def current(self) -> AgentStatus | None:
        return None if self.problem else self.status

    @cached_property
    def name(self) -> str:
        if self.status:
            return self.status.place
        return (self.last_known and self.last_known.name) or self.url

    @property
    def silent_since_wall(self) -> float | None:
        """Since when it has not answered, if that is known."""
        return self.last_known.silent_since_wall if self.problem and self.last_known else None

    @property
    def state(self) -> str:
        """One of GRAVEST_FIRST, so also `silent` and `recovering`."""
        if self.problem:
            return SILENT
        return _known(self.status.shown_state) if self.status else UNKNOWN_STATE

    @property
    def page(self) -> str:
        """What precedes a relative link to one of its pages. Empty for the agent that serves the page."""
        if not self.url:
            return ""
        external_url = web_address(self.status.external_url) if self.status else ""
        if external_url and len(external_url) <= NAME_MAX:  # the page repeats it in each link
            return f"{external_url}/"
        return f"{self.url}/"


@dataclass(frozen=True, slots=True)
class FleetCell:
    """The state of a shard for the receivers in one region, by the agent that reports the worst."""

    state: str
    text: str
    """The reason for the state."""
    reach: float | None
    agent: FleetAgent


@dataclass(frozen=True, slots=True)
class FleetRow:
    """One function of a shard, with a cell for each region that watches it."""

    shard: str
    function: str
    cells: Mapping[str, FleetCell]

    @property
    def state(self) -> str:
        return _gravest(cell.state for cell in self.cells.values())


@dataclass(frozen=True, slots=True)
class FleetIncident:
    """An open incident, merged from the records of all agents that report it."""

    incident: Incident
    """It has the id that its alert shows."""
    seen_by: tuple[tuple[FleetAgent, Incident], ...]
    """Each agent with its own record. The one that opened it first comes first."""
    acknowledgement: Acknowledgement | None = None
    """Show it with `acknowledgement_text`."""


@dataclass(frozen=True, slots=True)
class FleetStatus:
    """The state of a fleet. Agents and rows that need attention come first."""

    state: str
    """One of GRAVEST_FIRST but `silent`. It is `ok` only if all agents answer and report `ok`."""
    text: str
    agents: Sequence[FleetAgent]
    rows: Sequence[FleetRow]
    incidents: Sequence[FleetIncident]


def fleet_status(own: AgentStatus, peers: Iterable[FleetAgent]) -> FleetStatus:
    """Return the state of the fleet.

    `peers` may include this agent, and one agent under several addresses.
    """
    agents = sorted(_distinct(own, peers), key=lambda agent: (_rank(agent.state), agent.name))
    incidents = fleet_incidents(agents)
    rows = _rows(agents)
    state = _gravest(UNKNOWN_STATE if agent.state == SILENT else agent.state for agent in agents)
    text = _headline(agents, incidents) if len(agents) > 1 else own.text
    return FleetStatus(state, text, agents, rows, incidents)


def fleet_incidents(agents: Iterable[FleetAgent]) -> list[FleetIncident]:
    """Return the open incidents of the agents that answer.

    One that several of them report is returned once.
    """
    by_url = {agent.url: agent for agent in agents}
    records: list[AgentIncident] = []
    unmerged: list[FleetIncident] = []
    # Those of a silent agent are left out, because no other agent could end them.
    answering = {url: agent.current for url, agent in by_url.items() if agent.current}
    statuses = on_one_clock(answering)
    for url, status in statuses.items():
        compared = comparable(status.incidents)
        records += [AgentIncident(url, incident) for incident in compared]
        for incident in status.incidents[len(compared) :]:
            seen_by = ((by_url[url], incident),)
            unmerged.append(FleetIncident(incident, seen_by, _acknowledgement(by_url, [incident])))
    merged, groups = [], merge_incidents(records)
    for group in groups:
        reports = tuple((by_url[record.agent], record.incident) for record in group.seen_by)
        acknowledgement = _acknowledgement(by_url, [incident for _, incident in reports])
        regions = {region for record in group.seen_by for region in statuses[record.agent].regions}
        incident = with_working_regions(group.incident, regions, statuses.values())
        sent = [(statuses[record.agent].messages, record.incident) for record in group.seen_by]
        if ids := ids_in_alerts(sent, [other.incident.id for other in groups if other is not group]):
            incident = structs.replace(incident, id=ids[0])
        merged.append(FleetIncident(incident, reports, acknowledgement))
    return sorted([*merged, *unmerged], key=_most_urgent_first)


def _acknowledgement(agents: Mapping[str, FleetAgent], records: Sequence[Incident]) -> Acknowledgement | None:
    statuses = (agent.current for agent in agents.values() if agent.current)
    given = (one for status in statuses for one in status.acknowledgements)
    return next((one for one in given if any(map(one.is_about, records))), None)


def _most_urgent_first(reported: FleetIncident) -> tuple[bool, bool, bool]:
    incident = reported.incident
    return not incident.is_failing, incident.is_ticket, incident.function != TEXT


def web_address(url: str) -> str:
    """Return the URL if it begins with `http://` or `https://`, else an empty text."""
    return url if url.startswith(("http://", "https://")) else ""


def _distinct(own: AgentStatus, peers: Iterable[FleetAgent]) -> Iterable[FleetAgent]:
    # Of several addresses of one agent, one that answers is kept.
    answering_first = sorted(peers, key=lambda peer: bool(peer.problem))
    by_identity: dict[object, FleetAgent] = {}
    known = {peer.url: peer for peer in own.peers}
    # Behind NAT an agent may not reach its own address, but its peers have its id from there.
    of_peers = (one for peer in answering_first if peer.status for one in peer.status.peers)
    own_urls = {own.external_url.rstrip("/"), *(one.url for one in of_peers if one.id and one.id == own.id)}
    if known:  # the agent remembers that, and lists all addresses but its own, without their passwords
        own_urls |= {peer.url for peer in answering_first if peer.url not in known and "@" not in peer.url}
    others = [peer for peer in answering_first if peer.status or peer.url not in own_urls]
    for agent in (FleetAgent("", own), *others):
        identity = agent.status.id if agent.status else agent.url
        by_identity.setdefault(identity, replace(agent, last_known=known.get(agent.url)))
    return by_identity.values()


def _known(state: str) -> str:
    # A later version may have more states.
    return state if state in ORDER else UNKNOWN_STATE


def _rank(state: str) -> int:
    return GRAVEST_FIRST.index(state)


def _gravest(states: Iterable[str]) -> str:
    return min(states, key=_rank)


def _rows(agents: Iterable[FleetAgent]) -> list[FleetRow]:
    by_function = defaultdict[tuple[str, str], dict[str, FleetCell]](dict)
    for agent in agents:
        for shard, function, region, cell in _cells(agent):
            by_region = by_function[shard, function]
            by_region[region] = min(by_region.get(region, cell), cell, key=_precedence)
    rows = [FleetRow(shard, function, cells) for (shard, function), cells in by_function.items()]
    return sorted(rows, key=lambda row: (_rank(row.state), row.shard, rank_of(row.function)))


def _precedence(cell: FleetCell) -> tuple[bool, int, float]:
    # A region is still watched while one of its agents answers.
    return cell.state == SILENT, _rank(cell.state), cell.reach or 0.0


def _cells(agent: FleetAgent) -> Iterator[tuple[str, str, str, FleetCell]]:
    # Yields shard, function, region and the agent's cell for them.
    status = agent.status
    if status is None:
        if agent.problem and agent.last_known:  # it died before this page was opened
            for name in agent.last_known.shards:
                yield name, TEXT, agent.name, FleetCell(SILENT, agent.problem, None, agent)
        return
    reaches = defaultdict[str, dict[str, float | None]](dict)
    first_reaches = _first_reaches(status)
    for pair in status.pairs:
        first = first_reaches.get((pair.shard, pair.receiver_region))
        reaches[pair.shard][pair.receiver_region] = first if pair.reach is None else pair.reach
    # Each name once: a peer that repeats a shard would multiply its pairs.
    shards = {shard.name: shard for shard in status.shards}
    for name, shard in shards.items():
        # A shard has no pairs until a canary has reached it.
        by_region = reaches[name] or dict.fromkeys(status.regions)
        for region, reach in by_region.items():
            yield name, TEXT, region, _cell(agent, shard, reach)
    for probed in status.functions:
        yield probed.shard, probed.function, probed.region, _cell(agent, probed, probed.availability)


def _first_reaches(status: AgentStatus) -> dict[tuple[str, str], float]:
    """Return the share that the last heartbeats show, by shard and receiving region.

    An agent judges a shard by them until its first sums are there, some seconds after its start.
    """
    shares = defaultdict[tuple[str, str], list[float]](list)
    for cell in status.cells if status.reach is None else ():
        if cell.reach is not None:
            shares[cell.shard, cell.receiver_region].append(cell.reach)
    return {place: sum(found) / len(found) for place, found in shares.items()}


def _cell(agent: FleetAgent, judged: ShardStatus | FunctionStatus, reach: float | None) -> FleetCell:
    if agent.problem:
        return FleetCell(SILENT, agent.problem, None, agent)
    if judged.state == OK and (reach is None or agent.state in (BLIND, STOPPED)):
        return FleetCell(UNKNOWN_STATE, "this agent has no current result", reach, agent)
    return FleetCell(RECOVERING if judged.is_recovering else _known(judged.state), judged.text, reach, agent)


def _headline(agents: Sequence[FleetAgent], incidents: Sequence[FleetIncident]) -> str:
    sentences = []
    not_ok = [agent.current for agent in agents if agent.current and agent.state != OK]
    if incidents:
        sentences.append(_incidents_text([reported.incident for reported in incidents]))
    elif not_ok:
        sentences.append(f"Agent {not_ok[0].place}: {not_ok[0].text}")
    silent = [agent.name for agent in agents if agent.problem]
    if silent:
        verb = "does" if len(silent) == 1 else "do"
        sentences.append(
            f"{len(silent)} of {len(agents)} agents {verb} not answer: {few_names_text(silent)}."
        )
    if sentences:
        return " ".join(sentences)
    if any(agent.status is None for agent in agents):
        return "Not all agents have answered yet."
    is_partial = any(agent.current and agent.current.untested for agent in agents)
    gap = " Delivery between nodes is not shown everywhere." if is_partial else ""
    return f"All {len(agents)} agents answer, and none suspects a failure.{gap}"


def _incidents_text(incidents: Sequence[Incident]) -> str:
    if len(incidents) == 1:
        return f"{briefing(incidents[0]).headline}."
    shards = sorted({shard for incident in incidents for shard in incident.shards})
    text = f"{len(incidents)} incidents are open on {few_names_text(shards)}"
    functions = [incident.function for incident in incidents]
    if set(functions) == {TEXT}:
        return f"{text}."
    return f"{text}: {few_names_text(functions)}."
