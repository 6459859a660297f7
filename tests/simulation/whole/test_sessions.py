"""Whole agents keep a failing session, give back a healthy one, and never cause what they report."""

from dataclasses import replace
from itertools import product
from math import inf

import pytest
import trio

from tests.simulation.tolerances import LEAVE_S
from tests.simulation.whole import promises
from tests.simulation.whole.connection_limits import Limited, draw_limited, limited_failures
from tests.simulation.whole.deployment import ChatShape, Sending
from tests.simulation.whole.deploys import draw_deploy
from tests.simulation.whole.one_address import limit_lines
from tests.simulation.whole.operations import add_node, cut_off, drain, replace_node, restart_in_turn
from tests.simulation.whole.play import Options, Run, simulated
from tests.simulation.whole.scheduled import pages_of
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow


def balanced(policy: str = "round robin", **changes: object) -> Options:
    chat = ChatShape("balancer", policy=policy, others=20, keys=("min_nodes = 3",))
    return replace(options(agents=1, nodes=3, renew_s=180.0, poll_s=8.0, speedup=1, chat=chat), **changes)


def covered(run: Run) -> int:
    nodes = run.site.stage.world.in_service("s0")
    return sum(any(one.canary.member for one in node.sessions) for node in nodes)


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


@pytest.mark.parametrize("others", [0, 20])
@pytest.mark.parametrize("seeds", [range(1), pytest.param(range(1, 20), marks=pytest.mark.long)], ids=str)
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


@pytest.mark.parametrize("limit", ["address_max", "account_max"])
def test_a_connection_limit_is_reported_once_and_kept_through_a_reload(limit):
    async def script(run: Run) -> None:
        limiter = run.site.stage.world.limiters["s0"]
        reach_limit(run, limit, 10)
        await trio.sleep(180)
        run.hosts[0].reload()
        for _ in range(60):
            await trio.sleep(1)
            assert len(limiter.sessions) < 10

    with simulated(balanced(period_s=2.0), script) as run:
        assert run.site.internet.alerts == []
        assert len(limit_lines(run)) == 1


def reach_limit(run: Run, limit: str, connections: int) -> None:
    setattr(run.site.stage.world.limiters["s0"], limit, connections)
    for _ in range(7):
        add_node(run)


@pytest.mark.long
@pytest.mark.parametrize("limit", ["address_max", "account_max"])
def test_two_agents_that_reach_a_limit_together_page_not(limit):
    async def script(run: Run) -> None:
        reach_limit(run, limit, 16)
        await trio.sleep(240)

    with simulated(balanced(agents=2, period_s=2.0), script) as run:
        assert run.site.internet.alerts == []
        assert 1 <= len(limit_lines(run)) <= 2


@pytest.mark.parametrize("limit", ["address_max", pytest.param("account_max", marks=pytest.mark.long)])
def test_a_limit_that_is_reached_during_an_incident_costs_no_witness_and_ends_with_it(limit):
    async def script(run: Run) -> None:
        nodes = run.site.stage.world.in_service("s0")
        (node,) = (node for node in nodes if any(one.canary.is_reserve for one in node.sessions))
        async with trio.open_nursery() as together:
            together.start_soon(cut_off, run, node.name, 150)
            await trio.sleep(30)
            reach_limit(run, limit, 11)

    with simulated(balanced(nodes=4, period_s=2.0, evaluate_s=4.0), script) as run:
        messages = [one for one in run.site.internet.alerts if one.incident]
        assert len(pages_of(run)) == len(limit_lines(run)) == 1
        assert all(one.incident.is_failing for one in messages if one.at < run.healed_at)
        assert messages[-1].closes
        assert messages[-1].at < run.healed_at + 180


@pytest.mark.long
@pytest.mark.parametrize(
    "limits",
    [
        pytest.param({"address_max": 13}, id="all calls"),
        pytest.param({"address_max": 13, "calls_need_connection": False}, id="only sessions"),
        pytest.param({"address_max": 15}, id="one is left"),
        pytest.param({"account_max": 13}, id="account"),
        pytest.param({"address_max": 13, "answers_429": True}, id="429"),
        pytest.param({"address_max": 13, "answers_429": True, "calls_need_connection": False}, id="429 only"),
    ],
)
def test_a_later_agent_that_fills_the_limit_causes_no_page(limits):
    async def script(run: Run) -> None:
        vars(run.site.stage.world.limiters["s0"]).update(limits)
        for host in run.hosts:
            run.site.nursery.start_soon(host.run)
            await trio.sleep(100)
        await trio.sleep(240)

    with simulated(balanced(agents=2, nodes=8, period_s=2.0, is_scheduled=True), script) as run:
        assert not pages_of(run)
        assert limit_lines(run)


@pytest.mark.parametrize(
    ("seed", "limits", "second_at"),
    [
        pytest.param(3, {"address_max": 15, "calls_need_connection": False}, 79, id="one for sessions"),
        pytest.param(
            6, {"address_max": 16, "calls_need_connection": False}, 90, id="two", marks=pytest.mark.long
        ),
        pytest.param(9, {"address_max": 15}, 68, id="one for all calls", marks=pytest.mark.long),
        pytest.param(306, {"address_max": 15, "answers_429": True}, 80, id="one, 429"),
        pytest.param(
            320, {"address_max": 15, "answers_429": True}, 30, id="one, 429, early", marks=pytest.mark.long
        ),
        pytest.param(
            304, {"address_max": 14, "answers_429": True}, 30, id="none, 429", marks=pytest.mark.long
        ),
        pytest.param(
            469, {"address_max": 15, "answers_429": True}, 100, id="disturbed counts", marks=pytest.mark.long
        ),
        pytest.param(11, {"account_max": 15}, 73, id="one for an account"),
        pytest.param(2603, {"account_max": 15}, 100, id="single evictions", marks=pytest.mark.long),
        pytest.param(3, {"account_max": 14}, 100, id="none for an account", marks=pytest.mark.long),
        pytest.param(220, {"account_max": 14}, 100, id="none, and the tests overlap", marks=pytest.mark.long),
    ],
)
def test_two_agents_that_leave_few_connections_free_make_room(seed, limits, second_at):
    async def script(run: Run) -> None:
        limiter = run.site.stage.world.limiters["s0"]
        vars(limiter).update(limits)
        for host in run.hosts:
            run.site.nursery.start_soon(host.run)
            await trio.sleep(second_at)
        await trio.sleep(270)
        for _ in range(30):
            await trio.sleep(1)
            # The room is for the calls, and for the second sessions of these clients.
            clients = {one.canary.name for one in limiter.sessions}
            assert len(clients) <= min(limiter.address_max, limiter.account_max) - 3

    chosen = balanced(seed=seed, agents=2, nodes=8, period_s=2.0, poll_s=2.0, is_scheduled=True)
    with simulated(chosen, script) as run:
        assert run.site.internet.alerts == []
        assert len(limit_lines(run)) == 2


@pytest.mark.parametrize(
    ("seed", "policy", "nodes", "second_at"),
    [
        pytest.param(34, "least connections", 3, 30),
        pytest.param(1102, "least connections", 3, 30, marks=pytest.mark.long),
        pytest.param(101, "round robin", 5, 100, marks=pytest.mark.long),
        pytest.param(135, "least connections", 5, 80, marks=pytest.mark.long),
    ],
)
def test_two_agents_whose_planned_clients_leave_two_connections_page_only_for_a_fault(
    seed, policy, nodes, second_at
):
    async def script(run: Run) -> None:
        run.site.stage.world.limiters["s0"].address_max = 9 + 2
        for host in run.hosts:
            run.site.nursery.start_soon(host.run)
            await trio.sleep(second_at)
        await trio.sleep(300)
        assert run.site.internet.alerts == []
        await cut_off(run, "s0-2", 90)

    chosen = balanced(policy, seed=seed, agents=2, nodes=nodes, period_s=2.0, poll_s=2.0, is_scheduled=True)
    with simulated(chosen, script) as run:
        assert len(pages_of(run)) == 1
        assert "s0-2" in next(one.text for one in run.site.internet.alerts if one.incident)


@pytest.mark.long
@pytest.mark.parametrize(
    ("seed", "nodes", "connections"),
    [
        pytest.param(500, 8, 18, id="renewals after a refusal"),
        pytest.param(3045, 5, 12, id="test of a limit"),
    ],
)
def test_the_connections_that_an_agent_tries_leave_room_for_the_sends_of_another(seed, nodes, connections):
    async def script(run: Run) -> None:
        run.site.stage.world.limiters["s0"].address_max = connections
        for host in run.hosts:
            run.site.nursery.start_soon(host.run)
            await trio.sleep(80)
        await trio.sleep(120)

    chosen = balanced(seed=seed, agents=2, nodes=nodes, period_s=2.0, poll_s=2.0, is_scheduled=True)
    with simulated(chosen, script) as run:
        assert run.site.internet.alerts == []


def crowded(agents: int, connections: int, starts_apart_s: float, seed=2, policy="round robin") -> Limited:
    chosen = balanced(policy, seed=seed, agents=agents, nodes=8, period_s=2.0, poll_s=2.0, is_scheduled=True)
    return Limited(chosen, "503 to all calls", connections, starts_apart_s, work="none", watched_s=10.0)


def test_an_agent_that_has_taken_what_the_sender_gave_back_makes_room_for_a_third():
    limited = crowded(agents=3, connections=18, starts_apart_s=19.2)
    with simulated(limited.options, limited.play) as run:
        assert limited_failures(run) == []


@pytest.mark.parametrize("connections", [14, pytest.param(13, marks=pytest.mark.long)])
def test_an_agent_that_only_receives_makes_room_for_a_sender_that_starts_later(connections):
    limited = replace(crowded(2, connections, starts_apart_s=32.0), sender_starts_last=True)
    with simulated(limited.options, limited.play) as run:
        assert limited_failures(run) == []


@pytest.mark.parametrize(
    "limited",
    [
        pytest.param(crowded(2, 12, 6.0, 6000072, "random"), id="the sender starts at a full limit"),
        pytest.param(crowded(3, 16, 10.7, 6000434, "random"), id="a returning canary fills it"),
    ],
)
def test_sends_that_get_429_until_another_agent_has_made_room_cause_no_page(limited):
    limited = replace(limited, answer="429 to all calls", sender_starts_last=True, watched_s=40.0)
    with simulated(limited.options, limited.play) as run:
        assert limited_failures(run) == []


@pytest.mark.parametrize(
    ("agents", "limit", "within_s"),
    [
        pytest.param(2, 14, 18.0, id="shared limit"),
        pytest.param(2, inf, 12.0, id="no limit", marks=pytest.mark.long),
        pytest.param(1, 10, 8.0, id="one agent", marks=pytest.mark.long),
    ],
)
def test_failed_sends_page_later_only_at_a_limit_that_agents_share(agents, limit, within_s):
    async def script(run: Run) -> None:
        world = run.site.stage.world
        world.limiters["s0"].address_max = limit
        for host in run.hosts:
            run.site.nursery.start_soon(host.run)
            await trio.sleep(20)
        await trio.sleep(90)
        assert run.site.internet.alerts == []
        for node in world.in_service("s0"):
            node.refused_calls.add("send")
        await trio.sleep(within_s)
        assert len(pages_of(run)) == 1
        for node in world.in_service("s0"):
            node.refused_calls.clear()

    chosen = balanced(agents=agents, nodes=8, period_s=2.0, poll_s=2.0, is_scheduled=True)
    with simulated(chosen, script) as run:
        assert "100% of sends fail" in next(one.text for one in run.site.internet.alerts if one.incident)


@pytest.mark.long
@pytest.mark.parametrize("seed", [428, 650, 691])
def test_a_rolling_restart_at_a_shared_limit_causes_no_alert(seed):
    limited = draw_limited(seed)
    assert limited.work == "rolling restart"
    with simulated(limited.options, limited.play) as run:
        assert limited_failures(run) == []


@pytest.mark.long
@pytest.mark.parametrize("policy", ["round robin", "least connections"])
def test_rolling_restarts_are_not_taken_for_a_limit(policy):
    async def script(run: Run) -> None:
        for down_s, pause_s in product([1.0, 20.0], [1.0, 10.0, 40.0]):
            await trio.sleep(200)
            assert covered(run) == 8
            await restart_in_turn(run, down_s, pause_s)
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


def test_a_client_whose_sends_fail_stays_while_the_others_make_room():
    async def script(run: Run) -> None:
        await trio.sleep(90)
        nodes = run.site.stage.world.in_service("s0")
        faulty = next(node for node in nodes if any(one.canary.is_reserve for one in node.sessions))
        faulty.refused_calls.add("send")
        await trio.sleep(6)
        for node in nodes:
            node.refused_calls.add("attach")
        await trio.sleep(15)
        assert covered(run) == 4
        assert any(one.canary.member for one in faulty.sessions)
        for node in nodes:
            node.refused_calls.clear()

    with simulated(balanced(nodes=8, period_s=2.0), script) as run:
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


def test_a_short_outage_is_not_taken_for_a_limit():
    async def script(run: Run) -> None:
        await trio.sleep(60)
        limiter = run.site.stage.world.limiters["s0"]
        limiter.address_max = 0
        await trio.sleep(3)
        assert covered(run) == 3
        limiter.address_max = inf
        await trio.sleep(120)
        assert covered(run) == 5

    with simulated(balanced(nodes=5, period_s=2.0), script) as run:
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


@pytest.mark.long
def test_a_limit_that_was_lifted_is_tried_again_only_after_an_hour():
    async def script(run: Run) -> None:
        limiter = run.site.stage.world.limiters["s0"]
        limiter.address_max = 9
        for _ in range(3):
            add_node(run)
        await trio.sleep(400)
        limiter.address_max = 100
        await trio.sleep(3000)
        assert len(limiter.sessions) < 9
        await trio.sleep(700)
        assert covered(run) == 6

    with simulated(balanced(period_s=15.0), script) as run:
        assert run.site.internet.alerts == []
        assert len(limit_lines(run)) == 1


@pytest.mark.parametrize("is_everywhere", [False, True], ids=["new node", "outage"])
def test_refusals_that_begin_as_a_client_is_added_page_if_the_chat_causes_them(is_everywhere):
    async def script(run: Run) -> None:
        new = add_node(run)
        while not any(one.canary.is_reserve for one in new.sessions):  # noqa: ASYNC110 - the node has no event
            await trio.sleep(1)
        failing = run.site.stage.world.in_service("s0") if is_everywhere else [new]
        for node in failing:
            node.refused_calls.add("send")
        await trio.sleep(20)
        assert len(pages_of(run)) == 1
        for node in failing:
            node.refused_calls.clear()
        await trio.sleep(45)
        assert covered(run) == 4

    with simulated(balanced(period_s=1.0, poll_s=2.0), script) as run:
        assert limit_lines(run) == []
        assert run.site.internet.alerts[-1].closes
        assert run.site.internet.alerts[-1].at < run.healed_at + 60
