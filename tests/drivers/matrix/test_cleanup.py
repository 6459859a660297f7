"""Which rooms a sweep of Matrix deletes, and which messages a purge deletes."""

import json
from dataclasses import replace
from email.utils import formatdate

import httpx
import pytest

from canary import wire
from canary.config import Secret
from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.matrix import open_driver
from canary.drivers.probes import FIELD
from tests.drivers.conftest import CANARIES, FLEET
from tests.drivers.matrixserver import CHAT, Homeserver, InMemory

USER = CANARIES[0]
PROBER, PERSON = f"@{USER.name}:canary.test", "@alice:canary.test"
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
    """Remove the heartbeats from before second 1000 from one room, and add the body of each purge to `requests`.

    `events` are on a page each, as sender, second and further fields.
    """

    def answer(request):
        path = request.url.path
        if path.endswith("/server_version"):
            return httpx.Response(200, json={}, headers={"Date": formatdate(server_wall, usegmt=True)})
        if path.endswith("/messages"):
            at = int(request.url.params.get("from", 0))
            chunk = [
                {"event_id": f"${at}", "sender": sender, "origin_server_ts": 1000 * second, "content": {}}
                | more
                for sender, second, more in events[at : at + 1]
            ]
            return httpx.Response(200, json={"chunk": chunk} | ({"end": str(at + 1)} if chunk else {}))
        if "/purge_history/" in path:
            requests.append(json.loads(request.content))
        return httpx.Response(200, json={"purge_id": "p1", "status": status}) if "/purge_" in path else None

    shard = replace(CHAT, secrets={"admin_token": Secret("a1")}, channel_count=1, keep_heartbeats_s=200.0)
    async with open_driver(shard, FLEET, 5.0, InMemory({"*": Homeserver(odd=answer)})) as driver:
        await driver.prepare([USER])
        await driver.remove_heartbeats(USER, 1000.0, ["canary:never-created"])


GONE, HEARTBEAT = "@us-east-at-gone:canary.test", {"content": {wire.FIELD: {}}}


@pytest.mark.parametrize(("server_wall", "up_to_ms"), [(9000.0, 1_000_000), (900.0, 700_000)])
async def test_a_purge_deletes_the_heartbeats_that_are_old_by_both_clocks(
    server_wall, up_to_ms, autojump_clock
):
    events = [(PROBER, 1, {}), (GONE, 2, HEARTBEAT), (PERSON, 3, {"state_key": ""}), (PERSON, 1001, {})]
    await purge(requests := [], events, server_wall=server_wall)
    assert requests == [{"delete_local_events": True, "purge_up_to_ts": up_to_ms}]


@pytest.mark.parametrize(
    ("sender", "more"),
    [(PERSON, HEARTBEAT), (GONE, {}), ("@us-east-at-gone:other.test", HEARTBEAT)],
    ids=["a copied heartbeat", "named like a canary", "of another homeserver"],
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
