"""Passes to `MetNodes` the nodes behind a load balancer that sends, reads and probes have reached."""

from collections.abc import Mapping

from canary.events import UNKNOWN, Acked, Attached, Looked, ProbeFact, Tried, sender_of
from canary.fleet.placement.met import MetNodes
from canary.fleet.placement.occupancy import is_named
from canary.plan import Plan


class AnsweringNodes:
    """Updates `met`, which has the nodes of each shard. Shards without a load balancer are ignored."""

    def __init__(self, plan: Plan, met: Mapping[str, MetNodes]) -> None:
        balanced = [canary for canary in (*plan.canaries, *plan.reserve) if canary.is_balanced]
        self._met_by_canary = {canary.name: met[canary.shard] for canary in balanced}
        self._met_by_shard = {canary.shard: met[canary.shard] for canary in balanced}

    @property
    def has_balanced_shard(self) -> bool:
        return bool(self._met_by_shard)

    def note_answer(self, answer: Acked | Looked) -> None:
        """Record the node that has answered a send or a lookup."""
        canary = answer.asker if isinstance(answer, Looked) else sender_of(answer.heartbeat)
        met = self._met_by_canary.get(canary)
        if met and is_named(answer.node):
            met.note_answer(answer.node, answer.at, is_of_send=isinstance(answer, Acked))

    def note_failed_read(self, call: Tried) -> None:
        met = self._met_by_canary.get(call.canary)
        # Only a read has an `oracle`. A successful one names its node in `Looked`, a failed one only here.
        if met and call.oracle and call.error and call.node != UNKNOWN:
            met.note_answer(call.node, call.at, is_of_send=False)

    def note_probe(self, shard: str, probe: ProbeFact) -> None:
        """Record the node of a probe's session or send."""
        fact = probe.fact
        met = self._met_by_shard.get(shard)
        if met is None or not isinstance(fact, Attached | Acked) or not is_named(fact.node):
            return
        if isinstance(fact, Attached):
            met.note_probe(fact.node, fact.at)
        else:
            met.note_answer(fact.node, fact.at, is_of_send=True)
