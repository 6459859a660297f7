"""Opens the journals that a command reads: one, or those of several agents as one."""

import shutil
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from canary.cli.console import exit_on_error, say
from canary.journal import Follower, JournalError, follow
from canary.journal.group import JournalGroup, JournalRecords

FULL_BYTES = 64 * 1024
"""With less free space, a transaction may not fit."""

INCOMPLETE = 3
"""Exit code of a command whose result lacks a journal that could not be read."""


def read_journals[T](paths: Sequence[Path], read: Callable[[JournalRecords], T]) -> tuple[T, int]:
    """Call `read` with the journals at `paths` as one, and return its result and the command's exit code.

    A journal that cannot be read is named on standard error, and `read` is called again without it; the exit
    code is then 3 (INCOMPLETE) instead of 0. If none can be read, the command exits with code 2.
    """
    left, code = list(dict.fromkeys(paths)), 0
    with exit_on_error():
        if len(left) == 1:
            with follow(left[0]) as follower:
                return read(follower.with_unwritten()), code
        while left:
            try:
                return _read_group(left, read), code
            except _UnreadableJournal as error:
                say(f"canary: {error}")
                left.remove(error.path)
                code = INCOMPLETE
    sys.exit(2)


class _UnreadableJournal(Exception):
    def __init__(self, path: Path, reason: JournalError) -> None:
        super().__init__(str(reason))
        self.path = path


def _read_group[T](paths: Sequence[Path], read: Callable[[JournalRecords], T]) -> T:
    with ExitStack() as stack:
        opened: dict[Path, Follower] = {}
        for path in paths:
            try:
                opened[path] = stack.enter_context(follow(path)).with_unwritten()
            except JournalError as error:
                raise _UnreadableJournal(path, error) from error
        try:
            return read(JournalGroup(opened))
        except JournalError as error:
            if error.path is None:
                raise
            raise _UnreadableJournal(error.path, error) from error


def full_disk_warning(paths: Sequence[Path]) -> str:
    """Return a warning if the disk of a journal is full, or else an empty text."""
    for path in paths:
        with suppress(OSError):
            usage = shutil.disk_usage(path)
            if usage.free < FULL_BYTES < usage.total:
                return (
                    f"the disk of {path} is full, so incidents may be missing; `canary status` asks the agent"
                )
    return ""


def paths_text(paths: Sequence[Path]) -> str:
    """Return the paths of journal files as one text, separated by commas, for an error message."""
    return ", ".join(map(str, paths))
