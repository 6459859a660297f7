"""Reads the state of a TCP connection from Linux: `struct tcp_info` of `<linux/tcp.h>`."""

import socket
import struct

import trio

AnySocket = socket.socket | trio.socket.SocketType

LAST_DATA_RECV = struct.Struct("=52xI")
"""Milliseconds since a segment arrived in order, as one that fills a gap does. See `tcp_event_data_recv` in
`net/ipv4/tcp_input.c`."""

RCV_OOOPACK = struct.Struct("=224xI")
"""The number of segments that have arrived out of order. Older kernels return a shorter structure."""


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
