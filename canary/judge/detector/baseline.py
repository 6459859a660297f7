"""What the detector has learned about a shard, as records that an agent stores for its next run.

Without them, an agent that starts during a slowdown would learn it as normal.
"""

from typing import Annotated

from msgspec import Meta, Struct

from canary.events import Route
from canary.judge.detector.slow_start import Bucket, Count, SlowStart


class RouteBaseline(Struct, frozen=True, array_like=True):
    """The normal latencies of one route."""

    route: Route
    fast: Count
    """The number of arrivals within the tolerated latency."""
    slow: dict[Bucket, Count]
    """The number of slower arrivals in each bucket."""
    fast_mean_s: Annotated[float, Meta(ge=0, le=86_400)] = 0.0
    """The mean latency of the fast ones."""
    start: SlowStart | None = None


class ShardBaseline(Struct, frozen=True):
    """The normal latencies and the normal loss of one shard."""

    tolerated_latency_s: Annotated[float, Meta(ge=0, le=86_400)]
    """The setting with which the latencies were counted."""
    routes: list[RouteBaseline]
    settled: Count
    missed: Count
    """Of `settled` deliveries, this many failed."""
    slow_s: float | None = None
    """The median latency of the slowest route, if it is above the tolerated latency."""
    reads: RouteBaseline | None = None
    """The latencies of the reads of all canaries. Its route has no meaning."""


class Baseline(Struct, frozen=True):
    """What is normal on each shard of an agent."""

    shards: dict[str, ShardBaseline] = {}
    urls: dict[str, str] = {}
    """The address of each canary. What was learned at one address does not hold for another."""
