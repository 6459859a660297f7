"""Remembers the jumps of a journal's wall clock, so that a wrong clock neither deletes nor hides records.

A run dates its records by the wall clock at its start. A journal cannot know whether a date two years after
its last record comes from a wrong clock or from two years without a run. So it makes no such decision. It
divides its records into *spans*, within which the dates follow each other, and takes the age of a record from
the lengths of the spans, without the jumps between them:

    right clock      clock two years ahead      right clock
    |---20 days---|  |---3 days---|             |--1 day--|      the first record is 24 days old

Records with a wrong date thus grow old like all others, and a journal that was unused is pruned as it is used
again. This module opens no file and reads no clock.
"""

from collections.abc import Iterable, Iterator, Mapping
from math import inf

from msgspec import Struct, field

CLOCK_NOTE = "clock.history"

PAUSE_MAX_S = 25 * 3600.0
"""A longer time without records is a jump. An agent that runs once a day makes none."""

SET_BACK_S = 60.0
"""A run that begins more than this before the last record is a jump."""

JUMP_SHARE_MAX = 1 / 30
"""A jump that counts for the age is worth at most this share of the time for which a record is kept, and at
most PAUSE_MAX_S.
"""

MARGIN_S = 3600.0
"""The records of a span may have dates this far outside it.

For example, a heartbeat is due before its result is written.
"""

SPANS_MAX = 1_000

Stretch = tuple[float, float]
"""The first and the last Unix time of a stretch of time."""


class ClockSpan(Struct):
    """A time in which a journal was written without a jump of the clock."""

    begin_wall: float
    end_wall: float
    after: dict[str, int] = field(default_factory=dict)
    """For each table, the last position before the rows of this span."""


class AgeLimit(Struct, frozen=True):
    """Describes the rows of a table that are too old.

    These are all up to the position `after`, and some up to the position `last`.
    """

    after: int
    last: float
    before_wall: float
    """A row between the two positions is too old if it has an earlier date."""
    latest_wall: float
    """A row between the two positions that has a later date was dated by another clock, such as that of
    another agent.
    """


class ClockHistory(Struct):
    """The spans of a journal, in the order in which they were written. There is at least one.

    The first span has no known begin, since a version without this history may have written the journal.
    """

    spans: list[ClockSpan]

    def __post_init__(self) -> None:
        if not self.spans:
            raise ValueError("a clock history needs a span")

    @property
    def now_wall(self) -> float:
        """The date of the last record."""
        return self.spans[-1].end_wall

    def extend(self, wall: float) -> None:
        """Note that the present span has lasted at least until this Unix time."""
        self.spans[-1].end_wall = max(self.now_wall, wall)

    def begin_run(self, wall: float, positions: Mapping[str, int]) -> float:
        """Note that a run begins at this Unix time, after these positions.

        Return the seconds of the jump, or 0 if there is none.
        """
        jump_s = wall - self.now_wall
        if -SET_BACK_S <= jump_s <= PAUSE_MAX_S:
            self.extend(wall)
            return 0.0
        self.spans.append(ClockSpan(wall, wall, dict(positions)))
        if len(self.spans) > SPANS_MAX:
            # The rows of the removed span get the age of the span before it.
            self.spans.remove(min(self.spans[1:-1], key=lambda span: span.end_wall - span.begin_wall))
        return jump_s

    def correction_s(self, wall: float) -> float:
        """Return the seconds to add to a date from a wrong clock that has just been corrected, and else 0.

        That is known only if the clock has returned: the present span continues the last but one, and the
        span between them does not lie between them in time. The result moves the end of that span to the
        begin of the present one.
        """
        if len(self.spans) < 3:
            return 0.0
        earlier, wrong, present = self.spans[-3:]
        if not wrong.begin_wall - MARGIN_S <= wall <= wrong.end_wall + MARGIN_S:
            return 0.0
        was_ahead = wrong.begin_wall > present.end_wall + PAUSE_MAX_S
        was_behind = wrong.end_wall < earlier.end_wall - PAUSE_MAX_S
        has_returned = earlier.end_wall <= present.begin_wall and (was_ahead or was_behind)
        return present.begin_wall - wrong.end_wall if has_returned else 0.0

    def position_ranges(self, table: str, begin_wall: float, end_wall: float) -> list[tuple[int, float]]:
        """Return the ranges of positions in which `table` may have rows dated between two Unix times.

        They are in order. Each has the position after which it begins, and its last one.
        """
        ranges = []
        for index in range(len(self.spans)):
            first_wall, last_wall = self._dates(index)
            is_growing = index == len(self.spans) - 1
            if first_wall <= end_wall and (begin_wall <= last_wall or is_growing):
                ranges.append(self._positions(table, index))
        return ranges

    def span_of(self, table: str, position: int) -> int:
        """Return the index of the span in which a row was written."""
        return sum(span.after.get(table, 0) < position for span in self.spans[1:])

    def age_limit(self, table: str, keep_s: float) -> AgeLimit:
        """Return which rows of a table are older than `keep_s`."""
        index, before_wall = self._reach_back(keep_s)
        after, last = self._positions(table, index)
        return AgeLimit(after, last, before_wall, max(before_wall, self.spans[index].end_wall) + PAUSE_MAX_S)

    def kept_times(self, keep_s: float) -> list[Stretch]:
        """Return the dates of the records that are not older than `keep_s`.

        The stretches have no order and may overlap. This is for records without a position, such as sums. A
        date counts as kept if any span that is young enough has it.
        """
        oldest_index, since_wall = self._reach_back(keep_s)
        kept = [(since_wall, self._dates(oldest_index)[1])]
        kept += [self._dates(index) for index in range(oldest_index + 1, len(self.spans))]
        # The age of a date that no span has is unknown. It is kept unless a later date has become too old.
        expired_walls = [span.end_wall + PAUSE_MAX_S for span in self.spans[:oldest_index]]
        kept.append((max([since_wall, *expired_walls]), inf))
        return kept

    def _reach_back(self, age_s: float) -> tuple[int, float]:
        """Return the index of the span, and the date in it, at which a record has this age."""
        remaining_s = age_s
        for index in range(len(self.spans) - 1, 0, -1):
            end_wall = self._counted_end(index)
            length_s = max(0.0, end_wall - self.spans[index].begin_wall)
            if remaining_s <= length_s:
                return index, end_wall - remaining_s
            remaining_s -= length_s
            if self._is_pause(index):
                remaining_s = max(0.0, remaining_s - min(PAUSE_MAX_S, age_s * JUMP_SHARE_MAX))
        return 0, self._counted_end(0) - remaining_s

    def _counted_end(self, index: int) -> float:
        """Return the date up to which a span counts for the age.

        A clock that is some hours ahead looks like a pause and lengthens the span. Its correction takes these
        hours back.
        """
        end_wall = self.spans[index].end_wall
        if index + 1 < len(self.spans):
            next_wall = self.spans[index + 1].begin_wall
            if end_wall - PAUSE_MAX_S <= next_wall < end_wall:
                return next_wall
        return end_wall

    def _is_pause(self, index: int) -> bool:
        """Return True if the jump before a span counts for the age.

        It does if it and the next jump both go forward, as with an agent that runs once a week. Its records
        would otherwise stay for ever. The jumps to a wrong clock and back go in opposite directions, however
        often they are repeated.
        """
        if index + 1 == len(self.spans):
            return False
        before, span, after = self.spans[index - 1 : index + 2]
        return before.end_wall < span.begin_wall and span.end_wall < after.begin_wall

    def _dates(self, index: int) -> Stretch:
        span = self.spans[index]
        first_wall = span.begin_wall - MARGIN_S if index else -inf
        return first_wall, span.end_wall + MARGIN_S

    def _positions(self, table: str, index: int) -> tuple[int, float]:
        after = self.spans[index].after.get(table, 0)
        if index + 1 == len(self.spans):
            return after, inf
        return after, self.spans[index + 1].after.get(table, 0)


def times_outside(stretches: Iterable[Stretch]) -> Iterator[Stretch]:
    """Yield, in order, the times that none of the stretches contains.

    Each includes its begin and not its end.
    """
    covered_wall = -inf
    for first_wall, last_wall in sorted(stretches):
        if covered_wall < first_wall:
            yield covered_wall, first_wall
        covered_wall = max(covered_wall, last_wall)
    if covered_wall < inf:
        yield covered_wall, inf
