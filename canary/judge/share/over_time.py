"""Decides whether a row of this evaluation replaces the one that an incident has from earlier evaluations.

    row_of_alarm   What does a row show if its alarm is open, and its latest tests do not fail?
    worst_rows     What was the worst state of each row so far? Alerts show these once the failure has stopped

A row *hurts* if it is failing or slow, and *leads* if it hurts most. Its `alarm` is that of this incident
(`OWN`), that of another one (`OTHER`), or `NONE`.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from canary.events import Activity, Rate, ResultRow, RowAlarm, RowState
from canary.judge.record.rates import CHANGED, contrast
from canary.judge.share.leading import (
    TESTS_MIN,
    harm_within_row,
    is_about_equal,
    is_sample,
    leading_row,
)


def row_of_alarm(row: ResultRow, before: ResultRow | None) -> ResultRow:
    """Return the row to show for an activity with an open alarm: `row`, or else the previous one, `before`.

    `before` stays if `row` shows no failure, as after a restart of the agent. Only the incident decides that
    a failure is over.
    """
    if before is None or before.alarm is not RowAlarm.OWN:
        return row
    shows_failure = row.hurts and (row.tests >= TESTS_MIN or row.alarm is not RowAlarm.NONE)
    return row if shows_failure else before


def worst_rows(recent: Sequence[ResultRow], before: Sequence[ResultRow]) -> tuple[ResultRow, ...]:
    """Return the worst row of each activity, from the `recent` rows and the worst ones `before`.

    Together, the rows describe the time in which the incident was at its worst. For example, 90 % of the
    messages were missing, and now 20 % are. If 15 % of the sends now fail without an alarm, the row for send
    stays as it was at 90 %. With this incident's alarm for sends, the worse of the two would count.
    """
    earlier = _without_failures_of_other_incidents(before, recent)
    worst = {row.activity: row for row in earlier}
    for row in _contenders_for_worst(recent, earlier):
        worst[row.activity] = _worse_of(row, worst.get(row.activity))
    peak = leading_row(worst.values())
    for row in recent:
        if not row.hurts and _fills_gap(row, worst.get(row.activity), peak):
            worst[row.activity] = row
    return tuple(worst[activity] for activity in Activity if activity in worst)


def _contenders_for_worst(recent: Sequence[ResultRow], earlier: Sequence[ResultRow]) -> list[ResultRow]:
    """Return the recent rows that hurt, and may replace the worst row of their activity.

    These are the leading row, and those with the incident's alarm. Rows without an alarm count only while the
    incident is at its worst, that is, while no earlier row would lead.
    """
    leading = leading_row(recent)
    is_worst_time = leading is not None and leading_row([leading, *earlier]) is leading
    contenders = []
    for row in recent:
        is_beside_worst = is_worst_time and row.alarm is RowAlarm.NONE
        if row.hurts and (row is leading or row.alarm is RowAlarm.OWN or is_beside_worst):
            contenders.append(row)
    return contenders


def _fills_gap(row: ResultRow, known: ResultRow | None, peak: ResultRow | None) -> bool:
    """Return True if a row that does not hurt replaces `known`. `peak` leads among the worst rows."""
    if known is None:
        return True
    is_after_peak = peak is not None and row.from_wall > peak.until_wall  # it shows nothing about that time
    return known.state is RowState.UNTESTED and not is_after_peak


def _without_failures_of_other_incidents(
    before: Sequence[ResultRow], recent: Sequence[ResultRow]
) -> list[ResultRow]:
    """Leave out an earlier failure without an alarm if another incident now has the alarm for its row."""
    foreign = {row.activity for row in recent if row.alarm is RowAlarm.OTHER}
    kept = []
    for row in before:
        is_foreign_failure = row.activity in foreign and row.hurts and row.alarm is RowAlarm.NONE
        if not is_foreign_failure:
            kept.append(row)
    return kept


def _worse_of(row: ResultRow, known: ResultRow | None) -> ResultRow:
    """Return the worse of a new row and `known`, the worst so far.

    The result `is_steady` if the share has been about the same in all rows so far.
    """
    if known is None or not known.hurts:
        return replace(row, is_steady=True)
    # A row of calls grows with each further call: 3 of 4 may become 5 of 12. Its share varies by chance, and
    # the highest one would overstate the failure. So the row with more calls is preferred, unless the share
    # has fallen by more than chance.
    has_all_known_calls = is_sample(row) and row.kind is known.kind and row.from_wall <= known.from_wall
    if has_all_known_calls:
        if row.affected <= known.affected:  # the further calls have all worked, and may follow the repair
            return known
        if row.share >= known.share or not _has_share_changed(known, row):
            return replace(row, is_steady=known.is_steady)
    worse = max(known, row, key=lambda rival: (harm_within_row(rival), rival.affected))
    return replace(worse, is_steady=known.is_steady and is_about_equal(row.share, known.share))


def _has_share_changed(known: ResultRow, extended: ResultRow) -> bool:
    """Return True if the calls that `extended` adds to `known` fail at another rate, beyond chance."""
    further_failures = extended.affected - known.affected
    further_tests = max(extended.tests - known.tests, further_failures)
    return contrast(Rate(known.affected, known.tests), Rate(further_failures, further_tests)) >= CHANGED
