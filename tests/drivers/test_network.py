"""How the canaries of one shard connect: directly or through its proxy, with its headers and its TLS
files.
"""

import os
import socket
import ssl
from contextlib import suppress
from dataclasses import replace
from threading import Thread
from types import SimpleNamespace

import httpx
import pytest
import trio

from canary.config import Secret, Shard
from canary.drivers import LookFailed, OwnFault, Part, SendRefused, Unreachable, WrongProtocol
from canary.drivers.calls import Calls
from canary.drivers.net import tls
from canary.drivers.net.tls import TlsFileError
from canary.drivers.network import (
    ProxyError,
    Sockets,
    address_of,
    dial,
    is_confidential,
    through_first,
    ways_to,
)
from canary.drivers.websocket import open_websocket
from canary.events import Canary, CanaryName
from tests.drivers.conftest import SHARD
from tests.drivers.https_server import HttpsServer, new_authority, write_client_certificate
from tests.support.forward_proxy import ForwardProxy

CALL_S = 5.0
"""The limits are written as numbers here, so that a changed one fails a test."""


@pytest.fixture
async def server(nursery, tmp_path):
    server = HttpsServer()
    (tmp_path / "ca.pem").write_bytes(server.use())
    await nursery.start(server.serve)
    return server


@pytest.fixture
async def proxy(nursery):
    proxy = ForwardProxy({"chat.example": "127.0.0.1"})
    await nursery.start(proxy.serve)
    return proxy


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch):
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)


def at(url: str, **keys) -> Shard:
    return replace(SHARD, entries=(replace(SHARD.entries[0], url=url, seen_from={}),), **keys)


async def call(network: Sockets, url: str) -> int:
    """Return the status of an HTTP call on a new connection."""
    calls, canary = Calls(network, "Chat"), Canary(CanaryName("c"), "r", "s", url, sends=True)
    try:
        return (await calls.look(canary, calls.request(canary, "GET", "/call"))).status_code
    finally:
        await calls.aclose()


async def send(network: Sockets, url: str) -> None:
    calls, canary = Calls(network, "Chat"), Canary(CanaryName("c"), "r", "s", url, sends=True)
    try:
        await calls.send(canary, calls.request(canary, "POST", "/send"))
    finally:
        await calls.aclose()


async def handshake(network: Sockets, url: str) -> None:
    """Try to open a websocket, which the server answers with 404. Raises WrongProtocol for this answer."""
    refusal, headers = lambda status, _: WrongProtocol(f"HTTP {status}"), {"X-Own": "1"}
    async with open_websocket(network, url, "/socket", "Chat", refusal, headers=headers):
        raise AssertionError("the server opens none")


@pytest.mark.parametrize("has_tls", [False, True])
async def test_calls_and_websockets_go_through_the_proxy_of_the_shard(server, nursery, tmp_path, has_tls):
    authority, secure = new_authority(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(secure)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem", append=True)
    proxy = ForwardProxy({"chat.example": "127.0.0.1"}, tls=secure if has_tls else None)
    await nursery.start(proxy.serve)
    url = f"https://chat.example:{server.port}"  # only the proxy can look up this name
    network = Sockets().for_shard(at(url, ca_file=str(tmp_path / "ca.pem"), proxy=Secret(proxy.url)))
    assert await call(network, url) == 404
    with pytest.raises(WrongProtocol, match="HTTP 404"):
        await handshake(network, url)
    assert proxy.asked == 2 * [f"chat.example:{server.port}"]


@pytest.mark.parametrize(
    ("setting", "exceptions", "through"),
    [(None, "", False), ("env", "", True), ("env", "127.0.0.0/8", False), ("env", "10.0.0.0/8", True)],
)
async def test_the_environment_selects_the_proxy_only_if_the_shard_is_configured_so(
    setting, exceptions, through, server, proxy, tmp_path, monkeypatch
):
    monkeypatch.setenv("HTTPS_PROXY", proxy.url)
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:9")
    monkeypatch.setenv("NO_PROXY", exceptions)
    shard = at(server.url, ca_file=str(tmp_path / "ca.pem"), proxy=setting and Secret(setting))
    sockets = Sockets()
    network = sockets.for_shard(shard)
    assert (shard.name in sockets.paths) != through, "TCP would show only the path to the proxy"
    assert await call(network, server.url) == 404
    with pytest.raises(WrongProtocol, match="HTTP 404"):
        await handshake(network, server.url)
    assert proxy.asked == through * 2 * [server.url.removeprefix("https://")]
    assert str(network.proxy_to(server.url)) == (proxy.url if through else "None")


@pytest.mark.parametrize(
    ("url", "way"),
    [
        ("http://chat.example", "http://plain:1"),
        ("ws://chat.example", "http://plain:1"),
        ("wss://chat.example", "http://secure:2"),
        ("xmpp://chat.example", "None"),
        ("xmpp://other.example", "http://secure:2"),
        ("https://[2001:db8::1]", "None"),
        ("https://[2001:db9::1]", "http://secure:2"),
        ("http://", "None"),
    ],
)
def test_http_proxy_applies_to_plain_web_addresses_and_https_proxy_to_all_else(url, way, monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", "http://plain:1")
    monkeypatch.setenv("HTTPS_PROXY", "http://secure:2")
    monkeypatch.setenv("NO_PROXY", "chat.example:5222,2001:db8::/32")
    assert str(Sockets().for_shard(at(url, proxy=Secret("env"))).proxy_to(url)) == way


def test_a_connection_goes_through_the_proxy_for_its_port(monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", "http://plain:1")
    monkeypatch.setenv("HTTPS_PROXY", "http://secure:2")
    shard = at("http://chat.example:8080", proxy=Secret("env"), options={"api": "https://chat.example:80"})
    network = Sockets().for_shard(shard)
    found = [str(network._proxy_at("chat.example", port)) for port in (8080, 80, 443, 8443)]
    assert found == ["http://plain:1", *["http://secure:2"] * 3]
    assert str(network._proxy_at("other.example", 80)) == "http://plain:1"


def test_an_unusable_proxy_variable_is_reported_at_the_start_and_only_where_it_applies(monkeypatch):
    monkeypatch.setenv("ALL_PROXY", "socks://127.0.0.1:1")
    Sockets().for_shard(at("https://chat.example"))
    with pytest.raises(
        ProxyError, match=r"shard us-east: ALL_PROXY: this proxy is of the type socks://; give"
    ):
        Sockets().for_shard(at("https://chat.example", proxy=Secret("env")))
    monkeypatch.setenv("HTTP_PROXY", "http://plain:1")
    with pytest.raises(ProxyError, match="ALL_PROXY"):  # for the second address
        Sockets().for_shard(
            at("http://chat.example", proxy=Secret("env"), options={"api": "https://chat.example"})
        )
    monkeypatch.setenv("NO_PROXY", "chat.example")
    Sockets().for_shard(at("https://chat.example", proxy=Secret("env")))


async def test_a_proxy_that_is_down_is_a_fault_of_the_agents_side():
    url = "https://chat.example"
    network = Sockets().for_shard(at(url, proxy=Secret("http://me:secret@127.0.0.1:9")))
    for act in (send, handshake):
        with pytest.raises(OwnFault, match=r"^the proxy http://127.0.0.1:9 does not answer: ") as fault:
            await act(network, url)
        assert fault.value.part is Part.PROXY


async def test_a_chat_that_the_proxy_cannot_reach_is_a_fault_of_the_chat(proxy):
    url = "https://chat.example:9"
    network = Sockets().for_shard(at(url, proxy=Secret(proxy.url)))
    reason = f"the proxy {proxy.url} cannot connect to chat.example:9: HTTP 503 Service Unavailable"
    with pytest.raises(SendRefused) as refused:
        await send(network, url)
    assert str(refused.value) == f"no connection to {url}: {reason}"
    with pytest.raises(Unreachable) as unreachable:
        await handshake(network, url)
    assert str(unreachable.value) == f"nothing answers at {url}: {reason}"


async def test_the_headers_of_the_shard_go_with_calls_and_handshakes(server, tmp_path):
    headers = {"X-Tenant": Secret("acme"), "User-Agent": Secret("acme/1")}
    network = Sockets().for_shard(at(server.url, ca_file=str(tmp_path / "ca.pem"), headers=headers))
    await call(network, server.url)
    with pytest.raises(WrongProtocol, match="HTTP 404"):
        await handshake(network, server.url)
    assert [head.split()[1] for head in server.asked] == ["/call", "/socket"]
    assert all("x-tenant: acme\r\n" in head.lower() for head in server.asked)
    assert all("user-agent: acme/1\r\n" in head.lower() for head in server.asked)
    assert "x-own: 1\r\n" in server.asked[1].lower()


async def test_a_header_and_a_proxy_follow_the_files_that_contain_them(server, tmp_path):
    token, proxy = ["one"], ["http://127.0.0.1:1"]
    keys = {
        "headers": {"X-Token": Secret(token[0], lambda: token[-1])},
        "proxy": Secret(proxy[0], lambda: proxy[-1]),
    }
    network = Sockets().for_shard(at(server.url, ca_file=str(tmp_path / "ca.pem"), **keys))
    assert (network.headers, str(network.proxy_to(server.url))) == ({"X-Token": "one"}, proxy[0])
    token.append("two")
    proxy.append("http://127.0.0.1:2")
    assert (network.headers, str(network.proxy_to(server.url))) == ({"X-Token": "two"}, proxy[1])


@pytest.fixture
def now(monkeypatch):
    """Replace the system's clock for the checks of TLS files. The only item of the result is the time."""
    now = [0.0]
    monkeypatch.setattr(tls, "time", SimpleNamespace(monotonic=lambda: now[0]))
    return now


async def test_renewed_authorities_are_used_after_a_second(server, tmp_path, now):
    """Comparing the files takes longer than a call, so each connection must not do it."""
    network = Sockets().for_shard(at(server.url, ca_file=str(tmp_path / "ca.pem")))
    for _ in range(2):
        (tmp_path / "ca.pem").write_bytes(server.use())
        now[0] += 0.99
        with pytest.raises(LookFailed, match="its certificate fails"):
            await call(network, server.url)
        now[0] += 0.02
        assert await call(network, server.url) == 404


async def test_a_connection_of_any_network_is_given_up_after_five_seconds(autojump_clock):
    async def wait(*_: object) -> None:
        await trio.sleep_forever()

    began_at, network = trio.current_time(), SimpleNamespace(dial=wait)
    with pytest.raises(Unreachable, match="nothing answers at http://chat within 5 s"):
        await dial(network, "http://chat")
    assert trio.current_time() - began_at == pytest.approx(5.0)


async def test_a_renewed_client_certificate_is_used_without_a_restart(server, tmp_path, now):
    authority = new_authority()
    server.demand_certificates_of(authority)
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    write_client_certificate(authority, "first", certificate, key)
    keys = {"ca_file": tmp_path / "ca.pem", "certificate_file": certificate, "key_file": key}
    network = Sockets().for_shard(at(server.url, **{name: str(path) for name, path in keys.items()}))
    assert await call(network, server.url) == 404
    write_client_certificate(authority, "second", tmp_path / "new.pem", tmp_path / "new.key")
    (tmp_path / "new.pem").replace(certificate)
    now[0] += tls.CHECK_EVERY_S
    assert await call(network, server.url) == 404, "the old pair is used until the key is replaced too"
    (tmp_path / "new.key").replace(key)
    now[0] += tls.CHECK_EVERY_S
    assert await call(network, server.url) == 404
    assert [client.split()[-1] for client in server.clients] == ["first", "first", "second"]


@pytest.fixture
def strict_server(tmp_path):
    """The URL of a server in a thread that demands a client certificate.

    OpenSSL itself sends its alerts, trio discards them.
    """
    authority, context = new_authority(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    new_authority().configure_trust(context)
    context.verify_mode = ssl.CERT_REQUIRED
    listener = socket.create_server(("127.0.0.1", 0))

    def reject_clients() -> None:
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                with context.wrap_socket(client, server_side=True, do_handshake_on_connect=False) as secure:
                    with suppress(ssl.SSLError):
                        secure.do_handshake()
                    while os.read(secure.fileno(), 65536):
                        pass  # closing with unread data would discard the alert

    thread = Thread(target=reject_clients)
    thread.start()
    yield f"https://127.0.0.1:{listener.getsockname()[1]}"
    listener.shutdown(socket.SHUT_RDWR)
    thread.join()
    listener.close()


@pytest.mark.parametrize(
    ("has_certificate", "reason"), [(False, "certificate required"), (True, "unknown ca")]
)
async def test_a_rejected_client_certificate_is_named_by_sends_and_handshakes(
    strict_server, has_certificate, reason, tmp_path
):
    write_client_certificate(new_authority(), "one", tmp_path / "cert", tmp_path / "key")
    certificate = {"certificate_file": str(tmp_path / "cert"), "key_file": str(tmp_path / "key")}
    shard = at(strict_server, ca_file=str(tmp_path / "ca.pem"), **certificate if has_certificate else {})
    network = Sockets().for_shard(shard)
    text = f"it does not accept canary's client certificate: {reason}"
    with pytest.raises(SendRefused, match=text):
        await send(network, strict_server)
    with pytest.raises(WrongProtocol, match=text):
        await handshake(network, strict_server)


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ({"ca_file": "empty"}, "empty has no certificate authorities in PEM format"),
        ({"ca_file": "missing"}, "missing cannot be read: No such file or directory"),
        ({"certificate_file": "cert"}, "cert must be a certificate and its private key"),
        (
            {"certificate_file": "cert", "key_file": "other"},
            "other must be a certificate and its private key",
        ),
    ],
)
def test_a_tls_file_that_cannot_be_used_is_named(keys, problem, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").touch()
    authority = new_authority()
    write_client_certificate(authority, "one", tmp_path / "two", tmp_path / "other")
    write_client_certificate(authority, "one", tmp_path / "cert", tmp_path / "key")
    with pytest.raises(TlsFileError) as unusable:
        Sockets().for_shard(at("https://chat.example", **keys))
    assert problem in str(unusable.value)


async def test_shards_with_the_same_proxy_settings_share_one_way_to_connect(nursery, proxy):
    listeners = await nursery.start(trio.serve_tcp, lambda stream: stream.aclose(), 0)
    port = listeners[0].socket.getsockname()[1]
    shards = [at("https://chat.example", proxy=setting) for setting in (None, Secret(proxy.url), None)]
    network = Sockets()
    direct, proxied = ways_to(shards, network)
    assert proxied.__self__.tls() is network.tls(), "reading the authorities again takes 40 ms"
    for way in (direct, proxied):
        await (await way("127.0.0.1", port)).aclose()
    assert proxy.asked == [f"127.0.0.1:{port}"]
    another = SimpleNamespace(dial=direct)
    assert ways_to(shards, another) == [direct]


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("http://a", ("a", 80)),
        ("ws://a/path", ("a", 80)),
        ("https://a", ("a", 443)),
        ("wss://a", ("a", 443)),
        ("xmpp://a", ("a", 5222)),
        ("xmpps://[::1]", ("::1", 5223)),
        ("https://a:8443", ("a", 8443)),
    ],
)
def test_an_address_without_a_port_has_the_port_of_its_scheme(url, address):
    assert address_of(url) == address


async def test_each_address_is_tried_once_until_one_answers():
    tried = []

    async def act(door: Canary) -> None:
        tried.append(door.url)
        if door.url != "http://c":
            raise Unreachable(door.url)

    urls = ("http://a", "http://a", "http://b", "http://c", "http://d")
    doors = [Canary(CanaryName(f"c{n}"), "r", "s", url, sends=True) for n, url in enumerate(urls)]
    await through_first(doors, act)
    assert tried == ["http://a", "http://b", "http://c"]
    with pytest.raises(Unreachable, match="http://b"):
        await through_first(doors[:3], act)


async def test_a_connection_may_lose_two_packets_before_it_is_given_up(monkeypatch, autojump_clock):
    """Linux sends a SYN again after 1 s and after 3 s."""

    async def connect(*_: object) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(trio, "open_tcp_stream", connect)
    began_at = trio.current_time()
    with pytest.raises(TimeoutError):
        await Sockets().dial("127.0.0.1", 9)
    assert 3.1 < trio.current_time() - began_at < CALL_S


async def test_an_http_connection_that_was_idle_for_over_two_seconds_is_not_used_again(nursery, mock_clock):
    """The server may close it at the moment in which a heartbeat is written."""
    accepted = []

    async def answer(stream: trio.SocketStream) -> None:
        accepted.append(stream)
        async for _ in stream:
            date = b"Date: Wed, 09 Dec 2020 11:28:03 GMT"
            await stream.send_all(b"HTTP/1.1 204 No Content\r\n" + date + b"\r\n\r\n")

    listeners = await nursery.start(trio.serve_tcp, answer, 0)
    url, network = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}", Sockets()
    async with httpx.AsyncClient(transport=network.transport(), trust_env=False) as client:
        for idle_s, connections in ((0, 1), (2.4, 1), (2.4, 1), (2.6, 2)):
            mock_clock.jump(idle_s)
            await client.get(url)
            assert len(accepted) == connections
    assert network.dates.take()["127.0.0.1"].wall == 1607513283


def test_shards_share_their_tls_settings_unless_they_have_files_of_their_own(tmp_path):
    """Reading the authorities of the system takes longer than a heartbeat."""
    write_client_certificate(new_authority(), "one", tmp_path / "cert", tmp_path / "key")
    files = {"certificate_file": str(tmp_path / "cert"), "key_file": str(tmp_path / "key")}
    network = Sockets()
    plain, own = (network.for_shard(at("https://chat.example", **keys)) for keys in ({}, files))
    assert plain.tls() is network.tls() is not own.tls()
    assert plain.dates is own.dates is network.dates


async def test_a_name_that_dns_cannot_have_is_unknown_and_no_bug():
    with pytest.raises(socket.gaierror, match=r"`a\.\.b` is not a host name") as unknown:
        await Sockets().dial("a..b", 80)
    assert unknown.value.errno == socket.EAI_NONAME


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("wss://chat.example", True),
        ("xmpps://chat.example", True),
        ("xmpp://chat.example", False),
        ("ws://chat.example", False),
        ("xmpp://127.0.0.1", True),
        ("http://128.0.0.1", False),
        ("http://chat.localhost", True),
        ("http://notlocalhost", False),
        ("http://[::1]:8800", True),
        ("http://localhost", True),
    ],
)
def test_only_tls_or_this_machine_keeps_a_secret(url, expected):
    assert is_confidential(url) is expected
