"""Sends and looks up heartbeats on Centrifugo."""

from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import chain

from canary import wire
from canary.config import Shard
from canary.drivers import (
    Accepted,
    Found,
    LookFailed,
    LookForbidden,
)
from canary.drivers.authors import FirstAuthors
from canary.drivers.calls import CALL_S
from canary.drivers.centrifugo.connection import LiveOffsets
from canary.drivers.centrifugo.logins import Logins
from canary.drivers.centrifugo.lookups import CentrifugoSession
from canary.drivers.centrifugo.messages import (
    DENIED,
    NOT_AVAILABLE,
    CommandError,
    not_accepted,
)
from canary.drivers.centrifugo.probes import CentrifugoProbes
from canary.drivers.channels import ask_each, by_channel, channel_of
from canary.drivers.exchanges import looking, sending
from canary.drivers.live import RecentHeartbeats
from canary.drivers.lookup_sessions import LookupSessions
from canary.drivers.net.pinning import PIN
from canary.drivers.net.tracing import stage
from canary.drivers.network import Network, through_first
from canary.drivers.websocket import logging_in
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId

LOOKUP_SESSION_LIFE_S = 600.0
"""Centrifugo sends the pings itself, and a new session costs as much CPU time as many lookups."""


class CentrifugoDriver(CentrifugoProbes):
    """The `canary.drivers.Driver` for Centrifugo, with one websocket for each canary.

    Create it with `open_driver`.
    """

    def __init__(self, shard: Shard, fleet: str, period_s: float, network: Network) -> None:
        super().__init__(shard, network, Logins(shard, network))
        self._fleet = fleet
        self._period_s = period_s
        self._sessions: defaultdict[tuple[CanaryName, str], list[CentrifugoSession]] = defaultdict(list)
        """By user and address: the sessions that receive heartbeats, oldest first."""
        self._lookups = LookupSessions[CentrifugoSession](LOOKUP_SESSION_LIFE_S)
        self._authors = FirstAuthors()
        self._recent = RecentHeartbeats()
        self._offsets: defaultdict[str, LiveOffsets] = defaultdict(LiveOffsets)
        """Channel -> where its last heartbeats are in its history."""

    async def aclose(self) -> None:
        """Close the connections that are kept for lookups and probes.

        Each session is closed by the block that opened it.
        """
        try:
            await self._lookups.aclose()
        finally:
            await super().aclose()

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        """Check that one canary may subscribe to every channel and read its history.

        The first address that answers is used.
        Centrifugo needs no users or channels to be created. Raises Unauthorized if the server denies one of
        these actions, AttachError if no server answers, and OwnFault if this machine could not connect.
        """
        await through_first([canary for canary in canaries if canary.member], self._try_rights)

    async def _try_rights(self, canary: Canary) -> None:
        async with self._open_session(canary) as session:
            await self._subscribe(session, canary)
            with self._logins.attaching(canary.url):
                await session.try_history(self._shard.channels)

    async def _subscribe(self, session: CentrifugoSession, canary: Canary) -> None:
        channels = self._shard.channels if canary.member else ()
        with self._logins.as_attach_errors(canary.url):
            await session.subscribe_all(channels, partial(logging_in, canary.url))

    async def add_users(self, users: Sequence[Canary], creator: Canary) -> None:
        """Implement `canary.drivers.FurtherUsers`. Centrifugo has no accounts: a token is enough."""

    async def close_user(self, user: Canary) -> None:
        """Do nothing, because a user has no connection besides its sessions."""

    def attach(self, canary: Canary) -> AbstractAsyncContextManager[CentrifugoSession]:
        return self._open_session(canary, attaches=True)

    @asynccontextmanager
    async def _open_session(self, canary: Canary, attaches: bool = False) -> AsyncIterator[CentrifugoSession]:
        # With `attaches`, the canary sends over this session and receives the messages of its channels.
        make = partial(
            CentrifugoSession,
            canary=canary,
            fleet=self._fleet,
            recent=self._recent,
            offsets=self._offsets,
            authors=self._authors,
        )
        async with self._logins.connected(canary, make) as session:
            session.keeps_receipts = attaches
            if attaches:
                with stage("subscribe"):
                    await self._subscribe(session, canary)
                self._sessions[canary.name, canary.url].append(session)
            try:
                yield session
            finally:
                if attaches:
                    self._sessions[canary.name, canary.url].remove(session)

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        message = wire.encode(heartbeat, self._fleet, self._period_s)
        if self._newest_session(canary) is None:
            await self._logins.fetch_token(canary)
        try:
            with sending():
                async with self._open_or_new_session(canary) as session:
                    at = await session.publish(channel_of(heartbeat, self._shard), message)
                    return Accepted(at, session.node, session.build)
        except CommandError as error:
            raise not_accepted(error) from error

    @asynccontextmanager
    async def _open_or_new_session(self, canary: Canary) -> AsyncIterator[CentrifugoSession]:
        if (newest := self._newest_session(canary)) is not None:
            yield newest
        else:
            async with self.attach(canary) as session:
                yield session

    def _newest_session(self, canary: Canary) -> CentrifugoSession | None:
        sessions = self._sessions[canary.name, canary.url]
        return sessions[-1] if sessions and sessions[-1].is_open else None

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        return await self._look(asker, heartbeats, recover=False)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        return await self._look(asker, heartbeats, recover=True)

    async def has_all(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> str | None:
        ids = {
            channel: {heartbeat.id for heartbeat in asked}
            for channel, asked in by_channel(heartbeats, self._shard)
        }
        if not all(self._offsets[channel].span(asked) for channel, asked in ids.items()):
            return None
        await self._logins.fetch_token(asker)
        with looking(asker):
            async with self._lookup_session(asker) as session:
                answers = await ask_each(list(ids), lambda channel: session.has_all(channel, ids[channel]))
                return session.node if all(answers) else None

    async def _look(self, asker: Canary, heartbeats: Sequence[Heartbeat], recover: bool) -> Found:
        # With `recover`, the channel is read as by a client that was disconnected before the oldest
        # heartbeat.
        found: set[HeartbeatId] = set()
        unknown: set[HeartbeatId] = set()
        asked = dict(by_channel(heartbeats, self._shard))

        async def look(session: CentrifugoSession, channel: str) -> None:
            ids = {heartbeat.id for heartbeat in asked[channel]}
            # An older heartbeat may have been published after a newer one, but not later than a call may
            # take.
            since_wall = min(heartbeat.due_wall for heartbeat in asked[channel]) - CALL_S
            there, reaches_back = await session.look(channel, ids, since_wall, recover)
            found.update(there)
            unknown.update(() if reaches_back else ids - there)

        await self._logins.fetch_token(asker)
        try:
            with looking(asker):
                async with self._lookup_session(asker) as session:
                    await ask_each(list(asked), partial(look, session))
                    return Found(frozenset(found), session.node, frozenset(unknown))
        except CommandError as error:
            if error.code in (DENIED, NOT_AVAILABLE):
                remedy = (
                    "enable history and recovery for the test clients' namespace, "
                    "and permit both: docs/howto/centrifugo.md"
                )
                raise LookForbidden(str(error), remedy) from error
            raise LookFailed(str(error)) from error

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[wire.Recognised]:
        """Implement `canary.drivers.HeartbeatSearch` with the history of all channels."""
        await self._logins.fetch_token(asker)
        try:
            with looking(asker):
                async with self._lookup_session(asker) as session:
                    heartbeats_by_channel = await ask_each(
                        self._shard.channels, partial(session.recent, since_wall=since_wall)
                    )
                    return list(chain.from_iterable(heartbeats_by_channel))
        except CommandError as error:
            raise LookFailed(str(error)) from error

    def _lookup_session(self, asker: Canary) -> AbstractAsyncContextManager[CentrifugoSession]:
        async def open_session(stack: AsyncExitStack) -> CentrifugoSession:
            return await stack.enter_async_context(self._open_session(asker))

        # The canaries at one address share their sessions, because a session takes as much memory as a
        # canary, and all members have the same rights.
        return self._lookups.borrow((asker.url, PIN.get()), open_session, asker.is_balanced)
