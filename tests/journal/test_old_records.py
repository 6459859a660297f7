"""Records of earlier versions are brought up to date when they are read."""

import msgspec
import pytest
from msgspec.structs import replace

from canary.events import Excuse, FunctionPart, Occasion, Rate
from canary.journal import follow
from canary.journal.old_records import decode_incident
from canary.journal.rows import transition_row
from tests.journal.journals import write_released
from tests.outputs.records import incident, incident_changed


def read(name: str, stored: object):
    return transition_row(1, 1.0, name, msgspec.json.encode(stored)).event


@pytest.mark.parametrize(
    ("reason", "cause"),
    [("no session", Excuse.NO_SESSION), ("the agent was late", Excuse.AGENT_LATE), ("something else", None)],
)
def test_a_skipped_heartbeat_gets_the_cause_that_its_reason_stood_for(reason, cause):
    assert read("skipped", {"sender": "a", "seq": 1, "due_at": 1, "at": 1, "reason": reason}).cause is cause


def test_a_change_gets_the_occasion_that_its_reason_stood_for():
    stored = incident_changed(reason="none of its routes is in the plan any more")
    assert read("incident", stored).occasion is Occasion.UNPLANNED


def test_without_a_last_failure_an_incident_and_its_parts_last_until_their_resolution():
    old = replace(incident(resolved=True), last_failure_wall=None)
    found = decode_incident(msgspec.json.encode(replace(old, parts=(FunctionPart.of(old),))))
    ends = [(one.ended_wall, one.duration_s) for one in (found, *found.parts)]
    assert ends == [(old.resolved_wall, 60)] * 2


@pytest.mark.parametrize(("worst", "current"), [(Rate(0, 0), Rate(8, 36)), (Rate(8, 36), Rate(0, 0))])
def test_the_mean_stands_for_the_present_share_only_if_no_other_was_stored(worst, current):
    stored = replace(incident(), deliveries=Rate(8, 36), worst=worst)
    assert decode_incident(msgspec.json.encode(stored)).current == current


def test_the_incidents_of_a_released_journal_have_a_last_failure(tmp_path):
    write_released(path := tmp_path / "old.sqlite", 8)
    with follow(path) as journal:
        incidents = journal.incidents()
    assert incidents
    assert all(one.onset_wall < one.last_failure_wall for one in incidents)
