"""What the stream below the libraries notices besides arrival times, and the turns to connect."""

import socket

import pytest
import trio

from canary.drivers.net.stream import MeasuredStream, unread_since
from canary.drivers.net.turns import turn_to_connect
from tests.drivers.net.loopback import loopback


async def test_the_kernel_keeps_little_unread_data():
    far, near = await loopback()
    with far:
        async with MeasuredStream(near) as stream:
            assert stream._socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) == 2 * 128 * 1024  # doubled


@pytest.mark.parametrize("ending", ["read", "closed"])
@pytest.mark.parametrize("is_session", [True, False])
async def test_a_session_is_behind_until_its_socket_is_empty(is_session, ending):
    far, near = await loopback()
    with far:
        async with MeasuredStream(near) as stream:
            stream.is_session = is_session
            far.sendall(bytes(3 * 16384))
            await stream.receive_some()
            since = unread_since()
            await stream.receive_some()
            assert unread_since() == since
            assert (since is not None) == is_session
            await (stream.receive_some() if ending == "read" else stream.aclose())
            assert unread_since() is None


async def test_a_write_waits_until_the_other_side_has_read_and_ends_when_the_stream_is_closed(nursery):
    far, near = await loopback()
    data, stream = bytes(range(256)) * 40_000, MeasuredStream(near)

    async def write() -> None:
        await stream.send_all(data)
        with pytest.raises(trio.ClosedResourceError):
            await stream.send_all(data)

    async with trio.SocketStream(trio.socket.from_stdlib_socket(far)) as reader, trio.open_nursery() as both:
        both.start_soon(write)
        received = bytearray()
        while len(received) < len(data):
            received += await reader.receive_some(len(data) - len(received))
        await stream.aclose()
    assert received == data


async def test_connections_are_opened_in_turn_but_do_not_wait_for_those_that_hang(autojump_clock):
    async def begin(lasting_s: float) -> None:
        async with turn_to_connect():
            begun.append(round(trio.current_time() - began_at, 4))
            await trio.sleep(lasting_s)

    for lasting_s, expected in ((60, [0.0] * 8 + [0.005, 0.01]), (0.001, [0.0] * 8 + [0.001] * 2)):
        began_at, begun = trio.current_time(), list[float]()
        async with trio.open_nursery() as connecting:
            for _ in range(10):
                connecting.start_soon(begin, lasting_s)
        assert begun == expected
