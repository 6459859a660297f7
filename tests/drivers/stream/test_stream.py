"""The Stream Chat driver: what it sends, how it interprets answers, and every error that it raises.

A test that takes `autojump_clock` runs in virtual time. The others wait for real sockets or not at all.
"""

import errno
import json
import ssl
from dataclasses import replace
from urllib.parse import parse_qs, urlsplit

import httpx
import jwt
import pytest
import trio
import trustme
from msgspec import structs

from canary import wire
from canary.config import Secret
from canary.drivers import (
    AttachError,
    LoginHeld,
    LookFailed,
    OwnFault,
    Part,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.network import Sockets
from canary.drivers.stream import CAPABILITIES, open_driver
from canary.drivers.tokens import RETRY_S
from canary.events import Canary, CanaryName, Heartbeat, Shape, Stamp
from canary.testing.memory import Build
from tests.drivers.conftest import CANARIES, HELLO, SHARD, accepted_websocket, open_and_close, require_proxy
from tests.drivers.silence import first_silence
from tests.drivers.stream.resets import Reset

CALL_S, TOKEN_LIFE_S = 5.0, 3600.0
CHECK_EVERY_S, SILENT_CHECKS_MAX = 2.0, 2
ASK_EVERY_S, ASKS_MAX = 4.0, 2
"""The limits are written as numbers here, so that a changed one fails a test."""


@pytest.fixture
def canary(canaries):
    return canaries[0]


# --- a session ----------------------------------------------------------------------------------------------


async def test_the_name_of_a_node_comes_from_its_headers_then_from_the_configuration(
    driver, odd_driver, canary, autojump_clock
):
    configured = structs.replace(canary, node="n1")
    async with driver.attach(configured) as session:
        assert (session.node, session.build) == ("us-east-1", "good-1")
        assert session.connection.startswith("us-east-1.")
    for one, node in ((configured, "n1"), (canary, "unknown")):
        async with odd_driver.attach(one) as session:
            assert (session.node, session.build, session.connection) == (node, "unknown", "odd-1")


async def test_headers_of_the_handshake_may_have_capital_letters_and_be_repeated(
    odd, odd_driver, says, canary, autojump_clock
):
    odd.websocket = says(headers=[("X-Chat-Node", "n7"), ("X-Chat-Build", "b1"), ("X-Chat-Build", "b2")])
    async with odd_driver.attach(canary) as session:
        assert (session.node, session.build) == ("n7", "b1, b2")


async def test_a_heartbeat_is_accepted_received_stored_and_replayed(
    driver, network, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    heartbeat = beat(sender)
    async with driver.attach(receiver) as session:
        accepted = await driver.send(sender, heartbeat)
        receipt = await anext(session.receipts())
    assert (accepted.node, accepted.build) == ("us-east-1", "good-1")
    assert heartbeat.due_at < accepted.at < heartbeat.due_at + 0.1
    assert (receipt.heartbeat, receipt.intact, receipt.stamp) == (heartbeat.id, True, Stamp.USER)
    assert heartbeat.due_at < receipt.at < heartbeat.due_at + 0.1
    assert receipt.body == wire.encode(heartbeat, "drill", 1.0)[wire.FIELD]
    asked = [heartbeat, beat(sender, 2)]
    stored = await driver.stored(receiver, asked)
    replayed = await driver.replayed(receiver, asked, network.wall() - 60)
    assert stored.ids == replayed.ids == {heartbeat.id}
    assert stored.node == replayed.node == "us-east-2"


async def test_a_heartbeat_in_a_binary_frame_is_not_received(odd, odd_driver, canary, beat, autojump_clock):
    """Stream's JavaScript client reads only text frames."""

    def event(seq: int) -> bytes:
        return json.dumps(
            {"type": "message.new", "message": wire.encode(beat(canary, seq), "drill", 1.0)}
        ).encode()

    async def accept(stream):
        protocol = await accepted_websocket(stream)
        protocol.send_text(HELLO.encode())
        protocol.send_binary(event(1))
        protocol.send_text(event(2))
        await stream.send_all(b"".join(protocol.data_to_send()))
        await trio.sleep_forever()

    odd.websocket = accept
    async with odd_driver.attach(canary) as session:
        assert (await anext(session.receipts())).heartbeat == beat(canary, 2).id


async def test_other_traffic_is_skipped(odd, odd_driver, says, canary, beat, autojump_clock):
    ours = wire.encode(beat(canary), "drill", 1.0)
    not_live = wire.encode(beat(canary, 6), "drill", 1.0)
    another_fleet = wire.encode(beat(canary, 7), "someone-else", 1.0)
    frames = [
        "not json",
        "[]",
        '{"type": 5}',
        '{"type": "message.new"}',
        '{"type": "message.new", "message": "a text"}',
        '{"type": "message.new", "message": {"id": "m1", "text": "hello", "canary": true}}',
        '{"type": "message.new", "message": {"id": "m2", "text": "hello", "custom": "a text"}}',
        json.dumps({"type": "message.new", "message": another_fleet}),
        json.dumps({"type": "notification.message_new", "message": not_live}),
        # Stream's JavaScript client reads only text frames.
        json.dumps({"type": "message.new", "message": not_live}).encode(),
        '{"type": ' + "[" * 100_000,
        json.dumps({"type": "message.new", "message": {**ours, "custom": {}}, "watcher_count": 3}),
    ]
    odd.websocket = says(*frames)
    async with odd_driver.attach(canary) as session:
        receipt = await anext(session.receipts())
    assert (receipt.heartbeat, receipt.intact) == (ours["id"], True)


@pytest.fixture
def receipt_with(odd, odd_driver, says, canary, beat, autojump_clock):
    """Return a function that returns the receipt for an event with further fields.

    `{trace}` in them is the id of the heartbeat's trace.
    """

    async def receive(**fields):
        event = {"type": "message.new", "message": wire.encode(beat(canary), "drill", 1.0), **fields}
        odd.websocket = says(json.dumps(event).replace("{trace}", beat(canary).trace_id))
        async with odd_driver.attach(canary) as session:
            return await anext(session.receipts())

    return receive


@pytest.mark.parametrize(
    ("traceparent", "span_id"),
    [
        ("00-{trace}-00f067aa0ba902b7-01", "00f067aa0ba902b7"),
        ("00-{trace}-00f067aa0ba902b7-00", ""),  # this span is not recorded
        ("00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01", ""),  # of another trace
        ("00-{trace}-0000000000000000-01", ""),
        ("00-{trace}-00f067aa0ba902b7-01-more", ""),
        ("", ""),
        (7, ""),
        (["00-{trace}-00f067aa0ba902b7-01"], ""),
        (None, ""),
    ],
)
async def test_a_receipt_has_the_fan_out_span_if_it_belongs_to_the_heartbeats_trace(
    receipt_with, traceparent, span_id
):
    receipt = await receipt_with(traceparent=traceparent)
    assert (receipt.intact, receipt.fan_out_span_id) == (True, span_id)


@pytest.mark.parametrize(
    ("start_ns", "wall"),
    [
        (1_700_000_000_500_000_000, 1_700_000_000.5),
        (None, None),
        ("17", None),
        (True, None),
        (0, None),
        (-1, None),
        (2**63, None),
    ],
)
async def test_a_receipt_has_the_begin_of_the_fan_out_span(receipt_with, start_ns, wall):
    receipt = await receipt_with(traceparent="00-{trace}-00f067aa0ba902b7-01", span_start_ns=start_ns)
    assert (receipt.fan_out_span_id, receipt.fan_out_wall) == ("00f067aa0ba902b7", wall)


# --- what is on the wire ------------------------------------------------------------------------------------


async def test_a_send_is_one_post_request_with_trace_context_and_without_notifications(
    odd, odd_driver, canary, beat, autojump_clock
):
    heartbeat = beat(canary)
    odd.rest = lambda request: httpx.Response(201, json={"message": {"id": heartbeat.id}})
    await odd_driver.send(canary, heartbeat)
    (request,) = odd.requests
    assert (request.method, request.url.path) == ("POST", "/channels/canary/heartbeats/message")
    assert request.headers["traceparent"] == heartbeat.traceparent
    body = json.loads(request.content)
    assert body["message"] == wire.encode(heartbeat, "drill", 1.0)
    assert (body["message"]["silent"], body["skip_push"], body["skip_enrich_url"]) == (True, True, True)


async def test_every_call_identifies_the_client(odd, odd_driver, shard, canary, beat, autojump_clock):
    odd.rest = lambda request: httpx.Response(201, json={"messages": [], "events": []})
    async with odd_driver.attach(canary):
        await odd_driver.stored(canary, [beat(canary)])
    for request in odd.requests:
        assert request.url.params["api_key"] == shard.options["api_key"]
        assert request.headers["stream-auth-type"] == "jwt"
        assert request.headers["user-agent"].startswith("canary-fleet/")
        assert "synthetic" in request.headers["x-stream-client"]
    users = [request.url.params.get("user_id") for request in odd.requests]
    assert users == [canary.name, canary.name, None], (
        "the chat limits the calls of a user, and not those of the server"
    )
    options = {"verify_exp": False, "verify_iat": False}
    read = [
        jwt.decode(
            request.headers["authorization"], jwt.Key.from_secret(shard.secret.reveal()), options=options
        )
        for request in odd.requests
    ]
    assert read[0]["user_id"] == canary.name
    assert read[2]["server"] is True
    for claims in read:  # a shard whose clock is up to a minute slow accepts the token
        assert odd.wall() - 62 < claims["iat"] < odd.wall() - 58
        assert odd.wall() < claims["exp"] < odd.wall() + 3601


async def test_a_watch_of_many_channels_asks_for_no_messages_and_only_one_member(odd, canary, autojump_clock):
    odd.rest = lambda _: httpx.Response(201, json={"channels": []})
    async with (
        open_driver(replace(SHARD, channel_count=24), "drill", 1.0, odd) as driver,
        driver.attach(canary),
    ):
        query = json.loads(odd.requests[0].content)
    assert (query["limit"], query["message_limit"], query["member_limit"]) == (24, 0, 1)


async def test_only_a_member_watches_the_channels_with_the_connection_id_of_its_hello(
    odd, odd_driver, canary, autojump_clock
):
    for one in (structs.replace(canary, member=False), canary):
        async with odd_driver.attach(one) as session:
            assert session.connection == "odd-1"
    assert [(watch.url.path, watch.url.params["connection_id"]) for watch in odd.requests] == [
        ("/channels/canary/heartbeats/query", "odd-1"),
        ("/channels/canary/heartbeats-2/query", "odd-1"),
    ]
    assert all(json.loads(watch.content) == {"watch": True, "state": False} for watch in odd.requests)


async def test_prepare_creates_both_channels_without_outsiders(odd, odd_driver, canaries, autojump_clock):
    sender, receiver, third = canaries
    outsider = structs.replace(third, member=False)
    await odd_driver.prepare([outsider, sender, receiver])
    _, users, *channels = odd.requests
    assert json.loads(users.content)["users"].keys() == {sender.name, receiver.name, outsider.name}
    assert [channel.url.path for channel in channels] == [
        "/channels/canary/heartbeats/query",
        "/channels/canary/heartbeats",
        "/channels/canary/heartbeats-2/query",
        "/channels/canary/heartbeats-2",
    ]
    query = {"data": {"created_by_id": sender.name}, "state": False, "watch": False}
    assert json.loads(channels[0].content) == query, "no messages are read"
    for added in channels[1::2]:
        members = [member["user_id"] for member in json.loads(added.content)["add_members"]]
        assert members == [sender.name, receiver.name]


async def test_canaries_and_channels_belong_to_the_team_of_a_multi_tenant_app(
    odd, shard, canaries, autojump_clock
):
    of_blue = replace(shard, options={**shard.options, "team": "blue"})
    async with open_driver(of_blue, "drill", 1.0, odd) as driver:
        await driver.prepare(canaries)
    users, query, *_ = (json.loads(request.content) for request in odd.requests[1:])
    assert {user["id"]: user["teams"] for user in users["users"].values()} == {
        canary.name: ["blue"] for canary in canaries
    }
    assert query["data"] == {"created_by_id": canaries[0].name, "team": "blue"}


async def test_users_and_members_are_added_in_batches_of_a_hundred(odd, odd_driver, canary, autojump_clock):
    many = [structs.replace(canary, name=CanaryName(f"c{n}")) for n in range(250)]
    await odd_driver.prepare(many)
    bodies = [json.loads(request.content) for request in odd.requests if request.content]
    users = [list(body["users"]) for body in bodies if "users" in body]
    members = [[one["user_id"] for one in body["add_members"]] for body in bodies if "add_members" in body]
    assert [len(some) for some in (*users, *members)] == [100, 100, 50] * 3
    assert sum(users, []) == sum(members[:3], []) == [one.name for one in many]  # noqa: RUF017


@pytest.fixture
def issued(shard, canaries, tmp_path):
    """Return a shard without a secret, whose tokens a program reads from files."""
    for canary in canaries:
        (tmp_path / canary.name).write_text(
            jwt.encode({"user_id": canary.name}, jwt.Key.from_secret("k" * 32))
        )
    return replace(shard, secret=Secret(""), token_command=("cat", f"{tmp_path}/{{user}}"))


async def test_without_the_secret_the_first_member_creates_the_channels_and_askers_use_their_own_token(
    odd, issued, canaries, beat, tmp_path
):
    outsider, first, second = structs.replace(canaries[0], member=False), *canaries[1:]
    async with open_driver(issued, "drill", 1.0, odd) as driver:
        await driver.prepare([outsider, first, second])
        query, added, *_ = odd.requests
        assert json.loads(query.content)["data"] == {}
        assert [one["user_id"] for one in json.loads(added.content)["add_members"]] == [
            first.name,
            second.name,
        ]
        odd.rest = lambda _: httpx.Response(200, json={"messages": []})
        started = trio.current_time()
        for _ in range(2):
            await driver.stored(second, [beat(second)])
        assert trio.current_time() - started >= 1.0  # 60 calls per minute
    for request, user in ((query, first), (added, first), (odd.requests[-1], second)):
        assert request.url.params["user_id"] == user.name
        assert request.headers["authorization"] == (tmp_path / user.name).read_text()


async def test_without_the_secret_each_user_connects_once_at_the_first_address_that_answers(
    odd, issued, says, canaries
):
    """The chat creates a user who connects for the first time."""
    dial, hosts, asked = odd.dial, [], []
    odd.websocket = says(asked=asked)

    async def dial_the_second(host: str, port: int) -> trio.abc.HalfCloseableStream:
        if host in canaries[0].url:
            raise ConnectionRefusedError
        hosts.append(host)
        return await dial(host, port)

    odd.dial = dial_the_second
    async with open_driver(issued, "drill", 1.0, odd) as driver:
        await driver.prepare(canaries)
    assert hosts == [urlsplit(canaries[1].url).hostname] * len(canaries)
    users = {json.loads(one["json"])["user_id"]: one["authorization"] for one in asked}
    assert users == {
        canary.name: jwt.encode({"user_id": canary.name}, jwt.Key.from_secret("k" * 32))
        for canary in canaries
    }


async def test_the_proxy_of_the_shard_is_used(shard, canary):
    await require_proxy(open_driver, shard, canary)


async def test_a_token_of_a_program_that_the_chat_refuses_is_replaced(
    odd, issued, canary, beat, tmp_path, mock_clock
):
    mock_clock.rate = 1.0
    used = []

    def answer(request: httpx.Request) -> httpx.Response:
        used.append(request.headers["authorization"])
        if len(used) != 2:
            return httpx.Response(200, json={"messages": []})
        (tmp_path / canary.name).write_text(
            jwt.encode({"user_id": canary.name, "new": True}, jwt.Key.from_secret("k" * 32))
        )
        return httpx.Response(401, json={"code": 40, "message": "expired"})

    odd.rest = answer
    async with open_driver(issued, "drill", 1.0, odd) as driver:
        for _ in range(2):
            await driver.stored(canary, [beat(canary)])
            mock_clock.jump(RETRY_S)  # a newer token is kept although it is refused
    assert used[0] == used[1] != used[2]


@pytest.mark.parametrize(
    ("code", "remedy"),
    [(43, "does not accept what `token_command` of shard .* issues"), (2, "check `api_key` of shard")],
)
async def test_the_preparation_fails_if_the_chat_refuses_a_user(odd, issued, says, canaries, code, remedy):
    error = {"code": code, "message": "no", "StatusCode": 401}
    refuse = says(hello=json.dumps({"type": "connection.error", "error": error}))
    handlers = iter([says(), refuse, says()])
    odd.websocket = lambda stream: next(handlers)(stream)
    async with open_driver(issued, "drill", 1.0, odd) as driver:
        with pytest.raises(Unauthorized, match=remedy):
            await driver.prepare(canaries)


async def test_a_token_is_renewed_before_it_expires(odd, odd_driver, canary, beat, autojump_clock):
    odd.rest = lambda request: httpx.Response(200, json={"messages": []})
    for _ in range(4):
        await odd_driver.stored(canary, [beat(canary)])
        await trio.sleep(1000)
    tokens = [request.headers["authorization"] for request in odd.requests]
    assert tokens[0] == tokens[1] != tokens[2] == tokens[3]


async def test_a_heartbeat_is_sent_and_looked_up_in_its_channel(
    driver, network, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    first, second = beat(sender, 1), on_second_channel(beat(sender, 2))
    async with driver.attach(receiver) as session:
        for heartbeat in (first, second):
            await driver.send(sender, heartbeat)
            assert (await anext(session.receipts())).heartbeat == heartbeat.id
    both, strayed = {first.id, second.id}, on_second_channel(first)
    for asked, found in (([first, second], both), ([strayed], set()), ([second], {second.id})):
        assert (await driver.stored(receiver, asked)).ids == found
        assert (await driver.replayed(receiver, asked, network.wall() - 60)).ids == found


def on_second_channel(heartbeat: Heartbeat) -> Heartbeat:
    return structs.replace(heartbeat, shape=Shape(SHARD.channels[1]))


async def test_a_search_finds_the_newest_heartbeats_of_both_channels(driver, canaries, beat, autojump_clock):
    sender, receiver, _ = canaries
    now = driver._network.wall()
    first, second = beat(sender, 1, now), on_second_channel(beat(sender, 2, now))
    for heartbeat in (first, second):
        await driver.send(sender, heartbeat)
    found = {one.id: wire.read_origin(one) for one in await driver.recent(receiver, now - 5)}
    assert {name: origin.seq for name, origin in found.items()} == {first.id: 1, second.id: 2}


async def test_a_search_asks_for_no_more_messages_than_stream_returns(
    odd, odd_driver, canary, autojump_clock
):
    odd.rest = lambda _: httpx.Response(201, json={"channels": [{"messages": [{"id": "another's"}]}]})
    assert await odd_driver.recent(canary, odd.wall() - 5) == []
    assert json.loads(odd.requests[0].content) == {
        "filter_conditions": {"cid": {"$in": ["canary:heartbeats", "canary:heartbeats-2"]}},
        "state": True,
        "watch": False,
        "presence": False,
        "message_limit": 25,
    }
    for since_wall in (0.0, odd.wall() + 5):  # the clock of the other agent may be ahead
        await odd_driver.recent(canary, since_wall)
    assert [json.loads(request.content)["message_limit"] for request in odd.requests] == [25, 300, 1]


async def test_lookups_are_sent_in_batches(odd, odd_driver, canary, beat, autojump_clock):
    def answer(request):
        ids = request.url.params["ids"].split(",")
        return httpx.Response(200, json={"messages": [{"id": name} for name in (*ids, "not-asked-for")]})

    odd.rest = answer
    beats = [beat(canary, n) for n in range(250)]
    began_at = trio.current_time()
    found = await odd_driver.stored(canary, beats)
    assert trio.current_time() - began_at < 0.1, "the chat does not count calls with the token of the server"
    assert found.ids == {heartbeat.id for heartbeat in beats}
    assert [len(request.url.params["ids"].split(",")) for request in odd.requests] == [50] * 5


async def test_a_replay_asks_once_for_all_channels_since_the_given_time_in_utc(
    odd, odd_driver, canary, beat, autojump_clock
):
    odd.rest = lambda request: httpx.Response(201, json={"events": [{"type": "channel.created"}]})
    asked = [on_second_channel(beat(canary, 1)), beat(canary, 2)]
    found = await odd_driver.replayed(canary, asked, 1607513280.25)
    assert found.ids == frozenset()
    (request,) = odd.requests
    assert json.loads(request.content) == {
        "channel_cids": ["canary:heartbeats", "canary:heartbeats-2"],
        "last_sync_at": "2020-12-09T11:28:00.250000Z",
    }


async def test_only_the_event_of_a_new_message_counts_as_a_replay(
    odd, odd_driver, canary, beat, autojump_clock
):
    beats = [beat(canary, seq) for seq in (1, 2)]
    kinds = zip(("message.new", "message.deleted"), beats, strict=True)
    events = [{"type": kind, "message": {"id": heartbeat.id}} for kind, heartbeat in kinds]
    odd.rest = lambda _: httpx.Response(201, json={"events": events})
    assert (await odd_driver.replayed(canary, beats, 0.0)).ids == {beats[0].id}


async def test_replays_leave_room_for_a_retry_in_the_rate_limit_of_each_user(
    odd, odd_driver, canaries, beat, autojump_clock
):
    odd.rest = lambda request: httpx.Response(201, json={"events": []})
    began_at = trio.current_time()
    for canary in canaries[:2]:
        answered_at = []
        for _ in range(65):
            await odd_driver.replayed(canary, [beat(canary)], 0.0)
            answered_at.append(trio.current_time())
        busiest = max(sum(first <= at <= first + 60 for at in answered_at) for first in answered_at)
        assert busiest + 1 <= CAPABILITIES.limits.calls_per_user_per_min
    assert trio.current_time() - began_at < 2 * 69, "each user has a limit of its own, and uses it"


async def test_prepare_uses_the_first_address_that_answers(network, opened, canaries, autojump_clock):
    network.nodes["us-east-1"].up = False
    async with opened() as driver:
        await driver.prepare(canaries)
        network.nodes["us-east-2"].up = network.nodes["us-east-3"].up = False
        with pytest.raises(Unreachable, match=r"127\.1\.0\.3"):
            await driver.prepare(canaries)


# --- no session ---------------------------------------------------------------------------------------------


class SetClock:
    """A machine whose wall clock is wrong by `wrong_s` seconds. The test may change that."""

    def __init__(self, network, wrong_s: float) -> None:
        self.dial, self.transport, self.tls = network.dial, network.transport, network.tls
        self._wall = network.wall
        self.wrong_s = wrong_s

    def wall(self) -> float:
        return self._wall() + self.wrong_s


async def refusal(driver, canary, violation: bool | None = None) -> AttachError:
    with pytest.raises((AttachError, LoginHeld)) as caught:
        await open_and_close(driver.attach(canary))
    assert "\n" not in str(caught.value)
    assert "eyJ" not in str(caught.value), "a token shows"
    assert violation in (None, caught.value.violation)
    return caught.value


async def test_a_node_that_is_down_is_unreachable(driver, network, canary, autojump_clock):
    network.nodes["us-east-1"].up = False
    error = await refusal(driver, canary, violation=False)
    assert isinstance(error, Unreachable)
    assert canary.url in str(error)


async def test_a_port_that_never_answers_is_unreachable(driver, network, canary, autojump_clock):
    network.nodes["us-east-1"].build = Build("stuck", silent=True)
    started = trio.current_time()
    assert isinstance(await refusal(driver, canary), Unreachable)
    assert trio.current_time() - started < 11


async def test_a_connection_dropped_before_an_answer_is_unreachable(odd, odd_driver, canary, autojump_clock):
    async def drop(stream):
        await stream.receive_some()
        await stream.aclose()

    odd.websocket = drop
    assert isinstance(await refusal(odd_driver, canary), Unreachable)


async def test_a_connection_reset_before_the_handshake_is_unreachable(odd, odd_driver, canaries):
    async def dial(host, port):
        return Reset()

    odd.dial = dial
    for canary in canaries * 5:  # either the reader or the writer may notice the reset first
        assert isinstance(await refusal(odd_driver, canary), Unreachable)


async def test_a_websocket_without_hello_is_an_attach_error(driver, network, canary, autojump_clock):
    network.nodes["us-east-1"].build = Build("helloless", helloless=True)
    error = await refusal(driver, canary, violation=True)
    assert type(error) is AttachError
    assert "no hello" in str(error)


@pytest.mark.parametrize("text", ["something else", None])
async def test_an_altered_heartbeat_is_altered_for_every_canary(
    odd, odd_driver, says, canaries, beat, text, autojump_clock
):
    message = wire.encode(beat(canaries[0]), "drill", 1.0) | {"text": text}
    odd.websocket = says(json.dumps({"type": "message.new", "message": message}))
    for canary in canaries[:2]:
        async with odd_driver.attach(canary) as session:
            assert not (await anext(session.receipts())).intact


async def test_a_connection_that_breaks_before_the_hello_refuses_the_canary(
    odd, odd_driver, canary, autojump_clock
):
    async def accept(stream):
        protocol = await accepted_websocket(stream)
        await stream.send_all(b"".join(protocol.data_to_send()))
        await stream.aclose()

    odd.websocket = accept
    error = await refusal(odd_driver, canary, violation=False)
    assert str(error) == f"{canary.url} opened a websocket and ended it: the connection broke"


async def test_a_driver_closes_its_connections_for_calls_at_the_end(odd, canary, autojump_clock):
    class Transport(httpx.MockTransport):
        is_open = True

        async def aclose(self):
            self.is_open = False

    transports = []

    def transport():
        transports.append(Transport(lambda _: httpx.Response(201, json={})))
        return transports[-1]

    odd.transport = transport
    async with open_driver(SHARD, "drill", 1.0, odd) as driver, driver.attach(canary):
        assert [one.is_open for one in transports] == [True]
    assert [one.is_open for one in transports] == [False]


async def test_a_watch_without_answer_is_unreachable(odd, odd_driver, canary, autojump_clock):
    def fail(request):
        raise httpx.ReadTimeout("")

    odd.rest = fail
    assert isinstance(await refusal(odd_driver, canary), Unreachable)


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", WrongProtocol),
        (b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", WrongProtocol),
        (
            b"HTTP/1.1 302 Found\r\nLocation: ws://x/?authorization=eyJ\r\nContent-Length: 0\r\n\r\n",
            WrongProtocol,
        ),
        (b"HTTP/1.1 301 Moved Permanently\r\nLocation: https://x/?authorization=eyJ\r\n\r\n", WrongProtocol),
        (b"SSH-2.0-OpenSSH_9.2p1\r\n", WrongProtocol),
        (b"HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n", AttachError),
        (b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 8\r\n\r\ndraining", AttachError),
        (b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n", LoginHeld),
    ],
)
async def test_a_rejected_handshake_raises_the_matching_error(
    odd, odd_driver, canary, answer, kind, autojump_clock
):
    async def handler(stream):
        await stream.receive_some()
        await stream.send_all(answer)
        await stream.send_eof()

    odd.websocket = handler
    assert type(await refusal(odd_driver, canary, violation=False)) is kind


@pytest.mark.parametrize("hello", ["", "hello", "[]", '{"type": "welcome"}', '{"connection_id": 5}'])
async def test_a_first_frame_that_is_no_hello_is_wrong_protocol(
    odd, odd_driver, says, canary, hello, autojump_clock
):
    odd.websocket = says(hello=hello)
    assert isinstance(await refusal(odd_driver, canary), WrongProtocol)


NOT_STREAM = "/channels/canary/heartbeats/query does not speak"


@pytest.mark.parametrize(
    ("status", "content", "kind", "words"),
    [
        (200, "<html>", WrongProtocol, NOT_STREAM),
        (404, "<html>", WrongProtocol, NOT_STREAM),
        (200, "[{}]", WrongProtocol, NOT_STREAM),
        (403, '{"code": 17, "message": "not allowed"}', AttachError, "HTTP 403, code 17: not allowed"),
    ],
)
async def test_a_failed_watch_is_reported_with_its_reason(
    odd, odd_driver, canary, status, content, kind, words
):
    odd.rest = lambda request: httpx.Response(status, text=content)
    error = await refusal(odd_driver, canary)
    assert type(error) is kind
    assert str(error).startswith(canary.url)
    assert words in str(error)


@pytest.mark.parametrize(
    ("message", "is_gone"),
    [
        ('UpdateUsers failed with error: "user one was deleted"', True),
        ("WS failed with code 16 and reason - the user one was deactivated", True),
        ("channel type canary does not exist", False),
    ],
)
async def test_a_deleted_user_is_an_error_that_the_operator_must_correct(
    odd, odd_driver, says, canaries, message, is_gone, autojump_clock
):
    error = {"code": 16, "message": message, "StatusCode": 404}
    odd.rest = lambda request: httpx.Response(404, json=error)
    odd.websocket = says(hello=json.dumps({"error": error}))
    with pytest.raises(AttachError) as preparing:
        await odd_driver.prepare(canaries)
    for refused in (preparing.value, await refusal(odd_driver, canaries[0])):
        assert message in str(refused)
        assert isinstance(refused, Unauthorized) == ("rename the region" in str(refused)) == is_gone


@pytest.mark.parametrize("message", ["Too old last_sync_at time", "Too many events to sync, please use"])
async def test_a_replay_beyond_the_limits_of_sync_proves_nothing(
    odd, odd_driver, canary, beat, message, autojump_clock
):
    odd.rest = lambda request: httpx.Response(400, json={"code": 4, "message": message})
    found = await odd_driver.replayed(canary, [beat(canary)], 0.0)
    assert (found.ids, found.unknown) == (set(), {beat(canary).id})


@pytest.mark.parametrize("size", [1999, 2000])
async def test_a_full_replay_does_not_prove_that_a_heartbeat_is_missing(
    odd, odd_driver, canary, beat, size, autojump_clock
):
    there, absent = beat(canary), beat(canary, 2)
    events = [{"type": "message.new", "message": {"id": there.id}}] * size
    odd.rest = lambda request: httpx.Response(201, json={"events": events})
    found = await odd_driver.replayed(canary, [there, absent], 0.0)
    assert (found.ids, found.unknown) == ({there.id}, {absent.id} if size == 2000 else set())


@pytest.mark.parametrize(
    ("code", "remedy"),
    [(2, "api_key"), (5, "secret"), (40, "clock"), (41, "clock"), (42, "clock"), (43, "secret_env")],
)
async def test_a_refused_token_is_reported_with_its_remedy(
    odd, odd_driver, says, canary, code, remedy, autojump_clock
):
    error = {"code": code, "message": "no", "StatusCode": 401}
    odd.websocket = says(hello=json.dumps({"type": "connection.error", "connection_id": "", "error": error}))
    refused = await refusal(odd_driver, canary, violation=True)
    assert isinstance(refused, Unauthorized)
    assert remedy in refused.remedy
    assert refused.remedy in str(refused)
    assert str(refused).startswith(f"{canary.url}/connect refused the test client: HTTP 401, code {code}: no")


@pytest.mark.parametrize(
    ("changed", "remedy"),
    [({"options": {"api_key": "another"}}, "api_key"), ({"secret": Secret("x" * 40)}, "secret_env")],
)
async def test_wrong_credentials_are_unauthorized_at_once(opened, canaries, changed, remedy, autojump_clock):
    async with opened(**changed) as driver:
        refused = await refusal(driver, canaries[0])
        assert isinstance(refused, Unauthorized)
        assert remedy in refused.remedy
        with pytest.raises(Unauthorized, match=remedy):
            await driver.prepare(canaries)


def at_port(listener: trio.SocketListener, scheme: str) -> Canary:
    port = listener.socket.getsockname()[1]
    return Canary(CanaryName("c"), "r", "s", f"{scheme}://127.0.0.1:{port}", sends=False)


async def test_an_untrusted_certificate_is_wrong_protocol(shard, nursery):
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    trustme.CA().issue_cert("127.0.0.1").configure_cert(server)

    async def greet(stream):
        with pytest.raises((trio.BrokenResourceError, ssl.SSLError)):
            await stream.do_handshake()
        await trio.aclose_forcefully(stream)

    (listener,) = await trio.open_ssl_over_tcp_listeners(0, server, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, greet, [listener])
    there = at_port(listener.transport_listener, "https")
    async with open_driver(shard, "drill", 1.0, Sockets()) as driver:
        attaching = await refusal(driver, there)
        with pytest.raises(WrongProtocol, match="certificate") as preparing:
            await driver.prepare([there])
    assert isinstance(attaching, WrongProtocol)
    assert "certificate" in str(attaching)
    assert "certificate" in str(preparing.value)


async def test_https_on_an_http_port_is_reported_as_missing_tls(shard, nursery):
    async def answer(stream):
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
        await trio.aclose_forcefully(stream)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, answer, [listener])
    there = structs.replace(CANARIES[0], url=f"https://127.0.0.1:{listener.socket.getsockname()[1]}")
    async with open_driver(shard, "drill", 1.0, Sockets()) as driver:
        attaching = await refusal(driver, there)
        with pytest.raises(WrongProtocol, match="http://"):
            await driver.prepare([there])
    assert isinstance(attaching, WrongProtocol)
    assert "http://" in str(attaching)


# --- the end of a session -----------------------------------------------------------------------------------


async def ending(session, violation: bool) -> str:
    with pytest.raises(SessionEnded) as caught:
        async for _ in session.receipts():
            pass
    assert caught.value.violation is violation
    return str(caught.value)


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        (1001, "the chat closed with 1001 (going away) restarting"),
        (1000, "the chat closed with 1000 (OK) restarting"),
        (None, "the connection broke"),
    ],
)
async def test_a_restart_ends_the_session_and_only_close_code_1000_is_a_violation(
    driver, network, nursery, canary, code, reason, autojump_clock
):
    async with driver.attach(canary) as session:
        nursery.start_soon(network.restart, "us-east-1", 2.0, None, code)
        assert await ending(session, violation=code == 1000) == reason


async def test_a_half_open_connection_is_detected_within_six_seconds(driver, network, canary, autojump_clock):
    async with driver.attach(canary) as session:
        started = trio.current_time()
        network.nodes["us-east-1"].build = Build("silent", silent=True)
        assert "no pong" in str(await first_silence(session))
        assert trio.current_time() - started <= CHECK_EVERY_S * (SILENT_CHECKS_MAX + 1)
        assert "no pong" in await ending(session, violation=True)
        assert 35 <= trio.current_time() - started <= 35 + CHECK_EVERY_S


async def test_a_session_that_passes_its_receipts_on_is_checked_too(driver, network, canary, autojump_clock):
    async with driver.attach(canary) as session:
        network.nodes["us-east-1"].build = Build("silent", silent=True)
        with pytest.raises(SessionEnded, match="no pong"):
            await session.pass_receipts(pytest.fail)


@pytest.mark.parametrize("earlier", [(), ('{"type": "user.presence.changed"}',)])
async def test_a_silent_chat_is_detected_behind_a_proxy_that_answers_pings(
    odd, odd_driver, says, canary, earlier, autojump_clock
):
    heard = []
    odd.websocket = says(*earlier, heard=heard)
    async with odd_driver.attach(canary) as session:
        started = trio.current_time()
        assert "no answer to 2 health checks" in str(await first_silence(session))
        assert ASK_EVERY_S * ASKS_MAX <= trio.current_time() - started <= ASK_EVERY_S * (ASKS_MAX + 1)
        await trio.sleep(1)
    checks = [json.loads(text) for text in heard if "health" in text]
    assert len(checks) == ASKS_MAX + 1, "a silent session goes on asking"
    (check,) = checks[0]
    assert check == {"type": "health.check", "client_id": f"{canary.name}--odd-1"}


async def test_missing_health_checks_end_the_session_although_events_arrive(
    driver, network, nursery, canaries, beat, autojump_clock
):
    async def keep_sending():
        for seq in range(60):
            await driver.send(canaries[1], beat(canaries[1], seq))
            await trio.sleep(0.5)

    async with driver.attach(canaries[0]) as session:
        nursery.start_soon(keep_sending)
        with trio.move_on_after(10):
            async for _ in session.receipts():
                pass
        stopped_at = trio.current_time()
        network.nodes["us-east-1"].build = Build("checkless", checkless=True)
        assert await ending(session, violation=True) == "health checks stopped; events still arrive"
        assert trio.current_time() - stopped_at <= ASK_EVERY_S * (ASKS_MAX + 1)


async def test_a_stall_of_this_program_does_not_end_the_session(driver, canary, autojump_clock):
    """The clock jumps as for a process that was stopped, often while a ping is out whose pong has already
    arrived.
    """
    async with driver.attach(canary) as session:
        for step in range(60):
            with trio.move_on_after(CHECK_EVERY_S + 0.0005 * (step % 20)):
                await anext(session.receipts())
            autojump_clock.jump(30.0)


async def test_a_quiet_chat_that_answers_keeps_its_session(driver, network, canary, beat, autojump_clock):
    async with driver.attach(canary) as session:
        with trio.move_on_after(60):
            await anext(session.receipts())
        await driver.send(canary, beat(canary))
        assert (await anext(session.receipts())).intact
        await driver.send(canary, beat(canary, 2))
        await trio.sleep(60)
        assert (await anext(session.receipts())).intact, "it is kept for a late reader"


async def test_an_unread_session_can_be_closed(driver, canary, beat, autojump_clock):
    with trio.fail_after(60):
        async with driver.attach(canary):
            for seq in range(40):
                await driver.send(canary, beat(canary, seq))


async def test_an_exception_in_the_block_is_raised_unchanged(driver, canary, autojump_clock):
    with pytest.raises(LookupError):
        async with driver.attach(canary):
            raise LookupError


# --- sends that fail ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("build", "kind", "text"),
    [
        (Build(refused=1.0), SendRefused, "HTTP 429, code 9"),
        (Build(failed=1.0), SendUnanswered, "HTTP 500, code -1"),
        (Build(unanswered=1.0), SendUnanswered, "no answer within"),
    ],
)
async def test_a_failed_send_reports_whether_it_is_certain(
    driver, network, canary, beat, build, kind, text, autojump_clock
):
    network.nodes["us-east-1"].build = build
    started = trio.current_time()
    with pytest.raises(kind, match=text):
        await driver.send(canary, beat(canary))
    assert trio.current_time() - started < CALL_S + 0.1
    stored = await driver.stored(canary, [beat(canary)])
    assert bool(stored.ids) is (kind is SendUnanswered)


async def test_a_node_that_stops_before_its_answer_leaves_the_send_unanswered(
    driver, network, nursery, canary, beat, autojump_clock
):
    async def restart_between_commit_and_answer():
        with trio.move_on_after(1.0):
            while not network.accepted:  # noqa: ASYNC110, the network in memory has no event for it
                await trio.sleep(0.0001)
            await network.restart("us-east-1", 0.0)

    nursery.start_soon(restart_between_commit_and_answer)
    with pytest.raises(SendUnanswered, match="broke"):
        await driver.send(canary, beat(canary))


async def test_a_repeated_id_is_refused_with_the_shards_message(driver, canary, beat, autojump_clock):
    await driver.send(canary, beat(canary))
    with pytest.raises(SendRefused, match="already exists"):
        await driver.send(canary, beat(canary))


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ({"text": "not in our guidelines"}, "not in our guidelines"),  # an application's before-send hook
        ({"text": "blocked", "moderation": {"action": "remove"}}, "remove: blocked"),
        ({"moderation": {"action": "bounce"}}, "bounce"),  # the text is the heartbeat's own
        ({"moderation_details": {"action": "remove"}}, "remove"),
        ({"text": ""}, "no reason given"),
    ],
)
async def test_a_message_of_type_error_is_a_refusal_with_the_servers_reason(
    odd, odd_driver, canary, beat, message, reason, autojump_clock
):
    heartbeat = beat(canary)
    answer = {**wire.encode(heartbeat, "drill", 1.0), "type": "error", **message}
    odd.rest = lambda _: httpx.Response(201, json={"message": answer})
    with pytest.raises(SendRefused, match=f"by moderation or the before-send hook: {reason}$"):
        await odd_driver.send(canary, heartbeat)


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        (httpx.Response(400, text="bad"), SendRefused),
        (httpx.Response(302, text=""), SendRefused),
        (httpx.Response(408, text=""), SendUnanswered),
        (httpx.Response(502, text="<html>"), SendUnanswered),
        (httpx.Response(200, text="<html>sign in to this network"), SendUnanswered),
        (httpx.Response(201, json={"message": {"id": "another"}}), SendUnanswered),
        (httpx.Response(201, json={"message": {}}), SendUnanswered),
    ],
)
async def test_an_answer_for_another_heartbeat_is_no_acknowledgement(
    odd, odd_driver, canary, beat, answer, kind, autojump_clock
):
    odd.rest = lambda request: answer
    with pytest.raises(kind):
        await odd_driver.send(canary, beat(canary))


def certificate_required() -> httpx.ReadError:
    """Return the error of a server that rejects the client's certificate.

    With TLS 1.3 it does so after the handshake.
    """
    error = httpx.ReadError("")
    error.__cause__ = ssl.SSLError(ssl.SSL_ERROR_SSL, "alert")
    error.__cause__.reason = "TLSV13_ALERT_CERTIFICATE_REQUIRED"
    return error


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (httpx.ConnectError("no"), SendRefused),
        (httpx.ConnectTimeout(""), SendRefused),
        (httpx.WriteError(""), SendUnanswered),
        (httpx.ReadError(""), SendUnanswered),
        (certificate_required(), SendRefused),
        (httpx.ReadTimeout(""), SendUnanswered),
        (httpx.RemoteProtocolError("closed"), SendUnanswered),
    ],
)
async def test_a_network_failure_is_send_refused_only_without_a_connection(
    odd, odd_driver, canary, beat, error, kind, autojump_clock
):
    def fail(request):
        raise error

    odd.rest = fail
    with pytest.raises(kind):
        await odd_driver.send(canary, beat(canary))
    assert len(odd.requests) == 1, "a heartbeat is never sent twice"


# --- look-ups that fail -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (httpx.Response(500, json={"code": -1, "message": "internal"}), "^HTTP 500, code -1: internal$"),
        (httpx.Response(200, text="<html>"), "not a Stream Chat answer"),
        (httpx.Response(200, json={"messages": "none", "events": "none"}), "not a Stream Chat answer"),
        (httpx.ReadError("gone"), "gone"),
        (httpx.ConnectError("gone"), "gone"),
    ],
)
async def test_a_lookup_without_a_usable_answer_raises_look_failed(
    odd, odd_driver, canary, beat, answer, reason, autojump_clock
):
    def respond(request):
        if isinstance(answer, Exception):
            raise answer
        return answer

    odd.rest = respond
    with pytest.raises(LookFailed, match=reason):
        await odd_driver.stored(canary, [beat(canary)])
    with pytest.raises(LookFailed, match=reason):
        await odd_driver.replayed(canary, [beat(canary)], 0.0)


async def test_a_lookup_has_a_timeout(odd, odd_driver, canary, beat, autojump_clock):
    async def hang(_):
        await trio.sleep_forever()

    odd.rest, started = hang, trio.current_time()
    with pytest.raises(LookFailed):
        await odd_driver.stored(canary, [beat(canary)])
    assert trio.current_time() - started == pytest.approx(CALL_S)


async def test_the_websocket_url_has_the_parameters_of_the_protocol(
    odd, odd_driver, shard, canary, autojump_clock
):
    lines = []

    async def listen(stream):
        lines.append((await stream.receive_some()).decode())
        await stream.aclose()

    odd.websocket = listen
    await refusal(odd_driver, canary)
    target = urlsplit(lines[0].split(" ")[1])
    query = {key: value for key, (value,) in parse_qs(target.query).items()}
    assert target.path == "/connect"
    assert json.loads(query.pop("json")) == {"user_id": canary.name, "user_details": {"id": canary.name}}
    claims = jwt.decode(
        query.pop("authorization"), jwt.Key.from_secret(shard.secret.reveal()), options={"verify_exp": False}
    )
    assert claims["user_id"] == canary.name
    agent = lines[0].partition("User-Agent: ")[2].partition("\r\n")[0]
    assert agent.startswith("canary-fleet/")
    assert query == {"api_key": shard.options["api_key"], "stream-auth-type": "jwt", "X-Stream-Client": agent}


class Garbled(httpx.AsyncByteStream):
    async def __aiter__(self):
        yield b"this is not gzip"


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning", "ignore::ResourceWarning")
async def test_an_answer_that_cannot_be_decompressed_counts_as_none(odd, odd_driver, canary, beat):
    odd.rest = lambda _: httpx.Response(201, headers={"content-encoding": "gzip"}, stream=Garbled())
    with pytest.raises(SendUnanswered):
        await odd_driver.send(canary, beat(canary))
    with pytest.raises(LookFailed):
        await odd_driver.stored(canary, [beat(canary)])


# --- faults of this machine ---------------------------------------------------------------------------------


def unreachable(wrapper: type[Exception]) -> Exception:
    error = wrapper("all attempts to connect failed")
    error.__cause__ = OSError(errno.ENETUNREACH, "Network is unreachable")
    return error


async def test_a_local_failure_is_an_own_fault_for_every_call_but_lookups(
    odd, odd_driver, canary, beat, autojump_clock
):
    def respond(request):
        raise unreachable(httpx.ConnectError)

    odd.rest = respond
    for ask in (odd_driver.send(canary, beat(canary)), odd_driver.prepare([canary])):
        with pytest.raises(OwnFault, match="Network is unreachable"):
            await ask
    with pytest.raises(OwnFault):
        await open_and_close(odd_driver.attach(canary))
    with pytest.raises(LookFailed):  # for a lookup without an answer the cause does not matter
        await odd_driver.stored(canary, [beat(canary)])


async def test_a_connection_that_fails_locally_is_an_own_fault(odd, odd_driver, canary, autojump_clock):
    async def dial(host, port):
        raise unreachable(OSError)

    odd.dial = dial
    with pytest.raises(OwnFault) as fault:
        await open_and_close(odd_driver.attach(canary))
    assert fault.value.part is Part.ROUTE


@pytest.fixture
def dead_resolver(monkeypatch):
    """Make every name lookup wait for ever."""

    async def getaddrinfo(*_: object, **__: object):
        await trio.sleep_forever()

    monkeypatch.setattr(trio.socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr("trio._highlevel_open_tcp_stream.getaddrinfo", getaddrinfo)


async def test_a_resolver_without_answer_is_an_own_fault(dead_resolver, shard, beat, autojump_clock):
    there = Canary(CanaryName("c"), "r", "s", "http://chat.invalid:8800", sends=True)
    async with open_driver(shard, "drill", 1.0, Sockets()) as driver:
        with pytest.raises(OwnFault, match="names do not resolve") as sending:
            await driver.send(there, beat(there))
        with pytest.raises(OwnFault, match="names do not resolve") as attaching:
            await open_and_close(driver.attach(there))
    assert sending.value.part is attaching.value.part is Part.RESOLVER


async def test_a_host_without_answer_is_no_own_fault(monkeypatch, shard, beat, autojump_clock):
    async def connect(*_: object, **__: object):
        await trio.sleep_forever()

    monkeypatch.setattr(trio, "open_tcp_stream", connect)
    there = Canary(CanaryName("c"), "r", "s", "http://127.0.0.1:8800", sends=True)
    async with open_driver(shard, "drill", 1.0, Sockets()) as driver:
        with pytest.raises(SendRefused, match="no connection to"):
            await driver.send(there, beat(there))
        assert isinstance(await refusal(driver, there), Unreachable)


async def attached(driver, canary) -> bool:
    try:
        async with driver.attach(canary):
            return True
    except Unauthorized:
        return False


@pytest.mark.parametrize("step_s", [-7200.0, 7200.0])
async def test_tokens_stay_valid_if_the_clock_is_set_wrongly_later(
    network, shard, canaries, step_s, autojump_clock
):
    clock = SetClock(network, 0.0)
    async with open_driver(shard, "drill", 1.0, clock) as driver:
        await driver.prepare(canaries)
        clock.wrong_s = step_s
        await trio.sleep(TOKEN_LIFE_S)  # every token is a new one by then
        assert [await attached(driver, canary) for canary in canaries] == [True, True, True]


@pytest.mark.parametrize(("wrong_s", "code"), [(-7200.0, 40), (7200.0, 41)])
async def test_a_wrong_clock_is_reported_as_the_cause_and_tokens_become_valid_when_it_is_corrected(
    network, shard, canary, wrong_s, code, autojump_clock
):
    clock = SetClock(network, wrong_s)
    async with open_driver(shard, "drill", 1.0, clock) as driver:
        with pytest.raises(Unauthorized, match=f"code {code}.*clock"):
            await open_and_close(driver.attach(canary))
        clock.wrong_s = 0.0
        await trio.sleep(2)
        assert [await attached(driver, canary) for _ in range(3)] == [True, True, True]


async def test_tokens_use_the_clock_that_the_shard_accepts(network, shard, canary, autojump_clock):
    """The machine's clock is wrong by now, and the shard revokes a token for reasons of its own."""
    clock = SetClock(network, 0.0)
    async with open_driver(shard, "drill", 1.0, clock) as driver:
        assert await attached(driver, canary)
        clock.wrong_s = 7200.0
        await trio.sleep(10)
        network.revoked_before = network.wall() // 1
        assert not await attached(driver, canary)
        await trio.sleep(2)
        assert [await attached(driver, canary) for _ in range(2)] == [True, True]
