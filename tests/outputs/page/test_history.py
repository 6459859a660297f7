"""What the timeline counts, compared with a report over the same time."""

import time
from types import SimpleNamespace

import pytest

from canary.events import (
    NO_SESSION,
    Availability,
    Blind,
    Change,
    ClockWrong,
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
    incident_changed,
    settled,
)
from tests.outputs.report.outages import journal_of

NOW = WALL_OFFSET_S + 280.0  # 22:18:00


def read(journal, clock=lambda: NOW):
    """Return a history that has read the whole journal."""
    history = History(journal._database.path, clock)
    while not history.read(journal):
        pass
    return history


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
                [Skipped(NEAR, seq, float(seq), float(seq), NO_SESSION) for seq in range(first, first + 4)]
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
            [Skipped(NEAR, seq, float(seq), float(seq), NO_SESSION) for seq in range(100, 100 + count)]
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


def test_an_incident_is_shown_while_it_is_open_and_when_it_has_ended(tmp_path):
    with open_journal(tmp_path / "j", "test", WALL_OFFSET_S) as journal:
        journal.append([incident_changed()])
        with follow(tmp_path / "j") as follower:
            history = read(follower)
            assert [one.resolved_wall for one in history.period("hour").incidents] == [None]
            journal.append([incident_changed(Change.RESOLVED)])
            history.read(follower)
            assert [one.resolved_wall for one in history.period("hour").incidents] == [WALL_OFFSET_S + 160.0]
