"""What an agent does with a journal that is damaged, deleted, replaced, already in use, or on a disk that
refuses.
"""

import fcntl
import os
import resource
import shutil
import sqlite3
import time
from contextlib import contextmanager, nullcontext, suppress
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from canary.events import Change
from canary.journal import JournalError, JournalUnwritable, file, follow, open_journal
from canary.journal.file import FileIntervals
from tests.journal.journals import (
    AT_EACH_CALL,
    child,
    damage,
    damage_results,
    execute,
    killed,
    limited,
    selected,
    written,
)
from tests.journal.killed_writer import WRITER
from tests.journal.permissions import read_only
from tests.outputs.records import WALL_OFFSET_S, alarm, closed, heartbeat, incident, incident_changed, sent


def opened(path, intervals=AT_EACH_CALL):
    return open_journal(path, "demo", WALL_OFFSET_S, intervals=intervals)


pytestmark = pytest.mark.usefixtures("batch_rows")

FEW, MANY = 20, 600
"""Numbers of closed heartbeats.

MANY are more than a replacement copies at once, and fill most pages of the file.
"""


def fill(journal, count=FEW):
    """Write an open incident, an open heartbeat, and `count` closed ones."""
    journal.append([incident_changed(), sent(5000), *(closed(heartbeat(seq)) for seq in range(1, count + 1))])
    journal.start_cursor("traces", "heartbeats", count * 3 // 4)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    path = tmp_path_factory.mktemp("original") / "journal"
    with opened(path) as journal:
        fill(journal, MANY)
    return path


@pytest.fixture
def filled(path, original):
    """Put a journal with MANY heartbeats at `path`."""
    shutil.copy(original, path)


@pytest.fixture
def connections(monkeypatch):
    """Return the open connections to SQLite files.

    A list has them, because Python closes those without a reference.
    """
    found, connect = [], sqlite3.connect

    class Tracked(sqlite3.Connection):
        def close(self):
            super().close()
            found[:] = [one for one in found if one is not self]

    def tracked(*arguments, **options):
        found.append(connect(*arguments, factory=Tracked, **options))
        return found[-1]

    monkeypatch.setattr(sqlite3, "connect", tracked)
    return found


def check_continued(journal, count=FEW, lost_max=0):
    """Check that a journal written by `fill` has what was open, and its other rows at the same positions."""
    assert journal.incidents(open_only=True) == [incident()]
    assert [left.heartbeat.seq for left in journal.unsettled()] == [5000]
    assert journal.cursor("traces") == count * 3 // 4
    rows = journal.heartbeats_after(0, 5000)
    assert len(rows) >= count - lost_max
    assert all(row.position == row.closed.heartbeat.seq for row in rows if row.closed.heartbeat.seq < 5000)


def set_aside(path):
    """Return the files beside the journal that have a name with a time."""
    return sorted(found for found in path.parent.glob(f"{path.name}.2*") if found.suffix[-1] == "Z")


# --- damaged at the start -----------------------------------------------------------------------------------


def cut_in_half(path):
    os.truncate(path, path.stat().st_size // 2)


def damage_header(path):
    damage_range(path, 0, 60)


def damage_first_page(path):
    damage_range(path, 0, 1000)


def flip_a_bit_of_the_application(path):
    flip_bit(path, 68)


def flip_a_bit_of_the_format(path):
    flip_bit(path, 60)


def flip_bit(path, begin):
    """Flip one bit in the header of an SQLite file: https://www.sqlite.org/fileformat2.html#the_database_header."""
    (byte,) = path.read_bytes()[begin : begin + 1]
    with path.open("r+b") as damaged:
        damaged.seek(begin)
        damaged.write(bytes([byte ^ 1]))


def damage_an_index(path):
    ((page,),) = selected(path, "SELECT rootpage FROM sqlite_master WHERE name = 'heartbeats_by_seq'")
    damage_range(path, (page - 1) * 4096, 100)


def damage_range(path, begin, size):
    with path.open("r+b") as damaged:
        damaged.seek(begin)
        damaged.write(b"\xa5" * size)


@pytest.mark.parametrize(
    ("how", "lost_max"),
    [
        (damage_header, 0),
        (damage_first_page, 0),
        (damage_an_index, 0),
        (flip_a_bit_of_the_application, 0),
        (flip_a_bit_of_the_format, 0),
        (cut_in_half, 500),
    ],
)
def test_a_damaged_journal_is_set_aside_and_continued_in_a_new_file(path, filled, connections, how, lost_max):
    how(path)
    damaged = path.read_bytes()
    path.with_name(path.name + ".new").write_text("left by an agent that was killed while it made a new file")
    with opened(path) as journal:
        journal.log_sent([sent(7000)])
        journal.append([closed(heartbeat(6000)), sent(7000), closed(heartbeat(7000))])
        check_continued(journal, MANY, lost_max)
        assert journal.last().heartbeat.seq == 7000
        (report,) = journal.take_reports()
        assert len(connections) == 1
    assert connections == []
    (aside,) = set_aside(path)
    assert aside.read_bytes() == damaged
    assert f"the journal {path} is damaged" in report
    assert str(aside) in report
    assert (f"with {MANY + 1} earlier records" in report) == (lost_max == 0)
    others = {found.name for found in path.parent.iterdir() if not found.name.startswith(aside.name)}
    assert others == {path.name, f"{path.name}.lock"}


def test_a_journal_with_no_sound_page_is_replaced_and_leaves_no_connection_open(path, connections):
    written(path, incident_changed())
    damage(path)
    with opened(path) as journal:
        assert (len(journal.take_reports()), len(connections)) == (1, 1)


def test_a_damaged_journal_is_set_aside_where_files_cannot_have_two_names(path, monkeypatch):
    def link(*_):
        raise PermissionError

    written(path, incident_changed())
    damage_header(path)
    monkeypatch.setattr(os, "link", link)
    with opened(path) as journal:
        assert journal.incidents() == [incident()]
    assert len(set_aside(path)) == 1


def test_the_write_ahead_log_of_a_deleted_journal_is_not_applied_to_a_new_one(path):
    log = path.with_name(path.name + "-wal")
    with opened(path) as journal:
        fill(journal)
        left = log.read_bytes()
    path.unlink()
    log.write_bytes(left)
    with opened(path) as journal:
        assert (journal.incidents(), journal.last_heartbeat(), journal.take_reports()) == ([], 0, [])


def test_a_damaged_incident_is_noticed_at_the_start_and_the_other_rows_are_kept(path):
    with opened(path) as journal:
        fill(journal)
        journal.append([replace(incident_changed(), incident=incident(resolved=True, name="i2"))])
    execute(path, "UPDATE incidents SET body = zeroblob(300) WHERE id = 'i2'")
    with opened(path) as journal:
        check_continued(journal)
        assert "a row cannot be decoded" in journal.take_reports()[0]


def test_a_new_file_takes_at_most_half_of_the_free_space(path, filled, monkeypatch):
    with opened(path) as journal:
        free = SimpleNamespace(free=round(0.8 * journal.size_bytes()))
        monkeypatch.setattr(file.shutil, "disk_usage", lambda _: free)
        path.unlink()
        journal.maintain()
        assert 0 < len(journal.heartbeats_after(0, 5000)) < MANY
        assert journal.last().heartbeat.seq == MANY


def test_damaged_results_do_not_keep_an_agent_from_knowing_what_a_killed_one_had_sent(path, filled):
    with opened(path) as journal:
        journal.log_sent([sent(MANY), sent(6000)])
    damage_results(path)
    with opened(path) as journal:
        assert {left.heartbeat.seq for left in journal.unsettled()} >= {5000, 6000}
        assert "is damaged" in journal.take_reports()[0]


def test_damaged_results_are_read_as_far_as_possible_from_a_new_file(path, filled):
    def count_results():
        return len(journal.heartbeats_after(0, 5000))

    damage_results(path)
    with opened(path) as journal, limited(resource.RLIMIT_FSIZE, 0):
        assert journal.read_sound(count_results, otherwise=-1) == -1
    with opened(path) as journal:
        assert 0 < journal.read_sound(count_results, otherwise=-1) < MANY


@pytest.mark.parametrize("begin", [0, 24, 5000])
def test_a_damaged_write_ahead_log_is_reported_and_kept(path, tmp_path, begin):
    with opened(path) as journal:
        fill(journal)
        copy = killed(path, tmp_path / "killed")
    damage_range(copy.with_name("killed-wal"), begin, 3000)
    with opened(copy) as journal:
        journal.append([sent(1)])
        (report,) = journal.take_reports()
    assert f"the write-ahead log of the journal {copy} is damaged" in report
    assert len(list(tmp_path.glob("killed-wal.2*"))) == 1


@pytest.mark.slow
def test_the_write_ahead_log_of_a_killed_agent_is_not_reported_as_damaged(path):
    for _ in range(3):
        with child(WRITER, path) as running:
            for _ in range(50):
                running.stdout.readline()
        with opened(path) as journal:
            assert journal.take_reports() == []


@pytest.mark.parametrize("remains", ["zeros", "header"])
def test_a_journal_whose_first_page_was_not_written_is_set_aside(path, remains):
    """File systems leave zeros, or a shorter file, where data was not yet written at a power failure."""
    if remains == "header":
        with opened(path):
            pass
        os.truncate(path, 100)
    else:
        path.write_bytes(bytes(9000))
    size = path.stat().st_size
    with opened(path) as journal:
        journal.append([incident_changed()])
        assert journal.incidents() == [incident()]
    assert [found.stat().st_size for found in set_aside(path)] == [size]


def test_damage_that_only_a_reader_meets_is_repaired_by_the_agent(path, filled):
    damage(path, first_page=40, size=8)
    with opened(path) as journal:
        assert journal.take_reports() == []
        with follow(path) as follower, pytest.raises(JournalError):
            follower.heartbeats_after(0, 5000)
        journal.maintain()
        assert "is damaged" in journal.take_reports()[0]
        assert journal.incidents() == [incident()]


# --- lost while the agent runs ------------------------------------------------------------------------------


def move_away(path):
    path.rename(path.with_name("old"))


def replace_by_a_backup(path):
    written(path.with_name("backup"), alarm())
    path.with_name("backup").replace(path)


def empty(path):
    os.truncate(path, 0)


@pytest.mark.parametrize(
    ("how", "fault"),
    [
        (os.unlink, "was deleted"),
        (move_away, "was deleted"),
        (replace_by_a_backup, "was replaced by another file"),
        (empty, "was truncated"),
        (damage, "is damaged"),
        (flip_a_bit_of_the_application, "is damaged"),
    ],
)
def test_a_journal_that_is_lost_under_a_running_agent_is_continued(path, connections, how, fault):
    with opened(path) as journal:
        fill(journal)
        execute(path, "PRAGMA wal_checkpoint(TRUNCATE)")
        journal.maintain()
        journal.append([sent(5000)])
        how(path)
        journal.append([closed(heartbeat(6000))])
        journal.append([closed(heartbeat(6001))])
        (report,) = journal.take_reports()
        assert f"the journal {path} {fault}" in report
        assert len(connections) == 1
        with follow(path) as follower:
            assert follower.incidents(open_only=True) == [incident()]
            assert follower.last().heartbeat.seq == 6001
            assert follower.last_heartbeat() == FEW + 2
    if how in (damage, flip_a_bit_of_the_application):
        (aside,) = set_aside(path)
        assert aside.with_name(aside.name + "-wal").stat().st_size, "it has the newest rows"
    if how is replace_by_a_backup:
        (aside,) = set_aside(path)
        assert selected(aside, "SELECT event FROM transitions") == [("alarm",)], "the backup is kept whole"
    with opened(path) as journal:
        assert [left.heartbeat.seq for left in journal.unsettled()] == [5000]
        if how not in (empty, damage):
            check_continued(journal)


def test_a_journal_that_is_deleted_while_it_is_checked_is_replaced_and_no_fault_of_the_disk(
    path, monkeypatch
):
    look = file.file_id

    def look_before_the_deletion(found):
        before = look(found)
        monkeypatch.setattr(file, "file_id", look)
        path.unlink()
        return before

    with opened(path) as journal:
        fill(journal)
        monkeypatch.setattr(file, "file_id", look_before_the_deletion)
        journal.maintain()
        assert "was deleted" in journal.take_reports()[0]
        check_continued(journal)


def test_an_incident_that_was_resolved_before_the_journal_was_lost_is_resolved_in_the_new_file(path):
    with opened(path) as journal:
        journal.append([incident_changed()])
        journal.append([incident_changed(Change.RESOLVED)])
        path.unlink()
        journal.maintain()
        assert journal.incidents() == [incident(resolved=True)]


def test_an_incident_that_was_deleted_because_of_its_age_does_not_return_in_a_new_file(path):
    over = incident_changed(Change.RESOLVED)
    with opened(path) as journal:
        journal.append([over, replace(incident_changed(), incident=incident(name="i2"))])
        journal.append([closed(heartbeat(1, 400 * 86400.0))])
        journal.prune(over.incident.resolved_wall + 1, 10**9)
        path.unlink()
        journal.maintain()
        assert [one.id for one in journal.incidents()] == ["i2"]


def test_the_write_ahead_log_is_copied_into_the_journal_from_time_to_time(path, tmp_path):
    with opened(path, FileIntervals(check_s=0.0, damage_s=0.0, checkpoint_s=0.0)) as journal:
        journal.append([closed(heartbeat(7))])
        journal.maintain()
        with follow(shutil.copy(path, tmp_path / "without its log")) as copied:
            assert copied.last().heartbeat.seq == 7
        journal.append([closed(heartbeat(seq)) for seq in range(8, 200)])
        with limited(resource.RLIMIT_FSIZE, path.stat().st_size):
            journal.maintain()  # on a full disk the rows stay in the log
        assert (journal.last().heartbeat.seq, journal.take_reports()) == (199, [])


def test_two_files_that_are_set_aside_in_one_second_are_both_kept(path, monkeypatch):
    now = time.strptime("2026-12-03 10:15", "%Y-%m-%d %H:%M")
    monkeypatch.setattr(time, "gmtime", lambda *_: now)
    with opened(path) as journal:
        for _ in range(2):
            replace_by_a_backup(path)
            journal.maintain()
    names = sorted(found.name for found in path.parent.glob(f"{path.name}.2*"))
    assert names == [f"{path.name}.20261203T101500Z", f"{path.name}.20261203T101500Z-2"]


def test_a_disk_that_damages_each_new_file_is_not_filled_with_files_set_aside(path):
    with opened(path) as journal:
        for _ in range(2):
            execute(path, "INSERT OR REPLACE INTO meta VALUES ('damaged', 'test')")
            with pytest.raises(JournalUnwritable) if set_aside(path) else nullcontext():
                journal.maintain()
        assert len(set_aside(path)) == 1


@contextmanager
def no_more_files(but=0):
    """Let this process open no further file, or only a few."""
    next_free = os.dup(0)
    os.close(next_free)
    with limited(resource.RLIMIT_NOFILE, next_free + but):
        yield


def test_a_journal_that_the_agent_cannot_open_again_for_a_moment_is_written_and_not_replaced(path):
    with opened(path) as journal:
        fill(journal)
        with no_more_files():
            journal.maintain()
            journal.append([closed(heartbeat(6000))])
        assert journal.take_reports() == set_aside(path) == []
        assert journal.last().heartbeat.seq == 6000


@pytest.mark.parametrize("files", range(4))
def test_a_journal_that_its_agent_cannot_open_to_read_raises_a_journal_error(path, files):
    """SQLite opens up to three files, and keeps one that is closed while the same process writes the
    journal.
    """
    with opened(path) as journal:
        fill(journal)
        with no_more_files(but=files), suppress(JournalError), follow(path) as follower:
            assert follower.last().heartbeat.seq == FEW


# --- a disk that refuses ------------------------------------------------------------------------------------


def patient(path):
    return open_journal(path, "demo", 0.0, wait_for_disk=True, intervals=AT_EACH_CALL)


def test_what_was_only_logged_before_a_kill_is_known_although_the_disk_refuses(path):
    with opened(path) as journal:
        journal.append([sent(1)])
        journal.log_sent([sent(2)])
    with read_only(path.parent), patient(path) as journal:
        assert [left.heartbeat.seq for left in journal.unsettled()] == [1, 2]


def test_a_journal_in_a_folder_that_cannot_be_made_is_written_once_it_can(path):
    path.parent.joinpath("in the way").write_text("a file")
    path = path.parent / "in the way" / "journal"
    with pytest.raises(JournalError, match="cannot write the journal"), opened(path):
        pass
    with patient(path) as journal:
        assert (journal.incidents(), journal.unsettled()) == ([], [])
        with pytest.raises(JournalUnwritable, match=r"^File exists$"):
            journal.append([incident_changed()])
        path.parent.unlink()
        journal.append([incident_changed()])
        assert journal.incidents() == [incident()]


def test_an_agent_continues_the_incidents_of_a_journal_that_it_can_only_read(path):
    written(path, incident_changed(), sent(1))
    with read_only(path.parent):
        with pytest.raises(JournalError, match="Read-only file system"), opened(path):
            pass
        with patient(path) as journal:
            assert journal.incidents() == [incident()]
            assert [left.heartbeat.seq for left in journal.unsettled()] == [1]
            with pytest.raises(JournalUnwritable):
                journal.append([sent(2)])


# --- two agents ---------------------------------------------------------------------------------------------


def test_a_second_agent_cannot_write_the_same_journal_under_any_name(path, tmp_path):
    other = tmp_path / "elsewhere"
    other.mkdir()
    with opened(path):
        os.symlink(path, other / "symbolic")
        os.link(path, other / "hard")
        for name in (path, other / "symbolic", other / "hard", other / ".." / path.name):
            with pytest.raises(JournalError) as refused:
                open_journal(name, "demo", 0.0).__enter__()
            # A hard link has another lock file, so the process is not known.
            process = "unknown" if name.name == "hard" else os.getpid()
            assert str(refused.value) == (
                f"another agent (process {process}) writes the journal {name}; "
                "stop it, or give this agent a journal of its own with --journal"
            )


def test_an_agent_does_not_take_a_file_that_another_agent_has_begun_to_write(path):
    with opened(path) as journal:
        for name in (path, path.with_name(path.name + ".lock")):
            name.unlink()
        with opened(path), pytest.raises(JournalUnwritable, match=f"another agent .process {os.getpid()}"):
            journal.append([sent(1)])
        journal.append([sent(1)])


# --- file systems -------------------------------------------------------------------------------------------


def mount_as(kind, path, monkeypatch):
    """Let the operating system report that `path` is on a file system of this type."""
    device = path.parent.stat().st_dev
    mounts = [
        "22 1 0:999 / /elsewhere rw shared:1 - nfs4 server:/ rw",
        f"23 1 {os.major(device)}:{os.minor(device)} / / rw,relatime shared:1 - {kind} /dev/x rw",
    ]
    monkeypatch.setattr(file, "open", lambda _: nullcontext(mounts), raising=False)


def test_a_journal_on_a_network_file_system_has_no_write_ahead_log(path, monkeypatch):
    written(path, incident_changed())
    mount_as("nfs4", path, monkeypatch)
    with opened(path) as journal, follow(path) as follower:
        journal.append([closed(heartbeat())])
        assert follower.last_heartbeat() == 1
        assert not path.with_name(path.name + "-wal").exists()


@pytest.mark.parametrize(
    ("kind", "is_remote"), [("ext4", False), ("nfs4", True), ("fuse.sshfs", True), ("fuseblk", False)]
)
def test_the_type_of_a_file_system_is_read_from_the_system(path, monkeypatch, kind, is_remote):
    assert not file.is_on_network(path)
    mount_as(kind, path, monkeypatch)
    assert file.is_on_network(path) is is_remote


# --- connections --------------------------------------------------------------------------------------------


def test_a_reader_closes_the_journal_that_was_replaced(path, connections):
    written(path, incident_changed())
    with follow(path, check_every_s=0.0) as follower:
        usual = len(connections)
        replace_by_a_backup(path)
        assert len(follower.transitions_after(0, 9)) == 1
        assert len(connections) == usual


def test_a_journal_that_another_agent_has_locked_leaves_no_connection_open(path, connections):
    written(path, incident_changed())
    with path.open("rb") as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        with pytest.raises(JournalError, match="another agent"), opened(path):
            pass
    assert connections == []
