"""The recent failed calls of one kind to one shard, and what the next run of the agent continues of them.

`calls.py` has the rules that use them. A node that restarts first *drains*: it refuses calls for a while. A
failure is *held* while that may still explain it. Failures that follow each other within `down_s` are a
*burst*.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from canary.events import UNKNOWN, End, Tried
from canary.events.fleet_memory import Refusals
from canary.judge.ledger.reached import IN_A_ROW, FailureStreak, ReachedNodes
from canary.judge.timeline.restarts import DRAINING

REFUSING = 1.5
"""A load balancer stops using a draining node within this multiple of `down_s`."""


class HeldCall(NamedTuple):
    call: Tried
    end: End
    """Where the call was answered."""


@dataclass(slots=True)
class CallSeries:
    """The calls of one aspect in one shard."""

    down_s: float
    """The setting `session_down`."""
    held: deque[HeldCall] = field(default_factory=deque)
    """Failures that their sessions have not outlasted yet, and the successes after them, so that trials keep
    their order."""
    burst_began_at: float = -inf
    """The begin of the latest burst among the failures that are not held any more."""
    failed_at: float = -inf
    """The time of the last failure in that burst."""
    reached: ReachedNodes = field(default_factory=ReachedNodes)
    """Behind a load balancer: which nodes accept and refuse these calls."""
    streak: FailureStreak = field(default_factory=FailureStreak)
    """The latest failures in a row, held or not. The end of a session or a stall empties it."""
    kept_until: float = -inf
    """The series is forgotten after this time, unless it holds calls."""
    refusing_s: float = field(init=False)
    """A node behind a load balancer that refuses calls for longer does not drain."""

    def __post_init__(self) -> None:
        self.refusing_s = REFUSING * self.down_s

    @property
    def has_outlasted_drain(self) -> bool:
        """True if the calls have failed in a row for longer than a node may drain."""
        return self.streak.last_at > self.streak.first_at + DRAINING * self.down_s

    @property
    def continues_earlier_runs(self) -> bool:
        """True if the streak has outlasted a drain, and earlier runs have seen many failures of it."""
        return self.streak.earlier >= IN_A_ROW and self.has_outlasted_drain

    def is_by_refusing_node(self, held: HeldCall) -> bool:
        """Return True for a failure at a node that refuses calls for longer than a drain explains."""
        return bool(held.call.error) and self.reached.is_refusing(held.end.node, self.refusing_s)

    def add_to_burst(self, failure: Tried) -> bool:
        """Record a failure. Return True if it only repeats the first of its burst, within `down_s`."""
        begins_burst = failure.began_at > self.failed_at + self.down_s
        self.failed_at = failure.at
        if begins_burst:
            self.burst_began_at = failure.at
            return False
        return failure.at <= self.burst_began_at + self.down_s


class RefusalMemory:
    """Carries the refusals to connect from one run of the agent to the next.

    `stored` is `FleetMemory.refusals`, and is updated in place. It has them by shard and node. The node
    UNKNOWN stands for `CallSeries.streak`, which counts the failures at all nodes. `wall_offset_s` is the
    Unix time minus the monotonic time.
    """

    def __init__(self, stored: dict[str, dict[str, Refusals]], wall_offset_s: float) -> None:
        self._stored = stored
        self._wall_offset_s = wall_offset_s
        self.earlier = dict(stored)
        """The refusals of the run before, until `take_earlier` is called."""

    def take_earlier(self, down_s: Mapping[str, float], kept_until: float) -> dict[str, CallSeries]:
        """Remove the refusals of the run before, and return them as a series for each shard."""
        self._stored.clear()
        by_shard = {}
        for shard, by_node in self.earlier.items():
            series = by_shard[shard] = CallSeries(down_s[shard], kept_until=kept_until)
            for node, refusals in by_node.items():
                first_at = refusals.first_wall - self._wall_offset_s
                if node == UNKNOWN:
                    series.streak = FailureStreak(first_at, earlier=refusals.number)
                else:
                    series.reached.resume(node, first_at, refusals.number)
        self.earlier = {}
        return by_shard

    def store(self, shard: str, series: CallSeries, now: float) -> None:
        """Keep the present refusals of a shard for the next run."""
        by_node = series.reached.refusing()
        streak = series.streak
        may_go_on = bool(series.held) or now < streak.last_at + series.down_s
        if streak.number and may_go_on:
            by_node[UNKNOWN] = streak.first_at, streak.earlier + streak.number
        self.forget(shard)
        if by_node:
            self._stored[shard] = {
                node: Refusals(first_at + self._wall_offset_s, number)
                for node, (first_at, number) in by_node.items()
            }

    def forget(self, shard: str) -> None:
        self._stored.pop(shard, None)
