"""Short plays whose faults leave nothing to chance. `make mutants` plants false messages in them."""

import pytest
import trio

from canary.outputs.briefing import briefing
from canary.outputs.briefing.advice import Advice, Remedy
from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.disruptions import BROKEN, GOING_AWAY, LIVE, Disruption
from tests.simulation.whole.disruptions import refuse_calls
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.promises import faults_reported
from tests.simulation.whole.scripts import lose_messages, options, run_everywhere


async def bad_deploy(run: Run) -> None:
    world = run.site.stage.world
    await world.restart(world.nodes["s0-1"], 1.0, LOCAL_FANOUT, GOING_AWAY)
    await trio.sleep(130.0)
    await world.restart(world.nodes["s0-1"], 1.0, GOOD, GOING_AWAY)


async def dead_node(run: Run) -> None:
    world = run.site.stage.world
    await world.restart(world.nodes["s0-1"], 50.0, GOOD, BROKEN)


async def spreading_loss(run: Run) -> None:
    run.site.stage.world.nodes["s0-1"].build = Build(dropped=1.0)
    await trio.sleep(30.0)
    await run_everywhere(run, Build(dropped=1.0), 100.0)


async def two_rows(run: Run) -> None:
    await run_everywhere(run, Build(refused=0.3, dropped=0.9), 60.0)


async def failure_after_a_repair(run: Run) -> None:
    await bad_deploy(run)
    await trio.sleep(30.0)
    await refuse_calls(run.site, {"send": run.site.stage.world.nodes_of("s0")}, 30.0)


async def second_fault(run: Run) -> None:
    nodes = run.site.stage.world.nodes
    nodes["s0-1"].build = Build(refused=1.0)
    await trio.sleep(40.0)
    now = trio.current_time()
    run.disruptions.append(Disruption("drops", "s0-2", "s0", LIVE, 1.0, now, now + 150.0))
    nodes["s0-2"].build = Build(dropped=1.0)
    await trio.sleep(150.0)
    nodes["s0-1"].build = nodes["s0-2"].build = GOOD


ROLLBACK = Advice(Remedy.ROLL_BACK, (LOCAL_FANOUT.name,))
ADVICE = {
    bad_deploy: {ROLLBACK},
    dead_node: {Advice(Remedy.TAKE_OUT, ("s0-1",))},
    spreading_loss: {Advice(Remedy.TRY_OTHER_ACCOUNT, ("s0-1",)), Advice(Remedy.CHECK_SHARED)},
    two_rows: {Advice(Remedy.CHECK_SHARED)},
    failure_after_a_repair: {ROLLBACK, Advice(Remedy.CHECK_SHARED)},
}
"""All that the messages of each play must advise."""


@pytest.mark.parametrize("play", ADVICE)
def test_each_message_is_true(play):
    # The long hold gives a missing RECOVERING the time to count as outdated.
    with simulated(options(agents=1, resolve_hold_s=180.0), play) as run:
        assert list(messages_true(run)) == []
        advised = {briefing(one.incident).advice for one in run.site.internet.alerts if one.incident}
        assert advised - {None} == ADVICE[play]


def test_an_open_alert_does_not_stand_for_a_second_fault():
    with simulated(options(agents=1, nodes=3), second_fault) as run:
        assert list(faults_reported(run)) == []
        internet = run.site.internet
        internet.alerts = [one for one in internet.alerts if one.at < run.disruptions[0].from_at]
        assert internet.open_alerts()
        assert list(faults_reported(run))


def test_rows_have_the_exact_counts_with_two_agents():
    with simulated(options(), lambda run: lose_messages(run, 40.0)) as run:
        assert run.site.internet.alerts
        assert list(messages_true(run)) == []
