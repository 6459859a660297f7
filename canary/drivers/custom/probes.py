"""Probes the functions of a described chat: those that follow from its steps, and those in `events`.

A message of a probe is only text, which ends with a mark. Any other event is recognised by its pattern
`arrives`, filled with the placeholders of the step that causes it.
"""

import re
from collections import ChainMap
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from hashlib import blake2b
from typing import Any

import msgspec
import trio

from canary.bounded import put_bounded
from canary.capabilities import Support
from canary.config import Shard
from canary.drivers import (
    Accepted,
    LoginExpired,
    LoginHeld,
    LookFailed,
    SendRefused,
    SendUnanswered,
)
from canary.drivers.custom.assistant import Assistant, caveat_of
from canary.drivers.custom.clients import Clients
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import DescribedStep, Description
from canary.drivers.custom.framings.framing import to_json
from canary.drivers.custom.login_probe import LoginProbe, login_gap
from canary.drivers.custom.quoting import text_of
from canary.drivers.custom.reading.events import EVENTS
from canary.drivers.custom.session import MARK, CustomSession
from canary.drivers.custom.steps.sending import Submission
from canary.drivers.custom.templates import Values, matches, placeholders
from canary.drivers.exchanges import looking, sending
from canary.drivers.network import through_first
from canary.drivers.probes import (
    Action,
    Appear,
    Ask,
    Delete,
    Disappear,
    Edit,
    EndConversation,
    HookAnswer,
    HookRequest,
    LogIn,
    MarkRead,
    Notice,
    OnMessage,
    Performed,
    Post,
    React,
    ReadHistory,
    Reply,
    Signal,
    StartTyping,
    StopTyping,
)
from canary.drivers.signals import Signals
from canary.drivers.text import clean_name
from canary.events import UNKNOWN, Canary
from canary.functions import FUNCTIONS

CAUSES: Mapping[type[Action], tuple[str, Notice]] = {
    Edit: ("edit", Notice.EDITED),
    Delete: ("delete", Notice.DELETED),
    React: ("reaction", Notice.REACTED),
    Reply: ("thread", Notice.MESSAGE),
    MarkRead: ("read_marker", Notice.READ),
    StartTyping: ("typing", Notice.TYPING),
    Appear: ("presence", Notice.PRESENT),
}
"""The table of `events` that describes each action, and what the other members get."""

STOPS: Mapping[type[Action], str] = {StopTyping: "typing", Disappear: "presence"}
"""The table of `events` whose step `stop` describes each action."""

ACTIONS = frozenset({Post, LogIn, ReadHistory, Ask, EndConversation, *CAUSES, *STOPS})
NOTICES = frozenset({Notice.MESSAGE, *(notice for _, notice in CAUSES.values())})

DESCRIBABLE = ("login", "connect", "history", "idle_session", "reply", *EVENTS)
"""The functions that the driver can probe, if the description has their steps."""

QUIET_ADVICE = (
    "Canary now keeps them open with pings, which a browser cannot send. To be alerted, write "
    "`connect.quiet = true`. If your clients send pings of their own, write `connect.quiet = false`."
)

MARKED = re.compile(rf"{MARK}[0-9a-f]{{16}}\b")

POSTS_MAX = 2000
"""So many messages of probes are recognised, the newest ones."""

EXPECTED_S = 180.0
"""An event is recognised for this long after its last action.

Each one that is expected costs time with every event of the room.
"""


def functions_of(description: Description) -> dict[str, Support]:
    """Return the functions that can be probed with a description."""
    gaps = gaps_of(description)
    supports = {name: Support(is_described=name in description.events) for name in DESCRIBABLE}
    supports["login"] = Support(
        period_min_s=description.login_period_s, is_default=not login_gap(description)
    )
    supports["reply"] = Support(caveat=caveat_of(description))
    quiet = description.connect.quiet
    supports["idle_session"] = Support(
        keeps_quiet=quiet is not False, quiet_advice="" if quiet else QUIET_ADVICE
    )
    return {name: support for name, support in supports.items() if name not in gaps}


def gaps_of(description: Description | None) -> dict[str, str]:
    """Return why each other function cannot be probed.

    Without a description, return the functions that none can have.
    """
    gaps = {name: "a description cannot express it" for name in FUNCTIONS if name not in DESCRIBABLE}
    if description is None:
        return gaps
    for name in EVENTS:
        if name not in description.events:
            gaps[name] = f"the description has no table `events.{name}`"
    if not description.login:
        gaps["login"] = "the description has no requests in `login`"
    if description.history is None:
        gaps["history"] = "the description has no table `history`"
    if description.reply is None:
        gaps["reply"] = "the description has no table `reply`"
    if description.rooms:
        gaps["idle_session"] = "no session is idle in the existing `rooms`, which carry the heartbeats"
    elif description.login_names_room:
        gaps["idle_session"] = "no session is idle in the one room, which carries the heartbeats"
    if description.of_recipient or description.receive_id:
        needs_room = "its probe needs a room whose deliveries have the text"
        gaps |= {name: needs_room for name in DESCRIBABLE if name != "login"}
    return gaps


@dataclass(frozen=True, slots=True)
class _Expected:
    """An event that an action causes."""

    notice: Notice
    key: str
    pattern: Any
    values: Values
    until: float


class CustomProbes:
    """The base class of `CustomDriver`, which implements `ProbeDriver`."""

    def __init__(self, shard: Shard, description: Description, clients: Clients) -> None:
        self._description = description
        self._login_probe = LoginProbe(shard, description, clients)
        self._clients: Clients = clients
        self._assistant = Assistant(description, clients)
        self._posts: dict[str, str] = {}
        """The id of each message by its mark, the oldest first."""
        self._posts_by_ref: dict[str, str] = {}
        self._edited_posts: dict[str, str] = {}
        """The id of each message by the mark with which an edit has replaced its own."""
        self._expected: dict[Room, dict[str, _Expected]] = {}
        """For each room, the events of recent actions, by all that distinguishes them."""

    async def prepare_probes(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        await through_first(users, lambda door: self._clients.register(users, door.url))

    @asynccontextmanager
    async def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AsyncIterator[CustomProbeSession]:
        rooms = list(dict.fromkeys(self._room_of(channel) for channel in channels))
        async with self._clients.attach(msgspec.structs.replace(user, sends=True), rooms) as session:
            yield CustomProbeSession(session, partial(self._signals, user, rooms))

    async def perform(self, user: Canary, action: Action) -> Performed:
        match action:
            case Post():
                posted = await self._post(user, action)
                put_bounded(self._posts_by_ref, posted.ref, action.id, POSTS_MAX)
                return posted
            case Edit() if action.target in self._posts_by_ref:
                put_bounded(self._edited_posts, _mark(action), self._posts_by_ref[action.target], POSTS_MAX)
            case Ask():
                return await self._assistant.ask(user, self._room_of(action.channel), action.id)
            case EndConversation():
                await self._assistant.remove(action.question)
                return _answered_now(user)
            case LogIn():
                return await self._log_in(user)
            case ReadHistory():
                return await self._read_history(user, action)
            case StopTyping() | Disappear():
                stop = self._description.events[STOPS[type(action)]].stop
                return _answered_now(user) if stop is None else await self._run(user, action, stop)
        return await self._cause(user, action)

    def read_hook(self, request: HookRequest) -> HookAnswer | None:
        return None

    async def sweep(self, users: Sequence[Canary], channels: Sequence[str], before_wall: float) -> None:
        """Remove only conversations, because the mark of a probe does not show the age of its message."""
        await self._assistant.remove_leftovers()

    def _room_of(self, channel: str) -> Room:
        return (
            self._clients.rooms[0]
            if self._description.login_names_room
            else self._description.room_of(channel)
        )

    async def _post(self, user: Canary, action: Post) -> Performed:
        description = self._description
        mark = _mark(action)
        put_bounded(self._posts, mark, action.id, POSTS_MAX)
        room = self._room_of(action.channel)
        accepted, values = await self._clients.send_text(user, room, _own_values(action)["text"], mark)
        # Later steps refer to the message by the chat's id of it, or else by the id that the client has
        # chosen.
        sources = [step.take["target"] for step in description.send_steps if "target" in step.take]
        if not sources:
            return _performed(accepted, action, to_json(values["uuid"]))
        if "target" not in values:
            raise SendUnanswered(
                f"step `send` got an answer without `{sources[-1]}`, which `take.target` needs"
            )
        return _performed(accepted, action, to_json(values["target"]))

    async def _cause(self, user: Canary, action: Action) -> Performed:
        """Run the step of an event in `events`, and from then on recognise it in the action's room."""
        name, notice = CAUSES[type(action)]
        event = self._description.events[name]
        room = self._room_of(action.channel)
        expected = self._expected.setdefault(room, {})

        now, key = trio.current_time(), action.id
        for old in [mark for mark, one in expected.items() if one.until < now]:
            del expected[old]

        def expect(values: Values) -> None:
            nonlocal key
            mark = repr([name, user.name, *map(values.get, placeholders(event.arrives))])
            key = expected[mark].key if mark in expected else action.id
            expected[mark] = _Expected(notice, key, event.arrives, values, now + EXPECTED_S)

        if event.step.frame is None and not event.step.method:  # connecting causes it, before the step runs
            expect({**await self._login_of(user), "room": room})
        performed = await self._run(user, action, event.step, expect)
        return replace(performed, key=key)

    async def _run(
        self,
        user: Canary,
        action: Action,
        step: DescribedStep,
        announce: Callable[[Values], None] | None = None,
    ) -> Performed:
        room = self._room_of(action.channel)
        submission = Submission(step, room, _own_values(action), step.event_ack, announce=announce)
        accepted, _ = await self._clients.submit(user, submission)
        return _performed(accepted, action)

    async def _login_of(self, user: Canary) -> Values:
        with self._clients.without_secrets(), sending():
            return await self._clients.accounts.values(user)

    async def _log_in(self, user: Canary) -> Performed:
        await self._login_probe.log_in(user)
        performed = _answered_now(user)
        await self._clients.accounts.logouts.end_unused()
        return performed

    async def _read_history(self, user: Canary, action: ReadHistory) -> Performed:
        room = self._room_of(action.channel)
        try:
            with self._clients.without_secrets(), looking(user):
                answer = await self._clients.read_history(user, room)
        except LoginHeld, LoginExpired:
            raise
        except LookFailed as error:
            raise SendRefused(str(error)) from error
        found = _posts_in(answer.messages, ChainMap(self._posts, self._edited_posts))
        return Performed(trio.current_time(), answer.node, answer.build, found=found)

    def _signals(self, user: Canary, rooms: Sequence[Room], event: Any, at: float) -> Iterator[Signal]:
        self._assistant.take_event(user, event, at)
        for room in rooms:
            for expected in self._expected.get(room, {}).values():
                if matches(expected.pattern, event, expected.values):
                    yield Signal(expected.notice, expected.key, at)
        if self._description.is_delivery(event):
            yield from (Signal(Notice.MESSAGE, key, at) for key in _posts_in(event, self._posts))


class CustomProbeSession:
    """Implements `ProbeSession` and `IdleSession`. `find` returns the signals in an event, given its time."""

    position = None

    def __init__(self, session: CustomSession, find: Callable[[Any, float], Iterator[Signal]]) -> None:
        self.node = session.node
        self.build = session.build
        self.connection = session.connection
        self._session = session
        self._find = find
        self._signals = Signals()
        session.on_event = self._handle
        session.keeps_receipts = False

    @property
    def alive_at(self) -> float:
        return self._session.alive_at

    def keep_quiet(self) -> None:
        self._session.keep_quiet()

    def ping(self) -> None:
        self._session.ping()

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        with self._signals.passed_to(take):
            await self._session.pass_receipts(lambda _: None)

    def _handle(self, event: Any, at: float) -> None:
        for signal in self._find(event, at):
            self._signals.add(signal)


def _posts_in(document: Any, by_mark: Mapping[str, str]) -> frozenset[str]:
    return frozenset(by_mark[mark] for mark in MARKED.findall(text_of(document)) if mark in by_mark)


def _mark(action: Action) -> str:
    # Only letters and digits, which no chat changes when it renders a text.
    return MARK + blake2b(action.id.encode(), digest_size=8).hexdigest()


def _own_values(action: Action) -> Values:
    """Return the placeholders of a step that come from its action."""
    values: dict[str, Any] = {"text": _mark(action)}
    if isinstance(action, Post | Edit | Reply):
        values["text"] = f"{action.text} {_mark(action)}"
    if isinstance(action, OnMessage):
        values["target"] = msgspec.json.decode(action.target)
    return values


def _performed(accepted: Accepted, action: Action, ref: str = "") -> Performed:
    return Performed(accepted.at, accepted.node, accepted.build, action.id, ref)


def _answered_now(user: Canary) -> Performed:
    return Performed(trio.current_time(), clean_name(user.node) or UNKNOWN)
