"""Adds to a failure of the heartbeats what the diagnosis does not have about its shards.

That is their topology, the number of open sessions, the nodes that have no canary or have left the shard,
those whose test account works elsewhere, and whether the failure makes only a ticket.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from canary.config import Config
from canary.events import Canary, CanaryName, FailureRecord, Kind, NodesReached, Rate, Topology, Visited
from canary.judge.listed import ListedNodes
from canary.judge.timeline import Timeline


class ShardFacts:
    """Pass each `NodesReached` to `observe`, each visit to `note_visit`, and each failure through `added_to`.

    `canaries` are those of this agent. `shard_of` also has the senders of other agents.
    """

    def __init__(
        self,
        config: Config,
        canaries: Iterable[Canary],
        shard_of: Mapping[CanaryName, str],
        listed: ListedNodes,
    ) -> None:
        self._shard_of = shard_of
        self._listed = listed
        self._topologies = _topologies(config, canaries)
        self._heartbeats = config.heartbeat
        self._slow_pages = config.detection.slow_pages
        self._reached: dict[str, NodesReached] = {}
        """The latest event of each shard."""
        self._visits: dict[CanaryName, Visited] = {}
        """The latest visit of each canary's own account that has had a result."""

    def observe(self, fact: NodesReached) -> None:
        self._reached[fact.shard] = fact

    def note_visit(self, visit: Visited) -> None:
        if visit.user in self._shard_of and visit.is_judged:
            self._visits[visit.user] = visit

    def added_to(self, failure: FailureRecord, timeline: Timeline) -> FailureRecord:
        topologies = {self._topologies.get(shard, Topology()) for shard in failure.shards}
        reached = [self._reached[shard] for shard in failure.shards if shard in self._reached]
        canaries = [name for name, shard in self._shard_of.items() if shard in failure.shards]
        connected = [name for name in canaries if timeline.session(name) is not None]
        # `failure.is_ticket` is True if all its alarms were `late`. With `slow_pages`, it pages all the same.
        is_only_slow = failure.is_ticket or self._is_of_slow_reads(failure)
        return replace(
            self._listed.with_left_nodes(failure),
            topology=topologies.pop() if len(topologies) == 1 else Topology(),
            is_ticket=is_only_slow and not self._slow_pages,
            sessions=len(connected),
            limit_code=next((nodes.limit_code for nodes in reached if nodes.limit_code), None),
            vacant_nodes=Rate(sum(nodes.vacant for nodes in reached), sum(nodes.known for nodes in reached)),
            cleared_nodes=self._cleared_nodes(canaries, failure.onset_wall, timeline),
            by_shard=tuple(self.added_to(part, timeline) for part in failure.by_shard),
        )

    def _cleared_nodes(
        self, canaries: Iterable[CanaryName], onset_wall: float, timeline: Timeline
    ) -> tuple[str, ...]:
        onset_at = onset_wall - timeline.wall_offset_s
        visits = (self._visits[name] for name in canaries if name in self._visits)
        cleared = (visit.user for visit in visits if visit.began_at >= onset_at and not visit.has_failed)
        return tuple(sorted({timeline.last_node_of(name) for name in cleared if name in timeline.canaries}))

    def _is_of_slow_reads(self, failure: FailureRecord) -> bool:
        """Return True if only reads fail, and these do succeed within the deadline.

        For failing reads, `late_s` is the time that they take. It is None if they do not succeed.
        """
        if set(failure.kinds) != {Kind.UNREADABLE} or not failure.late_s:
            return False
        return 0 < failure.late_s < self._heartbeats.slowest(failure.shards).deadline_s


def _topologies(config: Config, canaries: Iterable[Canary]) -> dict[str, Topology]:
    balanced = {canary.shard for canary in canaries if canary.is_balanced}
    return {
        shard.name: replace(shard.driver.topology, is_balanced=shard.name in balanced)
        for shard in config.shards
    }
