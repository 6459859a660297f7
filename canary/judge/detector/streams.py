"""Keeps the scores of one kind of failure on a shard: one stream for each group of routes, with its weight.

`LiveStreams` scores heartbeats that are missing or still silent. `TrialStreams` scores everything else that
can fail, such as a send or a session, after it has failed. `budget.py` defines the groups and their weights.

The arithmetic is in `evidence.py`. Each round changes a stream's score by its *surprise*:

    0         all went well. A raised score falls
    1         no evidence yet, as for a heartbeat that was just sent
    above 1   a failure, or a long silence: 1000 if a healthy shard has it once in 1000 rounds
    None      the round is left out, because none of the group's heartbeats can be judged

A stream tests five loss rates at once, so its `Scores` are five numbers. `bet` applies one surprise to them,
and `mean` makes the one score. Without failures, the five are `START` and the score is `HEALTHY`, about 25.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import repeat
from typing import NamedTuple

from canary.events import Aspect, Route, Trial
from canary.judge.detector.budget import RARE, Group
from canary.judge.detector.evidence import (
    HEALTHY,
    START,
    Miss,
    RoundCounter,
    Scores,
    SlotCounter,
    Stream,
    bet,
    mean,
)
from canary.judge.detector.latencies import EXCEEDED
from canary.judge.detector.rounds import SETTLED, Round, SilenceCutoff

ROUTE_EVIDENCE_MIN = 3600.0
"""A route is listed in an alarm from this score on: two misses in a row at 0.1 % tolerated loss, not one."""


@dataclass(frozen=True, slots=True)
class StreamReading:
    """What one stream shows, for an alarm."""

    group: Group
    weight: float
    score: float
    """The evidence that the group fails."""
    onset_at: float
    loss: float
    """Estimated share of failed trials since the onset."""


def failing_routes(readings: Iterable[StreamReading]) -> tuple[Route, ...]:
    """Return the routes whose own score reaches `ROUTE_EVIDENCE_MIN`, the strongest evidence first."""
    scores = {}
    for reading in readings:
        if reading.group.single and reading.score >= ROUTE_EVIDENCE_MIN:
            for route in reading.group.routes:
                scores[route] = reading.score
    return tuple(sorted(scores, key=lambda route: -scores[route]))


class LiveGroup(NamedTuple):
    """A group of routes on which missing heartbeats are watched. Shards of one size have equal groups."""

    places: tuple[int, ...]
    """The indexes of the routes in a `Round`."""
    weight: float
    """The group's share of the false-alarm budget."""
    single: bool
    """True for one route, and False for several, such as all of one sender."""


class LiveStreams:
    """The scores for missing heartbeats in one shard, one for each group of routes.

    A round is one heartbeat on every route. It changes the scores once its result is final. Heartbeats that
    are still awaited are included whenever the scores are read, by how long they have been silent.
    """

    __slots__ = ("_groups", "_streams", "good_rounds")

    def __init__(self, groups: Sequence[LiveGroup]) -> None:
        self.good_rounds = RoundCounter()
        """Counts the rounds in which all heartbeats of the shard arrived. All streams share it."""
        self._groups = groups
        self._streams: list[Stream] = []
        """The stream of each group. To save memory, it is empty while all groups are healthy."""

    def regroup(self, groups: Sequence[LiveGroup], earlier: Iterable[int | None]) -> None:
        """Watch other groups. `earlier` has the index that each had before, or None for a new one."""
        self._groups = groups
        if self._streams:
            self._streams = [self._healthy() if index is None else self._streams[index] for index in earlier]

    def fold(self, round_: Round) -> None:
        """Add a round with a final result."""
        if round_.arrived == len(round_.live):
            self.good_rounds.number += 1
            return
        if not self._streams:
            self._streams = [self._healthy() for _ in self._groups]
        for group, stream in self._groups_with_streams():
            surprise = round_.surprise(group.places, SETTLED)
            # Some heartbeat of the shard has not arrived, so `good_rounds` lacks this round. A group that was
            # spared must count it by itself.
            if surprise == 0:
                stream.good()
            elif surprise is not None:
                stream.bad(surprise, *round_.missing(group.places))

    def scores(self, rounds: Collection[Round], cutoff: SilenceCutoff) -> list[Scores]:
        """Return the scores of each group, including `rounds`, which have no final result yet."""
        of_groups = []
        for group, stream in self._groups_with_streams():
            scores = stream.scores() if self._streams else START
            for round_ in rounds:
                surprise = round_.surprise(group.places, cutoff)
                if surprise is not None:
                    scores = bet(scores, surprise)
            of_groups.append(scores)
        return of_groups

    def evidence(self, rounds: Collection[Round], cutoff: SilenceCutoff) -> float:
        """Return the weighted sum of `scores`."""
        scored = zip(self._groups, self.scores(rounds, cutoff), strict=True)
        return sum([group.weight * mean(scores) for group, scores in scored])

    def read(
        self, rounds: Collection[Round], cutoff: SilenceCutoff, routes: Sequence[Route]
    ) -> list[StreamReading]:
        """Return the score and the onset of each group. `routes` has the route at each place."""
        readings = []
        all_scores = self.scores(rounds, cutoff)
        for (group, stream), scores in zip(self._groups_with_streams(), all_scores, strict=True):
            members = tuple([routes[place] for place in group.places])
            onset_at, loss = stream.onset(_open_misses(rounds, group, cutoff), len(members))
            # A reading needs only the routes and `single`, so this group has no `names`.
            with_routes = Group((), members, len(members), group.single)
            readings.append(StreamReading(with_routes, group.weight, mean(scores), onset_at, loss))
        return readings

    def forget_healthy(self) -> None:
        """Free the memory of the scores if all groups have recovered."""
        if all(stream.calm for stream in self._streams):
            self._streams = []

    def _groups_with_streams(self) -> Iterator[tuple[LiveGroup, Stream]]:
        """Pair each group with its stream. While `_streams` is empty, all share a temporary one."""
        return zip(self._groups, self._streams or repeat(self._healthy()), strict=False)

    def _healthy(self) -> Stream:
        return Stream(self.good_rounds, since=self.good_rounds.number)


def _open_misses(rounds: Iterable[Round], group: LiveGroup, cutoff: SilenceCutoff) -> list[Miss]:
    """Return those of the unfinished `rounds` that are evidence against the group, numbered from 1."""
    misses = []
    number = 0
    for round_ in rounds:
        surprise = round_.surprise(group.places, cutoff)
        if surprise is None:
            continue
        number += 1
        # A silence that is still normal has the surprise 1. It is a round, but no miss.
        if surprise > 1:
            due_at, missing = round_.missing(group.places)
            misses.append(Miss(number, due_at, missing, surprise))
    return misses


@dataclass(eq=False, slots=True)
class _TrialStream:
    group: Group
    weight: float
    stream: Stream
    slot: int = -1
    """Slot of its last failure. A slot is one round, so it fails once, however many of its trials do."""


class TrialStreams:
    """A score for each group of routes or canaries, for one kind of failure on one shard.

    A group gets a score of its own with its first failure. All other groups have the score of a healthy
    group.
    """

    def __init__(self, weights: dict[Group, float], tolerated: float) -> None:
        self.weights = weights
        self._groups = {group.names: group for group in weights}
        self._tolerated = tolerated
        self._begun: dict[tuple[str, ...], _TrialStream] = {}
        """The streams that have had a failure, by the names of their group and the `part` of `fail`."""

    def __len__(self) -> int:
        return len(self._begun)

    def regroup(self, weights: dict[Group, float]) -> None:
        """Watch other groups. Those that keep their names keep their scores."""
        self._groups = {group.names: group for group in weights}
        self._begun = {key: begun for key, begun in self._begun.items() if begun.group.names in self._groups}
        for begun in self._begun.values():
            group = self._groups[begun.group.names]
            # Scale with the group's weight, so that the stream keeps its `share` of it (see `fail`). The old
            # weight is 0 for a kind without a budget, such as `late` in the judge of a function.
            begun.weight = begun.weight * weights[group] / (self.weights[begun.group] or 1.0)
            begun.group = group
        self.weights = weights

    def is_healthy(self) -> bool:
        return all(begun.stream.calm for begun in self._begun.values())

    def probability(self, event: Trial) -> float:
        """Return the probability that a check like this one fails on a healthy shard.

        The lower it is, the fewer failures raise an alarm.
        """
        if event.violation or event.is_persistent:
            # The shard broke its protocol, or the failure repeats in a way that chance does not explain.
            # The tolerated loss covers neither.
            probability = RARE
        elif event.is_slow:
            # The call worked, but took longer than its learned 99 % quantile. 2 % of healthy calls may.
            probability = EXCEEDED[-1]
        else:
            probability = self._tolerated
        # The bound on false alarms needs a mean surprise of at most 1 on a healthy shard. One way to fail
        # uses all of that: P times 1/P. A session has two ways in one stream, an ordinary end and a
        # violation. Doubling P halves the surprise of each, so that the mean is 1 again.
        return 2 * probability if event.aspect is Aspect.SESSION else probability

    def fail(
        self,
        names: tuple[str, ...],
        slots: SlotCounter,
        slot: int,
        due_at: float,
        probability: float,
        part: str = "",
        share: float = 1.0,
    ) -> float:
        """Record a failure, and return the new weighted score of the group, or 0 if the group is not watched.

        `slots` counts the slots of the schedule in which the group was checked, including this `slot`.
        `probability` is that of the failure on a healthy shard. A group can have several streams, such as
        "q95" and "q99" for latency. `part` then names the stream, and `share` is its part of the weight.
        """
        group = self._groups.get(names)
        if group is None:
            return 0.0
        begun = self._begun.get((*names, part))
        if begun is None:
            # `slots` has counted the failed slot already, so the stream begins one slot earlier.
            stream = Stream(slots, since=slots.number - 1)
            begun = self._begun[*names, part] = _TrialStream(group, share * self.weights[group], stream)
        if slot > begun.slot:
            begun.slot = slot
            # The group fails if any of its trials does: with 3 members and a probability of 0.001, the
            # surprise is 1 / 0.003. `counted` keeps this slot from also counting as a good one.
            begun.stream.bad(1 / (group.members * probability), due_at, counted=True)
        return begun.weight * mean(begun.stream.scores())

    def evidence(self) -> float:
        """Return the weighted sum of all groups' scores, and remove the groups that are healthy again."""
        for key in [key for key, begun in self._begun.items() if begun.stream.calm]:
            del self._begun[key]
        # Count every group as healthy, and then add what the groups with failures have beyond that.
        if_healthy = HEALTHY * sum(self.weights.values())
        excess = [begun.weight * (mean(begun.stream.scores()) - HEALTHY) for begun in self._begun.values()]
        return if_healthy + sum(excess)

    def read(self) -> list[StreamReading]:
        readings = []
        for begun in self._begun.values():
            score = mean(begun.stream.scores())
            onset_at, loss = begun.stream.onset()
            readings.append(StreamReading(begun.group, begun.weight, score, onset_at, loss))
        return readings
