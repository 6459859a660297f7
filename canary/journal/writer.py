"""Writes a journal: one agent at a time, in transactions, within limits of size and age.

All methods block. `canary/journal/thread.py` calls them from a thread of its own.
"""

import sqlite3
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from math import inf
from operator import attrgetter
from pathlib import Path
from time import monotonic

import msgspec
from msgspec.structs import replace

from canary.config.capacity import SUMS_SHARE_MAX
from canary.errors import bug_text
from canary.events import (
    EVENT_NAMES,
    Attempted,
    Closed,
    Event,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    MaintenanceChanged,
    Probed,
    Sent,
    SentElsewhere,
)
from canary.journal.clock.history import ClockHistory, times_outside
from canary.journal.clock.run_clock import RunClock
from canary.journal.compact import CompactRows
from canary.journal.database import JournalDamaged, JournalUnwritable
from canary.journal.file import FILE_INTERVALS, Damage, FileIntervals, JournalFile
from canary.journal.marks import Marks
from canary.journal.reader import Follower, count, store_note
from canary.journal.resuming.notes import SET_ASIDE_NOTE, set_aside_unusable_notes
from canary.journal.resuming.reserve import allocate_reserve
from canary.journal.resuming.unwritten import UnwrittenEvents
from canary.journal.rows import (
    ATTEMPTS,
    FOLLOWED,
    PROBES,
    TRANSITIONS,
    Transition,
    Unsettled,
    attempt_values,
    closed_on_wall,
    heartbeat_on_wall,
    pack_closed,
    probe_values,
    transition_on_wall,
)
from canary.journal.salvage import Row
from canary.journal.sentlog import SentLine
from canary.journal.sums.counting import SLICE_ROWS, Stored
from canary.journal.sums.guard import SumsFailed, SumsGuard
from canary.journal.sums.probes import ProbeSumWriter
from canary.journal.sums.runs import RUNS_NOTE, Setup, run_log, window_after
from canary.journal.sums.stored import HOURS_KEPT_S, Positions
from canary.journal.sums.writing import SumWriter
from canary.judge.batches import Completed
from canary.judge.failures import failures
from canary.judge.incident.maintenance import CurrentMaintenance

REPLACE_DAMAGED_EVERY_S = 600.0
"""Shortest time between two replacements of a damaged file.

A disk that damages each new file would otherwise be filled with files set aside. Events wait in memory
meanwhile.
"""

QUIET_S = 2.0
"""After so long without a record, the journal stores that its agent still runs."""


HEARTBEATS = "heartbeats (heartbeat, shard, due_wall, failed, body)"
"""The table of heartbeats with the columns that `_heartbeat_row` returns."""

WALLS = {"heartbeats": "due_wall", "probes": "due_wall", "attempts": "wall", "transitions": "wall"}
"""The tables that are pruned, and the column with the Unix time of each row."""

TRANSITION_TYPES = frozenset[type](TRANSITIONS.values())

RESOLVED_KEPT = 100
"""The most resolved incidents that stay in memory, for the case that the file is lost."""

PRUNED_AT_ONCE = 1_000
"""Rows deleted in one transaction, which then takes about 10 ms."""


class Journal(Follower):
    """Writes a journal. Create it with `open_journal`; only one process at a time can.

    All methods block. If the file is damaged, deleted or replaced, the next call of `append`, `prune` or
    `maintain` creates a new one with all rows that can still be read. Open incidents and heartbeats are
    always among them, because they are kept in memory.
    """

    def __init__(self, database: JournalFile, wall_offset_s: float, slice_rows: int = SLICE_ROWS) -> None:
        super().__init__(database)
        self._file = database
        self._offset_s = wall_offset_s
        self._compact = CompactRows()
        self._sum_writer = SumWriter(self, wall_offset_s, slice_rows)
        self._probe_sums = ProbeSumWriter(self)
        self._sums_guard = SumsGuard("sums of heartbeats", self._sum_writer.skip_rows, self._can_repair)
        self._probe_sums_guard = SumsGuard("sums of probes", self._probe_sums.skip_rows, self._can_repair)
        self._bugs: list[tuple[str, Exception]] = []
        self._clock = RunClock(self)
        self._maintenance = CurrentMaintenance()
        self._unlogged_run: tuple[Setup, float] | None = None
        """The setup of this run and its begin, until a transaction has stored them."""
        self._kept: dict[str, dict[str, Row]] = {
            table: {row[0]: row for row in database.query(f"SELECT * FROM {rows}")}
            for table, rows in (("open", "open"), ("incidents", "incidents WHERE resolved_wall IS NULL"))
        }
        """Open heartbeats, and open or changed incidents, by table and id, as they are stored."""
        self._marks = Marks()
        self._positions: dict[str, int] = {}
        """Table -> position of the last row that was written."""
        self._replace_again_at = 0.0
        self._unwritten = UnwrittenEvents(database.path, wall_offset_s)
        self._reserving = threading.Lock()
        self._postponed: list[Event] = [*self._unwritten.read()]
        self._log = database.sent_log
        with suppress(JournalUnwritable):
            self._report(set_aside_unusable_notes(self))
        self._resume_log()

    @property
    def is_summed(self) -> bool:
        """False while older rows are still being added to the sums.

        Each call of `append` or `maintain` adds a slice.
        Sums that keep failing count as done, because pruning must not wait for them for ever.
        """
        return self._sum_writer.is_caught_up or self._sums_guard.fails_without_old_rows

    def write_notes(self, notes: Mapping[str, object]) -> None:
        super().write_notes(notes)
        self._sum_writer.reset()  # a note may be the plan of a new run

    def flush_sums(self) -> None:
        """Store the sums of the latest minutes, because the run ends.

        If that fails, readers count their rows.
        """
        self._clock.store_soon()
        with suppress(JournalUnwritable, SumsFailed), self._transaction() as database:
            self._clock.update(database)
            self._log_end(database)
            self._sums_guard.run(self._sum_writer.flush, database, self._clock.now_wall)
            self._probe_sums_guard.run(self._probe_sums.flush, database)

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        try:
            with self._database.transaction() as database:
                yield database
        except BaseException:
            self._sum_writer.reset()
            raise

    def _despite_sums[T](self, work: Callable[[], T]) -> T:
        """Return the result of `work`.

        If the sums fail in it, repeat it without them. See `canary.journal.sums.guard`.
        """
        while True:
            try:
                return work()
            except SumsFailed as failure:
                guard, bug = failure.guard, failure.bug
            if guard.is_resuming:
                guard.resume_without_rows()
                self._set_aside_rows(guard, bug)
                continue
            guard.pause()
            self._bugs.append((guard.part, bug))
            if guard.keeps_failing:
                self._set_aside_rows(guard, bug)

    def _set_aside_rows(self, guard: SumsGuard, bug: Exception) -> None:
        with self._transaction() as database:
            guard.skip_rows(database)
        if not guard.fails_without_old_rows:  # one line, however long the failures last
            self._report(
                f"cannot add some records to the {guard.part} ({bug_text(bug)}); "
                "they stay in the journal, and reports show their time as not watched"
            )

    def _report(self, line: str) -> None:
        if line:
            self._file.reports.append(line)

    def take_bugs(self) -> list[tuple[str, Exception]]:
        """Return each new bug in the sums once, with the name of its part.

        The journal has continued without these sums.
        """
        bugs, self._bugs = self._bugs, []
        return bugs

    def take_reports(self) -> list[str]:
        """Return each new message for the operator once, for example that a damaged file was replaced."""
        reports, self._file.reports = self._file.reports, []
        return reports

    def begin_run(self, at: float, setup: Setup | None = None) -> None:
        """Store that a run begins at this monotonic time.

        So readers know of a jump of the clock before its first event.
        Without this call, the first event counts as the begin. If the disk refuses, the next transaction
        stores it. `setup` is kept for the service levels.
        """
        if setup is not None:
            self._unlogged_run = setup, self.on_wall(at)
        self._clock.observe(self.on_wall(at))
        self.append_or_postpone([])

    def note_alive(self, at: float) -> None:
        """Note that the agent still ran at this monotonic time.

        The next transaction stores that, unless a record shows it. An agent that receives nothing from other
        agents writes no record.
        """
        if self.on_wall(at) > self._clock.now_wall + QUIET_S:
            self._clock.observe(self.on_wall(at))
            self._clock.store_soon()

    def maintain(self) -> None:
        """Replace the file if it is missing or damaged, and open it if the disk refused that before.

        Call this every second, even if there is nothing to write. Raises JournalUnwritable if the disk
        refuses the write.
        """
        self.append([])

    def append(self, events: Sequence[Event | Completed], lost: int = 0) -> None:
        """Write events in one transaction. Types that the journal does not store are ignored.

        `lost` is the number of earlier events that the caller had to discard; the journal keeps the total.
        Raises JournalUnwritable if the disk refuses the write.
        """
        if events:
            times = [event.at for event in events]
            self._clock.observe(self.on_wall(min(times)))
            self._clock.observe(self.on_wall(max(times)))
        self._on_sound_file(lambda: self._despite_sums(lambda: self._append(events, lost)))

    def log_sent(self, sent: Sequence[Sent | SentElsewhere]) -> bool:
        """Write to a small file that heartbeats were sent, in case of a kill before the next `append`.

        This is much faster than `append`. Pass the same events to `append` later, or at once if the result is
        False: then the file cannot be written. Any thread may call this.
        """
        lines = [SentLine(one.heartbeat, one.at, self._offset_s) for one in sent if not self.has_logged(one)]
        return not lines or self._log.append(lines)

    def has_logged(self, sent: Sent | SentElsewhere) -> bool:
        """Return whether `log_sent` has this heartbeat already. Any thread may call this; it never blocks."""
        return sent.heartbeat.id in self._log

    def _resume_log(self) -> None:
        # The log has lines if an earlier run was killed. Some of them may be in the database already.
        lines = {line.heartbeat.id: line for line in self._log.read()}.values()
        known = self._kept["open"]
        sent = [
            Sent(self._on_this_clock(heartbeat), at + offset_s - self._offset_s)
            for heartbeat, at, offset_s in lines
            if heartbeat.id not in known
        ]
        left = self.read_sound(lambda: [one for one in sent if self.find(one.heartbeat.id) is None], sent)
        if left:
            # Not as events of this run, because they are dated by the clock of the run before.
            self._postponed += left
            self.append_or_postpone([])
        elif lines:
            self._log.clear()

    def append_or_postpone(self, events: Sequence[Event]) -> None:
        """Write events now or, if the disk refuses them, together with the next successful `append`."""
        try:
            self.append(events)
        except JournalUnwritable:
            self._postponed += events
        self.reserve(())

    @property
    def postponed(self) -> Sequence[Event]:
        """The events that the disk has refused so far, also those of the run before.

        Queries do not return them.
        """
        return self._postponed

    def reserve(self, waiting: Iterable[Event | Completed]) -> None:
        """Let the next run know of the alerts among the events that are not written.

        These are the postponed ones, and those `waiting`.
        Call this after each attempt to write. Any thread may call it, also while another changes `waiting`.
        """
        with self._reserving:
            self._unwritten.replace([*self._postponed, *waiting])

    def _append(self, events: Sequence[Event | Completed], lost: int) -> None:
        # All rows are encoded before the transaction begins, and each table is written in one call. That
        # costs half of writing event by event.
        events = [*self._postponed, *events]
        closed = [event for event in events if type(event) is Completed or type(event) is Closed]
        marked = self._marks.observe(events)
        ended = {event.heartbeat.id for event in closed}
        sent = {
            event.heartbeat.id: event
            for event in events
            if type(event) is Sent or type(event) is SentElsewhere
        }
        opened = [self._open_row(event) for name, event in sent.items() if name not in ended]
        # Nearly all events are of the types above.
        rare = [event for event in events if type(event) in TRANSITION_TYPES]
        changed = [_incident_row(event.incident) for event in rare if isinstance(event, IncidentChanged)]
        results = [self._on_wall(event) for event in closed]
        settled = [self._settled_row(result) for result in results]
        happened = [
            transition_on_wall(event, self._offset_s) for event in rare if isinstance(event, Transition)
        ]
        transitions = [(event.at, EVENT_NAMES[type(event)], msgspec.json.encode(event)) for event in happened]
        probes = [*self._probe_rows(events)]
        attempts = [attempt_values(event, self._offset_s) for event in events if type(event) is Attempted]
        with self._transaction() as database:
            self._log_run(database, [event for event in happened if isinstance(event, MaintenanceChanged)])
            self._clock.update(database)
            before = self.last_heartbeat(), self.newest_transition()
            database.executemany("INSERT OR REPLACE INTO open VALUES (?, ?, ?)", opened)
            database.executemany(
                "DELETE FROM open WHERE heartbeat = ?",
                [(name,) for name in ended & self._kept["open"].keys()],
            )
            database.executemany("INSERT OR REPLACE INTO incidents VALUES (?, ?, ?, ?)", changed)
            self._insert(database, HEARTBEATS, settled)
            first_result = self.last_heartbeat() - len(settled) + 1
            self._insert(database, HEARTBEATS, [*self._marked_rows(marked)])
            self._insert(database, "transitions (wall, event, body)", transitions)
            self._insert(database, PROBES, probes)
            self._insert(database, ATTEMPTS, attempts)
            stored: list[Stored] = [*enumerate(results, first_result), *[(0, event) for event in happened]]
            self._sums_guard.run(self._update_sums, database, stored, before)
            if probes and (history := self._clock.history):
                self._probe_sums_guard.run(self._probe_sums.update, database, history)
            if lost:
                count(database, "dropped_unwritten", lost)
        self._postponed.clear()
        self._unlogged_run = None
        self._report(self._clock.committed())
        if lost:  # no transaction will follow for the lines of the discarded events
            self._log.clear()
        elif sent or ended:
            self._log.remove(sent.keys() | ended)
        self._keep(opened, ended, changed)

    def _log_run(self, database: sqlite3.Connection, changes: Sequence[MaintenanceChanged]) -> None:
        # Before the clock's history and the rows change, because they show when the run before has ended.
        if self._unlogged_run is None and not changes:
            return
        log = run_log(self, self._clock.now_wall)
        if self._unlogged_run is not None:
            setup, begin_wall = self._unlogged_run
            log.begin_run(setup, begin_wall, self._clock.last_record_wall())
        log.note_windows(map(window_after, changes))
        store_note(database, RUNS_NOTE, log)

    def _log_end(self, database: sqlite3.Connection) -> None:
        log = run_log(self, self._clock.now_wall)
        if log.setups:
            log.has_ended = True
            store_note(database, RUNS_NOTE, log)

    def _update_sums(self, database: sqlite3.Connection, stored: Sequence[Stored], before: Positions) -> None:
        self._sum_writer.update(database, stored, before, self._clock.now_wall)
        if self._clock.history is not None:
            self._sum_writer.expire(database, self._clock.history)

    def _probe_rows(self, events: Iterable[Event | Completed]) -> Iterator[Row]:
        for event in events:
            if type(event) is Probed:
                yield probe_values(event, self._offset_s, self._maintenance.covers(event.shard))
            elif type(event) is MaintenanceChanged:
                self._maintenance.observe(event)

    def _marked_rows(self, heartbeats: Iterable[HeartbeatId]) -> Iterator[Row]:
        # Readers with a cursor may have passed the row of a heartbeat, so the mark needs a row of its own.
        for heartbeat in heartbeats:
            if (closed := self.find(heartbeat)) is None or (marked := self._marks.applied(closed)) == closed:
                continue
            # A failure is exported without a mark. But the exporter waits for the report about a remote root.
            if not failures(closed) or (closed.remote and marked.reported_wall != closed.reported_wall):
                yield _heartbeat_row(marked)

    def _on_sound_file[T](self, work: Callable[[], T]) -> T:
        # Replaces the file before `work` if necessary, and when `work` finds damage.
        if fault := self._file.fault():
            self._replace(fault)
        try:
            return work()
        except JournalDamaged as error:
            self._replace(Damage.of(error.reason))
            return work()

    def read_sound[T](self, read: Callable[[], T], otherwise: T) -> T:
        """Return the result of `read`, which reads this journal. If it finds damage, replace the file first.

        Returns `otherwise` if the disk refuses the new file. Opening the journal does not check the results
        of heartbeats, because there may be millions.
        """
        try:
            return self._on_sound_file(read)
        except JournalUnwritable:
            return otherwise

    def _can_repair(self) -> bool:
        return monotonic() >= self._replace_again_at

    def _replace(self, fault: str) -> None:
        if isinstance(fault, Damage):
            if not self._can_repair():
                raise JournalUnwritable(f"it {fault} again")
            self._replace_again_at = monotonic() + REPLACE_DAMAGED_EVERY_S
        kept = {table: rows.values() for table, rows in self._kept.items()}
        self._sum_writer.reset()
        self._clock.store_soon()
        self._file.replace(fault, kept, self._positions)

    def on_wall(self, at: float) -> float:
        """Convert the agent's monotonic time to Unix time, with the offset of this journal's rows."""
        return at + self._offset_s

    def unsettled(self) -> list[Unsettled]:
        """Return the heartbeats that were sent and have no complete result yet, oldest first."""
        rows = self._database.query(
            "SELECT body, sent_wall FROM open",
            decode=lambda body, sent_wall: (msgspec.json.decode(body, type=Heartbeat), sent_wall),
        )
        left = [Unsettled(self._on_this_clock(heartbeat), sent_wall) for heartbeat, sent_wall in rows]
        # The disk may have refused those that an earlier run had only logged.
        left += [
            Unsettled(one.heartbeat, self.on_wall(one.at)) for one in self._postponed if isinstance(one, Sent)
        ]
        return sorted(left, key=attrgetter("sent_wall"))

    def set_aside_unsettled(self, heartbeats: Collection[HeartbeatId]) -> None:
        """Move heartbeats from `unsettled` to a note, which keeps them for inspection.

        If the disk refuses, they stay unsettled.
        """
        moved = [left.heartbeat for left in self.unsettled() if left.heartbeat.id in heartbeats]
        with suppress(JournalUnwritable):
            with self._transaction() as database:
                store_note(database, f"{SET_ASIDE_NOTE}heartbeats", moved)
                database.executemany("DELETE FROM open WHERE heartbeat = ?", [(name,) for name in heartbeats])
            self._keep([], heartbeats, [])

    def prune(self, keep_since_wall: float, bytes_max: int) -> int:
        """Delete old rows, then the oldest ones until the file has `bytes_max`, and return their number.

        Heartbeats, probes and transitions are old before `keep_since_wall`; sums and incidents stay for 13
        months. To reduce the size, heartbeats and probes without a failure are deleted first, then those with
        one, then transitions. `bytes_max` is exceeded if the sums take more than half of it. The journal
        counts all deleted rows.

        A jump of the clock does not count for the age: `keep_since_wall` is a date on the present clock, and
        older rows are kept as `ClockHistory` explains.

        Raises JournalUnwritable if the disk refuses the write.
        """
        prune = partial(self._prune, keep_since_wall, bytes_max)
        return self._on_sound_file(lambda: self._despite_sums(prune))

    def _prune(self, keep_since_wall: float, bytes_max: int) -> int:
        while not self.is_summed:
            self._append([], 0)
        dropped = 0
        if (history := self._clock.history) is not None:
            keep_s = history.now_wall - keep_since_wall
            for table in WALLS:
                dropped += self._drop_old(table, history, keep_s)
            self._drop_old_incidents(history, keep_s)
        results = "heartbeats", "probes", "attempts"
        for tables, condition in ((results, "NOT failed"), (results, "true"), (("transitions",), "true")):
            while self._is_too_large(bytes_max) and (deleted := self._drop_oldest(tables, condition)):
                dropped += deleted
        self._file.shrink(bytes_max)
        return dropped

    def _drop_old(self, table: str, history: ClockHistory, keep_s: float) -> int:
        """Delete the rows that are older than `keep_s`, and return their number."""
        limit, wall = history.age_limit(table, keep_s), WALLS[table]
        # Dates have no index, so only the first rows are examined. Those that another clock has dated ahead
        # would fill this window for years. They are passed over, and deleted together with the rows around
        # them.
        last_old = (
            f"SELECT max(position) FROM (SELECT position, {wall} AS wall FROM {table}"
            f" WHERE position > ? AND position <= ? AND {wall} <= ? ORDER BY position LIMIT "
            f"{PRUNED_AT_ONCE}) WHERE wall < ?"
        )
        window = limit.after, limit.last, limit.latest_wall, limit.before_wall
        is_old = (
            f"position <= {limit.after} OR {wall} < {limit.before_wall!r} OR {wall} > {limit.latest_wall!r}"
        )
        dropped = 0
        while True:
            last = self._database.first(last_old, window)[0] or limit.after
            old = f"SELECT position FROM {table} WHERE position <= {last} AND ({is_old}) ORDER BY position"
            deleted = self._drop(table, f"{old} LIMIT {PRUNED_AT_ONCE}")
            if not deleted:
                return dropped
            dropped += deleted

    def _drop_old_incidents(self, history: ClockHistory, keep_s: float) -> None:
        expired = list(times_outside(history.kept_times(max(keep_s, HOURS_KEPT_S))))
        with self._transaction() as database:
            database.executemany(
                "DELETE FROM incidents WHERE resolved_wall >= ? AND resolved_wall < ?", expired
            )
        # What stays in memory would return in a new file.
        keep_since_wall = history.now_wall - keep_s
        self._kept["incidents"] = {
            name: row
            for name, row in self._kept["incidents"].items()
            if row[2] is None or row[2] >= keep_since_wall
        }

    def _is_too_large(self, bytes_max: int) -> bool:
        size = self.size_bytes()
        if size <= bytes_max:
            return False
        return size - self._sum_writer.size_bytes(self._file.connected()) > bytes_max * (1 - SUMS_SHARE_MAX)

    def _drop_oldest(self, tables: Iterable[str], condition: str) -> int:
        # Deletes from the table that has the oldest row, so that all of them reach equally far back.
        rows = {table: f"FROM {table} WHERE {condition} ORDER BY position LIMIT" for table in tables}
        table = min(rows, key=lambda name: self._order_of_first(name, f"{rows[name]} 1"))
        return self._drop(table, f"SELECT position {rows[table]} {PRUNED_AT_ONCE}")

    def _order_of_first(self, table: str, rows: str) -> tuple[float, float]:
        """Return a key by which the first of these rows sorts among those of other tables.

        That is the order in which they were written.
        """
        row = self._database.first(f"SELECT position, {WALLS[table]} {rows}")
        if row is None:
            return inf, inf
        position, wall = row
        history = self._clock.history
        return (history.span_of(table, position) if history else 0), wall

    def _drop(self, table: str, positions: str) -> int:
        # `positions` is an SQL query that returns the positions of the rows to delete.
        with self._transaction() as database:
            dates = f"SELECT {WALLS[table]} FROM {table} WHERE position IN ({positions})"
            walls = [wall for (wall,) in database.execute(dates)]
            if not walls:
                return 0
            if table == "probes":
                self._probe_sums_guard.run(self._probe_sums.flush, database)
            elif table != "attempts":
                self._sums_guard.run(self._sum_writer.release, database, walls)
            _count_unread(database, table, positions)
            dropped = database.execute(f"DELETE FROM {table} WHERE position IN ({positions})").rowcount
            count(database, f"dropped_{table}", dropped)
        return dropped

    def _insert(self, database: sqlite3.Connection, into: str, rows: Sequence[Row]) -> None:
        # `into` is the table with the columns of the rows.
        if rows:
            database.executemany(f"INSERT INTO {into} VALUES ({', '.join('?' * len(rows[0]))})", rows)
            table = into.split()[0]
            (self._positions[table],) = database.execute(f"SELECT max(position) FROM {table}").fetchone()

    def _keep(self, opened: Sequence[Row], ended: Iterable[HeartbeatId], changed: Sequence[Row]) -> None:
        self._kept["open"].update({row[0]: row for row in opened})
        for heartbeat in ended:
            self._kept["open"].pop(heartbeat, None)
        if changed:
            incidents = self._kept["incidents"]
            incidents.update({row[0]: row for row in changed})
            resolved = [name for name, _, resolved_wall, _ in incidents.values() if resolved_wall is not None]
            for name in resolved[:-RESOLVED_KEPT]:
                del incidents[name]

    def _open_row(self, sent: Sent | SentElsewhere) -> Row:
        heartbeat = heartbeat_on_wall(sent.heartbeat, self._offset_s)
        return heartbeat.id, sent.at + self._offset_s, msgspec.json.encode(heartbeat)

    def _on_wall(self, result: Closed | Completed) -> Closed | Completed:
        # A `Completed` keeps its times, because its compact row has the offset.
        if result.heartbeat.id in self._marks:
            result = self._marks.applied(result.closed() if isinstance(result, Completed) else result)
        return result if isinstance(result, Completed) else closed_on_wall(result, self._offset_s)

    def _settled_row(self, result: Closed | Completed) -> Row:
        if isinstance(result, Completed):
            if (body := self._compact.pack(result, self._offset_s)) is not None:
                heartbeat = result.heartbeat
                return heartbeat.id, heartbeat.shard, heartbeat.due_wall, False, body
            result = closed_on_wall(result.closed(), self._offset_s)
        return _heartbeat_row(result)

    def _on_this_clock(self, heartbeat: Heartbeat) -> Heartbeat:
        return replace(heartbeat, due_at=heartbeat.due_wall - self._offset_s)


def _heartbeat_row(closed: Closed) -> Row:
    heartbeat = closed.heartbeat
    return heartbeat.id, heartbeat.shard, heartbeat.due_wall, bool(failures(closed)), pack_closed(closed)


def _incident_row(incident: Incident) -> Row:
    return incident.id, incident.opened_wall, incident.resolved_wall, msgspec.json.encode(incident)


def _count_unread(database: sqlite3.Connection, table: str, positions: str) -> None:
    # Counts, for each cursor, the rows to delete that its owner has not read and now never will.
    cursors = database.execute("SELECT name, position, follows FROM cursors").fetchall()
    for name, position, follows in cursors:
        rows = FOLLOWED.get(follows, "")  # a later version may have other cursors
        if rows.startswith(table):
            unread = f"SELECT count(*) FROM {rows} AND position > ? AND position IN ({positions})"
            if lost := database.execute(unread, (position,)).fetchone()[0]:
                count(database, f"dropped_unread_{name}", lost)


@contextmanager
def open_journal(
    path: Path,
    fleet: str,
    wall_offset_s: float,
    agent: str = "",
    version: str = "",
    trace_view: str = "",
    wait_for_disk: bool = False,
    trace_successes: float = 1.0,
    notes: Mapping[str, object] | None = None,
    instance_id: str = "",
    *,
    intervals: FileIntervals = FILE_INTERVALS,
    slice_rows: int = SLICE_ROWS,
) -> Iterator[Journal]:
    """Open or create a journal for writing, and yield it.

    A damaged file is renamed and its readable rows are copied into a new one; `Journal.take_reports` returns
    a line about that. `wall_offset_s` is Unix time minus the agent's monotonic time. With `wait_for_disk`, a
    disk that cannot be written yet is accepted: until it can, an existing journal is read as far as possible,
    and `append` raises JournalUnwritable. The journal then also gets a reserve, see
    `canary.journal.resuming.reserve`. `intervals` sets how often the file is checked, and `slice_rows` how
    many rows of an older format one transaction sums.

    The other arguments are stored for readers: `agent` is the host name, `trace_view` a URL with the
    placeholder `{trace_id}`, `trace_successes` the share of delivered heartbeats whose traces are exported,
    `notes` what `Follower.notes` returns, and `instance_id` the agent's `service.instance.id`.

    Raises JournalError if another agent writes the journal, or if the disk cannot be written and
    `wait_for_disk` is not set.
    """
    meta = {"fleet": fleet, "agent": agent, "version": version, "trace_view": trace_view}
    meta |= {"trace_successes": str(trace_successes), "instance_id": instance_id}
    meta |= {name: msgspec.json.encode(note).decode() for name, note in (notes or {}).items()}
    with closing(JournalFile(path, meta, intervals)) as file:
        file.open(wait_for_disk)
        if wait_for_disk:
            allocate_reserve(path)
        journal = Journal(file, wall_offset_s, slice_rows)
        try:
            yield journal
        finally:
            journal.flush_sums()
