"""Makes the file for the journal of a command that measures once: `canary check` and `canary gate`."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from shutil import rmtree

from canary.api.spot_check import require_new
from canary.journal import JournalError


@dataclass(slots=True)
class CommandJournal:
    """The path of one command's journal, and whether to keep the file afterwards."""

    path: Path
    is_kept: bool
    """False if the file is deleted at the end."""


@contextmanager
def journal_at(path: Path | None, command: str) -> Iterator[CommandJournal]:
    """Yield the journal for one run of `command`, which is `check` or `gate`.

    Without `path` it is in a temporary directory, which is deleted after the block unless the block sets
    `is_kept`. Raises JournalError if `path` exists, or if the directory cannot be created.
    """
    if path is not None:
        yield CommandJournal(require_new(path, command), is_kept=True)
        return
    try:
        folder = Path(tempfile.mkdtemp(prefix=f"canary-{command}-"))
    except OSError as error:
        reason = f"cannot write a temporary directory ({error.strerror})"
        raise JournalError(f"{reason}; set TMPDIR, or name a file with --journal") from error
    file = CommandJournal(folder / "journal.sqlite", is_kept=False)
    try:
        yield file
    finally:
        if not file.is_kept:
            rmtree(folder, ignore_errors=True)  # a reader's thread may still be removing SQLite's files
