"""What a driver and its sessions implement, return and raise. `canary.drivers` has the rules."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Protocol, Self, cast, runtime_checkable

import trio

from canary.drivers.text import clean_text
from canary.errors import UserError
from canary.events import Canary, ErrorCode, Heartbeat, HeartbeatId, Stamp
from canary.wire import Recognised

REASON_CHARS_MAX = 1000
"""The maximum length of the reason of an error. An answer of the chat may be quoted in it, and the reason is
stored and sent with every event that it explains.
"""


class DriverError(UserError):
    """Base class of all errors that a driver raises.

    `reason` is one line of text for alerts and traces. It must not contain a secret. It may contain text from
    the chat: this class removes control characters and shortens a long text.

    Set `violation` if the chat broke its own protocol, for example by sending no greeting. Leave it unset if
    a restart or the network can cause the failure.

    `code` is the class of the error, which alerts show. Set it where the driver knows more than the error's
    type and causes show, such as an HTTP status. `canary.drivers.codes.code_of` returns it, or derives one.
    """

    code: ErrorCode | None = None
    is_unsent: bool = False
    """True if canary made no request, because it waits after an earlier refusal."""
    node: str = ""
    """The node whose answer has caused the error, if that answer or its connection names it."""
    build: str = ""
    """The same for the version that this node runs."""

    def __init__(self, reason: str, *, violation: bool = False, code: ErrorCode | None = None) -> None:
        super().__init__(clean_text(reason, REASON_CHARS_MAX))
        self.violation = violation
        if code is not None:  # a subclass may have a default
            self.code = code

    def as_unsent(self) -> Self:
        """Set `is_unsent`, and return this error to raise it in place of a request."""
        self.is_unsent = True
        return self.with_traceback(None)

    def add_address(self, address: str) -> None:
        """Add to the reason at which address of a name the error occurred."""
        place = f" (at {address})"
        self.args = (str(self).removesuffix(place) + place,)


class AttachError(DriverError):
    """Raised when no session can be opened, or when the users and channels cannot be prepared.

    The agent tries again within 2 s. Unauthorized and WrongProtocol state when it ends instead.
    """


class Unreachable(AttachError):
    """Raised when the chat server does not answer: connection refused, timeout, or name not found."""


class RemoteRoomError(AttachError):
    """Raised when the canary's server works, and cannot reach the other server that has one of its rooms."""


class Unauthorized(AttachError):
    """Raised when the chat rejects a canary, for example because of a wrong secret.

    `remedy` says in one line what the operator must correct. If `Driver.prepare` raises this error, the agent
    ends, unless the chat accepts some canaries, or did in an earlier run. In all other cases it calls the
    driver again within 2 s, because the chat may recover. `canary.drivers.logins.LoginPolicy` keeps these
    calls from repeating a refused secret.
    """

    exit_code = 2

    def __init__(self, reason: str, remedy: str, *, code: ErrorCode | None = None) -> None:
        # A long quotation must not push out the remedy.
        quoted = clean_text(reason, REASON_CHARS_MAX - len(remedy) - 2)
        super().__init__(f"{quoted}; {remedy}", violation=True, code=code)
        self.remedy = remedy


class WrongProtocol(AttachError):
    """Raised when the server at an address does not speak the chat's protocol, or has an invalid certificate.

    The agent ends or tries again as with Unauthorized.
    """

    exit_code = 2


class SessionEnded(DriverError):
    """Raised when an open session ends, because it was closed, broke or was silent for too long."""

    is_orderly = False
    """Set this if the chat has closed the session in a way after which its clients reconnect."""


class SendRefused(DriverError):
    """Raised when a heartbeat is certainly not in the chat.

    The chat rejected it, or there was no connection for it.
    """


class SenderRefused(SendRefused):
    """Raised when the chat rejects a heartbeat because of its sender: a rate limit, or an expired token.

    `again_s` is the number of seconds that the sender must wait before its next heartbeat. It can be 0. The
    heartbeat gets the verdict `void`, because the chat works as it should. If the chat rejects the next
    heartbeat too, that one counts against it.
    """

    def __init__(self, reason: str, again_s: float = 0.0, *, code: ErrorCode | None = None) -> None:
        super().__init__(reason, code=code)
        self.again_s = again_s


class SendUnanswered(DriverError):
    """Raised when it is unknown whether the chat accepted a heartbeat. The agent then looks it up.

    Examples are a timeout, a connection that broke after the request was written, and an invalid answer.
    """


class LookFailed(DriverError):
    """Raised when the chat gives no usable answer to a lookup.

    This does not prove that a heartbeat is missing. The agent repeats the lookup, and counts the failure as
    `unreadable`.
    """


class LookForbidden(LookFailed):
    """Raised when the chat does not permit a lookup, or does not offer it.

    `remedy` says in one line what the operator must change. It counts against the chat only if the same
    lookup has worked, in this run or an earlier one. Otherwise it is a configuration error.
    """

    def __init__(self, reason: str, remedy: str, *, code: ErrorCode | None = None) -> None:
        super().__init__(reason, code=code)
        self.remedy = remedy


class LookImpossible(LookFailed):
    """Raised when this machine or the driver cannot make a lookup. It does not count against the chat."""


class LoginHeld(SenderRefused, LookImpossible):
    """Raised when canary holds back a login, for `again_s` more seconds.

    It does so to respect a limit or to keep an account from being locked.
    It can end an attach, a send and a lookup. What it prevents is void, and if it lasts, the agent reports
    itself as blind.
    """


class LoginExpired(SessionEnded, LookImpossible):
    """Raised when a session ends, or a send has an unknown result, because the login has expired.

    The next call has a new one. What it interrupts is void.
    """


class ClientFault(SessionEnded, LookImpossible):
    """Raised when a driver's client program, such as a browser, has crashed, lags or cannot observe.

    It can end any call. What it interrupts is void, and if it lasts, the agent reports itself as blind.
    """


class NodeLeft(SessionEnded, LookImpossible):
    """Raised by the fleet, not by a driver, when a session or call ends because the canary changes its node.

    The node of a shard with `address_per_node` is no longer listed, or another node has its turn. The fleet
    also raises it if the Kubernetes API fails, and the pod may be gone. What it interrupts is void.
    """


class Part(Enum):
    """The place at which a connection from this machine to a chat server failed.

    It is this machine itself, the forward proxy, the route to the server's network, the name lookup, or the
    last hop to the server.
    """

    MACHINE = "machine"
    """This machine is certainly the cause: no file descriptor, no memory, no local port, or its own
    firewall.
    """
    PROXY = "proxy"
    """The forward proxy does not answer or refuses. The chat is not the cause."""
    ROUTE = "route"
    """There is no route to the network. Usually the fault is here, but the loss of the shard's whole network
    looks the same.
    """
    RESOLVER = "resolver"
    """The name lookup failed.

    Usually this machine's fault, but the loss of the shard's name servers looks the same.
    """
    HOST = "host"
    """The last hop to the host failed.

    Usually the shard's fault, but the loss of a local gateway looks the same.
    """


class OwnFault(DriverError):
    """Raised when a connection failed before sending, and the cause may be this machine or its network.

    `part` is the place of the failure. It counts against the chat only if the agent finds no fault of its
    own. `canary.drivers.own_fault` makes this error from an error of the operating system.
    """

    def __init__(self, reason: str, part: Part) -> None:
        super().__init__(reason)
        self.part = part


@dataclass(frozen=True, slots=True)
class Accepted:
    """The chat's acknowledgement of one heartbeat: when it arrived, and which node sent it."""

    at: float
    """When the acknowledgement arrived, in monotonic seconds."""
    node: str
    """The node that accepted the heartbeat: the name that the chat gives, else `Canary.node`, else
    `unknown`.
    """
    build: str
    """The version that this node runs, or `unknown`."""
    remark: str = ""
    """A warning for the operator, for example that a rate limit is almost used up. Return it once, not with
    every heartbeat.
    """
    message_id: str = ""
    """The id that the chat gave the message, if it is not the heartbeat's.

    The trace has it, for a search in the chat's logs.
    """


# There is one for each delivery, and a frozen one costs three times as much.
@dataclass(slots=True, unsafe_hash=True)
class Receipt:
    """One heartbeat that arrived on an open session. What a lookup finds is in `Found`."""

    heartbeat: HeartbeatId
    at: float
    """When it arrived, in monotonic seconds."""
    stamp: Stamp
    """Which clock `at` comes from."""
    intact: bool
    """True if the message arrived exactly as it was sent. `canary.wire.recognise` decides this."""
    fan_out_span_id: str = ""
    """The id of the chat's own trace span that delivered the message, 16 hex digits. Empty if the chat does
    not report one.
    """
    body: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)
    """`canary.wire.Recognised.body`.

    Without it, this agent cannot judge the heartbeats that other agents send.
    """
    fan_out_wall: float | None = None
    """When the span `fan_out_span_id` began, as Unix time on the server's clock.

    None if the chat does not report it.
    """


class Session(Protocol):
    """An open connection of one canary, subscribed to all its channels.

    A session is also used while no task reads it, so answers to sends and lookups must not depend on a
    reader. If several tasks wait for one connection, wake each of them when its data arrives, whichever task
    read it, and wake all when the connection ends.
    """

    node: str
    """The node that serves this session. It has the same name as in `Accepted.node` and `Found.node`."""
    build: str
    """The version that this node runs, or `unknown`."""
    connection: str
    """An id that no other session has."""

    @property
    def alive_at(self) -> float:
        """Return when data of any kind last arrived from the chat, in monotonic seconds.

        While it is read, a quiet session must send a ping every 2 s, whose answer renews this time. A missing
        heartbeat counts against the chat only if the session showed a sign of life after the send, within
        `pause_allowance` (3 s by default).
        """
        ...

    def receipts(self) -> AsyncIterator[Receipt]:
        """Yield a `Receipt` for each heartbeat that arrives. `canary.wire.recognise` finds it in a message.

        Skip all other messages, whatever they contain. Yield a heartbeat that the chat delivers twice two
        times. Keep the heartbeats that arrive while no task reads. Only one task reads at a time, and its
        wait may be cancelled. A reader that waits must get a heartbeat at once, also if a send or a lookup
        read it from the connection.

        The iterator never ends by itself. After the last receipt it raises SessionEnded: when the connection
        is over, and within 30 s if the chat no longer answers on an open connection. It may wait longer if it
        has called `canary.drivers.silence.report_silence` by then.
        """
        ...


@runtime_checkable
class DirectSession(Session, Protocol):
    """A session that can call a function with each receipt. `canary.drivers.live.LiveSession` implements it.

    It is optional, and halves the CPU time of a large fleet: no task has to wake for a receipt. The fleet
    calls `pass_receipts` if a session has it, and `receipts` otherwise.
    """

    async def pass_receipts(self, take: Callable[[Receipt], None]) -> None:
        """Call `take` with each receipt that `receipts` would yield.

        The kept ones come first, then each at its arrival.
        `take` does not wait. This method raises SessionEnded as `receipts` does, and returns only after
        `stop_receipts`. If it is cancelled or stopped, later heartbeats are kept until it is called again.
        """
        ...

    def stop_receipts(self) -> None:
        """Make a running `pass_receipts` return. Do nothing if none runs."""
        ...


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a lookup.

    A heartbeat that is neither in `ids` nor in `unknown` is missing from the chat. If it stays missing, it is
    reported as lost.
    """

    ids: frozenset[HeartbeatId]
    """The heartbeats that are there."""
    node: str
    """The node that answered."""
    unknown: frozenset[HeartbeatId] = frozenset()
    """The heartbeats about which the answer proves nothing: they are too new for this node, or too old for
    what it keeps.
    """
    stranded: frozenset[HeartbeatId] = frozenset()
    """If each server has a store of its own: those of `ids` that the sender's server has, and the asker's
    server does not.
    """


@runtime_checkable
class HeartbeatSearch(Protocol):
    """Optional interface of a driver, to find the heartbeats of other agents, whose ids are unknown here.

    Without it, an agent does not notice that none of another agent's heartbeats arrives.
    """

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[Recognised]:
        """Return all heartbeats in the chat's store that were due at the Unix time `since_wall` or later.

        Each is the result of `canary.wire.recognise`. Older ones may be among them. Ask as `Driver.stored`
        does. Raises LookFailed if there is no usable answer.
        """
        ...


@runtime_checkable
class EarlyConnection(Protocol):
    """Optional interface of a driver that sends heartbeats over connections that the chat closes when idle.

    Without it, the handshake of a new connection counts as the chat's latency.
    """

    async def connect_ahead(self, canary: Canary, needed_at: float) -> None:
        """Make sure that `canary` has a connection for a heartbeat due at the monotonic time `needed_at`.

        The fleet calls this shortly before that time if the heartbeats are far apart. Return by then, and
        raise no DriverError: the send connects again and reports what fails.
        To reach another node behind a load balancer, it passes a time that no idle connection outlasts.
        """
        ...


@runtime_checkable
class QuickLookup(Protocol):
    """Optional interface of a driver, to confirm in one request that no heartbeat is lost.

    That is the usual case.
    """

    async def has_all(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> str | None:
        """Return the node that answered if `Driver.stored` and `Driver.replayed` would find all of them.

        Return None if that is not certain; the agent then calls these two methods. Ask as `Driver.stored`
        does. Raises LookFailed if there is no usable answer.
        """
        ...


class FurtherUsers(Protocol):
    """Optional interface of a driver, for a shard with `users`. `Capabilities.users_gap` must then be empty.

    The other methods of `Driver` then get canaries whose `name` is that of any account, at any address of the
    shard. One account may have sessions at two addresses, and `Heartbeat.sender` need not be the account that
    has sent a heartbeat.
    """

    async def add_users(self, users: Sequence[Canary], creator: Canary) -> None:
        """Create these users through their address, unless they exist, and make them members of the channels.

        `creator` is the first canary of `Driver.prepare`, which has succeeded. Sessions are open meanwhile.
        Raises as that method.
        """
        ...

    async def close_user(self, user: Canary) -> None:
        """Close the idle connections that are kept for a user who has no session. Keep its login."""
        ...


class Driver(Protocol):
    """Connects all canaries of one agent to one shard, during the `open_driver` block that created it.

    The methods are called concurrently, also for the same canary. Each call may be cancelled, and must then
    leave no task and no socket behind. The driver sets the timeouts: `attach` ends within 30 s, a send or a
    lookup within 15 s.

    Sends and lookups must also work for a canary that has no open session. If the protocol needs one for
    them, use the canary's newest open session, or open one for the length of the call.

    A driver may have the attribute `speedup_max`, set by `prepare`: how many times as often as usual a canary
    may send while a failure is suspected. A driver whose `stored`
    makes a request for each heartbeat sets `reads_singly = True`, so that each counts against the limit of
    lookups.

    If `prepare` needs seconds on a healthy chat, set `starts_slowly = True` once the chat has answered.
    The first heartbeats then wait for it.

    Of a canary's two sessions, either may be closed first. If the older one stops receiving once a newer one
    has opened, set `serves_newest_session = True`.
    """

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        """Create the missing users and channels in the chat, and add the canaries to the channels.

        A canary whose `member` is false gets a user and no channel. This method is called before all others,
        with all canaries of the shard, and again until it succeeds. So a second call must change nothing and
        must not fail. After a refusal it is called with some of them, and then with all again while sessions
        are open. If `Capabilities.only_creator_adds` is set, the first canary may be one of another agent,
        which creates the channels.

        Raises AttachError if the chat refuses or does not answer, and OwnFault if this machine could not
        connect.
        """
        ...

    def attach(self, canary: Canary) -> AbstractAsyncContextManager[Session]:
        """Connect a canary to `canary.url` for the length of an `async with` block, and yield its `Session`.

        Yield only when the chat has confirmed the subscription to all `Shard.channels`: from then on, a
        heartbeat that does not arrive counts as missing. If `canary.member` is false, subscribe to no
        channel. A canary may have two sessions at a time, and each must receive every heartbeat, including
        the canary's own. Close the session within 10 s, also if heartbeats are unread.

        Raises AttachError if the chat refuses or does not answer, and OwnFault if this machine could not
        connect.
        """
        ...

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        """Send a heartbeat once, as `canary`, and return the chat's acknowledgement.

        The canary may have no open session. `canary.wire.encode` makes the message, and
        `canary.drivers.channels.channel_of` returns its channel. Never send it again, whatever the answer:
        not after a timeout, and not on another connection. Only a request that the chat rejected before it
        read the message, such as one with an expired token, may be repeated.

        Raises SendRefused if the chat certainly did not accept the heartbeat, also if no connection could be
        opened; SendUnanswered if that is unknown; and OwnFault if this machine could not connect.
        """
        ...

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        """Return which of these heartbeats are in the chat's store.

        They may be of several senders and channels. Ask the server at `asker.url` as `asker`, which is a
        member of every channel. A lookup may be repeated, unlike a send.

        Raises LookFailed if there is no usable answer, or if `Capabilities.oracles` lacks this lookup. Never
        report a heartbeat as missing because an answer was invalid.
        """
        ...

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        """Return which of these heartbeats a client gets that reconnects and asks for what it missed.

        Ask as `stored` does, for all messages since the Unix time `since_wall`. That is a few seconds before
        the oldest heartbeat, because the chat's clock may differ. The session of `asker` must keep receiving,
        and must not return the replayed heartbeats as receipts.

        Raises LookFailed as `stored` does.
        """
        ...


def as_direct(session: Session) -> DirectSession:
    """Return `session` if it has `pass_receipts`, else a wrapper that implements it with `receipts`."""
    # Not `isinstance`: it is slow, and it evaluates the property `alive_at`.
    return cast(DirectSession, session) if hasattr(session, "pass_receipts") else _IteratedSession(session)


class _IteratedSession:
    def __init__(self, session: Session) -> None:
        self.node, self.build, self.connection = session.node, session.build, session.connection
        self._session = session
        self._passing = trio.CancelScope()

    @property
    def alive_at(self) -> float:
        return self._session.alive_at

    def receipts(self) -> AsyncIterator[Receipt]:
        return self._session.receipts()

    async def pass_receipts(self, take: Callable[[Receipt], None]) -> None:
        with trio.CancelScope() as self._passing:
            async for receipt in self.receipts():
                take(receipt)
                # A driver with a backlog may yield without waiting. Only its own code is cancelled, so that a
                # generator ends.
                await trio.lowlevel.cancel_shielded_checkpoint()
            raise RuntimeError("`receipts` ended without SessionEnded")

    def stop_receipts(self) -> None:
        self._passing.cancel()
