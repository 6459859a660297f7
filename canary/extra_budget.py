"""The budget of one shard, which pays for all its extra heartbeats, probes, renewals and lookups.

It is a token bucket. As in TCP's congestion control, it shrinks by a factor and grows at a constant rate.
All kinds of traffic share one level, from 0 to 1. Each item costs 1 divided by the size of its kind.
"""

from enum import Enum, auto
from math import inf

from canary.plan import Plan

REFILL_S = 300.0
"""The time in which an empty budget becomes full."""

PAUSE_S = 5.0
"""For how long extra traffic pauses after a sign of strain."""

RESERVE = 0.25
"""The share that only probes and renewals may spend.

Their regular ones are minutes apart, so their alerts depend on it.
"""

HEARTBEAT_SHARE, READ_SHARE = 0.2, 0.1
"""The extra heartbeats and the extra lookups that the refill pays for, for each usual heartbeat."""

ROUNDS_MIN = 12
"""With a long period, a full budget still pays for the heartbeats of so many rounds."""

PROBE_ROUNDS, RENEWAL_ROUNDS = 24, 48
"""A full budget pays for so many of each probe, or of each canary's renewal.

That proves one failure and its end.
"""


class Extra(Enum):
    HEARTBEAT = auto()
    READ = auto()
    """A lookup in store and replay, of as many heartbeats as the driver finds with one request."""
    PROBE = auto()
    RENEWAL = auto()


class ExtraBudget:
    """The extra traffic that this agent may still send to one shard. All times are monotonic seconds."""

    def __init__(self, plan: Plan, shard: str) -> None:
        load = next(load for load in plan.loads if load.shard == shard)
        timing = plan.config.heartbeat.of(shard)
        rounds = max(REFILL_S / timing.period_s, ROUNDS_MIN / HEARTBEAT_SHARE)
        heartbeats = HEARTBEAT_SHARE * rounds * load.senders
        if plan.speedups[shard] <= 1:
            heartbeats = 0  # the plan permits no extra ones on this shard
        probes_per_round = 0
        for group in plan.probes:
            if group.shard == shard:
                probes_per_round += sum(user.sends for user in group.canaries)
        sizes = {
            Extra.HEARTBEAT: heartbeats,
            Extra.READ: READ_SHARE * REFILL_S * load.live_per_client_per_s,
            Extra.PROBE: PROBE_ROUNDS * probes_per_round,
            Extra.RENEWAL: RENEWAL_ROUNDS * load.users,
        }
        if not timing.extra_traffic:
            sizes = dict.fromkeys(sizes, 0)
        self.sizes = {extra: round(size) for extra, size in sizes.items()}
        """How many of each a full budget pays for, if it pays for nothing else."""
        self._level = 1.0
        self._filled_at = self._halved_at = self._emptied_at = self._paused_until = -inf

    def spend(self, extra: Extra, now: float, number: int = 1) -> bool:
        """Return whether `number` of this kind may be sent now, and if so, count them."""
        return now >= self._paused_until and self._take(extra, now, number)

    def spend_on_stopped_node(self, now: float) -> bool:
        """Like `spend`, for a session that searches for a stopped node. Only a rate limit pauses these.

        The stop itself fails or delays the sends in flight, which looks like strain.
        """
        return self.spend(Extra.RENEWAL, now) or self.spend_on_alert(now)

    def spend_on_alert(self, now: float) -> bool:
        """Like `spend`, for a session or read that fills a row of an alert. It costs as much as a renewal.

        Only a rate limit stops these few tests, because most failures look like strain.
        """
        return self.may_bypass_pause(now) and self._take(Extra.RENEWAL, now, 1)

    def _take(self, extra: Extra, now: float, number: int) -> bool:
        if not self.sizes[extra]:
            return False
        self._refill(now)
        left = self._level - number / self.sizes[extra]
        kept_for_others = RESERVE if extra in (Extra.HEARTBEAT, Extra.READ) else 0.0
        if left < kept_for_others:
            return False
        self._level = left
        return True

    def is_half_full(self, now: float) -> bool:
        self._refill(now)
        return self._level >= 0.5

    def may_bypass_pause(self, now: float) -> bool:
        """Return whether a renewal may bypass the pause that failing calls cause. A rate limit forbids it."""
        return bool(self.sizes[Extra.RENEWAL]) and now >= self._emptied_at + REFILL_S

    def back_off(self, now: float) -> None:
        """Pause, and halve what is left. The signs of strain within one pause halve it once."""
        self._refill(now)
        self._paused_until = max(self._paused_until, now + PAUSE_S)
        if now >= self._halved_at + PAUSE_S:
            self._level /= 2
            self._halved_at = now

    def empty(self, now: float) -> None:
        """Pause, and give up all that is left. Call this after a rate limit."""
        self.back_off(now)
        self._level = 0.0
        self._emptied_at = now

    def _refill(self, now: float) -> None:
        if now > self._filled_at:
            self._level = min(self._level + (now - self._filled_at) / REFILL_S, 1.0)
            self._filled_at = now
