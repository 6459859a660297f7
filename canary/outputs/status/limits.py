"""The limits of another agent's status.

Below them, reading it and showing it on the live page take little time. A limit of the bytes is not enough: a
short status can name many shards and many regions, and the page has a cell for each pair.
"""

from collections.abc import Sequence

from canary.events import FailureRecord, Incident
from canary.outputs.status.agent_status import AgentStatus

NAME_MAX = 200
"""The longest name of a fleet, an agent, a region, a shard or a function, in characters."""
REGIONS_MAX = 100
INCIDENTS_MAX = 500
PEERS_MAX = 500
ITEMS_MAX = 5_000
"""The most items in any other list but `cells`, and the most pairs of a shard and a region."""
RULES_MAX, ALL_RULES_MAX = 50, 2_000
"""The most rules in the scope of one incident, and in all together.

A real scope has a few, and wording one takes 50 us.
"""
REGION_PAIRS_MAX = 20_000
"""The most pairs of regions on all shards. Each has a delivery in every period: more than an agent judges."""
CONDITIONS_MAX = 1_000
"""The most conditions, such as `sender.node=us-1`, in the scope of one incident."""
DETAILS_MAX = 100_000
"""The most conditions, names of nodes, deploys and other details in all incidents together."""

MERGED_MAX, MERGED_DETAILS_MAX = 50, 2_000
"""The most incidents of one agent that are compared with those of the others, and the most details in them
together.

The comparison takes quadratic time. Further incidents count as seen by that agent alone.
"""


def comparable(incidents: Sequence[Incident]) -> Sequence[Incident]:
    """Return the first incidents of an agent, as many as are compared with those of the others."""
    details = 0
    for number, incident in enumerate(incidents):
        details += details_of(incident)
        if number > 0 and (number >= MERGED_MAX or details > MERGED_DETAILS_MAX):
            return incidents[:number]
    return incidents


def incidents_in(status: AgentStatus) -> list[Incident]:
    """Return all records of incidents in a status, without those of their single functions."""
    sent = [message.last.state for message in status.messages if message.last and message.last.state]
    acknowledged = [
        one.state for one in (*status.acknowledgements, *status.agent_acknowledgements) if one.state
    ]
    return [*status.incidents, *status.ended_incidents, *acknowledged, *sent]


def exceeded_limit(status: AgentStatus) -> str:
    """Return the first limit that a status exceeds, such as `more than 100 regions`, or an empty string."""
    incidents = incidents_in(status)
    parts = [part for incident in incidents for part in (*incident.by_function, *incident.by_shard)]
    rules = [len(incident.scope.rules) for incident in (*incidents, *parts)]
    shown_rules = sum(len(incident.scope.rules) for incident in status.incidents)
    sizes = (
        ("regions", len(status.regions), REGIONS_MAX),
        ("incidents", len(status.incidents), INCIDENTS_MAX),
        ("pairs of shard and region", len(status.shards) * max(len(status.regions), 1), ITEMS_MAX),
        ("pairs of shard and region", len(status.pairs), ITEMS_MAX),
        ("pairs of regions", len(status.region_pairs), REGION_PAIRS_MAX),
        ("rules in an incident", max(rules, default=0), RULES_MAX),
        ("rules in its incidents", shown_rules, ALL_RULES_MAX),
        ("functions", len(status.functions), ITEMS_MAX),
        ("alerts", len(status.alerts) + len(status.messages), ITEMS_MAX),
        ("functions in its incidents", len(parts), ITEMS_MAX),
        ("acknowledgements", len(status.acknowledgements) + len(status.agent_acknowledgements), ITEMS_MAX),
        ("peers", len(status.peers), PEERS_MAX),
        (
            "notes",
            len(status.maintenance)
            + len(status.untested)
            + len(status.untested_logins)
            + len(status.untested_ways_in)
            + len(status.failing_parts),
            ITEMS_MAX,
        ),
    )
    for what, size, limit in sizes:
        if size > limit:
            return f"more than {limit} {what}"
    if any(_conditions_of(incident) > CONDITIONS_MAX for incident in (*incidents, *parts)):
        return f"more than {CONDITIONS_MAX} conditions in an incident"
    if sum(map(details_of, incidents)) > DETAILS_MAX:
        return f"more than {DETAILS_MAX} details in its incidents"
    if any(len(name) > NAME_MAX for name in _names(status)):
        return f"a name of more than {NAME_MAX} characters"
    return ""


def _conditions_of(incident: FailureRecord) -> int:
    """Return the number of conditions in an incident's scope. An empty rule or conjunction counts as one."""
    conditions = 0
    for rule in incident.scope.rules:
        conditions += sum(len(conjunction) or 1 for conjunction in rule.conjunctions) or 1
    return conditions


def details_of(incident: Incident) -> int:
    """Return the number of items in the lists of an incident from which its briefing is made."""
    details = _conditions_of(incident) + len(incident.shards) + len(incident.also) + len(incident.deploys)
    details += sum(len(rule.sender_nodes) + len(rule.receiver_nodes) for rule in incident.scope.rules)
    details += sum(1 + len(outage.down) for outage in incident.outages)
    details += sum(1 + len(episode.places) for episode in incident.episodes)
    if rollout := incident.rollout:
        details += len(rollout.changes)
    if path := incident.path:
        details += len(path.regions) + len(path.addresses) + len(path.works_from)
    details += sum(map(details_of, (*map(incident.only, incident.parts), *incident.by_shard)))
    return details


def _names(status: AgentStatus) -> list[str]:
    # These come from the peer's configuration. Names from the chat may have any length, and are cut where
    # they are shown.
    names = [status.fleet, status.instance, status.id, *status.regions, *status.only_shards]
    names += [shard.name for shard in status.shards]
    names += [pair.receiver_region for pair in status.pairs]
    for pair in status.region_pairs:
        names += [pair.shard, pair.sender_region, pair.receiver_region]
    for function in status.functions:
        names += [function.shard, function.function, function.region]
    return names
