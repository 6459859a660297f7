"""Keeps the events that cause alerts in the journal's reserve while the disk refuses them.

It returns them to the next run.
"""

from collections.abc import Iterable
from pathlib import Path

import msgspec

from canary.events import Blind, ClockWrong, IncidentChanged
from canary.journal.resuming.reserve import ReserveSlot, Slot
from canary.journal.rows import Transition, transition_on_wall

ALERTING = (IncidentChanged, Blind, ClockWrong)
"""The events that cause alerts."""


class _LastEvents(msgspec.Struct):
    """The last event of each subject of an alert, with Unix times."""

    incidents: dict[str, IncidentChanged] = {}
    blind: Blind | None = None
    clock: ClockWrong | None = None


class UnwrittenEvents:
    """The slot for events in the reserve of `journal`.

    `offset_s` is Unix time minus the monotonic time of this run.
    """

    def __init__(self, journal: Path, offset_s: float) -> None:
        self._reserve = ReserveSlot(journal, Slot.EVENTS)
        self._offset_s = offset_s

    def read(self) -> list[Transition]:
        """Return the events in the reserve, with their times on the clock of this run."""
        try:
            last = msgspec.json.decode(self._reserve.content, type=_LastEvents)
        except msgspec.DecodeError:  # also if the reserve is empty
            return []
        events = [*last.incidents.values(), last.blind, last.clock]
        return [transition_on_wall(event, -self._offset_s) for event in events if event is not None]

    def replace(self, unwritten: Iterable[object]) -> None:
        """Keep those of these events that the next run would need, in place of the present ones.

        The oldest must come first.
        """
        last = _LastEvents()
        for event in unwritten:
            if not isinstance(event, ALERTING):
                continue
            match transition_on_wall(event, self._offset_s):
                case IncidentChanged() as changed:
                    last.incidents[changed.incident.id] = changed
                case Blind() as blind:
                    last.blind = blind
                case ClockWrong() as clock:
                    last.clock = clock
        self._reserve.write(b"" if last == _LastEvents() else msgspec.json.encode(last))
