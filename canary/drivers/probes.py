"""The optional driver interface for probes: what the fleet asks of a chat besides heartbeats.

A driver that names functions in `Capabilities.functions` implements `ProbeDriver`. It turns each `Action`
into a request, and each event of the chat into a `Signal`. The fleet has the steps of each function
(`canary/fleet/probes/`), and asks only for the actions that the declared functions need. The rules and errors
of `canary.drivers` apply: a driver draws no conclusions and repeats no action.

A channel is named `type:id`, as `Shard.channel` is. A message of a probe carries its id in the custom field
`FIELD`, or in what the protocol has in its place. It has no field `canary`, so that no version of canary
takes it for a heartbeat.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol, runtime_checkable

from canary.drivers import SenderRefused, SendRefused
from canary.events import UNKNOWN, Canary

FIELD = "canary_probe"
"""The name of the custom field."""


class FunctionOff(SendRefused):
    """Raised when the chat answers that a function is switched off or not permitted.

    `remedy` says what the operator must change. It counts against the chat only if the function has worked
    before. Otherwise it is a configuration error.
    """

    def __init__(self, reason: str, remedy: str) -> None:
        super().__init__(reason)
        self.remedy = remedy


class StaleSetting(FunctionOff):
    """The chat works, but canary's configuration no longer fits it.

    That is a configuration error also if the function has worked.
    """


class Rationed(SenderRefused):
    """Raised by `RatedProbes.wait_turn` if a rate limit allows an action only rarely.

    A spot check does without such a probe.
    """


class Withheld(SenderRefused):
    """Raised if the driver itself does not make a call.

    An example is a deletion that would take a person's message with it.
    """


class Notice(Enum):
    """The types of event that a probe waits for.

    Each has its value and a `noun`. The step that waits for it is named `receive NOUN`.
    """

    _value_: str
    noun: str

    def __new__(cls, value: str, noun: str) -> Notice:
        notice = object.__new__(cls)
        notice._value_, notice.noun = value, noun
        return notice

    MESSAGE = "message", "message"
    """A new message, also in a thread or a direct conversation. The key is the `id` of its action."""
    EDITED = "edited", "edit"
    DELETED = "deleted", "deletion"
    REACTED = "reacted", "reaction"
    READ = "read", "read marker"
    UNREAD = "unread", "unread count"
    """The user's count of unread messages was reported. The key is the channel."""
    TYPING = "typing", "typing indicator"
    """A user began to type."""
    PRESENT = "present", "presence"
    ADDED = "added", "membership"
    """This session's user was added or invited to a channel."""
    PUSH = "push", "push notification"
    """A push notification. The key is the `id` of the `Post` that caused it."""
    WEBHOOK = "webhook", "webhook"
    """A webhook about a message. The key is the `id` of its `Post`."""


@dataclass(frozen=True, slots=True)
class Signal:
    """An event of the chat that a probe may wait for. The fleet ignores those that none waits for."""

    notice: Notice
    key: str
    """Connects the event with its action: it equals `Performed.key`, unless `Notice` says otherwise."""
    at: float
    """When it arrived, in monotonic seconds."""
    text: str | None = None
    """The text of a new or edited message. None if the event does not contain it."""
    file: str = ""
    """The reference of the file that a message has attached, for `Download`."""
    count: int = 0
    """The number of unread messages."""
    intact: bool = True
    """False if the signature or secret of a push or webhook is wrong."""
    ref: str = ""
    """If a push does not contain `key` itself: the `Performed.ref` of the message that it is about."""
    unverifiable: StaleSetting | None = None
    """Why the signature of a webhook cannot be checked."""


@dataclass(frozen=True, slots=True)
class Action:
    """Base class of everything that a user can ask of a chat."""

    id: str
    """No other action that changes something has this id. It consists of a-z, 0-9, `.`, `_` and `-`."""
    channel: str
    traceparent: str
    """The W3C header of this name, for a protocol that can carry it."""


@dataclass(frozen=True, slots=True)
class LogIn(Action):
    """Prove the user's credentials anew, without a token or session that is kept.

    Give up what the login returns.
    """


@dataclass(frozen=True, slots=True)
class ListChannels(Action):
    """Ask for the user's channels. `Performed.found` contains `channel` if it is among them."""


@dataclass(frozen=True, slots=True)
class ReadHistory(Action):
    """Read the newest page of the channel. `Performed.found` has the ids of the probes' messages in it."""


@dataclass(frozen=True, slots=True)
class Search(Action):
    """Search the channel for a word of letters.

    `Performed.found` has the ids of the probes' messages in the result.
    """

    word: str


@dataclass(frozen=True, slots=True)
class Post(Action):
    """Send a message that counts as unread.

    The members get MESSAGE. `Performed.ref` is the chat's id of the message.
    """

    text: str
    file: str = ""
    """The `Performed.ref` of an `Upload` to attach."""
    to: Canary | None = None
    """The one member for which it is meant, which may be offline. A chat that keeps messages or sends push
    notifications only for direct messages addresses this user instead of the channel.
    """
    notifies: bool = False
    """Whether it is to cause a push notification."""
    hooked: bool = False
    """Whether it is to cause a webhook."""


@dataclass(frozen=True, slots=True)
class PostDirect(Action):
    """Send a direct message, and open the conversation first if necessary.

    `to` gets MESSAGE without a `Join`. `channel` only gives the type. `Performed.ref` is as for `Post`.
    """

    to: Canary
    text: str


@dataclass(frozen=True, slots=True)
class OnMessage(Action):
    """Base class of the actions that refer to a message."""

    target: str
    """The `Performed.ref` of the message."""


@dataclass(frozen=True, slots=True)
class Edit(OnMessage):
    """Replace the text of the user's own message. The members get EDITED."""

    text: str


@dataclass(frozen=True, slots=True)
class Delete(OnMessage):
    """Delete the user's own message for good, with its replies and reactions. The members get DELETED."""


@dataclass(frozen=True, slots=True)
class React(OnMessage):
    """Add a reaction. The members get REACTED."""


@dataclass(frozen=True, slots=True)
class Reply(OnMessage):
    """Reply in the thread of a message. The members get MESSAGE."""

    text: str


@dataclass(frozen=True, slots=True)
class MarkRead(OnMessage):
    """Mark the channel as read up to a message.

    The other members get READ, and the user's own session gets UNREAD.
    """


@dataclass(frozen=True, slots=True)
class StartTyping(Action):
    """Begin to type. The other members get TYPING."""


@dataclass(frozen=True, slots=True)
class StopTyping(Action):
    """Stop typing, so that the next `StartTyping` is a change."""


@dataclass(frozen=True, slots=True)
class Appear(Action):
    """Change the presence of a member that has no session, by connecting it if necessary.

    The other members get PRESENT.
    """


@dataclass(frozen=True, slots=True)
class Disappear(Action):
    """Undo `Appear`, so that the next one is a change."""


@dataclass(frozen=True, slots=True)
class CreateChannel(Action):
    """Create `channel`, with the user as its owner. Each of `members` gets ADDED."""

    members: tuple[Canary, ...]


@dataclass(frozen=True, slots=True)
class DeleteChannel(Action):
    """Delete a channel of `CreateChannel` for good, as far as the chat allows."""


@dataclass(frozen=True, slots=True)
class AddMember(Action):
    """Add or invite a user to the channel, as its owner. That user gets ADDED."""

    member: Canary


@dataclass(frozen=True, slots=True)
class RemoveMember(Action):
    """Remove a user from the channel, as its owner. Return when the chat has confirmed it."""

    member: Canary


@dataclass(frozen=True, slots=True)
class Join(Action):
    """Do what a client does after ADDED, so that the user's open session gets the messages of the channel."""


@dataclass(frozen=True, slots=True)
class Upload(Action):
    """Upload a file. `Performed.ref` refers to it."""

    data: bytes


@dataclass(frozen=True, slots=True)
class Download(Action):
    """Download the file of a `Signal` into `Performed.data`, through the user's own node if possible."""

    file: str


@dataclass(frozen=True, slots=True)
class DeleteFile(Action):
    """Delete the file of an `Upload`, as far as the chat allows."""

    file: str


@dataclass(frozen=True, slots=True)
class EnablePush(Action):
    """Ask for a push notification about the `Post` with the id `post`.

    The user has no session, and must be offline afterwards.
    """

    post: str
    url: str
    """The address of the agent's listener, without a path. Empty if it has none."""
    service: Canary
    """A user with an open session, which gets PUSH in a chat that can push to a user."""


@dataclass(frozen=True, slots=True)
class DisablePush(Action):
    """Undo `EnablePush`."""


@dataclass(frozen=True, slots=True)
class Ask(Action):
    """Ask the assistant the configured question. The user has a session. `Performed.reply` has the reply."""


@dataclass(frozen=True, slots=True)
class EndConversation(Action):
    """Delete what the `Ask` with the id `question` has created, also if it has failed."""

    question: str


@dataclass(frozen=True, slots=True)
class Chunk:
    """One event of an assistant's reply. Never log, store or quote its text."""

    at: float
    """When it arrived, in monotonic seconds."""
    text: str = field(default="", repr=False)
    is_whole: bool = False
    """Whether `text` is all of the reply so far. Otherwise it follows the earlier chunks."""
    number: int | None = None
    """The chat's number of the chunk. The first has 0 or 1."""


@dataclass(frozen=True, slots=True)
class ReplyEnd:
    """The event that ends an assistant's reply."""

    at: float
    text: str | None = field(default=None, repr=False)
    """The whole reply, if the event has it."""
    count: int | None = None
    """How many chunks the chat has sent, if the event has that."""
    problem: str = ""
    """Why the reply is not complete, as a clause for people. Empty for a regular end."""


class IncomingReply(Protocol):
    """The reply to an `Ask`, while it arrives."""

    asked_at: float
    """When the question was sent, in monotonic seconds."""
    expected: str
    """The text that the reply must contain."""

    async def receive(self) -> Chunk | ReplyEnd:
        """Wait for the next event of the reply."""
        ...

    async def aclose(self) -> None:
        """Stop reading. The fleet calls this in any case."""
        ...


@dataclass(frozen=True, slots=True)
class Performed:
    """The chat's answer to an action."""

    at: float
    """When it arrived, in monotonic seconds."""
    node: str
    """As `Accepted.node`."""
    build: str = UNKNOWN
    key: str = ""
    """The `Signal.key` of the events that the action causes: its id if the events can carry it, else for
    example the target, or channel and user. Actions whose events look the same must have the same key,
    so that a late event answers no later probe.
    """
    ref: str = ""
    """What later actions, of any user, need to refer to the message or file."""
    found: frozenset[str] = frozenset()
    data: bytes = b""
    reply: IncomingReply | None = None


class ProbeSession(Protocol):
    """An open connection of a user of the probes.

    `node`, `build`, `connection` and `alive_at` are as in `Session`.
    """

    node: str
    build: str
    connection: str

    @property
    def alive_at(self) -> float: ...

    @property
    def position(self) -> object:
        """Return what a client keeps in order to ask later for what it missed. Only the driver reads it."""
        ...

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        """Call `take` with each signal since the session opened, and then with each at its arrival.

        Keep the connection alive as a real client does, and send nothing that causes an event. This method
        never returns. It raises SessionEnded as `Session.receipts` does.
        """
        ...


@runtime_checkable
class QuietSession(Protocol):
    """Optional interface of a `ProbeSession` that saves CPU time by pinging less often than every 2 s."""

    def ping(self) -> None:
        """Ask for a sign of life without waiting.

        The fleet calls this once a second while a signal is overdue.
        """
        ...


@runtime_checkable
class IdleSession(QuietSession, Protocol):
    """Optional interface of a `ProbeSession`, for a driver whose `idle_session` has `Support.keeps_quiet`."""

    def keep_quiet(self) -> None:
        """From now on, send only what the chat's own client sends while it is idle, except after `ping`."""
        ...


@dataclass(frozen=True, slots=True)
class HookRequest:
    """An HTTP request that the agent's listener has received."""

    method: str
    path: str
    headers: Mapping[str, str]
    """The names are in lower case."""
    body: bytes
    at: float


@dataclass(frozen=True, slots=True)
class HookAnswer:
    """What a driver has found in a push or webhook, and the JSON with which the listener confirms it."""

    signals: tuple[Signal, ...]
    body: bytes = b"{}"


@runtime_checkable
class ProbeDriver(Protocol):
    """Optional interface of a driver, to probe the functions in its `Capabilities.functions`."""

    async def prepare_probes(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        """Create the missing users and channels, as `Driver.prepare` does.

        The first member of each channel is its owner.
        """
        ...

    def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AbstractAsyncContextManager[ProbeSession]:
        """Connect a user and subscribe it to `channels`, as `Driver.attach` does.

        After the block the user is really offline. With the `position` of an earlier session, ask for what
        the user has missed since, as a client does. These messages are the first signals.
        """
        ...

    async def perform(self, user: Canary, action: Action) -> Performed:
        """Make the request of an action once, as `user` and through its node.

        The user may have no open session. Raises the errors of `Driver.send`, also for an action that only
        reads, and FunctionOff.
        """
        ...

    def read_hook(self, request: HookRequest) -> HookAnswer | None:
        """Return what a push or webhook of this chat says about probes.

        None if the request is not one of this protocol.
        """
        ...

    async def sweep(self, users: Sequence[Canary], channels: Sequence[str], before_wall: float) -> None:
        """Delete what probes of these users created before a Unix time and did not delete, where possible.

        That is messages and files in `channels` and in direct conversations, and the channels of
        `CreateChannel`. It must work without any record of the agent, which may have been killed. Raises
        DriverError if it could not finish.
        """
        ...


@runtime_checkable
class RatedProbes(Protocol):
    """Optional interface of a `ProbeDriver` that counts its calls against the chat's rate limits."""

    async def wait_turn(self, user: Canary, action: Action) -> None:
        """Wait until the limits allow the action, and reserve that for its `perform`.

        This time is not the chat's. Raises SenderRefused if the wait would be too long. The probe is then
        skipped, however often that happens.
        """
        ...


@runtime_checkable
class RemovalByAuthor(Protocol):
    """Optional interface of a driver with `HeartbeatRemoval` whose chat lets only the author delete."""

    def expect_authors(self, canaries: Sequence[Canary]) -> None:
        """Take the canaries that an earlier run may have added, in that order. They may have no account."""
        ...


@runtime_checkable
class HeartbeatRemoval(Protocol):
    """Optional interface of a driver whose chat lets canary delete its old heartbeats."""

    async def remove_heartbeats(self, asker: Canary, before_wall: float, others: Sequence[str] = ()) -> None:
        """Delete this fleet's heartbeats from before a Unix time in the shard's channels, and nothing else.

        Do the same in those of the channels `others` that exist, if the driver can without joining them.
        `asker` is the first canary of `Driver.prepare`. Raises DriverError if it could not finish.
        """
        ...
