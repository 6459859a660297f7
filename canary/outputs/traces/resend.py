"""Sends traces from a journal on request, whether or not they were exported before.

It moves no cursor, so the file may be read-only.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from math import inf

from opentelemetry.sdk.trace import ReadableSpan

from canary.errors import UserError
from canary.events import Incident
from canary.journal import Follower
from canary.outputs.otlp.collector import ExportAnswer, ExportOutcome, deliver
from canary.outputs.traces.deploys import Deploys
from canary.outputs.traces.exporter import BATCH_MAX, Collector
from canary.outputs.traces.owners import Owners
from canary.outputs.traces.rows import TracedRow, row_spans, shard_and_wall, whole_trace

SPANS_AT_ONCE = 1000
MARGIN_S = 120.0
"""The traces of an incident begin so long before its onset, to have healthy ones for a comparison."""


class CollectorUnavailable(UserError):
    """Raised when the collector stops accepting traces."""

    exit_code = 3


@dataclass(slots=True)
class SpanTally:
    """The spans that a collector has answered."""

    accepted: int = 0
    refused: int = 0
    reason: str = ""

    def add(self, spans: Sequence[ReadableSpan], answer: ExportAnswer) -> None:
        refused = len(spans) if answer.outcome is ExportOutcome.REFUSED else min(answer.rejected, len(spans))
        self.accepted += len(spans) - refused
        self.refused += refused
        self.reason = answer.reason or self.reason


def send_spans(spans: Iterable[ReadableSpan], collector: Collector) -> SpanTally:
    """Send spans in batches. Raises CollectorUnavailable."""
    tally, rest = SpanTally(), iter(spans)

    def send(group: Sequence[ReadableSpan]) -> ExportAnswer:
        collector.take(group)
        return collector.last

    while batch := list(islice(rest, SPANS_AT_ONCE)):
        answer = deliver([batch], send, tally.add)
        if answer.outcome is not ExportOutcome.ACCEPTED:
            raise CollectorUnavailable(
                f"the collector at {collector.url} does not accept traces ({answer.reason}), "
                f"after {tally.accepted} spans; start it, or name another one: --send URL"
            )
    return tally


def named_spans(journal: Follower, name: str) -> list[ReadableSpan]:
    """Return the spans of the heartbeat, round or attempt with this id or trace id.

    Empty if the journal has none.
    """
    return Owners(journal).marked(whole_trace(journal, name, Deploys().catch_up(journal)))


def journal_spans(journal: Follower, incident: Incident | None = None) -> Iterator[ReadableSpan]:
    """Yield what the exporter would send of a whole journal, or of the shards and the time of an incident."""
    author, successes, deploys = journal.author, journal.trace_successes, Deploys().catch_up(journal)
    begin_wall, end_wall, positions = -inf, inf, (0, journal.last_heartbeat())
    if incident is not None:
        begin_wall, end_wall = incident.onset_wall - MARGIN_S, incident.resolved_wall or inf
        positions = journal.positions_between(begin_wall, end_wall + MARGIN_S)
    owners = Owners(journal, begin_wall)
    for rows in (
        _rows(journal.attempts_after),
        _rows(journal.heartbeats_after, *positions),
        _rows(journal.probes_after),
    ):
        for row in rows:
            shard, wall = shard_and_wall(row)
            if incident is None or (shard in incident.shards and begin_wall <= wall <= end_wall):
                yield from owners.marked(row_spans(row, journal, author, successes, deploys))


def _rows(
    read: Callable[[int, int], Sequence[TracedRow]], after: int = 0, last: float = inf
) -> Iterator[TracedRow]:
    while after < last and (rows := read(after, BATCH_MAX)):
        yield from rows
        after = rows[-1].position
