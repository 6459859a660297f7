"""The format of the journal: events are read back as they were written, also from files of earlier
versions.
"""

import pytest
from msgspec.structs import replace

from canary.events import (
    Attached,
    Blind,
    ClockWrong,
    Detached,
    End,
    Kind,
    Labels,
    MaintenanceChanged,
    MaintenanceWindow,
    Skipped,
    Stalled,
    Tier,
    Tolerated,
    Verdict,
)
from canary.journal import follow
from tests.journal.journals import opened, selected, write_released, written
from tests.outputs.records import (
    FAR,
    WALL_OFFSET_S,
    alarm,
    closed,
    complete_record,
    failed,
    heartbeat,
    incident,
    incident_changed,
    settled,
)

WINDOW = MaintenanceWindow("w1", 1e9, 2e9, ("us-east",), "new disks")


def test_a_closed_heartbeat_is_read_back_with_unix_times(path):
    written(path, failed(heartbeat()))
    with follow(path) as follower:
        (row,) = follower.heartbeats_after(0, 10)
    assert row.closed.at == pytest.approx(105.4 + WALL_OFFSET_S, abs=1e-5)
    assert row.closed.heartbeat.due_at == row.closed.heartbeat.due_wall
    assert row.closed.sent_at == pytest.approx(100.001 + WALL_OFFSET_S, abs=1e-5)
    assert row.closed.answered_at == pytest.approx(100.003 + WALL_OFFSET_S, abs=1e-5)
    assert [look.began_at for look in row.closed.looks] == [105.0 + WALL_OFFSET_S] * 2
    assert [look.at for look in row.closed.looks] == [pytest.approx(105.2 + WALL_OFFSET_S, abs=1e-5)] * 2
    assert row.closed.settled[1].at == pytest.approx(105.4 + WALL_OFFSET_S, abs=1e-5)
    assert row.closed.settled[0].received_at == pytest.approx(100.004 + WALL_OFFSET_S, abs=1e-5)
    assert row.closed.settled[1].received_at is None
    assert [route.verdict for route in row.closed.settled] == [Verdict.DELIVERED, Verdict.UNDELIVERED]


def test_all_fields_of_a_heartbeat_are_read_back(path):
    with opened(path, wall_offset_s=0.0) as journal:
        records = [failed(heartbeat(1)), complete_record()]
        journal.append(records)
        assert [row.closed for row in journal.heartbeats_after(0, 10)] == records


def test_transitions_are_read_back_whole_and_in_order(path):
    grave = replace(incident(), kind=Kind.LOST, also=(Kind.DUPLICATED, Kind.LATE), reason="HTTP 429")
    events = [
        Attached(FAR, 1.0, "us-east-2", "good-1", "c1"),
        Detached(FAR, 2.0, "gone", violation=True),
        Skipped(FAR, 3, 2.5, 3.0, "busy"),
        Stalled(4.0, 1.5, "own network is down"),
        replace(alarm(at=104.0), kind=Kind.DUPLICATED),
        replace(incident_changed(at=105.0), incident=grave),
        Blind(106.0, 90.0, "own network is down", over=False),
        Tolerated("us-east", 0.003, 100, 100_000, 107.0),
        MaintenanceChanged(WINDOW, over=False, at=108.0),
        ClockWrong(108.0, 92.0, "3 s ahead", over=False, ahead_s=3.0),
    ]
    with opened(path, wall_offset_s=0.0) as journal:
        journal.append(events)
    with follow(path) as follower:
        rows = follower.transitions_after(0, 10)
        assert follower.incidents() == [grave]
    assert [row.event for row in rows] == events
    assert [row.wall for row in rows] == [1.0, 2.0, 3.0, 4.0, 104.0, 105.0, 106.0, 107.0, 108.0, 108.0]


def test_all_times_of_a_transition_are_stored_as_unix_time(path):
    blind, skipped = Blind(104.0, 100.0, "no network", over=False), Skipped(FAR, 3, 100.0, 104.0, "busy")
    written(path, alarm(), blind, skipped, ClockWrong(104.0, 100.0, "3 s ahead", over=False))
    with follow(path) as follower:
        page, blind, skipped, wrong = (row.event for row in follower.transitions_after(0, 10))
    assert (wrong.at, wrong.since_at) == (104.0 + WALL_OFFSET_S, 100.0 + WALL_OFFSET_S)
    assert (skipped.at, skipped.due_at) == (104.0 + WALL_OFFSET_S, 100.0 + WALL_OFFSET_S)
    assert (page.at, page.onset_at) == (104.0 + WALL_OFFSET_S, 100.0 + WALL_OFFSET_S)
    assert (blind.at, blind.since_at) == (104.0 + WALL_OFFSET_S, 100.0 + WALL_OFFSET_S)


def test_a_row_is_small_even_with_all_names_filled_in(path):
    plain = [closed(heartbeat(), *(settled(heartbeat(), name) for name in "abcdefghijkl"))]
    full = complete_record()
    filled = [
        replace(settled(full.heartbeat, name), labels=full.settled[1].labels) for name in "abcdefghijkl"
    ]
    written(path, *plain, replace(full, settled=tuple(filled)))
    assert selected(path, "SELECT length(body) < 700 FROM heartbeats") == [(True,), (True,)]


def layout(path):
    """Return the tables and indexes of a journal, and the columns of each."""
    names = selected(path, "SELECT name FROM sqlite_master WHERE name NOT LIKE 'sqlite_%'")
    return {name: selected(path, f"SELECT * FROM pragma_table_xinfo('{name}')") for (name,) in names}


@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_a_journal_of_an_earlier_format_can_be_read_and_continued(path, tmp_path, number):
    write_released(path, number)
    end = End("us-east", "us-east-1", "good-1")
    with follow(path) as follower:
        (row,) = follower.heartbeats_after(0, 10)
        assert row.closed.settled[0].labels == Labels("us-east", end, end)
        assert [route.verdict for route in row.closed.settled] == [Verdict.DELIVERED, Verdict.UNDELIVERED]
        assert (row.closed.leaks, row.closed.looks[0].asker) == ((), "")
        messages = [moment.event for moment in follower.transitions_after(0, 10)]
        assert [type(event).__name__ for event in messages] == [
            "Detached",
            "Stalled",
            "Alarm",
            "IncidentChanged",
        ]
        assert (messages[0].violation, messages[1].reason) == (False, "the agent stalled")
        assert (messages[2].tier, messages[2].kind) == (Tier.PAGE, Kind.UNDELIVERED)
        assert follower.incidents() == [incident()]
        follower.advance_cursor("traces", 1)  # before an agent of this version has written the file
    with opened(path) as journal:
        assert [left.heartbeat for left in journal.unsettled()] == [heartbeat(7)]
        journal.append([complete_record(), closed(heartbeat(9)), *[Stalled(1.0, 0.5)] * 2])
        assert len(journal.heartbeats_after(0, 10)) == 3
        assert (journal.cursor("traces"), journal.waiting()) == (1, {"traces": 1}), "it counts heartbeats"
    assert selected(path, "PRAGMA user_version") == [(8,)]
    # Without an index, a search for failures would read the whole file.
    written(tmp_path / "new.journal")
    assert layout(path) == layout(tmp_path / "new.journal")
