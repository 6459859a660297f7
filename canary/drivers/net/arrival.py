"""Arrival times of received bytes, taken from the kernel.

The kernel records when a segment arrives (SO_TIMESTAMPNS), long before this program gets to read it. So a
latency measured from this time does not grow with the program's own load.

Data has arrived when a program could first have read it. The timestamp of a read is that of its last segment,
which may have waited for an earlier one that was lost and resent. `Dating` adds that wait.
"""

import socket
import struct
import sys
import time
from contextlib import suppress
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

    def coalesced(self) -> Arrival:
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
    """Determines when the data read from a socket arrived there.

    The kernel reports the arrival time as Unix time, which is converted to monotonic time. If the system
    clock was changed since the previous read, the time of the read itself is used.

    Without `sock`, the socket that is read, a wait for a resent segment is not noticed.
    """

    __slots__ = ("_offset_ns", "_reads", "_socket")

    def __init__(self, sock: AnySocket | None = None) -> None:
        self._socket = sock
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
        age_s = None if self._socket is None else in_order_age_s(self._socket)
        return -inf if age_s is None else trio.current_time() - age_s


def stamp_arrivals(stream: trio.SocketStream) -> None:
    """Make the kernel add the arrival time to all data that `recvmsg` then reads from `stream`, if it can."""
    if sys.platform == "linux":
        with suppress(OSError):
            stream.socket.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)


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
