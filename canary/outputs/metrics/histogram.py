"""A histogram with exponential buckets, from which Prometheus's classic and native forms follow exactly."""

from collections import Counter
from dataclasses import dataclass, field
from functools import cache
from math import ceil, log2
from typing import NamedTuple

SCALE = 3
BUCKETS_PER_DOUBLING = 2**SCALE
"""A bucket is 9 % wide, so a quantile is exact to 4.5 %.

Powers of two are bounds of buckets, so a classic histogram with these bounds can be computed exactly.
"""

BOUNDS_LOG2 = range(-10, 5)
"""The usual bounds of the classic form, as powers of two: 1 ms to 16 s."""

SMALLEST = 2.0**-20
"""Seconds. Anything shorter than this microsecond counts as zero."""


class Exemplar(NamedTuple):
    """One value of a histogram, with the id of the trace that explains it, and its Unix time."""

    value: float
    trace_id: str
    wall: float
    span_id: str = ""
    """A span of the trace: the one for sending the heartbeat."""


_shared_number = cache(int)
"""Returns the same object for equal numbers.

Most indexes of buckets are negative, and Python would create each one again.
"""


@dataclass(slots=True)
class Histogram:
    """A histogram with exponential buckets.

    `buckets[i]` counts the values above 2^(i/8) and up to 2^((i+1)/8).
    """

    buckets: Counter[int] = field(default_factory=Counter)
    zeros: int = 0
    total: float = 0.0
    least: float = 0.0
    most: float = 0.0
    exemplars: dict[int, Exemplar] = field(default_factory=dict)
    """The latest exemplar with a value above 2^(i-1) and up to 2^i, by i."""
    waiting: list[float] = field(default_factory=list, repr=False, compare=False)
    """Values that are not counted yet; see `count_waiting`."""
    bounds_log2: range = BOUNDS_LOG2

    @property
    def count(self) -> int:
        return self.zeros + self.buckets.total()

    def count_waiting(self) -> None:
        """Count all values in `waiting`."""
        if not self.waiting:
            return
        values, self.waiting = self.waiting, []
        counted = [value for value in values if value > SMALLEST]
        is_first = not (self.zeros or self.buckets)
        self.zeros += len(values) - len(counted)
        least = min(counted) if len(counted) == len(values) else 0.0
        if is_first or least < self.least:
            self.least = least
        self.most = max([self.most, *counted])
        self.total = sum(counted, self.total)
        indexes = Counter([ceil(log2(value) * BUCKETS_PER_DOUBLING) - 1 for value in counted])
        for index, count in indexes.items():
            self.buckets[_shared_number(index)] += count

    def observe(self, value: float) -> None:
        self.waiting.append(value)
        self.count_waiting()

    def add_exemplar(self, exemplar: Exemplar) -> None:
        """Add an exemplar for a value that `observe` has already counted.

        The histogram keeps only the latest exemplar for each doubling, such as 1 to 2 s or 2 to 4 s.
        """
        doubling = ceil(log2(max(exemplar.value, SMALLEST)))
        known = self.exemplars.get(doubling)
        if known is None or known.wall <= exemplar.wall:
            self.exemplars[doubling] = exemplar
