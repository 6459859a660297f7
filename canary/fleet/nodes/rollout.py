"""Finds out whether a rollout has disturbed a spot check.

At first, a pod that was retired looks like one that has crashed: both close their port, and DNS may list
both for another 30 s. So after the check, canary watches the nodes that have failed, for up to `STALE_S`:

    the node                                     is         rollout
    closes its port, and leaves the list         retired    yes
    closes its port, and opens it again          crashed    no
    keeps its port open                          broken     no
"""

from collections.abc import Callable
from contextlib import suppress

import trio

from canary.drivers.network import address_of
from canary.fleet.nodes.known import STALE_S
from canary.fleet.nodes.node_list import ASK_EVERY_S, NodeList, SourceFailed

FailedNode = tuple[NodeList, str]
"""A list, and one of its addresses at which a canary has failed."""


class Rollout:
    """Pass it to the fleet of one spot check, and ask `has_disturbed` after its end."""

    def __init__(self) -> None:
        self.urls: dict[NodeList, str] = {}
        """Each list that the fleet follows, with the URL of its shard. `Following` fills it."""

    async def has_disturbed(
        self, has_failed: bool, has_lost_session: bool, say: Callable[[str], None]
    ) -> bool:
        """Return True if a rollout explains the result of the check.

        That is so if each node that has failed was retired, or if nothing has failed and the list has
        changed.

        Args:
            has_failed: whether the check has found a failure.
            has_lost_session: whether a canary has lost a session. A node whose port is still open may then be
                shutting down, so it does not count as broken at once.
            say: gets one line for the operator before the wait begins.
        """
        failed = [(node_list, address) for node_list in self.urls for address in node_list.failed_at]
        if not failed:
            return not has_failed and any(node_list.has_changed for node_list in self.urls)
        serving = await self._serving(failed)
        is_broken = bool(serving) and not has_lost_session
        # An empty list means that no node is ready. Users then have an outage, even if a rollout caused it.
        if is_broken or any(node_list.is_empty for node_list in self.urls):
            return False
        names = ", ".join(node_list.node_at(address) for node_list, address in failed)
        say(f"canary: {names} failed; waiting up to {STALE_S:.0f} s to see whether that is a rollout")
        last_failed_at = max(node_list.failed_at[address] for node_list, address in failed)
        while trio.current_time() < last_failed_at + STALE_S:
            await trio.sleep(ASK_EVERY_S)
            served_before = serving
            serving = await self._serving(failed)
            has_restarted = not serving.issubset(served_before)  # a closed port is open again
            if has_restarted:
                return False
        if serving:
            return False
        return all([await _is_unlisted(node_list, address) for node_list, address in failed])

    async def _serving(self, nodes: list[FailedNode]) -> set[str]:
        """Return the addresses that accept a connection."""
        serving = set()
        for node_list, address in nodes:
            port = node_list.nodes.pod_at(address).port or address_of(self.urls[node_list])[1]
            with trio.move_on_after(ASK_EVERY_S), suppress(OSError):
                async with await node_list.network.dial(address, port):
                    serving.add(address)
        return serving


async def _is_unlisted(node_list: NodeList, address: str) -> bool:
    """Return True if the source lists other nodes, and not this one."""
    try:
        answer = await node_list.ask()
    except SourceFailed:
        return False
    return bool(answer) and address not in answer
