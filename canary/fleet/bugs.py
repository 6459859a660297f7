"""Reports unexpected exceptions, so that a bug in one task does not end the monitoring of all shards.

A driver reports every failure of a chat as a DriverError. Any other exception is a bug in canary, in the
driver or in a library, even if an unusual answer of the chat triggered it. The task that calls the driver
catches it, passes it to `BugReporter`, and continues as if the call had failed. The facts about that failure
are marked as a `bug`, so that no shard is blamed for it.
"""

import sys
from collections.abc import Callable
from math import inf

import trio

from canary.drivers import DriverError, OwnFault, Part
from canary.errors import bug_text, innermost_errors
from canary.supervision import REPEAT_AFTER_S, current_supervisor

NO_THREAD = "can't start new thread"
"""The text of the RuntimeError that `threading.Thread.start` raises at the operating system's limit of
threads or processes.

Each lookup of a host name runs in a thread.
"""

PART = "calls of drivers"
"""The part under which the supervisor counts these bugs."""


def print_to_stderr(line: str) -> None:
    sys.stderr.write(f"{line}\n")


class DriverBug(DriverError):
    """An unexpected exception of a driver, as a DriverError. It does not count against the chat."""


class BugReporter:
    """Calls `say` with a line for the operator about each unexpected exception."""

    def __init__(self, say: Callable[[str], None] = print_to_stderr) -> None:
        self._say = say
        self._reported_at: dict[str, float] = {}

    def driver_error(self, error: Exception, task: str) -> DriverError:
        """Convert an exception of a driver to a DriverError, and report it if it is a bug.

        A DriverError, also one in an exception group, is returned as it is. If this machine has no thread
        left, the result is an OwnFault. Any other exception is a bug and becomes a DriverBug. `task` names
        what failed, for example `the session of canary us-east-1`.
        """
        causes = innermost_errors(error)
        unexpected = [cause for cause in causes if not isinstance(cause, DriverError)]
        if not unexpected:
            assert isinstance(causes[0], DriverError)
            return causes[0]
        bug = unexpected[0]
        if isinstance(bug, RuntimeError) and str(bug) == NO_THREAD:
            return OwnFault("this machine cannot connect: no thread is left to look up names", Part.MACHINE)
        supervisor = current_supervisor()
        if supervisor is not None:
            supervisor.count(PART)
        self.report(f"{task} failed because of a bug, and the agent continues: {bug_text(bug)}")
        return DriverBug(f"a bug in canary or its driver: {bug_text(bug)}")

    def report(self, line: str) -> None:
        """Pass on a line about a bug, unless it was passed on in the last minute."""
        now = trio.current_time()
        if now >= self._reported_at.get(line, -inf) + REPEAT_AFTER_S:
            self._reported_at[line] = now
            self._say(line)
