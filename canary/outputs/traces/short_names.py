"""Shortens long node names in `peer.service`, for `[traces] short_names`.

Jaeger shows that attribute before the name of a span. It is whole by default, because searches and
service graphs use it.
"""

from opentelemetry.sdk.trace import ReadableSpan

from canary.outputs.otlp.sdk import with_attributes
from canary.outputs.traces import spans

LENGTH_MAX = 11
"""In a window of 1400 px, a longer name pushes the name of the span out of Jaeger's row."""

KEPT_END = 5
"""The length of the random end of a pod's name."""


def with_short_name(span: ReadableSpan) -> ReadableSpan:
    node = (span.attributes or {}).get(spans.PEER)
    return with_attributes(span, {spans.PEER: short_name(node)}) if isinstance(node, str) else span


def short_name(node: str) -> str:
    # Hosts differ before their domain, and pods at their end. An IP address has no part to spare.
    host = node.partition(".")[0]
    if len(node) <= LENGTH_MAX or host.isdigit():
        return node
    if 0 < len(host) <= LENGTH_MAX:
        return host
    return f"…{(host or node)[-KEPT_END:]}"
