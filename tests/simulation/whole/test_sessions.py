"""Whole agents keep a failing session, and give back a healthy one."""

from dataclasses import replace
from itertools import product

import pytest
import trio

from canary.judge.turns import MOVE_S, shut_out_s
from canary.testing.memory import GOOD
from tests.simulation.chat import Node
from tests.simulation.disruptions import GOING_AWAY
from tests.simulation.tolerances import LEAVE_S
from tests.simulation.whole import promises
from tests.simulation.whole.deployment import ChatShape, Sending
from tests.simulation.whole.deploys import draw_deploy
from tests.simulation.whole.one_address import limit_lines
from tests.simulation.whole.operations import add_node, cut_off, drain, replace_node, restart_in_turn
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scheduled import pages_of
from tests.simulation.whole.scripts import balanced, covered

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "chosen",
    [
        balanced(),
        pytest.param(balanced("by user"), marks=pytest.mark.long),
        pytest.param(balanced("least connections"), marks=pytest.mark.long),
        pytest.param(balanced("random", agents=2, functions=frozenset({"edit"})), marks=pytest.mark.long),
    ],
    ids=lambda chosen: chosen.chat.policy,
)
def test_a_deploy_that_waits_for_zero_connections_ends_in_the_stated_time(chosen):
    async def script(run: Run) -> None:
        for node in run.site.stage.world.in_service("s0"):
            assert await replace_node(run, node) <= LEAVE_S[4]
        await trio.sleep(60)
        assert covered(run) == 3

    with simulated(replace(chosen, period_s=10.0), script) as run:
        assert run.site.internet.alerts == promises.failures(run) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("seed", "policy"),
    [
        (3000006, "by user"),
        (3000026, "by user"),
        (3000109, "least connections"),
        (3000133, "least connections"),
        (3000193, "least connections"),
    ],
)
def test_a_drained_node_is_left_if_new_sessions_reach_few_nodes_at_a_time(seed, policy):
    deploy = draw_deploy(seed)
    assert deploy.options.chat.policy == policy
    with simulated(deploy.options, deploy.play) as run:
        assert list(deploy.failures(run)) == []


@pytest.mark.parametrize(("nodes", "at_once"), [(2, 1), (3, 2), (4, 2)])
def test_a_deploy_that_drains_half_of_the_nodes_or_more_ends(nodes, at_once):
    async def deploy(run: Run, node: Node) -> None:
        assert await drain(run, node) <= shut_out_s(run.options.renew_s, nodes) + MOVE_S
        await trio.sleep(10)
        run.site.stage.world.balancers["s0"].drained.remove(node)

    async def script(run: Run) -> None:
        await trio.sleep(30)
        waiting = run.site.stage.world.in_service("s0")
        for first in range(0, nodes, at_once):
            async with trio.open_nursery() as together:
                for node in waiting[first : first + at_once]:
                    together.start_soon(deploy, run, node)
        await trio.sleep(60)
        assert covered(run) == nodes

    chat = ChatShape("balancer", policy="round robin", others=20, keys=("min_nodes = 2",))
    with simulated(balanced(nodes=nodes, chat=chat, period_s=10.0, evaluate_s=8.0), script) as run:
        assert run.site.internet.alerts == []


def test_with_least_connections_the_full_one_of_two_nodes_keeps_a_client_after_a_restart():
    async def script(run: Run) -> None:
        world = run.site.stage.world
        await trio.sleep(30)
        await world.restart(world.nodes["s0-2"], 5.0, GOOD, GOING_AWAY, True)
        world.balancers["s0"].connections[world.nodes["s0-1"]] += 1000  # the users of the restarted node
        await trio.sleep(400)
        assert covered(run) == 2

    chat = ChatShape("balancer", policy="least connections", others=20, keys=("min_nodes = 2",))
    with simulated(balanced(nodes=2, chat=chat, period_s=10.0, evaluate_s=8.0), script) as run:
        assert run.site.internet.alerts == []


def test_a_drained_node_is_left_only_after_its_repair():
    async def script(run: Run) -> None:
        node = run.site.stage.world.nodes["s0-2"]
        async with trio.open_nursery() as together:
            together.start_soon(cut_off, run, node.name, 320)
            assert 320 < await drain(run, node) < 320 + LEAVE_S[4]

    with simulated(balanced(nodes=4, period_s=10.0, evaluate_s=8.0), script) as run:
        assert len(pages_of(run)) == 1
        last = run.site.internet.alerts[-1]
        assert last.closes
        assert last.at < run.healed_at + 120
        assert not any(one.incident.unobserved for one in run.site.internet.alerts if one.incident)


@pytest.mark.parametrize("added", [1, pytest.param(2, marks=pytest.mark.long)])
def test_with_least_connections_an_old_node_pages_after_a_scale_up(added):
    async def script(run: Run) -> None:
        world = run.site.stage.world
        world.balancers["s0"].connections.update(dict.fromkeys(world.in_service("s0"), 1000))
        for _ in range(added):
            add_node(run)
        await trio.sleep(LEAVE_S[3 + added])
        assert covered(run) == 3 + added
        await cut_off(run, "s0-2", 60)

    with simulated(balanced("least connections"), script) as run:
        (page,) = pages_of(run)
        assert page.at > run.disruptions[-1].from_at
        assert "s0-2" in next(one.text for one in run.site.internet.alerts if one.incident)


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 20), marks=pytest.mark.long)], ids=str)
def test_with_least_connections_no_renewal_leaves_an_old_node_for_an_empty_one(seeds):
    async def script(run: Run) -> None:
        world = run.site.stage.world
        await trio.sleep(run.site.stage.random.uniform(60, 400))
        world.balancers["s0"].connections.update(dict.fromkeys(world.in_service("s0"), 1000))
        add_node(run)
        await trio.sleep(LEAVE_S[4])
        assert covered(run) == 4

    chat = ChatShape("balancer", policy="least connections", others=200, keys=("min_nodes = 3",))
    for seed in seeds:
        with simulated(balanced(seed=seed, chat=chat, period_s=10.0, evaluate_s=8.0), script) as run:
            assert run.site.internet.alerts == []


@pytest.mark.parametrize(
    ("others", "seeds"),
    [(0, range(1)), (20, range(1)), pytest.param(0, range(1, 20), marks=pytest.mark.long)],
    ids=str,
)
def test_with_least_connections_no_node_of_a_quiet_chat_is_left(others, seeds):
    """If a new node joined while one has no canary, no session would reach that one again."""

    async def script(run: Run) -> None:
        for _ in range(600):
            await trio.sleep(1)
            assert covered(run) == 5

    chat = ChatShape("balancer", policy="least connections", others=others, keys=("min_nodes = 3",))
    for seed in seeds:
        chosen = balanced(seed=seed, nodes=5, chat=chat, period_s=10.0, evaluate_s=8.0)
        with simulated(chosen, script) as run:
            assert run.site.internet.alerts == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 20))
def test_with_least_connections_a_node_that_other_clients_fill_is_not_left_for_long(seed):
    """The balancer may avoid such a node for minutes. It is then found late, or looks drained."""

    async def script(run: Run) -> None:
        with trio.fail_after(120):
            while covered(run) < 5:  # noqa: ASYNC110 - the time is virtual
                await trio.sleep(1)
        vacant_s = 0
        for _ in range(600):
            await trio.sleep(1)
            vacant_s += 5 - covered(run)
        assert vacant_s <= 10

    chat = ChatShape("balancer", policy="least connections", others=20, keys=("min_nodes = 3",))
    with simulated(balanced(seed=seed, nodes=5, chat=chat, period_s=10.0, evaluate_s=8.0), script) as run:
        assert run.site.internet.alerts == []


@pytest.mark.parametrize("nodes", [4, 5, 8])
def test_with_least_connections_an_agent_alone_reaches_each_node(nodes):
    async def script(run: Run) -> None:
        assert covered(run) == nodes

    chat = ChatShape("balancer", policy="least connections", keys=(f"min_nodes = {nodes}",))
    for seed in range(3):
        with simulated(balanced(seed=seed, nodes=nodes, chat=chat), script) as run:
            assert run.site.internet.alerts == []


def test_further_accounts_cover_the_nodes_of_a_balancer_that_chooses_by_user():
    async def script(run: Run) -> None:
        assert covered(run) == 5

    with simulated(balanced("by user", nodes=5), script) as run:
        assert run.site.internet.alerts == []


@pytest.mark.long
@pytest.mark.parametrize("policy", ["round robin", "least connections"])
def test_rolling_restarts_are_not_taken_for_a_limit(policy):
    async def script(run: Run) -> None:
        for down_s, pause_s in product([1.0, 20.0], [1.0, 10.0, 40.0]):
            await trio.sleep(200)
            assert covered(run) == 8
            await restart_in_turn(run, down_s, pause_s, is_orderly=True)
        await trio.sleep(90)

    with simulated(balanced(policy, nodes=8, period_s=10.0, evaluate_s=8.0), script) as run:
        assert run.site.internet.alerts == limit_lines(run) == []


def test_a_node_that_refuses_new_connections_is_not_taken_for_a_limit():
    async def script(run: Run) -> None:
        await trio.sleep(90)
        node = run.site.stage.world.nodes["s0-2"]
        node.refused_calls.add("attach")
        for _ in range(180):
            await trio.sleep(1)
            assert covered(run) == 5
        node.refused_calls.clear()

    with simulated(balanced("random", nodes=5, period_s=2.0, evaluate_s=4.0), script) as run:
        assert limit_lines(run) == []


@pytest.mark.parametrize("call", ["send", pytest.param("attach", marks=pytest.mark.long)])
def test_a_rate_limit_for_everyone_pages_and_is_not_taken_for_a_connection_limit(call):
    async def script(run: Run) -> None:
        await trio.sleep(90)
        limiter = run.site.stage.world.limiters["s0"]
        limiter.waits_s[call] = 0.0
        await trio.sleep(180)
        limiter.waits_s.clear()
        await trio.sleep(180)
        assert covered(run) == 5

    with simulated(balanced(nodes=5, period_s=2.0, evaluate_s=4.0), script) as run:
        assert len(pages_of(run)) == 1
        assert limit_lines(run) == []


@pytest.mark.long
@pytest.mark.parametrize("outage_s", [7, pytest.param(11, marks=pytest.mark.long)])
def test_a_short_outage_that_ends_each_new_session_is_not_taken_for_a_limit(outage_s):
    async def script(run: Run) -> None:
        await trio.sleep(90)
        with trio.move_on_after(outage_s):
            while True:
                for session in run.site.stage.world.limiters["s0"].sessions:
                    session.end("the broker is gone")
                await trio.sleep(0.2)
        await trio.sleep(90)
        assert covered(run) == 8

    with simulated(balanced(nodes=8, period_s=2.0), script) as run:
        assert limit_lines(run) == []


def test_a_chat_that_refuses_all_new_connections_pages_until_its_repair():
    async def script(run: Run) -> None:
        await trio.sleep(60)
        nodes = run.site.stage.world.in_service("s0")
        for node in nodes:
            node.refused_calls.add("attach")
        await trio.sleep(240)
        assert all(one.incident.is_failing for one in run.site.internet.alerts if one.incident)
        for node in nodes:
            node.refused_calls.clear()
        await trio.sleep(90)
        assert covered(run) == 5

    with simulated(balanced(nodes=5, evaluate_s=4.0), script) as run:
        assert (len(pages_of(run)), limit_lines(run)) == (1, [])
        assert not run.site.internet.open_alerts()


@pytest.mark.long
@pytest.mark.parametrize(("all_regions", "seed"), [(False, 1), (True, 1), (True, 2)])
def test_two_agents_stay_on_a_drained_node_that_refuses_sends(all_regions, seed):
    async def script(run: Run) -> None:
        node = run.site.stage.world.nodes["s0-2"]
        node.refused_calls.add("send")
        assert await drain(run, node, 300) >= 300
        assert all(one.incident.is_failing for one in run.site.internet.alerts if one.incident)
        node.refused_calls.clear()
        assert await drain(run, node) < LEAVE_S[4]

    chosen = balanced(seed=seed, agents=2, nodes=4, evaluate_s=8.0, sending=Sending(all_regions))
    with simulated(chosen, script) as run:
        assert len(pages_of(run)) == 1
        assert not run.site.internet.open_alerts()
        assert not any(one.incident.unobserved for one in run.site.internet.alerts if one.incident)
