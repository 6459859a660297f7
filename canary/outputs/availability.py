"""The availability of the last seconds and of a whole run, and the words for it.

`canary/judge/availability/` defines it.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from math import floor, inf

from msgspec.structs import replace

from canary.events import Availability, Counted, Incident, Measured
from canary.functions import TEXT
from canary.judge.availability import by_shard
from canary.outputs.text import percent

RECENT_S = 10.0
"""Seconds over which the live screen and the live page measure the availability."""

FAILED_MAX = 0.05
"""A shard on which a larger share of the deliveries fails is not shown as healthy, even before its alarm is
certain.
"""

UNWATCHED_MAX = 0.25
"""The same for the share that is not watched. One short stall of the agent stays below it."""


class _RecentCounts:
    """The recent counts of the shards that have one period."""

    def __init__(self, period_s: float, shortest_s: float) -> None:
        self._period_s = period_s
        self.length_s = max(shortest_s, 2 * period_s)
        self.final = deque[Counted]()
        self.newest_at = -inf
        """The latest due time that was counted."""

    def stale_at(self, periods: float) -> float:
        return self.newest_at - periods * self._period_s

    @property
    def since_at(self) -> float:
        """The earliest recent due time. It is between two rounds, so rounding cannot change their number."""
        return self.newest_at - self.length_s + self._period_s / 2


class RunningAvailability:
    """Adds up the `Measured` events of a running agent.

    Counts are recent for `window_s` seconds, or two periods if that is longer.
    """

    def __init__(self, window_s: float = RECENT_S) -> None:
        self.window_s = self._shortest_s = window_s
        self.is_blind = False
        """While this is set, all recent deliveries count as not watched."""
        self.provisional: tuple[Counted, ...] = ()
        self._windows: dict[float, _RecentCounts] = {}
        """By period."""
        self._sums: dict[str, Availability] = {}
        """The final counts of the whole run, by shard."""
        self._judged_at: dict[str, float] = {}
        """By shard, when the latest heartbeat was due that has counted for or against it."""
        self._last = Measured(-inf, 0.0, (), ())
        self._shorter_periods_s: dict[str, float] = {}

    def observe(self, event: Measured) -> None:
        self._last, self.provisional = event, event.provisional
        self._shorter_periods_s = dict(event.shorter_periods_s)
        self.window_s = max(self.window_s, 2 * event.period_s)
        self._sums = by_shard(event.final, self._sums)
        for counted in (*event.final, *event.provisional):
            window = self._window(counted.group.shard)
            window.newest_at = max(window.newest_at, counted.due_at)
            if counted.deliveries.due:
                shard = counted.group.shard
                self._judged_at[shard] = max(self._judged_at.get(shard, -inf), counted.due_at)
        for counted in event.final:
            self._window(counted.group.shard).final.append(counted)
        for window in self._windows.values():
            while window.final and window.final[0].due_at < window.since_at:
                window.final.popleft()

    def _window(self, shard: str) -> _RecentCounts:
        period_s = self._shorter_periods_s.get(shard, self._last.period_s)
        if period_s not in self._windows:
            self._windows[period_s] = _RecentCounts(period_s, self._shortest_s)
        return self._windows[period_s]

    def stale_at(self, shard: str, periods: float = 1.0) -> float:
        """Return the time since which each working route has had a result, if it has one in `periods`."""
        return self._window(shard).stale_at(periods)

    def recent(self, now: float) -> list[Counted]:
        """Return the counts of the last `window_s` seconds in which all deliveries arrived or are overdue.

        There are none if nothing was counted for as long before the time `now`.
        """
        final = [counted for window in self._windows.values() for counted in window.final]
        recent = [counted for counted in (*final, *self.provisional) if self._is_recent(counted, now)]
        return list(map(_as_unwatched, recent)) if self.is_blind else recent

    def _is_recent(self, counted: Counted, now: float) -> bool:
        window = self._window(counted.group.shard)
        return counted.due_at >= window.since_at and now <= self._last.at + window.length_s

    def no_longer_watched(self, for_s: float) -> list[str]:
        """Return the shards that had results, and then none for `for_s` seconds and two periods."""
        since_at = self._last.at - for_s - 2 * self._last.period_s
        return [shard for shard, at in self._judged_at.items() if at < since_at]

    def whole_run(self) -> dict[str, Availability]:
        """Return the availability of each shard since the first event."""
        return by_shard(self.provisional, self._sums)


def _as_unwatched(counted: Counted) -> Counted:
    deliveries = counted.deliveries
    return replace(counted, deliveries=Availability(unwatched=deliveries.due + deliveries.unwatched))


class WatchedShards:
    """The shards on which nearly all heartbeats of some region were watched.

    One region is enough, so that an agent that sends keeps its result while another one is silent.
    """

    def __init__(self, counts: Iterable[Counted] = ()) -> None:
        self._sums = defaultdict[str, defaultdict[str, Availability]](lambda: defaultdict(Availability))
        """By shard and sending region."""
        self.add(counts)

    def add(self, counts: Iterable[Counted]) -> None:
        for counted in counts:
            self._sums[counted.group.shard][counted.group.sender_region] += counted.deliveries

    def __contains__(self, shard: str) -> bool:
        return any(sent.due and sent.unwatched_share <= UNWATCHED_MAX for sent in self._sums[shard].values())


def states_share(incidents: Iterable[Incident]) -> bool:
    """Return True if an alert states how much text fails now. Screens then leave out the availability.

    That of the last seconds is a small sample of the same failure, and would contradict the alert.
    """
    return any(
        incident.is_failing and incident.function == TEXT and not incident.node_ticket
        for incident in incidents
    )


def share_text(share: float | None) -> str:
    """Return an availability in per cent, with decimals above 99 %: `83%`, `99.95%`.

    None becomes `unknown`.
    """
    if share is None:
        return "unknown"
    if 0.99 < share < 1:
        return f"{floor(share * 1e5) / 1e3:g}%"  # rounded down, so that a failure never looks like 100%
    return percent(share)


def unwatched_text(availability: Availability) -> str:
    """Return a clause to append, such as `; 12% not watched`, or an empty text if all were watched."""
    return f"; {percent(availability.unwatched_share)} not watched" if availability.unwatched else ""


def whole_numbers(availability: Availability) -> tuple[int, int]:
    """Return how many deliveries failed and how many were due, rounded.

    A fraction of a failure counts as one.
    """
    failed = max(round(availability.failed), 1) if availability.failed > 0 else 0
    return failed, max(round(availability.due), failed)


def availability_text(availability: Availability, share: float | None = None) -> str:
    """Return a text such as `availability 75%: 3 of 4 deliveries in time; 12% not watched`.

    `share` is the availability weighted by time, if that is known.
    """
    if not availability.due:
        return "availability unknown: no delivery was measured"
    failed, due = whole_numbers(availability)
    deliveries = f"{due - failed:,} of {due:,} deliveries in time"
    figure = share_text(availability.share)
    if share is not None and share_text(share) != figure:
        figure = f"{share_text(share)}, weighted by time"
    return f"availability {figure}: {deliveries}{unwatched_text(availability)}"
