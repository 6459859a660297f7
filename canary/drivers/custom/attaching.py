"""Opens a session with a described chat: the websockets, their greeting, the application's hello, and the subscriptions."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote, urlencode, urlsplit
from uuid import uuid4

import httpx
import trio
from websockets.exceptions import ConnectionClosed

from canary.drivers import AttachError, DriverError, SessionEnded, Unauthorized, Unreachable, WrongProtocol
from canary.drivers.custom.accounts import CHAT, Accounts, NotTaken, refusal_of, taken, with_uuid
from canary.drivers.custom.connections import Connection, Room
from canary.drivers.custom.description import DescribedStep, Description
from canary.drivers.custom.framings.framing import IncomingPart, Meaning, OutgoingFrame
from canary.drivers.custom.messages import failure_text, log
from canary.drivers.custom.session import MARK, Awaited, CustomSession
from canary.drivers.custom.templates import Values, fill, fill_text, fill_url
from canary.drivers.live import RecentHeartbeats
from canary.drivers.network import Network
from canary.drivers.websocket import HELLO_S, open_websocket
from canary.events import Canary

FIRST_MARK_S = 0.1
"""How long the first mark may take to return. Each further mark gets twice as long."""

OUTSIDE = "canary-outside"
"""The room of an outsider, if a connection cannot be opened without one."""

PostText = Callable[[CustomSession, Room, str], Awaitable[None]]
"""Sends a text to a room with the step `send`, without waiting for its acknowledgement."""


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

    @asynccontextmanager
    async def open(self, canary: Canary, values: Values) -> AsyncIterator[CustomSession]:
        """Yield a session whose subscriptions are confirmed. `values` are those of the login. Raises AttachError and OwnFault."""
        async with AsyncExitStack() as stack:
            connections = [
                await self._connect(stack, canary, values, rooms, receives)
                for receives in self._roles(canary)
                for rooms in self._rooms_by_connection(canary)
            ]
            session = CustomSession(connections, canary, self.description, self.fleet, self.recent)
            await self._greet(session)
            for connection in connections:
                for step in self.description.connect.hello:
                    await self._run(session, connection, step, "", step.expect is not None)
                for room in connection.rooms:
                    await self._subscribe(session, connection, room)
            if self.description.confirm == "probe" and canary.member:
                for room in self.rooms:
                    await self._probe(session, room)
            session.node, session.build = session.identity(connections[0].framing.values)
            yield session

    def _roles(self, canary: Canary) -> list[bool]:
        # Whether each set of connections receives. Without an echo, a second set sends, so that the first gets every message.
        description = self.description
        sends_frames = (canary.sends or description.confirm == "probe") and not description.send.method
        return [True, False] if canary.member and sends_frames and not description.echo else [True]

    def _rooms_by_connection(self, canary: Canary) -> list[Sequence[Room]]:
        if not canary.member:
            return [()]
        return [[room] for room in self.rooms] if self.description.connect.is_for_one_room else [self.rooms]

    async def _connect(
        self, stack: AsyncExitStack, canary: Canary, login: Values, rooms: Sequence[Room], receives: bool
    ) -> Connection:
        connect, private = self.description.connect, self.description.private
        values = {**with_uuid(login), "room": rooms[0] if rooms else OUTSIDE}
        query = urlencode(
            {name: fill_text(value, values) for name, value in connect.query.items()}, quote_via=quote
        )
        path = fill_url(connect.path, values)
        if query:
            path += ("&" if "?" in path else "?") + query
        headers = self.accounts.cookies(canary, path)
        headers |= {name: fill_text(template, values) for name, template in connect.headers.items()}
        if "origin" not in map(str.lower, headers):
            address = urlsplit(canary.url)
            headers["Origin"] = connect.origin or f"{address.scheme}://{address.netloc}"
        step = DescribedStep("connect", method="GET", url=connect.path)

        def refusal(status: int, body: bytes) -> AttachError:
            text = failure_text(step, "was refused", [b"HTTP %d %s" % (status, body)], values, private)
            return _handshake_error(status, text)

        log(canary.name, ">", f"GET {canary.url}{path}", values, private)
        offered = [connect.subprotocol] if connect.subprotocol else []
        websocket = await stack.enter_async_context(
            open_websocket(self.network, canary.url, path, CHAT, refusal, offered, headers)
        )
        answered = httpx.Headers(
            list(websocket.response.headers.raw_items()) if websocket.response else [], "utf-8"
        )
        from_headers = {name: source for name, source in connect.take.items() if _is_header(source)}
        try:
            values |= taken(from_headers, None, answered)
        except NotTaken as missing:
            raise WrongProtocol(failure_text(step, str(missing), ["HTTP 101"], values, private)) from None
        return Connection(websocket, self.description.framing(values), rooms, receives)

    async def _greet(self, session: CustomSession) -> None:
        connect = self.description.connect
        step = DescribedStep("connect", frame=connect.auth)
        from_frames = {name: source for name, source in connect.take.items() if not _is_header(source)}
        exchanges: list[tuple[OutgoingFrame, Awaited]] = []
        for connection in session.connections:
            values = connection.framing.values
            for request in connection.framing.greeting(fill(connect.auth, values)):
                exchanges.append((request, Awaited(connection, step, values, request.key)))
        # The application may greet first, and its frame may have arrived with the handshake.
        if connect.hello and connect.hello[0].frame is None:
            for connection in session.connections:
                exchanges.append(
                    (OutgoingFrame(None), Awaited(connection, connect.hello[0], connection.framing.values))
                )
        with ExitStack() as stack:
            for _, awaited in exchanges:
                stack.enter_context(session.awaiting(awaited))
            session.start()
            last: dict[Connection, Awaited] = {}
            for request, awaited in exchanges:
                session.post(awaited.connection, request)
                await _confirmed(session, awaited)
                if awaited.step is step:
                    last[awaited.connection] = awaited
                else:
                    _take(session, awaited, awaited.step)
            for awaited in last.values():
                _take(session, awaited, replace(step, take=from_frames))

    async def _subscribe(self, session: CustomSession, connection: Connection, room: Room) -> None:
        steps, values = self.description.subscribe, connection.framing.values
        for step in steps:
            if step.method:
                values |= await self.accounts.attach(
                    session.canary, step, {**values, "room": room, "ref": uuid4().hex}
                )
            else:
                waits = self.description.confirm == "reply" if step is steps[-1] else step.expect is not None
                await self._run(session, connection, step, room, waits)

    async def _run(
        self, session: CustomSession, connection: Connection, step: DescribedStep, room: Room, waits: bool
    ) -> None:
        framing, number = connection.framing, session.next_number()
        values = {**with_uuid(framing.values), "ref": str(number)} | ({"room": room} if room != "" else {})
        if step.frame is not None:
            wrap = framing.subscribe if room != "" else framing.send
            request = wrap(fill(step.frame, values), str(room), number, waits)
        elif step is self.description.connect.hello[0]:
            return  # `_greet` has waited for it
        else:
            request = OutgoingFrame(None)
        with session.awaiting(Awaited(connection, step, values, request.key)) as awaited:
            session.post(connection, request)
            if waits:
                await _confirmed(session, awaited)
                _take(session, awaited, step)

    async def _probe(self, session: CustomSession, room: Room) -> None:
        """Send marks to a room until one of them arrives, which proves the subscription."""
        mark = f"{MARK}{uuid4().hex}"
        connection = next(candidate for candidate in session.connections if room in candidate.rooms)
        step = replace(self.description.subscribe[-1], expect=None, refused=None, is_answered_by_event=False)
        values = {**connection.framing.values, "room": room}

        async def send_marks() -> None:
            wait_s = FIRST_MARK_S
            while True:
                await self.post_text(session, room, mark)
                with trio.move_on_after(wait_s):
                    await session.answer(awaited)
                    return
                wait_s *= 2

        silence = "was not confirmed: no message that `send` sent came back"
        hint = ""
        if self.description.echo:
            hint = "; if the chat skips the sender, write `echo = false` in `send`"
        with session.awaiting(Awaited(connection, step, values, echo=mark)) as awaited:
            await _in_time(session, awaited, send_marks, silence, hint)


async def _confirmed(session: CustomSession, awaited: Awaited) -> None:
    """Wait for the answer to a step that opens a session. Raises AttachError unless it is the expected one."""
    hint = ""
    if awaited.step.name == "subscribe":
        hint = '; if the chat does not answer this frame, write `confirm = "probe"`'
    await _in_time(session, awaited, lambda: session.answer(awaited), "got no answer", hint)
    assert awaited.answer is not None
    if awaited.answer.meaning is Meaning.REFUSAL:
        raise refusal_of(awaited.step, session.failure_text(awaited, "was refused"))
    if awaited.answer.meaning is Meaning.FAILURE:
        raise AttachError(session.failure_text(awaited, "got another answer"))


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
        text = session.failure_text(awaited, f"{silence} within {HELLO_S:g} s")
        raise AttachError(text + hint, violation=True) from None
    except SessionEnded as ending:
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
        if code in framing.login_refusals:
            return Unauthorized(text, "check the secret, the user and the tables `login` and `connect`")
    elif closed is None and ending.violation and awaited.step.name == "connect":
        return WrongProtocol(f"{ending}; check `preset` and `connect.path`")
    return AttachError(text, violation=ending.violation)


def _is_header(source: str) -> bool:
    return source.startswith(("header:", "cookie:"))


def _take(session: CustomSession, awaited: Awaited, step: DescribedStep) -> None:
    content: Any = awaited.answer.content if awaited.answer else None
    try:
        awaited.connection.framing.values |= taken(step.take, content, httpx.Headers())
    except NotTaken as missing:
        raise WrongProtocol(session.failure_text(awaited, str(missing))) from None


def _handshake_error(status: int, text: str) -> AttachError:
    if status in (401, 403):
        return Unauthorized(text, "check the secret, the user, `connect.origin` and the table `login`")
    if status >= 500 or status in (408, 429):
        return Unreachable(text)
    # Action Cable answers 404 to an origin that it does not allow.
    return WrongProtocol(f"{text}; check `preset`, `connect.path` and `connect.origin`")
