"""Keeps a bug in the sums from stopping the rest of the journal.

Sums are written in the transaction of their rows. So a bug in them rolls back the rows too, and the journal
repeats the transaction while the sums pause. Afterwards they count the stored rows and have lost nothing. If
they fail again and again, the cause is probably in these rows. The journal then sets them aside: they stay
stored, but no sum contains them, so their time counts as not watched.
"""

import sqlite3
from collections.abc import Callable

from canary.journal.database import JournalDamaged, JournalError, JournalUnwritable

PAUSED_STEPS = 20
"""The steps that are left out after a failure. There is about one a second."""

FAILURES_MAX = 3
"""From this number of failures on, the rows that are not yet in the sums are set aside."""

RECOVERED_AFTER_STEPS = 300
"""After so many steps without a failure, the earlier failures no longer count."""


class SumsFailed(Exception):
    """Raised to roll back a transaction in which the sums have failed."""

    def __init__(self, guard: SumsGuard, bug: Exception) -> None:
        super().__init__(guard.part)
        self.guard, self.bug = guard, bug


class SumsGuard:
    """Runs the steps of one writer of sums, and counts its failures.

    Args:
        part: the name of the sums, for the operator.
        skip_rows: moves the progress of the sums past the rows on which they fail, within a transaction.
        can_repair: returns True if the journal would replace a damaged file now. If not, damage counts as a
            failure of the sums.
    """

    def __init__(
        self, part: str, skip_rows: Callable[[sqlite3.Connection], None], can_repair: Callable[[], bool]
    ) -> None:
        self.part, self.skip_rows, self._can_repair = part, skip_rows, can_repair
        self.failures = 0
        self._has_run = False
        self._good_steps = 0
        self._paused_steps = 0

    @property
    def keeps_failing(self) -> bool:
        return self.failures >= FAILURES_MAX

    @property
    def fails_without_old_rows(self) -> bool:
        """True if the sums have failed again after rows were set aside."""
        return self.failures > FAILURES_MAX

    @property
    def is_resuming(self) -> bool:
        """True until the first step has ended. That step counts the rows that an earlier run has left."""
        return not self._has_run

    def run[*Arguments](self, step: Callable[[*Arguments], None], *arguments: *Arguments) -> None:
        """Call `step(*arguments)`, unless the sums pause.

        Errors of the disk pass; any other one is raised as SumsFailed.
        """
        if self._paused_steps:
            self._paused_steps -= 1
            return
        try:
            step(*arguments)
        except JournalDamaged as damage:
            if self._can_repair():
                raise
            raise SumsFailed(self, damage) from damage
        except JournalError, JournalUnwritable, sqlite3.DatabaseError, OSError:
            raise
        except Exception as bug:
            raise SumsFailed(self, bug) from bug
        self._has_run = True
        self._good_steps += 1
        if self._good_steps == RECOVERED_AFTER_STEPS:
            self.failures = 0

    def resume_without_rows(self) -> None:
        """Note that the first step has failed, and that the rows of the earlier run were set aside."""
        self._has_run = True

    def pause(self) -> None:
        """Count a failure, and leave out the next steps."""
        self.failures += 1
        self._good_steps = 0
        self._paused_steps = PAUSED_STEPS
