"""Computes the service levels of a period from the sums of the journal, and judges them by the objectives.

An objective is missed if the watched time falls short of it, however little was watched. It is kept only if
enough of the period was watched too, from each region. Planned work counts neither as watched nor as not
watched, and neither does the time before a shard or function was configured, or after it was removed.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from math import ceil, inf, log
from time import gmtime, strftime

from msgspec.structs import replace

from canary.config import Objectives
from canary.config.objectives import objective_for
from canary.events import Incident
from canary.functions import TEXT
from canary.journal.group import JournalGroup, JournalRecords
from canary.journal.sums import LATENCY_STEP, LatencyHistogram, Stretch, SumKey, latency_bucket
from canary.journal.sums.reading import incomplete_before
from canary.journal.sums.runs import WatchedFunction
from canary.journal.sums.stretches import between, common, without
from canary.journal.sums.sum import length_s
from canary.journal.sums.weighing import down_s, share_of_time
from canary.outputs.briefing import briefing
from canary.outputs.briefing.figures import worst_and_mean
from canary.outputs.briefing.wordings import sentences
from canary.outputs.functions import rank_of
from canary.outputs.slo.failed_reads import HISTORY, beyond, failed_reads
from canary.outputs.slo.period import Period
from canary.outputs.slo.records import (
    BuildLatency,
    Day,
    ErrorBudget,
    IncidentTimes,
    Latency,
    LevelReport,
    ObjectiveResult,
    RegionGap,
    RegionPair,
    ServiceLevel,
    Uptime,
)
from canary.outputs.slo.tally import DeliveryTally, Measurements
from canary.outputs.slo.times import LevelSums, LevelTimes, PeriodSums
from canary.outputs.text import DAY_S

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
        expected: shards that are reported, as not watched, even if they have no delivery. So are the
            functions that they probe. Those that were not in service during the period are left out.
        only: if not empty, all other shards are left out.
        stored_only: leave out the heartbeats that are not summed yet. That is faster.
    """
    span = period.span
    reading = PeriodSums(journal, span, list(expected), only, stored_only)
    complete_wall = incomplete_before(journal) or -inf
    failures = [
        incident
        for incident in journal.incidents(since_wall=span.begin_wall)
        if (not only or any(shard in only for shard in incident.shards))
        and not incident.is_about_setup
        and incident.onset_wall < span.end_wall
        and (incident.ended_wall or inf) >= span.begin_wall
    ]
    levels = []
    for subject in sorted(reading.sums, key=lambda subject: (subject.shard, rank_of(subject.function))):
        sums, times = reading.sums[subject], reading.times_of(subject)
        if not (times.regular or times.planned or subject.shard in only):
            continue
        if subject.function == HISTORY:
            for measurements in (sums.regular, sums.planned):
                measurements.add_failed_reads(failed_reads(failures, subject.shard))
        objective = objective_for(objectives, subject.shard, subject.function)
        level = _level(subject, sums, times, period, objective, complete_wall)
        if subject.function == TEXT and WatchedFunction(subject.shard, HISTORY) not in reading.sums:
            reads = beyond(failed_reads(failures, subject.shard), ())
            level = replace(level, unread_s=down_s(reads, common(times.regular, times.watched)))
        levels.append(level)

    result = ObjectiveResult.worst(level.result for level in levels)
    if objectives.is_set and not levels:
        result = ObjectiveResult.UNKNOWN
    agents = tuple(dict.fromkeys(journal.names)) if isinstance(journal, JournalGroup) else ()
    incidents = tuple(map(_incident_times, failures))
    return LevelReport(journal.fleet, period.title, span, result, tuple(levels), incidents, agents)


def _level(
    subject: WatchedFunction,
    sums: LevelSums,
    times: LevelTimes,
    period: Period,
    objective: Objectives,
    complete_wall: float,
) -> ServiceLevel:
    """Judge one function of one shard.

    Before the Unix time `complete_wall`, the journal's sums lack heartbeats.
    """
    span = period.span
    end_day = ceil(span.end_wall / DAY_S)
    first_day = max(int(span.begin_wall // DAY_S), end_day - DAYS_MAX)
    days = []
    tallies = []
    for number in sorted({*range(first_day, end_day), *sums.regular.days, *sums.planned.days}):
        day = number * DAY_S, (number + 1) * DAY_S
        regular = list(between(times.regular, *day))
        tally = sums.regular.tally_of_day(number)
        uptime = _uptime(sums.regular, [number], tally, regular, times)
        is_known = (
            _is_watched(uptime, tally, _region_gaps(regular, times), objective)
            and number * DAY_S >= complete_wall
        )
        result = _result(_budgets(objective, uptime, tally, is_known))
        days.append(
            Day(
                strftime("%Y-%m-%d", gmtime(number * DAY_S)),
                uptime,
                length_s(between(times.planned, *day)),
                result,
            )
        )
        tallies.append(tally)

    tally = DeliveryTally.of(tallies)
    uptime = _uptime(sums.regular, sums.regular.down, tally, times.regular, times)
    planned_tally = DeliveryTally.of([part for _, part in sums.planned.tallies()])
    gaps = _region_gaps(times.regular, times)
    is_watched = _is_watched(uptime, tally, gaps, objective)
    is_incomplete = span.begin_wall < complete_wall
    is_in_service = any(last >= span.end_wall for _, last in (*times.regular, *times.planned))
    remaining_s = period.remaining_s if is_in_service else 0.0
    budgets = _budgets(objective, uptime, tally, is_watched and not is_incomplete, remaining_s)
    pairs = _latency_by(lambda key: (key.sender_region, key.receiver_region), sums.regular, tally, uptime)
    builds = _latency_by(lambda key: key.build, sums.regular, tally, uptime)
    return ServiceLevel(
        subject.shard,
        subject.function,
        _result(budgets),
        uptime,
        _uptime(sums.planned, sums.planned.down, planned_tally, times.planned, times),
        *budgets,
        latency_limit_s=objective.latency_s,
        is_watched=is_watched,
        is_incomplete=is_incomplete,
        region_pairs=tuple(RegionPair(*regions, latency) for regions, latency in pairs),
        builds=tuple(BuildLatency(build, latency) for build, latency in builds),
        days=tuple(days),
        region_gaps=tuple(gaps),
        unconfigured_s=max(0.0, round(span.lasted_s - length_s(times.regular) - length_s(times.planned), 3)),
    )


def _uptime(
    sums: Measurements, days: Iterable[int], tally: DeliveryTally, part: Sequence[Stretch], times: LevelTimes
) -> Uptime:
    """Return the uptime of a part of the period.

    `days` are the numbers of its days that may have failures.
    """
    lasted_s, watched_s = length_s(part), length_s(common(part, times.watched))
    measured = common(part, times.measured)
    failed_s = 0.0
    for number in days:
        failed_s += down_s(
            sums.down.get(number, ()), list(between(measured, number * DAY_S, (number + 1) * DAY_S))
        )
    availability = share_of_time(tally.deliveries, failed_s, length_s(measured))
    if availability is None and failed_s:  # a failure of the day before has lasted into this one
        availability = max(0.0, 1 - failed_s / length_s(measured))
    # The short gaps that count as watched get the availability of the rest.
    all_down_s = 0.0 if availability is None else (1 - availability) * watched_s
    return Uptime(
        lasted_s, watched_s, max(0.0, lasted_s - watched_s), tally.deliveries, availability, all_down_s
    )


def _region_gaps(part: Sequence[Stretch], times: LevelTimes) -> list[RegionGap]:
    gaps = []
    for region, (all_due, watched) in sorted(times.by_region.items()):
        due = common(part, all_due)
        if unwatched_s := length_s(without(due, watched)):
            gaps.append(RegionGap(region, length_s(due), unwatched_s))
    return gaps


def _is_watched(
    uptime: Uptime, tally: DeliveryTally, gaps: Iterable[RegionGap], objective: Objectives
) -> bool:
    shares = [uptime.watched_s / uptime.lasted_s if uptime.lasted_s > 0 else 0.0]
    shares += [1 - gap.unwatched_s / gap.lasted_s for gap in gaps]
    # An agent that is often at fault for a few seconds leaves no gap in time, but many deliveries that were
    # not watched.
    shares.append(1 - tally.regular.unwatched_share)
    return _reaches(min(shares), objective.watched)


def _result(budgets: Iterable[ErrorBudget | None]) -> ObjectiveResult:
    return ObjectiveResult.worst(budget.result for budget in budgets if budget)


def _budgets(
    objective: Objectives, uptime: Uptime, tally: DeliveryTally, is_known: bool, remaining_s: float = 0.0
) -> tuple[ErrorBudget | None, ErrorBudget | None]:
    """Return the budgets of availability and latency.

    Without `is_known`, an objective that was reached is not `kept`. `remaining_s` of the period are still
    to come.
    """
    availability_budget = None
    if objective.availability:
        availability_budget = _budget(
            objective.availability, uptime.availability, uptime, is_known, remaining_s
        )
    latency_budget = None
    if objective.latency_s:
        fast_share = _fast_share(tally, objective.latency_s, objective.latency_share)
        latency_budget = _budget(objective.latency_share, fast_share, uptime, is_known, remaining_s)
    return availability_budget, latency_budget


def _reaches(share: float, goal: float) -> bool:
    return round(share, 12) >= goal  # the sums are floats


def _budget(
    goal: float, reached: float | None, uptime: Uptime, is_known: bool, remaining_s: float
) -> ErrorBudget:
    allowed_s = (1 - goal) * uptime.watched_s
    period_allowed_s = (1 - goal) * (uptime.lasted_s + remaining_s)
    if reached is None:
        return ErrorBudget(goal, None, ObjectiveResult.UNKNOWN, allowed_s, None, None, period_allowed_s)
    if not _reaches(reached, goal):
        result = ObjectiveResult.MISSED
    elif is_known:
        result = ObjectiveResult.KEPT
    else:
        result = ObjectiveResult.UNKNOWN
    used_share = (1 - reached) / (1 - goal)
    return ErrorBudget(
        goal, reached, result, allowed_s, used_share, (1 - used_share) * allowed_s, period_allowed_s
    )


def _fast_share(tally: DeliveryTally, limit_s: float, goal: float) -> float | None:
    """Return the share of the latencies up to a limit.

    If some are not known, return the bound that decides the goal, or None.
    """
    total = tally.latencies.counts.total() + tally.floors.counts.total()
    if not total:
        return None
    least = _count_within(tally.latencies, limit_s) / total
    most = least + _count_within(tally.floors, limit_s) / total
    if _reaches(least, goal):
        return least
    return None if _reaches(most, goal) else most


def _count_within(latencies: LatencyHistogram, limit_s: float) -> float:
    """Return the count of the latencies up to a limit.

    The bucket that contains the limit is split in proportion.
    """
    border = latency_bucket(limit_s)
    below = sum(number for bucket, number in latencies.counts.items() if bucket < border)
    # Bucket n has the latencies from LATENCY_STEP ** n to LATENCY_STEP ** (n + 1).
    share_of_border = max(0.0, log(limit_s, LATENCY_STEP) - border)
    return below + latencies.counts[border] * share_of_border


def _latency_by[Label: (str, tuple[str, str])](
    label: Callable[[SumKey], Label], sums: Measurements, whole: DeliveryTally, uptime: Uptime
) -> Iterator[tuple[Label, Latency]]:
    """Yield the latency for each value of `label`, in sorted order.

    `whole` and `uptime` are those of all values together.
    """
    parts: defaultdict[Label, list[DeliveryTally]] = defaultdict(list)
    for key, tally in sums.tallies():
        parts[label(key)].append(tally)
    for name in sorted(parts):
        total = whole if len(parts) == 1 else DeliveryTally.of(parts[name])
        availability = uptime.availability if len(parts) == 1 else total.availability
        if quantiles := total.latencies.summary():
            yield (
                name,
                Latency(
                    availability, total.timed, quantiles.p50, quantiles.p95, quantiles.p99, total.untimed
                ),
            )
        else:
            yield name, Latency(availability, 0, None, None, None, total.untimed)


def _incident_times(incident: Incident) -> IncidentTimes:
    def after_onset(wall: float | None) -> float | None:
        return None if wall is None else wall - incident.onset_wall

    worst, mean = worst_and_mean(incident)
    brief = briefing(incident, DAY_S)
    return IncidentTimes(
        incident.id,
        incident.kind,
        incident.shards,
        incident.onset_wall,
        after_onset(incident.alerted_wall),
        after_onset(incident.resolved_wall),
        incident.function,
        incident.is_ticket,
        incident.functions,
        incident.duration_s,
        worst.share if worst.total else None,
        mean.share if mean.total else None,
        incident.recovering is not None,
        sentences(f"{brief.headline}.", brief.before),
    )
