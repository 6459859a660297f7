"""Plays random losses of heartbeats until they would raise an alarm, without a shard or a clock.

As in the detector, each *group* of routes, such as those of one sender, has five `Scores`, which each *round*
of heartbeats updates (`evidence.py`). The *evidence* is the weighted sum of the groups' mean scores. It
raises SUSPECT, and then PAGE, at a bound: the accepted number of rounds between two false alarms.

The delay of an alarm has two parts. `simulate` plays rounds until the lost heartbeats are enough evidence.
`_needed_silence_s` then finds how long the last of them must have been silent, because the detector does not
wait for their deadline.

For speed, the arithmetic on the five scores is written out with the letters a to e.
"""

from collections.abc import Mapping, Sequence
from functools import cache, lru_cache
from math import log
from random import Random

from canary.config import Config
from canary.events import Kind, Route
from canary.judge.detector.budget import WEIGHTS, Group
from canary.judge.detector.evidence import HEALTHY, LOSSES, START, Scores, bet


class SimulatedLoss:
    """Each of `routes` loses `share` of its heartbeats, independently of the others.

    `weights` has all groups of the shard. `silence_chances` has, for some rising times in seconds, the
    probability that a healthy heartbeat takes longer.
    """

    def __init__(
        self,
        routes: Sequence[Route],
        share: float,
        weights: Mapping[Group, float],
        config: Config,
        silence_chances: Mapping[float, float],
    ) -> None:
        self.share = share
        self.lost = 0
        """Number of lost heartbeats in all simulations."""
        self._lossy_round_share = 1 - (1 - share) ** len(routes)
        """Share of rounds in which at least one heartbeat is lost."""
        self._config = config
        self._healthy = HEALTHY * (sum(weights.values()) + 1 - WEIGHTS[Kind.UNDELIVERED])
        """The evidence without any loss: that of the groups in `weights`, and of all other kinds."""
        # The routes without a loss keep their healthy scores, so their own groups are left out. From here on,
        # a group is identified by its index in this list.
        lossy = set(routes)
        groups = [group for group in weights if not group.single or group.routes[0] in lossy]
        self._groups_by_route = _indexes_by_route(routes, groups)
        self._weights = [weights[group] for group in groups]
        loss = config.detection.tolerated_loss
        # `bet` returns (1 + R) times the factor, so scores of 0 give the factor itself.
        self._factors = [bet((0, 0, 0, 0, 0), 1 / (group.members * loss)) for group in groups]
        """For each group, the factors by which a round with a loss raises its scores."""
        self._shortfalls = {
            age_s: [_shortfall_shares(group.members * loss, loss, chance) for group in groups]
            for age_s, chance in silence_chances.items()
        }
        """By the age of a silence, the result of `_shortfall_shares` for each group."""
        self._shortest_silence_s = min(silence_chances)

    def simulate(self, random: Random) -> tuple[float, float]:
        """Return after how many seconds SUSPECT and PAGE are raised.

        The times count from the first lost heartbeat. They leave out `pause_allowance_s`, for which a page
        waits in addition.
        """
        period_s = self._config.heartbeat.period_s
        suspect_bound = self._config.detection.suspect_budget_s / period_s
        page_bound = self._config.detection.page_budget_s / period_s
        rounds = 0
        scores: dict[int, Scores] = {}
        suspected_s: float | None = None
        while True:
            good = self._good_rounds_before_loss(random)
            rounds += good + 1
            hit = self._lossy_round(random)
            evidence = self._healthy + self._play(scores, good, hit)
            if evidence < suspect_bound:
                continue
            due_s = (rounds - 1) * period_s
            if suspected_s is None:
                suspected_s = due_s + self._needed_silence_s(evidence - suspect_bound, scores, hit)
            if evidence >= page_bound:
                return suspected_s, due_s + self._needed_silence_s(evidence - page_bound, scores, hit)

    def _play(self, scores: dict[int, Scores], good: int, hit: set[int]) -> float:
        """Apply `good` rounds without a loss to `scores`, and then one in which the groups in `hit` have one.

        Return the evidence above that of a healthy shard.
        """
        # This is the arithmetic of `Stream`, written out because a plan takes 200,000 steps.
        for group in hit.difference(scores):
            scores[group] = START
        sa, sb, sc, sd, se = START  # the prefixes: s for the start, k for the share kept, f for the factor
        before_loss, without_loss = _decay(good), _decay(good + 1)
        weights, factors = self._weights, self._factors
        evidence = 0.0
        for group, (a, b, c, d, e) in scores.items():
            is_hit = group in hit
            if good or not is_hit:
                # Good rounds: each score decays towards its start.
                ka, kb, kc, kd, ke = before_loss if is_hit else without_loss
                a, b, c = sa + (a - sa) * ka, sb + (b - sb) * kb, sc + (c - sc) * kc
                d, e = sd + (d - sd) * kd, se + (e - se) * ke
            if is_hit:
                fa, fb, fc, fd, fe = factors[group]
                a, b, c = (1 + a) * fa, (1 + b) * fb, (1 + c) * fc
                d, e = (1 + d) * fd, (1 + e) * fe
            scores[group] = a, b, c, d, e
            evidence += weights[group] * ((a + b + c + d + e) / 5 - HEALTHY)
        return evidence

    def _needed_silence_s(self, spare: float, scores: Mapping[int, Scores], hit: set[int]) -> float:
        """Return how long the last heartbeats must be silent to raise the alarm.

        `spare` is the evidence beyond the alarm's bound once they are definitely missed. `hit` has the groups
        that missed one.
        """
        heartbeat, weights = self._config.heartbeat, self._weights
        # The alarm comes at the latest soon after a period, when the next heartbeat is missing too, or at the
        # deadline. The pause allowance is subtracted from the deadline because `_delay` adds it to a page.
        next_missing_s = heartbeat.period_s + self._shortest_silence_s / 2
        latest_s = min(next_missing_s, heartbeat.deadline_s - heartbeat.pause_allowance_s)
        for age_s, shares in self._shortfalls.items():
            if age_s >= latest_s:
                break
            shortfall = 0.0  # how much less evidence there is while the last misses are only silences
            for group in hit:
                a, b, c, d, e = scores[group]
                ma, mb, mc, md, me = shares[group]
                shortfall += weights[group] * (a * ma + b * mb + c * mc + d * md + e * me) / 5
                if shortfall > spare:
                    break
            if shortfall <= spare:
                return age_s
        return latest_s

    def _good_rounds_before_loss(self, random: Random) -> int:
        """Draw their number from the geometric distribution."""
        if self._lossy_round_share >= 1:
            return 0
        return int(log(1 - random.random()) / log(1 - self._lossy_round_share))

    def _lossy_round(self, random: Random) -> set[int]:
        """Draw rounds until one has a loss, and return the indexes of the groups that lost a heartbeat."""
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


def _indexes_by_route(routes: Sequence[Route], groups: Sequence[Group]) -> list[list[int]]:
    """Return for each route the indexes of the groups that contain it."""
    indexes: dict[Route, list[int]] = {route: [] for route in routes}
    for index, group in enumerate(groups):
        for route in indexes.keys() & group.routes:
            indexes[route].append(index)
    return [*indexes.values()]


@cache
def _shortfall_shares(tolerated: float, tolerated_loss: float, silence_chance: float) -> tuple[float, ...]:
    """Return the share by which each score is lower while its last loss is still only a silence.

    `tolerated` is the tolerated loss of the whole group, and `tolerated_loss` that of one route.
    """
    routes = tolerated / tolerated_loss
    # A silence is less surprising than a loss, because a healthy heartbeat may also be just slow. Each score
    # was multiplied by 1 - q + q x with the surprise x of a loss. The ratio of both factors is what remains
    # of it with the surprise of a silence.
    surprise_of_loss = 1 / tolerated
    surprise_of_silence = 1 / min(tolerated + routes * silence_chance, 1.0)
    return tuple(1 - (1 - q + q * surprise_of_silence) / (1 - q + q * surprise_of_loss) for q in LOSSES)


@lru_cache(maxsize=1024)
def _decay(rounds: int) -> tuple[float, ...]:
    """Return the share of each score's excess over `START` that remains after so many good rounds."""
    return tuple((1 - q) ** rounds for q in LOSSES)
