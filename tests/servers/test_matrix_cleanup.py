"""The sweep with an administrator's token, on a real Synapse."""

import hmac
import time
from dataclasses import replace

import httpx
import pytest
from msgspec import structs

from canary.config import Entry, Secret
from canary.drivers import probes
from canary.drivers.matrix import open_driver
from canary.drivers.probes import FIELD
from tests.drivers.conftest import CANARIES, FLEET
from tests.drivers.matrixserver import CHAT
from tests.proving import wait_until
from tests.servers.synapse import LIMITS, installed_running

pytestmark = pytest.mark.servers

HOST = "127.0.26.2"
CLIENT = "/_matrix/client/v3"


@pytest.fixture
def synapse(tmp_path):
    with installed_running(tmp_path / "synapse", HOST, **LIMITS) as installed:
        yield installed


def administrator_token(synapse) -> str:
    with httpx.Client(base_url=f"{synapse.url}/_synapse/admin/v1", trust_env=False) as client:
        nonce = client.get("/register").json()["nonce"]
        mac = hmac.new(synapse.secret.encode(), f"{nonce}\0alice\0word\0admin".encode(), "sha1").hexdigest()
        account = {"nonce": nonce, "username": "alice", "password": "word", "admin": True, "mac": mac}
        return client.post("/register", json=account).json()["access_token"]


async def test_a_sweep_deletes_a_left_room_but_none_that_a_person_created_or_wrote_in(synapse):
    token = administrator_token(synapse)
    alice = httpx.Client(base_url=synapse.url, headers={"Authorization": f"Bearer {token}"}, trust_env=False)
    user = structs.replace(CANARIES[0], url=synapse.url)
    shard = replace(
        CHAT,
        entries=(Entry("main", synapse.url, {}),),
        secret=Secret(synapse.secret),
        secrets={"admin_token": Secret(token)},
    )

    def call(method, path, **body):
        return alice.request(method, path, json=body).raise_for_status().json()

    def is_deleted(room):
        return alice.get(f"/_synapse/admin/v1/rooms/{room}").status_code == 404

    def is_kept(room):
        has_no_deletion = alice.get(f"/_synapse/admin/v2/rooms/{room}/delete_status").status_code == 404
        return has_no_deletion and not is_deleted(room)

    with alice:
        async with open_driver(shard, FLEET, 5.0) as driver:
            await driver.prepare_probes([user], {})
            left = (await driver.perform(user, probes.CreateChannel("p1", "canary:left", "", ()))).ref
            used = (await driver.perform(user, probes.CreateChannel("p2", "canary:used", "", ()))).ref
            await driver.perform(user, probes.Post("p3", "canary:left", "", "text"))

            call("POST", f"/_synapse/admin/v1/rooms/{used}/make_room_admin")
            call("POST", f"{CLIENT}/join/{used}")
            call("PUT", f"{CLIENT}/rooms/{used}/send/m.room.message/1", msgtype="m.text", body="hello")
            hers = call("POST", f"{CLIENT}/createRoom", creation_content={FIELD: 1})["room_id"]
            call("POST", f"/_synapse/admin/v1/join/{hers}", user_id=f"@{user.name}:acme.example")

            await driver.sweep([user], [], time.time() + 1)

        wait_until(lambda: is_deleted(left))
        assert [is_kept(room) for room in (used, hers)] == [True, True]
