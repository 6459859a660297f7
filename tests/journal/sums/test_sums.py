"""Sums give the same figures whatever happens to the rows: pruning, a kill, a migration, a second agent."""

from collections import Counter
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from canary.events import NO_SESSION, Availability, Excuse, Skipped, Verdict
from canary.journal import JournalUnwritable, follow
from canary.journal.availability import record_plan
from canary.journal.group import JournalGroup
from canary.journal.sums import EXACT, HOUR, MINUTE, watched_s
from canary.journal.sums.details import CELL, FAILED, NODES_MAX, TOTAL
from canary.journal.sums.reading import incomplete_before, sums_between
from canary.judge.availability import DeliveryPlan, Member
from canary.outputs.report.reading import incident_report, last_report, span_report
from canary.outputs.report.timeline import TimeSpan
from tests.journal.journals import (
    AT_EACH_CALL,
    execute,
    full_disk,
    killed,
    opened,
    without_sums,
    write_released,
    written,
)
from tests.outputs.records import (
    FAR,
    NEAR,
    WALL_OFFSET_S,
    closed,
    completed,
    failed,
    heartbeat,
    maintenance,
    settled,
)
from tests.outputs.report.outages import outage
from tests.support.rollout import BEGIN_WALL, events

DAY_S = 86400
ALL = WALL_OFFSET_S - DAY_S, WALL_OFFSET_S + 500 * DAY_S


def beats(seconds, make=closed):
    return [make(heartbeat(second, float(second))) for second in seconds]


def counts(*paths, period=ALL, width_s=HOUR):
    """Return the availability and the verdicts of these journals, read as one."""
    with ExitStack() as stack:
        group = JournalGroup({path: stack.enter_context(follow(path)) for path in paths})
        sums = [*sums_between(group, *period, width_s)]
    verdicts = sum((Counter(one.verdicts) for one in sums), Counter())
    return sum((one.deliveries for one in sums), Availability()), dict(verdicts)


def figures(report):
    """Return all of a report that is not made from single rows."""
    cells = tuple(replace(cell, latency_s=None) for cell in report.cells)
    return replace(report, examples=(), dropped={}, cells=cells)


def delete_heartbeats(journal):
    """Prune by size until no heartbeat is left, and keep the transitions."""
    while journal._drop("heartbeats", "SELECT position FROM heartbeats ORDER BY failed, position LIMIT 300"):
        pass


@pytest.mark.slow
def test_pruning_changes_no_report(path):
    def reports(journal):
        ragged = [TimeSpan(BEGIN_WALL + begin + 0.25, BEGIN_WALL + begin + 77.5) for begin in (9, 141, 4010)]
        found = [
            incident_report(journal, journal.incidents()[-1]),
            *[span_report(journal, one) for one in ragged],
        ]
        return [*map(figures, [*found, last_report(journal, 45.0), last_report(journal, 30.0 * DAY_S)])]

    later = [
        closed(replace(heartbeat(n, BEGIN_WALL + n), due_wall=BEGIN_WALL + n)) for n in range(4000, 4200)
    ]
    with opened(path, 0.0) as journal:
        journal.append([*events(40), *later])
        before = reports(journal)
        delete_heartbeats(journal)
        assert journal.last() is None
        assert reports(journal) == before
    assert before[0].tried.heartbeats.total == 40 * 6


def test_a_period_outside_incidents_and_the_last_hour_is_widened_to_whole_minutes(path):
    written(path, *beats([*range(40, 220), 9000]))
    with follow(path) as journal:
        report = span_report(journal, TimeSpan(WALL_OFFSET_S + 110, WALL_OFFSET_S + 120))
    assert report.counted == TimeSpan(WALL_OFFSET_S + 100, WALL_OFFSET_S + 160)
    assert (report.step_s, report.deliveries) == (60, Availability(120))


def test_a_killed_agent_leaves_the_same_figures_and_the_next_run_goes_on(path, tmp_path):
    skipped = [
        Skipped(NEAR, second, second, second, NO_SESSION, Excuse.NO_SESSION) for second in range(300, 330)
    ]
    with opened(path) as journal:
        for event in [*beats(range(200), completed), *beats(range(200, 300), failed), *skipped]:
            journal.append([event])
        copy = killed(path, tmp_path / "copy")
        assert 0 < len(journal.sum_walls(MINUTE, *ALL)) < 6
    assert counts(copy) == counts(path) == (Availability(500, 160), {"delivered": 500, "undelivered": 100})
    written(copy, *beats(range(400, 410)))
    assert counts(copy)[0] == counts(copy, width_s=EXACT)[0] == Availability(520, 160)


def test_a_batch_has_the_same_sums_as_its_whole_record(path, tmp_path):
    written(path, *beats(range(100), completed))
    written(tmp_path / "whole", *beats(range(100), lambda of: completed(of).closed()))
    with follow(path) as first, follow(tmp_path / "whole") as second:
        assert [*sums_between(first, *ALL)] == [*sums_between(second, *ALL)] != []


def test_a_refused_transaction_counts_once_when_it_is_repeated(path):
    with opened(path) as journal:
        journal.append(beats(range(100)))
        with full_disk(path), pytest.raises(JournalUnwritable):
            journal.append(beats(range(100, 400)))
        journal.append(beats(range(100, 400)))
    assert counts(path) == (Availability(800), {"delivered": 800})


def test_a_verdict_that_changes_after_its_minute_was_stored_replaces_the_old_one(path):
    of = heartbeat(0, 0.0)
    with opened(path) as journal:
        journal.append([failed(of), *beats(range(1, 300))])
        journal.append([closed(of, settled(of), settled(of, FAR, Verdict.LATE, 299.0))])
    assert counts(path) == (Availability(599, 1), {"delivered": 599, "late": 1})


def test_planned_work_is_summed_apart(path):
    written(path, *beats(range(200)), maintenance(at=90.0), maintenance(over=True, at=120.0))
    with follow(path) as journal:
        assert {one.key.planned: one.deliveries.due for one in sums_between(journal, *ALL)} == {
            False: 340,
            True: 60,
        }


@pytest.mark.parametrize("period_s", [1, 30])
def test_the_time_in_which_the_agent_did_not_run_is_not_watched(path, period_s):
    members = tuple(Member(name, "us-east", "us-east") for name in (NEAR, FAR))
    with opened(path) as journal:
        record_plan(journal, DeliveryPlan(period_s, 3, 5, 10, 10, members), WALL_OFFSET_S)
        journal.append(beats([*range(0, 300, period_s), *range(600, 900, period_s)]))
    with follow(path) as journal:
        stretches = [stretch for one in sums_between(journal, *ALL) for stretch in one.watched]
    assert watched_s(stretches, WALL_OFFSET_S, WALL_OFFSET_S + 900) == pytest.approx(600, abs=8)


def test_minutes_expire_before_hours_and_those_of_an_incident_stay(path):
    with opened(path) as journal:
        journal.append([*outage(), *beats(range(DAY_S, DAY_S + 100))])
        before = figures(incident_report(journal, journal.incidents()[-1]))
        journal.append(beats([40 * DAY_S]))
        delete_heartbeats(journal)
        assert max(journal.sum_walls(MINUTE, 0, WALL_OFFSET_S + 2 * DAY_S)) < WALL_OFFSET_S + HOUR
        after = figures(incident_report(journal, journal.incidents()[-1]))
        cells = tuple(replace(cell, latency_s=None) for cell in before.cells)  # only heartbeats have these
        assert (after.impact(), after.steps, after.cells) == (before.impact(), before.steps, cells)
        report = span_report(journal, TimeSpan(WALL_OFFSET_S + DAY_S, WALL_OFFSET_S + DAY_S + 10))
        assert (report.counted.lasted_s, report.deliveries) == (HOUR, Availability(200))
        journal.append(beats([400 * DAY_S]))
    assert counts(path)[0] == Availability(4)


def test_two_agents_of_one_region_count_once(path, tmp_path):
    written(path, *beats(range(160)))
    for name, seconds, expected in (
        ("overlapping", range(100, 220), 440),
        ("one after the other", range(170, 280), 540),
        ("a part", range(40, 100), 320),
    ):
        written(tmp_path / name, *beats(seconds))
        for width_s in (HOUR, MINUTE, EXACT):
            assert counts(path, tmp_path / name, width_s=width_s)[0] == Availability(expected), name


def test_of_two_agents_of_one_region_that_with_the_failures_counts(path, tmp_path):
    written(path, *beats(range(40, 100)))
    written(tmp_path / "second", *beats(range(40, 100), failed))
    assert (
        counts(path, tmp_path / "second")[0] == counts(tmp_path / "second", path)[0] == Availability(60, 60)
    )


@pytest.mark.slow
def test_a_migration_that_is_killed_goes_on_and_changes_no_figure(path, tmp_path):
    written(path, *beats(range(300)), *beats(range(300, 600), failed))
    expected = counts(path)
    without_sums(path)
    assert counts(path) == expected
    for attempt in range(10):
        with opened(path, slice_rows=100) as journal:
            journal.maintain()
            path = killed(path, tmp_path / f"attempt-{attempt}")
            assert counts(path) == expected
            if journal.is_summed:
                journal.prune(ALL[1], 0)
                assert counts(journal._database.path) == expected
                break
    assert 1 < attempt < 9


def test_a_period_that_an_older_version_has_pruned_is_marked_as_incomplete(path):
    written(path, *outage())
    without_sums(path)
    execute(path, f"DELETE FROM heartbeats WHERE NOT failed AND due_wall < {WALL_OFFSET_S + 200}")
    execute(path, "INSERT INTO meta VALUES ('dropped_heartbeats', 130)")
    for _ in ("before the migration", "after it"):
        with follow(path) as journal:
            assert incomplete_before(journal) == WALL_OFFSET_S + 200
            report = incident_report(journal, journal.incidents()[-1])
            assert report.incomplete_before_wall == WALL_OFFSET_S + 200
            assert last_report(journal, 30.0).incomplete_before_wall is None
        with opened(path) as journal:
            journal.prune(ALL[1], 0)


@pytest.mark.parametrize("number", range(1, 8))
def test_a_journal_of_each_released_format_keeps_its_figures_when_it_is_migrated_and_pruned(path, number):
    write_released(path, number)
    delivered = 1 if number < 5 else 5  # formats 5 to 7 have two compact rows too
    expected = Availability(delivered, 1), {"delivered": delivered, "undelivered": 1}
    assert counts(path) == expected
    with opened(path) as journal:
        journal.prune(ALL[1], 0)
        assert journal.last() is None
    assert counts(path) == expected


@pytest.mark.slow
def test_the_file_shrinks_when_its_limit_is_lowered(path):
    written(path, *beats(range(2500), failed))
    limit = path.stat().st_size // 3
    with opened(path, intervals=AT_EACH_CALL) as journal:
        journal.prune(0.0, limit)
        assert path.stat().st_size + path.with_name(f"{path.name}-wal").stat().st_size <= limit
        journal.maintain()
        assert journal.take_reports() == []
        assert journal.last() is not None
    assert counts(path)[0] == Availability(2500, 2500)


def test_the_sum_of_an_hour_names_a_limited_number_of_nodes_and_keeps_those_that_failed(path):
    def on_node(result, node):
        sender = replace(result.settled[0].labels.sender, node=node)
        parts = [replace(part, labels=replace(part.labels, sender=sender)) for part in result.settled]
        return replace(result, settled=tuple(parts))

    results = [*beats(range(100)), *beats([100], failed)]
    written(path, *[on_node(result, f"pod-{number}") for number, result in enumerate(results)])
    with follow(path) as journal:
        (hour,) = sums_between(journal, *ALL)
    cells = {key: number for key, number in hour.details.items() if key[0] == CELL}
    assert len({node for key in cells for node in key[1:3]}) == NODES_MAX + 1
    assert sum(number for key, number in cells.items() if key[3] == TOTAL) == 202
    assert {key[1] for key in cells if key[3] == FAILED} == {"pod-100"}
