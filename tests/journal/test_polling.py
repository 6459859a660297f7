"""A running agent reads its journal again and again, whatever happens to the file."""

import threading

import pytest
import trio

from canary.journal.database import JournalMissing
from canary.journal.polling import polling
from tests.journal.journals import AT_EACH_CALL, opened, written
from tests.support.proving import HANG_S, wait_until


def notes(journal) -> dict[str, str]:
    return journal.notes("colour", str)


async def test_changes_are_read_from_the_open_file_and_from_the_one_that_replaces_it(path):
    with opened(path, intervals=AT_EACH_CALL) as journal, polling(path) as poller:
        assert await poller.read(notes, {}) == {}
        journal.write_notes({"colour": "red"})
        assert await poller.read(notes, {}) == {"": "red"}
        path.unlink()
        journal.maintain()
        journal.write_notes({"colour": "blue"})
        assert await poller.read(notes, {}) == {"": "blue"}


async def test_the_last_result_stays_until_the_file_can_be_read(path):
    with polling(path) as poller:
        assert await poller.read(notes, {"": "old"}) == {"": "old"}
        with opened(path) as journal:
            journal.write_notes({"colour": "red"})
            assert await poller.read(notes, {"": "old"}) == {"": "red"}


async def test_a_failed_query_opens_the_file_again(path):
    written(path)
    seen = []

    def fail_once(journal) -> str:
        seen.append(journal)
        if len(seen) == 1:
            raise JournalMissing(path)
        return "read"

    with polling(path) as poller:
        assert [await poller.read(fail_once, "failed") for _ in range(3)] == ["failed", "read", "read"]
    assert seen[0] is not seen[1] is seen[2]


@pytest.mark.parametrize("is_cancelled", [True, False], ids=["hangs", "answers"])
async def test_a_disk_that_hangs_delays_neither_the_caller_nor_the_end(path, is_cancelled):
    written(path)
    answers = threading.Event()
    if not is_cancelled:
        answers.set()
    try:
        with trio.fail_after(HANG_S), polling(path) as poller:
            with trio.move_on_after(0.05 if is_cancelled else HANG_S) as waiting:
                assert await poller.read(lambda _: answers.wait(), False)
            assert waiting.cancelled_caught == is_cancelled
    finally:
        answers.set()


async def test_a_read_that_outlasts_the_poller_closes_the_file(path):
    written(path)
    log, is_reading, answers = path.with_name(f"{path.name}-wal"), threading.Event(), threading.Event()

    def hang(_):
        is_reading.set()
        answers.wait(HANG_S)

    with polling(path) as poller:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(poller.read, hang, None)
            await trio.to_thread.run_sync(is_reading.wait, HANG_S)
            nursery.cancel_scope.cancel()
    assert log.exists()
    answers.set()
    wait_until(lambda: not log.exists())  # SQLite deletes it with the last connection
