"""Copies what can still be read of a damaged journal into a new one.

Rows keep their positions and incidents their ids.
"""

import shutil
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Any

import msgspec

from canary.events import UNKNOWN, Heartbeat, Incident, Kind
from canary.journal.database import (
    DAMAGE_NOTE,
    DECODING_ERRORS,
    JournalDamaged,
    connect,
    decoded,
    errors_of_writing,
)
from canary.journal.rows import (
    FOLLOWED,
    SUMMED_NOTE,
    transition_row,
    unpack_attempt,
    unpack_closed,
    unpack_probe,
    unpacked,
)
from canary.journal.sums.stored import unpack_sums

Row = tuple[Any, ...]
KeptRows = Mapping[str, Iterable[Row]]
"""Name of a table -> rows that are known from memory.

They replace those of the damaged file with the same key.
"""

COPY_S = 30.0
"""Longest time to copy one table.

Meanwhile events wait in memory; 30 s are enough for some million heartbeats.
"""

CHUNK_ROWS = 1_000
"""Rows copied in one transaction."""

LOG_HEADER_BYTES, FRAME_HEADER_BYTES = 32, 24
"""Sizes in SQLite's write-ahead log. A frame is a header and one page."""

HEADER_BYTES, PAGE_BYTES = 100, 4096
"""Size of the header of an SQLite file, and of its first page, which contains the header and the list of
tables.
"""
SQLITE_HEADER = b"SQLite format 3\0"
"""The first bytes of every SQLite file."""


def _open_row(heartbeat: str, sent_wall: float, body: bytes) -> Row:
    msgspec.json.decode(body, type=Heartbeat)
    return heartbeat, sent_wall, body


def _incident_row(name: str, opened_wall: float, resolved_wall: float | None, body: bytes) -> Row:
    msgspec.json.decode(body, type=Incident)
    return name, opened_wall, resolved_wall, body


def _repaired_incident_row(name: str, opened_wall: float, resolved_wall: float | None, body: bytes) -> Row:
    """Return the row of an incident.

    An open one that cannot be decoded keeps the fields that can, and gets neutral others. Its alerts may have
    been sent, and only an incident with the same id can resolve them.
    """
    try:
        return _incident_row(name, opened_wall, resolved_wall, body)
    except DECODING_ERRORS:
        if resolved_wall is not None:
            raise
    no_rate = {"missed": 0, "total": 0}
    fields: dict[str, object] = {
        "kind": Kind.UNMEASURED,
        "shards": [UNKNOWN],
        "scope": {"rules": [], "outside": no_rate},
        "earlier": [],
        "onset_wall": opened_wall,
        "opened_wall": opened_wall,
        "stored": no_rate,
        "replayed": no_rate,
        "routes": [],
        "examples": [],
    }
    stored_fields: dict[str, object] = {}
    with suppress(*DECODING_ERRORS):
        stored_fields = msgspec.json.decode(body, type=dict[str, object])
    for field in msgspec.structs.fields(Incident):
        with suppress(*DECODING_ERRORS):
            fields[field.name] = msgspec.convert(stored_fields[field.name], field.type)
    fields |= {"id": name, "resolved_wall": None}
    return _incident_row(name, opened_wall, None, msgspec.json.encode(fields))


def _cursor_row(name: str, position: int, follows: str = "heartbeats") -> Row:
    # Journals before format 3 lack the column `follows`.
    return name, int(position), follows


def _meta_row(name: str, value: object) -> Row:
    return name, value


def _transition_row(position: int, wall: float, event: str, body: bytes) -> Row:
    transition_row(position, wall, event, body)
    return position, wall, event, body


def _heartbeat_row(
    position: int, heartbeat: str, shard: str, due_wall: float, failed: int, body: bytes
) -> Row:
    if failed:
        unpack_closed(body)  # each start of an agent reads the newest of these
    else:
        unpacked(body)  # its checksum is enough: decoding each heartbeat takes ten times as long
    return position, heartbeat, shard, due_wall, failed, body


def _probe_row(
    position: int, trace: bytes, function: str, due_wall: float, failed: int, planned: int, body: bytes
) -> Row:
    unpack_probe(position, failed, planned, body)
    return position, trace, function, due_wall, failed, planned, body


def _attempt_row(position: int, trace: str, wall: float, failed: int, body: bytes) -> Row:
    unpack_attempt(position, body)
    return position, trace, wall, failed, body


def _sum_row(width_s: int, begin_wall: float, body: bytes) -> Row:
    unpack_sums(body)
    return width_s, begin_wall, body


_BY_NAME: dict[str, Callable[..., Row]] = {
    "incidents": _incident_row,
    "open": _open_row,
    "cursors": _cursor_row,
    "meta": _meta_row,
}
"""Small tables with a name as their key -> function that returns the row to copy, or raises if it is
damaged.
"""

_BY_POSITION: dict[str, Callable[..., Row]] = {
    "transitions": _transition_row,
    "attempts": _attempt_row,
    "probes": _probe_row,
    "heartbeats": _heartbeat_row,
}
"""The same for tables whose key is a position."""


def find_damage(database: sqlite3.Connection, path: Path) -> None:
    """Raise JournalDamaged if the rows that an agent reads at its start are damaged.

    Also raise it if a reader has noted damage in the file.
    The results of heartbeats are not checked. `path` is for the error message.
    """
    with errors_of_writing(path):
        for table, check in [*_BY_NAME.items(), ("transitions", _transition_row)]:
            for row in database.execute(f"SELECT * FROM {table}"):
                decoded(path, check, row)
        if note := database.execute("SELECT value FROM meta WHERE name = ?", (DAMAGE_NOTE,)).fetchone():
            raise JournalDamaged(path, note[0])


def copy_rows(
    old: sqlite3.Connection | None,
    new: sqlite3.Connection,
    kept: KeptRows,
    bytes_max: int,
    last: Mapping[str, int],
) -> int:
    """Copy the readable rows of a damaged journal into an empty one, newest first.

    Copy until it has `bytes_max` or for COPY_S.
    `old` is None if the journal cannot be read at all. `kept` are rows from the caller's memory, which are
    written too. `last` has the highest position that each table has ever had, if known, so that none is used
    twice. Returns the number of heartbeats, probes and transitions that were copied.
    """
    with new:
        for table, check in (_BY_NAME | {"incidents": _repaired_incident_row}).items():
            # Closed heartbeats are deleted from `open`, so the caller's rows replace all that the old file
            # has there.
            if old and not (table == "open" and table in kept):
                _insert(new, table, _rows_by_name(old, table, check))
            _insert(new, table, kept.get(table, ()))
        new.execute("DELETE FROM meta WHERE name = ?", (DAMAGE_NOTE,))
    copied = 0
    for table, check in _BY_POSITION.items():
        before = _last_position(old, new, table, last.get(table, 0)) + 1
        with new:  # a row at the last position makes SQLite continue after it, also when the row is deleted
            new.execute("DELETE FROM sqlite_sequence WHERE name = ?", (table,))
            new.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", (table, before - 1))
        copied += _copy_by_position(old, new, table, check, before, bytes_max) if old else 0
    return copied


def copy_sums(old: sqlite3.Connection, new: sqlite3.Connection) -> None:
    """Copy the readable sums of a damaged database into a new one.

    If the disk is full, what is copied stays.
    """
    for table in ("sums", "probe_sums"):
        with suppress(sqlite3.DatabaseError):  # also if the format has no such table
            for (row,) in old.execute(f"SELECT rowid FROM {table} ORDER BY width_s DESC, begin_wall DESC"):
                with new:
                    _insert(new, table, _readable(old, f"{table} WHERE rowid = {row}", _sum_row)[0])


def _copy_by_position(
    old: sqlite3.Connection,
    new: sqlite3.Connection,
    table: str,
    check: Callable[..., Row],
    before: int,
    bytes_max: int,
) -> int:
    copied, give_up_at = 0, monotonic() + COPY_S
    for rows in _chunks(old, table, check, before):
        try:
            with new:
                _insert(new, table, rows)
        except sqlite3.OperationalError:
            break  # the disk is full: what is copied stays
        copied += len(rows)
        if monotonic() > give_up_at or _size_bytes(new) > bytes_max:
            break
    return copied


def _chunks(
    old: sqlite3.Connection, table: str, check: Callable[..., Row], before: int
) -> Iterator[list[Row]]:
    # Newest chunk first. SQLite cannot read beyond a damaged page, only start again below it. Where that page
    # ends is unknown, so the steps grow by a sixteenth of the distance: few steps pass a large gap, and few
    # good rows are lost behind it.
    gap_from = before
    while before > 1:
        rows, found, whole = _readable(
            old, f"{table} WHERE position < {before} ORDER BY position DESC LIMIT {CHUNK_ROWS}", check
        )
        if rows:
            yield rows[::-1]
        if found is not None:
            gap_from = before = found
        elif whole:
            return
        else:
            before -= 1 + (gap_from - before) // 16


def _readable(
    old: sqlite3.Connection, selected: str, check: Callable[..., Row]
) -> tuple[list[Row], Any, bool]:
    # Returns the sound rows up to the first damaged page, the key of the last row, and whether there was no
    # such page.
    rows: list[Row] = []
    found = None
    try:
        for row in old.execute(f"SELECT * FROM {selected}"):
            found = row[0]
            try:
                rows.append(check(*row))
            except DECODING_ERRORS:
                continue
    except sqlite3.DatabaseError:
        return rows, found, False
    return rows, found, True


def _rows_by_name(old: sqlite3.Connection, table: str, check: Callable[..., Row]) -> list[Row]:
    # Reads from both ends of the table, up to a damaged page in between.
    rows, _, whole = _readable(old, f"{table} ORDER BY 1", check)
    return rows if whole else rows + _readable(old, f"{table} ORDER BY 1 DESC", check)[0]


def _insert(new: sqlite3.Connection, table: str, rows: Iterable[Row]) -> None:
    for row in rows:
        new.execute(f"INSERT OR REPLACE INTO {table} VALUES ({', '.join('?' * len(row))})", row)


def _last_position(old: sqlite3.Connection | None, new: sqlite3.Connection, table: str, known: int) -> int:
    # As far as any part of the old file shows it.
    follows = ", ".join(repr(name) for name, rows in FOLLOWED.items() if rows.startswith(table))
    places = [(new, f"SELECT max(position) FROM cursors WHERE follows IN ({follows})")]
    if table == "probes":
        places.append((new, f"SELECT value FROM meta WHERE name = '{SUMMED_NOTE}'"))
    if old:
        places += [
            (old, f"SELECT max(position) FROM {table}"),
            (old, f"SELECT seq FROM sqlite_sequence WHERE name = '{table}'"),
        ]
    found = [known]
    for database, query in places:
        try:
            found += [int(row[0] or 0) for row in database.execute(query)]
        except sqlite3.DatabaseError, ValueError, TypeError:
            continue
    return max(found)


def _size_bytes(database: sqlite3.Connection) -> int:
    pages, page_bytes = (
        database.execute(f"PRAGMA {name}").fetchone()[0] for name in ("page_count", "page_size")
    )
    return int(pages * page_bytes)


# --- a damaged write-ahead log ------------------------------------------------------------------------------


def has_lost_transaction(log: bytes, valid_frames: int) -> bool:
    """Return True if the write-ahead log `log` has a complete transaction behind its first `valid_frames`.

    SQLite reads the log only up to the first damage, so it would ignore this transaction.
    """
    # A kill leaves at most an incomplete transaction behind those frames, and frames of an earlier use of the
    # log have another salt. The format: https://www.sqlite.org/fileformat2.html#walformat
    if len(log) < LOG_HEADER_BYTES:
        return False
    if log[:3] != b"\x37\x7f\x06":
        return True
    page_bytes, salts = int.from_bytes(log[8:12]), log[16:24]
    frame_bytes = FRAME_HEADER_BYTES + page_bytes
    first = LOG_HEADER_BYTES + max(0, valid_frames) * frame_bytes
    return any(
        log[begin + 4 : begin + 8] != bytes(4) and log[begin + 8 : begin + 16] == salts
        for begin in range(first, len(log) - frame_bytes + 1, frame_bytes)
    )


# --- a damaged header ---------------------------------------------------------------------------------------


def is_remains_of_journal(first_page: bytes) -> bool:
    """Return True if a damaged file that begins with `first_page` was a journal, and no other file."""
    # The first page of a journal lists its tables in plain text. After a power failure, a file system may
    # also leave zeros, or only the beginning of the page.
    if first_page.startswith(SQLITE_HEADER) and len(first_page) < min(
        PAGE_BYTES, int.from_bytes(first_page[16:18])
    ):
        return True
    return b"CREATE TABLE heartbeats" in first_page or not first_page.strip(b"\0")


def open_with_new_header(damaged: Path, sound: Path, copy: Path) -> sqlite3.Connection | None:
    """Repair a copy of the file `damaged` with the header of the intact journal `sound`.

    Return a connection to it, or None. The copy is made at `copy`, and the caller deletes it. `damaged` stays
    unchanged.
    """
    # If the header is not enough, the whole first page is replaced: all journals of one format have their
    # tables at the same pages.
    first_page = bytearray(sound.read_bytes()[:PAGE_BYTES])
    # Without a number of pages in the header, SQLite takes it from the file's size.
    first_page[28:32] = first_page[92:96] = bytes(4)
    first_page[18:20] = b"\1\1"  # no write-ahead log
    for size in (HEADER_BYTES, PAGE_BYTES):
        shutil.copyfile(damaged, copy)
        with copy.open("r+b") as file:
            file.write(first_page[:size])
        connection = connect(copy, "mode=rw")
        try:
            connection.execute("SELECT count(*) FROM incidents").fetchone()
        except sqlite3.DatabaseError:
            connection.close()
        else:
            return connection
    return None
