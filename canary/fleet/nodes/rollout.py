"""Finds out whether a rollout has disturbed a spot check.

DNS may list a stopped pod for 30 s. Until then, a pod that was retired looks like one that has crashed.
"""

from collections.abc import Callable
from contextlib import suppress

import trio

from canary.drivers.network import address_of, addresses_of
from canary.fleet.nodes.known import STALE_S
from canary.fleet.nodes.name import RESOLVE_EVERY_S, NodeName


class Rollout:
    """Pass it to the fleet of one spot check, and ask `has_disturbed` after its end."""

    def __init__(self) -> None:
        self.urls: dict[NodeName, str] = {}
        """Each name that the fleet follows, with the URL of its shard."""

    async def has_disturbed(
        self, has_failed: bool, has_lost_session: bool, say: Callable[[str], None]
    ) -> bool:
        """Return True if each node that has failed was retired, or if nodes have only joined or left. It takes up to STALE_S.

        A retired node closes its port for good, and leaves the name. A crashed one opens it again, and a broken one keeps it open.
        """
        failed = [(name, address) for name in self.urls for address in name.failed_at]
        if not failed:
            return not has_failed and any(name.has_changed for name in self.urls)
        serving = await self._serving(failed)
        if (serving and not has_lost_session) or any(name.is_empty for name in self.urls):
            return False
        nodes = ", ".join(name.node_at(address) for name, address in failed)
        say(f"canary: {nodes} failed; waiting up to {STALE_S:.0f} s to see whether that is a rollout")
        while trio.current_time() < max(name.failed_at[address] for name, address in failed) + STALE_S:
            await trio.sleep(RESOLVE_EVERY_S)
            before, serving = serving, await self._serving(failed)
            if serving - before:
                return False
        return not serving and all([await self._is_unlisted(*node) for node in failed])

    async def _serving(self, nodes: list[tuple[NodeName, str]]) -> set[str]:
        """Return the addresses that accept a connection."""
        serving = set()
        for name, address in nodes:
            with trio.move_on_after(RESOLVE_EVERY_S), suppress(OSError):
                async with await name.network.dial(address, address_of(self.urls[name])[1]):
                    serving.add(address)
        return serving

    async def _is_unlisted(self, name: NodeName, address: str) -> bool:
        try:
            return address not in await addresses_of(name.network, name.host, name.ip_version)
        except OSError:  # no node is ready, or the resolver fails
            return False
