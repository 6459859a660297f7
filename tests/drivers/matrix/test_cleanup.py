"""Which rooms a sweep of Matrix deletes, and which messages a purge deletes."""

import json
from dataclasses import replace
from email.utils import formatdate

import httpx
import pytest
import trio

from canary import wire
from canary.config import Secret
from canary.drivers import DriverError, SendRefused, SendUnanswered
from canary.drivers.matrix import open_driver
from canary.drivers.probes import FIELD
from tests.drivers.conftest import CANARIES, FLEET
from tests.drivers.matrixserver import CHAT, Homeserver, InMemory, at_path

USER = CANARIES[0]
PROBER, PERSON = f"@{USER.name}:canary.test", "@alice:canary.test"
BOUNDS = ("from", "t0-0"), ("to", "t9999-0")
CREATED = ("m.room.create", PROBER)


@pytest.mark.parametrize(
    ("events", "is_deleted"),
    [
        ([CREATED, ("m.room.message", PROBER), ("m.room.member", PERSON)], True),
        ([("m.room.create", PERSON), ("m.room.message", PROBER)], False),
        ([CREATED, ("m.room.message", PERSON)], False),
        ([CREATED, ("m.room.encrypted", PERSON)], False),
        ([("m.room.message", PROBER)] * 100, False),
    ],
    ids=["own", "mark copied", "a person wrote", "a person wrote encrypted", "more than was read"],
)
async def test_a_marked_room_is_deleted_only_if_the_user_is_its_creator_and_only_author(
    events, is_deleted, autojump_clock
):
    answers = {
        "/joined_rooms": {"joined_rooms": ["!marked"]},
        "/state/m.room.create": {FIELD: 10, "creator": PROBER},
        "/messages": {"chunk": [{"type": kind, "sender": sender} for kind, sender in reversed(events)]},
        "/media": {"media": []},
        "/v2/rooms/!marked": {"delete_id": "d1"},
    }

    def answer(request):
        for end, document in answers.items():
            if request.url.path.endswith(end):
                return httpx.Response(200, json=document)
        return None

    homeserver = Homeserver(odd=answer)
    shard = replace(CHAT, secrets={"admin_token": Secret("a1")})
    async with open_driver(shard, FLEET, 5.0, InMemory({"*": homeserver})) as driver:
        await driver.sweep([USER], [], 1000.0)
    assert any(request.method == "DELETE" for request in homeserver.requests) is is_deleted


async def purge(requests, events=(), status="complete", server_wall=9000.0):
    """Remove the heartbeats from before second 1000 from one room, and add the body of each purge to
    `requests`.

    `events` are given as sender, second and further fields.
    """

    def answer(request):
        path = request.url.path
        if path.endswith("/server_version"):
            return httpx.Response(200, json={}, headers={"Date": formatdate(server_wall, usegmt=True)})
        if path.endswith("/messages"):
            query = request.url.params
            wanted = json.loads(query["filter"])
            first, last = (int(query.get(key, default)[1:-2]) for key, default in BOUNDS)
            is_skipping = "from" in query and not wanted  # a position of its own lies before that depth
            places = range(first - is_skipping, min(last, len(events)))
            page = [at for at in places if events[at][0] not in wanted.get("not_senders", ())]
            del page[int(query["limit"]) :]
            chunk = [
                {"event_id": f"${at}", "sender": sender, "origin_server_ts": 1000 * second, "content": {}}
                | more
                for at, (sender, second, more) in enumerate(events)
                if at in page
            ]
            return httpx.Response(
                200, json={"chunk": chunk} | ({"end": f"t{page[-1] + 1}-0"} if page else {})
            )
        if "/purge_history/" in path:
            requests.append(json.loads(request.content))
        return httpx.Response(200, json={"purge_id": "p1", "status": status}) if "/purge_" in path else None

    shard = replace(CHAT, secrets={"admin_token": Secret("a1")}, channel_count=1, keep_heartbeats_s=200.0)
    async with open_driver(shard, FLEET, 5.0, InMemory({"*": Homeserver(odd=answer)})) as driver:
        await driver.prepare([USER])
        await driver.remove_heartbeats(USER, 1000.0, ["canary:never-created"])


GONE, HEARTBEAT = "@us-east-at-gone:canary.test", {"content": {wire.FIELD: {}}}
RENAMED = {"content": {wire.FIELD: {"id": "e1.old-at-n1.7"}}}


@pytest.mark.parametrize(("server_wall", "up_to_ms"), [(9000.0, 1_000_000), (900.0, 700_000)])
async def test_a_purge_deletes_the_heartbeats_that_are_old_by_both_clocks(
    server_wall, up_to_ms, autojump_clock
):
    events = [(PROBER, 1, {}), (GONE, 2, HEARTBEAT), (PERSON, 3, {"state_key": ""})]
    events += [(PROBER, 1001, {})] * 300 + [(PERSON, 1001, {})]
    await purge(requests := [], events, server_wall=server_wall)
    assert requests == [{"delete_local_events": True, "purge_up_to_ts": up_to_ms}]


async def test_the_backlog_of_a_renamed_region_is_purged_in_growing_steps(autojump_clock):
    events = [
        ("@old-at-n1:canary.test", 1, RENAMED),
        ("@old-user-chat-3:canary.test", 1, RENAMED),
        ("@old-peer-n2:canary.test", 1, {"content": {FIELD: "e1.old-probe-n1.4.post"}}),
        ("@old-probe-n1:canary.test", 1, {"unsigned": {"redacted_because": {}}}),
    ]
    with pytest.raises(SendRefused, match=PERSON):
        await purge(requests := [], [*events * 175, (PERSON, 1, {}), *events * 175])
    assert [request["purge_up_to_event_id"] for request in requests] == ["$250", "$625", "$700"]


@pytest.mark.parametrize(
    ("sender", "more"),
    [
        (PERSON, RENAMED),
        ("@meet-at-noon:canary.test", RENAMED),
        (GONE, {}),
        ("@us-east-at-gone:other.test", HEARTBEAT),
    ],
    ids=[
        "a copied heartbeat",
        "copied under a name with -at-",
        "named like a test client",
        "of another homeserver",
    ],
)
async def test_a_purge_stops_at_the_first_message_of_a_person(sender, more, autojump_clock):
    with pytest.raises(SendRefused, match=f"{sender} wrote in it"):
        await purge(requests := [], [(PROBER, 1, {}), (sender, 2, more), (PROBER, 3, {})])
    assert requests == [{"delete_local_events": True, "purge_up_to_event_id": "$1"}]


@pytest.mark.parametrize(
    ("status", "error", "words"),
    [("failed", SendRefused, "its purge failed"), ("active", SendUnanswered, "has not ended after 5 s")],
)
async def test_a_purge_that_fails_or_does_not_end_is_reported(
    status, error, words, monkeypatch, autojump_clock
):
    monkeypatch.setattr("canary.drivers.matrix.purge.PURGE_MAX_S", 5.0)
    with pytest.raises(error, match=words):
        await purge([], status=status)


async def test_nothing_is_deleted_while_heartbeats_are_slow(autojump_clock, nursery, beat):
    class SlowSends(Homeserver):
        async def answer(self, request):
            await trio.sleep(2 if request.method == "PUT" else 0)
            return await super().answer(request)

    async def keep_sending():
        while True:
            await driver.send(USER, beat(USER))
            await trio.sleep(60)

    homeserver = SlowSends(odd=at_path("/server_version", httpx.Response(200, json={})))
    shard = replace(CHAT, secrets={"admin_token": Secret("a1")})
    async with open_driver(shard, FLEET, 60.0, InMemory({"*": homeserver})) as driver:
        await driver.prepare([USER])
        nursery.start_soon(keep_sending)
        await trio.sleep(3)
        with pytest.raises(DriverError, match="add to its load"):
            await driver.remove_heartbeats(USER, 1000.0)
        with pytest.raises(DriverError, match="add to its load"):
            await driver.sweep([USER], [], 1000.0)
    assert not homeserver.asked("/messages")
