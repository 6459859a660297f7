"""Availability of a whole fleet on a chat in memory, counted live and again from its journal."""

from contextlib import ExitStack
from dataclasses import replace
from functools import cache
from random import Random

import pytest
import trio
from msgspec.structs import astuple
from trio.testing import MockClock

from canary.events import Availability, DeliveryGroup, Measured, Sent
from canary.journal import follow, open_journal
from canary.journal.availability import record_plan
from canary.journal.group import JournalGroup
from canary.journal.sums.reading import sums_between
from canary.judge.availability import DeliveryPlan, by_shard, counts_of_run, total
from canary.plan import make_plan
from canary.testing.memory import BORN_WALL, LOCAL_FANOUT, MemoryNetwork
from tests.support.simulated import Simulation, demo_config, fleet_on, one_shard, simulate, two_nodes

NODES = ("us-east-1", "us-east-2")
ROUTES = len(NODES) ** 2


async def restart(simulation: Simulation, nodes, down_s: float, **how) -> None:
    async with trio.open_nursery() as nursery:
        for node in nodes:
            nursery.start_soon(lambda node=node: simulation.network.restart(node, down_s, **how))


async def healthy(_: Simulation) -> None:
    await trio.sleep(4)


async def dead_shard(simulation: Simulation) -> None:
    await trio.sleep(8)
    await restart(simulation, NODES, 19, code=None)
    await trio.sleep(13)


async def dead_node(simulation: Simulation) -> None:
    await trio.sleep(5)
    await restart(simulation, NODES[:1], 19, code=None)
    await trio.sleep(1)


async def good_deploy(simulation: Simulation) -> None:
    for node in NODES:
        await trio.sleep(4)
        await restart(simulation, [node], 3)
    await trio.sleep(4)


async def crash_loop(simulation: Simulation) -> None:
    for _ in range(8):
        await trio.sleep(3)
        await restart(simulation, NODES[:1], 2)
    await trio.sleep(4)


async def local_fanout(simulation: Simulation) -> None:
    await trio.sleep(24)
    for node in simulation.network.nodes.values():
        node.build = LOCAL_FANOUT
    await trio.sleep(24)


async def stall(simulation: Simulation) -> None:
    await trio.sleep(4)
    simulation.jump(5)
    await trio.sleep(4)


@cache
def played(timeline) -> Simulation:
    config = one_shard() if timeline is dead_node else two_nodes()
    if timeline is local_fanout:  # a period that leaves room for extra heartbeats
        config = replace(config, heartbeat=replace(config.heartbeat, period_s=4.0))
    return simulate(timeline, config=config)


def measured(timeline) -> Availability:
    return total(counts_of_run(played(timeline).events))


def test_a_healthy_run_counts_each_delivery_once_with_its_labels():
    simulation = played(healthy)
    counts = counts_of_run(simulation.events)
    assert total(counts) == Availability(arrived=len(NODES) * len(simulation.of(Sent)))
    build = simulation.network.nodes[NODES[0]].build.name
    assert {one.group for one in counts} == {DeliveryGroup("us-east", "us-east", "us-east", build)}
    assert simulation.of(Measured)[-1].provisional == ()


@pytest.mark.slow
def test_a_dead_shard_fails_all_that_was_due_although_nothing_was_sent():
    found = measured(dead_shard)
    assert found.share == pytest.approx(20 / 40, abs=0.04)
    assert found.due == pytest.approx(ROUTES * 40, abs=ROUTES)


def test_a_dead_node_fails_what_it_should_have_sent_and_what_it_should_have_received():
    assert measured(dead_node).share == pytest.approx(1 - 5 / 9 * 20 / 25, abs=0.02)


def test_sessions_that_are_replaced_in_time_fail_nothing():
    found = measured(good_deploy)
    assert (found.share, found.unwatched) == (1, 0)
    assert found.replaced > len(NODES) * 3 * 2


@pytest.mark.slow
def test_sessions_that_end_again_and_again_are_no_deploy():
    assert measured(crash_loop).failed > 5 * 3 * 2


@pytest.mark.slow
def test_extra_heartbeats_do_not_make_an_outage_weigh_more():
    assert len(played(local_fanout).of(Sent)) > len(NODES) * 48 / 4
    assert measured(local_fanout).share == pytest.approx(1 - 1 / 2 / 2, abs=0.005)


def test_a_missing_delivery_shows_as_soon_as_it_is_overdue():
    events = played(local_fanout).of(Measured)
    first = next(one for one in events if total([*one.final, *one.provisional]).failed)
    assert first.at - events[0].at < 24 + first.period_s + two_nodes().heartbeat.deadline_s + 1


def test_a_stall_of_the_agent_is_left_out_as_not_watched():
    found = measured(stall)
    assert found.share == 1
    assert found.unwatched == pytest.approx(ROUTES * 5, abs=ROUTES)


@cache
def far_agent() -> Simulation:
    """Run only the agent of Singapore. Nothing is sent on us-east, whose nodes are dead after 15 s."""

    async def play() -> Simulation:
        demo = demo_config()
        config = replace(demo, shards=tuple(replace(one, entries=one.entries[:2]) for one in demo.shards))
        async with trio.open_nursery() as nursery:
            network = MemoryNetwork(config.shards, 1, nursery)
            far = Simulation(network, make_plan(config, Random(1), ("singapore",)), trio.Event(), clock.jump)

            async def kill() -> None:
                await trio.sleep(15)
                await restart(far, NODES, 20, code=None)
                far.stop.set()

            nursery.start_soon(kill)
            await fleet_on(network, config, 1, far, regions=("singapore",))
            nursery.cancel_scope.cancel()
        return far

    clock = MockClock(autojump_threshold=0)
    return trio.run(play, clock=clock)


@pytest.mark.slow
def test_a_silent_other_agent_is_not_watched_and_a_missing_session_fails_all_the_same():
    found = by_shard(counts_of_run(far_agent().events))
    assert found["singapore"].share == 1
    assert found["us-east"].arrived == 0
    assert found["us-east"].unwatched == pytest.approx(ROUTES * 15, abs=2 * ROUTES)
    assert found["us-east"].failed == pytest.approx(ROUTES * 18, abs=3 * ROUTES)


def write(path, simulation: Simulation, has_plan: bool = True):
    plan = simulation.plan
    with open_journal(path, "demo", BORN_WALL) as journal:
        if has_plan:
            record_plan(journal, DeliveryPlan.of(plan.config, plan.canaries, plan.remote_senders), BORN_WALL)
        journal.append(simulation.events)
    return path


def read(*paths) -> Availability:
    with ExitStack() as stack:
        group = JournalGroup({path: stack.enter_context(follow(path)) for path in paths})
        return sum(
            (one.deliveries for one in sums_between(group, BORN_WALL - 3600, BORN_WALL + 86400)),
            Availability(),
        )


@pytest.mark.parametrize("has_plan", [True, False], ids=["with its plan", "of an older version"])
@pytest.mark.parametrize("timeline", [dead_shard, dead_node, good_deploy, crash_loop, local_fanout, stall])
def test_the_journal_gives_the_counts_of_the_running_agent(tmp_path, timeline, has_plan):
    found = read(write(tmp_path / "canary.sqlite", played(timeline), has_plan))
    assert astuple(found) == pytest.approx(astuple(measured(timeline)), abs=len(NODES))


@pytest.mark.slow
def test_a_dead_way_in_fails_all_deliveries_live_and_in_the_journal(tmp_path):
    config = one_shard()
    (shard,) = config.shards
    with_way_in = replace(shard, way_in=shard.entries[0], entries=shard.entries[1:])
    simulation = simulate(
        dead_node,
        config=replace(config, shards=(with_way_in,)),
        network=lambda _, *arguments: MemoryNetwork(config.shards, *arguments),
    )
    live = total(counts_of_run(simulation.events))
    assert live.share == pytest.approx(5 / 25, abs=0.04)
    assert astuple(read(write(tmp_path / "canary.sqlite", simulation))) == pytest.approx(astuple(live), abs=3)


def test_the_journal_has_what_was_due_from_another_agent(tmp_path):
    found = read(write(tmp_path / "canary.sqlite", far_agent()))
    assert astuple(found) == pytest.approx(astuple(total(counts_of_run(far_agent().events))), abs=3 * ROUTES)


def test_a_journal_and_its_backup_count_once(tmp_path):
    paths = [write(tmp_path / name, played(dead_shard)) for name in ("canary.sqlite", "backup.sqlite")]
    assert read(*paths) == read(paths[0])
