"""The service levels of the last 30 days, for the live page and its badge."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from canary.functions import TEXT
from canary.journal import JournalError, follow
from canary.journal.sums.stored import progress_of
from canary.outputs.report.reading import NothingToReport
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import recent_days
from canary.outputs.slo.records import LevelReport, ObjectiveResult
from canary.outputs.slo.render import render_badge, render_page, short_result
from canary.outputs.slo.stored import stored_objectives
from canary.outputs.status.agent_status import AgentStatus
from canary.outputs.text import duration_text

DAYS = 30

RENEW_S = 60.0
"""The journal is read once in this time, and when an incident opens or ends."""

UNSUMMED_MAX_S = 300.0
"""Heartbeats that have no sums yet are counted, unless they span more than this: then an older journal is
still being summed.
"""


class ShardMonth(NamedTuple):
    """The availability of a shard's text messages in the last 30 days, for one cell of a table."""

    text: str
    """Such as `99.930%` or `not watched`."""
    result: ObjectiveResult
    note: str
    """What the figure alone would hide, such as `objective missed` or `partly watched`.

    Empty if there is nothing.
    """
    title: str
    """A sentence that explains the figure."""
    watched_s: float

    @property
    def is_too_early(self) -> bool:
        """True if too little was watched for a figure that stands for 30 days."""
        return 0 < self.watched_s < 3600


class _Reading(NamedTuple):
    report: LevelReport
    wall: float
    failing: set[tuple[str, str]]
    """The shards and functions that fail now.

    A month's figure hardly shows its first minutes, so they are marked.
    """


class RecentLevels:
    """Renders the service levels in the journal of a running agent. `clock` returns the present Unix time.

    The methods take the status of the agent, which names the shards that it watches.
    """

    def __init__(self, journal: Path, clock: Callable[[], float] = time.time) -> None:
        self._journal = journal
        self._clock = clock
        self._latest: _Reading | None = None

    def months(self, status: AgentStatus) -> dict[str, ShardMonth]:
        """Return the figure of each shard.

        There is none while the journal cannot be read, so that the live page still works.
        """
        try:
            reading = self._read(status)
        except JournalError:
            return {}
        months = {}
        for level in reading.report.levels:
            if level.function == TEXT:
                text, notes, result = short_result([level], reading.failing)
                watched = duration_text(level.uptime.watched_s)
                title = (
                    f"Text messages that arrived in time, in the {watched} that were watched in the "
                    f"last {DAYS} days."
                )
                months[level.shard] = ShardMonth(
                    text, result, ", ".join(notes), title, level.uptime.watched_s
                )
        return months

    def page(self, status: AgentStatus) -> str:
        """Return the whole report as HTML. Raises JournalError."""
        return render_page(self._read(status).report, is_served=True)

    def badge(self, status: AgentStatus, shard: str = "", function: str = "") -> str:
        """Return the badge of one shard and function as SVG.

        Without `shard`, it shows the worst one; without `function`, text messages. Raises NothingToReport for
        an unknown name, and JournalError.
        """
        reading = self._read(status)
        # A shard that was removed is not part of the present service.
        present = {one.name for one in status.shards}
        known = [level for level in reading.report.levels if level.shard in present or level.shard == shard]
        levels = [
            level for level in known if shard in ("", level.shard) and level.function == (function or TEXT)
        ]
        if not levels and (shard or function):
            names = ", ".join(f"{level.function} on {level.shard}" for level in known)
            raise NothingToReport(f"there is no such shard or function; there are: {names}")
        what = "text messages" if function in ("", TEXT) else function
        where = (
            f"worst of {len(levels)} shards" if len(levels) > 1 else "".join(level.shard for level in levels)
        )
        label = ", ".join(filter(None, [f"{what} in time", where, f"{DAYS} days"]))
        return render_badge(label, levels, reading.failing)

    def _read(self, status: AgentStatus) -> _Reading:
        now = self._clock()
        parts = [part for incident in status.incidents for part in incident.open_parts if part.is_failing]
        failing = {(shard, part.function) for part in parts for shard in part.shards}
        latest = self._latest
        if (
            latest and latest.failing == failing and abs(now - latest.wall) < RENEW_S
        ):  # the clock may be set back
            return latest

        shards = [shard.name for shard in status.shards]
        with follow(self._journal) as journal:
            objectives, _ = stored_objectives(journal)
            is_behind = progress_of(journal).summed_wall < now - UNSUMMED_MAX_S
            report = level_report(journal, recent_days(DAYS, now), objectives, shards, stored_only=is_behind)
        self._latest = _Reading(report, now, failing)
        return self._latest
