"""Keeps the sums of a journal up to date, in the transactions that write its heartbeats.

The sums of a minute are stored one to two minutes after its end, when its deliveries are decided, together with the `Progress`.
Until then readers count its rows. So after a kill or a refused transaction, counting simply goes on from the stored progress. A journal
of an older format has none, and is summed in the same way, a slice in each transaction.
"""

import sqlite3
from collections.abc import Sequence
from math import inf

from msgspec.structs import replace

from canary.journal.reader import Follower
from canary.journal.sums import EXACT, HOUR, MINUTE, Stretch, Sum
from canary.journal.sums.counting import SLICE_ROWS, Stored, Summer, slice_end, sums_of_rows
from canary.journal.sums.stored import (
    Progress,
    exact_times,
    expire_sums,
    last_due_of,
    progress_of,
    store_progress,
    store_sums,
    whole_slots,
)


class SumWriter:
    """Writes the sums of `journal`. Call the methods that take `database` within a transaction, and `reset` if that fails."""

    def __init__(self, journal: Follower, wall_offset_s: float, slice_rows: int = SLICE_ROWS) -> None:
        self._journal, self._offset_s, self._slice_rows = journal, wall_offset_s, slice_rows
        self._summer: Summer | None = None
        """Has counted all rows that are not in the stored sums. None until they are few enough for that."""
        self._progress = Progress()
        self._expired_wall = -inf
        self._size_bytes: int | None = None

    @property
    def is_caught_up(self) -> bool:
        return self._summer is not None

    def reset(self) -> None:
        """Forget what is not stored. The next `update` counts it again from the rows."""
        self._summer = self._size_bytes = None

    def update(self, database: sqlite3.Connection, events: Sequence[Stored], before: tuple[int, int]) -> None:
        """Count new events. `before` are the positions of the last heartbeat and the last transition before them."""
        if (summer := self._summer or self._catch_up(database, before)) is None:
            return
        summer.add_stored(self._journal, events, self._offset_s)
        summed_wall = max(self._progress.summed_wall, summer.closed_wall())
        self._store(database, [*summer.sums.take(summed_wall)], summed_wall)

    def flush(self, database: sqlite3.Connection) -> None:
        """Store the sums of the latest deliveries too, as far as they are known."""
        if (summer := self._summer) is not None:
            sums = [*summer.finish()]
            self._store(database, sums, max(self._progress.summed_wall, summer.newest_wall + 1e-3))

    def release(self, database: sqlite3.Connection, wall: float) -> None:
        """Store all that a report needs of the rows up to this Unix time, so that they can be deleted. Needs `is_caught_up`."""
        assert self._summer is not None
        # The rows of the next minute are counted with the help of those before.
        begin_wall, (_, end_wall) = self._progress.pruned_wall, whole_slots(wall, wall + MINUTE, MINUTE)
        if end_wall <= begin_wall:
            return
        if end_wall > self._progress.summed_wall:
            self.flush(database)
        if (end_wall := min(end_wall, self._progress.summed_wall)) == -inf:
            return
        for first, last in self._exact_times():
            if max(first, begin_wall) < min(last, end_wall):
                sums = sums_of_rows(self._journal, max(first, begin_wall), min(last, end_wall), EXACT)
                store_sums(database, self._journal, [*sums], EXACT)
                self._size_bytes = None
        self._summer.sums.exact_before = end_wall
        self._progress = replace(self._progress, pruned=end_wall, last_due=last_due_of(self._journal))
        store_progress(database, self._progress)

    def size_bytes(self, database: sqlite3.Connection) -> int:
        """Return about how much of the file the sums take."""
        if self._size_bytes is None:
            sizes = [f"SELECT total(length(body)) FROM {table}" for table in ("sums", "probe_sums")]
            self._size_bytes = sum(database.execute(size).fetchone()[0] for size in sizes)
        return int(self._size_bytes)

    def _catch_up(self, database: sqlite3.Connection, before: tuple[int, int]) -> Summer | None:
        # Returns None if it has only summed a slice of many rows.
        journal = self._journal
        progress = self._progress = progress_of(journal)
        store_progress(database, progress)
        if (end_wall := slice_end(journal, progress.summed_wall, before[0], self._slice_rows)) is not None:
            self._store(database, [*sums_of_rows(journal, progress.summed_wall, end_wall, MINUTE)], end_wall)
            return None
        self._summer = Summer(journal, progress.summed_wall, progress.pruned_wall)
        for row in self._summer.stored(journal, inf, before):
            self._summer.add(row)
        return self._summer

    def _store(self, database: sqlite3.Connection, sums: Sequence[Sum], summed_wall: float) -> None:
        if not sums and summed_wall == self._progress.summed_wall:
            return
        # Exact sums come from results that arrive after the rows of their time were pruned.
        store_sums(database, self._journal, [one for one in sums if one.width_s == EXACT], EXACT)
        for width_s in (MINUTE, HOUR):
            store_sums(database, self._journal, sums, width_s)
        self._progress, self._size_bytes = replace(self._progress, summed=summed_wall), None
        store_progress(database, self._progress)
        if summed_wall >= self._expired_wall + HOUR:
            self._expired_wall = summed_wall
            expire_sums(database, self._exact_times(), summed_wall)

    def _exact_times(self) -> list[Stretch]:
        return exact_times(self._journal.incidents(), last_due_of(self._journal))
