"""Fixtures: a shard of three nodes in memory, and a server whose answers the test chooses."""

import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest
import trio
from trio.testing import MockClock, memory_stream_pair
from websockets.http11 import Request
from websockets.protocol import State
from websockets.server import ServerProtocol

from canary.config import Entry, Secret, Shard
from canary.drivers import Driver, OwnFault
from canary.drivers.net.arrival import SO_TIMESTAMPNS
from canary.drivers.stream import CAPABILITIES, open_driver
from canary.events import Canary, CanaryName, Heartbeat, HeartbeatId
from canary.testing.memory import MemoryNetwork

FLEET = "drill"
SHARD = Shard(
    name="us-east",
    region="us-east",
    driver=CAPABILITIES,
    options={"api_key": "the-key"},
    secret=Secret("a secret of at least 32 letters, as a shard's is"),
    channel="canary:heartbeats",
    entries=tuple(
        Entry(f"us-east-{n}", f"http://127.1.0.{n}:8800", {"singapore": f"http://127.1.2.{n}:8800"})
        for n in (1, 2, 3)
    ),
)
CANARIES = tuple(
    Canary(CanaryName(f"us-east-{entry.name}"), "us-east", SHARD.name, entry.url, sends=True)
    for entry in SHARD.entries
)


@pytest.fixture
def autojump_clock():
    """Return a clock whose time is not near 0, so that a duration which is taken for a time fails a test."""
    clock = MockClock(autojump_threshold=0)
    clock.jump(100_000.0)
    return clock


@pytest.fixture(scope="module")
def kernel_stamps():
    """Wait until the kernel takes timestamps.

    It starts some time after the first socket asks, and stops after the last is closed.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        near = socket.create_connection(listener.getsockname())
        far, _ = listener.accept()
    with near, far:
        near.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        for _ in range(500):
            far.send(b"x")
            if near.recvmsg(1, 64)[1]:
                break
            time.sleep(0.01)
        else:
            raise AssertionError("no stamp within 5 s")
        yield


@pytest.fixture
def attached_apart(nursery):
    """Return a function that opens a session in a task of its own, so that it can end before a newer one.

    The function returns another one, which closes the session and waits for its end.
    """

    async def attach(driver: Driver, canary: Canary) -> Callable[[], Awaitable[None]]:
        leave, left = trio.Event(), trio.Event()

        async def hold(task_status: trio.TaskStatus[None]) -> None:
            async with driver.attach(canary):
                task_status.started()
                await leave.wait()
            left.set()

        async def close() -> None:
            leave.set()
            await left.wait()

        await nursery.start(hold)
        return close

    return attach


@pytest.fixture
def shard():
    return SHARD


@pytest.fixture
def canaries():
    return CANARIES


@pytest.fixture
def beat():
    """Return a function that makes the heartbeat with this sequence number, due now."""

    def make(canary: Canary, seq: int = 1, wall: float = 0.0) -> Heartbeat:
        name = HeartbeatId(f"e1.{canary.name}.{seq}")
        return Heartbeat(name, canary.name, canary.shard, seq, trio.current_time(), wall)

    return make


@pytest.fixture
async def network(nursery):
    return MemoryNetwork([SHARD], seed=1, nursery=nursery)


@pytest.fixture
async def driver(network):
    async with open_driver(SHARD, FLEET, 1.0, network) as driver:
        await driver.prepare(CANARIES)
        yield driver


async def open_and_close(context: AbstractAsyncContextManager[object]) -> None:
    """Enter a context, such as that of a session, and leave it at once."""
    async with context:
        pass


async def require_proxy(
    open_driver: Callable[..., AbstractAsyncContextManager[Driver]], shard: Shard, canary: Canary
) -> None:
    """Check that a driver which gets no network connects as the shard is configured: through its proxy."""
    proxy = Secret("http://127.0.0.1:1")  # no process listens there
    async with open_driver(replace(shard, proxy=proxy), FLEET, 1.0) as driver:
        with pytest.raises(OwnFault, match=r"the proxy .*127\.0\.0\.1:1 does not answer"):
            await driver.prepare([canary])


Handler = Callable[[trio.abc.HalfCloseableStream], Awaitable[None]]


class OddNetwork:
    """A network whose answers the test chooses: `websocket` serves each stream, `rest` answers each
    request.
    """

    def __init__(self, nursery: trio.Nursery) -> None:
        self.nursery = nursery
        self.requests: list[httpx.Request] = []
        self.websocket: Handler = websocket_that_says()
        self.rest: Callable[[httpx.Request], httpx.Response] = lambda _: httpx.Response(201, json={})

    async def dial(self, host, port):
        near, far = memory_stream_pair()
        self.nursery.start_soon(self.websocket, far)
        return near

    def for_shard(self, _):
        return self

    def transport(self):
        def answer(request: httpx.Request) -> httpx.Response:
            self.requests.append(request)
            return self.rest(request)

        return httpx.MockTransport(answer)

    def tls(self) -> ssl.SSLContext:
        raise AssertionError("no test uses TLS here")

    def wall(self) -> float:
        return 1.6e9 + trio.current_time()


async def accepted_websocket(stream) -> ServerProtocol:
    """Return a protocol that has accepted the handshake on this stream, and has still to send its answer."""
    protocol = ServerProtocol()
    protocol.receive_data(await stream.receive_some())
    (request,) = protocol.events_received()
    protocol.send_response(protocol.accept(request))
    return protocol


HELLO = '{"type": "health.check", "connection_id": "odd-1", "me": {"id": "x"}}'


def websocket_that_says(
    *frames: str | bytes,
    hello: str | None = HELLO,
    heard: list[str] | None = None,
    asked: list[dict[str, str]] | None = None,
    headers: Iterable[tuple[str, str]] = (),
) -> Handler:
    """Return a handler for a websocket that sends a hello and the frames, then only answers pings, as any
    server does.

    Received frames are added to `heard`, and the parameters in the URL of each handshake to `asked`.
    `headers` are added to its answer.
    """

    async def handler(stream: trio.abc.HalfCloseableStream) -> None:
        protocol = ServerProtocol()
        async for data in stream:
            protocol.receive_data(data)
            for event in protocol.events_received():
                if isinstance(event, Request):
                    if asked is not None:
                        asked.append(dict(parse_qsl(urlsplit(event.path).query)))
                    response = protocol.accept(event)
                    for name, value in headers:
                        response.headers[name] = value
                    protocol.send_response(response)
                    for frame in (*([hello] if hello is not None else []), *frames):
                        if isinstance(frame, bytes):
                            protocol.send_binary(frame)
                        else:
                            protocol.send_text(frame.encode())
                elif heard is not None and protocol.state is State.OPEN:
                    heard.append(event.data.decode(errors="replace"))
            for data in protocol.data_to_send():
                await (stream.send_all(data) if data else stream.send_eof())

    return handler


@pytest.fixture
def says():
    return websocket_that_says


@pytest.fixture
async def odd(nursery):
    return OddNetwork(nursery)


@pytest.fixture
async def odd_driver(odd):
    async with open_driver(SHARD, FLEET, 1.0, odd) as driver:
        yield driver


@pytest.fixture
def opened(network):
    """Return a function that opens a driver on the network in memory, with some fields of the shard
    replaced.
    """

    def make(**changed):
        return open_driver(replace(SHARD, **changed), FLEET, 1.0, network)

    return make
