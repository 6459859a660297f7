"""Outputs link to a trace only while the collector accepts traces."""

import threading
from random import Random

import pytest
from msgspec.structs import replace

from canary.events import Change, IncidentChanged, trace_id
from canary.journal import JournalUnwritable, open_journal
from canary.journal.group import JournalGroup
from canary.outputs.traces.collected import (
    NOT_TRIED,
    NOTE,
    collected_attempt_url,
    collected_url,
    has_collector,
    note_collector,
)
from canary.outputs.traces.exporter import Exporter, open_collector
from canary.outputs.traces.sampling import CURSOR, FAILED_CURSOR
from tests.journal.journals import full_disk
from tests.outputs.collector import Collector
from tests.outputs.records import (
    FAR,
    NEAR,
    WALL_OFFSET_S,
    closed,
    completed,
    failed,
    heartbeat,
    incident,
    slow_arrival,
)
from tests.outputs.traces.all_spans import refused_attempt
from tests.support.proving import HANG_S, wait_until

VIEW = "http://jaeger.example.com/{trace_id}"


@pytest.fixture
def journal(tmp_path):
    with open_journal(
        tmp_path / "journal", "demo", WALL_OFFSET_S, trace_view=VIEW, notes=NOT_TRIED
    ) as journal:
        yield journal


def test_a_link_leads_to_a_trace_as_soon_as_it_was_exported(journal):
    """Failed heartbeats have a cursor of their own, because they are exported first."""
    delivered, missed = closed(heartbeat(1)), failed(heartbeat(2))
    note_collector(journal, accepts=True)
    journal.append([delivered, missed])
    assert [collected_url(journal, one) for one in (delivered, missed)] == ["", ""]
    journal.advance_cursor(FAILED_CURSOR, 2)
    links = ["", VIEW.format(trace_id=heartbeat(2).trace_id)]
    assert [collected_url(journal, one) for one in (delivered, missed)] == links
    journal.advance_cursor(CURSOR, 1)
    assert collected_url(journal, delivered) == VIEW.format(trace_id=heartbeat(1).trace_id)
    note_collector(journal, accepts=False)
    assert collected_url(journal, delivered) == ""


def test_a_success_that_is_not_exported_has_no_link_until_another_agent_exports_its_failure(tmp_path):
    """Each agent exports its own spans, and decides by its own result."""
    options = {"trace_view": VIEW, "trace_successes": 0.0}
    here, away = tmp_path / "here", tmp_path / "away"
    with (
        open_journal(here, "demo", WALL_OFFSET_S, **options) as own,
        open_journal(away, "demo", WALL_OFFSET_S, **options) as other,
    ):
        own.append([closed(heartbeat(1))])
        for cursor in (CURSOR, FAILED_CURSOR):
            own.advance_cursor(cursor, 1)
        other.append([failed(heartbeat(1))])
        group = JournalGroup({here: own, away: other})
        assert collected_url(group, failed(heartbeat(1))) == ""
        other.advance_cursor(FAILED_CURSOR, 1)
        assert collected_url(group, failed(heartbeat(1))) == VIEW.format(trace_id=heartbeat(1).trace_id)


def test_a_collector_whose_state_stays_the_same_causes_no_write(journal):
    for accepts in (True, False):
        note_collector(journal, accepts)
        with full_disk(journal._database.path):
            note_collector(journal, accepts)
            with pytest.raises(JournalUnwritable):
                note_collector(journal, not accepts)


def test_the_exported_traces_of_an_earlier_version_have_links(journal):
    """It has stored no note about the collector."""
    journal.write_notes({NOTE: None})
    assert has_collector(journal)


def test_the_exporter_notes_whether_the_collector_accepts_traces_also_while_it_has_none_to_send(journal):
    said, stop, collector = [], threading.Event(), Collector()
    with collector:
        to = open_collector(collector.endpoint, "http/protobuf")
        exporter = Exporter(journal, to, 1.0, stop, said.append, Random(1), parent=None, probe_every_s=0.05)
        thread = threading.Thread(target=exporter.run, args=(False,))
        assert not has_collector(journal)
        thread.start()
        wait_until(lambda: has_collector(journal))
    wait_until(lambda: not has_collector(journal))
    with collector:
        wait_until(lambda: has_collector(journal))
        stop.set()
        thread.join(HANG_S)
    assert ["does not accept traces" in said[0], said[1:]] == [True, ["the collector accepts traces again"]]
    assert not collector.spans


def test_a_refused_empty_request_changes_nothing(journal):
    """Servers should accept it, but need not."""
    note_collector(journal, accepts=True)
    with Collector(lambda spans: 400) as collector:
        to = open_collector(collector.endpoint, "http/protobuf")
        exporter = Exporter(journal, to, 1.0, threading.Event(), pytest.fail, Random(1), parent=None)
        exporter._probe()
        assert collector.requests
    assert has_collector(journal)


def test_an_attempt_is_exported_linked_and_pruned(journal):
    attempt = refused_attempt()
    journal.append([attempt])
    assert collected_attempt_url(journal, attempt.id) == ""
    with Collector() as collector:
        client = open_collector(collector.endpoint, "http/protobuf")
        assert Exporter(journal, client, 0.0, threading.Event(), print, Random(), None).run(True)
    assert [(span.name, span.failed) for span in collector.spans] == [("connect", True), ("handshake", True)]
    assert collected_attempt_url(journal, attempt.id) == VIEW.format(trace_id=trace_id(attempt.id))
    journal.prune(0.0, bytes_max=1)
    assert journal.attempt(attempt.id) is None


def exported(journal, successes: float) -> list:
    with Collector() as collector:
        client = open_collector(collector.endpoint, "http/protobuf")
        assert Exporter(journal, client, successes, threading.Event(), print, Random(), None).run(True)
    return collector.spans


@pytest.mark.parametrize("successes", [0.0, 1.0])
def test_a_slow_heartbeat_is_exported_with_an_error_although_it_was_in_time(journal, successes):
    journal.append([completed(heartbeat()), slow_arrival(heartbeat())])
    found = [
        (span.name, span.attributes.get("canary.route.receiver"), span.failed)
        for span in exported(journal, successes)
    ]
    assert found == [
        ("heartbeat", None, True),
        ("send", None, False),
        ("receive", NEAR, False),
        ("receive", FAR, True),
    ]


@pytest.mark.parametrize("successes", [0.0, 1.0])
def test_the_healthy_heartbeat_with_which_an_incident_compares_is_exported_once(journal, successes):
    comparing = replace(incident(), compared=(heartbeat(2).id, heartbeat(1).id))
    for event in (completed(heartbeat(1)), *[IncidentChanged(comparing, Change.UPDATED, "", 110.0)] * 2):
        journal.append([event])
    found = sorted((span.name, span.failed) for span in exported(journal, successes))
    assert found == [("heartbeat", False), ("receive", False), ("receive", False), ("send", False)]
