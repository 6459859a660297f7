"""A running agent follows what its trace exporter notes about the collector."""

import trio

from canary.journal import open_journal
from canary.outputs.traces.collected import NOT_TRIED, note_collector
from canary.outputs.traces.view import READ_EVERY_S, CollectorState
from tests.support.proving import HANG_S


async def test_a_running_agent_follows_the_note(tmp_path, nursery, clock):
    clock.rate = READ_EVERY_S / 0.01
    state = CollectorState(tmp_path / "journal")
    with (
        open_journal(tmp_path / "journal", "demo", 0.0, notes=NOT_TRIED) as journal,
        trio.fail_after(HANG_S * clock.rate),
    ):
        nursery.start_soon(state.keep_reading)
        for accepts in (True, False, True):
            note_collector(journal, accepts)
            while state.accepts is not accepts:  # noqa: ASYNC110 - it gives no signal
                await trio.sleep(READ_EVERY_S)
