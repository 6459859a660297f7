"""Keeps the sums of a journal up to date, in the transactions that write its heartbeats.

The sums of a minute are stored one to two minutes after its end, when its deliveries are decided, together
with the `SumsProgress`. Until then readers count its rows. So after a kill or a refused transaction, counting
continues from the stored progress. A journal of an older format has no progress. It is summed in the same
way, a slice of its rows in each transaction.
"""

import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from math import inf

from msgspec.structs import replace

from canary.journal.clock.history import SET_BACK_S, ClockHistory
from canary.journal.database import JournalDamaged
from canary.journal.reader import Follower
from canary.journal.sums import EXACT, HOUR, MINUTE, Stretch, Sum, joined, slot_of
from canary.journal.sums.counting import SLICE_ROWS, Stored, Summer, slice_end, sums_of_rows
from canary.journal.sums.stored import (
    Positions,
    SumsProgress,
    exact_times,
    expire_sums,
    last_due_of,
    progress_of,
    slot_end,
    store_progress,
    store_sums,
    whole_slots,
)

JUST_AFTER_S = 1e-3
"""Added to the last due time that is in the sums, because the progress names the first time that is not."""


class SumWriter:
    """Writes the sums of `journal`.

    Call the methods that take `database` within a transaction, and `reset` if that fails.
    """

    def __init__(self, journal: Follower, wall_offset_s: float, slice_rows: int = SLICE_ROWS) -> None:
        self._journal, self._offset_s, self._slice_rows = journal, wall_offset_s, slice_rows
        self._summer: Summer | None = None
        """Has counted all rows that are not in the stored sums. None until they are few enough for that."""
        self._progress = SumsProgress()
        self._is_clock_checked = False
        self._expired_wall = -inf
        """When old sums were last deleted."""
        self._size_bytes: int | None = None

    @property
    def is_caught_up(self) -> bool:
        return self._summer is not None

    def reset(self) -> None:
        """Forget what is not stored. The next `update` counts it again from the rows."""
        self._summer = self._size_bytes = None
        self._is_clock_checked = False

    def update(
        self,
        database: sqlite3.Connection,
        events: Sequence[Stored],
        before: Positions,
        now_wall: float = -inf,
    ) -> None:
        """Count new events, and store the sums that are complete.

        `before` are the last positions before the rows of the events. `now_wall` is the time of the run, or
        -inf if it is not known yet.
        """
        summer = self._summer or self._catch_up(database, before)
        if summer is None:
            return
        if not self._is_clock_checked and now_wall > -inf:
            self._is_clock_checked = True
            if max(self._progress.summed_wall, summer.newest_wall) > now_wall + SET_BACK_S:
                summer = self._go_back(database, before, now_wall)
        summer.add_stored(self._journal, events, self._offset_s)
        summed_wall = max(self._progress.summed_wall, summer.closed_wall())
        self._store(database, list(summer.sums.take(summed_wall)), summed_wall)

    def expire(self, database: sqlite3.Connection, clock: ClockHistory) -> None:
        """Delete the sums that are too old. Does nothing if that was done within the last hour."""
        if self.is_caught_up and abs(clock.now_wall - self._expired_wall) >= HOUR:
            self._expired_wall = clock.now_wall
            expire_sums(database, self._exact_times(), clock)
            self._size_bytes = None

    def flush(self, database: sqlite3.Connection, end_wall: float | None = None) -> None:
        """Store the sums of the latest deliveries too, as far as they are known.

        `end_wall` is the end of the run, if it ends.
        """
        if self._summer is None:
            return
        sums = list(self._summer.finish(end_wall))
        self._store(database, sums, max(self._progress.summed_wall, self._summer.newest_wall + JUST_AFTER_S))

    def release(self, database: sqlite3.Connection, walls: Sequence[float]) -> None:
        """Store all that a report needs of the rows with these dates, so that they can be deleted.

        Does nothing unless `is_caught_up`.
        """
        if self._summer is None:
            return
        self._store_exact(database, self._summer, max(walls))
        # `pruned` never passes the present. Rows with later dates leave only their minutes.
        later = [
            whole_slots(wall, wall + MINUTE, MINUTE) for wall in walls if wall >= self._progress.pruned_wall
        ]
        if later:
            inexact = joined([*self._progress.inexact, *later], gap_max_s=HOUR)
            self._set_progress(database, replace(self._progress, inexact=tuple(inexact)))

    def _store_exact(self, database: sqlite3.Connection, summer: Summer, wall: float) -> None:
        """Store the exact sums up to this Unix time, and note that as `pruned`.

        They end at the present if that is earlier.
        """
        begin_wall = self._progress.pruned_wall
        # One minute more, because the rows of a minute are counted with the help of those before.
        end_wall = slot_end(wall + MINUTE, MINUTE)
        if end_wall <= begin_wall:
            return
        if end_wall > self._progress.summed_wall:
            self.flush(database)
            end_wall = min(end_wall, self._progress.summed_wall)
        if end_wall <= begin_wall:
            return
        for first_wall, last_wall in self._exact_times():
            first_wall, last_wall = max(first_wall, begin_wall), min(last_wall, end_wall)
            if first_wall < last_wall:
                sums = sums_of_rows(self._journal, first_wall, last_wall, EXACT, also_summed=True)
                store_sums(database, self._journal, list(sums), EXACT)
                self._size_bytes = None
        summer.sums.exact_before = end_wall
        self._set_progress(
            database, replace(self._progress, pruned=end_wall, last_due=last_due_of(self._journal))
        )

    def skip_rows(self, database: sqlite3.Connection) -> None:
        """Move the progress past the rows that `update` would count next.

        That is one slice of them, or all if they are few.
        """
        journal = self._journal
        progress = progress_of(journal)
        end_wall = None
        with suppress(JournalDamaged):  # one of these rows may be why they are skipped
            end_wall = slice_end(journal, progress.summed_wall, journal.last_heartbeat(), self._slice_rows)
        if end_wall is None:
            progress = replace(progress, after=(journal.last_heartbeat(), journal.newest_transition()))
        else:
            progress = replace(progress, summed=end_wall)
        self._set_progress(database, progress)

    def size_bytes(self, database: sqlite3.Connection) -> int:
        """Return about how much of the file the sums take, with those of probes."""
        if self._size_bytes is None:
            self._size_bytes = 0
            for table in ("sums", "probe_sums"):
                (table_bytes,) = database.execute(f"SELECT total(length(body)) FROM {table}").fetchone()
                self._size_bytes += int(table_bytes)
        return self._size_bytes

    def _catch_up(self, database: sqlite3.Connection, before: Positions) -> Summer | None:
        """Count the stored rows that are not in the sums.

        If they are many, store the sums of one slice and return None.
        """
        journal = self._journal
        progress = progress_of(journal)
        self._set_progress(database, progress)
        last_heartbeat, _ = before
        end_wall = slice_end(journal, progress.summed_wall, last_heartbeat, self._slice_rows)
        if end_wall is not None:
            sums = sums_of_rows(journal, progress.summed_wall, end_wall, MINUTE)
            self._store(database, list(sums), end_wall)
            return None
        self._summer = Summer(journal, progress.summed_wall, progress.pruned_wall)
        self._summer.sums.summed_wall = progress.summed_wall
        for row in self._summer.stored(journal, inf, before):
            self._summer.add(row)
        return self._summer

    def _go_back(self, database: sqlite3.Connection, before: Positions, now_wall: float) -> Summer:
        """Continue at `now_wall` after the clock was set back, although later rows are counted already.

        The progress would otherwise claim that the new rows are in the sums. From here on, positions separate
        them from the old ones.
        """
        self.flush(database)
        # Heartbeats that the run before left unsettled may be due a little earlier than this run began.
        begin_wall = slot_of(now_wall, MINUTE) - MINUTE
        self._set_progress(database, replace(self._progress, summed=begin_wall, last_due=None, after=before))
        self._summer = Summer(self._journal, begin_wall, self._progress.pruned_wall)
        return self._summer

    def _store(self, database: sqlite3.Connection, sums: Sequence[Sum], summed_wall: float) -> None:
        if not sums and summed_wall == self._progress.summed_wall:
            return
        # Exact sums come from results that arrive after the rows of their time were pruned.
        exact_sums = [new_sum for new_sum in sums if new_sum.width_s == EXACT]
        store_sums(database, self._journal, exact_sums, EXACT)
        store_sums(database, self._journal, sums, MINUTE)
        store_sums(database, self._journal, sums, HOUR)
        self._size_bytes = None
        self._set_progress(database, replace(self._progress, summed=summed_wall))

    def _set_progress(self, database: sqlite3.Connection, progress: SumsProgress) -> None:
        self._progress = progress
        if self._summer is not None:
            self._summer.sums.summed_wall = progress.summed_wall
        store_progress(database, progress)

    def _exact_times(self) -> list[Stretch]:
        return exact_times(self._journal.incidents(), last_due_of(self._journal))
