"""`canary trace` finds a heartbeat of an incident, and says when the last failed heartbeat is not of the
latest one.
"""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from canary.cli.trace import trace
from canary.events import Change, IncidentChanged, Kind, trace_id
from canary.journal import open_journal
from tests.outputs.collector import Collector
from tests.outputs.records import WALL_OFFSET_S, failed, heartbeat, incident
from tests.outputs.traces.all_spans import refused_attempt

OLD = incident(resolved=True, name="old")
NEW = replace(
    incident(name="new"),
    kind=Kind.DETACHED,
    examples=(),
    onset_wall=WALL_OFFSET_S + 900,
    opened_wall=WALL_OFFSET_S + 910,
)
CHANGES = [IncidentChanged(OLD, Change.RESOLVED, "", 160.0), IncidentChanged(NEW, Change.OPENED, "", 910.0)]


def traced(tmp_path: Path, events: list, *words: str) -> Result:
    with open_journal(tmp_path / "j.sqlite", "test", WALL_OFFSET_S) as journal:
        journal.append(events)
    return CliRunner().invoke(trace, [*words, "--journal", str(tmp_path / "j.sqlite")])


def flat(done: Result) -> str:
    return " ".join(done.output.split())


def test_an_incident_is_shown_by_one_of_its_heartbeats(tmp_path):
    done = traced(tmp_path, [failed(heartbeat()), *CHANGES], "old")
    assert done.exit_code == 0
    assert heartbeat().id in done.output
    assert "An example of incident old (undelivered, resolved)." in flat(done)


@pytest.mark.parametrize(
    ("word", "why"),
    [
        ("new", "incident new (detached, open) has no trace: it names no failed heartbeat"),
        ("old", "has no trace: its examples have no result yet, or were pruned"),
        ("--last-failed", "no heartbeat has failed, but there is the latest incident, new (detached, open)"),
    ],
)
def test_an_incident_without_a_trace_is_an_error_that_names_it(tmp_path, word, why):
    done = traced(tmp_path, CHANGES, word)
    assert done.exit_code == 2
    assert why in flat(done)


def test_the_last_failed_heartbeat_has_its_age_and_names_a_later_incident(tmp_path):
    said = flat(traced(tmp_path, [failed(heartbeat()), *CHANGES], "--last-failed"))
    assert (
        " ago, during incident old (undelivered, resolved). It does not belong to the latest incident, "
        "new (detached, open)"
    ) in said


ATTEMPT = refused_attempt()
OUTAGE = [
    failed(heartbeat()),
    ATTEMPT,
    IncidentChanged(replace(NEW, examples=(ATTEMPT.id,)), Change.OPENED, "", 910.0),
]


@pytest.mark.parametrize("word", ["new", "--last-failed", ATTEMPT.id, trace_id(ATTEMPT.id)])
def test_a_failed_attempt_is_shown_with_its_failing_stage(tmp_path, word):
    assert "FAILED handshake: HTTP 503" in flat(traced(tmp_path, OUTAGE, word))


@pytest.mark.parametrize(
    ("words", "sent"),
    [
        ([], [heartbeat().id, ATTEMPT.id]),
        (["new"], [ATTEMPT.id]),
        ([heartbeat().id], [heartbeat().id]),
        (["other"], []),
    ],
)
def test_the_traces_of_a_journal_an_incident_or_a_heartbeat_are_sent(tmp_path, words, sent):
    with Collector() as collector:
        done = traced(tmp_path, OUTAGE, *words, "--send", collector.endpoint)
    assert done.exit_code == (0 if sent else 2), done.output
    assert {span.trace_id for span in collector.spans} == set(map(trace_id, sent))


def test_sending_to_a_failing_collector_is_an_error(tmp_path):
    with Collector(lambda spans: 503) as collector:
        done = traced(tmp_path, OUTAGE, "--send", collector.endpoint)
    assert (done.exit_code, "HTTP 503" in done.output) == (3, True)
