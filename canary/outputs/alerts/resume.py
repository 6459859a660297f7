"""Reads and writes what the notifier keeps in the journal, so that each address continues after a start.

Everything here blocks. Nothing that the journal contains keeps the notifier from starting. What cannot be
read is set aside, and the notifier continues as if it had not been stored.
"""

import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import partial
from hashlib import blake2b
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from canary.config import Destination
from canary.errors import bug_text
from canary.events import Blind, ClockWrong, IncidentChanged
from canary.journal import Follower, JournalDamaged, JournalError, JournalUnwritable
from canary.journal.resuming.reserve import ReserveSlot, Slot
from canary.journal.rows import TransitionRow
from canary.outputs.alerts.memory import NOTE, AlertMemory, numbered
from canary.outputs.alerts.notifications import AlertEvent, resolved_wall_of
from canary.outputs.alerts.queue import Refresh

NOTIFIED = (IncidentChanged, Blind, ClockWrong)


class StoredAlerts:
    """The state of the alerts that an earlier run has left in a journal."""

    def __init__(self, follower: Follower, journal: Path) -> None:
        self.follower = follower
        self._reserve = ReserveSlot(journal, Slot.ALERT_MEMORY)
        """Has the memory instead of the journal while the disk is full."""
        self._set_aside: dict[str, str] = {}
        """What could not be read -> why."""
        self.newest: int = self._read("the newest event", follower.newest_transition, 0)
        """The position of the newest event."""
        self.memory: AlertMemory = self._read("the keys of open alerts", self._read_memory, AlertMemory())
        self._saved_memory = deepcopy(self.memory)

    def problem(self) -> str:
        """Return a line for the operator about all that was set aside so far, or an empty string."""
        if not self._set_aside:
            return ""
        what = "; ".join(f"{what} ({why})" for what, why in self._set_aside.items())
        return (
            f"alerts: set aside what cannot be read from the journal: {what}. New alerts are sent; "
            "an earlier one may be repeated, or may have to be resolved by hand"
        )

    def start_cursors(self, destination: Destination, addresses: Sequence[str]) -> list[tuple[str, int]]:
        """Return the name and the position of the cursor of each address.

        `addresses` are the keys of the addresses. A new address begins before the incidents that are open
        now, and gets nothing about earlier ones. If the disk refuses a write, the notifier creates the cursor
        later.
        """
        name = destination.name
        keys = [_digest(destination.kind, address) for address in addresses]
        first = self._read("the open incidents", self._before_what_is_open, self.newest)
        removed = [_cursor_name(name, number) for number in self.memory.assign(name, keys)]
        for cursor in removed:
            self.memory.forget_cursor(cursor)
        with suppress(JournalError):
            for cursor in removed:
                self.follower.remove_cursor(cursor)
        cursors = []
        for key in keys:
            cursor = _cursor_name(name, self.memory.numbers[name][key])
            start = partial(self._start_cursor, cursor, first, was_removed=cursor in removed)
            position: int | None = self._read(f"the cursor {cursor}", start, None)
            if position is None:
                position = self._replace_cursor(cursor, first)
            elif position > self.newest:  # the next events would be skipped
                position = self._replace_cursor(cursor, self.newest)
            cursors.append((cursor, position))
        return cursors

    def last_events(self, up_to: int, refresh: Refresh) -> list[AlertEvent]:
        """Return the last event up to this position about each subject that is open.

        Subjects whose end is still repeated count too.
        """
        read = partial(self._last_events, up_to, refresh)
        return list(self._read("the open incidents", read, dict[int, AlertEvent]()).values())

    def rows_after(self, position: int, limit: int) -> tuple[list[TransitionRow], int, str]:
        """Return the next rows that cause notifications.

        Also return the position up to which there are no others, and why one was left out.
        Raises JournalError if the file cannot be read: its rows may be there again after a repair.
        """
        newest = self.follower.newest_transition()  # first, so that later rows have a higher position
        try:
            rows, damage = self.follower.transitions_after(position, limit, NOTIFIED), ""
        except JournalDamaged as error:
            rows, damage = list(islice(self._decodable_rows(position, newest), limit)), str(error)
        last = rows[-1].position if rows else position
        return rows, last if len(rows) == limit else max(last, newest), damage

    def _decodable_rows(self, position: int, newest: int) -> Iterator[TransitionRow]:
        while position < newest:
            try:
                rows = self.follower.transitions_after(position, 1, NOTIFIED)
            except JournalDamaged as error:
                if isinstance(error.__cause__, sqlite3.Error):
                    raise
                position += 1
            else:
                yield from rows
                position = rows[0].position if rows else newest

    def save_memory(self, copy: AlertMemory) -> bool:
        """Store a copy of `memory`.

        Return False if the disk has refused it, so that only the reserve has it.
        """
        unsaved = b""
        if copy != self._saved_memory or self._reserve.content:
            try:
                self.follower.write_notes({NOTE: copy})
                self._saved_memory = copy
            except JournalUnwritable:
                unsaved = msgspec.json.encode(copy)
        if unsaved != self._reserve.content:
            self._reserve.write(unsaved)
        return not unsaved

    def _read[T](self, what: str, read: Callable[[], T], otherwise: T) -> T:
        try:
            return read()
        except (JournalError, msgspec.ValidationError) as error:
            self._set_aside[what] = str(error)
        except Exception as error:  # noqa: BLE001 - a stored value of any kind must not prevent the start
            self._set_aside[what] = bug_text(error)
        return otherwise

    def _read_memory(self) -> AlertMemory:
        # `notes` leaves out a note of the wrong form without an error, so the form is checked here.
        if self._reserve.content:
            return msgspec.json.decode(self._reserve.content, type=AlertMemory)
        note = self.follower.notes(NOTE, object).get("", {})
        return _with_old_keys(msgspec.convert(note, AlertMemory), note)

    def _start_cursor(self, cursor: str, first: int, was_removed: bool) -> int:
        try:
            return self.follower.start_cursor(cursor, "transitions", first)
        except JournalUnwritable:
            if was_removed:
                return first  # the stored position is that of another address
            return self.follower.cursor(cursor) or first

    def _replace_cursor(self, cursor: str, position: int) -> int:
        # A stored cursor never moves back. One is kept if the journal shows no event, as after the last one
        # was pruned.
        if self.newest:
            with suppress(JournalError):
                self.follower.remove_cursor(cursor)
                self.follower.start_cursor(cursor, "transitions", position)
        return position

    def _last_events(self, up_to: int, refresh: Refresh) -> dict[int, AlertEvent]:
        rows = self.follower.incident_changes(up_to)
        for kind in (Blind, ClockWrong):
            if (row := self.follower.last_transition(kind, up_to)) is not None:
                rows.append(row)
        events = {row.position: row.event for row in rows if isinstance(row.event, AlertEvent)}
        return {position: event for position, event in events.items() if _is_current(event, refresh)}

    def _before_what_is_open(self) -> int:
        # Returns the position before the first event of all incidents and own faults that are not over.
        first_positions = {
            row.event.incident.id: row.position
            for row in self.follower.incident_changes(self.newest, first=True)
            if isinstance(row.event, IncidentChanged)
        }
        beginnings = [
            first_positions[event.incident.id] if isinstance(event, IncidentChanged) else position
            for position, event in self._last_events(self.newest, Refresh()).items()
        ]
        return min(beginnings, default=self.newest + 1) - 1


def _with_old_keys(memory: AlertMemory, note: Any) -> AlertMemory:
    """Add the keys that an old note has with each subject, by destination, to `open_keys`."""
    for subject, stored in note.get("subjects", {}).items():
        for field in ("replaced_keys", "keys"):
            for destination, key in msgspec.convert(stored.get(field, {}), dict[str, str]).items():
                keys = memory.open_keys.setdefault(_cursor_name(destination, 1), {}).setdefault(subject, [])
                if key not in keys:
                    keys.append(key)
    return memory


def _is_current(event: AlertEvent, refresh: Refresh) -> bool:
    resolved_wall = resolved_wall_of(event)
    is_closed = isinstance(event, IncidentChanged) and event.incident.closed_in_doubt is not None
    repeated_s = refresh.closed_for_s if is_closed else refresh.resolved_for_s
    return resolved_wall is None or max(0.0, time.time() - resolved_wall) < repeated_s


def _digest(kind: str, address: str) -> str:
    # An address may be a secret. The kind is included because a destination whose kind was changed has
    # received nothing.
    return blake2b(f"{kind} {address}".encode(), digest_size=8).hexdigest()


def _cursor_name(destination: str, number: int) -> str:
    return f"alerts.{numbered(destination, number)}"
