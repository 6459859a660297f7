"""Learns the normal latency of a route while its shard is healthy, and decides which arrivals exceed it.

A latency up to the *floor*, the configured `tolerated_latency`, is always normal. So what is learned only
makes the detector more patient. Above the floor, the *bounds* depend on how many arrivals were learned:

    below `JUDGE_FROM`   there are none
    below `LEARN_FROM`   the route is *young*. Both are the *rough bound*: `ROUGH_MARGIN` times the slowest
                         arrival, apart from outliers
    from `LEARN_FROM`    `q95` and `q99`, the 95 % and the 99 % quantile

An *unusual* arrival is *held back*: learned only when a normal one follows. Otherwise a slowdown would raise
the bounds before it has paged. An arrival is unusual above q95. On a young route, it is unusual above both
that slowest arrival and `ROUGH_MARGIN` times the median.

For example, a young route has a median of 0.6 s, and its slowest arrival took 1.5 s. An arrival is then held
back above 1.5 s, and exceeds the rough bound above 3 s.
"""

from math import inf

from msgspec.structs import replace

from canary.events import Route
from canary.judge.detector.baseline import RouteBaseline
from canary.judge.detector.histogram import RouteHistogram
from canary.judge.detector.slow_start import SlowStart

EXCEEDED = (0.10, 0.02)
"""Share of arrivals with which a healthy route may exceed its learned q95 and q99.

Twice the nominal 5 % and 1 %, because a sample has errors and normal latency drifts.
"""
JUDGE_FROM = 3
LEARN_FROM = 200
"""The fewest arrivals that show the q95 of a route at all."""
LEARN_EVERY = 100
"""Fewest new arrivals before the quantiles are computed again; a tenth of all arrivals if that is more.

Between two computations, a latency that has just grown is not learned as normal.
"""
LATENCIES_MAX = 40_000
"""At this number of arrivals all counts are halved."""
HELD_MAX = 100
"""At most this many arrivals are held back. If so many have raised no alarm, they are learned as normal."""

# For a young route only.
ROUGH_MARGIN = 2.0
OUTLIER_FROM, OUTLIER_EVERY = 5, 20
"""From `OUTLIER_FROM` arrivals on, the rough bound ignores the slowest, and one more per `OUTLIER_EVERY`.

The first heartbeat often waits for a cold cache, and later ones for a deploy."""
HELD_FROM, HELD_SHARE = 40, 0.25
"""From `HELD_FROM` arrivals on, unusual ones are held back for `HELD_SHARE` times as many further ones.

Otherwise a slowdown that spares some messages would raise the rough bound long before an alarm. With fewer
arrivals, it is not yet known whether such slow messages are normal on the route.
"""
SLOWDOWN_FROM = 10
"""So many arrivals that are held back are a slowdown. Each further unusual one then exceeds both bounds."""
MEDIAN_FROM = 10
"""Arrivals on a route before its median is stated."""


class Latencies(RouteHistogram):
    """The histogram of one route, with the bounds that follow from it.

    For each arrival, call `exceeded` first, and then `learn` if the shard is healthy.
    """

    __slots__ = ("_bounds_s", "_held_s", "_held_until_total", "_slow_start", "_unusual_s", "_update_at_total")

    def __init__(self, floor_s: float) -> None:
        super().__init__(floor_s)
        self._bounds_s: tuple[float, float] | None = None
        self._unusual_s = inf
        """A latency above this is unusual."""
        self._update_at_total = JUDGE_FROM
        """When `total` reaches this, the bounds are computed again."""
        self._held_s: tuple[float, ...] = ()
        """The latencies that are held back. They are not in the histogram."""
        self._held_until_total = 0
        """Until `total` reaches this, they stay held back even after a normal arrival."""
        self._slow_start: SlowStart | None = None
        """Set if the first arrivals were slow, until they are forgotten."""

    # --- judging

    def exceeded(self, latency_s: float) -> tuple[bool, bool]:
        """Return whether a latency is above q95, and whether it is above q99. Both False without bounds."""
        if self._bounds_s is None or latency_s <= self.floor_s:
            return False, False
        q95, q99 = self._bounds_s
        if self.total < LEARN_FROM and len(self._held_s) >= SLOWDOWN_FROM:
            q95 = q99 = self._unusual_s
        return latency_s > q95, latency_s > q99

    def usual_up_to_s(self, is_failing: bool) -> float:
        """Return the latency above which an arrival is reported as slow. It can be below the floor."""
        if self._bounds_s is None:
            return 0.0 if is_failing else inf
        if self.total < LEARN_FROM:
            # The rough bound alone would be too high here, because it rises with the first slow arrivals.
            return min(ROUGH_MARGIN * self.median_s(), self._bounds_s[0])
        q95, q99 = self._bounds_s
        return q95 if is_failing else q99  # arrivals above q95 can have raised the shard's alarm

    def slow_median_s(self) -> float | None:
        """Return the median if it is known and above the floor."""
        median_s = self.slowest_s(ignored=self.total / 2)
        return median_s if self.total >= MEDIAN_FROM and median_s > self.floor_s else None

    # --- learning

    def learn(self, latency_s: float, at: float = 0.0, fast_in_shard: int = 0) -> None:
        """Count an arrival, or hold it back if it is unusual. `at` serves only `SlowStart`.

        `fast_in_shard` is the most heartbeats in a row, of all senders, that the shard has delivered within
        the floor. They show sooner than the route's own that slow arrivals are not normal.
        """
        if self._slow_start is not None:
            self._slow_start.note(latency_s, at, self.slow)
            if self._slow_start.is_outweighed(self.total):
                self._forget_slow_start(self._slow_start)
        if latency_s <= self.floor_s:  # nearly every delivery, so it is counted without a call
            self.fast += 1
            self.fast_mean_s += (latency_s - self.fast_mean_s) / self.fast
            self.total += 1
        elif latency_s > self._unusual_s and len(self._held_s) < HELD_MAX:
            self._hold_back(latency_s, max(self.total, min(fast_in_shard, LEARN_FROM)))
            return
        else:
            self.add_slow(latency_s)
        if self._held_s and (self.total >= self._held_until_total or len(self._held_s) >= HELD_MAX):
            self._learn_held()
        if self.total >= self._update_at_total:
            self._update_bounds()
            if self.total <= MEDIAN_FROM and self._slow_start is None:
                self._detect_slow_start(at)

    def _hold_back(self, latency_s: float, known: int) -> None:
        is_first = not self._held_s
        if is_first and known >= HELD_FROM and self.total < LEARN_FROM and self._is_steady():
            self._held_until_total = self.total + int(HELD_SHARE * known)
        self._held_s += (latency_s,)

    def _is_steady(self) -> bool:
        """Return True if at most 2 % of the counted arrivals were unusual.

        Any other route must learn its slow arrivals without a longer wait, or they raise a false alarm.
        """
        return self.slowest_s(ignored=EXCEEDED[1] * self.total) <= self._unusual_s

    def _learn_held(self) -> None:
        for latency_s in self._held_s:
            self.add_slow(latency_s)
        self._held_s = ()

    def discard_held(self) -> None:
        """Discard the arrivals that are held back, because they were the beginning of a failure."""
        self._held_s = ()

    def _detect_slow_start(self, at: float) -> None:
        median_s = self.median_s()
        if median_s > self.floor_s:
            self._slow_start = SlowStart(faster_s=max(median_s / ROUGH_MARGIN, self.floor_s), slow_at=at)

    def _forget_slow_start(self, start: SlowStart) -> None:
        self.remove_slow(start.counts)
        self._slow_start = None
        self._update_bounds()

    def _update_bounds(self) -> None:
        if self.total < LEARN_FROM:
            self._update_rough_bound()
        else:
            self._update_quantiles()

    def _update_rough_bound(self) -> None:
        outliers = 1 + (self.total - OUTLIER_FROM) // OUTLIER_EVERY  # 0 up to 4 arrivals, 1 up to 24
        slowest_s = max(self.slowest_s(ignored=outliers), self.floor_s)
        rough_s = ROUGH_MARGIN * slowest_s
        self._bounds_s = rough_s, rough_s
        self._unusual_s = min(max(ROUGH_MARGIN * self.median_s(), slowest_s), rough_s)
        self._update_at_total = min(self.total + 1 + self.total // 10, LEARN_FROM)

    def _update_quantiles(self) -> None:
        if self.total >= LATENCIES_MAX:
            self.halve()
        q95, q99 = (self.bound_s(share) for share in EXCEEDED)
        self._bounds_s = q95, q99
        self._unusual_s = q95
        self._update_at_total = self.total + max(LEARN_EVERY, self.total // 10)

    # --- from one run of the agent to the next

    def baseline(self, route: Route) -> RouteBaseline:
        mean_s = max(round(self.fast_mean_s, 4), 0.0)
        start = replace(self._slow_start, slow_at=None) if self._slow_start else None
        return RouteBaseline(route, self.fast, dict(self.slow), mean_s, start)

    def resume(self, baseline: RouteBaseline, floor_s: float) -> None:
        """Continue with what an earlier run has learned, whose floor was `floor_s`."""
        self.slow = dict(baseline.slow)
        self._slow_start = replace(baseline.start) if baseline.start else None
        self.total = sum(self.slow.values())
        if floor_s <= self.floor_s:
            self.fast = baseline.fast
            self.fast_mean_s = baseline.fast_mean_s
            self.total += baseline.fast
        else:
            # It is not known how far below the old floor these arrivals were. A few at that floor are soon
            # outweighed by new ones.
            for _ in range(min(baseline.fast, JUDGE_FROM)):
                self.add_slow(floor_s)
        if self.total >= JUDGE_FROM:
            self._update_bounds()
