"""Decides whether people are alerted about an incident, or whether maintenance holds the alert back.

The judge works as always during a maintenance window. Only the alerts about its shards wait: an incident that
still fails afterwards is reported then. The decision is stored in `Incident.maintenance`, where every output
and a restarted agent find it.
"""

from collections.abc import Iterable, Iterator, Sequence
from math import inf

from msgspec.structs import replace

from canary.config import RecurringMaintenance
from canary.config.times import begins
from canary.events import Change, Incident, IncidentChanged, IncidentId, MaintenanceChanged, MaintenanceWindow
from canary.functions import TEXT

ENDED = "the maintenance has ended"
"""The reason of the event that reports an incident whose alert was held back."""

SETTLE_TEXT_S, SETTLE_FUNCTION_S = 15.0, 60.0
"""After a window, an alert waits for this long if nothing fails any more: for text, and for a function. An
operator ends the maintenance as soon as the chat works, and canary needs some tests to see that."""

RECONNECT_S = 3.0
"""A failure so soon after a window still belongs to it. A canary pauses for up to 2 s before it connects to a
repaired node."""


def coming_windows(
    recurring: Iterable[RecurringMaintenance], stored: Iterable[MaintenanceWindow], now_wall: float
) -> list[MaintenanceWindow]:
    """Return the windows that are in effect or planned at the Unix time `now_wall`, in order of their begin.

    Args:
        recurring: the tables `[maintenance.NAME]`. The result has their next window and any present one.
        stored: the windows that operators have started, planned or ended. A stored window replaces the
            recurring one with the same id.
    """
    found = {window.id: window for window in stored}
    for table in recurring:  # add its windows up to the next one that takes place
        for scheduled in _windows_of(table, now_wall):
            window = found.setdefault(scheduled.id, scheduled)
            is_next = now_wall < window.begin_wall < window.end_wall  # not if it was cancelled
            if is_next:
                break
    coming = (window for window in found.values() if max(now_wall, window.begin_wall) < window.end_wall)
    return sorted(coming, key=lambda window: (window.begin_wall, window.id))


def _windows_of(recurring: RecurringMaintenance, now_wall: float) -> Iterator[MaintenanceWindow]:
    for begin in begins(recurring, now_wall):
        name = f"{recurring.name}-{begin:%Y%m%d}"
        wall = begin.timestamp()
        yield MaintenanceWindow(name, wall, wall + recurring.duration_s, recurring.shards, recurring.why)


class CurrentMaintenance(dict[str, MaintenanceWindow]):
    """The maintenance windows that are in effect, by their ids.

    Pass each `MaintenanceChanged` event to `observe`.
    """

    def observe(self, changed: MaintenanceChanged) -> None:
        self.pop(changed.window.id, None)
        if not changed.over:
            self[changed.window.id] = changed.window

    def covers(self, shard: str) -> bool:
        return any(window.covers(shard) for window in self.values())

    def reason(self, shards: Iterable[str]) -> str:
        """Return the reasons of the windows that cover these shards. Empty unless all of them are covered."""
        shards = tuple(shards)
        if not all(map(self.covers, shards)):
            return ""
        windows = [window for window in self.values() if any(map(window.covers, shards))]
        return "; ".join(dict.fromkeys(window.why for window in windows))


class AlertHold:
    """Marks the incidents whose alerts wait. `carried` are those that an earlier run left open.

    Pass each `MaintenanceChanged` event to `observe`, and each change of an incident to `mark`. Call
    `advance` at `next_deadline`.
    """

    def __init__(self, carried: Sequence[Incident], wall_offset_s: float) -> None:
        self._windows = CurrentMaintenance()
        self._ended: list[MaintenanceChanged] = []
        """The latest ends of windows."""
        self._carried = [incident for incident in carried if incident.maintenance]
        """The incidents whose alerts an earlier run has held, until the first check."""
        self._open: dict[IncidentId, Incident] = {incident.id: incident for incident in carried}
        """The open incidents, as they were marked last."""
        self._wall_offset_s = wall_offset_s
        self._check_at = -inf if self._carried else inf
        """When to check whether an alert need not wait any longer. inf: not before a window ends."""

    def observe(self, changed: MaintenanceChanged) -> None:
        self._windows.observe(changed)
        if changed.over:
            self._ended = [end for end in self._ended if changed.at < end.at + SETTLE_FUNCTION_S]
            self._ended.append(changed)
            self._check_at = changed.at

    def _decide_hold(self, incident: Incident, before: Incident | None, now: float) -> str:
        """Return why the alert about an open incident waits, or an empty text, and schedule the next check.

        `before` is the incident as `mark` last returned it.
        """
        self._end_carried_windows(now)
        windows = CurrentMaintenance(self._windows)
        for window, settled_at in self._settling_windows(incident, now):
            windows[window.id] = window
            self._check_at = min(self._check_at, settled_at)
        if before and before.alerted_wall is None and incident.has_stopped:
            return before.maintenance  # it has stopped while its alert was held, so people need none
        return windows.reason(incident.shards)

    def _end_carried_windows(self, now: float) -> None:
        """Treat the window of each carried incident as just ended. It may have ended between the runs."""
        while self._carried:
            held = self._carried.pop()
            window = MaintenanceWindow(held.id, 0.0, 0.0, held.shards, held.maintenance)
            self._ended.append(MaintenanceChanged(window, over=True, at=now))

    def _settling_windows(self, incident: Incident, now: float) -> Iterator[tuple[MaintenanceWindow, float]]:
        """Yield each window that has just ended with no failure since, and until when it still counts."""
        # A record that has no last failure yet counts as still failing.
        failed_at = (incident.last_failure_wall or inf) - self._wall_offset_s
        settle_s = SETTLE_TEXT_S if incident.function == TEXT else SETTLE_FUNCTION_S
        for end in self._ended:
            settled_at = end.at + settle_s
            if failed_at <= end.at + RECONNECT_S and now < settled_at:
                yield end.window, settled_at

    def mark(self, changed: IncidentChanged) -> IncidentChanged:
        """Return `changed` with the fields `maintenance` and `paged_wall` of its incident set.

        `maintenance` is why this change sends no alert, or empty. `paged_wall` is None until the first alert.
        """
        incident = changed.incident
        before = self._open.pop(incident.id, None)
        paged_wall = before.alerted_wall if before else None
        if changed.change is Change.RESOLVED and before:
            # People who were alerted learn of the end, also during maintenance. All others learn nothing.
            reason = before.maintenance if paged_wall is None else ""
        else:
            reason = self._decide_hold(incident, before, changed.at)
        if paged_wall is None and not reason:
            paged_wall = changed.at + self._wall_offset_s
        incident = replace(incident, maintenance=reason, paged_wall=paged_wall)
        if changed.change is not Change.RESOLVED:
            self._open[incident.id] = incident
        return replace(changed, incident=incident)

    def advance(self, now: float) -> list[IncidentChanged]:
        """Return an event for each open incident whose alert is due because its maintenance has ended."""
        if now < self._check_at:
            return []
        self._check_at = inf
        held = [incident for incident in self._open.values() if incident.maintenance]
        due = [incident for incident in held if not self._decide_hold(incident, incident, now)]
        return [self.mark(IncidentChanged(incident, Change.UPDATED, ENDED, now)) for incident in due]

    def next_deadline(self) -> float | None:
        """Return when to call `advance` next, or None if no call is needed."""
        return self._check_at if self._check_at < inf else None
