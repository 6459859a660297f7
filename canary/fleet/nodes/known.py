"""Records which node is at each address, and which have left or returned. It does no input or output.

A *source*, DNS or Kubernetes, is asked again and again. Each *answer* lists the addresses of the nodes.

The judge must distinguish a pod that has crashed from one that a rollout has retired, and a list does not
show why a pod has left. But a pod that has crashed, or was not ready, returns with its address, and a
retired one does not.

A node has returned if it opens a session with the same address, name and build as before, and meanwhile

* it was down: it closed a session (`note_closed`), and then did not answer (`note_unreachable`) or left the
  list; or
* it was missing from the list (`note_answer`), and is listed again.

A pod is identified by its UID, and a node from DNS by its address. A new one that has the name of an earlier
one has *replaced* that.

`listing.py` reports the results of `joined`, `left`, `take_returned` and `take_replaced` in `NodesListed`.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from canary.events.fleet_memory import ListedNode

STALE_S = 35.0
"""An answer of DNS may be this old: CoreDNS usually caches it for 30 s, and canary asks every 2 s."""

KEPT_S = 900.0
"""A node is forgotten after this time outside the list. Kubernetes restarts a crashed container after five
minutes at most."""


class Pod(NamedTuple):
    """What a source states about an address. DNS states none of this."""

    name: str = ""
    uid: str = ""
    port: int = 0
    """The port at which it listens, or 0 for that of the shard's URL."""

    def is_same(self, other: Pod) -> bool:
        return (self.name, self.uid) == (other.name, other.uid)


class _Health(Enum):
    """What has happened to a node since a session last opened on it."""

    UP = auto()
    CLOSED_SESSION = auto()
    DOWN = auto()
    """It has closed a session, and then did not answer or left the list. A node that answers with an error
    still runs."""


@dataclass(slots=True)
class _Node:
    pod: Pod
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
    was_unlisted: bool = False
    """It has been missing from an answer since a session last opened on it."""
    health: _Health = _Health.UP

    def note_listed(self, pod: Pod, now: float) -> None:
        # A pod cannot change its port. If it has opened a session, another port is a mistake in the Service.
        if self.build is None:
            self.pod = pod
        self.seen_at = now
        self.is_listed = True

    def note_unlisted(self, now: float) -> None:
        if self.is_listed:
            self.seen_at = now  # `KEPT_S` begins with the first answer that lacks it
        self.is_listed = False
        self.was_unlisted = True
        self.has_joined = True  # `joined` names it if it is listed again
        self.note_absent()

    def note_absent(self) -> None:
        """Record that it did not answer, or is not listed."""
        if self.health is _Health.CLOSED_SESSION:
            self.health = _Health.DOWN

    def is_expired(self, now: float) -> bool:
        return now > self.seen_at + KEPT_S

    def is_returning(self, now: float) -> bool:
        """Return whether a session that opens now, with the same name and build, shows a return."""
        if self.health is _Health.DOWN:
            return True
        if now < self.up_at + STALE_S:
            return False  # a DNS cache from before it came up may have left it out, although it was running
        return self.was_unlisted and self.is_listed


class KnownNodes:
    """The nodes that are listed, or were lately."""

    def __init__(self) -> None:
        self._nodes: dict[str, _Node] = {}
        """By address."""
        self._displaced: list[_Node] = []
        """The pods that have lost their address to another pod. `left` must still name them."""
        self._returned: list[str] = []
        self._replaced: list[str] = []

    def __contains__(self, address: str) -> bool:
        return address in self._nodes

    def name_at(self, address: str) -> str:
        return self._nodes[address].name if address in self._nodes else address

    def pod_at(self, address: str) -> Pod:
        return self._nodes[address].pod if address in self._nodes else Pod()

    def stored(self) -> dict[str, ListedNode]:
        """Return the listed nodes, for `restore` in the next run."""
        listed = ((address, node) for address, node in self._nodes.items() if node.is_listed)
        return {address: ListedNode(node.name, node.pod.name, node.pod.uid) for address, node in listed}

    def restore(self, stored: Mapping[str, ListedNode], now: float) -> None:
        """Take the nodes of an earlier run as the first answer, so that the next one shows a rollout."""
        for address, node in stored.items():
            self._nodes[address] = _Node(Pod(node.pod, node.uid), node.name, seen_at=now, has_joined=False)

    def note_answer(self, pods: Mapping[str, Pod], now: float) -> None:
        """Record which addresses are listed now."""
        is_first_answer = not self._nodes
        for address, node in list(self._nodes.items()):
            if address in pods and node.pod.is_same(pods[address]):
                node.note_listed(pods[address], now)
                continue
            node.note_unlisted(now)
            if address in pods:  # the address gets a new `_Node` below
                self._displaced.append(self._nodes.pop(address))
            elif node.is_expired(now):
                del self._nodes[address]
        self._displaced = [node for node in self._displaced if not node.is_expired(now)]
        for address, pod in pods.items():
            if address not in self._nodes:
                node = _Node(pod, name=pod.name or address, seen_at=now, has_joined=not is_first_answer)
                self._note_name(node)
                self._nodes[address] = node

    def _note_name(self, named: _Node) -> None:
        """Record if a node that has just got its name has replaced another."""
        known = (*self._nodes.values(), *self._displaced)
        earlier = [node.pod for node in known if node.name == named.name and not node.is_listed]
        has_only_moved = bool(named.pod.uid) and any(map(named.pod.is_same, earlier))  # to a new address
        if earlier and named.is_listed and not has_only_moved:
            self._replaced.append(named.name)

    def note_closed(self, address: str) -> None:
        node = self._nodes.get(address)
        if node is not None and node.health is _Health.UP:
            node.health = _Health.CLOSED_SESSION

    def note_unreachable(self, address: str) -> None:
        if node := self._nodes.get(address):
            node.note_absent()

    def note_session(self, address: str, name: str, build: str, now: float) -> None:
        """Record that a session has opened at an address, and whether its node has returned with that."""
        node = self._nodes.get(address)
        if node is None:
            return
        if (node.name, node.build) != (name, build):
            # It is the first session here, or that of a new node or build. None of these is a return.
            if node.name != name:
                node.name = name
                self._note_name(node)
            node.build = build
            node.up_at = now
        elif node.is_returning(now):
            self._returned.append(name)
            node.up_at = now
        node.seen_at = now
        node.was_unlisted = False
        node.health = _Health.UP

    def joined(self) -> tuple[str, ...]:
        """Return the names of the listed nodes that were missing from any answer, such as the first."""
        names = {node.name for node in self._nodes.values() if node.is_listed and node.has_joined}
        return tuple(sorted(names))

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

    def take_replaced(self) -> tuple[str, ...]:
        """Return the names that a new node has taken over since the last call."""
        replaced, self._replaced = self._replaced, []
        return tuple(replaced)
