"""Recognises the transports that the preset does not speak, by the answer to the handshake of a websocket."""

import re

import httpx
import trio

from canary.drivers.network import Network

HEAD_S = 2.0
"""The time for the head of an answer."""

EVENT_STREAM = 'the server sends Server-Sent Events; write `preset = "sse"`, and a request in `send`'

OTHER_TRANSPORT = b"Transport unknown"
"""Socket.IO's answer to a transport that is switched off."""

SIGNS = {
    OTHER_TRANSPORT: "Socket.IO allows only one of polling and websockets here; check `connect.transports`",
    rb"Unsupported protocol version|unsupported version of the Socket\.IO": (
        'the server has another version of Socket.IO; for version 2, write `connect.query.EIO = "3"`'
    ),
    rb"\AWelcome to SockJS": "the server speaks SockJS; add `/websocket` to `connect.path`",
    rb"\A\s*(?:data|event|retry):": EVENT_STREAM,
}
"""A pattern for the body of the answer -> the cause and its remedy."""


async def is_event_stream(network: Network, request: httpx.Request) -> bool:
    """Return whether a request is answered with Server-Sent Events.

    That answer has no end, so a handshake only times out.
    """
    try:
        async with network.transport() as transport:
            with trio.move_on_after(HEAD_S):
                response = await transport.handle_async_request(request)
                await response.aclose()
                return str(response.headers.get("content-type")).startswith("text/event-stream")
    except httpx.RequestError:
        pass  # the error of the handshake is reported
    return False


def unsupported_transport(body: bytes) -> str:
    """Return the cause and remedy if this is the answer of a server with another transport.

    Otherwise it is empty.
    """
    return next((cause for sign, cause in SIGNS.items() if re.search(sign, body[:1000])), "")
