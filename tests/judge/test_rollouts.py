"""Nodes that join, restart or leave before a failure, and what an alert makes of them."""

import pytest
from msgspec.structs import replace

from canary.events import (
    Aspect,
    Attached,
    Canary,
    CanaryName,
    Detached,
    Kind,
    NodeEvent,
    NodesListed,
    Rate,
    Rule,
    Scope,
    Tried,
)
from canary.judge.incident.cause.faults import fault_of
from canary.judge.incident.cause.rule import have_one_cause
from canary.judge.timeline import Timeline
from canary.judge.timeline.rollouts import replica_set_of, updated_rollout
from canary.outputs.briefing import briefing
from tests.outputs.records import WALL_OFFSET_S, incident

SHARD = "us-east"
OLD_1, OLD_2, OLD_3 = OLD = ("chat-7d9f8b6c5d-czn9c", "chat-7d9f8b6c5d-zfpmp", "chat-7d9f8b6c5d-2jsvp")
NEW_1, NEW_2 = "chat-5c6b7f9d84-z9lg9", "chat-5c6b7f9d84-78tlc"
SCALED = "chat-7d9f8b6c5d-4tqfr"
BETWEEN_NODES = Scope((Rule(((("same_node", "no"),),), Rate(16, 16)),), Rate(0, 56))
INCIDENT = replace(incident(), scope=BETWEEN_NODES)
"""It begins at 100 s, and pages at 104 s."""


class Fleet:
    """Three canaries, each on one of the nodes `OLD` since long before the failure."""

    def __init__(self, is_balanced: bool = False) -> None:
        entries = [""] * 3 if is_balanced else ["a", "b", "c"]
        canaries = [
            Canary(CanaryName(name), "us", SHARD, "http://x", True, entry=entry)
            for name, entry in zip("abc", entries, strict=True)
        ]
        assert {canary.is_balanced for canary in canaries} == {is_balanced}
        self.timeline = Timeline(canaries, 10.0, WALL_OFFSET_S)
        self.listed, self._is_balanced = list(OLD), is_balanced
        self._list(-2000.0)
        for canary, node in zip("abc", OLD, strict=True):
            self.timeline.observe(Attached(canary, -2000.0, node, "b1", "c"))

    def replace_node(self, canary: str, node: str, at: float, build: str = "b1") -> None:
        self.listed.remove(self.timeline.node_of(canary))
        self.timeline.observe(Detached(canary, at - 10, "closed", is_orderly=True))
        self.listed.append(node)
        self.timeline.observe(Attached(canary, at, node, build, "c", earlier_build="b1"))
        self._list(at)

    def sample(self, calls: int) -> None:
        for number in range(calls):
            self.timeline.observe_call(Tried("a", Aspect.CONNECT, -1000.0, -1000.0, node=OLD[number % 3]))

    def _list(self, at: float) -> None:
        if not self._is_balanced:
            left, joined = set(OLD) - set(self.listed), set(self.listed) - set(OLD)
            listing = NodesListed(SHARD, at, 3, tuple(left), (), tuple(self.listed), tuple(joined))
            self.timeline.lives.note_list(listing)

    def diagnosed(self, *failed_paths: tuple[str, str], failure=INCIDENT, now: float = 104.0):
        return replace(failure, rollout=updated_rollout(self.timeline, failure, failed_paths, 1.0, now))


def events(failure) -> list[tuple[str, NodeEvent]]:
    return [(change.node, change.event) for change in failure.rollout.changes] if failure.rollout else []


@pytest.mark.parametrize(
    ("node", "replica_set"),
    [
        (NEW_1, "chat-5c6b7f9d84"),
        ("my-chat-server-6b8d9c-x2k4j", "my-chat-server-6b8d9c"),
        ("chat-0", ""),
        ("chat-x2k4j", ""),
        ("chat-server-x2k4j", ""),
        ("10.244.0.39", ""),
    ],
)
def test_the_replica_set_is_read_from_the_name_of_a_pod(node, replica_set):
    assert replica_set_of(node) == replica_set


def test_a_failure_between_new_and_old_pods_names_the_replica_set():
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, 99.0)
    fleet.replace_node("b", NEW_2, 100.0)
    brief = briefing(fleet.diagnosed((NEW_1, OLD_3), (OLD_3, NEW_2)))
    assert brief.changed == (
        f"Changed: ReplicaSet chat-5c6b7f9d84 is new. {NEW_1} joined 1 s before, then {NEW_2}. "
        f"{OLD_1} left 11 s before, then {OLD_2}."
    )
    assert brief.next_step == "Next: undo the rollout of chat-5c6b7f9d84."


def test_a_further_pod_of_the_same_replica_set_may_be_no_rollout():
    fleet = Fleet()
    fleet.replace_node("a", SCALED, 99.0)
    assert briefing(fleet.diagnosed((SCALED, OLD_3))).next_step == (
        "Next: if that was a rollout, undo it. If not, check how the nodes pass messages to each other."
    )


def test_the_last_old_pod_is_never_to_be_taken_out():
    fleet = Fleet()
    fleet.replace_node("a", SCALED, 99.0)
    at_old_pod = Scope((Rule(((("receiver.node", OLD_3),),), Rate(16, 16)),), Rate(0, 56))
    failure = replace(INCIDENT, scope=at_old_pod)
    assert OLD_3 in briefing(failure).next_step
    assert OLD_3 not in briefing(fleet.diagnosed((SCALED, OLD_3), failure=failure)).next_step


def test_a_pod_is_to_be_taken_out_only_if_it_is_the_only_new_one():
    fleet = Fleet()
    fleet.replace_node("a", SCALED, 99.0)
    at_new_pod = Scope((Rule(((("receiver.node", SCALED),),), Rate(16, 16)),), Rate(0, 56))
    paged = fleet.diagnosed((OLD_3, SCALED), failure=replace(INCIDENT, scope=at_new_pod))
    assert f"If not, take {SCALED} out" in briefing(paged).next_step
    fleet.replace_node("b", "chat-7d9f8b6c5d-bn8d4", 120.0)
    later = fleet.diagnosed((OLD_3, SCALED), failure=paged, now=121.0)
    assert briefing(later).next_step.endswith("If not, read the logs of the new nodes.")


def test_a_failure_between_old_pods_lists_the_change_and_does_not_blame_it():
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, 99.0)
    brief = briefing(fleet.diagnosed((OLD_2, OLD_3), (OLD_3, OLD_2), (OLD_2, NEW_1)))
    assert NEW_1 in brief.changed
    assert "rollout" not in brief.next_step


def test_one_failing_pod_of_a_rollout_that_had_worked_is_no_reason_to_undo_it():
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, 50.0)
    fleet.replace_node("b", NEW_2, 60.0)
    assert not fleet.diagnosed((NEW_1, NEW_2), (OLD_3, NEW_1)).rollout.is_suspect
    assert fleet.diagnosed((NEW_1, OLD_3), (OLD_3, NEW_2)).rollout.is_suspect


@pytest.mark.parametrize(("node", "is_suspect"), [(NEW_1, True), (SCALED, False)])
def test_a_single_pod_that_had_worked_is_suspect_only_with_a_new_replica_set(node, is_suspect):
    fleet = Fleet()
    fleet.replace_node("a", node, 50.0)
    assert fleet.diagnosed((node, OLD_2), (OLD_3, node)).rollout.is_suspect is is_suspect


@pytest.mark.parametrize(("at", "build"), [(-30.0, "b1"), (130.0, "b1"), (99.0, "b2")])
def test_there_is_no_rollout_long_before_or_after_the_onset_or_beside_a_new_build(at, build):
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, at, build)
    assert fleet.diagnosed((NEW_1, OLD_3), now=131.0).rollout is None


def test_a_node_that_stops_at_the_onset_is_the_failure_and_no_change():
    fleet = Fleet()
    fleet.replace_node("a", SCALED, 110.0)
    assert fleet.diagnosed((OLD_1, OLD_1), now=111.0).rollout is None


def test_a_restart_is_a_change_and_a_dropped_connection_is_none():
    fleet = Fleet()
    for canary in "ab":
        fleet.timeline.observe(Detached(canary, 90.0, "closed"))
    fleet.timeline.observe(Detached("a", 91.0, "refused"))
    for canary, node in ("a", OLD_1), ("b", OLD_2):
        fleet.timeline.observe(Attached(canary, 99.0, node, "b1", "c"))
    assert events(fleet.diagnosed((OLD_1, OLD_3))) == [(OLD_1, NodeEvent.RESTARTED)]


def test_a_chat_that_ends_its_sessions_regularly_does_not_restart():
    fleet = Fleet(is_balanced=True)
    for at in (-60.0, 20.0, 98.0):
        fleet.timeline.observe(Detached("a", at, "the stream has ended", is_orderly=True))
        fleet.timeline.observe(Attached("a", at + 1, OLD_1, "b1", "c"))
    assert fleet.diagnosed((OLD_1, OLD_3)).rollout is None


@pytest.mark.parametrize(("calls", "is_new"), [(28, False), (29, True)])
def test_behind_one_address_a_node_is_new_only_if_chance_would_have_shown_it_before(calls, is_new):
    fleet = Fleet(is_balanced=True)
    fleet.sample(calls)
    fleet.replace_node("a", NEW_1, 99.0)
    assert ((NEW_1, NodeEvent.JOINED) in events(fleet.diagnosed((NEW_1, OLD_3)))) is is_new


def test_a_listed_pod_has_joined_before_its_first_session_and_only_once_if_that_names_it():
    fleet = Fleet()
    for at, name in (99.0, "10.244.0.7"), (103.0, SCALED):
        fleet.timeline.lives.note_list(NodesListed(SHARD, at, 4, (), (), (*OLD, name), (name,)))
        failure = fleet.diagnosed((OLD_1, name))
        assert events(failure) == [(name, NodeEvent.JOINED)]
        assert failure.rollout.is_suspect


def test_a_node_that_closes_its_sessions_has_neither_restarted_nor_been_rolled_back():
    fleet = Fleet(is_balanced=True)
    fleet.sample(30)
    fleet.timeline.observe(Detached("b", 97.0, "closed", is_orderly=True))
    fleet.timeline.observe(Attached("b", 98.0, OLD_2, "b1", "c"))
    fleet.replace_node("a", NEW_1, 99.0)
    fleet.timeline.observe(Detached("a", 101.0, "closed"))
    failure = fleet.diagnosed((NEW_1, NEW_1), failure=replace(INCIDENT, kind=Kind.DETACHED))
    assert [start.node for start in failure.rollout.starts] == [NEW_1]
    assert briefing(failure).advice.action.value == "undo-rollout"


def test_a_few_late_failures_at_a_new_node_do_not_make_its_rollout_suspect():
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, 99.0)
    paged = fleet.diagnosed((OLD_2, OLD_3))
    assert not fleet.diagnosed((NEW_1, OLD_3), failure=paged, now=1000.0).rollout.is_suspect


def test_a_rollback_is_awaited_and_a_failure_that_outlasts_it_has_another_cause():
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, 99.0)
    paged = fleet.diagnosed((NEW_1, OLD_3))
    fleet.replace_node("a", SCALED, 200.0)
    undone = fleet.diagnosed((NEW_1, OLD_3), failure=paged, now=200.0)
    assert (undone.rollout.changes, undone.rollout.undone_wall) == (
        paged.rollout.changes,
        WALL_OFFSET_S + 200,
    )
    assert briefing(undone).advice.action.value == "await-tests"
    outlasting = replace(undone, last_failure_wall=WALL_OFFSET_S + 230)
    assert briefing(outlasting).advice.action.value == "check-node-links"


def test_a_restarted_agent_keeps_the_rollout():
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, 99.0)
    paged = fleet.diagnosed((NEW_1, OLD_3))
    successor = Fleet()
    successor.replace_node("a", NEW_1, 150.0)
    assert successor.diagnosed(failure=paged, now=151.0).rollout == paged.rollout


def test_two_agents_that_blame_different_pods_of_one_rollout_have_one_incident():
    fleet = Fleet()
    fleet.replace_node("a", NEW_1, 99.0)
    records = [
        replace(INCIDENT, scope=Scope((Rule((((label, node),),), Rate(16, 16)),), Rate(0, 56)))
        for label, node in (("sender.node", NEW_1), ("receiver.node", OLD_3))
    ]
    assert not have_one_cause(*map(fault_of, records))
    assert have_one_cause(*(fault_of(fleet.diagnosed((NEW_1, OLD_3), failure=record)) for record in records))
