"""Collects the facts of a spot check's failure for `spot_briefing`, which words them as an alert does."""

from collections.abc import Iterable

from msgspec.structs import replace

from canary.config import Shard
from canary.events import FAILED, Activity, Kind, Rate, Scope, Topology
from canary.judge.share.leading import leading_row
from canary.judge.share.rows import ACTIVITIES
from canary.judge.spotcheck import SpotCheckResult, silent_nodes
from canary.judge.spotcheck.arrivals import HeartbeatReach, heartbeat_reach
from canary.judge.spotcheck.rows import SpotRows
from canary.outputs.briefing import Briefing, spot_briefing
from canary.outputs.briefing.rows import Lookups
from canary.outputs.console.follow_up import FollowUp

MISSING = frozenset(Kind(verdict.value) for verdict in FAILED)
"""The kinds of failure that the scope of a check locates."""

DOUBTED_STEPS = {
    HeartbeatReach.NOWHERE: ("`send`", "`subscribe`", "`receive`"),
    HeartbeatReach.NOT_WITHIN_NODE: ("`subscribe`", "`send`"),
    HeartbeatReach.SENDER: ("`subscribe`", "`send`"),
    HeartbeatReach.WITHIN_NODE: (),
}
"""The steps of a description in which a mistake lets heartbeats get only so far."""


def failure_briefing(
    result: SpotCheckResult, counted: SpotRows, kind: Kind, scope: Scope | None, follow_up: FollowUp
) -> Briefing:
    """Return the briefing for `kind`, which is that of the leading row."""
    shards = [shard for shard in follow_up.shards if shard.name in counted.shards]
    canaries = [canary for canary in follow_up.canaries if canary.shard in counted.shards]
    topologies = {shard.driver.topology for shard in shards}
    topology = topologies.pop() if len(topologies) == 1 else Topology()
    topology = replace(topology, is_balanced=any(canary.is_balanced for canary in canaries))
    split = result.split if topology.is_balanced and kind in MISSING else None
    cells = [cell for cell in result.cells() if cell.shard in counted.shards and cell.delivered]
    # If no node delivers, the cause may as well be the login, another server, or this machine's network.
    refused = result.troubles.keys() - result.disabled if cells else ()
    down = tuple(one.node for one in silent_nodes(canaries, refused))
    working = () if result.failures else tuple(sorted({cell.receiver_node for cell in cells} - set(down)))
    leading = leading_row(counted.rows)  # the example quotes its error, at full length
    return spot_briefing(
        [replace(row, reason="") if row is leading else row for row in counted.rows],
        kind,
        scope if scope and scope.rules and kind in MISSING else counted.scope,
        _lookups(result),
        topology,
        split,
        down=down,
        working=working,
        doubted_steps=() if down and working else _doubted_steps(result, kind, shards),
    )


def _lookups(result: SpotCheckResult) -> Lookups:
    is_stored = {
        settled.heartbeat: settled.stored
        for settled in result.settled
        if settled.verdict in FAILED and settled.stored is not None
    }
    stranded = sum(any(look.is_stranded for look in closed.looks) for closed in result.closed)
    return Lookups(Rate(list(is_stored.values()).count(False), len(is_stored)), stranded)


def _doubted_steps(result: SpotCheckResult, kind: Kind, shards: Iterable[Shard]) -> tuple[str, ...]:
    """Return the steps of a described chat in which a mistake would cause this failure."""
    shard = next((shard.name for shard in shards if shard.driver.logs_frames), None)
    if shard is None:
        return ()
    if ACTIVITIES[kind] in (Activity.CONNECT, Activity.SEND):
        return ("the step that has failed",)
    if kind is Kind.UNREADABLE or (kind is Kind.LOST and result.failed_deliveries is None):
        return ("`history`",)
    return DOUBTED_STEPS[heartbeat_reach(result, shard)] if kind in (Kind.UNDELIVERED, Kind.LOST) else ()
