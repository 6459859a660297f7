"""A heartbeat is encoded in a chat message and recognised in a received one."""

import json
import unicodedata
from hashlib import blake2b
from itertools import product
from math import inf
from string import ascii_lowercase, digits

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from canary import wire
from canary.events import (
    CanaryName,
    EarlierSend,
    Heartbeat,
    HeartbeatId,
    ReportingHeartbeat,
    SendAnswer,
    SenderReport,
    Shape,
)

FLEET = "drill"
thorough = settings(max_examples=3 * settings().max_examples)
HEARTBEAT = Heartbeat(
    id=wire.heartbeat_id("e1", "us-east-1", 42),
    sender=CanaryName("us-east-1"),
    shard="us-east",
    seq=42,
    due_at=12.5,
    due_wall=1607513280.25,
)

names = st.text(ascii_lowercase + digits + "-", min_size=1, max_size=22)
SHAPES = [Shape("c:h", size, text) for size, text in product(("small", "large"), ("ascii", "unicode"))]
heartbeats = st.builds(
    lambda epoch, sender, shard, seq, at, wall, shape: Heartbeat(
        wire.heartbeat_id(epoch, sender, seq), CanaryName(sender), shard, seq, at, wall, shape
    ),
    names,
    names,
    names,
    st.integers(0, 2**53),
    st.floats(0, 1e9),
    st.floats(0, 4e9),
    st.sampled_from(SHAPES),
)
jsons = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=4),
    max_leaves=5,
)


def message(heartbeat: Heartbeat = HEARTBEAT) -> dict:
    """Return the message as it arrives from the chat."""
    return json.loads(json.dumps(wire.encode(heartbeat, FLEET, 1.0)))


def test_the_message_is_silent_and_describes_itself():
    encoded = message()
    assert (encoded["id"], encoded["silent"]) == ("e1.us-east-1.42", True)
    assert encoded["text"] == "heartbeat 42 of us-east-1"
    body = encoded[wire.FIELD]
    assert (body["seq"], body["period_ms"]) == (42, 1000)
    assert int(body["due_ns"]) == pytest.approx(
        1607513280_250_000_000, abs=1000
    )  # the precision of a float in seconds
    assert body["traceparent"] == HEARTBEAT.traceparent
    assert wire.encode(HEARTBEAT, FLEET, 0.25)[wire.FIELD]["period_ms"] == 250


def test_the_custom_field_is_within_the_shards_limits():
    long = Heartbeat(
        wire.heartbeat_id("e" * 16, "c" * 64, 10**15), CanaryName("c" * 64), "s", 10**15, 0.0, 1.6e9
    )
    assert len(json.dumps(message(long))) < 1024 < 5000
    assert len(long.id) <= 255
    assert not set(long.id) & {",", "%"}


def shaped(shape: Shape, sender: str = "us-east-1") -> dict:
    return message(structs.replace(HEARTBEAT, sender=CanaryName(sender), shape=shape))


@pytest.mark.parametrize("shape", SHAPES, ids=str)
@pytest.mark.parametrize("sender", ["a", "a" * 64])
def test_size_and_alphabet_of_the_message_follow_the_shape(shape: Shape, sender: str):
    encoded = shaped(shape, sender)
    packed = json.dumps(encoded, ensure_ascii=False).encode()  # without the fields that the shard adds
    assert (len(packed) > 4096 + 256) is (shape.size == "large")
    assert encoded["text"].isascii() is (shape.text == "ascii")
    assert len(encoded["text"].encode()) <= 5000
    assert len(json.dumps(encoded[wire.FIELD])) < 1024


def test_a_small_heartbeat_is_much_smaller_than_4096_bytes():
    assert len(json.dumps(shaped(Shape(text="unicode"), "a" * 64))) < 2048


def test_unicode_texts_have_several_scripts_and_are_normalised():
    text = shaped(Shape(text="unicode"))["text"]
    assert unicodedata.normalize("NFC", text) == text
    scripts = {unicodedata.name(letter).split()[0] for letter in text if letter.isalpha()}
    assert {"LATIN", "GREEK", "CYRILLIC", "HEBREW", "CJK", "HANGUL"} <= scripts
    assert {len(letter.encode()) for letter in text} == {1, 2, 3, 4}


@thorough
@given(heartbeats, jsons, st.randoms(use_true_random=False))
def test_a_heartbeat_is_intact_in_any_order_of_its_fields_and_beside_those_of_the_shard(
    heartbeat, extra, random
):
    encoded = message(heartbeat)
    items = list(encoded[wire.FIELD].items())
    random.shuffle(items)
    answered = {**encoded, wire.FIELD: dict(items), "created_at": extra, "html": extra, "user": extra}
    for received in (encoded, answered):
        assert wire.recognise(received, FLEET) == wire.Recognised(heartbeat.id, intact=True)


ALTERABLE = ["version", "seq", "period_ms", "due_ns", "traceparent", "digest"]


@thorough
@given(st.sampled_from(["id", "text"]), st.text())
def test_a_changed_id_or_text_is_detected(field, value):
    altered = message()
    if value == altered[field]:
        return
    altered[field] = value
    assert wire.recognise(altered, FLEET) == wire.Recognised(altered["id"], intact=False)


@thorough
@given(st.sampled_from(ALTERABLE), jsons)
def test_a_changed_field_is_detected(field, value):
    altered = message()
    if str(value) == str(altered[wire.FIELD][field]):
        return  # a shard may return 42 as "42"
    altered[wire.FIELD][field] = value
    assert wire.recognise(altered, FLEET) == wire.Recognised(HEARTBEAT.id, intact=False)


@pytest.mark.parametrize("field", ALTERABLE)
def test_a_missing_field_is_detected(field):
    altered = message()
    del altered[wire.FIELD][field]
    assert wire.recognise(altered, FLEET) == wire.Recognised(HEARTBEAT.id, intact=False)


@thorough
@given(st.text(min_size=1).filter(lambda name: name not in message()[wire.FIELD]), jsons)
def test_an_additional_field_is_detected(field, value):
    altered = message()
    altered[wire.FIELD][field] = value
    assert wire.recognise(altered, FLEET) == wire.Recognised(HEARTBEAT.id, intact=False)


@pytest.mark.parametrize("field", ["id", "text"])
def test_a_message_without_id_is_no_heartbeat_and_one_without_text_is_not_intact(field):
    altered = message()
    del altered[field]
    seen = wire.recognise(altered, FLEET)
    assert seen is None if field == "id" else not seen.intact


def test_a_heartbeat_of_another_fleet_is_not_recognised():
    assert wire.recognise(message(), "another") is None


def test_only_a_heartbeat_of_this_fleet_has_a_due_time():
    assert wire.due_wall(message(), FLEET) == pytest.approx(HEARTBEAT.due_wall, abs=1e-5)
    assert wire.due_wall(message(), "another") == wire.due_wall({}, FLEET) == inf


@thorough
@given(jsons)
def test_an_invalid_due_time_raises_nothing(due):
    assert isinstance(wire.due_wall({wire.FIELD: {"fleet": FLEET, "due_ns": due}}, FLEET), float)


@thorough
@given(jsons, jsons, jsons)
def test_invalid_messages_are_not_recognised_and_raise_nothing(name, text, body):
    assert wire.recognise({"id": name, "text": text, wire.FIELD: body}, FLEET) is None


@thorough
@given(jsons, st.dictionaries(st.text(), jsons, max_size=3))
def test_an_invalid_message_of_this_fleet_is_not_intact_and_raises_nothing(text, body):
    junk = {"id": "e1.x.1", "text": text, wire.FIELD: {**body, "fleet": FLEET}}
    assert wire.recognise(junk, FLEET) == wire.Recognised("e1.x.1", intact=False)


def test_a_message_nested_too_deep_to_encode_is_not_intact_and_raises_nothing():
    deep: list = []
    for _ in range(3000):
        deep = [deep]
    message = wire.encode(HEARTBEAT, FLEET, 1.0)
    message[wire.FIELD] |= {"due_ns": deep}
    assert wire.recognise(message, FLEET) == wire.Recognised(HEARTBEAT.id, intact=False)
    assert wire.due_wall(message, FLEET) == inf


# --- the report for other agents ----------------------------------------------------------------------------

EARLIER = (
    EarlierSend(1.0, SendAnswer.ACCEPTED, 0.002, 0.035, "us-1", "good-1"),
    EarlierSend(2.0, SendAnswer.ACCEPTED, 0.0, 0.04, "us 2", "good-1"),
    EarlierSend(3.0, SendAnswer.UNANSWERED, 0.0, 5.0, "us-1", "good-1"),
    EarlierSend(4.0, SendAnswer.SKIPPED, 0.0, 0.0, "us-1", "good-1"),
    EarlierSend(5.0, SendAnswer.ACCEPTED, 0.0, 0.04, "us-1", "good-0"),
)
REPORT = SenderReport("3f2a", -0.5, 0.0015, 0.25, "us-1", "good-1", EARLIER)


def reporting(report: SenderReport) -> ReportingHeartbeat:
    return ReportingHeartbeat(**structs.asdict(HEARTBEAT), report=report)


def origin(received: dict) -> wire.Origin | None:
    seen = wire.recognise(received, FLEET)
    assert seen is not None
    return wire.read_origin(seen)


def arrived(report: SenderReport) -> SenderReport:
    return origin(message(reporting(report))).report


def report_with(**fields: object) -> SenderReport | None:
    """Return what a receiver reads if these fields replace those of a heartbeat with `REPORT`."""
    body = message(reporting(REPORT))[wire.FIELD] | fields
    return wire.read_origin(wire.Recognised(HEARTBEAT.id, True, body)).report


def test_a_report_arrives_as_it_was_sent():
    due_wall = pytest.approx(HEARTBEAT.due_wall, abs=1e-6)
    assert origin(message(reporting(REPORT))) == wire.Origin(42, due_wall, 1.0, REPORT)


def test_a_report_is_written_as_the_agents_of_other_versions_read_it():
    earlier = tuple(
        EarlierSend(float(ago_s), answer, 0.002, 0.035, "us-1", "good-1")
        for ago_s, answer in enumerate(
            (
                SendAnswer.ACCEPTED,
                SendAnswer.REFUSED,
                SendAnswer.UNANSWERED,
                SendAnswer.SKIPPED,
                SendAnswer.WAITING,
            ),
            1,
        )
    )
    encoded = message(reporting(structs.replace(REPORT, earlier=earlier)))
    head, *entries = encoded[wire.FIELD]["report"].split(";")
    assert head == "3f2a -500000 1500 250 us-1 good-1"
    assert entries == [f"{number}000 {letter} 2 35" for number, letter in enumerate("arusw", 1)]


def test_the_last_twelve_heartbeats_fit_in_a_report():
    twelve = tuple(
        EarlierSend(60.0 * n, SendAnswer.ACCEPTED, 0.1, 5.0, "us-east-1", "good-1") for n in range(1, 13)
    )
    report = SenderReport("3f2a9c", -0.5, 0.0015, 0.25, "us-east-1", "good-1", twelve)
    assert arrived(report) == report


def test_a_lag_below_zero_is_reported_as_none():
    """It is a difference of two clocks."""
    assert arrived(structs.replace(REPORT, lag_s=-0.01)) == structs.replace(REPORT, lag_s=0.0)


def test_an_unknown_error_and_unknown_names_stay_unknown():
    unknown = SenderReport("", 0.0, None, 0.0)
    assert arrived(unknown) == unknown


def test_machines_whose_clocks_differ_are_reported_in_a_field_of_their_own():
    """An older version ignores the field, and still reads the report."""
    early = structs.replace(REPORT, early=(("3f2a", 2.95), ("99", 0.7)))
    assert arrived(early) == early
    assert "early" not in message(reporting(REPORT))[wire.FIELD]


def test_only_four_machines_are_reported_to_respect_the_limits_of_the_chat():
    many = tuple((f"{number:x}", float(number)) for number in range(1, 100))
    encoded = message(reporting(structs.replace(REPORT, early=many)))
    assert origin(encoded).report.early == many[:4]
    assert len(report_with(early=";".join(f"{machine} 1000" for machine, _ in many)).early) == 4


def test_fields_about_the_sender_that_are_far_too_long_are_ignored():
    body = message(reporting(REPORT))[wire.FIELD]
    earlier = ";1000 a 0 5"
    assert report_with(report=body["report"] + earlier * 10) is not None
    assert report_with(report=body["report"] + earlier * wire.READ_CHARS_MAX) is None
    assert report_with(early="3f2a 5;" * wire.READ_CHARS_MAX) == REPORT


@pytest.mark.parametrize("text", ["", "3f2a", "3f2a -5", "xyz 5", 7, None, ["3f2a 5"]])
def test_an_invalid_field_about_clocks_is_ignored(text):
    assert report_with(early=text) == REPORT


FAILED = tuple(wire.heartbeat_id("k3x9", f"us-east-at-us-{seq % 3}", seq) for seq in range(1, 9))


def test_failed_heartbeats_are_named_in_a_field_of_their_own():
    """An older version ignores the field, and still reads the report."""
    failed = structs.replace(REPORT, failed=FAILED[:2])
    assert message(reporting(failed))[wire.FIELD]["failed"] == "k3x9.us-east-at-us-1 1;k3x9.us-east-at-us-2 2"
    assert arrived(failed) == failed
    assert set(arrived(structs.replace(REPORT, failed=FAILED)).failed) == set(FAILED)
    assert "failed" not in message(reporting(REPORT))[wire.FIELD]


def test_the_errors_among_the_failed_heartbeats_arrive_although_their_order_changes():
    errors = FAILED[1], FAILED[3], FAILED[7]
    assert set(arrived(structs.replace(REPORT, failed=FAILED, errors=errors)).errors) == set(errors)
    assert "errors" not in message(reporting(structs.replace(REPORT, failed=FAILED)))[wire.FIELD]


@pytest.mark.parametrize("text", ["", "-1", "x", "f" * 999, 1, None, ["1"]])
def test_an_invalid_field_about_errors_is_ignored(text):
    assert report_with(failed="a.b 5", errors=text) == structs.replace(REPORT, failed=("a.b.5",))


def test_as_many_failed_heartbeats_are_named_as_fit():
    many = tuple(wire.heartbeat_id("k3x9", f"sender-{seq % 9}", 10**6 + seq) for seq in range(1000))
    fitting = wire.fit_failed(many)
    text = message(reporting(structs.replace(REPORT, failed=many)))[wire.FIELD]["failed"]
    assert fitting == many[: len(fitting)]
    assert wire.FAILED_CHARS_MAX - 30 < len(text) <= wire.FAILED_CHARS_MAX
    assert set(arrived(structs.replace(REPORT, failed=many)).failed) == set(fitting)


@pytest.mark.parametrize(
    "text", ["", "k3x9.us-1", "k3x9 5", "k3x9.us-1 x", "K.\x1b 5", "a.b" + " 5" * 999, 7, None, ["a.b 5"]]
)
def test_an_invalid_field_about_failed_heartbeats_is_ignored(text):
    assert report_with(failed=text) == REPORT


def test_a_heartbeat_without_a_report_has_an_origin_and_is_shorter():
    read = origin(message())
    assert read.report is None
    assert "report" not in message()[wire.FIELD]


def test_the_custom_field_with_a_long_report_is_within_the_shards_limits():
    many = tuple(
        EarlierSend(float(n), SendAnswer.ACCEPTED, 0.1, 0.2, f"node-{n}" * (n % 10), "b" * n)
        for n in range(40)
    )
    long = reporting(structs.replace(REPORT, node="n" * 99, build="b" * 99, earlier=many))
    encoded = message(long)
    assert len(json.dumps(encoded[wire.FIELD])) < 1024
    read = origin(encoded)
    assert 0 < len(read.report.earlier) < 40
    assert [one.ago_s for one in read.report.earlier] == list(range(len(read.report.earlier)))
    assert (read.report.node, read.report.build) == ("n" * 64, "b" * 64)


def test_long_names_from_another_agent_are_cut():
    report = report_with(report=f"3f2a 0 1500 2 {'n' * 99} {'b' * 99}")
    assert (report.node, report.build) == ("n" * 64, "b" * 64)


def test_a_version_without_reports_recognises_the_message_as_intact():
    """The check of commit 5c23049: a digest over all fields of the custom field, in the order of their
    names.
    """
    encoded = message(reporting(REPORT))
    body = encoded[wire.FIELD]
    fields = [f"{key}={body[key]}" for key in sorted(body.keys() - {"digest"})]
    told = "\x00".join([encoded["id"], str(encoded["text"]), *fields]).encode(errors="replace")
    assert blake2b(told, digest_size=8).hexdigest() == body["digest"]


@pytest.mark.parametrize(
    "changed",
    [
        {"seq": 43},
        {"seq": None},
        {"due_ns": "soon"},
        {"due_ns": str(10**30)},
        {"due_ns": "-1"},
        {"period_ms": 0},
        {"period_ms": 10**9},
        {"period_ms": float("inf")},
    ],
    ids=str,
)
def test_a_heartbeat_with_impossible_fields_has_no_origin(changed: dict):
    body = {**message()[wire.FIELD], **changed}
    assert wire.read_origin(wire.Recognised(HEARTBEAT.id, True, body)) is None
    assert wire.read_origin(wire.Recognised(HEARTBEAT.id, False, message()[wire.FIELD])) is None
    assert wire.read_origin(wire.Recognised(HeartbeatId("e1.42"), True, message()[wire.FIELD])) is None


@thorough
@given(st.text(max_size=60) | st.text(ascii_lowercase + digits + " ;%-", max_size=60))
def test_any_text_in_place_of_a_report_is_read_or_ignored(text: str):
    assert isinstance(report_with(report=text), SenderReport | None)
