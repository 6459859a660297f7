"""Folds log lines that repeat, so that an outage does not scroll its own incident out of view."""

import re
from collections.abc import Collection
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

FOLDED_S = 60.0
"""A line that repeats is counted for this long, and then reported once."""

QUIET_S = 15.0
"""A line that has not occurred for this long is new again. A canary tries to connect more often than that."""

LINES_MAX = 1000
"""Different lines that are followed. Further ones are not folded."""


class CountedLine(NamedTuple):
    """A log line without its count, which stands before the noun: `3 heartbeats skipped: no session`."""

    mark: str
    noun: str
    text: str
    lost_node: str | None = None
    """The node, if the line reports that sessions on it have ended."""


_DURATION = re.compile(r"\b\d[\d.]* ?m?s\b")
"""Error texts that differ only in a duration, such as the seconds to wait, are equal."""


@dataclass(slots=True)
class Fold:
    """The repetitions of a line that are not reported yet."""

    line: CountedLine
    written_at: float
    last_at: float
    count: int = 0

    @property
    def due_at(self) -> float:
        return min(self.written_at + FOLDED_S, self.last_at + QUIET_S)


@dataclass(slots=True)
class Folding:
    """Counts the lines that repeat. Pass each line to `is_new`, and call `take` from the time `due_at` on."""

    due_at: float = inf
    _folds: dict[CountedLine, Fold] = field(default_factory=dict)

    def is_new(self, line: CountedLine, count: int, at: float) -> bool:
        """Return True if the line must be written now. Otherwise its `count` is added to the repetitions."""
        key = line._replace(text=_DURATION.sub("", line.text))
        if (fold := self._folds.get(key)) is not None:
            fold.line = line
            fold.count += count
            fold.last_at = at
            return False
        if len(self._folds) < LINES_MAX:
            self._folds[key] = Fold(line, written_at=at, last_at=at)
            self.due_at = min(self.due_at, at + QUIET_S)
        return True

    def take(self, now: float) -> list[Fold]:
        """Return the repetitions that are due at `now`."""
        due = {key: fold for key, fold in self._folds.items() if fold.due_at <= now}
        for key, fold in due.items():
            is_still_repeating = now < fold.last_at + QUIET_S
            if is_still_repeating:
                self._folds[key] = Fold(fold.line, written_at=now, last_at=fold.last_at)
            else:
                del self._folds[key]
        self.due_at = min((fold.due_at for fold in self._folds.values()), default=inf)
        return [fold for fold in due.values() if fold.count]

    def end_losses(self, nodes: Collection[str]) -> list[Fold]:
        """Return the repetitions of the lines about ended sessions on these nodes.

        Such a line is then new again.
        """
        ended = [self._folds.pop(key) for key in list(self._folds) if key.lost_node in nodes]
        return [fold for fold in ended if fold.count]
