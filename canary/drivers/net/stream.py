"""The stream below every connection to a chat: websockets, HTTP calls, event streams and XMPP.

It makes a connection an instrument. It dates what arrives, adds its socket to the meter of the network path,
and notices if this agent reads more slowly than the chat sends. It lies below TLS, and contains no protocol.
"""

import select
import socket
import ssl
from contextlib import suppress

import trio
from trio.lowlevel import checkpoint, notify_closing, wait_readable, wait_writable

from canary.drivers.net.arrival import CONTROL_BYTES, Arrival, Control, Dating, read_clocks, stamp_arrivals
from canary.drivers.net.path import METER_OF
from canary.drivers.net.tls import offering
from canary.drivers.net.tracing import stage
from canary.events import Stamp
from canary.memory import count_closed_connection

READ_BYTES = 16384
"""The most data of one read. It is processed without a pause, so more would delay heartbeats in a flood."""
KERNEL_BYTES = 128 * 1024
"""The data of one socket that the kernel keeps while this program is busy; Linux doubles it. By default it
keeps megabytes, and after a flood an agent with many sockets would read old data for half a minute.
"""
TLS_HEADER_BYTES = 5

BROKEN = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)
"""What a connection raises when it fails. Any other exception of a stream is a bug."""

_BEHIND_SINCE: dict[MeasuredStream, float] = {}


def unread_since() -> float | None:
    """Return the monotonic time since which more has arrived for some session than could be read.

    It is None if there is no such backlog.
    """
    return min(_BEHIND_SINCE.values(), default=None)


class MeasuredStream(trio.abc.Stream):
    """Wraps a stream that `Network.dial` has opened, and records when the last bytes read had arrived.

    The time is the kernel's (`Stamp.KERNEL`) if it has one, else the moment at which the read returned
    (`Stamp.USER`). The kernel has none if the stream has no socket, if the platform does not support
    timestamps, if the wall clock was set since the previous read, or until shortly after the machine's first
    socket has asked for them.

    It takes the socket from `stream`, which must not be used afterwards. A write that the kernel accepts at
    once is no checkpoint, because the libraries above have several for each message.
    """

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.arrival = Arrival(0, trio.current_time(), Stamp.USER)
        self.is_session = False
        """Set it if the stream is read without a pause. `unread_since` then covers it."""
        self._stream = stream
        self._socket = self._meter = None
        self._records: _TlsRecordCounter | None = None
        if isinstance(stream, trio.SocketStream):
            stamp_arrivals(stream)
            self._socket = socket.socket(fileno=stream.socket.detach())
            self._socket.setblocking(False)
            with suppress(OSError):
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, KERNEL_BYTES)
            self._meter = METER_OF.pop(stream, None)
            if self._meter is not None:
                self._meter.add(self._socket)
        self._dating = Dating(self._socket)

    async def start_tls(
        self, context: ssl.SSLContext, host: str, port: int, *protocols: str
    ) -> trio.SSLStream[MeasuredStream]:
        """Perform a TLS handshake that offers `protocols` by ALPN, and return the stream to use from now on.

        Raises trio.BrokenResourceError if it fails. The server may close the connection without
        `close_notify`, as browsers allow.
        """
        self._records = _TlsRecordCounter()
        with offering(context, *protocols):
            secure = trio.SSLStream(self, context, server_hostname=host, https_compatible=True)
        with stage("tls", host, port):
            await secure.do_handshake()
        return secure

    def is_readable(self) -> bool:
        """Return whether the kernel has unread data, or the end of the connection."""
        if (sock := self._socket or _socket_below(self._stream)) is None:
            return False
        if sock.fileno() < 0:
            return True
        poll = select.poll()
        poll.register(sock.fileno(), select.POLLIN)
        return bool(poll.poll(0))

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if self._socket is None:
            data, control = bytes(await self._stream.receive_some(max_bytes or READ_BYTES)), Control()
        else:
            data, control = await _receive(self._socket, max_bytes or READ_BYTES)
        self.arrival = self._dating.arrival_of(control, read_clocks())
        # TLS returns the records one at a time, and only the last of them arrived at exactly this time.
        if self._records is not None and self._records.count_ended(data) > 1:
            self.arrival = self.arrival.coalesced()
        if len(data) == READ_BYTES and self.is_session and self._socket and self.is_readable():
            _BEHIND_SINCE.setdefault(self, trio.current_time())
        elif _BEHIND_SINCE:
            _BEHIND_SINCE.pop(self, None)
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await (self._stream.send_all(data) if self._socket is None else _send(self._socket, data))

    async def wait_send_all_might_not_block(self) -> None:
        if self._socket is None:
            await self._stream.wait_send_all_might_not_block()
        else:
            await wait_writable(_open(self._socket))

    async def aclose(self) -> None:
        """Close the connection at once. Tasks that read or write it get trio.ClosedResourceError."""
        _BEHIND_SINCE.pop(self, None)
        if self._socket is None:
            await self._stream.aclose()
            return
        if self._socket.fileno() >= 0:
            if self._meter is not None:
                self._meter.remove(self._socket)
            notify_closing(self._socket)
            self._socket.close()
            count_closed_connection()
        await checkpoint()


def _open(sock: socket.socket) -> socket.socket:
    if sock.fileno() < 0:
        raise trio.ClosedResourceError("this stream was closed")
    return sock


async def _receive(sock: socket.socket, max_bytes: int) -> tuple[bytes, Control]:
    while True:
        await wait_readable(_open(sock))
        try:
            return _open(sock).recvmsg(max_bytes, CONTROL_BYTES)[:2]
        except BlockingIOError:
            pass
        except OSError as error:
            raise trio.BrokenResourceError(f"reading failed: {error}") from error


async def _send(sock: socket.socket, data: bytes | bytearray | memoryview) -> None:
    while True:
        try:
            data = memoryview(data)[_open(sock).send(data) :]
        except BlockingIOError:
            pass
        except OSError as error:
            raise trio.BrokenResourceError(f"writing failed: {error}") from error
        if not data:
            return
        await wait_writable(sock)


def _socket_below(stream: object) -> trio.socket.SocketType | None:
    """Return the socket below TLS to a proxy."""
    while isinstance(stream, trio.StapledStream | trio.SSLStream):
        stream = stream.transport_stream if isinstance(stream, trio.SSLStream) else stream.send_stream
    return stream.socket if isinstance(stream, trio.SocketStream) else None


class _TlsRecordCounter:
    def __init__(self) -> None:
        self._header = b""
        self._body_left = 0

    def count_ended(self, data: bytes) -> int:
        # Only the lengths of records are read. They are not encrypted.
        ended, position = 0, 0
        while position < len(data):
            if self._body_left:
                step = min(self._body_left, len(data) - position)
                self._body_left -= step
                ended += not self._body_left
            else:
                step = min(TLS_HEADER_BYTES - len(self._header), len(data) - position)
                self._header += data[position : position + step]
                if len(self._header) == TLS_HEADER_BYTES:
                    self._body_left = int.from_bytes(self._header[3:])
                    self._header = b""
            position += step
        return ended
