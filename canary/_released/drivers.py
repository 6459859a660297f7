"""Retired code of `canary.drivers`."""

from collections.abc import Awaitable, Callable
from typing import Any, Generic, Protocol, TypeVar, runtime_checkable

import trio
from websockets.exceptions import ConnectionClosed
from websockets.protocol import State

from canary.drivers import Accepted, DriverError
from canary.drivers.centrifugo.connection import CentrifugoConnection
from canary.drivers.centrifugo.messages import CommandError, not_accepted
from canary.drivers.exchanges import sending
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.frames import FrameReader
from canary.drivers.websocket import CHECK_EVERY_S, Datable, Message, Silence, session_ended
from canary.events import Canary, Heartbeat

WHOLE_IN_BYTES = (b"\x81", b"\x82")
SIZE_IN_TWO_BYTES = b"\x7e"
Known = TypeVar("Known")


@runtime_checkable
class DirectSender(Protocol):
    """The fleet does not call this interface: every heartbeat goes through `Driver.send`."""

    def post_heartbeat(
        self, canary: Canary, heartbeat: Heartbeat, answered: Callable[[Accepted | DriverError], None]
    ) -> bool:
        """Send a heartbeat once over the open session of `canary`, and return True. Return False if it has none.

        `answered` is then called once, with what `Driver.send` would return or raise.
        """
        ...


class LiveSocket(Generic[Message]):
    """Receives messages from a connection, and sends a ping every 2 s to detect that the connection is dead.

    It is dead if two pings in a row are not answered and no other data arrives. Only one task may read, and a connection
    that is not read is not checked.

    `on_check` is awaited after every ping and may raise SessionEnded. A driver uses it to ask the chat itself for a sign of
    life, since a proxy may answer the pings.
    """

    def __init__(self, websocket: Datable[Message], on_check: Callable[[], Awaitable[None]]) -> None:
        self._websocket = websocket
        self._on_check = on_check
        self._check_at = trio.current_time() + CHECK_EVERY_S
        self._silence = Silence()

    @property
    def alive_at(self) -> float:
        """Return when a frame of any kind last arrived, in monotonic seconds."""
        return self._websocket.alive_at

    async def message(self) -> tuple[Message, Arrival]:
        """Return the next message, and its arrival time in monotonic seconds.

        Raises SessionEnded if the connection has ended or is dead.
        """
        try:
            while True:
                with trio.move_on_at(self._check_at):
                    return await self._websocket.receive()
                self._check_at = trio.current_time() + CHECK_EVERY_S
                self._silence.check(self._websocket.alive_at)
                await self._websocket.ping()
                await self._on_check()
        except ConnectionClosed as error:
            raise session_ended(error) from error


def frame_of(message: bytes) -> bytes:
    """Return a text message as a server sends it: in one frame."""
    size = len(message)
    if size < 126:
        return bytes((0x81, size)) + message
    return (b"\x81\x7e" + size.to_bytes(2) if size < 65536 else b"\x81\x7f" + size.to_bytes(8)) + message


def post_heartbeat(
    self: object, canary: Canary, heartbeat: Heartbeat, answered: Callable[[Accepted | DriverError], None]
) -> bool:
    """Send nothing and return False, after which a caller of `DirectSender` uses `send`."""
    return False


def post_message(
    self: CentrifugoConnection,
    channel: str,
    message: dict[str, Any],
    answered: Callable[[Accepted | DriverError], None],
) -> None:
    """Call `publish` in a task of its own. `answered` gets what `CentrifugoDriver.send` would return or raise."""

    async def publish() -> None:
        try:
            with sending():
                answered(Accepted(await self.publish(channel, message), self.node, self.build))
        except CommandError as error:
            answered(not_accepted(error))
        except DriverError as error:
            answered(error)

    trio.lowlevel.spawn_system_task(publish)


def single(self: FrameReader, data: bytes) -> bytes | None:
    """Return None, after which the caller passes the bytes to `feed`."""
    return None


def _is_between_messages(self: FrameReader) -> bool:
    """Return True if the websocket is open and the next byte begins a message, a ping or another frame."""
    is_open = self._protocol.state is State.OPEN
    return is_open and not (self._rest or self._is_in_message or self._is_left_to_library)


is_between_messages = property(_is_between_messages)
