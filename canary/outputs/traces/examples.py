"""Adds the span `incident` to the examples of an alert.

Most examples are exported before their alert, and an exported span cannot be changed. Without a further span,
the alert's search would miss them, and they would not show what the alert blames.
"""

from collections.abc import Iterator, Sequence

from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace.status import Status, StatusCode

from canary.bounded import put_bounded
from canary.events import HeartbeatId, Incident, IncidentChanged, span_id
from canary.journal import Follower, TransitionRow
from canary.journal.marks import MARKS_MAX
from canary.outputs.otlp.sdk import finished_span
from canary.outputs.traces import spans
from canary.outputs.traces.builder import peer_attributes, resource_of
from canary.outputs.traces.deploys import Deploys
from canary.outputs.traces.owners import blame_in
from canary.outputs.traces.rows import whole_trace


class ExampleSpans:
    """Returns one span for each example, and another one only if the blame has changed."""

    def __init__(self, journal: Follower, deploys: Deploys) -> None:
        self._journal, self._deploys = journal, deploys
        self._positions: dict[int, int] = {}
        """By span id, the row that has added the span. The exporter reads a row again after a failure."""

    def of_row(self, row: TransitionRow) -> list[ReadableSpan]:
        if not isinstance(row.event, IncidentChanged):
            return []
        added: dict[int, ReadableSpan] = {}
        for span in self._of_incident(row.event.incident):
            own_id = span.context.span_id
            if self._positions.get(own_id, row.position) == row.position:
                put_bounded(self._positions, own_id, row.position, MARKS_MAX)
                added[own_id] = span
        return list(added.values())

    def _of_incident(self, incident: Incident) -> Iterator[ReadableSpan]:
        """Skip an example that is not in the journal yet, because its own spans will have the incident."""
        for part in (incident, *incident.by_shard):
            for example in part.examples if part.traced_as else ():
                if trace := whole_trace(self._journal, example, self._deploys):
                    yield self._span(part, example, trace)

    def _span(self, incident: Incident, example: HeartbeatId, trace: Sequence[ReadableSpan]) -> ReadableSpan:
        top, blame = trace[0], blame_in(trace, incident)
        shard, start_us = str(top.resource.attributes[spans.SHARD]), (top.start_time or 0) // 1000
        attributes = {spans.INCIDENT: incident.traced_as, **spans.SYNTHETIC_TEST}
        status = Status()
        if blame:
            status = Status(StatusCode.ERROR, f"the alert blames {blame.node}")
            attributes[spans.ERROR_TYPE] = incident.kind.value
            attributes |= blame.attributes | peer_attributes(blame.node)
            attributes |= self._deploys.attributes(shard, blame.node, blame.build, blame.wall)
        role = f"incident:{self._journal.author.instance_id}:{incident.trace_region}:{attributes}"
        return finished_span(
            spans.EXAMPLE.name,
            trace_id=f"{top.context.trace_id:032x}",
            span_id=span_id(role, example),
            parent_id=f"{top.context.span_id:016x}",
            resource=resource_of(self._journal.author, incident.trace_region, shard),
            attributes=attributes,
            kind=spans.EXAMPLE.kind,
            status=status,
            start_us=start_us,
            end_us=start_us + 1,
        )
