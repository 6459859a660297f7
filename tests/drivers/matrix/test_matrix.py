"""The Matrix driver against a small homeserver in memory, in virtual time."""

import errno
import json
from contextlib import aclosing
from functools import partial
from itertools import cycle

import httpx
import pytest
import trio
from msgspec import structs

from canary import wire
from canary.drivers import (
    AttachError,
    Driver,
    LoginHeld,
    LookFailed,
    SenderRefused,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.calls import Calls
from canary.drivers.channels import channel_of
from canary.drivers.matrix import MatrixDriver, open_driver
from canary.drivers.matrix.homeserver import PAGES_MAX
from canary.drivers.polls import ON_POLL, SETTLED_S
from canary.events import Shape, Stamp
from tests.drivers.conftest import FLEET, SHARD, open_and_close, require_proxy
from tests.drivers.matrixserver import CHAT, Homeserver, InMemory, Room, at_path, open_on, prepare_on, refused

NEWS_MAX, PAGE, SEARCH_PAGE = 50, 100, 20
POLL_S, WAIT_MIN_S = 2.0, 0.5
"""The limits are written as numbers here, so that a changed one fails a test."""


@pytest.fixture
def homeserver():
    return Homeserver()


@pytest.fixture
def opened(homeserver):
    """Return a function that opens a driver with some of the shard's options changed."""

    return partial(open_on, homeserver)


@pytest.fixture
async def driver(opened, canaries):
    async with opened() as driver:
        await driver.prepare(canaries)
        yield driver


# --- a heartbeat's way --------------------------------------------------------------------------------------


@pytest.mark.parametrize("shape", [Shape(), Shape(SHARD.channels[1], "large", "unicode")])
async def test_a_heartbeat_is_accepted_received_stored_and_replayed(
    driver: Driver, homeserver, canaries, beat, shape, autojump_clock
):
    sender, receiver, _ = (structs.replace(canary, node=f"gw{n}") for n, canary in enumerate(canaries))
    async with driver.attach(receiver) as session:
        heartbeat = structs.replace(beat(sender), shape=shape)
        accepted = await driver.send(sender, heartbeat)
        assert (
            homeserver.events[0]["room"] == f"#{channel_of(heartbeat, SHARD).replace(':', '-')}:canary.test"
        )
        receipt = await anext(session.receipts())
        assert (receipt.heartbeat, receipt.intact, receipt.stamp) == (heartbeat.id, True, Stamp.USER)
        assert receipt.body == wire.encode(heartbeat, "drill", 1.0)[wire.FIELD]
        assert session.build == "Synapse/1.2.3"
        for found in (
            await driver.stored(receiver, [heartbeat]),
            await driver.replayed(receiver, [heartbeat], 0.0),
        ):
            assert (found.ids, found.unknown) == ({heartbeat.id}, set())
    assert accepted.at < heartbeat.due_at + 0.1


async def test_a_search_finds_the_heartbeats_in_all_rooms(driver, canaries, beat, autojump_clock):
    sender, receiver, _ = canaries
    there = [
        structs.replace(beat(sender, seq, 1.6e9 + seq), shape=Shape(channel))
        for seq, channel in enumerate(SHARD.channels)
    ]
    for heartbeat in there:
        await driver.send(sender, heartbeat)
    found = {one.id: wire.read_origin(one) for one in await driver.recent(receiver, 1.6e9)}
    assert {name: origin.due_wall for name, origin in found.items()} == {
        one.id: one.due_wall for one in there
    }


async def test_a_search_reads_only_as_far_back_as_it_must(driver, homeserver, canaries, beat, autojump_clock):
    sender, receiver, _ = canaries
    sent = [beat(sender, seq, 1.6e9 + seq) for seq in range(3 * SEARCH_PAGE)]
    for heartbeat in sent:
        await driver.send(sender, heartbeat)
    found = {one.id for one in await driver.recent(receiver, sent[-5].due_wall)}
    assert found >= {heartbeat.id for heartbeat in sent[-5:]}
    assert len(homeserver.asked("/messages")) == len(homeserver.rooms)


async def test_a_heartbeat_is_sent_as_a_notice_without_floats(
    driver, homeserver, canaries, beat, autojump_clock
):
    heartbeat = beat(canaries[0])
    assert (await driver.send(canaries[0], heartbeat)).message_id.startswith("$")
    (request,) = homeserver.asked(f"/send/m.room.message/{heartbeat.id}")
    content = json.loads(request.content, parse_float=pytest.fail)  # a homeserver refuses them
    assert (request.method, content["msgtype"]) == ("PUT", "m.notice")
    assert request.headers["traceparent"] == heartbeat.traceparent


async def test_a_gap_in_the_sync_answer_is_filled_in_order(
    driver, homeserver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    await driver.send(sender, beat(sender, 999))  # before the session
    async with driver.attach(receiver) as session:
        homeserver.deaf[httpx.URL(receiver.url).host] = 1
        sent = [beat(sender, seq, wall=float(seq)) for seq in range(NEWS_MAX + 230)]
        for heartbeat in sent:
            await driver.send(sender, heartbeat)
        with trio.move_on_after(3 * POLL_S):
            pytest.fail(f"heard {await anext(session.receipts())}")
        assert session.alive_at > trio.current_time() - POLL_S - 0.1
        homeserver.deaf.clear()
        heard = [(await anext(session.receipts())).heartbeat for _ in sent]
        assert heard == [heartbeat.id for heartbeat in sent]
        assert (await driver.replayed(receiver, sent, 0.0)).ids == set(heard)


async def test_a_session_ends_if_it_missed_more_messages_than_it_can_read(
    driver, homeserver, canaries, beat, autojump_clock
):
    endless = {"chunk": [], "start": "1", "end": "1"}
    sender, receiver, _ = canaries
    async with driver.attach(receiver) as session:
        for seq in range(NEWS_MAX + 1):
            await driver.send(sender, beat(sender, seq))
        homeserver.odd = at_path("/messages", httpx.Response(200, json=endless))
        with pytest.raises(SessionEnded, match=f"more than {PAGES_MAX * PAGE} messages"):
            await anext(session.receipts())
    assert len(homeserver.asked("/messages")) == PAGES_MAX


async def test_other_traffic_is_skipped_but_an_altered_heartbeat_is_reported(
    driver, homeserver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    async with driver.attach(receiver) as session:
        await driver.send(sender, beat(sender, 1))
        ours = homeserver.events.pop()
        altered = {**ours["content"], "body": "something else"}
        others = [5, None, {"canary": True}, {"canary": {}}, {"canary": {"id": 7, "due_ns": []}}]
        others.append({"canary": {"id": "e.s.1", "due_ns": None}})
        homeserver.events += [{**ours, "content": content} for content in (*others, altered)]
        receipt = await anext(session.receipts())
        assert (receipt.heartbeat, receipt.intact) == (ours["content"]["canary"]["id"], False)
        assert (await driver.replayed(receiver, [beat(sender, 9)], 0.0)).ids == set()


# --- no answer is no evidence -------------------------------------------------------------------------------


async def test_heartbeats_newer_than_a_processs_data_are_unknown(
    driver, opened, homeserver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    async with driver.attach(receiver):
        known, acked, unacked = (beat(sender, seq, wall=float(seq)) for seq in (1, 2, 3))
        for heartbeat in (known, acked):
            await driver.send(sender, heartbeat)
        async with opened() as another:  # the acknowledgements of that session are unknown to this one
            await another.prepare([sender])
            await another.send(sender, unacked)
        homeserver.deaf[httpx.URL(receiver.url).host] = 1
        replayed = await driver.replayed(receiver, [known, acked, unacked], 0.0)
        assert (replayed.ids, replayed.unknown) == ({known.id}, {acked.id, unacked.id})
        stored = await driver.stored(receiver, [known, acked, unacked])
        assert (stored.ids, stored.unknown) == ({known.id, acked.id}, {unacked.id})


async def test_a_heartbeat_missing_among_newer_ones_is_absent(
    driver, homeserver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    async with driver.attach(receiver):
        before, gone, after = (beat(sender, seq, wall=float(seq)) for seq in (1, 2, 3))
        await driver.send(sender, before)
        await driver.send(sender, gone)
        homeserver.events.pop()
        homeserver.events.append({**homeserver.events[0], "event_id": "$other", "content": {}})
        await driver.send(sender, after)
        never_sent = beat(sender, 4, wall=2.5)
        for found in (
            await driver.stored(receiver, [before, gone, never_sent, after]),
            await driver.replayed(receiver, [before, gone, after], 0.0),
        ):
            assert (found.ids, found.unknown) == ({before.id, after.id}, set())


async def test_a_room_that_lags_leaves_its_own_heartbeats_unknown(
    driver, homeserver, canaries, beat, autojump_clock
):
    """Homeservers may exchange each room's events at a different speed."""
    sender, receiver, _ = canaries
    async with driver.attach(receiver):
        on_its_way = structs.replace(beat(sender, 1, wall=1.0), shape=Shape(SHARD.channels[1]))
        await driver.send(sender, beat(sender, 2, wall=2.0))
        assert (await driver.replayed(receiver, [on_its_way], 0.0)).unknown == {on_its_way.id}


async def test_a_newer_heartbeat_of_another_sender_proves_nothing(driver, canaries, beat, autojump_clock):
    sender, receiver, another = canaries
    async with driver.attach(receiver):
        on_its_way, newer = beat(sender, 1, wall=1.0), beat(another, 2, wall=2.0)
        await driver.send(another, newer)
        for look_up in (
            driver.stored(receiver, [on_its_way, newer]),
            driver.replayed(receiver, [on_its_way, newer], 0.0),
        ):
            found = await look_up
            assert (found.ids, found.unknown) == ({newer.id}, {on_its_way.id})


async def test_a_stored_event_without_the_heartbeat_raises_look_failed(
    driver, homeserver, canaries, beat, autojump_clock
):
    heartbeat = beat(canaries[0])
    await driver.send(canaries[0], heartbeat)
    homeserver.events[0]["content"]["canary"]["id"] = 5
    with pytest.raises(LookFailed, match="does not contain the heartbeat"):
        await driver.stored(canaries[1], [heartbeat])


async def test_a_lookup_fails_only_if_no_part_of_it_succeeds(
    driver, homeserver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    first, second = (beat(sender, seq, wall=float(seq)) for seq in (1, 2))
    async with driver.attach(receiver):
        for heartbeat in (first, second):
            await driver.send(sender, heartbeat)
    homeserver.odd = at_path("$1", httpx.Response(502))
    found = await driver.stored(receiver, [first, second])
    assert (found.ids, found.unknown) == ({first.id}, {second.id})
    homeserver.odd = lambda request: httpx.Response(502)
    with pytest.raises(LookFailed, match="502"):
        await driver.stored(receiver, [first, second])


async def test_a_replay_from_before_the_first_session_raises_look_failed(
    driver, canaries, beat, autojump_clock
):
    heartbeat = beat(canaries[0])
    await trio.sleep(1)
    async with driver.attach(canaries[1]):
        with pytest.raises(LookFailed, match="no position"):
            await driver.replayed(canaries[1], [heartbeat], 0.0)


async def test_two_sync_requests_are_never_identical(driver, homeserver, canaries, beat, autojump_clock):
    """Synapse would repeat its answer to an identical request."""
    async with driver.attach(canaries[1]):
        heartbeat = beat(canaries[0])
        for _ in range(3):
            await driver.replayed(canaries[1], [heartbeat], 0.0)
            await trio.sleep(0.9)
    assert len({str(request.url) for request in homeserver.asked("/sync")}) == 4


async def test_a_replay_begins_shortly_before_the_oldest_heartbeat(
    driver, homeserver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    heartbeats = []
    async with driver.attach(receiver) as session:
        for seq in range(6):
            heartbeats.append(beat(sender, seq, wall=float(seq)))
            await trio.sleep(0.1)
            await driver.send(sender, heartbeats[-1])
            assert (await anext(session.receipts())).heartbeat == heartbeats[-1].id, "each arrives once"
            await trio.sleep(1.5)
        found = await driver.replayed(receiver, heartbeats[:2:-1], 0.0)
    assert found.ids == {heartbeat.id for heartbeat in heartbeats[3:]}
    replay = homeserver.asked("/sync")[-1].url.params
    assert replay["since"] == "3"
    assert json.loads(replay["filter"])["room"]["timeline"] == {
        "types": ["m.room.message"],
        "senders": [f"@{sender.name}:canary.test"],
        "limit": NEWS_MAX,
    }


async def test_a_replay_reaches_back_several_minutes(driver, canaries, beat, autojump_clock):
    sender, receiver, _ = canaries
    async with driver.attach(receiver) as session:
        heartbeat = beat(sender)
        await driver.send(sender, heartbeat)
        with trio.move_on_after(240):
            async for _ in session.receipts():
                pass
        assert (await driver.replayed(receiver, [heartbeat], 0.0)).ids == {heartbeat.id}


async def test_heartbeats_of_another_agent_are_found_without_reading_the_whole_room(
    opened, homeserver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    async with opened() as driver, opened() as another:
        await driver.prepare([receiver])
        await another.prepare([sender])
        async with driver.attach(receiver):
            ours = beat(receiver, wall=100.0)
            sent = [beat(sender, seq, wall=float(seq)) for seq in range(1, 3 * SEARCH_PAGE)]
            for heartbeat in sent:
                await another.send(sender, heartbeat)
            await driver.send(receiver, ours)
            early, late = sent[SEARCH_PAGE + 5], sent[-2]
            assert (await driver.stored(receiver, [late, early])).ids == {early.id, late.id}
            assert len(homeserver.asked("/messages")) == 2
            assert (await driver.replayed(receiver, [ours, early], 0.0)).ids == {ours.id, early.id}


async def test_only_the_newest_event_ids_are_kept(homeserver, canaries, beat, autojump_clock):
    """A heartbeat whose event id is no longer known is searched for."""
    old, new = (beat(canaries[0], seq, wall=float(seq)) for seq in (1, 2))
    async with aclosing(Calls(InMemory({"*": homeserver}), "the chat")) as calls:
        driver = MatrixDriver(CHAT, FLEET, 1.0, calls, accepted_max=1)
        await driver.prepare(canaries)
        for heartbeat in (old, new):
            await driver.send(canaries[0], heartbeat)
        assert (await driver.stored(canaries[1], [old, new])).ids == {old.id, new.id}
    assert [len(homeserver.asked(f"/event/${number}")) for number in (0, 1)] == [0, 1]


async def test_a_quiet_session_asks_every_two_seconds_and_is_shown_as_offline(
    driver, homeserver, canaries, autojump_clock
):
    async with driver.attach(canaries[1]) as session:
        with trio.move_on_after(10 * POLL_S):
            await anext(session.receipts())
    syncs = homeserver.asked("/sync")
    assert 10 <= len(syncs) <= 12
    assert {sync.url.params["set_presence"] for sync in syncs} == {"offline"}
    wanted, nothing = json.loads(syncs[-1].url.params["filter"]), {"types": []}
    assert [wanted["presence"], wanted["account_data"], wanted["room"]["ephemeral"]] == [nothing] * 3


async def test_a_new_session_has_its_own_name_and_joins_no_room_again(
    driver, homeserver, canaries, autojump_clock
):
    def joins():
        return [request for request in homeserver.requests if "/join/" in request.url.path]

    before = joins()
    async with driver.attach(canaries[1]) as first, driver.attach(canaries[1]) as second:
        assert first.connection != second.connection
    assert joins() == before


async def test_a_driver_closes_its_connections_at_the_end(opened, canaries, autojump_clock):
    async with opened() as driver:
        await driver.prepare(canaries)
    with pytest.raises(AttachError, match="the client has been closed"):
        await open_and_close(driver.attach(canaries[0]))


async def test_a_canary_without_a_login_sends_nothing(opened, canaries, beat, autojump_clock):
    async with opened() as driver:
        with pytest.raises(SendRefused, match="has not logged in"):
            await driver.send(canaries[0], beat(canaries[0]))
        with pytest.raises(LookFailed, match="has not logged in"):
            await driver.stored(canaries[0], [beat(canaries[0])])


async def test_heartbeats_in_different_rooms_may_arrive_together_and_be_looked_up_together(
    driver, canaries, beat, autojump_clock
):
    sender, receiver, _ = canaries
    sent = [structs.replace(beat(sender, seq), shape=Shape(room)) for seq, room in enumerate(SHARD.channels)]
    async with driver.attach(receiver) as session:
        for heartbeat in sent:
            await driver.send(sender, heartbeat)
        arrived_at = (await anext(session.receipts())).at
        await trio.sleep(1)
        with trio.fail_after(10):
            assert (await anext(session.receipts())).at == arrived_at == session.alive_at
        for found in (await driver.stored(receiver, sent), await driver.replayed(receiver, sent, 0.0)):
            assert found.ids == {heartbeat.id for heartbeat in sent}


async def test_the_proxy_of_the_shard_is_used(canaries):
    await require_proxy(open_driver, CHAT, canaries[0])


# --- too often ----------------------------------------------------------------------------------------------


async def test_a_rate_limited_heartbeat_is_refused_once_with_the_wait_and_the_name_of_the_limit(
    driver, homeserver, canaries, beat, autojump_clock
):
    homeserver.odd = lambda _: refused(429, "M_LIMIT_EXCEEDED", retry_after_ms=4200)
    with pytest.raises(
        SenderRefused, match=r"again in 4\.2 s; the limit is `rc_message` of Synapse"
    ) as caught:
        await driver.send(canaries[0], beat(canaries[0]))
    assert caught.value.again_s == 4.2
    assert len(homeserver.asked(beat(canaries[0]).id)) == 1


@pytest.mark.parametrize(
    ("answer", "least_s"),
    [
        (refused(429, "M_LIMIT_EXCEEDED", retry_after_ms=700), 0.7),
        (httpx.Response(429, headers={"Retry-After": "1"}), 1.0),
        (httpx.Response(429), WAIT_MIN_S),
        (refused(429, "M_LIMIT_EXCEEDED", retry_after_ms=0), WAIT_MIN_S),
    ],
)
async def test_a_rate_limited_session_waits_as_long_as_asked_and_never_less_than_half_a_second(
    driver, homeserver, canaries, beat, answer, least_s, autojump_clock
):
    async with driver.attach(canaries[1]) as session:
        before = len(homeserver.requests)
        homeserver.odd = lambda _: answer
        with trio.move_on_after(10):
            await anext(session.receipts())
        assert 10 / least_s / 2 < len(homeserver.requests) - before <= 10 / least_s + 1
        homeserver.odd = lambda _: None
        heartbeat = beat(canaries[0])
        await driver.send(canaries[0], heartbeat)
        assert (await anext(session.receipts())).heartbeat == heartbeat.id


@pytest.mark.parametrize("wait_s", [3, 3600])
async def test_a_session_ends_if_the_homeserver_asks_for_a_long_wait(
    driver, homeserver, canaries, wait_s, autojump_clock
):
    async with driver.attach(canaries[1]) as session:
        homeserver.odd = lambda _: httpx.Response(429, headers={"Retry-After": str(wait_s)})
        with trio.fail_after(10), pytest.raises(SessionEnded, match=f"again in {wait_s}"):
            await anext(session.receipts())


async def test_a_join_is_repeated_when_too_many_users_join_at_once(
    opened, homeserver, canaries, autojump_clock
):
    limited = [refused(429, "M_LIMIT_EXCEEDED", retry_after_ms=900) for _ in range(3)]
    homeserver.odd = lambda request: limited.pop() if "/join/" in request.url.path and limited else None
    began_at = trio.current_time()
    await prepare_on(homeserver, canaries)
    assert trio.current_time() - began_at == pytest.approx(3 * 0.9)
    assert all(len(members) == len(canaries) for members in homeserver.rooms.values())
    homeserver.odd = at_path("/join/", refused(429, "M_LIMIT_EXCEEDED"))
    async with opened() as driver:
        began_at = trio.current_time()
        with pytest.raises(LoginHeld, match="the limit is `rc_joins` or `rc_joins_per_room` of Synapse"):
            await driver.prepare(canaries[:1])
        assert 14 < trio.current_time() - began_at <= 15


# --- tokens -------------------------------------------------------------------------------------------------


async def test_a_session_and_a_lookup_go_on_with_a_new_token_when_theirs_is_rejected(
    driver, homeserver, canaries, beat, autojump_clock
):
    async with driver.attach(canaries[1]) as session:
        heartbeat = beat(canaries[0])
        await driver.send(canaries[0], heartbeat)
        homeserver.tokens.clear()
        assert (await anext(session.receipts())).heartbeat == heartbeat.id
        homeserver.tokens.clear()
        assert (await driver.stored(canaries[1], [heartbeat])).ids == {heartbeat.id}


async def test_a_heartbeat_with_an_expired_token_is_not_sent_again_and_the_next_one_has_a_new_token(
    driver, homeserver, canaries, beat, autojump_clock
):
    sender, first, second = canaries[0], beat(canaries[0], 1), beat(canaries[0], 2)
    homeserver.tokens.clear()
    with pytest.raises(
        SenderRefused, match=r"the access token of @.* was no longer valid .*M_UNKNOWN_TOKEN"
    ) as caught:
        await driver.send(sender, first)
    assert caught.value.again_s == 0
    await driver.send(sender, second)
    assert [len(homeserver.asked(heartbeat.id)) for heartbeat in (first, second)] == [1, 1]
    assert len(homeserver.events) == 1


async def test_a_refused_heartbeat_names_the_reason_why_there_is_no_new_token(
    driver, homeserver, canaries, beat, autojump_clock
):
    homeserver.tokens.clear()
    homeserver.odd = at_path("/login", refused(403, "M_USER_DEACTIVATED"))
    with pytest.raises(SenderRefused, match=r"there is no new one: .*M_USER_DEACTIVATED"):
        await driver.send(canaries[0], beat(canaries[0]))
    with pytest.raises(LoginHeld, match="M_USER_DEACTIVATED"):
        await driver.stored(canaries[0], [beat(canaries[0])])
    await trio.sleep(45)

    def disconnected(request: httpx.Request) -> httpx.Response | None:
        if "/login" in request.url.path:
            raise httpx.ConnectError("") from OSError(errno.ENETUNREACH, "")
        return None

    homeserver.odd = disconnected
    with pytest.raises(SenderRefused, match="there is no new one: this machine cannot connect"):
        await driver.send(canaries[0], beat(canaries[0]))
    with pytest.raises(LookFailed, match="is no longer valid: this machine cannot connect"):
        await driver.stored(canaries[0], [beat(canaries[0])])


@pytest.mark.parametrize("pool", [["n1"], ["n1", "n2", "n3"]], ids=["by user", "by request"])
async def test_a_node_that_refuses_valid_tokens_only_in_sends_is_excused_once(
    canaries, beat, autojump_clock, pool
):
    homeserver, nodes, sender, errors = Homeserver(), cycle(pool), canaries[0], []

    def route(request: httpx.Request) -> httpx.Response | None:
        is_send = "/send/" in request.url.path
        node = homeserver.headers["x-node"] = next(nodes) if is_send else "n1"
        return refused(401, "M_UNKNOWN_TOKEN") if is_send and node == "n1" else None

    async with open_on(homeserver, node_header="x-node") as driver:
        await driver.prepare(canaries)
        homeserver.odd, logins = route, len(homeserver.asked("/login"))
        for seq in range(12):
            await trio.sleep(1)
            async with driver.attach(sender):
                try:
                    await driver.send(sender, beat(sender, seq))
                except SendRefused as error:
                    errors.append(type(error))
    assert errors == [SenderRefused] + [SendRefused] * (12 // len(pool) - 1)
    assert len(homeserver.asked("/login")) == logins + 1


async def test_concurrent_calls_with_a_rejected_token_need_one_login(
    driver, homeserver, canaries, beat, autojump_clock
):
    heartbeat, logins = beat(canaries[0]), len(homeserver.asked("/login"))
    await driver.send(canaries[0], heartbeat)
    homeserver.tokens.clear()
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(driver.stored, canaries[1], [heartbeat])
    assert len(homeserver.asked("/login")) == logins + 1


# --- rooms, and the names of nodes --------------------------------------------------------------------------


async def test_the_first_heartbeats_wait_for_the_rooms_only_once_a_login_has_worked(
    opened, canaries, autojump_clock
):
    async with opened() as driver:
        assert not driver.starts_slowly
        await driver.prepare(canaries)
        assert driver.starts_slowly


async def test_rooms_are_private_and_outsiders_do_not_join_them(
    opened, homeserver, canaries, beat, autojump_clock
):
    members, outsider = canaries[:2], structs.replace(canaries[2], member=False)
    async with opened() as driver:
        await driver.prepare([*members, outsider])
        await open_and_close(driver.attach(outsider))
        with pytest.raises(SendRefused, match=f"{outsider.name} is not in the room of canary:heartbeats"):
            await driver.send(outsider, beat(outsider))
    rooms = [json.loads(request.content) for request in homeserver.asked("/createRoom")]
    for room, name in zip(rooms, ("heartbeats", "heartbeats-2"), strict=True):
        assert (room["room_alias_name"], room["visibility"]) == (f"canary-{name}", "private")
        assert (room["preset"], room["creation_content"]) == ("private_chat", {"m.federate": False})
        assert {"type": "m.room.retention", "content": {"max_lifetime": 86_400_000}} in room["initial_state"]
    assert [len(room["invite"]) for room in rooms] == [2, 0]  # the keeper and the other member
    inside = {canary.name for canary in members}
    assert homeserver.rooms == {
        f"#canary-{name}:canary.test": inside for name in ("heartbeats", "heartbeats-2")
    }


async def test_a_room_that_another_agent_creates_at_the_same_time_is_joined(
    homeserver, canaries, autojump_clock
):
    def create_first(request: httpx.Request) -> httpx.Response | None:
        if not request.url.path.endswith("/createRoom"):
            return None
        alias = json.loads(request.content)["room_alias_name"]
        homeserver.rooms[f"#{alias}:canary.test"] = Room(
            "another", "@another:canary.test", preset="public_chat"
        )
        return refused(400, "M_ROOM_IN_USE")

    homeserver.odd = create_first
    await prepare_on(homeserver, canaries[:1])
    assert list(homeserver.rooms.values()) == [{"another", canaries[0].name}] * 2


async def test_a_canary_that_was_removed_from_a_room_joins_it_again(
    driver, homeserver, canaries, autojump_clock
):
    homeserver.rooms["#canary-heartbeats-2:canary.test"].discard(canaries[1].name)
    with pytest.raises(AttachError, match="no longer in the room of canary:heartbeats-2"):
        await open_and_close(driver.attach(canaries[1]))
    homeserver.tokens.clear()  # also if it needs a new token for that
    async with driver.attach(canaries[1]):
        assert all(canaries[1].name in members for members in homeserver.rooms.values())


@pytest.mark.parametrize(
    ("options", "nodes"),
    [({}, ["gw1"] * 4), ({"node_header": "x-served-by"}, ["pod-1", "pod-2", "pod-3", "pod-3"])],
)
async def test_the_node_of_each_answer_comes_from_the_configured_header_or_the_configuration(
    opened, homeserver, canaries, beat, options, nodes, autojump_clock
):
    canary, heartbeat = structs.replace(canaries[0], node="gw1"), beat(canaries[0])
    homeserver.headers["x-served-by"] = "pod-1"
    async with opened(**options) as driver:
        await driver.prepare([canary])
        async with driver.attach(canary) as session:
            homeserver.headers["x-served-by"] = "pod-2"
            accepted = await driver.send(canary, heartbeat)
            homeserver.headers["x-served-by"] = "pod-3"
            stored = await driver.stored(canary, [heartbeat])
            replayed = await driver.replayed(canary, [heartbeat], 0.0)
    assert [session.node, accepted.node, stored.node, replayed.node] == nodes


@pytest.mark.parametrize(
    ("server", "build"), [("Synapse/1.2.3 (x)", "Synapse/1.2.3"), ("nginx/1.27.0", "unknown")]
)
async def test_the_build_is_synapses_version_and_never_that_of_a_proxy(
    driver, homeserver, canaries, beat, server, build, autojump_clock
):
    homeserver.headers["server"] = server
    async with driver.attach(canaries[0]) as session:
        accepted = await driver.send(canaries[0], beat(canaries[0]))
    assert (session.build, accepted.build) == (build, build)


# --- several homeservers ------------------------------------------------------------------------------------


async def test_several_homeservers_need_the_option_home(opened, homeserver, canaries, autojump_clock):
    far = Homeserver("far.test:8448", rooms=homeserver.rooms)  # as if they federated
    others = {httpx.URL(canaries[1].url).host: far}
    with pytest.raises(Unauthorized, match=r"canary\.test, far\.test:8448; name the one .* as `home`"):
        await prepare_on(homeserver, canaries[:2], others=others)
    homeserver.rooms.clear()
    async with opened(others, home="canary.test") as driver:
        await driver.prepare(canaries[:2])
        assert list(homeserver.rooms) == [
            "#canary-heartbeats:canary.test",
            "#canary-heartbeats-2:canary.test",
        ]


async def test_a_room_is_created_only_on_its_own_homeserver(opened, homeserver, canaries, autojump_clock):
    far = Homeserver("far.test", rooms=homeserver.rooms)
    async with opened({httpx.URL(canaries[1].url).host: far}, home="canary.test") as driver:
        with pytest.raises(AttachError, match="M_NOT_FOUND"):
            await driver.prepare([canaries[1]])
        assert homeserver.rooms == {}
        await driver.prepare(canaries[:2])
    assert [len(members) for members in homeserver.rooms.values()] == [2, 2]


# --- strange answers ----------------------------------------------------------------------------------------

STRANGE = [
    b"",
    b"<html>",
    b"[]",
    b"null",
    b'{"next_batch": 5}',
    b'{"next_batch": "1", "rooms": []}',
    pytest.param(b"[" * 100_000, id="deep"),
]


@pytest.mark.parametrize("content", STRANGE)
async def test_an_invalid_sync_answer_ends_the_session(driver, homeserver, canaries, content, autojump_clock):
    async with driver.attach(canaries[0]) as session:
        homeserver.odd = lambda _: httpx.Response(200, content=content)
        with pytest.raises(SessionEnded, match="not a Matrix answer") as caught:
            await anext(session.receipts())
        assert caught.value.violation


@pytest.mark.parametrize(
    ("status", "is_permanent"), [(404, True), (429, False), (500, False), (502, False), (503, False)]
)
async def test_an_error_page_is_wrong_protocol_only_if_a_retry_cannot_help(
    opened, homeserver, canaries, status: int, is_permanent: bool, autojump_clock
):
    """A proxy answers with 500 and above while the homeserver behind it is restarted."""
    homeserver.odd = lambda _: httpx.Response(status, content=b"<html>")
    async with opened() as driver:
        with pytest.raises(AttachError) as caught:
            await driver.prepare(canaries)
    assert isinstance(caught.value, WrongProtocol) is is_permanent


@pytest.mark.parametrize("content", STRANGE)
async def test_a_server_that_is_not_a_homeserver_is_wrong_protocol(
    homeserver, canaries, content, autojump_clock
):
    homeserver.odd = lambda _: httpx.Response(200, content=content)
    with pytest.raises(WrongProtocol):
        await prepare_on(homeserver, canaries)


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (httpx.Response(200, content=b"{}"), SendUnanswered),
        (httpx.Response(200, content=b"<html>"), SendUnanswered),
        (httpx.Response(502, content=b"<html>"), SendUnanswered),
        (httpx.Response(413, json={"errcode": "M_TOO_LARGE", "error": 5}), SendRefused),
        (refused(403, "M_FORBIDDEN"), SendRefused),
    ],
)
async def test_a_send_is_refused_only_if_the_homeserver_rejects_it(
    driver, homeserver, canaries, beat, answer, error, autojump_clock
):
    homeserver.odd = lambda _: answer
    with pytest.raises(error):
        await driver.send(canaries[0], beat(canaries[0]))


async def test_an_address_without_answer_does_not_stop_the_other_canaries(
    opened, homeserver, canaries, autojump_clock
):
    def gone(request: httpx.Request) -> httpx.Response | None:
        if request.url.host == httpx.URL(canaries[0].url).host:
            raise httpx.ConnectError("refused")
        return None

    homeserver.odd = gone
    async with opened() as driver:
        await driver.prepare([*canaries, structs.replace(canaries[0], name="at-the-same-address")])
        hosts = [request.url.host for request in homeserver.requests]
        assert hosts.count(httpx.URL(canaries[0].url).host) == 1
        await open_and_close(driver.attach(canaries[1]))
        with pytest.raises(Unreachable):
            await driver.prepare([canaries[0], structs.replace(canaries[1], url=canaries[0].url)])


async def test_a_renewed_session_does_not_begin_at_an_old_position(
    driver, homeserver, canaries, beat, autojump_clock
):
    """Synapse repeats its answer to an identical request for two minutes."""
    answers, sync = {}, homeserver.sync

    async def sync_once(request: httpx.Request, user: str) -> dict:
        if request.url not in answers:
            answers[request.url] = await sync(request, user)
        return answers[request.url]

    homeserver.sync = sync_once
    sender, receiver, _ = canaries
    for seq in range(12):
        async with driver.attach(receiver) as session:
            await driver.send(sender, heartbeat := beat(sender, seq))
            assert (await anext(session.receipts())).heartbeat == heartbeat.id
        await trio.sleep(10.0)


async def test_the_node_of_each_poll_is_reported_until_they_stay_on_one(
    opened, homeserver, canaries, beat, autojump_clock
):
    async def report(node, is_settled):
        reports.append(node.upper() if is_settled else node)

    canary, homeserver.headers["x-node"], reports = structs.replace(canaries[0], node=""), "a", []
    ON_POLL.set(report)
    async with opened(node_header="x-node") as driver:
        await driver.prepare([canary])
        async with driver.attach(canary) as session:
            assert "since" in homeserver.asked("/sync")[-1].url.params
            for seq, name in enumerate("ababbb"):
                homeserver.headers["x-node"] = name
                await trio.sleep(SETTLED_S + 1)
                await driver.send(canary, beat(canary, seq))
                await anext(session.receipts())
    assert reports == ["b", "unknown", "a", "unknown", "b", "unknown", "B"]
