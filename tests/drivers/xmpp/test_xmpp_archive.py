"""Lookups in an XMPP archive (XEP-0313): what counts as found, how far it is read, and how much it is
used.
"""

import pytest
import trio
from msgspec import structs

from canary import wire
from canary.drivers import LookFailed
from canary.events import CanaryName, Shape
from tests.drivers.xmpp.accounts import CANARY, IN_ROOMS, SHARD, Room, prepared
from tests.drivers.xmpp.archive_server import ServerWithArchive

REST, SLACK_S = 3, 5.0
"""The limits are written as numbers here, so that a changed one fails a test."""


@pytest.fixture
async def server(nursery):
    return ServerWithArchive(nursery)


@pytest.fixture
async def driver(server):
    async with prepared(server) as driver, driver.attach(CANARY):
        yield driver


@pytest.mark.parametrize("complete", ["true", "1"])
async def test_a_lookup_finds_the_heartbeats_in_the_archive_and_no_others(
    driver, server, beat, complete, autojump_clock
):
    server.complete = complete
    there, another, missing = (beat(CANARY, seq, 1.6e9) for seq in (1, 2, 3))
    await driver.send(CANARY, there)
    await driver.send(CANARY, another)
    found = await driver.stored(structs.replace(CANARY, node=""), [there, missing])
    assert (found.ids, found.unknown, found.node) == ({there.id}, frozenset(), "n1")
    assert any("<max>250</max>" in frame for frame in server.heard)
    assert len(server.searches) == 1


@pytest.mark.parametrize(
    ("condition", "reason"),
    [
        ("forbidden", "the archive answers: forbidden"),
        ("service-unavailable", "the server keeps no archive"),
        ("feature-not-implemented", "the server keeps no archive"),
    ],
)
async def test_a_refused_search_raises_look_failed_with_the_reason(
    driver, server, beat, condition, reason, autojump_clock
):
    server.refusal = condition
    with pytest.raises(LookFailed, match=reason):
        await driver.stored(CANARY, [beat(CANARY, 1, 1.6e9)])


@pytest.fixture
async def in_rooms(server):
    server.odd["presence"] = Room().enter
    async with prepared(server, IN_ROOMS) as driver, driver.attach(CANARY):
        yield driver


async def test_in_rooms_the_archive_of_the_heartbeats_room_is_searched(
    in_rooms, server, beat, autojump_clock
):
    there, missing = beat(CANARY, 1, 1.6e9), beat(CANARY, 2, 1.6e9)
    await in_rooms.send(CANARY, there)
    assert (await in_rooms.stored(CANARY, [there, missing])).ids == {there.id}
    assert server.archives == ["heartbeats@rooms.test"]
    server.archives.clear()
    elsewhere = structs.replace(missing, shape=Shape(SHARD.channels[1]))
    assert (await in_rooms.stored(CANARY, [there, elsewhere])).ids == {there.id}
    assert server.archives == ["heartbeats-2@rooms.test", "heartbeats@rooms.test"]
    server.not_archived.add("heartbeats@rooms.test")
    assert (await in_rooms.stored(CANARY, [elsewhere])).ids == frozenset()
    with pytest.raises(LookFailed, match="keeps no archive of the test clients' rooms"):
        await in_rooms.stored(CANARY, [there, elsewhere])


async def test_a_search_finds_the_heartbeats_of_other_agents_in_rooms(in_rooms, server, beat, autojump_clock):
    await in_rooms.send(CANARY, there := beat(CANARY, 1, 1.6e9))
    found = {one.id: wire.read_origin(one).due_wall for one in await in_rooms.recent(CANARY, 1.6e9)}
    assert found == {there.id: 1.6e9}
    assert server.archives == ["heartbeats-2@rooms.test", "heartbeats@rooms.test"]
    server.refusal = "forbidden"
    with pytest.raises(LookFailed, match="the archive answers: forbidden"):
        await in_rooms.recent(CANARY, 1.6e9)


@pytest.mark.parametrize("default", ["never", "roster"])
async def test_an_archive_that_is_disabled_proves_no_loss(driver, server, beat, default, autojump_clock):
    there, missing = beat(CANARY, 1, 1.6e9), beat(CANARY, 2, 1.6e9)
    await driver.send(CANARY, there)
    server.default = default
    assert (await driver.stored(CANARY, [there])).ids == {there.id}
    with pytest.raises(LookFailed, match="keeps no archive"):
        await driver.stored(CANARY, [there, missing])


async def test_a_server_without_archive_settings_is_taken_to_archive(driver, server, beat, autojump_clock):
    server.default = None
    assert (await driver.stored(CANARY, [beat(CANARY, 1, 1.6e9)])).ids == frozenset()


async def test_an_archive_is_read_page_by_page_until_all_heartbeats_are_found(
    driver, server, beat, autojump_clock
):
    server.page = 2
    heartbeats = [beat(CANARY, seq, 1.6e9) for seq in range(7)]
    for heartbeat in heartbeats:
        await driver.send(CANARY, heartbeat)
    wanted = heartbeats[1:5:3]
    assert (await driver.stored(CANARY, wanted)).ids == {heartbeat.id for heartbeat in wanted}
    assert len(server.searches) == 3
    assert (await driver.stored(CANARY, [beat(CANARY, 99, 1.6e9)])).ids == frozenset()
    assert len(server.searches) == 3 + 4


async def test_an_archive_is_read_from_shortly_before_the_oldest_heartbeat(
    driver, server, beat, autojump_clock
):
    await driver.stored(CANARY, [beat(CANARY, 1, 1.6e9 + 60), beat(CANARY, 2, 1.6e9 + SLACK_S)])
    ((_, since),) = server.searches
    assert since == "2020-09-13T12:26:40Z"


async def test_after_a_search_the_server_has_a_pause_that_grows_with_its_length(
    driver, server, beat, autojump_clock
):
    another = structs.replace(CANARY, name=CanaryName("sylvester"))
    elsewhere = structs.replace(another, url="http://127.0.0.1:2/ws")
    await driver.prepare([CANARY, another])
    server.search_s = 0.5
    for asker in (CANARY, another, elsewhere):
        await driver.stored(asker, [beat(CANARY, 1, 1.6e9)])
    first_at, second_at, third_at = (at for at, _ in server.searches)
    assert second_at - first_at == pytest.approx((1 + REST) * 0.5, abs=0.1)
    assert third_at - second_at == pytest.approx(0.5, abs=0.1), "the pause is for each address"
    ended_at = trio.current_time()
    await driver.recent(elsewhere, 1.6e9)
    assert trio.current_time() - ended_at == pytest.approx((REST + 1) * 0.5, abs=0.1)
    ended_at = trio.current_time()
    await driver.recent(elsewhere, 1.6e9)
    assert trio.current_time() - ended_at == pytest.approx((REST + 1) * 0.5, abs=0.1), "it does not grow"
