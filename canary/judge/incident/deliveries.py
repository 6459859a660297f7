"""Adds up the counts of the availability for each open incident, so that its headline agrees with all other figures."""

from collections import deque
from collections.abc import Iterable

from canary.config import Heartbeats
from canary.events import Availability, Counted, Incident, IncidentId, Measured, Rate
from canary.judge.availability import total

KEPT_S = 600.0
"""Counts are kept for this long, because an incident opens after its onset. A small loss takes minutes to prove."""


class IncidentDeliveries:
    """Pass each `Measured` event to `observe`. `carried` are the incidents of an earlier run, whose counts are continued."""

    def __init__(self, heartbeats: Heartbeats, wall_offset_s: float, carried: Iterable[Incident]) -> None:
        self._heartbeats = heartbeats
        self._wall_offset_s = wall_offset_s
        self._final = deque[Counted]()
        self._provisional: tuple[Counted, ...] = ()
        self._measured_at = 0.0
        self._older: dict[IncidentId, Availability] = {}
        """For each open incident, the sum of its counts that are no longer kept."""
        for incident in carried:
            rate = incident.deliveries
            self._older[incident.id] = Availability(arrived=rate.total - rate.missed, failed=rate.missed)

    def observe(self, event: Measured, incidents: Iterable[Incident]) -> None:
        """Store the counts of `event`. `incidents` are the open ones."""
        self._final += event.final
        self._provisional, self._measured_at = event.provisional, event.at
        dropped = []
        while self._final and self._final[0].due_at < event.at - KEPT_S:
            dropped.append(self._final.popleft())
        self._older = {incident.id: self._sum(incident, dropped) for incident in incidents}

    def of(self, incident: Incident) -> Rate:
        """Return how many of the deliveries that were due on the incident's shards since its onset have failed."""
        counts = self._sum(incident, (*self._final, *self._provisional))
        return Rate(round(counts.failed), round(counts.due))

    def _sum(self, incident: Incident, counts: Iterable[Counted]) -> Availability:
        # Only whole periods count, so that each sender has the same weight. They must be old enough for a missing delivery to be
        # overdue, because a success is known earlier.
        period_s = self._heartbeats.period_s
        onset_at = incident.onset_wall - self._wall_offset_s
        begin_at = onset_at - period_s / 1000  # the onset is a due time, which rounding must not exclude
        known_until = self._measured_at - self._heartbeats.pause_allowance_s
        whole_periods = (known_until - begin_at) // period_s
        end_at = begin_at + whole_periods * period_s
        own_counts = [
            count
            for count in counts
            if begin_at <= count.due_at < end_at and count.group.shard in incident.shards
        ]
        return self._older.get(incident.id, Availability()) + total(own_counts)
