"""Which maintenance is in effect, and which alerts wait for its end."""

from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from canary.config import RecurringMaintenance
from canary.events import Change, IncidentChanged, MaintenanceChanged, MaintenanceWindow, Recovering
from canary.judge.incident.maintenance import ENDED, AlertHold, CurrentMaintenance, coming_windows
from tests.outputs.records import WALL_OFFSET_S, incident, incident_changed

ALL = MaintenanceWindow("w1", 0.0, 1e10, (), "move of the database")
EAST = MaintenanceWindow("w2", 0.0, 1e10, ("us-east",), "new disks")
OPENED, UPDATED, RESOLVED = map(incident_changed, Change)


def begun(window=ALL, at=100.0):
    return MaintenanceChanged(window, over=False, at=at)


def over(window=ALL, at=200.0):
    return MaintenanceChanged(window, over=True, at=at)


def hold_during(*windows, carried=()):
    hold = AlertHold(carried, WALL_OFFSET_S)
    for window in windows:
        hold.observe(begun(window))
    return hold


def on(change, *shards, at=104.0):
    return replace(change, at=at, incident=replace(change.incident, shards=shards))


def decision(changed: IncidentChanged):
    """Return why no alert is sent, and when the first alert was due."""
    return changed.incident.maintenance, changed.incident.paged_wall


# --- the decision -------------------------------------------------------------------------------------------


def test_without_maintenance_an_alert_is_sent_at_once():
    hold = hold_during()
    assert decision(hold.mark(OPENED)) == ("", WALL_OFFSET_S + 104.0)
    assert hold.next_deadline() is None
    assert hold.advance(1e6) == []


def test_an_incident_that_begins_and_ends_within_the_maintenance_sends_no_alert():
    hold = hold_during(ALL)
    for change in (OPENED, UPDATED, RESOLVED):
        marked = hold.mark(change)
        assert decision(marked) == ("move of the database", None)
        assert marked.incident.alerted_wall is None
    hold.observe(over())
    assert hold.advance(200.0) == []


def test_an_incident_that_is_still_open_at_the_end_alerts_then_and_its_resolution_too():
    hold = hold_during(ALL)
    hold.mark(OPENED)
    hold.observe(over(at=200.0))
    assert hold.next_deadline() == 200.0
    (due,) = hold.advance(200.0)
    assert (due.change, due.reason, due.at) == (Change.UPDATED, ENDED, 200.0)
    assert decision(due) == ("", WALL_OFFSET_S + 200.0)
    assert hold.next_deadline() is None
    assert hold.advance(201.0) == []
    assert decision(hold.mark(RESOLVED)) == ("", WALL_OFFSET_S + 200.0)


@pytest.mark.parametrize(
    ("states", "paged_at"),
    [
        ([], 215.0),
        ([(205.0, 198.0, True)], None),
        ([(205.0, 198.0, False, True)], None),
        ([(203.0, 202.0, False), (208.0, 202.0, True)], None),
        ([(205.0, 204.0, False)], 205.0),
        ([(205.0, 198.0, True), (210.0, 209.0, False)], 210.0),
    ],
    ids=["no news", "recovers", "stops beside another failure", "reconnects", "fails again", "relapses"],
)
def test_the_end_of_a_maintenance_pages_only_for_what_still_fails(states, paged_at):
    def change(at: float, failed_at: float, recovers: bool, has_paused: bool = False):
        wall = WALL_OFFSET_S + failed_at
        state = replace(
            incident(), last_failure_wall=wall, recovering=Recovering(wall, wall) if recovers else None
        )
        return replace(UPDATED, incident=replace(state, has_paused=has_paused), at=at)

    hold = hold_during(ALL)
    hold.mark(change(199.0, 198.0, False))
    hold.observe(over(ALL, at=200.0))
    events = [*hold.advance(200.0), *(hold.mark(change(*state)) for state in states)]
    events += hold.advance(hold.next_deadline())
    assert next((one.at for one in events if not one.incident.maintenance), None) == paged_at


def test_after_an_alert_before_the_maintenance_the_end_is_sent_and_changes_are_not():
    hold = hold_during()
    hold.mark(OPENED)
    hold.observe(begun())
    assert decision(hold.mark(UPDATED)) == ("move of the database", WALL_OFFSET_S + 104.0)
    assert decision(hold.mark(RESOLVED)) == ("", WALL_OFFSET_S + 104.0)


def test_a_change_that_was_held_back_is_reported_after_the_maintenance():
    hold = hold_during()
    hold.mark(OPENED)
    hold.observe(begun())
    hold.mark(UPDATED)
    hold.observe(over())
    assert [decision(due) for due in hold.advance(200.0)] == [("", WALL_OFFSET_S + 104.0)]


@pytest.mark.parametrize(
    ("windows", "shards", "reason"),
    [
        ([EAST], ["us-east"], "new disks"),
        ([EAST], ["singapore"], ""),
        ([EAST], ["us-east", "singapore"], ""),
        ([EAST, replace(EAST, id="w3", shards=("singapore",))], ["us-east", "singapore"], "new disks"),
        ([EAST, ALL], ["us-east", "singapore"], "new disks; move of the database"),
        ([EAST, ALL], ["singapore"], "move of the database"),
    ],
)
def test_an_alert_waits_only_if_each_of_its_shards_has_maintenance(windows, shards, reason):
    assert decision(hold_during(*windows).mark(on(OPENED, *shards)))[0] == reason


def test_an_incident_that_spreads_to_a_shard_without_maintenance_alerts_at_once():
    hold = hold_during(EAST)
    assert decision(hold.mark(on(OPENED, "us-east"))) == ("new disks", None)
    spread = hold.mark(on(UPDATED, "us-east", "singapore", at=110.0))
    assert decision(spread) == ("", WALL_OFFSET_S + 110.0)


def test_of_two_overlapping_maintenances_the_later_end_counts():
    hold = hold_during(EAST, ALL)
    hold.mark(OPENED)
    hold.observe(over(ALL, at=200.0))
    assert hold.advance(200.0) == []
    hold.observe(over(EAST, at=300.0))
    assert len(hold.advance(300.0)) == 1


def test_a_restarted_agent_continues_to_hold_an_alert_back_or_sends_it_if_the_maintenance_has_ended():
    left = hold_during(ALL).mark(OPENED).incident
    still = hold_during(ALL, carried=[left])
    assert still.next_deadline() is not None
    assert still.advance(300.0) == []
    ended = hold_during(carried=[left])
    assert [due.incident.id for due in ended.advance(300.0)] == [left.id]


def test_an_incident_of_an_earlier_version_counts_as_reported():
    hold = hold_during(ALL, carried=[incident()])
    assert hold.next_deadline() is None
    assert decision(hold.mark(RESOLVED)) == ("", incident().opened_wall)


def test_the_current_maintenance_covers_shards():
    current = CurrentMaintenance()
    current.observe(begun(EAST))
    assert (current.covers("us-east"), current.covers("singapore")) == (True, False)
    current.observe(over(EAST))
    assert not current.covers("us-east")
    assert current.reason(["us-east"]) == ""


# --- the time -----------------------------------------------------------------------------------------------

NIGHTLY = RecurringMaintenance("nightly", "02:30", 3600.0, "Europe/Berlin", "backup")


def wall(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()


def begins(recurring, now: str, stored=()):
    """Return the begin of each window in UTC."""
    windows = coming_windows([recurring], stored, wall(now))
    return [f"{datetime.fromtimestamp(window.begin_wall, UTC):%Y-%m-%d %H:%M}" for window in windows]


def test_recurring_maintenance_has_a_present_window_and_the_next_one():
    assert begins(NIGHTLY, "2026-12-01 01:29") == ["2026-12-01 01:30"]
    assert begins(NIGHTLY, "2026-12-01 01:30") == ["2026-12-01 01:30", "2026-12-02 01:30"]
    assert begins(NIGHTLY, "2026-12-01 02:30") == ["2026-12-02 01:30"]
    (window,) = coming_windows([NIGHTLY], [], wall("2026-12-01 00:00"))
    assert window == MaintenanceWindow(
        "nightly-20261201", wall("2026-12-01 01:30"), wall("2026-12-01 02:30"), (), "backup"
    )


def test_a_window_can_last_beyond_midnight():
    late = RecurringMaintenance("late", "23:00", 7200.0, "UTC", "backup")
    assert begins(late, "2026-12-02 00:59")[0] == "2026-12-01 23:00"


def test_maintenance_on_some_weekdays_is_found_up_to_a_week_ahead():
    weekly = RecurringMaintenance("weekly", "12:00", 60.0, "UTC", "update", weekdays=("tuesday",))
    assert begins(weekly, "2026-12-01 12:00") == ["2026-12-01 12:00", "2026-12-08 12:00"]  # a Tuesday
    assert begins(weekly, "2026-12-01 12:01") == ["2026-12-08 12:00"]


def test_summer_time_moves_a_window_in_utc_and_a_skipped_time_is_an_hour_later():
    assert begins(NIGHTLY, "2026-03-28 12:00") == ["2026-03-29 01:30"]  # 02:30 does not exist, so it is 03:30
    assert begins(NIGHTLY, "2026-03-29 12:00") == ["2026-03-30 00:30"]
    assert begins(NIGHTLY, "2026-10-24 12:00") == ["2026-10-25 00:30"]  # the first of two


def test_a_recurring_window_that_was_ended_or_cancelled_does_not_begin_again():
    first = coming_windows([NIGHTLY], [], wall("2026-12-01 01:45"))[0]
    ended = replace(first, end_wall=wall("2026-12-01 01:45"))
    assert begins(NIGHTLY, "2026-12-01 01:46", [ended]) == ["2026-12-02 01:30"]
    cancelled = replace(first, end_wall=wall("2026-12-01 00:10"))
    assert begins(NIGHTLY, "2026-12-01 00:11", [cancelled]) == ["2026-12-02 01:30"]


def test_stored_windows_are_listed_by_their_begin_until_they_end():
    later = MaintenanceWindow("a", 500.0, 600.0, (), "later")
    now = MaintenanceWindow("b", 100.0, 200.0, (), "now")
    assert coming_windows([], [later, now], 150.0) == [now, later]
    assert coming_windows([], [later, now], 200.0) == [later]
