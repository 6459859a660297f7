"""What `canary config` promises behind one address."""

from random import Random

import pytest

from canary.cli.actions.alert_times import alert_times
from canary.cli.actions.node_times import cut_off_lines, drain_lines, nameless_warning, session_lines
from canary.judge.detector.promise import promises
from canary.plan import make_plan
from tests.support.one_address import one_address


@pytest.mark.parametrize(
    ("lines", "delay", "warns"),
    [
        ("", "only if the nodes have names", False),
        ("min_nodes = 10", "at worst 17 min", True),
        ("min_nodes = 10\n[heartbeat]\nextra_traffic = false", "at worst 2 h 13 min", True),
        ('min_nodes = 3\nnode_from = "header:X-Node"', "6 s; 23 s with 20 nodes", False),
    ],
)
def test_the_time_for_one_node_includes_the_search_for_it(lines, delay, warns):
    plan = make_plan(one_address(lines), Random(1))
    times = alert_times(plan, promised := promises(plan, Random(0)))
    *_, of_a_node = (text for failure, text in times.items() if "node" in failure)
    assert of_a_node.endswith(delay)
    assert bool(nameless_warning(plan)) is warns
    assert "provided that" in next(cut_off_lines(plan, promised))


@pytest.mark.parametrize(
    ("key", "words"),
    [
        ("", "at most 46 sessions for 6 to 23 test clients (`canaries`)"),
        ("canaries = 3", "at most 12 sessions"),
    ],
)
def test_the_most_connections_and_the_pace_of_new_ones_are_stated(key, words):
    connections, pace = session_lines(make_plan(one_address(f"min_nodes = 3\n{key}"), Random(1)))
    assert words in connections
    assert "every 4 s" in pace


def test_the_stay_on_a_drained_node_is_stated_with_its_exception():
    def stated(lines: str) -> str:
        return "".join(drain_lines(make_plan(one_address(lines), Random(1))))

    assert "within 3 min with 4 named nodes" in stated("min_nodes = 4")
    assert "only an empty node, unless you set `leave_after`" in stated("min_nodes = 4")
    assert "within 2 min, if" in stated('min_nodes = 4\n[heartbeat]\nleave_after = "1m"')
    assert not stated("min_nodes = 1")
