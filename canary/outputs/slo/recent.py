"""The service levels of the last 30 days, for the live page and its badge."""

import time
from collections.abc import Callable
from math import inf
from pathlib import Path

from canary.journal import JournalError, follow
from canary.journal.sums.stored import progress_of
from canary.outputs.report.tally import NothingToReport
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import recent_days
from canary.outputs.slo.records import LevelReport
from canary.outputs.slo.render import render_badge, render_days, render_page
from canary.outputs.slo.stored import stored_objectives
from canary.outputs.status.agent_status import AgentStatus

DAYS = 30

RENEW_S = 60.0
"""The journal is read once in this time, and when an incident opens or ends."""

UNSUMMED_MAX_S = 300.0
"""Heartbeats that have no sums yet are counted, unless they span more than this: then an older journal is still being summed."""


class RecentLevels:
    """Renders the service levels in the journal of a running agent. `clock` returns the present Unix time.

    The methods take the status of the agent, which names the shards that it watches.
    """

    def __init__(self, journal: Path, clock: Callable[[], float] = time.time) -> None:
        self._journal, self._clock = journal, clock
        self._latest: tuple[LevelReport, str] | None = None
        """The report, and its bars as HTML."""
        self._read_wall = -inf
        self._failing: set[tuple[str, str]] = set()
        """The shards and functions with an open incident. A month's figure hardly shows its first minutes, so they are marked."""

    def days(self, status: AgentStatus) -> str:
        """Return the HTML with a bar for each day. It is empty while the journal cannot be read, so that the live page still works."""
        try:
            return self._read(status)[1]
        except JournalError:
            return ""

    def page(self, status: AgentStatus) -> str:
        """Return the whole report as HTML. Raises JournalError."""
        return render_page(self._read(status)[0])

    def badge(self, status: AgentStatus, shard: str = "", function: str = "") -> str:
        """Return the badge of one shard and function as SVG. An empty name stands for all.

        Raises NothingToReport for an unknown name, and JournalError.
        """
        known = self._read(status)[0].levels
        levels = [one for one in known if shard in ("", one.shard) and function in ("", one.function)]
        if not levels and (shard or function):
            names = ", ".join(f"{one.function} on {one.shard}" for one in known)
            raise NothingToReport(f"there is no such shard or function; there are: {names}")
        return render_badge(
            " ".join(filter(None, [shard, function, f"availability {DAYS}d"])), levels, self._failing
        )

    def _read(self, status: AgentStatus) -> tuple[LevelReport, str]:
        now = self._clock()
        failing = {
            (shard, one.function)
            for one in status.incidents
            if one.resolved_wall is None
            for shard in one.shards
        }
        if self._latest is None or abs(now - self._read_wall) >= RENEW_S or failing != self._failing:
            shards = [shard.name for shard in status.shards]
            with follow(self._journal) as journal:
                objectives, _ = stored_objectives(journal)
                is_behind = progress_of(journal).summed_wall < now - UNSUMMED_MAX_S
                report = level_report(
                    journal, recent_days(DAYS, now), objectives, shards, stored_only=is_behind
                )
            self._latest, self._read_wall, self._failing = (
                (report, render_days(report, failing)),
                now,
                failing,
            )
        return self._latest
