"""The figures of a period, and whether its objectives were kept, from journals with real heartbeats."""

import pytest
from msgspec.structs import replace

from canary.config import Objectives
from canary.events import MaintenanceChanged, MaintenanceWindow
from canary.journal import follow
from canary.journal.sums.stored import PROGRESS_NOTE, progress_of
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import month_period
from canary.outputs.slo.records import ObjectiveResult
from tests.journal.several_agents import grouped, outage_away, write
from tests.outputs.records import FAR, closed, heartbeat, settled
from tests.outputs.report.outages import outage
from tests.outputs.slo.levels_rig import BAD_MINUTE, BEGIN_AT, TEN_MINUTES, beats, report_of, watched_journal
from tests.support.simulated_month import BEGIN_WALL, MONTH_S, OUTAGES, PLANNED, UNWATCHED, write_month


def test_a_minute_in_which_half_fails_uses_half_a_minute_of_the_budget(tmp_path):
    with follow(watched_journal(tmp_path, BAD_MINUTE)) as journal:
        reports = {goal: level_report(journal, TEN_MINUTES, Objectives(goal)) for goal in (0.9, 0.95, 0.99)}
    assert [report.result.name for report in reports.values()] == ["KEPT", "KEPT", "MISSED"]
    for (goal, report), used in zip(reports.items(), (0.5, 1.0, 5.0), strict=True):
        (level,) = report.levels
        assert (level.shard, level.function) == ("us-east", "text")
        assert (level.uptime.availability, level.uptime.down_s) == pytest.approx((0.95, 30.0))
        budget = level.availability_budget
        assert (budget.allowed_s, budget.used_share) == pytest.approx((600 * (1 - goal), used))
        assert budget.left_s == pytest.approx(600 * (1 - goal) - 30, abs=1e-6)


def test_a_period_that_was_not_watched_enough_is_not_kept(tmp_path):
    with follow(write(tmp_path / "canary.sqlite", beats([*range(121), *range(480, 600)]))) as journal:
        strict = level_report(journal, TEN_MINUTES, Objectives(0.99))
        lenient = level_report(journal, TEN_MINUTES, Objectives(0.99, watched=0.3))
    assert (strict.result, lenient.result) == (ObjectiveResult.UNKNOWN, ObjectiveResult.KEPT)
    assert strict.levels[0].uptime.unwatched_s == pytest.approx(360, abs=1)


def test_what_was_seen_to_fail_counts_however_little_was_watched(tmp_path):
    report = report_of(
        write(tmp_path / "canary.sqlite", beats(range(31), failing=range(31))), Objectives(0.99)
    )
    assert report.result is ObjectiveResult.MISSED
    assert report.levels[0].uptime.down_s == pytest.approx(15, abs=1)


def test_a_shard_or_a_journal_without_heartbeats_is_not_kept(tmp_path):
    report = report_of(watched_journal(tmp_path), Objectives(0.99), expected=["asia", "us-east"])
    assert [level.result for level in report.levels] == [ObjectiveResult.UNKNOWN, ObjectiveResult.KEPT]
    assert (report.result, report.levels[0].uptime.unwatched_s) == (ObjectiveResult.UNKNOWN, 600)
    assert report_of(write(tmp_path / "empty.sqlite", []), Objectives(0.99)).result is ObjectiveResult.UNKNOWN


def test_a_period_of_which_an_older_version_has_deleted_heartbeats_is_not_kept(tmp_path):
    with follow(watched_journal(tmp_path)) as journal:
        progress = replace(progress_of(journal), incomplete=TEN_MINUTES.span.begin_wall + 60)
        journal.write_notes({PROGRESS_NOTE: progress})
        (level,) = level_report(journal, TEN_MINUTES, Objectives(0.99)).levels
    assert (level.result, level.is_incomplete) == (ObjectiveResult.UNKNOWN, True)


def test_planned_work_is_counted_apart(tmp_path):
    begin_wall = TEN_MINUTES.span.begin_wall
    window = MaintenanceWindow("w1", begin_wall + 100, begin_wall + 220, (), "new disks")
    events = [
        *beats(range(100)),
        MaintenanceChanged(window, False, BEGIN_AT + 100),
        *beats(range(100, 220), failing=range(130, 190)),
        MaintenanceChanged(window, True, BEGIN_AT + 220),
        *beats(range(220, 600)),
    ]
    (level,) = report_of(write(tmp_path / "canary.sqlite", events), Objectives(0.999)).levels
    assert (level.result, level.uptime.availability, level.uptime.unwatched_s) == (
        ObjectiveResult.KEPT,
        1.0,
        0.0,
    )
    assert (level.planned.lasted_s, level.planned.down_s) == pytest.approx((120, 30), abs=1.5)
    assert level.planned.availability == pytest.approx(0.75, abs=0.01)


def test_latency_is_judged_and_split_by_region_pair_and_build(tmp_path):
    events = beats(range(540))
    for second in range(540, 600):
        of = heartbeat(second + 1, BEGIN_AT + second)
        slow = settled(of, FAR, latency_s=0.8)
        sender, receiver = (
            replace(slow.labels.sender, build="slow-2"),
            replace(slow.labels.receiver, region="eu"),
        )
        slow = replace(slow, labels=replace(slow.labels, sender=sender, receiver=receiver))
        events.append(closed(of, settled(of), slow))
    with follow(write(tmp_path / "canary.sqlite", events)) as journal:
        for share, result in ((0.9, ObjectiveResult.KEPT), (0.99, ObjectiveResult.MISSED)):
            (level,) = level_report(
                journal, TEN_MINUTES, Objectives(latency_s=0.5, latency_share=share)
            ).levels
            assert (level.result, level.latency_budget.reached) == (result, pytest.approx(0.95))
    slow, fast = pytest.approx(0.8, rel=0.05), pytest.approx(0.004, rel=0.05)
    assert [(one.receiver_region, one.latency.p99_s) for one in level.region_pairs] == [
        ("eu", slow),
        ("us-east", fast),
    ]
    assert [(one.build, one.latency.count) for one in level.builds] == [("good-1", 1140), ("slow-2", 60)]


def test_two_agents_of_one_region_count_once_and_fill_each_others_gaps(tmp_path):
    first = write(tmp_path / "first.sqlite", beats(range(420), failing=range(240, 300)))
    second = write(tmp_path / "second.sqlite", beats(range(180, 600), failing=range(240, 300)))
    with grouped(first, second) as journals:
        (level,) = level_report(journals, TEN_MINUTES, Objectives(0.9)).levels
    assert (level.uptime.deliveries.due, level.uptime.down_s) == pytest.approx((1200, 30))
    assert level.result is ObjectiveResult.KEPT


def test_an_incident_of_two_regions_is_listed_once_with_its_times(tmp_path):
    paths = write(tmp_path / "us.sqlite", outage()), write(tmp_path / "sg.sqlite", outage_away())
    with grouped(*paths) as journals:
        (incident,) = level_report(journals, TEN_MINUTES, Objectives()).incidents
        assert not level_report(journals, TEN_MINUTES, Objectives(), only=["asia"]).incidents
    assert (incident.to_page_s, incident.to_resolve_s) == (4.0, 63.0)


def test_the_availability_of_a_month_with_known_outages_is_the_true_one(tmp_path):
    write_month(tmp_path / "canary.sqlite", ["us-east"], regions=["us-east"])
    with follow(tmp_path / "canary.sqlite") as journal:
        report = level_report(journal, month_period("2026-11", BEGIN_WALL + 2 * MONTH_S), Objectives(0.999))
    (level,) = report.levels
    down_s = sum(len(seconds) * share for seconds, share in OUTAGES if seconds is not PLANNED)
    watched_s = MONTH_S - len(UNWATCHED) - len(PLANNED)
    assert 100 * level.uptime.availability == pytest.approx(100 * (1 - down_s / watched_s), abs=0.0001)
    found = level.uptime.down_s, level.uptime.unwatched_s, level.planned.lasted_s
    assert found == pytest.approx((down_s, len(UNWATCHED), len(PLANNED)), abs=2)
    assert report.result is ObjectiveResult.KEPT
    assert len(level.days) == 30
    assert {day.date: day.result for day in level.days if day.result is not ObjectiveResult.KEPT} == {
        "2026-11-03": ObjectiveResult.MISSED,
        "2026-11-10": ObjectiveResult.MISSED,
        "2026-11-11": ObjectiveResult.MISSED,
        "2026-11-25": ObjectiveResult.UNKNOWN,
    }
