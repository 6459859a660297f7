"""Opens the SQLite file of a journal, and turns every error of SQLite into one of the journal's own.

This is the only module of the journal that knows SQLite's exceptions. Everything else reads through
`Database.query` and writes in `Database.transaction`.
"""

import os
import sqlite3
import stat
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Any

import msgspec

from canary.errors import UserError
from canary.journal.rows import APPLICATION_ID, READABLE, SCHEMA, SCHEMA_VERSION

BUSY_WAIT_S = 5.0
"""How long to wait for SQLite's lock.

Saving a cursor holds it for a millisecond; a longer wait means a stuck process.
"""

CHECKPOINT_WAIT_S = 0.1
"""How long a checkpoint waits for other connections. Then it goes on without their locks, because a report
may read for many seconds."""

CHECK_EVERY_S = 1.0
"""How often an open journal looks whether another file is at its path.

A look is one `stat`, of some microseconds.
"""

DAMAGE_NOTE = "damaged"
"""Name in `meta` under which a reader that found damage reports it to the agent that writes the file."""

FORMAT_MAX = 100
"""No version of canary writes a higher format. A file that names one has a damaged header."""

DECODING_ERRORS = (zlib.error, msgspec.MsgspecError, LookupError, TypeError, ValueError)
"""Errors from decoding a row that is not as it was written."""

_DAMAGED = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_FORMAT, sqlite3.SQLITE_CONSTRAINT}
"""Result codes of a damaged file. No statement of this package violates a constraint of a sound one."""

_UNREADABLE = {
    sqlite3.SQLITE_IOERR_READ,
    sqlite3.SQLITE_IOERR_SHORT_READ,
    sqlite3.SQLITE_IOERR_CORRUPTFS,
    sqlite3.SQLITE_IOERR_DATA,
}
"""Extended result codes of a disk that does not return what was written. All other I/O errors may pass."""


class JournalError(UserError):
    """Raised when a journal cannot be opened or read. The message names the remedy."""

    exit_code = 2
    path: Path | None = None
    """The journal, if it was open already and could not be read further."""


class JournalMissing(JournalError):
    """Raised when a journal does not exist or is an empty file, which a full disk can leave."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"there is no journal at {path}; `canary run` writes one")


class JournalTimeout(JournalError):
    """Raised when a query is interrupted because the time of `Follower.limit_time` is over."""


class JournalUnwritable(Exception):
    """Raised when the disk refuses a write, for example because it is full.

    The transaction saved nothing and may be retried.
    """


class JournalDamaged(JournalError, JournalUnwritable):
    """Raised when a journal is damaged and can be neither read nor written.

    Try again after some seconds: a running agent moves the damaged file away, and copies all readable rows to
    a new one.
    """

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(
            f"the journal {path} is damaged ({reason}); `canary run` saves what can be read of it "
            "into a new file"
        )
        self.reason = reason


class Database:
    """A connection to an SQLite file that raises JournalError or JournalUnwritable for SQLite's errors."""

    def __init__(self, path: Path, connection: sqlite3.Connection) -> None:
        self.path = path
        self._connection = connection

    def connected(self) -> sqlite3.Connection:
        """Return the open connection. Raises JournalError if the file cannot be opened."""
        return self._connection

    def query(
        self, sql: str, values: Any = (), decode: Callable[..., Any] = lambda *row: row
    ) -> Iterator[Any]:
        """Run an SQL query, and yield `decode(*row)` for each row of the result.

        `values` are the parameters of the query. Rows are read one at a time. Raises JournalError if the
        database cannot be read.
        """
        with errors_of_reading(self.path):
            for row in self.connected().execute(sql, values):
                yield decoded(self.path, decode, row)

    def first(self, sql: str, values: Any = (), decode: Callable[..., Any] = lambda *row: row) -> Any:
        """Run an SQL query, and return `decode(*row)` for its first row, or None if it finds no row.

        `values` are the parameters of the query. Raises JournalError if the database cannot be read.
        """
        return next(self.query(sql, values, decode), None)

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Run a `with` block as one database transaction, and yield the SQLite connection.

        If the block raises an exception, none of its changes are saved.

        Raises:
            JournalDamaged: if the database file is damaged.
            JournalUnwritable: if the disk refuses the changes for another reason, such as lack of space.
        """
        with errors_of_writing(self.path):
            connection = self.connected()
            with connection:
                yield connection


class FollowedDatabase(Database):
    """A connection for reading a journal. If another file takes its place, the connection reads the new one.

    An agent replaces a damaged journal in this way. Positions and cursors stay valid, because the new file
    continues the numbering.
    """

    def __init__(self, path: Path, must_exist: bool, check_every_s: float = CHECK_EVERY_S) -> None:
        check_is_file(path)
        if must_exist and file_id(path) is None:
            raise JournalMissing(path)
        super().__init__(path, empty_database())
        self._must_exist, self._check_every_s = must_exist, check_every_s
        self._file: tuple[int, int] | None = None
        self._check_at = 0.0
        try:
            self._follow_path()
        except BaseException:
            self.close()
            raise
        if self._file is None:
            create_tables(self._connection)
            self._connection.execute("PRAGMA query_only = ON")  # a cursor saved here would be lost

    def connected(self) -> sqlite3.Connection:
        if monotonic() >= self._check_at:
            self._follow_path()
        return self._connection

    def query(
        self, sql: str, values: Any = (), decode: Callable[..., Any] = lambda *row: row
    ) -> Iterator[Any]:
        try:
            yield from super().query(sql, values, decode)
        except JournalError as error:
            error.path = self.path
            if isinstance(error, JournalDamaged):
                self._report(error)
            raise

    def close(self) -> None:
        self._connection.close()

    def _follow_path(self) -> None:
        # While no file at the path can be opened, the one that was open before stays open.
        try:
            found = file_id(self.path)
            if found is not None and found != self._file:
                connection = open_to_read(self.path)
                self.close()
                self._file, self._connection = found, connection
        except JournalError:
            if self._must_exist:
                raise
        self._check_at = monotonic() + self._check_every_s

    def _report(self, error: JournalDamaged) -> None:
        # A note for the agent that writes this file. It may not have read the damaged part itself.
        with suppress(JournalUnwritable), self.transaction() as connection:
            connection.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (DAMAGE_NOTE, error.reason))


def create_tables(database: sqlite3.Connection) -> None:
    """Create the journal's tables in an empty SQLite database."""
    database.executescript(
        f"BEGIN; {SCHEMA} PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {SCHEMA_VERSION}; "
        "COMMIT;"
    )


def empty_database() -> sqlite3.Connection:
    """Return a connection to a database in memory without tables.

    It takes a tenth of the time of `empty_journal`.
    """
    return sqlite3.connect(":memory:", check_same_thread=False)


def empty_journal() -> sqlite3.Connection:
    """Return a connection to an empty journal in memory, for use while the file cannot be opened."""
    database = empty_database()
    create_tables(database)
    return database


def file_id(path: Path) -> tuple[int, int] | None:
    """Return the device and inode that identify a file, or None if there is no regular file at `path`.

    Raises JournalError if the file system reports another error.
    """
    try:
        found = path.stat()
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise JournalError(f"cannot open the journal {path}: {error.strerror}") from error
    return (found.st_dev, found.st_ino) if stat.S_ISREG(found.st_mode) else None


def connect(path: Path, options: str) -> sqlite3.Connection:
    """Open an SQLite file and return the connection.

    `options` are query parameters of an SQLite URI, such as `mode=rwc`. Raises sqlite3.OperationalError.
    """
    uri = f"{path.absolute().as_uri()}?{options}"
    # A transaction takes the write lock at its begin. SQLite does not wait for it in a transaction that has
    # read already.
    return sqlite3.connect(
        uri, uri=True, timeout=BUSY_WAIT_S, isolation_level="IMMEDIATE", check_same_thread=False
    )


def checkpoint(connection: sqlite3.Connection) -> int:
    """Copy the write-ahead log into the file, and return its number of frames. Raises sqlite3.DatabaseError.

    SQLite before 3.51.3 can damage the file if another connection writes while a checkpoint of a fully copied
    log begins (the "WAL-reset bug"). The mode FULL takes the write lock first. The agent's automatic
    checkpoints need no lock: they follow its own commit, which no other connection copies.
    """
    connection.execute(f"PRAGMA busy_timeout = {CHECKPOINT_WAIT_S * 1000:.0f}")
    try:
        return int(connection.execute("PRAGMA wal_checkpoint(FULL)").fetchone()[1])
    finally:
        connection.execute(f"PRAGMA busy_timeout = {BUSY_WAIT_S * 1000:.0f}")


def open_to_read(path: Path) -> sqlite3.Connection:
    """Open a journal for reading. The file and its folder may be read-only.

    Raises JournalError if the file cannot be read, or is another program's file.
    """
    # SQLite keeps the index of the write-ahead log in a file beside the journal. If it cannot create that
    # file, it builds the index in memory, but only for a connection with an exclusive lock. Such a connection
    # must not lock the file really, since it cannot be written. Without a write-ahead log, the file is
    # complete by itself. See https://www.sqlite.org/wal.html, "Read-Only Databases" and "Use of WAL Without
    # Shared-Memory".
    check_is_file(path)
    with errors_of_reading(path):
        connection = connect(path, "mode=rw")
    try:
        if not _has_log_index(connection):
            connection.close()
            has_log = path.resolve().with_name(path.resolve().name + "-wal").exists()
            with errors_of_reading(path):
                connection = connect(path, "mode=ro&vfs=unix-none" if has_log else "immutable=1")
                connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        check_format(connection, path)
        connection.execute("PRAGMA wal_autocheckpoint = 0")  # see `checkpoint`
    except JournalError:
        connection.close()
        raise
    return connection


def check_is_file(path: Path) -> None:
    """Raise JournalError if there is a directory, a pipe or a device at `path`.

    SQLite could wait for it for ever.
    """
    if os.path.exists(path) and not os.path.isfile(path):
        raise JournalError(f"the journal {path} is not a file; give another path with --journal")


def _has_log_index(connection: sqlite3.Connection) -> bool:
    # SQLite cannot create the index of the write-ahead log where the folder is read-only.
    try:
        connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
    except sqlite3.DatabaseError as error:
        return _code(error) & 0xFF not in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY)
    return True


def check_format(database: sqlite3.Connection, path: Path) -> None:
    """Check that the database at `path` is a journal that this version can read.

    Raises JournalMissing if it is empty, JournalDamaged if it is a journal with a damaged header, and
    JournalError if it is no journal or its format is too new.
    """
    try:
        (application,) = database.execute("PRAGMA application_id").fetchone()
        (version,) = database.execute("PRAGMA user_version").fetchone()
        is_empty = not database.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
    except sqlite3.OperationalError as error:
        raise JournalError(f"cannot open the journal {path}: {error}") from error
    except sqlite3.DatabaseError as error:
        raise JournalError(f"{path} is not a journal: {error}") from error
    if is_empty:
        raise JournalMissing(path)
    if application != APPLICATION_ID and _has_tables_of_journal(database, path):
        raise JournalDamaged(path, "its header names another application")
    if application != APPLICATION_ID:
        raise JournalError(
            f"{path} is an SQLite file, but not a journal of canary; give another path with --journal"
        )
    if not 0 < version <= FORMAT_MAX:
        raise JournalDamaged(path, f"its header names the format {version}")
    if version not in READABLE:
        raise JournalError(
            f"the journal {path} has format {version}, this version of canary reads formats up to "
            f"{SCHEMA_VERSION}; use the version that wrote it, or give another path with --journal"
        )


def _has_tables_of_journal(database: sqlite3.Connection, path: Path) -> bool:
    with errors_of_reading(path), closing(empty_journal()) as journal:
        tables = (
            "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT IN ('sums', 'probes', "
            "'probe_sums', 'attempts')"
        )
        return set(journal.execute(tables)) <= set(database.execute(tables))


@contextmanager
def errors_of_reading(path: Path) -> Iterator[None]:
    """Convert SQLite's exceptions in a `with` block to JournalError, or to JournalDamaged for a damaged file.

    `path` is the database file that the block reads.
    """
    try:
        yield
    except (sqlite3.DatabaseError, OSError) as error:
        if is_damage(error):
            raise JournalDamaged(path, str(error)) from error
        if _code(error) == sqlite3.SQLITE_INTERRUPT:
            raise JournalTimeout(f"cannot read the journal {path}: {error}") from error
        raise JournalError(f"cannot read the journal {path}: {error}") from error


@contextmanager
def errors_of_writing(path: Path) -> Iterator[None]:
    """Convert exceptions of SQLite and the operating system in a `with` block that writes the file `path`.

    They become JournalDamaged if the file is damaged, and otherwise JournalUnwritable, for example if the
    disk is full.
    """
    try:
        yield
    except JournalDamaged:
        raise
    except JournalError as error:
        raise JournalUnwritable(str(error)) from error
    except (sqlite3.DatabaseError, OSError) as error:
        if is_damage(error):
            raise JournalDamaged(path, str(error)) from error
        raise JournalUnwritable(getattr(error, "strerror", None) or str(error)) from error


def remedy_for(error: JournalUnwritable) -> str:
    """Return what a person can do about a write that was refused."""
    cause = error.__cause__
    code = _code(cause) & 0xFF if isinstance(cause, Exception) else 0
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        return "end the program that holds its lock, such as `sqlite3` or a backup, and try again"
    is_denied = code in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN) or type(cause) is PermissionError
    if is_denied and os.geteuid() != 0:
        return "use the account of the agent, or root"
    return "check that its disk has room and can be written"


def is_damage(error: Exception) -> bool:
    """Return True if this SQLite error means that the file is damaged.

    A temporary problem, such as a full disk, is no damage.
    """
    code = _code(error)
    # Python's module raises this type without a code of SQLite if a text in a row is not UTF-8.
    is_invalid_text = isinstance(error, sqlite3.OperationalError) and not code
    return code & 0xFF in _DAMAGED or code in _UNREADABLE or is_invalid_text


def _code(error: Exception) -> int:
    # An error that Python raised has no code.
    return int(getattr(error, "sqlite_errorcode", 0))


def decoded(path: Path, decode: Callable[..., Any], row: tuple[Any, ...]) -> Any:
    """Return `decode(*row)` for a row of the journal at `path`.

    Raises JournalDamaged if the row cannot be decoded.
    """
    try:
        return decode(*row)
    except DECODING_ERRORS as error:
        raise JournalDamaged(path, f"a row cannot be decoded: {error}") from error
