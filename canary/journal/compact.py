"""Compact rows: the results of heartbeats that arrived everywhere in time.

Nearly all heartbeats of a sender differ only in a few values: the sequence number, the shape, and the times
and the age of the session at each receiver. So such a row has two parts. The *form* is the record as
compressed JSON, with gaps in place of these values. The writer makes it again only if a node or a build
changes. The second part are the values. This takes a tenth of the time of encoding the whole record.

Each row contains its form, although many rows have the same one. So a row can be read when all others are
deleted or damaged, and it is still smaller than the whole record would be.
"""

import zlib
from collections.abc import Sequence
from functools import lru_cache
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from canary.events import CanaryName, Closed, Labels, Shape, Stamp
from canary.journal.packing import compress, decompress
from canary.judge.batches import Completed

GAP, NAME, SHAPE = b"\0", b"\1", b"\2"
"""Stand in a form for a number, a stamp or an age, for the id of the heartbeat, and for its shape.

JSON itself never contains these characters.
"""

STAMPS, AGES = (Stamp.KERNEL, Stamp.COALESCED, Stamp.USER, None), ("new", "old")
"""A row has the index of each stamp, and of the age of each session, in these tuples.

The order is part of the file format.
"""

CHECKSUM_BYTES = 4

FORMS_READ = 128
"""Forms that a reader keeps. One with 60 receivers takes 40 kB."""

_ENCODE = msgspec.msgpack.Encoder().encode
_STAMP_TEXTS = [msgspec.json.encode(stamp) for stamp in STAMPS]
_AGE_TEXTS = [msgspec.json.encode(age) for age in AGES]
_ENDS = attrgetter("sender", "receiver")


class CompactRow(Struct, array_like=True, frozen=True, gc=False):
    """A compact row as it is stored, in MessagePack. A checksum follows."""

    form: bytes
    heartbeat: str
    offset_s: float
    """Unix time minus the time on the clock of all fields that end in `at`."""
    seq: int
    due_at: float
    due_wall: float
    sent_at: float
    answered_at: float
    at: float
    latency_error_s: float | None
    settled_at: list[float]
    received_at: list[float]
    latency_s: list[float] | None
    """None: the differences between the times of arrival and the due time.

    Only rows of format 5 may have others.
    """
    stamps: bytes
    shape_and_ages: tuple[Shape, bytes] | None = None
    """None in rows of format 5, whose form contains them."""


class _Form(NamedTuple):
    packed: bytes
    fixed: tuple[object, ...]
    """The fields without a gap that are not in `labels`."""
    labels: tuple[Labels, ...]
    """Those of the last heartbeat."""
    ages: bytes


class CompactRows:
    """Packs the results of heartbeats that arrived everywhere in time into compact rows."""

    def __init__(self) -> None:
        self._forms: dict[CanaryName, _Form] = {}
        """By sender."""

    def pack(self, record: Completed, offset_s: float) -> bytes | None:
        """Return the row for one heartbeat, or None if it needs a whole record.

        It needs one if the server names its spans or the message.
        `offset_s` is the number of seconds to add to each time.
        """
        table, heartbeat = record.arrivals, record.heartbeat
        if table.spans or record.message_id:
            return None
        form = self._form(record)
        row = _ENCODE(
            CompactRow(
                form.packed,
                heartbeat.id,
                offset_s,
                heartbeat.seq,
                heartbeat.due_at,
                heartbeat.due_wall,
                record.sent_at,
                record.answered_at,
                record.at,
                record.latency_error_s,
                table.settled_at.tolist(),
                table.received_at.tolist(),
                None,
                bytes(map(STAMPS.index, table.stamps)),
                (heartbeat.shape, form.ages),
            )
        )
        return row + zlib.crc32(row).to_bytes(CHECKSUM_BYTES)

    def _form(self, record: Completed) -> _Form:
        sender, labels = record.heartbeat.sender, record.arrivals.labels
        routes, shard = record.arrivals.routes, record.heartbeat.shard
        fixed = (
            routes,
            shard,
            record.node,
            record.build,
            record.remote,
            record.round_trip_s,
            record.http_version,
        )
        form = self._forms.get(sender)
        if form is not None and form.labels is labels and form.fixed == fixed:
            return form
        if form is not None and form.fixed == fixed and [*map(_ENDS, form.labels)] == [*map(_ENDS, labels)]:
            packed = form.packed
        else:
            packed = compress(_form_text(record.closed()), 6)
        ages = bytes([AGES.index(one.session) for one in labels])
        form = self._forms[sender] = _Form(packed, fixed, labels, ages)
        return form


def _form_text(closed: Closed) -> bytes:
    gap, name, shape = Raw(GAP), Raw(NAME), Raw(SHAPE)
    settled = [
        replace(
            one,
            heartbeat=name,
            at=gap,
            received_at=gap,
            latency_s=gap,
            stamp=gap,
            labels=replace(one.labels, shape=shape, session=gap),
        )
        for one in closed.settled
    ]
    return msgspec.json.encode(
        replace(
            closed,
            heartbeat=replace(closed.heartbeat, id=name, seq=gap, due_at=gap, due_wall=gap, shape=shape),
            sent_at=gap,
            answered_at=gap,
            settled=settled,
            at=gap,
            latency_error_s=gap,
        )
    )


def is_compact(body: bytes) -> bool:
    """Return True if a heartbeat's database row is a compact one, and False if it is a whole record."""
    # MessagePack begins an array of 14 or 15 with these bytes. zlib begins with another one.
    return body[:1] in (b"\x9e", b"\x9f")


def compact_text(body: bytes) -> bytes:
    """Return the JSON text of a compact row, with all gaps filled.

    Raises zlib.error if the row is damaged.
    """
    packed, checksum = body[:-CHECKSUM_BYTES], body[-CHECKSUM_BYTES:]
    if zlib.crc32(packed).to_bytes(CHECKSUM_BYTES) != checksum:
        raise zlib.error("wrong checksum")
    row = _DECODER.decode(packed)
    offset_s, due_at = row.offset_s, row.due_at
    shape, ages = row.shape_and_ages or (None, b"")
    columns = [
        _texts([at + offset_s for at in row.settled_at]),
        _texts([at + offset_s for at in row.received_at]),
        _texts(row.latency_s or [at - due_at for at in row.received_at]),
        [_STAMP_TEXTS[code] for code in row.stamps],
        *([[_AGE_TEXTS[code] for code in ages]] if ages else []),
    ]
    on_routes = chain.from_iterable(zip(*columns, strict=True))
    times = due_at + offset_s, row.due_wall, row.sent_at + offset_s, row.answered_at + offset_s
    values = [*_texts((row.seq, *times)), *on_routes, *_texts((row.at + offset_s, row.latency_error_s))]
    pieces = _pieces(row.form)
    text = [b""] * (2 * len(pieces) - 1)
    text[0::2] = pieces
    text[1::2] = values
    named = b"".join(text).replace(NAME, msgspec.json.encode(row.heartbeat))
    return named.replace(SHAPE, msgspec.json.encode(shape))


_DECODER = msgspec.msgpack.Decoder(CompactRow)


def _texts(numbers: Sequence[float | None]) -> list[bytes]:
    """Return each number as JSON."""
    return msgspec.json.encode(numbers)[1:-1].split(b",")


@lru_cache(FORMS_READ)
def _pieces(form: bytes) -> list[bytes]:
    """Return the text between the gaps of a form."""
    return decompress(form).split(GAP)
