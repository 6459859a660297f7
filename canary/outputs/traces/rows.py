"""Returns the spans that one row of the journal adds to its trace."""

from msgspec.structs import replace
from opentelemetry.sdk.trace import ReadableSpan

from canary.events import Closed
from canary.journal import Author, ClosedRow, Follower, TransitionRow
from canary.journal.rows import AttemptRow, ProbeRow
from canary.outputs.traces.attempts import attempt_spans
from canary.outputs.traces.builder import has_summary, spans_of, spans_since
from canary.outputs.traces.deploys import Deploys
from canary.outputs.traces.rounds import round_spans
from canary.outputs.traces.sampling import is_exported, is_round_exported

TracedRow = ClosedRow | ProbeRow | AttemptRow

ROOT_WAIT_S = 10.0
"""A failure of another agent's heartbeat waits so long for that agent's report that the root span shows it.

The report needs a heartbeat in each direction. Without it, the failure gets a root of its own.
"""


def shard_and_wall(row: TracedRow) -> tuple[str, float]:
    if isinstance(row, AttemptRow):
        return row.attempt.shard, row.attempt.at
    sent = row.closed.heartbeat if isinstance(row, ClosedRow) else row.probed
    return sent.shard, sent.due_wall


def waits_for_root(row: TracedRow | TransitionRow, journal: Follower, now_wall: float) -> bool:
    """Return True if it is not known yet where in its trace the spans of a row belong. See `ROOT_WAIT_S`."""
    if not isinstance(row, ClosedRow) or abs(now_wall - row.closed.at) >= ROOT_WAIT_S:
        return False
    return has_summary(row.closed) and not _with_report(row.closed, journal).reported_wall


def _with_report(closed: Closed, journal: Follower) -> Closed:
    # The report is in a later row.
    latest = journal.find(closed.heartbeat.id) if has_summary(closed) and not closed.reported_wall else None
    return replace(closed, reported_wall=latest.reported_wall) if latest else closed


def row_spans(
    row: TracedRow, journal: Follower, author: Author, successes: float, deploys: Deploys
) -> list[ReadableSpan]:
    """Return nothing for a success outside the share `successes`, and only the changes for a later result."""
    if isinstance(row, AttemptRow):
        return attempt_spans(row.attempt, author)  # the fleet has sampled these
    if isinstance(row, ProbeRow):
        return _probe_spans(row, journal, author, successes, deploys)
    before = journal.heartbeat_before(row.closed.heartbeat.id, row.position)
    if before is not None and is_exported(before, successes):
        return spans_since(row.closed, before, author, deploys)
    if not is_exported(row.closed, successes):
        return []
    return spans_of(_with_report(row.closed, journal), author, deploys)


def whole_trace(journal: Follower, name: str, deploys: Deploys) -> list[ReadableSpan]:
    """Return the spans of the heartbeat, round or attempt with this id or trace id, the top one first."""
    if row := journal.attempt(name):
        return attempt_spans(row.attempt, journal.author)
    if rows := journal.round(name):
        return round_spans([row.probed for row in rows], journal.author, deploys=deploys)
    closed = journal.find(name)
    return spans_of(closed, journal.author, deploys) if closed else []


def _probe_spans(
    row: ProbeRow, journal: Follower, author: Author, successes: float, deploys: Deploys
) -> list[ReadableSpan]:
    # The first failure of a round that was not sampled brings the earlier probes with it.
    rows = journal.round(row.probed.id)
    before = [one.probed for one in rows if one.position < row.position]
    if not is_round_exported([*before, row.probed], successes):
        return []
    later = [one.probed for one in rows if one.position > row.position]
    first = len(before) if is_round_exported(before, successes) else 0
    return round_spans([*before, row.probed, *later], author, range(first, len(before) + 1), deploys)
