"""A node is tested only after a heartbeat has crossed to it and from it."""

import pytest

from canary.events import UNKNOWN, End, HeartbeatId, Labels, NodesReached
from canary.judge.coverage import forbids_green, gap_text, present_gaps
from canary.judge.crossings import Crossings, LatestCrossing
from canary.judge.gate.crossing import untested_nodes


def crossed(*pairs: str) -> Crossings:
    crossings = Crossings()
    for sender, receiver in pairs:
        crossings.note(sender, receiver, 2.0)
    return crossings


def test_both_directions_must_be_recent_and_a_delivery_within_a_node_is_none():
    crossings = crossed("ab", "ba", "ac", "cc", "da")
    assert crossings.untested("abcd", 1.0, sends_through_them=True) == ("c", "d")
    assert crossings.untested("abcd", 1.0, sends_through_them=False) == ("d",)
    assert crossings.untested("ab", 3.0, sends_through_them=True) == ("a", "b")
    assert crossed().untested("a", 1.0, sends_through_them=True) == ()


def latest(*deliveries: tuple[int, str, str]) -> LatestCrossing:
    """Return the state after these deliveries. Each has the second of its heartbeat, and its two nodes."""
    found = LatestCrossing(period_s=1.0)
    for at, *nodes in deliveries:
        labels = Labels("chat", *(End("here", node, "b1") for node in nodes))
        found.note(HeartbeatId(f"run.sender.{at}"), labels, at)
    return found


@pytest.mark.parametrize(
    ("deliveries", "has_crossed"),
    [
        ([], False),
        ([(1, "a", "b")], True),
        ([(1, "a", "a"), (2, "b", "b")], False),
        ([(1, UNKNOWN, UNKNOWN), (1, "a", UNKNOWN)], False),
        ([(1, UNKNOWN, "a"), (1, UNKNOWN, "b")], True),
        ([(1, UNKNOWN, "a"), (2, UNKNOWN, "b")], False),
        ([(1, "a", "b"), (60, "a", "a")], True),
        ([(1, "a", "b"), (62, "a", "a")], False),
    ],
)
def test_only_a_late_heartbeat_that_has_passed_two_nodes_counts(deliveries, has_crossed):
    assert latest(*deliveries).has_crossed is has_crossed


def test_an_untested_node_is_named_and_not_green_although_min_nodes_are_tested():
    reached = NodesReached("chat", 0.0, ("n1", "n2", "n3"), 2, untested=("n3",))
    (gap,) = present_gaps([("chat", "n1"), ("chat", "n2")], {"chat": reached})
    assert forbids_green(gap)
    assert gap_text(gap).endswith(": n3.")


def test_a_gate_waits_for_a_node_that_no_lane_has_tested():
    first, second = (NodesReached(lane, 0.0, ("a", "b", "c"), 2, untested=(lane,)) for lane in "ab")
    assert untested_nodes([first]).holds
    assert untested_nodes([first, second]) is None
