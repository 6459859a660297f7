"""The sums of probes: how they are counted, stored and read.

They have a table of their own, so no figure of heartbeats contains them. The result of a probe never changes.
So a note has the position of the last row that is in the stored sums, and readers count the later rows
themselves. A period is widened to whole minutes and, where these have expired, to whole hours or days.
Pruning changes no figure.

In these sums a delivery is one `Observation`, and a heartbeat is one probe. They have no `minutes` and no
`verdicts`.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf

from canary.events import Availability, Excuse, Observation
from canary.journal.clock.history import ClockHistory
from canary.journal.group import JournalRecords
from canary.journal.reader import Follower, store_note
from canary.journal.rows import SUMMED_NOTE, ProbeRow
from canary.journal.sums import DAY, HOUR, MINUTE, Sum, SumKey, add_counts, coarser, latency_bucket
from canary.journal.sums.details import CELL, FAILED, KIND, TOTAL, UNJUDGED_KEY, DetailKey
from canary.journal.sums.held import HELD_NOTE, HeldResult, HeldResults, by_minute
from canary.journal.sums.reading import choose_for_each, followers
from canary.journal.sums.stored import (
    HOURS_KEPT_S,
    around,
    is_of_probes,
    keep_only,
    store_sums,
    unpack_sums,
    whole_slots,
)
from canary.probe_plan import ProbeGroup

TABLE = "probe_sums"

PERIODS_NOTE = "probes.periods"

STEP = "step"
"""`Sum.heartbeats` counts the failed steps under the key (STEP, name)."""

NARROWER = {DAY: HOUR, HOUR: MINUTE}
"""The next narrower width after each width."""

KEPT_S = {MINUTE: 2.0 * DAY, HOUR: 35.0 * DAY, DAY: HOURS_KEPT_S}
"""How long the sums of each width are kept.

Those of the onset and the end of a function's incident are kept as long as the days.
"""

ROWS_MAX = 10_000
"""Rows that are counted at once."""

Periods = dict[str, dict[str, float]]
"""Shard -> function -> the seconds between two results of one prober."""

_BySubject = dict[tuple[str, str], dict[int, list[Sum]]]
"""Shard and function -> the number of a journal -> its sums."""


def periods_note(groups: Iterable[ProbeGroup]) -> Mapping[str, object]:
    """Return the note that an agent stores at the begin of each run."""
    periods: Periods = {}
    for group in groups:
        periods.setdefault(group.shard, {})[group.function.name] = group.function.period_s
    return {PERIODS_NOTE: periods}


def probe_periods(journal: JournalRecords) -> Periods:
    """Return the functions that the agents probed in their last runs."""
    periods: Periods = {}
    for follower in followers(journal):
        for shard, by_function in (follower.note(PERIODS_NOTE, Periods) or {}).items():
            periods.setdefault(shard, {}).update(by_function)
    return periods


# --- counting -----------------------------------------------------------------------------------------------


def _summed_position(journal: Follower) -> int:
    return journal.note(SUMMED_NOTE, int) or 0


def _held_results(journal: Follower) -> HeldResults:
    return HeldResults(journal.note(HELD_NOTE, list[HeldResult]) or ())


def _sums_of(journal: Follower, rows: Sequence[ProbeRow], held: HeldResults) -> list[Sum]:
    """Return the sums of the rows that follow the results in `held`, and add them to it."""
    periods = probe_periods(journal)
    sums: list[Sum] = []
    for row in sorted(rows, key=lambda row: row.probed.due_wall):
        probed = row.probed
        period_s = periods.get(probed.shard, {}).get(probed.function, MINUTE)
        probe_sum = _sum_of(row, period_s)
        key, deliveries = probe_sum.key, probe_sum.deliveries
        failed_share = deliveries.failed / deliveries.due if deliveries.due else None
        result = HeldResult(key, probed.sender.canary, probed.due_wall, period_s, failed_share)
        if held.is_extra(result):
            probe_sum.extra_deliveries, probe_sum.extra_latency = deliveries, probe_sum.latency
        sums += [probe_sum, *held.add(result)]
        if deliveries.due or deliveries.replaced:
            for first, last in by_minute(result.due_wall, result.end_wall):
                sums.append(Sum(first, MINUTE, key, watched=[(first, last)]))
    if rows:
        sums += held.expire(max(row.probed.due_wall for row in rows))
    return coarser(sums, MINUTE)


def _sum_of(row: ProbeRow, period_s: float) -> Sum:
    probed, sender = row.probed, row.probed.sender
    # All users of a probe belong to one agent, so the region of the sender is that of the receivers too.
    key = SumKey(
        probed.shard,
        sender.region,
        sender.region,
        sender.build,
        probed.function,
        row.is_planned,
        1 / period_s,
    )
    probe_sum = Sum(probed.due_wall, MINUTE, key)
    for observation in probed.observations:
        _count(probe_sum, sender.node, observation)
    keys: list[DetailKey] = [(TOTAL,)]
    if row.failed:
        keys.append((FAILED,))
        keys += [(KIND, seen.failed.value) for seen in probed.observations if seen.failed]
        keys += [(STEP, step.name) for step in probed.steps if step.error]
    probe_sum.heartbeats = dict.fromkeys(keys, 1)
    return probe_sum


def _count(probe_sum: Sum, sender_node: str, observation: Observation) -> None:
    cell = CELL, sender_node, observation.receiver.node
    keys: list[DetailKey]
    if observation.failed is not None:
        probe_sum.deliveries += Availability(failed=1)
        keys = [(*cell, TOTAL), (*cell, FAILED), (*cell, observation.failed.value)]
    elif observation.is_judged:
        probe_sum.deliveries += Availability(arrived=1)
        keys = [(*cell, TOTAL)]
        if observation.latency_s is not None:
            add_counts(probe_sum.latency, {latency_bucket(observation.latency_s): 1})
    else:
        is_replaced = observation.cause is Excuse.RESTART
        probe_sum.deliveries += Availability(replaced=1) if is_replaced else Availability(unwatched=1)
        keys = [(UNJUDGED_KEY,)]
    add_counts(probe_sum.details, dict.fromkeys(keys, 1))


# --- writing ------------------------------------------------------------------------------------------------


class ProbeSumWriter:
    """Writes the sums of the probes in `journal`.

    Call its methods within a transaction of `database`, which `journal` reads.
    """

    def __init__(self, journal: Follower) -> None:
        self._journal = journal
        self._stored_wall = self._expired_wall = -inf

    def update(self, database: sqlite3.Connection, clock: ClockHistory) -> None:
        """Store the sums of new rows once a minute, and delete old sums once an hour.

        Storing them takes milliseconds.
        """
        now_wall = clock.now_wall
        if abs(now_wall - self._stored_wall) >= MINUTE:
            self.flush(database)
            self._stored_wall = now_wall
        if abs(now_wall - self._expired_wall) >= HOUR:
            self._expired_wall = now_wall
            self._expire(database, clock)

    def flush(self, database: sqlite3.Connection) -> None:
        """Add all new rows to the stored sums."""
        journal = self._journal
        while rows := journal.probes_after(_summed_position(journal), ROWS_MAX):
            held = _held_results(journal)
            sums = _sums_of(journal, rows, held)
            for width_s in KEPT_S:
                store_sums(database, journal, sums, width_s, TABLE)
            store_note(database, SUMMED_NOTE, rows[-1].position)
            store_note(database, HELD_NOTE, held.results())

    def skip_rows(self, database: sqlite3.Connection) -> None:
        """Leave all new rows out of the sums."""
        store_note(database, SUMMED_NOTE, self._journal.last_probe())

    def _expire(self, database: sqlite3.Connection, clock: ClockHistory) -> None:
        for width_s in KEPT_S:
            keep_only(database, TABLE, width_s, clock.kept_times(KEPT_S[DAY]), DAY)
        around_incidents = []
        for incident in self._journal.incidents():
            for part in filter(is_of_probes, incident.by_function):
                walls = part.onset_wall, part.ended_wall, part.resolved_wall
                around_incidents += [around(wall) for wall in walls if wall is not None]
        for wider_s, width_s in NARROWER.items():
            kept = [*around_incidents, *clock.kept_times(KEPT_S[width_s])]
            keep_only(database, TABLE, width_s, kept, wider_s)


# --- reading ------------------------------------------------------------------------------------------------


def probe_sums_between(
    journal: JournalRecords, begin_wall: float, end_wall: float, width_s: int = DAY
) -> list[Sum]:
    """Return the sums of the probes that were due between two Unix times, oldest first.

    They are at most `width_s` wide, unless narrower ones have expired. Where several journals have watched a
    function of a shard at the same time, only one of them counts.
    """
    journals = followers(journal)
    while True:  # until no agent has stored sums in between
        positions = [_summed_position(follower) for follower in journals]
        unsummed = []
        for follower, position in zip(journals, positions, strict=True):
            held = _held_results(follower)
            new_sums = _sums_of(follower, follower.probes_after(position, ROWS_MAX), held)
            unsummed.append(coarser([*new_sums, *held.unfinished(held.results())], MINUTE))
        period = _PeriodReader(journals, unsummed, begin_wall, end_wall, width_s)
        sums = list(period.sums(begin_wall, end_wall, DAY))
        if positions == [_summed_position(follower) for follower in journals]:
            return sums


@dataclass(frozen=True, slots=True)
class _PeriodReader:
    """Reads the sums of a period.

    It begins with days, and replaces a slot by its narrower ones where these count more exactly.
    """

    journals: Sequence[Follower]
    unsummed: Sequence[list[Sum]]
    """For each journal, the sums of the rows that are not in its stored sums."""
    begin_wall: float
    end_wall: float
    width_max_s: int

    def sums(self, begin_wall: float, end_wall: float, width_s: int) -> Iterator[Sum]:
        """Yield the sums of a part of the period, in order, with this width or narrower ones."""
        first_wall, last_wall = whole_slots(
            max(begin_wall, self.begin_wall), min(end_wall, self.end_wall), width_s
        )
        slots = defaultdict[float, _BySubject](dict)
        for number in range(len(self.journals)):
            for slot_sum in self._read(number, first_wall, last_wall, width_s):
                subject = slot_sum.key.shard, slot_sum.key.function
                by_journal = slots[slot_sum.begin_wall].setdefault(subject, {})
                by_journal.setdefault(number, []).append(slot_sum)
        for slot_wall in sorted(slots):
            chosen, is_whole = choose_for_each(slots[slot_wall].values())
            is_inside = self.begin_wall <= slot_wall <= self.end_wall - width_s
            # The failures in the sums of an older version have no times, so the hours show best when they
            # were.
            has_untimed = any(part.deliveries.failed and not part.key.pace for part in chosen)
            width_max_s = min(self.width_max_s, HOUR) if has_untimed else self.width_max_s
            is_exact_enough = is_inside and is_whole and width_s <= width_max_s
            if is_exact_enough or not self._can_split(slot_wall, width_s):
                yield from chosen
            else:
                yield from self.sums(slot_wall, slot_wall + width_s, NARROWER[width_s])

    def _read(self, number: int, begin_wall: float, end_wall: float, width_s: int) -> Iterator[Sum]:
        journal = self.journals[number]
        for body in journal.sum_rows(width_s, begin_wall, end_wall, TABLE):
            yield from journal.decoded(unpack_sums, body)
        unsummed = [minute for minute in self.unsummed[number] if begin_wall <= minute.begin_wall < end_wall]
        yield from coarser(unsummed, width_s)

    def _can_split(self, slot_wall: float, width_s: int) -> bool:
        """Return True if each journal that has stored this slot still has its narrower sums."""
        if width_s not in NARROWER:
            return False
        for journal in self.journals:
            has_slot = journal.sum_walls(width_s, slot_wall, slot_wall + 1, TABLE)
            if has_slot and not journal.sum_walls(NARROWER[width_s], slot_wall, slot_wall + width_s, TABLE):
                return False
        return True
