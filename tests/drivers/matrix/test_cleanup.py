"""Which rooms a sweep of Matrix deletes."""

from dataclasses import replace

import httpx
import pytest

from canary.config import Secret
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
