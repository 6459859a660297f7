"""Reads of the history that failed, which no sum has."""

import pytest
from msgspec.structs import replace

from canary.config import Objectives
from canary.events import Activity, Change, Episode, Kind, ResultRow, RowState, ShardResults
from canary.journal.sums.sum import Down
from canary.outputs.slo.failed_reads import beyond
from canary.outputs.slo.records import ObjectiveResult
from canary.outputs.slo.render import render_markdown, render_page
from tests.journal.several_agents import write
from tests.outputs.probes import all_nodes
from tests.outputs.records import WALL_OFFSET_S, incident_changed
from tests.outputs.slo.levels_rig import BEGIN_AT, beats, report_of


def failing_reads():
    """Return the end of an incident in which a third of the reads have failed for two minutes."""
    rows = (ResultRow(Activity.HISTORY, RowState.FAILING, 150, 50, kinds=((Kind.UNREADABLE, 50),)),)
    ended = incident_changed(Change.RESOLVED, 240.0)
    episode = Episode(Kind.UNREADABLE, WALL_OFFSET_S + 100.0, WALL_OFFSET_S + 220.0, is_present=False)
    incident = replace(
        ended.incident,
        kind=Kind.UNREADABLE,
        last_failure_wall=episode.last_wall,
        resolved_wall=WALL_OFFSET_S + 240.0,
        episodes=(episode,),
        measured=(ShardResults("us-east", rows, rows),),
    )
    return replace(ended, incident=incident)


def test_failed_reads_count_for_the_history_although_its_probes_have_worked(tmp_path):
    probes = [one for minute in range(10) for one in all_nodes("history", BEGIN_AT + 60.0 * minute)]
    report = report_of(write(tmp_path / "journal", [*beats(), *probes, failing_reads()]), Objectives(0.99))
    text, history = report.levels
    assert (text.uptime.availability, text.unread_s) == (1.0, 0.0)
    assert (history.uptime.down_s, history.result) == (pytest.approx(40, abs=1), ObjectiveResult.MISSED)
    assert "history reads failed, from" in render_markdown(report)


def test_without_probes_of_the_history_its_time_down_is_stated_beside_the_text(tmp_path):
    report = report_of(write(tmp_path / "journal", [*beats(), failing_reads()]), Objectives(0.99))
    assert [level.unread_s for level in report.levels] == [pytest.approx(40)]
    for document in (render_markdown(report), render_page(report)):
        assert "history reads were down for 0.7 min" in document


def test_a_failure_that_probes_or_another_incident_show_too_counts_once():
    reads = [Down(0, 100, 0.5), Down(80, 100, 0.5)]
    probes = [Down(20, 60, 0.25), Down(40, 60, 0.5), Down(200, 300, 1.0)]
    assert sum((last - first) * share for first, last, share in beyond(reads, probes)) == 20 * 0.75 + 40 * 0.5
