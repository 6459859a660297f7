"""Recognises the recent messages that many chats send to a client that joins.

They are neither deliveries nor duplicates. A heartbeat belongs to the backlog of a session if it existed
before the session was open. That is certain if the driver had sent or received it by then. Only for other
heartbeats does the time in their tag decide, because it comes from another agent's clock.
"""

from collections.abc import Callable
from math import inf

from canary import wire
from canary.bounded import put_bounded
from canary.drivers import Receipt
from canary.events import HeartbeatId

KNOWN_MAX = 2000
"""The number of heartbeats, and of agents, that are remembered."""

JOINING_S = 1.0
"""The time in a tag decides only for this long after a session has opened.

So a wrong clock cannot hide later deliveries.
"""
JITTER_S = 1.0
"""How much faster than the previous one a delivery may be."""
BURST_S = 0.25
"""The longest pause between two messages of a backlog."""


class KnownHeartbeats:
    """Numbers the heartbeats of a shard in the order in which the driver sends or first receives them.

    `wall` returns the Unix time.
    """

    def __init__(self, wall: Callable[[], float]) -> None:
        self.wall = wall
        self.count = 0
        self.numbers: dict[HeartbeatId, int] = {}
        self.lags_s: dict[str, float] = {}
        """By the run of another agent: the latency of its last heartbeat, plus the difference between the
        clocks.
        """
        self.passed_at = -inf
        """The latest time after which every member was due a heartbeat: the send of an accepted one, or a
        first arrival.
        """

    def add(self, heartbeat: HeartbeatId) -> None:
        self.count += 1
        put_bounded(self.numbers, heartbeat, self.count, KNOWN_MAX)


class Backlog:
    """The backlog of one session.

    Create it at the moment `opened_at` when the subscriptions are confirmed.
    """

    __slots__ = (
        "_count",
        "_first_live",
        "_known",
        "_last_at",
        "_opened_at",
        "_opened_wall",
        "_passed",
        "_passed_from",
    )

    def __init__(self, known: KnownHeartbeats, opened_at: float) -> None:
        self._known = known
        self._count = known.count
        self._opened_at, self._opened_wall = opened_at, known.wall()
        self._last_at = -inf
        """When the latest heartbeat of the backlog arrived."""
        self._first_live: set[HeartbeatId] = set()
        self._passed, self._passed_from = 0, known.count
        """A bit for each heartbeat that the session has received live, and the number of the lowest bit."""

    def has_passed(self, heartbeat: HeartbeatId) -> bool:
        """Return whether the session has received a heartbeat live."""
        bit = self._known.numbers.get(heartbeat, -1) - self._passed_from
        return bit >= 0 and bool(self._passed >> bit & 1)

    def takes(self, receipt: Receipt) -> bool:
        """Return True if a receipt belongs to the backlog. Call it once with each receipt of the session."""
        number = self._known.numbers.get(receipt.heartbeat)
        is_older = self._is_older_by_tag(receipt) if number is None else number <= self._count
        if is_older:
            self._last_at = receipt.at
            return True
        # A chat may read the backlog just after the join. It then ends with what the session has received
        # live meanwhile.
        if receipt.at < self._last_at + BURST_S and receipt.heartbeat in self._first_live:
            self._first_live.remove(receipt.heartbeat)
            return True
        if receipt.at < self._opened_at + JOINING_S and self._last_at == -inf:
            self._first_live.add(receipt.heartbeat)
        number = number or self._known.count
        while number - self._passed_from >= 2 * KNOWN_MAX:
            self._passed >>= KNOWN_MAX
            self._passed_from += KNOWN_MAX
        self._passed |= 1 << (number - self._passed_from)
        return False

    def _is_older_by_tag(self, receipt: Receipt) -> bool:
        known, run = self._known, receipt.heartbeat.partition(".")[0]
        origin = wire.read_origin(wire.Recognised(receipt.heartbeat, receipt.intact, receipt.body))
        if origin is not None:
            lag_s, open_s = known.wall() - origin.due_wall, receipt.at - self._opened_at
            margin_s = known.lags_s[run] + JITTER_S if run in known.lags_s else 0.0
            if open_s < JOINING_S and origin.due_wall + margin_s < self._opened_wall:
                return True
            put_bounded(known.lags_s, run, lag_s, KNOWN_MAX)
        known.add(receipt.heartbeat)
        known.passed_at = receipt.at
        return False
