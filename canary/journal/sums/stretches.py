"""Operations on sets of times.

Each set is a list of stretches that are in order and do not overlap, as `united` returns it.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from math import inf
from operator import itemgetter

from canary.journal.sums.sum import Stretch, joined

ALWAYS: Stretch = (-inf, inf)


def united(stretches: Iterable[Stretch]) -> list[Stretch]:
    """Return the times that are in any of the stretches."""
    return joined([(first, last) for first, last in stretches if first < last], gap_max_s=0.0)


def between(times: Sequence[Stretch], begin_wall: float, end_wall: float) -> Iterator[Stretch]:
    """Yield the parts of `times` between two Unix times."""
    for index in range(bisect_right(times, begin_wall, key=itemgetter(1)), len(times)):
        first, last = times[index]
        first, last = max(first, begin_wall), min(last, end_wall)
        if first >= last:
            return
        yield first, last


def common(times: Sequence[Stretch], others: Sequence[Stretch]) -> list[Stretch]:
    """Return the times that are in both sets."""
    return [part for first, last in times for part in between(others, first, last)]


def without(times: Sequence[Stretch], others: Sequence[Stretch]) -> list[Stretch]:
    """Return the `times` that are not in `others`."""
    borders = [-inf, *(wall for stretch in others for wall in stretch), inf]
    outside = united(zip(borders[::2], borders[1::2], strict=True))
    return common(times, outside)
