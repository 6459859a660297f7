"""Reads the state of a TCP connection from Linux: `struct tcp_info` of `<linux/tcp.h>`."""

import socket
import struct
from typing import NamedTuple

import trio

AnySocket = socket.socket | trio.socket.SocketType

LAST_DATA_RECV = struct.Struct("=52xI")
"""Milliseconds since a segment arrived in order, as one that fills a gap does. See `tcp_event_data_recv` in
`net/ipv4/tcp_input.c`."""

RCV_OOOPACK = struct.Struct("=224xI")
"""The number of segments that have arrived out of order. Older kernels return a shorter structure."""

STATE = struct.Struct("=2xB65xI28xI16xQ20xIII64xI")
"""The fields of `TcpState`."""

DELAYED_ACK_US = 50_000
"""Linux usually delays an acknowledgement by up to 40 ms."""


def in_order_age_s(sock: AnySocket) -> float | None:
    """Return the seconds since data last became readable, to a tick of the kernel: 1 to 10 ms.

    Returns None if all segments of the connection have arrived in order, or if the socket has no `TCP_INFO`.
    """
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, RCV_OOOPACK.size)
    except OSError:
        return None
    if len(info) == RCV_OOOPACK.size and RCV_OOOPACK.unpack(info) == (0,):
        return None
    age_ms: int = LAST_DATA_RECV.unpack_from(info)[0]
    return age_ms / 1000


class TcpState(NamedTuple):
    """Some fields of `struct tcp_info`, in its order. The counts are those since the connection opened."""

    timeouts: int = 0
    """How often in a row the oldest unacknowledged segment has timed out: `tcpi_retransmits`."""
    smoothed_round_trip_us: int = 0
    resent: int = 0
    bytes_acked: int = 0
    shortest_round_trip_us: int = 0
    data_segments_in: int = 0
    data_segments_out: int = 0
    out_of_order: int = 0

    @property
    def round_trip_s(self) -> float:
        # The smoothed value includes the time for which a server delays an acknowledgement, to send it with
        # its answer. The shortest one does not, but needs five minutes to follow a longer route.
        has_grown = self.smoothed_round_trip_us > self.shortest_round_trip_us + DELAYED_ACK_US
        return (self.smoothed_round_trip_us if has_grown else self.shortest_round_trip_us) / 1e6


def tcp_state(sock: AnySocket) -> TcpState | None:
    """Return the state of a connection, or None if the kernel lacks one of the fields."""
    try:
        return TcpState._make(STATE.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, STATE.size)))
    except OSError, struct.error:
        return None
