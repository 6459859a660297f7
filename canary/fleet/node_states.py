"""Computes the `NodesReached` of a shard: which nodes it has, which are untested, and which lack a canary.

`coverage.py` supplies the *crossings*, the deliveries from one node to another, and reports the result.
Which nodes there are depends on the kind of shard:

    with `address_per_node`    those that DNS or Kubernetes lists now, from `Following`
    with configured nodes      those in the configuration
    behind a load balancer     those that sessions have reported, from `Placements`. Its `met` has the nodes
                               that must be tested, and its `censuses` count them for `min_nodes`
"""

from collections.abc import Mapping
from typing import NamedTuple

import trio
from msgspec import structs

from canary.config import Shard
from canary.events import NodesReached
from canary.fleet.nodes import Following
from canary.fleet.placement.placements import Placements, Vacancy
from canary.fleet.reserve import Reserve
from canary.judge.coverage import must_cross
from canary.judge.crossings import Crossings, LatestCrossing, recent_s
from canary.plan import Plan


class _Nodes(NamedTuple):
    counted: tuple[str, ...]
    """The nodes that count for `min_nodes`."""
    untested: tuple[str, ...]
    """The nodes that lack a recent crossing."""


class NodeStates:
    """Reads the state of the other parts of the fleet, and keeps none of its own."""

    def __init__(
        self, plan: Plan, placements: Placements, following: Following, reserves: Mapping[str, Reserve]
    ) -> None:
        self._config = plan.config
        self._placements = placements
        self._following = following
        self._reserves = reserves
        self.with_own_senders = {canary.shard for canary in plan.canaries if canary.sends}
        """The shards on which this agent sends."""
        canaries = (canary for canary in (*plan.canaries, *plan.remote_senders) if not canary.is_at_way_in)
        self.with_configured_nodes = {canary.shard for canary in canaries if canary.node}

    def of(self, name: str, crossings: Crossings, latest: LatestCrossing | None) -> NodesReached:
        """Return the present state of a shard. Its time is 0, so that two states can be compared.

        `latest` is None unless the shard is behind a load balancer.
        """
        shard = self._config.shard(name)
        nodes = self._nodes(shard, crossings)
        reached = NodesReached(
            name,
            at=0.0,
            nodes=nodes.counted,
            min_nodes=shard.min_nodes,
            untested=nodes.untested,
            has_false_names=self._placements.met[name].has_false_names,
            stretch=self._reserves[name].stretch if name in self._reserves else 1.0,
            has_crossed=self._has_crossed(shard, latest) if latest else None,
        )
        if shard.address_per_node and self._following.is_list_outdated(name):
            reached = structs.replace(reached, is_list_outdated=True)
        if admission := self._placements.admissions.get(name):
            reached = structs.replace(reached, limit_code=admission.limit_code)
        vacancy = self._vacancy(shard)
        if vacancy.vacant > 0:
            return structs.replace(reached, known=vacancy.known, vacant=vacancy.vacant)
        return reached

    def _has_crossed(self, shard: Shard, latest: LatestCrossing) -> bool | None:
        has_false_names = self._placements.met[shard.name].has_false_names
        has_names = bool(self._placements.censuses[shard.name].nodes) and not has_false_names
        if not must_cross(shard.min_nodes, shard.unnamed_nodes, has_names):
            return None
        return latest.has_crossed and not has_false_names

    def _nodes(self, shard: Shard, crossings: Crossings) -> _Nodes:
        name = shard.name
        now = trio.current_time()
        recent_at = now - recent_s(self._config.heartbeat.of(name).period_s)
        if shard.address_per_node:
            nodes = self._following.listed_nodes(name)
        elif name in self.with_configured_nodes:
            nodes = tuple(sorted({entry.node for entry in shard.entries}))
        else:
            return self._nodes_behind_balancer(name, crossings, now, recent_at)
        untested = crossings.untested(nodes, recent_at, sends_through_them=name in self.with_own_senders)
        return _Nodes(nodes, untested)

    def _nodes_behind_balancer(self, name: str, crossings: Crossings, now: float, recent_at: float) -> _Nodes:
        census = self._placements.censuses[name]
        met = self._placements.met[name]
        # No count is reported while chance may explain a low one, or if the names are those of sessions.
        is_count_reliable = census.is_decided and not met.has_false_names
        # Some chats accept sends on other servers than those with sessions.
        untested = crossings.untested(met.nodes(now), recent_at, sends_through_them=met.accept_sends)
        return _Nodes(census.nodes if is_count_reliable else (), untested)

    def _vacancy(self, shard: Shard) -> Vacancy:
        if not shard.address_per_node:
            return self._placements.vacancy(shard.name)
        # This counts canaries and not sessions: the canary of a pod that is down has no session, but still
        # tests that pod.
        pods = len(self._following.listed_nodes(shard.name))
        canaries = len(shard.entries)  # a region has one planned canary for each entry
        if shard.name in self._reserves:
            canaries += self._reserves[shard.name].serving
        canaries -= self._following.unlisted_seats(shard.name)
        return Vacancy(known=pods, vacant=pods - canaries)
