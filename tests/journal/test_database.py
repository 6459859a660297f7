"""Reading a journal that was copied, replaced or damaged, or that the reader may not write."""

import os
import shutil
import sqlite3

import pytest

from canary.journal import JournalDamaged, JournalUnwritable, database, follow
from tests.journal.journals import damage, execute, opened, selected, written
from tests.journal.permissions import read_only
from tests.outputs.records import closed, heartbeat, incident, incident_changed


@pytest.mark.parametrize("files", [["", "-wal", "-shm"], ["", "-wal"]])
def test_a_copy_of_an_open_journal_can_be_read_from_a_read_only_folder(path, tmp_path, files):
    there = tmp_path / "there"
    there.mkdir()
    with opened(path) as journal:
        journal.append([incident_changed(), closed(heartbeat())])
        for ending in files:
            shutil.copy(f"{path}{ending}", there)
    with read_only(there), follow(there / path.name) as follower:
        assert follower.incidents() == [incident()]
        assert follower.last_heartbeat() == 1
        with pytest.raises(JournalUnwritable):
            follower.advance_cursor("traces", 1)


def test_a_closed_journal_can_be_read_from_a_read_only_folder(path):
    written(path, incident_changed())
    with read_only(path.parent), follow(path) as follower:
        assert follower.incidents() == [incident()]


def test_a_reader_continues_in_the_file_that_replaces_the_journal(path, tmp_path):
    written(path, closed(heartbeat(1)))
    written(tmp_path / "other", closed(heartbeat(2)), closed(heartbeat(3)))
    with follow(path, check_every_s=0.0) as follower:
        assert follower.start_cursor("alerts", "transitions") == 0
        for ending in ("", "-wal", "-shm"):
            path.with_name(path.name + ending).unlink()
        assert follower.last().heartbeat.seq == 1
        os.replace(tmp_path / "other", path)
        assert [row.closed.heartbeat.seq for row in follower.heartbeats_after(1, 9)] == [3]
        follower.advance_cursor("alerts", 0)
        assert follower.waiting() == {"alerts": 0}  # it still counts transitions, not heartbeats


def test_a_reader_can_wait_for_a_journal_that_does_not_exist_yet(path):
    with follow(path, must_exist=False, check_every_s=0.0) as follower:
        assert follower.incidents() == []
        with pytest.raises(JournalUnwritable):
            follower.start_cursor("alerts", "transitions")
        path.touch()  # all that a full disk allows
        assert follower.incidents() == []
        written(path, incident_changed())
        assert follower.incidents() == [incident()]


def test_a_damaged_page_is_a_journal_error_and_is_noted_for_the_agent(path):
    written(path, *(closed(heartbeat(seq)) for seq in range(500)))
    damage(path, first_page=15)
    with follow(path) as follower, pytest.raises(JournalDamaged, match="is damaged") as damaged:
        follower.heartbeats_after(0, 500)
    reason = damaged.value.reason
    assert damaged.value.path == path
    assert "malformed" in reason
    assert str(damaged.value) == (
        f"the journal {path} is damaged ({reason}); `canary run` saves what can be read of it into a new file"
    )
    assert selected(path, "SELECT value FROM meta WHERE name = 'damaged'") == [(reason,)]


def test_a_row_that_cannot_be_decoded_is_a_journal_error(path):
    written(path, closed(heartbeat()), incident_changed())
    execute(path, "UPDATE heartbeats SET body = zeroblob(300)")
    execute(path, "UPDATE transitions SET event = 'nonsense'")
    execute(path, "UPDATE meta SET value = CAST(x'ff' AS TEXT) WHERE name = 'fleet'")
    with follow(path) as follower:
        for read in (follower.last, lambda: list(follower.transitions_before(9e9)), lambda: follower.fleet):
            with pytest.raises(JournalDamaged, match=r"cannot be decoded|Could not decode"):
                read()


@pytest.mark.parametrize(
    ("code", "is_damage"),
    [
        (sqlite3.SQLITE_CORRUPT_VTAB, True),
        (sqlite3.SQLITE_NOTADB, True),
        (sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY, True),
        (sqlite3.SQLITE_IOERR_READ, True),
        (sqlite3.SQLITE_IOERR_SHORT_READ, True),
        (sqlite3.SQLITE_IOERR_WRITE, False),
        (sqlite3.SQLITE_IOERR_FSYNC, False),
        (sqlite3.SQLITE_FULL, False),
        (sqlite3.SQLITE_BUSY, False),
    ],
)
def test_an_error_of_a_full_or_busy_disk_is_no_damage(code: int, is_damage: bool):
    """A damaged file is replaced by a new one, which must not happen because of an error that may pass."""
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = code
    assert database.is_damage(error) is is_damage
