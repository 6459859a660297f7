"""Tests the journals of two agents that are read as one: one in us-east, which sends, and one in
singapore.
"""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from canary.events import (
    Alarm,
    Blind,
    CanaryName,
    Change,
    ClockWrong,
    IncidentChanged,
    IncidentId,
    Rate,
    Tier,
    Verdict,
)
from canary.journal import follow, open_journal
from canary.journal.group import join_results
from canary.outputs.report.reading import find_incident, incident_report, last_report
from tests.journal.several_agents import AWAY, grouped, outage_away, seen_away, write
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
from tests.outputs.report.outages import outage


@pytest.fixture(scope="module")
def both(tmp_path_factory) -> tuple[Path, Path]:
    """Return the journals of an outage. A test that writes them takes `copies`."""
    folder = tmp_path_factory.mktemp("both")
    return write(folder / "us.sqlite", outage()), write(folder / "sg.sqlite", outage_away())


@pytest.fixture
def copies(both, tmp_path: Path) -> tuple[Path, ...]:
    return tuple(Path(shutil.copy(path, tmp_path)) for path in both)


@pytest.fixture(scope="module")
def reported(both):
    with grouped(*both) as group:
        (merged,) = group.incidents()
        return merged, incident_report(group, merged)


def test_a_heartbeat_of_two_journals_is_one_with_the_receivers_of_both(both):
    for paths in (both, both[::-1]):
        with grouped(*paths) as group:
            found = list(group.heartbeats_between(WALL_OFFSET_S + 30, WALL_OFFSET_S + 40))
            assert len(found) == 10
            for one in found:
                assert {each.route.receiver for each in one.settled} == {NEAR, FAR, AWAY}
                assert (one.remote, one.answer, one.latency_error_s) == (False, "accepted", 0.001)


def test_one_report_counts_the_deliveries_of_both_agents_once(reported):
    merged, report = reported
    # From 100 to 163: one heartbeat a second for three receivers. Two of them miss 50.
    assert report.tried.heartbeats == Rate(50, 63)
    assert report.tried.deliveries == Rate(100, 189)
    assert report.tried.answers == {"accepted": 63}
    assert report.tried.look_ups == {"replayed": Rate(0, 50), "stored": Rate(0, 50)}
    assert (merged.id, merged.scope.rules[0].inside) == ("i1", Rate(25, 26))
    assert report.agents == ("us-east", "singapore")


def test_the_timeline_names_the_agent_of_each_alarm_and_fault(reported):
    _, report = reported
    assert [lane.name for lane in report.alarms] == ["us-east (singapore)", "us-east (us-east)"]
    assert [entry.mark for entry in report.milestones].count("page") == 1
    assert [lane.name for lane in report.agent] == ["stalled (singapore)"]
    assert [trouble.reason for trouble in report.troubles] == ["too little CPU (singapore)"]
    pages = [entry.text for entry in report.story if entry.mark == "page"]
    assert [text.rpartition(" ")[2] for text in pages] == ["(us-east)", "(singapore)"]


def test_a_journal_and_its_backup_count_once(both, tmp_path):
    backup = Path(shutil.copy(both[0], tmp_path / "backup.sqlite"))
    with grouped(both[0]) as alone, grouped(both[0], backup) as doubled:
        one, two = (incident_report(group, group.incidents()[0]) for group in (alone, doubled))
    assert one == two


def test_a_period_counts_as_watched_only_while_every_region_was_watched(both, tmp_path):
    idle = write(tmp_path / "idle.sqlite", [seen_away(heartbeat(seq, float(seq))) for seq in range(200, 240)])
    with grouped(both[0], idle) as group:
        report = last_report(group, 200.0)
    assert report.watched_s == pytest.approx(40, abs=2)
    assert not report.is_watched


def test_an_incident_is_found_by_the_id_that_either_agent_gave_it(both):
    with grouped(*both) as group:
        assert find_incident(group, IncidentId("i7")) == find_incident(group, IncidentId("i1"))
        assert [record.agent for record in group.seen_by(IncidentId("i1"))] == ["us-east", "singapore"]
        assert [group.incident_id(IncidentId(name)) for name in ("i1", "i7", "i9")] == ["i1", "i1", "i9"]
        assert group.incidents(open_only=True) == []
        assert group.incidents(since_wall=WALL_OFFSET_S + 162.0) != []
        assert group.incidents(since_wall=WALL_OFFSET_S + 164.0) == []


def test_events_come_in_the_order_of_their_time_with_their_agents(both):
    with grouped(*both) as group:
        rows = list(group.transitions_before(WALL_OFFSET_S + 1000))
    assert [row.wall for row in rows] == sorted(row.wall for row in rows)
    pages = [row.agent for row in rows if isinstance(row.event, Alarm) and row.event.tier is Tier.PAGE]
    assert pages == ["us-east", "singapore"]
    assert {row.event.incident.id for row in rows if isinstance(row.event, IncidentChanged)} == {"i1"}


def test_the_newest_and_the_newest_failed_heartbeat_have_the_receivers_of_both(copies):
    with grouped(*copies) as group:
        last, failed_one = group.last(), group.last(failed_only=True)
        assert last is not None
        assert failed_one is not None
        assert (last.heartbeat.seq, failed_one.heartbeat.seq) == (239, 149)
        assert len(failed_one.settled) == 3
        assert group.find(failed_one.heartbeat.trace_id) == failed_one
        assert group.find("e1.nobody.1") is None
    write(copies[1], [seen_away(heartbeat(300, 300.0))])
    for paths in (copies, copies[::-1]):
        with grouped(*paths) as group:
            assert group.last().heartbeat.seq == 300


def test_two_agents_of_one_region_are_distinguished_by_their_hosts(tmp_path):
    paths = [tmp_path / "a.sqlite", tmp_path / "b.sqlite", tmp_path / "empty.sqlite"]
    for path, host in zip(paths, ("a", "b", "c"), strict=True):
        with open_journal(path, "test", WALL_OFFSET_S, host) as journal:
            journal.append([closed(heartbeat())] if host != "c" else [])
    with grouped(*paths) as group:
        assert group.names == ("us-east on a", "us-east on b", "empty.sqlite")


def test_neither_one_host_nor_a_wrong_clock_doubles_an_incident(tmp_path):
    paths, ended = [tmp_path / "a.sqlite", tmp_path / "b.sqlite"], incident_changed(Change.RESOLVED)
    wrong = ClockWrong(70.0, 10.0, "an hour ahead", over=False, ahead_s=3600.0)
    stories = [ended], [wrong, replace(ended, incident=ended.incident.shifted(3600.0))]
    for path, events in zip(paths, stories, strict=True):
        with open_journal(path, "test", WALL_OFFSET_S, "host", instance_id=f"host/{path.stem}") as journal:
            journal.append([closed(heartbeat()), *events])
    with grouped(*paths) as group:
        assert group.names == ("us-east on host/a", "us-east on host/b")
        (merged,) = group.incidents()
        assert merged.resolved_wall == ended.incident.resolved_wall


def test_a_common_heartbeat_shows_a_wrong_clock_that_has_raised_no_alarm_yet(tmp_path):
    paths, ended = [tmp_path / "a.sqlite", tmp_path / "b.sqlite"], incident_changed(Change.RESOLVED)
    incident = replace(ended.incident, examples=(heartbeat().id,))
    for path, ahead_s in zip(paths, (0.0, -3000.0), strict=True):
        with open_journal(path, "test", WALL_OFFSET_S + ahead_s, path.stem) as journal:
            journal.append([failed(heartbeat()), replace(ended, incident=incident.shifted(ahead_s))])
    with grouped(*paths) as group:
        assert [merged.onset_wall for merged in group.incidents()] == [pytest.approx(incident.onset_wall)]


def test_a_later_verdict_of_a_route_replaces_the_earlier_one():
    of = heartbeat()
    late = closed(of, settled(of), settled(of, FAR, Verdict.LATE, 7.0, upgrades=Verdict.UNDELIVERED))
    first = failed(of)
    for results in ([first, late], [late, first]):
        joined = join_results(results)
        assert {one.verdict for one in joined.settled} == {Verdict.DELIVERED, Verdict.LATE}


def test_the_incident_of_one_agent_is_unchanged(tmp_path):
    path = write(tmp_path / "one.sqlite", [incident_changed()])
    with grouped(path) as group, follow(path) as follower:
        assert group.incidents() == follower.incidents()


def test_rows_that_two_agents_lost_are_added_and_those_of_a_backup_are_not(copies, tmp_path):
    for path, lost in zip(copies, (3, 4), strict=True):
        with open_journal(path, "test", WALL_OFFSET_S, "host") as journal:
            journal.append([], lost=lost)
    backup = Path(shutil.copy(copies[0], tmp_path / "backup.sqlite"))
    with grouped(*copies, backup) as group:
        assert group.dropped() == {"unwritten": 7}


def test_joined_results_have_the_leaks_and_the_largest_error_of_all_agents():
    of = heartbeat()
    own = replace(closed(of), leaks=(CanaryName("a"),), latency_error_s=0.001, at=101.0)
    far = replace(seen_away(of), leaks=(CanaryName("b"), CanaryName("a")), latency_error_s=0.02, at=109.0)
    joined = join_results([far, own])
    assert (joined.leaks, joined.latency_error_s, joined.at) == (("b", "a"), 0.02, 109.0)
    assert join_results([own, replace(far, latency_error_s=None)]).latency_error_s is None


def test_a_group_has_the_fleets_of_all_agents_and_the_first_page_for_traces(tmp_path):
    paths = [tmp_path / name for name in ("a", "b", "c")]
    for path, fleet, view in zip(
        paths, ("one", "two", "one"), ("", "http://b/{trace_id}", "http://c"), strict=True
    ):
        with open_journal(path, fleet, WALL_OFFSET_S, trace_view=view):
            pass
    with grouped(*paths) as group:
        assert (group.fleet, group.trace_view) == ("one, two", "http://b/{trace_id}")


def test_a_headline_mentions_that_one_of_several_agents_was_blind(copies):
    blind = [Blind(at, 110.0, "no network", over=over) for at, over in ((120.0, False), (140.0, True))]
    write(copies[1], blind)
    with grouped(*copies) as group:
        assert last_report(group, 200.0).headline.endswith(", and the agents were blind for 30 s.")
