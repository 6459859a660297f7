"""`canary incidents`: prints the incidents in one or more journals, or one of them as a draft post-mortem."""

import sys
import time
from collections.abc import Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

import click
import msgspec

from canary.cli.actions.journals import INCOMPLETE, full_disk_warning, paths_text, read_journals
from canary.cli.console import exit_with, output_console, print_json, say, trace_command
from canary.cli.options import incident_id
from canary.events import HeartbeatId, Incident, IncidentId
from canary.journal.alert_ids import AlertIds
from canary.journal.group import JournalGroup, JournalRecords
from canary.judge.incident.across_agents import AgentIncident
from canary.outputs.console.incidents import incident_text
from canary.outputs.console.terminal import WrappedText
from canary.outputs.report.postmortem import render_postmortem
from canary.outputs.report.reading import NothingToReport, find_incident, incident_report
from canary.outputs.text import EXAMPLES_MAX, seen_from_text
from canary.outputs.traces.collected import collected_attempt_url, collected_url


class _ListedIncident(NamedTuple):
    incident: Incident
    seen_by: Sequence[AgentIncident]
    """The records of the single agents; empty if there is only one journal."""
    collected: set[HeartbeatId]
    """The examples whose traces a collector has."""
    alert_id: IncidentId


class _Listing(NamedTuple):
    incidents: list[_ListedIncident]
    trace_view: str
    postmortem: str


def incidents(
    name: str | None,
    open_only: bool,
    markdown: bool,
    journals: tuple[Path, ...],
    as_json: bool,
    since: float | None = None,
    incident: str | None = None,
    details: bool = False,
) -> None:
    """Run `canary incidents`. The arguments are its options."""
    name = incident_id(name, incident)
    _check_usage(name, open_only, markdown, as_json, since)
    since_wall = -inf if since is None else time.time() - since
    listing, code = read_journals(journals, partial(_read, journals, name, open_only, since_wall, markdown))
    if warning := full_disk_warning(journals):
        say(f"canary: {warning}")
        code = code if listing.incidents else INCOMPLETE
    if as_json:
        found = [_as_json(listed) for listed in listing.incidents]
        print_json(found[0] if name else found)
    elif markdown:
        click.echo(listing.postmortem, nl=False)
    elif listing.incidents or not warning:
        none = (
            "No incident is open." if open_only else "No incident in this time." if since else "No incident."
        )
        _print(listing, none, trace_command(*journals), details)
    sys.exit(code)


def _read(
    journals: Sequence[Path],
    name: str | None,
    open_only: bool,
    since_wall: float,
    markdown: bool,
    records: JournalRecords,
) -> _Listing:
    found = [_find(records, journals, name)] if name else records.incidents(open_only=open_only)
    ids = AlertIds(records)
    return _Listing(
        [
            _ListedIncident(
                incident,
                records.seen_by(incident.id) if isinstance(records, JournalGroup) else (),
                _collected(records, incident),
                ids.shown(incident),
            )
            for incident in found
            if incident.resolved_wall is None or incident.resolved_wall >= since_wall
        ],
        records.trace_view,
        render_postmortem(incident_report(records, found[0])) if markdown else "",
    )


def _as_json(listed: _ListedIncident) -> Any:
    found = msgspec.to_builtins(listed.incident)
    return found | ({"seen_by": msgspec.to_builtins(listed.seen_by)} if listed.seen_by else {})


def _print(listing: _Listing, if_none: str, command: str, details: bool) -> None:
    console = output_console()
    for incident, seen_by, collected, alert_id in listing.incidents:
        shown = msgspec.structs.replace(incident, id=alert_id)
        text = incident_text(shown, listing.trace_view, command, collected, details)
        lines = [text, *(f"  {seen_from_text(record.incident, record.agent)}" for record in seen_by)]
        console.print(WrappedText("\n".join(lines)), soft_wrap=True)
    if not listing.incidents:
        console.print(if_none)


def _collected(records: JournalRecords, incident: Incident) -> set[HeartbeatId]:
    examples = [records.find(example) for example in incident.examples[:EXAMPLES_MAX]]
    attempts = {name for name in incident.examples if collected_attempt_url(records, name)}
    return attempts | {
        example.heartbeat.id for example in examples if example and collected_url(records, example)
    }


def _check_usage(
    name: str | None, open_only: bool, markdown: bool, as_json: bool, since: float | None
) -> None:
    if name and since is not None:
        raise click.UsageError("give either an incident ID or --since, not both")
    if since is not None and since <= 0:
        raise click.UsageError("--since must be more than zero, such as 1h")
    if name and open_only:
        raise click.UsageError("give either an incident ID or --open, not both")
    if markdown and not name:
        raise click.UsageError("--markdown needs an incident ID; `canary incidents` lists them")
    if markdown and as_json:
        raise click.UsageError("give either --markdown or --json, not both")


def _find(records: JournalRecords, journals: Sequence[Path], name: str) -> Incident:
    """Return the incident with the id `name`.

    If there is none, exit with an error that lists the latest ids.
    """
    try:
        return find_incident(records, IncidentId(name))
    except NothingToReport as error:
        exit_with(f"{paths_text(journals)}: {error}")
