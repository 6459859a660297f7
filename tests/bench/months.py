"""Simulates months of one healthy shard with 6 x 6 routes, to count the pages that single losses, stalls and
restarts cause.

A month has 2.6 million rounds, and nearly all are good. Good rounds are skipped: the detector counts them as
one number (`Rig.rest`), and the latencies that it would learn from them are added in bulk. Around each stall
and each restart, every heartbeat is simulated in time. A single loss outside of these windows is one settled
round. That misses no page, because no evaluation between the sending and the deadline has more evidence than
the settled miss.
"""

import heapq
from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from math import inf, log
from random import Random

from canary.config import Detection, Heartbeats
from canary.events import (
    Acked,
    Alarm,
    Attached,
    Canary,
    CanaryName,
    Detached,
    Fact,
    Heartbeat,
    HeartbeatId,
    Outcome,
    Received,
    Route,
    Sent,
    Stamp,
    Tier,
    Trial,
)
from canary.judge.detector import QUIET_S
from canary.judge.detector.silences import BUCKETS_S, SAMPLES_MAX, Silences
from canary.judge.ledger import Ledger
from tests.support.clockwork import Clockwork, Rig, grid, healthy_latency_s, resolved

DAY_S = 86_400
MONTH_S = 30 * DAY_S
OVER_S = 12
"""Seconds that a window continues after its last heartbeat: more than the deadline."""
TAUGHT = 20_000
"""Heartbeats per route that the detector has learned from before the month begins."""


@dataclass(frozen=True, slots=True)
class Life:
    """The disturbances of a healthy shard."""

    loss: float
    stalls_per_route_day: float = 0.0
    """A stall delays all heartbeats of one route, for a second on average (exponential)."""
    restarts_per_day: float = 0.0
    """In a restart, one receiver has no session for 1 to 8 s."""
    declared: bool = True
    """Whether the end of a session is known at once.

    If False, it is known only when the session is up again.
    """


@dataclass(frozen=True, slots=True)
class Trouble:
    """A stall of one route, or a restart of one receiver with all its routes."""

    begins_at: float
    ends_at: float
    routes: frozenset[Route]
    is_stall: bool


@dataclass
class Month:
    """Simulates one month. With `exact`, every heartbeat is simulated in time and no round is skipped."""

    life: Life
    heartbeats: Heartbeats
    random: Random
    lasts_s: int = MONTH_S
    exact: bool = False
    alarms: list[Alarm] = field(default_factory=list)

    def __post_init__(self) -> None:
        assert self.heartbeats.period_s == 1
        self.rig = Rig(grid(1, 6, 6), self.heartbeats, Detection())
        self.routes = list(self.rig.shard_of)
        self.phases_s = self.rig.phases_s(self.random)
        self.untaught = TAUGHT
        self.lost = frozenset(self._losses())
        self.troubles = sorted([*self._stalls(), *self._restarts()], key=lambda one: one.begins_at)

    @property
    def pages(self) -> int:
        return sum(alarm.tier is Tier.PAGE for alarm in self.alarms)

    def live(self) -> int:
        """Simulate all rounds, and return the number of pages."""
        slot, lost = 0, deque(self._lost_by_slot())
        for first, last in self._windows():
            while lost and lost[0][0] < first:
                number, missing = lost.popleft()
                self._rest(number - slot)
                self._note(self.rig.settle_round(missing))
                slot = number + 1
            while lost and lost[0][0] < last:
                lost.popleft()
            self._rest(first - slot)
            if first < last:
                self._teach()
                self._note(self._simulate(first, last))
            slot = last
        return self.pages

    # --- disturbances

    def _losses(self) -> Iterator[tuple[int, Route]]:
        beats, index = self.lasts_s * len(self.routes), -1
        while self.life.loss and (index := index + 1 + gap(self.life.loss, self.random)) < beats:
            yield index // len(self.routes), self.routes[index % len(self.routes)]

    def _lost_by_slot(self) -> list[tuple[int, set[Route]]]:
        by_slot: dict[int, set[Route]] = {}
        for slot, route in self.lost:
            by_slot.setdefault(slot, set()).add(route)
        return sorted(by_slot.items())

    def _stalls(self) -> Iterator[Trouble]:
        for route in self.routes:
            for begins_at in self._moments(self.life.stalls_per_route_day):
                lasts_s = self.random.expovariate(1)
                if lasts_s > QUIET_S:  # the detector does not evaluate shorter ones
                    yield Trouble(begins_at, begins_at + lasts_s, frozenset({route}), True)

    def _restarts(self) -> Iterator[Trouble]:
        receivers = sorted({route.receiver for route in self.routes})
        for begins_at in self._moments(self.life.restarts_per_day):
            away = self.random.choice(receivers)
            routes = frozenset(route for route in self.routes if route.receiver == away)
            yield Trouble(begins_at, begins_at + self.random.uniform(1, 8), routes, False)

    def _moments(self, per_day: float) -> Iterator[float]:
        at = 2.0 * OVER_S
        while per_day and (at := at + self.random.expovariate(per_day / DAY_S)) < self.lasts_s - 4 * OVER_S:
            yield at

    def _windows(self) -> list[tuple[int, int]]:
        """Return the windows to simulate in time, as first and last slot.

        The last one is empty and ends the month.
        """
        if self.exact:
            return [(0, self.lasts_s)]
        found: list[tuple[int, int]] = []
        for trouble in self.troubles:
            first, last = int(trouble.begins_at) - 2, int(trouble.ends_at) + 3
            if found and first <= found[-1][1]:
                first, last = found[-1][0], max(last, found.pop()[1])
            found.append((first, last))
        return [*found, (self.lasts_s, self.lasts_s)]

    # --- skipping

    def _rest(self, rounds: int) -> None:
        """Skip good rounds.

        While the shard is SUSPECT they are added one by one, because that tier ends between two rounds and
        nothing is learned in it.
        """
        self.untaught += rounds
        detector = self.rig.detector
        while rounds and detector.evidence("shard-0").tier is Tier.SUSPECT:
            self.rig.rest(1)
            rounds -= 1
            self._note(detector.advance(detector._schedule.evaluated_at + 1))
        self.rig.rest(rounds)

    def _teach(self) -> None:
        """Add the silences of the skipped heartbeats to what the detector has learned."""
        learned = self.rig.detector._shards["shard-0"]._learned
        for route in self.routes:
            teach(learned[route].silences, self.untaught, self.random)
        prior = learned[self.routes[0]].silences._prior
        assert prior is not None
        teach(prior, self.untaught * len(self.routes), self.random)
        self.untaught = 0

    def _note(self, alarms: list[Alarm]) -> None:
        """Record alarms. After a page, its incident is resolved at once."""
        self.alarms += alarms
        if any(alarm.tier is Tier.PAGE for alarm in alarms):
            self.rig.detector.observe(resolved("shard-0", alarms[-1].at))

    # --- simulation in time

    def _simulate(self, first: int, last: int) -> list[Alarm]:
        self.rig.rounds = count(last)
        if self.life.restarts_per_day and not self.life.declared:
            return Facts(self, first, last).play()
        clockwork = Clockwork(self.rig, self.random, first, last, self.phases_s)
        clockwork.lost = self.is_lost
        clockwork.held_until = self.held_until
        clockwork.excused = self.is_away
        return clockwork.run(last + OVER_S)

    def is_lost(self, route: Route, due_at: float) -> bool:
        return (int(due_at), route) in self.lost

    def held_until(self, route: Route, at: float) -> float:
        return max([at, *(one.ends_at for one in self._at(route, at) if one.is_stall)])

    def is_away(self, route: Route, at: float) -> bool:
        return any(not one.is_stall for one in self._at(route, at))

    def _at(self, route: Route, at: float) -> list[Trouble]:
        """Return the disturbances of this route at this time. None lasts for a minute."""
        first = bisect_left(self.troubles, at - 60, key=lambda one: one.begins_at)
        last = bisect_right(self.troubles, at, key=lambda one: one.begins_at)
        return [one for one in self.troubles[first:last] if route in one.routes and at < one.ends_at]


class Facts:
    """Simulates a window with the real ledger and the detector, from facts such as `Sent` and `Received`.

    The end of a session is reported only when the receiver has a new one.
    """

    def __init__(self, month: Month, first: int, last: int) -> None:
        self.month, self.detector = month, month.rig.detector
        names = sorted({name for route in month.routes for name in (route.sender, route.receiver)})
        canaries = [Canary(name, "us", "shard-0", "", name.startswith("s")) for name in names]
        self.ledger = Ledger(canaries, month.routes, month.heartbeats, Detection().session_down_s)
        self.agenda: list[tuple[float, int, Fact]] = []
        self.numbers = count()
        self.over_at = last + OVER_S
        for name in names:
            self.plan(Attached(name, first, "n1", "b1", "c1"))
        for sender, phase_s in month.phases_s.items():
            for slot in range(first, last):
                self.send(sender, slot, slot + phase_s)
        for trouble in month.troubles:
            if first <= trouble.begins_at < last:
                (receiver,) = {route.receiver for route in trouble.routes}
                self.plan(Detached(receiver, trouble.ends_at, "closed"))
                self.plan(Attached(receiver, trouble.ends_at, "n1", "b1", "c2"))

    def plan(self, fact: Fact) -> None:
        heapq.heappush(self.agenda, (fact.at, next(self.numbers), fact))

    def send(self, name: str, slot: int, due_at: float) -> None:
        sender = CanaryName(name)
        heartbeat = Heartbeat(HeartbeatId(f"e.{sender}.{slot}"), sender, "shard-0", slot, due_at, due_at)
        self.plan(Sent(heartbeat, due_at))
        self.plan(Acked(heartbeat.id, due_at + 0.02, "n1", "b1"))
        for route in self.month.routes:
            at = due_at + healthy_latency_s(self.month.random)
            heard = not self.month.is_lost(route, due_at) and not self.month.is_away(route, at)
            if route.sender == sender and heard:
                self.plan(Received(heartbeat.id, route.receiver, at, Stamp.KERNEL, True))

    def play(self) -> list[Alarm]:
        alarms: list[Alarm] = []
        while True:
            facts_at = self.agenda[0][0] if self.agenda else inf
            ledger_at = self.ledger.next_deadline() or inf
            detector_at = self.detector.next_deadline() or inf
            now = min(facts_at, ledger_at, detector_at)
            if now >= self.over_at:
                return alarms
            if now == facts_at:
                findings = self.ledger.observe(heapq.heappop(self.agenda)[2])
            else:
                findings = self.ledger.advance(now)
            for finding in findings:
                if isinstance(finding, Outcome | Trial):
                    self.detector.observe(finding)
            alarms += self.detector.advance(now)


def gap(share: float, random: Random) -> int:
    """Draw the number of heartbeats that arrive before the next lost one."""
    return int(log(1 - random.random()) / log(1 - share)) if share < 1 else 0


def teach(silences: Silences, heartbeats: int, random: Random) -> None:
    """Add this many healthy silences to one histogram, without its prior."""
    while heartbeats:
        some = min(heartbeats, SAMPLES_MAX // 4)
        for bucket, share in HEALTHY_SILENCES.items():
            learned = int(share * some + random.random())
            silences._counts[bucket] += learned
            silences._total += learned
        if silences._total >= SAMPLES_MAX:
            silences._halve()
        heartbeats -= some


def _healthy_silences(samples: int = 50_000) -> dict[int, float]:
    """Return the share of healthy silences in each bucket."""
    random = Random("what is normal")
    counts = Counter(bisect_right(BUCKETS_S, healthy_latency_s(random)) for _ in range(samples))
    return {bucket: counts[bucket] / samples for bucket in counts}


HEALTHY_SILENCES = _healthy_silences()
