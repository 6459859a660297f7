"""Which connection carries an HTTP call, over connections that the test opens."""

import re
import ssl
from contextlib import nullcontext, suppress
from functools import partial
from itertools import count

import httpx
import pytest
import trio
from trio.testing import memory_stream_pair

from canary.drivers.net.dates import ServerDates
from canary.drivers.net.reuse import REPEATABLE, DialledTransport
from tests.drivers.https_server import HttpsServer, tls_pair
from tests.support.proving import HANG_S


def client_of(dial, idle_s: float = 2.0) -> httpx.AsyncClient:
    headers = {"X-Tenant": "acme", "User-Agent": "acme/1"}
    transport = DialledTransport(dial, ssl.create_default_context(), lambda: headers, idle_s)
    return httpx.AsyncClient(transport=transport, trust_env=False, timeout=1.0)


def dialling(stream: trio.abc.HalfCloseableStream, address: tuple[str, int] = ("chat.example", 80)):
    """Return a function that opens this connection, and only to this address."""

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        assert (host, port) == address
        return stream

    return dial


async def serving(nursery: trio.Nursery, answer) -> str:
    """Start a server on loopback that passes each connection to `answer`, and return its URL."""
    (listener,) = await nursery.start(partial(trio.serve_tcp, answer, 0, host="127.0.0.1"))
    return f"http://127.0.0.1:{listener.socket.getsockname()[1]}"


def answering(nursery: trio.Nursery, closed: list[int]):
    """Return a function that opens connections in memory, numbered from 0, which answer each call after
    0.1 s.

    The number of each connection that was closed is added to `closed`.
    """
    numbers = count()

    async def answer(stream: trio.abc.HalfCloseableStream, number: int) -> None:
        async for _ in stream:
            await trio.sleep(0.1)
            await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        closed.append(number)

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        ours, theirs = memory_stream_pair()
        nursery.start_soon(answer, theirs, next(numbers))
        return ours

    return dial


async def test_a_call_goes_over_the_dialled_connection_with_the_added_headers():
    ours, theirs = memory_stream_pair()
    await theirs.send_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
    async with client_of(dialling(ours)) as client:
        assert (await client.get("http://chat.example/path")).status_code == 204
    head = bytes(await theirs.receive_some())
    assert b"\r\nX-Tenant: acme\r\n" in head
    assert re.findall(b"(?i)user-agent: (.*)\r", head) == [b"acme/1"]


async def test_an_answer_may_have_large_headers():
    ours, theirs = memory_stream_pair()
    await theirs.send_all(b"HTTP/1.1 204 No Content\r\nX-Policy: " + b"x" * 90_000 + b"\r\n\r\n")
    async with client_of(dialling(ours)) as client:
        assert len((await client.get("http://chat.example/path")).headers["x-policy"]) == 90_000


async def test_all_idle_connections_are_closed_at_the_end(nursery, autojump_clock):
    closed = []
    async with client_of(answering(nursery, closed)) as client:
        for _ in range(2):
            async with trio.open_nursery() as calls:
                for _ in range(2):
                    calls.start_soon(client.get, "http://chat.example")
        assert closed == []
    await trio.testing.wait_all_tasks_blocked()
    assert sorted(closed) == [0, 1]


@pytest.mark.parametrize(
    ("error", "raised"),
    [(ConnectionRefusedError("refused"), httpx.ConnectError), (None, httpx.ConnectTimeout)],
)
async def test_a_connection_that_fails_is_an_error_of_httpx_with_its_cause(error, raised, autojump_clock):
    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        if error is not None:
            raise error
        return await trio.sleep_forever()

    async with client_of(dial) as client:
        with pytest.raises(raised) as failed:
            await client.get("http://chat.example/path")
    if error is not None:
        assert str(failed.value) == "refused"


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab"])
async def test_a_server_that_does_not_answer_is_a_read_timeout(sent, autojump_clock):
    ours, theirs = memory_stream_pair()
    await theirs.send_all(sent)
    async with client_of(dialling(ours)) as client:
        with pytest.raises(httpx.ReadTimeout):
            await client.get("http://chat.example/path")
        assert (await theirs.receive_some()).startswith(b"GET /path")
        assert await theirs.receive_some() == b"", "the connection is closed"


async def test_the_connection_of_a_call_that_is_cancelled_is_closed(autojump_clock):
    ours, theirs = memory_stream_pair()
    async with client_of(dialling(ours)) as client:
        with trio.move_on_after(0.5):
            await client.get("http://chat.example/path")
        assert (await theirs.receive_some()).startswith(b"GET /path")
        with trio.fail_after(1):
            assert await theirs.receive_some() == b""


async def test_an_answer_may_end_with_its_connection(nursery):
    """Also if the server closes it without the end of TLS."""
    server = HttpsServer()
    trusted = ssl.create_default_context(cadata=server.use().decode())
    await nursery.start(server.serve)
    server.answer = b"HTTP/1.1 200 OK\r\n\r\nhello"
    transport = DialledTransport(trio.open_tcp_stream, trusted, dict, 2.0)
    async with httpx.AsyncClient(transport=transport, trust_env=False) as client:
        assert (await client.get(server.url)).text == "hello"


@pytest.mark.parametrize(("idle_s", "connections"), [(600.0, 1), (0.0, 3)])
async def test_an_idle_connection_is_used_again_until_its_time_is_over(nursery, idle_s, connections):
    accepted = []

    async def answer(stream: trio.SocketStream) -> None:
        accepted.append(stream)
        async for _ in stream:
            await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")

    url = await serving(nursery, answer)
    async with client_of(trio.open_tcp_stream, idle_s) as client:
        for _ in range(3):
            assert (await client.get(url)).status_code == 204
    assert len(accepted) == connections


async def test_a_connection_that_the_server_has_closed_is_not_used_again(nursery):
    async def answer_once(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        await stream.aclose()
        closed.set()

    url = await serving(nursery, answer_once)
    async with client_of(trio.open_tcp_stream) as client:
        for _ in range(3):
            closed = trio.Event()
            assert (await client.get(url)).status_code == 204
            await closed.wait()
            await trio.testing.wait_all_tasks_blocked(0.01)


async def test_a_connection_that_was_idle_for_too_long_is_closed(nursery, autojump_clock):
    closed = []
    async with client_of(answering(nursery, closed)) as client:
        await client.get("http://chat.example")
        await trio.sleep(2.1)
        await client.get("http://chat.example")
        await trio.testing.wait_all_tasks_blocked()
        assert closed == [0]


@pytest.mark.parametrize(
    ("sent", "raised"), [(b"220 mail.example ESMTP\r\n", httpx.ConnectError), (b"", httpx.ConnectTimeout)]
)
async def test_a_connection_without_tls_is_closed_if_tls_is_needed(sent, raised, autojump_clock):
    ours, theirs = memory_stream_pair()
    await theirs.send_all(sent)
    async with client_of(dialling(ours, ("chat.example", 443))) as client:
        with pytest.raises(raised):
            await client.get("https://chat.example")
        with trio.fail_after(1):
            while await theirs.receive_some():
                pass


async def test_each_server_gets_its_own_calls(nursery):
    async def serve(status: int) -> str:
        async def answer(stream: trio.SocketStream) -> None:
            async for _ in stream:
                await stream.send_all(f"HTTP/1.1 {status} OK\r\nContent-Length: 0\r\n\r\n".encode())

        return await serving(nursery, answer)

    urls = [await serve(201), await serve(202)]
    async with client_of(trio.open_tcp_stream) as client:
        assert [(await client.get(url)).status_code for url in urls * 2] == [201, 202] * 2


async def test_a_connection_whose_answer_was_not_read_to_its_end_is_not_used_again(nursery):
    """The rest of that answer would be taken for the beginning of the next one. Early hints are no answer."""
    accepted, closed = [], trio.Event()

    async def answer(stream: trio.SocketStream) -> None:
        accepted.append(stream)
        async for _ in stream:
            hints = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
            await stream.send_all(hints + b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")
        closed.set()

    url = await serving(nursery, answer)
    async with client_of(trio.open_tcp_stream) as client:
        async with client.stream("GET", url) as unread:
            assert unread.status_code == 200
        with trio.fail_after(HANG_S):
            await closed.wait()
        assert (await client.get(url)).text == "hello"
    assert len(accepted) == 2


async def test_the_date_of_each_answer_is_recorded_with_the_times_of_its_request(autojump_clock):
    ours, theirs = memory_stream_pair()
    dates = ServerDates()

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        await trio.sleep(0.5)  # the time to connect is no part of the request
        return ours

    async def answer() -> None:
        await theirs.receive_some()
        await trio.sleep(0.25)
        await theirs.send_all(b"HTTP/1.1 204 No Content\r\nDate: Wed, 09 Dec 2020 11:28:03 GMT\r\n\r\n")

    transport = DialledTransport(dial, ssl.create_default_context(), dict, 2.0, dates)
    began_at = trio.current_time()
    async with (
        httpx.AsyncClient(transport=transport, trust_env=False) as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(answer)
        await client.get("http://chat.example:8800/path")
    assert dates.take() == {"chat.example": (1607513283, began_at + 0.5, began_at + 0.75)}


async def test_a_header_that_http_forbids_is_an_error_of_this_side():
    async with client_of(dialling(memory_stream_pair()[0])) as client:
        with pytest.raises(httpx.LocalProtocolError, match=r"a header .* has a character") as forbidden:
            await client.get("http://chat.example/path", headers={"X-Token": "secret\n"})
    assert "secret" not in str(forbidden.value)


async def test_an_address_of_another_scheme_is_refused_before_a_connection():
    async with client_of(None) as client:
        with pytest.raises(
            httpx.UnsupportedProtocol, match="must begin with http:// or https://, not ftp://"
        ):
            await client.get("ftp://chat.example/path")


async def through_a_proxy(host: str, port: int) -> trio.StapledStream:
    """Return a stream like that of a connection through an `https` proxy."""
    stream = await trio.open_tcp_stream(host, port)
    return trio.StapledStream(stream, stream)


@pytest.mark.parametrize("dial", [trio.open_tcp_stream, through_a_proxy])
async def test_an_idle_tls_connection_is_used_again_unless_the_server_has_closed_it(nursery, dial):
    served, trusted = tls_pair()
    accepted, ended = [], trio.Event()

    async def answer_twice(stream: trio.SSLStream) -> None:
        accepted.append(stream)
        for _ in range(2):
            if await stream.receive_some():
                await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        await stream.aclose()
        ended.set()

    (listener,) = await trio.open_ssl_over_tcp_listeners(0, served, host="127.0.0.1", https_compatible=True)
    nursery.start_soon(trio.serve_listeners, answer_twice, [listener])
    url = f"https://127.0.0.1:{listener.transport_listener.socket.getsockname()[1]}"
    transport = DialledTransport(dial, trusted, dict, 600.0)
    async with httpx.AsyncClient(transport=transport, trust_env=False) as client:
        await client.get(url)
        await client.get(url)
        assert len(accepted) == 1
        await ended.wait()
        await client.get(url)
        assert len(accepted) == 2
    nursery.cancel_scope.cancel()


async def test_a_tls_connection_that_was_opened_ahead_carries_the_request(nursery):
    """With TLS 1.3 the server sends session tickets after the handshake.

    They are not the end of the connection.
    """
    server, dialled = HttpsServer(), []
    trusted = ssl.create_default_context(cadata=server.use().decode())
    await nursery.start(server.serve)

    async def dial(host: str, port: int) -> trio.SocketStream:
        dialled.append(host)
        return await trio.open_tcp_stream(host, port)

    transport = DialledTransport(dial, trusted, dict, 2 * HANG_S)
    async with httpx.AsyncClient(transport=transport, trust_env=False) as client:
        await transport.connect_ahead(httpx.URL(server.url), trio.current_time() + HANG_S)
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert len(dialled) == 1
        assert (await client.get(server.url)).status_code == 404
    assert len(dialled) == 1


@pytest.mark.parametrize(
    ("is_repeatable", "idle_s", "asked"),
    [(True, 5, [0, 0, 1]), (True, 51, [0, 1]), (False, 5, [0, 1]), (False, 1, [0, 0]), (True, 1, [0, 0])],
)
async def test_only_a_repeatable_request_risks_an_old_connection(
    is_repeatable, idle_s, asked, nursery, autojump_clock
):
    """The server closes each connection at the moment at which its second request arrives."""
    numbers, seen = count(), []

    async def answer_once(stream: trio.abc.Stream, number: int) -> None:
        async with stream:
            async for _ in stream:
                seen.append(number)
                if seen.count(number) > 1:
                    return
                await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        ours, theirs = memory_stream_pair()
        nursery.start_soon(answer_once, theirs, next(numbers))
        return ours

    async with client_of(dial) as client:
        await client.get("http://chat.example")
        await trio.sleep(idle_s)
        with pytest.raises(httpx.RemoteProtocolError) if asked[-1] == 0 else nullcontext():
            await client.get("http://chat.example", extensions={REPEATABLE: is_repeatable})
    assert seen == asked


@pytest.mark.parametrize(("first_pause_s", "failures"), [(2.4, 0), (1.99, 1)])
async def test_the_idle_timeout_of_a_server_is_learnt(first_pause_s, failures, nursery, autojump_clock):
    """The server closes a connection after 2 s, and a request needs 0.02 s to reach it."""

    async def answer(stream: trio.abc.Stream) -> None:
        async with stream:
            while True:
                with trio.move_on_after(2.0) as idle:
                    if not await stream.receive_some():
                        return
                    await trio.sleep(0.02)
                if idle.cancelled_caught:
                    return
                await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        ours, theirs = memory_stream_pair()
        dialled.append(ours)
        nursery.start_soon(answer, theirs)
        return ours

    dialled, failed = [], 0
    async with client_of(dial, idle_s=2.5) as client:
        for pause_s in (first_pause_s, *[1.99] * 9, 1.0, 0.0):
            try:
                await client.get("http://chat.example")
            except httpx.TransportError:
                failed += 1
            await trio.sleep(pause_s)
    assert (failed, len(dialled)) == (failures, 11 - failures)


@pytest.mark.parametrize(("outlasted_s", "connections"), [(4.0, 2), (1.5, 6)])
async def test_a_restart_is_no_idle_timeout_if_a_connection_was_idle_for_longer(
    outlasted_s, connections, nursery, autojump_clock
):
    async def answer(stream: trio.abc.Stream) -> None:
        with suppress(trio.ClosedResourceError):
            while await stream.receive_some():
                await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        ours, theirs = memory_stream_pair()
        accepted.append(theirs)
        nursery.start_soon(answer, theirs)
        return ours

    accepted = []
    async with client_of(dial, idle_s=5.0) as client:
        for pause_s in (outlasted_s, 0.95):
            await client.get("http://chat.example")
            await trio.sleep(pause_s)
        await accepted[0].aclose()
        for _ in range(5):
            await trio.sleep(1.0)
            await client.get("http://chat.example")
    assert len(accepted) == connections
