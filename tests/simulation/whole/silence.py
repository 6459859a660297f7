"""Plays failures, acknowledgements, maintenance and deaths of agents in an order that a seed chooses, and
checks the pages.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from math import inf
from random import Random

import trio
from msgspec.structs import replace

from canary.cli.actions.ack import ack
from canary.events import MaintenanceWindow
from canary.journal import follow
from canary.journal.maintenance import read_windows, store_window
from canary.outputs.alerts.fleet.absence import ABSENT_S
from canary.testing.memory import GOOD, LOCAL_FANOUT
from tests.simulation.whole.destinations import Alert
from tests.simulation.whole.disruptions import close_sessions, restart_after
from tests.simulation.whole.host import Host
from tests.simulation.whole.machine import PROCESS, Process
from tests.simulation.whole.play import Run

SPREAD_S = 10
"""The time in which the peers get what an operator has entered. `canary maintenance` waits for that."""
PAGE_S, LATE_S = 45, 20
"""A failure must page within the first time.

It may page for the second time after its end, which takes some tests to see.
"""

Step = tuple
"""A method of `Night`, its arguments, and the pause after it."""


def draw_steps(seed: int, agents: int) -> list[Step]:
    """Return a night in which one agent at least runs at any time."""
    random, steps = Random(f"silence {seed}"), list[Step]()
    broken, dead, has_window = set[int](), set[int](), False
    while len(steps) < 10:
        node, agent = random.randint(1, 3), random.randrange(agents)
        pause_s = random.choice([1, 5, 25, 50, 50]) + random.randrange(5)
        match random.choice(["node", "node", "ack", "ack", "window", "agent"]):
            case "node" if node in broken:
                broken.remove(node)
                steps.append(("repair", node, pause_s))
            case "node" if random.random() < 0.4 ** len(broken):
                broken.add(node)
                steps.append(("fail", node, random.choice(["fan-out", "send", "down"]), pause_s))
            case _ if agent in dead:
                dead.remove(agent)
                steps.append(("revive", agent, SPREAD_S + pause_s))
            case "ack" if (broken or dead) and steps[-1][0] != "acknowledge" and not has_window:
                steps.append(("acknowledge", agent, random.choice([None, None, 40]), SPREAD_S + pause_s))
            case "window" if has_window:
                has_window = False
                steps.append(("end_work", agent, SPREAD_S + pause_s))
            case "window":
                has_window, times = True, (random.choice([0, 0, 30]), random.choice([90, 9999, 9999]))
                steps.append(("plan_work", agent, *times, SPREAD_S + pause_s))
            case "agent" if len(dead) < agents - 1:
                dead.add(agent)
                pause_s += ABSENT_S * (random.random() < 0.2)
                steps.append((random.choice(["kill", "stop"]), agent, pause_s))
    return steps


@dataclass
class Span:
    """The time of a failure, of a window or of an acknowledgement."""

    about: str
    """`incident` or `agent`, as in the type of a webhook; else `work`."""
    place: int
    from_at: float
    until_at: float = inf

    def touches(self, from_at: float, until_at: float) -> bool:
        return max(self.from_at, from_at) <= min(self.until_at, until_at)


class Night:
    """Plays steps, and records what truly happened.

    Nodes are numbered from 1. Agent 0 sends the heartbeats.
    """

    def __init__(self, steps: Sequence[Step]) -> None:
        self.steps = steps
        self.failures, self.windows, self.acknowledgements = list[Span](), list[Span](), list[Span]()

    async def play(self, run: Run) -> None:
        self.run = run
        for name, *arguments, pause_s in self.steps:
            getattr(self, name)(*arguments)
            await trio.sleep(pause_s)
        for failure in self.failures:
            if failure.until_at == inf:
                (self.revive if failure.about == "agent" else self.repair)(failure.place)

    # --- the steps ---

    def fail(self, number: int, how: str) -> None:
        self._set_node(number, how)
        self.failures.append(Span("incident", number, trio.current_time()))

    def repair(self, number: int) -> None:
        self._set_node(number, "")
        _end([one for one in self.failures if (one.about, one.place) == ("incident", number)])

    def _set_node(self, number: int, how: str) -> None:
        node = self.run.site.stage.world.nodes[f"s0-{number}"]
        node.build = LOCAL_FANOUT if how == "fan-out" else GOOD
        node.refused_calls, node.up = {how} & {"send"}, how != "down"
        if not node.up:
            close_sessions(self.run.site, node)

    def kill(self, agent: int) -> None:
        self.run.hosts[agent].kill()
        self.failures.append(Span("agent", agent, trio.current_time()))

    def stop(self, agent: int) -> None:
        self.run.hosts[agent].stop()
        self.failures.append(Span("agent", agent, trio.current_time()))

    def lose_journal(self, agent: int) -> None:
        self.run.hosts[agent].journal = self.run.hosts[agent].journal.with_name("new-machine.sqlite")

    def revive(self, agent: int) -> None:
        self.run.site.nursery.start_soon(restart_after, self.run.site, self.run.hosts[agent], 0.0)
        _end([one for one in self.failures if (one.about, one.place) == ("agent", agent)])

    def plan_work(self, agent: int, after_s: float, lasting_s: float) -> None:
        host, begin_at = self.run.hosts[agent], trio.current_time() + after_s
        begin_wall = host.machine.wall() + after_s
        window = MaintenanceWindow(f"w{len(self.windows)}", begin_wall, begin_wall + lasting_s, (), "work")
        with follow(host.journal) as journal:
            store_window(journal, window, host.machine.wall())
        self.windows.append(Span("work", agent, begin_at, begin_at + lasting_s))

    def end_work(self, agent: int) -> None:
        host = self.run.hosts[agent]
        with follow(host.journal) as journal:
            for window in read_windows(journal, wall := host.machine.wall()):
                store_window(journal, replace(window, end_wall=wall), wall)
        _end(self.windows)

    def acknowledge(self, agent: int, for_s: float | None) -> None:
        """Acknowledge each open alert by the id in its message."""
        now = trio.current_time()
        for alert in self.run.site.internet.open_alerts():
            if alert.destination == "hook":
                with suppress(SystemExit):  # it may have ended, or be too new for this agent
                    type_ack(self.run.hosts[agent], alert.data["subject"], for_s)
                    self.acknowledgements.append(Span(_about(alert), agent, now, now + (for_s or inf)))

    # --- the checks ---

    def pages(self, destination: str) -> list[Alert]:
        """Return the messages with which a destination has woken a person."""
        pages, is_open = [], dict[tuple[str, ...], bool]()
        for alert in self.run.site.internet.alerts:
            is_new_key = alert.body.get("event_action") == "trigger" and not is_open.get(alert.subject)
            if is_new_key or alert.body.get("type", "").endswith(".opened"):
                pages.append(alert)
            is_open[alert.subject] = not alert.closes
        return [page for page in pages if page.destination == destination]

    def needless_pages(self) -> Iterator[str]:
        # A failure may page again as it grows, and so may the end of each acknowledgement.
        for pages in (self.pages("hook"), self.pages("pager")):
            reasons = sum(1 if one.about == "agent" else 2 for one in self.failures) + len(
                self.acknowledgements
            )
            if len(pages) > reasons:
                yield f"{pages[0].destination} has {len(pages)} pages, for at most {reasons} reasons"
        for page in (*self.pages("hook"), *self.pages("pager")):
            failures = [one for one in self.failures if one.about == _about(page)]
            has_cause = any(
                _any_during(failures, at, at) and not _any_during(self.windows, at, at)
                for at in (page.at - half_s / 2 for half_s in range(2 * LATE_S))
            )
            if not has_cause or page.data.get("is_recovering"):
                yield f"{page.subject} pages at {page.at:.0f} s for what has ended, or has maintenance"

    def missing_pages(self) -> Iterator[str]:
        for failure in self.failures:
            first_at = failure.from_at + PAGE_S + ABSENT_S * (failure.about == "agent")
            due = [
                at for at in range(int(first_at), int(failure.until_at)) if not self._is_covered(failure, at)
            ]
            for destination in ("hook", "pager"):
                if silent := [at for at in due if not self._is_paged(failure, destination, at)]:
                    yield f"{destination} has no page for {failure} from {silent[0]} to {silent[-1]} s"

    def _is_covered(self, failure: Span, at: float) -> bool:
        covers = [*self.windows, *(one for one in self.acknowledgements if self._has_seen(one, failure))]
        deaths = [one for one in self.failures if one.about == "agent" and one is not failure]
        if failure.about == "agent":  # each peer counts the silence only while it runs
            return _any_during(covers, at - PAGE_S, at) or _any_during(deaths, failure.from_at, at)
        return _any_during([*covers, *(one for one in deaths if one.place == 0)], at - PAGE_S, at)

    def _has_seen(self, acknowledgement: Span, failure: Span) -> bool:
        """Return True if the place of a failure has failed in the last messages before an acknowledgement."""
        same = [one for one in self.failures if (one.about, one.place) == (failure.about, failure.place)]
        at = acknowledgement.from_at
        return acknowledgement.about == failure.about and _any_during(same, at - PAGE_S, at)

    def _is_paged(self, failure: Span, destination: str, at: float) -> bool:
        """Return True if an alert is open that has woken a person since the acknowledgements of other
        failures.
        """
        others = [
            one.from_at
            for one in self.acknowledgements
            if one.about == failure.about and one.from_at < failure.from_at < one.until_at - PAGE_S
            if not self._has_seen(one, failure)
        ]
        last = {alert.subject: alert for alert in self.run.site.internet.alerts if alert.at <= at}
        return any(
            not last[page.subject].closes and last[page.subject].body.get("event_action") != "acknowledge"
            for page in self.pages(destination)
            if _about(page) == failure.about and max(others, default=0.0) < page.at <= at
        )


def type_ack(host: Host, name: str, for_s: float | None = None) -> None:
    shell = copy_context()
    shell.run(PROCESS.set, Process(host.machine))
    shell.run(ack, name, for_s, "mine", host.journal)


def _about(alert: Alert) -> str:
    kind = alert.data.get("kind") or alert.body["payload"]["class"]
    return kind if kind in ("agent", "blind") else "incident"


def _any_during(spans: Sequence[Span], from_at: float, until_at: float) -> bool:
    return any(span.touches(from_at, until_at) for span in spans)


def _end(spans: Sequence[Span]) -> None:
    for span in spans:
        span.until_at = min(span.until_at, trio.current_time())
