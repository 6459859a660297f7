"""Answers in HTTP/1.1, as servers really write them, and what canary reports about invalid ones."""

import httpx
import pytest
import trio
from trio.testing import memory_stream_pair

from canary.drivers.codes import BROKEN_OFF
from canary.drivers.net.http_connection import HttpConnection

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
WHOLE = OK + b"Content-Length: 2\r\n\r\nab"

ANSWERS = {
    "length": WHOLE,
    "no reason": b"HTTP/1.1 200\r\nContent-Length: 2\r\n\r\nab",
    "chunks": CHUNKED + b"1;name=value\r\na\r\n1 \r\nb\r\n0\r\nTrailer: skipped\r\n\r\n",
    "chunks and length": OK + b"Content-Length: 9\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n",
    "until the end": OK + b"\r\nab",
    "version 1.0": b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nab",
    "informational": b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n" + WHOLE,
    "length twice": OK + b"Content-Length: 2\r\nA: b\r\ncontent-length: 2, 2\r\n\r\nab",
    "line feeds": b"HTTP/1.1 200 OK\nContent-Length: 2\n\nab",
    "folded": OK + b"A: b\r\n c\r\nContent-Length: 2\r\n\r\nab",
    "odd values": OK + b"A:\r\nB:  b \t\r\nB: \xc3\xa4\x01\r\nContent-Length: 2\r\n\r\nab",
}


async def body_of(nursery, *parts: bytes, stays_open: bool = False) -> bytes:
    near, far = memory_stream_pair()

    async def answer() -> None:
        assert (await far.receive_some()).endswith(b"\r\n\r\nheartbeat"), "a request leaves in one piece"
        for part in parts:
            await far.send_all(part)
            await trio.testing.wait_all_tasks_blocked()
        if not stays_open:
            await far.send_eof()

    nursery.start_soon(answer)
    request = httpx.Request("POST", "http://chat/", content=b"heartbeat")
    connection = await HttpConnection.over(near, request.url, pytest.fail)
    try:
        return await (await connection.ask(request)).aread()
    finally:
        await connection.aclose()


@pytest.mark.parametrize("size", [3, 1000])
@pytest.mark.parametrize("answer", ANSWERS.values(), ids=ANSWERS)
async def test_an_answer_that_browsers_accept_is_read(answer, size, nursery):
    parts = [answer[start : start + size] for start in range(0, len(answer), size)]
    assert await body_of(nursery, *parts) == b"ab"
    nursery.cancel_scope.cancel()


@pytest.mark.parametrize("answer", [b"", OK, WHOLE[:-1], CHUNKED + b"1\r\na\r\n", CHUNKED + b"1"])
async def test_an_answer_that_breaks_off_is_the_end_of_a_connection(answer, nursery):
    with pytest.raises(httpx.RemoteProtocolError, match="|".join(BROKEN_OFF)):
        await body_of(nursery, answer)


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (b"SSH-2.0-OpenSSH\x1b[31m\r\n", r"begins with b'SSH-2.0-OpenSSH\\x1b"),
        (CHUNKED + b"secret\r\n", "not valid HTTP: illegal chunk header$"),
        (OK + b"Set-Cookie secret\r\n\r\n", "not valid HTTP: illegal header line$"),
        (OK + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", "not valid HTTP: conflicting"),
        (OK + b"A: " + b"a" * 120_000, "headers are larger than 100 KiB"),
    ],
    ids=["ssh", "chunk", "header", "lengths", "endless header"],
)
async def test_an_invalid_answer_is_named_at_once_and_no_header_is_quoted(answer, text, nursery):
    with pytest.raises(httpx.RemoteProtocolError, match=text):
        await body_of(nursery, answer, stays_open=True)
