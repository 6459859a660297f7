"""What the timeline counts, compared with a report over the same time."""

import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from canary.events import (
    NO_SESSION,
    Availability,
    Blind,
    Change,
    ClockWrong,
    Excuse,
    FailedElsewhere,
    Skipped,
    Verdict,
)
from canary.journal import follow, open_journal
from canary.outputs.page import history as history_module
from canary.outputs.page.history import History
from canary.outputs.report.reading import span_report
from canary.outputs.report.timeline import TimeSpan
from tests.journal.journals import without_sums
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
    settled,
)
from tests.outputs.report.outages import journal_of, outage

NOW = WALL_OFFSET_S + 280.0  # 22:18:00


def read(journal, clock=lambda: NOW):
    """Return a history that has read the whole journal."""
    history = History(journal._database.path, clock)
    while not history.read(journal):
        pass
    return history


def test_an_hour_has_the_steps_of_a_report_by_minute_and_begins_with_the_journal(tmp_path):
    with journal_of(tmp_path, outage()) as journal:
        past = read(journal, lambda: NOW - 7.0).period("hour")
        assert past.steps == span_report(journal, TimeSpan(NOW - 7200.0, NOW)).steps
    assert (past.shown.end_wall, past.shown.lasted_s, past.step_s) == (NOW - 7.0, 253.0, 60.0)
    assert past.read_from_wall < past.shown.begin_wall
    assert [incident.id for incident in past.incidents] == ["i1"]


def test_new_heartbeats_are_added_and_a_changed_verdict_replaces_the_old_one(tmp_path):
    of = heartbeat(10, 10.0)
    late = closed(of, settled(of), settled(of, FAR, Verdict.LATE, 7.0, upgrades=Verdict.UNDELIVERED))
    with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal:
        journal.append([failed(of)])
        with follow(tmp_path / "j") as follower:
            history = read(follower)
            assert history.period("hour").steps[0].verdicts == {"delivered": 1, "undelivered": 1}
            journal.append([late, closed(heartbeat(11, 11.0))])
            for _ in range(2):
                history.read(follower)
            (step,) = history.period("hour").steps
            assert step.verdicts == {"delivered": 3, "late": 1}
            assert read(follower).period("hour").steps[0].verdicts == step.verdicts


def test_a_dead_shard_is_counted_as_it_is_written_and_as_in_a_report(tmp_path):
    now = [WALL_OFFSET_S + 100.0]
    with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal, follow(tmp_path / "j") as follower:
        journal.append([closed(heartbeat(seq, float(seq))) for seq in range(100)])
        history = read(follower, lambda: now[0])
        for first in range(100, 200, 4):
            journal.append(
                [
                    Skipped(NEAR, seq, float(seq), float(seq), NO_SESSION, Excuse.NO_SESSION)
                    for seq in range(first, first + 4)
                ]
            )
            now[0] += 4.0
            history.read(follower)
        now[0] += 5.0
        history.read(follower)
        steps = history.period("hour").steps
        assert sum((step.deliveries for step in steps), Availability()) == Availability(200, 200)
        assert steps[-1].deliveries.share == 0
        now[0] += 7200.0
        (total,) = {
            sum(
                (step.deliveries for step in read(follower, lambda: now[0]).period(span).steps),
                Availability(),
            )
            for span in ("day", "month")
        }
        assert total == span_report(follower, TimeSpan(0.0, now[0])).deliveries == Availability(200, 200)


def test_more_new_rows_than_are_read_at_once_are_all_counted(tmp_path):
    now, count = [WALL_OFFSET_S + 100.0], history_module.ROWS + 7
    with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal:
        journal.append([closed(heartbeat(99, 99.0))])
        history = read(journal, lambda: now[0])
        journal.append(
            [
                Skipped(NEAR, seq, float(seq), float(seq), NO_SESSION, Excuse.NO_SESSION)
                for seq in range(100, 100 + count)
            ]
        )
        now[0] += count + 5.0
        history.read(journal)
    counted = sum((step.deliveries for step in history.period("hour").steps), Availability())
    assert counted == Availability(2, 2 * count)


def test_a_heartbeat_that_failed_at_another_agent_is_counted_once(tmp_path):
    with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal:
        journal.append([closed(heartbeat(10, 10.0))])
        with follow(tmp_path / "j") as follower:
            history = read(follower)
            journal.append([FailedElsewhere(heartbeat(10).id, 20.0)])
            history.read(follower)
            for one in (history, read(follower)):
                assert one.period("hour").steps[0].verdicts == {"delivered": 2}


def test_a_journal_that_is_missing_at_first_is_read_later(tmp_path, monkeypatch):
    def pause(_: float) -> None:
        if (tmp_path / "j").exists():
            raise EOFError
        with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal:
            journal.append([closed(heartbeat(10, 10.0))])

    # Not `time.sleep` itself, which threads of other tests may still call.
    monkeypatch.setattr(history_module, "time", SimpleNamespace(sleep=pause, monotonic=time.monotonic))
    history = History(tmp_path / "j", lambda: NOW)
    with pytest.raises(EOFError):
        history.keep_reading()
    assert history.period("hour").steps[0].verdicts == {"delivered": 2}


def test_a_journal_without_sums_is_read_in_slices(tmp_path):
    with journal_of(tmp_path, [closed(heartbeat(seq, float(seq))) for seq in range(1, 251)]) as journal:
        without_sums(tmp_path / "canary.sqlite")
        history = History(journal._database.path, lambda: NOW, slice_rows=10)
        assert not history.read(journal)
        assert history.period("hour").read_from_wall > NOW
        while not history.read(journal):
            pass
        assert sum(step.judged for step in history.period("hour").steps) == 500


def accepted_by(of, build):
    one = settled(of)
    sender = replace(one.labels.sender, build=build)
    return closed(of, replace(one, labels=replace(one.labels, shard=of.shard, sender=sender)))


def test_each_shard_has_the_builds_that_accepted_its_heartbeats(tmp_path):
    def beat(seq, build):
        return accepted_by(heartbeat(seq, float(seq)), build)

    builds = ["a"] * 60 + ["a", "b"] * 30 + ["b"] * 60
    with journal_of(tmp_path, [beat(seq, build) for seq, build in enumerate(builds, 40)]) as journal:
        (lane,) = read(journal).period("hour").builds
    assert (lane.name, [segment.text for segment in lane.segments]) == ("us-east", ["a", "a + b", "b"])
    times = [(one.begin_wall - WALL_OFFSET_S, one.end_wall - WALL_OFFSET_S) for one in lane.segments]
    assert times == [(40.0, 100.0), (100.0, 160.0), (160.0, 220.0)]
    assert {segment.look for segment in lane.segments} == {"build"}


def test_heartbeats_older_than_an_hour_are_removed_from_the_hour_and_kept_in_the_day(tmp_path):
    now = [NOW]
    with journal_of(tmp_path, [closed(heartbeat(1, 1.0)), closed(heartbeat(2, 61.0))]) as journal:
        history = read(journal, lambda: now[0])
        now[0] += 7200.0
        history.read(journal)
        for one in (history, read(journal, lambda: now[0])):
            assert one.period("hour").steps == ()
            assert [step.judged for span in ("day", "month") for step in one.period(span).steps] == [4, 4]
            assert not one._steps["hour"]
        now[0] += 86400.0
        history.read(journal)
        assert [span for span, steps in history._steps.items() if steps] == ["month"]


def test_the_times_in_which_the_agent_was_blind_are_shown(tmp_path):
    first = [Blind(50.0, 40.0, "no network", False), Blind(100.0, 40.0, "no network", True)]
    later = [Blind(130.0, 120.0, "no network", True), Blind(160.0, 150.0, "no network", False)]
    with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal:
        journal.append([closed(heartbeat(1, 1.0)), *first])
        with follow(tmp_path / "j") as follower:
            history = read(follower)
            journal.append([*later, ClockWrong(200.0, 190.0, "3 s ahead", over=False)])
            for _ in range(2):
                history.read(follower)
    assert {
        lane.name: [(one.begin_wall - WALL_OFFSET_S, one.end_wall - WALL_OFFSET_S) for one in lane.segments]
        for lane in history.period("hour").agent
    } == {"blind": [(40.0, 100.0), (120.0, 130.0), (150.0, 280.0)], "clock": [(190.0, 280.0)]}


def test_an_empty_journal_is_complete_at_once(tmp_path):
    with journal_of(tmp_path, []) as journal:
        history = History(tmp_path, lambda: NOW)
        assert history.read(journal)
        assert history.period("hour").steps == ()


def test_an_incident_is_shown_in_the_periods_in_which_it_was_open(tmp_path):
    other = replace(incident_changed(), incident=incident(True, "i2"))
    with journal_of(tmp_path, [*outage(), other]) as journal:
        history = read(journal, lambda: NOW + 7200.0)
        partly = read(journal, lambda: WALL_OFFSET_S + 100.0 + 3600.0)  # it was open from 100 to 160
    assert [len(history.period(span).incidents) for span in ("hour", "day", "month")] == [0, 2, 2]
    assert len(partly.period("hour").incidents) == 2


def test_an_incident_is_shown_while_it_is_open_and_when_it_has_ended(tmp_path):
    with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal:
        journal.append([incident_changed()])
        with follow(tmp_path / "j") as follower:
            history = read(follower)
            assert [one.resolved_wall for one in history.period("hour").incidents] == [None]
            journal.append([incident_changed(Change.RESOLVED)])
            history.read(follower)
            assert [one.resolved_wall for one in history.period("hour").incidents] == [WALL_OFFSET_S + 160.0]


def test_latencies_between_regions_are_counted_apart(tmp_path):
    of = heartbeat(10, 10.0)
    away = replace(settled(of, FAR, latency_s=0.2), labels=labels("us-east-2", "singapore"))
    with journal_of(tmp_path, [closed(of, settled(of), away)]) as journal:
        (step,) = read(journal).period("hour").steps
    assert (step.same_region.count, step.cross_region.count) == (1, 1)
    assert step.cross_region.p50 > 0.1 > step.same_region.p50


def test_the_builds_of_two_shards_have_lanes_of_their_own(tmp_path):
    away = accepted_by(replace(heartbeat(2, 61.0), shard="singapore"), "good-7")
    with journal_of(tmp_path, [closed(heartbeat(1, 1.0)), away]) as journal:
        lanes = read(journal).period("hour").builds
    assert [(lane.name, lane.segments[0].text) for lane in lanes] == [
        ("singapore", "good-7"),
        ("us-east", "good-1"),
    ]
