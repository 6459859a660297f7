"""`canary trace --send`: sends traces from one or several journals to a collector."""

import sys
from functools import partial
from pathlib import Path

import click

from canary.cli.actions.journals import paths_text, read_journals
from canary.cli.actions.trace import incident_named
from canary.cli.console import exit_with, print_json, say
from canary.config.records import Traces
from canary.config.table import is_url
from canary.events import Closed, HeartbeatId, Incident, IncidentId, Verdict, trace_url
from canary.journal.group import JournalRecords
from canary.journal.sums.reading import followers
from canary.outputs.otlp.settings import protocol_at
from canary.outputs.text import same_line
from canary.outputs.traces.exporter import Collector, open_collector
from canary.outputs.traces.resend import (
    CollectorUnavailable,
    SpanTally,
    journal_spans,
    named_spans,
    send_spans,
)
from canary.outputs.traces.sampling import is_exported

SEARCHED_MAX = 500
"""So many of the last heartbeats are searched for a healthy one to link to."""


def send(
    url: str, heartbeat: str | None, last_failed: bool, journals: tuple[Path, ...], as_json: bool
) -> None:
    """Send the traces of the journals, of the incident `heartbeat`, or the one trace with that id.

    An empty `url` is the default one.
    """
    if last_failed:
        raise click.UsageError("--send takes an ID, and not --last-failed")
    if url and not heartbeat and ":" not in url:  # `--send ID`
        url, heartbeat = "", url
    if url and not is_url(url):
        raise click.UsageError("--send: this is not a URL; write it like http://127.0.0.1:4318")
    collector = open_collector(url, protocol_at(url))
    for line in collector.ignored:
        say(line)
    (tally, links), code = read_journals(journals, partial(_send, heartbeat, collector))
    if not tally.accepted + tally.refused:
        exit_with(f"{paths_text(journals)}: no trace{f' of {heartbeat}' if heartbeat else ''} to send")
    if as_json:
        print_json(
            {"collector": collector.url, "spans": tally.accepted, "refused": tally.refused, "links": links}
        )
    else:
        print(f"{collector.url} has accepted {tally.accepted} spans.")
        for what, link in links.items():
            print(f"{what}: {same_line(link)}")
    if tally.refused:
        say(f"canary: the collector refused {tally.refused} spans ({tally.reason})")
    sys.exit(CollectorUnavailable.exit_code if tally.refused else code)


def _send(
    name: str | None, collector: Collector, records: JournalRecords
) -> tuple[SpanTally, dict[str, str]]:
    view = records.trace_view or Traces().view
    incident = incident_named(records, IncidentId(name)) if name else None
    if name and incident is None:
        spans = [span for journal in followers(records) for span in named_spans(journal, name)]
        links = {"trace": view.replace("{trace_id}", f"{spans[0].context.trace_id:032x}")} if spans else {}
        return send_spans(spans, collector), links
    every = (span for journal in followers(records) for span in journal_spans(journal, incident))
    examples = {"failed": _failed(records, incident), "healthy": None if incident else _healthy(records)}
    return send_spans(every, collector), {what: trace_url(view, one) for what, one in examples.items() if one}


def _failed(records: JournalRecords, incident: Incident | None) -> HeartbeatId | None:
    for one in [incident] if incident else records.incidents()[-1:]:
        for example in one.examples:
            if records.attempt(example) or records.round(example) or records.find(example):
                return example
    if incident is not None:
        return None
    if closed := records.last(failed_only=True):
        return closed.heartbeat.id
    row = records.last_failed_attempt()
    return row.attempt.id if row else None


def _healthy(records: JournalRecords) -> HeartbeatId | None:
    for journal in followers(records):
        for _, closed in journal.heartbeats_before(journal.last_heartbeat() + 1, SEARCHED_MAX, Closed, False):
            is_delivered = {one.verdict for one in closed.settled} == {Verdict.DELIVERED}
            if (
                is_delivered
                and not (closed.failed_elsewhere or closed.slower_at)
                and is_exported(closed, journal.trace_successes)
            ):
                return closed.heartbeat.id
    return None
