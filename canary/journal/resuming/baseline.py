"""Keeps what the detector has learned in the journal.

It reports once if a shard has always been slow.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from canary.journal.database import JournalUnwritable
from canary.journal.polling import JournalPoller, polling
from canary.journal.resuming.notes import BASELINE_NOTE
from canary.judge.detector.baseline import Baseline
from canary.supervision import isolated, keep_running

PART = "learned latencies"

FIRST_PAUSE_S, PAUSE_MAX_S = 5.0, 300.0
"""The pause between two writes doubles from the first to the second, because the first arrivals teach the
most.
"""

STORE_S = 1.0
"""A write is not awaited for longer. The next one replaces it."""


@asynccontextmanager
async def keeping_baseline(
    journal: Path, stored: Baseline, current: Callable[[], Baseline], say: Callable[[str], None]
) -> AsyncIterator[None]:
    """Store `current()` from time to time, and when the block ends.

    `stored` is what the run before has stored.
    """
    with polling(journal) as poller:
        keeper = _Keeper(poller, stored, current, say)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, PART, keeper.keep_storing)
            yield
            nursery.cancel_scope.cancel()
        with isolated(PART):
            await keeper.store()


class _Keeper:
    def __init__(
        self,
        poller: JournalPoller,
        stored: Baseline,
        current: Callable[[], Baseline],
        say: Callable[[str], None],
    ) -> None:
        self._poller, self._current, self._say = poller, current, say
        self._known_as_slow = {name for name, shard in stored.shards.items() if shard.slow_s is not None}

    async def keep_storing(self) -> None:
        pause_s = FIRST_PAUSE_S
        while True:
            await trio.sleep(pause_s)
            await self.store()
            pause_s = min(2 * pause_s, PAUSE_MAX_S)

    async def store(self) -> None:
        baseline = self._current()
        for name, shard in baseline.shards.items():
            if shard.slow_s is not None and name not in self._known_as_slow:
                self._known_as_slow.add(name)
                self._say(
                    f"shard {name} is slow: on its slowest route half of the messages take "
                    f"{shard.slow_s:.2g} s or more, and [detection] tolerated_latency is "
                    f"{shard.tolerated_latency_s:g} s. Canary has not seen it faster, "
                    "so it takes this as normal, and alerts only if it becomes slower still"
                )
        with trio.move_on_after(STORE_S), suppress(JournalUnwritable):  # the agent's writer reports that
            await self._poller.read(lambda journal: journal.write_notes({BASELINE_NOTE: baseline}), None)
