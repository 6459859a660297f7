"""The HTTP server, asked over a real socket."""

import errno
import itertools
import os
import socket
import struct
import time
from contextlib import AsyncExitStack, asynccontextmanager
from email.utils import parsedate_to_datetime

import httpx
import pytest
import trio
import trio.testing

from canary.http.server import (
    CONNECTIONS_MAX,
    CONNECTIONS_PER_ADDRESS_MAX,
    IDLE_S,
    REQUEST_BODY_BYTES_MAX,
    REQUEST_S,
    RESPONSE_S,
    ReceivedRequest,
)
from canary.outputs.web.http_server import (
    STREAMS_MAX,
    EndpointError,
    HttpResponse,
    HttpStream,
    bind,
    serve_pages,
)
from canary.outputs.web.rebinding import OwnNames
from canary.outputs.web.web_config import WebAccess
from tests.outputs.metrics.web_configs import PASSWORD, USERS, written
from tests.support.proving import HANG_S


@asynccontextmanager
async def served(pages, say=print, site=None, access=None, names=None):
    listener = bind("127.0.0.1:0")
    host, port = listener.getsockname()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_pages, listener, pages, say, access, site, names)
        async with httpx.AsyncClient(base_url=f"http://{host}:{port}", timeout=HANG_S) as client:
            yield client
        nursery.cancel_scope.cancel()


def told(accept):
    return HttpResponse(200, "text/plain", f"you take {accept}".encode())


async def test_a_page_gets_the_accept_header():
    async with served({"/metrics": told}) as client:
        answer = await client.get("/metrics", headers={"accept": "text/plain;version=0.0.4"})
        assert (answer.status_code, answer.text) == (200, "you take text/plain;version=0.0.4")
        assert abs(parsedate_to_datetime(answer.headers.pop("date")).timestamp() - time.time()) < HANG_S
        assert dict(answer.headers) == {"content-type": "text/plain", "content-length": "33"}


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("rebound.example:9464", 403),
        ("localhost.rebound.example", 403),
        ("127.0.0.1.rebound.example", 403),
        ("localhost:9464", 200),
        ("[::ffff:127.0.0.1]:9464", 200),
        ("canary.monitoring.svc:9464", 200),
        ("Canary.example.com", 200),
        ("eu.example.com:9464", 200),
    ],
)
async def test_through_loopback_no_unknown_public_name_is_served(host, status):
    names = OwnNames(":9464", "https://canary.example.com/eu", ["http://eu.example.com:9464"])
    async with served({"/metrics": told, "/healthz": told}, names=names) as client:
        assert (await client.get("/metrics", headers={"host": host})).status_code == status
        assert (await client.get("/healthz", headers={"host": host})).status_code == 200


@pytest.mark.parametrize(("external_url", "is_rebound"), [("", False), ("http://localhost:9464", True)])
def test_at_another_address_any_name_is_served_unless_a_loopback_port_leads_there(external_url, is_rebound):
    request = ReceivedRequest("GET", "/", "", {"host": "agent.example.com"}, b"", "10.0.0.7")
    assert OwnNames(":9464", external_url).is_rebound(request) is is_rebound


async def test_other_paths_and_methods_are_rejected_and_the_pages_listed():
    async with served({"/metrics": told, "/healthz": told}) as client:
        assert (await client.get("/")).text == "not found; the pages are /metrics, /healthz\n"
        assert (await client.get("/")).status_code == 404
        posted = await client.post("/metrics", content=b"x" * 100_000)
        assert (posted.status_code, posted.headers["allow"]) == (405, "GET, HEAD")
        head = await client.head("/metrics")
        assert (head.content, head.headers["content-length"]) == (b"", str(len(b"you take */*")))


@pytest.mark.parametrize(
    ("target", "seen"),
    [
        (b"http://agent:9464/heartbeats?shard=a", "/heartbeats shard=a"),
        (b"HTTPS://[::1]", "/ "),
        (b"http://agent?next=http://other/", "/ next=http://other/"),
        (b"//agent/heartbeats", "//agent/heartbeats "),
    ],
)
async def test_an_absolute_url_as_a_proxy_sends_it_is_served_like_its_path(target, seen):
    async def site(request):
        return HttpResponse(200, "text/plain", f"{request.path} {request.query}".encode())

    async with served({}, site=site) as client:
        assert (await client.get("/", extensions={"target": target})).text == seen


async def test_a_slow_or_broken_client_delays_no_other():
    async with served({"/metrics": told}) as client:
        slow = await trio.open_tcp_stream("127.0.0.1", client.base_url.port or 0)
        await slow.send_all(b"GET /metrics HTTP/1.1\r\nHost:")
        rude = await trio.open_tcp_stream("127.0.0.1", client.base_url.port or 0)
        await rude.send_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
        await rude.aclose()
        assert (await client.get("/metrics")).status_code == 200
        await slow.send_all(b"\x00\xff nonsense\r\n\r\n")
        assert (await client.get("/metrics")).status_code == 200
        await slow.aclose()


# --- a site and its streams ---------------------------------------------------------------------------------


def site_of(**answers):
    """Return a site with these pages, by path without the slash."""

    async def site(request):
        answer = answers.get(request.path[1:])
        return answer(request) if callable(answer) else answer

    return site


def counting():
    """Return a stream of the parts `1`, `2` and so on, which ends never."""
    numbers = itertools.count(1)

    async def next_part():
        await trio.sleep(0.01)
        return f"{next(numbers)} ".encode()

    return HttpStream("text/plain", next_part, (("x-is", "endless"),))


async def test_a_site_answers_all_other_paths_with_their_query():
    def page(request):
        text = f"{request.path} {request.query} {request.accept}"
        return HttpResponse(200, "text/plain", text.encode(), (("x-page", "one"),))

    async with served({"/metrics": told}, site=site_of(page=page)) as client:
        found = await client.get("/page?a=%20b", headers={"accept": "text/html"})
        assert (found.text, found.headers["x-page"]) == ("/page a=%20b text/html", "one")
        assert (await client.get("/metrics", headers={"accept": "x"})).text == "you take x"
        assert (await client.get("/other")).text == "not found; the pages are / (the live page), /metrics\n"


async def test_the_pages_of_a_site_require_the_password(tmp_path):
    site = site_of(live=HttpResponse(200, "text/plain", b"incidents"))
    headers = "http_server_config:\n  headers:\n    X-Frame-Options: deny\n"
    access, pages = WebAccess(written(tmp_path, USERS + headers)), {"/metrics": told, "/healthz": told}
    async with served(pages, site=site, access=access) as client:
        refused = await client.get("/live")
        assert (refused.status_code, "incidents" in refused.text) == (401, False)
        assert refused.headers["www-authenticate"] == 'Basic realm="canary", charset="UTF-8"'
        assert refused.headers["x-frame-options"] == "deny"
        assert [(await client.get(path)).status_code for path in pages] == [401, 200]
        live = await client.get("/live", auth=("prometheus", PASSWORD))
        assert (live.text, live.headers["x-frame-options"]) == ("incidents", "deny")


async def test_a_stream_sends_each_part_at_once(connect):
    async with served({}, site=site_of(stream=counting())) as client:
        stream, received = await connect(client), b""
        await stream.send_all(b"GET /stream HTTP/1.1\r\nHost: x\r\n\r\n")
        with trio.fail_after(HANG_S):
            while b"\r\n3 \r\n" not in received:
                received += await stream.receive_some()
        assert b"x-is: endless" in received
        assert (await client.head("/stream")).status_code == 200


@pytest.mark.slow
async def test_many_streams_from_one_address_leave_room_for_other_requests():
    site = site_of(stream=counting(), page=told(""))
    async with (
        served({"/metrics": told}, site=site) as client,
        AsyncExitStack() as stack,
    ):
        for _ in range(STREAMS_MAX):
            response = await stack.enter_async_context(client.stream("GET", "/stream"))
            assert response.status_code == 200
        assert [(await client.get(path)).status_code for path in ("/metrics", "/page")] == [200, 200]
        refused = await client.get("/stream")
        assert (refused.status_code, refused.text) == (
            503,
            "64 viewers are connected, which is the limit; try again later\n",
        )
        await stack.aclose()
        with trio.fail_after(HANG_S):
            while (await client.head("/stream")).status_code != 200:  # noqa: ASYNC110 - a server gives no signal
                await trio.sleep(0.01)  # the server notices the end of a stream at its next part


# --- limits -------------------------------------------------------------------------------------------------


REQUEST = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"


@pytest.fixture
async def connect():
    """Return a function that opens a connection to the server of `client`. All are closed after the test."""
    async with AsyncExitStack() as stack:

        async def open_stream(client, **arguments):
            stream = await trio.open_tcp_stream("127.0.0.1", client.base_url.port, **arguments)
            return await stack.enter_async_context(stream)

        yield open_stream


async def closed_after(stream):
    """Return the seconds until the server closes the connection."""
    began_at = trio.current_time()
    while await stream.receive_some():
        pass
    return trio.current_time() - began_at


def file_descriptors():
    return len(os.listdir("/proc/self/fd"))


@pytest.mark.parametrize(
    ("addresses", "least", "most"),
    [(1, 0, CONNECTIONS_PER_ADDRESS_MAX), (100, CONNECTIONS_PER_ADDRESS_MAX + 1, CONNECTIONS_MAX)],
)
async def test_a_hundred_idle_connections_leave_room_for_prometheus(connect, addresses, least, most):
    async with served({"/metrics": told}) as client:
        assert (await client.get("/metrics")).status_code == 200
        before = file_descriptors()
        for number in range(100):
            await connect(client, local_address=f"127.0.0.{1 + number % addresses}")
        assert (await client.get("/metrics")).status_code == 200
        assert least <= file_descriptors() - before - 100 <= most


async def test_connections_that_have_ended_do_not_count(connect):
    async with served({"/metrics": told}) as client:
        broken = await connect(client)
        await trio.testing.wait_all_tasks_blocked()
        broken.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # close sends a reset
        await broken.aclose()
        for _ in range(CONNECTIONS_PER_ADDRESS_MAX):
            await connect(client)
        for _ in range(2 * CONNECTIONS_PER_ADDRESS_MAX):
            answer = await client.get("/metrics", headers={"connection": "close"})
            assert answer.status_code == 200


async def test_idle_connections_do_not_close_one_that_waits_for_its_answer(connect):
    asked, may_answer, answers = trio.Event(), trio.Event(), []

    async def slow_site(_):
        asked.set()
        await may_answer.wait()
        return HttpResponse(200, "text/plain", b"at last")

    async with served({"/metrics": told}, site=slow_site) as client:

        async def ask():
            answers.append((await client.get("/slow")).text)

        async with trio.open_nursery() as asking:
            asking.start_soon(ask)
            await asked.wait()
            for _ in range(2 * CONNECTIONS_PER_ADDRESS_MAX):
                await connect(client)
            assert (await client.get("/metrics")).status_code == 200
            may_answer.set()
    assert answers == ["at last"]


async def test_idle_connections_from_one_address_close_none_from_another(connect):
    async with served({"/metrics": told}) as client:
        scraping = await connect(client, local_address="127.0.0.9")
        for _ in range(3):
            await scraping.send_all(REQUEST)
            assert (await scraping.receive_some()).startswith(b"HTTP/1.1 200")
            for _ in range(CONNECTIONS_PER_ADDRESS_MAX + 2):
                await connect(client)
            assert (await client.get("/metrics")).status_code == 200


@pytest.mark.parametrize("start", [b"", REQUEST[:20]])
async def test_a_connection_without_a_complete_request_is_closed(connect, autojump_clock, start):
    autojump_clock.autojump_threshold = 0.05  # real seconds, in which data passes through the sockets
    async with served({"/metrics": told}) as client:
        stream = await connect(client)
        await stream.send_all(start)
        assert await closed_after(stream) == pytest.approx(REQUEST_S, abs=0.5)


async def test_a_connection_is_kept_for_the_next_scrape(connect, autojump_clock):
    autojump_clock.autojump_threshold = 0.05
    async with served({"/metrics": told}) as client:
        stream = await connect(client)
        for _ in range(3):
            await stream.send_all(REQUEST)
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
            await trio.sleep(60)
        assert await closed_after(stream) == pytest.approx(IDLE_S - 60, abs=0.5)


@pytest.mark.parametrize(
    ("request_text", "status"),
    [
        (REQUEST[:-2] + b"X: " + b"x" * 8192, b"431"),
        (b"\x16\x03\x01 nonsense\r\n\r\n", b"400"),
        (
            REQUEST.replace(b"GET", b"POST")[:-2]
            + b"Content-Length: 9999999\r\nExpect: 100-continue\r\n\r\n",
            b"405",
        ),
        (
            REQUEST.replace(b"GET", b"POST")[:-2]
            + b"Content-Length: 9999999\r\n\r\n"
            + b"x" * (REQUEST_BODY_BYTES_MAX + 1),
            b"405",
        ),
    ],
)
async def test_an_invalid_or_too_large_request_is_rejected(connect, request_text: bytes, status: bytes):
    async with served({"/metrics": told}) as client:
        stream = await connect(client)
        await stream.send_all(request_text)
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 " + status)
        assert await stream.receive_some() == b""


async def test_a_client_that_does_not_read_is_disconnected_and_does_not_delay_the_end_of_the_agent(
    connect, autojump_clock
):
    autojump_clock.autojump_threshold = 0.2
    large = HttpResponse(200, "text/plain", b"x" * 50_000_000)
    async with served({"/metrics": lambda _: large}) as client:
        stream = await connect(client)
        await stream.send_all(REQUEST)
        await trio.sleep(RESPONSE_S + 1)
        received = 0
        while data := await stream.receive_some():
            received += len(data)
        assert received < len(large.body)
        await (await connect(client)).send_all(REQUEST)
        await trio.sleep(1)
        ends_at = trio.current_time()
    assert trio.current_time() - ends_at < 1


async def test_a_bug_in_a_page_is_reported_once_and_ends_only_its_connection():
    lines = []

    def broken(_):
        raise KeyError("x")

    async with served({"/metrics": broken, "/healthz": told}, lines.append) as client:
        for _ in range(3):
            with pytest.raises(httpx.RemoteProtocolError):
                await client.get("/metrics")
        assert (await client.get("/healthz")).status_code == 200
    (line,) = lines
    assert line.startswith("canary: KeyError in ")


# --- addresses ----------------------------------------------------------------------------------------------


def test_an_address_in_use_is_one_clear_error():
    with bind("127.0.0.1:0") as first:
        host, port = first.getsockname()
        with pytest.raises(EndpointError, match=rf"cannot listen on {host}:{port}: .*--listen"):
            bind(f"{host}:{port}")


def test_an_invalid_address_is_one_clear_error():
    with pytest.raises(EndpointError, match=r"cannot listen on \[fe80::1%none]:1: (?!Unknown error)"):
        bind("[fe80::1%none]:1")


@pytest.mark.parametrize("listen", ["", "localhost", "127.0.0.1:http", "a..b:0", "300.0.0.1:1"])
def test_a_text_that_is_no_address_is_one_clear_error(listen):
    with pytest.raises(EndpointError, match="is not an address to listen on; write it like"):
        bind(listen)


def answers(host, listener):
    """Return True if the listener accepts a connection to its port at `host`."""
    try:
        with socket.create_connection((host, listener.getsockname()[1]), timeout=5):
            listener.accept()[0].close()
            return True
    except ConnectionRefusedError:
        return False


@pytest.mark.parametrize("listen", [":0", "[::]:0"])
def test_an_address_without_a_host_accepts_ipv4_and_ipv6(listen):
    with bind(listen) as listener:
        assert answers("127.0.0.1", listener)
        assert answers("::1", listener)


@pytest.mark.parametrize(
    ("listen", "ipv4", "ipv6"),
    [
        ("0.0.0.0:0", True, False),
        ("127.0.0.1:0", True, False),
        ("localhost:0", True, False),
        ("[::1]:0", False, True),
    ],
)
def test_an_address_with_a_host_accepts_only_that_host(listen, ipv4, ipv6):
    with bind(listen) as listener:
        assert (answers("127.0.0.1", listener), answers("::1", listener)) == (ipv4, ipv6)


def test_of_a_name_with_several_addresses_that_of_ipv4_is_used(monkeypatch):
    """Prometheus configurations that name `127.0.0.1` continue to work, whatever the order in
    /etc/hosts is.
    """
    found = [(socket.AF_INET6, 0, 0, "", ("::1", 0, 0, 0)), (socket.AF_INET, 0, 0, "", ("127.0.0.1", 0))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    with bind("localhost:0") as listener:
        assert listener.getsockname()[0] == "127.0.0.1"


@pytest.mark.parametrize("listen", [":0", "[::]:0"])
def test_an_address_without_a_host_works_on_a_machine_without_ipv6(monkeypatch, listen):
    create = socket.socket.__init__

    def create_without_ipv6(self, family=-1, *arguments, **options):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "no IPv6")
        create(self, family, *arguments, **options)

    monkeypatch.setattr(socket.socket, "__init__", create_without_ipv6)
    with bind(listen) as listener:
        assert (listener.family, answers("127.0.0.1", listener)) == (socket.AF_INET, True)
