"""Decides whether the network explains a failure. That changes an alert's text, and never the alarm.

A *path* here is the way from this agent to a shard. The fleet reads TCP's counters every few seconds, and
reports a `PathMeasured`. That has one *sample* for each address of the shard, in one of these states:

    WORKING      packets are acknowledged, and data comes back
    UNANSWERED   no packet is acknowledged
    STUCK        the packets of some connections are not acknowledged, while those of others are
    MUTE         packets are acknowledged, and no data comes back, as from a frozen process

Begin with `Paths.evidence`. It selects the measurements around a failure, and returns the first of the
`FINDINGS` that fits them. A path may always lose some packets. So a loss counts only if it is large enough
for the share of messages that fails.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from statistics import median

from msgspec.structs import replace

from canary.events import (
    AddressPath,
    Canary,
    Conjunction,
    FailureRecord,
    Kind,
    NodesListed,
    PathEvidence,
    PathFinding,
    PathMeasured,
    PathState,
    Rate,
)
from canary.judge.place.scope import conditions
from canary.judge.record.outline import Outline

LATEST = 3
"""So many measurements stand for the present."""

SLIGHT_LOSS, HEAVY_LOSS = 0.01, 0.1
"""The shares of resent packets from which messages may be late, and from which they may miss a deadline."""

LATE_PER_LOSS, FAILED_PER_LOSS = 15, 3
"""A loss of packets explains at most this multiple of late messages, and of failed ones: a loss of 2 %
explains that 30 % are late. A message needs several packets, and it waits behind earlier messages."""

SLOWER_FACTOR, SLOWER_S = 1.3, 0.1
"""A round trip has grown if it has by this factor, and by this time."""

TIMEOUTS_FROM_S = 1.0
"""A grown round trip below this explains only late messages, and no other kind of failure."""

HELD = (PathState.UNANSWERED, PathState.STUCK)
"""The states in which data waits in the connections to an address."""


class PathWindow:
    """A failure, and the measurements of one of its shards at that time. There is at least one."""

    def __init__(
        self, failure: Outline, measured: Sequence[PathMeasured], usual_s: float, is_balanced: bool
    ) -> None:
        self._failure = failure
        self._measured = measured
        self._is_balanced = is_balanced
        self._samples = samples_of(measured)
        self._latest_samples = measured[-1].addresses
        self._states = Counter(sample.state for sample in self._samples)
        self.usual_s = usual_s
        """The round trip before the failure, or 0 if it is unknown."""
        self.round_trip_s = median_round_trip_s(measured[-LATEST:])
        self.resent_share = resent_share_of(measured)
        self.unanswered = tuple(_addresses_in(PathState.UNANSWERED, self._latest_samples))
        """The addresses that acknowledge nothing in the latest measurement."""

    def finding(self) -> PathFinding | None:
        for finding, fits in FINDINGS.items():
            if fits(self):
                return finding
        return None

    def is_unreachable(self) -> bool:
        """Return True if no address has acknowledged packets for a quarter of the time, or none does now."""
        cut_off = [measurement for measurement in self._measured if _is_cut_off(measurement)]
        if len(cut_off) >= len(self._measured) / 4:
            return True
        # Under heavy loss, all connections wait for a moment now and then. So a single measurement is enough
        # only without such loss.
        return _is_cut_off(self._measured[-1]) and self.resent_share < HEAVY_LOSS

    def is_mute(self) -> bool:
        """Return True if each address has recently acknowledged data without sending any."""
        mute = _addresses_in(PathState.MUTE, samples_of(self._measured[-LATEST:]))
        return all(sample.name in mute for sample in self._latest_samples)

    def is_slow(self) -> bool:
        has_grown = self.round_trip_s > max(SLOWER_FACTOR * self.usual_s, self.usual_s + SLOWER_S)
        is_enough = self._failure.kind is Kind.LATE or self.round_trip_s > TIMEOUTS_FROM_S
        return self.usual_s > 0 and has_grown and is_enough and not self._points_to_chat()

    def is_lossy(self) -> bool:
        """Return True if enough packets are resent for the share of messages that is late or fails.

        If 60 % are late, that needs 60 / 15 = 4 % of the packets. If 60 % fail, it needs 60 / 3 = 20 %.
        """
        if self._failure.kind is Kind.LATE:
            needed_share = max(SLIGHT_LOSS, self._failed_share() / LATE_PER_LOSS)
        else:
            needed_share = max(HEAVY_LOSS, self._failed_share() / FAILED_PER_LOSS)
        return self.resent_share >= needed_share and not self._points_to_chat()

    def is_stuck(self) -> bool:
        """Return True if single connections hang, and enough of them for the share that fails."""
        if not self._states[PathState.STUCK]:
            return False
        if self._is_balanced and self._names_a_node():
            return False  # a load balancer that forwards packets shows a dead node in the same way
        held_share = sum(self._states[state] for state in HELD) / self._states.total()
        needed_share = max(HEAVY_LOSS, self._failed_share() / FAILED_PER_LOSS)
        return held_share >= needed_share and not self._points_to_chat()

    def is_partly_unreachable(self) -> bool:
        """Return True if an address has acknowledged nothing for most of the time, unlike the others."""
        has_lasted = any(self._is_mostly(address, PathState.UNANSWERED) for address in self.unanswered)
        # Another address must have worked for most of the time, and not only now. After a NAT has forgotten
        # all connections, the addresses answer again one by one, and the last would look like the only faulty
        # one.
        answering = [sample.name for sample in self._latest_samples if sample.name not in self.unanswered]
        another_works = any(not self._is_mostly(address, *HELD) for address in answering)
        return has_lasted and another_works and self.resent_share < HEAVY_LOSS

    def _is_mostly(self, address: str, *states: PathState) -> bool:
        matching = [sample for sample in self._samples if sample.name == address and sample.state in states]
        return len(matching) >= len(self._measured) / 2

    def _points_to_chat(self) -> bool:
        """Return True if the failure has a trait that the network between agent and chat cannot cause."""
        is_between_nodes = ("same_node", "no") in conditions(self._failure.scope)
        # A `MUTE` server has received the packets, so its process hangs. One such sample in three
        # measurements is enough.
        is_frozen = self._states[PathState.MUTE] >= len(self._measured) / 3
        has_groups = bool(self._failure.pattern and self._failure.pattern.groups)
        return is_between_nodes or has_groups or is_frozen

    def _names_a_node(self) -> bool:
        return any(key.endswith((".node", ".build")) for key, _ in conditions(self._failure.scope))

    def _failed_share(self) -> float:
        """Return the present share of failed deliveries. For late ones, or without it, that of the scope."""
        failure = self._failure
        if failure.current.total and failure.kind is not Kind.LATE:
            return failure.current.share
        return Rate.sum_of([*(rule.inside for rule in failure.scope.rules), failure.scope.outside]).share


def samples_of(measured: Iterable[PathMeasured]) -> list[AddressPath]:
    return list(chain.from_iterable(measurement.addresses for measurement in measured))


def _addresses_in(state: PathState, samples: Iterable[AddressPath]) -> list[str]:
    return [sample.name for sample in samples if sample.state is state]


def _is_cut_off(measurement: PathMeasured) -> bool:
    return all(sample.state is PathState.UNANSWERED for sample in measurement.addresses)


def resent_share_of(measured: Iterable[PathMeasured]) -> float:
    return Rate.sum_of(Rate(sample.resent, sample.packets) for sample in samples_of(measured)).share


def median_round_trip_s(measured: Iterable[PathMeasured]) -> float:
    """Return 0 if none is known."""
    round_trips_s = [sample.round_trip_s for sample in samples_of(measured) if sample.round_trip_s]
    return median(round_trips_s) if round_trips_s else 0.0


FINDINGS: dict[PathFinding, Callable[[PathWindow], bool]] = {
    PathFinding.MUTE: PathWindow.is_mute,
    PathFinding.UNREACHABLE: PathWindow.is_unreachable,
    PathFinding.PARTLY_UNREACHABLE: PathWindow.is_partly_unreachable,
    PathFinding.SLOW: PathWindow.is_slow,
    PathFinding.LOSSY: PathWindow.is_lossy,
    PathFinding.STUCK: PathWindow.is_stuck,
}
"""The first row that fits decides. `MUTE` and `PARTLY_UNREACHABLE` do not by themselves point to the network
(`PathEvidence.points_to_network`)."""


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

    def evidence(self, failure: Outline, earlier: PathEvidence | None) -> PathEvidence | None:
        """Return what the paths show about an incident, or None if they show nothing or its shards disagree.

        `earlier` is the previous result. It stays once the failure has stopped, or without new measurements.
        """
        if not {failure.kind, *failure.also} <= BY_A_NETWORK:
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

    def _of_shard(self, shard: str, failure: Outline, earlier: PathEvidence | None) -> PathEvidence | None:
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


def is_same_network_fault(before: PathEvidence | None, after: PathEvidence | None) -> bool:
    """Return True if a bad network explains both states, and has not failed completely in between.

    That is no escalation: chance decides whether a lost packet delays a message or ends a session.
    """
    if not (before and before.points_to_network and after and after.points_to_network):
        return False
    was_unreachable = before.finding is PathFinding.UNREACHABLE
    is_unreachable = after.finding is PathFinding.UNREACHABLE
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
