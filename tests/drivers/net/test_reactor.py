"""Websockets through the reactor, compared with the client of the websocket library, and their sockets.

The comparison feeds random streams of frames, valid and invalid, to both, cut at every place.
"""

import errno
import select
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from random import Random

import pytest
import trio
import trio.lowlevel
import trio.testing
from trio.testing import lockstep_stream_pair, memory_stream_pair
from websockets.client import ClientProtocol
from websockets.exceptions import ConnectionClosed
from websockets.trio.client import connect
from websockets.uri import parse_uri

from canary.drivers.net.arrival import Arrival
from canary.drivers.net.reactor import (
    READ_BYTES,
    SHARING_MAX,
    SocketLink,
    TlsLink,
    call_at,
    reactor_running,
    unread_since,
)
from canary.drivers.websocket import DatedConnection
from tests.drivers.https_server import tls_pair
from tests.drivers.net.scripted import BINARY, CONTINUATION, ScriptedLink, accept
from tests.support.fast_chat import CLOSE, PING, PONG, TEXT, frame, frames_in
from tests.support.proving import HANG_S

STREAMS, STREAMS_AT_ONCE = 60, 15
"""`make test` compares the first of these streams, `make slow` the others."""
CUTS_MAX = 20
"""Each stream is cut in its first header, at so many random places, and once at all places."""
SIZE_MAX = 300


def random_stream(random: Random) -> bytes:
    """Return some frames as a server sends them.

    Often one of them breaks the protocol, or the last one is not complete.
    """
    frames = [random_frame(random) for _ in range(random.randint(1, 6))]
    if random.random() < 0.5:
        frames.append(frame(random.choice([b"", b"\x03\xe8", b"\x03\xe9bye", b"\x0b\xb9", b"\x03"]), CLOSE))
    data = b"".join(frames)
    return data[: random.randrange(len(data))] if random.random() < 0.2 else data


def random_frame(random: Random) -> bytes:
    size = random.choice([0, 1, 5, 125, 126, 200, SIZE_MAX + 1 if random.random() < 0.1 else 7])
    payload = random.choice([random.randbytes(size), b"x" * size])
    match random.choice(["text", "text", "text", "binary", "parts", "parts", "ping", "pong", "odd"]):
        case "text":
            return frame(b"x" * size, TEXT)
        case "binary":
            return frame(payload, BINARY)
        case "parts":
            parts = [frame(b"one", BINARY), frame(b"two", CONTINUATION), frame(payload, CONTINUATION)]
            first, *middle, last = [bytes([one[0] & 0x7F]) + one[1:] for one in parts]
            return b"".join([first, *middle, frame(b"between", PING), bytes([last[0] | 0x80]) + last[1:]])
        case "ping" | "pong" as kind:
            return frame(payload[:125], PING if kind == "ping" else PONG)
        case _:
            return random.choice(
                [frame(b"", 3), b"\xf1\x01x", b"\x81\x81abcdx", b"\x09\x00", frame(b"x", CONTINUATION)]
            )


def answered(written: bytes) -> list[tuple[int, bytes]]:
    """Return the frames that a client has sent after its request for a websocket."""
    return list(frames_in(bytearray(written.partition(b"\r\n\r\n")[2])))


Seen = tuple[list[bytes], tuple[object, ...], list[tuple[int, bytes]]]
"""Messages, how the connection ended, and the frames with which the client answered."""


def ending(error: ConnectionClosed) -> tuple[object, ...]:
    return type(error), error.rcvd, error.sent, error.rcvd_then_sent, type(error.__cause__)


async def seen_by_library(data: bytes) -> Seen:
    near, far = memory_stream_pair()
    messages, written = [], bytearray()

    async def serve() -> None:
        written.extend(await far.receive_some())
        await far.send_all(accept(bytes(written)) + data)
        await far.send_eof()
        async for part in far:
            written.extend(part)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        options = {"stream": near, "compression": None, "max_size": None, "ping_interval": None}
        async with connect("ws://chat/", **options) as websocket:
            try:
                while True:
                    messages.append(await websocket.recv(decode=False))
            except ConnectionClosed as error:
                ended = ending(error)
    return [message for message in messages if len(message) <= SIZE_MAX], ended, answered(bytes(written))


async def seen_by_canary(cut: Callable[[bytes], list[bytes]], *later: bytes) -> Seen:
    """`later` has the reads after the one that completes the handshake and after `listen`."""
    link, messages = ScriptedLink(cut), []
    protocol = ClientProtocol(parse_uri("ws://chat/"), max_size=SIZE_MAX)
    websocket = DatedConnection(None, link, protocol, max_size=SIZE_MAX)
    await websocket.handshake()

    def take(message: bytes, _: Arrival) -> None:
        messages.append(message)

    websocket.listen(take, lambda: None)
    for data in (*later, b""):
        link.give(data)
    return messages, ending(await websocket.ended()), answered(bytes(link.written))


@pytest.mark.parametrize(
    "seed",
    [
        *range(STREAMS_AT_ONCE),
        *(pytest.param(n, marks=pytest.mark.slow) for n in range(STREAMS_AT_ONCE, STREAMS)),
    ],
)
async def test_any_stream_of_frames_is_decoded_as_by_the_librarys_client(seed):
    random = Random(seed)
    data = random_stream(random)
    expected = await seen_by_library(data)

    places = range(1, len(data))
    for place in {*places[:4], *random.sample(places, min(len(places), CUTS_MAX))}:
        assert await seen_by_canary(lambda head, at=place: [head + data[:at], data[at:]]) == expected
        assert await seen_by_canary(lambda head, at=place: [head, data[:at], data[at:]]) == expected
        assert await seen_by_canary(lambda head: [head], data[:place], data[place:]) == expected
    for place in range(1, 8):
        assert await seen_by_canary(lambda head, at=place: [head[:-at], head[-at:] + data]) == expected
    assert await seen_by_canary(lambda head: [bytes([one]) for one in head + data]) == expected


# --- sockets ------------------------------------------------------------------------------------------------


async def connected() -> tuple[trio.SocketStream, trio.SocketStream]:
    near, far = trio.socket.socketpair()
    return trio.SocketStream(near), trio.SocketStream(far)


async def test_a_socket_passes_on_all_data_and_the_end():
    near, far = await connected()
    received = []
    async with reactor_running() as reactor:
        link = reactor.link(near)
        assert isinstance(link, SocketLink)
        assert (
            link._socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) == 2 * 128 * 1024
        )  # Linux doubles it
        link.receive = lambda data, _: received.append(data)
        await far.send_all(b"one")
        await trio.testing.wait_all_tasks_blocked(0.01)
        link.pause()
        await far.send_all(b"two")
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert received == [b"one"]
        link.resume()
        await trio.testing.wait_all_tasks_blocked(0.01)
        await far.aclose()
        await trio.testing.wait_all_tasks_blocked(0.01)
    assert received == [b"one", b"two", b""]


async def test_data_that_the_other_side_does_not_read_yet_is_kept_and_written_later():
    near, far = await connected()
    data = bytes(range(256)) * 20_000
    async with reactor_running() as reactor:
        link = reactor.link(near)
        link.write(data[:1_000_000])
        link.write(data[1_000_000:])
        with trio.move_on_after(0.05) as waiting:
            await link.wait_written()
        assert waiting.cancelled_caught

        async def close_when_written() -> None:
            await link.wait_written()
            assert link._events == select.EPOLLIN, "epoll would report the socket again and again"
            link.close()

        async with far, trio.open_nursery() as nursery:
            nursery.start_soon(close_when_written)
            received = b"".join([part async for part in far])
        assert received == data


async def test_a_bug_in_one_callback_ends_only_its_own_connection():
    passed, received = [], []

    def fail(data: bytes, _: Arrival) -> None:
        passed.append(data)
        if data:
            raise LookupError

    async with reactor_running() as reactor:
        (first, first_far), (second, second_far) = await connected(), await connected()
        broken, healthy = reactor.link(first), reactor.link(second)
        broken.receive, healthy.receive = fail, lambda data, _: received.append(data)
        async with first_far, second_far:
            await first_far.send_all(b"one")
            while len(passed) < 2:
                await trio.lowlevel.checkpoint()
            await second_far.send_all(b"two")
            while not received:
                await trio.lowlevel.checkpoint()
            healthy.close()
    assert (passed, received) == ([b"one", b""], [b"two"])
    assert isinstance(broken.failure, LookupError)


@pytest.mark.parametrize("is_closed_here", [True, False])
async def test_the_end_of_a_connection_leaves_no_task_waiting_for_its_data_to_be_written(is_closed_here):
    near, far = await connected()
    received = []
    async with reactor_running() as reactor:
        link = reactor.link(near)
        link.receive = lambda data, _: received.append(data)
        link.write(bytes(5_000_000))
        async with far, trio.open_nursery() as nursery:
            nursery.start_soon(link.wait_written)
            await trio.testing.wait_all_tasks_blocked()
            if is_closed_here:
                link.close()
            else:
                await far.aclose()
    assert received == ([] if is_closed_here else [b""])
    assert isinstance(link.failure, ConnectionResetError) is not is_closed_here  # it had unread data


@pytest.mark.parametrize("is_paused", [True, False])
async def test_a_connection_that_is_closed_may_still_be_used(is_paused):
    """As by a driver that takes the last messages, and answers one of them."""
    near, far = await connected()
    async with reactor_running() as reactor, far:
        link = reactor.link(near)
        link.write(bytes(5_000_000))
        if is_paused:
            link.pause()
        link.close()
        link.pause()
        link.resume()
        link.write(b"x")
        with trio.fail_after(HANG_S):
            await link.wait_written()


async def test_a_socket_that_cannot_be_waited_for_is_closed(monkeypatch):
    near, far = await connected()

    def add(*_: object) -> None:
        raise OSError(errno.ENOSPC, "too many sockets")

    async with reactor_running() as reactor, far:
        monkeypatch.setattr(reactor, "add", add)
        with pytest.raises(OSError, match="too many sockets"):
            reactor.link(near)
        with trio.fail_after(HANG_S):
            assert await far.receive_some() == b""


async def test_a_stream_that_can_no_longer_be_written_is_still_read():
    near, far = memory_stream_pair()
    received = []
    async with reactor_running() as reactor:
        link = reactor.link(near)
        link.receive = lambda data, _: received.append(data)
        far.receive_stream.close()
        link.write(b"x")
        await trio.testing.wait_all_tasks_blocked()
        await far.send_stream.send_all(b"the last message")
        await trio.testing.wait_all_tasks_blocked()
        link.close()
    assert received == [b"the last message"]


async def test_a_stream_without_a_socket_sends_also_what_is_written_during_a_send(autojump_clock):
    near, far = lockstep_stream_pair()  # a send lasts until the other side reads
    async with reactor_running() as reactor:
        link, received = reactor.link(near), b""
        for data in (b"one", b"two", b"three"):
            link.write(data)
            await trio.testing.wait_all_tasks_blocked()
        with trio.move_on_after(5):
            while len(received) < len("onetwothree"):
                received += await far.receive_some()
        await link.wait_written()
        link.close()
    assert received == b"onetwothree"


async def test_the_task_ends_with_its_last_connection_and_starts_again():
    async with reactor_running() as first, reactor_running() as second:
        assert first is second
    async with reactor_running() as third:
        assert third is not first


async def test_timers_are_called_in_order_until_they_return_nothing(autojump_clock):
    called = []

    def timer(name: str, times: int) -> Callable[[], float | None]:
        def call() -> float | None:
            called.append((name, round(trio.current_time() - began_at)))
            return trio.current_time() + 2 if len([one for one in called if one[0] == name]) < times else None

        return call

    began_at = trio.current_time()
    async with reactor_running():
        call_at(began_at + 5, timer("late", 1))
        await trio.sleep(1)
        call_at(began_at + 2, timer("early", 3))
        await trio.sleep(10)
    assert called == [("early", 2), ("early", 4), ("late", 5), ("early", 6)]


async def test_only_timers_that_are_due_at_nearly_the_same_time_are_called_together(autojump_clock):
    called_s = []
    began_at = trio.current_time()
    async with reactor_running():
        for after_s in (1.0, 1.4, 2.0):
            call_at(began_at + after_s, lambda: called_s.append(trio.current_time() - began_at))
        await trio.sleep(3)
    assert called_s == pytest.approx([1.0, 1.0, 2.0])


@pytest.mark.parametrize(("others", "joins_at"), [(0, 3.0), (1, 1.0), (SHARING_MAX, 3.0)])
async def test_a_timer_may_join_the_next_one_while_timers_are_few(others, joins_at, autojump_clock):
    called_s = []
    began_at = trio.current_time()
    async with reactor_running():
        for _ in range(others):
            call_at(began_at + 1.0, lambda: None)
        call_at(began_at + 3.0, lambda: called_s.append(trio.current_time() - began_at), may_join=True)
        await trio.sleep(4)
    assert called_s == pytest.approx([joins_at])


async def test_other_tasks_run_while_data_arrives_faster_than_it_is_handled(nursery):
    pairs = [await connected() for _ in range(3)]
    handled, began_at = [], trio.current_time()

    def handle(data: bytes, _: Arrival) -> None:
        ends_at = trio.current_time() + 0.01  # all the time that the reactor takes at once
        while trio.current_time() < ends_at:
            pass
        handled.append(data)

    async def fill(stream: trio.SocketStream) -> None:
        async with stream:
            while True:
                await stream.send_all(b"x" * READ_BYTES)

    async with reactor_running() as reactor:
        links = [reactor.link(near) for near, _ in pairs]
        for link, (_, far) in zip(links, pairs, strict=True):
            link.receive = handle
            nursery.start_soon(fill, far)
        turns = 0
        with trio.fail_after(HANG_S):
            while len(handled) < 20:
                turns += 1
                await trio.lowlevel.checkpoint()
        assert turns >= len(handled) / 2 > 3
        assert began_at < unread_since() < trio.current_time()
        for link in links:
            link.pause()
        await trio.testing.wait_all_tasks_blocked()
        assert unread_since() is None
        for link in links:
            link.close()
        nursery.cancel_scope.cancel()  # it also ends this test


async def test_a_tls_connection_that_breaks_passes_on_the_end_and_has_the_reason():
    server, client = tls_pair("chat.test")
    near, far = await connected()
    received = []
    async with reactor_running() as reactor:
        link = TlsLink(reactor.link(near), client, "chat.test")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.handshake)
            await trio.SSLStream(far, server, server_side=True).do_handshake()
        link.receive = lambda data, _: received.append(data)
        link.write(bytes(5_000_000))
        with trio.move_on_after(0.05) as waiting:
            await link.wait_written()
        assert waiting.cancelled_caught, "the server reads nothing"
        await far.aclose()
        while not received:
            await trio.lowlevel.checkpoint()
    assert received == [b""]
    assert isinstance(link.failure, ConnectionResetError)


async def test_a_tls_connection_can_be_paused_and_ends_with_tls(nursery):
    """The server may leave the connection below open."""
    server, client = tls_pair("chat.test")
    near, far = await connected()
    received, secure = [], trio.SSLStream(far, server, server_side=True)

    async def end() -> None:
        with suppress(trio.BrokenResourceError):  # the other side does not confirm it
            await secure.unwrap()

    async with reactor_running() as reactor, trio.open_nursery() as both:
        link = TlsLink(reactor.link(near), client, "chat.test")
        link.receive = lambda data, _: received.append(data)
        both.start_soon(link.handshake)
        await secure.do_handshake()
        await trio.testing.wait_all_tasks_blocked(0.01)
        link.pause()
        await secure.send_all(b"one")
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert received == []
        link.resume()
        both.start_soon(end)
        with trio.fail_after(HANG_S):
            while len(received) < 2:
                await trio.lowlevel.checkpoint()
    await trio.aclose_forcefully(far)
    assert received == [b"one", b""]


async def test_a_tls_handshake_ends_when_the_connection_is_closed(nursery):
    near, far = await connected()
    async with reactor_running() as reactor, far:
        link = TlsLink(reactor.link(near), ssl.create_default_context(), "chat.test")

        async def close() -> None:
            await trio.testing.wait_all_tasks_blocked()
            link.close()

        nursery.start_soon(close)
        with trio.fail_after(HANG_S), pytest.raises(ConnectionResetError):
            await link.handshake()


@pytest.mark.parametrize(("size", "times"), [(1, 3), (7, 3), (100_000, 5_000)])
async def test_tls_works_however_its_records_are_cut(size, times):
    server, client = tls_pair("chat.test")
    near, far = memory_stream_pair()
    received = bytearray()

    async def serve() -> None:
        secure = trio.SSLStream(Pieces(far, size), server, server_side=True, https_compatible=True)
        while data := await secure.receive_some():
            await secure.send_all(bytes(data).upper() * times)
        await secure.aclose()

    async with reactor_running() as reactor, trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        link = TlsLink(reactor.link(near), client, "chat.test")
        await link.handshake()
        link.receive = lambda data, _: received.extend(data)
        link.write(b"heartbeat")
        with trio.fail_after(HANG_S):
            while len(received) < 9 * times:
                await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    link.close()
    assert received == b"HEARTBEAT" * times


class Pieces(trio.abc.Stream):
    """Sends everything in pieces of at most `size` bytes."""

    def __init__(self, stream: trio.abc.Stream, size: int) -> None:
        self._stream = stream
        self._size = size

    async def send_all(self, data: bytes) -> None:
        for place in range(0, len(data), self._size):
            await self._stream.send_all(data[place : place + self._size])
            await trio.lowlevel.checkpoint()

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        return await self._stream.receive_some(max_bytes)

    async def aclose(self) -> None:
        await self._stream.aclose()


async def test_connections_are_opened_in_turn_but_do_not_wait_for_those_that_hang(autojump_clock):
    async def begin(lasting_s: float) -> None:
        async with reactor.turn_to_connect():
            begun.append(round(trio.current_time() - began_at, 4))
            await trio.sleep(lasting_s)

    async with reactor_running() as reactor:
        for lasting_s, expected in ((60, [0.0] * 8 + [0.005, 0.01]), (0.001, [0.0] * 8 + [0.001] * 2)):
            began_at, begun = trio.current_time(), list[float]()
            async with trio.open_nursery() as connecting:
                for _ in range(10):
                    connecting.start_soon(begin, lasting_s)
            assert begun == expected
