"""File format of the journal: its tables, and the conversion between events and rows.

All times in the file are Unix times. The `..._on_wall` functions convert an event from the monotonic clock of
the agent that wrote it, so the `at` fields of an event that was read back are Unix times. This module opens
no file.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple, get_args

import msgspec
from msgspec.structs import replace

from canary.events import (
    EVENT_NAMES,
    Alarm,
    Attached,
    Attempted,
    Blind,
    ClockWrong,
    Closed,
    Detached,
    Heartbeat,
    IncidentChanged,
    MaintenanceChanged,
    Probed,
    Settled,
    Skipped,
    Stalled,
    Tolerated,
    trace_id,
)
from canary.journal.compact import compact_text, is_compact
from canary.journal.old_records import up_to_date
from canary.journal.packing import compress, decompress

Transition = (
    Alarm
    | IncidentChanged
    | Attached
    | Detached
    | Skipped
    | Stalled
    | Blind
    | Tolerated
    | MaintenanceChanged
    | ClockWrong
)
"""The events that the journal keeps beside heartbeats."""

SCHEMA_VERSION = 8

READABLE = (1, 2, 3, 4, 5, 6, 7, SCHEMA_VERSION)
"""The formats that this version reads.

Format 1 has no heartbeat shapes, no leaks and no `blind` events; its rows are read with the defaults of these
fields. Before format 3, all cursors counted heartbeats, and failed heartbeats had no index; the next agent
that writes the file adds both.

Format 4 has `maintenance` events, which earlier versions cannot read.

Format 5 has compact rows of heartbeats (`canary/journal/compact.py`), and its index of heartbeat ids begins
with the sequence number. The next agent that writes an older file replaces the index.

In format 6, the shape of a heartbeat and the ages of the sessions are no longer in the form of a compact row,
but beside it.

Format 7 has sums (`canary/journal/sums/`). The next agent that writes an older file makes them from its rows.

Format 8 has probes and their sums, and incidents of other functions than text. It may have the table
`attempts`, which the versions that do not know it leave alone.
"""

APPLICATION_ID = 0x634E5259
"""ASCII "cNRY", in the header of the file: distinguishes a journal from any other SQLite file."""


_SEQ = "substr({0}, length(rtrim({0}, '0123456789')) + 1)"
"""SQL for the sequence number at the end of a heartbeat id, such as `42` in `k3x9.us-east-1.42`."""

INDEXES = (
    (
        f"CREATE INDEX IF NOT EXISTS heartbeats_by_seq ON heartbeats ({_SEQ.format('heartbeat')}, heartbeat, "
        "position)"
    ),
    "CREATE INDEX IF NOT EXISTS heartbeats_failed ON heartbeats (position) WHERE failed",
    "CREATE INDEX IF NOT EXISTS transitions_by_event ON transitions (event, wall)",
)
"""The first index finds a heartbeat by its id. It begins with the sequence number, which is about the same
for the new heartbeats of all senders. So they are written to the same few pages, and pages are most of the
cost of a transaction.

A query for the newest transitions writes `+event`, so that SQLite searches by position, and not through all
events of a type.
"""

SUMS_TABLE = """CREATE TABLE IF NOT EXISTS sums (
    width_s INTEGER NOT NULL, begin_wall REAL NOT NULL, body BLOB NOT NULL,
    PRIMARY KEY (width_s, begin_wall))"""

PROBE_TABLES = (
    """CREATE TABLE IF NOT EXISTS probes (
    position INTEGER PRIMARY KEY AUTOINCREMENT, trace BLOB NOT NULL, function TEXT NOT NULL,
    due_wall REAL NOT NULL, failed INTEGER NOT NULL, planned INTEGER NOT NULL, body BLOB NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS probes_by_trace ON probes (trace)",
    "CREATE INDEX IF NOT EXISTS probes_failed ON probes (position) WHERE failed",
    """CREATE TABLE IF NOT EXISTS probe_sums (
    width_s INTEGER NOT NULL, begin_wall REAL NOT NULL, body BLOB NOT NULL,
    PRIMARY KEY (width_s, begin_wall))""",
)

ATTEMPT_TABLES = (
    """CREATE TABLE IF NOT EXISTS attempts (
    position INTEGER PRIMARY KEY AUTOINCREMENT, trace TEXT NOT NULL, wall REAL NOT NULL,
    failed INTEGER NOT NULL, body BLOB NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS attempts_by_trace ON attempts (trace)",
)

SCHEMA = f"""
CREATE TABLE open (heartbeat TEXT PRIMARY KEY, sent_wall REAL NOT NULL, body BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE heartbeats (
    position INTEGER PRIMARY KEY AUTOINCREMENT, heartbeat TEXT NOT NULL, shard TEXT NOT NULL,
    due_wall REAL NOT NULL, failed INTEGER NOT NULL, body BLOB NOT NULL);
CREATE TABLE incidents (
    id TEXT PRIMARY KEY, opened_wall REAL NOT NULL, resolved_wall REAL, body BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE transitions (
    position INTEGER PRIMARY KEY AUTOINCREMENT, wall REAL NOT NULL, event TEXT NOT NULL, body BLOB NOT NULL);
{"; ".join(INDEXES)};
CREATE TABLE cursors (
    name TEXT PRIMARY KEY, position INTEGER NOT NULL,
    follows TEXT NOT NULL DEFAULT 'heartbeats') WITHOUT ROWID;
CREATE TABLE meta (name TEXT PRIMARY KEY, value) WITHOUT ROWID;
{SUMS_TABLE};
{"; ".join(PROBE_TABLES)};
{"; ".join(ATTEMPT_TABLES)};
"""

FOLLOWED = {
    "heartbeats": "heartbeats WHERE NOT failed",
    "failures": "heartbeats WHERE failed",
    "transitions": "transitions WHERE true",
    "incidents": f"transitions WHERE +event = '{EVENT_NAMES[IncidentChanged]}'",
    "probes": "probes WHERE true",
    "attempts": "attempts WHERE true",
}
"""What a cursor can count -> the rows that it counts, in SQL.

Failed heartbeats have a cursor of their own because they are exported before the others.
"""

TRANSITIONS: dict[str, type[Transition]] = {EVENT_NAMES[kind]: kind for kind in get_args(Transition)}
"""Event name in the file -> event type."""

PROBES = "probes (trace, function, due_wall, failed, planned, body)"
"""The table of probes with the columns that `probe_values` returns."""

ATTEMPTS = "attempts (trace, wall, failed, body)"
"""The table of attempts with the columns that `attempt_values` returns."""

SUMMED_NOTE = "probes.summed"
"""The name of the note with the position of the last probe that is in the stored sums."""

WINDOW_NOTE = "maintenance.window."
"""The name of a note with a maintenance window is this prefix and the id of the window."""

_PROBE_SKELETON = (
    b'{"id":"","function":"","shard":"","sender":{"region":"","node":"","build":"","canary":""},"due_at":17,"due_wall":17,"at":17,'
    b'"observations":[{"receiver":{"region":"","node":"","build":"","canary":""},"failed":"undelivered","latency_s":null,"reason":"",'
    b'"is_judged":false},{"receiver":{"region":"","node":"","build":"","canary":""},"failed":null,"latency_s":0.0,"reason":"",'
    b'"is_judged":true}],"steps":[{"name":"","canary":"","began_at":17,"at":17,"error":"","remedy":"","span_id":""},{"name":"",'
    b'"canary":"","began_at":17,"at":17,"error":"","remedy":"","span_id":""}],"remedy":""}'
)
"""Preset dictionary for compressing probes.

It is part of the file format: if one byte of it changes, no existing row can be read.
"""

_PROBE_DECODER = msgspec.json.Decoder(Probed)


def same_heartbeat(one: str, other: str) -> str:
    """Return an SQL condition that two heartbeat ids are equal. It uses the index of the table `heartbeats`.

    `one` and `other` are names of columns, or numbered parameters such as `?1`.
    """
    # With `=` in place of `IS`, SQLite puts a parameter into the indexed expression, and then reads the whole
    # table.
    return f"{_SEQ.format(one)} = {_SEQ.format(other)} AND {one} IS {other}"


class Author(NamedTuple):
    """The agent that writes a journal: its fleet, host name and version."""

    fleet: str
    agent: str = ""
    version: str = ""
    instance_id: str = ""
    """Its `service.instance.id`, which differs between the agents of one host.

    Empty in journals of older versions.
    """


@dataclass(frozen=True, slots=True)
class Unsettled:
    """A heartbeat that was sent and has no complete result yet.

    Its `due_at` is on the clock of the current run.
    """

    heartbeat: Heartbeat
    sent_wall: float


@dataclass(frozen=True, slots=True)
class ClosedRow:
    """A row with the result of one heartbeat. If the result changes later, another row is added."""

    position: int
    closed: Closed
    failed: bool
    """Whether anything went wrong with it: a route, a look-up, a leak or the send."""


@dataclass(frozen=True, slots=True)
class TransitionRow:
    """A database row with a transition: an event such as an alarm or a lost connection."""

    position: int
    wall: float
    event: Transition
    agent: str = ""
    """The name of the agent that reported the event, if several journals are read as one."""


@dataclass(frozen=True, slots=True)
class ProbeRow:
    """A row with the result of one probe. All its times are Unix times."""

    position: int
    probed: Probed
    failed: bool
    is_planned: bool
    """True if it ended during a maintenance window of its shard."""


@dataclass(frozen=True, slots=True)
class AttemptRow:
    """A row with an attempt that has a trace, in Unix time."""

    position: int
    attempt: Attempted


def attempt_values(attempt: Attempted, offset_s: float) -> tuple[Any, ...]:
    """Return the row of an attempt. `offset_s` is added to each monotonic time."""
    stored = replace(attempt, began_at=attempt.began_at + offset_s, at=attempt.at + offset_s)
    return trace_id(stored.id), stored.at, bool(stored.error), compress(msgspec.json.encode(stored))


def unpack_attempt(position: int, body: bytes) -> AttemptRow:
    return AttemptRow(position, msgspec.json.decode(decompress(body), type=Attempted))


def pack_closed(closed: Closed) -> bytes:
    """Encode the result of a heartbeat as compressed JSON."""
    return compress(msgspec.json.encode(closed))


def unpack_closed(body: bytes) -> Closed:
    """Decode the result of a heartbeat from its row, which may be of an earlier format."""
    return msgspec.json.decode(unpacked(body), type=Closed)


def unpacked(body: bytes) -> bytes:
    """Return the JSON text of a heartbeat's database row. Raises zlib.error if the row is damaged."""
    return compact_text(body) if is_compact(body) else decompress(body)


def transition_row(position: int, wall: float, name: str, body: bytes) -> TransitionRow:
    return TransitionRow(position, wall, up_to_date(msgspec.json.decode(body, type=TRANSITIONS[name])))


def probe_values(probed: Probed, offset_s: float, is_planned: bool) -> tuple[Any, ...]:
    """Return the row of a probe.

    `offset_s` is added to each monotonic time, and the result is rounded to microseconds.
    """

    def wall(at: float) -> float:
        return round(at + offset_s, 6)

    stored = replace(
        probed,
        due_at=wall(probed.due_at),
        at=wall(probed.at),
        steps=tuple(replace(one, began_at=wall(one.began_at), at=wall(one.at)) for one in probed.steps),
        observations=tuple(
            replace(one, latency_s=one.latency_s and round(one.latency_s, 6)) for one in probed.observations
        ),
    )
    body = compress(msgspec.json.encode(stored), skeleton=_PROBE_SKELETON)
    trace = bytes.fromhex(trace_id(probed.id))
    return trace, probed.function, probed.due_wall, probed.has_failed, is_planned, body


def unpack_probe(position: int, failed: int, planned: int, body: bytes) -> ProbeRow:
    return ProbeRow(
        position, _PROBE_DECODER.decode(decompress(body, _PROBE_SKELETON)), bool(failed), bool(planned)
    )


def closed_on_wall(closed: Closed, offset_s: float) -> Closed:
    """Return a copy of `closed` in Unix time: `offset_s` is added to each monotonic time."""
    return replace(
        closed,
        heartbeat=heartbeat_on_wall(closed.heartbeat, offset_s),
        sent_at=closed.sent_at + offset_s,
        answered_at=_shifted(closed.answered_at, offset_s),
        looks=tuple(
            replace(look, began_at=look.began_at + offset_s, at=look.at + offset_s) for look in closed.looks
        ),
        settled=tuple(_settled_on_wall(settled, offset_s) for settled in closed.settled),
        at=closed.at + offset_s,
    )


def heartbeat_on_wall(heartbeat: Heartbeat, offset_s: float) -> Heartbeat:
    return replace(heartbeat, due_at=heartbeat.due_at + offset_s)


def _settled_on_wall(settled: Settled, offset_s: float) -> Settled:
    return replace(settled, at=settled.at + offset_s, received_at=_shifted(settled.received_at, offset_s))


def transition_on_wall(event: Transition, offset_s: float) -> Transition:
    if isinstance(event, Alarm):
        return replace(event, at=event.at + offset_s, onset_at=event.onset_at + offset_s)
    if isinstance(event, Skipped):
        return replace(event, at=event.at + offset_s, due_at=event.due_at + offset_s)
    if isinstance(event, Blind | ClockWrong):
        return replace(event, at=event.at + offset_s, since_at=event.since_at + offset_s)
    return replace(event, at=event.at + offset_s)


def _shifted(at: float | None, offset_s: float) -> float | None:
    return None if at is None else at + offset_s
