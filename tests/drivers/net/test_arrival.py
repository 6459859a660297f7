"""Arrival times from the kernel, on real loopback sockets, with and without TLS."""

import socket
import ssl
import struct
import time
from contextlib import AbstractAsyncContextManager

import pytest
import trio
from trio.testing import lockstep_stream_pair, memory_stream_pair
from websockets.http11 import Request
from websockets.server import ServerProtocol

from canary.drivers import AttachError
from canary.drivers.net.arrival import SO_TIMESTAMPNS, TIMESPEC, Dating, Now, date
from canary.drivers.net.stream import MeasuredStream, _TlsRecordCounter
from canary.drivers.network import Sockets
from canary.drivers.websocket import DatedConnection, open_websocket
from canary.events import Stamp
from tests.drivers.https_server import tls_pair
from tests.drivers.net.loopback import loopback

AGE_NS_MAX = 10_000_000_000
"""The limits are written as numbers here, so that a changed one fails a test."""

NOW_AT, NOW_NS = 5000.0, 1_700_000_000_123_456_789


pytestmark = pytest.mark.usefixtures("kernel_stamps")


def control(age_ns: int) -> list[tuple[int, int, bytes]]:
    payload = TIMESPEC.pack(*divmod(NOW_NS - age_ns, 1_000_000_000))
    return [(socket.SOL_SOCKET, SO_TIMESTAMPNS, payload)]


# --- dating -------------------------------------------------------------------------------------------------


def test_a_kernel_timestamp_is_converted_to_monotonic_time():
    assert date(control(250_000_000), NOW_AT, NOW_NS) == (NOW_AT - 0.25, Stamp.KERNEL)
    assert date(control(AGE_NS_MAX), NOW_AT, NOW_NS) == (NOW_AT - 10, Stamp.KERNEL)
    assert date(control(0), NOW_AT, NOW_NS) == (NOW_AT, Stamp.KERNEL)


@pytest.mark.parametrize("age_ns", [-1, AGE_NS_MAX + 1])
def test_a_timestamp_from_the_future_or_long_ago_is_not_used(age_ns):
    assert date(control(age_ns), NOW_AT, NOW_NS) == (NOW_AT, Stamp.USER)


@pytest.mark.parametrize(
    "other",
    [
        [],
        [(socket.SOL_SOCKET, socket.SCM_RIGHTS, TIMESPEC.pack(1, 1))],
        [(socket.SOL_SOCKET, SO_TIMESTAMPNS, struct.pack("i", 1))],
    ],
)
def test_without_a_valid_timestamp_the_time_of_the_read_is_used(other):
    assert date(other, NOW_AT, NOW_NS) == (NOW_AT, Stamp.USER)
    assert date(other + control(1_000_000), NOW_AT, NOW_NS)[1] is Stamp.KERNEL


async def test_the_arrival_time_does_not_depend_on_when_the_program_reads():
    far, near = await loopback()
    with far:
        async with MeasuredStream(near) as stream:
            before = trio.current_time()
            far.sendall(b"heartbeat")
            after = trio.current_time()
            time.sleep(0.2)  # noqa: ASYNC251, this stall must not appear in the timestamp
            assert await stream.receive_some() == b"heartbeat"
            assert stream.arrival.stamp is Stamp.KERNEL
            assert before - 0.001 < stream.arrival.at < after + 0.05


@pytest.mark.parametrize("step_s", [3.0, -3.0, 3600.0])
async def test_the_timestamp_is_not_used_if_the_wall_clock_was_set_since_the_last_read(monkeypatch, step_s):
    far, near = await loopback()
    with far:
        async with MeasuredStream(near) as stream:
            far.sendall(b"1")
            await stream.receive_some()
            assert stream.arrival.stamp is Stamp.KERNEL
            true_ns = time.time_ns
            monkeypatch.setattr(time, "time_ns", lambda: true_ns() + round(step_s * 1e9))
            far.sendall(b"2")
            before = trio.current_time()
            await stream.receive_some()
            assert stream.arrival.stamp is Stamp.USER
            assert stream.arrival.at >= before


async def test_a_wall_clock_that_is_slewed_between_reads_keeps_the_timestamps():
    dating = Dating()
    dating.arrival_of([], Now(NOW_AT, NOW_NS))
    for read in range(1, 5):
        arrival = dating.arrival_of(control(0), Now(NOW_AT + read, NOW_NS + round(read * 1.03e9)))
        assert arrival.stamp is Stamp.KERNEL
    for read, after_ns in ((5, 5.18e9), (6, 6.12e9)):  # set by 60 ms, and then back
        arrival = dating.arrival_of(control(0), Now(NOW_AT + read, NOW_NS + round(after_ns)))
        assert (arrival.at, arrival.stamp) == (NOW_AT + read, Stamp.USER)


async def test_each_read_has_its_own_number():
    far, near = await loopback()
    with far:
        async with MeasuredStream(near) as stream:
            far.sendall(b"12")
            assert await stream.receive_some(1) == b"1"
            first = stream.arrival
            assert await stream.receive_some(1) == b"2"
            assert stream.arrival.read == first.read + 1


async def test_a_stream_in_memory_gets_the_time_of_the_read():
    near, far = memory_stream_pair()
    stream = MeasuredStream(near)
    await far.send_all(b"x")
    before = trio.current_time()
    assert await stream.receive_some() == b"x"
    assert stream.arrival.stamp is Stamp.USER
    assert before <= stream.arrival.at <= trio.current_time()


async def test_a_reset_and_a_close_raise_the_errors_of_a_trio_stream():
    far, near = await loopback()
    far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    far.close()
    stream = MeasuredStream(near)
    with pytest.raises(trio.BrokenResourceError):
        await stream.receive_some()
    await stream.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await stream.receive_some()


async def test_data_passes_in_both_directions_until_the_end():
    far, near = await loopback()
    with far:
        async with MeasuredStream(near) as stream:
            await stream.send_all(b"ping")
            assert far.recv(16) == b"ping"
            far.shutdown(socket.SHUT_WR)
            assert await stream.receive_some() == b""


async def test_a_sender_can_wait_until_the_other_side_reads(autojump_clock, nursery):
    near, far = lockstep_stream_pair()
    stream = MeasuredStream(near)
    with trio.move_on_after(60) as waiting:
        await stream.wait_send_all_might_not_block()
    assert waiting.cancelled_caught
    nursery.start_soon(far.receive_some)
    with trio.fail_after(60):
        await stream.wait_send_all_might_not_block()
        await stream.send_all(b"x")


@pytest.mark.parametrize(
    ("reads", "stamps"),
    [
        ([14], [Stamp.COALESCED]),
        ([7, 7], [Stamp.KERNEL, Stamp.KERNEL]),
        ([3, 5, 6], [Stamp.KERNEL, Stamp.KERNEL, Stamp.KERNEL]),
        ([3, 11], [Stamp.KERNEL, Stamp.COALESCED]),
        ([13, 1], [Stamp.KERNEL, Stamp.KERNEL]),
    ],
)
async def test_a_read_that_completes_several_tls_records_is_coalesced(reads, stamps):
    record = b"\x17\x03\x03\x00\x02ab"
    far, near = await loopback()
    with far:
        async with MeasuredStream(near) as stream:
            stream._records = _TlsRecordCounter()
            far.sendall(record * 2)
            seen = []
            for size in reads:
                assert len(await stream.receive_some(size)) == size
                seen.append(stream.arrival.stamp)
    assert seen == stamps


# --- through the websocket client ---------------------------------------------------------------------------


async def websocket_server(nursery, frames: list[list[bytes]], tls: ssl.SSLContext | None) -> int:
    """Start a server that writes the next list of frames at once for each message that it receives.

    Return its port.
    """

    async def handler(stream: trio.abc.Stream) -> None:
        protocol, asked = ServerProtocol(), iter(frames)
        try:
            async for data in stream:
                protocol.receive_data(data)
                for event in protocol.events_received():
                    if isinstance(event, Request):
                        protocol.send_response(protocol.accept(event))
                    elif event.data == b"next":
                        for frame in next(asked):
                            protocol.send_text(frame)
                written = protocol.data_to_send()
                await stream.send_all(b"".join(written))
                if b"" in written:  # the end
                    break
        except trio.BrokenResourceError:
            pass  # the client has gone without closing TLS

    if tls is None:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        port = listener.socket.getsockname()[1]
    else:
        (listener,) = await trio.open_ssl_over_tcp_listeners(0, tls, host="127.0.0.1", https_compatible=True)
        port = listener.transport_listener.socket.getsockname()[1]
    nursery.start_soon(trio.serve_listeners, handler, [listener])
    return port


@pytest.fixture(params=["plain", "tls"])
def settings(request):
    """Return the TLS settings of server and client, or None for both."""
    return tls_pair() if request.param == "tls" else (None, None)


def dated(port: int, tls: ssl.SSLContext | None) -> AbstractAsyncContextManager[DatedConnection]:
    scheme = "http" if tls is None else "https"
    url = f"{scheme}://127.0.0.1:{port}"
    return open_websocket(Sockets(tls), url, "/", "Chat", lambda *_: AttachError("no"))


async def test_a_message_has_the_kernels_arrival_time(nursery, settings):
    server, client = settings
    port = await websocket_server(nursery, [[b"one"], [b"two"]], server)
    async with dated(port, client) as websocket:
        for expected in (b"one", b"two"):
            before = trio.current_time()
            await websocket.send("next")
            data, arrival = await websocket.receive()
            assert data == expected
            assert arrival.stamp is Stamp.KERNEL
            assert before < arrival.at < trio.current_time()
            assert websocket.alive_at == arrival.at
    nursery.cancel_scope.cancel()


async def test_messages_that_are_read_together_are_coalesced(nursery, settings):
    server, client = settings
    port = await websocket_server(nursery, [[b"one", b"two", b"three"], [b"four"]], server)
    async with dated(port, client) as websocket:
        await websocket.send("next")
        first = [await websocket.receive() for _ in range(3)]
        await websocket.send("next")
        last = await websocket.receive()
    assert [data for data, _ in (*first, last)] == [b"one", b"two", b"three", b"four"]
    stamps = [arrival.stamp for _, arrival in (*first, last)]
    assert stamps == [Stamp.COALESCED] * 3 + [Stamp.KERNEL]
    nursery.cancel_scope.cancel()
