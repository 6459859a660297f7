"""An XMPP stream: login, requests with their answers, and acknowledgements.

Implements the core of XMPP (RFC 6120), registration (XEP-0077) and stream management (XEP-0198). It does not
know the format of heartbeats. The stream goes over a websocket (RFC 7395), whose messages are one XML element
each, or over a `canary.drivers.xmpp.tcp.TcpConnection`, which looks the same. Data that is not well-formed
XML, or declares entities, ends the stream. An element of an unexpected kind is ignored, and a stanza beyond a
limit or with names that the parser refuses is skipped.
"""

import re
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from secrets import token_hex
from typing import Protocol
from xml.etree.ElementTree import Element
from xml.sax.saxutils import escape, quoteattr

import httpx
import trio
from defusedxml.ElementTree import fromstring
from scramp import ScramClient, ScramException
from scramp.core import Salt
from websockets.exceptions import ConnectionClosed

from canary.drivers import AttachError, Receipt, SessionEnded, Unauthorized, WrongProtocol
from canary.drivers.codes import LOGIN, REFUSED_BY_CHAT, CodedError
from canary.drivers.live import LiveConnection, LiveSession
from canary.drivers.net.arrival import Arrival
from canary.drivers.network import is_confidential
from canary.drivers.node_names import NO_HEADERS
from canary.drivers.silence import SessionSilent
from canary.drivers.websocket import (
    ASK_CHECKS,
    ASKS_MAX,
    CHECK_EVERY_S,
    Datable,
    DatedConnection,
    ended_at_login,
)
from canary.drivers.xmpp.unreadable import UnreadableStanza

CLIENT = "jabber:client"
FRAMING = "urn:ietf:params:xml:ns:xmpp-framing"
STREAMS = "http://etherx.jabber.org/streams"
SASL = "urn:ietf:params:xml:ns:xmpp-sasl"
BIND = "urn:ietf:params:xml:ns:xmpp-bind"
REGISTER = "jabber:iq:register"
MANAGEMENT = "urn:xmpp:sm:3"

STANZAS = {f"{{{CLIENT}}}{kind}" for kind in ("message", "presence", "iq")}
"""The elements that stream management counts."""
COUNTER = 2**32
"""The counters of stream management start again at 0 after this many stanzas."""
SCRAM = ("SCRAM-SHA-512", "SCRAM-SHA-256", "SCRAM-SHA-1")
"""The supported SCRAM mechanisms, best first."""
# RFC 5802 sets no minimum, and Tigase's salts have 10 bytes. scramp demands 12 and has no argument for that.
Salt.MIN_LENGTH = 1
RESUME_S = 15
"""How many seconds the server shall keep a session whose connection broke.

The canary is back within 2 s or not at all. Messages to a session that is not resumed are held back for this
time.
"""

STANZA_BYTES_MAX = 2**20
"""A larger stanza is skipped. Prosody and ejabberd accept at most 256 KiB from a client, but they may escape
more of its characters, and an archive wraps such a message in another one."""
NAMESPACE_BYTES_MAX = 1500
"""The maximum length of a namespace. The XML parser copies it for each element and attribute, so a long one
costs quadratic time. A usual stanza is shorter than this, and need not be searched.
"""
_LONG_NAMESPACE = re.compile(
    rb"""xmlns(?<=\sxmlns)(?::[^\s=]*+)?\s*+=\s*+(?:"[^"<]{%d}|'[^'<]{%d})"""
    % (NAMESPACE_BYTES_MAX + 1, NAMESPACE_BYTES_MAX + 1)
)

JUNK = (SyntaxError, LookupError, ValueError)
"""The exceptions that parsing raises: for text that is not XML, for an unknown encoding, for forbidden
declarations, and beyond a limit.
"""

UNAVAILABLE = (
    '<error type="cancel"><service-unavailable xmlns="urn:ietf:params:xml:ns:xmpp-stanzas"/></error>'
)
"""The answer to requests from the server that a canary does not support."""
ID_CHARS_MAX = 256
"""A request with a longer id gets no answer, which would repeat it and could exceed the server's limits."""
NO_REASON = "no reason given"
Hear = Callable[[Element, Arrival], Awaitable[None]]
"""Handles one incoming message or presence, given with its arrival time."""
OnStanza = Callable[[Element, Arrival], Receipt | None]
"""Handles one incoming message or presence without waiting, and returns its receipt if it has a heartbeat. It
may raise SessionEnded.
"""


class XmlTooLarge(ValueError):
    """Raised for XML beyond a limit.

    Its text names what was received, such as `a stanza of more than 1 MiB`.
    """


class NoAccount(CodedError):
    """Raised when the server rejects a login: the account does not exist or has another password.

    It does not say which.
    """

    error_code = LOGIN


class LoginFailure(AttachError):
    """Raised when the server ends a login with a SASL failure or a stream error.

    `condition` is its name, such as `policy-violation`.
    """

    def __init__(self, reason: str, condition: str) -> None:
        super().__init__(reason, code=REFUSED_BY_CHAT)
        self.condition = condition


class StanzaError(CodedError):
    """Raised if the answer to an XMPP request is an error.

    Its text starts with the error's name, such as `conflict`.
    """

    @property
    def condition(self) -> str:
        """Return the name of the XMPP error condition, such as `conflict`."""
        return str(self).partition(" (")[0]


@dataclass(frozen=True, slots=True)
class LostStream:
    """An XMPP session whose connection broke, with everything that is needed to resume it."""

    previous: str
    """The id under which the server keeps the stream."""
    jid: str
    """The full address of the session."""
    taken: int
    """The number of stanzas received on the stream."""
    acked: int
    """The number of stanzas sent on the stream that the server has acknowledged."""


def element(name: str, attributes: Mapping[str, str], *inside: str) -> str:
    """Return an XML element with its end tag as text, such as `<a b="c">text</a>`.

    Attribute values are escaped. The arguments after `attributes` are the content of the element, which must
    be XML already.
    """
    words = "".join(f" {key}={quoteattr(value)}" for key, value in attributes.items())
    return f"<{name}{words}>{''.join(inside)}</{name}>"


def new_id() -> str:
    """Return an id for a request. A user who could guess it could answer in place of the server."""
    return token_hex(6)


def condition(parent: Element) -> str:
    """Return the name of the condition in the error element `parent`, such as `conflict`.

    It is the first child.
    """
    return next((child.tag.rpartition("}")[2] for child in parent), NO_REASON)


def explained(parent: Element) -> str:
    """Return the condition in the error element `parent` with the server's text, if any.

    An example is `conflict (User already exists)`.
    """
    text = next((child.text for child in parent if child.tag.endswith("}text") and child.text), "")
    return f"{condition(parent)} ({text})" if text else condition(parent)


CLOSE = element("close", {"xmlns": FRAMING})
"""Ends a stream.

Without it some servers leave the websocket open until the client's time limit for closing is over.
"""
ASK = element("r", {"xmlns": MANAGEMENT})
"""Asks the server for an acknowledgement."""


class XmlConnection(Datable[bytes | Element], LiveConnection, Protocol):
    """A connection over which XMPP exchanges XML elements, a websocket or TCP.

    The login reads it with `receive`.
    """


class XmppLogin:
    """The steps of a login to XMPP: call `open`, `authenticate`, `open` again, then `bind` or `resume`.

    `bind` starts a new session, and `resume` continues one whose connection broke. Each step raises
    AttachError if it fails, and has no timeout of its own.

    The password is sent only if `is_secret`: if no other machine can read the connection. By default that
    follows from `url`.
    """

    def __init__(
        self, websocket: XmlConnection, url: str, domain: str, is_secret: bool | None = None
    ) -> None:
        self._websocket = websocket
        self._url = url
        self._domain = domain
        self._is_secret = is_confidential(url) if is_secret is None else is_secret
        self._id = ""

    async def open(self) -> Element:
        """Open a stream and return the server's features.

        Call it again after `authenticate`, as XMPP then starts a new stream.
        """
        header = {"xmlns": FRAMING, "to": self._domain, "version": "1.0"}
        opened = await self._ask(element("open", header))
        if opened.tag != f"{{{FRAMING}}}open":
            raise self._not_xmpp()
        self._id = opened.get("id", "")
        return await self._next()

    async def register(self, name: str, password: str) -> None:
        """Create an XMPP account with this name and password.

        Raises StanzaError if the server refuses, and WrongProtocol if others could read the password because
        the connection has no TLS.
        """
        self._require_tls("register the test client")
        account = element("username", {}, escape(name)) + element("password", {}, escape(password))
        request = {"xmlns": CLIENT, "type": "set", "id": "register"}
        answer = await self._ask(element("iq", request, element("query", {"xmlns": REGISTER}, account)))
        if answer.get("type") != "result":
            raise StanzaError(problem_in(answer))

    async def authenticate(self, features: Element, name: str, password: str) -> None:
        """Log in with the method SCRAM, or with PLAIN if the server offers no SCRAM.

        `features` is the result of `open`. SCRAM also proves that the server has the password. PLAIN sends
        the password, so it is used with TLS only. Raises NoAccount if the account does not exist or has
        another password, and AttachError if the login fails for another reason.
        """
        offered = [mechanism.text or "" for mechanism in features.iter(f"{{{SASL}}}mechanism")]
        if scram := [mechanism for mechanism in SCRAM if mechanism in offered]:
            await self._scram(self._start_scram(scram, name, password))
        elif "PLAIN" in offered:
            self._require_tls("log in with PLAIN, the only way that the server offers")
            self._require_success(await self._ask(_sasl("auth", f"\0{name}\0{password}", mechanism="PLAIN")))
        else:
            ours = ", ".join((*SCRAM, "PLAIN"))
            raise WrongProtocol(f"{self._url} offers {', '.join(offered) or 'no way'} to log in, not {ours}")

    def _require_tls(self, purpose: str) -> None:
        if not self._is_secret:
            raise WrongProtocol(
                f"{self._url} has no TLS, and to {purpose} would reveal the password; use {self._url.partition(':')[0]}s://"
            )

    def _start_scram(self, mechanisms: Sequence[str], name: str, password: str) -> ScramClient:
        try:
            return ScramClient(mechanisms, name, password)
        except ScramException as error:
            remedy = "choose another one: SASLprep (RFC 4013) lists the characters that a password may have"
            raise Unauthorized(f"the secret is no valid password: {error}", remedy) from None

    async def _scram(self, scram: ScramClient) -> None:
        try:
            challenge = self._require_success(
                await self._ask(_sasl("auth", scram.get_client_first(), mechanism=scram.mechanism_name))
            )
            scram.set_server_first(_decoded_sasl_text(challenge))
            # The server chooses how often the password is hashed, and so how long this takes.
            proof = await trio.to_thread.run_sync(scram.get_client_final, abandon_on_cancel=True)
            answer = self._require_success(await self._ask(_sasl("response", proof)))
            scram.set_server_final(_decoded_sasl_text(answer))
        except (ScramException, ValueError) as error:
            raise Unauthorized(
                f"{self._url} could not prove that it has the password of the test clients: {error}",
                "check that the address is the chat's: another server may answer there",
            ) from None
        if answer.tag == f"{{{SASL}}}challenge":
            self._require_success(await self._ask(_sasl("response", "")))

    def _require_success(self, answer: Element) -> Element:
        if answer.tag != f"{{{SASL}}}failure":
            return answer
        if condition(answer) == "not-authorized":
            raise NoAccount
        raise LoginFailure(f"{self._url} refused the test client: {explained(answer)}", condition(answer))

    async def bind(self, resumable: bool = True) -> XmlStream:
        """Start a new XMPP session of this account, and return it as an `XmlStream`.

        If it is `resumable` and the connection breaks, the server keeps the session for some seconds, so that
        it can be resumed.
        """
        bind = element("bind", {"xmlns": BIND})
        answer = await self._ask(element("iq", {"xmlns": CLIENT, "type": "set", "id": "bind"}, bind))
        jid = answer.findtext(f"{{{BIND}}}bind/{{{BIND}}}jid")
        if jid is None:
            raise AttachError(f"{self._url} refused a session: {problem_in(answer)}", code=REFUSED_BY_CHAT)
        resumption = {"resume": "true", "max": str(RESUME_S)} if resumable else {}
        enabled = await self._ask(element("enable", {"xmlns": MANAGEMENT, **resumption}))
        if enabled.tag != f"{{{MANAGEMENT}}}enabled":
            raise WrongProtocol(
                f"{self._url} acknowledges no messages: enable stream management (XEP-0198) on the server"
            )
        previous = enabled.get("id", "") if enabled.get("resume") in ("true", "1") else ""
        return XmlStream(self._websocket, self._id, LostStream(previous, jid, 0, 0))

    async def resume(self, lost: LostStream) -> XmlStream | None:
        """Resume the XMPP session `lost`, whose connection broke, on this new connection.

        Returns the session as an `XmlStream`, or None if the server no longer has it.
        """
        asked = {"xmlns": MANAGEMENT, "h": str(lost.taken % COUNTER), "previd": lost.previous}
        answer = await self._ask(element("resume", asked))
        if answer.tag != f"{{{MANAGEMENT}}}resumed":
            return None
        # Stanzas that the server does not have are not sent again: their sends have already ended as
        # SendUnanswered.
        acked = _acknowledged_count(answer)
        return XmlStream(self._websocket, self._id, LostStream(lost.previous, lost.jid, lost.taken, acked))

    async def close(self) -> None:
        """Send the XMPP server the message that ends the stream."""
        with suppress(ConnectionClosed):
            await self._websocket.send(CLOSE)

    async def _ask(self, words: str) -> Element:
        try:
            await self._websocket.send(words)
        except ConnectionClosed as error:
            raise self._ended(error) from error
        return await self._next()

    async def _next(self) -> Element:
        try:
            data, _ = await self._websocket.receive()
            answer = _parsed(data)
        except ConnectionClosed as error:
            raise self._ended(error) from error
        except JUNK:
            raise self._not_xmpp() from None
        if answer.tag == f"{{{STREAMS}}}error":
            raise LoginFailure(f"{self._url} refused the test client: {explained(answer)}", condition(answer))
        return answer

    def _not_xmpp(self) -> WrongProtocol:
        return WrongProtocol(f"{self._url} accepts connections, but does not speak XMPP there")

    def _ended(self, error: ConnectionClosed) -> AttachError:
        return ended_at_login(error, self._url)


class XmlStream(LiveSession):
    """An open XMPP stream of one account. Call `listen` before any method that waits for an answer."""

    _patience_s = 90.0

    def __init__(self, websocket: XmlConnection, name: str, state: LostStream) -> None:
        super().__init__(websocket)
        self._headers = websocket.headers if isinstance(websocket, DatedConnection) else NO_HEADERS
        self.id = name
        self.jid = state.jid
        self._on_stanza: OnStanza
        self.accepts: Callable[[Element, Arrival], bool] = lambda *_: False
        """Gets each `iq` request to this session, and returns whether to answer with success or with an
        error.
        """
        self._previous = state.previous
        self._taken = state.taken
        self._sent = self._acked = state.acked
        self._unacked: deque[tuple[int, list[float]]] = deque()
        """For each `deliver` that waits: the number of stanzas that must be acknowledged, and a list for the
        time of that.
        """
        self._answers: dict[str, Element | None] = {}
        """By the name of each request for which a task waits. None until the answer arrives."""
        self._checks = 0
        self._asks = 0
        """Requests for an acknowledgement since the last one arrived."""

    def take_headers(self) -> httpx.Headers:
        """Return the headers of the websocket's handshake, and free their memory."""
        headers, self._headers = self._headers, NO_HEADERS
        return headers

    @property
    def ending(self) -> SessionEnded | None:
        """Why the stream ended. None until one of its methods has noticed the end."""
        return self._ending if isinstance(self._ending, SessionEnded) else None

    @property
    def lost(self) -> LostStream | None:
        """The data with which a new connection can resume this stream.

        None if it is open, or if the server keeps none.
        """
        if self.is_open or not self._previous:
            return None
        return LostStream(self._previous, self.jid, self._taken, self._acked)

    def listen(self, on_stanza: OnStanza) -> None:
        """From now on, process each element when it arrives. `on_stanza` gets the messages and presences."""
        self._on_stanza = on_stanza
        self._start()

    def forget_listener(self) -> None:
        """Break the reference cycle with the listener, so that both are freed without a garbage collection.

        Close the connection first. Otherwise a running search in an archive could end without its results.
        """
        self._on_stanza = lambda *_: None
        self.accepts = lambda *_: False

    async def read(self, hear: Hear) -> None:
        """Do what `listen` does with an async function, and return when the stream has ended.

        `ending` has the reason.
        """
        stanzas: list[tuple[Element, Arrival]] = []

        def keep(stanza: Element, arrival: Arrival) -> None:
            stanzas.append((stanza, arrival))
            self._news.unpark_all()

        self.listen(keep)
        try:
            while True:
                await hear(*await self._take_next(stanzas))
        except SessionEnded as error:
            self._end_with(error)

    async def ask(self, kind: str, to: str, question: str) -> Element:
        """Send an `iq` request of type `kind` (`get` or `set`) to the address `to`, and return its answer.

        `question` is the XML inside the request. Raises StanzaError if the answer is an error, and
        SessionEnded if the session ends first.
        """
        [answer] = await self.ask_all(kind, [(to, question)])
        return answer

    async def ask_all(self, kind: str, questions: Sequence[tuple[str, str]]) -> list[Element]:
        """Do what `ask` does for each address and question, without waiting for an answer in between."""
        stanzas = {}
        for to, question in questions:
            name = new_id()
            stanzas[name] = element("iq", {"xmlns": CLIENT, "type": kind, "id": name, "to": to}, question)
        return await self.exchange_all(stanzas)

    async def exchange(self, name: str, stanza: str) -> Element:
        """Send an XMPP request, and return the answer. For an `iq` request, `ask` is simpler.

        Args:
            name: recognises the answer. For an `iq` request it is the `id` of the request; for a presence it
                is the XMPP address from which the answer comes.
            stanza: the request as XML text.

        Raises:
            StanzaError: if the answer is an error.
            SessionEnded: if the session ends first.
        """
        [reply] = await self.exchange_all({name: stanza})
        return reply

    async def exchange_all(self, stanzas: Mapping[str, str]) -> list[Element]:
        """Do what `exchange` does for each name and stanza, without waiting for an answer in between."""
        self._answers |= dict.fromkeys(stanzas)
        try:
            for stanza in stanzas.values():
                await self.say(stanza)
            replies = [await self._wait(partial(self._answers.get, name)) for name in stanzas]
        finally:
            for name in stanzas:
                del self._answers[name]
        for reply in replies:
            if reply.get("type") == "error":
                raise StanzaError(problem_in(reply))
        return replies

    async def deliver(self, stanzas: Sequence[str]) -> float:
        """Send XMPP stanzas, and wait until the server has acknowledged all of them.

        Returns the time of the acknowledgement in monotonic seconds. Raises SessionEnded if the session ends
        first.
        """
        for stanza in stanzas:
            await self.say(stanza)
        taken: list[float] = []
        self._unacked.append((self._sent, taken))
        self._websocket.post(ASK)
        return await self._wait(lambda: taken[0] if taken else None)

    async def say(self, stanza: str) -> None:
        """Send one XMPP stanza without waiting for an acknowledgement.

        Raises SessionEnded if the session has ended.
        """
        await self._raise_if_ended()
        self._post_stanza(stanza)

    def _post_stanza(self, stanza: str) -> None:
        self._sent += 1
        self._websocket.post(stanza)

    async def close(self) -> None:
        """End the XMPP session, so that the server does not keep it."""
        with suppress(ConnectionClosed):
            await self._websocket.send(element("presence", {"xmlns": CLIENT, "type": "unavailable"}))
            await self._websocket.send(CLOSE)

    async def sign_off(self) -> None:
        """Acknowledge all received stanzas, do what `close` does, and wait until the server ends the session.

        The account is then offline.
        """
        # The server would keep a message that is not acknowledged, and deliver it again.
        self._acknowledge()
        await self.close()
        with suppress(SessionEnded):
            await self._wait(lambda: None)

    def _acknowledge(self) -> None:
        self._websocket.post(acknowledgement(self._taken))

    def _handle(self, message: bytes | Element, arrival: Arrival) -> None:
        try:
            frame = _parsed(message)
        except XmlTooLarge:
            frame = skipped_stanza()
        except JUNK:
            raise SessionEnded("the chat sent data that is not XML", violation=True) from None
        self._taken += frame.tag in STANZAS
        match frame.tag:
            case "{jabber:client}message":
                if (receipt := self._on_stanza(frame, arrival)) is not None:
                    self._add(receipt)
            case "{jabber:client}presence" if not self._passed_to_waiting_task(frame.get("from", ""), frame):
                self._on_stanza(frame, arrival)
            case "{jabber:client}iq" if frame.get("type") in ("get", "set"):
                self._answer_request(frame, arrival)
            case "{jabber:client}iq" if "@" not in frame.get(
                "id", ""
            ):  # else the name of an awaited presence
                self._passed_to_waiting_task(frame.get("id", ""), frame)
            case "{urn:xmpp:sm:3}a":
                self._handle_acknowledgement(_acknowledged_count(frame), arrival.at)
            case "{urn:xmpp:sm:3}r":
                self._acknowledge()
            case "{http://etherx.jabber.org/streams}error":
                raise SessionEnded(f"the chat ended the stream: {explained(frame)}")
            case "{urn:ietf:params:xml:ns:xmpp-framing}close":
                raise SessionEnded("the chat closed the stream")

    def _answer_request(self, request: Element, arrival: Arrival) -> None:
        name, asker = request.get("id", ""), request.get("from", self.jid)
        kind, inside = ("result", "") if self.accepts(request, arrival) else ("error", UNAVAILABLE)
        if len(name) <= ID_CHARS_MAX:
            self._post_stanza(element("iq", {"xmlns": CLIENT, "type": kind, "id": name, "to": asker}, inside))

    def _passed_to_waiting_task(self, name: str, frame: Element) -> bool:
        if name not in self._answers or self._answers[name] is not None:
            return False
        self._answers[name] = frame
        self._news.unpark_all()
        return True

    def _handle_acknowledgement(self, counted: int, at: float) -> None:
        news = (counted - self._acked) % COUNTER
        if news > self._sent - self._acked:
            raise SessionEnded("the chat acknowledged more messages than it was sent", violation=True)
        self._acked += news
        self._asks = 0
        while self._unacked and self._unacked[0][0] <= self._acked:
            self._unacked.popleft()[1].append(at)
            self._news.unpark_all()

    def _check(self) -> None:
        if self._is_quiet:
            return
        self._checks += 1
        if self._checks % ASK_CHECKS == 0:
            self._asks += 1
            self._websocket.post(ASK)
        if self._asks > ASKS_MAX:
            silent_s = (self._asks - 1) * ASK_CHECKS * CHECK_EVERY_S
            raise SessionSilent(f"the chat acknowledged nothing after {ASKS_MAX} requests", silent_s)


def skipped_stanza() -> Element:
    """Return what stands for a stanza that is not read. Any user can send one, and the server counts it."""
    return Element(f"{{{CLIENT}}}message")


def _parsed(data: bytes | Element) -> Element:
    if isinstance(data, Element):
        return data
    if len(data) > STANZA_BYTES_MAX:
        raise XmlTooLarge(f"a stanza of more than {STANZA_BYTES_MAX >> 20} MiB")
    require_short_namespaces(data)
    try:
        return fromstring(data, forbid_dtd=True)
    except SyntaxError:
        UnreadableStanza(data, is_whole=True)
        return skipped_stanza()


def require_short_namespaces(data: bytes) -> None:
    """Raise ValueError if XML declares a namespace beyond the limit.

    Call it before the parser, which expands a whole tag at once.
    """
    if b"\0" in data:  # the parser would read UTF-16, which XMPP forbids and the pattern does not match
        raise ValueError("not UTF-8")
    if len(data) > NAMESPACE_BYTES_MAX and _LONG_NAMESPACE.search(data):
        raise XmlTooLarge(f"a namespace of more than {NAMESPACE_BYTES_MAX} bytes")


def acknowledgement(taken: int) -> str:
    """Return the element that reports to the server that `taken` stanzas were received."""
    return element("a", {"xmlns": MANAGEMENT, "h": str(taken % COUNTER)})


def _acknowledged_count(frame: Element) -> int:
    counted = frame.get("h", "")
    # One that is not a number counts as 0.
    return int(counted) if re.fullmatch(r"[0-9]{1,10}", counted) else 0


def problem_in(answer: Element) -> str:
    """Return the condition of an error answer with the server's text, if any.

    An example is `conflict (User already exists)`.
    """
    error = answer.find(f"{{{CLIENT}}}error")
    return NO_REASON if error is None else explained(error)


def _sasl(name: str, words: str, **attributes: str) -> str:
    return element(name, {"xmlns": SASL, **attributes}, b64encode(words.encode()).decode())


def _decoded_sasl_text(answer: Element) -> str:
    return b64decode(answer.text or "", validate=True).decode()
