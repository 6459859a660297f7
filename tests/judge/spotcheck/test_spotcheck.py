"""A spot check is healthy, failing or inconclusive, and its counts agree with the events."""

import pytest
from msgspec.structs import replace

from canary.events import (
    Alive,
    Aspect,
    Attached,
    Availability,
    Canary,
    CanaryName,
    Counted,
    DeliveryGroup,
    Detached,
    Excuse,
    Flag,
    Kind,
    Measured,
    Oracle,
    Rate,
    Route,
    Skipped,
    Stalled,
    Tried,
    Verdict,
)
from canary.judge.spotcheck import (
    Health,
    SilentNode,
    SpotCheckResult,
    cell_of,
    judge_spot_check,
    locate_losses,
    place_of,
    silent_nodes,
)
from canary.judge.spotcheck.latency import LatencyLimit
from tests.outputs.records import (
    FAR,
    NEAR,
    OUTSIDER,
    SENDER,
    closed,
    heartbeat,
    labels,
    looked,
    sent,
    settled,
)

REFUSED = {FAR: "connection refused"}


def check(*events, troubles=None) -> SpotCheckResult:
    return judge_spot_check([sent(), *events], troubles or {})


def beat(seq: int, far: Verdict = Verdict.DELIVERED, latency_s: float | None = 0.008, flags=frozenset()):
    """A heartbeat that the near receiver got in time, with this verdict at the far one."""
    of = heartbeat(seq, 100.0 + seq)
    return closed(of, settled(of), settled(of, FAR, far, latency_s, flags=flags))


# --- healthy, failing or inconclusive -----------------------------------------------------------------------


def test_each_result_has_the_documented_exit_code():
    assert {one.name: one.value for one in Health} == {
        "HEALTHY": 0,
        "FAILING": 1,
        "INCONCLUSIVE": 3,
        "SLOW": 4,
    }


def test_a_check_is_healthy_if_every_heartbeat_was_delivered():
    result = check(beat(1), beat(2))
    assert (result.health, len(result.settled), result.delivered, result.judged) == (Health.HEALTHY, 4, 4, 4)


@pytest.mark.parametrize(
    "verdict", [Verdict.LATE, Verdict.UNDELIVERED, Verdict.UNREPLAYED, Verdict.LOST, Verdict.REJECTED]
)
def test_one_failed_delivery_makes_the_check_fail(verdict):
    result = check(beat(1), beat(2, verdict))
    assert result.health is Health.FAILING
    assert result.kinds == {Kind(verdict.value): 1}


def test_a_check_in_which_no_heartbeat_was_delivered_fails_if_the_shard_is_at_fault_beyond_doubt():
    of = heartbeat(1)
    assert check(closed(of, settled(of, FAR, Verdict.REJECTED, None))).health is Health.FAILING


@pytest.mark.parametrize("verdict", [Verdict.DETACHED, Verdict.VOID, Verdict.UNACKED])
def test_a_delivery_that_cannot_be_judged_makes_the_check_inconclusive(verdict):
    result = check(beat(1), beat(2, verdict))
    assert (result.health, result.delivered, result.judged) == (Health.INCONCLUSIVE, 3, 3)


def test_a_heartbeat_that_was_not_sent_makes_the_check_inconclusive():
    assert (
        check(beat(1), Skipped(SENDER, 2, 101.0, 101.0, "no session", Excuse.NO_SESSION)).health
        is Health.INCONCLUSIVE
    )


def test_a_check_without_events_is_inconclusive():
    assert judge_spot_check([], {}).health is Health.INCONCLUSIVE


def test_missing_sessions_are_the_shards_fault_only_if_a_heartbeat_was_delivered():
    assert check(troubles=REFUSED).health is Health.INCONCLUSIVE
    assert check(beat(1), troubles=REFUSED).health is Health.FAILING


def test_a_session_that_is_missing_because_of_a_bug_makes_the_check_inconclusive():
    refused, bug = Detached(FAR, 99.0, "refused"), Detached(FAR, 100.0, "a bug", bug=True)
    assert check(beat(1), refused, bug, troubles={FAR: "a bug"}).health is Health.INCONCLUSIVE
    assert check(beat(1), bug, refused, troubles=REFUSED).health is Health.FAILING
    assert check(beat(1), bug, Attached(FAR, 100.1, "us-east-2", "good-1", "c1")).health is Health.HEALTHY


def test_a_delivered_heartbeat_whose_answer_a_bug_lost_is_no_failure():
    of = heartbeat(1, 101.0)
    unknown = replace(closed(of, settled(of)), answer="a bug", bug=True)
    assert check(unknown).health is Health.HEALTHY


def test_a_lost_answer_is_the_shards_fault_only_if_a_heartbeat_was_delivered():
    of = heartbeat(1, 101.0)
    unanswered = replace(closed(of, settled(of, FAR, Verdict.UNACKED, None)), answer="no answer")
    assert check(unanswered).health is Health.INCONCLUSIVE
    assert check(unanswered, beat(2)).health is Health.FAILING


def test_a_lost_session_counts_only_if_the_shard_broke_its_protocol():
    ended = Detached(FAR, 101.0, "closed with 1000")
    assert check(beat(1), ended).health is Health.HEALTHY
    result = check(beat(1), replace(ended, violation=True))
    assert (result.health, result.kinds, result.failures) == (Health.FAILING, {Kind.DETACHED: 1}, [])


def test_a_heartbeat_that_was_closed_twice_counts_once_with_its_last_verdicts():
    result = check(beat(1, Verdict.UNDELIVERED), beat(1))
    assert (result.health, len(result.settled)) == (Health.HEALTHY, 2)


def test_the_stalls_of_the_agent_are_listed():
    stall = Stalled(100.0, 2.0)
    result = check(beat(1), stall)
    assert (result.health, result.stalls) == (Health.HEALTHY, [stall])


# --- limits of the latency ----------------------------------------------------------------------------------


def slow_check(count: int, latency_s: float, *events) -> SpotCheckResult:
    """Check with `count` heartbeats, each to two receivers, that all take `latency_s`."""
    beats = []
    for seq in range(count):
        of = heartbeat(seq, 100.0 + seq)
        beats.append(closed(of, settled(of, latency_s=latency_s), settled(of, FAR, latency_s=latency_s)))
    return judge_spot_check([*beats, *events], {}, [LatencyLimit(95, 0.3)])


def test_a_latency_above_its_limit_makes_the_check_slow():
    assert slow_check(11, 0.2).health is Health.HEALTHY
    result = slow_check(11, 0.4)
    assert (result.health, result.latencies[0].latency_ms) == (Health.SLOW, 400.0)
    slower = slow_check(11, 0.4, beat(20, latency_s=0.5), beat(21, latency_s=0.3))
    assert [one.latency_s for one in slower.slowest][:3] == [0.5, 0.4, 0.4]


def test_only_shards_above_their_limit_have_slow_deliveries():
    of = replace(heartbeat(30, 130.0), shard="eu")
    fast = [replace(closed(of, settled(of)), heartbeat=replace(of, id=f"e1.eu.{seq}")) for seq in range(20)]
    late = beat(20, Verdict.LATE, 7.0)
    result = slow_check(11, 0.4, *fast, late, beat(21, Verdict.LOST, None), beat(22, latency_s=None))
    assert [(one.shard, one.deliveries) for one in result.latencies] == [("eu", 20), ("us-east", 24)]
    assert [one.latency_s for one in result.slowest] == [7.0, *[0.4] * 20, *[0.004] * 3, None]


def test_the_first_heartbeat_of_a_sender_does_not_count_for_a_limit():
    result = slow_check(10, 0.2)
    assert (result.health, result.latencies[0].deliveries) == (Health.INCONCLUSIVE, 18)
    assert slow_check(1, 0.2).latencies[0].deliveries == 0


def test_a_failure_comes_before_a_limit_and_a_limit_before_an_unknown_result():
    assert slow_check(11, 0.4, beat(20, Verdict.LOST)).health is Health.FAILING
    assert slow_check(11, 0.4, beat(20, Verdict.VOID)).health is Health.SLOW


# --- a check that was interrupted ---------------------------------------------------------------------------


def interrupted(*events) -> SpotCheckResult:
    return judge_spot_check([sent(), *events], None)


def test_an_interrupted_check_is_inconclusive_and_has_the_deliveries_known_so_far():
    result = interrupted(beat(1), settled(heartbeat(2)))
    assert (result.health, result.is_interrupted) == (Health.INCONCLUSIVE, True)
    assert (result.delivered, result.judged) == (3, 3)


def test_an_interrupted_check_that_has_found_a_failure_is_failing():
    result = interrupted(beat(1), settled(heartbeat(2), FAR, Verdict.LATE, 7.0))
    assert (result.health, result.kinds) == (Health.FAILING, {Kind.LATE: 1})


def test_a_heartbeat_counts_once_when_it_is_closed_before_the_interruption():
    of = heartbeat(1, 101.0)
    assert len(interrupted(settled(of), settled(of, FAR), closed(of)).settled) == 2


def test_the_last_verdict_of_each_delivery_counts_when_a_check_is_interrupted():
    of = heartbeat(2)
    result = interrupted(beat(1), settled(of), settled(of, FAR, Verdict.UNDELIVERED), settled(of, FAR))
    assert (len(result.settled), result.failures) == (4, [])
    assert result.recorded == {heartbeat(1).id}


def test_an_interrupted_check_names_the_canaries_that_could_not_connect_yet():
    refused = Detached(FAR, 99.0, "connection refused")
    assert interrupted(replace(refused, reason="no route"), refused).troubles == REFUSED
    assert interrupted(refused, Attached(FAR, 100.0, "us-east-2", "good-1", "c1")).troubles == {}


# --- the failures -------------------------------------------------------------------------------------------


def test_the_main_failures_are_those_of_the_most_frequent_kind():
    of = heartbeat(2)
    twice = closed(of, settled(of, NEAR, Verdict.LOST), settled(of, FAR, Verdict.LOST))
    ended = [Detached(FAR, 101.0, "not the protocol", violation=True)] * 4
    result = check(beat(1, Verdict.LATE), twice, beat(3, Verdict.LOST), beat(4, Verdict.VOID), *ended)
    assert result.main_heartbeats == [heartbeat(2).id, heartbeat(3).id]
    assert {failure.kind for failure in result.main_failures} == {Kind.LOST}
    assert (result.failed_deliveries, result.judged) == (Rate(3, 8), 7)


def test_which_of_two_equally_frequent_kinds_of_failure_is_the_main_one_does_not_depend_on_their_order():
    result = check(beat(1, Verdict.LOST), beat(2, Verdict.LATE))
    assert [failure.kind for failure in result.main_failures] == [Kind.LATE]


def test_a_check_without_failures_has_no_main_failures():
    result = check(beat(1))
    assert (result.main_failures, result.main_heartbeats, result.failed_deliveries) == ([], [], None)


def test_a_leak_or_an_empty_look_up_is_no_failed_delivery():
    leaked = replace(beat(1), leaks=(OUTSIDER,))
    good = beat(2)
    look = looked(good.heartbeat, Oracle.STORED, found=False)
    unstored = replace(good, settled=tuple(replace(one, stored=False) for one in good.settled), looks=(look,))
    for event, kind in ((leaked, Kind.MISDELIVERED), (unstored, Kind.LOST)):
        result = check(event)
        assert (result.health, result.kinds, result.failed_deliveries) == (Health.FAILING, {kind: 1}, None)


def test_losses_are_located_by_the_last_verdict_of_each_delivery():
    missing = [settled(heartbeat(seq), FAR, Verdict.UNDELIVERED, None) for seq in range(20)]
    near = [settled(heartbeat(seq), NEAR) for seq in range(20)]
    unknown = [settled(heartbeat(seq), FAR, Verdict.VOID, None) for seq in range(20, 30)]
    scope = locate_losses([*missing, *near, *unknown], 0.001)
    assert scope.rules[0].inside == Rate(20, 20)
    assert scope.rules[0].conjunctions[0] == (("same_node", "no"),)
    assert locate_losses([*missing, *near], 0.9).rules == ()
    arrived = [settled(heartbeat(seq), FAR) for seq in range(20)]
    assert locate_losses([*missing, *near, *arrived], 0.001).rules == ()


def test_two_losses_in_one_direction_are_not_blamed_on_all_nodes():
    deliveries = []
    for seq, (sender, receiver) in enumerate(2 * ["aa", "ab", "ba", "bb"]):
        verdict = Verdict.UNDELIVERED if (sender, receiver) == ("a", "b") else Verdict.DELIVERED
        delivery = settled(heartbeat(seq), FAR, verdict)
        deliveries.append(replace(delivery, labels=labels(receiver, sender_node=sender)))
    (rule,) = locate_losses(deliveries, 0.001).rules
    assert (rule.sender_nodes, rule.receiver_nodes, rule.inside) == (("a",), ("b",), Rate(2, 2))


def test_failed_deliveries_are_not_counted_if_something_else_failed_more_often():
    leaks = [replace(beat(seq), leaks=(OUTSIDER,)) for seq in (1, 2)]
    assert check(*leaks, beat(3, Verdict.LATE)).failed_deliveries is None


def test_a_node_is_silent_if_no_canary_has_a_session_there():
    canaries = [
        Canary(CanaryName(f"c{number}"), "eu", "eu", "http://x", sends=False, node=node)
        for number, node in enumerate(("a", "a", "b", "b", ""))
    ]
    troubles = {one.name for one in canaries[1:]}
    assert silent_nodes(canaries, troubles) == [SilentNode("eu", "b")]
    assert silent_nodes(reversed(canaries), troubles) == [SilentNode("eu", "b")]


# --- the delivery matrix ------------------------------------------------------------------------------------


def test_a_cell_counts_the_deliveries_between_two_nodes_with_the_median_latency():
    of = heartbeat(3)
    late = closed(of, settled(of, FAR, Verdict.LATE, 7.0), settled(of))
    near, far = check(late, beat(1), beat(2, Verdict.DELIVERED, 0.0124)).cells()
    assert (near.sender_node, near.receiver_node, near.heartbeats, near.delivered) == (
        "us-east-1",
        "us-east-1",
        3,
        3,
    )
    assert (far.sender_node, far.receiver_node) == ("us-east-1", "us-east-2")
    assert (far.heartbeats, far.delivered) == (3, 2)
    assert (list(far.verdicts.items()), far.latency_ms) == ([("delivered", 2), ("late", 1)], 10.2)
    assert (near.shard, near.receiver_region) == ("us-east", "us-east")


def test_receivers_in_another_region_have_a_cell_of_their_own():
    near = settled(heartbeat(1))
    far = replace(near, labels=replace(near.labels, receiver=replace(near.labels.receiver, region="sg")))
    assert [place_of(one).receiver_region for one in (near, far)] == ["us-east", "sg"]


def test_a_cell_without_a_delivery_has_no_latency():
    far = check(beat(1, Verdict.UNDELIVERED, None)).cells()[1]
    assert (far.latency_ms, far.verdicts) == (None, {"undelivered": 1})
    far = check(beat(1, Verdict.DELIVERED, None)).cells()[1]
    assert (far.latency_ms, far.verdicts) == (None, {"delivered": 1})


@pytest.mark.parametrize(
    ("verdict", "flags", "failures", "is_failing"),
    [
        (Verdict.DELIVERED, (), {}, False),
        (Verdict.DELIVERED, (Flag.DUPLICATED,), {"duplicated": 1}, True),
        (Verdict.LOST, (), {"lost": 1}, True),
        (Verdict.VOID, (), {"void": 1}, False),
        (Verdict.UNACKED, (), {"unacked": 1}, False),
        (Verdict.DETACHED, (), {"detached": 1}, False),
    ],
)
def test_a_cell_fails_if_the_shard_is_at_fault_beyond_doubt(verdict, flags, failures, is_failing):
    one = settled(heartbeat(1), FAR, verdict, flags=frozenset(flags))
    cell = cell_of(place_of(one), [one])
    assert (cell.failures, cell.is_failing) == (failures, is_failing)


def test_a_cell_counts_each_receiver_of_a_heartbeat_and_lists_the_faults_by_name():
    altered, twice = (
        settled(heartbeat(1), FAR, flags=frozenset({flag})) for flag in (Flag.REORDERED, Flag.CORRUPTED)
    )
    cell = cell_of(place_of(altered), [altered, replace(twice, route=Route(SENDER, OUTSIDER))])
    assert (cell.heartbeats, list(cell.flags)) == (2, ["corrupted", "reordered"])


def test_a_cell_may_be_empty():
    cell = cell_of(place_of(settled(heartbeat(1))), [])
    assert (cell.heartbeats, cell.verdicts, cell.latency_ms, cell.is_failing) == (0, {}, None, False)


# --- failures beside deliveries -----------------------------------------------------------------------------

READ = Tried(FAR, Aspect.READ, 101.0, 101.1, "503", Oracle.STORED)
ATTACHED = Attached(FAR, 99.5, "us-east-2", "good-1", "c1")


def test_sends_that_all_hang_are_the_shards_fault_while_its_sessions_live():
    of = heartbeat(1, 101.0)
    hung = replace(closed(of, settled(of, FAR, Verdict.UNACKED, None)), answer="no answer")
    assert check(hung, Alive(FAR, 103.0)).health is Health.FAILING
    assert check(hung, Alive(FAR, 99.0)).health is Health.INCONCLUSIVE
    assert check(hung, Alive(FAR, 103.0), Stalled(104.0, 1.0)).health is Health.INCONCLUSIVE


@pytest.mark.parametrize(
    ("aspect", "kind"), [(Aspect.READ, Kind.UNREADABLE), (Aspect.CONNECT, Kind.UNCONNECTABLE)]
)
def test_a_failed_call_makes_the_check_fail_although_every_heartbeat_was_delivered(aspect, kind):
    result = check(beat(1), replace(READ, aspect=aspect))
    assert (result.health, result.kinds) == (Health.FAILING, {kind: 1})


def test_a_read_that_this_agent_or_its_configuration_spoilt_is_no_failure():
    assert check(beat(1), replace(READ, excused=True)).kinds == {}
    assert check(beat(1), READ, Stalled(102.0, 1.5)).kinds == {}
    result = check(beat(1), replace(READ, remedy="permit it"))
    assert (result.health, result.kinds, len(result.forbidden)) == (Health.INCONCLUSIVE, {}, 1)


def test_a_check_in_which_a_canary_could_not_connect_at_first_is_not_healthy():
    assert check(Detached(FAR, 99.0, "503"), ATTACHED, beat(1)).health is Health.INCONCLUSIVE


def test_a_check_is_never_healthy_with_an_availability_below_one():
    counts = (Counted(101.0, DeliveryGroup("us-east", "us-east", "us-east", "good-1"), Availability(3, 1)),)
    result = check(beat(1), Measured(102.0, 1.0, counts, ()))
    assert (result.health, result.availability.share) == (Health.INCONCLUSIVE, 0.75)
    ended = Detached(FAR, 100.5, "closed")
    assert check(ATTACHED, ended, beat(1), Measured(102.0, 1.0, counts, ())).health is Health.FAILING


def test_a_chat_that_answers_and_lets_no_canary_in_is_failing():
    assert check(Detached(FAR, 99.0, "503", refused=True), troubles=REFUSED).health is Health.FAILING
    assert check(Detached(FAR, 99.0, "no answer"), troubles=REFUSED).health is Health.INCONCLUSIVE
