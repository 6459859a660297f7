"""The XMPP driver: login, unusual servers, and every error that it raises.

A test that takes `autojump_clock` runs in virtual time. SCRAM hashes in a thread, for which that clock does
not wait.
"""

import re
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from xml.etree.ElementTree import fromstring

import pytest
import trio
from msgspec import structs

from canary import wire
from canary.config import Secret
from canary.drivers import (
    AttachError,
    LoginHeld,
    LookFailed,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    WrongProtocol,
)
from canary.drivers.network import Sockets
from canary.drivers.xmpp import XmppDriver, open_driver
from canary.drivers.xmpp.xmlstream import acknowledgement
from canary.events import CanaryName, Shape
from tests.drivers.conftest import open_and_close, require_proxy
from tests.drivers.custom.chats import received as receipts_of
from tests.drivers.silence import first_silence
from tests.drivers.xmpp.accounts import CANARY, IN_ROOMS, PASSWORD, SHARD, Room, prepare, prepared, stanza
from tests.drivers.xmppserver import MANAGEMENT, NOT_AUTHORIZED, TcpXmppServer, XmppServer

CALL_S, CHECK_EVERY_S = 5.0, 2.0
ASK_CHECKS, ASKS_MAX = 2, 2
"""The limits are written as numbers here, so that a changed one fails a test."""

SYLVESTER = structs.replace(CANARY, name=CanaryName("sylvester"))


@pytest.fixture
async def server(nursery: trio.Nursery) -> XmppServer:
    return XmppServer(nursery)


@pytest.fixture
async def driver(server: XmppServer) -> AsyncIterator[XmppDriver]:
    async with prepared(server) as driver:
        yield driver


# --- a session ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("shape", [Shape(), Shape(SHARD.channels[1], "large", "unicode")])
async def test_a_heartbeat_is_accepted_and_received_by_its_sender(driver, beat, shape, autojump_clock):
    heartbeat = structs.replace(beat(CANARY), shape=shape)
    async with driver.attach(CANARY) as session:
        accepted = await driver.send(CANARY, heartbeat)
        assert accepted.at == pytest.approx(trio.current_time(), abs=0.1)
        await trio.sleep(1)
        receipt = await anext(session.receipts())
        assert receipt.at <= accepted.at, "it is dated when it arrived, and not when it was read"
        assert receipt.at <= session.alive_at <= trio.current_time()
    assert (session.node, accepted.node, session.connection) == ("n1", "n1", "stream-2")
    assert (receipt.heartbeat, receipt.intact) == (heartbeat.id, True)
    assert receipt.body == wire.encode(heartbeat, "drill", 1.0)[wire.FIELD]


async def test_a_heartbeat_is_sent_over_the_newest_session(driver, beat, attached_apart, autojump_clock):
    """The old one ends soon when a session is renewed.

    The server returns each message on its own connection.
    """
    canary = structs.replace(CANARY, node="")
    close_previous = await attached_apart(driver, canary)

    async def send_and_receive(seq: int) -> None:
        accepted = await driver.send(canary, heartbeat := beat(canary, seq))
        with trio.fail_after(1):
            assert (await anext(newest.receipts())).heartbeat == heartbeat.id
        assert accepted.node == "unknown"  # the id of a stream is no node

    async with driver.attach(canary) as newest:
        await send_and_receive(1)
        await open_and_close(driver.attach(canary))
        await send_and_receive(2)
        await close_previous()
        await send_and_receive(3)


@pytest.mark.parametrize(
    ("version", "build"),
    [("", "unknown"), (" ", "unknown"), ("0.12.4\n (x)", "0.12.4 (x)"), ("9" * 50, "9" * 39 + "…")],
)
async def test_the_build_is_the_version_of_the_server(driver, server, beat, version, build, autojump_clock):
    server.version = version
    async with driver.attach(CANARY) as session:
        assert (session.build, (await driver.send(CANARY, beat(CANARY))).build) == (build, build)


async def test_other_traffic_is_skipped(driver, server, beat, autojump_clock):
    hearts = '<heartbeat xmlns="urn:x-canary:heartbeat">{}</heartbeat>'
    async with driver.attach(CANARY) as session:
        await server.connections[-1].say(
            stanza("message", "<body>hello</body>", type="chat"),
            stanza("message", hearts.format("no json")),
            stanza("message", hearts.format("[" * 100_000)),
            stanza("message", hearts.format('{"fleet": "drill"}')),
            stanza("message", hearts.format('{"fleet": "another"}'), id="x"),
            stanza("message", '<result xmlns="urn:xmpp:mam:2" queryid="nobody asked"/>'),
            stanza("iq", type="result", id="nobody asked"),
            stanza("presence"),
            "<surprise/>",
            "<deep>" * 10_000 + "</deep>" * 10_000,
        )
        heartbeat = beat(CANARY)
        await driver.send(CANARY, heartbeat)
        assert (await anext(session.receipts())).heartbeat == heartbeat.id


@pytest.mark.parametrize(
    "frame",
    [
        "",
        "no XML",
        "<message xmlns='jabber:client'>",
        "<?xml version='1.0' encoding='there-is-none'?><message/>",
        "<!DOCTYPE m [<!ENTITY a 'aaaaaaaa'><!ENTITY b '&a;&a;&a;'>]><message>&b;</message>",
        "<!DOCTYPE m [<!ENTITY file SYSTEM 'file:///etc/passwd'>]><message>&file;</message>",
    ],
)
async def test_invalid_xml_and_entity_declarations_end_the_session(driver, server, frame, autojump_clock):
    async with driver.attach(CANARY) as session:
        await server.connections[-1].say(frame)
        with pytest.raises(SessionEnded, match="not XML") as caught:
            await anext(session.receipts())
    assert caught.value.violation


@pytest.mark.parametrize(
    ("kind", "asker", "to"),
    [
        ("get", {"from": "chat.test"}, "chat.test"),
        ("set", {"from": "chat.test"}, "chat.test"),
        ("get", {}, "tweety@chat.test/2"),  # from the canary's own account: RFC 6120, section 8.1.2.1
    ],
)
async def test_requests_to_a_canary_are_declined(driver, server, kind, asker, to, autojump_clock):
    async with driver.attach(CANARY):
        await server.connections[-1].say(
            stanza("iq", '<ping xmlns="urn:xmpp:ping"/>', type=kind, id="p1", **asker)
        )
        await trio.sleep(0.1)
        declined = server.heard[-1]
    assert f'id="p1" to="{to}"' in declined
    assert "service-unavailable" in declined


async def test_the_server_gets_the_number_of_received_stanzas_when_it_asks(driver, server, autojump_clock):
    async with driver.attach(CANARY):
        await server.connections[-1].say(stanza("message"), stanza("presence"), f"<r {MANAGEMENT}/>")
        await trio.sleep(0.1)
        assert server.heard[-1] == f'<a {MANAGEMENT} h="4"></a>'  # with two answers about the software


def test_the_number_of_received_stanzas_starts_again_at_0_after_32_bits():
    assert [fromstring(acknowledgement(taken)).get("h") for taken in (2**32 - 1, 2**32)] == [
        "4294967295",
        "0",
    ]


async def test_a_request_that_is_answered_several_times_does_not_end_the_session(
    nursery, beat, autojump_clock
):
    """Over TCP these answers arrive together."""
    server, canary = TcpXmppServer(nursery), structs.replace(CANARY, url="xmpp://127.0.0.1")
    server.has_tls = False
    async with open_driver(SHARD, "drill", 1.0, server) as driver:
        await driver.prepare([canary])
        async with driver.attach(canary):
            server.odd["iq"] = lambda request: [stanza("iq", type="error", id=request.get("id"))] * 4
            with pytest.raises(LookFailed, match="the archive answers"):
                await driver.stored(canary, [beat(canary, wall=1.6e9)])
            await driver.send(canary, beat(canary))
        assert len(server.connections) == 4, "the session was used"


async def test_a_session_stays_open_on_a_quiet_server_that_acknowledges(driver, autojump_clock):
    async with driver.attach(CANARY) as session:
        with trio.move_on_after(40) as quiet:
            await anext(session.receipts())
    assert quiet.cancelled_caught


async def test_a_session_without_acknowledgements_ends(driver, server, autojump_clock):
    async with driver.attach(CANARY) as session:
        server.odd["r"] = lambda _: []
        began_at = trio.current_time()
        await first_silence(session)
        checks = (trio.current_time() - began_at) / CHECK_EVERY_S / ASK_CHECKS
        with pytest.raises(SessionEnded, match="acknowledged nothing") as caught:
            await anext(session.receipts())
    assert caught.value.violation
    assert 90 <= trio.current_time() - began_at <= 100
    assert ASKS_MAX <= checks < ASKS_MAX + 1.5


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        ('<close xmlns="urn:ietf:params:xml:ns:xmpp-framing"/>', "closed the stream"),
        (
            '<e:error xmlns:e="http://etherx.jabber.org/streams"><system-shutdown/></e:error>',
            "ended the stream: system-shutdown",
        ),
    ],
)
async def test_a_stream_that_the_server_ends_is_no_violation(
    driver, server, beat, frame, reason, autojump_clock
):
    async with driver.attach(CANARY) as session:
        await server.connections[-1].say(frame)
        with pytest.raises(SessionEnded, match=reason) as caught:
            await anext(session.receipts())
        with trio.fail_after(1), pytest.raises(SessionEnded, match=reason):
            await session.send(beat(CANARY).id, [stanza("message")])
    assert not caught.value.violation


# --- resuming -----------------------------------------------------------------------------------------------


async def break_session(driver, server):
    """Break a session that received two stanzas and sent one, not counting those of the login."""
    async with driver.attach(CANARY) as session:
        await server.connections[-1].say(stanza("message"), stanza("message"))
        await trio.sleep(0.1)
        await server.connections[-1].cut()
        with pytest.raises(SessionEnded, match="broke"):
            await anext(session.receipts())


@pytest.mark.parametrize("yes", ["true", "1"])
async def test_a_broken_session_is_resumed_without_losing_heartbeats(
    driver, server, beat, yes, autojump_clock
):
    """XML has two ways to write a boolean value. The id of the session may have any character."""

    def enable(frame):
        answers = server.connections[-1]._enable(frame)
        return [answer.replace("true", yes).replace("kept-2", "kept&amp;2") for answer in answers]

    server.odd["enable"] = enable
    held_back = beat(CANARY, 7)
    (words,) = driver._stanzas(held_back)
    server.odd["resume"] = lambda _: [f'<resumed {MANAGEMENT} previd="kept-2" h="2"/>', words]
    await break_session(driver, server)
    binds = sum("xmpp-bind" in frame for frame in server.heard)
    async with driver.attach(CANARY) as session:
        with trio.fail_after(60):
            assert (await anext(session.receipts())).heartbeat == held_back.id
        await server.connections[-1].say(f"<r {MANAGEMENT}/>")
        await trio.sleep(0.1)
        assert server.heard[-1] == f'<a {MANAGEMENT} h="6"></a>', "the count goes on"
    (resume,) = (frame for frame in server.heard if frame.startswith("<resume"))
    assert 'previd="kept&amp;2"' in resume
    assert 'h="4"' in resume  # two messages, and the answers to what it asked on its way in
    assert sum("xmpp-bind" in frame for frame in server.heard) == binds


async def test_a_session_that_the_server_no_longer_has_is_replaced(driver, server, beat, autojump_clock):
    await break_session(driver, server)
    async with driver.attach(CANARY) as session:
        await driver.send(CANARY, beat(CANARY))
        assert session.connection == "stream-3"
    async with driver.attach(CANARY):
        assert sum(frame.startswith("<resume") for frame in server.heard) == 1, "it is not tried again"


async def test_a_session_is_resumed_only_by_the_canary_that_lost_it(driver, server, autojump_clock):
    await driver.prepare([CANARY, SYLVESTER])
    await break_session(driver, server)
    async with driver.attach(SYLVESTER):
        assert not any(frame.startswith("<resume") for frame in server.heard)


async def test_a_session_that_was_closed_in_good_order_is_not_resumed(driver, server, autojump_clock):
    for _ in range(2):
        await open_and_close(driver.attach(CANARY))
        assert server.heard[-2:] == [
            stanza("presence", type="unavailable"),
            '<close xmlns="urn:ietf:params:xml:ns:xmpp-framing"></close>',
        ]
    assert not any(frame.startswith("<resume") for frame in server.heard)
    assert f'<enable {MANAGEMENT} resume="true" max="15"></enable>' in server.heard


async def test_a_session_that_is_cancelled_is_closed_in_good_order_too(driver, server, autojump_clock):
    with trio.move_on_after(1):
        async with driver.attach(CANARY):
            await trio.sleep_forever()
    assert server.heard[-1].startswith("<close")


async def test_a_session_is_not_resumed_if_the_server_keeps_none(driver, server, autojump_clock):
    server.odd["enable"] = lambda _: [f'<enabled {MANAGEMENT} id="not-kept"/>']
    await break_session(driver, server)
    await open_and_close(driver.attach(CANARY))
    assert not any(frame.startswith("<resume") for frame in server.heard)


async def test_the_stanza_counter_may_wrap(driver, server, beat, autojump_clock):
    """It has 32 bits. Here the server resumes shortly before the end."""
    server.odd["resume"] = lambda _: [f'<resumed {MANAGEMENT} previd="kept-2" h="{2**32 - 2}"/>']
    await break_session(driver, server)
    async with driver.attach(CANARY):  # asks for the version: one stanza
        server.odd["r"] = lambda _: [f'<a {MANAGEMENT} h="0"/>']
        await driver.send(CANARY, beat(CANARY, 1))
        server.odd["r"] = lambda _: [f'<a {MANAGEMENT} h="1"/>']
        await driver.send(CANARY, beat(CANARY, 2))


async def test_an_acknowledgement_of_more_stanzas_than_were_sent_ends_the_session(
    driver, server, beat, autojump_clock
):
    async with driver.attach(CANARY) as session:
        await driver.send(CANARY, beat(CANARY))
        await anext(session.receipts())
        await server.connections[-1].say(f'<a {MANAGEMENT} h="{server.connections[-1].taken + 1}"/>')
        with (
            trio.fail_after(1),
            pytest.raises(SessionEnded, match="more messages than it was sent") as caught,
        ):
            await anext(session.receipts())
    assert caught.value.violation


async def test_a_lookup_does_not_resume_or_replace_a_broken_session(driver, server, beat, autojump_clock):
    await break_session(driver, server)
    with pytest.raises(LookFailed):
        await driver.stored(CANARY, [beat(CANARY, wall=1.6e9)])
    assert not any(frame.startswith("<resume") for frame in server.heard)
    assert sum(frame == stanza("presence") for frame in server.heard) == 1
    async with driver.attach(CANARY):
        assert any(frame.startswith("<resume") for frame in server.heard)
        async with trio.open_nursery() as nursery:
            for seq in range(3):
                nursery.start_soon(driver.send, CANARY, beat(CANARY, seq))
    assert len(server.connections) == 4  # one prepared the server


# --- sending ------------------------------------------------------------------------------------------------


async def test_a_heartbeat_is_sent_to_each_member_and_to_no_outsider(driver, server, beat, autojump_clock):
    await driver.prepare(
        [CANARY, SYLVESTER, structs.replace(CANARY, name=CanaryName("granny"), member=False)]
    )
    async with driver.attach(CANARY):
        await driver.send(CANARY, beat(CANARY))
    messages = [frame for frame in server.heard if frame.startswith("<message")]
    assert [re.search('to="([^"]*)"', message)[1] for message in messages] == [
        "tweety@chat.test",
        "sylvester@chat.test",
    ]
    assert all('<no-copy xmlns="urn:xmpp:hints">' in message for message in messages)


def bounce(condition: str):
    def answer(message):
        return [stanza("message", f"<error><{condition}/></error>", type="error", id=message.get("id"))]

    return answer


async def test_a_heartbeat_is_accepted_if_only_one_copy_is_returned(driver, server, beat, autojump_clock):
    await driver.prepare([CANARY, SYLVESTER])
    async with driver.attach(CANARY):
        refuse = bounce("service-unavailable")
        server.odd["message"] = lambda message: refuse(message) if "sylvester" in message.get("to") else []
        await driver.send(CANARY, beat(CANARY))


@pytest.mark.parametrize("returned", [[], [2]])
async def test_one_acknowledgement_may_answer_several_sends_and_a_refusal_counts_only_for_its_own(
    driver, server, beat, returned, autojump_clock
):
    refuse, asked, refused = bounce("policy-violation"), [], []
    ids = [beat(CANARY, seq).id for seq in returned]

    def answer_the_second(request):
        asked.append(request)
        return [f'<a {MANAGEMENT} h="{server.connections[-1].taken}"/>'] if len(asked) == 2 else []

    async def send(seq):
        try:
            await driver.send(CANARY, beat(CANARY, seq))
        except SendRefused as error:
            refused.append((seq, "policy-violation" in str(error)))

    async with driver.attach(CANARY):
        server.odd["message"] = lambda message: refuse(message) if message.get("id") in ids else []
        server.odd["r"] = answer_the_second
        async with trio.open_nursery() as nursery:
            for seq in (1, 2):
                nursery.start_soon(send, seq)
    assert refused == [(seq, True) for seq in returned]


async def test_a_missing_account_of_another_canary_does_not_end_the_session(
    driver, server, beat, autojump_clock
):
    missing = "<error><item-not-found/></error>"
    async with driver.attach(CANARY) as session:
        await server.connections[-1].say(
            stanza("message", missing, type="error", **{"from": "sylvester@chat.test"})
        )
        await driver.send(CANARY, beat(CANARY))
        assert (await anext(session.receipts())).heartbeat == beat(CANARY).id


async def test_a_send_without_acknowledgement_is_unanswered(driver, server, beat, autojump_clock):
    async with driver.attach(CANARY):
        server.odd["r"] = lambda _: []
        with pytest.raises(SendUnanswered, match=f"within {CALL_S:g} s"):
            await driver.send(CANARY, beat(CANARY))


async def test_an_acknowledgement_answers_only_the_sends_that_it_counts(driver, server, beat, autojump_clock):
    accepted = []

    async def send(seq):
        with suppress(SendUnanswered):
            await driver.send(CANARY, beat(CANARY, seq))
            accepted.append(seq)

    async with driver.attach(CANARY):
        server.odd["r"] = lambda _: []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, 1)
            await trio.sleep(0.1)
            only_the_first = server.connections[-1].taken
            server.odd["r"] = lambda _: [f'<a {MANAGEMENT} h="{only_the_first}"/>']
            nursery.start_soon(send, 2)
    assert accepted == [1]


async def test_the_same_heartbeat_may_be_sent_twice_at_the_same_time(driver, beat, autojump_clock):
    async with driver.attach(CANARY), trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(driver.send, CANARY, beat(CANARY))


async def test_a_connection_that_breaks_fails_a_lookup_at_once_and_leaves_a_send_unanswered(
    driver, server, beat, nursery, autojump_clock
):
    async def cut():
        await trio.sleep(1)
        await server.connections[-1].cut()

    for ignored, call, error in (
        ("iq", lambda: driver.stored(CANARY, [beat(CANARY, wall=1.6e9)]), LookFailed),
        ("r", lambda: driver.send(CANARY, beat(CANARY)), SendUnanswered),
    ):
        async with driver.attach(CANARY):
            server.odd[ignored] = lambda _: []
            nursery.start_soon(cut)
            with pytest.raises(error, match="the connection broke"):
                await call()
        del server.odd[ignored]


async def test_a_cancelled_send_does_not_affect_the_next(driver, server, beat, autojump_clock):
    await driver.prepare([CANARY, SYLVESTER])
    async with driver.attach(CANARY):
        with trio.CancelScope() as given_up:
            given_up.cancel()
            await driver.send(CANARY, beat(CANARY, 1))
        await driver.send(CANARY, beat(CANARY, 2))


async def test_a_lookup_on_a_server_without_an_archive_raises_look_failed(driver, beat, autojump_clock):
    async with driver.attach(CANARY):
        for _ in range(2):
            with pytest.raises(LookFailed, match="keeps no archive of the test clients' accounts"):
                await driver.stored(CANARY, [beat(CANARY, wall=1.6e9)])
        with pytest.raises(LookFailed, match="no replay"):
            await driver.replayed(CANARY, [beat(CANARY)], 0.0)
        remarks = [(await driver.send(CANARY, beat(CANARY, seq))).remark for seq in range(2)]
        with pytest.raises(LookFailed):
            await driver.stored(CANARY, [beat(CANARY, wall=1.6e9)])
        remarks.append((await driver.send(CANARY, beat(CANARY, 2))).remark)
    assert "lost heartbeats cannot be recognised; enable its archive" in remarks[0]
    assert remarks[1:] == ["", ""]


# --- getting in ---------------------------------------------------------------------------------------------


async def test_the_proxy_of_the_shard_is_used():
    await require_proxy(open_driver, SHARD, CANARY)


async def test_scram_is_preferred_does_not_send_the_password_and_needs_no_tls(server, beat):
    server.mechanisms = ["PLAIN", "SCRAM-SHA-1"]
    server.passwords["tweety"] = PASSWORD
    there = structs.replace(CANARY, url="http://192.0.2.1/ws")
    async with open_driver(SHARD, "drill", 1.0, Exposed(server)) as driver:
        await driver.prepare([there])
        async with driver.attach(there):
            await driver.send(there, beat(there))
    (first, *_) = (frame for frame in server.heard if frame.startswith("<auth"))
    assert 'mechanism="SCRAM-SHA-1"' in first
    assert not any("PLAIN" in frame for frame in server.heard)


@pytest.mark.parametrize("salt_bytes", [4, 10, 64])
async def test_a_salt_of_any_length_is_accepted(server, salt_bytes):
    """Tigase's has 10 bytes."""
    server.mechanisms, server.salt = ["SCRAM-SHA-1"], bytes(range(salt_bytes))
    server.passwords["tweety"] = PASSWORD
    async with open_driver(SHARD, "drill", 1.0, server) as driver, driver.attach(CANARY) as session:
        assert session.is_up


@pytest.mark.parametrize("best", ["SCRAM-SHA-512", "SCRAM-SHA-256", "SCRAM-SHA-1"])
async def test_the_strongest_offered_scram_is_used(server, best):
    known = ["SCRAM-SHA-1", "SCRAM-SHA-256", "SCRAM-SHA-512"]
    server.mechanisms = ["PLAIN", *known[: known.index(best) + 1]]
    server.odd["auth"] = lambda _: [NOT_AUTHORIZED]
    server.registers = False
    with pytest.raises(Unauthorized):
        await prepare(server)
    assert f'mechanism="{best}"' in server.heard[1]


async def test_a_server_may_prove_the_password_before_it_reports_success(server):
    """It then sends its proof as a challenge, and waits for an empty response."""

    def answer(frame):
        if not frame.text:
            return ['<success xmlns="urn:ietf:params:xml:ns:xmpp-sasl"/>']
        return [words.replace("success", "challenge") for words in server.connections[-1]._response(frame)]

    server.mechanisms = ["SCRAM-SHA-1"]
    server.passwords[CANARY.name] = PASSWORD
    server.odd["response"] = answer
    await prepare(server, structs.replace(CANARY, sends=False))
    assert [bool(fromstring(frame).text) for frame in server.heard if "<response" in frame] == [True, False]


@pytest.mark.parametrize("final", ["dj1ub3QgdGhlIHNpZ25hdHVyZQ==", "", "no base64!"])
async def test_a_server_that_cannot_prove_the_password_is_unauthorized(server, final):
    server.mechanisms = ["SCRAM-SHA-1"]
    server.passwords["tweety"] = PASSWORD
    success = f'<success xmlns="urn:ietf:params:xml:ns:xmpp-sasl">{final}</success>'
    server.odd["response"] = lambda _: [success]
    with pytest.raises(Unauthorized, match="another server may answer there") as caught:
        await prepare(server)
    assert PASSWORD not in str(caught.value)


async def test_a_missing_account_is_created_if_the_server_allows_it(server, autojump_clock):
    async with open_driver(SHARD, "drill", 1.0, server) as driver:
        await driver.prepare([CANARY])
        assert server.passwords == {"tweety": PASSWORD}
        await driver.prepare([CANARY])
    assert sum("jabber:iq:register" in frame for frame in server.heard) == 1
    # ejabberd bans an address after 20 failed logins. The successful login after the registration sets the
    # count to zero.
    kinds = [fromstring(frame).tag.rpartition("}")[2] for frame in server.heard]
    assert kinds[:5] == ["open", "auth", "iq", "auth", "close"]
    assert fromstring(server.heard[0]).get("to") == "chat.test"


async def test_a_password_may_contain_any_letter(server, autojump_clock):
    password = "<a> & \"b\" 'ü'"
    await prepare(server, shard=replace(SHARD, secret=Secret(password)))
    assert server.passwords == {"tweety": password}


@pytest.mark.parametrize(
    ("status", "is_permanent", "words"),
    [(404, True, "HTTP 404; most servers do at /ws"), (500, False, "refused the test client: HTTP 500")],
)
async def test_an_address_without_a_websocket_is_wrong_unless_a_retry_may_help(
    server, status, is_permanent, words, autojump_clock
):
    server.status = status
    with pytest.raises(AttachError, match=words) as caught:
        await prepare(server)
    assert isinstance(caught.value, WrongProtocol) is is_permanent


async def test_a_new_account_that_cannot_log_in_is_reported(server, autojump_clock):
    server.odd["auth"] = lambda _: [NOT_AUTHORIZED]
    with pytest.raises(AttachError, match=r"created tweety@chat\.test, but refuses its login"):
        await prepare(server)


@pytest.mark.parametrize(
    ("condition", "words"),
    [
        ("conflict", r"has an account tweety@chat\.test with another password.*`secret_file`"),
        ("resource-constraint", r"refuses to create it \(resource-constraint"),
    ],
)
async def test_a_refused_registration_is_reported_with_its_reason(server, condition, words, autojump_clock):
    server.odd["iq"] = lambda _: [stanza("iq", f"<error><{condition}/></error>", type="error", id="register")]
    with pytest.raises(Unauthorized, match=words):
        await prepare(server)


@pytest.mark.parametrize(
    ("offered", "words"),
    [(["DIGEST-MD5", "EXTERNAL"], "offers DIGEST-MD5, EXTERNAL to log in"), ([], "offers no way to log in")],
)
async def test_a_server_without_a_usable_login_is_wrong(server, offered, words, autojump_clock):
    server.mechanisms = offered
    with pytest.raises(WrongProtocol, match=f"{words}, not SCRAM-SHA-512, .*PLAIN"):
        await prepare(server)


@pytest.mark.parametrize(
    ("heard", "words"),
    [
        ("open", "opened a websocket and ended it"),
        ("auth", "opened a websocket and ended it"),
        ("enable", "opened a websocket and ended it"),
        ("presence", "the login succeeded, but then the session ended"),
    ],
)
async def test_a_connection_that_breaks_during_the_login_refuses_the_canary(
    driver, server, nursery, heard, words, autojump_clock
):
    def cut(_):
        nursery.start_soon(server.connections[-1].cut)
        return []

    server.odd[heard] = cut
    with pytest.raises(AttachError, match=words) as caught:
        await open_and_close(driver.attach(CANARY))
    assert not isinstance(caught.value, WrongProtocol), "a retry may help"


async def test_a_starting_server_is_no_wrong_domain_and_pauses_no_login(driver, server, autojump_clock):
    server.odd["open"] = lambda _: ['<error xmlns="http://etherx.jabber.org/streams"><host-unknown/></error>']
    with pytest.raises(AttachError, match="host-unknown") as caught:
        await open_and_close(driver.attach(CANARY))
    assert not isinstance(caught.value, Unauthorized)
    del server.odd["open"]
    async with driver.attach(CANARY) as session:
        assert session.is_up


async def test_if_the_server_registers_no_accounts_the_error_lists_those_to_create(server, autojump_clock):
    server.registers = False
    with pytest.raises(Unauthorized, match="ejabberdctl register tweety") as caught:
        await prepare(server)
    assert PASSWORD not in str(caught.value)


@pytest.mark.parametrize(
    ("heard", "answer", "error", "words"),
    [
        ("open", "hello", WrongProtocol, "does not speak XMPP"),
        ("open", "<html/>", WrongProtocol, "does not speak XMPP"),
        (
            "open",
            (
                '<e:error xmlns:e="http://etherx.jabber.org/streams"><policy-violation/><e:text>Too many '
                "logins</e:text></e:error>"
            ),
            LoginHeld,
            r"policy-violation \(Too many logins\)",
        ),
        (
            "auth",
            NOT_AUTHORIZED.replace("<not-authorized/>", "<temporary-auth-failure/><text>Try later</text>"),
            AttachError,
            r"temporary-auth-failure \(Try later\)",
        ),
        ("enable", f"<failed {MANAGEMENT}/>", WrongProtocol, "XEP-0198"),
        (
            "iq",
            stanza("iq", "<error><resource-constraint/></error>", type="error", id="bind"),
            AttachError,
            "refused a session: resource-constraint",
        ),
    ],
)
async def test_a_failed_login_is_reported_with_its_reason(
    driver, server, heard, answer, error, words, autojump_clock
):
    server.odd[heard] = lambda _: [answer]
    with pytest.raises(error, match=words):
        await open_and_close(driver.attach(CANARY))


async def test_a_heartbeat_is_refused_if_no_session_can_be_opened_for_it(
    driver, server, beat, autojump_clock
):
    server.odd["enable"] = lambda _: [f"<failed {MANAGEMENT}/>"]
    with pytest.raises(SendRefused, match="XEP-0198"):
        await driver.send(CANARY, beat(CANARY))


async def test_a_login_has_a_timeout(driver, server, autojump_clock):
    server.odd["open"] = lambda _: []
    with pytest.raises(AttachError, match="did not complete the login within 5 s") as caught:
        await open_and_close(driver.attach(CANARY))
    assert caught.value.violation


# --- rooms --------------------------------------------------------------------------------------------------


@pytest.fixture
async def room(server):
    room = Room()
    server.odd["presence"] = room.enter
    return room


@pytest.fixture
async def in_rooms(server, room):
    async with prepared(server, IN_ROOMS) as driver:
        yield driver


async def test_rooms_are_made_through_the_first_address_that_answers(server, room, autojump_clock):
    dial = server.dial

    async def dial_the_second(host: str, port: int) -> trio.abc.HalfCloseableStream:
        if port == 1:
            raise ConnectionRefusedError
        return await dial(host, port)

    server.dial = dial_the_second
    there = structs.replace(CANARY, name=CanaryName("sylvester"), url="http://127.0.0.1:2/ws")
    async with open_driver(IN_ROOMS, "drill", 1.0, server) as driver:
        await driver.prepare([CANARY, there])
    assert "/sylvester." in next(frame for frame in server.heard if "@rooms.test" in frame)


async def test_a_room_that_refuses_a_canary_is_reported(in_rooms, server, autojump_clock):
    def refuse(presence):
        error, place = "<error><forbidden/></error>", {"from": presence.get("to", "")}
        return [stanza("presence", error, type="error", **place)] if place["from"] else []

    server.odd["presence"] = refuse
    with pytest.raises(AttachError, match="joining the rooms failed: forbidden"):
        await open_and_close(in_rooms.attach(CANARY))


async def test_in_a_room_a_heartbeat_is_sent_once(in_rooms, server, beat, autojump_clock):
    async with in_rooms.attach(CANARY):
        for channel in SHARD.channels:
            await in_rooms.send(CANARY, structs.replace(beat(CANARY), shape=Shape(channel)))
    messages = [frame for frame in server.heard if frame.startswith("<message")]
    assert all('type="groupchat"' in message for message in messages)
    assert [re.search('to="([^"]*)"', message)[1] for message in messages] == [
        "heartbeats@rooms.test",
        "heartbeats-2@rooms.test",
    ]


async def test_a_new_room_becomes_persistent_and_a_room_sends_no_old_heartbeats(
    in_rooms, server, room, autojump_clock
):
    def settings():
        return [frame for frame in server.heard if "muc#owner" in frame]

    assert settings() == []
    room.is_new = True
    await open_and_close(in_rooms.attach(CANARY))
    assert [re.search('to="([^"]*)"', frame)[1] for frame in settings()] == [
        "heartbeats@rooms.test",
        "heartbeats-2@rooms.test",
    ]
    assert all('"muc#roomconfig_persistentroom"><value>1</value>' in frame for frame in settings())
    joins = [frame for frame in server.heard if frame.startswith("<presence") and "/tweety." in frame]
    assert joins
    assert all('<history maxstanzas="0">' in join for join in joins)


async def test_the_name_of_a_room_is_in_small_letters(server, room, beat, autojump_clock):
    """A server compares addresses in this form."""
    await prepare(server, shard=replace(IN_ROOMS, channel="canary:Beats"))
    assert {to for frame in server.heard for to in re.findall(r'to="([^"]*)/tweety', frame)} == {
        "beats@rooms.test",
        "beats-2@rooms.test",
    }


async def test_two_sessions_of_a_canary_have_different_names_in_a_room(in_rooms, server, autojump_clock):
    """A room refuses a name that is in use, and a new session begins before the old one ends."""
    server.heard.clear()
    async with in_rooms.attach(CANARY), in_rooms.attach(CANARY):
        names = [
            name for frame in server.heard for name in re.findall('to="heartbeats@rooms.test/([^"]*)"', frame)
        ]
    assert len(set(names)) == len(names) == 2


async def test_an_outsider_enters_no_room(in_rooms, server, autojump_clock):
    outsider = structs.replace(CANARY, name=CanaryName("granny"), member=False)
    server.heard.clear()
    await in_rooms.prepare([outsider, CANARY])
    assert any("/tweety." in frame for frame in server.heard), "a member creates the rooms"
    await open_and_close(in_rooms.attach(outsider))
    assert not any("/granny." in frame for frame in server.heard)


async def test_a_heartbeat_is_recognised_although_the_room_changed_its_id(
    in_rooms, server, beat, autojump_clock
):
    heartbeat = beat(CANARY)
    server.odd["message"] = lambda _: [server.heard[-1].replace(f'id="{heartbeat.id}" to', 'id="r1" to')]
    async with in_rooms.attach(CANARY) as session:
        await in_rooms.send(CANARY, heartbeat)
        assert (await anext(session.receipts())).heartbeat == heartbeat.id


async def test_removal_from_a_room_ends_the_session(in_rooms, server, room, autojump_clock):
    async with in_rooms.attach(CANARY) as session:
        await server.connections[-1].say(
            stanza("presence", type="unavailable", **{"from": "heartbeats-2@rooms.test/somebody"})
        )
        await trio.sleep(0.1)
        assert session.is_up
        await server.connections[-1].say(stanza("presence", type="unavailable", **{"from": room.nick}))
        with pytest.raises(SessionEnded, match="removed this test client"):
            await anext(session.receipts())


async def test_a_room_that_refuses_one_message_keeps_the_session(in_rooms, server, beat, autojump_clock):
    """The message was too much for the room, but the canary is still in it."""

    def refuse(message):
        error = "<error><resource-constraint/></error>"
        place = {"from": "heartbeats@rooms.test"}
        return [stanza("message", error, type="error", id=message.get("id"), **place)]

    async with in_rooms.attach(CANARY) as session:
        server.odd["message"] = refuse
        with pytest.raises(SendRefused, match="resource-constraint"):
            await in_rooms.send(CANARY, beat(CANARY, 1))
        del server.odd["message"]
        await in_rooms.send(CANARY, beat(CANARY, 2))
        assert (await anext(session.receipts())).heartbeat == beat(CANARY, 2).id


@pytest.mark.parametrize("condition", ["not-acceptable", "item-not-found", "gone"])
async def test_a_refusal_by_the_room_ends_the_session(in_rooms, server, condition, autojump_clock):
    gone = f"<error><{condition}/><text>because</text></error>"
    async with in_rooms.attach(CANARY) as session:
        await server.connections[-1].say(
            stanza("message", gone, type="error", **{"from": "heartbeats@rooms.test"})
        )
        with pytest.raises(SessionEnded, match="no longer in"):
            await anext(session.receipts())


class Exposed(Sockets):
    """The network of the operating system, except that every address leads to a server in memory."""

    def __init__(self, server: XmppServer) -> None:
        super().__init__()
        self.dial = server.dial


@pytest.mark.parametrize(
    ("mechanism", "purpose"), [("PLAIN", "log in with PLAIN"), ("SCRAM-SHA-1", "register")]
)
async def test_no_password_is_sent_to_another_machine_without_tls(server, mechanism, purpose):
    server.mechanisms = [mechanism]
    server.odd["auth"] = lambda _: [NOT_AUTHORIZED]  # no such account
    there = structs.replace(CANARY, url="http://192.0.2.1/ws")
    async with open_driver(SHARD, "drill", 1.0, Exposed(server)) as driver:
        with pytest.raises(WrongProtocol, match=f"no TLS, and to {purpose}.*use https://"):
            await driver.prepare([there])
        assert not any("jabber:iq:register" in frame or "PLAIN" in frame for frame in server.heard)
        del server.odd["auth"]
        await driver.prepare([CANARY])  # on loopback
    assert server.passwords == {CANARY.name: PASSWORD}


async def test_a_secret_that_is_no_valid_password_is_reported(server):
    server.mechanisms = ["SCRAM-SHA-1"]
    with pytest.raises(Unauthorized, match="no valid password"):
        await prepare(server, shard=replace(SHARD, secret=Secret("a\x07b")))


async def test_a_password_that_changes_during_a_run_is_used_for_the_next_login(server):
    passwords = [PASSWORD]
    shard = replace(SHARD, secret=Secret(PASSWORD, lambda: passwords[-1]))
    async with open_driver(shard, "drill", 1.0, server) as driver:
        await driver.prepare([CANARY])
        server.passwords[CANARY.name] = "the new password"
        with pytest.raises(Unauthorized):
            await open_and_close(driver.attach(CANARY))
        passwords.append("the new password")
        await open_and_close(driver.attach(CANARY))


async def test_a_network_that_makes_tls_itself_needs_no_address_with_tls(server):
    """As in `canary driver-check`, whose network encrypts beyond the driver."""
    server.mechanisms = ["PLAIN"]
    await prepare(server, structs.replace(CANARY, url="http://192.0.2.1/ws"))
    assert server.passwords == {CANARY.name: PASSWORD}


async def test_a_request_with_a_huge_id_gets_no_answer(driver, server, autojump_clock):
    async with driver.attach(CANARY):
        await server.connections[-1].say(stanza("iq", "<a/>", type="get", id="x" * 9999))
        await trio.sleep(0.1)
    assert max(map(len, server.heard)) < 9999


async def test_only_a_copy_from_the_same_author_is_a_duplicate(driver, server, beat, autojump_clock):
    async with driver.attach(CANARY) as session:
        await driver.send(CANARY, heartbeat := beat(CANARY))
        original = next(frame for frame in server.heard if heartbeat.id in frame)
        assert await receipts_of(session)
        await server.connections[-1].say(original.replace(" id=", ' from="ann@chat.test" id=', 1), original)
        assert await receipts_of(session) == [(heartbeat.id, True)]
