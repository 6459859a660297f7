"""The encoder of spans, compared with that of OpenTelemetry's SDK."""

import pytest
from opentelemetry.exporter.otlp.proto.common import trace_encoder
from opentelemetry.sdk.trace import Event, ReadableSpan
from opentelemetry.trace import Link, SpanContext, SpanKind, TraceState

from canary.journal import Author
from canary.outputs.otlp.encoding import encode_spans
from canary.outputs.traces.builder import spans_of
from canary.outputs.traces.rounds import round_spans
from tests.outputs.probes import NODES, probed
from tests.outputs.traces.all_spans import all_sorts

AUTHOR = Author("demo", "us-east", "1.2.3", "b")
CONTEXT = SpanContext(2**127, 2**63, is_remote=True, trace_state=TraceState([("a", "b"), ("c", "d")]))


def test_the_spans_of_heartbeats_and_probes_are_encoded_as_by_the_sdk():
    spans = [span for record in all_sorts() for span in spans_of(record, AUTHOR)]
    spans += round_spans([probed(broken=NODES[1:2])], AUTHOR, range(1))
    assert encode_spans(spans) == trace_encoder.encode_spans(spans)
    assert encode_spans([]) == trace_encoder.encode_spans([])


@pytest.mark.parametrize("kind", SpanKind)
def test_events_links_and_each_type_of_value_are_encoded_as_by_the_sdk(kind):
    values = {"text": "", "no": False, "zero": 0, "share": 0.0, "list": ("a", "b"), "empty": ()}
    span = ReadableSpan(
        "one",
        CONTEXT,
        CONTEXT,
        attributes=values,
        events=[Event("seen", values, 7)],
        links=[Link(CONTEXT, values)],
        kind=kind,
    )
    assert encode_spans([span]) == trace_encoder.encode_spans([span])


def test_an_attribute_that_otlp_cannot_hold_is_left_out():
    span = ReadableSpan("one", CONTEXT, attributes={"a": "\ud800", "b": 2**64, "kept": 1, "c": object()})
    (encoded,) = encode_spans([span]).resource_spans[0].scope_spans[0].spans
    assert [pair.key for pair in encoded.attributes] == ["kept"]
