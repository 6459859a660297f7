"""Sessions on a connection whose data arrives at times that the test chooses, without a server."""

import json
import weakref
from collections import Counter
from collections.abc import Callable
from random import Random

import pytest
import trio
import trio.testing
from trio.testing import lockstep_stream_pair
from websockets.exceptions import ConnectionClosed

from canary import wire
from canary.drivers import Receipt, SessionEnded
from canary.drivers.centrifugo.lookups import CentrifugoSession
from canary.drivers.live import LiveSession, RecentHeartbeats
from canary.drivers.net.arrival import Arrival
from canary.drivers.stream.session import StreamSession
from canary.drivers.websocket import DatedConnection, session_ended
from canary.drivers.xmpp import XmppDriver
from canary.drivers.xmpp.driver import XmppSession
from canary.drivers.xmpp.xmlstream import LostStream, XmlStream
from canary.events import Stamp
from tests.drivers.net.scripted import BINARY, opened
from tests.drivers.xmpp import accounts as xmpp
from tests.drivers.xmppserver import MANAGEMENT
from tests.support.fast_chat import PING, TEXT, frame

# --- times --------------------------------------------------------------------------------------------------


def centrifugo(websocket: DatedConnection, canary) -> CentrifugoSession:
    return CentrifugoSession(websocket, canary, "drill")


def stream(websocket: DatedConnection, canary) -> StreamSession:
    return StreamSession(websocket, canary, "c1", "drill")


@pytest.mark.parametrize(
    ("session_on", "event"),
    [
        (centrifugo, lambda message: {"push": {"channel": "x", "pub": {"data": message, "offset": 1}}}),
        (stream, lambda message: {"type": "message.new", "message": message}),
    ],
)
async def test_a_receipt_has_the_arrival_time_of_its_frame_and_not_that_of_its_processing(
    session_on: Callable, event: Callable, canaries, beat
):
    link, websocket = await opened()
    session, heartbeat = session_on(websocket, canaries[0]), beat(canaries[0])
    data = frame(json.dumps(event(wire.encode(heartbeat, "drill", 1.0))).encode())
    for at in (41.5, 43.5):  # the second time the message is known
        await link.give(data, Arrival(7, at, Stamp.KERNEL))
        assert await anext(session.receipts()) == Receipt(heartbeat.id, at, Stamp.KERNEL, True)
        assert session.alive_at == at


@pytest.mark.parametrize(("stamp", "earlier"), [(Stamp.KERNEL, Stamp.COALESCED), (Stamp.USER, Stamp.USER)])
async def test_only_a_time_of_the_kernel_is_an_upper_bound_for_the_messages_of_one_read(stamp, earlier):
    link, websocket = await opened()
    await link.give(frame(b"one") + frame(b"two"), Arrival(7, 41.5, stamp))
    await link.give(frame(b"three"), Arrival(8, 42.5, stamp))
    arrivals = [(await websocket.receive())[1] for _ in range(3)]
    assert arrivals == [Arrival(7, 41.5, earlier), Arrival(7, 41.5, earlier), Arrival(8, 42.5, stamp)]


@pytest.mark.parametrize("seed", range(20))
async def test_each_message_has_the_time_of_its_own_read_also_if_the_next_read_is_ready(seed):
    (link, websocket), random, taken, expected = await opened(), Random(seed), [], []
    websocket.listen(lambda message, arrival: taken.append((message, arrival.read)), lambda: None)
    for read in range(30):
        messages = [b"%d.%d" % (read, number) for number in range(random.choice([0, 1, 1, 1, 2, 3]))]
        frames = [random.choice([frame, divided])(message, TEXT) for message in messages]
        frames += [frame(b"", PING)] * (not frames or random.random() < 0.2)
        link.put(b"".join(frames), Arrival(read, 41.5, Stamp.KERNEL))
        expected += [(message, read) for message in messages]
    await trio.testing.wait_all_tasks_blocked()
    assert taken == expected


async def test_an_acknowledgement_of_centrifugo_has_its_arrival_time(canaries, nursery):
    link, websocket = await opened()
    session, acknowledged = centrifugo(websocket, canaries[0]), []

    async def publish() -> None:
        acknowledged.append(await session.publish("x", {}))

    nursery.start_soon(publish)
    await trio.testing.wait_all_tasks_blocked()
    await link.give(frame(b'{"id": 1, "publish": {}}'))
    await trio.testing.wait_all_tasks_blocked()
    assert acknowledged == [41.5]


async def test_receipts_and_acknowledgements_of_xmpp_have_their_arrival_times(beat, nursery):
    (link, connection), acknowledged = await opened(), []
    xml = XmlStream(connection, "s1", LostStream("", "tweety@chat.test/1", 0, 0))
    session, heartbeat = XmppSession(xml, xmpp.CANARY, "drill", ()), beat(xmpp.CANARY)
    driver = XmppDriver(xmpp.SHARD, "drill", 1.0, None)
    driver._members = (xmpp.CANARY.name,)
    (stanza,) = driver._stanzas(heartbeat)

    async def send() -> None:
        acknowledged.append(await session.send(heartbeat.id, [stanza]))

    async with session.listening():
        nursery.start_soon(send)
        await trio.testing.wait_all_tasks_blocked()
        for element in (stanza, f'<a {MANAGEMENT} h="1"/>'):
            await link.give(frame(element.encode()))
        assert await anext(session.receipts()) == Receipt(heartbeat.id, 41.5, Stamp.KERNEL, True)
        await trio.testing.wait_all_tasks_blocked()
    assert acknowledged == [41.5]


async def test_a_stanza_for_a_connection_that_has_just_broken_ends_the_session():
    link, connection = await opened()
    await link.give(b"")
    with pytest.raises(SessionEnded, match="the connection broke"):
        await XmlStream(connection, "s1", LostStream("", "tweety@chat.test/1", 0, 0)).deliver([])


async def test_an_xmpp_stream_can_be_read_by_an_async_function():
    (link, connection), heard = await opened(), []
    xml = XmlStream(connection, "s1", LostStream("", "tweety@chat.test/1", 0, 0))

    async def hear(stanza, arrival: Arrival) -> None:
        heard.append((stanza.get("id"), arrival.at))
        link.put(frame(xmpp.stanza("presence", id="2").encode()) if len(heard) == 1 else b"")

    await link.give(frame(xmpp.stanza("message", id="1").encode()))
    await xml.read(hear)
    assert (heard, str(xml.ending)) == ([("1", 41.5), ("2", 41.5)], "the connection broke")


# --- how much is kept ---------------------------------------------------------------------------------------


async def test_reading_stops_while_sixteen_messages_are_unread_and_goes_on_when_they_are_taken():
    link, websocket = await opened()
    messages = [b"%d" % number for number in range(30)]
    for message in messages:
        await link.give(frame(message))
    assert link.unread == 30 - 17, "the library keeps one"
    taken = [(await websocket.receive())[0]]
    await trio.testing.wait_all_tasks_blocked()
    assert link.unread == 30 - 18
    websocket.listen(lambda message, _: taken.append(message), lambda: None)
    await trio.testing.wait_all_tasks_blocked()
    assert taken == messages


async def test_a_connection_with_unread_messages_is_read_again_when_it_is_closed(autojump_clock):
    """The answer of the chat comes after these messages."""
    link, websocket = await opened()
    for data in (*[frame(b"x")] * 30, CLOSED_BY_CHAT, b""):
        await link.give(data)
    with trio.fail_after(0.5):
        await websocket.aclose()


async def test_a_connection_ends_if_the_other_side_reads_nothing():
    link, websocket = await opened()
    stuck = lockstep_stream_pair()[0]
    link.send_all, link.receive_some, link.aclose = stuck.send_all, stuck.receive_some, stuck.aclose
    await link.give(frame(b"x"))
    for _ in range(18):
        websocket.post(bytes(2**20))
    await trio.testing.wait_all_tasks_blocked()
    assert not websocket.is_open
    assert str(session_ended(await websocket.ended())) == "the connection broke"


async def test_a_server_that_answers_no_ping_gets_a_limited_number():
    link, websocket = await opened()
    for _ in range(300):
        websocket.post_ping()
    await trio.testing.wait_all_tasks_blocked()
    assert (len(link.frames), websocket.is_open) == (256, True)


def test_only_the_last_eight_messages_are_remembered():
    recent = RecentHeartbeats()
    messages = [b"%d" % number for number in range(20)]
    for message in messages:
        recent.remember(message, message)
    assert recent.frames == [(message, message) for message in reversed(messages[12:])]


def test_a_message_is_forgotten_when_another_one_comes_a_second_later(monkeypatch):
    """A large fleet with a slow schedule would otherwise keep thousands of old messages."""
    recent = RecentHeartbeats()
    for now, message in ((1.0, b"one"), (1.9, b"two"), (2.5, b"three")):
        monkeypatch.setattr("time.monotonic", lambda now=now: now)
        recent.remember(message, message)
    assert [recent.find(message) for message in (b"one", b"two", b"three")] == [None, b"two", b"three"]


def test_the_end_of_a_remembered_message_is_another_message():
    recent = RecentHeartbeats()
    recent.remember(b"eighteen", "seen")
    assert [recent.find(message) for message in (b"teen", b"", b"eighteen")] == [None, None, "seen"]


# --- signs of life ------------------------------------------------------------------------------------------


class QuietSession(LiveSession):
    def _handle(self, message: bytes, arrival: Arrival) -> None: ...

    def _check(self) -> None: ...


async def test_a_session_that_has_just_received_data_sends_no_ping(nursery, autojump_clock):
    link, websocket = await opened()
    began_at = trio.current_time()
    nursery.start_soon(anext, QuietSession(websocket))
    for data_after_s, checked_after_s, pings in ((1.6, 2.1, 0), (3.4, 4.1, 1), (5.6, 6.1, 1)):
        await trio.sleep_until(began_at + data_after_s)
        await link.give(frame(b"x"), Arrival(1, trio.current_time(), Stamp.USER))
        await trio.sleep_until(began_at + checked_after_s)
        assert [opcode for opcode, _ in link.frames] == [PING] * pings
    nursery.cancel_scope.cancel()


async def test_a_session_whose_receipts_are_no_longer_taken_is_not_checked(autojump_clock):
    link, websocket = await opened()
    session = QuietSession(websocket)
    session._start()
    with trio.move_on_after(1):
        await session.pass_receipts(pytest.fail)
    await trio.sleep(60)
    assert session.is_open
    assert not link.frames


async def test_a_session_that_is_read_again_is_checked_as_often_as_before(autojump_clock):
    """With twice as many checks, it would seem to be dead after half the time."""
    _, websocket = await opened()
    session = QuietSession(websocket)
    session._start()
    for lasting_s in (1, 4):
        with trio.move_on_after(lasting_s):
            await session.pass_receipts(pytest.fail)
    assert session.is_open


async def test_up_to_fifty_sessions_are_checked_at_the_same_moments(nursery, autojump_clock):
    checked_at, began_at = Counter(), trio.current_time()

    class Counted(QuietSession):
        def _check(self) -> None:
            checked_at[round(trio.current_time() - began_at, 2)] += 1

    for _ in range(60):
        nursery.start_soon(Counted((await opened())[1]).pass_receipts, pytest.fail)
        await trio.sleep(0.01)
    await trio.sleep(4.4)
    assert checked_at == {2.0: 50, 2.5: 10, 4.0: 50, 4.5: 10}
    nursery.cancel_scope.cancel()


async def test_what_arrives_after_the_end_of_a_session_is_ignored(canaries, beat):
    """The websocket stays open until the canary leaves it."""
    link, websocket = await opened()
    session = centrifugo(websocket, canaries[0])

    def push(seq: int) -> bytes:
        data = wire.encode(beat(canaries[0], seq), "drill", 1.0)
        return frame(json.dumps({"push": {"channel": "x", "pub": {"data": data, "offset": 1}}}).encode())

    for data in (push(1), frame(b"no JSON"), push(1), push(2)):
        await link.give(data)
    assert (await anext(session.receipts())).heartbeat == beat(canaries[0], 1).id
    with pytest.raises(SessionEnded, match="not Centrifugo's protocol"):
        await anext(session.receipts())


async def test_a_closed_session_needs_no_garbage_collection(canaries):
    """A large fleet would otherwise keep a thousand closed connections in memory."""
    link, websocket = await opened()
    session = centrifugo(websocket, canaries[0])
    watched = weakref.ref(session)
    for data in (CLOSED_BY_CHAT, b""):
        await link.give(data)
    await websocket.aclose()
    del session
    assert watched() is None


@pytest.mark.parametrize("is_closed_by_chat", [False, True])
async def test_a_closed_websocket_needs_no_garbage_collection(is_closed_by_chat):
    link, websocket = await opened()
    watched = weakref.ref(websocket)
    if not is_closed_by_chat:
        websocket.post_close()
    for data in (CLOSED_BY_CHAT, b""):
        await link.give(data)
    await websocket.aclose()
    del websocket
    await trio.testing.wait_all_tasks_blocked()
    assert watched() is None


@pytest.mark.parametrize("is_known", [False, True])
async def test_a_bug_in_the_function_that_takes_receipts_ends_its_session(canaries, beat, is_known):
    link, websocket = await opened()
    session = centrifugo(websocket, canaries[0])
    event = {"push": {"channel": "x", "pub": {"data": wire.encode(beat(canaries[0]), "drill", 1.0)}}}
    if is_known:  # another session has received the message
        await link.give(frame(json.dumps(event).encode()))
        await anext(session.receipts())

    def fail(_: Receipt) -> None:
        raise LookupError

    async def read() -> None:
        with pytest.raises(LookupError):
            await session.pass_receipts(fail)

    async with trio.open_nursery() as reading:
        reading.start_soon(read)
        await trio.testing.wait_all_tasks_blocked()
        await link.give(frame(json.dumps(event).encode()))
    assert not session.is_open


async def test_who_listens_after_the_end_learns_of_it_and_of_its_cause():
    link, websocket = await opened()
    failure, ended = ConnectionResetError("reset"), []
    await link.give(failure)
    websocket.listen(pytest.fail, lambda: ended.append(True))
    assert ended == [True]
    assert (await websocket.ended()).__cause__ is failure


@pytest.mark.parametrize("place", ["stream", "driver"])
async def test_the_owner_of_a_websocket_gets_the_bug_that_ended_it(place):
    link, websocket = await opened()
    websocket.listen(lambda message, _: {}[message], lambda: None)
    await link.give(KeyError() if place == "stream" else frame(b"a") * 3)
    assert not websocket.is_open
    with pytest.raises(KeyError):
        await websocket.ended()


async def test_an_answer_that_arrives_with_the_close_frame_counts(canaries, nursery, autojump_clock):
    link, websocket = await opened()
    session = centrifugo(websocket, canaries[0])
    replies = [frame(b'{"id": %d, "publish": {}}' % number) for number in (1, 2, 3)]
    async with trio.open_nursery() as sends:
        for _ in replies:
            sends.start_soon(session.publish, "x", {})
        await trio.testing.wait_all_tasks_blocked()
        await link.give(b"".join(replies) + CLOSED_BY_CHAT)


CLOSED_BY_CHAT = b"\x88\x02\x03\xe9"  # code 1001


@pytest.mark.parametrize("end", [b"", CLOSED_BY_CHAT])
@pytest.mark.parametrize("is_read_before", [False, True])
async def test_a_session_ends_within_a_second_of_its_connection(autojump_clock, end, is_read_before):
    """Also if the chat leaves the connection open after its close frame, or closes it before the receipts are
    read.
    """
    link, websocket = await opened()
    session = QuietSession(websocket)
    session._start()

    async def read() -> None:
        with trio.fail_after(1.5), pytest.raises(SessionEnded):
            await session.pass_receipts(pytest.fail)

    async with trio.open_nursery() as reading:
        if is_read_before:
            reading.start_soon(read)
            await trio.testing.wait_all_tasks_blocked()
        await link.give(end)
        if not is_read_before:
            reading.start_soon(read)


async def test_a_websocket_sends_text_and_bytes_until_it_has_ended():
    link, websocket = await opened()
    for message, as_text in (("one", None), (b"two", True), (b"three", None)):
        await websocket.send(message, text=as_text)
    assert link.frames == [(TEXT, b"one"), (TEXT, b"two"), (BINARY, b"three")]
    await link.give(b"")
    for act in (websocket.send("four"), websocket.ping(), websocket.receive()):
        with pytest.raises(ConnectionClosed):
            await act


async def test_a_message_within_a_divided_message_breaks_the_protocol(autojump_clock):
    link, websocket = await opened()
    await link.give(b"\x01\x03one")  # to be continued
    await link.give(frame(b"x" * 200))
    with pytest.raises(ConnectionClosed) as ended:
        await websocket.receive()
    assert ended.value.sent is not None
    assert ended.value.sent.code == 1002


# --- frames that real clients drop --------------------------------------------------------------------------


def divided(message: bytes, opcode: int) -> bytes:
    """Return a message in two frames, the second of which has its last byte."""
    return bytes([opcode]) + frame(message[:-1])[1:] + b"\x80\x01" + message[-1:]


@pytest.mark.parametrize("invalid", [b"\xff", b"\xc3", b"\xed\xa0\x80", b"\xc0\xaf"])
@pytest.mark.parametrize("frames", [frame, divided])
async def test_text_that_is_not_utf8_ends_the_connection(frames, invalid, autojump_clock):
    link, websocket = await opened()
    await link.give(frames("é".encode(), TEXT) + frames(b"x" + invalid, TEXT) + frame(b"later"))
    assert (await websocket.receive())[0] == "é".encode()
    with pytest.raises(ConnectionClosed) as ended:
        await websocket.receive()
    ending = session_ended(ended.value)
    assert ending.violation
    assert "1007 (invalid frame payload data)" in str(ending)


@pytest.mark.parametrize("text_only", [False, True])
@pytest.mark.parametrize("frames", [frame, divided])
async def test_binary_messages_are_discarded_if_only_text_is_wanted(frames, text_only):
    link, websocket = await opened(text_only=text_only)
    taken = []
    websocket.listen(lambda message, _: taken.append(message), lambda: None)
    await link.give(frames(b"\xff\xfe", BINARY) + frames(b"text", TEXT))
    assert taken == ([b"text"] if text_only else [b"\xff\xfe", b"text"])
    assert websocket.is_open
