"""The network backend below httpcore: it gives a pool one connection that is already open.

So a call can connect before it is due, on the same way as a websocket: with its timeouts, pin and proxy.
httpcore repeats a request on a new connection if the server has not accepted it. It gets no second connection
here, so a heartbeat is never sent twice.
"""

import ssl
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import httpcore
import trio
from trio.lowlevel import ParkingLot

from canary.drivers.net.arrival import Arrival
from canary.drivers.net.background import BackgroundTasks
from canary.drivers.net.goaway import GoawayFilter
from canary.drivers.net.stream import BROKEN, MeasuredStream
from canary.drivers.text import error_text

UNREAD_BYTES_MAX = 65536
"""While more of an answer than this is unread, nothing more is read from its socket."""
QUOTED_BYTES = 40
"""How much of an answer that is not HTTP an error shows."""


class BackendStream(httpcore.AsyncNetworkStream):
    """Wraps `stream`, which is `measured` or TLS above it. Its owner must call `aclose`.

    A task reads it all the time, because only that shows whether and when the server ends an idle connection:
    a readable socket may have just a session ticket of TLS, or a ping of HTTP/2.
    """

    def __init__(self, stream: trio.abc.Stream, measured: MeasuredStream) -> None:
        self.measured = measured
        self.arrival = measured.arrival
        """That of the data which `read` has last returned."""
        self.on_drained: Callable[[], None] | None = None
        """Called when httpcore has passed on all that it has read, and asks for more."""
        self.ended_at: float | None = None
        """When the server closed the connection or announced that, if it has."""
        self.failure: Exception | None = None
        """What has broken the connection. The pool of httpcore removes the cause from its errors."""
        self.has_sent = False
        """Whether a part of the current request has left."""
        self._tls = stream if isinstance(stream, trio.SSLStream) else None
        self.is_http2 = self._tls is not None and self._tls.selected_alpn_protocol() == "h2"
        self._stream = stream
        self._unsent = b""
        self._unread: deque[tuple[bytes, Arrival]] = deque()
        self._unread_bytes = 0
        self._is_closed = self._is_complete = self._has_answer = False
        self._filled, self._emptied = ParkingLot(), ParkingLot()
        self._tasks = BackgroundTasks()
        self._tasks.start(self._read_ahead, self._fail)

    async def _read_ahead(self) -> None:
        try:
            await self._read_until_end()
        except Exception as error:  # noqa: BLE001 - also a bug: `read` raises it
            self._fail(error)
        self._end()
        await self.measured.aclose()

    async def _read_until_end(self) -> None:
        frames = GoawayFilter() if self.is_http2 else None
        while data := bytes(await self._stream.receive_some()):
            if frames is not None:
                data = frames.feed(data)
                if frames.is_ending and self.ended_at is None:
                    self.ended_at = self.measured.arrival.at
            if data:
                self._unread.append((data, self.measured.arrival))
                self._unread_bytes += len(data)
                self._filled.unpark_all()
            while self._unread_bytes > UNREAD_BYTES_MAX:
                await self._emptied.park()

    def _fail(self, error: Exception) -> None:
        self.failure = error
        self._end()

    def _end(self) -> None:
        if self.ended_at is None:
            self.ended_at = trio.current_time()
        self._is_complete = True
        self._filled.unpark_all()

    @property
    def is_open(self) -> bool:
        return not self._is_closed and self.ended_at is None

    def is_quiet(self) -> bool:
        """Return whether the server has sent nothing that forbids a further request."""
        if not self.is_open or (self._unread and not self.is_http2):
            return False
        return not self.measured.is_readable()  # the end may have arrived while the agent was busy

    def begin_request(self) -> None:
        self.has_sent = self._has_answer = False

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        """Keep data until the next `read` or `flush`, so that a request leaves in one packet."""
        self._unsent += buffer

    async def flush(self) -> None:
        if self._unsent:
            data, self._unsent, self.has_sent = self._unsent, b"", True
            with suppress(*BROKEN):  # the server may have answered before; if not, the read has the reason
                await self._stream.send_all(data)

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if self.on_drained is not None:
            self.on_drained()
        if timeout is None:  # a cancel scope costs CPU time, and most callers have their own
            return await self._read()
        with trio.move_on_after(timeout):
            return await self._read()
        raise httpcore.ReadTimeout(f"no data within {timeout:g} s")

    async def _read(self) -> bytes:
        await self.flush()
        while not (self._unread or self._is_complete or self._is_closed):
            await self._filled.park()
        if self._is_closed:
            raise httpcore.ReadError("the connection was closed")
        if not self._unread:
            if isinstance(self.failure, BROKEN):
                raise httpcore.ReadError(error_text(self.failure))
            if self.failure is not None:
                raise self.failure
            return b""
        data, self.arrival = self._unread.popleft()
        self._unread_bytes -= len(data)
        self._emptied.unpark()
        # h11 would wait for the end of the headers, and another protocol would look like a silent server.
        if not (self._has_answer or self.is_http2 or b"HTTP/".startswith(data[:5])):
            raise httpcore.RemoteProtocolError(f"its answer begins with {data[:QUOTED_BYTES]!r}")
        self._has_answer = True
        return data

    async def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,
    ) -> BackendStream:
        """Return at once, because the handshake is done."""
        return self

    def get_extra_info(self, info: str) -> Any:
        return self._tls if info == "ssl_object" else None

    async def aclose(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._tasks.cancel()
            self._filled.unpark_all()
            await trio.aclose_forcefully(self.measured)


class OneStreamBackend(httpcore.AsyncNetworkBackend):
    """Gives `stream` to the first connection of a pool, and refuses any further one."""

    def __init__(self, stream: BackendStream) -> None:
        self._streams = [stream]

    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[httpcore.SOCKET_OPTION] | None = None,
    ) -> BackendStream:
        if not self._streams:
            raise httpcore.RemoteProtocolError("Server disconnected without accepting the request.")
        return self._streams.pop()
