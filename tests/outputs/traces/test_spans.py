"""The tables of spans and attributes describe the real spans."""

from collections import defaultdict

import pytest
from msgspec.structs import replace
from opentelemetry.semconv._incubating.attributes import (
    host_attributes,
    messaging_attributes,
    service_attributes,
    user_agent_attributes,
)
from opentelemetry.trace import StatusCode

from canary.events import Deploy, ProbeStep, ReplyPart
from canary.outputs.traces import spans
from canary.outputs.traces.attempts import attempt_spans
from canary.outputs.traces.builder import spans_of
from canary.outputs.traces.deploys import Deploys
from canary.outputs.traces.rounds import round_spans
from canary.outputs.traces.spans import ATTRIBUTES, ROUND_SPANS, SPANS
from tests.outputs.probes import NODES, probed, refused
from tests.outputs.records import labels
from tests.outputs.traces.all_spans import DEMO, all_sorts, refused_attempt

TYPES = {"string": str, "int": int, "double": float, "boolean": bool, "string[]": tuple}


@pytest.fixture(scope="module")
def real():
    probes = [probed(broken=NODES[1:2]), refused(probed("search"))]
    parts = [ProbeStep(part.value, "asker", 1.0, 2.0, part=part) for part in ReplyPart]
    probes.append(replace(probed("reply"), steps=tuple(parts)))
    deploys = Deploys()
    for end in (
        labels("us-east-1").sender,
        probes[0].sender,
        *(one.receiver for one in probes[0].observations),
    ):
        deploys.add(Deploy("us-east", end.node, end.build, "old", 1.0))
    others = round_spans(probes, DEMO, deploys=deploys) + attempt_spans(
        refused_attempt(spans.STAGE.name), DEMO
    )
    return [span for of in all_sorts() for span in spans_of(of, DEMO, deploys)] + others


def test_the_table_lists_exactly_the_attributes_of_each_span(real):
    found = defaultdict(set)
    for span in real:
        for name in span.attributes:
            found[name].add(span.name.split()[0])
    said = {one.name: {form.name for form in one.on} for one in ATTRIBUTES.values() if one.on}
    said = {name: forms - {spans.EXAMPLE.name} for name, forms in said.items()}  # see `test_examples.py`
    of_incidents = {spans.INCIDENT, spans.BLAMED_NODE, spans.BLAMED_BUILD}  # `test_owners.py` has these
    assert found == {name: forms for name, forms in said.items() if name not in of_incidents}


def test_every_attribute_has_the_type_in_the_table(real):
    for span in real:
        for name, value in span.attributes.items():
            assert type(value) is TYPES[ATTRIBUTES[name].type], name


def test_the_table_lists_every_attribute_of_the_resource(real):
    of_the_sdk = {"telemetry.sdk.language", "telemetry.sdk.name", "telemetry.sdk.version"}
    resources = {name for span in real for name in span.resource.attributes}
    assert resources - of_the_sdk == {one.name for one in ATTRIBUTES.values() if not one.on} | {spans.SYSTEM}


def test_the_table_lists_every_span_and_its_kind(real):
    assert {(span.name.split()[0], span.kind) for span in real} == {
        (form.name, form.kind) for form in (*SPANS, *ROUND_SPANS, *spans.ATTEMPT_SPANS)
    }


def test_messaging_attributes_have_the_names_of_the_semantic_conventions(real):
    known = {value for value in vars(messaging_attributes).values() if isinstance(value, str)}
    named = {name for name in ATTRIBUTES if name.startswith("messaging.")}
    assert named <= known
    operations = {one.value for one in messaging_attributes.MessagingOperationTypeValues}
    assert {span.attributes.get(spans.OPERATION_TYPE, "send") for span in real} <= operations


def test_the_other_attributes_of_opentelemetry_have_its_names():
    test = user_agent_attributes.UserAgentSyntheticTypeValues.TEST.value
    assert spans.SYNTHETIC_TEST[user_agent_attributes.USER_AGENT_SYNTHETIC_TYPE] == test
    assert (spans.HOST, spans.PEER_NAME) == (host_attributes.HOST_NAME, service_attributes.SERVICE_PEER_NAME)


def test_every_span_with_an_error_has_an_error_type(real):
    for span in real:
        is_error = span.status.status_code is StatusCode.ERROR
        assert (spans.ERROR_TYPE in span.attributes) == is_error
        if is_error and spans.ATTEMPT_ID not in span.attributes:
            assert span.attributes[spans.ERROR_TYPE] == span.attributes.get(spans.KIND, "_OTHER")
