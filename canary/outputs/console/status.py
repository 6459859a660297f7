"""Draws the screen of `canary status`: the verdict or the open incidents, and then the agents."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from rich.console import RenderableType
from rich.table import Table
from rich.text import Text

from canary.config.document import DEFAULT_REGION
from canary.events import RowState
from canary.outputs.availability import share_text
from canary.outputs.briefing import briefing
from canary.outputs.briefing.wordings import latency_text
from canary.outputs.cell_reading import BEST_FIRST, CellReading
from canary.outputs.console.briefings import HEADLINE_STYLES, ROW_STYLES, body_texts
from canary.outputs.console.function_states import STYLES, function_lines
from canary.outputs.console.terminal import FittedTable, WrappedText
from canary.outputs.functions import OK, PAGE, TICKET, UNKNOWN_STATE, shown_state
from canary.outputs.region_matrix import slow_reading
from canary.outputs.status.agent_status import AgentStatus, RegionPairStatus
from canary.outputs.status.client import AgentAnswer
from canary.outputs.status.coordination import PeerStatus, acknowledgement_text
from canary.outputs.status.fleet_status import (
    GRAVEST_FIRST,
    SILENT,
    FleetAgent,
    FleetIncident,
    fleet_incidents,
)
from canary.outputs.text import duration_text, latency_error_text, moment_text, one_line


def status_parts(answers: Sequence[AgentAnswer], width: int) -> Iterator[RenderableType]:
    """Yield the parts of the screen. Print each `WrappedText` with Rich's option `soft_wrap`."""
    agents = [_agent(answer, answers) for answer in answers]
    statuses = [agent.status for agent in agents if agent.status]
    incidents = fleet_incidents(agents)
    for merged in sorted(incidents, key=lambda one: GRAVEST_FIRST.index(shown_state([one.incident]))):
        yield from _incident_texts(merged, names_agents=len(agents) > 1)
        yield Text()
    remarks = {agent.url: _remark(agent) for agent in agents}
    if not incidents:
        gravest = min(agents, key=lambda agent: GRAVEST_FIRST.index(agent.state))
        word = UNKNOWN_STATE if gravest.state == SILENT else gravest.state
        text = _about(gravest, remarks.pop(gravest.url), agents)
        if len({_remark(agent) for agent in agents}) == 1 and word == OK:
            text, remarks = _remark(gravest), {}
        yield from (WrappedText(f"{word.upper()}  {text}", HEADLINE_STYLES.get(word, "bold yellow")), Text())

    yield FittedTable(_agent_table(agents))
    for agent in agents:
        notes = [remarks.get(agent.url, ""), *(agent.status.notes if agent.status else ())]
        yield from (WrappedText(_about(agent, note, agents)) for note in notes if note)
    for status in statuses:
        if status.functions:
            yield Text(f"\nagent {one_line(status.place)}" if len(agents) > 1 else "")
            yield from function_lines(status.functions, width)
    if (pairs := _pair_table(statuses)).row_count > 1:  # a single pair is in the table of agents
        yield from (Text(), pairs)


def _agent(answer: AgentAnswer, answers: Sequence[AgentAnswer]) -> FleetAgent:
    peers = (peer for one in answers if one.status for peer in one.status.peers)
    known = next((peer for peer in peers if peer.url.rstrip("/") == answer.url), PeerStatus(answer.url))
    return FleetAgent(answer.url, answer.status, answer.problem, known)


def _incident_texts(merged: FleetIncident, names_agents: bool) -> Iterator[WrappedText]:
    brief, word = briefing(merged.incident), shown_state([merged.incident])
    yield WrappedText(f"{word.upper()}  {brief.headline}", HEADLINE_STYLES[word])
    yield from body_texts(brief)
    seen = f", seen by {', '.join(_name(agent) for agent, _ in merged.seen_by)}" if names_agents else ""
    yield WrappedText("  " + one_line(f"Incident {merged.incident.id}{seen}"), "dim")
    if merged.acknowledgement:
        yield WrappedText(f"  {acknowledgement_text(merged.acknowledgement)}")


def _remark(agent: FleetAgent) -> str:
    """Return the agent's state as a sentence. It is empty if it would only repeat its incidents."""
    if (status := agent.status) is None:
        since = f" since {moment_text(agent.silent_since_wall)}" if agent.silent_since_wall else ""
        return f"The agent has not answered{since}: {agent.problem}"
    has_own_fault = status.clock or status.reload_problem or status.failing_parts
    return "" if status.incidents and status.state in (PAGE, TICKET) and not has_own_fault else status.text


def _about(agent: FleetAgent, text: str, agents: Sequence[FleetAgent]) -> str:
    return one_line(f"{_name(agent)}: {text}" if len(agents) > 1 else text)


def _name(agent: FleetAgent) -> str:
    return _regions(agent) or _address(agent)


def _address(agent: FleetAgent) -> str:
    return agent.url.removeprefix("http://")


def _regions(agent: FleetAgent) -> str:
    return "" if agent.name in (agent.url, DEFAULT_REGION) else one_line(agent.name)


def _agent_table(agents: Sequence[FleetAgent]) -> Table:
    """Return a row for each agent. A column in which no agent has a value is left out."""
    fleets = {agent.status.fleet for agent in agents if agent.status}
    rows = [_agent_row(agent, names_fleet=len(fleets) > 1) for agent in agents]
    names = ("agent", "fleet", "regions", "state", "availability", "median", "p95", "routes", "up")
    shown = [name for name in names if any(row.get(name) for row in rows)]
    table = Table(box=None, pad_edge=False, header_style="dim")
    for name in shown:
        table.add_column(name, no_wrap=name != "regions")
    for row in rows:
        table.add_row(*(row.get(name) or "-" for name in shown))
    return table


def _agent_row(agent: FleetAgent, names_fleet: bool) -> dict[str, str | Text]:
    row: dict[str, str | Text] = {"agent": _address(agent), "regions": _regions(agent)}
    if (status := agent.status) is None:
        return row | {"state": Text("NO ANSWER", "bold red")}
    # These quantiles follow a slowdown only gradually, so they would contradict the rows of an incident.
    latencies = [shard.same_region for shard in status.shards if shard.same_region and not status.incidents]
    if slowest := max(latencies, key=lambda latency: latency.p50_s, default=None):
        row |= {
            "median": latency_text(slowest.p50_s),
            "p95": latency_text(slowest.p95_s) if slowest.p95_s else "",
        }
    return row | {
        "fleet": status.fleet if names_fleet else "",
        "state": Text(status.shown_state.upper(), STYLES.get(status.shown_state, "bold yellow")),
        "availability": _reach_text(status.reach) if status.shows_availability else "see incident",
        "routes": str(status.routes),
        "up": duration_text(status.wall - status.started_wall),
    }


class _PairRow(NamedTuple):
    """The deliveries between two regions on one shard, as the receiving agent sees them."""

    shard: str
    sender: str
    receiver: str
    reading: CellReading


def _pair_table(statuses: Sequence[AgentStatus]) -> Table:
    """Return a row for each pair, the worst first. A single region is not named."""
    rows = [_pair_row(pair, status) for status in statuses for pair in status.region_pairs]
    rows.sort(key=lambda row: (-BEST_FIRST.index(row.reading.state), row.shard, row.sender, row.receiver))
    has_regions = len({region for row in rows for region in (row.sender, row.receiver)}) > 1
    table = Table(box=None, pad_edge=False, header_style="dim")
    for name in ("shard", *(("from", "to") if has_regions else ()), "availability", "latency"):
        table.add_column(name, no_wrap=True)
    for shard, sender, receiver, reading in rows:
        style = "" if reading.state is RowState.OK else ROW_STYLES[reading.state]
        regions = (sender or "-", receiver) if has_regions else ()
        table.add_row(shard, *regions, _reach_text(reading.reach), reading.latency, style=style)
    return table


def _pair_row(pair: RegionPairStatus, status: AgentStatus) -> _PairRow:
    reading = CellReading(pair.reach)
    if pair.latency:
        there = pair.shard, pair.receiver_region
        received = (one.reading for one in status.cells if (one.shard, one.receiver_region) == there)
        if slow := slow_reading(received, pair.latency.p99_s):
            reading = slow._replace(reach=pair.reach)
        elif not latency_error_text(pair.latency.p50_s, pair.latency.error_s):  # the clocks agree
            reading = CellReading(pair.reach, pair.latency.p50_s)
    receiver = f"{pair.receiver_region} ({status.instance})" if status.instance else pair.receiver_region
    return _PairRow(pair.shard, pair.sender_region, receiver, reading)


def _reach_text(reach: float | None) -> str:
    return "-" if reach is None else share_text(reach)
