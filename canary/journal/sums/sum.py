"""The record `Sum`, and how sums are added.

The records are part of the file format. They are stored as arrays, so new fields go last and need defaults.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct, field

from canary.events import Availability
from canary.functions import TEXT
from canary.journal.clock.history import Stretch as Stretch

_NO_DELIVERIES = Availability()

EXACT, MINUTE, HOUR, DAY = 0, 60, 3600, 86400
"""The widths of sums in seconds.

An exact sum has the deliveries of one due time. Only probes have sums by day.
"""

SILENCE_S = 15.0
"""Seconds without a watched delivery from which a time is not watched. It covers the start of an agent."""


class SumKey(Struct, frozen=True, array_like=True, gc=False, cache_hash=True, order=True):
    """The labels by which deliveries are summed."""

    shard: str
    sender_region: str
    receiver_region: str
    build: str
    """The build that accepted the heartbeats."""
    function: str = TEXT
    planned: bool = False
    """True if the deliveries were due during a maintenance window of the shard."""
    pace: float = 0.0
    """Grows with the deliveries that the plan makes due in a second, so that the sums of different plans can
    be weighed.

    0 if the plan is not known, as in the sums of older versions.
    """


class Down(NamedTuple):
    """A time in which this share of the deliveries failed."""

    begin_wall: float
    end_wall: float
    share: float


class Sum(Struct, array_like=True, gc=False):
    """The deliveries with one key that were due in the `width_s` seconds from the Unix time `begin_wall`."""

    begin_wall: float
    width_s: int
    key: SumKey
    deliveries: Availability = Availability()
    minutes: dict[int, Availability] = field(default_factory=dict)
    """`deliveries` by the Unix time at which each minute begins."""
    watched: list[Stretch] = field(default_factory=list)
    """The times for which watched deliveries stand, each for its period, without a pause of more than
    SILENCE_S. In order.
    """
    verdicts: dict[str, int] = field(default_factory=dict)
    latency: dict[int, int] = field(default_factory=dict)
    """A histogram; see `LatencyHistogram`."""
    details: dict[tuple[str, ...], int] = field(default_factory=dict)
    """Deliveries by pair of nodes, route and feature. `counting.py` lists the keys."""
    heartbeats: dict[tuple[str, ...], int] = field(default_factory=dict)
    """Counts of whole heartbeats.

    The sums of all receiver regions of a heartbeat have them, so they must not be added across regions.
    """
    latency_floors: dict[int, int] = field(default_factory=dict)
    """A histogram of the deliveries that are not in `latency`, because the clocks of two agents were in
    doubt: the least they took.
    """
    extra_latency: dict[int, int] = field(default_factory=dict)
    """The part of `latency` that comes from further heartbeats or probes of a sender within one period."""
    extra_deliveries: Availability = Availability()
    """The same for the `deliveries` of probes. Those of heartbeats already share the weight of one."""
    silent: list[Stretch] = field(default_factory=list)
    """The times in which nothing came from the senders of another agent, although this one worked.

    In order.
    """
    down: list[Down] = field(default_factory=list)
    """The times in which probes failed, in order. They may lie after the due time of the probe."""

    @property
    def regular_deliveries(self) -> Availability:
        """`deliveries` without `extra_deliveries`."""
        every, extra = self.deliveries, self.extra_deliveries
        if extra == _NO_DELIVERIES:
            return every
        return Availability(
            every.arrived - extra.arrived,
            every.failed - extra.failed,
            every.replaced - extra.replaced,
            every.unwatched - extra.unwatched,
        )

    def add(self, other: Sum) -> None:
        """Add the counts of another sum to this one."""
        self.deliveries += other.deliveries
        for minute, deliveries in other.minutes.items():
            if minute in self.minutes:
                self.minutes[minute] += deliveries
            else:
                self.minutes[minute] = deliveries
        self.watched = joined([*self.watched, *other.watched])
        add_counts(self.verdicts, other.verdicts)
        add_counts(self.latency, other.latency)
        add_counts(self.details, other.details)
        add_counts(self.heartbeats, other.heartbeats)
        add_counts(self.latency_floors, other.latency_floors)
        add_counts(self.extra_latency, other.extra_latency)
        self.extra_deliveries += other.extra_deliveries
        if other.silent:
            self.silent = joined([*self.silent, *other.silent])
        if other.down:
            self.down = _averaged([*self.down, *other.down])


def _averaged(down: Iterable[Down]) -> list[Down]:
    """Return the times in order.

    Those that touch become one, with the same seconds down, so that a long failure takes no space.
    """
    result: list[Down] = []
    for part in sorted(down):
        if part.begin_wall >= part.end_wall:
            continue
        if result and part.begin_wall <= result[-1].end_wall:
            before = result.pop()
            down_s = sum((last - first) * share for first, last, share in (before, part))
            end_wall = max(before.end_wall, part.end_wall)
            part = Down(before.begin_wall, end_wall, down_s / (end_wall - before.begin_wall))
        result.append(part)
    return result


def add_counts[K](counts: dict[K, int], more: Mapping[K, int]) -> None:
    """Add `more` to `counts`. A count that becomes zero is removed."""
    for name, number in more.items():
        if total := counts.get(name, 0) + number:
            counts[name] = total
        else:
            counts.pop(name, None)


def coarser(sums: Iterable[Sum], width_s: int) -> list[Sum]:
    """Return new sums of this width, in order of time, that contain the given ones.

    With EXACT, those of one time and key are joined.
    """
    totals: dict[tuple[float, SumKey], Sum] = {}
    for narrow in sums:
        begin_wall = slot_of(narrow.begin_wall, width_s)
        place = begin_wall, narrow.key
        if place not in totals:
            totals[place] = Sum(begin_wall, width_s, narrow.key)
        totals[place].add(narrow)
    return [totals[place] for place in sorted(totals)]


def slot_of(wall: float, width_s: int) -> float:
    """Return the begin of the sum of this width that contains a Unix time."""
    return wall if width_s == EXACT else wall // width_s * width_s


def joined(stretches: Iterable[Stretch], gap_max_s: float = SILENCE_S) -> list[Stretch]:
    """Return the stretches in order, with those joined that are at most `gap_max_s` apart."""
    result: list[Stretch] = []
    for first, last in sorted(stretches):
        if result and first <= result[-1][1] + gap_max_s:
            previous_first, previous_last = result[-1]
            result[-1] = previous_first, max(last, previous_last)
        else:
            result.append((first, last))
    return result


def watched_s(stretches: Iterable[Stretch], begin_wall: float, end_wall: float) -> float:
    """Return the seconds of a period that were watched, given `Sum.watched` of its sums.

    Pauses up to SILENCE_S count as watched.
    """
    # The borders of the period are stretches of no length, so that a short pause beside them counts like any
    # other.
    inside = [(begin_wall, begin_wall), (end_wall, end_wall)]
    for first, last in stretches:
        first, last = max(first, begin_wall), min(last, end_wall)
        if first <= last:
            inside.append((first, last))
    return length_s(joined(inside))


def length_s(stretches: Iterable[Stretch]) -> float:
    """Return the total length of stretches that do not overlap."""
    return sum(last - first for first, last in stretches)
