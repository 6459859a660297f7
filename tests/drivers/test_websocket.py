"""Websockets to servers that answer oddly, through the Stream driver."""

import re
import ssl
from contextlib import nullcontext
from functools import partial

import pytest
import trio
import trio.testing
from trio.testing import lockstep_stream_pair
from websockets.exceptions import ConnectionClosed
from websockets.http11 import Request
from websockets.server import ServerProtocol

from canary.drivers import AttachError, Unreachable, WrongProtocol
from canary.drivers.network import Sockets
from canary.drivers.websocket import MessageTooLarge, open_websocket, session_ended
from canary.fleet.answers import is_own_matter
from tests.drivers.conftest import accepted_websocket, open_and_close
from tests.drivers.stream.resets import Reset
from tests.support.proving import HANG_S

ANSWER_BYTES_MAX, UNREAD_MAX = 8 * 2**20, 16
"""The limits are written as numbers here, so that a changed one fails a test."""


@pytest.fixture
def canary(canaries):
    return canaries[0]


def opened(network, url, headers=None):
    return open_websocket(network, url, "/", "Chat", lambda *_: AttachError("no"), headers=headers or {})


@pytest.mark.parametrize(
    ("status", "locations", "target"),
    [
        (302, ["https://login.example/sso?authorization=secret"], "https://login.example/sso"),
        (301, ["http://xn--a/"], "http://xn--a/"),
        (303, ["http://[::1"], "an invalid address"),
        (307, ["/one", "/two"], "http://127.1.0.1:8800/one"),
        (308, ["http://" + "a" * 70 + ".ü/"], "http://" + "a" * 70),
    ],
)
async def test_a_handshake_that_redirects_is_reported_with_the_target(
    odd, odd_driver, canary, status, locations, target
):
    async def redirect(stream):
        await stream.receive_some()
        headers = "".join(f"Location: {location}\r\n" for location in locations)
        await stream.send_all(f"HTTP/1.1 {status} Moved\r\n{headers}Content-Length: 0\r\n\r\n".encode())

    odd.websocket = redirect
    with pytest.raises(WrongProtocol, match=re.escape(f"redirects to {target}")) as refused:
        await open_and_close(odd_driver.attach(canary))
    assert "authorization" not in str(refused.value)  # the token is in the websocket's address


@pytest.mark.parametrize("frames", [1, 3])
@pytest.mark.parametrize("surplus", [0, 1])
async def test_a_message_that_is_too_large_ends_the_session_and_counts_as_no_failure(
    odd, canary, frames, surplus, autojump_clock
):
    async def serve(stream):
        protocol = await accepted_websocket(stream)
        protocol.send_text(b"x" * (ANSWER_BYTES_MAX + surplus - frames + 1), fin=frames == 1)
        for number in range(2, frames + 1):
            protocol.send_continuation(b"x", fin=number == frames)
        await stream.send_all(b"".join(protocol.data_to_send()))

    odd.websocket = serve
    async with opened(odd, canary.url) as websocket:
        if not surplus:
            assert len((await websocket.receive())[0]) == ANSWER_BYTES_MAX
            return
        with pytest.raises(ConnectionClosed) as closed:
            await websocket.receive()
        websocket.post_ping()
    ending = session_ended(closed.value)
    assert (is_own_matter(ending), ending.violation) == (True, False)
    assert str(ending).startswith("a message was too large for canary")


async def test_a_message_that_is_too_large_fails_no_login(odd, odd_driver, canary, autojump_clock):
    async def serve(stream):
        protocol = await accepted_websocket(stream)
        await stream.send_all(b"".join(protocol.data_to_send()) + b"\x81\x7f" + (9 << 20).to_bytes(8))

    odd.websocket = serve
    with pytest.raises(MessageTooLarge):
        await open_and_close(odd_driver.attach(canary))


async def test_a_message_in_several_frames_has_one_arrival_time(odd, canary, autojump_clock):
    async def in_parts(stream):
        protocol = await accepted_websocket(stream)
        for first, rest in ((b"{", b"}"), (b"[", b"]")):
            protocol.send_text(first, fin=False)
            protocol.send_continuation(rest, fin=True)
            await stream.send_all(b"".join(protocol.data_to_send()))
            await trio.sleep(0.2)
        await trio.sleep_forever()

    odd.websocket = in_parts
    async with opened(odd, canary.url) as websocket:
        (first, first_arrival), (second, second_arrival) = [await websocket.receive() for _ in range(2)]
    assert (first, second) == (b"{}", b"[]")
    assert second_arrival.at - first_arrival.at == pytest.approx(0.2)


async def test_messages_of_every_length_arrive_whole(odd, canary, says):
    """A frame has its length in one, three or nine bytes."""
    sizes = (0, 125, 126, 65535, 65536)
    odd.websocket = says(*("x" * size for size in sizes), hello=None)
    async with opened(odd, canary.url) as websocket:
        with trio.fail_after(HANG_S):
            assert [len((await websocket.receive())[0]) for _ in sizes] == list(sizes)


@pytest.mark.parametrize("is_open", [True, False])
async def test_a_websocket_that_is_cancelled_closes_its_connection(odd, canary, is_open):
    closed, scope = trio.Event(), trio.CancelScope()

    async def listen(stream):
        protocol = await accepted_websocket(stream)
        if is_open:
            await stream.send_all(b"".join(protocol.data_to_send()))
        else:
            scope.cancel()
        while await stream.receive_some():
            pass
        closed.set()

    odd.websocket = listen
    with scope:
        async with opened(odd, canary.url):
            scope.cancel()
            await trio.sleep_forever()
    with trio.fail_after(HANG_S):
        await closed.wait()


@pytest.mark.parametrize("known", range(5))
async def test_the_first_message_may_arrive_with_the_rest_of_the_handshake(odd, canary, known):
    async def answer(stream):
        protocol = await accepted_websocket(stream)
        protocol.send_text(b"first")
        data = b"".join(protocol.data_to_send())
        middle = data.index(b"\r\n\r\n") + known
        await stream.send_all(data[:middle])
        await trio.testing.wait_all_tasks_blocked()
        await stream.send_all(data[middle:])
        await stream.receive_some()
        await stream.aclose()

    odd.websocket = answer
    async with opened(odd, canary.url) as websocket:
        with trio.fail_after(HANG_S):
            assert (await websocket.receive())[0] == b"first"


async def test_the_chat_has_to_wait_while_many_messages_are_unread(odd, canary, nursery):
    written = []

    async def write_on(stream):
        protocol = await accepted_websocket(stream)
        for number in range(100):
            protocol.send_text(b"%d" % number)
            await stream.send_all(b"".join(protocol.data_to_send()))
            written.append(number)
        await trio.sleep_forever()

    async def dial(host, port):
        near, far = lockstep_stream_pair()
        nursery.start_soon(write_on, far)
        return near

    odd.dial = dial
    async with opened(odd, canary.url) as websocket:
        await trio.testing.wait_all_tasks_blocked()
        assert len(written) < 2 * UNREAD_MAX
        with trio.fail_after(HANG_S):
            assert [int((await websocket.receive())[0]) for _ in range(100)] == list(range(100))
    nursery.cancel_scope.cancel()


async def answer_only_handshake(protocol, stream, data):
    protocol.receive_data(data)
    for event in protocol.events_received():
        if isinstance(event, Request):
            protocol.send_response(protocol.accept(event))
            await stream.send_all(b"".join(protocol.data_to_send()))


async def test_a_cancelled_session_is_closed_as_going_away(nursery):
    protocol, ended = ServerProtocol(), trio.Event()

    async def accept(stream):
        async for data in stream:
            await answer_only_handshake(protocol, stream, data)
        ended.set()

    (listener,) = await nursery.start(partial(trio.serve_tcp, accept, 0, host="127.0.0.1"))
    with trio.CancelScope() as scope:
        async with opened(Sockets(), f"http://127.0.0.1:{listener.socket.getsockname()[1]}"):
            scope.cancel()
            await trio.sleep_forever()
    await ended.wait()
    assert protocol.close_rcvd.code == 1001


@pytest.mark.parametrize(("error", "code"), [(None, 1000), (LookupError, 1001)])
async def test_a_chat_that_does_not_answer_the_close_is_left_after_a_second(
    odd, canary, error, code, autojump_clock
):
    codes = []

    async def stay_open(stream):
        protocol = ServerProtocol()
        async for data in stream:
            await answer_only_handshake(protocol, stream, data)
            if protocol.close_rcvd is not None:
                codes.append(protocol.close_rcvd.code)
        codes.append("closed")

    odd.websocket = stay_open
    with pytest.raises(error) if error else nullcontext():
        async with opened(odd, canary.url):
            left_at = trio.current_time()
            if error:
                raise error
    assert trio.current_time() - left_at == pytest.approx(1.0)
    await trio.testing.wait_all_tasks_blocked()
    assert codes == [code, "closed"]


@pytest.mark.parametrize(
    ("answer", "error", "words", "after_s"),
    [
        (b"", Unreachable, "did not answer the websocket handshake within 5 s", 5.0),
        (b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", AttachError, "no", 0.0),
    ],
)
async def test_a_connection_that_becomes_no_websocket_within_five_seconds_is_closed(
    odd, canary, answer, error, words, after_s, autojump_clock
):
    closed, began_at = trio.Event(), trio.current_time()

    async def refuse(stream):
        await stream.receive_some()
        if answer:
            await stream.send_all(answer)
        async for _ in stream:
            pass
        closed.set()

    odd.websocket = refuse
    with pytest.raises(error, match=words):
        await open_and_close(opened(odd, canary.url))
    assert trio.current_time() - began_at == pytest.approx(after_s)
    with trio.fail_after(HANG_S):
        await closed.wait()


async def test_the_date_of_the_handshake_is_recorded(nursery):
    async def greet(stream):
        protocol = ServerProtocol()
        protocol.receive_data(await stream.receive_some())
        response = protocol.accept(protocol.events_received()[0])
        del response.headers["Date"]
        response.headers["Date"] = "Wed, 09 Dec 2020 11:28:03 GMT"
        protocol.send_response(response)
        await stream.send_all(b"".join(protocol.data_to_send()))
        await stream.aclose()

    (listener,) = await nursery.start(partial(trio.serve_tcp, greet, 0, host="127.0.0.1"))
    url, network = f"http://127.0.0.1:{listener.socket.getsockname()[1]}", Sockets()
    before = trio.current_time()
    async with opened(network, url):
        date = network.dates.take()["127.0.0.1"]
    assert date.wall == 1607513283
    assert before <= date.asked_at <= date.answered_at


async def test_a_header_that_http_forbids_is_named_without_its_value(odd, canary):
    headers = {"X-Token": "secret\n"}
    with pytest.raises(Unreachable) as refused:
        await open_and_close(opened(odd, canary.url, headers))
    assert str(refused.value) == "the header X-Token has a character that HTTP forbids"


async def test_a_connection_that_breaks_during_the_tls_handshake_is_unreachable(odd):
    async def dial(host: str, port: int) -> Reset:
        return Reset()

    odd.dial, odd.tls = dial, ssl.create_default_context
    with pytest.raises(Unreachable, match="no answer from https://chat: writing failed"):
        await open_and_close(opened(odd, "https://chat"))


async def test_an_unexpected_error_is_shown_without_its_text(odd, canary):
    """It may contain the path, and so a token."""

    def tls() -> None:
        raise LookupError("secret")

    odd.tls = tls
    with pytest.raises(AttachError, match=r"opened no websocket: LookupError in the websocket library$"):
        await open_and_close(opened(odd, "https://chat"))


async def test_a_challenged_handshake_is_no_refused_login(odd, odd_driver, canary):
    async def challenge(stream):
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 403 No\r\ncf-mitigated: challenge\r\nContent-Length: 0\r\n\r\n")

    odd.websocket = challenge
    with pytest.raises(Unreachable, match="challenges canary as a bot"):
        await open_and_close(odd_driver.attach(canary))


@pytest.mark.parametrize("fold", [b"\r\n ", b"\n\t  "])
@pytest.mark.parametrize("part_bytes", [1, 10_000])
async def test_a_header_that_is_folded_over_lines_is_read_as_one(nursery, fold, part_bytes):
    async def accept(stream):
        server = ServerProtocol()
        server.receive_data(await stream.receive_some())
        response = server.accept(*server.events_received())
        response.headers["Policy"] = "first;FOLDsecond"
        answer = response.serialize().replace(b"FOLD", fold) + b"\x81\x03a\n "
        for start in range(0, len(answer), part_bytes):
            await stream.send_all(answer[start : start + part_bytes])
            await trio.lowlevel.checkpoint()
        await stream.receive_some()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, accept, [listener])
    async with opened(Sockets(), f"http://127.0.0.1:{listener.socket.getsockname()[1]}") as websocket:
        assert websocket.headers["policy"] == "first; second"
        assert (await websocket.receive())[0] == b"a\n "
