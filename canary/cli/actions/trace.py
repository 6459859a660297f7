"""`canary trace`: prints the path of one heartbeat, round of probes or attempt.

It is read from one or several journals, and drawn as a waterfall of spans.
"""

import sys
import time
from functools import partial
from math import inf
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from canary.cli.actions.journals import paths_text, read_journals
from canary.cli.console import exit_with, journal_words, output_console, print_json
from canary.events import Attempted, Closed, Incident, IncidentId, Probed, round_of, trace_id
from canary.functions import TEXT
from canary.journal.alert_ids import AlertIds
from canary.journal.group import JournalRecords
from canary.journal.sums.reading import followers
from canary.outputs.console.terminal import WrappedText
from canary.outputs.text import duration_text, moment_text, same_line
from canary.outputs.traces.collected import collected_attempt_url, collected_round_url, collected_url


class _Found(NamedTuple):
    closed: Closed
    link: str
    note: str


class _FoundRound(NamedTuple):
    probes: list[Probed]
    name: str
    link: str
    note: str


class _FoundAttempt(NamedTuple):
    attempt: Attempted
    link: str
    note: str


def trace(heartbeat: str | None, last_failed: bool, journals: tuple[Path, ...], as_json: bool) -> None:
    """Print when one heartbeat was sent, who received it, and what went wrong, as a chart.

    `heartbeat` is the id of a heartbeat or a probe, of its trace, or of an incident that has it as an
    example. Without an id, the last heartbeat is shown or, with `last_failed`, the last heartbeat or probe
    that failed.
    """
    if heartbeat and last_failed:
        raise click.UsageError("give either an ID or --last-failed, not both")
    options = journal_words(*journals)
    read = partial(_read, heartbeat, last_failed, options)
    (found, is_open), code = read_journals(
        journals, lambda one: (read(one), bool(one.incidents(open_only=True)))
    )
    if isinstance(found, str):
        exit_with(f"{paths_text(journals)}: {found}")
    link, note = found.link, found.note
    if as_json:
        print_json(_as_json(found) | {"trace_url": link, "note": note})
        sys.exit(code)
    # Imported here because the OpenTelemetry SDK takes longer to load than everything else.
    from canary.outputs.traces.waterfall import render_attempt, render_round, render_waterfall

    console = output_console()
    if isinstance(found, _Found):
        console.print(render_waterfall(found.closed))
    elif isinstance(found, _FoundAttempt):
        console.print(render_attempt(found.attempt))
    else:
        console.print(render_round(found.probes, found.name))
    if link:
        print(f"in Jaeger: {link}")
    if note:
        console.print(WrappedText(same_line(note), "yellow"), soft_wrap=True)
    if is_open:
        console.print(
            WrappedText(f"Next: see what fails now, and what to do: canary incidents --open{options}"),
            soft_wrap=True,
        )
    elif not (heartbeat or last_failed):
        console.print(
            WrappedText(f"Next: see the last failure: canary trace --last-failed{options}"), soft_wrap=True
        )
    sys.exit(code)


def _as_json(found: _Found | _FoundRound | _FoundAttempt) -> dict[str, object]:
    if isinstance(found, _Found):
        return {**msgspec.to_builtins(found.closed), "trace_id": found.closed.heartbeat.trace_id}
    if isinstance(found, _FoundAttempt):
        return {"attempt": found.attempt, "trace_id": trace_id(found.attempt.id)}
    first = found.probes[0].id
    return {"round": round_of(first), "probes": found.probes, "trace_id": trace_id(first)}


def _read_attempt(records: JournalRecords, name: str | None, last_failed: bool) -> _FoundAttempt | None:
    row, note = records.attempt(name) if name else None, ""
    if name and (incident := incident_named(records, IncidentId(name))):
        row = next(filter(None, map(records.attempt, incident.examples[:1])), None)
        note = f"An example of incident {_incident_text(incident)}."
    elif (
        not name
        and (last := records.last_failed_attempt())
        and _is_newest(records, last.attempt, last_failed)
    ):
        row, wall = last, last.attempt.at
        note = f"This attempt failed at {moment_text(wall)}, {duration_text(time.time() - wall)} ago."
    return _FoundAttempt(row.attempt, collected_attempt_url(records, row.attempt.id), note) if row else None


def _is_newest(records: JournalRecords, attempt: Attempted, last_failed: bool) -> bool:
    """Return whether a failed attempt is shown.

    It is shown in place of the last heartbeat, or of the last failed heartbeat or probe.
    """
    if records.last() is None:
        return True
    # Each deploy ends sessions, such as the rollback after an incident. So the latest incident must be about
    # such attempts.
    examples = [name for incident in records.incidents()[-1:] for name in incident.examples]
    if not last_failed or not any(map(records.attempt, examples)):
        return False
    closed, probe = records.last(failed_only=True), _last_failed_probe(records)
    return attempt.at > max(closed.heartbeat.due_wall if closed else -inf, probe.due_wall if probe else -inf)


def _read_round(records: JournalRecords, name: str | None, last_failed: bool) -> _FoundRound | None:
    names, note = [name] if name else [], ""
    if name and (incident := incident_named(records, IncidentId(name))):
        names, note = [*incident.examples], f"An example of incident {_incident_text(incident)}."
    elif last_failed and (last := _last_failed_probe(records)):
        names = [last.id]
        note = (
            f"This probe was made at {moment_text(last.due_wall)}, "
            f"{duration_text(time.time() - last.due_wall)} ago."
        )
    for one in names:
        if rows := records.round(one):
            return _FoundRound([row.probed for row in rows], one, collected_round_url(records, one), note)
    return None


def _last_failed_probe(records: JournalRecords) -> Probed | None:
    # None if a heartbeat has failed since.
    closed = records.last(failed_only=True)
    since_wall = closed.heartbeat.due_wall if closed else -inf
    probes = [row.probed for one in followers(records) for row in one.failed_probes(since_wall, inf, 1)]
    return max(probes, key=lambda one: one.due_wall, default=None)


def incident_named(records: JournalRecords, name: IncidentId) -> Incident | None:
    """Return the incident with this id, which may be the id that one of several agents gave it."""
    ids = AlertIds(records)
    return (found := ids.find(name)) and msgspec.structs.replace(found, id=ids.shown(found))


def _read(
    name: str | None, last_failed: bool, options: str, records: JournalRecords
) -> _Found | _FoundRound | _FoundAttempt | str:
    # Returns the reason if there is nothing to show. `options` name the journals in a command.
    if found := _read_attempt(records, name, last_failed) or _read_round(records, name, last_failed):
        return found
    closed, note = records.find(name) if name else records.last(failed_only=last_failed), ""
    if name and closed is None:
        closed, note = _example_of(records, IncidentId(name), options)
    elif last_failed:
        age = _age_text(records, closed) if closed else "no heartbeat has failed"
        note = age + _newer_text(records, closed, options)
    if closed is None:
        return note or "no heartbeat yet"
    return _Found(closed, collected_url(records, closed), note)


def _example_of(records: JournalRecords, name: IncidentId, options: str) -> tuple[Closed | None, str]:
    if (incident := incident_named(records, name)) is None:
        return (
            None,
            f"no heartbeat {name}, and no such incident; it has no result yet, is in another journal, "
            "or was pruned from this one",
        )
    closed = next(filter(None, map(records.find, incident.examples)), None)
    if closed is None:
        why = (
            "its examples have no result yet, or were pruned"
            if incident.examples
            else "it names no failed heartbeat"
        )
        return (
            None,
            f"incident {_incident_text(incident)} has no trace: {why}; "
            f"see `canary incidents {incident.id}{options}`",
        )
    return closed, f"An example of incident {_incident_text(incident)}."


def _age_text(records: JournalRecords, closed: Closed) -> str:
    wall = closed.heartbeat.due_wall
    during = [one for one in records.incidents() if _is_during(closed, one)]
    of = f", during incident {_incident_text(during[-1])}" if during else ""
    return f"This heartbeat was sent at {moment_text(wall)}, {duration_text(time.time() - wall)} ago{of}"


def _is_during(closed: Closed, incident: Incident) -> bool:
    heartbeat = closed.heartbeat
    is_in_time = incident.onset_wall <= heartbeat.due_wall <= (incident.resolved_wall or inf)
    return heartbeat.id in incident.examples or (
        is_in_time and heartbeat.shard in incident.shards and incident.function == TEXT
    )


def _newer_text(records: JournalRecords, closed: Closed | None, options: str) -> str:
    # Ends the sentence. Missing sessions and failed reads fail no heartbeat, so the last failed one may be of
    # another outage.
    since_wall = closed.heartbeat.due_wall if closed else -inf
    others = [
        one
        for one in records.incidents()
        if (one.resolved_wall or inf) > since_wall and not (closed and _is_during(closed, one))
    ]
    if not others:
        return "." if closed else ""
    newest = others[-1]
    lead = ". It does not belong to" if closed else ", but there is"
    return (
        f"{lead} the latest incident, {_incident_text(newest)}: see `canary incidents {newest.id}{options}`"
    )


def _incident_text(incident: Incident) -> str:
    return (
        f"{incident.id} ({incident.kind.value}, {'open' if incident.resolved_wall is None else 'resolved'})"
    )
