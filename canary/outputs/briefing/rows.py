"""The rows of a briefing: connect, send, receive and history, and one for each function that fails.

This module words each `ResultRow` that `figures.py` has chosen as a `BriefingRow`. The *leading* row is the
one that the headline states.

    connect   ok, 12 ms
    send      9 of 27 refused: HTTP 502
    receive   12 of 54 missing
    history   ok, 8 ms; has the missing messages

The last words come from the `Lookups`: canary searches the store for each message that did not arrive.
"""

from collections.abc import Sequence
from typing import NamedTuple, assert_never

from msgspec import Struct
from msgspec.structs import replace

from canary.events import (
    ASPECTS,
    Activity,
    Aspect,
    ErrorClass,
    ErrorCode,
    FailingDelivery,
    FailingFunction,
    FailingUsers,
    FailureRecord,
    Incident,
    Kind,
    NodeCoverage,
    PathEvidence,
    Rate,
    RestartingNodes,
    ResultRow,
    RoomPeople,
    RowState,
)
from canary.judge.share.leading import leading_row
from canary.outputs.briefing.figures import probe_rate, result_rows, row_of_kind
from canary.outputs.briefing.functions import names_slow_part
from canary.outputs.briefing.wordings import WORDINGS, code_text, joined, latency_text
from canary.outputs.text import one_line, quoted

ERROR_MAX = 250
"""The longest error text. It is long because the cause often follows an address and a status."""

MOSTLY = 2 / 3
"""A slow delivery is blamed on one part, such as the send, if that takes at least this share of its time."""


class BriefingRow(Struct, frozen=True):
    """One row as people see it, with its figures. The fields are those of `ResultRow`."""

    name: str
    """An `Activity`, the name of a function, or `users`."""
    state: RowState
    text: str
    """Such as `ok, 12 ms` or `9 of 27 failed: HTTP 502`."""
    tests: int = 0
    failed: int = 0
    slow: int = 0
    latency_s: float | None = None
    usual_s: float | None = None
    code: ErrorCode | None = None


class Lookups(NamedTuple):
    """What the store has of the messages that did not arrive."""

    rate: Rate = Rate(0, 0)
    """`total` were looked up, and the store has not returned `missed` of them."""
    stranded: int = 0
    """How many are stored on their sender's server, and not on their receiver's."""
    is_split: bool = False
    """True if reads have missed messages since the clients fell into groups, which may have own stores."""

    @classmethod
    def of(cls, incident: Incident) -> Lookups:
        # A message that is still searched counts as not found. Otherwise lost messages could read as stored.
        rate = Rate(incident.stored.missed + incident.unfound, incident.stored.total + incident.unfound)
        pattern = incident.pattern
        is_split = bool(pattern and pattern.groups and pattern.is_history_incomplete)
        return cls(rate, incident.stranded, is_split)


def incident_rows(incident: Incident) -> tuple[BriefingRow, ...]:
    """Return the rows of an incident. A ticket about nodes has none, because no test need have failed."""
    rows, has_gaps = result_rows(incident), _has_untested_nodes(incident)
    match subject := incident.subject:
        case FailingDelivery():
            return briefing_rows(rows, Lookups.of(incident), incident, has_gaps)
        case FailingFunction():
            function_rows = [_function_row(part, incident) for part in incident.by_function]
            return (*briefing_rows(rows, has_gaps=has_gaps), *function_rows)
        case FailingUsers(names=names, total=total):
            text = _with_error(f"{len(names)} of {total} failed", None, incident.reason)
            users_row = BriefingRow("users", RowState.FAILING, text, total, len(names))
            return (*briefing_rows(rows, has_gaps=has_gaps), users_row)
        case RestartingNodes() | NodeCoverage() | RoomPeople():
            return ()
        case _:
            assert_never(subject)


def _has_untested_nodes(incident: Incident) -> bool:
    """Return True if a known node has no test client, so that a row without failures shows nothing there."""
    if any(results.lost_nodes or results.untested_nodes for results in incident.measured):
        return True
    return bool(incident.vacant_nodes.missed or incident.down_nodes or incident.unreached_nodes)


def briefing_rows(
    rows: Sequence[ResultRow],
    lookups: Lookups | None = None,
    incident: Incident | None = None,
    has_gaps: bool = False,
) -> tuple[BriefingRow, ...]:
    """Word the rows. The row of the `incident`'s kind quotes an error, or else the one that hurts most.

    `has_gaps` is True if some nodes are not tested.
    """
    leading = row_of_kind(rows, incident.kind) if incident else leading_row(rows)
    reason, path = (incident.reason, incident.path) if incident else ("", None)
    worded = []
    for row in rows:
        if leading and row.activity is leading.activity:
            quote = row.reason or reason
        elif row.code:
            quote = ""  # the class of error is enough
        else:
            quote = row.reason
        text = joined("; ", _row_text(row, quote, has_gaps), _slow_part_text(row, path))
        figures = row.tests, row.failed, row.slow, row.latency_s, row.usual_s, row.code
        worded.append(BriefingRow(row.activity.value, row.state, text, *figures))
    if lookups is None or not (lookups.rate.total or lookups.is_split):
        return tuple(worded)

    if rows and rows[-1].activity is Activity.HISTORY:  # it is always the last
        history = _with_lookups(worded.pop(), rows[-1].kind, lookups)
    else:
        history = _with_lookups(BriefingRow(Activity.HISTORY.value, RowState.UNTESTED, ""), None, lookups)
    return (*worded, history)


def _with_lookups(reads: BriefingRow, kind: Kind | None, lookups: Lookups) -> BriefingRow:
    """Add to the row of the history whether it has the messages that did not arrive. `kind` is the row's."""
    missed, total = lookups.rate.missed, lookups.rate.total
    if missed or lookups.stranded:
        if missed:
            finding = f"lacks {missed} of {total} missing messages"
        else:
            finding = f"{lookups.stranded} of {total} missing messages are only on the sender's server"
        has_other_failure = reads.state is RowState.FAILING and kind is not Kind.LOST
        if has_other_failure:
            return replace(reads, text=f"{reads.text}; {finding}")
        return BriefingRow(reads.name, RowState.FAILING, finding, total, missed or lookups.stranded)
    if lookups.is_split:
        return BriefingRow(reads.name, RowState.FAILING, "some reads miss messages")
    # `has the missing messages` would contradict a row such as `3 of 9 missing after a reconnect`.
    shows_failed_lookups = kind is not None and ASPECTS[kind] is Aspect.LOOK
    if shows_failed_lookups:
        return reads
    if reads.state is RowState.UNTESTED:
        reads = replace(reads, state=RowState.OK, text="ok")
    return replace(reads, text=f"{reads.text}; has the missing messages")


def slow_text(row: ResultRow) -> str:
    """Return the latency beside the usual one, such as `3.0 s, usually 20 ms`. Empty if it is not known."""
    if row.latency_s is None:
        return ""
    if not row.usual_s:
        return latency_text(row.latency_s)
    return f"{latency_text(row.latency_s)}, usually {latency_text(row.usual_s)}"


def late_text(row: ResultRow) -> str:
    """Return `slow_text` for the late messages of a failing row. Empty if it has none."""
    if Kind.LATE not in dict(row.kinds) or row.latency_s is None:
        return ""
    # A latency near the usual one does not show how late they are.
    is_latency_of_late_messages = row.latency_s > 2 * (row.usual_s or 0.0)
    return slow_text(row) if is_latency_of_late_messages else ""


def _slow_part_text(row: ResultRow, path: PathEvidence | None) -> str:
    """Return which part of slow deliveries has grown. Empty if that was not measured."""
    if row.activity is not Activity.RECEIVE or row.state is not RowState.SLOW or row.latency_s is None:
        return ""
    grown_s = row.latency_s - (row.usual_s or 0.0)
    if path and path.usual_round_trip_s and path.round_trip_s - path.usual_round_trip_s >= MOSTLY * grown_s:
        return "mostly in the network's round trip"
    if row.send_share is None:  # other agents have sent them, so the time of the send is unknown
        return ""
    if row.send_share >= MOSTLY:
        return "mostly in the send"
    if row.send_share <= 1 - MOSTLY:
        return "mostly after the send"
    return "in the send and after it"


def _row_text(row: ResultRow, reason: str, has_gaps: bool) -> str:
    if row.state is RowState.UNTESTED:
        return "not tested"
    failures = _failures_text(row)
    if row.state is RowState.FAILING:
        return _with_error(joined(": ", failures, late_text(row)), row.code, reason)
    if row.state is RowState.SLOW:
        count = f"{row.slow} of {row.tests} slow" if row.tests else "slow"
        text = joined(": ", count, slow_text(row))
    else:
        latency = "" if row.latency_s is None else latency_text(row.latency_s)
        text = joined(", ", "ok where tested" if has_gaps else "ok", latency)
    return f"{text}; {failures}" if row.failed else text


def _failures_text(row: ResultRow) -> str:
    if len(row.kinds) != 1:
        counts = ", ".join(f"{count} {WORDINGS[kind].counted}" for kind, count in row.kinds)
        return f"{row.failed} of {row.tests} failed ({counts})"
    kind, count = row.kinds[0]
    if count == 0:  # an alarm without figures
        return f"messages {WORDINGS[kind].counted}" if ASPECTS[kind] is Aspect.LOOK else "failing"
    if is_given_up(row):
        return f"{row.failed} of {row.tests} clients without an answer"
    return f"{row.failed} of {row.tests} {WORDINGS[kind].counted}"


def is_given_up(row: ResultRow) -> bool:
    """Return True if canary has given up sessions that got no answer. The chat has not dropped them."""
    return row.kind is Kind.DETACHED and row.code == ErrorCode(ErrorClass.TIMEOUT)


def _with_error(text: str, code: ErrorCode | None, reason: str) -> str:
    error = quoted(reason, ERROR_MAX) if reason else code_text(code)
    return f"{text}: {error}" if error else text


def function_row_name(function: str) -> str:
    """Return the name of a function's row. Some functions have the name of an `Activity`."""
    is_taken = any(function == activity.value for activity in Activity)
    return f"{function} probe" if is_taken else one_line(function)


def _function_row(part: FailureRecord, incident: Incident) -> BriefingRow:
    name = function_row_name(part.function)
    rate = probe_rate(part)
    if incident.is_failing and not part.is_failing:
        return BriefingRow(name, RowState.OK, "ok again")
    if part.kind is Kind.UNMEASURED:
        return BriefingRow(name, RowState.UNTESTED, _with_error("not tested", None, part.reason))
    count = f"{rate.missed} of {rate.total} " if rate.missed else ""
    if part.kind is Kind.LATE:
        text = f"{count}late"
        if part.late_s:
            text += f": {latency_text(part.late_s)}"
        if names_slow_part(part.function) and part.reason:
            text = _with_error(f"{count}late", None, part.reason)
        return BriefingRow(name, RowState.FAILING, text, rate.total, rate.missed, latency_s=part.late_s)
    code = ErrorCode(ErrorClass.RATE_LIMIT, 429) if part.is_rate_limited else None
    text = _with_error(f"{count}failed" if count else "failing", code, part.reason)
    return BriefingRow(name, RowState.FAILING, text, rate.total, rate.missed, code=code)
