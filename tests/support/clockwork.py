"""Tests the detector without shards or canaries: grids of routes, faults, and a simulated clock."""

import heapq
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache, lru_cache
from itertools import count
from math import inf
from random import Random
from statistics import mean, quantiles

from canary.config import Detection, Heartbeats
from canary.events import (
    ASPECTS,
    Alarm,
    Aspect,
    CanaryName,
    Change,
    End,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Labels,
    Live,
    Outcome,
    Rate,
    Route,
    Scope,
    SlowArrival,
    Tier,
    Tolerated,
    Trial,
)
from canary.judge.detector import Detector
from canary.judge.detector.rounds import ARRIVED, EXCUSED, EXPECTED, MISSED

TEN_SECONDS = Heartbeats(period_s=1, deadline_s=10, pause_allowance_s=3)
DEFAULT = Detection()
SOMEWHERE = End("us-east", "us-1", "good-1")
Missing = Callable[[Random, int, list[Route]], set[Route]]
"""Returns the routes that miss their heartbeat in a round, from a random generator, the number of the round
and all routes.
"""


def grid(shards: int = 1, senders: int = 3, receivers: int = 3) -> dict[str, list[Route]]:
    return {
        f"shard-{shard}": [
            Route(CanaryName(f"s{shard}-{sender}"), CanaryName(f"r{shard}-{receiver}"))
            for sender in range(senders)
            for receiver in range(receivers)
        ]
        for shard in range(shards)
    }


def resolved(shard: str, at: float) -> IncidentChanged:
    nothing = Rate(0, 0)
    incident = Incident(
        IncidentId("x"),
        Kind.UNDELIVERED,
        (shard,),
        Scope((), nothing),
        (),
        0,
        0,
        at,
        nothing,
        nothing,
        (),
        (),
    )
    return IncidentChanged(incident, Change.RESOLVED, "it is over", at)


def scores(*surprises: float) -> list[float]:
    """Compute the scores of one stream for five assumed losses, starting from a healthy shard.

    This is the specification.
    """
    losses = (0.01, 0.05, 0.2, 0.6, 0.98)
    scores = [(1 - q) / q for q in losses]
    for surprise in surprises:
        scores = [
            min((1 + score) * (1 - q + q * surprise), 1e15) for score, q in zip(scores, losses, strict=True)
        ]
    return scores


LIVE_WEIGHT = 0.7
"""The share of the alarm budget for arrival in time."""


def evidence(live: float) -> float:
    """Return the evidence against a shard if only arrival in time has failed."""
    return LIVE_WEIGHT * live + (1 - LIVE_WEIGHT) * mean(scores())


@lru_cache(maxsize=256, typed=True)
def heartbeat_id(sender: str, due_at: float) -> HeartbeatId:
    return HeartbeatId(f"1.{sender}.{due_at}")


@cache
def labels_of(shard: str) -> Labels:
    return Labels(shard, SOMEWHERE, SOMEWHERE)


@dataclass
class Rig:
    """Feeds one detector, either round by round with all outcomes at once, or along a simulated clock."""

    routes: dict[str, list[Route]]
    heartbeats: Heartbeats = TEN_SECONDS
    detection: Detection = DEFAULT
    paging: tuple[str, ...] = ()
    rounds: Iterator[int] = field(default_factory=count)
    alarms: list[Alarm] = field(default_factory=list)
    findings: list[Alarm | SlowArrival | Trial | Tolerated] = field(default_factory=list)
    """What `observe` returned."""
    idle: tuple[str, ...] = ()
    """Shards that get no heartbeats, and only take their share of the budget."""

    def __post_init__(self) -> None:
        self.detector = Detector(
            self.heartbeats, self.detection, self.routes, {shard: {Kind.UNDELIVERED} for shard in self.paging}
        )
        self.shard_of = {
            route: shard
            for shard, routes in self.routes.items()
            if shard not in self.idle
            for route in routes
        }

    def tell(self, live: Live, route: Route, due_at: float, at: float) -> None:
        latency_s = at - due_at if live is ARRIVED else None
        heartbeat, labels = heartbeat_id(route.sender, due_at), labels_of(self.shard_of[route])
        self.findings += self.detector.observe(Outcome(heartbeat, route, live, due_at, at, latency_s, labels))

    def try_(
        self, aspect: Aspect, failed: Kind | None, route: Route, at: float, *, violation: bool = False
    ) -> None:
        """Report one trial of a step other than arrival in time."""
        shard = "shard-" + route.sender[1:].split("-")[0]
        labels = Labels(shard, SOMEWHERE, SOMEWHERE)
        trial = Trial(aspect, failed, route, at, at, labels, HeartbeatId(f"1.{at}"), violation=violation)
        self.findings += self.detector.observe(trial)

    def ends(self, kind: Kind) -> list[Route]:
        """Return the routes on which trials of this kind are made: from each canary to itself, or all
        routes.
        """
        match ASPECTS[kind]:
            case Aspect.SEND:
                return [Route(name, name) for name in sorted({route.sender for route in self.shard_of})]
            case Aspect.SESSION:
                names = {name for route in self.shard_of for name in (route.sender, route.receiver)}
                return [Route(name, name) for name in sorted(names)]
            case _:
                return list(self.shard_of)

    def phases_s(self, random: Random) -> dict[str, float]:
        """Draw, for each sender, the time within a period at which its heartbeat is due."""
        senders = sorted({route.sender for route in self.shard_of})
        return {sender: random.random() * self.heartbeats.period_s for sender in senders}

    def told[T](self, kind: type[T]) -> list[T]:
        return [finding for finding in self.findings if isinstance(finding, kind)]

    def play_round(self, missing: set[Route], excused: Collection[Route] = ()) -> list[Alarm]:
        """Play one heartbeat on every route and settle it within the round."""
        due_at = next(self.rounds) * self.heartbeats.period_s
        for route in self.shard_of:
            self.tell(EXPECTED, route, due_at, due_at)
        for route in self.shard_of:
            live = EXCUSED if route in excused else MISSED if route in missing else ARRIVED
            self.tell(live, route, due_at, due_at + 0.1)
        alarms = self.detector.advance(due_at + 0.2)
        self.alarms += alarms
        return alarms

    def rest(self, rounds: int) -> None:
        """Add so many rounds in which all heartbeats arrived, as one number, which is how the detector counts
        them.

        No heartbeat may be under way. The latencies that the detector would learn from these rounds are left
        out.
        """
        self.rounds = count(next(self.rounds) + rounds)
        for shard in self.detector._shards.values():
            assert not shard._open
            assert not shard.rounds._unfolded
            shard.rounds._scores.good_rounds.number += rounds
            shard.rounds.unlearned_settled += rounds * shard._learned.initial_count
            for aspect in (Aspect.ARRIVAL, Aspect.SEND, Aspect.SESSION):  # these have trials in every round
                for counter in shard._trials._counters.get(aspect, {}).values():
                    counter.number += rounds

    def settle_round(self, missing: set[Route]) -> list[Alarm]:
        """Play a round with missing heartbeats as `play_round` does, but without single outcomes, so the
        detector learns no latencies.
        """
        slot, detector = next(self.rounds), self.detector
        due_at = slot * self.heartbeats.period_s
        for name, routes in self.routes.items():
            shard = detector._shards[name]
            round_ = shard.rounds._begin(slot, closed=True)
            for route in routes:
                live = Live.MISSED if route in missing else Live.ARRIVED
                place = shard._learned[route].place
                round_.live[place], round_.due_at[place] = live, due_at
            round_.missed = len(missing.intersection(routes))
            round_.arrived = len(routes) - round_.missed
            shard.rounds.fold(is_healthy=shard.tier is Tier.OK)
            shard.relearn(due_at)
            detector._schedule.mark_urgent(shard, due_at)
        alarms = detector.advance(due_at + 0.2)
        self.alarms += alarms
        return alarms

    def play_until(self, tier: Tier, missing: Missing, random: Random, rounds_max: int = 20_000) -> int:
        """Return the number of rounds until the first alarm of this tier."""
        routes = list(self.shard_of)
        for number in range(1, rounds_max):
            if any(alarm.tier is tier for alarm in self.play_round(missing(random, number, routes))):
                return number
        raise AssertionError(f"no {tier} in {rounds_max} rounds")


def healthy_latency_s(random: Random) -> float:
    """Draw a latency with a median of 60 ms and a 99th percentile of 242 ms."""
    return random.lognormvariate(-2.813, 0.6)


class Clockwork:
    """Plays the routes of a rig along a simulated clock, with a phase for each sender, latencies and
    deadlines.

    The detector is advanced whenever it has a deadline.
    """

    def __init__(
        self,
        rig: Rig,
        random: Random,
        start_at: float = 0.0,
        stop_at: float = inf,
        phases_s: Mapping[str, float] | None = None,
    ) -> None:
        """Start at `start_at` and send nothing at `stop_at` or later.

        `phases_s` are the phases by sender; None: drawn at random.
        """
        self.rig, self.random, self.stop_at = rig, random, stop_at
        self.lost: Callable[[Route, float], bool] = lambda route, due_at: False
        self.excused: Callable[[Route, float], bool] = lambda route, due_at: False
        self.held_until: Callable[[Route, float], float] = lambda route, at: at
        """When a heartbeat arrives that would have arrived at `at` without a delay."""
        self.latency_s: Callable[[], float] = lambda: healthy_latency_s(random)
        self.agenda: list[tuple[float, int, Live, Route, float]] = []
        self.numbers = count()
        self.polls = 0
        phases_s = phases_s or rig.phases_s(random)
        for route in rig.shard_of:
            first_at = start_at + phases_s[route.sender]
            self.plan(first_at, Live.EXPECTED, route, first_at)

    def plan(self, at: float, live: Live, route: Route, due_at: float) -> None:
        heapq.heappush(self.agenda, (at, next(self.numbers), live, route, due_at))

    def run(self, until: float, stop: Tier | None = None) -> list[Alarm]:
        alarms: list[Alarm] = []
        while not (alarms and stop and any(alarm.tier is stop for alarm in alarms)):
            deadline = self.rig.detector.next_deadline()
            if not self.agenda or min(self.agenda[0][0], until if deadline is None else deadline) >= until:
                break
            if deadline is not None and deadline <= self.agenda[0][0]:
                self.polls += 1
                alarms += self.rig.detector.advance(deadline)
            else:
                self.step()
        return alarms

    def step(self) -> None:
        at, _, live, route, due_at = heapq.heappop(self.agenda)
        self.rig.tell(live, route, due_at, at)
        if live is Live.EXPECTED:
            if (next_at := due_at + self.rig.heartbeats.period_s) < self.stop_at:
                self.plan(next_at, live, route, next_at)
            self.pass_over(route, due_at)

    def pass_over(self, route: Route, due_at: float) -> None:
        timing = self.rig.heartbeats
        arrives_at = inf if self.lost(route, due_at) else self.held_until(route, due_at + self.latency_s())
        if self.excused(route, due_at):
            self.plan(due_at, Live.EXCUSED, route, due_at)
            return
        if arrives_at > due_at + timing.pause_allowance_s:
            self.plan(due_at + timing.pause_allowance_s, Live.OVERDUE, route, due_at)
        if arrives_at > due_at + timing.deadline_s:
            self.plan(due_at + timing.deadline_s, Live.MISSED, route, due_at)
        else:
            self.plan(arrives_at, Live.ARRIVED, route, due_at)


# --- faults -------------------------------------------------------------------------------------------------


def independently(share: float) -> Missing:
    return lambda random, number, routes: {route for route in routes if random.random() < share}


def by_message(share: float) -> Missing:
    """All receivers miss the same message."""

    def missing(random: Random, number: int, routes: list[Route]) -> set[Route]:
        senders = {sender for sender in sorted({route.sender for route in routes}) if random.random() < share}
        return {route for route in routes if route.sender in senders}

    return missing


def all_at_once(share: float) -> Missing:
    return lambda random, number, routes: set(routes) if random.random() < share else set()


def load_balanced(random: Random, number: int, routes: list[Route]) -> set[Route]:
    """Return the losses of 9 December 2020 behind a load balancer, with one node of three on the bad build.

    Every route loses 22 %, depending on the node that accepts the message and on the node of the receiver."""
    bad = {sender for sender in sorted({route.sender for route in routes}) if random.random() < 1 / 3}
    return {route for route in routes if route.sender in bad and random.random() < 2 / 3}


def one_route(share: float) -> Missing:
    return lambda random, number, routes: {route for route in routes[:1] if random.random() < share}


def on_other_node(route: Route) -> bool:
    return route.sender[-1] != route.receiver[-1]


def first_node_goes_local(broken_from: float) -> Callable[[Route, float], bool]:
    """Return a fault in which the first node of the first shard delivers messages only to its own clients."""
    return lambda route, due_at: due_at >= broken_from and route.sender == "s0-0" and on_other_node(route)


# --- measures -----------------------------------------------------------------------------------------------


def false_pages(
    missing: Missing, budget_rounds: int, rounds: int, random: Random, *, skipping: bool = False
) -> int:
    """Return the number of pages in so many rounds.

    With `skipping`, rounds without a loss are counted and not played.
    """
    rig = Rig(grid(), detection=Detection(page_budget_s=budget_rounds, suspect_budget_s=budget_rounds / 10))
    routes, pages = list(rig.shard_of), 0
    for _ in range(rounds):
        missed = missing(random, 0, routes)
        if skipping and not missed:
            rig.rest(1)
            continue
        for alarm in rig.settle_round(missed) if skipping else rig.play_round(missed):
            if alarm.tier is Tier.PAGE:
                pages += 1
                rig.detector.observe(resolved(alarm.shard, alarm.at))
    return pages


def rounds_to_page(
    routes: dict[str, list[Route]], missing: Missing, runs: int, seed: int = 1, idle: tuple[str, ...] = ()
) -> tuple[float, float]:
    """Return the mean and the 99th percentile of the number of rounds until a page."""
    delays = [
        Rig(routes, idle=idle).play_until(Tier.PAGE, missing, Random(f"{seed}.{run}")) for run in range(runs)
    ]
    return mean(delays), quantiles(delays, n=100, method="inclusive")[98]
