"""Asks agents for their state over real sockets."""

import socket
import tracemalloc
import zlib

import pytest
import trio
import trustme
from msgspec.structs import replace

from canary.cli.configuration import configured_agents
from canary.http.server import HttpResponse
from canary.outputs.status.client import BYTES_MAX, ask_agents
from canary.outputs.text import json_text
from canary.outputs.web.http_server import bind, serve_pages
from canary.outputs.web.web_config import WebAccess
from tests.outputs.metrics.web_configs import PASSWORD, TLS, USERS, write_certificate, written
from tests.outputs.page.states import HEALTHY
from tests.outputs.records import incident
from tests.support.ports import free_port
from tests.support.proving import HANG_S

pytestmark = pytest.mark.usefixtures("mock_clock")  # it stands still, so no timeout comes before an answer


def page(status, body):
    return {"/api/status": lambda _: HttpResponse(status, "application/json", body)}


@pytest.fixture
async def serve(nursery):
    """Return a function that starts a server with these pages and returns its URL."""

    async def start(pages, access=None):
        listener = bind("127.0.0.1:0")
        nursery.start_soon(serve_pages, listener, pages, print, access)
        return f"http://127.0.0.1:{listener.getsockname()[1]}"

    return start


async def test_agents_are_asked_independently_and_listed_in_the_given_order(serve, monkeypatch, mock_clock):
    mock_clock.autojump_threshold = 0.5  # time stands still while the others answer
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:1")
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = [
            await serve(page(200, json_text(HEALTHY).encode())),
            f"http://me:secret@127.0.0.1:{free_port()}",
            f"http://127.0.0.1:{silent.getsockname()[1]}",
            await serve(page(200, b'{"fleet": 1}')),
            await serve({}),
            await serve(page(401, b"")),
            "http://user:secret@x:port",
            "http://user:secret@a..b",
            "http://user:secret@127.0.0.1:99999",
            "ftp://user:secret@127.0.0.1",
        ]
        answers = await ask_agents(urls, within_s=1.0)
    assert answers[0].status == HEALTHY
    assert [answer.url for answer in answers[:-4]] == [url.replace("me:secret@", "") for url in urls[:-4]]
    assert [answer.problem for answer in answers] == [
        "",
        "Connection refused",
        "no answer within 1 s",
        "the answer is not that of an agent",
        "HTTP 404; no agent has this address. Check its port and its path",
        "a password is required; put it into ~/.netrc",
        *["this is not a URL"] * 4,
    ]
    assert "secret" not in str(answers)


async def test_a_password_in_the_url_is_not_shown_and_a_path_is_kept(serve):
    url = await serve(
        {"/eu/api/status": lambda _: HttpResponse(200, "application/json", json_text(HEALTHY).encode())}
    )
    (answer,) = await ask_agents([url.replace("//", "//me:secret@") + "/eu/"])
    assert (answer.url, answer.status) == (f"{url}/eu", HEALTHY)


async def test_an_agent_whose_certificate_is_not_trusted_is_not_believed(serve, monkeypatch, tmp_path):
    write_certificate(tmp_path, authority := trustme.CA())
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    url = await serve(page(200, json_text(HEALTHY).encode()), WebAccess(written(tmp_path, TLS)))
    url = url.replace("http://", "https://")
    (refused,) = await ask_agents([url])
    assert (refused.status, "certificate" in refused.problem) == (None, True)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    assert (await ask_agents([url]))[0].status == HEALTHY


async def test_an_answer_above_the_size_limit_is_an_error(serve):
    with trio.fail_after(HANG_S):
        (answer,) = await ask_agents([await serve(page(200, b" " * (BYTES_MAX + 1)))])
    assert answer.problem == "the answer is too long for that of an agent"


def zeros_packed(size):
    """Return the beginning of a gzip file with this many zeros."""
    packer, block = zlib.compressobj(wbits=31), bytes(1_000_000)
    first, same = (packer.compress(block) + packer.flush(zlib.Z_FULL_FLUSH) for _ in range(2))
    return first + same * (size // len(block) - 1)


async def test_a_packed_answer_does_not_fill_the_memory(nursery):
    packed, asked = zeros_packed(50 * BYTES_MAX), []

    async def handle(stream):
        asked.append((await stream.receive_some()).decode().lower())
        head = f"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: {len(packed)}\r\n\r\n"
        await stream.send_all(head.encode() + packed)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, handle, [listener])
    tracemalloc.start()
    try:
        (answer,) = await ask_agents([f"http://127.0.0.1:{listener.socket.getsockname()[1]}"])
        assert tracemalloc.get_traced_memory()[1] < 5 * BYTES_MAX
    finally:
        tracemalloc.stop()
    assert answer.problem == "the answer is too long for that of an agent"
    assert "\r\naccept-encoding: identity\r\n" in asked[0]
    assert "\r\nuser-agent: canary-fleet/" in asked[0]


async def test_a_problem_names_the_proxy_through_which_the_agent_was_asked(monkeypatch):
    monkeypatch.delenv("NO_PROXY", raising=False)
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:1")
    (answer,) = await ask_agents(["http://127.0.0.1:2"])
    assert answer.problem == "Connection refused; sent through the proxy http://127.0.0.1:1"


async def test_a_variable_names_the_netrc_file_of_a_service_without_a_home(serve, monkeypatch, tmp_path):
    file = tmp_path / "passwords"
    monkeypatch.setenv("NETRC", str(file))
    url = await serve(page(200, json_text(HEALTHY).encode()), WebAccess(written(tmp_path, USERS)))
    assert str(file) in (await ask_agents([url]))[0].problem
    file.write_text(f'machine 127.0.0.1 login prometheus password "{PASSWORD}"\n')
    assert (await ask_agents([url]))[0].status == HEALTHY


async def test_a_user_without_a_name_and_a_home_can_ask(serve, monkeypatch):
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr("os.getuid", lambda: 1_234_567_890)  # as in a container, /etc/passwd lacks this user
    url = await serve(page(200, json_text(HEALTHY).encode()))
    assert (await ask_agents([url]))[0].status == HEALTHY


async def test_a_password_is_read_from_the_netrc_file(serve, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    access = WebAccess(written(tmp_path, USERS))
    url = await serve(page(200, json_text(HEALTHY).encode()), access)
    for broken in ("", "machine"):
        (tmp_path / ".netrc").write_text(broken)
        assert (await ask_agents([url]))[0].problem == "a password is required; put it into ~/.netrc"
    (tmp_path / ".netrc").write_text(f'machine 127.0.0.1 login prometheus password "{PASSWORD}"\n')
    assert (await ask_agents([url]))[0].status == HEALTHY


@pytest.mark.parametrize(
    ("scheme", "problem"),
    [("http", "HTTP 403 Forbidden: not allowed"), ("https", "the proxy answered 403 Forbidden")],
)
async def test_the_answer_of_a_proxy_is_reported(nursery, monkeypatch, scheme, problem):
    async def refuse(stream):
        await stream.receive_some()
        await stream.send_all(
            b"HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain\r\nContent-Length: 12\r\n\r\nnot allowed\n"
        )

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, refuse, [listener])
    proxy = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv(f"{scheme}_proxy", proxy)
    (answer,) = await ask_agents([f"{scheme}://127.0.0.1:2"])
    assert answer.problem == f"{problem}; sent through the proxy {proxy}"


async def test_the_agent_of_a_configuration_is_recognised_by_its_own_certificate(serve, tmp_path):
    issued = trustme.CA().issue_cert("agent.example.com")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    issued.private_key_pem.write_to_path(tmp_path / "server.key")
    url = await serve(page(200, json_text(HEALTHY).encode()), WebAccess(written(tmp_path, TLS)))
    config = tmp_path / "regions.toml"
    config.write_text(f'[metrics]\nlisten = ":{url.rpartition(":")[2]}"\nweb_config_file = "web-config.yml"')
    assert (await ask_agents(*configured_agents(str(config))))[0].status == HEALTHY
    write_certificate(tmp_path, trustme.CA())
    trusted = configured_agents(str(config))
    write_certificate(tmp_path, trustme.CA())
    assert "certificate" in (await ask_agents(*trusted))[0].problem


async def test_an_answer_with_a_value_that_cannot_be_shown_is_not_that_of_an_agent(serve):
    odd = [
        replace(HEALTHY, wall=1e300),
        replace(HEALTHY, incidents=(replace(incident(), onset_wall=-1e300),)),
    ]
    answers = await ask_agents([await serve(page(200, json_text(one).encode())) for one in odd])
    assert [answer.problem for answer in answers] == ["the answer is not that of an agent"] * 2
