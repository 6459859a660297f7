"""Computes the service levels of a period from the sums of the journal, and judges them by the objectives.

An objective is missed if the watched time falls short of it, however little was watched. It is kept only if enough of the period
was watched too. Planned work counts neither as watched nor as not watched.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from math import ceil, inf, log
from time import gmtime, strftime
from typing import TypeVar

from canary.config import Objectives
from canary.config.objectives import objective_for
from canary.events import Availability, Incident
from canary.functions import TEXT
from canary.journal.group import JournalGroup, JournalRecords
from canary.journal.sums import (
    LATENCY_STEP,
    MINUTE,
    LatencyHistogram,
    Stretch,
    Sum,
    SumKey,
    joined,
    latency_bucket,
    watched_s,
)
from canary.journal.sums.probes import probe_periods, probe_sums_between
from canary.journal.sums.reading import incomplete_before, sums_between
from canary.outputs.functions import rank_of
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.slo.period import Period
from canary.outputs.slo.records import (
    BuildLatency,
    Day,
    ErrorBudget,
    IncidentTimes,
    Latency,
    LevelReport,
    ObjectiveResult,
    RegionPair,
    ServiceLevel,
    Uptime,
)
from canary.outputs.text import DAY_S

Label = TypeVar("Label", str, tuple[str, str])

DAYS_MAX = 400
"""The most days that are listed. The journal keeps no older sums."""


def level_report(
    journal: JournalRecords,
    period: Period,
    objectives: Objectives,
    expected: Iterable[str] = (),
    only: Collection[str] = (),
    stored_only: bool = False,
) -> LevelReport:
    """Return the service levels of all shards and functions that have deliveries in a period.

    Args:
        journal: the journal of one agent, or those of several.
        period: the time to report.
        objectives: the settings in `[objectives]`.
        expected: shards that are reported, as not watched, even if they have no delivery. So are the functions that they probe.
        only: if not empty, all other shards are left out.
        stored_only: leave out the heartbeats that are not summed yet. That is faster.
    """
    span = period.span
    sums_by_level = _read_sums(journal, span, list(expected), only, stored_only)
    complete_wall = incomplete_before(journal) or -inf
    levels = []
    for shard, function in sorted(sums_by_level, key=_display_order):
        objective = objective_for(objectives, shard, function)
        levels.append(_level(shard, function, sums_by_level[shard, function], span, objective, complete_wall))

    incidents = []
    for incident in journal.incidents(since_wall=span.begin_wall):
        is_wanted = not only or any(shard in only for shard in incident.shards)
        if is_wanted and incident.onset_wall < span.end_wall:
            incidents.append(_times(incident))

    result = ObjectiveResult.worst(level.result for level in levels)
    if objectives.is_set and not levels:
        result = ObjectiveResult.UNKNOWN
    agents = tuple(dict.fromkeys(journal.names)) if isinstance(journal, JournalGroup) else ()
    return LevelReport(journal.fleet, period.title, span, result, tuple(levels), tuple(incidents), agents)


def _display_order(level: tuple[str, str]) -> tuple[str, tuple[int, str]]:
    shard, function = level
    return shard, rank_of(function)


# --- adding up -------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Deliveries:
    """Deliveries and their latencies."""

    deliveries: Availability = field(default_factory=Availability)
    latencies: LatencyHistogram = field(default_factory=LatencyHistogram)

    def add(self, slot_sum: Sum) -> None:
        self.deliveries += slot_sum.deliveries
        self.latencies.add(slot_sum.latency)

    @classmethod
    def of(cls, parts: Iterable["_Deliveries"]) -> "_Deliveries":
        total = cls()
        for part in parts:
            total.deliveries += part.deliveries
            total.latencies.add(part.latencies.counts)
        return total


@dataclass(slots=True)
class _DaySums:
    """The sums of one day, either those of planned work or the others."""

    by_key: defaultdict[SumKey, _Deliveries] = field(default_factory=lambda: defaultdict(_Deliveries))
    minutes: list[dict[int, Availability]] = field(default_factory=list)
    stretches: list[Stretch] = field(default_factory=list)

    def down_s(self, span: TimeSpan) -> float:
        """Return the watched seconds of `span`, each weighted by the share of the deliveries that failed in its minute."""
        stretches = joined(self.stretches)
        if not any(
            self.minutes
        ):  # probes have no counts by minute; they are spread evenly over the watched time
            share = sum((total.deliveries for total in self.by_key.values()), Availability()).share
            if share is None:
                return 0.0
            return (1 - share) * watched_s(stretches, span.begin_wall, span.end_wall)

        due = defaultdict[int, float](float)
        failed = defaultdict[int, float](float)
        for minutes in self.minutes:
            for minute, deliveries in minutes.items():
                due[minute] += deliveries.arrived + deliveries.failed
                if deliveries.failed:
                    failed[minute] += deliveries.failed
        return sum(
            count / due[minute] * _watched_in(minute, stretches, span) for minute, count in failed.items()
        )


def _watched_in(minute: int, stretches: Sequence[Stretch], span: TimeSpan) -> float:
    begin_wall, end_wall = max(minute, span.begin_wall), min(minute + MINUTE, span.end_wall)
    for first, last in stretches:
        if first <= begin_wall and end_wall <= last:
            return max(0.0, end_wall - begin_wall)  # nearly always, and much faster
    return watched_s(stretches, begin_wall, end_wall)


@dataclass(slots=True)
class _LevelSums:
    """The sums of one shard and function, by the number of their day."""

    regular: defaultdict[int, _DaySums] = field(default_factory=lambda: defaultdict(_DaySums))
    planned: defaultdict[int, _DaySums] = field(default_factory=lambda: defaultdict(_DaySums))

    def add(self, slot_sum: Sum) -> None:
        days = self.planned if slot_sum.key.planned else self.regular
        day = days[int(slot_sum.begin_wall // DAY_S)]
        day.by_key[slot_sum.key].add(slot_sum)
        day.minutes.append(slot_sum.minutes)
        day.stretches += slot_sum.watched

    def latency_by(self, label: Callable[[SumKey], Label]) -> Iterator[tuple[Label, Latency]]:
        """Yield the latency of the regular time for each value of `label`, in sorted order."""
        parts: defaultdict[Label, list[_Deliveries]] = defaultdict(list)
        for day in self.regular.values():
            for key, total in day.by_key.items():
                parts[label(key)].append(total)
        for name in sorted(parts):
            total = _Deliveries.of(parts[name])
            if quantiles := total.latencies.summary():
                yield (
                    name,
                    Latency(
                        total.deliveries.share, quantiles.count, quantiles.p50, quantiles.p95, quantiles.p99
                    ),
                )
            else:
                yield name, Latency(total.deliveries.share, 0, None, None, None)


def _read_sums(
    journal: JournalRecords, span: TimeSpan, expected: Sequence[str], only: Collection[str], stored_only: bool
) -> dict[tuple[str, str], _LevelSums]:
    """Return the sums by shard and function. Those that must be reported are there even if they are empty."""
    by_level = defaultdict[tuple[str, str], _LevelSums](_LevelSums)
    for shard in only or expected:
        by_level[shard, TEXT] = _LevelSums()
    for shard, functions in probe_periods(journal).items():
        if shard in expected and (not only or shard in only):
            for function in functions:
                by_level[shard, function] = _LevelSums()

    heartbeat_sums = sums_between(journal, span.begin_wall, span.end_wall, stored_only=stored_only)
    probe_sums = probe_sums_between(journal, span.begin_wall, span.end_wall)
    for slot_sum in chain(heartbeat_sums, probe_sums):
        if not only or slot_sum.key.shard in only:
            by_level[slot_sum.key.shard, slot_sum.key.function].add(slot_sum)
    return by_level


def _uptimes(sums: _LevelSums, number: int, span: TimeSpan) -> tuple[Uptime, Uptime, LatencyHistogram]:
    """Return the regular time of a day, its planned work, and the latencies of the regular time."""
    span = TimeSpan(max(span.begin_wall, number * DAY_S), min(span.end_wall, (number + 1) * DAY_S))
    regular_day = sums.regular.get(number, _DaySums())
    planned_day = sums.planned.get(number, _DaySums())
    regular = _Deliveries.of(regular_day.by_key.values())
    planned = _Deliveries.of(planned_day.by_key.values())
    # Where regular time and planned work overlap, the time counts as planned.
    planned_s = _watched_within(planned_day.stretches, span)
    regular_s = _watched_within(regular_day.stretches + planned_day.stretches, span) - planned_s
    regular_uptime = _uptime(
        span.lasted_s - planned_s, regular_s, regular.deliveries, regular_day.down_s(span)
    )
    planned_uptime = _uptime(planned_s, planned_s, planned.deliveries, planned_day.down_s(span))
    return regular_uptime, planned_uptime, regular.latencies


def _watched_within(stretches: list[Stretch], span: TimeSpan) -> float:
    return watched_s(stretches, span.begin_wall, span.end_wall) if stretches else 0.0


def _uptime(lasted_s: float, seen_s: float, deliveries: Availability, down_s: float) -> Uptime:
    return Uptime(lasted_s, seen_s, max(0.0, lasted_s - seen_s), deliveries, deliveries.share, down_s)


def _added(parts: Sequence[Uptime], lasted_s: float) -> Uptime:
    deliveries = sum((part.deliveries for part in parts), Availability())
    return _uptime(
        lasted_s, sum(part.watched_s for part in parts), deliveries, sum(part.down_s for part in parts)
    )


# --- judging ---------------------------------------------------------------------------------------------------------


def _level(
    shard: str, function: str, sums: _LevelSums, span: TimeSpan, objective: Objectives, complete_wall: float
) -> ServiceLevel:
    """Judge one function of one shard. Before the Unix time `complete_wall`, the journal's sums lack heartbeats."""
    end_day = ceil(span.end_wall / DAY_S)
    first_day = max(int(span.begin_wall // DAY_S), end_day - DAYS_MAX)
    days = []
    planned_days = []
    latencies = LatencyHistogram()
    for number in sorted({*range(first_day, end_day), *sums.regular, *sums.planned}):
        regular, planned, day_latencies = _uptimes(sums, number, span)
        is_known = _is_watched(regular, objective) and number * DAY_S >= complete_wall
        day_result = _result(_budgets(objective, regular, day_latencies, is_known))
        date = strftime("%Y-%m-%d", gmtime(number * DAY_S))
        days.append(Day(date, regular, planned.lasted_s, day_result))
        planned_days.append(planned)
        latencies.add(day_latencies.counts)

    planned = _added(planned_days, sum(day.lasted_s for day in planned_days))
    uptime = _added([day.uptime for day in days], span.lasted_s - planned.lasted_s)
    is_watched = _is_watched(uptime, objective)
    is_incomplete = span.begin_wall < complete_wall
    budgets = _budgets(objective, uptime, latencies, is_watched and not is_incomplete)
    pairs = sums.latency_by(lambda key: (key.sender_region, key.receiver_region))
    builds = sums.latency_by(lambda key: key.build)
    return ServiceLevel(
        shard,
        function,
        _result(budgets),
        uptime,
        planned,
        *budgets,
        latency_limit_s=objective.latency_s,
        is_watched=is_watched,
        is_incomplete=is_incomplete,
        region_pairs=tuple(RegionPair(*regions, latency) for regions, latency in pairs),
        builds=tuple(BuildLatency(build, latency) for build, latency in builds),
        days=tuple(days),
    )


def _is_watched(uptime: Uptime, objective: Objectives) -> bool:
    # An agent that is often at fault for a few seconds leaves no gap in time, but many deliveries that were not watched.
    share_of_time = uptime.watched_s / uptime.lasted_s if uptime.lasted_s > 0 else 0.0
    return _reaches(min(share_of_time, 1 - uptime.deliveries.unwatched_share), objective.watched)


def _budgets(
    objective: Objectives, uptime: Uptime, latencies: LatencyHistogram, is_known: bool
) -> tuple[ErrorBudget | None, ErrorBudget | None]:
    """Return the budgets of availability and latency. Without `is_known`, an objective that was reached is not `kept`."""
    availability_budget = None
    if objective.availability:
        availability_budget = _budget(objective.availability, uptime.availability, uptime, is_known)
    latency_budget = None
    if objective.latency_s:
        fast_share = _within(latencies, objective.latency_s)
        latency_budget = _budget(objective.latency_share, fast_share, uptime, is_known)
    return availability_budget, latency_budget


def _budget(goal: float, reached: float | None, uptime: Uptime, is_known: bool) -> ErrorBudget:
    allowed_s = (1 - goal) * uptime.watched_s
    if reached is None:
        return ErrorBudget(goal, None, ObjectiveResult.UNKNOWN, allowed_s, None, None)
    if not _reaches(reached, goal):
        result = ObjectiveResult.MISSED
    elif is_known:
        result = ObjectiveResult.KEPT
    else:
        result = ObjectiveResult.UNKNOWN
    used_share = (1 - reached) / (1 - goal)
    return ErrorBudget(goal, reached, result, allowed_s, used_share, (1 - used_share) * allowed_s)


def _result(budgets: Iterable[ErrorBudget | None]) -> ObjectiveResult:
    return ObjectiveResult.worst(budget.result for budget in budgets if budget)


def _reaches(share: float, goal: float) -> bool:
    return round(share, 12) >= goal  # the sums are floats


def _within(latencies: LatencyHistogram, limit_s: float) -> float | None:
    """Return the share of the latencies up to a limit. The bucket that contains the limit is split in proportion."""
    if not (count := latencies.counts.total()):
        return None
    border = latency_bucket(limit_s)
    below = sum(number for bucket, number in latencies.counts.items() if bucket < border)
    # Bucket n has the latencies from LATENCY_STEP ** n to LATENCY_STEP ** (n + 1).
    share_of_border = max(0.0, log(limit_s, LATENCY_STEP) - border)
    return (below + latencies.counts[border] * share_of_border) / count


def _times(incident: Incident) -> IncidentTimes:
    def after_onset(wall: float | None) -> float | None:
        return None if wall is None else wall - incident.onset_wall

    return IncidentTimes(
        incident.id,
        incident.kind,
        incident.shards,
        incident.onset_wall,
        after_onset(incident.alerted_wall),
        after_onset(incident.resolved_wall),
        incident.function,
        incident.is_ticket,
    )
