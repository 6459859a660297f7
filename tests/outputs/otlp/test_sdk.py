"""Spans with given ids, from the SDK's tracer."""

import os

from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import SpanKind, Status, StatusCode

from canary.outputs.otlp.sdk import finished_span, with_attributes

ATTRIBUTES = {"node": "us-east-1", "build": "1.2.3"}


def span(parent_id="", attributes=ATTRIBUTES):
    return finished_span(
        "send",
        trace_id="0a" * 16,
        span_id="0b" * 8,
        parent_id=parent_id,
        linked_id="0c" * 8,
        resource=Resource({"service.name": "canary"}),
        attributes=attributes,
        kind=SpanKind.PRODUCER,
        status=Status(StatusCode.ERROR, "refused"),
        start_us=1_700_000_000_000_001,
        end_us=1_700_000_000_000_002,
    )


def test_the_variables_and_the_current_span_of_the_program_change_no_span(monkeypatch):
    expected = encode_spans([span()])
    with TracerProvider(shutdown_on_exit=False).get_tracer("program").start_as_current_span("own"):
        monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
        monkeypatch.setenv("OTEL_TRACES_SAMPLER", "always_off")
        for limit in ("ATTRIBUTE_COUNT", "ATTRIBUTE_VALUE_LENGTH", "SPAN_ATTRIBUTE_COUNT", "SPAN_LINK_COUNT"):
            monkeypatch.setenv(f"OTEL_{limit}_LIMIT", "0")
        assert encode_spans([span()]) == expected
    assert os.environ["OTEL_SDK_DISABLED"] == "true"


def test_further_attributes_change_nothing_else():
    added = with_attributes(span("0d" * 8), {"incident": "i1"})
    assert encode_spans([added]) == encode_spans([span("0d" * 8, ATTRIBUTES | {"incident": "i1"})])
