"""Arranges the fleet's results by node: a shard's matrix of text messages, and its table of functions."""

from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from itertools import islice
from typing import NamedTuple
from urllib.parse import urlencode

from canary.events import Kind
from canary.judge.place.incident_place import incident_place
from canary.outputs.cell_reading import CellReading
from canary.outputs.functions import TICKET, FunctionStatus, rank_of
from canary.outputs.node_matrix import FEW_NODES, Matrix, delivery_matrix
from canary.outputs.status.agent_status import CellStatus
from canary.outputs.status.fleet_status import FleetAgent, FleetStatus
from canary.outputs.status.limits import NAME_MAX

PEER_CELLS_MAX = 1000
"""The results of a peer are left out of a matrix that would have more cells with them."""
ROWS_SHOWN, COLUMNS_SHOWN = 4, 6
"""The size of a matrix that is not shown whole. It fits a phone."""
NODES_SHOWN, FUNCTIONS_SHOWN = 30, 30
"""The most nodes and functions in a table of functions. Nodes that fail are kept."""
INCIDENTS_READ = 5
"""The most incidents of a shard that mark nodes in its matrix."""


class NodePair(NamedTuple):
    """A cell of the matrix, with the address of its heartbeats at the agent that measured it."""

    shard: str
    sender_node: str
    sender_build: str
    receiver_region: str
    receiver_node: str
    reading: CellReading
    href: str


class FunctionRow(NamedTuple):
    """The functions that have the same results, and the state and the word for each node."""

    functions: list[str]
    is_ticket: bool
    cells: tuple[tuple[str, str], ...]


class FunctionRows(NamedTuple):
    """Some functions of one shard, with the nodes to show as columns."""

    shard: str
    nodes: list[str]
    rows: list[FunctionRow]


def fleet_matrix(fleet: FleetStatus, shard: str, is_whole: bool = False) -> Matrix[NodePair]:
    """Return the matrix of a shard from all agents that answer.

    If several measure a pair of nodes, the worst result counts.
    """
    cells: list[tuple[CellStatus, FleetAgent]] = []
    for agent in sorted(fleet.agents, key=lambda one: bool(one.url)):
        more = [(cell, agent) for cell in _cells_of(agent, shard)]
        if not agent.url or _size([*cells, *more]) <= PEER_CELLS_MAX:
            cells += more

    # A node has one row, although the agents learn of a new build at different times.
    builds = {cell.sender_node: cell.sender_build for cell, _ in reversed(cells) if cell.sender_build}
    cells.sort(key=lambda measured: measured[0].reading.gravity)
    worst = {(cell.sender_node, cell.receiver_region, cell.receiver_node): (cell, by) for cell, by in cells}
    faults = _faults(fleet, shard)
    pairs = [_pair(cell, builds.get(cell.sender_node, ""), agent, faults) for cell, agent in worst.values()]
    if is_whole:
        return delivery_matrix(shard, pairs)
    return delivery_matrix(shard, pairs, ROWS_SHOWN, COLUMNS_SHOWN)


def function_rows(fleet: FleetStatus, shard: str, functions: Collection[str]) -> FunctionRows:
    """Return these functions of a shard, each as the agent reports it that has the gravest state."""
    by_function: dict[str, FunctionStatus] = {}
    for agent in fleet.agents:
        for probed in agent.current.functions if agent.current else ():
            if probed.shard == shard and probed.function in functions:
                known = by_function.get(probed.function, probed)
                by_function[probed.function] = max(known, probed, key=lambda one: one.gravity)
    statuses = sorted(by_function.values(), key=lambda probed: rank_of(probed.function))[:FUNCTIONS_SHOWN]
    nodes = {node for probed in statuses for node in probed.nodes}
    failing = {node for probed in statuses for node in probed.failing_nodes}
    failing_first = sorted(nodes, key=lambda node: (node not in failing, node))
    columns = failing_first[:NODES_SHOWN] if len(nodes) > FEW_NODES else sorted(nodes)

    rows: dict[object, FunctionRow] = {}
    for probed in statuses:
        row = FunctionRow([], probed.state == TICKET, tuple(map(probed.cell, columns)))
        rows.setdefault((row.is_ticket, row.cells), row).functions.append(probed.function)
    return FunctionRows(shard, columns, list(rows.values()))


def _faults(fleet: FleetStatus, shard: str) -> dict[str, str]:
    """Return a word for each node that has no results because of the failure in an open incident's card."""
    incidents = (one.incident for one in fleet.incidents if shard in one.incident.shards)
    faults: dict[str, str] = {}
    for incident in islice((one for one in incidents if one.is_failing), INCIDENTS_READ):
        if Kind.DETACHED in incident.kinds:
            faults = dict.fromkeys(incident_place(incident).nodes, "offline") | faults
        faults |= {node: "down" for one in incident.outages if one.shard == shard for node in one.down}
    return faults


def _cells_of(agent: FleetAgent, shard: str) -> Iterator[CellStatus]:
    for cell in agent.current.cells if agent.current else ():
        names = cell.sender_node, cell.receiver_region, cell.receiver_node
        # The address of each cell repeats its names.
        if cell.shard == shard and (not agent.url or sum(map(len, names)) <= NAME_MAX):
            yield cell


def _size(cells: Collection[tuple[CellStatus, FleetAgent]]) -> int:
    rows = {cell.sender_node for cell, _ in cells}
    columns = {(cell.receiver_region, cell.receiver_node) for cell, _ in cells}
    return len(rows) * len(columns)


def _pair(cell: CellStatus, build: str, agent: FleetAgent, faults: Mapping[str, str]) -> NodePair:
    href = agent.page + _heartbeats_path(
        cell.shard, cell.sender_node, cell.receiver_region, cell.receiver_node
    )
    fault = faults.get(cell.sender_node) or faults.get(cell.receiver_node)
    reading = CellReading(0.0, damage=fault) if fault and cell.reach is None else cell.reading
    return NodePair(
        cell.shard, cell.sender_node, build, cell.receiver_region, cell.receiver_node, reading, href
    )


@lru_cache(maxsize=4096)  # each update of the page needs the same ones
def _heartbeats_path(shard: str, sender_node: str, region: str, receiver_node: str) -> str:
    fields = {"shard": shard, "from": sender_node, "region": region, "to": receiver_node}
    return f"heartbeats?{urlencode(fields, errors='replace')}"
