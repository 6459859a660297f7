"""Brings the records of earlier versions up to date when they are read.

A figure that was not stored stays empty: readers treat it as not measured. Old sums, the cursor of the traces
and the keys of alerts are handled by the modules that read them.
"""

import msgspec
from msgspec.structs import replace

from canary.events import (
    Excuse,
    FailureRecord,
    Incident,
    IncidentChanged,
    Occasion,
    Rate,
    RowAlarm,
    Rule,
    Scope,
    Skipped,
)
from canary.judge.place.evident import places_of
from canary.judge.place.incident_place import incident_place
from canary.judge.share.leading import leading_row
from canary.judge.share.sums import stated_rows

EXCUSES = {"no session": Excuse.NO_SESSION, "the agent was late": Excuse.AGENT_LATE}
OCCASIONS = {
    "still open when the agent was started again": Occasion.CARRIED,
    "none of its routes is in the plan any more": Occasion.UNPLANNED,
}
"""Old records have only a `reason`. These texts stay, also if the reasons are reworded."""


def up_to_date[T](event: T) -> T:
    """Return a stored event with the fields that this version would have given it."""
    if isinstance(event, Skipped) and event.cause is None:
        return replace(event, cause=EXCUSES.get(event.reason))
    if isinstance(event, IncidentChanged):
        occasion = event.occasion or OCCASIONS.get(event.reason)
        return replace(event, incident=_incident(event.incident), occasion=occasion)
    return event


def decode_incident(body: bytes) -> Incident:
    """Return the last state of an incident from its row."""
    return _with_place(_incident(msgspec.json.decode(body, type=Incident)))


def _incident(incident: Incident) -> Incident:
    return replace(_failure(incident), parts=tuple(map(_failure, incident.parts)))


def _failure[Record: FailureRecord](failure: Record) -> Record:
    last_failure_wall = failure.last_failure_wall or failure.resolved_wall or failure.counted_wall or None
    has_only_mean = not (failure.has_stopped or failure.worst.total or failure.current.total)
    return replace(
        failure,
        last_failure_wall=last_failure_wall,
        current=failure.deliveries if has_only_mean else failure.current,
    )


def _with_place(incident: Incident) -> Incident:
    """Give the scope the node that version 0.5.0 may have named only in a row."""
    if incident.resolved_wall is None:  # the next run locates it from its own tests
        return incident
    row = leading_row(stated_rows(incident))
    if row is None or row.node is None or row.alarm is not RowAlarm.OWN or _has_place(incident):
        return incident
    rate = Rate(row.affected, row.tests)
    rules = (Rule((place,), rate) for place in places_of(row.node, "receiver"))
    return replace(incident, scope=Scope(tuple(rules), Rate(0, 0)))


def _has_place(incident: Incident) -> bool:
    place = incident_place(incident)
    return bool(
        place.nodes or place.pattern or any(one.properties or any(one.regions) for one in place.paths)
    )
