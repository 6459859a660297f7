"""Lays out the grid of the live page: a row for each shard of the fleet, and a column for each function.

The states are the fleet's. The last hour and the 30 days come from the journal of this agent.
A cell has a symbol and no figure, because a share from another period would contradict the headline.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import NamedTuple
from urllib.parse import urlencode

from canary.events import Availability, Incident, RowState
from canary.functions import TEXT
from canary.outputs.availability import UNWATCHED_MAX, availability_text
from canary.outputs.briefing.rows import incident_rows
from canary.outputs.functions import (
    OK,
    PAGE,
    RECOVERING,
    SUSPECT,
    TICKET,
    UNKNOWN_STATE,
    are_late,
    incident_state,
    rank_of,
)
from canary.outputs.page.cards import INCIDENTS_SHOWN
from canary.outputs.page.history import HOUR_BAR_S
from canary.outputs.report.subjects import is_slowdown, subject_text
from canary.outputs.status.agent_status import BLIND, STOPPED
from canary.outputs.status.fleet_status import SILENT, FleetAgent, FleetRow, FleetStatus
from canary.outputs.text import clock_text

PARTIAL = "partial"
"""The state of a function that works where it can be tested, while an agent is silent or text fails."""

FUNCTIONS_SHOWN, CELLS_SHOWN = 30, 1200
"""The most columns for functions, and the most cells. What needs attention is kept."""

FEW_SHARDS = 4

HARMLESS_LOSS, SMALL_LOSS = 0.001, 0.05
"""A bar of the last hour is marked if more than the first share failed, and marked strongly above the
second.
"""


class Look(NamedTuple):
    """How a state is shown.

    The symbol and the word differ between states, so that a reader does not need the colour.
    """

    state: str
    """Chooses the colour."""
    symbol: str
    word: str


LOOKS = {
    look.state: look
    for look in (
        Look(PAGE, "\N{MULTIPLICATION X}", "fails"),
        Look(BLIND, "!", "blind"),
        Look(STOPPED, "!", "stopped"),
        Look(TICKET, "\N{BLACK UP-POINTING TRIANGLE}", "fails, ticket"),
        Look(RECOVERING, "\N{UPWARDS ARROW}", "recovering"),
        Look(SUSPECT, "!", "suspect"),
        Look(SILENT, "\N{EN DASH}", "no answer"),
        Look(UNKNOWN_STATE, "?", "not measured"),
        Look(PARTIAL, "\N{CIRCLE WITH LEFT HALF BLACK}", "ok in part"),
        Look(OK, "\N{CHECK MARK}", "ok"),
    )
}
"""By state, the gravest first."""
_LATE_LOOKS = {
    PAGE: Look(PAGE, "\N{WHITE CIRCLE WITH UPPER RIGHT QUADRANT}", "late"),
    TICKET: Look(TICKET, "\N{WHITE UP-POINTING TRIANGLE}", "late, ticket"),
}
_SLOW_LOOKS = {
    PAGE: _LATE_LOOKS[PAGE]._replace(word="slow"),
    TICKET: _LATE_LOOKS[TICKET]._replace(word="slow, ticket"),
}
_BLOCKED = Look(UNKNOWN_STATE, "\N{MIDDLE DOT}", "not testable now")
_RANKS = {state: rank for rank, state in enumerate(LOOKS)}


class FunctionCell(NamedTuple):
    """The state of one function of one shard, and the address of its details."""

    look: Look
    href: str


class GridRow(NamedTuple):
    """The cells of one shard, by function."""

    shard: str
    cells: Mapping[str, FunctionCell]


class Grid(NamedTuple):
    """The part of the fleet that has room on the page. Shards that need attention come first."""

    functions: list[str]
    """The columns after that of text messages."""
    rows: list[GridRow]
    hidden_shards: int
    hidden_functions: int

    @property
    def is_large(self) -> bool:
        """Whether the grid has narrow rows, a filter, and the latencies that otherwise stand above it."""
        return len(self.rows) > FEW_SHARDS

    @property
    def symbols(self) -> list[Look]:
        """The looks that occur in the columns of functions, which have no room for words."""
        looks = {row.cells[name].look for row in self.rows for name in self.functions if name in row.cells}
        return sorted(looks, key=lambda look: (_RANKS[look.state], look.word))

    def needs_attention(self, function: str) -> bool:
        cells = (row.cells[function] for row in self.rows if function in row.cells)
        return any(cell.look.state in (PAGE, TICKET, RECOVERING, SUSPECT) for cell in cells)


class HourBar(NamedTuple):
    """A part of the last hour.

    `look` is a class of the style sheet, which gives the bar a height and a colour.
    """

    look: str
    title: str


def fleet_grid(fleet: FleetStatus) -> Grid:
    """Return the grid of all shards and functions that an agent of the fleet reports."""
    looks = cell_looks(fleet)
    functions = _gravest_first((name, look) for (_, name), look in looks.items() if name != TEXT)
    shards = _gravest_first((shard, look) for (shard, _), look in looks.items())
    columns = sorted(functions[:FUNCTIONS_SHOWN], key=rank_of)
    rows = []
    for shard in shards[: CELLS_SHOWN // max(len(columns) + 1, 10)]:
        names = [name for name in (TEXT, *columns) if (shard, name) in looks]
        cells = {name: FunctionCell(looks[shard, name], cell_address(shard, name)) for name in names}
        rows.append(GridRow(shard, cells))
    return Grid(columns, rows, len(shards) - len(rows), len(functions) - len(columns))


def cell_looks(fleet: FleetStatus) -> dict[tuple[str, str], Look]:
    """Return the look of each function of each shard."""
    parts = defaultdict[tuple[str, str], list[Incident]](list)
    for reported in fleet.incidents:
        for part in reported.incident.open_parts:
            for shard in part.shards:
                parts[shard, part.function].append(reported.incident.only(part))
    looks = {(row.shard, row.function): _look(row, parts[row.shard, row.function]) for row in fleet.rows}
    return looks | dict(_looks_beside_text(fleet, looks))


def _looks_beside_text(
    fleet: FleetStatus, looks: Mapping[tuple[str, str], Look]
) -> Iterator[tuple[tuple[str, str], Look]]:
    """Yield the looks of functions that a failure of text messages changes, so that they agree with its card.

    Most probes need a message that arrives. The card has rows of its own for connecting and the history.
    """
    cards: dict[str, tuple[Incident, dict[str, RowState]]] = {}
    for incident in (reported.incident for reported in fleet.incidents[:INCIDENTS_SHOWN]):
        if incident.function == TEXT and incident.is_failing and not incident.node_ticket:
            card = incident, {row.name: row.state for row in incident_rows(incident)}
            cards = dict.fromkeys(incident.shards, card) | cards
    # A probe that has worked at all receivers but those of a dead node marks no node as working.
    with_dead_node = {
        shard for shard, (cause, _) in cards.items() if cause.down_nodes and not cause.down_shards
    }
    works_somewhere = {
        (one.shard, one.function)
        for agent in fleet.agents
        for one in (agent.current.functions if agent.current else ())
        if OK in one.nodes.values() or (one.shard in with_dead_node and one.availability == 1)
    }
    for (shard, function), look in looks.items():
        if function == TEXT or shard not in cards:
            continue
        cause, rows = cards[shard]
        in_card = rows.get(function)
        if in_card is RowState.FAILING and look.state in (OK, UNKNOWN_STATE, SUSPECT):
            yield (shard, function), LOOKS[incident_state([cause])]
        elif look.state == UNKNOWN_STATE:
            works = in_card is RowState.OK or (shard, function) in works_somewhere
            yield (shard, function), LOOKS[PARTIAL] if works else _BLOCKED


def look_of(state: str) -> Look:
    """Return the look of a state. One of a later version is shown as not measured."""
    return LOOKS.get(state, LOOKS[UNKNOWN_STATE])


def agent_look(agent: FleetAgent) -> Look:
    """Return whether an agent itself works. One that reports a failure of the chat does."""
    if agent.state in (SILENT, BLIND, STOPPED):
        return LOOKS[agent.state]
    if agent.status is None:
        return Look(UNKNOWN_STATE, "?", "no answer yet")
    if agent.status.blind_since_wall is not None:
        return LOOKS[BLIND]
    return Look(SUSPECT, "!", "has a bug") if agent.status.failing_parts else LOOKS[OK]


def cell_address(shard: str, function: str) -> str:
    return f"cell?{urlencode({'shard': shard, 'function': function}, errors='replace')}"


def hour_bars(
    parts: Iterable[tuple[float, Availability]], incidents: Sequence[Incident] = ()
) -> list[HourBar]:
    """Return a bar for each part of the last hour, given when it begins and its deliveries.

    A bar during one of the shard's `incidents` of text is marked even if all messages have arrived.
    """
    failures = [one for one in incidents if one.function == TEXT and not one.node_ticket]
    bars = []
    for begin_wall, deliveries in parts:
        bar = HourBar(
            _bar_look(deliveries), f"from {clock_text(begin_wall)}, {availability_text(deliveries)}"
        )
        during = (
            one for one in failures if one.onset_wall - HOUR_BAR_S < begin_wall < (one.ended_wall or inf)
        )
        if bar.look in ("whole", "partly") and (incident := next(during, None)):
            bar = HourBar("some", f"{bar.title}; incident: {subject_text(incident)}")
        bars.append(bar)
    return bars


def _bar_look(deliveries: Availability) -> str:
    if deliveries.share is None:
        return "unwatched"
    if 1 - deliveries.share > SMALL_LOSS:
        return "failed"
    if 1 - deliveries.share > HARMLESS_LOSS:
        return "some"
    return "partly" if deliveries.unwatched_share > UNWATCHED_MAX else "whole"


def _look(row: FleetRow, parts: Sequence[Incident]) -> Look:
    states = {look_of(cell.state).state for cell in row.cells.values()}
    if states == {OK, SILENT}:
        return LOOKS[PARTIAL]
    look = LOOKS[min(states - {SILENT}, key=_RANKS.__getitem__, default=SILENT)]
    if parts and all(map(is_slowdown, parts)):
        return _SLOW_LOOKS.get(look.state, look)
    return _LATE_LOOKS.get(look.state, look) if are_late(parts) else look


def _gravest_first(looks: Iterable[tuple[str, Look]]) -> list[str]:
    # Returns each name once. A result that is missing for a moment does not move its row.
    ranked = sorted((min(_RANKS[look.state], _RANKS[UNKNOWN_STATE]), name) for name, look in looks)
    return list(dict.fromkeys(name for _, name in ranked))
