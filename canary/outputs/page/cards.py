"""Words the top of the live page.

That is its title, a card for each open incident of the fleet, and one for agents that do not answer.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

from canary.events import Incident, trace_url
from canary.functions import TEXT
from canary.judge.examples import OPERATIONS
from canary.outputs.briefing import Briefing, briefing, runbook_name
from canary.outputs.functions import STARTING, UNKNOWN_STATE, few_names_text, shown_state
from canary.outputs.node_matrix import Matrix
from canary.outputs.page.commands import Command, incident_commands
from canary.outputs.page.nodes import FunctionRows, NodePair, fleet_matrix, function_rows
from canary.outputs.report.subjects import is_slowdown
from canary.outputs.status.agent_status import BLIND, STOPPED, AgentStatus
from canary.outputs.status.coordination import acknowledgement_text
from canary.outputs.status.fleet_status import SILENT, FleetAgent, FleetIncident, FleetStatus, web_address
from canary.outputs.text import duration_text, moment_text, statistics_lines, time_text
from canary.outputs.traces.links import jaeger_links

INCIDENTS_SHOWN, DOUBTS_SHOWN, NOTES_SHOWN, STATISTICS_SHOWN = 30, 3, 20, 20
LINK_MAX = 2000
"""The longest URL beside an incident, in characters. Its parts may come from a peer."""


class PageLink(NamedTuple):
    href: str
    text: str


@dataclass(frozen=True, slots=True)
class Card:
    """Something that needs a person: what and where, the next step, and where to look."""

    state: str
    headline: str
    """Empty if it is the title of the page."""
    brief: Briefing
    links: Sequence[PageLink]
    id: str = ""
    """That of the incident, as in its alert."""
    acknowledged: str = ""
    lasted: str = ""
    seen_by: Sequence[PageLink] = ()
    """The agents that report it, with their reports. Empty if the fleet has only one agent."""
    statistics: Sequence[str] = ()
    matrix: Matrix[NodePair] | None = None
    functions: FunctionRows | None = None
    commands: Sequence[Command] = ()


class Top(NamedTuple):
    """The top of the live page. No sentence occurs twice in it."""

    title: str
    lasted: str
    """How long the incident in the title has been failing. Else empty."""
    notes: list[str]
    cards: list[Card]
    hidden_incidents: int


def page_top(status: AgentStatus, fleet: FleetStatus, journal: Path) -> Top:
    """Return the top of the page that the agent with this `status` and `journal` serves."""
    shown = fleet.incidents[:INCIDENTS_SHOWN]
    cards = [_incident_card(reported, fleet, status.wall, journal) for reported in shown]
    if cards:  # further pictures would push the grid off the first screen
        cards[0] = _with_picture(cards[0], shown[0].incident, fleet)
    if silent := [agent for agent in fleet.agents if agent.state == SILENT]:
        cards.append(_silent_card(silent, len(fleet.agents), status.wall))

    title, lasted = fleet.text, ""
    if len(shown) > 1 and fleet.state not in (BLIND, STOPPED):
        shards = few_names_text(shard for reported in fleet.incidents for shard in reported.incident.shards)
        title = f"{len(fleet.incidents)} incidents are open on {shards}"
    elif cards and _explains(cards[0], fleet.state):
        title, lasted = cards[0].headline, cards[0].lasted
        cards[0] = replace(cards[0], headline="")
    doubts = [] if cards or fleet.state == STARTING else list(dict.fromkeys(_doubts(fleet)))[:DOUBTS_SHOWN]
    notes = [*doubts, *dict.fromkeys(_notes(fleet, title))]
    if shown:  # these are the same every day, and would push the next step off the screen of a phone
        answering = (agent.current for agent in fleet.agents if agent.current)
        standing = {note for one in answering for note in (*one.untested_logins, *one.untested_ways_in)}
        notes = [note for note in notes if note not in standing]
    return Top(title, lasted, notes[:NOTES_SHOWN], cards, len(fleet.incidents) - len(shown))


def _explains(card: Card, fleet_state: str) -> bool:
    if card.state == SILENT:
        return fleet_state == UNKNOWN_STATE
    return fleet_state not in (BLIND, STOPPED)


def _doubts(fleet: FleetStatus) -> Iterator[str]:
    # Why the text messages of a shard cannot be judged, such as a node without a session.
    for row in fleet.rows:
        if row.function == TEXT:
            yield from (
                f"{row.shard}: {cell.text}" for cell in row.cells.values() if cell.state == UNKNOWN_STATE
            )


def _notes(fleet: FleetStatus, title: str) -> Iterator[str]:
    answering = [(agent, agent.current) for agent in fleet.agents if agent.current]
    for agent, status in answering:
        if _has_a_fault_without_a_card(agent, status) and status.text not in title:
            yield f"Agent {agent.name}: {status.text}"
    for _, status in answering:
        yield from status.notes


def _has_a_fault_without_a_card(agent: FleetAgent, status: AgentStatus) -> bool:
    if status.state in (BLIND, STOPPED) or status.reload_problem:
        return True
    return bool(agent.url) and bool(status.clock or status.failing_parts)


def _incident_card(reported: FleetIncident, fleet: FleetStatus, wall: float, journal: Path) -> Card:
    incident = reported.incident
    brief = briefing(incident, wall - incident.onset_wall)
    lasted = ""  # the briefing of a recovery has the duration
    if incident.is_failing:
        # In whole minutes, because a screen reader reads the title again whenever it changes.
        minutes = (wall - incident.onset_wall) // 60
        lasted = f"for {duration_text(60 * minutes)}" if minutes >= 1 else "for less than 1 min"
    noticed = duration_text(incident.opened_wall - incident.onset_wall)
    began = f"Began at {moment_text(incident.onset_wall)}, noticed {noticed} later"
    seen_by = [PageLink(_report_address(agent, own), agent.name) for agent, own in reported.seen_by]
    return Card(
        state=shown_state([incident]),
        id=incident.id,
        headline=brief.headline,
        brief=brief,
        links=_links(reported),
        acknowledged=acknowledgement_text(reported.acknowledgement) if reported.acknowledgement else "",
        lasted=lasted,
        seen_by=seen_by if len(fleet.agents) > 1 else (),
        statistics=[began, *statistics_lines(incident)[:STATISTICS_SHOWN]],
        commands=incident_commands(reported, journal),
    )


def _with_picture(card: Card, incident: Incident, fleet: FleetStatus) -> Card:
    if incident.users or incident.node_ticket or not incident.shards:  # deliveries by node do not show these
        return card
    shard = incident.shards[0]
    if incident.function == TEXT:
        matrix = fleet_matrix(fleet, shard)
        return replace(card, matrix=matrix if matrix.rows else None)
    functions = function_rows(fleet, shard, incident.functions)
    return replace(card, functions=functions if functions.nodes else None)


def _silent_card(silent: Sequence[FleetAgent], agents: int, wall: float) -> Card:
    names = few_names_text(agent.name for agent in silent)
    verb = "does" if len(silent) == 1 else "do"
    lines = []
    for agent in silent:
        since_wall = agent.silent_since_wall or (agent.status.wall if agent.status else None)
        since = f" since {time_text(since_wall, wall - since_wall)}" if since_wall else ""
        lines.append(f"No answer from {agent.url}{since}: {agent.problem}.")
    shards = few_names_text(shard for agent in silent for shard in _shards_of(agent))
    brief = Briefing(
        headline=f"{len(silent)} of {agents} agents {verb} not answer: {names}",
        where=f"Failures of {shards or 'the chat'} may go unnoticed: the results from there are missing.",
        before=" ".join(lines),
        next_step="Next: check that the agent runs, and that its address can be reached from here.",
    )
    return Card(SILENT, brief.headline, brief, [PageLink("runbook?kind=canary-silent", "Runbook")])


def _shards_of(agent: FleetAgent) -> Sequence[str]:
    if agent.status:
        return [shard.name for shard in agent.status.shards]
    return agent.last_known.shards if agent.last_known else ()


def _report_address(agent: FleetAgent, incident: Incident) -> str:
    return f"{agent.page}incident?{urlencode({'id': incident.id[:100]}, errors='replace')}"


def _links(reported: FleetIncident) -> list[PageLink]:
    """Return the links of an open incident.

    They lead to this agent if it has a record of it, else to the one that opened it first.
    """
    agent, incident = min(reported.seen_by, key=lambda seen: bool(seen[0].url))
    status = agent.status
    assert status is not None
    # Cut first: a long template with many placeholders would multiply the text that replaces them.
    runbook_url, trace_view = status.runbook[: 2 * LINK_MAX], status.trace_view[: 2 * LINK_MAX]
    links, failed = [], "slow" if is_slowdown(incident) else "failed"
    for example in incident.examples[:1]:
        is_message = incident.function == TEXT and incident.kind not in OPERATIONS and not incident.users
        steps = f"A {failed} {'message' if is_message else 'test'}, step by step"
        links.append(PageLink(f"{agent.page}heartbeat?{urlencode({'id': example})}", steps))
        links.append(PageLink(web_address(trace_url(trace_view, example)), "Its trace"))
    jaeger = jaeger_links(incident, trace_view, status.fleet)
    links.append(PageLink(web_address(jaeger.search), f"All {failed} traces"))
    links.append(PageLink(web_address(jaeger.compare), "Compare with a healthy one"))
    if incident.is_failing:
        own_runbook = web_address(runbook_url.replace("{kind}", runbook_name(incident)))
        links.append(PageLink(own_runbook or f"runbook?kind={runbook_name(incident)}", "Runbook"))
    links.append(PageLink(_report_address(agent, incident), "Report"))
    return [link for link in links if 0 < len(link.href) <= LINK_MAX]
