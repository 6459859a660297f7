"""Wraps the sessions that `routing` opens at one address each, and records which of them a seat has.

A *seat* is a group of users that change their node together: a canary, its outsider (a canary in no channel)
and its probers (the users of probes). A *visit* is a short session that tests one account.

A wrapped session has the name of its pod as its node, and `ShardMoves` can end it when its seat moves. If
it ends because its node has left the list, its reader gets NodeLeft, which does not count against the
chat.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

import trio

from canary.drivers import (
    DirectSession,
    NodeLeft,
    Receipt,
    SessionEnded,
)
from canary.drivers.probes import IdleSession, ProbeSession, QuietSession, Signal
from canary.drivers.silence import ON_SILENCE, OnSilence, SessionSilent
from canary.events import UNKNOWN, Canary, CanaryName
from canary.fleet.client import Client
from canary.fleet.nodes.failures import MOVES, failures_of_node, raise_if_left
from canary.fleet.nodes.node_list import NodeList
from canary.fleet.nodes.seat import Seat, SeatState
from canary.fleet.nodes.seats import Seating


class RoutedSession:
    """A session of a canary or a prober, at one address. It can be read once."""

    def __init__(
        self, session: DirectSession | ProbeSession, user: Canary, node_list: NodeList, address: str
    ) -> None:
        self.user = user
        self.owner: Canary | None = None
        """The canary that keeps this session, perhaps with a spare account. None for visits and probes."""
        self.address = address
        self.is_silent = False
        self.opened_at = trio.current_time()
        self.pod = node_list.nodes.pod_at(address)
        reported_node = address if session.node == UNKNOWN else session.node
        self.node = self.pod.name or reported_node
        self.build = session.build
        self.connection = session.connection
        self._session = session
        self._node_list = node_list
        self._reading = trio.CancelScope()

    @property
    def alive_at(self) -> float:
        return self._session.alive_at

    @property
    def is_displaced(self) -> bool:
        """Whether another pod has got its address."""
        return not self.pod.is_same(self._node_list.nodes.pod_at(self.address))

    def end(self) -> None:
        """Make the reader raise NodeLeft, or SessionEnded if no node is listed."""
        self._reading.cancel()

    async def _read(self, read: Callable[[], Awaitable[None]]) -> None:
        """Run `read` until it returns, the chat ends the session, or `end` is called."""
        try:
            with self._reading:
                return await read()
        except SessionEnded as error:
            may_be_by_node = bool(failures_of_node(error))
            if self.owner is not None and may_be_by_node:
                self._node_list.nodes.note_closed(self.address)
                self._node_list.note_failure(self.address)
            await raise_if_left(error, self._node_list, self.address)
            if may_be_by_node and self.is_displaced:
                raise NodeLeft(MOVES) from error
            raise
        # `end` has cancelled the reading.
        if self._node_list.is_empty:
            raise SessionEnded(self._node_list.empty_text, code=self._node_list.empty_code)
        raise NodeLeft(MOVES)


class RoutedHeartbeats(RoutedSession):
    """Implements the part of `DirectSession` that the fleet uses."""

    _session: DirectSession

    async def pass_receipts(self, take: Callable[[Receipt], None]) -> None:
        token = ON_SILENCE.set(partial(self._report_silence, ON_SILENCE.get()))
        try:
            await self._read(partial(self._session.pass_receipts, take))
        finally:
            ON_SILENCE.reset(token)

    async def _report_silence(self, report: OnSilence, silence: SessionSilent | None) -> None:
        if silence and (await self._node_list.has_left(self.address) or self.is_displaced):
            raise silence  # a node that has left is no longer tested
        self.is_silent = silence is not None
        await report(silence)

    def stop_receipts(self) -> None:
        self._session.stop_receipts()


class RoutedSignals(RoutedSession):
    """Implements `ProbeSession` and `IdleSession`."""

    _session: ProbeSession

    @property
    def position(self) -> object:
        return self._session.position

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        await self._read(partial(self._session.pass_signals, take))

    def ping(self) -> None:
        if isinstance(self._session, QuietSession):
            self._session.ping()

    def keep_quiet(self) -> None:
        if isinstance(self._session, IdleSession):
            self._session.keep_quiet()


@dataclass(eq=False, slots=True)
class Occupants:
    """The clients and the open sessions of one seat."""

    seat: Seat
    seating: Seating
    clients: list[Client] = field(default_factory=list)
    """Its canary and its outsider."""
    sessions: list[RoutedSession] = field(default_factory=list)
    """Oldest first. Those of the probers and of visits are among them."""
    failed_nodes: dict[CanaryName, str] = field(default_factory=dict)
    """For each of `clients` whose last attempt to connect has failed: the node."""

    def owner_of(self, user: Canary) -> Canary | None:
        """Return the canary that keeps its session with this account. None for a visit."""
        for client in self.clients:
            if client.uses(user.name):
                return client.canary
        return None

    def newest(self, owner: Canary) -> RoutedSession | None:
        """Return the newest session that a canary keeps."""
        for session in reversed(self.sessions):
            if session.owner is owner:
                return session
        return None

    def end_sessions(self) -> None:
        for session in self.sessions:
            session.end()

    def is_elsewhere(self, owner: Canary) -> bool:
        """Return True if a canary's newest session is at another address than the seat."""
        session = self.newest(owner)
        return session is not None and session.address != self.seat.address

    def apply_silence(self, owner: Canary) -> None:
        """Count the seat as failing while a canary's session is silent. End it if the seat has moved."""
        session = self.newest(owner)
        if session is None:
            return
        self.note_state(
            owner, session.address, SeatState.FAILING if session.is_silent else SeatState.CONNECTED
        )
        if session.is_silent and self.is_elsewhere(owner):
            session.end()

    def address_of(self, user: Canary) -> str:
        """Return the address for a call of this account.

        It is that of the account's newest session. Without one, it is that of the session of the seat's
        canary, or else that of the seat.
        """
        for session in reversed(self.sessions):
            if session.user.name == user.name:
                return session.address
        for session in reversed(self.sessions):
            if session.owner is not None and session.owner.member:
                return session.address
        return self.seat.address

    def note_state(self, owner: Canary, address: str, state: SeatState) -> None:
        """Set the seat's state, unless `owner` is its outsider, or the seat has left `address`."""
        if owner.member and address == self.seat.address:
            self.seat.state = state

    @contextmanager
    def including(self, session: RoutedSession) -> Iterator[None]:
        """Have a session in `sessions` during the block."""
        self.sessions.append(session)
        try:
            yield
        finally:
            self.sessions.remove(session)

    @contextmanager
    def keeping(self, session: RoutedSession, owner: Canary) -> Iterator[None]:
        """Make a canary the owner of a session, and set the seat's state before and after the block."""
        session.owner = owner
        self.failed_nodes.pop(owner.name, None)
        self.note_state(owner, session.address, SeatState.CONNECTED)
        if owner.member:
            self.seat.build = session.build
        try:
            yield
        finally:
            # If the canary has a further session, this one has been replaced, or was only a test.
            has_further_session = any(kept.owner is owner and kept is not session for kept in self.sessions)
            if not has_further_session:
                self.note_state(owner, session.address, SeatState.FAILING)
