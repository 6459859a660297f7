"""Calls over HTTP/2, to a server in memory that ends its connections in the ways that real ones do."""

from contextlib import suppress

import httpx
import pytest
import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import DataReceived, StreamEnded
from hyperframe.frame import GoAwayFrame, PingFrame
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from canary.drivers.net.goaway import GoawayFilter
from canary.drivers.net.reuse import RESERVES, DialledTransport
from tests.drivers.https_server import tls_pair

URL = "https://127.0.0.1/"


def goaway(last_stream: int, code: int = ErrorCodes.NO_ERROR) -> bytes:
    return GoAwayFrame(last_stream_id=last_stream, error_code=code).serialize()


class Server:
    """Answers each request with the number of its connection. The body of a request may order a fault."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.asked: list[bytes] = []
        self.streams: list[trio.SSLStream] = []
        self._nursery = nursery
        self._tls, trusted = tls_pair()
        self._tls.set_alpn_protocols(["h2", "http/1.1"])
        self.transport = DialledTransport(self._dial, trusted, dict, 2.5)
        self.client = httpx.AsyncClient(transport=self.transport, timeout=1)

    async def post(self, body: bytes = b"heartbeat", **extensions: bool) -> int:
        answer = await self.client.post(URL, content=body, extensions=extensions)
        assert answer.http_version == "HTTP/2"
        return int(answer.text)

    async def _dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        near, far = memory_stream_pair()
        self.streams.append(trio.SSLStream(far, self._tls, server_side=True, https_compatible=True))
        self._nursery.start_soon(self._serve, len(self.streams) - 1)
        return near

    async def _serve(self, number: int) -> None:
        stream, http = self.streams[number], H2Connection(H2Configuration(client_side=False))
        http.initiate_connection()
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async for data in stream:
                for event in http.receive_data(data):
                    if isinstance(event, DataReceived) and event.data:
                        self.asked.append(order := event.data)
                    elif isinstance(event, StreamEnded):
                        await stream.send_all(http.data_to_send())
                        await self._answer(number, http, event.stream_id, order)
                await stream.send_all(http.data_to_send())

    async def _answer(self, number: int, http: H2Connection, stream_id: int, order: bytes) -> None:
        stream = self.streams[number]
        match order:
            case b"last":
                await stream.send_all(goaway(stream_id))
                await trio.sleep(0.1)
            case b"too late" | b"overloaded":
                code = ErrorCodes.ENHANCE_YOUR_CALM if order == b"overloaded" else ErrorCodes.NO_ERROR
                await stream.send_all(goaway(stream_id - 2, code))
                return await stream.aclose()
            case b"reset":
                return http.reset_stream(stream_id, ErrorCodes.REFUSED_STREAM)
            case b"junk":
                return await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            case b"ignored":
                return None
            case b"slow":
                await trio.sleep(0.5)
        http.send_headers(stream_id, [(":status", "200")])
        return http.send_data(stream_id, b"%d" % number, end_stream=True)


@pytest.fixture
async def server(nursery, autojump_clock):
    server = Server(nursery)
    async with server.client:
        yield server


async def test_a_connection_is_used_again_also_after_a_ping(server):
    assert await server.post() == 0
    await server.streams[0].send_all(PingFrame(opaque_data=bytes(8)).serialize())
    await wait_all_tasks_blocked()
    assert await server.post() == 0


async def test_a_connection_that_was_opened_ahead_needs_no_set_up_and_has_carried_no_request(server):
    class Turns(trio.abc.Instrument):
        count = 0

        def before_io_wait(self, timeout: float) -> None:
            self.count += 1

    await server.transport.connect_ahead(httpx.URL(URL), trio.current_time() + 1.5)
    await trio.sleep(1.5)
    trio.lowlevel.add_instrument(turns := Turns())
    answer = await server.client.post(URL, content=b"heartbeat")
    assert (answer.extensions["stream_id"], len(server.streams)) == (1, 1)
    assert turns.count < 99


async def test_the_answer_that_follows_an_orderly_goaway_counts(server):
    assert [await server.post(body) for body in (b"first", b"last", b"next")] == [0, 0, 1]


async def test_a_connection_that_has_ended_while_it_was_idle_carries_no_request(server):
    await server.post()
    await server.streams[0].send_all(goaway(1))
    await wait_all_tasks_blocked()
    assert await server.post() == 1


@pytest.mark.parametrize(
    ("order", "text"),
    [
        (b"too late", "disconnected"),
        (b"overloaded", "disconnected without accepting the request"),
        (b"reset", "reset the request with the HTTP/2 error REFUSED_STREAM"),
        (b"junk", "not valid HTTP/2"),
        (b"ignored", "no data within 1 s"),
    ],
)
async def test_a_request_that_fails_is_not_sent_again_and_the_next_has_a_new_connection(server, order, text):
    await server.post(b"first")
    with pytest.raises(httpx.TransportError, match=text):
        await server.post(order)
    assert (server.asked, len(server.streams)) == ([b"first", order], 1)
    assert await server.post() == 1


async def test_calls_at_the_same_time_share_no_connection_and_so_may_reach_different_nodes(server):
    async with trio.open_nursery() as calls:
        for _ in range(3):
            calls.start_soon(server.post, b"slow")
    assert len(server.streams) == 3


async def test_sends_behind_a_load_balancer_keep_their_connection_to_themselves(server):
    assert [await server.post(**{RESERVES: is_send}) for is_send in (True, False) * 2] == [0, 1, 0, 1]


async def test_a_header_that_http_forbids_is_refused_without_its_value(server):
    with pytest.raises(httpx.LocalProtocolError, match=r"^a header of the request has a character that HTTP"):
        await server.client.post(URL, content=b"x", headers={"X-Token": "sec\r\nret"})


@pytest.mark.parametrize("size", [1, 10, 1000])
def test_only_an_orderly_goaway_is_removed_wherever_the_data_is_divided(size):
    ping, failure = PingFrame(opaque_data=bytes(8)).serialize(), goaway(1, ErrorCodes.INTERNAL_ERROR)
    data, frames = ping + goaway(1) + ping + failure, GoawayFilter()
    kept = b"".join(frames.feed(data[start : start + size]) for start in range(0, len(data), size))
    assert (kept, frames.is_ending) == (ping + ping + failure, True)
