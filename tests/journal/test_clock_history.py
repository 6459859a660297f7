"""A wrong clock neither deletes nor hides records, and a journal is still pruned."""

from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from canary.events import (
    NO_SESSION,
    Attached,
    Availability,
    Change,
    Excuse,
    MaintenanceWindow,
    Skipped,
    Stalled,
)
from canary.journal import follow
from canary.journal.availability import PLAN_NOTE, PLANS_MAX, record_plan
from canary.journal.clock.history import CLOCK_NOTE, SPANS_MAX, ClockHistory, ClockSpan
from canary.journal.maintenance import STORED, store_window
from canary.journal.sums import DAY, EXACT, HOUR, MINUTE
from canary.journal.sums.probes import probe_sums_between
from canary.journal.sums.reading import last_due_wall, sums_between
from canary.judge.availability import DeliveryPlan, Member
from tests.journal.journals import full_disk, killed, opened, selected
from tests.outputs.probes import all_nodes
from tests.outputs.records import (
    FAR,
    NEAR,
    SENDER,
    WALL_OFFSET_S,
    closed,
    heartbeat,
    incident,
    incident_changed,
)

YEAR = 365 * DAY
KEEP_S, PLENTY = 30 * DAY, 10**9
JUMPS = pytest.mark.parametrize("jump_s", [2 * YEAR, 40 * DAY, -2 * YEAR, -40 * DAY])
PLAN = DeliveryPlan(1, 3, 5, 10, 10, tuple(Member(name, "us-east", "us-east") for name in (NEAR, FAR)))


def beats(begin_at, count):
    """Return the results of a heartbeat a second, each with two deliveries.

    Their ids differ from those of any other time.
    """
    return [closed(heartbeat(int(at) + 10 * YEAR, float(at))) for at in range(begin_at, begin_at + count)]


def records(at):
    """Return a row for each table, and an incident that is over."""
    wall = WALL_OFFSET_S + at
    over = replace(incident(name=f"at {at}"), onset_wall=wall, opened_wall=wall, resolved_wall=wall + 1)
    change = replace(incident_changed(Change.RESOLVED, at + 1.0), incident=over)
    return [*beats(at, 5), *all_nodes(due_at=float(at)), change]


@contextmanager
def running(path, at):
    with opened(path) as journal:
        journal.begin_run(at)
        yield journal


def run(path, *times, keep_s=KEEP_S):
    """Write and prune at each of these times, in one run. Return its lines for the operator."""
    with running(path, times[0]) as journal:
        for at in times:
            journal.append(records(at))
            journal.prune(WALL_OFFSET_S + at - keep_s, PLENTY)
        return journal.take_reports()


def deliveries(path, begin_at, end_at, width_s=HOUR):
    with follow(path) as journal:
        sums = sums_between(journal, WALL_OFFSET_S + begin_at, WALL_OFFSET_S + end_at, width_s)
        return sum((part.deliveries for part in sums), Availability()).arrived


def left_of(path, at):
    """Return the names of what the journal still has of `records(at)`."""
    begin_wall, end_wall = WALL_OFFSET_S + at - HOUR, WALL_OFFSET_S + at + HOUR
    with follow(path) as journal:
        probes = [row.probed.due_wall for row in journal.probes_after(0, 10_000)]
        transitions = [row.wall for row in journal.transitions_after(0, 10_000)]
        left = {
            "heartbeats": list(journal.heartbeats_between(begin_wall, end_wall)),
            "probes": [wall for wall in probes if begin_wall < wall < end_wall],
            "transitions": [wall for wall in transitions if begin_wall < wall < end_wall],
            "incident": [stored for stored in journal.incidents() if stored.id == f"at {at}"],
            "minutes": journal.sum_walls(MINUTE, begin_wall, end_wall),
            "hours": journal.sum_walls(HOUR, begin_wall, end_wall),
            "days of probes": probe_sums_between(journal, begin_wall, end_wall),
        }
    return {name for name, rows in left.items() if rows}


LASTING = {"incident", "minutes", "hours", "days of probes"}
"""What stays for 13 months. The minutes do because of the incident."""
EVERYTHING = LASTING | {"heartbeats", "probes", "transitions"}


@JUMPS
def test_runs_with_a_wrong_clock_delete_nothing_and_each_jump_is_reported_once(path, jump_s):
    assert run(path, 0) == []
    assert len(run(path, jump_s + 100, jump_s + DAY, jump_s + 10 * DAY)) == 1
    assert run(path, jump_s + 10 * DAY + 100) == []
    assert len(run(path, 11 * DAY)) == 1
    assert run(path, 11 * DAY + 100) == []
    assert left_of(path, 0) == left_of(path, jump_s + 100) == EVERYTHING


@pytest.mark.parametrize("jump_s", [2 * YEAR, -2 * YEAR, 20 * HOUR])
def test_a_clock_that_is_wrong_at_every_other_start_makes_no_record_older(path, jump_s):
    for at in range(0, 500, 100):
        run(path, at, keep_s=2 * DAY)
        run(path, jump_s + at + 50, keep_s=2 * DAY)
    assert left_of(path, 0) == EVERYTHING


def test_a_wrong_clock_deletes_nothing_from_a_journal_without_a_history(path):
    run(path, 0)
    with opened(path) as journal:
        journal.write_notes({CLOCK_NOTE: None})
    assert len(run(path, 2 * YEAR)) == 1
    assert left_of(path, 0) == EVERYTHING


def test_a_jump_is_noticed_although_the_disk_refuses_at_the_start(path):
    run(path, 0)
    with opened(path) as journal:
        with full_disk(path):
            journal.begin_run(2 * YEAR)
        journal.append(records(2 * YEAR))
        journal.prune(WALL_OFFSET_S + 2 * YEAR - KEEP_S, PLENTY)
        assert len(journal.take_reports()) == 1
    assert left_of(path, 0) == EVERYTHING


@JUMPS
def test_records_of_a_wrong_clock_grow_old_like_others_and_block_none(path, jump_s, batch_rows):
    run(path, 0)
    with running(path, jump_s) as journal:
        journal.append([Stalled(float(jump_s), 0.1)] * (batch_rows + 1))
        journal.append(records(jump_s))
    run(path, DAY, 29 * DAY, 32 * DAY)
    assert left_of(path, 0) == left_of(path, jump_s) == left_of(path, DAY) == LASTING
    assert left_of(path, 29 * DAY) == EVERYTHING
    run(path, 32 * DAY + 100, 400 * DAY)
    assert left_of(path, 0) == left_of(path, DAY) == set()
    assert left_of(path, 29 * DAY) == LASTING
    # Forty days ahead is by now a date of the right clock.
    assert left_of(path, jump_s) == (LASTING if jump_s == 40 * DAY else set())


def test_a_journal_that_was_unused_for_years_is_pruned_as_it_is_used_again(path):
    run(path, 0)
    run(path, 3 * YEAR, 3 * YEAR + 31 * DAY)
    assert left_of(path, 0) == left_of(path, 3 * YEAR) == LASTING
    run(path, 3 * YEAR + 31 * DAY + 100, 3 * YEAR + 400 * DAY)
    assert left_of(path, 0) == left_of(path, 3 * YEAR) == set()


def test_the_records_of_a_short_run_in_each_week_grow_old():
    history = ClockHistory([ClockSpan(0, 0)])
    for week in range(1, 41):
        history.begin_run(week * 7 * DAY, {"heartbeats": week})
    assert 0 < history.age_limit("heartbeats", KEEP_S).after <= 10


def test_the_number_of_spans_is_limited_and_long_ones_stay():
    history = ClockHistory([ClockSpan(0, 0)])
    history.begin_run(YEAR, {})
    history.extend(YEAR + DAY)
    for number in range(SPANS_MAX):
        history.begin_run((2 + number) * YEAR, {})
    assert len(history.spans) == SPANS_MAX
    assert history.spans[1].begin_wall == YEAR


@pytest.mark.parametrize(("jump_s", "bytes_max"), [(2 * YEAR, PLENTY), (-2 * YEAR, 0), (5 * HOUR, 0)])
def test_after_a_wrong_clock_each_delivery_counts_once_also_if_the_agent_is_killed(
    path, tmp_path, jump_s, bytes_max
):
    with running(path, 0) as journal:
        journal.append(beats(0, 20))
    with running(path, jump_s) as journal:
        journal.append(
            [*beats(jump_s, 30), Skipped(SENDER, 1, jump_s + 30, jump_s + 30, NO_SESSION, Excuse.NO_SESSION)]
        )
        journal.prune(0.0, bytes_max)
    with running(path, 600) as journal:
        for begin_at in range(600, 750, 10):
            journal.append(beats(begin_at, 2))
        copy = killed(path, tmp_path / "killed")
    for file in (path, copy):
        for _ in ("at once", "after the next start"):
            assert [deliveries(file, -HOUR, HOUR, width_s) for width_s in (HOUR, MINUTE, EXACT)] == [100] * 3
            assert deliveries(file, -9 * YEAR, 9 * YEAR) == 160
            with running(file, 800) as journal:
                assert last_due_wall(journal) == WALL_OFFSET_S + 741


@JUMPS
def test_the_rows_of_a_time_are_found_among_those_of_a_wrong_clock(path, jump_s):
    for begin_at, count in ((0, 10), (jump_s, 60), (3 * HOUR, 10)):
        with running(path, begin_at) as journal:
            journal.append(beats(begin_at, count))
    with follow(path) as journal:
        for at in (0, jump_s, 3 * HOUR):
            period = WALL_OFFSET_S + at + 2, WALL_OFFSET_S + at + 5
            assert len(list(journal.heartbeats_between(*period, journal.positions_between(*period)))) == 3


def test_the_last_incident_is_not_one_with_a_wrong_year(path):
    for at in (0, 2 * YEAR, 600):
        run(path, at)
    with follow(path) as journal:
        assert journal.incidents()[-1].id == "at 600"


def test_the_size_limit_deletes_rows_with_a_wrong_year_before_later_right_ones(path):
    with running(path, 2 * YEAR) as journal:
        journal.append(beats(2 * YEAR, 300))
    with running(path, 0) as journal:
        journal.append(all_nodes(due_at=0.0))
        journal.prune(0.0, journal.size_bytes() - 10_000)
        assert journal.dropped() == {"heartbeats": 300}


def test_rows_that_another_agent_has_dated_ahead_block_no_pruning(path, batch_rows):
    ahead = [
        replace(result, heartbeat=replace(result.heartbeat, due_wall=WALL_OFFSET_S + YEAR))
        for result in beats(0, batch_rows)
    ]
    with running(path, 0) as journal:
        journal.append([*ahead, *beats(2000, 1), *beats(31 * DAY, 1)])
        journal.prune(WALL_OFFSET_S + DAY, PLENTY)
        assert journal.dropped() == {"heartbeats": batch_rows + 1}


def test_a_command_with_a_wrong_year_deletes_no_maintenance_window(path):
    run(path, 0)
    planned = MaintenanceWindow("w1", WALL_OFFSET_S + DAY, WALL_OFFSET_S + 2 * DAY, (), "new disks")
    with follow(path) as journal:
        store_window(journal, planned, WALL_OFFSET_S)
        store_window(journal, replace(planned, id="w2"), WALL_OFFSET_S + 2 * YEAR)
        assert journal.notes(STORED, MaintenanceWindow).keys() == {"w1", "w2"}


def test_plans_with_a_wrong_year_do_not_displace_right_ones(path):
    with opened(path) as journal:
        journal.write_notes({f"{PLAN_NOTE}{WALL_OFFSET_S + YEAR + run}": PLAN for run in range(PLANS_MAX)})
        for begin_wall in (WALL_OFFSET_S, WALL_OFFSET_S + 60):
            record_plan(journal, PLAN, begin_wall)
        begin_walls = sorted(map(float, journal.notes(PLAN_NOTE, DeliveryPlan)))
    assert (len(begin_walls), begin_walls[:2]) == (PLANS_MAX, [WALL_OFFSET_S, WALL_OFFSET_S + 60])


def test_the_years_of_a_jump_are_not_counted_step_by_step(path):
    """With a sender in another agent, each period is due.

    No plan of the second run shows that the first one has ended.
    """
    with running(path, 0) as journal:
        record_plan(journal, replace(PLAN, remote_senders=(Member(SENDER, "us-east", "far"),)), WALL_OFFSET_S)
        journal.append([Attached(NEAR, 0.0, "n1", "b1", "c1"), *beats(0, 5)])
    with running(path, 2 * YEAR) as journal:
        journal.append(beats(2 * YEAR, 5))
    assert len(selected(path, "SELECT * FROM sums")) < 10
