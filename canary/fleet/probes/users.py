"""Keeps the sessions of the users of the probes, and passes the signals on them to their inboxes.

A *signal* is an event of the chat that a probe may wait for. A probe that raises NotJudged counts neither as
a success nor as a failure. All times are monotonic.
"""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from math import inf
from random import Random
from typing import NoReturn

import trio
from msgspec import structs

from canary.backoff import backoff_s
from canary.drivers import DriverError, LoginExpired, NodeLeft, SessionEnded
from canary.drivers.probes import IdleSession, Notice, ProbeSession, QuietSession, Signal
from canary.events import UNKNOWN, Attached, Canary, Excuse
from canary.fleet.probes.chat import NotJudged, ProbedChat
from canary.fleet.probes.idle_rotation import IdleRotation
from canary.fleet.probes.idle_timeout import IdleTimeout
from canary.fleet.probes.inbox import Inbox

BACKOFF_FIRST_S, BACKOFF_MAX_S = 0.5, 15.0
"""The first and the longest pause between two attempts to connect. Probes are rare, so their users need
not hurry."""

LASTED_S = 5.0
"""After a session that has lasted this long, the next attempt has the first pause again."""

RESTART_MAX_S = 60.0
"""A restart explains a missing session for this long. After that, the user's account is tested."""

HOOKS = (Notice.PUSH, Notice.WEBHOOK)
"""Some chats send these signals to the agent's HTTP server, and others on a session."""


class ProbeUser:
    """One user of the probes. Run `keep_session` if it is always connected, and use `session` otherwise.

    Push notifications and webhooks that arrive on its session go to `hooks`, and other signals to `inbox`.
    """

    def __init__(self, canary: Canary, channels: Sequence[str], chat: ProbedChat, hooks: Inbox) -> None:
        self.canary = canary
        self.name = canary.name
        self.inbox = Inbox()
        self.hooks = hooks
        self.lock = trio.Lock()
        """Held by a probe that needs this user for itself."""
        self.attached = Attached(canary.name, trio.current_time(), canary.node or UNKNOWN, UNKNOWN, "")
        """Its last session. Before the first, the configured node."""
        self.keeps_session = False
        """True once `keep_session` runs."""
        self.offline_reason = "it has not connected yet"
        """Empty while it `has_session`."""
        self.lost_at = trio.current_time()
        """When its last session ended."""
        self.first_attempt_done = trio.Event()
        """Set when `keep_session` has opened its first session, or has failed to."""

        # For the function `idle_session`:
        self.tests_idling = False
        """True for the receivers of that function."""
        self.idle_since = inf
        """When its session opened, or when a probe of idle sessions last sent to it."""
        self.idle_rotation = IdleRotation()
        self.idle_timeout: IdleTimeout | None = None
        """None unless its sessions send no pings, so that they can meet an idle timeout."""

        self._channels = channels
        self._chat = chat
        self._session: ProbeSession | None = None
        self._session_scope = trio.CancelScope()
        """Cancel this to make `keep_session` replace the session."""
        self._has_connected = False
        self._is_refused = False
        """Whether the last attempt of `keep_session` has ended with a DriverError."""
        self._open_waits = 0
        """The number of open `awaiting` blocks."""
        self._may_be_dead = False
        """Whether `awaiting` is to replace the session."""

    @property
    def has_session(self) -> bool:
        return not self.offline_reason

    async def keep_session(self, random: Random) -> NoReturn:
        """Open a session, and a new one whenever it ends."""
        self.keeps_session = True
        failures = 0
        while True:
            began_at = trio.current_time()
            with trio.CancelScope() as self._session_scope:
                try:
                    async with self.session():
                        self.first_attempt_done.set()
                        await trio.sleep_forever()
                except (DriverError, NotJudged) as error:
                    self.offline_reason = str(error)
                    self._is_refused = isinstance(error, DriverError)
            self.first_attempt_done.set()
            has_had_session = self.attached.at >= began_at
            if has_had_session and trio.current_time() > began_at + LASTED_S:
                failures = 0
            failures += 1
            await trio.sleep(backoff_s(failures, BACKOFF_FIRST_S, BACKOFF_MAX_S, random))

    @asynccontextmanager
    async def session(self, position: object = None) -> AsyncIterator[ProbeSession]:
        """Keep a session open during the block. With the `position` of an earlier one, it catches up.

        Raises DriverError if it cannot be opened. If it ends, the block is cancelled and NotJudged is raised:
        a server may close a session at any time, as in a deploy.
        """
        async with (
            self._chat.calling(f"the session of {self.name}"),
            self._chat.driver.attach_probe(self.canary, self._channels, position) as session,
            trio.open_nursery() as reading,
        ):
            self._note_opened(session)
            if self.idle_timeout and self.idle_timeout.keeps_quiet and isinstance(session, IdleSession):
                session.keep_quiet()
            reading.start_soon(self._read, session)
            try:
                yield session
            finally:
                self._note_ended("the agent has closed it")
            reading.cancel_scope.cancel()

    async def can_connect_at_entry_of(self, host: ProbeUser) -> bool:
        """Return True if this account can open a session at the address of `host`. It is closed at once."""
        guest = structs.replace(host.canary, name=self.name)
        try:
            async with (
                self._chat.calling(f"the session of {self.name} on another node"),
                self._chat.driver.attach_probe(guest, self._channels, None),
            ):
                return True
        except DriverError, NotJudged:
            return False

    async def _read(self, session: ProbeSession) -> None:
        try:
            await session.pass_signals(self._take)
        except SessionEnded as error:
            self._note_ended(str(error))
            if self.idle_timeout and not isinstance(error, LoginExpired | NodeLeft):
                self.idle_timeout.note_end(self.idle_since, self.lost_at, str(error))
            raise NotJudged(f"the session of {self.name} ended: {error}", Excuse.RESTART) from None

    def _take(self, signal: Signal) -> None:
        inbox = self.hooks if signal.notice in HOOKS else self.inbox
        inbox.take(signal)

    def _note_opened(self, session: ProbeSession) -> None:
        now = trio.current_time()
        self.attached = Attached(self.name, now, session.node, session.build, session.connection)
        self._session = session
        self._has_connected = True
        self._is_refused = False
        self.offline_reason = ""
        self.idle_since = now
        self._may_be_dead = False

    def _note_ended(self, reason: str) -> None:
        if self._session is not None:
            self._session = None
            self.offline_reason = reason
            self.lost_at = trio.current_time()
            self.inbox.wake()

    @property
    def excuse(self) -> Excuse | None:
        """RESTART if the user has lost its session a short time ago, and has no new one."""
        is_recent = trio.current_time() < self.lost_at + RESTART_MAX_S
        if not self.has_session and self._has_connected and is_recent:
            return Excuse.RESTART
        return None

    @property
    def has_timed_out(self) -> bool:
        """Whether an idle timeout has ended its sessions, and no probe has reported that yet."""
        return self.idle_timeout is not None and bool(self.idle_timeout.finding)

    def connected_since(self) -> float:
        """Return when its session opened. Infinite without one."""
        return self.attached.at if self.has_session else inf

    def sign_of_life(self, since: float) -> float:
        """Implement `SignalSource`."""
        return self.require_session(since).alive_at

    def require_session(self, since: float) -> ProbeSession:
        """Return its session. Raises NotJudged if it has none, or `keep_session` opened it after `since`."""
        if self._session is None:
            raise NotJudged(f"{self.name} has no session: {self.offline_reason}", self.excuse)
        if self.keeps_session and self.attached.at > since:
            raise NotJudged(f"the session of {self.name} was replaced", Excuse.RESTART)
        return self._session

    async def wait_for_session(self, until: float) -> None:
        """Wait until `keep_session` has a session. At the monotonic time `until`, raise its last error."""
        while not self.has_session:
            if trio.current_time() >= until:
                if self._is_refused:
                    raise DriverError(self.offline_reason)
                raise NotJudged(self.offline_reason)
            await trio.sleep(0.1)

    def replace_session(self) -> None:
        self._session_scope.cancel()

    def adopt_node(self, neighbour: ProbeUser) -> None:
        """Take the node's own name and build from a user with a session at the same address.

        Behind a load balancer, the address does not show the node. A user that has or keeps a session gets
        both from that session.
        """
        if self.canary.is_balanced or self.keeps_session or self.has_session:
            return
        session = neighbour.attached
        # `Probe.report_session` reports each new `Attached` to the judge, so an unchanged one is kept.
        if (self.attached.node, self.attached.build) != (session.node, session.build):
            self.attached = structs.replace(self.attached, node=session.node, build=session.build)

    def ping(self) -> None:
        if isinstance(self._session, QuietSession):
            self._session.ping()

    @contextmanager
    def awaiting(self, needs_signal_since: float = -inf) -> Iterator[None]:
        """Enclose a wait for a signal. If it fails, the session usually stays open, as a real user's does.

        The exception is a user that `tests_idling`, and has got no signal at all since `needs_signal_since`,
        if that is given. Its connection may be dead, and the next idle time needs a live one. So its session
        is replaced when all its waits have ended.
        """
        self._open_waits += 1
        try:
            yield
        except DriverError:
            self._may_be_dead = self.tests_idling and self.inbox.last_at < needs_signal_since
            raise
        finally:
            self._open_waits -= 1
            if self._may_be_dead and not self._open_waits:
                self.replace_session()
