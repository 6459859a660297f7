"""Counts the availability from the rows of a journal, with the same meter as a running agent.

Heartbeats, skipped sends and sessions are rows of the journal. What was due is in a note for each run of the
agent. For runs without a note, such as those of older versions, the plan is inferred from the heartbeats.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from math import inf, isfinite
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.config import Detection, Heartbeats
from canary.events import (
    Attached,
    CanaryName,
    Closed,
    Counted,
    Detached,
    Heartbeat,
    IncidentChanged,
    Skipped,
    Stalled,
)
from canary.journal.clock.history import PAUSE_MAX_S
from canary.journal.database import JournalError, JournalUnwritable
from canary.journal.reader import Follower
from canary.journal.rows import Transition
from canary.journal.sums.runs import RUNS_NOTE, RunLog
from canary.judge.availability import AvailabilityMeter, DeliveryPlan, Member, period_at, period_begin_at
from canary.judge.batches import Completed
from canary.judge.user_share import UserFailures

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
"""The meter advances by so much at a time. Longer steps need more memory, shorter ones more CPU."""

ROUNDING_S = 0.01
"""Two dates of one event differ by less than this."""

COUNTED_TRANSITIONS = (Attached, Detached, Skipped, Stalled, IncidentChanged)


def record_plan(journal: Follower, plan: DeliveryPlan, begin_wall: float) -> None:
    """Store the plan of a run that begins at this Unix time.

    If the disk refuses, readers use the plan of the run before.
    """
    with suppress(JournalError, JournalUnwritable):
        runs = _stored_runs(journal)
        # Not the earliest ones go first, since runs with a clock that was ahead would then stay for ever.
        runs.sort(key=lambda run: abs(run.begin_wall - begin_wall))
        obsolete = runs[PLANS_MAX - 1 :]
        # After the clock was set back, the plan of an earlier run would take effect in the middle of this
        # one.
        obsolete += [run for run in runs if begin_wall < run.begin_wall <= begin_wall + PAUSE_MAX_S]
        notes: dict[str, DeliveryPlan | None] = {PLAN_NOTE + run.name: None for run in obsolete}
        notes[f"{PLAN_NOTE}{begin_wall:.3f}"] = plan
        journal.write_notes(notes)


def is_usable_plan(name: str, plan: DeliveryPlan) -> bool:
    """Return True if deliveries can be counted by the note with this name, given without its prefix."""
    try:
        return isfinite(float(name)) and all(one.period_s > 0 for one in (plan, *map(plan.on, plan.faster)))
    except ValueError:
        return False


class _Run(NamedTuple):
    name: str
    begin_wall: float
    plan: DeliveryPlan


def _stored_runs(journal: Follower) -> list[_Run]:
    """Return the runs whose plans are stored, earliest first."""
    plans = journal.notes(PLAN_NOTE, DeliveryPlan)
    runs = [_Run(name, float(name), plan) for name, plan in plans.items() if is_usable_plan(name, plan)]
    return sorted(runs, key=lambda run: run.begin_wall)


def stored_plan(journal: Follower, wall: float) -> DeliveryPlan | None:
    """Return the plan of the last run that began before a Unix time, if it is stored."""
    return next((run.plan for run in reversed(_stored_runs(journal)) if run.begin_wall <= wall), None)


def _end_walls(journal: Follower) -> list[float]:
    """Return, in order, the recorded Unix times at which runs have ended.

    Also return the time until which the last one has lasted.
    """
    log, history = journal.note(RUNS_NOTE, RunLog), journal.clock_history()
    if log is None or not log.setups or history is None:
        return []
    return sorted([*(first for first, _ in log.pauses), history.now_wall])


class StoredRuns:
    """Finds the run to which a Unix time belongs, among those whose plans are stored."""

    def __init__(self, runs: Sequence[_Run] = ()) -> None:
        self._runs = runs
        self._begin_walls = [run.begin_wall for run in runs]
        self._paces: dict[int, dict[str, float]] = {}

    def next_begin_wall(self, wall: float) -> float:
        """Return when the next run began, or infinity."""
        index = bisect_right(self._begin_walls, wall)
        return self._begin_walls[index] if index < len(self._runs) else inf

    def period_begin_wall(self, shard: str, wall: float) -> float:
        """Return the begin of the heartbeats' period that contains `wall`, or `wall` without a known plan."""
        index = bisect_right(self._begin_walls, wall) - 1
        if index < 0:
            return wall
        period_s = self._runs[index].plan.on(shard).period_s
        return max(period_begin_at(period_at(wall, period_s), period_s), self._begin_walls[index])

    def pace(self, shard: str, wall: float) -> float:
        """Return the `SumKey.pace` of a shard: about its deliveries in a second.

        0 if the plan is not known.
        """
        index = bisect_right(self._begin_walls, wall) - 1
        if index < 0:
            return 0.0
        if index not in self._paces:
            plan = self._runs[index].plan
            canaries = Counter(member.shard for member in (*plan.members, *plan.remote_senders))
            # Squared, because each canary that sends reaches all others.
            self._paces[index] = {
                name: number**2 / plan.on(name).period_s for name, number in canaries.items()
            }
        return self._paces[index].get(shard, 0.0)


class Replay:
    """Passes the events of one journal to a meter for each run of the agent. All times are Unix times.

    A running agent advances its meter by its clock. Here the dates of the events take the place of that
    clock. A count is *final* when no later event can change it. The methods that return an iterator do their
    work only while it is read.

    Deliveries from other agents are due from `begin_wall` on.
    """

    def __init__(self, journal: Follower, begin_wall: float) -> None:
        self._begin_wall = begin_wall
        self._coming_runs = deque(_stored_runs(journal))
        self.runs = StoredRuns(tuple(self._coming_runs))
        self._end_walls = _end_walls(journal)
        self._user_failures = UserFailures()
        """They outlast a run, as incidents do."""
        if self._coming_runs and self._coming_runs[0].begin_wall <= begin_wall:
            # This may be a much earlier run. The first event moves on to the run to which it belongs.
            self._start(self._coming_runs.popleft().plan)
        else:
            self._start(_inferred_plan(journal, begin_wall))

    def _start(self, plan: DeliveryPlan) -> None:
        self._plan = plan
        self._meter = AvailabilityMeter(
            plan, self._begin_wall, by_sender=True, user_failures=self._user_failures
        )
        self._last_wall = -inf
        """The date of the newest event that this meter has had."""
        self._meter_wall = -inf
        """The time to which this meter has advanced."""

    @property
    def _has_events(self) -> bool:
        return self._last_wall > -inf

    @property
    def settled_wall(self) -> float:
        """The counts of the deliveries that were due before this time have been returned."""
        return self._meter_wall - self._plan.settle_s - self._plan.period_s

    def period_s(self, shard: str) -> float:
        return self._plan.on(shard).period_s

    def is_open(self, heartbeat: Heartbeat) -> bool:
        """Return True if a new result of this heartbeat would replace the one that was passed before."""
        return self._meter.is_revisable(replace(heartbeat, due_at=heartbeat.due_wall))

    def count(self, event: Transition | Closed | Completed) -> Iterator[Counted]:
        """Take the next event, and yield the counts that have become final."""
        if isinstance(event, IncidentChanged):
            # It does not advance the meter: an incident may be resolved before the first session of a run.
            self._user_failures.observe(event)
            return
        while self._coming_runs and self._coming_runs[0].begin_wall <= event.at:
            yield from self.finish(self.recorded_end_wall())
            self._start(self._coming_runs.popleft().plan)
        yield from self.advance(event.at)
        if not self._has_events:
            self._meter_wall = event.at // ADVANCE_S * ADVANCE_S
        self._last_wall = max(self._last_wall, event.at)
        if isinstance(event, Closed | Completed):
            self._meter.add(event)
        else:
            self._meter.handlers(event)

    def advance(self, wall: float) -> Iterator[Counted]:
        """Let the time pass until `wall`, and yield the counts that have become final."""
        if not self._has_events:
            return
        if wall > self._last_wall + PAUSE_MAX_S:
            # No run was at work in this time, which can be years after a wrong clock. Its steps would take
            # hours.
            yield from self.finish()
            self._start(self._plan)
            return
        target_wall = wall - STEP_S
        while self._meter_wall + ADVANCE_S <= target_wall:
            steps = (target_wall - self._meter_wall) // ADVANCE_S if self._meter.is_idle else 1
            self._meter_wall += max(steps, 1) * ADVANCE_S
            for measured in self._meter.advance(self._meter_wall):
                yield from measured.final

    def recorded_end_wall(self) -> float:
        """Return until when the run of the last event is known to have lasted."""
        index = bisect_left(self._end_walls, self._last_wall - ROUNDING_S)
        if index == len(self._end_walls):
            return self._last_wall
        end_wall = self._end_walls[index]
        # Without a recorded end before the next run, that may have followed a run of an older version after
        # any time.
        return end_wall if end_wall <= self.runs.next_begin_wall(self._last_wall) else self._last_wall

    def finish(self, end_wall: float | None = None) -> Iterator[Counted]:
        """Yield all counts that are left.

        They are counted as if the run had ended with its last event, or at the Unix time `end_wall`.
        """
        if not self._has_events:
            return
        # Only the senders of other agents make deliveries due without an event. A short time is that in which
        # the agent stops.
        quiet_s = (end_wall or self._last_wall) - self._last_wall
        if end_wall and self._plan.remote_senders and self._plan.deadline_s < quiet_s < PAUSE_MAX_S:
            yield from self.advance(end_wall)
            self._last_wall = end_wall
        for measured in self._meter.finish(self._last_wall):
            yield from measured.final

    def provisional(self, wall: float) -> tuple[Counted, ...]:
        """Return the counts that are not final at the time `wall`."""
        return self._meter.provisional(wall)


# --- the plan of a run without a note -----------------------------------------------------------------------


class _StoredReceiver(Struct, frozen=True, gc=False):
    receiver: CanaryName


class _Region(Struct, frozen=True, gc=False):
    region: str


class _Place(Struct, frozen=True, gc=False):
    shard: str
    receiver: _Region


class _StoredDelivery(Struct, frozen=True, gc=False):
    route: _StoredReceiver
    labels: _Place


class _Sampled(Struct, gc=False):
    """The fields of `Closed` from which a plan is inferred.

    They are decoded much faster than the whole record.
    """

    heartbeat: Heartbeat
    settled: tuple[_StoredDelivery, ...]


def _inferred_plan(journal: Follower, wall: float) -> DeliveryPlan:
    """Return a plan with the receivers and the period of the heartbeats around a Unix time.

    All other settings have their default.
    """
    deliveries: set[_StoredDelivery] = set()
    sample: list[Heartbeat] = []
    position = journal.position_at(wall) + SAMPLE // 2
    # A few rows at a time, because one with many receivers is large.
    while len(sample) < SAMPLE and (rows := journal.heartbeats_before(position, SAMPLE // 20, _Sampled)):
        position, _ = rows[-1]
        for _, closed in rows:
            sample.append(closed.heartbeat)
            deliveries.update(closed.settled)
    members = [
        Member(delivery.route.receiver, delivery.labels.shard, delivery.labels.receiver.region)
        for delivery in deliveries
    ]
    # Senders of other agents are not named: their silence cannot be distinguished from a time in which this
    # agent did not run.
    timing = Heartbeats()
    return DeliveryPlan(
        # The longest interval is the period, because extra heartbeats make the others shorter.
        period_s=max(_intervals(sample), default=timing.period_s),
        pause_allowance_s=timing.pause_allowance_s,
        deadline_s=timing.deadline_s,
        audit_window_s=timing.audit_window_s,
        session_down_s=Detection().session_down_s,
        members=tuple(sorted(members)),
    )


def _intervals(sample: Iterable[Heartbeat]) -> Iterator[float]:
    """Yield the seconds between the consecutive heartbeats of each sender."""
    # An id without its sequence number names the run and the sender.
    due_walls = {(sent.id.rpartition(".")[0], sent.seq): sent.due_wall for sent in sample}
    for (series, seq), due_wall in due_walls.items():
        next_wall = due_walls.get((series, seq + 1), due_wall)
        interval_s = round(next_wall - due_wall, 3)
        if interval_s > 0:
            yield interval_s
