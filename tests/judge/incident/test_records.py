"""A failure, an incident and a function's part are three types with one stored format."""

import msgspec
from msgspec.structs import replace

from canary.events import FailureRecord, FunctionPart, Incident, IncidentId, Kind
from canary.judge.incident.first_record import blank_failure

EDIT = replace(blank_failure(IncidentId("i1"), Kind.UNDELIVERED, 20.0), onset_wall=10.0, function="edit")
TYPING = replace(EDIT, function="typing", kind=Kind.MISDELIVERED)
BOTH = replace(Incident.of(EDIT), parts=(FunctionPart.of(EDIT), FunctionPart.of(TYPING)), paged_wall=20.0)


def test_parts_that_were_stored_as_incidents_open():
    stored = msgspec.to_builtins(replace(BOTH, parts=(Incident.of(EDIT), Incident.of(TYPING))))
    assert msgspec.convert(stored, Incident) == BOTH


def test_a_judge_continues_a_failure_without_the_fields_of_its_alert():
    failure = replace(EDIT, by_shard=(EDIT,))
    incident = replace(Incident.of(failure), maintenance="upgrade")
    assert incident.by_shard == (Incident.of(EDIT),)
    assert FailureRecord.of(incident) == failure


def test_severity_and_a_corrected_clock_reach_the_parts():
    later = BOTH.shifted(5.0)
    assert (later.paged_wall, later.onset_wall, later.parts[1].onset_wall) == (25.0, 15.0, 15.0)
    assert [one.severity for one in (BOTH, BOTH.only(BOTH.parts[0]))] == [2, 1]
