"""The websockets or event streams of one session.

A session has several if each room needs its own, or if the chat does not deliver a message to the connection
that sent it.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import httpx
from websockets.exceptions import ConnectionClosed

from canary.config.records import NodeFrom
from canary.drivers.custom.event_stream import EventStream
from canary.drivers.custom.framings.framing import Framing
from canary.drivers.custom.quoting import Heard
from canary.drivers.custom.transcript import Transcript
from canary.drivers.custom.web.polling import Polling
from canary.drivers.net.arrival import Arrival
from canary.drivers.node_names import GREETING_FRAMES, NO_HEADERS, named_build, named_node
from canary.drivers.websocket import DatedConnection
from canary.events import Canary

Room = str | int
Transport = DatedConnection | EventStream | Polling


@dataclass(eq=False, slots=True)
class Connection:
    transport: Transport
    framing: Framing
    rooms: Sequence[Room]
    """The rooms to which it subscribes."""
    receives: bool
    """False for a connection that only sends."""
    account: Canary
    """The canary whose login it uses."""
    heard: list[Heard] | None = field(default_factory=list)
    """The first messages since connecting, or since a frame whose answer is not awaited.

    None once something has worked.
    """
    silent_checks: int = 0
    """The checks since the last message."""
    room_values: dict[Room, dict[str, Any]] = field(default_factory=dict)
    """For each room, `room` and what the steps `create` and `subscribe` took."""
    joined_as: dict[Room, Room] = field(default_factory=dict)
    """For a room whose subscription equals that of an earlier room, that room.

    The framing knows only the earlier one.
    """
    transcript: Transcript | None = None
    """Only in a trial."""
    node_from: NodeFrom | None = None
    build_from: NodeFrom | None = None
    node: str = ""
    """The first name that `node_from` has found in an answer on this connection."""
    build: str = ""
    """The same for `build_from`."""
    greetings: int = 0
    """The number of frames that `note_greeting` has searched."""

    def note_answer(self, headers: httpx.Headers = NO_HEADERS, body: Any = None) -> None:
        self.node = self.node or named_node(self.node_from, headers, body)
        self.build = self.build or named_build(self.build_from, headers, body)

    def note_greeting(self, event: Any) -> None:
        """Search a frame for the names, if it is among the first ones."""
        if self.greetings < GREETING_FRAMES:
            self.greetings += 1
            self.note_answer(body=event)

    @property
    def awaits_greeting(self) -> bool:
        """Whether a name is expected in a frame, and the chat has sent none yet."""
        places = (self.node_from, self.node), (self.build_from, self.build)
        return not self.greetings and any(
            place and place.kind == "field" and not name for place, name in places
        )

    def values_in(self, room: Room) -> dict[str, Any]:
        """Return the placeholders of a step in a room."""
        return {**self.framing.values, "room": room, **self.room_values.get(room, {})}


class Connections:
    """Several websockets as one `canary.drivers.live.LiveConnection`, which ends when any of them ends.

    Its messages are pairs of a `Connection` and the bytes that it received. `ping` replaces the ping of a
    websocket.
    """

    def __init__(
        self, connections: Sequence[Connection], ping: Callable[[Connection], None] | None = None
    ) -> None:
        self.all = connections
        self._ping = ping or (lambda connection: connection.transport.post_ping())

    @property
    def alive_at(self) -> float:
        return min([connection.transport.alive_at for connection in self.all])

    @property
    def is_open(self) -> bool:
        return all(connection.transport.is_open for connection in self.all)

    def listen(self, on_message: Callable[[Any, Arrival], None], on_end: Callable[[], None]) -> None:
        def pass_on(connection: Connection, message: bytes, arrival: Arrival) -> None:
            on_message((connection, message), arrival)

        for connection in self.all:
            connection.transport.listen(partial(pass_on, connection), on_end)

    def post(self, message: str | bytes) -> None:
        self.all[0].transport.post(message)

    async def send(self, message: str) -> None:
        await self.all[0].transport.send(message)

    def post_ping(self) -> None:
        for connection in self.all:
            self._ping(connection)

    async def ended(self) -> ConnectionClosed:
        closed = next(connection for connection in self.all if not connection.transport.is_open)
        return await closed.transport.ended()
