"""Folds log lines that repeat, so that an outage does not scroll its own incident out of view."""

import re
from dataclasses import dataclass, field
from math import inf

FOLDED_S = 60.0
"""A line that repeats is counted for this long, and then reported once."""

QUIET_S = 15.0
"""A line that has not occurred for this long is new again. A canary tries to connect more often than that."""

LINES_MAX = 1000
"""Different lines that are followed. Further ones are not folded."""

Line = tuple[str, str, str]
"""A log line without its count: its mark, what it counts, and its text."""

_DURATION = re.compile(r"\b\d[\d.]* ?m?s\b")
"""Lines that differ only in a duration, such as the seconds to wait, are equal."""


@dataclass(slots=True)
class Fold:
    """The repetitions of a line that are not reported yet."""

    line: Line
    written_at: float
    last_at: float
    count: int = 0

    @property
    def due_at(self) -> float:
        return min(self.written_at + FOLDED_S, self.last_at + QUIET_S)


@dataclass(slots=True)
class Folding:
    """Pass each line to `is_new`, and call `take` from the time `due_at` on."""

    due_at: float = inf
    _folds: dict[Line, Fold] = field(default_factory=dict)

    def is_new(self, line: Line, count: int, at: float) -> bool:
        """Return True if the line must be written now. Otherwise its `count` is added to the repetitions."""
        mark, noun, text = line
        key = mark, noun, _DURATION.sub("", text)
        if (fold := self._folds.get(key)) is not None:
            fold.line, fold.count, fold.last_at = line, fold.count + count, at
        elif len(self._folds) < LINES_MAX:
            self._folds[key] = Fold(line, at, at)
            self.due_at = min(self.due_at, at + QUIET_S)
        return fold is None

    def take(self, now: float) -> list[Fold]:
        """Return the repetitions that are due at `now`."""
        due = {key: fold for key, fold in self._folds.items() if fold.due_at <= now}
        for key, fold in due.items():
            if now < fold.last_at + QUIET_S:
                self._folds[key] = Fold(fold.line, now, fold.last_at)
            else:
                del self._folds[key]
        self.due_at = min((fold.due_at for fold in self._folds.values()), default=inf)
        return [fold for fold in due.values() if fold.count]

    def end(self, beginnings: tuple[str, ...]) -> list[Fold]:
        """Return the repetitions of the lines whose text has one of these beginnings. Such a line is then new again."""
        ended = [
            self._folds.pop(key)
            for key, fold in list(self._folds.items())
            if fold.line[2].startswith(beginnings)
        ]
        return [fold for fold in ended if fold.count]
