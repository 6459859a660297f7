"""Merges the incidents that several agents have opened for one cause, so that people see each cause once.

Each agent judges the deliveries to its own canaries and finds causes without the others. Two agents have found the same cause
if their incidents overlap in time, and the rule of `cause.py` joins them. Two incidents of one agent that are open at the same
time are never merged, because that agent had the evidence to separate them.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from itertools import product, starmap, zip_longest
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from canary.events import GRAVITY, Conjunction, Deploy, Incident, IncidentId, Outage, Rate, Rule, Scope
from canary.judge.incident.cause import have_one_cause
from canary.judge.incident.claims import PROPERTIES
from canary.judge.incident.course import with_course
from canary.judge.incident.recorded import fault_of, places_of
from canary.judge.incident.scope import node_names

T = TypeVar("T")

LATER_S = 60.0
"""A graver failure that one agent records this long after the onset at another one is an escalation."""


class AgentIncident(Struct, frozen=True):
    """An incident as one agent has recorded it."""

    agent: str
    """The name of the agent: the regions of its canaries."""
    incident: Incident


class MergedIncident(Struct, frozen=True):
    """An incident that one or several agents have recorded."""

    incident: Incident
    """The records as one: from the first onset to the last end, with the failure rates of all agents added up.

    Its id is that of the agent that opened it first.
    """
    seen_by: tuple[AgentIncident, ...]
    """The record of each agent, the first one first."""


def merge_incidents(records: Iterable[AgentIncident]) -> list[MergedIncident]:
    """Merge the incidents of several agents by their causes. The incident that opened first comes first.

    If an agent has several records of one incident, such as from a journal and its backup, the latest one counts.
    """
    latest = {(one.agent, one.incident.id): one for one in sorted(records, key=_progress)}
    groups: list[list[AgentIncident]] = []
    current: list[list[AgentIncident]] = []
    for record in sorted(latest.values(), key=lambda one: (one.incident.onset_wall, one.incident.id)):
        # The records come in the order of their onsets, so a group that has ended gets no further ones.
        current = [group for group in current if any(_overlap(record, one) for one in group)]
        fitting = [group for group in current if _belongs(record, group)]
        if fitting:
            max(fitting, key=lambda group: _likeness(record, group)).append(record)
        else:
            groups.append([record])
            current.append(groups[-1])
    return list(_merged(groups))


def _progress(record: AgentIncident) -> tuple[bool, float]:
    return record.incident.resolved_wall is not None, record.incident.counted_wall


# --- one cause or two ------------------------------------------------------------------------------------------------


def _overlap(later: AgentIncident, earlier: AgentIncident) -> bool:
    end_wall = earlier.incident.resolved_wall
    return end_wall is None or later.incident.onset_wall <= end_wall


def _belongs(record: AgentIncident, group: Sequence[AgentIncident]) -> bool:
    near = [other for other in group if _overlap(record, other)]
    is_of_new_agent = all(other.agent != record.agent for other in near)
    return is_of_new_agent and any(are_one_incident(record.incident, other.incident) for other in near)


def _likeness(record: AgentIncident, group: Sequence[AgentIncident]) -> tuple[bool, bool, bool, float]:
    one, others = record.incident, [other.incident for other in group]
    return (
        any(not set(one.functions).isdisjoint(other.functions) for other in others),
        any(places_of(one) & places_of(other) for other in others),
        any(one.kind is other.kind for other in others),
        -min(abs(one.onset_wall - other.onset_wall) for other in others),
    )


def are_one_incident(one: Incident, other: Incident) -> bool:
    """Return True if two incidents that different agents have recorded at the same time probably have one cause."""
    mine, its = ([fault_of(part) for part in incident.by_function] for incident in (one, other))
    return any(starmap(have_one_cause, product(mine, its)))


# --- one record of several -------------------------------------------------------------------------------------------


def _merged(groups: Iterable[Sequence[AgentIncident]]) -> Iterator[MergedIncident]:
    taken: set[IncidentId] = set()
    in_order = [sorted(group, key=_opened) for group in groups]
    for group in sorted(in_order, key=lambda group: _opened(group[0])):
        # Ids are times in whole seconds, so two agents may have given the same id to different incidents.
        names = [record.incident.id for record in group]
        name = next((name for name in names if name not in taken), IncidentId(f"{names[0]}-{len(taken)}"))
        taken.add(name)
        merged = combined([record.incident for record in group])
        yield MergedIncident(replace(merged, id=name), tuple(group))


def _opened(record: AgentIncident) -> tuple[float, IncidentId, str]:
    return record.incident.opened_wall, record.incident.id, record.agent


def combined(records: Sequence[Incident]) -> Incident:
    """Return the records that several agents have of one incident as one, with the id of that which opened first."""
    if len(records) == 1:
        return records[0]
    incidents = sorted(records, key=lambda incident: (incident.opened_wall, incident.id))
    by_function: dict[str, list[Incident]] = {}
    for part in (part for incident in incidents for part in incident.by_function):
        by_function.setdefault(part.function, []).append(part)
    parts = [_of_one_function(same) for same in by_function.values()]
    parts.sort(key=lambda part: (part.is_ticket, part.resolved_wall is not None))
    alerted = [wall for incident in incidents if (wall := incident.alerted_wall) is not None]
    return replace(
        with_course(parts[0], incidents),
        id=incidents[0].id,
        parts=tuple(parts) if len(parts) > 1 else (),
        shards=_union(incidents, lambda incident: incident.shards),
        maintenance="" if alerted else incidents[0].maintenance,
        paged_wall=min(alerted, default=None),
        deploys=_first_deploys(incidents),
        escalations=_escalations(incidents),
    )


def all_recover(incidents: Sequence[Incident]) -> bool:
    """Return True if there are incidents, and each is recovering."""
    return bool(incidents) and all(incident.recovering for incident in incidents)


def _escalations(records: Sequence[Incident]) -> int:
    # An agent that sees only the graver of two failures has no escalation in its own record.
    first = min(records, key=lambda record: record.onset_wall)
    later = [record for record in records if record.onset_wall > first.onset_wall + LATER_S]
    has_graver = any(one.severity > first.severity and not one.is_ticket for one in later)
    own = first.escalations + (has_graver and not first.is_ticket)
    return max(own, *(record.escalations for record in records))


def _worst(records: Sequence[Incident]) -> Rate:
    if not any(record.worst.total for record in records):
        return Rate(0, 0)
    worst = _mean_share([record.worst if record.worst.total else record.deliveries for record in records])
    return max(worst, Rate.sum_of(record.deliveries for record in records), key=lambda rate: rate.share)


def _of_one_function(incidents: Sequence[Incident]) -> Incident:
    # While it fails for one agent, the past of the others is left out.
    failing = [incident for incident in incidents if incident.is_failing]
    described = [incident for incident in failing if not incident.has_paused] or failing or incidents
    gravest = min(described, key=lambda one: (not one.down_shards, GRAVITY.index(one.kind)))
    # Rates of different kinds count different things, such as deliveries and sessions.
    alike = [incident for incident in described if incident.kind is gravest.kind]
    users = [incident.users for incident in described if incident.users]
    kinds = {kind for incident in described for kind in (incident.kind, *incident.also)}
    return replace(
        with_course(gravest, incidents),
        shards=_union(incidents, lambda incident: incident.shards),
        also=tuple(sorted(kinds - {gravest.kind}, key=GRAVITY.index)),
        scope=_scope([incident.scope for incident in alike]),
        # Two agents look up the same heartbeat if it is missing at canaries of both, so these rates cannot be added up.
        stored=max((incident.stored for incident in alike), key=lambda rate: rate.total),
        replayed=max((incident.replayed for incident in alike), key=lambda rate: rate.total),
        routes=_union(alike, lambda incident: incident.routes),
        examples=_in_turn([incident.examples for incident in described]),
        reason=next((incident.reason for incident in (gravest, *described) if incident.reason), ""),
        counted_wall=min(incident.counted_wall for incident in alike),
        is_ticket=all(incident.is_ticket for incident in incidents),
        deliveries=Rate.sum_of(incident.deliveries for incident in incidents),
        current=_mean_share([incident.current for incident in incidents]),
        cleared_builds=_union(incidents, lambda incident: incident.cleared_builds),
        withdrawn_builds=_union(incidents, lambda incident: incident.withdrawn_builds),
        worst=_worst(incidents),
        users=max(users, key=lambda one: len(one.names), default=None),
        late_s=max(incident.late_s or 0.0 for incident in incidents) or None,
        unfound=max(incident.unfound for incident in alike),
        stranded=max(incident.stranded for incident in alike),
        deploys=_first_deploys(incidents),
        outages=_common_outages(described),
    )


def _first_deploys(incidents: Sequence[Incident]) -> tuple[Deploy, ...]:
    # Each agent sees a deploy at a time of its own.
    first: dict[tuple[str, str, str], Deploy] = {}
    for deploy in sorted(_union(incidents, lambda incident: incident.deploys), key=lambda one: one.wall):
        first.setdefault((deploy.shard, deploy.node, deploy.build), deploy)
    return tuple(first.values())


def _common_outages(incidents: Sequence[Incident]) -> tuple[Outage, ...]:
    # A node that one agent reaches is not down, so the smallest outage of each shard counts.
    smallest: dict[str, Outage] = {}
    outages = _union(incidents, lambda incident: incident.outages)
    for outage in sorted(outages, key=lambda one: (one.is_total, len(one.down))):
        smallest.setdefault(outage.shard, outage)
    return tuple(smallest.values())


def _union(incidents: Sequence[Incident], read: Callable[[Incident], Iterable[T]]) -> tuple[T, ...]:
    return tuple(dict.fromkeys(one for incident in incidents for one in read(incident)))


def _in_turn(lists: Sequence[Sequence[T]]) -> tuple[T, ...]:
    # The first of each, then the second of each, so that a reader who sees only a few gets one of each agent.
    return tuple(dict.fromkeys(one for turn in zip_longest(*lists) for one in turn if one is not None))


def _scope(scopes: Sequence[Scope]) -> Scope:
    """Merge the rules of several agents that have a conjunction in common, and add up their failure rates."""
    rules: list[Rule] = []
    for rule in (rule for scope in scopes for rule in scope.rules):
        for number, known in enumerate(rules):
            common = tuple(words for words in known.conjunctions if words in rule.conjunctions)
            if common:
                rules[number] = Rule(
                    common,
                    Rate.sum_of([known.inside, rule.inside]),
                    node_names(known.sender_nodes + rule.sender_nodes),
                    node_names(known.receiver_nodes + rule.receiver_nodes),
                )
                break
        else:
            rules.append(rule)
    # All agents test all kinds of messages. If only one has found a kind that is spared, that was chance.
    places = {words for rule in rules for words in rule.conjunctions if words}
    scope = Scope(tuple(rules), Rate.sum_of(scope.outside for scope in scopes))
    return scope.only(lambda rule: not _has_properties_within(rule.conjunctions[0], places))


def _has_properties_within(words: Conjunction, places: Set[Conjunction]) -> bool:
    place = tuple(literal for literal in words if literal[0] not in PROPERTIES)
    return place != words and place in places


def _mean_share(rates: Sequence[Rate]) -> Rate:
    # An agent that sees a smaller share measures it over a longer time, which must not give it more weight.
    known = [rate for rate in rates if rate.total]
    total = max((rate.total for rate in known), default=0)
    return Rate(round(sum(rate.share for rate in known) * total), total * len(known))
