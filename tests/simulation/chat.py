"""A simulated chat that implements the driver interface directly, without sockets, HTTP or JSON.

`canary.testing.memory` works below the real driver and is exact to the byte. This chat is a hundred times
faster, and it records what truly happened to every message. Faults are set from outside: the build that a
node runs, nodes that are down, and gates that hold data back. All waiting is done by trio and all random
numbers come from one generator, so with deterministic scheduling a seed always gives the same history.
"""

import socket
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import floor, inf
from random import Random
from typing import Any

import trio
from trio.testing import memory_stream_pair

from canary import wire
from canary.config import Config, Shard
from canary.drivers import (
    Accepted,
    AttachError,
    Found,
    LookFailed,
    Receipt,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    Unreachable,
)
from canary.drivers.net.pinning import PIN
from canary.drivers.silence import SessionSilent
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId, Stamp
from canary.testing.memory import BORN_WALL, GOOD, Build
from tests.simulation.capacity import Queue
from tests.simulation.clock import VirtualClock

HOP_NEAR_S = 0.003
"""Mean time one way between a client and a node of its own region. Each hop takes half to twice as long."""
HOP_FAR_S = 0.09
"""The same between two regions."""

# The time limits of the driver for Stream Chat.
DIAL_S = 5.0
HELLO_S = 5.0
CALL_S = 5.0
PING_EVERY_S = 2.0
PONG_WITHIN_S = 4.0
CLOSE_WITHIN_S = 1.0
CHECKS_MISSED_S = 30.0

DEAF_ACCOUNT = "deaf account"

ALIEN = 0.002
"""Share of deliveries that are followed by a message that is no heartbeat of this fleet."""


# --- the truth ----------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Message:
    """What happened to one heartbeat in the shard."""

    heartbeat: Heartbeat
    body: dict[str, Any]
    recognised: wire.Recognised | None
    """What `wire.recognise` returns for `body`.

    All clients read the same bytes, so the simulation parses them once.
    """
    posts: int = 0
    committed_at: float | None = None
    acknowledged: bool = False
    """The client got the answer that it is accepted."""
    refused: bool = False
    """The client got the answer that it is refused."""
    stored: bool = False
    replayable: bool = False
    store: str = ""
    """As `Node.store`, of the node that accepted it."""
    readable_at: float = inf
    waits_s: float = 0.0
    """Its time in the queue of the shard."""


@dataclass(slots=True)
class Delivery:
    """One message for one session that was open when the shard delivered the message."""

    canary: CanaryName
    withheld: str
    """Why the message was not written to the socket; empty: it was written."""
    heard_at: list[float] = field(default_factory=list)
    """When its copies arrived at the client, by the time of the kernel."""


@dataclass(slots=True)
class Spell:
    """A period in which a canary could not be reached, or in which the agent did not run."""

    from_at: float
    until_at: float = inf

    def touches(self, from_at: float, until_at: float) -> bool:
        return self.from_at <= until_at and self.until_at >= from_at


@dataclass(slots=True)
class Truth:
    messages: dict[HeartbeatId, Message] = field(default_factory=dict)
    deliveries: dict[tuple[HeartbeatId, str], Delivery] = field(default_factory=dict)
    """By message and connection, because a canary may have two connections for a moment.

    Empty if `World.has_deliveries` is false.
    """
    dark: dict[CanaryName, list[Spell]] = field(default_factory=dict)
    """When a canary had no session, or a session without any data."""
    restarts: list[tuple[float, str]] = field(default_factory=list)
    """Time and name of each node that closed its sockets and went down."""

    def is_dark(self, canary: CanaryName, from_at: float, until_at: float) -> bool:
        return any(spell.touches(from_at, until_at) for spell in self.dark[canary])


# --- the world ----------------------------------------------------------------------------------------------


class Gate:
    """Lets data pass while it is open, and holds data back while it is closed."""

    def __init__(self) -> None:
        self.closed_at: float | None = None
        self.last = Spell(-inf, -inf)
        """The last period in which it was closed."""
        self._opened = trio.Event()

    def close(self) -> None:
        assert self.closed_at is None
        self.closed_at, self._opened = trio.current_time(), trio.Event()

    def open(self) -> None:
        assert self.closed_at is not None
        self.last = Spell(self.closed_at, trio.current_time())
        self.closed_at = None
        self._opened.set()

    async def wait_open(self) -> None:
        while self.closed_at is not None:
            await self._opened.wait()

    def passes(self, at: float) -> float:
        """Return when data that reaches the gate at `at` passes it; inf: not before it opens again."""
        if self.closed_at is not None and at >= self.closed_at:
            return inf
        return self.last.until_at if self.last.from_at <= at < self.last.until_at else at


@dataclass(eq=False, slots=True)
class Node:
    name: str
    shard: str
    region: str
    build: Build = GOOD
    up: bool = True
    starts: int = 1
    mouth: Gate = field(default_factory=Gate)
    """Data that the node writes to websockets."""
    hands: Gate = field(default_factory=Gate)
    """Answers of the node to requests."""
    sessions: list[DirectSession] = field(default_factory=list)
    held: dict[CanaryName, Message] = field(default_factory=dict)
    """By sender, the message that is held until the next one has overtaken it."""
    refused_calls: set[str] = field(default_factory=set)
    broken_functions: set[str] = field(default_factory=set)
    """These two concern only whole agents: see `whole/driver.py`."""
    has_own_store: bool = False

    @property
    def store(self) -> str:
        """The name of the store that it uses. That of the whole shard is empty."""
        return self.name if self.has_own_store else ""


class World:
    """All shards of a configuration, their nodes, and the links from each region to each shard."""

    def __init__(
        self, config: Config, random: Random, clock: VirtualClock, checks_missed_s: float | None = None
    ) -> None:
        self.config = config
        self.checks_missed_s = checks_missed_s or CHECKS_MISSED_S
        self.random = random
        self.clock = clock
        self.truth = Truth()
        self.queues = defaultdict[str, Queue](lambda: Queue(config.heartbeat.period_s))
        """By shard. The capacity has no limit until a test sets one."""
        self.born_at = trio.current_time()
        self.nodes: dict[str, Node] = {}
        self.by_url: dict[str, Node] = {}
        self.by_address: dict[str, Node] = {}
        """The nodes that `start_node` has added."""
        self.listed: set[str] = set()
        """The addresses that every host name has."""
        self.is_resolver_down = False
        self.is_way_in_down = False
        """`public_url` refuses new connections. The open ones stay."""
        self._started = 0
        self.leaderless: set[str] = set()
        """Shards that accept no message, because their replicas have no quorum."""
        self.blind: set[str] = set()
        """Shards whose store and replay do not answer."""
        self.distrusted: set[str] = set()
        """Nodes that refuse valid tokens."""
        self.deaf_accounts: set[CanaryName] = set()
        """The accounts that get no events, on whichever node."""
        self.is_deaf_by_opening: Callable[[float], bool] | None = None
        """Returns True if a session that was opened at this time gets no events."""
        self.loss = 0.0
        """Share of deliveries that a healthy shard loses."""
        self.wall_steps_s = 0.0
        """Sum of all steps of the wall clock of the agent's machine."""
        self.unplugged = False
        """The agent's machine has no network."""
        self.has_deliveries = True
        """Keep a record of each delivery in `truth`. For a hundred agents they take a third of the memory."""
        self._present = Counter[CanaryName]()
        self.links = {
            (place_of(region.name, instance), name): Gate()
            for region in config.regions
            for instance in ("", *region.instances)
            for name in region.watches
        }
        """From each machine with an agent to each shard.

        An agent with all regions uses the links of the first ones.
        """
        for shard in config.shards:
            for entry in shard.entries:
                node = self.nodes[entry.name] = Node(entry.name, shard.name, shard.region)
                for url in (entry.url, *entry.seen_from.values()):
                    self.by_url[url] = node
        self.chats = {shard.name: Chat(self, shard) for shard in config.shards}
        self._chats = {"": self.chats}

    def chats_of(self, instance: str) -> dict[str, Chat]:
        """Return the drivers of the agents with this name.

        Their users and channels are others than those of the first ones.
        """
        if instance not in self._chats:
            self._chats[instance] = {shard.name: Chat(self, shard, instance) for shard in self.config.shards}
        return self._chats[instance]

    # The methods of `canary.drivers.Network`, the machine's network for the fleet.

    def wall(self) -> float:
        return self.wall_at(trio.current_time()) + self.wall_steps_s

    def wall_at(self, at: float) -> float:
        """Return the true Unix time at a monotonic time."""
        return BORN_WALL + at - self.born_at

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        """Connect to a control target. This works as long as the machine has a network."""
        await self.clock.sleep(self.hop_s(False))
        if self.unplugged:
            await trio.sleep_forever()
        return memory_stream_pair()[0]

    async def resolve(self, host: str) -> set[str]:
        await self.clock.sleep(HOP_NEAR_S)
        if self.is_resolver_down:
            await trio.sleep(10.0)
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if not self.listed:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self.listed

    def node_of(self, canary: Canary) -> Node:
        """Return the node to which the calling task's connections for this canary go."""
        if canary.is_at_way_in:
            return self.through_way_in(canary)
        if (pin := PIN.get()) is None:
            return self.by_url[canary.url]
        return self.by_address.get(pin.address) or Node(pin.address, canary.shard, canary.region, up=False)

    def through_way_in(self, canary: Canary) -> Node:
        """Return one of the listed nodes that run, as a load balancer with health checks does."""
        listed = [self.by_address[address] for address in sorted(self.listed & self.by_address.keys())]
        nodes = [node for node in (listed if self.listed else self.nodes_of(canary.shard)) if node.up]
        if self.is_way_in_down or not nodes:
            return Node("way-in", canary.shard, canary.region, up=False)
        return self.random.choice(nodes)

    def start_node(self, shard: str, build: Build = GOOD) -> str:
        """Add a node with a new name, and return its new address, which is listed at once."""
        self._started += 1
        address = f"10.0.{self._started // 250}.{self._started % 250}"
        node = Node(f"pod-{self._started}", shard, self.config.shard(shard).region, build)
        self.nodes[node.name] = self.by_address[address] = node
        self.listed.add(address)
        return address

    def stop_node(self, address: str) -> None:
        """Close the sockets of a node, and remove it for good. This does not change `listed`."""
        node = self.by_address.pop(address)
        del self.nodes[node.name]
        node.up = False
        node.starts += 1
        for session in list(node.sessions):
            session.end("the chat closed with 1001 (going away)")

    def enter(self, canary: CanaryName) -> None:
        """Count one more session of a canary."""
        self._present[canary] += 1
        if self._present[canary] == 1:
            self.truth.dark[canary][-1].until_at = trio.current_time()

    def leave(self, canary: CanaryName) -> None:
        self._present[canary] -= 1
        if not self._present[canary]:
            self.truth.dark[canary].append(Spell(trio.current_time()))

    def forget_before(self, at: float) -> None:
        """Delete the records of what happened before this time."""
        truth = self.truth
        truth.messages = {
            name: message for name, message in truth.messages.items() if message.heartbeat.due_at >= at
        }
        truth.deliveries = {
            key: delivery for key, delivery in truth.deliveries.items() if key[0] in truth.messages
        }
        truth.dark = {canary: spells[-2:] for canary, spells in truth.dark.items()}
        truth.restarts.clear()
        for chat in self.chats.values():
            chat.messages[:] = [message for message in chat.messages if message.heartbeat.due_at >= at]

    def nodes_of(self, shard: str) -> list[Node]:
        return [node for node in self.nodes.values() if node.shard == shard]

    def hop_s(self, far: bool) -> float:
        return (HOP_FAR_S if far else HOP_NEAR_S) * self.random.uniform(0.5, 2.0)

    async def restart(
        self, node: Node, down_s: float, build: Build, code: str, is_orderly: bool = False
    ) -> None:
        """Close the sockets of a node, keep it down for `down_s`, and start it with this build.

        With `is_orderly` the driver recognises the close as a restart, as real ones do for 1001 and 1012.
        """
        self.truth.restarts.append((trio.current_time(), node.name))
        node.up = False
        node.starts += 1
        for session in list(node.sessions):
            ending = SessionEnded(code)
            ending.is_orderly = is_orderly
            session.end_with(ending)
        await trio.sleep(down_s)
        node.build, node.up = build, True

    async def hold(self, gates: Sequence[Gate], lasting_s: float) -> None:
        """Close the gates for a while. The client ends a session that receives nothing for too long."""
        for gate in gates:
            gate.close()
        quiet = [
            session
            for node in self.nodes.values()
            for session in node.sessions
            if any(gate in gates for gate in session.gates)
        ]
        for session in quiet:
            session.darken()
        patience_s = PONG_WITHIN_S + CLOSE_WITHIN_S + self.random.uniform(0, PING_EVERY_S)
        await trio.sleep(min(lasting_s, patience_s))
        if lasting_s > patience_s:
            for session in quiet:
                session.end_with(SessionSilent("half-open: no pong and no other data", patience_s))
            await trio.sleep(lasting_s - patience_s)
        for gate in gates:
            gate.open()
        for session in quiet:
            session.brighten()


def place_of(region: str, instance: str) -> str:
    """Return the name of the machine on which the agent `instance` of a region runs."""
    return f"{region}-{instance}" if instance else region


class DirectSession:
    """A `canary.drivers.DirectSession` that passes on messages in the order in which they arrive."""

    def __init__(self, chat: Chat, world: World, node: Node, canary: Canary, connection: str) -> None:
        self.chat = chat
        self.node = node.name
        self.build = node.build.name
        self.connection = connection
        self.canary = canary
        self.gates = (node.mouth, chat.link(canary))
        self.far = canary.region != node.region
        self._world = world
        self._began_at = self._heard_at = trio.current_time()
        self._pending: list[tuple[float, int, wire.Recognised | None]] = []
        """A heap, ordered by the time of arrival."""
        self._handed = 0
        self._take: Callable[[Receipt], None] | None = None
        self._is_done = trio.Event()
        """Set when `pass_receipts` must end."""
        self._ended: SessionEnded | None = None
        self._ended_at = inf
        self._dark: Spell | None = None

    @property
    def alive_at(self) -> float:
        pinged_at = self._tick(trio.current_time())
        for gate in self.gates:
            if gate.closed_at is not None:
                pinged_at = min(pinged_at, self._tick(gate.closed_at))
            elif gate.last.until_at > pinged_at:
                pinged_at = gate.last.until_at
        return max(self._heard_at, pinged_at)

    def _tick(self, at: float) -> float:
        return self._began_at + floor(max(at - self._began_at, 0.0) / PING_EVERY_S) * PING_EVERY_S

    def hand(self, message: wire.Recognised | None, at: float) -> None:
        """Write a message to the socket.

        It reaches the client at `at`. None stands for a message that is no heartbeat.
        """
        self._handed += 1
        heappush(self._pending, (at, self._handed, message))
        self._world.clock.call_at(at, self.poke)

    def poke(self) -> None:
        """Pass on the messages that can be read now, if the session is read."""
        while self._take is not None and (at := self._due_at()) <= trio.current_time():
            if receipt := self._receipt(at, heappop(self._pending)[2]):
                self._take(receipt)
        if self._ended is not None:
            self._is_done.set()

    @property
    def age_s(self) -> float:
        return trio.current_time() - self._began_at

    def end(self, reason: str, violation: bool = False) -> None:
        self.end_with(SessionEnded(reason, violation=violation))

    def end_with(self, error: SessionEnded) -> None:
        if self._ended is None:
            self._ended, self._ended_at = error, trio.current_time()
            self.poke()

    def miss_checks(self) -> None:
        self.end("health checks stopped; events still arrive", violation=True)

    def darken(self) -> None:
        self._dark = Spell(trio.current_time())
        self._world.truth.dark[self.canary.name].append(self._dark)

    def brighten(self) -> None:
        if self._dark is not None:
            self._dark.until_at, self._dark = trio.current_time(), None
        self.poke()

    def receipts(self) -> AsyncIterator[Receipt]:
        raise AssertionError("the fleet calls `pass_receipts`")

    async def pass_receipts(self, take: Callable[[Receipt], None]) -> None:
        self._take, self._is_done = take, trio.Event()
        try:
            self.poke()
            await self._is_done.wait()
            if self._take is not None and self._ended is not None:
                raise self._ended
        finally:
            self._take = None

    def stop_receipts(self) -> None:
        self._take = None
        self._is_done.set()

    def _due_at(self) -> float:
        """Return when the next message can be read; inf: there is none, or it is held back."""
        at = self._pending[0][0] if self._pending else inf
        for gate in self.gates:
            at = gate.passes(at)
        return inf if at > self._ended_at else at

    def _receipt(self, at: float, seen: wire.Recognised | None) -> Receipt | None:
        self._heard_at = max(self._heard_at, at)
        if seen is None:
            return None
        if self._world.has_deliveries:
            self._world.truth.deliveries[seen.id, self.connection].heard_at.append(at)
        return Receipt(seen.id, at, Stamp.KERNEL, seen.intact, "", seen.body)


class Chat:
    """A `canary.drivers.Driver` and its shard: several nodes with one store.

    Agents with another `instance` have a driver of their own, whose messages no other canaries receive."""

    def __init__(self, world: World, shard: Shard, instance: str = "") -> None:
        self._world = world
        self._shard = shard.name
        self._instance = instance
        self.messages: list[Message] = []
        """In the order of sending."""
        self._fleet = world.config.fleet
        self._period_s = world.config.heartbeat.period_s
        self._connections = 0
        self._queue = world.queues[shard.name]
        self.reads_singly = False

    def link(self, canary: Canary) -> Gate:
        """Return the link from the machine of a canary to the shard."""
        return self._world.links[place_of(canary.region, self._instance), self._shard]

    # --- the driver's calls

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        for canary in canaries:
            self._world.truth.dark.setdefault(canary.name, [Spell(trio.current_time())])
        doors = {canary.url: canary for canary in canaries}
        for door in doors.values():
            try:
                await self.reach(door, DIAL_S)
                return
            except Unreachable:
                continue
        raise Unreachable("nobody answers")

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[DirectSession]:
        node = await self.admit(canary)
        self._connections += 1
        session = DirectSession(self, self._world, node, canary, f"{node.name}-{self._connections}")
        self._world.enter(canary.name)
        try:
            with self.connected(node, session):
                yield session
        finally:
            self._world.leave(canary.name)

    async def admit(self, canary: Canary) -> Node:
        """Open a websocket and log in. Return the node, or raise AttachError."""
        node = await self.reach(canary, DIAL_S, upgrade=True)
        if node.build.helloless:
            await trio.sleep(HELLO_S)
            raise AttachError(
                f"{canary.url} opened a websocket, but did not complete the login", violation=True
            )
        if node.name in self._world.distrusted:
            raise Unauthorized(
                f"{canary.url} refused the test client: HTTP 401, code 40: Token is expired", "set the clock"
            )
        return node

    @contextmanager
    def connected(self, node: Node, session: DirectSession) -> Iterator[None]:
        node.sessions.append(session)
        if node.build.checkless:
            self._world.clock.call_at(trio.current_time() + self._world.checks_missed_s, session.miss_checks)
        try:
            yield
        finally:
            node.sessions.remove(session)
            session.brighten()

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        body = wire.encode(heartbeat, self._fleet, self._period_s)
        message = self._world.truth.messages.setdefault(
            heartbeat.id, Message(heartbeat, body, wire.recognise(body, self._fleet))
        )
        message.posts += 1
        self.messages.append(message)
        try:
            node = await self.reach(canary, CALL_S)
        except Unreachable as error:
            message.refused = True
            raise SendRefused(str(error)) from error
        starts, build = node.starts, node.build
        back_s = await self._accept(canary, node, message)
        await self._world.clock.sleep(back_s)
        if node.starts != starts:
            raise SendUnanswered("the connection broke before an answer came")
        message.acknowledged = True
        return Accepted(trio.current_time(), node.name, build.name)

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        if self.reads_singly:
            self._queue.reads += len(heartbeats) - 1
        return await self._look(asker, heartbeats, lambda message: message.stored)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        since_at = since_wall - BORN_WALL + self._world.born_at
        return await self._look(
            asker, heartbeats, lambda one: one.replayable and (one.committed_at or -inf) >= since_at
        )

    async def has_all(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> str | None:
        found = await self._look(asker, heartbeats, lambda message: message.stored and message.replayable)
        return found.node if all(heartbeat.id in found.ids for heartbeat in heartbeats) else None

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[wire.Recognised]:
        await self._ask(asker)
        now, found = trio.current_time(), list[wire.Recognised]()
        for message in reversed(self.messages):
            if message.heartbeat.due_wall < since_wall:
                break
            if message.stored and message.readable_at <= now and message.recognised is not None:
                found.append(message.recognised)
        return found

    async def _look(
        self, asker: Canary, heartbeats: Sequence[Heartbeat], has: Callable[[Message], bool]
    ) -> Found:
        node = await self._ask(asker)
        now, messages = trio.current_time(), self._world.truth.messages
        known = [messages[one.id] for one in heartbeats if one.id in messages]
        known = [message for message in known if message.store == node.store]
        found = [message.heartbeat.id for message in known if message.readable_at <= now and has(message)]
        return Found(frozenset(found), node.name)

    async def _ask(self, asker: Canary) -> Node:
        assert asker.member, "an outsider may not read the channel"
        try:
            node = await self.reach(asker, CALL_S)
        except Unreachable as error:
            raise LookFailed(str(error)) from error
        await self._wait(self._queue.add_read(), LookFailed)
        if self._shard in self._world.blind:
            raise LookFailed("HTTP 503: no quorum")
        return node

    # --- what the shard does

    async def reach(self, canary: Canary, within_s: float, upgrade: bool = False) -> Node:
        """Send a request to the canary's address and return the node there.

        With `upgrade` the request opens a websocket, and the node's first message must arrive too. Raises
        Unreachable.
        """
        node = self._world.node_of(canary)
        await self._hop(canary, node)
        if not node.up:
            raise Unreachable(f"nothing answers at {canary.url}: connection refused")
        gates = [
            self.link(canary),
            node.hands,
            *([node.mouth] if upgrade else []),
        ]
        if any(gate.closed_at is not None for gate in gates):
            with trio.move_on_after(within_s):
                for gate in gates:
                    await gate.wait_open()
            if any(gate.closed_at is not None for gate in gates) or not node.up:
                raise Unreachable(f"nothing answers at {canary.url} within {within_s:g} s")
        return node

    async def _wait(self, wait_s: float, timeout: type[Exception]) -> None:
        if wait_s:
            await trio.sleep(min(wait_s, CALL_S))
        if wait_s >= CALL_S:
            raise timeout(f"no answer within {CALL_S:g} s")

    async def _hop(self, canary: Canary, node: Node) -> None:
        await self._world.clock.sleep(self._world.hop_s(canary.region != node.region))

    async def _accept(self, canary: Canary, node: Node, message: Message) -> float:
        """Store and deliver a message as the build of the node does it. Return how long the answer takes.

        Raises SendRefused or SendUnanswered."""
        chance, build = self._world.random.random, node.build
        if build.refused and chance() < build.refused:
            message.refused = True
            raise SendRefused("HTTP 429, code 9: Too many requests")
        if self._shard in self._world.leaderless:
            raise SendUnanswered("HTTP 503: no quorum")
        self._commit(build, message)
        message.store = node.store
        message.waits_s = self._queue.add_message(message.heartbeat)
        # Most answers and deliveries share one point in time. The fewer there are, the faster the simulation.
        hops_s = {far: self._world.hop_s(far) for far in (False, True)}
        self._hand_out(node, message, hops_s)
        if self._queue.delays_answers:
            await self._wait(message.waits_s, SendUnanswered)
        if build.unanswered and chance() < build.unanswered:
            await trio.sleep(CALL_S)
            raise SendUnanswered(f"no answer within {CALL_S:g} s")
        if build.failed and chance() < build.failed:
            raise SendUnanswered("HTTP 500, code -1: internal error")
        far = canary.region != node.region
        return self._world.hop_s(far) if chance() < 0.1 else hops_s[far]

    def _commit(self, build: Build, message: Message) -> None:
        assert message.committed_at is None, "sent twice"
        chance, now = self._world.random.random, trio.current_time()
        message.committed_at, message.readable_at = now, now + build.store_lag_s
        message.stored = not (build.unstored and chance() < build.unstored)
        message.replayable = message.stored and not (build.unreplayed and chance() < build.unreplayed)

    def _hand_out(self, origin: Node, message: Message, hops_s: dict[bool, float]) -> None:
        """Deliver a message.

        A build with the `swapped` fault delivers every second message of a sender before the first.
        """
        sender = message.heartbeat.sender
        if origin.build.swapped and sender not in origin.held:
            origin.held[sender] = message
            return
        self._fan_out(origin, message, hops_s)
        if sender in origin.held:
            self._fan_out(origin, origin.held.pop(sender), hops_s)

    def _fan_out(self, origin: Node, message: Message, hops_s: dict[bool, float]) -> None:
        now, hop_s, chance = trio.current_time(), self._world.hop_s, self._world.random.random
        for node in self._world.nodes_of(self._shard):
            for session in node.sessions:
                if session.chat is not self or not (session.canary.member or node.build.leaks):
                    continue
                at = now + message.waits_s + (hop_s(session.far) if chance() < 0.1 else hops_s[session.far])
                withheld = next(self._withholds(origin, node, session, message.body), "")
                if self._world.has_deliveries:
                    self._world.truth.deliveries[message.heartbeat.id, session.connection] = Delivery(
                        session.canary.name, withheld
                    )
                if not withheld:
                    self._hand(origin.build, session, message, at)

    def _hand(self, build: Build, session: DirectSession, message: Message, at: float) -> None:
        random, body, seen = self._world.random, message.body, message.recognised
        if build.corrupted and random.random() < build.corrupted:
            body = {**body, "text": body["text"][::-1]}
            seen = wire.recognise(body, self._fleet)
        copies = 1 + (build.duplicated > 0 and random.random() < build.duplicated)
        for _ in range(copies):
            session.hand(seen, at + (random.uniform(*build.delay_s) if build.delay_s[1] else 0.0))
        if random.random() < ALIEN:
            session.hand(wire.recognise(self._alien(body), self._fleet), at)

    def _withholds(
        self, origin: Node, node: Node, session: DirectSession, body: dict[str, Any]
    ) -> Iterator[str]:
        chance, build, there = self._world.random.random, origin.build, node.build
        if session.canary.name in self._world.deaf_accounts:
            yield DEAF_ACCOUNT
        if build.local_fanout and node is not origin:
            yield "local fan-out"
        if build.dropped and chance() < build.dropped:
            yield "dropped"
        if there.deaf and node is not origin and chance() < there.deaf:
            yield "deaf"
        if there.deaf_to_large and len(body["text"]) > 4096:
            yield "deaf to large"
        if there.deaf_to_unicode and not body["text"].isascii():
            yield "deaf to unicode"
        is_deaf = self._world.is_deaf_by_opening
        if session.age_s > there.deaf_after_s or (is_deaf and is_deaf(trio.current_time() - session.age_s)):
            yield "deaf on old sessions"
        if self._world.loss and chance() < self._world.loss:
            yield "bad luck"

    def _alien(self, body: dict[str, Any]) -> dict[str, Any]:
        """Return other traffic of a channel: a person's message, a heartbeat of another fleet, or one of ours
        without its field.
        """
        return self._world.random.choice(
            [
                {"id": "a-person-7", "text": "hello?"},
                {**body, wire.FIELD: {**body[wire.FIELD], "fleet": "another"}},
                {**body, wire.FIELD: None},
                {"id": 7, "text": None, wire.FIELD: {"fleet": self._fleet}},
            ]
        )
