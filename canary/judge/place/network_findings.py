"""Decides what TCP's counters show about the network between this agent and one shard during a failure.

A measurement (`PathMeasured`) has one *sample* for each address of the shard, in one of these states:

    WORKING      packets are acknowledged, and data comes back
    UNANSWERED   no packet is acknowledged
    STUCK        the packets of some connections are not acknowledged, while those of others are
    MUTE         packets are acknowledged, and no data comes back, as from a frozen process

`network.py` calls `PathWindow.finding`, which returns the first of the `FINDINGS` that fits. A path may
always lose some packets. So a loss counts only if it is large enough for the share of messages that fails.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from statistics import median

from canary.events import AddressPath, FailureRecord, Kind, PathFinding, PathMeasured, PathState, Rate
from canary.judge.place.scope import conditions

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
        self, failure: FailureRecord, measured: Sequence[PathMeasured], usual_s: float, is_balanced: bool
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
