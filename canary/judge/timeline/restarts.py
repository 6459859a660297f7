"""Tells the restart of a node from a failure, so that a deploy does not show as failed tests.

It reads the gaps of the timeline. A `Gap` is a time in which one canary had no session. A restart usually
looks like this:

    the node refuses calls while it shuts down    for up to `DRAINING` times `restart_s`
    it closes the session, which begins the gap   `gap.first.at`; `gap.first.is_orderly` unless it crashed
    attempts to reconnect fail                    `gap.failed_attempts_at`
    the canary has a session again, on any node   `gap.until_at`, which is inf until then
    any canary has a session on that node again   `gap.node_back_at`, which is inf until then

`timeline.restart_s` has each shard's `session_down`. A node that stays away for longer is *down*.

Three callers each ask one question. A *row* is one line of an alert's results, such as "connect".

    the row for connect   Which clients count as disconnected?     `disconnected_clients`
    the rows of calls     May this failed call be left out?        `excuses_call`
    the probes            Does a restart explain a failed probe?   `was_node_away`

This module decides nothing else about restarts. Three others have rules of their own, because they must also
work without a timeline:

    `ledger/calls.py`      a failed call does not page if its session ends while the node shuts down
    `ledger/rollouts.py`   the end of a session does not page at the first stop of a node and build
    `availability.py`      a short gap does not lower the availability, up to three times a minute

`absences.py` finds the nodes that stay away, and `crashes.py` those that keep restarting. Outside the judge,
`outputs/log/restarts.py` folds the log's lines about a restart, and `fleet/nodes/rollout.py` decides whether
a spot check must be repeated.
"""

from collections import Counter
from itertools import pairwise
from math import inf

from canary.events import CanaryName, Detached
from canary.judge.timeline.timeline import Gap, Timeline

STOP_S = 3.0
"""A node that stops closes its sessions within this time."""
DRAINING = 3
"""A node that restarts may refuse calls for this multiple of `restart_s` before it ends its sessions.
By default that is 30 s, the time that Kubernetes gives a pod to stop."""
SLOW_RESTART = 6
"""While a canary cannot reconnect, a restart explains failed probes for this multiple of `restart_s`."""
AFTERMATH = 0.5
"""After the canary is back, the restart still explains failed probes for this multiple of `restart_s`."""


def may_be_restarting(timeline: Timeline, gap: Gap, now: float) -> bool:
    """Return True if the chat has closed the session, and a restart of its node would not be over yet."""
    return gap.is_closed_by_chat and now < gap.first.at + timeline.restart_s[gap.canary.shard]


def disconnected_clients(
    timeline: Timeline, shard: str, from_at: float, has_alarm: bool, now: float
) -> dict[CanaryName, Detached]:
    """Return the canaries that count as disconnected in a failure that began at `from_at`.

    Each has the event with the reason. `has_alarm` is True if the detector has an alarm for lost sessions.

    Without that alarm, the canaries count that have no session now. Left out are those whose node began to
    restart well after `from_at`: that restart is taken for the repair, such as a rollback.

    With the alarm, all canaries count that have no session now. So do those that are back, if the chat has
    *dropped* a session of theirs since `from_at`, that is, ended it without an orderly close.
    """
    open_gaps = [gap for gap in timeline.open_gaps([shard]) if not gap.last.bug]
    restarting = [gap for gap in open_gaps if may_be_restarting(timeline, gap, now)]
    if not has_alarm:
        repairs = [gap for gap in restarting if gap.first.at > from_at + STOP_S]
        return {gap.canary.name: gap.last for gap in open_gaps if gap not in repairs}
    closes = [gap.first for gap in timeline.gaps[shard] if gap.is_closed_by_chat]
    drops = [close for close in closes if not close.is_orderly and close.at >= from_at]
    drops_of = Counter(drop.canary for drop in drops)
    # A node that is down explains the alarm by itself. A canary that is back then needs two drops to count.
    is_any_node_down = len(restarting) < len(open_gaps)
    drops_min = 2 if is_any_node_down else 1
    dropped = {drop.canary: drop for drop in drops if drops_of[drop.canary] >= drops_min}
    return dropped | {gap.canary.name: gap.last for gap in open_gaps}


def excuses_call(timeline: Timeline, canary: CanaryName, began_at: float, at: float, now: float) -> bool:
    """Return True if a canary's call failed during a restart of its node.

    The call lasted from `began_at` to `at`. The restart lasts from the time at which the node may have begun
    to shut down until it was back or replaced. A node that has stayed down excuses nothing.
    """
    caller = timeline.canaries[canary]
    drain_s = DRAINING * timeline.restart_s[caller.shard]
    for gap in timeline.gaps[caller.shard]:
        # A load balancer may have given the call to the node of any canary.
        may_be_its_node = caller.is_balanced or gap.canary is caller
        if not may_be_its_node or not gap.is_closed_by_chat:
            continue
        if gap.first.at - drain_s <= at and began_at <= _restart_ends_at(timeline, gap, now):
            return True
    return False


def _restart_ends_at(timeline: Timeline, gap: Gap, now: float) -> float:
    """Return the end of the restart that has caused a gap.

    It is inf while the restart may still be going on, so that all later calls are excused. It is -inf if the
    node has stayed down, so that none is.
    """
    if gap.is_node_back:
        return gap.node_back_at
    if may_be_restarting(timeline, gap, now):
        return inf
    is_replaced = gap.first.is_orderly and not gap.is_open  # the canary has moved to another node
    return gap.until_at if is_replaced else -inf


def was_node_away(timeline: Timeline, canary: CanaryName, since_at: float) -> bool:
    """Return True if a restart of the canary's node may explain a probe that was due at `since_at`.

    A closed session alone does not show a restart: a load balancer may close one while the node goes on
    serving all others. There must also be a failed attempt to reconnect, a new build, or a move to another
    node.
    """
    shard = timeline.canaries[canary].shard
    from_at = since_at - AFTERMATH * timeline.restart_s[shard]
    gaps = [gap for gap in timeline.gaps[shard] if gap.canary.name == canary]
    for gap in gaps:
        if not gap.failed_attempts_at or gap.until_at <= from_at:
            continue  # no attempt to reconnect has failed, or that was too long ago
        is_back = not gap.is_open
        if is_back or since_at < gap.failed_attempts_at[0] + SLOW_RESTART * timeline.restart_s[shard]:
            return True
    lost_sessions = {gap.session for gap in gaps}
    for before, after in pairwise(timeline.sessions(canary)):
        if after.at <= from_at:
            continue
        has_new_build = before.node == after.node and before.build != after.build
        was_forced_to_move = before.node != after.node and before in lost_sessions
        if has_new_build or was_forced_to_move:
            return True
    return False
