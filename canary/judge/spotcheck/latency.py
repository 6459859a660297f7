"""Compares the latencies of a spot check with limits such as `--max-p95 300ms`.

The p95 of a shard is the latency that 95% of its deliveries did not exceed (the nearest-rank method).
"""

from collections.abc import Iterable, Mapping, Sequence
from math import ceil
from statistics import median
from typing import NamedTuple

from msgspec import Struct


class LatencyLimit(NamedTuple):
    """The highest latency that the user accepts for a percentile of the deliveries, such as the p95."""

    percentile: int
    limit_s: float

    @property
    def deliveries_min(self) -> int:
        """The number of deliveries that this percentile needs, such as 20 for p95.

        With fewer, it would be the slowest delivery, and a single slow one would exceed the limit.
        """
        return 100 // (100 - self.percentile)


class MeasuredLatency(Struct, frozen=True):
    """A measured latency percentile (p50, p95 or p99) of one shard, and its limit."""

    shard: str
    percentile: int
    latency_ms: float | None
    """None if there were fewer deliveries than `deliveries_min`."""
    limit_ms: float
    deliveries: int
    """The deliveries that were measured. Those of each sender's first heartbeat are left out."""
    deliveries_min: int

    @property
    def is_exceeded(self) -> bool:
        """True if the latency is known and above the limit."""
        return self.latency_ms is not None and self.latency_ms > self.limit_ms


def measure_latencies(
    latencies: Mapping[str, Sequence[float]], limits: Sequence[LatencyLimit]
) -> list[MeasuredLatency]:
    """Compute the percentiles of `limits` for each shard. `latencies` are by shard, in seconds."""
    return [
        MeasuredLatency(
            shard=shard,
            percentile=limit.percentile,
            latency_ms=_percentile_ms(sorted(latencies[shard]), limit),
            limit_ms=round(limit.limit_s * 1000, 3),
            deliveries=len(latencies[shard]),
            deliveries_min=limit.deliveries_min,
        )
        for shard in sorted(latencies)
        for limit in limits
    ]


def _percentile_ms(ordered: Sequence[float], limit: LatencyLimit) -> float | None:
    if len(ordered) < limit.deliveries_min:
        return None
    rank = ceil(limit.percentile * len(ordered) / 100)
    return round(ordered[rank - 1] * 1000, 1)


def median_ms(latencies: Iterable[float | None]) -> float | None:
    """Return the median of the known latencies, which are in seconds. None if none is known."""
    known = [latency_s for latency_s in latencies if latency_s is not None]
    return round(1000 * median(known), 1) if known else None
