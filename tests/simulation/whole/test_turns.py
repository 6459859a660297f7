"""Each message stays true while one fault turns into another."""

import pytest
import trio

from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.disruptions import BROKEN, GOING_AWAY
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import options

pytestmark = pytest.mark.slow


async def run_everywhere(run: Run, build: Build, lasting_s: float) -> None:
    for node in run.site.stage.world.nodes.values():
        node.build = build
    await trio.sleep(lasting_s)
    for node in run.site.stage.world.nodes.values():
        node.build = GOOD


async def outage_after_a_slowdown(run: Run) -> None:
    await trio.sleep(30.0)
    await run_everywhere(run, Build(delay_s=(2.0, 2.0)), 60.0)
    await run.source.play_kind("all down", 130.0)


async def split_after_a_dead_node(run: Run) -> None:
    world = run.site.stage.world
    await world.restart(world.nodes["s0-2"], 40.0, GOOD, BROKEN)
    await run_everywhere(run, Build(local_fanout=True), 170.0)


async def relapse(run: Run) -> None:
    for pause_s in (40.0, 60.0):
        await run_everywhere(run, LOCAL_FANOUT, 40.0)
        await trio.sleep(pause_s)


async def loss_in_the_replay(run: Run) -> None:
    await run_everywhere(run, Build(unreplayed=1.0), 50.0)


async def relapse_on_another_node(run: Run) -> None:
    world = run.site.stage.world
    for name in ("s0-1", "s0-2"):
        for build in (Build("twice", duplicated=1.0), GOOD):
            await world.restart(world.nodes[name], 1.0, build, GOING_AWAY)
            await trio.sleep(40.0)


@pytest.mark.parametrize(
    "script",
    [outage_after_a_slowdown, split_after_a_dead_node, relapse, relapse_on_another_node, loss_in_the_replay],
)
def test_each_message_is_true(script):
    with simulated(options(agents=1, nodes=3, period_s=2.0, resolve_hold_s=120.0), script) as run:
        assert run.site.internet.alerts
        assert list(messages_true(run)) == []


@pytest.mark.parametrize("returns", [True, False])
def test_a_canary_that_has_left_a_failing_node_is_no_recovery(returns):
    async def script(run: Run) -> None:
        world = run.site.stage.world
        nodes = world.in_service("s0")
        broken = next(node for node in nodes if any(one.canary.sends for one in node.sessions))
        broken.build = Build(dropped=1.0)
        await trio.sleep(25.0)
        world.in_service = lambda shard: [node for node in nodes if node is not broken]
        await trio.sleep(120.0)
        said = [alert.incident for alert in run.site.internet.alerts if alert.incident]
        assert all(incident.is_failing for incident in said)
        assert said[-1].unreached_nodes == (broken.name,)
        if returns:
            broken.build, world.in_service = GOOD, lambda shard: nodes

    chosen = options(agents=1, nodes=3, period_s=2.0, chat=ChatShape(access="balancer", has_history=False))
    with simulated(chosen, script) as run:
        last = [alert for alert in run.site.internet.alerts if alert.incident][-1]
        assert (last.closes, last.at < 600, not last.incident.unreached_nodes) == (True, returns, returns)
