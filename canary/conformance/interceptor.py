"""A network that delays, changes or drops the data between a driver and a chat server.

`InterceptingNetwork` stands between the driver and the real network. It handles data in pieces: the body of
an HTTP response, a frame of a websocket, or, on any other stream, the bytes of one read. It contains no chat
protocol.

For `https` addresses, this module makes the TLS connection to the chat itself, so that it can read and change
the data. So the driver must be given the addresses without TLS, as `url_without_tls` returns them. A driver
that starts TLS on an open stream calls `start_tls` of that stream.
"""

import ssl
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

import httpx
import trio
from websockets.frames import Frame, Opcode
from websockets.protocol import Protocol, Side, State

from canary.drivers.network import Network, address_of, headers_of

WEBSOCKET_OPENINGS = (b"GET ", b"HTTP/1.1 101")
"""The first bytes of a websocket connection, from the client and from the server."""
HEADERS_END = b"\r\n\r\n"

Address = tuple[str, int]
"""Host and port."""
Spoil = Callable[[bytes], bytes]
"""A function that takes data from the chat and returns what the driver receives instead.

It may raise ConnectionCut or DataWithheld.
"""


class ConnectionCut(Exception):
    """Raised by `InterceptingNetwork.spoil` to break the connection.

    The driver first receives half of the piece.
    """


class DataWithheld(Exception):
    """Raised by `InterceptingNetwork.spoil` to withhold a piece from the driver.

    The connection stays open.
    """


def unchanged(words: bytes) -> bytes:
    return words


def cut_connection(words: bytes) -> bytes:
    """Break the connection in the middle of `words`. A value for `InterceptingNetwork.spoil`."""
    raise ConnectionCut


def withhold(words: bytes) -> bytes:
    """Drop `words` instead of passing them to the driver. A value for `InterceptingNetwork.spoil`."""
    raise DataWithheld


def url_without_tls(url: str) -> str:
    """Replace `https` by `http` in a URL, but keep the port: `https://chat.example` becomes `http://chat.example:443`.

    Other URLs are returned unchanged. `InterceptingNetwork` encrypts the data on the way to the server.
    """
    parts = urlsplit(url)
    return url if parts.scheme != "https" else f"http://{parts.hostname}:{parts.port or 443}{parts.path}"


class InterceptingNetwork:
    """A `canary.drivers.network.Network` that can delay, change or drop the data between driver and server.

    `network` makes the real connections. `urls` are the addresses of the chat; those with `https` are reached
    by TLS. The attributes control what happens to the data, and may be changed while connections are open.
    """

    def __init__(self, network: Network, urls: Iterable[str]) -> None:
        self.delay_s = 0.0
        """How long each piece of data from the driver is delayed."""
        self.spoil: Spoil = unchanged
        """Applied to all data from the chat, except where an entry of `spoil_after` applies."""
        self.spoil_after: dict[str, Spoil] = {}
        """Text -> the function for the data that the chat sends after the driver has sent this text.

        It applies to the response of an HTTP request, or to the rest of any other connection. Each entry is
        used once.
        """
        self.lost: set[str] = set()
        """Data from the driver that contains one of these texts is dropped, and its connection breaks. Each
        text is used once.
        """
        self.leads_to: Address | None = None
        """If set, new connections and requests go to this address, whatever address the driver asks for."""
        self.spoilt = trio.Event()
        """Set once data from the chat was changed or dropped."""
        self.streams = 0
        """Number of open streams."""
        self.transports = 0
        """Number of open HTTP transports."""
        self._network = network
        self._secure = {address_of(url) for url in urls if url.startswith("https:")}

    @property
    def headers(self) -> Mapping[str, str]:
        """Return the HTTP headers that the configuration adds to websocket handshakes."""
        return headers_of(self._network)

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        stream: trio.abc.Stream = await self._network.dial(*(self.leads_to or (host, port)))
        if self.leads_to is None and (host, port) in self._secure:
            stream = trio.SSLStream(stream, self._network.tls(), server_hostname=host, https_compatible=True)
        self.streams += 1
        return _InterceptedStream(self, stream)

    def transport(self) -> httpx.AsyncBaseTransport:
        self.transports += 1
        return _InterceptedTransport(self, self._network.transport())

    def tls(self) -> ssl.SSLContext:
        return self._network.tls()

    def wall(self) -> float:
        return self._network.wall()

    def way(self, url: httpx.URL) -> httpx.URL:
        """Return the URL to which the driver's request for `url` is really sent.

        It is at the address `leads_to` if that is set. Otherwise it is `url`, with `https` if the chat uses
        it.
        """
        if self.leads_to is not None:
            return url.copy_with(host=self.leads_to[0], port=self.leads_to[1])
        return url.copy_with(scheme="https") if address_of(str(url)) in self._secure else url

    def loses(self, said: str) -> bool:
        """Return True if the driver's data contains a text of `lost`, and so must be dropped.

        Remove the texts found from `lost`.
        """
        found = {text for text in self.lost if text in said}
        self.lost -= found
        return bool(found)

    def spoil_of(self, said: str) -> Spoil | None:
        """Remove and return the entry of `spoil_after` whose text the driver's data contains, or None."""
        found = next((text for text in self.spoil_after if text in said), None)
        return None if found is None else self.spoil_after.pop(found)

    def heard(self, words: bytes, spoil: Spoil | None, is_said: bool = True) -> bytes:
        """Return what the driver receives. Raises ConnectionCut or DataWithheld.

        `spoil` is None for `self.spoil`. `is_said` is False for the handshake and the control frames of a
        websocket: they can be withheld, but not changed.
        """
        spoil = spoil or self.spoil
        if not words or not (is_said or spoil is withhold):
            return words
        try:
            left = spoil(words)
        except ConnectionCut, DataWithheld:
            self.spoilt.set()
            raise
        if left != words:
            self.spoilt.set()
        return left


class _InterceptedTransport(httpx.AsyncBaseTransport):
    """An HTTP transport whose requests and responses can be delayed, changed or dropped by a test."""

    def __init__(self, interceptor: InterceptingNetwork, transport: httpx.AsyncBaseTransport) -> None:
        self._interceptor = interceptor
        self._transport = transport

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        sent = unquote(str(request.url)) + (await request.aread()).decode(errors="replace")
        await trio.sleep(self._interceptor.delay_s)
        if self._interceptor.loses(sent):
            raise httpx.ReadError("the connection broke", request=request)
        body, response = await self._forward(request)
        return await self._respond(request, response, body, self._interceptor.spoil_of(sent))

    async def _forward(self, request: httpx.Request) -> tuple[bytes, httpx.Response]:
        asked, request.url = request.url, self._interceptor.way(request.url)
        try:
            response = await self._transport.handle_async_request(request)
            try:
                return await response.aread(), response
            finally:
                await response.aclose()
        finally:
            # Errors name the URL of the request, so it gets its old one back.
            request.url = asked

    async def _respond(
        self, request: httpx.Request, response: httpx.Response, body: bytes, spoil: Spoil | None
    ) -> httpx.Response:
        try:
            left = self._interceptor.heard(body, spoil)
        except ConnectionCut:
            raise httpx.ReadError("the connection broke", request=request) from None
        except DataWithheld:
            with trio.move_on_after(request.extensions.get("timeout", {}).get("read") or float("inf")):
                await trio.sleep_forever()
            raise httpx.ReadTimeout("no answer", request=request) from None
        of_old_body = ("content-length", "content-encoding", "transfer-encoding")
        headers = [pair for pair in response.headers.multi_items() if pair[0].lower() not in of_old_body]
        return httpx.Response(response.status_code, headers=headers, content=left, request=request)

    async def aclose(self) -> None:
        self._interceptor.transports -= 1
        await self._transport.aclose()


class _InterceptedStream(trio.abc.HalfCloseableStream):
    """A byte stream whose data can be delayed, changed or dropped by a test."""

    def __init__(self, interceptor: InterceptingNetwork, stream: trio.abc.Stream) -> None:
        self._interceptor = interceptor
        self._stream = stream
        self._from_driver, self._from_chat = _Splitter(Side.SERVER), _Splitter(Side.CLIENT)
        self._spoil: Spoil | None = None
        self._unread = bytearray()
        """Data for the driver that it has not read yet."""
        self._is_broken = False
        self._is_closed = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        pieces = self._from_driver.feed(bytes(data))
        sent = b"".join(piece.data for piece in pieces).decode(errors="replace")
        await trio.sleep(self._interceptor.delay_s)
        if self._is_broken or self._interceptor.loses(sent):
            await self._break()
        self._spoil = self._interceptor.spoil_of(sent) or self._spoil
        await self._stream.send_all(data)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        while not self._unread:
            if self._is_broken:
                await self._break()
            data = await self._stream.receive_some()
            if not data:
                return b""
            for piece in self._from_chat.feed(bytes(data)):
                if not self._is_broken:
                    self._receive(piece)
        taken = bytes(self._unread[:max_bytes])
        del self._unread[:max_bytes]
        return taken

    def _receive(self, piece: _Piece) -> None:
        try:
            left = self._interceptor.heard(piece.data, self._spoil, piece.is_chat_data)
            self._unread += piece.encode(left)
        except ConnectionCut:
            whole = piece.encode(piece.data)
            self._unread += whole[: len(whole) // 2]
            self._is_broken = True
        except DataWithheld:
            pass

    async def _break(self) -> None:
        self._is_broken = True
        await trio.aclose_forcefully(self._stream)
        raise trio.BrokenResourceError("the connection broke")

    async def start_tls(self, tls: ssl.SSLContext, name: str) -> None:
        """Encrypt the rest of the connection to the server.

        Its certificate must be valid for the host `name`.
        The driver's side stays unencrypted. Raises trio.BrokenResourceError if the handshake fails.
        """
        secure = trio.SSLStream(self._stream, tls, server_hostname=name, https_compatible=True)
        await secure.do_handshake()
        self._stream = secure

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        if isinstance(self._stream, trio.abc.HalfCloseableStream):  # a TLS connection cannot be half-closed
            await self._stream.send_eof()

    async def aclose(self) -> None:
        self._interceptor.streams -= not self._is_closed
        self._is_closed = True
        await self._stream.aclose()


@dataclass(frozen=True, slots=True)
class _Piece:
    """The unit that a check can change or drop.

    That is a websocket frame or handshake, or, on any other stream, the bytes of one read.
    """

    data: bytes
    frame: Frame | None = None
    """The websocket frame that contained the data, if there was one."""
    is_chat_data: bool = True
    """False for the handshake and the control frames (such as ping) of a websocket."""

    def encode(self, data: bytes) -> bytes:
        """Encode this piece with `data` in place of its own data."""
        if self.frame is None:
            return data
        return Frame(self.frame.opcode, data, self.frame.fin).serialize(mask=False)


class _Splitter:
    """Splits the bytes that the side `reader` of a websocket receives into pieces.

    Other streams are not split.
    """

    def __init__(self, reader: Side) -> None:
        self._opening: bytes | None = b""
        """The handshake received so far, or None once it is complete."""
        self._frames: Protocol | None = Protocol(reader, state=State.OPEN, max_size=None)
        """The parser of websocket frames, or None if the stream is not a websocket."""

    def feed(self, data: bytes) -> list[_Piece]:
        """Parse received bytes, and return the pieces that are complete now."""
        pieces = []
        if self._opening is not None:
            self._opening += data
            if not self._opening.startswith(WEBSOCKET_OPENINGS):
                data, self._opening, self._frames = self._opening, None, None
            elif HEADERS_END not in self._opening:
                return []
            else:
                opening, _, data = self._opening.partition(HEADERS_END)
                pieces.append(_Piece(opening + HEADERS_END, is_chat_data=False))
                self._opening = None
        if self._frames is None:
            return [_Piece(data)]
        self._frames.receive_data(data)
        frames = [event for event in self._frames.events_received() if isinstance(event, Frame)]
        of_messages = (Opcode.TEXT, Opcode.BINARY, Opcode.CONT)
        return pieces + [_Piece(bytes(frame.data), frame, frame.opcode in of_messages) for frame in frames]
