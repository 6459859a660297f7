"""Counts the latencies of one route, and returns their median and their quantiles."""

from collections import Counter
from collections.abc import Mapping
from math import exp, log, sqrt

from canary.judge.detector.silences import BUCKET_FIRST_S

FINE_LOG = log(1.005)
"""Width of a latency bucket, as a logarithm: 0.5 %.

A learned quantile is too high by up to this width, which delays an alarm by four times as much.
"""


class RouteHistogram:
    """A latency up to `floor_s` is *fast*. Of those, only the number and the mean are kept."""

    __slots__ = ("fast", "fast_mean_s", "floor_s", "slow", "total")

    def __init__(self, floor_s: float) -> None:
        self.floor_s = floor_s
        self.fast = 0
        self.fast_mean_s = 0.0
        self.slow: dict[int, int] = {}
        """The number of all other latencies, by bucket."""
        self.total = 0

    def add_slow(self, latency_s: float) -> None:
        bucket = int(log(max(latency_s, BUCKET_FIRST_S)) // FINE_LOG)
        self.slow[bucket] = self.slow.get(bucket, 0) + 1
        self.total += 1

    def remove_slow(self, counts: Mapping[int, int]) -> None:
        self.slow = dict(Counter(self.slow) - Counter(counts))
        self.total = self.fast + sum(self.slow.values())

    def halve(self) -> None:
        self.fast //= 2
        self.slow = {bucket: (count + 1) // 2 for bucket, count in self.slow.items()}
        self.total = self.fast + sum(self.slow.values())

    def slowest_s(self, ignored: float) -> float:
        """Return the highest latency apart from the `ignored` highest, or 0 if it is fast."""
        above = 0
        for bucket in sorted(self.slow, reverse=True):
            above += self.slow[bucket]
            if above > ignored:
                return exp((bucket + 1) * FINE_LOG)
        return 0.0

    def median_s(self) -> float:
        """Return the median. If it is fast, return the mean of the fast latencies."""
        return self.slowest_s(ignored=self.total / 2) or self.fast_mean_s

    def bound_s(self, share: float) -> float:
        """Return the latency that a healthy route exceeds for at most this share of its heartbeats.

        The samples may be too fast by chance. So fewer of them than that share lie above the result: half as
        many, or two standard errors fewer, whichever leaves fewer. For example, 2 % of 1000 samples are 20.
        Half is 10, and two standard errors fewer is 12, so 10 lie above. Of 200 samples, only 1 does.
        """
        half_the_share = share * self.total / 2
        two_standard_errors_less = (sqrt(share * self.total) - 1) ** 2
        return self.slowest_s(ignored=min(half_the_share, two_standard_errors_less))
