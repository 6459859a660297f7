"""The nodes that a few tests show, and the conditions that they do not show."""

from collections.abc import Callable
from itertools import product

import pytest

from canary.events import UNKNOWN, Aspect, End, Kind, Labels, Live, Rate, Route, Rule, Scope, Shape, Topology
from canary.judge.place.controls import ShownPlaces
from canary.judge.place.evident import common_node, nodes_in, refine_by_nodes
from canary.judge.place.explain import explain
from canary.judge.place.place import scope_place
from canary.judge.record.trial_record import TrialRecord, cells_of


def end(node: str) -> End:
    return End("eu", node, "b2" if node == "d" else "b1", f"at-{node}")


def deliveries(failed: Callable[[str, str], int], tests: int = 2, shard: str = "eu") -> dict[Labels, Rate]:
    paths = product("abcd", repeat=2)
    return {Labels(shard, *map(end, path)): Rate(failed(*path), tests) for path in paths}


def scope_of(*conditions: tuple[str, str]) -> Scope:
    return Scope(tuple(Rule(((one,),), Rate(9, 9)) for one in conditions), Rate(0, 9))


@pytest.mark.parametrize("failed", [1, 2])
@pytest.mark.parametrize(
    "found",
    [
        scope_of(),
        scope_of(("sender.node", "c")),
        scope_of(("same_node", "no")),
        scope_of(("same_build", "no")),
        scope_of(("session", "new")),
        scope_of(("sender.node", "c"), ("session", "new")),
    ],
)
def test_a_node_that_fails_both_ways_is_named_before_the_statistics_have_the_evidence(found, failed):
    scope = refine_by_nodes(found, deliveries(lambda *path: failed * (path.count("c") == 1)))
    place = scope_place(scope, Kind.LATE, Topology())
    assert ([one.around for one in place.paths], place.others_work) == ([("c",)], True)


def test_a_failed_call_without_an_answer_does_not_hide_the_nodes_of_the_others():
    rates = {UNKNOWN: Rate(1, 1), "a": Rate(4, 4), "b": Rate(1, 1), "c": Rate(0, 9)}
    calls = {Labels("eu", end(node), end(node)): rate for node, rate in rates.items()}
    assert nodes_in(refine_by_nodes(scope_of(), calls, "receiver")) == {"a", "b"}


def test_a_scope_that_has_all_failures_stays():
    found = scope_of(("sender", "at-c"))
    assert refine_by_nodes(found, deliveries(lambda sender, _: 2 * (sender == "c"))) is found


def test_the_build_that_only_the_faulty_node_runs_is_named_too():
    (rule,) = refine_by_nodes(scope_of(), deliveries(lambda sender, _: 2 * (sender == "d"))).rules
    assert rule.conjunctions == ((("sender.build", "b2"),), (("sender.node", "d"),))


def test_old_sessions_stay_the_place_if_a_new_one_works_on_the_same_node():
    old = {Labels("eu", end(node), end("c"), session="old"): Rate(2, 2) for node in "abcd"}
    found = scope_of(("session", "old"))
    assert refine_by_nodes(found, deliveries(lambda *_: 0) | old) is found


def test_single_lost_heartbeats_of_several_senders_name_no_node():
    assert not refine_by_nodes(scope_of(), deliveries(lambda sender, _: sender in "ab", tests=1)).rules


def test_a_node_with_the_same_name_in_another_shard_is_not_in_the_place():
    cells = deliveries(lambda sender, _: 2 * (sender == "c")) | deliveries(lambda *_: 0, shard="us")
    assert refine_by_nodes(scope_of(), cells).places == ((("sender.node", "c"), ("shard", "eu")),)


def test_the_place_has_each_node_whose_client_is_disconnected():
    cells = {Labels("eu", end(node), end(node)): Rate(2 * (node in "ab"), 2) for node in "abc"}
    assert nodes_in(refine_by_nodes(scope_of(("receiver.node", "b")), cells, "receiver")) == {"a", "b"}


def test_attempts_that_no_node_has_answered_have_no_place():
    nowhere = End("eu", UNKNOWN, UNKNOWN, "at-d")
    cells = {Labels("eu", end(node), end(node)): Rate(0, 20) for node in "abc"}
    cells[Labels("eu", nowhere, nowhere)] = Rate(20, 20)
    assert not any(refine_by_nodes(explain(cells, 0.001, Aspect.CONNECT), cells, "receiver").places)


@pytest.mark.parametrize(("slow_large", "is_named"), [(0, True), (6, False)])
def test_a_slowdown_is_limited_to_a_kind_of_message_only_if_the_others_are_fast(slow_large, is_named):
    def trial(second: int, size: str) -> TrialRecord:
        failed = {Kind.LATE: ""} if size == "small" or second < slow_large else {}
        labels = Labels("eu", end("a"), end("b"), Shape(size=size))
        return TrialRecord(None, Route(size, "b"), second, labels, Live.ARRIVED, failed)

    trials = [trial(*each) for each in product(range(40), ("small", "large"))]
    small, shown = scope_of(("size", "small")), ShownPlaces(Kind.LATE, 0.01)
    assert (shown.with_shown_properties(small, cells_of(Kind.LATE, trials), trials) is small) is is_named


def test_a_few_scattered_failures_that_all_touch_one_node_do_not_name_it():
    def rates(rounds):
        paths = product("abc", repeat=2)
        return {path: Rate(rounds * ("a" in path), 4 * rounds) for path in paths}

    assert common_node(rates(1)) is None
    assert common_node(rates(2)).name == "a"
