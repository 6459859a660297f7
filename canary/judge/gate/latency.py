"""Compares the latency of the candidate with that of the baseline builds, on each path.

The *candidate* is the new build, and the *baseline* all others. A *path* (`Stratum`) leads from the build
that accepts a message to the build that delivers it, within one node or between two.

Each message of a path is paired with the latest message between baseline nodes of the same shard that this
path has not used yet. Only deliveries between the same regions are compared, so distances cancel out. A
comparison scores +1 if the candidate is slower by more than the tolerance, -1 if it is faster by as much, and
else 0. Builds of equal speed have the mean score 0, however much their latencies vary. The mean score is the
*slow share*.

Two e-values each try to refute a hypothesis. They begin at 1. Each *bet* multiplies them by
1 + stake * gain, where the gain is how far the score lies beyond the hypothesis. While that holds, an e-value
ever reaches `BOUND` with a chance of at most 1/`BOUND` (Ville's inequality).

*   *Against the candidate.* Hypothesis: the slow share is at most `SLOW_TOLERATED` on every path. All
    messages of a period are one bet, so that a pause of a few seconds cannot decide. The warm-up of a node
    does not count.
*   *For the candidate*, on each path. Hypothesis: the slow share is at least `SLOW_EXCLUDED`. It is the mean
    of an e-value from all messages and one from those after the warm-up, so that a slow start delays the
    promotion only a little.
"""

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import floor
from statistics import fmean, median
from typing import NamedTuple

from canary.events import Labels
from canary.judge.gate.evidence import BOUND, EVIDENCE_MAX, Stratum

TOLERANCE_S = 0.1
"""The default of `--latency-tolerance`."""

SLOW_TOLERATED, SLOW_EXCLUDED = 0.05, 0.2
"""The slow share of a good build at most, and of a bad one at least."""

WARM_UP_S = 10.0
"""For this long after a node was first seen with its build, its caches may be cold."""

BASELINE_KEPT = 8
"""So many messages of the baseline wait for a partner in each shard."""

STAKES_AGAINST, STAKES_FOR = (0.3, 0.9), (0.3, 0.7, 1.2)
"""Each e-value is the mean over these stakes. The worst score leaves a positive factor with each of them."""


class TimedDelivery(NamedTuple):
    """The arrival of a message at one receiver."""

    labels: Labels
    latency_s: float


class _BaselineMessage(NamedTuple):
    deliveries: Sequence[TimedDelivery]
    used_by: set[Stratum]
    """The paths that have paired a message with it."""


@dataclass(frozen=True, slots=True)
class ComparedLatency:
    """The latency on one path through the candidate, and that of the baseline deliveries paired with it."""

    messages: int
    median_ms: float
    baseline_median_ms: float
    slow_share: float
    """The share of deliveries that were slower than the baseline by more than the tolerance, less the share
    that were faster by as much."""
    is_within_tolerance: bool
    """True if a slow share of `SLOW_EXCLUDED` or more is excluded."""


class LatencyTest:
    """The two e-values of one path. Add the pairs of messages in the order of sending."""

    def __init__(self, tolerance_s: float) -> None:
        self._tolerance_s = tolerance_s
        self._against = [1.0] * len(STAKES_AGAINST)
        self._for_all = [1.0] * len(STAKES_FOR)
        self._for_warm = [1.0] * len(STAKES_FOR)
        """These three have an e-value for each stake. The last one leaves out the warm-up."""
        self._slot = 0
        """The number of the latest period."""
        self._slot_scores: list[float] = []
        """The scores of the latest period, on which no bet against the candidate was made yet."""
        self._scores: list[float] = []
        self._pairs: list[tuple[float, float]] = []
        """All scores and latencies, for `result`."""

    def add(self, pairs: Sequence[tuple[float, float]], slot: int, is_warm: bool) -> None:
        """Add one message. `slot` is the number of its period, and `is_warm` is False during the warm-up.

        `pairs` has latencies of the candidate, each with one of the baseline.
        """
        score = fmean([self._score(candidate_s, baseline_s) for candidate_s, baseline_s in pairs])
        self._scores.append(score)
        self._pairs += pairs
        self._for_all = _bet(self._for_all, STAKES_FOR, SLOW_EXCLUDED - score)
        if not is_warm:
            return
        self._for_warm = _bet(self._for_warm, STAKES_FOR, SLOW_EXCLUDED - score)
        if slot > self._slot and self._slot_scores:
            self._against = _bet(self._against, STAKES_AGAINST, fmean(self._slot_scores) - SLOW_TOLERATED)
            self._slot_scores = []
        self._slot = max(slot, self._slot)
        self._slot_scores.append(score)

    def _score(self, candidate_s: float, baseline_s: float) -> int:
        if candidate_s > baseline_s + self._tolerance_s:
            return 1
        if baseline_s > candidate_s + self._tolerance_s:
            return -1
        return 0

    @property
    def evidence_against(self) -> float:
        return fmean(self._against)

    @property
    def is_within_tolerance(self) -> bool:
        return fmean([*self._for_all, *self._for_warm]) >= BOUND

    def result(self) -> ComparedLatency:
        candidate_ms = round(1000 * median(candidate_s for candidate_s, _ in self._pairs), 1)
        baseline_ms = round(1000 * median(baseline_s for _, baseline_s in self._pairs), 1)
        share = round(fmean(self._scores), 3)
        return ComparedLatency(len(self._scores), candidate_ms, baseline_ms, share, self.is_within_tolerance)


class LatencyComparison:
    """Pairs the messages of each path with those of the baseline. A path has a test once it has a pair."""

    def __init__(self, tolerance_s: float, period_s: float) -> None:
        self.tests = defaultdict[Stratum, LatencyTest](lambda: LatencyTest(tolerance_s))
        self._period_s = period_s
        self._baseline: dict[str, deque[_BaselineMessage]] = {}
        """By shard, the latest messages between baseline nodes, newest first."""
        self._first_seen_at: dict[tuple[str, str], float] = {}
        """By node and build."""

    def add(
        self,
        due_at: float,
        paths: Mapping[Stratum, Sequence[TimedDelivery]],
        baseline: Sequence[TimedDelivery],
    ) -> None:
        """Add the deliveries of one message: those on each path, and those between baseline nodes."""
        if baseline:
            kept = self._baseline.setdefault(baseline[0].labels.shard, deque(maxlen=BASELINE_KEPT))
            kept.appendleft(_BaselineMessage(baseline, set()))
        for path, deliveries in paths.items():
            is_warm = due_at >= self._note_nodes(deliveries, due_at) + WARM_UP_S
            for baseline_deliveries, used_by in self._baseline.get(deliveries[0].labels.shard, ()):
                if path in used_by:
                    continue
                pairs = _pairs(deliveries, baseline_deliveries)
                if pairs:
                    used_by.add(path)
                    self.tests[path].add(pairs, floor(due_at / self._period_s), is_warm)
                    break

    def _note_nodes(self, deliveries: Sequence[TimedDelivery], due_at: float) -> float:
        """Record the new nodes of the deliveries. Return when the newest of their nodes was first seen."""
        ends = [end for labels, _ in deliveries for end in (labels.sender, labels.receiver)]
        return max([self._first_seen_at.setdefault((end.node, end.build), due_at) for end in ends])


def _pairs(
    deliveries: Sequence[TimedDelivery], baseline: Sequence[TimedDelivery]
) -> list[tuple[float, float]]:
    """Pair the latency of each delivery with those of the baseline between the same regions.

    A delivery between nodes has one hop more than one within a node, so partners with the same hops are
    preferred. A single baseline node has no deliveries between nodes.
    """
    pairs = []
    for labels, latency_s in deliveries:
        regions = _regions(labels)
        same_regions = [partner for partner in baseline if _regions(partner.labels) == regions]
        same_hops = [partner for partner in same_regions if partner.labels.same_node == labels.same_node]
        pairs += [(latency_s, partner.latency_s) for partner in same_hops or same_regions]
    return pairs


def _regions(labels: Labels) -> tuple[str, str]:
    return labels.sender.region, labels.receiver.region


def _bet(bets: Sequence[float], stakes: Sequence[float], gain: float) -> list[float]:
    return [min(bet * (1 + stake * gain), EVIDENCE_MAX) for bet, stake in zip(bets, stakes, strict=True)]
