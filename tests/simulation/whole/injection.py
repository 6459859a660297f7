"""Raises an exception in each long-lived task of a whole agent in turn, and checks that this ends only that
part.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import trio
from trio.lowlevel import Task

from canary.testing.memory import GOOD, LOCAL_FANOUT
from tests.simulation.disruptions import LIVE, NOTHING, Disruption
from tests.simulation.whole import promises
from tests.simulation.whole.host import Host
from tests.simulation.whole.play import Run, draw, simulated

LONG_LIVED_S = 12.0
"""A task that exists for this long is long-lived. One send or lookup is not."""
SETTLE_S = 8.0
FAULT_S = 60.0

NOT_PARTS = ("JudgeTask.run", "_Thread.run_to_end", "_serve_pages")
"""The judge's own task, and what the simulation puts in place of the journal's thread and of the HTTP server.
Those two have tests of their own.
"""


class InjectedBug(Exception):
    pass


@dataclass
class Injections:
    """The places at which tasks have got the exception, and what went wrong."""

    places: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    async def play(self, run: Run) -> None:
        """Inject into one task of each kind of the first agent, and then break the delivery of text."""
        host = run.hosts[0]
        while task := await self._next_task(host):
            self.places.append(place := _place_of(task))
            bugs = host.supervisor.bugs.total()
            while task._abort_func is None:  # noqa: ASYNC110 - it is about to run, and will wait again
                await trio.sleep(0.001)
            task._attempt_abort(_raise)  # as trio delivers a KeyboardInterrupt
            await trio.sleep(SETTLE_S)
            if not host.is_running:
                self.failures.append(f"{place}: the agent ended")
                return
            if host.supervisor.bugs.total() == bugs:
                self.failures.append(f"{place}: no bug was counted")
        await _break_text(run)

    async def _next_task(self, host: Host) -> Task | None:
        older = set(_tasks(host.task))
        await trio.sleep(LONG_LIVED_S)
        for task in sorted(older & set(_tasks(host.task)), key=_place_of):
            place = _place_of(task)
            is_parent = "Nursery._nested_child_finished" in _calls(
                task
            )  # it runs no code of its own any more
            if place not in self.places and not is_parent and not {*_calls(task)} & {*NOT_PARTS}:
                return task
        return None


def inject_everywhere(seed: int, functions: set[str]) -> Injections:
    injections = Injections()
    options = replace(draw(seed), agents=2, nodes=2, period_s=5.0, functions=frozenset(functions))
    with simulated(options, injections.play) as run:
        checks = (promises.stayed_up, *(check for check in promises.CHECKS if check not in TOLERATED))
        injections.failures += [text for check in checks for text in check(run)]
        if not any(
            alert.machine == "m0" and alert.incident and alert.at > run.disruptions[0].from_at
            for alert in run.site.internet.alerts
        ):
            injections.failures.append("the agent did not page for text")
    return injections


TOLERATED = (promises.had_no_bug, promises.sums_true)
"""What an agent misses during a bug is not in its sums."""


async def _break_text(run: Run) -> None:
    fault = Disruption("local fan-out", "s0-1", "s0", LIVE, 1.0, from_at=trio.current_time())
    # Otherwise chance decides which agent sends the page.
    absence = Disruption("peer absent", "m1 peers", "", NOTHING, from_at=fault.from_at)
    run.disruptions.extend((fault, absence))
    peer = run.hosts[1].machine
    peer.is_isolated = True
    node = run.site.stage.world.nodes[fault.place]
    node.build = LOCAL_FANOUT
    await trio.sleep(FAULT_S)
    node.build, fault.until_at = GOOD, trio.current_time()
    peer.is_isolated, absence.until_at = False, fault.until_at


def _raise() -> None:
    raise InjectedBug


def _tasks(root: Task) -> Iterator[Task]:
    yield root
    for nursery in root.child_nurseries:
        for child in nursery.child_tasks:
            yield from _tasks(child)


def _calls(task: Task) -> list[str]:
    return [frame.f_code.co_qualname for frame, _ in task.iter_await_frames()]


def _place_of(task: Task) -> str:
    """Return the functions of canary in which a task waits, outermost first."""
    frames = [frame for frame, _ in task.iter_await_frames()]
    return " > ".join(
        frame.f_code.co_qualname for frame in frames if frame.f_globals["__name__"].startswith("canary.")
    )
