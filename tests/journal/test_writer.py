import os
import signal
import sqlite3
import threading
from contextlib import closing

import pytest
from msgspec.structs import replace

from canary.events import FailedElsewhere, Kind, SentElsewhere, Stalled
from canary.journal import JournalError, JournalUnwritable, follow, open_journal
from canary.journal.marks import MARKS_MAX
from tests.journal.journals import child, full_disk, opened, selected, written
from tests.journal.killed_writer import WRITER
from tests.outputs.records import (
    WALL_OFFSET_S,
    closed,
    complete_record,
    failed,
    heartbeat,
    incident,
    incident_changed,
    sent,
    trial,
)

PLENTY = 10**9


def test_a_row_is_marked_failed_even_if_every_route_delivered_and_trials_are_not_stored(path):
    written(path, closed(heartbeat(1)), complete_record(), failed(heartbeat(3)), trial(Kind.STALE))
    assert selected(path, "SELECT failed FROM heartbeats ORDER BY position") == [(0,), (1,), (1,)]
    assert selected(path, "SELECT * FROM transitions") == []


def failed_elsewhere(seq):
    return FailedElsewhere(heartbeat(seq).id, 110.0)


def test_a_heartbeat_that_failed_elsewhere_gets_a_further_row_with_that_mark(path):
    written(path, closed(heartbeat(1)), failed(heartbeat(2)), closed(heartbeat(4)))
    with opened(path) as journal:  # the mark is added after a restart too, and only once
        journal.append([failed_elsewhere(seq) for seq in (1, 1, 2, 3, 4)])
        journal.append([failed_elsewhere(1)])
        rows = journal.heartbeats_after(0, 10)
    assert [(row.closed.heartbeat.seq, bool(row.closed.failed_elsewhere), row.failed) for row in rows] == [
        (1, False, False),
        (2, False, True),  # it is exported without a mark
        (4, False, False),
        (1, True, False),
        (4, True, False),
    ]
    assert replace(rows[3].closed, failed_elsewhere=rows[0].closed.failed_elsewhere) == rows[0].closed


def test_a_result_that_comes_after_the_report_of_another_agent_is_marked_too(path):
    with opened(path) as journal:
        journal.append([failed_elsewhere(1)])
        journal.append([closed(heartbeat(1)), closed(heartbeat(2)), failed_elsewhere(2)])
        rows = journal.heartbeats_after(0, 10)
    assert [(row.closed.heartbeat.seq, row.closed.failed_elsewhere) for row in rows] == [(1, True), (2, True)]


def test_an_event_that_is_no_heartbeat_waits_while_a_reader_saves_its_cursor(path):
    with opened(path) as journal, closing(sqlite3.connect(path, check_same_thread=False)) as reader:
        reader.execute("INSERT INTO cursors VALUES ('traces', 0, 'heartbeats')")
        saving = threading.Timer(0.1, reader.commit)
        saving.start()
        try:
            journal.append([Stalled(100.0, 2.0, "too little CPU")])
        finally:
            saving.join()
        assert len(journal.transitions_after(0, 10)) == 1


def test_the_reports_of_other_agents_take_bounded_memory(path):
    with opened(path) as journal:
        journal.append([failed_elsewhere(seq) for seq in range(1, MARKS_MAX + 2)])
        journal.append([closed(heartbeat(1)), closed(heartbeat(2))])
        first, last = journal.heartbeats_after(0, 10)
    assert (bool(first.closed.failed_elsewhere), bool(last.closed.failed_elsewhere)) == (False, True)


def test_heartbeats_of_all_agents_are_unsettled_in_the_order_of_sending_until_they_are_closed(path):
    remote = heartbeat(1)
    with opened(path) as journal:
        journal.append([SentElsewhere(remote, at=104.0, sent_at=100.5)])
        journal.append([sent(seq, due_at=at) for seq, at in ((10, 103.0), (2, 101.0), (3, 102.0))])
        first, *_, last = left = journal.unsettled()
        assert [one.heartbeat.seq for one in left] == [2, 3, 10, 1]
        assert first.heartbeat == heartbeat(2, due_at=101.0)
        assert first.sent_wall == pytest.approx(101.001 + WALL_OFFSET_S, abs=1e-5)
        assert (last.heartbeat, last.sent_wall) == (remote, 104.0 + WALL_OFFSET_S)
        journal.append([closed(remote), closed(heartbeat(3))])
        assert [one.heartbeat.seq for one in journal.unsettled()] == [2, 10]


def test_an_unsettled_heartbeat_has_times_on_the_clock_of_the_new_run(path):
    with opened(path) as journal:
        journal.append([sent(1, due_at=100.0)])
        journal.log_sent([sent(2, due_at=101.0)])
    with opened(path, wall_offset_s=WALL_OFFSET_S + 90.0) as journal:
        written_before, logged = journal.unsettled()
    for left, due_at in ((written_before, 10.0), (logged, 11.0)):
        due_wall = WALL_OFFSET_S + 90.0 + due_at
        assert (left.heartbeat.due_at, left.heartbeat.due_wall) == (pytest.approx(due_at), due_wall)
        assert left.sent_wall == pytest.approx(due_wall + 0.001, abs=1e-5)


def test_kill_9_loses_nothing_that_was_written_and_leaves_no_lock(path):
    with child(WRITER, path) as writer:
        last = 0
        while last < 50:
            last = int(writer.stdout.readline())
        with pytest.raises(JournalError, match=f"another agent .process {writer.pid}"), opened(path):
            pass
        os.kill(writer.pid, signal.SIGKILL)
        last = max([last, *map(int, writer.stdout.read().split())])
    with opened(path) as journal:
        kept = {row.closed.heartbeat.seq for row in journal.heartbeats_after(0, 100_000)}
        left = {unsettled.heartbeat.seq for unsettled in journal.unsettled()}
    assert kept | left >= set(range(1, last + 1))
    assert not kept & left
    assert {seq for seq in kept if seq <= last} == set(range(1, last + 1, 2))


def test_a_file_that_is_not_a_journal_is_rejected_and_not_changed(path):
    path.write_text("shopping list\n" * 100)
    with pytest.raises(JournalError, match="file is not a database"):
        open_journal(path, "demo", 0.0).__enter__()
    assert path.read_text().startswith("shopping list")


@pytest.mark.parametrize("make", [os.mkfifo, os.mkdir])
def test_a_pipe_or_a_directory_is_no_journal(path, make):
    make(path)
    for way in (lambda: open_journal(path, "demo", 0.0), lambda: follow(path)):
        with pytest.raises(JournalError, match="is not a file; give another path with --journal"):
            way().__enter__()


@pytest.mark.parametrize("name", ["file/fleet.journal", "circle"])
def test_a_path_that_cannot_be_written_is_one_clear_error(tmp_path, name):
    (tmp_path / "file").touch()
    (tmp_path / "circle").symlink_to("circle")
    with pytest.raises(JournalError, match="cannot write the journal"):
        open_journal(tmp_path / name, "demo", 0.0).__enter__()


def beat(seq):
    """Return the heartbeat with this sequence number; one is due each second."""
    return heartbeat(seq, float(seq))


def began(seq):
    """Return when `beat(seq)` is due, as Unix time."""
    return beat(seq).due_wall


def of_seq(seq):
    """Return a transition at the time at which `beat(seq)` is due."""
    return Stalled(began(seq) - WALL_OFFSET_S, 0.5)


def test_resolved_incidents_are_deleted_after_13_months_and_open_ones_are_kept(path):
    with opened(path) as journal:
        over = replace(incident(resolved=True), id="i0")
        journal.append([incident_changed(), replace(incident_changed(), incident=over)])
        assert over.resolved_wall is not None
        journal.prune(over.resolved_wall + 1, PLENTY)
        assert len(journal.incidents()) == 2
        journal.append([closed(beat(400 * 86400))])
        journal.prune(began(370 * 86400), PLENTY)
        assert [one.id for one in journal.incidents()] == ["i1"]


def test_a_journal_that_is_too_large_loses_delivered_heartbeats_before_failed_ones(path, batch_rows):
    total = 4 * batch_rows
    beats = [failed(beat(seq)) if seq % 10 == 0 else closed(beat(seq)) for seq in range(1, total + 1)]
    with opened(path) as journal:
        journal.append(beats)
        whole = journal.size_bytes()
        assert journal.prune(0.0, whole) == 0
        dropped = journal.prune(0.0, whole * 4 // 5)
        assert 0 < dropped < total * 0.9
        assert journal.size_bytes() <= whole * 4 // 5
        kept = [row.closed.heartbeat.seq for row in journal.heartbeats_after(0, total)]
        assert [seq for seq in kept if seq % 10 == 0] == list(range(10, total + 1, 10))
        delivered = [seq for seq in range(1, total + 1) if seq % 10]
        assert [seq for seq in kept if seq % 10] == delivered[dropped:]
        journal.prune(0.0, 0)
        assert journal.heartbeats_after(0, 10) == []
        assert journal.dropped() == {"heartbeats": total}


def test_old_rows_are_deleted_and_counted_also_for_each_reader_that_has_not_had_them(path):
    with opened(path) as journal:
        assert journal.start_cursor("traces", "heartbeats") == 0
        assert journal.start_cursor("traces.failures", "failures") == 0
        assert journal.start_cursor("alerts", "transitions") == 0
        journal.append([closed(beat(seq)) for seq in range(1, 9)] + [failed(beat(9))])
        journal.append([of_seq(seq) for seq in range(1, 8)])
        journal.advance_cursor("traces", 2)
        assert journal.waiting() == {"traces": 6, "traces.failures": 1, "alerts": 7}
        assert [journal.prune(began(7), PLENTY) for _ in range(2)] == [6 + 6, 0]
        assert [row.closed.heartbeat.seq for row in journal.heartbeats_after(0, 10)] == [7, 8, 9]
        assert journal.dropped() == {
            "heartbeats": 6,
            "transitions": 6,
            "unread_traces": 4,
            "unread_alerts": 6,
        }
        assert journal.waiting() == {"traces": 2, "traces.failures": 1, "alerts": 1}


def test_a_batch_that_the_disk_refuses_is_not_written_in_part(path):
    with opened(path) as journal:
        with full_disk(path), pytest.raises(JournalUnwritable):
            journal.append([sent(seq) for seq in range(2000)])
        assert journal.unsettled() == []
        journal.append([sent(1)])
        assert len(journal.unsettled()) == 1


def test_postponed_events_are_written_once_as_soon_as_the_disk_accepts_them(path):
    with opened(path) as journal:
        with full_disk(path):
            journal.append_or_postpone([incident_changed()])
        assert journal.incidents() == []
        journal.append([closed(heartbeat())])
        journal.append([closed(heartbeat(2))])
        assert journal.incidents() == [incident()]
        assert len(journal.transitions_after(0, 10)) == 1


def test_events_that_were_discarded_are_added_up(path):
    with opened(path) as journal:
        for lost in (3, 0, 2):
            journal.append([sent(1)], lost)
        assert journal.dropped() == {"unwritten": 5}


def test_a_logged_heartbeat_that_has_a_result_is_not_settled_again(path):
    with opened(path) as journal:
        journal.log_sent([sent(1), sent(2)])
        journal.append([closed(heartbeat(1))])  # the agent is killed before it has written everything
    with opened(path) as journal:
        assert [left.heartbeat.seq for left in journal.unsettled()] == [2]
        journal.append([closed(heartbeat(2))])
    with opened(path) as journal:
        assert journal.unsettled() == []
