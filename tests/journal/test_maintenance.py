"""Maintenance windows are stored in the journal by any process, and the running agent reports their begin and
end.
"""

import threading
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from canary.config import RecurringMaintenance
from canary.events import MaintenanceChanged, MaintenanceWindow
from canary.journal import JournalUnwritable, follow, maintenance, open_journal
from canary.journal.maintenance import (
    MaintenanceReporter,
    agent_notes,
    known_shards,
    read_windows,
    store_window,
)
from tests.journal.journals import AT_EACH_CALL, full_disk, opened, written
from tests.outputs.records import incident_changed
from tests.support.proving import HANG_S

NOW = 1_000_000.0
WINDOW = MaintenanceWindow("w1", NOW, NOW + 60.0, ("us-east",), "new disks")
DAILY = RecurringMaintenance("backup", "00:00", 3600.0, "UTC", "backup")


def test_a_window_that_another_process_stores_survives_the_agent(path):
    with opened(path) as journal, follow(path) as command:
        store_window(command, WINDOW, NOW)
        assert read_windows(journal, NOW) == [WINDOW]
    with opened(path) as journal:
        assert read_windows(journal, NOW) == [WINDOW]
        store_window(journal, replace(WINDOW, end_wall=NOW + 1.0), NOW + 1.0)
        assert read_windows(journal, NOW + 1.0) == []


def test_a_window_survives_the_replacement_of_a_deleted_journal(path):
    with opened(path, intervals=AT_EACH_CALL) as journal:
        store_window(journal, WINDOW, NOW)
        path.unlink()
        journal.maintain()
        with follow(path) as reader:
            assert read_windows(reader, NOW) == [WINDOW]


def test_expired_windows_are_deleted_when_a_new_one_is_stored(path):
    later = replace(WINDOW, id="w2", begin_wall=NOW + 2e6, end_wall=NOW + 2.1e6)
    with opened(path) as journal:
        store_window(journal, WINDOW, NOW)
        store_window(journal, later, NOW + 2e6)
        assert journal.notes(maintenance.STORED, MaintenanceWindow) == {"w2": later}
        again = replace(later, end_wall=NOW + 6e6)
        store_window(journal, again, NOW + 5e6)  # it replaces the expired one with the same id
        assert journal.notes(maintenance.STORED, MaintenanceWindow) == {"w2": again}


def test_a_window_that_ended_this_week_is_kept(path):
    """A recurring window that was ended early would begin again without it."""
    with opened(path) as journal:
        store_window(journal, WINDOW, NOW)
        store_window(journal, replace(WINDOW, id="w2"), WINDOW.end_wall + 7 * 86_400.0)
        assert journal.notes(maintenance.STORED, MaintenanceWindow).keys() == {"w1", "w2"}
        store_window(journal, replace(WINDOW, id="w3"), WINDOW.end_wall + 7 * 86_400.0 + 1)
        assert journal.notes(maintenance.STORED, MaintenanceWindow).keys() == {"w3"}


def test_a_command_finds_the_agents_shards_and_its_recurring_maintenance(path):
    with open_journal(path, "demo", 0.0, notes=agent_notes([DAILY], ["eu", "us"])):
        pass
    with follow(path) as reader:
        assert known_shards(reader) == ("eu", "us")
        assert {window.why for window in read_windows(reader, NOW)} == {"backup"}


def test_a_journal_without_an_agent_of_this_version_has_no_list_of_shards(path):
    written(path)
    with follow(path) as reader:
        assert (known_shards(reader), read_windows(reader, NOW)) == ((), [])


def test_a_window_that_cannot_be_decoded_is_ignored(path):
    with opened(path) as journal:
        journal.write_notes({f"{maintenance.STORED}w0": "no window"})
        store_window(journal, WINDOW, NOW)
        assert read_windows(journal, NOW) == [WINDOW]


# --- the report to the agent --------------------------------------------------------------------------------


RATE = 100
"""Trio's clock runs this many times as fast as real time."""


class Reporting:
    """A reporter with a wall clock that only the test moves."""

    def __init__(self, path) -> None:
        self.now_wall = NOW
        self._send, self._receive = trio.open_memory_channel[MaintenanceChanged](100)
        with follow(path) as journal:
            known = read_windows(journal, NOW)
        self._reporter = MaintenanceReporter(path, lambda: self.now_wall, known)

    @asynccontextmanager
    async def running(self):
        async with trio.open_nursery() as nursery:
            await nursery.start(self._reporter.run, self._send.send)
            yield self
            nursery.cancel_scope.cancel()

    def reported(self) -> int:
        return self._receive.statistics().current_buffer_used

    async def next(self) -> tuple[MaintenanceWindow, bool]:
        with trio.fail_after(HANG_S * RATE):
            changed = await self._receive.receive()
        return changed.window, changed.over


@pytest.fixture
def fast_clock():
    """Trio's clock for a test that has it as an argument.

    It must not jump, because the journal is read in a thread.
    """
    return trio.testing.MockClock(rate=RATE)


async def test_maintenance_is_reported_when_it_is_stored_and_when_it_is_ended(path, fast_clock):
    with opened(path) as journal:
        async with Reporting(path).running() as reporting:
            assert reporting.reported() == 0
            store_window(journal, WINDOW, NOW)
            assert await reporting.next() == (WINDOW, False)
            longer = replace(WINDOW, end_wall=NOW + 90.0)
            store_window(journal, longer, NOW)
            assert await reporting.next() == (longer, False)
            store_window(journal, replace(WINDOW, end_wall=NOW), NOW)
            assert await reporting.next() == (longer, True)


async def test_planned_maintenance_begins_and_ends_by_itself(path, fast_clock):
    with opened(path) as journal:
        store_window(journal, WINDOW, NOW)
        reporting = Reporting(path)
        reporting.now_wall = WINDOW.begin_wall - 1.0
        async with reporting.running():
            assert reporting.reported() == 0
            reporting.now_wall = WINDOW.begin_wall
            assert await reporting.next() == (WINDOW, False)
            reporting.now_wall = WINDOW.end_wall
            assert await reporting.next() == (WINDOW, True)


async def test_maintenance_is_reported_before_the_agent_judges_and_ends_although_the_journal_is_gone(
    path, fast_clock
):
    with opened(path) as journal:
        store_window(journal, WINDOW, NOW)
        async with Reporting(path).running() as reporting:
            assert reporting.reported() == 1
            assert await reporting.next() == (WINDOW, False)
            path.rename(path.with_name("elsewhere"))
            await trio.sleep(10 * maintenance.CHECK_S)
            assert reporting.reported() == 0
            reporting.now_wall = WINDOW.end_wall
            assert await reporting.next() == (WINDOW, True)


async def test_maintenance_ends_also_while_the_disk_does_not_answer(path, fast_clock, monkeypatch):
    answers = threading.Event()
    with opened(path) as journal:
        store_window(journal, WINDOW, NOW)
        reporting = Reporting(path)
        monkeypatch.setattr(maintenance, "read_windows", lambda *_, **__: [answers.wait(HANG_S)][1:])
        async with reporting.running():
            assert await reporting.next() == (WINDOW, False)
            reporting.now_wall = WINDOW.end_wall
            try:
                assert await reporting.next() == (WINDOW, True)
            finally:
                answers.set()


def test_maintenance_can_be_stored_once_a_full_disk_has_space(path):
    with opened(path) as journal:
        with full_disk(path), pytest.raises(JournalUnwritable):
            store_window(journal, WINDOW, NOW)
        store_window(journal, WINDOW, NOW)
        assert read_windows(journal, NOW) == [WINDOW]


def test_changes_without_an_alert_are_no_last_state_for_alerts(path):
    """A destination gets an incident again if its alert was held back, but not if it was sent."""
    known = incident_changed()
    held = replace(known, incident=replace(known.incident, maintenance="new disks", reason="changed"))
    silent = replace(known, incident=replace(held.incident, id="i2"))
    with opened(path, wall_offset_s=0.0) as journal:
        journal.append([known, held, silent])
        assert [row.event for row in journal.incident_changes(3)] == [known]
        assert len(journal.transitions_after(0, 9)) == 3
