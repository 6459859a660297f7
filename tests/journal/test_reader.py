import msgspec
import pytest
from msgspec.structs import replace

from canary.events import Attached, Blind, Change, Closed, IncidentChanged, Stalled, Verdict
from canary.journal import Author, JournalError, JournalTimeout, follow, open_journal
from canary.journal.reader import STATE_ROWS
from tests.journal.journals import execute, opened, written
from tests.outputs.records import (
    FAR,
    WALL_OFFSET_S,
    alarm,
    closed,
    failed,
    heartbeat,
    incident,
    incident_changed,
    labels,
    maintenance,
    settled,
)


def test_a_reader_continues_from_its_cursor_while_the_agent_writes(path):
    with opened(path) as journal, follow(path) as follower:
        journal.append([closed(heartbeat(seq)) for seq in (1, 2, 3)])
        first = follower.heartbeats_after(follower.cursor("traces"), 2)
        follower.advance_cursor("traces", first[-1].position)
        journal.append([closed(heartbeat(4))])
        rest = follower.heartbeats_after(follower.cursor("traces"), 10)
    assert [row.closed.heartbeat.seq for row in first] == [1, 2]
    assert [row.closed.heartbeat.seq for row in rest] == [3, 4]


def test_a_cursor_is_saved_and_never_moves_backwards(path):
    written(path, closed(heartbeat()))
    with follow(path) as follower:
        follower.advance_cursor("traces", 7)
        follower.advance_cursor("traces", 3)
    with follow(path) as follower:
        assert follower.cursor("traces") == 7
        assert follower.cursor("alerts") == 0


def test_the_earlier_row_of_a_heartbeat_with_a_changed_verdict_is_found(path):
    first = failed(heartbeat())
    late = settled(heartbeat(), FAR, Verdict.LATE, 8.0, upgrades=Verdict.UNDELIVERED)
    written(path, first, replace(first, settled=(first.settled[0], late), at=108.0))
    with follow(path) as follower:
        one, two = follower.heartbeats_after(0, 10)
        assert follower.heartbeat_before(heartbeat().id, two.position) == one.closed
        assert follower.heartbeat_before(heartbeat().id, one.position) is None


def test_a_heartbeat_is_looked_up_without_reading_the_other_rows(path):
    written(path, *(closed(heartbeat(seq)) for seq in range(1, 301)))
    absent, steps = heartbeat(1000).id, []
    with follow(path) as follower:
        follower._database.connected().set_progress_handler(lambda: steps.append(1), 1)
        assert follower.heartbeat_before(absent, 301) is None
        assert follower.find(absent) is None
        assert not follower.has(absent, 0, 1e10)
    assert 0 < len(steps) < 300, "each row would take several steps of SQLite"


def test_incidents_are_listed_in_their_latest_state(path):
    later = replace(incident(name="i0"), opened_wall=incident().opened_wall + 1.0)
    other = replace(incident_changed(), incident=later)
    written(path, other, incident_changed(), incident_changed(Change.RESOLVED))
    resolved_wall = incident(resolved=True).resolved_wall
    with follow(path) as follower:
        assert follower.incidents() == [incident(resolved=True), later]
        assert follower.incidents(open_only=True) == [later]
        assert len(follower.incidents(since_wall=resolved_wall)) == 2
        assert [one.id for one in follower.incidents(since_wall=resolved_wall + 1)] == ["i0"]


def test_an_agent_that_continues_a_journal_is_its_author(path):
    """A new version of the agent may have another name and another page for traces."""
    for version in ("1.2.3", "1.3.0"):
        with open_journal(path, "demo", 0.0, f"host-{version}", version, f"http://{version}/{{trace_id}}"):
            pass
    with follow(path) as follower:
        assert follower.author == Author("demo", "host-1.3.0", "1.3.0")
        assert (follower.fleet, follower.trace_view) == ("demo", "http://1.3.0/{trace_id}")
        assert follower.trace_url(heartbeat().id) == f"http://1.3.0/{heartbeat().trace_id}"


def test_heartbeats_can_be_read_by_whether_they_failed(path):
    written(path, closed(heartbeat(1)), failed(heartbeat(2)), closed(heartbeat(3)))
    with follow(path) as follower:
        read = {only: follower.heartbeats_after(0, 10, only) for only in (None, True, False)}
        assert follower.heartbeats_after(2, 10, failed=True) == []
    assert [(row.position, row.failed) for row in read[None]] == [(1, False), (2, True), (3, False)]
    assert [row.position for row in read[True]] == [2]
    assert [row.position for row in read[False]] == [1, 3]


def test_rows_that_a_reader_had_to_skip_are_counted(path):
    with opened(path) as journal:
        journal.advance_cursor("alerts", 5, given_up=2)
        journal.advance_cursor("alerts", 9, given_up=1)
        journal.advance_cursor("alerts", 12)
        assert journal.dropped() == {"refused_alerts": 3}


def test_the_database_of_another_program_is_rejected(path):
    execute(path, "CREATE TABLE meta (name, value)")
    for way in (lambda: open_journal(path, "demo", 0.0), lambda: follow(path)):
        with pytest.raises(JournalError, match="not a journal of canary"):
            way().__enter__()


def test_a_newer_format_is_rejected_and_both_formats_are_named(path):
    written(path)
    execute(path, "PRAGMA user_version = 99")
    with pytest.raises(JournalError, match="format 99, this version of canary reads formats up to 8"):
        open_journal(path, "demo", 0.0).__enter__()


def test_the_error_for_a_missing_journal_names_the_command_that_writes_one(path):
    with pytest.raises(JournalError, match="canary run"):
        follow(path).__enter__()
    assert not path.exists()


def test_a_cursor_starts_at_the_given_position_only_once(path):
    with opened(path) as journal:
        assert journal.start_cursor("alerts", "transitions", 7) == 7
        journal.advance_cursor("alerts", 9)
        assert journal.start_cursor("alerts", "transitions", 12) == 9


def test_transitions_can_be_read_by_type(path):
    blind = Blind(3.0, 1.0, "no network", over=False)
    with opened(path, wall_offset_s=0.0) as journal:
        journal.append([Stalled(1.0, 0.5), blind, Stalled(4.0, 0.5), incident_changed(), Stalled(5.0, 0.5)])
        found = journal.transitions_after(1, 10, [Blind, IncidentChanged])
        assert [row.event for row in found] == [blind, incident_changed()]
        assert (last := journal.last_transition(Stalled, up_to=4)) is not None
        assert (last.position, last.event) == (3, Stalled(4.0, 0.5))
        assert journal.last_transition(Blind, up_to=1) is None
        assert journal.last_transition(Blind, up_to=2) is not None
        assert journal.newest_transition() == 5


def test_the_last_change_of_each_incident_is_found(path):
    first, second = (incident_changed(at=at) for at in (1.0, 2.0))
    second = replace(second, incident=replace(second.incident, id="i2"))
    over = replace(first, change=Change.RESOLVED, at=4.0)
    with opened(path, wall_offset_s=0.0) as journal:
        journal.append([first, second, Stalled(3.0, 0.5), over])
        assert [(row.position, row.event) for row in journal.incident_changes(9)] == [
            (2, second),
            (4, over),
        ]
        assert [row.event for row in journal.incident_changes(3)] == [first, second]
        assert journal.incident_changes(0) == []
        assert [row.event for row in journal.incident_changes(9, first=True)] == [first, second]


def test_a_heartbeat_is_found_by_its_id_or_trace_id_as_last_closed(path):
    first, second = closed(heartbeat(1)), failed(heartbeat(2))
    written(path, first, second, failed(heartbeat(1)))
    with follow(path) as follower:
        for name in (heartbeat(1).id, heartbeat(1).trace_id, heartbeat(1).trace_id.upper()):
            found = follower.find(name)
            assert found is not None
            assert found.heartbeat.id == heartbeat(1).id
            assert Verdict.UNDELIVERED in [route.verdict for route in found.settled]
        assert follower.find("e1.nobody.1") is follower.find("0" * 32) is None


def test_the_last_heartbeat_and_the_last_failed_one_are_found(path):
    with opened(path) as journal:
        assert journal.last() is journal.last(failed_only=True) is None
        journal.append([closed(heartbeat(1))])
        assert journal.last(failed_only=True) is None
        journal.append([failed(heartbeat(2)), closed(heartbeat(3))])
        last, last_failed = journal.last(), journal.last(failed_only=True)
        assert last is not None
        assert last_failed is not None
        assert (last.heartbeat.seq, last_failed.heartbeat.seq) == (3, 2)


def test_each_heartbeat_due_in_a_time_is_returned_once_as_last_closed(path):
    of = [heartbeat(seq, 100.0 + seq) for seq in range(4)]
    late = closed(of[1], settled(of[1], FAR, Verdict.LATE, 7.0, upgrades=Verdict.UNDELIVERED))
    written(path, closed(of[0]), failed(of[1]), closed(of[2]), closed(of[3]), late)
    with follow(path) as follower:
        found = list(follower.heartbeats_between(WALL_OFFSET_S + 101, WALL_OFFSET_S + 103))
    assert [one.heartbeat.seq for one in found] == [2, 1]
    assert found[1].settled[0].verdict is Verdict.LATE


def test_transitions_before_a_time_are_read_in_order(path):
    moments = [alarm(at=float(at)) for at in (101, 102, 103)]
    written(path, *moments)
    with follow(path) as follower:
        rows = list(follower.transitions_before(WALL_OFFSET_S + 103))
    assert [row.wall for row in rows] == [WALL_OFFSET_S + 101, WALL_OFFSET_S + 102]


def test_of_the_time_before_a_period_only_the_last_state_is_read(path):
    renewals = [Attached(FAR, float(at), "n1", "good-1", "c1") for at in range(50)]
    ended = [incident_changed(Change.OPENED, at=60.0), incident_changed(Change.RESOLVED, at=70.0)]
    written(path, *renewals, *ended, *(alarm(at=float(at)) for at in (80, 90, 101, 102)))
    with follow(path) as follower:
        rows = list(follower.transitions_before(WALL_OFFSET_S + 103, WALL_OFFSET_S + 100))
    assert [row.wall - WALL_OFFSET_S for row in rows] == [49, 90, 101, 102]


def test_the_state_before_a_period_has_each_maintenance_window(path):
    other = maintenance(at=91.0, shards=("eu",))
    written(path, maintenance(), replace(other, window=replace(other.window, id="w2")))
    with follow(path) as follower:
        rows = follower.transitions_before(WALL_OFFSET_S + 103, WALL_OFFSET_S + 100)
        assert [row.event.window.id for row in rows] == ["w1", "w2"]


def test_the_work_for_the_state_before_a_period_does_not_grow_with_the_journal(path):
    def steps_after_more_renewals() -> int:
        execute(
            path,
            f"WITH RECURSIVE more(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM more WHERE n < {STATE_ROWS})"
            " INSERT INTO transitions (wall, event, body)"
            " SELECT wall, event, body FROM more, (SELECT * FROM transitions LIMIT 1)",
        )
        steps = []
        with follow(path) as follower:
            follower._database.connected().set_progress_handler(lambda: steps.append(1), 1000)
            assert len(list(follower.transitions_before(WALL_OFFSET_S + 103, WALL_OFFSET_S + 100))) == 1
        return len(steps)

    written(path, Attached(FAR, 1.0, "n1", "good-1", "c1"))
    first = steps_after_more_renewals()
    assert 0 < steps_after_more_renewals() < 1.1 * first


def test_heartbeats_can_be_read_newest_first_and_in_part(path):
    class Part(msgspec.Struct):
        answer: str

    written(path, closed(heartbeat(1)), failed(heartbeat(2)), closed(heartbeat(3)))
    with follow(path) as follower:
        rows = follower.heartbeats_before(4, 2, Closed)
        assert [(position, found.heartbeat.seq) for position, found in rows] == [(3, 3), (2, 2)]
        assert follower.heartbeats_before(2, 10, Part) == [(1, Part("accepted"))]
        assert [position for position, _ in follower.heartbeats_before(4, 9, Part, failed=True)] == [2]
        assert [position for position, _ in follower.heartbeats_before(4, 9, Part, failed=False)] == [3, 1]


def test_the_rows_of_a_time_are_found_without_reading_all(path):
    with opened(path) as journal, follow(path) as follower:
        assert follower.position_at(0.0) == 0
        journal.append([closed(heartbeat(seq, float(seq))) for seq in range(1, 101)])
        for seconds, position in ((0.0, 0), (1.0, 0), (50.0, 49), (50.5, 50), (100.0, 99), (1e9, 100)):
            assert follower.position_at(WALL_OFFSET_S + seconds) == position


def test_a_reader_with_a_time_limit_gives_up(path):
    written(path, *(closed(heartbeat(seq, float(seq))) for seq in range(1, 200)))
    with follow(path) as follower:
        follower.limit_time(60.0)
        assert len(list(follower.heartbeats_between(0.0, 1e12))) == 199
        follower.limit_time(0.0)
        with pytest.raises(JournalTimeout):
            list(follower.heartbeats_between(0.0, 1e12))


def test_the_regions_and_the_exported_share_of_an_agent_are_stored(path):
    of = heartbeat()
    away = replace(settled(of, FAR), labels=labels("us-east-2", "singapore"))
    with open_journal(path, "demo", WALL_OFFSET_S, trace_successes=0.25) as journal:
        journal.append([closed(of, settled(of), away)])
        assert (journal.regions, journal.trace_successes) == (("singapore", "us-east"), 0.25)


def test_a_heartbeat_is_processed_once_the_cursor_has_reached_it(path):
    written(path, closed(heartbeat(1)), closed(heartbeat(2)), closed(heartbeat(3)))
    with follow(path) as follower:
        follower.advance_cursor("traces", 2)
        assert [follower.is_processed(heartbeat(seq).id, "traces") for seq in (1, 2, 3)] == [
            True,
            True,
            False,
        ]
        assert not follower.is_processed(heartbeat(1).id, "other")


def test_a_heartbeat_is_in_the_period_that_begins_with_it_and_not_in_the_one_that_ends_with_it(path):
    written(path, closed(heartbeat(1, 100.0)))
    due_wall = heartbeat(1, 100.0).due_wall
    with follow(path) as follower:
        assert follower.has(heartbeat(1).id, due_wall, due_wall + 1)
        assert not follower.has(heartbeat(1).id, due_wall - 1, due_wall)
        assert not follower.has(heartbeat(2).id, due_wall, due_wall + 1)


def test_notes_are_found_by_the_begin_of_their_names(path):
    with opened(path) as journal, follow(path) as follower:
        follower.write_notes({"a.1": "one", "a.2": 2, "a.3": "", "b.1": "other"})
        assert follower.notes("a.", str) == {"1": "one", "3": ""}
        journal.write_notes({"a.1": None, "a.3": "changed"})
        assert follower.notes("a.", str) == {"3": "changed"}
