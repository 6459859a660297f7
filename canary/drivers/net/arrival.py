"""Arrival times of received bytes, taken from the kernel.

The kernel records when a segment arrives (SO_TIMESTAMPNS), long before this program gets to read it. So a
latency measured from this time does not grow with the program's own load. `ArrivalStream` lies below TLS: it
sees encrypted records, and it contains nothing about frames or heartbeats.

Data has arrived when a program could first have read it. The timestamp of a read is that of its last segment,
which may have waited for an earlier one that was lost and resent. `Dating` adds that wait.
"""

import errno
import socket
import struct
import sys
import time
from math import inf

import trio
from msgspec import Struct

from canary.drivers.net.tcp_info import AnySocket, in_order_age_s
from canary.events import Stamp

SO_TIMESTAMPNS = 35
"""The number of the socket option and of its control message on Linux.

Python's `socket` module has no name for it.
"""
TIMESPEC = struct.Struct("@ll")
CONTROL_BYTES = socket.CMSG_SPACE(TIMESPEC.size) if sys.platform == "linux" else 0
READ_BYTES = 65536
"""The default size of a read. It is the same as in trio's own SocketStream."""
AGE_NS_MAX = 10 * 1_000_000_000
"""A timestamp older than 10 s means that the wall clock was set, not that the data waited. Data that was left
unread for longer than a session's own liveness limit needs no exact arrival time.
"""
STEP_NS_MAX = 50 * 1_000_000
"""The largest difference, 50 ms, by which wall clock and monotonic clock may drift apart between two reads. A
clock that is slewed drifts by a thousandth of the elapsed time. An error below this limit does not change a
verdict.
"""
WAIT_MIN_S = 0.005
"""A shorter wait for a resent segment is ignored. TCP counts time in ticks of the kernel, usually of 4 ms."""
TLS_HEADER_BYTES = 5

SOL_SOCKET, KERNEL, USER = socket.SOL_SOCKET, Stamp.KERNEL, Stamp.USER
"""Constants, because looking them up in their module or class for each read costs measurable time."""

Control = list[tuple[int, int, bytes]]
"""The control messages that the kernel returns with received bytes: level, type and payload of each."""


class Arrival(Struct, frozen=True, gc=False):
    """The time at which received data arrived, and whether the kernel or this program measured it."""

    read: int
    """The number of the read. Frames with the same number arrived in the same read."""
    at: float
    """The arrival time in monotonic seconds, comparable with `trio.current_time()`."""
    stamp: Stamp

    def coalesced(self) -> "Arrival":
        """Return the arrival of an earlier message of the same read.

        The kernel's time is only an upper bound for it.
        """
        return Arrival(self.read, self.at, Stamp.COALESCED) if self.stamp is KERNEL else self


class Now:
    """The present time on both clocks: `at` in monotonic seconds, and `ns` as Unix time in nanoseconds."""

    __slots__ = ("at", "ns", "offset_ns")

    def __init__(self, at: float, ns: int) -> None:
        self.at = at
        self.ns = ns
        self.offset_ns = ns - round(at * 1e9)


def read_clocks() -> Now:
    """Return the present time."""
    return Now(trio.current_time(), time.time_ns())


class Dating:
    """Base class that determines when the data read from a socket arrived there.

    The kernel reports the arrival time as Unix time, which is converted to monotonic time. If the system
    clock was changed since the previous read, the time of the read itself is used.

    Without `sock`, the socket that is read, a wait for a resent segment is not noticed.
    """

    __slots__ = ("_dated_socket", "_offset_ns", "_reads")

    def __init__(self, sock: AnySocket | None = None) -> None:
        self._dated_socket = sock
        self._offset_ns = read_clocks().offset_ns
        self._reads = 0

    def arrival_of(self, control: Control, now: Now) -> Arrival:
        """Count a read, and return when its bytes arrived.

        `control` are the control messages that the kernel returned with the bytes, and `now` is a time after
        the read.
        """
        self._reads += 1
        was_ns, self._offset_ns = self._offset_ns, now.offset_ns
        if -STEP_NS_MAX <= now.offset_ns - was_ns <= STEP_NS_MAX:
            at, stamp = date(control, now.at, now.ns)
            if now.at - at > WAIT_MIN_S and (in_order_at := self._in_order_at()) - at > WAIT_MIN_S:
                # An upper bound, because further data may have arrived since the read.
                at, stamp = min(in_order_at, now.at), Stamp.COALESCED
            return Arrival(self._reads, at, stamp)
        return Arrival(self._reads, now.at, USER)

    def _in_order_at(self) -> float:
        """Return when data last became readable, or -inf if the timestamps need no correction."""
        age_s = None if self._dated_socket is None else in_order_age_s(self._dated_socket)
        return -inf if age_s is None else trio.current_time() - age_s


class ArrivalStream(Dating, trio.abc.HalfCloseableStream):
    """A byte stream that wraps another one, and records in `arrival` when the last bytes read had arrived.

    The time is the kernel's (`Stamp.KERNEL`) if it has one, else the moment at which the read returned
    (`Stamp.USER`). The kernel has none if the stream has no socket, if the platform does not support
    timestamps, if the wall clock was set since the previous read, or until shortly after the machine's first
    socket has asked for them.

    Set `tls` if the bytes are encrypted. A read that completes several TLS records is then marked
    `Stamp.COALESCED`, because only the last of them arrived at exactly this time.
    """

    # Without TLS, the reader of the frames can see from `Arrival.read` which of them share a read. With TLS
    # it cannot, because the layers above return the frames one at a time.

    def __init__(self, stream: trio.abc.HalfCloseableStream, tls: bool = False) -> None:
        self._stream = stream
        is_stamped = isinstance(stream, trio.SocketStream) and stamp_arrivals(stream)
        self._socket = stream.socket if isinstance(stream, trio.SocketStream) and is_stamped else None
        super().__init__(self._socket)
        self._records = _TlsRecordCounter() if tls else None
        self.arrival = Arrival(0, trio.current_time(), Stamp.USER)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        control: Control = []
        if self._socket is None:
            data = bytes(await self._stream.receive_some(max_bytes))
        else:
            data, control = await _receive(self._socket, max_bytes or READ_BYTES)
        self.arrival = self.arrival_of(control, read_clocks())
        if self._records is not None and self._records.count_ended(data) > 1:
            self.arrival = self.arrival.coalesced()
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()


def stamp_arrivals(stream: trio.SocketStream) -> bool:
    """Make the kernel add the arrival time to all data that `recvmsg` then reads from `stream`.

    Returns False if the kernel cannot do that.
    """
    if sys.platform != "linux":
        return False
    try:
        stream.socket.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
    except OSError:
        return False
    return True


async def _receive(sock: trio.socket.SocketType, max_bytes: int) -> tuple[bytes, Control]:
    # SocketStream.receive_some does the same, but does not return the control messages.
    try:
        data, control, _flags, _address = await sock.recvmsg(max_bytes, CONTROL_BYTES)
    except OSError as error:
        if error.errno in (errno.EBADF, errno.ENOTSOCK):
            raise trio.ClosedResourceError("this stream was closed") from None
        raise trio.BrokenResourceError(f"reading failed: {error}") from error
    return data, control


def date(control: Control, now_at: float, now_ns: int) -> tuple[float, Stamp]:
    """Return when received bytes arrived, in monotonic seconds, and which clock measured it.

    `now_at` (monotonic seconds) and `now_ns` (Unix nanoseconds) are the present time; they convert the
    kernel's timestamp in `control`. The result is `now_at` if there is no timestamp, or if it is from the
    future or older than 10 s, which means that the wall clock was set.
    """
    for level, kind, payload in control:
        if kind == SO_TIMESTAMPNS and level == SOL_SOCKET and len(payload) == TIMESPEC.size:
            seconds, nanoseconds = TIMESPEC.unpack(payload)
            age_ns = now_ns - seconds * 1_000_000_000 - nanoseconds
            if 0 <= age_ns <= AGE_NS_MAX:
                return now_at - age_ns / 1e9, KERNEL
    return now_at, USER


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
