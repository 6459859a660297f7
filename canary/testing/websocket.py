"""A node in memory and its websockets: the server's side of Stream Chat's protocol."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol
from urllib.parse import parse_qs, urlsplit

import msgspec
import trio
from websockets.frames import Frame, Opcode
from websockets.http11 import Request
from websockets.protocol import State
from websockets.server import ServerProtocol

from canary.testing.builds import GOOD, Build


@dataclass(eq=False, slots=True)
class MemoryNode:
    """A node in memory. Assign another `build` to change its software without a restart."""

    name: str
    shard: str
    build: Build = GOOD
    up: bool = True
    starts: int = 1
    """How often the node was started."""
    sockets: list[MemorySocket] = field(default_factory=list)
    """The open websockets."""
    held: dict[str, tuple[str, Mapping[str, Any]]] = field(default_factory=dict)
    """User -> channel and event of the message that waits to be overtaken."""


@dataclass(frozen=True, slots=True)
class Door:
    """An address at which clients reach a node in memory."""

    node: MemoryNode
    far: bool
    """True if the address is for clients of another region."""


class Refusal(Exception):
    """Raised in a node in memory to answer an HTTP request with an error.

    The body has the format of Stream Chat.
    """

    def __init__(self, status: int, code: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.body = {"code": code, "message": text, "StatusCode": status, "duration": "0.00ms"}


class _Accounts(Protocol):
    def authenticate(self, api_key: str | None, token: str | None, /) -> str | None: ...
    def announce(self, node: MemoryNode, user: str, /) -> None: ...


class _SocketNetwork(Protocol):
    """What a websocket uses of `MemoryNetwork`."""

    def chat(self, node: MemoryNode) -> _Accounts: ...
    def connection_id(self, node: MemoryNode, user: str) -> str: ...
    def hop_s(self, door: Door | None, *key: object) -> float: ...


class MemorySocket:
    """The node's side of a websocket in memory."""

    def __init__(self, network: _SocketNetwork, door: Door, stream: trio.abc.HalfCloseableStream) -> None:
        self.door = door
        self.node = door.node
        self.user = ""
        self.connection = ""
        self.watching: set[str] = set()
        self.following: set[str] = set()
        """The channels about whose members it learns that they have connected."""
        self.since = trio.current_time()
        self._network = network
        self._stream = stream
        self._protocol = ServerProtocol()  # the `websockets` library without I/O
        self._writing = trio.Lock()

    async def serve(self) -> None:
        """Answer the client's messages, as a chat server does, until one side closes this websocket."""
        self.node.sockets.append(self)
        try:
            await self._converse()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the client has gone, or `end` has cut the connection
        finally:
            self.node.sockets.remove(self)
            await self._stream.aclose()

    async def say(self, event: object, after_s: float) -> None:
        """Send an event to the client after `after_s` seconds, if the simulated websocket is still open."""
        await trio.sleep(after_s)
        if self._protocol.state is State.OPEN:
            self._protocol.send_text(msgspec.json.encode(event))
            await self._write_if_there()

    async def end(self, code: int | None, reason: str) -> None:
        """Close the simulated websocket with a close code, or cut the connection if `code` is None."""
        if code is None or self._protocol.state is not State.OPEN:
            await self._stream.aclose()
        else:
            self._protocol.send_close(code, reason)
            await self._write_if_there()

    async def _converse(self) -> None:
        reads = 0
        async for data in self._stream:
            reads += 1
            await trio.sleep(self._network.hop_s(self.door, "read", self.connection, reads))
            self._protocol.receive_data(data)
            for event in self._protocol.events_received():
                self._take(event)
            await self._write()

    def _take(self, event: Request | Frame | object) -> None:
        if isinstance(event, Request):
            self._accept(event)
        elif isinstance(event, Frame) and event.opcode is Opcode.TEXT and not self.node.build.checkless:
            self._send({"type": "health.check", "cid": "*", "connection_id": self.connection})

    def _accept(self, request: Request) -> None:
        query = {key: values[0] for key, values in parse_qs(urlsplit(request.path).query).items()}
        response = self._protocol.accept(request)
        response.headers["x-chat-node"] = self.node.name
        response.headers["x-chat-build"] = self.node.build.name
        self._protocol.send_response(response)
        if self._protocol.state is not State.OPEN or self.node.build.helloless:
            return
        try:
            user = self._network.chat(self.node).authenticate(
                query.get("api_key"), query.get("authorization")
            )
        except Refusal as refusal:
            self._send({"type": "connection.error", "connection_id": "", "error": refusal.body})
            self._protocol.send_close(1000)
            return
        self.user = user or ""
        self.connection = self._network.connection_id(self.node, self.user)
        me = {"id": self.user, "mutes": [], "channel_mutes": []}
        self._send({"type": "health.check", "cid": "*", "connection_id": self.connection, "me": me})
        self._network.chat(self.node).announce(self.node, self.user)

    def _send(self, event: object) -> None:
        if self._protocol.state is State.OPEN:
            self._protocol.send_text(msgspec.json.encode(event))

    async def _write_if_there(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # `serve` gets the same error
            await self._write()

    async def _write(self) -> None:
        async with self._writing:
            for data in self._protocol.data_to_send():
                if self.node.build.silent:
                    continue
                if data:
                    await self._stream.send_all(data)
                else:
                    await self._stream.send_eof()
