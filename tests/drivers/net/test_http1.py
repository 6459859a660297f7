"""Requests and answers of HTTP/1.1, compared with what h11 writes and reads."""

import gc
import weakref

import h11
import httpx
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from canary.drivers.net.http1 import HEAD_BYTES_MAX, AnswerReader, request_bytes

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
WHOLE = OK + b"Content-Length: 2\r\n\r\nab"

ANSWERS = {
    "length": WHOLE,
    "empty": OK + b"Content-Length: 0\r\n\r\n",
    "no content": b"HTTP/1.1 204 No Content\r\n\r\n",
    "not modified": b"HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n",
    "no reason": b"HTTP/1.1 200\r\nContent-Length: 0\r\n\r\n",
    "chunks": CHUNKED + b"2;name=value\r\nab\r\n1 \r\nc\r\n0\r\nTrailer: skipped\r\n\r\n",
    "chunks and length": OK + b"Content-Length: 9\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
    "until the end": OK + b"\r\nabc",
    "close": OK + b"Connection: close\r\nContent-Length: 1\r\n\r\na",
    "version 1.0": b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\na",
    "informational": b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n" + WHOLE,
    "length twice": OK + b"Content-Length: 2\r\nA: b\r\ncontent-length: 2\r\n\r\nab",
    "list of lengths": b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 2, 2\r\n\r\nab",
    "line feeds": b"HTTP/1.1 200 OK\nContent-Length: 1\n\na",
    "folded": OK + b"A: b\r\n c\r\nContent-Length: 0\r\n\r\n",
    "odd values": OK + b"A:\r\nB:  b \t\r\nB: \xc3\xa4\x01\r\nContent-Length: 0\r\n\r\n",
}


def read(parts, method="GET"):
    """Return the reader after it got these parts, and the end of the connection if it needs that."""
    reader = AnswerReader()
    reader.expect(method)
    for part in parts:
        reader.feed(part)
    if not reader.is_complete:
        reader.feed(b"")
    return reader


def read_by_h11(answer):
    client = h11.Connection(h11.CLIENT)
    client.send(h11.Request(method="GET", target="/", headers={"Host": "chat"}.items()))
    client.send(h11.EndOfMessage())
    client.receive_data(answer)
    events = []
    while not isinstance(event := client.next_event(), h11.EndOfMessage):
        if event is h11.NEED_DATA:
            client.receive_data(b"")
        events.append(event)
    (head,) = (event for event in events if isinstance(event, h11.Response))
    body = b"".join(event.data for event in events if isinstance(event, h11.Data))
    keeps_alive = client.their_state is h11.DONE and not client.trailing_data[1]
    return head.status_code, head.reason, head.headers.raw_items(), body, keeps_alive


@pytest.mark.parametrize("size", [1, 7, 1000])
@pytest.mark.parametrize("answer", ANSWERS.values(), ids=ANSWERS)
def test_an_answer_in_parts_of_any_size_is_read_as_h11_reads_it(answer, size):
    reader = read(answer[start : start + size] for start in range(0, len(answer), size))
    head = reader.head
    assert (head.status, head.reason, head.headers, reader.body, reader.keeps_alive) == read_by_h11(answer)


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (b"", "disconnected without sending"),
        (OK, "disconnected without sending"),
        (WHOLE[:-1], "disconnected before the end"),
        (CHUNKED + b"1\r\na\r\n", "disconnected before the end"),
        (b"SSH-2.0-OpenSSH\x1b[31m\r\n", r"begins with b'SSH-2.0-OpenSSH\\x1b"),
        (CHUNKED + b"x\r\n", "not valid HTTP"),
        (OK + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", "not valid HTTP"),
        (OK + b"Content-Length: -1\r\n\r\n", "not valid HTTP"),
        (b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n", "changes the protocol"),
    ],
)
def test_an_answer_that_is_invalid_or_broken_off_is_an_error_of_the_server(answer, text):
    with pytest.raises(httpx.RemoteProtocolError, match=text):
        read([answer] if answer else [])


@pytest.mark.parametrize(
    ("begin", "endless"),
    [(OK + b"A: ", b"a"), (b"", b"HTTP/1.1 100 Continue\r\n\r\n"), (CHUNKED + b"0\r\nA: ", b"a")],
    ids=["header", "informational answers", "trailer"],
)
def test_only_the_body_may_be_endless(begin, endless):
    with pytest.raises(httpx.RemoteProtocolError, match="larger than 100 KiB"):
        read([begin + endless, *[endless * (HEAD_BYTES_MAX // len(endless) // 2)] * 3])
    large = read([OK + b"\r\n", *[bytes(2 * HEAD_BYTES_MAX)] * 2])
    assert len(large.body) == 4 * HEAD_BYTES_MAX


@pytest.mark.parametrize("more", [b"junk", WHOLE, b"HTTP/1.1 408 Timeout\r\nA: b\r\n"])
def test_what_follows_an_answer_is_no_part_of_it_and_ends_the_use_of_the_connection(more):
    reader = read([WHOLE + more])
    assert (reader.head.status, len(reader.head.headers), reader.body) == (200, 1, b"ab")
    assert not reader.keeps_alive


def test_the_answer_to_head_has_no_body():
    reader = read([WHOLE[:-2]], "HEAD")
    assert (reader.head.status, reader.body, reader.keeps_alive) == (200, b"", False)


def test_a_reader_reads_one_answer_after_the_other():
    reader = read([ANSWERS["chunks"]])
    reader.expect("GET")
    assert (reader.head, reader.is_complete, reader.keeps_alive) == (None, False, False)
    reader.feed(WHOLE)
    assert (reader.head.headers, reader.body, reader.keeps_alive) == (
        [(b"Content-Length", b"2")],
        b"ab",
        True,
    )


def test_a_closed_reader_is_freed_without_garbage_collection():
    class Watched(AnswerReader):
        pass

    gc.disable()
    try:
        reader = Watched()
        watched = weakref.ref(reader)
        reader.close()
        del reader
        assert watched() is None
    finally:
        gc.enable()


ODD_BYTES = st.lists(
    st.sampled_from([b"a", b":", b" ", b"\t", b"\r", b"\n", b"\0", b"\x0b", b"\xe4"]), max_size=4
)


@given(ODD_BYTES.map(b"".join), ODD_BYTES.map(b"".join), st.sampled_from([b"", b"body"]), st.booleans())
@example(b"a", b"b\r\nc: d", b"", False)
@example(b"a: b", b"c", b"", False)
@example(b"a", b"", b"body", True)
@example(b"a", b"b \xe4", b"", True)
@example(b"a", b"b ", b"", False)
def test_a_request_is_written_or_refused_as_h11_does_it(name, value, body, is_chunked):
    length = (b"Transfer-Encoding", b"chunked") if is_chunked else (b"Content-Length", b"%d" % len(body))
    headers = [(b"Host", b"chat"), (name, value), length]
    request = httpx.Request("POST", "http://chat/a b?c=d", headers=headers, stream=httpx.ByteStream(body))
    try:
        head = h11.Request(method="POST", target="/a%20b?c=d", headers=headers)
    except h11.LocalProtocolError:
        with pytest.raises(httpx.LocalProtocolError):
            request_bytes(request, body)
    else:
        events = [head, *[h11.Data(data=body)] * bool(body), h11.EndOfMessage()]
        assert request_bytes(request, body) == b"".join(map(h11.Connection(h11.CLIENT).send, events))
