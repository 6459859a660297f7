"""Who can enter canary's rooms, on a real Synapse with the rate limits of a new installation."""

from dataclasses import replace
from itertools import count
from urllib.parse import quote

import pytest
from msgspec import structs

from canary.config import Entry, Secret
from canary.drivers import AttachError, probes
from canary.drivers.matrix import open_driver
from tests.drivers.conftest import CANARIES, FLEET
from tests.drivers.matrixserver import CHAT, OPTIONS
from tests.servers.synapse import Person, installed_running, register

pytestmark = pytest.mark.servers

NUMBERS = count(1)


@pytest.fixture(scope="module")
def synapse(tmp_path_factory):
    with installed_running(tmp_path_factory.mktemp("rooms") / "synapse", "127.0.26.22") as installed:
        yield installed


@pytest.fixture(scope="module")
def admin(synapse):
    return Person(synapse.url, register(synapse.url, synapse.secret, "admin", is_admin=True))


@pytest.fixture
def alice(synapse):
    return Person(synapse.url, register(synapse.url, synapse.secret, f"alice{next(NUMBERS)}"))


@pytest.fixture
def shard(synapse, tmp_path):
    return replace(
        CHAT,
        entries=(Entry("main", synapse.url, {}),),
        secret=Secret(synapse.secret),
        channel=f"canary:c{next(NUMBERS)}",
        options=OPTIONS | {"sessions": str(tmp_path)},
    )


def users(shard, region: str, number: int = 2):
    url, suffix = shard.entries[0].url, shard.channel.partition(":")[2]
    return [structs.replace(CANARIES[0], name=f"{region}-at-{suffix}-{n}", url=url) for n in range(number)]


def alias(channel: str) -> str:
    return quote(f"#{channel.replace(':', '-')}:acme.example")


def state(admin: Person, channel: str) -> dict:
    room = admin.call("GET", f"directory/room/{alias(channel)}")["room_id"]
    events = admin.call("GET", f"/_synapse/admin/v1/rooms/{room}/state")["state"]
    return {event["type"]: event["content"] for event in events if not event["state_key"]}


def joins(person: Person, channels) -> set[int]:
    return {person.request("POST", f"join/{alias(channel)}").status_code for channel in channels}


async def require_entry(shard, canaries, added=()):
    async with open_driver(shard, FLEET, 5.0) as driver:
        await driver.prepare(canaries)
        await driver.add_users(added, canaries[0])
        for user in (*canaries, *added):
            async with driver.attach(user):  # it fails unless `/sync` lists each room
                pass


async def test_new_rooms_refuse_a_stranger_and_admit_other_agents_and_added_users(shard, admin, alice):
    shard = replace(shard, channel_count=7)  # more rooms than a user gets invitations
    await require_entry(shard, users(shard, "home"))
    await require_entry(shard, users(shard, "eu"), added=users(shard, "added"))
    await require_entry(shard, users(shard, "us", 1))
    assert joins(alice, shard.channels) == {403}
    assert {state(admin, channel)["m.room.create"]["m.federate"] for channel in shard.channels} == {False}


async def test_the_rooms_of_probes_are_private_and_admit_a_new_member(shard, admin, alice):
    first, second, third = users(shard, "home", 3)
    for members in ([first, second], [third, second]):
        async with open_driver(shard, FLEET, 5.0) as driver:
            await driver.prepare_probes(members, {shard.channel: members})
            for user in members:
                await driver.perform(user, probes.Post(f"p{next(NUMBERS)}", shard.channel, "", "text"))
    assert joins(alice, [shard.channel]) == {403}
    assert state(admin, shard.channel)["m.room.create"]["m.federate"] is False


@pytest.mark.parametrize("region", ["home", "renamed"])
async def test_a_public_room_of_an_earlier_version_is_closed(shard, admin, alice, region):
    creator = users(shard, "home")[0]
    async with open_driver(shard, FLEET, 5.0) as driver:
        await driver.prepare_probes([creator], {})
    token = admin.call("POST", f"/_synapse/admin/v1/users/@{creator.name}:acme.example/login")["access_token"]
    for channel in shard.channels:
        room = {"name": f"Heartbeats of test clients: {channel}", "preset": "public_chat"}
        Person(admin.url, token).call("POST", "createRoom", room_alias_name=channel.replace(":", "-"), **room)

    await require_entry(shard, users(shard, region), added=users(shard, "added", 1))
    await require_entry(shard, users(shard, "eu"))
    assert joins(alice, shard.channels) == {403}
    assert state(admin, shard.channel)["m.room.join_rules"] == {"join_rule": "invite"}


async def test_a_persons_public_room_is_not_changed_and_opens_no_other_room(shard, admin, alice):
    room = {"name": "Heartbeats of test clients: mine", "preset": "public_chat"}
    alice.call("POST", "createRoom", room_alias_name=shard.channel.replace(":", "-"), **room)
    before = state(admin, shard.channel)
    await require_entry(shard, users(shard, "home"))
    await require_entry(shard, users(shard, "eu", 1))
    assert state(admin, shard.channel) == before
    assert joins(alice, shard.channels[1:]) == {403}


async def test_a_persons_private_room_is_reported_with_a_remedy(shard, alice):
    alice.call("POST", "createRoom", room_alias_name=shard.channel.replace(":", "-"))
    with pytest.raises(AttachError, match="give the shard another `channel`"):
        await require_entry(shard, users(shard, "home"))


async def test_with_listed_tokens_the_first_canary_invites_those_of_another_agent(shard, synapse, alice):
    home, other = (structs.replace(users(shard, "")[0], name=f"{r}-at-main") for r in (shard.region, "eu"))
    lines = [
        f"{one.name} {register(synapse.url, synapse.secret, f'bot{next(NUMBERS)}')}" for one in (home, other)
    ]
    shard = replace(shard, secret=Secret("\n".join(lines)), options=OPTIONS | {"login": "tokens"})
    for channel, order in ((shard.channel, (home, other)), (f"{shard.channel}b", (other, home))):
        for canary in order:
            await require_entry(replace(shard, channel=channel), [canary])
        assert joins(alice, [channel]) == {403}
