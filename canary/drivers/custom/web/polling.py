"""Engine.IO's long polling, with which Socket.IO's own client begins, and its upgrade to a websocket.

A GET waits for the server's packets, and a POST carries the client's. Both name the session, which only
one node has. So a load balancer must send all requests of a client to the same node.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import accumulate, islice, takewhile
from math import inf
from secrets import token_hex
from typing import Annotated
from urllib.parse import quote

import httpx
import msgspec
import trio
from trio.lowlevel import ParkingLot
from websockets.exceptions import ConnectionClosed

from canary.drivers import AttachError, WrongProtocol
from canary.drivers.calls import JUNK, waiting_up_to
from canary.drivers.codes import TIMEOUT, http_code
from canary.drivers.custom.event_stream import StreamClosed
from canary.drivers.custom.framings.socketio import ENGINE_CLOSE, ENGINE_NOOP, ENGINE_OPEN
from canary.drivers.logins import limit_in
from canary.drivers.net.arrival import Arrival
from canary.drivers.net.background import BackgroundTasks
from canary.drivers.websocket import CLOSE_WITHIN_S, HELLO_S, Binary, DatedConnection, OnMessage, Refusal
from canary.events import Stamp

SEPARATOR = b"\x1e"
LENGTH = re.compile(rb"((?:[0-9]\0){1,9}):\0")
"""In UTF-16, what precedes each packet in Engine.IO 3. The length counts units of UTF-16."""
PACKETS_MAX = 10_000
"""The most packets in one answer. They are processed without a pause."""

PROBE, PROBED, UPGRADE = b"2probe", b"3probe", b"5"
PROBE_S = 2.0
"""The time for opening and testing the websocket. After it, the session goes on polling."""
EMPTY_PAUSE_S = 0.05
"""The pause after an answer without packets, in case the server gives it at once each time."""

_WRONG_SERVER = "a request of Socket.IO's polling reached a server that does not have its session (HTTP 400)"
NOT_STICKY = (
    f"{_WRONG_SERVER}; unless that server has just restarted, the load balancer lacks sticky sessions"
)
NO_COOKIE = (
    f"{_WRONG_SERVER}; a cookie was set and not sent back to another origin, so sticky sessions by cookie "
    "need `withCredentials` in your client, and `connect.credentials = true`"
)
COOKIE_WITHHELD = "canary.cookie_withheld"
"""An extension of an answer: whether its request lacked a cookie of this session because of CORS."""

Call = Callable[[str, str, bytes], Awaitable[httpx.Response]]
"""Makes a request with this method, end of the query, and body. Raises AttachError and OwnFault."""
OpenWebsocket = Callable[[AsyncExitStack, str], Awaitable[DatedConnection]]
"""Opens a websocket with this end of the query, until the stack closes. Raises as `Call`."""


class _Greeting(msgspec.Struct, rename="camel"):
    sid: Annotated[str, msgspec.Meta(max_length=200)]
    ping_interval: float
    ping_timeout: float
    upgrades: tuple[str, ...] = ()
    max_payload: float = inf
    """The most bytes in one POST. Engine.IO 3 does not announce its limit."""


def packets_in(body: bytes, has_lengths: bool) -> list[bytes]:
    """Return the packets of an answer, without those that only end a poll. Raises ValueError."""
    text = body.decode()
    parts = _by_length(text) if has_lengths else body.split(SEPARATOR, PACKETS_MAX)
    packets = list(islice(parts, PACKETS_MAX + 1))
    if len(packets) > PACKETS_MAX:
        raise ValueError(f"it has more than {PACKETS_MAX} packets")
    # An attachment stays in Base64, because the framing skips it.
    return [Binary(one) if one.startswith(b"b") else one for one in packets if one not in (b"", ENGINE_NOOP)]


def _by_length(text: str) -> Iterator[bytes]:
    units, place = text.encode("utf-16-le"), 0
    while place < len(units):
        length = LENGTH.match(units, place)
        if length is None or (place := length.end() + 2 * int(length[1][::2])) > len(units):
            raise ValueError("a packet has a wrong length")
        yield units[length.end() : place].decode("utf-16-le").encode()


def body_of(packets: list[bytes], has_lengths: bool) -> bytes:
    if not has_lengths:
        return SEPARATOR.join(packets)
    return b"".join(b"%d:%b" % (len(one.decode().encode("utf-16-le")) // 2, one) for one in packets)


def fitting_count(packets: list[bytes], bytes_max: float) -> int:
    """Return how many of the first packets fit into one POST of Engine.IO 4, and at least 1."""
    sizes = accumulate(len(packet) + len(SEPARATOR) for packet in packets)
    return max(sum(1 for _ in takewhile(lambda size: size - len(SEPARATOR) <= bytes_max, sizes)), 1)


@asynccontextmanager
async def open_polling(
    call: Call, refusal: Refusal, open_websocket: OpenWebsocket | None
) -> AsyncIterator[Polling]:
    """Yield a new session of Engine.IO, which can upgrade if there is `open_websocket`. Raises as `call`."""
    answer = await call("GET", _query(), b"")
    if not answer.is_success:
        error = refusal(answer.status_code, answer.content)
        raise limit_in(answer.status_code, answer.headers, str(error)) or error
    try:
        polling = Polling(answer, call, open_websocket)
    except JUNK:
        raise WrongProtocol(
            "step `connect` got no greeting of Socket.IO's polling; check `preset` and `connect.path`"
        ) from None
    try:
        yield polling
    finally:
        await polling.aclose()


def _query() -> str:
    # `b64` keeps the answers of Engine.IO 3 text, and `t` keeps caches from answering.
    return f"&b64=1&t={token_hex(4)}"


class Polling:
    """Implements `canary.drivers.live.LiveConnection`. Raises ValueError unless `answer` has a greeting."""

    def __init__(self, answer: httpx.Response, call: Call, open_websocket: OpenWebsocket | None) -> None:
        self.headers = answer.headers
        self._has_lengths = not answer.content.startswith(ENGINE_OPEN)
        self._first_packets = packets_in(answer.content, self._has_lengths)
        first, *_ = self._first_packets
        greeting = msgspec.json.decode(first[1:], type=_Greeting)
        self._session_query = f"&sid={quote(greeting.sid, safe='')}"
        self._poll_s = (greeting.ping_interval + greeting.ping_timeout) / 1000
        self._post_bytes_max = greeting.max_payload
        self._call = call
        self._open_websocket = open_websocket if "websocket" in greeting.upgrades else None
        self._tasks = BackgroundTasks()
        self._received_at = trio.current_time()
        self._unsent: list[bytes] = []
        self._is_polling = self._is_posting = self._is_upgrading = False
        self._end: Exception | None = None
        self._changed = ParkingLot()
        self._listeners: tuple[OnMessage, Callable[[], None]] | None = None

    @property
    def is_open(self) -> bool:
        return self._end is None

    @property
    def alive_at(self) -> float:
        """A poll that waits counts as alive, as an event stream does, because a client cannot ping."""
        return trio.current_time() if self.is_open else self._received_at

    def listen(self, on_message: OnMessage, on_end: Callable[[], None]) -> None:
        self._listeners, self._is_polling = (on_message, on_end), True
        self._pass_on(self._first_packets)
        self._tasks.start(self._keep_polling, self._end_with)

    def post(self, message: str | bytes) -> None:
        if self.is_open:
            self._unsent.append(message.encode() if isinstance(message, str) else message)
            if not self._is_posting:  # the server allows one POST at a time
                self._is_posting = True
                self._tasks.start(self._post_unsent, self._end_with)

    async def send(self, message: str) -> None:
        self.post(message)

    def post_ping(self) -> None:
        """Do nothing."""

    async def ended(self) -> ConnectionClosed:
        assert self._end is not None
        return StreamClosed.after(self._end)

    async def upgrade(self, stack: AsyncExitStack) -> DatedConnection | Polling:
        """Return the connection that continues the session. Call it after `listen`. Raises as `Call`.

        If no websocket opens, the session goes on polling, as that of Socket.IO's client does.
        """
        websocket = await self._probed_websocket(stack)
        if websocket is not None:
            self._is_upgrading = True
            with trio.move_on_after(HELLO_S) as waiting:
                while self.is_open and (self._is_polling or self._is_posting):
                    await self._changed.park()
            if waiting.cancelled_caught:
                raise AttachError(
                    f"Socket.IO's upgrade to a websocket took more than {HELLO_S:g} s", code=TIMEOUT
                )
        if self._end is not None:
            end = StreamClosed.after(self._end)
            raise AttachError(f"step `connect` failed: {end.text}") from end
        if websocket is None:
            return self
        assert self._listeners is not None
        for packet in (UPGRADE, *self._unsent):
            websocket.post(packet)
        websocket.listen(*self._listeners)
        return websocket

    async def _probed_websocket(self, stack: AsyncExitStack) -> DatedConnection | None:
        if self._open_websocket is not None:
            with trio.move_on_after(PROBE_S), suppress(AttachError, ConnectionClosed):
                async with AsyncExitStack() as trying:
                    websocket = await self._open_websocket(trying, self._session_query)
                    websocket.post(PROBE)
                    if (await websocket.receive())[0] == PROBED:
                        stack.push_async_exit(trying.pop_all())
                        return websocket
        return None

    async def aclose(self) -> None:
        """End the session. The server would otherwise keep its user in the rooms until a ping fails."""
        self._listeners = None
        if self.is_open and not self._is_upgrading:
            with trio.move_on_after(CLOSE_WITHIN_S, shield=True):
                self.post(ENGINE_CLOSE)
                while self.is_open and self._is_posting:
                    await self._changed.park()
        self._end_with(StreamClosed("canary closed the connection"))

    async def _keep_polling(self) -> None:
        while not self._is_upgrading:
            body = await self._request("GET", b"")
            try:
                packets = packets_in(body, self._has_lengths)
            except ValueError as error:
                raise StreamClosed(f"an answer of Socket.IO's polling is invalid: {error}", True) from None
            self._pass_on(packets)
            if not packets and not self._is_upgrading:
                await trio.sleep(EMPTY_PAUSE_S)
        self._is_polling = False
        self._changed.unpark_all()

    async def _post_unsent(self) -> None:
        while self._unsent and not self._is_upgrading:
            count = fitting_count(self._unsent, self._post_bytes_max)
            packets, self._unsent = self._unsent[:count], self._unsent[count:]
            await self._request("POST", body_of(packets, self._has_lengths))
        self._is_posting = False
        self._changed.unpark_all()

    async def _request(self, method: str, body: bytes) -> bytes:
        with waiting_up_to(self._poll_s):
            answer = await self._call(method, _query() + self._session_query, body)
        if answer.status_code == httpx.codes.BAD_REQUEST and b"session" in answer.content.lower():
            reason = NO_COOKIE if answer.extensions.get(COOKIE_WITHHELD) else NOT_STICKY
            raise StreamClosed(reason, code=http_code(answer.status_code))
        if not answer.is_success:
            raise StreamClosed(
                f"a {method} of Socket.IO's polling got HTTP {answer.status_code}",
                code=http_code(answer.status_code),
            )
        return answer.content

    def _pass_on(self, packets: list[bytes]) -> None:
        self._received_at = trio.current_time()
        if self._listeners is not None:
            on_message, _ = self._listeners
            for packet in packets:
                on_message(packet, Arrival(0, self._received_at, Stamp.USER))

    def _end_with(self, error: Exception) -> None:
        self._end = self._end or error
        self._tasks.cancel()
        self._changed.unpark_all()
        if self._listeners is not None:
            _, on_end = self._listeners
            on_end()
