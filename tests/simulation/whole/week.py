"""Simulates days with a deploy every hour, each with new names of builds, and measures whether the agents grow."""

import gc
import os
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import trio

from canary.testing.memory import Build
from tests.simulation.disruptions import LIVE, NOTHING, Disruption, roll
from tests.simulation.judgement import entries
from tests.simulation.whole import promises
from tests.simulation.whole.play import Run, draw, simulated

HOUR_S = 3600.0
BAD_EVERY = 6
"""Every sixth build breaks the delivery, and is replaced after two minutes."""
GROWTH_MAX = 1.05
"""The most by which the largest size in the second half may exceed that in the first half."""


@dataclass(frozen=True)
class Size:
    hour: int
    objects: int
    """The objects that the garbage collector tracks, and the entries of all containers in canary's objects."""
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
            self.failures += promises.had_no_bug(run)
            self.failures += promises.paged_with_cause(run)
            self.failures += promises.alerts_closed(run)
            _forget_records(run)
            if hour % BAD_EVERY == 0:
                self.sizes.append(_size(run, hour))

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
    functions = frozenset({"edit", "new_channel", "attachment"})
    options = replace(
        draw(1),
        agents=2,
        nodes=2,
        period_s=30.0,
        renew_s=900.0,
        functions=functions,
        probe_period_s=600.0,
        poll_s=40.0,
    )
    with simulated(options, week.play) as run:
        week.failures += [*promises.stayed_up(run), *promises.journals_open(run), *week.growth()]
    return week


async def _deploy(run: Run, build: Build, kept_s: float) -> None:
    says = LIVE if build.local_fanout else NOTHING
    run.disruptions.append(deploy := Disruption("rollout", "s0", "s0", says, from_at=trio.current_time()))
    await roll(run.site.stage, "s0", build, pause_s=20.0)
    await trio.sleep(kept_s)
    deploy.until_at = trio.current_time() + 120.0  # until the next build has replaced it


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


def _size(run: Run, hour: int) -> Size:
    gc.collect()
    objects = gc.get_objects()
    of_canary = [item for item in objects if str(type(item).__module__).startswith("canary.")]
    metrics = [host.machine.pages["/metrics"]("").body for host in run.hosts]
    series = sum(not line.startswith(b"#") for text in metrics for line in text.splitlines())
    return Size(hour, len(objects) + entries(of_canary), series, len(os.listdir("/proc/self/fd")))
