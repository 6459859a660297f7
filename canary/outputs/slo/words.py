"""The words and tables of a report on service levels.

The HTML page and the Markdown document show the same.
"""

from collections.abc import Iterator, Sequence
from math import floor
from statistics import median
from typing import NamedTuple

from canary.functions import TEXT
from canary.outputs.slo.records import (
    Day,
    ErrorBudget,
    IncidentTimes,
    Latency,
    LevelReport,
    ObjectiveResult,
    ServiceLevel,
)
from canary.outputs.text import duration_text

NOTHING = "\u2013"
"""Stands in a table for a figure that does not exist."""

BUDGET_NOTE = (
    "The budget is the time that may fail, or be slow, in the whole period. "
    "An objective is judged by the time that was watched so far."
)


class ReportTable(NamedTuple):
    """A table of a report, with the text that explains it."""

    title: str
    note: str
    head: tuple[str, ...]
    rows: list[tuple[str, ...]]
    result_column: int | None = None
    """The index of the column that a page colours, because it has the values of `ObjectiveResult`."""
    has_incidents: bool = False
    """True if the first column has the ids of incidents, and the second a sentence."""


def exact_share_text(share: float | None, objective: float | None = None) -> str:
    """Return a share in per cent with three decimals, or with one more than the objective has: `99.950%`.

    It is rounded down, so that a missed objective never looks kept, and only a time without a failure has
    100%.
    """
    if share is None:
        return "unknown"
    if share == 1:
        return "100%"
    _, _, objective_decimals = goal_text(objective or 0.0).removesuffix("%").partition(".")
    decimals = max(3, len(objective_decimals) + 1)
    # The share is counted in units of its last decimal. `round` removes the error of floats, which `floor`
    # would enlarge.
    units_in_whole = 100 * 10**decimals
    units = min(floor(round(share * units_in_whole, 6)), units_in_whole - 1)
    return f"{units / 10**decimals:.{decimals}f}%"


def level_share_text(level: ServiceLevel) -> str:
    """Return the availability of a shard and function, as exact as its objective needs."""
    budget = level.availability_budget
    return exact_share_text(level.uptime.availability, budget.objective if budget else None)


def headline(report: LevelReport) -> str:
    """Return one sentence with the result, and the first reason if the objectives were not kept."""
    if all(level.is_empty for level in report.levels):
        return f"Nothing was watched in {report.title}"
    text_first = sorted(report.levels, key=lambda level: level.function != TEXT)
    reasons = [reason for level in text_first for reason in _reasons(level, report.result)]
    more = f", and {len(reasons) - 1} more" if len(reasons) > 1 else ""
    reason = f": {reasons[0]}{more}" if reasons else ""
    return {
        ObjectiveResult.MISSED: f"Objectives missed in {report.title}{reason}",
        ObjectiveResult.UNKNOWN: f"Not known whether the objectives were kept in {report.title}{reason}",
        ObjectiveResult.KEPT: f"All objectives kept in {report.title}",
        ObjectiveResult.NO_OBJECTIVE: f"Service levels in {report.title}; no objective is set",
    }[report.result]


def _reasons(level: ServiceLevel, overall: ObjectiveResult) -> Iterator[str]:
    name = f"{level.function} on {level.shard}"
    # If an objective was missed, the headline leaves out what is only unknown.
    if overall is ObjectiveResult.UNKNOWN and level.result is ObjectiveResult.UNKNOWN:
        yield f"{name} {_doubt_text(level)}"
    for what, budget in _budgets(level):
        if budget.result is ObjectiveResult.MISSED:
            reached = exact_share_text(budget.reached, budget.objective)
            yield f"{name} had {reached} {what}, less than {goal_text(budget.objective)}"


def _doubt_text(level: ServiceLevel) -> str:
    uptime = level.uptime
    if level.is_incomplete:
        return "has incomplete records"
    if level.is_watched and any(pair.latency.untimed for pair in level.region_pairs):
        return "has latencies that are not known, because the clock of an agent was wrong or not synchronised"
    if level.is_watched or not uptime.lasted_s:
        return "has no delivery to judge"
    missed_s = max(uptime.unwatched_s, uptime.deliveries.unwatched_share * uptime.lasted_s)
    gap = max(level.region_gaps, key=lambda gap: gap.unwatched_s, default=None)
    if gap and gap.unwatched_s > missed_s + 1:
        return f"was not watched from {gap.region} for {duration_text(gap.unwatched_s)}"
    return f"was not watched for {duration_text(missed_s)}"


def notes_of(level: ServiceLevel) -> list[str]:
    """Return what a row with the availability of a level does not show.

    That is a missed latency, doubts, and time that is left out.
    """
    notes = []
    latency = level.latency_budget
    if latency and latency.result is ObjectiveResult.MISSED:
        reached, limit = (
            exact_share_text(latency.reached, latency.objective),
            _latency_text(level.latency_limit_s),
        )
        notes.append(f"too slow: {reached} within {limit}, less than {goal_text(latency.objective)}")
    if level.result is ObjectiveResult.UNKNOWN or level.is_incomplete or not level.is_watched:
        notes.append(_doubt_text(level))
    if level.unread_s:
        notes.append(_unread_text(level))
    if level.function == TEXT and level.planned.lasted_s:
        notes.append(f"{duration_text(level.planned.lasted_s)} of planned work is left out")
    if level.unconfigured_s:
        notes.append(f"not in the configuration for {duration_text(level.unconfigured_s)} of this period")
    return notes


def _unread_text(level: ServiceLevel) -> str:
    down = minutes_text(level.unread_s)
    return f"history reads were down for {down}, which counts only if the function history is probed"


def budget_text(budget: ErrorBudget | None) -> str:
    """Return how much of the whole period's budget is used, such as `3.0 of 44.6 min`."""
    if budget is None or budget.used_s is None:
        return NOTHING
    return f"{minutes_text(budget.used_s).removesuffix(' min')} of {minutes_text(budget.period_allowed_s)}"


def _budgets(level: ServiceLevel) -> Iterator[tuple[str, ErrorBudget]]:
    if level.availability_budget:
        yield "availability", level.availability_budget
    if level.latency_budget:
        yield f"within {_latency_text(level.latency_limit_s)}", level.latency_budget


def day_text(day: Day) -> str:
    """Describe a day, such as `2026-11-03: 99.305%, 10.0 min down, objective missed`."""
    uptime = day.uptime
    parts = []
    if uptime.availability is not None:
        parts.append(exact_share_text(uptime.availability))
    if uptime.down_s:
        parts.append(f"{minutes_text(uptime.down_s)} down")
    if day.result is ObjectiveResult.MISSED:
        parts.append("objective missed")
    if uptime.unwatched_s >= 1:
        parts.append(f"{duration_text(uptime.unwatched_s)} not watched")
    if day.planned_s:
        parts.append(f"{duration_text(day.planned_s)} planned work")
    if not parts:
        parts.append("not watched" if uptime.lasted_s else "not in the configuration")
    return f"{day.date}: {', '.join(parts)}"


def grids(report: LevelReport) -> list[ReportTable]:
    """Return the tables of a report that have rows."""
    all_grids = [_availability(report), _objectives(report), incident_grid(report, report.incidents)]
    all_grids += [_planned(report), _region_pairs(report), _builds(report)]
    return [grid for grid in all_grids if grid.rows]


def _availability(report: LevelReport) -> ReportTable:
    return ReportTable(
        "Availability",
        "The share of the watched time in which deliveries arrived in time, without planned work. "
        "Two minutes in which half of them failed count as one minute down."
        + "".join(f" On {level.shard}, {_unread_text(level)}." for level in report.levels if level.unread_s),
        ("shard", "function", "availability", "down", "watched", "not watched"),
        [
            (
                level.shard,
                level.function,
                level_share_text(level) + (" (incomplete)" if level.is_incomplete else ""),
                minutes_text(level.uptime.down_s if level.uptime.watched_s else None),
                duration_text(level.uptime.watched_s),
                duration_text(level.uptime.unwatched_s),
            )
            for level in report.levels
        ],
    )


def _objectives(report: LevelReport) -> ReportTable:
    return ReportTable(
        "Objectives",
        BUDGET_NOTE,
        ("shard", "function", "objective", "reached", "result", "budget used"),
        [
            (
                level.shard,
                level.function,
                f"{goal_text(budget.objective)} {what}",
                exact_share_text(budget.reached, budget.objective),
                budget.result.value,
                budget_text(budget),
            )
            for level in report.levels
            for what, budget in _budgets(level)
        ],
        result_column=4,
    )


def incident_grid(report: LevelReport, listed: Sequence[IncidentTimes]) -> ReportTable:
    """Return the table of all incidents of a report, or of its gravest."""
    total = len(report.incidents)
    note = "Times count from the first failure." if listed else "No incident was recorded in this time."
    note += _median_sentence("page", [one.to_page_s for one in report.incidents if not one.is_ticket])
    note += _median_sentence("resolve", [one.to_resolve_s for one in report.incidents])
    return ReportTable(
        "Incidents" if len(listed) == total else f"The {len(listed)} gravest of {total} incidents",
        note,
        ("incident", "what failed", "time to page", "time to resolve"),
        [(one.id, one.summary, _to_page_text(one), _to_resolve_text(one)) for one in listed],
        has_incidents=True,
    )


def _to_resolve_text(incident: IncidentTimes) -> str:
    if incident.to_resolve_s is not None:
        return duration_text(incident.to_resolve_s)
    return "recovering" if incident.is_recovering else "still open"


def _median_sentence(what: str, times_s: list[float | None]) -> str:
    """Return a sentence, after a space, with the median of the known times.

    Empty if there are fewer than two.
    """
    known_s = [time_s for time_s in times_s if time_s is not None]
    return f" Median time to {what}: {duration_text(median(known_s))}." if len(known_s) > 1 else ""


def _to_page_text(incident: IncidentTimes) -> str:
    if incident.to_page_s is None:
        return "none: planned work"
    if incident.is_ticket:
        return f"none: a ticket after {duration_text(incident.to_page_s)}"
    return duration_text(incident.to_page_s)


def _planned(report: LevelReport) -> ReportTable:
    return ReportTable(
        "Planned work",
        "This time counts in no other figure.",
        ("shard", "function", "lasted", "availability", "down"),
        [
            (
                level.shard,
                level.function,
                duration_text(level.planned.lasted_s),
                exact_share_text(level.planned.availability),
                minutes_text(level.planned.down_s if level.planned.watched_s else None),
            )
            for level in report.levels
            if level.planned.lasted_s
        ],
    )


LATENCY_HEAD = ("p50", "p95", "p99", "delivered", "availability")


def _region_pairs(report: LevelReport) -> ReportTable:
    return ReportTable(
        "Latency by region pair",
        (
            "Of the delivered heartbeats, from their intended send time. "
            "It is unknown while the clocks of two agents are in doubt."
        ),
        ("shard", "function", "from", "to", *LATENCY_HEAD),
        [
            (level.shard, level.function, pair.sender_region, pair.receiver_region, *_cells(pair.latency))
            for level in report.levels
            for pair in level.region_pairs
        ],
    )


def _builds(report: LevelReport) -> ReportTable:
    return ReportTable(
        "Latency by build",
        "By the build of the node that accepted the heartbeat.",
        ("shard", "function", "build", *LATENCY_HEAD),
        [
            (level.shard, level.function, of_build.build, *_cells(of_build.latency))
            for level in report.levels
            for of_build in level.builds
        ],
    )


def _cells(latency: Latency) -> tuple[str, ...]:
    quantiles = map(_latency_text, (latency.p50_s, latency.p95_s, latency.p99_s))
    delivered = f"{latency.count:,}"
    if latency.untimed:
        delivered += f", and {latency.untimed:,} of unknown latency"
    return (*quantiles, delivered, exact_share_text(latency.availability))


def goal_text(objective: float) -> str:
    return f"{100 * objective:.10g}%"


def minutes_text(seconds: float | None) -> str:
    if seconds is None:
        return NOTHING
    return "<0.1 min" if 0 < seconds < 3 else f"{seconds / 60:,.1f} min"


def _latency_text(seconds: float | None) -> str:
    if seconds is None:
        return NOTHING
    return f"{seconds:.3g} s" if seconds >= 0.9995 else f"{1000 * seconds:.3g} ms"
