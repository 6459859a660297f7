"""Starts the batches of a shard's probes, and keeps track of the probes that are under way.

Batches run side by side, also with those of the next round, so none delays another. The exception is a
function with the trait `EXCLUSIVE`: its probe changes a state of its users, such as typing. So the prober's
next probe of it must wait.
"""

from collections import defaultdict

import trio

from canary.config import Shard
from canary.fleet.probes.batch import ProbeBatch, TeamEntry
from canary.fleet.probes.listener import Listener
from canary.fleet.probes.probe import Probe
from canary.fleet.probes.rounds import give_up, run_batch
from canary.fleet.probes.signal_source import ListenerSource
from canary.functions import Function, SharedStep, Trait

_LockKey = tuple[TeamEntry, SharedStep | str]
"""Batches of exclusive functions run one at a time if they have the same entry, and the same shared step or
function."""


class OpenBatches:
    """The batches of one shard.

    `listener` is the agent's listener, or the reason why it has none. `rounds` is `ProbeRun.rounds`.
    """

    def __init__(self, shard: Shard, listener: Listener | str, rounds: int | None) -> None:
        self.probes: list[Probe] = []
        """All probes that are open, and some that no longer are."""
        self._shard = shard
        self._listener = listener
        self._queues_logins = shard.driver.has_one_account and bool(rounds)
        self._locks: defaultdict[_LockKey, trio.Lock] = defaultdict(trio.Lock)
        self._held_by_regular: set[_LockKey] = set()
        """The locks that a batch of a regular round holds, or waits for."""
        self._login_lock = trio.Lock()

    def running_probes(self) -> list[Probe]:
        """Return the probes whose steps have not ended."""
        return [probe for probe in self.probes if not probe.has_ended]

    def is_locked(self, entry: TeamEntry, function: Function) -> bool:
        """Return True if a probe of this function would have to wait for an exclusive batch."""
        return self._locks[_lock_key_of(entry, function)].locked()

    def start(self, batch: ProbeBatch, nursery: trio.Nursery, is_regular: bool) -> None:
        function = batch.probes[0].function
        batch.is_regular = is_regular
        if self._shard.driver.functions[function.name].needs_listener:
            if isinstance(self._listener, str):
                give_up(batch.probes, self._listener)
                return
            batch.listener = ListenerSource(self._listener)
        self.probes = [probe for probe in self.probes if probe.is_open]
        self.probes += batch.probes
        if Trait.EXCLUSIVE in function.traits:
            nursery.start_soon(self._run_exclusively, batch, _lock_key_of(batch.entry, function), is_regular)
        elif Trait.LOGS_IN in function.traits and self._queues_logins:
            nursery.start_soon(self._log_in_exclusively, batch)
        else:
            nursery.start_soon(run_batch, batch)

    async def _log_in_exclusively(self, batch: ProbeBatch) -> None:
        # The probers of a spot check begin together, and their shared account makes one login at a time.
        # They queue here, before the deadline begins, so that the wait does not count against the chat.
        async with self._login_lock:
            await run_batch(batch)

    async def _run_exclusively(self, batch: ProbeBatch, lock_key: _LockKey, is_regular: bool) -> None:
        # A regular batch waits for an extra one. It does not wait for another regular one, because they
        # would queue without end.
        if lock_key in self._held_by_regular:
            give_up(batch.probes, "the last probe is still under way")
            return
        if is_regular:
            self._held_by_regular.add(lock_key)
        try:
            async with self._locks[lock_key]:
                await run_batch(batch)
        finally:
            if is_regular:
                self._held_by_regular.remove(lock_key)


def _lock_key_of(entry: TeamEntry, function: Function) -> _LockKey:
    return entry, function.shared_step or function.name
