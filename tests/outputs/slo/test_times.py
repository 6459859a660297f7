"""Each figure of a period follows what really was: the plan of each run, stops, planned work, clocks, and
other agents.
"""

from collections.abc import Collection, Iterable
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from canary.config import Objectives, RecurringMaintenance
from canary.events import (
    Attached,
    Availability,
    CanaryName,
    Change,
    Excuse,
    FailingUsers,
    IncidentChanged,
    MaintenanceChanged,
    MaintenanceWindow,
    Recovering,
    Skipped,
    Stalled,
    Verdict,
)
from canary.journal import follow, open_journal
from canary.journal.availability import record_plan
from canary.journal.maintenance import store_window
from canary.journal.sums.probes import PERIODS_NOTE
from canary.journal.sums.runs import Setup, WatchedFunction
from canary.judge.availability import DeliveryPlan, Member
from canary.outputs.report.reading import span_report
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import Period
from canary.outputs.slo.records import ObjectiveResult
from canary.outputs.slo.words import headline
from tests.journal.several_agents import AWAY, grouped, seen_away
from tests.outputs.probes import NODES, all_nodes, skipped
from tests.outputs.records import FAR, NEAR, SENDER, WALL_OFFSET_S, closed, heartbeat, incident, settled

BEGIN_AT = 40.0
"""The begin of a minute, 22:14:00 UTC. The seconds of these tests count from it."""
HOME = (Member(NEAR, "us-east", "us-east"), Member(FAR, "us-east", "us-east"))
KEPT, MISSED, UNKNOWN = ObjectiveResult.KEPT, ObjectiveResult.MISSED, ObjectiveResult.UNKNOWN


def wall(second: float) -> float:
    return WALL_OFFSET_S + BEGIN_AT + second


def setup(
    shards=("us-east",), regions=("us-east",), functions=(), own_region="us-east", recurring=()
) -> Setup:
    own = [WatchedFunction(shard, "text", region) for shard in shards for region in ("", own_region)]
    own += [WatchedFunction("us-east", function) for function in functions]
    of_fleet = [WatchedFunction(shard, "text", region) for shard in shards for region in ("", *regions)]
    return Setup(tuple(own), tuple(of_fleet), 1.0, recurring)


@contextmanager
def running(path, second, period_s=1.0, probe_period_s=60.0, of=None, members=HOME, remote=()):
    """Yield the journal of a run that begins at this second."""
    of = of or setup()
    periods = {subject.function: probe_period_s for subject in of.own if subject.function != "text"}
    with open_journal(path, "test", WALL_OFFSET_S, notes={PERIODS_NOTE: {"us-east": periods}}) as journal:
        record_plan(journal, DeliveryPlan(period_s, 3, 5, 10, 10, members, remote), wall(second))
        journal.begin_run(BEGIN_AT + second, of)
        yield journal


def beat(second: float):
    return heartbeat(round(second * 10), BEGIN_AT + second + 0.05)


def beats(
    seconds: Iterable[float],
    verdict=Verdict.DELIVERED,
    latency_s: float | None = 0.004,
    receivers=(NEAR, FAR),
):
    results = [
        closed(of, *[settled(of, name, verdict, latency_s) for name in receivers])
        for of in map(beat, seconds)
    ]
    return [replace(result, at=result.heartbeat.due_at + 0.01) for result in results]


def outage(seconds: Iterable[float], **more):
    return beats(seconds, Verdict.UNDELIVERED, None, **more)


def probes(seconds: Iterable[float], broken: Collection[str] = ()):
    return [probed for second in seconds for probed in all_nodes("edit", BEGIN_AT + second, broken)]


def report(end_second, *paths, objectives=None, expected=("us-east",), begin_second=0):
    period = Period("then", TimeSpan(wall(begin_second), wall(end_second)))
    with grouped(*paths) as journals:
        return level_report(journals, period, objectives or Objectives(0.9, watched=0.95), expected)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "canary.sqlite"


# --- weighed by time ---


@pytest.mark.parametrize(
    ("period_s", "receivers"), [(4.0, (NEAR, FAR)), (0.5, (NEAR,))], ids=["period", "canaries"]
)
def test_half_of_the_time_down_is_half_after_the_plan_has_changed_within_a_minute(path, period_s, receivers):
    with running(path, 0, 0.5) as journal:
        journal.append(beats(step / 2 for step in range(48)))
    with running(path, 24, period_s, members=HOME[: len(receivers)]) as journal:
        journal.append(
            outage([24 + step * period_s for step in range(int(24 / period_s))], receivers=receivers)
        )
        journal.append([Attached(NEAR, BEGIN_AT + 48, "us-east-1", "good-1", "c1")])
    (level,) = report(48, path).levels
    assert (level.uptime.availability, level.uptime.down_s) == pytest.approx((0.5, 24), rel=0.01)
    with follow(path) as journal:
        assert span_report(journal, TimeSpan(wall(0), wall(48))).share == pytest.approx(0.5, rel=0.01)


def test_a_heartbeat_stands_for_its_period_also_if_that_is_longer_than_a_minute(path):
    with running(path, 0, 300.0) as journal:
        journal.append([*beats([0]), *outage([300]), *beats([600, 900, 1200])])
    (level,) = report(1200, path).levels
    assert (level.uptime.availability, level.uptime.down_s) == pytest.approx((0.75, 300), rel=0.01)


def test_the_time_of_staggered_senders_counts_once_across_the_end_of_an_hour(path):
    hour = 2760  # 23:00 UTC
    results = [
        *beats([hour - 600, hour - 450]),
        *outage([hour - 300, hour - 150, hour, hour + 150]),
        *beats([hour + 450, hour + 750]),
    ]
    for number in (1, 3, 5):
        heartbeat = replace(results[number].heartbeat, id=f"e.{FAR}.{number}", sender=FAR)
        results[number] = replace(results[number], heartbeat=heartbeat)
    with running(path, 0, 300.0) as journal:
        journal.append(results)
    assert report(hour + 750, path, begin_second=hour - 600).levels[0].uptime.down_s == pytest.approx(
        675, abs=1
    )


def test_latency_is_weighed_by_time_after_a_longer_period_and_with_extra_heartbeats(path, tmp_path):
    with running(path, 0, 0.5) as journal:
        journal.append(beats(step / 2 for step in range(48)))
    with running(path, 24, 4.0) as journal:
        journal.append(beats(range(24, 48, 4), latency_s=0.9))
    with running(tmp_path / "suspect", 0) as journal:
        journal.append([*beats(range(24)), *beats([24 + step / 2 for step in range(48)], latency_s=0.9)])
    for journal_path in (path, tmp_path / "suspect"):
        (level,) = report(48, journal_path, objectives=Objectives(latency_s=0.5)).levels
        assert level.latency_budget.reached == pytest.approx(0.5, abs=0.01)


@pytest.mark.parametrize("at_once", [True, False])
def test_the_quicker_pace_of_a_failing_function_does_not_weigh_more(path, at_once):
    results = [
        *probes([0, 60, 120]),
        *probes(range(180, 240, 5), NODES),
        *probes([*range(240, 300, 5), 300, 360]),
    ]
    with running(path, 0, of=setup(functions=["edit"])) as journal:
        for batch in [results] if at_once else [[probed] for probed in results]:
            journal.append(batch)
        journal.append(beats([419]))
    _, edit = report(420, path).levels
    assert (edit.uptime.down_s, edit.uptime.availability) == pytest.approx((60, 6 / 7), rel=0.01)


def test_a_function_that_fails_through_one_node_of_three_is_down_for_a_third(path):
    with running(path, 0, of=setup(functions=["edit"])) as journal:
        good = [probed for probed in probes([0, 60]) if probed.sender.node != NODES[0]]
        bad = [probed for probed in probes(range(0, 120, 5), NODES) if probed.sender.node == NODES[0]]
        journal.append([*good, *bad, *beats([120])])
    assert report(120, path).levels[1].uptime.availability == pytest.approx(2 / 3, abs=0.02)


def test_failing_test_users_count_by_their_share_of_all_until_the_incident_recovers_also_across_a_restart(
    path,
):
    failing = replace(incident(), onset_wall=wall(5), users=FailingUsers(("u1", "u2", "u3"), 12))
    recovering = replace(failing, recovering=Recovering(wall(30), wall(150)))
    retry = replace(outage([15.5])[0], user="u1")
    with running(path, 0) as journal:
        journal.append([*beats(range(10)), IncidentChanged(failing, Change.OPENED, "page", BEGIN_AT + 10)])
        journal.append([*beats(range(10, 20)), retry])
    with running(path, 20) as journal:
        journal.append(
            [*beats(range(20, 30)), IncidentChanged(recovering, Change.UPDATED, "clean", BEGIN_AT + 30)]
        )
        journal.append(beats(range(30, 60)))
    assert report(60, path).levels[0].uptime.deliveries == Availability(110, 10)


# --- clocks ---


@pytest.mark.parametrize(
    ("latency_s", "error_s", "result"),
    [(0.02, None, UNKNOWN), (0.02, 4.0, UNKNOWN), (0.9, None, MISSED), (0.02, 0.01, KEPT)],
)
def test_a_latency_with_clocks_in_doubt_is_only_a_floor(path, latency_s, error_s, result):
    with running(path, 0) as journal:
        journal.append(
            [
                replace(one, remote=True, latency_error_s=error_s)
                for one in beats(range(20), latency_s=latency_s)
            ]
        )
    found = report(20, path, objectives=Objectives(latency_s=0.5))
    latency = found.levels[0].region_pairs[0].latency
    assert (found.result, latency.p50_s is None, latency.count + latency.untimed) == (
        result,
        result is not KEPT,
        40,
    )
    assert ("clock" in headline(found)) == (result is UNKNOWN)


# --- watched, planned and judged ---


def test_a_stopped_agent_watches_nothing_however_long_its_periods_are(path):
    for second in (0, 30):
        with running(path, second, probe_period_s=3600.0, of=setup(functions=["edit"])) as journal:
            journal.append([*probes([second]), *beats(range(second, second + 21))])
    for level in report(1800, path).levels:
        assert (level.result, level.uptime.watched_s) == (UNKNOWN, pytest.approx(40, abs=1))


def test_a_killed_agent_watches_until_its_last_record(path):
    with running(path, 0, probe_period_s=3600.0, of=setup(functions=["edit"])) as journal:
        journal.append([*probes([0]), *beats(range(21))])
        assert report(30, path).levels[1].uptime.watched_s == 30  # it may still run
        assert report(1800, path).levels[1].uptime.watched_s == pytest.approx(20, abs=1)


def two_regions(tmp_path, home_events, far_events, later_regions=("us-east", "singapore"), alive_second=0):
    senders = (Member(SENDER, "us-east", "us-east"), HOME[0])
    both = setup(regions=("us-east", "singapore"))
    with running(tmp_path / "home", 0, members=senders, of=both) as journal:
        journal.append([event for event in home_events if event.at < BEGIN_AT + 30])
    with running(tmp_path / "home", 30, members=senders, of=setup(regions=later_regions)) as journal:
        journal.append([event for event in home_events if event.at >= BEGIN_AT + 30])
    far = setup(regions=("us-east", "singapore"), own_region="singapore")
    with running(
        tmp_path / "far",
        0,
        of=far,
        members=(Member(AWAY, "us-east", "singapore"),),
        remote=senders[:1],
    ) as journal:
        journal.append([Attached(AWAY, BEGIN_AT, "us-east-2", "good-1", "c1"), *far_events])
        journal.note_alive(BEGIN_AT + alive_second)
    return tmp_path / "home", tmp_path / "far"


def heard(seconds):
    return [replace(seen_away(of), at=of.due_at + 0.2) for of in map(beat, seconds)]


@pytest.mark.parametrize(("regions", "result"), [(("us-east", "singapore"), UNKNOWN), (("us-east",), KEPT)])
def test_a_region_whose_agent_has_stopped_is_a_gap_unless_it_was_given_up(tmp_path, regions, result):
    paths = two_regions(tmp_path, beats(range(90)), heard(range(30)), regions)
    found = report(90, *paths, objectives=Objectives(0.9, watched=0.9))
    assert found.result is result
    assert ("not watched from singapore for 1 min" in headline(found)) == (result is UNKNOWN)


def test_a_shard_counts_only_while_it_is_configured(path):
    def on(shard, seconds):
        for one in beats([second + 0.3 for second in seconds]):
            of = replace(one.heartbeat, shard=shard, sender=CanaryName(shard))
            parts = [replace(part, labels=replace(part.labels, shard=shard)) for part in one.settled]
            yield replace(one, heartbeat=of, settled=tuple(parts))

    with running(path, 0, of=setup(["us-east", "old"], functions=["edit"])) as journal:
        journal.append([*probes([0]), *beats(range(30)), *on("old", range(30))])
    with running(path, 30, of=setup(["us-east", "new"])) as journal:
        journal.append([*beats(range(30, 90)), *on("new", range(30, 90))])
    found = report(90, path, expected=["us-east", "new"])
    assert found.result is KEPT, headline(found)
    lasted = {(level.shard, level.function): round(level.uptime.lasted_s) for level in found.levels}
    assert lasted == {
        ("new", "text"): 60,
        ("old", "text"): 30,
        ("us-east", "text"): 90,
        ("us-east", "edit"): 30,
    }
    assert "new" not in {level.shard for level in report(20, path, expected=["us-east", "new"]).levels}


@pytest.mark.parametrize("how", ["seen", "stored", "recurring"])
def test_planned_work_is_planned_also_while_the_agent_is_stopped(path, how):
    window = MaintenanceWindow("w1", wall(60), wall(600), (), "new disks")
    recurring = (
        (RecurringMaintenance("nightly", "22:15", 540.0, "UTC", "backup"),) if how == "recurring" else ()
    )
    with running(path, 0, of=setup(recurring=recurring)) as journal:
        journal.append(beats(range(60)))
        if how == "seen":
            journal.append([MaintenanceChanged(window, False, BEGIN_AT + 60)])
        elif how == "stored":
            store_window(journal, window, wall(60))
    with running(path, 600, of=setup(recurring=recurring)) as journal:
        journal.write_notes({"maintenance.window.w1": None})  # as after a week
        journal.append(beats(range(600, 620)))
    (level,) = report(620, path).levels
    assert (level.result, level.planned.lasted_s, level.planned.watched_s) == (
        KEPT,
        pytest.approx(540, abs=1),
        pytest.approx(0, abs=1),
    )


def test_a_window_that_was_ended_while_the_agent_was_stopped_excuses_no_later_failure(path):
    window = MaintenanceWindow("w1", wall(0), wall(3600), (), "new disks")
    with running(path, 0) as journal:
        journal.append([MaintenanceChanged(window, False, BEGIN_AT), *beats(range(10))])
    with follow(path) as journal:
        store_window(journal, replace(window, end_wall=wall(50)), wall(50))
    with running(path, 60) as journal:
        journal.append(outage(range(60, 80)))
    (level,) = report(80, path).levels
    assert (level.result, level.planned.lasted_s) == (MISSED, pytest.approx(50))


@pytest.mark.parametrize(("cause", "result"), [(Excuse.RESTART, KEPT), (Excuse.AGENT_LATE, UNKNOWN)])
def test_a_good_deploy_costs_no_function_its_objective(path, cause, result):
    excused = [skipped(probed) for probed in probes([60])]
    excused = [
        replace(one, observations=tuple(replace(seen, cause=cause) for seen in one.observations))
        for one in excused
    ]
    with running(path, 0, of=setup(functions=["edit"])) as journal:
        journal.append([*probes([0]), *excused, *probes([120]), *beats([179])])
    assert report(180, path).levels[1].result is result


# --- the silence that another region hears ---


@pytest.mark.parametrize(
    ("home_events", "far_events", "far_availability"),
    [
        (
            [
                Skipped(SENDER, n, BEGIN_AT + n + 0.05, BEGIN_AT + n + 0.05, "no session", Excuse.NO_SESSION)
                for n in range(20, 50)
            ],
            [],
            2 / 3,
        ),
        (beats(range(20, 50)), [], 2 / 3),
        ([], [], 1.0),
        (beats(range(20, 50)), [Stalled(BEGIN_AT + 50, 30.0, "no network")], 1.0),
    ],
    ids=["nothing can be sent", "the region is cut off", "the sender is stopped", "the receiver's own fault"],
)
def test_a_silence_is_judged_by_the_journal_of_the_sender(
    tmp_path, home_events, far_events, far_availability
):
    home_events = [*beats(range(20)), *home_events, *beats(range(50, 90))]
    paths = two_regions(tmp_path, home_events, [*heard(range(20)), *far_events, *heard(range(50, 90))])
    pairs = {
        pair.receiver_region: pair.latency.availability for pair in report(90, *paths).levels[0].region_pairs
    }
    assert pairs["singapore"] == pytest.approx(far_availability, abs=0.02)


def test_a_silence_counts_until_the_receiving_agent_stops_although_it_has_no_record_of_that_time(tmp_path):
    home, far = two_regions(
        tmp_path, [*beats(range(10)), *outage(range(10, 40))], heard(range(10)), alive_second=40
    )
    pairs = report(40, home, far).levels[0].region_pairs
    assert [pair.latency.availability for pair in pairs] == pytest.approx([0.25, 0.25], abs=0.04)
