"""Counts the availability from the rows of a journal, with the same meter as a running agent.

Heartbeats, skipped sends and sessions are rows of the journal. What was due is in a note for each run of the agent. For runs
without a note, such as those of older versions, the plan is inferred from the heartbeats.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import pairwise
from math import inf
from operator import itemgetter

from msgspec import Raw, Struct
from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import Attached, CanaryName, Closed, Counted, Detached, Heartbeat, Skipped, Stalled
from canary.journal.database import JournalError, JournalUnwritable
from canary.journal.reader import Follower
from canary.journal.rows import Transition
from canary.judge.availability import AvailabilityMeter, DeliveryPlan, Member
from canary.judge.batches import Completed

PLAN_NOTE = "plan "
"""The name of a note with a `DeliveryPlan` is this prefix and the Unix time at which the run began."""

PLANS_MAX = 200
"""The most runs whose plans are kept."""

SAMPLE = 1_000
"""Heartbeats from which a plan is inferred."""

STEP_S = 30.0
"""The meter stays this far behind the rows, which are only roughly in order.

Rows are read for as long beyond the end of a period, because they decide how its last deliveries count."""

ADVANCE_S = 10.0
"""It advances by so much at a time. Longer steps need more memory, shorter ones more CPU."""

COUNTED_TRANSITIONS = (Attached, Detached, Skipped, Stalled)


def record_plan(journal: Follower, plan: DeliveryPlan, begin_wall: float) -> None:
    """Store the plan of a run that begins at this Unix time. If the disk refuses, readers use the plan of the run before."""
    with suppress(JournalError, JournalUnwritable):
        old = sorted(journal.notes(PLAN_NOTE, Raw))[: 1 - PLANS_MAX]
        journal.write_notes({PLAN_NOTE + name: None for name in old} | {f"{PLAN_NOTE}{begin_wall:.3f}": plan})


class Replay:
    """Passes the events of one journal to a meter for each run of the agent. All times are Unix times.

    Deliveries from other agents are due from `begin_wall` on.
    """

    def __init__(self, journal: Follower, begin_wall: float) -> None:
        notes = journal.notes(PLAN_NOTE, DeliveryPlan)
        self._runs = deque(sorted([(float(name), plan) for name, plan in notes.items()], key=itemgetter(0)))
        """The begin and the plan of each run that is still to come."""
        self._begin_wall = begin_wall
        is_known = self._runs and self._runs[0][0] <= begin_wall
        self._start(self._runs.popleft()[1] if is_known else _inferred_plan(journal, begin_wall))

    def _start(self, plan: DeliveryPlan) -> None:
        self._meter = AvailabilityMeter(plan, self._begin_wall, by_sender=True)
        self.period_s, self._settle_s = plan.period_s, plan.settle_s
        self._last_wall = self._meter_wall = -inf
        """The time of the newest event of this run, and that to which the meter has advanced."""

    @property
    def settled_wall(self) -> float:
        """The counts of the deliveries that were due before this time have been returned."""
        return self._meter_wall - self._settle_s - self.period_s

    def is_open(self, heartbeat: Heartbeat) -> bool:
        """Return True if a new result of this heartbeat would replace the one that was passed before."""
        return self._meter.is_revisable(replace(heartbeat, due_at=heartbeat.due_wall))

    def count(self, event: Transition | Closed | Completed) -> Iterator[Counted]:
        """Take the next event, and yield the counts that have become final."""
        while self._runs and self._runs[0][0] <= event.at:
            yield from self.finish()
            self._start(self._runs.popleft()[1])
        if self._last_wall == -inf:
            self._meter_wall = event.at // ADVANCE_S * ADVANCE_S
        self._last_wall = max(self._last_wall, event.at)
        yield from self.advance(event.at)
        if isinstance(event, Closed | Completed):
            self._meter.add(event)
        else:
            self._meter.handlers(event)

    def advance(self, wall: float) -> Iterator[Counted]:
        while -inf < self._meter_wall <= wall - STEP_S - ADVANCE_S:
            # A journal can have a gap of years, after a wrong clock.
            steps = (wall - STEP_S - self._meter_wall) // ADVANCE_S if self._meter.is_idle else 1
            self._meter_wall += max(steps, 1) * ADVANCE_S
            for measured in self._meter.advance(self._meter_wall):
                yield from measured.final

    def finish(self) -> Iterator[Counted]:
        for measured in self._meter.finish(self._last_wall) if self._last_wall > -inf else ():
            yield from measured.final

    def provisional(self, wall: float) -> tuple[Counted, ...]:
        return self._meter.provisional(wall)


class _Receiver(Struct, frozen=True, gc=False):
    receiver: CanaryName


class _Region(Struct, frozen=True, gc=False):
    region: str


class _Place(Struct, frozen=True, gc=False):
    shard: str
    receiver: _Region


class _Delivery(Struct, frozen=True, gc=False):
    route: _Receiver
    labels: _Place


class _Sampled(Struct, gc=False):
    """The fields of `Closed` from which a plan is inferred. They are decoded much faster than the whole record."""

    heartbeat: Heartbeat
    settled: tuple[_Delivery, ...]


def _inferred_plan(journal: Follower, wall: float) -> DeliveryPlan:
    deliveries, sample = set[_Delivery](), list[Heartbeat]()
    position = journal.position_at(wall) + SAMPLE // 2
    # A few rows at a time, because one with many receivers is large.
    while len(sample) < SAMPLE and (rows := journal.heartbeats_before(position, SAMPLE // 20, _Sampled)):
        position = rows[-1][0]
        for _, closed in rows:
            sample.append(closed.heartbeat)
            deliveries.update(closed.settled)
    members = [Member(one.route.receiver, one.labels.shard, one.labels.receiver.region) for one in deliveries]
    # Senders of other agents are not named: their silence cannot be distinguished from a time in which this agent did not run.
    timing = Heartbeats()
    return DeliveryPlan(
        max(_intervals(sample), default=timing.period_s),
        timing.pause_allowance_s,
        timing.deadline_s,
        timing.audit_window_s,
        Detection().session_down_s,
        tuple(sorted(members)),
    )


def _intervals(sample: Iterable[Heartbeat]) -> Iterator[float]:
    # Yields the seconds between consecutive heartbeats of a sender. The longest is the period: extra heartbeats make the others shorter.
    sent = sorted({(one.id.rpartition(".")[0], one.seq, one.due_wall) for one in sample})
    for (run, seq, due_wall), (next_run, next_seq, next_wall) in pairwise(sent):
        if (run, seq + 1) == (next_run, next_seq) and (interval_s := round(next_wall - due_wall, 3)) > 0:
            yield interval_s
