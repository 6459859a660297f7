"""Keeps the maintenance windows of an agent in its journal.

There, commands in other processes start, plan and end them.
`canary maintenance` writes a window to the journal, and the running agent looks for changes every two
seconds. So they need no connection to each other, and an agent that was killed or restarted finds its windows
again.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio
from msgspec import Struct

from canary.config import RecurringMaintenance
from canary.config.maintenance import RECURRING_MAX_S
from canary.events import MaintenanceChanged, MaintenanceWindow
from canary.journal.polling import polling
from canary.journal.reader import Follower
from canary.journal.rows import WINDOW_NOTE
from canary.judge.incident.maintenance import coming_windows
from canary.supervision import isolated, keep_running

CHECK_S = 2.0
"""Pause between two looks for windows that begin or end.

It is shorter than the default pause allowance, before which nothing pages.
"""

READ_S = 5.0
"""A disk that does not answer within this time is tried again later.

Until then the known windows continue, and end in time.
"""

DURATION_MAX_S = 7 * 86400.0
"""The longest maintenance. No alert is sent meanwhile, so a forgotten one must end by itself."""

KEPT_S = RECURRING_MAX_S
"""How long a window that is over stays in the journal.

A recurring one that was ended early must not begin again.
"""

PART = "maintenance"

STORED, RECURRING, SHARDS = WINDOW_NOTE, "maintenance.recurring", "maintenance.shards"
"""Names of notes in the journal. The id of the window is appended to the first."""

SHARING = "maintenance.sharing"
"""The note in which an agent that has peers stores a `SharedWindow` for each window."""


class SharedWindow(Struct, frozen=True):
    """How far a window, or its end, has reached the peers."""

    window: MaintenanceWindow
    lacking: tuple[str, ...]
    """The names of the peers that it has not reached."""
    is_spreading: bool
    """True if one of them answers."""


def agent_notes(recurring: Iterable[RecurringMaintenance], shards: Iterable[str]) -> Mapping[str, object]:
    """Return the notes that an agent stores for `canary maintenance`.

    They have its recurring maintenance, and the names of all shards.
    """
    return {RECURRING: tuple(recurring), SHARDS: tuple(shards)}


def known_shards(journal: Follower) -> tuple[str, ...]:
    """Return the names of all shards in the agent's configuration.

    Empty if it has not stored them; earlier versions do not.
    """
    return journal.notes(SHARDS, tuple[str, ...]).get("", ())


def read_windows(journal: Follower, now_wall: float) -> list[MaintenanceWindow]:
    """Return the maintenance windows that are in effect at `now_wall` or still to come, earliest first."""
    recurring = journal.notes(RECURRING, tuple[RecurringMaintenance, ...]).get("", ())
    return coming_windows(recurring, journal.notes(STORED, MaintenanceWindow).values(), now_wall)


def store_window(journal: Follower, window: MaintenanceWindow, now_wall: float) -> None:
    """Store a maintenance window, replacing one with the same id. The agent reads it within two seconds.

    Windows that ended more than KEPT_S before `now_wall` are deleted, if the journal has lasted so long
    since: `now_wall` may come from a wrong clock. Raises JournalUnwritable if the disk refuses the write.
    """
    kept_since_wall = now_wall - KEPT_S
    if (history := journal.clock_history()) is not None:
        first_walls = [first_wall for first_wall, _ in history.kept_times(KEPT_S)]
        kept_since_wall = min(kept_since_wall, *first_walls)
    old = {
        f"{STORED}{known.id}": None
        for known in journal.notes(STORED, MaintenanceWindow).values()
        if max(known.begin_wall, known.end_wall) < kept_since_wall
    }
    journal.write_notes(old | {f"{STORED}{window.id}": window})


def in_effect(windows: Iterable[MaintenanceWindow], now_wall: float) -> dict[str, MaintenanceWindow]:
    """Return the windows that include `now_wall`, by id."""
    return {window.id: window for window in windows if window.begin_wall <= now_wall < window.end_wall}


@dataclass(slots=True)
class MaintenanceReporter:
    """Reports to a running agent when a maintenance window in its journal begins or ends.

    `wall` returns the present Unix time. `known` are the windows that the journal contains at the start.
    """

    journal: Path
    wall: Callable[[], float]
    known: Sequence[MaintenanceWindow]
    _reported: dict[str, MaintenanceWindow] = field(default_factory=dict)
    """The windows that were reported as begun and not yet as ended."""

    async def run(
        self,
        report: Callable[[MaintenanceChanged], Awaitable[None]],
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Call `report` with an event when a maintenance window begins or ends, until cancelled.

        `task_status.started` is called after the windows that have already begun were reported.
        """
        with isolated(PART):
            await self._report_changes(report)
        task_status.started()
        await keep_running(PART, self._keep_reporting, report)

    async def _keep_reporting(self, report: Callable[[MaintenanceChanged], Awaitable[None]]) -> None:
        # First, so that a known window ends also if each read fails by a bug. It would hold back alerts for
        # ever.
        await self._report_changes(report)
        with polling(self.journal) as poller:
            while True:
                await trio.sleep(CHECK_S)
                with trio.move_on_after(READ_S):
                    self.known = await poller.read(partial(read_windows, now_wall=self.wall()), self.known)
                await self._report_changes(report)

    async def _report_changes(self, report: Callable[[MaintenanceChanged], Awaitable[None]]) -> None:
        # A change counts as reported only afterwards, so that a restart of this task repeats one that has
        # failed.
        current = in_effect(self.known, self.wall())
        for window in list(self._reported.values()):
            if window.id not in current:
                await report(MaintenanceChanged(window, over=True, at=trio.current_time()))
                del self._reported[window.id]
        for window in current.values():
            if self._reported.get(window.id) != window:
                await report(MaintenanceChanged(window, over=False, at=trio.current_time()))
                self._reported[window.id] = window
