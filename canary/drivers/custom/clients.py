"""The clients of one shard of a described chat: keeps their sessions, and runs the steps that send something to a room."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Any

import httpx
import trio
from msgspec import structs
from websockets.exceptions import ConnectionClosed

from canary.backoff import retry_after_s
from canary.config import Shard
from canary.drivers import (
    Accepted,
    AttachError,
    DriverError,
    LoginExpired,
    LoginHeld,
    SenderRefused,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.calls import CALL_S, Redirected
from canary.drivers.custom.accounts import Accounts, NotTaken, taken, with_uuid
from canary.drivers.custom.attaching import Attacher
from canary.drivers.custom.connections import Connection, Room
from canary.drivers.custom.description import DescribedStep, Description
from canary.drivers.custom.framings.framing import Meaning, OutgoingFrame
from canary.drivers.custom.messages import masked
from canary.drivers.custom.session import Awaited, CustomSession
from canary.drivers.custom.templates import Values, fill, matches
from canary.drivers.exchanges import sending
from canary.drivers.live import RecentHeartbeats
from canary.drivers.logins import TooManyLogins
from canary.drivers.network import Network
from canary.drivers.websocket import HELLO_S
from canary.events import Canary

ATTACH_S = 25.0
"""The time for all steps of an attach together. Each has its own limit too, but a description may have any number of them."""
ANSWER_S = CALL_S - 0.1
"""The time for a send. It ends just before that of `sending`, whose error would not describe the step."""
EXPIRY_CHECK_S = 1.0
"""The time for finding out whether a session ended because its login has expired. The report of its end waits for that."""


@dataclass(frozen=True, slots=True)
class Submission:
    """A step that sends something to a room, and how the chat acknowledges it."""

    step: DescribedStep
    room: Room
    values: Values
    """The placeholders that only this submission has, such as `text`."""
    ack: str
    """As `Description.ack`. Empty: nothing is awaited."""
    echo: str = ""
    """The id of the heartbeat, or the mark, in the text."""
    announce: Callable[[Values], None] | None = None
    """Called with all placeholders, just before the step runs."""


class _Suspicious(Exception):
    """Raised when the answer to a submission is a failure that an expired login can cause.

    `failure` is the error if the login is not the cause, and `login` has the placeholders of the login that was used.
    """

    def __init__(self, failure: SendRefused | SendUnanswered, login: Values) -> None:
        super().__init__()
        self.failure = failure
        self.login = login


class Clients:
    """Opens the sessions of one shard, and sends over them. `rooms` are those of the heartbeats."""

    def __init__(self, shard: Shard, fleet: str, network: Network, rooms: Sequence[Room]) -> None:
        self._shard = shard
        self._description: Description = shard.driver.description
        self.accounts = Accounts(shard, self._description, network)
        self.rooms = rooms
        self._attacher = Attacher(
            self._description, fleet, rooms, network, self.accounts, self._post_mark, RecentHeartbeats()
        )
        self._sessions: dict[str, list[CustomSession]] = {}
        """The open sessions of each canary, the newest last."""

    async def register(self, canaries: Sequence[Canary], url: str) -> None:
        """Run the step `register` for each of their users, through the node at `url`."""
        with self.without_secrets():
            for canary in canaries:
                await self.accounts.register(structs.replace(canary, url=url))

    @asynccontextmanager
    async def attach(self, canary: Canary, rooms: Sequence[Room]) -> AsyncIterator[CustomSession]:
        """Yield a session that is subscribed to these rooms. Raises AttachError, LoginHeld and OwnFault."""
        with trio.move_on_after(ATTACH_S) as opening:
            async with AsyncExitStack() as stack:
                with self.without_secrets():
                    session = await self._open(stack, canary, rooms)
                opening.deadline = inf
                await trio.lowlevel.checkpoint_if_cancelled()
                sessions = self._sessions.setdefault(canary.name, [])
                sessions.append(session)
                stack.callback(sessions.remove, session)
                yield session
        if opening.cancelled_caught:
            raise AttachError(f"login, connection and subscriptions took more than {ATTACH_S:g} s together")

    async def _open(self, stack: AsyncExitStack, canary: Canary, rooms: Sequence[Room]) -> CustomSession:
        accounts, attacher = self.accounts, replace(self._attacher, rooms=rooms)
        login = await accounts.values(canary)
        async with accounts.opening_session(canary):
            began_at = trio.current_time()
            for is_last in (False, True):
                try:
                    session = await stack.enter_async_context(attacher.open(canary, login))
                    break
                except (Unreachable, TooManyLogins):
                    raise
                except AttachError as error:
                    may_have_expired = accounts.session_refused(canary, login, error)
                    # A second timeout would delay the report of an outage. The next attach has the new login.
                    is_timeout = trio.current_time() >= began_at + HELLO_S
                    if is_last or is_timeout or not may_have_expired:
                        raise
                login = await accounts.values(canary)
        accounts.session_opened(canary)
        if accounts.can_expire:
            session.has_login_expired = partial(self._has_login_expired, canary, login)
        return session

    async def _has_login_expired(self, canary: Canary, login: Values, ending: SessionEnded) -> bool:
        """Return whether a session ended because its login has expired. If so, the next one has a new login."""
        closed = ending.__cause__
        code = closed.rcvd.code if isinstance(closed, ConnectionClosed) and closed.rcvd else None
        if code in self._description.framing.login_refusals or await self._is_refused_now(canary, login):
            return self.accounts.refused(canary, "connect", login, hides_failure=True)
        return False

    async def _is_refused_now(self, canary: Canary, login: Values) -> bool:
        """Return whether the chat refuses a new connection with this login. It subscribes to no room."""
        visitor = structs.replace(canary, member=False, sends=False)
        try:
            with trio.move_on_after(EXPIRY_CHECK_S):
                async with self._attacher.open(visitor, login):
                    pass
        except DriverError as error:
            return isinstance(error, Unauthorized | WrongProtocol)
        return False

    @contextmanager
    def without_secrets(self) -> Iterator[None]:
        # Errors of the network quote the address, whose path may have the secret.
        try:
            yield
        except DriverError as error:
            error.args = (masked(str(error), {"secret": self._shard.secret.reveal()}, ["secret"]),)
            raise

    async def submit(self, canary: Canary, submission: Submission) -> tuple[Accepted, Values]:
        """Run a step once. Return its acknowledgement, and its placeholders with those that it took. Raises as `Driver.send`."""
        deadline_at = trio.current_time() + ANSWER_S
        with self.without_secrets(), sending():
            async with self._any_session(canary, submission) as session:
                try:
                    result = await self._run(session, submission, deadline_at)
                except _Suspicious as suspicious:
                    raise await self._renew_or_blame(session, submission.step, suspicious) from None
        self.accounts.accepted(canary, submission.step.name)
        return result

    async def _run(
        self, session: CustomSession, submission: Submission, deadline_at: float
    ) -> tuple[Accepted, Values]:
        step = submission.step
        connection, request, values = _prepared(session, submission)
        if submission.announce is not None:
            submission.announce(values)
        if submission.ack == "echo":
            awaited = Awaited(connection, step, values, echo=submission.echo)
        else:
            awaited = Awaited(connection, step, values, key=request.key)
        with session.awaiting(awaited):
            if step.method:
                result = await self._post(session, step, values)
                if not awaited.echo:
                    return result
            session.post(connection, request)
            if not submission.ack:
                return Accepted(trio.current_time(), *session.identity(values)), values
            return await _acknowledgement(session, awaited, deadline_at)

    async def _renew_or_blame(
        self, session: CustomSession, step: DescribedStep, suspicious: _Suspicious
    ) -> DriverError:
        """Renew the login if it may have expired, and return the error of the submission, which is not repeated. Raises LoginHeld."""
        canary, failure = session.canary, suspicious.failure
        names_login = isinstance(failure, SenderRefused)
        if not self.accounts.refused(canary, step.name, suspicious.login, hides_failure=not names_login):
            return failure
        try:
            await self.accounts.values(canary)
        except AttachError:
            return failure  # the chat gives no new login either
        reason = f"{failure}; the login may have expired, and was renewed"
        if not step.method:
            session.expire(reason)  # its frames would still be sent under the old login
        return SenderRefused(reason) if isinstance(failure, SendRefused) else LoginExpired(reason)

    @asynccontextmanager
    async def _any_session(self, canary: Canary, submission: Submission) -> AsyncIterator[CustomSession]:
        """Yield the newest open session of a canary that can make the submission, or a new one."""
        room, needs_none = submission.room, bool(submission.step.method)
        for session in reversed(self._sessions.get(canary.name, ())):
            if session.is_open and (needs_none or session.can_send) and session.connection_to(room):
                yield session
                return
        async with AsyncExitStack() as stack:
            rooms = self.rooms if room in self.rooms else [room]
            session = await self._open(stack, structs.replace(canary, sends=True, member=True), rooms)
            session.keeps_receipts = False
            yield session

    async def _post_mark(self, session: CustomSession, room: Room, mark: str) -> None:
        step = self._description.send
        connection, request, values = _prepared(session, Submission(step, room, {"text": mark}, ack=""))
        session.post(connection, request)
        if step.method:
            try:
                await self._post(session, step, values)
            except _Suspicious as suspicious:
                raise AttachError(str(suspicious.failure)) from None
            except LoginHeld:
                raise
            except (SendRefused, SendUnanswered) as error:
                raise AttachError(str(error)) from error

    async def _post(
        self, session: CustomSession, step: DescribedStep, of_message: Values
    ) -> tuple[Accepted, Values]:
        """Run a step that is an HTTP request, once. Raises _Suspicious, and as `Driver.send`."""
        accounts, canary = self.accounts, session.canary
        accounts.before(canary, step.name)
        login = await accounts.values(canary)
        values = {**of_message, **login}
        try:
            response, at = await accounts.calls.send(*accounts.request(canary, step, values))
        except Redirected as redirect:  # it may lead to the login page
            raise _Suspicious(redirect, login) from None
        document, status = accounts.read(canary, response, values), response.status_code

        def text(problem: str) -> str:
            return accounts.failure_text(step, problem, response, values)

        if status == 429:
            raise SenderRefused(text("was refused"), retry_after_s(response.headers.get("retry-after", "")))
        if status == 401:
            raise _Suspicious(SenderRefused(text("was refused")), login)
        is_refused = step.refused is not None and matches(step.refused, document, values)
        if is_refused or (response.is_client_error and status != 408):
            raise _Suspicious(SendRefused(text("was refused")), login)
        if not response.is_success:
            raise SendUnanswered(text("got another answer"))
        if step.expect is not None and not matches(step.expect, document, values):
            raise _Suspicious(SendUnanswered(text("got another answer")), login)
        return _accepted(session, step, values, at, document, response.headers)


def _prepared(session: CustomSession, submission: Submission) -> tuple[Connection, OutgoingFrame, Values]:
    """Return the connection that sends to the room, the frame of the step if it has one, and all placeholders."""
    step, room, number = submission.step, submission.room, session.next_number()
    connection = session.connection_to(room)
    assert connection is not None
    values = {**with_uuid(connection.framing.values), "room": room, "ref": str(number), **submission.values}
    if step.frame is None:
        return connection, OutgoingFrame(None), values
    request = connection.framing.send(fill(step.frame, values), str(room), number, submission.ack == "reply")
    return connection, request, values


async def _acknowledgement(
    session: CustomSession, awaited: Awaited, deadline_at: float
) -> tuple[Accepted, Values]:
    with trio.move_on_at(deadline_at):
        await session.answer(awaited)
    if (answer := awaited.answer) is None:
        problem = "was not delivered to its sender" if awaited.echo else "got no answer"
        raise SendUnanswered(session.failure_text(awaited, f"{problem} within {CALL_S:g} s"))
    if answer.meaning is Meaning.REFUSAL:
        raise _Suspicious(SendRefused(session.answer_text(awaited, "was refused")), awaited.values)
    if answer.meaning is Meaning.FAILURE:
        raise _Suspicious(SendUnanswered(session.answer_text(awaited, "got another answer")), awaited.values)
    return _accepted(session, awaited.step, awaited.values, awaited.at, answer.content, httpx.Headers())


def _accepted(
    session: CustomSession,
    step: DescribedStep,
    values: Values,
    at: float,
    answer: Any,
    headers: httpx.Headers,
) -> tuple[Accepted, Values]:
    known = dict(values)
    for name, source in step.take.items():
        with suppress(NotTaken):  # the message is accepted all the same
            known |= taken({name: source}, answer, headers)
    return Accepted(at, *session.identity(known)), known
