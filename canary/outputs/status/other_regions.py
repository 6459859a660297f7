"""Adds to an incident the regions from which the chat works meanwhile, by the status of their agents.

A peer that reports no failure may only be slower to detect it. So it must have received a heartbeat that was
due well after the onset. A peer that is silent or blind, or receives nothing, shows nothing.
"""

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from canary.events import Incident, Kind, PathEvidence, PathFinding
from canary.functions import TEXT
from canary.judge.place.suspects import scope_nodes
from canary.judge.record.rates import NEARLY_ALL
from canary.outputs.availability import FAILED_MAX
from canary.outputs.briefing.figures import incident_leading_row
from canary.outputs.functions import OK, UNKNOWN_STATE
from canary.outputs.status.agent_status import AgentStatus, ShardStatus

AFTER_ONSET_S = 2.0
"""The clocks of two agents may differ by a second, and nodes that fail together may do so a second apart."""

DETECTED_S = 15.0
"""After this time, a peer would suspect a failure that spares some deliveries, if it had it too."""


def with_working_regions(
    incident: Incident, regions: Collection[str], peers: Iterable[AgentStatus]
) -> Incident:
    """Return an incident that is seen from `regions`, with `path.works_from` if its path may be the cause.

    The times of `peers` must be on the clock of the incident.
    """
    has_no_session = incident.kind is Kind.DETACHED and bool(incident.outages)
    may_be_the_path = incident.path or incident.down_shards or has_no_session or _receives_nothing(incident)
    if incident.function != TEXT or incident.has_stopped or not may_be_the_path:
        return incident
    path = incident.path or PathEvidence(PathFinding.UNKNOWN, tuple(sorted(regions)))
    working, failing = set[str](), {*regions, *path.regions}
    for peer in peers:
        shards = [shard for shard in peer.shards if shard.name in incident.shards]
        if len(shards) == len(incident.shards):
            watching = {pair.receiver_region for pair in peer.pairs if pair.shard in incident.shards}
            (working if all(_works(one, peer, incident) for one in shards) else failing).update(watching)
    if not path.regions or not (works_from := tuple(sorted(working - failing))):
        return incident
    return replace(incident, path=replace(path, works_from=works_from))


def _receives_nothing(incident: Incident) -> bool:
    """Return True if nearly all deliveries fail, and neither a node nor a deploy explains that."""
    row = incident_leading_row(incident)
    if row is None or row.kind is not Kind.UNDELIVERED or not row.failed > NEARLY_ALL * row.tests:
        return False
    has_rollout = incident.rollout is not None and incident.rollout.is_suspect
    return not (incident.deploys or has_rollout or incident.pattern or scope_nodes(incident.scope))


def _works(shard: ShardStatus, peer: AgentStatus, incident: Incident) -> bool:
    lasted_s = peer.wall - incident.onset_wall
    if peer.blind_since_wall is not None or shard.delivered_wall is None:
        return False
    if shard.delivered_wall < max(incident.onset_wall + AFTER_ONSET_S, peer.wall - peer.window_s):
        return False
    if incident.path.points_to_network if incident.path else incident.down_shards:
        # The peer cannot watch the heartbeats that the failing region does not send.
        return shard.state in (OK, UNKNOWN_STATE) and (shard.availability or 0.0) >= 1 - FAILED_MAX
    is_total = bool(incident.down_shards) or _receives_nothing(incident)
    return shard.state == OK and (is_total or lasted_s > DETECTED_S)
