"""Returns an incident as it would be if only some shards existed, for the destinations that get only those.

For example, an incident has the shards `eu` and `us`, and a team gets only the alerts of `eu`. Its alerts
must have the onset, the shares and the end of `eu` alone.

`by_shard.py` diagnoses each shard alone, and keeps the results in `Incident.by_shard`. These are the
*records* from which the limited incident is made. Each has exactly one shard. A shard may have several, for
example if it has recovered and failed again. A record may move to another incident, and keeps its id there.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from math import inf

from msgspec.structs import replace

from canary.events import Conjunction, FailureRecord, Incident, NodeRollout, Rate, Rule
from canary.judge.incident.combine_records import combined
from canary.judge.incident.course.phases import as_resolved


def limited_to(incident: Incident, shards: Collection[str]) -> Incident | None:
    """Return the incident with only the failures of `shards`, or None if they have none in it.

    The result has the same id. It can be resolved while the whole incident is open, and open again later.
    It is made from the records even if the incident lists no other shard, because the incident has still
    counted the trials of the others.
    """
    wanted = [shard for shard in incident.shards if shard in shards]
    lists_no_other = len(wanted) == len(incident.shards)
    recorded = {record.shards[0] for record in incident.by_shard}
    lacks_records = not recorded.issuperset(wanted)
    if lacks_records:
        return incident if lists_no_other else without_other_shards(incident, shards)
    records = _latest_overlapping([record for record in incident.by_shard if record.shards[0] in shards])
    if not records:
        return None
    limited = _as_one(records) if len(records) > 1 else records[0]
    if incident.resolved_wall is not None:
        limited = replace(as_resolved(limited, incident.resolved_wall), current=Rate(0, 0))
        # A doubt about the end names no shard, so it applies here only if there is no other.
        if incident.unobserved and lists_no_other:
            limited = replace(
                limited, unobserved=incident.unobserved, unreached_nodes=incident.unreached_nodes
            )
    alerted_wall = incident.alerted_wall
    return replace(
        limited,
        id=incident.id,
        by_shard=tuple(records),
        maintenance=incident.maintenance,
        paged_wall=None if alerted_wall is None else max(alerted_wall, limited.opened_wall),
        escalations=max(limited.escalations, sum(record.escalations for record in records)),
    )


def all_limited_to(incidents: Iterable[Incident], shards: Collection[str]) -> list[Incident]:
    """Return one agent's incidents, each `limited_to` these shards. Without `shards`, they are unchanged.

    An incident whose records have moved to another one is left out, so that no failure appears twice.
    """
    if not shards:
        return list(incidents)
    limited = []
    for incident in incidents:
        if part := limited_to(incident, shards):
            limited.append(part)
    return [incident for incident in limited if not _has_moved(incident, limited)]


def _has_moved(incident: Incident, incidents: Sequence[Incident]) -> bool:
    """Return True if one of `incidents` that ends later continues its records."""
    later = [successor for successor in incidents if _end_wall(successor) > _end_wall(incident)]
    return any(continues(successor, incident) for successor in later)


def _end_wall(incident: Incident) -> float:
    return incident.resolved_wall or inf


def without_other_shards[Record: FailureRecord](failure: Record, shards: Collection[str]) -> Record:
    """Return a record that names no other shards. Its times and rates remain those of all.

    That is all that is possible without the records of `by_shard`.
    """

    def is_own(rule: Rule) -> bool:
        conditions = chain.from_iterable(rule.conjunctions)
        return all(value in shards for attribute, value in conditions if attribute == "shard")

    def own(names: Sequence[str]) -> tuple[str, ...]:
        return tuple(shard for shard in names if shard in shards)

    return replace(
        failure,
        shards=own(failure.shards),
        scope=failure.scope.only(is_own),
        earlier=tuple(scope.only(is_own) for scope in failure.earlier),
        outages=tuple(outage for outage in failure.outages if outage.shard in shards),
        deploys=tuple(deploy for deploy in failure.deploys if deploy.shard in shards),
        rollout=_rollout_within(failure.rollout, shards),
        episodes=tuple(
            replace(episode, down_shards=own(episode.down_shards)) for episode in failure.episodes
        ),
        measured=tuple(results for results in failure.measured if results.shard in shards),
        by_shard=(),
    )


def _rollout_within(rollout: NodeRollout | None, shards: Collection[str]) -> NodeRollout | None:
    if rollout and all(change.shard in shards for change in rollout.changes):
        return rollout
    return None


def continues(incident: Incident, earlier: Incident) -> bool:
    """Return True if `incident` has taken over records of `earlier`, and none that is open is left there."""
    names = {record.id for record in incident.by_shard}
    left = [record for record in earlier.by_shard if record.id not in names]
    has_taken_some = len(left) < len(earlier.by_shard)
    return has_taken_some and all(record.resolved_wall is not None for record in left)


def _latest_overlapping(records: Sequence[Incident]) -> list[Incident]:
    """Return the records since the last time at which none was open."""
    latest: list[Incident] = []
    for record in sorted(records, key=lambda record: record.opened_wall):
        if all(_end_wall(earlier) < record.opened_wall for earlier in latest):
            latest = []
        latest.append(record)
    return latest


def _as_one(records: Sequence[Incident]) -> Incident:
    """Combine the records of several shards, or of several failures of one, into one incident."""
    # Two records of one shard have counted the same tests, so only one keeps its results in `measured`.
    # That is the last in this order: a failing record, or else a paused one.
    in_order = sorted(records, key=lambda record: (not record.has_stopped, record.is_failing))
    keeps_results = {record.shards: record for record in in_order}
    parts = []
    for record in records:
        measured = record.measured if keeps_results[record.shards] is record else ()
        parts.append(_with_shard_in_scope(replace(record, measured=measured)))
    whole = combined(parts)
    # `combined` may leave out a record that began late, which is right for that of a further agent. Here
    # such a record has deliveries that the others lack, so all are added up.
    counted_shards = {record.shards[0] for record in records if record.deliveries.total}
    if not counted_shards.issuperset(whole.shards):  # the share of some shards would be stated for all
        return replace(whole, deliveries=Rate(0, 0), worst=Rate(0, 0))
    mean = Rate.sum_of(record.deliveries for record in records)
    return replace(whole, deliveries=mean, worst=max(whole.worst, mean, key=lambda rate: rate.share))


def _with_shard_in_scope(record: Incident) -> Incident:
    # A rule without a condition would also describe the shards of the other records.
    on_shard: Conjunction = (("shard", record.shards[0]),)
    rules = []
    for rule in record.scope.rules:
        has_condition = any(rule.conjunctions)
        rules.append(rule if has_condition else replace(rule, conjunctions=(on_shard,)))
    return replace(record, scope=replace(record.scope, rules=tuple(rules)))
