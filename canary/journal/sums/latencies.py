"""A histogram of latencies whose buckets grow by a constant ratio.

Two histograms can be added, which quantiles cannot.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import exp, floor, log

from msgspec import Struct

LATENCY_STEP = 1.05
"""The ratio between neighbouring buckets: latencies are kept to within 5 %. It is part of the file format."""

LATENCY_MIN_S = 1e-5
"""A shorter latency counts as this one.

Between two machines it can be zero or negative, which has no logarithm.
"""


def latency_bucket(latency_s: float) -> int:
    """Return the bucket of a latency.

    Bucket n begins at LATENCY_STEP ** n seconds, so it is negative below one second.
    """
    return floor(log(max(latency_s, LATENCY_MIN_S)) / log(LATENCY_STEP))


class LatencyQuantiles(Struct, frozen=True):
    """A number of deliveries, and the median, 95th and 99th percentile of their latencies.

    These are in seconds, counted from the due time.
    """

    count: int
    p50: float
    p95: float
    p99: float


@dataclass(slots=True)
class LatencyHistogram:
    """A histogram of latencies. Each bucket is 5 % wider than the one before."""

    counts: Counter[int] = field(default_factory=Counter)

    def put(self, latency_s: float, times: int = 1) -> None:
        """Count a latency `times` times. A negative number removes it again."""
        self.counts[latency_bucket(latency_s)] += times

    def add(self, buckets: Mapping[int, int], times: int = 1) -> None:
        """Add a histogram such as `Sum.latency`, `times` times."""
        counts, count_of = self.counts, self.counts.get
        for bucket, number in buckets.items():
            counts[bucket] = count_of(bucket, 0) + times * number

    def summary(self) -> LatencyQuantiles | None:
        """Return the number of latencies with their 50th, 95th and 99th percentiles, or None without any."""
        count = self.counts.total()
        if not count:
            return None
        return LatencyQuantiles(count, self.quantile(0.5), self.quantile(0.95), self.quantile(0.99))

    def quantile(self, share: float) -> float:
        """Return the latency in seconds within which this share of the deliveries arrived.

        It is the middle of a bucket. Raises ValueError if the histogram is empty.
        """
        rank = share * self.counts.total()
        counted = 0
        for bucket, count in sorted(self.counts.items()):
            counted += count
            if counted >= rank:
                return exp((bucket + 0.5) * log(LATENCY_STEP))
        raise ValueError("an empty histogram has no quantile")
