"""Looks up the host names of connections, so that a slow or lost answer neither delays nor fails a call.

Each connection asks the system's resolver, because a name may rotate its addresses. If the answer is late,
the connection uses the previous answer, and the lookup continues for the next connection.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from ipaddress import ip_address
from math import inf
from typing import Any

import trio

from canary.drivers.net.stopwatch import own_wait
from canary.drivers.net.tracing import stage

RESOLVE_S = 1.0
"""How long a connection waits for a lookup."""
LOOKUPS = 3
"""A connection without a previous answer asks this often."""
RECENT_S, RECENT_WAIT_S = 5.0, 0.05
"""The wait is short after a recent answer, because frequent connections are not opened ahead of time."""
UNANSWERED_S = 30.0
"""The previous answer ends when lookups have failed for this long. The chat's name servers may be down."""
PENDING_MAX = 8
"""The most lookups of one name that run at once."""
THREADS_MAX = 40
"""The same for all names. They do not share trio's default limit, which the journal and the alerts need."""

NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA)
"""The errors of a resolver that works.

Kubernetes answers NXDOMAIN for a headless Service without a ready pod.
"""

Addresses = list[Any]
"""As `socket.getaddrinfo` returns them."""

_CHOSEN: ContextVar[Addresses | None] = ContextVar("addresses", default=None)
_TESTS_RESOLVER = ContextVar("tests resolver", default=False)
_RESOLVER = trio.lowlevel.RunVar["_Resolver | None"]("resolver", default=None)


def silent_resolver() -> socket.gaierror:
    """Return the error for a name resolver that has not answered in time."""
    return socket.gaierror(socket.EAI_AGAIN, "the resolver does not answer")


@contextmanager
def without_previous_answers() -> Iterator[None]:
    """Run a block whose connections fail unless the resolver answers."""
    token = _TESTS_RESOLVER.set(True)
    try:
        yield
    finally:
        _TESTS_RESOLVER.reset(token)


async def connect(
    host: str, port: int, timeout_s: float = inf, source: str | None = None
) -> trio.SocketStream:
    """Open a TCP connection, from the local address `source` if given. `timeout_s` begins after the lookup.

    Raises OSError, and UnicodeError if `host` is not a host name.
    """
    token = _CHOSEN.set(await _look_up(host, port))
    try:
        with trio.move_on_after(timeout_s):
            if source is None:
                return await trio.open_tcp_stream(host, port)
            return await trio.open_tcp_stream(host, port, local_address=source)
    finally:
        _CHOSEN.reset(token)
    raise TimeoutError(f"no connection within {timeout_s:g} s")


async def _look_up(host: str, port: int) -> Addresses | None:
    """Return None for an IP address."""
    with suppress(ValueError):
        ip_address(host)
        return None
    if (resolver := _RESOLVER.get()) is None:
        _RESOLVER.set(resolver := _Resolver())
    with stage("dns", host), own_wait():
        if _TESTS_RESOLVER.get():
            return await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        return await resolver.names.setdefault((host, port), _Name(host, port)).addresses()


@dataclass(slots=True, eq=False)
class _Lookup:
    began_at: float
    ended: trio.Event = field(default_factory=trio.Event)
    result: Addresses | Exception | None = None


@dataclass(slots=True)
class _Name:
    host: str
    port: int
    answer: Addresses | Exception | None = None
    """The resolver's latest answer, which may be that the name does not exist."""
    answered_at: float = -inf
    unanswered_since: float = inf
    """The start of the first lookup after that answer."""
    pending: list[_Lookup] = field(default_factory=list)

    async def addresses(self) -> Addresses:
        for _ in range(LOOKUPS):
            lookup = self._begin_lookup()
            is_recent = lookup.began_at < self.answered_at + RECENT_S
            with trio.move_on_after(RECENT_WAIT_S if is_recent else RESOLVE_S):
                await lookup.ended.wait()
            result = lookup.result
            if not _is_answer(result) and trio.current_time() < self.unanswered_since + UNANSWERED_S:
                result = self.answer or result
            if isinstance(result, Exception):
                raise result.with_traceback(None)  # or the traceback would grow with each use
            if result is not None:
                return result
        raise silent_resolver()

    def _begin_lookup(self) -> _Lookup:
        if len(self.pending) < PENDING_MAX:
            self.pending.append(_Lookup(trio.current_time()))
            self.unanswered_since = min(self.unanswered_since, trio.current_time())
            trio.lowlevel.spawn_system_task(self._ask, self.pending[-1])  # it outlasts the connection
        return self.pending[-1]

    async def _ask(self, lookup: _Lookup) -> None:
        try:
            lookup.result = await trio.socket.getaddrinfo(self.host, self.port, type=socket.SOCK_STREAM)
        except Exception as error:  # noqa: BLE001 - the connection raises it; here it would end the process
            lookup.result = error
        if _is_answer(lookup.result):
            self.answer, self.answered_at, self.unanswered_since = lookup.result, trio.current_time(), inf
        self.pending.remove(lookup)
        lookup.ended.set()


def _is_answer(result: Addresses | Exception | None) -> bool:
    return isinstance(result, list) or (isinstance(result, socket.gaierror) and result.errno in NO_SUCH_NAME)


class _Resolver(trio.abc.HostnameResolver):
    """Gives `trio.open_tcp_stream` the addresses that `connect` has chosen.

    All other lookups go to the system, or to the resolver that the program had installed.
    """

    def __init__(self) -> None:
        self.names: dict[tuple[str, int], _Name] = {}
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self._earlier = trio.socket.set_custom_hostname_resolver(self)

    async def getaddrinfo(self, *arguments: Any) -> Any:
        if (chosen := _CHOSEN.get()) is not None:
            return list(chosen)  # trio sorts it in place
        if self._earlier is not None:
            return await self._earlier.getaddrinfo(*arguments)
        return await trio.to_thread.run_sync(
            socket.getaddrinfo, *arguments, abandon_on_cancel=True, limiter=self._threads
        )

    async def getnameinfo(self, sockaddr: Any, flags: int) -> tuple[str, str]:
        if self._earlier is not None:
            return await self._earlier.getnameinfo(sockaddr, flags)
        return await trio.to_thread.run_sync(socket.getnameinfo, sockaddr, flags, abandon_on_cancel=True)
