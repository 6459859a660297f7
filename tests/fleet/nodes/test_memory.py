"""The journal keeps the seats at which an agent has met failures."""

import trio

from canary.events.fleet_memory import FailingSeat, FleetMemory
from canary.journal.resuming.fleet import keeping_memory
from canary.journal.resuming.notes import FLEET_NOTE
from tests.journal.journals import opened


async def test_a_failure_just_before_a_reload_is_stored(tmp_path, mock_clock):
    memory = FleetMemory()
    with opened(tmp_path / "journal") as journal:
        with trio.CancelScope() as running:
            async with keeping_memory(tmp_path / "journal", memory):
                memory.seats["one"] = FailingSeat("10.0.0.1", 3, 100.0)
                running.cancel()
                await trio.lowlevel.checkpoint()
        assert journal.note(FLEET_NOTE, FleetMemory) == memory


def test_a_memory_with_a_stored_connection_limit_is_read_whole(tmp_path):
    limit = {"added_max": 0, "found_wall": 2e9, "pause_s": 3600.0, "lacks_spare": False}
    with opened(tmp_path / "journal") as journal:
        journal.write_notes({FLEET_NOTE: {"connection_limits": {"chat": limit}, "reserves": ["here-chat-4"]}})
        assert journal.note(FLEET_NOTE, FleetMemory) == FleetMemory(reserves={"here-chat-4"})
