"""Finds the canaries that have no session, and the nodes that are away, from the gaps of the timeline.

A `Gap` is a time in which a canary had no session. A node without sessions has no tests, so the scope of a
failure cannot name it. This module names it instead:

    outages      the nodes that are *down*: attempts to connect to their own addresses fail. Behind a load
                 balancer, an attempt does not choose its node, so only a whole shard can be down
    lost_nodes   the nodes that are *lost*: their sessions broke, and no canary has met them since. That is
                 only a suspicion, because a load balancer may also have passed them over
"""

from collections.abc import Collection
from math import inf

from canary.events import UNKNOWN, CanaryName, ErrorClass, LostNode, Outage
from canary.judge.place.evident import nodes_in
from canary.judge.record.outline import Outline
from canary.judge.timeline.timeline import Gap, Timeline
from canary.judge.turns import SPREAD_S

NOTICED_S = 30.0
"""All canaries of a node lose their sessions within this time when it stops. A canary that lost its session
earlier was refused by the running node, and does not show when the node stopped."""

ONSET_MARGIN_S = 5.0
"""An onset up to this long before a node got its canaries counts as simultaneous with that."""


def lost_nodes(timeline: Timeline, shard: str, from_at: float, until_at: float) -> list[LostNode]:
    """Return the nodes on which a session broke in this time, and which were not reached since."""
    connected = {session.node for session in timeline.open_sessions(shard)}
    first_gaps: dict[str, Gap] = {}
    for gap in timeline.gaps[shard]:
        has_broken = from_at <= gap.first.at <= until_at and not gap.first.is_orderly
        was_reached = gap.is_node_back or gap.node in connected
        if has_broken and not was_reached and gap.node != UNKNOWN:
            first_gaps.setdefault(gap.node, gap)
    return [
        LostNode(node, gap.first.at + timeline.wall_offset_s, gap.is_silence)
        for node, gap in sorted(first_gaps.items())
    ]


def may_return(timeline: Timeline, shard: str, node: str, since_at: float, now: float) -> bool:
    """Return True if a node has stopped and returned since this time, and may do so again.

    Kubernetes doubles the pause before each restart of a container. So the node may still return until
    twice its longest absence has passed since it last stopped.
    """
    gaps = [gap for gap in timeline.gaps[shard] if gap.node == node and gap.first.at > since_at]
    absences_s = [gap.node_back_at - gap.first.at for gap in gaps if gap.is_node_back]
    if not absences_s:
        return False
    return now < gaps[-1].first.at + 2 * max(absences_s)


def absent_since(timeline: Timeline, shards: Collection[str]) -> dict[CanaryName, float]:
    """Return the canaries without a session, and since when they have none.

    Left out is a canary whose own node works, and only cannot reach the other server that has its rooms.
    """
    return {gap.canary.name: gap.first.at for gap in timeline.open_gaps(shards) if not gap.last.is_remote}


def returning(timeline: Timeline, shards: Collection[str], since_at: float) -> set[CanaryName]:
    """Return the canaries that are without a session only since after `since_at`, and may soon be back.

    The caller passes a time about one restart ago. A canary that has never had a session counts as absent
    since the timeline's first fact, and not at all before there is one.
    """
    absent = absent_since(timeline, shards)
    for shard in shards:
        for canary in timeline.serving(shard):
            if not timeline.sessions(canary.name):  # it has not had a session yet
                absent[canary.name] = timeline.started_at
    return {name for name, at in absent.items() if since_at < at < inf}


def were_just_reached(timeline: Timeline, failure: Outline, period_s: float) -> bool:
    """Return True if the nodes of a failure got their canaries too late for a test before its onset.

    The failure may then be older than its onset. With a period of 5 s, a node that got its first canary 3 s
    before the onset may have failed its very first test. One that got it 20 s before has passed some.
    """
    named = nodes_in(failure.scope)
    watched_from_at = inf
    for shard in failure.shards:
        # If the scope names no node, all nodes of the members count. The one that was watched longest
        # decides.
        names = named or {timeline.last_node_of(member.name) for member in timeline.members(shard)}
        for name in names & timeline.nodes[shard].keys():
            watched_from_at = min(watched_from_at, timeline.nodes[shard][name].watched_from_at)
    first_test_s = period_s
    if timeline.balanced.intersection(failure.shards):
        first_test_s += SPREAD_S  # the first heartbeats wait for the canaries to reach different nodes
    watched_s = failure.onset_wall - timeline.wall_offset_s - watched_from_at
    return -ONSET_MARGIN_S <= watched_s <= first_test_s


def outages(timeline: Timeline, shards: Collection[str], now: float) -> tuple[Outage, ...]:
    """Return the nodes that are down now, for each of these shards that has any."""
    found = (_outage(timeline, shard, now) for shard in shards)
    return tuple(outage for outage in found if outage is not None)


def _outage(timeline: Timeline, shard: str, now: float) -> Outage | None:
    absent = absent_since(timeline, [shard])
    on_nodes = (canary for canary in timeline.serving(shard) if not canary.is_at_way_in)
    node_of = {canary.name: timeline.last_node_of(canary.name) for canary in on_nodes}
    absent = {canary: at for canary, at in absent.items() if canary in node_of}
    nodes = set(node_of.values())
    up = {node for canary, node in node_of.items() if canary not in absent}

    def stopped_at(node: str) -> float:
        """Return the node's first loss of a session, of those at most `NOTICED_S` before its last."""
        times = [at for canary, at in absent.items() if node_of[canary] == node]
        return min(at for at in times if at >= max(times) - NOTICED_S)

    # There is an outage once one node has been away for half the time of a restart. The other absent nodes
    # then count at once, because nodes that fail together lose their sessions some seconds apart.
    if not any(stopped_at(node) <= now - timeline.restart_s[shard] / 2 for node in nodes - up):
        return None
    # A load balancer chooses the node of each attempt, so a failed one shows nothing about the last node.
    named = set() if shard in timeline.balanced else nodes - {UNKNOWN}
    last_errors = (timeline.last_gaps[canary].last.code for canary in absent)
    if any(code and code.error_class is ErrorClass.NO_POD_SELECTED for code in last_errors):
        named = set()  # the pods may work
    down = tuple(sorted(named - up))
    if up and not down:  # some canaries are absent, but no node can be named for that
        return None
    is_silent = all(timeline.last_gaps[canary].last.is_silent for canary in absent)
    count = len({*down, *timeline.lives.listed(shard)} if timeline.lives.listed(shard) else named)
    return Outage(shard, down, count, is_total=not up, is_silent=is_silent)
