import os

from canary.journal import write_journal
from canary.journal.sentlog import SentLog
from canary.journal.thread import WriterLimits
from canary.journal.write_ahead import writing_ahead
from tests.journal.journals import KEPT, killed, opened, unexpected, until
from tests.outputs.records import closed, heartbeat, sent
from tests.support.proving import HANG_S


def log_of(path):
    return path.with_name(path.name + ".sent")


def logged(path):
    return [line.heartbeat.seq for line in SentLog(log_of(path)).read()]


def unsettled_after_a_kill(path, copy):
    with opened(killed(path, copy)) as journal:
        return [left.heartbeat.seq for left in journal.unsettled()]


def test_a_heartbeat_survives_a_kill_as_soon_as_the_function_returns(path, tmp_path):
    with opened(path) as journal, writing_ahead(journal, HANG_S) as write_ahead:
        write_ahead(sent(1))
        assert unsettled_after_a_kill(path, tmp_path / "copy") == [1]


def test_a_transaction_keeps_the_lines_that_the_judge_has_not_passed_on_yet(path, tmp_path):
    with opened(path) as journal, writing_ahead(journal, HANG_S) as write_ahead:
        for seq in (1, 2, 3):
            write_ahead(sent(seq))
        journal.append([sent(1), closed(heartbeat(1)), sent(2)])
        write_ahead(sent(4))
        assert logged(path) == [3, 4]
        assert unsettled_after_a_kill(path, tmp_path / "copy") == [2, 3, 4]


def test_the_lines_of_discarded_events_do_not_stay_in_the_log(path):
    with opened(path) as journal, writing_ahead(journal, HANG_S) as write_ahead:
        write_ahead(sent(1))
        journal.append([], lost=1)
        assert logged(path) == []


async def test_the_thread_of_the_journal_logs_only_what_is_missing(path):
    limits = WriterLimits(write_every_s=HANG_S)
    with opened(path) as journal, writing_ahead(journal, HANG_S) as write_ahead:
        async with write_journal(journal, unexpected, *KEPT, limits=limits) as put:
            write_ahead(sent(1))
            put(sent(1))
            put(sent(2))
            await until(lambda: 2 in logged(path))
            assert logged(path) == [1, 2]
    assert not log_of(path).exists()


def test_a_disk_that_hangs_stops_no_heartbeat(path):
    """Opening a pipe for writing blocks until it has a reader."""
    with opened(path) as journal, writing_ahead(journal) as write_ahead:
        os.mkfifo(log_of(path))
        for seq in range(1, 100):
            write_ahead(sent(seq))
        with log_of(path).open("rb", buffering=0) as pipe:
            assert pipe.read(100_000).count(b"\n") == 1
