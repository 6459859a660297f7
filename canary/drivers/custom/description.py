"""The description of a chat: the steps by which a client logs in, connects, subscribes, sends and reads the history.

`reading.py` makes it from the tables of a shard. `docs/reference/custom.md` explains each key.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from canary.drivers.custom.framings.framing import Framing
from canary.drivers.custom.templates import placeholders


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
    """Name of a new placeholder -> a dotted path into the answer, `header:NAME` or `cookie:NAME`."""
    is_answered_by_event: bool = False
    """Whether the answer is a message of the application that matches `expect`, and not one that the framing pairs."""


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

    @property
    def is_for_one_room(self) -> bool:
        """Whether the address or the login names the room, so that each room needs a connection."""
        return "room" in placeholders([self.path, dict(self.query), dict(self.headers), self.auth])


@dataclass(frozen=True, slots=True)
class DescribedHistory:
    step: DescribedStep
    list: str
    """The dotted path of the messages in the answer."""
    limit: int | None
    """How many messages a full page has. None if that is unknown."""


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
class Ping:
    """The application's own signs of life."""

    frame: Any = None
    every_s: float = 0.0
    answer_to: Any = None
    answer_with: Any = None


@dataclass(frozen=True, slots=True)
class Description:
    framing: type[Framing]
    values: Mapping[str, Any]
    """The constant placeholders."""
    user: str
    """The account of each canary. `{canary}` is the canary's name."""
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

    def room_of(self, channel: str, number: int = 0) -> str | int:
        """Return the room for a channel. `number` is its position among the shard's channels, which take the existing rooms in turn."""
        return self.rooms[number % len(self.rooms)] if self.rooms else channel.replace(":", "-")
