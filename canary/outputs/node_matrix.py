"""Arranges deliveries between nodes as a table.

It has a row for each node that accepted, a column for each that delivered.
The live screen, a spot check, the live page and reports all show this table. In a large one, the nodes
that fail come first. Those without room share a row or a column, which shows the worst of their results.
"""

import sys
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from math import ceil
from typing import NamedTuple, Protocol

from canary.events import UNKNOWN, RowState
from canary.outputs.cell_reading import BEST_FIRST, CellReading
from canary.outputs.names import fitted_names, short_names

NO_LIMIT = sys.maxsize
FEW_NODES = 3
"""Up to so many nodes stay in the order of their names, because every screen shows them all."""
NODE_WIDTH, BUILD_WIDTH = 16, 19
"""Longer names are shortened in the heading of a row."""
RANKS = 4
"""Nodes are ranked by the share of their bad cells in so many steps, so that a single loss moves few."""


class MatrixCell(Protocol):
    """A cell of the matrix: the node that accepted, the one that delivered, and what was measured."""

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
    @property
    def reading(self) -> CellReading: ...


class MatrixRow[C: MatrixCell](NamedTuple):
    """The node that accepted, and a cell for each node that delivered.

    A cell is None if no heartbeat went between the two.
    """

    node: str
    build: str
    cells: list[C | None]


class Matrix[C: MatrixCell](NamedTuple):
    """The deliveries of one shard, by the accepting and the delivering node."""

    shard: str
    regions: list[tuple[str, int]]
    """Of the receivers, with the number of their columns."""
    columns: list[str]
    rows: list[MatrixRow[C]]
    full_columns: Sequence[str] = ()
    """The same as `columns`, without shortening."""
    short_nodes: Mapping[str, str] = {}
    short_builds: Mapping[str, str] = {}
    note: str = ""
    """Explains shared cells, if there are any."""

    def short_heading(self, row: MatrixRow[C]) -> tuple[str, str]:
        """Return the node and the build of a row, shortened if they are long."""
        return self.short_nodes.get(row.node, row.node), self.short_builds.get(row.build, row.build)


def delivery_matrix[C: MatrixCell](
    shard: str, cells: Sequence[C], rows_max: int = NO_LIMIT, columns_max: int = NO_LIMIT
) -> Matrix[C]:
    """Return the matrix of `shard`. Cells of other shards are left out."""
    return NodeCells([cell for cell in cells if cell.shard == shard]).matrix(rows_max, columns_max)


class NodeCells[C: MatrixCell]:
    """The cells of one shard, of which matrices of any size can be made.

    The columns of the region `home` come first. The nodes in `down` get a row even without cells.
    """

    def __init__(self, cells: Sequence[C], home: str = "", down: Collection[str] = ()) -> None:
        self._shard = cells[0].shard if cells else ""
        self._worst_last = sorted(cells, key=_badness)
        self._nodes = _ordered_nodes(cells, down)
        rank = {node: number for number, node in enumerate(self._nodes)}
        senders = {(cell.sender_node, cell.sender_build) for cell in cells}
        senders |= {(node, "") for node in set(down) - {node for node, _ in senders}}
        self._senders = sorted(senders, key=lambda sender: (rank[sender[0]], sender))
        receivers = {(cell.receiver_region, cell.receiver_node) for cell in cells}
        self._receivers = sorted(receivers, key=lambda one: (one[0] != home, one[0], rank[one[1]]))

    def matrix(self, rows_max: int, columns_max: int) -> Matrix[C]:
        row_of, column_of = self._rows(rows_max), self._columns(columns_max)
        worst = {}
        for cell in self._worst_last:
            row = row_of[cell.sender_node, cell.sender_build]
            worst[row, column_of[cell.receiver_region, cell.receiver_node]] = cell
        rows, columns = dict.fromkeys(row_of.values()), dict.fromkeys(column_of.values())
        short = short_names(self._nodes)
        regions = len({region for region, _ in self._receivers})
        note = ""
        if len(columns) < len(column_of) and regions > 1:
            note = f"Each cell: the worst of {regions} regions."
        elif len(columns) < len(column_of) or len(rows) < len(row_of):
            note = "Others: the worst of them."
        return Matrix(
            shard=self._shard,
            regions=list(Counter(region for region, _ in columns).items()),
            columns=[self._heading(short.get(node, node)) for _, node in columns],
            rows=[
                MatrixRow(
                    self._heading(node),
                    "" if build == UNKNOWN else build,
                    [worst.get(((node, build), column)) for column in columns],
                )
                for node, build in rows
            ],
            full_columns=[self._heading(node) for _, node in columns],
            short_nodes=fitted_names(self._nodes, NODE_WIDTH),
            short_builds=fitted_names({build for _, build in self._senders} - {"", UNKNOWN}, BUILD_WIDTH),
            note=note,
        )

    def _heading(self, node: str) -> str:
        return "the chat" if self._nodes == [UNKNOWN] else node

    def _rows(self, rows_max: int) -> dict[tuple[str, str], tuple[str, str]]:
        """Map each node and build to those of its row, in the order of the rows."""
        rows = {sender: sender for sender in self._senders}
        if len(rows) > rows_max:
            others = self._senders[rows_max - 1 :]
            builds = {build for _, build in others}
            build = builds.pop() if len(builds) == 1 else ""
            rows |= dict.fromkeys(others, (f"{len(others)} others", build))
        return rows

    def _columns(self, columns_max: int) -> dict[tuple[str, str], tuple[str, str]]:
        """Map each region and node to those of its column. Regions share columns before nodes do."""
        if len(self._receivers) <= columns_max:
            return {receiver: receiver for receiver in self._receivers}
        regions = defaultdict[str, list[str]](list)
        for region, node in self._receivers:
            regions[node].append(region)
        headings = {node: node for node in self._nodes if node in regions}
        if len(headings) > columns_max:
            others = list(headings)[columns_max - 1 :]
            headings |= dict.fromkeys(others, f"{len(others)} others")
        return {(region, node): ("", headings[node]) for node in headings for region in regions[node]}


def _badness(cell: MatrixCell) -> tuple[int, tuple[int, float, float]]:
    reading = cell.reading
    return BEST_FIRST.index(reading.state), reading.gravity


def _ordered_nodes(cells: Iterable[MatrixCell], down: Collection[str]) -> list[str]:
    """Return all nodes. Of many, first those that are down, then those whose row or column is worst."""
    sent = defaultdict[str, list[RowState]](list)
    received = defaultdict[str, list[RowState]](list)
    for cell in cells:
        state = cell.reading.state
        sent[cell.sender_node].append(state)
        received[cell.receiver_node].append(state)

    def extent(node: str, *wanted: RowState) -> int:
        lines = filter(None, (sent[node], received[node]))
        return ceil(RANKS * max((sum(map(line.count, wanted)) / len(line) for line in lines), default=0))

    def trouble(node: str) -> tuple[bool, int, int]:
        return node in down, extent(node, RowState.FAILING, RowState.SLOW), extent(node, RowState.UNTESTED)

    nodes = sorted({*sent, *received, *down})
    return nodes if len(nodes) <= FEW_NODES else sorted(nodes, key=trouble, reverse=True)
