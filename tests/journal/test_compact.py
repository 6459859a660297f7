"""Compact rows are read back as they were written, and only ordinary heartbeats have one."""

import zlib

import pytest
from msgspec.structs import replace

from canary.events import FailedElsewhere, Shape, Stamp
from canary.journal.compact import CompactRows, is_compact
from canary.journal.rows import closed_on_wall, unpack_closed
from tests.journal.journals import opened
from tests.outputs.records import FAR, WALL_OFFSET_S, completed, heartbeat, labels, settled

ROW_OF_FORMAT_5 = (
    "9ec4bf78bbc8aea5f0ed96bb0e83300c452f1f94a1fc4f5551819850aad04e15ff8e79d831101e4a960edd822d4589efd121dfad"
    "2b33a5ca4f6b288fb7b999425973aeb23ce1ed092d4f445d44fb122b5de2d096725835d9dada722cb03cf7259485b05d0e4011ec"
    "1bcf6898b162190b9421202389609dd60664dfbc32c473bc13f64b843ea8261a0dfd9c28d547fba2053f05b838711a70581c0b39"
    "35fe2c9cef97ff380b77894444391cb8960795ab1a3bc0317f72509573d68d71753d19e8b97ab065312e75732d656173742d312d"
    "612e32cb000000000000000002cb4059800000000000cb41d954fc59800000cb40598010624dd2f2cb4059803126e978d5cb4059"
    "804189374bc7cb000000000000000092cb4059804189374bc7cb4059804189374bc792cb40598046cfb2b041cb40598851eb851e"
    "b8c0c4020000313925a6"
)
"""`arrived(2, 0.00432198, 0.13)` in hexadecimal, as an earlier version has written it.

It must never change.
"""


def arrived(seq, *latencies_s, shape=None, **changes):
    """Return a heartbeat that arrived at both receivers.

    `changes` are values of its result at the last receiver.
    """
    of = replace(heartbeat(seq, 100.0 + seq), shape=shape or Shape())
    near, far = (
        replace(one, received_at=of.due_at + latency_s)
        for one, latency_s in zip((settled(of), settled(of, FAR)), latencies_s or (0.004, 0.1), strict=True)
    )
    return completed(of, near, replace(far, **changes))


def test_ordinary_heartbeats_are_read_back_exactly():
    rows = CompactRows()
    for record in (
        arrived(1),
        arrived(2, 0.00432198, 0.13),
        arrived(3, stamp=Stamp.COALESCED),
        arrived(4, stamp=Stamp.USER),
        arrived(5, shape=Shape("größer\2", "large", "unicode")),
        replace(arrived(5), latency_error_s=None, round_trip_s=0.22),
        replace(arrived(6), latency_error_s=0.25, remote=True),
    ):
        body = rows.pack(record, WALL_OFFSET_S)
        assert is_compact(body)
        assert unpack_closed(body) == closed_on_wall(record.closed(), WALL_OFFSET_S)


def test_a_compact_row_of_format_5_is_read():
    assert unpack_closed(bytes.fromhex(ROW_OF_FORMAT_5)) == arrived(2, 0.00432198, 0.13).closed()


def test_a_row_has_the_labels_of_its_own_heartbeat():
    """The form of the heartbeat before must not be used if a field without a gap has changed."""
    rows, same = CompactRows(), arrived(5)
    records = [
        arrived(1),
        arrived(2, labels=labels("us-east-2", build="good-2")),
        arrived(3, labels=labels("us-east-3")),
        arrived(4, labels=replace(labels("us-east-3"), session="old")),
        same,
        replace(same, node="us-east-3"),
        replace(same, node="us-east-3", build="good-2"),
        completed(heartbeat(6), settled(heartbeat(6))),
        completed(heartbeat(6), replace(settled(heartbeat(6)), route=settled(heartbeat(6), FAR).route)),
        arrived(7),
    ]
    found = [unpack_closed(rows.pack(record, 0.0)) for record in records]
    assert found == [record.closed() for record in records]


def test_the_form_is_made_once_for_all_shapes_and_all_ages_of_sessions(monkeypatch):
    """Sessions are renewed all the time, and making a form takes as long as ten rows."""
    rows = CompactRows()
    rows.pack(arrived(1), 0.0)
    monkeypatch.setattr("canary.journal.compact.compress", pytest.fail)
    record = arrived(2, shape=Shape("b", "large"), labels=replace(labels("us-east-2"), session="old"))
    assert unpack_closed(rows.pack(record, 0.0)) == record.closed()


def test_a_heartbeat_with_spans_of_the_server_or_a_failure_elsewhere_is_stored_whole(path):
    plain, spanned, marked = arrived(1), arrived(2), arrived(3)
    spanned.arrivals.spans = {1: ("0123456789abcdef", 1.0)}
    with opened(path, wall_offset_s=0.0) as journal:
        journal.append([FailedElsewhere(marked.heartbeat.id, 1.0), plain, spanned, marked])
        found = [row.closed for row in journal.heartbeats_after(0, 10)]
    assert found == [plain.closed(), spanned.closed(), replace(marked.closed(), failed_elsewhere=True)]
    assert [one.fan_out_span_id for one in found[1].settled] == ["", "0123456789abcdef"]


def test_a_damaged_row_is_never_read():
    body = CompactRows().pack(arrived(1), 0.0)
    for place in range(1, len(body)):
        with pytest.raises(zlib.error):
            unpack_closed(body[:place] + bytes([body[place] ^ 4]) + body[place + 1 :])
    with pytest.raises(zlib.error):
        unpack_closed(body[:-1])
