"""Opens journals for tests, and imitates a killed agent and a full disk."""

import resource
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import trio

from canary.journal import open_journal
from canary.journal.file import FileIntervals
from tests.outputs.records import WALL_OFFSET_S
from tests.support.proving import HANG_S

KEPT = (86_400.0, 10**9)
"""Limits of a journal in most tests: its age in seconds and its size in bytes."""

PAGE_BYTES = 4096
"""Size of a page in SQLite files."""

REPOSITORY = Path(__file__).parents[2]


AT_EACH_CALL = FileIntervals(check_s=0.0, damage_s=0.0)
"""Makes a journal look for a missing or damaged file at each call."""


@contextmanager
def opened(path, wall_offset_s=WALL_OFFSET_S, **options):
    """Open a journal for writing."""
    with open_journal(path, "demo", wall_offset_s, **options) as journal:
        yield journal


def written(path, *events):
    """Write a journal with these events and close it."""
    with opened(path) as journal:
        journal.append(events)


def execute(path, script):
    """Run SQL statements on a file, as another program would."""
    with closing(sqlite3.connect(path)) as database:
        database.executescript(script)


def selected(path, query):
    """Return the rows of an SQL query on a file."""
    with closing(sqlite3.connect(path)) as database:
        return database.execute(query).fetchall()


def write_released(path, number):
    """Create the journal of this format that a released version wrote. Its SQL must never change."""
    execute(path, (REPOSITORY / f"tests/released/format-{number}.sql").read_text())


def without_sums(path):
    """Turn a journal into one of format 6."""
    execute(
        path,
        (
            "DROP TABLE sums; DROP TABLE probes; DROP TABLE probe_sums; "
            "DELETE FROM meta WHERE name = 'sums'; PRAGMA user_version = 6"
        ),
    )


def killed(path, copy):
    """Copy an open journal as kill -9 would leave it, and return the path of the copy."""
    for ending in ("", "-wal", ".sent"):
        if Path(f"{path}{ending}").is_file():
            shutil.copyfile(f"{path}{ending}", f"{copy}{ending}")
    return copy


@contextmanager
def child(script, *arguments):
    """Run a Python script in a process whose standard output can be read. Kill it at the end."""
    with subprocess.Popen(
        [sys.executable, "-c", script, *map(str, arguments)],
        cwd=REPOSITORY,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def full_disk(path, spare_bytes=0):
    """Let no file of this process grow beyond the current size of the journal's write-ahead log, plus
    `spare_bytes`.

    SQLite then gets the same errors as from a full disk.
    """
    return limited(resource.RLIMIT_FSIZE, path.with_name(path.name + "-wal").stat().st_size + spare_bytes)


@contextmanager
def limited(kind, limit):
    """Limit a resource of this process, such as `resource.RLIMIT_FSIZE`."""
    soft, hard = resource.getrlimit(kind)
    resource.setrlimit(kind, (limit, hard))
    try:
        yield
    finally:
        resource.setrlimit(kind, (soft, hard))


async def until(condition):
    """Wait until `condition()` is true. Files and other threads give no signal."""
    with trio.fail_after(HANG_S):
        while not condition():  # noqa: ASYNC110 - a condition has no event to wait for
            await trio.sleep(0.01)


def unexpected(text):
    """Fail the test: use it as `say` where no message is expected."""
    raise AssertionError(f"unexpected message: {text}")


def damage(path, first_page=0, size=100):
    """Overwrite the beginning of each page from `first_page` on, as a faulty disk may do."""
    with path.open("r+b") as file:
        for page in range(first_page, path.stat().st_size // PAGE_BYTES):
            file.seek(page * PAGE_BYTES)
            file.write(b"\xa5" * size)


def damage_results(path):
    """Damage the second half of a full journal, which contains only results of heartbeats.

    Opening it does not read them.
    """
    damage(path, first_page=path.stat().st_size // PAGE_BYTES // 2)
