"""Finds the heartbeats behind a cell and behind a time."""

import pytest
from msgspec.structs import replace

from canary.events import Flag, Oracle, Verdict
from canary.outputs.page import search
from canary.outputs.page.search import HeartbeatFilter, find_heartbeats
from tests.outputs.records import FAR, NEAR, WALL_OFFSET_S, closed, failed, heartbeat, labels, looked, settled
from tests.outputs.report.outages import journal_of

FAR_CELL = HeartbeatFilter("us-east", "us-east-1", "us-east", "us-east-2")
NEAR_CELL = FAR_CELL._replace(receiver_node="us-east-1")


def numbers(found):
    return [one.closed.heartbeat.seq for one in found]


def beats(last):
    """One heartbeat a second; every tenth one does not reach the far receiver."""
    return [(failed if seq % 10 == 0 else closed)(heartbeat(seq, float(seq))) for seq in range(1, last)]


def test_a_cell_has_its_own_failures_and_the_newest_come_first(tmp_path):
    old = failed(heartbeat(0, -700.0))  # a search without a begin covers ten minutes
    with journal_of(tmp_path, [old, *beats(60)]) as journal:
        far, near = find_heartbeats(journal, FAR_CELL), find_heartbeats(journal, NEAR_CELL)
        nowhere = find_heartbeats(journal, FAR_CELL._replace(shard="other"))
    assert numbers(far.failed) == [50, 40, 30, 20, 10]
    assert far.failed[0].verdicts == {"undelivered": 1}
    assert (far.fine[0].latency_s, far.failed[0].latency_s) == (0.004, None)
    assert near.failed == []
    assert 50 in numbers(near.fine)  # it failed elsewhere
    assert numbers(near.fine)[:2] == [59, 58]
    assert (nowhere.failed, nowhere.fine, nowhere.is_complete) == ([], [], True)


def test_a_time_has_exactly_the_heartbeats_that_were_due_in_it(tmp_path):
    with journal_of(tmp_path, beats(500)) as journal:
        span = HeartbeatFilter(begin_wall=WALL_OFFSET_S + 195.0, end_wall=WALL_OFFSET_S + 205.0)
        found = find_heartbeats(journal, span)
    assert numbers(found.failed) == [200]
    assert numbers(found.fine) == [204, 203, 202, 201, 199, 198, 197, 196, 195]
    assert found.is_complete


@pytest.mark.parametrize("last", [300, 428])
def test_a_time_has_a_heartbeat_whose_result_was_known_later_than_that_of_others(tmp_path, last):
    """A missing heartbeat is stored after its audit, behind those that were due some seconds later."""
    late = [failed(heartbeat(seq, float(seq))) for seq in (199, 200)]
    others = [closed(heartbeat(seq, float(seq))) for seq in range(1, last) if seq not in (199, 200)]
    with journal_of(tmp_path, [*others[:213], *late, *others[213:]]) as journal:
        span = HeartbeatFilter(begin_wall=WALL_OFFSET_S + 195.0, end_wall=WALL_OFFSET_S + 201.0)
        found = find_heartbeats(journal, span)
        # With 427 heartbeats, these two are in the middle of the journal, where the search for the begin
        # looks first.
        next_s = HeartbeatFilter(begin_wall=WALL_OFFSET_S + 201.0, end_wall=WALL_OFFSET_S + 203.0)
        assert numbers(find_heartbeats(journal, next_s).fine) == [202, 201]
    assert numbers(found.failed) == [200, 199]
    assert numbers(found.fine) == [198, 197, 196, 195]


def test_a_heartbeat_with_a_changed_verdict_counts_once_with_the_latest_one(tmp_path):
    of = heartbeat(10, 10.0)
    late = closed(of, settled(of), settled(of, FAR, Verdict.LATE, 7.0, upgrades=Verdict.UNDELIVERED))
    with journal_of(tmp_path, [failed(of), late]) as journal:
        (one,) = find_heartbeats(journal, FAR_CELL).failed
        (whole,) = find_heartbeats(journal, HeartbeatFilter()).failed
    assert one.verdicts == {"late": 1}
    assert (whole.verdicts, whole.latency_s) == ({"delivered": 1, "late": 1}, 7.0)


def test_a_heartbeat_whose_second_copy_came_after_its_verdict_is_listed_as_failed_only(tmp_path):
    of = heartbeat(10, 10.0)
    twice = closed(of, settled(of), replace(settled(of, FAR), flags=frozenset({Flag.DUPLICATED})))
    with journal_of(tmp_path, [closed(of), twice]) as journal:
        found = find_heartbeats(journal, FAR_CELL)
    assert (numbers(found.failed), numbers(found.fine)) == ([10], [])


def test_a_failure_that_concerns_no_receiver_counts_only_for_a_search_without_a_cell(tmp_path):
    of = heartbeat(10, 10.0)
    unstored = closed(of, looks=(looked(of, Oracle.STORED, found=False),))
    with journal_of(tmp_path, [unstored]) as journal:
        whole, cell = find_heartbeats(journal, HeartbeatFilter("us-east")), find_heartbeats(journal, FAR_CELL)
    assert (len(whole.failed), len(whole.fine), len(cell.failed), len(cell.fine)) == (1, 0, 0, 1)


def test_a_search_that_reaches_its_time_limit_is_marked_as_incomplete(tmp_path):
    with journal_of(tmp_path, beats(5)) as journal:
        assert not find_heartbeats(journal, FAR_CELL, within_s=0.0).is_complete


@pytest.mark.parametrize(
    ("kind", "sizes"), [(closed, (0, search.FINE_MAX)), (failed, (search.FAILED_MAX, 0))]
)
def test_a_result_that_reaches_its_size_limit_is_marked_as_incomplete(tmp_path, kind, sizes):
    with journal_of(tmp_path, [kind(heartbeat(seq, float(seq))) for seq in range(1, 80)]) as journal:
        found = find_heartbeats(journal, FAR_CELL)
    assert (len(found.failed), len(found.fine)) == sizes
    assert not found.is_complete


def test_a_region_has_only_the_failures_of_its_own_receivers(tmp_path):
    of = heartbeat(1, 1.0)
    lost = replace(settled(of, FAR, Verdict.LOST, None), labels=labels("us-east-2", "singapore"))
    fine = replace(settled(of, NEAR), labels=labels("us-east-1", "singapore"))
    with journal_of(tmp_path, [closed(of, settled(of), fine, lost)]) as journal:
        far, near = (
            find_heartbeats(journal, HeartbeatFilter(receiver_region=region))
            for region in ("singapore", "us-east")
        )
    assert (len(far.failed), len(far.fine)) == (1, 0)
    assert (len(near.failed), len(near.fine)) == (0, 1)
    assert near.fine[0].verdicts == {"delivered": 1}
