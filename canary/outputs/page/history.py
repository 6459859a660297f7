"""Keeps the charts of the live page up to date: the last hour, day and month.

The stored sums of the journal are read once. From then on, new rows are counted in the same way as the agent
sums them.
"""

import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import groupby
from math import ceil, inf
from pathlib import Path
from threading import RLock
from typing import NamedTuple

from canary.events import UNKNOWN, Availability, Blind, ClockWrong, Incident, MaintenanceWindow
from canary.journal import Follower, JournalError, Transition, follow
from canary.journal.availability import stored_plan
from canary.journal.maintenance import read_windows
from canary.journal.sums import EXACT, HOUR, MINUTE, Sum, slot_of
from canary.journal.sums.counting import SLICE_ROWS, Stored, Summer, slice_end, sums_of_rows
from canary.journal.sums.reading import sums_between
from canary.journal.sums.stored import progress_of
from canary.lists import short_list_text
from canary.outputs.page.site import SPANS
from canary.outputs.report.steps import ChartStep, StepCounts, result_delay_s, step_width, whole_periods
from canary.outputs.report.timeline import ReportTimeline, Segment, TimelineLane, TimeSpan

ROWS = 1000
"""Rows that are read at once: some 50 ms of work, during which the live page waits."""
READ_EVERY_S = 2.0
"""Pause between two looks for new heartbeats."""
STEPS_MIN = 10
"""The width of charts that have no heartbeat yet."""
YOUNG_S, YOUNG_STEP_S = 600.0, 5.0
"""Up to this age, a journal is drawn in steps of about this width. Minutes would be too few bars."""
HOUR_BARS = 30
"""The bars of the last hour beside each shard."""
HOUR_BAR_S = SPANS["hour"] / HOUR_BARS
OWN_FAULTS_MAX = 1000
"""The most events about faults of the agent itself that are kept."""


@dataclass(slots=True)
class _Step:
    """The data for one bar of a chart: the deliveries by verdict, and the builds."""

    counts: StepCounts = field(default_factory=StepCounts)
    builds: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    by_shard: defaultdict[str, Availability] = field(default_factory=lambda: defaultdict(Availability))
    first_wall: float = inf
    """When its first delivery was due, as exactly as the sums show it."""

    def add(self, one: Sum) -> None:
        self.first_wall = min(self.first_wall, one.watched[0][0] if one.watched else one.begin_wall)
        self.counts.add_sum(one)
        self.counts.deliveries += one.deliveries
        self.by_shard[one.key.shard] += one.deliveries
        if one.latency and one.key.build not in ("", UNKNOWN):
            self.builds[one.key.shard].add(one.key.build)


class _YoungSteps(NamedTuple):
    """The narrow steps of a young journal, by their number. They are complete up to `end_wall`."""

    step_s: float
    steps: Mapping[int, _Step] = {}
    end_wall: float = -inf


class PastPeriod(NamedTuple):
    """The data for the charts of the last hour, day or month: deliveries, builds and incidents."""

    shown: TimeSpan
    step_s: float
    steps: tuple[ChartStep, ...]
    builds: tuple[TimelineLane, ...]
    """The builds of each shard."""
    incidents: tuple[Incident, ...]
    agent: tuple[TimelineLane, ...]
    """The times at which this agent was blind, or the clock of its machine wrong."""
    read_from_wall: float
    """Heartbeats before this time may not be counted yet. Minus infinity if all are."""


class History:
    """Counts the heartbeats of a journal for the charts of the live page.

    `clock` returns the present Unix time. Call `keep_reading` in a thread of its own, and `period` in any
    thread. Of a journal without stored sums, each `read` counts about `slice_rows` rows.
    """

    def __init__(
        self, journal: Path, clock: Callable[[], float] = time.time, *, slice_rows: int = SLICE_ROWS
    ) -> None:
        self._journal, self._clock, self._slice_rows = journal, clock, slice_rows
        self._lock = RLock()
        self._steps: dict[str, defaultdict[int, _Step]] = {span: defaultdict(_Step) for span in SPANS}
        self._summed_wall: float | None = None
        """The steps have all deliveries that were due before this time.

        None until the stored sums are read.
        """
        self._summer: Summer | None = None
        """Counts the later ones."""
        self._counted = 0, 0
        """The positions of the last heartbeat and the last transition that it has counted."""
        self._provisional: list[Sum] = []
        self.incidents: Sequence[Incident] = ()
        """Those of the last month."""
        self.windows: Sequence[MaintenanceWindow] = ()
        """The maintenance that is in effect or planned, earliest first."""
        self._own_faults: deque[Transition] = deque(maxlen=OWN_FAULTS_MAX)
        self._transition = 0
        """The row number of the last event that was searched for these."""
        self._delay_s = 0.0
        """The charts end so long before the present. Until then the journal has only what went well."""
        self._young: _YoungSteps | None = None

    @property
    def is_complete(self) -> bool:
        """True if the whole last month has been read from the journal."""
        return self._summer is not None

    def keep_reading(self) -> None:
        """Count the heartbeats in the journal, and later all new ones, until the process ends.

        If the journal cannot be read, try again after two seconds. The error is not reported, because the
        agent reports it.
        """
        while True:
            with suppress(JournalError), follow(self._journal) as follower:
                while True:
                    began = time.monotonic()
                    is_complete = self.read(follower)
                    # Half of the time is left to the agent, which may share its core with this process.
                    time.sleep(READ_EVERY_S if is_complete else time.monotonic() - began)
            time.sleep(READ_EVERY_S)

    def read(self, follower: Follower) -> bool:
        """Count what is new in the journal, and return `is_complete`.

        A journal that has no sums yet takes many calls.
        """
        begin_wall = self._clock() - max(SPANS.values())
        incidents = follower.incidents(since_wall=begin_wall)
        windows = read_windows(follower, self._clock())
        transition = follower.newest_transition()
        own = follower.transitions_after(self._transition, OWN_FAULTS_MAX, [Blind, ClockWrong])
        with self._lock:
            self.incidents, self.windows = incidents, windows
            self._own_faults.extend(row.event for row in own)
            self._forget()
        self._transition = max(transition, *(row.position for row in own), 0)
        try:
            self._count(follower, begin_wall)
        except Exception:  # it is not known how much was counted
            with self._lock:
                self._steps = {span: defaultdict(_Step) for span in SPANS}
                self._summed_wall, self._summer, self._provisional = None, None, []
            raise
        return self.is_complete

    def _count(self, follower: Follower, begin_wall: float) -> None:
        if self._summed_wall is None:
            plan = stored_plan(follower, self._clock())
            self._delay_s = result_delay_s(plan)
            self._young = _YoungSteps(whole_periods(YOUNG_STEP_S, plan.period_s)) if plan else None
            self._summed_wall = max(self._read_stored(follower), begin_wall)
        last = follower.last_heartbeat(), follower.newest_transition()
        if (summer := self._summer) is not None:
            while self._count_new(follower, summer):
                pass
        elif (
            end_wall := slice_end(follower, self._summed_wall, last[0], slice_rows=self._slice_rows)
        ) is not None:
            self._add([*sums_of_rows(follower, self._summed_wall, end_wall, MINUTE)], SPANS)
            self._summed_wall = end_wall
            return
        else:
            summer, self._counted = Summer(follower, self._summed_wall, -inf), last
            for row in summer.stored(follower, inf, last):
                summer.add(row)
        summer.advance(self._clock())
        closed, provisional = [*summer.sums.take(summer.closed_wall())], summer.provisional(self._clock())
        with self._lock:
            self._add(closed, SPANS)
            self._summer, self._provisional = summer, provisional
        if self._young:
            self._count_young(follower, self._young)

    def _count_young(self, follower: Follower, young: _YoungSteps) -> None:
        settled_wall = self._clock() - self._delay_s
        with self._lock:
            known = self._known_steps("month")
        first_wall = min((step.first_wall for step in known.values()), default=inf)
        if first_wall < settled_wall - YOUNG_S:
            self._young = None
            return
        begin_wall = max(first_wall, young.end_wall)
        end_wall = settled_wall // young.step_s * young.step_s
        steps = defaultdict[int, _Step](_Step)
        for one in sums_between(follower, begin_wall, end_wall, EXACT):
            steps[int(one.begin_wall // young.step_s)].add(one)
        self._young = _YoungSteps(young.step_s, {**young.steps, **steps}, max(end_wall, young.end_wall))

    def _read_stored(self, follower: Follower) -> float:
        # Returns the time up to which the stored sums reach.
        while True:  # until the agent has not stored sums in between
            summed_wall = progress_of(follower).summed_wall
            with self._lock:
                self._steps = {span: defaultdict(_Step) for span in SPANS}
            for span in ("month", "hour", "day"):
                width_s = HOUR if _step_s(span) >= HOUR else MINUTE
                begin_wall = slot_of(self._clock() - SPANS[span], width_s)
                for one in sums_between(follower, begin_wall, inf, width_s, stored_only=True):
                    self._add([one], [span])
            if summed_wall == progress_of(follower).summed_wall:
                return summed_wall

    def _count_new(self, follower: Follower, summer: Summer) -> bool:
        # Returns True if there may be more.
        heartbeats = follower.heartbeats_after(self._counted[0], ROWS)
        transitions = follower.transitions_after(self._counted[1], ROWS)
        self._counted = (
            heartbeats[-1].position if heartbeats else self._counted[0],
            transitions[-1].position if transitions else self._counted[1],
        )
        rows: list[Stored] = [(row.position, row.closed) for row in heartbeats]
        rows += [(row.position, row.event) for row in transitions]
        summer.add_stored(follower, rows)
        return ROWS in (len(heartbeats), len(transitions))

    def _add(self, sums: Sequence[Sum], spans: Iterable[str]) -> None:
        with self._lock:
            for span in spans:
                for one in sums:
                    if one.begin_wall + one.width_s > self._clock() - SPANS[span]:
                        self._steps[span][int(one.begin_wall // _step_s(span))].add(one)

    def _forget(self) -> None:
        for span, steps in self._steps.items():
            first = int((self._clock() - SPANS[span]) // _step_s(span))
            for number in [number for number in steps if number < first]:
                del steps[number]

    def period(self, span: str) -> PastPeriod:
        """Return the data for the charts of the last `hour`, `day` or `month`.

        The period is shorter if the journal is younger.
        """
        with self._lock:
            if (young := self._young) and young.steps:
                step_s, known, end_wall = young
            else:
                step_s, known = _step_s(span), self._known_steps(span)
                end_wall = self._clock() - self._delay_s
            shown = TimeSpan(ceil(end_wall / step_s) * step_s - SPANS[span], end_wall)
            found = [
                (number * step_s, step)
                for number, step in sorted(known.items())
                if shown.holds(number * step_s)
            ]
            if self.is_complete:
                shown = TimeSpan(_begin_wall(found, end_wall, step_s), end_wall)
            steps = tuple(step.counts.step(wall) for wall, step in found)
            builds = tuple(_build_lanes(found, step_s))
            incidents = tuple(self.incidents)
            agent = ReportTimeline(shown)
            for event in self._own_faults:
                agent.observe(event)
            read_from_wall = -inf if self.is_complete else inf
        agent.finish()
        incidents = tuple(
            one for one in incidents if one.resolved_wall is None or one.resolved_wall > shown.begin_wall
        )
        return PastPeriod(shown, step_s, steps, builds, incidents, agent.agent.lanes(), read_from_wall)

    def incidents_on(self, shard: str) -> list[Incident]:
        """Return the incidents of a shard in the last month."""
        return [one for one in self.incidents if shard in one.shards]

    def last_hour(self) -> dict[str, list[tuple[float, Availability]]]:
        """Return for each shard the last hour in HOUR_BARS parts, oldest first.

        Each has its beginning and its deliveries.
        """
        first = int(self._clock() // HOUR_BAR_S) + 1 - HOUR_BARS
        counts = defaultdict[str, defaultdict[int, Availability]](lambda: defaultdict(Availability))
        with self._lock:
            for number, step in self._known_steps("hour").items():
                for shard, deliveries in step.by_shard.items():
                    counts[shard][int(number * _step_s("hour") // HOUR_BAR_S)] += deliveries
        numbers = range(first, first + HOUR_BARS)
        return {
            shard: [(number * HOUR_BAR_S, bars[number]) for number in numbers]
            for shard, bars in counts.items()
        }

    def _known_steps(self, span: str) -> dict[int, _Step]:
        # Adds the provisional sums to copies. The caller holds the lock.
        known = dict(self._steps[span])
        for number, sums in groupby(self._provisional, lambda one: int(one.begin_wall // _step_s(span))):
            known[number] = deepcopy(known.get(number, _Step()))
            for one in sums:
                known[number].add(one)
        return known


def _step_s(span: str) -> float:
    return max(step_width(SPANS[span]), MINUTE)


def _begin_wall(steps: list[tuple[float, _Step]], end_wall: float, step_s: float) -> float:
    """Return the time of the first results, so that the charts of a young journal fill their width."""
    if not steps:
        return end_wall - STEPS_MIN * step_s
    wall, first = steps[0]
    return first.first_wall if wall < first.first_wall < end_wall else wall


def _build_lanes(steps: list[tuple[float, _Step]], step_s: float) -> Iterator[TimelineLane]:
    # Shards with the same history share a lane. A segment shows all builds that ran at the time.
    shards_of = defaultdict[tuple[Segment, ...], list[str]](list)
    for shard in sorted({shard for _, step in steps for shard in step.builds}):
        segments: list[Segment] = []
        known = [(wall, " + ".join(sorted(step.builds[shard]))) for wall, step in steps if step.builds[shard]]
        for text, group in groupby(known, key=lambda one: one[1]):
            walls = [wall for wall, _ in group]
            segments.append(Segment(walls[0], walls[-1] + step_s, text, "build"))
        shards_of[tuple(segments)].append(shard)
    for history, shards in shards_of.items():
        yield TimelineLane(short_list_text(shards, 2), history)
