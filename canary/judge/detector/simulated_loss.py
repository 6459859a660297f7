"""Simulates random losses of heartbeats, to find how long the detector would take to raise an alarm.

The model is that of the detector (`evidence.py`). Each *group* of routes, such as those of one sender, has
`Scores`. A round in which the group loses a heartbeat raises them, and a good round lowers them. The
*evidence* is the weighted sum of the groups' mean scores. SUSPECT and PAGE each have a *bound* for it.

A simulation has two steps:

1.  Play rounds until the evidence reaches the bound. Each lost heartbeat counts fully, at once.
2.  Add the time for which the last lost heartbeats must be *silent*. The detector does not wait for their
    deadline, but counts a missing heartbeat the more, the longer it has been missing.
"""

from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from math import ceil, log
from operator import mul
from random import Random
from typing import NamedTuple

from canary.config import Config
from canary.events import Kind, Route
from canary.judge.detector.budget import WEIGHTS, Group
from canary.judge.detector.evidence import HEALTHY, LOSSES, START, Scores, bet

ROUTES_MAX = 10_000
"""Of more faulty routes, an even sample is simulated, in which each stands for those that are left out.

The groups of several routes then see fewer losses, so the delay is rather too long than too short.
"""

GroupIndex = int
"""Identifies a group in one `SimulatedLoss`. It is faster to hash than the `Group`."""


class AlarmTimes(NamedTuple):
    """Seconds from the due time of the first round with the fault to each alarm."""

    suspect_s: float
    page_s: float
    """Without `pause_allowance_s`, for which a page waits in addition."""


class SimulatedLoss:
    """A fault by which each of `routes` loses `share` of its heartbeats, independently of the others.

    Args:
        weights: the weight of each group of the shard.
        silence_chances: for some rising times in seconds, the chance that a healthy heartbeat takes longer.
    """

    def __init__(
        self,
        routes: Sequence[Route],
        share: float,
        weights: Mapping[Group, float],
        config: Config,
        silence_chances: Mapping[float, float],
    ) -> None:
        step = ceil(len(routes) / ROUTES_MAX)
        routes = routes[::step]
        self.share = share
        self.lost = 0
        """Number of lost heartbeats in all simulations."""
        self._config = config
        self._lossy_round_share = 1 - (1 - share) ** len(routes)
        """Share of rounds in which at least one heartbeat is lost."""
        self._healthy_evidence = HEALTHY * (sum(weights.values()) + 1 - WEIGHTS[Kind.UNDELIVERED])
        """That of these groups, and of the other kinds of failure, which have the rest of the weight 1."""
        self._shortest_silence_s = min(silence_chances)

        # The group of a single route without the fault keeps its healthy scores, so it is left out.
        faulty = set(routes)
        groups = [group for group in weights if not group.single or group.routes[0] in faulty]
        self._groups_by_route = _indexes_by_route(routes, groups)
        self._weights = [weights[group] * (step if group.single else 1) for group in groups]
        tolerated = config.detection.tolerated_loss
        self._surprises = [1 / (group.members * tolerated) for group in groups]
        """For each group, 1 / the chance that it loses a heartbeat in a healthy round."""
        self._discounts_by_silence = {
            silence_s: [_silence_discounts(group.members, tolerated, chance) for group in groups]
            for silence_s, chance in silence_chances.items()
        }

    def simulate(self, random: Random) -> AlarmTimes:
        period_s = self._config.heartbeat.period_s
        # A bound is the accepted number of rounds between two false alarms.
        suspect_bound = self._config.detection.suspect_budget_s / period_s
        page_bound = self._config.detection.page_budget_s / period_s
        rounds = 0
        scores: dict[GroupIndex, Scores] = {}  # only of the groups that have lost a heartbeat
        suspect_s: float | None = None
        while True:
            good_rounds = self._draw_good_rounds(random)
            losing = self._draw_lossy_round(random)
            rounds += good_rounds + 1
            self._update_scores(scores, good_rounds, losing)
            evidence = self._evidence(scores)
            if evidence < suspect_bound:
                continue
            due_s = (rounds - 1) * period_s
            if suspect_s is None:
                suspect_s = due_s + self._needed_silence_s(evidence - suspect_bound, scores, losing)
            if evidence >= page_bound:
                page_s = due_s + self._needed_silence_s(evidence - page_bound, scores, losing)
                return AlarmTimes(suspect_s, page_s)

    def _update_scores(
        self, scores: dict[GroupIndex, Scores], good_rounds: int, losing: set[GroupIndex]
    ) -> None:
        """Apply `good_rounds` without a loss, and then one round in which the groups `losing` have one."""
        for group in losing.difference(scores):
            scores[group] = START
        for group, before in scores.items():
            if group in losing:
                scores[group] = bet(_after_good_rounds(before, good_rounds), self._surprises[group])
            else:
                scores[group] = _after_good_rounds(before, good_rounds + 1)

    def _evidence(self, scores: Mapping[GroupIndex, Scores]) -> float:
        excess = 0.0
        for group, of_group in scores.items():
            excess += self._weights[group] * (sum(of_group) / len(LOSSES) - HEALTHY)
        return self._healthy_evidence + excess

    def _needed_silence_s(
        self, surplus: float, scores: Mapping[GroupIndex, Scores], losing: set[GroupIndex]
    ) -> float:
        """Return how long the lost heartbeats of the last round must be silent to raise the alarm.

        `surplus` is the evidence above the alarm's bound if they count fully.
        """
        heartbeat = self._config.heartbeat
        # The alarm comes at the latest soon after a period, when the next heartbeat is missing too, or at the
        # deadline. The caller adds the pause allowance to a page, so it is subtracted from the deadline here.
        next_missing_s = heartbeat.period_s + self._shortest_silence_s / 2
        latest_s = min(next_missing_s, heartbeat.deadline_s - heartbeat.pause_allowance_s)
        for silence_s, discounts in self._discounts_by_silence.items():
            if silence_s >= latest_s:
                break
            shortfall = 0.0  # the evidence that does not count yet after this silence
            for group in losing:
                shortfall += (
                    self._weights[group]
                    * sum(map(mul, scores[group], discounts[group], strict=True))
                    / len(LOSSES)
                )
                if shortfall > surplus:
                    break
            if shortfall <= surplus:
                return silence_s
        return latest_s

    def _draw_good_rounds(self, random: Random) -> int:
        """Draw the number of good rounds before the next loss, from the geometric distribution."""
        if self._lossy_round_share >= 1:
            return 0
        return int(log(1 - random.random()) / log(1 - self._lossy_round_share))

    def _draw_lossy_round(self, random: Random) -> set[GroupIndex]:
        """Draw a round with at least one loss, and return the groups that lose a heartbeat in it."""
        draw, share = random.random, self.share
        # Draw route after route, across rounds, until the first loss. Then draw the rest of that round.
        arrived = 0
        while draw() >= share:
            arrived += 1
        first_lost = arrived % len(self._groups_by_route)
        groups_of_later_losses = [
            groups for groups in self._groups_by_route[first_lost + 1 :] if draw() < share
        ]
        self.lost += 1 + len(groups_of_later_losses)
        return set(self._groups_by_route[first_lost]).union(*groups_of_later_losses)


def _indexes_by_route(routes: Sequence[Route], groups: Sequence[Group]) -> list[list[GroupIndex]]:
    """Return for each route the indexes of the groups that contain it."""
    indexes: dict[Route, list[GroupIndex]] = {route: [] for route in routes}
    for index, group in enumerate(groups):
        for route in indexes.keys() & group.routes:
            indexes[route].append(index)
    return [*indexes.values()]


@cache
def _silence_discounts(route_count: int, tolerated_loss: float, silence_chance: float) -> tuple[float, ...]:
    """Return the share by which each score of a group is lower while its last loss is only a silence.

    A silence is less surprising than a loss, because a healthy heartbeat may just be slow. For example, a
    route may lose 0.1 %, and a further 0.9 % take this long. The surprise is then 100 instead of 1000.
    """
    loss_chance = route_count * tolerated_loss
    after_loss = bet(START, surprise=1 / loss_chance)
    after_silence = bet(START, surprise=1 / min(loss_chance + route_count * silence_chance, 1.0))
    # The ratio is the same for any scores before the round, so `START` stands for all.
    return tuple(1 - silent / lost for silent, lost in zip(after_silence, after_loss, strict=True))


def _after_good_rounds(scores: Scores, rounds: int) -> Scores:
    """Return the scores after rounds without a loss, in which each decays towards its value in `START`."""
    if not rounds:
        return scores
    kept = _kept_shares(rounds)
    # Written without a loop, because a plan needs about 200,000 steps.
    return (
        START[0] + (scores[0] - START[0]) * kept[0],
        START[1] + (scores[1] - START[1]) * kept[1],
        START[2] + (scores[2] - START[2]) * kept[2],
        START[3] + (scores[3] - START[3]) * kept[3],
        START[4] + (scores[4] - START[4]) * kept[4],
    )


@lru_cache(maxsize=1024)
def _kept_shares(rounds: int) -> tuple[float, ...]:
    """Return the share of each score's excess over `START` that remains after so many good rounds."""
    return tuple((1 - loss) ** rounds for loss in LOSSES)
