"""Starts and ends the probes of all shards, and the listener that they share."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import trio

from canary.drivers.network import Network
from canary.events import EventHandlers, ProbesDue
from canary.fleet.bugs import BugReporter
from canary.fleet.probes.listener import PART, CannotListen, Listener
from canary.fleet.probes.probe import Reporter
from canary.fleet.probes.runner import ShardProbes
from canary.fleet.probes.shard import ProbedShard, ProbeRun
from canary.fleet.probes.upkeep import START_S
from canary.plan import Plan
from canary.supervision import keep_running


class Probing:
    """The probes of a plan, which may have none. `reporters` has one for each shard with probes.

    Raises CannotListen if the listener's address cannot be used. But a running agent may be using it. So a
    spot check or a gate, whose plan has `probe_rounds`, only skips the functions that need the listener.
    """

    def __init__(
        self,
        plan: Plan,
        reporters: Mapping[str, Reporter],
        run: ProbeRun,
        network: Network,
        bugs: BugReporter,
    ) -> None:
        config = plan.config
        self._has_end = plan.probe_rounds is not None  # as in a spot check
        self._listener: Listener | str = "there is no `listen` in [probes]"
        """The listener, or the reason why there is none."""
        supports = (config.shard(group.shard).driver.functions[group.function.name] for group in plan.probes)
        if config.probes.listen and any(support.needs_listener for support in supports):
            try:
                self._listener = Listener(config.probes.listen, config.probes.url, network, bugs)
            except CannotListen as error:
                if not self._has_end:
                    raise
                self._listener = str(error)
        self.handlers = EventHandlers({ProbesDue: lambda due: self._shards[due.shard].request(due)})
        """Takes the findings of the judge."""
        self._shards: dict[str, ShardProbes] = {}
        for shard in config.shards:
            groups = [group for group in plan.probes if group.shard == shard.name]
            if groups:
                probed = ProbedShard(shard, groups, reporters[shard.name], run, config.probes.reply)
                self._shards[shard.name] = ShardProbes(probed, self._listener)

    async def listen(self) -> None:
        """Run the listener if there is one. Start this at once, because only its end frees the address."""
        if isinstance(self._listener, Listener):
            await keep_running(PART, self._listener.run)

    @asynccontextmanager
    async def running(self, background: trio.Nursery, stop: trio.Event) -> AsyncIterator[None]:
        """Probe during the block, until `stop` is set. With `probe_rounds`, its end waits for the last round.

        The sessions go on in `background`.
        """
        for shard in self._shards.values():
            background.start_soon(shard.upkeep.run)
        async with trio.open_nursery() as nursery:
            if self._shards:
                nursery.start_soon(keep_running, "probes", self._probe_until, stop)
            yield
            if not self._has_end:
                nursery.cancel_scope.cancel()

    async def _probe_until(self, stop: trio.Event) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._probe_and_cancel, nursery.cancel_scope)
            await stop.wait()
            nursery.cancel_scope.cancel()

    async def _probe_and_cancel(self, waiting_for_stop: trio.CancelScope) -> None:
        if isinstance(self._listener, Listener):
            with trio.move_on_after(START_S):
                await self._listener.tested.wait()
        async with trio.open_nursery() as nursery:
            for shard in self._shards.values():
                nursery.start_soon(shard.probe)
        waiting_for_stop.cancel()  # only a run with `probe_rounds` gets here
