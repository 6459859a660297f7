"""Keeps the `FleetMemory` of an agent in its journal."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from copy import deepcopy
from pathlib import Path

import trio

from canary.events.fleet_memory import FleetMemory
from canary.journal.database import JournalUnwritable
from canary.journal.polling import polling
from canary.journal.reader import Follower, follow
from canary.journal.resuming.baseline import STORE_S
from canary.journal.resuming.notes import FLEET_NOTE
from canary.supervision import isolated, keep_running

PART = "memory of the fleet"

CHECKED_NOTE = "checked shards"
"""The shards whose refused logins the agent may try again. It deletes the note."""

PAUSE_S = 1.0
"""Shorter than the time from a first failure to its page, so that an agent which is killed after the page has
stored the place.
"""


def allow_logins(path: Path, shards: Sequence[str]) -> None:
    """Let the agent of a journal try the refused passwords of these shards again, if there is such a journal.

    Raises JournalError and JournalUnwritable.
    """
    with follow(path, must_exist=False) as journal:
        records = (journal.note(FLEET_NOTE, FleetMemory) or FleetMemory()).passwords
        if limited := [shard for shard in shards if shard in records and records[shard].limits_logins]:
            journal.write_notes({CHECKED_NOTE: limited})


def _take_checked(journal: Follower) -> list[str]:
    if shards := journal.note(CHECKED_NOTE, list[str]) or []:
        journal.write_notes({CHECKED_NOTE: None})
    return shards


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

    async def forget_checked_refusals() -> None:
        if not any(record.limits_logins for record in memory.passwords.values()):
            return
        with trio.move_on_after(STORE_S), suppress(JournalUnwritable):
            checked: list[str] = await poller.read(_take_checked, [])
            for shard in memory.passwords.keys() & checked:
                memory.passwords[shard].pauses.clear()
                memory.passwords[shard].refusals.clear()

    async def keep_storing() -> None:
        while True:
            await trio.sleep(PAUSE_S)
            await forget_checked_refusals()
            await store()

    with polling(journal) as poller:
        await forget_checked_refusals()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_running, PART, keep_storing)
                yield
                nursery.cancel_scope.cancel()
        finally:
            with trio.move_on_after(PAUSE_S, shield=True), isolated(PART):  # a reload cancels the agent
                await store()
