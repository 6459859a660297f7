"""A failure ends only when tests show its repair, whatever becomes of the sessions on which it has shown."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import cycle

import pytest
import trio

from canary.testing.memory import GOOD, Build
from tests.simulation.chat import Node
from tests.simulation.disruptions import GOING_AWAY
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.disruptions import close_sessions
from tests.simulation.whole.operations import cut_off
from tests.simulation.whole.play import Options, Run, simulated
from tests.simulation.whole.scheduled import on_schedule, pager_of, run_once
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow

CUT_OFF = replace(GOOD, local_fanout=True, deaf=1.0)


def long(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.long)


def behind_one_address(has_names: bool, *functions: str, agents: int = 1, nodes: int = 10) -> Options:
    chat = ChatShape("balancer", policy="random", names_nodes=has_names, has_history=False, keys=())
    return options(set(functions), agents=agents, nodes=nodes, period_s=2.0, chat=chat)


def node_of_a_sender(run: Run) -> Node:
    nodes = run.site.stage.world.in_service("s0")
    return next(node for node in nodes if any(one.canary.sends for one in node.sessions))


def messages(run: Run) -> list[Alert]:
    return [alert for alert in run.site.internet.alerts if alert.incident]


def assert_one_page_and_a_true_end(run: Run, within_s: float = 300.0) -> None:
    *_, end = told = messages(run)
    assert len(pager_of(run).opened) == 1
    assert [one.text for one in told if one.at < run.healed_at and not one.incident.is_failing] == []
    assert (end.closes, end.incident.unobserved) == (True, None)
    assert end.at < run.healed_at + within_s


async def nothing(run: Run, node: Node) -> None:
    pass


async def server_closes(run: Run, node: Node) -> None:
    close_sessions(run.site, node)


async def agents_reload(run: Run, node: Node) -> None:
    for host in run.hosts:
        host.reload()


async def agent_is_killed(run: Run, node: Node) -> None:
    run.hosts[0].kill()
    await run.hosts[0].wait_ended()
    run.site.nursery.start_soon(run.hosts[0].run)


Mishap = Callable[[Run, Node], Awaitable[None]]


@pytest.mark.parametrize("agents", [1, long(2)])
@pytest.mark.parametrize("has_names", [long(True), False])
@pytest.mark.parametrize("mishap", [long(nothing), server_closes, long(agents_reload), agent_is_killed])
def test_a_node_that_is_cut_off_pages_once_and_ends_with_its_repair(mishap: Mishap, has_names, agents):
    async def script(run: Run) -> None:
        node = node_of_a_sender(run)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cut_off, run, node.name, 300.0)
            await trio.sleep(70.0)
            await mishap(run, node)

    with simulated(behind_one_address(has_names, agents=agents), script) as run:
        assert_one_page_and_a_true_end(run)


@pytest.mark.parametrize("has_names", [long(True), False])
@pytest.mark.parametrize("mishap", [long(nothing), server_closes, long(agent_is_killed)])
def test_a_function_that_fails_on_one_node_ends_with_its_repair(mishap: Mishap, has_names):
    async def script(run: Run) -> None:
        world, (group,) = run.site.stage.world, run.hosts[0].lives[0].plan.probes
        node = world.node_of(next(one for one in group.canaries if one.name == group.routes[0].receiver))
        node.broken_functions = {"edit"}
        await trio.sleep(150.0)
        await mishap(run, node)
        await trio.sleep(350.0)
        node.broken_functions = set()

    # Without names, a search misses the node in one of a hundred plays (`LUCK`), as it does with seed 1.
    with simulated(replace(behind_one_address(has_names, "edit"), period_s=5.0, seed=2), script) as run:
        assert_one_page_and_a_true_end(run, within_s=900.0)


@pytest.mark.parametrize("has_names", [True, long(False)])
def test_new_sessions_show_the_end_after_the_faulty_node_was_removed(has_names):
    async def script(run: Run) -> None:
        node = node_of_a_sender(run)
        node.build = CUT_OFF
        await trio.sleep(30.0)
        del run.site.deployment.shards["s0"].nodes[node.name]
        close_sessions(run.site, node)
        removed.append(node.name)

    removed = []
    with simulated(behind_one_address(has_names, nodes=4), script) as run:
        assert_one_page_and_a_true_end(run)
        assert list(messages(run)[-1].incident.unreached_nodes) == (removed if has_names else [])


@pytest.mark.parametrize("is_repaired", [False, long(True)])
def test_a_scheduled_run_that_no_longer_reaches_the_faulty_node_says_so(is_repaired):
    async def script(run: Run) -> None:
        node = run.site.stage.world.nodes["s0-2"]
        node.build = CUT_OFF
        await run_once(run, for_s=40.0)
        if is_repaired:
            node.build = GOOD
        else:
            del run.site.deployment.shards["s0"].nodes[node.name]
        for _ in range(2):
            await run_once(run)

    chat = ChatShape("balancer", policy="round robin", has_history=False, keys=("min_nodes = 2",))
    with on_schedule(options(agents=1, nodes=3, period_s=2.0, renew_s=180.0, chat=chat), script) as run:
        end = messages(run)[-1]
        assert (end.closes, end.incident.unreached_nodes) == (True, () if is_repaired else ("s0-2",))


@pytest.mark.parametrize("nodes", [3, long(10)])
def test_a_named_node_that_drops_its_sessions_at_the_onset_and_the_repair_leaves_no_doubt(nodes):
    async def script(run: Run) -> None:
        node = node_of_a_sender(run)
        await trio.sleep(15.0)
        close_sessions(run.site, node)
        await cut_off(run, node.name, 40.0)
        close_sessions(run.site, node)

    chat = ChatShape("balancer", policy="round robin", others=20, keys=("min_nodes = 3",))
    with simulated(options(agents=1, nodes=nodes, period_s=1.0, chat=chat), script) as run:
        assert_one_page_and_a_true_end(run, within_s=60.0)
        for one in messages(run):
            assert (one.incident.unobserved, one.incident.unreached_nodes) == (None, ()), one.text
            assert not one.incident.may_be_older, one.text


def test_an_outsider_that_is_left_on_a_drained_node_is_no_test_of_it():
    async def script(run: Run) -> None:
        world = run.site.stage.world
        node = next(one for one in world.in_service("s0") if not all(s.canary.member for s in one.sessions))
        node.build = CUT_OFF
        await trio.sleep(20.0)
        del run.site.deployment.shards["s0"].nodes[node.name]
        for session in [one for one in node.sessions if one.canary.member]:
            session.end(GOING_AWAY)
        drained.append(node.name)

    drained = []
    chat = ChatShape("balancer", policy="round robin", has_history=False, keys=("min_nodes = 2",))
    with simulated(options(agents=1, nodes=3, period_s=2.0, renew_s=3600.0, chat=chat), script) as run:
        assert list(messages(run)[-1].incident.unreached_nodes) == drained


def test_new_sessions_prove_nothing_if_the_balancer_gives_all_the_same_node():
    async def script(run: Run) -> None:
        world, node = run.site.stage.world, node_of_a_sender(run)
        node.build = CUT_OFF
        await trio.sleep(30.0)
        nodes = world.in_service("s0")
        world.node_of = lambda canary: next(one for one in nodes if one is not node)
        for one in nodes:
            close_sessions(run.site, one)

    with simulated(replace(behind_one_address(True), period_s=5.0), script) as run:
        *_, end = told = messages(run)
        assert not any(one.incident.recovering for one in told)
        assert (end.closes, end.data["unobserved"]) == (True, "moved")
        assert 600 < end.at - run.healed_at < 750
        assert f"no longer reach {end.incident.unreached_nodes[0]}" in end.data["summary"]
        assert [one.text for one in told if not one.closes and "may still go on" in one.text] == []


def deploy(run: Run, build: Build) -> None:
    for node in run.site.stage.world.nodes_of("s0"):
        node.build = build


def test_a_long_session_shows_what_renewed_ones_cannot_and_is_kept_until_it_works():
    async def script(run: Run) -> None:
        deploy(run, replace(GOOD, deaf_after_s=200.0))
        await trio.sleep(400.0)
        deploy(run, GOOD)

    with simulated(options(agents=1), script) as run:
        assert_one_page_and_a_true_end(run)


def test_a_restart_of_the_agent_is_no_repair_of_old_connections():
    async def script(run: Run) -> None:
        deploy(run, replace(GOOD, deaf_after_s=400.0))
        await trio.sleep(450.0)
        run.hosts[0].reload()

    with simulated(options(agents=1), script) as run:
        *_, end = told = messages(run)
        assert not any(one.incident.recovering for one in told)
        assert (end.closes, end.data["unobserved"]) == (True, "restarted")
        assert len(pager_of(run).open_keys) == 1


@pytest.mark.parametrize("has_names", [long(True), long(False)])
def test_scheduled_runs_search_for_the_node_that_has_failed(has_names):
    async def script(run: Run) -> None:
        run.site.nursery.start_soon(run_once, run)
        await trio.sleep(20.0)
        node = node_of_a_sender(run)
        node.build = CUT_OFF
        await trio.sleep(880.0)
        for _ in range(4):
            await run_once(run)
        assert all(one.incident.is_failing for one in messages(run))
        node.build = GOOD
        for _ in range(4):
            await run_once(run)

    # A search misses the node once in a hundred times, and does so with seed 1.
    with on_schedule(replace(behind_one_address(has_names), renew_s=180.0, seed=2), script) as run:
        end = messages(run)[-1]
        assert (len(pager_of(run).opened), end.closes, end.incident.unobserved) == (1, True, None)


def test_new_sessions_that_meet_other_nodes_are_no_recovery():
    chat = ChatShape("balancer", policy="round robin", others=200, has_history=False, states_min_nodes=True)
    chosen = options(agents=1, nodes=3, period_s=2.0, resolve_hold_s=60.0, chat=chat)
    with simulated(chosen, lambda run: run.source.play_kind("no hello", 300.0)) as run:
        early = [one for one in messages(run) if one.is_of_failure and one.at < run.healed_at]
        assert {one.incident.is_failing for one in early} == {True}


def test_attempts_that_hang_on_another_node_do_not_end_with_successes_on_the_last_one():
    async def script(run: Run) -> None:
        world, healthy = run.site.stage.world, node_of_a_sender(run)
        frozen = next(node for node in world.in_service("s0") if node is not healthy)
        unlucky = {next(one.canary.name for one in healthy.sessions if one.canary.sends)}
        world.node_of = lambda canary: healthy
        close_sessions(run.site, frozen)
        await trio.sleep(70.0)
        world.node_of = lambda canary: frozen if canary.name in unlucky else healthy
        close_sessions(run.site, healthy)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.hold, [frozen.mouth, frozen.hands], 70.0)
            await trio.sleep(25.0)
            unlucky.clear()
        del world.node_of

    with simulated(behind_one_address(True, nodes=2), script) as run:
        assert_one_page_and_a_true_end(run, within_s=600.0)


def test_new_sessions_are_no_recovery_while_other_attempts_hang_on_the_faulty_node():
    async def script(run: Run) -> None:
        world, faulty = run.site.stage.world, node_of_a_sender(run)
        faulty.build = CUT_OFF
        await trio.sleep(30.0)
        healthy = [node for node in world.in_service("s0") if node is not faulty]
        turns = cycle([*healthy * 7, faulty])
        world.balancers["s0"].choose = lambda *_: next(turns)
        close_sessions(run.site, faulty)
        await world.hold([faulty.mouth], 200.0)
        faulty.build = GOOD

    with simulated(behind_one_address(True, nodes=3), script) as run:
        assert_one_page_and_a_true_end(run)


def test_a_failure_is_observed_while_new_sessions_fail_although_all_heartbeats_arrive():
    async def script(run: Run) -> None:
        world, faulty = run.site.stage.world, node_of_a_sender(run)
        faulty.build = CUT_OFF
        await trio.sleep(30.0)
        turns = cycle(world.in_service("s0"))
        world.balancers["s0"].choose = lambda *_: next(turns)
        faulty.refused_calls.add("attach")
        close_sessions(run.site, faulty)
        await trio.sleep(400.0)
        faulty.refused_calls.clear()
        faulty.build = GOOD

    with simulated(behind_one_address(True, nodes=2), script) as run:
        assert {one.incident.unobserved for one in messages(run)} == {None}
        assert_one_page_and_a_true_end(run)


def test_successes_between_the_stalls_of_an_agent_show_no_pause_of_a_failure():
    async def script(run: Run) -> None:
        world, faulty = run.site.stage.world, node_of_a_sender(run)
        faulty.build = CUT_OFF
        await trio.sleep(30.0)
        close_sessions(run.site, faulty)
        for _ in range(15):
            world.clock.jump(1.5)
            await trio.sleep(3.0)
        await trio.sleep(60.0)
        faulty.build = GOOD

    with simulated(behind_one_address(True, nodes=3), script) as run:
        [life] = run.hosts[0].lives
        assert {event.incident.unobserved for at, event in life.changes if at < run.healed_at} == {None}
