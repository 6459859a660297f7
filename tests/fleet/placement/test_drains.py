from random import Random
from string import ascii_lowercase

import pytest

from canary.fleet.placement.drains import Drains
from canary.fleet.placement.met import MetNodes
from canary.fleet.placement.rules import SessionFacts, SessionStep, step_for
from canary.judge.turns import DRAIN_CHANCE, sessions_to_rule_out


def drained_by(nodes: str, leave_after_s=0.0, has_moved=True, gap_s=10.0, renew_s=180.0) -> str:
    """Open a session on each of `nodes`, one after the other. At `!`, the attempt fails.

    A capital letter is the end of a session on that node.
    """
    drains, drained, occupied = Drains(3, leave_after_s, renew_s), [], set(nodes)
    for number, node in enumerate(nodes):
        if node == "!":
            drains.note_failed_attempt()
        elif node.isupper():
            drains.note_end(node.lower())
        else:
            drained += drains.note_session(node, number * gap_s, has_moved, occupied - set(drained))
    return "".join(sorted(drained))


@pytest.mark.parametrize(
    ("nodes", "drained"),
    [
        pytest.param("abcd" + "abc" * 13, "d", id="one node"),
        pytest.param("abcd" + "abc" * 12, "", id="chance"),
        pytest.param("abc" + "def" * 13, "abc", id="all are replaced"),
        pytest.param("abcd" + "abc!" * 100, "", id="attempts fail"),
        pytest.param("abc" + "d" * 100, "", id="one empty node"),
        pytest.param("abc" + "de" * 100, "", id="two empty nodes"),
        pytest.param("abc" + "d" * 100 + "abcd", "", id="the empty node has filled"),
        pytest.param("abc" + "ab" * 6 + "d" * 100, "", id="chance, and then an empty node"),
        pytest.param("abc" + "ab" * 10 + "d" * 100, "", id="bypassed, and then an empty node"),
        pytest.param("abc" + "d" * 100 + "e" * 100, "", id="one empty node after another"),
        pytest.param("abcde" + "b" * 20 + "c" * 20 + "de" * 8, "a", id="the emptiest node changes"),
        pytest.param("abab" + "b" * 20, "a", id="one of two"),
        pytest.param("abcabc" + "c" * 30, "ab", id="two of three"),
        pytest.param("abab" + "b" * 20 + "a" * 20, "ab", id="both of two in turn"),
        pytest.param("abab" + "b" * 20 + "a" * 20 + "b" * 100, "ab", id="the last deployed node is empty"),
        pytest.param("abc" * 2 + "ab" * 20 + "c" * 100, "c", id="one of three returns empty"),
        pytest.param("abab" + "Baa" + "b" * 100, "", id="one of two has restarted"),
    ],
)
def test_which_nodes_are_drained(nodes, drained):
    assert drained_by(nodes) == drained


@pytest.mark.parametrize("nodes", [4, 5, 10])
def test_with_round_robin_a_node_is_drained_as_soon_as_chance_is_ruled_out(nodes):
    names = ascii_lowercase[:nodes]
    sessions = nodes + sessions_to_rule_out(nodes - 1, DRAIN_CHANCE)
    reached = (names + names[:-1] * 20)[:sessions]
    assert (drained_by(reached[:-1]), drained_by(reached)) == ("", names[-1])


@pytest.mark.parametrize(
    ("others", "renew_s", "avoided_s"), [("bc", 180, 105), ("bcde", 180, 175), ("bc", 40, 60), ("bc", 15, 30)]
)
def test_quick_sessions_show_no_drain_sooner(others, renew_s, avoided_s):
    reached = "a" + others * 100
    assert drained_by(reached[:avoided_s], gap_s=1, renew_s=renew_s) == ""
    assert drained_by(reached[: avoided_s + 1], gap_s=1, renew_s=renew_s) == "a"


def test_no_quick_candidates_follow_while_only_the_time_is_lacking():
    drains = Drains(3, 0.0, renew_s=180.0)
    doubts = []
    for at, node in enumerate("a" + "bc" * 30):
        drains.note_session(node, at, True, "abc")
        doubts.append(drains.is_in_doubt)
    assert any(doubts)
    assert (doubts[-1], drains.suspects("a"), drains.drained) == (False, True, {})


def test_one_of_two_nodes_is_left_only_after_the_longer_time():
    reached = "bab" + "b" * 200
    assert (drained_by(reached[:141], gap_s=1), drained_by(reached[:142], gap_s=1)) == ("", "a")


def test_one_of_two_nodes_is_kept_if_the_balancer_has_avoided_a_running_node_before():
    assert drained_by("abab" + "b" * 80 + "abab" + "b" * 1000, gap_s=1) == ""


def test_the_long_session_leaves_a_drained_node_last():
    on_drained = SessionFacts(is_on_drained_node=True, shares_drained_node=True)
    assert step_for(on_drained) is SessionStep.LEAVE
    assert step_for(on_drained._replace(is_long=True)) is SessionStep.KEEP
    assert step_for(on_drained._replace(is_long=True, shares_drained_node=False)) is SessionStep.LEAVE


def test_a_balancer_that_chooses_at_random_drains_nothing():
    assert drained_by("".join(Random(1).choices("abcdefghij", k=2000))) == ""


def test_accounts_that_stay_on_their_nodes_show_no_drain():
    assert drained_by("abc" + "ab" * 100, has_moved=False) == ""


def test_the_key_sets_the_time_and_has_no_exception():
    assert drained_by("ab" + "b!" * 31, leave_after_s=60, gap_s=1) == "a"
    assert drained_by("abc" + "bc" * 100, leave_after_s=3600) == ""


def test_a_process_that_only_answers_calls_is_sought_for_a_while_and_needs_no_canary():
    met = MetNodes()
    hints = []
    for at in range(10):
        met.note_session("worker", at)
        met.note_answer("worker", at, is_of_send=False)
        met.note_answer("main", at, is_of_send=False)
        assert met.nodes(at) == {"worker"}
        hints.append(met.hints)
    assert (hints[0], hints[-1]) == ({"main"}, set())
