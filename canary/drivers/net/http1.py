"""Writes requests and reads answers of HTTP/1.1 (RFC 9112), without input or output.

httptools parses the answers, with the parser of Node.js. h11 would take about a tenth of the CPU time of a
small fleet.
"""

import re

import httptools
import httpx

HEAD_BYTES_MAX = 100 * 1024
"""The maximum size of the status line and the headers of an answer, as in httpx's own transport.

It also limits the trailers.
"""

QUOTED_BYTES = 40
"""How much of an answer that is not HTTP an error shows."""

_LAST_CHUNK = b"0\r\n\r\n"
_TOKEN = rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+"
_VALUE = rb"(?:(?![ \t])[^\0\n-\r]+(?<![ \t]))?"
_REQUEST_HEAD = re.compile(rb"%b [!-~]+ HTTP/1\.1\r\n(?:%b: %b\r\n)*\r\n" % (_TOKEN, _TOKEN, _VALUE))
_FINAL_HEAD = re.compile(rb"(?s)(?>HTTP/\S+ 1\d\d.*?\n\r?\n)*+(.*?\n\r?\n)")
_LENGTH_LINE = re.compile(rb"(?im)^content-length:(.*)\n")


def request_bytes(request: httpx.Request, body: bytes) -> bytes:
    """Return a request as it is sent. Raises httpx.LocalProtocolError if HTTP forbids a character of it."""
    headers = request.headers.raw
    request_line = b"%b %b HTTP/1.1" % (request.method.encode(), request.url.raw_path)
    head = b"\r\n".join([request_line, *map(b": ".join, headers), b"\r\n"])
    # A line break in a value, or a colon in a name, can give a valid head with other headers.
    has_extra_line = head.count(b"\n") != len(headers) + 2
    has_colon_in_name = b":" in b"".join([name for name, _ in headers])
    if has_extra_line or has_colon_in_name or not _REQUEST_HEAD.fullmatch(head):
        # The error omits the value, which may be a secret.
        raise httpx.LocalProtocolError("a header of the request has a character that HTTP forbids")
    if b"\ntransfer-encoding:" in head.lower():
        chunk = b"%x\r\n%b\r\n" % (len(body), body) if body else b""
        return head + chunk + _LAST_CHUNK
    return head + body


class Head:
    """The status line and the headers of an answer."""

    __slots__ = ("by_name", "headers", "reason", "status", "version")

    def __init__(self) -> None:
        self.status = 0
        self.reason = self.version = b""
        self.headers: list[tuple[bytes, bytes]] = []
        self.by_name: dict[str, str] = {}
        """The last value of each header, by its name in lower case."""

    @property
    def announces_end(self) -> bool:
        """False if only the end of the connection ends the body: RFC 9112, section 6.3."""
        coding = self.by_name.get("transfer-encoding")
        if coding is None:
            return "content-length" in self.by_name
        return coding.lower().endswith("chunked")


class AnswerReader:
    """Reads the answers on one connection.

    Call `expect` for each request, then `feed` until `is_complete`, and at last `close`. Informational
    answers and trailers are skipped. The methods `on_…` are for the parser.
    """

    __slots__ = (
        "_has_body",
        "_head_parts",
        "_overhead_bytes",
        "_parser",
        "_repeats_length",
        "_unfinished_head",
        "body",
        "head",
        "is_complete",
        "keeps_alive",
    )

    def __init__(self) -> None:
        self._new_parser()
        self.expect("GET")

    def _new_parser(self) -> None:
        self._parser = httptools.HttpResponseParser(self)
        # The dangers concern a proxy, which passes on what it reads. Browsers accept these errors of a server
        # too.
        self._parser.set_dangerous_leniencies(
            lenient_headers=True,
            lenient_chunked_length=True,
            lenient_optional_cr_before_lf=True,
            lenient_spaces_after_chunk_size=True,
        )

    def expect(self, method: str) -> None:
        """Prepare for the answer to a request with this method."""
        self.head: Head | None = None
        """None until all of it has arrived."""
        self.body = bytearray()
        """The part of the body that has arrived. The caller may remove what it has read."""
        self.is_complete = False
        self.keeps_alive = False
        """True if the answer is complete, and the connection can carry another request."""
        self._has_body = method != "HEAD"
        self._unfinished_head = Head()
        self._head_parts = b""
        """What has arrived while `head` is None."""
        self._repeats_length = False
        """True if the parser has refused `Content-Length`.

        The head is then parsed again when it is complete.
        """
        self._overhead_bytes = 0
        """The bytes since the request, or since the last part of the head or body that the caller can
        read.
        """

    def feed(self, data: bytes) -> None:
        """Read received bytes. Empty ones mean the end of the connection.

        Raises httpx.RemoteProtocolError if the answer is invalid, or if the connection ends before the answer
        does.
        """
        if not data:
            self._end()
            return
        is_first = self.head is None and not self._overhead_bytes
        self._overhead_bytes += len(data)
        if self.head is None:
            self._head_parts += data
        try:
            self._parse(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.keeps_alive = False
            if self.is_complete:
                return
            if is_first and not data.startswith(b"HTTP/"):
                raise httpx.RemoteProtocolError(f"its answer begins with {data[:QUOTED_BYTES]!r}") from error
            problem = error if isinstance(error, httptools.HttpParserError) else "it changes the protocol"
            raise httpx.RemoteProtocolError(f"its answer is not valid HTTP: {problem}") from error
        if self._overhead_bytes > HEAD_BYTES_MAX and not self.is_complete:
            raise httpx.RemoteProtocolError(f"its headers are larger than {HEAD_BYTES_MAX >> 10} KiB")

    def _parse(self, data: bytes) -> None:
        if not self._repeats_length:
            try:
                self._parser.feed_data(data)
                return
            except httptools.HttpParserError as error:
                if self.head is not None or "Content-Length" not in str(error):
                    raise
            self._repeats_length = True
        if b"\n" in self._head_parts[-len(data) :] and (head := _FINAL_HEAD.match(self._head_parts)):
            self._repeats_length = False
            self._unfinished_head = Head()
            self._new_parser()
            self._parser.feed_data(_with_one_length(head[1]) + self._head_parts[head.end() :])

    def _end(self) -> None:
        if self.head is None:
            raise httpx.RemoteProtocolError("Server disconnected without sending a response.")
        if self.head.announces_end:
            raise httpx.RemoteProtocolError("Server disconnected before the end of its response.")
        self.is_complete = True

    def close(self) -> None:
        """Free the parser, which refers to this object. Garbage collection is rare in an agent."""
        self._parser = httptools.HttpResponseParser(None)

    def on_message_begin(self) -> None:
        self.keeps_alive = False  # after a complete answer, no request has asked for this one

    def on_status(self, part: bytes) -> None:
        if self.head is None:
            self._unfinished_head.reason += part

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.head is None:
            value = value.rstrip(b" \t")
            self._unfinished_head.headers.append((name, value))
            self._unfinished_head.by_name[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        if self.head is not None:
            return
        head, self._unfinished_head = self._unfinished_head, Head()
        head.status = self._parser.get_status_code()
        if head.status >= 200:
            head.version = b"HTTP/" + self._parser.get_http_version().encode()
            self.head, self._overhead_bytes = head, 0
            self._head_parts = b""
            # The parser would wait for the body that the answer to HEAD announces, so this connection is not
            # used again.
            self.is_complete = not self._has_body

    def on_body(self, part: bytes) -> None:
        if not self.is_complete:
            self.body += part
            self._overhead_bytes = 0

    def on_message_complete(self) -> None:
        if self.head is not None and not self.is_complete:
            self.is_complete, self.keeps_alive = True, self._parser.should_keep_alive()


def _with_one_length(head: bytes) -> bytes:
    """Return a head with one `Content-Length` if all its values are equal, as RFC 9110 (8.6) allows."""
    lengths = {value.strip() for line in _LENGTH_LINE.findall(head) for value in line.split(b",")}
    if len(lengths) != 1:
        return head
    status_line, _, headers = _LENGTH_LINE.sub(b"", head).partition(b"\n")
    return b"%b\nContent-Length: %b\r\n%b" % (status_line, lengths.pop(), headers)
