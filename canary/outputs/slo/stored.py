"""Keeps an agent's objectives in its journal, so that reports and the live page need no configuration file.

Those of a file take precedence, so that an old month can be judged by new objectives.
"""

from collections.abc import Mapping

from canary.config import Objectives
from canary.journal.group import JournalRecords
from canary.journal.maintenance import known_shards
from canary.journal.sums.reading import followers

NOTE = "objectives"


def objectives_note(objectives: Objectives) -> Mapping[str, object]:
    """Return the note that an agent stores at the start of each run."""
    return {NOTE: objectives}


def stored_objectives(journal: JournalRecords) -> tuple[Objectives, tuple[str, ...]]:
    """Return the objectives and the configured shards of the agent's last run.

    Of several journals, the first with objectives counts.
    """
    for follower in followers(journal):
        if (objectives := follower.notes(NOTE, Objectives).get("")) and objectives.is_set:
            return objectives, known_shards(follower)
    return Objectives(), ()
