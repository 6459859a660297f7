"""Arrival times on a real TCP connection that loses packets. A socket filter drops them: see socket(7)."""

import ctypes
import select
import socket
import struct
import time
from contextlib import contextmanager

import pytest
import trio

from canary.drivers.net.stream import MeasuredStream
from tests.drivers.net.loopback import loopback
from tests.support.proving import HANG_S

pytestmark = pytest.mark.usefixtures("kernel_stamps")

SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
LOAD_LENGTH, JUMP_IF_GREATER, KEEP_BYTES = 0x80, 0x25, 0x06
LONG, SHORT = b"m" * 500, b"u"
TOLERANCE_S = 0.025
"""Two of the longest ticks of a kernel, and a margin."""


@contextmanager
def long_packets_dropped(sock):
    steps = [
        (LOAD_LENGTH, 0, 0, 0),
        (JUMP_IF_GREATER, 0, 1, len(LONG)),
        (KEEP_BYTES, 0, 0, 0),
        (KEEP_BYTES, 0, 0, len(LONG)),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    try:
        sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
    except PermissionError:
        pytest.skip("this kernel lets only root filter a TCP socket")
    yield
    sock.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)


def send_with_a_loss(far, near):
    """Lose the first of two packets for a while. Return the times between which both became readable."""
    far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with long_packets_dropped(near):
        far.sendall(LONG)
        far.sendall(SHORT)
        assert not select.select([near], [], [], 0.15)[0]
        unreadable_at = trio.current_time()
    assert select.select([near], [], [], HANG_S)[0]
    return unreadable_at, trio.current_time()


@pytest.mark.parametrize("busy_s", [0.0, 0.3], ids=["idle", "busy"])
async def test_data_behind_a_resent_packet_arrives_when_it_becomes_readable(busy_s):
    far, near = await loopback()
    with far, near.socket.dup() as watched:
        async with MeasuredStream(near) as stream:
            unreadable_at, readable_at = send_with_a_loss(far, watched)
            time.sleep(busy_s)  # noqa: ASYNC251 - this stall must not appear in the arrival time
            data, arrival = await stream.receive_some(), stream.arrival
    assert data == LONG + SHORT
    assert unreadable_at - TOLERANCE_S <= arrival.at <= readable_at + 0.2  # well below the stall
