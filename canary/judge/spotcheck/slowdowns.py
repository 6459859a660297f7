"""Finds the slow paths of a spot check. It has no usual latency, so it compares the paths with each other.

A *path* is a cell of the table of deliveries: a sending node, and a receiving node in one region. This module
decides only which deliveries count as slow. `place/evident.py` names their node.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import median, median_high, median_low
from typing import NamedTuple

from canary.events import Settled, Verdict
from canary.judge.place.evident import shared_node
from canary.judge.spotcheck.matrix import MatrixPlace, place_of

FAR_SLOWER = 3.0
"""A path stands out if it takes more than this multiple of the other paths' latency."""


class Slowdown(NamedTuple):
    """The slow paths of one shard."""

    shard: str
    places: frozenset[MatrixPlace]
    bound_s: float
    """The latency that they exceed."""
    latency_s: float
    """The median of their deliveries that exceed it."""
    others_s: float | None
    """The median of the other paths. None if all paths are slow."""

    @property
    def node(self) -> str:
        """The only node that is on all slow paths. Empty if there is none."""
        return shared_node(Counter((place.sender_node, place.receiver_node) for place in self.places))

    def includes(self, settled: Settled) -> bool:
        return place_of(settled) in self.places and (settled.latency_s or 0.0) > self.bound_s


def find_slowdowns(deliveries: Iterable[Settled], tolerated_s: float) -> list[Slowdown]:
    """Return the shards with paths that stand out, or on which all paths exceed `tolerated_s`.

    As for an agent, a latency up to `tolerated_s` is never slow.
    """
    shards = defaultdict[str, dict[MatrixPlace, list[float]]](dict)
    for settled in deliveries:
        if settled.verdict is Verdict.DELIVERED and settled.latency_s is not None:
            shards[settled.labels.shard].setdefault(place_of(settled), []).append(settled.latency_s)
    found = (_slowdown(shard, shards[shard], tolerated_s) for shard in sorted(shards))
    return [slowdown for slowdown in found if slowdown]


def _slowdown(
    shard: str, paths: Mapping[MatrixPlace, Sequence[float]], tolerated_s: float
) -> Slowdown | None:
    """Return the paths that stand out, or else all paths if all are slow. None if neither is so.

    For example, with `tolerated_s` 0.5 and the seconds of two heartbeats on each of three paths:

        0.02 0.02   0.6 0.9   0.02 0.02   the second path stands out
        0.1  0.8    0.6 0.9   0.3  0.4    none: the second's median, 0.75, is not 3 times the others' 0.35
        0.2  1.6    1.2 1.8   0.4  1.4    no path stands out, and all are slow
    """
    # Of two heartbeats the faster one counts, because the first may meet a cold cache.
    typical_s = {place: median_low(latencies) for place, latencies in paths.items()}
    bound_s = max(tolerated_s, FAR_SLOWER * min(typical_s.values()))
    slow_places = frozenset(place for place in paths if typical_s[place] > bound_s)
    if slow_places:
        others_s = median(_latencies_on(paths, paths.keys() - slow_places))
        slow_s = _median_above(bound_s, _latencies_on(paths, slow_places))
        if slow_s > FAR_SLOWER * others_s:  # else latencies vary on all paths, and chance has chosen these
            return Slowdown(shard, slow_places, bound_s, slow_s, others_s)
    # The whole shard is slow if more than half of its deliveries are, and at least half on each path.
    latencies = _latencies_on(paths, paths.keys())
    is_each_path_slow = all(median_high(on_path) > tolerated_s for on_path in paths.values())
    if is_each_path_slow and median_low(latencies) > tolerated_s:
        return Slowdown(shard, frozenset(paths), tolerated_s, _median_above(tolerated_s, latencies), None)
    return None


def _latencies_on(paths: Mapping[MatrixPlace, Sequence[float]], places: Iterable[MatrixPlace]) -> list[float]:
    return [latency_s for place in places for latency_s in paths[place]]


def _median_above(bound_s: float, latencies: Iterable[float]) -> float:
    return median(latency_s for latency_s in latencies if latency_s > bound_s)
