"""One incident of each hard kind pages, and keeps the rules of `rules.py`."""

import pytest

from tests.simulation.incidents.courses import draw_kind
from tests.simulation.incidents.oracle import findings
from tests.simulation.incidents.play import play

pytestmark = pytest.mark.slow

ASPECTS = ("missed", "early", "times", "count", "harm", "bug")
"""Shares and places are left out, because chance can spoil them in a single play."""


@pytest.mark.parametrize(
    ("kind", "seed"),
    [
        ("plain", 5066),  # chance sends 14 reads in a row past the faulty one of three nodes
        ("plain", 95587737),  # 30 % of the sends fail, but none of the 12 soon after the page
        ("plain", 62447464),  # the same, after only four failures
        ("plain", 66464939),  # 30 % of all sends are slow, and chance first points to one node
        ("plain", 44829556),  # the same on twelve nodes, where one of them must get no incident of its own
        ("flapping", 707),
        ("flapping", 19270433),  # it returns for 10 s, and these failed calls are held past the hold time
        ("phases", 708),  # lost messages become slow ones
        ("phases", 70008),  # one of twelve nodes is slow, and then refuses its rare sends
        ("partial", 709),
        ("429", 703),  # sends fail for a minute too
        ("age", 4),
        ("stall", 705),  # just after a partial repair
        ("stall", 2028),  # reads go on timing out at one of two faulty nodes
        ("restart", 706),
        ("restart", 70153),  # no read of the new run is answered by the node that still fails
    ],
)
def test_the_messages_keep_the_rules(kind, seed):
    assert [one for one in findings(play(draw_kind(kind, seed), seed)) if one.aspect in ASPECTS] == []


def test_the_messages_that_a_repair_reorders_do_not_take_the_title():
    played = play(draw_kind("partial", 2004), 2004)
    assert "messages arrived late" in played.messages[-1].headline


@pytest.mark.parametrize(("kind", "seed"), [("partial", 70016), ("stall", 70040), ("restart", 70097)])
def test_a_partial_repair_does_not_lower_the_worst_share_of_calls(kind, seed):
    played = play(draw_kind(kind, seed), seed)
    (results,) = played.stored[-1].fields["measured"]
    worst = max((row["failed"] + row["slow"]) / row["tests"] for row in results["worst"] if row["tests"])
    assert worst == pytest.approx(2 / 3, abs=0.15)


def test_the_end_states_no_share_of_sampled_calls():
    """The fault doubles in its last minute, in which too few connections are tested to show that."""
    played = play(draw_kind("plain", 11865850), 11865850)
    assert played.messages[0].share is not None
    assert played.messages[-1].headline.startswith("chat: new connections failed")


def test_two_new_nodes_that_deliver_nothing_are_no_fault_of_new_connections():
    played = play(draw_kind("plain", 62447395), 62447395)
    assert not any("new connections" in one.briefing["where"] for one in played.messages)


def test_a_restart_while_logins_fail_does_not_end_as_lost_connections():
    played = play(draw_kind("restart", 70020), 70020)
    assert "new connections failed" in played.messages[-1].headline


def test_a_relapse_does_not_call_its_node_untested():
    played = play(draw_kind("flapping", 2009), 2009)
    assert not any("not tested again" in message.data["description"] for message in played.messages)
