"""The readers of data from outside: each has a limit, and ten times the data costs about ten times as
much.
"""

import time

import pytest

from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.messages import MASK, masked
from canary.drivers.lenient_json import read_json
from canary.drivers.tags import recognise_text
from canary.drivers.text import READ_CHARS_MAX, clean_text
from canary.drivers.xmpp.tcp import _Document
from canary.drivers.xmpp.xmlstream import STANZA_BYTES_MAX, XmlTooLarge, _parsed
from tests.drivers.net.scripted import opened

STOMP_HEAD = b"MESSAGE\ndestination:/topic/a\n"


def read_frames(preset, *messages):
    framing = PRESETS[preset]({})
    for message in messages:
        list(framing.read(message))


def read_xml(*parts):
    document = _Document()
    document.feed(b"<?xml version='1.0'?><stream xmlns:s='s'>")
    return [stanza.tag for part in parts for stanza in document.feed(part)]


READERS = {
    "STOMP, many frames": lambda n: read_frames("stomp", (STOMP_HEAD + b"\n" + b"x" * 400 + b"\0") * n),
    "STOMP, a body in parts": lambda n: read_frames("stomp", STOMP_HEAD + b"\n", *[b"x" * 800] * n),
    "STOMP, a head in parts": lambda n: read_frames("stomp", STOMP_HEAD, *[b"a:b\n"] * n),
    "SignalR": lambda n: read_frames("signalr", b'{"type":1,"target":"a"}\x1e' * n),
    "JSON lines": lambda n: read_frames("json", b'{"a":1}\n' * n),
    "Socket.IO": lambda n: read_frames("socket.io", b"42[" + b"{}," * n + b"1]"),
    "XML, many stanzas": lambda n: read_xml(b"<a>b</a>" * n),
    "XML, nested": lambda n: read_xml(b"<a>" * n, b"</a>" * n),
    "XML, a text in parts": lambda n: read_xml(b"<a>", *[b"x" * 100] * n),
    "JSON to repair": lambda n: read_json(rb'{"\ud83d":[1e999,' * n + b"%d" % time.time_ns() + b"]}" * n),
    "XML, a tag in parts": lambda n: read_xml(b"<a b='", *[b">" * 100] * n),
    "tags": lambda n: recognise_text({"a": ["cnry1 e.a.1 fleet aaaa0 " * n]}, "fleet"),
}


def cpu_s(read, count):
    began = time.process_time()
    read(count)
    return time.process_time() - began


@pytest.mark.parametrize("name", READERS)
def test_the_cost_is_linear(name):
    # A quadratic cost grows a hundredfold. The constant covers a coarse clock.
    limit_s = 35 * min(cpu_s(READERS[name], 500) for _ in range(3)) + 0.05
    assert any(cpu_s(READERS[name], 5000) < limit_s for _ in range(3))


@pytest.mark.parametrize(
    "messages",
    [
        [STOMP_HEAD + b"content-length:%d\n\n" % (100 * 2**20 + 1)],
        [STOMP_HEAD + b"\n", *[b"x" * 2**20] * 101],
        [STOMP_HEAD, b"a:b\n" * 300_000],
    ],
    ids=["announced", "body", "head"],
)
def test_a_stomp_frame_beyond_a_limit_is_refused(messages):
    with pytest.raises(ValueError, match="too large"):
        read_frames("stomp", *messages)


@pytest.mark.parametrize("length", [b"", b"content-length:%d\n" % (10 * 2**20)])
def test_a_stomp_body_that_is_too_large_is_dropped(length):
    framing = PRESETS["stomp"]({})
    messages = [STOMP_HEAD + length + b"\n", *[b"x" * 2**20] * 10, b"\0" + STOMP_HEAD + b"\nnext\0"]
    assert [part.content["body"] for one in messages for part in framing.read(one)] == ["", "next"]


@pytest.mark.parametrize(
    "parts",
    [
        [b"<a xmlns:p='" + b"u" * 1000, b"u" * 1000, b"' p:a='1'/>"],
        [b"<a b='", *[b">" * 1000] * 2000, b"'/>"],
        [b"<a xmlns='%b'>" % (b"u" * 1000), *(b"<a%d/>" % number for number in range(3000)), b"</a>"],
    ],
    ids=["long namespace", "huge tag", "long names"],
)
def test_a_costly_stanza_is_skipped_and_counted(parts):
    assert read_xml(*parts, b"<s:next/>") == ["{jabber:client}message", "{s}next"]


def test_the_end_of_a_skipped_stanza_is_found_wherever_the_data_is_divided():
    long = b"x" * 40
    rest = b"""<b c="%b'/>" d='"'/><%b e='/'><![CDATA[%b</a>']]]]></%b></a> <s:next/>""" % ((long,) * 4)
    first = b"<a xmlns='%b'>" % (b"u" * 2000)
    for parts in [*((rest[:at], rest[at:]) for at in range(len(rest))), [bytes([byte]) for byte in rest]]:
        assert read_xml(first, *parts) == ["{jabber:client}message", "{s}next"]


def test_ever_new_names_fill_no_parser():
    names = [f"a{number}{'a' * 100_000}" for number in range(30)]
    assert read_xml(*(f"<{name}/>".encode() for name in names), b"<s:next/>") == [*names, "{s}next"]


def test_the_largest_tag_that_a_server_passes_on_may_arrive_in_packets():
    read_xml(*[b"<a b='", *[b">" * 1400] * 187, b"'/>"] * 4)


@pytest.mark.parametrize(
    "stanza",
    [b"<a>%b</a>" % (b"x" * STANZA_BYTES_MAX), b'<a xmlns="%b"/>' % (b"u" * 1501)],
    ids=["size", "namespace"],
)
def test_a_websocket_has_the_same_limits_for_xml(stanza):
    with pytest.raises(XmlTooLarge):
        _parsed(stanza)


async def test_a_compressed_websocket_frame_is_not_unpacked():
    link, websocket = await opened()
    assert b"permessage-deflate" not in link.written
    await link.give(b"\xc1\x03\x4a\x04\x00")
    assert not websocket.is_open


def test_only_the_beginning_of_a_huge_text_is_read_and_no_secret_shows():
    token = "secret-" * READ_CHARS_MAX
    assert masked(f"got {token}", {"token": token}, {"token"}) == f"got {MASK}"
    assert clean_text("a" + "\0" * READ_CHARS_MAX + "b", 10) == "a"
