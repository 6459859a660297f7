"""TCP relays that can fail: `Relays` runs them in a thread, and `Relay.mode` sets how each of them treats its
connections.
"""

import asyncio
import threading
from contextlib import suppress
from enum import Enum, auto

CUT_BYTES = 40
"""The part of an answer that passes in mode CUT: the first line and a little more."""


class Mode(Enum):
    PASS = auto()
    REFUSE = auto()
    """Reset every connection."""
    HANG = auto()
    """Accept connections and data, and forward nothing."""
    CUT = auto()
    """Forward requests, and reset the connection after the first bytes of the answer."""
    UNREADY = auto()
    """Answer each HTTP request with status 503."""
    UNAUTHORIZED = auto()
    """Answer each HTTP request with status 401."""


ANSWERS = {Mode.UNREADY: "503 Service Unavailable", Mode.UNAUTHORIZED: "401 Unauthorized"}
"""The status lines with which a relay answers in place of its target."""


class Relay:
    """One address on loopback in front of a target."""

    def __init__(self, host: str, port: int, loop: asyncio.AbstractEventLoop) -> None:
        self._target = host, port
        self._loop = loop
        self._mode = Mode.PASS
        self._open: set[asyncio.StreamWriter] = set()
        self._passing = asyncio.Event()
        self._server: asyncio.Server | None = None

    @property
    def address(self) -> str:
        host, port = self._server.sockets[0].getsockname()
        return f"{host}:{port}"

    def set(self, mode: Mode) -> None:
        """Change the mode. Connections that are open are reset, except for HANG, which holds their data."""
        asyncio.run_coroutine_threadsafe(self._change(mode), self._loop).result(10)

    async def start(self) -> None:
        self._passing.set()
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)

    def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for writer in self._open:
            writer.transport.abort()

    async def _change(self, mode: Mode) -> None:
        self._mode = mode
        if mode is Mode.HANG:
            self._passing.clear()
            return
        self._passing.set()
        for writer in self._open:
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._mode is Mode.REFUSE:
            writer.transport.abort()
            return
        if answer := ANSWERS.get(self._mode):
            await self._answer(reader, writer, answer)
            return
        try:
            up_reader, up_writer = await asyncio.open_connection(*self._target)
        except OSError:
            writer.transport.abort()
            return
        pair = {writer, up_writer}
        self._open |= pair
        try:
            await asyncio.gather(
                self._forward(reader, up_writer, False), self._forward(up_reader, writer, True)
            )
        except OSError:
            pass
        finally:
            self._open -= pair
            for each in pair:
                each.transport.abort()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, status: str) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(f"HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n".encode())
            await writer.drain()
        writer.close()

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_answer: bool
    ) -> None:
        while data := await reader.read(65536):
            await self._passing.wait()
            if is_answer and self._mode is Mode.CUT:
                writer.write(data[:CUT_BYTES])
                await writer.drain()
                raise ConnectionResetError
            writer.write(data)
            await writer.drain()
        if writer.can_write_eof():
            writer.write_eof()


class Relays:
    """Runs relays in a thread of their own inside `with`."""

    def __enter__(self) -> Relays:
        self._loop = asyncio.new_event_loop()
        self._relays: list[Relay] = []
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        return self

    def to(self, address: str) -> Relay:
        """Start a relay to `host:port`."""
        host, _, port = address.partition(":")
        relay = Relay(host, int(port), self._loop)
        asyncio.run_coroutine_threadsafe(relay.start(), self._loop).result(10)
        self._relays.append(relay)
        return relay

    def __exit__(self, *_: object) -> None:
        async def cancel_all() -> None:
            for relay in self._relays:
                relay.close()
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await asyncio.sleep(0.1)  # the transports close in the next passes of the loop

        asyncio.run_coroutine_threadsafe(cancel_all(), self._loop).result(10)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        self._loop.close()
