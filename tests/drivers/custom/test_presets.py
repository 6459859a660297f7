"""Whole sessions of the presets `phoenix` and `pusher` with the servers of `chats.py`, in virtual time."""

import logging
from functools import partial

import pytest
import trio

from canary.drivers import SenderRefused, SendUnanswered, SessionEnded, Unauthorized, WrongProtocol
from canary.drivers.custom.framings.pusher import Pusher
from tests.drivers.conftest import open_and_close
from tests.drivers.custom.chats import (
    ONE,
    PHOENIX,
    PUSHER,
    SECRET,
    TWO,
    ChatServer,
    PhoenixServer,
    PusherServer,
    SupabaseServer,
    driver_for,
    received,
)
from tests.drivers.silence import first_silence

SUPABASE = """\
preset = "phoenix"
connect = { path = "/realtime/v1/websocket", query = { vsn = "1.0.0", apikey = "{secret}" } }
subscribe.frame = { topic = "realtime:{room}", payload.config.broadcast = { self = true, ack = true } }
send.frame = { event = "broadcast", payload = { type = "broadcast", event = "message", payload.text = "{text}" } }
"""  # noqa: E501 - a line of another language
PRESENCE = PUSHER.replace('"private-{room}"', '"presence-{room}", channel_data = { user_id = "{user}" }')
OVER_HTTP = PUSHER.partition("send.")[0] + (
    'send = { post = "/apps/7/events", json = { name = "message", channel = "private-{room}", '
    'data = "{text}" } }'
)


@pytest.fixture
def opened(odd):
    return partial(driver_for, network=odd)


async def test_a_server_of_the_older_graphql_protocol_is_an_error_of_the_description(opened, autojump_clock):
    class OlderServer(ChatServer):
        path = "/graphql"

        def greet(self, client):
            client.protocol.send_close(1002)

        def handle(self, client, frame):
            pass

    description = 'preset = "graphql-ws"\nsubscribe.frame.query = "{room}"\nsend.frame.query = "{text}"'
    async with opened(OlderServer(), description) as driver:
        with pytest.raises(WrongProtocol, match="subscriptions-transport-ws"):
            await open_and_close(driver.attach(ONE))


@pytest.mark.parametrize(
    ("server", "description"),
    [
        pytest.param(PhoenixServer, PHOENIX, id="phoenix 2"),
        pytest.param(PhoenixServer, PHOENIX.replace("token =", 'vsn = "1.0.0", token ='), id="phoenix 1"),
        pytest.param(SupabaseServer, SUPABASE, id="supabase"),
        pytest.param(PusherServer, PUSHER, id="pusher private"),
        pytest.param(PusherServer, PRESENCE, id="pusher presence"),
        pytest.param(PusherServer, OVER_HTTP, id="pusher over HTTP"),
    ],
)
async def test_a_heartbeat_reaches_each_session_once_and_a_quiet_session_lasts(
    opened, autojump_clock, beat, caplog, server, description
):
    caplog.set_level(logging.DEBUG, "canary.frames")
    async with opened(server(), description) as driver:
        await driver.prepare([ONE, TWO])
        async with driver.attach(ONE) as own, driver.attach(TWO) as other:
            await driver.send(ONE, heartbeat := beat(ONE))
            assert await received(other, 1) == [(heartbeat.id, True)]
            assert await received(own, 60) == [(heartbeat.id, True)]
    assert heartbeat.id in caplog.text
    assert SECRET not in caplog.text


@pytest.mark.parametrize(
    ("server", "description", "secret", "error", "words"),
    [
        (PhoenixServer, PHOENIX, "wrong-word", Unauthorized, r"step `connect` was refused.*HTTP 403"),
        (
            PhoenixServer,
            PHOENIX.replace("room:", "no:"),
            SECRET,
            Unauthorized,
            "step `subscribe` was refused: unauthorized",
        ),
        (PusherServer, PUSHER, "wrong-word", Unauthorized, r"step `subscribe` was refused.*4009"),
        (PusherServer, PUSHER.replace("app-key", "other"), SECRET, WrongProtocol, r"HTTP 404.*connect\.path"),
    ],
)
async def test_a_refusal_names_the_step_and_the_answer(
    opened, autojump_clock, server, description, secret, error, words
):
    async with opened(server(), description, SECRET=secret) as driver:
        with pytest.raises(error, match=words) as raised:
            await driver.prepare([ONE])
    assert secret not in str(raised.value)


@pytest.mark.parametrize(("closes", "error"), [(True, SendUnanswered), (False, SenderRefused)])
async def test_a_close_or_an_error_that_names_a_rate_limit_advises_the_period(
    opened, autojump_clock, beat, closes, error
):
    class Limiting(PhoenixServer):
        def handle(self, client, frame):
            if frame[3] != "new_msg":
                super().handle(client, frame)
            elif closes:
                client.protocol.send_close(1008, "too fast")
            else:
                self.push(
                    client, *frame[:3], "phx_reply", {"response": {"reason": "too fast"}, "status": "error"}
                )

    server = Limiting()
    async with opened(server, PHOENIX + 'send.ack = "reply"') as driver, driver.attach(ONE):
        with pytest.raises(error, match="`period`") as raised:
            await driver.send(ONE, beat(ONE))
    assert "login" not in str(raised.value)
    assert len(server.asked) == 1, "no further connection tests the login"


async def test_a_crashed_phoenix_channel_ends_the_session_although_the_websocket_lives(
    opened, autojump_clock
):
    server = PhoenixServer()
    async with opened(server, PHOENIX) as driver, driver.attach(ONE) as session:
        server.push(server.clients[0], "1", "1", "room:canary-heartbeats", "phx_error", {})
        with pytest.raises(SessionEnded, match="room:canary-heartbeats with phx_error"):
            await received(session, 1)


async def test_a_binary_broadcast_of_phoenix_does_not_end_the_session(opened, autojump_clock):
    server = PhoenixServer()
    async with opened(server, PHOENIX) as driver, driver.attach(ONE) as session:
        server.clients[0].protocol.send_binary(b"\x02\x06\x04room:rfile\xff\xd8")
        server.clients[0].flush()
        assert await received(session, 5) == []


@pytest.mark.parametrize(("kind", "description"), [(PhoenixServer, PHOENIX), (PusherServer, PUSHER)])
async def test_a_server_that_answers_only_websocket_pings_loses_its_session(
    opened, autojump_clock, kind, description
):
    server = kind()
    async with opened(server, description) as driver, driver.attach(ONE) as session:
        server.handle = lambda client, frame: None
        with trio.fail_after(20):
            assert "no message for 12 s" in str(await first_silence(session))


DOCUMENTED = {"key": "278d425bdf160c739803", "secret": "7ad3773142a6692b25b8", "socket_id": "1234.1234"}
"""The credentials of the worked examples in Pusher's documentation."""


def test_a_subscription_has_the_signature_of_pushers_documentation():
    request = Pusher(dict(DOCUMENTED)).subscribe({"channel": "private-foobar"}, "r", 1, True)
    assert ":58df8b0c36d6982b82c3ecf6b4662e34fe8c25bba48f5369f135bf843651c3a4" in request.frame


def test_a_request_has_the_signature_of_pushers_documentation():
    body = rb'{"name":"foo","channels":["project-3"],"data":"{\"some\":\"data\"}"}'
    query = Pusher.sign("POST", "/apps/3/events", body, DOCUMENTED, 1353088179.0)
    assert query["auth_signature"] == "da454824c97ba181a32ccc17a72625ba02771f50b50e1e7430e47a1f3f457e6c"
    assert Pusher.sign("POST", "/api/login", body, DOCUMENTED, 0.0) == {}
