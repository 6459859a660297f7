"""A fleet with an old and a new build, whose outcomes go to a gate."""

import heapq
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from random import Random

from canary.config import Detection, Heartbeats
from canary.events import (
    CanaryName,
    End,
    Event,
    HeartbeatId,
    Labels,
    Live,
    Outcome,
    Route,
)
from canary.judge.gate import Decision, Gate, GateAnswer
from canary.plan import LANES

OLD, NEW = "old", "new"
FIVE_PER_CENT = 0.05
Lost = Callable[[Labels], float]
"""Share of heartbeats that is lost on a route with these labels."""


def nothing(labels: Labels) -> float:
    return 0.0


def new_gate(baseline: str | None = None, heartbeats: Heartbeats | None = None, **more) -> Gate:
    return Gate(NEW, baseline, FIVE_PER_CENT, heartbeats or Heartbeats(), Detection(), **more)


@cache
def routes_of(builds: tuple[str, ...], node: int, lane: int) -> list[tuple[Route, Labels]]:
    """Return the routes of one sender: to a receiver from each region on each node."""
    name, sender = CanaryName(f"s{node}-{lane}"), End("us", f"n{node}", builds[node])
    return [
        (
            Route(name, CanaryName(f"{region}-{to}-{lane}")),
            Labels("shard", sender, End(region, f"n{to}", build)),
        )
        for to, build in enumerate(builds)
        for region in ("us", "sg")
    ]


@dataclass
class Fleet:
    """Simulates a shard for a gate: each node has receivers from two regions, and several senders (lanes) at
    1 Hz.
    """

    builds: tuple[str, ...] = (NEW, OLD, OLD)
    lost: Lost = nothing
    seed: int = 1
    gate: Gate = field(default_factory=new_gate)
    by_message: bool = False
    """Whether all receivers miss the same messages."""
    silent: set[str] = field(default_factory=set)
    """Nodes whose receivers have no session."""
    latency: Callable[[Labels, float], float] | None = None
    """The seconds that a delivery with these labels takes if it is sent at this time."""
    each_second: Callable[[int], Sequence[Event]] = lambda second: ()
    """Further events."""

    def __post_init__(self) -> None:
        self.random = Random(self.seed)
        self.agenda: list[tuple[float, int, Outcome]] = []
        self.numbers = count()

    def run(self, until: float = 600.0) -> Decision:
        """Simulate until the gate decides or the time is over."""
        nodes = range(len(self.builds))
        beats = sorted(
            ((node + self.random.random()) / len(nodes), node, lane)
            for node in nodes
            for lane in range(LANES)
        )
        for second in range(int(until)):
            for event in self.each_second(second):
                self.gate.observe(event)
            for phase, node, lane in beats:
                decision = self.play_until(second + phase) or self.send(second + phase, node, lane)
                if decision is not None:
                    return decision
        return self.play_until(until) or self.gate.give_up(until)

    def play_until(self, now: float) -> Decision | None:
        while self.agenda and self.agenda[0][0] <= now:
            at, _, outcome = heapq.heappop(self.agenda)
            self.gate.observe(outcome)
            if (decision := self.gate.advance(at)) is not None:
                return decision
        return None

    def send(self, at: float, node: int, lane: int) -> None:
        name = HeartbeatId(f"e.s{node}-{lane}.{at}")
        together = self.random.random()
        for route, labels in routes_of(self.builds, node, lane):
            self.deliver(name, route, labels, at, together if self.by_message else self.random.random())

    def deliver(self, name: HeartbeatId, route: Route, labels: Labels, at: float, draw: float) -> None:
        def tell(live: Live, after_s: float, latency_s: float | None = None) -> None:
            outcome = Outcome(name, route, live, at, at + after_s, latency_s, labels)
            heapq.heappush(self.agenda, (outcome.at, next(self.numbers), outcome))

        self.gate.observe(Outcome(name, route, Live.EXPECTED, at, at, None, labels))
        if labels.receiver.node in self.silent:
            tell(Live.EXCUSED, 0.0)
        elif draw < self.lost(labels):
            tell(Live.OVERDUE, 3.0)
            tell(Live.MISSED, 5.0)
        elif self.latency is not None:
            latency_s = self.latency(labels, at)
            tell(Live.ARRIVED, latency_s, latency_s)
        else:
            tell(Live.ARRIVED, 0.06)


def heartbeats_to_answer(loss: float, seed: int, receivers: int = 1) -> tuple[GateAnswer, int]:
    """Return the gate's answer and the number of heartbeats until then.

    One sender and its receivers are on one node of the candidate. Each heartbeat settles at once, and all
    receivers miss the same ones.
    """
    random = Random(seed)
    gate = new_gate()
    labels = Labels("shard", End("us", "n0", NEW), End("us", "n0", NEW))
    routes = [Route(CanaryName("s"), CanaryName(f"r{number}")) for number in range(receivers)]
    for number in range(1, 5000):
        name, live = HeartbeatId(str(number)), Live.MISSED if random.random() < loss else Live.ARRIVED
        for step in (Live.EXPECTED, live):
            for route in routes:
                gate.observe(Outcome(name, route, step, number, number, None, labels))
        if (decision := gate.advance(number)) is not None:
            return decision.answer, number
    raise AssertionError("no answer")
