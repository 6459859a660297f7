"""Keeps the `ClockHistory` of a journal up to date, in the transactions that write its rows."""

import sqlite3
from contextlib import suppress
from math import inf

from canary.journal.clock.history import CLOCK_NOTE, ClockHistory, ClockSpan
from canary.journal.database import JournalDamaged
from canary.journal.reader import Follower, store_note
from canary.journal.sums.stored import progress_of

STORE_EVERY_S = 3600.0
"""How often the end of the present span is stored.

After a kill, the next run finds the exact end in the last rows.
"""


class RunClock:
    """The time of one run, as its events show it, and the clock history of its journal.

    Call `observe` with the dates of new events, `update` in each transaction, and `committed` after it.
    """

    def __init__(self, journal: Follower) -> None:
        self._journal = journal
        self.history: ClockHistory | None = None
        """As of the last `update`. None while neither the journal nor this run has a record."""
        self.begin_wall: float | None = None
        """When this run began. None before its first event."""
        self.now_wall = -inf
        self._is_run_stored = False
        self._stored_wall = -inf
        self._jump_s = 0.0

    def observe(self, wall: float) -> None:
        if self.begin_wall is None:
            self.begin_wall = wall
        self.now_wall = max(self.now_wall, wall)

    def update(self, database: sqlite3.Connection) -> None:
        """Add the time of this run to the history. Call it before new rows are inserted."""
        if not self._is_run_stored:
            # Read again until a transaction succeeds: before that, the journal may have been an empty
            # stand-in for its file.
            self.history = self._history_with_run(database)
        if self.history is None or self.begin_wall is None:
            return
        self.history.extend(self.now_wall)
        if self._is_due():
            store_note(database, CLOCK_NOTE, self.history)

    def committed(self) -> str:
        """Note that the transaction has succeeded.

        Return a line for the operator, once, if this run began with a jump.
        """
        if self.begin_wall is None:
            return ""
        if self._is_due():
            self._stored_wall = self.now_wall
        self._is_run_stored = True
        jump_s, self._jump_s = self._jump_s, 0.0
        return _jump_text(jump_s) if jump_s else ""

    def store_soon(self) -> None:
        """Let the next `update` store the history, for example because the file is a new one."""
        self._stored_wall = -inf

    def _is_due(self) -> bool:
        return self.now_wall >= self._stored_wall + STORE_EVERY_S

    def last_record_wall(self) -> float | None:
        """Return the date of the last record in the journal, or None if it has none."""
        history = self._earlier_history()
        return None if history is None else history.now_wall

    def _history_with_run(self, database: sqlite3.Connection) -> ClockHistory | None:
        history = self._earlier_history()
        if self.begin_wall is None:
            return history
        if history is None:
            return _history_from(self.begin_wall)
        # Not the highest positions that exist, because the last rows may have been deleted.
        positions = dict(database.execute("SELECT name, seq FROM sqlite_sequence"))
        self._jump_s = history.begin_run(self.begin_wall, positions)
        return history

    def _earlier_history(self) -> ClockHistory | None:
        # The stored history ends too early after a kill, and after a run of a version that keeps none.
        history = self._journal.clock_history()
        last_walls = self._last_walls(history.spans[-1].after if history else {})
        if history is None:
            last_wall = max(last_walls, default=progress_of(self._journal).summed)
            return None if last_wall is None else _history_from(last_wall)
        for wall in last_walls:
            history.extend(wall)
        return history

    def _last_walls(self, after: dict[str, int]) -> list[float]:
        """Return when the last heartbeat and the last transition after these positions were written."""
        journal = self._journal
        walls = []
        with suppress(JournalDamaged):  # readers of these rows have the file replaced
            if journal.newest_transition() > after.get("transitions", 0):
                walls += [row.wall for row in journal.transitions_after(journal.newest_transition() - 1, 1)]
            if journal.last_heartbeat() > after.get("heartbeats", 0) and (closed := journal.last()):
                walls.append(closed.at)  # its due time may come from the clock of another agent
        return walls


def _history_from(wall: float) -> ClockHistory:
    return ClockHistory([ClockSpan(wall, wall)])


def _jump_text(jump_s: float) -> str:
    side = "ahead of" if jump_s > 0 else "behind"
    return (
        f"the clock is {_length_text(abs(jump_s))} {side} the last record of the journal; "
        "no record is deleted because of that; if the date is wrong, correct the clock"
    )


def _length_text(length_s: float) -> str:
    for unit, unit_s in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if length_s >= 2 * unit_s:
            return f"{length_s / unit_s:.0f} {unit}"
    return f"{length_s:.0f} seconds"
