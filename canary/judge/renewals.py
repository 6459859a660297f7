"""Decides which sessions are renewed ahead of their time, because it is in doubt whether clients can connect.

The regular renewals are minutes apart. That finds a first failure, but is too rare to prove it, to locate it, or to show its end. So
after a failure the canary tries again every few seconds until the doubt is over, and for a short time so do the other canaries of its
shard.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf

from canary.bounded import put_bounded
from canary.config.document import NODES_MAX
from canary.events import UNKNOWN, Aspect, Canary, CanaryName, ErrorClass, RenewalDue, Tried

EVERY_S = 5.0
"""The time between two early renewals of a canary. The 24 successes that refute a total failure then take the default `resolve_hold`."""

QUICK_EVERY_S, QUICK_S = 2.0, 25.0
"""The pace and the duration of the rounds after the first refusal of a named node behind a load balancer.

Only a share of the attempts reaches that node, and they count without a wait if it goes on refusing."""

SEARCH_S = 60.0
"""After the first failure of a canary, all canaries of its shard renew for this long, to find out where else it fails."""

FAILING_EVERY_S, SAMPLE_EVERY_S = 20.0, 10.0
"""The time between two attempts of a canary that still fails after the search.

A chat that refuses sessions is often overloaded. The second time applies behind a load balancer, where a
growth shows only after several attempts."""


@dataclass(slots=True)
class _Doubt:
    """A shard on which a renewal has failed."""

    due_at: dict[CanaryName, float]
    """The canaries that have failed, each with the earliest time of its next attempt."""
    search_until: float = -inf
    """Until this time all canaries of the shard renew."""
    failed_at: float = -inf
    refusing: dict[str, None] = field(default_factory=dict)
    """The named nodes that have refused."""
    quick_until: float = -inf
    round_at: float = -inf
    """When the next round is due."""


class EarlyRenewals:
    """Requests renewals in the shards where one has failed. Call `advance` at least once in each period.

    Args:
        is_suspected: returns whether the detector suspects a shard of refusing new sessions, or pages for it.
        judged_after_s: the time after which the detector knows of a failure.
    """

    def __init__(
        self, canaries: Sequence[Canary], is_suspected: Callable[[str], bool], judged_after_s: float
    ) -> None:
        self._canaries = {canary.name: canary for canary in canaries}
        self._is_suspected = is_suspected
        self._judged_after_s = judged_after_s
        self._doubts: dict[str, _Doubt] = {}
        for shard in dict.fromkeys(canary.shard for canary in canaries):
            if is_suspected(shard):  # by an incident of an earlier run
                self._doubts[shard] = _Doubt(dict.fromkeys(self._canaries_of(shard), -inf))

    def observe(self, call: Tried) -> None:
        """Observe a call. One that is no trial counts only if a named node has refused it."""
        canary = self._canaries.get(call.canary)
        if canary is None or call.aspect is not Aspect.CONNECT or not call.error:
            return
        is_by_node = canary.is_balanced and call.node != UNKNOWN
        is_limited = call.code is not None and call.code.error_class is ErrorClass.RATE_LIMIT
        counts = (is_by_node and not is_limited) if call.is_for_alert else not call.excused
        if not counts:
            return
        doubt = self._doubts.setdefault(canary.shard, _Doubt({}))
        if call.canary not in doubt.due_at:
            doubt.search_until = call.at + SEARCH_S
        if call.node not in doubt.refusing and is_by_node:
            put_bounded(doubt.refusing, call.node, None, NODES_MAX)
            doubt.quick_until = call.at + QUICK_S
        doubt.failed_at = call.at
        pause_s = SAMPLE_EVERY_S if canary.is_balanced else FAILING_EVERY_S
        # Renewals are requested only every `EVERY_S`. Half of that is subtracted, so that the nearest request is not missed.
        doubt.due_at[call.canary] = call.began_at + pause_s - EVERY_S / 2

    def advance(self, now: float) -> list[RenewalDue]:
        due = list[CanaryName]()
        for shard, doubt in list(self._doubts.items()):
            if now < doubt.round_at:
                continue
            doubt.round_at = now + (QUICK_EVERY_S if now < doubt.quick_until else EVERY_S)
            if now < max(doubt.search_until, doubt.quick_until):
                due += self._canaries_of(shard)
            elif now < doubt.failed_at + self._judged_after_s + EVERY_S or self._is_suspected(shard):
                due += [canary for canary, due_at in doubt.due_at.items() if due_at <= now]
            else:
                del self._doubts[shard]
        return [RenewalDue(canary, now) for canary in due]

    def _canaries_of(self, shard: str) -> list[CanaryName]:
        return [one.name for one in self._canaries.values() if one.shard == shard and not one.is_reserve]
