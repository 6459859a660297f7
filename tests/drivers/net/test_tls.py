"""Certificate authorities that are renewed under a running driver, and environment variables that cannot be
used.
"""

import os
import shutil
import ssl
from datetime import datetime

import pytest
import trio

from canary.drivers import LookFailed, SendRefused, WrongProtocol
from canary.drivers.calls import Calls
from canary.drivers.net import tls
from canary.drivers.net.tls import SystemTls
from canary.drivers.network import Sockets
from canary.drivers.websocket import open_websocket
from canary.events import Canary, CanaryName
from tests.drivers.https_server import HttpsServer, new_authority


@pytest.fixture
async def server(nursery):
    server = HttpsServer()
    await nursery.start(server.serve)
    return server


@pytest.fixture(autouse=True)
def no_earlier_warnings():
    tls.warn_once.cache_clear()


def settings_in_use(settings: ssl.SSLContext) -> ssl.SSLContext:
    """Return the settings that a new connection gets.

    They are another object each time that the files were read.
    """
    return settings.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="chat.example").context


async def status_of(calls: Calls, url: str) -> int:
    """Return the HTTP status of a lookup. Each call opens a new connection."""
    canary = Canary(CanaryName("c"), "r", "s", url, sends=True)
    return (await calls.look(canary, calls.request(canary, "GET", "/"))).status_code


async def handshake(network: Sockets, url: str) -> str:
    """Return why no websocket can be opened."""
    with pytest.raises(WrongProtocol) as refused:
        async with open_websocket(
            network, url, "/", "Chat", lambda status, _: WrongProtocol(f"HTTP {status}")
        ):
            raise AssertionError("the server opens none")
    return str(refused.value)


async def test_calls_and_websockets_offer_http_1_1(server, tmp_path):
    (tmp_path / "ca.pem").write_bytes(server.use())
    network = Sockets(SystemTls(str(tmp_path / "ca.pem")))
    calls = Calls(network, "Chat")
    await status_of(calls, server.url)
    await calls.aclose()
    await handshake(network, server.url)
    assert server.protocols == ["http/1.1", "http/1.1"]


async def test_authorities_that_change_on_disk_are_read_again(server, monkeypatch, tmp_path):
    file, size = tmp_path / "authorities.pem", 10_000  # the new file is as large as the old one
    file.write_bytes(server.use().ljust(size, b"\n"))
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    network = Sockets(SystemTls(check_every_s=0.0))
    calls = Calls(network, "Chat")
    assert await status_of(calls, server.url) == 404
    renewed = server.use()
    with pytest.raises(LookFailed, match="its certificate fails"):
        await status_of(calls, server.url)
    file.write_bytes(renewed.ljust(size, b"\n"))
    assert await status_of(calls, server.url) == 404
    assert await handshake(network, server.url) == "HTTP 404"
    replacement = tmp_path / "new.pem"
    replacement.write_bytes(server.use().ljust(size, b"\n"))
    shutil.copystat(file, replacement)
    replacement.replace(file)
    assert await status_of(calls, server.url) == 404
    read = settings_in_use(network.tls())
    assert await status_of(calls, server.url) == 404
    file.unlink()
    assert await status_of(calls, server.url) == 404, (
        "the previous authorities apply while the file is missing"
    )
    assert settings_in_use(network.tls()) is read, "the files were not read again"
    await calls.aclose()


def test_the_default_network_follows_the_authorities():
    assert isinstance(Sockets().tls(), SystemTls)


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs the hash by which OpenSSL names the files")
async def test_an_authority_that_gets_a_new_key_is_read_again_from_its_directory(
    server, monkeypatch, tmp_path
):
    """OpenSSL reads a directory only for authorities that it does not have yet, and finds them by name."""
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path / 'missing'}{os.pathsep}{tmp_path}")
    (tmp_path / "authority.pem").write_bytes(server.use())
    openssl = ["openssl", "x509", "-noout", "-hash", "-in", tmp_path / "authority.pem"]
    found = await trio.run_process(openssl, capture_stdout=True)
    (tmp_path / f"{found.stdout.decode().strip()}.0").symlink_to("authority.pem")
    network = Sockets(SystemTls(check_every_s=0.0))
    assert await handshake(network, server.url) == "HTTP 404"
    (tmp_path / "authority.pem").write_bytes(server.use())
    assert await handshake(network, server.url) == "HTTP 404"


def test_the_authorities_of_a_shard_are_trusted_in_addition_to_those_of_the_system(monkeypatch, tmp_path):
    system, own = tmp_path / "system.pem", tmp_path / "own.pem"
    monkeypatch.setenv("SSL_CERT_FILE", str(system))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    for file in (system, own):
        new_authority().cert_pem.write_to_path(file)
    assert len(settings_in_use(SystemTls(str(own))).get_ca_certs()) == 2


def test_the_offered_protocols_remain_when_the_authorities_are_read_again(monkeypatch, tmp_path):
    def offer() -> bytes:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        with pytest.raises(ssl.SSLWantReadError):
            settings.wrap_bio(incoming, outgoing, server_hostname="chat.example").do_handshake()
        return outgoing.read()

    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authorities.pem"))
    for first in (True, False):
        new_authority().cert_pem.write_to_path(tmp_path / "authorities.pem")
        if first:
            settings = SystemTls(check_every_s=0.0)
            settings.set_alpn_protocols(["canary/1"])
        assert b"canary/1" in offer()


async def test_an_expired_certificate_is_named_by_sends_and_handshakes(server, monkeypatch, tmp_path):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authorities.pem"))
    past = {"not_before": datetime(2020, 1, 1), "not_after": datetime(2020, 2, 1)}
    (tmp_path / "authorities.pem").write_bytes(server.use(**past))
    network = Sockets()
    calls = Calls(network, "Chat")
    canary = Canary(CanaryName("c"), "r", "s", server.url, sends=True)
    with pytest.raises(SendRefused, match="its certificate fails: certificate has expired"):
        await calls.send(canary, calls.request(canary, "GET", "/"))
    assert "its certificate fails: certificate has expired" in await handshake(network, server.url)
    await calls.aclose()


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR", "SSLKEYLOGFILE"])
def test_a_variable_that_cannot_be_used_is_one_warning(variable, monkeypatch, tmp_path, caplog):
    monkeypatch.setenv(variable, str(tmp_path / "missing" / "file"))
    Sockets()
    Sockets()
    (line,) = caplog.messages
    assert line.startswith(variable)
    assert os.fspath(tmp_path / "missing" / "file") in line


async def test_variables_for_proxies_and_debugging_do_not_change_the_way_to_the_chat(
    server, monkeypatch, tmp_path
):
    monkeypatch.setenv("SSLKEYLOGFILE", str(tmp_path / "missing" / "keys"))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authorities.pem"))
    (tmp_path / "authorities.pem").write_bytes(server.use())
    for variable in ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"):
        monkeypatch.setenv(variable, "socks://127.0.0.1:1")
    monkeypatch.setenv("NO_PROXY", "fd00::/8,[::1]")
    network = Sockets()
    calls = Calls(network, "Chat")
    assert await status_of(calls, server.url) == 404
    assert await handshake(network, server.url) == "HTTP 404"
    await calls.aclose()
