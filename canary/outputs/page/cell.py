"""Collects what a cell of the grid opens: the state in each region, the nodes, and the last results here."""

from typing import NamedTuple

from canary.events import Probed
from canary.functions import FUNCTIONS, TEXT
from canary.journal import Follower
from canary.outputs.node_matrix import Matrix
from canary.outputs.page.grid import Look, cell_address, cell_looks, look_of
from canary.outputs.page.nodes import FunctionRows, NodePair, fleet_matrix, function_rows
from canary.outputs.page.regions import fleet_regions
from canary.outputs.page.search import FoundHeartbeat, HeartbeatFilter, find_heartbeats
from canary.outputs.region_matrix import RegionMatrix
from canary.outputs.report.charts import DrawnHeartbeat, draw_heartbeat, draw_round
from canary.outputs.report.reading import NothingToReport
from canary.outputs.status.fleet_status import FleetCell, FleetRow, FleetStatus, web_address
from canary.outputs.traces.collected import collected_round_url, collected_url

REGIONS_SHOWN = 100
RESULTS_SHOWN = 12
PROBES_SEARCHED, PROBES_AT_ONCE = 10_000, 500
"""The latest probes of all functions among which those of one are searched, and how many are read at once."""


class RegionView(NamedTuple):
    """The state in one region, and the address of the results at the agent that measured it."""

    region: str
    cell: FleetCell
    look: Look
    href: str


class OpenedCell(NamedTuple):
    """One function of one shard, as the whole fleet sees it.

    Text messages have `matrix`, all others `functions`.
    """

    row: FleetRow
    title: str
    look: Look
    regions: list[RegionView]
    matrix: Matrix[NodePair] | None
    functions: FunctionRows | None
    region_matrix: RegionMatrix | None = None


class LastResults(NamedTuple):
    """The latest heartbeats or probes, newest first.

    It also has the trace of the latest failure or else of the latest result.
    """

    heartbeats: list[FoundHeartbeat]
    probes: list[Probed]
    trace: DrawnHeartbeat | None


def open_cell(fleet: FleetStatus, shard: str, function: str) -> OpenedCell:
    """Return the details of a cell.

    Raises NothingToReport if no agent watches this function of this shard.
    """
    row = next((row for row in fleet.rows if (row.shard, row.function) == (shard, function)), None)
    if row is None:
        raise NothingToReport(
            f"no agent watches `{function}` on the shard `{shard}`; choose a cell on the live page"
        )
    regions = [
        RegionView(region, cell, look_of(cell.state), _results_address(row, cell))
        for region, cell in sorted(row.cells.items())[:REGIONS_SHOWN]
    ]
    look = cell_looks(fleet)[shard, function]
    if function == TEXT:
        nodes = fleet_matrix(fleet, shard, is_whole=True)
        return OpenedCell(row, "text messages", look, regions, nodes, None, fleet_regions(fleet, shard))
    title = FUNCTIONS[function].title if function in FUNCTIONS else function
    return OpenedCell(row, title, look, regions, None, function_rows(fleet, shard, [function]))


def last_results(follower: Follower, shard: str, function: str) -> LastResults:
    """Return the latest results of one function of a shard in the journal of this agent."""
    if function != TEXT:
        probes = _last_probes(follower, shard, function)
        if not probes:
            return LastResults([], [], None)
        example = next((probed for probed in probes if probed.has_failed), probes[0])
        url = web_address(collected_round_url(follower, example.id))
        return LastResults([], probes, draw_round([example], url, example.id))

    found = find_heartbeats(follower, HeartbeatFilter(shard))
    heartbeats = sorted([*found.failed, *found.fine], key=lambda one: -one.closed.heartbeat.due_wall)
    if not heartbeats:
        return LastResults([], [], None)
    slow = [one for one in heartbeats if one.closed.slower_at]
    closed = (found.failed or slow or heartbeats)[0].closed
    trace = draw_heartbeat(closed, web_address(collected_url(follower, closed)))
    return LastResults(heartbeats[:RESULTS_SHOWN], [], trace)


def _last_probes(follower: Follower, shard: str, function: str) -> list[Probed]:
    found: list[Probed] = []
    last = follower.last_probe()
    for end in range(last, max(last - PROBES_SEARCHED, 0), -PROBES_AT_ONCE):
        rows = follower.probes_after(end - PROBES_AT_ONCE, PROBES_AT_ONCE)
        probes = (row.probed for row in rows if row.position <= end)
        found += [probed for probed in probes if (probed.shard, probed.function) == (shard, function)]
        if len(found) >= RESULTS_SHOWN:
            break
    return sorted(found, key=lambda probed: -probed.due_wall)[:RESULTS_SHOWN]


def _results_address(row: FleetRow, cell: FleetCell) -> str:
    return f"{cell.agent.page}{cell_address(row.shard, row.function)}"
