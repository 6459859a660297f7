"""Whole agents behind a load balancer report whether they reach `min_nodes`."""

from dataclasses import replace

import pytest
import trio

from canary.events import Occasion
from tests.simulation.disruptions import BROKEN, GOING_AWAY
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.operations import cut_off, restart_in_turn, scale
from tests.simulation.whole.play import Options, Run, simulated
from tests.simulation.whole.scheduled import on_schedule, run_once
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow


def three_nodes(policy: str = "round robin", agents: int = 1) -> Options:
    chat = ChatShape("balancer", policy=policy, others=20, keys=("min_nodes = 3",))
    return options(agents=agents, nodes=3, renew_s=180.0, poll_s=8.0, chat=chat)


def paged(run: Run) -> list[str]:
    """Return the severity of each alert that the pager has got, and `resolve` for each end."""
    bodies = (one.body for one in run.site.internet.alerts if one.destination == "pager")
    events = {(one["dedup_key"], one["event_action"]): one for one in bodies}
    return [
        action if action == "resolve" else one["payload"]["severity"] for (_, action), one in events.items()
    ]


@pytest.mark.long
def test_a_missing_node_is_one_ticket_which_hides_no_page_outlasts_a_reload_and_ends():
    async def script(run: Run) -> None:
        scale(run, 2)
        await trio.sleep(480)
        run.hosts[0].reload()
        await trio.sleep(30)
        await cut_off(run, "s0-1", 60)
        await trio.sleep(200)
        scale(run, 3)

    # With seed 1, chance sends 13 sessions in a row past the third node.
    with simulated(replace(three_nodes(agents=2), seed=2), script) as run:
        assert paged(run) == ["warning", "critical", "resolve", "resolve"]
        assert 0 < run.site.internet.alerts[-1].at - run.healed_at < 120


@pytest.mark.parametrize("down_s", [1.3, 30.0])
def test_a_node_that_restarts_with_a_faulty_build_is_named_within_ten_seconds(down_s):
    async def script(run: Run) -> None:
        node = run.site.stage.world.nodes["s0-2"]
        await run.site.stage.world.restart(node, down_s, node.build, BROKEN)
        await cut_off(run, node.name, 20)

    with simulated(replace(three_nodes(), period_s=1.0, poll_s=0.5), script) as run:
        page = next(one for one in run.site.internet.alerts if one.incident)
        assert page.at < run.disruptions[-1].from_at + 10
        assert "take s0-2 out" in page.text


def test_a_slow_rolling_restart_is_no_ticket():
    with simulated(three_nodes(), lambda run: restart_in_turn(run, 240, 20)) as run:
        assert run.site.internet.alerts == []


def test_the_ticket_for_a_sticky_balancer_ends_when_the_key_is_removed():
    async def script(run: Run) -> None:
        await trio.sleep(130)
        assert paged(run) == ["warning"]
        run.site.deployment.chat = replace(run.site.deployment.chat, keys=())
        run.hosts[0].reload()

    with simulated(three_nodes("by source"), script) as run:
        assert paged(run) == ["warning", "resolve"]
        assert Occasion.UNPLANNED in {one.occasion for one in run.site.internet.alerts}


@pytest.mark.parametrize(("keeps_journal", "for_s"), [(True, 60), (False, 150)])
def test_scheduled_runs_share_one_ticket(keeps_journal, for_s):
    async def script(run: Run) -> None:
        for nodes in (2, 2, 2, 3):
            scale(run, nodes)
            await run_once(run, keeps_journal, for_s)
            opened.append(sum(one.destination == "pager" for one in run.site.internet.open_alerts()))

    opened = []
    with on_schedule(three_nodes(), script):
        assert opened[1:] == [1, 1, 0]


@pytest.mark.parametrize("names_nodes", [True, False])
def test_a_rolling_restart_that_chases_a_canary_does_not_page(names_nodes):
    async def script(run: Run) -> None:
        world = run.site.stage.world
        # Six nodes stop in turn, each time the one to which the balancer has sent the canaries.
        async with trio.open_nursery() as restarts:
            for _ in range(6):
                node = max(world.in_service("s0"), key=lambda one: len(one.sessions))
                restarts.start_soon(world.restart, node, 50, node.build, GOING_AWAY)
                await trio.sleep(8)

    chat = ChatShape("balancer", names_nodes, policy="by source", keys=("min_nodes = 10",))
    with simulated(replace(three_nodes(), nodes=10, chat=chat), script) as run:
        assert paged(run) == []
