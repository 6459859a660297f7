"""The driver through which a whole agent uses the simulated chat: heartbeats, functions and clean-up, and
calls that nodes refuse.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import trio

from canary.config import Shard
from canary.drivers import (
    AttachError,
    DriverError,
    Found,
    LoginHeld,
    LookFailed,
    SendRefused,
    SendUnanswered,
    Unreachable,
)
from canary.drivers.probes import Action, Notice, Performed, Signal
from canary.drivers.stream import open_driver
from canary.events import Canary, Heartbeat
from canary.functions import Role
from tests.fleet.probes.fake_chat import FakeChat
from tests.simulation.chat import CALL_S, DEAF_ACCOUNT, Chat, DirectSession, Node
from tests.simulation.whole.deployment import shard_in_chat
from tests.simulation.whole.limits import LimitedCalls
from tests.simulation.whole.machine import PROCESS
from tests.simulation.whole.record import ANY_FUNCTION, BANNED, NO_SESSION, Party, Record, Use
from tests.simulation.whole.shapes import ShapedWorld
from tests.simulation.whole.stores import Stores

TEXT_CALLS = ("attach", "send", "read", "replay")
"""The calls of heartbeats that a node can refuse. Those of probes have the name of their action."""


class ProbeConnection(DirectSession):
    """The session of a user of the probes.

    It ends, stalls and half-opens with its node, as that of a canary does.
    """

    position: object = None

    async def pass_signals(self, take: Callable[[Any], None]) -> None:
        await self.pass_receipts(take)

    def send_nowait(self, signal: Signal) -> None:
        """Stand for the queue of a `FakeSession`."""
        self.hand(signal, trio.current_time() + self._world.hop_s(self.far))

    def _receipt(self, at: float, seen: Any) -> Any:
        self._heard_at = max(self._heard_at, at)
        return replace(seen, at=at)


class Functions(FakeChat):
    """The functions of one shard, with the faults of the builds that its nodes run."""

    def __init__(self, world: ShapedWorld, chat: Chat, record: Record) -> None:
        super().__init__(broken={"member_removed"})  # `_fails` decides on which nodes
        self._world, self.link = world, chat.link
        self._record = record
        self.nodes: dict[str, Node] = {}
        """The node of the latest session or call of each user."""
        self._origins: dict[trio.lowlevel.Task, Node] = {}
        """The node at which each call that is under way has arrived."""

    async def perform_at(self, node: Node, user: Canary, action: Action) -> Performed:
        task = trio.lowlevel.current_task()
        self._origins[task] = self.nodes[user.name] = node
        try:
            performed = await self.perform(user, action)
        except KeyError as error:
            raise SendRefused(f"HTTP 404: {error} does not exist") from None
        finally:
            del self._origins[task]
            self.calls.clear()
        return replace(performed, **self._world.shown(user, node.name, node.build.name))

    def _party(self, user: Canary) -> Party:
        node = self.nodes[user.name]
        return Party(user, "", node.name, node.build.name)

    def _fails(self, function: str, user: Canary) -> bool:
        is_broken = function in self.nodes[user.name].broken_functions
        # The chat asks for every session whether it would leak, but canary removes only peers.
        if function != "member_removed" or f"-{Role.PEER.value}-" in user.name:
            self._record.add_probe("probe", self._party(user), function, is_broken)
        return is_broken

    def _emit(self, function: str, users: Any, notice: Notice, key: str, **more: Any) -> None:
        origin = self._origins[trio.lowlevel.current_task()]
        if origin.build.local_fanout:
            near = {session.canary.name for session in origin.sessions}
            users = near.intersection(users)
        deaf = self._world.deaf_accounts
        for user in (session.user for session in self.sessions if session.user.name in users):
            cause = DEAF_ACCOUNT if user.name in deaf else ""
            self._record.add_probe("event", self._party(user), ANY_FUNCTION, bool(cause), cause)
        super()._emit(function, set(users) - deaf, notice, key, **more)


@dataclass
class Service:
    """The simulated chat with its functions.

    It stands for `canary.drivers.plugins.Drivers` on every machine.
    """

    world: ShapedWorld
    stores: Stores
    record: Record = field(default_factory=Record)
    receivers: dict[str, Any] = field(default_factory=dict)
    """The process that had each connection of a canary."""
    endings: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot)
    """Tasks that wait here wake when the next call or session ends."""

    def __post_init__(self) -> None:
        self.functions = {
            name: Functions(self.world, chat, self.record) for name, chat in self.world.chats.items()
        }

    def forget(self) -> None:
        """Delete the records that grow with time."""
        self.receivers.clear()
        self.record.clear()
        for store in self.stores.shards.values():
            store.forget()
        for functions in self.functions.values():
            functions._log.clear()

    @asynccontextmanager
    async def open(self, shard: Shard, fleet: str, period_s: float, network: object) -> AsyncIterator[Driver]:
        async with open_driver(shard, fleet, period_s, self.stores.network_for(network)) as stream:
            yield Driver(self, self.world.by_url[shard.entries[0].url].shard, stream)


class Driver:
    """A `canary.drivers.Driver`, `ProbeDriver` and `HeartbeatRemoval` for one shard.

    The real driver `stream` does its clean-up.
    """

    def __init__(self, service: Service, shard: str, stream: Any) -> None:
        self._stream, self._store = stream, service.stores.shards[shard]
        self._service, self._world = service, service.world
        self._record, self._builds = service.record, dict[str, str]()
        self._chat, self._functions = service.world.chats[shard], service.functions[shard]
        self._limiter = service.world.limiters[shard]
        self._limited = LimitedCalls(self._limiter)

    @asynccontextmanager
    async def _calling(self, name: str, user: Canary, error: type[DriverError]) -> AsyncIterator[None]:
        process, node = PROCESS.get(), self._world.node_of(user)
        if process.is_killed:
            await trio.sleep_forever()
        if user.name in self._world.banned:
            await self._world.clock.sleep(self._world.hop_s(False))
            raise error("HTTP 403: the user is banned")
        if name in node.refused_calls:
            await self._world.clock.sleep(self._world.hop_s(False))
            raise error(f"HTTP 503: `{name}` is unavailable")
        self._limiter.require_connection(name, error)
        self._limited.admit(name, user)
        try:
            yield
        finally:
            self._service.endings.unpark_all()

    def _party(self, user: Canary) -> Party:
        node = self._world.node_of(user)
        return Party(
            user, PROCESS.get().machine.name, node.name, node.build.name, self._builds.get(user.name, "")
        )

    @contextmanager
    def _recorded(self, what: str, user: Canary, **fields: Any) -> Iterator[Party]:
        party = self._party(user)
        cause = BANNED if user.name in self._world.banned else ""
        use = Use(trio.current_time(), what, party, party, cause=cause, **fields)
        try:
            yield party
        except (DriverError, trio.Cancelled) as error:
            if type(error) is not LoginHeld:  # while canary waits as asked, it does not use the chat
                self._record.add_call(use, error)
            raise
        self._record.add_call(use, None)

    @contextmanager
    def _recorded_probe(self, what: str, user: Canary) -> Iterator[None]:
        party = self._party(user)
        try:
            yield
        except DriverError:
            self._record.add_probe(what, party, ANY_FUNCTION, has_failed=True)
            raise
        self._record.add_probe(what, party, ANY_FUNCTION, has_failed=False)

    # --- heartbeats

    async def add_users(self, users: Sequence[Canary], creator: Canary) -> None:
        await self._chat.prepare(users)

    async def close_user(self, user: Canary) -> None:
        await trio.lowlevel.checkpoint()

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        try:
            await self._chat.prepare(canaries)
        except Unreachable:
            for party in map(self._party, canaries):
                self._record.calls.append(Use(trio.current_time(), "session", party, party, NO_SESSION))
            raise
        self._store.create_heartbeat_channel(canaries[0])

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[DirectSession]:
        async with AsyncExitStack() as stack:
            stack.enter_context(self._world.new_session(canary))
            with self._recorded("attach", canary) as party:
                await stack.enter_async_context(self._calling("attach", canary, AttachError))
                with self._limiter.handshake():
                    session = await stack.enter_async_context(self._chat.attach(canary))
            stack.enter_context(self._limiter.counting(session))
            self._service.receivers[session.connection] = PROCESS.get()
            self._builds[canary.name] = session.build
            stack.enter_context(
                self._record.following(session, party._replace(build=session.build, session_build=""))
            )
            vars(session).update(self._world.shown(canary, session.node, session.build))
            yield session

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Any:
        self._world.limit_capacity(shard_in_chat(canary.shard))
        with self._recorded("send", canary, heartbeat=heartbeat) as party:
            self._record.senders[heartbeat.id] = party
            async with self._calling("send", canary, SendRefused):
                accepted = await self._send(canary, heartbeat)
        self._record.senders[heartbeat.id] = party._replace(build=accepted.build)
        return replace(accepted, **self._world.shown(canary, accepted.node, accepted.build))

    async def _send(self, canary: Canary, heartbeat: Heartbeat) -> Any:
        try:
            return await self._chat.send(canary, heartbeat)
        finally:
            if (message := self._world.truth.messages.get(heartbeat.id)) and message.committed_at:
                self._record.add_message(message, self._world.config.heartbeat.audit_window_s)

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        with self._recorded("read", asker) as party:
            async with self._calling("read", asker, LookFailed):
                return self._looked("stored", party, heartbeats, await self._chat.stored(asker, heartbeats))

    async def recent(self, asker: Canary, since_wall: float) -> Any:
        with self._recorded("read", asker, is_search=True):
            async with self._calling("read", asker, LookFailed):
                return await self._chat.recent(asker, since_wall)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        with self._recorded("replay", asker) as party:
            async with self._calling("replay", asker, LookFailed):
                found = await self._chat.replayed(asker, heartbeats, since_wall)
                return self._looked("replayed", party, heartbeats, found)

    def _looked(self, what: str, asker: Party, heartbeats: Sequence[Heartbeat], found: Found) -> Found:
        window_s, store = self._world.config.heartbeat.audit_window_s, self._world.nodes[found.node].store
        for heartbeat in heartbeats:
            if (message := self._world.truth.messages.get(heartbeat.id)) and message.committed_at:
                self._record.add_lookup(what, asker, message, window_s, store)
        return replace(found, node=self._world.shown(asker.user, found.node, "")["node"])

    # --- functions

    async def prepare_probes(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        for user in users:
            self._world.truth.dark.setdefault(user.name, [])
        await self._functions.prepare_probes(users, channels)
        self._store.create_probe_channels(channels)

    @asynccontextmanager
    async def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AsyncIterator[Any]:
        async with AsyncExitStack() as stack:
            stack.enter_context(self._world.new_session(user))
            with self._recorded_probe("attach", user):
                await stack.enter_async_context(self._calling("attach", user, AttachError))
                node = self._functions.nodes[user.name] = await self._chat.admit(user)
            async with self._functions.attach_probe(user, channels, position) as fake:
                session = ProbeConnection(self._functions, self._world, node, user, "")
                vars(session).update(self._world.shown(user, session.node, session.build))
                while fake.queue.statistics().current_buffer_used:  # what the user has missed
                    session.send_nowait(fake._signals.receive_nowait())
                session.position, fake.queue = fake.position, session
                with self._chat.connected(node, session):
                    yield session

    async def perform(self, user: Canary, action: Action) -> Performed:
        with self._recorded_probe(type(action).__name__, user):
            return await self._perform(user, action)

    async def _perform(self, user: Canary, action: Action) -> Performed:
        async with self._calling(type(action).__name__, user, SendRefused):
            try:
                node = await self._chat.reach(user, CALL_S)
            except Unreachable as error:
                raise SendRefused(str(error)) from error
            if node.shard in self._world.leaderless:
                raise SendUnanswered("HTTP 503: no quorum")
            performed = await self._functions.perform_at(node, user, action)
            self._store.record(user, action)
            return performed

    def read_hook(self, request: object) -> None:
        return None

    # --- clean-up

    async def sweep(self, users: Sequence[Canary], channels: Sequence[str], before_wall: float) -> None:
        async with self._calling("sweep", users[0], DriverError):
            await self._stream.sweep(users, channels, before_wall)

    async def remove_heartbeats(self, asker: Canary, before_wall: float, others: Sequence[str] = ()) -> None:
        async with self._calling("truncate", asker, DriverError):
            with self._store.heartbeats():
                await self._stream.remove_heartbeats(asker, before_wall, others)
