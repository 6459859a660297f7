"""Adds the results of the heartbeats to an incident that lacks them, such as that of a function.

Alerts show these results (`measured`) as a table, with a row for sending, for connecting and so on. So an
alert about failing edits also shows whether text messages work.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from canary.events import FailingDelivery, FailureRecord, IncidentChanged
from canary.judge.bugs import Guard
from canary.judge.incident.diagnosis import Diagnosis


class TextRows:
    """`diagnosis` is that of the heartbeats. `carried` are the failures that an earlier run has left open."""

    def __init__(self, diagnosis: Guard[Diagnosis], carried: Iterable[FailureRecord]) -> None:
        self._diagnosis = diagnosis
        self._last_rows = {failure.id: failure.measured for failure in carried}
        """By open incident. The diagnosis needs them to compute the next ones."""

    def added_to(self, change: IncidentChanged) -> IncidentChanged:
        incident = change.incident
        last_rows = self._last_rows.pop(incident.id, ())
        has_own_rows = bool(incident.measured) and isinstance(incident.subject, FailingDelivery)
        if has_own_rows:
            return change
        incident = replace(incident, measured=last_rows)
        rows = self._diagnosis.call(Diagnosis.rows_beside, incident, change.at) or ()
        if incident.resolved_wall is None:
            self._last_rows[incident.id] = rows
        return replace(change, incident=replace(incident, measured=rows))
