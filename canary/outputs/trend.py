"""Counts two numbers over time, such as arrived and expected messages, and draws their ratio as bars."""

from array import array
from collections.abc import Sequence
from dataclasses import dataclass, field
from math import ceil
from statistics import median

BARS = "▁▂▃▄▅▆▇█"


@dataclass(slots=True)
class RatioWindow:
    """The sums of two numbers in the last `length_s` seconds, in steps of `step_s` seconds, and their ratio.

    Examples: the messages that arrived and those that were expected, or the sum of all latencies and their
    number.
    """

    length_s: float
    step_s: float
    _first: int = 0
    """The number of the oldest step that is kept. Step n begins at the time `n * step_s`."""
    _sums: array[float] = field(default_factory=lambda: array("d"))
    """The two sums of this step and of each later one.

    An agent has five windows for each shard, so they must be small.
    """

    def __len__(self) -> int:
        """Return the number of steps that are kept."""
        return len(self._sums) // 2

    def put(self, at: float, part: float, whole: float) -> None:
        """Add two numbers to the two sums, for example 9 arrived messages (`part`) of 10 (`whole`).

        Each time step of `step_s` seconds has its own sums. The numbers are added to the step that contains
        the time `at`, unless it is more than `length_s` seconds older than the newest step.
        """
        step = int(at // self.step_s)
        if not 0 <= step - self._first < len(self._sums) // 2 and not self._add_step(step):
            return
        place = 2 * (step - self._first)
        self._sums[place] += part
        self._sums[place + 1] += whole

    def ratio(self, now: float) -> float | None:
        """Return the sum of all `part` values, divided by the sum of all `whole` values of `put`.

        Values that are older than `length_s` seconds at the time `now` are left out. The result is None if
        the second sum is zero.
        """
        sums = self._sums[2 * max(self._oldest(now) - self._first, 0) :] if self._sums else self._sums
        whole = sum(sums[1::2])
        return sum(sums[0::2]) / whole if whole else None

    def ratios(self, now: float, count: int) -> list[float | None]:
        """Return the ratio of `part` to `whole` of `put`, for each of the last `count` time steps.

        A step has `step_s` seconds. The step that contains the time `now` comes last. The ratio is None for a
        step without data.
        """
        if not self._sums:
            return [None] * count
        parts, wholes, last = self._sums[0::2], self._sums[1::2], int(now // self.step_s) - self._first
        return [
            parts[step] / wholes[step] if 0 <= step < len(wholes) and wholes[step] > 0 else None
            for step in range(last + 1 - count, last + 1)
        ]

    def _oldest(self, now: float) -> int:
        return ceil((now - self.length_s) / self.step_s)

    def _add_step(self, step: int) -> bool:
        # Adds the steps up to this one, and forgets those that are too old then. Returns False if this one is
        # too old.
        if self._sums and step < self._first:
            if step < self._oldest((self._first + len(self) - 1) * self.step_s):
                return False
            self._sums[:0], self._first = array("d", [0.0, 0.0]) * (self._first - step), step
            return True
        forgotten = max(self._oldest(step * self.step_s) - self._first, 0)
        del self._sums[: 2 * forgotten]
        self._first = self._first + forgotten if self._sums else step
        self._sums.extend([0.0, 0.0] * (step + 1 - self._first - len(self)))
        return True


def share_bars(shares: Sequence[float | None]) -> str:
    """Draw shares between 0 and 1 as one bar each.

    Only a share of exactly 1 has the full height. None becomes a space.
    """
    return "".join(
        " " if share is None else BARS[min(int(share * (len(BARS) - 1)), len(BARS) - 1)] for share in shares
    )


def level_bars(values: Sequence[float | None]) -> str:
    """Draw positive numbers as a row of characters such as `▃▄▅█`, one for each number.

    A number that equals their median has half of the full height. Twice the median or more has the full
    height. None becomes a space.
    """
    known = [value for value in values if value is not None]
    full = 2 * median(known) if known else 0.0
    return "".join(
        " "
        if value is None
        else BARS[max(0, min(round(len(BARS) * value / full), len(BARS)) - 1)]
        if full
        else BARS[0]
        for value in values
    )
