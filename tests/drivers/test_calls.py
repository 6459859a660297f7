"""HTTP calls to a real server on loopback that gives odd answers, and requests that cannot be made."""

import gzip
import tracemalloc
import zlib
from itertools import count
from math import inf

import httpx
import msgspec
import pytest
import trio
from msgspec import structs

from canary.drivers import (
    AttachError,
    DriverError,
    LookFailed,
    LookImpossible,
    SendRefused,
    SendUnanswered,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.calls import Calls, decode_acknowledgement, decode_found
from canary.drivers.network import Sockets
from canary.events import Canary, CanaryName
from tests.support.proving import HANG_S

ANSWER_BYTES_MAX = 8 * 2**20
"""The limits are written as numbers here, so that a changed one fails a test."""

LARGE = gzip.compress(bytes(48 * 2**20), 1)


def answer(body: bytes = b"{}", status: str = "200 OK", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", "Connection: close", *headers]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


@pytest.fixture
async def serve(nursery):
    """Return a function that starts a server with this one answer, and returns a canary at its address."""

    async def start(sent: bytes) -> Canary:
        async def handle(stream: trio.SocketStream) -> None:
            await stream.receive_some()
            try:
                await stream.send_all(sent)
                await stream.send_eof()
                await stream.receive_some()
            except trio.BrokenResourceError:
                pass  # the client has read enough

        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, handle, [listener])
        return canary_at(f"http://127.0.0.1:{listener.socket.getsockname()[1]}")

    return start


@pytest.fixture
async def calls():
    calls = Calls(Sockets(), "Chat")
    yield calls
    await calls.aclose()


def canary_at(url: str) -> Canary:
    return Canary(CanaryName("c"), "r", "s", url, sends=True)


async def errors(calls: Calls, canary: Canary) -> list[DriverError]:
    """Return what an attach, a send and a lookup raise."""
    raised = []
    for call in (calls.attach, calls.send, calls.look):
        with pytest.raises(DriverError) as caught:
            await call(canary, calls.request(canary, "GET", "/x", {"key": "hidden"}))
        assert "hidden" not in str(caught.value)
        raised.append(caught.value)
    return raised


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        pytest.param(answer(bytes(ANSWER_BYTES_MAX + 1)), "larger than 8 MiB", id="large"),
        pytest.param(
            answer(b"not gzip", "200 OK", "Content-Encoding: gzip"), "its answer is invalid", id="not gzip"
        ),
        pytest.param(answer(b"?", "200 OK", "Content-Encoding: br"), "packed as br", id="brotli"),
        pytest.param(answer(b"", "200 OK", "Content-Length: 7"), "Content-Length", id="two lengths"),
        pytest.param(b"HTTP/1.1 2000 OK\r\n\r\n", "illegal status line", id="status"),
    ],
)
async def test_an_invalid_answer_is_reported_as_the_servers_fault(serve, calls, sent, text):
    there = await serve(sent)
    attaching, sending, looking = await errors(calls, there)
    assert isinstance(attaching, WrongProtocol)
    assert str(attaching).startswith(f"{there.url}/x does not speak Chat's protocol: ")
    assert isinstance(sending, SendUnanswered)
    assert isinstance(looking, LookFailed)
    assert all(text in str(error) for error in (attaching, sending, looking))


@pytest.mark.parametrize(
    ("location", "target"),
    [
        ("https://me:secret@login.example/sso?token=secret", "https://login.example/sso"),
        ("/v2/x?token=secret#here", "{there}/v2/x"),
        ("http://xn--a/", "http://xn--a/"),
        ("http://[::1", "an invalid address"),
    ],
)
async def test_a_redirect_is_reported_with_its_target_and_not_followed(serve, calls, location, target):
    there = await serve(answer(b"", "307 Temporary Redirect", f"Location: {location}"))
    attaching, sending, looking = raised = await errors(calls, there)
    assert isinstance(attaching, WrongProtocol)
    assert isinstance(sending, SendRefused)
    assert isinstance(looking, LookFailed)
    shown = target.format(there=there.url)
    assert {str(error) for error in raised} == {
        (
            f"{there.url}/x redirects to {shown}, and redirects are not followed; "
            "configure the address of the chat itself"
        )
    }


@pytest.mark.parametrize(
    ("status", "header"),
    [("403 Forbidden", "CF-Mitigated: challenge"), ("202 Accepted", "x-amzn-waf-action: challenge")],
)
async def test_a_challenge_for_bots_is_no_refused_login_and_no_accepted_send(serve, calls, status, header):
    attaching, sending, looking = await errors(calls, await serve(answer(b"<html>", status, header)))
    assert isinstance(attaching, Unreachable)
    assert isinstance(sending, SendRefused)
    assert isinstance(looking, LookFailed)
    assert "challenges canary as a bot" in str(attaching)


@pytest.mark.parametrize("headers", [["Age: 3"], ["X-Cache-Status: HIT"], ["X-Cache: Hit from cloudfront"]])
async def test_an_old_copy_from_a_cache_answers_no_lookup(serve, calls, headers):
    there = await serve(answer(b"[]", "200 OK", *headers))
    with pytest.raises(LookImpossible, match="a cache in front of"):
        await calls.look(there, calls.request(there, "GET", "/x"))


@pytest.mark.parametrize("headers", [["Age: 1", "X-Cache: HIT"], ["X-Cache: MISS"], ["Age: many"]])
async def test_a_fresh_answer_through_a_cache_counts(serve, calls, headers):
    there = await serve(answer(b"[]", "200 OK", *headers))
    assert (await calls.look(there, calls.request(there, "GET", "/x"))).content == b"[]"


async def test_an_answer_to_a_heartbeat_has_the_time_at_which_it_was_complete(autojump_clock):
    class SlowBody(httpx.AsyncByteStream):
        async def __aiter__(self):
            await trio.sleep(0.25)
            yield b"{}"

    class SlowChat:
        def transport(self) -> httpx.AsyncBaseTransport:
            async def answer(_: httpx.Request) -> httpx.Response:
                await trio.sleep(0.5)
                return httpx.Response(200, stream=SlowBody())

            return httpx.MockTransport(answer)

    calls, there, began_at = Calls(SlowChat(), "Chat"), canary_at("http://127.0.0.1:1"), trio.current_time()
    _, at = await calls.send(there, calls.request(there, "POST", "/x"))
    assert at == pytest.approx(began_at + 0.75)


async def test_a_redirect_is_returned_to_a_caller_that_handles_it(serve, calls):
    there = await serve(answer(b"", "302 Found", "Location: /y"))
    response = await calls.attach(there, calls.request(there, "GET", "/x"), returns_redirects=True)
    assert (response.status_code, response.headers["location"]) == (302, "/y")


async def test_a_call_has_the_headers_of_canary_and_its_connection_is_closed_at_the_end(nursery):
    heads, closed = [], trio.Event()

    async def handle(stream: trio.SocketStream) -> None:
        async for data in stream:
            heads.append(data.decode().lower())
            await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        closed.set()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, handle, [listener])
    there = canary_at(f"http://127.0.0.1:{listener.socket.getsockname()[1]}")
    calls = Calls(Sockets(), "Chat", {"X-Own": "1"})
    first, last = (structs.replace(there, name=CanaryName(name)) for name in ("first", "last"))
    calls.request(first, "GET", "/x")  # each canary has a client of its own
    await calls.send(there, calls.request(there, "POST", "/x", body={"a": 1}))
    calls.request(last, "GET", "/x")
    assert not closed.is_set()
    await calls.aclose()
    with trio.fail_after(HANG_S):
        await closed.wait()
    for line in ("accept-encoding: identity", "content-type: application/json", "x-own: 1"):
        assert f"\r\n{line}\r\n" in heads[0]
    assert "\r\nuser-agent: canary-fleet/" in heads[0]


@pytest.mark.parametrize(("body", "content"), [(None, b""), ({}, b"{}"), ({"a": [1]}, b'{"a":[1]}')])
async def test_an_empty_body_is_sent_as_an_object(calls, body, content):
    """Matrix refuses a call to join a room that has no JSON object."""
    request = calls.request(canary_at("http://127.0.0.1:1"), "POST", "/x", headers={"X-A": "1"}, body=body)
    assert request.content == content
    assert (request.headers["x-a"], request.headers["content-type"]) == ("1", "application/json")


async def test_a_large_answer_is_not_unpacked_into_memory(serve, calls):
    there = await serve(answer(LARGE, "200 OK", "Content-Encoding: gzip"))
    tracemalloc.start()
    try:
        raised = await errors(calls, there)
        assert tracemalloc.get_traced_memory()[1] < 5 * ANSWER_BYTES_MAX
    finally:
        tracemalloc.stop()
    assert [type(error) for error in raised] == [WrongProtocol, SendUnanswered, LookFailed]
    assert all("larger than 8 MiB" in str(error) for error in raised)


async def test_the_largest_allowed_answer_is_returned(serve, calls):
    there = await serve(answer(bytes(ANSWER_BYTES_MAX)))
    response = await calls.look(there, calls.request(there, "GET", "/x"))
    assert len(response.content) == ANSWER_BYTES_MAX


@pytest.mark.parametrize(
    ("packing", "pack"), [("identity", bytes), ("gzip", gzip.compress), ("deflate", zlib.compress)]
)
async def test_an_answer_is_returned_unpacked(serve, calls, packing, pack):
    body = pack(b"[1]")
    there = await serve(answer(body, "404 Not Found", f"Content-Encoding: {packing}", "X-Node: n1"))
    response = await calls.look(there, calls.request(there, "GET", "/x"))
    assert (response.status_code, response.content, response.headers["x-node"]) == (404, b"[1]", "n1")


@pytest.mark.parametrize("sent", [answer(bytes(100))[:-50], answer()[:10], b""])
async def test_a_connection_that_breaks_in_an_answer_is_no_wrong_protocol(serve, calls, sent):
    there = await serve(sent)
    attaching, sending, looking = await errors(calls, there)
    assert not isinstance(attaching, WrongProtocol)
    assert isinstance(attaching, AttachError)
    assert isinstance(sending, SendUnanswered)
    assert str(looking).startswith(f"no answer from {there.url}: ")


@pytest.mark.parametrize("url", ["http://ü_ü.example", "http://xn--a.example", "http://999.1.1.1"])
async def test_an_address_that_http_cannot_use_is_unreachable(calls, url):
    attaching, sending, looking = await errors(calls, canary_at(url))
    assert isinstance(attaching, AttachError)
    assert isinstance(sending, SendRefused)
    assert isinstance(looking, LookFailed)
    assert url in str(sending)


@pytest.mark.parametrize(
    ("status", "raised"),
    [
        (200, SendUnanswered),
        (302, SendRefused),
        (400, SendRefused),
        (408, SendUnanswered),
        (500, SendUnanswered),
    ],
)
def test_an_answer_without_acknowledgement_is_a_refusal_only_if_that_is_certain(status, raised):
    with pytest.raises(raised, match="problem" if status != 200 else "HTTP 200, but not a Chat answer"):
        decode_acknowledgement(httpx.Response(status, text="<html>"), Page, "Chat", lambda _: "problem")


def test_a_lookup_answered_in_another_form_is_a_violation():
    assert decode_found(httpx.Response(200, json={"ids": ["a"]}), Page, "Chat").ids == ["a"]
    with pytest.raises(LookFailed, match="HTTP 200, but not a Chat answer") as failed:
        decode_found(httpx.Response(200, json={"ids": 7}), Page, "Chat")
    assert failed.value.violation


@pytest.mark.parametrize("headers_after_s", [inf, 1.0])
async def test_a_call_without_a_complete_answer_fails_after_five_seconds(autojump_clock, headers_after_s):
    """Also if a part of the answer arrives every second."""

    class EndlessBody(httpx.AsyncByteStream):
        async def __aiter__(self):
            for _ in range(60):
                await trio.sleep(1.0)
                yield b" "

    class SlowChat:
        def transport(self) -> httpx.AsyncBaseTransport:
            async def answer(_: httpx.Request) -> httpx.Response:
                await trio.sleep(headers_after_s)
                return httpx.Response(200, stream=EndlessBody())

            return httpx.MockTransport(answer)

    began_at = trio.current_time()
    attaching, sending, looking = raised = await errors(Calls(SlowChat(), "Chat"), canary_at("http://chat"))
    assert trio.current_time() - began_at == pytest.approx(3 * 5.0)
    assert (type(attaching), type(sending), type(looking)) == (Unreachable, SendUnanswered, LookFailed)
    assert all("within 5 s" in str(error) and not error.violation for error in raised)


class Page(msgspec.Struct):
    ids: list[str]


async def test_a_value_that_no_header_can_carry_fails_the_call(calls):
    """A chat chooses the access token, for example."""
    with pytest.raises(SendRefused, match="no request"):
        calls.request(canary_at("http://127.0.0.1:1"), "GET", "/x", headers={"Authorization": "Bearer ü"})


async def test_each_canary_sends_back_only_its_own_cookies(serve, calls):
    """A load balancer may choose the node by them."""
    there = await serve(answer(b"{}", "200 OK", "Set-Cookie: a=1", "Set-Cookie: b=2"))
    await calls.look(there, calls.request(there, "GET", "/x"))
    assert calls.request(there, "GET", "/x").headers["cookie"] == "a=1; b=2"
    assert "cookie" not in calls.request(structs.replace(there, name=CanaryName("d")), "GET", "/x").headers


@pytest.mark.parametrize("url", ["http://127.0.0.1:1", "http://xn--a.example"])
async def test_a_connection_ahead_that_fails_is_left_to_the_send(calls, url):
    there = canary_at(url)
    await calls.connect_ahead(there, trio.current_time() + HANG_S)
    with pytest.raises(SendRefused):
        await calls.send(there, calls.request(there, "POST", "/x"))


@pytest.mark.parametrize(
    ("node", "pause_s", "connections"),
    [("", 1, [0, 1, 0, 1]), ("", 10, [0, 1, 2, 1]), ("n1", 1, [0, 0, 0, 0])],
)
async def test_behind_a_load_balancer_the_sends_have_a_connection_of_their_own(
    calls, nursery, mock_clock, node, pause_s, connections
):
    numbers = count()

    async def tell_number(stream: trio.SocketStream) -> None:
        number = next(numbers)
        while await stream.receive_some():
            await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n%d" % number)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, tell_number, [listener])
    there = structs.replace(canary_at(f"http://127.0.0.1:{listener.socket.getsockname()[1]}"), node=node)
    used = []
    for _ in range(2):
        sent, _ = await calls.send(there, calls.request(there, "GET", "/x"))
        looked = await calls.look(there, calls.request(there, "GET", "/x"))
        used += [int(sent.content), int(looked.content)]
        mock_clock.jump(pause_s)
    assert used == connections
