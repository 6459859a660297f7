"""Finds out which copies of a heartbeat a canary must report while it has two sessions.

Each of two sessions gets a copy, and only the first is reported. A second copy on one session is a fault of
the shard and is reported too.
"""

from canary.events import HeartbeatId

REMEMBER_S = 10.0
"""A heartbeat is remembered for this time, or for its deadline if that is longer, so that both sessions get
their copy meanwhile. Only a flood shortens the time: see `COPIES_MAX`."""

COPIES_MAX = 256
"""If more heartbeats arrive in this time, as in a flood, at least the last 256 are remembered."""


def remembered_s(deadline_s: float) -> float:
    """Return for how many seconds the copies of a heartbeat with this deadline may arrive."""
    return max(REMEMBER_S, deadline_s)


class CopyFilter:
    """Remembers over which connections the last heartbeats of one canary have arrived."""

    # A large fleet has thousands of these objects, so the entries of one session share one tuple. Old entries
    # are dropped together, when `_newer` replaces `_older`, because removing them one by one would cost more
    # than all the rest.
    __slots__ = ("_newer", "_older", "_remember_s", "_swap_at")

    def __init__(self, deadline_s: float) -> None:
        self._remember_s = remembered_s(deadline_s)
        self._newer: dict[HeartbeatId, tuple[str, ...]] = {}
        """Heartbeat -> the connection of each copy, in order."""
        self._older: dict[HeartbeatId, tuple[str, ...]] = {}
        self._swap_at = 0.0

    def __contains__(self, heartbeat: HeartbeatId) -> bool:
        return heartbeat in self._newer or heartbeat in self._older

    def must_report(self, heartbeat: HeartbeatId, connection: tuple[str], now: float) -> bool:
        """Record that a heartbeat arrived.

        Return False if this is the copy of another session, which was reported. `connection` has the id of
        the connection over which it arrived. It is a tuple, so that all entries of one session can store that
        same object. `now` is the monotonic time.
        """
        if now >= self._swap_at or len(self._newer) >= COPIES_MAX:
            self._older = self._newer
            self._newer = {}
            self._swap_at = now + self._remember_s
        copies = self._newer.get(heartbeat) or self._older.get(heartbeat)
        if copies is None:
            self._newer[heartbeat] = connection
            return True
        self._newer[heartbeat] = copies + connection
        # A further copy is a duplicate only if it puts its session ahead of all others. With sessions A and
        # B, the arrivals "A B" give one report. "A A", "A B B" and "A A B B" give two.
        earlier_copies_here = copies.count(connection[0])
        most_copies_on_a_session = max(map(copies.count, copies))
        return earlier_copies_here == most_copies_on_a_session
