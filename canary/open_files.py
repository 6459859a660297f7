"""The limit on open files, and who may use the last descriptors below it.

The kernel always returns the lowest free descriptor. So a part that closes each socket above its ceiling
leaves all higher ones free. Test clients have the lowest ceiling, and the connections of the HTTP server the
next. Alerts and the journal have none.
"""

import errno
import os
import resource
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar

import trio

from canary.errors import UserError

WANTED = 65_536
"""More than an agent needs. A child process inherits the limit, and may close each descriptor up to it."""

MACOS_MAX = 10_240
"""macOS reports no hard limit, and may refuse more than this (OPEN_MAX)."""

OWN = 18
"""An agent with a journal has at least this many open files before its first connection."""

KEPT_MIN, KEPT_MAX = 20, 256
"""Test clients leave an eighth of the limit, within these bounds.

The readers of the journal open about ten files after the first clients have connected."""

_IS_CLIENT = ContextVar("is test client", default=False)
_HAS_FACTORY = trio.lowlevel.RunVar("has socket factory", default=False)


class TooFewFiles(UserError):
    """Raised when the hard limit on open files is too low for the test clients."""

    exit_code = 2


def make_room(clients: int) -> int:
    """Raise the soft limit, and return how many connections test clients can have.

    Raises TooFewFiles if the hard limit does not allow one for each of `clients`.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (MACOS_MAX, WANTED):
        allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if allowed > _limit():
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    limit = _limit()
    if (connections := limit - _kept(limit) - OWN) < clients:
        advised = max(4096, 1 << (8 * clients).bit_length())
        raise TooFewFiles(
            f"the hard limit on open files is {limit}, which is too low for {clients} test clients, the "
            f"journal and alerts; raise it with `ulimit -n {advised}` as root, `LimitNOFILE={advised}` in "
            f"a systemd unit, or `--ulimit nofile={advised}` for a container"
        )
    return connections


def is_kept_for_alerts(descriptor: int) -> bool:
    """Return True if only alerts and the journal may keep this descriptor open."""
    limit = _limit()
    return descriptor >= limit - _kept(limit) // 2


@contextmanager
def as_test_client() -> Iterator[None]:
    """Run a block in which trio's new sockets fail with EMFILE, and do not take the last descriptors."""
    if not _HAS_FACTORY.get():
        _HAS_FACTORY.set(True)
        _SocketFactory()
    token = _IS_CLIENT.set(True)
    try:
        yield
    finally:
        _IS_CLIENT.reset(token)


class _SocketFactory(trio.abc.SocketFactory):
    """Installs itself for this run of trio. A factory that the program had installed takes precedence."""

    def __init__(self) -> None:
        self._earlier = trio.socket.set_custom_socket_factory(self)

    def socket(
        self, family: int = socket.AF_INET, type: int = socket.SOCK_STREAM, proto: int = 0
    ) -> trio.socket.SocketType:
        if self._earlier is not None:
            return self._earlier.socket(family, type, proto)
        opened, limit = socket.socket(family, type, proto), _limit()
        if _IS_CLIENT.get() and opened.fileno() >= limit - _kept(limit):
            opened.close()
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return trio.socket.from_stdlib_socket(opened)


def _limit() -> int:
    # Read each time, because `prlimit` can change it while the agent runs.
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def _kept(limit: int) -> int:
    return min(max(limit // 8, KEPT_MIN), KEPT_MAX)
