"""Separates the time that a call waits for the chat from the time that it waits for canary.

A driver puts each of its pauses and queues into `own_wait`, and each login into `login_wait`.
"""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import Self

import trio

_OPEN: ContextVar[tuple[Stopwatch, ...]] = ContextVar("stopwatches", default=())


class WaitedTooLong(Exception):
    """Raised when canary's own waits have used up the time of a call."""


class Stopwatch:
    """Times a `with` block without its `own_wait`s, and with `excludes_login` also without `login_wait`."""

    __slots__ = ("_outer", "_stopped_at", "_waits", "began_at", "excludes_login", "is_open")

    def __init__(self, excludes_login: bool = False) -> None:
        self.began_at = self._stopped_at = trio.current_time()
        """The monotonic time at which the block would have begun without these waits."""
        self.excludes_login = excludes_login
        self.is_open = True
        self._waits = 0
        self._outer = _OPEN.get()

    def __enter__(self) -> Self:
        _OPEN.set((*(outer for outer in self._outer if outer.is_open), self))
        return self

    def __exit__(self, *_: object) -> None:
        self.is_open = False  # for tasks that were started in the block and outlast it
        _OPEN.set(self._outer)

    def stop(self) -> None:
        if not self._waits:
            self._stopped_at = trio.current_time()
        self._waits += 1

    def resume(self) -> None:
        self._waits -= 1
        if not self._waits:
            self.began_at += trio.current_time() - self._stopped_at


class _ChatTimeout(Stopwatch):
    """Cancels `scope` when the chat has had `limit_s`, or when the waits together have taken as long."""

    __slots__ = ("_created_at", "_is_extended", "_limit_s", "has_waited_too_long", "scope")

    def __init__(self, limit_s: float, excludes_login: bool) -> None:
        super().__init__(excludes_login)
        self._created_at, self._limit_s = self.began_at, limit_s
        self.scope = trio.CancelScope(deadline=self.began_at + limit_s)
        self.has_waited_too_long = self._is_extended = False

    def stop(self) -> None:
        super().stop()
        if self._waits == 1 and not self.scope.cancel_called:
            self._is_extended = True
            waited_s = self.began_at - self._created_at
            self.scope.deadline = self._stopped_at + self._limit_s - waited_s

    def resume(self) -> None:
        super().resume()
        if not self._waits and self._is_extended:
            self._is_extended = False
            self.has_waited_too_long = self.scope.cancel_called
            self.scope.deadline = self.began_at + self._limit_s


@contextmanager
def chat_timeout(limit_s: float, excludes_login: bool = False) -> Iterator[None]:
    """`trio.fail_after` by a `Stopwatch`. Raises WaitedTooLong if the waits reach `limit_s`."""
    with _ChatTimeout(limit_s, excludes_login) as timeout, timeout.scope:
        yield
    if timeout.scope.cancelled_caught:
        raise WaitedTooLong if timeout.has_waited_too_long else trio.TooSlowError


def own_wait() -> AbstractContextManager[None]:
    """Return a block that waits for canary: a queue, a pause, the resolver or a `token_command`."""
    return _stopped([watch for watch in _OPEN.get() if watch.is_open])


@asynccontextmanager
async def own_turn(lock: trio.Lock) -> AsyncIterator[None]:
    """Hold a lock during the block. The wait for it is an `own_wait`."""
    with own_wait():
        await lock.acquire()
    try:
        yield
    finally:
        lock.release()


def login_wait() -> AbstractContextManager[None]:
    """Return a block in which the task logs in, or waits for the login of another task."""
    return _stopped([watch for watch in _OPEN.get() if watch.is_open and watch.excludes_login])


@contextmanager
def _stopped(watches: Sequence[Stopwatch]) -> Iterator[None]:
    for watch in watches:
        watch.stop()
    try:
        yield
    finally:
        for watch in watches:
            watch.resume()
