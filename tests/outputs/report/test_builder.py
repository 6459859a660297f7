"""The figures of a report: what is counted, what is shown, and the limits."""

from random import Random

import pytest
from msgspec.structs import replace

from canary.events import (
    Blind,
    CanaryName,
    Change,
    Closed,
    Detached,
    Excuse,
    Flag,
    HeartbeatId,
    IncidentChanged,
    Oracle,
    Rate,
    Skipped,
    Verdict,
)
from canary.journal import follow, open_journal
from canary.outputs.briefing import briefing
from canary.outputs.report.builder import TEXT_MAX, TEXTS_SHOWN
from canary.outputs.report.page import render_page
from canary.outputs.report.reading import (
    MARGIN_S,
    NothingToReport,
    find_incident,
    incident_report,
    last_report,
    span_report,
)
from canary.outputs.report.report import ReportCell
from canary.outputs.report.steps import ChartStep
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.text import EXAMPLES_MAX
from tests.outputs.records import (
    FAR,
    NEAR,
    WALL_OFFSET_S,
    closed,
    failed,
    heartbeat,
    incident,
    incident_changed,
    labels,
    looked,
    maintenance,
    settled,
    silent,
)
from tests.outputs.report.outages import (
    VIEW,
    at,
    attached,
    built,
    journal_of,
    outage,
    outage_journal,
    outage_report,
    plain_outage_report,
)

# --- what is counted ----------------------------------------------------------------------------------------


def test_a_report_has_delivery_and_latency_from_region_to_region(tmp_path):
    results = []
    for seq in range(20, 60):
        beat = heartbeat(seq, float(seq))
        away = settled(beat, FAR, latency_s=0.1) if seq % 4 else settled(beat, FAR, Verdict.UNDELIVERED, None)
        results.append(closed(beat, settled(beat), replace(away, labels=labels("us-east-2", "singapore"))))
    with journal_of(tmp_path, results) as journal:
        report = last_report(journal, 100.0)
    assert {
        pair.receiver_region: (pair.deliveries.share, pair.latency.p50) for pair in report.region_pairs
    } == {
        "singapore": (0.75, pytest.approx(0.1, rel=0.05)),
        "us-east": (1, pytest.approx(0.004, rel=0.05)),
    }
    assert "✕ 75% <small>99 / 99 ms" in render_page(report).partition("Delivery between regions")[2]
    assert "Delivery between regions" not in render_page(plain_outage_report())


def test_an_incident_is_counted_from_its_onset_to_its_end_and_shown_with_a_margin():
    report = plain_outage_report()
    assert (report.shown.begin_wall, report.shown.end_wall) == (at(100 - MARGIN_S), at(160 + MARGIN_S))
    assert report.tried.heartbeats == Rate(50, 60)
    assert report.tried.deliveries == Rate(50, 120)
    assert sum(sum(step.verdicts.values()) for step in report.steps) == 2 * 180
    assert report.worst is not None
    assert report.worst.reach == 0.5


def test_the_impact_of_a_period_has_figures_with_their_notes():
    facts = {fact.name: (fact.value, fact.note) for fact in plain_outage_report().impact()}
    assert facts == {
        "availability": ("58%", "on us-east"),
        "deliveries failed": ("42%", "50 of 120"),
        "availability at its worst": ("50%", "at 22:15:00 UTC"),
    }


def test_an_incident_during_maintenance_is_reported_as_not_paged(tmp_path):
    silent_outage = [silent(event) if isinstance(event, IncidentChanged) else event for event in outage()]
    with journal_of(tmp_path, [maintenance(at=95.0), *silent_outage]) as journal:
        report = incident_report(journal, journal.incidents()[-1])
    assert "page" not in [entry.mark for entry in report.milestones]
    assert ", during maintenance. " in report.headline
    assert [entry.text for entry in report.story if entry.mark == "planned"] == [
        "Maintenance of us-east until 22:44:50 UTC, no alerts: new disks"
    ]
    page = render_page(report)
    assert "No alert was sent, because it began during maintenance" in page
    assert "the dashed line is the page" not in page


def test_an_incident_that_outlasted_its_maintenance_was_paged_at_the_end_of_it(tmp_path):
    late = replace(incident(resolved=True), paged_wall=WALL_OFFSET_S + 130.0)
    with journal_of(tmp_path, outage()) as journal:
        milestones = incident_report(journal, late).milestones
    assert [entry.wall for entry in milestones if entry.mark == "page"] == [late.paged_wall]


def test_a_heartbeat_that_was_closed_again_counts_once_as_known_last(tmp_path):
    """A heartbeat that was missing arrives late. Its later record replaces the earlier one."""
    of = heartbeat(120, 120.0)
    late = closed(of, settled(of), settled(of, FAR, Verdict.LATE, 7.0, upgrades=Verdict.UNDELIVERED))
    report = outage_report(tmp_path, late)
    assert report.tried.deliveries == Rate(50, 120)
    assert report.tried.kinds == {"undelivered": 49, "late": 1}


def test_a_missing_session_or_answer_counts_only_against_the_availability(tmp_path):
    of = [heartbeat(seq, float(seq)) for seq in (1, 2, 3)]
    verdicts = (Verdict.DETACHED, Verdict.VOID, Verdict.UNACKED)
    events = [
        closed(one, settled(one, FAR, verdict, None)) for one, verdict in zip(of, verdicts, strict=True)
    ]
    with journal_of(tmp_path, events) as journal:
        report = last_report(journal, 10.0)
    assert (report.tried.deliveries, report.tried.unjudged) == (Rate(0, 0), 3)
    assert report.headline.endswith(": availability 0%: 0 of 2 deliveries in time; 33% not watched.")
    assert [fact.value for fact in report.impact()] == ["0%", "100%", "0%"]


def test_an_open_incident_lasts_until_the_last_heartbeat_that_could_not_be_sent(tmp_path):
    beats = [closed(heartbeat(seq, float(seq))) for seq in range(80, 100)]
    skipped = [
        Skipped(NEAR, seq, float(seq), float(seq), "no session", Excuse.NO_SESSION) for seq in range(100, 130)
    ]
    with journal_of(tmp_path, [*beats, incident_changed(), *skipped]) as journal:
        report = incident_report(journal, journal.incidents()[-1])
    facts = {fact.name: (fact.value, fact.note) for fact in report.impact()}
    assert (facts["availability"][0], facts["deliveries failed"]) == ("0%", ("100%", "60 of 60"))
    assert report.is_watched
    assert not report.silences


def test_the_worst_moment_of_a_month_is_not_the_begin_of_a_step_of_its_chart(tmp_path):
    with follow(outage_journal(tmp_path)) as journal:
        worst = last_report(journal, 30 * 86400.0).worst_moment
    assert 100 <= worst.wall - WALL_OFFSET_S < 150
    assert worst.deliveries.share == 70 / 120  # half of the deliveries failed for 50 s of this minute


def test_each_cell_is_what_a_node_accepted_on_one_build_for_one_receiving_node():
    cells = {
        (cell.sender_build, cell.receiver_node): (cell.failed, cell.kinds)
        for cell in plain_outage_report().cells
    }
    assert cells == {
        ("good-1", "us-east-1"): (Rate(0, 60), {}),
        ("good-1", "us-east-2"): (Rate(50, 60), {"undelivered": 50}),
    }


def test_features_are_counted_only_if_they_distinguish_failed_deliveries():
    features = {feature.literal: feature.failed for feature in plain_outage_report().tried.features}
    assert features == {("same_node", "yes"): Rate(0, 60), ("same_node", "no"): Rate(50, 60)}


def test_flags_refusals_lookups_and_skipped_heartbeats_are_counted(tmp_path):
    one, two = heartbeat(1, 1.0), heartbeat(2, 2.0)
    twice = closed(
        one, settled(one, flags=frozenset({Flag.DUPLICATED})), looks=(looked(one, Oracle.STORED, False),)
    )
    refused = replace(
        closed(two, settled(two, FAR, Verdict.REJECTED, None)), answer="HTTP 503", node=None, build=None
    )
    with journal_of(
        tmp_path, [twice, refused, Skipped(NEAR, 3, 3.0, 1.5, "no session", Excuse.NO_SESSION)]
    ) as journal:
        tried = last_report(journal, 10.0).tried
    assert tried.kinds == {"duplicated": 1, "stale": 1, "rejected": 1}
    assert tried.answers == {"accepted": 1, "HTTP 503": 1}
    assert tried.look_ups == {"stored": Rate(1, 1)}
    assert tried.skipped == {"no session": 1}


# --- without a journal --------------------------------------------------------------------------------------


def lost(seq: int, *receivers: str) -> Closed:
    of = heartbeat(seq, float(seq))
    return closed(of, *(settled(of, CanaryName(name), Verdict.LOST, None) for name in receivers))


@pytest.mark.parametrize(
    ("verdicts", "reach"),
    [({"delivered": 1, "late": 1, "void": 5}, 0.5), ({"lost": 2}, 0.0), ({"void": 1, "detached": 1}, None)],
)
def test_the_reach_of_a_step_is_a_share_of_what_could_be_judged(verdicts, reach):
    assert ChartStep(0.0, verdicts, None, None).reach == reach


def test_only_the_counted_time_has_numbers_and_a_worst_moment():
    events = [
        event
        for second in (5.0, 45.0, 80.0)
        for event in (
            attached(NEAR, second, f"node-{second}", "good-1"),
            attached(NEAR, second + 0.5, f"node-{second}", "good-1"),  # renewed
            attached(FAR, second + 0.5, f"node-{second}", "good-1"),
            Detached(NEAR, second + 1, "closed"),
            Skipped(NEAR, 1, second, second, "no session", Excuse.NO_SESSION),
        )
    ]
    half = failed(heartbeat(45, 45.0))
    report = built(
        *events, lost(5, NEAR), half, closed(heartbeat(50, 50.0)), lost(80, NEAR), counted=(40, 60)
    )
    tried = report.tried
    assert (tried.heartbeats, tried.deliveries) == (Rate(1, 2), Rate(1, 4))
    assert report.watched_s == 20
    assert report.is_watched
    assert (tried.attached, tried.detached, tried.skipped) == (2, {"closed": 1}, {"no session": 1})
    assert report.worst is not None
    assert (report.worst.begin_wall, report.worst.reach) == (at(45), 0.5)
    assert [step.begin_wall for step in report.steps] == [at(5), at(45), at(50), at(80)]


def test_a_pause_is_unknown_time_only_if_it_is_longer_than_any_heartbeat_period():
    beats = [closed(heartbeat(seq, float(seq))) for seq in (0, 15, 32, 99)]
    gaps = [(one.begin_wall, one.end_wall) for one in built(*beats).silences]
    assert gaps == [(at(16), at(32)), (at(33), at(99))]


def test_the_time_is_watched_only_while_the_agents_of_all_regions_judge():
    beats = []
    for seq in range(100):
        of = heartbeat(seq, float(seq))
        away = replace(settled(of, FAR), labels=labels("us-east-2", "singapore"))
        beats.append(closed(of, settled(of), *([away] if seq < 40 else [])))
    regions = ("us-east", "singapore")
    assert built(*beats).watched_s == pytest.approx(100, abs=1)
    assert built(*beats, regions=regions).watched_s == pytest.approx(40, abs=1)
    assert built(*beats, regions=regions[::-1]).watched_s == pytest.approx(40, abs=1)


def test_a_delivery_without_a_verdict_is_judged_by_its_flags():
    of = heartbeat()
    void = settled(of, FAR, Verdict.VOID, None)
    twice = replace(void, flags=frozenset({Flag.DUPLICATED, Flag.CORRUPTED}))
    tried = built(closed(of, void, twice), shown=200.0, counted=(0, 200)).tried
    assert (tried.deliveries, tried.unjudged) == (Rate(1, 1), 1)


def test_rare_answers_are_counted_together_and_long_ones_cut_off():
    answers = ["x" * (TEXT_MAX + 50), "", *(f"HTTP {500 + number}" for number in range(TEXTS_SHOWN))]
    beats = [
        replace(closed(heartbeat(seq, 1.0)), answer=answer)
        for seq, answer in enumerate([*answers[:2], *answers])
    ]
    found = built(*beats).tried.answers
    assert list(found.items())[:3] == [("x" * TEXT_MAX, 2), ("no reason given", 2), ("HTTP 500", 1)]
    assert (len(found), found["others"]) == (TEXTS_SHOWN + 1, 2)


def test_latencies_within_a_region_and_between_regions_are_apart():
    of = heartbeat(1, 1.0)
    away = replace(settled(of, FAR, latency_s=0.2), labels=labels("us-east-2", "singapore"))
    report = built(closed(of, settled(of), settled(of, FAR), away))
    assert [(*feature.literal, feature.failed.total) for feature in report.tried.features] == [
        ("same_node", "no", 2),
        ("same_node", "yes", 1),
        ("same_region", "no", 1),
        ("same_region", "yes", 2),
    ]
    (step,) = report.steps
    assert step.same_region is not None
    assert step.cross_region is not None
    assert (step.same_region.count, step.cross_region.count) == (2, 1)
    assert (step.same_region.p99, step.cross_region.p50) == pytest.approx((0.004, 0.2), rel=0.05)


def test_the_headline_counts_incidents_and_own_blindness(tmp_path):
    events = [Blind(20.0, 10.0, "no network", False), Blind(40.0, 10.0, "no network", True)]
    with journal_of(tmp_path, [*outage(), *events]) as journal:
        headline = last_report(journal, 230.0).headline
    assert headline.startswith("1 incident between 2023-11-14 22:13:29 UTC and 22:17:19 UTC: ")
    assert headline.endswith(" in time, and this agent was blind for 30 s.")


def test_the_headline_has_the_time_that_was_watched(tmp_path):
    beats = [closed(heartbeat(seq, float(seq))) for seq in (*range(3000, 3007), *range(3590, 3601))]
    with journal_of(tmp_path, beats) as journal:
        report = last_report(journal, 3600.0)
    assert report.watched_s == pytest.approx(17, abs=0.1)
    assert not report.is_watched
    assert report.headline.startswith(
        "No incident in the 17 s that were watched between 2023-11-14 22:13:20 UTC and 23:13:20 UTC: "
    )


def test_the_example_of_a_success_arrived_everywhere_and_unchanged(tmp_path):
    beats = [heartbeat(seq, float(seq)) for seq in (1, 2, 3)]
    altered = replace(settled(beats[0]), flags=frozenset({Flag.CORRUPTED}))
    events = [closed(beats[0], altered), failed(beats[1]), closed(beats[2])]
    with journal_of(tmp_path, events) as journal:
        examples = last_report(journal, 60.0).examples
    assert [example.closed.heartbeat.seq for example in examples if not example.failed] == [3]


def test_times_in_a_report_of_a_day_or_more_have_dates(tmp_path):
    with journal_of(tmp_path, [*outage(), closed(heartbeat(1, 90_000.0))]) as journal:
        report = last_report(journal, 90_000.0)
    assert " between 2023-11-14 22:13:20 UTC and 2023-11-15 23:13:20 UTC: " in report.headline
    (worst,) = [fact.note for fact in report.impact() if fact.name == "availability at its worst"]
    assert worst.startswith("at 2023-11-14 22:")


# --- what is shown ------------------------------------------------------------------------------------------


def test_the_examples_are_those_of_the_incident_and_a_successful_heartbeat(tmp_path):
    named = replace(
        incident_changed(Change.OPENED, 104.0),
        incident=replace(
            incident(True), examples=(heartbeat(100).id, HeartbeatId("e1.gone.1"), heartbeat(103).id)
        ),
    )
    report = outage_report(tmp_path, named)
    assert [(example.closed.heartbeat.seq, example.failed) for example in report.examples] == [
        (100, True),
        (103, True),
        (150, False),
    ]
    assert report.examples[0].url == VIEW.replace("{trace_id}", heartbeat(100).trace_id)


def test_without_an_incident_the_first_failures_are_the_examples(tmp_path):
    with journal_of(
        tmp_path, [closed(heartbeat(1, 1.0)), failed(heartbeat(2, 2.0))], view="javascript:alert(1)"
    ) as journal:
        report = last_report(journal, 60.0)
    assert [(example.closed.heartbeat.seq, example.failed, example.url) for example in report.examples] == [
        (2, True, ""),
        (1, False, ""),
    ]
    assert (
        report.headline
        == "No incident in the 1 s that were watched between 2023-11-14 22:12:22 UTC and 22:13:22 UTC: "
        "availability 75%: 3 of 4 deliveries in time."
    )


def test_of_many_failures_the_first_ones_are_the_examples(tmp_path):
    beats = [failed(heartbeat(seq, float(seq))) for seq in range(1, 10)]
    with journal_of(tmp_path, [*beats, closed(heartbeat(10, 10.0)), closed(heartbeat(11, 11.0))]) as journal:
        examples = last_report(journal, 60.0).examples
    assert [example.closed.heartbeat.seq for example in examples] == [*range(1, EXAMPLES_MAX + 1), 10]


def test_latency_quantiles_are_exact_to_5_per_cent(tmp_path):
    random = Random(7)
    drawn = [random.lognormvariate(-4, 1) for _ in range(400)]
    events = [
        closed(of := heartbeat(seq, 1.0 + seq / 1000), settled(of, latency_s=took))
        for seq, took in enumerate(drawn)
    ]
    with journal_of(tmp_path, events) as journal:
        report = span_report(journal, TimeSpan(WALL_OFFSET_S + 1, WALL_OFFSET_S + 61))
    (step,) = report.steps
    assert step.same_region is not None
    for told, rank in ((step.same_region.p50, 199), (step.same_region.p95, 379), (step.same_region.p99, 395)):
        assert told == pytest.approx(sorted(drawn)[rank], rel=0.05)
    assert step.cross_region is None


def test_an_unknown_incident_is_an_error_that_lists_the_latest_ones(tmp_path):
    others = [replace(incident_changed(), incident=incident(name=f"i{number}")) for number in range(2, 8)]
    with (
        journal_of(tmp_path, [*outage(), *others]) as journal,
        pytest.raises(NothingToReport, match=r"no incident i9; the last ones are i3, i4, i5, i6, i7$"),
    ):
        find_incident(journal, "i9")


# --- bounds -------------------------------------------------------------------------------------------------


def test_an_empty_journal_raises_nothing_to_report(tmp_path):
    with journal_of(tmp_path, []) as journal:
        with pytest.raises(NothingToReport, match="no heartbeat yet"):
            last_report(journal, 60.0)
        with pytest.raises(NothingToReport, match="there was none"):
            find_incident(journal, "i1")


def test_an_open_incident_ends_with_the_journal(tmp_path):
    beats = [failed(heartbeat(seq, float(seq))) for seq in range(110, 131)]  # older ones were deleted
    with journal_of(tmp_path, [incident_changed(Change.OPENED, 104.0), *beats]) as journal:
        report = incident_report(journal, journal.incidents()[-1])
    assert (report.counted.end_wall, report.shown.end_wall) == (at(130), at(130))
    assert report.shown.begin_wall == at(99)
    assert briefing(report.incident).headline in report.headline
    assert [entry.mark for entry in report.milestones] == ["begin", "page"]


def test_an_incident_without_heartbeats_in_the_journal_is_reported(tmp_path):
    """The journal may have deleted them."""
    with journal_of(tmp_path, [incident_changed(Change.OPENED, 104.0)]) as journal:
        report = incident_report(journal, journal.incidents()[-1])
    assert (report.counted.end_wall, report.tried.heartbeats) == (at(104), Rate(0, 0))


def test_other_incidents_of_the_same_time_are_named(tmp_path):
    other = replace(incident_changed(Change.OPENED, 150.0), incident=incident(True, "i0"))
    report = outage_report(tmp_path, other)
    assert [one.id for one in report.others] == ["i0"]
    with journal_of(tmp_path, []) as journal:
        assert last_report(journal, 230.0).headline.startswith("2 incidents between ")
        assert [find_incident(journal, name).id for name in ("i0", "i1")] == ["i0", "i1"]


def test_an_incident_that_began_after_the_period_is_left_out(tmp_path):
    later = replace(incident(name="i5"), onset_wall=WALL_OFFSET_S + 400, opened_wall=WALL_OFFSET_S + 404)
    with journal_of(tmp_path, [*outage(), replace(incident_changed(at=404.0), incident=later)]) as journal:
        report = span_report(journal, TimeSpan(WALL_OFFSET_S + 20, WALL_OFFSET_S + 240))
    assert [one.id for one in report.others] == ["i1"]


def test_each_shard_has_its_own_cells():
    of = heartbeat(1, 1.0)
    lost = settled(of, FAR, Verdict.LOST, None)
    here = labels("us-east-2", build="good-2")
    away = replace(lost, labels=replace(here, shard="singapore"))
    cells = built(closed(of, replace(settled(of, FAR), labels=here), away)).cells
    assert cells == (
        ReportCell("singapore", "us-east-1", "good-2", "us-east", "us-east-2", Rate(1, 1), {"lost": 1}),
        ReportCell("us-east", "us-east-1", "good-2", "us-east", "us-east-2", Rate(0, 1), {}),
    )


def test_records_that_the_journal_lost_are_reported(tmp_path):
    path = tmp_path / "canary.sqlite"
    with open_journal(path, "test", WALL_OFFSET_S) as journal:
        journal.append([incident_changed()], lost=3)
    with follow(path) as follower:
        assert incident_report(follower, follower.incidents()[-1]).dropped == {"unwritten": 3}
