"""Counts the regions that see a failure, from the plan and the statuses of the peers. This module is pure."""

from collections.abc import Sequence

from canary.events import FailureRecord, Kind
from canary.functions import TEXT
from canary.outputs.availability import FAILED_MAX
from canary.outputs.functions import OK, PAGE, SUSPECT
from canary.outputs.news.situation import Regions
from canary.outputs.status.agent_status import STOPPED, AgentStatus
from canary.plan import Plan

OF_SENDERS = frozenset({Kind.REJECTED, Kind.UNACKED, Kind.LOST, Kind.UNREPLAYED, Kind.STALE, Kind.UNREADABLE})
"""A region that only receives may notice nothing of these."""


def regions_of(part: FailureRecord, shard: str, plan: Plan, peers: Sequence[AgentStatus]) -> Regions:
    """Return what the regions find on one shard.

    `part` is this agent's record of one function, and `peers` are the statuses of the peers that answer.
    """
    own = {canary.name: canary.region for canary in (*plan.canaries, *plan.reserve) if canary.shard == shard}
    judging = set(own.values())
    failing = {own[route.receiver] for route in part.routes if route.receiver in own} or set(judging)
    sending = _sending(shard, plan)
    for status in peers:
        if state := _judged_state(status, shard, sends=not sending.isdisjoint(status.regions)):
            judging.update(status.regions)
            failing.update(status.regions if state == PAGE else ())
    others = _testing(part, shard, plan) - failing
    return Regions(failing=len(failing), working=len(others & judging), unknown=len(others - judging))


def _testing(part: FailureRecord, shard: str, plan: Plan) -> set[str]:
    """Return the regions that make the test which has failed."""
    if part.function != TEXT or part.kind is Kind.MISDELIVERED:
        return {one.region for one in plan.config.shards if one.name == shard}
    if part.kind in OF_SENDERS:
        return _sending(shard, plan)
    return {region.name for region in plan.config.regions if shard in region.watches}


def _sending(shard: str, plan: Plan) -> set[str]:
    canaries = (*plan.canaries, *plan.remote_senders)
    return {canary.region for canary in canaries if canary.shard == shard and canary.sends}


def _judged_state(status: AgentStatus, shard: str, sends: bool) -> str:
    """Return the state of a shard at a peer, or an empty string if the peer cannot judge it."""
    found = next((one for one in status.shards if one.name == shard), None)
    if found is None:
        return ""
    is_sound = status.blind_since_wall is None and status.state != STOPPED and not status.failing_parts
    works = found.state == OK or (found.state == SUSPECT and bool(found.availability))
    # The state is `unknown` while the heartbeats of another region stay away. Its own still test the shard.
    works |= sends and (found.availability or 0.0) >= 1 - FAILED_MAX
    return found.state if found.state == PAGE or (works and is_sound) else ""
