"""The journal: an SQLite file in which an agent keeps the events that must survive a crash.

Each agent writes one file, through `open_journal` and `write_journal`. Traces, alerts, reports and commands
read it through `follow`, from other tasks or processes, each at its own pace and with its own cursor.
"""

from typing import TYPE_CHECKING, Any

from canary.journal.database import JournalDamaged, JournalError, JournalTimeout, JournalUnwritable
from canary.journal.reader import Follower, follow
from canary.journal.rows import Author, ClosedRow, Transition, TransitionRow, Unsettled

if TYPE_CHECKING:
    from canary.journal.thread import write_journal
    from canary.journal.writer import Journal, open_journal

__all__ = [
    "Author",
    "ClosedRow",
    "Follower",
    "Journal",
    "JournalDamaged",
    "JournalError",
    "JournalTimeout",
    "JournalUnwritable",
    "Transition",
    "TransitionRow",
    "Unsettled",
    "follow",
    "open_journal",
    "write_journal",
]


def __getattr__(name: str) -> Any:
    # Programs that only read a journal need neither trio nor the judge. Each takes longer to import than
    # everything else here.
    if name in ("Journal", "open_journal"):
        from canary.journal import writer

        return getattr(writer, name)
    if name == "write_journal":
        from canary.journal.thread import write_journal

        return write_journal
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
