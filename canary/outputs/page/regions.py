"""Collects from the agents of the fleet what arrives from region to region."""

from collections import defaultdict
from collections.abc import Iterator

from canary.outputs.cell_reading import CellReading
from canary.outputs.region_matrix import RegionCell, RegionMatrix, latency_text, region_matrix, slow_reading
from canary.outputs.status.fleet_status import FleetAgent, FleetStatus

SLOW_CELLS_MAX = 50
"""The most slow pairs of nodes that are read for a region. A peer's status may have any number."""


def fleet_regions(fleet: FleetStatus, shard: str) -> RegionMatrix | None:
    """Return the matrix of a shard, or None if only one region watches it."""
    return region_matrix(shard, (cell for agent in fleet.agents for cell in _cells_of(agent, shard)))


def _cells_of(agent: FleetAgent, shard: str) -> Iterator[RegionCell]:
    if agent.status is None:
        return
    received = defaultdict[str, list[CellReading]](list)
    for cell in agent.status.cells:
        if cell.is_slow and cell.shard == shard and len(received[cell.receiver_region]) < SLOW_CELLS_MAX:
            received[cell.receiver_region].append(cell.reading)
    for pair in agent.status.region_pairs:
        if pair.shard == shard:
            latency = pair.latency
            text = latency_text(latency.p50_s, latency.p99_s, latency.error_s) if latency else ""
            share = pair.reach if agent.current else None  # a silent agent keeps its column, without results
            slow = slow_reading(received[pair.receiver_region], latency.p99_s) if latency else None
            yield RegionCell(pair.sender_region, pair.receiver_region, share, text, slow)
