"""Words a row of results as a *symptom*: what users suffer, such as `22% of messages do not arrive`.

A headline states the symptom of the *leading row*: that of connect, send, receive or history which hurts
most. `[is|was]` has the present and the past tense.
"""

from collections.abc import Sequence

from canary.events import Activity, ErrorCode, FailingDelivery, Incident, Kind, ResultRow, RowAlarm, RowState
from canary.functions import TEXT
from canary.judge.share.leading import has_share, leading_row
from canary.judge.share.rows import NOT_IN_TIME, counted_kinds
from canary.judge.share.sums import has_vacant_nodes
from canary.outputs.briefing.figures import result_rows
from canary.outputs.briefing.functions import function_symptom
from canary.outputs.briefing.rows import is_given_up, late_text, slow_text
from canary.outputs.briefing.wordings import ARE_SLOW, WORDINGS, code_text, in_tense, joined
from canary.outputs.text import percent

_SLOW_NOUNS = {
    Activity.CONNECT: "new connections",
    Activity.SEND: "sends",
    Activity.RECEIVE: "messages",
    Activity.HISTORY: "history reads",
}


def symptom_text(kind: Kind, is_over: bool = False, function: str = TEXT) -> str:
    """Return what users suffer from this kind of failure, such as `messages do not arrive`."""
    if function != TEXT:
        return function_symptom(function, kind, is_over)
    if kind is Kind.LATE:  # slow messages, which meet the deadline, raise this alarm too
        return in_tense(f"messages {ARE_SLOW}", is_over)
    return in_tense(f"{WORDINGS[kind].noun} {WORDINGS[kind].suffers}", is_over)


def rows_symptom(
    rows: Sequence[ResultRow], kind: Kind, is_over: bool = False, incident: Incident | None = None
) -> str:
    """Return the leading row as a clause, such as `33% of new connections fail (HTTP 502)`.

    `kind` is that of the alarm, which is described if no row fails. A spot check has no `incident`.
    """

    def is_share_known(row: ResultRow) -> bool:
        return incident is None or has_share(row, has_vacant_nodes(incident))

    row = leading_row(rows)
    if row is None:
        return symptom_text(kind, is_over)
    if row.state is RowState.SLOW:
        clause = in_tense(f"{_SLOW_NOUNS[row.activity]} {ARE_SLOW}", is_over)
        if is_share_known(row):
            clause = with_share(clause, row.share, is_peak=is_over and not row.is_steady)
        return joined(": ", clause, slow_text(row))
    clause = in_tense(_failure_words(row), is_over)
    if (counted := _counted_row(row, rows)) and is_share_known(counted):
        clause = with_share(clause, _failed_share(counted), is_peak=is_over and not counted.is_steady)
    if not is_given_up(row):
        clause = with_code(clause, row.code)
    if row.kind is Kind.LATE:
        return joined(": ", clause, late_text(row))
    return clause


def _failure_words(row: ResultRow) -> str:
    """Return the words for a failing row in both tenses, such as `sends [fail|failed]`."""
    assert row.kind is not None
    wording = WORDINGS[row.kind]
    if is_given_up(row):
        return f"{wording.noun} [get|got] no answer"
    has_missing_and_late = {kind for kind, _ in row.kinds} >= NOT_IN_TIME
    if row.kind in NOT_IN_TIME and has_missing_and_late:
        return f"{wording.noun} [do|did] not arrive in time"
    return f"{wording.noun} {wording.suffers}"


def _counted_row(row: ResultRow, rows: Sequence[ResultRow]) -> ResultRow | None:
    """Return the row that has the share for the words of `row`. None if there is no such share."""
    if not row.tests or row.kind is Kind.MISDELIVERED:  # a leak is no share of the deliveries
        return None
    if row.kind is Kind.LOST and (missing := _row_of_missing_messages(rows)):
        # `row` counts only the lookups of missing messages, so its share is not one of all messages. If all
        # missing messages are lost, the share of the missing ones is right. Otherwise none is known.
        return missing if row.failed == row.tests else None
    return row


def _row_of_missing_messages(rows: Sequence[ResultRow]) -> ResultRow | None:
    for row in rows:
        if row.kind is Kind.UNDELIVERED and row.alarm is RowAlarm.OWN and row.tests:
            return row
    return None


def _failed_share(row: ResultRow) -> float:
    return sum(count for kind, count in row.kinds if kind in counted_kinds(row)) / row.tests


def with_share(clause: str, share: float, is_peak: bool) -> str:
    """Put a share before the clause, unless it is 0. `is_peak` is True if the share was lower at times."""
    if not share:
        return clause
    if is_peak:
        return f"up to {percent(share)} of {clause}"
    return f"{percent(share)} of {clause}"


def with_code(clause: str, code: ErrorCode | None) -> str:
    error = code_text(code)
    return f"{clause} ({error})" if error else clause


def further_failures_text(incident: Incident) -> str:
    """Return a sentence about the failures of a resolved incident that its headline lacks, or no text.

    RESOLVED has no rows, and its reader may have been paged for any of these failures.
    """
    if incident.resolved_wall is None or not isinstance(incident.subject, FailingDelivery):
        return ""
    rows = result_rows(incident)
    leading = leading_row(rows)
    kind_in_headline = _described_kind(leading) if leading else incident.kind
    rows_by_kind = {_described_kind(row): row for row in rows if row.hurts}
    clauses = []
    for kind in (incident.kind, *incident.also):
        if kind not in (kind_in_headline, Kind.UNMEASURED):
            clauses.append(_past_symptom(kind, rows_by_kind.get(kind), incident))
    return f"Also: {'; '.join(clauses)}." if clauses else ""


def _past_symptom(kind: Kind, row: ResultRow | None, incident: Incident) -> str:
    if row:
        return rows_symptom([row], kind, is_over=True, incident=incident)
    if kind is Kind.LATE:  # slow and late messages raise the same alarm, and only a row shows which they were
        return "messages were slow or late"
    return symptom_text(kind, is_over=True)


def _described_kind(row: ResultRow) -> Kind | None:
    """Return the kind of alarm that the words for this row describe."""
    if row.state is not RowState.SLOW:
        return row.kind
    return Kind.UNREADABLE if row.activity is Activity.HISTORY else Kind.LATE
