"""Finds when each shard and function was in service, had planned work, or had stopped agents.

The sums show none of this for a time in which no agent ran. It comes from the `RunLog` of each journal.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from math import inf
from typing import NamedTuple

from canary.events import MaintenanceWindow
from canary.journal.clock.history import PAUSE_MAX_S
from canary.journal.clock.run_clock import RunClock
from canary.journal.group import JournalRecords
from canary.journal.reader import Follower
from canary.journal.sums import SILENCE_S, Stretch
from canary.journal.sums.reading import followers
from canary.journal.sums.runs import PAUSE_MIN_S, RunLog, Setup, WatchedFunction, run_log
from canary.journal.sums.stretches import ALWAYS, common, united
from canary.judge.incident.maintenance import coming_windows
from canary.outputs.report.timeline import TimeSpan


class _Phase(NamedTuple):
    """A time in which an agent had one configuration."""

    begin_wall: float
    end_wall: float
    setup: Setup

    def lists(self, subject: WatchedFunction) -> bool:
        return subject in self.setup.own or subject in self.setup.of_fleet


class _AgentRecord:
    """The record of one journal, for a period that ends at the Unix time `end_wall`."""

    def __init__(self, journal: Follower, end_wall: float) -> None:
        self.log: RunLog = run_log(journal)
        setups = self.log.setups
        ends = [*(begin_wall for begin_wall, _ in setups[1:]), inf]
        self.phases = [_Phase(begin, end, setup) for (begin, setup), end in zip(setups, ends, strict=False)]
        self.last_wall = RunClock(journal).last_record_wall() or -inf
        self.pauses = united([*self.log.pauses, *self._last_pause(end_wall)])

    def _last_pause(self, end_wall: float) -> Iterator[Stretch]:
        if not self.phases:
            return
        # An agent that was killed differs from one that runs only by writing nothing for longer than a
        # period.
        patience_s = PAUSE_MIN_S if self.log.has_ended else self.phases[-1].setup.period_s + SILENCE_S
        if end_wall > self.last_wall + patience_s:
            yield self.last_wall, self.last_wall + PAUSE_MAX_S

    def may_watch(self, subject: WatchedFunction) -> bool:
        return not self.phases or any(subject in phase.setup.own for phase in self.phases)

    def removals(self, subject: WatchedFunction) -> list[float]:
        """Return the Unix times at which the subject has left this agent's configuration."""
        return [
            after.begin_wall
            for before, after in pairwise(self.phases)
            if before.lists(subject) and not after.lists(subject)
        ]

    def configured(self, subject: WatchedFunction, removed_walls: list[float]) -> Iterator[Stretch]:
        """Yield the times in which this agent's configuration had the subject.

        `removed_walls` are the `removals` of all agents.
        """
        for index, phase in enumerate(self.phases):
            if not phase.lists(subject):
                continue
            end_wall = phase.end_wall
            if end_wall == inf:
                # The agent of a region that was given up never gets the new configuration.
                later_walls = [wall for wall in removed_walls if wall > phase.begin_wall]
                end_wall = max(min(later_walls, default=inf), self.last_wall)
            elif not self.phases[index + 1].lists(subject):
                # It was removed at some time during the pause before the next run.
                end_wall = min([end_wall, *(first for first, last in self.pauses if last == end_wall)])
            yield phase.begin_wall if index else -inf, end_wall

    def recurring_windows(self, span: TimeSpan) -> Iterator[tuple[MaintenanceWindow, Stretch]]:
        """Yield the windows of the configuration within a period.

        Each has the time in which that configuration applied.
        """
        for begin_wall, end_wall, setup in self.phases:
            wall = max(begin_wall, span.begin_wall)
            with suppress(ValueError):  # this machine does not have the time zone
                while wall < min(end_wall, span.end_wall) and (
                    windows := coming_windows(setup.recurring, (), wall)
                ):
                    yield from ((window, (begin_wall, end_wall)) for window in windows)
                    wall = min(window.end_wall for window in windows)


class ServiceHistory:
    """What the journals have recorded about their runs, for one period.

    The methods return sets of times, as `united` does.
    """

    def __init__(self, journal: JournalRecords, span: TimeSpan) -> None:
        self._agents = [_AgentRecord(follower, span.end_wall) for follower in followers(journal)]
        self._windows = list(self._planned_windows(span))
        self.subjects = {
            subject for agent in self._agents for phase in agent.phases for subject in phase.setup.own
        }
        """All that one of the agents has ever had to watch."""

    def in_service(self, subject: WatchedFunction) -> list[Stretch] | None:
        """Return when the subject was configured, or None if no journal has a record of it.

        What the first record has counts as configured before it too.
        """
        removed_walls = [wall for agent in self._agents for wall in agent.removals(subject)]
        times = [stretch for agent in self._agents for stretch in agent.configured(subject, removed_walls)]
        return united(times) if times else None

    def stopped(self, subject: WatchedFunction) -> list[Stretch]:
        """Return when all agents that watch the subject are known to have been stopped."""
        agents = [agent for agent in self._agents if agent.may_watch(subject)]
        times = [ALWAYS] if agents else []
        for agent in agents:
            times = common(times, agent.pauses)
        return times

    def planned(self, shard: str) -> list[Stretch]:
        """Return the maintenance windows of a shard, whether or not an agent ran."""
        return united(stretch for window, stretch in self._windows if window.covers(shard))

    def _planned_windows(self, span: TimeSpan) -> Iterator[tuple[MaintenanceWindow, Stretch]]:
        windows = [(window, ALWAYS) for agent in self._agents for window in agent.log.windows]
        windows += [found for agent in self._agents for found in agent.recurring_windows(span)]
        # An operator may have ended a window early, and only one agent may have recorded that.
        end_walls: dict[tuple[str, float], float] = {}
        for window, _ in windows:
            name = window.id, window.begin_wall
            end_walls[name] = min(end_walls.get(name, inf), window.end_wall)
        for window, (first_wall, last_wall) in windows:
            end_wall = end_walls[window.id, window.begin_wall]
            yield window, (max(window.begin_wall, first_wall), min(end_wall, last_wall))
