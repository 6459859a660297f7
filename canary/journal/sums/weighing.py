"""Weighs deliveries by the time that they stand for.

So no period, pace or number of canaries makes a time count more.
At each moment, a share of the deliveries that are due fails. The time *down* is the integral of that share,
and the availability is one less the time down over the time that was measured. Within a minute, the failures
of a sum count as evenly spread. So do those of a whole hour of probes, in the sums of older versions.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from canary.events import Availability
from canary.journal.sums.stretches import between, united
from canary.journal.sums.sum import EXACT, HOUR, MINUTE, Down, Stretch, Sum, joined, length_s, slot_of

STRETCH_MIN_S = 1.0
"""Older versions stored a single delivery as a stretch of no length. It counts as this long."""

Group = tuple[float, str]
"""A pace and a region of receivers. The deliveries of a group are due evenly."""


def slot_wall_of(slot_sum: Sum) -> float:
    """Return the begin of the time whose sums are weighed together.

    That is a minute for exact ones, and else an hour or their day.
    """
    return slot_of(slot_sum.begin_wall, MINUTE if slot_sum.width_s == EXACT else max(slot_sum.width_s, HOUR))


def stretches_of(slot_sum: Sum) -> list[Stretch]:
    """Return the times for which the deliveries of a sum stand."""
    return [(first, last if first < last else first + STRETCH_MIN_S) for first, last in slot_sum.watched]


def measured_in(sums: Iterable[Sum]) -> list[Stretch]:
    """Return the times for which the deliveries of any of the sums stand."""
    return joined([stretch for slot_sum in sums for stretch in stretches_of(slot_sum)], gap_max_s=0.0)


def extend_down(down: list[Down], sums: Sequence[Sum]) -> None:
    """Append the times with failures in the sums of the next slot of a shard and function.

    They may overlap, and then add up.
    """
    # The last heartbeats of the slot before stand for their time only until those of this one take over.
    first_walls = [slot_sum.watched[0][0] for slot_sum in sums if slot_sum.watched and slot_sum.minutes]
    begin_wall = min(first_walls, default=inf)
    while down and down[-1].end_wall > begin_wall:
        last = down.pop()
        if last.begin_wall < begin_wall:
            down.append(last._replace(end_wall=begin_wall))
    down += _down_in(sums)


def _down_in(sums: Sequence[Sum]) -> list[Down]:
    if not any(slot_sum.deliveries.failed or slot_sum.down for slot_sum in sums):
        return []
    if any(slot_sum.minutes for slot_sum in sums):
        return _down_of_rates([rate for slot_sum in sums for rate in _rates(slot_sum)])
    down = [part for slot_sum in sums for part in slot_sum.down]
    older_sums = [slot_sum for slot_sum in sums if not slot_sum.key.pace]
    deliveries = sum((slot_sum.deliveries for slot_sum in older_sums), Availability())
    if deliveries.failed:
        down += [
            Down(first, last, deliveries.failed / deliveries.due) for first, last in measured_in(older_sums)
        ]
    return down


def down_s(down: Iterable[Down], times: Sequence[Stretch]) -> float:
    """Return the seconds down within `times`."""
    return sum(part.share * length_s(between(times, part.begin_wall, part.end_wall)) for part in down)


def share_of_time(deliveries: Availability, failed_s: float, measured_s: float) -> float | None:
    """Return the availability, given the seconds down and the seconds measured.

    None if no delivery was due and watched.
    """
    if not deliveries.arrived or not measured_s:
        return deliveries.share
    return max(0.0, 1 - failed_s / measured_s)


def delivery_weights_s(sums: Sequence[Sum]) -> list[float]:
    """Return the seconds for which a regular delivery stands, by sum of one slot, shard and function."""
    groups = defaultdict[Group, list[Sum]](list)
    for slot_sum in sums:
        groups[slot_sum.key.pace, slot_sum.key.receiver_region].append(slot_sum)
    times_s = _shared_times_s({name: measured_in(group) for name, group in groups.items()})
    weights_s = {}
    for name, group in groups.items():
        regular = sum((slot_sum.regular_deliveries for slot_sum in group), Availability())
        weights_s[name] = times_s[name] / max(regular.due + regular.replaced, 1.0)
    return [weights_s[slot_sum.key.pace, slot_sum.key.receiver_region] for slot_sum in sums]


def _shared_times_s(measured: Mapping[Group, Sequence[Stretch]]) -> dict[Group, float]:
    """Return the seconds that each group has measured.

    Groups that measure at the same time share that time.
    """
    times_s = dict.fromkeys(measured, 0.0)
    borders = sorted({wall for times in measured.values() for stretch in times for wall in stretch})
    for wall, next_wall in pairwise(borders):
        present = [name for name, times in measured.items() if any(between(times, wall, next_wall))]
        for name in present:
            times_s[name] += (next_wall - wall) / len(present)
    return times_s


class TimeShare:
    """The availability of one shard and function. Pass its sums to `add`, in order of time."""

    def __init__(self) -> None:
        self.deliveries = Availability()
        self._slot: list[Sum] = []
        self._measured: list[Stretch] = []
        self._down: list[Down] = []

    def add(self, slot_sum: Sum) -> None:
        if self._slot and slot_wall_of(slot_sum) != slot_wall_of(self._slot[0]):
            self._weigh_slot()
        # Without the counts that are not needed, which take most of the memory.
        self._slot.append(replace(slot_sum, verdicts={}, latency={}, details={}, heartbeats={}))
        self.deliveries += slot_sum.deliveries

    def share(self, end_wall: float = inf) -> float | None:
        """Return the availability up to a Unix time, from 0 to 1, or None if nothing was due and watched."""
        self._weigh_slot()
        measured = list(between(united(self._measured), -inf, end_wall))
        return share_of_time(self.deliveries, down_s(self._down, measured), length_s(measured))

    def _weigh_slot(self) -> None:
        self._measured += measured_in(self._slot)
        extend_down(self._down, self._slot)
        self._slot.clear()


class _Rate(NamedTuple):
    """A time in which deliveries were due evenly: so many in each second, and so many that failed."""

    begin_wall: float
    end_wall: float
    due: float
    failed: float


def _rates(slot_sum: Sum) -> Iterator[_Rate]:
    if slot_sum.width_s == EXACT and len(slot_sum.watched) == 1:  # the same as below, and much faster
        (first, last), deliveries = slot_sum.watched[0], slot_sum.deliveries
        if first < last and deliveries.due:
            yield _Rate(first, last, deliveries.due / (last - first), deliveries.failed / (last - first))
            return
    # The deliveries of a minute stand for the time until the next minute that has any, because a period may
    # be longer than a minute.
    measured = measured_in([slot_sum])
    minutes = sorted(minute for minute, deliveries in slot_sum.minutes.items() if deliveries.due)
    for minute, next_minute in zip(minutes, [*minutes[1:], inf], strict=False):
        times = list(between(measured, minute, next_minute))
        deliveries, lasted_s = slot_sum.minutes[minute], length_s(times)
        for first, last in times:
            yield _Rate(first, last, deliveries.due / lasted_s, deliveries.failed / lasted_s)


def _down_of_rates(rates: list[_Rate]) -> list[Down]:
    down: list[Down] = []
    beginning = defaultdict[float, list[_Rate]](list)
    for rate in rates:
        beginning[rate.begin_wall].append(rate)
    present: list[_Rate] = []
    for wall, next_wall in pairwise(sorted({*beginning, *(rate.end_wall for rate in rates)})):
        present = [rate for rate in present if rate.end_wall > wall] + beginning[wall]
        if failed := sum([rate.failed for rate in present]):
            share = round(failed / sum([rate.due for rate in present]), 12)
            if down and (down[-1].end_wall, down[-1].share) == (wall, share):
                wall = down.pop().begin_wall
            down.append(Down(wall, next_wall, share))
    return down
