"""A chat in memory, for tests. It speaks Stream Chat's protocol and has the faults that the test chooses.

Pass a `MemoryNetwork` in place of `canary.drivers.network.Sockets`. The `stream` driver, a fleet or a whole
agent then talks to nodes in this process, through the real websocket and HTTP clients.
`docs/howto/write-a-driver.md` shows how.

All waiting uses trio, so with `trio.testing.MockClock` hours pass in seconds. Every random decision depends
on the seed and on what it decides about, such as one message and one receiver, and not on the order in which
tasks run. So equal seeds give equal runs.

This side of the protocol is written independently of the driver, so that both cannot share a mistake.
"""

import ssl
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any
from urllib.parse import urlsplit

import httpx
import msgspec
import trio
from trio.testing import memory_stream_pair

from canary.config import Shard
from canary.testing.builds import GOOD, LOCAL_FANOUT, Build
from canary.testing.chat import MemoryChat, MemoryTransport
from canary.testing.websocket import Door, MemoryNode, MemorySocket

__all__ = ["GOOD", "LOCAL_FANOUT", "Build", "Delivery", "Door", "MemoryNetwork", "MemoryNode"]

BORN_WALL = 1607513280.0
"""The Unix time at which every network in memory starts: 9 December 2020, 11:28 GMT."""
HOP_S = (0.001, 0.004)
"""The delay of one way between a client and a node in seconds: minimum and maximum."""
WAN_S = (0.085, 0.095)
"""The delay that is added to each way if the client uses an address from `seen_from`, as clients of another
region do.
"""

OVERTAKEN_S = 0.02
"""How long after a message the one follows that it overtook.

It is more than the delays of two ways can differ.
"""


@dataclass(frozen=True, slots=True)
class Delivery:
    """Whether the chat in memory sent one message to one receiver.

    It is recorded when the message is accepted.
    """

    message: str
    """The id of the message."""
    accepted_by: str
    """The node that accepted the message."""
    user: str
    """The receiver."""
    node: str
    """The node to which the receiver is connected."""
    at: float
    """When the message was accepted, in monotonic seconds."""
    handed: bool
    """True if the message was sent to the receiver, false if a fault withheld it."""


class MemoryNetwork:
    """A `canary.drivers.network.Network` in memory, with all nodes that a configuration names.

    The addresses must be `http`, since there is no TLS in memory. `nodes` has the nodes by their configured
    names. They run in `nursery` until it is cancelled.

    To compare a result with what really happened, read `deliveries` (live messages and their receivers),
    `leaked` (messages that reached clients outside the channel) and `accepted` (stored messages). These grow
    as long as the network exists.
    """

    def __init__(self, shards: Sequence[Shard], seed: int, nursery: trio.Nursery) -> None:
        self.nodes: dict[str, MemoryNode] = {}
        self.deliveries: list[Delivery] = []
        self.leaked: list[Delivery] = []
        self.accepted: dict[str, str] = {}
        """Message id -> name of the node that stored it."""
        self.down_users: set[str] = set()
        """The users whose calls and new websockets every node answers with HTTP 503, and who get no live
        message.
        """
        self.deaf_users: set[str] = set()
        """The users who get no live message on any node."""
        self.refused_users: set[str] = set()
        """The users whose messages every node refuses."""
        self.revoked_before = 0.0
        """Tokens that were issued before this Unix time are rejected. Set it to revoke them."""
        self._seed = seed
        self._nursery = nursery
        self._born_at = trio.current_time()
        self._chats: dict[str, MemoryChat] = {}
        self._doors: dict[tuple[str, int], Door] = {}
        self._connects: dict[str, int] = {}
        for shard in shards:
            self._add(shard)

    # --- the methods of a Network ---------------------------------------------------------------------------

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        """Open a connection to the node at this address.

        Raises ConnectionRefusedError if there is none, or if it is down.
        """
        door = self._doors.get((host, port))
        await trio.sleep(self.hop_s(door, "dial", host, port))
        if door is None or not door.node.up:
            raise ConnectionRefusedError(f"no node listens at {host}:{port}")
        near, far = memory_stream_pair()
        self._nursery.start_soon(MemorySocket(self, door, far).serve)
        return near

    def transport(self) -> httpx.AsyncBaseTransport:
        """Return a new HTTP transport to the nodes in memory."""
        return MemoryTransport(self)

    def tls(self) -> ssl.SSLContext:
        raise AssertionError("there is no TLS in memory: give http:// addresses")

    def wall(self) -> float:
        """Return the present Unix time in the simulated network, in seconds.

        It starts at BORN_WALL and moves with trio's clock, real or virtual.
        """
        return BORN_WALL + trio.current_time() - self._born_at

    # --- for tests ------------------------------------------------------------------------------------------

    async def restart(
        self, name: str, down_s: float, build: Build | None = None, code: int | None = 1001
    ) -> None:
        """Restart the node `name`: close its websockets, keep it down for `down_s`, and start it again.

        `code` is the close code of the websockets; None cuts the connections instead. The node then runs
        `build`; None keeps the current one.
        """
        node = self.nodes[name]
        node.up = False
        node.starts += 1
        for held in list(node.sockets):
            await held.end(code, "restarting")
        await trio.sleep(down_s)
        node.build = build or node.build
        node.up = True

    async def cut(self, shard: str) -> None:
        """Cut the links from clients in other regions to the shard `shard`, until the test ends.

        These are the clients that use an address from `seen_from`.
        """
        self._doors = {
            address: door
            for address, door in self._doors.items()
            if not (door.far and door.node.shard == shard)
        }
        for node in self._nodes_of(shard):
            for held in list(node.sockets):
                if held.door.far:
                    await held.end(None, "")

    # --- for the nodes' websockets and the REST API ---------------------------------------------------------

    def door(self, host: str, port: int) -> Door | None:
        """Return the `Door` at an address, or None if no node listens there."""
        return self._doors.get((host, port))

    def chat(self, node: MemoryNode) -> MemoryChat:
        """Return the chat of the shard to which `node` belongs."""
        return self._chats[node.shard]

    def chance(self, *key: object) -> Random:
        """Return a random number generator for one decision of a test, such as whether a message is lost.

        The arguments are any values that identify the decision, such as `chance("loss", message_id)`. The
        same values and the same seed of the test give the same numbers.
        """
        return Random("/".join(map(str, (self._seed, *key))))

    def hop_s(self, door: Door | None, *key: object) -> float:
        """Return how many seconds one transfer between a client and `door` takes. A far door takes longer.

        `door` is None if no node listens. `key` identifies the transfer, for example by the id of a message.
        Equal keys give equal times, so that a repeated test has the same delays.
        """
        chance = self.chance("hop", *key)
        return chance.uniform(*HOP_S) + (chance.uniform(*WAN_S) if door is not None and door.far else 0.0)

    def connection_id(self, node: MemoryNode, user: str) -> str:
        """Return a new connection id, which contains the names of node, build and user."""
        self._connects[user] = self._connects.get(user, 0) + 1
        return f"{node.name}.{node.build.name}.{user}-{self._connects[user]}"

    def find_socket(self, shard: str, connection: str) -> MemorySocket | None:
        """Return the shard's open websocket with the id `connection`, or None."""
        return next((held for held in self.sockets(shard) if held.connection == connection), None)

    def sockets(self, shard: str) -> list[MemorySocket]:
        """Return the shard's open websockets."""
        return [held for node in self._nodes_of(shard) for held in node.sockets]

    def emit(self, origin: MemoryNode, event: Mapping[str, Any], to: Collection[MemorySocket]) -> None:
        """Deliver an event other than `message.new` that `origin` caused to these websockets.

        It is not recorded.
        """
        is_local = origin.build.local_fanout or event["type"] in origin.build.local_events
        for held in to:
            if held.node is origin or not is_local:
                after_s = self.hop_s(held.door, event["type"], held.connection)
                self._nursery.start_soon(held.say, event, after_s)

    def publish(self, origin: MemoryNode, cid: str, event: Mapping[str, Any]) -> None:
        """Deliver the event of a message that `origin` accepted to all that watch the channel `cid`."""
        user = event["message"]["user"]["id"]
        earlier = origin.held.pop(user, None)
        if origin.build.swapped and earlier is None:
            origin.held[user] = cid, event
            return
        self._fan_out(origin, cid, event)
        if earlier is not None:
            self._nursery.start_soon(self._fan_out_overtaken, origin, *earlier)

    async def _fan_out_overtaken(self, origin: MemoryNode, cid: str, event: Mapping[str, Any]) -> None:
        await trio.sleep(OVERTAKEN_S)
        self._fan_out(origin, cid, event)

    def _fan_out(self, origin: MemoryNode, cid: str, event: Mapping[str, Any]) -> None:
        # A node with the fault `leaks` sends the event to clients outside the channel too.
        for node in self._nodes_of(origin.shard):
            for held in sorted(node.sockets, key=lambda held: held.connection):
                if cid in held.watching:
                    self._hand(origin, held, event)
                elif node.build.leaks and held.user and held.user not in self.chat(node).members(cid):
                    self.leaked.append(self._delivery(origin, held, event, handed=True))
                    self._say(origin, held, event)

    def _hand(self, origin: MemoryNode, held: MemorySocket, event: Mapping[str, Any]) -> None:
        is_withheld = self._is_withheld(origin, held, event)
        self.deliveries.append(self._delivery(origin, held, event, handed=not is_withheld))
        if not is_withheld:
            self._say(origin, held, event)

    def _is_withheld(self, origin: MemoryNode, held: MemorySocket, event: Mapping[str, Any]) -> bool:
        node, build, text = held.node, origin.build, event["message"]["text"]
        chance = self.chance("withhold", event["message"]["id"], held.user)
        return (
            (build.local_fanout and node is not origin)
            or held.user in self.down_users
            or held.user in self.deaf_users
            or chance.random() < build.dropped
            or (node is not origin and chance.random() < node.build.deaf)
            or (node.build.deaf_to_large and len(msgspec.json.encode(event)) > 4096)
            or (node.build.deaf_to_unicode and not text.isascii())
            or trio.current_time() - held.since > node.build.deaf_after_s
        )

    def _delivery(
        self, origin: MemoryNode, held: MemorySocket, event: Mapping[str, Any], handed: bool
    ) -> Delivery:
        name = event["message"]["id"]
        return Delivery(name, origin.name, held.user, held.node.name, trio.current_time(), handed)

    def _say(self, origin: MemoryNode, held: MemorySocket, event: Mapping[str, Any]) -> None:
        build, message = origin.build, event["message"]
        event = {**event, **self.chat(origin).unread_fields(event, held.user)}
        chance = self.chance("fan out", message["id"], held.connection)
        if chance.random() < build.corrupted:
            event = {**event, "message": {**message, "text": message["text"][::-1]}}
        for copy in range(1 + (chance.random() < build.duplicated)):
            after_s = chance.uniform(*build.delay_s) + self.hop_s(
                held.door, message["id"], held.connection, copy
            )
            self._nursery.start_soon(held.say, event, after_s)

    def _nodes_of(self, shard: str) -> Iterator[MemoryNode]:
        return (node for node in self.nodes.values() if node.shard == shard)

    def _add(self, shard: Shard) -> None:
        self._chats[shard.name] = MemoryChat(self, shard)
        for entry in shard.entries:
            near = _address(entry.url)
            # Entries with the same address are one node, as with sessions behind a load balancer.
            door = self._doors.setdefault(near, Door(MemoryNode(entry.name, shard.name), far=False))
            self.nodes[door.node.name] = door.node
            for url in entry.seen_from.values():
                self._doors[_address(url)] = Door(door.node, far=True)


def _address(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    assert parts.scheme == "http", f"there is no TLS in memory: {url}"
    assert parts.hostname is not None, f"{url} was checked by config"
    return parts.hostname, parts.port or 80
