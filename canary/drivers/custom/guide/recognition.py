"""Recognises the framing of a server by its greeting.

An unknown application may publish any frame to its users, or crash on one that it cannot parse. So a frame is
sent only to a server that has chosen the framing's subprotocol or path.
"""

from contextlib import AbstractAsyncContextManager, suppress
from urllib.parse import urlencode, urlsplit

import trio
from websockets.exceptions import ConnectionClosed

from canary.drivers import AttachError, Unreachable
from canary.drivers.calls import JUNK
from canary.drivers.custom.accounts import CHAT
from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.framings.framing import Framing, Meaning
from canary.drivers.custom.steps.transports import OTHER_TRANSPORT
from canary.drivers.network import Network
from canary.drivers.websocket import DatedConnection, open_websocket

GREETING_S = 2.0
"""How long an open websocket may take to greet."""

SOCKJS_SUFFIX = "/websocket"
"""A SockJS server has a plain websocket here, below its own path."""

UNKNOWN_WORD = "canary-init"
"""A subprotocol and a path that no server has. One that accepts it accepts any."""


async def recognise(url: str, network: Network) -> dict[str, str]:
    """Return `preset` if the server greets like one of the framings at its usual path.

    Raises Unreachable and OwnFault.
    """
    for framing in PRESETS.values():
        if framing.path is None or framing.needs:
            continue
        paths = [framing.path, framing.path + SOCKJS_SUFFIX] if framing.subprotocol else [framing.path]
        for path in paths:
            if await _greets(framing({}), url, path, network):
                return {"preset": framing.name}
    return {}


async def _greets(framing: Framing, url: str, path: str, network: Network) -> bool:
    path = f"{path}?{urlencode(framing.query)}".removesuffix("?")
    offered = [UNKNOWN_WORD, framing.subprotocol] if framing.subprotocol else []
    greeting = framing.greeting(None)
    first_frame = greeting[0].frame if greeting else framing.ping()
    try:
        async with _open(url, path, offered, network) as websocket:
            if first_frame is not None and await _has_chosen(framing, websocket, url, network):
                websocket.post(first_frame)
            with trio.move_on_after(GREETING_S), suppress(ConnectionClosed, *JUNK):
                message, _ = await websocket.receive()
                meanings = {part.meaning for part in framing.read(message)}
                return bool(meanings & {Meaning.ANSWER, Meaning.REFUSAL})
    except Unreachable:
        raise
    except _OnlyPolling:
        return framing.can_poll
    except AttachError:
        pass
    return False


async def _has_chosen(framing: Framing, websocket: DatedConnection, url: str, network: Network) -> bool:
    """Return True if the server has accepted this websocket for its subprotocol or its path.

    A server that accepts just any does not count.
    """
    if framing.subprotocol:
        return websocket.headers.get_list("Sec-WebSocket-Protocol") == [framing.subprotocol]
    try:
        async with _open(url, f"/{UNKNOWN_WORD}", [], network):
            return False
    except AttachError:
        return True


def _open(
    url: str, path: str, subprotocols: list[str], network: Network
) -> AbstractAsyncContextManager[DatedConnection]:
    address = urlsplit(url)
    origin = {"Origin": f"{address.scheme}://{address.netloc}"}
    return open_websocket(network, url, path, CHAT, _refusal, subprotocols, origin)


class _OnlyPolling(AttachError):
    """Raised when a server of Socket.IO allows no websockets."""


def _refusal(status: int, body: bytes) -> AttachError:
    return (_OnlyPolling if OTHER_TRANSPORT in body else AttachError)(f"HTTP {status}")
