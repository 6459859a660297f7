"""The file that one agent writes.

That includes its locks, its tables, and its replacement when it is damaged, deleted or replaced.
"""

import fcntl
import os
import shutil
import sqlite3
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import BinaryIO

from canary.journal.database import (
    CHECK_EVERY_S,
    DAMAGE_NOTE,
    Database,
    JournalDamaged,
    JournalError,
    JournalUnwritable,
    check_format,
    check_is_file,
    checkpoint,
    connect,
    create_tables,
    empty_database,
    empty_journal,
    errors_of_reading,
    errors_of_writing,
    file_id,
    open_to_read,
)
from canary.journal.rows import ATTEMPT_TABLES, INDEXES, PROBE_TABLES, SCHEMA_VERSION, SUMS_TABLE
from canary.journal.salvage import (
    PAGE_BYTES,
    KeptRows,
    copy_rows,
    copy_sums,
    find_damage,
    has_lost_transaction,
    is_remains_of_journal,
    open_with_new_header,
)
from canary.journal.sentlog import SentLog

DAMAGE_EVERY_S = 10.0
"""How often the beginning of the file is read again, to find damage that the open connection cannot
notice.
"""

CHECKPOINT_EVERY_S = 2.0
"""How often the write-ahead log is copied into the main file, so that a copy of only that file is nearly
complete.
"""

SPARE_SHARE = 0.1
"""The share by which a file may exceed its limit, and which may be free in it, before it is rewritten."""

SHRINK_AGAIN_S = 3600.0
"""Pause after the disk has refused to rewrite the file."""

MEMORY_BYTES = 16 * 2**20
"""How much of a journal is read into memory if it cannot be written at the start: all incidents, and recent
rows.
"""

NETWORK_FILESYSTEMS = {
    "9p",
    "afs",
    "beegfs",
    "ceph",
    "cifs",
    "glusterfs",
    "gpfs",
    "lustre",
    "nfs",
    "nfs4",
    "smb3",
    "smbfs",
}
"""Types of file systems, as in /proc/self/mountinfo, on which SQLite's write-ahead log does not work.

It needs memory that all processes share: https://www.sqlite.org/wal.html. File systems of type `fuse.…` count
too, because most of them are remote.
"""


@dataclass(frozen=True, slots=True)
class FileIntervals:
    """Seconds between the regular tasks of `JournalFile.fault`."""

    check_s: float = CHECK_EVERY_S
    damage_s: float = DAMAGE_EVERY_S
    checkpoint_s: float = CHECKPOINT_EVERY_S


FILE_INTERVALS = FileIntervals()


class Damage(str):
    """A result of `JournalFile.fault` for a file that is damaged, and not deleted or replaced."""

    __slots__ = ()

    @classmethod
    def of(cls, reason: str) -> Damage:
        return cls(f"is damaged ({reason})")


class JournalFile(Database):
    """A journal's file, opened for writing. A lock prevents other processes from writing it."""

    def __init__(
        self, path: Path, meta: Mapping[str, str], intervals: FileIntervals = FILE_INTERVALS
    ) -> None:
        """Prepare a database file at `path` without opening it.

        `meta` maps names to values, such as the version of canary. They are written to the file whenever it
        is opened.
        """
        super().__init__(path, empty_database())
        self.reports: list[str] = []
        """Lines for the operator about files that were replaced."""
        self._meta, self._intervals = meta, intervals
        self._locks = _Locks()
        self._real = path
        """The path without symbolic links. SQLite's other files lie beside it."""
        self.sent_log = SentLog(_real_path(path).with_name(f"{_real_path(path).name}.sent"))
        self._ids: list[tuple[int, int] | None] = []
        """Device and inode of the open file, its write-ahead log, and the index of that log; empty if none is
        open.
        """
        self._size = 0
        self._check_at = self._checkpoint_at = self._damage_at = self._shrink_at = 0.0

    def open(self, wait_for_disk: bool) -> None:
        """Open or create the file. Replace a damaged file by a new one with all readable rows.

        With `wait_for_disk`, a disk that refuses writes is no error: the journal is then a copy in memory
        that can only be read, and each transaction tries again to open the file. Raises JournalError if the
        file cannot be opened for writing, or is another program's file.
        """
        try:
            try:
                self._open()
            except JournalDamaged as error:
                if not is_remains_of_journal(self._first_page()):
                    raise JournalError(f"{self.path} is not a journal: {error.reason}") from error
                self.replace(Damage.of(error.reason), {}, {})
        except JournalUnwritable as error:
            if not wait_for_disk:
                raise JournalError(f"cannot write the journal {self.path}: {error}") from error
            self._connection.close()
            self._connection = self._read_into_memory()

    def close(self) -> None:
        self._connection.close()
        self.sent_log.close()
        self._locks.keep([])

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        with errors_of_writing(self.path):
            if not self._ids:
                self._open()
        with super().transaction() as connection:
            yield connection

    def fault(self) -> str:
        """Return what is wrong with the open file, such as `was deleted`, or an empty string if it is intact.

        The file is examined every `FileIntervals.check_s`. From time to time, the call also copies the
        write-ahead log into the main file.
        """
        now = time.monotonic()
        if not self._ids or now < self._check_at:
            return ""
        self._check_at = now + self._intervals.check_s
        with errors_of_writing(self.path):
            if file_id(self.path) != self._ids[0]:
                return "was replaced by another file" if self.path.exists() else "was deleted"
            try:
                size, self._size = self._size, self._real.stat().st_size
            except FileNotFoundError:  # since the look above
                return "was deleted"
            if self._size < size:
                return "was truncated"
            if now >= self._checkpoint_at:
                self._checkpoint_at = now + self._intervals.checkpoint_s
                with suppress(sqlite3.DatabaseError):  # on a full disk the rows stay in the log
                    checkpoint(self._connection)
            damage = ""
            if now >= self._damage_at:
                self._damage_at = now + self._intervals.damage_s
                damage = self._damage()
        return Damage.of(damage) if damage else ""

    def shrink(self, bytes_max: int) -> None:
        """Return the space of deleted rows to the file system if the file is well above `bytes_max`.

        That happens after its limit was lowered.
        This rewrites the file, and needs free space of twice its new size. Without that space the file stays
        as it is.
        """
        pages, free, page_bytes = (
            self.first(f"PRAGMA {name}")[0] for name in ("page_count", "freelist_count", "page_size")
        )
        is_large = pages * page_bytes > bytes_max * (1 + SPARE_SHARE) and free > pages * SPARE_SHARE
        if not is_large or time.monotonic() < self._shrink_at:
            return
        self._shrink_at, self._size = time.monotonic() + SHRINK_AGAIN_S, 0
        with suppress(JournalUnwritable), errors_of_writing(self.path):
            self._connection.execute("VACUUM")
            self._shrink_at = 0.0
        with suppress(JournalError):
            self.first("PRAGMA wal_checkpoint(TRUNCATE)")

    def replace(self, fault: str, kept: KeptRows, last: Mapping[str, int]) -> None:
        """Replace the file by a new one with all rows that can still be read, and rename the old one.

        Readers never see a part of the new file.

        `fault` is what is wrong with the old file, for the operator. `kept` are rows from the caller's
        memory, which are written too. `last` has the highest position of each table, if known; new rows get
        higher ones. Raises JournalUnwritable if the disk refuses the new file.
        """
        with errors_of_writing(self.path):
            self._real = _real_path(self.path)
            self._real.parent.mkdir(parents=True, exist_ok=True)
            if file_id(self._real):
                self._lock_journal()  # another agent may have begun to write the file that is there now
            new = self._beside(".new")
            rows = self._fill(new, kept, last)
            aside = self._set_aside()
            new.replace(self._real)
        self._ids = []
        self._open()
        where = f"; the file there is now {aside}" if aside else ""
        self.reports.append(
            f"the journal {self.path} {fault}{where}; it continues in a new file with {rows:,} "
            "earlier records"
        )

    def _damage(self) -> str:
        # Returns what a new reader finds damaged, or what an earlier one has noted. The connection of this
        # object would not notice, because it has the most important pages in its cache.
        try:
            with errors_of_reading(self.path), closing(connect(self._real, "mode=rw")) as connection:
                reader = Database(self.path, connection)
                reader.first("SELECT count(*) FROM incidents")
                check_format(connection, self.path)
                note = reader.first("SELECT value FROM meta WHERE name = ?", (DAMAGE_NOTE,))
        except JournalDamaged as error:
            return error.reason
        except JournalError:
            return ""  # the file cannot be opened at the moment, which is no damage
        return str(note[0]) if note else ""

    # --- opening --------------------------------------------------------------------------------------------

    def _open(self) -> None:
        # Raises JournalError if neither a new file nor another attempt helps, for example because another
        # agent has the lock.
        check_is_file(self.path)
        with errors_of_writing(self.path):
            self._real = _real_path(self.path)
            self._real.parent.mkdir(parents=True, exist_ok=True)
        self._lock(self._beside(".lock"))
        with errors_of_writing(self.path):
            if not self._real.exists():
                # SQLite would apply the files left by a deleted journal to the new one.
                for ending in ("-wal", "-shm"):
                    self._beside(ending).unlink(missing_ok=True)
            connection = connect(self._real, "mode=rwc")
        try:
            self._lock_journal()
            self._prepare(connection)
        except BaseException:
            connection.close()
            raise
        self._connection.close()
        self._connection = connection
        self._ids = [file_id(self._beside(ending)) for ending in ("", "-wal", "-shm")]
        self._size = 0
        self._checkpoint_at = time.monotonic() + self._intervals.checkpoint_s
        self._locks.keep([self._beside(".lock"), self._real])
        self._write_process_id()

    def _prepare(self, database: sqlite3.Connection) -> None:
        mode = "TRUNCATE" if is_on_network(self._real) else "WAL"
        had_log = self._beside("-wal").exists()  # the first statement creates one
        with errors_of_writing(self.path):
            is_empty = not database.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
        if not is_empty:
            check_format(database, self.path)
        if had_log:
            self._check_log(database)  # before anything is written, since that would overwrite the log
        with errors_of_writing(self.path):
            database.execute(f"PRAGMA journal_mode = {mode}")
            if is_empty:
                create_tables(database)
            # A power failure can lose the last second, kill -9 nothing.
            database.execute("PRAGMA synchronous = NORMAL")
            with database:
                database.executemany("INSERT OR REPLACE INTO meta VALUES (?, ?)", self._meta.items())
                _upgrade(database)
                database.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")
            find_damage(database, self.path)

    def _check_log(self, database: sqlite3.Connection) -> None:
        # SQLite silently ignores everything behind a damaged place of the write-ahead log, so a copy of the
        # log is kept.
        log = self._beside("-wal")
        with suppress(sqlite3.DatabaseError, OSError):  # the next statements find other damage or a full disk
            valid_frames = checkpoint(database)
            if has_lost_transaction(log.read_bytes(), valid_frames):
                copy = self._beside(f"-wal{_time_stamp()}")
                shutil.copyfile(log, copy)
                self.reports.append(
                    f"the write-ahead log of the journal {self.path} is damaged; the newest records, "
                    f"usually of two seconds, are lost; a copy of the log is {copy}"
                )

    def _lock_journal(self) -> None:
        # The journal itself is locked as well, because it may have several names (hard links). On a network
        # file system this lock would also exclude readers, because it is then of the same kind as SQLite's.
        if not is_on_network(self._real):
            self._lock(self._real)

    def _lock(self, path: Path) -> None:
        # Raises JournalError if another agent has locked the file, and JournalUnwritable if it cannot be
        # locked.
        with errors_of_writing(self.path):
            if self._locks.take(path):
                return
        process = ""
        with suppress(OSError):
            process = self._beside(".lock").read_text().partition("\n")[0]
        raise JournalError(
            f"another agent (process {process or 'unknown'}) writes the journal {self.path}; "
            "stop it, or give this agent a journal of its own with --journal"
        )

    def _write_process_id(self) -> None:
        with suppress(OSError):  # it only makes a message more useful
            self._beside(".lock").write_text(f"{os.getpid()}\n")

    def _beside(self, ending: str) -> Path:
        return self._real.with_name(self._real.name + ending)

    def _first_page(self) -> bytes:
        with errors_of_writing(self.path), self._real.open("rb") as file:
            return file.read(PAGE_BYTES)

    def _read_into_memory(self) -> sqlite3.Connection:
        # Only the incidents and the newest rows, as far as they can be read.
        memory = empty_journal()
        with suppress(JournalError), closing(open_to_read(self.path)) as old:
            copy_rows(old, memory, {}, MEMORY_BYTES, {})
        return memory

    # --- replacing ------------------------------------------------------------------------------------------

    def _fill(self, new: Path, kept: KeptRows, last: Mapping[str, int]) -> int:
        # The copied rows may take half of the free space on the disk.
        new.unlink(missing_ok=True)
        repaired = self._beside(".repaired")
        with closing(connect(new, "mode=rwc")) as database:
            database.execute("PRAGMA journal_mode = MEMORY")
            database.execute("PRAGMA synchronous = OFF")  # it is synchronised once, when it is complete
            create_tables(database)
            with ExitStack() as cleanup:
                cleanup.callback(repaired.unlink, missing_ok=True)
                old = self._source(new, repaired)
                if old is not None and old is not self._connection:
                    cleanup.callback(old.close)
                rows = copy_rows(old, database, kept, shutil.disk_usage(new.parent).free // 2, last)
                if old is not None:
                    copy_sums(old, database)
        with new.open("rb") as file:
            os.fsync(file.fileno())
        return rows

    def _source(self, new: Path, repaired: Path) -> sqlite3.Connection | None:
        # None if no part of the damaged file can be read.
        connection = self._connection if self._ids else connect(self._real, "mode=rw")
        try:
            connection.execute("SELECT count(*) FROM incidents").fetchone()
        except sqlite3.DatabaseError:
            if not self._ids:
                connection.close()
            return open_with_new_header(self._real, new, repaired)
        return connection

    def _set_aside(self) -> Path | None:
        # Renames the file, and its write-ahead log, to a name with the time. Returns that name, or None if
        # there is no file. If another file has taken the place of the open one, the log beside it still
        # belongs to the open one. It is deleted, because SQLite would apply it to the wrong file.
        was_replaced = bool(self._ids) and file_id(self._real) != self._ids[0]
        for ending in ("-wal", "-shm"):
            if was_replaced and file_id(self._beside(ending)) in self._ids[1:]:
                self._beside(ending).unlink(missing_ok=True)
        stamp = _time_stamp()
        endings = (stamp if number == 1 else f"{stamp}-{number}" for number in count(1))
        aside = next(ending for ending in endings if not self._beside(ending).exists())
        if not self._real.exists() or not self._real.stat().st_size:
            return None
        try:
            os.link(self._real, self._beside(aside))  # so that there is a journal at the path at any time
        except OSError:
            self._real.rename(self._beside(aside))  # this file system has no hard links
        for ending in ("-wal", "-shm"):
            with suppress(FileNotFoundError):
                self._beside(ending).rename(self._beside(aside + ending))
        return self._beside(aside)


class _Locks:
    """The files that this process has locked against other processes."""

    # The system releases the locks of a killed agent, so no stale lock remains. A locked file stays open,
    # because closing it would also release SQLite's own locks on it:
    # https://www.sqlite.org/howtocorrupt.html, section 2.2.

    def __init__(self) -> None:
        self._files: dict[tuple[int, int] | None, BinaryIO] = {}

    def take(self, path: Path) -> bool:
        """Lock the file at `path`, and return True. Return False if another process has locked it.

        The file is created if it does not exist.
        """
        if file_id(path) in self._files:
            return True
        file = path.open("ab+")
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            file.close()
            return False
        self._files[file_id(path)] = file
        return True

    def keep(self, paths: list[Path]) -> None:
        """Release the locks of all files except those in `paths`."""
        kept = {file_id(path) for path in paths}
        for locked in self._files.keys() - kept:
            self._files.pop(locked).close()


def _real_path(path: Path) -> Path:
    # Unlike `Path.resolve`, this raises no RuntimeError if symbolic links form a circle. SQLite then reports
    # the error.
    return Path(os.path.realpath(path))


def is_on_network(path: Path) -> bool:
    """Return True if `path` is on a network file system, such as NFS.

    False if the operating system does not report that.
    """
    device = path.parent.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    with suppress(OSError), open("/proc/self/mountinfo") as mounts:
        for mount in mounts:
            before, _, after = mount.partition(" - ")
            if before.split()[2] == number:
                kind = after.split()[0]
                return kind in NETWORK_FILESYSTEMS or kind.startswith("fuse.")
    return False


def _time_stamp() -> str:
    """Return the current time as a suffix for a file name, such as `.20261203T101500Z`."""
    return time.strftime(".%Y%m%dT%H%M%SZ", time.gmtime())


def _upgrade(database: sqlite3.Connection) -> None:
    if not database.execute("SELECT 1 FROM pragma_table_info('cursors') WHERE name = 'follows'").fetchone():
        database.execute("ALTER TABLE cursors ADD COLUMN follows TEXT NOT NULL DEFAULT 'heartbeats'")
    for statement in (SUMS_TABLE, *PROBE_TABLES, *ATTEMPT_TABLES):
        database.execute(statement)
    database.execute("DROP INDEX IF EXISTS heartbeats_by_id")
    for index in INDEXES:
        database.execute(index)
