"""Decides whether the gaps of the timeline are restarts, or nodes that are down.

A gap is a restart if the chat has closed the session, and the canary is back within `session_down`. Until
that time is over, it counts as one. The rules differ in what a mistake costs:

    question                              rule                  a restart is
    Does a row count this client?         `disconnected`        such a gap, later than the onset
    Does a row count this failed call?    `is_by_restart`       also the drain before it
    Is this probe excused?                `has_restarted`       a refused attempt, or another node or build
    Is the node down?                     `outages`             shorter than half of `session_down`
    Is the node gone for good?            `may_return`          up to twice as long as its earlier ones
    Does the node keep crashing?          `crashes.py`          at most two in a row with one build

These decide on single tests as they arrive. They also run without a timeline: the ledger as a library, and
the availability on a journal.

    Can this failed call page?            `ledger/calls.py`     any end of the session during the drain
    Can this end of a session page?       `ledger/rollouts.py`  the first stop of a node and build
    Does the gap lower the availability?  `availability.py`     short, and at most the third in a minute

Outside the judge, `outputs/log/restarts.py` folds the lines of such a gap, and `fleet/nodes/rollout.py` asks
DNS whether a spot check must be repeated.
"""

from collections import Counter
from collections.abc import Collection
from itertools import pairwise
from math import inf

from canary.events import UNKNOWN, CanaryName, Detached, LostNode, Outage
from canary.judge.timeline.timeline import Gap, Timeline

STOP_S = 3.0
"""A node that stops closes its sessions within this time."""
DRAINING_S = 30.0
"""A node that restarts may refuse calls for this long before it ends its sessions, as on Kubernetes."""
NOTICED_S = 30.0
"""The canaries of a node notice its end within this time. One that lost its session earlier was refused."""
SLOW_RESTART = 6
"""Probes wait for a restart that takes up to this multiple of `session_down`."""


def is_restart(timeline: Timeline, gap: Gap, now: float) -> bool:
    return gap.is_closed_by_chat and min(gap.until_at, now) < gap.first.at + timeline.restart_s


def disconnected(
    timeline: Timeline, shard: str, from_at: float, has_alarm: bool, now: float
) -> dict[CanaryName, Detached]:
    """Return the canaries whose sessions belong to a failure that began at `from_at`, each with the reason.

    Without an alarm for lost sessions, a later restart is the repair. With one, dropped sessions count even
    if the canary is back. While a node is down, which explains the alarm, a canary needs two drops for that.
    """
    absent = [one for one in timeline.open_gaps([shard]) if not one.last.bug]
    restarting = [one for one in absent if is_restart(timeline, one, now)]
    if not has_alarm:
        repairs = [one for one in restarting if one.first.at > from_at + STOP_S]
        return {one.canary.name: one.last for one in absent if one not in repairs}
    closed = (one.first for one in timeline.gaps[shard] if one.is_closed_by_chat)
    drops = [one for one in closed if not one.is_orderly and one.at >= from_at]
    counts, least = Counter(one.canary for one in drops), 1 if restarting == absent else 2
    dropped = {one.canary: one for one in drops if counts[one.canary] >= least}
    return dropped | {one.canary.name: one.last for one in absent}


def is_by_restart(timeline: Timeline, canary: CanaryName, began_at: float, at: float, now: float) -> bool:
    """Return True if a canary's call failed during a restart of its node that is over, or may soon be."""
    caller = timeline.canaries[canary]
    gaps = (one for one in timeline.gaps[caller.shard] if caller.is_balanced or one.canary is caller)
    return any(
        gap.first.at - DRAINING_S <= at and began_at <= _restart_ends_at(timeline, gap, now)
        for gap in gaps
        if gap.is_closed_by_chat
    )


def _restart_ends_at(timeline: Timeline, gap: Gap, now: float) -> float:
    """Return when the node was back or replaced. It is inf while it may still be, and -inf if it is down."""
    if gap.node_back_at < inf or now < gap.first.at + timeline.restart_s:
        return gap.node_back_at
    return gap.until_at if gap.first.is_orderly and gap.until_at < inf else -inf


def has_restarted(timeline: Timeline, canary: CanaryName, since_at: float) -> bool:
    """Return True if the canary's node is restarting, or its restart may have had effects since that time.

    A session that is merely closed, as by a load balancer, concerns no other.
    """
    from_at = since_at - timeline.restart_s / 2
    gaps = [one for one in timeline.gaps[timeline.canaries[canary].shard] if one.canary.name == canary]
    for gap in (one for one in gaps if one.attempts_at and from_at < one.until_at):
        if gap.until_at < inf or since_at < gap.attempts_at[0] + SLOW_RESTART * timeline.restart_s:
            return True
    ended = {one.session for one in gaps}
    return any(
        before.build != after.build if before.node == after.node else before in ended
        for before, after in pairwise(timeline.sessions(canary))
        if from_at < after.at
    )


def lost_nodes(timeline: Timeline, shard: str, from_at: float, until_at: float) -> list[LostNode]:
    """Return the nodes on which a session broke in this time, and which were not reached since."""
    reached = {UNKNOWN, *(one.node for one in timeline.open_sessions(shard))}
    gaps = [one for one in timeline.gaps[shard] if from_at <= one.first.at <= until_at]
    broken = (one for one in reversed(gaps) if not one.first.is_orderly and one.node_back_at == inf)
    first = {one.node: one for one in broken if one.node not in reached}
    offset_s = timeline.wall_offset_s
    return [LostNode(name, one.first.at + offset_s, one.is_silence) for name, one in sorted(first.items())]


def may_return(timeline: Timeline, shard: str, node: str, since_at: float, now: float) -> bool:
    """Return True if a node has stopped and returned since this time, and may do so again.

    Kubernetes doubles the pause before each restart of a container.
    """
    gaps = [gap for gap in timeline.gaps[shard] if gap.node == node and gap.first.at > since_at]
    absences_s = [gap.node_back_at - gap.first.at for gap in gaps if gap.node_back_at < inf]
    return bool(absences_s) and now < gaps[-1].first.at + 2 * max(absences_s)


def absent_since(timeline: Timeline, shards: Collection[str]) -> dict[CanaryName, float]:
    """Return since when each canary has no session, unless only the server of its rooms is at fault."""
    return {one.canary.name: one.first.at for one in timeline.open_gaps(shards) if not one.last.is_remote}


def returning(timeline: Timeline, shards: Collection[str], since_at: float) -> set[CanaryName]:
    """Return the canaries that have no session, unless they had none at `since_at` already."""
    new = (one.name for shard in shards for one in timeline.serving(shard) if not timeline.sessions(one.name))
    absent = absent_since(timeline, shards) | dict.fromkeys(new, timeline.started_at)
    return {name for name, at in absent.items() if since_at < at < inf}


def outages(timeline: Timeline, shards: Collection[str], now: float) -> tuple[Outage, ...]:
    """Return the nodes that are down now, for each of these shards that has any."""
    return tuple(outage for shard in shards if (outage := _outage(timeline, shard, now)))


def _outage(timeline: Timeline, shard: str, now: float) -> Outage | None:
    absent = absent_since(timeline, [shard])
    node_of = {one.name: timeline.last_node_of(one.name) for one in timeline.serving(shard)}
    up = {node for name, node in node_of.items() if name not in absent}

    def stopped_at(node: str) -> float:
        times = [at for name, at in absent.items() if node_of[name] == node]
        return min(at for at in times if at >= max(times) - NOTICED_S)

    # Nodes that fail together lose their sessions some seconds apart, so one lasting loss confirms the rest.
    if not any(stopped_at(node) <= now - timeline.restart_s / 2 for node in {*node_of.values()} - up):
        return None
    # A load balancer chooses the node of each attempt, so a failed one shows nothing about the last node.
    named = set() if shard in timeline.balanced else set(node_of.values()) - {UNKNOWN}
    if up and named <= up:
        return None
    is_silent = all(timeline.last_gaps[name].last.is_silent for name in absent)
    return Outage(shard, tuple(sorted(named - up)), len(named), is_total=not up, is_silent=is_silent)
