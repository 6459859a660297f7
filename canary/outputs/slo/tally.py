"""Adds up the sums of one shard and function by day, weighted by time.

It keeps when it was measured and when it was down.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from canary.events import Availability
from canary.journal.sums import LatencyHistogram, Stretch, Sum, SumKey
from canary.journal.sums.sum import Down
from canary.journal.sums.weighing import delivery_weights_s, extend_down, slot_wall_of, stretches_of
from canary.outputs.slo.failed_reads import beyond
from canary.outputs.text import DAY_S

WEIGHTS_PER_S = 1_000_000
"""Weights are whole microseconds, because a histogram has whole numbers."""


@dataclass(slots=True)
class DeliveryTally:
    """Deliveries and their latencies."""

    deliveries: Availability = field(default_factory=Availability)
    regular: Availability = field(default_factory=Availability)
    """Without those of extra probes."""
    arrived_weight: float = 0.0
    due_weight: float = 0.0
    latencies: LatencyHistogram = field(default_factory=LatencyHistogram)
    """Weighted by time, as are the `floors`."""
    floors: LatencyHistogram = field(default_factory=LatencyHistogram)
    """The least latencies of the deliveries that were measured with clocks in doubt."""
    timed: int = 0
    """The number of deliveries with a known latency."""
    untimed: int = 0
    """The number of deliveries in `floors`."""

    @property
    def availability(self) -> float | None:
        """As far as whole sums show it: within an hour, all regular deliveries of one plan weigh the same."""
        return self.arrived_weight / self.due_weight if self.due_weight else self.deliveries.share

    def add(self, slot_sum: Sum, delivery_s: float) -> None:
        """Add a sum in which each regular delivery stands for so many seconds."""
        weight = max(1, round(delivery_s * WEIGHTS_PER_S))
        regular = slot_sum.regular_deliveries
        self.deliveries += slot_sum.deliveries
        self.regular += regular
        self.arrived_weight += weight * regular.arrived
        self.due_weight += weight * regular.due
        self.latencies.add(slot_sum.latency, weight)
        self.latencies.add(slot_sum.extra_latency, -weight)
        self.floors.add(slot_sum.latency_floors, weight)
        self.timed += sum(slot_sum.latency.values())
        self.untimed += sum(slot_sum.latency_floors.values())

    @classmethod
    def of(cls, parts: Sequence[DeliveryTally]) -> DeliveryTally:
        """Return the total of the parts. It may be one of them."""
        if len(parts) == 1:
            return parts[0]
        total = cls()
        for part in parts:
            total.deliveries += part.deliveries
            total.regular += part.regular
            total.arrived_weight += part.arrived_weight
            total.due_weight += part.due_weight
            total.latencies.add(part.latencies.counts)
            total.floors.add(part.floors.counts)
            total.timed += part.timed
            total.untimed += part.untimed
        return total


class Measurements:
    """The sums of one shard and function, either of planned work or of the other time.

    Pass them to `add` in order of time, and then call `finish`.
    """

    def __init__(self) -> None:
        self.days = defaultdict[int, defaultdict[SumKey, DeliveryTally]](lambda: defaultdict(DeliveryTally))
        """By the number of the day."""
        self.measured = defaultdict[str, list[Stretch]](list)
        """By the region of the receivers."""
        self._slot: list[Sum] = []
        self._down: list[Down] = []

    def add(self, slot_sum: Sum) -> None:
        if self._slot and slot_wall_of(slot_sum) != slot_wall_of(self._slot[0]):
            self.finish()
        self._slot.append(slot_sum)

    def finish(self) -> None:
        sums, self._slot = self._slot, []
        for slot_sum, delivery_s in zip(sums, delivery_weights_s(sums), strict=True):
            self.days[int(slot_sum.begin_wall // DAY_S)][slot_sum.key].add(slot_sum, delivery_s)
            self.measured[slot_sum.key.receiver_region] += stretches_of(slot_sum)
        extend_down(self._down, sums)

    def add_failed_reads(self, reads: Sequence[Down]) -> None:
        """Count these times as down, as far as no probe shows them. Call this before you read `down`."""
        self._down += list(beyond(reads, self._down))

    @cached_property
    def down(self) -> dict[int, list[Down]]:
        """The times with failures, by the number of each day that they touch."""
        by_day = defaultdict[int, list[Down]](list)
        for part in self._down:
            for number in range(int(part.begin_wall // DAY_S), int(part.end_wall // DAY_S) + 1):
                by_day[number].append(part)
        return by_day

    def tally_of_day(self, number: int) -> DeliveryTally:
        return DeliveryTally.of([*self.days.get(number, {}).values()])

    def tallies(self) -> list[tuple[SumKey, DeliveryTally]]:
        return [entry for by_key in self.days.values() for entry in by_key.items()]
