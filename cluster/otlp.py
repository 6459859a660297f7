"""Exports the spans of a node over OTLP/HTTP.

Importing this module imports the OpenTelemetry SDK, so only nodes that export spans import it.
"""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import SpanKind, get_current_span
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

# The interval is short because a rehearsal reads its traces seconds after the event. The other limits keep an
# unreachable collector from filling a node's memory or delaying its exit.
EXPORT_EVERY_MS = 500
EXPORT_TIMEOUT_S = 2
SPANS_WAITING_MAX = 8192
FLUSH_AT_EXIT_MS = 1000


class OtlpSpans:
    """Exports the spans of a node to an OTLP collector. Implements `cluster.spans.Spans`.

    A background thread exports the spans, so requests never wait for the collector.
    """

    def __init__(self, endpoint: str, region: str, node: str, build: str) -> None:
        """Set up the export. `endpoint` is the base URL of the collector, such as http://127.0.0.1:4318."""
        self._identity = {"chat.node": node, "chat.build": build, "chat.region": region}
        resource = Resource.create(
            {
                # Each node is a service of its own, so Jaeger's dependency graph shows which node sends
                # events to which.
                "service.name": node,
                "service.namespace": "chat",
                "service.version": build,
                # All nodes run on one machine. By this attribute Jaeger recognises that they have the same
                # clock. Otherwise it adds a clock-skew warning to each `fan out` that ends after `accept`.
                "ip": "127.0.0.1",
                **self._identity,
            }
        )
        self._provider = TracerProvider(resource=resource)
        exporter = OTLPSpanExporter(f"{endpoint.rstrip('/')}/v1/traces", timeout=EXPORT_TIMEOUT_S)
        self._provider.add_span_processor(
            BatchSpanProcessor(
                exporter, schedule_delay_millis=EXPORT_EVERY_MS, max_queue_size=SPANS_WAITING_MAX
            )
        )
        self._tracer = self._provider.get_tracer("cluster")
        self._propagator = TraceContextTextMapPropagator()

    def accept(self, carrier: Mapping[str, str], cid: str, message_id: str) -> AbstractContextManager[None]:
        return self._span("accept", SpanKind.SERVER, _facts("accept", message_id, cid), carrier)

    def store(self, message_id: str) -> AbstractContextManager[None]:
        return self._span("store", SpanKind.CLIENT, _facts("store", message_id), None)

    def fan_out(self, carrier: Mapping[str, str], cid: str, message_id: str) -> AbstractContextManager[None]:
        return self._span("fan out", SpanKind.CONSUMER, _facts("fan out", message_id, cid), carrier)

    def propagation_headers(self) -> Mapping[str, str]:
        headers: dict[str, str] = {}
        self._propagator.inject(headers)
        return headers

    def event_fields(self) -> Mapping[str, str | int]:
        span = get_current_span()
        begin = (
            {"span_start_ns": span.start_time} if isinstance(span, ReadableSpan) and span.start_time else {}
        )
        return {**self.propagation_headers(), **begin}

    def close(self) -> None:
        self._provider.force_flush(FLUSH_AT_EXIT_MS)
        self._provider.shutdown()

    @contextmanager
    def _span(
        self, name: str, kind: SpanKind, facts: Mapping[str, str], carrier: Mapping[str, str] | None
    ) -> Iterator[None]:
        context = None if carrier is None else self._propagator.extract(carrier)
        attributes = {"messaging.system": "chat", **self._identity, **facts}
        with self._tracer.start_as_current_span(name, context=context, kind=kind, attributes=attributes):
            yield


def _facts(operation: str, message_id: str, cid: str | None = None) -> dict[str, str]:
    facts = {"messaging.operation.name": operation, "messaging.message.id": message_id}
    return facts if cid is None else {**facts, "messaging.destination.name": cid}
