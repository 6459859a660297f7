"""Recognises the transports that no preset speaks, by the answer to the handshake of a websocket."""

import re

SIGNS = {
    rb"Transport unknown": "the server accepts only Socket.IO's polling, which canary does not support; allow the transport `websocket`",
    rb"Unsupported protocol version|unsupported version of the Socket\.IO": 'the server has another version of Socket.IO; for version 2, write `connect.query.EIO = "3"`',
    rb"\AWelcome to SockJS": "the server speaks SockJS; add `/websocket` to `connect.path`",
    rb"\A\s*(?:data|event|retry):": "the server sends Server-Sent Events, which canary does not support; give the path of a websocket",
}
"""A pattern for the body of the answer -> the cause and its remedy."""


def unsupported_transport(body: bytes) -> str:
    """Return the cause and remedy if this is the answer of a server with another transport, and else an empty text."""
    return next((cause for sign, cause in SIGNS.items() if re.search(sign, body[:1000])), "")
