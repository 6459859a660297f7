"""The websockets of one node: their users, the channels they watch, and their queues of events.

This module does not use HTTP, the store or other nodes. A socket here is a bounded queue of frames with a
close code. `session.py` sends the frames over the real websocket and closes it. Every frame passes through
the `send` method of the node's build before it is queued.
"""

import asyncio
import json
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

# Stream sends at most five messages a second to one client, so 256 events are a backlog of fifty seconds. A
# client that receives nothing for 35 s drops the connection itself, so closing it at this point loses
# nothing.
OUTBOUND_EVENTS_MAX = 256

# Close code "going away": the node restarts, and clients reconnect. It must not be 1000, because official
# clients do not reconnect after that code.
CLOSE_DRAIN = 1001
# Close code "try again later", for a client that does not read. Clients may rely on this: if an event was
# dropped, the websocket is closed.
CLOSE_OVERFLOW = 1013


@dataclass(frozen=True, slots=True)
class LiveEvent:
    """An event that is being sent to websockets.

    `members` are the ids of the channel's members. Those who do not watch the channel receive a notification
    instead.
    """

    event: dict[str, Any]
    members: tuple[str, ...] = ()
    personal: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    """Further fields of the event for single users, by user id."""
    addressee: str | None = None
    """If set, the event goes to the websockets of this user, and not to the watchers of its channel."""


@dataclass(frozen=True, slots=True)
class Frame:
    """An event together with its JSON text, as it is sent in a websocket frame."""

    event: dict[str, Any]
    text: str

    @property
    def type(self) -> str:
        return str(self.event["type"])

    @property
    def is_hello(self) -> bool:
        """Whether this is the hello: the first frame of a session, which contains the user's own document."""
        return "me" in self.event

    @property
    def message(self) -> dict[str, Any] | None:
        """The chat message in the event, or None if there is none."""
        message = self.event.get("message")
        return message if isinstance(message, dict) else None

    @property
    def message_id(self) -> str | None:
        """The id of the chat message in the event, or None if there is none."""
        return None if self.message is None else self.message["id"]


@dataclass(eq=False, slots=True, weakref_slot=True)
class Socket:
    """The websocket of one client: its user, the channels it watches, and a bounded queue of frames."""

    connection: str
    user: str
    watching: set[str] = field(default_factory=set)
    outbound: asyncio.Queue[Frame] = field(default_factory=lambda: asyncio.Queue(OUTBOUND_EVENTS_MAX))
    closing: asyncio.Future[int] = field(default_factory=lambda: asyncio.get_running_loop().create_future())
    """A future that holds the close code once the node wants the websocket closed."""
    _since_s: float = field(default_factory=time.monotonic)
    following: set[str] = field(default_factory=set)
    """The watched channels about whose members it receives changes of presence."""

    @property
    def age_s(self) -> float:
        """Seconds since the client connected."""
        return time.monotonic() - self._since_s

    def enqueue(self, frame: Frame) -> None:
        """Queue a frame for sending.

        If the queue is full, the websocket is closed instead, because a client must not miss an event on a
        connection that looks healthy.
        """
        if self.closing.done():
            return
        try:
            self.outbound.put_nowait(frame)
        except asyncio.QueueFull:
            self.close(CLOSE_OVERFLOW)

    def enqueue_later(self, delay_s: float, frame: Frame) -> None:
        """Queue a frame after `delay_s` seconds, if the websocket is still open then."""
        asyncio.get_running_loop().call_later(delay_s, self.enqueue, frame)

    def close(self, code: int) -> None:
        """Ask for the websocket to be closed with `code`. Only the first code counts."""
        if not self.closing.done():
            self.closing.set_result(code)


SendFrame = Callable[[Socket, Frame], None]


def frame(event: dict[str, Any]) -> Frame:
    """Return the frame for an event, with its JSON text."""
    return Frame(event, json.dumps(event, separators=(",", ":")))


class Hub:
    """All websockets of one node.

    `send` is called with each socket and each frame that is meant for it, and queues the frame. With `leaks`,
    live events also go to sockets outside the channel.
    """

    def __init__(self, send: SendFrame = Socket.enqueue, *, leaks: bool = False) -> None:
        self._send = send
        self._leaks = leaks
        self._sockets: dict[str, Socket] = {}
        self._watchers: dict[str, set[Socket]] = {}
        self._of_user: dict[str, set[Socket]] = {}

    def attach(self, connection: str, user: str) -> Socket:
        """Add the websocket of a client that has connected, and return it."""
        socket = Socket(connection, user)
        self._sockets[connection] = socket
        self._of_user.setdefault(user, set()).add(socket)
        return socket

    def detach(self, socket: Socket) -> None:
        """Remove the websocket of a client that has left."""
        for cid in list(socket.watching):
            self.unwatch(socket, cid)
        self._sockets.pop(socket.connection, None)
        of_user = self._of_user[socket.user]
        of_user.discard(socket)
        if not of_user:
            del self._of_user[socket.user]

    def find(self, connection: str, user: str | None) -> Socket | None:
        """Return the open socket with this connection id, or None.

        The socket must belong to `user`, unless `user` is None.
        """
        socket = self._sockets.get(connection)
        if socket is None or socket.closing.done() or user not in (None, socket.user):
            return None
        return socket

    def watch(self, socket: Socket, cid: str) -> None:
        """Send the events of the channel `cid` to this socket from now on."""
        socket.watching.add(cid)
        self._watchers.setdefault(cid, set()).add(socket)

    def unwatch(self, socket: Socket, cid: str) -> None:
        """Stop sending the events of the channel `cid` to this socket."""
        socket.watching.discard(cid)
        socket.following.discard(cid)
        watchers = self._watchers.get(cid, set())
        watchers.discard(socket)
        if not watchers:
            self._watchers.pop(cid, None)

    def end_watches(self, cid: str, user: str | None = None) -> list[Socket]:
        """End the watches of a channel by one user or by all, and return the sockets that had one."""
        ended = [socket for socket in self._watchers.get(cid, ()) if user in (None, socket.user)]
        for socket in ended:
            self.unwatch(socket, cid)
        return ended

    def connections_of(self, user: str) -> int:
        """Return the number of a user's sockets on this node."""
        return len(self._of_user.get(user, ()))

    def followers(self) -> list[Socket]:
        """Return the sockets that follow the presence of some channel's members."""
        return [socket for socket in self._sockets.values() if socket.following]

    def watcher_count(self, cid: str) -> int:
        """Return the number of sockets on this node that watch the channel. Other nodes are not asked."""
        return len(self._watchers.get(cid, ()))

    def deliver(self, live: LiveEvent, channel: dict[str, Any] | None) -> int:
        """Send an event to the sockets that watch its channel, and a notification to its other members.

        `channel` is the channel document for the notification, which goes to every socket of a member that
        does not watch the channel. Returns the number of sockets that were sent something.
        """
        if live.addressee is not None:
            return self._send_all(list(self._sockets_of((live.addressee,))), live.event, live)
        watchers = self._watchers.get(live.event["cid"], set())
        self._send_all(watchers, {**live.event, "watcher_count": len(watchers)}, live)
        others = [socket for socket in self._sockets_of(live.members) if socket not in watchers]
        if others:
            kind = f"notification.{_notification_type(live.event)}"
            self._send_all(others, {"channel": channel, **live.event, "type": kind}, live)
        outsiders = self._outsiders(watchers, live.members) if self._leaks else []
        for socket in outsiders:
            self._send(socket, frame(live.event))
        return len(watchers) + len(others) + len(outsiders)

    def _send_all(self, sockets: Collection[Socket], event: dict[str, Any], live: LiveEvent) -> int:
        if sockets:
            common = frame(event)
            for socket in sockets:
                own = live.personal.get(socket.user)
                self._send(socket, common if own is None else frame({**event, **own}))
        return len(sockets)

    def broadcast(self, event: dict[str, Any]) -> None:
        """Send an event to every socket, with the connection id of that socket added."""
        for socket in self._sockets.values():
            self._send(socket, frame({**event, "connection_id": socket.connection}))

    async def drain(self, timeout_s: float, code: int = CLOSE_DRAIN) -> None:
        """Close every socket once its queued frames are sent, or after `timeout_s` seconds at the latest."""
        sockets = list(self._sockets.values())
        if sockets:
            flushed = [asyncio.create_task(socket.outbound.join()) for socket in sockets]
            _, late = await asyncio.wait(flushed, timeout=timeout_s)
            for task in late:
                task.cancel()
        for socket in sockets:
            socket.close(code)

    def __len__(self) -> int:
        return len(self._sockets)

    def _sockets_of(self, users: tuple[str, ...]) -> Iterator[Socket]:
        for user in users:
            yield from self._of_user.get(user, ())

    def _outsiders(self, watchers: set[Socket], members: tuple[str, ...]) -> list[Socket]:
        """Return the sockets that neither watch the channel nor belong to one of its members."""
        return [
            socket
            for socket in self._sockets.values()
            if socket not in watchers and socket.user not in members
        ]


def _notification_type(event: dict[str, Any]) -> str:
    """Return the event type as part of a notification's type: "message.new" becomes "message_new"."""
    return str(event["type"]).replace(".", "_")
