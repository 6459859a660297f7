"""The old path of `report.py`, `reading.py` and `builder.py`."""

from canary.journal.sums.counting import OTHERS, ROUTE_FEATURES, SHAPE_FEATURES
from canary.judge.spotcheck import UNJUDGED
from canary.outputs.report.builder import ROUTES_MAX, TEXT_MAX, TEXTS_MAX, TEXTS_SHOWN, ReportBuilder
from canary.outputs.report.reading import (
    MARGIN_S,
    NothingToReport,
    find_incident,
    incident_report,
    last_report,
    span_report,
)
from canary.outputs.report.report import ExampleHeartbeat, Feature, ImpactFigure, Report, ReportCell, Totals
from canary.outputs.report.steps import step_width
from canary.outputs.report.timeline import TimeSpan

__all__ = [
    "FEATURES",
    "MARGIN_S",
    "OTHERS",
    "ROUTES_MAX",
    "TEXTS_MAX",
    "TEXTS_SHOWN",
    "TEXT_MAX",
    "UNJUDGED",
    "ExampleHeartbeat",
    "Feature",
    "ImpactFigure",
    "NothingToReport",
    "Report",
    "ReportBuilder",
    "ReportCell",
    "TimeSpan",
    "Totals",
    "find_incident",
    "incident_report",
    "last_report",
    "span_report",
    "step_width",
]

FEATURES = (*ROUTE_FEATURES, *SHAPE_FEATURES)  # old name
