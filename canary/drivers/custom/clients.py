"""The clients of one shard of a described chat.

It keeps their sessions, and chooses the one over which a step is sent.
"""

from collections.abc import AsyncIterator, Callable, Hashable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any
from weakref import WeakValueDictionary

import trio
from msgspec import structs

from canary.config import Shard
from canary.drivers import (
    AttachError,
    DriverError,
    LoginExpired,
    LookImpossible,
    SendRefused,
    SendUnanswered,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.calls import call_limit_s
from canary.drivers.codes import TIMEOUT
from canary.drivers.custom.accounts import Accounts
from canary.drivers.custom.attaching import Attacher, StepUnanswered
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import DescribedHistory, Description
from canary.drivers.custom.history import HistoryAnswer, read_by_frame, read_list, read_messages
from canary.drivers.custom.messages import masked
from canary.drivers.custom.remedy import SessionRemedy
from canary.drivers.custom.room_ids import RoomIds
from canary.drivers.custom.session import CustomSession
from canary.drivers.custom.steps.deliveries import StepDeliveries
from canary.drivers.custom.steps.rooms import CreatedRooms
from canary.drivers.custom.steps.sending import (
    RefusedFrame,
    Result,
    StepSender,
    Submission,
    excused_by_expiry,
    recipient_of,
)
from canary.drivers.custom.templates import Values
from canary.drivers.exchanges import sending
from canary.drivers.live import RecentHeartbeats
from canary.drivers.logins import TooManyLogins
from canary.drivers.lookup_sessions import LookupSessions
from canary.drivers.net.pinning import PIN
from canary.drivers.net.stopwatch import own_turn, own_wait
from canary.drivers.network import Network
from canary.drivers.node_names import answered_by
from canary.drivers.websocket import HELLO_S
from canary.events import UNKNOWN, Canary

ATTACH_S = 25.0
"""The time for all steps of an attach together.

Each has its own limit too, but a description may have any number of them.
"""
SEND_S = 14.0
"""The same for all steps of a send."""
TRIAL_S = HELLO_S + 2.0
"""The time for finding out whether a user may have a second session."""
HANDOVER_S, HANDOVER_CHECK_S = 2.0, 0.02
"""Before a renewal without overlap: the longest wait for the old session's answers and for its end, and the
pause between two checks.
"""
LEAVING_S = 0.1
"""The time that the chat gets to remove a closed session, before the same user opens the next one."""

RENEWING = "the session is renewed, and the chat allows a user only one"


class Clients:
    """Opens the sessions of one shard, and sends over them. `rooms` are those of the heartbeats."""

    def __init__(self, shard: Shard, fleet: str, network: Network, rooms: Sequence[Room]) -> None:
        self._shard = shard
        self._description: Description = shard.driver.description
        self.accounts = Accounts(shard, self._description, network)
        self.rooms = rooms
        self.deliveries = StepDeliveries(network.wall)
        self.overlap: bool | None = self._description.connect.overlap
        """As `Connect.overlap`, or what `try_overlap` has found."""
        self._sender = StepSender(self._description, self.accounts, self.deliveries, self._build_at)
        self.room_ids = RoomIds(self._description.room_list, self.accounts)
        self._created = CreatedRooms(self._description, self.accounts, self.room_ids)
        self._attacher = Attacher(
            self._description,
            fleet,
            rooms,
            network,
            self.accounts,
            self._sender.post_mark,
            RecentHeartbeats(),
            self._created,
            self.deliveries,
        )
        self._remedy = SessionRemedy(
            shard,
            self.accounts,
            self._sender,
            self._with_old_login,
            self._with_new_login,
            self._is_refused_now,
        )
        self._lookups = LookupSessions[CustomSession]()
        self._lookup_turns = WeakValueDictionary[Hashable, trio.Lock]()
        """Concurrent lookups of a canary share one session. Their logins would wait for each other."""
        self._sessions: dict[str, list[CustomSession]] = {}
        """The open sessions of each canary, the newest last."""
        self._opening: list[str] = []
        """The canaries for which `attach` is opening a session."""
        self._recipients: dict[str, Values] = {}
        """If messages go to a person: the placeholders that address each canary which has had a session."""
        self._known: dict[tuple[str, Room], Values] = {}
        """If the history needs them: the placeholders of each canary's latest session, by room."""

    @property
    def serves_newest_session(self) -> bool:
        return self.overlap is False or bool(self._description.of_recipient)

    async def aclose(self) -> None:
        await self._lookups.aclose()
        await self.accounts.logouts.end_all()
        await self.accounts.calls.aclose()

    async def register(self, canaries: Sequence[Canary], url: str) -> None:
        """Run the step `register` for each of their users, through the node at `url`."""
        with self.without_secrets():
            for canary in canaries:
                for account in self._attacher.accounts_of(canary):
                    await self.accounts.register(structs.replace(account, url=url), self._attacher.register)

    @asynccontextmanager
    async def attach(self, canary: Canary, rooms: Sequence[Room]) -> AsyncIterator[CustomSession]:
        """Yield a session that is subscribed to these rooms. Raises AttachError, LoginHeld and OwnFault.

        If the chat allows a user only one session, the canary's earlier one ends first, with LoginExpired.
        """
        with trio.move_on_after(ATTACH_S) as opening:
            async with AsyncExitStack() as stack:
                sessions = self._sessions.setdefault(canary.name, [])
                self._opening.append(canary.name)
                try:
                    if self.overlap is False and sessions:
                        with own_wait():
                            await _end(sessions)
                    with self.without_secrets():
                        session = await self._open(stack, canary, replace(self._attacher, rooms=rooms))
                finally:
                    self._opening.remove(canary.name)
                opening.deadline = inf
                await trio.lowlevel.checkpoint_if_cancelled()
                sessions.append(session)
                self._remember(session)
                stack.callback(sessions.remove, session)
                yield session
        if opening.cancelled_caught:
            raise AttachError(
                f"login, connection and subscriptions took more than {ATTACH_S:g} s together", code=TIMEOUT
            )

    async def try_overlap(self, first: CustomSession) -> None:
        """Set `overlap` to False if the chat refuses a second session of a user, or ends the first for it."""
        description = self._description
        if self.overlap is not None or not description.has_several_users:
            return
        try:
            with trio.move_on_after(TRIAL_S):
                async with self._attacher.open(first.canary, await self.accounts.values(first.canary)):
                    pass
            is_allowed = first.is_open
        except Unauthorized, WrongProtocol:
            is_allowed = False
        except StepUnanswered as silence:
            is_allowed = not silence.seems_refused
        except DriverError:
            return  # a failure of the chat proves nothing
        if not is_allowed:
            self.overlap = False
            has_free_accounts = description.names_each_user and (
                description.register or not self._shard.driver.needs_secret
            )
            if description.sends_frames and not description.echo and has_free_accounts:
                self.accounts.has_second_account = True

    async def _open(self, stack: AsyncExitStack, canary: Canary, attacher: Attacher) -> CustomSession:
        accounts = self.accounts
        users = attacher.accounts_of(canary)
        for user in users:
            await accounts.try_login_after_timeouts(user)
        logins = [await accounts.values(user) for user in users]
        async with accounts.opening_session(canary):
            began_at = trio.current_time()
            for is_last in (False, True):
                try:
                    session = await stack.enter_async_context(attacher.open(canary, *logins))
                    break
                except Unreachable, TooManyLogins:
                    raise
                except AttachError as error:
                    if not any(self._sessions.values()):
                        self._created.forget()
                    # A second timeout would delay the report of an outage.
                    is_timeout = trio.current_time() >= began_at + HELLO_S
                    if is_timeout and not _seems_refused(error):
                        for user in users:
                            accounts.session_unanswered(user)
                        raise
                    repeat = partial(_can_open, attacher, canary, logins)
                    if not is_timeout and await accounts.is_login_valid(canary, "connect", logins[0], repeat):
                        raise
                    may_have_expired = [
                        accounts.session_refused(user, login, error)
                        for user, login in zip(users, logins, strict=True)
                    ]
                    if is_last or is_timeout or not any(may_have_expired):
                        raise
                logins = [await accounts.values(user) for user in users]
        for user in users:
            accounts.session_opened(user)
        if accounts.can_expire:
            session.logins = logins
            session.has_login_expired = self._remedy.is_closed_for_expiry
        return session

    def _build_at(self, node: str) -> str:
        """Return the build that the open sessions on a node agree on, or an empty text."""
        if node == UNKNOWN and self._shard.min_nodes != 1:
            return ""
        sessions = (session for sessions in self._sessions.values() for session in sessions)
        builds = {session.build for session in sessions if session.node == node and session.is_open} - {
            UNKNOWN
        }
        return builds.pop() if len(builds) == 1 else ""

    def _remember(self, session: CustomSession) -> None:
        name = session.canary.name
        if self._description.of_recipient and session.canary.member:
            self._recipients[name] = recipient_of(self._description, session)
        if self._description.history or self._description.old_messages:
            for connection in session.connections:  # those that send come last
                self._known |= {(name, room): connection.values_in(room) for room in connection.rooms}

    async def _known_values(self, canary: Canary, room: Room) -> dict[str, Any]:
        """Return what the steps of a canary have taken for a room, and the placeholders that address it."""
        of_session = self._known.get((canary.name, room), {})
        return {
            **of_session,
            **self._recipients.get(canary.name, {}),
            **self._sender.taken_once(canary, room),
            "room": await self.room_ids.find(canary, room),
        }

    async def _is_refused_now(self, canary: Canary, login: Values) -> bool:
        """Return whether the chat refuses a new connection with this login. It subscribes to no room."""
        if self.overlap is False:
            await trio.sleep(LEAVING_S)
        try:
            async with self._attacher.open(structs.replace(canary, member=False, sends=False), login):
                return False
        except DriverError as error:
            return isinstance(error, Unauthorized | WrongProtocol)

    @contextmanager
    def without_secrets(self) -> Iterator[None]:
        # Errors of the network quote the address, whose path may have the secret.
        try:
            yield
        except DriverError as error:
            for secret in (self._shard.secret, *self._description.accounts.values()):
                error.args = (masked(str(error), {"secret": secret.reveal()}, ["secret"]),)
            raise

    async def submit(self, canary: Canary, submission: Submission) -> Result:
        """Run a step once. Raises as `Driver.send`."""
        async with (
            self._sending() as on_refused,
            self._any_session(canary, submission.room, not submission.step.method) as session,
        ):
            return await self._sender.submit(session, replace(submission, on_refused=on_refused))

    async def send_text(self, canary: Canary, room: Room, text: str, echo: str) -> Result:
        """Run the steps of `send` once for a room, or for each person.

        `echo` is as in `Submission`; without one, no echo is awaited. Raises as `Driver.send`.
        """
        description = self._description
        needs_sender = description.sends_frames or self.accounts.has_second_account
        async with self._sending() as on_refused, self._any_session(canary, room, needs_sender) as session:
            ack = "" if description.ack == "echo" and not echo else description.ack
            last = Submission(description.send, room, {"text": text}, ack, echo, on_refused=on_refused)
            others = [values for name, values in self._recipients.items() if name != canary.name]
            with trio.move_on_after(SEND_S):
                return await self._sender.send_text(session, last, others)
            raise SendUnanswered(f"the steps of `send` took more than {SEND_S:g} s together", code=TIMEOUT)

    @asynccontextmanager
    async def _sending(self) -> AsyncIterator[Callable[[RefusedFrame], None]]:
        """Run a block that sends, and yield its `on_refused`. End a session whose login has expired."""
        refused: list[RefusedFrame] = []
        with self.without_secrets():
            try:
                with self.without_secrets(), sending(call_limit_s()):
                    yield refused.append
            except (SendRefused, SendUnanswered) as failure:
                may_have_expired = refused and self.accounts.can_expire
                if may_have_expired and await self._remedy.has_expired(
                    refused[0], self.serves_newest_session
                ):
                    excuse = excused_by_expiry(failure)
                    refused[0].session.expire(str(excuse))
                    raise excuse from failure
                raise

    def _with_old_login(self, refused: RefusedFrame) -> AbstractAsyncContextManager[CustomSession]:
        attacher = replace(self._attacher, rooms=[refused.room])
        return attacher.open(refused.session.canary, *refused.session.logins)

    @asynccontextmanager
    async def _with_new_login(self, canary: Canary, rooms: Sequence[Room]) -> AsyncIterator[CustomSession]:
        async with AsyncExitStack() as stack:
            yield await self._open(stack, canary, replace(self._attacher, rooms=rooms))

    async def read_history(self, canary: Canary, room: Room) -> HistoryAnswer:
        """Return the newest messages of a room. Raises DriverError."""
        description, history = self._description, self._description.history
        if history is None:
            raise LookImpossible("the description has no `history`")
        known = await self._known_values(canary, room)
        if history.step.method:
            account = self.accounts.sender(canary) if description.of_recipient else canary
            return await read_messages(self.accounts, history, account, room, known)
        if history.each is None:
            async with self._any_session(canary, room, needs_sender=False) as session:
                return await _read_over(session, history, room, known)
        # Such frames look like deliveries, so they need a session that shares nothing with those that are
        # read.
        attacher = replace(
            self._attacher,
            description=replace(description, confirm="open"),
            rooms=[room],
            recent=RecentHeartbeats(),
            deliveries=StepDeliveries(self.deliveries.known.wall),
        )
        reader = structs.replace(canary, sends=False, member=True)
        key = canary.name, canary.url, PIN.get(), room
        open_session = partial(self._open, canary=reader, attacher=attacher)
        turn = self._lookup_turns.setdefault(key, trio.Lock())
        async with own_turn(turn), self._lookups.borrow(key, open_session, canary.is_balanced) as session:
            session.keeps_receipts = False
            answer = await _read_over(session, history, room, known)
            session.on_event = None
            return answer

    async def read_members(self, canary: Canary, room: Room) -> tuple[list[Any], Values]:
        """Return the members of a room, and the placeholders of the reader. Raises DriverError."""
        assert self._description.members is not None
        people = self._description.members.people
        async with self._any_session(canary, room, needs_sender=False) as session:
            connection = session.connection_to(room)
            assert connection is not None
            values = connection.values_in(room)
            if people.step.method:
                return await read_list(self.accounts, people, canary, values) or [], values
            try:
                return await read_by_frame(session, people, room, values), values
            finally:
                session.on_event = None

    async def read_old_messages(self, canary: Canary, room: Room, page: int) -> list[Any]:
        """Return a page of `old_messages`. Page 0 has the newest ones. Raises DriverError."""
        assert self._description.old_messages is not None
        pages = self._description.old_messages.pages
        known = await self._known_values(canary, room)
        known |= {"page": page, "offset": page * (pages.limit or 0)}
        return (await read_messages(self.accounts, pages, canary, room, known)).messages

    async def values_of(self, canary: Canary, room: Room) -> Values:
        """Return the placeholders of a canary in a room. Raises as `Accounts.values`."""
        with self.without_secrets():
            return await self._known_values(canary, room) | await self.accounts.values(canary)

    @asynccontextmanager
    async def _any_session(
        self, canary: Canary, room: Room, needs_sender: bool
    ) -> AsyncIterator[CustomSession]:
        """Yield the newest open session of a canary in a room, or a new one.

        With `needs_sender`, it has a connection that can send.
        """
        here = [one for one in self._sessions.get(canary.name, ()) if one.canary.url == canary.url]
        for session in reversed(here):
            if session.is_open and (session.can_send or not needs_sender) and session.connection_to(room):
                yield session
                return
        if self.overlap is False and canary.name in self._opening:
            raise LoginExpired(RENEWING)
        async with AsyncExitStack() as stack:
            rooms = self.rooms if room in self.rooms else [room]
            sender = structs.replace(canary, sends=True, member=True)
            session = await self._open(stack, sender, replace(self._attacher, rooms=rooms))
            session.keeps_receipts = False
            if not self._sessions.get(canary.name):  # messages must go to the session that is read
                self._remember(session)
            yield session


async def _read_over(
    session: CustomSession, history: DescribedHistory, room: Room, known: Values
) -> HistoryAnswer:
    connection = session.connection_to(room)
    assert connection is not None
    node, build = session.identity_of(connection)
    with answered_by(node, build):
        return HistoryAnswer(await read_by_frame(session, history, room, known), node, build)


def _seems_refused(error: AttachError) -> bool:
    if isinstance(error, StepUnanswered):
        return error.seems_refused
    return isinstance(error, Unauthorized | WrongProtocol)


async def _can_open(attacher: Attacher, canary: Canary, logins: Sequence[Values]) -> bool:
    """Return whether a session opens with these logins. It is closed at once."""
    with trio.move_on_after(HELLO_S), suppress(AttachError):
        async with attacher.open(canary, *logins):
            return True
    return False


async def _end(sessions: list[CustomSession]) -> None:
    """End the sessions of a canary, and wait until their owners have closed them."""
    await _wait_while(lambda: any(session.awaits_answer for session in sessions))
    transports = [connection.transport for session in sessions for connection in session.connections]
    for session in sessions:
        session.expire(RENEWING)
    await _wait_while(lambda: any(transport.is_open for transport in transports))
    await trio.sleep(LEAVING_S)


async def _wait_while(condition: Callable[[], bool]) -> None:
    deadline_at = trio.current_time() + HANDOVER_S
    while condition() and trio.current_time() < deadline_at:  # noqa: ASYNC110 - other tasks own the sessions
        await trio.sleep(HANDOVER_CHECK_S)
