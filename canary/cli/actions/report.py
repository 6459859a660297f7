"""`canary report`: writes one incident, or a period of the journals, as one HTML page, or prints it."""

import sys
import time
import webbrowser
from collections.abc import Mapping
from pathlib import Path

import click
import msgspec

from canary.cli.actions.journals import paths_text, read_journals
from canary.cli.actions.service_levels import EXIT_CODES, read_levels
from canary.cli.console import exit_with, print_json, say, write
from canary.cli.options import incident_id
from canary.cli.result_files import write_file
from canary.events import IncidentId
from canary.journal.group import JournalRecords
from canary.outputs.report.reading import (
    NothingToReport,
    find_incident,
    incident_report,
    last_report,
    span_report,
)
from canary.outputs.report.report import Report
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.slo.period import Period, month_period, recent_period
from canary.outputs.slo.records import LevelReport, ObjectiveResult
from canary.outputs.slo.words import headline

HOUR_S = 3600.0


def report(
    incident: str | None,
    since: float | None,
    output: Path,
    journals: tuple[Path, ...],
    as_json: bool,
    is_opened: bool = False,
    name: str | None = None,
    month: str | None = None,
    as_markdown: bool = False,
    shards: tuple[str, ...] = (),
    config_path: str | None = None,
) -> None:
    """Write a report of an incident, the last `since` seconds or a month to the HTML file `output`, and exit.

    `name` or `incident` is the id of the incident. `journals` are the journals of the agents. With
    `is_opened`, the page is opened in the browser. With `as_json` or `as_markdown`, the report is printed
    instead. `shards` and `config_path` choose the service levels and the objectives of a period.
    """
    incident = incident_id(name, incident)
    _refuse_together({"--open": is_opened, "--json": as_json, "--markdown": as_markdown})
    _refuse_together(
        {"an incident ID": bool(incident), "--since": since is not None, "--month": month is not None}
    )
    period = _period(since, month)
    if period is None and (as_markdown or shards):
        raise click.UsageError(
            "--markdown and --shard need --month or --since; for an incident, "
            "use `canary incidents ID --markdown`"
        )

    def read(records: JournalRecords) -> tuple[Report | None, LevelReport | None]:
        levels = period and read_levels(records, period, shards, config_path)
        if month is not None or as_markdown:
            return None, levels
        return select_report(records, paths_text(journals), incident, since), levels

    (found, levels), code = read_journals(journals, read)
    if as_json:
        print_json(msgspec.to_builtins(found or {}) | ({"service_levels": levels} if levels else {}))
    elif as_markdown and levels:
        from canary.outputs.slo.render import render_markdown  # here because Jinja loads slowly

        write(render_markdown(levels))
    else:
        _write_page(found, levels, output, is_opened)
    sys.exit(EXIT_CODES.get(levels.result, code) if levels else code)


def _refuse_together(given: Mapping[str, bool]) -> None:
    names = [name for name, is_given in given.items() if is_given]
    if len(names) > 1:
        raise click.UsageError(f"give either {names[0]} or {names[1]}, not both")


def _period(since_s: float | None, month: str | None) -> Period | None:
    if since_s is not None:
        if since_s <= 0:
            raise click.UsageError("--since must be more than zero, such as 1h")
        return recent_period(since_s, time.time())
    try:
        return None if month is None else month_period(month, time.time())
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="'--month'") from None


def _write_page(found: Report | None, levels: LevelReport | None, output: Path, is_opened: bool) -> None:
    # Here because Jinja loads slowly.
    from canary.outputs.report.page import render_page
    from canary.outputs.slo import render

    if found:
        page = render_page(found, render.render_sections(levels) if levels else "")
    else:
        assert levels is not None
        page = render.render_page(levels)
    if problem := write_file(output, page):
        exit_with(f"{problem}; give another path with -o")
    if found:
        say(found.headline)
    if levels and (not found or levels.result is not ObjectiveResult.NO_OBJECTIVE):
        say(headline(levels))
    if is_opened and not webbrowser.open(output.resolve().as_uri()):
        say(f"No browser was found. Open {output.resolve()}")
    else:
        say(f"Written to {output}.")


def select_report(
    follower: JournalRecords, journal: Path | str, incident: str | None, since_s: float | None
) -> Report:
    """Return the report on `incident` or on the last `since_s`.

    If there are no data, print an error that names `journal`, and exit. Without either, the report is about
    the last incident, or about the last hour if there was none.
    """
    try:
        if incident:
            return incident_report(follower, find_incident(follower, IncidentId(incident)))
        if since_s is not None:
            now = time.time()
            return span_report(follower, TimeSpan(now - since_s, now))
        known = follower.incidents()
        return incident_report(follower, known[-1]) if known else last_report(follower, HOUR_S)
    except NothingToReport as error:
        exit_with(f"{journal}: {error}")
