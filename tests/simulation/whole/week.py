"""Measures whether the agents grow: over days with a deploy every hour, or while node after node is replaced
by one at a new address.

Every build and every new node has a new name.
"""

import gc
import os
import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from math import ceil

import trio

from canary.outputs.web.http_server import PageRequest
from canary.testing.memory import Build
from tests.simulation.disruptions import LIVE, NOTHING, Disruption, roll
from tests.simulation.judgement import entries
from tests.simulation.whole import promises
from tests.simulation.whole.play import Options, Run, Script, draw, simulated

HOUR_S = 3600.0
BAD_EVERY = 6
"""Every sixth build breaks the delivery, and is replaced after two minutes."""
GROWTH_MAX = 1.05
"""The most by which the largest size in the second half may exceed that in the first half."""
REPLACE_EVERY_S = 240.0
"""200 replacements then take more than twice the six hours for which the judge remembers a node."""
GONE_WITHIN_S = 45.0
"""After this time no agent may show a node that is gone.

Only its heartbeats tell an agent where another one's canaries are.
"""
NODE_SERIES_S = 60.0
"""The series `canary_node_*` stay this much longer, as their reference states."""


@dataclass(frozen=True)
class Size:
    hour: int
    objects: int
    """The objects that the garbage collector tracks, and the entries of all containers in canary's
    objects.
    """
    series: int
    descriptors: int


@dataclass
class Week:
    hours: int
    sizes: list[Size] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    async def play(self, run: Run) -> None:
        for hour in range(1, self.hours + 1):
            began_at = trio.current_time()
            if hour % BAD_EVERY == 0:
                await _deploy(run, Build(f"bad-{hour}", local_fanout=True), kept_s=120.0)
            await _deploy(run, Build(f"good-{hour}"), kept_s=0.0)
            await trio.sleep_until(began_at + HOUR_S)
            self._check_hour(run)
            if hour % BAD_EVERY == 0:
                self.sizes.append(_size(run, hour))

    async def replace_nodes(self, run: Run) -> None:
        """Let the shard follow a name, and replace its oldest node every `REPLACE_EVERY_S`."""
        world = run.site.stage.world
        addresses = deque(world.start_node("s0") for _ in range(run.options.nodes))
        run.site.deployment.shards["s0"].address_per_node = True
        for host in run.hosts:
            host.reload()
        for hour in range(1, self.hours + 1):
            for _ in range(round(HOUR_S / REPLACE_EVERY_S)):
                await trio.sleep(REPLACE_EVERY_S - GONE_WITHIN_S - NODE_SERIES_S)
                addresses.append(world.start_node("s0", Build(f"good-{hour}")))
                world.listed.remove(addresses[0])
                await trio.sleep(world.random.choice([0.0, 1.0, 10.0]))
                world.stop_node(addresses.popleft())
                await trio.sleep(GONE_WITHIN_S)
                self.failures += await _shown_although_gone(run, ignored=("canary_node_",))
                await trio.sleep(NODE_SERIES_S)
                self.failures += await _shown_although_gone(run)
            self.failures += [f"hour {hour}: {alert.subject}" for alert in run.site.internet.alerts]
            self._check_hour(run)
            self.sizes.append(_size(run, hour))

    def _check_hour(self, run: Run) -> None:
        self.failures += promises.had_no_bug(run)
        self.failures += promises.paged_with_cause(run)
        self.failures += promises.alerts_closed(run)
        _forget_records(run)

    def growth(self) -> Iterator[str]:
        middle = len(self.sizes) // 2
        for name in ("objects", "series", "descriptors"):
            early, late = (
                max(getattr(size, name) for size in half)
                for half in (self.sizes[:middle], self.sizes[middle:])
            )
            if late > GROWTH_MAX * early:
                yield f"{name} grow from {early} to {late}"


def play_week(hours: int) -> Week:
    week = Week(hours)
    return _play(week, week.play, _options())


def play_replacements(replacements: int) -> Week:
    week = Week(ceil(replacements * REPLACE_EVERY_S / HOUR_S))
    # The judge keeps a limited number of heartbeats. At this rate it has that many after about half of the
    # time.
    options = replace(_options(), nodes=3, period_s=10.0, functions=frozenset({"edit"}))
    return _play(week, week.replace_nodes, options)


def _options() -> Options:
    return replace(
        draw(1),
        agents=2,
        nodes=2,
        period_s=30.0,
        renew_s=900.0,
        functions=frozenset({"edit", "new_channel", "attachment"}),
        probe_period_s=600.0,
        poll_s=40.0,
    )


def _play(week: Week, script: Script, options: Options) -> Week:
    with simulated(options, script) as run:
        week.failures += [*promises.stayed_up(run), *promises.journals_open(run), *week.growth()]
    return week


async def _deploy(run: Run, build: Build, kept_s: float) -> None:
    says = LIVE if build.local_fanout else NOTHING
    run.disruptions.append(deploy := Disruption("rollout", "s0", "s0", says, from_at=trio.current_time()))
    await roll(run.site.stage, "s0", build, pause_s=20.0)
    await trio.sleep(kept_s)
    deploy.until_at = trio.current_time() + 120.0  # until the next build has replaced it


async def _shown_although_gone(run: Run, ignored: tuple[str, ...] = ()) -> list[str]:
    failures = []
    for machine in (host.machine for host in run.hosts):
        status = await machine.site(PageRequest("/api/status", "", "application/json"))
        for what, answer in (("status", status), ("metrics", machine.pages["/metrics"](""))):
            lines = (line for line in answer.body.decode().splitlines() if not line.startswith(ignored))
            shown = set(re.findall(r"pod-\d+", "\n".join(lines)))
            if gone := sorted(shown - machine.world.nodes.keys()):
                failures.append(f"{machine.name} has {', '.join(gone)} in its {what}")
    return failures


def _forget_records(run: Run) -> None:
    """Delete what the simulation has recorded, so that only the agents can grow."""
    site = run.site
    site.stage.world.forget_before(trio.current_time() - 600.0)
    site.service.forget()
    site.internet.alerts.clear()
    run.disruptions.clear()
    for host in run.hosts:
        host.said.clear()
        host.lives[-1].changes.clear()
        host.lives[-1].voids.clear()


def _size(run: Run, hour: int) -> Size:
    gc.collect()
    objects = gc.get_objects()
    of_canary = [item for item in objects if str(type(item).__module__).startswith("canary.")]
    metrics = [host.machine.pages["/metrics"]("").body for host in run.hosts]
    series = sum(not line.startswith(b"#") for text in metrics for line in text.splitlines())
    return Size(hour, len(objects) + entries(of_canary), series, len(os.listdir("/proc/self/fd")))
