"""Tests how the journal keeps probes and their sums."""

import shutil

import pytest
from msgspec.structs import replace

from canary.config import Objectives
from canary.events import Availability, Change, trace_id
from canary.journal import follow, open_journal
from canary.journal.group import JournalGroup
from canary.journal.sums import DAY, HOUR, MINUTE
from canary.journal.sums.probes import TABLE, periods_note, probe_sums_between
from canary.journal.sums.reading import sums_between
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import Period
from canary.outputs.slo.records import ObjectiveResult
from canary.outputs.slo.render import render_badge
from tests.journal.journals import killed, opened, write_released, written
from tests.outputs.probes import NODES, all_nodes, function_incident, group, probed, skipped
from tests.outputs.records import WALL_OFFSET_S, closed, heartbeat, maintenance

EVER = 0.0, WALL_OFFSET_S + 1000 * DAY
MIDNIGHT = DAY - WALL_OFFSET_S % DAY


def minutes(numbers, broken=(), begin_at=MIDNIGHT, function="edit"):
    return [one for n in numbers for one in all_nodes(function, begin_at + 60.0 * n, broken)]


def total(journal, begin_wall=EVER[0], end_wall=EVER[1]):
    return sum((one.deliveries for one in probe_sums_between(journal, begin_wall, end_wall)), Availability())


def levels(path, begin_at, end_at):
    period = Period("then", TimeSpan(WALL_OFFSET_S + begin_at, WALL_OFFSET_S + end_at))
    with follow(path) as journal:
        return {
            one.function: one for one in level_report(journal, period, Objectives(0.99), ["us-east"]).levels
        }


def test_a_round_is_found_by_the_id_of_a_probe_of_the_round_or_of_its_trace(path):
    edit = probed(broken=NODES)
    written(path, edit, probed("search"), probed(due_at=160.0))
    with follow(path) as journal:
        for name in (edit.id, edit.id.removesuffix(".edit"), trace_id(edit.id).upper()):
            rows = journal.round(name)
            assert [(row.probed.function, row.failed) for row in rows] == [("edit", True), ("search", False)]
        assert rows[0].probed.observations == edit.observations
        assert rows[0].probed.steps[0].at == pytest.approx(WALL_OFFSET_S + 100.01, abs=1e-5)
        assert journal.round("no id") == journal.round(heartbeat().id) == []
        assert journal.last() is None


def test_a_function_has_service_levels_of_its_own_and_pruning_changes_none(path, tmp_path):
    beats = [closed(heartbeat(seq, MIDNIGHT + seq)) for seq in range(100)]
    period = MIDNIGHT - 10 * MINUTE, MIDNIGHT + 10 * MINUTE
    written(tmp_path / "text", *beats)
    with opened(path) as journal:
        journal.write_notes(periods_note([group(), group("search"), group("push")]))
        journal.append([*beats, *minutes(range(-10, 4)), *minutes(range(4, 10), NODES[1:2])])
        journal.append([skipped(probed("push", MIDNIGHT), "switch it on")])
    before = levels(path, *period)
    assert before["text"] == levels(tmp_path / "text", *period)["text"]
    uptime = before["edit"].uptime
    assert (uptime.deliveries, uptime.watched_s) == (Availability(108, 12), 20 * MINUTE)
    assert uptime.down_s == pytest.approx(2 * MINUTE)
    results = [before[name].result for name in ("edit", "search", "push")]
    assert results == [ObjectiveResult.MISSED, ObjectiveResult.UNKNOWN, ObjectiveResult.UNKNOWN]
    with opened(path) as journal:
        journal.prune(EVER[1], 0)
        assert (journal.probes_after(0, 1), journal.dropped()["probes"]) == ([], 61)
    assert levels(path, *period) == before


def test_a_badge_is_green_only_for_a_measured_function_without_an_incident(path):
    written(path, *minutes(range(10)), skipped(probed("push", MIDNIGHT)))
    found = levels(path, MIDNIGHT, MIDNIGHT + 10 * MINUTE)
    green, edit, push = "#1f7a4d", found["edit"], replace(found["push"], result=ObjectiveResult.NO_OBJECTIVE)
    assert green in render_badge("", [edit], {("us-east", "text")})
    assert green not in render_badge("", [edit], {("us-east", "edit")})
    assert green not in render_badge("", [edit, push])


def test_probes_during_maintenance_are_planned_work(path):
    written(path, *minutes([0]), maintenance(), *minutes([1], NODES), maintenance(over=True), *minutes([2]))
    edit = levels(path, MIDNIGHT, MIDNIGHT + 3 * MINUTE)["edit"]
    assert (edit.uptime.deliveries, edit.planned.deliveries) == (Availability(12), Availability(0, 6))


def test_narrow_sums_expire_except_around_an_incident(path):
    with opened(path) as journal:
        journal.append(
            [*minutes(range(5), NODES, 100.0), function_incident(at=400.0, change=Change.RESOLVED)]
        )
        for day in (2, 10, 40):
            journal.append(minutes(range(5), begin_at=MIDNIGHT + day * DAY))
        first, second, third = (WALL_OFFSET_S + at for at in (100.0, MIDNIGHT + 2 * DAY, MIDNIGHT + 10 * DAY))
        widths = [
            {one.width_s for one in probe_sums_between(journal, wall, wall + 30)}
            for wall in (first, second, third)
        ]
        assert widths == [{MINUTE}, {DAY}, {HOUR}]
        assert total(journal) == total(journal, first, third + 30 * DAY + 600) == Availability(90, 30)


def test_the_size_limit_deletes_probes_and_heartbeats_of_the_same_age_and_failures_last(path, batch_rows):
    with opened(path) as journal:
        journal.append(minutes([0], NODES))
        journal.append(minutes(range(1, 140)))
        journal.append([closed(heartbeat(seq, MIDNIGHT + 139 * 60.0 + seq)) for seq in range(20)])
        journal.prune(0.0, journal.size_bytes() - 10_000)
        assert journal.dropped() == {"probes": batch_rows}
        assert journal.probes_after(0, 1)[0].failed


def test_a_journal_and_its_backup_count_once_and_two_halves_add_up(path, tmp_path):
    written(path, *minutes(range(10)))
    shutil.copy(path, tmp_path / "backup")
    written(tmp_path / "later", *minutes(range(5, 20)))
    with follow(path) as one, follow(tmp_path / "backup") as backup, follow(tmp_path / "later") as later:
        assert total(JournalGroup({path: one, tmp_path: backup})) == Availability(60)
        assert total(JournalGroup({path: one, tmp_path: later})) == Availability(120)


def test_a_damaged_journal_keeps_probes_and_the_sums_of_all_pruned_rows(path):
    written(path, closed(heartbeat(1, MIDNIGHT)), *minutes(range(3)))
    with opened(path) as journal:
        journal.prune(WALL_OFFSET_S + MIDNIGHT + 90, 10**9)
        journal.write_notes({"damaged": "for a test"})
    with open_journal(path, "demo", WALL_OFFSET_S) as journal:
        assert "is damaged" in journal.take_reports()[0]
        journal.append(minutes([3]))
        assert [row.position for row in journal.probes_after(0, 100)] == [*range(7, 13)]
        assert total(journal) == Availability(24)
        assert journal.last() is None
        assert [one.deliveries for one in sums_between(journal, *EVER)] == [Availability(2)]


def test_each_probe_counts_once_after_a_kill(path, tmp_path):
    with opened(tmp_path / "running") as journal:
        for second in range(0, 100, 10):
            journal.append(all_nodes(due_at=float(second)))
        killed(tmp_path / "running", path)
    with follow(path) as journal:
        assert total(journal) == Availability(60)
    written(path, *minutes([0]))
    with follow(path) as journal:
        assert total(journal) == Availability(66)


def test_a_journal_of_format_7_has_no_probes_until_an_agent_writes_some(path):
    write_released(path, 7)
    with follow(path) as journal:
        assert (journal.probes_after(0, 1), journal.sum_rows(DAY, *EVER, TABLE)) == ([], [])
    written(path, *minutes([0]))
    with follow(path) as journal:
        assert (total(journal), journal.last_heartbeat()) == (Availability(6), 3)
