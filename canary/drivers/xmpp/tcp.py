"""An XMPP stream over TCP (RFC 6120), encrypted with STARTTLS or from the start (XEP-0368).

`TcpConnection` is used like a websocket on which XMPP is spoken (RFC 7395), so
`canary.drivers.xmpp.xmlstream` works with either. The two differ in how a stream begins and ends: on TCP each
direction is one XML document, whose root element is open for as long as the stream. `TcpConnection`
translates that. It contains no login and no heartbeats.
"""

import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Protocol, runtime_checkable
from xml.etree.ElementTree import Element, TreeBuilder
from xml.sax.saxutils import quoteattr

import trio
from defusedxml.ElementTree import XMLParser
from websockets.exceptions import ConnectionClosedError

from canary.drivers import AttachError, Unreachable, WrongProtocol
from canary.drivers.calls import SKIPPED_BYTES_MAX
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.background import BackgroundTasks
from canary.drivers.net.outbox import Outbox
from canary.drivers.net.stream import BROKEN, MeasuredStream
from canary.drivers.net.tls import offering
from canary.drivers.network import Network, dial, no_answer
from canary.drivers.own_fault import own_fault
from canary.drivers.websocket import CLOSE_WITHIN_S, HELLO_S
from canary.drivers.xmpp.splitter import Splitter
from canary.drivers.xmpp.unreadable import UnreadableStanza
from canary.drivers.xmpp.xmlstream import (
    ASK,
    CLIENT,
    FRAMING,
    JUNK,
    STANZA_BYTES_MAX,
    STREAMS,
    XmlTooLarge,
    element,
    require_short_namespaces,
    skipped_stanza,
)

TLS = "urn:ietf:params:xml:ns:xmpp-tls"
PORTS = {"xmpp": 5222, "xmpps": 5223}
"""The URL schemes for XMPP over TCP with their default ports: with STARTTLS, and with TLS from the start."""
SCHEMES = tuple(PORTS)

NAMES_MAX = 5000
"""The XML parser keeps each name of an element, attribute or namespace, so it is replaced after this many. A
session with prosody or ejabberd has fewer than 200, but users can send any."""
NAME_CHARS_MAX = 2**20
"""The same for the length of all these names together."""


@runtime_checkable
class TlsStarter(Protocol):
    """A byte stream that does TLS itself, so that it can read the plain text.

    The streams of `canary driver-check` do.
    """

    async def start_tls(self, tls: ssl.SSLContext, name: str) -> None:
        """Encrypt the rest of the connection.

        The server's certificate must be valid for the domain `name`.
        """
        ...


@asynccontextmanager
async def open_tcp(network: Network, url: str, domain: str) -> AsyncIterator[TcpConnection]:
    """Connect to an XMPP server over TCP for the length of an `async with` block, and yield the connection.

    Args:
        network: opens the connection, and has the TLS settings.
        url: address of the server. It starts with `xmpp://` (STARTTLS, if the server offers it) or `xmpps://`
            (TLS from the start).
        domain: domain of the accounts. The server's certificate must be valid for this name; it need not be
            valid for the host in `url` (RFC 6120, 13.7).

    Raises AttachError if there is no connection, and OwnFault if this machine is the cause.
    """
    connection = TcpConnection(await dial(network, url, PORTS), network, url, domain)
    try:
        with _opening(url):
            if url.startswith("xmpps:"):
                await connection.start_tls()
            else:
                await connection.start_tls_if_offered()
        yield connection
    finally:
        await connection.aclose()


@contextmanager
def _opening(url: str) -> Iterator[None]:
    try:
        with trio.fail_after(HELLO_S):
            yield
    except trio.TooSlowError:
        raise Unreachable(
            f"{url} accepts connections, but did not secure this one within {HELLO_S:g} s"
        ) from None
    except ConnectionClosedError as error:
        raise Unreachable(f"{url} accepts connections, but closed this one without an answer") from error
    except (OSError, trio.BrokenResourceError) as error:
        raise own_fault(error) or no_answer(error, url, "XMPP") from error


class _OfferingXmpp(ssl.SSLContext):
    # The settings `shared`, with the ALPN by which a port that also serves HTTPS recognises XMPP (XEP-0368).

    def __new__(cls, shared: ssl.SSLContext) -> _OfferingXmpp:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(self, shared: ssl.SSLContext) -> None:
        self.shared = shared

    def wrap_bio(self, *arguments: Any, **keywords: Any) -> ssl.SSLObject:
        with offering(self.shared, "xmpp-client"):
            return self.shared.wrap_bio(*arguments, **keywords)


class TcpConnection:
    """A TCP connection over which XMPP elements are sent and received. Implements `XmlConnection`.

    Until the login is complete, `receive` reads the stream on demand, because TLS may start in the middle of
    it. After `listen`, a task reads it. Call `aclose` at the end.
    """

    def __init__(self, stream: trio.abc.HalfCloseableStream, network: Network, url: str, domain: str) -> None:
        self.is_secure = False
        """True once the connection uses TLS with a valid certificate."""
        self._network = network
        self._url = url
        self._domain = domain
        self._socket = stream
        self._below = MeasuredStream(stream)
        self._stream: trio.abc.Stream = self._below
        self._document = _Document()
        self._arrived: deque[tuple[bytes | Element, Arrival]] = deque()
        self._is_announced = False
        """True if the answer to the next stream header has arrived already."""
        self._is_left = self._is_over = False
        self._bug: Exception | None = None
        self._has_ended: trio.Event | None = None
        """None until `listen` is called."""
        self._tasks, self._outbox = BackgroundTasks(), Outbox()
        self._tasks.start(self._send_elements, self._fail)

    @property
    def is_open(self) -> bool:
        return not self._is_over

    @property
    def alive_at(self) -> float:
        """Return when data last arrived from the XMPP server, in monotonic seconds."""
        return self._below.arrival.at

    async def start_tls(self) -> None:
        """Encrypt the connection with TLS.

        Data that arrived before the encryption and is still unread is discarded, because an attacker could
        have inserted it. Raises OSError or trio.BrokenResourceError if the connection cannot be encrypted.
        """
        tls = self._network.tls()
        if self._url.startswith("xmpps:"):
            tls = _OfferingXmpp(tls)
        if isinstance(self._socket, TlsStarter):
            await self._socket.start_tls(tls, self._domain)
        else:
            self._stream = await self._below.start_tls(tls, self._domain, 0)
        self.is_secure = True
        self._arrived.clear()  # anyone on the way may have added it

    async def start_tls_if_offered(self) -> None:
        """Open an XMPP stream on this connection, and encrypt it with TLS if the server offers that.

        Raises AttachError if the server offers TLS and then refuses it, or does not speak XMPP. Raises
        ConnectionClosedError, OSError or trio.BrokenResourceError if the connection breaks or cannot be
        encrypted.
        """
        await self.send(element("open", {"xmlns": FRAMING}))
        opened, features = await self._receive_xml(), await self._receive_xml()
        if features[0].find(f"{{{TLS}}}starttls") is None:
            self._arrived.extendleft((features, opened))
            self._is_announced = True
            return
        await self.send(element("starttls", {"xmlns": TLS}))
        answer, _ = await self._receive_xml()
        if answer.tag != f"{{{TLS}}}proceed":
            raise AttachError(f"{self._url} offers STARTTLS and refuses it")
        await self.start_tls()

    async def _receive_xml(self) -> tuple[Element, Arrival]:
        received, arrival = await self.receive()
        if isinstance(received, bytes):
            raise WrongProtocol(f"{self._url} accepts connections, but does not speak XMPP there")
        return received, arrival

    async def receive(self) -> tuple[bytes | Element, Arrival]:
        """Return the next XML element, and the arrival time of its last byte in monotonic seconds.

        Raises ConnectionClosedError if the connection has ended.

        The start and the end of the stream are returned as the elements `open` and `close` of RFC 7395. If
        the data is not valid XML, the result is empty bytes instead of an element.
        """
        while not self._arrived:
            if self._is_over:
                raise ConnectionClosedError(None, None)
            try:
                data = bytes(await self._stream.receive_some())
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                raise ConnectionClosedError(None, None) from error
            self._parse(data, self._below.arrival)
        return self._arrived.popleft()

    def _parse(self, data: bytes, arrival: Arrival) -> None:
        self._is_over = not data
        try:
            self._arrived.extend(_dated(self._document.feed(data), arrival))
        except JUNK:
            self._is_over = True
            self._arrived.append((b"", arrival))

    def listen(
        self, on_message: Callable[[bytes | Element, Arrival], None], on_end: Callable[[], None]
    ) -> None:
        """Call `on_message` with what `receive` would return, at its arrival.

        Call `on_end` when the connection ends.
        """

        def pass_on() -> None:
            while self._arrived:
                on_message(*self._arrived.popleft())

        async def read() -> None:
            try:
                while not self._is_over:
                    self._parse(bytes(await self._stream.receive_some()), self._below.arrival)
                    pass_on()
            except Exception as error:  # noqa: BLE001 - `ended` raises it if it is a bug
                self._fail(error)
            finally:
                self._is_over = True
                self._outbox.end_within(0)
                has_ended.set()
                on_end()

        self._has_ended = has_ended = trio.Event()
        self._below.is_session = True
        pass_on()
        self._tasks.start(read, self._fail)

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, BROKEN):
            self._bug = error

    async def _send_elements(self) -> None:
        try:
            await self._outbox.run()
        finally:
            await trio.aclose_forcefully(self._below)

    async def _write(self, data: bytes) -> None:
        with suppress(*BROKEN):  # the next read has the reason
            await self._stream.send_all(data)

    def post(self, message: str | bytes) -> None:
        """Send one XML element without waiting. It is discarded if the connection has ended."""
        if self.is_open:
            data = message.encode() if isinstance(message, str) else message
            self._outbox.put(partial(self._write, data), len(data))

    def post_ping(self) -> None:
        """Ask the server for an acknowledgement (XEP-0198)."""
        self.post(ASK)

    async def ended(self) -> ConnectionClosedError:
        """Return the error that stands for the end of the connection.

        If a bug has ended it, that is raised.
        """
        if self._bug is not None:
            raise self._bug
        return ConnectionClosedError(None, None)

    async def send(self, message: str) -> None:
        """Send one XML element. Raises ConnectionClosedError if the connection has ended.

        Start and end a stream as over websockets, with the elements `open` and `close` (RFC 7395). They are
        converted to their equivalents for TCP.
        """
        if message.startswith(f'<open xmlns="{FRAMING}"'):
            if self._is_announced:
                self._is_announced = False
                return
            self._document = _Document()
            message = (
                f'<?xml version="1.0"?><stream:stream xmlns="{CLIENT}" xmlns:stream="{STREAMS}" '
                f'to={quoteattr(self._domain)} version="1.0">'
            )
        elif message.startswith(f'<close xmlns="{FRAMING}"'):
            self._is_left, message = True, "</stream:stream>"
        if not self.is_open:
            raise await self.ended()
        self.post(message)
        await self._outbox.wait_sent()

    async def ping(self) -> None:
        """Ask the server for an acknowledgement (XEP-0198), without waiting for it.

        Raises ConnectionClosedError if the connection has ended.
        """
        await self.send(ASK)

    async def aclose(self) -> None:
        """Close the connection.

        If this side has ended the stream, first wait up to 1 s for the server to do the same.
        """
        # A socket that is closed with unread data resets the connection, and the server might not read the
        # end of the stream.
        try:
            if self._is_left:
                with trio.move_on_after(CLOSE_WITHIN_S, shield=True):
                    if self._has_ended is not None:
                        await self._has_ended.wait()
                    while self._has_ended is None and await self._stream.receive_some():
                        pass
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        finally:
            self._is_over = True
            self._tasks.cancel()
            await trio.aclose_forcefully(self._below)


def _dated(elements: list[Element], arrival: Arrival) -> Iterator[tuple[Element, Arrival]]:
    # The last element was completed by this read. The others may have waited for it.
    earlier = arrival.coalesced()
    for complete in elements[:-1]:
        yield complete, earlier
    for complete in elements[-1:]:
        yield complete, arrival


class _Document:
    """Reads the XML document that one direction of an XMPP stream is, and skips unreadable stanzas."""

    def __init__(self) -> None:
        self._splitter = Splitter()
        self._parser = _Parser()
        self._header = b""
        """The stream's start tag, with which a new parser begins."""
        self._held = bytearray()
        """An unfinished tag. The parser would read it from its start again whenever a part of it arrives."""
        self._size = 0
        """Bytes received of the present stanza."""
        self._is_skipping = False
        self._parsed: list[bytes] = []
        """What the parser has got of the present stanza."""
        self._unreadable: UnreadableStanza | None = None

    def feed(self, data: bytes) -> list[Element]:
        """Return the elements that this data completes. Raises one of `JUNK` if the XML is invalid."""
        complete: list[Element] = []
        for piece, is_unfinished in self._splitter.feed(data):
            self._size += len(piece)
            if self._size > SKIPPED_BYTES_MAX:
                raise ValueError("a stanza has no end")
            try:
                complete += [] if self._is_skipping else self._parse(piece, is_unfinished)
            except XmlTooLarge:
                if not self._header:
                    raise
                self._is_skipping, self._held = True, bytearray()
            if self._splitter.depth == 1 and not is_unfinished:
                complete += [skipped_stanza()] if self._is_skipping or self._unreadable else []
                self._end_stanza()
        return complete

    def _parse(self, piece: bytes, is_unfinished: bool) -> list[Element]:
        if self._size > STANZA_BYTES_MAX:
            raise XmlTooLarge("a large stanza")
        self._held += piece
        if is_unfinished:
            return []
        data, self._held = bytes(self._held), bytearray()
        require_short_namespaces(data)
        if not self._header and self._splitter.depth == 1:
            self._header = data
        if self._unreadable:
            self._unreadable.feed(data)
            return []
        self._parsed.append(data)
        try:
            return self._parser.feed(data)
        except SyntaxError:
            if data is self._header or not self._header:
                raise
            self._unreadable = UnreadableStanza(b"".join(self._parsed))
            return []

    def _end_stanza(self) -> None:
        if self._is_skipping or self._unreadable or self._parser.is_full:
            self._parser = _Parser()
            self._parser.feed(self._header)
        self._size, self._is_skipping, self._unreadable = 0, False, None
        self._parsed.clear()


class _Parser:
    """Builds the elements of a stream. Its XML parser calls `start`, `data`, `end` and `start_ns`."""

    def __init__(self) -> None:
        self._parser = XMLParser(target=self, forbid_dtd=True, encoding="utf-8")
        if hasattr(self._parser.parser, "SetReparseDeferralEnabled"):
            # Newer versions of expat would hold back the end of an element that arrives in parts.
            self._parser.parser.SetReparseDeferralEnabled(False)
        self._builder = TreeBuilder()
        self._depth = 0
        self._complete: list[Element] = []
        self._names: set[str] = set()
        self._name_chars = 0

    @property
    def is_full(self) -> bool:
        return len(self._names) > NAMES_MAX or self._name_chars > NAME_CHARS_MAX

    def feed(self, data: bytes) -> list[Element]:
        self._complete = []
        self._parser.feed(data)
        return self._complete

    def _count_names(self, *names: str) -> None:
        for name in names:
            if name not in self._names:
                self._names.add(name)
                self._name_chars += len(name)
        if self._name_chars > 2 * NAME_CHARS_MAX:  # each name repeats its namespace
            raise XmlTooLarge("a stanza with many long names")

    def start(self, tag: str, attributes: Mapping[str, str]) -> None:
        if tag not in self._names or not self._names.issuperset(attributes):
            self._count_names(tag, *attributes)
        self._depth += 1
        if self._depth > 1:
            self._builder.start(tag, dict(attributes))
        else:
            is_stream = tag == f"{{{STREAMS}}}stream"
            self._complete.append(Element(f"{{{FRAMING}}}open" if is_stream else tag, dict(attributes)))

    def start_ns(self, prefix: str, uri: str) -> None:
        if (name := f"{prefix} {uri}") not in self._names:
            self._count_names(name)

    def data(self, text: str) -> None:
        self._builder.data(text)  # the builder ignores text between two stanzas

    def end(self, tag: str) -> None:
        self._depth -= 1
        if self._depth > 0:
            self._builder.end(tag)
        if self._depth == 1:
            self._complete.append(self._builder.close())
            self._builder = TreeBuilder()
        elif self._depth == 0:
            self._complete.append(Element(f"{{{FRAMING}}}close"))

    def close(self) -> None:
        """Do nothing. The XML parser calls this at the end of its document."""
