"""Learns how long a heartbeat is normally on its way, which shows how unlikely a silence is."""

from array import array
from bisect import bisect_right
from math import sqrt

BUCKET_FIRST_S = 0.001
BUCKETS = 64
BUCKETS_S = [BUCKET_FIRST_S * 1.2**step for step in range(1, BUCKETS)]
"""Upper bounds of the histogram's buckets: 1 ms to 100 s in steps of 20 %."""

SAMPLES_MAX = 20_000
"""At this number of samples all counts are halved, so a route at 1 Hz forgets old behaviour within some
hours."""

PRIOR_SAMPLES = 5
"""Weight of the histogram of the whole shard, in samples, within the estimate for one route."""


class Silences:
    """A histogram of the delivery times of one route, which shows how long a silence is normal.

    `prior` is the same histogram for the whole shard. It is used while this one has few samples.
    """

    __slots__ = ("_counts", "_prior", "_total")

    def __init__(self, prior: Silences | None) -> None:
        self._prior = prior
        # Not a list, which would spread its numbers over the memory: each arrival is counted here. Two bytes
        # hold SAMPLES_MAX.
        self._counts = array("H", [0] * BUCKETS)
        self._total = 0

    def learn(self, silence_s: float) -> None:
        """Add a delivery that took `silence_s` seconds to this histogram and to `prior`."""
        bucket = bisect_right(BUCKETS_S, silence_s)
        prior = self._prior
        self._counts[bucket] += 1
        self._total += 1
        if self._total >= SAMPLES_MAX:
            self._halve()
        if prior is not None:
            prior._counts[bucket] += 1
            prior._total += 1
            if prior._total >= SAMPLES_MAX:
                prior._halve()

    def _halve(self) -> None:
        # Rounded up, so that the tail stays.
        self._counts = array("H", [(count + 1) // 2 for count in self._counts])
        self._total = sum(self._counts)

    def survival(self, age_s: float) -> float:
        """Return an upper bound on the chance that a healthy delivery takes more than `age_s` seconds.

        The estimate from the samples gets two safety margins: a factor of 1.3 in time, and one of 1.2 in
        probability. Long silences matter most and have the fewest samples, so there is a lower limit too.
        """
        if age_s <= 0:
            return 1.0
        from_samples = 1.2 * self._share_above(bisect_right(BUCKETS_S, age_s / 1.3))
        heavy_tail = 1e-4 / (age_s * sqrt(age_s))  # one in 10,000 at 1 s, one in 80,000 at 4 s
        return min(max(from_samples, heavy_tail), 1.0)

    def _share_above(self, bucket: int) -> float:
        above = sum(self._counts[bucket:])
        if self._prior is None:
            return (above + 1) / (self._total + 1)
        return (above + PRIOR_SAMPLES * self._prior._share_above(bucket)) / (self._total + PRIOR_SAMPLES)
