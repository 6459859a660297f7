"""Renders service levels: as an HTML page, as a part of other pages, as Markdown, and as a badge."""

from collections.abc import Collection, Iterable, Sequence
from functools import cache
from typing import Any, NamedTuple

from markupsafe import Markup

from canary.functions import TEXT
from canary.outputs.report.postmortem import markdown_text
from canary.outputs.report.templates import template
from canary.outputs.slo.records import Day, IncidentTimes, LevelReport, ObjectiveResult, ServiceLevel
from canary.outputs.slo.words import (
    BUDGET_NOTE,
    budget_text,
    day_text,
    goal_text,
    grids,
    headline,
    incident_grid,
    level_share_text,
    minutes_text,
    notes_of,
)
from canary.outputs.text import moment_text

Failing = Collection[tuple[str, str]]
"""The shards and functions that have an open incident."""

USUAL_AVAILABILITY = 0.999
"""Without an objective, a day below this is drawn in red. The rules for Prometheus use the same value."""

FUNCTIONS_SHOWN, INCIDENTS_SHOWN = 4, 5
"""The most functions that fell short, and the most incidents, that a page shows before it is unfolded."""

BADGE_COLOURS = {
    ObjectiveResult.MISSED: "#b3261e",
    ObjectiveResult.UNKNOWN: "#6b7682",
    ObjectiveResult.KEPT: "#1f7a4d",
    ObjectiveResult.NO_OBJECTIVE: "#0b57c2",
}
LETTER_PX, MARGIN_PX = 6.6, 6
"""The mean width of a letter in a badge, and the space beside a text.

SVG fits the text to the width that results.
"""


class _Fold(NamedTuple):
    """Functions that a page shows as one line, until it is unfolded."""

    title: str
    look: str
    levels: list[ServiceLevel]


def render_page(report: LevelReport, *, is_served: bool = False) -> str:
    """Return one HTML page that loads and runs nothing.

    A page that `is_served` by an agent links to the live page and to the incidents.
    """
    return template("slo/page.html.jinja").render(
        report=report, headline=headline(report), sections=render_sections(report, is_served=is_served)
    )


def render_sections(report: LevelReport, *, is_served: bool = False) -> Markup:
    """Return the header, the rows and the folded tables, for a page that includes `slo/style.css`."""
    texts = [level for level in report.levels if level.function == TEXT]
    functions, folds = _sort_functions([level for level in report.levels if level.function != TEXT])
    incidents = incident_grid(report, _gravest(report.incidents))
    tables = [grid for grid in grids(report) if grid != incidents]
    return Markup(
        _macros().sections(
            report, headline(report), [*texts, *functions], folds, incidents, tables, is_served
        )
    )


def _sort_functions(levels: Sequence[ServiceLevel]) -> tuple[list[ServiceLevel], list[_Fold]]:
    """Return the functions that get a row because they fell short, the worst first.

    Also return the lines for all others.
    """
    short, unknown, good = [], [], []
    for level in levels:
        if _falls_short(level.result, level.uptime.availability):
            short.append(level)
        elif level.result is ObjectiveResult.UNKNOWN or level.uptime.availability is None:
            unknown.append(level)
        else:
            good.append(level)
    short.sort(key=lambda level: level.uptime.availability or 0.0)
    kept = [level for level in good if level.result is ObjectiveResult.KEPT]
    unjudged = [level for level in good if level.result is ObjectiveResult.NO_OBJECTIVE]
    folds = [
        _Fold("Also fell short", "missed", short[FUNCTIONS_SHOWN:]),
        _Fold("Too little is known to judge", "unknown", unknown),
        _Fold("Objectives kept", "kept", kept),
        _Fold(f"No objective, at least {goal_text(USUAL_AVAILABILITY)} while watched", "unknown", unjudged),
    ]
    return short[:FUNCTIONS_SHOWN], [fold for fold in folds if fold.levels]


def _gravest(incidents: Sequence[IncidentTimes]) -> list[IncidentTimes]:
    """Return, in their order, the incidents that are open, and then the pages with the most time down."""

    def gravity(incident: IncidentTimes) -> tuple[bool, bool, float]:
        return (
            incident.to_resolve_s is None,
            not incident.is_ticket,
            incident.duration_s * (incident.mean_share or 1.0),
        )

    chosen = sorted(incidents, key=gravity, reverse=True)[:INCIDENTS_SHOWN]
    return [incident for incident in incidents if incident in chosen]


def render_markdown(report: LevelReport) -> str:
    period = f"{moment_text(report.period.begin_wall)} to {moment_text(report.period.end_wall)}"
    agents = f", seen from {', '.join(report.agents)}" if report.agents else ""
    blocks = [
        f"# {markdown_text(headline(report))}",
        markdown_text(f"Fleet {report.fleet}{agents}, {period}."),
    ]
    for grid in grids(report):
        rows = [_row(grid.head), "|" + " --- |" * len(grid.head), *map(_row, grid.rows)]
        blocks += [f"## {grid.title}", grid.note, "\n".join(rows)]
    return "\n\n".join(filter(None, blocks)) + "\n"


def render_badge(label: str, levels: Sequence[ServiceLevel], failing: Failing = ()) -> str:
    """Return an SVG image with the lowest availability of the levels.

    It is green only if all of them kept their objectives, each probed function was measured, and none is in
    `failing`.
    """
    figure, notes, result = short_result(levels, failing)
    value = ", ".join([figure, *notes])
    left, right = (round(LETTER_PX * len(text)) + 2 * MARGIN_PX for text in (label, value))
    return template("slo/badge.svg.jinja").render(
        label=label, value=value, left=left, right=right, margin=MARGIN_PX, colour=BADGE_COLOURS[result]
    )


def short_result(levels: Sequence[ServiceLevel], failing: Failing) -> tuple[str, list[str], ObjectiveResult]:
    """Return the lowest availability of the levels as text.

    Also return the notes that belong beside it, and the result that gives its colour.
    """
    figure, notes, result = "not watched", [], ObjectiveResult.UNKNOWN
    if measured := [level for level in levels if level.uptime.availability is not None]:
        figure = level_share_text(min(measured, key=lambda level: level.uptime.availability or 0.0))
        result = ObjectiveResult.worst(level.result for level in levels)
        if result is ObjectiveResult.MISSED:
            notes.append("objective missed")
        elif any(level.function != TEXT and level.uptime.availability is None for level in levels):
            result = ObjectiveResult.UNKNOWN
        if not all(level.is_watched for level in levels):
            notes.append("partly watched")
    if any((level.shard, level.function) in failing for level in levels):
        notes.append("incident now")
        result = ObjectiveResult.MISSED
    return figure, notes, result


@cache
def _macros() -> Any:
    """Return the macros of `parts.html.jinja` as the attributes of an object."""
    functions = {
        "BUDGET_NOTE": BUDGET_NOTE,
        "budget_text": budget_text,
        "day_text": day_text,
        "goal_text": goal_text,
        "level_share_text": level_share_text,
        "minutes_text": minutes_text,
        "notes_of": notes_of,
        "day_look": _day_look,
    }
    return template("slo/parts.html.jinja").make_module(functions)


def _falls_short(result: ObjectiveResult, availability: float | None) -> bool:
    if result is ObjectiveResult.NO_OBJECTIVE and availability is not None:
        return availability < USUAL_AVAILABILITY
    return result is ObjectiveResult.MISSED


def _day_look(day: Day) -> str:
    if _falls_short(day.result, day.uptime.availability):
        return "bad"
    if day.uptime.availability is not None:
        return "good"
    if day.uptime.lasted_s:
        return "unwatched"
    return "planned" if day.planned_s else "absent"


def _row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(map(markdown_text, cells))} |"
