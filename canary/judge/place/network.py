"""Decides whether the network explains a failure. That changes an alert's text, and never the alarm.

A *path* here is the way from this agent to a shard. The fleet reads TCP's counters every few seconds, and
reports a `PathMeasured`. That has one sample for each address of the shard, with its round trip and its
resent packets.

Begin with `Paths.evidence`. It selects the measurements around a failure, and `network_findings.py` decides
what they show, such as a lossy or a slow path.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec.structs import replace

from canary.events import (
    Canary,
    Conjunction,
    FailureRecord,
    Kind,
    NodesListed,
    PathEvidence,
    PathFinding,
    PathMeasured,
    PathState,
)
from canary.judge.place.network_findings import (
    HEAVY_LOSS,
    PathWindow,
    median_round_trip_s,
    resent_share_of,
    samples_of,
)

BY_A_NETWORK = frozenset(
    {
        Kind.LATE,
        Kind.UNDELIVERED,
        Kind.UNACKED,
        Kind.REJECTED,
        Kind.DETACHED,
        Kind.UNCONNECTABLE,
        Kind.UNREADABLE,
        Kind.UNMEASURED,
    }
)
"""The kinds of failure that a network can cause."""

KEPT = 60
"""The measurements that are kept of each shard: one to five minutes."""

BEFORE_S, AFTER_S = 30.0, 8.0
"""Measurements count from so long before the last failure until so long after it.

Before: after an interruption of the network, TCP may wait as long again until it resends, so tests still fail
when the path works. After: a failure is dated by its due time, and shows in TCP some seconds later.
"""

BACKLOG_S = 60.0
"""A connection that has lost many packets may lag for so long afterwards, because TCP backs off."""


class Paths:
    """The recent measurements of the paths from this agent to its shards.

    Pass each `PathMeasured` to `observe`, and each list of nodes from DNS to `observe_listed`.
    """

    def __init__(self, canaries: Iterable[Canary] = (), wall_offset_s: float = 0.0) -> None:
        self._wall_offset_s = wall_offset_s
        self._measured = defaultdict[str, deque[PathMeasured]](lambda: deque(maxlen=KEPT))
        self._canaries = tuple(canaries)
        self._shards_without_nodes: set[str] = set()
        """Those for which DNS lists no address now. They get no evidence."""

    def observe(self, event: PathMeasured) -> None:
        if event.addresses:
            self._measured[event.shard].append(event)

    def observe_listed(self, listing: NodesListed) -> None:
        """Forget the paths to the nodes that are gone. DNS may have listed them long after their end."""
        kept = list(self._measured.pop(listing.shard, ()))
        if not listing.addresses:
            self._shards_without_nodes.add(listing.shard)
            return
        self._shards_without_nodes.discard(listing.shard)
        for measured in kept:
            paths = tuple(path for path in measured.addresses if path.name not in listing.left)
            self.observe(replace(measured, addresses=paths))

    def is_by_network(self, kind: Kind, place: Conjunction, shards: Sequence[str], last_at: float) -> bool:
        """Return True if the network explains failures up to `last_at`, so that they hit `place` by chance.

        Heavy loss of packets explains any place. Stuck connections explain single canaries, but no node.
        """
        if kind not in BY_A_NETWORK or ("same_node", "no") in place:
            return False
        measured: list[PathMeasured] = []
        for shard in shards:
            measured += self._between(shard, last_at - BACKLOG_S, last_at + AFTER_S)
        if resent_share_of(measured) >= HEAVY_LOSS:
            return True
        is_stuck = any(sample.state is PathState.STUCK for sample in samples_of(measured))
        is_single_canary = {key for key, _ in place} in ({"sender"}, {"receiver"})
        return is_stuck and is_single_canary

    def evidence(self, failure: FailureRecord, earlier: PathEvidence | None) -> PathEvidence | None:
        """Return what the paths show about an incident, or None if they show nothing or its shards disagree.

        `earlier` is the previous result. It stays once the failure has stopped, or without new measurements.
        """
        if not {failure.kind, *failure.also} <= BY_A_NETWORK or failure.node_ticket:
            return None
        if self._shards_without_nodes.intersection(failure.shards):
            return None
        if failure.has_stopped:
            return earlier
        first, *further = (self._of_shard(shard, failure, earlier) for shard in failure.shards)
        if first is None:
            return None
        for evidence in further:
            if evidence is None or evidence.points_to_network != first.points_to_network:
                return None
        return first

    def _of_shard(
        self, shard: str, failure: FailureRecord, earlier: PathEvidence | None
    ) -> PathEvidence | None:
        onset_at = failure.onset_wall - self._wall_offset_s
        last_at = (failure.last_failure_wall or failure.opened_wall) - self._wall_offset_s
        measured = self._between(shard, max(onset_at, last_at - BEFORE_S), last_at + AFTER_S)
        if not measured:
            return earlier
        usual_s = self._usual_round_trip_s(shard, onset_at, earlier)
        canaries = [canary for canary in self._canaries if canary.shard == shard]
        window = PathWindow(failure, measured, usual_s, any(canary.is_balanced for canary in canaries))
        finding = window.finding()
        if finding is None:
            return None
        regions = tuple(sorted({canary.region for canary in canaries}))
        return PathEvidence(
            finding, regions, window.unanswered, window.resent_share, window.round_trip_s, usual_s
        )

    def _usual_round_trip_s(self, shard: str, onset_at: float, earlier: PathEvidence | None) -> float:
        # The first value stays, because the measurements from before the onset are soon dropped (`KEPT`).
        if earlier and earlier.usual_round_trip_s:
            return earlier.usual_round_trip_s
        before_onset = [measurement for measurement in self._measured[shard] if measurement.at < onset_at]
        return median_round_trip_s(before_onset)

    def _between(self, shard: str, after_at: float, until_at: float) -> list[PathMeasured]:
        return [measurement for measurement in self._measured[shard] if after_at < measurement.at <= until_at]


def is_same_network_fault(before: FailureRecord, after: FailureRecord) -> bool:
    """Return True if a bad network explains both states, and has not failed completely in between.

    That is no escalation: chance decides whether a lost packet delays a message or ends a session.
    """
    if not (before.network_cause and after.network_cause):
        return False
    was_unreachable = before.network_cause.finding is PathFinding.UNREACHABLE
    is_unreachable = after.network_cause.finding is PathFinding.UNREACHABLE
    return was_unreachable or not is_unreachable


def common_evidence(records: Sequence[FailureRecord]) -> PathEvidence | None:
    """Return the evidence of several agents as one, or None if they disagree.

    `records` has the failure as each agent sees it, with its evidence in `path`. An agent without evidence
    agrees if only messages between regions fail there, which the network of another agent may explain.
    """
    found = [record.path for record in records if record.path]
    if not found or not all(record.path or _is_between_regions(record) for record in records):
        return None
    if len({evidence.points_to_network for evidence in found}) > 1:
        return None
    regions = set(chain.from_iterable(evidence.regions for evidence in found))
    return replace(found[0], regions=tuple(sorted(regions)))


def _is_between_regions(failure: FailureRecord) -> bool:
    places = [dict(place) for place in failure.scope.places]
    if not places:
        return False
    return all("sender.region" in place or place.get("same_region") == "no" for place in places)
