"""Connections through a real forward proxy, and the errors of a proxy that fails."""

import errno
import re
import socket
import ssl

import pytest
import trio
from trio.testing import memory_stream_pair

from canary.config.proxies import parse_proxy
from canary.drivers import Part
from canary.drivers.net.tunnel import open_tunnel
from canary.drivers.own_fault import ProxyFault, own_fault
from tests.drivers.https_server import tls_pair
from tests.support.forward_proxy import ForwardProxy
from tests.support.proving import HANG_S


@pytest.fixture
async def greeter(nursery):
    """The port of a server that sends data before it receives any."""

    async def greet(stream: trio.SocketStream) -> None:
        await stream.send_all(b"hello")
        await stream.aclose()

    listeners = await nursery.start(trio.serve_tcp, greet, 0)
    return listeners[0].socket.getsockname()[1]


async def said_through(
    proxy: str, port: int, tls: ssl.SSLContext | None = None, within_s: float = HANG_S
) -> bytes:
    """Return what the server at this port of `chat.example` sends through the proxy with this URL."""
    context = tls or ssl.create_default_context()
    stream = await open_tunnel(parse_proxy(proxy, ""), "chat.example", port, context, "tests", within_s)
    async with stream:
        return b"".join([part async for part in stream])


async def test_the_proxy_looks_up_the_host_and_no_byte_of_the_host_is_lost(nursery, greeter):
    proxy = ForwardProxy({"chat.example": "127.0.0.1"}, "me:p@ss")
    await nursery.start(proxy.serve)
    assert await said_through(proxy.url.replace("//", "//me:p%40ss@"), greeter) == b"hello"
    assert proxy.asked == [f"chat.example:{greeter}"]
    proxy.credentials = "me:"
    assert await said_through(proxy.url.replace("//", "//me@"), greeter) == b"hello"


async def test_a_proxy_that_uses_tls_must_have_a_trusted_certificate(nursery, greeter):
    theirs, ours = tls_pair()
    proxy = ForwardProxy({"chat.example": "127.0.0.1"}, tls=theirs)
    await nursery.start(proxy.serve)
    with pytest.raises(ProxyFault, match=r"accepts no TLS connection: its certificate fails: unable to get"):
        await said_through(proxy.url, greeter)
    assert await said_through(proxy.url, greeter, ours) == b"hello"


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"HTTP/1.1 403 Forbidden\r\n\r\n", "refuses to connect to chat.example:9: HTTP 403 Forbidden"),
        (b"HTTP/1.1 407 Who\r\n\r\n", "refuses to connect to chat.example:9: HTTP 407 Who; check its user"),
        (b"HTTP/1.1 302 Found\r\n\r\n", "refuses to connect to chat.example:9: HTTP 302 Found"),
        (b"220 mail.example ESMTP\r\n\r\n", "gives no valid answer: "),
        (b"HTTP/1.1 200 " + 100_000 * b"x", "gives no valid answer: "),
        (b"\r\n\r\n", "gives no valid answer: "),
    ],
)
async def test_a_refusal_is_a_fault_of_the_proxy(answer, reason, nursery):
    proxy = ForwardProxy()
    proxy.answer = answer
    await nursery.start(proxy.serve)
    with pytest.raises(ProxyFault) as refused:
        await said_through(proxy.url, 9)
    assert str(refused.value).startswith(f"the proxy {proxy.url} {reason}")
    fault = own_fault(refused.value)
    assert fault is not None
    assert fault.part is Part.PROXY


async def test_a_proxy_that_is_down_is_named(nursery):
    with pytest.raises(ProxyFault, match=r"the proxy http://127.0.0.1:9 does not answer: .*refused|failed"):
        await said_through("http://me:secret@127.0.0.1:9", 9)


@pytest.mark.parametrize(
    ("error", "part"),
    [
        (OSError(errno.EMFILE, "Too many open files"), Part.MACHINE),
        (OSError(errno.ENETUNREACH, "Network is unreachable"), Part.PROXY),
        (OSError(errno.EHOSTUNREACH, "No route to host"), Part.PROXY),
        (socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution"), Part.PROXY),
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), Part.PROXY),
        (UnicodeError("label too long"), Part.PROXY),
    ],
)
async def test_a_proxy_that_cannot_be_reached_is_at_fault_unless_this_machine_is(monkeypatch, error, part):
    async def open_tcp_stream(*_: object) -> None:
        raise error

    monkeypatch.setattr(trio, "open_tcp_stream", open_tcp_stream)
    with pytest.raises(OSError, match=str(error.args[-1])) as failed:
        await said_through("http://127.0.0.1:9", 9)
    fault = own_fault(failed.value)
    assert fault is not None
    assert fault.part is part


async def test_a_proxy_that_resets_the_connection_is_at_fault(monkeypatch):
    ours, theirs = memory_stream_pair()
    await theirs.aclose()

    async def open_tcp_stream(*_: object) -> trio.abc.HalfCloseableStream:
        return ours

    monkeypatch.setattr(trio, "open_tcp_stream", open_tcp_stream)
    with pytest.raises(ProxyFault, match="gives no valid answer"):
        await said_through("http://127.0.0.1:9", 9)


@pytest.mark.parametrize(("host", "target"), [("::1", "[::1]:9"), ("chät.example", "xn--cht-rla.example:9")])
async def test_the_proxy_gets_the_host_in_the_form_of_http(nursery, host, target):
    proxy = ForwardProxy()
    proxy.answer = b"HTTP/1.1 500 Internal Server Error\r\n\r\n"
    await nursery.start(proxy.serve)
    with pytest.raises(ConnectionError, match=re.escape(f"cannot connect to {target}: HTTP 500")):
        await open_tunnel(parse_proxy(proxy.url, ""), host, 9, ssl.create_default_context(), "tests", 5.0)
    assert proxy.asked == [target.replace("[", "").replace("]", "")]


async def test_a_host_that_the_proxy_cannot_reach_is_no_fault_of_the_proxy(nursery):
    proxy = ForwardProxy()
    proxy.answer = b"HTTP/1.1 502 Bad Gateway\r\n\r\n"
    await nursery.start(proxy.serve)
    with pytest.raises(
        ConnectionError, match=r"cannot connect to chat.example:9: HTTP 502 Bad Gateway"
    ) as failed:
        await said_through(proxy.url, 9)
    assert own_fault(failed.value) is None


async def test_a_proxy_that_hangs_after_the_request_may_wait_for_the_host(nursery):
    async def hang(stream: trio.SocketStream) -> None:
        await trio.sleep_forever()

    listeners = await nursery.start(trio.serve_tcp, hang, 0)
    port = listeners[0].socket.getsockname()[1]
    with pytest.raises(TimeoutError, match=r"did not connect to chat.example:9 within 0.2 s") as late:
        await said_through(f"http://127.0.0.1:{port}", 9, within_s=0.2)
    assert own_fault(late.value) is None
    with pytest.raises(ProxyFault, match=r"the proxy https://127.0.0.1:\d+ does not answer within 0.2 s"):
        await said_through(f"https://127.0.0.1:{port}", 9, within_s=0.2)


@pytest.mark.parametrize(
    ("scheme", "answer", "raised"),
    [
        ("http", b"HTTP/1.1 403 No\r\n\r\n", ProxyFault),
        ("http", b"", TimeoutError),
        ("https", b"HTTP/1.1 400 No\r\n\r\n", ProxyFault),
        ("https", b"", ProxyFault),
    ],
)
async def test_a_connection_to_a_proxy_that_opens_no_tunnel_is_closed(
    scheme, answer, raised, monkeypatch, autojump_clock
):
    ours, theirs = memory_stream_pair()

    async def open_tcp_stream(*_: object) -> trio.abc.HalfCloseableStream:
        return ours

    monkeypatch.setattr(trio, "open_tcp_stream", open_tcp_stream)
    if answer:
        await theirs.send_all(answer)
    with pytest.raises(raised):
        await said_through(f"{scheme}://127.0.0.1:9", 9)
    with trio.fail_after(1):
        head = b"".join([part async for part in theirs])
    asked = b"CONNECT chat.example:9 HTTP/1.1\r\nHost: chat.example:9\r\nUser-Agent: tests\r\n\r\n"
    assert (head == asked) is (scheme == "http")
