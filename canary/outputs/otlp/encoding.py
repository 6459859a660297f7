"""Encodes spans as an OTLP request.

The result is that of the encoder in OpenTelemetry's SDK, which takes more than twice as long: it copies each attribute at every
level of the request. This one fills the request in place.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import AnyValue
from opentelemetry.proto.trace.v1.trace_pb2 import ResourceSpans, ScopeSpans, Span, SpanFlags, Status
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, StatusCode

_KINDS = {kind: Span.SpanKind.Value(f"SPAN_KIND_{kind.name}") for kind in SpanKind}
_CODES = {code: Status.StatusCode.Value(f"STATUS_CODE_{code.name}") for code in StatusCode}


def encode_spans(spans: Iterable[ReadableSpan]) -> ExportTraceServiceRequest:
    """Return the request with these spans, grouped by resource and scope. An attribute that OTLP cannot hold is left out."""
    groups: dict[Resource, dict[InstrumentationScope | None, list[ReadableSpan]]] = {}
    for span in spans:
        groups.setdefault(span.resource, {}).setdefault(span.instrumentation_scope, []).append(span)
    request = ExportTraceServiceRequest()
    for resource, scopes in groups.items():
        of_resource = request.resource_spans.add(schema_url=resource.schema_url)
        of_resource.resource.SetInParent()
        _add_attributes(of_resource.resource, resource.attributes)
        for scope, members in scopes.items():
            of_scope = _add_scope(of_resource, scope)
            for span in members:
                _add_span(of_scope, span)
    return request


def _add_scope(to: ResourceSpans, scope: InstrumentationScope | None) -> ScopeSpans:
    added = to.scope_spans.add()
    added.scope.SetInParent()
    if scope is not None:
        added.schema_url = scope.schema_url or ""
        added.scope.name, added.scope.version = scope.name, scope.version or ""
        _add_attributes(added.scope, scope.attributes)
    return added


def _add_span(to: ScopeSpans, span: ReadableSpan) -> None:
    context, parent = span.context, span.parent
    assert context is not None
    added = to.spans.add(
        trace_id=context.trace_id.to_bytes(16),
        span_id=context.span_id.to_bytes(8),
        trace_state=context.trace_state.to_header() if context.trace_state else None,
        parent_span_id=parent.span_id.to_bytes(8) if parent else None,
        flags=_flags(parent),
        name=span.name,
        kind=_KINDS[span.kind],
        start_time_unix_nano=span.start_time,
        end_time_unix_nano=span.end_time,
        dropped_attributes_count=span.dropped_attributes,
        dropped_events_count=span.dropped_events,
        dropped_links_count=span.dropped_links,
    )
    added.status.code, added.status.message = _CODES[span.status.status_code], span.status.description or ""
    _add_attributes(added, span.attributes)
    for event in span.events:
        _add_attributes(added.events.add(name=event.name, time_unix_nano=event.timestamp), event.attributes)
    for link in span.links:
        other = link.context
        linked = added.links.add(
            trace_id=other.trace_id.to_bytes(16), span_id=other.span_id.to_bytes(8), flags=_flags(other)
        )
        _add_attributes(linked, link.attributes)


def _flags(other: SpanContext | None) -> int:
    is_remote = SpanFlags.SPAN_FLAGS_CONTEXT_IS_REMOTE_MASK if other and other.is_remote else 0
    return SpanFlags.SPAN_FLAGS_CONTEXT_HAS_IS_REMOTE_MASK | is_remote


def _add_attributes(message: Any, attributes: Mapping[str, object] | None) -> None:
    pairs = message.attributes
    for key, value in (attributes or {}).items():
        pair = pairs.add()
        try:
            pair.key = key
            _set_value(pair.value, value)
        except (ValueError, TypeError):  # such as a lone surrogate, or an integer of more than 64 bits
            del pairs[-1]


def _set_value(to: AnyValue, value: object) -> None:
    if isinstance(value, str):
        to.string_value = value
    elif isinstance(value, bool):
        to.bool_value = value
    elif isinstance(value, int):
        to.int_value = value
    elif isinstance(value, float):
        to.double_value = value
    elif isinstance(value, bytes):
        to.bytes_value = value
    elif isinstance(value, Sequence):
        to.array_value.SetInParent()
        for item in value:
            _set_value(to.array_value.values.add(), item)
    elif value is None:
        to.SetInParent()
    else:
        raise TypeError(type(value))
