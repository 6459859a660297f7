"""The chat in memory: each fault has the effect of its name and no other, and equal seeds give equal runs."""

import dataclasses

import jwt
import pytest
import trio
from msgspec import structs
from trio.testing import MockClock

from canary.config import Entry, Secret
from canary.drivers import SessionEnded
from canary.drivers.stream import open_driver
from canary.events import Shape
from canary.testing.memory import BORN_WALL, GOOD, LOCAL_FANOUT, Build, MemoryNetwork

HEARTBEATS = 6


class Fleet:
    """Canaries that receive and record heartbeats until the nursery ends."""

    def __init__(self, driver, network, canaries, beat):
        self.driver, self.network, self.canaries, self.beat = driver, network, canaries, beat
        self.heard = {canary.name: [] for canary in canaries}
        self.beats = []

    @property
    def sent(self):
        return [heartbeat.id for heartbeat in self.beats]

    async def listen(self, canary, task_status=trio.TASK_STATUS_IGNORED):
        async with self.driver.attach(canary) as session:
            task_status.started()
            async for receipt in session.receipts():
                self.heard[canary.name].append(receipt)

    async def send(self, canary, count=HEARTBEATS):
        for _ in range(count):
            heartbeat = self.beat(canary, len(self.beats))
            await self.driver.send(canary, heartbeat)
            self.beats.append(heartbeat)
            await trio.sleep(0.5)
        await trio.sleep(5)

    def ids(self, canary):
        return [receipt.heartbeat for receipt in self.heard[canary.name]]

    async def lost_to_the_oracles(self):
        asker = self.canaries[2]
        stored = await self.driver.stored(asker, self.beats)
        replayed = await self.driver.replayed(asker, self.beats, self.network.wall() - 3600)
        return len(self.sent) - len(stored.ids), len(self.sent) - len(replayed.ids)


@pytest.fixture
async def fleet(driver, network, canaries, beat, nursery):
    fleet = Fleet(driver, network, canaries, beat)
    for canary in canaries:
        await nursery.start(fleet.listen, canary)
    return fleet


async def test_local_fanout_loses_deliveries_to_other_nodes_only(fleet, network, canaries, autojump_clock):
    network.nodes["us-east-1"].build = LOCAL_FANOUT
    await fleet.send(canaries[0])
    assert fleet.ids(canaries[0]) == fleet.sent
    assert fleet.ids(canaries[1]) == fleet.ids(canaries[2]) == []
    assert await fleet.lost_to_the_oracles() == (0, 0)
    withheld = [delivery for delivery in network.deliveries if not delivery.handed]
    assert {(delivery.accepted_by, delivery.node) for delivery in withheld} == {
        ("us-east-1", "us-east-2"),
        ("us-east-1", "us-east-3"),
    }


async def test_the_recorded_deliveries_equal_the_received_heartbeats(
    fleet, network, canaries, autojump_clock
):
    network.nodes["us-east-1"].build = Build("leaky", dropped=0.4)
    await fleet.send(canaries[0], 40)
    for canary in canaries:
        handed = [d.message for d in network.deliveries if d.user == canary.name and d.handed]
        assert fleet.ids(canary) == handed
        assert 0.2 < 1 - len(handed) / len(fleet.sent) < 0.6
    assert await fleet.lost_to_the_oracles() == (0, 0)


async def test_a_deaf_node_loses_heartbeats_from_other_nodes(fleet, network, canaries, autojump_clock):
    network.nodes["us-east-2"].build = Build("deaf", deaf=1.0)
    await fleet.send(canaries[0])
    assert fleet.ids(canaries[1]) == []
    assert fleet.ids(canaries[2]) == fleet.sent
    await fleet.send(canaries[1], 1)
    assert fleet.ids(canaries[1]) == fleet.sent[-1:]


@pytest.mark.parametrize(
    ("build", "unstored", "unreplayed"),
    [(Build(unstored=1.0), HEARTBEATS, HEARTBEATS), (Build(unreplayed=1.0), 0, HEARTBEATS)],
)
async def test_a_broken_store_or_replay_does_not_affect_live_delivery(
    fleet, network, canaries, build, unstored, unreplayed, autojump_clock
):
    network.nodes["us-east-1"].build = build
    await fleet.send(canaries[0])
    assert fleet.ids(canaries[1]) == fleet.sent
    assert await fleet.lost_to_the_oracles() == (unstored, unreplayed)


async def test_a_lagging_store_finds_a_heartbeat_later(driver, network, canaries, beat, autojump_clock):
    network.nodes["us-east-1"].build = Build("lagging", store_lag_s=8.0)
    heartbeat = beat(canaries[0])
    await driver.send(canaries[0], heartbeat)
    found = []
    for _ in range(2):
        stored = await driver.stored(canaries[1], [heartbeat])
        replayed = await driver.replayed(canaries[1], [heartbeat], network.wall() - 60)
        found.append((len(stored.ids), len(replayed.ids)))
        await trio.sleep(8)
    assert found == [(0, 0), (1, 1)]


async def test_a_replay_starts_at_the_requested_time(driver, network, canaries, beat, autojump_clock):
    heartbeat = beat(canaries[0])
    await driver.send(canaries[0], heartbeat)
    await trio.sleep(10)
    assert not (await driver.replayed(canaries[0], [heartbeat], network.wall() - 5)).ids
    assert (await driver.replayed(canaries[0], [heartbeat], network.wall() - 15)).ids


async def test_a_duplicated_event_arrives_twice(fleet, network, canaries, autojump_clock):
    network.nodes["us-east-1"].build = Build("twice", duplicated=1.0)
    await fleet.send(canaries[0])
    assert sorted(fleet.ids(canaries[1])) == sorted(fleet.sent * 2)


async def test_a_corrupted_event_is_not_intact(fleet, network, canaries, autojump_clock):
    network.nodes["us-east-1"].build = Build("garbling", corrupted=1.0)
    await fleet.send(canaries[0])
    assert fleet.ids(canaries[1]) == fleet.sent
    assert not any(receipt.intact for receipt in fleet.heard[canaries[1].name])


async def test_a_delayed_event_arrives_late_and_out_of_order(fleet, network, canaries, autojump_clock):
    network.nodes["us-east-1"].build = Build("slow", delay_s=(1.0, 4.0))
    await fleet.send(canaries[0])
    assert sorted(fleet.ids(canaries[1])) == sorted(fleet.sent)
    assert fleet.ids(canaries[1]) != fleet.sent


async def test_on_a_swapping_node_every_second_message_overtakes_the_one_before(
    fleet, network, canaries, autojump_clock
):
    network.nodes["us-east-1"].build = Build("swapping", swapped=True)
    await fleet.send(canaries[0])
    heard = fleet.ids(canaries[1])
    assert [heard[place ^ 1] for place in range(HEARTBEATS)] == fleet.sent
    network.nodes["us-east-1"].build = GOOD
    await fleet.send(canaries[0], 2)
    assert fleet.ids(canaries[1])[HEARTBEATS:] == fleet.sent[HEARTBEATS:]


@pytest.mark.parametrize(
    ("build", "shape"),
    [
        (Build("large", deaf_to_large=True), {"size": "large"}),
        (Build("unicode", deaf_to_unicode=True), {"text": "unicode"}),
    ],
)
async def test_a_node_may_lose_only_large_or_unicode_heartbeats(
    driver, network, fleet, canaries, beat, build, shape, autojump_clock
):
    network.nodes["us-east-2"].build = build
    shapes = [Shape(size=size, text=text) for size in ("small", "large") for text in ("ascii", "unicode")]
    sent = [structs.replace(beat(canaries[0], seq), shape=one) for seq, one in enumerate(shapes)]
    for heartbeat in sent:
        await driver.send(canaries[0], heartbeat)
        await trio.sleep(1)
    spared = [one.id for one in sent if any(getattr(one.shape, key) != value for key, value in shape.items())]
    assert fleet.ids(canaries[1]) == spared != [one.id for one in sent]
    assert fleet.ids(canaries[2]) == [one.id for one in sent]
    assert all(receipt.intact for receipt in fleet.heard[canaries[2].name])


async def test_a_node_may_lose_deliveries_to_old_websockets_only(
    driver, network, fleet, canaries, nursery, autojump_clock
):
    network.nodes["us-east-2"].build = Build("old", deaf_after_s=60.0)
    await fleet.send(canaries[0], 1)
    await trio.sleep(60)
    await fleet.send(canaries[0], 1)
    assert fleet.ids(canaries[1]) == fleet.sent[:1]
    await nursery.start(fleet.listen, canaries[1])
    await fleet.send(canaries[0], 1)
    assert fleet.ids(canaries[1]) == [fleet.sent[0], fleet.sent[2]]


async def test_a_leaking_node_delivers_to_clients_outside_the_channel(
    driver, network, fleet, canaries, nursery, autojump_clock
):
    outsiders = [
        structs.replace(canary, name=f"outside-{number}", sends=False, member=False)
        for number, canary in enumerate(canaries)
    ]
    await driver.prepare([*canaries, *outsiders])
    for outsider in outsiders:
        fleet.heard[outsider.name] = []
        await nursery.start(fleet.listen, outsider)
    await fleet.send(canaries[0], 5)
    assert network.leaked == []
    network.nodes["us-east-2"].build = Build("leaky", leaks=True)
    await fleet.send(canaries[0], 5)
    assert [fleet.ids(outsider) for outsider in outsiders] == [[], fleet.sent[5:], []]
    assert [(one.message, one.user) for one in network.leaked] == [
        (name, "outside-1") for name in fleet.sent[5:]
    ]
    assert all(fleet.ids(canary) == fleet.sent for canary in canaries)
    assert {one.user for one in network.deliveries} == {canary.name for canary in canaries}


async def test_an_address_for_another_region_adds_delay_in_both_directions(
    driver, canaries, beat, autojump_clock
):
    near, far = canaries[0], structs.replace(canaries[0], name="sg-us-east-1", url="http://127.1.2.1:8800")
    await driver.prepare([near, far])
    took = []
    for canary in (near, far):
        heartbeat = beat(canary)
        accepted = await driver.send(canary, heartbeat)
        assert accepted.node == "us-east-1"
        took.append(accepted.at - heartbeat.due_at)
    assert took[0] < 0.01 < 0.17 < took[1] < 0.2


async def test_entries_with_one_address_are_one_node(shard, nursery, autojump_clock):
    door = tuple(Entry(f"door-{n}", "http://127.1.0.9:8800", {}) for n in (1, 2, 3))
    assert list(MemoryNetwork([dataclasses.replace(shard, entries=door)], 1, nursery).nodes) == ["door-1"]


async def test_the_wall_clock_moves_with_virtual_time(network, autojump_clock):
    assert network.wall() == pytest.approx(BORN_WALL, abs=0.001)
    await trio.sleep(3600)
    assert network.wall() == pytest.approx(BORN_WALL + 3600, abs=0.001)


async def story(shard, canaries, beat, seed):
    """Return everything that a small fleet saw of a shard with several faults and a restart, with times."""
    trace = []

    async def listen(driver, network, canary):
        while True:
            async with driver.attach(canary) as session:
                trace.append((trio.current_time(), canary.name, session.connection))
                try:
                    async for receipt in session.receipts():
                        trace.append((receipt.at, canary.name, receipt.heartbeat, receipt.intact))
                except SessionEnded as error:
                    trace.append((trio.current_time(), canary.name, str(error)))
            await trio.sleep(3)

    async def send(driver, network, canary):
        for seq in range(12):
            await trio.sleep_until(2 + seq)
            accepted = await driver.send(canary, beat(canary, seq, network.wall()))
            trace.append((accepted.at, canary.name, seq))

    async with trio.open_nursery() as nursery:
        network = MemoryNetwork([shard], seed, nursery)
        network.nodes["us-east-2"].build = Build("poor", dropped=0.2, duplicated=0.2, delay_s=(0.0, 2.0))
        async with open_driver(shard, "drill", 1.0, network) as driver:
            await driver.prepare(canaries)
            for canary in canaries:
                nursery.start_soon(listen, driver, network, canary)
            nursery.start_soon(send, driver, network, canaries[0])
            nursery.start_soon(send, driver, network, canaries[1])
            await trio.sleep_until(7.5)
            await network.restart("us-east-3", 2.0)
            await trio.sleep_until(17)
            nursery.cancel_scope.cancel()
    return sorted(trace, key=repr)


def test_equal_seeds_give_equal_runs_in_any_order_of_tasks(shard, canaries, beat):
    """trio runs the tasks of a batch in a random order each time, so two equal runs are no accident."""

    def play(seed):
        return trio.run(story, shard, canaries, beat, seed, clock=MockClock(autojump_threshold=0))

    first = play(1)
    assert len(first) > 60
    assert play(1) == first
    assert play(2) != first


async def test_a_shard_without_a_secret_accepts_the_tokens_of_a_program(
    shard, canaries, beat, nursery, tmp_path
):
    for canary in canaries:
        (tmp_path / canary.name).write_text(
            jwt.encode({"user_id": canary.name}, jwt.Key.from_secret("k" * 32))
        )
    command = ("cat", f"{tmp_path}/{{user}}")
    issued = dataclasses.replace(shard, secret=Secret(""), token_command=command)
    network = MemoryNetwork([issued], seed=1, nursery=nursery)
    async with open_driver(issued, "drill", 1.0, network) as driver:
        await driver.prepare(canaries)
        async with driver.attach(canaries[1]) as session:
            await driver.send(canaries[0], heartbeat := beat(canaries[0]))
            assert (await anext(session.receipts())).heartbeat == heartbeat.id
