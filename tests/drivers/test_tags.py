"""A heartbeat as plain text."""

import html
import json

import pytest
from msgspec.structs import replace

from canary import wire
from canary.drivers.tags import TEXT_CHARS_MIN, encode_text, recognise_text
from canary.events import EarlierSend, Heartbeat, ReportingHeartbeat, SendAnswer, SenderReport, Shape

NAME = wire.heartbeat_id("1a2af667b97", "here-at-n1", 99)
SMALL = Heartbeat(NAME, "here-at-n1", "chat", 99, 10.0, 1798237616.25)
LARGE = replace(SMALL, shape=Shape(size="large", text="unicode"))
EARLIER = tuple(EarlierSend(n, SendAnswer.ACCEPTED, 0.001, 0.035, "n1", "v1") for n in range(1, 13))
REPORT = SenderReport(machine="3f2a", step_s=0, error_s=0.01, lag_s=0, node="n1", build="v1", earlier=EARLIER)
REPORTING = ReportingHeartbeat(NAME, "here-at-n1", "chat", 99, 10.0, 1798237616.25, report=REPORT)


def test_a_text_carries_the_failed_heartbeats_and_their_errors():
    report = replace(REPORT, failed=("a.b.1", "a.b.2"), errors=("a.b.2",))
    (found,) = recognise_text(encode_text(replace(REPORTING, report=report), "demo", 1.0), "demo")
    assert wire.read_origin(found).report == report


def seen(message, **options):
    return [(one.id, one.intact) for one in recognise_text(message, "demo", **options)]


@pytest.mark.parametrize("heartbeat", [SMALL, LARGE, REPORTING], ids=["small", "large", "report"])
def test_a_receiver_reads_what_it_would_read_from_the_fields_of_a_message(heartbeat):
    (found,) = recognise_text(encode_text(heartbeat, "demo", 2.0), "demo")
    assert wire.read_origin(found) == wire.read_origin(
        wire.recognise(wire.encode(heartbeat, "demo", 2.0), "demo")
    )
    assert wire.read_origin(found).seq == 99


def test_a_heartbeat_is_found_once_wherever_a_document_has_its_text():
    text = encode_text(LARGE, "demo", 1.0)
    assert seen({"preview": text[20:], "data": json.dumps(["message", {"body": text}])}) == [(NAME, True)]
    assert seen(html.escape(text)) == [(NAME, True)]
    assert seen([None, 7, {"text": "cnry1 is no tag"}, encode_text(SMALL, "other", 1.0)]) == []


@pytest.mark.parametrize("chars_max", [None, 255, 125, 1])
def test_a_text_that_is_wrapped_or_joined_with_others_is_intact(chars_max):
    text = encode_text(LARGE, "demo", 1.0, chars_max)
    in_entities = text.encode("ascii", "xmlcharrefreplace").decode()
    for wrapped in (f"here-at-n1: {text}", f"<p>{in_entities}</p>", f"heartbeat 99?\n{text}\nhello"):
        assert seen(wrapped) == [(NAME, True)]
    other = replace(SMALL, id=f"{NAME}0", seq=990)
    assert seen(f"{encode_text(other, 'demo', 1.0)}\n{text}") == [(other.id, True), (NAME, True)]


def test_an_altered_text_is_not_intact_unless_only_the_tag_counts():
    text = encode_text(SMALL, "demo", 1.0)
    for changed in (text.replace(" of ", " <b>of</b> "), text[1:], text.replace("heartbeat", "Heartbeat")):
        assert (seen(changed), seen(changed, verbatim=False)) == ([(NAME, False)], [(NAME, True)])
    for changed in (text[:-1], text[:-9] + "0", text[:-12] + "a" * 11 + "0"):
        assert seen(changed, verbatim=False) == [(NAME, False)]


@pytest.mark.parametrize("chars_max", [TEXT_CHARS_MIN, 500, 2000])
def test_a_limit_cuts_the_padding_and_then_the_oldest_entries_of_the_report(chars_max):
    text = encode_text(replace(REPORTING, shape=LARGE.shape), "demo", 1.0, chars_max)
    assert chars_max - 1 <= len(text.encode()) <= chars_max
    assert wire.FOREIGN in text
    earlier = wire.read_origin(recognise_text(text, "demo")[0]).report.earlier
    assert earlier == EARLIER[: len(earlier)]
    assert (len(earlier) == len(EARLIER)) == (chars_max > TEXT_CHARS_MIN)


@pytest.mark.parametrize("verbatim", [True, False])
@pytest.mark.parametrize("length", [140, 1000, 4096])
def test_a_large_text_that_was_cut_is_altered_and_not_missing(length, verbatim):
    assert seen(encode_text(LARGE, "demo", 1.0)[:length], verbatim=verbatim) == [(NAME, False)]


def test_a_preview_that_shows_no_small_heartbeat_shows_no_large_one():
    small, large = (encode_text(heartbeat, "demo", 1.0) for heartbeat in (SMALL, LARGE))
    assert all(seen(small[:length]) or not seen(large[:length]) for length in range(len(small)))
