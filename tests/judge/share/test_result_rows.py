"""From single tests to rows, and from rows to the one that leads."""

import pytest
from msgspec.structs import replace

from canary.events import Activity, CommonNode, ErrorClass, ErrorCode, Kind, ResultRow, RowAlarm, RowState
from canary.judge.share.leading import has_share, leading_row
from canary.judge.share.present_rows import row_of_alarm, worst_rows
from canary.judge.share.rows import ACTIVITIES, Alarms, Result, row_of
from canary.judge.share.sums import summed
from canary.judge.share.window import recent_window

NODES = ("n1", "n2", "n3")
BAD_GATEWAY = ErrorCode(ErrorClass.HTTP_STATUS, 502)


def deliveries(rounds: int, change) -> list[Result]:
    """Return a round for each second. `change` gets both nodes, and returns the fields of their result."""
    return [
        Result(
            at, at, receiver, latency_s=0.02, sender_node=sender, receiver_node=receiver, sender=sender
        )._replace(**change(sender, receiver))
        for second in range(rounds)
        for number, sender in enumerate(NODES)
        for at in [second + number / 3]
        for receiver in NODES
    ]


def local_fan_out(sender, receiver):
    return {"failed": Kind.UNDELIVERED, "latency_s": None} if sender == "n2" != receiver else {}


def failing(kind: Kind, failed: int, tests: int, alarm=RowAlarm.NONE) -> ResultRow:
    return ResultRow(ACTIVITIES[kind], RowState.FAILING, tests, failed, kinds=((kind, failed),), alarm=alarm)


def worst_of(recent, before):
    return tuple(replace(row, is_steady=False) for row in worst_rows(recent, before))


WORKING = ResultRow(Activity.RECEIVE, RowState.OK, 18)
SLOW = ResultRow(Activity.RECEIVE, RowState.SLOW, 54, slow=30, alarm=RowAlarm.OWN)


def test_every_kind_of_failure_has_a_row():
    assert ACTIVITIES.keys() == set(Kind)


def test_a_row_counts_its_tests_and_finds_the_node_that_all_failures_share():
    row = row_of(Activity.RECEIVE, deliveries(6, local_fan_out), Alarms({Kind.UNDELIVERED}))
    assert (row.state, row.failed, row.tests, row.alarm) == (RowState.FAILING, 12, 54, RowAlarm.OWN)
    assert row.node == CommonNode("n2", is_sender=True, is_receiver=False)
    assert row.node_pairs == (("n2", "n1"), ("n2", "n3"))


def test_a_slow_row_has_the_latency_of_its_slow_tests():
    results = deliveries(6, lambda *nodes: {"is_slow": True, "latency_s": 3.0} if "n3" in nodes else {})
    row = row_of(Activity.RECEIVE, results, Alarms({Kind.LATE}))
    assert (row.state, row.slow, row.latency_s) == (RowState.SLOW, 30, 3.0)
    assert row.node == CommonNode("n3", is_sender=True, is_receiver=True)


def test_one_lost_message_does_not_turn_a_slowdown_into_a_loss():
    results = deliveries(6, lambda *_: {"is_slow": True, "latency_s": 3.0})
    results[7] = results[7]._replace(failed=Kind.UNDELIVERED)
    row = row_of(Activity.RECEIVE, results, Alarms({Kind.LATE}))
    assert (row.state, row.failed, row.node) == (RowState.SLOW, 1, None)


def test_the_slow_share_counts_only_the_messages_that_arrived():
    def fate(sender, receiver):
        return {"failed": Kind.UNDELIVERED} if receiver == "n3" else {"is_slow": sender == "n1"}

    row = row_of(Activity.RECEIVE, deliveries(6, fate), Alarms({Kind.LATE}, {Kind.UNDELIVERED}))
    assert (row.state, row.share) == (RowState.SLOW, 1 / 3)


@pytest.mark.parametrize(
    ("row", "is_vacant", "is_known"),
    [
        (failing(Kind.UNCONNECTABLE, 6, 6), False, False),
        (failing(Kind.UNCONNECTABLE, 7, 20), False, True),
        (failing(Kind.UNDELIVERED, 2, 9), False, True),
        (failing(Kind.REJECTED, 1, 1), False, False),
        (failing(Kind.UNDELIVERED, 4, 8), True, False),
        (failing(Kind.UNDELIVERED, 8, 8), True, True),
    ],
)
def test_a_few_tests_give_no_share_if_chance_has_chosen_their_nodes(row, is_vacant, is_known):
    assert has_share(row, is_vacant) is is_known


def test_no_node_is_named_if_two_share_all_failures():
    results = deliveries(6, lambda *nodes: {"failed": Kind.UNDELIVERED} if set(nodes) == {"n1", "n2"} else {})
    assert row_of(Activity.RECEIVE, results, Alarms()).node is None


def test_a_row_has_its_most_frequent_class_of_error_with_a_text_of_that_class():
    errors = [(BAD_GATEWAY, "first"), (BAD_GATEWAY, "second"), (ErrorCode(ErrorClass.TIMEOUT), "third")]
    results = [Result(0, 0, "a", Kind.UNCONNECTABLE, code=code, reason=text) for code, text in errors]
    row = row_of(Activity.CONNECT, results, Alarms())
    assert (row.code, row.reason) == (BAD_GATEWAY, "second")


def test_a_row_without_tests_is_not_ok():
    assert row_of(Activity.SEND, [], Alarms()).state is RowState.UNTESTED


@pytest.mark.parametrize(
    ("leader", "other"),
    [
        (failing(Kind.UNCONNECTABLE, 1, 3), failing(Kind.UNREADABLE, 12, 12, RowAlarm.OWN)),
        (failing(Kind.LOST, 1, 100), failing(Kind.REJECTED, 27, 27, RowAlarm.OWN)),
        (failing(Kind.REJECTED, 27, 27), failing(Kind.UNCONNECTABLE, 9, 27, RowAlarm.OWN)),
        (failing(Kind.UNDELIVERED, 12, 54), failing(Kind.UNCONNECTABLE, 2, 2)),
        (failing(Kind.DETACHED, 3, 3, RowAlarm.OWN), failing(Kind.UNACKED, 3, 9)),
        (failing(Kind.REJECTED, 3, 27), SLOW),
        (failing(Kind.UNACKED, 9, 27, RowAlarm.OWN), failing(Kind.UNDELIVERED, 10, 27)),
        (SLOW, failing(Kind.REJECTED, 27, 27, RowAlarm.OTHER)),
        (failing(Kind.UNDELIVERED, 18, 54, RowAlarm.OWN), failing(Kind.UNCONNECTABLE, 3, 5)),
        (failing(Kind.UNCONNECTABLE, 6, 6), failing(Kind.UNDELIVERED, 18, 54, RowAlarm.OWN)),
    ],
)
def test_the_row_that_hurts_most_leads_whichever_alarm_is_open(leader, other):
    assert leading_row([leader, other]) is leading_row([other, leader]) is leader


def test_the_rows_of_two_agents_are_added_up_and_keep_only_a_node_that_both_name():
    here = replace(failing(Kind.UNDELIVERED, 8, 10), node=CommonNode("n2", True, False))
    there = replace(failing(Kind.UNDELIVERED, 2, 10), node=CommonNode("n2", False, True))
    [both] = summed([[here], [there]])
    assert (both.failed, both.tests, both.kinds) == (10, 20, ((Kind.UNDELIVERED, 10),))
    assert both.node == CommonNode("n2", True, True)
    assert summed([[here], [replace(there, node=None)]])[0].node is None


@pytest.mark.parametrize("until_at", [2.0, 3.4, 7.9, 30.0, 99.5])
def test_the_share_does_not_depend_on_the_moment_at_which_it_is_counted(until_at):
    window = recent_window(deliveries(100, local_fan_out), 1 / 3, until_at, 1.0, has_alarm=True)
    assert 9 * sum(one.failed is not None for one in window.results) == 2 * len(window.results) > 0


@pytest.mark.parametrize("senders", ["aabc", "bcaa"])
def test_the_first_extra_heartbeat_gives_its_sender_no_more_weight(senders):
    sends = zip((1.1, 1.3, 1.5, 1.8), senders, strict=True)
    results = [Result(at, at, "d", Kind.UNDELIVERED if by == "a" else None, sender=by) for at, by in sends]
    window = recent_window(results, 0.5, 2.0, 1.0, has_alarm=True)
    assert sorted(one.sender for one in window.results) == ["a", "b", "c"]


def test_a_row_without_an_alarm_forgets_its_failures_within_seconds():
    results = [one._replace(failed=None) if one.due_at > 20 else one for one in deliveries(30, local_fan_out)]
    assert not any(one.failed for one in recent_window(results, 0.0, 29.0, 1.0, has_alarm=False).results)


def test_a_few_slow_tests_do_not_replace_the_row_of_an_open_alarm_for_a_loss():
    loss = failing(Kind.UNDELIVERED, 6, 12, RowAlarm.OWN)
    few, many = (ResultRow(Activity.RECEIVE, RowState.SLOW, tests, slow=tests) for tests in (2, 20))
    assert (row_of_alarm(few, loss), row_of_alarm(many, loss)) == (loss, many)


def test_deliveries_after_a_repair_do_not_stand_beside_sends_that_all_failed():
    worst = failing(Kind.REJECTED, 42, 42, RowAlarm.OWN), ResultRow(Activity.RECEIVE, RowState.UNTESTED)
    repaired = failing(Kind.REJECTED, 39, 45, RowAlarm.OWN), replace(WORKING, from_wall=9.0)
    assert worst_of(repaired, worst) == worst


def test_a_few_reordered_messages_do_not_hide_a_slowdown():
    def slow_or_overtaken(sender, receiver):
        return {"failed": Kind.REORDERED} if sender == receiver == "n1" else {"is_slow": True}

    row = row_of(Activity.RECEIVE, deliveries(6, slow_or_overtaken), Alarms({Kind.LATE, Kind.REORDERED}))
    assert (row.state, row.slow, row.failed) == (RowState.SLOW, 48, 6)
    assert worst_of([failing(Kind.REORDERED, 6, 54, RowAlarm.OWN)], [row]) == (row,)


def test_tests_that_work_in_a_later_run_are_not_those_of_the_worst_time():
    untested = ResultRow(Activity.RECEIVE, RowState.UNTESTED)
    frozen = replace(failing(Kind.DETACHED, 3, 3, RowAlarm.OWN), until_wall=30.0)
    assert worst_of([frozen, replace(WORKING, from_wall=300.0)], [frozen, untested]) == (frozen, untested)
    assert worst_of([frozen, WORKING], [frozen, untested]) == (frozen, WORKING)


def test_a_single_failed_attempt_does_not_replace_the_lost_sessions_as_the_worst_time():
    sessions, attempt = (
        failing(Kind.DETACHED, 1, 3, RowAlarm.OWN),
        failing(Kind.UNCONNECTABLE, 1, 1, RowAlarm.OWN),
    )
    assert worst_of([attempt], [sessions]) == (sessions,)


def test_the_first_few_connections_do_not_remain_the_worst_time():
    first, later = (failing(Kind.UNCONNECTABLE, *counts, RowAlarm.OWN) for counts in [(3, 5), (9, 27)])
    assert worst_of([later], [first]) == worst_of([first], [later]) == (later,)


@pytest.mark.parametrize(("failed", "is_steady"), [(1, True), (3, False)])
def test_lost_sessions_are_steady_unless_their_share_has_changed(failed, is_steady):
    worst = worst_rows([failing(Kind.DETACHED, 1, 3, RowAlarm.OWN)], [])
    [row] = worst_rows([failing(Kind.DETACHED, failed, 3, RowAlarm.OWN)], worst)
    assert (row.failed, row.is_steady) == (failed, is_steady)


def test_a_peak_of_failed_connections_that_chance_does_not_explain_stays_the_worst_time():
    peak, whole = (failing(Kind.UNCONNECTABLE, *counts, RowAlarm.OWN) for counts in [(17, 17), (31, 67)])
    assert worst_of([whole], [peak]) == (peak,)
