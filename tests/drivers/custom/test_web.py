"""CORS, polling, compression and quiet sessions. `tests/servers/custom/` compares them with Chromium."""

import zlib
from random import Random

import httpx
import pytest
import trio
from websockets.extensions.permessage_deflate import ServerPerMessageDeflateFactory
from websockets.frames import Frame, Opcode

from canary.config import ConfigError
from canary.drivers import AttachError, SendRefused, SendUnanswered, SessionEnded
from canary.drivers.custom.guide.browser_keys import try_browser_keys
from canary.drivers.custom.web.polling import PACKETS_MAX, body_of, open_polling, packets_in
from canary.drivers.websocket import DEFLATE, MessageTooLarge
from tests.drivers.conftest import open_and_close
from tests.drivers.custom.chats import (
    ONE,
    PHOENIX,
    PUSHER,
    PhoenixServer,
    PusherServer,
    described,
    driver_for,
    received,
)
from tests.drivers.silence import first_silence

PAGE = "https://app.test"
CROSS = f"""\
connect = {{ path = "/socket/websocket?token={{secret}}", origin = "{PAGE}", cors = true }}
send = {{ post = "/say", json.text = "{{text}}" }}
"""
ALLOWED = {"Access-Control-Allow-Origin": PAGE, "Access-Control-Allow-Headers": "content-type"}
POLLED = 'preset = "socket.io"\nconnect.transports = ["polling"]\nsend.frame = ["say", "{text}"]\n'


def answering(rest):
    server = PhoenixServer()
    server.rest = rest
    return server


@pytest.mark.parametrize(("age", "preflights"), [("", 10), ("0", 20), ("86400", 2)])
async def test_a_preflight_is_kept_for_a_minute_at_most(odd, autojump_clock, beat, age, preflights):
    server = answering(lambda _: httpx.Response(204, headers=ALLOWED | {"Access-Control-Max-Age": age}))
    async with driver_for(server, CROSS, odd) as driver, driver.attach(ONE):
        for seq in range(20):
            await driver.send(ONE, beat(ONE, seq))
            await trio.sleep(4)
    assert [request.method for request in odd.requests].count("OPTIONS") == preflights
    assert {request.headers["origin"] for request in odd.requests} == {PAGE}


@pytest.mark.parametrize(
    ("method", "status", "error", "words"),
    [
        ("OPTIONS", 204, SendRefused, "preflight.*Allow-Origin"),
        ("POST", 204, SendUnanswered, "its answer lacks.*Allow-Origin"),
        ("OPTIONS", 502, SendUnanswered, "^step `send`.*HTTP 502"),
        ("POST", 502, SendUnanswered, "^step `send`.*HTTP 502"),
    ],
)
async def test_an_answer_without_permission_fails_a_send(
    odd, autojump_clock, beat, method, status, error, words
):
    def rest(request):
        return httpx.Response(status) if request.method == method else httpx.Response(204, headers=ALLOWED)

    async with driver_for(answering(rest), CROSS, odd) as driver, driver.attach(ONE):
        with pytest.raises(error, match=words):
            await driver.send(ONE, beat(ONE))
    assert odd.requests[-1].method == method


async def test_a_header_that_the_page_reads_must_be_exposed(odd, autojump_clock):
    server = answering(lambda _: httpx.Response(200, headers=ALLOWED | {"X-Token": "t"}))
    login = 'login = { get = "/in", take = { token = "header:X-Token", node = "header:X-Node" } }'
    async with driver_for(server, CROSS + login, odd) as driver:
        with pytest.raises(AttachError, match="`x-token` in the header `Access-Control-Expose-Headers`"):
            await open_and_close(driver.attach(ONE))


async def test_a_registration_and_a_login_form_need_no_permission(odd, autojump_clock):
    server = answering(lambda _: httpx.Response(302, headers={"Location": "/chat"}))
    steps = 'register = { post = "/up", json = {} }\nlogin = { post = "/in", form.name = "{user}" }'
    async with driver_for(server, CROSS + steps, odd) as driver:
        await driver.prepare([ONE])
        await open_and_close(driver.attach(ONE))
    assert [request.method for request in odd.requests] == ["POST", "POST"]


@pytest.mark.parametrize(
    ("description", "words"),
    [
        (PHOENIX + "connect.cors = true", "connect.cors.*needs the address"),
        (PHOENIX + 'connect.transports = ["polling"]', "connect.transports.*only one transport"),
        (POLLED.replace('"polling"', '"webtransport"'), "connect.transports.*must list"),
        (POLLED + "connect.compression = true", "connect.compression.*only to websockets"),
    ],
)
def test_a_key_that_cannot_apply_is_refused(description, words):
    with pytest.raises(ConfigError, match=words):
        described(description)


@pytest.mark.parametrize(("body", "has_lengths"), [("4🐤é\x1e2", False), ("4:4🐤é1:2", True)])
def test_both_versions_of_polling_divide_their_packets(body, has_lengths):
    packets = ["4🐤é".encode(), b"2"]
    assert packets_in(body.encode(), has_lengths) == packets
    assert body_of(packets, has_lengths) == body.encode()


@pytest.mark.parametrize(
    ("status", "body", "words"),
    [
        (400, b'{"code":1,"message":"Session ID unknown"}', "sticky sessions"),
        (504, b"", "polling got HTTP 504"),
        (200, b"9:2", "a wrong length"),
        (200, b"1:6" * (PACKETS_MAX + 1), "more than"),
        (200, b"1:6", "no message for 3 s"),
    ],
    ids=range(5),
)
async def test_a_poll_that_fails_ends_the_session(odd, autojump_clock, status, body, words):
    async def rest(request):
        if "sid" not in request.url.params:
            greeting = b'0{"sid":"s","pingInterval":2000,"pingTimeout":1000}'
            return httpx.Response(200, content=body_of([greeting, b"40"], has_lengths=True))
        await trio.sleep(0.5)
        return httpx.Response(status, content=body)

    async with driver_for(answering(rest), POLLED, odd) as driver, driver.attach(ONE) as session:
        with pytest.raises(SessionEnded, match=words):
            await received(session, 10)


def test_a_client_that_lists_the_websocket_first_does_not_poll():
    shard = described(POLLED.replace('"polling"', '"websocket", "polling"')).shards[0]
    assert shard.driver.description.connect.transports == ("websocket",)


async def test_a_post_stays_within_the_servers_limit(autojump_clock):
    posted = []

    async def call(method, query, body):
        if method == "POST":
            posted.append(body)
        greeting = b'0{"sid":"s","pingInterval":2000,"pingTimeout":1000,"maxPayload":9}'
        return httpx.Response(200, content=greeting)

    async with open_polling(call, None, None) as polling:
        for packet in ("4abc", "4def", "4g", "4far too long"):
            polling.post(packet)
    assert posted == [b"4abc\x1e4def", b"4g", b"4far too long", b"1"]


def test_the_smallest_window_for_compression_is_accepted_and_kept():
    extension = DEFLATE.process_response_params([("client_max_window_bits", "8")], [])
    reader = zlib.decompressobj(-8)
    for distance in range(240, 520, 10):
        data = Random(distance).randbytes(distance) * 2
        packed = bytes(extension.encode(Frame(Opcode.BINARY, data)).data) + b"\0\0\xff\xff"
        # Byte by byte, because zlib also reads from the output of the same call.
        assert b"".join(reader.decompress(bytes([byte])) for byte in packed) == data


class PackingServer(PhoenixServer):
    def refusal(self, client):
        client.protocol.available_extensions = [ServerPerMessageDeflateFactory()]
        return 0


async def test_a_compressed_message_is_inflated_only_up_to_the_limit(odd, autojump_clock, beat):
    server = PackingServer()
    async with (
        driver_for(server, PHOENIX + "connect.compression = true", odd) as driver,
        driver.attach(ONE) as session,
    ):
        await driver.send(ONE, heartbeat := beat(ONE))
        assert await received(session) == [(heartbeat.id, True)]
        server.clients[0].send("a" * (9 << 20))
        with pytest.raises(MessageTooLarge):
            await received(session, 5)


async def test_the_trial_blames_no_key_for_what_fails_without_it(odd, autojump_clock):
    server, shard = PackingServer(), described(PHOENIX).shards[0]
    odd.websocket = server.serve
    (key,) = await try_browser_keys(shard, ONE, odd, 1.0)
    assert (key.name, key.is_used, len(server.asked)) == ("connect.compression", True, 1)
    server.publish = lambda *_: False
    with pytest.raises(SendUnanswered):
        await try_browser_keys(shard, ONE, odd, 1.0)
    decided = described(PHOENIX + "connect.compression = false").shards[0]
    assert await try_browser_keys(decided, ONE, odd, 1.0) == []


@pytest.mark.parametrize(
    ("kind", "description", "frames"),
    [(PhoenixServer, PHOENIX, 3), (PusherServer, PUSHER + "send.echo = true", 3), (PhoenixServer, CROSS, 0)],
    ids=["phoenix", "pusher", "json"],
)
async def test_a_quiet_session_sends_only_the_pings_of_the_real_client(
    odd, autojump_clock, kind, description, frames
):
    async with (
        driver_for(server := kind(), description, odd) as driver,
        driver.attach_probe(ONE, ["a:b"]) as session,
    ):
        server.heard.clear()
        session.keep_quiet()
        with trio.move_on_after(100):
            await session.pass_signals(print)
        assert (len(server.heard), server.websocket_pings) == (frames, 0)
        server.clients[0].flush = lambda: None  # a router has forgotten the connection
        session.ping()
        with trio.fail_after(10), pytest.raises(SessionEnded, match="half-open"):
            await session.pass_signals(print)


@pytest.mark.parametrize(
    ("description", "limit_s"),
    [(PHOENIX, 60), (CROSS, 20), ('ping.timeout = "45s"\n' + CROSS, 45)],
    ids=["phoenix", "json", "timeout"],
)
async def test_a_silent_session_is_reported_soon_and_kept_as_its_client_would(
    odd, autojump_clock, description, limit_s
):
    async with (
        driver_for(server := PhoenixServer(), description, odd) as driver,
        driver.attach(ONE) as session,
    ):
        server.clients[0].flush = lambda: None
        await first_silence(session)
        assert trio.current_time() - session.alive_at < 7
        with pytest.raises(SessionEnded, match="half-open"):
            await session.pass_receipts(print)
        assert limit_s <= trio.current_time() - session.alive_at <= limit_s + 2
