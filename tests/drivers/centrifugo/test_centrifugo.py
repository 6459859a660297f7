"""The Centrifugo driver against a server whose answers the test chooses."""

import errno
from contextlib import nullcontext, suppress
from dataclasses import replace

import jwt
import pytest
import trio
import trio.testing
from msgspec import structs

from canary import wire
from canary.config import Secret
from canary.drivers import (
    Accepted,
    AttachError,
    DirectSession,
    DriverError,
    Found,
    LookFailed,
    OwnFault,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    WrongProtocol,
)
from canary.drivers.centrifugo import CAPABILITIES, open_driver
from canary.drivers.tokens import IssuedTokens
from canary.events import CanaryName, Shape
from tests.drivers.centrifugo.server import RESULTS, Server, error
from tests.drivers.conftest import SHARD, open_and_close, require_proxy

PAGE, PAGE_MAX = 20, 160
TOKEN_LIFE_S, RETRY_S, SEND_S = 86400.0, 5.0, 7.5
"""The limits are written as numbers here, so that a changed one fails a test."""

FLEET = "drill"


def push(heartbeat, offset: int = 1, channel: str = SHARD.channel, fleet: str = FLEET) -> dict:
    return {"push": {"channel": channel, "pub": publication(heartbeat, offset, fleet)}}


def publication(heartbeat, offset: int, fleet: str = FLEET) -> dict:
    return {"data": wire.encode(heartbeat, fleet, 1.0), "offset": offset}


@pytest.fixture
async def server(odd):
    server = Server()
    odd.websocket = server.serve
    return server


@pytest.fixture
async def driver(odd, server, shard):
    async with open_driver(replace(shard, driver=CAPABILITIES, options={}), FLEET, 1.0, odd) as driver:
        yield driver


@pytest.fixture
def canary(canaries):
    return structs.replace(canaries[0], node="n1")


# --- sessions -----------------------------------------------------------------------------------------------


async def test_a_session_has_its_identity_and_is_subscribed_to_every_channel(
    driver, server, odd, canary, shard
):
    async with driver.attach(canary) as session:
        assert (session.node, session.build, session.connection) == ("n1", "6.9.1 OSS", "c-1")
    assert [(asked["channel"], asked["recoverable"]) for asked in server.asked("subscribe")] == [
        (channel, True) for channel in shard.channels
    ]
    [asked] = server.asked("connect")
    assert asked == {"token": asked["token"], "name": "canary"}
    claims = jwt.decode(
        asked["token"], jwt.Key.from_secret(shard.secret.reveal()), options={"verify_exp": False}
    )
    assert claims == {"sub": canary.name, "exp": pytest.approx(odd.wall() + TOKEN_LIFE_S, abs=600)}


async def test_behind_a_load_balancer_the_node_is_unknown(driver, server, stream, canary, beat):
    server.results["connect"] = {"client": "c-\x071", "version": "\x07"}
    canary, heartbeat = structs.replace(canary, node=""), beat(canary)
    async with driver.attach(canary) as session:
        assert (session.node, session.connection) == ("unknown", "c- 1")
        assert (await driver.send(canary, heartbeat)).node == "unknown"
        assert session.build == "unknown"
    stream([heartbeat])
    for found in (await driver.stored(canary, [heartbeat]), await driver.replayed(canary, [heartbeat], 0.0)):
        assert found == Found(frozenset([heartbeat.id]), "unknown")


async def test_an_outsider_has_a_session_without_subscriptions(driver, server, canary):
    async with driver.attach(structs.replace(canary, member=False)):
        assert server.asked("subscribe") == []


async def test_a_message_that_several_canaries_receive_has_an_arrival_time_for_each(
    driver, server, canaries, beat, autojump_clock
):
    """It is decoded only once."""
    changed = push(beat(canaries[0]))
    changed["push"]["pub"]["data"]["text"] = None
    receipts = []
    for canary in canaries[:2]:
        async with driver.attach(canary) as session:
            await trio.sleep(1)
            await server.say(changed)
            await trio.sleep(1)
            receipts.append(await anext(session.receipts()))
            assert receipts[-1].at == pytest.approx(trio.current_time() - 1, abs=0.1)
    assert [receipt.intact for receipt in receipts] == [False, False]
    assert [receipt.body for receipt in receipts] == [changed["push"]["pub"]["data"]["canary"]] * 2


async def test_a_session_that_is_not_read_keeps_the_last_thousand_heartbeats(driver, server, canary, beat):
    async with driver.attach(canary) as session:
        await server.say(*(push(beat(canary, seq)) for seq in range(1001)))
        assert (await anext(session.receipts())).heartbeat == beat(canary, 1).id


async def test_heartbeats_that_share_a_frame_reach_every_canary(driver, server, canaries, beat):
    beats = [beat(canaries[0], seq) for seq in (1, 2)]
    for canary in canaries[:2]:
        async with driver.attach(canary) as session:
            await server.say(push(beats[0]), "{}", push(beats[1]))
            receipts = session.receipts()
            assert [(await anext(receipts)).heartbeat for _ in beats] == [one.id for one in beats]
    assert server.pongs == 2


async def test_pings_are_answered_and_heartbeats_are_kept_while_the_session_is_not_read(
    driver, server, canary, beat
):
    async with driver.attach(canary) as session:
        with trio.move_on_after(0):
            await anext(session.receipts())
        await server.say("{}", push(beat(canary, 1)))
        assert server.pongs == 1
        assert (await anext(session.receipts())).heartbeat == beat(canary, 1).id


async def test_receipts_that_are_passed_on_at_once_are_complete_and_in_order(driver, server, canary, beat):
    passed = []
    async with driver.attach(canary) as session:
        assert isinstance(session, DirectSession)
        await server.say(push(beat(canary, 1)), push(beat(canary, 2)))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(session.pass_receipts, passed.append)
            await trio.testing.wait_all_tasks_blocked()
            await server.say(push(beat(canary, 3)))
            nursery.cancel_scope.cancel()
        await server.say(push(beat(canary, 4)))
        passed.append(await anext(session.receipts()))
        await server.close(3001)
        with pytest.raises(SessionEnded, match="3001"):
            await session.pass_receipts(passed.append)
    assert [receipt.heartbeat for receipt in passed] == [beat(canary, seq).id for seq in (1, 2, 3, 4)]


async def test_publications_of_other_clients_are_skipped(driver, server, canary, beat):
    async with driver.attach(canary) as session:
        for data in ("text", ["list"], None, {"id": 7, "canary": {"fleet": FLEET}}):
            await server.say({"push": {"channel": "x", "pub": {"data": data}}})
        await server.say(push(beat(canary, 1), fleet="another"), {"push": {"channel": "x", "join": {}}})
        await server.say(push(beat(canary, 2)))
        assert (await anext(session.receipts())).heartbeat == beat(canary, 2).id


@pytest.mark.parametrize(
    "frame", ["hello", "null", "[]", '{"push": 7}', '{"id": "1"}', "[" * 100_000, '{"id": 1']
)
async def test_invalid_data_is_skipped_after_the_login(driver, server, canary, frame):
    async with driver.attach(canary) as session:
        await server.say(frame, {})
        assert (session.is_open, server.pongs) == (True, 1)


@pytest.mark.parametrize(
    ("code", "stay_away"),
    [
        *((code, True) for code in (1000, 3500, 3503, 3999, 4500, 4999)),
        *((code, False) for code in (3001, 3010, 3499, 4000, 4499)),
    ],
)
async def test_a_close_code_that_forbids_reconnecting_is_a_violation(driver, server, canary, code, stay_away):
    async with driver.attach(canary) as session:
        await server.close(code)
        with pytest.raises(SessionEnded, match=str(code)) as caught:
            await anext(session.receipts())
    assert caught.value.violation is stay_away


async def test_a_connection_that_breaks_is_no_violation(driver, server, canary):
    async with driver.attach(canary) as session:
        await server._stream.send_eof()
        with pytest.raises(SessionEnded, match="the connection broke") as caught:
            await anext(session.receipts())
    assert not caught.value.violation


async def test_a_session_ends_when_the_servers_own_pings_stop(driver, server, canary, autojump_clock):
    async with driver.attach(canary) as session:
        for _ in range(3):
            with trio.move_on_after(25):
                await anext(session.receipts())
            await server.say("{}")
        pinged_at = trio.current_time()
        with pytest.raises(SessionEnded, match="stopped sending pings") as caught:
            await anext(session.receipts())
    assert caught.value.violation
    assert 35 <= trio.current_time() - pinged_at <= 40


async def test_a_server_that_sends_no_pings_keeps_its_sessions(driver, server, canary, autojump_clock):
    server.results["connect"] = RESULTS["connect"] | {"ping": 0}
    async with driver.attach(canary) as session:
        with trio.move_on_after(120) as waiting:
            await anext(session.receipts())
    assert waiting.cancelled_caught


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        ({}, Accepted),
        (error(103), SendRefused),
        (error(111), SendRefused),
        (error(100), SendUnanswered),  # a node that lost its Redis; the heartbeat may be there
        ({"error": None}, SendUnanswered),  # neither an error nor a result
        (None, SendUnanswered),
        (3001, SendUnanswered),
    ],
)
async def test_a_heartbeat_is_refused_only_by_a_certain_rejection(
    driver, server, canary, beat, shard, autojump_clock, answer, kind
):
    heartbeat = structs.replace(beat(canary), shape=Shape(shard.channels[1]))
    server.results["publish"] = None if isinstance(answer, int) else answer
    results = []

    async def read(session) -> None:
        with suppress(SessionEnded):
            await session.pass_receipts(lambda receipt: None)

    async def send() -> None:
        try:
            results.append(await driver.send(canary, heartbeat))
        except DriverError as failure:
            results.append(failure)

    message = {"channel": shard.channels[1], "data": wire.encode(heartbeat, FLEET, 1.0)}
    async with driver.attach(canary) as session, trio.open_nursery() as nursery:
        nursery.start_soon(read, session)
        nursery.start_soon(send)
        await trio.sleep(0.1)
        if isinstance(answer, int):
            await server.close(answer)
        await trio.sleep(SEND_S)
        nursery.cancel_scope.cancel()
    assert server.asked("publish") == [message]
    [sent] = results
    assert type(sent) is kind
    if kind is Accepted:
        assert heartbeat.due_at <= sent.at <= trio.current_time() - SEND_S


async def test_every_waiting_task_gets_the_end_of_the_session(driver, server, canary, beat):
    """A sender that waits for its answer may read the end.

    The receiver must not stay on a session that gets no more data.
    """
    server.results["publish"] = None
    async with driver.attach(canary) as session:

        async def send() -> None:
            with pytest.raises(SendUnanswered, match="insufficient state"):
                await driver.send(canary, beat(canary))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            await trio.testing.wait_all_tasks_blocked()
            await server.say(
                {
                    "push": {
                        "channel": server.asked("subscribe")[0]["channel"],
                        "unsubscribe": {"code": 2500, "reason": "insufficient state"},
                    }
                }
            )
        with pytest.raises(SessionEnded, match="insufficient state"):
            await anext(session.receipts())


# --- refused sessions ---------------------------------------------------------------------------------------


async def test_the_proxy_of_the_shard_is_used(shard, canary):
    await require_proxy(open_driver, replace(shard, driver=CAPABILITIES, options={}), canary)


@pytest.mark.parametrize(
    ("suffix", "options", "path"),
    [
        ("/chat", {}, "/chat/connection/websocket"),
        ("/chat/connection/websocket", {}, "/chat/connection/websocket"),
        ("", {"websocket_path": "/live"}, "/live"),
        ("/live", {"websocket_path": "live"}, "/live"),
        ("/live", {"websocket_path": "/"}, "/live/"),
    ],
)
async def test_the_websocket_may_be_at_any_path(odd, shard, canary, suffix, options, path):
    requests = []

    async def reject(stream: trio.abc.HalfCloseableStream) -> None:
        requests.append(await stream.receive_some())
        await stream.send_all(b"HTTP/1.1 404 No\r\nContent-Length: 0\r\n\r\n")

    odd.websocket = reject
    async with open_driver(replace(shard, driver=CAPABILITIES, options=options), FLEET, 1.0, odd) as driver:
        with pytest.raises(WrongProtocol, match=f"^{canary.url}{path} .*`websocket_path`"):
            await driver.prepare([structs.replace(canary, url=canary.url + suffix)])
    assert requests[0].startswith(f"GET {path} ".encode())


@pytest.mark.parametrize(("status", "kind"), [(404, WrongProtocol), (500, AttachError), (503, AttachError)])
async def test_a_rejected_handshake_raises_the_matching_error(odd, driver, canary, status, kind):
    async def reject(stream: trio.abc.HalfCloseableStream) -> None:
        await stream.receive_some()
        await stream.send_all(f"HTTP/1.1 {status} No\r\nContent-Length: 0\r\n\r\n".encode())

    odd.websocket = reject
    with pytest.raises(AttachError, match=f"/connection/websocket .*HTTP {status}") as refused:
        await driver.prepare([canary])
    assert type(refused.value) is kind


@pytest.mark.parametrize(
    ("answer", "kind", "text", "is_violation"),
    [
        (error(109), Unauthorized, "behind the server's", True),
        (error(100), AttachError, "code 100", False),
        (3001, AttachError, "ended it: the chat closed with 3001", False),
        (3501, AttachError, "ended it: the chat closed with 3501", True),
        ({"error": None}, AttachError, "ended it: the chat replied without a result", True),
        (None, AttachError, "did not complete the login within 5 s", True),
    ],
)
async def test_a_login_that_fails_is_reported_with_its_cause(
    driver, server, canary, answer, kind, text, is_violation, autojump_clock
):
    server.results["connect"] = (
        (lambda _: server._protocol.send_close(answer, "because")) if isinstance(answer, int) else answer
    )
    with pytest.raises(AttachError, match=text) as refused:
        await driver.prepare([canary])
    assert (type(refused.value), refused.value.violation) == (kind, is_violation)
    assert str(refused.value).startswith(canary.url)


async def test_prepare_checks_the_rights_of_a_member_in_every_channel(driver, server, canaries, shard):
    outsider, member, _ = canaries
    await driver.prepare([structs.replace(outsider, member=False), member])
    for command in ("subscribe", "history"):
        assert [asked["channel"] for asked in server.asked(command)] == list(shard.channels)
    [asked] = server.asked("connect")
    assert jwt.decode(asked["token"], options={"verify_signature": False})["sub"] == member.name


async def test_prepare_uses_the_first_address_that_answers(odd, driver, server, canaries):
    dial = odd.dial

    async def dial_the_second(host: str, port: int) -> trio.abc.HalfCloseableStream:
        if host in canaries[0].url:
            raise ConnectionRefusedError
        return await dial(host, port)

    odd.dial = dial_the_second
    await driver.prepare(canaries)
    assert len(server.asked("connect")) == 1


async def test_a_refused_token_of_a_program_is_replaced(odd, server, shard, canary, tmp_path, mock_clock):
    mock_clock.rate = 1.0
    (tmp_path / "token").write_text(jwt.encode({"sub": canary.name}, jwt.Key.from_secret("k" * 32)))
    command = ("sh", "-c", f"echo run >> {tmp_path}/runs; cat {tmp_path}/token", "{user}")
    server.results["connect"] = lambda _: server._protocol.send_close(3500, "invalid token")
    issued = replace(shard, driver=CAPABILITIES, options={}, token_command=command)
    async with open_driver(issued, FLEET, 1.0, odd) as driver:
        for _ in range(2):
            mock_clock.jump(RETRY_S)
            with pytest.raises(
                Unauthorized, match=r"does not accept what `token_command` of shard .* issues"
            ):
                await driver.prepare([canary])
        server.results["connect"] = RESULTS["connect"]
        mock_clock.jump(RETRY_S)
        await driver.prepare([canary])
        await driver.prepare([canary])
    assert (tmp_path / "runs").read_text().count("run") == 2, "a token that is new is kept when it is refused"


async def test_a_token_has_the_audience_and_issuer_that_the_server_demands(odd, server, shard, canary):
    options = {"audience": "chat", "issuer": "canary"}
    async with open_driver(replace(shard, driver=CAPABILITIES, options=options), FLEET, 1.0, odd) as driver:
        await driver.prepare([canary])
    token = server.asked("connect")[0]["token"]
    checks = {"audience": "chat", "issuer": "canary", "options": {"verify_exp": False}}
    assert jwt.decode(token, jwt.Key.from_secret(shard.secret.reveal()), **checks)["sub"] == canary.name


async def test_a_secret_that_changes_during_a_run_signs_the_next_token(odd, server, shard, canary):
    ours, servers = ["the first secret"], ["the first secret"]

    def connect(asked: dict) -> dict | None:
        try:
            jwt.decode(
                asked["token"], jwt.Key.from_secret(servers[-1].ljust(32)), options={"verify_exp": False}
            )
        except jwt.InvalidSignatureError:
            return server._protocol.send_close(3500, "invalid token")
        return RESULTS["connect"]

    server.results["connect"] = connect
    secret = Secret("", lambda: ours[-1].ljust(32))
    renewed = replace(shard, driver=CAPABILITIES, options={}, secret=secret)
    async with open_driver(renewed, FLEET, 1.0, odd) as driver:
        await driver.prepare([canary])
        servers.append("the second secret")
        with pytest.raises(Unauthorized, match=r"refused the token.*hmac_secret_key"):
            await driver.prepare([canary])
        ours.append("the second secret")
        await driver.prepare([canary])


@pytest.mark.parametrize("code", [102, 103, 108])
@pytest.mark.parametrize("command", ["subscribe", "history"])
async def test_prepare_reports_a_namespace_with_missing_permissions(driver, server, canary, command, code):
    server.results[command] = error(code)
    with pytest.raises(Unauthorized, match="namespace `canary` with `history_size`"):
        await driver.prepare([canary])


async def test_prepare_reports_a_namespace_without_recovery(driver, server, canary):
    server.results["subscribe"] = {}
    with pytest.raises(Unauthorized, match=r"no recovery .*`force_recovery`"):
        await driver.prepare([canary])


@pytest.mark.parametrize(("pause_s", "attaches"), [(4.0, True), (6.0, False)])
async def test_each_subscription_has_its_own_five_seconds(odd, server, shard, canary, pause_s, attaches):
    server.results["subscribe"] = None
    many = replace(shard, driver=CAPABILITIES, options={}, channel_count=3)

    async def answer_slowly():
        for number in range(3):
            await trio.sleep(pause_s)
            command = [one for one in server.commands if "subscribe" in one][number]
            await server.say({"id": command["id"], "subscribe": RESULTS["subscribe"]})

    async with open_driver(many, FLEET, 1.0, odd) as driver, trio.open_nursery() as nursery:
        nursery.start_soon(answer_slowly)
        with nullcontext() if attaches else pytest.raises(AttachError, match="within 5 s"):
            await open_and_close(driver.attach(canary))
        nursery.cancel_scope.cancel()


async def test_a_failed_subscription_is_an_attach_error(driver, server, canary):
    server.results["subscribe"] = error(100)
    with pytest.raises(AttachError, match="code 100") as refused:
        await open_and_close(driver.attach(canary))
    assert type(refused.value) is AttachError


# --- sending ------------------------------------------------------------------------------------------------


async def test_a_heartbeat_is_sent_over_the_open_session_or_else_a_new_one(driver, server, canary, beat):
    accepted = await driver.send(canary, beat(canary, 1))
    assert (accepted.node, accepted.build) == ("n1", "6.9.1 OSS")
    async with driver.attach(canary) as session:
        await driver.send(canary, beat(canary, 2))
        assert len(server.asked("connect")) == 2
        await server.close(3001)
        with pytest.raises(SessionEnded):
            await anext(session.receipts())
        await driver.send(canary, beat(canary, 3))
    assert len(server.asked("connect")) == 3
    assert [asked["data"]["id"] for asked in server.asked("publish")] == [
        beat(canary, seq).id for seq in (1, 2, 3)
    ]


async def test_the_end_of_a_previous_session_leaves_the_new_one_in_use(
    driver, server, canary, beat, attached_apart
):
    close_previous = await attached_apart(driver, canary)
    async with driver.attach(canary):
        await close_previous()
        await driver.send(canary, beat(canary))
    assert len(server.asked("connect")) == 2


async def test_a_heartbeat_without_a_session_is_refused_unless_this_machine_is_the_cause(
    odd, driver, server, canary, beat
):
    server.results["connect"] = {"error": {"code": 100, "message": "x" * 1000}}
    with pytest.raises(SendRefused, match=r"no session: .*code 100: x{200}$"):
        await driver.send(canary, beat(canary))
    with pytest.raises(LookFailed, match="code 100"):
        await driver.stored(canary, [beat(canary)])

    async def dial(*_: object) -> None:
        raise OSError(errno.ENETUNREACH, "Network is unreachable")

    odd.dial = dial
    with pytest.raises(OwnFault, match="Network is unreachable"):
        await driver.send(canary, beat(canary))
    with pytest.raises(LookFailed, match="Network is unreachable"):
        await driver.stored(canary, [beat(canary)])


# --- looking up ---------------------------------------------------------------------------------------------


RECOVERY_LIMIT = 300
"""The default of Centrifugo's `client.recovery_max_publication_limit`.

It recovers nothing if more are missing.
"""


class Stream:
    """A channel's history, as the server keeps and recovers it."""

    def __init__(self, heartbeats, dropped: int = 0) -> None:
        numbered = [
            {"data": "of another client", "offset": offset}
            if heartbeat is None
            else publication(heartbeat, offset)
            for offset, heartbeat in enumerate(heartbeats, 1)
        ]
        self.kept, self.top = numbered[dropped:], len(numbered)

    def history(self, asked: dict) -> dict:
        assert asked["reverse"]
        since = asked.get("since", {"epoch": "e", "offset": self.top + 1})
        if since["epoch"] != "e":
            return error(112)  # unrecoverable position
        before = since["offset"]
        page = [one for one in reversed(self.kept) if one["offset"] < before][: asked["limit"]]
        return {"publications": page, "offset": self.top, "epoch": "e"}

    def subscribe(self, asked: dict) -> dict:
        if not asked.get("recover"):
            return RESULTS["subscribe"]
        missed = [one for one in self.kept if one["offset"] > asked["offset"]]
        is_complete = asked["epoch"] == "e" and bool(missed) and missed[0]["offset"] == asked["offset"] + 1
        recovered = is_complete and len(missed) <= RECOVERY_LIMIT
        return {"recoverable": True, "recovered": recovered, "publications": missed if recovered else []}


@pytest.fixture
def stream(server):
    def put(heartbeats, dropped: int = 0) -> None:
        stream = Stream(heartbeats, dropped)
        server.results |= {"history": stream.history, "subscribe": stream.subscribe}

    return put


@pytest.fixture
def ask(driver, canary):
    """Return a function that asks both oracles, which must agree: ids found, ids unknown."""

    async def both(*heartbeats):
        stored = await driver.stored(canary, heartbeats)
        replayed = await driver.replayed(canary, heartbeats, 0.0)
        assert stored == replayed
        assert stored.node == "n1"
        return stored.ids, stored.unknown

    return both


async def test_a_lookup_finds_exactly_the_stored_heartbeats(server, stream, ask, canary, beat):
    beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(3 * PAGE_MAX)]
    lost = beats.pop(120)
    stream(beats, dropped=100)
    assert await ask(beats[-1], lost, beats[121]) == ({beats[121].id, beats[-1].id}, set())
    assert [asked["limit"] for asked in server.asked("history")] == [20, 40, 80, 160, 160, 160] * 2


async def test_a_search_for_a_lost_heartbeat_ends_at_older_ones(server, stream, ask, canary, beat):
    beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(3 * PAGE_MAX)]
    lost = beats.pop(-10)
    stream(beats, dropped=100)
    assert await ask(lost) == (set(), set())
    assert [asked["limit"] for asked in server.asked("history")] == [20, 40] * 2


async def test_a_heartbeat_is_replayed_although_more_are_missing_than_the_server_recovers(
    stream, ask, canary, beat
):
    beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(2 * RECOVERY_LIMIT)]
    stream(beats)
    assert await ask(beats[0], beats[-1]) == ({beats[0].id, beats[-1].id}, set())


async def test_a_heartbeat_that_arrived_is_confirmed_by_one_request_for_its_place(
    driver, server, stream, canary, beat, shard
):
    beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(3 * PAGE)]
    offset, place = 5, {"channel": shard.channel}
    arrived = beats[offset - 1]
    stream(beats)
    async with driver.attach(canary):
        assert await driver.has_all(canary, [arrived]) is None
        assert len(server.asked("connect")) == 1, "a request that cannot be made opens no connection"
        await server.say(push(arrived, offset))
        server.commands.clear()
        assert await driver.has_all(canary, [arrived]) == "n1"
        before, after = ({"epoch": "e", "offset": one} for one in (offset - 1, offset + 1))
        assert [
            {name: words for name, words in one.items() if name != "id"} for one in server.commands[1:]
        ] == [
            {"subscribe": place | {"recoverable": True, "recover": True} | before},
            {"history": place | {"limit": 1, "reverse": True, "since": after}},
            {"unsubscribe": place},
        ]
        assert await driver.has_all(canary, [arrived, beats[0]]) is None


@pytest.mark.parametrize("fault", ["stored", "replayed", "recovered", "refused", "a new history"])
async def test_a_heartbeat_is_not_confirmed_if_one_place_does_not_have_it(
    driver, server, stream, canary, beat, fault
):
    stream([beat(canary, 1), beat(canary, 2)])
    history, recover = server.results["history"], server.results["subscribe"]
    async with driver.attach(canary):
        await server.say(push(beat(canary, 2), 2))
        assert await driver.has_all(canary, [beat(canary, 2)]) == "n1"
        match fault:
            case "stored":
                server.results["history"] = lambda asked: history(asked) | {"publications": []}
            case "replayed":
                server.results["subscribe"] = lambda asked: recover(asked) | {"recovered": False}
            case "recovered":
                server.results["subscribe"] = lambda asked: recover(asked) | {"publications": []}
            case "refused":  # as by a server that handles several commands at a time
                server.results["history"] = error(103)
            case "a new history":
                server.results["subscribe"] = {"recoverable": True, "epoch": "new"}
                await driver.stored(canary, [beat(canary, 1)])
                server.results.clear()  # the places in the old history are not asked for
        assert await driver.has_all(canary, [beat(canary, 2)]) is None


async def test_heartbeats_are_confirmed_together_only_if_every_channel_has_its_own(
    driver, server, stream, canary, beat, shard
):
    beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(10)]
    first, second = shard.channels
    stream(beats)
    arrived = [(beats[offset - 1], offset, first) for offset in range(5, 9)] + [(beats[8], 9, second)]
    asked = [structs.replace(heartbeat, shape=Shape(channel)) for heartbeat, _, channel in arrived]
    async with driver.attach(canary):
        for heartbeat, offset, channel in arrived:
            await server.say(push(heartbeat, offset, channel))
        for channel in (first, second):
            unknown = structs.replace(beats[1], shape=Shape(channel))
            assert await driver.has_all(canary, [asked[0], unknown]) is None
        assert len(server.asked("connect")) == 1, "a request that cannot be made opens no connection"
        assert await driver.has_all(canary, asked) == "n1"
        assert [one["limit"] for one in server.asked("history")] == [4, 1]  # from the first to the last
        history = server.results["history"]
        server.results["history"] = lambda one: history(one) if one["channel"] == first else {"epoch": "e"}
        assert await driver.has_all(canary, asked) is None


async def test_a_program_that_issues_tokens_does_not_use_up_the_time_of_the_chat(
    odd, server, stream, shard, canary, beat, monkeypatch, autojump_clock
):
    known = set()

    async def user(_: IssuedTokens, name: str) -> str:
        if name not in known:
            known.add(name)
            await trio.sleep(6)
        return "a token"

    monkeypatch.setattr(IssuedTokens, "user", user)
    stream([beat(canary)])
    issued = replace(shard, driver=CAPABILITIES, options={}, token_command=("issue", "{user}"))
    async with open_driver(issued, FLEET, 1.0, odd) as driver, driver.attach(canary):
        await server.say(push(beat(canary), 1))
        one, two, three, four = (structs.replace(canary, name=CanaryName(f"c{seq}")) for seq in range(4))
        assert await driver.has_all(one, [beat(canary)]) == "n1"
        assert (await driver.stored(two, [beat(canary)])).ids == {beat(canary).id}
        assert await driver.recent(three, 0.0)
        await driver.send(four, beat(four))
        assert len(known) == 5
        known.clear()
        await driver.send(canary, beat(canary, 2))
        assert not known, "an open session needs no token"


async def test_the_places_of_only_the_last_heartbeats_are_remembered(driver, server, canary, beat):
    beats = [beat(canary, seq) for seq in range(PAGE_MAX + 1)]
    async with driver.attach(canary):
        for offset, heartbeat in enumerate(beats, 1):
            await server.say(push(heartbeat, offset))
        for heartbeat, connections in ((beats[79], 1), (beats[80], 2)):
            await driver.has_all(canary, [heartbeat])
            assert len(server.asked("connect")) == connections


async def test_the_place_of_a_heartbeat_is_forgotten_after_some_seconds(
    driver, server, canary, beat, autojump_clock
):
    """Hundreds of shards with a slow schedule would otherwise keep the places of many minutes."""
    async with driver.attach(canary):
        for offset, pause_s in ((1, 4.9), (2, 0.2), (3, 4.9), (4, 0.2), (5, 0.1)):
            await server.say(push(beat(canary, offset), offset))
            await trio.sleep(pause_s)
        for seq, connections in ((2, 1), (3, 2)):
            await driver.has_all(canary, [beat(canary, seq)])
            assert len(server.asked("connect")) == connections


async def test_a_connection_for_lookups_keeps_no_receipts(driver, server, stream, canary, beat):
    """It gets the heartbeats of a channel during each lookup, and stays open for many lookups."""
    stream([])
    await driver.stored(canary, [beat(canary)])
    await server.say(push(beat(canary), 1))
    (kept,) = driver._lookups._idle
    assert (kept.session._recent.frames != [], kept.session._receipts) == (True, [])


async def test_a_heartbeat_is_looked_up_in_its_channel(driver, server, stream, canary, beat, shard):
    stream([])
    await driver.stored(canary, [structs.replace(beat(canary), shape=Shape(shard.channels[1]))])
    assert {asked["channel"] for asked in server.asked("history")} == {shard.channels[1]}


async def test_the_lookups_of_a_canary_share_a_connection_for_fifty_seconds(
    driver, server, stream, canaries, beat, autojump_clock
):
    first, second, _ = canaries
    stream([beat(first)])
    asked = ((first, 30), (first, 0), (second, 10), (second, 20), (first, 0), (first, 0), (second, 0))
    for asker, pause_s in asked:
        await driver.stored(asker, [beat(first)])
        await trio.sleep(pause_s)
    tokens = [asked["token"] for asked in server.asked("connect")]
    users = [jwt.decode(token, options={"verify_signature": False})["sub"] for token in tokens]
    assert users == [first.name, second.name, first.name]
    await trio.sleep(61)
    await driver.stored(canaries[2], [beat(first)])
    await trio.testing.wait_all_tasks_blocked()
    assert server.open_connections == 1


async def test_a_connection_for_lookups_is_replaced_if_it_ended_and_closed_with_the_driver(
    odd, server, stream, canary, beat, shard
):
    stream([beat(canary)])
    async with open_driver(replace(shard, driver=CAPABILITIES, options={}), FLEET, 1.0, odd) as driver:
        for connections in (1, 2):
            assert (await driver.stored(canary, [beat(canary)])).ids == {beat(canary).id}
            assert len(server.asked("connect")) == connections
            if connections == 1:
                await server.close(3001)
                await trio.testing.wait_all_tasks_blocked()
    await trio.testing.wait_all_tasks_blocked()
    assert server.open_connections == 0


@pytest.mark.slow
async def test_a_connection_that_served_thousands_of_lookups_can_be_closed(
    driver, server, stream, canary, beat
):
    stream([beat(canary)])
    for _ in range(1500):
        await driver.stored(canary, [beat(canary)])
    await driver.aclose()
    await trio.testing.wait_all_tasks_blocked()
    assert (len(server.asked("connect")), server.open_connections) == (1, 0)


async def test_a_cancelled_run_closes_all_connections_of_lookups(odd, server, stream, canaries, beat, shard):
    """As a gate does when it has decided."""
    stream([beat(canaries[0])])
    with trio.CancelScope() as run:
        async with open_driver(replace(shard, driver=CAPABILITIES, options={}), FLEET, 1.0, odd) as driver:
            for asker in canaries:
                await driver.stored(asker, [beat(canaries[0])])
            assert server.open_connections == len({asker.url for asker in canaries}) > 1
            run.cancel()
    await trio.testing.wait_all_tasks_blocked()
    assert server.open_connections == 0


async def test_a_connection_whose_lookup_failed_is_closed_and_not_used_again(
    driver, server, stream, canary, beat, autojump_clock
):
    stream([beat(canary)])
    history, server.results["history"] = server.results["history"], None
    with pytest.raises(LookFailed):
        await driver.stored(canary, [beat(canary)])
    server.results["history"] = history
    assert (await driver.stored(canary, [beat(canary)])).ids == {beat(canary).id}
    await trio.testing.wait_all_tasks_blocked()
    assert (len(server.asked("connect")), server.open_connections) == (2, 1)


async def test_a_lookup_without_an_answer_fails_after_five_seconds(
    driver, server, canary, beat, autojump_clock
):
    server.results["history"] = None
    began_at = trio.current_time()
    with pytest.raises(LookFailed, match=f"no answer from {canary.url} within 5 s"):
        await driver.stored(canary, [beat(canary)])
    assert trio.current_time() - began_at < 5.1


async def test_a_search_reads_the_history_back_to_the_time_that_is_given(
    driver, server, stream, canary, beat, shard
):
    beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(3 * PAGE)]
    stream(beats)
    found = [one.id for one in await driver.recent(canary, 1000.0 + PAGE)]
    assert found == [one.id for one in await driver.recent(canary, 1000.0 + PAGE)], "on the same connection"
    assert {asked["channel"] for asked in server.asked("history")} == set(shard.channels)
    assert {one.id for one in beats[PAGE:]} <= set(found)
    assert all(found.count(one.id) <= len(shard.channels) for one in beats)
    server.results["history"] = {"error": {"code": 103, "message": "denied"}}
    with pytest.raises(LookFailed):
        await driver.recent(canary, 0.0)


async def test_a_late_publication_does_not_hide_older_ones(stream, ask, canary, beat):
    late, *beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(100)]
    stream([*beats, late])
    assert await ask(beats[50]) == ({beats[50].id}, set())
    early = [
        beat(canary, 100 + seq, wall=1047.0) for seq in range(2 * PAGE)
    ]  # due 4 s before it, published after it
    stream([*beats[:51], *early])
    assert await ask(beats[50]) == ({beats[50].id}, set())


async def test_a_heartbeat_older_than_the_history_is_unknown(stream, ask, canary, beat, shard):
    beats = [beat(canary, seq, wall=1000.0 + seq) for seq in range(10)]
    stream(beats, dropped=5)
    assert await ask(beats[3], beats[7]) == ({beats[7].id}, {beats[3].id})
    in_second = [structs.replace(beats[seq], shape=Shape(shard.channels[1])) for seq in (4, 8)]
    assert await ask(beats[3], beats[7], *in_second) == (
        {beats[7].id, beats[8].id},
        {beats[3].id, beats[4].id},
    )
    lost = structs.replace(beat(canary, 11, wall=1011.0), shape=Shape(shard.channels[1]))
    assert await ask(beats[3], lost) == (set(), {beats[3].id}), (
        "the history of its channel reaches back to it"
    )
    stream(beats, dropped=1)
    assert await ask(beats[0], beats[1]) == ({beats[1].id}, {beats[0].id})
    stream(beats, dropped=10)
    assert await ask(beats[7]) == (set(), {beats[7].id})


async def test_publications_of_other_clients_do_not_hide_a_heartbeat(stream, ask, canary, beat):
    there, lost = beat(canary, 1, wall=1000.0), beat(canary, 2, wall=1001.0)
    stream([None, there, *[None] * (3 * PAGE)])
    assert await ask(there, lost) == ({there.id}, set())


async def test_a_complete_history_leaves_nothing_unknown(stream, ask, canary, beat):
    early, there = beat(canary, 1, wall=1000.0), beat(canary, 2, wall=1001.0)
    stream([there])
    assert await ask(early, there) == ({there.id}, set())
    stream([])  # as after a Redis that lost all data
    assert await ask(early, there) == (set(), set())


async def test_a_failed_lookup_raises_look_failed(driver, server, stream, canary, beat):
    stream([beat(canary, seq) for seq in (1, 2)])
    recover = server.results["subscribe"]
    server.results["subscribe"] = lambda asked: recover(asked) | {"recovered": False}
    with pytest.raises(LookFailed, match="could not recover"):
        await driver.replayed(canary, [beat(canary, 2)], 0.0)
    server.results["history"] = error(100)
    with pytest.raises(LookFailed, match="code 100"):
        await driver.stored(canary, [beat(canary, 2)])
