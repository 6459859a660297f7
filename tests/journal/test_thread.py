import sqlite3
from contextlib import closing
from math import inf
from pathlib import Path
from time import monotonic

import pytest
import trio
from msgspec.structs import replace

from canary.journal import follow, write_journal
from canary.journal.file import FileIntervals
from canary.journal.resuming.reserve import allocate_reserve
from canary.journal.resuming.unwritten import UnwrittenEvents
from canary.journal.sentlog import SentLog
from canary.journal.thread import BACKLOG_MAX, PRUNE_EVERY, WriterLimits
from tests.journal.journals import KEPT, damage, full_disk, killed, opened, selected, unexpected, until
from tests.outputs.records import alarm, closed, failed, heartbeat, incident, incident_changed, sent, settled
from tests.support.proving import HANG_S

OFTEN, RARELY = WriterLimits(write_every_s=0.02, retry_s=0.02), WriterLimits(write_every_s=60.0)


async def test_only_the_event_types_of_the_journal_are_written(path):
    with opened(path) as journal:
        async with write_journal(journal, unexpected, *KEPT) as put:
            for event in (sent(1), settled(heartbeat(1)), closed(heartbeat(1)), sent(2), alarm()):
                put(event)
        assert [row.closed.heartbeat.seq for row in journal.heartbeats_after(0, 10)] == [1]
        assert [left.heartbeat.seq for left in journal.unsettled()] == [2]
        assert len(journal.transitions_after(0, 10)) == 1


async def test_an_event_is_on_disk_without_waiting_for_the_next_one_or_for_other_threads(path):
    """Lookups of host names that hang may occupy all threads that trio shares."""
    shared = trio.to_thread.current_default_thread_limiter()
    shared.total_tokens = 1
    with opened(path) as journal, follow(path) as follower:
        async with shared, write_journal(journal, unexpected, *KEPT, limits=OFTEN) as put:
            put(closed(heartbeat()))
            await until(follower.last_heartbeat)


async def test_results_of_heartbeats_wait_for_others_and_an_alarm_or_a_failure_does_not(path):
    with opened(path) as journal, follow(path) as follower:
        async with write_journal(journal, unexpected, *KEPT, limits=RARELY) as put:
            put(closed(heartbeat(1)))
            await trio.sleep(0.2)
            assert follower.last_heartbeat() == 0
            put(alarm())
            await until(follower.newest_transition)
            assert follower.last_heartbeat() == 1
            put(failed(heartbeat(2)))  # only at the second receiver
            await until(lambda: follower.last_heartbeat() == 2)
            put(sent(3))  # the end of the run does not wait either
        assert [left.heartbeat.seq for left in journal.unsettled()] == [3]


async def test_a_thread_without_events_looks_at_the_file_once_in_each_interval(path, monkeypatch):
    looks = []
    with opened(path) as journal:
        monkeypatch.setattr(journal, "maintain", lambda: looks.append(monotonic()))
        began_at = monotonic()
        async with write_journal(journal, unexpected, *KEPT, limits=WriterLimits(write_every_s=0.1)):
            await until(lambda: len(looks) >= 3)
    assert looks[2] - began_at >= 0.25


@pytest.mark.parametrize("can_log", [True, False])
async def test_the_next_run_knows_what_was_sent_before_a_kill_and_not_yet_written(path, tmp_path, can_log):
    """The result of the first heartbeat is lost, so it is settled again."""
    log = path.with_name(path.name + ".sent")
    if not can_log:
        log.mkdir()
    with opened(path) as journal:
        async with write_journal(journal, unexpected, *KEPT, limits=RARELY) as put:
            for seq in (1, 2, 3):
                put(sent(seq))
                await until(
                    lambda seq=seq: seq == len(SentLog(log).read() or selected(path, "SELECT * FROM open"))
                )
            put(closed(heartbeat(1)))
            copy = killed(path, tmp_path / "copy")
    for _ in range(2):  # it does not forget them if it is killed as well
        with opened(copy) as journal:
            assert [left.heartbeat for left in journal.unsettled()] == [heartbeat(seq) for seq in (1, 2, 3)]
    assert not (tmp_path / "copy.sent").exists()


async def test_a_cancelled_run_still_writes_every_event(path):
    with opened(path) as journal:
        with trio.CancelScope() as scope:
            async with write_journal(journal, unexpected, *KEPT) as put:
                for seq in range(1000):
                    put(closed(heartbeat(seq)))
                scope.cancel()
                await trio.lowlevel.checkpoint()
        assert journal.last_heartbeat() == 1000


async def test_the_age_of_a_row_is_computed_on_the_clock_that_dated_it(path):
    """On the clock of this machine the event would be years old."""
    with opened(path) as journal:
        async with write_journal(journal, unexpected, *KEPT) as put:
            put(closed(heartbeat(1)))
        assert not journal.dropped()


async def test_old_rows_are_deleted_after_the_first_event_of_a_run_and_then_once_in_a_number_of_events(path):
    everything_is_old = -1000.0, 10**9
    for events, left in ((PRUNE_EVERY - 2, 1), (PRUNE_EVERY - 1, 0)):
        file = path.with_name(f"{events}.sqlite")
        with opened(file) as journal, follow(file) as follower:
            async with write_journal(journal, unexpected, *everything_is_old, limits=OFTEN) as put:
                put(closed(heartbeat(100)))
                await until(follower.dropped)
                for event in [closed(heartbeat(1)), *[sent(2)] * (events - 1)]:
                    put(event)
            assert len(journal.heartbeats_after(0, 100)) == left


async def test_a_journal_above_its_size_loses_rows_of_any_age(path):
    with opened(path) as journal:
        async with write_journal(journal, unexpected, 1e9, 1) as put:
            for seq in range(10):
                put(closed(heartbeat(seq)))
        assert journal.dropped() == {"heartbeats": 10}


async def test_an_error_that_is_not_from_the_disk_ends_the_run(path):
    """Such an error is a bug in canary and must not be hidden."""

    async def write_nonsense():
        with opened(path) as journal:
            async with write_journal(journal, unexpected, *KEPT, limits=OFTEN) as put:
                put(replace(closed(heartbeat()), answer=object()))
                await trio.sleep(5)

    with pytest.raises(ExceptionGroup) as caught:
        await write_nonsense()
    assert caught.group_contains(TypeError)


async def test_a_full_disk_is_reported_once_and_loses_nothing_if_space_is_freed(path):
    messages_send, messages = trio.open_memory_channel(10)
    with opened(path) as journal, trio.fail_after(HANG_S):
        async with write_journal(journal, messages_send.send_nowait, *KEPT, limits=OFTEN) as put:
            with full_disk(path):
                for seq in range(100):
                    put(closed(heartbeat(seq)))
                assert "cannot be written" in await messages.receive()
                await trio.sleep(0.1)  # several attempts
            assert await messages.receive() == "the journal is written again"
        assert [row.closed.heartbeat.seq for row in journal.heartbeats_after(0, 2000)] == list(range(100))
        assert journal.dropped() == {}


async def test_a_full_backlog_discards_the_oldest_events_and_counts_them(path):
    limits = WriterLimits(write_every_s=0.2, retry_s=0.02, backlog_max=300)
    messages_send, messages = trio.open_memory_channel(10)
    with opened(path) as journal, trio.fail_after(HANG_S):
        async with write_journal(journal, messages_send.send_nowait, *KEPT, limits=limits) as put:
            with full_disk(path, spare_bytes=4096):
                for seq in range(2000):
                    put(closed(heartbeat(seq)))
                await messages.receive()
                await trio.sleep(0.1)  # until all have been taken
            assert await messages.receive() == "the journal is written again"
        kept = [row.closed.heartbeat.seq for row in journal.heartbeats_after(0, 5000)]
        assert kept[-300:] == list(range(1700, 2000))
        assert len(kept) + journal.dropped()["unwritten"] == 2000


@pytest.mark.parametrize("backlog_max", [BACKLOG_MAX, 20])
async def test_a_run_that_ends_with_a_full_disk_reports_the_number_of_missing_events(path, backlog_max):
    limits = WriterLimits(retry_s=0.02, last_attempts_s=0.1, backlog_max=backlog_max)
    intervals = FileIntervals(checkpoint_s=inf)  # a checkpoint would make room in the write-ahead log
    messages = []
    with opened(path, intervals=intervals) as journal, full_disk(path):
        async with write_journal(journal, messages.append, *KEPT, limits=limits) as put:
            for seq in range(50):
                put(closed(heartbeat(seq)))
        await trio.sleep(0.01)
    assert messages[-1] == "the journal is not complete: 50 events were not written"


@pytest.mark.parametrize("how", [Path.unlink, damage], ids=["deleted", "damaged"])
async def test_a_journal_that_is_lost_while_the_agent_runs_is_reported_once_and_continued(path, how):
    intervals = FileIntervals(check_s=0.0, damage_s=0.0, checkpoint_s=0.0)
    messages_send, messages = trio.open_memory_channel(10)
    with opened(path, intervals=intervals) as journal, trio.fail_after(HANG_S):
        async with write_journal(journal, messages_send.send_nowait, *KEPT, limits=OFTEN) as put:
            put(sent(1))
            put(incident_changed())
            with follow(path) as follower:
                await until(follower.newest_transition)
            # A checkpoint that is under way would write good pages over the damage.
            with closing(sqlite3.connect(path)) as database:
                await until(lambda: not database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0])
            how(path)
            assert f"the journal {path}" in await messages.receive(), "also while there is nothing to write"
            put(sent(2))
            put(closed(heartbeat(2)))
    assert messages.statistics().current_buffer_used == 0
    with follow(path) as follower:
        assert follower.incidents() == [incident()]
        assert follower.last().heartbeat.seq == 2


@pytest.mark.slow
async def test_an_alert_is_kept_for_the_next_run_while_the_thread_waits_for_a_locked_journal(path):
    def reserved() -> list[object]:
        return [*UnwrittenEvents(path, 0.0).read()]

    said, limits = [], WriterLimits(retry_s=3.0)
    allocate_reserve(path)
    with opened(path) as journal, closing(sqlite3.connect(path, isolation_level=None)) as other:
        async with write_journal(journal, said.append, *KEPT, limits=limits) as put:
            other.execute("BEGIN IMMEDIATE")
            put(alarm())
            await until(lambda: said)
            put(incident_changed())
            with trio.move_on_after(limits.retry_s / 2):
                await until(reserved)
            kept = reserved()
            other.execute("ROLLBACK")
        assert (len(kept), len(journal.incidents()), reserved()) == (1, 1, [])
