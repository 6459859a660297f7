"""Notices that more arrives than this agent can read and judge. That must not count against a shard.

There are three signs:

* A receipt is judged `BEHIND_S` after its arrival.
* The sockets have had unread data for `BEHIND_S`.
* The `FactQueue` has discarded a receipt.
"""

from collections.abc import Iterable

from canary.drivers.net.stream import unread_since
from canary.events import NO_CPU, OVERLOADED, Attached, CanaryName, Fact, Received, StallCause, Stalled, Stamp
from canary.fleet.fact_queue import FactQueue

BEHIND_S = 1.0
"""The agent cannot keep up if a receipt is judged this long after its arrival, or if its sockets have unread
data for this long. It is well below the pause allowance, so the agent's own delay is reported before a
heartbeat is overdue.
"""

OVERLOAD_EVERY_S = 1.0
"""While the agent cannot keep up, this is reported at this interval.

Each report excuses the heartbeats that are under way.
"""


class OverloadCheck:
    """`JudgeTask` passes what it judges to the `note_` methods, and calls `take_report` once in a tick."""

    def __init__(self, facts: FactQueue) -> None:
        self._facts = facts
        self._attached_at: dict[CanaryName, float] = {}
        """When the newest session of each canary opened."""
        self._stalled_at = 0.0
        """When a delay of this agent was last reported. It explains why older receipts were judged late."""
        self._behind_since: float | None = None
        """The arrival of the oldest receipt that was judged too late, since the last report of an
        overload.
        """
        self._reported_at = 0.0

    @property
    def is_behind(self) -> bool:
        """Whether a receipt was judged late, or the sockets have stayed unread, since the last report."""
        return self._behind_since is not None

    def note_session(self, session: Attached) -> None:
        self._attached_at[session.canary] = session.at

    def note_stall(self, now: float) -> None:
        self._stalled_at = now

    def note_late_receipts(self, facts: Iterable[Fact], now: float) -> None:
        """Record that this agent is behind, if a receipt has waited for `BEHIND_S` since its arrival.

        Two waits have other causes, and do not count. A receipt from before the last stall was delayed by
        that stall. One from before its session's `Attached` had to wait until the session was open.
        """
        late_before_at = now - BEHIND_S
        for fact in facts:
            if fact.at >= late_before_at or not isinstance(fact, Received):
                continue
            waited_from = max(self._stalled_at, self._attached_at.get(fact.receiver, 0.0))
            # Only the kernel's stamps show the time of arrival. A `USER` stamp is the time of reading.
            if fact.stamp is not Stamp.USER and fact.at > waited_from:
                self._behind_since = self._behind_since or fact.at

    def take_report(self, now: float, lacks_cpu: bool) -> Stalled | None:
        """Return the overload since the last report. None if there was none, or no report is due yet."""
        # If the agent never catches up with its sockets, heartbeats wait in the server's buffers. Their times
        # of arrival do not show that wait, so it is checked here.
        unread_at = unread_since()
        # After a stall, the agent gets `BEHIND_S` to read what has gathered. The onset is no earlier than the
        # last report of an overload, which has covered the time before.
        if unread_at is not None and now > max(unread_at, self._stalled_at) + BEHIND_S:
            self._behind_since = self._behind_since or max(unread_at, self._reported_at)
        onsets = [at for at in (self._behind_since, self._facts.discarded_at) if at is not None]
        if not onsets or now < self._reported_at + OVERLOAD_EVERY_S:
            return None
        self._behind_since = self._facts.discarded_at = None
        self._reported_at = now
        return Stalled(now, now - min(onsets), NO_CPU if lacks_cpu else OVERLOADED, StallCause.OVERLOAD)
