"""Returns the sums of a period, from one journal or from several as one. Pruning does not change the result.

The last hour of a journal and its incidents are counted exactly. Elsewhere a period is widened to whole
minutes and, where these have expired, to whole hours. `counted_period` returns these limits.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, groupby, pairwise, product
from math import inf
from operator import attrgetter
from typing import NamedTuple

from canary.events import Availability, Incident
from canary.journal.group import JournalGroup, JournalRecords
from canary.journal.reader import Follower
from canary.journal.sums import EXACT, HOUR, MINUTE, SILENCE_S, Stretch, Sum, joined, slot_of
from canary.journal.sums.counting import sums_of_rows
from canary.journal.sums.silence import judge_silences
from canary.journal.sums.stored import (
    exact_times,
    last_due_of,
    progress_of,
    row_width_s,
    slot_begin,
    slot_end,
    unpack_sums,
    whole_slots,
)
from canary.journal.sums.sum import length_s


def sums_between(
    journal: JournalRecords,
    begin_wall: float,
    end_wall: float,
    width_s: int = HOUR,
    stored_only: bool = False,
) -> Iterator[Sum]:
    """Yield the sums of the deliveries that were due between two Unix times, oldest first.

    A time and key can have several.

    Args:
        journal: one journal or several. Where several have watched a shard from one region, only one of them
            counts.
        begin_wall: the begin of the period.
        end_wall: its end, which does not belong to it.
        width_s: HOUR, MINUTE or EXACT. Sums at the edges are narrower, and wider ones stand in for those that
            are not kept.
        stored_only: leave out what must be counted from rows: the last two minutes, and a journal of an older
            format.
    """
    if begin_wall >= end_wall:
        return iter(())
    return _merged(_sources(journal, begin_wall, stored_only), begin_wall, end_wall, width_s)


def counted_period(journal: JournalRecords, begin_wall: float, end_wall: float) -> tuple[float, float, int]:
    """Return the begin and the end of what `sums_between` counts for a period.

    Also return the narrowest width that all its sums can have.
    """
    first_wall, last_wall, width_s = begin_wall, end_wall, EXACT
    for source in _sources(journal, begin_wall, stored_only=False):
        for part in source.parts(begin_wall, end_wall, EXACT):
            first_wall = min(first_wall, part.begin_wall)
            last_wall = max(last_wall, part.end_wall)
            width_s = max(width_s, part.width_s)
    return first_wall, last_wall, width_s


def incomplete_before(journal: JournalRecords) -> float | None:
    """Return the Unix time before which an older version had pruned unsummed heartbeats, or None.

    It deleted delivered heartbeats first, so the figures of that time are worse than the truth.
    """
    return _latest(progress_of(follower).incomplete for follower in followers(journal))


def last_due_wall(journal: JournalRecords) -> float | None:
    """Return the Unix time at which the last heartbeat was due, whether sent, skipped or pruned."""
    return _latest(last_due_of(follower) for follower in followers(journal))


def _latest(walls: Iterable[float | None]) -> float | None:
    return max((wall for wall in walls if wall is not None), default=None)


def followers(journal: JournalRecords) -> Sequence[Follower]:
    """Return the journals of a group, or the single journal."""
    return journal.journals if isinstance(journal, JournalGroup) else [journal]


# --- one journal --------------------------------------------------------------------------------------------


class _PeriodPart(NamedTuple):
    """A part of a period that is counted with sums of one width."""

    begin_wall: float
    end_wall: float
    width_s: int


class _Source:
    """The sums of one journal.

    `incidents` are those of all journals that are read, since each needs exact sums from all of them.
    """

    def __init__(self, journal: Follower, incidents: Iterable[Incident], stored_only: bool) -> None:
        self._journal, self._stored_only = journal, stored_only
        self._exact_times = exact_times(incidents, last_due_of(journal))

    def parts(self, begin_wall: float, end_wall: float, width_s: int) -> Iterator[_PeriodPart]:
        """Divide a period into parts, in order.

        They are sums of `width_s` in the middle, and narrower ones towards both edges.
        A part for which these are not kept is widened, so it may reach beyond the period and overlap the next
        part.
        """
        for begin, end in pairwise(_cuts(begin_wall, end_wall, width_s)):
            if width_s == HOUR and whole_slots(begin, end, HOUR) == (begin, end):
                yield _PeriodPart(begin, end, HOUR)
            elif width_s != EXACT and whole_slots(begin, end, MINUTE) == (begin, end):
                yield from self._minute_parts(begin, end)
            else:
                yield from self._exact_parts(begin, end)

    def _exact_parts(self, begin_wall: float, end_wall: float) -> Iterator[_PeriodPart]:
        """Yield exact parts where these can be counted, and minutes in between."""
        done_wall = begin_wall
        for first_wall, last_wall in self._exact_times:
            first_wall, last_wall = max(first_wall, done_wall), min(last_wall, end_wall)
            if first_wall < last_wall and self._has_exact(first_wall, last_wall):
                yield from self._minute_parts(done_wall, first_wall)
                yield _PeriodPart(first_wall, last_wall, EXACT)
                done_wall = last_wall
        yield from self._minute_parts(done_wall, end_wall)

    def _has_exact(self, begin_wall: float, end_wall: float) -> bool:
        journal = self._journal
        progress = progress_of(journal)
        if _overlap(progress.inexact, [(begin_wall, end_wall)]):
            return False
        # A journal has stored no exact sums for an incident that only another agent has seen.
        pruned = whole_slots(begin_wall, min(end_wall, progress.pruned_wall), MINUTE)
        return set(journal.sum_walls(MINUTE, *pruned)) <= set(journal.sum_walls(EXACT, *pruned))

    def _minute_parts(self, begin_wall: float, end_wall: float) -> Iterator[_PeriodPart]:
        """Yield whole minutes, and a whole hour where its minutes have expired."""
        if begin_wall >= end_wall:
            return
        hours = whole_slots(begin_wall, end_wall, HOUR)
        hours_with_minutes = {slot_of(wall, HOUR) for wall in self._journal.sum_walls(MINUTE, *hours)}
        done_wall, end_wall = whole_slots(begin_wall, end_wall, MINUTE)
        for hour_wall in self._journal.sum_walls(HOUR, *hours):
            if hour_wall in hours_with_minutes:
                continue
            if done_wall < hour_wall:
                yield _PeriodPart(done_wall, hour_wall, MINUTE)
            done_wall = hour_wall + HOUR
            yield _PeriodPart(hour_wall, done_wall, HOUR)
        if done_wall < end_wall:
            yield _PeriodPart(done_wall, end_wall, MINUTE)

    def sums(self, begin_wall: float, end_wall: float, width_s: int) -> Iterator[Sum]:
        done_wall = -inf
        for part in self.parts(begin_wall, end_wall, width_s):
            if part.end_wall > done_wall:  # two parts can be widened to the same hour
                yield from self._sums_of(part)
                done_wall = part.end_wall

    def _sums_of(self, part: _PeriodPart) -> Iterator[Sum]:
        """Yield the stored sums of a part, and then those of the rows that they do not contain."""
        journal = self._journal
        begin_wall, end_wall, width_s = part
        while True:  # until the agent has not stored sums in between
            progress = progress_of(journal)
            bodies = journal.sum_rows(width_s, *whole_slots(begin_wall, end_wall, row_width_s(width_s)))
            if progress == progress_of(journal):
                break
        for body in bodies:
            for stored_sum in journal.decoded(unpack_sums, body):
                if begin_wall <= stored_sum.begin_wall < end_wall:
                    yield stored_sum
        if self._stored_only:
            return
        unsummed_wall = max(begin_wall, progress.summed_wall)
        if width_s != EXACT:
            if unsummed_wall < end_wall:
                yield from sums_of_rows(journal, unsummed_wall, end_wall, MINUTE)
            return
        # Exact sums are stored only up to `pruned_wall`. That is later than `summed_wall` only after the
        # clock was set back.
        unpruned_wall = min(max(begin_wall, progress.pruned_wall), end_wall)
        if unsummed_wall < unpruned_wall:
            yield from sums_of_rows(journal, unsummed_wall, unpruned_wall, EXACT)
        if unpruned_wall < end_wall:
            yield from sums_of_rows(journal, unpruned_wall, end_wall, EXACT, also_summed=True)


def _cuts(begin_wall: float, end_wall: float, width_s: int) -> list[float]:
    """Return, in order, the borders of a period, and those of the whole minutes and hours in it.

    Only widths up to `width_s` count.
    """
    cuts = {begin_wall, end_wall}
    for slot_s in (MINUTE, HOUR):
        if slot_s <= width_s:
            inner_borders = slot_end(begin_wall, slot_s), slot_begin(end_wall, slot_s)
            cuts.update(wall for wall in inner_borders if begin_wall < wall < end_wall)
    return sorted(cuts)


def _sources(journal: JournalRecords, begin_wall: float, stored_only: bool) -> list[_Source]:
    incidents = journal.incidents(since_wall=begin_wall - HOUR)
    return [_Source(follower, incidents, stored_only) for follower in followers(journal)]


# --- several journals ---------------------------------------------------------------------------------------


class _SourcedSum(NamedTuple):
    source: int
    """The number of its journal."""
    sum: Sum


def _merged(sources: Sequence[_Source], begin_wall: float, end_wall: float, width_s: int) -> Iterator[Sum]:
    """Yield the sums of all journals, slot by slot, without counting a time twice."""
    if len(sources) == 1:
        yield from sources[0].sums(begin_wall, end_wall, width_s)
        return
    streams = [
        _with_source(number, source.sums(begin_wall, end_wall, width_s))
        for number, source in enumerate(sources)
    ]
    in_order = merge(*streams, key=lambda sourced: sourced.sum.begin_wall)
    slot_s = row_width_s(width_s)
    for slot_wall, in_slot in groupby(in_order, key=lambda sourced: slot_of(sourced.sum.begin_wall, slot_s)):
        chosen, is_whole = _choose(in_slot)
        if width_s == HOUR and not is_whole:
            # The journals have watched different parts of this hour, which overlap. Its minutes separate
            # them.
            yield from _merged(sources, max(slot_wall, begin_wall), min(slot_wall + HOUR, end_wall), MINUTE)
        else:
            judge_silences(chosen)
            yield from sorted(chosen, key=attrgetter("begin_wall"))


def _with_source(number: int, sums: Iterable[Sum]) -> Iterator[_SourcedSum]:
    for source_sum in sums:
        yield _SourcedSum(number, source_sum)


def _choose(in_slot: Iterable[_SourcedSum]) -> tuple[list[Sum], bool]:
    """Apply `without_doubles` to each shard, function and receiver region of one slot."""
    by_subject = defaultdict[tuple[str, str, str], dict[int, list[Sum]]](dict)
    for source, source_sum in in_slot:
        key = source_sum.key
        by_source = by_subject[key.shard, key.function, key.receiver_region]
        by_source.setdefault(source, []).append(source_sum)
    return choose_for_each(by_subject.values())


def choose_for_each(subjects: Iterable[dict[int, list[Sum]]]) -> tuple[list[Sum], bool]:
    """Apply `without_doubles` to the sums of each subject, given by journal.

    The flag is True if it is for all subjects.
    """
    chosen: list[Sum] = []
    are_all_whole = True
    for by_source in subjects:
        sums, is_whole = without_doubles(list(by_source.values()))
        chosen += sums
        are_all_whole = are_all_whole and is_whole
    return chosen, are_all_whole


class _Candidate(NamedTuple):
    """The sums of one journal about one slot and subject."""

    sums: list[Sum]
    watched: list[Stretch]


def without_doubles(views: list[list[Sum]]) -> tuple[list[Sum], bool]:
    """Choose among the sums that several journals have about one time, shard and receiver region.

    `views` has a list for each journal. The journal that has watched longest counts, and of equal ones that
    with the most failures. Others count only if they watched at another time. Also returns whether the chosen
    ones cover all that any journal has watched.
    """
    if len(views) == 1:
        return views[0], True
    candidates = [_Candidate(sums, _watched_in(sums)) for sums in views]
    # Agents that ran all the time differ by a few seconds, because their heartbeats are due at different
    # moments.
    long_enough_s = max(length_s(candidate.watched) for candidate in candidates) - SILENCE_S / 3

    def rank(candidate: _Candidate) -> tuple[float, float, float]:
        deliveries = sum((part.deliveries for part in candidate.sums), Availability())
        return min(length_s(candidate.watched), long_enough_s), deliveries.failed, deliveries.due

    best, *others = sorted(candidates, key=rank, reverse=True)
    chosen, covered = list(best.sums), list(best.watched)
    for candidate in others:
        if candidate.watched and not _overlap(candidate.watched, covered):
            chosen += candidate.sums
            covered += candidate.watched
    watched_by_any = joined(chain.from_iterable(candidate.watched for candidate in candidates))
    return chosen, length_s(watched_by_any) <= length_s(joined(covered)) + SILENCE_S


def _watched_in(sums: Iterable[Sum]) -> list[Stretch]:
    return joined(chain.from_iterable(part.watched for part in sums))


def _overlap(stretches: Iterable[Stretch], others: Iterable[Stretch]) -> bool:
    for (first, last), (other_first, other_last) in product(stretches, others):
        if first <= other_last and other_first <= last:
            return True
    return False
