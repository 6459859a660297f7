"""Which rows survive damage to the pages of a journal."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from canary.journal import salvage
from canary.journal.database import connect, empty_journal
from tests.journal.journals import PAGE_BYTES, damage, execute, selected, write_released, written
from tests.outputs.records import closed, heartbeat, incident, incident_changed, sent


@pytest.fixture
def copied():
    with closing(empty_journal()) as new:

        def copy(path, kept=None, last=None, bytes_max=10**9):
            """Copy a journal into memory. Return the copy, and how many heartbeats and transitions it has."""
            with closing(connect(path, "mode=rw")) as old:
                return new, salvage.copy_rows(old, new, kept or {}, bytes_max, last or {})

        yield copy


def positions(database):
    return [position for (position,) in database.execute("SELECT position FROM heartbeats ORDER BY position")]


def test_only_the_rows_of_damaged_pages_are_lost(path, batch_rows, copied):
    written(path, *(closed(heartbeat(seq)) for seq in range(1, 501)))
    pages = path.stat().st_size // PAGE_BYTES
    with path.open("r+b") as file:
        for page in range(pages // 2, pages // 2 + 5):
            file.seek(page * PAGE_BYTES)
            file.write(b"\xa5" * 100)
    found = positions(copied(path)[0])
    assert 400 < len(found) < 500
    assert found[0] == 1
    assert found[-1] == 500


def test_a_row_that_cannot_be_decoded_is_left_out_and_those_before_it_are_copied(path, copied):
    written(path, *(closed(heartbeat(seq)) for seq in range(1, 10)))
    execute(path, "UPDATE heartbeats SET body = zeroblob(300) WHERE position = 5")
    assert positions(copied(path)[0]) == [1, 2, 3, 4, 6, 7, 8, 9]


def test_incidents_before_and_behind_a_damaged_page_are_copied(path, copied):
    changes = [
        replace(incident_changed(), incident=incident(name=f"i{number}")) for number in range(1000, 1400)
    ]
    written(path, *changes)
    execute(path, "DELETE FROM transitions; VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")
    # The page with the key of this row. Another one may have only the end of a long row, and an open incident
    # is then repaired.
    page = path.read_bytes().index(b"i1200") // PAGE_BYTES
    with path.open("r+b") as file:
        file.seek(page * PAGE_BYTES)
        file.write(b"\xa5" * 100)
    found = [name for (name,) in copied(path)[0].execute("SELECT id FROM incidents ORDER BY id")]
    assert 300 < len(found) < 400
    assert (found[0], found[-1]) == ("i1000", "i1399")


def test_the_newest_rows_are_copied_if_space_is_short(path, batch_rows, copied):
    written(path, *(closed(heartbeat(seq)) for seq in range(1, 121)))
    found = positions(copied(path, bytes_max=1)[0])
    assert found == list(range(121 - batch_rows, 121))


def test_new_rows_continue_after_the_last_position_that_is_known(path, copied):
    written(path, closed(heartbeat()))
    damage(path, first_page=1)
    new, rows = copied(path, last={"heartbeats": 70})
    new.execute(
        "INSERT INTO heartbeats (heartbeat, shard, due_wall, failed, body) VALUES ('h', 's', 1, 0, '')"
    )
    assert (rows, positions(new)) == (0, [71])


def test_rows_from_memory_replace_those_of_the_file(path, copied):
    written(path, incident_changed())
    (row,) = selected(path, "SELECT * FROM incidents")
    changed = (row[0], row[1], 99.0, row[3])
    assert copied(path, {"incidents": [changed]})[0].execute("SELECT * FROM incidents").fetchall() == [
        changed
    ]


def test_a_heartbeat_that_is_no_longer_open_is_not_opened_again(path, copied):
    """The damaged file may lack the last changes."""
    written(path, sent(1), sent(2))
    rows = selected(path, "SELECT * FROM open ORDER BY sent_wall, heartbeat")
    assert len(rows) == 2
    assert copied(path, {"open": rows[1:]})[0].execute("SELECT * FROM open").fetchall() == rows[1:]


@pytest.mark.parametrize(
    ("frames", "is_lost"),
    [
        ([(7, "now"), (0, "now")], False),  # a kill left an incomplete transaction
        ([(7, "now"), (0, "now"), (8, "now")], True),
        ([(7, "now"), (8, "old")], False),  # left from an earlier use of the log
        ([(7, "now")], False),
    ],
)
def test_only_a_complete_transaction_behind_the_valid_part_of_the_log_is_lost(frames, is_lost):
    """A frame has the number of pages after its transaction, or 0 if the transaction continues."""
    salts = {"now": b"salt-now", "old": b"salt-old"}
    log = b"\x37\x7f\x06\x82" + bytes(4) + PAGE_BYTES.to_bytes(4) + bytes(4) + salts["now"] + bytes(8)
    for pages, salt in frames:
        log += bytes(4) + pages.to_bytes(4) + salts[salt] + bytes(8 + PAGE_BYTES)
    assert salvage.has_lost_transaction(log, valid_frames=1) is is_lost


def test_a_journal_of_the_first_format_is_copied(path, copied):
    write_released(path, 1)
    execute(path, "INSERT INTO cursors VALUES ('traces', 1)")
    new, rows = copied(path)
    assert rows == 5
    assert new.execute("SELECT * FROM cursors").fetchall() == [("traces", 1, "heartbeats")]


def test_new_rows_continue_after_the_cursors_of_their_own_table(path, copied):
    written(path, closed(heartbeat()))
    cursors = [("alerts", 40, "transitions"), ("traces", 70, "heartbeats")]
    new, _ = copied(path, {"cursors": cursors})
    found = new.execute("SELECT name, seq FROM sqlite_sequence")
    assert dict(found) == {"transitions": 40, "attempts": 0, "probes": 0, "heartbeats": 70}
