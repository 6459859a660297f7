import resource
from pathlib import Path

import pytest

from canary.journal.sentlog import SentLine, SentLog
from tests.journal.journals import limited
from tests.outputs.records import heartbeat

LINES = [SentLine(heartbeat(seq), 100.5, 1e9) for seq in (1, 2, 3)]


def test_lines_survive_until_they_are_cleared(tmp_path):
    path = tmp_path / "log"
    log = SentLog(path)
    log.append(LINES[:1])
    log.append(LINES[1:])
    assert SentLog(path).read() == LINES
    log.close()
    assert path.exists()
    log.clear()
    assert log.read() == []
    log.append(LINES)
    log.clear()
    log.close()
    assert not path.exists()


def test_an_incomplete_line_is_left_out(tmp_path):
    log = SentLog(tmp_path / "log")
    log.append(LINES)
    log.close()
    text = (tmp_path / "log").read_bytes()
    (tmp_path / "log").write_bytes(text[:-9])
    log.append(LINES)
    assert log.read() == [*LINES[:2], *LINES]


@pytest.mark.parametrize("remove", [Path.unlink, lambda path: path.rename(path.with_name("moved"))])
def test_a_log_that_was_moved_or_deleted_is_continued_in_a_new_file(tmp_path, remove):
    """Otherwise the old file would grow without limit, and the next run would not know the heartbeats
    in it.
    """
    path = tmp_path / "log"
    log = SentLog(path)
    log.append(LINES)
    remove(path)
    log.clear()
    log.append(LINES[:1])
    assert log.read() == LINES[:1]
    log.close()


def test_a_log_with_space_for_a_part_of_the_lines_is_not_complete(tmp_path):
    log = SentLog(tmp_path / "log")
    assert log.append(LINES)
    with limited(resource.RLIMIT_FSIZE, (tmp_path / "log").stat().st_size + 100):
        assert not log.append(LINES)
    log.close()


def test_a_log_that_cannot_be_written_is_no_error(tmp_path):
    log = SentLog(tmp_path / "missing" / "log")
    assert not log.append(LINES)
    log.clear()
    assert log.read() == []
    log.close()
