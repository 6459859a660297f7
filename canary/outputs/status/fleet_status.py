"""Combines the states of all agents of a fleet, for the live page and for `canary status`."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from canary.events import Incident
from canary.functions import TEXT
from canary.judge.incident.merging import AgentIncident, merge_incidents
from canary.outputs.briefing import briefing
from canary.outputs.functions import FAILING_STATES, FunctionStatus, names_text, rank_of
from canary.outputs.status.agent_status import (
    BLIND,
    OK,
    ORDER,
    PAGE,
    STOPPED,
    UNKNOWN_STATE,
    AgentStatus,
    ShardStatus,
)

SILENT = "silent"
"""The state of an agent that does not answer, and of what only it watches."""
GRAVEST_FIRST = (PAGE, SILENT, *ORDER[1:])


@dataclass(frozen=True, slots=True)
class FleetAgent:
    """An agent as the page of one agent knows it."""

    url: str
    """Its address in `[agent] peers`. Empty for the agent that serves the page."""
    status: AgentStatus | None = None
    """Its latest answer, which is out of date if there is a `problem`. None if it has never answered."""
    problem: str = ""
    """Why it does not answer. Empty if it does, and until the first request has ended."""

    @property
    def current(self) -> AgentStatus | None:
        return None if self.problem else self.status

    @property
    def name(self) -> str:
        return self.status.place if self.status else self.url

    @property
    def state(self) -> str:
        if self.problem:
            return SILENT
        return _known(self.status.state) if self.status else UNKNOWN_STATE

    @property
    def page(self) -> str:
        """What precedes a relative link to one of its pages. Empty for the agent that serves the page."""
        external = web_address(self.status.external_url) if self.status else ""
        return self.url and f"{external or self.url}/"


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
    seen_by: tuple[tuple[FleetAgent, Incident], ...]
    """Each agent with its own record. The one that opened it first comes first."""


@dataclass(frozen=True, slots=True)
class FleetStatus:
    """The state of a fleet. Agents, regions and rows that need attention come first."""

    state: str
    """One of the states of an agent. It is `ok` only if all agents answer and report `ok`."""
    text: str
    agents: Sequence[FleetAgent]
    regions: Sequence[str]
    rows: Sequence[FleetRow]
    incidents: Sequence[FleetIncident]

    @property
    def shown_rows(self) -> list[FleetRow]:
        """The rows of text, and of the functions that fail."""
        return [row for row in self.rows if row.function == TEXT or row.state in FAILING_STATES]

    @property
    def other_functions(self) -> dict[tuple[str, str], list[str]]:
        """The names of all other functions, by shard and state: `ok` or `unknown`."""
        found = defaultdict[tuple[str, str], list[str]](list)
        for row in self.rows:
            if row.function != TEXT and row.state not in FAILING_STATES:
                found[row.shard, OK if row.state == OK else UNKNOWN_STATE].append(row.function)
        return found


def fleet_status(own: AgentStatus, peers: Iterable[FleetAgent]) -> FleetStatus:
    """Return the state of the fleet. `peers` may include this agent, and one agent under several addresses."""
    agents = sorted(_distinct(own, peers), key=lambda one: (GRAVEST_FIRST.index(one.state), one.name))
    incidents, rows = fleet_incidents(agents), _rows(agents)
    state = _gravest(UNKNOWN_STATE if one.state == SILENT else one.state for one in agents)
    text = _headline(agents, incidents) if len(agents) > 1 else own.text
    places = sorted(
        (GRAVEST_FIRST.index(cell.state), region) for row in rows for region, cell in row.cells.items()
    )
    return FleetStatus(state, text, agents, [*dict.fromkeys(region for _, region in places)], rows, incidents)


def fleet_incidents(agents: Iterable[FleetAgent]) -> list[FleetIncident]:
    """Return the open incidents of the agents that answer. One that several of them report is returned once."""
    by_url = {agent.url: agent for agent in agents}
    records = [
        AgentIncident(url, incident)
        for url, agent in by_url.items()
        if agent.current
        for incident in agent.current.incidents
    ]
    return [
        FleetIncident(merged.incident, tuple((by_url[one.agent], one.incident) for one in merged.seen_by))
        for merged in sorted(
            merge_incidents(records), key=lambda one: (one.incident.is_ticket, one.incident.function != TEXT)
        )
    ]


def web_address(url: str) -> str:
    """Return the URL if it begins with `http://` or `https://`, else an empty text."""
    return url if url.startswith(("http://", "https://")) else ""


def _distinct(own: AgentStatus, peers: Iterable[FleetAgent]) -> Iterable[FleetAgent]:
    # The time of the start is no part of the name, because a reload changes it between two answers.
    found: dict[object, FleetAgent] = {}
    for one in (FleetAgent("", own), *sorted(peers, key=lambda peer: bool(peer.problem))):
        found.setdefault((one.status.agent, one.status.place) if one.status else one.url, one)
    return found.values()


def _known(state: str) -> str:
    # A later version may have more states.
    return state if state in ORDER else UNKNOWN_STATE


def _gravest(states: Iterable[str]) -> str:
    return min(states, key=GRAVEST_FIRST.index)


def _rows(agents: Iterable[FleetAgent]) -> list[FleetRow]:
    found: dict[tuple[str, str], dict[str, list[FleetCell]]] = defaultdict(lambda: defaultdict(list))
    for agent in agents:
        for shard, region, cell in _cells(agent):
            found[shard, TEXT][region].append(cell)
        for one in agent.status.functions if agent.status else ():
            found[one.shard, one.function][one.region].append(_cell(agent, one, one.availability))
    rows = [
        FleetRow(shard, function, {region: min(cells, key=_precedence) for region, cells in regions.items()})
        for (shard, function), regions in found.items()
    ]
    return sorted(rows, key=lambda row: (GRAVEST_FIRST.index(row.state), row.shard, rank_of(row.function)))


def _precedence(cell: FleetCell) -> tuple[bool, int, float]:
    # A region is still watched while one of its agents answers.
    return cell.state == SILENT, GRAVEST_FIRST.index(cell.state), cell.reach or 0.0


def _cells(agent: FleetAgent) -> Iterator[tuple[str, str, FleetCell]]:
    if (status := agent.status) is None:
        return
    reaches: dict[str, dict[str, float | None]] = defaultdict(dict)
    for pair in status.pairs:
        reaches[pair.shard][pair.receiver_region] = pair.reach
    for shard in status.shards:
        # A shard has no pairs until a canary has reached it.
        for region, reach in (reaches[shard.name] or dict.fromkeys(status.regions)).items():
            yield shard.name, region, _cell(agent, shard, reach)


def _cell(agent: FleetAgent, judged: ShardStatus | FunctionStatus, reach: float | None) -> FleetCell:
    if agent.problem:
        return FleetCell(SILENT, agent.problem, None, agent)
    if judged.state == OK and (reach is None or agent.state in (BLIND, STOPPED)):
        return FleetCell(UNKNOWN_STATE, "this agent has no current result", reach, agent)
    return FleetCell(_known(judged.state), judged.text, reach, agent)


def _headline(agents: Sequence[FleetAgent], incidents: Sequence[FleetIncident]) -> str:
    sentences = []
    if len(incidents) == 1:
        sentences.append(f"{briefing(incidents[0].incident).headline}.")
    elif incidents:
        shards = sorted({shard for one in incidents for shard in one.incident.shards})
        functions = [one.incident.function for one in incidents]
        what = "" if set(functions) == {TEXT} else f": {names_text(functions)}"
        sentences.append(f"{len(incidents)} incidents are open on {names_text(shards)}{what}.")
    elif gravest := next((one.current for one in agents if one.current and one.state != OK), None):
        sentences.append(f"Agent {gravest.place}: {gravest.text}")
    if silent := [one.name for one in agents if one.problem]:
        verb = "does" if len(silent) == 1 else "do"
        sentences.append(f"{len(silent)} of {len(agents)} agents {verb} not answer: {names_text(silent)}.")
    elif not sentences and any(one.status is None for one in agents):
        sentences.append("Not all agents have answered yet.")
    return " ".join(sentences) or f"All {len(agents)} agents answer, and none suspects a failure."
