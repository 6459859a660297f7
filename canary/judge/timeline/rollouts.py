"""Finds the rollout before a failure: nodes that have changed, although no build has.

Most bad deploys change only a setting. `deploys.py` finds those that bring a new build.

`incident/suspects.py` calls `updated_rollout` at each pass of an open incident, and stores the result in
`failure.rollout` for the next call. A `NodeRollout` goes through up to three states:

    found     nodes have changed shortly before the onset. Alerts state that as a fact
    suspect   the failed tests have used the new nodes. Alerts advise undoing it. It stays suspect
    undone    the nodes that it has started are gone again

A *start* is a change in which a node has joined, was replaced or has restarted. Such a node is *new*.
"""

import re
from collections.abc import Collection, Sequence
from operator import attrgetter

from msgspec.structs import replace

from canary.events import UNKNOWN, Kind, NodeChange, NodeEvent, NodeRollout
from canary.judge.record.outline import Outline
from canary.judge.timeline.deploys import AFTER_S
from canary.judge.timeline.timeline import Timeline

SOON_S = 120.0
"""A failure follows a rollout or a deploy *soon* if it begins at most this long after it."""

SUSPECTING_S = 30.0
"""A rollout is found, and becomes suspect, only within this time after the incident has opened.

Later on, the failed tests may be so few that all use a new node by chance."""

NODES_MAX = 100
"""The most changes, and the most new nodes, in a record."""

NEW_SHARE = 0.75
"""A failure is on the new nodes, or between new and old ones, if this share of its tests has used a new one.

The others may have met an old node while it stopped."""

WORKED_S = 10.0
"""A node that has run so long before the onset has passed its first tests."""

STOP_TO_FAILURE_S = 1.0
"""The end of a session and the first failed test that it causes are at most this far apart."""

_SAFE = "[bcdfghjklmnpqrstvwxz2456789]"
_POD_NAME = re.compile(rf"(?P<replica_set>.+-{_SAFE}{{6,10}})-{_SAFE}{{5}}")
"""A Deployment's name, the hash of its template, and a random suffix. The alphabet is that of
`SafeEncodeString` and `String` in k8s.io/apimachinery/pkg/util/rand."""

_STATEFUL_POD_NAME = re.compile(r"(?P<stateful_set>.+)-\d+")

Path = tuple[str, str]
"""The nodes of a test's sender and receiver."""


def replica_set_of(node: str) -> str:
    """Return the ReplicaSet in the name of a pod. It is empty for any other name."""
    match = _POD_NAME.fullmatch(node)
    return match["replica_set"] if match else ""


def updated_rollout(
    timeline: Timeline, failure: Outline, failed_paths: Collection[Path], period_s: float, now: float
) -> NodeRollout | None:
    """Return the next state of `failure.rollout`, which may be from an earlier run. No argument is changed.

    It is None if no rollout was found, or if a node got a new build, which is a matter for `deploys.py`.

    Args:
        failed_paths: the path of each failed test of the failure.
        period_s: the time between two tests, by which a failure may be older than its onset.
    """
    from_wall = failure.onset_wall - period_s - SOON_S
    if _has_new_build(timeline, failure, from_wall):
        return None
    changes = _changes_since(timeline, failure.shards, from_wall)
    now_wall = now + timeline.wall_offset_s
    is_incident_new = now_wall <= failure.opened_wall + SUSPECTING_S

    # Found? Until the rollout is suspect, a newer finding replaces it.
    rollout = failure.rollout
    is_suspect = rollout is not None and rollout.is_suspect
    if is_incident_new and not is_suspect:
        causes = _possible_causes(changes, failure, failed_paths)
        if causes:
            rollout = _rollout_from(timeline, causes)
    if rollout is None or not rollout.starts:  # without a new node, it becomes neither suspect nor undone
        return rollout

    # Suspect? `rollout.starts` are those that may have caused the failure. `all_starts` also has later ones.
    first_wall = rollout.starts[0].wall
    all_starts = [change for change in changes if change.is_start and change.wall >= first_wall]
    rollout = _with_new_nodes(rollout, all_starts)
    if is_incident_new and _is_to_blame(rollout, failure, failed_paths):
        rollout = replace(rollout, is_suspect=True)

    # Undone? If the failure is that sessions are lost, new nodes that disappear are its symptom, no rollback.
    are_gone = [False] if failure.kind is Kind.DETACHED else _are_gone(timeline, rollout, all_starts)
    if _is_being_undone(rollout, are_gone):
        rollout = replace(rollout, is_being_undone=True)
    if all(are_gone):
        return replace(rollout, undone_wall=rollout.undone_wall or now_wall)
    return replace(rollout, undone_wall=None)


def _changes_since(timeline: Timeline, shards: Collection[str], from_wall: float) -> list[NodeChange]:
    """Return the changes of the nodes of these shards, oldest first."""
    changes = [change for shard in shards for change in timeline.lives.changes(shard)]
    return sorted((change for change in changes if change.wall >= from_wall), key=attrgetter("wall"))


def _with_new_nodes(rollout: NodeRollout, starts: Sequence[NodeChange]) -> NodeRollout:
    new_nodes = dict.fromkeys([*rollout.new_nodes, *(start.node for start in starts)])
    return replace(rollout, new_nodes=tuple(new_nodes)[-NODES_MAX:])


def _is_to_blame(rollout: NodeRollout, failure: Outline, failed_paths: Collection[Path]) -> bool:
    return uses_new_nodes(rollout, failed_paths) and not _is_one_bad_node(rollout, failure, failed_paths)


def uses_new_nodes(rollout: NodeRollout, paths: Collection[Path]) -> bool:
    """Return True if nearly all of these tests have used a new node.

    A test without a new node is not counted if one of its nodes is unknown, because that may be a new one.
    """
    new_nodes = set(rollout.new_nodes)
    with_new = without_new = 0
    for path in paths:
        if new_nodes.intersection(path):
            with_new += 1
        elif UNKNOWN not in path:
            without_new += 1
    return with_new > 0 and with_new >= NEW_SHARE * (with_new + without_new)


def _is_one_bad_node(rollout: NodeRollout, failure: Outline, failed_paths: Collection[Path]) -> bool:
    """Return True if one new node has a fault of its own, for which the rollout is not to blame.

    All new nodes had worked before the onset, and one of them is in every failed test. Other nodes with the
    same settings work: the other new ones, or the older pods of its ReplicaSet.
    """
    started = {change.node for change in rollout.starts}
    have_worked = all(change.wall <= failure.onset_wall - WORKED_S for change in rollout.starts)
    is_one_in_each_failure = bool(started.intersection(*failed_paths))
    are_pods = all(map(replica_set_of, started))
    has_old_replica_set = are_pods and not rollout.replica_set  # a rollout names only a new ReplicaSet
    has_nodes_with_same_settings = len(started) > 1 or has_old_replica_set
    return have_worked and is_one_in_each_failure and has_nodes_with_same_settings


def _has_new_build(timeline: Timeline, failure: Outline, from_wall: float) -> bool:
    deploys = (
        deploy for deploy in (*failure.deploys, *timeline.builds.deploys) if deploy.shard in failure.shards
    )
    # A canary must reconnect to see a change, so it may see one up to `AFTER_S` after its first effect.
    return any(from_wall <= deploy.wall <= failure.onset_wall + AFTER_S for deploy in deploys)


def _possible_causes(
    changes: Sequence[NodeChange], failure: Outline, failed_paths: Collection[Path]
) -> list[NodeChange]:
    failed_nodes = {node for path in failed_paths for node in path}
    return [change for change in changes if _may_be_cause(change, failure, failed_nodes)]


def _may_be_cause(change: NodeChange, failure: Outline, failed_nodes: Collection[str]) -> bool:
    """Return True if a change was seen early enough to have caused the failure."""
    if change.event is NodeEvent.LEFT:  # a node that stops at the onset is the failure itself
        return change.wall <= failure.onset_wall - STOP_TO_FAILURE_S
    if change.event is NodeEvent.RESTARTED:
        # If the failure is that a node keeps closing sessions (`DETACHED`), it only seems to restart.
        return failure.kind is not Kind.DETACHED and change.wall <= failure.onset_wall + STOP_TO_FAILURE_S
    # The node is new. DNS or a load balancer may lead canary to it only after the onset. So if failed
    # tests have used it, it need only have been seen by the time that the incident opened.
    if change.node in failed_nodes:
        return change.wall <= failure.opened_wall + AFTER_S
    return change.wall <= failure.onset_wall + AFTER_S


def _rollout_from(timeline: Timeline, changes: Sequence[NodeChange]) -> NodeRollout:
    """Return the rollout that consists of these changes, which are oldest first.

    If the pod that joined last is of a ReplicaSet that no older node had, the rollout names that ReplicaSet.
    Starts before its first pod are then left out.
    """
    last_start = next((change for change in reversed(changes) if change.is_start), None)
    if last_start and last_start.event is NodeEvent.REPLACED:
        return _rollout_of_replacements(timeline, changes, last_start)
    joins = [change for change in changes if change.event is NodeEvent.JOINED]
    replica_set = replica_set_of(joins[-1].node) if joins else ""
    if replica_set:
        first = next(change for change in joins if replica_set_of(change.node) == replica_set)
        older_nodes = timeline.lives.older_nodes(first.shard, first.wall)
        if replica_set not in map(replica_set_of, older_nodes):
            own = [change for change in changes if not change.is_start or change.wall >= first.wall]
            return NodeRollout(tuple(own[-NODES_MAX:]), replica_set)
    return NodeRollout(tuple(changes[-NODES_MAX:]))


def _rollout_of_replacements(
    timeline: Timeline, changes: Sequence[NodeChange], last: NodeChange
) -> NodeRollout:
    """Return the rollout that ends with the replacement `last`, without the starts of an earlier one."""
    first_wall = _first_pass(changes[::-1])[-1].wall
    own = [change for change in changes if not change.is_start or change.wall >= first_wall]
    name = _STATEFUL_POD_NAME.fullmatch(last.node) if last.shard in timeline.lives.with_pods else None
    return NodeRollout(tuple(own[-NODES_MAX:]), stateful_set=name["stateful_set"] if name else "")


def _first_pass(changes: Sequence[NodeChange]) -> list[NodeChange]:
    """Return the replacements up to the first node that is replaced again. A rollout replaces each once."""
    by_node: dict[str, NodeChange] = {}
    for change in changes:
        if change.event is NodeEvent.REPLACED and by_node.setdefault(change.node, change) is not change:
            break
    return list(by_node.values())


def _is_being_undone(rollout: NodeRollout, are_gone: Sequence[bool]) -> bool:
    """Return True if a rollback seems to have begun. Its last step may come minutes later."""
    if not rollout.replica_set:
        return any(are_gone)
    # A pod of the new ReplicaSet may be gone because it has crashed.
    return any(replica_set_of(node) not in ("", rollout.replica_set) for node in rollout.new_nodes)


def _are_gone(timeline: Timeline, rollout: NodeRollout, all_starts: Sequence[NodeChange]) -> list[bool]:
    """Return for each node that the rollout has started whether it is gone, or has started again since.

    These are the nodes of `rollout.starts`, the later pods of its ReplicaSet, and its later replacements.
    Other later nodes in `all_starts` may be those of the rollback.
    """
    own_starts = rollout.starts
    if rollout.replica_set:
        own_starts += [start for start in all_starts if replica_set_of(start.node) == rollout.replica_set]
    if any(start.event is NodeEvent.REPLACED for start in rollout.starts):
        own_starts += _first_pass(all_starts)
    restarts = [start for start in all_starts if start.event is not NodeEvent.JOINED]
    last_restart_wall = {restart.node: restart.wall for restart in restarts}
    return [
        last_restart_wall.get(start.node, start.wall) > start.wall
        or timeline.has_left_shard(start.shard, start.node)
        for start in own_starts
    ]
