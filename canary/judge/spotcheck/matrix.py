"""The table of deliveries of a spot check: one cell for each pair of sending and receiving node."""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import NamedTuple

from msgspec import Struct

from canary.events import Canary, CanaryName, Kind, Outcome, Settled, Verdict
from canary.judge.spotcheck.latency import median_ms

AMBIGUOUS = frozenset({Kind.UNACKED, Kind.DETACHED, Kind.UNCONNECTABLE, Kind.UNREADABLE})
"""Kinds of failure that a fault of this machine's own network can cause as well.

They count against the shard only if that network has worked in the check (`SpotCheckResult.has_network`).
"""


class SilentNode(Struct, frozen=True):
    """A node to which no canary could connect, by its name in the configuration."""

    shard: str
    node: str


def silent_nodes(canaries: Iterable[Canary], troubles: Container[CanaryName]) -> list[SilentNode]:
    """Return the configured nodes on which all canaries are in `troubles`, and so have no session."""
    nodes = {canary.name: SilentNode(canary.shard, canary.node) for canary in canaries if canary.node}
    reached = {node for name, node in nodes.items() if name not in troubles}
    return [node for node in dict.fromkeys(nodes.values()) if node not in reached]


class MatrixPlace(NamedTuple):
    """The position of a cell: its row is the accepting node, its column the receivers' region and node."""

    shard: str
    sender_node: str
    receiver_region: str
    receiver_node: str


class SpotCheckCell(Struct, frozen=True):
    """The verdicts and the median latency from one node to the receivers of one region on one node."""

    shard: str
    sender_node: str
    receiver_region: str
    receiver_node: str
    heartbeats: int
    delivered: int
    verdicts: dict[str, int]
    flags: dict[str, int]
    latency_ms: float | None
    """Median of the delivered heartbeats, from the intended send time. None if none was delivered."""
    is_slow: bool = False

    @property
    def place(self) -> MatrixPlace:
        return MatrixPlace(self.shard, self.sender_node, self.receiver_region, self.receiver_node)

    @property
    def failures(self) -> dict[str, int]:
        """The number of failed deliveries by fault, such as `{"late": 2, "lost": 1}`."""
        verdicts = {name: count for name, count in self.verdicts.items() if name != Verdict.DELIVERED.value}
        return verdicts | self.flags

    @property
    def is_failing(self) -> bool:
        """True if a delivery has a failure that only the shard can cause, unlike the `AMBIGUOUS` ones."""
        return any(kind.value in self.failures for kind in Kind if kind not in AMBIGUOUS)


def place_of(settled: Settled | Outcome) -> MatrixPlace:
    """Return the cell of the table of deliveries in which this delivery is counted."""
    labels = settled.labels
    return MatrixPlace(labels.shard, labels.sender.node, labels.receiver.region, labels.receiver.node)


def cell_of(place: MatrixPlace, group: Sequence[Settled]) -> SpotCheckCell:
    """Return the cell for the deliveries in `group`, which is empty before any heartbeat is judged."""
    verdicts = [settled.verdict for settled in group]
    flags = Counter[str]()
    for settled in group:
        flags.update(flag.value for flag in settled.flags)
    return SpotCheckCell(
        **place._asdict(),
        heartbeats=len(group),
        delivered=verdicts.count(Verdict.DELIVERED),
        verdicts={verdict.value: verdicts.count(verdict) for verdict in Verdict if verdict in verdicts},
        flags=dict(sorted(flags.items())),
        latency_ms=median_ms(settled.latency_s for settled in group if settled.verdict is Verdict.DELIVERED),
    )
