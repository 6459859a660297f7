"""An XMPP server over websockets or TCP with the features that a canary uses, and a network that leads to it.

Each account is alone on its connection: what it sends to itself comes back. There is no archive. `odd`
changes an answer.
"""

import ssl
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from functools import cached_property
from xml.etree.ElementTree import Element, XMLPullParser, fromstring, tostring

import httpx
import trio
from scramp import ScramException, ScramMechanism
from trio.testing import memory_stream_pair
from websockets.frames import Frame, Opcode
from websockets.http11 import Request
from websockets.server import ServerProtocol

from tests.drivers.https_server import tls_pair

SASL = 'xmlns="urn:ietf:params:xml:ns:xmpp-sasl"'
MANAGEMENT = 'xmlns="urn:xmpp:sm:3"'
OPEN = '<open xmlns="urn:ietf:params:xml:ns:xmpp-framing" id="stream-{number}" version="1.0"/>'
FEATURES = '<stream:features xmlns:stream="http://etherx.jabber.org/streams">{inside}</stream:features>'
REGISTER = '<register xmlns="http://jabber.org/features/iq-register"/>'
STARTTLS = '<starttls xmlns="urn:ietf:params:xml:ns:xmpp-tls"><required/></starttls>'
NOT_AUTHORIZED = f"<failure {SASL}><not-authorized/></failure>"

Answer = Callable[[Element], list[str]]


class XmppServer:
    """A server with the accounts `passwords`.

    `odd` maps the name of a received element to a function that answers it.
    """

    def __init__(self, nursery: trio.Nursery) -> None:
        self.mechanisms = ["PLAIN"]
        self.passwords: dict[str, str] = {}
        self.salt: bytes | None = None
        """For SCRAM. None: a random one."""
        self.registers = True
        self.status = 101
        """The HTTP status with which a websocket is opened or refused."""
        self.version = ""
        self.odd: dict[str, Answer] = {}
        self.heard: list[str] = []
        self.connections: list[Connection] = []
        self._nursery = nursery

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        near, far = memory_stream_pair()
        self.connections.append(Connection(self, far, len(self.connections) + 1))
        self._nursery.start_soon(self.connections[-1].serve)
        return near

    def transport(self) -> httpx.AsyncBaseTransport:
        raise AssertionError("XMPP needs no HTTP call")

    def tls(self) -> ssl.SSLContext:
        raise AssertionError("no test uses TLS here")

    def wall(self) -> float:
        return 1.6e9 + trio.current_time()


class Connection:
    def __init__(self, server: XmppServer, stream: trio.abc.HalfCloseableStream, number: int) -> None:
        self.taken = 0
        """Stanzas received since stream management was enabled."""
        self._server = server
        self._stream = stream
        self._number = number
        self._protocol = ServerProtocol()
        self._writing = trio.StrictFIFOLock()
        self._account = ""
        self._scram = ScramMechanism("SCRAM-SHA-1").make_server(self._known)

    async def serve(self) -> None:
        try:
            async for data in self._stream:
                self._protocol.receive_data(data)
                for event in self._protocol.events_received():
                    if isinstance(event, Request):
                        offered = event.headers.get("Sec-WebSocket-Protocol")
                        status = self._server.status if offered == "xmpp" else 400  # RFC 7395, section 3.1
                        protocol = self._protocol
                        protocol.send_response(
                            protocol.accept(event) if status == 101 else protocol.reject(status, "")
                        )
                    elif isinstance(event, Frame) and event.opcode is Opcode.TEXT:
                        for answer in self._answers(event.data.decode()):
                            self._protocol.send_text(answer.encode())
                await self._flush()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return

    async def say(self, *frames: str) -> None:
        """Send frames that are no answer to a request."""
        for frame in frames:
            self._protocol.send_text(frame.encode())
        await self._flush()

    async def cut(self) -> None:
        """Break the connection without closing the stream."""
        await trio.aclose_forcefully(self._stream)

    async def _flush(self) -> None:
        async with self._writing:
            for data in self._protocol.data_to_send():
                await (self._stream.send_all(data) if data else self._stream.send_eof())

    def _answers(self, words: str) -> list[str]:
        self._server.heard.append(words)
        frame = fromstring(words)
        name = frame.tag.rpartition("}")[2]
        self.taken += name in ("iq", "message", "presence")
        if name in self._server.odd:
            return self._server.odd[name](frame)
        return list(getattr(self, f"_{name}")(frame))

    def _open(self, frame: Element) -> Iterator[str]:
        assert frame.get("version") == "1.0", (
            "servers offer nothing to older clients: RFC 6120, section 4.7.5"
        )
        yield OPEN.format(number=self._number)
        mechanisms = "".join(f"<mechanism>{name}</mechanism>" for name in self._server.mechanisms)
        register = REGISTER if self._server.registers else ""
        yield FEATURES.format(inside=f"<mechanisms {SASL}>{mechanisms}</mechanisms>{register}")

    def _auth(self, frame: Element) -> Iterator[str]:
        said = b64decode(frame.text or "").decode()
        if frame.get("mechanism") == "PLAIN":
            other, self._account, password = said.split("\0")
            known = not other and self._server.passwords.get(self._account) == password
            yield f"<success {SASL}/>" if known else NOT_AUTHORIZED
            return
        self._scram = ScramMechanism("SCRAM-SHA-1").make_server(self._known)
        try:
            self._scram.set_client_first(said)
            yield f"<challenge {SASL}>{_encoded(self._scram.get_server_first())}</challenge>"
        except ScramException:  # there is no such account
            yield NOT_AUTHORIZED

    def _response(self, frame: Element) -> Iterator[str]:
        try:
            self._scram.set_client_final(b64decode(frame.text or "").decode())
            yield f"<success {SASL}>{_encoded(self._scram.get_server_final())}</success>"
        except ScramException:
            yield NOT_AUTHORIZED

    def _known(self, name: str) -> tuple[bytes, bytes, bytes, int]:
        self._account = name
        known: tuple[bytes, bytes, bytes, int] = ScramMechanism("SCRAM-SHA-1").make_auth_info(
            self._server.passwords[name], salt=self._server.salt
        )
        return known

    def _iq(self, frame: Element) -> Iterator[str]:
        name = frame.get("id")
        (question,) = frame
        if question.tag == "{jabber:iq:register}query":
            account, password = (part.text or "" for part in question)
            self._server.passwords[account] = password
            yield f'<iq xmlns="jabber:client" type="result" id="{name}"/>'
        elif question.tag == "{urn:ietf:params:xml:ns:xmpp-bind}bind":
            bound = (
                "<bind "
                f'xmlns="{question.tag[1:-5]}"><jid>{self._account}@chat.test/{self._number}</jid></bind>'
            )
            yield f'<iq xmlns="jabber:client" type="result" id="{name}">{bound}</iq>'
        elif question.tag == "{jabber:iq:version}query" and self._server.version:
            version = f'<query xmlns="jabber:iq:version"><version>{self._server.version}</version></query>'
            yield f'<iq xmlns="jabber:client" type="result" id="{name}">{version}</iq>'
        elif question.tag == "{http://jabber.org/protocol/muc#owner}query":
            yield f'<iq xmlns="jabber:client" type="result" id="{name}"/>'
        else:
            yield (
                '<iq xmlns="jabber:client" type="error" '
                f'id="{name}"><error><service-unavailable/></error></iq>'
            )

    def _enable(self, _: Element) -> Iterator[str]:
        self.taken = 0
        yield f'<enabled {MANAGEMENT} id="kept-{self._number}" resume="true"/>'

    def _resume(self, _: Element) -> Iterator[str]:
        yield f"<failed {MANAGEMENT}><item-not-found/></failed>"

    def _r(self, _: Element) -> Iterator[str]:
        yield f'<a {MANAGEMENT} h="{self.taken}"/>'

    def _a(self, _: Element) -> Iterator[str]:
        yield from ()

    def _presence(self, _: Element) -> Iterator[str]:
        yield from ()

    def _message(self, frame: Element) -> Iterator[str]:
        yield self._server.heard[-1]

    def _close(self, _: Element) -> Iterator[str]:
        yield '<close xmlns="urn:ietf:params:xml:ns:xmpp-framing"/>'


def _encoded(words: str) -> str:
    return b64encode(words.encode()).decode()


class TcpXmppServer(XmppServer):
    """The same server over TCP: with STARTTLS if `has_tls` is set, and with TLS from the start on port 5223.

    Its certificate is valid for `name`.
    """

    def __init__(self, nursery: trio.Nursery, name: str = "chat.test") -> None:
        super().__init__(nursery)
        self.has_tls = True
        self._name = name

    @cached_property
    def tls_pair(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        server, client = tls_pair(self._name)
        server.set_alpn_protocols(["h2", "xmpp-client"])
        return server, client

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        near, far = memory_stream_pair()
        self.connections.append(TcpXmppConnection(self, far, len(self.connections) + 1, port == 5223))
        self._nursery.start_soon(self.connections[-1].serve)
        return near

    def tls(self) -> ssl.SSLContext:
        return self.tls_pair[1]


class TcpXmppConnection(Connection):
    _server: TcpXmppServer

    def __init__(
        self, server: TcpXmppServer, stream: trio.abc.HalfCloseableStream, number: int, is_direct: bool
    ) -> None:
        super().__init__(server, stream, number)
        self.raw: trio.abc.Stream = stream
        self._is_direct = is_direct
        self._is_secure = False

    async def serve(self) -> None:
        try:
            if self._is_direct:
                await self._secure()
            await self._read()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return

    async def _secure(self) -> None:
        self.raw = trio.SSLStream(self.raw, self._server.tls_pair[0], server_side=True, https_compatible=True)
        await self.raw.do_handshake()
        self._is_secure = True

    async def _read(self) -> None:
        parser, depth = XMLPullParser(("start", "end")), 0
        while data := await self.raw.receive_some():  # `raw` changes with STARTTLS
            if data.startswith(b"<?xml"):
                parser, depth = XMLPullParser(("start", "end")), 0
            parser.feed(data)
            for event, frame in parser.read_events():
                depth += 1 if event == "start" else -1
                if (event, depth) == ("start", 1):
                    await self.say(
                        *self._answers(f'<open to="{frame.get("to")}" version="{frame.get("version")}"/>')
                    )
                elif (event, depth) == ("end", 0):
                    await self.say("</stream:stream>")
                    await self.raw.aclose()
                elif (event, depth) == ("end", 1):
                    await self.say(*self._answers(tostring(frame).decode()))
                    if frame.tag.endswith("starttls"):
                        await self._secure()

    async def say(self, *frames: str) -> None:
        if frames:
            async with self._writing:
                await self.raw.send_all("".join(frames).encode())

    def _open(self, frame: Element) -> Iterator[str]:
        _, features = super()._open(frame)
        yield (
            "<?xml version='1.0'?><stream:stream xmlns='jabber:client' "
            f"xmlns:stream='http://etherx.jabber.org/streams' id='stream-{self._number}' version='1.0'>"
        )
        if self._server.has_tls and not self._is_secure:
            features = f"<stream:features>{STARTTLS}</stream:features>"
        yield features

    def _starttls(self, _: Element) -> Iterator[str]:
        yield '<proceed xmlns="urn:ietf:params:xml:ns:xmpp-tls"/>'
