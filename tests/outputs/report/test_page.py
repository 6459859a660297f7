"""The page of a report: its text, that text from outside cannot become markup in it, and its size."""

import re
from textwrap import fill

import pytest
from msgspec.structs import replace

from canary.events import (
    Activity,
    Attempted,
    Availability,
    Detached,
    Episode,
    Excuse,
    HeartbeatId,
    Kind,
    Operation,
    Rate,
    ResultRow,
    RowState,
    ShardResults,
    Skipped,
    Stalled,
    Verdict,
)
from canary.journal import follow
from canary.outputs.briefing import briefing
from canary.outputs.report.page import render_page
from canary.outputs.report.postmortem import render_postmortem
from canary.outputs.report.reading import incident_report, last_report
from canary.outputs.report.report import ExampleHeartbeat, Feature
from tests.outputs.records import (
    FAR,
    NEAR,
    WALL_OFFSET_S,
    closed,
    failed,
    heartbeat,
    incident,
    labels,
    settled,
)
from tests.outputs.report.html_pages import Elements, words_of
from tests.outputs.report.outages import built, journal_of, outage, outage_journal, plain_outage_report
from tests.support.golden import assert_golden


def test_the_page_of_a_period_shows_all_incidents_shards_agents_and_examples():
    beats = [failed(heartbeat(1, 1.0)), failed(heartbeat(2, 2.0)), closed(heartbeat(3, 3.0))]
    far = replace(beats[0].settled[1], labels=replace(labels("sg-2", "singapore", "sg-1"), shard="singapore"))
    beats[0] = replace(beats[0], settled=(beats[0].settled[0], far))
    events = [
        Stalled(4.0, 2.0, "no CPU"),
        Skipped(NEAR, 1, 1.0, 5.0, "no session", Excuse.NO_SESSION),
        Detached(FAR, 6.0, "closed"),
    ]
    report = replace(
        built(*events, *beats),
        agents=("eu", "us"),
        others=(incident(True), incident(name="i2")),
        examples=tuple(ExampleHeartbeat(one, one is not beats[2], "") for one in beats),
        dropped={"unwritten": 3, "refused_traces": 4},
        untold=5,
    )
    said = words_of(render_page(report))
    incidents, measured = said.index("Incidents of this time"), said.index("singapore received on")
    rest = said[incidents : said.index("What happened when")] + said[measured:]
    for number, beat in enumerate(beats, 1):
        rest = rest.replace(beat.heartbeat.trace_id, f"TRACE-{number}")
    assert_golden("report", "page of a period", fill(" ".join(rest.split()), 110))
    assert " agents stalled no CPU " in said  # the name of the lanes, and the first of them


def test_the_incident_is_tinted_and_its_page_has_a_line():
    """The page shows 180 s from 22:14:00. The incident lasted from 22:15 to 22:16."""
    report = plain_outage_report()
    late = replace(report.incident, paged_wall=report.incident.onset_wall + 30.0)
    page = render_page(replace(report, incident=late))
    assert '<i class="band" style="left:33.333%;width:33.334%">' in page
    assert '<i class="paged" style="left:50.0%">' in page


@pytest.mark.parametrize("is_steady", [True, False])
def test_an_incident_has_one_count_and_a_mean_only_if_that_is_far_below_its_peak(tmp_path, is_steady):
    row = ResultRow(
        Activity.RECEIVE, RowState.FAILING, 30, 20, kinds=((Kind.UNDELIVERED, 20),), is_steady=is_steady
    )
    whole = replace(
        incident(resolved=True),
        last_failure_wall=WALL_OFFSET_S + 149.0,
        worst=Rate(21, 31),
        deliveries=Rate(50, 100),
        measured=(ShardResults("us-east", (row,), (row,)),),
    )
    with follow(outage_journal(tmp_path)) as journal:
        report = incident_report(journal, whole)
    assert report.deliveries == Availability(50, 50)
    without_tooltips = re.sub("<title>.*?</title>", "", render_page(report))
    for said in (words_of(without_tooltips), render_postmortem(report)):
        assert re.findall(r"\b\d+(?: of |/)\d+\b(?! faster)", said.partition("Example traces")[0]) == [
            "20 of 30"
        ]
        assert ("on average 50% of the deliveries failed" in said) is not is_steady


def test_an_incident_of_reads_has_its_failed_read_and_no_chart_of_deliveries_that_worked(tmp_path):
    read = Attempted(
        HeartbeatId("e1.a.read-1"), Operation.READ, FAR, "", "us-east", "n2", 101, 102, "HTTP 503"
    )
    about = replace(incident(resolved=True), kind=Kind.UNREADABLE, examples=(read.id,))
    with journal_of(
        tmp_path, [read, *(closed(heartbeat(seq, float(seq))) for seq in range(90, 170))]
    ) as journal:
        report = incident_report(journal, about)
    said = words_of(render_page(report))
    assert "FAILED read: HTTP 503" in said
    assert not [words for words in ("Availability", "between nodes Of", "DELIVERED") if words in said]
    assert f"canary trace {read.id}" in render_postmortem(report)


def test_a_shard_that_was_down_has_the_chart_of_deliveries_even_without_a_mean_share(tmp_path):
    rows = (ResultRow(Activity.CONNECT, RowState.FAILING, 2, 2, kinds=((Kind.DETACHED, 2),)),)
    about = replace(
        incident(resolved=True),
        kind=Kind.DETACHED,
        deliveries=Rate(0, 0),
        worst=Rate(0, 0),
        measured=(ShardResults("us-east", rows, rows),),
        episodes=(Episode(Kind.DETACHED, 100.0, 160.0, False, down_shards=("us-east",)),),
    )
    with journal_of(tmp_path, [closed(heartbeat(seq, float(seq))) for seq in range(90, 170)]) as journal:
        assert "Availability" in words_of(render_page(incident_report(journal, about)))


def test_a_period_lists_only_attributes_that_separate_its_failures():
    shares = {("channel", "a"): 20, ("channel", "b"): 24, ("size", "large"): 40, ("size", "small"): 4}
    report = built(closed(heartbeat(1, 1.0)))
    features = tuple(Feature(literal, Rate(missed, 100)) for literal, missed in shares.items())
    said = words_of(render_page(replace(report, tried=replace(report.tried, features=features))))
    assert re.findall(r"\((\d+)/100\)", said) == ["40", "4"]


def test_only_a_served_page_links_to_the_live_page_and_to_other_incidents():
    report = replace(plain_outage_report(), others=(incident(name="i2"),))
    for link in ('<a href="./">Live page</a>', '<a href="incident?id=i2">'):
        assert link in render_page(report, is_served=True)
        assert link not in render_page(report)


def test_a_failed_and_a_delivered_heartbeat_are_drawn_span_by_span(tmp_path):
    beats = [closed(heartbeat(1, 1.0)), failed(heartbeat(2, 2.0)), failed(heartbeat(3, 3.0))]
    with journal_of(tmp_path, beats) as journal:
        page = render_page(last_report(journal, 60.0))
    assert page.count('class="waterfall failed"') == 1
    assert page.count('class="waterfall"') == 1
    assert page.count("audit replayed") == 1
    assert f'href="http://127.0.0.1:16686/trace/{heartbeat(2).trace_id}"' in page


def test_the_page_loads_nothing():
    page = render_page(plain_outage_report())
    assert "default-src 'none'" in page
    for tag, attributes in Elements(page).found:
        assert "src" not in attributes
        assert tag == "a" or attributes.get("href", "data:").startswith("data:")
    assert "@import" not in page
    assert set(re.findall(r"url\((.)", page)) == {"#"}


def test_a_period_without_failures_is_marked_as_well(tmp_path):
    with journal_of(tmp_path, [closed(heartbeat(seq, float(seq))) for seq in range(1, 30)]) as journal:
        said = words_of(render_page(last_report(journal, 29.0)))
    assert "WELL" in said
    assert "availability 100%: 58 of 58 deliveries in time" in said


def test_a_period_that_was_partly_watched_is_grey_and_not_green(tmp_path):
    with journal_of(tmp_path, [closed(heartbeat(seq, float(seq))) for seq in range(1, 8)]) as journal:
        page = render_page(last_report(journal, 3600.0))
    assert '<span class="badge unsure">PARTLY WATCHED</span>' in page
    assert "No incident in the 6 s that were watched between" in page
    assert "WELL" not in page


def test_the_log_of_a_day_or_more_has_dates(tmp_path):
    with journal_of(tmp_path, [*outage(), closed(heartbeat(1, 90_000.0))]) as journal:
        said = words_of(render_page(last_report(journal, 90_000.0)))
    assert "2023-11-14 22:15:04 UTC incident" in said
    assert briefing(incident(resolved=True), 90_000.0).headline in said
    assert " 11-15 " in said


def test_a_period_without_judged_deliveries_has_no_figure_and_is_not_marked_as_well(tmp_path):
    of = heartbeat(1, 1.0)
    with journal_of(tmp_path, [closed(of, settled(of, FAR, Verdict.VOID, None))]) as journal:
        report = last_report(journal, 10.0)
    assert report.headline.startswith("Nothing could be judged between 2023-11-14 22:13:11 UTC and")
    assert report.impact() == [("availability", "unknown", "no delivery was measured")]
    said = words_of(render_page(report))
    assert "WELL" not in said
    assert "what happened is not known" in said


def test_time_without_heartbeats_is_hatched_and_explained(tmp_path):
    beats = [closed(heartbeat(seq, float(seq))) for seq in (*range(1, 50), *range(150, 200))]
    with journal_of(tmp_path, beats) as journal:
        report = last_report(journal, 199.0)
    ((begin_s, end_s),) = [
        (one.begin_wall - WALL_OFFSET_S, one.end_wall - WALL_OFFSET_S) for one in report.silences
    ]
    assert (begin_s, end_s) == pytest.approx((50, 150), abs=2.1)
    page = render_page(report)
    assert 'class="silence"' in page
    assert "no heartbeats, so nothing is known" in page


def test_the_page_grows_with_the_plan_and_not_with_time(tmp_path):
    beats = [closed(heartbeat(seq, seq / 10)) for seq in range(1, 1000)]
    with journal_of(tmp_path, [*outage()[:-220], *beats]) as journal:
        assert len(render_page(last_report(journal, 1000 / 10))) < 60_000


def test_the_page_shows_what_happened_and_the_evidence():
    said = words_of(render_page(plain_outage_report()))
    for words in (
        briefing(incident(resolved=True)).headline,
        "PAGE undelivered",
        "the share that arrived intact and by the deadline",
        "✕ 17% 4 ms",
        "us-east-2 got build local-fanout, in place of good-1",
        "UNDELIVERED messages do not arrive live",
        "1 test client attached to us-east-2 (local-fanout, was good-1)",
    ):
        assert words in said
