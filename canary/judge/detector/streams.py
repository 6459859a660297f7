"""The detector's streams: the score of one kind of failure on one group of routes, weighted by its share of the budget.

`LiveStreams` scores heartbeats that are missing or still silent. `TrialStreams` scores everything else that can fail,
such as a send or a session, after it has failed.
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
from canary.judge.detector.learned import EXCEEDED
from canary.judge.detector.rounds import SETTLED, Round, SilenceCutoff

ROUTE_EVIDENCE_MIN = 3600.0
"""A route is listed in an alarm from this score on: two misses in a row at 0.1 % tolerated loss, not one."""


@dataclass(frozen=True, slots=True)
class StreamReading:
    group: Group
    weight: float
    score: float
    """The evidence that the group fails."""
    onset_at: float
    loss: float
    """Estimated share of failed trials since the onset."""


def failing_routes(readings: Iterable[StreamReading]) -> tuple[Route, ...]:
    """Return the routes whose own score reaches `ROUTE_EVIDENCE_MIN`, the strongest evidence first."""
    scores = {
        route: reading.score
        for reading in readings
        if reading.group.single and reading.score >= ROUTE_EVIDENCE_MIN
        for route in reading.group.routes
    }
    return tuple(sorted(scores, key=lambda route: -scores[route]))


class LiveGroup(NamedTuple):
    """A group of routes on which missing heartbeats are watched. Shards with the same numbers of canaries have equal groups."""

    places: tuple[int, ...]
    """The indexes of the routes in a `Round`."""
    weight: float
    """The group's share of the false-alarm budget."""
    single: bool


class LiveStreams:
    """The scores for missing heartbeats in one shard, one for each group of routes.

    A round is one heartbeat on every route. It changes the scores once its result is final. Heartbeats that are still awaited
    are included whenever the scores are read, by how long they have been silent.
    """

    __slots__ = ("_groups", "_streams", "good_rounds")

    def __init__(self, groups: Sequence[LiveGroup]) -> None:
        self.good_rounds = RoundCounter()
        """Counts the rounds in which all heartbeats of the shard arrived."""
        self._groups = groups
        self._streams: list[Stream] = []
        """Empty while all groups have the score of a healthy one."""

    def regroup(self, groups: Sequence[LiveGroup], earlier: Iterable[int | None]) -> None:
        """Watch other groups. `earlier` has the index that each had before, or None for a new one."""
        self._groups = groups
        if self._streams:
            self._streams = [self._healthy() if at is None else self._streams[at] for at in earlier]

    def fold(self, round_: Round) -> None:
        """Add a round with a final result."""
        if round_.arrived == len(round_.live):
            self.good_rounds.number += 1
            return
        self._streams = self._streams or [self._healthy() for _ in self._groups]
        for group, stream in self._each():
            surprise = round_.surprise(group.places, SETTLED)
            if surprise == 0:
                stream.good()
            elif surprise is not None:
                stream.bad(surprise, *round_.missing(group.places))

    def scores(self, rounds: Collection[Round], cutoff: SilenceCutoff) -> list[Scores]:
        """Return the scores of each group, including `rounds`, which have no final result yet."""
        found = []
        for group, stream in self._each():
            scores = stream.scores() if self._streams else START
            for round_ in rounds:
                if (surprise := round_.surprise(group.places, cutoff)) is not None:
                    scores = bet(scores, surprise)
            found.append(scores)
        return found

    def evidence(self, rounds: Collection[Round], cutoff: SilenceCutoff) -> float:
        """Return the weighted sum of `scores`."""
        each = zip(self._groups, self.scores(rounds, cutoff), strict=True)
        return sum([group.weight * mean(scores) for group, scores in each])

    def read(
        self, rounds: Collection[Round], cutoff: SilenceCutoff, routes: Sequence[Route]
    ) -> list[StreamReading]:
        """Return the score and the onset of each group. `routes` has the route at each place."""
        readings = []
        for (group, stream), scores in zip(self._each(), self.scores(rounds, cutoff), strict=True):
            opened, number = list[Miss](), 0
            for round_ in rounds:
                surprise = round_.surprise(group.places, cutoff)
                number += surprise is not None
                if surprise is not None and surprise > 1:
                    opened.append(Miss(number, *round_.missing(group.places), surprise))
            members = tuple([routes[place] for place in group.places])
            named = Group((), members, len(members), group.single)
            readings.append(
                StreamReading(named, group.weight, mean(scores), *stream.onset(opened, len(members)))
            )
        return readings

    def forget_healthy(self) -> None:
        """Free the memory of the scores if all groups have recovered."""
        if all(stream.calm for stream in self._streams):
            self._streams = []

    def _each(self) -> Iterator[tuple[LiveGroup, Stream]]:
        return zip(self._groups, self._streams or repeat(self._healthy()), strict=False)

    def _healthy(self) -> Stream:
        return Stream(self.good_rounds, since=self.good_rounds.number)


@dataclass(eq=False, slots=True)
class _TrialStream:
    group: Group
    weight: float
    stream: Stream
    slot: int = -1
    """Slot of its last failure. A slot is one round, so it fails once, however many of its trials do."""


class TrialStreams:
    """A score for each group of routes or clients, for one kind of failure on one shard, such as refused sends.

    A group gets a score of its own with its first failure. All other groups have the score of a healthy group.
    """

    def __init__(self, weights: dict[Group, float], tolerated: float) -> None:
        self.weights = weights
        self._groups = {group.names: group for group in weights}
        self._tolerated = tolerated
        self._begun: dict[tuple[str, ...], _TrialStream] = {}

    def __len__(self) -> int:
        return len(self._begun)

    def regroup(self, weights: dict[Group, float]) -> None:
        """Watch other groups. Those that keep their names keep their scores."""
        self._groups = {group.names: group for group in weights}
        self._begun = {key: one for key, one in self._begun.items() if one.group.names in self._groups}
        for one in self._begun.values():
            group = self._groups[one.group.names]
            one.group, one.weight = group, one.weight * weights[group] / (self.weights[one.group] or 1.0)
        self.weights = weights

    def is_healthy(self) -> bool:
        return all(one.stream.calm for one in self._begun.values())

    def probability(self, event: Trial) -> float:
        """Return the probability that a check like this one fails on a healthy shard."""
        if event.violation or event.is_persistent:
            probability = RARE
        elif event.is_slow:
            probability = EXCEEDED[-1]
        else:
            probability = self._tolerated
        # A session may end in an ordinary way or by a violation of the protocol. Each of the two may use half of the
        # tolerated share.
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

        `slots` counts the slots of the schedule in which the group was checked, including this `slot`. `probability` is
        that of the failure on a healthy shard. `part` separates several tests of one group, each with its `share` of the
        group's weight.
        """
        group = self._groups.get(names)
        if group is None:
            return 0.0
        one = self._begun.get((*names, part))
        if one is None:
            stream = Stream(slots, since=slots.number - 1)
            one = self._begun[*names, part] = _TrialStream(group, share * self.weights[group], stream)
        if slot > one.slot:
            one.slot = slot
            one.stream.bad(1 / (group.members * probability), due_at, counted=True)
        return one.weight * mean(one.stream.scores())

    def evidence(self) -> float:
        """Return the weighted sum of the scores of all groups, and remove the groups that are healthy again."""
        for key in [key for key, one in self._begun.items() if one.stream.calm]:
            del self._begun[key]
        calm = HEALTHY * sum(self.weights.values())
        return calm + sum(
            [one.weight * (mean(one.stream.scores()) - HEALTHY) for one in self._begun.values()]
        )

    def read(self) -> list[StreamReading]:
        return [
            StreamReading(one.group, one.weight, mean(one.stream.scores()), *one.stream.onset())
            for one in self._begun.values()
        ]
