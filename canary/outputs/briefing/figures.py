"""Chooses the figures that an incident states, before `rows.py` and `headline.py` word them.

An alert has a *row* of figures (`ResultRow`) for each activity: connect, send, receive and history. An
incident states the rows that the judge has measured, with two corrections: a row whose alarm another incident
has taken is left out, and an alarm that no row shows gets a row from the incident's own counts. The *leading*
row is the one that shows the incident's `kind`, which the judge has chosen as its title.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from canary.events import (
    ASPECTS,
    Activity,
    Aspect,
    FailingDelivery,
    FailureRecord,
    Incident,
    Kind,
    Rate,
    ResultRow,
    RowAlarm,
    RowState,
)
from canary.judge.place.incident_place import incident_place
from canary.judge.share.rows import ACTIVITIES, NOT_IN_TIME, alarmed_kinds
from canary.judge.share.sums import stated_rows

FAILED_SENDS = frozenset({Kind.REJECTED, Kind.UNACKED})


def result_rows(incident: Incident) -> tuple[ResultRow, ...]:
    """Return the rows of all shards of an incident: the latest, or the worst if its failure has stopped.

    A kind of failure that has an alarm is never missing from them, even if it has no figures.
    """
    measured = stated_rows(incident)
    if not isinstance(incident.subject, FailingDelivery):
        return measured
    kinds = (incident.kind, *incident.also)
    own_activities = {ACTIVITIES[kind] for kind in (*alarmed_kinds(incident), *kinds)}
    rows: dict[Activity, ResultRow] = {}
    for row in measured:
        # The row was measured while this incident had its alarm, which another incident has taken since.
        has_left_for_other_incident = row.alarm is RowAlarm.OWN and row.activity not in own_activities
        if not has_left_for_other_incident:
            rows[row.activity] = row
    for kind in kinds:
        activity = ACTIVITIES[kind]
        if kind is not Kind.UNMEASURED and not _shows(rows.get(activity), kind):
            rows[activity] = _row_of_alarm(incident, kind)
    return tuple(rows[activity] for activity in Activity if activity in rows)


def _shows(row: ResultRow | None, kind: Kind) -> bool:
    """Return True if a row shows an alarm of this kind. Any failing or slow row does, except for `LOST`."""
    if row is None or not row.hurts:
        return False
    return kind is not Kind.LOST or row.kind is Kind.LOST


def incident_leading_row(incident: Incident) -> ResultRow | None:
    """Return the row in the headline of a failure of delivery. None for any other subject."""
    is_of_delivery = isinstance(incident.subject, FailingDelivery)
    return row_of_kind(result_rows(incident), incident.kind) if is_of_delivery else None


def row_of_kind(rows: Iterable[ResultRow], kind: Kind) -> ResultRow | None:
    """Return the row with the figures of a kind of failure. None if its row shows only other kinds."""
    row = next((row for row in rows if row.activity is ACTIVITIES[kind] and row.hurts), None)
    if row is None or row_kind(row) in _alike(kind):
        return row
    counts = dict(row.kinds)
    if row.state is RowState.SLOW or kind not in counts:
        return None
    kinds = ((kind, counts.pop(kind)), *counts.items())
    return replace(row, kinds=kinds, code=None)


def row_kind(row: ResultRow) -> Kind | None:
    """Return the kind of alarm that the words for this row describe."""
    if row.state is not RowState.SLOW:
        return row.kind
    return Kind.UNREADABLE if row.activity is Activity.HISTORY else Kind.LATE


def _alike(kind: Kind) -> frozenset[Kind]:
    """Return the kinds that a row counts as one with this kind."""
    return next((kinds for kinds in (NOT_IN_TIME, FAILED_SENDS) if kind in kinds), frozenset({kind}))


def _row_of_alarm(incident: Incident, kind: Kind) -> ResultRow:
    """Return a row for an alarm that no measured row shows, from the incident's own counts.

    That is needed for the kinds that lookups find, such as `LOST`, and for a record without rows.
    """
    activity = ACTIVITIES[kind]
    # An incident of reads has `late_s` if they succeed, and only take too long.
    is_slowdown = kind is Kind.LATE or (kind is Kind.UNREADABLE and incident.late_s)
    if is_slowdown:
        row = ResultRow(activity, RowState.SLOW, latency_s=incident.late_s)
    else:
        rate = _rate_of_alarm(incident, kind)
        tests = rate.total if rate.missed else 0  # a row without tests is worded without figures
        row = ResultRow(activity, RowState.FAILING, tests, rate.missed, kinds=((kind, rate.missed),))
    # Lookups are counted over the whole incident. Their share is no peak, and needs no `up to`.
    counts_whole_incident = ASPECTS[kind] is Aspect.LOOK
    return replace(row, alarm=RowAlarm.OWN, is_steady=counts_whole_incident)


def _rate_of_alarm(incident: Incident, kind: Kind) -> Rate:
    """Return the incident's count for a kind, or 0 of 0 if it has none.

    It has one only for `incident.kind`, and only if that is `UNDELIVERED` or found by lookups.
    """
    if kind is not incident.kind:
        return Rate(0, 0)
    if kind is Kind.UNDELIVERED:
        return _delivery_rate(incident)
    if ASPECTS[kind] is not Aspect.LOOK:
        return Rate(0, 0)
    # `stored` and `replayed` count the lookups of messages that did not arrive, and how many were not found.
    of_missing_messages = incident.stored if kind is Kind.LOST else incident.replayed
    if kind is not Kind.STALE and of_missing_messages.missed:
        return of_missing_messages
    # Otherwise the messages did arrive live. The scope has their lookups, inside and outside its rules.
    return Rate.sum_of([*(rule.inside for rule in incident.scope.rules), incident.scope.outside])


def _delivery_rate(incident: Incident) -> Rate:
    if incident.has_stopped:
        return max(incident.worst, incident.deliveries, key=lambda rate: rate.share)
    return incident.current


def worst_and_mean(incident: Incident) -> tuple[Rate, Rate]:
    """Return the shares of failed deliveries that a report states. One with a total of 0 is not stated.

    A fault of the way in has none: the counts include the deliveries between the nodes, which no user gets.
    """
    if incident_place(incident).is_way_in:
        return Rate(0, 0), Rate(0, 0)
    return incident.worst, incident.deliveries


def probe_rate(part: FailureRecord) -> Rate:
    """Return how many tests of a function fail now, or have failed in all if that has stopped."""
    return part.current if part.current.missed and not part.has_stopped else part.deliveries
