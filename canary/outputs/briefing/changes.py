"""Words what has changed before a failure (the line `Changed:`), and how the failure has ended.

The judge lists the changes in the incident: `deploys`, and a `rollout` if no build is new. This module states
them as facts, and `suspect_changes.py` decides which to blame. `Place` has the failing nodes. Times are
relative to the onset, which the headline states.
"""

from collections.abc import Sequence

from canary.events import UNKNOWN, Incident, NodeChange, NodeEvent
from canary.judge.place.place import Place
from canary.outputs.briefing.suspect_changes import deploys_at, suspects_of
from canary.outputs.briefing.wordings import agreeing, names_text, sentences
from canary.outputs.text import duration_text, one_line

BALANCED_VERBS = {
    NodeEvent.JOINED: "was first seen",
    NodeEvent.RESTARTED: "returned from closing its connections",
    NodeEvent.LEFT: "closed its connections",
}
"""Behind a load balancer, canary sees only that much of a change."""

LATE_VERBS = {
    NodeEvent.JOINED: "is new, and was first seen",
    NodeEvent.REPLACED: "was replaced, which was first seen",
    NodeEvent.LEFT: "has left, which was first seen",
}
"""For a change whose own time is not known."""


def changed_text(incident: Incident, place: Place) -> str:
    """Return a line such as `Changed: us-1 got build b2 40 s before, then us-2.` Empty without a change."""
    text = sentences(_builds_text(incident, place), _rollout_text(incident))
    return one_line(f"Changed: {text}") if text else ""


def _builds_text(incident: Incident, place: Place) -> str:
    # Behind a load balancer, a canary may return to a node long after its deploy.
    verb = "was first seen with" if incident.topology.is_balanced else "got"
    deploys = deploys_at(incident, place)
    builds = dict.fromkeys(deploy.build for deploy in deploys)
    texts = []
    for build in builds:
        of_build = [deploy for deploy in deploys if deploy.build == build]
        nodes = [deploy.node for deploy in of_build]
        texts.append(_change_text(nodes, f"{verb} build {build}", incident.onset_wall - of_build[0].wall))
    if incident.has_stopped:
        return sentences(*texts)
    if gone := suspects_of(incident, place).gone:
        texts.append(f"{_gone_text(gone)}, and not tested since.")
    if cleared := [build for build in incident.cleared_builds if build in builds]:
        texts.append(f"The failure goes on without {names_text(cleared)}.")
    return sentences(*texts)


def _rollout_text(incident: Incident) -> str:
    if (rollout := incident.rollout) is None:
        return ""
    texts = [f"ReplicaSet {rollout.replica_set} is new."] if rollout.replica_set else []
    for event in NodeEvent:
        if changes := [change for change in rollout.changes if change.event is event]:
            verb = _verb(changes[0], incident.topology.is_balanced)
            nodes = [change.node for change in changes]
            texts.append(_change_text(nodes, verb, incident.onset_wall - changes[0].wall))
    if rollout.is_suspect and rollout.undone_wall is not None:
        texts.append(f"The new {agreeing('node has', 'nodes have', rollout.starts)} stopped since.")
    return sentences(*texts)


def _verb(change: NodeChange, is_balanced: bool) -> str:
    usual = "was replaced" if change.event is NodeEvent.REPLACED else change.event.value
    verbs = LATE_VERBS if change.is_late else BALANCED_VERBS if is_balanced else {}
    return verbs.get(change.event, usual)


def _change_text(nodes: Sequence[str], action: str, before_s: float) -> str:
    """Return a sentence about the first of `nodes`, which changed `before_s` before the failure."""
    first, *later = nodes
    text = f"{first} {action} {_relative_time(round(before_s))}"
    if later:
        return f"{text}, then {names_text(later)}."
    return f"{text}."


def _gone_text(builds: Sequence[str]) -> str:
    return agreeing("Build {} is gone", "Builds {} are gone", builds).format(names_text(builds))


def _relative_time(before_s: int) -> str:
    if before_s > 0:
        return f"{duration_text(before_s)} before"
    if before_s < 0:
        return f"{duration_text(-before_s)} later"
    return "at that time"


def ending_text(incident: Incident, place: Place) -> str:
    """Return what is known about the end of a failure, and which of its nodes were not tested again."""
    left, unreached = incident.left_nodes, incident.unreached_nodes
    texts = []
    is_repaired = incident.resolved_wall is not None and not incident.unobserved
    if is_repaired and not left and not unreached:
        texts.append(_retest_text(incident, place))
    if is_repaired and incident.withdrawn_builds:
        texts.append(f"{_gone_text(incident.withdrawn_builds)}.")
    if left:
        texts.append(f"{names_text(left)} {agreeing('is', 'are', left)} no longer listed, and so not tested.")
    if unreached and not incident.closed_in_doubt:
        texts.append(f"{names_text(unreached)} {agreeing('was', 'were', unreached)} not tested again.")
    return sentences(*texts)


def _retest_text(incident: Incident, place: Place) -> str:
    """Return `It works again.`, with the nodes that were tested since. Empty if none was.

    `also at us-2` is added if the failure was limited to some nodes, and these and others were tested.
    """
    retested = {node for results in incident.measured for node in results.retested_nodes}
    if not retested:
        return ""
    lost = {node.name for results in incident.measured for node in results.lost_nodes}
    failed = set(place.nodes) or lost
    text = "It works again."
    are_failed_and_others_retested = bool(failed) and failed < retested
    if are_failed_and_others_retested and not incident.down_shards:
        text = f"It works again, also at {names_text(sorted(failed))}."
    if named := sorted(retested - {UNKNOWN}):
        return f"{text} Tested since: {names_text(named)}."
    return text
