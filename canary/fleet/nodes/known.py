"""Records which node is at each address, and which have left or returned. It does no input or output.

The judge must distinguish a pod that has crashed from one that a rollout has retired, and a list does not
show why a pod has left. But a pod that has crashed, or was not ready, returns with its address, and a
retired one does not.

A node has returned if it opens a session with the same address, name and build as before, and meanwhile

* it was down: it closed a session (`note_closed`), and then did not answer (`note_unreachable`) or left the
  list; or
* it was missing from the list (`note_answer`), and is listed again.

`listing.py` reports the results of `joined`, `left` and `take_returned` in `NodesListed`.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

STALE_S = 35.0
"""An answer of DNS may be this old: CoreDNS usually caches it for 30 s, and canary asks every 2 s."""

KEPT_S = 900.0
"""A node is forgotten after this time outside the list. Kubernetes restarts a crashed container after five
minutes at most."""


@dataclass(slots=True)
class _Node:
    pod: str
    """The name that the source gives it. Empty with DNS."""
    name: str
    """The name in facts and alerts: that of its pod, else the one that it has reported, else its address."""
    seen_at: float
    """When it was last listed, or opened a session."""
    has_joined: bool
    """True if it was not in the first answer, or has been missing from one since."""
    build: str | None = None
    """None until its first session."""
    up_at: float = 0.0
    """The time of its first session, or of its last return."""
    is_listed: bool = True

    # What has happened since a session last opened on it.
    was_unlisted: bool = False
    has_closed: bool = False
    """It has closed a session."""
    is_down: bool = False
    """It has closed a session, and then did not answer or left the list. A node that answers with an error
    still runs."""


class KnownNodes:
    """The nodes that are listed, or were lately."""

    def __init__(self) -> None:
        self._nodes: dict[str, _Node] = {}
        """By address."""
        self._displaced: list[_Node] = []
        """The pods that have lost their address to another pod. `left` must still name them."""
        self._returned: list[str] = []

    def __contains__(self, address: str) -> bool:
        return address in self._nodes

    def name_at(self, address: str) -> str:
        return self._nodes[address].name if address in self._nodes else address

    def pod_at(self, address: str) -> str:
        """Return the name that the source gives to the node at an address. Empty if it gives none."""
        return self._nodes[address].pod if address in self._nodes else ""

    def note_answer(self, pods: Mapping[str, str], now: float) -> None:
        """Record which addresses are listed now. Each has the name of its pod, or an empty text."""
        is_first_answer = not self._nodes
        for address, node in list(self._nodes.items()):
            # `is_listed` is still that of the answer before. A node that is missing for the first time counts
            # as seen until now, so `KEPT_S` begins here.
            if address in pods or node.is_listed:
                node.seen_at = now
            node.is_listed = address in pods
            if now > node.seen_at + KEPT_S:
                del self._nodes[address]
            elif not node.is_listed:
                node.was_unlisted = True
                node.has_joined = True  # `joined` names it if it is listed again
                node.is_down = node.has_closed  # see `_Node.is_down`
            elif node.pod != pods[address]:
                self._displaced.append(self._nodes.pop(address))
        self._displaced = [node for node in self._displaced if now <= node.seen_at + KEPT_S]
        for address, pod in pods.items():
            if address not in self._nodes:
                self._nodes[address] = _Node(pod, pod or address, now, has_joined=not is_first_answer)

    def note_closed(self, address: str) -> None:
        if node := self._nodes.get(address):
            node.has_closed = True

    def note_unreachable(self, address: str) -> None:
        if node := self._nodes.get(address):
            node.is_down = node.has_closed  # see `_Node.is_down`

    def note_session(self, address: str, name: str, build: str, now: float) -> None:
        """Record that a session has opened at an address, and whether its node has returned with that."""
        node = self._nodes.get(address)
        if node is None:
            return
        if (node.name, node.build) != (name, build):
            # It is the first session here, or that of a new node or build. None of these is a return.
            self._nodes[address] = _Node(
                node.pod, name, now, node.has_joined, build, up_at=now, is_listed=node.is_listed
            )
            return
        node.seen_at = now
        # In the first `STALE_S` after a pod has come up, a DNS cache from before that may leave it out
        # although it runs. So it is no return if the pod is listed again within that time.
        is_listed_again = node.was_unlisted and node.is_listed and now >= node.up_at + STALE_S
        if node.is_down or is_listed_again:
            self._returned.append(name)
            node.up_at = now
        node.was_unlisted = node.has_closed = node.is_down = False

    def joined(self) -> tuple[str, ...]:
        """Return the names of the listed nodes that were missing from any answer, such as the first."""
        return tuple(
            sorted({node.name for node in self._nodes.values() if node.is_listed and node.has_joined})
        )

    def left(self, in_use: Collection[str]) -> tuple[str, ...]:
        """Return the names of the nodes that are no longer listed, and whose addresses are not `in_use`.

        `in_use` has the addresses to which the serving canaries are assigned. A canary may stay on a faulty
        node that is no longer listed.
        """
        known = {node.name for node in (*self._nodes.values(), *self._displaced)}
        present = {node.name for address, node in self._nodes.items() if node.is_listed or address in in_use}
        return tuple(sorted(known - present))

    def take_returned(self) -> tuple[str, ...]:
        """Return the names of the nodes that have returned since the last call."""
        returned, self._returned = self._returned, []
        return tuple(returned)
