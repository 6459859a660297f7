"""Deploys and nodes that are down, as the sessions of the canaries show them."""

import pytest
from msgspec.structs import replace

from canary.events import UNKNOWN, Attached, Canary, CanaryName, Detached, Outage, Rate, Rule, Scope
from canary.judge.incident.nodes import Nodes
from tests.outputs.records import WALL_OFFSET_S, incident

NAMES = ("a", "b", "c")
INCIDENT = incident()


def attached(*, named: bool = True, is_balanced: bool = False) -> Nodes:
    canaries = [Canary(CanaryName(name), "us", "us-east", "http://x", True) for name in NAMES]
    if named and not is_balanced:
        canaries = [replace(canary, node=canary.name) for canary in canaries]
    nodes = Nodes(canaries, 5.0, WALL_OFFSET_S)
    for name in NAMES:
        nodes.observe(Attached(name, -2000.0, name if named else UNKNOWN, "b1", "c"))
    return nodes


def deploys(nodes: Nodes, of=INCIDENT) -> list[tuple[str, str, float]]:
    return [(one.node, one.build, one.wall - of.onset_wall) for one in nodes.deploys(of)]


def test_a_rollout_is_reported_without_old_deploys_and_without_its_rollback():
    nodes = attached()
    for name, at, build in (("c", -900.0, "b0"), ("a", 99.0, "b2"), ("b", 120.0, "b2"), ("a", 140.0, "b1")):
        nodes.observe(Attached(name, at, name, build, "c"))
    assert deploys(nodes) == [("a", "b2", -1.0), ("b", "b2", 20.0)]
    # A later run has not seen them itself.
    assert deploys(attached(), replace(INCIDENT, deploys=nodes.deploys(INCIDENT))) == deploys(nodes)


def test_a_session_that_is_reported_after_a_newer_one_is_no_deploy():
    nodes = attached()
    nodes.observe(Attached("a", 99.0, "a", "b2", "c"))
    nodes.observe(Attached("b", 50.0, "a", "b1", "c"))
    assert deploys(nodes) == [("a", "b2", -1.0)]


def test_two_builds_behind_one_address_are_no_deploy():
    nodes = attached(named=False)
    nodes.observe(Attached("a", 99.0, UNKNOWN, "b2", "c"))
    assert deploys(nodes) == []


def test_a_node_is_down_when_it_has_had_no_session_for_some_time():
    nodes = attached()
    nodes.observe(Detached("a", 10.0, "closed"))
    assert nodes.outages(["us-east"], 14.0) == ()
    assert nodes.outages(["us-east"], 15.0) == (Outage("us-east", ("a",), 3, is_total=False),)
    for name in "bc":
        nodes.observe(Detached(name, 14.0, "closed"))
    assert nodes.outages(["us-east"], 15.0) == (Outage("us-east", NAMES, 3, is_total=True),)


@pytest.mark.parametrize("named", [True, False])
def test_a_shard_behind_one_address_is_down_only_as_a_whole(named):
    nodes = attached(named=named, is_balanced=True)
    for name in NAMES:
        assert nodes.outages(["us-east"], 20.0) == ()
        nodes.observe(Detached(name, 10.0, "closed"))
    assert nodes.outages(["us-east"], 20.0) == (Outage("us-east", (), 0, is_total=True),)


def test_a_node_that_cannot_reach_the_server_of_a_room_is_not_down():
    nodes = attached()
    nodes.observe(Detached("a", 10.0, "closed"))
    nodes.observe(Detached("a", 11.0, "the server of the rooms fails", is_remote=True))
    assert nodes.outages(["us-east"], 60.0) == ()


@pytest.mark.parametrize(("left_at", "may_be_older"), [(96.0, False), (60.0, True)])
def test_an_onset_is_uncertain_only_if_the_nodes_have_lacked_their_canaries(left_at, may_be_older):
    nodes = attached(is_balanced=True)
    for name in NAMES:
        nodes.observe(Detached(name, left_at, "closed"))
    for name, node in zip(NAMES, "bca", strict=True):
        nodes.observe(Attached(name, 99.0, node, "b1", "c"))
    everywhere = replace(INCIDENT, scope=replace(INCIDENT.scope, rules=()))
    assert nodes.were_just_reached(everywhere, 1.0) is may_be_older


@pytest.mark.parametrize(("stay_s", "may_be_older"), [(0.1, True), (4.0, False)])
def test_a_node_that_its_canary_has_left_again_at_once_was_not_watched(stay_s, may_be_older):
    nodes = attached(is_balanced=True)
    for at, node in ((50.0, "x"), (86.0, "y"), (92.0, "x"), (92.0 + stay_s, "y"), (99.0, "x")):
        nodes.observe(Attached(NAMES[0], at, node, "b1", "c"))
    at_x = Scope((Rule(((("sender.node", "x"),),), Rate(9, 9)),), Rate(0, 9))
    assert nodes.were_just_reached(replace(INCIDENT, scope=at_x), 1.0) is may_be_older


@pytest.mark.parametrize("is_excused", [False, True])
def test_a_failure_may_be_older_if_an_excused_refusal_has_driven_the_canary_from_its_node(is_excused):
    nodes = attached(is_balanced=True)
    nodes.observe(Attached(NAMES[0], 50.0, "x", "b1", "c"))
    nodes.observe(Detached(NAMES[0], 93.0, "refused", bug=is_excused))
    for at, node in ((93.1, "y"), (99.0, "x")):
        nodes.observe(Attached(NAMES[0], at, node, "b1", "c"))
    at_x = Scope((Rule(((("sender.node", "x"),),), Rate(9, 9)),), Rate(0, 9))
    assert nodes.were_just_reached(replace(INCIDENT, scope=at_x), 1.0) is is_excused


def test_a_restart_is_no_outage_although_the_node_had_long_refused_one_of_its_canaries():
    nodes = attached()
    nodes.observe(Attached("b", 0.0, "a", "b1", "c"))
    nodes.observe(Detached("a", 10.0, "unknown channel"))
    nodes.observe(Detached("b", 80.0, "closed"))
    assert nodes.outages(["us-east"], 81.0) == ()
    assert nodes.outages(["us-east"], 85.0) == (Outage("us-east", ("a",), 2, is_total=False),)
