"""Pauses a canary whose lookups keep failing, so that a failing store gets fewer reads than a healthy one."""

from typing import NamedTuple

import trio

from canary.events import CanaryName, Oracle

PAUSE_FIRST_S, PAUSE_MAX_S = 2.0, 60.0
"""The pause after the second failed read in a row, and the limit up to which it may double with each further
one.
"""


class _Pause(NamedTuple):
    lasts_s: float
    until_at: float


class ReadPauses:
    """The pauses of one shard. Each canary has one for each oracle, which lasts `longest_s` at most."""

    def __init__(self, longest_s: float) -> None:
        self._longest_s = longest_s
        self._pauses: dict[tuple[CanaryName, Oracle], _Pause] = {}
        """For each canary and oracle whose last read failed."""

    def is_failing(self, asker: CanaryName, oracle: Oracle) -> bool:
        """Return True if the last read has failed, even if its pause is over."""
        return (asker, oracle) in self._pauses

    def may_read(self, asker: CanaryName, oracle: Oracle) -> bool:
        pause = self._pauses.get((asker, oracle))
        return pause is None or trio.current_time() >= pause.until_at

    def note_success(self, asker: CanaryName, oracle: Oracle) -> None:
        self._pauses.pop((asker, oracle), None)

    def note_failure(self, asker: CanaryName, oracle: Oracle, at: float) -> None:
        """Begin a pause: 0 after the first failure in a row, then 2 s, 4 s, up to the limit."""
        last = self._pauses.get((asker, oracle))
        pause_s = 0.0 if last is None else min(max(2 * last.lasts_s, PAUSE_FIRST_S), self._longest_s)
        self._pauses[asker, oracle] = _Pause(pause_s, at + pause_s)
