"""Records the node at each address of a name, and notices when one returns. It does no input or output.

DNS does not show why a pod has left. But a pod that has crashed, or was not ready, returns with its address, and a retired one does not.
"""

from collections.abc import Collection
from dataclasses import dataclass

STALE_S = 35.0
"""An answer may be this old: CoreDNS usually caches it for 30 s, and canary asks every 2 s."""

KEPT_S = 900.0
"""A node is forgotten after this time outside the name. Kubernetes restarts a crashed container after five minutes at most."""


@dataclass(slots=True)
class _Node:
    name: str
    build: str
    seen_at: float
    up_at: float
    """The time of its first session, or of its last return."""
    is_listed: bool = True
    was_unlisted: bool = False
    has_closed: bool = False
    is_down: bool = False
    """It has closed a session, and then did not answer or left the name. A node that answers with an error still runs."""


class KnownNodes:
    """The nodes on which a canary has had a session."""

    def __init__(self) -> None:
        self._nodes: dict[str, _Node] = {}
        self._returned: list[str] = []

    def name_at(self, address: str) -> str:
        return self._nodes[address].name if address in self._nodes else address

    def note_answer(self, addresses: Collection[str], now: float) -> None:
        for address, node in list(self._nodes.items()):
            node.is_listed = address in addresses
            if node.is_listed:
                node.seen_at = now
            elif now > node.seen_at + KEPT_S:
                del self._nodes[address]
            else:
                node.was_unlisted, node.is_down = True, node.has_closed

    def note_closed(self, address: str) -> None:
        if node := self._nodes.get(address):
            node.has_closed = True

    def note_unreachable(self, address: str) -> None:
        if node := self._nodes.get(address):
            node.is_down = node.has_closed

    def note_session(self, address: str, name: str, build: str, now: float) -> None:
        node = self._nodes.get(address)
        if node is None or (node.name, node.build) != (name, build):
            self._nodes[address] = _Node(name, build, now, now)
            return
        node.seen_at = now
        # Two resolvers with caches of different age list a new pod in turn and not, although it runs all the time.
        if node.is_down or (node.was_unlisted and node.is_listed and now >= node.up_at + STALE_S):
            self._returned.append(name)
            node.up_at = now
        node.was_unlisted = node.has_closed = node.is_down = False

    def left(self, in_use: Collection[str]) -> tuple[str, ...]:
        """Return the names of the nodes whose addresses are neither listed nor `in_use`."""
        present = {node.name for address, node in self._nodes.items() if node.is_listed or address in in_use}
        return tuple(sorted({node.name for node in self._nodes.values()} - present))

    def take_returned(self) -> tuple[str, ...]:
        """Return the names of the nodes that have returned since the last call."""
        returned, self._returned = self._returned, []
        return tuple(returned)
