"""Seeded property tests of the readers of all framings."""

import json
import tomllib
from contextlib import suppress
from itertools import pairwise
from random import Random

import pytest

from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.framings.framing import IncomingPart, Meaning
from canary.drivers.custom.framings.names import usual_toml
from canary.drivers.custom.framings.socketio import SocketIo
from canary.drivers.custom.framings.sse import EventReader
from canary.drivers.custom.framings.stomp import Stomp
from canary.drivers.websocket import Binary
from tests.support.stranger import ODD_VALUES

RECORDED = {
    "json": [b'{"message": "HB"}', b"HB"],
    "socket.io": [
        b'0{"sid":"s","upgrades":[],"pingInterval":25000,"pingTimeout":20000}',
        b'40{"sid":"s"}',
        b'44{"message":"unauthorized"}',
        b'431[{"ok":true}]',
        b'42["message",{"text":"HB"}]',
        b"2",
    ],
    "actioncable": [
        b'{"type":"welcome"}',
        b'{"type":"disconnect","reason":"unauthorized","reconnect":false}',
        b'{"identifier":"i","type":"confirm_subscription"}',
        b'{"identifier":"i","message":{"text":"HB"}}',
    ],
    "graphql-ws": [
        b'{"type":"connection_ack"}',
        b'{"id":"2","type":"next","payload":{"data":{"post":{"id":"1"}}}}',
        b'{"id":"3","type":"error","payload":[{"message":"no"}]}',
    ],
    "stomp": [
        b"CONNECTED\nheart-beat:2000,0\nversion:1.2\n\n\0",
        b"RECEIPT\r\nreceipt-id:1\r\n\r\n\0\r\n",
        b"MESSAGE\nsubscription:s1\ncontent-length:7\n\nH\0\n\n\xc3\xa4B\0\n",
        b'\nMESSAGE\nsubscription:s1\n\n{"text":"HB"}\0',
        b"ERROR\nmessage:Bad CONNECT\n\nno\0",
    ],
    "signalr": [
        b"{}\x1e",
        b'{"type":3,"invocationId":"1","result":null}\x1e{"type":1,"target":"Message","arguments":["HB"]}\x1e',
        b'{"type":7,"error":"gone","allowReconnect":true}\x1e',
    ],
    "phoenix": [
        b'["1","1","room:r","phx_reply",{"response":{},"status":"ok"}]',
        b'[null,null,"room:r","new_msg",{"body":"HB"}]',
        b'{"topic":"room:r","event":"phx_error","payload":{},"ref":"1"}',
    ],
    "pusher": [
        b'{"event":"pusher:error","data":{"message":"rejected","code":4009}}',
        rb'{"event":"pusher:connection_established","data":"{\"socket_id\":\"1.2\"}"}',
        rb'{"event":"message","data":"{\"text\":\"HB\"}","channel":"private-r"}',
    ],
    "sse": [b'PB_CONNECT\n{"clientId":"a1"}', b'messages\n{"action":"create","record":{"text":"HB"}}'],
}

ODD = [
    b"null",
    b"[]",
    b"{}",
    b'""',
    b"-1",
    b"1e999",
    b"9" * 5000,
    b"\xff",
    rb"\ud800",
    b"\0",
    b"\n",
    b"[" * 3000,
]


def damaged(frame: bytes, chance: Random) -> bytes:
    """Return the frame with some bytes replaced, or with another value in place of one of its JSON values."""
    starts = [at + 1 for at, byte in enumerate(frame) if byte in b":,["]
    if starts and chance.random() < 0.5:
        start = chance.choice(starts)
        with suppress(ValueError):
            _, length = json.JSONDecoder().raw_decode(frame[start:].decode("latin-1"))
            return frame[:start] + chance.choice(ODD) + frame[start + length :]
    start = chance.randrange(len(frame) + 1)
    other = chance.choice([b"", chance.randbytes(chance.randrange(1, 9)), chance.choice(ODD)])
    return frame[:start] + other + frame[start + chance.choice([0, 1, 5, len(frame)]) :]


@pytest.mark.parametrize("preset", PRESETS)
def test_each_recorded_frame_gives_a_part(preset):
    framing = PRESETS[preset]({})
    assert all(list(framing.read(frame)) for frame in RECORDED[preset])


@pytest.mark.parametrize("preset", PRESETS)
def test_any_bytes_give_parts_or_a_known_error(preset):
    chance, refused = Random(preset), 0
    for _ in range(1000):
        framing = PRESETS[preset]({})
        try:
            for frame in chance.choices(RECORDED[preset], k=2):
                for part in framing.read(damaged(frame, chance)):
                    assert isinstance(part, IncomingPart)
                    assert isinstance(part.key, str)
                    assert isinstance(part.content, str) or part.meaning not in (Meaning.END, Meaning.PING)
        except ValueError, RecursionError:
            refused += 1
    assert refused < 1000


def test_stomp_frames_may_be_split_anywhere():
    data, chance = b"".join(RECORDED["stomp"]), Random(1)
    whole = list(Stomp({}).read(data))
    assert [part.meaning.name for part in whole] == ["ANSWER", "ANSWER", "EVENT", "EVENT", "END"]
    inside = range(1, len(data))
    for cuts in [*([at] for at in inside), inside, *(sorted(chance.sample(inside, 9)) for _ in range(100))]:
        framing, pieces = Stomp({}), [data[start:end] for start, end in pairwise([0, *cuts, len(data)])]
        assert [part for piece in pieces for part in framing.read(piece)] == whole, cuts


@pytest.mark.parametrize("preset", PRESETS)
@pytest.mark.parametrize("step", ["subscribe", "send"])
def test_the_example_in_an_error_is_a_valid_frame(preset, step):
    example = usual_toml(PRESETS[preset].usual_frames[step])
    assert PRESETS[preset].accepts(step, tomllib.loads(f"frame = {example}")["frame"])


@pytest.mark.parametrize(
    ("offered", "sent"), [("3000,0", "5000,0"), ("0,100", "0,100"), ("9000,1", "9000,1")]
)
def test_stomp_promises_only_the_signs_of_life_that_it_sends(offered, sent):
    framing = Stomp({})
    (connect,) = framing.greeting({"heart-beat": offered})
    assert f"\nheart-beat:{sent}\n" in connect.frame
    assert framing.ping() is None
    list(framing.read(RECORDED["stomp"][0]))
    assert framing.ping() == "\n"


@pytest.mark.parametrize(
    ("namespace", "packet", "answers"),
    [
        ("/", b'427["message"]', ["437[]"]),
        ("/chat", b'451-/chat,0["message"]', ["43/chat,0[]"]),
        ("/", b'42["message"]', []),
        ("/", b"437[]", []),
    ],
)
def test_socketio_acknowledges_an_event_with_a_number(namespace, packet, answers):
    parts = SocketIo({"namespace": namespace}).read(packet)
    assert [part.content for part in parts if part.meaning is Meaning.PING] == answers


def test_a_socketio_packet_with_attachments_must_be_read_by_each_session():
    framing = SocketIo({})
    assert list(framing.read(b'451-["message"]')) == [IncomingPart(Meaning.EVENT, ["message"])]
    assert framing.spans_messages
    assert list(framing.read(Binary(b"\x89PNG"))) == []
    list(framing.read(b'42["message"]'))
    assert not framing.spans_messages


@pytest.mark.parametrize(("written", "requested"), [("/rt", "/rt/"), ("/rt/", "/rt/"), ("/rt?", "/rt?")])
def test_socketio_ends_its_path_with_a_slash(written, requested):
    assert SocketIo.whole_path(written) == requested


def test_graphql_accepts_null_as_a_missing_id():
    (part,) = PRESETS["graphql-ws"]({}).read(b'{"id":null,"type":"connection_ack","payload":{}}')
    assert part.meaning is Meaning.ANSWER


def test_stomp_unescapes_received_headers():
    (part,) = Stomp({}).read(b"MESSAGE\ndestination:a\\cb\\\\n\n\n\0")
    assert part.content["destination"] == "a:b\\n"


def test_a_binary_broadcast_of_supabase_is_an_event():
    message = bytes([4, 4, 3, 2, 1]) + b'roomsay{}{"text":"HB"}'
    (part,) = PRESETS["phoenix"]({}).read(Binary(message))
    assert part.content["payload"] == {"type": "broadcast", "event": "say", "payload": {"text": "HB"}}


@pytest.mark.parametrize("end", [b"\n", b"\r", b"\r\n"])
@pytest.mark.parametrize("size", [1, 2, 1000])
def test_an_event_stream_is_read_however_it_is_divided(end, size):
    stream = (
        b"\xef\xbb\xbfdata:a\n: remark\ndata:  b\nid: 1\n\nevent: lost\n\ndata\n\nevent: e\ndata: c:d\n\n"
        b"data: cut\n"
    )
    stream, reader = stream.replace(b"\n", end), EventReader()
    events = [event for at in range(0, len(stream), size) for event in reader.feed(stream[at : at + size])]
    assert events == [b"message\na\n b", b"message\n", b"e\nc:d"]


@pytest.mark.parametrize("end", [b"", b"\n"])
def test_an_event_beyond_the_limit_is_skipped(end):
    large = (b"data:" + b"x" * 2**20 + end) * 9
    assert list(EventReader().feed(large + b"data:end\n\ndata:next\n\n")) == [b"message\nnext"]


@pytest.mark.parametrize("preset", PRESETS)
@pytest.mark.parametrize("value", ODD_VALUES)
def test_what_a_user_can_put_into_a_message_is_read(preset, value):
    frames = [frame for frame in RECORDED[preset] if b'"HB"' in frame]
    for frame in frames or [b'{"id":"1","type":"next","payload":"HB","event":"message","data":"HB"}']:
        *_, part = PRESETS[preset]({}).read(frame.replace(b'"HB"', b'[%b,"HB"]' % ODD_VALUES[value]))
        assert "HB" in str(part.content)


@pytest.mark.parametrize(
    ("preset", "frame"),
    [
        *(("socket.io", frame) for frame in (b"42", b"42[7]", b"3probe", b"5", b"41/other,")),
        ("signalr", b'{"type":1,"target":"a","arguments":null}\x1e{"type":99}\x1e'),
        ("phoenix", b'["1","1","other","phx_close",{}]'),
        ("stomp", b"CONNECTED\n\n\0NEWS\n\n\0MESSAGE\nname:\xff\n\n\0"),
    ],
)
def test_an_odd_frame_ends_no_session(preset, frame):
    assert Meaning.END not in [part.meaning for part in PRESETS[preset]({}).read(frame)]
