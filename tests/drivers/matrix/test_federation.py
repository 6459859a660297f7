"""Several homeservers, and the traits of Dendrite, in memory. `tests/servers/` has the real ones."""

import json

import pytest
import trio
from msgspec import structs

from canary.config import ConfigError, Secret, parse
from canary.drivers import RemoteRoomError
from canary.drivers.matrix import open_driver
from canary.drivers.plugins import Drivers
from canary.events import Canary, CanaryName
from tests.drivers.conftest import FLEET, open_and_close
from tests.drivers.matrixserver import Homeserver, InMemory, at_path, open_on, prepare_on, refused


def shard_of(keys: str, nodes: str):
    urls = "\n".join(f'{node} = "http://{node}.test"' for node in nodes)
    text = f"""
        fleet = "{FLEET}"
        regions.here.watches = ["chat"]
        [shards.chat]
        driver = "matrix"
        region = "here"
        secret_env = "SECRET"
        channels = 1
        {keys}
        [shards.chat.nodes]
        {urls}
    """
    return parse(text, {"SECRET": Homeserver().secret}, str, Drivers()).shards[0]


def canary_at(node: str, region: str = "here") -> Canary:
    return Canary(
        CanaryName(f"{region}-at-{node}"), region, "chat", f"http://{node}.test", region == "here", node=node
    )


def homeservers(nodes: str) -> dict[str, Homeserver]:
    """Return homeservers that have the same rooms, and pass on no event."""
    rooms: dict[str, set[str]] = {}
    return {f"{node}.test": Homeserver(f"{node}.test", rooms=rooms) for node in nodes}


def opened(keys: str, servers: dict[str, Homeserver]):
    return open_driver(shard_of(keys, "".join(name[0] for name in servers)), FLEET, 1.0, InMemory(servers))


A, B, C = map(canary_at, "abc")
PAIRS, SHARED = 'rooms = "pairs"', 'home = "a.test"'


@pytest.mark.parametrize("keys", [PAIRS, SHARED])
@pytest.mark.parametrize("region", ["here", "there"], ids=["the sender's agent", "another agent"])
async def test_a_heartbeat_that_only_the_sender_s_homeserver_has_is_stranded(
    keys, region, beat, autojump_clock
):
    servers = homeservers("ab")
    heartbeat = beat(A)
    others = [canary_at(node, region) for node in "ab"]
    async with opened(keys, servers) as sending, opened(keys, servers) as other:
        driver = sending if region == "here" else other
        await sending.prepare([A, B])
        await driver.prepare(others)
        await sending.send(A, heartbeat)
        found = await driver.stored(others[1], [heartbeat])
        assert (found.ids, found.stranded) == ({heartbeat.id}, {heartbeat.id})

        servers["b.test"].events += servers["a.test"].events
        servers["a.test"].requests.clear()
        found = await driver.stored(others[1], [heartbeat])
        assert (found.ids, found.stranded) == ({heartbeat.id}, set())
        assert servers["a.test"].requests == []


async def test_a_heartbeat_is_lost_only_if_the_sender_s_homeserver_answers_so(beat, autojump_clock):
    servers, heartbeat = homeservers("ab"), beat(A)
    async with opened(PAIRS, servers) as driver:
        await driver.prepare([A, B])
        await driver.send(A, heartbeat)
        servers["a.test"].events.clear()
        found = await driver.stored(B, [heartbeat])
        assert (found.ids, found.unknown) == (set(), set())
        servers["a.test"].odd = lambda _: refused(502, "M_UNKNOWN")
        assert (await driver.stored(B, [heartbeat])).unknown == {heartbeat.id}


async def test_each_pair_has_a_room_and_the_sender_s_node_counts_one_copy(beat, autojump_clock):
    servers, heartbeat = homeservers("abc"), beat(B)
    receipts = []
    async with opened(PAIRS, servers) as driver:
        await driver.prepare([C, B, A])
        async with driver.attach(B) as session:
            await driver.send(B, heartbeat)
            with trio.move_on_after(10):
                async for receipt in session.receipts():
                    receipts.append(receipt.heartbeat)
    assert receipts == [heartbeat.id]
    assert servers["b.test"].rooms == {
        "#canary-heartbeats.a.b:a.test": {A.name, B.name},
        "#canary-heartbeats.a.c:a.test": {A.name, C.name},
        "#canary-heartbeats.b.c:b.test": {B.name, C.name},
    }
    assert len({event["room"] for event in servers["b.test"].events}) == 2


@pytest.mark.parametrize("keys", [PAIRS, SHARED])
async def test_only_the_first_join_needs_federation(keys, autojump_clock):
    servers, cut = homeservers("ab"), at_path("/join/", refused(502, "M_UNKNOWN"))
    async with opened(keys, servers) as driver:
        servers["b.test"].odd = cut
        await driver.prepare([A, B])
        with pytest.raises(RemoteRoomError, match=r"b\.test answers, but cannot join a room on a\.test"):
            await open_and_close(driver.attach(B))
        servers["b.test"].odd = lambda _: None
        await driver.prepare([A, B])
    servers["b.test"].odd = cut
    async with opened(keys, servers) as driver:
        await driver.prepare([A, B])
        await open_and_close(driver.attach(B))


@pytest.mark.parametrize(
    ("keys", "nodes", "problem"),
    [(PAIRS, "a", "needs two or more `nodes`"), (f"{PAIRS}\n{SHARED}", "ab", "has no meaning")],
)
def test_wrong_keys_for_pairs_are_refused(keys, nodes, problem):
    with pytest.raises(ConfigError, match=problem):
        shard_of(keys, nodes)


def test_workers_of_one_homeserver_are_no_federation():
    assert [shard_of(keys, "ab").driver.topology.is_federated for keys in ("", SHARED, PAIRS)] == [
        False,
        True,
        True,
    ]


async def test_a_check_without_tokens_of_its_own_uses_those_of_the_agent(autojump_clock):
    homeserver = Homeserver(tokens={"ann": "t1"})
    checker = structs.replace(A, name=CanaryName(f"{A.name}-check"))
    await prepare_on(homeserver, [checker], secret=Secret(f"{A.name} t1"), login="tokens")
    assert list(homeserver.rooms.values()) == [{"ann"}, {"ann"}]


async def test_a_room_is_created_if_its_alias_gives_status_500_and_is_not_in_the_directory(autojump_clock):
    homeserver = Homeserver(odd=at_path("/join/", refused(500, "M_UNKNOWN")))
    await prepare_on(homeserver, [A])
    assert len(homeserver.rooms) == 2


async def test_drivers_that_have_a_user_at_the_same_time_use_different_devices(autojump_clock):
    homeserver = Homeserver()
    async with open_on(homeserver) as first, open_on(homeserver) as second:
        await first.prepare([A])
        await second.prepare([A])
    async with open_on(homeserver) as later:
        await later.prepare([A])
    devices = [json.loads(login.content)["device_id"] for login in homeserver.asked("/login")]
    assert devices == ["canary", "canary-2", "canary"]
