"""Opens a session with a described chat.

That includes the websockets, their greeting, the application's hello, and the subscriptions.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from uuid import uuid4

import httpx
import trio
from msgspec import structs
from websockets.exceptions import ConnectionClosed

from canary.backoff import names_rate_limit
from canary.drivers import (
    AttachError,
    DriverError,
    LoginHeld,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    WrongProtocol,
)
from canary.drivers.codes import REFUSED_BY_CHAT
from canary.drivers.custom.accounts import OUTSIDE, Accounts, refusal_of, with_uuid
from canary.drivers.custom.awaited import Awaited
from canary.drivers.custom.connections import Connection, Room
from canary.drivers.custom.description import DescribedStep, Description
from canary.drivers.custom.framings.framing import IncomingPart, Meaning, OutgoingFrame, to_json
from canary.drivers.custom.messages import failure_text
from canary.drivers.custom.session import MARK, CustomSession
from canary.drivers.custom.steps.answers import FROM_HEADERS, NotTaken, taken
from canary.drivers.custom.steps.complaints import is_refusal
from canary.drivers.custom.steps.deliveries import StepDeliveries
from canary.drivers.custom.steps.rooms import CreatedRooms
from canary.drivers.custom.templates import Values, fill, fill_texts
from canary.drivers.custom.transcript import new_transcript
from canary.drivers.custom.web.connecting import Connector
from canary.drivers.custom.web.polling import Polling
from canary.drivers.custom.web.stream_session import EventStreamSession
from canary.drivers.live import RecentHeartbeats
from canary.drivers.net.stopwatch import own_wait
from canary.drivers.net.tracing import stage
from canary.drivers.network import Network
from canary.drivers.node_names import answered_by
from canary.drivers.websocket import HELLO_S
from canary.events import Canary

FIRST_MARK_S = 0.1
"""How long the first mark may take to return. Each further mark gets twice as long."""

MARK_POST_S, MARKS_FAILED_MAX = 1.0, 3
"""The time for sending a mark, and how many may fail in a row. Each may reach another node behind a load
balancer. Together they must take less than `HELLO_S`."""

GREETING_S = 0.5
"""How long a first frame that may name the node is awaited, if no step has waited for it."""

RANDOM_CHARS = 5
"""The length of `{random}`, which is new for each connection. It must fit into a nickname."""

PostText = Callable[[CustomSession, Room, str], Awaitable[None]]
"""Sends a text to a room with the step `send`, without waiting for its acknowledgement."""


class StepUnanswered(AttachError):
    """Raised when a step that opens a session gets no answer in time. `step` is its name.

    `seems_refused` is set if the chat has sent something that reads like a refusal. That is a guess, so only
    the trials at the start act on it.
    """

    def __init__(self, reason: str, step: DescribedStep, seems_refused: bool) -> None:
        super().__init__(reason, violation=True)
        self.step = step.name
        self._step = step
        self.seems_refused = seems_refused

    def as_refusal(self) -> Unauthorized:
        return refusal_of(self._step, str(self))


class _Unconfirmed(Exception):
    """Raised when the marks that test a subscription fail, and nothing shows a fault of the connection."""


@dataclass(slots=True)
class Attacher:
    """Opens sessions that subscribe to `rooms`."""

    description: Description
    fleet: str
    rooms: Sequence[Room]
    network: Network
    accounts: Accounts
    post_text: PostText
    recent: RecentHeartbeats
    created: CreatedRooms
    deliveries: StepDeliveries
    tried_urls: set[str] = field(default_factory=set)
    """The addresses that have opened a websocket, or were asked whether they send Server-Sent Events."""

    def accounts_of(self, canary: Canary) -> list[Canary]:
        """Return the canaries whose logins a session of this one needs: itself, and any second account."""
        is_second_needed = self.accounts.has_second_account and self._has_sending_connections(canary)
        return [canary, self.accounts.sender(canary)] if is_second_needed else [canary]

    @asynccontextmanager
    async def open(self, canary: Canary, *logins: Values) -> AsyncIterator[CustomSession]:
        """Yield a session whose subscriptions are confirmed.

        `logins` are those of `accounts_of`. Raises AttachError and OwnFault.
        """
        roles = [(canary, logins[0], True)]
        if self._has_sending_connections(canary):
            roles.append((self.accounts.sender(canary), logins[-1], False))
        async with AsyncExitStack() as stack:
            for login in logins:
                self.accounts.logouts.hold(login)
                stack.callback(self.accounts.logouts.release, login)
            connections = [
                await self._connect(stack, account, login, rooms, receives)
                for account, login, receives in roles
                for rooms in self._rooms_by_connection(canary)
            ]
            kind = EventStreamSession if self.description.framing.is_event_stream else CustomSession
            session = kind(connections, canary, self.description, self.fleet, self.recent, self.deliveries)
            with stage("greeting"):
                await self._greet(session)
            for connection in connections:
                if isinstance(connection.transport, Polling):
                    with stage("upgrade"):
                        connection.transport = await connection.transport.upgrade(stack)
            with stage("subscribe"):
                await self._join(session)
            with (
                own_wait(),
                trio.move_on_after(GREETING_S),
                suppress(SessionEnded),
            ):  # its reader gets the end
                await session.greeting()
            session.finish_opening()
            session.name_node()
            yield session

    async def register(self, canary: Canary, values: Values) -> None:
        """Send the frames of `register` in place of the hello, on a connection of their own.

        Raises AttachError and OwnFault.
        """
        connect = replace(self.description.connect, hello=self.description.register)
        attacher = replace(self, description=replace(self.description, connect=connect))
        try:
            async with attacher.open(structs.replace(canary, member=False), values):
                pass
        except StepUnanswered as silence:
            raise silence.as_refusal() if silence.seems_refused else silence from None

    def _has_sending_connections(self, canary: Canary) -> bool:
        # Without an echo, a second set of connections sends, so that the first gets every message.
        description = self.description
        may_send = canary.member and (canary.sends or description.confirm == "probe")
        return may_send and (
            self.accounts.has_second_account or (description.sends_frames and not description.echo)
        )

    async def _join(self, session: CustomSession) -> None:
        """Run the steps `hello` and `subscribe`, and confirm the subscriptions."""
        with ExitStack() as stack:
            unawaited = _UnawaitedSteps(session, stack)
            stack.enter_context(unawaited.explaining_failure())
            for connection in session.connections:
                for step in self.description.connect.hello:
                    with stage("hello"):
                        await self._run(session, connection, step, "", unawaited)
                await self._subscribe(session, connection, unawaited)
            await unawaited.wait_for_refusals()
            confirm = self.description.confirm
            is_in_doubt = confirm == "open" and unawaited.may_be_refused and session.can_send
            if is_in_doubt or (confirm == "probe" and session.canary.member):
                # A mark that is sent over HTTP takes the time of a send and a delivery, which heartbeats
                # measure. They also show which of the two fails.
                with suppress(_Unconfirmed), own_wait() if self.description.send.method else nullcontext():
                    for room in self.rooms:
                        await self._probe(session, room, unawaited)

    def _rooms_by_connection(self, canary: Canary) -> list[Sequence[Room]]:
        if not canary.member:
            return [()]
        return [[room] for room in self.rooms] if self.description.connect.is_for_one_room else [self.rooms]

    async def _connect(
        self, stack: AsyncExitStack, canary: Canary, login: Values, rooms: Sequence[Room], receives: bool
    ) -> Connection:
        connect, private = self.description.connect, self.description.private
        room_values = {room: await self.created.values(canary, login, room) for room in rooms}
        values = {"random": uuid4().hex[:RANDOM_CHARS]} | with_uuid(login)
        values |= room_values[rooms[0]] if rooms else dict.fromkeys(connect.room_names, OUTSIDE)
        values |= fill_texts(connect.options, values)
        connector = Connector(self.description, self.network, self.accounts, canary, values, self.tried_urls)
        transport, answered = await connector.open(stack)
        from_headers = {name: source for name, source in connect.take.items() if _is_header(source)}
        try:
            values |= taken(from_headers, None, answered)
        except NotTaken as missing:
            raise WrongProtocol(failure_text(connector.step, str(missing), "", values, private)) from None
        framing = self.description.framing(values)
        connection = Connection(transport, framing, rooms, receives, canary, room_values=room_values)
        connection.node_from, connection.build_from = self.accounts.node_from, self.accounts.build_from
        connection.note_answer(answered)
        connection.transcript = new_transcript(answered)
        return connection

    async def _greet(self, session: CustomSession) -> None:
        connect = self.description.connect
        step = DescribedStep("connect", frame=connect.auth)
        from_frames = {name: source for name, source in connect.take.items() if not _is_header(source)}
        exchanges: list[tuple[OutgoingFrame, Awaited]] = []
        for connection in session.connections:
            values = connection.framing.values
            for request in connection.framing.greeting(fill(connect.auth, values)):
                exchanges.append((request, Awaited(connection, step, values, request.key)))
        with ExitStack() as stack:
            for _, awaited in exchanges:
                stack.enter_context(session.awaiting(awaited))
            session.start()
            last: dict[Connection, Awaited] = {}
            for request, awaited in exchanges:
                if awaited.answer is None:  # Socket.IO 2 admits a client that has not asked
                    session.post(awaited.connection, request)
                await _confirmed(session, awaited)
                last[awaited.connection] = awaited
            for awaited in last.values():
                _take(session, awaited, replace(step, take=from_frames))

    async def _subscribe(
        self, session: CustomSession, connection: Connection, unawaited: _UnawaitedSteps
    ) -> None:
        """Run the steps of `subscribe` for each room of a connection.

        Steps that would repeat what an earlier room sent are left out.
        """
        first_rooms: dict[str, Room] = {}
        run_frame = partial(self._run, session, connection, room="", unawaited=unawaited)
        for room in connection.rooms:
            of_room, may_skip = connection.room_values[room], True
            of_room["room"] = await self.created.ids.find_by_frame(room, run_frame)
            for number, step in enumerate(self.description.subscribe):
                values = connection.values_in(room)
                first_room = first_rooms.setdefault(_content(number, step, values), room)
                if first_room != room and may_skip:
                    earlier = connection.room_values[first_room]
                    of_room |= {name: earlier[name] for name in step.take if name in earlier}
                    if step.frame is not None:
                        connection.joined_as[room] = first_room
                    continue
                if step.frame is not None:
                    connection.joined_as.pop(room, None)
                    # An application's later frames may refer to the room that this one has named.
                    may_skip = connection.framing.needs_subscription
                if step.method:
                    results = await self.accounts.attach(
                        connection.account, step, {**values, "ref": uuid4().hex}
                    )
                else:
                    results = await self._run(session, connection, step, room, unawaited)
                of_room |= results
                # So that messages mask them, also when the next room has taken its own.
                connection.framing.values |= results | {
                    f"{name} in {room}": results[name] for name in results
                }

    async def _run(
        self,
        session: CustomSession,
        connection: Connection,
        step: DescribedStep,
        room: Room,
        unawaited: _UnawaitedSteps,
    ) -> dict[str, Any]:
        """Send the frame of a step, if it has one, and return what the step takes.

        `room` is empty for a hello.
        """
        framing, number = connection.framing, session.next_number()
        values = {
            **with_uuid(framing.values if room == "" else connection.values_in(room)),
            "ref": str(number),
        }
        request = OutgoingFrame(None)
        if step.frame is not None:
            wrap = framing.subscribe if room != "" else framing.send
            request = wrap(fill(step.frame, values), str(room), number, step.is_awaited)
        awaited = Awaited(connection, step, values, request.key)
        if not step.is_awaited:
            connection.heard = connection.heard or []
            unawaited.watch(awaited)
            session.post(connection, request)
            return {}
        with session.awaiting(awaited):
            session.post(connection, request)
            await _confirmed(session, awaited)
            return _take(session, awaited, step)

    async def _probe(self, session: CustomSession, room: Room, unawaited: _UnawaitedSteps) -> None:
        """Send marks to a room until one of them arrives, which proves the subscription.

        Raises _Unconfirmed if the chat accepts none, or if it delivers none although it has done so before.
        """
        mark = f"{MARK}{uuid4().hex}"
        connection = next(candidate for candidate in session.connections if room in candidate.rooms)
        last = (*self.description.connect.hello, *self.description.subscribe)[-1]
        step = replace(last, expect=None, refused=None, is_answered_by_event=False)
        values = connection.values_in(room)

        async def send_marks() -> None:
            wait_s, failures = FIRST_MARK_S, 0
            while True:
                unawaited.raise_if_refused()
                problem = await self._post_mark(session, room, mark)
                with trio.move_on_after(wait_s):
                    await session.answer(awaited)
                    return
                failures = failures + 1 if problem else 0
                if failures == MARKS_FAILED_MAX:
                    raise AttachError(problem) if unawaited.may_be_refused else _Unconfirmed
                wait_s *= 2

        silence = "was not confirmed by a test message"
        hint = ""
        if self.description.echo:
            hint = "; if the chat skips the sender, write `echo = false` in `send`"
        with session.awaiting(Awaited(connection, step, values, echo=mark)) as awaited:
            try:
                await _in_time(session, awaited, send_marks, silence, hint)
            except StepUnanswered as unanswered:
                seems_refused = unanswered.seems_refused or unawaited.may_be_refused or session.complaint()
                if seems_refused or not self.deliveries.has_delivered_mark:
                    raise
                raise _Unconfirmed from None
        self.deliveries.has_delivered_mark = True

    async def _post_mark(self, session: CustomSession, room: Room, mark: str) -> str:
        """Return why the chat has not accepted a mark, or an empty text."""
        try:
            with trio.move_on_after(MARK_POST_S):
                await self.post_text(session, room, mark)
                return ""
        except LoginHeld:
            raise
        except (SendRefused, SendUnanswered) as error:
            return str(error)
        return f"step `send` got no answer within {MARK_POST_S:g} s"


class _UnawaitedSteps:
    """Looks for refusals of the steps whose answers are not awaited, until `stack` closes."""

    def __init__(self, session: CustomSession, stack: ExitStack) -> None:
        self._session = session
        self._stack = stack
        self._watched: list[Awaited] = []

    def watch(self, awaited: Awaited) -> None:
        if awaited.key or awaited.step.refused is not None:
            awaited.step = replace(awaited.step, expect=None, is_answered_by_event=False)
            self._watched.append(self._stack.enter_context(self._session.awaiting(awaited)))

    @property
    def may_be_refused(self) -> bool:
        return any(awaited.may_be_refused for awaited in self._watched)

    @contextmanager
    def explaining_failure(self) -> Iterator[None]:
        """Let an untied refusal count if the block fails to open the session."""
        try:
            yield
        except AttachError:
            for awaited in self._watched:
                awaited.stop_waiting()
            self.raise_if_refused()
            raise

    async def wait_for_refusals(self) -> None:
        if self._watched:
            await trio.sleep(FIRST_MARK_S)
        self.raise_if_refused()

    def raise_if_refused(self) -> None:
        for awaited in self._watched:
            if awaited.answer is not None and awaited.answer.meaning is Meaning.REFUSAL:
                raise refusal_of(awaited.step, self._session.failure_text(awaited, "was refused"))


async def _confirmed(session: CustomSession, awaited: Awaited) -> None:
    """Wait for the answer to a step that opens a session.

    Raises AttachError unless it is the expected one.
    """
    hint = ""
    if isinstance(awaited.step.expect, str):
        hint = "; `expect` must match a whole frame, and `*` in it stands for any text"
    elif awaited.step.name == "subscribe":
        hint = '; if the chat does not answer this frame, write `confirm = "probe"`'
    await _in_time(session, awaited, lambda: session.answer(awaited), "got no answer", hint)
    assert awaited.answer is not None
    awaited.connection.note_answer(body=awaited.answer.content)
    with answered_by(*session.identity_of(awaited.connection)):
        if awaited.answer.meaning is Meaning.REFUSAL:
            raise refusal_of(awaited.step, session.failure_text(awaited, "was refused"))
        if awaited.answer.meaning is Meaning.FAILURE:
            raise AttachError(session.failure_text(awaited, "got another answer"), code=REFUSED_BY_CHAT)


async def _in_time(
    session: CustomSession,
    awaited: Awaited,
    wait: Callable[[], Awaitable[IncomingPart | None]],
    silence: str,
    hint: str = "",
) -> None:
    try:
        with trio.fail_after(HELLO_S):
            await wait()
    except trio.TooSlowError:
        awaited.stop_waiting()
        if awaited.answer is not None:
            return
        text = session.failure_text(awaited, f"{silence} within {HELLO_S:g} s", hint)
        with answered_by(*session.identity_of(awaited.connection)):
            raise StepUnanswered(text, awaited.step, is_refusal(session.reply_to(awaited))) from None
    except SessionEnded as ending:
        with answered_by(*session.identity_of(awaited.connection)):
            raise _ended_error(session, awaited, ending) from ending


def _ended_error(session: CustomSession, awaited: Awaited, ending: SessionEnded) -> DriverError:
    closed = ending.__cause__
    text = session.failure_text(awaited, f"ended the connection ({ending})")
    if isinstance(closed, ConnectionClosed) and closed.rcvd:
        code, framing = closed.rcvd.code, awaited.connection.framing
        if code in framing.protocol_refusals and awaited.step.name == "connect":
            return WrongProtocol(
                f"{framing.protocol_refusals[code]}; check `preset` and `connect.subprotocol`: {text}"
            )
        if code in framing.login_refusals and not names_rate_limit(closed.rcvd.reason):
            remedy = awaited.step.remedy or "check the secret, the user and the tables `login` and `connect`"
            return Unauthorized(text, remedy)
    elif closed is None and ending.violation and awaited.step.name == "connect":
        return WrongProtocol(f"{ending}; check `preset` and `connect.path`")
    return AttachError(text, violation=ending.violation)


def _content(number: int, step: DescribedStep, values: Values) -> str:
    """Return a text that is equal for two rooms if the step with this number would do the same for both."""
    templates = [step.frame, step.url, step.body, dict(step.headers), step.expect]
    return to_json([number, fill(templates, {**values, "uuid": "", "ref": "", "traceparent": ""})])


def _is_header(source: str) -> bool:
    return source.startswith(FROM_HEADERS)


def _take(session: CustomSession, awaited: Awaited, step: DescribedStep) -> dict[str, Any]:
    """Add what a step takes from its answer to the placeholders of the connection, and return it."""
    content: Any = awaited.answer.content if awaited.answer else None
    try:
        results = taken(step.take, content, httpx.Headers())
    except NotTaken as missing:
        raise WrongProtocol(session.failure_text(awaited, str(missing))) from None
    awaited.connection.framing.values |= results
    return results
