"""Decides whether the first arrivals of a route were a slow start, which must not stay its normal latency.

For example, an agent starts during a slowdown and learns 2 s as normal. Then the chat returns to 50 ms. Once
the route has been faster for much longer than it was slow, `Latencies` forgets the slow arrivals.

A start that lasts longer than `START_MAX_S` is never forgotten. It may be the peak of a daily cycle, which
would otherwise raise an alarm on the next day.
"""

from typing import Annotated

from msgspec import Meta, Struct

Count = Annotated[int, Meta(ge=0)]

Bucket = Annotated[int, Meta(ge=-2_000, le=3_000)]
"""The index of a bucket of `RouteHistogram`. These limits are below a millisecond and above a month."""

START_MAX_S = 1800.0
"""A route that is slow for longer has had no slow start. That latency stays normal."""
BETWEEN_RUNS_S = 600.0
"""The pause between two runs counts as this long, because the detector has no dates."""
FASTER_IN_A_ROW = 5
"""So many faster arrivals end a slow start."""
LATER_FACTOR, LATER_MIN = 2.5, 20
"""A slow start is forgotten once the later arrivals are `LATER_FACTOR` times as many as its own, and at least
`LATER_MIN`."""


class SlowStart(Struct):
    """The start of one route whose median latency is above the tolerated one."""

    faster_s: float
    """An arrival up to this latency is clearly faster."""
    lasted_s: float = 0.0
    """How long the route has been slow."""
    slow_at: float | None = None
    """When the last slow arrival came. None if that was in an earlier run."""
    faster: Count = 0
    """The faster arrivals since then."""
    counts: dict[Bucket, Count] = {}
    """Its arrivals in each bucket. Empty until it has ended."""

    def note(self, latency_s: float, at: float, learned: dict[int, int]) -> None:
        """Record an arrival. `learned` is the histogram of the route's slow arrivals before it."""
        has_ended = bool(self.counts)
        if has_ended or self.lasted_s > START_MAX_S:
            return
        if latency_s > self.faster_s:
            self.lasted_s += BETWEEN_RUNS_S if self.slow_at is None else at - self.slow_at
            self.slow_at = at
            self.faster = 0
            return
        self.faster += 1
        if self.faster >= FASTER_IN_A_ROW:
            self.counts = dict(learned)

    def is_outweighed(self, arrivals: int) -> bool:
        """Return True if it can be forgotten on a route that has had so many arrivals in all."""
        in_start = sum(self.counts.values())
        later = arrivals - in_start
        return in_start > 0 and later >= max(LATER_FACTOR * in_start, LATER_MIN)
