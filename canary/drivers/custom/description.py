"""Describes a chat: the steps by which a client logs in, connects, subscribes, sends and reads the history.

`reading/` makes it from the tables of a shard. `docs/reference/custom.md` explains each key.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import httpx

from canary.capabilities import Limits
from canary.config import Secret
from canary.drivers.custom.framings.framing import Framing
from canary.drivers.custom.limits import UNKNOWN_LIMITS
from canary.drivers.custom.templates import matches, placeholders
from canary.drivers.lenient_json import pick
from canary.drivers.net.tracing import server_span_id
from canary.drivers.web.cors import CrossOrigin, origin_of, unsafe_names
from canary.events import HeartbeatId

POLLING, WEBSOCKET = "polling", "websocket"

THE_SECRET = "{secret}"
"""In `values`, this gives the account's secret a further name, such as `token`."""

PUBLIC = frozenset({"node", "build"})
"""The taken values that are no secret. An answer may lack them, so they are no placeholders."""


@dataclass(frozen=True, slots=True)
class DescribedStep:
    """A frame or an HTTP request, and what its answer must contain. Strings may have placeholders."""

    name: str
    """The table of the step, for messages."""
    frame: Any = None
    method: str = ""
    """The HTTP method. Empty for a frame."""
    url: str = ""
    """A path at the node's address, or a whole URL."""
    encoding: str = ""
    """The key that gave `body`: `json`, `form` or `body`. Empty if there is none."""
    body: Any = None
    headers: Mapping[str, str] = field(default_factory=dict)
    expect: Any = None
    refused: Any = None
    take: Mapping[str, str] = field(default_factory=dict)
    """Name of a new placeholder -> a dotted path into the answer, or a source such as `header:NAME`."""
    is_answered_by_event: bool = False
    """Whether the answer is a message of the application that matches `expect`, and not one that the framing
    pairs.
    """
    is_awaited: bool = True
    """False for a frame whose answer canary does not wait for."""
    once: bool = False
    """For an early step of `send`: whether it runs only before the first message to a room or person."""
    exists: Any = None
    """For `register`: the pattern of the answer if the account exists. Any other refusal is then an error."""
    remedy: str = ""
    """What the operator must check if the step is refused. Empty: the error names the step's table."""

    @property
    def opens_session(self) -> bool:
        """False for a step that sends to other users.

        An error in place of its `expect` may follow the storing of a message.
        """
        return not self.name.startswith(("send", "events.", "reply."))

    @property
    def event_ack(self) -> str:
        """`Submission.ack` for a step of `events`. Most chats do not answer events such as typing."""
        return "reply" if self.frame is not None and self.expect is not None else ""

    @property
    def placeholders(self) -> set[str]:
        """The names of the placeholders in what the step sends."""
        return {*placeholders([self.frame, self.url, self.body, dict(self.headers)])}


@dataclass(frozen=True, slots=True)
class Connect:
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    origin: str
    """Empty: the node's own address."""
    subprotocol: str
    auth: Any
    hello: tuple[DescribedStep, ...]
    """The application's own exchanges after the greeting of the framing."""
    take: Mapping[str, str]
    options: Mapping[str, str] = field(default_factory=dict)
    """The values of `Framing.options`."""
    room_names: frozenset[str] = field(default=frozenset({"room"}), repr=False)
    """The placeholders that identify a room: `room`, and what the step `create` takes."""
    overlap: bool | None = None
    """Whether a user may have a second session beside the first. None: the driver tries it at its start."""
    transports: Sequence[str] = ()
    """Those of Socket.IO. Empty: a websocket, or polling if the server has never allowed one."""
    compression: bool | None = None
    """This and the next three keys are None if the description does not give them."""
    cors: bool | None = None
    credentials: bool | None = None
    quiet: bool | None = None
    page_origin: str = ""
    """The origin of the chat's web page. Empty unless the description gives a fixed one."""
    cross_site: bool | None = None
    """Whether users reach the chat on another site than the page. None: the addresses decide."""
    remedy: str = ""
    """As `DescribedStep.remedy`, for the handshake."""

    @property
    def placeholders(self) -> set[str]:
        """The names of the placeholders in the handshake and the greeting."""
        tables = [dict(table) for table in (self.query, self.headers, self.options)]
        return {*placeholders([self.path, self.auth, self.origin, self.subprotocol, *tables])}

    @property
    def is_for_one_room(self) -> bool:
        """Whether the address or the login names the room, so that each room needs a connection."""
        return not self.room_names.isdisjoint(self.placeholders)


@dataclass(frozen=True, slots=True)
class DescribedHistory:
    step: DescribedStep
    list: str
    """The dotted path of the messages in the answer."""
    limit: int | None
    """How many messages a full page has. None if that is unknown."""
    each: Any = None
    """The pattern of the frames that bring one message each, before the answer.

    None: the answer has them all.
    """
    count: str = ""
    """The dotted path of the number of those frames in the answer, which may then overtake them."""


@dataclass(frozen=True, slots=True)
class RoomList:
    """How canary finds the id of a room that the operator gives by its name."""

    rooms: DescribedHistory
    id: str
    """The dotted path of the id in a room."""
    names: tuple[str, ...]
    id_pattern: str
    """What each id matches, and no name. Empty if their form does not distinguish them."""


@dataclass(frozen=True, slots=True)
class Members:
    """How canary finds the people whom its heartbeats may notify."""

    people: DescribedHistory
    name: str
    """Where a member has its name, as in `take`."""
    own: Any
    """The pattern of a member that is one of canary's accounts."""
    cost: str
    """What the heartbeats cause for other members, and how to avoid it, in sentences."""


@dataclass(frozen=True, slots=True)
class OldMessages:
    """How canary finds its own heartbeats in the whole history of a room."""

    pages: DescribedHistory
    """A request with `{page}` or `{offset}`. The first page has the newest messages."""
    id: str
    """The dotted path of the id in a message."""
    own: Any
    """The pattern of a message that the user has written, and whose deletion removes no other one."""


@dataclass(frozen=True, slots=True)
class DescribedEvent:
    """A further function of the chat: what a client sends, and what the other clients must get."""

    step: DescribedStep
    """It has neither a frame nor a method if connecting causes the event."""
    arrives: Any
    """The pattern of the message that the other clients get, with the placeholders of the step."""
    stop: DescribedStep | None = None
    """Undoes the step, so that the next one is a change."""


@dataclass(frozen=True, slots=True)
class ReplyEvent:
    """One type of event of an assistant's reply. The texts are dotted paths in it, and may be empty."""

    match: Any
    """Its pattern. None fits every event."""
    text: str
    number: str
    """Of a chunk: its number. Of the end: how many chunks were sent."""


@dataclass(frozen=True, slots=True)
class DescribedReply:
    """How a client asks the chat's assistant, and how the reply arrives."""

    question: str
    contains: str
    ask: tuple[DescribedStep, ...]
    """Empty: the steps of `send`."""
    in_answer: bool
    """Whether the events come in the answer to the last step of `ask`, and not on the session."""
    chunk: ReplyEvent | None
    grows: bool
    """Whether each chunk has the whole text so far, as an edit does."""
    end: ReplyEvent | None
    """None: the end of the answer ends the reply."""
    failed: Any
    """The pattern of the event by which the chat reports that the reply has failed."""
    remove: tuple[DescribedStep, ...]

    @property
    def patterns(self) -> list[Any]:
        events = [event.match for event in (self.chunk, self.end) if event]
        return events if self.failed is None else [*events, self.failed]


@dataclass(frozen=True, slots=True)
class Ping:
    """The application's own signs of life."""

    frame: Any = None
    every_s: float = 0.0
    answer_to: Any = None
    answer_with: Any = None
    websocket: bool = True
    """False: `frame` also replaces the pings of the websocket.

    InspIRCd ends a connection that sends them every 2 s.
    """
    timeout_s: float | None = None
    """How long the chat's client keeps a silent connection. None: as the framing has it."""
    expired: Any = None
    """The pattern of the frame by which the chat reports that the login of an open connection has expired."""


@dataclass(frozen=True, slots=True)
class ServerSpan:
    """The dotted paths at which a delivery names the server's span that has sent it."""

    traceparent: str
    start: str = ""
    """Of the span's begin, in milliseconds since 1970."""

    def read(self, event: Any, heartbeat: HeartbeatId) -> tuple[str, float | None]:
        """Return `fan_out_span_id` and `fan_out_wall` for the receipt of a heartbeat."""
        span_id = server_span_id(pick(event, self.traceparent), heartbeat)
        start_ms = pick(event, self.start) if span_id and self.start else None
        is_time = isinstance(start_ms, int | float) and 0 < start_ms < 2**53
        return span_id, start_ms / 1000 if start_ms and is_time else None


@dataclass(frozen=True, slots=True)
class Description:
    framing: type[Framing]
    values: Mapping[str, Any]
    """The constant placeholders."""
    user: str
    """The account of each canary. `{canary}` is the canary's name, and `{short}` a short form of it."""
    rooms: tuple[str | int, ...]
    """Existing rooms. Empty: the names follow from the shard's channels."""
    text_max: int | None
    verbatim: bool
    register: tuple[DescribedStep, ...]
    login: tuple[DescribedStep, ...]
    jwt: Mapping[str, Any] | None
    connect: Connect
    subscribe: tuple[DescribedStep, ...]
    confirm: str
    """`reply`, `open` or `probe`."""
    send: DescribedStep
    """The last step of `send`, which `ack` refers to."""
    ack: str
    """`reply`, `status` or `echo`."""
    stores: bool
    """Whether a message is in the history when it is acknowledged."""
    echo: bool
    """Whether the chat delivers a message also to the connection that sent it."""
    receive: Any
    """The pattern of the messages that deliver a heartbeat. None: all."""
    ping: Ping
    history: DescribedHistory | None
    events: Mapping[str, DescribedEvent]
    """By the name of the function."""
    private: frozenset[str]
    """What no message may show: see `messages.masked`."""
    create: tuple[DescribedStep, ...] = ()
    before_send: tuple[DescribedStep, ...] = ()
    """The steps of `send` before its last one."""
    of_recipient: frozenset[str] = frozenset()
    """The placeholders of the recipient that the steps use, without `to_`. Empty if messages go to a room."""
    receive_id: str = ""
    """The dotted path of the message's id in a delivery that lacks the text."""
    server_span: ServerSpan | None = None
    accounts: Mapping[str, Secret] = field(default_factory=dict)
    """The secret of each existing account. If there are any, they replace `user`."""
    old_messages: OldMessages | None = None
    deletion: Any = None
    """The pattern of the event that reports a deletion. It may repeat the text."""
    limits: Limits = UNKNOWN_LIMITS
    limit_header: str = ""
    """The header in which `history` states how many calls of a kind the account may make in a minute."""
    login_period_s: float = 0.0
    """The shortest default period of the function `login`."""
    ends: Sequence[Any] = ()
    """The patterns of the frames after which the chat's own client subscribes again."""
    unique: str = ""
    """The dotted path of the message's id in a delivery, if the chat repeats an id to update the message."""
    ignored_cookies: tuple[str, ...] = ()
    room_list: RoomList | None = None
    members: Members | None = None
    logout: DescribedStep | None = None
    reply: DescribedReply | None = None

    def is_delivery(self, event: Any) -> bool:
        """Return whether a heartbeat in this event counts as delivered."""
        if self.receive is not None:
            return matches(self.receive, event)
        return self.deletion is None or not matches(self.deletion, event)

    @property
    def id_placeholder(self) -> str:
        """The placeholder of `send` that has the id of a message: the chat's own, or else the client's."""
        return "target" if any("target" in step.take for step in self.send_steps) else "uuid"

    @property
    def deletes_by_id(self) -> bool:
        return "delete" in self.events and "target" in self.events["delete"].step.placeholders

    @property
    def names_each_user(self) -> bool:
        """Whether any number of canaries each get an account of their own."""
        return not self.accounts and any(placeholders(self.user))

    @property
    def has_several_users(self) -> bool:
        return self.names_each_user or len(self.accounts) > 1

    @property
    def may_share_accounts(self) -> bool:
        return not self.of_recipient and self.connect.overlap is not False

    @property
    def send_steps(self) -> tuple[DescribedStep, ...]:
        return (*self.before_send, self.send)

    @property
    def sends_frames(self) -> bool:
        return any(not step.method for step in self.send_steps)

    @property
    def has_second_account(self) -> bool:
        """Whether each canary sends as another user than it receives.

        It could not get its own messages otherwise.
        """
        needs_second_connection = self.sends_frames and not self.echo
        return bool(self.of_recipient) or (needs_second_connection and self.connect.overlap is False)

    @property
    def login_names_room(self) -> bool:
        return any("room" in step.placeholders for step in self.login) or "room" in placeholders(self.jwt)

    @property
    def subscribes_by_room(self) -> bool:
        return any(step.placeholders & self.connect.room_names for step in self.subscribe)

    @property
    def has_one_room(self) -> bool:
        """Whether a user is in one room at a time.

        Then the login names the room, or a message goes to the room that was joined last.
        """
        if self.login_names_room:
            return True
        if self.connect.is_for_one_room or self.framing.needs_subscription:
            return False
        room_names = self.connect.room_names.union(*(step.take for step in self.subscribe))
        return not any(step.placeholders & room_names for step in self.send_steps)

    @property
    def can_resume_stream(self) -> bool:
        """Whether a new event stream continues an old one, because no other step refers to the stream."""
        names = {*self.connect.take} - PUBLIC
        return not (self.subscribe or names or any(step.take for step in self.connect.hello))

    @property
    def has_credentials(self) -> bool:
        """Whether the page sends cookies to another origin. By default, if its login gives no token."""
        if self.connect.credentials is not None:
            return self.connect.credentials
        sources = [step.take[name] for step in self.login for name in step.take.keys() - PUBLIC]
        return bool(self.login) and all(source.startswith(("cookie:", "html:")) for source in sources)

    @property
    def page_requests(self) -> list[DescribedStep]:
        """The HTTP steps that a web page makes to exchange messages."""
        history = [self.history.step] if self.history else []
        steps = [*self.login, *self.subscribe, *self.send_steps, *history]
        return [step for step in steps if step.method and self._is_from_page(step)]

    def _is_from_page(self, step: DescribedStep) -> bool:
        # Canary's users and rooms may be set up through an API for servers. No page signs with the secret.
        return step.name not in ("register", "create", "logout") and not self.framing.uses_secret

    def cross_origin(
        self, step: DescribedStep, request: httpx.Request, headers: Mapping[str, str]
    ) -> CrossOrigin | None:
        """Return the rules of CORS for a request in which the page sets `headers`, if they apply to it."""
        origin = self.connect.page_origin
        if not self.connect.cors or not self._is_from_page(step) or origin == origin_of(request.url):
            return None
        sources = (source.lower() for name, source in step.take.items() if name not in PUBLIC)
        read = tuple(source.removeprefix("header:") for source in sources if source.startswith("header:"))
        unsafe, is_cross_site = unsafe_names(headers), self.connect.cross_site
        return CrossOrigin(
            step.name, origin, self.has_credentials, request.method, unsafe, read, is_cross_site
        )

    def room_of(self, channel: str, number: int = 0) -> str | int:
        """Return the room for a channel.

        `number` is its position among the shard's channels, which take the existing rooms in turn.
        """
        return self.rooms[number % len(self.rooms)] if self.rooms else channel.replace(":", "-")
