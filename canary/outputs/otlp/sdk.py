"""Makes finished spans with given ids and times through the SDK's `Tracer`.

Canary builds spans from its journal, also to show them in `canary trace`. So the variables by which the SDK
drops or shortens spans do not apply.
"""

import os
from contextvars import ContextVar

from opentelemetry.context import Context
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, SpanLimits, TracerProvider
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace import (
    Link,
    NonRecordingSpan,
    SpanContext,
    SpanKind,
    Status,
    TraceFlags,
    Tracer,
    set_span_in_context,
)
from opentelemetry.util.types import Attributes

_SAMPLED = TraceFlags(TraceFlags.SAMPLED)
_NO_LIMITS = SpanLimits(
    max_attributes=SpanLimits.UNSET,
    max_events=SpanLimits.UNSET,
    max_links=SpanLimits.UNSET,
    max_span_attributes=SpanLimits.UNSET,
    max_event_attributes=SpanLimits.UNSET,
    max_link_attributes=SpanLimits.UNSET,
    max_attribute_length=SpanLimits.UNSET,
    max_span_attribute_length=SpanLimits.UNSET,
)
"""The SDK would read each limit that is not given here from a variable OTEL_*_LIMIT."""

_NEXT_IDS = ContextVar[tuple[int, int]]("next ids")
"""The ids of the next span's trace, and of that span."""

_TRACERS: dict[int, tuple[Resource, Tracer]] = {}
"""By the `id` of the resource, because its hash is slow. The entry keeps the resource, and so its `id`."""


class _GivenIds(IdGenerator):
    def generate_trace_id(self) -> int:
        return _NEXT_IDS.get()[0]

    def generate_span_id(self) -> int:
        return _NEXT_IDS.get()[1]


def _tracer_of(resource: Resource) -> Tracer:
    if id(resource) not in _TRACERS:
        # With this variable, a provider's tracers record nothing, and no argument overrides that.
        disabled = os.environ.pop("OTEL_SDK_DISABLED", None)
        try:
            provider = TracerProvider(
                ALWAYS_ON, resource, shutdown_on_exit=False, id_generator=_GivenIds(), span_limits=_NO_LIMITS
            )
            _TRACERS[id(resource)] = resource, provider.get_tracer("canary")
        finally:
            if disabled is not None:
                os.environ["OTEL_SDK_DISABLED"] = disabled
    return _TRACERS[id(resource)][1]


def finished_span(
    name: str,
    *,
    trace_id: str,
    span_id: str,
    parent_id: str,
    resource: Resource,
    attributes: Attributes,
    kind: SpanKind,
    status: Status,
    start_us: int,
    end_us: int,
    linked_id: str = "",
) -> ReadableSpan:
    """Return a sampled span that has ended.

    The ids are hexadecimal, and a root has an empty `parent_id`. The times are Unix times in microseconds.
    `linked_id` is a span of another service in the same trace, to which this one has a link.
    `resource` is kept for ever, so pass the same object each time.
    """
    trace = int(trace_id, 16)
    context = Context()  # else a span of the calling program would become the parent
    if parent_id:
        parent = NonRecordingSpan(SpanContext(trace, int(parent_id, 16), False, _SAMPLED))
        context = set_span_in_context(parent, context)
    links = [Link(SpanContext(trace, int(linked_id, 16), True, _SAMPLED))] if linked_id else []
    _NEXT_IDS.set((trace, int(span_id, 16)))
    span = _tracer_of(resource).start_span(name, context, kind, attributes, links, start_us * 1000)
    span.set_status(status)
    span.end(end_us * 1000)
    assert isinstance(span, ReadableSpan)
    return span


def with_attributes(span: ReadableSpan, added: Attributes) -> ReadableSpan:
    """Return a span of `finished_span` with further attributes."""
    if not added:
        return span
    assert span.start_time is not None
    assert span.end_time is not None
    return finished_span(
        span.name,
        trace_id=f"{span.context.trace_id:x}",
        span_id=f"{span.context.span_id:x}",
        parent_id=f"{span.parent.span_id:x}" if span.parent else "",
        resource=span.resource,
        attributes={**(span.attributes or {}), **added},
        kind=span.kind,
        status=span.status,
        start_us=span.start_time // 1000,
        end_us=span.end_time // 1000,
        linked_id=f"{span.links[0].context.span_id:x}" if span.links else "",
    )
