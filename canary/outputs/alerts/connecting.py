"""Opens TCP connections for `smtplib` and `urllib3`, which try the addresses of a host one after the other.

If IPv6 packets get lost, each such address would delay an alert by a whole timeout.
"""

import socket
from contextvars import ContextVar
from functools import cache
from importlib import import_module
from typing import Any

import trio

_IS_ALERT = ContextVar("is alert", default=False)


def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a blocking socket to the first address that answers (RFC 8305). Call it in a thread.

    `timeout_s` applies to the connection, and then to each operation of the socket, but not to the name's
    lookup. Raises OSError.
    """
    answers = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    connection = trio.run(_connect, _Resolved(answers), host, port, timeout_s)
    connection.settimeout(timeout_s)
    return connection


class _Resolved(trio.abc.HostnameResolver):
    def __init__(self, answers: Any) -> None:
        self._answers = answers

    async def getaddrinfo(self, *_: Any) -> Any:
        return self._answers

    async def getnameinfo(self, sockaddr: Any, flags: int) -> tuple[str, str]:
        return socket.getnameinfo(sockaddr, flags)


async def _connect(resolver: _Resolved, host: str, port: int, timeout_s: float) -> socket.socket:
    trio.socket.set_custom_hostname_resolver(resolver)
    with trio.move_on_after(timeout_s):
        stream = await trio.open_tcp_stream(host, port)
        return socket.socket(fileno=stream.socket.detach())
    raise TimeoutError("timed out")


def use_in_urllib3() -> None:
    """Let urllib3, through which Apprise sends, open the connections of this context with `connect`."""
    _wrap_urllib3()
    _IS_ALERT.set(True)


@cache
def _wrap_urllib3() -> None:
    module: Any = import_module("urllib3.util.connection")
    original = module.create_connection

    def create_connection(address: tuple[str, int], *others: Any, **options: Any) -> Any:
        match others:
            case [int() | float() as timeout_s] if _IS_ALERT.get():
                return connect(address[0].strip("[]"), address[1], timeout_s)
        return original(address, *others, **options)

    module.create_connection = create_connection
