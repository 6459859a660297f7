"""The sums of probes: how they are counted, stored and read. They have a table of their own, so no figure of heartbeats contains them.

The result of a probe never changes. So a note has the position of the last row that is in the stored sums, and readers count the later
rows themselves. A period is widened to whole minutes and, where these have expired, to whole hours or days. Pruning changes no figure.

In these sums a delivery is one `Observation`, and a heartbeat is one probe. They have no `minutes` and no `verdicts`.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf

from canary.events import Availability, Observation
from canary.functions import TEXT
from canary.journal.group import JournalRecords
from canary.journal.reader import Follower
from canary.journal.rows import SUMMED_NOTE, ProbeRow
from canary.journal.sums import DAY, HOUR, MINUTE, Sum, SumKey, add_counts, coarser, latency_bucket, slot_of
from canary.journal.sums.counting import CELL, FAILED, KIND, TOTAL, UNJUDGED_KEY
from canary.journal.sums.reading import followers, without_doubles
from canary.journal.sums.stored import AROUND_S, HOURS_KEPT_S, store_sums, unpack_sums, whole_slots
from canary.probe_plan import ProbeGroup

TABLE = "probe_sums"

PERIODS_NOTE = "probes.periods"

STEP = "step"
"""`Sum.heartbeats` counts the failed steps under the key (STEP, name)."""

NARROWER = {DAY: HOUR, HOUR: MINUTE}

KEPT_S = {MINUTE: 2.0 * DAY, HOUR: 35.0 * DAY, DAY: HOURS_KEPT_S}
"""How long the sums of each width are kept. Those of the onset and the end of a function's incident are kept as long as the days."""

ROWS_MAX = 10_000
"""Rows that are counted at once."""

Periods = dict[str, dict[str, float]]
"""Shard -> function -> the seconds between two results of one prober."""


def periods_note(groups: Iterable[ProbeGroup]) -> Mapping[str, object]:
    """Return the note that an agent stores at the begin of each run."""
    periods: Periods = {}
    for group in groups:
        periods.setdefault(group.shard, {})[group.function.name] = group.function.period_s
    return {PERIODS_NOTE: periods}


def probe_periods(journal: JournalRecords) -> Periods:
    """Return the functions that the agents probed in their last runs."""
    found: Periods = {}
    for one in followers(journal):
        for shard, periods in one.notes(PERIODS_NOTE, Periods).get("", {}).items():
            found.setdefault(shard, {}).update(periods)
    return found


# --- counting --------------------------------------------------------------------------------------------------------


def _summed(journal: Follower) -> int:
    return journal.notes(SUMMED_NOTE, int).get("", 0)


def _sums_of(journal: Follower, rows: Iterable[ProbeRow]) -> list[Sum]:
    periods = probe_periods(journal)
    return coarser([one for row in rows for one in _minutes_of(row, periods)], MINUTE)


def _minutes_of(row: ProbeRow, periods: Periods) -> Iterator[Sum]:
    # A judged probe watches the time until the next one, which may reach into further minutes.
    probed, sender, wall = row.probed, row.probed.sender, row.probed.due_wall
    key = SumKey(probed.shard, sender.region, sender.region, sender.build, probed.function, row.is_planned)
    found = Sum(wall, MINUTE, key)
    for one in probed.observations:
        _count(found, sender.node, one)
    kinds = [(KIND, one.failed.value) for one in probed.observations if one.failed]
    steps = [(STEP, step.name) for step in probed.steps if step.error]
    found.heartbeats = dict.fromkeys([(TOTAL,), *([(FAILED,), *kinds, *steps] if row.failed else [])], 1)
    yield found
    if found.deliveries.due:
        end_wall = wall + periods.get(probed.shard, {}).get(probed.function, MINUTE)
        first, last = whole_slots(wall, end_wall, MINUTE)
        for minute in range(int(first), int(last), MINUTE):
            yield Sum(minute, MINUTE, key, watched=[(max(wall, minute), min(end_wall, minute + MINUTE))])


def _count(found: Sum, sender_node: str, one: Observation) -> None:
    cell = CELL, sender_node, one.receiver.node
    keys: list[tuple[str, ...]] = [(*cell, TOTAL)]
    if one.failed is not None:
        found.deliveries += Availability(failed=1)
        keys += [(*cell, FAILED), (*cell, one.failed.value)]
    elif one.is_judged:
        found.deliveries += Availability(arrived=1)
        if one.latency_s is not None:
            add_counts(found.latency, {latency_bucket(one.latency_s): 1})
    else:
        found.deliveries += Availability(unwatched=1)
        keys = [(UNJUDGED_KEY,)]
    add_counts(found.details, dict.fromkeys(keys, 1))


# --- writing ---------------------------------------------------------------------------------------------------------


class ProbeSumWriter:
    """Writes the sums of the probes in `journal`. Call its methods within a transaction of `database`, which `journal` reads."""

    def __init__(self, journal: Follower) -> None:
        self._journal = journal
        self._stored_wall = self._expired_wall = -inf

    def update(self, database: sqlite3.Connection, wall: float) -> None:
        """Note that a probe with this due time was written. The sums are stored once a minute, because that takes milliseconds."""
        if wall >= self._stored_wall + MINUTE:
            self._stored_wall = wall
            self.flush(database)
        if wall >= self._expired_wall + HOUR:
            self._expired_wall = wall
            _expire(database, self._journal, wall)

    def flush(self, database: sqlite3.Connection) -> None:
        """Add all new rows to the stored sums."""
        while rows := self._journal.probes_after(_summed(self._journal), ROWS_MAX):
            sums = _sums_of(self._journal, rows)
            for width_s in KEPT_S:
                store_sums(database, self._journal, sums, width_s, TABLE)
            database.execute(
                "INSERT OR REPLACE INTO meta VALUES (?, ?)", (SUMMED_NOTE, str(rows[-1].position))
            )


def _expire(database: sqlite3.Connection, journal: Follower, newest_wall: float) -> None:
    # A day keeps all its hours or none, and an hour all its minutes or none.
    delete = f"DELETE FROM {TABLE} WHERE width_s = ? AND begin_wall >= ? AND begin_wall < ?"
    database.execute(f"DELETE FROM {TABLE} WHERE begin_wall < ?", (slot_of(newest_wall - KEPT_S[DAY], DAY),))
    edges = sorted(
        wall
        for one in journal.incidents()
        if one.function != TEXT
        for wall in (one.onset_wall, one.resolved_wall or one.onset_wall)
    )
    for wide_s, width_s in NARROWER.items():
        begin_wall, old_wall = -inf, slot_of(newest_wall - KEPT_S[width_s], wide_s)
        for wall in [*edges, inf]:
            first, last = whole_slots(wall - AROUND_S, wall + AROUND_S, wide_s)
            database.execute(delete, (width_s, begin_wall, min(first, old_wall)))
            begin_wall = last


# --- reading ---------------------------------------------------------------------------------------------------------


def probe_sums_between(
    journal: JournalRecords, begin_wall: float, end_wall: float, width_s: int = DAY
) -> list[Sum]:
    """Return the sums of the probes that were due between two Unix times, oldest first.

    They are at most `width_s` wide, unless narrower ones have expired. Where several journals have watched a function of a shard at
    the same time, only one of them counts.
    """
    sources = followers(journal)
    while True:  # until no agent has stored sums in between
        summed = [*map(_summed, sources)]
        unsummed = [
            _sums_of(one, one.probes_after(position, ROWS_MAX))
            for one, position in zip(sources, summed, strict=True)
        ]
        found = [*_Period(sources, unsummed, begin_wall, end_wall, width_s).sums(begin_wall, end_wall, DAY)]
        if summed == [*map(_summed, sources)]:
            return found


@dataclass(frozen=True, slots=True)
class _Period:
    journals: Sequence[Follower]
    unsummed: Sequence[list[Sum]]
    """For each journal, the sums of the rows that are not in its stored sums."""
    begin_wall: float
    end_wall: float
    width_max_s: int

    def sums(self, begin_wall: float, end_wall: float, width_s: int) -> Iterator[Sum]:
        first, last = whole_slots(max(begin_wall, self.begin_wall), min(end_wall, self.end_wall), width_s)
        slots = defaultdict[float, dict[tuple[str, str], dict[int, list[Sum]]]](lambda: defaultdict(dict))
        for number in range(len(self.journals)):
            for one in self._read(number, first, last, width_s):
                slots[one.begin_wall][one.key.shard, one.key.function].setdefault(number, []).append(one)
        for wall, views in sorted(slots.items()):
            chosen = [without_doubles([*by_journal.values()]) for by_journal in views.values()]
            fits = width_s <= self.width_max_s and self.begin_wall <= wall <= self.end_wall - width_s
            if (fits and all(is_whole for _, is_whole in chosen)) or not self._can_split(wall, width_s):
                yield from (one for sums, _ in chosen for one in sums)
            else:
                yield from self.sums(wall, wall + width_s, NARROWER[width_s])

    def _read(self, number: int, begin_wall: float, end_wall: float, width_s: int) -> Iterator[Sum]:
        journal = self.journals[number]
        for body in journal.sum_rows(width_s, begin_wall, end_wall, TABLE):
            yield from journal.decoded(unpack_sums, body)
        yield from coarser(
            [one for one in self.unsummed[number] if begin_wall <= one.begin_wall < end_wall], width_s
        )

    def _can_split(self, wall: float, width_s: int) -> bool:
        return width_s in NARROWER and all(
            one.sum_walls(NARROWER[width_s], wall, wall + width_s, TABLE)
            or not one.sum_walls(width_s, wall, wall + 1, TABLE)
            for one in self.journals
        )
