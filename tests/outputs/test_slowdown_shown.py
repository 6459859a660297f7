"""The live page, the report and the post-mortem call neither a slowdown nor a ticket a failed delivery."""

import pytest
from msgspec.structs import replace

from canary.events import (
    Activity,
    Availability,
    Kind,
    NodeCoverage,
    Rate,
    ResultRow,
    RowAlarm,
    RowState,
    ShardResults,
)
from canary.outputs.cell_reading import CellReading
from canary.outputs.page.grid import hour_bars
from canary.outputs.page.history import History
from canary.outputs.page.views import Views
from canary.outputs.region_matrix import slow_reading
from canary.outputs.report.page import render_page
from canary.outputs.report.postmortem import render_postmortem
from canary.outputs.report.reading import incident_report
from tests.outputs.page.states import attached, heard, status_of
from tests.outputs.page.views_rig import page
from tests.outputs.records import FAR, closed, heartbeat, incident, incident_changed, settled
from tests.outputs.report.html_pages import words_of
from tests.outputs.report.outages import journal_of

ROWS = (
    ResultRow(Activity.RECEIVE, RowState.SLOW, 20, slow=10, latency_s=3.0, usual_s=0.004, alarm=RowAlarm.OWN),
)
SLOWDOWN = replace(
    incident(),
    kind=Kind.LATE,
    stored=Rate(0, 0),
    replayed=Rate(0, 0),
    worst=Rate(0, 20),
    examples=(heartbeat(100).id,),
    trace_region="us-east",
    compared=(heartbeat(100).id, heartbeat(90).id),
    measured=(ShardResults("us-east", ROWS, ROWS),),
)
SLOW_CELL = CellReading(1.0, 3.0, 0.004, is_slow=True)


def slow_heartbeat(seq):
    beat = heartbeat(seq, float(seq))
    result = closed(beat, settled(beat), settled(beat, FAR, latency_s=3.0))
    return replace(result, slower_at=(FAR,))


@pytest.fixture(scope="module")
def report(tmp_path_factory):
    usual = [closed(heartbeat(seq, float(seq))) for seq in range(80, 100)]
    with journal_of(
        tmp_path_factory.mktemp("slow"), [*usual, *map(slow_heartbeat, range(100, 120))]
    ) as journal:
        return incident_report(journal, SLOWDOWN)


def test_the_matrix_of_a_report_has_the_latency_during_and_before_a_slowdown(report):
    assert [cell.reading for cell in report.cells] == [CellReading(1.0, 0.004), SLOW_CELL]
    assert "100% 4 ms 100% slow 3.0 s usually 4 ms" in words_of(render_page(report))


def test_the_report_of_a_slowdown_leads_with_its_latency(report):
    html = render_page(report)
    assert "receive 10 of 20 slow: 3.0 s, usually 4 ms" in words_of(html)
    assert html.index('class="plot chart') == html.index('class="plot chart latency')
    assert "<h3>Availability" not in html
    assert 'class="waterfall failed">\n<p class="fate">SLOW' in html


def test_the_post_mortem_of_a_slowdown_has_its_row_and_its_links(report):
    text = render_postmortem(report)
    assert text.startswith("# Slow on us-east")
    for words in ("| receive | 10 of 20 slow: 3.0 s, usually 4 ms", "the first slow test", "/search?", "..."):
        assert words in text


@pytest.mark.parametrize(
    "subject", [{"restarting": ("n1",)}, {"coverage": NodeCoverage("us-east", ("n1",), 3)}]
)
def test_a_ticket_about_nodes_claims_no_failed_test(tmp_path, subject):
    with journal_of(tmp_path, [closed(heartbeat(seq, float(seq))) for seq in range(90, 120)]) as journal:
        report = incident_report(journal, replace(incident(), is_ticket=True, **subject))
    top = words_of(render_page(report)).partition("What happened when")[0]
    assert "TICKET" in top
    for text in (top, render_postmortem(report)):
        assert not [word for word in ("failed", "undelivered", "missing") if word in text.lower()]


@pytest.mark.parametrize(
    ("is_ticket", "state", "tile"), [(False, "page", "slow"), (True, "ticket", "slow, ticket")]
)
def test_the_live_page_shows_a_slowdown_in_its_row_its_matrix_and_its_grid(tmp_path, is_ticket, state, tile):
    opened = replace(incident_changed(), incident=replace(SLOWDOWN, is_ticket=is_ticket))
    status = status_of(*attached(), *heard(1), *heard(2), opened)
    slow = replace(status.cells[1], latency_s=SLOW_CELL.latency_s, usual_s=SLOW_CELL.usual_s, is_slow=True)
    status = replace(status, cells=(status.cells[0], slow))
    said = words_of(page(Views(tmp_path / "none", History(tmp_path / "none")), "/", status))
    assert (status.state, status.shards[0].state) == (state, state)
    for words in ("receive 10 of 20 slow", "100% slow 3.0 s usually 4 ms", f"text {tile}", "All slow traces"):
        assert words in said


def test_the_last_hour_is_not_green_during_a_slowdown():
    parts = [(SLOWDOWN.onset_wall + after_s, Availability(10, 0)) for after_s in (-180, -60, 60)]
    assert [bar.look for bar in hour_bars(parts, [SLOWDOWN])] == ["whole", "some", "some"]


def test_a_pair_of_regions_is_slow_only_if_its_own_messages_are():
    assert slow_reading([CellReading(1.0, 0.004), SLOW_CELL], p99_s=2.9) == SLOW_CELL
    assert slow_reading([SLOW_CELL], p99_s=0.2) is None
