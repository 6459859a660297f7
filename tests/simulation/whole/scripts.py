"""What the scripted runs of whole agents share."""

from dataclasses import replace

import trio

from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.disruptions import LIVE, Disruption
from tests.simulation.whole import promises
from tests.simulation.whole.play import Options, Run, Script, draw, simulated


def options(functions: set[str] = frozenset(), **changes: object) -> Options:
    small = replace(draw(1), agents=2, nodes=2, period_s=5.0, renew_s=60.0, functions=frozenset(functions))
    return replace(small, **changes)


async def lose_messages(run: Run, lasting_s: float) -> None:
    fault = Disruption("local fan-out", "s0-1", "s0", LIVE, 1.0, from_at=trio.current_time())
    run.disruptions.append(fault)
    run.site.stage.world.nodes["s0-1"].build = LOCAL_FANOUT
    await trio.sleep(lasting_s)
    run.site.stage.world.nodes["s0-1"].build, fault.until_at = GOOD, trio.current_time()


async def run_everywhere(run: Run, build: Build, lasting_s: float) -> None:
    for node in run.site.stage.world.nodes.values():
        node.build = build
    await trio.sleep(lasting_s)
    for node in run.site.stage.world.nodes.values():
        node.build = GOOD


def failures_of(chosen: Options, script: Script) -> list[str]:
    with simulated(chosen, script) as run:
        return promises.failures(run)
