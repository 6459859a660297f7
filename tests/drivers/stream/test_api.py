"""Rejected tokens, versions of the API and rate limits: each is handled or reported without a false
verdict.
"""

import json
from dataclasses import replace

import httpx
import jwt
import pytest
import trio
from websockets.frames import Frame, Opcode

from canary import wire
from canary.config import Secret
from canary.drivers import (
    LoginExpired,
    SenderRefused,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
)
from canary.drivers.stream import open_driver
from canary.drivers.stream.api import StreamTokenSigner
from canary.outputs.text import quoted

TOKEN_LIFE_S, NAME_CHARS_MAX = 3600.0, 253
"""The limits are written as numbers here, so that a changed one fails a test."""

# --- tokens -------------------------------------------------------------------------------------------------


@pytest.fixture
def canary(canaries):
    return canaries[0]


async def test_revoked_tokens_are_replaced_without_a_failure(driver, network, canary, beat, autojump_clock):
    heartbeat = beat(canary)
    await driver.send(canary, heartbeat)
    await trio.sleep(10)
    network.revoked_before = network.wall() // 1
    assert (await driver.send(canary, beat(canary, 2))).at == trio.current_time(), "not that of the refusal"
    await trio.sleep(10)
    network.revoked_before = network.wall() // 1
    async with driver.attach(canary):
        assert (await driver.stored(canary, [heartbeat])).ids == {heartbeat.id}
        assert (await driver.replayed(canary, [heartbeat], network.wall() - 60)).ids == {heartbeat.id}


async def test_a_refusal_of_an_old_token_does_not_replace_the_new_one(network, shard, canary, autojump_clock):
    tokens = StreamTokenSigner(shard.secret, network)
    old = tokens.user(canary.name)
    tokens.renew(old, 40)
    await trio.sleep(100)
    new = tokens.user(canary.name)
    tokens.renew(old, 40)  # another canary's call, which began with the old token
    assert tokens.user(canary.name) == new != old


async def test_tokens_are_signed_with_the_present_secret_after_a_refusal(network, canary, autojump_clock):
    secrets = ["the first secret".ljust(32), "the second secret".ljust(32)]
    tokens = StreamTokenSigner(Secret(secrets[0], lambda: secrets[0]), network)
    old = tokens.user(canary.name)
    secrets.reverse()
    tokens.renew(old, 43)
    options = {"verify_exp": False, "verify_iat": False}
    assert (
        jwt.decode(tokens.user(canary.name), jwt.Key.from_secret(secrets[0]), options=options)["user_id"]
        == canary.name
    )


async def test_a_new_token_is_dated_back_if_the_clock_of_the_chat_is_a_little_slow(
    network, shard, canary, autojump_clock
):
    """After a revocation a token has the present time, which a chat with a slow clock refuses as the
    future.
    """
    tokens = StreamTokenSigner(shard.secret, network)
    for code, ago_s in ((40, 0), (41, 60)):
        await trio.sleep(100)
        tokens.renew(tokens.user(canary.name), code)
        claims = jwt.decode(tokens.user(canary.name), options={"verify_signature": False})
        assert claims["iat"] == pytest.approx(network.wall() - ago_s, abs=1)


async def test_a_refused_token_replaces_those_of_all_canaries(network, shard, canaries, autojump_clock):
    """They were dated by the same clock, so the chat would refuse them too."""
    tokens = StreamTokenSigner(shard.secret, network)
    old = [tokens.server(), *(tokens.user(canary.name) for canary in canaries)]
    assert len(set(old)) == 1 + len(canaries)
    await trio.sleep(100)
    tokens.renew(old[1], 40)
    assert not {tokens.server(), *(tokens.user(canary.name) for canary in canaries)} & set(old)


async def test_a_new_secret_does_not_change_the_clock_of_the_tokens(shard, canary, autojump_clock):
    """The machine's clock was right at the start, and is wrong by now."""

    class Clock:
        ahead_s = 0.0

        def wall(self) -> float:
            return 1.6e9 + trio.current_time() + self.ahead_s

    clock = Clock()
    tokens, began_at = StreamTokenSigner(shard.secret, clock), trio.current_time()
    refused = tokens.user(canary.name)
    clock.ahead_s = 7200.0
    await trio.sleep(100)
    tokens.renew(refused, 43)
    claims = jwt.decode(tokens.user(canary.name), options={"verify_signature": False})
    assert claims["exp"] == pytest.approx(1.6e9 + began_at + 100 + TOKEN_LIFE_S, abs=2)


async def test_a_heartbeat_whose_new_token_is_refused_too_is_refused(
    odd, odd_driver, canary, beat, autojump_clock
):
    odd.rest = lambda request: httpx.Response(401, json={"code": 43, "message": "bad signature"})
    with pytest.raises(SendRefused, match="code 43"):
        await odd_driver.send(canary, beat(canary))
    first, second = (request.headers["authorization"] for request in odd.requests)
    assert first != second


async def test_a_call_with_an_unknown_api_key_is_not_repeated(odd, odd_driver, canaries, autojump_clock):
    odd.rest = lambda request: httpx.Response(401, json={"code": 2, "message": "api_key not found"})
    with pytest.raises(Unauthorized):
        await odd_driver.prepare(canaries)
    assert len(odd.requests) == 1


async def test_a_send_does_not_wait_for_the_renewal_of_a_token_that_is_still_valid(
    odd, shard, canary, beat, tmp_path
):
    """The delay would count as the chat's. A lookup renews the token."""
    heartbeat, token = beat(canary), jwt.encode({"user_id": canary.name}, jwt.Key.from_secret("k" * 32))
    command = ("sh", "-c", f"echo run >> {tmp_path}/runs; echo {token}", "{user}")
    odd.rest = lambda _: httpx.Response(200, json={"message": {"id": heartbeat.id}, "messages": []})
    async with open_driver(replace(shard, token_command=command), "drill", 1.0, odd) as driver:
        await driver.send(canary, heartbeat)
        kept = driver._api._issued._kept[canary.name]
        kept.renew_at = kept.retry_at = trio.current_time()  # half of its life is over
        for look_up, runs in ((False, 1), (True, 2)):
            await (driver.stored(canary, [heartbeat]) if look_up else driver.send(canary, heartbeat))
            assert (tmp_path / "runs").read_text().count("run") == runs


async def test_a_session_that_the_chat_ends_with_an_error_is_no_violation(
    odd, odd_driver, says, canary, autojump_clock
):
    error = {"code": 40, "message": "token was revoked"}
    odd.websocket = says(json.dumps({"type": "connection.error", "error": error}))
    async with odd_driver.attach(canary) as session:
        with pytest.raises(SessionEnded, match="token was revoked") as caught:
            await anext(session.receipts())
    assert not caught.value.violation


@pytest.mark.parametrize(("age_s", "ending"), [(7, SessionEnded), (11, LoginExpired)])
async def test_a_token_that_expires_within_seconds_counts_against_the_chat(
    odd, odd_driver, says, canary, autojump_clock, nursery, age_s, ending
):
    async def expire(stream):
        await trio.sleep(age_s)
        event = json.dumps({"type": "connection.error", "error": {"code": 40, "message": "expired"}})
        await stream.send_all(Frame(Opcode.TEXT, event.encode()).serialize(mask=False))

    async def serve(stream):
        nursery.start_soon(expire, stream)
        await says()(stream)

    odd.websocket = serve
    async with odd_driver.attach(canary) as session:
        with pytest.raises(SessionEnded, match="expired") as caught:
            await anext(session.receipts())
    assert type(caught.value) is ending


# --- versions -----------------------------------------------------------------------------------------------


def shard_without(gone, answer, status=404):
    """Return a server that answers 404, or another status, to paths with this beginning."""

    def rest(request):
        if request.url.path.startswith(gone):
            return httpx.Response(status, text="page not found")
        return httpx.Response(201, json=answer)

    return rest


async def test_without_version_1_of_the_api_version_2_is_used(odd, odd_driver, canary, beat, autojump_clock):
    heartbeat = beat(canary)
    answer = {"message": {"id": heartbeat.id}, "messages": [{"id": heartbeat.id}], "events": []}
    odd.rest = shard_without(("/users", "/channels", "/sync"), answer)
    await odd_driver.prepare([canary])
    assert [request.url.path for request in odd.requests[:4]] == [
        "/users",
        "/api/v2/users",
        "/api/v2/users",
        "/api/v2/chat/channels/canary/heartbeats/query",
    ]
    odd.requests.clear()
    await odd_driver.send(canary, heartbeat)
    assert (await odd_driver.stored(canary, [heartbeat])).ids == {heartbeat.id}
    await odd_driver.replayed(canary, [heartbeat], 1607513280.25)
    sent, _, replayed = odd.requests
    encoded = wire.encode(heartbeat, "drill", 1.0)
    assert json.loads(sent.content)["message"] == {
        "id": heartbeat.id,
        "text": encoded["text"],
        "silent": True,
        "custom": {"canary": encoded["canary"]},
    }
    assert json.loads(replayed.content)["last_sync_at"] == "2020-12-09T11:28:00.250000Z"


@pytest.mark.parametrize("status", [405, 410, 501])
async def test_version_2_is_also_used_if_version_1_is_reported_as_removed(
    odd, odd_driver, canary, beat, status, autojump_clock
):
    heartbeat = beat(canary)
    odd.rest = shard_without("/channels", {"message": {"id": heartbeat.id}}, status)
    await odd_driver.send(canary, heartbeat)
    assert len(odd.requests) == 2


@pytest.mark.parametrize("status", [400, 408, 409, 413, 429, 500, 502, 503, 504])
async def test_a_heartbeat_that_the_chat_may_have_read_is_not_sent_again(
    odd, odd_driver, canary, beat, status, autojump_clock
):
    """A proxy may give such an answer after it has passed the request on."""
    odd.rest = lambda request: httpx.Response(status, text="no")
    with pytest.raises((SendRefused, SendUnanswered), match=f"HTTP {status}"):
        await odd_driver.send(canary, beat(canary))
    assert len(odd.requests) == 1


NOT_ALLOWED = httpx.Response(403, json={"code": 17, "message": "not allowed"})
NO_CHANNEL = httpx.Response(404, json={"code": 16, "message": "no such channel"})
NO_PAGE = httpx.Response(404, text="page not found")


@pytest.mark.parametrize(
    ("first", "second", "reason"),
    [
        (NO_PAGE, NOT_ALLOWED, "403, code 17: not allowed"),
        (NO_CHANNEL, NO_PAGE, "404, code 16: no such channel"),
    ],
)
async def test_the_refusal_by_either_version_is_reported_and_not_the_missing_path(
    odd, odd_driver, canary, beat, first, second, reason, autojump_clock
):
    odd.rest = lambda request: second if request.url.path.startswith("/api/v2") else first
    with pytest.raises(SendRefused, match=f"HTTP {reason}"):
        await odd_driver.send(canary, beat(canary))


async def test_a_brief_404_does_not_change_the_version_and_a_rollback_is_followed(
    odd, odd_driver, canary, beat, autojump_clock
):
    """A proxy may answer 404 while a node restarts, and a rollback may lead to a build that has version 1
    only.
    """
    heartbeat = beat(canary)
    odd.rest = lambda request: httpx.Response(404, text="no such page")
    with pytest.raises(SendRefused, match="404"):
        await odd_driver.send(canary, heartbeat)
    asked = []
    for gone in ("/api/v2", "/channels", "/api/v2", "/api/v2"):
        odd.requests.clear()
        odd.rest = shard_without(gone, {"message": {"id": heartbeat.id}})
        await odd_driver.send(canary, heartbeat)
        asked.append([request.url.path.startswith("/api/v2") for request in odd.requests])
    assert asked == [[False], [False, True], [True, False], [False]]


async def test_a_heartbeat_is_recognised_in_either_place_of_the_custom_field(
    odd, odd_driver, says, canary, beat, autojump_clock
):
    message = wire.encode(beat(canary), "drill", 1.0)
    message["custom"] = {"canary": message.pop("canary")}
    odd.websocket = says(json.dumps({"type": "message.new", "created_at": 1607513280, "message": message}))
    async with odd_driver.attach(canary) as session:
        receipt = await anext(session.receipts())
    assert (receipt.heartbeat, receipt.intact) == (message["id"], True)


# --- limits -------------------------------------------------------------------------------------------------


def limits(remaining, reset_wall, limit="1000"):
    return {
        "X-RateLimit-Limit": limit,
        "x-ratelimit-remaining": str(remaining),
        "x-ratelimit-reset": str(int(reset_wall)),
    }


@pytest.mark.parametrize(
    ("remaining", "left_s", "is_told"),
    [(100, 30, True), (99, 5, False), (101, 30, False), (500, 30, False), (0, 50, True)],
)
async def test_a_rate_limit_that_is_almost_used_up_is_reported_once(
    odd, odd_driver, canary, beat, remaining, left_s, is_told, autojump_clock
):
    heartbeat = beat(canary)
    answer, headers = {"message": {"id": heartbeat.id}}, limits(remaining, odd.wall() + left_s)
    odd.rest = lambda request: httpx.Response(201, json=answer, headers=headers)
    remarks = [(await odd_driver.send(canary, heartbeat)).remark for _ in range(3)]
    assert [bool(remark) for remark in remarks] == [is_told, False, False]
    if is_told:
        assert f"{remaining} of 1000 calls" in remarks[0]
        for jump_s, is_told_again in ((3500, False), (100, True)):  # once an hour
            autojump_clock.jump(jump_s)
            headers.update(limits(remaining, odd.wall() + left_s))
            assert bool((await odd_driver.send(canary, heartbeat)).remark) is is_told_again


@pytest.mark.parametrize("headers", [{}, {"x-ratelimit-limit": "60"}, limits("few", 0), limits(-1, 0)])
async def test_invalid_rate_limit_headers_are_ignored(odd, odd_driver, canary, beat, headers, autojump_clock):
    heartbeat = beat(canary)
    odd.rest = lambda request: httpx.Response(201, json={"message": {"id": heartbeat.id}}, headers=headers)
    assert (await odd_driver.send(canary, heartbeat)).remark == ""


@pytest.mark.parametrize(
    ("remaining", "limit", "explanation"),
    [
        (
            0,
            "60, 1000",
            "the rate limit of 60 calls is used up until 11:29:00 UTC",
        ),  # the first is the shard's
        (1, "1000", "another limit is used up; 1 of 1000 calls remain until 11:29:00 UTC"),
    ],
)
async def test_a_429_answer_is_explained_by_its_headers_also_where_the_reason_is_cut(
    odd, odd_driver, canary, beat, remaining, limit, explanation, autojump_clock
):
    answer, headers = {"code": 9, "message": "Too many requests"}, limits(remaining, 1607513340, limit)
    odd.rest = lambda request: httpx.Response(429, json=answer, headers=headers)
    with pytest.raises(SendRefused) as caught:
        await odd_driver.send(canary, beat(canary))
    assert str(caught.value) == f"HTTP 429, code 9: {explanation} (Too many requests)"
    assert explanation in quoted(str(caught.value))


@pytest.mark.parametrize("name", ["limit", "remaining", "reset"])
@pytest.mark.parametrize("number", ["9" * 5000, "1600000000000000000", "٣", "-1"])
async def test_a_rate_limit_with_an_impossible_number_is_ignored(
    odd, odd_driver, canary, beat, name, number, autojump_clock
):
    heartbeat = beat(canary)
    limits = {"x-ratelimit-limit": "60", "x-ratelimit-remaining": "0", "x-ratelimit-reset": "1600000060"}
    headers = list((limits | {f"x-ratelimit-{name}": number}).items())
    headers = [(key.encode(), value.encode()) for key, value in headers]
    odd.rest = lambda _: httpx.Response(201, headers=headers, json={"message": {"id": heartbeat.id}})
    assert (await odd_driver.send(canary, heartbeat)).remark == ""
    odd.rest = lambda _: httpx.Response(429, headers=headers, json={"code": 9, "message": "slowly"})
    with pytest.raises(SendRefused, match="HTTP 429, code 9: slowly"):
        await odd_driver.send(canary, heartbeat)


async def test_node_names_are_cleaned_wherever_the_chat_gives_them(
    odd, odd_driver, says, canary, beat, autojump_clock
):
    heartbeat = beat(canary)
    headers = [(b"x-chat-node", "n1\u202e\x85".encode()), (b"x-chat-build", b"b" * 5000)]
    odd.rest = lambda _: httpx.Response(201, headers=headers, json={"message": {"id": heartbeat.id}})
    accepted = await odd_driver.send(canary, heartbeat)
    assert accepted.node == "n1"
    assert len(accepted.build) == NAME_CHARS_MAX
    odd.websocket = says(hello=json.dumps({"connection_id": "odd\x07-1"}))
    async with odd_driver.attach(canary) as session:
        assert session.connection == "odd -1"


def proxy(answer: dict, expired: set[str] | None):
    """Return a chat behind a proxy that refuses the tokens in `expired`, or all."""

    def rest(request: httpx.Request) -> httpx.Response:
        is_refused = expired is None or request.headers["authorization"] in expired
        return httpx.Response(403, text="Forbidden") if is_refused else httpx.Response(201, json=answer)

    return rest


async def test_a_token_that_a_proxy_refuses_is_renewed_each_time_and_only_a_lookup_is_repeated(
    odd, odd_driver, canary, beat, autojump_clock
):
    heartbeat, expired = beat(canary), set()
    odd.rest = proxy({"message": {"id": heartbeat.id}, "events": []}, expired)
    for _ in range(2):
        await odd_driver.send(canary, heartbeat)
        await trio.sleep(10)
        expired.add(odd.requests[-1].headers["authorization"])
        with pytest.raises(SenderRefused):
            await odd_driver.send(canary, heartbeat)
    await odd_driver.send(canary, heartbeat)
    assert len(odd.requests) == 5
    await trio.sleep(10)
    expired.add(odd.requests[-1].headers["authorization"])
    assert (await odd_driver.replayed(canary, [heartbeat], 0.0)).ids == frozenset()


async def test_a_proxy_that_refuses_the_new_token_too_counts_against_the_chat(
    odd, odd_driver, canary, beat, autojump_clock
):
    odd.rest = proxy({}, None)
    for expected in (SenderRefused, *[SendRefused] * 20):
        with pytest.raises(expected, match="HTTP 403"):
            await odd_driver.send(canary, beat(canary))
        await trio.sleep(1)
    assert len({request.headers["authorization"] for request in odd.requests}) == 2


async def test_a_node_that_refuses_each_token_is_not_excused_by_the_other_nodes(
    odd, odd_driver, canary, beat, autojump_clock
):
    heartbeat = beat(canary)

    def rest(request: httpx.Request) -> httpx.Response:
        node = {"x-chat-node": f"n{len(odd.requests) % 3}"}
        if len(odd.requests) % 3:
            return httpx.Response(201, json={"message": {"id": heartbeat.id}}, headers=node)
        return httpx.Response(401, json={"code": 43, "message": "signature is not valid"}, headers=node)

    odd.rest = rest
    for _ in range(4):  # the first refusal may be that of the token
        await odd_driver.send(canary, heartbeat)
        await trio.sleep(1)
    with pytest.raises(SendRefused, match="code 43"):
        await odd_driver.send(canary, heartbeat)
