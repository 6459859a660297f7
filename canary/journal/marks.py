"""Marks heartbeats with what their traces need besides their results, such as a failure at another agent."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from canary.events import Closed, Event, FailedElsewhere, HeartbeatId, IncidentChanged, SlowArrival
from canary.judge.batches import Completed

MARKS_MAX = 1_000
"""The most heartbeats whose marks are remembered."""


class Marks(dict[HeartbeatId, dict[str, Any]]):
    """The fields of `Closed` that each result of a heartbeat gets, also a later one."""

    def observe(self, events: Iterable[Event | Completed]) -> list[HeartbeatId]:
        """Remember the marks that these events call for, and return their heartbeats."""
        marked = []
        for event in events:
            if type(event) is FailedElsewhere:
                fields = self.setdefault(event.heartbeat, {})
                fields["failed_elsewhere"] = True
                if event.reported_wall is not None:
                    fields["reported_wall"] = event.reported_wall
                marked.append(event.heartbeat)
            elif type(event) is SlowArrival:
                fields = self.setdefault(event.heartbeat, {})
                fields["slower_at"] = tuple(sorted({*fields.get("slower_at", ()), event.route.receiver}))
                marked.append(event.heartbeat)
            elif type(event) is IncidentChanged and event.incident.compared:
                healthy = event.incident.compared[-1]
                self.setdefault(healthy, {})["is_compared"] = True
                marked.append(healthy)
        while len(self) > MARKS_MAX:
            del self[next(iter(self))]
        return list(dict.fromkeys(marked))

    def applied(self, closed: Closed) -> Closed:
        return replace(closed, **self.get(closed.heartbeat.id, {}))
