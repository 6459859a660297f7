"""Compares the reported duration of a catalogued fault with the cluster's own log. This module is pure."""

from collections.abc import Sequence

from canary.events import Incident
from canary.rehearsal.catalogue import InjectedFault
from canary.rehearsal.truth import GroundTruth, shard_of

WITHIN_PERIODS = 2


def reported_duration_s(incidents: Sequence[Incident]) -> float | None:
    """Return the time from the first failure of these incidents to their last one.

    It is None if one has no last failure.
    """
    ends = [incident.last_failure_wall for incident in incidents]
    if not ends or None in ends:
        return None
    return round(max(filter(None, ends)) - min(incident.onset_wall for incident in incidents), 2)


def true_duration_s(
    fault: InjectedFault, truth: GroundTruth, broken: float | None, ended: float
) -> tuple[float, float] | None:
    """Return the shortest and the longest time that a fault can have lasted.

    None if the log lacks its begin or its end. The longest is from the begin of the fault until each node has
    accepted a message after the healing, so it includes the wait of a refused client. The shortest is from
    the first to the last logged failure of the kind that the fault `causes`. If there is none, it is between
    the first and the last message that certainly met the fault. `broken` and `ended` are the Unix times
    between which it was played.
    """
    if broken is None:
        return None
    builds = {step.build for step in fault.steps if step.do == "deploy"}
    kinds = {step.kind for step in fault.steps if step.do == "fault"}
    steps = [(event.wall, event.what) for event in truth.nodes if event.build in builds]
    steps += [(event.wall, event.what) for event in truth.faults if event.kind in kinds]
    begins = [wall for wall, what in steps if what in ("ready", "fault") and broken <= wall <= ended]
    ends = [wall for wall, what in steps if what in ("stop", "heal") and broken <= wall <= ended]
    if not begins or not ends:
        return None
    begin, end = min(begins), max(ends)

    accepted = [one for one in truth.deliveries if shard_of(one.node) in fault.shards]
    first_after: dict[str, float] = {}
    for one in accepted:
        if end <= one.accepted_wall <= ended:
            first_after.setdefault(one.node, one.accepted_wall)
    works_again = max(first_after.values(), default=end)
    longest_s = round(works_again - begin, 2)
    if fault.causes is not None:
        failed_walls = _failed_walls(fault, truth, begin, works_again)
        if failed_walls:
            return round(max(failed_walls) - min(failed_walls), 2), longest_s
    if fault.counts_from == "withheld":
        walls = truth.withheld_walls(fault.shards)
    else:
        walls = [one.accepted_wall for one in accepted if one.build in builds]
    met = [wall for wall in walls if begin + fault.shows_after_s <= wall <= end] or [begin, end]
    return round(max(met) - min(met), 2), longest_s


def _failed_walls(fault: InjectedFault, truth: GroundTruth, begin: float, end: float) -> list[float]:
    # The Unix times of the failures that the fault caused while it was present, from `begin` to `end`.
    return [
        failure.began_wall
        for failure in truth.failures
        if failure.kind is fault.causes
        and shard_of(failure.node) in fault.shards
        and begin <= failure.met_wall
        and failure.began_wall <= end
    ]


def duration_failures(
    reported_s: float | None, true_s: tuple[float, float] | None, period_s: float
) -> list[str]:
    """Return a sentence if the reported duration is over `WITHIN_PERIODS` periods outside the true one."""
    if reported_s is None or true_s is None:
        return []
    shortest_s, longest_s = true_s
    tolerance_s = WITHIN_PERIODS * period_s
    if shortest_s - tolerance_s <= reported_s <= longest_s + tolerance_s:
        return []
    return [
        f"reported to last {reported_s:.1f} s; the cluster's log has {shortest_s:.1f} to {longest_s:.1f} s"
    ]
