"""What the scripted runs of whole agents share."""

from dataclasses import replace

import trio

from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.disruptions import LIVE, Disruption
from tests.simulation.whole import promises
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.play import Options, Run, Script, draw, simulated


def options(functions: set[str] = frozenset(), **changes: object) -> Options:
    small = replace(draw(1), agents=2, nodes=2, period_s=5.0, renew_s=60.0, functions=frozenset(functions))
    return replace(small, **changes)


def balanced(policy: str = "round robin", **changes: object) -> Options:
    chat = ChatShape("balancer", policy=policy, others=20, keys=("min_nodes = 3",))
    return replace(options(agents=1, nodes=3, renew_s=180.0, poll_s=8.0, speedup=1, chat=chat), **changes)


def covered(run: Run) -> int:
    nodes = run.site.stage.world.in_service("s0")
    return sum(any(one.canary.member for one in node.sessions) for node in nodes)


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
