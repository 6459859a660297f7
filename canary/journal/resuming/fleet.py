"""Keeps the `FleetMemory` of an agent in its journal."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from copy import deepcopy
from pathlib import Path

import trio

from canary.events.fleet_memory import FleetMemory
from canary.journal.database import JournalUnwritable
from canary.journal.polling import polling
from canary.journal.resuming.baseline import STORE_S
from canary.journal.resuming.notes import FLEET_NOTE
from canary.supervision import isolated, keep_running

PART = "memory of the fleet"

PAUSE_S = 1.0
"""Shorter than the time from a first failure to its page, so that an agent which is killed after the page has stored the place."""


@asynccontextmanager
async def keeping_memory(journal: Path, memory: FleetMemory) -> AsyncIterator[None]:
    """Store `memory` soon after each change, and when the block ends."""
    stored: FleetMemory | None = None  # the takeover has changed it already

    async def store() -> None:
        nonlocal stored
        if memory == stored:
            return
        copy = deepcopy(memory)  # another thread writes it
        with trio.move_on_after(STORE_S), suppress(JournalUnwritable):  # the agent's writer reports that
            await poller.read(lambda journal: journal.write_notes({FLEET_NOTE: copy}), None)
            stored = copy

    async def keep_storing() -> None:
        while True:
            await trio.sleep(PAUSE_S)
            await store()

    with polling(journal) as poller:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_running, PART, keep_storing)
                yield
                nursery.cancel_scope.cancel()
        finally:
            with trio.move_on_after(PAUSE_S, shield=True), isolated(PART):  # a reload cancels the agent
                await store()
