"""Which calls and sessions the rows connect and history count."""

from random import Random

import pytest
from msgspec.structs import replace

from canary.events import (
    Activity,
    Aspect,
    Attached,
    Canary,
    CanaryName,
    Change,
    Detached,
    IncidentChanged,
    Kind,
    LostNode,
    Oracle,
    RowState,
    Tried,
)
from canary.judge.results.calls import CallResults
from canary.judge.results.meter import ResultMeter
from canary.judge.results.rows import Alarms, row_of
from canary.plan import make_plan
from tests.outputs.records import WALL_OFFSET_S, incident
from tests.support.simulated import one_shard

NODES = ("n1", "n2", "n3")
CANARIES = {
    node: Canary(CanaryName(f"at-{node}"), "here", "chat", "http://door", sends=True) for node in ("n1", "n2")
}


@pytest.mark.parametrize(
    ("failing", "working", "named"),
    [
        ("n2", ["n1"], "n2"),
        ("n2", [], None),  # all reads may go to one node, and the others may fail too
        ("<NOSRV>", ["n1", "n2"], None),
    ],
)
def test_failed_reads_name_a_known_node_if_reads_work_at_another(failing, working, named):
    calls = CallResults(CANARIES.values(), restart_s=5.0)
    for node, canary in CANARIES.items():
        calls.observe(Attached(canary.name, 0.0, node, "b1", node))
    for second in range(1, 6):
        for node in (failing, *working):
            error = "HTTP 500" if node == failing else ""
            calls.observe(Tried(CANARIES["n1"].name, Aspect.READ, second, second + 0.1, error, node=node))
    row = row_of(Activity.HISTORY, calls.calls("chat", Aspect.READ, 0.0, 0.0), Alarms())
    assert (row.node and row.node.name) == named


def attached_to_listed_nodes():
    canaries = [Canary(CanaryName(node), "here", "chat", "", sends=True, node=node) for node in NODES]
    calls = CallResults(canaries, restart_s=5.0)
    for node in NODES:
        calls.observe(Attached(CanaryName(node), 0.0, node, "b1", node))
    return calls


def test_the_share_of_failed_reads_does_not_fall_while_the_canaries_notice_a_repair():
    calls = attached_to_listed_nodes()

    def read(node, at, error=""):
        calls.observe(Tried(CanaryName(node), Aspect.READ, at - 0.1, at, error))
        reads = calls.calls("chat", Aspect.READ, 0.0, 0.0, at_last_failure=True)
        return sum(bool(one.failed) for one in reads)

    assert [read(node, at, "HTTP 500") for at, node in enumerate(NODES, 1)] == [1, 2, 3]
    assert [read("n1", 4), read("n2", 5)] == [3, 3]
    assert read("n3", 6, "HTTP 500") == 1
    assert read("n3", 7) == 0


def test_beside_a_node_that_is_down_another_one_counts_only_if_it_drops_its_sessions_again():
    calls = attached_to_listed_nodes()

    def restart(node, at):
        calls.observe(Detached(CanaryName(node), at, "closed"))
        calls.observe(Attached(CanaryName(node), at + 1, node, "b1", node))

    def lost(now):
        return [one.canary for one in calls.sessions("chat", 0.0, True, now) if one.failed]

    calls.observe(Detached(CanaryName("n3"), 1.0, "closed"))
    restart("n2", 1.0)
    assert lost(3.0) == ["n2", "n3"]
    assert lost(10.0) == ["n3"]
    restart("n2", 11.0)
    assert lost(13.0) == ["n2", "n3"]


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_node_is_lost_from_the_break_of_its_session_until_another_one_opens_there(is_silent):
    calls = CallResults(CANARIES.values(), restart_s=5.0)
    name = CANARIES["n2"].name
    calls.observe(Attached(name, 0.0, "n2", "b1", "first"))
    calls.observe(Detached(name, 6.0, "no pong", is_silent=is_silent))
    calls.observe(Attached(name, 40.0, "n1", "b1", "second"))
    assert calls.lost_nodes("chat", 0.0, 10.0, 100.0) == [LostNode("n2", 106.0, is_silent)]
    calls.observe(Attached(name, 50.0, "n2", "b1", "third"))
    assert calls.lost_nodes("chat", 0.0, 10.0, 100.0) == []


def test_the_worst_row_has_all_failed_reads_even_if_it_is_measured_during_the_repair():
    plan = make_plan(one_shard(), Random(1))
    members = [one.name for one in plan.canaries if one.member]
    meter = ResultMeter(plan.config, plan.canaries, lambda *_: 1.0, WALL_OFFSET_S, [], pytest.fail)
    for name in members:
        meter.observe(Attached(name, 0.0, name, "b1", name))
        meter.observe(Tried(name, Aspect.READ, 110.0, 110.1, "HTTP 500"))
    meter.observe(Tried(members[0], Aspect.READ, 111.0, 111.1))
    failing = replace(incident(), kind=Kind.UNREADABLE)
    (change,) = meter.with_results([IncidentChanged(failing, Change.OPENED, "", 112.0)])
    (results,) = change.incident.measured
    assert (results.recent[-1].failed, results.worst[-1].failed) == (len(members) - 1, len(members))


def test_a_canary_counts_once_although_both_its_store_and_its_replay_fail():
    calls = attached_to_listed_nodes()
    for node in NODES:  # one request confirms both
        calls.observe(Tried(CanaryName(node), Aspect.READ, 1.0, 1.1, oracle=Oracle.STORED))
    for oracle in Oracle:
        calls.observe(Tried(CanaryName("n1"), Aspect.READ, 2.0, 2.1, "HTTP 500", oracle))
    calls.observe(Tried(CanaryName("n1"), Aspect.READ, 3.0, 3.1, "HTTP 500", Oracle.STORED))
    row = row_of(Activity.HISTORY, calls.calls("chat", Aspect.READ, 0.0, 0.0), Alarms())
    assert (row.failed, row.tests) == (1, 3)


@pytest.mark.parametrize(("took_s", "state"), [(1.0, RowState.OK), (10.8, RowState.SLOW)])
def test_a_read_that_takes_longer_than_the_deadline_is_slow_whichever_alarm_is_open(took_s, state):
    plan = make_plan(one_shard(), Random(1))
    name = next(one.name for one in plan.canaries if one.member)
    meter = ResultMeter(plan.config, plan.canaries, lambda *_: 1.0, WALL_OFFSET_S, [], pytest.fail)
    meter.observe(Attached(name, 0.0, name, "b1", name))
    meter.observe(Tried(name, Aspect.READ, 111.0 - took_s, 111.0))
    failing = replace(incident(), kind=Kind.UNACKED)
    (change,) = meter.with_results([IncidentChanged(failing, Change.OPENED, "", 112.0)])
    assert change.incident.measured[0].recent[-1].state is state
