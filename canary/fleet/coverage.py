"""Reports which nodes the canaries have met, and which are not tested.

A *crossing* is a delivery whose sender and receiver are on different nodes. A node is *tested* if it has had
a recent crossing to it, and usually also one from it (`canary.judge.crossings`). Each change is reported as
`NodesReached`, so that a shard with an untested node is not shown as healthy. `node_states.py` computes
that event from the crossings that are recorded here.

Configured nodes keep their canaries. If this agent sends on such a shard, the judge expects each heartbeat
on each node, and reports a missing one as failed or not judged. No node can then become untested unnoticed,
so the reports end once all are tested. A spot check (`canary check`) and a gate (`canary gate`) make no
reports for configured nodes, because they wait for the result of each route.
"""

from collections.abc import Callable, Mapping
from math import inf

import trio
from msgspec import structs

from canary.events import (
    UNKNOWN,
    Acked,
    EventHandlers,
    HeartbeatId,
    Labels,
    Live,
    Looked,
    NodesReached,
    Outcome,
    ProbeFact,
    Route,
    Tried,
)
from canary.fleet.node_states import NodeStates
from canary.fleet.nodes import Following
from canary.fleet.placement.answering import AnsweringNodes
from canary.fleet.placement.placements import Placements
from canary.fleet.reserve import Reserve
from canary.fleet.sender import ReportFact
from canary.judge.batches import Deliveries, Expected, ignore
from canary.judge.crossings import Crossings, LatestCrossing
from canary.judge.turns import STEP_S, check_limit_s
from canary.plan import Plan
from canary.supervision import keep_running


class CoverageCheck:
    """Records the crossings on each shard, and reports the changes to `tell`.

    Add `outputs` to those of the fleet. Call `announce` first, `start` before the first heartbeat, and
    `finish` last.
    """

    def __init__(
        self,
        plan: Plan,
        placements: Placements,
        following: Following,
        reserves: Mapping[str, Reserve],
        tell: ReportFact,
    ) -> None:
        self._config = plan.config
        self._tell = tell
        self._following = following
        self._states = NodeStates(plan, placements, following, reserves)
        self._answering = AnsweringNodes(plan, placements.met)
        self._sent_on_by_peers = {canary.shard for canary in plan.remote_senders}
        canaries = (*plan.canaries, *plan.remote_senders)
        self._configured_node = {canary.name: canary.node for canary in canaries if canary.node}
        """By canary. It replaces the name that the node reports, because a node need not report one."""
        self._crossings: dict[str, Crossings] = {}
        """For each shard that is still reported."""
        is_check_or_gate = plan.probe_rounds is not None
        for canary in plan.canaries:
            if not (canary.node and is_check_or_gate):
                self._crossings.setdefault(canary.shard, Crossings())
        self._latest_crossings = {
            canary.shard: LatestCrossing(plan.config.heartbeat.of(canary.shard).period_s)
            for canary in plan.canaries
            if canary.is_balanced
        }
        """For each shard behind a load balancer."""
        self._first_heartbeat: dict[str, HeartbeatId] = {}
        """By shard, the first heartbeat that has arrived."""
        self._reported: dict[str, NodesReached] = {}
        self._with_missing_heartbeat: set[str] = set()
        """The shards on which a heartbeat has been overdue. A spot check sends no further ones there."""
        self._began_at = inf

    @property
    def outputs(self) -> list[EventHandlers]:
        handlers = EventHandlers(
            {
                Expected: ignore,  # without a handler, this batch would come as one `Outcome` for each route
                Deliveries: self._note_deliveries,
                Outcome: self._note_outcome,
            }
        )
        if self._answering.has_balanced_shard:
            handlers[Acked] = handlers[Looked] = self._answering.note_answer
            handlers[Tried] = self._answering.note_failed_read
        return [handlers] if self._crossings else []

    async def announce(self) -> None:
        """Report that the nodes are not known yet, for each shard on which other agents send.

        Their heartbeats arrive before `start`. Without this report, the shard would look healthy although its
        nodes are not tested.
        """
        for name in sorted(self._sent_on_by_peers & self._crossings.keys()):
            min_nodes = self._config.shard(name).min_nodes
            await self._tell(NodesReached(name, trio.current_time(), (), min_nodes, is_searching=True))

    def start(self, nursery: trio.Nursery) -> None:
        self._began_at = trio.current_time()
        nursery.start_soon(keep_running, "coverage", self._keep_reporting)

    def finish(self, output: Callable[[NodesReached], None]) -> None:
        """Pass the last state of each shard to `output`, because the judge takes no further facts."""
        for shard in self._crossings:
            output(structs.replace(self._state_of(shard), at=trio.current_time()))

    def needs_heartbeats(self, name: str) -> bool:
        """Return True if a spot check should send more heartbeats on the shard `name` than it has planned.

        It does so for a limited time, while it has found no failure and may still test another node.
        """
        if (
            name not in self._crossings
            or name in self._with_missing_heartbeat
            or name in self._states.with_configured_nodes
        ):
            return False
        shard = self._config.shard(name)
        reached = self._state_of(name)
        nodes = {*reached.nodes, *reached.untested}
        untested = set(reached.untested)
        if shard.address_per_node:
            # Its canaries stay on their nodes during a spot check, so no other node can become tested.
            untested &= self._following.occupied_nodes(name)
        limit_s = check_limit_s(self._config, shard, len(nodes))
        return bool(untested) and trio.current_time() < self._began_at + limit_s

    async def _keep_reporting(self) -> None:
        while self._crossings:
            for shard in list(self._crossings):
                reached = self._state_of(shard)
                if reached != self._reported.get(shard):
                    self._reported[shard] = reached
                    await self._tell(structs.replace(reached, at=trio.current_time()))
                if self._judge_expects_each_node(shard) and not reached.untested:
                    del self._crossings[shard]
            await trio.sleep(STEP_S)

    def _judge_expects_each_node(self, shard: str) -> bool:
        return shard in self._states.with_configured_nodes and shard in self._states.with_own_senders

    def _state_of(self, shard: str) -> NodesReached:
        return self._states.of(shard, self._crossings[shard], self._latest_crossings.get(shard))

    def _note_deliveries(self, batch: Deliveries) -> None:
        arrivals = batch.arrivals
        if arrivals.heartbeat.shard in self._crossings:
            heartbeat = arrivals.heartbeat.id
            for index in batch.places:
                self._note_crossing(heartbeat, arrivals.routes[index], arrivals.labels[index], batch.at)

    def _note_outcome(self, outcome: Outcome) -> None:
        if outcome.live in (Live.OVERDUE, Live.MISSED):
            self._with_missing_heartbeat.add(outcome.labels.shard)
        elif outcome.live is Live.ARRIVED and outcome.labels.shard in self._crossings:
            self._note_crossing(outcome.heartbeat, outcome.route, outcome.labels, outcome.at)

    def _note_crossing(self, heartbeat: HeartbeatId, route: Route, labels: Labels, at: float) -> None:
        if labels.is_through_way_in:
            return  # both ends may be on one node
        if latest := self._latest_crossings.get(labels.shard):
            latest.note(heartbeat, labels, at)
        sender = self._configured_node.get(route.sender, labels.sender.node)
        receiver = self._configured_node.get(route.receiver, labels.receiver.node)
        # If the sender's node has no name, any receiver may be on that same node, and its delivery is no
        # crossing. So one heartbeat is not enough to test all nodes, and the shard's first does not count.
        is_first = self._first_heartbeat.setdefault(labels.shard, heartbeat) == heartbeat
        if sender != UNKNOWN or not is_first:
            self._crossings[labels.shard].note(sender, receiver, at)

    def note_probe(self, shard: str, probe: ProbeFact) -> None:
        """Count the node that a probe has reached behind a load balancer as found."""
        self._answering.note_probe(shard, probe)
