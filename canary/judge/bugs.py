"""Confines a bug to one part of the judge, so that the other parts still page."""

from collections.abc import Callable
from math import inf
from typing import NoReturn

OnBug = Callable[[str, Exception], None]
"""Gets the name of a part and the exception that the part has raised. If it returns, the judge continues."""

RETRY_AFTER_S = 30.0
"""A part starts again this long after a bug. Without the pause, each fact would raise a lasting bug."""


def raise_bug(part: str, error: Exception) -> NoReturn:
    """Pass the exception to the caller of the judge. This is the default `OnBug`."""
    raise error


class Guard[Part]:
    """Holds the part that `make` returns.

    After an exception the part may be half changed, so it is discarded, and later made again. Use the
    part through `call`, and call `advance` regularly.
    """

    def __init__(self, name: str, make: Callable[[], Part], on_bug: OnBug) -> None:
        self._name, self._make, self._on_bug = name, make, on_bug
        self._sessions: dict[str, Callable[[Part], None]] = {}
        """For each user, the call that passes the latest state of its session to a part."""
        self.part: Part | None = None
        """None from a bug until `retry_at`."""
        self.retry_at = -inf
        self._is_new_bug = False
        """True from a bug until the next `advance`, which has the time from which the pause counts."""
        self.advance(-inf)  # makes the first part

    def advance(self, now: float) -> None:
        """Begin the pause after a bug, or make a new part at its end."""
        if self._is_new_bug:
            self.retry_at = now + RETRY_AFTER_S
            self._is_new_bug = False
        if self.part is not None or now < self.retry_at:
            return
        try:
            self.part = self._make()
        except Exception as error:  # noqa: BLE001 - passed to on_bug
            self._discard(error)
        for observe in self._sessions.values():
            self.call(observe)

    def call[*Arguments, Result](
        self, method: Callable[[Part, *Arguments], Result], *arguments: *Arguments
    ) -> Result | None:
        """Return the result of one of the part's methods, or None after a bug."""
        if self.part is None:
            return None
        try:
            return method(self.part, *arguments)
        except Exception as error:  # noqa: BLE001 - passed to on_bug
            self._discard(error)
            return None

    def note_session(self, user: str, observe: Callable[[Part], None]) -> None:
        """Call `observe` now and on each new part: the fleet reports the state of a session only once."""
        self._sessions[user] = observe
        self.call(observe)

    def _discard(self, error: Exception) -> None:
        self._on_bug(self._name, error)
        self.part = None
        self._is_new_bug = True
