"""Words a row of results as a *symptom*: what users suffer, such as `22% of messages do not arrive`.

A headline states the symptom of one kind of failure, with the figures of its row. `symptoms_text` lists the
others. `[is|was]` has the present and the past tense.
"""

from collections.abc import Sequence
from typing import NamedTuple

from canary.events import (
    ASPECTS,
    Activity,
    ErrorCode,
    FailingDelivery,
    Incident,
    Kind,
    ResultRow,
    RowAlarm,
    RowState,
)
from canary.events.alarms import APART_S
from canary.functions import TEXT
from canary.judge.share.leading import has_share, is_sample
from canary.judge.share.rows import NOT_IN_TIME, counted_kinds
from canary.judge.share.sums import has_vacant_nodes
from canary.outputs.briefing.figures import result_rows, row_kind, row_of_kind
from canary.outputs.briefing.functions import function_symptom
from canary.outputs.briefing.rows import is_given_up, late_text, slow_text
from canary.outputs.briefing.suspect_changes import SELDOM_TESTED
from canary.outputs.briefing.wordings import ARE_SLOW, WORDINGS, code_text, in_tense, joined
from canary.outputs.text import percent, time_text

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
    """Return a kind of failure as a clause, such as `33% of new connections fail (HTTP 502)`.

    It has no figures if no row shows that kind. A spot check has no `incident`.
    """

    def is_share_known(row: ResultRow) -> bool:
        if incident is None:
            return True
        # Calls are too few to show the worst time of a failure, unless all of them failed then.
        is_peak_unknown = is_over and is_sample(row) and row.share < 1
        return has_share(row, has_vacant_nodes(incident)) and not is_peak_unknown

    row = row_of_kind(rows, kind)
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


class _Span(NamedTuple):
    """The first and the last failure of one kind. A total outage counts as a kind of its own."""

    kind: Kind
    is_outage: bool
    begin_wall: float
    last_wall: float
    goes_on: bool


def symptoms_text(incident: Incident, shown_s: float) -> str:
    """Return a sentence about the kinds of failure that the headline does not cover, or no text.

    The headline has one kind, and the times of the whole incident. So if the kinds have had different times,
    each is listed with its own. RESOLVED lists the other kinds in any case, because it has no rows.
    """
    if not isinstance(incident.subject, FailingDelivery):
        return ""
    rows, spans = result_rows(incident), _spans(incident)
    is_resolved = incident.resolved_wall is not None
    kinds = [kind for kind in incident.also if kind is not Kind.UNMEASURED] if is_resolved else []
    texts = []
    if _are_apart(spans):
        texts.append(f"In order: {'; '.join(_span_text(span, incident, rows, shown_s) for span in spans)}.")
        kinds = [kind for kind in kinds if all(span.kind is not kind for span in spans)]
    stated = rows_symptom(rows, incident.kind, is_over=True, incident=incident)
    others = dict.fromkeys(_past_symptom(kind, rows, incident) for kind in kinds)  # some have the same words
    if clauses := [clause for clause in others if clause != stated]:
        texts.append(f"Also: {'; '.join(clauses)}.")
    return " ".join(texts)


def _spans(incident: Incident) -> list[_Span]:
    spans: dict[tuple[Kind, bool], _Span] = {}
    for episode in sorted(incident.episodes, key=lambda episode: episode.begin_wall):
        if episode.kind is not Kind.UNMEASURED:
            key = episode.kind, bool(episode.down_shards)
            begin_wall = spans[key].begin_wall if key in spans else episode.begin_wall
            goes_on = episode.is_present and not incident.has_stopped
            spans[key] = _Span(*key, begin_wall, episode.last_wall, goes_on)
    return list(spans.values())


def _are_apart(spans: Sequence[_Span]) -> bool:
    if len(spans) < 2:
        return False
    begins, ends = [span.begin_wall for span in spans], [span.last_wall for span in spans]
    has_ended_first = not all(span.goes_on for span in spans) and max(ends) - min(ends) > APART_S
    return has_ended_first or max(begins) - min(begins) > APART_S


def _span_text(span: _Span, incident: Incident, rows: Sequence[ResultRow], shown_s: float) -> str:
    shown_s = max(shown_s, incident.duration_s)
    begin = time_text(span.begin_wall, shown_s)
    end = time_text(span.last_wall, shown_s)
    if begin == end and not (span.goes_on or span.is_outage):  # a moment has no share
        return f"{_past_symptom(span.kind, (), incident)} at {begin}"
    # Such a test may not have been repeated: it is seldom made, or the agent could not make it.
    if ASPECTS[span.kind] in SELDOM_TESTED or incident.closed_in_doubt or incident.may_have_ended_later:
        end += " or later"
    when = f"since {begin}" if span.goes_on else f"from {begin} to {end}"
    if span.is_outage:
        to_shard = " to at least one shard" if len(incident.shards) > 1 else ""
        return in_tense(f"no test client [can|could] connect{to_shard} {when}", not span.goes_on)
    if span.goes_on:  # its row has the figures
        return f"{symptom_text(span.kind)} {when}"
    # A row has the figures of one kind, and until the failure stops only those of the present.
    row = row_of_kind(rows, span.kind) if incident.has_stopped else None
    is_own_row = row is not None and row_kind(row) is span.kind
    return f"{_past_symptom(span.kind, rows if is_own_row else (), incident)} {when}"


def _past_symptom(kind: Kind, rows: Sequence[ResultRow], incident: Incident) -> str:
    # Slow and late messages raise the same alarm, and only a row shows which they were.
    if kind is Kind.LATE and all(row_kind(row) is not kind for row in rows if row.hurts):
        return "messages were slow or late"
    return rows_symptom(rows, kind, is_over=True, incident=incident)
