"""Decides when each shard is evaluated.

To *evaluate* a shard is to compute its evidence and compare it with the budgets. That is expensive, so it is
done only

* at once, if the shard is *urgent*: a heartbeat was missed, or a trial has failed;
* each `POLL_S`, while a heartbeat has been silent for `QUIET_S`, or the shard is SUSPECT.

`ShardState.next_evaluation_at` returns when the second case begins. The shards for which it may begin are
*planned*: kept in a heap by that time.
"""

from collections.abc import Collection
from heapq import heappop, heappush, heapreplace
from math import inf

from canary.judge.detector.shard import ShardState

POLL_S = 0.1
"""Silence is evaluated this often at most, which delays an alarm by half of it on average."""


class EvaluationSchedule:
    """At `due_at`, evaluate the shards that `take_due` returns, and then call `update_due_at`."""

    def __init__(self, shards: Collection[ShardState]) -> None:
        self._shards = shards
        self._planned: list[tuple[float, int, ShardState]] = []
        """The heap. The number is `ShardState.index`, which breaks ties."""
        self.due_at = inf
        """No evaluation is due before this time. It may be too early if a heartbeat has settled since
        `update_due_at`."""
        self.evaluated_at = -inf
        self.has_urgent_shard = False

    def mark_urgent(self, shard: ShardState, at: float) -> None:
        shard.is_urgent = True
        self.has_urgent_shard = True
        self.due_at = at

    def plan(self, shard: ShardState) -> None:
        """Plan a shard that is not in the heap, unless it needs no evaluation."""
        evaluate_at = shard.next_evaluation_at()
        shard.is_planned = evaluate_at < inf
        if shard.is_planned:
            heappush(self._planned, (evaluate_at, shard.index, shard))
            self.due_at = min(self.due_at, max(evaluate_at, self.evaluated_at + POLL_S))

    def plan_anew(self) -> None:
        """Rebuild the heap. After a change of its alarms, a shard may be due earlier than planned."""
        self._planned.clear()
        for shard in self._shards:
            self.plan(shard)

    def take_due(self, now: float) -> list[ShardState]:
        """Return the shards that must be evaluated now. They count as evaluated from here on."""
        if not self.has_urgent_shard:
            self.update_due_at()
            if now < self.due_at:
                return []
        self.evaluated_at = now
        self.has_urgent_shard = False
        due = [shard for shard in self._shards if shard.is_urgent or shard.next_evaluation_at() <= now]
        for shard in due:
            shard.is_urgent = False
        return due

    def update_due_at(self) -> None:
        """Set `due_at` to the next evaluation of a planned shard."""
        # A time in the heap is too early if heartbeats have settled since it was planned. It is corrected
        # only when it reaches the top, so the cost of a call does not grow with the number of shards.
        planned = self._planned
        while planned:
            planned_at, index, shard = planned[0]
            evaluate_at = shard.next_evaluation_at()
            if evaluate_at <= planned_at:
                self.due_at = max(planned_at, self.evaluated_at + POLL_S)
                return
            if evaluate_at == inf:
                heappop(planned)
                shard.is_planned = False
            else:
                heapreplace(planned, (evaluate_at, index, shard))
        self.due_at = inf
