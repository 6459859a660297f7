"""Arranges deliveries between nodes as a table: a row for each node that accepted, a column for each that delivered."""

from collections.abc import Sequence
from typing import Generic, NamedTuple, Protocol, TypeVar

from canary.outputs.text import short_names


class Cell(Protocol):
    """A cell of the matrix: the node that accepted and the one that delivered. Reports and the live page add their numbers."""

    @property
    def shard(self) -> str: ...
    @property
    def sender_node(self) -> str: ...
    @property
    def sender_build(self) -> str: ...
    @property
    def receiver_region(self) -> str: ...
    @property
    def receiver_node(self) -> str: ...


C = TypeVar("C", bound=Cell)


class MatrixRow(NamedTuple, Generic[C]):
    """The node that accepted, and a cell for each node that delivered. A cell is None if no heartbeat went between the two."""

    node: str
    build: str
    cells: list[C | None]


class Matrix(NamedTuple, Generic[C]):
    """The deliveries of one shard, by the accepting and the delivering node."""

    shard: str
    regions: list[tuple[str, int]]
    """Of the receivers, with the number of their columns."""
    columns: list[str]
    rows: list[MatrixRow[C]]


def delivery_matrix(shard: str, cells: Sequence[C]) -> Matrix[C]:
    """Arrange the `cells` of `shard` as a matrix whose columns are grouped by region. Cells of other shards are left out."""
    here = {
        (cell.sender_node, cell.sender_build, cell.receiver_region, cell.receiver_node): cell
        for cell in cells
        if cell.shard == shard
    }
    columns = sorted({key[2:] for key in here})
    regions = sorted({region for region, _ in columns})
    short = short_names([node for _, node in columns])
    return Matrix(
        shard,
        [(region, sum(region == one for one, _ in columns)) for region in regions],
        [short[node] for _, node in columns],
        [
            MatrixRow(node, build, [here.get((node, build, *column)) for column in columns])
            for node, build in sorted({key[:2] for key in here})
        ],
    )
