"""Keeps the open sessions of each probing user, and their signals until the fleet reads them."""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from canary.drivers.probes import Signal
from canary.events import Canary, CanaryName

KEPT_MAX = 1000
"""The number of signals kept for a session that is not read. Older ones are dropped."""


class Signals:
    """The signals of one session.

    The driver calls `add` for each, and implements `pass_signals` with `passed_to`.
    """

    def __init__(self) -> None:
        self._kept: deque[Signal] = deque(maxlen=KEPT_MAX)
        self._take: Callable[[Signal], None] = self._kept.append

    def add(self, signal: Signal) -> None:
        self._take(signal)

    @contextmanager
    def passed_to(self, take: Callable[[Signal], None]) -> Iterator[None]:
        """Call `take` with each signal that was kept, and with each new one during a `with` block."""
        while self._kept:
            take(self._kept.popleft())
        self._take = take
        try:
            yield
        finally:
            self._take = self._kept.append


class _Session(Protocol):
    @property
    def is_open(self) -> bool: ...


class OpenSessions[S: _Session]:
    """The sessions that `attach_probe` has opened, for the actions that need one."""

    def __init__(self) -> None:
        self._sessions: defaultdict[CanaryName, list[S]] = defaultdict(list)

    @contextmanager
    def holding(self, user: Canary, session: S) -> Iterator[None]:
        """List the session during a `with` block."""
        self._sessions[user.name].append(session)
        try:
            yield
        finally:
            self._sessions[user.name].remove(session)

    def of(self, user: Canary) -> S | None:
        """Return the user's newest session that has not ended."""
        newest_first = reversed(self._sessions[user.name])
        return next((session for session in newest_first if session.is_open), None)
