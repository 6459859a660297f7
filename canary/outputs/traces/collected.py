"""Decides whether an output links to a trace: only while the collector accepts traces.

Otherwise it names `canary trace`. The trace exporter notes in the journal whether the collector accepted its
last request, so an output never waits for the collector.
This module does not import trio, so that `canary incidents` starts fast.
"""

from canary.events import Closed
from canary.journal import Follower
from canary.journal.group import JournalGroup, JournalRecords
from canary.judge.failures import failures
from canary.outputs.traces.sampling import (
    ATTEMPTS_CURSOR,
    CURSOR,
    FAILED_CURSOR,
    PROBES_CURSOR,
    is_exported,
    is_round_exported,
)

NOTE = "traces.accepted"
"""Name of the exporter's note in the journal."""

NOT_TRIED = {NOTE: False}
"""The note of an agent that starts.

In its first seconds it links to no trace, because the collector may have ended meanwhile.
"""


def has_collector(journal: Follower) -> bool:
    """Return True if the collector accepted the last request of the agent's exporter.

    Also returns True for the journal of an earlier version, which has no note. Its cursors show which traces
    were accepted.
    """
    return journal.notes(NOTE, bool).get("", True)


def note_collector(journal: Follower, accepts: bool) -> None:
    """Note in the journal whether the collector accepts traces.

    Raises JournalUnwritable if the disk refuses the write.
    """
    # Most requests have the same result as the one before, and reading costs less than writing.
    if journal.notes(NOTE, bool).get("") is not accepts:
        journal.write_notes({NOTE: accepts})


def collected_round_url(journal: JournalRecords, name: str) -> str:
    """Return the URL that shows the round of probes `name`, as for `Follower.round`.

    It is empty if no collector has it.
    """
    if isinstance(journal, JournalGroup):
        return next((url for one in journal.journals if (url := collected_round_url(one, name))), "")
    done = [row.probed for row in journal.round(name) if row.position <= journal.cursor(PROBES_CURSOR)]
    is_collected = is_round_exported(done, journal.trace_successes) and has_collector(journal)
    return journal.trace_url(done[0].id) if is_collected else ""


def collected_attempt_url(journal: JournalRecords, name: str) -> str:
    """Return the URL that shows the attempt with this id or trace id.

    It is empty if no collector has it.
    """
    if isinstance(journal, JournalGroup):
        return next((url for one in journal.journals if (url := collected_attempt_url(one, name))), "")
    row = journal.attempt(name)
    if row is None or row.position > journal.cursor(ATTEMPTS_CURSOR) or not has_collector(journal):
        return ""
    return journal.trace_url(row.attempt.id)


def collected_url(journal: JournalRecords, closed: Closed) -> str:
    """Return the URL that shows the trace of a heartbeat, or an empty string if no collector has it."""
    if isinstance(journal, JournalGroup):
        # Each agent exports its own spans, so one of them is enough to open the trace.
        found = ((one, one.find(closed.heartbeat.id)) for one in journal.journals)
        return next((url for one, own in found if own and (url := collected_url(one, own))), "")
    cursor = FAILED_CURSOR if failures(closed) else CURSOR
    heartbeat = closed.heartbeat.id
    if not is_exported(closed, journal.trace_successes) or not journal.is_processed(heartbeat, cursor):
        return ""
    return journal.trace_url(heartbeat) if has_collector(journal) else ""
