"""Lets a gate compare ReplicaSets in place of builds, because a rollout may change only a setting."""

from collections.abc import Sequence

from canary.events import UNKNOWN
from canary.judge.timeline.rollouts import replica_set_of


def build_of(pod: str, reported: str, compared: Sequence[str]) -> str:
    """Return the build at which a gate counts a pod, which has `reported` one.

    That is the one of `compared` that is the pod's ReplicaSet, or the hash at the end of its name. If
    there is none, a pod without a build counts as its ReplicaSet.
    """
    replica_set = replica_set_of(pod) if compared else ""
    if not replica_set:
        return reported
    for name in compared:
        if name in (replica_set, replica_set.rpartition("-")[2]):
            return name
    return replica_set if reported == UNKNOWN else reported
