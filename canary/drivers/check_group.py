"""Checks many sessions for signs of life from one task, because waking a task costs more than a check."""

from collections.abc import Callable
from math import floor

import trio
from trio.lowlevel import RunVar

SESSIONS_MAX = 50
"""The size of a group. The checks of more sessions would keep the agent busy for too long."""

Check = Callable[[], None]
"""Must neither wait nor raise."""


class CheckGroup:
    """Sessions that are checked at the same moments, `every_s` apart. Get one from `join_group`."""

    def __init__(self, every_s: float) -> None:
        self.sessions = 0
        """The number that have ever joined."""
        self._every_s = every_s
        self._phase = trio.current_time()
        self._checks: list[Check] = []
        self._is_running = False

    def add(self, check: Check) -> None:
        """Call `check` at each moment of the group, until it is removed."""
        self._checks.append(check)
        if not self._is_running:
            self._is_running = True
            trio.lowlevel.spawn_system_task(self._run, trio.current_time())

    def remove(self, check: Check) -> None:
        self._checks.remove(check)

    async def _run(self, from_at: float) -> None:
        while self._checks:
            intervals = floor((from_at - self._phase) / self._every_s) + 1
            await trio.sleep_until(self._phase + intervals * self._every_s)
            self._call_checks()
            # Also after a stall, a ping gets most of the interval for its answer.
            from_at = trio.current_time() + 0.75 * self._every_s
        self._is_running = False

    def _call_checks(self) -> None:
        for check in self._checks:
            check()


_NEWEST = RunVar[dict[float, CheckGroup]]("the newest group for each interval")


def join_group(every_s: float) -> CheckGroup:
    """Return a group with this interval that has room for one more session."""
    newest = _NEWEST.get({})
    _NEWEST.set(newest)
    if every_s not in newest or newest[every_s].sessions == SESSIONS_MAX:
        newest[every_s] = CheckGroup(every_s)
    newest[every_s].sessions += 1
    return newest[every_s]
