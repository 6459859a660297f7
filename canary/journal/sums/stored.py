"""The table of sums, and how long each width is kept. No limit of the journal's size or age deletes a sum.

A row has all sums of one hour, of one minute, or the exact sums of one minute. An hour is always the sum of
its minutes. Exact sums are stored only in place of heartbeats that are pruned, and only for `exact_times`.
"""

import sqlite3
import zlib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from math import inf, isinf

import msgspec
from msgspec import Struct

from canary.events import FailureRecord, Incident, Skipped
from canary.functions import TEXT
from canary.journal.clock.history import ClockHistory, times_outside
from canary.journal.reader import Follower, store_note
from canary.journal.sums import EXACT, HOUR, MINUTE, Stretch, Sum, coarser, joined, slot_of
from canary.journal.sums.details import NODES_MAX, main_nodes, with_only

HOURS_KEPT_S = 397 * 86400.0
"""Sums by hour and incidents are kept for 13 months."""

MINUTES_KEPT_S = 14 * 86400.0
"""Sums by minute are kept for so long, and those of `exact_times` as long as the hours."""

RECENT_S = HOUR + 2.0 * MINUTE
"""The last part of a journal that is counted exactly.

A chart of a longer time has steps of at least a minute.
"""

AROUND_S = 2.0 * MINUTE
"""More than a report shows before and after an incident."""

PROGRESS_NOTE = "sums"

Positions = tuple[int, int]
"""A position in the table of heartbeats, and one in that of transitions."""

_DECODER = msgspec.msgpack.Decoder(list[Sum])


class SumsProgress(Struct, frozen=True):
    """How far the sums of a journal reach. It is written in the same transaction as they are.

    The times are Unix times. None stands for a time before all others, because JSON has no infinity.
    """

    summed: float | None = None
    """The deliveries that were due before this time are in the table.

    Later ones are counted from the rows.
    """
    pruned: float | None = None
    """Rows before this time may have been deleted. The table has exact sums in their place."""
    last_due: float | None = None
    """When the last heartbeat was due at the time of the last pruning."""
    incomplete: float | None = None
    """Heartbeats before this time had been deleted when the sums were made."""
    after: Positions = (0, 0)
    """Only rows after these positions remain to be counted.

    Earlier ones were written before the clock was set back, or are set aside.
    """
    inexact: tuple[Stretch, ...] = ()
    """Times after `pruned` whose rows were deleted without exact sums, because the clock was set back to
    before them.
    """

    @property
    def summed_wall(self) -> float:
        return -inf if self.summed is None else self.summed

    @property
    def pruned_wall(self) -> float:
        return -inf if self.pruned is None else self.pruned


def progress_of(journal: Follower) -> SumsProgress:
    """Return the progress of the sums. In a journal of a format before 7, they have not begun."""
    progress = journal.note(PROGRESS_NOTE, SumsProgress)
    if progress is not None:
        return progress
    if not journal.dropped().get("heartbeats"):
        return SumsProgress()
    # Delivered heartbeats are deleted first, so nothing is missing after the oldest one that is left.
    oldest_delivered = journal.heartbeats_after(0, 1, failed=False)
    if oldest_delivered:
        return SumsProgress(incomplete=oldest_delivered[0].closed.heartbeat.due_wall)
    return SumsProgress(incomplete=max(_last_due_walls(journal, (0, 0)), default=None))


def last_due_of(journal: Follower) -> float | None:
    """Return the Unix time at which the last heartbeat was due, whether sent, skipped or pruned.

    Heartbeats from before the clock was set back do not count, although their dates are later.
    """
    progress = progress_of(journal)
    walls = _last_due_walls(journal, progress.after)
    if progress.last_due is not None:
        walls.append(progress.last_due)
    return max(walls, default=None)


def _last_due_walls(journal: Follower, after: Positions) -> list[float]:
    """Return the due times of the last result and of the last skipped heartbeat.

    Only those count that are stored after the positions.
    """
    after_heartbeat, after_transition = after
    walls = []
    if journal.last_heartbeat() > after_heartbeat and (closed := journal.last()):
        walls.append(closed.heartbeat.due_wall)
    row = journal.last_transition(Skipped, journal.newest_transition())
    if row is not None and row.position > after_transition and isinstance(row.event, Skipped):
        walls.append(row.event.due_at)
    return walls


def exact_times(incidents: Iterable[Incident], last_wall: float | None) -> list[Stretch]:
    """Return the whole minutes in which a period is counted exactly, before and after pruning.

    They are ranges, in order.
    These are the last hour of a journal whose last heartbeat was due at `last_wall`, and the incidents of
    heartbeats. Of an incident that lasts longer than an hour, only the onset and the end belong to them.
    """
    recent_wall = -inf if last_wall is None else last_wall - RECENT_S
    times = [(recent_wall, inf)]
    for incident in [part for whole in incidents for part in whole.by_function]:
        if is_of_probes(incident):
            continue
        onset_wall = incident.onset_wall
        end_wall = incident.resolved_wall or last_wall or onset_wall
        if 0 <= end_wall - onset_wall <= HOUR:
            times.append((onset_wall - AROUND_S, end_wall + AROUND_S))
        else:
            times += [around(onset_wall), around(incident.ended_wall or end_wall), around(end_wall)]
    return joined([whole_slots(begin, end, MINUTE) for begin, end in times], gap_max_s=0.0)


def is_of_probes(incident: FailureRecord) -> bool:
    """Return True if the figures of an incident come from the sums of probes, and not of heartbeats."""
    return incident.function != TEXT


def around(wall: float) -> Stretch:
    """Return the time that a report shows around the onset or the end of an incident."""
    return wall - AROUND_S, wall + AROUND_S


def whole_slots(begin_wall: float, end_wall: float, width_s: int) -> Stretch:
    """Return a period widened to whole slots of this width. An infinite begin or end stays as it is."""
    return slot_begin(begin_wall, width_s), slot_end(end_wall, width_s)


def slot_begin(wall: float, width_s: int) -> float:
    """Round a Unix time, which may be infinite, down to a border between two slots."""
    return wall if isinf(wall) else slot_of(wall, width_s)


def slot_end(wall: float, width_s: int) -> float:
    """Round a Unix time, which may be infinite, up to a border between two slots."""
    begin_wall = slot_begin(wall, width_s)
    return wall if begin_wall == wall else begin_wall + width_s


def pack_sums(sums: list[Sum]) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(sums))


def unpack_sums(body: bytes) -> list[Sum]:
    return _DECODER.decode(zlib.decompress(body))


def store_sums(
    database: sqlite3.Connection, journal: Follower, sums: Sequence[Sum], width_s: int, table: str = "sums"
) -> None:
    """Add sums to the rows of this width, within a transaction of `database`, which `journal` reads."""
    sums_by_row = defaultdict[float, list[Sum]](list)
    for new_sum in sums:
        sums_by_row[slot_of(new_sum.begin_wall, row_width_s(width_s))].append(new_sum)
    for row_wall, new_sums in sums_by_row.items():
        stored_sums: list[Sum] = []
        for body in journal.sum_rows(width_s, row_wall, row_wall + 1, table):
            stored_sums += journal.decoded(unpack_sums, body)
        row_sums = coarser([*stored_sums, *new_sums], width_s)
        if width_s >= HOUR:
            _limit_nodes(row_sums)
        body = pack_sums(row_sums)
        database.execute(f"INSERT OR REPLACE INTO {table} VALUES (?, ?, ?)", (width_s, row_wall, body))


def _limit_nodes(sums: Iterable[Sum]) -> None:
    for row_sum in sums:
        if len(row_sum.details) > NODES_MAX:  # else it cannot have too many
            row_sum.details = with_only(main_nodes([row_sum.details]), row_sum.details)


def row_width_s(width_s: int) -> int:
    """Return the seconds that one row with sums of this width covers."""
    return MINUTE if width_s == EXACT else width_s


def store_progress(database: sqlite3.Connection, progress: SumsProgress) -> None:
    store_note(database, PROGRESS_NOTE, progress)


def expire_sums(database: sqlite3.Connection, exact: Sequence[Stretch], clock: ClockHistory) -> None:
    """Delete the sums that are too old for their width, within a transaction.

    `exact` are the `exact_times`.
    """
    for width_s in (EXACT, MINUTE, HOUR):
        keep_only(database, "sums", width_s, clock.kept_times(HOURS_KEPT_S), HOUR)
    keep_only(database, "sums", EXACT, exact, MINUTE)
    keep_only(database, "sums", MINUTE, [*exact, *clock.kept_times(MINUTES_KEPT_S)], HOUR)


def keep_only(
    database: sqlite3.Connection, table: str, width_s: int, times: Iterable[Stretch], whole_s: int
) -> None:
    """Delete the sums of this width outside `times`, which are first widened to slots of `whole_s` seconds.

    So an hour keeps all its minutes or none, which readers rely on.
    """
    kept = [whole_slots(begin_wall, end_wall, whole_s) for begin_wall, end_wall in times]
    database.executemany(
        f"DELETE FROM {table} WHERE width_s = ? AND begin_wall >= ? AND begin_wall < ?",
        [(width_s, begin_wall, end_wall) for begin_wall, end_wall in times_outside(kept)],
    )
