"""Finds the heartbeats behind a cell of the matrix or a point of the timeline."""

import time
from collections import Counter
from collections.abc import Iterator
from math import inf
from typing import NamedTuple

from canary.events import Closed, Settled
from canary.journal import Follower
from canary.judge.failures import failures, route_failures
from canary.outputs.traces.builder import SLOW, is_slower

FAILED_MAX, FINE_MAX = 50, 30
"""The most heartbeats with and without a failure that are shown."""
SEARCH_S = 3.0
"""A search ends after this time."""
ROWS = 200
"""Rows that are read at once."""
RECENT_S = 600.0
"""A search without a begin covers this time before the newest heartbeat."""
MARGIN_S = 60.0
"""Results are stored in the order in which they became known, which differs from the order of the heartbeats
by less than this.
"""


class HeartbeatFilter(NamedTuple):
    """The conditions of a search for heartbeats.

    An empty text or None matches everything. `begin_wall` and `end_wall` are the Unix times between which a
    heartbeat was due.
    """

    shard: str = ""
    sender_node: str = ""
    receiver_region: str = ""
    receiver_node: str = ""
    begin_wall: float | None = None
    end_wall: float | None = None

    def routes(self, closed: Closed) -> list[Settled]:
        """Return the verdicts of `closed` on the routes that match this filter."""
        due_wall = closed.heartbeat.due_wall
        if not (self.begin_wall or 0.0) <= due_wall < (self.end_wall or due_wall + 1.0):
            return []
        return [settled for settled in closed.settled if self._fits(settled)]

    def _fits(self, settled: Settled) -> bool:
        labels = settled.labels
        pairs = (
            (self.shard, labels.shard),
            (self.sender_node, labels.sender.node),
            (self.receiver_region, labels.receiver.region),
            (self.receiver_node, labels.receiver.node),
        )
        return all(wanted in ("", found) for wanted, found in pairs)


class FoundHeartbeat(NamedTuple):
    """A heartbeat that a search found, with its verdicts on the routes that match."""

    closed: Closed
    routes: list[Settled]

    @property
    def failed(self) -> bool:
        """True if the heartbeat failed on a route that matches.

        A failure that concerns no single route, such as an unacknowledged send, counts only if all routes
        match.
        """
        if len(self.routes) == len(self.closed.settled):
            return bool(failures(self.closed))
        return any(route_failures(settled) for settled in self.routes)

    @property
    def verdicts(self) -> dict[str, int]:
        """The number of matching routes for each verdict, such as `{"delivered": 11, "late": 1}`."""
        words = (SLOW if is_slower(self.closed, one) else one.verdict.value for one in self.routes)
        return dict(Counter(words).most_common())

    @property
    def latency_s(self) -> float | None:
        """The longest latency on a matching route, or None if the heartbeat arrived on none."""
        return max((one.latency_s for one in self.routes if one.latency_s is not None), default=None)


class FoundHeartbeats(NamedTuple):
    """The failed heartbeats and the others that a search found, each newest first."""

    failed: list[FoundHeartbeat]
    fine: list[FoundHeartbeat]
    is_complete: bool
    """False if the search ended before it had read everything."""


def find_heartbeats(
    follower: Follower, wanted: HeartbeatFilter, *, within_s: float = SEARCH_S
) -> FoundHeartbeats:
    """Search the journal for the newest heartbeats that match `wanted`: up to 50 failed ones and 30 others.

    The search ends after `within_s`, even if it is not complete. If the filter has no begin, it covers the
    ten minutes before the newest heartbeat.
    """
    end_at = time.monotonic() + within_s
    if wanted.begin_wall is None and (last := follower.last()) is not None:
        wanted = wanted._replace(begin_wall=last.heartbeat.due_wall - RECENT_S)
    failed = _search(follower, wanted, True, FAILED_MAX, end_at)
    fine = _search(follower, wanted, False, FINE_MAX, end_at)
    return FoundHeartbeats(failed[0], fine[0], failed[1] and fine[1])


def _search(
    follower: Follower, wanted: HeartbeatFilter, failed: bool, limit: int, end_at: float
) -> tuple[list[FoundHeartbeat], bool]:
    # Returns the heartbeats that have, or have not, failed on the wanted routes, and whether these are all.
    found: list[FoundHeartbeat] = []
    known = set()
    for closed in _newest_first(follower, wanted, failed):
        if time.monotonic() > end_at or len(found) >= limit:
            return found, False
        # A heartbeat whose verdict changed has several rows, and the newest one counts.
        if closed.heartbeat.id not in known and (routes := wanted.routes(closed)):
            one = FoundHeartbeat(closed, routes)
            found += [one] if one.failed is failed else []
        known.add(closed.heartbeat.id)
    return found, True


def _newest_first(follower: Follower, wanted: HeartbeatFilter, failed: bool) -> Iterator[Closed]:
    begin_wall = (wanted.begin_wall or 0.0) - MARGIN_S
    end_wall = inf if wanted.end_wall is None else wanted.end_wall + MARGIN_S
    first, last = follower.positions_between(begin_wall, end_wall)
    position = last + 1
    # A heartbeat that failed on another route is fine on the wanted ones, so only the search for failures
    # leaves rows out.
    while rows := follower.heartbeats_before(position, ROWS, Closed, failed or None):
        for position, closed in rows:
            if position <= first:
                return
            yield closed
