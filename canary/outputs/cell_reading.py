"""What one cell of a matrix of nodes or regions shows: how much arrives, and how fast.

The terminal, the live page and reports word a cell alike. A mark or a word repeats what its colour means.
"""

from typing import NamedTuple

from canary.events import RowState
from canary.outputs.briefing.wordings import latency_text
from canary.outputs.text import percent

_GRAVITY = (RowState.UNTESTED, RowState.OK, RowState.SLOW, RowState.FAILING)
"""For readings of the same path: any result is worth more than none."""
BEST_FIRST = (RowState.OK, RowState.UNTESTED, RowState.SLOW, RowState.FAILING)
"""For readings of different paths: one without a result needs more attention than one that works."""


class CellReading(NamedTuple):
    """The deliveries on one path. Without arguments, a path that has no current result."""

    reach: float | None = None
    """The share that has arrived by the deadline, 0 to 1."""
    latency_s: float | None = None
    """Their median. In a slow cell, the median of the slow ones, as in an alert."""
    usual_s: float | None = None
    """In a slow cell, the median before it became slow. None if that was not measured."""
    is_slow: bool = False
    late_s: float | None = None
    """The median of those that have arrived after the deadline. None if none has."""
    damage: str = ""
    """Such as `duplicated`, if all heartbeats of a spot check have arrived, but not as they were sent.

    Or such as `down`, if the fault of a node has kept the path from being tested.
    """

    @property
    def state(self) -> RowState:
        if self.reach is None:
            return RowState.UNTESTED
        if self.reach < 1 or self.damage:
            return RowState.FAILING
        return RowState.SLOW if self.is_slow else RowState.OK

    @property
    def gravity(self) -> tuple[int, float, float]:
        """A key that is higher for a worse reading."""
        return _GRAVITY.index(self.state), -(self.reach or 0.0), self.latency_s or 0.0

    @property
    def receipt(self) -> str:
        """`100%`, `✕ 60%`, or `?`."""
        if self.reach is None:
            return "?"
        if self.damage:
            return f"\N{MULTIPLICATION X} {self.damage}"
        return percent(self.reach) if self.reach == 1 else f"\N{MULTIPLICATION X} {percent(self.reach)}"

    @property
    def latency(self) -> str:
        """`20 ms`, `slow 3.0 s` or `late 8.0 s`. Empty if none was measured."""
        if self.late_s is not None:
            return f"late {latency_text(self.late_s)}"
        figure = "" if self.latency_s is None else latency_text(self.latency_s)
        return f"slow {figure}".rstrip() if self.is_slow else figure

    @property
    def usual(self) -> str:
        """`usually 20 ms` for a slow cell, if that is known. Else empty."""
        return f"usually {latency_text(self.usual_s)}" if self.is_slow and self.usual_s else ""

    @property
    def text(self) -> str:
        """The one figure for a narrow cell: the latency if all has arrived, and else the receipt."""
        if self.late_s is not None:
            return f"\N{MULTIPLICATION X} {self.latency}"
        return self.latency if self.state in (RowState.OK, RowState.SLOW) and self.latency else self.receipt
