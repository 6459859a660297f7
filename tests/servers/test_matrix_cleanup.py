"""What canary deletes with an administrator's token, on a real Synapse."""

import time
from dataclasses import replace

import pytest
import trio
from msgspec import structs

from canary.config import Entry, Secret
from canary.drivers import SendRefused, probes
from canary.drivers.matrix import open_driver
from canary.drivers.matrix.actions import FILE_NAME
from canary.drivers.probes import FIELD
from tests.drivers.conftest import CANARIES, FLEET
from tests.drivers.matrixserver import CHAT
from tests.servers.synapse import LIMITS, Person, installed_running, register
from tests.support.proving import wait_until

pytestmark = pytest.mark.servers

HOST = "127.0.26.2"


@pytest.fixture(scope="module")
def synapse(tmp_path_factory):
    with installed_running(tmp_path_factory.mktemp("cleanup") / "synapse", HOST, **LIMITS) as installed:
        yield installed


@pytest.fixture(scope="module")
def alice(synapse):
    return Person(synapse.url, register(synapse.url, synapse.secret, "alice", is_admin=True))


@pytest.fixture
def shard(synapse, alice):
    secrets = {"admin_token": Secret(alice.token)}
    return replace(
        CHAT, entries=(Entry("main", synapse.url, {}),), secret=Secret(synapse.secret), secrets=secrets
    )


@pytest.fixture
def user(synapse):
    return structs.replace(CANARIES[0], url=synapse.url)


async def test_a_sweep_deletes_a_left_room_but_none_that_a_person_created_or_wrote_in(shard, user, alice):
    def is_deleted(room):
        return alice.request("GET", f"/_synapse/admin/v1/rooms/{room}").status_code == 404

    def is_kept(room):
        deletion = alice.request("GET", f"/_synapse/admin/v2/rooms/{room}/delete_status")
        return deletion.status_code == 404 and not is_deleted(room)

    async with open_driver(shard, FLEET, 5.0) as driver:
        await driver.prepare_probes([user], {})
        left = (await driver.perform(user, probes.CreateChannel("p1", "canary:left", "", ()))).ref
        used = (await driver.perform(user, probes.CreateChannel("p2", "canary:used", "", ()))).ref
        await driver.perform(user, probes.Post("p3", "canary:left", "", "text"))

        alice.call("POST", f"/_synapse/admin/v1/rooms/{used}/make_room_admin")
        alice.call("POST", f"join/{used}")
        alice.write(used, "hello")
        hers = alice.call("POST", "createRoom", creation_content={FIELD: 1})["room_id"]
        alice.call("POST", f"/_synapse/admin/v1/join/{hers}", user_id=f"@{user.name}:acme.example")

        await driver.sweep([user], [], time.time() + 1)

    wait_until(lambda: is_deleted(left))
    assert [is_kept(room) for room in (used, hers)] == [True, True]


async def test_a_sweep_deletes_a_left_file_but_not_a_persons_of_the_same_name(shard, user, alice):
    hers = alice.call("POST", f"/_matrix/media/v3/upload?filename={FILE_NAME}")["content_uri"]
    async with open_driver(shard, FLEET, 5.0) as driver:
        await driver.prepare_probes([user], {})
        left = (await driver.perform(user, probes.Upload("p4", "canary:left", "", b"data"))).ref
        await driver.sweep([user], [], time.time() + 1)

    paths = [file.replace("mxc:/", "/_matrix/client/v1/media/download") for file in (left, hers)]
    assert [alice.request("GET", path).status_code for path in paths] == [404, 200]


@pytest.mark.long
async def test_no_step_of_a_purge_passes_the_message_of_a_person(shard, user, alice):
    async with open_driver(shard, FLEET, 1.0) as driver:
        await driver.prepare_probes([user], {"canary:long": [user]})
        path = f"/_synapse/admin/v1/users/@{user.name}:acme.example"
        alice.call("POST", f"{path}/override_ratelimit")
        as_canary = Person(alice.url, alice.call("POST", f"{path}/login")["access_token"])
        room = alice.enter("#canary-long:acme.example")
        for writer in [as_canary, alice, *[as_canary] * 250]:
            writer.write(room, "hers" if writer is alice else "ours")
        await trio.sleep(2)  # the server's `Date` has whole seconds
        with pytest.raises(SendRefused, match="@alice"):
            await driver.remove_heartbeats(user, time.time())
    assert alice.stored(room) == ["hers", *["ours"] * 250]


async def test_old_messages_are_purged_up_to_the_first_one_of_a_person(shard, user, alice):
    checker = structs.replace(user, name=f"{shard.region}-at-main-check")
    writers = {"canary:own": user, "canary:visited": user, "canary:check": checker}

    async with open_driver(shard, FLEET, 1.0) as driver:
        for channel, writer in writers.items():
            await driver.prepare_probes([writer], {channel: [writer]})
        rooms = [alice.enter(f"#{name.replace(':', '-')}:acme.example") for name in writers]
        for text in "abc":
            for channel, writer in writers.items():
                await driver.perform(writer, probes.Post(f"{channel}-{text}", channel, "", text))
            if text == "a":
                alice.write(rooms[1], "hello", **{FIELD: "copied"})
    await trio.sleep(2)  # the server's `Date` has whole seconds

    async def remove(keep_s):
        async with open_driver(replace(shard, keep_heartbeats_s=keep_s), FLEET, 1.0) as driver:
            await driver.prepare_probes([user], {"canary:own": [user], "canary:visited": [user]})
            wrong_clock_wall = time.time() + 86400
            await driver.remove_heartbeats(user, wrong_clock_wall, ["canary:check", "canary:absent"])

    await remove(keep_s=3600)
    assert alice.stored(rooms[0]) == ["a", "b", "c"]
    with pytest.raises(SendRefused, match="@alice"):
        await remove(keep_s=0.1)
    assert [alice.stored(room) for room in rooms] == [
        ["c"],
        ["hello", "b", "c"],
        ["c"],
    ]  # Synapse keeps the last event


@pytest.mark.long
def test_retention_also_deletes_in_a_persons_room_that_has_a_policy(tmp_path):
    retention = {"enabled": True, "purge_jobs": [{"interval": "1s"}]}
    policy = {"type": "m.room.retention", "content": {"max_lifetime": 1000}}
    with installed_running(tmp_path / "synapse", "127.0.26.12", retention=retention, **LIMITS) as server:
        alice = Person(server.url, register(server.url, server.secret, "alice", is_admin=True))
        rooms = [alice.call("POST", "createRoom", initial_state=state)["room_id"] for state in ([], [policy])]
        for room in rooms:
            alice.write(room, "old")
            alice.write(room, "last")
        wait_until(lambda: "old" not in alice.stored(rooms[1]))
        assert alice.stored(rooms[0]) == ["old", "last"]
