"""Simulates the wide-area network between regions with relays that delay, hold back or cut connections.

The relays forward bytes without interpreting them. A link leads from the clients of one region to the nodes
of another, and has one relay per node. In each direction, a relay forwards every chunk `delay +- jitter`
after it arrived, in order.
"""

import asyncio
import socket
import struct
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from enum import StrEnum
from random import Random

from cluster.addresses import CHAT_PORT, Layout

CHUNK_BYTES = 65536
# The number of chunks in transit in one direction of a connection. With a delay of 90 ms, it allows 46 MB/s,
# far more than a chat needs. When it is reached, the relay stops reading and TCP slows the sender down, so a
# stalled link holds at most 4 MB per direction.
CHUNKS_UNDER_WAY_MAX = 64


Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class LinkState(StrEnum):
    OPEN = "open"
    STALLED = "stalled"
    CUT = "cut"


@dataclass(slots=True, eq=False)
class Link:
    """The connections from the clients of one region to the nodes of another."""

    relays: tuple[tuple[str, str], ...]
    """Pairs of (address of the relay, address of the node)."""
    delay_s: float
    jitter_s: float
    random: Random
    port: int = CHAT_PORT
    state: LinkState = LinkState.OPEN
    _flowing: asyncio.Event = field(default_factory=asyncio.Event)
    _servers: list[asyncio.Server] = field(default_factory=list)
    _connections: set[asyncio.Task[None]] = field(default_factory=set)

    async def open(self) -> None:
        """Start the relays. Raises OSError if an address is in use."""
        self._flowing.set()
        for listen_host, node_host in self.relays:
            server = await asyncio.start_server(self._handler(node_host), listen_host, self.port)
            self._servers.append(server)

    def stall(self) -> None:
        """Hold back every byte, in both directions, until `heal`. Connections stay open."""
        self._flowing.clear()
        self.state = LinkState.STALLED

    async def cut(self) -> None:
        """Reset every connection and refuse new ones until `heal`."""
        await self.close()
        self.state = LinkState.CUT

    async def heal(self) -> None:
        """End a stall or a cut. Bytes that a stall held back are forwarded in order."""
        if not self._servers:
            await self.open()
        self._flowing.set()
        self.state = LinkState.OPEN

    async def close(self) -> None:
        """Stop the relays and reset their connections."""
        for server in self._servers:
            server.close()
        connections = list(self._connections)
        for connection in connections:
            connection.cancel()
        await asyncio.gather(*connections, return_exceptions=True)
        self._servers.clear()

    def _handler(self, node_host: str) -> Handler:
        """Return the function that serves new connections to a node."""

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.current_task()
            assert task is not None
            self._connections.add(task)
            try:
                await self._relay(node_host, reader, writer)
            except asyncio.CancelledError:
                # The link was cut. Both ends have been reset, and no other code waits for this task.
                return
            finally:
                self._connections.discard(task)

        return accept

    async def _relay(
        self, node_host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect to the node and forward bytes in both directions until the connection ends."""
        ends = [writer]
        try:
            # A connection is established only after its first packet has crossed the link.
            await asyncio.sleep(self._latency_s())
            await self._flowing.wait()
            node_reader, upstream = await asyncio.open_connection(node_host, self.port)
            ends.append(upstream)
            async with asyncio.TaskGroup() as directions:
                directions.create_task(self._forward(reader, upstream))
                directions.create_task(self._forward(node_reader, writer))
            for end in ends:
                end.close()
        except* OSError:
            # The node refused the connection, or one end reset it. The other end is reset below.
            pass
        finally:
            for end in ends:
                if not end.is_closing():
                    _reset(end)

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward one direction of a connection, up to and including the end of its stream."""
        under_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_UNDER_WAY_MAX)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._read(reader, under_way))
            tasks.create_task(self._write(under_way, writer))

    async def _read(
        self, reader: asyncio.StreamReader, under_way: asyncio.Queue[tuple[float, bytes]]
    ) -> None:
        chunk = b"-"
        while chunk:
            chunk = await reader.read(CHUNK_BYTES)
            await under_way.put((asyncio.get_running_loop().time() + self._latency_s(), chunk))

    async def _write(
        self, under_way: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter
    ) -> None:
        while True:
            due, chunk = await under_way.get()
            # If a chunk has a shorter latency than the one before it, it still waits for that one, because
            # TCP keeps the order.
            await asyncio.sleep(due - asyncio.get_running_loop().time())
            await self._flowing.wait()
            if not chunk:
                writer.write_eof()
                return
            writer.write(chunk)
            await writer.drain()

    def _latency_s(self) -> float:
        return self.delay_s + self.random.uniform(-self.jitter_s, self.jitter_s)


def _reset(writer: asyncio.StreamWriter) -> None:
    """Close a connection at once with a TCP reset. Unsent data is dropped."""
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


class Wan:
    """All links of a cluster."""

    def __init__(self, layout: Layout, delay_s: float, jitter_s: float) -> None:
        self._links = {
            (client_region, node_region): Link(
                tuple(
                    (layout.relay_host(client_region, node), node.host) for node in layout.shard(node_region)
                ),
                delay_s,
                jitter_s,
                # The seed is fixed, so each link has the same jitter in every run. No behaviour depends on
                # it.
                Random(f"{client_region} {node_region}"),
            )
            for client_region, node_region in layout.links()
        }

    async def open(self) -> None:
        """Start all relays. Raises OSError if an address is in use."""
        for link in self._links.values():
            await link.open()

    async def close(self) -> None:
        for link in self._links.values():
            await link.close()

    def link(self, client_region: str, node_region: str) -> Link:
        """Return the link from the clients of `client_region` to the nodes of `node_region`.

        Raises KeyError if there is no such link.
        """
        return self._links[client_region, node_region]

    def states(self) -> dict[str, str]:
        """Return the state of each link, such as {"us-east->singapore": "open"}."""
        return {
            f"{client_region}->{node_region}": link.state
            for (client_region, node_region), link in self._links.items()
        }
