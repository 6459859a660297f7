"""Decides at which port canary connects to the pods of each EndpointSlice.

A Service has named ports. With a named `targetPort`, each pod may give one another number, and is then in a
slice of its own. So canary follows a name: that which has the number in the shard's URL. If none has, it is
the Service's only port, unless the pods listen at the URL's port too, which a Service need not declare.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

import trio

from canary.drivers.network import Network
from canary.fleet.nodes.kubernetes_api import EndpointSlice

TRIAL_S = 1.0
"""A pod that listens at a port accepts a connection within this time."""

PODS_TRIED = 3


class PodPorts:
    """`in_url` is the port of the shard's URL. Call `choose` after each list."""

    def __init__(self, in_url: int) -> None:
        self.in_url = in_url
        self._name: str | None = None
        """The name of the Service's port that is followed. That of an only port may be empty."""
        self._is_undeclared = False
        """True if the pods listen at `in_url`, and the Service lacks that port."""

    async def choose(
        self, slices: Collection[EndpointSlice], addresses: Sequence[str], network: Network
    ) -> None:
        """Choose the name to follow, unless that is done. `addresses` are those of the pods."""
        ports = _ports_in(slices)
        names = {name for name, _ in ports}
        if self._name in names or self._is_undeclared:
            return
        self._name = next((name for name, number in ports if number == self.in_url), None)
        if self._name is None and len(names) == 1 and addresses:
            self._is_undeclared = await self._is_listening(addresses[:PODS_TRIED], network)
            self._name = None if self._is_undeclared else names.pop()

    async def _is_listening(self, addresses: Sequence[str], network: Network) -> bool:
        for address in addresses:
            with trio.move_on_after(TRIAL_S), suppress(OSError):
                async with await network.dial(address, self.in_url):
                    return True
        return False

    def of(self, endpoint_slice: EndpointSlice) -> int:
        """Return the port of the pods in a slice, or 0 for that of the URL."""
        number = next((number for name, number in _ports_in([endpoint_slice]) if name == self._name), 0)
        return 0 if number == self.in_url else number

    def warning(self, slices: Collection[EndpointSlice]) -> str:
        """Return what follows the name of a Service with several ports, of which the URL has none."""
        ports = _ports_in(slices)
        if self._name is not None or len({name for name, _ in ports}) < 2:
            return ""
        numbers = ", ".join(map(str, sorted({number for _, number in ports})))
        return (
            f"leads to the ports {numbers} of its pods, but `url` has {self.in_url}; write the chat's there"
        )


def _ports_in(slices: Collection[EndpointSlice]) -> list[tuple[str, int]]:
    """Return the name and the number of each TCP port."""
    return [
        (port.name or "", port.port)
        for endpoint_slice in slices
        for port in endpoint_slice.ports or ()
        if port.port and port.protocol in (None, "TCP")
    ]
