"""One fault, one story: two agents, faults of text and of functions at the same time, and what each
destination gets.
"""

from collections import Counter
from dataclasses import dataclass, replace
from itertools import combinations
from random import Random

import pytest
import trio

from canary.functions import TEXT
from canary.testing.memory import GOOD, LOCAL_FANOUT, Build
from tests.simulation.disruptions import GOING_AWAY
from tests.simulation.whole import disruptions, promises
from tests.simulation.whole.deployment import ShardEntry, nodes_of
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import options

FUNCTIONS = {"edit", "delete", "reaction"}
TEXT_S, FUNCTIONS_S = 60.0, 240.0
"""How long the faults last.

While text fails, it stands for the functions of its shard, so those fail for longer.
"""


@dataclass(frozen=True)
class Cause:
    name: str
    nodes: tuple[str, ...]
    functions: frozenset[str] = frozenset({TEXT})
    build: Build | None = None
    kind: str = "undelivered"

    async def play(self, run: Run, after_s: float) -> None:
        await trio.sleep(after_s)
        world = run.site.stage.world
        nodes = [world.nodes[name] for name in self.nodes]
        if self.build is None:
            await disruptions.break_functions(run.site, nodes, self.functions, FUNCTIONS_S)
            return
        for build, kept_s in ((self.build, TEXT_S), (GOOD, 0.0)):
            for node in nodes:
                await world.restart(node, 1.0, build, GOING_AWAY)
            await trio.sleep(kept_s)

    def is_named_by(self, alert: Alert) -> bool:
        return (
            self.nodes[0][:2] in alert.data["shards"]
            and (alert.data["kind"] == self.kind if self.build else bool(self.functions & alert.functions))
            and (TEXT in alert.functions) == bool(self.build)
        )


CAUSES = (
    Cause("lost", ("s0-1",), build=LOCAL_FANOUT),
    Cause("twice", ("s1-1",), build=Build("twice", duplicated=1.0), kind="duplicated"),
    Cause("two functions on a node", ("s0-2",), frozenset({"edit", "delete"})),
    Cause("one function on another node", ("s0-3",), frozenset({"reaction"})),
    Cause("all functions of a shard", ("s1-2", "s1-3"), frozenset(FUNCTIONS)),
)
IN_GATE = {
    ("lost", "twice"),
    ("two functions on a node", "one function on another node", "all functions of a shard"),
}


def together() -> list[object]:
    chosen = [causes for number in (1, 2, 3) for causes in combinations(CAUSES, number)]
    names = [tuple(cause.name for cause in causes) for causes in chosen]
    return [
        pytest.param(causes, id=" + ".join(name), marks=() if name in IN_GATE else pytest.mark.long)
        for causes, name in zip(chosen, names, strict=True)
    ]


def played(causes: tuple[Cause, ...], killed: int | None = None) -> list[Alert]:
    """Play the faults, and return what the destinations have got.

    `killed` is the agent that dies at the first alert.
    """
    random = Random(str([cause.name for cause in causes]))

    async def script(run: Run) -> None:
        run.site.deployment.shards["s1"] = ShardEntry("s1", 1, nodes_of("s1", 3), FUNCTIONS)
        for host in run.hosts:
            host.reload()
        await trio.sleep(60.0)
        async with trio.open_nursery() as nursery:
            for cause in causes:
                nursery.start_soon(cause.play, run, random.uniform(0.0, 20.0))
            if killed is not None:
                while not any(host.open_incidents() for host in run.hosts):  # noqa: ASYNC110 - there is no event for it
                    await trio.sleep(0.1)
                run.hosts[killed].kill()
                await disruptions.restart_after(run.site, run.hosts[killed], random.choice([3.0, 100.0]))

    chosen = replace(options(FUNCTIONS, nodes=3), seed=random.randrange(1000), renew_s=180.0)
    with simulated(chosen, script) as run:
        assert [*promises.stayed_up(run), *promises.had_no_bug(run), *promises.alerts_closed(run)] == []
        return run.site.internet.alerts


@pytest.mark.slow
@pytest.mark.parametrize("causes", together())
def test_each_destination_gets_one_page_and_one_end_for_each_cause(causes):
    alerts = played(causes)
    hooks = [alert for alert in alerts if alert.destination == "hook"]
    pages = [alert for alert in hooks if alert.body["type"] == "incident.opened"]
    assert [sum(map(cause.is_named_by, pages)) for cause in causes] == [1] * len(causes)
    assert len(pages) == len(causes)
    for cause in causes:
        assert any(cause.is_named_by(alert) and alert.functions == cause.functions for alert in hooks)
    ends = Counter(alert.subject for alert in alerts if alert.closes)
    assert sorted(subject[0] for subject in ends.elements()) == ["hook"] * len(causes) + ["pager"] * len(
        causes
    )


@pytest.mark.slow
@pytest.mark.parametrize("killed", [0, pytest.param(1, marks=pytest.mark.long)])
@pytest.mark.parametrize("causes", together())
def test_each_cause_pages_and_ends_although_an_agent_is_killed(causes, killed):
    hooks = [alert for alert in played(causes, killed) if alert.destination == "hook"]
    for cause in causes:
        if cause.build is None or cause.nodes[0][1] != str(
            killed
        ):  # without its senders, a shard has no heartbeats
            assert any(cause.is_named_by(alert) and not alert.closes for alert in hooks), cause.name
