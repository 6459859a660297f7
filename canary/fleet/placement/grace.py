"""Delays the page for failed sends while several agents may share a full connection limit.

The agents do not tell each other about a limit. Each finds it by its own attempts, and these take the last
connections too. So sends can fail for some seconds after this agent has made room, until the others have.
"""

from math import ceil, inf

from canary.fleet.placement.headroom import Headroom

GRACE_S = 10.0
"""The failed sends of periods that add up to this time are no evidence for a page."""

RENEWED_S = 300.0
"""The grace is whole again after so long without a failed send."""


class Grace:
    """For a shard whose heartbeats other agents receive."""

    def __init__(self, headroom: Headroom, period_s: float) -> None:
        self._headroom, self._period_s = headroom, period_s
        self._failed_at = -inf
        self._periods: set[int] = set()
        """The numbers of the periods that it has covered."""

    def covers(self, failed_at: float) -> bool:
        """Record a failed send, and return True if it is no evidence for a page."""
        if failed_at >= self._failed_at + RENEWED_S:
            self._periods.clear()
        self._failed_at = failed_at
        if not self._headroom.has_suspected_limit:
            return False
        period = int(failed_at // self._period_s)
        if len(self._periods) < ceil(GRACE_S / self._period_s):
            self._periods.add(period)
        return period in self._periods
