"""Keeps the latest latencies of a route, and which of them the judge has found slow."""

from array import array
from statistics import median

KEPT = 12
"""The least number of latencies that are kept."""


class RouteLatencies:
    """The latencies of one route, in seconds."""

    __slots__ = ("_kept", "_slow_places", "usual_s")

    def __init__(self) -> None:
        self._kept = array("f")
        self._slow_places: tuple[int, ...] = ()
        """Indexes into `_kept`."""
        self.usual_s: float | None = None
        """The median before the latest slowdown. None if the route was slow from its first arrival."""

    def add(self, latency_s: float) -> None:
        kept = self._kept
        kept.append(latency_s)
        if len(kept) == 2 * KEPT:
            del kept[:KEPT]
            self._slow_places = tuple([place - KEPT for place in self._slow_places if place >= KEPT])

    def mark_slow(self, latency_s: float) -> None:
        """Mark the arrival with this latency. It need not be the latest, as several can arrive together."""
        kept = self._kept
        unmarked = [place for place in reversed(range(len(kept))) if place not in self._slow_places]
        if not unmarked:
            return
        place = min(unmarked, key=lambda place: abs(kept[place] - latency_s))
        if place and not self._slow_places:
            self.usual_s = median(kept[:place])
        self._slow_places += (place,)

    def latest(self, count: int) -> list[float]:
        return self._kept[-count:].tolist() if count else []

    def slow(self, count: int) -> list[float]:
        """Return the slow ones among the latest `count`."""
        return [self._kept[place] for place in self._slow_places if place >= len(self._kept) - count]
