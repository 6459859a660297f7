"""Lets a running agent know whether the collector accepts traces."""

from dataclasses import dataclass
from pathlib import Path

import trio

from canary.journal.polling import polling
from canary.outputs.traces.collected import has_collector
from canary.supervision import keep_running

READ_EVERY_S = 4.0
"""Pause between two looks into the journal."""


@dataclass(slots=True)
class CollectorState:
    """Whether the collector accepts traces, as the exporter notes in the journal.

    `keep_reading` keeps it up to date.
    """

    journal: Path
    accepts: bool = False

    async def keep_reading(self) -> None:
        """Read every four seconds whether the collector accepts traces, until the caller cancels it."""
        await keep_running("state of the collector", self._read)

    async def _read(self) -> None:
        try:
            await self._poll()
        finally:
            self.accepts = False  # an alert must not link to a collector whose state is unknown

    async def _poll(self) -> None:
        with polling(self.journal) as poller:
            while True:
                self.accepts = await poller.read(has_collector, self.accepts)
                await trio.sleep(READ_EVERY_S)
