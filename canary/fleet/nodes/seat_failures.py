"""Counts the judge's failures for each seat, because a seat with failures stays on its node.

The failing seats are stored, so that they return to their nodes after a reload or a restart.
"""

from collections.abc import Iterable, Mapping, Sequence

import trio

from canary.events import (
    Canary,
    EventHandlers,
    FailureHandler,
    IncidentChanged,
    IncidentId,
    Live,
    Outcome,
    Probed,
    Trial,
)
from canary.events.fleet_memory import FailingSeat, FleetMemory
from canary.fleet.nodes.sessions import Occupants


class SeatFailures:
    """Call `restore` once all seats exist, and pass the events of the run to `handlers`.

    Args:
        occupants: by the name of each canary and each prober.
        memory: has the seats at which the run before has met failures, and gets those of this run.
        wall_offset_s: Unix time minus monotonic time.
    """

    def __init__(self, occupants: Mapping[str, Occupants], memory: FleetMemory, wall_offset_s: float) -> None:
        self._occupants = occupants
        self._memory = memory
        self._wall_offset_s = wall_offset_s
        self._shards_of_incidents: dict[IncidentId, Sequence[str]] = {}
        """The shards of each open incident that keeps seats on their nodes."""
        self.handlers = EventHandlers(
            {
                Outcome: FailureHandler(self._observe_outcome),
                Trial: FailureHandler(self._observe_trial),
                Probed: self._observe_probed,
                IncidentChanged: self._observe_incident,
            }
        )

    def restore(self) -> None:
        """Put each seat back on the address at which the run before has met failures."""
        now = trio.current_time()
        for canary in self._memory.seats.keys() & self._occupants.keys():
            seat, stored = self._occupants[canary].seat, self._memory.seats[canary]
            seat.address = stored.address
            seat.failures = stored.failures
            seat.arrived_at = now
            seat.failed_at = min(stored.failed_wall - self._wall_offset_s, now)  # never in the future

    def has_incident(self, shard: str) -> bool:
        """Return True if an open incident keeps the failing seats of this shard on their nodes."""
        return any(shard in shards for shards in self._shards_of_incidents.values())

    def _observe_incident(self, changed: IncidentChanged) -> None:
        incident = changed.incident
        self._shards_of_incidents[incident.id] = incident.shards
        # `restarting` marks the ticket about nodes that keep dropping out and returning. It does not keep the
        # seats of its shard in place.
        if incident.resolved_wall is not None or incident.restarting:
            del self._shards_of_incidents[incident.id]

    def _observe_outcome(self, outcome: Outcome) -> None:
        # A missing heartbeat is `OVERDUE` first and `MISSED` at its deadline. It is counted only once.
        if outcome.live is Live.OVERDUE and not outcome.labels.is_through_way_in:
            self._note_failure((outcome.route.sender, outcome.route.receiver), outcome.due_at)

    def _observe_trial(self, trial: Trial) -> None:
        if trial.failed is not None and not trial.labels.is_through_way_in:
            self._note_failure((trial.route.sender, trial.route.receiver), trial.due_at)

    def _observe_probed(self, probed: Probed) -> None:
        for observation in probed.observations:
            if observation.failed is not None:
                self._note_failure((probed.sender.canary, observation.receiver.canary), probed.due_at)

    def _note_failure(self, users: Iterable[str], due_at: float) -> None:
        """Count a failure for the seat of each user, unless it was due before the seat came to its node."""
        for user in users:
            occupants = self._occupants.get(user)
            if occupants is not None and due_at >= occupants.seat.arrived_at:
                occupants.seat.note_failure(due_at)
                # Store it at once, because the page and a reload may follow within a second.
                for client in occupants.clients:
                    self.store_seat(client.canary, due_at)

    def store_seat(self, canary: Canary, now: float) -> None:
        """Keep a canary's seat for the next run, as long as it has recent failures."""
        seat = self._occupants[canary.name].seat
        if seat.recent_failures(now):
            failed_wall = seat.failed_at + self._wall_offset_s
            self._memory.seats[canary.name] = FailingSeat(seat.address, seat.failures, failed_wall)
        else:
            self._memory.seats.pop(canary.name, None)
