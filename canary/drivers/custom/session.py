"""The session of one canary with a described chat.

It runs the steps that are frames, and finds the heartbeats in what arrives.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import Any
from uuid import uuid4

import trio
from websockets.exceptions import ConnectionClosed
from websockets.frames import CloseCode

from canary import wire
from canary.backoff import names_rate_limit
from canary.bounded import put_bounded
from canary.drivers import LoginExpired, Receipt, SessionEnded
from canary.drivers.calls import JUNK
from canary.drivers.custom.accounts import with_uuid
from canary.drivers.custom.awaited import Awaited, assign
from canary.drivers.custom.connections import Connection, Connections, Room
from canary.drivers.custom.description import DescribedHistory, Description
from canary.drivers.custom.event_stream import StreamClosed
from canary.drivers.custom.framings.framing import OLDEST, IncomingPart, Meaning, OutgoingFrame
from canary.drivers.custom.messages import failure_text, log, masked
from canary.drivers.custom.quoting import Heard, as_text, has_form_of_error, heard_of, text_of
from canary.drivers.custom.steps.answers import meaning_of
from canary.drivers.custom.steps.backlog import Backlog
from canary.drivers.custom.steps.complaints import (
    first_answer,
    is_complaint,
    paraphrase,
    remedy_for,
)
from canary.drivers.custom.steps.deliveries import IDS_MAX, StepDeliveries
from canary.drivers.custom.templates import Values, fill, matches
from canary.drivers.lenient_json import pick
from canary.drivers.live import LiveSession, RecentHeartbeats
from canary.drivers.net.arrival import Arrival
from canary.drivers.node_names import last_node
from canary.drivers.silence import SessionSilent
from canary.drivers.tags import WORD, recognise_text
from canary.drivers.text import clean_name, kind_and_size
from canary.drivers.websocket import (
    ASK_CHECKS,
    CHECK_EVERY_S,
    Binary,
    DatedConnection,
    MessageTooLarge,
    chat_closed_with,
)
from canary.events import UNKNOWN, Canary, HeartbeatId

MARK = "cnry0 "
"""Begins the word that identifies a message which is no heartbeat: the test of a subscription, or a probe."""

HEARD_MAX = 100
"""How many messages are kept, of which the error of a step names one."""

EARLY_MAX = 200
"""How many events are kept while a session opens, for the steps that only wait for one."""

ENDS_MAX, ENDS_WITHIN_S = 6, 60.0
"""How often a chat may ask a canary to subscribe again. A room moves when its node leaves, and again when
that returns. Further ends count as lost sessions."""


class _RateLimited(SessionEnded):
    """Raised when the chat has closed a session, and named its rate limit as the reason."""


class CustomSession(LiveSession):
    def __init__(
        self,
        connections: Sequence[Connection],
        canary: Canary,
        description: Description,
        fleet: str,
        recent: RecentHeartbeats,
        deliveries: StepDeliveries,
    ) -> None:
        ping = (
            None if description.ping.websocket else partial(self._post_own, template=description.ping.frame)
        )
        super().__init__(Connections(connections, ping), recent)
        self.connections = connections
        self.canary = canary
        self.node, self.build, self.connection = canary.node or UNKNOWN, UNKNOWN, uuid4().hex
        self._description = description
        self._fleet = fleet
        self._deliveries = deliveries
        self._backlog: Backlog | None = None
        """None while the session opens."""
        self._awaited: list[Awaited] = []
        self._early: list[tuple[Connection, Any, Arrival]] | None = []
        """The events that no step has taken as its answer. None when the session is open."""
        self._delivered_ids: dict[tuple[Connection, str | int], None] = {}
        self._numbers = count(1)
        self._checks = 0
        self._pinged_at = trio.current_time()
        self.on_event: Callable[[Any, float], None] | None = None
        """Gets each message of the application that is no answer, with the time of its arrival."""
        self.has_login_expired: Callable[[CustomSession, SessionEnded], Awaitable[bool]] | None = None
        """Asked once when the open session has ended."""
        self.logins: Sequence[Values] = ()
        """Those with which it was opened, if they can expire."""
        self._is_expired = False
        self._asking = trio.Lock()

    def expire(self, reason: str) -> None:
        """End the session with LoginExpired, so that its owner opens one with a new login."""
        if self.is_open:
            self._end_with(LoginExpired(reason))

    async def pass_receipts(self, take: Callable[[Receipt], None]) -> None:
        try:
            await super().pass_receipts(take)
        except SessionEnded as ending:
            await self._raise_if_expired(ending)
            raise

    async def _raise_if_expired(self, ending: SessionEnded) -> None:
        if isinstance(ending, LoginExpired | _RateLimited):
            return
        async with self._asking:  # the reader and a send may both meet the end
            if self.has_login_expired is not None:
                self._is_expired = await self.has_login_expired(self, ending)
                self.has_login_expired = None
        if self._is_expired:
            raise LoginExpired(f"the login has expired: {ending}") from ending

    def start(self) -> None:
        """Process what has arrived, and all later messages.

        Await the answers of the greeting before, because they may be there.
        """
        self._start()

    def finish_opening(self) -> None:
        """Record that the subscriptions are confirmed. Heartbeats that are sent from now on count."""
        self._early = None
        self._patience_s = self._description.ping.timeout_s or self.connections[0].framing.patience_s
        self._backlog = Backlog(self._deliveries.known, trio.current_time())

    @property
    def awaits_answer(self) -> bool:
        return bool(self._awaited)

    def _ended(self, error: ConnectionClosed) -> SessionEnded:
        if isinstance(error, StreamClosed):
            text = masked(error.text, self.connections[0].framing.values, self._description.private)
            ending = SessionEnded(text, violation=error.violation)
            ending.is_orderly = error.is_orderly
            return ending
        ending = super()._ended(error)
        if isinstance(ending, MessageTooLarge):
            return ending
        # Libraries close with these codes by default, so they do not mean that clients must stay away.
        ending.is_orderly |= chat_closed_with(error, CloseCode.NORMAL_CLOSURE, CloseCode.NO_STATUS_RCVD)
        if error.rcvd is not None and names_rate_limit(str(ending)):
            return _RateLimited(f"{ending}{remedy_for(str(ending), 'send')}")
        if error.rcvd is None or error.rcvd.code != CloseCode.MESSAGE_TOO_BIG:
            return ending
        remedy = "write the chat's limit on the length of a text as `text_max`"
        return SessionEnded(f"{ending}; {remedy}", violation=ending.violation)

    @property
    def can_send(self) -> bool:
        """Whether a frame that this session sends is also delivered to it."""
        return self.canary.member and (self._description.echo or not self.connections[-1].receives)

    def connection_to(self, room: Room) -> Connection | None:
        """Return the connection that sends to a room, or None if the session is not subscribed to it."""
        for connection in reversed(self.connections):  # those that only send come last
            if room in connection.rooms:
                return connection
        return None

    def identity(self, values: Values, node: str = "", build: str = "") -> tuple[str, str]:
        """Return the node and the build: what the steps have taken, else these, else the configured node."""
        node = last_node(str(values.get("node", ""))) or node
        build = clean_name(str(values.get("build", ""))) or build
        return node or self.canary.node or UNKNOWN, build or UNKNOWN

    def identity_of(self, connection: Connection, values: Values | None = None) -> tuple[str, str]:
        """Return the node and the build of a connection. `values` are those of a step on it."""
        return self.identity(values or connection.framing.values, connection.node, connection.build)

    async def greeting(self) -> None:
        """Wait for a frame on each connection that expects a name in one. Raises SessionEnded."""
        await self._wait(lambda: not any(one.awaits_greeting for one in self.connections) or None)

    def sending_node(self, room: Room) -> str:
        """Return the node of the connection that sends to a room."""
        connection = self.connection_to(room)
        return UNKNOWN if connection is None else self.identity_of(connection)[0]

    def name_node(self) -> None:
        """Set `node` and `build`. Each is unknown if the connections of the rooms differ in it."""
        identities = [self.identity_of(one) for one in self.connections if one.receives]
        self.node, self.build = (
            names[0] if len(set(names)) == 1 else UNKNOWN for names in zip(*identities, strict=True)
        )

    # --- requests -------------------------------------------------------------------------------------------

    def next_number(self) -> int:
        return next(self._numbers)

    def post(self, connection: Connection, request: OutgoingFrame) -> None:
        if request.frame is not None:
            log(self.canary.name, ">", request.frame, connection.framing.values, self._description.private)
            connection.transport.post(request.frame)

    @contextmanager
    def awaiting(self, awaited: Awaited) -> Iterator[Awaited]:
        """Look for an answer during a `with` block."""
        self._awaited.append(awaited)
        if awaited.connection.transcript is not None:
            awaited.connection.transcript.values = awaited.values
        try:
            if awaited.step.frame is None and awaited.step.is_answered_by_event:
                self._answer_with_early_event(awaited)
            yield awaited
        finally:
            self._awaited.remove(awaited)

    def _answer_with_early_event(self, awaited: Awaited) -> None:
        for connection, event, arrival in self._early or ():
            if awaited.answer is None and connection is awaited.connection:
                self._answers([awaited], event, arrival)

    async def answer(self, awaited: Awaited, is_patient: bool = True) -> IncomingPart:
        """Wait for an answer, a refusal or a failure. Raises SessionEnded.

        Unless `is_patient`, an untied refusal ends the wait too. Then, and at its time limit, the caller
        must call `awaited.stop_waiting`.
        """
        try:
            return await self._wait(lambda: awaited.answer if is_patient else awaited.likely_answer)
        except SessionEnded as ending:
            awaited.stop_waiting()
            if awaited.answer is not None and not isinstance(ending, LoginExpired):
                return awaited.answer
            await self._raise_if_expired(ending)
            raise

    def complaint(self) -> Heard | None:
        """Return a message that reads like an error and follows a frame whose answer was not awaited."""
        first = first_answer([one for connection in self.connections for one in connection.heard or ()])
        return first if first and (first.is_error or is_complaint(first.text)) else None

    def _in_place_of_answer(self, awaited: Awaited) -> Heard:
        earlier = [complaint] if (complaint := self.complaint()) else []
        return first_answer(earlier + (awaited.heard or awaited.connection.heard or [])) or Heard("", "")

    def reply_to(self, awaited: Awaited) -> str:
        """Return the answer to a step, or what the chat has sent in its place. Never show this text."""
        if awaited.answer is not None:
            return as_text(awaited.answer.content)
        return self._in_place_of_answer(awaited).text

    def failure_text(self, awaited: Awaited, problem: str, hint: str = "") -> str:
        """Return the message about a failed step. `hint` is as in `messages.failure_text`."""
        step, answer = awaited.step, awaited.answer
        if answer is None:
            heard = self._in_place_of_answer(awaited)
            problem += "; the chat sent" if heard.shown else ""
        else:
            is_error = answer.meaning is Meaning.REFUSAL or has_form_of_error(answer.content)
            is_error |= meaning_of(answer.content, awaited.values) is not Meaning.ANSWER
            is_tied = bool(answer.key) or awaited.is_tied(answer.content)
            heard = heard_of(answer.content, is_error, is_tied, step)
        shown, remedy = heard.shown, ""
        if not heard.is_tied and (heard.is_error or is_complaint(heard.text)):
            shown += f", which reads like {paraphrase(heard)} (`canary check --frames` shows it)"
            remedy, hint = remedy_for(heard.text, step.name), ""
        text = failure_text(step, problem, shown, awaited.values, self._description.private, hint=hint)
        return text if remedy in text else text + remedy

    # --- receiving ------------------------------------------------------------------------------------------

    def _handle(self, message: tuple[Connection, bytes], arrival: Arrival) -> None:
        connection, data = message
        framing = connection.framing
        connection.silent_checks = 0
        log(self.canary.name, "<", data, framing.values, self._description.private)
        needs_content = self.on_event is not None or connection.transcript is not None
        if not needs_content and (seen := self._recent.find(data)) is not None:
            self._deliver(connection, seen, arrival)
            return
        parts = self._parts(connection, data)
        heartbeats = [seen for part in parts for seen in self._handle_part(connection, part, arrival)]
        must_decode_each = framing.spans_messages or self._description.server_span or self._description.unique
        if len(parts) == len(heartbeats) == 1 and not must_decode_each:
            self._recent.remember(data, heartbeats[0])

    def _parts(self, connection: Connection, data: bytes) -> list[IncomingPart]:
        try:
            return list(connection.framing.read(data))
        except JUNK:
            framing = connection.framing
            shown = f"a frame that is not valid for the preset `{framing.name}`: {kind_and_size(data)}"
            if isinstance(data, Binary):
                shown += " (it is binary, as with MessagePack, which canary does not support)"
            is_greeting = any(one.step.name == "connect" and one.answer is None for one in self._awaited)
            if is_greeting or not framing.skips_invalid:
                raise SessionEnded(f"step `receive` got {shown}", violation=True) from None
            for kept in self._listeners(connection):
                kept.append(Heard("", shown))
            return []

    def _handle_part(
        self, connection: Connection, part: IncomingPart, arrival: Arrival
    ) -> list[wire.Recognised]:
        if connection.transcript is not None:
            connection.transcript.add(part)
        match part.meaning:
            case Meaning.EVENT:
                return self._handle_event(connection, part.content, arrival)
            case Meaning.PING:
                self.post(connection, OutgoingFrame(part.content))
            case Meaning.END:
                raise SessionEnded(masked(part.content, connection.framing.values, self._description.private))
            case _:
                for awaited in self._awaited:
                    is_open = awaited.connection is connection and awaited.answer is None
                    if is_open and part.key and part.key in (awaited.key, OLDEST):
                        self._answer(awaited, awaited.judged(part), arrival)
                        break
                else:
                    if part.meaning is not Meaning.ANSWER:
                        self._hear(connection, part.content, is_error=True)
        return []

    def _listeners(self, connection: Connection) -> list[list[Heard]]:
        """Return the lists that keep the next message for the errors of the steps that it may answer."""
        lists = [connection.heard, *(one.heard for one in self._awaited if one.connection is connection)]
        return [kept for kept in lists if kept is not None and len(kept) < HEARD_MAX]

    def _hear(self, connection: Connection, content: Any, is_error: bool = False) -> None:
        """Keep a frame that no step has taken. `is_error`: the framing has it as an error of the server."""
        if listeners := self._listeners(connection):
            text = as_text(content)
            if (WORD not in text and MARK not in text) or meaning_of(content, {}) is not Meaning.ANSWER:
                is_tied = is_error
                is_error = is_error or has_form_of_error(content)
                is_tied |= is_error and any(one.is_tied(content) for one in self._requests(connection))
                heard = heard_of(content, is_error, is_tied)
                for kept in listeners:
                    kept.append(heard)

    def _handle_event(self, connection: Connection, event: Any, arrival: Arrival) -> list[wire.Recognised]:
        description, ping = self._description, self._description.ping
        # A message may name the node that has accepted it.
        if self._early is not None and not any(word in text_of(event) for word in (WORD, MARK)):
            connection.note_greeting(event)
            self._news.unpark_all()
        if self._awaited and self._answers(self._requests(connection), event, arrival):
            return []
        if self._early is not None and len(self._early) < EARLY_MAX:
            self._early.append((connection, event, arrival))
        if ping.expired is not None and matches(ping.expired, event):
            raise LoginExpired("the chat reports that the login has expired")
        if any(matches(pattern, event, connection.framing.values) for pattern in description.ends):
            raise self._unsubscribed(connection, arrival.at)
        if ping.answer_to is not None and matches(ping.answer_to, event):
            self._post_own(connection, ping.answer_with)
        elif self._awaited or connection.heard is not None:
            self._hear(connection, event)
        if description.send.is_answered_by_event and matches(description.send.expect, event):
            return []  # an answer that came too late, and that may repeat the text
        if description.history is not None and _is_page(description.history, event):
            return []  # too late as well
        if self.on_event is not None and connection.receives:
            self.on_event(event, arrival.at)
        if not description.is_delivery(event) or self._is_update(connection, event):
            return []
        if description.receive_id:
            self._handle_id(connection, event, arrival)
            return []
        heartbeats = recognise_text(event, self._fleet, description.verbatim)
        if not heartbeats and connection.receives:
            for awaited in self._awaited:
                if awaited.echo.startswith(MARK) and awaited.echo in text_of(event):
                    self._answer(awaited, IncomingPart(Meaning.ANSWER, event), arrival)
        return self._handle_heartbeats(connection, heartbeats, event, arrival)

    def _unsubscribed(self, connection: Connection, at: float) -> SessionEnded:
        """Close a connection whose subscription has ended, and return the error that ends the session."""
        # An idle session would stay open. Its later end makes Tinode drop the user's next subscription.
        if isinstance(connection.transport, DatedConnection):
            connection.transport.post_close()
        earlier = self._deliveries.unsubscribed_at.setdefault(self.canary.name, deque(maxlen=ENDS_MAX))
        is_frequent = len(earlier) == ENDS_MAX and at < earlier[0] + ENDS_WITHIN_S
        earlier.append(at)
        # The chat's own client keeps its connection. So the time of canary's new login is void.
        return (SessionEnded if is_frequent else LoginExpired)("the chat has ended the subscription")

    def _is_update(self, connection: Connection, event: Any) -> bool:
        """Return whether the connection has delivered the id at `receive.unique` before, and record it."""
        message_id = pick(event, self._description.unique) if self._description.unique else None
        if not isinstance(message_id, str | int):
            return False
        is_known = (connection, message_id) in self._delivered_ids
        put_bounded(self._delivered_ids, (connection, message_id), None, IDS_MAX)
        return is_known

    def _handle_heartbeats(
        self, connection: Connection, heartbeats: list[wire.Recognised], event: Any, arrival: Arrival
    ) -> list[wire.Recognised]:
        """Deliver the heartbeats of an event. Return them if they count for every session that gets it."""
        others = self._deliveries.forms.add(heartbeats, event)
        for seen in heartbeats:
            if seen.id in others and self._backlog is not None and self._backlog.has_passed(seen.id):
                continue  # a user has quoted it
            self._deliveries.patience.add_delivered(seen.id, arrival.at)
            if not seen.intact and seen.id not in others:
                self._deliveries.changes.add_changed(seen.id, event)
            self._deliver(connection, seen, arrival, event)
        return [] if others else heartbeats

    def _handle_id(self, connection: Connection, event: Any, arrival: Arrival) -> None:
        message_id = pick(event, self._description.receive_id)
        if connection.receives and isinstance(message_id, str | int):
            kept = event if self._description.server_span else None
            self._deliveries.ids.add_arrived(
                str(message_id), arrival.at, partial(self._deliver_id, arrival, kept)
            )

    def _deliver_id(self, arrival: Arrival, event: Any, heartbeat: HeartbeatId) -> None:
        self._add_with_span(Receipt(heartbeat, arrival.at, arrival.stamp, intact=True), event)

    def _add_with_span(self, receipt: Receipt, event: Any) -> None:
        if (span := self._description.server_span) is not None:
            receipt.fan_out_span_id, receipt.fan_out_wall = span.read(event, receipt.heartbeat)
        self._add(receipt)

    def _requests(self, connection: Connection) -> list[Awaited]:
        """Return the requests that an event on this connection may answer, the oldest first."""
        return [
            one
            for one in self._awaited
            if one.connection is connection and one.answer is None and not one.step.method
        ]

    def _answers(self, requests: Sequence[Awaited], event: Any, arrival: Arrival) -> bool:
        """Pass an event to the request that it answers. Return False if it may be a delivery."""
        if (assigned := assign(event, requests)) is None:
            if any(one.may_be_refused for one in requests):
                self._news.unpark_all()
            return any(one.is_returned_by(event) for one in requests)
        awaited, meaning = assigned
        self._answer(awaited, IncomingPart(meaning, event), arrival)
        return True

    def _deliver(
        self, connection: Connection, seen: wire.Recognised, arrival: Arrival, event: Any = None
    ) -> None:
        if self._backlog is not None:
            connection.heard = None
        if connection.receives:
            for awaited in self._awaited:
                if awaited.echo == seen.id:
                    self._answer(awaited, IncomingPart(Meaning.ANSWER, None), arrival)
            self._add_with_span(
                Receipt(seen.id, arrival.at, arrival.stamp, seen.intact, body=seen.body), event
            )

    def _add(self, receipt: Receipt) -> None:
        # An outsider has joined no room, so an old message is a leak too.
        if not self.canary.member or (self._backlog is not None and not self._backlog.takes(receipt)):
            super()._add(receipt)

    def _answer(self, awaited: Awaited, answer: IncomingPart, arrival: Arrival) -> None:
        if awaited.answer is None:
            awaited.answer, awaited.at = answer, arrival.at
            for connection in self.connections if awaited.echo else [awaited.connection]:
                connection.heard = None
            self._news.unpark_all()

    # --- signs of life --------------------------------------------------------------------------------------

    def _check(self) -> None:
        self._checks += 1
        ping, now = self._description.ping, trio.current_time()
        every_s = self.connections[0].framing.client_ping_s if ping.frame is None else ping.every_s
        is_client_due = now + CHECK_EVERY_S > self._pinged_at + every_s
        if is_client_due:
            self._pinged_at = now
        for connection in self.connections:
            if is_client_due and ping.frame is not None:
                self._post_own(connection, ping.frame)
            elif is_client_due if self._is_quiet else self._checks % ASK_CHECKS == 0:
                self.post(connection, OutgoingFrame(connection.framing.ping()))
        if not self._is_quiet:  # a chat may be silent towards a client that is silent too
            _count_silent_check(self.connections)

    def _post_own(self, connection: Connection, template: Any) -> None:
        self.post(
            connection, connection.framing.send(fill(template, with_uuid({})), "", 0, wants_answer=False)
        )


def _count_silent_check(connections: Sequence[Connection]) -> None:
    # Checks are counted and not seconds, so that a stall of this program is not taken for the chat's silence.
    limit_s = connections[0].framing.silence_max_s
    silent_s = max(connection.silent_checks for connection in connections) * CHECK_EVERY_S
    for connection in connections:
        connection.silent_checks += 1
    if silent_s >= limit_s:
        raise SessionSilent(f"the chat sent no message for {limit_s:g} s", silent_s)


def _is_page(history: DescribedHistory, event: Any) -> bool:
    is_answer = history.step.is_answered_by_event and matches(history.step.expect, event)
    return is_answer and history.each is None and isinstance(pick(event, history.list), list | dict)
