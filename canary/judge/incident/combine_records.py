"""Combines the records that several agents have of one incident. `FIELDS` has the rule for each field.

For example, one agent misses 8 of 10 deliveries and another 2 of 10. The combined record misses 10 of 20.
`across_agents.py` decides which records belong together, and calls `combined`. The fields are explained in
`canary/events/incidents.py`.

The agents may disagree: one has recovered already, or sees another kind of failure. So each rule reads one
of five selections of the records:

    selection   its records                            choose it for a field that
    all         every record                           covers the whole time, such as the deploys
    present     those that still fail                  describes the present, such as the nodes that are down
    gravest     the present one with the gravest kind  cannot be merged, such as the kind
    alike       the present ones with that same kind   depends on the kind, such as the scope
    counting    those that know of the failed sends    is a share of deliveries over the whole time

A share stands for all shards and the whole time of the combined record. So it is left out if it was measured
only on some shards, or if the agents have seen failures at different times.
"""

from collections.abc import Callable, Iterable, Sequence, Set
from itertools import chain, zip_longest

from msgspec.structs import replace

from canary.events import (
    GRAVITY,
    UNACCEPTED,
    Conjunction,
    Deploy,
    Episode,
    FailingUsers,
    FailureRecord,
    FunctionPart,
    Incident,
    Kind,
    NodeCoverage,
    NodeRollout,
    Outage,
    Pattern,
    Rate,
    Rule,
    Scope,
)
from canary.events.alarms import APART_S
from canary.judge.incident.course.phases import with_course
from canary.judge.place.network import common_evidence
from canary.judge.place.scope import PROPERTIES, node_names
from canary.judge.share.sums import combined_results

SAME_PAGE_S = 60.0
"""Onsets at two agents within this time make one page. A later and graver failure is an escalation."""

EARLY_ONSET_S = 30.0
"""A record that begins within this time after the longest one always counts for the mean share."""


class _Records:
    """The records of one function in the order in which they opened, and the five selections of them."""

    def __init__(self, records: Sequence[FailureRecord]) -> None:
        self.all = records
        self.present = _present(records)
        """See `_present`."""
        self.gravest = min(
            self.present, key=lambda record: (not record.down_shards, GRAVITY.index(record.kind))
        )
        """A shard that is down comes first. Then the order of `GRAVITY` decides."""
        self.alike = [record for record in self.present if record.kind is self.gravest.kind]
        """The rates of other kinds cannot be added to these: they count other things, such as sessions."""
        has_failed_sends = any(record.kinds & UNACCEPTED for record in records)
        with_misses = [record for record in records if record.deliveries.missed]
        self.shards = _union(record.shards for record in records)
        counting = with_misses if has_failed_sends and with_misses else records
        self.counting = _covering(self.shards, counting) if _has_whole_time(counting) else ()
        """All records, unless sends have failed. An agent that only receives may not learn of those sends.
        Its record then has no misses, and is left out because it would lower the share."""


FIELDS: dict[str, Callable[[_Records], object]] = {
    # What fails
    "function": lambda records: records.gravest.function,
    "kind": lambda records: records.gravest.kind,
    "also": lambda records: _other_kinds(records.present, records.gravest.kind),
    "is_ticket": lambda records: all(record.is_ticket for record in records.all),
    "is_rate_limited": lambda records: all(record.is_rate_limited for record in records.alike),
    # Where
    "shards": lambda records: records.shards,
    "topology": lambda records: records.gravest.topology,
    "sessions": lambda records: sum(record.sessions for record in records.present),
    "limit_code": lambda records: next((one.limit_code for one in records.present if one.limit_code), None),
    "vacant_nodes": lambda records: _fewest_vacant(records.present),
    "cleared_nodes": lambda records: _union(record.cleared_nodes for record in records.present),
    "scope": lambda records: _scope([record.scope for record in records.alike]),
    "pattern": lambda records: _first_pattern(records.alike),
    "routes": lambda records: _union(record.routes for record in records.alike),
    "outages": lambda records: _common_outages(records.present),
    "users": lambda records: _most_users(records.present),
    "restarting": lambda records: _all_nodes(record.restarting for record in records.present),
    "coverage": lambda records: _smallest_coverage(records.present),
    "people": lambda records: next((record.people for record in records.present if record.people), None),
    "session_age_s": lambda records: next(filter(None, (one.session_age_s for one in records.present)), None),
    # Which deploys and builds are suspected
    "deploys": lambda records: first_deploys(records.all),
    "rollout": lambda records: _likeliest_rollout(records.all),
    "cleared_builds": lambda records: _union(record.cleared_builds for record in records.all),
    "withdrawn_builds": lambda records: _union(record.withdrawn_builds for record in records.all),
    # How much
    "current": lambda records: _current_share(records.all, records.shards),
    "deliveries": lambda records: _share_of_whole_time(records.counting),
    "worst": lambda records: _worst_share(records.counting),
    "late_s": lambda records: max(record.late_s or 0.0 for record in records.all) or None,
    # On what evidence
    "reason": lambda records: _first_error([records.gravest, *records.present]),
    "examples": lambda records: _in_turn([record.examples for record in records.present]),
    "counted_wall": lambda records: min(record.counted_wall for record in records.alike),
    "unreached_nodes": lambda records: _all_nodes(record.unreached_nodes for record in records.present),
    "path": lambda records: common_evidence(records.present),
    "may_be_older": lambda records: any(record.may_be_older for record in records.alike),
    "may_have_ended_later": lambda records: any(record.may_have_ended_later for record in records.alike),
    "spans_runs": lambda records: any(record.spans_runs for record in records.alike),
    "left_nodes": lambda records: _all_nodes(record.left_nodes for record in records.present),
    # Two agents look up the same heartbeat if both miss it, so these counts cannot be added up.
    "stored": lambda records: _largest_sample(record.stored for record in records.alike),
    "replayed": lambda records: _largest_sample(record.replayed for record in records.alike),
    "unfound": lambda records: max(record.unfound for record in records.alike),
    "stranded": lambda records: max(record.stranded for record in records.alike),
    # The histories of two agents would list each change twice.
    "earlier": lambda records: records.gravest.earlier,
    "episodes": lambda records: _episodes(records.gravest, records.all),
}
"""The rules for the records of one function.

The phase and the times have no row, because `with_course` merges them. `combined` merges the fields that
belong to the whole incident, such as its id and its traces."""


def combined(records: Sequence[Incident]) -> Incident:
    """Return the records as one, with the id of that which opened first."""
    if len(records) == 1:
        return records[0]
    incidents = sorted(records, key=lambda incident: (incident.opened_wall, incident.id))
    by_function: dict[str, list[FailureRecord]] = {}
    for incident in incidents:
        for part in incident.by_function:
            by_function.setdefault(part.function, []).append(part)
    parts = list(map(_of_one_function, by_function.values()))
    # The first part leads: a page before a ticket, and an open one before a resolved incident.
    parts.sort(key=lambda part: (part.is_ticket, part.resolved_wall is not None))
    # The links to traces are those of the first agent that exports any.
    traced = max(incidents, key=lambda incident: bool(incident.trace_region))
    # `alerted_wall` is None while a maintenance holds the alert back. The first alert of any agent counts.
    alerted_walls = [incident.alerted_wall for incident in incidents if incident.alerted_wall is not None]
    comparisons = [incident.compared for incident in incidents if incident.compared]
    return replace(
        with_course(Incident.of(parts[0]), incidents),
        id=incidents[0].id,
        parts=tuple(map(FunctionPart.of, parts)) if len(parts) > 1 else (),
        shards=_union(incident.shards for incident in incidents),
        maintenance="" if alerted_walls else incidents[0].maintenance,
        paged_wall=min(alerted_walls, default=None),
        deploys=first_deploys(incidents),
        escalations=_escalations(incidents),
        trace_region=traced.trace_region,
        traced_as=traced.traced_as if traced.trace_region else "",
        compared=comparisons[0] if comparisons else (),
        by_shard=tuple(chain.from_iterable(incident.by_shard for incident in incidents)),
        measured=combined_results(incident.measured for incident in _present(incidents)),
    )


def _present[Record: FailureRecord](records: Sequence[Record]) -> Sequence[Record]:
    """Return the records that describe the present.

    These are the ones in which tests still fail. Without any, they are the paused ones, whose recovery is not
    shown yet. Once all are recovering or resolved, all count.
    """
    failing = [record for record in records if record.is_failing]
    unpaused = [record for record in failing if not record.has_paused]
    return unpaused or failing or records


def _of_one_function(records: Sequence[FailureRecord]) -> FailureRecord:
    selected = _Records(records)
    fields = {name: rule(selected) for name, rule in FIELDS.items()}
    return replace(with_course(selected.gravest, records), **fields)


def _escalations(records: Sequence[FailureRecord]) -> int:
    """Return how often the combined incident has paged again."""
    first = min(records, key=lambda record: record.onset_wall)
    escalations = first.escalations
    # An agent that sees only the graver of two failures has no escalation in its own record.
    if any(_is_later_and_graver(record, first) for record in records):
        escalations += 1
    return max(escalations, *(record.escalations for record in records))


def _is_later_and_graver(record: FailureRecord, first: FailureRecord) -> bool:
    if record.is_ticket or first.is_ticket:
        return False
    return record.onset_wall > first.onset_wall + SAME_PAGE_S and record.severity > first.severity


def _covering(shards: Iterable[str], records: Sequence[FailureRecord]) -> Sequence[FailureRecord]:
    """Return the records that each have all `shards`, or else those that have them together, or else none."""
    wanted = set(shards)
    complete = [record for record in records if wanted.issubset(record.shards)]
    return complete or (records if wanted.issubset(_union(record.shards for record in records)) else ())


def _are_at_different_times(one: FailureRecord, other: FailureRecord) -> bool:
    """Return True if one of two failures had stopped well before the other began."""
    first, second = sorted((one, other), key=lambda record: record.onset_wall)
    return first.has_stopped and first.onset_wall + first.duration_s + APART_S < second.onset_wall


def _has_whole_time(records: Sequence[FailureRecord]) -> bool:
    """Return True if one of the records overlaps in time with all others."""
    return any(not any(_are_at_different_times(record, other) for other in records) for record in records)


def _episodes(leading: FailureRecord, records: Sequence[FailureRecord]) -> tuple[Episode, ...]:
    """Return the episodes of `leading`, and those that other agents have seen at another time."""
    ended = (record for record in records if record.has_stopped and _are_at_different_times(record, leading))
    others = [replace(episode, is_present=False) for record in ended for episode in record.episodes]
    if not others:
        return leading.episodes
    return tuple(sorted((*leading.episodes, *others), key=lambda episode: episode.begin_wall))


def _current_share(records: Sequence[FailureRecord], shards: Sequence[str]) -> Rate:
    """Return the share that fails now.

    Some agents may not count a part of the failure. So the average is taken three times: over all agents,
    over those that count lost sessions, and over those that count failed sends. The highest is the result.
    """
    # An agent's share includes lost sessions only once it reports them, here as `outages`.
    with_sessions = [record for record in records if Kind.DETACHED in record.kinds and record.outages]
    # An agent that only receives may never learn of failed sends.
    with_sends = [record for record in records if record.kinds & UNACCEPTED]
    means = []
    for selection in (records, with_sessions, with_sends):
        measuring = _covering(shards, [record for record in selection if record.current.total])
        means.append(_average_of_agents([record.current for record in measuring]))
    return max(means, key=lambda rate: rate.share)


def _share_of_whole_time(records: Sequence[FailureRecord]) -> Rate:
    """Add up the deliveries of the records that began in the first half of the longest one.

    A record that began later covers only the end of the failure, and would distort the mean.
    """
    longest = max(records, key=lambda record: record.duration_s, default=None)
    if longest and (longest.deliveries.missed or not longest.deliveries.total):
        latest_onset_wall = longest.onset_wall + max(EARLY_ONSET_S, longest.duration_s / 2)
        records = [record for record in records if record.onset_wall <= latest_onset_wall]
    return Rate.sum_of(record.deliveries for record in records)


def _worst_share(records: Sequence[FailureRecord]) -> Rate:
    """Return the average of the worst shares, and at least the share of the whole time."""
    if not any(record.worst.total for record in records):
        return Rate(0, 0)
    worst = _average_of_agents([record.worst for record in records])
    return max(worst, _share_of_whole_time(records), key=lambda rate: rate.share)


def _other_kinds(records: Sequence[FailureRecord], leading: Kind) -> tuple[Kind, ...]:
    kinds = {kind for record in records for kind in (record.kind, *record.also)}
    return tuple(sorted(kinds - {leading}, key=GRAVITY.index))


def _most_users(records: Sequence[FailureRecord]) -> FailingUsers | None:
    findings = [record.users for record in records if record.users]
    return max(findings, key=lambda users: len(users.names), default=None)


def _smallest_coverage(records: Sequence[FailureRecord]) -> NodeCoverage | None:
    coverages = [record.coverage for record in records if record.coverage]
    return min(coverages, key=lambda coverage: (len(coverage.nodes), coverage.nodes), default=None)


def _fewest_vacant(records: Sequence[FailureRecord]) -> Rate:
    """Return the count of the agent that leaves the fewest nodes without a canary."""
    return min((record.vacant_nodes for record in records), key=lambda vacant: vacant.missed)


def _first_pattern(records: Sequence[FailureRecord]) -> Pattern | None:
    return next((record.pattern for record in records if record.pattern), None)


def _first_error(records: Sequence[FailureRecord]) -> str:
    return next((record.reason for record in records if record.reason), "")


def _largest_sample(rates: Iterable[Rate]) -> Rate:
    return max(rates, key=lambda rate: rate.total)


def _likeliest_rollout(records: Sequence[FailureRecord]) -> NodeRollout | None:
    rollouts = [record.rollout for record in records if record.rollout]
    return max(rollouts, key=lambda rollout: rollout.is_suspect, default=None)


def first_deploys(records: Sequence[FailureRecord]) -> tuple[Deploy, ...]:
    """Return each deploy once, with its earliest time. Each agent and function sees it at another time."""
    first: dict[tuple[str, str, str], Deploy] = {}
    for deploy in sorted(_union(record.deploys for record in records), key=lambda deploy: deploy.wall):
        first.setdefault((deploy.shard, deploy.node, deploy.build), deploy)
    return tuple(first.values())


def _common_outages(records: Sequence[FailureRecord]) -> tuple[Outage, ...]:
    """Return the smallest outage of each shard, because a node that one agent reaches is not down."""
    smallest: dict[str, Outage] = {}
    outages = _union(record.outages for record in records)
    for outage in sorted(outages, key=lambda outage: (outage.is_total, len(outage.down))):
        smallest.setdefault(outage.shard, outage)
    # Behind a load balancer, an agent that has some sessions again reports no outage at all, and not a
    # smaller one. So the loop above misses that it reaches the shard. The sign is a record that still fails
    # without an outage, although the shard was down in one of its episodes. Another agent's outage of such a
    # shard is kept only if it names nodes (`down`).
    reached = set[str]()
    for record in records:
        if not record.has_stopped and not record.outages:
            reached.update(*(episode.down_shards for episode in record.episodes))
    return tuple(outage for outage in smallest.values() if outage.down or outage.shard not in reached)


def _union[T](lists: Iterable[Iterable[T]]) -> tuple[T, ...]:
    return tuple(dict.fromkeys(chain.from_iterable(lists)))


def _all_nodes(lists: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(sorted(_union(lists)))


def _in_turn[T](lists: Sequence[Sequence[T]]) -> tuple[T, ...]:
    # The first of each, then the second of each: a reader who sees only a few gets one of each agent.
    interleaved = _union(zip_longest(*lists))
    return tuple(item for item in interleaved if item is not None)


def _scope(scopes: Sequence[Scope]) -> Scope:
    """Merge the rules that have a conjunction in common, and add up their failure rates."""
    rules: list[Rule] = []
    for scope in scopes:
        for rule in scope.rules:
            _add_rule(rule, rules)
    # One agent may find "large messages from node a", and another "all messages from node a". Both test all
    # sizes, so the narrower rule was chance, and is dropped.
    places = {place for rule in rules for place in rule.conjunctions}
    merged = Scope(tuple(rules), Rate.sum_of(scope.outside for scope in scopes))
    return merged.only(lambda rule: not _narrows_by_properties(rule.conjunctions[0], places))


def _add_rule(rule: Rule, rules: list[Rule]) -> None:
    """Merge `rule` into the first of `rules` that has one of its conjunctions, or else append it."""
    for position, known in enumerate(rules):
        common = tuple(place for place in known.conjunctions if place in rule.conjunctions)
        if common:
            rules[position] = Rule(
                common,
                Rate.sum_of([known.inside, rule.inside]),
                node_names(known.sender_nodes + rule.sender_nodes),
                node_names(known.receiver_nodes + rule.receiver_nodes),
                rule.basis if known.doubt else known.basis,  # it is certain if one agent is
            )
            return
    rules.append(rule)


def _narrows_by_properties(place: Conjunction, places: Set[Conjunction]) -> bool:
    """Return True if `place` is one of `places` with further `PROPERTIES`, such as the size of a message."""
    wider = tuple((attribute, value) for attribute, value in place if attribute not in PROPERTIES)
    return bool(wider) and wider != place and wider in places


def _average_of_agents(rates: Sequence[Rate]) -> Rate:
    """Return the mean of the shares, with equal weights: 8 of 10 and 20 of 100 give 100 of 200.

    An agent measures a small share over more rounds than a large one. A plain sum would favor that agent.
    """
    known = [rate for rate in rates if rate.total]
    total = max((rate.total for rate in known), default=0)
    return Rate(round(sum(rate.share for rate in known) * total), total * len(known))
