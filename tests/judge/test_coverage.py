"""Shards whose canaries reach too few nodes are found, and named with a remedy."""

import pytest

from canary.events import UNKNOWN, NodeCoverage, NodesReached
from canary.judge.coverage import gaps, present_gaps, warning_text
from tests.support.golden import assert_golden

SESSIONS = [("us", "us-1"), ("us", "us-2"), ("eu", "eu-1"), ("eu", UNKNOWN), ("sg", UNKNOWN)]


def test_a_shard_needs_two_named_nodes_unless_it_states_a_number():
    assert gaps(SESSIONS, {}) == [NodeCoverage("eu", ("eu-1",), 0), NodeCoverage("sg", (), 0)]
    assert gaps(SESSIONS, {"us": 3, "eu": 1, "sg": 1}) == [NodeCoverage("us", ("us-1", "us-2"), 3)]


def test_canaries_that_take_turns_cover_the_nodes_within_their_reach():
    nodes = ("us-1", "us-2", "us-3")
    assert present_gaps(SESSIONS[:2], {"us": NodesReached("us", 0.0, nodes, 3)}) == []
    assert present_gaps(SESSIONS[:2], {"us": NodesReached("us", 0.0, nodes, 4)})[0].nodes == nodes


@pytest.mark.parametrize(
    ("name", "gap"),
    [
        ("one listed node", NodeCoverage("eu", ("eu-1",), 0)),
        ("one node", NodeCoverage("eu", ("eu-1",), 0, lacks_crossing=True)),
        ("one of two nodes", NodeCoverage("eu", ("eu-1",), 2, lacks_crossing=True)),
        ("no names", NodeCoverage("sg", (), 0, lacks_crossing=True)),
        ("declared without names", NodeCoverage("sg", (), 0)),
        ("too few", NodeCoverage("us", ("us-1", "us-2"), 3)),
    ],
)
def test_each_gap_has_its_remedy(name, gap):
    assert_golden("judge", f"coverage: {name}", warning_text(gap))
