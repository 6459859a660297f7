"""What one HTTP request to a destination leads to."""

import logging
import ssl
import time
from email.utils import formatdate
from functools import partial

import pytest
import trio
import trustme

from canary.outputs.alerts.attempt import ATTEMPT_S, REDIRECT, AttemptResult, HttpRequest, HttpSender
from tests.outputs.receiver import BREAK_OFF, HANG, Receiver
from tests.support.forward_proxy import ForwardProxy
from tests.support.proving import HANG_S


async def answered(status: int, **answer: str) -> AttemptResult:
    with Receiver(lambda _: status, answer) as receiver:
        request = HttpRequest(receiver.url, final={410: "gone"}, meanings={404: "no such channel"})
        return await HttpSender().send(request)


async def test_only_statuses_of_success_are_an_acceptance():
    assert await answered(204) == AttemptResult()
    assert await answered(302) == AttemptResult("retry", "HTTP 302")
    assert await answered(404) == AttemptResult("retry", "HTTP 404, no such channel")
    assert await answered(410) == AttemptResult("gone", "HTTP 410")


async def test_a_redirect_is_not_followed_because_the_message_is_for_one_address():
    with Receiver() as other, Receiver(lambda _: 307, {"Location": other.url}) as receiver:
        assert await HttpSender().send(HttpRequest(receiver.url)) == AttemptResult(
            "retry", f"HTTP 307, {REDIRECT}"
        )
    assert other.requests == []
    assert receiver.requests[0].headers["user-agent"].startswith("canary-fleet/")


@pytest.mark.parametrize(
    ("status", "answer_max", "answer"),
    [(200, 1000, b"said"), (200, 0, b""), (503, 1000, b"")],
)
async def test_the_body_of_an_answer_is_returned_only_on_request_and_after_a_success(
    status: int, answer_max: int, answer: bytes
):
    with Receiver(lambda _: status) as receiver:  # repeats the request
        result = await HttpSender().send(HttpRequest(receiver.url, b"said", answer_max=answer_max))
    assert result.answer == answer


async def test_a_request_has_its_headers_and_its_url_is_not_logged(caplog):
    """The URL of a webhook is a secret."""
    caplog.set_level(logging.DEBUG)
    with Receiver() as receiver:
        await HttpSender().send(HttpRequest(f"{receiver.url}/hush", headers={"x-team": "chat"}, method="GET"))
    (request,) = receiver.requests
    assert (request.method, request.path, request.headers["x-team"]) == ("GET", "/hush", "chat")
    assert ("HTTP Request" in caplog.text, "hush" in caplog.text) == (True, False)


async def test_an_answer_that_does_not_come_breaks_off_or_is_no_http_is_a_reason_to_try_again(clock, nursery):
    async def skip_the_wait() -> None:
        await trio.to_thread.run_sync(deaf.wait, lambda one: one.requests)
        clock.jump(ATTEMPT_S)

    with Receiver(lambda _: HANG) as deaf:
        nursery.start_soon(skip_the_wait)
        assert await HttpSender().send(HttpRequest(deaf.url)) == AttemptResult(
            "retry", "no answer within 15 s"
        )
    broken = await answered(BREAK_OFF)
    assert broken == AttemptResult("retry", "the connection failed: closed before the end of the answer")

    async def greet(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(b"220 mail.example\r\n\r\n")

    (listener,) = await nursery.start(partial(trio.serve_tcp, greet, 0, host="127.0.0.1"))
    port = listener.socket.getsockname()[1]
    foreign = await HttpSender().send(HttpRequest(f"http://127.0.0.1:{port}"))
    assert foreign == AttemptResult("retry", "the connection failed: the answer is not valid HTTP")


async def test_the_reason_of_a_failed_connection_is_that_of_the_system():
    with Receiver() as receiver:
        pass  # reserves a port, which is closed from now on
    result = await HttpSender().send(HttpRequest(receiver.url))
    assert result.status == "retry"
    assert result.why.startswith("cannot connect: ")
    assert result.why.endswith("Connection refused")


def remove_proxies(monkeypatch):
    for name in ("ALL_PROXY", "NO_PROXY", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)


async def test_a_request_to_a_network_in_no_proxy_uses_no_proxy(monkeypatch):
    remove_proxies(monkeypatch)
    monkeypatch.setenv("NO_PROXY", "127.0.0.0/8")
    with Receiver() as receiver, Receiver() as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        assert await HttpSender().send(HttpRequest(receiver.url)) == AttemptResult()
    assert (len(receiver.requests), len(proxy.requests)) == (1, 0)


async def test_a_request_uses_the_proxy_of_the_environment_and_a_failure_names_it(monkeypatch, nursery):
    remove_proxies(monkeypatch)
    proxy = ForwardProxy({"alerts.example": "127.0.0.1"})
    await nursery.start(proxy.serve)
    monkeypatch.setenv("HTTP_PROXY", proxy.url)
    monkeypatch.setenv("HTTPS_PROXY", proxy.url)
    with Receiver() as receiver:
        url = receiver.url.replace("127.0.0.1", "alerts.example")
        assert await HttpSender().send(HttpRequest(url)) == AttemptResult()
        assert len(receiver.requests) == 1
    proxy.answer = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n"
    refused = await HttpSender().send(HttpRequest("https://alerts.example"))
    reason = f"the proxy answers 403 Forbidden; sent through the proxy {proxy.url}"
    assert refused == AttemptResult("retry", reason)
    monkeypatch.setenv("HTTP_PROXY", "ftp://127.0.0.1")
    unusable = await HttpSender().send(HttpRequest(url))
    assert unusable.status == "retry"
    assert "HTTP_PROXY: this proxy is of the type ftp://" in unusable.why


@pytest.mark.parametrize("text", ["soon", "-5", "1.5", "Thu, 99 Foo 0000"])
async def test_a_pause_that_cannot_be_read_is_ignored(text: str):
    assert (await answered(429, **{"Retry-After": text})).retry_after_s == 0.0


async def test_a_destination_asks_for_a_pause_in_seconds_or_until_a_date():
    assert (await answered(429, **{"Retry-After": "7"})).retry_after_s == 7.0
    until = formatdate(time.time() + 100, usegmt=True)
    assert 60 < (await answered(503, **{"Retry-After": until})).retry_after_s <= 100


async def test_a_url_that_is_not_valid_is_tried_again_because_its_file_may_be_corrected():
    result = await HttpSender().send(HttpRequest("http://-/hush\x00"))
    assert result.status == "retry"
    assert "hush" not in result.why
    foreign = await HttpSender().send(
        HttpRequest("http://127.0.0.1", headers={"Authorization": "Bearer hüsh"})
    )
    assert foreign == AttemptResult("retry", "a header has a character that HTTP forbids; check the token")
    unknown = await HttpSender().send(HttpRequest("ftp://127.0.0.1/hush"))
    assert unknown == AttemptResult("retry", "the connection failed: UnsupportedProtocol")


async def test_certificates_of_a_renewed_authority_are_trusted_without_a_restart(monkeypatch, tmp_path):
    old, new = trustme.CA(), trustme.CA()
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    new.issue_cert("127.0.0.1").configure_cert(server)
    trusted = tmp_path / "authorities.pem"
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
    sender = HttpSender()
    with Receiver(tls=server) as receiver:
        old.cert_pem.write_to_path(trusted)
        assert "CERTIFICATE_VERIFY_FAILED" in (await sender.send(HttpRequest(receiver.url))).why
        new.cert_pem.write_to_path(trusted)
        assert await sender.send(HttpRequest(receiver.url)) == AttemptResult()
        trusted.unlink()  # the file is read again only after a failure
        assert await sender.send(HttpRequest(receiver.url)) == AttemptResult()


async def test_the_authorities_that_this_machine_trusts_are_trusted(monkeypatch):
    """They may include one of a company, which no package knows."""
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    trusted = await HttpSender()._tls_settings()
    assert trusted.get_ca_certs(True) == ssl.create_default_context().get_ca_certs(True)


async def test_certificates_are_read_although_name_lookups_occupy_all_threads():
    threads = trio.to_thread.current_default_thread_limiter()
    for lookup in range(int(threads.available_tokens)):
        threads.acquire_on_behalf_of_nowait(lookup)
    with trio.fail_after(HANG_S):
        await HttpSender().prepare()


async def test_tls_that_cannot_be_set_up_is_reported_and_tried_again(monkeypatch, tmp_path):
    monkeypatch.setenv("SSLKEYLOGFILE", str(tmp_path / "missing" / "keys"))
    sender = HttpSender()
    await sender.prepare()
    with Receiver() as receiver:
        result = await sender.send(HttpRequest(receiver.url))
    assert result.status == "retry"
    assert result.why.startswith("TLS cannot be set up: ")
