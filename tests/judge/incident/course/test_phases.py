"""Tests the transitions between phases, and that nothing else writes a phase."""

import ast
from collections.abc import Iterator
from itertools import combinations_with_replacement
from pathlib import Path

import pytest
from msgspec.structs import replace

import canary
from canary.config import Detection
from canary.events import Alarm, Incident, IncidentId, Kind, Phase, Recovering, Tier
from canary.judge.incident.course.phases import (
    RELAPSE,
    PhaseSigns,
    as_failing,
    as_recovering,
    as_resolved,
    in_joint_phase,
    next_phase,
    phase_of,
)
from canary.judge.incident.first_record import blank_failure
from canary.judge.incident.plain import PlainFailures
from canary.outputs.briefing import briefing
from tests.outputs.records import trial

RECOVERY = Recovering(110.0, 170.0)
FAILING = replace(
    Incident.of(blank_failure(IncidentId("i1"), Kind.UNDELIVERED, 104.0)),
    shards=("us-east",),
    onset_wall=100.0,
    last_failure_wall=110.0,
)
PAUSED = replace(FAILING, has_paused=True)
RECOVERING = replace(FAILING, recovering=RECOVERY)
RESOLVED = replace(FAILING, resolved_wall=170.0)
IN_ORDER = FAILING, PAUSED, RECOVERING, RESOLVED


@pytest.mark.parametrize("before", [FAILING, PAUSED, RECOVERING], ids=phase_of)
def test_a_transition_leaves_nothing_of_the_phase_before(before):
    assert as_failing(before) == FAILING
    assert as_recovering(before, RECOVERY) == RECOVERING
    assert as_resolved(before, 170.0) == RESOLVED


@pytest.mark.parametrize(
    ("signs", "after_failing", "after_paused", "after_recovering"),
    [
        ("", "failing", "paused", "recovering"),
        ("has_failed", "failing", "failing", "failing"),
        ("has_failed is_proven", "failing", "failing", "failing"),
        ("has_failed is_quiet", "paused", "paused", "paused"),
        ("is_quiet", "paused", "paused", "recovering"),
        ("is_quiet is_proven", "recovering", "recovering", "recovering"),
        ("is_over", "resolved", "resolved", "resolved"),
    ],
)
def test_the_signs_decide_the_next_phase(signs, after_failing, after_paused, after_recovering):
    shown = PhaseSigns(*(name in signs.split() for name in PhaseSigns._fields))
    after = [next_phase(phase_of(before), shown).value for before in (FAILING, PAUSED, RECOVERING)]
    assert after == [after_failing, after_paused, after_recovering]


def test_a_resolved_incident_cannot_open_again():
    with pytest.raises(AssertionError):
        as_failing(RESOLVED)


def test_several_records_have_the_earliest_of_their_phases():
    for earlier, later in combinations_with_replacement(IN_ORDER, 2):
        assert in_joint_phase(later, [earlier, later]) == in_joint_phase(later, [later, earlier]) == earlier


def test_each_phase_follows_from_the_record():
    assert [phase_of(one) for one in IN_ORDER] == list(Phase)


def writers_in(path: Path) -> Iterator[str]:
    """Yield the functions that pass a field of the phase to `replace` or `Incident`."""
    fields, text = {"has_paused", "recovering", "resolved_wall"}, path.read_text()
    if not any(f"{field}=" in text for field in fields):
        return
    for function in ast.walk(ast.parse(text)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for call in (node for node in ast.walk(function) if isinstance(node, ast.Call)):
                makes_record = ast.unparse(call.func).endswith(("replace", "Incident", "FailureRecord"))
                if makes_record and fields & {keyword.arg for keyword in call.keywords}:
                    yield f"{path.stem}.{function.name}"


def test_one_function_writes_the_phase():
    """All others pass `**phase_fields(...)`."""
    writers = {name for path in Path(canary.__file__).parent.rglob("*.py") for name in writers_in(path)}
    without_transition = {"first_record.blank_failure", "incidents.shifted"}
    of_other_records = {"notifications.as_replaced", "notifications.notification_of", "absence.changes"}
    assert writers - without_transition - of_other_records == set()


def adopted_after_a_bug(failure: Incident) -> PlainFailures:
    plain = PlainFailures(Detection(), 0.0, lambda _: IncidentId("i2"))
    plain.adopt(failure, {})
    return plain


STOPPED = PAUSED, replace(PAUSED, unreached_nodes=("n1",)), replace(RECOVERING, left_nodes=("n1",))


@pytest.mark.parametrize("stopped", STOPPED)
def test_after_a_bug_an_alarm_makes_a_stopped_failure_fail_again(stopped):
    alarm = Alarm("us-east", Tier.PAGE, Tier.OK, 130.0, 1e9, 1.0, 125.0, ())
    failure, _ = adopted_after_a_bug(stopped).page(alarm)
    assert phase_of(failure) is Phase.FAILING
    assert briefing(failure) == briefing(FAILING)


@pytest.mark.parametrize("stopped", STOPPED)
def test_after_a_bug_a_failed_test_makes_a_stopped_failure_fail_again(stopped):
    plain = adopted_after_a_bug(stopped)
    assert list(plain.advance(120.0)) == []
    plain.observe(replace(trial(Kind.UNDELIVERED), due_at=125.0))
    assert list(plain.advance(126.0)) == [(replace(FAILING, last_failure_wall=125.0), RELAPSE)]
