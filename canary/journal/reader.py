"""Reads a journal from any process, while an agent writes it or afterwards."""

import re
import sqlite3
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from math import inf
from pathlib import Path
from time import monotonic
from typing import Any

import msgspec

from canary.events import (
    EVENT_NAMES,
    Change,
    Closed,
    HeartbeatId,
    Incident,
    IncidentChanged,
    trace_id,
    trace_url,
)
from canary.journal.clock.history import CLOCK_NOTE, PAUSE_MAX_S, ClockHistory
from canary.journal.database import CHECK_EVERY_S, Database, FollowedDatabase
from canary.journal.old_records import decode_incident
from canary.journal.resuming.unwritten import UnwrittenEvents
from canary.journal.rows import (
    FOLLOWED,
    TRANSITIONS,
    AttemptRow,
    Author,
    ClosedRow,
    ProbeRow,
    Transition,
    TransitionRow,
    same_heartbeat,
    transition_row,
    unpack_attempt,
    unpack_closed,
    unpack_probe,
    unpacked,
)

REGIONS_FROM = 200
"""Heartbeats that are read to find the regions of an agent: more than its senders send in one period."""

STATE_ROWS = 20_000
"""The latest transitions of one type that show the state at a time. Sessions are renewed every few minutes,
so these include those of the largest fleet.
"""

TRACE_ID = re.compile("[0-9a-f]{32}")

_STORED_NAMES = (
    "WITH RECURSIVE names(name) AS (SELECT min(event) FROM transitions UNION ALL"
    " SELECT (SELECT min(event) FROM transitions WHERE event > name) FROM names WHERE name IS NOT NULL)"
    " SELECT name FROM names"
)
"""SQL for the distinct names in `transitions.event`. Unlike DISTINCT, it reads only one row of each."""

_ONLY = {None: "", True: "failed AND", False: "NOT failed AND"}


class Follower:
    """Reads a journal. Create it with `follow`.

    The table `heartbeats` has the results of heartbeats, `probes` those of probes, and `transitions` all
    other events, such as alarms. The number of a row is its position. A cursor stores the position of the
    last row that a reader has processed.

    All methods raise JournalError if the file cannot be read. A damaged file raises JournalDamaged, which is
    also a JournalUnwritable; try again after some seconds, because a running agent replaces the file.
    """

    def __init__(self, database: Database) -> None:
        self.path = database.path
        self._database = database
        self._follows: dict[str, str] = {}
        """What each cursor that `start_cursor` returned counts. A new file may not have the cursor."""

    @property
    def fleet(self) -> str:
        """The name of the fleet."""
        return str(self._meta("fleet", ""))

    @property
    def author(self) -> Author:
        """The agent that wrote this journal last."""
        return Author(
            self.fleet, *(str(self._meta(name, "")) for name in ("agent", "version", "instance_id"))
        )

    @property
    def trace_view(self) -> str:
        """The URL of the trace viewer, with `{trace_id}`, or empty if none is configured."""
        return str(self._meta("trace_view", ""))

    def trace_url(self, heartbeat: HeartbeatId) -> str:
        """Return the URL of this heartbeat's trace, or an empty string if no trace viewer is configured."""
        return trace_url(self.trace_view, heartbeat)

    @property
    def trace_successes(self) -> float:
        """The share of delivered heartbeats whose traces are exported, from 0 to 1."""
        return float(self._meta("trace_successes", 1.0))

    def is_processed(self, heartbeat: HeartbeatId, cursor: str) -> bool:
        """Return True if the reader `cursor`, such as `traces`, has handled any result of this heartbeat."""
        return (
            self._database.first(
                (
                    f"SELECT 1 FROM heartbeats WHERE {same_heartbeat('heartbeat', '?1')} AND position "
                    "<= ?2 LIMIT 1"
                ),
                (heartbeat, self.cursor(cursor)),
            )
            is not None
        )

    @property
    def regions(self) -> tuple[str, ...]:
        """The regions of the agent that writes this journal, from its latest heartbeats."""
        # An agent judges only what its own canaries should receive.
        latest = self.heartbeats_before(self.last_heartbeat() + 1, REGIONS_FROM, Closed)
        return tuple(sorted({one.labels.receiver.region for _, closed in latest for one in closed.settled}))

    def limit_time(self, within_s: float) -> None:
        """Make all queries of this reader raise JournalTimeout from `within_s` seconds from now on.

        SQLite checks the time after every 1000 instructions, so a very short query still succeeds.
        """
        end_at = monotonic() + within_s
        self._database.connected().set_progress_handler(lambda: monotonic() > end_at, 1000)

    def heartbeats_after(self, position: int, limit: int, failed: bool | None = None) -> list[ClosedRow]:
        """Return up to `limit` results of heartbeats after `position`, oldest first.

        `failed` selects those with a failure (True), those without (False), or all (None).
        """
        return list(
            self._database.query(
                (
                    f"SELECT position, body, failed FROM heartbeats WHERE {_ONLY[failed]} position > ? "
                    "ORDER BY position LIMIT ?"
                ),
                (position, limit),
                lambda found, body, failed: ClosedRow(found, unpack_closed(body), bool(failed)),
            )
        )

    def heartbeats_before[T](
        self, position: int, limit: int, as_type: type[T], failed: bool | None = None
    ) -> list[tuple[int, T]]:
        """Return up to `limit` results of heartbeats before `position`, newest first, each with its position.

        `as_type` is `Closed`, or a class with some of its fields, which is decoded faster. For `failed` see
        `heartbeats_after`.
        """
        return list(
            self._database.query(
                (
                    f"SELECT position, body FROM heartbeats WHERE {_ONLY[failed]} position < ? ORDER BY "
                    "position DESC LIMIT ?"
                ),
                (position, limit),
                lambda found, body: (found, msgspec.json.decode(unpacked(body), type=as_type)),
            )
        )

    def clock_history(self) -> ClockHistory | None:
        """Return where the clock of this journal has jumped, or None if no agent has stored that."""
        return self.note(CLOCK_NOTE, ClockHistory)

    def position_at(self, wall: float, after: int = 0) -> int:
        """Return the position after which all heartbeats are stored that were due since the Unix time `wall`.

        See `positions_between`.
        """
        ranges = self._position_ranges(wall, inf, after)
        return self._bisect(wall, *ranges[0])

    def positions_between(self, begin_wall: float, end_wall: float, after: int = 0) -> tuple[int, int]:
        """Return where the heartbeats are stored that were due between two Unix times.

        They are after the first position, and up to the second.
        They are approximate, because rows are in the order in which the results became known. If the clock
        has jumped, rows with other dates may lie between them. Rows up to the position `after` are ignored.
        """
        ranges = self._position_ranges(begin_wall, end_wall, after)
        return self._bisect(begin_wall, *ranges[0]), self._bisect(end_wall, *ranges[-1])

    def _position_ranges(self, begin_wall: float, end_wall: float, after: int) -> list[tuple[int, int]]:
        # Returns at least one range, which may be empty. Within each, the dates rise with the positions.
        newest = self.last_heartbeat()
        history = self.clock_history()
        spans = history.position_ranges("heartbeats", begin_wall, end_wall) if history else [(0, inf)]
        ranges = [(max(low, after), int(min(high, newest))) for low, high in spans]
        return [(low, high) for low, high in ranges if low < high] or [(newest, newest)]

    def _bisect(self, wall: float, low: int, high: int) -> int:
        # Returns the position of the last heartbeat that was due before `wall`, among those after `low` and
        # up to `high`.
        while low < high:
            middle = (low + high) // 2
            due_wall = self._database.first(
                (
                    "SELECT due_wall FROM heartbeats WHERE position > ? AND position <= ? ORDER BY "
                    "position LIMIT 1"
                ),
                (middle, high),
            )
            if due_wall is None or due_wall[0] >= wall:
                high = middle
            else:
                low = middle + 1
        return low

    def heartbeat_before(self, heartbeat: HeartbeatId, position: int) -> Closed | None:
        """Return the result that this heartbeat had before the one at `position`.

        It is None if there is none or it was pruned.
        """
        return self._last(f"{same_heartbeat('heartbeat', '?1')} AND position < ?2", heartbeat, position)

    def find(self, name: str) -> Closed | None:
        """Return the result of the heartbeat with this id or trace id, or None if the journal lacks it."""
        heartbeat = name if "." in name else self._heartbeat_of(name.lower())
        return self._last(same_heartbeat("heartbeat", "?1"), heartbeat)

    def _heartbeat_of(self, trace: str) -> str | None:
        # The trace id is computed from the heartbeat id and cannot be reversed, so this scans all ids: a
        # second for half a million.
        if not TRACE_ID.fullmatch(trace):
            return None
        names = self._database.query("SELECT DISTINCT heartbeat FROM heartbeats ORDER BY position DESC")
        return next((name for (name,) in names if trace_id(HeartbeatId(name)) == trace), None)

    def has(self, heartbeat: HeartbeatId, begin_wall: float, end_wall: float) -> bool:
        """Return True if the journal contains this heartbeat, and it was due between two Unix times."""
        found = self._database.first(
            (
                f"SELECT 1 FROM heartbeats WHERE {same_heartbeat('heartbeat', '?1')} AND due_wall >= ?2 AND "
                "due_wall < ?3 LIMIT 1"
            ),
            (heartbeat, begin_wall, end_wall),
        )
        return found is not None

    def last(self, failed_only: bool = False) -> Closed | None:
        """Return the newest heartbeat's result, or with `failed_only` of the newest failed one, or None."""
        return self._last("failed OR NOT ?", failed_only)

    def _last(self, condition: str, *values: object) -> Closed | None:
        # `condition` is SQL, and must be a constant of this file.
        closed: Closed | None = self._database.first(
            f"SELECT body FROM heartbeats WHERE {condition} ORDER BY position DESC LIMIT 1",
            values,
            unpack_closed,
        )
        return closed

    def last_heartbeat(self) -> int:
        """Return the position of the newest heartbeat, or 0 if there is none."""
        return int(self._database.first("SELECT max(position) FROM heartbeats")[0] or 0)

    def transitions_after(
        self, position: int, limit: int, only: Collection[type[Transition]] = TRANSITIONS.values()
    ) -> list[TransitionRow]:
        """Return up to `limit` transitions of the types `only` after `position`, oldest first."""
        return self._transitions(
            f"position > ? AND +{_any_of(only)} ORDER BY position LIMIT ?", position, limit
        )

    def last_transition(self, kind: type[Transition], up_to: int) -> TransitionRow | None:
        """Return the newest transition of the type `kind` up to the position `up_to`, or None."""
        condition = f"position <= ? AND {_any_of([kind])} ORDER BY position DESC LIMIT 1"
        return next(iter(self._transitions(condition, up_to)), None)

    def incident_changes(self, up_to: int, first: bool = False) -> list[TransitionRow]:
        """Return the latest `IncidentChanged` of each incident, or with `first` the earliest.

        They are in the order of the journal.
        Rows after the position `up_to` are ignored, and so are changes about which no alert is sent because
        of maintenance.
        """
        which = "min" if first else "max"
        return self._transitions(
            f"position IN (SELECT {which}(position) FROM transitions WHERE position <= ? AND event = ?"
            " AND coalesce(json_extract(CAST(body AS TEXT), '$.incident.maintenance'), '') = ''"
            " GROUP BY json_extract(CAST(body AS TEXT), '$.incident.id')) ORDER BY position",
            up_to,
            EVENT_NAMES[IncidentChanged],
        )

    def newest_transition(self) -> int:
        """Return the position of the newest transition, or 0 if there is none.

        Heartbeats have positions of their own.
        """
        return int(self._database.first("SELECT max(position) FROM transitions")[0] or 0)

    def _transitions(self, condition: str, *values: object) -> list[TransitionRow]:
        return list(
            self._database.query(
                f"SELECT position, wall, event, body FROM transitions WHERE {condition}",
                values,
                transition_row,
            )
        )

    def heartbeats_between(
        self,
        begin_wall: float,
        end_wall: float,
        positions: tuple[float, float] = (0, inf),
        failed: bool | None = None,
    ) -> Iterator[Closed]:
        """Yield the latest result of each heartbeat that was due between two Unix times.

        Rows are read one at a time. `positions` limits the rows that are searched to those after the first
        and up to the second. `failed` selects the heartbeats with a failure (True) or without one (False).

        The order is that in which these results were stored. The result does not change if an agent writes
        meanwhile.
        """
        return self._database.query(
            f"SELECT body FROM heartbeats AS one WHERE {_ONLY[failed]} position > ?3 AND position <= ?4"
            " AND due_wall >= ?1 AND due_wall < ?2 AND NOT EXISTS"
            f" (SELECT 1 FROM heartbeats AS later WHERE {same_heartbeat('later.heartbeat', 'one.heartbeat')}"
            " AND later.position > one.position AND later.position <= ?4) ORDER BY position",
            (begin_wall, end_wall, *positions),
            unpack_closed,
        )

    def transitions_before(self, end_wall: float, begin_wall: float = -inf) -> Iterator[TransitionRow]:
        """Yield the transitions before `end_wall`, oldest first.

        Of those before `begin_wall`, only the last of each type about each canary, build, shard,
        maintenance window and unresolved incident is yielded. These give the state at that time. They are
        searched among the last STATE_ROWS of each type, so the time does not grow with the journal. Rows are
        read one at a time.
        """
        paths = "'$.canary', '$.build', '$.shard', '$.window.id', '$.incident.id'"
        subject = f"json_extract(CAST(body AS TEXT), {paths})"
        latest = " UNION ALL ".join(
            f"SELECT * FROM (SELECT position, event, {subject} AS subject FROM transitions"
            f" WHERE event = '{name}' AND wall < :begin ORDER BY wall DESC LIMIT {STATE_ROWS})"
            for name in TRANSITIONS
        )
        state = f"SELECT max(position) FROM ({latest}) GROUP BY event, subject"
        # The index begins with the name of the event. A damaged name is read too, and so reported.
        within = (
            f"SELECT position FROM transitions WHERE event IN ({_STORED_NAMES})"
            " AND wall >= :begin AND wall < :end"
        )
        return self._database.query(
            "SELECT position, wall, event, body FROM transitions"
            f" WHERE position IN ({state} UNION ALL {within})"
            " AND (wall >= :begin OR json_extract(CAST(body AS TEXT), '$.change') IS NOT :resolved)"
            " ORDER BY position",
            {"begin": min(begin_wall, end_wall), "end": end_wall, "resolved": Change.RESOLVED.value},
            transition_row,
        )

    def transitions_since(
        self, since: Mapping[type[Transition], float], end_wall: float, last: float = inf, after: int = 0
    ) -> Iterator[Transition]:
        """Yield the events of some types, each from its own Unix time on, before `end_wall`.

        Only rows after the position `after` and up to `last` are read.
        """
        wanted = " OR ".join(f"({_any_of([kind])} AND wall >= ?)" for kind in since)
        return self._database.query(
            f"SELECT position, wall, event, body FROM transitions WHERE ({wanted}) AND wall < ? AND "
            "position <= ? AND position > ? ORDER BY position",
            (*since.values(), end_wall, last, after),
            lambda *row: transition_row(*row).event,
        )

    def probes_after(self, position: int, limit: int) -> list[ProbeRow]:
        """Return up to `limit` results of probes after `position`, oldest first."""
        return self._probes("position > ? ORDER BY position LIMIT ?", position, limit)

    def last_probe(self) -> int:
        """Return the position of the newest probe, or 0 if there is none."""
        if not self._has("probes"):
            return 0
        return int(self._database.first("SELECT max(position) FROM probes")[0] or 0)

    def failed_probes(
        self, begin_wall: float, end_wall: float, limit: int, function: str = ""
    ) -> list[ProbeRow]:
        """Return the last `limit` failed probes that were due between two Unix times, newest first.

        They are those of one function, or of all.
        """
        condition = (
            "failed AND ? IN ('', function) AND due_wall >= ? AND due_wall < ? ORDER BY position DESC LIMIT ?"
        )
        return self._probes(condition, function, begin_wall, end_wall, limit)

    def round(self, name: str) -> list[ProbeRow]:
        """Return the results of a round of probes, oldest first.

        `name` is the id of one of them, of the round, or of its trace.
        """
        trace = trace_id(HeartbeatId(f"{name}.")) if "." in name else name.lower()
        is_id = TRACE_ID.fullmatch(trace)
        return self._probes("trace = ? ORDER BY position", bytes.fromhex(trace)) if is_id else []

    def _probes(self, condition: str, *values: object) -> list[ProbeRow]:
        query = f"SELECT position, failed, planned, body FROM probes WHERE {condition}"
        return list(self._database.query(query, values, unpack_probe)) if self._has("probes") else []

    def attempts_after(self, position: int, limit: int) -> list[AttemptRow]:
        """Return up to `limit` attempts after `position`, oldest first."""
        return self._attempts("position > ? ORDER BY position LIMIT ?", position, limit)

    def attempt(self, name: str) -> AttemptRow | None:
        """Return the attempt with this id or trace id, or None if it is not in the journal."""
        trace = trace_id(HeartbeatId(name)) if "." in name else name.lower()
        return next(iter(self._attempts("trace = ?", trace)), None) if trace.isascii() else None

    def last_failed_attempt(self) -> AttemptRow | None:
        """Return the newest attempt that failed, or None."""
        return next(iter(self._attempts("failed ORDER BY position DESC LIMIT 1")), None)

    def _attempts(self, condition: str, *values: object) -> list[AttemptRow]:
        query = f"SELECT position, body FROM attempts WHERE {condition}"
        return list(self._database.query(query, values, unpack_attempt)) if self._has("attempts") else []

    def _has(self, table: str) -> bool:
        # A journal of an older format lacks tables until an agent writes it.
        return self._database.first("SELECT 1 FROM sqlite_master WHERE name = ?", (table,)) is not None

    def sum_rows(self, width_s: int, begin_wall: float, end_wall: float, table: str = "sums") -> list[bytes]:
        """Return the packed sums of one width that begin between two Unix times, in order.

        `canary.journal.sums` reads them.
        """
        return self._sums(table, "body", width_s, begin_wall, end_wall)

    def sum_walls(self, width_s: int, begin_wall: float, end_wall: float, table: str = "sums") -> list[float]:
        """Return the Unix times at which the rows of `sum_rows` begin."""
        return self._sums(table, "begin_wall", width_s, begin_wall, end_wall)

    def _sums(self, table: str, column: str, *values: float) -> list[Any]:
        if not self._has(table):
            return []
        rows = f"{table} WHERE width_s = ? AND begin_wall >= ? AND begin_wall < ? ORDER BY begin_wall"
        return list(self._database.query(f"SELECT {column} FROM {rows}", values, lambda value: value))

    def decoded[T](self, decode: Callable[[bytes], T], body: bytes) -> T:
        """Return `decode(body)` for a row of this journal.

        Raises JournalDamaged if the row is not as it was written.
        """
        found: T = self._database.first(
            "SELECT ?", (body,), decode
        )  # so that the damage is reported to the agent
        return found

    def incidents(self, open_only: bool = False, since_wall: float | None = None) -> list[Incident]:
        """Return the incidents with their latest state, oldest first.

        With `open_only`, only incidents that are not over are returned. With `since_wall`, incidents that
        ended before this Unix time are left out.

        An incident that is dated after the present, by a clock that has been corrected since, counts as older
        than the others.
        """
        incidents = list(
            self._database.query(
                "SELECT body FROM incidents WHERE resolved_wall IS NULL OR (NOT :open_only AND "
                "resolved_wall >= :since) ORDER BY opened_wall, id",
                {"open_only": open_only, "since": since_wall if since_wall is not None else 0.0},
                decode_incident,
            )
        )
        history = self.clock_history() if len(incidents) > 1 else None
        if history is not None and len(history.spans) > 1:
            incidents.sort(key=lambda incident: incident.opened_wall <= history.now_wall + PAUSE_MAX_S)
        return incidents

    def with_unwritten(self) -> Follower:
        """Return a reader whose incidents include the changes that the disk has refused."""
        return _WithUnwritten(self._database)

    def cursor(self, name: str) -> int:
        """Return the position of the last row that the reader `name` has processed, or 0 if there is none."""
        row = self._database.first("SELECT position FROM cursors WHERE name = ?", (name,))
        return int(row[0]) if row else 0

    def start_cursor(self, name: str, follows: str, first: int = 0) -> int:
        """Create the cursor `name` at the position `first`, unless it exists, and return its stored position.

        `follows` names the rows that the reader processes, and so those that count as unread: `heartbeats`
        (without a failure), `failures`, `probes`, `attempts`, `transitions` or `incidents` (their changes).
        Raises JournalUnwritable if the disk refuses the write.
        """
        self._follows[name] = follows
        with self._database.transaction() as database:
            database.execute("INSERT OR IGNORE INTO cursors VALUES (?, ?, ?)", (name, first, follows))
        return self.cursor(name)

    def remove_cursor(self, name: str) -> None:
        """Delete the cursor of a reader that no longer exists.

        Raises JournalUnwritable if the disk refuses the write.
        """
        with self._database.transaction() as database:
            database.execute("DELETE FROM cursors WHERE name = ?", (name,))

    def waiting(self) -> dict[str, int]:
        """Return the number of unprocessed rows by the name of each reader, such as the trace exporter."""
        cursors = list(self._database.query("SELECT name, position, follows FROM cursors"))
        return {
            name: self._database.first(
                f"SELECT count(*) FROM {FOLLOWED[follows]} AND position > ?", (position,)
            )[0]
            for name, position, follows in cursors
            if follows in FOLLOWED  # a later version may have other cursors
        }

    def size_bytes(self) -> int:
        """Return the size of all rows.

        The file may be larger, because SQLite keeps the space of deleted rows.
        """
        pages, free, page_bytes = (
            self._database.first(f"PRAGMA {name}")[0]
            for name in ("page_count", "freelist_count", "page_size")
        )
        return int((pages - free) * page_bytes)

    def advance_cursor(self, name: str, position: int, given_up: int = 0) -> None:
        """Save that the reader `name` has processed all rows up to `position`. A cursor never moves back.

        `given_up` is how many of these rows the reader had to skip; the journal keeps the total. Raises
        JournalUnwritable if the disk refuses the write.
        """
        with self._database.transaction() as database:
            database.execute(
                "INSERT INTO cursors (name, position) VALUES (?, ?)"
                " ON CONFLICT (name) DO UPDATE SET position = max(position, excluded.position)",
                (name, position),
            )
            if name in self._follows:
                database.execute("UPDATE cursors SET follows = ? WHERE name = ?", (self._follows[name], name))
            if given_up:
                count(database, f"dropped_refused_{name}", given_up)

    def notes[T](self, prefix: str, as_type: type[T]) -> dict[str, T]:
        """Return the notes whose names begin with `prefix`, each as an object of the class `as_type`.

        A note is a small record, such as a planned maintenance window. The keys of the result are the names
        without the prefix. A note that cannot be decoded is left out.
        """
        decode = msgspec.json.Decoder(as_type).decode
        notes = {}
        for name, text in self.note_texts(prefix).items():
            with suppress(msgspec.MsgspecError):
                notes[name] = decode(text)
        return notes

    def note[T](self, name: str, as_type: type[T]) -> T | None:
        """Return the note with this name, or None if there is none or it cannot be decoded."""
        return self.notes(name, as_type).get("")

    def note_texts(self, prefix: str) -> dict[str, str]:
        """Return the notes whose names begin with `prefix` as stored, by their names without it."""
        rows = self._database.query(
            "SELECT name, CAST(coalesce(value, '') AS BLOB) FROM meta WHERE substr(name, 1, ?) = ?",
            (len(prefix), prefix),
        )
        return {name.removeprefix(prefix): value.decode(errors="replace") for name, value in rows}

    def write_notes(self, notes: Mapping[str, object]) -> None:
        """Store notes by their names. A value of None deletes the note.

        Any process may call this while an agent writes the journal. Raises JournalUnwritable if the disk
        refuses the write.
        """
        with self._database.transaction() as database:
            for name, value in notes.items():
                if value is None:
                    database.execute("DELETE FROM meta WHERE name = ?", (name,))
                else:
                    store_note(database, name, value)

    def dropped(self) -> dict[str, int]:
        """Return how many rows were lost, by cause.

        The keys of the result are:

        * `heartbeats`: results of heartbeats that were deleted because of their age or the size of the
          journal
        * `probes`, `attempts`: results of probes, and attempts, that were deleted for the same reasons
        * `transitions`: other events, such as alarms, that were deleted for the same reasons
        * `unread_NAME`: deleted in this way before the reader NAME had processed them
        * `refused_NAME`: skipped by this reader, which could not use them
        * `unwritten`: never written, because the disk refused them for too long
        """
        rows = self._database.query("SELECT name, value FROM meta WHERE name LIKE 'dropped_%'")
        return {name.removeprefix("dropped_"): value for name, value in rows}

    def _meta(self, name: str, default: Any) -> Any:
        row = self._database.first("SELECT value FROM meta WHERE name = ?", (name,))
        return row[0] if row else default


class _WithUnwritten(Follower):
    def incidents(self, open_only: bool = False, since_wall: float | None = None) -> list[Incident]:
        latest = {incident.id: incident for incident in super().incidents(open_only, since_wall)}
        for event in UnwrittenEvents(self.path, 0.0).read():
            if isinstance(event, IncidentChanged):
                latest[event.incident.id] = event.incident
        from_wall = inf if open_only else since_wall or 0.0
        return [one for one in latest.values() if one.resolved_wall is None or one.resolved_wall >= from_wall]


@contextmanager
def follow(
    path: Path, must_exist: bool = True, *, check_every_s: float = CHECK_EVERY_S
) -> Iterator[Follower]:
    """Open a journal for reading, and yield a `Follower`.

    An agent may write the file meanwhile. If it replaces a damaged file, reading continues in the new one
    after at most `check_every_s`, and the positions continue. Neither the file nor its folder needs to be
    writable, except to save a cursor.

    With `must_exist`, raises JournalMissing if the file is missing, and JournalError if it cannot be read.
    Without it, the journal appears empty for that time, such as while an agent waits for its disk, and saving
    a cursor raises JournalUnwritable.
    """
    with closing(FollowedDatabase(path, must_exist, check_every_s)) as database:
        yield Follower(database)


def store_note(database: sqlite3.Connection, name: str, value: object) -> None:
    """Store a note that `Follower.note` returns. Call this function within a transaction."""
    database.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (name, msgspec.json.encode(value).decode()))


def count(database: sqlite3.Connection, name: str, more: int) -> None:
    """Add `more` to the counter `name` in the database, for example to the number of deleted rows.

    Call this function within a transaction.
    """
    database.execute(
        "INSERT INTO meta VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = value + excluded.value",
        (name, more),
    )


def _any_of(kinds: Collection[type[Transition]]) -> str:
    """Return an SQL condition that matches events of these types."""
    return f"event IN ({', '.join(repr(EVENT_NAMES[kind]) for kind in kinds)})"
